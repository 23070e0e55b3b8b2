"""The command line of `meridian-ctl`."""

import argparse
import os
import sys
from collections.abc import Callable, Iterator, Sequence

from meridian_resp.server.open_files import raise_open_files_limit
from storage import StorageError
from tools.connection import Address, ConnectionLost, ErrorReply
from tools.ctl.commands import (
    backup,
    changes,
    configuration,
    datacenters,
    demo,
    inspection,
    repair,
    sstable,
    status,
    transfer,
    verify,
    wal,
)
from tools.ctl.general import PASSWORD_VARIABLE, USER_VARIABLE, add_general
from tools.ctl.output import Failure, Line, OutputError, print_lines

EXAMPLES = """\
if something is wrong:
  meridian-ctl status                          problems first, then figures
  meridian-ctl nodes                           which nodes of the cluster are alive
  meridian-ctl repair                          compare the copies in a cluster, replace wrong ones
  meridian-ctl verify data                     check all data in a stopped server's directory
  meridian-ctl sstable repair data/table_0000000012.sst
  meridian-ctl wal history archive data        find the time of a FLUSHALL; wal restore undoes it
  meridian-ctl recover --accept-loss 8c6f      continue without a node whose disk is lost

examples:
  meridian-ctl demo                            try a cluster of three nodes on this machine
  meridian-ctl --server db1:7401 health        for scripts: the exit code is 0 or 1
  meridian-ctl config set maxclients 20000
  meridian-ctl backup /backups/monday          back up a running server or cluster
  meridian-ctl restore /backups/monday         load that backup into an empty one
  meridian-ctl import dump.rdb                 copy the data of Redis; export writes such a file
  meridian-ctl plan                            which partitions would move
  meridian-ctl commit 14 --wait                carry out that plan
  meridian-ctl drain 8c6f --wait               empty the node whose id begins with 8c6f

COMMAND --help describes a command.
"""

MODULES = (
    status, configuration, inspection, changes, datacenters, repair, backup, transfer, wal,
    sstable, verify, demo,
)  # fmt: skip

NO_PASSWORD = f" Use --password or the variable {PASSWORD_VARIABLE}"

Command = Callable[[argparse.Namespace], Iterator[Line]]


def main(arguments: Sequence[str] | None = None) -> int:
    """Returns the exit code: 0 success, 1 failed or unhealthy, 2 wrong arguments, 3 incomplete."""
    options = parser().parse_args(arguments)
    run: Command = options.run
    raise_open_files_limit()  # `wal restore` and `sstable repair` open all tables
    try:
        print_lines(run(options), is_json=options.json)
    except Failure as failure:
        print(f"meridian-ctl: {failure}", file=sys.stderr)
        return failure.code
    except (ConnectionLost, ErrorReply, StorageError) as error:
        hint = NO_PASSWORD if str(error).startswith("NOAUTH") else ""
        print(f"meridian-ctl: {error}{hint}", file=sys.stderr)
        return 1
    except OutputError as error:
        if not isinstance(error.cause, BrokenPipeError):  # a reader such as `head` has exited
            print(f"meridian-ctl: {error}", file=sys.stderr)
        return 1
    except OSError as error:
        print(f"meridian-ctl: {error}", file=sys.stderr)
        return 1
    except KeyboardInterrupt:
        return 130
    return 0


def parser() -> argparse.ArgumentParser:
    top = argparse.ArgumentParser(
        prog="meridian-ctl",
        description="Inspects and changes a running server or cluster, and checks the files of a"
        " stopped server.",
        epilog=EXAMPLES,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    user, password = (os.environ.get(name, "") for name in (USER_VARIABLE, PASSWORD_VARIABLE))
    add_general(top, server=Address(), user=user, password=password, json=False)
    commands = top.add_subparsers(required=True, metavar="COMMAND")
    for module in MODULES:
        module.add(commands)
    return top


if __name__ == "__main__":
    sys.exit(main())
