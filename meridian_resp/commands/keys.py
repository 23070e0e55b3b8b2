"""Commands for keys of any type: EXISTS, DEL, RENAME, COPY, MOVE, TYPE."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import database_argument
from meridian_resp.commands.declarations import (
    KEY,
    KEYS,
    READ,
    READ_AND_DELETE,
    READ_AND_UPDATE,
    integer,
    word,
)
from meridian_resp.commands.long_work import draft_of
from meridian_resp.commands.reading import read
from meridian_resp.errors import (
    COPY_IN_CLUSTERS,
    DB_INDEX,
    NO_SUCH_KEY,
    SAME_OBJECT,
    SYNTAX,
    CommandError,
    not_in_clusters,
)
from meridian_resp.keyspace.collection import Summary, Unloaded
from meridian_resp.keyspace.kinds import TYPE_NAMES, Kind
from meridian_resp.keyspace.values import Entry, Live
from meridian_resp.protocol.replies import OK, ONE, ZERO, Reply
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context

FAST_LOOK: Final = Flag.READONLY | Flag.FAST
ALL_DELETED: Final = Keys(("RM", "delete"), last=-1)
ALL_LOOKED_AT: Final = Keys(("RO",), last=-1)
SUMMED_UP: Final = ("request_policy:multi_shard", "response_policy:agg_sum")
NEW_KEY: Final = Argument("newkey", "key", key_spec_index=1)
REWRITING: Final = "O(N) where N is the number of elements of a collection; O(1) for strings."
TYPE_REPLIES: Final = {kind: b"+%b\r\n" % name.encode() for kind, name in TYPE_NAMES.items()}


@command(
    "DEL", arity=-2, flags=Flag.WRITE, group=Group.GENERIC, since="1.0.0",
    summary="Deletes keys.",
    complexity="O(N) where N is the number of keys. The size of the values does not matter.",
    keys=[ALL_DELETED], categories=["@keyspace"], arguments=[KEYS], tips=SUMMED_UP,
)  # fmt: skip
@command(
    "UNLINK", arity=-2, flags=Flag.WRITE | Flag.FAST, group=Group.GENERIC, since="4.0.0",
    summary="Deletes keys, like DEL.",
    complexity="O(N) where N is the number of keys.",
    keys=[ALL_DELETED], categories=["@keyspace"], arguments=[KEYS], tips=SUMMED_UP,
)  # fmt: skip
def delete(context: Context, arguments: list[bytes]) -> Reply:
    """DEL key [key ...]: the number of deleted keys."""
    database = context.database
    if len(arguments) == 2:
        key = arguments[1]
        if database.get(key) is None:
            return ZERO
        context.effects.pending.append((database, key, None))
        return ONE
    append = context.effects.pending.append
    count = 0
    # A repeated key counts once; dict.fromkeys keeps the order of the rest.
    for key in dict.fromkeys(arguments[1:]):
        if database.get(key) is not None:
            append((database, key, None))
            count += 1
    return integer_reply(count)


@command(
    "EXISTS", arity=-2, flags=FAST_LOOK, group=Group.GENERIC, since="1.0.0",
    summary="Counts how many of the keys exist. A key given twice counts twice.",
    complexity="O(N) where N is the number of keys.",
    keys=[ALL_LOOKED_AT], categories=["@keyspace"], arguments=[KEYS], tips=SUMMED_UP,
    history=[("3.0.3", "Several keys in one call.")],
)  # fmt: skip
@command(
    "TOUCH", arity=-2, flags=FAST_LOOK, group=Group.GENERIC, since="3.2.1",
    summary="Reads keys into memory and counts how many of them exist.",
    complexity="O(N) where N is the number of keys.",
    keys=[ALL_LOOKED_AT], categories=["@keyspace"], arguments=[KEYS], tips=SUMMED_UP,
)  # fmt: skip
def exists(context: Context, arguments: list[bytes]) -> Reply:
    """EXISTS key [key ...]."""
    if len(arguments) == 2:
        return ZERO if read(context, arguments[1]) is None else ONE
    return integer_reply(sum([read(context, key) is not None for key in arguments[1:]]))


@command(
    "TYPE", arity=2, flags=FAST_LOOK, group=Group.GENERIC, since="1.0.0",
    summary="Returns the type of the value of a key.", complexity="O(1)",
    keys=[Keys(("RO",))], categories=["@keyspace"], arguments=[KEY],
)  # fmt: skip
def type_of_key(context: Context, arguments: list[bytes]) -> Reply:
    """TYPE key: `none` for a missing key."""
    live = read(context, arguments[1])
    if live is None:
        return b"+none\r\n"
    return TYPE_REPLIES[Kind.STRING if isinstance(live, bytes) else live.kind]


def rename_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the keyspace events of RENAME for a key."""
    del arguments, key
    return ("rename_from" if change is None else "rename_to",)


