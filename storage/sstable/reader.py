"""Reads a memory-mapped table. Blocks are parsed on demand and kept in a shared cache.

Opening a table reads the footer and the index (a sorted list of separators).
A lookup probes the Bloom filter, finds the block with a `bisect` in the separators, gets it from
the cache, and finds the key with a `bisect` in the block.

The kernel may drop a page of the map at any time, and the disk may return other bytes when the
page is read again. So bytes are always copied from the map first, and the copy is verified. The
index and properties are copied when the table is opened, the filter at the first
lookup, and a block whenever it is parsed. If verification fails, the part is read again from the
file itself, since the map may have lost a page (bus_errors.py).

A damaged filter is ignored: lookups still find every key, but read unnecessary blocks. A damaged
index is rebuilt from the blocks. Any other damage raises `CorruptionError`, except in a read of a
collection that is newer than the table.

The map remains valid after the file was removed, until `close`. All results are copies.
"""

import errno
import logging
from array import array
from bisect import bisect_left, bisect_right
from collections.abc import Callable, Generator, Iterator, Sequence
from itertools import accumulate, islice, pairwise
from operator import lt
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from storage.codec import checksum
from storage.errors import ClosedError, CorruptionError
from storage.files import FileSystem, Mapped
from storage.keys import KeyRange
from storage.os_files import release_pages, request_pages
from storage.records import version_of
from storage.sstable.block import Block, BlockCodec, stored_length
from storage.sstable.bloom import open_filter
from storage.sstable.cache import BlockCache
from storage.sstable.format import Section, decode_footer, read_section
from storage.sstable.metadata import TableMetadata, decode_metadata

if TYPE_CHECKING:
    from storage.errors import CorruptionError

Chunk = tuple[Sequence[bytes], Sequence[bytes]]
"""Keys in ascending order, and their records: what scans and merges work on, block by block."""

_RELEASE_BYTES = 1 << 20
#: See `BlockCache.releases_pages`. Reading one block maps 64 KB around it.
_LOADS_PER_RELEASE = 32
# Errors that concern this file, not the state of the process or the whole directory.
_LOST = (errno.ENOENT, errno.EIO, errno.EBADMSG, errno.EUCLEAN, errno.ESTALE)

logger = logging.getLogger(__name__)


@frozen
class Loss:
    """The unreadable part of a table.

    Attributes:
        ranges: the key ranges, in order.
        records: number of records in them, including tombstones.
    """

    ranges: Sequence[KeyRange]
    records: int


