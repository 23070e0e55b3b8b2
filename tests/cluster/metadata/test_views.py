from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.metadata.values import Claim
from cluster.metadata.views import RangeEntry, SlotView
from cluster.slots import SLOT_COUNT, SlotSet
from tests.cluster.metadata.maps import (
    apply,
    first_map,
    node_id,
    some_command,
    some_map,
)

A, B = node_id(0), node_id(1)


@settings(max_examples=20)
@given(st.integers(0, 2**32))
def test_a_view_agrees_with_its_map(seed: int) -> None:
    rng = Random(seed)
    current = some_map(rng)
    for _ in range(20):
        current, _ = apply(current, some_command(rng, current))
    actual = {n: current.voters_of(p)[-1] for n, p in current.partitions.items()}
    view = SlotView(current, actual)
    owner = {slot: n for n, p in current.partitions.items() for slot in p.slots}
    assert [owner.get(slot) for slot in range(SLOT_COUNT)] == view.partition_of
    leaders = [None if n is None else actual[n] for n in view.partition_of]
    assert leaders == view.leaders
    assert view.is_covered == (len(owner) == SLOT_COUNT)
    for node in current.members:
        slots = SlotSet.of(slot for slot, leader in enumerate(leaders) if leader == node)
        assert slots == view.ranges_of(node)
    told = [(e.leader, slot) for e in view.ranges for slot in range(e.first, e.last + 1)]
    assert [(leader, s) for s, leader in enumerate(leaders) if leader is not None] == told
    for one, other in zip(view.ranges, view.ranges[1:], strict=False):
        is_alike = (one.leader, one.replicas) == (other.leader, other.replicas)
        assert one.last + 1 < other.first or not is_alike


def test_adjacent_ranges_on_the_same_nodes_are_merged() -> None:
    halves = SlotSet.span(0, 8191), SlotSet.span(8192, 16383)
    current = first_map(2, Claim(A, halves[0]), Claim(B, halves[1]))
    assert len(current.partitions) == 128
    view = SlotView(current)
    assert (RangeEntry(0, 8191, A, (B,)), RangeEntry(8192, 16383, B, (A,))) == view.ranges
    assert view.is_covered


def test_unassigned_slots_have_no_leader() -> None:
    view = SlotView(first_map(1, Claim(A, SlotSet.parse("0-9 20-16383"))))
    assert (view.leaders[15], view.partition_of[15]) == (None, None)
    assert [(entry.first, entry.last) for entry in view.ranges] == [(0, 9), (20, 16383)]
    assert not view.is_covered
    assert SlotSet() == view.ranges_of(B)
