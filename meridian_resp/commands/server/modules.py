"""MODULE. Libraries look for JSON and search in its list before they use them."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.protocol.replies import EMPTY_ARRAY, Array, Map, Reply, integer, text
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: The modules of Redis Stack 7.4 whose commands are built in, with their versions there. A higher
#: number would make libraries use what Meridian lacks.
BUILT_IN: Final = {"search": 21000, "ReJSON": 20800}


@command(
    "MODULE", arity=-2, group=Group.SERVER, since="4.0.0",
    summary="Container for commands about modules.", complexity="That of the subcommand",
)  # fmt: skip
def module(context: Context, arguments: list[bytes]) -> Reply:
    refuse_subcommand("MODULE", arguments)


@command(
    "LIST", container="module", arity=2, flags=Flag.ADMIN | Flag.NOSCRIPT, group=Group.SERVER,
    since="4.0.0", summary="The modules of Redis whose commands are built in.", complexity="O(1)",
    tips=["nondeterministic_output_order"],
)  # fmt: skip
def module_list(context: Context, arguments: list[bytes]) -> Reply:
    return Array([
        Map([
            (text("name"), text(name)), (text("ver"), integer(version)),
            (text("path"), text("built-in")), (text("args"), EMPTY_ARRAY),
        ])
        for name, version in BUILT_IN.items()
    ])  # fmt: skip


@command(
    "HELP", container="module", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.SERVER,
    since="5.0.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def module_help(context: Context, arguments: list[bytes]) -> Reply:
    return help_reply("MODULE", (("LIST", "The built-in modules. No others can be loaded."),))
