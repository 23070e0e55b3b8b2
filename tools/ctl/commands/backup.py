"""`meridian-ctl backup` and `restore`; see docs/backup.md."""

import argparse
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from typing import TYPE_CHECKING, Final

from cluster.slots import ALL_SLOTS, SlotSet, slot_of
from storage.os_files import sync_directory
from tools.connection import as_list
from tools.ctl.backup.fetching import Fetching
from tools.ctl.backup.files import (
    Manifest,
    read_blocks,
    read_manifest,
    write_manifest,
)
from tools.ctl.backup.restoring import Restoring, check, check_fit, select_parts
from tools.ctl.cluster import Cluster
from tools.ctl.commands import add_command
from tools.ctl.general import connect
from tools.ctl.output import Failure, Line, Value, plural, quoted, size
from tools.ctl.progress import Pace
from tools.ctl.transfer.server import (
    TIMEOUT_S,
    ClientName,
    Server,
    cleanup_on_failure,
    explained,
    writing_to,
)

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

#: The exit code if all was done except for damaged keys or unserved slots.
INCOMPLETE: Final = 3


def add(commands: Commands) -> None:
    command = add_command(
        commands, "backup", run_backup, "write a consistent backup of a running server or cluster"
    )
    command.add_argument("directory", metavar="DIR", help="a new directory on this machine")
    command.add_argument(
        "--rate-max",
        type=float,
        default=0,
        metavar="MB",
        help="megabytes per second to read from the server; 0 for no limit [0]",
    )
    _add_skipping(command)
    command = add_command(
        commands, "restore", run_restore, "load a backup into an empty server or cluster"
    )
    command.add_argument("directory", metavar="DIR", help="a directory that backup has written")
    command.add_argument(
        "--replace",
        action="store_true",
        help="allow a server that has keys or functions, and overwrite those with the same names",
    )
    command.add_argument(
        "--slots",
        type=_parse_slots,
        help='restore only the keys of these slots, such as "0-99 200", and no functions or'
        " indexes; the server may have keys in other slots",
    )
    _add_skipping(command)


def _parse_slots(text: str) -> SlotSet:
    with suppress(ValueError):
        if slots := SlotSet.parse(text.replace(",", " ")):
            return slots
    raise argparse.ArgumentTypeError(
        f'expected slots or ranges within {ALL_SLOTS}, such as "0-99 200", but got "{text}"'
    )


def _add_skipping(command: argparse.ArgumentParser) -> None:
    command.add_argument(
        "--skip-damaged",
        action="store_true",
        help=f"list damaged keys and go on without them; the exit code is then {INCOMPLETE}",
    )
    command.add_argument(
        "--skip-unserved",
        action="store_true",
        help="go on without slots that are not served, or that the backup lacks; the exit code"
        f" is then {INCOMPLETE}",
    )


def run_backup(options: argparse.Namespace) -> Iterator[Line]:
    """The exit code is 0 only if the backup is complete and fsynced."""
    if not options.rate_max >= 0:
        raise Failure("--rate-max must not be negative", 2)
    directory, open_connection = options.directory, partial(connect, options, timeout_s=TIMEOUT_S)
    with explained("No backup was written"), writing_to(directory), _new_directory(directory):
        unserved = _find_unserved(options) if options.skip_unserved else SlotSet()
        bytes_per_s = options.rate_max * (1 << 20)
        fetching = Fetching(open_connection, directory, Pace(), bytes_per_s, unserved.ranges)
        manifest = yield from fetching.run()
        damaged = len(manifest.damaged)
        if not options.skip_damaged:
            _refuse_damaged(damaged)
        write_manifest(directory, manifest)
    try:
        yield _summary("backed up", {"event": "backed_up"}, manifest, damaged)
    finally:  # missing keys matter more than a failed output
        _report_incomplete("backup", damaged, unserved)


def _find_unserved(options: argparse.Namespace) -> SlotSet:
    with connect(options, timeout_s=TIMEOUT_S) as connection:
        if connection.info("cluster").get("cluster_enabled") != "1":
            return SlotSet()
        partitions = Cluster(connection).map().partitions
    served = SlotSet.union(SlotSet.parse(it.slots) for it in partitions if it.leader)
    if not served:
        raise Failure("no slot is served; see meridian-ctl status")
    return ALL_SLOTS - served


def _refuse_damaged(count: int) -> None:
    if count:
        raise Failure(f"found {plural(count, 'damaged key')}; --skip-damaged takes all others")


def _report_incomplete(what: str, damaged: int, unserved: SlotSet) -> None:
    lacking = [plural(damaged, "damaged key")] if damaged else []
    lacking += [f"the slots {unserved}"] if unserved else []
    if lacking:
        raise Failure(f"the {what} is incomplete: it lacks {' and '.join(lacking)}", INCOMPLETE)


