"""The storage engine: the store and its background tasks.

Reads and writes are synchronous calls from the reactor's task. Slow work is done by the tasks that
`run` starts:

    groups     writes the commit indexes of replicated partitions
    syncer     fsyncs the log by policy, calls `on_synced`; rewrites after a failed sync
    keeper     preallocates log segments, seals memtables, allows writes again after errors
    flusher    turns sealed segments into level-0 tables
    compactor  merges tables
    garbage    finds the tables that have much deleted data
    space      starts flushes and compactions on a nearly full disk, and after large deletions
    executor   worker processes that run the jobs of the flusher and the compactor

All files go through `storage.files`, all blocking calls through `run_blocking`, so that the same
engine runs on a simulated disk.
"""

import logging
import time
from contextlib import asynccontextmanager, contextmanager
from functools import partial
from typing import TYPE_CHECKING

import trio
from attrs import evolve

from storage.backups import BackupSource
from storage.blocking import run_in_thread
from storage.compaction import pressure
from storage.compaction.compactor import Compactor
from storage.compaction.executor import InProcessExecutor, WorkerExecutor
from storage.compaction.flusher import Flusher
from storage.compaction.installer import Installer
from storage.compaction.shares import SNAPSHOT_PERCENT, WHOLE_PERCENT
from storage.deleted_files import DeletedFiles
from storage.directory_copies import copy_directory
from storage.disk_space import DiskSpace
from storage.errors import WriteRefusedError
from storage.filenames import LOCK, table_name
from storage.group_logs import GroupLogs
from storage.group_state import LiveKeyspaces, is_live
from storage.groups import Groups
from storage.keeper import Keeper
from storage.keys import SLOT_COUNT, keyspace_id_of
from storage.options import MEGABYTE, StorageOptions
from storage.os_files import OsFileSystem
from storage.records import expiry_of, is_tombstone, version_of
from storage.snapshots import Snapshots
from storage.statistics import Durations, LevelStatistics, StorageStatistics
from storage.store import Store, random_salt
from storage.table_set import TableSet
from storage.wal.archive import FlushedSegments
from storage.wal.log_state import log_edit, log_state
from storage.wal.recovery import recover_log, reopen_last
from storage.wal.syncer import Syncer

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Callable, Iterator

    from storage.blocking import BlockingRunner
    from storage.compaction.executor import Executor
    from storage.files import DirectoryLock, FileSystem

logger = logging.getLogger(__name__)

SPARE_POLL_S = 0.01
#: When `flush` first checks for a new failure, unless `is_patient`.
FLUSH_GRACE_S = 2.0
#: The interval of further checks. A failure shows only in the pause before the next attempt, so
#: this must be shorter than that pause.
FLUSH_POLL_S = 0.5


