"""XINFO, which describes a stream, its groups and their consumers."""

from collections.abc import Iterable, Mapping
from itertools import islice
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import KEY
from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.commands.reading import read_elements
from meridian_resp.errors import NO_SUCH_KEY, CommandError
from meridian_resp.protocol.replies import ZERO, Array, Map, Reply, array, bulk, integer, text
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max
from meridian_resp.types.streams.adding import VARYING
from meridian_resp.types.streams.consumer_groups import GROUP, named_group
from meridian_resp.types.streams.ids import id_reply, item_id_reply
from meridian_resp.types.streams.reading import COUNT, entry_reply
from meridian_resp.types.streams.value import (
    UNKNOWN,
    Consumer,
    ConsumerGroup,
    Stream,
    delivery_of,
)

if TYPE_CHECKING:
    from meridian_resp.session.context import Context


SUBJECT: Final = Keys(("RO", "access"), first=2)
HELP: Final = (
    ("CONSUMERS <key> <group>", "List the consumers of a group."),
    ("GROUPS <key>", "List the consumer groups of a stream."),
    (
        "STREAM <key> [FULL [COUNT <count>]]",
        "Describe a stream. FULL adds its groups, and <count> entries of each list (default 10).",
    ),
)
_LISTED_DEFAULT: Final = 10


def _stream(context: Context, arguments: list[bytes]) -> Stream:
    stream = read_elements(context, arguments[2], Stream)
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    return stream


def _map(fields: Mapping[str, Reply]) -> Reply:
    return Map([(text(name), value) for name, value in fields.items()])


def _by_name[Named: (Consumer, ConsumerGroup)](items: Mapping[bytes, Named]) -> Iterable[Named]:
    return sorted(items.values(), key=attrgetter("name"))


def _progress(stream: Stream, group: ConsumerGroup) -> dict[str, Reply]:
    lag = stream.lag_of(group)
    return {
        "last-delivered-id": id_reply(group.last_id),
        "entries-read": None if group.entries_read == UNKNOWN else integer(group.entries_read),
        "lag": None if lag is None else integer(lag),
    }


@command(
    "XINFO", arity=-2, group=Group.STREAM, since="5.0.0",
    summary="A container for commands that describe streams.",
    complexity="Depends on the subcommand.",
)  # fmt: skip
def xinfo(context: Context, arguments: list[bytes]) -> Reply:
    """Refuses an unknown subcommand of XINFO."""
    refuse_subcommand("XINFO", arguments)


@command(
    "HELP", container="xinfo", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.STREAM,
    since="5.0.0", summary="Describes the subcommands of XINFO.", complexity="O(1)",
    categories=["@stream"],
)  # fmt: skip
def xinfo_help(context: Context, arguments: list[bytes]) -> Reply:
    """XINFO HELP."""
    return help_reply("XINFO", HELP)


@command(
    "CONSUMERS", container="xinfo", arity=4, flags=Flag.READONLY, group=Group.STREAM,
    since="5.0.0", summary="Lists the consumers of a group.",
    complexity="O(N log N) for N consumers.",
    keys=[SUBJECT], categories=["@stream"], arguments=[KEY, GROUP], tips=VARYING,
)  # fmt: skip
def xinfo_consumers(context: Context, arguments: list[bytes]) -> Reply:
    """XINFO CONSUMERS key group."""

    def describe(consumer: Consumer) -> Reply:
        pending, idle_ms = len(consumer.pending), max(context.now_ms - consumer.seen_ms, 0)
        return _map(
            {"name": bulk(consumer.name), "pending": integer(pending), "idle": integer(idle_ms)}
        )

    group = named_group(_stream(context, arguments), arguments)
    return Array([*map(describe, _by_name(group.consumers))])


