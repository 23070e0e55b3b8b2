"""`meridian-ctl wal`: shows the write-ahead log, and recovers a point in time from it."""

import argparse
import os
import shutil
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from datetime import UTC, datetime, timedelta
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING

from cluster.journal.journal import DIRECTORY_NAME
from meridian_resp.keyspace.system_records import COUNTS_KEY, KEYSPACES_KEY
from storage import entry_format
from storage.batch_format import decode_header, iterate_effects
from storage.entry_format import EntryKind, decode_committed, decode_effects, decode_payload
from storage.errors import CorruptionError, LogGapError, StorageError
from storage.filenames import CURRENT, LOCK, UNFINISHED, FileKind, parse_name
from storage.group_logs import has_entries
from storage.manifest.log import read_manifest
from storage.os_files import OsFileSystem, sync_directory
from storage.roll_forward import (
    BackedUp,
    GatheredLog,
    LoggedBatch,
    SegmentFile,
    check_complete,
    is_archived,
    roll_forward,
)
from storage.wal.log_state import LogState, log_state
from storage.wal.reader import SegmentReader
from tools.ctl.backup.continuing import Continuing
from tools.ctl.backup.files import is_backup
from tools.ctl.commands import add_command, add_group
from tools.ctl.commands.verify import check
from tools.ctl.data_files import open_directory, open_file
from tools.ctl.entries import describe_put, time_text
from tools.ctl.output import Failure, Line, Value
from tools.ctl.transfer.server import cleanup_on_failure, explained

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

#: Versions are a few seconds ahead after each start, and the clocks of machines differ.
_AHEAD_MAX = timedelta(minutes=5)


def add(commands: Commands) -> None:
    verbs = add_group(commands, "wal", "segments of the write-ahead log")
    dump = add_command(verbs, "dump", run_dump, "show the batches of a segment")
    dump.add_argument("file", nargs="+", help="a .wal file, or a .wal.gz file of an archive")
    history = add_command(verbs, "history", run_history, "show which times the log covers")
    history.add_argument("log", nargs="+", metavar="DIR", help="an archive or a data directory")
    restore = add_command(
        verbs, "restore", run_restore, "build the data directory of a point in time"
    )
    restore.add_argument("directory", metavar="NEW_DIR", help="the directory to create")
    restore.add_argument(
        "--copy",
        metavar="DIR",
        help="a backup, or an earlier copy of the data directory; not needed if the log begins "
        "with segment 1",
    )
    restore.add_argument(
        "--log",
        action="append",
        required=True,
        metavar="DIR",
        help="the wal-archive-dir. Repeat it with the data directory, which has the newest writes",
    )
    restore.add_argument(
        "--before",
        type=_point,
        metavar="POINT",
        help="leave out the writes from this point on: a time such as 2026-01-31T12:00:00Z, or "
        "an offset that wal history or wal dump shows [keep all]",
    )


def _point(text: str) -> Callable[[LoggedBatch], bool]:
    """Parses an offset or a time; returns whether a batch is at this point or after it."""
    if text.isdecimal():
        return lambda batch: batch.end_offset >= int(text)
    try:
        since = datetime.fromisoformat(text) - datetime.fromtimestamp(0, UTC)
    except ValueError, TypeError:  # a time without a zone cannot be subtracted
        raise argparse.ArgumentTypeError(
            f"{text!r} is neither an offset nor a time with a zone, such as 2026-01-31T12:00:00Z"
        ) from None
    time_ms = since // timedelta(milliseconds=1)
    plausible_ms = (datetime.now(UTC) + _AHEAD_MAX).timestamp() * 1000

    def is_too_late(batch: LoggedBatch) -> bool:
        if batch.time_ms >= time_ms and batch.time_ms > plausible_ms:
            raise Failure(
                f"the write at offset {batch.end_offset} is dated {time_text(batch.time_ms)}, "
                "which is in the future. After a wrong clock, times do not show which writes were "
                "made before that point. Pass an offset; `meridian-ctl wal history` shows some"
            )
        return batch.time_ms >= time_ms

    return is_too_late


