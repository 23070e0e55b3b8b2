"""Point-in-time recovery: continues a copy of a data directory with later log segments.

The segments come from archives (wal/archive.py) and from data directories. They are copied into
the new directory one by one, and an engine flushes them as it would after a crash. So the result
is a state that the server once had, with the same log offsets, and can itself be continued later.
The records of a backup can take the place of the copy.

These rules keep the segments of different servers, or of two servers that were started on copies
of one directory, from being mixed. Batches of earlier builds have no ids, and rely on the others.

* Each batch must name the start id of the batch before it. One process writes only one history, so
  an id and an offset identify all writes up to that offset. The same holds for a manifest.
* The last segment of the copy must be among the later segments, with the same salt. For a backup,
  a batch must begin at its offset and name its start id.
* Of two files with one segment number, the records of one must be a prefix of the other's.
* Each segment must begin where the previous one ends. It may supersede only records that were not
  durable.
* The log must contain the system records that the manifest of a data directory has. Their versions
  differ between servers, even if the offsets are the same.

Nothing here works for replicated partitions, because their snapshots are not in the log.
"""

import os
import zlib
from contextlib import closing, suppress
from itertools import chain
from typing import TYPE_CHECKING, Final

import trio
from attrs import frozen

from storage.batch_format import BatchHeader, decode_batch
from storage.blocking import run_inline
from storage.engine import Engine
from storage.errors import CorruptionError, LogGapError, RollForwardError
from storage.filenames import CURRENT, FileKind, parse_name, segment_name, table_name
from storage.group_logs import has_entries
from storage.manifest.edit import AddedTable, VersionEdit
from storage.manifest.log import ManifestState, open_manifest, read_manifest
from storage.options import StorageOptions
from storage.records import VERSION_COUNTER_BITS, version_of
from storage.sstable.builder import TableBuilder
from storage.table_set import decode_system_records, encode_system_records
from storage.wal.archive import ARCHIVED_NAME, GZIP_WINDOW_BITS
from storage.wal.format import HEADER_BYTES, SegmentHeader, decode_header
from storage.wal.log_state import LogState, log_edit, log_state
from storage.wal.reader import SegmentReader
from storage.wal.recovery import LogReader

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

    from storage.backups import LogPosition
    from storage.files import FileSystem, Mapped
    from storage.read_view import Entry

#: This many compressed bytes contain the header of a segment.
_COMPRESSED_HEAD_BYTES: Final = 1 << 17
_COPY_BYTES: Final = 1 << 22
#: Each flush replays the manifest. If that kept growing, a recovery would take quadratic time.
_SEGMENTS_PER_MANIFEST: Final = 16
#: A directory is listed again if a running server removes a segment right after the listing.
_LISTINGS_MAX: Final = 10

_MarkedHeader = tuple[SegmentHeader, int]


@frozen
class LoggedBatch:
    """A record of the log. `time_ms` is the Unix time of its newest version."""

    segment: SegmentReader
    header: BatchHeader
    begin_offset: int
    end_offset: int
    time_ms: int
    entries: Sequence[Entry]


@frozen
class BackedUp:
    """The live records and drafts of a server, in the order of their keys."""

    directory: str
    position: LogPosition
    system_records: Mapping[bytes, bytes]
    records: Iterable[Entry]


@frozen
class SegmentFile:
    """A log segment in a data directory, or its compressed copy in an archive.

    Attributes:
        mapped: keeps the segment readable if a server removes it. It is used only then, because a
            map returns zeros instead of an I/O error.
    """

    files: FileSystem
    name: str
    mapped: Mapped | None = None

    @property
    def path(self) -> str:
        return os.path.join(self.files.directory, self.name)

    def header(self) -> _MarkedHeader | None:
        """Returns the header and its durable mark; None if the segment was never used."""
        for _ in range(2):  # one wrong read must not hide the newest segment
            if found := decode_header(self.read(HEADER_BYTES), self.path):
                return found
        return None

    def read(self, length: int = -1) -> bytes:
        """Returns the uncompressed segment, or the first `length` bytes of it.

        Raises:
            CorruptionError: a compressed copy is damaged or truncated.
        """
        if not is_archived(self.name):
            try:
                return self.files.read(self.name, 0, length)
            except FileNotFoundError:
                if self.mapped is None:
                    raise
                return bytes(self.mapped[: None if length < 0 else length])
        stream = zlib.decompressobj(GZIP_WINDOW_BITS)
        packed = self.files.read(self.name, 0, _COMPRESSED_HEAD_BYTES if length > 0 else -1)
        try:
            data = stream.decompress(packed, max(length, 0))
        except zlib.error as error:
            raise CorruptionError(self.path, None, str(error)) from None
        if not stream.eof and len(data) != length:
            raise CorruptionError(self.path, None, "the file is truncated")
        return data


