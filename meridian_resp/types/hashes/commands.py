"""The commands of hashes."""

from collections.abc import Collection
from itertools import chain
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import check_value, integer_argument
from meridian_resp.commands.declarations import (
    EXTEND,
    KEY,
    LOOK,
    READ,
    READ_AND_UPDATE,
    UPDATE,
    VALUE,
    integer,
    word,
)
from meridian_resp.commands.keyspace import scan_cursor, scan_options
from meridian_resp.commands.long_work import SLICE_ITEMS, long_reply
from meridian_resp.commands.random_elements import SLICE_ELEMENTS, random_count, random_elements
from meridian_resp.commands.reading import length_reply, read_collection, read_elements
from meridian_resp.errors import NOT_FLOAT, OVERFLOW, SYNTAX, CommandError, wrong_arguments
from meridian_resp.keyspace.changes import Elements
from meridian_resp.keyspace.glob import matcher
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.long_doubles import LongDouble
from meridian_resp.protocol.numbers import INT64_MAX, INT64_MIN, parse_int64
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    OK,
    ONE,
    ZERO,
    BulkMap,
    Reply,
    array,
    bulk,
    bulks,
    joined_bulks,
)
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.session.reply_limit import limited_values
from meridian_resp.types.hashes.value import FieldUpdate, Hash

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

FAST_READ: Final = Flag.READONLY | Flag.FAST
FAST_GROWTH: Final = Flag.WRITE | Flag.DENYOOM | Flag.FAST
FIELDS_DELETED: Final = Keys(("RW", "delete"))
FIELD: Final = Argument("field")
FIELDS: Final = Argument("field", multiple=True)
FIELD_VALUE_PAIRS: Final = Argument(
    "field_value", "block", multiple=True, arguments=(FIELD, VALUE)
)
UNORDERED: Final = ("nondeterministic_output_order",)


def read_hash(context: Context, key: bytes) -> Hash | None:
    """The hash at a key, or None; counts a hit or a miss. Raises CommandError WRONGTYPE."""
    return read_collection(context, key, Hash)


@command(
    "HSET", arity=-4, flags=FAST_GROWTH, group=Group.HASH, since="2.0.0",
    summary="Sets fields of a hash, which is created if it does not exist.",
    complexity="O(N) where N is the number of fields.",
    keys=[UPDATE], categories=["@hash"], arguments=[KEY, FIELD_VALUE_PAIRS],
    history=[("4.0.0", "Several fields in one call.")],
)  # fmt: skip
def hset(context: Context, arguments: list[bytes]) -> Reply:
    """HSET key field value [field value ...]: the number of new fields."""
    if len(arguments) > 4:
        return integer_reply(_put_fields(context, arguments, "hset"))
    _, key, field, value = arguments
    check_value(context, value)
    current = context.database.open_collection(key, Hash)
    context.effects.pending.append((context.database, key, Elements(Hash.kind, {field: value})))
    return ZERO if current is not None and field in current.fields else ONE


@command(
    "HMSET", arity=-4, flags=FAST_GROWTH, group=Group.HASH, since="2.0.0",
    summary="Sets fields of a hash, which is created if it does not exist.",
    complexity="O(N) where N is the number of fields.",
    keys=[UPDATE], categories=["@hash"], arguments=[KEY, FIELD_VALUE_PAIRS],
    documentation_flags=["deprecated"], deprecated_since="4.0.0",
    replaced_by="`HSET`",
    event="hset",
)  # fmt: skip
def hmset(context: Context, arguments: list[bytes]) -> Reply:
    """HMSET key field value [field value ...]."""
    _put_fields(context, arguments, "hmset")
    return OK


def _put_fields(context: Context, arguments: list[bytes], name: str) -> int:
    """Sets fields; returns the number of new fields."""
    if len(arguments) % 2:
        raise CommandError(wrong_arguments(name))
    changes: dict[bytes, bytes | None] = {}
    for index in range(2, len(arguments), 2):
        check_value(context, arguments[index + 1])
        changes[arguments[index]] = arguments[index + 1]
    current = context.database.open_collection(arguments[1], Hash)
    context.effects.change(context.database, arguments[1], Kind.HASH, changes)
    if current is None:
        return len(changes)
    fields = current.fields
    return sum([field not in fields for field in changes])


