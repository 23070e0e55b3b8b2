"""Splits a byte stream into frames (docs/protocols/peer.md).

    frame := length u32 of the body | crc32c u32 of the body | body

A body is one encoded message, or empty for a keepalive. The reader checks the length before it
buffers a body, and the checksum before it returns one. An invalid frame ends the stream; the
frames before it are still delivered.

Incomplete frames are kept in one buffer. With a list of chunks, a peer that sends two bytes at a
time would use twenty times as much memory.
"""

import struct
from typing import Final

from storage.codec import checksum

#: On the wire.
HEADER: Final = struct.Struct(">II")
HEADER_BYTES: Final = HEADER.size
FRAME_BYTES_MAX: Final = 16 << 20

KEEPALIVE: Final = HEADER.pack(0, checksum(b""))


def encode_frame(body: bytes) -> bytes:
    """Returns the frame of a body of at most `FRAME_BYTES_MAX`."""
    assert len(body) <= FRAME_BYTES_MAX, len(body)
    return HEADER.pack(len(body), checksum(body)) + body


class FrameReader:
    """An incremental parser of frames.

    Attributes:
        failure: "oversize" or "checksum" after an invalid frame, otherwise empty.
    """

    def __init__(self, bytes_max: int = FRAME_BYTES_MAX) -> None:
        self._bytes_max = bytes_max
        self._data = b""
        self._at = 0
        #: An incomplete frame, and its minimum length.
        self._partial = bytearray()
        self._needed = 0
        self.failure = ""

    @property
    def buffered_bytes(self) -> int:
        return len(self._partial) + len(self._data) - self._at

    def push(self, data: bytes) -> None:
        """Adds a chunk. All complete frames before it must have been read."""
        if self._partial:
            self._partial += data
            if len(self._partial) < self._needed:
                return
            data = bytes(self._partial)
            self._partial.clear()
        self._data = data
        self._at = 0

    def next(self) -> bytes | None:
        """Returns the body of the next complete frame, or None."""
        data, at = self._data, self._at
        if self.failure or not data:
            return None
        available = len(data) - at
        if available < HEADER_BYTES:
            self._keep(HEADER_BYTES)
            return None
        length, expected = HEADER.unpack_from(data, at)
        if length > self._bytes_max:
            self._fail("oversize")
            return None
        end = at + HEADER_BYTES + length
        if len(data) < end:
            self._keep(HEADER_BYTES + length)
            return None
        body = data[at + HEADER_BYTES : end]
        if checksum(body) != expected:
            self._fail("checksum")
            return None
        self._at = end
        return body

    def feed(self, data: bytes) -> list[bytes]:
        """Adds a chunk and returns all complete bodies, faster than `push` and `next`."""
        if self.failure:
            return []
        self.push(data)
        data, at = self._data, self._at
        bodies: list[bytes] = []
        size = len(data)
        unpack = HEADER.unpack_from
        while size - at >= HEADER_BYTES:
            length, expected = unpack(data, at)
            start = at + HEADER_BYTES
            end = start + length
            if end > size or length > self._bytes_max:
                break
            body = data[start:end]
            if checksum(body) != expected:
                break
            bodies.append(body)
            at = end
        self._at = at
        if at < size:
            left_over = self.next()  # buffers the rest, or sets `failure`
            assert left_over is None, "the loop above stopped before a frame that is whole"
        else:
            self._data, self._at = b"", 0
        return bodies

    def rest(self) -> bytes:
        """Removes and returns the bytes that have not been parsed."""
        rest = bytes(self._partial) + self._data[self._at :]
        self._partial.clear()
        self._data, self._at = b"", 0
        return rest

    def _keep(self, needed: int) -> None:
        self._partial += self._data[self._at :]
        self._needed = needed
        self._data, self._at = b"", 0

    def _fail(self, reason: str) -> None:
        self.failure = reason
        self._partial.clear()
        self._data, self._at = b"", 0
