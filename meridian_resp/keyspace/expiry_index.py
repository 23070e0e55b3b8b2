"""An index of keys that expire soon, in buckets of 100 ms, with a size limit.

Each bucket has a list of (keyspace id, key). An item may be outdated, because the key was changed
or deleted, so the caller must look up the key. A full index keeps the earliest items. It asks for
a sweep of storage when the first item that it has dropped is due, or earlier if it has room.
"""

from collections.abc import Callable, Generator
from typing import Final

from sortedcontainers import SortedList

#: Maximum number of items in the index. Each takes about 100 bytes.
ITEMS_MAX: Final = 2_000_000
BUCKET_MS: Final = 100
_PRUNED_PER_SLICE: Final = 50
#: Pruning compares an item with at most this many others. A larger set takes long to grow.
_COMPARED_MAX: Final = 50_000
#: Later than any bucket.
_NEVER: Final = 1 << 63


class ExpiryIndex:
    """Keys by expiry in Unix milliseconds."""

    def __init__(self, items_max: int = ITEMS_MAX) -> None:
        self._items_max = items_max
        self._buckets: dict[int, list[tuple[int, bytes]]] = {}
        self._order = SortedList()
        self._size = 0
        #: The earliest bucket that lacks items.
        self._first_incomplete = _NEVER
        self._taken: list[tuple[int, int, bytes]] = []
        #: Items that `prune` has kept in its current bucket, and that are still there.
        self._kept: set[tuple[int, bytes]] = set()

    def __len__(self) -> int:
        return self._size

    def add(self, expire_at_ms: int, keyspace_id: int, key: bytes) -> None:
        """Adds a key. If the index is full, the key that expires last is dropped."""
        bucket = expire_at_ms // BUCKET_MS
        if self._size >= self._items_max:
            last = self._order[-1]
            self._first_incomplete = min(self._first_incomplete, max(bucket, last))
            if bucket >= last:
                return
            self._take(last, 1)
        items = self._buckets.get(bucket)
        if items is None:
            items = self._buckets[bucket] = []
            self._order.add(bucket)
        items.append((keyspace_id, key))
        self._size += 1

    def needs_sweep(self, now_ms: int) -> bool:
        """Returns whether keys are missing that are due next, or for which there is room."""
        if self._first_incomplete < now_ms // BUCKET_MS and not self.has_due(now_ms):
            return True
        return self._first_incomplete != _NEVER and self._size <= self._items_max // 2

    def begin_sweep(self) -> int:
        """Returns a time. The caller must add again all keys that expire then or later."""
        first, self._first_incomplete = self._first_incomplete, _NEVER
        return first * BUCKET_MS

    def ask_for_sweep(self) -> None:
        """Notes that keys with unknown expiries are missing."""
        self._first_incomplete = 0

    def has_due(self, now_ms: int) -> bool:
        """Returns whether `take_due` would return keys at this time."""
        return bool(self._buckets) and self._order[0] < now_ms // BUCKET_MS

    def take_first(self) -> tuple[int, int, bytes] | None:
        """Removes and returns a key of the first bucket, as (bucket, keyspace id, key)."""
        if not self._buckets:
            return None
        bucket = self._order[0]
        self._taken.append((bucket, *self._take(bucket, 1)[0]))
        return self._taken[-1]

    def forget_taken(self) -> None:
        """Makes the calls of `take_first` so far final."""
        self._taken.clear()

    def restore_taken(self) -> None:
        """Undoes the calls of `take_first` since `forget_taken`."""
        while self._taken:
            bucket, keyspace_id, key = self._taken.pop()
            self.add(bucket * BUCKET_MS, keyspace_id, key)

    def take_due(self, now_ms: int, limit: int) -> list[tuple[int, bytes]]:
        """Removes and returns up to `limit` keys whose bucket has passed."""
        due: list[tuple[int, bytes]] = []
        while len(due) < limit and self.has_due(now_ms):
            due += self._take(self._order[0], limit - len(due))
        return due

    def prune(self, is_needed: Callable[[int, int, bytes], bool]) -> Generator[None]:
        """Removes outdated and repeated items. Only one call may be in progress.

        The index may change between the slices.

        Args:
            is_needed: takes the bucket, the keyspace id and the key of an item.
        """
        bucket, start = 0, 0
        while (position := self._order.bisect_left(bucket)) < len(self._order):
            if self._order[position] != bucket:
                bucket, start = self._order[position], 0
            if not start or len(self._kept) > _COMPARED_MAX:
                self._kept.clear()
            items = self._buckets[bucket]
            part = items[start : start + _PRUNED_PER_SLICE]
            new = [item for item in dict.fromkeys(part) if item not in self._kept]
            kept = [item for item in new if is_needed(bucket, *item)]
            self._kept.update(kept)
            items[start : start + len(part)] = kept
            self._size -= len(part) - len(kept)
            start += len(kept)
            if not items:
                del self._buckets[bucket]
                self._order.remove(bucket)
            if start >= len(items):
                bucket, start = bucket + 1, 0
            yield
        self._kept.clear()

    def _take(self, bucket: int, limit: int) -> list[tuple[int, bytes]]:
        items = self._buckets[bucket]
        taken = items[-limit:]
        del items[-limit:]
        if self._kept:
            self._kept.difference_update(taken)
        if not items:
            del self._buckets[bucket]
            self._order.remove(bucket)
        self._size -= len(taken)
        return taken
