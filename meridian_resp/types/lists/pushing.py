"""The commands that add and remove elements at the ends of lists."""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument, check_value, pop_arguments
from meridian_resp.commands.declarations import EXTEND, KEY, KEYS, READ_AND_DELETE, integer, word
from meridian_resp.errors import SYNTAX, CommandError, wrong_arguments
from meridian_resp.keyspace.changes import Elements
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import is_long
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    NULL_ARRAY,
    ZERO,
    Reply,
    array,
    bulk,
    bulks,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.lists.value import AtEnd, List, Splice

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.session.context import Context

FAST_GROWTH: Final = Flag.WRITE | Flag.DENYOOM | Flag.FAST
ELEMENTS: Final = Argument("element", multiple=True)
ENDS: Final = (word("left"), word("right"))
COUNT: Final = Argument("count", "integer", optional=True, since="6.2.0")
SOURCE: Final = Argument("source", "key", key_spec_index=0)
DESTINATION: Final = Argument("destination", "key", key_spec_index=1)
MOVED_KEYS: Final = (READ_AND_DELETE, Keys(("RW", "insert"), first=2))
PUSH_COST: Final = "O(N) where N is the number of elements."
POP_COST: Final = "O(N) for N elements in the reply"
SEVERAL_ELEMENTS: Final = "Several elements in one call."
#: Effects that pop one element, by `is_left`.
_POPS: Final = [Elements(Kind.LIST, AtEnd(None, is_left)) for is_left in (False, True)]


@command(
    "LPUSH", arity=-3, flags=FAST_GROWTH, group=Group.LIST, since="1.0.0",
    summary="Inserts elements at the head of a list, which is created if it does not exist.",
    complexity=PUSH_COST, keys=[EXTEND], categories=["@list"], arguments=[KEY, ELEMENTS],
    history=[("2.4.0", SEVERAL_ELEMENTS)],
)  # fmt: skip
def lpush(context: Context, arguments: list[bytes]) -> Reply:
    """LPUSH key element [element ...]: the new length. The last element becomes the first."""
    current = context.database.open_collection(arguments[1], List)
    return _push(context, arguments[1], current, arguments[:1:-1], is_left=True)


@command(
    "RPUSH", arity=-3, flags=FAST_GROWTH, group=Group.LIST, since="1.0.0",
    summary="Appends elements to a list, which is created if it does not exist.",
    complexity=PUSH_COST, keys=[EXTEND], categories=["@list"], arguments=[KEY, ELEMENTS],
    history=[("2.4.0", SEVERAL_ELEMENTS)],
)  # fmt: skip
def rpush(context: Context, arguments: list[bytes]) -> Reply:
    """RPUSH key element [element ...]: the new length."""
    current = context.database.open_collection(arguments[1], List)
    return _push(context, arguments[1], current, arguments[2:], is_left=False)


@command(
    "LPUSHX", arity=-3, flags=FAST_GROWTH, group=Group.LIST, since="2.2.0",
    summary="Inserts elements at the head of a list if it exists.",
    complexity=PUSH_COST, keys=[EXTEND], categories=["@list"], arguments=[KEY, ELEMENTS],
    history=[("4.0.0", SEVERAL_ELEMENTS)],
    event="lpush",
)  # fmt: skip
def lpushx(context: Context, arguments: list[bytes]) -> Reply:
    """LPUSHX key element [element ...]: the new length, 0 if there is no list."""
    current = context.database.open_collection(arguments[1], List)
    if current is None:
        return ZERO
    return _push(context, arguments[1], current, arguments[:1:-1], is_left=True)


@command(
    "RPUSHX", arity=-3, flags=FAST_GROWTH, group=Group.LIST, since="2.2.0",
    summary="Appends elements to a list if it exists.",
    complexity=PUSH_COST, keys=[EXTEND], categories=["@list"], arguments=[KEY, ELEMENTS],
    history=[("4.0.0", SEVERAL_ELEMENTS)],
    event="rpush",
)  # fmt: skip
def rpushx(context: Context, arguments: list[bytes]) -> Reply:
    """RPUSHX key element [element ...]: the new length, 0 if there is no list."""
    current = context.database.open_collection(arguments[1], List)
    if current is None:
        return ZERO
    return _push(context, arguments[1], current, arguments[2:], is_left=False)


