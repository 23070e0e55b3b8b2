"""Writes a table file from sorted entries, syncs it and returns its metadata.

Entries are collected and divided into blocks in bulk. Lengths are summed and searched in C, so
that Python code runs per block and not per entry: 0.9 us per entry of 100 bytes, of which 0.5 us
is the Bloom filter. Block boundaries depend only on the entries, not on how they were passed to
`extend`, so equal input gives equal files.

The builder keeps in memory the entries not yet written (up to about `WRITE_BYTES`), 8 bytes per
key for the filter, and the index. The format is described in format.py and
docs/formats/sstable.md.
"""

from bisect import bisect_left
from collections.abc import Generator, Sequence
from itertools import accumulate, islice
from operator import add, itemgetter, lt

from storage.codec import U32, checksum
from storage.files import File
from storage.options import TableOptions
from storage.records import HEADER_BYTES, TOMBSTONE
from storage.sstable.block import BlockCodec, encode_block
from storage.sstable.bloom import FilterBuilder
from storage.sstable.format import Footer, Section
from storage.sstable.metadata import TableMetadata, encode_metadata

WRITE_BYTES = 1 << 17
# Sync in steps. A single sync of the whole table would be a system call of tens of milliseconds.
SYNC_BYTES = 1 << 20
#: The builder computes one checksum for each part of this size. Snapshots are verified with them.
CHECKED_BYTES = 1 << 17
_ENTRIES_PENDING_MAX = 4096

_flags = itemgetter(0)
_version = itemgetter(slice(1, 9))
# Maps every flags byte to 1 if it marks a tombstone, so that tombstones are counted in C.
_TOMBSTONE_TABLE = bytes(1 if flags & TOMBSTONE else 0 for flags in range(256))


