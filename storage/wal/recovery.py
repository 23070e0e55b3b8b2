"""Reads the write-ahead log at startup.

`LogReader` reads the segments in order, without changing anything; `meridian-ctl verify` uses it
as well. It stops at the first record that is invalid or does not continue the log. The manifest
(log_state.py) and the mark in each segment's header say how much of the log is durable. If the log
is durable beyond the place where reading stopped, a file is damaged or missing, and the engine
does not open. Otherwise the rest is an unfinished write, and it is dropped.

`recover_log` replays each segment into its own memtable. Then it makes the remaining segments
durable before any client can read their records: after a kill, the page cache may contain bytes
that were never synced. Bytes that are not known to be durable are written again before the sync,
because a failed sync of the previous process may have left their pages marked as clean. Finally,
the other segments are removed and the directory is synced. Otherwise a dropped record could become
valid again after new records are written.

If recovery is interrupted, the next attempt gives the same result: nothing it depends on changes
before the result is durable.
"""

import errno
from typing import TYPE_CHECKING, Protocol

from attrs import Factory, define

from storage.batch_format import decode_batch
from storage.errors import CorruptionError
from storage.filenames import FileKind, parse_name, segment_name
from storage.group_logs import GroupLogs, has_entries
from storage.memtable import Memtable
from storage.wal.format import HEADER_BYTES, SegmentHeader, decode_header
from storage.wal.reader import SegmentReader
from storage.wal.writer import SegmentWriter

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from storage.files import File, FileSystem
    from storage.wal.log_state import LogState

_READ_BYTES = 1 << 20


@define
class RecoveredSegment:
    """A segment that is kept, with its records in memory.

    Attributes:
        header: the segment's header.
        end_position: file position after the last valid record.
        end_offset: log offset after the last valid record.
        memtable: its effects; of log entries, only those that are committed.
        doubtful: the checked bytes before `end_position` that are not known to be durable. Empty
            once they are.
        groups: manifest values of the groups that changed. Those of the last segment are still to
            be taken from `GroupLogs`.
    """

    header: SegmentHeader
    end_position: int
    end_offset: int
    memtable: Memtable
    doubtful: bytes = b""
    groups: Mapping[str, bytes] = Factory(dict)


@define
class RecoveredLog:
    """The result of recovery.

    Attributes:
        groups: the logs of all groups.
        segments: the segments that are kept, in order.
        last_number: highest segment number in use; the next segment gets the next number.
        end_offset: log offset after the last record.
        durable_offset: offset up to which the log was known to be durable.
        batches: number of batches replayed.
        dropped: description of a dropped unfinished write; empty if there was none.
        start_ids: by the offset at which a segment ends, the start id of its last batch.
    """

    groups: GroupLogs
    segments: list[RecoveredSegment]
    last_number: int
    end_offset: int
    durable_offset: int = 0
    batches: int = 0
    dropped: str = ""
    start_ids: dict[int, int] = Factory(dict)


@define
class _Found:
    """A segment file.

    Attributes:
        name: file name.
        header: None if the segment was preallocated but never used.
        durable_offset: the durable mark in the header.
        limit_offset: offset from which a later segment supersedes this one; None if none does.
    """

    name: str
    header: SegmentHeader | None
    durable_offset: int
    limit_offset: int | None = None

    def counts(self, end_offset: int) -> bool:
        """Returns whether the segment continues the log at `end_offset` and is not superseded."""
        if self.header is None or self.header.base_offset > end_offset:
            return False
        return self.limit_offset is None or self.limit_offset > self.header.base_offset


class SegmentFiles(Protocol):
    """The part of `FileSystem` that reading a log needs."""

    def names(self) -> list[str]: ...

    def read(self, name: str, offset: int = 0, length: int = -1) -> bytes: ...