@command(
    "HSETNX", arity=4, flags=FAST_GROWTH, group=Group.HASH, since="2.0.0",
    summary="Sets a field of a hash if the field does not exist.",
    complexity="O(1)",
    keys=[EXTEND], categories=["@hash"], arguments=[KEY, FIELD, VALUE],
    event="hset",
)  # fmt: skip
def hsetnx(context: Context, arguments: list[bytes]) -> Reply:
    """HSETNX key field value."""
    _, key, field, value = arguments
    check_value(context, value)
    current = context.database.open_collection(key, Hash)
    if current is not None and field in current.fields:
        return ZERO
    context.effects.change(context.database, key, Kind.HASH, {field: value})
    return ONE


@command(
    "HGET", arity=3, flags=FAST_READ, group=Group.HASH, since="2.0.0",
    summary="Returns the value of a field of a hash.", complexity="O(1)",
    keys=[READ], categories=["@hash"], arguments=[KEY, FIELD],
)  # fmt: skip
def hget(context: Context, arguments: list[bytes]) -> Reply:
    """HGET key field."""
    current = read_elements(context, arguments[1], Hash)
    value = None if current is None else current.fields.get(arguments[2])
    return None if value is None else bulk(value)


@command(
    "HMGET", arity=-3, flags=FAST_READ, group=Group.HASH, since="2.0.0",
    summary="Returns the values of fields of a hash.",
    complexity="O(N) where N is the number of fields.",
    keys=[READ], categories=["@hash"], arguments=[KEY, FIELDS],
)  # fmt: skip
def hmget(context: Context, arguments: list[bytes]) -> Reply:
    """HMGET key field [field ...]: null for each that does not exist."""
    current = read_elements(context, arguments[1], Hash)
    fields = {} if current is None else current.fields
    return limited_values(context, map(fields.get, arguments[2:]))


@command(
    "HDEL", arity=-3, flags=Flag.WRITE | Flag.FAST, group=Group.HASH, since="2.0.0",
    summary="Deletes fields of a hash. Deletes the key if no field remains.",
    complexity="O(N) where N is the number of fields.",
    keys=[FIELDS_DELETED], categories=["@hash"], arguments=[KEY, FIELDS],
    history=[("2.4.0", "Several fields in one call.")],
)  # fmt: skip
def hdel(context: Context, arguments: list[bytes]) -> Reply:
    """HDEL key field [field ...]: how many existed."""
    current = context.database.open_collection(arguments[1], Hash)
    if current is None:
        return ZERO
    fields = current.fields
    removed: dict[bytes, bytes | None] = {
        field: None for field in arguments[2:] if field in fields
    }
    if removed:
        context.effects.change(context.database, arguments[1], Kind.HASH, removed)
    return integer_reply(len(removed))


@command(
    "HEXISTS", arity=3, flags=FAST_READ, group=Group.HASH, since="2.0.0",
    summary="Returns whether a field of a hash exists.", complexity="O(1)",
    keys=[LOOK], categories=["@hash"], arguments=[KEY, FIELD],
)  # fmt: skip
def hexists(context: Context, arguments: list[bytes]) -> Reply:
    """HEXISTS key field."""
    current = read_elements(context, arguments[1], Hash)
    return ONE if current is not None and arguments[2] in current.fields else ZERO


@command(
    "HLEN", arity=2, flags=FAST_READ, group=Group.HASH, since="2.0.0",
    summary="Returns the number of fields of a hash.", complexity="O(1)",
    keys=[LOOK], categories=["@hash"], arguments=[KEY],
)  # fmt: skip
def hlen(context: Context, arguments: list[bytes]) -> Reply:
    """HLEN key."""
    return length_reply(context, arguments[1], Kind.HASH)


@command(
    "HSTRLEN", arity=3, flags=FAST_READ, group=Group.HASH, since="3.2.0",
    summary="Returns the length of the value of a field, in bytes.", complexity="O(1)",
    keys=[LOOK], categories=["@hash"], arguments=[KEY, FIELD],
)  # fmt: skip
def hstrlen(context: Context, arguments: list[bytes]) -> Reply:
    """HSTRLEN key field."""
    current = read_elements(context, arguments[1], Hash)
    return ZERO if current is None else integer_reply(len(current.fields.get(arguments[2], b"")))


