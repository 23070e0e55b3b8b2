"""The compaction task: picks a job, has it executed and installs the result.

One compaction runs at a time, concurrently with flushes. After a failed job the task pauses for up
to a minute and picks again. No data is at risk meanwhile: reads get slower, and back-pressure
slows writers when level 0 grows.

A damaged table does not stop compaction. It is moved below the normal levels (set_aside.py), and
the other tables are merged.

A merge irreversibly drops the records of deleted databases, so the log is synced first. Otherwise
a power failure could restore a deleted database with only some of its keys.
"""

import logging
import time
from collections import Counter
from typing import TYPE_CHECKING

import trio

from storage.compaction.flush import flush_memtables
from storage.compaction.garbage import GarbageFinder
from storage.compaction.job import CompactionJob, FlushJob, JobResult
from storage.compaction.picker import free_garbage, pick, prepare_clear, reclaim
from storage.compaction.salvage import doubtful, salvage
from storage.compaction.set_aside import close_gaps, set_aside
from storage.errors import CorruptionError, StorageError
from storage.filenames import table_name
from storage.group_state import LiveKeyspaces
from storage.keys import keyspace_id_of
from storage.manifest.edit import AddedTable, RemovedTable, VersionEdit
from storage.memtable import Memtable
from storage.sstable.metadata import TableMetadata
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from storage.compaction.executor import Executor
    from storage.compaction.installer import Installer
    from storage.options import StorageOptions
    from storage.sstable.reader import Loss
    from storage.table_set import TableSet

logger = logging.getLogger(__name__)

RETRY_FIRST_S = 1.0
RETRY_MAX_S = 60.0
#: Freeing one byte of a nearly full disk is worth writing this many.
WORTH = 32


