"""Reads entries back from the segments of the write-ahead log, for replicas that catch up.

For this purpose, segments are kept after their effects are in tables, up to
`replication_backlog_mb`. An index in memory has a *mark* for about every megabyte of the log, with
each group's last entry before it. So reading starts near the oldest entry needed. Entries that
were replaced do not count. After a restart, only the first record of each segment has been read;
reading adds the other marks. Reading delays clients, so each call reads only a small part and
leaves a mark where the next call continues.
"""

import logging
from bisect import bisect_left
from contextlib import contextmanager
from itertools import islice, pairwise
from typing import TYPE_CHECKING, Final

from attrs import frozen

from storage.codec import checksum
from storage.entry_format import (
    HEADER,
    EntryKind,
    decode_committed,
    decode_header,
    decode_payload,
)
from storage.errors import CorruptionError
from storage.filenames import FileKind, parse_name, segment_name
from storage.group_logs import has_entries
from storage.wal.format import ALIGNMENT, HEADER_BYTES, RECORD, RECORD_BYTES, SegmentHeader
from storage.wal.format import decode_header as decode_segment_header

if TYPE_CHECKING:
    from collections.abc import Iterator, Mapping

    from storage.group_log import GroupLog
    from storage.store import Store

logger = logging.getLogger(__name__)

MARK_BYTES: Final = 1 << 20
#: Takes about 0.5 ms with entries of 200 bytes.
_PART_BYTES: Final = 1 << 15
#: Maximum number of parts to read in one call, while no wanted entry is found.
_PARTS_MAX: Final = 2
#: Limit on the log that `hold` keeps, so that a slow snapshot transfer cannot fill the disk.
_HELD_BYTES_MAX: Final = 4 << 30
#: Limits the number of segments. Each one takes memory, and time at each flush and start.
_SEGMENT_BYTES_MIN: Final = 1 << 18

_unpack = HEADER.unpack_from


@frozen
class Mark:
    """A position between two records.

    Attributes:
        header: header of the segment.
        position: position in the file.
        lasts: for each group, the index of its last entry before this position.
    """

    header: SegmentHeader
    position: int
    lasts: dict[int, int]

    @property
    def offset(self) -> int:
        """The same position as an offset in the whole log."""
        return self.header.base_offset + self.position - HEADER_BYTES


