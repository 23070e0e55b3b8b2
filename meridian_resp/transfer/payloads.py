"""Writes and reads the payloads of DUMP and RESTORE, in slices.

docs/formats/dump-payloads.md describes the bytes.
"""

import enum
import math
import struct
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from itertools import islice
from typing import Final

import crcmod

from meridian_resp.errors import CommandError, value_too_long
from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.pages import PagedString
from meridian_resp.keyspace.slices import slice_length
from meridian_resp.protocol.numbers import read_double
from meridian_resp.transfer.documents import DocumentReader, write_document
from meridian_resp.transfer.encodings import (
    BAD_FORMAT,
    Cursor,
    decompress,
    encode_length,
    encode_string,
    intset_items,
    listpack_items,
    require,
    ziplist_items,
    zipmap_items,
)
from meridian_resp.transfer.hashes import (
    EXPIRING_VERSION,
    read_listpack,
    read_table,
    read_valkey_table,
    write_hash,
)
from meridian_resp.transfer.streams import StreamReader, write_stream
from meridian_resp.types.hashes.value import Hash
from meridian_resp.types.json.value import Document
from meridian_resp.types.lists.value import List, Splice
from meridian_resp.types.sets.value import Set
from meridian_resp.types.sorted_sets.value import SortedSet
from meridian_resp.types.streams.value import Stream

RDB_VERSION: Final = 10
#: The version of Valkey 9. From type 22 on, its types differ from those of Redis.
VALKEY_VERSION: Final = 80
#: Version 14 is that of Redis 8.8.
READABLE_VERSIONS: Final = frozenset({*range(15), VALKEY_VERSION})
WRONG_FOOTER: Final = "ERR DUMP payload version or checksum are wrong"
TOO_COMPRESSED: Final = "ERR DUMP payload takes too much memory when it is decompressed"
#: A decoded value may take this much memory, plus `_MEMORY_PER_BYTE_MAX` for each byte of its
#: payload. Without a limit, a compressed list of 10 MB could take 40 GB.
MEMORY_BYTES_MAX = 256 << 20
_MEMORY_PER_BYTE_MAX: Final = 100

_FOOTER: Final = struct.Struct("<HQ")
_SCORE: Final = struct.Struct("<d")
_CHECKSUM_SLICE_BYTES: Final = 256 << 10
#: Continues a CRC with the Jones polynomial.
crc64: Final[Callable[[bytes, int], int]] = crcmod.mkCrcFun(0x1_AD93_D235_94C9_35A9, 0)
#: Items decoded in one slice. The number is even, so that pairs stay together.
_SLICE_ITEMS: Final = 300
_SLICE_BYTES: Final = 16 << 10
_PLAIN_NODE, _PACKED_NODE = 1, 2
_INTEGERS: Final = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_COMPRESSED: Final = 0xC3
_LIBRARY: Final = 0xF5
_SPECIAL_SCORES: Final = {253: b"nan", 254: b"inf", 255: b"-inf"}


class RdbType(enum.IntEnum):
    """The first byte of a payload."""

    STRING = 0
    LIST = 1
    SET = 2
    SORTED_SET_TEXT = 3
    HASH = 4
    SORTED_SET = 5
    MODULE = 7
    HASH_ZIPMAP = 9
    LIST_ZIPLIST = 10
    SET_INTSET = 11
    SORTED_SET_ZIPLIST = 12
    HASH_ZIPLIST = 13
    LIST_OF_ZIPLISTS = 14
    STREAM_WITHOUT_COUNTERS = 15
    HASH_LISTPACK = 16
    SORTED_SET_LISTPACK = 17
    LIST_OF_LISTPACKS = 18
    STREAM = 19
    SET_LISTPACK = 20
    STREAM_WITH_ACTIVE_TIMES = 21
    EXPIRING_HASH_OF_VALKEY = 22
    EXPIRING_HASH = 24
    EXPIRING_HASH_LISTPACK = 25
    STREAM_WITH_PRODUCERS = 26
    STREAM_WITH_RELEASED = 27


