"""The commands for delivered entries that are not acknowledged yet."""

from itertools import islice
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import bounded_integer_argument, integer_argument, shown
from meridian_resp.commands.declarations import KEY, READ, UPDATE, word
from meridian_resp.commands.declarations import integer as integer_declaration
from meridian_resp.commands.reading import read_elements
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    NULL_ARRAY,
    ZERO,
    Array,
    Reply,
    array,
    bulk,
    bulks,
    integer,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max
from meridian_resp.types.streams.adding import DELETE, IDS, VARYING, edit, stream_events
from meridian_resp.types.streams.consumer_groups import record_deliveries
from meridian_resp.types.streams.ids import (
    ID_BYTES,
    distinct_id_arguments,
    end_argument,
    id_argument,
    id_of,
    id_reply,
    item_id_reply,
    parse_id,
    start_argument,
)
from meridian_resp.types.streams.reading import CONSUMER, COUNT, GROUP, entry_reply
from meridian_resp.types.streams.value import ConsumerGroup, Edit, Stream, delivery_of, tag_of

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import ChangedElement
    from meridian_resp.session.context import Context

FAST_WRITE: Final = Flag.WRITE | Flag.FAST
COST: Final = "O(log N) for each id, where N is the number of entries."
IDLE_TIME: Final = Argument("min-idle-time")
JUST_ID: Final = word("justid", optional=True)
#: XAUTOCLAIM examines at most this many pending entries for each one that it may claim.
_EXAMINED_PER_CLAIM: Final = 10
_AUTOCLAIM_DEFAULT: Final = 100
#: The limit of Redis.
_AUTOCLAIM_MAX: Final = INT64_MAX // 16


def _group_in(stream: Stream | None, arguments: list[bytes]) -> tuple[Stream, ConsumerGroup]:
    """Returns the stream and the group in `COMMAND key group`. Raises CommandError."""
    group = None if stream is None else stream.find_group(arguments[2])
    if stream is None or group is None:
        key, name = map(shown, arguments[1:3])
        raise CommandError(f"NOGROUP No such key '{key}' or consumer group '{name}'")
    return stream, group


@command(
    "XACK", arity=-4, flags=FAST_WRITE, group=Group.STREAM, since="5.0.0",
    summary="Removes entries from the pending entries of a consumer group.", complexity=COST,
    keys=[UPDATE], categories=["@stream"], arguments=[KEY, GROUP, IDS], event=stream_events,
)  # fmt: skip
def xack(context: Context, arguments: list[bytes]) -> Reply:
    """XACK key group id [id ...]: how many of the entries were pending."""
    stream = read_elements(context, arguments[1], Stream)
    group = None if stream is None else stream.find_group(arguments[2])
    if group is None:
        return ZERO
    found = [one for one in distinct_id_arguments(arguments[3:]) if group.pending.get(one)]
    if found:
        edit(context, arguments[1], Edit("", [*map(group.delivery_removal, found)]))
    return integer(len(found))


@command(
    "XPENDING", arity=-3, flags=Flag.READONLY, group=Group.STREAM, since="5.0.0",
    summary="Summarizes or lists the pending entries of a consumer group.",
    complexity="O(N) where N is the number of consumers, or of the examined pending entries.",
    keys=[READ], categories=["@stream"], tips=VARYING,
    arguments=[
        KEY, GROUP,
        Argument(
            "filters", "block", optional=True,
            arguments=(
                Argument("min-idle-time", "integer", "IDLE", optional=True, since="6.2.0"),
                Argument("start"), Argument("end"), integer_declaration("count"),
                Argument("consumer", optional=True),
            ),
        ),
    ],
    history=[("6.2.0", "First version with `IDLE`, and with `(` to exclude a bound.")],
)  # fmt: skip
def xpending(context: Context, arguments: list[bytes]) -> Reply:
    """XPENDING key group [[IDLE milliseconds] start end count [consumer]]."""
    filters, idle_ms = arguments[3:], 0
    if not filters:
        return _summary(_group_in(read_elements(context, arguments[1], Stream), arguments)[1])
    if not 3 <= len(filters) <= 6:
        raise CommandError(SYNTAX)
    if filters[0].upper() == b"IDLE":
        idle_ms, filters = integer_argument(filters[1]), filters[2:]
        if len(filters) < 3:
            raise CommandError(SYNTAX)
    limit = max(integer_argument(filters[2]), 0)
    start, end = start_argument(filters[0]), end_argument(filters[1])
    _, group = _group_in(read_elements(context, arguments[1], Stream), arguments)
    owner = group.consumers.get(tag_of(filters[3])) if filters[3:] else group
    if owner is None:
        return EMPTY_ARRAY
    items = owner.pending.between(start, end)[1]
    idle = (item for item in items if _is_idle(item, context.now_ms, idle_ms))
    replies, size, bytes_max = [], 0, reply_bytes_max(context)
    for item in islice(idle, limit):
        tag, at_ms, count = delivery_of(item)
        numbers = integer(max(context.now_ms - at_ms, 0)), integer(count)
        replies.append(array([item_id_reply(item), bulk(group.consumers[tag].name), *numbers]))
        size += len(replies[-1])
        check_reply_size(size, bytes_max)
    return array(replies)


