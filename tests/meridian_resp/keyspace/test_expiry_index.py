"""Tests of the expiry index."""

from itertools import count, islice

from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.keyspace.expiry_index import ExpiryIndex

times = st.integers(0, 3000)


@given(st.lists(times, max_size=40), times, st.integers(1, 50))
def test_takes_exactly_what_is_due(expiries: list[int], now_ms: int, limit: int) -> None:
    index = ExpiryIndex()
    for number, at_ms in enumerate(expiries):
        index.add(at_ms, 7, b"%d" % number)
    taken: list[tuple[int, bytes]] = []
    while due := index.take_due(now_ms, limit):
        assert len(due) <= limit
        taken += due
    expected = {
        (7, b"%d" % number)
        for number, at_ms in enumerate(expiries)
        if at_ms // 100 < now_ms // 100
    }
    assert expected == set(taken)
    assert len(expected) == len(taken)
    assert len(expiries) - len(taken) == len(index)


def test_earliest_first() -> None:
    index = ExpiryIndex()
    for at_ms in (900, 100, 500):
        index.add(at_ms, 0, b"%d" % at_ms)
    assert index.take_due(10_000, 2) == [(0, b"100"), (0, b"500")]


@given(st.lists(times, max_size=40), times)
def test_a_full_index_keeps_the_earliest_and_asks_for_the_others_in_time(
    expiries: list[int], now_ms: int
) -> None:
    index, buckets = ExpiryIndex(items_max=4), sorted(at_ms // 100 for at_ms in expiries)
    for at_ms in expiries:
        index.add(at_ms, 0, b"key")
    assert not index.needs_sweep(now_ms), "a sweep would find no room"
    assert [bucket for bucket, _, _ in iter(index.take_first, None)] == buckets[:4]
    assert index.needs_sweep(0) == (len(expiries) > 4)
    for _ in range(4):
        index.add(now_ms + 100, 0, b"later")
    assert index.needs_sweep(now_ms) == any(one < now_ms // 100 for one in buckets[4:])
    index.begin_sweep()
    assert not index.needs_sweep(now_ms)


def test_memory_of_an_emptied_tenth_is_reused() -> None:
    index = ExpiryIndex()
    index.add(100, 0, b"a")
    assert index.take_due(10_000, 10) == [(0, b"a")]
    index.add(100, 0, b"b")
    assert index.take_due(10_000, 10) == [(0, b"b")]
    assert len(index) == 0


@given(st.lists(st.tuples(st.integers(0, 2), st.integers(0, 120), st.integers(0, 9)), max_size=30))
def test_pruning_loses_no_needed_item_while_the_index_changes(
    steps: list[tuple[int, int, int]],
) -> None:
    """Each step adds items to a bucket, takes some, and prunes a slice. Odd keys are needed."""
    index, numbers, needed = ExpiryIndex(), count(), set()
    pruning = index.prune(lambda _, number, __: number % 2 == 1)
    for bucket, added, taken in steps:
        for number in islice(numbers, added):
            index.add(100 * bucket, number, b"key")
            needed.add(number)
        needed -= {number for number, _ in index.take_due(1000, taken * taken)}
        next(pruning, None)
    list(index.prune(lambda _, number, __: number % 2 == 1))
    size = len(index)
    left = sorted(number for _, number, _ in iter(index.take_first, None))
    assert (left, size) == (sorted(number for number in needed if number % 2), len(left))


def test_pruning_removes_repeated_items_of_many_keys_with_the_same_expiry() -> None:
    index = ExpiryIndex()
    for number in range(3000):
        index.add(100, number % 300, b"counter")
    list(index.prune(lambda *_: True))
    assert len(index) == 300


def test_pruning_keeps_an_item_that_is_taken_and_added_again() -> None:
    index = ExpiryIndex()
    for number in range(60):
        index.add(100, number, b"key")
    pruning = index.prune(lambda *_: True)
    next(pruning)
    index.take_due(1000, 60)
    for number in reversed(range(60)):
        index.add(100, number, b"key")
    list(pruning)
    assert len(index) == 60
