"""EVAL, EVALSHA, FCALL, their read-only forms, and SCRIPT."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.declarations import ON_ALL_NODES
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import OK, ONE, ZERO, Reply, array, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

NO_DEBUGGER: Final = "ERR There is no debugger for scripts"

RUN: Final = (
    Flag.NOSCRIPT | Flag.STALE | Flag.SKIP_MONITOR | Flag.MAY_REPLICATE | Flag.NO_MANDATORY_KEYS
    | Flag.MOVABLEKEYS | Flag.SCRIPT
)  # fmt: skip
READ: Final = (
    Flag.READONLY | Flag.NOSCRIPT | Flag.STALE | Flag.SKIP_MONITOR | Flag.NO_MANDATORY_KEYS
    | Flag.MOVABLEKEYS | Flag.SCRIPT
)  # fmt: skip
COMPLEXITY: Final = "That of the script"
FUNCTION_COMPLEXITY: Final = "That of the function"
NOTES: Final = "The flags cover all that the Lua code may do: "


def run_arguments(given: str) -> list[Argument]:
    """Returns the arguments of a command that runs a script."""
    return [
        Argument(given),
        Argument("numkeys", "integer"),
        Argument("key", "key", key_spec_index=0, optional=True, multiple=True),
        Argument("arg", optional=True, multiple=True),
    ]


HELP: Final = (
    ("DEBUG (YES|SYNC|NO)", "Not supported: YES and SYNC return an error, NO does nothing."),
    ("EXISTS <sha1> [<sha1> ...]", "Return whether these scripts are in the cache."),
    ("FLUSH [ASYNC|SYNC]", "Remove all scripts from the cache."),
    ("KILL", "End the running script, unless it has written data."),
    ("LOAD <script>", "Add a script to the cache without running it."),
)


@command(
    "EVAL", arity=-3, flags=RUN, group=Group.SCRIPTING, since="2.6.0",
    summary="Runs a Lua script.", complexity=COMPLEXITY,
    keys=[Keys(("RW", "access", "update"), first=2, count_at=0, notes=f"{NOTES}RW and UPDATE")],
    categories=["@scripting"], arguments=run_arguments("script"),
)  # fmt: skip
def evaluate(context: Context, arguments: list[bytes]) -> Reply:
    """EVAL script numkeys [key ...] [arg ...]."""
    return context.server.scripts.evaluate(arguments, is_digest=False, is_read_only=False)


@command(
    "EVALSHA", arity=-3, flags=RUN, group=Group.SCRIPTING, since="2.6.0",
    summary="Runs a cached Lua script.", complexity=COMPLEXITY,
    keys=[Keys(("RW", "access", "update"), first=2, count_at=0)],
    categories=["@scripting"], arguments=run_arguments("sha1"),
)  # fmt: skip
def evaluate_digest(context: Context, arguments: list[bytes]) -> Reply:
    """EVALSHA sha1 numkeys [key ...] [arg ...]."""
    return context.server.scripts.evaluate(arguments, is_digest=True, is_read_only=False)


@command(
    "EVAL_RO", arity=-3, flags=READ, group=Group.SCRIPTING, since="7.0.0",
    summary="Runs a read-only Lua script.", complexity=COMPLEXITY,
    keys=[Keys(("RO", "access"), first=2, count_at=0, notes=f"{NOTES}RO and ACCESS")],
    categories=["@scripting"], arguments=run_arguments("script"),
)  # fmt: skip
def evaluate_read_only(context: Context, arguments: list[bytes]) -> Reply:
    """EVAL_RO script numkeys [key ...] [arg ...]."""
    return context.server.scripts.evaluate(arguments, is_digest=False, is_read_only=True)


@command(
    "EVALSHA_RO", arity=-3, flags=READ, group=Group.SCRIPTING, since="7.0.0",
    summary="Runs a cached read-only Lua script.",
    complexity=COMPLEXITY, keys=[Keys(("RO", "access"), first=2, count_at=0)],
    categories=["@scripting"], arguments=run_arguments("sha1"),
)  # fmt: skip
def evaluate_digest_read_only(context: Context, arguments: list[bytes]) -> Reply:
    """EVALSHA_RO sha1 numkeys [key ...] [arg ...]."""
    return context.server.scripts.evaluate(arguments, is_digest=True, is_read_only=True)


@command(
    "FCALL", arity=-3, flags=RUN, group=Group.SCRIPTING, since="7.0.0",
    summary="Runs a function of a library.", complexity=FUNCTION_COMPLEXITY,
    keys=[Keys(("RW", "access", "update"), first=2, count_at=0, notes=f"{NOTES}RW and UPDATE")],
    categories=["@scripting"], arguments=run_arguments("function"),
)  # fmt: skip
def call_function(context: Context, arguments: list[bytes]) -> Reply:
    """FCALL function numkeys [key ...] [arg ...]."""
    return context.server.functions.call(arguments, is_read_only=False)


@command(
    "FCALL_RO", arity=-3, flags=READ, group=Group.SCRIPTING, since="7.0.0",
    summary="Runs a read-only function of a library.", complexity=FUNCTION_COMPLEXITY,
    keys=[Keys(("RO", "access"), first=2, count_at=0, notes=f"{NOTES}RO and ACCESS")],
    categories=["@scripting"], arguments=run_arguments("function"),
)  # fmt: skip
def call_function_read_only(context: Context, arguments: list[bytes]) -> Reply:
    """FCALL_RO function numkeys [key ...] [arg ...]."""
    return context.server.functions.call(arguments, is_read_only=True)


@command(
    "SCRIPT", arity=-2, group=Group.SCRIPTING, since="2.6.0",
    summary="Container for commands about scripts.", complexity="That of the subcommand",
)  # fmt: skip
def script(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT without a valid subcommand."""
    refuse_subcommand("SCRIPT", arguments)


