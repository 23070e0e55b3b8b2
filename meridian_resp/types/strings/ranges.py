"""Parts of strings: APPEND, GETRANGE, SETRANGE."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import check_grown_value, check_value, integer_argument
from meridian_resp.commands.declarations import EXTEND, KEY, READ, UPDATE, VALUE, integer
from meridian_resp.errors import OFFSET_RANGE, CommandError
from meridian_resp.protocol.replies import EMPTY_BULK, Reply, bulk
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Flag, Group
from meridian_resp.types.strings import parts
from meridian_resp.types.strings.parts import read_text, text_with_expiry, write_part

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

GROWTH: Final = Flag.WRITE | Flag.DENYOOM


@command(
    "APPEND", arity=3, flags=GROWTH | Flag.FAST, group=Group.STRING, since="2.0.0",
    summary="Adds bytes to the end of the string at a key, or creates it.",
    complexity="O(N) where N is the length of the value.",
    keys=[EXTEND], categories=["@string"], arguments=[KEY, VALUE],
)  # fmt: skip
def append(context: Context, arguments: list[bytes]) -> Reply:
    """APPEND key value."""
    _, key, piece = arguments
    old, expire_at_ms = text_with_expiry(context.database, key)
    if old is None:
        check_value(context, piece)
        context.effects.put_string(context.database, key, piece)
        return integer_reply(len(piece))
    length = len(old) + len(piece)
    check_grown_value(context, length)
    if length < parts.PAGED_BYTES_MIN and isinstance(old, bytes):  # saves 15 % of the command
        context.effects.put_string(context.database, key, old + piece, expire_at_ms)
    else:
        write_part(context, key, old, expire_at_ms, len(old), piece)
    return integer_reply(length)


@command(
    "SETRANGE", arity=4, flags=GROWTH, group=Group.STRING, since="2.2.0",
    summary="Overwrites a part of the string at a key. A gap is filled with zero bytes.",
    complexity="O(N) where N is the length of the value.",
    keys=[UPDATE], categories=["@string"], arguments=[KEY, integer("offset"), VALUE],
)  # fmt: skip
def setrange(context: Context, arguments: list[bytes]) -> Reply:
    """SETRANGE key offset value; an empty value changes nothing."""
    offset, piece = integer_argument(arguments[2]), arguments[3]
    if offset < 0:
        raise CommandError(OFFSET_RANGE)
    old, expire_at_ms = text_with_expiry(context.database, arguments[1])
    if not piece:
        return integer_reply(len(old or b""))
    check_grown_value(context, offset + len(piece))
    return integer_reply(write_part(context, arguments[1], old, expire_at_ms, offset, piece))


@command(
    "GETRANGE", arity=4, flags=Flag.READONLY, group=Group.STRING, since="2.4.0",
    summary="Returns the bytes of the string at a key between two offsets, both included.",
    complexity="O(N) where N is the length of the reply.",
    keys=[READ], categories=["@string"], arguments=[KEY, integer("start"), integer("end")],
)  # fmt: skip
@command(
    "SUBSTR", arity=4, flags=Flag.READONLY, group=Group.STRING, since="1.0.0",
    summary="Returns the bytes of the string at a key between two offsets, both included.",
    complexity="O(N) where N is the length of the reply.",
    keys=[READ], categories=["@string"], arguments=[KEY, integer("start"), integer("end")],
    documentation_flags=["deprecated"], deprecated_since="2.0.0", replaced_by="`GETRANGE`",
)  # fmt: skip
def getrange(context: Context, arguments: list[bytes]) -> Reply:
    """GETRANGE key start end; negative offsets count from the end."""
    start, end = integer_argument(arguments[2]), integer_argument(arguments[3])
    value = read_text(context, arguments[1])
    if not value:
        return EMPTY_BULK
    # The order of these checks is that of Redis. Two reversed negative offsets select nothing.
    # Otherwise an offset before the start means the first byte, even for `end`.
    if start < 0 and end < 0 and start > end:
        return EMPTY_BULK
    length = len(value)
    start = max(start + length, 0) if start < 0 else start
    end = max(end + length, 0) if end < 0 else end
    return bulk(value[start : end + 1])
