"""Database 0 of a cluster node, which is divided into partitions.

Each partition that this node leads has a `Database` of its own, with its cached values and its
batch. The slots of all other partitions are None in `Partitions.here`: their keys are on other
nodes, or have no leader now.

Cached values are ahead of the storage engine, which has committed entries only. So a value stays
cached until the entry with its last change is applied, and scans merge the uncommitted entries
with the engine's records. A node that stops leading a partition drops its `Database`.
"""

from collections.abc import Container, Iterator, Sequence
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.database import SHARDS, Database, KeyspaceState
from meridian_resp.keyspace.on_disk import Need
from meridian_resp.keyspace.values import NEVER, Live
from storage import WriteBatch
from storage.entry_format import KeyCounts
from storage.keys import SLOT_COUNT, slot_of, slot_range
from storage.records import VERSION_COUNTER_BITS

if TYPE_CHECKING:
    from storage.group_log import GroupLog

#: No record has this keyspace id.
_NO_KEYSPACE: Final = 0xFFFFFFFF


#: What a tick has changed in a partition: its number, (storage key, record) pairs, new counts.
PartitionWrite = tuple[int, list[tuple[bytes, bytes]], list[KeyCounts]]


class PartitionDatabase(Database):
    """The keys of a partition. After a split, several partitions share a keyspace id."""

    __slots__ = ("_first_keyspace_id", "ranges")

    log: GroupLog

    def __init__(
        self, state: KeyspaceState, log: GroupLog, ranges: Sequence[tuple[int, int]]
    ) -> None:
        counts = log.counts
        super().__init__(state, 0, counts.keyspace, WriteBatch(), log)
        self.ranges = ranges
        self._first_keyspace_id = counts.keyspace
        self.count, self.expiring = counts.keys, counts.expiring

    @property
    def may_have_keys(self) -> bool:
        # An earlier leader may have counted on a copy that differed from this one. So the count
        # proves nothing unless this leader has emptied the partition.
        return self.count > 0 or self.keyspace_id == self._first_keyspace_id

    @property
    def expects_keys(self) -> bool:
        return self.count > 0 or self.log.is_estimate

    def parts(self, start: bytes, end: bytes) -> Iterator[tuple[Database, bytes, bytes]]:
        for first, last in self.ranges:
            low, high = max(start, slot_range(first)[0]), min(end, slot_range(last)[1])
            if low < high:
                yield self, low, high


class NodeDatabase(Database):
    """All partitions that this node leads, seen as one database."""

    __slots__ = ("_partitions", "times_emptied")

    def __init__(self, state: KeyspaceState, partitions: Partitions) -> None:
        self._partitions = partitions
        #: Number of flushes that emptied at least one partition.
        self.times_emptied = 0
        super().__init__(state, 0, _NO_KEYSPACE, WriteBatch())

    @property
    def count(self) -> int:
        """Number of keys."""
        return sum([max(part.count, 0) for part in self._partitions.led])

    @count.setter
    def count(self, value: int) -> None:
        assert not value, "counted by the partitions"

    @property
    def expiring(self) -> int:
        """Number of keys that have an expiry."""
        return sum([max(part.expiring, part.log.is_estimate) for part in self._partitions.led])

    @expiring.setter
    def expiring(self, value: int) -> None:
        assert not value, "counted by the partitions"

    @property
    def contents_id(self) -> int:
        return self.times_emptied

    @property
    def needs_flush(self) -> bool:
        return any(part.needs_flush for part in self._partitions.led)

    @property
    def expects_keys(self) -> bool:
        return any(part.expects_keys for part in self._partitions.led)

    def load(self, key: bytes, storage_key: bytes | None = None) -> Live:
        """See `Database.load`. Keys of other nodes do not exist here."""
        part = self._partitions.here[slot_of(key)]
        return NEVER if part is None else part.load(key, storage_key)

    def peek(self, key: bytes) -> Live:
        part = self._partitions.here[slot_of(key)]
        return NEVER if part is None else part.peek(key)

    def get(self, key: bytes) -> Live | None:
        part = self._partitions.here[slot_of(key)]
        return None if part is None else part.get(key)

    def prepare(
        self, key: bytes, need: Need, whole_kinds: Container[int] = (), *, is_written: bool
    ) -> None:
        part = self._partitions.here[slot_of(key)]
        if part is not None:
            part.prepare(key, need, whole_kinds, is_written=is_written)

    def value_of(self, key: bytes, live: Live, need: Need = Need.WHOLE) -> bytes | Collection:
        part = self._partitions.here[slot_of(key)]
        assert part is not None, "the key was found there"
        return part.value_of(key, live, need)

    def parts(self, start: bytes, end: bytes) -> Iterator[tuple[Database, bytes, bytes]]:
        here = self._partitions.here
        slot = int.from_bytes(start[:2].ljust(2, b"\0"), "big")
        while slot < SLOT_COUNT:
            part, first = here[slot], slot
            while slot < SLOT_COUNT and here[slot] is part:
                slot += 1
            if part is not None:
                low, high = slot_range(first)[0], slot_range(slot - 1)[1]
                if low >= end:
                    return
                yield part, max(start, low), min(end, high)


