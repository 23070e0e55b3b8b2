"""The commands that read entries: XLEN, XRANGE, XREVRANGE, XREAD and XREADGROUP."""

from collections.abc import Iterable
from itertools import pairwise
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import integer_argument, shown
from meridian_resp.commands.declarations import KEY, KEYS, LOOK, READ, word
from meridian_resp.commands.declarations import integer as integer_declaration
from meridian_resp.commands.key_extraction import stream_keys
from meridian_resp.commands.long_work import SLICE_ITEMS, compute, in_parts, long_reply
from meridian_resp.commands.reading import read_elements
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    NULL_ARRAY,
    Parts,
    Reply,
    array,
    bulk,
    bulks,
    integer,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, WaitForKeys
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max
from meridian_resp.types.streams.adding import IDS, stream_events
from meridian_resp.types.streams.consumer_groups import record_deliveries
from meridian_resp.types.streams.ids import (
    ID_MAX,
    end_argument,
    format_id,
    id_argument,
    id_of,
    item_id_reply,
    start_argument,
)
from meridian_resp.types.streams.value import (
    UNKNOWN,
    ConsumerGroup,
    Stream,
    delivery_of,
    tag_of,
    words_of,
)

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import ChangedElement
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.session.context import Context

WAITING: Final = Flag.BLOCKING | Flag.MOVABLEKEYS
GROUP: Final = Argument("group")
CONSUMER: Final = Argument("consumer")
COST: Final = "O(log N + M) for N entries in the stream and M in the reply."
COUNT: Final = integer_declaration("count", "COUNT", optional=True)
BLOCK: Final = integer_declaration("milliseconds", "BLOCK", optional=True)
STREAMS: Final = Argument("streams", "block", "STREAMS", arguments=(KEYS, IDS))
EXCLUSIVE: Final = ("6.2.0", "`(` excludes a bound.")
UNBALANCED: Final = (
    "ERR Unbalanced XREAD list of streams: for each stream key an ID or '$' must be specified."
)
END_IN_GROUP: Final = (
    "ERR The {0} ID is meaningless in the context of XREADGROUP: you want to read the history of "
    "this consumer by specifying a proper ID, or use the > ID to get new messages. The {0} ID "
    "would just return an empty result set."
)
NEW_WITHOUT_GROUP: Final = (
    "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> "
    "<consumer> option."
)
KEY_GONE: Final = "UNBLOCKED the stream key no longer exists"
GROUP_GONE: Final = "NOGROUP the consumer group this client was blocked on no longer exists"


def entry_reply(item: bytes) -> bytes:
    return b"*2\r\n%b%b" % (item_id_reply(item), bulks(words_of(item)))


def _joined_entries(items: Iterable[bytes]) -> bytes:
    return b"".join(map(entry_reply, items))


@command(
    "XLEN", arity=2, flags=Flag.READONLY | Flag.FAST, group=Group.STREAM, since="5.0.0",
    summary="Returns the number of entries of a stream.", complexity="O(1)",
    keys=[LOOK], categories=["@stream"], arguments=[KEY],
)  # fmt: skip
def xlen(context: Context, arguments: list[bytes]) -> Reply:
    """XLEN key."""
    stream = read_elements(context, arguments[1], Stream)
    return integer(0 if stream is None else len(stream.entries))


@command(
    "XRANGE", arity=-4, flags=Flag.READONLY, group=Group.STREAM, since="5.0.0",
    summary="Returns the entries of a stream between two ids.", complexity=COST,
    keys=[READ], categories=["@stream"],
    arguments=[KEY, Argument("start"), Argument("end"), COUNT], history=[EXCLUSIVE],
)  # fmt: skip
def xrange(context: Context, arguments: list[bytes]) -> Outcome:
    """XRANGE key start end [COUNT count]."""
    return _range(context, arguments, arguments[2], arguments[3], backwards=False)


@command(
    "XREVRANGE", arity=-4, flags=Flag.READONLY, group=Group.STREAM, since="5.0.0",
    summary="Returns the entries of a stream between two ids, the newest first.", complexity=COST,
    keys=[READ], categories=["@stream"],
    arguments=[KEY, Argument("end"), Argument("start"), COUNT], history=[EXCLUSIVE],
)  # fmt: skip
def xrevrange(context: Context, arguments: list[bytes]) -> Outcome:
    """XREVRANGE key end start [COUNT count]."""
    return _range(context, arguments, arguments[3], arguments[2], backwards=True)


def _range(
    context: Context, arguments: list[bytes], low: bytes, high: bytes, *, backwards: bool
) -> Outcome:
    start, end, limit = start_argument(low), end_argument(high), INT64_MAX
    rest = iter(arguments[4:])
    for name in rest:
        text = next(rest, None)
        if text is None or name.upper() != b"COUNT":
            raise CommandError(SYNTAX)
        limit = integer_argument(text)
    stream = read_elements(context, arguments[1], Stream)
    if stream is None:
        return EMPTY_ARRAY
    if limit <= 0:
        return NULL_ARRAY
    count, items = stream.between(start, end, limit, backwards=backwards)
    head = b"*%d\r\n" % count
    if count > SLICE_ITEMS:
        return long_reply(context, arguments, head, items, count, _joined_entries)
    return head + _joined_entries(items)