def is_archived(name: str) -> bool:
    """Returns whether this is the name of a segment in an archive."""
    return ARCHIVED_NAME.fullmatch(name) is not None


class GatheredLog:
    """The segments of several directories as one log.

    A server may write, archive and remove segments meanwhile. The log has at least the records
    that existed at its construction. It holds a file descriptor for each uncompressed segment.

    Args:
        first_number: earlier segments are ignored.

    Attributes:
        headers: by segment number.

    Raises:
        RollForwardError: two files have the same segment number, but different headers.
        CorruptionError, FormatVersionError, OSError: a header cannot be read.
    """

    def __init__(self, directories: Sequence[FileSystem], first_number: int = 1) -> None:
        self.headers: dict[int, SegmentHeader] = {}
        self._copies: dict[str, list[SegmentFile]] = {}
        #: The highest durable mark of each segment, and the path of the copy that has it.
        self._marks: dict[int, tuple[int, str]] = {}
        # Archives are listed last, because a server archives a segment before it removes it.
        opened = [_open_segments(files, first_number) for files in directories]
        for files, segments in zip(directories, opened, strict=True):
            for name in filter(is_archived, files.names()):
                if (number := _segment_number(name)) >= first_number:
                    file = SegmentFile(files, name)
                    self._add(file, number, file.header())
            for file, found in segments:
                self._add(file, _segment_number(file.name), found)

    def _add(self, file: SegmentFile, number: int, found: _MarkedHeader | None) -> None:
        if found is None:
            return
        header, durable_offset = found
        copies = self._copies.setdefault(segment_name(number), [])
        if self.headers.setdefault(number, header) != header:
            raise _conflict(copies[0].path, file.path)
        copies.append(file)
        self._marks[number] = max(self._marks.get(number, (0, "")), (durable_offset, file.path))

    def check_superseded(self) -> None:
        """Raises RollForwardError if a segment would supersede durable records."""
        durable, path = 0, ""
        for number, header in sorted(self.headers.items()):
            if header.base_offset < durable:
                raise _conflict(path, self._copies[segment_name(number)][0].path)
            durable, path = max((durable, path), self._marks[number])

    def names(self) -> list[str]:
        return sorted(self._copies)

    def read(self, name: str, offset: int = 0, length: int = -1) -> bytes:
        """Like `FileSystem.read`. Of several copies, it reads the one with the most records.

        A header comes from memory, because each call of `batches` asks for all later ones.
        """
        if (offset, length) == (0, HEADER_BYTES):
            number = _segment_number(name)
            return self.headers[number].encode(self._marks[number][0])
        copies = self._copies[name]
        best, data = copies[0], copies[0].read()
        # Only gzip shows a wrong read of the last records, so other files are read twice.
        for copy in copies[1:] + [one for one in copies if not is_archived(one.name)]:
            other = copy.read()
            if other == data:
                continue
            ours, theirs = _records(data, best.path), _records(other, copy.path)
            if not (ours.startswith(theirs) or theirs.startswith(ours)):
                raise _conflict(best.path, copy.path)
            if len(theirs) > len(ours):
                best, data = copy, other
        return data[offset:] if length < 0 else data[offset : offset + length]

    def batches(self, start: LogState) -> Iterator[LoggedBatch]:
        """Yields the records from `start` on.

        Raises:
            RollForwardError: the log has a gap, mixes histories, or is a cluster node's.
            CorruptionError, FormatVersionError, OSError: a segment cannot be read.
        """
        reader = LogReader(self, start)
        last, previous = start.first_number - 1, None
        try:
            for segment in reader.segments():
                offset = segment.header.base_offset
                for payload in segment.payloads():
                    batch = _logged_batch(segment, offset, payload)
                    if previous and batch.header.previous_id not in (0, previous.header.start_id):
                        raise _conflict(self._path_of(previous), self._path_of(batch))
                    yield batch
                    previous, offset = batch, batch.end_offset
                last = segment.header.number
        except CorruptionError:
            if last + 1 not in self.headers:  # a file is missing, not damaged
                self._check_end(last, reader.end_offset)
            raise
        self._check_end(last, reader.end_offset)

    def _path_of(self, batch: LoggedBatch) -> str:
        return self._copies[batch.segment.name][-1].path

    def _check_end(self, last: int, end_offset: int) -> None:
        """Fails if a segment begins after the end of the records that could be read."""
        later = [n for n, header in self.headers.items() if header.base_offset > end_offset]
        if later:
            raise LogGapError(
                f"the log has a gap: no file has the writes between offset {end_offset}, where "
                f"segment {last} ends, and segment {min(later)}"
            )


