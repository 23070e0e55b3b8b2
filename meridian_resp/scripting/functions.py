"""FUNCTION and its subcommands."""

from typing import TYPE_CHECKING, Final

from cluster.metadata.libraries import CODE_BYTES_MAX
from meridian_resp.commands.arguments import shown
from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.glob import matcher
from meridian_resp.keyspace.jobs import finish
from meridian_resp.protocol.replies import OK, Reply
from meridian_resp.scripting.catalog import TOO_LARGE
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.transfer.payloads import PayloadReader

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome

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
    ("LOAD [REPLACE] <code>", "Create a library."),
    (
        "RESTORE <payload> [FLUSH|APPEND|REPLACE]",
        "Create libraries from a payload of FUNCTION DUMP.",
    ),
    ("STATS", "Return the running function and the number of libraries."),
)


@command(
    "FUNCTION", arity=-2, group=Group.SCRIPTING, since="7.0.0",
    summary="Container for commands about functions.", complexity="That of the subcommand",
)  # fmt: skip
def function(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION without a valid subcommand."""
    refuse_subcommand("FUNCTION", arguments)


@command(
    "FLUSH", container="function", arity=-2, flags=CHANGE, group=Group.SCRIPTING, since="7.0.0",
    summary="Deletes all libraries.", complexity="O(N) for N functions",
    categories=["@scripting"], tips=ON_ALL, arguments=[MODE],
)  # fmt: skip
def function_flush(context: Context, arguments: list[bytes]) -> Outcome:
    """FUNCTION FLUSH [ASYNC|SYNC]."""
    if len(arguments) > 3:
        refuse_call("FUNCTION", arguments)
    if len(arguments) == 3 and arguments[2].upper() not in (b"ASYNC", b"SYNC"):
        raise CommandError("ERR FUNCTION FLUSH only supports SYNC|ASYNC option")
    return context.server.functions.restore([], b"FLUSH")


@command(
    "LIST", container="function", arity=-2, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="7.0.0", summary="Describes the libraries.",
    complexity="O(N) for N functions", categories=["@scripting"],
    tips=["nondeterministic_output_order"],
    arguments=[
        Argument("library-name-pattern", "string", "LIBRARYNAME", optional=True),
        Argument("withcode", "pure-token", "WITHCODE", optional=True),
    ],
)  # fmt: skip
def function_list(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION LIST [LIBRARYNAME pattern] [WITHCODE]."""
    given, matches = set(), None
    rest = iter(arguments[2:])
    for argument in rest:
        word = argument.upper()
        if word in given or word not in (b"LIBRARYNAME", b"WITHCODE"):
            raise CommandError(f"ERR Unknown argument {shown(argument)}")
        given.add(word)
        if word == b"LIBRARYNAME":
            pattern = next(rest, None)
            if pattern is None:
                raise CommandError("ERR library name argument was not given")
            matches = matcher(pattern.lower())
    return context.server.functions.describe(matches, with_code=b"WITHCODE" in given)


@command(
    "DUMP", container="function", arity=2, flags=Flag.NOSCRIPT, group=Group.SCRIPTING,
    since="7.0.0", summary="Returns all libraries as a payload for FUNCTION RESTORE.",
    complexity="O(N) for N functions", categories=["@scripting"],
)  # fmt: skip
def function_dump(context: Context, arguments: list[bytes]) -> Outcome:
    """FUNCTION DUMP."""
    return context.server.functions.dump()


@command(
    "STATS", container="function", arity=2, flags=Flag.NOSCRIPT | Flag.ALLOW_BUSY,
    group=Group.SCRIPTING, since="7.0.0",
    summary="Returns the running function and the number of libraries.",
    complexity="O(1)", categories=["@scripting"],
    tips=["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
)  # fmt: skip
def function_stats(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION STATS."""
    return context.server.functions.statistics()


@command(
    "DELETE", container="function", arity=3, flags=CHANGE, group=Group.SCRIPTING, since="7.0.0",
    summary="Deletes a library.", complexity="O(1)", categories=["@scripting"], tips=ON_ALL,
    arguments=[Argument("library-name")],
)  # fmt: skip
def function_delete(context: Context, arguments: list[bytes]) -> Outcome:
    """FUNCTION DELETE library-name."""
    return context.server.functions.delete(arguments[2].decode("latin-1"))


@command(
    "KILL", container="function", arity=2, flags=Flag.NOSCRIPT | Flag.ALLOW_BUSY,
    group=Group.SCRIPTING, since="7.0.0", summary="Ends the running function.",
    complexity="O(1)", categories=["@scripting"],
    tips=["request_policy:all_shards", "response_policy:one_succeeded"],
)  # fmt: skip
def function_kill(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION KILL."""
    context.server.scripts.kill(is_function=True)
    return OK


@command(
    "LOAD", container="function", arity=-3, flags=ADD, group=Group.SCRIPTING, since="7.0.0",
    summary="Creates a library.", complexity="O(N) for N bytes of code",
    categories=["@scripting"], tips=ON_ALL,
    arguments=[
        Argument("replace", "pure-token", "REPLACE", optional=True), Argument("function-code"),
    ],
)  # fmt: skip
def function_load(context: Context, arguments: list[bytes]) -> Outcome:
    """FUNCTION LOAD [REPLACE] function-code."""
    options = arguments[2:-1]
    for option in options:
        if option.upper() != b"REPLACE":
            raise CommandError(f"ERR Unknown option given: {shown(option)}")
    return context.server.functions.load(arguments[-1], may_replace=bool(options))


@command(
    "RESTORE", container="function", arity=-3, flags=ADD, group=Group.SCRIPTING, since="7.0.0",
    summary="Creates libraries from a payload of FUNCTION DUMP.",
    complexity="O(N) for N bytes of code",
    categories=["@scripting"], tips=ON_ALL,
    arguments=[Argument("serialized-value"), POLICY],
)  # fmt: skip
def function_restore(context: Context, arguments: list[bytes]) -> Outcome:
    """FUNCTION RESTORE payload [FLUSH|APPEND|REPLACE]."""
    if len(arguments) > 4:
        refuse_call("FUNCTION", arguments)
    policy = arguments[3].upper() if len(arguments) == 4 else b"APPEND"
    if policy not in (b"FLUSH", b"APPEND", b"REPLACE"):
        raise CommandError(
            "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE."
        )
    codes = finish(PayloadReader(arguments[2], CODE_BYTES_MAX, TOO_LARGE).read_libraries())
    return context.server.functions.restore(codes, policy)


@command(
    "HELP", container="function", arity=2, flags=Flag.LOADING | Flag.STALE,
    group=Group.SCRIPTING, since="7.0.0", summary="Lists the subcommands.", complexity="O(1)",
    categories=["@scripting"],
)  # fmt: skip
def function_help(context: Context, arguments: list[bytes]) -> Reply:
    """FUNCTION HELP."""
    return help_reply("FUNCTION", HELP)