def _summary(group: ConsumerGroup) -> Reply:
    pending = group.pending
    if not pending:
        return Array([ZERO, None, None, NULL_ARRAY])
    counts = sorted([(one.name, len(one.pending)) for one in group.consumers.values()])
    consumers = array([bulks([name, b"%d" % count]) for name, count in counts if count])
    ends = id_reply(pending.first_id), id_reply(pending.last_id)
    return array([integer(len(pending)), *ends, consumers])


def _is_idle(item: bytes, now_ms: int, idle_ms: int) -> bool:
    return idle_ms <= 0 or now_ms - delivery_of(item)[1] >= idle_ms


@attrs.define
class _Claim:
    """Collects the changes and replies of XCLAIM or XAUTOCLAIM.

    Attributes:
        consumer: the name of the new owner.
        idle_ms: an entry is claimed only if its last delivery is at least this old.
        at_ms: the time of delivery that claimed entries get.
        count: their new number of deliveries; negative without RETRYCOUNT.
        is_forced: entries that are not pending are claimed, too.
        deleted: replies for pending entries that are no longer in the stream.
    """

    stream: Stream
    group: ConsumerGroup
    consumer: bytes
    idle_ms: int
    now_ms: int
    at_ms: int
    count: int = -1
    is_forced: bool = False
    has_only_ids: bool = False
    claimed: list[bytes] = attrs.Factory(list)
    claimed_bytes: int = 0
    deleted: list[bytes] = attrs.Factory(list)
    records: list[ChangedElement] = attrs.Factory(list)
    #: The time and count of each claimed entry, for an id that the command repeats.
    _deliveries: dict[bytes, tuple[int, int]] = attrs.Factory(dict)
    _tag: bytes = attrs.Factory(lambda self: tag_of(self.consumer), takes_self=True)

    def examine(self, entry_id: int) -> None:
        entry, pending = self.stream.entries.peek(entry_id), self.group.pending.get(entry_id)
        if entry is None:
            if pending is not None:
                self.records.append(self.group.delivery_removal(entry_id))
                self.deleted.append(id_reply(entry_id))
            return
        known = self._deliveries.get(entry[:ID_BYTES]) or (pending and delivery_of(pending)[1:])
        if known:
            at_ms, count = known
            if self.idle_ms > 0 and self.now_ms - at_ms < self.idle_ms:
                return
        elif self.is_forced:
            count = 1
        else:
            return
        count = self.count if self.count >= 0 else count + (not self.has_only_ids)
        self._deliveries[entry[:ID_BYTES]] = self.at_ms, count
        self.records.append(self.group.delivery_record(entry_id, self._tag, self.at_ms, count))
        self.claimed.append(id_reply(entry_id) if self.has_only_ids else entry_reply(entry))
        self.claimed_bytes += len(self.claimed[-1])

    def record(self, context: Context, key: bytes) -> None:
        if self.claimed:
            record_deliveries(context, key, self.group, self.consumer, self.records)
        elif self.records:
            edit(context, key, Edit("", self.records))


