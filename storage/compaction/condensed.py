"""Condensed segments: the last record of each key in a log segment.

    file  := piece*
    piece := length u32 | crc32c u32 | list of keys, list of their records (marshal, version 2)

The server writes the file beside the segment, and one worker of the same build reads it, so the
format has no version (see condensing.py). With `marshal`, writing and reading a record costs 0.1
us; as an effect of a batch it costs 1.5 us. All keys of a piece have the same first byte.
"""

import marshal
import struct
from collections.abc import Iterator
from typing import Final

from storage.codec import checksum
from storage.errors import CorruptionError
from storage.files import Mapped

_HEAD: Final = struct.Struct(">II")
#: Newer versions look for repeated objects, which costs time and finds none here.
_MARSHAL_VERSION: Final = 2


def encode_piece(keys: list[bytes], records: list[bytes]) -> bytes:
    body = marshal.dumps((keys, records), _MARSHAL_VERSION)
    return _HEAD.pack(len(body), checksum(body)) + body


def read_pieces(
    data: Mapped, name: str, size: int
) -> Iterator[tuple[int, list[bytes], list[bytes]]]:
    """Yields (length in bytes, keys, records) for each piece of a file.

    Args:
        size: the length of the file when it was written.

    Raises:
        CorruptionError: the file has changed.
    """
    if len(data) != size:
        raise CorruptionError(name, None, f"the file has {len(data)} bytes instead of {size}")
    position = 0
    while position < size:
        if position + _HEAD.size > size:
            raise CorruptionError(name, position, "the file ends inside a piece header")
        length, crc = _HEAD.unpack_from(data, position)
        start = position + _HEAD.size
        body = bytes(data[start : start + length])
        if not length or len(body) != length or checksum(body) != crc:
            raise CorruptionError(name, position, "a piece is empty or has a wrong checksum")
        position = start + length
        keys, records = marshal.loads(
            body
        )  # safe: this build wrote the bytes, and their checksum matches
        yield _HEAD.size + length, keys, records