class LogReader:
    """Reads the segments of a log in order and determines where the log ends. Changes nothing.

    Attributes:
        durable_offset: offset up to which the log must be intact.
        end_offset: log offset after the segments read so far.
        unused: names of the segments that are not part of the log, known after iteration.
        dropped: as in `RecoveredLog`, known after iteration.
    """

    def __init__(self, files: SegmentFiles, log: LogState) -> None:
        """Reads the headers.

        Raises:
            CorruptionError: a segment listed in the manifest is missing, or a header is damaged.
            FormatVersionError: a segment was written by another version.
            OSError: a file cannot be read.
        """
        self._files = files
        self._found = _find_segments(files, log)
        marks = [segment.durable_offset for segment in self._found]
        self.durable_offset = max([log.durable_offset, *marks])
        self.end_offset = log.base_offset
        self.unused: list[str] = []
        self.dropped = ""
        self._first_name = segment_name(log.first_number)

    def segments(self) -> Iterator[SegmentReader]:
        """Yields a reader for each segment of the log. Read its payloads before the next one.

        Raises:
            CorruptionError: the log ends before `durable_offset`.
        """
        last: SegmentReader | None = None
        for segment in self._found:
            if not segment.counts(self.end_offset):
                self.unused.append(segment.name)
                self.dropped = self.dropped or self._what_is_dropped(segment)
                continue
            data = self._files.read(segment.name)
            last = SegmentReader(data, segment.name, segment.limit_offset)
            yield last
            self.end_offset = last.end_offset
            self.dropped = ""
            if last.damage is not None:
                self.dropped = f"{last.name} from byte {last.end_position} on: {last.damage}"
        if self.end_offset < self.durable_offset:
            detail = f"the log is durable up to offset {self.durable_offset}"
            if last is None:
                raise CorruptionError(self._first_name, None, f"{detail}, but has no records")
            reason = last.damage or "the records end here"
            raise CorruptionError(last.name, last.end_position, f"{reason}, but {detail}")

    def _what_is_dropped(self, segment: _Found) -> str:
        """Describes the records that are lost with an unused segment, if there are any."""
        if segment.header is None:
            # Records without a header may also be left by an interrupted rewrite of the log, which
            # writes the header last.
            is_used = _holds_bytes(self._files, segment.name)
            return f"{segment.name}, whose header never reached the disk" if is_used else ""
        if segment.header.base_offset > self.end_offset:
            return f"{segment.name}: what came before it is lost"
        return ""


def recover_log(files: FileSystem, log: LogState, groups: GroupLogs | None = None) -> RecoveredLog:
    """Replays the segments that are not in tables, and drops an unfinished write at the end.

    Args:
        files: the data directory.
        log: the log state in the manifest.
        groups: the logs of all groups according to the manifest; None if there are none.

    Raises:
        CorruptionError: durable records are damaged or missing.
        FormatVersionError: a segment was written by another version.
        OSError: the directory cannot be read or changed.
    """
    reader = LogReader(files, log)
    groups = groups or GroupLogs()
    found: list[RecoveredSegment] = []
    recovered = RecoveredLog(
        groups, found, log.first_number - 1, log.base_offset, reader.durable_offset
    )
    recovered.start_ids[log.base_offset] = log.previous_id
    is_cut = False
    for segment in reader.segments():
        memtable = Memtable()
        batches = start_id = 0
        for payload in segment.payloads():
            is_first = bool(found) and not batches
            if has_entries(payload):
                # The first record has the positions at which the previous memtable was sealed.
                target = found[-1].memtable if is_first else memtable
                groups.replay(payload, segment.end_offset, target)
            else:
                start_id = replay_batch(payload, memtable)
            if is_first:
                found[-1].groups = groups.take_states()
            batches += 1
        _confirm_end(files, segment)
        groups.check_replayed(segment.name)
        if not batches and found and groups.is_used:
            # A power failure removed the first record, which repeats the entries that were not
            # applied.
            reader.unused.append(segment.name)
            is_cut = True
            continue
        recovered.batches += batches
        if batches:
            recovered.start_ids[segment.end_offset] = start_id
        found.append(_keep(segment, memtable, reader.durable_offset))
        recovered.last_number = segment.header.number
        recovered.end_offset = segment.end_offset
    for kept in found:
        kept.memtable.recount()
    recovered.dropped = reader.dropped
    _settle(files, recovered, reader.unused, is_cut=is_cut)
    return recovered


def replay_batch(payload: bytes, memtable: Memtable) -> int:
    """Applies a log record that is a batch to a memtable; returns its start id.

    Raises:
        CorruptionError, FormatVersionError: it is malformed.
    """
    header, batch = decode_batch(payload)
    memtable.apply_logged(batch.entries, len(payload))
    return header.start_id


