"""SLOWLOG: the log of slow commands."""

from typing import TYPE_CHECKING

from meridian_resp.commands.arguments import bounded_integer_argument
from meridian_resp.commands.declarations import ON_ALL_NODES
from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import OK, Reply, array, bulk, bulks, integer, text
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

ADMINISTRATION = Flag.ADMIN | Flag.LOADING | Flag.STALE
#: Default number of entries that GET returns.
USUAL_COUNT = 10

HELP = (
    (
        "GET [<count>]",
        "The newest <count> entries (10 if omitted, all with -1). Each entry has:\nid, Unix"
        " time, duration in microseconds, arguments, client address, client name",
    ),
    ("LEN", "Number of entries in the slow log."),
    ("RESET", "Empty the slow log."),
)


@command(
    "SLOWLOG", arity=-2, group=Group.SERVER, since="2.2.12",
    summary="Container for commands about the slow log.", complexity="That of the subcommand",
)  # fmt: skip
def slowlog(context: Context, arguments: list[bytes]) -> Reply:
    """SLOWLOG without one of its subcommands."""
    refuse_subcommand("SLOWLOG", arguments)


@command(
    "GET", container="slowlog", arity=-2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.2.12", summary="The newest slow commands.",
    complexity="O(N) for N entries in the reply",
    tips=["request_policy:all_nodes", "nondeterministic_output"],
    history=[("4.0.0", "Entries include the client's address and name.")],
    arguments=[Argument("count", "integer", optional=True)],
)  # fmt: skip
def slowlog_get(context: Context, arguments: list[bytes]) -> Reply:
    """SLOWLOG GET [count]."""
    if len(arguments) > 3:
        refuse_call("SLOWLOG", arguments)
    count = USUAL_COUNT
    if len(arguments) == 3:
        refusal = "ERR count should be greater than or equal to -1"
        count = bounded_integer_argument(arguments[2], -1, INT64_MAX, refusal)
    return array([
        array([
            integer(entry.identifier),
            integer(entry.at_s),
            integer(entry.duration_usec),
            bulks(entry.arguments),
            text(entry.address),
            bulk(entry.client_name),
        ])
        for entry in context.server.slow_log.newest(count)
    ])  # fmt: skip


@command(
    "LEN", container="slowlog", arity=2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.2.12", summary="Number of entries in the slow log.", complexity="O(1)",
    tips=["request_policy:all_nodes", "response_policy:agg_sum", "nondeterministic_output"],
)  # fmt: skip
def slowlog_len(context: Context, arguments: list[bytes]) -> Reply:
    """SLOWLOG LEN."""
    return integer(len(context.server.slow_log))


@command(
    "RESET", container="slowlog", arity=2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.2.12", summary="Empties the slow log.",
    complexity="O(N) for N entries",
    tips=ON_ALL_NODES,
)  # fmt: skip
def slowlog_reset(context: Context, arguments: list[bytes]) -> Reply:
    """SLOWLOG RESET."""
    context.server.slow_log.clear()
    return OK


@command(
    "HELP", container="slowlog", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.SERVER,
    since="6.2.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def slowlog_help(context: Context, arguments: list[bytes]) -> Reply:
    """SLOWLOG HELP."""
    return help_reply("SLOWLOG", HELP)
