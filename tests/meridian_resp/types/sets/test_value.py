"""Tests of the value of a set against a plain Python set."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.settings import Settings
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.types.sets.value import Set
from storage.errors import CorruptionError
from tests.harness.documents import hex_example
from tests.harness.memory_store import MemoryStore

names = st.sampled_from([b"", b"1", b"-7", b"a", b"b", b"c", b"01", b"\0\xff", b"x" * 70])
changes = st.dictionaries(names, st.booleans(), max_size=3)


@given(st.lists(st.tuples(changes, st.booleans()), max_size=20))
def test_a_set_is_a_set(sequence: list[tuple[dict[bytes, bool], bool]]) -> None:
    made, model = Set(), set[bytes]()
    for change, is_reloaded in sequence:
        made.apply(change)
        model |= {name for name, is_added in change.items() if is_added}
        model -= {name for name, is_added in change.items() if not is_added}
        if is_reloaded:
            before = list(made.members), made.memory_bytes(), made.digest(bytes(20))
            made = Set.unpack(made.pack())
            assert before == (list(made.members), made.memory_bytes(), made.digest(bytes(20)))
        assert made.members.keys() == model
        assert len(made) == len(model)
        assert made.memory_bytes() == Set(model).memory_bytes()
        assert made.digest(bytes(20)) == Set(model).digest(bytes(20))


def test_the_documented_record() -> None:
    store = MemoryStore()
    keyspace = Keyspace(store, {Kind.SET: Set}, databases=1, cache_bytes_max=1 << 20)
    keyspace.open(1_700_000_000_000)
    database = keyspace.databases[0]
    keyspace.effects.change(database, b"k", Kind.SET, {b"m": True, b"n": True})
    keyspace.apply()
    keyspace.commit()
    expected = hex_example("keys-and-records.md", "packed-set")
    assert store.records[database.storage_key(b"k")] == expected


def test_a_copy_is_independent() -> None:
    made = Set([b"a"])
    copy = made.copy()
    made.apply({b"a": False, b"b": True})
    assert list(copy.members) == [b"a"]


@pytest.mark.parametrize("packed", [b"", b"\x91", b"\x91\xc0", b"\x91\x91\xa1f\x01", b"\x90"])
def test_damaged_bytes_are_refused(packed: bytes) -> None:
    with pytest.raises(CorruptionError):
        Set.unpack(packed)


@pytest.mark.parametrize("others", [[b"text"], [b"%d" % number for number in range(100, 700)]])
def test_a_hash_table_never_becomes_an_intset_again(others: list[bytes]) -> None:
    settings = Settings()
    made = Set([b"1", b"-2"])
    assert made.encoding(settings) == "intset"
    made.apply(dict.fromkeys(others, True))
    assert made.encoding(settings) == "hashtable"
    made.apply(dict.fromkeys(others, False))
    assert made.encoding(settings) == made.copy().encoding(settings) == "hashtable"
    assert Set.unpack(made.pack()).encoding(settings) == "intset"