class Backlog:
    """The part of the log that other replicas can read.

    Invariants: the marks are in log order, and each segment has one at its first record.
    """

    def __init__(self, store: Store) -> None:
        #: Replaces a higher `replication_backlog_mb` while the disk is nearly full.
        self.yields_to_bytes: int | None = None
        self._store = store
        self._marks: list[Mark] = []
        #: The next mark is added when the log reaches this offset.
        self._next_offset = MARK_BYTES
        #: The newest segment that has a mark.
        self._last_number = 0
        self._holds: list[int] = []

    @property
    def bytes_max(self) -> int:
        """How much of the log is kept after it was flushed to tables."""
        if not self._store.group_logs.logs:
            return 0
        end = self._store.log.appended_offset
        held = min(end - min(self._holds, default=end), _HELD_BYTES_MAX)
        if self._holds:
            held += 2 * self._store.options.segment_bytes  # files are larger than their records
        kept = self._store.options.replication_backlog_bytes
        return max(held, kept if self.yields_to_bytes is None else min(kept, self.yields_to_bytes))

    @property
    def segment_bytes_min(self) -> int:
        """A shorter segment counts as this much of `bytes_max`, except during a `hold`."""
        return 0 if self._holds else min(_SEGMENT_BYTES_MIN, self._store.options.segment_bytes)

    @contextmanager
    def hold(self) -> Iterator[None]:
        """Keeps the entries that are not in tables now, for the receiver of a snapshot."""
        offset = self._store.log_state(self._store.seals).base_offset
        self._holds.append(offset)
        try:
            yield
        finally:
            self._holds.remove(offset)

    def open(self) -> None:
        """Finds the segments at a start (blocking), and forgets entries whose segment is gone."""
        self._next_offset = self._store.log.appended_offset + MARK_BYTES
        if not self._store.group_logs.is_used:
            return
        numbers = []
        for name in self._store.files.names():
            kind, number = parse_name(name) or (None, 0)
            if kind is FileKind.SEGMENT and number <= self._store.log.last_number:
                numbers.append(number)
        numbers.sort()
        first = self._store.log.last_number + 1
        while numbers and numbers[-1] == first - 1:
            first = numbers.pop()
        self._last_number = first - 1
        self._find_segments()
        self.forget_segments(first)

    def begin(self) -> None:
        """Starts the backlog at the open segment. Called when the node gets its first group."""
        self._last_number = max(0, self._store.log.last_number - 1)

    def segment_ends(self) -> dict[int, int]:
        """Returns the position after the last record of each segment, except for the open one."""
        if not self._store.group_logs.is_used:
            return {}
        self._find_segments()
        firsts = [mark for mark in self._marks if mark.position == HEADER_BYTES]
        return {
            mark.header.number: after.offset - mark.offset + HEADER_BYTES
            for mark, after in pairwise(firsts)
        }

    def note(self, end_offset: int) -> None:
        """Adds a mark at the end of the log if the last mark is far enough behind."""
        if end_offset < self._next_offset:
            return
        self._next_offset = end_offset + MARK_BYTES
        self._find_segments()
        writer = self._store.log.writer
        assert writer is not None
        lasts = {number: log.last for number, log in self._store.group_logs.logs.items()}
        self._marks.append(Mark(writer.header, writer.position, lasts))

    def note_replaced(self, group: int, index: int) -> None:
        """Updates the marks after the entries of a group from `index` on were discarded."""
        # Check all marks. The first one of a segment has commit indexes, which may be lower than
        # the indexes in earlier marks.
        for mark in self._marks:
            if mark.lasts.get(group, 0) >= index:
                mark.lasts[group] = index - 1

    def note_restarted(self, log: GroupLog) -> None:
        """Updates the marks for a new log, whose entries will begin after `log.last`.

        A group gets a new log when it is created, split off, or replaced by a snapshot.
        """
        for mark in self._marks:
            mark.lasts[log.group] = log.last

    def forget_segments(self, first: int) -> None:
        """Forgets the segments before this number, so that they can be removed."""
        count = 0
        while count < len(self._marks) and self._marks[count].header.number < first:
            count += 1
        self._forget(count)

    def _forget(self, count: int) -> None:
        """Drops the first `count` marks, and advances the `start` of each log accordingly."""
        del self._marks[:count]
        lasts = self._marks[0].lasts if self._marks else {}
        for number, log in self._store.group_logs.logs.items():
            # A group that has no position in the mark did not exist at that time.
            index = min(lasts.get(number, 0 if self._marks else log.applied), log.applied)
            if index > log.start:
                log.forget(index)

    def read(self, positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
        """Returns entries; see `Groups.read_tail`."""
        entries = _read_waiting(positions, bytes_max)
        self._find_segments()
        if entries:
            return entries
        wanted = {log.group: index for log, index in positions.items()}
        if not self._marks or any(self._marks[0].lasts.get(n, 0) >= i for n, i in wanted.items()):
            # A read error has dropped all marks, and the entries were appended before the next.
            self._forget(0)
            return []
        place, group = min([(self._find(n, index), n) for n, index in wanted.items()])
        for _ in range(_PARTS_MAX):
            try:
                entries, place = self._read_part(place, wanted, bytes_max)
            except (CorruptionError, OSError) as error:
                logger.error("older log entries can no longer be sent to replicas: %s", error)
                self._forget(place + 1)
                return []
            if entries:
                return entries
            is_at_end = place == len(self._marks)
            if is_at_end or self._marks[place].lasts.get(group, 0) >= wanted[group]:
                # An I/O error has left a gap in the marks. The follower needs a snapshot.
                log = self._store.group_logs.logs[group]
                if log.start < wanted[group]:
                    log.forget(log.applied)
                break
        return []

    def _is_needed(self, place: int) -> bool:
        """Returns whether the mark is at the beginning of a segment or far from the one before."""
        mark = self._marks[place]
        if place == 0 or mark.position == HEADER_BYTES:
            return True
        return mark.offset - self._marks[place - 1].offset >= MARK_BYTES

    def _find(self, group: int, index: int) -> int:
        """Returns the last mark before an entry."""
        place = bisect_left(self._marks, index, key=lambda mark: mark.lasts.get(group, 0))
        return max(0, place - 1)

    def _read_part(
        self, place: int, wanted: dict[int, int], bytes_max: int
    ) -> tuple[list[bytes], int]:
        """Returns the wanted entries after a mark, and the mark at which the next part begins."""
        mark = self._marks[place]
        end = self._end_of(place)
        logs = self._store.group_logs.logs
        entries: list[bytes] = []
        size = 0
        read_to, lasts = mark.position, dict(mark.lasts)
        for position, payload in self._payloads(mark, end):
            read_to = position
            if not has_entries(payload):
                continue
            offset, length = 1, len(payload)
            end_offset = mark.offset + position - mark.position
            while offset < length:
                entry_bytes, _, number, term, index, _ = _unpack(payload, offset)
                log = logs.get(number)
                if (
                    log
                    and end_offset > log.offset
                    and log.start < index <= log.last
                    and log.term_at(index) == term
                ):
                    # After a failed sync, later entries can come first.
                    if index == max(lasts.get(number, 0), log.start) + 1:
                        lasts[number] = index
                    if wanted.get(number) == index:
                        if entries and size + entry_bytes > bytes_max:
                            return entries, place
                        entries.append(payload[offset : offset + entry_bytes])
                        size += entry_bytes
                        wanted[number] = index + 1
                offset += entry_bytes
        if read_to == mark.position < end:
            raise CorruptionError(segment_name(mark.header.number), read_to, "the file ends here")
        if read_to < end:
            self._marks.insert(place + 1, Mark(mark.header, read_to, lasts))
        if self._is_needed(place):
            return entries, place + 1
        del self._marks[place]
        return entries, place

    def _end_of(self, place: int) -> int:
        """Returns the position in its segment at which the range of a mark ends."""
        mark = self._marks[place]
        if place + 1 < len(self._marks):
            after = self._marks[place + 1]
            return after.offset - mark.header.base_offset + HEADER_BYTES
        return self._store.log.appended_offset - mark.header.base_offset + HEADER_BYTES

    def _payloads(self, mark: Mark, end: int) -> Iterator[tuple[int, bytes]]:
        """Yields (end position, payload) for the records of the next part.

        Raises:
            CorruptionError: a record is damaged.
            OSError: the file cannot be read.
        """
        name, start = segment_name(mark.header.number), mark.position
        data = self._store.files.read(name, start, min(_PART_BYTES, MARK_BYTES, end - start))
        if len(data) >= RECORD_BYTES:
            first = RECORD_BYTES + RECORD.unpack_from(data)[1] + ALIGNMENT
            if len(data) < first and start + len(data) < end:
                data = self._store.files.read(name, start, min(first, end - start))
        yield from read_records(data, name, start, mark.header.seed())

    def _find_segments(self) -> None:
        """Adds a mark for each new segment."""
        log = self._store.log
        is_damaged = False
        # The segment of an unfinished rewrite has a number, but no header yet.
        last_number = log.last_number if log.writer is None else log.writer.number
        while self._last_number < last_number:
            self._last_number += 1
            name = segment_name(self._last_number)
            try:
                mark = self._read_opening(name)
            except (CorruptionError, OSError) as error:
                logger.error(
                    "log entries up to %s can no longer be sent to replicas: %s", name, error
                )
                self._marks.clear()
                is_damaged = True
                continue
            # After a failed sync, the end of the log was written again to this segment.
            while self._marks and self._marks[-1].offset >= mark.offset:
                self._marks.pop()
            self._marks.append(mark)
        if is_damaged:
            self._forget(0)

    def _read_opening(self, name: str) -> Mark:
        files = self._store.files
        found = decode_segment_header(files.read(name, 0, HEADER_BYTES), name)
        if found is None:
            raise CorruptionError(name, 0, "the segment was never started")
        mark = Mark(found[0], HEADER_BYTES, {})
        end = self._store.log.appended_offset - mark.offset + HEADER_BYTES
        for _, payload in self._payloads(mark, end):
            if has_entries(payload):
                first = decode_payload(payload)[0]
                if decode_header(first).kind == EntryKind.COMMITTED:
                    mark.lasts.update(decode_committed(first))
            break
        for number, log in self._store.group_logs.logs.items():
            if mark.offset < log.offset:
                mark.lasts[number] = log.start
        return mark


def _read_waiting(positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
    """Returns the wanted entries that are in memory."""
    entries: list[bytes] = []
    size = 0
    for log, index in positions.items():
        if index > log.applied:
            for entry in islice(log.waiting, index - log.applied - 1, None):
                if entries and size + len(entry) > bytes_max:
                    return entries
                entries.append(entry)
                size += len(entry)
    return entries


def read_records(data: bytes, name: str, start: int, seed: int) -> Iterator[tuple[int, bytes]]:
    """Yields (end position, payload) for each complete record in a part of a segment.

    Args:
        data: bytes of the part, which begins with a record.
        name: file name, for errors.
        start: position of the part in the file.
        seed: initial value of the segment's checksums.

    Raises:
        CorruptionError: a record is damaged.
    """
    offset = 0
    while offset + RECORD_BYTES <= len(data):
        crc, length, position = RECORD.unpack_from(data, offset)
        end = offset + RECORD_BYTES + length
        if position != start + offset or not length:
            raise CorruptionError(name, start + offset, "there is no record")
        if end > len(data):
            return
        if crc != checksum(data[offset + 4 : end], seed):
            raise CorruptionError(name, start + offset, "the record's checksum does not match")
        payload = data[offset + RECORD_BYTES : end]
        offset = end + -length % ALIGNMENT
        yield start + offset, payload