def roll_forward(
    base: FileSystem | BackedUp | None,
    logs: Sequence[FileSystem],
    target: FileSystem,
    is_too_late: Callable[[LoggedBatch], bool] | None = None,
    checks: Sequence[Callable[[LoggedBatch], None]] = (),
) -> Iterator[LoggedBatch]:
    """Builds a data directory from a copy and later segments; yields the last batch of each.

    It changes only `target`, which must be empty. All its files are durable when the iteration
    ends. Otherwise it must be discarded. Do not call it in a Trio task.

    Args:
        base: the copy or backup. Without one, `logs` must begin with segment 1.
        logs: archives and data directories.
        is_too_late: the first batch for which it is true is left out, and all after it.
        checks: called with each batch that is added to the copy. They raise to end the recovery.

    Raises:
        RollForwardError: the segments do not continue the copy, or no batch is too late.
        CorruptionError, FormatVersionError, OSError: a file cannot be read or written.
    """
    copied = _manifest_of(base)
    start = LogState() if copied is None else log_state(copied)
    offset = base.position.end_offset if isinstance(base, BackedUp) else start.base_offset
    # First, because the log of a running server grows.
    manifests = _Manifests(logs, copied, offset)
    log, base_end = _begin(base, logs, target, start)
    last: LoggedBatch | None = None
    is_reached = is_too_late is None
    for batch in log.batches(start):
        if is_too_late is not None and is_too_late(batch):
            is_reached = True
            break
        manifests.note(batch)
        if isinstance(base, BackedUp):
            if batch.end_offset <= start.base_offset:
                continue
            _check_link(base, batch)
            if last is None:
                _write_tables(base, target, batch.segment.header)
        for check in checks if batch.end_offset > base_end else ():
            check(batch)
        if last is not None and batch.segment is not last.segment:
            _write_segment(target, last)
            if last.end_offset >= base_end:  # until then, the manifest needs more segments
                trio.run(_flush, target, last.segment.header.number)
            yield last
        last = batch
    if not is_reached:
        raise RollForwardError("the log ends before that point, so writes may be missing")
    # The tables do not show the time of their last write. Only a later batch proves that they
    # are old enough.
    if last is None or last.end_offset <= base_end:
        wanted = "" if is_too_late is None else " and before that point"
        raise RollForwardError(f"the log has no write that was made after the copy{wanted}")
    manifests.check(last.end_offset, is_complete=is_too_late is None)
    # This segment is not flushed, because its salt links the result to later segments.
    _write_segment(target, last)
    yield last


def check_complete(states: Mapping[str, LogState], end_offset: int) -> None:
    """Raises RollForwardError if a data directory had durable writes after the end of the log.

    Args:
        states: the log state in the manifest of each directory, by its path.
    """
    for directory, state in states.items():
        if state.durable_offset > end_offset:
            raise RollForwardError(
                f"the newest segment is missing or damaged: the log ends at offset "
                f"{end_offset}, but {directory} had writes up to offset {state.durable_offset}"
            )


def _segment_number(name: str) -> int:
    """Returns the number of a segment or its archived copy; -1 for other files."""
    archived = ARCHIVED_NAME.fullmatch(name)
    kind, number = parse_name(f"{archived[1]}.wal" if archived else name) or (None, 0)
    return number if kind is FileKind.SEGMENT else -1


def _open_segments(
    files: FileSystem, first_number: int
) -> list[tuple[SegmentFile, _MarkedHeader | None]]:
    """Returns the uncompressed segments of a directory, mapped and with their headers."""

    def attempt() -> list[tuple[SegmentFile, _MarkedHeader | None]]:
        opened = []
        for name in files.names():
            if not is_archived(name) and _segment_number(name) >= first_number:
                # The header comes first: the file may grow, and the map must reach the mark.
                found = SegmentFile(files, name).header()
                opened.append((SegmentFile(files, name, files.map(name)), found))
        return opened

    for _ in range(_LISTINGS_MAX - 1):
        with suppress(FileNotFoundError):
            return attempt()
    return attempt()


