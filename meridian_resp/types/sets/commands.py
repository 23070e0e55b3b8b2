"""The commands of single sets, and SMOVE."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument, check_value
from meridian_resp.commands.declarations import (
    EXTEND,
    KEY,
    LOOK,
    READ,
    READ_AND_DELETE,
    integer,
)
from meridian_resp.commands.keyspace import scan_cursor, scan_options
from meridian_resp.commands.long_work import SLICE_ITEMS, long_reply
from meridian_resp.commands.random_elements import random_count, random_elements
from meridian_resp.commands.reading import length_reply, read_collection, read_elements
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.glob import matcher
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import is_long
from meridian_resp.keyspace.value_records import NAME_BYTES_MAX
from meridian_resp.keyspace.values import Entry
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    ONE,
    ZERO,
    BulkSet,
    Reply,
    array,
    bulk,
    bulks,
    joined_bulks,
)
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.sets.value import Set, in_reply_order

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome

FAST_READ: Final = Flag.READONLY | Flag.FAST
FAST_WRITE: Final = Flag.WRITE | Flag.FAST
MEMBERS_DELETED: Final = Keys(("RW", "delete"))
MEMBER: Final = Argument("member")
MEMBERS: Final = Argument("member", multiple=True)
UNORDERED: Final = ("nondeterministic_output_order",)
NOT_POSITIVE: Final = "ERR value is out of range, must be positive"


def read_set(context: Context, key: bytes) -> Set | None:
    """The set at a key, or None; counts a hit or a miss. Raises CommandError WRONGTYPE."""
    return read_collection(context, key, Set)


@command(
    "SADD", arity=-3, flags=FAST_WRITE | Flag.DENYOOM, group=Group.SET, since="1.0.0",
    summary="Adds members to a set, which is created if it does not exist.",
    complexity="O(N) where N is the number of members.",
    keys=[EXTEND], categories=["@set"], arguments=[KEY, MEMBERS],
    history=[("2.4.0", "Several members in one call.")],
)  # fmt: skip
def sadd(context: Context, arguments: list[bytes]) -> Reply:
    """SADD key member [member ...]: the number of new members."""
    key, given = arguments[1], arguments[2:]
    check_value(context, max(given, key=len))
    current = context.database.open_collection(key, Set)
    if current is None:
        added = dict.fromkeys(given, True)
    else:
        members = current.members
        added = {member: True for member in given if member not in members}
    if added:
        context.effects.change(context.database, key, Kind.SET, added)
    return integer_reply(len(added))


@command(
    "SREM", arity=-3, flags=FAST_WRITE, group=Group.SET, since="1.0.0",
    summary="Removes members from a set. Deletes the key if no member remains.",
    complexity="O(N) where N is the number of members.",
    keys=[MEMBERS_DELETED], categories=["@set"], arguments=[KEY, MEMBERS],
    history=[("2.4.0", "Several members in one call.")],
)  # fmt: skip
def srem(context: Context, arguments: list[bytes]) -> Reply:
    """SREM key member [member ...]: how many were members."""
    current = context.database.open_collection(arguments[1], Set)
    if current is None:
        return ZERO
    members = current.members
    removed = {member: False for member in arguments[2:] if member in members}
    if removed:
        context.effects.change(context.database, arguments[1], Kind.SET, removed)
    return integer_reply(len(removed))


@command(
    "SISMEMBER", arity=3, flags=FAST_READ, group=Group.SET, since="1.0.0",
    summary="Returns whether a set has a member.", complexity="O(1)",
    keys=[LOOK], categories=["@set"], arguments=[KEY, MEMBER],
)  # fmt: skip
def sismember(context: Context, arguments: list[bytes]) -> Reply:
    """SISMEMBER key member."""
    current = read_elements(context, arguments[1], Set)
    return ONE if current is not None and arguments[2] in current.members else ZERO


@command(
    "SMISMEMBER", arity=-3, flags=FAST_READ, group=Group.SET, since="6.2.0",
    summary="Returns for each of several members whether a set has it.",
    complexity="O(N) where N is the number of members asked for.",
    keys=[READ], categories=["@set"], arguments=[KEY, MEMBERS],
)  # fmt: skip
def smismember(context: Context, arguments: list[bytes]) -> Reply:
    """SMISMEMBER key member [member ...]: 1 or 0 for each."""
    current = read_elements(context, arguments[1], Set)
    members = {} if current is None else current.members
    return array([ONE if member in members else ZERO for member in arguments[2:]])


@command(
    "SCARD", arity=2, flags=FAST_READ, group=Group.SET, since="1.0.0",
    summary="Returns the number of members of a set.", complexity="O(1)",
    keys=[LOOK], categories=["@set"], arguments=[KEY],
)  # fmt: skip
def scard(context: Context, arguments: list[bytes]) -> Reply:
    """SCARD key."""
    return length_reply(context, arguments[1], Kind.SET)


@command(
    "SMEMBERS", arity=2, flags=Flag.READONLY, group=Group.SET, since="1.0.0",
    summary="Returns all members of a set.",
    complexity="O(N) where N is the size of the set.",
    keys=[READ], categories=["@set"], arguments=[KEY], tips=UNORDERED,
)  # fmt: skip
def smembers(context: Context, arguments: list[bytes]) -> Outcome:
    """SMEMBERS key."""
    current = read_set(context, arguments[1])
    members = {} if current is None else current.members
    count = len(members)
    if count <= SLICE_ITEMS:
        return BulkSet(in_reply_order(members))
    return long_reply(context, arguments, set_head(context, count), members, count, joined_bulks)


def set_head(context: Context, count: int) -> bytes:
    """The header of a reply with the given number of members."""
    return (b"~%d\r\n" if context.session.protocol >= 3 else b"*%d\r\n") % count


@command(
    "SPOP", arity=-2, flags=FAST_WRITE, group=Group.SET, since="1.0.0",
    summary="Removes random members from a set and returns them.",
    complexity="O(N) where N is the number of members returned.",
    keys=[READ_AND_DELETE], categories=["@set"],
    arguments=[KEY, Argument("count", "integer", optional=True, since="3.2.0")],
    history=[("3.2.0", "First version with `count`.")], tips=["nondeterministic_output"],
)  # fmt: skip
def spop(context: Context, arguments: list[bytes]) -> Reply:
    """SPOP key [count]."""
    if len(arguments) > 3:
        raise CommandError(SYNTAX)
    key, has_count = arguments[1], len(arguments) == 3
    count = bounded_integer_argument(arguments[2], 0, INT64_MAX, NOT_POSITIVE) if has_count else 1
    current = context.database.get_collection(key, Set)
    if current is None:
        return BulkSet(()) if has_count else None
    if not has_count:
        member = current.access.draw(context.random)
        context.effects.change(context.database, key, Set.kind, {member: False})
        return bulk(member)
    if _is_rest_cheaper(context, current, count):
        return BulkSet(_pop_most(context, key, current, count))
    popped = current.access.sample(context.random, count)
    if popped:
        context.effects.change(context.database, key, Kind.SET, dict.fromkeys(popped, False))
    return BulkSet(popped)


def _is_rest_cheaper(context: Context, current: Set, count: int) -> bool:
    """Returns whether SPOP should write the remaining members instead of tombstones."""
    return (
        count < current.count < 2 * count
        and is_long(count)
        # The tombstone of a long member is much smaller than its record.
        and current.content_bytes <= NAME_BYTES_MAX * current.count
        # The remaining members would count towards `transaction-size-max-bytes`.
        and not context.server.is_in_transaction
    )


def _pop_most(context: Context, key: bytes, current: Set, count: int) -> list[bytes]:
    """Replaces a set by its remaining members; returns the others."""
    rest = current.subset(current.access.sample(context.random, current.count - count))
    expire_at_ms = context.database.expire_at_ms(key) or 0
    context.effects.put(context.database, key, Entry(Kind.SET, rest, expire_at_ms))
    popped = [member for member in current.members if member not in rest.members]
    context.random.shuffle(popped)
    return popped


@command(
    "SRANDMEMBER", arity=-2, flags=Flag.READONLY, group=Group.SET, since="1.0.0",
    summary="Returns random members of a set.",
    complexity="O(N) where N is the number of members returned.",
    keys=[READ], categories=["@set"],
    arguments=[KEY, Argument("count", "integer", optional=True, since="2.6.0")],
    history=[("2.6.0", "First version with `count`.")],
    tips=["nondeterministic_output"],
)  # fmt: skip
def srandmember(context: Context, arguments: list[bytes]) -> Outcome:
    """SRANDMEMBER key [count]: a negative count may repeat members."""
    if len(arguments) > 3:
        raise CommandError(SYNTAX)
    if len(arguments) == 2:
        current = read_set(context, arguments[1])
        return None if current is None else bulk(current.access.draw(context.random))
    count = random_count(arguments[2])
    current = read_set(context, arguments[1])
    if current is None or not count:
        return EMPTY_ARRAY
    return random_elements(context, current.access, count, bulk)


def move_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the keyspace events of SMOVE for a key."""
    del change
    return ("srem" if key == arguments[1] else "sadd",)


