"""Tests of the value of a hash against a plain dictionary."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.config.settings import Settings
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.types.hashes.value import Hash
from storage.errors import CorruptionError
from tests.harness.documents import hex_example
from tests.harness.memory_store import MemoryStore

names = st.sampled_from([b"", b"a", b"b", b"c", b"\0\xff"])
changes = st.dictionaries(names, st.one_of(st.none(), st.binary(max_size=70)), max_size=3)


@given(st.lists(changes, max_size=20))
def test_a_hash_is_a_dictionary(sequence: list[dict[bytes, bytes | None]]) -> None:
    made, model = Hash(), dict[bytes, bytes]()
    for change in sequence:
        made.apply(change)
        for field, value in change.items():
            if value is None:
                model.pop(field, None)
            else:
                model[field] = value
        assert list(made.fields.items()) == list(model.items())
        fresh = Hash()
        fresh.apply(model)
        assert made.memory_bytes() == fresh.memory_bytes()
        loaded = Hash.unpack(made.pack())
        assert list(loaded.fields.items()) == list(model.items())
        assert loaded.memory_bytes() == made.memory_bytes()
        assert made.digest(bytes(20)) == loaded.digest(bytes(20))


def test_the_documented_record() -> None:
    store = MemoryStore()
    keyspace = Keyspace(store, {Kind.HASH: Hash}, databases=1, cache_bytes_max=1 << 20)
    keyspace.open(1_700_000_000_000)
    database = keyspace.databases[0]
    keyspace.effects.change(database, b"k", Kind.HASH, {b"f": b"v"})
    keyspace.apply()
    keyspace.commit()
    expected = hex_example("keys-and-records.md", "packed-hash")
    assert store.records[database.storage_key(b"k")] == expected


def test_a_copy_is_independent() -> None:
    made = Hash()
    made.apply({b"f": b"1"})
    copy = made.copy()
    made.apply({b"f": None, b"g": b"2"})
    assert copy.fields == {b"f": b"1"}


@pytest.mark.parametrize("packed", [b"", b"\x91", b"\x91\xc0", b"\x91\x81\xa1f\x01", b"\x90"])
def test_damaged_bytes_are_refused(packed: bytes) -> None:
    with pytest.raises(CorruptionError):
        Hash.unpack(packed)


def test_a_hash_table_never_becomes_a_listpack_again() -> None:
    settings = Settings()
    made = Hash()
    made.apply({b"f": b"x" * 64})
    assert made.encoding(settings) == "listpack"
    made.apply({b"f": b"x" * 65})
    made.apply({b"f": b""})
    assert made.encoding(settings) == made.copy().encoding(settings) == "hashtable"
    assert Hash.unpack(made.pack()).encoding(settings) == "listpack"
