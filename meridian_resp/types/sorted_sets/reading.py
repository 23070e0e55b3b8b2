"""The commands that read single members, and ZSCAN."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.declarations import KEY, LOOK, READ, integer, word
from meridian_resp.commands.keyspace import scan_cursor, scan_options
from meridian_resp.commands.random_elements import SLICE_ELEMENTS, random_count, random_elements
from meridian_resp.commands.reading import length_reply, read_collection, read_elements
from meridian_resp.errors import SYNTAX, CommandError, wrong_arguments
from meridian_resp.keyspace.glob import matcher
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.numbers import INT64_MAX, format_double
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    NULL_ARRAY,
    Array,
    Double,
    Reply,
    array,
    bulk,
    bulks,
)
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES, order_key
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome

FAST_READ: Final = Flag.READONLY | Flag.FAST
MEMBER: Final = Argument("member")
WITH_SCORE: Final = word("withscore", optional=True, since="7.2.0")
WITH_SCORE_HISTORY: Final = ("7.2.0", "First version with `WITHSCORE`.")


def read_sorted_set(context: Context, key: bytes) -> SortedSet | None:
    """The sorted set at a key, or None; counts a hit or a miss. Raises CommandError WRONGTYPE."""
    return read_collection(context, key, SortedSet)


@command(
    "ZCARD", arity=2, flags=FAST_READ, group=Group.SORTED_SET, since="1.2.0",
    summary="Returns the number of members of a sorted set.", complexity="O(1)",
    keys=[LOOK], categories=["@sortedset"], arguments=[KEY],
)  # fmt: skip
def zcard(context: Context, arguments: list[bytes]) -> Reply:
    """ZCARD key."""
    return length_reply(context, arguments[1], Kind.SORTED_SET)


@command(
    "ZSCORE", arity=3, flags=FAST_READ, group=Group.SORTED_SET, since="1.2.0",
    summary="Returns the score of a member of a sorted set.", complexity="O(1)",
    keys=[READ], categories=["@sortedset"], arguments=[KEY, MEMBER],
)  # fmt: skip
def zscore(context: Context, arguments: list[bytes]) -> Reply:
    """ZSCORE key member."""
    current = read_elements(context, arguments[1], SortedSet)
    score = None if current is None else current.scores.get(arguments[2])
    return None if score is None else Double(score)


@command(
    "ZMSCORE", arity=-3, flags=FAST_READ, group=Group.SORTED_SET, since="6.2.0",
    summary="Returns the scores of members of a sorted set.",
    complexity="O(N) where N is the number of members asked for.",
    keys=[READ], categories=["@sortedset"], arguments=[KEY, Argument("member", multiple=True)],
)  # fmt: skip
def zmscore(context: Context, arguments: list[bytes]) -> Reply:
    """ZMSCORE key member [member ...]: null for each that does not exist."""
    current = read_elements(context, arguments[1], SortedSet)
    scores = {} if current is None else current.scores
    found = [scores.get(member) for member in arguments[2:]]
    return Array([None if score is None else Double(score) for score in found])


@command(
    "ZRANK", arity=-3, flags=FAST_READ, group=Group.SORTED_SET, since="2.0.0",
    summary="Returns the rank of a member of a sorted set, from the lowest score.",
    complexity="O(log(N)) where N is the number of members.",
    keys=[READ], categories=["@sortedset"], arguments=[KEY, MEMBER, WITH_SCORE],
    history=[WITH_SCORE_HISTORY],
)  # fmt: skip
def zrank(context: Context, arguments: list[bytes]) -> Reply:
    """ZRANK key member [WITHSCORE]: null if it does not exist."""
    return _rank(context, arguments, is_reversed=False)


@command(
    "ZREVRANK", arity=-3, flags=FAST_READ, group=Group.SORTED_SET, since="2.0.0",
    summary="Returns the rank of a member of a sorted set, from the highest score.",
    complexity="O(log(N)) where N is the number of members.",
    keys=[READ], categories=["@sortedset"], arguments=[KEY, MEMBER, WITH_SCORE],
    history=[WITH_SCORE_HISTORY],
)  # fmt: skip
def zrevrank(context: Context, arguments: list[bytes]) -> Reply:
    """ZREVRANK key member [WITHSCORE]: null if it does not exist."""
    return _rank(context, arguments, is_reversed=True)


def _rank(context: Context, arguments: list[bytes], *, is_reversed: bool) -> Reply:
    if len(arguments) > 4:
        raise CommandError(wrong_arguments("zrevrank" if is_reversed else "zrank"))
    with_score = len(arguments) == 4
    if with_score and arguments[3].upper() != b"WITHSCORE":
        raise CommandError(SYNTAX)
    current = read_sorted_set(context, arguments[1])
    score = None if current is None else current.scores.get(arguments[2])
    if current is None or score is None:
        return NULL_ARRAY if with_score else None
    before = current.position(order_key(score, arguments[2]))
    rank = integer_reply(len(current) - 1 - before if is_reversed else before)
    return Array([rank, Double(score)]) if with_score else rank


@command(
    "ZRANDMEMBER", arity=-2, flags=Flag.READONLY, group=Group.SORTED_SET, since="6.2.0",
    summary="Returns random members of a sorted set.",
    complexity="O(N) where N is the number of members returned.",
    keys=[READ], categories=["@sortedset"],
    arguments=[
        KEY,
        Argument(
            "options", "block", optional=True,
            arguments=(integer("count"), word("withscores", optional=True)),
        ),
    ],
    tips=["nondeterministic_output"],
)  # fmt: skip
def zrandmember(context: Context, arguments: list[bytes]) -> Outcome:
    """ZRANDMEMBER key [count [WITHSCORES]]: a negative count may repeat members."""
    if len(arguments) == 2:
        current = read_sorted_set(context, arguments[1])
        return None if current is None else bulk(current.access.draw(context.random))
    count = random_count(arguments[2])
    with_scores = len(arguments) == 4 and arguments[3].upper() == b"WITHSCORES"
    if len(arguments) > 3 and not with_scores:
        raise CommandError(SYNTAX)
    if with_scores and count > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    current = read_sorted_set(context, arguments[1])
    if current is None or not count:
        return EMPTY_ARRAY
    if not with_scores:
        return random_elements(context, current.access, count, bulk)
    scores = current.scores.copy() if count < -SLICE_ELEMENTS else current.scores
    if context.session.protocol >= 3:
        return random_elements(
            context,
            current.access,
            count,
            lambda member: b"*2\r\n%b,%b\r\n" % (bulk(member), format_double(scores[member])),
        )
    return random_elements(
        context,
        current.access,
        count,
        lambda member: bulk(member) + bulk(format_double(scores[member])),
        items=2,
    )


@command(
    "ZSCAN", arity=-3, flags=Flag.READONLY, group=Group.SORTED_SET, since="2.8.0",
    summary="Returns some members of a sorted set with their scores, and the cursor for the"
    " next call.",
    complexity="O(1) per call and O(N) per full scan, where N is the number of members.",
    keys=[READ], categories=["@sortedset"],
    arguments=[
        KEY,
        integer("cursor"),
        Argument("pattern", "pattern", "MATCH", optional=True),
        integer("count", "COUNT", optional=True),
    ],
    tips=["nondeterministic_output"],
)  # fmt: skip
def zscan(context: Context, arguments: list[bytes]) -> Reply:
    """ZSCAN key cursor [MATCH pattern] [COUNT count]: a small sorted set is returned whole."""
    cursor = scan_cursor(arguments[2])
    current = read_elements(context, arguments[1], SortedSet)
    if current is None:
        return array([bulk(b"0"), EMPTY_ARRAY])
    pattern, count, _ = scan_options(arguments[3:])
    is_small = current.encoding(context.settings) == "listpack"
    if is_small:
        cursor, found = 0, [key[SCORE_BYTES:] for key in current.order]
    else:
        cursor, found = current.access.scan(cursor, count)
    if pattern != b"*":
        matches = matcher(pattern)
        found = [member for member in found if matches(member)]
    items = []
    for member in found:
        score = current.scores[member]
        # A listpack has whole numbers as integers, so Redis shows all their digits.
        is_integer = is_small and abs(score) <= INT64_MAX // 2 and score == int(score)
        items += [member, b"%d" % score if is_integer else format_double(score)]
    return array([bulk(b"%d" % cursor), bulks(items)])
