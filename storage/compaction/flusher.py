"""The flush task: writes sealed log segments to level-0 tables, oldest first.

A worker receives the segment numbers, reads the files and writes one table. The installer then
adds the table and the new start of the log to the manifest, and removes the sealed memtables from
the store in the same step. After that, the segments can be archived and removed (wal/archive.py).
A *seal* is a sealed memtable with its segment. Several small seals are flushed together
(seal_groups.py).

A failed flush is retried forever with growing pauses: the log has the data, and back-pressure
slows writers. If a segment can no longer be read, its memtable is written instead, which has the
same effects.

A flush never reads a segment with log entries of replicated partitions: it may contain entries
that are not committed, and entries that were replaced. The worker gets a copy of the memtable
(condensing.py).
"""

import logging
import time
from contextlib import suppress
from typing import TYPE_CHECKING

import trio
from attrs import evolve

from storage.compaction import condensing, pressure, seal_groups
from storage.compaction.flush import flush_memtables
from storage.compaction.job import FlushJob, JobResult, SegmentInput
from storage.errors import CorruptionError, StorageError, WriteRefusedError
from storage.manifest.edit import AddedTable, VersionEdit
from storage.memtable import SYSTEM_SHARD
from storage.table_set import encode_system_records
from storage.wal.log_state import log_edit

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Sequence

    from storage.blocking import BlockingRunner
    from storage.compaction.executor import Executor
    from storage.compaction.installer import Installer
    from storage.store import Seal, Store
    from storage.table_set import TableSet

logger = logging.getLogger(__name__)

RETRY_FIRST_S = 0.1
RETRY_MAX_S = 10.0
#: If a flush is urgent, this many steps of `seal_groups.measured` run before other tasks get a
#: turn.
_URGENT_STEPS = 8
#: Initial estimate of a flush's CPU time per byte read. `_learn` replaces it with measurements.
_CPU_S_PER_BYTE = 15e-9
_CPU_S_PER_BYTE_BOUNDS = (3e-9, 60e-9)
_LEARN_BYTES_MIN = 4 << 20


