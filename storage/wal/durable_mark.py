"""The durable mark in a file header: everything before this offset is durable.

    mark := copy copy
    copy := offset u64 | crc32c u32, which starts from the checksum of the file's header

At the end of a log, a torn write looks the same as a durable record that was damaged later. The
mark distinguishes them: records before its offset must be intact, later ones may be incomplete.
The mark is written after each sync, without a sync of its own. The page cache survives a killed
process, and the next sync makes the mark durable as well.

Both copies are in the first sector of the file. If writing the mark is interrupted, one of them is
still intact.
"""

import struct

from storage.codec import checksum

_OFFSET = struct.Struct(">Q")
_COPY = struct.Struct(">QI")
MARK_BYTES = 2 * _COPY.size  # 24


def encode_mark(offset: int, seed: int) -> bytes:
    """Returns the mark; `seed` is the checksum of the file's header."""
    return 2 * _COPY.pack(offset, checksum(_OFFSET.pack(offset), seed))


def decode_mark(data: bytes, seed: int) -> int | None:
    """Returns the offset, or None if both copies are damaged."""
    copies = [_COPY.unpack_from(data, place) for place in (0, _COPY.size)]
    return max(
        [offset for offset, crc in copies if crc == checksum(_OFFSET.pack(offset), seed)],
        default=None,
    )
