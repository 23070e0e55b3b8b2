"""`meridian-ctl import` and `export`: copy data from and to Redis."""

import argparse
import os
import signal
import stat
import tempfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial
from typing import TYPE_CHECKING, BinaryIO

from meridian_resp.transfer.psync import Backlog, Source
from storage.os_files import path_exists, sync_directory
from tools.ctl.commands import add_command
from tools.ctl.general import connect
from tools.ctl.output import Failure, Line, plural
from tools.ctl.progress import Pace
from tools.ctl.transfer.following import Following
from tools.ctl.transfer.held_expiry import release
from tools.ctl.transfer.server import (
    TIMEOUT_S,
    ClientName,
    Server,
    Ticker,
    cleanup_on_failure,
    explained,
    writing_to,
)
from tools.ctl.transfer.snapshots import Import, export
from tools.ctl.transfer.source import (
    PASSWORD_VARIABLE,
    connect_source,
    download,
    latest_offset,
    parse_url,
)

if TYPE_CHECKING:
    from tools.ctl.commands import Commands


def add(commands: Commands) -> None:
    command = add_command(
        commands, "import", run_import, "copy keys and functions from an RDB file or from Redis"
    )
    what = command.add_mutually_exclusive_group(required=True)
    what.add_argument(
        "source",
        nargs="?",
        metavar="SOURCE",
        help="an RDB file, or redis://[user:password@]host[:port];"
        f" the variable {PASSWORD_VARIABLE} is safer for the password",
    )
    what.add_argument(
        "--restore-expiry",
        action="store_true",
        help="only repeat the last step of --follow, if it was interrupted",
    )
    how = command.add_mutually_exclusive_group()
    how.add_argument(
        "--replace",
        action="store_true",
        help="allow a server that has keys, and overwrite those with the same names",
    )
    how.add_argument(
        "--follow", action="store_true", help="also apply all later writes of Redis, until Ctrl-C"
    )
    command.add_argument(
        "--backlog-max",
        type=int,
        default=4096,
        metavar="MB",
        help="size of the temporary file for writes that are not applied yet [4096]",
    )
    command = add_command(
        commands, "export", run_export, "write all keys and functions to an RDB file"
    )
    command.add_argument("file", metavar="FILE")
    command.add_argument("--replace", action="store_true", help="overwrite an existing file")
    command.add_argument(
        "--allow-changing",
        action="store_true",
        help="export a large key that keeps changing; it may get the expiry of a later write",
    )


def run_import(options: argparse.Namespace) -> Iterator[Line]:
    """The exit code is 0 only if all keys and libraries were imported and fsynced."""
    if options.backlog_max < 1:
        raise Failure("--backlog-max must be at least 1", 2)
    if options.restore_expiry:
        with _server(options) as server:
            server.require_no_rival()
            with explained("Some keys may not expire. Run it again"), server.durable_writes():
                yield from release(server)
    elif "://" in options.source:
        yield from _import_from_redis(options)
    elif options.follow:
        raise Failure("--follow needs the address of a Redis server, not a file", 2)
    elif not stat.S_ISREG(os.stat(options.source).st_mode):
        raise Failure(f"{options.source} is not a regular file; the import must read it twice")
    else:
        with open(options.source, "rb") as file:
            yield from _import_file(options, file)


def _import_file(
    options: argparse.Namespace, file: BinaryIO, source: Source | None = None
) -> Iterator[Line]:
    with _target(options, source, None if options.replace else ClientName.FILLER) as server:
        work, before = Import(server, file), server.evicted_keys()
        with explained("Nothing was imported"):
            yield from work.check()
        with explained("The import is incomplete. Run it again with --replace"):
            summary = yield from work.run()
            server.require_primary()
        try:
            yield summary
        finally:  # missing keys matter more than a failed output
            if (evicted := server.evicted_keys() - before) > 0:
                raise Failure(
                    f"the server has evicted {plural(evicted, 'key')} during the import. To keep"
                    " all keys, raise maxmemory and import again with --replace"
                )
            _require_all(work)


def _import_from_redis(options: argparse.Namespace) -> Iterator[Line]:
    location = parse_url(options.source)
    with _target(options):
        pass  # find problems of the target before Redis has to write a snapshot
    with tempfile.TemporaryFile() as file:
        with closing(connect_source(location)) as source:
            with explained("Nothing was imported"):
                yield from download(source, file, Ticker(Pace()))
            if options.follow:
                yield from _follow(options, source, file)
                return
        yield from _import_file(options, file, source)


