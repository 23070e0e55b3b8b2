"""JSON documents in the encodings of the module RedisJSON; see docs/formats/dump-payloads.md.

Each encoding is converted to a JSON text, which then passes the same checks as that of JSON.SET.
"""

import enum
import math
import struct
from collections.abc import Callable
from typing import Final

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.transfer.encodings import BAD_FORMAT, Cursor, encode_length, require
from meridian_resp.types.json.texts import DEPTH_MAX, TOO_DEEP, encode, normalize
from meridian_resp.types.json.value import Document

#: The name `ReJSON-RL` in nine characters of six bits. The low 10 bits are for the version.
_TYPE_ID: Final = 0x45E2_5238_DF91_2C00
#: The versions of the encoding.
_TREE, _TEXT_WITH_INDEX, _TEXT, _CBOR = 0, 2, 3, 4
_SLICE_VALUES: Final = 200
_DOUBLE: Final = struct.Struct("<d")

#: Major types of CBOR (RFC 8949).
_UNSIGNED, _NEGATIVE, _BYTES, _STRING, _ARRAY, _MAP, _TAG, _SIMPLE = range(8)
_CBOR_CONSTANTS: Final = {20: b"false", 21: b"true", 22: b"null"}
_CBOR_FLOATS: Final = {25: ">e", 26: ">f", 27: ">d"}
#: The upper half of a 32-bit float, for which `struct` has no code.
_BRAIN_FLOAT: Final = "b16"
#: The tags of typed arrays (RFC 8746, and one of RedisJSON), with the format of an element.
_TYPED_ARRAYS: Final = {
    64: "<B", 69: "<H", 70: "<I", 71: "<Q", 72: "<b", 77: "<h", 78: "<i", 79: "<q",
    84: "<e", 85: "<f", 86: "<d", 0x10000: _BRAIN_FLOAT,
}  # fmt: skip


class _Field(enum.IntEnum):
    """The tag before each field in the value of a module."""

    END = 0
    INTEGER = 2
    DOUBLE = 4
    STRING = 5


class _TreeNode(enum.IntEnum):
    """The types of values in the encoding of RedisJSON 1."""

    NULL = 0x01
    STRING = 0x02
    DOUBLE = 0x04
    INTEGER = 0x08
    BOOLEAN = 0x10
    OBJECT = 0x20
    ARRAY = 0x40
    MEMBER = 0x80


def is_document(identifier: int) -> bool:
    """Returns whether the id of a module type is that of RedisJSON, in a known version."""
    return identifier - _TYPE_ID in (_TREE, _TEXT_WITH_INDEX, _TEXT, _CBOR)


def write_document(value: Document) -> list[bytes]:
    """Returns the pieces that follow the type byte."""
    head = encode_length(_TYPE_ID + _TEXT) + bytes([_Field.STRING])
    return [head, encode_length(len(value.text)), value.text, bytes([_Field.END])]