@command(
    "RENAME", arity=3, flags=Flag.WRITE, group=Group.GENERIC, since="1.0.0",
    summary="Renames a key; overwrites an existing key.", complexity=REWRITING,
    keys=[READ_AND_DELETE, Keys(("OW", "update"), first=2)], categories=["@keyspace"],
    arguments=[KEY, NEW_KEY],
    event=rename_events,
)  # fmt: skip
def rename(context: Context, arguments: list[bytes]) -> Reply:
    """RENAME key newkey."""
    _rename(context, arguments, only_if_free=False)
    return OK


@command(
    "RENAMENX", arity=3, flags=Flag.WRITE | Flag.FAST, group=Group.GENERIC, since="1.0.0",
    summary="Renames a key unless the new name exists.", complexity=REWRITING,
    keys=[READ_AND_DELETE, Keys(("OW", "insert"), first=2)], categories=["@keyspace"],
    arguments=[KEY, NEW_KEY],
    history=[(
        "3.2.0",
        "Renaming a key to itself is not an error.",
    )],
    event=rename_events,
)  # fmt: skip
def renamenx(context: Context, arguments: list[bytes]) -> Reply:
    """RENAMENX key newkey."""
    return ONE if _rename(context, arguments, only_if_free=True) else ZERO


def _rename(context: Context, arguments: list[bytes], *, only_if_free: bool) -> bool:
    database = context.database
    key, new_key = arguments[1], arguments[2]
    live = database.get(key)
    if live is None:
        raise CommandError(NO_SUCH_KEY)
    if key == new_key or (only_if_free and database.get(new_key) is not None):
        return False
    _move(context, arguments, live, database, new_key)
    return True


@command(
    "COPY", arity=-3, flags=Flag.WRITE | Flag.DENYOOM, group=Group.GENERIC, since="6.2.0",
    summary="Copies the value of a key, with its expiry, to another key.",
    complexity=REWRITING,
    keys=[READ, Keys(("OW", "update"), first=2)], categories=["@keyspace"],
    arguments=[
        Argument("source", "key", key_spec_index=0),
        Argument("destination", "key", key_spec_index=1),
        integer("destination-db", "DB", optional=True),
        word("replace", optional=True),
    ],
    event="copy_to",
)  # fmt: skip
def copy(context: Context, arguments: list[bytes]) -> Reply:
    """COPY source destination [DB database] [REPLACE]."""
    key, new_key = arguments[1], arguments[2]
    target = context.database
    replaces = False
    index = 3
    while index < len(arguments):
        name = arguments[index].upper()
        if name == b"REPLACE":
            replaces = True
        elif name == b"DB" and index + 1 < len(arguments):
            index += 1
            refusal = COPY_IN_CLUSTERS if context.settings.cluster_enabled else DB_INDEX
            target = database_argument(context, arguments[index], refusal)
        else:
            raise CommandError(SYNTAX)
        index += 1
    if target.index and context.settings.cluster_enabled:
        raise CommandError(COPY_IN_CLUSTERS)
    if target is context.database and key == new_key:
        raise CommandError(SAME_OBJECT)
    live = read(context, key)
    if live is None or (target.get(new_key) is not None and not replaces):
        return ZERO
    _copy(context, arguments, live, target, new_key)
    return ONE


def move_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Names the events of MOVE for the source and the destination."""
    del arguments, key
    return ("move_from" if change is None else "move_to",)


@command(
    "MOVE", arity=3, flags=Flag.WRITE | Flag.FAST, group=Group.GENERIC, since="1.0.0",
    summary="Moves a key to another database unless it exists there.", complexity=REWRITING,
    keys=[READ_AND_UPDATE], categories=["@keyspace"], arguments=[KEY, integer("db")],
    event=move_events,
)  # fmt: skip
def move(context: Context, arguments: list[bytes]) -> Reply:
    """MOVE key database."""
    if context.settings.cluster_enabled:
        raise CommandError(not_in_clusters("MOVE"))
    key = arguments[1]
    target = database_argument(context, arguments[2])
    if target is context.database:
        raise CommandError(SAME_OBJECT)
    live = context.database.get(key)
    if live is None or target.get(key) is not None:
        return ZERO
    _move(context, arguments, live, target, key)
    return ONE


def _move(
    context: Context, arguments: list[bytes], live: Live, target: Database, key: bytes
) -> None:
    """Moves the value of the command's first key, with its expiry, to another key."""
    value = context.database.value_of(arguments[1], live)
    draft = 0 if isinstance(value, bytes) else draft_of(context, arguments, value, target, key)
    context.effects.delete(context.database, arguments[1])
    context.effects.put(target, key, live, draft)


def _copy(
    context: Context, arguments: list[bytes], live: Live, target: Database, key: bytes
) -> None:
    """Copies the value of the command's first key, with its expiry, to another key."""
    value = context.database.value_of(arguments[1], live)
    if isinstance(live, bytes) or isinstance(value, bytes):
        context.effects.put(target, key, live)
        return
    draft = draft_of(context, arguments, value, target, key)
    copied = Unloaded(type(value), Summary.of(value)) if draft else value.copy()
    context.effects.put(target, key, Entry(live.kind, copied, live.expire_at_ms), draft)
