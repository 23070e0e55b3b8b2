"""Levelling: bring every node's count between its bounds by moving single items along short paths.

This is a flow problem: an edge from a to b is an item that may move from a to b. A breadth-first
search starts at a node outside its bounds, and finds the nearest node that can take or give an
item. So direct moves are preferred to chains of moves. Everything is in order of ids and counts,
so the same input gives the same output.
"""

import math
from collections import deque
from collections.abc import Mapping
from fractions import Fraction
from typing import Protocol

from attrs import frozen

from cluster.identity import NodeId

SLACK = Fraction(1, 20)


@frozen
class Bounds:
    """The acceptable counts of a node: within 5 % of its share, or the nearest integers."""

    share: Fraction
    least: int
    most: int

    @staticmethod
    def around(share: Fraction) -> Bounds:
        """Returns the bounds of a share."""
        least = min(math.floor(share), math.ceil(share * (1 - SLACK)))
        most = max(math.ceil(share), math.floor(share * (1 + SLACK)))
        return Bounds(share, least, most)


class Holdings(Protocol):
    """The items of each node, and the allowed transfers."""

    def count(self, node: NodeId) -> int:
        """Returns how many items a node holds."""

    def item(self, giver: NodeId, taker: NodeId) -> int | None:
        """Returns the best item the giver may hand to the taker, None when there is none."""

    def hand_over(self, item: int, giver: NodeId, taker: NodeId) -> None:
        """Moves an item."""


def level(holdings: Holdings, bounds: Mapping[NodeId, Bounds]) -> None:
    """Moves items until every node is within its bounds, or no chain of moves helps."""
    for node in sorted(bounds):
        while holdings.count(node) > bounds[node].most and _shift(
            holdings, bounds, node, is_giver=True
        ):
            pass
    for node in sorted(bounds):
        while holdings.count(node) < bounds[node].least and _shift(
            holdings, bounds, node, is_giver=False
        ):
            pass


def _shift(
    holdings: Holdings, bounds: Mapping[NodeId, Bounds], start: NodeId, *, is_giver: bool
) -> bool:
    """Move one item from `start`, or to it, along the shortest path; False when there is none.

    The node at the other end must stay within its bounds. Nodes that the move brings towards their
    share are preferred.
    """

    def surplus(node: NodeId) -> Fraction:
        return holdings.count(node) - bounds[node].share

    def is_end(node: NodeId, *, is_strict: bool) -> bool:
        bound, share = bounds[node], bounds[node].share
        if is_giver:
            most = share if is_strict else Fraction(bound.most)
            return holdings.count(node) + 1 <= max(most, Fraction(bound.least))
        least = share if is_strict else Fraction(bound.least)
        return holdings.count(node) - 1 >= min(least, Fraction(bound.most))

    # Try nodes with the largest opposite imbalance first, so that the counts converge.
    order = sorted(bounds, key=lambda node: (surplus(node) * (1 if is_giver else -1), node))
    for is_strict in (True, False):
        parents: dict[NodeId, NodeId] = {}
        queue = deque([start])
        while queue:
            near = queue.popleft()
            for far in order:
                if far == start or far in parents:
                    continue
                giver, taker = (near, far) if is_giver else (far, near)
                if holdings.item(giver, taker) is None:
                    continue
                parents[far] = near
                if is_end(far, is_strict=is_strict):
                    return _walk_back(holdings, parents, start, far, is_giver=is_giver)
                queue.append(far)
    return False


def _walk_back(
    holdings: Holdings,
    parents: Mapping[NodeId, NodeId],
    start: NodeId,
    end: NodeId,
    *,
    is_giver: bool,
) -> bool:
    """Hands items over along a path, from its far end; returns whether all transfers were made.

    A transfer may take the item that a later one needs. The path then ends early, and a later
    search corrects the node that is off by one.
    """
    far = end
    while far != start:
        near = parents[far]
        giver, taker = (near, far) if is_giver else (far, near)
        item = holdings.item(giver, taker)
        if item is None:
            return False
        holdings.hand_over(item, giver, taker)
        far = near
    return True
