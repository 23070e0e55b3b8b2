"""The stream that replicas follow: its id, its offset, and its last bytes, which are the backlog.

A replica may continue at an offset only if its data is what this server had there. So an id
stands for one uninterrupted run of the stream in one process. It is never stored, and it is
replaced as soon as a write could be missing from the stream. No I/O.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from meridian_resp.transfer.payloads import Extension

_CHUNK_BYTES: Final = 64 << 10


class History:
    """An offset is the number of bytes before a place; PSYNC and INFO add 1 to some of them.

    Attributes:
        former_identifier, former_end: the stream of the primary that this server has replaced,
            and the offset up to which both are the same. Otherwise empty and 0.
        start, end: the backlog has the bytes between these offsets.
        unproven: the extensions that a Redis replica of this stream may lack.
    """

    def __init__(self, identifier: str) -> None:
        self.identifier = identifier
        self.former_identifier, self.former_end = "", 0
        self.start = self.end = 0
        self.unproven: set[Extension] = set()
        #: A Redis replica below this offset needs a file, which it refuses if it is not fit. In
        #: the stream, it would skip the commands that it cannot run.
        self._redis_start = 0
        #: The backlog: full chunks, and the bytes after them.
        self._chunks: deque[bytes] = deque()
        self._tail = bytearray()

    def rename(self, identifier: str) -> None:
        """No replica can continue afterwards, until it has got the new id."""
        self.identifier, self.former_identifier, self.former_end = identifier, "", 0
        self.unproven, self._redis_start = set(), 0

    def note_extensions(self, extensions: set[Extension]) -> None:
        """Must follow `append` if its commands need extensions."""
        if extensions & self.unproven:
            self.unproven -= extensions
            self._redis_start = self.end

    def inherit(self, identifier: str, offset: int) -> None:
        """Continues another stream, which the backlog has recorded, from an offset on."""
        self.former_identifier, self.former_end = identifier, offset
        self._redis_start = offset + 1  # its extensions and its number of databases are unknown
        self.cut(offset)

    def has(self, identifier: str, offset: int, *, is_meridian: bool) -> bool:
        """Returns whether a replica with this position can continue."""
        is_former = identifier == self.former_identifier != "" and offset <= self.former_end
        start = self.start if is_meridian else max(self.start, self._redis_start)
        return (identifier == self.identifier or is_former) and start <= offset <= self.end

    def append(self, data: bytes, bytes_max: int) -> None:
        """Keeps at least the last `bytes_max` bytes, and less than one chunk more."""
        rest, tail = memoryview(data), self._tail
        if len(data) > bytes_max:
            self.clear(self.end + len(data) - bytes_max)
            rest = rest[-bytes_max:]
        self.end += len(rest)
        while rest:
            room = _CHUNK_BYTES - len(tail)
            tail += rest[:room]
            rest = rest[room:]
            if len(tail) == _CHUNK_BYTES:
                self._chunks.append(bytes(tail))
                tail.clear()
        self.trim(bytes_max)

    def trim(self, bytes_max: int) -> None:
        while self.end - self.start - _CHUNK_BYTES >= bytes_max:
            self.start += len(self._chunks.popleft())

    def after(self, offset: int) -> list[bytes]:
        """Returns the bytes from an offset to the end. It copies at most two chunks."""
        assert self.start <= offset <= self.end
        skipped, at = divmod(offset - self.start, _CHUNK_BYTES)
        first, *others = [*self._chunks, bytes(self._tail)][skipped:]
        return [piece for piece in (first[at:], *others) if piece]

    def cut(self, offset: int) -> None:
        """Makes the stream end at an offset. If the backlog lacks it, it is empty afterwards."""
        if not self.start < offset <= self.end:
            self.clear(offset)
        full, length = divmod(offset - self.start, _CHUNK_BYTES)
        while len(self._chunks) > full:
            self._tail[:] = self._chunks.pop()
        del self._tail[length:]
        self.end = offset

    def clear(self, offset: int) -> None:
        self._chunks.clear()
        self._tail.clear()
        self.start = self.end = offset
