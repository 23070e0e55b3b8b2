"""Keeps enough of the disk free that deleting keys can free more of it.

A deletion is a write, and only a flush and a compaction turn it into free space. Both write new
files before they remove old ones. So the server stops the growth of its data early.

* The *room* is the free space after all memtables are flushed. Files that are about to be replaced
  or removed count as free: unfinished tables, and log segments beyond the usual two.
* The *reserve* is `disk_reserve_mb`, or one and a half times the data if that is less. It is no
  file: other programs can take it.

| room | state | effect |
| --- | --- | --- |
| below twice the reserve | tight | compactions free all that they can (compaction/picker.py) |
| below the reserve | short | the server refuses commands that may add data |
| below half the reserve | | it refuses other writes too, while a compaction needs the room |

The store itself accepts writes in all these states.

A single deletion can make the compactions rewrite all tables, so a trickle of deletions would wear
out a disk that stays short. The rewrites therefore pause when they have written much and freed
little (`Compactor.wasted_bytes`). They go on slowly, or at once after a sign of a large deletion,
or when new records take a part of the reserve.

A disk with enough room also gets an early flush after a large deletion. Otherwise a server with
few writes would keep the deleted data until its memtable is full.
"""

import logging
import math
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio
from attrs import frozen

from storage.compaction.compactor import WORTH
from storage.compaction.garbage import deleted_tables
from storage.errors import WriteRefusedError
from storage.filenames import FileKind, parse_name
from storage.keys import DRAFT_MARKER, element_prefix_of, owner_of
from storage.options import MEGABYTE
from storage.records import is_tombstone
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Callable

    from storage.blocking import BlockingRunner
    from storage.compaction.compactor import Compactor
    from storage.group_state import LiveKeyspaces
    from storage.store import Store
    from storage.table_set import TableSet
    from storage.wal.archive import FlushedSegments
    from storage.wal.backlog import Backlog

logger = logging.getLogger(__name__)

#: Data below this fraction of `disk_reserve_mb` gets no reserve. Deleting it would gain little.
_SMALL_DATA: Final = 1 / 12
#: The upper limit of that size, because the option grows with the size of tables.
_SMALL_DATA_BYTES_MAX: Final = 16 * MEGABYTE
#: A shortage ends when the room exceeds the reserve by this fraction, so that it does not flicker.
_HYSTERESIS: Final = 1 / 8
#: Fraction of the reserve that old log segments may take on a disk that is nearly full.
_BACKLOG: Final = 1 / 8
#: A compaction can fail because the log took its room for a moment, and tombstones would then take
#: it for good. After this many failures, only more deletions can make the compaction fit.
_ATTEMPTS_MAX: Final = 3
_RECLAIM_INTERVAL_S: Final = 0.5
#: More than a server writes in a second.
_BYTES_PER_S_MAX: Final = 1 << 30
#: Writes are flushed at once for this long after a shortage, because deletions usually go on.
_AFTER_SHORTAGE_S: Final = 30.0
#: Rewrites pause when they have wasted this multiple of the data. It allows one complete round.
_WASTE_MAX: Final = 4
#: After that, they may waste the size of the reserve in this time: 55 GB a day by default.
_WASTE_S: Final = 300.0
#: The pause ends when the memtables and level 0 take this fraction of the reserve. Deletions are
#: accepted during the pause, so their tombstones would take the room that the rewrites need.
_WRITTEN_MAX: Final = 1 / 8
#: The interval of the search for large deletions.
_SEARCH_INTERVAL_S: Final = 30.0
#: Deleted tables of this size, as a fraction of a log segment, are worth an early flush.
_LARGE_DELETION: Final = 1 / 4
#: The search lets other tasks run after this many tables.
_SEARCH_TABLES: Final = 200


@frozen
class Shortage:
    """The disk has less room than the reserve.

    Attributes:
        reason: a text for clients and operators.
        is_acute: a compaction needs the room that further deletions would take.
    """

    reason: str
    is_acute: bool


