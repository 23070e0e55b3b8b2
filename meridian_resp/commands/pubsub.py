"""Publish and subscribe: SUBSCRIBE and its relatives, PUBLISH, SPUBLISH, PUBSUB."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.glob import matcher
from meridian_resp.protocol.replies import Reply, array, bulk, bulks, integer
from meridian_resp.session.cluster_port import is_outside
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.session.replies import PushedMessage

if TYPE_CHECKING:
    from collections.abc import Sequence

    from meridian_resp.session.context import Context
    from meridian_resp.session.pubsub import Topics

SUBSCRIBING: Final = Flag.PUBSUB | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE
ASKING: Final = Flag.PUBSUB | Flag.LOADING | Flag.STALE
PUBLISHING: Final = ASKING | Flag.FAST | Flag.MAY_REPLICATE
#: Key specifications of shard channels, which have slots like keys.
SHARD_CHANNEL: Final = Keys(("not_key",))
SHARD_CHANNELS: Final = Keys(("not_key",), last=-1)
CHANNEL: Final = Argument("channel")
MESSAGE: Final = Argument("message")
PATTERN: Final = Argument("pattern", "pattern", optional=True)
EACH: Final = "O(N) where N is the number of channels."
PATTERNS_TOO: Final = "O(N+M) where N is the number of subscribers and M the number of patterns."
_OUTSIDE: Final = (
    "CLUSTERDOWN This node is not a member of a cluster, so it exchanges no messages with other "
    "nodes. Connect to a member"
)

HELP: Final = (
    ("CHANNELS [<pattern>]", "Channels that have subscribers (default: all of them)."),
    ("NUMPAT", "Number of different patterns that have subscribers."),
    ("NUMSUB [<channel> ...]", "Number of subscribers of each channel, without patterns."),
    ("SHARDCHANNELS [<pattern>]", "Shard channels that have subscribers (default: all of them)."),
    ("SHARDNUMSUB [<shardchannel> ...]", "Number of subscribers of each shard channel."),
)


@command(
    "SUBSCRIBE", arity=-2, flags=SUBSCRIBING, group=Group.PUBSUB, since="2.0.0",
    summary="Sends the client the messages of these channels from now on.", complexity=EACH,
    arguments=[Argument("channel", multiple=True)],
)  # fmt: skip
def subscribe(context: Context, arguments: list[bytes]) -> Reply:
    """SUBSCRIBE channel [channel ...]: a confirmation for each."""
    return _subscribe(context, context.server.pubsub.channels, arguments)


@command(
    "PSUBSCRIBE", arity=-2, flags=SUBSCRIBING, group=Group.PUBSUB, since="2.0.0",
    summary="Sends the client the messages of all channels that match these patterns.",
    complexity="O(N) where N is the number of patterns.",
    arguments=[
        Argument(
            "pattern", "block", multiple=True, arguments=(Argument("pattern", "pattern"),)
        ),
    ],
)  # fmt: skip
def psubscribe(context: Context, arguments: list[bytes]) -> Reply:
    """PSUBSCRIBE pattern [pattern ...]: a confirmation for each."""
    return _subscribe(context, context.server.pubsub.patterns, arguments)


@command(
    "SSUBSCRIBE", arity=-2, flags=SUBSCRIBING, group=Group.PUBSUB, since="7.0.0",
    summary="Sends the client the messages of these shard channels from now on.",
    complexity=EACH, keys=[SHARD_CHANNELS], arguments=[Argument("shardchannel", multiple=True)],
)  # fmt: skip
def ssubscribe(context: Context, arguments: list[bytes]) -> Reply:
    """SSUBSCRIBE shardchannel [shardchannel ...]: a confirmation for each."""
    return _subscribe(context, context.server.pubsub.shard_channels, arguments)


def _subscribe(context: Context, topics: Topics, arguments: list[bytes]) -> Reply:
    _check_membership(context)
    session = context.session
    confirmations = [topics.add(session, topic) for topic in arguments[1:]]
    return _confirm(context, confirmations)


@command(
    "UNSUBSCRIBE", arity=-1, flags=SUBSCRIBING, group=Group.PUBSUB, since="2.0.0",
    summary="Unsubscribes from the given channels, or from all.", complexity=EACH,
    arguments=[Argument("channel", optional=True, multiple=True)],
)  # fmt: skip
def unsubscribe(context: Context, arguments: list[bytes]) -> Reply:
    """UNSUBSCRIBE [channel ...]: a confirmation for each, at least one."""
    return _unsubscribe(context, context.server.pubsub.channels, arguments)


@command(
    "PUNSUBSCRIBE", arity=-1, flags=SUBSCRIBING, group=Group.PUBSUB, since="2.0.0",
    summary="Unsubscribes from the given patterns, or from all.",
    complexity="O(N) where N is the number of patterns.",
    arguments=[Argument("pattern", "pattern", optional=True, multiple=True)],
)  # fmt: skip
def punsubscribe(context: Context, arguments: list[bytes]) -> Reply:
    """PUNSUBSCRIBE [pattern ...]: a confirmation for each, at least one."""
    return _unsubscribe(context, context.server.pubsub.patterns, arguments)


@command(
    "SUNSUBSCRIBE", arity=-1, flags=SUBSCRIBING, group=Group.PUBSUB, since="7.0.0",
    summary="Unsubscribes from the given shard channels, or from all.", complexity=EACH,
    keys=[SHARD_CHANNELS], arguments=[Argument("shardchannel", optional=True, multiple=True)],
)  # fmt: skip
def sunsubscribe(context: Context, arguments: list[bytes]) -> Reply:
    """SUNSUBSCRIBE [shardchannel ...]: a confirmation for each, at least one."""
    return _unsubscribe(context, context.server.pubsub.shard_channels, arguments)


def _unsubscribe(context: Context, topics: Topics, arguments: list[bytes]) -> Reply:
    session = context.session
    wanted: Sequence[bytes | None] = arguments[1:] or list(topics.of(session)) or [None]
    confirmations = [topics.remove(session, topic) for topic in wanted]
    return _confirm(context, confirmations)


def _confirm(context: Context, confirmations: list[bytes]) -> Reply:
    if context.server.is_in_transaction:  # an error for EXEC would replace the confirmations
        context.note_connection_change()
    context.server.change_state(context.session)
    return PushedMessage(b"".join(confirmations))


@command(
    "PUBLISH", arity=3, flags=PUBLISHING, group=Group.PUBSUB, since="2.0.0",
    summary="Sends a message to the subscribers of a channel.", complexity=PATTERNS_TOO,
    arguments=[CHANNEL, MESSAGE],
)  # fmt: skip
def publish(context: Context, arguments: list[bytes]) -> Reply:
    """PUBLISH channel message: how many messages were sent."""
    return _publish(context, arguments, is_for_shard=False)


@command(
    "SPUBLISH", arity=3, flags=PUBLISHING, group=Group.PUBSUB, since="7.0.0",
    summary="Sends a message to the subscribers of a shard channel.",
    complexity="O(N) where N is the number of subscribers.", keys=[SHARD_CHANNEL],
    arguments=[Argument("shardchannel"), MESSAGE],
)  # fmt: skip
def spublish(context: Context, arguments: list[bytes]) -> Reply:
    """SPUBLISH shardchannel message: how many messages were sent."""
    return _publish(context, arguments, is_for_shard=True)


def _publish(context: Context, arguments: list[bytes], *, is_for_shard: bool) -> Reply:
    _check_membership(context)
    server, (_, channel, message) = context.server, arguments
    awaits_commit = server.is_in_transaction or bool(context.session.needs)
    needs = (context.script_client or context.session).needs if server.is_in_transaction else ()
    count = server.pubsub.publish(
        channel, message, is_for_shard=is_for_shard, awaits_commit=awaits_commit, needs=needs
    )
    return integer(count)


def _check_membership(context: Context) -> None:
    port = context.server.cluster
    if port is not None and is_outside(port, context.settings.seeds):
        raise CommandError(_OUTSIDE)


@command(
    "PUBSUB", arity=-2, group=Group.PUBSUB, since="2.8.0",
    summary="Container for commands that show subscriptions.", complexity="That of the subcommand",
)  # fmt: skip
def pubsub(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB without one of its subcommands."""
    refuse_subcommand("PUBSUB", arguments)


