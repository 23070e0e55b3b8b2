"""The commands that add members and change scores."""

import math
from itertools import takewhile
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import check_value
from meridian_resp.commands.declarations import KEY, READ_AND_UPDATE, UPDATE, integer, word
from meridian_resp.errors import NOT_FLOAT, SYNTAX, CommandError
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.numbers import parse_double
from meridian_resp.protocol.replies import ONE, ZERO, Double, Reply
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from collections.abc import Set as AbstractSet

    from meridian_resp.keyspace.changes import Change
    from meridian_resp.session.context import Context

FAST_GROWTH: Final = Flag.WRITE | Flag.DENYOOM | Flag.FAST
MEMBER: Final = Argument("member")
OPTIONS: Final = frozenset((b"NX", b"XX", b"GT", b"LT", b"CH", b"INCR"))
NO_OPTIONS: Final[frozenset[bytes]] = frozenset()
INCREMENT: Final = frozenset((b"INCR",))


def add_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the keyspace events of ZADD: with INCR, the same as ZINCRBY."""
    del key, change
    options = takewhile(OPTIONS.__contains__, map(bytes.upper, arguments[2:]))
    return ("zincr" if b"INCR" in options else "zadd",)


@command(
    "ZADD", arity=-4, flags=FAST_GROWTH, group=Group.SORTED_SET, since="1.2.0",
    summary="Adds members to a sorted set, or changes their scores.",
    complexity="O(log(N)) for each member.",
    keys=[UPDATE], categories=["@sortedset"],
    arguments=[
        KEY,
        Argument("condition", "oneof", optional=True, since="3.0.2",
                 arguments=(word("nx"), word("xx"))),
        Argument("comparison", "oneof", optional=True, since="6.2.0",
                 arguments=(word("gt"), word("lt"))),
        Argument("change", "pure-token", "CH", optional=True, since="3.0.2"),
        Argument("increment", "pure-token", "INCR", optional=True, since="3.0.2"),
        Argument("score_member", "block", multiple=True,
                 arguments=(Argument("score", "double"), MEMBER)),
    ],
    history=[
        ("2.4.0", "Several members in one call."),
        ("3.0.2", "First version with `XX`, `NX`, `CH` and `INCR`."),
        ("6.2.0", "First version with `GT` and `LT`."),
    ],
    event=add_events,
)  # fmt: skip
def zadd(context: Context, arguments: list[bytes]) -> Reply:
    """ZADD key [NX | XX] [GT | LT] [CH] [INCR] score member [score member ...]."""
    if len(arguments) == 4 and (score := parse_double(arguments[2])) is not None:
        return _add_one(context, arguments[1], arguments[3], score or 0.0)
    options, first = NO_OPTIONS, 2
    while first < len(arguments) and arguments[first].upper() in OPTIONS:
        options |= {arguments[first].upper()}
        first += 1
    given = arguments[first:]
    if not given or len(given) % 2:
        raise CommandError(SYNTAX)
    if options:
        _check_options(options, len(given))
    return _add(context, arguments[1], given, options)


def _add_one(context: Context, key: bytes, member: bytes, score: float) -> Reply:
    """Does what `_add` does for one member without options, in half of the time."""
    current = context.database.open_collection(key, SortedSet)
    old = None if current is None else current.scores.get(member)
    if old is None:
        check_value(context, member)
    if old != score:
        context.effects.change(context.database, key, SortedSet.kind, {member: score})
    return ONE if old is None else ZERO


def _check_options(options: AbstractSet[bytes], words: int) -> None:
    if options >= {b"NX", b"XX"}:
        raise CommandError("ERR XX and NX options at the same time are not compatible")
    if len(options & {b"NX", b"GT", b"LT"}) > 1:
        raise CommandError("ERR GT, LT, and/or NX options at the same time are not compatible")
    if b"INCR" in options and words > 2:
        raise CommandError("ERR INCR option supports a single increment-element pair")


@command(
    "ZINCRBY", arity=4, flags=FAST_GROWTH, group=Group.SORTED_SET, since="1.2.0",
    summary="Adds to the score of a member. A member that does not exist has the score 0.",
    complexity="O(log(N)).",
    keys=[READ_AND_UPDATE], categories=["@sortedset"],
    arguments=[KEY, integer("increment"), MEMBER],
    event="zincr",
)  # fmt: skip
def zincrby(context: Context, arguments: list[bytes]) -> Reply:
    """ZINCRBY key increment member: the new score."""
    return _add(context, arguments[1], arguments[2:], INCREMENT)


def _add(context: Context, key: bytes, given: list[bytes], options: AbstractSet[bytes]) -> Reply:
    """Adds alternating scores and members with the options of ZADD."""
    pairs = [(score_argument(given[index]), given[index + 1]) for index in range(0, len(given), 2)]
    current = context.database.open_collection(key, SortedSet)
    scores = {} if current is None else current.scores
    changes: dict[bytes, float | None] = {}
    added, changed, score = 0, 0, None
    for wanted, member in pairs:
        old = changes.get(member)
        if old is None:
            old = scores.get(member)
        score = _new_score(old, wanted, options) if options else wanted
        if score is None or score == old:
            continue
        if old is None:
            check_value(context, member)
            added += 1
        changed += 1
        # -0.0 is stored as 0.0.
        changes[member] = score or 0.0
    if changes:
        context.effects.change(context.database, key, Kind.SORTED_SET, changes)
    if b"INCR" in options:
        return None if score is None else Double(score)
    return integer_reply(changed if b"CH" in options else added)


def _new_score(old: float | None, wanted: float, options: AbstractSet[bytes]) -> float | None:
    """The score of a member after ZADD, None if nothing is to be done."""
    if old is None:
        return None if b"XX" in options else wanted
    if b"NX" in options:
        return None
    if b"INCR" in options:
        wanted += old
        if math.isnan(wanted):
            raise CommandError("ERR resulting score is not a number (NaN)")
    if (b"GT" in options and wanted <= old) or (b"LT" in options and wanted >= old):
        return None
    return wanted


def score_argument(text: bytes, refusal: str = NOT_FLOAT) -> float:
    """A score. Raises CommandError with the text `refusal` if it is not a number."""
    score = parse_double(text)
    if score is None:
        raise CommandError(refusal)
    return score
