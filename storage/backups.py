"""Reads the live records of pinned tables in order, for a backup.

The tables of one state of the manifest are one point in time: they hold a prefix of the log, or of
each group's applied entries. Nothing is copied. Compaction continues, but the files stay until the
pin is released. docs/formats/backup.md says which records a backup has.

If the memtables cannot be flushed, as on a full disk, a copy of them is read with the tables. So
is a copy of a partition's few records: under heavy writes, a flush per partition is far too slow.
"""

from contextlib import AsyncExitStack, asynccontextmanager, suppress
from itertools import chain, islice
from typing import TYPE_CHECKING, Final

import trio
from attrs import frozen

from storage.compaction.job import InputTable
from storage.errors import GroupChangedError, WriteRefusedError
from storage.group_state import Slots, key_ranges
from storage.iterators import Chunk, merge_chunks
from storage.keys import DRAFT_MARKER, PREFIX_BYTES, SLOT_COUNT, TERMINATOR, element_prefix
from storage.memtable import SYSTEM_SHARD, Memtable, shards_of
from storage.records import HAS_GENERATION, TOMBSTONE, generation_of
from storage.wal.log_state import LogState, log_state

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Collection, Iterator, Mapping

    from storage.compaction.installer import Installer
    from storage.group_log import GroupLog
    from storage.manifest.version_set import Pin
    from storage.read_view import Entry
    from storage.snapshots import Snapshots
    from storage.sstable.run import SortedRun
    from storage.store import Store
    from storage.table_set import TableSet

#: A flush that fails is repeated forever.
_FLUSH_WAIT_S: Final = 10.0
#: Copying and sorting the records of a partition blocks for about a microsecond each.
_COPIED_RECORDS_MAX: Final = 50_000
_COMMIT_WAIT_S: Final = 5.0
_COMMIT_POLL_S: Final = 0.005
#: Limits of a slice, which takes about half a millisecond.
_SLICE_RECORDS: Final = 400
_SLICE_BYTES: Final = 64 << 10
_GENERATION_BYTES: Final = 8


@frozen
class LogPosition:
    """Where pinned tables are in the log. They have all writes before `base_offset`, and none
    after `end_offset`. The two differ only in backups of earlier builds.

    Attributes:
        segment: no segment with a lower number has later writes.
        start_id: of the batch that ends at `end_offset`.
    """

    segment: int
    base_offset: int
    end_offset: int
    start_id: int


@frozen
class PinnedTables:
    """The data of some slots at one point in time.

    Attributes:
        runs: newest first.
        recent: records that are newer than those of the runs.
        keyspace: the keyspace id of a group; None without replication.
        system_records: of the same point in time; empty for a group.
        log_offset: without replication, the tables have exactly the log up to this offset.
        position: None for a group, and if the last batch has no start id.
    """

    runs: tuple[SortedRun, ...]
    recent: Memtable
    slots: Slots
    keyspace: int | None
    system_records: Mapping[bytes, bytes]
    log_offset: int = 0
    position: LogPosition | None = None

    def slices(
        self, keyspaces: Collection[int], drafts: list[Entry] | None = None
    ) -> Iterator[list[Entry]]:
        """Yields the live records of these keyspaces. A slice may be empty.

        Args:
            drafts: gets the draft markers and their elements, which later batches may make live.

        Raises:
            CorruptionError: a table is damaged.
        """
        wanted = {number.to_bytes(4) for number in keyspaces}
        # A metadata record precedes its elements, so this is the only prefix of live elements.
        prefix = marker = draft = b""
        live: list[Entry] = []
        count = size = 0
        for key, record in self._newest():
            if record[0] & TOMBSTONE or key[2:PREFIX_BYTES] not in wanted:
                pass
            elif (end := key.find(TERMINATOR, PREFIX_BYTES) + 2) == len(key):
                live.append((key, record))
                if record[0] & HAS_GENERATION:
                    prefix = element_prefix(key, generation_of(record))
                    marker = prefix + DRAFT_MARKER
            elif prefix and key.startswith(prefix) and key != marker:
                live.append((key, record))
            elif drafts is not None:
                if key[end + _GENERATION_BYTES :] == DRAFT_MARKER:  # it precedes the elements
                    draft = key[: end + _GENERATION_BYTES]
                if draft and key.startswith(draft):
                    drafts.append((key, record))
            count, size = count + 1, size + len(key) + len(record)
            if count >= _SLICE_RECORDS or size >= _SLICE_BYTES:
                yield live
                live, count, size = [], 0, 0
        yield live

    def between(self, start: bytes, end: bytes) -> Iterator[Entry]:
        """Yields the newest record of each key in `[start, end)`, which may be a tombstone."""
        if start < end:
            sources = [run.chunks(start, end, keep=False) for run in self.runs]
            for keys, records in merge_chunks([_chunks(self.recent.scan(start, end)), *sources]):
                yield from zip(keys, records, strict=True)

    def _newest(self) -> Iterator[Entry]:
        ranges = key_ranges(self.slots)
        return chain.from_iterable(self.between(part.start, part.end) for part in ranges)


