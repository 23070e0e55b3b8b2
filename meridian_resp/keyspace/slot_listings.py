"""Keeps the key names of a crowded slot between the calls of SCAN (scanning.py).

Within a slot, SCAN returns keys in the order of their hashes, but storage has them by name. If
each call read the slot again, a scan of keys with one hash tag would take quadratic time.

A listing is not updated. That is correct for a scan that began before the listing: SCAN need not
return newer keys, and it looks up each name before it returns it. So a scan that enters a slot and
stops in it must drop the slot's listings. A new leader or primary must drop all listings, because
the scans that it continues began elsewhere. Any listing may be dropped at any time.
"""

import zlib
from collections import defaultdict
from collections.abc import Iterator
from typing import Final

HASH_END: Final = 1 << 32
#: If the names need more, a listing covers only a part of the hashes.
LISTING_BYTES_MAX = 16 << 20
IDLE_MS_MAX: Final = 60_000
_TOTAL_BYTES_MAX: Final = 32 << 20
_LISTINGS_MAX: Final = 32
#: There are 4096 buckets, so sorting one takes a fraction of a millisecond for a million keys.
_BUCKET_SHIFT: Final = 20
_LENGTH_BYTES: Final = 4


class SlotListing:
    """The names of a slot's keys with hashes from `start` up to but not including `end`.

    The names are packed into few objects, so freeing a listing causes no pause.
    """

    def __init__(self, index: int, keyspace_id: int, slot: int, start: int, now_ms: int) -> None:
        #: The number of the database, and its keyspace id.
        self.index, self.keyspace_id = index, keyspace_id
        self.slot = slot
        self.start, self.end = start, HASH_END
        self.used_at_ms = now_ms
        self.size_bytes = 0
        #: The records that were read to make it, and the lookups that found a name deleted.
        self.records_read = self.misses = 0
        self.is_complete = False
        self._buckets: defaultdict[int, bytearray] = defaultdict(bytearray)

    def add(self, key: bytes) -> None:
        """Adds a name if its hash is covered. Lowers `end` if the listing becomes too large."""
        order = zlib.crc32(key)
        if not self.start <= order < self.end:
            return
        self._buckets[order >> _BUCKET_SHIFT] += len(key).to_bytes(_LENGTH_BYTES) + key
        self.size_bytes += _LENGTH_BYTES + len(key)
        while self.size_bytes > LISTING_BYTES_MAX and len(self._buckets) > 1:
            self.end -= 1 << _BUCKET_SHIFT
            self.size_bytes -= len(self._buckets.pop(self.end >> _BUCKET_SHIFT, b""))

    def names(self, start: int) -> Iterator[tuple[int, bytes]]:
        """Yields (hash, name) in order, from the hash `start` on."""
        for number in range(start >> _BUCKET_SHIFT, self.end >> _BUCKET_SHIFT):
            if number in self._buckets:
                pairs = [(zlib.crc32(key), key) for key in _unpack(bytes(self._buckets[number]))]
                yield from sorted([pair for pair in pairs if pair[0] >= start])


class SlotListings:
    """The recently used listings of a node. A slot may have several, for different hashes."""

    def __init__(self) -> None:
        self.kept: list[SlotListing] = []
        #: The databases whose listings are dropped again when the next transaction ends.
        self.to_drop_again: set[int] = set()

    def find(self, index: int, keyspace_id: int, slot: int, bound: int) -> SlotListing | None:
        """Returns a complete listing that covers the hash `bound`."""
        for one in self.kept:
            is_same = (one.index, one.keyspace_id, one.slot) == (index, keyspace_id, slot)
            if is_same and one.is_complete and one.start <= bound < one.end:
                return one
        return None

    def discard(self, listing: SlotListing) -> None:
        self.kept = [one for one in self.kept if one is not listing]

    def drop_slot(self, index: int, slot: int) -> None:
        self.kept = [one for one in self.kept if (one.index, one.slot) != (index, slot)]

    def drop_database(self, index: int) -> None:
        self.kept = [one for one in self.kept if one.index != index]
        self.to_drop_again.add(index)

    def drop_again(self) -> None:
        """Drops the listings of `to_drop_again` at the end of a transaction or script.

        The transaction may have flushed or swapped a database, made a listing, and then written
        the old keys again. For other clients, those keys have existed all the time.
        """
        self.kept = [one for one in self.kept if one.index not in self.to_drop_again]
        self.to_drop_again.clear()

    def clear(self) -> None:
        """Must be called if deletions are undone, or a replica becomes a primary."""
        self.kept = []

    def trim(self, now_ms: int) -> None:
        """Drops idle listings, and the least recently used ones above the limits."""
        newest_first = sorted(self.kept, key=lambda one: one.used_at_ms)[::-1]
        self.kept, size = [], 0
        for one in newest_first[:_LISTINGS_MAX]:
            size += one.size_bytes
            if abs(now_ms - one.used_at_ms) <= IDLE_MS_MAX and size <= _TOTAL_BYTES_MAX:
                self.kept.append(one)


def _unpack(packed: bytes) -> Iterator[bytes]:
    end = 0
    while end < len(packed):
        start = end + _LENGTH_BYTES
        end = start + int.from_bytes(packed[end:start])
        yield packed[start:end]