class Extension(enum.Enum):
    """Values that Redis 7.0 without modules cannot load."""

    JSON = "JSON documents, which need RedisJSON"
    FIELD_EXPIRY = "expiring fields, which need Redis 7.4"


_Unpack = Callable[[bytes], Iterator[bytes]]
#: The class of each type, and the decoder if all its elements are in one string.
_COLLECTIONS: Final[dict[int, tuple[type[Collection], _Unpack | None]]] = {
    RdbType.LIST: (List, None),
    RdbType.SET: (Set, None),
    RdbType.SORTED_SET_TEXT: (SortedSet, None),
    RdbType.HASH: (Hash, None),
    RdbType.SORTED_SET: (SortedSet, None),
    RdbType.HASH_ZIPMAP: (Hash, zipmap_items),
    RdbType.LIST_ZIPLIST: (List, ziplist_items),
    RdbType.SET_INTSET: (Set, intset_items),
    RdbType.SORTED_SET_ZIPLIST: (SortedSet, ziplist_items),
    RdbType.HASH_ZIPLIST: (Hash, ziplist_items),
    RdbType.LIST_OF_ZIPLISTS: (List, None),
    RdbType.HASH_LISTPACK: (Hash, listpack_items),
    RdbType.SORTED_SET_LISTPACK: (SortedSet, listpack_items),
    RdbType.LIST_OF_LISTPACKS: (List, None),
    RdbType.SET_LISTPACK: (Set, listpack_items),
}
#: Each revision of the encoding of streams adds to the one before it.
STREAM_REVISIONS: Final[dict[int, int]] = {
    RdbType.STREAM_WITHOUT_COUNTERS: 1,
    RdbType.STREAM: 2,
    RdbType.STREAM_WITH_ACTIVE_TIMES: 3,
    RdbType.STREAM_WITH_PRODUCERS: 4,
    RdbType.STREAM_WITH_RELEASED: 5,
}
_EXPIRING_HASHES: Final[dict[int, Callable[..., Steps[Hash]]]] = {
    RdbType.EXPIRING_HASH_OF_VALKEY: read_valkey_table,
    RdbType.EXPIRING_HASH: read_table,
    RdbType.EXPIRING_HASH_LISTPACK: read_listpack,
}


def is_type_of_version(rdb_type: int, version: int) -> bool:
    """Returns False for a type of Valkey in a version of Redis, and the other way round."""
    own = RdbType.EXPIRING_HASH_OF_VALKEY
    return rdb_type < own or (rdb_type == own) == (version == VALKEY_VERSION)


def extension_of(value: Collection) -> Extension | None:
    if isinstance(value, Document):
        return Extension.JSON
    return Extension.FIELD_EXPIRY if value.expiring else None


def write_payload(value: bytes | Collection) -> Steps[bytes]:
    """Encodes a value, which must not change in the meantime."""
    version = EXPIRING_VERSION if isinstance(value, Hash) and value.expiring else RDB_VERSION
    return (yield from with_footer((yield from write_value(value)), version))


def write_value(value: bytes | Collection) -> Steps[list[bytes]]:
    """Returns the pieces of a payload without its footer. The first one is the type."""
    if isinstance(value, PagedString):
        value = value.whole()
    if isinstance(value, bytes):
        return [bytes([RdbType.STRING]), encode_length(len(value)), value]
    if isinstance(value, Stream):
        return [bytes([RdbType.STREAM]), *(yield from write_stream(value))]
    if isinstance(value, Document):
        return [bytes([RdbType.MODULE]), *write_document(value)]
    if isinstance(value, Hash) and value.expiring:
        return [bytes([RdbType.EXPIRING_HASH]), *(yield from write_hash(value))]
    rdb_type, elements = encoded_elements(value)
    pieces = [bytes([rdb_type]), encode_length(len(value))]
    count = slice_length(len(value), value.content_bytes)
    while piece := b"".join(islice(elements, count)):
        pieces.append(piece)
        yield
    return pieces


