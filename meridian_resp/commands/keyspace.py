"""Commands for whole databases: SCAN, KEYS, RANDOMKEY, DBSIZE, FLUSHDB, SWAPDB."""

import re
from collections.abc import Callable, Generator, Sequence
from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import (
    INT32_MAX,
    INT32_MIN,
    bounded_integer_argument,
    integer_argument,
)
from meridian_resp.commands.declarations import integer, word
from meridian_resp.errors import DB_INDEX, NO_KEYSPACE_IDS, SYNTAX, CommandError, not_in_clusters
from meridian_resp.keyspace.glob import Matcher, matcher
from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.kinds import TYPE_NAMES
from meridian_resp.keyspace.scanning import random_key, scan, walk_in_slices
from meridian_resp.protocol.replies import OK, Parts, Reply, array, bulk, bulks
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from random import Random

    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.session.context import Context

INVALID_CURSOR: Final = "ERR invalid cursor"
UINT64_MAX: Final = 2**64 - 1
SCAN_COUNT: Final = 10
#: Keys in one piece of KEYS' reply.
_PIECE_KEYS: Final = 2000
#: Restarts of KEYS that still run in slices.
_KEYS_RESTARTS_MAX: Final = 2
FLUSH_ARGUMENT: Final = Argument(
    "async", "oneof", optional=True,
    arguments=(word("async", since="4.0.0"), word("sync", since="6.2.0")),
)  # fmt: skip
FLUSH_HISTORY: Final = (
    ("4.0.0", "First version with `ASYNC`."),
    ("6.2.0", "First version with `SYNC`."),
)
FLUSH_TIPS: Final = ("request_policy:all_shards", "response_policy:all_succeeded")

# As in strtoul: a sign is allowed, a negative number wraps around, and an empty text is 0.
_CURSOR = re.compile(rb"([+-]?)([0-9]+)|")


@command(
    "SCAN", arity=-2, flags=Flag.READONLY, group=Group.GENERIC, since="2.8.0",
    summary="Returns some of the keys, and the cursor for the next call.",
    complexity="O(COUNT + S) per call, where S is the number of records in the current slot,"
    " including deleted keys until compaction drops them; other clients are served at the same"
    " time. Further calls in a slot with many keys usually take O(COUNT).",
    categories=["@keyspace"],
    arguments=[
        integer("cursor"),
        Argument("pattern", "pattern", "MATCH", optional=True),
        integer("count", "COUNT", optional=True),
        Argument("type", token="TYPE", optional=True, since="6.0.0"),
    ],
    history=[("6.0.0", "First version with `TYPE`.")],
    tips=["nondeterministic_output", "request_policy:special", "response_policy:special"],
)  # fmt: skip
def scan_keys(context: Context, arguments: list[bytes]) -> Outcome:
    """SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]."""
    cursor = scan_cursor(arguments[1])
    pattern, count, type_name = scan_options(arguments[2:], with_type=True)
    kinds = None if type_name is None else _kinds_of_name(type_name)
    return _begin(context, partial(_scan_reply, context.database, cursor, count, pattern, kinds))


def _begin(context: Context, search: Callable[[bool], Steps[Reply]]) -> Outcome:
    """Runs the first slice; returns the reply if that was the only one.

    The argument of `search` says whether pauses in reading storage are useful. In a transaction
    or script, a pause serves no other client, and the next slice seeks in all tables again.
    """
    steps = search(not context.server.is_in_transaction)
    try:
        next(steps)
    except StopIteration as stop:
        reply: Reply = stop.value
        return reply
    database = context.database
    return Slices(_continue(database, database.contents_id, steps, search))


def _continue(
    database: Database,
    contents_id: int,
    steps: Steps[Reply],
    search: Callable[[bool], Steps[Reply]],
    restarts: int = 0,
) -> Steps[Reply]:
    """Runs the other slices. Starts again if a flush or SWAPDB replaces the database's records.

    The first `restarts` restarts run in slices. The next one has no pauses, so the search ends.
    """
    while database.contents_id == contents_id:
        try:
            next(steps)
        except StopIteration as stop:
            reply: Reply = stop.value
            return reply
        yield
    if not restarts:
        return finish(search(False))
    steps = search(True)
    return (yield from _continue(database, database.contents_id, steps, search, restarts - 1))


