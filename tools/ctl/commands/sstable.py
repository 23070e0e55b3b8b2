"""`meridian-ctl sstable`: shows table files, and repairs damaged ones."""

import argparse
import errno
import os
from collections.abc import Iterator
from typing import TYPE_CHECKING

import trio

from meridian_resp.keyspace.system_records import announce_loss, has_only_partitions, recount
from storage import StorageError, StorageOptions
from storage.engine import Engine
from storage.filenames import CURRENT, FileKind, parse_name, table_name
from storage.os_files import OsFileSystem
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table
from tools.ctl.commands import add_command, add_group
from tools.ctl.data_files import open_directory, open_file
from tools.ctl.entries import describe_put, time_text, version_text
from tools.ctl.output import Failure, Line

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

_DAMAGED_DIRECTORY = "damaged"
_NO_LINKS = (errno.EPERM, errno.ENOTSUP, errno.ENOSYS)

DELETE_OLDER = "delete-older"
KEEP_OLDER = "keep-older"


def add(commands: Commands) -> None:
    verbs = add_group(commands, "sstable", "sorted tables")
    dump = add_command(verbs, "dump", run_dump, "show a table and, with --keys, all its entries")
    dump.add_argument("file", nargs="+", help="for example data/table_0000000002.sst")
    dump.add_argument("--keys", action="store_true", help="show every entry")
    repair = add_command(
        verbs, "repair", run_repair, "show the loss in a damaged table, and keep the rest"
    )
    repair.add_argument("file", help="a table in the data directory of a stopped server")
    repair.add_argument(
        "--accept-loss",
        choices=(DELETE_OLDER, KEEP_OLDER),
        help="drop the unreadable records, and delete or keep the older ones that "
        "they may have replaced",
    )


def run_dump(options: argparse.Namespace) -> Iterator[Line]:
    """Shows the metadata of every file, and with --keys its entries.

    Raises:
        Failure: there is no such file.
        CorruptionError: the table is damaged.
    """
    for path in options.file:
        files, name = open_file(path, FileKind.TABLE)
        table = Table(files, name, None, None)
        try:
            yield metadata_line(table.metadata)
            if options.keys:
                for key, record in table.scan():
                    text, data = describe_put(key, record)
                    yield Line(f"  {text.removeprefix('put ')}", data)
        finally:
            table.close()


def metadata_line(metadata: TableMetadata) -> Line:
    lines = [
        f"table {metadata.number}, written {time_text(metadata.created_ms)}",
        f"  {metadata.entries} entries, of which {metadata.tombstones} tombstones",
        f"  {metadata.size} bytes on disk, {metadata.raw_bytes} before compression",
        f"  oldest {version_text(metadata.oldest_version)}",
        f"  newest {version_text(metadata.newest_version)}",
        f"  keys from {metadata.smallest.hex()} to {metadata.largest.hex()}",
    ]
    return Line(
        "\n".join(lines),
        {
            "table": metadata.number,
            "created_ms": metadata.created_ms,
            "entries": metadata.entries,
            "tombstones": metadata.tombstones,
            "size_bytes": metadata.size,
            "raw_bytes": metadata.raw_bytes,
            "oldest_version": metadata.oldest_version,
            "newest_version": metadata.newest_version,
            "smallest": metadata.smallest.hex(),
            "largest": metadata.largest.hex(),
        },
    )


def run_repair(options: argparse.Namespace) -> Iterator[Line]:
    """Shows the loss; with --accept-loss, accepts it.

    Raises:
        Failure: the table is not in use, or --accept-loss is missing.
        DirectoryLockedError: a server is using the directory.
        CorruptionError: an older table with these keys is damaged as well.
    """
    directory, name = os.path.split(options.file)
    parsed = parse_name(name)
    if parsed is None or parsed[0] is not FileKind.TABLE:
        raise Failure(f"{options.file}: not the name of a table, such as table_0000000012.sst")
    files = open_directory(directory or ".")
    if not files.exists(CURRENT):  # the engine would create one
        raise Failure(f"{files.directory} is not a data directory: it has no file {CURRENT}")
    yield from trio.run(_repair, files.directory, parsed[1], options)


async def _repair(directory: str, number: int, options: argparse.Namespace) -> list[Line]:
    name = table_name(number)
    engine = Engine(StorageOptions(directory, workers=0))
    async with engine.maintenance() as tables:
        if error := tables.open_error(name):
            raise Failure(
                f"{name} cannot be opened ({error.strerror}), but may be intact. No record was "
                "changed. Repeat the command. To accept its loss, move the file away first"
            )
        found = await tables.survey(number)
        if found is None:
            raise Failure(f"{name} is not part of the data in {directory}")
        loss, older = found
        doubtful, keep_doubtful = older.total(), options.accept_loss == KEEP_OLDER
        if not loss.records:
            return [Line(f"{name}: all records can be read", {"file": name, "lost": 0})]
        first, last = _slot(loss.ranges[0].start), _slot(loss.ranges[-1].end)
        text = (
            f"{name}: {loss.records} records cannot be read, in slots {first} to {last}. They may "
            f"have replaced or deleted some of {doubtful} older ones"
        )
        if not options.accept_loss:
            raise Failure(
                f"{text}. No record was changed. Restore the file, or repeat the command with "
                f"--accept-loss {DELETE_OLDER} or --accept-loss {KEEP_OLDER}"
            )
        text += _keep(directory, name)
        found_line = Line(text, {"file": name, "lost": loss.records, "doubtful": doubtful})
        announce_loss(engine.store, older if keep_doubtful else {})
        await engine.sync()
        await tables.accept_loss(number, keep_doubtful=keep_doubtful)
        if has_only_partitions(engine.store):  # the node counts them when it starts
            return [found_line, Line("the loss was accepted", {"keys": None})]
        try:
            keys = recount(engine.store)
        except StorageError as error:
            raise Failure(
                f"{text}. The loss was accepted, but the keys cannot be counted: {error}"
            ) from error
        return [found_line, Line(f"the loss was accepted; {keys} keys are left", {"keys": keys})]


def _keep(directory: str, name: str) -> str:
    """Links a table into a subdirectory, because its errors may be temporary.

    Returns a sentence to append to the report; empty if the table is missing.
    """
    files = OsFileSystem(directory)
    if not files.exists(name):
        return ""
    path = os.path.join(directory, _DAMAGED_DIRECTORY, name)
    try:
        kept = files.subdirectory(_DAMAGED_DIRECTORY)
        # An interrupted repair may have linked it.
        if not (kept.exists(name) and os.path.samefile(os.path.join(directory, name), path)):
            files.link(name, kept)
        kept.sync_dir()
    except OSError as error:
        if error.errno in _NO_LINKS:
            return f". The damaged file is not kept: it cannot be linked ({error.strerror})"
        raise Failure(
            f"{name} cannot be kept as {path} ({error.strerror}). No record was changed. Remove "
            "the cause, and repeat the command"
        ) from error
    return f". The damaged file is kept as {path}; remove it later"


def _slot(key: bytes) -> int:
    """Returns the slot of a storage key or key prefix."""
    return int.from_bytes(key[:2].ljust(2, b"\0"), "big")
