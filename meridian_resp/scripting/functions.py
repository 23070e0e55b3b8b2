"""FUNCTION without support for functions: commands that read or empty the set of libraries
work.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import shown
from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.errors import BUSY, CommandError
from meridian_resp.protocol.replies import EMPTY_ARRAY, OK, ZERO, Map, Reply, bulk, text
from meridian_resp.scripting.scripts import NOTHING_RUNS
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: What FUNCTION DUMP of Redis 7.0 returns without libraries: RDB version 10 and a checksum.
NO_LIBRARIES: Final = b"\n\0]\x9b\\@\x0f\x7f\xa2\xda"
NOT_SUPPORTED: Final = "ERR Functions are not supported yet. Use EVAL and EVALSHA"

CHANGE: Final = Flag.WRITE | Flag.NOSCRIPT
ADD: Final = CHANGE | Flag.DENYOOM
ON_ALL: Final = ["request_policy:all_shards", "response_policy:all_succeeded"]
MODE: Final = Argument(
    "async", "oneof", optional=True,
    arguments=(Argument("async", "pure-token", "ASYNC"), Argument("sync", "pure-token", "SYNC")),
)  # fmt: skip
POLICY: Final = Argument(
    "policy", "oneof", optional=True,
    arguments=(
        Argument("flush", "pure-token", "FLUSH"),
        Argument("append", "pure-token", "APPEND"),
        Argument("replace", "pure-token", "REPLACE"),
    ),
)  # fmt: skip

HELP: Final = (
    ("DELETE <library-name>", "Delete a library."),
    ("DUMP", "Return all libraries as a payload for FUNCTION RESTORE."),
    ("FLUSH [ASYNC|SYNC]", "Delete all libraries."),
    ("KILL", "End the running function."),
    ("LIST [LIBRARYNAME <pattern>] [WITHCODE]", "Describe the libraries."),
    ("LOAD [REPLACE] <code>", "Create a library. Not supported yet."),
    ("RESTORE <payload> [FLUSH|APPEND|REPLACE]", "Create the libraries of a payload."),
    ("STATS", "Return the running function and the number of libraries."),
)


@command(
    "FUNCTION", arity=-2, group=Group.SCRIPTING, since="7.0.0",
    summary="Container for commands about functions.", complexity="Depends on subcommand.",
)  # fmt: skip
def function(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION without a valid subcommand."""
    refuse_subcommand("FUNCTION", arguments)


@command(
    "FLUSH", container="function", arity=-2, flags=CHANGE, group=Group.SCRIPTING, since="7.0.0",
    summary="Deletes all libraries.", complexity="O(N) where N is the number of functions deleted",
    categories=["@scripting"], tips=ON_ALL, arguments=[MODE],
)  # fmt: skip
def function_flush(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION FLUSH [ASYNC|SYNC]: there are no libraries."""
    if len(arguments) > 3:
        refuse_call("FUNCTION", arguments)
    if len(arguments) == 3 and arguments[2].upper() not in (b"ASYNC", b"SYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return OK


@command(
    "LIST", container="function", arity=-2, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="7.0.0", summary="Describes the libraries.",
    complexity="O(N) where N is the number of functions", categories=["@scripting"],
    tips=["nondeterministic_output_order"],
    arguments=[
        Argument("library-name-pattern", "string", "LIBRARYNAME", optional=True),
        Argument("withcode", "pure-token", "WITHCODE", optional=True),
    ],
)  # fmt: skip
def function_list(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]: there are no libraries."""
    given = set()
    rest = iter(arguments[2:])
    for argument in rest:
        word = argument.upper()
        if word in given or word not in (b"LIBRARYNAME", b"WITHCODE"):
            raise CommandError(f"ERR Unknown argument {shown(argument)}")
        given.add(word)
        if word == b"LIBRARYNAME" and next(rest, None) is None:
            raise CommandError("ERR library name argument was not given")
    return EMPTY_ARRAY


@command(
    "DUMP", container="function", arity=2, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="7.0.0", summary="Returns all libraries as a payload.",
    complexity="O(N) where N is the number of functions", categories=["@scripting"],
)  # fmt: skip
def function_dump(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION DUMP."""
    return bulk(NO_LIBRARIES)


@command(
    "STATS", container="function", arity=2, flags=Flag.NOSCRIPT | Flag.ALLOW_BUSY,
    group=Group.SCRIPTING, since="7.0.0",
    summary="Returns the running function and the number of libraries.",
    complexity="O(1)", categories=["@scripting"],
    tips=["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
)  # fmt: skip
def function_stats(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION STATS."""
    if context.server.scripts.is_running:
        raise CommandError(BUSY)
    counts = Map([(text("libraries_count"), ZERO), (text("functions_count"), ZERO)])
    engines = Map([(text("LUA"), counts)])
    return Map([(text("running_script"), None), (text("engines"), engines)])


@command(
    "DELETE", container="function", arity=3, flags=CHANGE, group=Group.SCRIPTING, since="7.0.0",
    summary="Deletes a library.", complexity="O(1)", categories=["@scripting"], tips=ON_ALL,
    arguments=[Argument("library-name")],
)  # fmt: skip
def function_delete(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION DELETE library-name: there are no libraries."""
    raise CommandError("ERR Library not found")


@command(
    "KILL", container="function", arity=2, flags=Flag.NOSCRIPT | Flag.ALLOW_BUSY,
    group=Group.SCRIPTING, since="7.0.0", summary="Ends the running function.",
    complexity="O(1)", categories=["@scripting"],
    tips=["request_policy:all_shards", "response_policy:one_succeeded"],
)  # fmt: skip
def function_kill(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION KILL: no function can be running, only a script."""
    if context.server.scripts.is_running:
        raise CommandError(BUSY)
    raise CommandError(NOTHING_RUNS)


@command(
    "LOAD", container="function", arity=-3, flags=ADD, group=Group.SCRIPTING, since="7.0.0",
    summary="Creates a library.", complexity="O(1) (considering compilation time is redundant)",
    categories=["@scripting"], tips=ON_ALL,
    arguments=[
        Argument("replace", "pure-token", "REPLACE", optional=True), Argument("function-code"),
    ],
)  # fmt: skip
def function_load(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION LOAD [REPLACE] function-code: not supported."""
    raise CommandError(NOT_SUPPORTED)


@command(
    "RESTORE", container="function", arity=-3, flags=ADD, group=Group.SCRIPTING, since="7.0.0",
    summary="Creates the libraries of a payload.",
    complexity="O(N) where N is the number of functions on the payload",
    categories=["@scripting"], tips=ON_ALL,
    arguments=[Argument("serialized-value"), POLICY],
)  # fmt: skip
def function_restore(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE]: only a payload without libraries."""
    if len(arguments) > 4:
        refuse_call("FUNCTION", arguments)
    if len(arguments) == 4 and arguments[3].upper() not in (b"FLUSH", b"APPEND", b"REPLACE"):
        raise CommandError(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
        )
    if arguments[2] != NO_LIBRARIES:
        raise CommandError(NOT_SUPPORTED)
    return OK


@command(
    "HELP", container="function", arity=2, flags=Flag.LOADING | Flag.STALE,
    group=Group.SCRIPTING, since="7.0.0", summary="Lists the subcommands.", complexity="O(1)",
    categories=["@scripting"],
)  # fmt: skip
def function_help(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION HELP."""
    return help_reply("FUNCTION", HELP)
