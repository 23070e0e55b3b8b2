"""Strings as arrays of bits. Bit 0 is the highest bit of the first byte."""

import operator
from collections.abc import Callable, Iterator
from functools import reduce
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import (
    bounded_integer_argument,
    check_grown_value,
    integer_argument,
    switch_argument,
)
from meridian_resp.commands.declarations import KEY, READ, READ_AND_UPDATE, integer, word
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.protocol.replies import MINUS_ONE, ZERO, Reply
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.strings.parts import Text, read_text, text_with_expiry, write_part

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

BAD_OFFSET: Final = "ERR bit offset is not an integer or out of range"
BAD_BIT: Final = "ERR bit is not an integer or out of range"

_OPERATIONS: Final = {b"AND": operator.and_, b"OR": operator.or_, b"XOR": operator.xor}
#: These combine the first source with the union of the others.
_FIRST_WITH_OTHERS: Final[dict[bytes, Callable[[int, int], int]]] = {
    b"DIFF": lambda first, others: first & ~others,
    b"DIFF1": lambda first, others: others & ~first,
    b"ANDOR": operator.and_,
}
_INVERTED: Final = bytes(range(255, -1, -1))
_UNIT: Final = Argument(
    "index_unit", "oneof", optional=True, since="7.0.0", arguments=(word("byte"), word("bit"))
)
_UNIT_HISTORY: Final = [("7.0.0", "The range may be given in bits.")]


def offset_argument(context: Context, text: bytes, unit_bits: int = 1) -> int:
    """Parses an offset and returns it in bits. Raises CommandError."""
    offset = integer_argument(text, BAD_OFFSET) * unit_bits
    if not 0 <= offset >> 3 < context.settings.proto_max_bulk_len_bytes:
        raise CommandError(BAD_OFFSET)
    return offset


def read_bits(value: Text | bytearray, start: int, stop: int) -> int:
    """Returns the bits in [start, stop) as a number. Bits beyond the value are zero."""
    first, end = start >> 3, (stop + 7) >> 3
    number = int.from_bytes(value[first:end].ljust(end - first, b"\0"))
    return (number >> (-stop & 7)) & ((1 << (stop - start)) - 1)


@command(
    "GETBIT", arity=3, flags=Flag.READONLY | Flag.FAST, group=Group.BITMAP, since="2.2.0",
    summary="Returns one bit of a string.", complexity="O(1)",
    keys=[READ], categories=["@bitmap"], arguments=[KEY, integer("offset")],
)  # fmt: skip
def getbit(context: Context, arguments: list[bytes]) -> Reply:
    """GETBIT key offset."""
    offset = offset_argument(context, arguments[2])
    return integer_reply(read_bits(read_text(context, arguments[1]) or b"", offset, offset + 1))


@command(
    "SETBIT", arity=4, flags=Flag.WRITE | Flag.DENYOOM, group=Group.BITMAP, since="2.2.0",
    summary="Sets or clears one bit of a string and returns its former value.",
    complexity="O(1)", keys=[READ_AND_UPDATE],
    categories=["@bitmap"], arguments=[KEY, integer("offset"), integer("value")],
)  # fmt: skip
def setbit(context: Context, arguments: list[bytes]) -> Reply:
    """SETBIT key offset value."""
    offset = offset_argument(context, arguments[2])
    bit = bounded_integer_argument(arguments[3], 0, 1, BAD_BIT)
    old, expire_at_ms = text_with_expiry(context.database, arguments[1])
    index, shift = offset >> 3, ~offset & 7
    present = (old or b"")[index : index + 1]
    byte = int.from_bytes(present)
    former = byte >> shift & 1
    if former != bit or not present:
        check_grown_value(context, index + 1)
        piece = (byte ^ (former ^ bit) << shift).to_bytes()
        write_part(context, arguments[1], old, expire_at_ms, index, piece)
    return integer_reply(former)


@command(
    "BITCOUNT", arity=-2, flags=Flag.READONLY, group=Group.BITMAP, since="2.6.0",
    summary="Counts the set bits in a range of a string.", complexity="O(N)",
    keys=[READ], categories=["@bitmap"], history=_UNIT_HISTORY,
    arguments=[
        KEY,
        Argument(
            "index", "block", optional=True, arguments=(integer("start"), integer("end"), _UNIT)
        ),
    ],
)  # fmt: skip
def bitcount(context: Context, arguments: list[bytes]) -> Reply:
    """BITCOUNT key [start end [BYTE|BIT]]."""
    value = read_text(context, arguments[1])
    if value is None:
        return ZERO
    if len(arguments) == 2:
        return integer_reply(int.from_bytes(value[:]).bit_count())
    if len(arguments) not in (4, 5):
        raise CommandError(SYNTAX)
    first, last = integer_argument(arguments[2]), integer_argument(arguments[3])
    if last < first < 0:
        return ZERO
    start, stop = _bit_range(value, first, last, _unit_bits(arguments[4:]))
    return integer_reply(read_bits(value, start, stop).bit_count())