class DocumentReader:
    """Decodes the value of a module. Raises CommandError unless it is a valid document.

    Args:
        string: reads a string at the cursor.
        check_length: raises CommandError if a text of this length is too long.
    """

    def __init__(
        self,
        cursor: Cursor,
        string: Callable[[], Steps[bytes]],
        check_length: Callable[[int], None],
    ) -> None:
        self._cursor = cursor
        self._read_string = string
        self._check_length = check_length
        self._text = bytearray()
        self._values = 0

    def read(self) -> Steps[Document]:
        identifier = self._cursor.length()
        require(is_document(identifier))
        version = identifier - _TYPE_ID
        if version == _TREE:
            yield from self._read_tree(0)
        elif version == _CBOR:
            data = yield from self._string()
            cursor = Cursor(data, len(data))
            yield from self._read_cbor(cursor, 0)
            require(cursor.at == cursor.end)
        else:
            yield from self._add((yield from self._string()))
            if version == _TEXT_WITH_INDEX and self._integer():
                # The name and path of a search index, which RedisJSON also ignores.
                yield from self._string()
                yield from self._string()
        require(self._cursor.length() == _Field.END)
        try:
            text = normalize(bytes(self._text))
        except CommandError as failure:
            raise CommandError(TOO_DEEP if failure.text == TOO_DEEP else BAD_FORMAT) from None
        self._check_length(len(text))
        return Document(text)

    def _add(self, piece: bytes) -> Steps[None]:
        self._check_length(len(self._text) + len(piece))
        self._text += piece
        self._values += 1
        if not self._values % _SLICE_VALUES:
            yield

    def _string(self) -> Steps[bytes]:
        require(self._cursor.length() == _Field.STRING)
        return (yield from self._read_string())

    def _integer(self) -> int:
        require(self._cursor.length() == _Field.INTEGER)
        return self._cursor.length()

    def _read_tree(self, depth: int) -> Steps[None]:
        kind = self._integer()
        if kind not in (_TreeNode.OBJECT, _TreeNode.ARRAY):
            yield from self._add((yield from self._tree_scalar(kind)))
            return
        _check_depth(depth)
        is_object = kind == _TreeNode.OBJECT
        yield from self._add(b"{" if is_object else b"[")
        for index in range(self._integer()):
            yield from self._add(b"," if index else b"")
            if is_object:
                require(self._integer() == _TreeNode.MEMBER)
                yield from self._add(_quoted((yield from self._string())) + b":")
            yield from self._read_tree(depth + 1)
        yield from self._add(b"}" if is_object else b"]")

    def _tree_scalar(self, kind: int) -> Steps[bytes]:
        if kind == _TreeNode.STRING:
            return _quoted((yield from self._string()))
        if kind == _TreeNode.BOOLEAN:
            return b"true" if (yield from self._string()) == b"1" else b"false"
        if kind == _TreeNode.INTEGER:
            return b"%d" % int.from_bytes(self._integer().to_bytes(8), signed=True)
        if kind == _TreeNode.DOUBLE:
            require(self._cursor.length() == _Field.DOUBLE)
            return _number(*_DOUBLE.unpack(self._cursor.take(_DOUBLE.size)))
        require(kind == _TreeNode.NULL)
        return b"null"

    def _read_cbor(self, cursor: Cursor, depth: int) -> Steps[None]:
        major, extra = divmod(cursor.byte(), 32)
        if major == _SIMPLE:
            yield from self._add(_cbor_simple(cursor, extra))
            return
        number = _cbor_number(cursor, extra)
        if major in (_UNSIGNED, _NEGATIVE):
            yield from self._add(b"%d" % (number if major == _UNSIGNED else -1 - number))
        elif major == _STRING:
            yield from self._add(_quoted(cursor.take(number)))
        elif major == _TAG:
            require(number in _TYPED_ARRAYS)
            yield from self._read_typed_array(_cbor_string(cursor, _BYTES), _TYPED_ARRAYS[number])
        else:
            require(major in (_ARRAY, _MAP))
            _check_depth(depth)
            yield from self._add(b"{" if major == _MAP else b"[")
            for index in range(number):
                yield from self._add(b"," if index else b"")
                if major == _MAP:
                    yield from self._add(_quoted(_cbor_string(cursor, _STRING)) + b":")
                yield from self._read_cbor(cursor, depth + 1)
            yield from self._add(b"}" if major == _MAP else b"]")

    def _read_typed_array(self, data: bytes, form: str) -> Steps[None]:
        size = 2 if form == _BRAIN_FLOAT else struct.calcsize(form)
        require(len(data) % size == 0)
        yield from self._add(b"[")
        for at in range(0, len(data), size):
            element = _number(_typed_element(data[at : at + size], form))
            yield from self._add(b"," + element if at else element)
        yield from self._add(b"]")


def _check_depth(depth: int) -> None:
    if depth >= DEPTH_MAX:
        raise CommandError(TOO_DEEP)


def _quoted(data: bytes) -> bytes:
    try:
        return encode(data.decode())
    except UnicodeDecodeError:
        raise CommandError(BAD_FORMAT) from None


def _number(number: float) -> bytes:
    require(math.isfinite(number))
    return encode(number)


def _cbor_number(cursor: Cursor, extra: int) -> int:
    """Reads the value or length of an item. RedisJSON writes no items without a length."""
    require(extra < 28)
    return extra if extra < 24 else int.from_bytes(cursor.take(1 << extra - 24))


def _cbor_string(cursor: Cursor, expected: int) -> bytes:
    major, extra = divmod(cursor.byte(), 32)
    require(major == expected)
    return cursor.take(_cbor_number(cursor, extra))


def _cbor_simple(cursor: Cursor, extra: int) -> bytes:
    if extra in _CBOR_CONSTANTS:
        return _CBOR_CONSTANTS[extra]
    require(extra in _CBOR_FLOATS)
    form = _CBOR_FLOATS[extra]
    return _number(*struct.unpack(form, cursor.take(struct.calcsize(form))))


def _typed_element(data: bytes, form: str) -> float:
    """Returns the number that JSON.GET of RedisJSON shows.

    For a float of less than 64 bits, that is the shortest decimal which is rounded to it.
    """
    is_brain = form == _BRAIN_FLOAT
    exact: float = (
        struct.unpack("<f", b"\0\0" + data) if is_brain else struct.unpack(form, data)
    )[0]
    if isinstance(exact, int) or form == "<d" or (len(data) == 2 and exact.is_integer()):
        return exact
    for digits in range(1, 10):
        short = float(f"{exact:.{digits}g}")
        try:
            packed = struct.pack("<f" if is_brain else form, short)
        except OverflowError:
            continue
        if is_brain:
            bits = int.from_bytes(packed, "little")
            packed = (bits + 0x7FFF + (bits >> 16 & 1) >> 16 & 0xFFFF).to_bytes(2, "little")
        if packed == data:
            return short
    return exact