def _check_link(backup: BackedUp, batch: LoggedBatch) -> None:
    end, start_id = backup.position.end_offset, backup.position.start_id
    is_next = batch.begin_offset <= end < batch.end_offset
    if is_next and (batch.begin_offset, batch.header.previous_id) != (end, start_id):
        raise _conflict(backup.directory, "the log")


def _manifest_of(base: FileSystem | BackedUp | None) -> ManifestState | None:
    """For a backup, the manifest has no tables yet."""
    if isinstance(base, BackedUp):
        start = LogState(base.position.segment, base.position.base_offset)
        return ManifestState().apply(_edit_of(base, start))
    return None if base is None else read_manifest(base)


def _edit_of(backup: BackedUp, start: LogState) -> VersionEdit:
    values = {**log_edit(start).values, **encode_system_records(backup.system_records)}
    return VersionEdit(values=values)


def _begin(
    base: FileSystem | BackedUp | None,
    logs: Sequence[FileSystem],
    target: FileSystem,
    start: LogState,
) -> tuple[GatheredLog, int]:
    """Fills the target with a copy; returns the whole log and the end offset of the base."""
    log, base_end = GatheredLog(logs, start.first_number), 0
    # Without the copy, since an earlier recovery may have made superseded records durable.
    log.check_superseded()
    if base is None:
        if 1 not in log.headers:
            raise RollForwardError("the log lacks segment 1, so a copy of the directory is needed")
        trio.run(_flush, target, 0)  # creates the manifest
    elif isinstance(base, BackedUp):
        if all(header.base_offset > start.base_offset for header in log.headers.values()):
            raise RollForwardError(
                f"the backup continues in segment {start.first_number}, which the log lacks. The "
                "backup is too old or too new for it, or from another server"
            )
        base_end = base.position.end_offset
    else:
        base_end = _end_of_copy(base, start, log)
        log = GatheredLog([base, *logs], start.first_number)
        _copy_tables(base, target, [log.headers[listed.number] for listed in start.segments])
    return log, base_end


class _Manifests:
    """Compares a log with the manifests of the data directories that it comes from.

    Args:
        copied, copied_offset: the manifest of the copy, and the offset of its system records.
    """

    def __init__(
        self, logs: Sequence[FileSystem], copied: ManifestState | None, copied_offset: int
    ) -> None:
        self._logs: dict[str, LogState] = {}
        #: Flushed system records that the log has not shown yet, with their directory.
        self._unseen: dict[Entry, str] = {}
        known = {} if copied is None else decode_system_records(copied.values)
        for files in logs:
            with suppress(CorruptionError, OSError):  # that may be the reason for the recovery
                if not files.exists(CURRENT):
                    continue
                state = read_manifest(files)
                log = self._logs[files.directory] = log_state(state)
                if log.base_offset >= copied_offset:
                    records = decode_system_records(state.values).items() - known.items()
                    self._unseen |= dict.fromkeys(records, files.directory)

    def note(self, batch: LoggedBatch) -> None:
        """Raises RollForwardError if the tables of a directory end with another batch."""
        known_ids = 0, batch.header.start_id
        for directory, log in self._logs.items():
            if log.base_offset == batch.end_offset and log.previous_id not in known_ids:
                raise _conflict(directory, "the log before it")
        if self._unseen:
            for entry in batch.entries:
                self._unseen.pop(entry, None)

    def check(self, end_offset: int, *, is_complete: bool) -> None:
        """Raises RollForwardError if a manifest contradicts the batches up to this offset."""
        for directory in self._unseen.values():
            log = self._logs[directory]
            # After a failed sync, the manifest can have system records from beyond its tables.
            if log.base_offset < end_offset and log.durable_offset <= end_offset:
                raise _conflict(directory, "the log before it")
        if is_complete:
            check_complete(self._logs, end_offset)


def _logged_batch(segment: SegmentReader, offset: int, payload: bytes) -> LoggedBatch:
    if has_entries(payload):
        raise RollForwardError(f"{segment.name} is from a cluster node, not from a single server")
    header, batch = decode_batch(payload)
    version = max([version_of(record) for _, record in batch.entries], default=0)
    time_ms = version >> VERSION_COUNTER_BITS
    return LoggedBatch(segment, header, offset, segment.end_offset, time_ms, batch.entries)


