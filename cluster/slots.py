"""Sets of hash slots. `storage.keys` computes the slot of a key, as in Redis Cluster.

A set is stored as sorted ranges that neither overlap nor touch, so equal sets have equal bytes.
"""

import functools
from collections.abc import Iterable, Iterator
from typing import Annotated

from msgspec import Meta

from cluster.encoding import Value
from storage.keys import SLOT_COUNT, hash_tag, slot_of

__all__ = ["ALL_SLOTS", "SLOT_COUNT", "SlotSet", "hash_tag", "slot_of"]


Slot = Annotated[int, Meta(ge=0, lt=SLOT_COUNT)]


class SlotSet(Value, frozen=True):
    """An immutable set of slots. `ranges` contains (first, last), both inclusive."""

    ranges: tuple[tuple[Slot, Slot], ...] = ()

    def __post_init__(self) -> None:
        """Raises `ValueError` if ranges overlap, touch or are out of order."""
        before = -2
        for first, last in self.ranges:
            if not before + 1 < first <= last:
                raise ValueError(f"not ranges of slots in order: {self.ranges}")
            before = last

    @staticmethod
    def of(slots: Iterable[int]) -> SlotSet:
        """Accepts duplicates and any order. Raises `ValueError` for an invalid slot."""
        ranges: list[tuple[int, int]] = []
        for slot in sorted(set(slots)):
            if not 0 <= slot < SLOT_COUNT:
                raise ValueError(f"not a slot: {slot}")
            if ranges and ranges[-1][1] == slot - 1:
                ranges[-1] = (ranges[-1][0], slot)
            else:
                ranges.append((slot, slot))
        return SlotSet(tuple(ranges))

    @staticmethod
    def union(sets: Iterable[SlotSet]) -> SlotSet:
        ranges: list[tuple[int, int]] = []
        for first, last in sorted(span for slots in sets for span in slots.ranges):
            if ranges and first <= ranges[-1][1] + 1:
                ranges[-1] = (ranges[-1][0], max(last, ranges[-1][1]))
            else:
                ranges.append((first, last))
        return SlotSet(tuple(ranges))

    @staticmethod
    def span(first: int, last: int) -> SlotSet:
        """Returns the slots from `first` to `last`, inclusive."""
        assert 0 <= first <= last < SLOT_COUNT, (first, last)
        return SlotSet(((first, last),))

    @staticmethod
    @functools.lru_cache(maxsize=256)  # settings of the map are parsed for each partition
    def parse(text: str) -> SlotSet:
        """Parses the output of `str`, such as `0-99 200`. Raises `ValueError` for other text."""
        spans = []
        for word in text.split():
            start, _, end = word.partition("-")
            first, last = int(start), int(end or start)
            if not 0 <= first <= last < SLOT_COUNT:
                raise ValueError(f"not a slot or a range of slots: {word}")
            spans.append(SlotSet.span(first, last))
        return SlotSet.union(spans)

    def __len__(self) -> int:
        return sum(last - first + 1 for first, last in self.ranges)

    def __iter__(self) -> Iterator[int]:
        for first, last in self.ranges:
            yield from range(first, last + 1)

    def __contains__(self, slot: int) -> bool:
        return any(first <= slot <= last for first, last in self.ranges)

    def __or__(self, other: SlotSet) -> SlotSet:
        return SlotSet.union((self, other))

    def __and__(self, other: SlotSet) -> SlotSet:
        # Compare ranges, not slots: most pairs of partitions are disjoint.
        common: list[tuple[int, int]] = []
        mine, theirs = list(reversed(self.ranges)), list(reversed(other.ranges))
        while mine and theirs:
            first = max(mine[-1][0], theirs[-1][0])
            last = min(mine[-1][1], theirs[-1][1])
            if first <= last:
                common.append((first, last))
            (mine if mine[-1][1] <= theirs[-1][1] else theirs).pop()
        return SlotSet(tuple(common))

    def __sub__(self, other: SlotSet) -> SlotSet:
        starts = [0, *(last + 1 for _, last in other.ranges)]
        ends = [*(first - 1 for first, _ in other.ranges), SLOT_COUNT - 1]
        gaps = zip(starts, ends, strict=True)
        return self & SlotSet(tuple((first, last) for first, last in gaps if first <= last))

    def __str__(self) -> str:
        return " ".join(
            str(first) if first == last else f"{first}-{last}" for first, last in self.ranges
        )

    def pieces(self, count: int) -> list[SlotSet]:
        """Splits the slots, in order, into at most `count` non-empty sets of similar size."""
        slots = list(self)
        count = min(count, len(slots))
        return [
            SlotSet.of(slots[piece * len(slots) // count : (piece + 1) * len(slots) // count])
            for piece in range(count)
        ]


ALL_SLOTS = SlotSet.span(0, SLOT_COUNT - 1)
