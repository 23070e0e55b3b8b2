"""A store in memory: what the keyspace needs of the storage engine, and commits that can fail.

It keeps the newest record per storage key, tombstones included, and remembers every committed
batch, so that a test can open a second keyspace on it as after a restart.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import TYPE_CHECKING

from storage.errors import DiskFullError
from storage.keys import owner_of

if TYPE_CHECKING:
    from storage import WriteBatch


class MemoryStore:
    """Records by storage key; `is_full` makes every commit fail without effect."""

    def __init__(self) -> None:
        self.records: dict[bytes, bytes] = {}
        #: The keys in order, made by the first scan after one was added.
        self._sorted: list[bytes] | None = None
        self.is_full = False
        #: Entries of every successful commit, in order.
        self.batches: list[list[tuple[bytes, bytes]]] = []
        self.appended_bytes = 0
        #: Calls of `get`, to see what the cache saves.
        self.reads = 0

    def get(self, key: bytes) -> bytes | None:
        """Newest committed record."""
        self.reads += 1
        return self.records.get(key)

    def scan(
        self, start: bytes, end: bytes, batch: WriteBatch | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        """Newest record of each key in [start, end) in order, including the uncommitted batch."""
        if self._sorted is None or len(self._sorted) != len(self.records):
            self._sorted = sorted(self.records)
        first, last = bisect_left(self._sorted, start), bisect_left(self._sorted, end)
        if batch is None or not batch.entries:
            records = self.records
            return ((key, records[key]) for key in self._sorted[first:last])
        newest = {key: self.records[key] for key in self._sorted[first:last]}
        newest.update({key: record for key, record in batch.entries if start <= key < end})
        return iter([(key, newest[key]) for key in sorted(newest)])

    def scan_keys(
        self, start: bytes, end: bytes, batch: WriteBatch | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        return (entry for entry in self.scan(start, end, batch) if not owner_of(entry[0]))

    def prepare_scan(self, start: bytes) -> bool:
        del start
        return False

    def commit(self, batch: WriteBatch) -> int:
        """Apply a batch. Raises DiskFullError, nothing done, while `is_full`."""
        if self.is_full:
            raise DiskFullError("the disk is full")
        self.records.update(batch.entries)
        self.batches.append(list(batch.entries))
        self.appended_bytes += sum([len(key) + len(record) for key, record in batch.entries])
        return self.appended_bytes