class Compactor:
    """Compacts the tables of one engine.

    Args:
        live_keyspaces, on_expired: see `Engine`.
        report_draft: see `GarbageFinder`.
        room_bytes: returns the disk space that a job may use.
        on_compacted: called after each compaction with its output level and duration in seconds.

    Attributes:
        wakeup: ring it when a compaction may be due.
        garbage: reports tables with much deleted data. The owner runs it as a task.
        is_reclaiming: set it to free all the disk space that can be freed.
        wasted_bytes: bytes written while `is_reclaiming`, minus `WORTH` times the bytes freed.
        compactions, failures: counters for statistics.
        is_busy: a compaction is running.
        has_failed: the last compaction has failed, and is going to be tried again.
        lock: held while a compaction runs. Other jobs that take or replace tables hold it, too.
    """

    def __init__(
        self,
        options: StorageOptions,
        tables: TableSet,
        executor: Executor,
        installer: Installer,
        unix_ms: Callable[[], int],
        sync_log: Callable[[], Awaitable[None]],
        *,
        live_keyspaces: Callable[[], LiveKeyspaces | None],
        room_bytes: Callable[[], int | None],
        on_expired: Callable[[list[tuple[bytes, int]]], None],
        report_draft: Callable[[bytes], bool],
        on_compacted: Callable[[int, float], None],
    ) -> None:
        self.wakeup = Wakeup()
        self.garbage = GarbageFinder(tables, self.wakeup, report_draft)
        self.live_keyspaces = live_keyspaces
        self._on_expired = on_expired
        self._on_compacted = on_compacted
        self.compactions = 0
        self.failures = 0
        self.is_busy = self.has_failed = False
        self.is_reclaiming = False
        self.wasted_bytes = 0
        self.lock = trio.Lock()
        self.options = options
        self._tables = tables
        self._executor = executor
        self._installer = installer
        self._unix_ms = unix_ms
        self._sync_log = sync_log
        self._room_bytes = room_bytes
        #: Outputs of the merges that began after the last flush.
        self._clean: set[int] = set()
        #: Tables to remove without reading them (`Engine.discard_tables`).
        self.to_discard: set[int] = set()
        self.discarded_count = 0

    @property
    def is_descending(self) -> bool:
        """Whether `reclaim` has yet to bring all tables to one level."""
        levels = self._tables.version.levels
        return self.is_reclaiming and any(levels[:-1] or levels)

    def note_flush(self) -> None:
        self._clean = set()
        self.wakeup.ring()
        self.garbage.wakeup.ring()

    async def run(self) -> None:
        """Compacts until cancelled. Cancellation abandons the running compaction."""
        pause_s = RETRY_FIRST_S
        while True:
            failures = self.failures
            if not await self.step():
                # The release of a pin rings no wakeup, and `_pick` may have waited for it.
                wait_s = RETRY_MAX_S if self._tables.has_pins else None
                await self.wakeup.wait(RETRY_FIRST_S if self.to_discard else wait_s)
            elif self.failures > failures:
                await trio.sleep(pause_s)
                pause_s = min(RETRY_MAX_S, 2 * pause_s)
            else:
                pause_s = RETRY_FIRST_S

    async def step(self) -> bool:
        """Executes the most urgent compaction; returns False if none is due."""
        async with self.lock:
            return await self._step()

    async def _step(self) -> bool:
        # No keyspace may be dropped while a backup waits for its tables (`BackupSource.pinning`).
        if self.to_discard and self.live_keyspaces() is not None:
            await self._remove_discarded()
            return True
        if self._way_around() is not None:
            await self._installer.install(lambda: self._way_around() or VersionEdit(), _installed)
            return True
        job = self._pick()
        if job is None:
            self.has_failed = False
            return False
        started = time.perf_counter()
        self.is_busy = True
        try:
            await self._compact(job)
        except (StorageError, OSError) as error:
            if isinstance(error, CorruptionError) and error.name in job.names:
                return True
            self.failures += 1
            self.has_failed = True
            self.garbage.wakeup.ring()  # the job may have used up a report
            logger.error("a compaction into level %d failed: %s", job.output_level, error)
            return True
        finally:
            self.is_busy = False
        self.compactions += 1
        self.has_failed = False
        self._on_compacted(job.output_level, time.perf_counter() - started)
        return True

    async def _remove_discarded(self) -> None:
        numbers = set(self.to_discard)
        try:
            await self._sync_log()
        except StorageError as error:
            self.failures += 1
            logger.error("a damaged table could not be removed: %s", error)
            return

        def make_edit() -> VersionEdit:
            places = filter(None, map(self._tables.version.find, sorted(numbers)))
            removed = [RemovedTable(level, table.number) for level, table in places]
            return VersionEdit(removed=tuple(removed))

        await self._installer.install(make_edit, _installed)
        self.to_discard -= numbers
        self.discarded_count += len(numbers)

    def _pick(self) -> CompactionJob | None:
        tables, options = self._tables, self.options
        version, pointers, busy = tables.version, tables.state.pointers, tables.damaged_numbers()
        live, room = self.live_keyspaces(), self._room_bytes()
        job = pick(version, options, live, pointers=pointers, busy=busy, room_bytes=room)
        # Pinned tables stay on disk, so rewriting them would only take more space.
        if job or busy or room is None or tables.has_pins:
            return job
        if not self.is_reclaiming:
            return self._pick_garbage(live, room)
        return reclaim(
            version, options, live, pointers=pointers, room_bytes=room, clean=self._clean
        )

    def _pick_garbage(self, live: LiveKeyspaces | None, room_bytes: int) -> CompactionJob | None:
        version, garbage = self._tables.version, self.garbage
        current = version.numbers()
        garbage.to_merge &= current
        garbage.to_rewrite &= current - self._clean
        while numbers := garbage.to_merge or garbage.to_rewrite:
            is_merge = numbers is garbage.to_merge
            job = free_garbage(version, self.options, live, numbers.pop(), is_merge=is_merge)
            # A skipped table is reported again after the next flush or compaction.
            if job is not None and job.input_bytes <= room_bytes:
                return job
        return None

    def open_error(self, name: str) -> OSError | None:
        """Returns the error that keeps a table from being opened, unless its file is missing."""
        damage = self._tables.damage.tables.get(name)
        cause = None if damage is None else damage.__cause__
        is_missing = isinstance(cause, FileNotFoundError)
        return cause if isinstance(cause, OSError) and not is_missing else None

    async def survey(self, number: int) -> tuple[Loss, Counter[int]] | None:
        """Returns the unreadable part of a table, and the doubtful records per keyspace id.

        See salvage.py. None if the table is not in use. Must not be called while `run` is running.
        Raises the same errors as `accept_loss`.
        """
        if self._tables.version.find(number) is None:
            return None
        loss, level = await self._isolate(number)
        table, older = self._tables.table(number), self._tables.below(level)
        keys = (key for part in loss.ranges for key in doubtful(table, part, older))
        return loss, Counter(map(keyspace_id_of, keys))

    async def accept_loss(self, number: int, *, keep_doubtful: bool) -> None:
        """Replaces a damaged table by its readable part.

        Must not be called while `run` is running.

        Args:
            number: file number of the table.
            keep_doubtful: keep older records that lost records may have replaced (salvage.py).

        Raises:
            CorruptionError: older records in the lost key ranges are damaged as well.
            OSError: the new table could not be written.
        """
        tables = self._tables
        loss, level = await self._isolate(number)
        left = salvage(
            tables.files,
            tables.table(number),
            loss.ranges,
            None if keep_doubtful else tables.below(level),
            await self._installer.new_numbers(),
            self.options.table_options(level),
        )
        edit = VersionEdit(
            removed=(RemovedTable(level, number),),
            added=() if left is None else (AddedTable(level, left),),
        )
        await self._installer.install(lambda: edit, _installed)

    async def set_damaged_aside(self) -> None:
        """Gives each damaged table a level of its own. The caller holds `lock`."""
        while self._way_around() is not None:
            await self._step()

    async def prepare_clear(self) -> bool:
        """Takes a step towards emptying level 0, unless its merge fits; returns whether it did.

        The caller holds `lock`. Raises the same errors as `merge`.
        """
        tables, options, room = self._tables, self.options, self._room_bytes()
        version, pointers, live = tables.version, tables.state.pointers, self.live_keyspaces()
        if room is None or tables.damaged_numbers() or len(version.levels) > options.levels_max:
            return False
        job = prepare_clear(version, options, live, pointers=pointers, room_bytes=room)
        if job is not None:
            await self._compact(job)
        return job is not None

    async def _isolate(self, number: int) -> tuple[Loss, int]:
        """Sets a damaged table aside; returns its loss and its new level.

        The table is read first, because only known damage moves it. If it stayed in level 0,
        `TableSet.below` would miss the older tables of that level.
        """
        loss = self._tables.table(number).loss()
        while self._way_around() is not None:
            await self.step()
        found = self._tables.version.find(number)
        assert found is not None, number
        return loss, found[0]

    def _way_around(self) -> VersionEdit | None:
        """Returns an edit that sets a damaged table aside, or undoes that after a repair."""
        version, levels_max = self._tables.version, self.options.levels_max
        damaged = self._tables.damaged_numbers()
        if not damaged:
            return close_gaps(version, levels_max)
        edits = (set_aside(version, number, levels_max) for number in damaged)
        return next((edit for edit in edits if edit is not None), None)

    async def _compact(self, job: CompactionJob) -> None:
        clean = self._clean
        result = JobResult() if job.is_move else await self.merge(job)
        await self._installer.install(lambda: job.edit(result), _installed)
        clean |= {table.number for table in result.tables}
        self.garbage.wakeup.ring()
        if self.is_reclaiming and not job.is_move:
            freed = max(0, job.input_bytes - result.bytes_written)
            self.wasted_bytes = max(0, self.wasted_bytes + result.bytes_written - WORTH * freed)
        if result.expired:
            self._on_expired([(found.key, found.version) for found in result.expired])

    async def merge(self, job: CompactionJob) -> JobResult:
        """Executes a job whose result the caller installs.

        Raises:
            CorruptionError, OSError: an input is damaged, or the output could not be written.
            WriteRefusedError: the log could not be synced.
        """
        await self._sync_log()
        numbers = await self._installer.new_numbers(job.outputs_max)
        try:
            return await self._executor.run(job.started(numbers, self._unix_ms()))
        except CorruptionError as error:
            if error.name in job.names:
                self._tables.damage.note(error)
            raise
        except trio.Cancelled:
            # The worker was killed, so it could not remove its outputs.
            names = [table_name(numbers + index) for index in range(job.outputs_max)]
            with trio.CancelScope(shield=True):
                await self._installer.unlink(names)
            raise

    async def flush_memtable(self, memtable: Memtable) -> tuple[TableMetadata, ...]:
        """Writes a small memtable to a temporary table, which the caller must remove.

        Returns no table if the memtable is empty.
        """
        job = FlushJob(
            directory=self.options.directory,
            segments=(),
            output_number=await self._installer.new_numbers(),
            options=self.options.table_options(0),
        )
        slices = flush_memtables(self._tables.files, job, [memtable])
        return (await self._executor.run_slices(slices)).tables


def _installed() -> None:
    pass