def _scan_reply(
    database: Database,
    cursor: int,
    count: int,
    pattern: bytes,
    kinds: list[int] | None,
    may_pause: bool,
) -> Steps[Reply]:
    cursor, found = yield from scan(database, cursor, count, may_pause=may_pause)
    keys = [key for key, kind in found if kinds is None or kind in kinds]
    if pattern != b"*":
        matches = matcher(pattern)
        keys = [key for key in keys if matches(key)]
    return array([bulk(b"%d" % cursor), bulks(keys)])


def scan_options(
    options: list[bytes], *, with_type: bool = False
) -> tuple[bytes, int, bytes | None]:
    """Parses the options of a scan command into (pattern, count, type).

    Raises:
        CommandError: an unknown option, or a count that is not positive.
    """
    pattern, count, type_name = b"*", SCAN_COUNT, None
    for index in range(0, len(options), 2):
        name = options[index].upper()
        if index + 1 == len(options):
            raise CommandError(SYNTAX)
        value = options[index + 1]
        if name == b"MATCH":
            pattern = value
        elif name == b"COUNT":
            count = integer_argument(value)
            if count < 1:
                raise CommandError(SYNTAX)
        elif name == b"TYPE" and with_type:
            type_name = value
        else:
            raise CommandError(SYNTAX)
    return pattern, count, type_name


def scan_cursor(text: bytes) -> int:
    """The cursor argument of SCAN, HSCAN and the like. Raises CommandError."""
    found = _CURSOR.fullmatch(text)
    if found is None:
        raise CommandError(INVALID_CURSOR)
    digits = (found[2] or b"").lstrip(b"0")
    value = int(digits or b"0") if len(digits) <= 20 else UINT64_MAX + 1
    if value > UINT64_MAX:
        raise CommandError(INVALID_CURSOR)
    return -value & UINT64_MAX if found[1] == b"-" else value


def _kinds_of_name(name: bytes) -> list[int]:
    """Returns the kinds for which TYPE replies with this name, ignoring case."""
    wanted = name.lower()
    return [kind for kind, known in TYPE_NAMES.items() if known.lower().encode() == wanted]


@command(
    "KEYS", arity=2, flags=Flag.READONLY | Flag.LONG, group=Group.GENERIC, since="1.0.0",
    summary="Returns all keys that match a pattern.",
    complexity="O(N) where N is the number of keys in the database; other clients are served"
    " at the same time.",
    categories=["@keyspace", "@dangerous"], arguments=[Argument("pattern", "pattern")],
    tips=["request_policy:all_shards", "nondeterministic_output_order"],
)  # fmt: skip
def keys(context: Context, arguments: list[bytes]) -> Outcome:
    """KEYS pattern."""
    pattern = arguments[1]
    matches = None if pattern == b"*" else matcher(pattern)
    database = context.database

    def search(_may_pause: bool) -> Steps[Reply]:
        return _collect_keys(database, matches)

    steps = search(True)
    return Slices(_continue(database, database.contents_id, steps, search, _KEYS_RESTARTS_MAX))


def _collect_keys(database: Database, matches: Matcher | None) -> Generator[None, None, Reply]:
    found: list[bytes] = []
    add = found.append

    def visit_any(key: bytes, kind: int) -> None:
        add(b"$%d\r\n%b\r\n" % (len(key), key))

    def visit(key: bytes, kind: int) -> None:
        assert matches is not None
        if matches(key):
            add(b"$%d\r\n%b\r\n" % (len(key), key))

    # Pieces avoid reallocating one growing buffer, which takes 60 ms at 25 MB, 117 ms at
    # 50 MB (2026-11-29).
    count = 0
    pieces = [b""]
    for _ in walk_in_slices(database, visit_any if matches is None else visit):
        if len(found) >= _PIECE_KEYS:
            pieces.append(b"".join(found))
            count += len(found)
            found.clear()
        yield
    if not count:
        return array(found)
    pieces.append(b"".join(found))
    pieces[0] = b"*%d\r\n" % (count + len(found))
    return Parts(pieces)


@command(
    "RANDOMKEY", arity=1, flags=Flag.READONLY, group=Group.GENERIC, since="1.0.0",
    summary="Returns a random key.",
    complexity="O(1) usually; O(N) where N is the number of deleted keys that it passes.",
    categories=["@keyspace"],
    tips=["request_policy:all_shards", "response_policy:special", "nondeterministic_output"],
)  # fmt: skip
def randomkey(context: Context, arguments: list[bytes]) -> Outcome:
    """RANDOMKEY: null in an empty database."""
    return _begin(context, partial(_random_reply, context.database, context.random))


