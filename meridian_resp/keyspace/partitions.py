"""Database 0 of a cluster node, which is divided into partitions.

Each partition that this node leads has a `Database` of its own, with its cached values and its
batch. All others are None in `here`: their keys are on other nodes, or have no leader now.

Cached values are ahead of the storage engine, which has committed entries only. So a value stays
cached until the entry with its last change is applied, and scans lay the waiting entries over the
engine. A node that stops leading a partition drops its `Database`.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.database import Database
from meridian_resp.keyspace.values import NEVER, Live
from storage import WriteBatch
from storage.entry_format import KeyCounts
from storage.keys import SLOT_COUNT, slot_of, slot_range

if TYPE_CHECKING:
    from meridian_resp.keyspace.keyspace import Keyspace
    from storage.group_log import GroupLog

#: No record has this keyspace id.
_NO_KEYSPACE: Final = 0xFFFFFFFF


class PartitionWrite(NamedTuple):
    """What a tick has changed in a partition."""

    database: Database
    effects: list[tuple[bytes, bytes]]
    """(storage key, record) pairs."""
    counts: list[KeyCounts]


class NodeDatabase(Database):
    """All partitions that this node leads, seen as one database."""

    __slots__ = ("_partitions",)

    def __init__(self, keyspace: Keyspace, partitions: Partitions) -> None:
        self._partitions = partitions
        super().__init__(keyspace, 0, _NO_KEYSPACE, WriteBatch())

    @property
    def count(self) -> int:
        """Number of keys."""
        return sum([part.count for part in self._partitions.led])

    @count.setter
    def count(self, value: int) -> None:
        assert not value, "counted by the partitions"

    @property
    def expiring(self) -> int:
        """Number of keys that have an expiry."""
        return sum([part.expiring for part in self._partitions.led])

    @expiring.setter
    def expiring(self, value: int) -> None:
        assert not value, "counted by the partitions"

    def load(self, key: bytes, storage_key: bytes | None = None) -> Live:
        """See `Database.load`. Keys of other nodes do not exist here."""
        part = self._partitions.here[slot_of(key)]
        return NEVER if part is None else part.load(key, storage_key)

    def peek(self, key: bytes) -> Live:
        """See `Database.peek`."""
        part = self._partitions.here[slot_of(key)]
        return NEVER if part is None else part.peek(key)

    def get(self, key: bytes) -> Live | None:
        """See `Database.get`."""
        part = self._partitions.here[slot_of(key)]
        return None if part is None else part.get(key)

    def prepare(self, key: bytes, *, is_written: bool) -> None:
        """See `Database.prepare`."""
        part = self._partitions.here[slot_of(key)]
        if part is not None:
            part.prepare(key, is_written=is_written)

    def value_of(self, key: bytes, live: Live) -> bytes | Collection:
        """See `Database.value_of`."""
        part = self._partitions.here[slot_of(key)]
        assert part is not None, "the key was found there"
        return part.value_of(key, live)

    def parts(self, start: bytes, end: bytes) -> Iterator[tuple[Database, bytes, bytes]]:
        """See `Database.parts`."""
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

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self.here: list[Database | None] = [None] * SLOT_COUNT
        self.led: list[Database] = []
        self.whole = NodeDatabase(keyspace, self)

    def open(self, log: GroupLog, counts: KeyCounts) -> Database:
        """Begins to lead a partition. All that was ever acknowledged is applied.

        Args:
            log: of the partition's group.
            counts: those of its database.
        """
        keyspace = self._keyspace
        database = Database(keyspace, 0, counts.keyspace, WriteBatch(), log)
        database.count, database.expiring = counts.keys, counts.expiring
        if log.version > keyspace.version:
            keyspace.version = log.version
        self.led.append(database)
        keyspace.all_databases.append(database)
        if counts.expiring:
            keyspace.expiry_index.ask_for_sweep()
        return database

    def serve(self, database: Database | None, slots: Iterable[tuple[int, int]]) -> None:
        """Lets commands for ranges of slots use a database; None if they must not run here."""
        for first, last in slots:
            self.here[first : last + 1] = [database] * (last - first + 1)

    def close(self, database: Database, slots: Iterable[tuple[int, int]]) -> None:
        """Forgets the cached values of a partition that this node does not lead any more.

        Changes of this tick are dropped. Transactions of clients that watch its keys will fail.
        """
        keyspace = self._keyspace
        self.serve(database, slots)  # it may have been paused
        keyspace.watches.lose(database)
        self.serve(None, slots)
        keyspace.forget_changes(database)
        keyspace.garbage.extend(database.drop_cache())
        self.led.remove(database)
        keyspace.all_databases.remove(database)

    def take_writes(self) -> list[PartitionWrite]:
        """Returns what this tick has changed, to be appended to the logs."""
        keyspace = self._keyspace
        keyspace.prepare_commit()
        writes = []
        for database in self.led:
            effects = database.batch.entries
            if effects or database.is_flushed:
                counts = KeyCounts(database.keyspace_id, database.count, database.expiring)
                has_new_counts = counts != database.logged_counts
                if keyspace.long_bytes:
                    effects = list(dict(effects).items())  # only the last change of each key
                writes.append(
                    PartitionWrite(database, effects, [counts] if has_new_counts else [])
                )
                keyspace.changes += len(effects)
                database.logged_counts = counts
                database.is_flushed = False
                database.batch = WriteBatch()
        keyspace.long_bytes = 0
        return writes
