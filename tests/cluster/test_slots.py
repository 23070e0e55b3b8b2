import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.slots import SLOT_COUNT, SlotSet, slot_of

slots = st.sets(st.integers(0, SLOT_COUNT - 1), max_size=60)


def test_slots_are_those_of_redis_cluster() -> None:
    assert slot_of(b"123456789") == 0x31C3
    assert slot_of(b"user1000") == slot_of(b"{user1000}.following")


@given(slots, slots)
def test_slot_sets_are_sets(first: set[int], second: set[int]) -> None:
    one, other = SlotSet.of(first), SlotSet.of(second)
    assert sorted(first) == list(one)
    assert len(first) == len(one)
    assert SlotSet.of(first | second) == one | other
    assert SlotSet.of(first - second) == one - other
    assert SlotSet.of(first & second) == one & other
    assert all((slot in one) == (slot in first) for slot in first | second)


def test_ranges_that_overlap_share_ranges() -> None:
    one, other = SlotSet.parse("0-10 20-30 40"), SlotSet.parse("5-25 28 39-41")
    assert str(one & other) == "5-10 20-25 28 40"


@given(slots)
def test_slot_sets_are_read_as_written(numbers: set[int]) -> None:
    found = SlotSet.of(numbers)
    assert found == SlotSet.parse(str(found))
    assert all(a[1] + 1 < b[0] for a, b in zip(found.ranges, found.ranges[1:], strict=False))


@given(slots)
def test_halves_are_disjoint_and_equal(numbers: set[int]) -> None:
    found = SlotSet.of({0, 9, *numbers})
    lower, upper = found.pieces(2)
    assert found == lower | upper
    assert len(upper) - len(lower) in (0, 1)
    assert not set(lower) & set(upper)


@pytest.mark.parametrize("slot", [-1, SLOT_COUNT])
def test_invalid_slots_are_refused(slot: int) -> None:
    with pytest.raises(ValueError, match="not a slot"):
        SlotSet.of([slot])


def test_a_span_holds_both_ends() -> None:
    assert list(SlotSet.span(3, 5)) == [3, 4, 5]
    assert str(SlotSet.span(3, 5)) == "3-5"


@pytest.mark.parametrize("text", ["16384", "9-1", "0-" + "9" * 30])
def test_invalid_ranges_are_refused(text: str) -> None:
    with pytest.raises(ValueError, match="not a slot"):
        SlotSet.parse(text)
