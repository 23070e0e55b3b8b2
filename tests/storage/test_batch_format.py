"""Bytes of batches."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage import batch_format
from storage.batch_format import BatchHeader, decode_batch, encode_batch
from storage.errors import CorruptionError, FormatVersionError
from storage.records import WriteBatch

ENTRIES = st.lists(st.tuples(st.binary(max_size=20), st.binary(max_size=40)), max_size=6)


def make_batch(entries: list[tuple[bytes, bytes]]) -> WriteBatch:
    """A batch of these effects."""
    batch = WriteBatch()
    batch.entries.extend(entries)
    return batch


@given(ENTRIES, st.integers(0, 2**64 - 1), st.integers(0, 2**64 - 1))
def test_round_trip(
    entries: list[tuple[bytes, bytes]],
    start_id: int,
    previous_id: int,
) -> None:
    batch = make_batch(entries)
    data = encode_batch(batch, start_id, previous_id)
    header, found = decode_batch(data)
    assert BatchHeader(start_id, previous_id, len(batch)) == header
    assert entries == found.entries


@given(ENTRIES, st.data())
def test_every_cut_is_noticed(entries: list[tuple[bytes, bytes]], data: st.DataObject) -> None:
    whole = encode_batch(make_batch(entries))
    end = data.draw(st.integers(0, len(whole) - 1))
    with pytest.raises(CorruptionError):
        decode_batch(whole[:end])
    with pytest.raises(CorruptionError):
        decode_batch(whole + b"\x00")


def taken(data: bytes, portion: int) -> dict[bytes, bytes]:
    """What `take_effects` finds, in portions of so many effects."""
    shards: list[dict[bytes, bytes]] = [{} for _ in range(256)]
    left, offset = batch_format.decode_header(data).count, batch_format.HEADER_BYTES
    while left:
        count = min(left, portion)
        offset = batch_format.take_effects(data, offset, count, shards)
        left -= count
    batch_format.check_end(data, offset)
    assert all(key[0] == number for number, shard in enumerate(shards) for key in shard)
    return {key: record for shard in shards for key, record in shard.items()}


@given(
    st.lists(st.tuples(st.binary(min_size=1, max_size=3), st.binary(max_size=20)), max_size=20),
    st.integers(1, 5),
    st.data(),
)
def test_taking_effects_in_portions_is_the_same(
    entries: list[tuple[bytes, bytes]],
    portion: int,
    data: st.DataObject,
) -> None:
    whole = encode_batch(make_batch(entries))
    assert taken(whole, portion) == dict(entries)
    end = data.draw(st.integers(0, len(whole) - 1))
    for damaged in (whole[:end], whole + b"\x00"):
        with pytest.raises(CorruptionError):
            taken(damaged, portion)


def test_newer_formats_are_refused() -> None:
    whole = bytearray(encode_batch(make_batch([(b"k", b"v")])))
    for place, value in ((0, 2), (1, 1), (batch_format.HEADER_BYTES, 3)):
        changed = bytearray(whole)
        changed[place] = value
        with pytest.raises(FormatVersionError):
            decode_batch(bytes(changed))
        with pytest.raises(FormatVersionError):
            taken(bytes(changed), 1)