@command(
    "HKEYS", arity=2, flags=Flag.READONLY, group=Group.HASH, since="2.0.0",
    summary="Returns all fields of a hash.",
    complexity="O(N) for a hash with N fields",
    keys=[READ], categories=["@hash"], arguments=[KEY], tips=UNORDERED,
)  # fmt: skip
def hkeys(context: Context, arguments: list[bytes]) -> Outcome:
    """HKEYS key."""
    current = read_hash(context, arguments[1])
    return EMPTY_ARRAY if current is None else _array(context, arguments, current.fields)


def _array(context: Context, arguments: list[bytes], items: Collection[bytes]) -> Outcome:
    count = len(items)
    if count <= SLICE_ITEMS:
        return bulks(items)
    return long_reply(context, arguments, b"*%d\r\n" % count, items, count, joined_bulks)


@command(
    "HVALS", arity=2, flags=Flag.READONLY, group=Group.HASH, since="2.0.0",
    summary="Returns the values of all fields of a hash.",
    complexity="O(N) for a hash with N fields",
    keys=[READ], categories=["@hash"], arguments=[KEY], tips=UNORDERED,
)  # fmt: skip
def hvals(context: Context, arguments: list[bytes]) -> Outcome:
    """HVALS key."""
    current = read_hash(context, arguments[1])
    return EMPTY_ARRAY if current is None else _array(context, arguments, current.fields.values())


@command(
    "HGETALL", arity=2, flags=Flag.READONLY, group=Group.HASH, since="2.0.0",
    summary="Returns all fields of a hash with their values.",
    complexity="O(N) for a hash with N fields",
    keys=[READ], categories=["@hash"], arguments=[KEY], tips=UNORDERED,
)  # fmt: skip
def hgetall(context: Context, arguments: list[bytes]) -> Outcome:
    """HGETALL key."""
    current = read_hash(context, arguments[1])
    fields = {} if current is None else current.fields
    count = len(fields)
    if count <= SLICE_ITEMS:
        return BulkMap(fields)
    head = b"%%%d\r\n" % count if context.session.protocol >= 3 else b"*%d\r\n" % (2 * count)
    items = chain.from_iterable(fields.items())
    return long_reply(context, arguments, head, items, 2 * count, joined_bulks)


@command(
    "HINCRBY", arity=4, flags=FAST_GROWTH, group=Group.HASH, since="2.0.0",
    summary="Adds to the integer in a field of a hash. A field that does not exist counts as 0.",
    complexity="O(1)",
    keys=[READ_AND_UPDATE], categories=["@hash"], arguments=[KEY, FIELD, integer("increment")],
)  # fmt: skip
def hincrby(context: Context, arguments: list[bytes]) -> Reply:
    """HINCRBY key field increment."""
    _, key, field, increment = arguments
    total = integer_argument(increment)
    current = context.database.open_collection(key, Hash)
    text = None if current is None else current.fields.get(field)
    if text is not None:
        value = parse_int64(text)
        if value is None:
            raise CommandError("ERR hash value is not an integer")
        total += value
        if not INT64_MIN <= total <= INT64_MAX:
            raise CommandError(OVERFLOW)
    _keep_expiry(context, key, current, {field: b"%d" % total})
    return integer_reply(total)


@command(
    "HINCRBYFLOAT", arity=4, flags=FAST_GROWTH, group=Group.HASH, since="2.6.0",
    summary="Adds to the floating-point number in a field of a hash. A field that does not exist"
    " counts as 0.",
    complexity="O(1)",
    keys=[READ_AND_UPDATE], categories=["@hash"],
    arguments=[KEY, FIELD, Argument("increment", "double")],
)  # fmt: skip
def hincrbyfloat(context: Context, arguments: list[bytes]) -> Reply:
    """HINCRBYFLOAT key field increment: in 80-bit floating point, as Redis computes on x86."""
    _, key, field, increment = arguments
    amount = LongDouble.parse(increment)
    if amount is None:
        raise CommandError(NOT_FLOAT)
    if amount.is_infinite:
        raise CommandError("ERR value is NaN or Infinity")
    current = context.database.open_collection(key, Hash)
    text = None if current is None else current.fields.get(field)
    value = LongDouble.parse(b"0" if text is None else text)
    if value is None:
        raise CommandError("ERR hash value is not a float")
    total = value + amount
    if total is None or total.is_infinite:
        raise CommandError("ERR increment would produce NaN or Infinity")
    result = total.format()
    check_value(context, result)
    _keep_expiry(context, key, current, {field: result})
    return bulk(result)


