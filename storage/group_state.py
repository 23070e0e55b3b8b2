"""Encodes split entries, and the state of a Raft group as of its applied index.

A state is stored in the manifest, logged when a group is created, and sent with each partition
snapshot. States and splits are MessagePack arrays, described in docs/formats/log-entries.md.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Annotated, NamedTuple

import msgspec
from msgspec import Meta

from storage.codec import decode_struct
from storage.entry_format import KeyCounts
from storage.errors import CorruptionError
from storage.keys import SLOT_COUNT, KeyRange, slot_range

#: The bounds leave room for increments, so that no number from a peer can overflow its field.
GroupNumber = Annotated[int, Meta(ge=0, lt=1 << 31)]
Term = Annotated[int, Meta(ge=0, lt=1 << 31)]
Index = Annotated[int, Meta(ge=0, lt=1 << 62)]
Version = Annotated[int, Meta(ge=0)]
#: (first, last) of each range of slots; sorted, and with gaps between them.
Slots = tuple[tuple[int, int], ...]
#: The slots in which each keyspace id is in use. After a split, partitions share an id until one
#: of them is emptied.
LiveKeyspaces = dict[int, Slots]


class FirstWrite(NamedTuple):
    """The first entry with effects that the leader of a term has created."""

    term: Term
    at: Index = 0
    """0 if the log has had none so far."""
    version: Version = 0


class GroupState(msgspec.Struct, frozen=True, array_like=True):
    """The metadata of a log as of `applied`. The attributes are those of `GroupLog`."""

    cluster: str = ""
    slots: Slots = ()
    counts: KeyCounts = KeyCounts(0, 0, 0)
    is_estimate: bool = False
    configuration: tuple[Index, bytes] = (0, b"")
    version: Version = 0
    applied: Index = 0
    terms: tuple[tuple[Index, Term], ...] = ((0, 0),)
    """(index, term) where each term begins; the first one is where the log starts."""
    offset: Index = 0
    first_writes: tuple[FirstWrite, ...] = ()
    trimmed_terms: tuple[tuple[Index, Term], ...] = ()
    """(index, term) where each term begins, up to the first one of `terms`. May be empty."""

    def __post_init__(self) -> None:
        _check_slots(self.slots)
        terms, (keyspace, keys, expiring) = self.terms, self.counts
        if not terms or not _is_rising(terms):
            raise ValueError("the terms are not in order")
        if trimmed := self.trimmed_terms:
            index, term = trimmed[-1]
            if not _is_rising(trimmed) or index > terms[0][0] or term != terms[0][1]:
                raise ValueError("the trimmed terms do not lead to the start of the log")
        if max(terms[-1][0], self.configuration[0]) > self.applied:
            raise ValueError("a position is after the applied entry")
        if not 0 <= keyspace < 1 << 32 or not all(
            -1 << 63 <= n < 1 << 63 for n in (keys, expiring)
        ):
            raise ValueError("the key counts are out of bounds")

    def history(self) -> tuple[tuple[int, int], ...]:
        """Returns (index, term) where each known term begins, also before the start of the log."""
        return (self.trimmed_terms or self.terms[:1]) + self.terms[1:]


class SplitPart(msgspec.Struct, frozen=True, array_like=True):
    """The slots that a group has after a split."""

    group: GroupNumber
    slots: Annotated[Slots, Meta(min_length=1)]

    def __post_init__(self) -> None:
        _check_slots(self.slots)


_state_decoder = msgspec.msgpack.Decoder(GroupState)
_split_decoder = msgspec.msgpack.Decoder(list[SplitPart])


def encode_state(state: GroupState) -> bytes:
    return msgspec.msgpack.encode(state)


def decode_state(data: bytes) -> GroupState:
    """Raises `CorruptionError` if the bytes are not from `encode_state`."""
    return decode_struct(_state_decoder, data, "the state of a group")


def encode_split(parts: Sequence[SplitPart]) -> bytes:
    """Returns the body of a split entry. The parts are sorted, the old group first."""
    return msgspec.msgpack.encode(parts)


def decode_split(group: int, data: bytes) -> list[SplitPart]:
    """Raises `CorruptionError` if the bytes are not a split of this group."""
    parts = decode_struct(_split_decoder, data, "a split")
    numbers = [part.group for part in parts]
    if numbers[:1] != [group] or numbers != sorted(set(numbers)):
        raise CorruptionError("", None, f"a split of group {group} names the wrong groups")
    return parts


def share_counts(counts: KeyCounts, parts: Sequence[Slots]) -> list[KeyCounts]:
    """Divides key counts in proportion to the parts' slots. The sum stays the same."""
    sizes = [sum([last - first + 1 for first, last in slots]) for slots in parts]
    keyspace, keys, expiring = counts
    left, shares = sum(sizes), []
    for size in sizes:
        share = KeyCounts(keyspace, keys * size // left, expiring * size // left)
        shares.append(share)
        left, keys, expiring = left - size, keys - share.keys, expiring - share.expiring
    return shares


def key_ranges(slots: Slots) -> tuple[KeyRange, ...]:
    """Returns the storage keys of all data in the slots."""
    return tuple([KeyRange(slot_range(first)[0], slot_range(last)[1]) for first, last in slots])


def other_slots(parts: Iterable[Slots]) -> Slots:
    """Returns the slots that are in none of the parts."""
    gaps, start = [], 0
    for first, last in [*sorted([span for slots in parts for span in slots]), (SLOT_COUNT, 0)]:
        if start < first:
            gaps.append((start, first - 1))
        start = max(start, last + 1)
    return tuple(gaps)


def is_live(live: LiveKeyspaces, keyspace: int, smallest: bytes, largest: bytes) -> bool:
    """Returns whether a keyspace id is in use in any slot from one storage key to another."""
    low, high = int.from_bytes(smallest[:2]), int.from_bytes(largest[:2])
    slots = live.get(keyspace, ())
    index = bisect_left(slots, (high + 1,))  # the ranges before it begin at or below `high`
    return index > 0 and low <= slots[index - 1][1]


def _is_rising(terms: Sequence[tuple[int, int]]) -> bool:
    return all(a[0] < b[0] and a[1] < b[1] for a, b in pairwise(terms))


def _check_slots(slots: Slots) -> None:
    before = -2
    for first, last in slots:
        if not before + 1 < first <= last < SLOT_COUNT:
            raise ValueError("the slots are not ranges in order")
        before = last
