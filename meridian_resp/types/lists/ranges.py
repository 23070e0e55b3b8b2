"""The commands that read and change elements anywhere in a list."""

from itertools import islice
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import (
    bounded_integer_argument,
    check_value,
    index_range,
    integer_argument,
)
from meridian_resp.commands.declarations import EXTEND, KEY, LOOK, READ, UPDATE, integer, word
from meridian_resp.commands.long_work import SLICE_ITEMS, long_reply
from meridian_resp.commands.reading import length_reply, read_collection, read_elements
from meridian_resp.errors import NO_SUCH_KEY, SYNTAX, CommandError
from meridian_resp.keyspace import slices
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    MINUS_ONE,
    OK,
    ZERO,
    Reply,
    array,
    bulk,
    bulks,
    joined_bulks,
)
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.lists.value import List, Removal, Splice

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

ELEMENT: Final = Argument("element")
REMOVED_FROM: Final = Keys(("RW", "delete"))
RANK_ZERO: Final = (
    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the second ... or use"
    " negative to start from the end of the list"
)


@command(
    "LLEN", arity=2, flags=Flag.READONLY | Flag.FAST, group=Group.LIST, since="1.0.0",
    summary="Returns the length of a list.", complexity="O(1)",
    keys=[LOOK], categories=["@list"], arguments=[KEY],
)  # fmt: skip
def llen(context: Context, arguments: list[bytes]) -> Reply:
    """LLEN key."""
    return length_reply(context, arguments[1], Kind.LIST)


@command(
    "LRANGE", arity=4, flags=Flag.READONLY, group=Group.LIST, since="1.0.0",
    summary="Returns the elements of a list between two indexes, both included.",
    complexity="O(S+N) where S is the distance of the start from the nearer end of the list, and N"
    " the number of elements returned.",
    keys=[READ], categories=["@list"], arguments=[KEY, integer("start"), integer("stop")],
)  # fmt: skip
def lrange(context: Context, arguments: list[bytes]) -> Outcome:
    """LRANGE key start stop."""
    first, last = integer_argument(arguments[2]), integer_argument(arguments[3])
    current = read_elements(context, arguments[1], List)
    if current is None:
        return EMPTY_ARRAY
    start, stop = index_range(first, last, len(current))
    current.note_range(start, stop)
    count = stop - start
    if count <= SLICE_ITEMS:
        return bulks(current.elements.part(start, stop))
    elements = current.elements.between(start, stop)
    return long_reply(context, arguments, b"*%d\r\n" % count, elements, count, joined_bulks)


@command(
    "LINDEX", arity=3, flags=Flag.READONLY, group=Group.LIST, since="1.0.0",
    summary="Returns the element of a list at an index, which counts from the end if negative.",
    complexity="O(N) where N is the distance of the index from the nearer end of the list.",
    keys=[READ], categories=["@list"], arguments=[KEY, integer("index")],
)  # fmt: skip
def lindex(context: Context, arguments: list[bytes]) -> Reply:
    """LINDEX key index: null if the list is shorter."""
    current = read_elements(context, arguments[1], List)
    if current is None:
        return None
    index = _index_argument(arguments[2], len(current))
    if index is None:
        return None
    current.note_range(index, index + 1)
    return bulk(current.elements[index])


def _index_argument(text: bytes, length: int) -> int | None:
    """Parses an index and makes it non-negative; None if it is out of range."""
    index = integer_argument(text)
    if index < 0:
        index += length
    return index if 0 <= index < length else None


@command(
    "LSET", arity=4, flags=Flag.WRITE | Flag.DENYOOM, group=Group.LIST, since="1.0.0",
    summary="Replaces the element of a list at an index.",
    complexity="O(N) where N is the length of the list.",
    keys=[UPDATE], categories=["@list"], arguments=[KEY, integer("index"), ELEMENT],
)  # fmt: skip
def lset(context: Context, arguments: list[bytes]) -> Reply:
    """LSET key index element."""
    _, key, position, element = arguments
    current = context.database.get_collection(key, List)
    if current is None:
        raise CommandError(NO_SUCH_KEY)
    index = _index_argument(position, len(current))
    if index is None:
        raise CommandError("ERR index out of range")
    check_value(context, element)
    context.effects.change(context.database, key, Kind.LIST, (Splice(index, 1, (element,)),))
    return OK


@command(
    "LINSERT", arity=5, flags=Flag.WRITE | Flag.DENYOOM, group=Group.LIST, since="2.2.0",
    summary="Inserts an element before or after the first element that is equal to a pivot.",
    complexity="O(N) where N is the length of the list.",
    keys=[EXTEND], categories=["@list"],
    arguments=[
        KEY,
        Argument("where", "oneof", arguments=(word("before"), word("after"))),
        Argument("pivot"),
        ELEMENT,
    ],
)  # fmt: skip
def linsert(context: Context, arguments: list[bytes]) -> Reply:
    """LINSERT key BEFORE|AFTER pivot element: the new length, -1 without pivot, 0 without list."""
    _, key, where, pivot, element = arguments
    if where.upper() not in (b"BEFORE", b"AFTER"):
        raise CommandError(SYNTAX)
    current = context.database.get_collection(key, List)
    if current is None:
        return ZERO
    length = len(current)
    index = next(current.elements.positions(pivot, length), None)
    if index is None:
        return MINUS_ONE
    check_value(context, element)
    splice = Splice(index + (where.upper() == b"AFTER"), 0, (element,))
    context.effects.change(context.database, key, Kind.LIST, (splice,))
    return integer_reply(length + 1)


