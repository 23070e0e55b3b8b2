"""Reads one segment of the write-ahead log up to its end.

Reading stops at the first invalid record, or at `limit_offset`, where a later segment continues
the log. If only zeros follow, this is the preallocated rest of the file. Otherwise it is either a
torn write or damage. The durable offset of the log distinguishes them (recovery.py).
"""

from typing import TYPE_CHECKING

from storage.codec import checksum
from storage.errors import CorruptionError
from storage.wal.format import (
    ALIGNMENT,
    HEADER_BYTES,
    RECORD,
    RECORD_BYTES,
    SegmentHeader,
    decode_header,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from storage.files import Mapped


class SegmentReader:
    """Iterates over the payloads (batches) of one segment.

    Attributes:
        header: the segment's header.
        durable_offset: the durable mark in the header.
        end_position: file position after the last valid record. Set by the iteration.
        end_offset: the same position as an offset in the whole log.
        damage: why reading stopped early; None if it reached the limit or the trailing zeros.
    """

    def __init__(self, data: Mapped, name: str, limit_offset: int | None = None) -> None:
        """Reads the header.

        Args:
            data: the whole file.
            name: file name, for error messages.
            limit_offset: log offset at which to stop; None reads to the end.

        Raises:
            CorruptionError: the header is missing or damaged.
        """
        found = decode_header(bytes(data[:HEADER_BYTES]), name)
        if found is None:
            raise CorruptionError(name, 0, "the segment was never started")
        self.header: SegmentHeader = found[0]
        self.durable_offset = found[1]
        self.name = name
        self.end_position = HEADER_BYTES
        self.damage: str | None = None
        self._data = data
        self._seed = self.header.seed()
        # The limit may lie before the first record. Then no record is read.
        total = len(data)
        if limit_offset is not None:
            total = min(total, self._position_of(limit_offset))
        self._stop = total

    @property
    def end_offset(self) -> int:
        """The log offset after the last valid record read."""
        return self.header.base_offset + self.end_position - HEADER_BYTES

    def _position_of(self, offset: int) -> int:
        return offset - self.header.base_offset + HEADER_BYTES

    def records(self, end_offset: int) -> bytes:
        """Returns the bytes between the header and a log offset that the iteration has passed."""
        return bytes(self._data[HEADER_BYTES : self._position_of(end_offset)])

    def bytes_from(self, position: int) -> bytes:
        """Returns the bytes from a file position to the end of the records read so far."""
        data = bytes(self._data[position : self.end_position])
        return data.ljust(self.end_position - position, b"\x00")  # the file may end in the padding

    def is_found_at(self, position: int, data: bytes) -> bool:
        """Returns whether the reader's copy of the file has these bytes at a position."""
        return self._data[position : position + len(data)] == data

    def payloads(self) -> Iterator[bytes]:
        """Yields the payload of each valid record in order, then sets the attributes."""
        position = self.end_position
        while position < self._stop:
            payload = self._read(position)
            if not payload:
                return
            position += RECORD_BYTES + len(payload) + (-len(payload) % ALIGNMENT)
            self.end_position = position
            yield payload

    def _read(self, position: int) -> bytes:
        """Returns the payload of a valid record, or nothing at the end; sets `damage`."""
        head = bytes(self._data[position : position + RECORD_BYTES])
        if not head.strip(b"\x00"):
            # If other bytes follow, the first page of a torn record was lost.
            if not self._rest_is_zero(position):
                self.damage = "zeros where a record should begin, but bytes follow"
            return b""
        payload = self._valid_payload(head, position)
        if not payload:
            self.damage = "the record's checksum, length or position does not match"
        return payload

    def _valid_payload(self, head: bytes, position: int) -> bytes:
        start = position + RECORD_BYTES
        if start > self._stop:
            return b""
        crc, length, stored_position = RECORD.unpack(head)
        if stored_position != position or start + length > self._stop:
            return b""
        # Verify the copy that is returned: a second access to a map may give other bytes.
        payload = bytes(self._data[start : start + length])
        return payload if crc == checksum(payload, checksum(head[4:], self._seed)) else b""

    def _rest_is_zero(self, position: int) -> bool:
        step = 1 << 20
        for start in range(position, self._stop, step):
            chunk = bytes(self._data[start : min(start + step, self._stop)])
            if chunk != bytes(len(chunk)):  # much faster than `strip`
                return False
        return True
