"""BITFIELD and BITFIELD_RO: integers of up to 64 bits at any bit offset of a string."""

from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import (
    bounded_integer_argument,
    check_grown_value,
    integer_argument,
)
from meridian_resp.commands.declarations import KEY, READ, integer, word
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.pages import PagedView
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import Array, Reply
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.strings.bitmaps import offset_argument, read_bits
from meridian_resp.types.strings.parts import (
    Text,
    as_stored,
    put_pages,
    read_text,
    text_with_expiry,
)

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

BAD_TYPE: Final = (
    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is not supported but "
    "i64 is."
)

_ARGUMENT_COUNTS: Final = {b"GET": 2, b"SET": 3, b"INCRBY": 3, b"OVERFLOW": 1}
_BITS_MAX: Final = {b"i": 64, b"u": 63}
_FIELD: Final = (Argument("encoding"), integer("offset"))
_GET: Final = Argument("encoding_offset", "block", "GET", arguments=_FIELD)
_SET: Final = Argument(
    "encoding_offset_value", "block", "SET", arguments=(*_FIELD, integer("value"))
)
_ADD: Final = Argument(
    "encoding_offset_increment", "block", "INCRBY", arguments=(*_FIELD, integer("increment"))
)
_MODES: Final = (word("wrap"), word("sat"), word("fail"))
_WRITE: Final = Argument(
    "write",
    "block",
    arguments=(
        Argument("wrap_sat_fail", "oneof", "OVERFLOW", optional=True, arguments=_MODES),
        Argument("write_operation", "oneof", arguments=(_SET, _ADD)),
    ),
)


@attrs.define
class Operation:
    """GET, SET or INCRBY of the bits in [start, stop)."""

    name: bytes
    start: int
    stop: int
    is_signed: bool
    operand: int
    overflow: bytes

    def read(self, value: Text | bytearray) -> int:
        return self._wrapped(read_bits(value, self.start, self.stop))

    def run(self, value: bytearray | PagedView) -> Reply:
        """Changes the value, which must be long enough, and returns the reply."""
        old = self.read(value)
        if self.name == b"GET":
            return integer_reply(old)
        if self.name == b"INCRBY":
            wanted = old + self.operand
        else:
            # Redis reads a negative value for an unsigned field as a large positive one.
            wanted = self.operand if self.is_signed else self.operand % 2**64
        new, size = self._wrapped(wanted), 1 << (self.stop - self.start)
        if new != wanted and self.overflow == b"FAIL":
            return None
        if self.overflow == b"SAT":
            highest = self._lowest + size - 1
            new = min(max(wanted, self._lowest), highest)
            # This difference overflows in Redis. Its replicas must store the same bits.
            if self.name == b"SET" and size < 2**64 and highest - wanted > INT64_MAX:
                new = highest
        first, end = self.start >> 3, (self.stop + 7) >> 3
        flipped = ((old ^ new) % size) << (-self.stop & 7)
        value[first:end] = (int.from_bytes(value[first:end]) ^ flipped).to_bytes(end - first)
        return integer_reply(old if self.name == b"SET" else new)

    @property
    def _lowest(self) -> int:
        return -(1 << (self.stop - self.start - 1)) if self.is_signed else 0

    def _wrapped(self, number: int) -> int:
        lowest = self._lowest
        return (number - lowest) % (1 << (self.stop - self.start)) + lowest


@command(
    "BITFIELD", arity=-2, flags=Flag.WRITE | Flag.DENYOOM, group=Group.BITMAP, since="3.2.0",
    summary="Reads, sets and increments integers inside a string.",
    complexity="O(1) per operation",
    keys=[
        Keys(
            ("RW", "access", "update", "variable_flags"),
            notes="The flags depend on the operations",
        )
    ],
    categories=["@bitmap"], event="setbit",
    arguments=[
        KEY, Argument("operation", "oneof", optional=True, multiple=True, arguments=(_GET, _WRITE))
    ],
)  # fmt: skip
def bitfield(context: Context, arguments: list[bytes]) -> Reply:
    """BITFIELD key [GET type offset | [OVERFLOW mode] SET|INCRBY type offset number] ..."""
    operations = _parse(context, arguments)
    length = max([(one.stop + 7) >> 3 for one in operations if one.name != b"GET"], default=0)
    if not length:
        return _read(context, arguments[1], operations)
    key = arguments[1]
    old, expire_at_ms = text_with_expiry(context.database, key)
    check_grown_value(context, length)
    text = as_stored(context, key, old, length)
    if isinstance(text, PagedView):
        if length > len(text):
            text[length - 1 : length] = b"\0"
        replies = [operation.run(text) for operation in operations]
        if text.written:
            put_pages(context, key, old, expire_at_ms, text)
    else:
        value = bytearray(text.ljust(length, b"\0"))
        replies = [operation.run(value) for operation in operations]
        if bytes(value) != old:
            context.effects.put_string(context.database, key, bytes(value), expire_at_ms)
    return Array(replies)


@command(
    "BITFIELD_RO", arity=-2, flags=Flag.READONLY | Flag.FAST, group=Group.BITMAP, since="6.0.0",
    summary="Reads integers inside a string.", complexity="O(1) per operation",
    keys=[READ], categories=["@bitmap"],
    arguments=[KEY, attrs.evolve(_GET, optional=True, multiple=True, multiple_token=True)],
)  # fmt: skip
def bitfield_read_only(context: Context, arguments: list[bytes]) -> Reply:
    """BITFIELD_RO key [GET type offset] ..."""
    operations = _parse(context, arguments)
    if any(operation.name != b"GET" for operation in operations):
        raise CommandError("ERR BITFIELD_RO only supports the GET subcommand")
    return _read(context, arguments[1], operations)


def _read(context: Context, key: bytes, operations: list[Operation]) -> Reply:
    value = read_text(context, key) or b""
    return Array([integer_reply(operation.read(value)) for operation in operations])


def _parse(context: Context, arguments: list[bytes]) -> list[Operation]:
    operations, overflow, at = [], b"WRAP", 2
    while at < len(arguments):
        name = arguments[at].upper()
        count = _ARGUMENT_COUNTS.get(name)
        if count is None or at + count >= len(arguments):
            raise CommandError(SYNTAX)
        given = arguments[at + 1 : at + 1 + count]
        at += 1 + count
        if name == b"OVERFLOW":
            overflow = given[0].upper()
            if overflow not in (b"WRAP", b"SAT", b"FAIL"):
                raise CommandError("ERR Invalid OVERFLOW type specified")
            continue
        sign, offset = given[0][:1], given[1]
        bits = bounded_integer_argument(given[0][1:], 1, _BITS_MAX.get(sign, 0), BAD_TYPE)
        unit_bits = bits if offset.startswith(b"#") else 1
        start = offset_argument(context, offset.removeprefix(b"#"), unit_bits)
        operand = 0 if name == b"GET" else integer_argument(given[2])
        operations.append(Operation(name, start, start + bits, sign == b"i", operand, overflow))
    return operations
