"""Sorting the members of a large sorted set in slices of about a millisecond."""

import heapq
from collections.abc import Container, Iterable, Iterator, Mapping
from itertools import islice, repeat
from typing import Final

from sortedcontainers import SortedList

from meridian_resp.keyspace.sharded_dict import AnyDict, parts_of
from meridian_resp.types.sorted_sets.scores import order_key

#: Members in one slice.
SLICE_MEMBERS: Final = 1000
#: Merging takes several times as long per member.
_MERGED_MEMBERS: Final = 200
#: An object header and a dict slot.
_TOUCHED_MEMBER_BYTES: Final = 90


def in_order(scores: Mapping[bytes, float]) -> Iterator[list[bytes]]:
    """Yields the sorted order keys, one list per slice. Slices that only sort yield [].

    The scores must not change until the iteration ends.
    """
    return _sorted(order_key(score, member) for member, score in scores.items())


def _sorted(keys: Iterator[bytes]) -> Iterator[list[bytes]]:
    runs = []
    while run := sorted(islice(keys, SLICE_MEMBERS), reverse=True):
        # A run shrinks while it is merged. Freeing all runs at the end took 20 ms per million.
        runs.append(map(run.pop, repeat(-1, len(run))))
        yield []
    merged = heapq.merge(*runs)
    while part := list(islice(merged, _MERGED_MEMBERS)):
        yield part


def _untouched_keys(scores: AnyDict[float], touched: Container[bytes]) -> Iterator[bytes]:
    """Yields the order keys of all members, skipping those that are in `touched` by then."""
    for part in parts_of(scores):
        members = list(part)
        while members:
            member = members.pop()
            if member not in touched:
                yield order_key(part[member], member)


class OrderDraft:
    """The order of a large sorted set while it is built in slices. Scores may change meanwhile.

    Attributes:
        touched_bytes: estimated memory of the members that have changed since the build began.
    """

    __slots__ = ("_order", "_parts", "_touched", "touched_bytes")

    def __init__(self, scores: AnyDict[float]) -> None:
        #: The changed members with their original scores; None for new members.
        self._touched: dict[bytes, float | None] = {}
        self.touched_bytes = 0
        self._parts = _sorted(_untouched_keys(scores, self._touched))
        self._order: SortedList[bytes] = SortedList()

    def touch(self, members: Iterable[bytes], scores: Mapping[bytes, float]) -> None:
        """Must be called before these members change."""
        for member in members:
            if member not in self._touched:
                self._touched[member] = scores.get(member)
                self.touched_bytes += len(member) + _TOUCHED_MEMBER_BYTES

    def advance(self, scores: Mapping[bytes, float]) -> SortedList[bytes] | None:
        """Does a slice of the work. Returns the order of the scores when it is complete."""
        order = self._order
        for part in self._parts:
            order.update(part)
            return None
        for member, old in self._touched.items():
            new = scores.get(member)
            if old is not None:
                order.discard(order_key(old, member))
            if new is not None:
                order.add(order_key(new, member))
        return order
