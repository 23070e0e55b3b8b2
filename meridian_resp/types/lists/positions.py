"""The positions of a list's elements, which order their records in storage.

Positions rise from head to tail and leave gaps. So LREM deletes one record, and LINSERT usually
writes one. When a gap is used up, the nearest elements are spread out.
"""

from collections import deque
from itertools import islice
from typing import Final

from meridian_resp.keyspace.value_records import LIST_ELEMENT

#: A position is the element's key suffix read as an integer: the kind byte, then 96 bits.
POSITION_BYTES: Final = 13
#: The gap between the positions of pushed elements. There is room for 2^63 pushes in each
#: direction.
STRIDE: Final = 1 << 32
_FIRST: Final = LIST_ELEMENT << 96 | 1 << 95


def initial_positions(count: int) -> range:
    return range(_FIRST, _FIRST + count * STRIDE, STRIDE)


def make_room(positions: deque[int], index: int, count: int) -> tuple[int, range]:
    """Finds positions for `count` elements that are inserted before an index.

    Returns the index of the first element that gets a new position, and the positions from there
    on. If there are more than `count`, they include neighbours that must move.
    """
    if not positions:
        return 0, initial_positions(count)
    reach = 0
    while True:
        start, stop = index - reach, index + reach
        if start <= 0:
            end = positions[index]
            return 0, range(end - (index + count) * STRIDE, end, STRIDE)
        if stop >= len(positions):
            first = positions[index - 1] + STRIDE
            return index, range(first, first + (len(positions) - index + count) * STRIDE, STRIDE)
        low, total = positions[start - 1], stop - start + count
        gap = (positions[stop] - low) // (total + 1)
        # Require a wider gap when more elements move, so that large moves stay rare.
        if gap > reach:
            return start, range(low + gap, low + gap * (total + 1), gap)
        reach = 2 * reach or 8


def replace(positions: deque[int], index: int, count: int, new: range) -> list[int]:
    """Replaces `count` positions from an index on by others; returns the old ones."""
    positions.rotate(-index)
    old = list(islice(positions, count))
    for _ in old:
        positions.popleft()
    positions.extendleft(reversed(new))
    positions.rotate(index)
    return old