def _push(
    context: Context, key: bytes, current: List | None, elements: Sequence[bytes], *, is_left: bool
) -> Reply:
    """Adds elements, in the order in which they will be in the list."""
    for element in elements:
        check_value(context, element)
    length = 0 if current is None else current.count
    if len(elements) == 1:
        change = Elements(List.kind, AtEnd(elements[0], is_left))
    else:
        change = Elements(List.kind, (Splice(0 if is_left else length, 0, elements),))
    context.effects.pending.append((context.database, key, change))
    return b":%d\r\n" % (length + len(elements))


@command(
    "LPOP", arity=-2, flags=Flag.WRITE | Flag.FAST, group=Group.LIST, since="1.0.0",
    summary="Removes and returns the first elements of a list. Deletes the key if no element"
    " remains.",
    complexity=POP_COST, keys=[READ_AND_DELETE], categories=["@list"], arguments=[KEY, COUNT],
    history=[("6.2.0", "First version with `count`.")],
)  # fmt: skip
def lpop(context: Context, arguments: list[bytes]) -> Reply:
    """LPOP key [count]."""
    return _pop(context, arguments, "lpop", is_left=True)


@command(
    "RPOP", arity=-2, flags=Flag.WRITE | Flag.FAST, group=Group.LIST, since="1.0.0",
    summary="Removes and returns the last elements of a list. Deletes the key if no element"
    " remains.",
    complexity=POP_COST, keys=[READ_AND_DELETE], categories=["@list"], arguments=[KEY, COUNT],
    history=[("6.2.0", "First version with `count`.")],
)  # fmt: skip
def rpop(context: Context, arguments: list[bytes]) -> Reply:
    """RPOP key [count]: the last element comes first."""
    return _pop(context, arguments, "rpop", is_left=False)


def _pop(context: Context, arguments: list[bytes], name: str, *, is_left: bool) -> Reply:
    key = arguments[1]
    if len(arguments) == 2:
        current = context.database.open_collection(key, List)
        if current is None:
            return None
        context.effects.pending.append((context.database, key, _POPS[is_left]))
        return bulk(current.elements.outermost(is_left))
    if len(arguments) > 3:
        raise CommandError(wrong_arguments(name))
    refusal = "ERR value is out of range, must be positive"
    count = bounded_integer_argument(arguments[2], 0, INT64_MAX, refusal)
    current = context.database.open_collection(key, List)
    if current is None:
        return NULL_ARRAY
    return bulks(take(context, key, current, count, is_left)) if count else EMPTY_ARRAY


def take(context: Context, key: bytes, current: List, count: int, is_left: bool) -> list[bytes]:
    """Removes up to `count` elements from an end of a list, the outermost first."""
    length = len(current)
    count = min(count, length)
    start = 0 if is_left else length - count
    current.note_range(start, start + count)
    taken = current.elements.part(start, start + count)
    if count == 1:
        context.effects.pending.append((context.database, key, _POPS[is_left]))
    elif is_long(count):
        context.effects.remove_ranges(context.database, key, Kind.LIST, [(start, count)])
    else:
        context.effects.change(context.database, key, Kind.LIST, (Splice(start, count),))
    return taken if is_left else taken[::-1]


