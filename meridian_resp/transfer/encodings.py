"""The encodings of Redis: lengths, strings, LZF, intsets, listpacks, ziplists and zipmaps.

Decoded bytes come from clients. Malformed ones raise CommandError. A claimed length alone
never causes an allocation.
"""

from collections.abc import Iterator, Sequence
from typing import Final

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps

BAD_FORMAT: Final = "ERR Bad data format"

_END: Final = 0xFF
_UNKNOWN_COUNT: Final = 0xFFFF
#: The size of an integer, by its encoding byte.
_LISTPACK_INTEGERS: Final = {0xF1: 2, 0xF2: 3, 0xF3: 4, 0xF4: 8}
_ZIPLIST_INTEGERS: Final = {0xFE: 1, 0xC0: 2, 0xF0: 3, 0xD0: 4, 0xE0: 8}
_LZF_SLICE_BYTES: Final = 2048


def require(is_valid: bool) -> None:
    if not is_valid:
        raise CommandError(BAD_FORMAT)


class Cursor:
    """Reads `data[:end]` from the front."""

    def __init__(self, data: bytes, end: int) -> None:
        self._data = data
        self.at = 0
        self.end = end

    def take(self, length: int) -> bytes:
        start = self.at
        self.at += length
        require(self.at <= self.end)
        return self._data[start : self.at]

    def byte(self) -> int:
        require(self.at < self.end)
        self.at += 1
        return self._data[self.at - 1]

    def length(self, first: int | None = None) -> int:
        """Reads a length. `first` is its first byte, if that was read already."""
        first = self.byte() if first is None else first
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self.byte()
        require(first in (0x80, 0x81))
        return int.from_bytes(self.take(4 if first == 0x80 else 8))

    def unsigned(self, length: int) -> int:
        return int.from_bytes(self.take(length), "little")

    def decimal(self, length: int) -> bytes:
        """Reads a signed integer; returns it as text."""
        return b"%d" % int.from_bytes(self.take(length), "little", signed=True)


def encode_length(length: int) -> bytes:
    if length < 1 << 6:
        return length.to_bytes(1)
    if length < 1 << 14:
        return (0x4000 | length).to_bytes(2)
    return b"\x80" + length.to_bytes(4) if length < 1 << 32 else b"\x81" + length.to_bytes(8)


def encode_string(text: bytes) -> bytes:
    return encode_length(len(text)) + text


def encode_listpack(items: Sequence[bytes | int]) -> bytes:
    """Encodes strings and signed 64-bit integers."""
    pieces: list[bytes] = []
    for item in items:
        if isinstance(item, int):
            is_small = 0 <= item < 0x80
            entry = (
                bytes([item]) if is_small else b"\xf4" + item.to_bytes(8, "little", signed=True)
            )
        elif len(item) < 0x40:
            entry = bytes([0x80 | len(item)]) + item
        else:
            entry = b"\xf0" + len(item).to_bytes(4, "little") + item
        size = len(entry)
        highest, *lower = range(7 * _back_length_bytes(size) - 7, -1, -7)
        pieces += entry, bytes([size >> highest, *[size >> one & 0x7F | 0x80 for one in lower]])
    body, count = b"".join(pieces), min(len(items), _UNKNOWN_COUNT)
    return (len(body) + 7).to_bytes(4, "little") + count.to_bytes(2, "little") + body + b"\xff"