class Partitions:
    """The partitions that this node leads.

    Attributes:
        here: the database of each slot; None if this node does not serve the slot. The list object
            never changes.
        led: those databases, without duplicates.
        whole: all of them as one database.
    """

    def __init__(self, state: KeyspaceState) -> None:
        self._state = state
        self.here = state.by_slot
        self.here += [None] * SLOT_COUNT
        self.led: list[PartitionDatabase] = []
        self.whole = NodeDatabase(state, self)
        # The database for reads from a replica (`begin_reading`). It caches only the keys of one
        # command, so all shards can be the same dictionary.
        self._copy = Database(state, 0, _NO_KEYSPACE, WriteBatch())
        self._copy.hot = self._copy.hot[:1] * SHARDS
        self._could_log = True

    def open(self, log: GroupLog, ranges: Sequence[tuple[int, int]]) -> PartitionDatabase:
        """Begins to serve a partition with these slots. Its whole log must be applied."""
        state = self._state
        database = PartitionDatabase(state, log, ranges)
        state.version = max(state.version, log.version)
        if state.version >> VERSION_COUNTER_BITS > state.now_ms:
            # The clock is behind, so versions only count up. The first write must still depend on
            # the time, or restored nodes would repeat its version (`GroupLog.find_fork`).
            # Each step is below 1 ms, and partitions that open together add only one step.
            state.version += (state.now_ms - state.version) % (1 << VERSION_COUNTER_BITS)
        self.led.append(database)
        state.all_databases.append(database)
        self._set_slots(ranges, database)
        if database.expiring or log.is_estimate:
            state.unswept.add(database)
        return database

    def _set_slots(self, ranges: Sequence[tuple[int, int]], database: Database | None) -> None:
        for first, last in ranges:
            self.here[first : last + 1] = [database] * (last - first + 1)

    def close(self, database: PartitionDatabase) -> None:
        """Drops the cached values of a partition, and its changes in this tick."""
        state = self._state
        self._set_slots(database.ranges, None)
        state.forget_changes(database)
        state.garbage.extend(database.drop_cache())
        self.led.remove(database)
        state.all_databases.remove(database)
        state.unswept.discard(database)

    def begin_reading(self, log: GroupLog) -> Database:
        """Returns the applied state of a replica for one command. Call `end_reading` afterwards.

        Expired keys are absent, but not deleted.
        """
        self._could_log, self._state.may_log = self._state.may_log, False
        self._copy.keyspace_id = log.counts.keyspace
        return self._copy

    def end_reading(self) -> None:
        self._state.may_log = self._could_log
        self._state.pending.clear()
        self._state.jobs.cancel(self._copy)
        self._copy.hot[0].clear()

    def take_batches(self) -> list[PartitionWrite]:
        """Ends the tick of each partition; see `Keyspace.take_writes`."""
        state = self._state
        writes = []
        for database in self.led:
            effects = database.batch.entries
            if effects or database.is_flushed:
                counts = KeyCounts(database.keyspace_id, database.count, database.expiring)
                has_new_counts = counts != database.logged_counts
                if state.long_bytes:
                    effects = list(dict(effects).items())  # only the last change of each key
                writes.append((database.log.group, effects, [counts] if has_new_counts else []))
                state.changes += len(effects)
                database.logged_counts = counts
                database.is_flushed = False
                database.batch = WriteBatch()
        state.unapplied.clear()
        state.long_bytes = 0
        return writes
