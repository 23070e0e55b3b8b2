"""The bytes of a condensed segment: what is read is what was written, or an error."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.compaction.condensed import encode_piece, read_pieces
from storage.errors import CorruptionError

BYTES = st.binary(max_size=40)
PIECES = st.lists(st.lists(st.tuples(BYTES, BYTES), min_size=1, max_size=5), max_size=5)


@given(PIECES)
def test_pieces_are_read_in_order_with_their_sizes(
    pieces: list[list[tuple[bytes, bytes]]],
) -> None:
    split = [([key for key, _ in piece], [record for _, record in piece]) for piece in pieces]
    data = b"".join([encode_piece(keys, records) for keys, records in split])
    found = list(read_pieces(data, "name", len(data)))
    assert [(keys, records) for _, keys, records in found] == split
    assert sum(size for size, _, _ in found) == len(data)


@given(st.data())
def test_changed_truncated_and_extended_files_raise(data: st.DataObject) -> None:
    whole = encode_piece([b"a", b"b"], [b"1", b"2"]) + encode_piece([b"c"], [b"3"])
    place = data.draw(st.integers(0, len(whole) - 1))
    change = data.draw(st.integers(1, 255))
    damaged = bytearray(whole)
    damaged[place] ^= change
    with pytest.raises(CorruptionError, match="name"):
        list(read_pieces(bytes(damaged), "name", len(whole)))
    with pytest.raises(CorruptionError, match="instead of"):
        list(read_pieces(whole[:place], "name", len(whole)))
    with pytest.raises(CorruptionError, match="instead of"):
        list(read_pieces(whole + b"\0", "name", len(whole)))


def test_zeros_of_a_lost_write_are_damage() -> None:
    """They look like an empty piece, whose checksum is 0."""
    with pytest.raises(CorruptionError):
        list(read_pieces(bytes(4096), "name", 4096))