def _back_length_bytes(length: int) -> int:
    """Returns the size of the length that follows an entry of a listpack, 7 bits per byte.

    The lengths 2^14 - 1, 2^21 - 1 and 2^28 - 1 have a leading zero byte, which Redis 7 needs.
    Redis 8.8 and Valkey 9.1 leave it out.
    """
    return 1 if length < 128 else -(-(length + 1).bit_length() // 7)


def decompress(data: bytes, length: int) -> Steps[bytes]:
    """Expands LZF data to exactly `length` bytes."""
    cursor, output = Cursor(data, len(data)), bytearray()
    pause_at = _LZF_SLICE_BYTES
    while cursor.at < cursor.end:
        count, low_bits = divmod(cursor.byte(), 32)
        if count:
            count += 2 + (cursor.byte() if count == 7 else 0)
            distance = low_bits * 256 + cursor.byte() + 1
            start = len(output) - distance
            require(start >= 0)
            # A copy that overlaps its own output repeats it.
            output += (output[start : start + count] * (count // distance + 1))[:count]
        else:
            output += cursor.take(low_bits + 1)
        require(len(output) <= length)
        if cursor.at > pause_at:
            pause_at += _LZF_SLICE_BYTES
            yield
    require(len(output) == length)
    return bytes(output)


def intset_items(data: bytes) -> Iterator[bytes]:
    cursor = Cursor(data, len(data))
    width, count = cursor.unsigned(4), cursor.unsigned(4)
    require(width in (2, 4, 8) and width * count == cursor.end - cursor.at)
    for _ in range(count):
        yield cursor.decimal(width)


def listpack_items(data: bytes) -> Iterator[bytes]:
    cursor = Cursor(data, len(data) - 1)
    require(cursor.unsigned(4) == len(data) and data[-1] == _END)
    claimed, count = cursor.unsigned(2), 0
    while (start := cursor.at) < cursor.end:
        item = _listpack_item(cursor)
        length, repeated = cursor.at - start, 0
        back_length = cursor.take((length.bit_length() + 6) // 7)
        if not back_length[0]:  # see `_back_length_bytes`
            back_length += cursor.take(1)
        for byte in back_length:
            repeated = repeated << 7 | byte & 0x7F
        require(repeated == length)
        count += 1
        yield item
    require(claimed in (count, _UNKNOWN_COUNT))


def _listpack_item(cursor: Cursor) -> bytes:
    first = cursor.byte()
    if first < 0x80:
        return b"%d" % first
    if first < 0xC0:
        return cursor.take(first & 0x3F)
    if first < 0xE0:
        return b"%d" % (((first & 0x0F) - (first & 0x10)) * 256 + cursor.byte())
    if first < 0xF0:
        return cursor.take((first & 0x0F) << 8 | cursor.byte())
    if first == 0xF0:
        return cursor.take(cursor.unsigned(4))
    require(first in _LISTPACK_INTEGERS)
    return cursor.decimal(_LISTPACK_INTEGERS[first])


def ziplist_items(data: bytes) -> Iterator[bytes]:
    cursor = Cursor(data, len(data) - 1)
    require(cursor.unsigned(4) == len(data) and data[-1] == _END)
    tail, claimed, count = cursor.unsigned(4), cursor.unsigned(2), 0
    previous = cursor.at
    while (start := cursor.at) < cursor.end:
        first = cursor.byte()
        require(first != _END)
        require((cursor.unsigned(4) if first == 0xFE else first) == start - previous)
        previous, count = start, count + 1
        yield _ziplist_item(cursor)
    require(tail == previous and claimed in (count, _UNKNOWN_COUNT))


def _ziplist_item(cursor: Cursor) -> bytes:
    first = cursor.byte()
    if first < 0x40:
        return cursor.take(first)
    if first < 0x80:
        return cursor.take((first & 0x3F) << 8 | cursor.byte())
    if first == 0x80:
        return cursor.take(int.from_bytes(cursor.take(4)))
    if 0xF1 <= first <= 0xFD:
        return b"%d" % (first - 0xF1)
    require(first in _ZIPLIST_INTEGERS)
    return cursor.decimal(_ZIPLIST_INTEGERS[first])


def zipmap_items(data: bytes) -> Iterator[bytes]:
    cursor = Cursor(data, len(data) - 1)
    claimed, count = cursor.byte(), 0
    require(data[-1] == _END)
    while cursor.at < cursor.end:
        yield cursor.take(_zipmap_length(cursor))
        length, unused = _zipmap_length(cursor), cursor.byte()
        yield cursor.take(length + unused)[:length]
        count += 1
    require(claimed in (count, 0xFE))


def _zipmap_length(cursor: Cursor) -> int:
    first = cursor.byte()
    require(first != _END)
    return cursor.unsigned(4) if first == 0xFE else first