def encoded_elements(value: Collection) -> tuple[RdbType, Iterator[bytes]]:
    """For a list, a set, a sorted set, or a hash without expiring fields."""
    if isinstance(value, List):
        return RdbType.LIST, map(encode_string, value.elements)
    if isinstance(value, Set):
        return RdbType.SET, map(encode_string, value.members)
    if isinstance(value, Hash):
        return RdbType.HASH, (
            encode_string(name) + encode_string(text) for name, text in value.fields.items()
        )
    assert isinstance(value, SortedSet), value.kind
    scores = value.scores.items()
    return RdbType.SORTED_SET, (encode_string(name) + _SCORE.pack(score) for name, score in scores)


def write_libraries(codes: Iterable[bytes]) -> Steps[bytes]:
    """Encodes the payload of FUNCTION DUMP."""
    return with_footer([*map(encode_library, codes)])


def encode_library(code: bytes) -> bytes:
    return bytes([_LIBRARY]) + encode_string(code)


def with_footer(pieces: list[bytes], version: int = RDB_VERSION) -> Steps[bytes]:
    """Joins the pieces of an encoded value, and appends version and checksum."""
    data = b"".join([*pieces, version.to_bytes(2, "little")])
    return data + (yield from _checksum(data, len(data))).to_bytes(8, "little")


