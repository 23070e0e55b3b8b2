"""Reads and writes RDB files; see docs/formats/rdb-files.md.

A value in a file has the same bytes as in a payload of DUMP. So this module only finds where each
value ends. The server decodes and checks it in RESTORE, and decides which types it accepts.
"""

import enum
import os
import re
from collections.abc import Iterator
from typing import BinaryIO, Final

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import finish
from meridian_resp.transfer.documents import is_document
from meridian_resp.transfer.encodings import decompress, encode_length, encode_string
from meridian_resp.transfer.payloads import (
    RDB_VERSION,
    READABLE_VERSIONS,
    STREAM_REVISIONS,
    VALKEY_VERSION,
    RdbType,
    crc64,
    is_type_of_version,
)
from storage.codec import checksum as crc32c

EXPIRING_FIELDS: Final = frozenset(
    {RdbType.EXPIRING_HASH_OF_VALKEY, RdbType.EXPIRING_HASH, RdbType.EXPIRING_HASH_LISTPACK}
)

#: The auxiliary field in which Meridian sends Meridian the definitions of its indexes.
INDEXES_FIELD: Final = b"meridian-indexes"

_READ_BYTES: Final = 1 << 20
#: Limit of keys, libraries and auxiliary fields.
_NAME_BYTES_MAX: Final = 64 << 20
_HEADER: Final = re.compile(rb"REDIS(\d{4})|VALKEY(\d{3})")
_HEADER_BYTES, _FOOTER_BYTES = 9, 10
_FIRST_VERSION_WITH_CHECKSUM: Final = 5
_INTEGERS: Final = {0xC0: 1, 0xC1: 2, 0xC2: 4}
_COMPRESSED: Final = 0xC3
_MODULE, _ARRAY = 7, 28
_MODULE_ALPHABET: Final = "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_"

#: The parts of a value: those that occur once, and those of each element, after their number.
#: `s` is a string, `n` a length, `t` a score as text, and `8` eight bytes.
_LAYOUTS: Final[dict[int, tuple[str, str]]] = {
    RdbType.STRING: ("s", ""),
    RdbType.LIST: ("", "s"),
    RdbType.SET: ("", "s"),
    RdbType.SORTED_SET_TEXT: ("", "st"),
    RdbType.HASH: ("", "ss"),
    RdbType.SORTED_SET: ("", "s8"),
    RdbType.HASH_ZIPMAP: ("s", ""),
    RdbType.LIST_ZIPLIST: ("s", ""),
    RdbType.SET_INTSET: ("s", ""),
    RdbType.SORTED_SET_ZIPLIST: ("s", ""),
    RdbType.HASH_ZIPLIST: ("s", ""),
    RdbType.LIST_OF_ZIPLISTS: ("", "s"),
    RdbType.HASH_LISTPACK: ("s", ""),
    RdbType.SORTED_SET_LISTPACK: ("s", ""),
    RdbType.LIST_OF_LISTPACKS: ("", "ns"),
    RdbType.SET_LISTPACK: ("s", ""),
    RdbType.EXPIRING_HASH_OF_VALKEY: ("", "ss8"),
    RdbType.EXPIRING_HASH: ("8", "nss"),
    RdbType.EXPIRING_HASH_LISTPACK: ("8s", ""),
}


class RdbError(Exception):
    """A file or a payload is damaged or not supported. The message is for the user."""


class _Opcode(enum.IntEnum):
    KEY_METADATA = 243
    SLOT_SIZES = 244
    LIBRARY = 245
    MODULE_DATA = 247
    IDLE_TIME = 248
    FREQUENCY = 249
    AUXILIARY = 250
    DATABASE_SIZES = 251
    EXPIRY_MS = 252
    EXPIRY_S = 253
    DATABASE = 254
    END = 255


@attrs.frozen
class Key:
    """A key of a file. `payload` is for RESTORE; if it is empty, `problem` gives the reason."""

    database: int
    name: bytes
    expire_at_ms: int | None
    payload: bytes
    problem: str = ""


@attrs.frozen
class Library:
    code: bytes


@attrs.frozen
class ModuleData:
    """Data of a module that is not the value of a key, such as the definition of an index."""

    description: str