def _end_of_copy(base: FileSystem, start: LogState, log: GatheredLog) -> int:
    """Returns the offset at which the copy ends, if `log` has its last segment."""
    reader, last = LogReader(base, start), None
    for segment in reader.segments():
        last = segment.header
        for _ in segment.payloads():
            pass
    if last is None or last.number not in log.headers:
        number = start.first_number if last is None else last.number
        raise RollForwardError(
            f"the copy ends in segment {number}, which the log lacks. The copy is too old or too "
            "new for it, or from another server"
        )
    return reader.end_offset


def _copy_tables(base: FileSystem, target: FileSystem, listed: Iterable[SegmentHeader]) -> None:
    """Copies all files except for the records of the log, the lock and temporary files."""
    for header in listed:  # the manifest needs these segments, even if they have no records
        _write_file(target, segment_name(header.number), [header.encode(header.base_offset)])
    for name in base.names():
        kind, _ = parse_name(name) or (None, 0)
        if kind not in (FileKind.SEGMENT, FileKind.LOCK, FileKind.TEMPORARY):
            offsets = range(0, base.size(name), _COPY_BYTES)
            _write_file(target, name, (base.read(name, at, _COPY_BYTES) for at in offsets))


def _write_tables(backup: BackedUp, target: FileSystem, segment: SegmentHeader) -> None:
    """Writes the records to the last level, and lets the log begin with this segment.

    It must have the first write that the backup may lack. The flush of an earlier one would hide
    newer metadata records for a while, and compaction could then drop their elements.
    """
    start = LogState(segment.number, segment.base_offset)
    options, added = StorageOptions(target.directory), []
    level, records = options.levels_max - 1, iter(backup.records)
    with closing(open_manifest(target)) as manifest:
        number = manifest.append(_edit_of(backup, start)).next_file_number
        for first in records:
            file = target.create(table_name(number))
            builder = TableBuilder(file, options.table_options(level), number=number)
            with closing(file):
                for key, record in chain([first], records):
                    builder.add(key, record)
                    if builder.size_bytes >= options.table_bytes:
                        break
                added.append(AddedTable(level, builder.finish()))
            number += 1
        target.sync_dir()
        manifest.append(VersionEdit(added=tuple(added), next_file_number=number))


def _write_segment(target: FileSystem, last: LoggedBatch) -> None:
    """Writes a segment up to this batch."""
    segment, end = last.segment, last.end_offset
    _write_file(target, segment.name, [segment.header.encode(end), segment.records(end)])
    target.sync_dir()


def _write_file(target: FileSystem, name: str, parts: Iterable[bytes]) -> None:
    file = target.create(name)
    try:
        for part in parts:
            file.append(part)
        file.sync()
    finally:
        file.close()


async def _flush(target: FileSystem, last_number: int) -> None:
    """Turns the segments into tables, and runs the compactions that are due."""
    options = StorageOptions(
        target.directory, memtable_size_mb=1, workers=0, compaction_throughput_mb=0
    )
    # At time 0 no key has expired. A later segment may remove its expiry.
    engine = Engine(options, target, run_blocking=_run_once, unix_ms=lambda: 0)
    async with engine.maintenance() as compactor:
        is_busy = True
        while is_busy:
            await engine.background_step()
            is_busy = await compactor.step() or bool(engine.store.seals)
            statistics = engine.statistics()
            if statistics.flush_failures or statistics.compaction_failures:
                raise RollForwardError(f"a table could not be written in {target.directory}")
    # The engine is in a reference cycle, and each of its tables holds a file descriptor.
    engine.store.install_tables((), {})
    for name in target.names():
        kind, number = parse_name(name) or (None, 0)
        if kind is FileKind.SEGMENT and number > last_number:
            target.unlink(name)  # the engine has started it, with a salt of its own
    if last_number % _SEGMENTS_PER_MANIFEST == 0:
        with closing(open_manifest(target, rotate_bytes=0)) as manifest:
            manifest.append(VersionEdit())  # replaces all edits by a snapshot


async def _run_once[Result](function: Callable[..., Result], *arguments: object) -> Result:
    """A `BlockingRunner` for an engine that must not retry, as it would on a full disk."""
    try:
        return await run_inline(function, *arguments)
    except OSError as error:
        raise RollForwardError(f"the new directory could not be written: {error}") from error


def _records(data: bytes, path: str) -> bytes:
    """Returns the bytes of the valid records of a segment."""
    reader = SegmentReader(data, path)
    for _ in reader.payloads():
        pass
    return reader.records(reader.end_offset)


def _conflict(first: str, second: str) -> RollForwardError:
    return RollForwardError(
        f"{first} and {second} are from different histories. Give only the files of one server, "
        "and none that it has written after an earlier recovery"
    )
