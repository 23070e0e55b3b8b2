"""The segment header and its mark."""

import pytest

from storage.errors import CorruptionError, FormatVersionError
from storage.wal.format import HEADER_BYTES, MARK_AT, SegmentHeader, decode_header

HEADER = SegmentHeader(3, 1 << 40, 0x0123456789ABCDEF)


def test_header_round_trip() -> None:
    data = HEADER.encode(77)
    assert HEADER_BYTES == len(data) == 64
    assert decode_header(data + b"rest", "name") == (HEADER, 77)


def test_reserved_segment_has_no_header() -> None:
    assert decode_header(bytes(HEADER_BYTES), "name") is None
    assert decode_header(b"", "name") is None


def test_a_truncated_header_counts_as_missing() -> None:
    data = HEADER.encode(77)
    assert decode_header(data[:32] + bytes(32), "name") is None


@pytest.mark.parametrize("place", range(HEADER_BYTES))
def test_no_flipped_bit_gives_another_header(place: int) -> None:
    data = bytearray(HEADER.encode(77))
    data[place] ^= 0x10
    if place >= MARK_AT:
        assert decode_header(bytes(data), "name") == (HEADER, 77)
        data[MARK_AT:] = bytes(HEADER_BYTES - MARK_AT)
    with pytest.raises((CorruptionError, FormatVersionError)):
        decode_header(bytes(data), "name")


def test_a_damaged_version_is_reported_as_damage() -> None:
    data = bytearray(HEADER.encode(77))
    data[11] ^= 0x10
    with pytest.raises(CorruptionError, match="checksum"):
        decode_header(bytes(data), "name")


def test_mark_that_was_half_written_leaves_the_former_one() -> None:
    former, new = HEADER.encode(77), HEADER.encode(500)
    for end in range(MARK_AT, HEADER_BYTES + 1):
        found = decode_header(new[:end] + former[end:], "name")
        assert found is not None and found[1] in (77, 500), end


def test_salt_changes_the_seed() -> None:
    """A record is invalid in a segment with another salt."""
    assert SegmentHeader(1, 0, 1).seed() != SegmentHeader(1, 0, 2).seed()