@command(
    "LOAD", container="script", arity=3, flags=Flag.NOSCRIPT | Flag.STALE,
    group=Group.SCRIPTING, since="2.6.0", summary="Adds a script to the cache.",
    complexity="O(N) for N bytes of code",
    categories=["@scripting"], tips=ON_ALL_NODES, arguments=[Argument("script")],
)  # fmt: skip
def script_load(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT LOAD script: returns its SHA-1 digest."""
    return bulk(context.server.scripts.load(arguments[2]))


@command(
    "EXISTS", container="script", arity=-3, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="2.6.0", summary="Returns which scripts are in the cache.",
    complexity="O(N) for N digests",
    categories=["@scripting"],
    tips=["request_policy:all_shards", "response_policy:agg_logical_and"],
    arguments=[Argument("sha1", multiple=True)],
)  # fmt: skip
def script_exists(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT EXISTS sha1 [sha1 ...]."""
    has = context.server.scripts.has
    return array([ONE if has(digest) else ZERO for digest in arguments[2:]])


@command(
    "FLUSH", container="script", arity=-2, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="2.6.0", summary="Removes all scripts from the cache.",
    complexity="O(N) for N cached scripts",
    categories=["@scripting"], tips=ON_ALL_NODES,
    history=[("6.2.0", "First version with `ASYNC` and `SYNC`.")],
    arguments=[
        Argument(
            "async", "oneof", optional=True, since="6.2.0",
            arguments=(
                Argument("async", "pure-token", "ASYNC"), Argument("sync", "pure-token", "SYNC"),
            ),
        )
    ],
)  # fmt: skip
def script_flush(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT FLUSH [ASYNC|SYNC]."""
    mode = arguments[2:]
    if mode and (len(mode) > 1 or mode[0].upper() not in (b"ASYNC", b"SYNC")):
        raise CommandError("ERR SCRIPT FLUSH only support SYNC|ASYNC option")
    context.server.scripts.flush()
    return OK


@command(
    "KILL", container="script", arity=2, flags=Flag.NOSCRIPT | Flag.ALLOW_BUSY,
    group=Group.SCRIPTING, since="2.6.0", summary="Ends the running script.",
    complexity="O(1)", categories=["@scripting"],
    tips=["request_policy:all_shards", "response_policy:one_succeeded"],
)  # fmt: skip
def script_kill(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT KILL."""
    context.server.scripts.kill(is_function=False)
    return OK


@command(
    "DEBUG", container="script", arity=3, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="3.2.0", summary="Debugging is not supported: YES and SYNC return an error, NO does"
    " nothing.", complexity="O(1)",
    categories=["@scripting"],
    arguments=[
        Argument(
            "mode", "oneof",
            arguments=(
                Argument("yes", "pure-token", "YES"), Argument("sync", "pure-token", "SYNC"),
                Argument("no", "pure-token", "NO"),
            ),
        )
    ],
)  # fmt: skip
def script_debug(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT DEBUG YES|SYNC|NO: only NO is supported."""
    mode = arguments[2].upper()
    if mode not in (b"YES", b"SYNC", b"NO"):
        raise CommandError("ERR Use SCRIPT DEBUG YES/SYNC/NO")
    if mode != b"NO":
        raise CommandError(NO_DEBUGGER)
    return OK


@command(
    "HELP", container="script", arity=2, flags=Flag.LOADING | Flag.STALE,
    group=Group.SCRIPTING, since="5.0.0", summary="Lists the subcommands.", complexity="O(1)",
    categories=["@scripting"],
)  # fmt: skip
def script_help(context: Context, arguments: list[bytes]) -> Reply:
    """SCRIPT HELP."""
    return help_reply("SCRIPT", HELP)