def _follow(options: argparse.Namespace, source: Source, snapshot: BinaryIO) -> Iterator[Line]:
    with (
        _target(options, source, ClientName.FOLLOWER) as server,
        tempfile.TemporaryFile() as file,
        Backlog(source, file, options.backlog_max << 20, "--backlog-max") as backlog,
    ):
        work, before = Import(server, snapshot, holds_expiry=True), server.evicted_keys()
        with explained("Nothing was imported"):
            latest_offset(source)  # a missing permission must not show only at the switch
            yield from work.check()
        with explained(
            "The server has no complete copy, and its keys do not expire. Empty it with"
            " FLUSHALL before you start again"
        ):
            summary = yield from work.run()
            yield summary
            _require_all(work)
            snapshot.truncate(0)
            following = Following(server, source, backlog, work)
            with _stop_request() as must_stop, server.durable_writes():
                text = (
                    "following Redis. To switch, stop the programs that write, then press Ctrl-C"
                )
                yield Line(text, {"event": "following"})
                yield from following.run(must_stop)
        advice = "Some keys do not expire. Run `meridian-ctl import --restore-expiry`"
        loss = following.interruption and (
            f"{following.interruption}. The server has the data of Redis as of offset"
            f" {backlog.applied}; any later writes are missing"
        )
        consequence = f"Following had already failed: {loss}. {advice}" if loss else advice
        with explained(consequence), server.durable_writes():
            yield from release(server)
        if (evicted := server.evicted_keys() - before) > 0:
            raise Failure(
                f"the server has evicted {plural(evicted, 'key')} during the import. Set"
                " maxmemory-policy to noeviction, empty the server with FLUSHALL, and start again"
            )
        if loss:
            raise Failure(loss)
        following.require_no_later_write()
        with explained("If the server has become a replica, it may have dropped the keys"):
            server.require_primary()
    text = "the server has all writes of Redis. Programs can use it now"
    yield Line(text, {"event": "complete"})


def run_export(options: argparse.Namespace) -> Iterator[Line]:
    """The file gets its name only when it is complete and fsynced."""
    path = os.path.realpath(options.file)
    _require_free(options, path)
    directory, name = os.path.split(path)
    with explained("No file was written"), writing_to(options.file), ExitStack() as cleanup:
        with _server(options) as server:
            descriptor, temporary = tempfile.mkstemp(".partial", f"{name}.", directory)
            cleanup.enter_context(cleanup_on_failure(partial(os.unlink, temporary)))
            with open(descriptor, "w+b") as file:
                summary = yield from export(server, file, allows_changing=options.allow_changing)
                file.flush()
                os.fsync(descriptor)
        _require_free(options, path)  # Redis or another export may have created it
    with (
        explained(f"{options.file} is either unchanged or complete. Run the export again"),
        cleanup_on_failure(partial(os.unlink, temporary)),
    ):
        os.replace(temporary, path)
        sync_directory(directory)
    yield summary


def _require_free(options: argparse.Namespace, path: str) -> None:
    if path_exists(path) and not (options.replace and os.path.isfile(path)):
        raise Failure(f"{options.file} exists. --replace overwrites a regular file")


@contextmanager
def _server(options: argparse.Namespace) -> Iterator[Server]:
    with connect(options, timeout_s=TIMEOUT_S) as connection:
        yield Server(connection, Pace())


@contextmanager
def _target(
    options: argparse.Namespace, source: Source | None = None, name: ClientName | None = None
) -> Iterator[Server]:
    """Connects to a server that suits the import. A source must have sent its snapshot."""
    with _server(options) as server:
        server.require_primary()
        if source and server.info("replication").get("master_replid") == source.history:
            raise Failure(
                f"the source is {server.connection.address} itself, or one of its replicas."
                " Name the server that gets the keys with --server. Nothing was imported"
            )
        server.require_no_rival(name)
        if not options.replace and server.used_databases():
            hint = "--follow needs an empty one" if options.follow else "--replace allows that"
            raise Failure(f"the server already has keys; {hint}. Nothing was imported")
        if options.follow and server.may_evict:
            raise Failure(
                "the server may evict keys that later commands change. Set maxmemory-policy to"
                " noeviction for the time of --follow"
            )
        server.require_visible_evictions("import")
        yield server


def _require_all(work: Import) -> None:
    if work.refused:
        raise Failure(f"not imported: {work.refused} of the keys and libraries, as listed above")


@contextmanager
def _stop_request() -> Iterator[Callable[[], bool]]:
    """Turns the first SIGINT or SIGTERM into a request to stop. The second one interrupts.

    SIGHUP interrupts at once, because a lost terminal does not mean that the writers have stopped.
    """
    received: list[int] = []

    def handle(number: int, _: object) -> None:
        if received or number == signal.SIGHUP:
            raise KeyboardInterrupt
        received.append(number)

    numbers = [signal.SIGINT, signal.SIGTERM]
    if signal.getsignal(signal.SIGHUP) != signal.SIG_IGN:  # as under nohup
        numbers.append(signal.SIGHUP)
    previous = {number: signal.signal(number, handle) for number in numbers}
    try:
        yield lambda: bool(received)
    finally:
        for number, handler in previous.items():
            signal.signal(number, handler)