def run_history(options: argparse.Namespace) -> Iterator[Line]:
    """Shows the times of each segment, and of each change to whole databases."""
    directories = [open_directory(path) for path in options.log]
    states: dict[str, LogState] = {}
    for files in directories:  # before the segments, because the log of a running server grows
        try:
            kinds = {parsed[0] for parsed in map(parse_name, files.names()) if parsed}
            if kinds & {FileKind.CURRENT, FileKind.MANIFEST}:  # an archive has neither
                states[files.directory] = log_state(read_manifest(files))
        except (StorageError, OSError) as error:
            note = f"cannot check whether {files.directory} has its newest segment: {error}"
            yield Line(f"note: {note}", {"event": "note", "text": note})
    log = GatheredLog(directories)
    if not log.headers:
        raise Failure(f"there are no log segments in {', '.join(options.log)}")
    log.check_superseded()
    is_complete = True
    # The newest segment may have no records.
    end_offset = max(header.base_offset for header in log.headers.values())
    for number, items in groupby(_across_gaps(log), _segment_number):
        first_ms, last_ms, events = 0, 0, []
        for item in items:
            if isinstance(item, StorageError):
                is_complete = False
                events.append(Line(str(item), {"event": "gap", "problem": str(item)}))
                continue
            first_ms, last_ms = first_ms or item.time_ms, item.time_ms
            end_offset = max(end_offset, item.end_offset)
            if any(key == KEYSPACES_KEY for key, _ in item.entries):
                events.append(_change_line(item))
        if number is not None:
            yield Line(
                f"segment {number}: {time_text(first_ms)} to {time_text(last_ms)}",
                {"segment": number, "first_ms": first_ms, "last_ms": last_ms},
            )
        yield from events
    if not is_complete:
        raise Failure("the log is incomplete. Times after a gap need a copy from after that gap")
    with explained("For the earlier writes, pass --before to wal restore, or omit that directory"):
        check_complete(states, end_offset)


def _across_gaps(log: GatheredLog) -> Iterator[LoggedBatch | StorageError]:
    """Yields all readable batches, and an error in the place of each missing or damaged part."""
    end_offset = -1
    for number, header in sorted(log.headers.items()):
        if header.base_offset <= end_offset:
            continue
        end_offset = header.base_offset
        try:
            for batch in log.batches(LogState(number, header.base_offset)):
                end_offset = batch.end_offset
                yield batch
        except (LogGapError, CorruptionError) as error:
            yield error


def _segment_number(item: LoggedBatch | StorageError) -> int | None:
    return item.segment.header.number if isinstance(item, LoggedBatch) else None


def _change_line(batch: LoggedBatch) -> Line:
    return Line(
        f"  {time_text(batch.time_ms)}, offset {batch.end_offset}: databases were flushed, "
        "swapped or replaced",
        {"event": "databases_changed", "time_ms": batch.time_ms, "offset": batch.end_offset},
    )


def run_restore(options: argparse.Namespace) -> Iterator[Line]:
    """The new directory gets its name only when it is complete and fsynced."""
    directory = os.path.normpath(options.directory)
    with explained("Nothing was restored"), ExitStack() as stack:
        logs = [open_directory(path) for path in options.log]
        for path, files in zip(options.log, logs, strict=True):
            if not any(name.endswith(".wal") or is_archived(name) for name in files.names()):
                note = f"there are no log segments in {path}"  # no error: an archive begins empty
                yield Line(f"note: {note}", {"event": "note", "text": note})
        target = stack.enter_context(_unfinished(directory))
        base: OsFileSystem | BackedUp | None = None
        checks: list[Callable[[LoggedBatch], None]] = [_refuse_repair]
        if options.copy is not None and is_backup(options.copy):
            backup = Continuing(options.copy)
            base = yield from backup.open()
            checks.append(backup.check)
        elif options.copy is not None:
            base = open_directory(options.copy)
            yield from _check_copy(base, stack)
        time_ms = 0
        for last in roll_forward(base, logs, target, options.before, checks):
            number, time_ms = last.segment.header.number, last.time_ms
            text = f"segment {number}: up to {time_text(time_ms)}"
            yield Line(text, {"segment": number, "last_ms": time_ms}, is_progress=True)
        if isinstance(base, OsFileSystem):  # its tables were copied without a check
            yield from _require_intact(target, "the copy is intact, but the result is damaged")
    with (
        explained(f"If {directory} exists, it may not be durable. Remove it and start again"),
        cleanup_on_failure(partial(_remove_unfinished, target)),
    ):
        target.unlink(UNFINISHED)
        target.sync_dir()
        os.rename(target.directory, directory)
        sync_directory(os.path.dirname(target.directory))
    yield Line(
        f"restored {options.directory}; its last write was at {time_text(time_ms)}\n"
        "A server that starts on it needs a new, empty wal-archive-dir.",
        {"event": "restored", "time_ms": time_ms},
    )


def _refuse_repair(batch: LoggedBatch) -> None:
    """`sstable repair` changes tables without the log. Only its batch begins with the counts."""
    if batch.entries and batch.entries[0][0] == COUNTS_KEY:
        raise Failure(
            f"the loss of a table was accepted at offset {batch.end_offset}, and later writes "
            f"depend on that. Pass --before {batch.end_offset}, or use a later copy"
        )


def _check_copy(base: OsFileSystem, stack: ExitStack) -> Iterator[Line]:
    """Locks the copy until the stack ends, and reads every byte of it."""
    if base.exists(DIRECTORY_NAME):
        raise Failure(f"{base.directory} is from a cluster node, not from a single server")
    if not base.exists(CURRENT):
        raise Failure(f"{base.directory} is neither a data directory nor a backup")
    stack.enter_context(base.shared_lock(LOCK))
    yield from _require_intact(base, base.directory)
    yield Line("copying the tables", {"event": "copying"}, is_progress=True)