class BackupSource:
    """Pins the tables of one engine. The methods may raise `StorageError` and `OSError`.

    Attributes:
        pinning: the calls of `pin_all` that wait for their tables. Compaction must drop no
            keyspace meanwhile, because these tables may lack the FLUSHDB that has deleted it.
    """

    def __init__(
        self,
        store: Store,
        tables: TableSet,
        installer: Installer,
        snapshots: Snapshots,
        flush: Callable[[], Awaitable[None]],
    ) -> None:
        self.pinning = 0
        self._store = store
        self._tables = tables
        self._installer = installer
        self._snapshots = snapshots
        self._flush = flush

    @asynccontextmanager
    async def pin_all(self) -> AsyncIterator[PinnedTables]:
        """Pins all that was logged before the call, on an engine without groups."""
        pin, recent, log = None, Memtable(), self._store.log
        start, offset = LogState(), 0
        self.pinning += 1
        try:
            with trio.move_on_after(_FLUSH_WAIT_S), suppress(WriteRefusedError):
                if not self._store.is_in_trouble:
                    await self._flush()
                    pin, manifest = await self._installer.pin()
                    start = log_state(manifest)
                    offset = start.base_offset
        finally:
            self.pinning -= 1
        if pin is not None and offset < log.rewritten_offset:
            # After a failed sync, the tables and the system records may end at different batches.
            await self._installer.unpin(pin)
            pin = None
        if pin is None:
            recent = self._store.copy_memtables()
            pin, offset = self._tables.pin(), log.appended_offset
            start = self._store.log_state(self._store.seals)
        try:
            position, start_id = None, log.start_id_before(offset)
            if start_id or not offset:
                position = LogPosition(start.first_number, offset, offset, start_id)
            system_records = self._tables.system_records() | recent.shards[SYSTEM_SHARD]
            runs, slots = self._tables.runs(_all_tables(pin)), ((0, SLOT_COUNT - 1),)
            yield PinnedTables(runs, recent, slots, None, system_records, offset, position)
        finally:
            await self._installer.unpin(pin)

    @asynccontextmanager
    async def pin_group(self, log: GroupLog, index: int = 0) -> AsyncIterator[PinnedTables]:
        """Pins committed data of a group, up to at least `index`, or its last entry.

        With an index it flushes in any case, so that one flush can serve many groups.
        """
        must_flush = index > 0
        index = index or log.last  # at level ONE, a write is acknowledged before it is committed
        deadline = trio.current_time() + _COMMIT_WAIT_S
        while log.applied < index:
            if trio.current_time() > deadline:
                raise WriteRefusedError(f"partition {log.group} does not commit its writes")
            await trio.sleep(_COMMIT_POLL_S)
        async with AsyncExitStack() as stack:
            checkpoint, logs = None, self._store.group_logs
            with trio.move_on_after(_FLUSH_WAIT_S), suppress(WriteRefusedError):
                if not self._store.is_in_trouble and (must_flush or self._has_many_recent(log)):
                    pinning = self._snapshots.checkpoint(log, index)
                    checkpoint = await stack.enter_async_context(pinning)
            if checkpoint is not None:
                state, recent, inputs = checkpoint.state, Memtable(), checkpoint.inputs
            elif logs.logs.get(log.group) is log and log not in logs.replaced:
                copy = self._snapshots.freeze(log)
                stack.push_async_callback(self._installer.unpin, copy.pin)
                state, recent, inputs = copy.state, copy.recent, _all_tables(copy.pin)
            else:
                raise GroupChangedError(log.group)
            runs = self._tables.runs(inputs)
            yield PinnedTables(runs, recent, state.slots, state.counts.keyspace, {})

    def _has_many_recent(self, log: GroupLog) -> bool:
        shards = shards_of(log.slots)
        layers = [layer for one in self._store.memtables() for layer in one.layers(shards)]
        return sum(map(len, layers)) > _COPIED_RECORDS_MAX


def _all_tables(pin: Pin) -> tuple[InputTable, ...]:
    levels = enumerate(pin.version.levels)
    return tuple([InputTable(level, table) for level, run in levels for table in run])


def _chunks(entries: Iterator[Entry]) -> Iterator[Chunk]:
    while part := list(islice(entries, _SLICE_RECORDS)):
        yield [key for key, _ in part], [record for _, record in part]