@contextmanager
def _new_directory(directory: str) -> Iterator[None]:
    """Creates a directory, and removes it again after a failure."""
    parent = os.path.dirname(os.path.abspath(directory))
    try:
        os.mkdir(directory, 0o700)
    except FileNotFoundError:
        raise Failure(f"the directory {parent} does not exist; create it first") from None
    except FileExistsError:
        raise Failure(f"{directory} exists; each backup needs a new directory") from None
    with cleanup_on_failure(partial(_remove_backup, directory)):
        sync_directory(parent)
        yield


def _remove_backup(directory: str) -> None:
    for name in sorted(os.listdir(directory)):  # the manifest first
        os.unlink(os.path.join(directory, name))
    os.rmdir(directory)


def run_verify(directory: str) -> Iterator[Line]:
    """Checks every byte of a backup."""
    manifest = read_manifest(directory)
    damaged = yield from check(directory, manifest, Pace())
    if manifest.drafts is not None:
        for _ in read_blocks(directory, manifest.drafts):
            pass
    listed = {(key.database, key.name) for key in manifest.damaged}
    if not listed.issuperset((key.database, key.name) for key in damaged):
        found = plural(len(damaged), "damaged key")
        raise Failure(f"found {found}; restore --skip-damaged takes all others")
    is_whole = not (damaged or manifest.unserved)
    text = "the backup is intact:" if is_whole else "the rest of the backup is intact:"
    yield _summary(text, {"intact": is_whole}, manifest, len(damaged))
    _report_incomplete("backup", len(damaged), SlotSet(manifest.unserved))


def run_restore(options: argparse.Namespace) -> Iterator[Line]:
    """Writes nothing before all the files that it needs are checked."""
    slots: SlotSet = options.slots or ALL_SLOTS
    with explained("Nothing was restored"):
        manifest = read_manifest(options.directory)
        unserved = slots & SlotSet(manifest.unserved)
        if options.slots:
            manifest = select_parts(manifest, slots)
        if unserved and not options.skip_unserved:
            raise Failure(
                f"the backup lacks the slots {unserved}; --skip-unserved takes all others"
            )
        with _target(options, manifest):
            pass  # find problems of the target before the long check
        damaged = yield from check(options.directory, manifest, Pace())
        damaged = [key for key in damaged if slot_of(key.name) in slots]
        if not options.skip_damaged:
            _refuse_damaged(len(damaged))
    name = None if options.replace or options.slots else ClientName.FILLER
    with (
        _target(options, manifest, name) as server,
        explained("The restore is incomplete. Run it again with --replace"),
    ):
        summary = yield from Restoring(server, options.directory, manifest, slots, damaged).run()
    try:
        yield summary
    finally:  # missing keys matter more than a failed output
        _report_incomplete("restore", len(damaged), unserved)


@contextmanager
def _target(
    options: argparse.Namespace, manifest: Manifest, name: ClientName | None = None
) -> Iterator[Server]:
    # The server reads all elements of a key once more before it answers, in about 15 us each.
    checking_s = max([part.counts.records for part in manifest.parts]) / 10_000
    with connect(options, timeout_s=TIMEOUT_S + checking_s) as connection:
        server = Server(connection, Pace())
        server.require_primary()
        server.require_no_rival(name)
        check_fit(manifest, server)
        if options.slots and not options.replace:
            if (key := server.find_key(options.slots)) is not None:
                raise Failure(
                    f"the server already has keys in these slots, such as {quoted(key)}."
                    " --replace allows that, and overwrites those that the backup has"
                )
        elif not options.replace:
            if server.used_databases():
                raise Failure("the server already has keys; --replace allows that")
            if as_list(server.call("FUNCTION", "LIST")):
                raise Failure("the server already has functions; --replace allows that")
            if manifest.indexes and as_list(server.call("FT._LIST")):
                raise Failure("the server already has indexes; --replace allows that")
        server.require_visible_evictions("restore")
        yield server


def _summary(text: str, data: dict[str, Value], manifest: Manifest, damaged: int) -> Line:
    times = [part.time_ms for part in manifest.parts]
    first, last = (datetime.fromtimestamp(ms / 1000, UTC) for ms in (min(times), max(times)))
    when = f"as of {first:%Y-%m-%d %H:%M:%S}"
    if len(times) > 1:
        when = f"{len(times)} partitions {when} to {last:%H:%M:%S}"
    keys = manifest.keys - damaged
    facts: dict[str, Value] = {
        "keys": keys, "libraries": len(manifest.libraries), "bytes": manifest.size_bytes,
        "parts": len(times), "first_time_ms": min(times), "last_time_ms": max(times),
        "damaged": damaged, "unserved": str(SlotSet(manifest.unserved)),
    }  # fmt: skip
    text = f"{text} {plural(keys, 'key')}, {size(manifest.size_bytes)}, {when} UTC"
    return Line(text, data | facts)
