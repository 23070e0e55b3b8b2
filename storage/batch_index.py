"""Finds key ranges in a write batch that is still growing.

Most batches are never read, so a write only appends to a list. The first reads filter that list. A
script can alternate thousands of writes and reads, which would take quadratic time that way. So
every few reads, the new entries become a sorted run. Each run has more than twice the keys of the
next newer one, so there are O(log n) runs. Runs never change, so a scan does not see later writes.
"""

from bisect import bisect_left
from collections.abc import Iterator
from typing import Final

#: Sorting entries costs about as much as filtering them this many times.
_READS_PER_SORT: Final = 8


class BatchRun:
    """Records in the order of their keys. Takes ownership of `records`."""

    __slots__ = ("_keys", "records")

    def __init__(self, records: dict[bytes, bytes]) -> None:
        self.records = records
        self._keys = sorted(records)

    def get(self, key: bytes) -> bytes | None:
        return self.records.get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields (key, record) of `[start, end)` in order."""
        keys, records = self._keys, self.records
        for at in range(bisect_left(keys, start), bisect_left(keys, end)):
            yield keys[at], records[keys[at]]


class BatchIndex:
    """An index of (key, record) pairs. It is valid while `entries` is only appended to."""

    __slots__ = ("_entries", "_reads", "_runs", "_sorted_count")

    def __init__(self, entries: list[tuple[bytes, bytes]]) -> None:
        self._entries = entries
        #: The first `_sorted_count` entries, newest run first.
        self._runs: list[BatchRun] = []
        self._sorted_count = self._reads = 0

    def runs(self, start: bytes, end: bytes) -> list[BatchRun]:
        """See `WriteBatch.runs`."""
        unsorted, runs = self._entries[self._sorted_count :], self._runs
        if not unsorted:
            return runs.copy()
        self._reads += 1
        if self._reads % _READS_PER_SORT:
            records = {key: record for key, record in unsorted if start <= key < end}
            return [BatchRun(records), *runs]
        records, merged = dict(unsorted), 0
        while merged < len(runs) and len(runs[merged].records) <= 2 * len(records):
            records = runs[merged].records | records
            merged += 1
        runs[:merged] = [BatchRun(records)]
        self._sorted_count += len(unsorted)
        return runs.copy()
