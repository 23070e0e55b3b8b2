"""CONFIG: reading and changing the settings while the server runs."""

import logging
from typing import TYPE_CHECKING

from meridian_resp.commands.declarations import ON_ALL_NODES
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.config.errors import ChangeError, RewriteError
from meridian_resp.config.loading import reserve_warning
from meridian_resp.config.rewrite import rewrite
from meridian_resp.config.settings import SHOWN_NAMES
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.glob import matcher
from meridian_resp.protocol.replies import OK, Map, Reply, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.replies import LastingReply

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

logger = logging.getLogger(__name__)

_WILDCARDS = frozenset(b"*?[")

ADMINISTRATION = Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE

HELP = (
    ("GET <pattern>", "Names and values of the parameters that match a pattern."),
    ("SET <directive> <value>", "Give a parameter another value."),
    ("RESETSTAT", "Set the statistics that INFO reports to zero."),
    ("REWRITE", "Write the current settings to the configuration file."),
)


@command(
    "CONFIG", arity=-2, group=Group.SERVER, since="2.0.0",
    summary="Container for commands about the server's settings.",
    complexity="That of the subcommand",
)  # fmt: skip
def config(context: Context, arguments: list[bytes]) -> Reply:
    """CONFIG without one of its subcommands."""
    refuse_subcommand("CONFIG", arguments)


@command(
    "GET", container="config", arity=-3, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.0.0", summary="Values of parameters.",
    complexity="O(N) for N parameters",
    history=[("7.0.0", "Several patterns in one call.")],
    arguments=[
        Argument("parameter", "block", multiple=True, arguments=(Argument("parameter"),)),
    ],
)  # fmt: skip
def config_get(context: Context, arguments: list[bytes]) -> Reply:
    """CONFIG GET pattern [pattern ...]."""
    found: dict[bytes, bytes] = {}
    for pattern in arguments[2:]:
        is_name = _WILDCARDS.isdisjoint(pattern)
        for name in [pattern] if is_name else filter(matcher(pattern.lower()), SHOWN_NAMES):
            value = context.settings.shown(name)
            if context.session.is_direct and name.lower() == b"cluster-redirects":
                value = b"yes"
            if value is not None:
                found[name] = value
    return Map([(bulk(name), bulk(value)) for name, value in found.items()])


@command(
    "SET", container="config", arity=-4, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.0.0", summary="Changes parameters. If one is refused, none changes.",
    complexity="O(N) for N parameters",
    history=[("7.0.0", "Several parameters in one call.")],
    tips=ON_ALL_NODES,
    arguments=[
        Argument("parameter_value", "block", multiple=True, arguments=(
            Argument("parameter"), Argument("value"),
        )),
    ],
)  # fmt: skip
def config_set(context: Context, arguments: list[bytes]) -> Reply:
    """CONFIG SET parameter value [parameter value ...]."""
    if len(arguments) % 2:
        raise CommandError(SYNTAX)
    reserve_mb = context.settings.disk_reserve_mb
    try:
        context.settings.change(list(zip(arguments[2::2], arguments[3::2], strict=True)))
    except ChangeError as refusal:
        raise CommandError(refusal.text) from None
    # Not in a hook: a later hook may refuse the change, and dropped entries cannot be restored.
    context.server.slow_log.resize(context.settings.slowlog_max_len)
    is_changed = context.settings.disk_reserve_mb != reserve_mb
    if is_changed and (warning := reserve_warning(context.settings)):
        logger.warning("%s", warning)
    return LastingReply(OK)


@command(
    "REWRITE", container="config", arity=2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.8.0", summary="Writes the current settings to the configuration file.",
    complexity="O(1)", tips=ON_ALL_NODES,
)  # fmt: skip
def config_rewrite(context: Context, arguments: list[bytes]) -> Reply:
    """CONFIG REWRITE."""
    try:
        rewrite(context.settings.as_configured())
    except RewriteError as refusal:
        raise CommandError(refusal.text) from None
    return LastingReply(OK)


@command(
    "RESETSTAT", container="config", arity=2, flags=ADMINISTRATION, group=Group.SERVER,
    since="2.0.0", summary="Sets the statistics that INFO reports to zero.", complexity="O(1)",
    tips=ON_ALL_NODES,
)  # fmt: skip
def config_resetstat(context: Context, arguments: list[bytes]) -> Reply:
    """CONFIG RESETSTAT."""
    context.server.reset_statistics()
    return OK


@command(
    "HELP", container="config", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.SERVER,
    since="5.0.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def config_help(context: Context, arguments: list[bytes]) -> Reply:
    """CONFIG HELP."""
    return help_reply("CONFIG", HELP)
