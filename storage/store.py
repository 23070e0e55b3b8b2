"""The store: log, memtables and tables as one sorted map, without tasks.

`engine.py` adds the tasks that sync, flush and compact, and the *keeper*, a task that reserves
(preallocates) the next log segment. Only the reactor's task uses the store.
Background jobs only read immutable files. Their results are put to use by the `install_*` methods.

Life of a write: `commit` encodes the batch, appends it to the log as one record, then stores its
entries in the memtable. If the append fails, nothing has changed. When either the segment or the
memtable is full, both are sealed as soon as the next segment is reserved. A sealed memtable is
read-only, and a worker later turns it into a level-0 table.

With replication, `append` and `apply` are two steps, and the log also has entries that may never
be applied (group_logs.py). Without replication, a segment and its memtable always have the same
effects.

`refusal` is the reason why writes should not be tried. It is cleared when its cause has gone.
There are two kinds:
* hard (commit raises without trying): no usable segment, an append failed, a sync failed or
  hangs, the manifest was deleted;
* soft (commit still works while possible, so that expiry can use the remaining space): no next
  segment could be reserved and the current one is nearly used up, or flushes are far behind.
"""

import errno
import logging
import os
import secrets
from contextlib import suppress
from typing import TYPE_CHECKING

from attrs import Factory, define

from storage.batch_format import encode_batch
from storage.errors import (
    BatchTooLargeError,
    ClosedError,
    DiskFullError,
    StorageError,
    UncertainWriteError,
    WriteRefusedError,
)
from storage.group_logs import GroupLogs, has_entries
from storage.keys import element_prefix_of
from storage.memtable import ENTRY_BYTES, SHARDS, SYSTEM_SHARD, Contents, Memtable
from storage.options import MEGABYTE, FsyncPolicy, StorageOptions
from storage.read_view import Entry, ReadView, Source, merge_newest, without_elements
from storage.records import WriteBatch
from storage.wakeup import Wakeup
from storage.wal.format import RECORD_BYTES
from storage.wal.log_state import ListedSegment, LogState
from storage.wal.recovery import replay_batch
from storage.wal.write_ahead_log import Rewrite, WriteAheadLog

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence

    from storage.files import File, FileSystem
    from storage.wal.format import SegmentHeader
    from storage.wal.recovery import RecoveredLog
    from storage.wal.writer import SegmentWriter

logger = logging.getLogger(__name__)

#: In a batch above this size, only the last effect of each key is kept.
_COALESCE_BYTES = 1 << 18
#: A batch whose first record is longer than this is coalesced before encoding, to save memory.
_LONG_RECORD_BYTES = 1 << 13
#: A longer record is checked against the free space, and against the size limit of a segment.
_UNCHECKED_BYTES_MAX = 4 * MEGABYTE
#: A memtable with up to this many records can be measured exactly, in about 3 ms.
_RECOUNTED_MAX = 10_000
_ALWAYS = FsyncPolicy.ALWAYS


def random_salt() -> int:
    """Returns a fresh segment salt."""
    return secrets.randbits(64)


@define(eq=False)
class Seal:
    """A sealed memtable, and the log segment that was open until then.

    Attributes:
        header: the segment's header.
        end_offset: end of its valid records.
        memtable: read-only.
        groups: encoded states of the groups that have changed, to be saved in the manifest.
        has_entries: the segment has replicated entries, some of which may be uncommitted. So the
            flush must read the memtable instead of the segment.
        contents: statistics of the memtable, after the flusher has computed them.
    """

    header: SegmentHeader
    end_offset: int
    memtable: Memtable
    groups: Mapping[str, bytes] = Factory(dict)
    has_entries: bool = False
    contents: Contents | None = None

    @property
    def number(self) -> int:
        """The segment's number."""
        return self.header.number

    @property
    def base_offset(self) -> int:
        """Where the segment begins in the log."""
        return self.header.base_offset


