"""Table metadata, as stored in the manifest and in the table itself.

A table stores the same bytes in its properties section, but with `size` 0. So the content of a
directory can be determined without its manifest.
"""

from attrs import evolve, frozen

from storage.codec import decode_blob, decode_varint, encode_blob, encode_varint
from storage.errors import CorruptionError, FormatVersionError
from storage.keys import element_prefix, owner_of

FORMAT = 2


@frozen
class TableMetadata:
    """One immutable table file.

    Attributes:
        number: file number; the name is `filenames.table_name(number)`.
        size: length of the file in bytes.
        smallest: the first key.
        largest: the last key.
        entries: number of records, including tombstones.
        tombstones: number of tombstones.
        oldest_version: lowest version of any record; 0 for an empty table.
        newest_version: highest version of any record.
        raw_bytes: size of all keys and records before compression.
        created_ms: wall clock when the table was written, ms since 1970.
    """

    number: int
    size: int
    smallest: bytes
    largest: bytes
    entries: int = 0
    tombstones: int = 0
    oldest_version: int = 0
    newest_version: int = 0
    raw_bytes: int = 0
    created_ms: int = 0

    @property
    def end(self) -> bytes:
        """The exclusive upper bound of the keys."""
        return self.largest + b"\x00"

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Returns whether the table may contain keys in `[start, end)`."""
        return self.smallest < end and start < self.end

    def predates(self, first: bytes, last: bytes) -> bool:
        """Returns whether both keys are elements of one generation that is newer than the table.

        No element has a version below its generation, so the table has no key between them.
        """
        owner = owner_of(first)
        generation = int.from_bytes(first[len(owner) : len(owner) + 8], "big")
        if not owner or generation <= self.newest_version:
            return False
        return last.startswith(element_prefix(owner, generation))

    def with_size(self, size: int) -> TableMetadata:
        return evolve(self, size=size)


def encode_metadata(metadata: TableMetadata) -> bytes:
    numbers = (
        metadata.number,
        metadata.size,
        metadata.entries,
        metadata.tombstones,
        metadata.oldest_version,
        metadata.newest_version,
        metadata.raw_bytes,
        metadata.created_ms,
    )
    keys = (metadata.smallest, metadata.largest)
    head = bytes((FORMAT,)) + b"".join(map(encode_varint, numbers))
    return head + b"".join(map(encode_blob, keys))


def decode_metadata(data: bytes) -> TableMetadata:
    """Decodes the metadata of a table.

    Raises:
        CorruptionError: the bytes are malformed, or more bytes follow.
        FormatVersionError: they were written by a newer version.
    """
    if not data:
        raise CorruptionError("", 0, "table metadata is missing")
    if data[0] != FORMAT:
        raise FormatVersionError("table metadata", data[0], FORMAT)
    offset = 1
    numbers: list[int] = []
    for _ in range(8):
        value, offset = decode_varint(data, offset)
        numbers.append(value)
    smallest, offset = decode_blob(data, offset)
    largest, offset = decode_blob(data, offset)
    if offset != len(data):
        raise CorruptionError("", offset, "unexpected bytes follow the table metadata")
    number, size, *counts = numbers
    return TableMetadata(number, size, smallest, largest, *counts)
