"""Random access and cursors for the keys of a large dictionary, in O(1) or O(log n).

A dictionary has no positions. So a list of its keys is created on demand and kept with the value.
The collection reports each key that is added or removed.
"""

import gc
import random
import zlib
from bisect import bisect_left
from collections.abc import Collection, Generator, Mapping
from itertools import islice
from typing import Final

from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.stored_dict import StoredDict

#: Up to this size, iterating to a random position is faster than keeping a list.
WALK_MAX: Final = 1000
#: Target size of a scan bucket. Buckets may grow to eight times this size.
BUCKET_KEYS: Final = 32
#: Keys that are put into buckets in one slice.
FILLED_AT_ONCE: Final = 2000
_VISITED_KEYS_MAX: Final = 100_000


def has_holes(count: int, slots: int) -> bool:
    """Returns whether a dictionary has become sparse enough to be worth copying.

    Each removed key leaves a hole that every iteration must pass.
    """
    return 8 * count + WALK_MAX < slots


def _list_of(keys: Collection[bytes]) -> list[bytes]:
    """Returns the keys as a list.

    A long list is hidden from the garbage collector with `gc.freeze`, because traversing it would
    take 55 ms per million keys.
    """
    if len(keys) <= _VISITED_KEYS_MAX:
        return list(keys)
    # `gc.freeze` affects all objects, so collect young garbage first. Freezing old objects is
    # harmless, because the server never collects the oldest generation.
    gc.collect(1)
    listed = list(keys)
    gc.freeze()
    return listed


class ElementAccess:
    """Random keys of a dictionary, and scans of it.

    The owner of the dictionary reports changes with `added` and `removed`.
    """

    __slots__ = ("_buckets", "_draw", "keys")

    def __init__(self, keys: Mapping[bytes, object]) -> None:
        self.keys = keys
        #: Created on demand.
        self._draw: RandomDraw | None = None
        self._buckets: ScanBuckets | None = None

    def added(self, key: bytes) -> None:
        """Must be called when the dictionary has a new key."""
        if self._draw is not None:
            self._draw.add(key)
        if self._buckets is not None:
            self._buckets.add(key)

    def removed(self, key: bytes) -> None:
        """Must be called when a key was removed from the dictionary."""
        if self._draw is not None and not self._draw.remove(key):
            self._draw = None
        if self._buckets is not None:
            self._buckets.remove(key)

    def draw(self, rng: random.Random) -> bytes:
        """Returns a random key. The dictionary must not be empty."""
        count = len(self.keys)
        if count <= WALK_MAX:
            return next(islice(self.keys, int(rng.random() * count), None))
        if self._draw is None:
            self._draw = RandomDraw(self.keys)
        return self._draw.draw(rng)

    def sample(self, rng: random.Random, count: int) -> list[bytes]:
        """Returns `count` different keys, or all if there are fewer."""
        keys = self.keys
        if count >= len(keys):
            return list(keys)
        if 3 * count > len(keys):
            return rng.sample(list(keys), count)
        drawn: dict[bytes, None] = {}
        while len(drawn) < count:
            drawn[self.draw(rng)] = None
        return list(drawn)

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Returns the next cursor, 0 at the end, and about `count` keys."""
        if isinstance(self.keys, StoredDict):
            return self.keys.scan(cursor, count)
        buckets = self._buckets
        if buckets is None or buckets.is_crowded(len(self.keys)):
            buckets = self._buckets = ScanBuckets(self.keys)
        if not buckets.is_complete:
            if len(self.keys) >= FILLED_AT_ONCE:
                raise NotInMemory(buckets.fill())
            for _ in buckets.fill():
                pass
        cursor, taken = buckets.take(cursor, count)
        return cursor, [key for key in taken if key in self.keys]

    def free(self, count: int) -> bool:
        """Frees about `count` references to deleted keys; returns whether more are left."""
        return any(one is not None and one.free(count) for one in (self._draw, self._buckets))


class RandomDraw:
    """Returns random keys with equal probability.

    Removed keys stay in the list and are skipped. Invariant: `_keys` has every key of the
    dictionary once, and also the keys in `_removed`.
    """

    __slots__ = ("_keys", "_removed")

    def __init__(self, keys: Collection[bytes]) -> None:
        self._keys = _list_of(keys)
        self._removed: set[bytes] = set()

    def add(self, key: bytes) -> None:
        if key in self._removed:
            self._removed.discard(key)
        else:
            self._keys.append(key)

    def remove(self, key: bytes) -> bool:
        """Returns False if so many keys were removed that the list should be dropped."""
        self._removed.add(key)
        return 2 * len(self._removed) <= len(self._keys)

    def draw(self, rng: random.Random) -> bytes:
        """Returns a random key. The dictionary must not be empty."""
        while True:
            key = self._keys[int(rng.random() * len(self._keys))]
            if key not in self._removed:
                return key

    def free(self, count: int) -> bool:
        del self._keys[-count:]
        return bool(self._keys)


class ScanBuckets:
    """Keys in the order of their CRC-32, which is the cursor of HSCAN, SSCAN and ZSCAN.

    The cursor depends on the keys only. So a key that exists during a whole scan is returned, even
    if the value was dropped from memory in between.

    The first bits of the CRC select a bucket. A bucket is sorted when it is read. Until `fill`
    ends, buckets may contain duplicates and removed keys.
    """

    __slots__ = ("_buckets", "_pending", "_shift", "is_complete")

    def __init__(self, keys: Collection[bytes]) -> None:
        bits = (len(keys) // BUCKET_KEYS).bit_length()
        self._shift = 32 - bits
        self._buckets: list[list[bytes]] = [[] for _ in range(1 << bits)]
        self._pending = iter(_list_of(keys))
        self.is_complete = False

    def fill(self) -> Generator[None]:
        """Distributes all keys to their buckets, in slices. Commands may share the work."""
        while not self.is_complete:
            part = list(islice(self._pending, FILLED_AT_ONCE))
            for key in part:
                self.add(key)
            self.is_complete = len(part) < FILLED_AT_ONCE
            yield

    def is_crowded(self, count: int) -> bool:
        """Returns whether `count` keys need more buckets."""
        return count > 8 * BUCKET_KEYS * len(self._buckets)

    def add(self, key: bytes) -> None:
        """Must be called when the dictionary has a new key."""
        self._buckets[zlib.crc32(key) >> self._shift].append(key)

    def remove(self, key: bytes) -> None:
        """Must be called when a key was removed from the dictionary."""
        bucket = self._buckets[zlib.crc32(key) >> self._shift]
        if key in bucket:
            bucket.remove(key)

    def free(self, count: int) -> bool:
        del self._buckets[-count // BUCKET_KEYS :]
        # End `fill`, which a waiting command may still be running.
        self.is_complete = True
        return bool(self._buckets)

    def take(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """The next cursor, 0 at the end, and about `count` keys.

        Keys with the same CRC are returned together.
        """
        taken: list[bytes] = []
        for index in range(cursor >> self._shift, len(self._buckets)):
            if len(taken) >= count:
                return index << self._shift, taken
            keys = sorted(set(self._buckets[index]), key=zlib.crc32)
            start = bisect_left(keys, cursor, key=zlib.crc32)
            end = start + count - len(taken)
            if end < len(keys):
                cursor = zlib.crc32(keys[end - 1]) + 1
                end = bisect_left(keys, cursor, end, key=zlib.crc32)
                return cursor, taken + keys[start:end]
            taken += keys[start:]
        return 0, taken