@command(
    "XCLAIM", arity=-6, flags=FAST_WRITE, group=Group.STREAM, since="5.0.0",
    summary="Gives pending entries to another consumer of the group.", complexity=COST,
    keys=[UPDATE], categories=["@stream"], tips=VARYING,
    arguments=[
        KEY, GROUP, CONSUMER, IDLE_TIME, IDS,
        integer_declaration("ms", "IDLE", optional=True),
        Argument("unix-time-milliseconds", "unix-time", "TIME", optional=True),
        integer_declaration("count", "RETRYCOUNT", optional=True),
        word("force", optional=True), JUST_ID, Argument("id", "string", "LASTID", optional=True),
    ],
    event=stream_events,
)  # fmt: skip
def xclaim(context: Context, arguments: list[bytes]) -> Reply:
    """XCLAIM key group consumer min-idle-time id [id ...] [options]: the claimed entries."""
    stream, group = _group_in(read_elements(context, arguments[1], Stream), arguments)
    idle_ms = integer_argument(arguments[4], "ERR Invalid min-idle-time argument for XCLAIM")
    claim = _Claim(stream, group, arguments[3], idle_ms, context.now_ms, context.now_ms)
    ids = []
    for text in arguments[5:]:
        if (entry_id := parse_id(text)) is None:
            break
        ids.append(entry_id)
    last_id = _apply_claim_options(claim, arguments[5 + len(ids) :])
    if last_id > group.last_id:
        claim.records.append(group.record(last_id, group.entries_read))
    bytes_max = reply_bytes_max(context)
    for entry_id in ids:
        claim.examine(entry_id)
        check_reply_size(claim.claimed_bytes, bytes_max)
    claim.record(context, arguments[1])
    return array(claim.claimed)


def _apply_claim_options(claim: _Claim, words: list[bytes]) -> int:
    """Returns the value of LASTID, or 0."""
    last_id, rest = 0, iter(words)
    for given in rest:
        name = shown(given.upper())
        if name == "FORCE":
            claim.is_forced = True
        elif name == "JUSTID":
            claim.has_only_ids = True
        elif name not in ("IDLE", "TIME", "RETRYCOUNT", "LASTID") or (
            (text := next(rest, None)) is None
        ):
            raise CommandError(f"ERR Unrecognized XCLAIM option '{shown(given)}'")
        elif name == "LASTID":
            last_id = id_argument(text)
        else:
            number = integer_argument(text, f"ERR Invalid {name} option argument for XCLAIM")
            if name == "RETRYCOUNT":
                claim.count = number
            else:
                at_ms = claim.now_ms - number if name == "IDLE" else number
                claim.at_ms = at_ms if 0 <= at_ms <= claim.now_ms else claim.now_ms
    return last_id


@command(
    "XAUTOCLAIM", arity=-6, flags=FAST_WRITE, group=Group.STREAM, since="6.2.0",
    summary="Finds idle pending entries and gives them to a consumer of the group.",
    complexity="O(M log N) for a count of M and N entries.",
    keys=[DELETE], categories=["@stream"], tips=VARYING,
    arguments=[KEY, GROUP, CONSUMER, IDLE_TIME, Argument("start"), COUNT, JUST_ID],
    history=[("7.0.0", "The reply also lists pending entries that were deleted.")],
    event=stream_events,
)  # fmt: skip
def xautoclaim(context: Context, arguments: list[bytes]) -> Reply:
    """XAUTOCLAIM key group consumer min-idle-time start [COUNT count] [JUSTID].

    Replies with the next start (0-0 at the end), the claimed entries, and the deleted ids.
    """
    idle_ms = integer_argument(arguments[4], "ERR Invalid min-idle-time argument for XAUTOCLAIM")
    start, limit, has_only_ids = start_argument(arguments[5]), _AUTOCLAIM_DEFAULT, False
    rest = iter(arguments[6:])
    for name in map(bytes.upper, rest):
        if name == b"JUSTID":
            has_only_ids = True
        elif name == b"COUNT" and (text := next(rest, None)) is not None:
            limit = bounded_integer_argument(text, 1, _AUTOCLAIM_MAX, "ERR COUNT must be > 0")
        else:
            raise CommandError(SYNTAX)
    stream, group = _group_in(read_elements(context, arguments[1], Stream), arguments)
    now_ms = context.now_ms
    claim = _Claim(stream, group, arguments[3], idle_ms, now_ms, now_ms, has_only_ids=has_only_ids)
    ids = map(id_of, group.pending.between(start)[1])
    for entry_id in islice(ids, limit * _EXAMINED_PER_CLAIM):
        claim.examine(entry_id)
        if len(claim.claimed) + len(claim.deleted) == limit:
            break
    claim.record(context, arguments[1])
    return array([id_reply(next(ids, 0)), array(claim.claimed), array(claim.deleted)])