class Engine:
    """A durable sorted map of records. Open it with `run`.

    The keyspace and the server are built from a recovered engine, so they cannot be arguments of
    its constructor. They subscribe through the last three attributes, which may be None.

    Attributes:
        store: for reads and writes.
        groups: the partitions that are replicated here, if there are any.
        snapshots: copies of partitions for other nodes.
        backups: the data at one point in time.
        space: says when writes that add data should be refused.
        on_synced: called in the Trio thread when `synced_offset` has grown.
        on_expired: called with (storage key, version) of expired records that compaction found.
        live_keyspaces: returns the ids of the keyspaces in use, besides those of groups.
            Compaction drops all others. With None, it keeps all.
    """

    def __init__(
        self,
        options: StorageOptions,
        files: FileSystem | None = None,
        *,
        run_blocking: BlockingRunner = run_in_thread,
        salt: Callable[[], int] = random_salt,
        unix_ms: Callable[[], int] | None = None,
        executor: Executor | None = None,
    ) -> None:
        """Creates an engine without opening any file.

        Args:
            files: the disk; the real directory `options.directory` by default.
            run_blocking: how blocking calls are made.
            salt: source of segment salts.
            unix_ms: wall clock in milliseconds.
            executor: runs flushes and compactions; by default as `options.workers` says.

        Raises:
            OptionError: an option is out of bounds.
        """
        files = files or OsFileSystem(options.directory)
        store = self.store = Store(options, files, salt, self._note_seals)
        self.on_synced: Callable[[], None] | None = None
        self.on_expired: Callable[[list[tuple[bytes, int]]], None] | None = None
        self.live_keyspaces: Callable[[], frozenset[int] | None] | None = None
        self._run_blocking = run_blocking
        executor = self._executor = executor or self._make_executor()
        self._keeper = Keeper(store, run_blocking)
        tables = self._table_set = TableSet(files, options.cache_bytes)
        self._set_limits(options)
        installer = self._installer = Installer(store, tables, run_blocking)
        self._syncer = Syncer(store, run_blocking, installer.list_segments_soon, self._note_sync)
        archive = OsFileSystem(options.wal_archive_dir) if options.wal_archive_dir else None
        clock, sync = unix_ms or _unix_ms, self.sync
        groups = self.groups = Groups(store, self._syncer.request)
        flushed = self._flushed_segments = FlushedSegments(
            options, tables, archive, run_blocking, clock, groups.backlog
        )
        self._flusher = Flusher(
            store, tables, executor, installer, run_blocking, clock, sync,
            on_begun=self._share_out, on_flushed=self._note_flush,
        )  # fmt: skip
        compactor = self._compactor = Compactor(
            options, tables, executor, installer, clock, sync, live_keyspaces=self._live_keyspaces,
            room_bytes=self._compaction_room_bytes, on_expired=self._note_expired,
            report_draft=partial(self._report_draft, clock), on_compacted=self._note_compaction,
        )  # fmt: skip
        self.space = DiskSpace(
            store, tables, compactor, groups.backlog, flushed, run_blocking, self._used_keyspaces
        )
        self.snapshots = Snapshots(
            store, groups, tables, compactor, installer, run_blocking, self.flush, sync,
            on_waiters=self._share_out,
        )  # fmt: skip
        self.backups = BackupSource(store, tables, installer, self.snapshots, self.flush)
        self._durations = Durations()
        self._lock: DirectoryLock | None = None
        self._recovered_batches, self._recovery_seconds = 0, 0.0

    @property
    def appended_offset(self) -> int:
        """Bytes ever appended to the log; grows only."""
        return self.store.log.appended_offset

    @property
    def synced_offset(self) -> int:
        """Bytes of the log that are durable; at most `appended_offset`."""
        return self.store.log.synced_offset

    @property
    def refusal(self) -> str | None:
        """Why writes are refused, or None."""
        return self.store.refusal

    @property
    def flush_failure(self) -> str | None:
        """The error after which a flush or an edit of the manifest waits for its next attempt."""
        return self._flusher.failure or self._installer.failure

    @property
    def trouble(self) -> str | None:
        """Why all writes or those that add data are refused, or None."""
        shortage = self.space.shortage
        return self.refusal or (shortage.reason if shortage else None)

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Opens the directory and runs until cancelled. Then it syncs the log and closes.

        Raises:
            DirectoryLockedError: another process has the directory open.
            CorruptionError, FormatVersionError: the directory cannot be opened as it is.
            OSError: the directory cannot be read.
        """
        await self._run_blocking(self.open)
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._syncer.run)
                nursery.start_soon(self._keeper.run)
                nursery.start_soon(self._installer.run)
                nursery.start_soon(self.groups.run)
                await nursery.start(self._executor.serve)
                nursery.start_soon(self._flusher.run)
                nursery.start_soon(self._flushed_segments.run)
                nursery.start_soon(self._compactor.run)
                nursery.start_soon(self._compactor.garbage.run)
                nursery.start_soon(self.space.run)
                nursery.start_soon(self.snapshots.watch_unopened)
                task_status.started()
        finally:
            with trio.CancelScope(shield=True):
                await self._shut_down()

    @asynccontextmanager
    async def maintenance(self) -> AsyncIterator[Compactor]:
        """Opens the directory without background tasks, and yields the object that repairs tables.

        Raises:
            as `run`.
        """
        await self._run_blocking(self.open)
        try:
            yield self._compactor
        finally:
            with trio.CancelScope(shield=True):
                await self._shut_down()

    def open(self) -> None:
        """Locks and recovers the directory (blocking; `run` calls it)."""
        started = time.perf_counter()
        self._lock = self.store.files.lock(LOCK)
        try:
            self._recover()
        except BaseException:
            self._lock.release()
            raise
        self._recovery_seconds = time.perf_counter() - started

    def _recover(self) -> None:
        tables = self._table_set
        tables.open()
        tables.manifest.settle()
        groups = GroupLogs(tables.state.values)
        recovered = recover_log(self.store.files, log_state(tables.state), groups)
        tables.remove_orphans()
        if recovered.dropped:
            logger.warning("the log ended in the middle of a write; dropped %s", recovered.dropped)
        writer = None
        problem: OSError | None = None
        try:
            writer = reopen_last(self.store.files, recovered, self.store.options.segment_bytes)
        except OSError as error:
            problem = error
        self.store.install_tables(tables.sources(), tables.system_records())
        self.store.begin(recovered, writer)
        self._recovered_batches = recovered.batches
        self.groups.backlog.open()
        if writer is None:
            try:
                self.store.note_spare(self.store.log.reserve(self.store.log.spare_name()))
            except OSError as error:
                problem = error
        if problem is not None:
            logger.error("no log segment could be opened for writing: %s", problem)
            self.store.note_reserve_error(problem)

    async def _shut_down(self) -> None:
        try:
            self.groups.write_positions()
            await self.sync()
            await self._run_blocking(
                self._table_set.append, log_edit(self.store.log_state(self.store.seals))
            )
        except Exception as error:
            if self.synced_offset < self.appended_offset:
                logger.error("the end of the log could not be made durable: %s", error)
            else:
                logger.warning("the log is fsynced, but the manifest was not updated: %s", error)
        self.store.close()
        self._table_set.close()
        if self._lock is not None:
            self._lock.release()

    async def sync(self) -> None:
        """Returns when the log is durable up to `appended_offset` as it is now.

        Raises:
            WriteRefusedError: it cannot be made durable at present.
        """
        await self._syncer.sync_now()

    def check_syncs(self) -> None:
        """Refuses writes while an fsync of the log hangs. Call it once a second."""
        self._syncer.check_progress()

    async def background_step(self) -> None:
        """Runs the pending work of each background task once, in sequence.

        For a caller that wants no concurrency (the simulator); `run` is not running then.
        """
        await self._keeper.step()
        await self._installer.list_segments()
        if self.store.seals:
            await self._flusher.flush_oldest()
        await self._flushed_segments.step()
        await self._compactor.step()
        await self._keeper.step()

    async def flush(self, *, is_patient: bool = True) -> None:
        """Returns when everything committed so far is in tables.

        The engine repeats a failed flush until it succeeds, whether the caller waits or not.

        Raises:
            WriteRefusedError: the memtable cannot be sealed now. Unless `is_patient`, also if an
                attempt fails meanwhile, and no other one has begun.
        """
        target = self.store.log.appended_offset
        self.space.resume_rewrites()
        with self._hurried_flushes():
            # The loop repeats only if a failed sync has moved records to another segment.
            while self.store.log_state(self.store.seals).base_offset < target:
                await trio.lowlevel.checkpoint()
                await self._seal_up_to(target)
                number = self.store.seals[-1].number if self.store.seals else 0
                if is_patient:
                    await self._flusher.wait_flushed(number)
                else:
                    await self._wait_flushed_unless_failing(number)

    def watch_files(self) -> DeletedFiles:
        """Returns a watcher for the caller to run. The engine must be open, on a real disk."""
        return DeletedFiles(self.store, self._table_set, self._run_blocking, self._flush_abandoned)

    async def _flush_abandoned(self) -> None:
        """Flushes all seals, even empty ones, once a broken segment is sealed too.

        Raises WriteRefusedError if a flush fails.
        """
        log = self.store.log
        with trio.move_on_after(FLUSH_GRACE_S):
            while log.writer is not None and log.writer.broken:  # noqa: ASYNC110 (rare, and short)
                await trio.sleep(SPARE_POLL_S)
        if self.store.seals:
            with self._hurried_flushes():
                await self._wait_flushed_unless_failing(self.store.seals[-1].number)

    @contextmanager
    def _hurried_flushes(self) -> Iterator[None]:
        self._flusher.waiters += 1
        self.store.flush_wakeup.ring()
        self._share_out()
        try:
            yield
        finally:
            self._flusher.waiters -= 1
            self._share_out()

    async def _wait_flushed_unless_failing(self, number: int) -> None:
        # Only new failures count: the operator may have made room since the last attempt.
        before = self._flusher.failures, self._installer.failures
        wait_s = FLUSH_GRACE_S
        while True:
            with trio.move_on_after(wait_s):
                await self._flusher.wait_flushed(number)
                return
            wait_s = FLUSH_POLL_S
            if self.flush_failure and (self._flusher.failures, self._installer.failures) != before:
                raise WriteRefusedError(
                    f"the memtables cannot be flushed ({self.flush_failure}). Their data is still"
                    " in the log. Make room on the disk, or repair it"
                )

    async def _seal_up_to(self, target: int) -> None:
        """Seals the open segment if it has records before the log offset `target`."""
        writer = self.store.log.writer
        if self.store.log.is_empty() or (
            writer is not None and writer.header.base_offset >= target
        ):
            return
        while self.store.log.writer is writer:
            if self.store.seal_nowait():
                return
            await trio.sleep(SPARE_POLL_S)

    def copy_to(self, target: FileSystem) -> None:
        """Writes a durable data directory with all appended records. `target` must lack CURRENT.

        Blocks the Trio thread, so no task can append to the log or remove a table meanwhile. It
        copies the unflushed log, and the tables only if they cannot be linked.

        Raises:
            OSError, StorageError: the copy may be incomplete. It then lacks CURRENT, and another
                call starts it again.
        """
        copy_directory(self.store, self._table_set.state, target)

    def delay_s(self) -> float:
        """Returns how long writers should pause per tick: 0.0 unless the workers are behind."""
        store, tables = self.store, self._level0_tables()
        if not store.seals and tables <= store.options.level0_tables_slow:
            return 0.0  # called in every tick
        return pressure.delay_s(self._flusher.waiting(), tables, store.options)

    def discardable_tables(self) -> frozenset[int]:
        """Returns the numbers of the damaged tables; none if they may have records of groups."""
        has_groups = self.store.group_logs.keyspaces(self._table_set.state.values)
        return frozenset() if has_groups else self._table_set.damaged_numbers()

    def discard_tables(self, numbers: frozenset[int]) -> None:
        """Has the compaction task sync the log, and then remove these tables.

        The log must already have the deletion of all keyspaces that have records in them.
        """
        self._compactor.to_discard |= numbers
        self._compactor.wakeup.ring()

    @property
    def is_discarding(self) -> bool:
        return bool(self._compactor.to_discard)

    @property
    def discarded_count(self) -> int:
        """How many tables `discard_tables` has removed since the start."""
        return self._compactor.discarded_count

    def open_table_count(self) -> int:
        """Returns how many file descriptors the tables hold."""
        return self._table_set.open_count()

    def _level0_tables(self) -> int:
        return len(self._table_set.version.level(0))

    def _share_out(self) -> None:
        """Sets the share of a core that the workers may use."""
        gentle = self._flusher.gentle_percent
        flush = pressure.flush_percent(self._flusher.waiting(), gentle, self.store.options)
        is_hurried = self._flusher.waiters > 0 or self.refusal is not None
        compaction = pressure.compaction_percent(self._level0_tables(), self.store.options)
        if self.store.is_tight:
            is_hurried, compaction = True, WHOLE_PERCENT
        if self.snapshots.waiters:
            compaction = max(compaction, SNAPSHOT_PERCENT)
        self._executor.shares.set(WHOLE_PERCENT if is_hurried else flush, compaction)

    def _compaction_room_bytes(self) -> int | None:
        """Returns the space for a compaction, without that for the flushes during it."""
        store, options = self.store, self.store.options
        try:
            free = store.free_bytes() - store.unflushed_bytes()
        except OSError:
            return None
        reserve = options.disk_reserve_mb * MEGABYTE
        # Back-pressure limits these flushes. On a small disk, they get most of the space instead.
        flushes = options.level0_tables_stop * options.segment_bytes
        return max(free - reserve - flushes, (free + min(free, reserve)) // 3)

    def limit_snapshots(self, bytes_per_s: int) -> None:
        """Limits the write rate of running and future snapshot jobs; 0 means no limit."""
        self._executor.shares.set_throughput(bytes_per_s, is_snapshot=True)

    def reconfigure(self, options: StorageOptions) -> None:
        """Applies the options that can change at run time, and ignores the others.

        These are `fsync`, `compaction_throughput_mb`, `data_bytes_max` and `disk_reserve_mb`.

        Raises:
            OptionError: an option is out of bounds; nothing is changed.
        """
        options.validate()
        options = self._compactor.options = evolve(
            self.store.options,
            fsync=options.fsync,
            compaction_throughput_mb=options.compaction_throughput_mb,
            data_bytes_max=options.data_bytes_max,
            disk_reserve_mb=options.disk_reserve_mb,
        )
        self.store.reconfigure(options)
        self._table_set.cache.resize(options.cache_bytes)
        self._set_limits(options)
        self._compactor.wakeup.ring()
        self.store.sync_wakeup.ring()

    def _set_limits(self, options: StorageOptions) -> None:
        self._table_set.cache.releases_pages = options.data_bytes_max > 0
        self._executor.shares.set_throughput(options.compaction_throughput_mb * MEGABYTE)

    def statistics(self) -> StorageStatistics:
        """Returns the current statistics."""
        log = self.store.log
        writer = log.writer
        cache = self._table_set.cache.statistics()
        memtable = self.store.memtables()[0]
        damage = self._table_set.damage
        damaged = map(table_name, sorted(self._table_set.damaged_numbers()))
        return StorageStatistics(
            wal_size_bytes=0 if writer is None else writer.position,
            wal_segments=len(self.store.seals) + (writer is not None),
            wal_segment_number=0 if writer is None else writer.number,
            appended_offset=log.appended_offset,
            synced_offset=log.synced_offset,
            syncs=self._syncer.syncs,
            sync_failures=self._syncer.failures,
            memtable_bytes=memtable.estimated_bytes,
            memtable_entries=memtable.count(),
            sealed_memtables=len(self.store.seals),
            sealed_bytes=sum(seal.memtable.estimated_bytes for seal in self.store.seals),
            levels=self._level_statistics(),
            archive_waiting=self._flushed_segments.waiting,
            archive_failures=self._flushed_segments.failures,
            archive_dropped=self._flushed_segments.dropped,
            flushes=self._flusher.flushes,
            flush_failures=self._flusher.failures,
            last_flush_seconds=self._flusher.last_seconds,
            last_flush_unix_ms=self._flusher.last_unix_ms,
            compactions=self._compactor.compactions,
            compaction_failures=self._compactor.failures,
            background_jobs=self._flusher.is_busy + self._compactor.is_busy,
            cache_bytes=cache.bytes,
            cache_misses=cache.misses,
            damaged_tables={name: str(damage.tables[name]) for name in damaged},
            degraded_tables=len(damage.harmless),
            refusal=self.trouble,
            delay_s=self.delay_s(),
            recovered_batches=self._recovered_batches,
            recovery_seconds=self._recovery_seconds,
        )

    def _level_statistics(self) -> tuple[LevelStatistics, ...]:
        version = self._table_set.version
        found = []
        for level in range(max(len(version.levels), self._durations.levels())):
            tables = version.level(level)
            negatives, false_positives = self._table_set.bloom_counts(level)
            buckets = self._durations.buckets(level)
            found.append(
                LevelStatistics(
                    level=level,
                    tables=len(tables),
                    bytes=version.level_bytes(level),
                    entries=sum(table.entries for table in tables),
                    compactions=sum(buckets),
                    compaction_seconds=self._durations.seconds(level),
                    compaction_buckets=buckets,
                    bloom_negatives=negatives,
                    bloom_false_positives=false_positives,
                )
            )
        return tuple(found)

    def _note_flush(self, seconds: float) -> None:
        self._flushed_segments.wakeup.ring()
        self._durations.add(0, seconds)
        self._share_out()
        self._compactor.note_flush()

    def _note_compaction(self, level: int, seconds: float) -> None:
        self._durations.add(level, seconds)
        self._share_out()

    def _make_executor(self) -> Executor:
        if self.store.options.workers == 0:
            return InProcessExecutor(self.store.files)
        # Flushes and snapshots never wait for a compaction.
        return WorkerExecutor(self.store.files, self.store.options.workers + 2)

    def _note_seals(self) -> None:
        self._flusher.count()
        self._flusher.note_flushed()
        self._share_out()

    def _note_sync(self) -> None:
        if self.on_synced is not None:
            self.on_synced()

    def _note_expired(self, expired: list[tuple[bytes, int]]) -> None:
        if self.on_expired is not None:
            self.on_expired(expired)

    def _report_draft(self, unix_ms: Callable[[], int], marker: bytes) -> bool:
        """Reports a draft marker if it has expired; returns whether it still exists."""
        record, live = self.store.get(marker), self._used_keyspaces()
        if record is None or is_tombstone(record):
            return False
        if live is not None and not is_live(live, keyspace_id_of(marker), marker, marker):
            return False
        expiry_ms = expiry_of(record)
        if expiry_ms is not None and expiry_ms <= unix_ms():
            self._note_expired([(marker, version_of(record))])
        return True

    def _used_keyspaces(self) -> LiveKeyspaces | None:
        return self._live_keyspaces(with_manifest=False)

    def _live_keyspaces(self, *, with_manifest: bool = True) -> LiveKeyspaces | None:
        """Compaction needs `with_manifest`: a power loss can take groups back to that state."""
        keyspaces = None if self.live_keyspaces is None else self.live_keyspaces()
        if keyspaces is None or self.backups.pinning:
            return None
        values = self._table_set.state.values if with_manifest else {}
        live = self.store.group_logs.keyspaces(values)
        return live | dict.fromkeys(keyspaces, ((0, SLOT_COUNT - 1),))


def _unix_ms() -> int:
    return time.time_ns() // 1_000_000