@attrs.define
class _Read:
    """The arguments of XREAD or XREADGROUP.

    Attributes:
        limit: of entries from each stream; 0 or less for none.
        until_ms: see `WaitForKeys`. None without BLOCK.
        keeps_pending: False with NOACK.
    """

    keys: list[bytes] = attrs.Factory(list)
    ids: list[bytes] = attrs.Factory(list)
    limit: int = 0
    until_ms: int | None = None
    group: bytes | None = None
    consumer: bytes = b""
    keeps_pending: bool = True


def _parse_read(context: Context, arguments: list[bytes], *, has_group: bool) -> _Read:
    read, at = _Read(), 1
    while at < len(arguments):
        name, left = arguments[at].upper(), len(arguments) - at - 1
        if name == b"STREAMS" and left:
            if left % 2:
                raise CommandError(UNBALANCED)
            read.keys, read.ids = arguments[at + 1 : -left // 2], arguments[-left // 2 :]
            return read
        if name == b"COUNT" and left:
            read.limit, at = integer_argument(arguments[at + 1]), at + 2
        elif name == b"BLOCK" and left:
            read.until_ms, at = _deadline(context, arguments[0], arguments[at + 1]), at + 2
        elif name != b"NOACK" and (name != b"GROUP" or left < 2):
            break
        elif not has_group:
            raise CommandError(
                f"ERR The {name.decode()} option is only supported by XREADGROUP. "
                "You called XREAD instead."
            )
        elif name == b"NOACK":
            read.keeps_pending, at = False, at + 1
        else:
            read.group, read.consumer, at = arguments[at + 1], arguments[at + 2], at + 3
    raise CommandError(SYNTAX)


def _deadline(context: Context, name: bytes, text: bytes) -> int:
    if context.server.scripts.is_running:
        raise CommandError(
            f"ERR {shown(name)} command is not allowed with BLOCK option from scripts"
        )
    timeout_ms = integer_argument(text, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return context.now_ms + timeout_ms if timeout_ms else 0


def _heads(context: Context, keys: list[bytes]) -> tuple[bytes, list[bytes]]:
    """Returns the start of the reply for these streams, and what precedes the entries of each."""
    if context.session.protocol == 3:
        return b"%%%d\r\n" % len(keys), [*map(bulk, keys)]
    return b"*%d\r\n" % len(keys), [b"*2\r\n" + bulk(key) for key in keys]


def _streams_after(first: int) -> Keys:
    return Keys(
        ("RO", "access"), keyword="STREAMS", keyword_from=first, last=-1, limit=2,
        search=stream_keys,
    )  # fmt: skip


@command(
    "XREAD", arity=-4, flags=Flag.READONLY | WAITING, group=Group.STREAM, since="5.0.0",
    summary="Returns the entries of streams after the given ids. Can block until there are some.",
    complexity=COST, keys=[_streams_after(1)], categories=["@stream"],
    arguments=[COUNT, BLOCK, STREAMS],
)  # fmt: skip
def xread(context: Context, arguments: list[bytes]) -> Outcome:
    """XREAD [COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]."""
    read = _parse_read(context, arguments, has_group=False)
    keys, ranges, ids = [], [], []
    for key, text in zip(read.keys, read.ids, strict=True):
        stream = read_elements(context, key, Stream)
        if text == b">":
            raise CommandError(NEW_WITHOUT_GROUP)
        ids.append(_start_of(stream, text))
        if stream is not None and stream.entries.has_above(ids[-1]):
            keys.append(key)
            ranges.append(stream.between(ids[-1] + 1, limit=read.limit))
    if not keys:
        if read.until_ms is None:
            return NULL_ARRAY
        resolved = [*map(format_id, ids)] if b"$" in read.ids or b"+" in read.ids else ()
        question = (*read.keys, *ids)
        return WaitForKeys(Kind.STREAM, read.keys, read.until_ms, resolved, question)
    start, heads = _heads(context, keys)
    bytes_max = reply_bytes_max(context)

    def encode() -> Steps[list[bytes]]:
        pieces, length = [start], 0
        for head, (count, items) in zip(heads, ranges, strict=True):
            pieces.append(head + b"*%d\r\n" % count)
            for part in in_parts(items):
                pieces.append(_joined_entries(part))
                length += len(pieces[-1])
                check_reply_size(length, bytes_max)
                yield
        return pieces

    size = sum([count for count, _ in ranges])
    pieces = compute(context, arguments, read.keys, size, encode())
    return Parts(pieces) if size > SLICE_ITEMS else b"".join(pieces)


def _start_of(stream: Stream | None, text: bytes) -> int:
    """Returns the id after which XREAD reads. `+` is the last entry, or `$` if there is none."""
    if text not in (b"$", b"+"):
        return id_argument(text)
    if stream is None:
        return 0
    return stream.entries.last_id - 1 if text == b"+" and stream.entries else stream.last_id


@command(
    "XREADGROUP", arity=-7, flags=Flag.WRITE | WAITING, group=Group.STREAM, since="5.0.0",
    summary="Delivers new or pending entries to a consumer of a group. Can block until there are"
    " new ones.",
    complexity="O(M log N) for N entries in the stream and M in the reply.",
    keys=[_streams_after(4)], categories=["@stream"],
    arguments=[
        Argument("group_consumer", "block", "GROUP", arguments=(GROUP, CONSUMER)),
        COUNT, BLOCK, word("noack", optional=True), STREAMS,
    ],
    event=stream_events,
)  # fmt: skip
def xreadgroup(context: Context, arguments: list[bytes]) -> Outcome:
    """XREADGROUP GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key ... id ..."""
    read = _parse_read(context, arguments, has_group=True)
    if read.group is None:
        raise CommandError("ERR Missing GROUP option for XREADGROUP")
    # Effects are applied after the handler, so reading new entries twice would repeat them.
    sources: dict[tuple[bytes, bool], tuple[Stream, ConsumerGroup, int]] = {}
    tag = tag_of(read.group)
    for key, text in zip(read.keys, read.ids, strict=True):
        stream, group = _group_to_read(context, key, read.group, tag)
        if text in (b"$", b"+"):
            raise CommandError(END_IN_GROUP.format(text.decode()))
        after = ID_MAX if text == b">" else id_argument(text)
        sources.setdefault((key, after == ID_MAX), (stream, group, after))
    keys, replies = [], []
    for (key, is_new), (stream, group, after) in sources.items():
        if not is_new:
            replies.append(_deliver_again(context, read, key, stream, group, after))
        elif stream.entries.has_above(group.last_id):
            replies.append(_deliver_new(context, read, key, stream, group))
        else:
            continue
        keys.append(key)
    if keys:
        start, heads = _heads(context, keys)
        return start + b"".join(map(bytes.__add__, heads, replies, strict=True))
    if read.until_ms is None:
        return NULL_ARRAY
    question = (read.group, *read.keys)
    return WaitForKeys(Kind.STREAM, read.keys, read.until_ms, (), question, needs_keys=True)


def _group_to_read(
    context: Context, key: bytes, name: bytes, tag: bytes
) -> tuple[Stream, ConsumerGroup]:
    is_blocked = context.session.is_blocked
    if is_blocked and getattr(context.database.get(key), "kind", None) != Kind.STREAM:
        raise CommandError(KEY_GONE)
    stream = read_elements(context, key, Stream)
    group = None if stream is None else stream.groups.get(tag)
    if stream is not None and group is not None:
        return stream, group
    if is_blocked:
        raise CommandError(GROUP_GONE)
    raise CommandError(
        f"NOGROUP No such key '{shown(key)}' or consumer group '{shown(name)}' in XREADGROUP "
        "with GROUP option"
    )


def _deliver_new(
    context: Context, read: _Read, key: bytes, stream: Stream, group: ConsumerGroup
) -> bytes:
    """Advances a group; returns the array of the delivered entries."""
    items = list(stream.between(group.last_id + 1, limit=read.limit)[1])
    ids, entries_read = [*map(id_of, items)], stream.entries_read_by(group)
    for previous_id, entry_id in pairwise([group.last_id, *ids]):
        if entries_read == UNKNOWN or stream.has_gap_from(previous_id + 1):
            entries_read = stream.added_until(entry_id)
        else:
            entries_read = min(entries_read + 1, INT64_MAX)
    records: list[ChangedElement] = [group.record(ids[-1], entries_read)]
    if read.keeps_pending:
        tag = tag_of(read.consumer)
        records += [group.delivery_record(one, tag, context.now_ms, 1) for one in ids]
    record_deliveries(context, key, group, read.consumer, records)
    return array(map(entry_reply, items))


def _deliver_again(
    context: Context, read: _Read, key: bytes, stream: Stream, group: ConsumerGroup, after: int
) -> bytes:
    """Returns the array of a consumer's pending entries. Deleted ones have null as fields."""
    tag, null = tag_of(read.consumer), context.session.encode(NULL_ARRAY)
    consumer = group.consumers.get(tag)
    pending = () if consumer is None else consumer.pending.between(after + 1, limit=read.limit)[1]
    records: list[ChangedElement] = []
    replies = []
    for one in pending:
        item = stream.entries.get(id_of(one))
        if item is None:
            replies.append(b"*2\r\n%b%b" % (item_id_reply(one), null))
        else:
            replies.append(entry_reply(item))
            count = delivery_of(one)[2] + 1
            records.append(group.delivery_record(id_of(one), tag, context.now_ms, count))
    record_deliveries(context, key, group, read.consumer, records)
    return array(replies)
