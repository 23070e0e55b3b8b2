"""Commands that read or write whole strings: GET, SET, their variants, MGET and MSET.

GET and SET without options are the hot path of the server. GET of a plain string is one look-up
in a shard of the cache and one formatting operation; SET records one effect.
"""

from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import bounded_integer_argument, check_value, expiry_argument
from meridian_resp.commands.declarations import (
    EXPIRY_TIMES,
    EXPIRY_UNITS,
    INSERT,
    KEY,
    KEY_VALUE_PAIRS,
    KEYS,
    LOOK,
    OVERWRITE,
    READ,
    READ_AND_DELETE,
    READ_AND_UPDATE,
    VALUE,
    integer,
    word,
)
from meridian_resp.commands.reading import read_string
from meridian_resp.errors import SYNTAX, CommandError, value_too_long, wrong_arguments
from meridian_resp.keyspace.database import SHARD_MASK
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import Entry
from meridian_resp.protocol.replies import OK, ONE, ZERO, Array, Reply, bulk
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.session.reply_limit import UNCHECKED_BYTES, check_reply_size, reply_bytes_max
from meridian_resp.types.strings.conditions import COMPARISON_ARGUMENTS, COMPARISONS, is_met
from meridian_resp.types.strings.parts import read_text

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context


FAST_READ: Final = Flag.READONLY | Flag.FAST
FAST_GROWTH: Final = Flag.WRITE | Flag.DENYOOM | Flag.FAST
GROWTH: Final = Flag.WRITE | Flag.DENYOOM

SET_KEYS: Final = Keys(
    ("RW", "access", "update", "variable_flags"),
    notes="With `GET`, the command also reads the old value",
)
GETEX_KEYS: Final = Keys(
    ("RW", "access", "update"), notes="The command may write a new expiry time"
)
ALL_KEYS_READ: Final = Keys(("RO", "access"), last=-1)
ALL_PAIRS_OVERWRITTEN: Final = Keys(("OW", "update"), last=-1, step=2)
ALL_PAIRS_INSERTED: Final = Keys(("OW", "insert"), last=-1, step=2)

SET_ARGUMENTS: Final = (
    KEY,
    VALUE,
    Argument(
        "condition", "oneof", optional=True, since="2.6.12",
        arguments=(word("nx"), word("xx"), *COMPARISON_ARGUMENTS),
    ),
    word("get", optional=True, since="6.2.0"),
    Argument(
        "expiration", "oneof", optional=True,
        arguments=(
            Argument("seconds", "integer", "EX", since="2.6.12"),
            Argument("milliseconds", "integer", "PX", since="2.6.12"),
            Argument("unix-time-seconds", "unix-time", "EXAT", since="6.2.0"),
            Argument("unix-time-milliseconds", "unix-time", "PXAT", since="6.2.0"),
            word("keepttl", since="6.0.0"),
        ),
    ),
)  # fmt: skip
GETEX_EXPIRATION: Final = Argument(
    "expiration", "oneof", optional=True, arguments=(*EXPIRY_TIMES, word("persist"))
)
_PAIRS_MAX: Final = 2**31 - 1


@command(
    "GET", arity=2, flags=FAST_READ, group=Group.STRING, since="1.0.0",
    summary="Returns the string stored at a key.", complexity="O(1)",
    keys=[READ], categories=["@string"], arguments=[KEY],
)  # fmt: skip
def get(context: Context, arguments: list[bytes]) -> Reply:
    """GET key."""
    key = arguments[1]
    live = context.database.hot[hash(key) & SHARD_MASK].get(key)
    if type(live) is bytes:
        context.keyspace.counters.hits += 1
        return b"$%d\r\n%b\r\n" % (len(live), live)
    if type(live) is Entry and live.expire_at_ms > context.now_ms and type(live.value) is bytes:
        context.keyspace.counters.hits += 1
        return b"$%d\r\n%b\r\n" % (len(live.value), live.value)
    value = read_string(context, key)
    return None if value is None else bulk(value)


