"""FT.CONFIG, the older form of CONFIG for the options of search."""

from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.config.errors import ChangeError
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import OK, Array, Map, Reply, bulk
from meridian_resp.search.arguments import shown, unsupported
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.replies import LastingReply

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: The names that CONFIG has for them.
_SETTINGS: Final = {b"DEFAULT_DIALECT": b"search-default-dialect", b"TIMEOUT": b"search-timeout"}
#: What Meridian always does, in the terms of RediSearch.
_FIXED: Final = {
    b"CURSOR_MAX_IDLE": b"300000", b"MAXAGGREGATERESULTS": b"unlimited",
    b"MAXSEARCHRESULTS": b"unlimited", b"MINPREFIX": b"1", b"ON_TIMEOUT": b"fail",
}  # fmt: skip
_HELP: Final = (
    ("GET <option>", "The value of an option, or with * of all options."),
    ("SET <option> <value>", "Give an option another value."),
)
_command: Final = partial(
    command, group=Group.SEARCH, since="8.0.0", categories=["@search"], complexity="O(1)"
)
_ADMINISTRATION: Final = Flag.ADMIN | Flag.NOSCRIPT


@_command("FT.CONFIG", arity=-2, summary="Container for commands about the options of search.")
def config(context: Context, arguments: list[bytes]) -> Reply:
    refuse_subcommand("FT.CONFIG", arguments)


@_command(
    "GET", container="ft.config", arity=3, flags=_ADMINISTRATION,
    summary="Returns options of search.", arguments=[Argument("option")],
)  # fmt: skip
def config_get(context: Context, arguments: list[bytes]) -> Reply:
    values = {name: context.settings.shown(own) or b"" for name, own in _SETTINGS.items()} | _FIXED
    pairs: list[tuple[Reply, Reply]] = [
        (bulk(name), bulk(value))
        for name, value in values.items()
        if arguments[2].upper() in (name, b"*")
    ]
    return Map(pairs) if context.session.protocol >= 3 else Array([*map(Array, pairs)])


@_command(
    "SET", container="ft.config", arity=4, flags=_ADMINISTRATION, categories=[],
    summary="Changes an option of search.", arguments=[Argument("option"), Argument("value")],
)  # fmt: skip
def config_set(context: Context, arguments: list[bytes]) -> Reply:
    """It affects all users. So it is not in `@search`, although it is in Redis."""
    name, value = arguments[2].upper(), arguments[3]
    if name in _SETTINGS:
        try:
            context.settings.change([(_SETTINGS[name], value)])
        except ChangeError as refusal:
            raise CommandError(refusal.text) from None
    elif name not in _FIXED:
        raise unsupported(f"The option {shown(name)} of FT.CONFIG")
    elif _FIXED[name] != (b"unlimited" if value == b"-1" else value.lower()):
        raise unsupported(f"A {shown(name)} other than {shown(_FIXED[name])}")
    return LastingReply(OK)


@_command("HELP", container="ft.config", arity=2, summary="Lists the subcommands.")
def config_help(context: Context, arguments: list[bytes]) -> Reply:
    return help_reply("FT.CONFIG", _HELP)
