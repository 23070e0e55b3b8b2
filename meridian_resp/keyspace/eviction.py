"""Evicts cached values above the memory limit: an approximate LRU, in small steps.

The cache of a database has two generations per shard (database.py). A pointer moves over all
shards: it evicts the keys in `cold`, then `hot` becomes `cold`. The number of keys that a tick
evicts grows with the excess, up to a maximum. Without that maximum, a tick took 62 ms after the
limit was lowered. Evicting a whole shard at once took 7 ms with two million keys (2026-11).

Some commands need a collection as a whole. If one too large for the cache were evicted, each of
them would load it again. So a few oversized collections (above a quarter of the limit) are exempt
while they are in use. on_disk.py drops those that no such command uses.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.database import SHARD_MASK, SHARDS
from meridian_resp.keyspace.slices import is_long
from meridian_resp.keyspace.values import Entry, Live, live_bytes

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database, Place

#: Number of keys that a tick may evict (0.2 to 0.5 us each). It grows with the excess up to the
#: maximum. A tick may always evict as many bytes as it added. Otherwise the excess could
#: grow forever.
_EVICTIONS_MIN: Final = 1000
_EVICTIONS_MAX: Final = 4000
_EXCESS_BYTES_PER_EVICTION: Final = 1024
_OVERSIZED_MAX: Final = 4
#: Up to this size, the part of a collection on disk is quick to read again.
_PART_BYTES_MAX: Final = 1 << 20


class Eviction:
    """Keeps the caches of databases within a limit.

    Args:
        find_pinned: returns the keys that stay cached, such as those that commands wait for.
        discard: frees a collection.
    """

    def __init__(
        self,
        databases: Sequence[Database],
        find_pinned: Callable[[], Iterable[Place]],
        discard: Callable[[Live], None],
    ) -> None:
        self._databases = databases
        self._find_pinned = find_pinned
        self._discard = discard
        #: Oversized collections that are exempt from eviction, oldest first.
        self._oversized: dict[Place, None] = {}
        #: The last value that stayed because of `bytes_min`. It saves a search in every tick.
        self._too_large: Place | None = None
        self._at = 0
        #: Size of the caches after the last `trim`.
        self.trimmed_bytes = 0

    def trim(self, bytes_max: int, bytes_min: int) -> int:
        """Evicts a part of the values above the limit; returns the number of keys.

        Eviction stops at a value without which the caches would be smaller than `bytes_min`.

        Must be called between ticks, after the commit, because uncommitted values must stay
        cached.
        """
        total = sum([database.cache_bytes for database in self._databases])
        grown, self.trimmed_bytes = total - self.trimmed_bytes, total
        if total <= bytes_max or total - self._too_large_bytes() < bytes_min:
            return 0
        excess = total - bytes_max - self._exempt_bytes(bytes_max)
        if excess <= 0:
            return 0
        evicted = self._evict(excess, grown, bytes_max, total - bytes_min)
        self.trimmed_bytes = sum([database.cache_bytes for database in self._databases])
        return evicted

    def _too_large_bytes(self) -> int:
        if self._too_large is None:
            return 0
        database, key = self._too_large
        live = database.find_cached(key)
        return 0 if live is None else live_bytes(key, live)

    def _exempt_bytes(self, bytes_max: int) -> int:
        """Returns the size of the pinned and oversized values, which the limit does not count."""
        total = 0
        for place in {*self._oversized, *self._find_pinned()}:
            database, key = place
            shard = hash(key) & SHARD_MASK
            live = database.hot[shard].get(key) or database.cold[shard].get(key)
            if live is not None and _is_oversized(live, bytes_max):
                self._exempt(place)
            else:
                self._oversized.pop(place, None)
            if live is not None:
                total += live_bytes(key, live)
        return total

    def _exempt(self, place: Place) -> None:
        self._oversized[place] = None
        if len(self._oversized) > _OVERSIZED_MAX:
            del self._oversized[next(iter(self._oversized))]

    def _evict(self, excess: int, grown: int, bytes_max: int, spare: int) -> int:
        """Evicts at most `spare` bytes. `grown` bytes were added since the last call."""
        left = min(_EVICTIONS_MAX, _EVICTIONS_MIN + excess // _EXCESS_BYTES_PER_EVICTION)
        shards = SHARDS * len(self._databases)
        kept = set(self._find_pinned()) | {
            (database, key)
            for database, key in self._oversized
            if key in database.hot[hash(key) & SHARD_MASK]
        }
        total = 0
        end = self._at + 2 * shards
        while self._at < end:
            index, shard = divmod(self._at % shards, SHARDS)
            database = self._databases[index]
            if not database.cache_bytes:
                self._at += SHARDS - shard
                continue
            if not database.is_settled(shard):
                self._at += 1
                continue
            cold = database.cold[shard]
            size = evicted = 0
            while cold and size < excess and (evicted < left or size < grown):
                key, live = cold.popitem()
                weight = live_bytes(key, live)
                if size + weight > spare:
                    database.hot[shard][key] = live
                    self._too_large, excess = (database, key), 0
                    break
                if live.__class__ is Entry and live.kind:
                    place = database, key
                    is_exempt = place in kept or place in self._oversized
                    if not is_exempt and _is_oversized(live, bytes_max):
                        self._exempt(place)
                        kept.add(place)
                        excess -= weight
                    if place in kept:
                        database.hot[shard][key] = live
                        continue
                    self._discard(live)
                size += weight
                evicted += 1
            database.cache_bytes -= size
            total += evicted
            excess -= size
            grown -= size
            spare -= size
            left -= evicted
            if excess <= 0 or (left <= 0 and grown <= 0):
                break
            if database.hot[shard]:
                database.rotate(shard)
            self._at += 1
        self._at %= shards
        return total


def _is_oversized(live: Live, bytes_max: int) -> bool:
    if isinstance(live, bytes) or isinstance(live.value, bytes):
        return False
    if isinstance(live.value, Unloaded) and live.value.part is not None:
        # A stream with many pending entries.
        return live.value.memory_bytes() > max(bytes_max // 4, _PART_BYTES_MAX)
    value = live.value.value if isinstance(live.value, Unloaded) else live.value
    if value is None or 4 * value.memory_bytes() <= bytes_max:
        return False
    return is_long(len(value), value.content_bytes)
