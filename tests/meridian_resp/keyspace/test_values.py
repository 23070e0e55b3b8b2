"""Tests of live values."""

from meridian_resp.keyspace.kinds import TYPE_NAMES, Kind
from meridian_resp.keyspace.values import NEVER, OVERHEAD_BYTES, Entry, is_living, live_bytes
from storage.records import TYPE_MASK, RecordType


def test_kinds_are_the_record_types() -> None:
    for record_type in set(RecordType) - {RecordType.ELEMENT}:
        assert record_type == Kind[record_type.name]


def test_absence_is_never_stored() -> None:
    """The kind of absent keys does not fit the type bits of a record."""
    assert Kind.ABSENT > TYPE_MASK


def test_every_type_of_key_has_a_name() -> None:
    assert set(Kind) - {Kind.SYSTEM, Kind.ABSENT} == set(TYPE_NAMES)


def test_memory_estimates_grow_with_key_and_value() -> None:
    assert live_bytes(b"key", b"value") == OVERHEAD_BYTES + 3 + 5
    entry = Entry(Kind.STRING, b"value", 1)
    assert live_bytes(b"key", entry) > live_bytes(b"key", b"value")


def test_values_are_live_until_their_expiry() -> None:
    assert is_living(b"", 5)
    assert is_living(Entry(Kind.STRING, b""), 5)
    assert is_living(Entry(Kind.HASH, b"", 6), 5)
    assert not is_living(Entry(Kind.HASH, b"", 5), 5)
    assert not is_living(NEVER, 5)
