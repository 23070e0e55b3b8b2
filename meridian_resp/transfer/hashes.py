"""Hashes with expiring fields in the encodings of Redis 7.4; see docs/formats/dump-payloads.md.

The functions here begin after the type byte.
"""

from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.slices import slice_length
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.transfer.encodings import (
    Cursor,
    encode_length,
    encode_string,
    listpack_items,
    require,
)
from meridian_resp.types.hashes.expiries import EXPIRY_MS_MAX
from meridian_resp.types.hashes.value import FieldUpdate, Hash

#: The first version of RDB with these encodings.
EXPIRING_VERSION: Final = 12
_TIME_BYTES: Final = 8
_SLICE_FIELDS: Final = 100
_SLICE_BYTES: Final = 16 << 10

#: Reads a string. Its argument `is_value` says whether the limit of values applies.
ReadString = Callable[..., Steps[bytes]]
#: Raises CommandError if a value, or its element of this length, is too large.
Check = Callable[[Collection, int], None]


def write_hash(value: Hash) -> Steps[list[bytes]]:
    """Encodes a hash as a table. It must not change in the meantime."""
    first_ms = value.first_expiry_ms

    def encoded() -> Iterator[bytes]:
        for field, text in value.fields.items():
            at_ms = value.expiry_ms(field)
            offset = encode_length(at_ms - first_ms + 1 if at_ms else 0)
            yield offset + encode_string(field) + encode_string(text)

    pieces = [first_ms.to_bytes(_TIME_BYTES, "little"), encode_length(len(value))]
    fields, count = encoded(), slice_length(len(value), value.content_bytes)
    while piece := b"".join(islice(fields, count)):
        pieces.append(piece)
        yield
    return pieces


def read_table(cursor: Cursor, string: ReadString, check: Check) -> Steps[Hash]:
    """Decodes the result of `write_hash`. Raises CommandError."""
    first_ms, value, paused_at = cursor.unsigned(_TIME_BYTES), Hash(), cursor.at
    for _ in range(cursor.length()):
        offset = cursor.length()
        field, text = (yield from string(is_value=False)), (yield from string(is_value=True))
        require(not offset or first_ms > 0)
        _add(value, field, text, first_ms + offset - 1 if offset else 0, check)
        if not len(value) % _SLICE_FIELDS or cursor.at > paused_at + _SLICE_BYTES:
            paused_at = cursor.at
            yield
    require(len(value) > 0)
    return value


def read_valkey_table(cursor: Cursor, string: ReadString, check: Check) -> Steps[Hash]:
    """Decodes fields, each with its value and its expiry or -1. Raises CommandError."""
    value, paused_at = Hash(), cursor.at
    for _ in range(cursor.length()):
        field, text = (yield from string(is_value=False)), (yield from string(is_value=True))
        at_ms = int.from_bytes(cursor.take(_TIME_BYTES), "little", signed=True)
        require(at_ms != 0)
        _add(value, field, text, 0 if at_ms == -1 else at_ms, check)
        if not len(value) % _SLICE_FIELDS or cursor.at > paused_at + _SLICE_BYTES:
            paused_at = cursor.at
            yield
    require(len(value) > 0)
    return value


def read_listpack(cursor: Cursor, string: ReadString, check: Check) -> Steps[Hash]:
    """Decodes a listpack with a field, a value and an expiry in turn. Raises CommandError."""
    cursor.take(_TIME_BYTES)  # the earliest expiry
    value, items = Hash(), listpack_items((yield from string(is_value=False)))
    while triple := list(islice(items, 3)):
        require(len(triple) == 3)
        _add(value, triple[0], triple[1], parse_int64(triple[2]), check)
        if not len(value) % _SLICE_FIELDS:
            yield
    require(len(value) > 0)
    return value


def _add(value: Hash, field: bytes, text: bytes, at_ms: int | None, check: Check) -> None:
    require(at_ms is not None and 0 <= at_ms <= EXPIRY_MS_MAX and field not in value.fields)
    value.apply(FieldUpdate({field: text}, {field: at_ms or 0}))
    check(value, len(text))
