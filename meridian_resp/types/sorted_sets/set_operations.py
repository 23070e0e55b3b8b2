"""Commands for unions, intersections and differences of sorted sets and sets."""

from itertools import islice
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import bounded_integer_argument, integer_argument
from meridian_resp.commands.declarations import integer, word
from meridian_resp.commands.long_work import compute, store
from meridian_resp.commands.reading import read
from meridian_resp.errors import SYNTAX, WRONG_TYPE, CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices, run_to_end
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sets.value import Set
from meridian_resp.types.sorted_sets.adding import score_argument
from meridian_resp.types.sorted_sets.combining import (
    AGGREGATES,
    Combination,
    Operation,
    Source,
)
from meridian_resp.types.sorted_sets.ordering import SLICE_MEMBERS, in_order
from meridian_resp.types.sorted_sets.replies import members_in_slices
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

SOURCES: Final = Keys(("RO", "access"), count_at=0)
STORED: Final = (Keys(("OW", "update")), Keys(("RO", "access"), first=2, count_at=0))
NUMKEYS: Final = integer("numkeys")
SOURCE_KEYS: Final = Argument("key", "key", key_spec_index=0, multiple=True)
DESTINATION: Final = Argument("destination", "key", key_spec_index=0)
STORED_SOURCE_KEYS: Final = Argument("key", "key", key_spec_index=1, multiple=True)
SCORING: Final = (
    Argument("weight", "integer", "WEIGHTS", optional=True, multiple=True),
    Argument(
        "aggregate", "oneof", "AGGREGATE", optional=True,
        arguments=(word("sum"), word("min"), word("max"), word("count", since="8.8.0")),
    ),
)  # fmt: skip
WITH_SCORES: Final = word("withscores", optional=True)
ALL_MEMBERS: Final = (
    "O(N+M*log(M)) where N is the number of members of all sources and M the size of the result."
)
INTERSECTION_COST: Final = (
    "O(N*K+M*log(M)) where N is the size of the smallest source, K the number of sources and M the"
    " size of the result."
)
SCORE_OPTIONS: Final = frozenset((b"WEIGHTS", b"AGGREGATE"))
NO_OPTIONS: Final[frozenset[bytes]] = frozenset()


@attrs.define(eq=False)
class Call:
    """The arguments of a command, starting at `numkeys`. Raises CommandError.

    Attributes:
        sources: what the keys hold.
        with_scores: the option WITHSCORES was given.
        limit: the argument of LIMIT, 0 for none.
    """

    keys: list[bytes]
    sources: list[Source]
    combination: Combination
    with_scores: bool = False
    limit: int = 0


def _read_call(
    context: Context,
    arguments: list[bytes],
    operation: Operation,
    *,
    first: int = 1,
    options: frozenset[bytes],
) -> Call:
    """Parses the arguments from `numkeys` on. `options` are the allowed options."""
    count = integer_argument(arguments[first])
    if count < 1:
        name = arguments[0].decode("latin-1").lower()
        raise CommandError(f"ERR at least 1 input key is needed for '{name}' command")
    if count > len(arguments) - first - 1:
        raise CommandError(SYNTAX)
    keys = arguments[first + 1 : first + 1 + count]
    sources = [_read_source(context, key) for key in keys]
    call = Call(keys, sources, Combination(operation, [1.0] * count))
    words = iter(arguments[first + 1 + count :])
    for word_given in words:
        option = word_given.upper()
        if option not in options:
            raise CommandError(SYNTAX)
        if option == b"WITHSCORES":
            call.with_scores = True
        else:
            _read_option(call, option, list(islice(words, count if option == b"WEIGHTS" else 1)))
    return call


def _read_option(call: Call, option: bytes, values: list[bytes]) -> None:
    """Reads an option with its values. Raises CommandError if values are missing or invalid."""
    if not values or (option == b"WEIGHTS" and len(values) < len(call.keys)):
        raise CommandError(SYNTAX)
    if option == b"WEIGHTS":
        refusal = "ERR weight value is not a float"
        call.combination.weights = [score_argument(text, refusal) for text in values]
    elif option == b"LIMIT":
        refusal = "ERR LIMIT can't be negative"
        call.limit = bounded_integer_argument(values[0], 0, INT64_MAX, refusal)
    elif values[0].upper() in AGGREGATES:
        call.combination.aggregate = AGGREGATES[values[0].upper()]
        call.combination.is_counting = values[0].upper() == b"COUNT"
    else:
        raise CommandError(SYNTAX)


def _read_source(context: Context, key: bytes) -> Source:
    """The set or sorted set at a key. Raises CommandError WRONGTYPE."""
    live = read(context, key)
    value = None if live is None else context.database.value_of(key, live)
    if value is None or isinstance(value, (SortedSet, Set)):
        return value
    raise CommandError(WRONG_TYPE)


# --- computing ---


def _combined(call: Call) -> tuple[int, Steps[SortedSet]]:
    """Returns the number of members to examine, and the steps that build the result."""
    size, parts = call.combination.search(call.sources)
    aggregate = call.combination.aggregate

    def steps() -> Steps[SortedSet]:
        result = SortedSet()
        for part in parts:
            scores: dict[bytes, float] = {}
            for member, score in part:
                total = scores[member] if member in scores else result.scores.get(member)
                # -0.0 is stored as 0.0.
                scores[member] = (score if total is None else aggregate(total, score)) or 0.0
            result.apply(scores)
            if 0 < call.limit <= len(result):
                break
            yield
        return result

    return size, steps()


