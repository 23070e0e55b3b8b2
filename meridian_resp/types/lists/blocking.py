"""The list commands that wait until there is an element."""

from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import pop_arguments, timeout_argument
from meridian_resp.commands.declarations import ALL_BUT_LAST, FRACTIONS, KEYS, TIMEOUT, integer
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.replies import bulks
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, WaitForKeys
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.lists.pushing import (
    DESTINATION,
    ENDS,
    MOVED_KEYS,
    SOURCE,
    is_left_end,
    move_element,
    move_events,
    pop_events,
    pop_from_first,
    take,
)
from meridian_resp.types.lists.value import List

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

BLOCKING: Final = Flag.WRITE | Flag.NOSCRIPT | Flag.BLOCKING
COST: Final = "O(N) where N is the number of keys."


@command(
    "BLPOP", arity=-3, flags=BLOCKING, group=Group.LIST, since="2.0.0",
    summary="Removes and returns the first element of the first list that exists. Blocks until"
    " one is available.",
    complexity=COST, keys=[ALL_BUT_LAST], categories=["@list"], arguments=[KEYS, TIMEOUT],
    history=[FRACTIONS],
    event="lpop",
)  # fmt: skip
def blpop(context: Context, arguments: list[bytes]) -> Outcome:
    """BLPOP key [key ...] timeout: the key and its element, or null."""
    return _pop(context, arguments, is_left=True)


@command(
    "BRPOP", arity=-3, flags=BLOCKING, group=Group.LIST, since="2.0.0",
    summary="Removes and returns the last element of the first list that exists. Blocks until"
    " one is available.",
    complexity=COST, keys=[ALL_BUT_LAST], categories=["@list"], arguments=[KEYS, TIMEOUT],
    history=[FRACTIONS],
    event="rpop",
)  # fmt: skip
def brpop(context: Context, arguments: list[bytes]) -> Outcome:
    """BRPOP key [key ...] timeout: the key and its element, or null."""
    return _pop(context, arguments, is_left=False)


def _pop(context: Context, arguments: list[bytes], *, is_left: bool) -> Outcome:
    until_ms = timeout_argument(context, arguments[-1])
    keys = arguments[1:-1]
    for key in keys:
        current = context.database.open_collection(key, List)
        if current is not None:
            return bulks([key, *take(context, key, current, 1, is_left)])
    return WaitForKeys(Kind.LIST, keys, until_ms)


@command(
    "BLMOVE", arity=6, flags=BLOCKING | Flag.DENYOOM, group=Group.LIST, since="6.2.0",
    summary="Moves an element from an end of a list to an end of another one and returns it."
    " Blocks until one is available.",
    complexity="O(1)",
    keys=MOVED_KEYS, categories=["@list"],
    arguments=[
        SOURCE,
        DESTINATION,
        Argument("wherefrom", "oneof", arguments=ENDS),
        Argument("whereto", "oneof", arguments=ENDS),
        TIMEOUT,
    ],
    event=move_events,
)  # fmt: skip
def blmove(context: Context, arguments: list[bytes]) -> Outcome:
    """BLMOVE source destination LEFT|RIGHT LEFT|RIGHT timeout."""
    from_left, to_left = is_left_end(arguments[3]), is_left_end(arguments[4])
    return _move_or_wait(context, arguments, from_left=from_left, to_left=to_left)


@command(
    "BRPOPLPUSH", arity=4, flags=BLOCKING | Flag.DENYOOM, group=Group.LIST, since="2.2.0",
    summary="Moves the last element of a list to the head of another one and returns it. Blocks"
    " until one is available.",
    complexity="O(1)",
    keys=MOVED_KEYS, categories=["@list"], arguments=[SOURCE, DESTINATION, TIMEOUT],
    history=[FRACTIONS],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`BLMOVE ... RIGHT LEFT`",
    event=move_events,
)  # fmt: skip
def brpoplpush(context: Context, arguments: list[bytes]) -> Outcome:
    """BRPOPLPUSH source destination timeout."""
    return _move_or_wait(context, arguments, from_left=False, to_left=True)


def _move_or_wait(
    context: Context, arguments: list[bytes], *, from_left: bool, to_left: bool
) -> Outcome:
    until_ms = timeout_argument(context, arguments[-1])
    moved = move_element(context, arguments[1], arguments[2], from_left=from_left, to_left=to_left)
    if moved is not None or context.server.is_in_transaction:
        return moved
    return WaitForKeys(Kind.LIST, arguments[1:2], until_ms)


@command(
    "BLMPOP", arity=-5, flags=Flag.WRITE | Flag.BLOCKING | Flag.MOVABLEKEYS, group=Group.LIST,
    since="7.0.0",
    summary="Removes and returns elements of the first list that exists. Blocks until one exists.",
    complexity="O(N+M) for N keys and M elements in the reply",
    keys=[Keys(("RW", "access", "delete"), first=2, count_at=0)], categories=["@list"],
    arguments=[
        TIMEOUT,
        integer("numkeys"),
        KEYS,
        Argument("where", "oneof", arguments=ENDS),
        integer("count", "COUNT", optional=True),
    ],
    event=partial(pop_events, 2),
)  # fmt: skip
def blmpop(context: Context, arguments: list[bytes]) -> Outcome:
    """BLMPOP timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]."""
    keys, is_left, count = pop_arguments(arguments, 2, b"LEFT", b"RIGHT")
    until_ms = timeout_argument(context, arguments[1])
    popped = pop_from_first(context, keys, is_left, count)
    return WaitForKeys(Kind.LIST, keys, until_ms) if popped is None else popped
