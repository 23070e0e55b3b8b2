"""The elements of a list that stays on disk; see keyspace/on_disk.py.

The list has three consecutive pieces: a head and a tail in memory, and the middle on disk. Reading
moves elements from the middle to an end, and `shrink` gives them back. Each element has a record,
wherever it is.
"""

from collections import deque
from collections.abc import Iterator
from itertools import islice
from typing import TYPE_CHECKING

from meridian_resp.keyspace import slices, stored_elements
from meridian_resp.keyspace.value_records import LIST_ELEMENT
from meridian_resp.types.lists.positions import POSITION_BYTES, STRIDE
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Summary
    from meridian_resp.keyspace.stored_elements import Numbered, StoredElements


class StoredEnds:
    """Stands for the `Quicklist` of a list, near its ends. Reads raise StorageError."""

    def __init__(self, stored: StoredElements, summary: Summary) -> None:
        if any(len(one) != POSITION_BYTES or one[0] != LIST_ELEMENT for one in summary.bounds):
            raise CorruptionError("", None, "a list has invalid bounds")
        self._stored = stored
        #: The tail and the head, so `is_left` is the index. The outermost element comes first.
        self._ends: tuple[deque[Numbered], deque[Numbered]] = deque(), deque()
        #: The number of elements in the middle, and inclusive bounds of their positions.
        self._middle = summary.count
        self._low = int.from_bytes(summary.bounds[0])
        self._high = int.from_bytes(summary.bounds[1]) - 1
        #: The size of the elements that were moved to the ends since `shrink`.
        self._kept_bytes = 0
        #: Where `_read_far` last began, as (index, position). A change of the list clears it.
        self._mark: tuple[int, int] | None = None

    def __len__(self) -> int:
        return len(self._ends[0]) + self._middle + len(self._ends[1])

    def __getitem__(self, index: int) -> bytes:
        return self.part(index, index + 1)[0]

    def outermost(self, is_left: bool) -> bytes:
        return self.reach(is_left, 2)[0][1]

    def part(self, start: int, stop: int) -> list[bytes]:
        """See `Quicklist.part`. Raises NotInMemory if the range is far from both ends."""
        length = len(self)
        stop = min(stop, length)
        if start >= stop:
            return []
        is_left = stop <= length - start
        near, far = (start, stop) if is_left else (length - stop, length - start)
        if far > stored_elements.RANGE_ELEMENTS_MAX:
            self._stored.load_whole()
        end = self._ends[is_left]
        while len(end) < near and self._kept_bytes <= slices.KEPT_BYTES_MAX:
            self.reach(is_left, min(near, len(end) + self._stored.slice_length))
        if near and len(end) <= far and self._middle and self._kept_bytes > slices.KEPT_BYTES_MAX:
            return self._read_far(start, stop)
        # With one more element, the position of the end is known after the range is popped. A
        # push then uses a position again, so no tombstones collect within the list.
        found = [element for _, element in islice(self.reach(is_left, far + 1), near, far)]
        return found if is_left else found[::-1]

    def between(self, start: int, stop: int) -> Iterator[bytes]:
        return iter(self.part(start, stop))

    def reach(self, is_left: bool, count: int) -> deque[Numbered]:
        """Returns an end after extending it to `count` elements, or to the whole list."""
        end, other = self._ends[is_left], self._ends[not is_left]
        if len(end) < count and self._middle:
            wanted = min(max(count - len(end), self._stored.read_ahead), self._middle)
            found, self._low, self._high = self._read(is_left, self._low, self._high, wanted)
            end += found
            self._middle -= wanted
            self._kept_bytes += sum([len(element) for _, element in found])
        while len(end) < count and other:
            end.append(other.pop())
        return end

    def _read_far(self, start: int, stop: int) -> list[bytes]:
        """Reads a range without keeping the elements before it. The middle must not be empty.

        It counts from the nearest known point: a position with `index` elements below it.
        """
        low, high = self.outermost_position(True), self.outermost_position(False)
        head = len(self._ends[True])
        known = [(head, self._low), (head + self._middle, self._high + 1), self._mark]
        index, position = min(filter(None, known), key=lambda point: abs(point[0] - start))
        while index != start:
            count = min(abs(start - index), self._stored.slice_length)
            if index < start:
                index, position = index + count, self._read(True, position, high, count)[1]
            else:
                index, position = index - count, self._read(False, low, position - 1, count)[2] + 1
        self._mark = index, position
        return [element for _, element in self._read(True, position, high, stop - start)[0]]

    def _read(
        self, is_left: bool, low: int, high: int, count: int
    ) -> tuple[list[Numbered], int, int]:
        """Returns the outermost elements within two bounds, and the bounds of the others."""
        if is_left:
            found = self._stored.read(low, high, POSITION_BYTES, count)
        else:
            found = self._stored.read_backwards(low, high, POSITION_BYTES, count, STRIDE)
        if len(found) < count:
            raise CorruptionError("", None, "elements of a list are missing")
        return (found, found[-1][0] + 1, high) if is_left else (found, low, found[-1][0] - 1)

    def outermost_position(self, is_left: bool) -> int:
        end, other = self._ends[is_left], self._ends[not is_left]
        if end:
            return end[0][0]
        if other and not self._middle:
            return other[-1][0]
        return self._low if is_left else self._high

    # --- changes, which read nothing ---

    def push(self, element: bytes, is_left: bool) -> int:
        """Returns the position of the element."""
        position = self.outermost_position(is_left) + (-STRIDE if is_left else STRIDE)
        self._ends[is_left].appendleft((position, element))
        self._mark = None
        return position

    def pop(self, is_left: bool) -> Numbered:
        """The element must have been read by this command."""
        self._mark = None
        return self.reach(is_left, 1).popleft()

    def shrink(self) -> None:
        self._kept_bytes = 0
        for is_left, end in enumerate(self._ends):
            while len(end) > self._stored.read_ahead + 1:
                position, _ = end.pop()
                if is_left or not self._middle:
                    self._low = position
                if not is_left or not self._middle:
                    self._high = position
                self._middle += 1
