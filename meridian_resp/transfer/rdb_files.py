"""Encodes pinned tables as an RDB file, in slices.

The records are decoded a few at a time, so a collection need not fit into memory. The exceptions
are those that the server also keeps in memory: a hash with expiring fields, a sorted set while a
long range is being removed, and the groups of a stream.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final

import msgspec

from meridian_resp.keyspace import pages
from meridian_resp.keyspace.collection import Collection, Element, Summary, Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import remove_slice, slice_length
from meridian_resp.keyspace.value_records import live_of
from meridian_resp.keyspace.values import Entry, Live
from meridian_resp.transfer.encodings import encode_length, encode_string
from meridian_resp.transfer.hashes import EXPIRING_VERSION
from meridian_resp.transfer.payloads import (
    RDB_VERSION,
    Extension,
    RdbType,
    crc64,
    encode_library,
    encoded_elements,
    extension_of,
    write_value,
)
from meridian_resp.transfer.rdb import INDEXES_FIELD
from meridian_resp.transfer.streams import encode_node, node_length, write_counters_and_groups
from meridian_resp.types.streams.ids import id_of
from meridian_resp.types.streams.value import ENTRIES_END, Stream, is_group_removal
from storage.errors import CorruptionError
from storage.keys import PREFIX_BYTES, element_prefix, is_metadata_key, user_key_of
from storage.records import HEADER_BYTES, RecordType

if TYPE_CHECKING:
    from collections.abc import Generator

    from meridian_resp.keyspace.jobs import Steps
    from storage.backups import PinnedTables


_AUXILIARY, _EXPIRY_MS, _DATABASE, _END = b"\xfa", b"\xfc", b"\xfe", b"\xff"
_STRING: Final = bytes([RdbType.STRING])
_CHECKSUM_BYTES: Final = 8
_PIECE_BYTES: Final = 64 << 10
_SLICE_PARTS: Final = 128
_ELEMENT: Final = int(RecordType.ELEMENT)


class RdbFile:
    """The file for some tables. Run `measure` to its end before `pieces`.

    Both raise StorageError if a table is damaged or a collection is incomplete.

    Args:
        sources: tables, each with the keyspace ids of its databases in their order.
        libraries: the code of the function libraries.
        databases: if not 0, Redis refuses the file unless it has this many databases.
        indexes: their definitions, for a Meridian replica.

    Attributes:
        length: of the file in bytes.
        extensions: what a reader must support beyond Redis 7.0.
    """

    def __init__(
        self,
        sources: Sequence[tuple[PinnedTables, Sequence[int]]],
        libraries: Iterable[bytes],
        collections: Mapping[int, type[Collection]],
        databases: int = 0,
        indexes: Mapping[str, bytes] | None = None,
    ) -> None:
        self._indexes = indexes
        self._databases = databases
        self._sources = sources
        self._libraries = list(libraries)
        self._collections = collections
        self.length = 0
        self.extensions: set[Extension] = set()

    def measure(self) -> Steps[None]:
        """Encodes all keys and drops the result, because length and version are sent first."""
        self.length = len(self._header()) + _CHECKSUM_BYTES
        for piece in _joined(self._body()):
            self.length += len(piece)
            yield

    def pieces(self) -> Iterator[bytes]:
        """Yields the file, one piece in each slice. A piece may be empty."""
        header = self._header()
        checksum, length = crc64(header, 0), len(header) + _CHECKSUM_BYTES
        yield header
        for piece in _joined(self._body()):
            checksum, length = crc64(piece, checksum), length + len(piece)
            yield piece
        assert length == self.length, "the tables are immutable"
        yield checksum.to_bytes(_CHECKSUM_BYTES, "little")

    def _header(self) -> bytes:
        has_expiries = Extension.FIELD_EXPIRY in self.extensions
        return b"REDIS%04d" % (EXPIRING_VERSION if has_expiries else RDB_VERSION)

    def _body(self) -> Iterator[bytes]:
        """Yields parts of any size. An empty one ends a slice."""
        if self._indexes is not None:
            definitions = msgspec.msgpack.encode(self._indexes)
            yield _AUXILIARY + encode_string(INDEXES_FIELD) + encode_string(definitions)
        if self._databases:
            yield _DATABASE + encode_length(self._databases - 1)
        yield from map(encode_library, self._libraries)
        for tables, keyspaces in self._sources:
            indexes = {number.to_bytes(4): index for index, number in enumerate(keyspaces)}
            selected = None
            for records in tables.slices(keyspaces):
                for storage_key, record in records:
                    if not is_metadata_key(storage_key):
                        continue
                    if (keyspace := storage_key[2:PREFIX_BYTES]) != selected:
                        selected = keyspace
                        yield _DATABASE + encode_length(indexes[keyspace])
                    name = encode_string(key := user_key_of(storage_key))
                    try:
                        live = live_of(record, self._collections)
                        if isinstance(live, bytes) and len(live) < _PIECE_BYTES:
                            yield _STRING + name + encode_string(live)
                        else:
                            yield from self._key(tables, storage_key, name, live)
                    except CorruptionError as error:
                        where = f"the key {repr(key)[1:]} in database {indexes[keyspace]}"
                        detail = f"{where}: {error.detail}"
                        raise CorruptionError(error.name, error.offset, detail) from None
                yield b""
        yield _END

    def _key(
        self, tables: PinnedTables, storage_key: bytes, name: bytes, live: Live
    ) -> Iterator[bytes]:
        value = live if isinstance(live, bytes) else live.value
        if isinstance(live, Entry) and live.expire_at_ms:
            yield _EXPIRY_MS + live.expire_at_ms.to_bytes(8, "little")
        if isinstance(value, bytes):
            yield _STRING + name + encode_length(len(value))
            yield value
            return
        if isinstance(value, Unloaded):
            assert isinstance(live, Entry)
            stored = _Stored(tables, element_prefix(storage_key, live.generation), value)
            if not (value.expiring or (live.kind == Kind.SORTED_SET and value.summary.removals)):
                yield from stored.encode(name)
                return
            value = yield from _with_pauses(stored.load())
        if extension := extension_of(value):
            self.extensions.add(extension)
        rdb_type, *parts = yield from _with_pauses(write_value(value))
        yield rdb_type + name
        yield from parts


class _Stored:
    """A collection that has one record per element."""

    def __init__(self, tables: PinnedTables, prefix: bytes, unloaded: Unloaded) -> None:
        self._tables = tables
        self._prefix = prefix
        self._unloaded = unloaded
        self._summary = unloaded.summary
        self._slice_length = slice_length(unloaded.count, unloaded.content_bytes)
        #: The number and total length of the elements that were loaded.
        self._count = self._content_bytes = 0

    def encode(self, name: bytes) -> Iterator[bytes]:
        """Yields the type, the encoded name of the key, and the value."""
        kind = self._unloaded.collection.kind
        if kind == Kind.PAGED_STRING:
            yield _STRING + name
            yield from self._pages()
        elif kind == Kind.STREAM:
            yield bytes([RdbType.STREAM]) + name
            yield from self._stream()
        else:
            rdb_type, _ = encoded_elements(self._unloaded.collection())
            yield bytes([rdb_type]) + name + encode_length(len(self._unloaded))
            yield from self._elements()
        self._summary.check(self._unloaded.collection(), self._count, self._content_bytes)

    def load(self) -> Steps[Collection]:
        """Returns the whole value, without its removed ranges."""
        value = self._unloaded.collection()
        for elements in self._read(*self._summary.bounds):
            value.load(elements)
            yield
        self._summary.check(value)
        yield from _shortening(value, self._summary)
        return value

    def _elements(self) -> Iterator[bytes]:
        for part in self._parts(*self._summary.bounds):
            encoded, first = list(encoded_elements(part)[1]), self._count - part.count
            for index, count in self._summary.removals:  # the last range comes first
                del encoded[max(index - first, 0) : max(index + count - first, 0)]
            yield b"".join(encoded)
            yield b""

    def _pages(self) -> Iterator[bytes]:
        length, at = pages.stored_length(self._summary), 0
        yield encode_length(length)
        for part in self._parts(*self._summary.bounds):
            assert isinstance(part, pages.PagedString)
            for offset, page in part.pages.items():
                for start in range(at, offset, _PIECE_BYTES):
                    yield bytes(min(offset - start, _PIECE_BYTES))
                yield page
                at = offset + len(page)
            yield b""
        if at != length:
            raise CorruptionError("", None, "the pages of a string do not match its length")

    def _stream(self) -> Iterator[bytes]:
        summary, rest = self._summary, Stream()
        for elements in self._read(ENTRIES_END, summary.bounds[1]):
            rest.load(elements)
            yield b""
        self._count, self._content_bytes = rest.count, rest.content_bytes
        removed = summary.count - len(self._unloaded)
        if is_group_removal(summary.removals):
            yield from _with_pauses(_shortening(rest, summary))
            removed = 0
        length = summary.count - self._count - removed
        per_node, first_id = node_length(summary.count, summary.content_bytes), 0
        yield encode_length(-(-length // per_node))
        node: list[bytes] = []
        for part in self._parts(summary.bounds[0], ENTRIES_END):
            assert isinstance(part, Stream)
            for item in islice(part.entries, removed, None):
                first_id = first_id or id_of(item)
                node.append(item)
                if len(node) == per_node:
                    yield encode_node(node)
                    node = []
            removed = max(removed - part.count, 0)
            yield b""
        if node:
            yield encode_node(node)
        yield from (yield from _with_pauses(write_counters_and_groups(rest, length, first_id)))

    def _parts(self, start: bytes, end: bytes) -> Iterator[Collection]:
        """Yields the elements of each slice as a collection of their own."""
        for elements in self._read(start, end):
            part = self._unloaded.collection()
            part.load(elements)
            self._count += part.count
            self._content_bytes += part.content_bytes
            yield part

    def _read(self, start: bytes, end: bytes) -> Iterator[list[Element]]:
        records = self._tables.between(self._prefix + start, self._prefix + end)
        skipped = len(self._prefix)
        while part := list(islice(records, self._slice_length)):
            yield [(key[skipped:], one[HEADER_BYTES:]) for key, one in part if one[0] == _ELEMENT]


def _shortening(value: Collection, summary: Summary) -> Steps[None]:
    """Removes the ranges in `summary.removals` from a value."""
    while summary.removals:
        summary = yield from remove_slice(value, summary)
        yield


def _with_pauses[T](steps: Steps[T]) -> Generator[bytes, None, T]:
    """Yields an empty part after each slice; returns the result."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            result: T = stop.value
            return result
        yield b""


def _joined(parts: Iterable[bytes]) -> Iterator[bytes]:
    """Joins the short parts of each slice, and divides long ones."""
    short: list[bytes] = []
    size = 0
    for part in parts:
        if len(part) > _PIECE_BYTES:
            yield b"".join(short)
            short, size = [], 0
            for start in range(0, len(part), _PIECE_BYTES):
                yield part[start : start + _PIECE_BYTES]
            continue
        short.append(part)
        size += len(part)
        if not part or size >= _PIECE_BYTES or len(short) >= _SLICE_PARTS:
            yield b"".join(short)
            short, size = [], 0
    yield b"".join(short)
