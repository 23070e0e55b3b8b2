"""Unions, intersections and differences of sets.

Results are in the order of the sets that they come from, so they do not depend on Python's hash
seed. Small replies of integers are sorted.
"""

from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import chain
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument
from meridian_resp.commands.declarations import integer
from meridian_resp.commands.long_work import SLICE_ITEMS, compute, in_parts, store
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.sharded_dict import AnyDict
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import BulkSet, Parts, Reply, joined_bulks
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sets.commands import UNORDERED, read_set, set_head
from meridian_resp.types.sets.value import Set, in_reply_order

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

SOURCES: Final = Keys(("RO", "access"), last=-1)
STORED_SOURCES: Final = Keys(("RO", "access"), first=2, last=-1)
COUNTED_SOURCES: Final = Keys(("RO", "access"), count_at=0)
OVERWRITTEN: Final = Keys(("OW", "update"))
UPDATED: Final = Keys(("RW", "update"))
SOURCE_KEYS: Final = (Argument("key", "key", key_spec_index=0, multiple=True),)
DESTINATION_AND_SOURCE_KEYS: Final = (
    Argument("destination", "key", key_spec_index=0),
    Argument("key", "key", key_spec_index=1, multiple=True),
)
ALL_MEMBERS: Final = "O(N) where N is the number of members of all sets."
SMALLEST_TIMES_SETS: Final = "O(N*M) for M sets, the smallest of which has N members"
NO_MEMBERS: Final[AnyDict[None]] = {}
#: Adding a member to a set takes about as long as this many lookups.
_SMALL_RATIO: Final = 8
#: The number of members to examine, and the result as one list per slice.
Search = tuple[int, Iterator[list[bytes]]]
Operation = Callable[[list[AnyDict[None]]], Search]


@command(
    "SUNION", arity=-2, flags=Flag.READONLY, group=Group.SET, since="1.0.0",
    summary="Returns the union of sets.", complexity=ALL_MEMBERS,
    keys=[SOURCES], categories=["@set"], arguments=SOURCE_KEYS, tips=UNORDERED,
)  # fmt: skip
def sunion(context: Context, arguments: list[bytes]) -> Outcome:
    """SUNION key [key ...]."""
    return _reply(context, arguments, _union)


@command(
    "SINTER", arity=-2, flags=Flag.READONLY, group=Group.SET, since="1.0.0",
    summary="Returns the intersection of sets.",
    complexity=SMALLEST_TIMES_SETS,
    keys=[SOURCES], categories=["@set"], arguments=SOURCE_KEYS, tips=UNORDERED,
)  # fmt: skip
def sinter(context: Context, arguments: list[bytes]) -> Outcome:
    """SINTER key [key ...]."""
    return _reply(context, arguments, _intersection)


@command(
    "SDIFF", arity=-2, flags=Flag.READONLY, group=Group.SET, since="1.0.0",
    summary="Returns the difference of sets.",
    complexity=ALL_MEMBERS,
    keys=[SOURCES], categories=["@set"], arguments=SOURCE_KEYS, tips=UNORDERED,
)  # fmt: skip
def sdiff(context: Context, arguments: list[bytes]) -> Outcome:
    """SDIFF key [key ...]."""
    return _reply(context, arguments, difference)


@command(
    "SUNIONSTORE", arity=-3, flags=Flag.WRITE | Flag.DENYOOM, group=Group.SET, since="1.0.0",
    summary="Stores the union of sets in a key.", complexity=ALL_MEMBERS,
    keys=[OVERWRITTEN, STORED_SOURCES], categories=["@set"],
    arguments=DESTINATION_AND_SOURCE_KEYS,
)  # fmt: skip
def sunionstore(context: Context, arguments: list[bytes]) -> Reply:
    """SUNIONSTORE destination key [key ...]: the size of the result."""
    return _store(context, arguments, _union)


@command(
    "SINTERSTORE", arity=-3, flags=Flag.WRITE | Flag.DENYOOM, group=Group.SET, since="1.0.0",
    summary="Stores the intersection of sets in a key.",
    complexity=SMALLEST_TIMES_SETS,
    keys=[UPDATED, STORED_SOURCES], categories=["@set"], arguments=DESTINATION_AND_SOURCE_KEYS,
)  # fmt: skip
def sinterstore(context: Context, arguments: list[bytes]) -> Reply:
    """SINTERSTORE destination key [key ...]: the size of the result."""
    return _store(context, arguments, _intersection)