@command(
    "CHANNELS", container="pubsub", arity=-2, flags=ASKING, group=Group.PUBSUB, since="2.8.0",
    summary="Lists the channels that have subscribers.",
    complexity="O(N) where N is the number of channels.", arguments=[PATTERN],
)  # fmt: skip
def pubsub_channels(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB CHANNELS [pattern]."""
    return _topics(context.server.pubsub.channels, arguments)


@command(
    "SHARDCHANNELS", container="pubsub", arity=-2, flags=ASKING, group=Group.PUBSUB,
    since="7.0.0", summary="Lists the shard channels that have subscribers.",
    complexity="O(N) where N is the number of shard channels.", arguments=[PATTERN],
)  # fmt: skip
def pubsub_shardchannels(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB SHARDCHANNELS [pattern]."""
    return _topics(context.server.pubsub.shard_channels, arguments)


def _topics(topics: Topics, arguments: list[bytes]) -> Reply:
    if len(arguments) > 3:
        refuse_call("PUBSUB", arguments)
    if len(arguments) == 2:
        return bulks(topics.subscribers)
    return bulks(filter(matcher(arguments[2]), topics.subscribers))


@command(
    "NUMSUB", container="pubsub", arity=-2, flags=ASKING, group=Group.PUBSUB, since="2.8.0",
    summary="Counts the subscribers of channels. Pattern subscriptions do not count.",
    complexity=EACH,
    arguments=[Argument("channel", optional=True, multiple=True)],
)  # fmt: skip
def pubsub_numsub(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB NUMSUB [channel ...]."""
    return _counts(context.server.pubsub.channels, arguments)


@command(
    "SHARDNUMSUB", container="pubsub", arity=-2, flags=ASKING, group=Group.PUBSUB,
    since="7.0.0", summary="Counts the subscribers of shard channels.", complexity=EACH,
    arguments=[Argument("shardchannel", optional=True, multiple=True)],
)  # fmt: skip
def pubsub_shardnumsub(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB SHARDNUMSUB [shardchannel ...]."""
    return _counts(context.server.pubsub.shard_channels, arguments)


def _counts(topics: Topics, arguments: list[bytes]) -> Reply:
    subscribers = topics.subscribers
    counted = [(topic, len(subscribers.get(topic, ()))) for topic in arguments[2:]]
    return array([part for topic, count in counted for part in (bulk(topic), integer(count))])


@command(
    "NUMPAT", container="pubsub", arity=2, flags=ASKING, group=Group.PUBSUB, since="2.8.0",
    summary="Counts the different patterns that have subscribers.", complexity="O(1)",
)  # fmt: skip
def pubsub_numpat(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB NUMPAT."""
    return integer(len(context.server.pubsub.patterns.subscribers))


@command(
    "HELP", container="pubsub", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.PUBSUB,
    since="6.2.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def pubsub_help(context: Context, arguments: list[bytes]) -> Reply:
    """PUBSUB HELP."""
    return help_reply("PUBSUB", HELP)
