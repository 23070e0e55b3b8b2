"""Sorting the members of a large sorted set in slices of about a millisecond."""

from __future__ import annotations

import heapq
from collections.abc import Iterator, Mapping
from itertools import islice
from typing import Final

from sortedcontainers import SortedList

from meridian_resp.types.sorted_sets.scores import order_key

#: Members in one slice.
SLICE_MEMBERS: Final = 1000
#: Merging takes several times as long per member.
_MERGED_MEMBERS: Final = 200


def in_order(scores: Mapping[bytes, float]) -> Iterator[list[bytes]]:
    """Yields the sorted order keys, one list per slice. The first lists are empty.

    The scores must not change until it is complete.
    """
    items, runs = iter(scores.items()), []
    while run := [order_key(score, member) for member, score in islice(items, SLICE_MEMBERS)]:
        run.sort()
        runs.append(run)
        yield []
    merged = heapq.merge(*runs)
    while part := list(islice(merged, _MERGED_MEMBERS)):
        yield part


class OrderDraft:
    """The order of a large sorted set while it is built, and while the scores change.

    Args:
        scores: the scores at the beginning.
    """

    __slots__ = ("_order", "_parts", "_scores", "touched")

    def __init__(self, scores: dict[bytes, float]) -> None:
        self._scores = scores.copy()
        self._parts = in_order(self._scores)
        self._order: SortedList[bytes] = SortedList()
        #: Members that have changed since.
        self.touched: dict[bytes, None] = {}

    def advance(self, scores: Mapping[bytes, float]) -> SortedList[bytes] | None:
        """Does a slice of the work. Returns the order of the scores when it is complete."""
        order = self._order
        for part in self._parts:
            order.update(part)
            return None
        for member in self.touched:
            old, new = self._scores.get(member), scores.get(member)
            if old is not None:
                order.remove(order_key(old, member))
            if new is not None:
                order.add(order_key(new, member))
        return order