def _require_intact(files: OsFileSystem, subject: str) -> Iterator[Line]:
    for line in check(files):
        if not line.data["ok"]:
            raise Failure(f"{subject}: {line.data['damage']}")
        yield Line(line.text, line.data, is_progress=True)


@contextmanager
def _unfinished(directory: str) -> Iterator[OsFileSystem]:
    """Creates a directory under another name, and removes it after a failure.

    A killed run leaves files that look consistent, so a marker keeps servers from using them.
    """
    path = f"{directory}.unfinished"
    if os.path.lexists(directory):
        raise Failure(f"{directory} exists; choose a name that is not in use")
    if os.path.lexists(path):
        raise Failure(f"{path} exists; remove it if no other recovery is running")
    files = OsFileSystem(path)
    with cleanup_on_failure(partial(_remove_unfinished, files)):
        files.create(UNFINISHED).close()
        files.sync_dir()
        yield files


def _remove_unfinished(files: OsFileSystem) -> None:
    """Removes the marker last, because the removal may be interrupted too."""
    with suppress(OSError):  # a full disk must not prevent the removal
        files.create(UNFINISHED).close()  # the marker is removed before the rename
        files.sync_dir()
    for name in set(os.listdir(files.directory)) - {UNFINISHED}:
        files.unlink(name)
    with suppress(OSError):
        files.sync_dir()
    shutil.rmtree(files.directory)


def run_dump(options: argparse.Namespace) -> Iterator[Line]:
    """Shows all batches of the files with their effects.

    Raises:
        Failure: there is no such file, or a segment ends with a damaged record.
    """
    damaged = []
    for path in options.file:
        directory, name = os.path.split(path)
        if is_archived(name):
            file = SegmentFile(open_directory(directory or "."), name)
        else:
            file = SegmentFile(*open_file(path, FileKind.SEGMENT))
        if file.header() is None:
            yield Line(f"{name}: preallocated, not used yet", {"file": name, "batches": 0})
            continue
        reader = SegmentReader(file.read(), name)
        yield from segment_lines(reader)
        if reader.damage:
            damaged.append(f"{path}: from byte {reader.end_position} on: {reader.damage}")
    if damaged:
        note = "  At the end of the newest segment, this is an incomplete write and harmless"
        raise Failure("\n".join([*damaged, note]))


def segment_lines(reader: SegmentReader) -> Iterator[Line]:
    header = reader.header
    yield Line(
        f"segment {header.number}, begins at offset {header.base_offset} of the log",
        {"segment": header.number, "base_offset": header.base_offset},
    )
    batches = 0
    for payload in reader.payloads():
        batches += 1
        offset = reader.end_offset
        if has_entries(payload):
            yield Line(f"log entries up to offset {offset}:", {"entries_end_offset": offset})
            yield from entry_lines(payload)
        else:
            yield batch_line(payload, offset)
            yield from effect_lines(payload)
    end = "in damage" if reader.damage else "cleanly"
    yield Line(
        f"{batches} batches, {reader.end_position} bytes used, ends {end}",
        {"batches": batches, "bytes_used": reader.end_position, "damage": reader.damage},
    )


def batch_line(payload: bytes, end_offset: int) -> Line:
    header = decode_header(payload)
    start_id, previous_id = f"{header.start_id:x}", f"{header.previous_id:x}"
    link = f"start id {start_id}, previous id {previous_id}"
    return Line(
        f"batch up to offset {end_offset}: {header.count} effects, {link}",
        {
            "batch_end_offset": end_offset,
            "effects": header.count,
            "start_id": start_id,
            "previous_id": previous_id,
        },
    )


def entry_lines(payload: bytes) -> Iterator[Line]:
    """Yields the log entries of replicated partitions in a record, with their effects."""
    for entry in decode_payload(payload):
        header = entry_format.decode_header(entry)
        if header.kind == EntryKind.COMMITTED:
            for group, index in decode_committed(entry).items():
                facts: dict[str, Value] = {"group": group, "committed": index}
                yield Line(f"  group {group} is committed up to entry {index}", facts)
            continue
        if header.kind in (EntryKind.CREATED, EntryKind.DROPPED):
            event = EntryKind(header.kind).name.lower()
            yield Line(f"  group {header.group} is {event}", {"group": header.group, event: True})
            continue
        place = f"entry {header.index} of group {header.group}, term {header.term}"
        yield Line(
            f"  {place}", {"group": header.group, "term": header.term, "index": header.index}
        )
        if header.kind == EntryKind.EFFECTS:
            for key, record in decode_effects(entry):
                text, data = describe_put(key, record)
                yield Line(f"    {text}", data)


def effect_lines(payload: bytes) -> Iterator[Line]:
    for key, record in iterate_effects(payload):
        text, data = describe_put(key, record)
        yield Line(f"  {text}", data)