def move_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the events of LMOVE for a key, which may be both source and destination."""
    del change
    from_left, to_left = False, True
    if len(arguments) > 4:
        from_left, to_left = is_left_end(arguments[3]), is_left_end(arguments[4])
    pushed = ("lpush" if to_left else "rpush",) if key == arguments[2] else ()
    popped = ("lpop" if from_left else "rpop",) if key == arguments[1] else ()
    return pushed + popped


@command(
    "LMOVE", arity=5, flags=Flag.WRITE | Flag.DENYOOM, group=Group.LIST, since="6.2.0",
    summary="Moves an element from an end of a list to an end of another one, and returns it.",
    complexity="O(1)",
    keys=MOVED_KEYS, categories=["@list"],
    arguments=[
        SOURCE,
        DESTINATION,
        Argument("wherefrom", "oneof", arguments=ENDS),
        Argument("whereto", "oneof", arguments=ENDS),
    ],
    event=move_events,
)  # fmt: skip
def lmove(context: Context, arguments: list[bytes]) -> Reply:
    """LMOVE source destination LEFT|RIGHT LEFT|RIGHT: null if there is no source."""
    _, source, destination, from_end, to_end = arguments
    from_left, to_left = is_left_end(from_end), is_left_end(to_end)
    return move_element(context, source, destination, from_left=from_left, to_left=to_left)


@command(
    "RPOPLPUSH", arity=3, flags=Flag.WRITE | Flag.DENYOOM, group=Group.LIST, since="1.2.0",
    summary="Moves the last element of a list to the head of another one, and returns it.",
    complexity="O(1)",
    keys=MOVED_KEYS, categories=["@list"], arguments=[SOURCE, DESTINATION],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`LMOVE ... RIGHT LEFT`",
    event=move_events,
)  # fmt: skip
def rpoplpush(context: Context, arguments: list[bytes]) -> Reply:
    """RPOPLPUSH source destination: null if there is no source."""
    return move_element(context, arguments[1], arguments[2], from_left=False, to_left=True)


def is_left_end(end: bytes) -> bool:
    """Returns whether an argument is LEFT. Raises CommandError if it is not RIGHT either."""
    name = end.upper()
    if name not in (b"LEFT", b"RIGHT"):
        raise CommandError(SYNTAX)
    return name == b"LEFT"


def move_element(
    context: Context, source: bytes, destination: bytes, *, from_left: bool, to_left: bool
) -> Reply:
    database = context.database
    origin = database.open_collection(source, List)
    if origin is None:
        return None
    length = len(origin)
    index = 0 if from_left else length - 1
    element = origin.elements[index]
    if source == destination:
        # One change, so that a list of one element keeps its expiry.
        rotation = (Splice(index, 1), Splice(0 if to_left else length - 1, 0, (element,)))
        context.effects.change(database, source, Kind.LIST, rotation)
        return bulk(element)
    target = database.open_collection(destination, List)
    _push(context, destination, target, (element,), is_left=to_left)
    context.effects.pending.append((database, source, _POPS[from_left]))
    return bulk(element)


def pop_events(at: int, arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the events of LMPOP and BLMPOP, which have `numkeys` at different positions."""
    del key, change
    _, is_left, _ = pop_arguments(arguments, at, b"LEFT", b"RIGHT")
    return ("lpop" if is_left else "rpop",)


@command(
    "LMPOP", arity=-4, flags=Flag.WRITE | Flag.MOVABLEKEYS, group=Group.LIST, since="7.0.0",
    summary="Removes and returns elements of the first list that exists.",
    complexity="O(N+M) for N keys and M elements in the reply",
    keys=[Keys(("RW", "access", "delete"), count_at=0)], categories=["@list"],
    arguments=[
        integer("numkeys"),
        KEYS,
        Argument("where", "oneof", arguments=ENDS),
        integer("count", "COUNT", optional=True),
    ],
    event=partial(pop_events, 1),
)  # fmt: skip
def lmpop(context: Context, arguments: list[bytes]) -> Reply:
    """LMPOP numkeys key [key ...] LEFT|RIGHT [COUNT count]: the key and its elements, or null."""
    return pop_from_first(context, *pop_arguments(arguments, 1, b"LEFT", b"RIGHT")) or NULL_ARRAY


def pop_from_first(
    context: Context, keys: Sequence[bytes], is_left: bool, count: int
) -> bytes | None:
    """Removes elements of the first list that exists; returns key and elements, or None."""
    for key in keys:
        current = context.database.open_collection(key, List)
        if current is not None:
            return array([bulk(key), bulks(take(context, key, current, count, is_left))])
    return None
