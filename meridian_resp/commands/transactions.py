"""Transactions: MULTI, EXEC, DISCARD, and optimistic locking by WATCH.

Dispatch queues the commands. All changes of an EXEC are written to the log as one batch, so after
a crash there are either all of them or none.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.consistency import split_level
from meridian_resp.commands.declarations import KEYS
from meridian_resp.commands.key_extraction import keys_of
from meridian_resp.commands.needs import need_of, uses_elements
from meridian_resp.errors import (
    AFTER_READ_FAILURE,
    DISCARD_WITHOUT_MULTI,
    EXEC_ABORT,
    EXEC_WITHOUT_MULTI,
    NESTED_MULTI,
    OUT_OF_MEMORY,
    UNDONE_AFTER_READ_FAILURE,
    WATCH_IN_MULTI,
    CommandError,
    exec_aborted,
)
from meridian_resp.protocol.replies import NULL_ARRAY, OK, Reply, error
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import WRITING, CommandSpec, Flag, Group, Keys
from meridian_resp.session.script_port import ScriptFlag
from storage import StorageError

if TYPE_CHECKING:
    from collections.abc import Container

    from meridian_resp.session.context import Context

FRAME: Final = Flag.NOSCRIPT | Flag.LOADING | Flag.STALE
QUICK: Final = FRAME | Flag.FAST | Flag.ALLOW_BUSY


@command(
    "MULTI", arity=1, flags=QUICK, group=Group.TRANSACTIONS, since="1.2.0",
    summary="Begins a transaction: the commands that follow are queued.", complexity="O(1)",
    categories=["@transaction"],
)  # fmt: skip
def multi(context: Context, arguments: list[bytes]) -> Reply:
    """MULTI."""
    session = context.session
    if session.queue is not None:
        raise CommandError(NESTED_MULTI)
    session.queue, session.queue_bytes = [], 0
    session.queue_error = False
    context.server.change_state(session)
    return OK


@command(
    "EXEC", arity=1, flags=FRAME | Flag.SKIP_SLOWLOG, group=Group.TRANSACTIONS, since="1.2.0",
    summary="Runs the queued commands atomically.",
    complexity="That of all queued commands together",
    categories=["@transaction"],
)  # fmt: skip
def execute(context: Context, arguments: list[bytes]) -> Reply:
    """EXEC: null when a watched key has changed."""
    session = context.session
    if session.queue is None:
        raise CommandError(EXEC_WITHOUT_MULTI)
    if context.keyspace.memory_limit.is_exceeded and any(
        _may_script_get_oom(context, spec, given) for spec, given in session.queue
    ):
        give_up(context)  # otherwise only the other commands would take effect
        raise CommandError(exec_aborted(OUT_OF_MEMORY))
    if not (session.watch_dirty or session.queue_error):
        if context.settings.replicaof and any(
            spec.name in ("replicaof", "slaveof") and is_no_one(given)
            for spec, given in session.queue
        ):
            context.server.primary.prepare_promotion()  # Sentinel promotes in a transaction
        prepare_keys(context, session.queue)
    try:
        has_changed = session.watch_dirty or context.keyspace.watches.has_expired(session)
    except StorageError:
        give_up(context)
        raise
    context.keyspace.begin_transaction()
    has_failed = session.queue_error
    # Remove the watches before the commands run, so that the transaction's own writes do not
    # trigger them.
    _unwatch(context)
    try:
        if has_failed:
            raise CommandError(EXEC_ABORT)
        return NULL_ARRAY if has_changed else context.server.execute_queued(session)
    finally:
        context.keyspace.end_transaction()
        _end(context)


def undo_after_read_failure(
    context: Context, queue: list[tuple[CommandSpec, list[bytes]]], replies: list[bytes]
) -> None:
    """Abandons the tick if it has changes and an earlier command may have written."""
    skipped = error(AFTER_READ_FAILURE)
    for at in reversed(range(len(replies))):
        flags, reply = queue[at][0].flags, replies[at]
        if reply == skipped:
            return  # the call for that command has checked the earlier ones
        if flags & WRITING and (Flag.SCRIPT in flags or not reply.startswith(b"-")):
            if context.keyspace.has_changes:
                context.keyspace.abandon_tick(UNDONE_AFTER_READ_FAILURE)
            return


def is_no_one(arguments: list[bytes]) -> bool:
    """Returns whether a REPLICAOF makes the server a primary."""
    return [word.lower() for word in arguments[-2:]] == [b"no", b"one"]


def prepare_keys(context: Context, queue: list[tuple[CommandSpec, list[bytes]]]) -> None:
    """Raises NotInMemory until the collections of a transaction are loaded and may be used."""
    for spec, given in queue:
        if spec.name == "select":
            return
        if uses_elements(spec):
            arguments = split_level(given)[1]
            need, whole = need_of(spec, arguments), _kinds_of_script(context, spec, arguments)
            for key in keys_of(spec, arguments):
                database = context.keyspace.state.find_database(context.database.index, key)
                if database is not None:
                    database.prepare(key, need, whole, is_written=Flag.READONLY not in spec.flags)


def script_flags(context: Context, spec: CommandSpec, given: list[bytes]) -> ScriptFlag:
    """Returns the flags of the script that a command runs; none if it is another command."""
    if Flag.SCRIPT not in spec.flags:
        return ScriptFlag(0)
    server, script = context.server, split_level(given)[1][1]
    if spec.name.startswith("fcall"):
        return server.functions.flags(script)
    return server.scripts.flags(script, is_digest="sha" in spec.name)


def _may_script_get_oom(context: Context, spec: CommandSpec, given: list[bytes]) -> bool:
    if Flag.SCRIPT not in spec.flags or Flag.READONLY in spec.flags:
        return False
    return not script_flags(context, spec, given) & (ScriptFlag.ALLOW_OOM | ScriptFlag.NO_WRITES)


def _kinds_of_script(
    context: Context, spec: CommandSpec, arguments: list[bytes]
) -> Container[int]:
    if spec.name.startswith("fcall"):
        return context.server.functions.whole_kinds(arguments[1])
    if not spec.name.startswith("eval"):
        return ()
    return context.server.scripts.whole_kinds(arguments[1], is_digest="sha" in spec.name)


@command(
    "DISCARD", arity=1, flags=QUICK, group=Group.TRANSACTIONS, since="2.0.0",
    summary="Discards the queued commands of a transaction.",
    complexity="O(N) for N commands in the queue",
    categories=["@transaction"],
)  # fmt: skip
def discard(context: Context, arguments: list[bytes]) -> Reply:
    """DISCARD: also removes all watches."""
    if context.session.queue is None:
        raise CommandError(DISCARD_WITHOUT_MULTI)
    give_up(context)
    context.note_connection_change()
    return OK


@command(
    "WATCH", arity=-2, flags=QUICK, group=Group.TRANSACTIONS, since="2.2.0",
    summary="Makes the next EXEC fail if one of these keys changes.",
    complexity="O(N) for N keys",
    keys=[Keys(("RO",), last=-1)], categories=["@transaction"], arguments=[KEYS],
)  # fmt: skip
def watch(context: Context, arguments: list[bytes]) -> Reply:
    """WATCH key [key ...]."""
    session, database, keyspace = context.session, context.database, context.keyspace
    if session.queue is not None:
        raise CommandError(WATCH_IN_MULTI)
    if session.watch_dirty:
        # EXEC will return null anyway.
        return OK
    for key in arguments[1:]:
        database.get(key)
        database.expire_fields(key)
    # Deletes expired keys before they are watched, so that the deletion is not a change.
    keyspace.apply()
    for key in arguments[1:]:
        keyspace.watches.watch(session, database, key)
    return OK


@command(
    "UNWATCH", arity=1, flags=QUICK, group=Group.TRANSACTIONS, since="2.2.0",
    summary="Removes all watches of this client.", complexity="O(1)", categories=["@transaction"],
)  # fmt: skip
def unwatch(context: Context, arguments: list[bytes]) -> Reply:
    """UNWATCH."""
    session = context.session
    if session.watched or session.watch_requests or session.watch_dirty:
        context.note_connection_change()
    _unwatch(context)
    return OK


def give_up(context: Context) -> None:
    """Drops the client's queue and its watches.

    As in Redis, this is also done if EXEC is refused before it runs.
    """
    _unwatch(context)
    _end(context)


def _unwatch(context: Context) -> None:
    context.keyspace.watches.forget(context.session)
    context.session.watch_dirty = False
    context.session.watch_requests.clear()


def _end(context: Context) -> None:
    """Ends the transaction."""
    context.session.queue = None
    context.session.queue_error = False
    context.server.change_state(context.session)