class PayloadReader:
    """Decodes one payload, with `read_string` if `is_string`, otherwise with `read_collection`.

    Both raise CommandError if the payload is malformed, or has a value longer than
    `value_bytes_max`. `too_long` replaces the usual text of the error for a long value.
    """

    def __init__(self, payload: bytes, value_bytes_max: int, too_long: str = "") -> None:
        self._too_long = too_long
        self.is_string = payload[:1] == bytes([RdbType.STRING])
        self._payload = payload
        self._cursor = Cursor(payload, len(payload) - _FOOTER.size)
        self._value_bytes_max = value_bytes_max
        self._memory_bytes_max = MEMORY_BYTES_MAX + _MEMORY_PER_BYTE_MAX * len(payload)
        #: Decoded elements or flattened pairs that are not in the collection yet.
        self._items: list[bytes] = []

    def read_string(self) -> Steps[bytes]:
        yield from self._read_type()
        value = yield from self._string(is_value=True)
        require(self._cursor.at == self._cursor.end)
        self._check_length(len(value))
        return value

    def read_collection(self) -> Steps[Collection]:
        cursor, rdb_type = self._cursor, (yield from self._read_type())
        if rdb_type in STREAM_REVISIONS:
            return (yield from self._read_stream(STREAM_REVISIONS[rdb_type]))
        if rdb_type == RdbType.MODULE:
            string = partial(self._string, is_value=False)
            document = yield from DocumentReader(cursor, string, self._check_length).read()
            require(cursor.at == cursor.end)
            return document
        if rdb_type in _EXPIRING_HASHES:
            made = yield from _EXPIRING_HASHES[rdb_type](cursor, self._string, self._check)
            require(cursor.at == cursor.end)
            return made
        require(rdb_type in _COLLECTIONS)
        collection, unpack = _COLLECTIONS[rdb_type]
        value, paused_at = collection(), 0
        if unpack is not None:
            yield from self._read_packed(value, unpack)
        else:
            for _ in range(cursor.length()):
                yield from self._read_entry(value, rdb_type)
                if len(self._items) >= _SLICE_ITEMS or cursor.at > paused_at + _SLICE_BYTES:
                    self._add_items(value)
                    paused_at = cursor.at
                    yield
        self._add_items(value)
        require(len(value) > 0 and cursor.at == cursor.end)
        return value

    def read_libraries(self) -> Steps[list[bytes]]:
        """Decodes the payload of FUNCTION DUMP. `value_bytes_max` limits the sum of all code."""
        yield from self._check_footer()
        codes, size = [], 0
        while self._cursor.at < self._cursor.end:
            if self._cursor.byte() != _LIBRARY:
                raise CommandError("ERR given type is not a function")
            codes.append((yield from self._string(is_value=True)))
            require(bool(codes[-1]))
            size += len(codes[-1])
            self._check_length(size)
        return codes

    def _read_type(self) -> Steps[int]:
        version, rdb_type = (yield from self._check_footer()), self._cursor.byte()
        require(is_type_of_version(rdb_type, version))
        return rdb_type

    def _check_footer(self) -> Steps[int]:
        """Returns the version."""
        end = self._cursor.end
        if end < 0:
            raise CommandError(WRONG_FOOTER)
        version, checksum = _FOOTER.unpack_from(self._payload, end)
        expected = yield from _checksum(self._payload, end + 2)
        if version not in READABLE_VERSIONS or checksum != expected:
            raise CommandError(WRONG_FOOTER)
        return int(version)

    def _read_stream(self, revision: int) -> Steps[Stream]:
        cursor, string = self._cursor, partial(self._string, is_value=False)
        value = yield from StreamReader(cursor, string, self._check, revision).read()
        require(cursor.at == cursor.end)
        return value

    def _read_entry(self, value: Collection, rdb_type: int) -> Steps[None]:
        """Reads an element, a pair, or a node of a list."""
        cursor, items = self._cursor, self._items
        if rdb_type == RdbType.LIST_OF_ZIPLISTS:
            yield from self._read_packed(value, ziplist_items)
            return
        if rdb_type == RdbType.LIST_OF_LISTPACKS:
            node = cursor.length()
            if node == _PACKED_NODE:
                yield from self._read_packed(value, listpack_items)
                return
            require(node == _PLAIN_NODE)
        items.append((yield from self._string(is_value=rdb_type != RdbType.HASH)))
        if rdb_type == RdbType.HASH:
            items.append((yield from self._string(is_value=True)))
        elif rdb_type == RdbType.SORTED_SET:
            items.append(b"%r" % _SCORE.unpack(cursor.take(_SCORE.size)))
        elif rdb_type == RdbType.SORTED_SET_TEXT:
            length = cursor.byte()
            items.append(_SPECIAL_SCORES.get(length) or cursor.take(length))

    def _read_packed(self, value: Collection, unpack: _Unpack) -> Steps[None]:
        for item in unpack((yield from self._string(is_value=False))):
            self._items.append(item)
            if len(self._items) >= _SLICE_ITEMS:
                self._add_items(value)
                yield

    def _add_items(self, value: Collection) -> None:
        items = values = self._items
        if not items:
            return
        before = len(value)
        if isinstance(value, List):
            value.apply([Splice(before, 0, items)])
        elif isinstance(value, Set):
            value.apply(dict.fromkeys(items, True))
        else:
            require(len(items) % 2 == 0)
            names, values = items[::2], items[1::2]
            if isinstance(value, Hash):
                value.apply(dict(zip(names, values, strict=True)))
            else:
                value.apply(dict(zip(names, map(_score, values), strict=True)))
                values = names
        require(len(value) == before + len(values))  # no duplicates
        self._check(value, max(map(len, values)))
        self._items = []

    def _check(self, value: Collection, element_bytes: int) -> None:
        self._check_length(element_bytes)
        if value.memory_bytes() > self._memory_bytes_max:
            raise CommandError(TOO_COMPRESSED)

    def _string(self, *, is_value: bool) -> Steps[bytes]:
        cursor = self._cursor
        first = cursor.byte()
        if first in _INTEGERS:
            return cursor.decimal(_INTEGERS[first])
        if first != _COMPRESSED:
            return cursor.take(cursor.length(first))
        stored, length = cursor.length(), cursor.length()
        data = cursor.take(stored)
        if is_value:
            self._check_length(length)
        elif length > stored + 2 * MEMORY_BYTES_MAX:
            raise CommandError(TOO_COMPRESSED)
        return (yield from decompress(data, length))

    def _check_length(self, length: int) -> None:
        if length > self._value_bytes_max:
            raise CommandError(self._too_long or value_too_long(length, self._value_bytes_max))


def _score(text: bytes) -> float:
    score = read_double(text)
    if score is None or math.isnan(score):
        raise CommandError(BAD_FORMAT)
    return score + 0.0  # sorted sets have no negative zero


def _checksum(data: bytes, end: int) -> Steps[int]:
    checksum = 0
    for start in range(0, end, _CHECKSUM_SLICE_BYTES):
        if start:
            yield
        checksum = crc64(data[start : min(end, start + _CHECKSUM_SLICE_BYTES)], checksum)
    return checksum
