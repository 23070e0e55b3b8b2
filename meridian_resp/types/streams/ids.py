"""The ids of stream entries, and sequences that are sorted by them.

The id `milliseconds-sequence` is one integer of 128 bits, so the next id is `id + 1`. Ids are
never keys of a set or dict: a client can choose integers that all have the same hash.
"""

import re
import struct
from collections.abc import Iterator
from itertools import groupby
from typing import Final

from sortedcontainers import SortedList

from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import bulk

ID_BYTES: Final = 16
ID_MAX: Final = 2**128 - 1
PART_MAX: Final = 2**64 - 1
INVALID_ID: Final = "ERR Invalid stream ID specified as stream command argument"

#: Removing an item takes about as long as copying this many to a new timeline.
_REMOVAL_COST: Final = 4
_TEXT_BYTES_MAX: Final = 127
_TEXT: Final = re.compile(rb"\s*\+?([0-9]+)(?:-\s*\+?([0-9]+))?")
_ENDS: Final = {b"-": 0, b"+": ID_MAX}
_parts = struct.Struct(">QQ").unpack_from


def parse_id(text: bytes, default_sequence: int = 0) -> int | None:
    """Parses `milliseconds[-sequence]`; returns None if it is not an id."""
    found = _TEXT.fullmatch(text) if len(text) <= _TEXT_BYTES_MAX else None
    if found is None:
        return None
    milliseconds, sequence = int(found[1]), int(found[2] or default_sequence)
    return milliseconds << 64 | sequence if max(milliseconds, sequence) <= PART_MAX else None


def id_argument(text: bytes, default_sequence: int = 0) -> int:
    """Like `parse_id`, but raises CommandError."""
    parsed = parse_id(text, default_sequence)
    if parsed is None:
        raise CommandError(INVALID_ID)
    return parsed


def distinct_id_arguments(texts: list[bytes]) -> list[int]:
    """Returns the ids in ascending order, each once. Raises CommandError."""
    return [one for one, _ in groupby(sorted(map(id_argument, texts)))]


def bound_argument(text: bytes, default_sequence: int = 0) -> int:
    """Like `id_argument`, but also accepts `-` and `+` for the lowest and the highest id."""
    return _ENDS[text] if text in _ENDS else id_argument(text, default_sequence)


def start_argument(text: bytes) -> int:
    """Returns the first id of a range. `(` excludes the given one. Raises CommandError."""
    start = id_argument(text[1:]) + 1 if text[:1] == b"(" else bound_argument(text)
    if start > ID_MAX:
        raise CommandError("ERR invalid start ID for the interval")
    return start


def end_argument(text: bytes) -> int:
    """Returns the last id of a range. `(` excludes the given one. Raises CommandError."""
    is_excluded = text[:1] == b"("
    end = id_argument(text[1:], PART_MAX) - 1 if is_excluded else bound_argument(text, PART_MAX)
    if end < 0:
        raise CommandError("ERR invalid end ID for the interval")
    return end


def format_id(entry_id: int) -> bytes:
    return b"%d-%d" % (entry_id >> 64, entry_id & PART_MAX)


def id_reply(entry_id: int) -> bytes:
    return bulk(format_id(entry_id))


def id_of(item: bytes) -> int:
    """Returns the id of an item of a `Timeline`."""
    return int.from_bytes(item[:ID_BYTES])


def item_id_reply(item: bytes) -> bytes:
    return bulk(b"%d-%d" % _parts(item))


class Timeline:
    """Items in the order of their ids. An item is the 16 bytes of its id, then any data.

    Each item is one bytes object, so the garbage collector has nothing to visit. Finding, adding
    and removing an item take O(log N).
    """

    __slots__ = ("_items",)

    def __init__(self) -> None:
        self._items: SortedList[bytes] = SortedList()

    def __len__(self) -> int:
        return len(self._items)

    def __iter__(self) -> Iterator[bytes]:
        yield from self._items

    @property
    def first_id(self) -> int:
        """0 if there are no items."""
        return id_of(self._items[0]) if self._items else 0

    #: A lower bound of the ids. It differs for entries on disk.
    lowest_id = first_id

    @property
    def last_id(self) -> int:
        """0 if there are no items."""
        return id_of(self._items[-1]) if self._items else 0

    def has_above(self, entry_id: int) -> bool:
        return bool(self._items) and id_of(self._items[-1]) > entry_id

    def get(self, entry_id: int) -> bytes | None:
        prefix = entry_id.to_bytes(ID_BYTES)
        item = next(self._items.irange(prefix), b"")
        return item if item.startswith(prefix) else None

    def peek(self, entry_id: int) -> bytes | None:
        """Like `get`, for an item that the command does not remove; see `StoredEntries.peek`."""
        return self.get(entry_id)

    def count_below(self, entry_id: int, limit: int = 0) -> int:
        """Counting may stop at a positive `limit`, which saves time for entries on disk."""
        if entry_id > ID_MAX:
            return len(self._items)
        return int(self._items.bisect_left(entry_id.to_bytes(ID_BYTES)))

    def between(
        self, start: int, end: int = ID_MAX, limit: int = 0, *, backwards: bool = False
    ) -> tuple[int, Iterator[bytes]]:
        """Returns the number of items from `start` to `end`, inclusive, and the items.

        A positive `limit` keeps only the first items, or the last ones if `backwards`.
        """
        low, high = self.count_below(start), self.count_below(end + 1)
        if 0 < limit < high - low:
            low, high = (high - limit, high) if backwards else (low, low + limit)
        return max(high - low, 0), self._items.islice(low, high, reverse=backwards)

    def add(self, item: bytes) -> None:
        """Adds an item with an id that no other item has."""
        self._items.add(item)

    def remove(self, item: bytes) -> None:
        self._items.remove(item)

    def subtract(self, other: Timeline) -> None:
        """Removes the items of another timeline, which must all be in this one."""
        if len(other) * _REMOVAL_COST < len(self):
            for item in other:
                self.remove(item)
        else:
            removed = set(other)
            self._items = SortedList([item for item in self._items if item not in removed])

    def pop_first(self) -> bytes:
        item: bytes = self._items.pop(0)
        return item

    def pop_many(self, most: int) -> list[bytes]:
        """Removes and returns the first items."""
        return [self._items.pop(0) for _ in range(min(most, len(self._items)))]

    def freeing(self) -> Iterator[None]:
        """Drops one item in each step."""
        while self._items:
            self._items.pop()
            yield