@command(
    "GROUPS", container="xinfo", arity=3, flags=Flag.READONLY, group=Group.STREAM, since="5.0.0",
    summary="Lists the consumer groups of a stream.", complexity="O(N log N) for N groups.",
    keys=[SUBJECT], categories=["@stream"], arguments=[KEY],
    history=[("7.0.0", "First version with the fields `entries-read` and `lag`.")],
)  # fmt: skip
def xinfo_groups(context: Context, arguments: list[bytes]) -> Reply:
    """XINFO GROUPS key."""

    def describe(group: ConsumerGroup) -> Reply:
        sizes = {
            "consumers": integer(len(group.consumers)),
            "pending": integer(len(group.pending)),
        }
        return _map({"name": bulk(group.name), **sizes, **_progress(stream, group)})

    stream = _stream(context, arguments)
    return Array([*map(describe, _by_name(stream.groups))])


@command(
    "STREAM", container="xinfo", arity=-3, flags=Flag.READONLY, group=Group.STREAM, since="5.0.0",
    summary="Describes a stream.", complexity="O(1); with FULL, O(N) for N items in the reply.",
    keys=[SUBJECT], categories=["@stream"],
    arguments=[KEY, Argument("full", "block", "FULL", optional=True, arguments=(COUNT,))],
    history=[
        ("6.0.0", "First version with `FULL`."),
        ("7.0.0", "First version with the counters of the stream and the lag of groups."),
    ],
)  # fmt: skip
def xinfo_stream(context: Context, arguments: list[bytes]) -> Reply:
    """XINFO STREAM key [FULL [COUNT count]]."""
    stream = _stream(context, arguments)
    entries = stream.entries
    fields: dict[str, Reply] = {
        "length": integer(len(entries)),
        # Meridian has no radix tree, but clients expect these fields.
        "radix-tree-keys": ZERO,
        "radix-tree-nodes": ZERO,
        "last-generated-id": id_reply(stream.last_id),
        "max-deleted-entry-id": id_reply(stream.deleted_id),
        "entries-added": integer(stream.entries_added),
        "recorded-first-entry-id": id_reply(entries.first_id),
    }
    if len(arguments) == 3:
        fields["groups"] = integer(len(stream.groups))
        for name, entry_id in (("first-entry", entries.first_id), ("last-entry", entries.last_id)):
            item = entries.get(entry_id)
            fields[name] = None if item is None else entry_reply(item)
        return _map(fields)
    limit = _listed_count(arguments)
    check_reply_size(_repeated_name_bytes(stream, limit), reply_bytes_max(context))
    fields["entries"] = array(map(entry_reply, stream.between(0, limit=limit or 0)[1]))
    fields["groups"] = Array([_whole_group(stream, one, limit) for one in _by_name(stream.groups)])
    return _map(fields)


def _listed_count(arguments: list[bytes]) -> int | None:
    """Parses `FULL [COUNT count]`; returns None for all items."""
    words = [*map(bytes.upper, arguments[3:])]
    if words == [b"FULL"]:
        return _LISTED_DEFAULT
    if words[:-1] != [b"FULL", b"COUNT"]:
        refuse_call("XINFO", arguments)
    count = integer_argument(arguments[-1])
    return _LISTED_DEFAULT if count < 0 else count or None


def _repeated_name_bytes(stream: Stream, limit: int | None) -> int:
    """Each listed pending entry of a group has the name of its consumer."""
    return sum(
        len(group.consumers[delivery_of(item)[0]].name)
        for group in stream.groups.values()
        for item in islice(group.pending, limit)
    )


def _whole_group(stream: Stream, group: ConsumerGroup, limit: int | None) -> Reply:
    def pending(owner: Consumer | ConsumerGroup) -> dict[str, Reply]:
        replies = []
        for item in islice(owner.pending, limit):
            tag, at_ms, count = delivery_of(item)
            name = [bulk(group.consumers[tag].name)] if owner is group else []
            replies.append(array([item_id_reply(item), *name, integer(at_ms), integer(count)]))
        return {"pel-count": integer(len(owner.pending)), "pending": array(replies)}

    consumers = [
        _map({"name": bulk(one.name), "seen-time": integer(one.seen_ms), **pending(one)})
        for one in _by_name(group.consumers)
    ]
    fields = {"name": bulk(group.name), **_progress(stream, group), **pending(group)}
    return _map({**fields, "consumers": Array(consumers)})
