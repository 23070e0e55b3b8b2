"""The sorted set commands that wait until there is a member."""

from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import pop_arguments, timeout_argument
from meridian_resp.commands.declarations import (
    ALL_BUT_LAST,
    FRACTIONS,
    KEYS,
    TIMEOUT,
    integer,
    word,
)
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.replies import Array, Double, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, WaitForKeys
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sorted_sets.removing import pop, pop_events, pop_from_first
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

BLOCKING: Final = Flag.WRITE | Flag.NOSCRIPT | Flag.BLOCKING | Flag.FAST
COST: Final = "O(K+log(N)) where K is the number of keys and N the number of members."


@command(
    "BZPOPMIN", arity=-3, flags=BLOCKING, group=Group.SORTED_SET, since="5.0.0",
    summary="Removes and returns the member with the lowest score of the first sorted set that"
    " exists. Blocks until one is available.",
    complexity=COST, keys=[ALL_BUT_LAST], categories=["@sortedset"], arguments=[KEYS, TIMEOUT],
    history=[FRACTIONS],
    event="zpopmin",
)  # fmt: skip
def bzpopmin(context: Context, arguments: list[bytes]) -> Outcome:
    """BZPOPMIN key [key ...] timeout: the key, the member and its score, or null."""
    return _pop(context, arguments, highest=False)


@command(
    "BZPOPMAX", arity=-3, flags=BLOCKING, group=Group.SORTED_SET, since="5.0.0",
    summary="Removes and returns the member with the highest score of the first sorted set that"
    " exists. Blocks until one is available.",
    complexity=COST, keys=[ALL_BUT_LAST], categories=["@sortedset"], arguments=[KEYS, TIMEOUT],
    history=[FRACTIONS],
    event="zpopmax",
)  # fmt: skip
def bzpopmax(context: Context, arguments: list[bytes]) -> Outcome:
    """BZPOPMAX key [key ...] timeout: the key, the member and its score, or null."""
    return _pop(context, arguments, highest=True)


def _pop(context: Context, arguments: list[bytes], *, highest: bool) -> Outcome:
    until_ms = timeout_argument(context, arguments[-1])
    keys = arguments[1:-1]
    for key in keys:
        current = context.database.get_collection(key, SortedSet)
        if current is not None:
            (popped,) = pop(context, key, current, 1, highest=highest)
            member = popped[SCORE_BYTES:]
            return Array([bulk(key), bulk(member), Double(current.scores[member])])
    return WaitForKeys(Kind.SORTED_SET, keys, until_ms)


@command(
    "BZMPOP", arity=-5, flags=Flag.WRITE | Flag.BLOCKING | Flag.MOVABLEKEYS,
    group=Group.SORTED_SET, since="7.0.0",
    summary="Removes and returns members of the first sorted set that exists. Blocks until one"
    " exists.",
    complexity="O(K+M*log(N)) where K is the number of keys, N the number of members and M the"
    " number returned.",
    keys=[Keys(("RW", "access", "delete"), first=2, count_at=0)], categories=["@sortedset"],
    arguments=[
        TIMEOUT,
        integer("numkeys"),
        KEYS,
        Argument("where", "oneof", arguments=(word("min"), word("max"))),
        integer("count", "COUNT", optional=True),
    ],
    event=partial(pop_events, 2),
)  # fmt: skip
def bzmpop(context: Context, arguments: list[bytes]) -> Outcome:
    """BZMPOP timeout numkeys key [key ...] MIN|MAX [COUNT count]."""
    keys, is_lowest, count = pop_arguments(arguments, 2, b"MIN", b"MAX")
    until_ms = timeout_argument(context, arguments[1])
    popped = pop_from_first(context, keys, count, highest=not is_lowest)
    return WaitForKeys(Kind.SORTED_SET, keys, until_ms) if popped is None else popped