def _reply(
    context: Context,
    arguments: list[bytes],
    operation: Operation,
    options: frozenset[bytes] = SCORE_OPTIONS,
) -> Outcome:
    call = _read_call(context, arguments, operation, options=options | {b"WITHSCORES"})
    found = compute(context, arguments, call.keys, *_combined(call)).scores
    work = Slices(
        members_in_slices(context, len(found), in_order(found), with_scores=call.with_scores)
    )
    return work if len(found) > SLICE_MEMBERS else run_to_end(work)


def _store(
    context: Context,
    arguments: list[bytes],
    operation: Operation,
    options: frozenset[bytes] = SCORE_OPTIONS,
) -> Outcome:
    call = _read_call(context, arguments, operation, first=2, options=options)
    return store(context, arguments, arguments[1], call.keys, *_combined(call))


@command(
    "ZUNION", arity=-3, flags=Flag.READONLY | Flag.MOVABLEKEYS, group=Group.SORTED_SET,
    since="6.2.0", summary="Returns the union of sorted sets or sets.",
    complexity=ALL_MEMBERS, keys=[SOURCES], categories=["@sortedset"],
    arguments=[NUMKEYS, SOURCE_KEYS, *SCORING, WITH_SCORES],
)  # fmt: skip
def zunion(context: Context, arguments: list[bytes]) -> Outcome:
    """ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE how] [WITHSCORES]."""
    return _reply(context, arguments, Operation.UNION)


@command(
    "ZINTER", arity=-3, flags=Flag.READONLY | Flag.MOVABLEKEYS, group=Group.SORTED_SET,
    since="6.2.0", summary="Returns the intersection of sorted sets or sets.",
    complexity=INTERSECTION_COST, keys=[SOURCES], categories=["@sortedset"],
    arguments=[NUMKEYS, SOURCE_KEYS, *SCORING, WITH_SCORES],
)  # fmt: skip
def zinter(context: Context, arguments: list[bytes]) -> Outcome:
    """ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE how] [WITHSCORES]."""
    return _reply(context, arguments, Operation.INTERSECTION)


@command(
    "ZDIFF", arity=-3, flags=Flag.READONLY | Flag.MOVABLEKEYS, group=Group.SORTED_SET,
    since="6.2.0", summary="Returns the difference of sorted sets or sets.",
    complexity=ALL_MEMBERS, keys=[SOURCES], categories=["@sortedset"],
    arguments=[NUMKEYS, SOURCE_KEYS, WITH_SCORES],
)  # fmt: skip
def zdiff(context: Context, arguments: list[bytes]) -> Outcome:
    """ZDIFF numkeys key [key ...] [WITHSCORES]."""
    return _reply(context, arguments, Operation.DIFFERENCE, NO_OPTIONS)


@command(
    "ZUNIONSTORE", arity=-4, flags=Flag.WRITE | Flag.DENYOOM | Flag.MOVABLEKEYS,
    group=Group.SORTED_SET, since="2.0.0",
    summary="Stores the union of sorted sets or sets in a key.",
    complexity=ALL_MEMBERS, keys=STORED, categories=["@sortedset"],
    arguments=[DESTINATION, NUMKEYS, STORED_SOURCE_KEYS, *SCORING],
)  # fmt: skip
def zunionstore(context: Context, arguments: list[bytes]) -> Outcome:
    """ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE how]."""
    return _store(context, arguments, Operation.UNION)


@command(
    "ZINTERSTORE", arity=-4, flags=Flag.WRITE | Flag.DENYOOM | Flag.MOVABLEKEYS,
    group=Group.SORTED_SET, since="2.0.0",
    summary="Stores the intersection of sorted sets or sets in a key.",
    complexity=INTERSECTION_COST, keys=STORED, categories=["@sortedset"],
    arguments=[DESTINATION, NUMKEYS, STORED_SOURCE_KEYS, *SCORING],
)  # fmt: skip
def zinterstore(context: Context, arguments: list[bytes]) -> Outcome:
    """ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE how]."""
    return _store(context, arguments, Operation.INTERSECTION)


@command(
    "ZDIFFSTORE", arity=-4, flags=Flag.WRITE | Flag.DENYOOM | Flag.MOVABLEKEYS,
    group=Group.SORTED_SET, since="6.2.0",
    summary="Stores the difference of sorted sets or sets in a key.",
    complexity=ALL_MEMBERS, keys=STORED, categories=["@sortedset"],
    arguments=[DESTINATION, NUMKEYS, STORED_SOURCE_KEYS],
)  # fmt: skip
def zdiffstore(context: Context, arguments: list[bytes]) -> Outcome:
    """ZDIFFSTORE destination numkeys key [key ...]."""
    return _store(context, arguments, Operation.DIFFERENCE, NO_OPTIONS)


@command(
    "ZINTERCARD", arity=-3, flags=Flag.READONLY | Flag.MOVABLEKEYS, group=Group.SORTED_SET,
    since="7.0.0", summary="Returns the size of the intersection of sorted sets or sets.",
    complexity=INTERSECTION_COST, keys=[SOURCES], categories=["@sortedset"],
    arguments=[NUMKEYS, SOURCE_KEYS, integer("limit", "LIMIT", optional=True)],
)  # fmt: skip
def zintercard(context: Context, arguments: list[bytes]) -> Outcome:
    """ZINTERCARD numkeys key [key ...] [LIMIT limit]: 0 is no limit."""
    call = _read_call(context, arguments, Operation.INTERSECTION, options=frozenset((b"LIMIT",)))
    found = len(compute(context, arguments, call.keys, *_combined(call)))
    return integer_reply(min(found, call.limit) if call.limit else found)