def set_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the keyspace events of SET: it may also set an expiry."""
    del key, change
    is_plain = len(arguments) == 3 or not parse_set_options(arguments).unit
    return ("set",) if is_plain else ("set", "expire")


def msetex_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    del key, change
    options = parse_set_options(arguments, 2 + 2 * int(arguments[1]))
    return ("expire", "set") if options.unit else ("set",)  # the order of Redis


@command(
    "SET", arity=-3, flags=GROWTH, group=Group.STRING, since="1.0.0",
    summary="Stores a string at a key, replacing any value.", complexity="O(1)",
    keys=[SET_KEYS], categories=["@string"], arguments=SET_ARGUMENTS,
    history=[
        ("2.6.12", "First version with `EX`, `PX`, `NX` and `XX`."),
        ("6.0.0", "First version with `KEEPTTL`."),
        ("6.2.0", "First version with `GET`, `EXAT` and `PXAT`."),
        ("7.0.0", "`GET` also works with `NX`."),
        ("8.4.0", "First version with `IFEQ`, `IFNE`, `IFDEQ` and `IFDNE`."),
    ],
    event=set_events,
)  # fmt: skip
def set_string(context: Context, arguments: list[bytes]) -> Reply:
    """SET key value [NX | XX | IFEQ value ...] [GET] [EX s | PX ms | ... | KEEPTTL]."""
    value = arguments[2]
    if len(value) > context.settings.value_size_max_bytes:
        raise CommandError(value_too_long(len(value), context.settings.value_size_max_bytes))
    if len(arguments) == 3:
        if not context.keyspace.overwrite(context.database, arguments[1], value):
            context.effects.pending.append((context.database, arguments[1], value))
        return OK
    return _set_with_options(context, arguments)


def _set_with_options(context: Context, arguments: list[bytes]) -> Reply:
    database, key, value = context.database, arguments[1], arguments[2]
    options = parse_set_options(arguments)
    expire_at_ms = options.expire_at_ms(context, "set")
    reply: Reply = OK
    if options.returns_old:
        old = read_string(context, key)
        reply = None if old is None else bulk(old)
    if options.condition and not options.allows(database, key):
        return reply if options.returns_old else None
    if options.keeps_expiry:
        expire_at_ms = database.expire_at_ms(key) or 0
    context.effects.put_string(database, key, value, expire_at_ms)
    return reply


@command(
    "SETNX", arity=3, flags=FAST_GROWTH, group=Group.STRING, since="1.0.0",
    summary="Stores a string at a key that does not exist.", complexity="O(1)",
    keys=[INSERT], categories=["@string"], arguments=[KEY, VALUE],
    event="set",
)  # fmt: skip
def setnx(context: Context, arguments: list[bytes]) -> Reply:
    """SETNX key value."""
    check_value(context, arguments[2])
    if context.database.get(arguments[1]) is not None:
        return ZERO
    context.effects.put_string(context.database, arguments[1], arguments[2])
    return ONE


@command(
    "SETEX", arity=4, flags=GROWTH, group=Group.STRING, since="2.0.0",
    summary="Stores a string that expires after some seconds.", complexity="O(1)",
    keys=[OVERWRITE], categories=["@string"], arguments=[KEY, integer("seconds"), VALUE],
    event=lambda arguments, key, change: ("set", "expire"),
)  # fmt: skip
def setex(context: Context, arguments: list[bytes]) -> Reply:
    """SETEX key seconds value."""
    return _set_expiring(context, arguments, 1000, "setex")


@command(
    "PSETEX", arity=4, flags=GROWTH, group=Group.STRING, since="2.6.0",
    summary="Stores a string that expires after some milliseconds.", complexity="O(1)",
    keys=[OVERWRITE], categories=["@string"], arguments=[KEY, integer("milliseconds"), VALUE],
    event=lambda arguments, key, change: ("set", "expire"),
)  # fmt: skip
def psetex(context: Context, arguments: list[bytes]) -> Reply:
    """PSETEX key milliseconds value."""
    return _set_expiring(context, arguments, 1, "psetex")


def _set_expiring(context: Context, arguments: list[bytes], unit_ms: int, name: str) -> bytes:
    value = arguments[3]
    check_value(context, value)
    at_ms = expiry_argument(arguments[2], unit_ms=unit_ms, base_ms=context.now_ms, name=name)
    context.effects.put_string(context.database, arguments[1], value, at_ms)
    return OK


@command(
    "GETSET", arity=3, flags=FAST_GROWTH, group=Group.STRING, since="1.0.0",
    summary="Stores a string and returns the previous one.", complexity="O(1)",
    keys=[READ_AND_UPDATE], categories=["@string"], arguments=[KEY, VALUE],
    documentation_flags=["deprecated"], deprecated_since="6.2.0",
    replaced_by="`SET ... GET`",
    event="set",
)  # fmt: skip
def getset(context: Context, arguments: list[bytes]) -> Reply:
    """GETSET key value."""
    check_value(context, arguments[2])
    old = read_string(context, arguments[1])
    context.effects.put_string(context.database, arguments[1], arguments[2])
    return None if old is None else bulk(old)


@command(
    "GETDEL", arity=2, flags=Flag.WRITE | Flag.FAST, group=Group.STRING, since="6.2.0",
    summary="Returns the string at a key and deletes the key.", complexity="O(1)",
    keys=[READ_AND_DELETE], categories=["@string"], arguments=[KEY],
)  # fmt: skip
def getdel(context: Context, arguments: list[bytes]) -> Reply:
    """GETDEL key."""
    value = read_string(context, arguments[1])
    if value is None:
        return None
    context.effects.delete(context.database, arguments[1])
    return bulk(value)


@command(
    "GETEX", arity=-2, flags=Flag.WRITE | Flag.FAST, group=Group.STRING, since="6.2.0",
    summary="Returns the string at a key and optionally changes its expiry time.",
    complexity="O(1)",
    keys=[GETEX_KEYS], categories=["@string"], arguments=[KEY, GETEX_EXPIRATION],
)  # fmt: skip
def getex(context: Context, arguments: list[bytes]) -> Reply:
    """GETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST]."""
    database, key = context.database, arguments[1]
    options = parse_getex_options(arguments)
    value = read_string(context, key)
    if value is None:
        return None
    expire_at_ms = options.expire_at_ms(context, "getex")
    if options.is_absolute and expire_at_ms <= context.now_ms:
        context.effects.delete(database, key)
    elif expire_at_ms or (options.persists and database.expire_at_ms(key)):
        context.effects.set_expiry(database, key, expire_at_ms)
    return bulk(value)


@command(
    "STRLEN", arity=2, flags=FAST_READ, group=Group.STRING, since="2.2.0",
    summary="Returns the length of the string at a key, in bytes.", complexity="O(1)",
    keys=[LOOK], categories=["@string"], arguments=[KEY],
)  # fmt: skip
def strlen(context: Context, arguments: list[bytes]) -> Reply:
    """STRLEN key."""
    return integer_reply(len(read_text(context, arguments[1]) or b""))


@command(
    "MGET", arity=-2, flags=FAST_READ, group=Group.STRING, since="1.0.0",
    summary="Returns the strings at several keys.",
    complexity="O(N) where N is the number of keys.",
    keys=[ALL_KEYS_READ], categories=["@string"], arguments=[KEYS],
    tips=["request_policy:multi_shard"],
)  # fmt: skip
def mget(context: Context, arguments: list[bytes]) -> Reply:
    """MGET key [key ...]: null for missing keys and keys of other types."""
    database_get = context.database.get
    items: list[Reply] = []
    misses = size = 0
    has_null = False
    paged: list[int] = []
    for index in range(1, len(arguments)):
        live = database_get(arguments[index])
        misses += live is None
        value = live.value if isinstance(live, Entry) else live
        if isinstance(value, bytes):
            length = len(value)
            if (size := size + length) > UNCHECKED_BYTES:
                check_reply_size(size, reply_bytes_max(context))
            items.append(b"$%d\r\n%b\r\n" % (length, value))
        else:
            has_null = True
            items.append(None)
            if live is None:
                context.server.notifications.missed(context.database, arguments[index])
            elif isinstance(live, Entry) and live.kind == Kind.PAGED_STRING:
                context.database.value_of(arguments[index], live)
                paged.append(index)
    counters = context.keyspace.counters
    counters.misses += misses
    counters.hits += len(items) - misses
    if has_null:
        for index in paged:  # only now, because each load makes the command run again
            text = context.database.get_string(arguments[index]) or b""
            size += len(text)
            check_reply_size(size, reply_bytes_max(context))
            items[index - 1] = bulk(text)
        return Array(items)
    return b"*%d\r\n%b" % (len(items), b"".join(items))  # type: ignore[arg-type] # no null in it


@command(
    "MSET", arity=-3, flags=GROWTH, group=Group.STRING, since="1.0.1",
    summary="Stores strings at several keys.",
    complexity="O(N) where N is the number of keys.",
    keys=[ALL_PAIRS_OVERWRITTEN], categories=["@string"], arguments=[KEY_VALUE_PAIRS],
    tips=["request_policy:multi_shard", "response_policy:all_succeeded"],
    event="set",
)  # fmt: skip
def mset(context: Context, arguments: list[bytes]) -> Reply:
    """MSET key value [key value ...]; the last value wins if a key is repeated."""
    pairs, length_max = arguments[1:], context.settings.value_size_max_bytes
    if len(pairs) % 2 or not context.keyspace.overwrite_all(context.database, pairs, length_max):
        _put_pairs(context, arguments, "mset")
    return OK


@command(
    "MSETNX", arity=-3, flags=GROWTH, group=Group.STRING, since="1.0.1",
    summary="Stores strings at several keys if none of them exists.",
    complexity="O(N) where N is the number of keys.",
    keys=[ALL_PAIRS_INSERTED], categories=["@string"], arguments=[KEY_VALUE_PAIRS],
    event="set",
)  # fmt: skip
def msetnx(context: Context, arguments: list[bytes]) -> Reply:
    """MSETNX key value [key value ...]."""
    if len(arguments) % 2 == 0:
        raise CommandError(wrong_arguments("msetnx"))
    database_get = context.database.get
    for index in range(1, len(arguments), 2):
        if database_get(arguments[index]) is not None:
            return ZERO
    _put_pairs(context, arguments, "msetnx")
    return ONE


@command(
    "MSETEX", arity=-4, flags=GROWTH | Flag.MOVABLEKEYS, group=Group.STRING, since="8.4.0",
    summary="Stores strings at several keys, with one condition and one expiry time for all.",
    complexity="O(N) where N is the number of keys.",
    keys=[Keys(("OW", "update"), count_at=0, step=2)], categories=["@string"],
    arguments=[
        integer("numkeys"), KEY_VALUE_PAIRS,
        Argument("condition", "oneof", optional=True, arguments=(word("nx"), word("xx"))),
        Argument("expiration", "oneof", optional=True, arguments=(*EXPIRY_TIMES, word("keepttl"))),
    ],
    tips=["request_policy:multi_shard", "response_policy:all_succeeded"],
    event=msetex_events,
)  # fmt: skip
def msetex(context: Context, arguments: list[bytes]) -> Reply:
    """MSETEX numkeys key value [key value ...] [NX | XX] [EX s | ... | KEEPTTL]: all or none."""
    count = bounded_integer_argument(arguments[1], 1, _PAIRS_MAX, "ERR invalid numkeys value")
    database, end = context.database, 2 + 2 * count
    if end > len(arguments):
        raise CommandError("ERR wrong number of key-value pairs")
    options = parse_set_options(arguments, end)
    if options.returns_old or options.condition in COMPARISONS:
        raise CommandError(SYNTAX)
    expire_at_ms, keys = options.expire_at_ms(context, "msetex"), arguments[2:end:2]
    if options.condition and not all(options.allows(database, key) for key in keys):
        return ZERO
    for key, value in zip(keys, arguments[3:end:2], strict=True):
        check_value(context, value)
        if options.keeps_expiry:
            expire_at_ms = database.expire_at_ms(key) or 0
        context.effects.put_string(database, key, value, expire_at_ms)
    return ONE


def _put_pairs(context: Context, arguments: list[bytes], name: str) -> None:
    count = len(arguments)
    if count % 2 == 0:
        raise CommandError(wrong_arguments(name))
    database = context.database
    length_max = context.settings.value_size_max_bytes
    append = context.effects.pending.append
    for index in range(1, count, 2):
        value = arguments[index + 1]
        if len(value) > length_max:
            raise CommandError(value_too_long(len(value), length_max))
        append((database, arguments[index], value))


@attrs.define(eq=False)
class StringOptions:
    """The options of SET or GETEX, in upper case.

    `condition` is NX, XX, empty, or one of COMPARISONS with its `operand`. `unit` is one of
    EXPIRY_UNITS or empty, and `expiry` is its unparsed argument.
    """

    condition: bytes = b""
    operand: bytes = b""
    returns_old: bool = False
    keeps_expiry: bool = False
    persists: bool = False
    unit: bytes = b""
    expiry: bytes = b""

    @property
    def is_absolute(self) -> bool:
        """Returns whether the expiry is a point in time and not a duration."""
        return self.unit in (b"EXAT", b"PXAT")

    def allows(self, database: Database, key: bytes) -> bool:
        """Returns whether a key meets the condition. Raises CommandError."""
        if self.condition in COMPARISONS:
            return is_met(self.condition, self.operand, database.get_string(key))
        return (database.expire_at_ms(key) is None) == (self.condition == b"NX")

    def expire_at_ms(self, context: Context, name: str) -> int:
        """The absolute expiry asked for (Unix ms), 0 for none. Raises CommandError."""
        if not self.unit:
            return 0
        unit_ms, is_relative = EXPIRY_UNITS[self.unit]
        base_ms = context.now_ms if is_relative else 0
        return expiry_argument(self.expiry, unit_ms=unit_ms, base_ms=base_ms, name=name)


def parse_set_options(arguments: list[bytes], index: int = 3) -> StringOptions:
    """Options of SET, from an index on. Raises CommandError."""
    options = StringOptions()
    while index < len(arguments):
        word = arguments[index].upper()
        if word in EXPIRY_UNITS:
            index = _take_expiry(options, word, arguments, index)
        elif word in (b"NX", b"XX") and options.condition in (b"", word):
            options.condition = word
        elif word == b"GET":
            options.returns_old = True
        elif word == b"KEEPTTL" and not options.unit:
            options.keeps_expiry = True
        elif word in COMPARISONS and options.condition in (b"", word):
            index += 1
            if index == len(arguments):
                raise CommandError(SYNTAX)
            options.condition, options.operand = word, arguments[index]
        else:
            raise CommandError(SYNTAX)
        index += 1
    return options


def parse_getex_options(arguments: list[bytes]) -> StringOptions:
    """Options of GETEX, from the third argument on. Raises CommandError."""
    options = StringOptions()
    index = 2
    while index < len(arguments):
        word = arguments[index].upper()
        if word in EXPIRY_UNITS:
            index = _take_expiry(options, word, arguments, index)
        elif word == b"PERSIST" and not options.unit:
            options.persists = True
        else:
            raise CommandError(SYNTAX)
        index += 1
    return options


def _take_expiry(options: StringOptions, word: bytes, arguments: list[bytes], index: int) -> int:
    """Parses an expiry option, which may be repeated; returns the index of its number."""
    is_excluded = options.keeps_expiry or options.persists or options.unit not in (b"", word)
    if is_excluded or index + 1 == len(arguments):
        raise CommandError(SYNTAX)
    options.unit = word
    options.expiry = arguments[index + 1]
    return index + 1
