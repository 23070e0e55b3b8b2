"""The commands that remove members."""

from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument, pop_arguments
from meridian_resp.commands.declarations import KEY, KEYS, READ_AND_DELETE, integer, word
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.changes import Elements
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import is_long
from meridian_resp.protocol.numbers import INT64_MAX, format_double
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    NULL_ARRAY,
    ZERO,
    Array,
    Reply,
    bulk,
)
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sorted_sets.replies import scored_members, scored_pairs
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.session.context import Context

FAST_WRITE: Final = Flag.WRITE | Flag.FAST
COUNT: Final = Argument("count", "integer", optional=True)
MEMBERS_DELETED: Final = Keys(("RW", "delete"))
POP_COST: Final = "O(M*log(N)) where N is the number of members and M the number returned."
#: Effects that remove the first or the last member, by rank.
_POPS: Final = {rank: Elements(Kind.SORTED_SET, rank) for rank in (0, -1)}


@command(
    "ZREM", arity=-3, flags=FAST_WRITE, group=Group.SORTED_SET, since="1.2.0",
    summary="Removes members from a sorted set. Deletes the key if no member remains.",
    complexity="O(M*log(N)) where N is the number of members and M the number given.",
    keys=[MEMBERS_DELETED], categories=["@sortedset"],
    arguments=[KEY, Argument("member", multiple=True)],
    history=[("2.4.0", "Several members in one call.")],
)  # fmt: skip
def zrem(context: Context, arguments: list[bytes]) -> Reply:
    """ZREM key member [member ...]: how many were members."""
    current = context.database.open_collection(arguments[1], SortedSet)
    if current is None:
        return ZERO
    scores = current.scores
    return remove(context, arguments[1], [one for one in arguments[2:] if one in scores])


def remove(context: Context, key: bytes, members: list[bytes]) -> Reply:
    """Removes existing members; returns their number."""
    removed: dict[bytes, float | None] = dict.fromkeys(members)
    if removed:
        context.effects.change(context.database, key, Kind.SORTED_SET, removed)
    return integer_reply(len(removed))


@command(
    "ZPOPMIN", arity=-2, flags=FAST_WRITE, group=Group.SORTED_SET, since="5.0.0",
    summary="Removes and returns the members with the lowest scores.",
    complexity=POP_COST, keys=[READ_AND_DELETE], categories=["@sortedset"],
    arguments=[KEY, COUNT],
)  # fmt: skip
def zpopmin(context: Context, arguments: list[bytes]) -> Reply:
    """ZPOPMIN key [count]."""
    if len(arguments) == 2:
        return _pop_one(context, arguments[1], 0)
    return _pop_count(context, arguments, highest=False)


@command(
    "ZPOPMAX", arity=-2, flags=FAST_WRITE, group=Group.SORTED_SET, since="5.0.0",
    summary="Removes and returns the members with the highest scores.",
    complexity=POP_COST, keys=[READ_AND_DELETE], categories=["@sortedset"],
    arguments=[KEY, COUNT],
)  # fmt: skip
def zpopmax(context: Context, arguments: list[bytes]) -> Reply:
    """ZPOPMAX key [count]: the member with the highest score comes first."""
    if len(arguments) == 2:
        return _pop_one(context, arguments[1], -1)
    return _pop_count(context, arguments, highest=True)


def _pop_one(context: Context, key: bytes, rank: int) -> Reply:
    current = context.database.get_collection(key, SortedSet)
    if current is None:
        return EMPTY_ARRAY
    member = current.order[rank][SCORE_BYTES:]
    context.effects.pending.append((context.database, key, _POPS[rank]))
    score = format_double(current.scores[member])
    if context.session.protocol >= 3:
        return b"*2\r\n$%d\r\n%b\r\n,%b\r\n" % (len(member), member, score)
    return b"*2\r\n$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(member), member, len(score), score)


def _pop_count(context: Context, arguments: list[bytes], *, highest: bool) -> Reply:
    if len(arguments) > 3:
        raise CommandError(SYNTAX)
    refusal = "ERR value is out of range, must be positive"
    count = bounded_integer_argument(arguments[2], 0, INT64_MAX, refusal)
    current = context.database.get_collection(arguments[1], SortedSet)
    if current is None or not count:
        return EMPTY_ARRAY
    popped = pop(context, arguments[1], current, count, highest=highest)
    return scored_members(context, popped)


def pop_events(at: int, arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the events of ZMPOP and BZMPOP, which have `numkeys` at different positions."""
    del key, change
    _, is_lowest, _ = pop_arguments(arguments, at, b"MIN", b"MAX")
    return ("zpopmin" if is_lowest else "zpopmax",)


@command(
    "ZMPOP", arity=-4, flags=Flag.WRITE | Flag.MOVABLEKEYS, group=Group.SORTED_SET, since="7.0.0",
    summary="Removes and returns members of the first sorted set that exists.",
    complexity="O(K+M*log(N)) where K is the number of keys, N the number of members and M the"
    " number returned.",
    keys=[Keys(("RW", "access", "delete"), count_at=0)], categories=["@sortedset"],
    arguments=[
        integer("numkeys"),
        KEYS,
        Argument("where", "oneof", arguments=(word("min"), word("max"))),
        integer("count", "COUNT", optional=True),
    ],
    event=partial(pop_events, 1),
)  # fmt: skip
def zmpop(context: Context, arguments: list[bytes]) -> Reply:
    """ZMPOP numkeys key [key ...] MIN|MAX [COUNT count]: the key and its members, or null."""
    keys, is_lowest, count = pop_arguments(arguments, 1, b"MIN", b"MAX")
    return pop_from_first(context, keys, count, highest=not is_lowest) or NULL_ARRAY


def pop_from_first(
    context: Context, keys: list[bytes], count: int, *, highest: bool
) -> Array | None:
    """Pops from the first sorted set that exists; returns key and members, or None."""
    for key in keys:
        current = context.database.get_collection(key, SortedSet)
        if current is not None:
            popped = pop(context, key, current, count, highest=highest)
            return Array([bulk(key), scored_pairs(context, popped)])
    return None


def pop(
    context: Context, key: bytes, current: SortedSet, count: int, *, highest: bool
) -> list[bytes]:
    """Removes up to `count` members at one end; returns their order keys, the outermost first."""
    count = min(count, current.count)
    start = current.count - count if highest else 0
    found: list[bytes] = current.order[start : start + count]
    if count > 1 and is_long(count):
        context.effects.remove_ranges(context.database, key, Kind.SORTED_SET, [(start, count)])
    else:
        remove(context, key, [one[SCORE_BYTES:] for one in found])
    return found[::-1] if highest else found