class DiskSpace:
    """Watches the free space of one engine.

    Args:
        used_keyspaces: returns the keyspaces that compaction must keep after the next flush.

    Attributes:
        shortage: None while there is enough.
        spare_bytes: the room beyond the reserve at the last measurement; may be negative.
            Infinite if there is no reserve.
    """

    def __init__(
        self,
        store: Store,
        tables: TableSet,
        compactor: Compactor,
        backlog: Backlog,
        flushed_segments: FlushedSegments,
        run_blocking: BlockingRunner,
        used_keyspaces: Callable[[], LiveKeyspaces | None],
    ) -> None:
        self.shortage: Shortage | None = None
        self.spare_bytes = math.inf
        self._store = store
        self._tables = tables
        self._compactor = compactor
        self._backlog = backlog
        self._flushed_segments = flushed_segments
        self._run_blocking = run_blocking
        self._used_keyspaces = used_keyspaces
        self._wakeup = Wakeup()
        self._is_watching = False
        self._reclaim_at = self._flushes_until = -math.inf
        #: `Compactor.failures` before the current series of failures below half the reserve.
        self._failures_before = 0
        self._sealed_keyspaces: set[int] = set()
        #: Deleted tables that have caused a flush. A damaged table can keep them on disk.
        self._flushed_for: set[int] = set()

    def check(self) -> None:
        """Starts a measurement. Call it every 0.1 s."""
        self._wakeup.ring()

    def resume_rewrites(self) -> None:
        """Ends a pause of the rewrites, because there may be much to free."""
        self._compactor.wasted_bytes = 0

    async def run(self) -> None:
        store, search_at = self._store, trio.current_time() + _SEARCH_INTERVAL_S
        while True:
            await self._wakeup.wait()
            with suppress(OSError):  # a file was removed meanwhile, or the disk fails
                free = await self._run_blocking(store.free_bytes)  # with NFS, this asks the server
                reserve = store.options.disk_reserve_mb * MEGABYTE
                needed = reserve + store.unflushed_bytes()
                if trio.current_time() >= search_at and self._has_room_for_flush(free):
                    search_at = trio.current_time() + _SEARCH_INTERVAL_S
                    await self._flush_large_deletions()
                if self._is_watching or free < 2 * needed:
                    await self._measure()
                    continue
                self.spare_bytes = free - needed if reserve else math.inf
                if free > 2 * needed + _BYTES_PER_S_MAX:
                    await trio.sleep(1)

    def _has_room_for_flush(self, free_bytes: int) -> bool:
        needed = self._store.unflushed_bytes() + self._store.options.segment_bytes
        return self.shortage is None and free_bytes > needed

    async def _flush_large_deletions(self) -> None:
        tables, live = list(self._tables.version.tables()), self._used_keyspaces()
        deleted = []
        for start in range(0, len(tables), _SEARCH_TABLES):
            await trio.lowlevel.checkpoint()
            part = tables[start : start + _SEARCH_TABLES]
            deleted += deleted_tables(part, self._store.memtables()[0], live)
        numbers = {table.number for table in deleted}
        self._flushed_for &= numbers
        size = sum(table.size for table in deleted if table.number not in self._flushed_for)
        if size >= self._store.options.segment_bytes * _LARGE_DELETION:
            # Without groups, compaction can drop a deleted keyspace before the flush.
            self._compactor.wakeup.ring()
            if self._seal():
                self._flushed_for = numbers

    async def _measure(self) -> None:
        store, version = self._store, self._tables.version
        passing = await self._run_blocking(self._passing_bytes, self._tables.referenced_numbers())
        if version is not self._tables.version:
            return
        free = store.free_bytes()
        unflushed = store.refine_unflushed_bytes(free)
        data = unflushed + sum(table.size for table in version.tables())
        reserve = self._reserve_bytes(data)
        free -= unflushed
        room = free + passing // store.options.disk_users
        self._set_shortage(room, reserve)
        self.spare_bytes = room - reserve if reserve else math.inf
        store.is_tight = bool(reserve) and room < 2 * reserve
        self._is_watching = bool(reserve) and min(free, room) < 2 * reserve
        self._backlog.yields_to_bytes = int(reserve * _BACKLOG) if self._is_watching else None
        if self._is_watching and passing > 0 and not self._flushed_segments.waiting:
            self._flushed_segments.wakeup.ring()
        now = trio.current_time()
        is_next_round = now >= self._reclaim_at
        if self.shortage is None:
            self.resume_rewrites()
        else:
            self._flushes_until = now + _AFTER_SHORTAGE_S
            if is_next_round:
                self._forgive_waste(reserve)
        is_paused = self._compactor.wasted_bytes > _WASTE_MAX * data
        self._compactor.is_reclaiming = store.is_tight and not is_paused
        if is_next_round:
            self._reclaim_at = now + _RECLAIM_INTERVAL_S
            if store.is_tight:
                store.flush_wakeup.ring()
                self._compactor.wakeup.ring()
            is_due = (store.is_tight and now < self._flushes_until) or unflushed > room - reserve
            if is_due and reserve and free > 0 and not is_paused:
                self._seal()

    def _forgive_waste(self, reserve: int) -> None:
        left = self._compactor.wasted_bytes - int(reserve * _RECLAIM_INTERVAL_S / _WASTE_S)
        allowed = int(reserve * _WRITTEN_MAX) - self._tables.version.level_bytes(0)
        unflushed = self._store.refine_unflushed_bytes(allowed)  # replaced records take no room
        is_needed = unflushed > allowed or self._is_much_deleted()
        self._compactor.wasted_bytes = 0 if is_needed else max(0, left)

    def _is_much_deleted(self) -> bool:
        """Looks for an emptied database, many changed records, or a deleted large collection.

        A draft whose marker is deleted may have been abandoned, so it counts too.
        """
        memtable, tables = self._store.memtables()[0], list(self._tables.version.tables())
        # A table that begins with an element continues the collection of the table before it.
        prefixes = list(filter(None, [element_prefix_of(table.smallest) for table in tables]))
        owners = [*map(owner_of, prefixes), *[prefix + DRAFT_MARKER for prefix in prefixes]]
        return (
            not self._sealed_keyspaces.issuperset(self._compactor.live_keyspaces() or ())
            or WORTH * memtable.count() > sum(table.entries for table in tables)
            or any(map(is_tombstone, filter(None, map(memtable.get, owners))))
        )

    def _passing_bytes(self, referenced: frozenset[int]) -> int:
        """Returns the size of the files that count as free (blocking)."""
        files, tables, segments = self._store.files, 0, 0
        for name in files.names():
            kind, number = parse_name(name) or (None, 0)
            if kind is FileKind.SEGMENT:
                segments += files.size(name)
            elif kind is FileKind.TABLE and number not in referenced:
                tables += files.size(name)
        # This is negative if the next segment is missing. The keeper allocates it if it fits.
        beyond = segments - 2 * self._store.options.segment_bytes
        if self._flushed_segments.waiting:  # they stay until the archive works again
            beyond = min(0, beyond)
        return tables + (beyond if files.free_bytes() + beyond >= 0 else 0)

    def _reserve_bytes(self, data_bytes: int) -> int:
        most = self._store.options.disk_reserve_mb * MEGABYTE
        is_small = data_bytes < min(most * _SMALL_DATA, _SMALL_DATA_BYTES_MAX)
        return 0 if is_small else min(most, data_bytes * 3 // 2)

    def _set_shortage(self, room: int, reserve: int) -> None:
        before, compactor, is_low = self.shortage, self._compactor, room < reserve // 2
        if not (is_low and compactor.has_failed):
            self._failures_before = compactor.failures
        has_attempts = compactor.failures - self._failures_before < _ATTEMPTS_MAX
        is_compacting = compactor.is_busy or (compactor.has_failed and has_attempts)
        if reserve and room < reserve * (1 + _HYSTERESIS if before else 1):
            kept_mb = -(-reserve * self._store.options.disk_users // MEGABYTE)
            reason = f"the disk is almost full, and {kept_mb} MB are reserved for compactions"
            # Rewrites wait for pinned tables. On a cluster node, that is no acute shortage: the
            # node would give up its leaderships, which would end the backup or snapshot.
            is_delayed = self._tables.has_pins and not self._store.group_logs.is_used
            if is_low and is_delayed:
                reason += ", which wait for a backup or for the snapshot of a replica"
            self.shortage = Shortage(reason, is_low and (is_compacting or is_delayed))
            if before is None:
                logger.error("%s; commands that may add data are refused", reason)
        elif before is not None:
            self.shortage = None
            logger.warning("the disk has room again; all writes are accepted")

    def _seal(self) -> bool:
        """Starts a flush, which passes deletions to compaction; returns whether it did."""
        store, compactor = self._store, self._compactor
        if store.seals or not (store.memtables()[0].puts or store.group_logs.has_changes):
            return False
        # A compaction that has no room may fit with the new deletions. But during its next
        # attempt, the new log segment would take its room.
        is_waiting = compactor.has_failed and not compactor.is_busy
        if not compactor.is_descending or (is_waiting and self._is_much_deleted()):
            with suppress(WriteRefusedError):  # the keeper reports it
                if store.seal_nowait():
                    self._sealed_keyspaces = set(compactor.live_keyspaces() or ())
                    return True
        return False