class Flusher:
    """Flushes the seals of one store.

    Args:
        on_begun: called when the size of a flush is known.
        on_flushed: called with the duration in seconds when a new level-0 table is installed.

    Attributes:
        waiters: number of callers that wait for sealed data to be flushed. The engine counts them.
            While it is not 0, flushes are not delayed to group seals.
        gentle_percent: CPU share of the current flush while writers do not wait for it.
        failure: why the last flush has failed, until the next attempt begins.
        flushes, failures, last_seconds, last_unix_ms: for statistics.
    """

    def __init__(
        self,
        store: Store,
        tables: TableSet,
        executor: Executor,
        installer: Installer,
        run_blocking: BlockingRunner,
        unix_ms: Callable[[], int],
        sync: Callable[[], Awaitable[None]],
        *,
        on_begun: Callable[[], None],
        on_flushed: Callable[[float], None],
    ) -> None:
        self._on_begun = on_begun
        self._on_flushed = on_flushed
        self.waiters = 0
        self.gentle_percent = pressure.GENTLE_FLUSH_PERCENT
        self.flushes = 0
        self.failures = 0
        self.failure: str | None = None
        self.last_seconds = 0.0
        self.last_unix_ms = unix_ms()
        self._store = store
        self._tables = tables
        self._executor = executor
        self._installer = installer
        self._run_blocking = run_blocking
        self._unix_ms = unix_ms
        self._sync = sync
        self._flushed = trio.Event()
        self._began = time.perf_counter()
        self._cpu_s_per_byte = _CPU_S_PER_BYTE
        self._resting_since: float | None = None
        self._under_way: list[Seal] = []
        self._merged = 0
        self._has_room = True

    async def run(self) -> None:
        """Flushes until cancelled. The data of an abandoned flush is still in the log."""
        pause_s = RETRY_FIRST_S
        while True:
            if not self._store.seals:
                await self._store.flush_wakeup.wait()
                continue
            await self._measure()
            rest_s = self._rest_s(trio.current_time())
            if rest_s:
                with trio.move_on_after(rest_s):
                    await self._store.flush_wakeup.wait()
                continue
            while not await self.flush_oldest():
                await trio.sleep(pause_s)
                pause_s = min(RETRY_MAX_S, 2 * pause_s)
            pause_s = RETRY_FIRST_S

    @property
    def is_busy(self) -> bool:
        return bool(self._under_way)

    def waiting(self) -> int:
        """Counts pending flushes. Grouped seals count once, and delayed ones are left out."""
        return max(0, len(self._store.seals) - self._merged)

    def count(self) -> None:
        """Updates the result of `waiting` after the seals have changed.

        The result is precomputed because `waiting` is called in every tick.
        """
        seals = self._store.seals
        behind = [seal for seal in seals if seal not in self._under_way]
        resting_max = min(seal_groups.RESTING_MAX, self._store.options.sealed_memtables_max) - 1
        merged = min(max(0, len(seals) - len(behind) - 1), resting_max)
        if all(seal_groups.seems_overwritten(seal.memtable) for seal in behind):
            merged += min(len(behind), resting_max)
        self._merged = merged

    async def _measure(self) -> None:
        """Measures the contents of new seals, slowly if their flush can be delayed."""
        for seal in list(self._store.seals):
            if seal.contents is None:
                contents = seal_groups.NOTHING
                is_urgent = False
                for step, so_far in enumerate(seal_groups.measured(seal.memtable)):
                    contents = so_far
                    if step % _URGENT_STEPS == 0:
                        is_urgent = self._is_urgent(seal)
                    if step % _URGENT_STEPS == 0 or not is_urgent:
                        await trio.lowlevel.checkpoint()
                seal.contents = contents
                seal.memtable.estimated_bytes = contents.memory_bytes

    def _is_urgent(self, seal: Seal) -> bool:
        """Returns whether a caller or the flush of another seal waits for this measurement."""
        if self.waiters or self._store.is_in_trouble:
            return True
        return not all(seal_groups.is_overwritten(s) for s in self._store.seals if s is not seal)

    def _rest_s(self, now: float) -> float:
        """Returns the seconds to wait for more seals to group; 0.0 if a flush should start now."""
        store = self._store
        options = store.options
        if self.waiters or store.is_in_trouble or store.is_tight:
            return 0.0
        sealed_max = options.sealed_memtables_max
        if not seal_groups.may_rest(store.seals, options.segment_bytes, sealed_max):
            return 0.0
        if self._resting_since is None:
            self._resting_since = now
        return max(0.0, self._resting_since + seal_groups.REST_S_MAX - now)

    async def wait_flushed(self, number: int) -> None:
        """Waits until the log segment with this number and all earlier ones are flushed."""
        while any(seal.number <= number for seal in self._store.seals):
            await self._flushed.wait()

    def note_flushed(self) -> None:
        """Wakes the callers of `wait_flushed()`."""
        flushed, self._flushed = self._flushed, trio.Event()
        flushed.set()

    async def flush_oldest(self) -> bool:
        """Flushes the oldest seal and small ones after it; returns False if that failed."""
        is_retry, self.failure = self.failure is not None, None
        await self._measure()
        try:
            covered = await self._covered()
        except StorageError as error:
            self.failures, self.failure = self.failures + 1, str(error)
            logger.error("the log could not be synced before a flush: %s", error)
            return False
        if is_retry:
            covered = covered[:1]  # the keeper leaves room for the table of one seal only
        seals = seal_groups.together(covered, self._store.options.segment_bytes)
        if not seals:
            if self._store.seals and self._store.log.writer is None:  # see `_covered`
                self.failures, self.failure = self.failures + 1, self._store.refusal
                logger.error("a flush needs the next log segment: %s", self.failure)
            return not self._store.seals  # a rewrite of the log may have replaced them
        self._resting_since = None
        self._under_way = seals
        started = time.perf_counter()
        filling_s, self._began = (started - self._began) / len(seals), started
        try:
            result = await self._build(seals, filling_s)
            await self._install(seals, result)
        except (StorageError, OSError) as error:
            self.failures, self.failure = self.failures + 1, str(error)
            logger.error("a flush of %d segments failed: %s", len(seals), error)
            return False
        finally:
            self._under_way = []
            self.count()
        self.flushes += 1
        self.last_seconds = time.perf_counter() - started
        self.last_unix_ms = self._unix_ms()
        self.note_flushed()
        self._on_flushed(self.last_seconds)
        await _release(seals)
        return True

    async def _covered(self) -> Sequence[Seal]:
        """Returns the seals whose segments can be removed once their memtables are in tables.

        With replication, a segment may contain entries that are not applied yet. The next segment
        repeats them, so the log is synced first.

        It is also synced for an archive. Recovery ignores a flushed segment, so one that a power
        failure has torn would be archived as it is.
        """
        store = self._store
        if not store.group_logs.is_used:
            seals = list(store.seals)
            if store.options.wal_archive_dir and store.log.has_sealed_unsynced():
                with suppress(WriteRefusedError):  # the flush may free space that the log needs
                    await self._sync()
            return [seal for seal in seals if seal in store.seals]
        seals = list(store.seals)
        await self._sync()
        if store.log.writer is None:
            del seals[-1:]
        return [seal for seal in seals if seal in store.seals]

    async def _build(self, seals: list[Seal], filling_s: float) -> JobResult:
        job = FlushJob(
            directory=self._store.files.directory,
            segments=(),
            output_number=await self._installer.new_numbers(),
            options=self._store.options.table_options(0),
            now_ms=self._unix_ms(),
        )
        segments: list[SegmentInput] = []
        try:
            for seal in seals:
                segment = await self._input(seal)
                if segment is None:
                    break
                segments.append(segment)
            else:
                size = sum(map(_input_bytes, segments, seals, strict=True))
                cpu_s = size * self._cpu_s_per_byte
                self.gentle_percent = pressure.gentle_flush_percent(cpu_s, filling_s)
                self.count()
                self._on_begun()
                result = await self._executor.run(evolve(job, segments=tuple(segments)))
                self._learn(result.cpu_s, size)
                return result
        except CorruptionError as error:
            logger.error("%s; flushing from memory", error)
        except FileNotFoundError:
            logger.error("a log segment is missing; flushing from memory")
        finally:
            condensed = [segment.name for segment in segments if segment.is_condensed]
            with trio.CancelScope(shield=True):
                await self._installer.unlink(condensed)
        job = evolve(job, output_number=await self._installer.new_numbers())
        memtables = [seal.memtable for seal in seals]
        return await self._executor.run_slices(flush_memtables(self._store.files, job, memtables))

    def _learn(self, cpu_s: float, size: int) -> None:
        """Updates the estimated CPU time per byte, if the flush was long enough to measure it."""
        if size >= _LEARN_BYTES_MIN:
            least, most = _CPU_S_PER_BYTE_BOUNDS
            self._cpu_s_per_byte = min(most, max(least, cpu_s / size))

    async def _input(self, seal: Seal) -> SegmentInput | None:
        """Returns the file that a worker reads for a seal: its segment or a condensed copy.

        None if no file has exactly the contents of the memtable.
        """
        if seal.has_entries or seal_groups.is_overwritten(seal):
            try:
                had_room = self._has_room
                self._has_room = await self._run_blocking(condensing.has_room, self._store)
                if self._has_room:
                    return await condensing.condense(self._store.files, seal, self._run_blocking)
                if had_room:
                    logger.info("flushes take more CPU time while the disk has little free space")
            except OSError as error:
                logger.warning("segment %d could not be condensed: %s", seal.number, error)
        return None if seal.has_entries else SegmentInput(seal.number, seal.end_offset)

    async def _install(self, seals: list[Seal], result: JobResult) -> None:
        store = self._store

        def make_edit() -> VersionEdit:
            left = [seal for seal in store.seals if seal not in seals]
            values = dict(log_edit(store.log_state(left)).values)
            for seal in seals:
                values |= encode_system_records(seal.memtable.shards[SYSTEM_SHARD])
                values |= seal.groups
            added = tuple(AddedTable(0, table) for table in result.tables)
            return VersionEdit(added=added, values=values)

        def remove_seals() -> None:
            store.seals = [seal for seal in store.seals if seal not in seals]
            store.assess()

        await self._installer.install(make_edit, remove_seals)


async def _release(seals: list[Seal]) -> None:
    """Frees the memtables in small parts; see `Memtable.free_slices`."""
    for seal in seals:
        steps = seal.memtable.free_slices()
        seal.memtable = type(seal.memtable)()
        for _ in steps:
            await trio.lowlevel.checkpoint()


def _input_bytes(segment: SegmentInput, seal: Seal) -> int:
    return (segment.limit_offset or 0) if segment.is_condensed else seal_groups.size(seal)
