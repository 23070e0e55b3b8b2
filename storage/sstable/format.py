"""The bytes of a table file. They are described in docs/formats/sstable.md.

table   := data block* | filter | index | properties | footer
block   := payload | compression u8 | crc32c u32          (crc over payload and compression)
footer  := section * 4 | format u32 | crc32c u32 | magic 8
section := offset u64 | length u64 | crc32c u32

The second section is unused. The footer keeps its size in all formats, so that a table of another
format is not mistaken for a damaged one.
"""

import struct

from attrs import frozen

from storage.codec import checksum
from storage.errors import CorruptionError, FormatVersionError
from storage.files import Mapped

FORMAT = 2
MAGIC = b"MERIDSST"

COMPRESSION_NONE = 0
COMPRESSION_ZSTD = 1

BLOCK_TRAILER = struct.Struct(">BI")
BLOCK_TRAILER_BYTES = BLOCK_TRAILER.size  # 5

_SECTION = struct.Struct(">QQI")
_TAIL = struct.Struct(">II8s")
_SECTIONS = 4
FOOTER_BYTES = _SECTIONS * _SECTION.size + _TAIL.size  # 96


@frozen
class Section:
    """Position and checksum of a part of the file."""

    offset: int
    length: int
    crc: int

    @property
    def end(self) -> int:
        return self.offset + self.length


@frozen
class Footer:
    """The last bytes of a table, with the positions of its sections. `filter` may be empty."""

    filter: Section
    index: Section
    properties: Section

    def encode(self) -> bytes:
        """Returns the 96 bytes of the footer."""
        sections = (self.filter, Section(0, 0, 0), self.index, self.properties)
        head = b"".join(_SECTION.pack(part.offset, part.length, part.crc) for part in sections)
        head += FORMAT.to_bytes(4, "big")
        return head + checksum(head).to_bytes(4, "big") + MAGIC


def decode_footer(data: Mapped, name: str) -> Footer:
    """Returns the footer of a table file. Verifies that the sections fill the file without gaps.

    Raises:
        CorruptionError: the footer is missing or damaged.
        FormatVersionError: the file was written by a newer version.
    """
    start = len(data) - FOOTER_BYTES
    if start < 0:
        raise CorruptionError(name, None, f"{len(data)} bytes are too few for a table")
    raw = bytes(data[start:])
    version, crc, magic = _TAIL.unpack_from(raw, FOOTER_BYTES - _TAIL.size)
    if magic != MAGIC:
        raise CorruptionError(name, start, "the footer's magic does not match")
    if crc != checksum(raw[: FOOTER_BYTES - 12]):
        raise CorruptionError(name, start, "the footer's checksum does not match")
    if version != FORMAT:
        raise FormatVersionError(name, version, FORMAT)
    parts = [Section(*_SECTION.unpack_from(raw, index * _SECTION.size)) for index in (0, 2, 3)]
    ends = [part.end for part in parts]
    if [part.offset for part in parts[1:]] + [start] != ends:
        raise CorruptionError(name, start, "the sections do not follow one another")
    return Footer(*parts)


def read_section(data: Mapped, section: Section, name: str) -> bytes:
    """Returns the bytes of a section.

    Raises:
        CorruptionError: the checksum does not match.
    """
    raw = bytes(data[section.offset : section.end])
    if len(raw) != section.length or checksum(raw) != section.crc:
        raise CorruptionError(name, section.offset, "a section's checksum does not match")
    return raw
