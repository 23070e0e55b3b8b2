"""Unions, intersections and differences of sorted sets and sets, member by member.

All members of a set have the score 1. Sources are combined from the smallest to the largest, as in
Redis, because the order decides how sums are rounded.
"""

from __future__ import annotations

import enum
import math
from collections.abc import Callable, Collection, Sequence
from typing import Final, Union

import attrs

from meridian_resp.types.sets.value import Set
from meridian_resp.types.sorted_sets.value import SortedSet

#: What a key holds; None if it does not exist.
Source = Union[SortedSet, Set, None]


class Operation(enum.Enum):
    """Which members the result has."""

    UNION = enum.auto()
    INTERSECTION = enum.auto()
    DIFFERENCE = enum.auto()


def _sum(total: float, score: float) -> float:
    total += score
    return 0.0 if math.isnan(total) else total


def _least(total: float, score: float) -> float:
    return score if score < total else total


def _greatest(total: float, score: float) -> float:
    return score if score > total else total


#: The function that combines a member's scores, for each argument of AGGREGATE.
AGGREGATES: Final[dict[bytes, Callable[[float, float], float]]] = {
    b"SUM": _sum,
    b"MIN": _least,
    b"MAX": _greatest,
    b"COUNT": _sum,
}


@attrs.define(eq=False)
class Combination:
    """How sources are combined. Each weight multiplies the scores of one source."""

    operation: Operation
    weights: Sequence[float]
    aggregate: Callable[[float, float], float] = _sum
    #: Every score of a source counts as 1.
    is_counting: bool = False

    def candidates(self, sources: Sequence[Source]) -> list[Collection[bytes]]:
        """Returns a superset of the result's members."""
        if self.operation is Operation.UNION:
            return [_members(source) for source in sources]
        if self.operation is Operation.INTERSECTION:
            return [_members(min(sources, key=_size))]
        return [_members(sources[0])]

    def scoring(self, sources: Sequence[Source]) -> Callable[[bytes], float | None]:
        """A function that gives the score of a member in the result, None if it has none."""
        if self.operation is Operation.DIFFERENCE:
            first, *others = map(_lookup, sources)
            return lambda member: (
                None if any(look(member) is not None for look in others) else first(member)
            )
        weighted = sorted(zip(sources, self.weights, strict=True), key=lambda pair: _size(pair[0]))
        lookups = [(_lookup(source), weight) for source, weight in weighted]
        return self._scoring(lookups)

    def _scoring(
        self, lookups: Sequence[tuple[Callable[[bytes], float | None], float]]
    ) -> Callable[[bytes], float | None]:
        aggregate, is_union = self.aggregate, self.operation is Operation.UNION

        def score_of(member: bytes) -> float | None:
            total = None
            for look, weight in lookups:
                found = look(member)
                if found is None:
                    if is_union:
                        continue
                    return None
                score = weight if self.is_counting else found * weight
                if total is not None:
                    # Infinity times 0 is NaN. A union counts it as 0. An intersection passes it
                    # on, as in Redis: SUM then gives 0, and MIN and MAX ignore it.
                    total = aggregate(total, 0.0 if is_union and math.isnan(score) else score)
                else:
                    total = 0.0 if math.isnan(score) else score
            return total

        return score_of


def _size(source: Source) -> int:
    return 0 if source is None else len(source)


def _members(source: Source) -> Collection[bytes]:
    if source is None:
        return ()
    return source.members if isinstance(source, Set) else source.scores


def _lookup(source: Source) -> Callable[[bytes], float | None]:
    """A function that gives the score of a member in a source, None if it has none."""
    if source is None:
        return lambda _: None
    if isinstance(source, SortedSet):
        return source.scores.get
    members = source.members
    return lambda member: 1.0 if member in members else None
