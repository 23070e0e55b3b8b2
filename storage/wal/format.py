"""The bytes of a write-ahead log segment. They are described in docs/formats/wal.md.

segment := header mark record* zeros
header  := magic 8 | format u32 | number u64 | base offset u64 | salt u64 | crc u32
mark    := durable offset, see durable_mark.py
record  := crc u32 | length u32 | position u32 | payload | padding to 4
"""

import struct

from attrs import frozen

from storage.codec import checksum
from storage.errors import CorruptionError, FormatVersionError
from storage.wal.durable_mark import MARK_BYTES, decode_mark, encode_mark

FORMAT = 2
MAGIC = b"MERIDWAL"
_HEADER = struct.Struct(">8sIQQQI")
MARK_AT = _HEADER.size  # 40
HEADER_BYTES = MARK_AT + MARK_BYTES  # 64
RECORD = struct.Struct(">III")
RECORD_TAIL = struct.Struct(">II")
RECORD_BYTES = RECORD.size  # 12
ALIGNMENT = 4
SEGMENT_BYTES_MAX = (1 << 32) - 1
PADDING = (b"", b"\x00", b"\x00\x00", b"\x00\x00\x00")

_CHECKED_BYTES = MARK_AT - 4


@frozen
class SegmentHeader:
    """The header of a segment.

    Attributes:
        number: segment number, as in the file name.
        base_offset: log offset of the segment's first record. It supersedes all records of earlier
            segments from this offset on.
        salt: a random number that is part of every checksum. Without it, a value written by a
            client could look like a record.
    """

    number: int
    base_offset: int
    salt: int

    def encode(self, durable_offset: int) -> bytes:
        """Returns the header and the durable mark, 64 bytes."""
        head = self._encode()
        return head + encode_mark(durable_offset, checksum(head))

    def seed(self) -> int:
        """Returns the initial value for the checksums of this segment's mark and records."""
        return checksum(self._encode())

    def _encode(self) -> bytes:
        head = _HEADER.pack(MAGIC, FORMAT, self.number, self.base_offset, self.salt, 0)
        return head[:_CHECKED_BYTES] + checksum(head[:_CHECKED_BYTES]).to_bytes(4, "big")


def decode_header(data: bytes, name: str) -> tuple[SegmentHeader, int] | None:
    """Returns the header of a segment and its durable mark.

    None if the header was never written completely: all bytes are zero, or the checksum is
    missing. No record of such a segment was acknowledged.

    Raises:
        CorruptionError: there is no header, or it is damaged.
        FormatVersionError: it was written by another version.
    """
    head = data[:HEADER_BYTES]
    if not head.strip(b"\x00"):
        return None
    if len(head) < HEADER_BYTES or head[:8] != MAGIC:
        raise CorruptionError(name, 0, "no segment header")
    if not head[_CHECKED_BYTES:].strip(b"\x00"):
        return None
    _, version, number, base_offset, salt, crc = _HEADER.unpack_from(head)
    if crc != checksum(head[:_CHECKED_BYTES]):
        raise CorruptionError(name, 0, "the segment header's checksum does not match")
    if version != FORMAT:
        raise FormatVersionError(name, version, FORMAT)
    durable_offset = decode_mark(head[MARK_AT:], checksum(head[:MARK_AT]))
    if durable_offset is None:
        raise CorruptionError(name, MARK_AT, "both copies of the durable mark are damaged")
    return SegmentHeader(number, base_offset, salt), durable_offset
