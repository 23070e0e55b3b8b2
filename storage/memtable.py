"""The memtable: the newest records in memory, sorted only on demand.

There is one dict per first key byte (64 for slots, one for system records), so that no dict is so
large that rehashing or freeing it blocks the node: with two million keys, a shard has 31,000. A
put is one dict store (0.04 us). Keys are sorted when a scan needs them (key_order.py).

All elements of a collection belong to one shard. If they fill its dict, the dict becomes a
read-only layer, and a new one is started. A key may be in several layers; the newest counts.

Memory use is estimated during writes, from the logged bytes and a constant per entry. This counts
overwritten records as well. Before a memtable is sealed because of its size, the estimate is
corrected with a sample of the records.
"""

import weakref
from itertools import chain, islice
from typing import TYPE_CHECKING

from attrs import frozen

from storage.key_order import KeyOrder
from storage.keys import owner_of
from storage.read_view import merge_newest

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Sequence


SHARDS = 256
SYSTEM_SHARD = 255  # no data key begins with this byte
# Two bytes objects, with 33 bytes of overhead each, and a dict entry at a load of 2/3.
ENTRY_BYTES = 170
_GROUPING_PUTS = 2048
# A dict is rehashed at 43,690 keys in 2 ms, and at 87,381 keys in 5 ms.
_LAYER_RECORDS = 80_000
_FREED_RECORDS = 2000
_STEP_RECORDS = 64
# Approximate size of the sample: records from both ends of all shards.
_SAMPLE_RECORDS = 256


def shards_of(slots: Iterable[tuple[int, int]]) -> set[int]:
    """Returns the shards with the records of these ranges of slots."""
    return {n for first, last in slots for n in range(first >> 8, (last >> 8) + 1)}


@frozen
class Contents:
    """The sizes of the records in a sealed memtable. Overwritten records are not counted.

    Attributes:
        log_bytes: size of its records in the log, without batch headers.
        longest: length of the longest record.
        memory_bytes: estimated memory.
    """

    log_bytes: int
    longest: int
    memory_bytes: int