@command(
    "LREM", arity=4, flags=Flag.WRITE, group=Group.LIST, since="1.0.0",
    summary="Removes elements that are equal to the given one. Deletes the key if no element"
    " remains.",
    complexity="O(N) where N is the length of the list.",
    keys=[REMOVED_FROM], categories=["@list"], arguments=[KEY, integer("count"), ELEMENT],
)  # fmt: skip
def lrem(context: Context, arguments: list[bytes]) -> Reply:
    """LREM key count element: 0 removes all matches, a negative count starts at the tail."""
    _, key, limit_text, element = arguments
    limit = integer_argument(limit_text)
    current = context.database.get_collection(key, List)
    if current is None:
        return ZERO
    backwards = limit < 0
    length = len(current)
    found = current.elements.positions(element, length, backwards=backwards)
    count = sum(1 for _ in islice(found, min(abs(limit), length) or length))
    if count:
        removal = Removal(element, count, backwards)
        context.effects.change(context.database, key, Kind.LIST, (removal,))
    return integer_reply(count)


@command(
    "LTRIM", arity=4, flags=Flag.WRITE, group=Group.LIST, since="1.0.0",
    summary="Removes all elements outside of a range. Deletes the key if no element remains.",
    complexity="O(N) where N is the number of elements removed.",
    keys=[REMOVED_FROM], categories=["@list"],
    arguments=[KEY, integer("start"), integer("stop")],
)  # fmt: skip
def ltrim(context: Context, arguments: list[bytes]) -> Reply:
    """LTRIM key start stop."""
    first, last = integer_argument(arguments[2]), integer_argument(arguments[3])
    current = context.database.open_collection(arguments[1], List)
    if current is not None:
        length = len(current)
        start, stop = index_range(first, last, length)
        ranges = [(stop, length - stop)] if stop < length else []
        if start:
            ranges.append((0, start))
        removed = length - stop + start
        if slices.is_long(removed) or removed * current.removal_bytes(0) > slices.KEPT_BYTES_MAX:
            context.effects.remove_ranges(context.database, arguments[1], Kind.LIST, ranges)
        else:
            for index, count in ranges:
                current.prepare_removal(index, count)
            # Without a splice the key still counts as changed for WATCH, as in Redis.
            splices = [Splice(*one) for one in ranges]
            context.effects.change(context.database, arguments[1], Kind.LIST, splices)
    return OK


@command(
    "LPOS", arity=-3, flags=Flag.READONLY, group=Group.LIST, since="6.0.6",
    summary="Returns the indexes of elements that are equal to the given one.",
    complexity="O(N) where N is the number of elements compared: up to the last match asked for,"
    " `MAXLEN` or the end of the list.",
    keys=[READ], categories=["@list"],
    arguments=[
        KEY,
        ELEMENT,
        integer("rank", "RANK", optional=True),
        integer("num-matches", "COUNT", optional=True),
        integer("len", "MAXLEN", optional=True),
    ],
)  # fmt: skip
def lpos(context: Context, arguments: list[bytes]) -> Reply:
    """LPOS key element [RANK rank] [COUNT count] [MAXLEN length]: an array only with COUNT."""
    rank, count, length_max = _lpos_options(arguments[3:])
    current = read_collection(context, arguments[1], List)
    if current is None:
        return None if count is None else EMPTY_ARRAY
    length = len(current)
    found = current.elements.positions(
        arguments[2], min(length_max or length, length), backwards=rank < 0
    )
    skipped = min(abs(rank) - 1, length)
    taken = islice(
        found, skipped, skipped + (1 if count is None else min(count or length, length))
    )
    indexes = [length - 1 - position if rank < 0 else position for position in taken]
    if count is None:
        return integer_reply(indexes[0]) if indexes else None
    return array([integer_reply(index) for index in indexes])


def _lpos_options(options: list[bytes]) -> tuple[int, int | None, int]:
    """Rank, count (None if not given) and maximum length; 0 means no limit for the latter two."""
    rank, count, length_max = 1, None, 0
    if len(options) % 2:
        # Redis reads the complete pairs first, so their errors take precedence.
        _lpos_options(options[:-1])
        raise CommandError(SYNTAX)
    for name, value in zip(options[::2], options[1::2], strict=True):
        match name.upper():
            case b"RANK":
                rank = bounded_integer_argument(value, -INT64_MAX, INT64_MAX)
                if not rank:
                    raise CommandError(RANK_ZERO)
            case b"COUNT":
                refusal = "ERR COUNT can't be negative"
                count = bounded_integer_argument(value, 0, INT64_MAX, refusal)
            case b"MAXLEN":
                refusal = "ERR MAXLEN can't be negative"
                length_max = bounded_integer_argument(value, 0, INT64_MAX, refusal)
            case _:
                raise CommandError(SYNTAX)
    return rank, count, length_max