class RdbReader:
    """Reads a file from its start. Keeps one value in memory, of at most `payload_bytes_max`.

    With an `earlier` reader of the same file, it yields only what that one has read too.

    Attributes:
        has_checksum: known at the end. Redis before 2.6 and `rdbchecksum no` write none.
        has_producers: known at the end. A stream has state of `XADD IDMP`, which RESTORE drops.
        stream_database: in a snapshot of a replica, the database of the commands that follow.
        is_redis_8: whether Redis 8 or a later version has written the file.
        indexes: the value of `INDEXES_FIELD`, if the file has it.
    """

    def __init__(
        self, file: BinaryIO, payload_bytes_max: int, earlier: RdbReader | None = None
    ) -> None:
        self.size = file.seek(0, os.SEEK_END)
        file.seek(0)
        self._file = file
        self._payload_bytes_max = payload_bytes_max
        self.has_checksum = self.has_producers = self.is_redis_8 = False
        self.stream_database = 0
        self.indexes: bytes | None = None
        self._version = 0
        #: The bytes from offset `_start` on. `_checksum` covers those before them.
        self._buffer = b""
        self._start = self._at = self._checksum = 0
        #: The offset of the current value, and its bytes that have left the buffer.
        self._value_start: int | None = None
        self._pieces: list[bytes] = []
        #: The checksum of each read.
        self._reads: list[int] = []
        self._earlier_reads = None if earlier is None else iter(earlier._reads)

    @property
    def offset(self) -> int:
        return self._start + self._at

    def items(self) -> Iterator[Key | Library | ModuleData]:
        """Yields the contents. Raises RdbError for damage, possibly only at the end."""
        self._read_header()
        database, expire_at_ms = 0, None
        while (code := self._byte()) != _Opcode.END:
            if code < _Opcode.KEY_METADATA:
                yield self._read_key(code, database, expire_at_ms)
                expire_at_ms = None
            elif code == _Opcode.EXPIRY_MS:
                expire_at_ms = self._integer(8)
            elif code == _Opcode.EXPIRY_S:
                expire_at_ms = self._integer(4) * 1000
            elif code == _Opcode.DATABASE:
                database = self._length()
            elif code == _Opcode.LIBRARY:
                yield Library(self._string())
            elif description := self._read_other(code):
                yield ModuleData(description)
        self._read_end()

    def _read_header(self) -> None:
        header = _HEADER.fullmatch(self._take(min(_HEADER_BYTES, self.size)))
        if header is None:
            raise RdbError("this is not an RDB file")
        self._version = int(header[1] or header[2])
        is_valkey = header[2] is not None
        if self._version not in READABLE_VERSIONS or is_valkey != self._is_valkey:
            raise RdbError(f"the RDB version {header[0].decode()} is not supported")

    @property
    def _is_valkey(self) -> bool:
        return self._version == VALKEY_VERSION

    def _read_end(self) -> None:
        if self._version >= _FIRST_VERSION_WITH_CHECKSUM:
            expected = crc64(self._buffer[: self._at], self._checksum)
            stored = int.from_bytes(self._take(8), "little")
            self.has_checksum = stored != 0
            if self.has_checksum and stored != expected:
                raise RdbError("the RDB file is damaged: its checksum is wrong")
        if self.offset != self.size:
            raise self._damaged("more bytes follow its end, as in an AOF file")

    def _read_other(self, code: int) -> str:
        """Reads a record that is not imported; returns a description if it has a module's data."""
        if code == _Opcode.MODULE_DATA:
            module = _module_name(self._skip_module_value())
            return f"data of the module type {module} outside of keys"
        if code == _Opcode.KEY_METADATA and not self._is_valkey:
            for _ in range(self._length()):
                self._skip(4)
                self._skip_module_fields()
            return "metadata that modules have attached to keys"
        if code == _Opcode.AUXILIARY:
            name, value = self._string(), self._string()
            if name == b"repl-stream-db" and value.isdigit():
                self.stream_database = int(value[:20])
            if name == INDEXES_FIELD:
                self.indexes = value
            if name == b"redis-ver":
                self.is_redis_8 = re.match(rb"([89]|\d\d+)\.", value) is not None
        elif code == _Opcode.FREQUENCY:
            self._skip(1)
        elif code == _Opcode.IDLE_TIME:
            self._skip_parts("n")
        elif code in (_Opcode.DATABASE_SIZES, _Opcode.SLOT_SIZES):
            self._skip_parts("nnn" if code == _Opcode.SLOT_SIZES else "nn")
        else:
            raise self._damaged(f"the record type {code} is unknown")
        return ""

    # --- values ---

    def _read_key(self, rdb_type: int, database: int, expire_at_ms: int | None) -> Key:
        name = self._string()
        start = self._value_start = self.offset
        problem = self._skip_value(rdb_type)
        pieces, self._pieces, self._value_start = self._pieces, [], None
        size = 1 + self.offset - start + _FOOTER_BYTES
        if not problem and size > self._payload_bytes_max:
            problem = (
                f"it has {size} bytes, but the server accepts {self._payload_bytes_max} in a"
                " command (options proto-max-bulk-len and client-query-buffer-limit)"
            )
        if problem:
            return Key(database, name, expire_at_ms, b"", problem)
        pieces.append(self._buffer[max(start - self._start, 0) : self._at])
        data = b"".join([rdb_type.to_bytes(1), *pieces, self._version.to_bytes(2, "little")])
        return Key(database, name, expire_at_ms, data + crc64(data, 0).to_bytes(8, "little"))

    def _skip_value(self, rdb_type: int) -> str:
        """Moves to the end of a value; returns the reason if no server could restore it."""
        if not is_type_of_version(rdb_type, self._version):
            raise self._damaged(f"the value type {rdb_type} is unknown in this version")
        if layout := _LAYOUTS.get(rdb_type):
            self._skip_parts(layout[0])
            if layout[1]:
                self._skip_each(layout[1])
        elif rdb_type in STREAM_REVISIONS:
            self._skip_stream(STREAM_REVISIONS[rdb_type])
        elif rdb_type == _MODULE:
            identifier = self._skip_module_value()
            if not is_document(identifier):
                return f"it has the module type {_module_name(identifier)}"
        elif rdb_type == _ARRAY:
            self._skip_array()
            return "it is an array, a type that Meridian does not have"
        else:
            raise self._damaged(f"the value type {rdb_type} is unknown")
        return ""

    def _skip_stream(self, revision: int) -> None:
        self._skip_each("ss")
        self._skip_parts("n" * (8 if revision >= 2 else 3))
        for _ in range(self._length()):
            self._skip_parts("snnn" if revision >= 2 else "snn")
            self._skip_each("888n")
            for _ in range(self._length()):
                self._skip_parts("s88" if revision >= 3 else "s8")
                self._skip_each("88")
            if revision >= 5:
                self._skip_each("88")
        if revision >= 4:
            self._skip_parts("nn")
            for _ in range(self._length()):
                self.has_producers = True
                self._skip_parts("s")
                self._skip_each("snn")
            self._skip_parts("nn")

    def _skip_array(self) -> None:
        count = self._length()
        self._skip_parts("n" if self._length() else "")
        for _ in range(count):
            self._length()
            self._skip_tagged({0: "s", 1: "8", 2: "8", 3: "s"}, self._length())

    def _skip_module_value(self) -> int:
        """Returns the id of its type."""
        identifier = self._length()
        self._skip_module_fields()
        return identifier

    def _skip_module_fields(self) -> None:
        while tag := self._length():
            self._skip_tagged({1: "n", 2: "n", 3: "4", 4: "8", 5: "s"}, tag)

    def _skip_tagged(self, parts: dict[int, str], tag: int) -> None:
        if tag not in parts:
            raise self._damaged(f"the tag {tag} is unknown")
        self._skip_parts(parts[tag])

    def _skip_each(self, parts: str) -> None:
        for _ in range(self._length()):
            self._skip_parts(parts)

    def _skip_parts(self, parts: str) -> None:
        for part in parts:
            if part == "s":
                self._skip_string()
            elif part == "n":
                self._length()
            elif part == "t":
                length = self._byte()
                self._skip(length if length < 253 else 0)
            else:
                self._skip(int(part))

    # --- strings and numbers ---

    def _skip_string(self) -> None:
        first = self._byte()
        if first == _COMPRESSED:
            stored = self._length()
            self._length()
            self._skip(stored)
        else:
            self._skip(_INTEGERS.get(first) or self._length(first))

    def _string(self) -> bytes:
        first = self._byte()
        if first in _INTEGERS:
            return b"%d" % self._integer(_INTEGERS[first])
        stored = length = self._length(None if first == _COMPRESSED else first)
        if first == _COMPRESSED:
            length = self._length()
        if max(stored, length) > _NAME_BYTES_MAX:
            raise self._damaged(f"a name has more than {_NAME_BYTES_MAX} bytes")
        data = self._take(stored)
        try:
            return finish(decompress(data, length)) if first == _COMPRESSED else data
        except CommandError:
            raise self._damaged("a name cannot be decompressed") from None

    def _length(self, first: int | None = None) -> int:
        first = self._byte() if first is None else first
        if first < 0x40:
            return first
        if first < 0x80:
            return (first & 0x3F) << 8 | self._byte()
        if first > 0x81:
            raise self._damaged("a length is invalid")
        return int.from_bytes(self._take(4 if first == 0x80 else 8))

    def _integer(self, length: int) -> int:
        return int.from_bytes(self._take(length), "little", signed=True)

    # --- the buffer ---

    def _byte(self) -> int:
        if self._at == len(self._buffer):
            self._fill(1)
        self._at += 1
        return self._buffer[self._at - 1]

    def _take(self, length: int) -> bytes:
        if self._at + length > len(self._buffer):
            self._fill(length)
        self._at += length
        return self._buffer[self._at - length : self._at]

    def _skip(self, length: int) -> None:
        while self._at + length > len(self._buffer):
            length -= len(self._buffer) - self._at
            self._at = len(self._buffer)
            self._fill(1)
        self._at += length

    def _fill(self, length: int) -> None:
        """Drops the bytes that were read, and reads until at least `length` are available."""
        done, start = self._buffer[: self._at], self._value_start
        self._checksum = crc64(done, self._checksum)
        if start is not None and self.offset - start <= self._payload_bytes_max:
            self._pieces.append(done[max(start - self._start, 0) :])
        data = self._file.read(max(length, _READ_BYTES))
        self._reads.append(crc32c(data))
        if self._earlier_reads is not None and next(self._earlier_reads, None) != self._reads[-1]:
            raise RdbError("the RDB file has changed since it was checked, or its disk is faulty")
        self._buffer = self._buffer[self._at :] + data
        self._start, self._at = self.offset, 0
        if len(self._buffer) < length:
            raise RdbError(
                f"the RDB file is truncated or damaged: it ends after {self.size} bytes"
            )

    def _damaged(self, what: str) -> RdbError:
        return RdbError(f"the RDB file is damaged or not supported: {what} (byte {self.offset})")