class Memtable:
    """The records of one WAL segment, the newest one of each key.

    Attributes:
        shards: the newest layer of each shard. The store writes them directly. Use `layers` to
            read all records.
        estimated_bytes: memory use; usually too high, more exact after `reestimate`.
        logged_bytes: size of all batches in the log, including overwritten records.
        puts: number of records stored, including overwritten ones.
        grouping_at: value of `puts` at which `group_elements` is due.
    """

    __slots__ = (
        "__weakref__", "_full", "_orders", "estimated_bytes", "grouping_at", "logged_bytes",
        "puts", "shards",
    )  # fmt: skip

    def __init__(self) -> None:
        self.shards: list[dict[bytes, bytes]] = [{} for _ in range(SHARDS)]
        self.estimated_bytes = 0
        self.logged_bytes = 0
        self.puts = 0
        self.grouping_at = _GROUPING_PUTS
        self._orders: dict[int, KeyOrder] = {}
        #: The read-only layers of each shard that has some, newest first.
        self._full: dict[int, list[KeyOrder]] = {}

    @property
    def table_bytes(self) -> int:
        """Estimated size of the table that a flush writes; usually too high."""
        return min(self.logged_bytes, self.estimated_bytes)

    def apply(self, entries: list[tuple[bytes, bytes]]) -> None:
        """Stores records in order."""
        shards = self.shards
        for key, record in entries:
            shards[key[0]][key] = record
        self.puts += len(entries)
        if self.puts > self.grouping_at:
            self.group_elements(entries)

    def group_elements(self, entries: Sequence[tuple[bytes, bytes]]) -> None:
        """Groups element keys by collection, in the shards where a sample of `entries` has some.

        Without this, the next scan would have to examine every element of a large collection.
        """
        self.grouping_at = self.puts + _GROUPING_PUTS
        for key, _ in entries[:: len(entries) // 32 + 1]:
            if owner_of(key):
                number = key[0]
                self._order(number).take_new()
                if len(self.shards[number]) > _LAYER_RECORDS:
                    self._full.setdefault(number, []).insert(0, self._orders.pop(number))
                    self.shards[number] = {}

    def layers(self, numbers: Iterable[int] = range(SHARDS)) -> Iterator[dict[bytes, bytes]]:
        """Yields the dicts with the records of some shards, for each shard the oldest first."""
        for number in numbers:
            if number in self._full:
                yield from [order.records for order in reversed(self._full[number])]
            if self.shards[number]:
                yield self.shards[number]

    def _orders_of(self, number: int) -> list[KeyOrder]:
        """Returns the layers of a shard that have records, newest first."""
        full = self._full.get(number, [])
        return [self._order(number), *full] if self.shards[number] else full

    def _order(self, number: int) -> KeyOrder:
        if number not in self._orders:
            self._orders[number] = KeyOrder(self.shards[number])
        return self._orders[number]

    def apply_logged(self, entries: list[tuple[bytes, bytes]], length: int) -> None:
        """Stores records that take `length` bytes in the log; `Store.apply` does the same."""
        self.apply(entries)
        self.logged_bytes += length
        self.estimated_bytes += length + ENTRY_BYTES * len(entries)

    def merge(self, newer: Memtable) -> None:
        """Adds the records of a newer memtable."""
        for number, shard in enumerate(self.shards):
            for layer in newer.layers([number]):
                shard.update(layer)
        self.puts += newer.puts
        self.logged_bytes += newer.logged_bytes
        self.estimated_bytes += newer.estimated_bytes

    def get(self, key: bytes) -> bytes | None:
        record = self.shards[key[0]].get(key)
        if record is None and self._full:
            for order in self._full.get(key[0], ()):
                if key in order.records:
                    return order.records[key]
        return record

    def scan(
        self, start: bytes, end: bytes, *, with_elements: bool = True
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields (key, record) of `[start, end)` in order.

        Writes may happen during the scan. It sees all writes that were made before it reached the
        key's shard, and may see later ones.
        """
        if start >= end:
            return
        first = start[0] if start else 0
        last = end[0] if end else 0
        for number in range(first, last + 1):
            if self.shards[number] or number in self._full:
                scans = [
                    order.scan(start, end, with_elements=with_elements)
                    for order in self._orders_of(number)
                ]
                yield from scans[0] if len(scans) == 1 else merge_newest(scans)

    def sort_step(self, number: int, prefix: bytes = b"") -> bool:
        """Prepares a later scan of a shard; see `KeyOrder.sort_step`."""
        return any(order.sort_step(prefix) for order in self._orders_of(number))

    def count(self) -> int:
        """Returns the number of records in all layers."""
        return sum(map(len, self.layers()))

    def lengths(self) -> Iterator[tuple[int, int, int]]:
        """Yields (count, total bytes, longest record) for a few records at a time.

        A step takes 0.02 ms, mostly cache misses. The memtable must not change in the meantime.
        """
        for shard in self.layers():
            keys, records = iter(shard), iter(shard.values())
            while sizes := list(map(len, islice(records, _STEP_RECORDS))):
                key_bytes = sum(map(len, islice(keys, _STEP_RECORDS)))
                yield len(sizes), key_bytes + sum(sizes), max(sizes)

    def reestimate(self) -> None:
        """Improves the memory estimate with a sample (0.3 ms for any number of records).

        The sample has records from both ends of each shard, that is the oldest and newest keys.
        The estimate uses the larger of two mean lengths: that of the sample, and that of all puts.
        It is too low only if the sample misses a few long records. The error is then at most the
        size of a log segment.
        """
        shards = list(self.layers())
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

    def free_slices(self) -> Iterator[None]:
        """Returns steps that free the records. Freeing a million at once takes 54 ms.

        The caller must drop its reference to the memtable before the first step. If a scan still
        refers to the memtable, the records are left intact.
        """
        orders = list(chain(self._orders.values(), *self._full.values()))
        return _free(weakref.ref(self), list(self.layers()), orders)


def _free(
    memtable: weakref.ref[Memtable], layers: list[dict[bytes, bytes]], orders: list[KeyOrder]
) -> Iterator[None]:
    while orders:
        orders.pop()
        yield
    while layers:
        layer = layers.pop()
        yield
        while len(layer) > 4 * _FREED_RECORDS and memtable() is None:
            for _ in range(_FREED_RECORDS):
                layer.popitem()
            yield