@command(
    "SMOVE", arity=4, flags=FAST_WRITE, group=Group.SET, since="1.0.0",
    summary="Removes a member from the source set and adds it to the destination.",
    complexity="O(1)",
    keys=[READ_AND_DELETE, Keys(("RW", "insert"), first=2)], categories=["@set"],
    arguments=[
        Argument("source", "key", key_spec_index=0),
        Argument("destination", "key", key_spec_index=1),
        MEMBER,
    ],
    event=move_events,
)  # fmt: skip
def smove(context: Context, arguments: list[bytes]) -> Reply:
    """SMOVE source destination member: 0 if the source does not have it."""
    _, source_key, destination_key, member = arguments
    source = context.database.open_collection(source_key, Set)
    if source is None:
        return ZERO
    destination = context.database.open_collection(destination_key, Set)
    if member not in source.members:
        return ZERO
    if source_key == destination_key:
        return ONE
    context.effects.change(context.database, source_key, Kind.SET, {member: False})
    if destination is None or member not in destination.members:
        context.effects.change(context.database, destination_key, Kind.SET, {member: True})
    return ONE


@command(
    "SSCAN", arity=-3, flags=Flag.READONLY, group=Group.SET, since="2.8.0",
    summary="Returns some members of a set, and the cursor for the next call.",
    complexity="O(1) per call and O(N) per full scan, where N is the size of the set.",
    keys=[READ], categories=["@set"],
    arguments=[
        KEY,
        integer("cursor"),
        Argument("pattern", "pattern", "MATCH", optional=True),
        integer("count", "COUNT", optional=True),
    ],
    tips=["nondeterministic_output"],
)  # fmt: skip
def sscan(context: Context, arguments: list[bytes]) -> Reply:
    """SSCAN key cursor [MATCH pattern] [COUNT count]: a small set is returned whole."""
    cursor = scan_cursor(arguments[2])
    current = read_elements(context, arguments[1], Set)
    if current is None:
        return array([bulk(b"0"), EMPTY_ARRAY])
    pattern, count, _ = scan_options(arguments[3:])
    if current.is_small(context.settings):
        cursor, found = 0, list(in_reply_order(current.members))
    else:
        cursor, found = current.access.scan(cursor, count)
    if pattern != b"*":
        matches = matcher(pattern)
        found = [member for member in found if matches(member)]
    return array([bulk(b"%d" % cursor), bulks(found)])