class RdbWriter:
    """Writes a new file, which must also be open for reading.

    Attributes:
        version: the highest version of a payload so far.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._database: int | None = None
        self.version = RDB_VERSION
        #: The checksum of the bytes after the header.
        self._written = 0
        file.write(bytes(_HEADER_BYTES))

    def add_libraries(self, payload: bytes) -> None:
        """Adds the result of FUNCTION DUMP. Raises RdbError if it is damaged."""
        self._write(self._body(payload))

    def add(self, key: Key) -> None:
        """Raises RdbError if the payload is damaged."""
        body, write = self._body(key.payload), self._write
        if key.database != self._database:
            self._database = key.database
            write(_Opcode.DATABASE.to_bytes(1) + encode_length(key.database))
        if key.expire_at_ms is not None:
            write(_Opcode.EXPIRY_MS.to_bytes(1) + key.expire_at_ms.to_bytes(8, "little"))
        write(bytes(body[:1]) + encode_string(key.name))
        write(body[1:])

    def finish(self) -> None:
        """Writes the header, whose version is known only now, and the checksum.

        Raises:
            RdbError: the file does not return the bytes that were written.
        """
        file, header = self._file, b"REDIS%04d" % self.version
        self._write(_Opcode.END.to_bytes(1))
        file.seek(0)
        file.write(header)
        checksum, found = crc64(header, 0), 0
        while data := file.read(_READ_BYTES):
            checksum, found = crc64(data, checksum), crc32c(data, found)
        if found != self._written:
            raise RdbError("the disk has returned other bytes than were written")
        file.write(checksum.to_bytes(8, "little"))

    def _write(self, data: bytes | memoryview) -> None:
        self._file.write(data)
        self._written = crc32c(data, self._written)

    def _body(self, payload: bytes) -> memoryview:
        checksum = crc64(payload[:-8], 0).to_bytes(8, "little")
        if len(payload) < _FOOTER_BYTES or payload[-8:] != checksum:
            raise RdbError("the server has sent a payload with a wrong checksum")
        self.version = max(self.version, int.from_bytes(payload[-_FOOTER_BYTES:-8], "little"))
        return memoryview(payload)[:-_FOOTER_BYTES]


def _module_name(identifier: int) -> str:
    """The id of a module type has nine characters of six bits, before a 10-bit version."""
    return "".join(_MODULE_ALPHABET[identifier >> bit & 63] for bit in range(58, 9, -6))
