"""Formatting of keys and records."""

from hypothesis import given
from hypothesis import strategies as st

from storage.keys import metadata_key
from storage.records import Record, VectorEntry, encode_record, encode_string
from tests.harness.documents import hex_example
from tools.ctl.entries import describe_put, describe_record, time_text, version_text

VERSION = (1704164645678 << 16) | 9


def test_a_version_is_shown_as_time_and_counter() -> None:
    assert version_text(VERSION) == "version 2024-01-02T03:04:05.678Z/9"


@given(st.integers(0, 2**64 - 1))
def test_any_time_has_a_text(milliseconds: int) -> None:
    assert time_text(milliseconds)


def test_vectors_are_counted_and_listed() -> None:
    record = Record(VERSION, b"x", vector=(VectorEntry(1, 2, 3), VectorEntry(4, 5, 6)))
    text, data = describe_record(encode_record(record))
    assert "vector of 2" in text
    assert data["vector"] == [[1, 2, 3], [4, 5, 6]]


def test_the_expiry_of_a_field_is_not_shown_as_that_of_its_hash() -> None:
    text, data = describe_record(hex_example("keys-and-records.md", "expiring-hash"))
    assert text.endswith("first expiry of a field or the key 2023-11-14T22:13:21.000Z")
    assert (data["first_expiry_ms"], data.get("expiry_ms")) == (1700000001000, None)


def test_damaged_entries_are_shown_raw() -> None:
    text, data = describe_put(metadata_key(0, b"k"), b"short")
    assert text.startswith("DAMAGED")
    assert data["raw_record"] == b"short".hex()
    text, data = describe_put(b"\x00", encode_string(VERSION, b"v"))
    assert text.startswith("DAMAGED")