def _random_reply(database: Database, rng: Random, may_pause: bool) -> Steps[Reply]:
    key = yield from random_key(database, rng, may_pause=may_pause)
    return None if key is None else bulk(key)


@command(
    "DBSIZE", arity=1, flags=Flag.READONLY | Flag.FAST, group=Group.SERVER, since="1.0.0",
    summary="Counts the keys of the database.", complexity="O(1)",
    categories=["@keyspace"],
    tips=["request_policy:all_shards", "response_policy:agg_sum"],
)  # fmt: skip
def dbsize(context: Context, arguments: list[bytes]) -> Reply:
    """DBSIZE: expired keys count until their deletion."""
    return integer_reply(context.database.count)


@command(
    "FLUSHDB", arity=-1, flags=Flag.WRITE, group=Group.SERVER, since="1.0.0",
    summary="Deletes all keys of the database.",
    complexity="O(1); memory and disk space are freed in the background.",
    categories=["@keyspace", "@dangerous"], arguments=[FLUSH_ARGUMENT],
    history=FLUSH_HISTORY, tips=FLUSH_TIPS,
)  # fmt: skip
def flushdb(context: Context, arguments: list[bytes]) -> Reply:
    """FLUSHDB [ASYNC | SYNC]: both modes return immediately."""
    check_flush_arguments(arguments)
    _flush(context, [context.database])
    return OK


@command(
    "FLUSHALL", arity=-1, flags=Flag.WRITE, group=Group.SERVER, since="1.0.0",
    summary="Deletes all keys of all databases.",
    complexity="O(N) where N is the number of databases; memory and disk space are freed in the"
    " background.",
    categories=["@keyspace", "@dangerous"], arguments=[FLUSH_ARGUMENT],
    history=FLUSH_HISTORY, tips=FLUSH_TIPS,
)  # fmt: skip
def flushall(context: Context, arguments: list[bytes]) -> Reply:
    """FLUSHALL [ASYNC | SYNC]: both modes return immediately."""
    check_flush_arguments(arguments)
    keyspace = context.keyspace
    _flush(context, keyspace.databases if keyspace.partitions is None else [context.database])
    return OK


def check_flush_arguments(arguments: list[bytes]) -> None:
    if len(arguments) > 2 or (
        len(arguments) == 2 and arguments[1].upper() not in (b"ASYNC", b"SYNC")
    ):
        raise CommandError(SYNTAX)


def _flush(context: Context, databases: Sequence[Database]) -> None:
    keyspace = context.keyspace
    if not keyspace.numbered.has_ids_left:
        raise CommandError(NO_KEYSPACE_IDS)
    if keyspace.numbered.databases[0] in databases:  # as in RediSearch; never in a cluster
        keyspace.numbered.indexes.set({})
    # Skips databases without a key or draft since their last flush: test suites flush often.
    filled = []
    for database in databases:
        if database.needs_flush:
            filled.append(database)
        else:  # as in Redis, tracking clients get an invalidation anyway
            for observer in keyspace.state.observers or ():
                observer.emptying(database, None)
    if filled:
        keyspace.flush(*filled)


@command(
    "SWAPDB", arity=3, flags=Flag.WRITE | Flag.FAST, group=Group.SERVER, since="4.0.0",
    summary="Exchanges two databases, for all clients at once.",
    complexity="O(N) where N is the number of watched keys.",
    categories=["@keyspace", "@dangerous"],
    arguments=[integer("index1"), integer("index2")],
)  # fmt: skip
def swapdb(context: Context, arguments: list[bytes]) -> Reply:
    """SWAPDB index index."""
    if context.settings.cluster_enabled:
        raise CommandError(not_in_clusters("SWAPDB"))
    first, second = (
        bounded_integer_argument(text, INT32_MIN, INT32_MAX, f"ERR invalid {which} DB index")
        for text, which in zip(arguments[1:], ("first", "second"), strict=True)
    )
    databases = context.keyspace.databases
    if not (0 <= first < len(databases) and 0 <= second < len(databases)):
        raise CommandError(DB_INDEX)
    context.keyspace.numbered.swap(databases[first], databases[second])
    context.keyspace.large.swap(databases[first], databases[second])
    return OK
