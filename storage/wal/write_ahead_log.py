"""The write-ahead log: a sequence of segments, one of them open and the next one preallocated.

Offsets count the bytes of all records ever appended. A segment's base offset is that of its first
record. `synced_offset` is the offset up to which the log is known to be durable. The log itself
never waits for an fsync and starts no threads. The blocking steps (`reserve`, `SyncTarget.sync`,
`Rewrite.run`) are separate calls that do not touch the state of the log and may run in a thread.
Afterwards, the task that owns the log passes their results to `adopt_spare`, `synced` and
`adopt_rewrite`.

A failed append is undone (writer.py). A failed *sync* must not be repeated on the same file: the
kernel may have marked the lost pages as clean, so a second attempt would wrongly report success.
Instead, the records since the last successful sync, which are kept in memory for this purpose, are
written to a new segment with `synced_offset` as its base offset. Readers ignore records from that
offset on in older segments. Until this has succeeded, appending is impossible.

After each sync, the durable offset is written to the open segment (durable_mark.py). The next sync
makes this mark durable. So after the last write, one extra sync runs just for the mark.

Segments are preallocated long before they are needed. So a full disk is noticed while there is
still room in the current segment. The bytes are described in docs/formats/wal.md.
"""

import contextlib
import secrets
from bisect import bisect_right
from collections import deque
from itertools import islice
from typing import TYPE_CHECKING, Final

from attrs import frozen

from storage.filenames import segment_name
from storage.wal.format import HEADER_BYTES, SEGMENT_BYTES_MAX, SegmentHeader
from storage.wal.writer import SegmentWriter

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from storage.files import File, FileSystem

#: Number of copies of durable records that are dropped per step.
_FORGOTTEN_AT_ONCE: Final = 64


@frozen
class SyncTarget:
    """The files that one sync must cover.

    Attributes:
        offset: offset up to which the log is durable afterwards.
        sealed: segments that are complete, oldest first.
        writer: the open segment, if there is one.
    """

    offset: int
    sealed: tuple[SegmentWriter, ...]
    writer: SegmentWriter | None

    def sync(self) -> None:
        """Syncs the segments, writes the durable mark and closes the sealed segments (blocking).

        Closing a segment that was flushed and removed in the meantime frees its blocks, which
        takes 5 to 20 ms.

        Raises:
            OSError: records after the last successful sync may not be durable.
        """
        for writer in self.sealed:
            writer.file.sync()
        if self.writer is not None:
            self.writer.file.sync()
            with contextlib.suppress(OSError):  # the previous mark remains valid
                self.writer.mark(self.offset)
        for writer in self.sealed:
            with contextlib.suppress(OSError):  # its records are durable anyway
                writer.file.close()


@frozen
class Rewrite:
    """The records to write again after a failed sync, and the new segment."""

    file: File
    header: SegmentHeader
    payloads: tuple[bytes, ...]

    def run(self) -> SegmentWriter:
        """Writes and syncs the records (blocking); returns the writer of the new segment.

        The header makes readers ignore the old copies, so it is written when the new ones are
        durable. Otherwise, recovery could replay a few of them over a table that has later ones.

        Raises:
            OSError: the new segment could not be written either.
        """
        self.file.position = HEADER_BYTES
        writer = SegmentWriter(self.file, self.header)
        for payload in self.payloads:
            writer.append(payload)
        self.file.sync()
        self.file.write_at(0, self.header.encode(self.header.base_offset))
        self.file.sync()
        return writer


