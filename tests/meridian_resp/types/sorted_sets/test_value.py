"""Tests of the value of a sorted set against a plain dictionary."""

import math
import random
from itertools import zip_longest

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.settings import Settings
from meridian_resp.keyspace import sharded_dict
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES, after_score, order_key, score_of
from meridian_resp.types.sorted_sets.value import SortedSet
from storage.errors import CorruptionError
from tests.harness.documents import hex_example
from tests.harness.memory_store import MemoryStore

scores = st.one_of(
    st.floats(allow_nan=False).map(lambda score: score or 0.0),
    st.sampled_from([0.0, 1.0, 2.0, math.inf, -math.inf]),
)
#: Enough members that some sets keep their order and some do not.
members = st.one_of(
    st.sampled_from([b"", b"a", b"b", b"\0\xff"]), st.integers(0, 60).map(lambda n: b"m%d" % n)
)
changes = st.dictionaries(members, st.one_of(st.none(), scores, scores), max_size=5)


@given(st.dictionaries(members, scores), st.lists(changes, max_size=20))
def test_a_sorted_set_is_a_dictionary_with_an_order(
    first: dict[bytes, float], sequence: list[dict[bytes, float | None]]
) -> None:
    made, model = SortedSet(dict(first)), dict(first)
    for change in sequence:
        made.apply(change)
        for member, score in change.items():
            if score is None:
                model.pop(member, None)
            else:
                model[member] = score
        assert made.scores == model
        in_order = sorted((score, member) for member, score in model.items())
        assert [(score_of(key), key[SCORE_BYTES:]) for key in made.order] == in_order
        fresh = SortedSet(dict(model))
        assert made.memory_bytes() == fresh.memory_bytes()
        loaded = SortedSet.unpack(made.pack())
        assert list(loaded.scores.items()) == list(made.scores.items())
        assert loaded.memory_bytes() == made.memory_bytes()
        assert made.digest(bytes(20)) == loaded.digest(bytes(20))


@pytest.mark.parametrize("plain_keys", [100, 5000, 10_000])
def test_a_large_order_is_built_while_the_scores_change(
    plain_keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sharded_dict, "PLAIN_KEYS_MAX", plain_keys)
    rng = random.Random(1)
    made = SortedSet()
    for number in range(5000):
        made.apply({b"m%d" % number: float(number % 700)})
    with pytest.raises(NotInMemory) as one:
        made.position(b"")
    with pytest.raises(NotInMemory) as other:
        made.position(b"")
    slices = 0
    for _ in zip_longest(one.value.load, other.value.load):
        for _ in range(100):
            made.apply({b"m%d" % rng.randrange(9000): rng.choice([None, 5.0, -7.5])})
        slices += 1
    assert slices > 5
    assert list(made.order) == sorted(order_key(score, key) for key, score in made.scores.items())


def test_a_reader_that_leaves_does_not_stop_the_others() -> None:
    made = SortedSet({b"m%d" % number: 1.0 for number in range(3000)})
    with pytest.raises(NotInMemory) as one:
        made.position(b"")
    next(one.value.load)
    one.value.load.close()
    made.apply({b"m7": None})
    with pytest.raises(NotInMemory) as other:
        made.position(b"")
    list(other.value.load)
    assert len(made.order) == 2999


@given(scores, scores, st.binary(max_size=3), st.binary(max_size=3))
def test_order_keys_sort_as_scores_and_members(
    score: float, other: float, member: bytes, other_member: bytes
) -> None:
    key, other_key = order_key(score, member), order_key(other, other_member)
    assert (key < other_key) == ((score, member) < (other, other_member))
    assert (after_score(score) <= other_key) == (score < other)
    assert order_key(-0.0, member) == order_key(0.0, member)


def test_the_documented_record() -> None:
    store = MemoryStore()
    keyspace = Keyspace(store, {Kind.SORTED_SET: SortedSet}, databases=1, cache_bytes_max=1 << 20)
    keyspace.open(1_700_000_000_000)
    database = keyspace.databases[0]
    keyspace.effects.change(database, b"k", Kind.SORTED_SET, {b"m": 1.5})
    keyspace.apply()
    keyspace.commit()
    expected = hex_example("keys-and-records.md", "packed-sorted-set")
    assert store.records[database.storage_key(b"k")] == expected


def test_a_copy_is_independent() -> None:
    made = SortedSet({b"m": 1.0})
    copy = made.copy()
    made.apply({b"m": None, b"n": 2.0})
    assert copy.scores == {b"m": 1.0}
    assert list(copy.order) == [order_key(1.0, b"m")]


@pytest.mark.parametrize(
    "packed", [b"", b"\x91", b"\x91\xc0", b"\x91\x81\xc4\x01m\xa1x", b"\x90", b"\x91\x81\x01\x01"]
)
def test_damaged_bytes_are_refused(packed: bytes) -> None:
    with pytest.raises(CorruptionError):
        SortedSet.unpack(packed)


def test_a_skip_list_never_becomes_a_listpack_again() -> None:
    settings = Settings()
    made = SortedSet({b"x" * 64: 1.0})
    assert made.encoding(settings) == "listpack"
    made.apply({b"x" * 65: 1.0, b"m": 1.0})
    made.apply({b"x" * 65: None})
    assert made.encoding(settings) == made.copy().encoding(settings) == "skiplist"
    assert SortedSet.unpack(made.pack()).encoding(settings) == "listpack"
