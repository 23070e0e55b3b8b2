"""The commands for ranges of members: by rank, by score, or by member.

Every range is found as two positions in the order of the sorted set. So one parser and one reply
serve all commands.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import index_range, integer_argument
from meridian_resp.commands.declarations import KEY, READ, integer, word
from meridian_resp.commands.long_work import in_parts, store
from meridian_resp.commands.reading import read_collection
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import is_long
from meridian_resp.protocol.numbers import read_c_double, read_double
from meridian_resp.protocol.replies import ZERO, Reply
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sorted_sets.removing import MEMBERS_DELETED, remove
from meridian_resp.types.sorted_sets.replies import members_reply
from meridian_resp.types.sorted_sets.scores import (
    SCORE_BYTES,
    after_score,
    order_key,
    score_of,
)
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.session.context import Context


#: Gives the positions where a range of a sorted set starts and ends, the end excluded. The boolean
#: is True if the range is read backwards.
Find = Callable[[SortedSet, bool], tuple[int, int]]

MIN: Final = Argument("min", "double")
MAX: Final = Argument("max", "double")
FIRST: Final = Argument("min")
LAST: Final = Argument("max")
LIMIT: Final = Argument(
    "offset_count", "block", "LIMIT", optional=True,
    arguments=(integer("offset"), integer("count")),
)  # fmt: skip
LIMIT_OF_RANGES: Final = attrs.evolve(LIMIT, since="6.2.0")
SORT_BY: Final = Argument(
    "sortby", "oneof", optional=True, arguments=(word("byscore"), word("bylex"))
)
WITH_SCORES: Final = word("withscores", optional=True)
RANGE_COST: Final = "O(log(N)+M) where N is the number of members and M the number returned."
REMOVAL_COST: Final = "O(log(N)+M) where N is the number of members and M the number removed."


# --- finding ranges ---


def by_rank(first: bytes, last: bytes) -> Find:
    """Members between two ranks, both included; negative ones count from the end."""
    start, stop = integer_argument(first), integer_argument(last)

    def find(current: SortedSet, backwards: bool) -> tuple[int, int]:
        length = len(current)
        begin, end = index_range(start, stop, length)
        return (length - end, length - begin) if backwards else (begin, end)

    return find


def by_score(low: bytes, high: bytes) -> Find:
    """Members whose scores are between two numbers. `(` before a number excludes it."""
    start, is_open = _score_bound(low)
    least = after_score(start) if is_open else order_key(start, b"")
    stop, is_open = _score_bound(high)
    end = order_key(stop, b"") if is_open else after_score(stop)
    return lambda current, _: (current.position(least), current.position(end))


def _score_bound(text: bytes) -> tuple[float, bool]:
    """A number, and whether it is excluded."""
    is_open = text.startswith(b"(")
    value = read_c_double(text[is_open:], read_double)
    if value is None:
        raise CommandError("ERR min or max is not a float")
    return value, is_open


def by_member(low: bytes, high: bytes) -> Find:
    """A lexicographical range: `[` includes a bound, `(` excludes it, `-` and `+` are the ends.

    All members must have the same score.
    """
    least, end = _member_bound(low, is_low=True), _member_bound(high, is_low=False)

    def find(current: SortedSet, backwards: bool) -> tuple[int, int]:
        if least is None or (end is not None and end <= least):
            return 0, 0
        order = current.order
        score = order[0][:SCORE_BYTES]
        if order[-1][:SCORE_BYTES] != score:
            return _find_among_scores(order, least, end, backwards)
        stop = len(order) if end is None else current.position(score + end)
        return current.position(score + least), stop

    return find


def _member_bound(text: bytes, *, is_low: bool) -> bytes | None:
    """Parses a bound into an inclusive start or exclusive end; None is after all members."""
    if text in (b"-", b"+"):
        return b"" if text == b"-" else None
    if text[:1] not in (b"(", b"["):
        raise CommandError("ERR min or max not valid string range item")
    member = text[1:]
    # Appending a zero byte gives the next possible member.
    return member + b"\0" if text.startswith(b"(") == is_low else member


def _find_among_scores(
    order: Sequence[bytes], least: bytes, end: bytes | None, backwards: bool
) -> tuple[int, int]:
    """Finds a lexical range as Redis does in a small sorted set with different scores.

    It starts at the first member that is not too low, and stops at the first that is too high.
    """
    members = [key[SCORE_BYTES:] for key in order]
    if members[-1] < least or not _is_before(members[0], end):
        return 0, 0
    if backwards:
        stop = len(members)
        while stop and not _is_before(members[stop - 1], end):
            stop -= 1
        start = stop
        while start and members[start - 1] >= least:
            start -= 1
        return start, stop
    start = next(place for place, member in enumerate(members) if member >= least)
    stop = start
    while stop < len(members) and _is_before(members[stop], end):
        stop += 1
    return start, stop


def _is_before(member: bytes, end: bytes | None) -> bool:
    return end is None or member < end


# --- reading ranges ---

#: The parser of the bounds for each option.
SELECTIONS: Final[dict[bytes, Callable[[bytes, bytes], Find]]] = {
    b"BYSCORE": by_score,
    b"BYLEX": by_member,
}


@attrs.define(eq=False)
class Query:
    """The arguments of a command that reads a range, from the first bound on.

    Attributes:
        select: parses the bounds; None if BYSCORE or BYLEX may choose.
        backwards: whether the order is reversed; None if REV may choose.
        may_show_scores: whether the option WITHSCORES exists.
    """

    select: Callable[[bytes, bytes], Find] | None = None
    backwards: bool | None = None
    may_show_scores: bool = True
    with_scores: bool = False
    offset: int = 0
    limit: int = -1

    def keys(
        self, context: Context, key: bytes, words: list[bytes]
    ) -> tuple[Iterable[bytes], int]:
        """The order keys of the range, and their number. Raises CommandError."""
        self._read_options(words[2:])
        select = self.select or by_rank
        if self.limit != -1 and select is by_rank:
            raise CommandError(
                "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or"
                " BYLEX"
            )
        if self.with_scores and select is by_member:
            raise CommandError(
                "ERR syntax error, WITHSCORES not supported in combination with BYLEX"
            )
        backwards = bool(self.backwards)
        first, last = words[:2]
        find = select(last, first) if backwards and select is not by_rank else select(first, last)
        current = read_collection(context, key, SortedSet)
        if current is None:
            return (), 0
        start, stop = find(current, backwards)
        if select is not by_rank:
            start, stop = self._limited(start, stop)
        if start >= stop:
            return (), 0
        return current.between(start, stop, backwards=backwards), stop - start

    def _read_options(self, options: list[bytes]) -> None:
        index = 0
        while index < len(options):
            name = options[index].upper()
            if name == b"WITHSCORES" and self.may_show_scores:
                self.with_scores = True
            elif name == b"LIMIT" and index + 2 < len(options):
                self.offset = integer_argument(options[index + 1])
                self.limit = integer_argument(options[index + 2])
                index += 2
            elif name == b"REV" and self.backwards is None:
                self.backwards = True
            elif name in SELECTIONS and self.select is None:
                self.select = SELECTIONS[name]
            else:
                raise CommandError(SYNTAX)
            index += 1

    def _limited(self, start: int, stop: int) -> tuple[int, int]:
        """The part of a range that LIMIT leaves. A negative count is no limit."""
        if self.offset < 0:
            return 0, 0
        if self.backwards:
            stop -= self.offset
            return (max(start, stop - self.limit) if self.limit >= 0 else start), stop
        start += self.offset
        return start, (min(stop, start + self.limit) if self.limit >= 0 else stop)


def _reply_to(context: Context, arguments: list[bytes], query: Query) -> Outcome:
    keys, count = query.keys(context, arguments[1], arguments[2:])
    return members_reply(context, arguments, keys, count, with_scores=query.with_scores)


@command(
    "ZRANGE", arity=-4, flags=Flag.READONLY, group=Group.SORTED_SET, since="1.2.0",
    summary="Returns the members between two ranks, scores or lexicographical bounds.",
    complexity=RANGE_COST, keys=[READ], categories=["@sortedset"],
    arguments=[
        KEY,
        Argument("start"),
        Argument("stop"),
        attrs.evolve(SORT_BY, since="6.2.0"),
        word("rev", optional=True, since="6.2.0"),
        LIMIT_OF_RANGES,
        WITH_SCORES,
    ],
    history=[("6.2.0", "First version with `REV`, `BYSCORE`, `BYLEX` and `LIMIT`.")],
)  # fmt: skip
def zrange(context: Context, arguments: list[bytes]) -> Outcome:
    """ZRANGE key start stop [BYSCORE | BYLEX] [REV] [LIMIT offset count] [WITHSCORES]."""
    return _reply_to(context, arguments, Query())


@command(
    "ZREVRANGE", arity=-4, flags=Flag.READONLY, group=Group.SORTED_SET, since="1.2.0",
    summary="Returns members of a sorted set by rank, those with the highest scores first.",
    complexity=RANGE_COST, keys=[READ], categories=["@sortedset"],
    arguments=[KEY, integer("start"), integer("stop"), WITH_SCORES],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`ZRANGE ... REV`",
)  # fmt: skip
def zrevrange(context: Context, arguments: list[bytes]) -> Outcome:
    """ZREVRANGE key start stop [WITHSCORES]."""
    return _reply_to(context, arguments, Query(by_rank, backwards=True))


@command(
    "ZRANGEBYSCORE", arity=-4, flags=Flag.READONLY, group=Group.SORTED_SET, since="1.0.5",
    summary="Returns the members of a sorted set with scores in a range.",
    complexity=RANGE_COST, keys=[READ], categories=["@sortedset"],
    arguments=[KEY, MIN, MAX, attrs.evolve(WITH_SCORES, since="2.0.0"), LIMIT],
    history=[("2.0.0", "First version with `WITHSCORES`.")],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`ZRANGE ... BYSCORE`",
)  # fmt: skip
def zrangebyscore(context: Context, arguments: list[bytes]) -> Outcome:
    """ZRANGEBYSCORE key min max [WITHSCORES] [LIMIT offset count]."""
    return _reply_to(context, arguments, Query(by_score, backwards=False))


@command(
    "ZREVRANGEBYSCORE", arity=-4, flags=Flag.READONLY, group=Group.SORTED_SET, since="2.2.0",
    summary="Returns the members of a sorted set with scores in a range, the highest first.",
    complexity=RANGE_COST, keys=[READ], categories=["@sortedset"],
    arguments=[KEY, MAX, MIN, WITH_SCORES, LIMIT],
    history=[("2.1.6", "A bound that starts with `(` is excluded.")],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`ZRANGE ... BYSCORE REV`",
)  # fmt: skip
def zrevrangebyscore(context: Context, arguments: list[bytes]) -> Outcome:
    """ZREVRANGEBYSCORE key max min [WITHSCORES] [LIMIT offset count]."""
    return _reply_to(context, arguments, Query(by_score, backwards=True))


@command(
    "ZRANGEBYLEX", arity=-4, flags=Flag.READONLY, group=Group.SORTED_SET, since="2.8.9",
    summary="Returns the members of a sorted set in a lexicographical range.",
    complexity=RANGE_COST, keys=[READ], categories=["@sortedset"],
    arguments=[KEY, FIRST, LAST, LIMIT],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`ZRANGE ... BYLEX`",
)  # fmt: skip
def zrangebylex(context: Context, arguments: list[bytes]) -> Outcome:
    """ZRANGEBYLEX key min max [LIMIT offset count]."""
    return _reply_to(context, arguments, Query(by_member, backwards=False))


@command(
    "ZREVRANGEBYLEX", arity=-4, flags=Flag.READONLY, group=Group.SORTED_SET, since="2.8.9",
    summary="Returns the members of a sorted set in a lexicographical range, in reverse order.",
    complexity=RANGE_COST, keys=[READ], categories=["@sortedset"],
    arguments=[KEY, LAST, FIRST, LIMIT],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`ZRANGE ... BYLEX REV`",
)  # fmt: skip
def zrevrangebylex(context: Context, arguments: list[bytes]) -> Outcome:
    """ZREVRANGEBYLEX key max min [LIMIT offset count]."""
    return _reply_to(context, arguments, Query(by_member, backwards=True))


@command(
    "ZRANGESTORE", arity=-5, flags=Flag.WRITE | Flag.DENYOOM, group=Group.SORTED_SET,
    since="6.2.0", summary="Stores a range of members of a sorted set in a key.",
    complexity="O(log(N)+M) where N is the number of members and M the number stored.",
    keys=[Keys(("OW", "update")), Keys(("RO", "access"), first=2)], categories=["@sortedset"],
    arguments=[
        Argument("dst", "key", key_spec_index=0),
        Argument("src", "key", key_spec_index=1),
        FIRST,
        LAST,
        SORT_BY,
        word("rev", optional=True),
        LIMIT,
    ],
)  # fmt: skip
def zrangestore(context: Context, arguments: list[bytes]) -> Reply:
    """ZRANGESTORE dst src min max [BYSCORE | BYLEX] [REV] [LIMIT offset count]: how many."""
    keys, count = Query(may_show_scores=False).keys(context, arguments[2], arguments[3:])

    def steps() -> Steps[SortedSet]:
        made = SortedSet()
        for part in in_parts(keys):
            made.apply({key[SCORE_BYTES:]: score_of(key) for key in part})
            yield
        return made

    return store(context, arguments, arguments[1], arguments[2:3], count, steps())


# --- counting and removing ranges ---


@command(
    "ZCOUNT", arity=4, flags=Flag.READONLY | Flag.FAST, group=Group.SORTED_SET, since="2.0.0",
    summary="Counts the members of a sorted set with scores in a range.",
    complexity="O(log(N)) where N is the number of members.",
    keys=[READ], categories=["@sortedset"], arguments=[KEY, MIN, MAX],
)  # fmt: skip
def zcount(context: Context, arguments: list[bytes]) -> Reply:
    """ZCOUNT key min max."""
    return _count(context, arguments[1], by_score(arguments[2], arguments[3]))


@command(
    "ZLEXCOUNT", arity=4, flags=Flag.READONLY | Flag.FAST, group=Group.SORTED_SET, since="2.8.9",
    summary="Counts the members of a sorted set in a lexicographical range.",
    complexity="O(log(N)) where N is the number of members.",
    keys=[READ], categories=["@sortedset"], arguments=[KEY, FIRST, LAST],
)  # fmt: skip
def zlexcount(context: Context, arguments: list[bytes]) -> Reply:
    """ZLEXCOUNT key min max."""
    return _count(context, arguments[1], by_member(arguments[2], arguments[3]))


def _count(context: Context, key: bytes, find: Find) -> Reply:
    current = read_collection(context, key, SortedSet)
    if current is None:
        return ZERO
    start, stop = find(current, False)
    return integer_reply(max(stop - start, 0))


@command(
    "ZREMRANGEBYRANK", arity=4, flags=Flag.WRITE, group=Group.SORTED_SET, since="2.0.0",
    summary="Removes the members of a sorted set in a range of ranks.",
    complexity=REMOVAL_COST, keys=[MEMBERS_DELETED], categories=["@sortedset"],
    arguments=[KEY, integer("start"), integer("stop")],
)  # fmt: skip
def zremrangebyrank(context: Context, arguments: list[bytes]) -> Reply:
    """ZREMRANGEBYRANK key start stop: how many were removed."""
    return _remove(context, arguments[1], by_rank(arguments[2], arguments[3]))


@command(
    "ZREMRANGEBYSCORE", arity=4, flags=Flag.WRITE, group=Group.SORTED_SET, since="1.2.0",
    summary="Removes the members of a sorted set with scores in a range.",
    complexity=REMOVAL_COST, keys=[MEMBERS_DELETED], categories=["@sortedset"],
    arguments=[KEY, MIN, MAX],
)  # fmt: skip
def zremrangebyscore(context: Context, arguments: list[bytes]) -> Reply:
    """ZREMRANGEBYSCORE key min max: how many were removed."""
    return _remove(context, arguments[1], by_score(arguments[2], arguments[3]))


@command(
    "ZREMRANGEBYLEX", arity=4, flags=Flag.WRITE, group=Group.SORTED_SET, since="2.8.9",
    summary="Removes the members of a sorted set in a lexicographical range.",
    complexity=REMOVAL_COST, keys=[MEMBERS_DELETED], categories=["@sortedset"],
    arguments=[KEY, FIRST, LAST],
)  # fmt: skip
def zremrangebylex(context: Context, arguments: list[bytes]) -> Reply:
    """ZREMRANGEBYLEX key min max: how many were removed."""
    return _remove(context, arguments[1], by_member(arguments[2], arguments[3]))


def _remove(context: Context, key: bytes, find: Find) -> Reply:
    current = context.database.get_collection(key, SortedSet)
    if current is None:
        return ZERO
    start, stop = find(current, False)
    if start < stop and is_long(stop - start):
        current.prepare()
        ranges = [(start, stop - start)]
        context.effects.remove_ranges(context.database, key, Kind.SORTED_SET, ranges)
        return integer_reply(stop - start)
    found = current.order[start:stop] if start < stop else []
    return remove(context, key, [one[SCORE_BYTES:] for one in found])
