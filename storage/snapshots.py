"""Work on all records of a partition: snapshots, digests, counting keys, and freeing space.

A partition snapshot is the committed data of a partition as a few tables. The leader's node makes
one (`make`). The receiver copies the files into its own directory and replaces its old records
with them (`install`). The manifest does not list the files before that, so after a crash the next
start removes them.
"""

from bisect import bisect_right
from contextlib import asynccontextmanager, suppress
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import trio
from attrs import evolve, frozen
from msgspec.structs import replace

from storage.codec import checksum
from storage.compaction.job import CompactionJob, InputTable, JobResult
from storage.compaction.picker import clear
from storage.entry_format import EntryKind, KeyCounts, decode_effects
from storage.errors import CorruptionError, GroupChangedError, StorageError, WriteRefusedError
from storage.filenames import table_name
from storage.files import FileSystem
from storage.group_log import GroupLog
from storage.group_logs import encode_values, value_name
from storage.group_state import GroupState, Slots, decode_state, key_ranges, other_slots
from storage.iterators import merge_chunks
from storage.keys import PREFIX_BYTES, SLOT_COUNT, KeyRanges, is_metadata_key
from storage.manifest.edit import AddedTable, RemovedTable, VersionEdit
from storage.manifest.version import Version
from storage.manifest.version_set import Pin
from storage.memtable import Memtable, shards_of
from storage.records import HAS_EXPIRY, TOMBSTONE
from storage.sstable.builder import CHECKED_BYTES
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Mapping, Sequence

    from storage.blocking import BlockingRunner
    from storage.compaction.compactor import Compactor
    from storage.compaction.installer import Installer
    from storage.groups import Groups
    from storage.keys import KeyRange
    from storage.store import Store
    from storage.table_set import TableSet

#: If the unflushed log is longer than this, `make` flushes first. That is cheaper than sending a
#: long log tail after the snapshot.
_TAIL_BYTES_MAX: Final = 4 << 20
#: Limits the sorting in `_is_in_memory`, which might never end while other partitions add keys.
_SORT_STEPS_MAX: Final = 100
_REOPEN_INTERVAL_S: Final = 30.0


@frozen
class PartitionSnapshot:
    """Files in the data directory, and the state of the group that belongs to them.

    Attributes:
        tables: sorted and disjoint; their names are `table_name(table.number)`.
    """

    state: GroupState
    tables: tuple[TableMetadata, ...]


@frozen
class Checkpoint:
    """Tables with a group's data as of `state.applied`. They may contain other groups, too.

    Attributes:
        inputs: newest first.
    """

    state: GroupState
    inputs: tuple[InputTable, ...]


@frozen
class FrozenCopy:
    """The records of a group at `state.applied`: those of the memtables, and all tables."""

    state: GroupState
    recent: Memtable
    pin: Pin