class Store:
    """Sorted map of records with a log below it; see the module's docstring.

    Args:
        on_change: called when a seal is due or made, and when an append has failed.

    Attributes:
        sync_wakeup, flush_wakeup, keeper_wakeup: rung when there is work for that task.
        refusal: why writes are refused now, None if they are not.
        is_tight: disk space is tight (disk_space.py), so flushes are not delayed.
        seals: sealed memtables that wait for their flush, oldest first.
        group_logs: the logs of the groups that are replicated here.
        puts: number of records passed to `apply` since the start.
    """

    def __init__(
        self,
        options: StorageOptions,
        files: FileSystem,
        salt: Callable[[], int] = random_salt,
        on_change: Callable[[], None] | None = None,
    ) -> None:
        options.validate()
        self.options = options
        self.files = files
        self.refusal: str | None = None
        self.is_tight = False
        self.seals: list[Seal] = []
        self.group_logs = GroupLogs()
        self.puts = 0
        self.sync_wakeup = Wakeup()
        self.flush_wakeup = Wakeup()
        self.keeper_wakeup = Wakeup()
        self.log = WriteAheadLog(files, options.segment_bytes, salt)
        self._blocked: str | None = str(ClosedError())
        self._append_error: OSError | None = None
        self._reserve_error: OSError | None = None
        #: An append failed that would have extended the open segment.
        self._has_overrun = False
        self._sync_error: OSError | None = None
        self._file_loss: str | None = None
        self._stall: str | None = None
        self._is_open = False
        self._seal_wanted = False
        self._memtable_bytes_max = options.memtable_bytes_max
        self._unchecked_bytes_max = 0
        self._has_logged_no_room = False
        self._memtable = Memtable()
        self._tables: tuple[Source, ...] = ()
        self._system_records: Mapping[bytes, bytes] = {}
        self._older = ReadView(())
        self._on_change = on_change

    def reconfigure(self, options: StorageOptions) -> None:
        self.options = options
        self._memtable_bytes_max = options.memtable_bytes_max
        self.log.resize(options.segment_bytes)

    # Reads

    def get(self, key: bytes) -> bytes | None:
        """Returns the newest record of a key, tombstones included (0.1 us from the memtable)."""
        record = self._memtable.get(key)
        if record is not None:
            return record
        if key[0] == SYSTEM_SHARD:
            return self._system_record(key)
        return self._older.get(key)

    def _system_record(self, key: bytes) -> bytes | None:
        """Returns a system record. These are kept out of tables, where damage could hide them."""
        for seal in reversed(self.seals):
            record = seal.memtable.shards[SYSTEM_SHARD].get(key)
            if record is not None:
                return record
        return self._system_records.get(key)

    def scan(self, start: bytes, end: bytes, batch: WriteBatch | None = None) -> Iterator[Entry]:
        """Yields the newest (key, record) of each key in `[start, end)`, in order.

        This includes tombstones and the effects of the uncommitted `batch`. Writes may happen
        during the scan. It yields at least the keys that existed at its start, possibly with newer
        records.
        """
        return self.view().scan(start, end, batch)

    def scan_keys(
        self, start: bytes, end: bytes, batch: WriteBatch | None = None
    ) -> Iterator[Entry]:
        """Like `scan`, but skips the elements of collections, however many there are."""
        scans = [
            source.scan(start, end, with_elements=False)
            if isinstance(source, Memtable)
            else without_elements(source, start, end)
            for source in self.view().sources
        ]
        if batch:
            scans[:0] = [without_elements(run, start, end) for run in batch.runs(start, end)]
        return merge_newest(scans)

    def prepare_scan(self, start: bytes) -> bool:
        """Sorts keys for 0.5 ms, for a scan from `start`; returns whether more are left.

        Without it, a scan blocks for 5 ms at a memtable shard of 100,000 keys. If `start` is an
        element key, the elements of its generation are sorted, otherwise the keys for `scan_keys`.
        """
        first = start[0] if start else 0
        memtables = self.memtables()
        if prefix := element_prefix_of(start):
            return any(memtable.sort_step(first, prefix) for memtable in memtables)
        return any(
            memtable.sort_step(number)
            for number in range(first, min(first + 2, SHARDS))
            for memtable in memtables
        )

    def memtables(self) -> list[Memtable]:
        """Returns the open and the sealed memtables."""
        return [self._memtable, *[seal.memtable for seal in self.seals]]

    def unflushed_bytes(self) -> int:
        """Returns an estimate of the tables that the memtables will become."""
        return sum(memtable.table_bytes for memtable in self.memtables())

    def refine_unflushed_bytes(self, free_bytes: int) -> int:
        """Like `unflushed_bytes`, but recounts a small memtable if the disk is nearly full.

        The estimate includes overwritten records, so it could rule out a flush that fits.
        """
        if 3 * self.unflushed_bytes() > free_bytes and self._memtable.count() <= _RECOUNTED_MAX:
            self._memtable.recount()
        return self.unflushed_bytes()

    def free_bytes(self) -> int:
        """Returns this store's part of the free disk space."""
        return self.files.free_bytes() // self.options.disk_users

    def copy_memtables(self, shards: Iterable[int] = range(SHARDS)) -> Memtable:
        """Returns the newest records of these shards in all memtables, only for reading."""
        copy = Memtable()
        for number in shards:
            for memtable in (*[seal.memtable for seal in self.seals], self._memtable):
                for layer in memtable.layers([number]):
                    copy.shards[number].update(layer)
        return copy

    def view(self) -> ReadView:
        """Returns a view of the current sources, which stays readable after they are replaced."""
        older = self._older
        return ReadView((self._memtable, *older.sources))

    # Writes

    def commit(self, batch: WriteBatch) -> int:
        """Appends and applies a batch; returns the log offset after it (`appended_offset`).

        The batch is atomic: after an error (see `append` and `check_room`), nothing of it is left
        in memory. Writes must come in the order of their versions.
        """
        if self._blocked is not None:
            raise self._refused()
        entries = batch.entries
        if not entries:
            return self.log.appended_offset
        if len(entries) > 1 and len(entries[0][1]) > _LONG_RECORD_BYTES:
            batch.coalesce()
        previous_id = self.log.start_id_before(self.log.appended_offset)
        payload = encode_batch(batch, self.log.start_id, previous_id)
        if len(payload) > _COALESCE_BYTES:
            if batch.coalesce():
                payload = encode_batch(batch, self.log.start_id, previous_id)
            self.check_room(len(payload))
        end = self.append(payload)
        self.apply(entries, len(payload))
        return end

    def check_room(self, length: int) -> None:
        """Raises BatchTooLargeError if such a batch does not fit into both the log and a table.

        It could stop all writes, because its segment stays until it is in a table. Only a batch
        above 4 MB or a quarter of `disk_reserve_mb` is checked; disk_space.py covers the rest.
        """
        unchecked = min(self.options.disk_reserve_mb * MEGABYTE // 4, _UNCHECKED_BYTES_MAX)
        if not 0 < unchecked < length:
            return
        try:
            free = self.files.free_bytes()
        except OSError:
            return  # the append reports a disk that fails
        # The next segment begins with a copy of the entries that are still uncommitted.
        needed = length * (3 if self.group_logs.is_used else 2)
        needed -= min(length, self.log.room_bytes())
        needed += self.refine_unflushed_bytes(free - needed)
        if needed > free:
            raise BatchTooLargeError(length, needed, free)

    def append(self, payload: bytes) -> int:
        """Appends a record to the log; returns the log offset after it.

        Reads do not find its effects until they are applied.

        Raises:
            WriteRefusedError, DiskFullError, BatchTooLargeError: nothing was appended.
            UncertainWriteError: the append failed, but recovery may find the record.
            ClosedError: the store is not open.
        """
        if self._blocked is not None:
            raise self._refused()
        if self._seal_wanted and self.log.spare is not None:
            self._try_seal()
            self._notify()
            if self.log.writer is not None and self.log.writer.broken:
                raise self._refused()
        # A short record always fits into a segment that is not full, so it needs no check.
        if self._seal_wanted or len(payload) > self._unchecked_bytes_max:
            self._check_size(len(payload))
        try:
            end = self.log.append(payload)
        except OSError as error:
            raise self._append_failed(error, len(payload)) from error
        if self.log.is_full():
            self._want_seal()
        if self.options.fsync is _ALWAYS:
            self.sync_wakeup.ring()
        return end

    def apply(self, entries: Sequence[tuple[bytes, bytes]], length: int) -> None:
        """Stores (key, record) pairs in the memtable. `length` is their size in the log."""
        shards = self._memtable.shards
        for key, record in entries:
            shards[key[0]][key] = record
        memtable = self._memtable
        self.puts += len(entries)
        memtable.puts += len(entries)
        if memtable.puts > memtable.grouping_at:
            memtable.group_elements(entries)
        memtable.logged_bytes += length
        memtable.estimated_bytes += length + ENTRY_BYTES * len(entries)
        if memtable.estimated_bytes > self._memtable_bytes_max:
            self._want_seal()

    def _check_size(self, length: int) -> None:
        if self._reserve_error is not None and self.refusal is None:
            self.assess(length)
        if length > self.options.wal_record_bytes_max:
            limit = self.options.wal_record_bytes_max
            raise WriteRefusedError(f"a batch of {length} bytes exceeds the limit of {limit}")
        if not self.log.has_room(length):
            self._seal_wanted = True
            self._notify()
            raise WriteRefusedError("the log segment is full and the next one is not ready")
        if length > _UNCHECKED_BYTES_MAX and self.options.disk_reserve_mb:
            with suppress(OSError):  # the append reports a disk that fails
                self._check_log_room(length, self.files.free_bytes())

    def _check_log_room(self, length: int, free_bytes: int) -> None:
        """Refuses a record that cannot fit. Each retry of a follower would fill the disk."""
        log = self.log
        if length <= free_bytes + log.room_bytes():
            self._has_logged_no_room = False
            return
        error = BatchTooLargeError(length, length, free_bytes)
        next_room = self.options.segment_bytes - self.group_logs.waiting_bytes
        if log.spare is not None and length < free_bytes + next_room:
            self._seal_wanted = True  # a retry then uses the next segment
            self._notify()
        elif not self._has_logged_no_room:
            self._has_logged_no_room = True
            logger.error("%s. Delete other files, or enlarge the disk", error)
        raise error

    def _want_seal(self) -> None:
        """Requests a seal, unless a better estimate of the memory shows that it is not due."""
        wanted_before = self._seal_wanted
        if self.log.is_full():
            self._seal_wanted = True
        elif not wanted_before:
            self._memtable.reestimate()
            # Seal a little early. Otherwise the checks would become ever more frequent.
            self._seal_wanted = self._memtable.estimated_bytes > self._memtable_bytes_max * 3 // 4
        if self._reserve_error is not None:
            self.assess()
        if wanted_before != self._seal_wanted:
            self._notify()

    # Seal

    def seal(self) -> bool:
        """Seals the memtable and opens the spare segment; returns False if the log is empty.

        Raises:
            OSError: the spare segment could not be started and was closed.
        """
        writer = self.log.writer
        if self.log.is_empty() and not (writer is not None and writer.broken):
            self._seal_wanted = False
            return False
        assert writer is not None
        end = self.log.appended_offset
        self.log.rotate(self.group_logs.opening())
        self.seals.append(self._make_seal(writer.header, end))
        self._start_memtable(Memtable())
        self.assess()
        return True

    def _make_seal(self, header: SegmentHeader, end_offset: int) -> Seal:
        groups = self.group_logs
        return Seal(header, end_offset, self._memtable, groups.take_states(), groups.is_used)

    def _start_memtable(self, memtable: Memtable) -> None:
        self._memtable = memtable
        self._has_overrun = self._seal_wanted = False
        self.rebuild_view()
        self._notify()

    def seal_if_wanted(self) -> None:
        """Seals if a seal is due and the next segment is ready. Needed when no writes arrive."""
        if self._seal_wanted and self.log.spare is not None and self._blocked is None:
            self._try_seal()

    def seal_nowait(self) -> bool:
        """Seals now; returns False if the keeper has yet to allocate the next segment.

        Raises:
            WriteRefusedError: the next segment cannot be allocated or opened.
        """
        if self._blocked is not None:
            raise WriteRefusedError(self._blocked)
        if self.log.spare is None:
            if self._reserve_error is not None:
                raise WriteRefusedError(self.refusal or "no log segment can be reserved")
            self.keeper_wakeup.ring()
            return False
        writer = self.log.writer
        self._try_seal()
        if self.log.writer is writer and not self.log.is_empty():
            self.keeper_wakeup.ring()
            raise WriteRefusedError(self.refusal or "the next log segment can't be opened")
        return True

    def _notify(self) -> None:
        self.keeper_wakeup.ring()
        if self.seals:
            self.flush_wakeup.ring()
        if self.log.has_sealed_unsynced():
            self.sync_wakeup.ring()
        if self._on_change is not None:
            self._on_change()

    def lacks_room_for_opening(self) -> bool:
        """Returns whether the copy of the uncommitted entries exceeds the room for a new segment.

        A failed attempt to write it would also end all appends to the open segment. But only an
        append lets a new leader commit these entries, which makes the copy unnecessary.
        """
        segment_bytes, needed = self.options.segment_bytes, self.group_logs.waiting_bytes
        if needed <= segment_bytes or not self.options.disk_reserve_mb:
            return False
        try:
            return needed > self.files.free_bytes() + (segment_bytes if self.log.spare else 0)
        except OSError:
            return False  # the write reports a disk that fails

    def _try_seal(self) -> None:
        if self.lacks_room_for_opening():
            self.log.drop_spare()
            self.note_no_room()
            return
        try:
            self.seal()
        except OSError as error:
            # The header of the new segment may have been written. Recovery would then ignore any
            # further records in the open segment. So appends are refused until the next spare
            # segment has replaced that file.
            writer = self.log.writer
            assert writer is not None
            if not writer.broken:
                self.keeper_wakeup.ring()
            writer.broken, self._append_error = True, error
            self.note_reserve_error(error)

    def rebuild_view(self) -> None:
        """Rebuilds the list of older sources."""
        sealed = [seal.memtable for seal in reversed(self.seals)]
        self._older = ReadView((*sealed, *self._tables))

    def install_tables(
        self,
        tables: Iterable[Source],
        system_records: Mapping[bytes, bytes],
    ) -> None:
        """Switches reads to a new list of tables, newest first."""
        self._system_records = system_records
        self._tables = tuple(tables)
        self.rebuild_view()

    def log_state(self, seals: Sequence[Seal]) -> LogState:
        """Returns the log state for the manifest, given the seals that are still unflushed."""
        headers = [seal.header for seal in seals]
        if self.log.writer is not None:
            headers.append(self.log.writer.header)
        first, base = self.log.last_number + 1, self.log.appended_offset
        if headers:
            first, base = headers[0].number, headers[0].base_offset
        durable = self.log.synced_offset
        listed = [
            ListedSegment(header.number, header.salt)
            for header in headers
            if header.base_offset < durable
        ]
        return LogState(first, base, durable, tuple(listed), self.log.start_id_before(base))

    # Open and close

    def begin(self, recovered: RecoveredLog, writer: SegmentWriter | None) -> None:
        """Starts from the recovered state; `writer` continues the last segment if it can."""
        self.group_logs = recovered.groups
        segments = list(recovered.segments)
        current = None
        if writer is not None and segments and segments[-1].header == writer.header:
            current = segments.pop()
        elif segments:
            segments[-1].groups = self.group_logs.take_states()
        has_entries = recovered.groups.is_used
        for found in segments:
            seal = Seal(found.header, found.end_offset, found.memtable, found.groups, has_entries)
            self.seals.append(seal)
        offsets = recovered.end_offset, recovered.durable_offset
        self.log.begin(recovered.last_number, *offsets, writer, recovered.start_ids)
        self._is_open = True
        self._start_memtable(Memtable() if current is None else current.memtable)
        self.assess()

    def close(self) -> None:
        """Closes the log's files without syncing; later writes raise `ClosedError`."""
        self._is_open = False
        self.assess()
        self.log.close()

    # Errors and refused writes

    def _append_failed(self, error: OSError, length: int) -> StorageError:
        self._append_error = error
        self.log.cut_overrun()
        if RECORD_BYTES + length > self.log.room_bytes() and not self.log.is_empty():
            self._has_overrun = self._seal_wanted = True
        self.assess()
        self._notify()
        is_undone = self.log.writer is None or not self.log.writer.broken
        return self._refused() if is_undone else UncertainWriteError(self._blocked)

    def _refused(self) -> StorageError:
        if not self._is_open:
            return ClosedError()
        assert self._blocked is not None
        error = self._append_error or self._sync_error or self._reserve_error
        if error is not None and error.errno in (errno.ENOSPC, errno.EDQUOT):
            return DiskFullError(self._blocked)
        return WriteRefusedError(self._blocked)

    def assess(self, appending_bytes: int = 0) -> None:
        """Recomputes `refusal`. Call it when an error occurs or is resolved."""
        log = self.log
        # Without a next segment, each append checks the room that remains.
        unchecked = min(self.options.wal_record_bytes_max, _UNCHECKED_BYTES_MAX)
        self._unchecked_bytes_max = unchecked if self._reserve_error is None else 0
        blocked: str | None = None
        if not self._is_open:
            blocked = str(ClosedError())
        elif self._file_loss is not None:
            blocked = self._file_loss
        elif log.sync_failed:
            blocked = f"the write-ahead log could not be synced ({_text(self._sync_error)})"
        elif self._stall is not None:
            blocked = self._stall
        elif self._append_error is not None:
            blocked = f"the write-ahead log takes no writes ({_text(self._append_error)})"
        elif log.writer is None:
            blocked = f"there is no log segment to write to ({_text(self._reserve_error)})"
        self._blocked = blocked
        refusal = blocked
        is_used_up = (
            self._has_overrun or log.room_bytes() - appending_bytes < self._reserve_bytes()
        )
        if self._reserve_error is not None and is_used_up:
            refusal = refusal or (
                f"no room for the next log segment ({_text(self._reserve_error)})"
            )
        if refusal is None and len(self.seals) > 2 * self.options.sealed_memtables_max:
            refusal = f"{len(self.seals)} memtables wait to be flushed"
        self.refusal = refusal
        if self.is_in_trouble:
            self.flush_wakeup.ring()

    @property
    def is_in_trouble(self) -> bool:
        """Writes are refused, or soon will be because no segment can be reserved."""
        return self.refusal is not None or self._reserve_error is not None

    def _reserve_bytes(self) -> int:
        return min(self.options.wal_reserve_bytes, self.options.segment_bytes // 4)

    # Reports of the keeper and the syncer

    def note_spare(self, file: File) -> None:
        """Takes a reserved segment file; opens it at once if the store has none to write to."""
        self._reserve_error = None
        self.log.adopt_spare(file)
        self.use_spare()

    def use_spare(self) -> None:
        """Switches to the spare segment if there is one and the open one is missing or broken."""
        writer = self.log.writer
        if self.log.spare is not None and not self.log.sync_failed:
            if writer is None:
                self._open_first_segment()
            elif writer.broken:
                self._try_seal()
                if self.log.writer is not writer:
                    self._append_error = None
        self.assess()

    def _open_first_segment(self) -> None:
        try:
            self.log.rotate(self.group_logs.opening())
        except OSError as error:
            self._reserve_error = error
            return
        if not self.seals:
            return
        # Entries may have been applied while no segment was open. They belong to the previous
        # segment's seal. Entries without effects change only the states of their groups.
        last = self.seals[-1]
        last.groups = {**last.groups, **self.group_logs.take_states()}
        if self._memtable.puts:
            merged = Memtable()  # the flusher may be iterating over the sealed one
            merged.merge(last.memtable)
            merged.merge(self._memtable)
            last.memtable = merged
            self._start_memtable(Memtable())

    def note_reserve_error(self, error: OSError) -> None:
        """Must be called when no segment can be reserved."""
        self._reserve_error = error
        self.assess()

    def note_no_room(self) -> None:
        """Like `note_reserve_error`, if the free space rules out an attempt."""
        self.note_reserve_error(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))

    def note_file_loss(self, reason: str | None) -> None:
        """Refuses writes with this reason, until it is called with None."""
        self._file_loss = reason
        self.assess()
        self._notify()

    def note_stall(self, reason: str | None) -> None:
        """Like `note_file_loss`, for a sync that hangs."""
        self._stall = reason
        self.assess()
        self._notify()

    def abandon_segments(self, names: Container[str]) -> None:
        """Stops using the open and the spare segment, if they are among these deleted files."""
        log = self.log
        if log.spare is not None and log.spare.name in names:
            log.spare.close()
            log.spare = None
        if log.writer is not None and log.writer.file.name in names:
            log.writer.broken = True
            self._append_error = OSError(errno.ENOENT, "its open segment was deleted")
        self.use_spare()
        self.keeper_wakeup.ring()

    def needs_probe(self) -> bool:
        """Returns whether an append failed and the segment may be usable again."""
        writer = self.log.writer
        return self._append_error is not None and writer is not None and not writer.broken

    def note_probe(self, error: OSError | None) -> None:
        """Must be called after a test write at the place of the failed append."""
        self._append_error = error
        self.assess()

    def note_sync_error(self, error: OSError) -> None:
        """Refuses writes until the unsynced records are rewritten to another segment."""
        self._sync_error = error
        self.log.note_sync_failure()
        self.assess()

    def prepare_rewrite(self) -> Rewrite:
        """Prepares rewriting the unsynced records to the spare segment."""
        return self.log.rewrite(self.group_logs.opening(self.log.unsynced_payloads()))

    def install_rewrite(self, rewrite: Rewrite, writer: SegmentWriter) -> None:
        """Continues in the segment to which the unsynced records were rewritten.

        Seals are cut to their durable part, and dropped if they have none. The rewritten records
        go into the new memtable.
        """
        base = rewrite.header.base_offset
        old = self.log.writer
        appended = self.log.appended_offset
        self.log.adopt_rewrite(writer)
        forgotten = [seal for seal in self.seals if seal.base_offset >= base]
        self.seals = [seal for seal in self.seals if seal.base_offset < base]
        for seal in self.seals:
            seal.end_offset = min(seal.end_offset, base)
        memtables = [seal.memtable for seal in forgotten]
        if old is not None and old.header.base_offset < base:
            self.seals.append(self._make_seal(old.header, min(base, appended)))
        else:
            memtables.append(self._memtable)
        memtable = Memtable()
        if self.group_logs.is_used:
            # The log alone does not show which entries are committed, so keep the memtables.
            for seal in forgotten:
                self.group_logs.return_states(seal.groups)
            for former in memtables:
                memtable.merge(former)
        for payload in rewrite.payloads:
            if not has_entries(payload):
                replay_batch(payload, memtable)
        self._append_error = self._sync_error = None
        self._start_memtable(memtable)
        self.assess()


def _text(error: OSError | None) -> str:
    return "reason unknown" if error is None else (error.strerror or str(error))
