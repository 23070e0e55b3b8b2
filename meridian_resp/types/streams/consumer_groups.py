"""XGROUP, which creates and removes groups and consumers."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import check_value, integer_argument, shown
from meridian_resp.commands.declarations import KEY, integer, word
from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import is_long
from meridian_resp.protocol.replies import OK, ONE, ZERO, Reply
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.streams.adding import check_creation, edit, stream_events
from meridian_resp.types.streams.ids import bound_argument, id_argument
from meridian_resp.types.streams.value import (
    GROUP_REMOVAL_PROTOCOL,
    UNKNOWN,
    ConsumerGroup,
    Edit,
    Stream,
    counters_record,
    tag_of,
)

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import ChangedElement
    from meridian_resp.session.context import Context

GROUP: Final = Argument("groupname")
CONSUMER: Final = Argument("consumername")
POSITION: Final = Argument(
    "id", "oneof", arguments=(Argument("id"), Argument("new_id", "pure-token", "$"))
)
ENTRIES_READ: Final = integer("entries_read", "ENTRIESREAD", optional=True)
WITH_ENTRIES_READ: Final = ("7.0.0", "First version with `ENTRIESREAD`.")
INSERT: Final = Keys(("RW", "insert"), first=2)
DELETE: Final = Keys(("RW", "delete"), first=2)
NO_STREAM: Final = (
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to "
    "use the MKSTREAM option to create an empty stream automatically."
)
HELP: Final = (
    (
        "CREATE <key> <group> <id|$> [MKSTREAM] [ENTRIESREAD <count>]",
        "Create a group that reads the entries after an id. $ is the last id of the stream.\n"
        "MKSTREAM creates the stream if it does not exist.",
    ),
    ("CREATECONSUMER <key> <group> <consumer>", "Add a consumer to a group."),
    ("DELCONSUMER <key> <group> <consumer>", "Remove a consumer with its pending entries."),
    ("DESTROY <key> <group>", "Remove a group with its consumers."),
    ("SETID <key> <group> <id|$> [ENTRIESREAD <count>]", "Let a group continue after an id."),
)
_ARGUMENTS_MAX: Final = 8


def record_deliveries(
    context: Context, key: bytes, group: ConsumerGroup, name: bytes, records: list[ChangedElement]
) -> None:
    """Puts records for a consumer, which is created if necessary and marked as seen now."""
    is_new = tag_of(name) not in group.consumers
    if is_new:
        check_value(context, name)
    seen = group.consumer_record(name, context.now_ms)
    edit(context, key, Edit("xgroup-createconsumer" if is_new else "", [seen, *records]))


def named_group(stream: Stream, arguments: list[bytes]) -> ConsumerGroup:
    """Returns the group in `CONTAINER subcommand key group`. Raises CommandError."""
    group = stream.find_group(arguments[3])
    if group is None:
        key, name = map(shown, arguments[2:4])
        raise CommandError(f"NOGROUP No such consumer group '{name}' for key name '{key}'")
    return group


def _remove(context: Context, key: bytes, stream: Stream, removal: ChangedElement) -> None:
    """Removes a group or consumer. If it has many records, they are deleted later in slices."""
    change = Edit("", [removal])
    if is_long(stream.count_records(change)) and context.has_protocol(GROUP_REMOVAL_PROTOCOL):
        ranges = [stream.range_of(removal[0])]
        context.effects.remove_ranges(context.database, key, Kind.STREAM, ranges)
    else:
        edit(context, key, change)


def _existing_stream(context: Context, arguments: list[bytes]) -> Stream:
    stream = context.database.open_collection(arguments[2], Stream)
    if stream is None:
        raise CommandError(NO_STREAM)
    return stream


def _parse_options(arguments: list[bytes], *, may_create: bool) -> tuple[int, bool]:
    """Returns the value of ENTRIESREAD, and whether MKSTREAM is given."""
    entries_read, creates = UNKNOWN, False
    rest = iter(arguments[5:])
    for name in map(bytes.upper, rest):
        if name == b"MKSTREAM" and may_create:
            creates = True
        elif name == b"ENTRIESREAD" and (text := next(rest, None)) is not None:
            if (entries_read := integer_argument(text)) < UNKNOWN:
                raise CommandError("ERR value for ENTRIESREAD must be positive or -1")
        else:
            refuse_call("XGROUP", arguments)
    return entries_read, creates


@command(
    "XGROUP", arity=-2, group=Group.STREAM, since="5.0.0",
    summary="A container for commands that manage consumer groups.",
    complexity="Depends on the subcommand.",
)  # fmt: skip
def xgroup(context: Context, arguments: list[bytes]) -> Reply:
    """Refuses an unknown subcommand of XGROUP."""
    refuse_subcommand("XGROUP", arguments)


@command(
    "HELP", container="xgroup", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.STREAM,
    since="5.0.0", summary="Describes the subcommands of XGROUP.", complexity="O(1)",
    categories=["@stream"],
)  # fmt: skip
def xgroup_help(context: Context, arguments: list[bytes]) -> Reply:
    """XGROUP HELP."""
    return help_reply("XGROUP", HELP)


@command(
    "CREATE", container="xgroup", arity=-5, flags=Flag.WRITE | Flag.DENYOOM, group=Group.STREAM,
    since="5.0.0", summary="Creates a consumer group.", complexity="O(1)",
    keys=[INSERT], categories=["@stream"],
    arguments=[KEY, GROUP, POSITION, word("mkstream", optional=True), ENTRIES_READ],
    history=[WITH_ENTRIES_READ], event=stream_events,
)  # fmt: skip
def xgroup_create(context: Context, arguments: list[bytes]) -> Reply:
    """XGROUP CREATE key group id|$ [MKSTREAM] [ENTRIESREAD count]."""
    key, name, position = arguments[2:5]
    entries_read, creates = _parse_options(arguments, may_create=True)
    if creates and context.database.get(key) is None:
        check_creation(context)
        stream, records = Stream(), [counters_record(0, 0, 0)]
    else:
        stream, records = _existing_stream(context, arguments), []
    if len(arguments) > _ARGUMENTS_MAX:
        refuse_call("XGROUP", arguments)
    last_id = stream.last_id if position == b"$" else id_argument(position)
    if stream.find_group(name) is not None:
        raise CommandError("BUSYGROUP Consumer Group name already exists")
    check_value(context, name)
    records.append(ConsumerGroup(name, tag_of(name)).record(last_id, entries_read))
    edit(context, key, Edit("xgroup-create", records))
    return OK


@command(
    "SETID", container="xgroup", arity=-5, flags=Flag.WRITE, group=Group.STREAM, since="5.0.0",
    summary="Sets the id after which a consumer group reads new entries.", complexity="O(1)",
    keys=[Keys(("RW", "update"), first=2)], categories=["@stream"],
    arguments=[KEY, GROUP, POSITION, ENTRIES_READ], history=[WITH_ENTRIES_READ],
    event=stream_events,
)  # fmt: skip
def xgroup_setid(context: Context, arguments: list[bytes]) -> Reply:
    """XGROUP SETID key group id|$ [ENTRIESREAD count]."""
    entries_read, _ = _parse_options(arguments, may_create=False)
    stream = _existing_stream(context, arguments)
    group = named_group(stream, arguments)
    if len(arguments) > _ARGUMENTS_MAX:
        refuse_call("XGROUP", arguments)
    last_id = stream.last_id if arguments[4] == b"$" else bound_argument(arguments[4])
    edit(context, arguments[2], Edit("xgroup-setid", [group.record(last_id, entries_read)]))
    return OK


@command(
    "DESTROY", container="xgroup", arity=4, flags=Flag.WRITE, group=Group.STREAM, since="5.0.0",
    summary="Removes a consumer group.", complexity="O(N log N) for N pending entries.",
    keys=[DELETE], categories=["@stream"], arguments=[KEY, GROUP], event="xgroup-destroy",
)  # fmt: skip
def xgroup_destroy(context: Context, arguments: list[bytes]) -> Reply:
    """XGROUP DESTROY key group: 1 if the group existed."""
    stream = _existing_stream(context, arguments)
    group = stream.find_group(arguments[3])
    if group is None:
        return ZERO
    _remove(context, arguments[2], stream, group.removal())
    return ONE


@command(
    "CREATECONSUMER", container="xgroup", arity=5, flags=Flag.WRITE | Flag.DENYOOM,
    group=Group.STREAM, since="6.2.0", summary="Adds a consumer to a group.", complexity="O(1)",
    keys=[INSERT], categories=["@stream"], arguments=[KEY, GROUP, CONSUMER], event=stream_events,
)  # fmt: skip
def xgroup_createconsumer(context: Context, arguments: list[bytes]) -> Reply:
    """XGROUP CREATECONSUMER key group consumer: 1 if the consumer is new."""
    group = named_group(_existing_stream(context, arguments), arguments)
    if tag_of(arguments[4]) in group.consumers:
        return ZERO
    record_deliveries(context, arguments[2], group, arguments[4], [])
    return ONE


@command(
    "DELCONSUMER", container="xgroup", arity=5, flags=Flag.WRITE, group=Group.STREAM,
    since="5.0.0", summary="Removes a consumer and its pending entries from a group.",
    complexity="O(N log N) for N pending entries.",
    keys=[DELETE], categories=["@stream"], arguments=[KEY, GROUP, CONSUMER],
    event="xgroup-delconsumer",
)  # fmt: skip
def xgroup_delconsumer(context: Context, arguments: list[bytes]) -> Reply:
    """XGROUP DELCONSUMER key group consumer: the number of its pending entries."""
    stream = _existing_stream(context, arguments)
    group, tag = named_group(stream, arguments), tag_of(arguments[4])
    if tag not in group.consumers:
        return ZERO
    _remove(context, arguments[2], stream, group.removal(tag))
    return integer_reply(len(group.consumers[tag].pending))
