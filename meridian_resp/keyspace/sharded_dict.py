"""A dictionary that grows without long pauses, for the elements of a huge collection.

A `dict` rehashes all its keys when it grows, which takes 40 ms at 700,000 keys. So a large one
gets no more keys, and further keys go to small shards. An access then takes about 0.3 us longer.

The CRC-32 of a key selects its shard. Storage has the same order, so loading fills one shard after
the other, and the elements of a shard are neighbours in memory.
"""

from collections.abc import ItemsView, Iterator, MutableMapping, ValuesView
from itertools import chain
from typing import overload
from zlib import crc32

#: A collection with more keys switches to a `ShardedDict`. Up to this size, the slowest rehash of
#: a `dict` takes 5 ms (at 87,000 keys).
PLAIN_KEYS_MAX = 150_000


class ShardedDict[V](MutableMapping[bytes, V]):
    """Takes over the dictionary `first`, in constant time. Each key is in one of `parts`."""

    __slots__ = ("_count", "_first", "parts")

    def __init__(self, first: dict[bytes, V]) -> None:
        self._first = first
        self._count = len(first)
        self.parts: list[dict[bytes, V]] = [*[{} for _ in range(256)], first]

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self.parts)

    def __contains__(self, key: object) -> bool:
        return key in self._first or (
            isinstance(key, bytes) and key in self.parts[crc32(key) >> 24]
        )

    def __getitem__(self, key: bytes) -> V:
        return (self._first if key in self._first else self.parts[crc32(key) >> 24])[key]

    @overload
    def get(self, key: bytes, /) -> V | None: ...
    @overload
    def get[T](self, key: bytes, default: V | T, /) -> V | T: ...
    def get(self, key: bytes, default: object = None, /) -> object:
        part = self._first if key in self._first else self.parts[crc32(key) >> 24]
        return part.get(key, default)

    def __setitem__(self, key: bytes, value: V) -> None:
        part = self._first if key in self._first else self.parts[crc32(key) >> 24]
        if key not in part:
            self._count += 1
        part[key] = value

    def __delitem__(self, key: bytes) -> None:
        del (self._first if key in self._first else self.parts[crc32(key) >> 24])[key]
        self._count -= 1

    def values(self) -> ValuesView[V]:
        return _Values(self)

    def items(self) -> ItemsView[bytes, V]:
        return _Items(self)

    def copy(self) -> ShardedDict[V]:
        made = ShardedDict(self._first.copy())
        made.parts[:-1] = [part.copy() for part in self.parts[:-1]]
        made._count = self._count
        return made


type AnyDict[V] = dict[bytes, V] | ShardedDict[V]


def plain[V](items: AnyDict[V]) -> dict[bytes, V]:
    """Returns the items as a `dict`, which must not be changed."""
    return items if isinstance(items, dict) else dict(items.items())


def parts_of[V](items: AnyDict[V]) -> list[dict[bytes, V]]:
    return [items] if isinstance(items, dict) else items.parts


def free_items[V](items: AnyDict[V], count: int) -> bool:
    """Frees up to `count` items of a deleted value; returns whether more may be left."""
    for part in filter(None, parts_of(items)):
        if len(part) > count:
            for _ in range(count):
                part.popitem()
            return True
        count -= len(part)
        part.clear()
    return False


# The inherited views would look up each key.
class _Values[V](ValuesView[V]):
    _mapping: ShardedDict[V]

    def __iter__(self) -> Iterator[V]:
        return chain.from_iterable(part.values() for part in self._mapping.parts)


class _Items[V](ItemsView[bytes, V]):
    _mapping: ShardedDict[V]

    def __iter__(self) -> Iterator[tuple[bytes, V]]:
        return chain.from_iterable(part.items() for part in self._mapping.parts)