@command(
    "BITPOS", arity=-3, flags=Flag.READONLY, group=Group.BITMAP, since="2.8.7",
    summary="Finds the first set or clear bit in a range of a string.", complexity="O(N)",
    keys=[READ], categories=["@bitmap"], history=_UNIT_HISTORY,
    arguments=[
        KEY, integer("bit"),
        Argument(
            "index", "block", optional=True,
            arguments=(
                integer("start"),
                Argument("end_index", "block", optional=True, arguments=(integer("end"), _UNIT)),
            ),
        ),
    ],
)  # fmt: skip
def bitpos(context: Context, arguments: list[bytes]) -> Reply:
    """BITPOS key bit [start [end [BYTE|BIT]]]. Without `end`, the string is zero-padded."""
    bit = integer_argument(arguments[2])
    if bit not in (0, 1):
        raise CommandError("ERR The bit argument must be 1 or 0.")
    value = read_text(context, arguments[1])
    if value is None:
        return MINUS_ONE if bit else ZERO
    if len(arguments) > 6:
        raise CommandError(SYNTAX)
    first = integer_argument(arguments[3]) if len(arguments) > 3 else 0
    unit_bits, has_end = _unit_bits(arguments[5:]), len(arguments) > 4
    last = integer_argument(arguments[4]) if has_end else -1
    start, stop = _bit_range(value, first, last, unit_bits)
    matches = read_bits(value, start, stop)
    if not bit:
        matches ^= (1 << (stop - start)) - 1
    if not matches and (bit or has_end or start == stop):
        return MINUS_ONE
    return integer_reply(stop - matches.bit_length())


@command(
    "BITOP", arity=-4, flags=Flag.WRITE | Flag.DENYOOM, group=Group.BITMAP, since="2.6.0",
    summary="Stores the bitwise AND, OR, XOR, NOT, DIFF, DIFF1, ANDOR or ONE of strings.",
    complexity="O(N)",
    keys=[Keys(("OW", "update"), first=2), Keys(("RO", "access"), first=3, last=-1)],
    categories=["@bitmap"], event="set",
    arguments=[
        Argument("operation"), Argument("destkey", "key", key_spec_index=0),
        Argument("key", "key", key_spec_index=1, multiple=True),
    ],
)  # fmt: skip
def bitop(context: Context, arguments: list[bytes]) -> Reply:
    """BITOP AND|OR|XOR|NOT|DIFF|DIFF1|ANDOR|ONE destkey key [key ...]."""
    name = arguments[1].upper()
    if name not in (b"NOT", b"ONE", *_OPERATIONS, *_FIRST_WITH_OTHERS):
        raise CommandError(SYNTAX)
    if name == b"NOT" and len(arguments) != 4:
        raise CommandError("ERR BITOP NOT must be called with a single source key.")
    if name in _FIRST_WITH_OTHERS and len(arguments) == 4:
        raise CommandError(
            f"ERR BITOP {name.decode()} must be called with at least two source keys."
        )
    sources = [read_text(context, key, is_whole=True) or b"" for key in arguments[3:]]
    if name == b"NOT":
        result = sources[0][:].translate(_INVERTED)
    else:
        # In little-endian order, shorter strings are padded with zeros at their end.
        numbers = (int.from_bytes(source[:], "little") for source in sources)
        result = _combined(name, numbers).to_bytes(max(map(len, sources)), "little")
    if result:
        context.effects.put_string(context.database, arguments[2], result)
    else:
        context.effects.delete(context.database, arguments[2])
    return integer_reply(len(result))


def _combined(name: bytes, numbers: Iterator[int]) -> int:
    if name in _OPERATIONS:
        return reduce(_OPERATIONS[name], numbers)
    if name in _FIRST_WITH_OTHERS:
        return _FIRST_WITH_OTHERS[name](next(numbers), reduce(operator.or_, numbers))
    seen = repeated = 0  # ONE keeps the bits that exactly one source has
    for number in numbers:
        repeated |= seen & number
        seen |= number
    return seen ^ repeated


def _unit_bits(option: list[bytes]) -> int:
    return 1 if option and switch_argument(option[0], b"BIT", b"BYTE") else 8


def _bit_range(value: Text, first: int, last: int, unit_bits: int) -> tuple[int, int]:
    """Converts inclusive indexes, which may be negative, to a range [start, stop) of bits."""
    length = len(value) * 8 // unit_bits
    start = max(first + length, 0) if first < 0 else first
    stop = min((max(last + length, 0) if last < 0 else last) + 1, length)
    return (start * unit_bits, stop * unit_bits) if start < stop else (0, 0)
