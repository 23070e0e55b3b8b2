"""Appends records to one segment of the write-ahead log.

Each `append` is one write call. If it fails, the file position is unchanged, and the header of the
failed record is overwritten with zeros, so that a completely written record is not replayed after
a crash. If this fails as well, the writer is `broken` and accepts no more appends. The base offset
of the next segment then tells readers to ignore the end of this one.
"""

import contextlib
from typing import TYPE_CHECKING

from storage.codec import checksum
from storage.wal.durable_mark import encode_mark
from storage.wal.format import (
    ALIGNMENT,
    HEADER_BYTES,
    MARK_AT,
    PADDING,
    RECORD_BYTES,
    RECORD_TAIL,
    SEGMENT_BYTES_MAX,
    SegmentHeader,
)

if TYPE_CHECKING:
    from storage.files import File

_pack_tail = RECORD_TAIL.pack
_ZERO_HEADER = bytes(RECORD_BYTES)
#: Payloads from this length on are passed to the system without copying. Copying 1 MB twice took a
#: seventh of the time of a SET (2026-11-30).
_PARTS_BYTES_MIN = 1 << 16


class SegmentWriter:
    """The end of the open segment.

    Attributes:
        broken: a failed append could not be undone in the file. Start a new segment before the
            next append.
        appended_offset: log offset after the last record.
    """

    __slots__ = ("_seed", "_to_offset", "appended_offset", "broken", "file", "header")

    def __init__(self, file: File, header: SegmentHeader) -> None:
        """Continues a segment whose header is written. `file.position` is its end."""
        assert file.position >= HEADER_BYTES, file.position
        self.file = file
        self.header = header
        self.broken = False
        self._seed = header.seed()
        self._to_offset = header.base_offset - HEADER_BYTES
        self.appended_offset = file.position + self._to_offset

    @classmethod
    def start(
        cls, file: File, header: SegmentHeader, durable_offset: int, opening: bytes = b""
    ) -> SegmentWriter:
        """Starts a segment in a preallocated file by writing its header.

        Args:
            opening: the first record, if there is one. It is written before the header.

        Raises:
            OSError: the header could not be written, so there is no segment in the file.
        """
        file.position = HEADER_BYTES
        writer = cls(file, header)
        if opening:
            writer.append(opening)
        file.write_at(0, header.encode(durable_offset))
        return writer

    @property
    def number(self) -> int:
        return self.header.number

    @property
    def position(self) -> int:
        """File position after the last record."""
        return self.file.position

    def append(self, payload: bytes) -> int:
        """Writes one record of at least one byte; returns the log offset after it.

        Raises:
            OSError: nothing was appended.
        """
        file = self.file
        position = file.position
        length = len(payload)
        tail = _pack_tail(length, position)
        crc = checksum(payload, checksum(tail, self._seed)).to_bytes(4, "big")
        try:
            if length < _PARTS_BYTES_MIN:
                file.append(crc + tail + payload + PADDING[-length & 3])
            else:
                file.append_parts((crc + tail, payload, PADDING[-length & 3]))
        except OSError:
            self._undo()
            raise
        self.appended_offset = end = file.position + self._to_offset
        return end

    def mark(self, durable_offset: int) -> None:
        """Writes the durable offset of the log to the header. The next sync makes it durable.

        Raises:
            OSError: the header contains either the previous mark or this one.
        """
        self.file.write_at(MARK_AT, encode_mark(durable_offset, self._seed))

    def has_room(self, length: int) -> bool:
        """Returns whether a payload of this length fits below the size limit of segments."""
        needed = RECORD_BYTES + length + ALIGNMENT
        return self.file.position + needed <= SEGMENT_BYTES_MAX

    def _undo(self) -> None:
        self.broken = True
        with contextlib.suppress(OSError):
            self.file.write_at(self.file.position, _ZERO_HEADER)
            self.broken = False
