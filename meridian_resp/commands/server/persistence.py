"""SAVE, BGSAVE, BGREWRITEAOF, LASTSAVE and SHUTDOWN.

Every write is in the log before it is acknowledged, so nothing here is needed for durability. SAVE
and BGSAVE flush the memtables, after which a start reads no log. They write no RDB file. If Redis
left one in the data directory, they return an error, because a backup script would mistake that
file for the data of this server.
"""

import logging
import math
from typing import TYPE_CHECKING

from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.protocol.replies import OK, Reply, integer, simple
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later, Outcome
from meridian_resp.session.registry import Argument, Flag, Group
from storage.os_files import names_in

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

logger = logging.getLogger(__name__)

SAVE_RUNS = "ERR Background save already in progress"
_REDIS_SUFFIXES = (".rdb", ".aof")
_REDIS_LOG_DIRECTORY = "appendonlydir"
SHUTDOWN_WORDS = frozenset({b"NOSAVE", b"SAVE", b"NOW", b"FORCE", b"ABORT"})


def redis_files(directory: str) -> list[str]:
    """Returns the files in a data directory that have the keys of Redis. Raises OSError."""
    names = names_in(directory)
    return sorted(
        name for name in names if name.endswith(_REDIS_SUFFIXES) or name == _REDIS_LOG_DIRECTORY
    )


def _warn_about_dumps(context: Context) -> None:
    """Logs that no dump is written; raises CommandError if there is a dump of another server."""
    try:
        names = redis_files(context.settings.server_dir)
    except OSError:
        names = []  # the flush reports a disk that fails
    if names:
        raise CommandError(
            "ERR Meridian writes no RDB file, and the data directory holds one of Redis"
            f" ({', '.join(names)}) that could be taken for a dump of this server. Move it away."
            " Nothing needs to be saved: every write is in the log"
        )
    logger.warning("SAVE and BGSAVE write all data into tables, but no RDB file for backups")


@command(
    "SAVE", arity=1, group=Group.SERVER, since="1.0.0",
    flags=Flag.ADMIN | Flag.NOSCRIPT | Flag.NO_ASYNC_LOADING | Flag.NO_MULTI | Flag.LONG,
    summary="Writes all data into tables and waits until it is done. Writes no RDB file.",
    complexity="O(N) for N records in memtables",
)  # fmt: skip
def save(context: Context, arguments: list[bytes]) -> Outcome:
    """SAVE; other clients are served at the same time."""
    server = context.server
    if server.is_saving():
        raise CommandError(SAVE_RUNS)
    _warn_about_dumps(context)

    async def flush() -> Reply:
        await server.flush_storage()
        return OK

    return Later(flush)


@command(
    "BGSAVE", arity=-1, group=Group.SERVER, since="1.0.0",
    flags=Flag.ADMIN | Flag.NOSCRIPT | Flag.NO_ASYNC_LOADING,
    summary="Starts to write all data into tables. Writes no RDB file.", complexity="O(1)",
    history=[("3.2.2", "The option `SCHEDULE`.")],
    arguments=[
        Argument("schedule", "pure-token", token="SCHEDULE", since="3.2.2", optional=True),
    ],
)  # fmt: skip
def bgsave(context: Context, arguments: list[bytes]) -> Reply:
    """BGSAVE [SCHEDULE]."""
    if len(arguments) > 1 and (len(arguments) > 2 or arguments[1].upper() != b"SCHEDULE"):
        raise CommandError(SYNTAX)
    _warn_about_dumps(context)
    if not context.server.start_background_flush():
        raise CommandError(SAVE_RUNS)
    return simple("Background saving started")


@command(
    "BGREWRITEAOF", arity=1, group=Group.SERVER, since="1.0.0",
    flags=Flag.ADMIN | Flag.NOSCRIPT | Flag.NO_ASYNC_LOADING,
    summary="Starts to replace the log by tables, as BGSAVE does. Writes no AOF file.",
    complexity="O(1)",
)  # fmt: skip
def bgrewriteaof(context: Context, arguments: list[bytes]) -> Reply:
    """BGREWRITEAOF: like a rewrite, a flush shortens the log and the next start."""
    _warn_about_dumps(context)
    if not context.server.start_background_flush():
        raise CommandError("ERR Background append only file rewriting already in progress")
    return simple("Background append only file rewriting started")


@command(
    "LASTSAVE", arity=1, flags=Flag.LOADING | Flag.STALE | Flag.FAST, group=Group.SERVER,
    since="1.0.0", summary="Unix time of the last successful flush.",
    complexity="O(1)", categories=["@admin", "@dangerous"], tips=["nondeterministic_output"],
)  # fmt: skip
def lastsave(context: Context, arguments: list[bytes]) -> Reply:
    """LASTSAVE."""
    return integer(context.server.last_save()[0])


@command(
    "SHUTDOWN", arity=-1, group=Group.SERVER, since="1.0.0",
    flags=(
        Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.NO_MULTI | Flag.ALLOW_BUSY
    ),
    summary="Stops the server. All acknowledged writes are kept, also with NOSAVE.",
    complexity="O(1)",
    history=[("7.0.0", "The words `NOW`, `FORCE` and `ABORT`.")],
    arguments=[
        Argument("nosave_save", "oneof", optional=True, arguments=(
            Argument("nosave", "pure-token", token="NOSAVE"),
            Argument("save", "pure-token", token="SAVE"),
        )),
        Argument("now", "pure-token", token="NOW", since="7.0.0", optional=True),
        Argument("force", "pure-token", token="FORCE", since="7.0.0", optional=True),
        Argument("abort", "pure-token", token="ABORT", since="7.0.0", optional=True),
    ],
)  # fmt: skip
def shutdown(context: Context, arguments: list[bytes]) -> Outcome:
    """SHUTDOWN [NOSAVE|SAVE] [NOW] [FORCE] | ABORT; the log is fsynced in any case.

    The shutdown begins at once, so NOW changes nothing and ABORT is always too late. There is no
    reply, and the client's later commands do not run: it waits until its connection is closed.
    """
    words = {argument.upper() for argument in arguments[1:]}
    if not words <= SHUTDOWN_WORDS or {b"NOSAVE", b"SAVE"} <= words:
        raise CommandError(SYNTAX)
    if b"ABORT" in words:
        if len(words) > 1:
            raise CommandError(SYNTAX)
        raise CommandError("ERR No shutdown in progress.")
    if b"NOSAVE" in words:
        context.server.scripts.abandon()
    elif context.server.scripts.is_running:
        raise CommandError(context.server.scripts.busy_error)
    context.server.shutdown()
    return Later(lambda: context.server.sleep(math.inf), is_wait=True)