class WriteAheadLog:
    """The segments of the log. One task owns it.

    Attributes:
        writer: the open segment; None if there is none (disk full at start, failed sync).
        spare: file of the preallocated next segment; None if there is none.
        appended_offset: offset after the last record.
        synced_offset: offset up to which the log is durable.
        marked_offset: offset in the newest durable mark that is itself durable.
        last_number: number of the open segment, the highest in use.
        sync_failed: a sync failed, and its records have not been written again yet.
        rewritten_offset: offset after the last rewrite. Tables may have records up to there, even
            if the manifest says that they end earlier.
        start_id: marks the batches of this process (batch_format.py). It affects no decision, so
            a simulation need not choose it.
    """

    def __init__(self, files: FileSystem, segment_bytes: int, salt: Callable[[], int]) -> None:
        self.writer: SegmentWriter | None = None
        self.spare: File | None = None
        self.appended_offset = 0
        self.synced_offset = 0
        self.marked_offset = 0
        self.last_number = 0
        self.sync_failed = False
        self.rewritten_offset = 0
        self.start_id = secrets.randbits(64) | 1
        self._recovered_offset = 0
        self._recovered_ids: Mapping[int, int] = {}
        self._files = files
        self.resize(segment_bytes)
        #: The open segment is not full below this position, however small segments are.
        self._position_min = 0
        self._salt = salt
        self._sealed_unsynced: list[SegmentWriter] = []
        #: The offset in the newest mark, which the next sync makes durable.
        self._written_mark = 0
        #: Copies of unsynced records, oldest first, and the offset after each. Two deques instead
        #: of one with pairs: the garbage collector visits pairs, and ran several times a second
        #: because of them.
        self._copies: deque[bytes] = deque()
        self._copy_ends: deque[int] = deque()

    def resize(self, segment_bytes: int) -> None:
        """Sets the size of segments. Existing files keep their length, or grow by appends."""
        self._segment_bytes = segment_bytes
        # Seal the segment slightly before its end, so that a record rarely extends the file.
        self._rotate_at = segment_bytes - segment_bytes // 64

    # Start

    def begin(
        self,
        last_number: int,
        offset: int,
        marked_offset: int,
        writer: SegmentWriter | None,
        start_ids: Mapping[int, int] | None = None,
    ) -> None:
        """Sets the state after recovery (see `RecoveredLog`). All records are durable."""
        self._recovered_offset, self._recovered_ids = offset, start_ids or {}
        self.last_number = last_number
        self.appended_offset = self.synced_offset = offset
        self.marked_offset = self._written_mark = marked_offset
        self.writer = writer

    def start_id_before(self, offset: int) -> int:
        """Returns the start id of the batch that ends at this offset; 0 if it is unknown."""
        if offset > self._recovered_offset:
            return self.start_id
        return self._recovered_ids.get(offset, 0)

    # Append and rotate

    def append(self, payload: bytes) -> int:
        """Appends one record; returns the offset after it.

        Raises:
            OSError: nothing was appended. `writer.broken` says whether the segment is still
                usable.
        """
        writer = self.writer
        assert writer is not None and not writer.broken
        end = writer.append(payload)
        copies, ends, synced = self._copies, self._copy_ends, self.synced_offset
        copies.append(payload)
        ends.append(end)
        # Each append drops up to two old copies, so that they disappear soon after a sync.
        if ends[0] <= synced:
            ends.popleft()
            copies.popleft()
            if ends[0] <= synced:
                ends.popleft()
                copies.popleft()
        self.appended_offset = end
        return end

    def cut_overrun(self) -> None:
        """Frees the space that a failed append has taken beyond the size of the open segment."""
        assert self.writer is not None
        file = self.writer.file
        end = max(file.position, self._segment_bytes)
        with contextlib.suppress(OSError):
            if self._files.size(file.name) > end:
                file.truncate(end)

    def is_full(self) -> bool:
        """Returns whether the open segment should be sealed now."""
        if self.writer is None:
            return False
        position = self.writer.file.position
        return position >= self._rotate_at and position >= self._position_min

    def has_room(self, length: int) -> bool:
        """Returns whether a record of this length can be appended to the open segment."""
        return self.writer is not None and self.writer.has_room(length)

    def room_bytes(self) -> int:
        """Returns the number of preallocated bytes left in the open segment."""
        if self.writer is None:
            return 0
        return max(0, self._segment_bytes - self.writer.file.position)

    def is_empty(self) -> bool:
        """Returns whether the open segment has no records."""
        return self.writer is None or self.writer.file.position <= HEADER_BYTES

    def rotate(self, opening: bytes = b"") -> SegmentWriter | None:
        """Seals the open segment, if any, and returns it. Opens the spare one.

        Args:
            opening: optional first record of the new segment. `is_full` stays false until the
                segment is twice as long as this record. Otherwise each append could copy it again.

        Raises:
            OSError: the new segment could not be started. The spare file was closed.
        """
        spare, self.spare = self.spare, None
        assert spare is not None and not self.sync_failed
        header = SegmentHeader(self.last_number + 1, self.appended_offset, self._salt())
        try:
            writer = SegmentWriter.start(spare, header, self.synced_offset, opening)
        except OSError:
            if len(opening) > self._segment_bytes:  # a part of it may have filled the disk
                with contextlib.suppress(OSError):
                    spare.truncate(0)
            spare.close()
            raise
        if opening:
            self.appended_offset = writer.appended_offset
            self._copies.append(opening)
            self._copy_ends.append(self.appended_offset)
        sealed, self.writer = self.writer, writer
        self._position_min = min(2 * len(opening), SEGMENT_BYTES_MAX // 2)
        self.last_number += 1
        if sealed is not None:
            self._sealed_unsynced.append(sealed)
        return sealed

    # Reserve

    def spare_name(self) -> str:
        """Returns the file name of the next segment."""
        return segment_name(self.last_number + 1)

    def reserve(self, name: str) -> File:
        """Creates and preallocates a segment file, durably (blocking, any thread).

        Raises:
            OSError: the disk is full, or another error. The file is removed if possible.
        """
        file = self._files.create(name)
        try:
            file.preallocate(self._segment_bytes)
            file.sync()
            self._files.sync_dir()
        except OSError:
            file.close()
            # If this fails, the next attempt creates the file again.
            with contextlib.suppress(OSError):
                self._files.unlink(name)
            raise
        return file

    def adopt_spare(self, file: File) -> bool:
        """Keeps a file as the next segment. Closes it and returns False if it is outdated."""
        if self.spare is not None or file.name != self.spare_name():
            file.close()
            return False
        self.spare = file
        return True

    def drop_spare(self) -> None:
        """Closes and removes the unused next segment."""
        spare, self.spare = self.spare, None
        assert spare is not None
        spare.close()
        with contextlib.suppress(OSError):  # the next `reserve` creates the file again
            self._files.unlink(spare.name)

    # Sync

    def sync_target(self) -> SyncTarget | None:
        """Returns the next sync to do; None if all is durable, or if a sync has failed.

        A sync may be due even without new records: to make the durable mark itself durable, or to
        close sealed segments.
        """
        is_marked = self.marked_offset == self.synced_offset
        if self.sync_failed or (is_marked and not self.has_unsynced()):
            return None
        return SyncTarget(self.appended_offset, tuple(self._sealed_unsynced), self.writer)

    def has_unsynced(self) -> bool:
        """Returns whether there are unsynced records or sealed segments."""
        return self.appended_offset > self.synced_offset or bool(self._sealed_unsynced)

    def has_sealed_unsynced(self) -> bool:
        """Returns whether there are unsynced sealed segments."""
        return bool(self._sealed_unsynced)

    def synced(self, target: SyncTarget) -> bool:
        """Updates the state after a successful sync, which has also closed the sealed segments.

        Returns whether this sync made the first records of a segment durable. A segment that was
        sealed in the meantime is still open; the next target closes it.
        """
        assert self.synced_offset <= target.offset <= self.appended_offset
        former, self.synced_offset = self.synced_offset, target.offset
        self.marked_offset, self._written_mark = self._written_mark, target.offset
        self._sealed_unsynced = [
            writer for writer in self._sealed_unsynced if writer not in target.sealed
        ]
        writers = [*target.sealed, *([target.writer] if target.writer else ())]
        return any(former <= writer.header.base_offset < target.offset for writer in writers)

    def forget_durable(self) -> bool:
        """Drops some copies of records that are durable now; returns whether there are more.

        Usually `append` drops them, two per call. This method drops those left over after a burst
        of writes. Dropping a second's worth of copies at once would block the event loop for 2 ms.
        """
        copies, ends, synced = self._copies, self._copy_ends, self.synced_offset
        for _ in range(min(_FORGOTTEN_AT_ONCE, len(ends))):
            if ends[0] > synced:
                return False
            ends.popleft()
            copies.popleft()
        return bool(ends) and ends[0] <= synced

    def note_sync_failure(self) -> None:
        """Stops using all files with unsynced records; `rewrite` is the next step."""
        self.sync_failed = True

    def unsynced_payloads(self) -> tuple[bytes, ...]:
        """Returns the payloads of the records that are not known to be durable."""
        first = bisect_right(self._copy_ends, self.synced_offset)
        return tuple(islice(self._copies, first, None))

    def rewrite(self, opening: bytes = b"") -> Rewrite:
        """Prepares writing the unsynced records again, to the spare segment.

        Args:
            opening: first record of the new segment, if it has one.
        """
        spare, self.spare = self.spare, None
        assert spare is not None and self.sync_failed
        self.last_number += 1
        header = SegmentHeader(self.last_number, self.synced_offset, self._salt())
        payloads = self.unsynced_payloads()
        return Rewrite(spare, header, (opening, *payloads) if opening else payloads)

    def adopt_rewrite(self, writer: SegmentWriter) -> None:
        """Continues in the segment that a rewrite filled. All records are durable now."""
        for old in self._sealed_unsynced:
            old.file.close()
        self._sealed_unsynced.clear()
        if self.writer is not None:
            self.writer.file.close()
        self.writer = writer
        self._copies.clear()
        self._copy_ends.clear()
        # The offsets of the records have grown by the length of the opening record, if any.
        self.appended_offset = self.synced_offset = self.rewritten_offset = writer.appended_offset
        self.marked_offset = self._written_mark = writer.header.base_offset
        self.sync_failed = False

    def close(self) -> None:
        """Closes all files without syncing."""
        for writer in self._sealed_unsynced:
            writer.file.close()
        if self.writer is not None:
            self.writer.file.close()
            self.writer = None
        if self.spare is not None:
            self.spare.close()
            self.spare = None
