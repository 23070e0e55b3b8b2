"""Version edits: encoding and decoding."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.codec import encode_blob, encode_varint
from storage.errors import CorruptionError, FormatVersionError, StorageError
from storage.manifest.edit import (
    AddedTable,
    CompactionPointer,
    RemovedTable,
    VersionEdit,
    decode_edit,
    encode_edit,
)
from storage.sstable.metadata import TableMetadata

small = st.integers(0, 300)
tables = st.builds(TableMetadata, small, small, *[st.binary(max_size=4)] * 2, small)
edits = st.builds(
    VersionEdit,
    added=st.lists(st.builds(AddedTable, small, tables), max_size=3).map(tuple),
    removed=st.lists(st.builds(RemovedTable, small, small), max_size=3).map(tuple),
    next_file_number=st.none() | st.integers(0, 2**64 - 1),
    values=st.dictionaries(st.text(max_size=5), st.binary(max_size=9), max_size=3),
    pointers=st.lists(st.builds(CompactionPointer, small, st.binary(max_size=5)), max_size=2).map(
        tuple
    ),
)


@given(edits)
def test_round_trip(edit):
    """Every field survives, in its order."""
    assert edit == decode_edit(encode_edit(edit))


@given(edits, st.data())
def test_damage_raises_or_reads(edit, data):
    """Cut or changed bytes raise a StorageError or give an edit; nothing else escapes."""
    raw = bytearray(encode_edit(edit))
    raw[data.draw(st.integers(0, len(raw) - 1))] ^= data.draw(st.integers(1, 255))
    for damaged in (bytes(raw), bytes(raw[: len(raw) // 2])):
        try:
            assert isinstance(decode_edit(damaged), VersionEdit)
        except StorageError:
            continue


def test_unknown_fields_are_refused():
    """A field of a later version is not skipped: half an edit is a lost table."""
    with pytest.raises(FormatVersionError):
        decode_edit(b"\x02" + encode_varint(99) + encode_blob(b"new"))
    with pytest.raises(FormatVersionError):
        decode_edit(b"\x03")


def test_bad_fields_are_corruption():
    """Fields that no writer makes are refused."""
    with pytest.raises(CorruptionError):
        decode_edit(b"")
    with pytest.raises(CorruptionError, match="follow"):
        decode_edit(b"\x02\x02" + encode_blob(b"\x01\x01\x01"))
    with pytest.raises(CorruptionError, match="UTF-8"):
        decode_edit(b"\x02\x04" + encode_blob(encode_blob(b"\xff")))