class TableBuilder:
    """Builds one table file. The caller must close it with `finish` or `abandon`.

    Attributes:
        checksums: one checksum for every `CHECKED_BYTES` of the file.
    """

    def __init__(
        self,
        file: File,
        options: TableOptions,
        *,
        number: int = 0,
        created_ms: int = 0,
    ) -> None:
        """Starts a table in an empty file.

        Args:
            file: written sequentially and closed by `finish`.
            options: block size, Bloom filter bits, compression.
            number: file number for the metadata.
            created_ms: wall clock for the metadata.
        """
        self.checksums: list[int] = []
        self._file = file
        self._options = options
        self._number = number
        self._created_ms = created_ms
        self._codec = BlockCodec(options.compression_level)
        bits = options.bloom_bits_per_key
        self._filter = FilterBuilder(bits) if bits else None
        self._keys: list[bytes] = []
        self._records: list[bytes] = []
        self._pending_bytes = 0
        self._output: list[bytes] = []
        self._output_bytes = 0
        self._unsynced_bytes = 0
        self._offset = 0
        self._separators: list[bytes] = []
        self._separator_bytes = 0
        self._stored_lengths: list[bytes] = []
        self._smallest: bytes | None = None
        self._largest = b""
        self._entries = 0
        self._tombstones = 0
        self._raw_bytes = 0
        self._oldest = b"\xff" * 8
        self._newest = b"\x00" * 8

    @property
    def bytes_written(self) -> int:
        """Size of the file so far, including entries that are not in blocks yet."""
        return self._offset + self._pending_bytes

    @property
    def size_bytes(self) -> int:
        """`bytes_written` and the keys of the index, which may far exceed compressed blocks."""
        return self.bytes_written + self._separator_bytes

    @property
    def entries(self) -> int:
        """Number of entries added so far."""
        return self._entries + len(self._keys)

    def add(self, key: bytes, record: bytes) -> None:
        """Adds one entry. Keys must be added in strictly ascending order."""
        self._keys.append(key)
        self._records.append(record)
        self._pending_bytes += len(key) + len(record)
        if len(self._keys) >= _ENTRIES_PENDING_MAX or self._pending_bytes >= WRITE_BYTES:
            self._take_pending()

    def extend(self, keys: Sequence[bytes], records: Sequence[bytes]) -> None:
        """Adds entries in strictly ascending key order, 0.3 us faster each than `add`."""
        # Add the entries in portions that stay in the CPU cache between the passes over them.
        for start in range(0, len(keys), _ENTRIES_PENDING_MAX):
            self._keys.extend(keys[start : start + _ENTRIES_PENDING_MAX])
            self._records.extend(records[start : start + _ENTRIES_PENDING_MAX])
            self._take_pending()

    def finish(self) -> TableMetadata:
        """Writes the rest, then syncs and closes the file.

        The caller must sync the directory before the manifest lists the file.

        Raises:
            OSError: the table is incomplete. The file was closed.
        """
        slices = self.finish_slices()
        while True:
            try:
                next(slices)
            except StopIteration as end:
                metadata: TableMetadata = end.value
                return metadata

    def finish_slices(self) -> Generator[int, None, TableMetadata]:
        """Runs `finish` in slices of a few milliseconds; yields the bytes written by each."""
        try:
            before = self._offset
            self._take_pending(last=True)
            yield self._offset - before
            bloom = b""
            if self._filter is not None:
                bloom = yield from self._filter.finish_slices()
            before = self._offset
            metadata = self._metadata()
            self._write_sections(bloom, metadata)
            self._flush()
            self._file.sync()
            yield self._offset - before
        finally:
            self._file.close()
        return metadata.with_size(self._offset)

    def abandon(self) -> None:
        """Closes the unfinished file. The caller removes it."""
        self._file.close()

    def _take_pending(self, *, last: bool = False) -> None:
        """Writes the pending entries as blocks; an incomplete block only if `last`."""
        keys, records = self._keys, self._records
        if not keys:
            return
        self._check_order()
        sizes = map(add, map(len, keys), map(len, records), strict=True)
        ends = list(accumulate(sizes, initial=0))
        target = self._options.block_bytes
        start = 0
        while start < len(keys):
            # A block ends with the entry that makes it reach the target size.
            end = bisect_left(ends, ends[start] + target, start + 1)
            if end > len(keys):
                if not last:
                    break
                end = len(keys)
            self._write_block(keys[start:end], records[start:end])
            start = end
        if start:
            self._account(keys[:start], records[:start])
            self._raw_bytes += ends[start]
            del keys[:start]
            del records[:start]
        self._pending_bytes = ends[-1] - ends[start]

    def _check_order(self) -> None:
        keys = self._keys
        ascending = all(map(lt, keys, islice(keys, 1, None), strict=False))
        if not ascending or (self._entries and keys[0] <= self._largest):
            raise ValueError("entries of a table must be in strictly ascending key order")

    def _account(self, keys: list[bytes], records: list[bytes]) -> None:
        """Adds written entries to the filter and the metadata."""
        if min(map(len, records)) < HEADER_BYTES:
            raise ValueError("a record is shorter than its header")
        if self._filter is not None:
            self._filter.add_keys(keys)
        versions = list(map(_version, records))
        self._oldest = min(self._oldest, min(versions))
        self._newest = max(self._newest, max(versions))
        self._tombstones += sum(bytes(map(_flags, records)).translate(_TOMBSTONE_TABLE))
        self._entries += len(keys)

    def _write_block(self, keys: list[bytes], records: list[bytes]) -> None:
        if self._smallest is None:
            self._smallest = keys[0]
        self._separators.append(separator(self._largest, keys[0]) if self._separators else keys[0])
        self._separator_bytes += len(self._separators[-1])
        self._largest = keys[-1]
        stored = self._codec.seal(encode_block(keys, records))
        self._stored_lengths.append(U32.pack(len(stored)))
        self._write(stored)

    def _metadata(self) -> TableMetadata:
        return TableMetadata(
            number=self._number,
            size=0,
            smallest=self._smallest or b"",
            largest=self._largest,
            entries=self._entries,
            tombstones=self._tombstones,
            oldest_version=int.from_bytes(self._oldest, "big") if self._entries else 0,
            newest_version=int.from_bytes(self._newest, "big"),
            raw_bytes=self._raw_bytes,
            created_ms=self._created_ms,
        )

    def _write_sections(self, bloom: bytes, metadata: TableMetadata) -> None:
        has_blocks = bool(self._separators)
        index = encode_block(self._separators, self._stored_lengths) if has_blocks else b""
        sections = [
            self._write_section(section) for section in (bloom, index, encode_metadata(metadata))
        ]
        self._write(Footer(*sections).encode())

    def _write_section(self, data: bytes) -> Section:
        section = Section(self._offset, len(data), checksum(data))
        self._write(data)
        return section

    def _write(self, data: bytes) -> None:
        self._output.append(data)
        self._offset += len(data)
        self._output_bytes += len(data)
        if self._output_bytes >= WRITE_BYTES:
            self._flush()

    def _flush(self) -> None:
        if self._output:
            data = b"".join(self._output)
            self._file.append(data)
            self._output.clear()
            self._unsynced_bytes += self._output_bytes
            self._output_bytes = 0
            self._add_checksums(memoryview(data))
            if self._unsynced_bytes >= SYNC_BYTES:
                self._file.sync()
                self._unsynced_bytes = 0

    def _add_checksums(self, data: memoryview) -> None:
        missing = (len(data) - self._offset) % CHECKED_BYTES
        if missing:
            self.checksums[-1] = checksum(data[:missing], self.checksums[-1])
        for start in range(missing, len(data), CHECKED_BYTES):
            self.checksums.append(checksum(data[start : start + CHECKED_BYTES]))


def separator(before: bytes, key: bytes) -> bytes:
    """Returns the shortest prefix of `key` that is greater than `before`, for the index."""
    low, high = 0, min(len(before), len(key))
    while low < high:
        middle = (low + high + 1) // 2
        if before[:middle] == key[:middle]:
            low = middle
        else:
            high = middle - 1
    return key[: low + 1]
