"""The tracking table: for each key, the clients of this node that may have cached it.

As in Redis, it has only the names of keys, whatever their database is. A client that stops
tracking stays in the table until the key changes, so that a disconnect costs nothing.
"""

from collections.abc import Collection

from meridian_resp.keyspace.database import SHARD_MASK, SHARDS

_Shard = dict[bytes, tuple[int, ...]]


class TrackingTable:
    """Client ids by key, in small dictionaries, so that growing and freeing cause no long pause.

    Attributes:
        key_count: number of keys.
        key_bytes: their total length.
        item_count: number of pairs of a key and a client.
        garbage: shards of a cleared table. The owner frees them one by one.
    """

    def __init__(self) -> None:
        self._shards: list[_Shard] = [{} for _ in range(SHARDS)]
        self._next_shard = 0
        self.key_count = self.key_bytes = self.item_count = 0
        self.garbage: list[_Shard] = []

    def add(self, key: bytes, client: int, tracking: Collection[int]) -> bool:
        """Returns False if the client was there already. `tracking` has all current clients."""
        shard = self._shards[hash(key) & SHARD_MASK]
        kept = readers = shard.get(key, ())
        if client in readers:
            return False
        if len(readers) > 2 * len(tracking):  # a key that never changes would collect old ids
            kept = tuple([one for one in readers if one in tracking])
        shard[key] = (*kept, client)
        if not readers:
            self.key_count += 1
            self.key_bytes += len(key)
        self.item_count += len(kept) + 1 - len(readers)
        return True

    def take(self, key: bytes) -> tuple[int, ...]:
        """Removes a key; returns its clients."""
        readers = self._shards[hash(key) & SHARD_MASK].pop(key, ())
        if readers:
            self.key_count -= 1
            self.key_bytes -= len(key)
            self.item_count -= len(readers)
        return readers

    def choose_old_key(self) -> bytes:
        """Returns the oldest key of the next shard. The table must not be empty."""
        while True:
            self._next_shard = (self._next_shard + 1) & SHARD_MASK
            for key in self._shards[self._next_shard]:
                return key

    def clear(self) -> None:
        if self.key_count:
            self.garbage += filter(None, self._shards)
            self._shards = [{} for _ in range(SHARDS)]
            self.key_count = self.key_bytes = self.item_count = 0