class Table:
    """One open table. Its methods are synchronous and block only on page faults.

    Attributes:
        metadata: the metadata from the manifest.
        negatives, false_positives: lookups of absent keys that the filter did and did not reject.
        problem: damage to the index that was repaired in memory, or None.
    """

    __slots__ = (
        "_cache",
        "_cache_base",
        "_codec",
        "_damage",
        "_data",
        "_files",
        "_filter",
        "_loads",
        "_may_contain",
        "_offsets",
        "_separators",
        "false_positives",
        "metadata",
        "name",
        "negatives",
        "problem",
    )

    def __init__(
        self,
        files: FileSystem,
        name: str,
        metadata: TableMetadata | None,
        cache: BlockCache | None,
        damage: KnownDamage | None = None,
    ) -> None:
        """Maps and opens a table file.

        Args:
            files: the data directory.
            name: file name.
            metadata: the metadata from the manifest; None uses that of the file.
            cache: shared cache of parsed blocks; None parses a block at every use (workers).
            damage: records damage that later reads find.

        Raises:
            CorruptionError: the file is damaged, missing or not the one that `metadata` describes.
            FormatVersionError: it was written by a newer version.
            OSError: it cannot be mapped now, for example because too many files are open.
        """
        self.name = name
        self._files = files
        self._damage = damage
        self._data: Mapped | None = _map(files, name)
        self._codec = BlockCodec()
        self._cache = cache if cache is not None else BlockCache(0)
        self._cache_base = self._cache.reserve()
        self._loads = 0
        self.negatives = 0
        self.false_positives = 0
        self.problem: CorruptionError | None = None
        self._filter = Section(0, 0, 0)
        self._separators: list[bytes] = []
        self._offsets = array("Q", [0])
        try:
            footer = decode_footer(self._data, name)
            self._filter = footer.filter
            self.metadata = self._check_metadata(footer.properties, metadata)
            self._read_index(footer.index)
        except CorruptionError as error:
            if metadata is None or not self._find_blocks(metadata):
                raise
            self.metadata, self.problem = metadata, error
            if damage is not None:
                damage.note_harmless(error)
        #: None until the first lookup. It must not be a method of this object: with a reference
        #: cycle, the file would stay mapped and keep its disk space after it was removed.
        self._may_contain: Callable[[bytes], bool] | None = None

    def get(self, key: bytes) -> bytes | None:
        """Returns the record of a key, or None if the table has none.

        Raises:
            CorruptionError: the block is damaged.
            ClosedError: the table is closed.
        """
        may_contain = self._may_contain or self._load_filter()
        if not may_contain(key):
            self.negatives += 1
            return None
        index = bisect_right(self._separators, key) - 1
        if index >= 0:
            # The usual case, without the overhead of `cache.get`: 0.1 us of 2.4 us.
            block = self._cache.recent.get(self._cache_base + index)
            if block is None:
                block = self._cache.get(self._cache_base + index)
                if block is None:
                    request_pages(self.data, self._offsets[index], self._offsets[index + 1])
                    try:
                        block = self._load(index)
                    except CorruptionError:
                        if self.metadata.predates(key, key):
                            return None
                        raise
            record = block.get(key)
            if record is not None:
                return record
        if may_contain is not _no_filter:
            self.false_positives += 1
        return None

    def scan(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yields (key, record) of `[start, end)` in order. `end` None means no limit.

        Blocks are read through the cache when they are reached.

        Raises:
            CorruptionError: a block is damaged.
        """
        for keys, records in self.chunks(start, end):
            yield from zip(keys, records, strict=True)

    def chunks(
        self, start: bytes = b"", end: bytes | None = None, *, keep: bool = True
    ) -> Iterator[Chunk]:
        """Yields the entries of `[start, end)` as (keys, records), block by block, never empty.

        Args:
            start: first key.
            end: exclusive; None means no limit.
            keep: keep parsed blocks in the cache, and their pages resident. Compaction does not.

        Raises:
            CorruptionError: a block is damaged.
        """
        separators = self._separators
        if self._data is None:
            raise ClosedError
        if start > self.metadata.largest:
            return  # without reading the last block, which may be damaged
        first = max(0, bisect_right(separators, start) - 1)
        released = self._offsets[first]
        for index in range(first, len(separators)):
            if end is not None and separators[index] >= end:
                return
            block = self._cache.get(self._cache_base + index) if keep else None
            if block is None:
                try:
                    block = self._load(index) if keep else self._parse(index)
                except CorruptionError:
                    if end is not None and self.metadata.predates(start, end):
                        return
                    raise
            if not keep and self._offsets[index] - released > _RELEASE_BYTES:
                release_pages(self.data, released, self._offsets[index])
                released = self._offsets[index]
            keys = block.keys
            low = bisect_left(keys, start) if index == first else 0
            high = len(keys) if end is None else bisect_left(keys, end, low)
            if high - low == len(keys):
                yield keys, block.records()
            elif low < high:
                yield keys[low:high], block.records()[low:high]

    def size_between(self, start: bytes, end: bytes) -> int:
        """Returns the size of the blocks that begin in `[start, end)`, without reading any."""
        separators, offsets = self._separators, self._offsets
        return offsets[bisect_left(separators, end)] - offsets[bisect_left(separators, start)]

    def verify(self) -> int:
        """Verifies the whole table; returns the number of entries.

        Verifies all checksums, the order of keys within and across blocks, the separators, that
        the filter contains every key, and the counts in the metadata. Takes about 1.5 us per entry
        and does not use the block cache.

        Raises:
            CorruptionError: describes the first problem found.
        """
        if self.problem is not None:
            raise self.problem
        self._section(self._filter)
        entries = 0
        last = b""
        for index, block_separator in enumerate(self._separators):
            block = self._parse(index)
            offset = self._offsets[index]
            keys = block.keys
            ascending = all(map(lt, keys, islice(keys, 1, None), strict=False))
            self._require(ascending, offset, "keys out of order")
            self._require(not entries or last < block_separator, offset, "separator too low")
            self._require(block_separator <= keys[0], offset, "separator too high")
            self._require(min(map(len, block.records())) >= 9, offset, "record too short")
            self._require(all(map(self.may_contain, keys)), offset, "the filter misses a key")
            entries += len(keys)
            last = keys[-1]
        self._require(entries == self.metadata.entries, None, "the number of entries differs")
        if entries:
            inside = self.metadata.smallest <= self._separators[0]
            inside = inside and last <= self.metadata.largest
            self._require(inside, None, "keys outside the table's bounds")
        return entries

    def loss(self) -> Loss:
        """Returns what cannot be read. Reads the whole table."""
        starts = [*self._separators, self.metadata.end]
        lost = []
        left = 0
        for index, (start, end) in enumerate(pairwise(starts)):
            try:
                left += len(self._parse(index))
            except CorruptionError:
                lost.append(KeyRange(start, end))
        return Loss(lost, self.metadata.entries - left)

    def may_contain(self, key: bytes) -> bool:
        """Returns whether the table may have the key, or had it before it was damaged."""
        return (self._may_contain or self._load_filter())(key)

    def close(self) -> None:
        """Releases the map. Later calls fail, and a running scan fails at its next block."""
        self._data = None
        self._may_contain = _closed_filter

    def release_slices(self) -> Generator[None]:
        """Removes an unused table from the page table of this process, in small steps.

        Reads still work. Otherwise, dropping the last reference would unmap the file in one system
        call, which takes 6 ms for 64 MB.
        """
        data = self._data
        for start in range(0, 0 if data is None else len(data), _RELEASE_BYTES):
            assert data is not None
            release_pages(data, start, min(start + _RELEASE_BYTES, len(data)))
            yield

    @property
    def data(self) -> Mapped:
        """The mapped file.

        Raises:
            ClosedError: the table is closed.
        """
        if self._data is None:
            raise ClosedError
        return self._data

    def _load(self, index: int) -> Block:
        block = self._parse(index)
        self._cache.insert(self._cache_base + index, block)
        self._loads += 1
        if self._cache.releases_pages and not self._loads % _LOADS_PER_RELEASE:
            release_pages(self.data, 0, len(self.data))
        return block

    def _parse(self, index: int) -> Block:
        offset = self._offsets[index]
        length = self._offsets[index + 1] - offset
        try:
            payload = self._codec.open(self.data, offset, length, self.name)
            return Block(payload)
        except CorruptionError:
            return self._parse_again(offset, length)

    def _parse_again(self, offset: int, length: int) -> Block:
        """Parses a block that is read from the file itself.

        Raises:
            CorruptionError: it is damaged or cannot be read. This is recorded.
        """
        try:
            stored = self._read(offset, length)
            return Block(self._codec.open(stored, 0, length, self.name))
        except CorruptionError as error:
            problem = CorruptionError(self.name, offset, error.detail)
        if self._damage is not None:
            self._damage.note(problem)
        # Not `problem` itself: its traceback would keep this table mapped.
        raise CorruptionError(self.name, offset, problem.detail)

    def _section(self, section: Section) -> bytes:
        """Returns the bytes of a section, from the map or else from the file itself."""
        try:
            return read_section(self.data, section, self.name)
        except CorruptionError:
            stored = self._read(section.offset, section.length)
            if checksum(stored) != section.crc:
                raise
            return stored

    def _read(self, offset: int, length: int) -> bytes:
        """Reads a part of the file without the map.

        Raises:
            CorruptionError: the part cannot be read.
        """
        try:
            stored = self._files.read(self.name, offset, length)
        except OSError as error:
            detail = f"the file cannot be read ({error.strerror})"
            raise CorruptionError(self.name, offset, detail) from error
        if len(stored) < length:
            detail = f"the file ends before byte {offset + length}"
            raise CorruptionError(self.name, offset, detail)
        return stored

    def _load_filter(self) -> Callable[[bytes], bool]:
        self._may_contain = _no_filter
        try:
            if self._filter.length:
                self._may_contain = open_filter(self._section(self._filter))
        except CorruptionError as error:
            if self._damage is not None:
                self._damage.note_harmless(error)
        return self._may_contain

    def _check_metadata(self, section: Section, expected: TableMetadata | None) -> TableMetadata:
        found = decode_metadata(self._section(section)).with_size(len(self.data))
        if expected is None:
            return found
        # A table of a snapshot got another number when it was copied.
        if evolve(found, number=expected.number) != expected:
            raise CorruptionError(self.name, None, "not the table that the manifest describes")
        return expected

    def _read_index(self, section: Section) -> None:
        blocks_end = self._filter.offset
        raw = self._section(section)
        if raw:
            index = Block(raw)
            self._separators = list(index.keys)
            self._offsets = array("Q", accumulate(index.numbers(), initial=0))
        self._require(
            self._offsets[-1] == blocks_end, section.offset, "the index does not cover all blocks"
        )

    def _find_blocks(self, metadata: TableMetadata) -> bool:
        """Rebuilds the index from the blocks; returns whether they match the metadata."""
        self._separators, self._offsets = [], array("Q", [0])
        last = b""
        entries = raw_bytes = newest = 0
        try:
            while entries < metadata.entries:
                offset = self._offsets[-1]
                self._offsets.append(offset + stored_length(self.data, offset))
                block = self._parse(len(self._offsets) - 2)
                records = block.records()
                self._separators.append(block.keys[0])
                last = block.keys[-1]
                entries += len(records)
                raw_bytes += sum(map(len, block.keys)) + sum(map(len, records))
                newest = max(newest, *map(version_of, records))
        except CorruptionError:
            return False
        found = (entries, raw_bytes, newest, last)
        expected = metadata.entries, metadata.raw_bytes, metadata.newest_version, metadata.largest
        return found == expected

    def _require(self, holds: bool, offset: int | None, detail: str) -> None:
        if not holds:
            raise CorruptionError(self.name, offset, detail)


class UnreadableTable:
    """Represents a table that cannot be opened. Reading its key range raises an error."""

    def __init__(self, metadata: TableMetadata, problem: CorruptionError) -> None:
        self.metadata = metadata
        self.negatives = 0
        self.false_positives = 0
        self._problem = problem

    def get(self, key: bytes) -> bytes | None:
        """Returns None for a key outside the table's key range.

        Raises:
            CorruptionError: the table may have a record of the key.
        """
        metadata = self.metadata
        if metadata.smallest <= key < metadata.end and not metadata.predates(key, key):
            raise self._error()
        return None

    def scan(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yields nothing outside the table's key range. Inside it, raises like `get`."""
        for keys, records in self.chunks(start, end):
            yield from zip(keys, records, strict=True)

    def chunks(
        self, start: bytes = b"", end: bytes | None = None, *, keep: bool = True
    ) -> Iterator[Chunk]:
        """See `scan`."""
        if end is not None and self.metadata.predates(start, end):
            return
        if start < self.metadata.end and (end is None or self.metadata.smallest < end):
            raise self._error()
        yield from ()

    def loss(self) -> Loss:
        """Returns the whole key range."""
        bounds = KeyRange(self.metadata.smallest, self.metadata.end)
        return Loss([bounds], self.metadata.entries)

    def may_contain(self, key: bytes) -> bool:
        """Returns True, because the filter cannot be read."""
        return True

    def release_slices(self) -> Iterator[None]:
        """Does nothing, since no file is mapped."""
        yield from ()

    def _error(self) -> CorruptionError:
        problem = (
            self._problem
        )  # a new object each time, because raising the same one again would extend its traceback
        return CorruptionError(problem.name, problem.offset, problem.detail)


class KnownDamage:
    """Damaged tables by file name. Each one is logged when it is added.

    Attributes:
        tables: tables with unreadable parts, and the first error of each.
        harmless: tables with a damaged filter or index. Reads are slower, but complete.
    """

    def __init__(self) -> None:
        self.tables: dict[str, CorruptionError] = {}
        self.harmless: dict[str, CorruptionError] = {}

    def note(self, error: CorruptionError) -> None:
        """Records that a part of a table cannot be read."""
        if error.name not in self.tables:
            self.tables[error.name] = error
            logger.error("%s. Commands that need it fail. See docs/recovery.md", error)

    def forget(self, name: str) -> None:
        """Records that a table can be read completely again."""
        del self.tables[name]
        logger.warning("%s can be read again. Check the disk for errors", name)

    def note_harmless(self, error: CorruptionError) -> None:
        """Records that the filter or index of a table is damaged."""
        if error.name not in self.harmless:
            self.harmless[error.name] = error
            logger.warning("%s. No data is lost, but reads are slower", error)


def _no_filter(key: bytes) -> bool:
    return True


def _closed_filter(key: bytes) -> bool:
    raise ClosedError


def _map(files: FileSystem, name: str) -> Mapped:
    try:
        return files.map(name)
    except OSError as error:
        if error.errno not in _LOST:
            raise
        raise CorruptionError(
            name, None, f"the file cannot be opened ({error.strerror})"
        ) from error