def _keep_expiry(
    context: Context, key: bytes, current: Hash | None, values: dict[bytes, bytes]
) -> None:
    """Sets fields without removing their expiries."""
    change = FieldUpdate(values, {}) if current is not None and current.expiring else values
    context.effects.change(context.database, key, Kind.HASH, change)


@command(
    "HRANDFIELD", arity=-2, flags=Flag.READONLY, group=Group.HASH, since="6.2.0",
    summary="Returns random fields of a hash.",
    complexity="O(N) for N fields in the reply",
    keys=[READ], categories=["@hash"],
    arguments=[
        KEY,
        Argument(
            "options", "block", optional=True,
            arguments=(integer("count"), word("withvalues", optional=True)),
        ),
    ],
    tips=["nondeterministic_output"],
)  # fmt: skip
def hrandfield(context: Context, arguments: list[bytes]) -> Outcome:
    """HRANDFIELD key [count [WITHVALUES]]: a negative count may repeat fields."""
    if len(arguments) == 2:
        current = read_hash(context, arguments[1])
        return None if current is None else bulk(current.access.draw(context.random))
    count = random_count(arguments[2])
    with_values = len(arguments) == 4 and arguments[3].upper() == b"WITHVALUES"
    if len(arguments) > 3 and not with_values:
        raise CommandError(SYNTAX)
    if with_values and count > INT64_MAX // 2:
        raise CommandError("ERR value is out of range")
    current = read_hash(context, arguments[1])
    if current is None or not count:
        return EMPTY_ARRAY
    if not with_values:
        return random_elements(context, current.access, count, bulk)
    fields = current.fields.copy() if count < -SLICE_ELEMENTS else current.fields
    if context.session.protocol >= 3:
        return random_elements(
            context, current.access, count, lambda field: bulks((field, fields[field]))
        )
    return random_elements(
        context, current.access, count, lambda field: bulk(field) + bulk(fields[field]), items=2
    )


@command(
    "HSCAN", arity=-3, flags=Flag.READONLY, group=Group.HASH, since="2.8.0",
    summary="Returns some fields of a hash with their values, and the cursor for the next call.",
    complexity="O(1) per call and O(N) per full scan, where N is the size of the hash.",
    keys=[READ], categories=["@hash"],
    arguments=[
        KEY,
        integer("cursor"),
        Argument("pattern", "pattern", "MATCH", optional=True),
        integer("count", "COUNT", optional=True),
        word("novalues", optional=True, since="7.4.0"),
    ],
    tips=["nondeterministic_output"],
)  # fmt: skip
def hscan(context: Context, arguments: list[bytes]) -> Reply:
    """HSCAN key cursor [MATCH pattern] [COUNT count] [NOVALUES]: a small hash comes whole."""
    cursor = scan_cursor(arguments[2])
    current = read_elements(context, arguments[1], Hash)
    if current is None:
        return array([bulk(b"0"), EMPTY_ARRAY])
    options, has_values = _without_novalues(arguments[3:])
    pattern, count, _ = scan_options(options)
    if current.encoding(context.settings) != "hashtable":
        cursor, pairs = 0, list(current.fields.items())
    else:
        cursor, taken = current.access.scan(cursor, count)
        pairs = [(field, current.fields[field]) for field in taken]
    if pattern != b"*":
        matches = matcher(pattern)
        pairs = [pair for pair in pairs if matches(pair[0])]
    texts = chain.from_iterable(pairs) if has_values else (field for field, _ in pairs)
    return array([bulk(b"%d" % cursor), bulks(list(texts))])


def _without_novalues(words: list[bytes]) -> tuple[list[bytes], bool]:
    """Returns the options of HSCAN that have an argument, and whether values are wanted."""
    options: list[bytes] = []
    for one in words:
        if len(options) % 2 or one.upper() != b"NOVALUES":
            options.append(one)
    return options, len(options) == len(words)