def reopen_last(
    files: FileSystem, recovered: RecoveredLog, segment_bytes: int
) -> SegmentWriter | None:
    """Reopens the last segment after its valid records; None if it is nearly full.

    Because the segment is reused, a restart needs no new segment and creates no tiny table. A
    cluster node on a full disk also reuses a full or overrun one, because an election appends to
    the log. A single server does not, because flushing the segment may make room.

    On a full disk, the unused rest of the segment is kept if it has only zeros. Freed blocks may
    not be available again, for example above a quota.

    Raises:
        OSError: the segment could not be opened or preallocated.
    """
    if not recovered.segments:
        return None
    last = recovered.segments[-1]
    is_full = files.free_bytes() < max(segment_bytes, recovered.groups.waiting_bytes)
    is_needed = recovered.groups.is_used and is_full
    if last.end_position > segment_bytes * 3 // 4 and not is_needed:
        return None
    file = files.open_append(segment_name(last.header.number))
    try:
        has_room = file.position >= segment_bytes
        if not (is_full and has_room and _is_zero_from(file, last.end_position)):
            file.truncate(last.end_position)
            file.preallocate(segment_bytes)
        file.sync()
    except OSError:
        file.close()
        raise
    file.position = last.end_position
    return SegmentWriter(file, last.header)


def _find_segments(files: SegmentFiles, log: LogState) -> list[_Found]:
    """Returns the segments whose records are not in tables, in order."""
    salts = {segment.number: segment.salt for segment in log.segments}
    found = []
    for name in sorted(files.names(), key=len):  # numbers may have more than ten digits
        kind, number = parse_name(name) or (None, 0)
        if kind is not FileKind.SEGMENT or number < log.first_number:
            continue
        data = files.read(name, 0, HEADER_BYTES)
        if decode_header(data, name) is None:  # the segment would be removed, so read it again
            data = files.read(name, 0, HEADER_BYTES)
        header, durable_offset = decode_header(data, name) or (None, 0)
        salt = salts.pop(number, None)
        if header is None and salt is not None:
            raise CorruptionError(name, 0, "the segment header is missing")
        if header is not None and (header.number != number or salt not in (None, header.salt)):
            raise CorruptionError(
                name, 0, "the segment belongs to another log: its header differs"
            )
        found.append(_Found(name, header, durable_offset))
    if salts:
        raise CorruptionError(segment_name(min(salts)), None, "the file is missing")
    limit: int | None = None
    for segment in reversed(found):
        segment.limit_offset = limit
        if segment.header is not None:
            base = segment.header.base_offset
            limit = base if limit is None else min(limit, base)
    return found


def _confirm_end(files: SegmentFiles, segment: SegmentReader) -> None:
    """Reads the bytes after the valid records again, because they are about to be dropped.

    Raises:
        OSError: they differ, so one of the reads was wrong.
    """
    position = segment.end_position
    while piece := files.read(segment.name, position, _READ_BYTES):
        if not segment.is_found_at(position, piece):
            reason = "two reads returned different bytes. Check the file system, then start again"
            raise OSError(errno.EIO, reason, segment.name)
        if segment.damage is None:
            return  # a further record would begin in this piece
        position += len(piece)


def _holds_bytes(files: SegmentFiles, name: str) -> bool:
    """Returns whether the first megabyte after the header has bytes other than zero.

    That is enough, since records are written in order. Reading all of a spare segment would slow
    down every start.
    """
    head = files.read(name, HEADER_BYTES, _READ_BYTES)
    return head != bytes(len(head))


def _is_zero_from(file: File, position: int) -> bool:
    while chunk := file.read_at(position, _READ_BYTES):
        if chunk != bytes(len(chunk)):
            return False
        position += len(chunk)
    return True


def _settle(
    files: FileSystem, recovered: RecoveredLog, unused: list[str], *, is_cut: bool
) -> None:
    """Makes the kept segments durable, then removes the others durably.

    Args:
        is_cut: truncate the last kept segment, because a segment that marked its end is removed.
    """
    for kept in recovered.segments:
        name = segment_name(kept.header.number)
        file = files.open_append(name)
        try:
            if kept.doubtful:
                file.write_at(kept.end_position - len(kept.doubtful), kept.doubtful)
                kept.doubtful = b""
            if is_cut and kept is recovered.segments[-1]:
                file.truncate(kept.end_position)
            file.sync()
        finally:
            file.close()
    for name in unused:
        files.unlink(name)
    files.sync_dir()


def _keep(segment: SegmentReader, memtable: Memtable, durable_offset: int) -> RecoveredSegment:
    known = durable_offset - segment.header.base_offset
    doubtful = segment.bytes_from(HEADER_BYTES + known if known > 0 else 0)
    return RecoveredSegment(
        segment.header, segment.end_position, segment.end_offset, memtable, doubtful
    )
