"""An index of keys that expire soon, in buckets of 100 ms, with a size limit.

Each bucket has a list of (keyspace id, key). An item may be outdated, because the key was changed
or deleted, so the caller must look up the key. The index has the keys whose expiry was set since
the start, up to `ITEMS_MAX`. Other expired keys are found when they are read, by the slow sweep of
storage, and by compaction.
"""

from __future__ import annotations

import heapq
from typing import Final

#: Maximum number of items in the index. Each takes about 100 bytes.
ITEMS_MAX: Final = 2_000_000
BUCKET_MS: Final = 100


class ExpiryIndex:
    """Keys by expiry in Unix milliseconds."""

    def __init__(self, items_max: int = ITEMS_MAX) -> None:
        self._items_max = items_max
        self._buckets: dict[int, list[tuple[int, bytes]]] = {}
        self._order: list[int] = []
        self._size = 0
        self._has_overflowed = False

    def __len__(self) -> int:
        return self._size

    def add(self, expire_at_ms: int, keyspace_id: int, key: bytes) -> None:
        """Adds a key. It is ignored if the index is full."""
        if self._size >= self._items_max:
            self._has_overflowed = True
            return
        bucket = expire_at_ms // BUCKET_MS
        items = self._buckets.get(bucket)
        if items is None:
            items = self._buckets[bucket] = []
            heapq.heappush(self._order, bucket)
        items.append((keyspace_id, key))
        self._size += 1

    def take_overflowed(self) -> bool:
        """Returns whether keys were ignored since the last call and there is room again."""
        if not self._has_overflowed or self._size > self._items_max // 2:
            return False
        self._has_overflowed = False
        return True

    def ask_for_sweep(self) -> None:
        """Makes `take_overflowed` return True, because there are keys that were not added."""
        self._has_overflowed = True

    def has_due(self, now_ms: int) -> bool:
        """Returns whether `take_due` would return keys at this time."""
        return bool(self._order) and self._order[0] < now_ms // BUCKET_MS

    def take_first(self) -> tuple[int, int, bytes] | None:
        """Removes and returns a key of the first bucket, as (bucket, keyspace id, key)."""
        if not self._order:
            return None
        bucket = self._order[0]
        items = self._buckets[bucket]
        keyspace_id, key = items.pop()
        if not items:
            del self._buckets[heapq.heappop(self._order)]
        self._size -= 1
        return bucket, keyspace_id, key

    def take_due(self, now_ms: int, limit: int) -> list[tuple[int, bytes]]:
        """Removes and returns up to `limit` keys whose bucket has passed."""
        due: list[tuple[int, bytes]] = []
        while self._order and self._order[0] < now_ms // BUCKET_MS and len(due) < limit:
            items = self._buckets[self._order[0]]
            wanted = limit - len(due)
            due.extend(items[-wanted:])
            del items[-wanted:]
            if not items:
                del self._buckets[heapq.heappop(self._order)]
        self._size -= len(due)
        return due