class Snapshots:
    """Makes and installs the snapshots of one engine.

    All methods that wait may raise `StorageError` and `OSError`.

    Attributes:
        waiters: number of installations and digests that wait for the compactor or use it.
        recovered: number of damaged tables that could later be read completely.
    """

    def __init__(
        self,
        store: Store,
        groups: Groups,
        tables: TableSet,
        compactor: Compactor,
        installer: Installer,
        run_blocking: BlockingRunner,
        flush: Callable[[], Awaitable[None]],
        sync: Callable[[], Awaitable[None]],
        on_waiters: Callable[[], None],
    ) -> None:
        self.waiters = self.recovered = 0
        self._store = store
        self._groups = groups
        self._tables = tables
        self._compactor = compactor
        self._installer = installer
        self._run_blocking = run_blocking
        self._flush_log = flush
        self._sync = sync
        self._on_waiters = on_waiters
        #: Snapshots have one worker of their own, because a compaction may take minutes.
        self._making = trio.Lock()
        #: The checksums of the files that `make` has written, by file number.
        self._checksums: dict[int, tuple[int, ...]] = {}
        self._sizes: tuple[Version, dict[Slots, int]] = tables.version, {}
        #: The unreadable slots of damaged tables, by file number.
        self._lost: dict[int, Slots] = {}

    def size_bytes(self, slots: Slots) -> int:
        """Estimates the size of these slots in the tables. Memtables are left out."""
        version = self._tables.version
        if self._sizes[0] is not version:
            self._sizes = version, {}
        sizes = self._sizes[1]
        if slots not in sizes:
            sizes[slots] = self._measure(slots)
        return sizes[slots]

    def _measure(self, slots: Slots) -> int:
        size, version = 0, self._tables.version
        for part in key_ranges(slots):
            for level in range(len(version.levels)):
                for metadata in version.overlapping(level, part.start, part.end):
                    table = self._tables.table(metadata.number)
                    if isinstance(table, Table):
                        size += table.size_between(part.start, part.end)
        return size

    @asynccontextmanager
    async def checkpoint(self, log: GroupLog, index: int = 0) -> AsyncIterator[Checkpoint]:
        """Pins tables that cover the group's current slots and its log at least up to `index`."""
        name = value_name(log.group)

        def find(value: bytes | None) -> GroupState | None:
            state = decode_state(value) if value else None
            if state and (state.offset, state.slots) == (log.offset, log.slots):
                return state if state.applied >= max(index, log.start) else None
            return None

        if find(self._tables.state.values.get(name)) is None:
            await self._flush()
        pin, manifest = await self._installer.pin()
        try:
            state = find(manifest.values.get(name))
            if state is None:
                raise GroupChangedError(log.group)
            yield Checkpoint(state, _inputs(pin.version, state.slots))
        finally:
            await self._installer.unpin(pin)

    async def count_error(self, log: GroupLog) -> KeyCounts:
        """Counts the keys of a group; returns what must be added to its estimated counts.

        Later writes change the estimate and the true number alike, so the difference stays.
        That is not true of the writes before `GroupLog.doubt_counts`.
        """
        index = min(log.doubted_index, log.applied)  # waiting entries may have been replaced
        async with self.checkpoint(log, index) as checkpoint:
            keyspace, keys, expiring = checkpoint.state.counts
            prefix = keyspace.to_bytes(4, "big")
            runs = self._tables.runs(checkpoint.inputs)
            for part in key_ranges(checkpoint.state.slots):
                sources = [run.chunks(part.start, part.end, keep=False) for run in runs]
                for chunk in merge_chunks(sources):
                    for key, record in zip(*chunk, strict=True):
                        is_live = not record[0] & TOMBSTONE and key[2:PREFIX_BYTES] == prefix
                        if is_live and is_metadata_key(key):
                            keys -= 1
                            expiring -= bool(record[0] & HAS_EXPIRY)
                    await trio.lowlevel.checkpoint()
        return KeyCounts(keyspace, -keys, -expiring)

    def freeze(self, log: GroupLog) -> FrozenCopy:
        """Takes a point-in-time copy of a group's records. Pass the result to `digest`."""
        recent = self._store.copy_memtables(shards_of(log.slots))
        return FrozenCopy(log.state(), recent, self._tables.pin())

    async def digest(self, copy: FrozenCopy) -> dict[int, bytes]:
        """Returns a hash for each slot that has records.

        The hashes cover the records that a snapshot would contain, so they do not depend on which
        compactions have run.
        """
        state, recent, pin = copy.state, copy.recent, copy.pin
        written = PartitionSnapshot(state, ())
        try:
            written = PartitionSnapshot(state, await self._compactor.flush_memtable(recent))
            inputs = (
                *[InputTable(0, t) for t in written.tables],
                *_inputs(pin.version, state.slots),
            )
            if not inputs:
                return {}
            job = evolve(self._job(Checkpoint(state, inputs)), is_digest=True)
            async with self._worker():
                return dict((await self._compactor.merge(job)).digest)
        finally:
            await self._installer.unpin(pin)
            await self.remove(written)

    async def find_lost_slots(self) -> Slots:
        """Returns the unreadable slots of all tables with known damage.

        A table that turns out to be readable no longer counts as damaged.
        """
        numbers = self._tables.damaged_numbers()
        self._lost = {number: slots for number, slots in self._lost.items() if number in numbers}
        tables = [self._tables.table(number).metadata for number in numbers]
        return other_slots([other_slots([await self._examine(table) for table in tables])])

    async def watch_unopened(self) -> None:
        """Examines the tables that a compaction could not open, again and again until cancelled.

        Such an error is often temporary. A cluster node replaces the table instead.
        """
        tables = self._tables
        while not self._store.group_logs.is_used:
            await trio.sleep(_REOPEN_INTERVAL_S)
            for number in tables.damaged_numbers():
                error = tables.damage.tables.get(table_name(number))
                if error and error.offset is None and number in tables.damaged_numbers():
                    self._lost.pop(number, None)
                    with suppress(StorageError, OSError):
                        await self._examine(tables.table(number).metadata)

    async def _examine(self, table: TableMetadata) -> Slots:
        if table.number not in self._tables.damaged_numbers():
            return ()  # it was replaced meanwhile
        if not isinstance(self._tables.table(table.number), Table):
            # It could not be opened, so its reads fail even if the file is readable by now.
            return _slots_between([(table.smallest, table.largest)])
        lost = await self._lost_slots(table)
        if not lost and table.number in self._tables.damaged_numbers():
            self._lost.pop(table.number, None)
            self._tables.damage.forget(table_name(table.number))
            self.recovered += 1
            self._compactor.wakeup.ring()
        return lost

    async def _lost_slots(self, table: TableMetadata) -> Slots:
        lost = self._lost.get(table.number)
        if lost is None:
            lost = await self._run_blocking(_read_lost_slots, self._store.files, table)
            if table.number not in self._tables.damaged_numbers():
                return ()  # it was replaced meanwhile
            self._lost[table.number] = lost
        return lost

    # The sender.

    async def make(self, log: GroupLog, index: int = 0) -> PartitionSnapshot:
        """Writes a snapshot of the group, at least up to `index`. Call `remove` after sending it.

        The receiver gets later entries from this node's log (`Groups.read_tail`). This method
        fsyncs that log first, because the receiver may discard its own copies of these entries.
        """
        await self._sync()
        is_tail_long = self._store.log.appended_offset - self._flushed_offset > _TAIL_BYTES_MAX
        async with self.checkpoint(log, log.applied if is_tail_long else index) as checkpoint:
            if not checkpoint.inputs:
                return PartitionSnapshot(checkpoint.state, ())
            async with self._making:
                job = evolve(self._job(checkpoint), is_snapshot=True)
                result = await self._compactor.merge(job)
        for table, checksums in zip(result.tables, result.checksums, strict=True):
            self._checksums[table.number] = checksums
        return PartitionSnapshot(checkpoint.state, result.tables)

    def _job(self, checkpoint: Checkpoint) -> CompactionJob:
        """Returns the job that merges a partition's records; tombstones are not needed."""
        options = self._store.options
        level = options.levels_max - 1
        keys = key_ranges(checkpoint.state.slots)
        size = sum(source.table.size for source in checkpoint.inputs)
        return CompactionJob(
            directory=options.directory,
            inputs=checkpoint.inputs,
            output_level=level,
            options=options.table_options(level),
            table_bytes=options.table_bytes,
            live_keyspaces={checkpoint.state.counts.keyspace: checkpoint.state.slots},
            outputs_max=len(keys) + 4 * (size // options.table_bytes + 1),
            keys=keys,
        )

    async def read(self, table: TableMetadata, offset: int, length: int) -> bytes:
        """Returns a piece of a file that `make` has written, after verifying it."""
        name = table_name(table.number)
        first, skipped = divmod(min(offset, table.size), CHECKED_BYTES)
        expected = self._checksums[table.number][first : -(-(offset + length) // CHECKED_BYTES)]
        data = await self._run_blocking(
            self._store.files.read, name, first * CHECKED_BYTES, len(expected) * CHECKED_BYTES
        )
        view, starts = memoryview(data), range(0, len(data), CHECKED_BYTES)
        if tuple([checksum(view[start : start + CHECKED_BYTES]) for start in starts]) != expected:
            raise CorruptionError(name, offset, "the file of a snapshot is damaged")
        return data[skipped : skipped + length]

    async def remove(self, snapshot: PartitionSnapshot) -> None:
        """Removes the files of a snapshot that was not installed. Cannot be cancelled."""
        for table in snapshot.tables:
            self._checksums.pop(table.number, None)
        with trio.CancelScope(shield=True):
            await self._installer.unlink([table_name(table.number) for table in snapshot.tables])

    # The receiver.

    async def receive(self, snapshot: PartitionSnapshot) -> PartitionSnapshot:
        """Returns the snapshot of another node with file numbers for this directory.

        The caller writes the files, and then calls `install`, `repair` or `remove`.
        """
        store, tables = self._store, snapshot.tables
        keys = key_ranges(snapshot.state.slots)
        if any(one.end > other.smallest for one, other in pairwise(tables)) or not all(
            table.size and _is_inside(table, keys) for table in tables
        ):
            raise CorruptionError("", None, "the tables of a snapshot do not fit its slots")
        size = sum(table.size for table in tables)
        if size + 2 * store.options.segment_bytes > await self._run_blocking(
            store.files.free_bytes
        ):
            raise WriteRefusedError(f"the disk has no room for a snapshot of {size} bytes")
        number = await self._installer.new_numbers(len(tables) + 1)
        tables = tuple([evolve(table, number=number + n) for n, table in enumerate(tables)])
        return evolve(snapshot, tables=tables)

    async def write(self, table: TableMetadata, offset: int, data: bytes) -> None:
        """Writes and syncs the next part of a received file.

        Parts should have about a megabyte. A long sync delays all other users of the disk.
        """
        files, name = self._store.files, table_name(table.number)

        def write() -> None:
            file = files.open_append(name) if offset else files.create(name)
            try:
                file.append(data)
                file.sync()
                # The sender may drop the only other copy, before any command reads this one.
                if files.read(name, offset, len(data)) != data:
                    raise CorruptionError(name, offset, "it differs from what was written")
                if offset + len(data) == table.size:
                    files.sync_dir()
            finally:
                file.close()

        await self._run_blocking(write)

    async def install(
        self,
        snapshots: Mapping[int, PartitionSnapshot],
        dropped: Sequence[int] = (),
        kept: Mapping[int, GroupState] | None = None,
        find_sole: Callable[[], Slots] = tuple,
    ) -> None:
        """Atomically replaces this node's records in the snapshots' slots, and drops groups.

        The groups have new logs afterwards. Until then, and after an error, the old copies are
        complete. A crash leaves all old copies or all new ones. During the call, the caller must
        not append or apply entries of these groups, and no other group may have these slots.

        Args:
            kept: new groups that take over the old copies' records in other slots.
            find_sole: returns the slots of which no other node may have an intact copy. A damaged
                table that has lost some of them is kept, and the call raises CorruptionError.
        """
        group_logs = self._store.group_logs
        states = {**(kept or {}), **{n: it.state for n, it in snapshots.items()}}
        slots = other_slots([other_slots(state.slots for state in states.values())])
        # After the installation, recovery skips the groups' earlier records in the log. A split
        # among them would be lost, so it must be flushed first.
        is_reshaped = group_logs.reshaped_offset > self._flushed_offset
        if is_reshaped or await self._is_in_memory(key_ranges(slots)):
            await self._flush()
        async with self._worker():
            await self._compactor.set_damaged_aside()
            self._groups.mark()
            group_logs.replaced = [group_logs.logs[n] for n in snapshots if n in group_logs.logs]
            for old in group_logs.replaced:
                # Otherwise the next segment would repeat these old entries after the snapshot.
                old.drop_after(snapshots[old.group].state.applied)
                self._groups.backlog.note_replaced(old.group, old.last + 1)
            try:
                await self._replace_copies(states, snapshots, dropped, find_sole)
            finally:
                group_logs.replaced = []

    async def repair(
        self, log: GroupLog, snapshot: PartitionSnapshot, find_sole: Callable[[], Slots] = tuple
    ) -> None:
        """Like `install`, but keeps the group's log, which has applied all of the snapshot.

        The new records are those of the snapshot, and the effects of the entries applied since.
        """
        assert snapshot.state.slots == log.slots and snapshot.state.applied <= log.applied
        index = snapshot.state.applied
        newer: list[TableMetadata] = []
        try:
            while index < log.applied:
                memtable = Memtable()
                index = await self._replay(log, index, memtable)
                newer += await self._compactor.flush_memtable(memtable)
                steps = memtable.free_slices()
                del memtable
                for _ in steps:
                    await trio.lowlevel.checkpoint()
            # Afterwards, the group's state in the manifest fits the new tables.
            await self._flush()
            async with self._worker():
                await self._compactor.set_damaged_aside()
                ring = self._compactor.wakeup.ring
                await self._exchange(log.slots, snapshot.tables, newer, {}, ring, find_sole)
        except StorageError, OSError:
            await self._remove_unlisted(newer)
            raise

    async def _replay(self, log: GroupLog, index: int, memtable: Memtable) -> int:
        """Fills a memtable from the applied entries after `index`; returns the index reached."""
        bytes_max = self._store.options.segment_bytes
        while index < log.applied and memtable.estimated_bytes < bytes_max:
            if index < log.start:
                raise WriteRefusedError("the log no longer has the entries after the snapshot")
            entries = self._groups.read_tail({log: index + 1}, bytes_max)
            for entry in entries[: log.applied - index]:
                index += 1
                if entry[4] == EntryKind.EFFECTS:
                    memtable.apply_logged(decode_effects(entry), len(entry))
            await trio.lowlevel.checkpoint()
        return index

    async def _replace_copies(
        self,
        states: Mapping[int, GroupState],
        snapshots: Mapping[int, PartitionSnapshot],
        dropped: Sequence[int],
        find_sole: Callable[[], Slots],
    ) -> None:
        # Take the offset after a sync. After a failed one, old records get higher offsets.
        await self._sync()
        store, offset = self._store, self._store.log.synced_offset
        logs = [GroupLog(n, replace(state, offset=offset)) for n, state in states.items()]
        for log in logs:
            log.forget(log.applied)
        values = encode_values(logs, dropped)

        def finish() -> None:
            for seal in store.seals:
                seal.groups = {key: it for key, it in seal.groups.items() if key not in values}
            for number in dropped:
                store.group_logs.remove(store.group_logs.logs[number], offset)
            for log in logs:
                store.group_logs.install(log)
                self._groups.backlog.note_restarted(log)

        tables = [table for it in snapshots.values() for table in it.tables]
        slots = other_slots([other_slots(it.state.slots for it in snapshots.values())])
        await self._exchange(slots, tables, (), values, finish, find_sole)

    async def _exchange(
        self,
        slots: Slots,
        received: Sequence[TableMetadata],
        newer: Sequence[TableMetadata],
        values: dict[str, bytes],
        on_installed: Callable[[], None],
        find_sole: Callable[[], Slots],
    ) -> None:
        """Replaces the records in these slots, with one edit of the manifest.

        Args:
            newer: tables with changes since the received ones, oldest first.
        """
        keys = key_ranges(slots)
        deepest = self._store.options.levels_max - 1
        while True:
            levels = {
                source.table.number: source.level
                for source in _inputs(self._tables.version, slots)
                if source.level >= deepest or await self._has_records(source.table, keys)
            }
            if 0 not in levels.values() or not await self._compactor.prepare_clear():
                break
        jobs = self._clear(keys, set(levels))
        removed: list[RemovedTable] = []
        added: list[AddedTable] = []
        try:
            for job in jobs:
                tables = await self._rewrite(job, slots, find_sole)
                removed += [RemovedTable(part.level, part.table.number) for part in job.inputs]
                added += [AddedTable(job.output_level, table) for table in tables]
            await self._sync()
        except BaseException:
            with trio.CancelScope(shield=True):
                await self._installer.unlink([table_name(part.table.number) for part in added])
            raise
        added += [AddedTable(deepest, table) for table in received]
        added += [AddedTable(0, table) for table in newer]
        edit = VersionEdit(tuple(added), tuple(removed), values=values)
        await self._installer.install(lambda: edit, on_installed)

    async def _remove_unlisted(self, tables: Sequence[TableMetadata]) -> None:
        listed = self._tables.version.numbers()
        await self._installer.unlink(
            [table_name(t.number) for t in tables if t.number not in listed]
        )

    async def reclaim(self) -> bool:
        """Removes records of dropped groups from some tables; returns whether there were any.

        A table stays if it has lost records of other groups. Its file may be readable again later.
        """
        store = self._store
        if await self._is_in_memory(key_ranges(store.group_logs.unowned_slots())):
            await self._flush()
        async with self._compactor.lock:
            await self._compactor.set_damaged_aside()
            slots = store.group_logs.unowned_slots()
            keys, reshaped_offset = key_ranges(slots), store.group_logs.reshaped_offset
            # Deepest first: such a job needs room for one table, that of level 0 for many.
            for source in reversed(_inputs(self._tables.version, slots)):
                table = source.table
                if await self._has_records(table, keys) and not await self._has_holes(table):
                    break
            else:
                return False
            if reshaped_offset != store.group_logs.reshaped_offset:
                return True  # a new group may have flushed records of these slots meanwhile
            if source.level == 0 and await self._compactor.prepare_clear():
                return True
            job = self._clear(keys, {table.number})[0]
            tables = await self._rewrite(job, slots, lambda: other_slots([slots]))
            try:
                # The drop must be durable first. A merge syncs, but a lost table is not merged.
                await self._sync()
            except BaseException:
                with trio.CancelScope(shield=True):
                    await self._remove_unlisted(tables)
                raise
            edit = job.edit(JobResult(tables=tables))
            await self._installer.install(lambda: edit, self._compactor.wakeup.ring)
            return True

    def _clear(self, keys: Sequence[KeyRange], numbers: set[int]) -> list[CompactionJob]:
        live = self._compactor.live_keyspaces()
        return clear(self._tables.version, self._store.options, keys, live, numbers)

    async def _rewrite(
        self, job: CompactionJob, slots: Slots, find_sole: Callable[[], Slots]
    ) -> tuple[TableMetadata, ...]:
        """Runs a job that removes slots from its inputs; returns the new tables.

        A damaged table may have lost records of other partitions, too. Placeholder tables cover
        those slots until their repair, so that reads fail instead of returning older records.
        """
        table = job.inputs[0].table
        if len(job.inputs) > 1 or table.number not in self._tables.damaged_numbers():
            return (await self._compactor.merge(job)).tables
        # An earlier error may have passed, or there may be more damage by now.
        lost = await self._run_blocking(_read_lost_slots, self._store.files, table)
        self._lost.pop(table.number, None)
        if table.size and self._holes(table, lost, slots, other_slots([find_sole()])):
            detail = "it is kept, because it has partitions of which no intact copy can be reached"
            raise CorruptionError(table_name(table.number), None, detail)
        holes = self._holes(table, lost, slots)
        first = await self._installer.new_numbers(len(holes) + 1)
        tables = []
        for number, part in enumerate(holes, first):
            last_key = (int.from_bytes(part.end) - 1).to_bytes(2) + b"\xff" * 8
            smallest, largest = max(part.start, table.smallest), min(last_key, table.largest)
            tables.append(evolve(table, number=number, size=0, smallest=smallest, largest=largest))
        readable = key_ranges(other_slots([lost, slots]))
        if any(table.overlaps(part.start, part.end) for part in readable):
            job = evolve(job, keys=readable, outputs_max=job.outputs_max + len(readable))
            tables += (await self._compactor.merge(job)).tables
        return tuple(sorted(tables, key=lambda table: table.smallest))

    def _holes(self, table: TableMetadata, lost: Slots, *ignored: Slots) -> list[KeyRange]:
        """Returns the key ranges of a table's lost slots that belong to groups of this node."""
        unowned = self._store.group_logs.unowned_slots()
        owned = key_ranges(other_slots([other_slots([lost]), unowned, *ignored]))
        return [part for part in owned if table.overlaps(part.start, part.end)]

    async def _has_holes(self, table: TableMetadata) -> bool:
        is_damaged = table.number in self._tables.damaged_numbers()
        return is_damaged and bool(self._holes(table, await self._lost_slots(table)))

    @property
    def _flushed_offset(self) -> int:
        return self._store.log_state(self._store.seals).base_offset

    async def _flush(self) -> None:
        self._groups.mark()
        await self._flush_log()

    @asynccontextmanager
    async def _worker(self) -> AsyncIterator[None]:
        self.waiters += 1
        self._on_waiters()
        try:
            async with self._compactor.lock:
                yield
        finally:
            self.waiters -= 1
            self._on_waiters()

    async def _is_in_memory(self, keys: Sequence[KeyRange]) -> bool:
        """Returns whether a memtable has records in these ranges.

        The caller must ensure that nothing is written to the ranges during the call.
        """
        for part in keys:
            for _ in range(_SORT_STEPS_MAX):
                if not self._store.prepare_scan(part.start):
                    break
                await trio.lowlevel.checkpoint()
            if any(next(one.scan(part.start, part.end), None) for one in self._store.memtables()):
                return True
        return False

    async def _has_records(self, table: TableMetadata, keys: Sequence[KeyRange]) -> bool:
        """Returns whether a table has a record in these ranges. True for any damaged table."""
        if table.number in self._tables.damaged_numbers():
            return True
        for part in keys:
            if table.overlaps(part.start, part.end):
                await trio.lowlevel.checkpoint()
                chunks = self._tables.table(table.number).chunks(part.start, part.end, keep=False)
                if next(chunks, None):
                    return True
        return False


def _inputs(version: Version, slots: Slots) -> tuple[InputTable, ...]:
    ranges = KeyRanges(key_ranges(slots))
    return tuple(
        InputTable(level, table)
        for level, tables in enumerate(version.levels)
        for table in tables
        if ranges.overlaps(table.smallest, table.end)
    )


def _is_inside(table: TableMetadata, keys: Sequence[KeyRange]) -> bool:
    """Returns whether one of these sorted and disjoint ranges contains the whole table."""
    index = bisect_right(keys, table.smallest, key=lambda part: part.start)
    return index > 0 and table.smallest < table.end <= keys[index - 1].end


def _read_lost_slots(files: FileSystem, table: TableMetadata) -> Slots:
    """Returns the unreadable slot ranges of a table (blocking). They may overlap."""
    lost = [(table.smallest, table.largest)]
    with suppress(CorruptionError):
        loss = Table(files, table_name(table.number), table, None).loss()
        lost = [(part.start, part.end) for part in loss.ranges]
    return _slots_between(lost)


def _slots_between(bounds: Sequence[tuple[bytes, bytes]]) -> Slots:
    def slot(key: bytes) -> int:
        # A one-byte bound 0xNN sorts before all keys of slot 0xNN00, so use the slot before it.
        return min(
            max(0, int.from_bytes(key[:2].ljust(2, b"\0")) - (len(key) < 2)), SLOT_COUNT - 1
        )

    return tuple([(slot(start), slot(end)) for start, end in bounds])