@command(
    "SDIFFSTORE", arity=-3, flags=Flag.WRITE | Flag.DENYOOM, group=Group.SET, since="1.0.0",
    summary="Stores the difference of sets in a key.",
    complexity=ALL_MEMBERS,
    keys=[OVERWRITTEN, STORED_SOURCES], categories=["@set"],
    arguments=DESTINATION_AND_SOURCE_KEYS,
)  # fmt: skip
def sdiffstore(context: Context, arguments: list[bytes]) -> Reply:
    """SDIFFSTORE destination key [key ...]: the size of the result."""
    return _store(context, arguments, difference)


@command(
    "SINTERCARD", arity=-3, flags=Flag.READONLY | Flag.MOVABLEKEYS, group=Group.SET,
    since="7.0.0", summary="Returns the size of the intersection of sets.",
    complexity=SMALLEST_TIMES_SETS, keys=[COUNTED_SOURCES], categories=["@set"],
    arguments=[integer("numkeys"), *SOURCE_KEYS, integer("limit", "LIMIT", optional=True)],
)  # fmt: skip
def sintercard(context: Context, arguments: list[bytes]) -> Reply:
    """SINTERCARD numkeys key [key ...] [LIMIT limit]: 0 is no limit."""
    count = bounded_integer_argument(
        arguments[1], 1, INT64_MAX, "ERR numkeys should be greater than 0"
    )
    if count > len(arguments) - 2:
        raise CommandError("ERR Number of keys can't be greater than number of args")
    limit, options = 0, arguments[2 + count :]
    for index in range(0, len(options), 2):
        if options[index].upper() != b"LIMIT" or index + 1 == len(options):
            raise CommandError(SYNTAX)
        limit = bounded_integer_argument(
            options[index + 1], 0, INT64_MAX, "ERR LIMIT can't be negative"
        )
    keys = arguments[2 : 2 + count]
    size, parts = _intersection(_read_members(context, keys))
    found = len(compute(context, arguments, keys, size, _collect(parts, limit)))
    return integer_reply(min(found, limit) if limit else found)


def difference(sets: Sequence[Collection[bytes]]) -> Search:
    """Finds the members that only the first set has.

    Small sets are united first. Otherwise each would cost a lookup per member of the first set.
    """
    first, *others = sets
    small = [one for one in others if _SMALL_RATIO * len(one) < len(first)]
    large = [one for one in others if _SMALL_RATIO * len(one) >= len(first)]

    def parts() -> Iterator[list[bytes]]:
        united = Set()
        for part in in_parts(chain.from_iterable(small)):
            united.apply(dict.fromkeys(part, True))
            yield []
        yield from _filtered(first, [united.members, *large] if small else large, is_member=False)

    return len(first) + sum(map(len, small)), parts()


def _read_members(context: Context, keys: list[bytes]) -> list[AnyDict[None]]:
    """The members of the set at each key. Raises CommandError WRONGTYPE."""
    found = [read_set(context, key) for key in keys]
    return [NO_MEMBERS if current is None else current.members for current in found]


def _reply(context: Context, arguments: list[bytes], operation: Operation) -> Outcome:
    size, parts = operation(_read_members(context, arguments[1:]))
    members = compute(context, arguments, arguments[1:], size, _collect(parts)).members
    if len(members) <= SLICE_ITEMS:
        return BulkSet(in_reply_order(members))
    pieces = [set_head(context, len(members))]

    def steps() -> Steps[Reply]:
        for part in in_parts(members):
            pieces.append(joined_bulks(part))
            yield
        return Parts(pieces)

    return Slices(steps())


def _store(context: Context, arguments: list[bytes], operation: Operation) -> Reply:
    size, parts = operation(_read_members(context, arguments[2:]))
    return store(context, arguments, arguments[1], arguments[2:], size, _collect(parts))


def _collect(parts: Iterator[list[bytes]], limit: int = 0) -> Steps[Set]:
    """Builds a set of the parts, and stops when it has `limit` members; 0 is no limit."""
    found = Set()
    for part in parts:
        found.apply(dict.fromkeys(part, True))
        if 0 < limit <= len(found):
            break
        yield
    return found


def _union(sets: list[AnyDict[None]]) -> Search:
    return sum(map(len, sets)), in_parts(chain.from_iterable(sets))


def _intersection(sets: list[AnyDict[None]]) -> Search:
    smallest, *others = sorted(sets, key=len)
    return len(smallest), _filtered(smallest, others, is_member=True)


def _filtered(
    first: Collection[bytes], others: Sequence[Collection[bytes]], *, is_member: bool
) -> Iterator[list[bytes]]:
    for part in in_parts(first):
        kept = part
        for members in others:
            kept = [member for member in kept if (member in members) is is_member]
        yield kept
