"""Unions, intersections and differences of sorted sets and sets.

All members of a set have the score 1. Sources are combined from the smallest to the largest, as in
Redis, because the order decides how sums are rounded.
"""

import enum
import math
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import repeat
from typing import Final

import attrs

from meridian_resp.commands.long_work import in_parts
from meridian_resp.types.sets.set_operations import difference
from meridian_resp.types.sets.value import Set
from meridian_resp.types.sorted_sets.value import SortedSet

#: What a key holds; None if it does not exist.
Source = SortedSet | Set | None
#: Sources with their weights, the smallest first.
_Weighted = Sequence[tuple[Source, float]]
#: Gives the score of a member, None if it has none.
_Lookup = Callable[[bytes], float | None]
#: Members with their scores.
Scored = list[tuple[bytes, float]]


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

    def search(self, sources: Sequence[Source]) -> tuple[int, Iterator[Scored]]:
        """Returns the number of members to examine, and the result as one list per slice.

        A union has a member once for each of its sources. The caller must aggregate the scores.
        """
        if self.operation is Operation.DIFFERENCE:
            size, parts = difference([_members(source) for source in sources])
            return size, _with_scores(parts, _lookup(sources[0]))
        weighted = sorted(zip(sources, self.weights, strict=True), key=lambda pair: _size(pair[0]))
        if self.operation is Operation.UNION:
            return sum(map(_size, sources)), in_parts(self._united(weighted))
        smallest = _members(weighted[0][0])
        return len(smallest), _with_scores(in_parts(smallest), self._intersecting(weighted))

    def _united(self, weighted: _Weighted) -> Iterator[tuple[bytes, float]]:
        for source, weight in weighted:
            if isinstance(source, SortedSet) and not self.is_counting:
                for member, found in source.scores.items():
                    score = found * weight  # infinity times 0 is NaN, which counts as 0
                    yield member, 0.0 if math.isnan(score) else score
            else:
                yield from zip(_members(source), repeat(weight))

    def _intersecting(self, weighted: _Weighted) -> _Lookup:
        lookups = [(_lookup(source), weight) for source, weight in weighted]

        def score_of(member: bytes) -> float | None:
            total = None
            for look, weight in lookups:
                found = look(member)
                if found is None:
                    return None
                score = weight if self.is_counting else found * weight
                if total is not None:
                    # NaN is passed on, as in Redis: SUM then gives 0, and MIN and MAX ignore it.
                    total = self.aggregate(total, score)
                else:
                    total = 0.0 if math.isnan(score) else score
            return total

        return score_of


def _with_scores(parts: Iterator[list[bytes]], look: _Lookup) -> Iterator[Scored]:
    for part in parts:
        yield [(member, score) for member in part if (score := look(member)) is not None]


def _size(source: Source) -> int:
    return 0 if source is None else len(source)


def _members(source: Source) -> Collection[bytes]:
    if source is None:
        return ()
    return source.members if isinstance(source, Set) else source.scores


def _lookup(source: Source) -> _Lookup:
    if source is None:
        return lambda _: None
    if isinstance(source, SortedSet):
        return source.scores.get
    members = source.members
    return lambda member: 1.0 if member in members else None
