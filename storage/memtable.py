"""The memtable: the newest records in memory, sorted only on demand.

There is one dict per first key byte (64 for slots, one for system records), so that no dict is so
large that rehashing or freeing it blocks the node: with two million keys, a shard has 31,000. A
put is one dict store (0.04 us). For scans and flushes, each shard has a sorted list of its keys,
which is updated on demand. Since dicts keep insertion order, the new keys are the last ones of the
dict, and `list.sort` merges them as one run (0.6 us per key in total; an insertion into a
SortedDict takes 1.5 us). For scans that run in slices, `sort_step` sorts a thousand keys at a
time, and the next scan only merges these runs.

Invariants: the sorted list and the runs of a shard together have the first keys of its dict, in
insertion order; each of them is sorted. Every key is in the shard of its first byte.

Memory use is estimated during writes, from the logged bytes and a constant per entry. This counts
overwritten records as well. Before a memtable is sealed because of its size, the estimate is
corrected with a sample of the records.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from itertools import islice
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Iterator, Sized


SHARDS = 256
SYSTEM_SHARD = 255  # no data key begins with this byte
# Two bytes objects, with 33 bytes of overhead each, and a dict entry at a load of 2/3.
ENTRY_BYTES = 170
_INSORT_MAX = 32
_RUN_KEYS = 1000
_SCAN_KEYS = 128
_STEP_RECORDS = 64
# Approximate size of the sample: records from both ends of all shards.
_SAMPLE_RECORDS = 256


class Memtable:
    """The records of one WAL segment, the newest one of each key.

    Attributes:
        shards: dict per first key byte. The store reads and writes them directly.
        estimated_bytes: memory use; usually too high, more exact after `reestimate`.
        logged_bytes: size of all batches in the log, including overwritten records.
        puts: number of records stored, including overwritten ones.
    """

    __slots__ = (
        "_runs", "_sorted", "estimated_bytes", "logged_bytes", "puts", "shards",
    )  # fmt: skip

    def __init__(self) -> None:
        self.shards: list[dict[bytes, bytes]] = [{} for _ in range(SHARDS)]
        self.estimated_bytes = 0
        self.logged_bytes = 0
        self.puts = 0
        self._sorted: list[list[bytes]] = [[] for _ in range(SHARDS)]
        self._runs: dict[int, list[list[bytes]]] = {}

    def apply(self, entries: list[tuple[bytes, bytes]]) -> None:
        """Stores records in order."""
        shards = self.shards
        for key, record in entries:
            shards[key[0]][key] = record
        self.puts += len(entries)

    def apply_logged(self, entries: list[tuple[bytes, bytes]], length: int) -> None:
        """Stores records that take `length` bytes in the log; `Store.apply` does the same."""
        self.apply(entries)
        self.logged_bytes += length
        self.estimated_bytes += length + ENTRY_BYTES * len(entries)

    def merge(self, newer: Memtable) -> None:
        """Adds the records of a newer memtable."""
        for shard, records in zip(self.shards, newer.shards, strict=True):
            shard.update(records)
        self.puts += newer.puts
        self.logged_bytes += newer.logged_bytes
        self.estimated_bytes += newer.estimated_bytes

    def get(self, key: bytes) -> bytes | None:
        return self.shards[key[0]].get(key)

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yields (key, record) of `[start, end)` in order.

        Writes may happen during the scan. It yields all keys that exist when their shard is
        reached, and possibly newer ones, each with its current record.
        """
        if start >= end:
            return
        first = start[0] if start else 0
        last = end[0] if end else 0
        for number in range(first, last + 1):
            shard = self.shards[number]
            if not shard:
                continue
            keys = self.sorted_keys(number)
            low = bisect_left(keys, start) if number == first else 0
            # In parts, because most scans end soon: copying thousands of keys and freeing them
            # takes up to 1 ms. New keys may have shifted the list between two parts, so the
            # position is searched again.
            while part := keys[low : low + _SCAN_KEYS]:
                for key in part:
                    if key >= end:
                        return
                    yield key, shard[key]
                keys = self._sorted[number]
                low = bisect_right(keys, part[-1])

    def sorted_keys(self, number: int) -> list[bytes]:
        """Returns the sorted keys of a shard. The caller must not change the list."""
        shard = self.shards[number]
        keys = self._sorted[number]
        runs = self._runs.pop(number, ())
        for run in runs:
            keys += run
        missing = len(shard) - len(keys)
        if missing or runs:
            newest = islice(reversed(shard), missing)
            if not runs and missing <= _INSORT_MAX and keys:
                for key in newest:
                    insort(keys, key)
            else:
                # A single sort is faster than dividing the keys first: 4.5 instead of 6 ms for
                # 9,000 keys.
                keys.extend(newest)
                keys.sort()
        return keys

    def sort_step(self, number: int) -> bool:
        """Sorts a thousand keys of a shard for a later scan; returns False if few are unsorted."""
        shard = self.shards[number]
        runs = self._runs.get(number, [])
        missing = len(shard) - len(self._sorted[number]) - sum(map(len, runs))
        if missing <= _RUN_KEYS:
            return False
        newest = list(islice(reversed(shard), missing))
        self._runs.setdefault(number, []).append(sorted(newest[-_RUN_KEYS:]))
        return True

    def count(self) -> int:
        """Returns the number of records."""
        return sum(map(len, self.shards))

    def lengths(self) -> Iterator[tuple[int, int, int]]:
        """Yields (records, total bytes of keys and records, longest record) for a few records at a
        time.

        A step takes 0.02 ms, mostly cache misses. The memtable must not change in the meantime.
        """
        for shard in filter(None, self.shards):
            keys, records = iter(shard), iter(shard.values())
            while sizes := list(map(len, islice(records, _STEP_RECORDS))):
                key_bytes = sum(map(len, islice(keys, _STEP_RECORDS)))
                yield len(sizes), key_bytes + sum(sizes), max(sizes)

    def reestimate(self) -> None:
        """Improves the memory estimate with a sample (0.3 ms for any number of records).

        The sample has records from both ends of each shard, that is the oldest and newest keys.
        Their mean length is used, or that of all puts if it is higher. The result is too low only
        if there are a few long records in between, and then by at most the size of a log segment.
        """
        shards = [shard for shard in self.shards if shard]
        most = max(1, _SAMPLE_RECORDS // (2 * len(shards) or 1))
        content = count = 0
        for shard in shards:
            lengths: list[int] = []
            for view in (shard, shard.values()):
                lengths += map(len, islice(view, most))
                lengths += map(len, islice(reversed(view), most))
            content += sum(lengths) * len(shard) * 2 // len(lengths)
            count += len(shard)
        if self.puts:
            content = max(content, self.logged_bytes * count // self.puts)
        self.estimated_bytes = content + ENTRY_BYTES * count

    def recount(self) -> None:
        """Computes the memory use of all records (0.1 to 0.3 us per record, without pauses)."""
        self.estimated_bytes = sum(
            [content + ENTRY_BYTES * count for count, content, _ in self.lengths()]
        )

    def parts(self) -> list[object]:
        """Returns the large inner objects, so that the caller can free them a few at a time.

        Freeing a million records at once takes 54 ms. Drop the memtable first, then these parts
        one by one. Views that still read a part keep it alive.
        """
        parts: tuple[Sized, ...] = (*self.shards, *self._sorted, *self._runs.values())
        return [part for part in parts if part]

    def check_invariants(self) -> None:
        """Verifies the invariants of the module's docstring; for tests."""
        for number, shard in enumerate(self.shards):
            keys = self._sorted[number]
            order = iter(shard)
            for run in (keys, *self._runs.get(number, ())):
                assert run == sorted(set(run)), number
                assert set(islice(order, len(run))) == set(run), number
            assert all(key[0] == number for key in shard), number
