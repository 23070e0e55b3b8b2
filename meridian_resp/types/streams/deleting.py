"""The commands that delete entries with regard to consumer groups: XDELEX and XACKDEL.

| mode | the entry is deleted | its pending entries in the groups |
| KEEPREF | always | stay, as after XDEL |
| DELREF | always | are removed |
| ACKED | if all groups have read and acknowledged it | |
"""

from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import bounded_integer_argument
from meridian_resp.commands.declarations import KEY
from meridian_resp.commands.declarations import integer as integer_declaration
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import MINUS_ONE, ONE, Reply, array, integer
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Group, Keys
from meridian_resp.types.streams.adding import DELETE, IDS, MODE, MODES, edit, stream_events
from meridian_resp.types.streams.ids import id_argument
from meridian_resp.types.streams.pending import FAST_WRITE
from meridian_resp.types.streams.reading import GROUP
from meridian_resp.types.streams.value import (
    ConsumerGroup,
    Edit,
    Stream,
    counters_record,
    entry_removal,
)

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import ChangedElement
    from meridian_resp.session.context import Context

_OPTIONS: Final = (
    MODE,
    Argument("ids", "block", "IDS", arguments=(integer_declaration("numids"), IDS)),
)
_COST: Final = "O(G log N) for each id, with G consumer groups and N entries."
#: The replies for one id.
_NOT_FOUND, _DELETED, _STILL_NEEDED = MINUS_ONE, ONE, integer(2)


@attrs.define
class _Deletion:
    """Collects the changes of one command, which may repeat an id."""

    stream: Stream
    mode: bytes
    #: The removals of entries, with their ids.
    deleted: dict[ChangedElement, int] = attrs.Factory(dict)
    #: The removals of pending entries.
    acknowledged: dict[ChangedElement, None] = attrs.Factory(dict)

    def acknowledge(self, group: ConsumerGroup, entry_id: int) -> bool:
        """Returns whether the entry was pending."""
        if not self._is_pending(group, entry_id):
            return False
        self.acknowledged[group.delivery_removal(entry_id)] = None
        return True

    def delete(self, entry_id: int) -> bytes:
        groups = self.stream.groups.values()
        if self.mode == b"DELREF":
            for group in groups:
                self.acknowledge(group, entry_id)
        elif self.mode == b"ACKED" and any(
            group.last_id < entry_id or self._is_pending(group, entry_id) for group in groups
        ):
            return _STILL_NEEDED
        removal = entry_removal(entry_id)
        if removal in self.deleted or not self.stream.entries.get(entry_id):
            return _NOT_FOUND
        self.deleted[removal] = entry_id
        return _DELETED

    def record(self, context: Context, key: bytes) -> None:
        stream, records = self.stream, [*self.acknowledged, *self.deleted]
        if self.deleted:
            stream.prepare_removal(0, 1)  # as in XDEL
            deleted_id = max(stream.deleted_id, *self.deleted.values())
            records.append(counters_record(stream.last_id, deleted_id, stream.entries_added))
        if records:
            edit(context, key, Edit("xdel" if self.deleted else "", records))

    def _is_pending(self, group: ConsumerGroup, entry_id: int) -> bool:
        is_stored = group.pending.get(entry_id) is not None
        return is_stored and group.delivery_removal(entry_id) not in self.acknowledged


def _parse_options(words: list[bytes]) -> tuple[bytes, list[bytes]]:
    """Returns the mode, or b"", and the unparsed ids. Raises CommandError."""
    mode, at = b"", 0
    ids: list[bytes] = []
    while at < len(words):
        name = words[at].upper()
        if name in MODES and not mode:
            mode, at = name, at + 1
        elif name == b"IDS" and at + 1 < len(words):
            refusal = "ERR Number of IDs must be a positive integer"
            count = bounded_integer_argument(words[at + 1], 1, INT64_MAX, refusal)
            ids, at = words[at + 2 : at + 2 + count], at + 2 + count
            if len(ids) < count:
                raise CommandError("ERR The `numids` parameter must match the number of arguments")
        else:
            raise CommandError(SYNTAX)
    return mode, ids


@command(
    "XDELEX", arity=-5, flags=FAST_WRITE, group=Group.STREAM, since="8.2.0",
    summary="Removes entries of a stream, optionally with regard to its consumer groups.",
    complexity=_COST, keys=[DELETE], categories=["@stream"], arguments=[KEY, *_OPTIONS],
    event=stream_events,
)  # fmt: skip
def xdelex(context: Context, arguments: list[bytes]) -> Reply:
    """XDELEX key [KEEPREF | DELREF | ACKED] IDS numids id [id ...]."""
    stream = context.database.open_collection(arguments[1], Stream)
    mode, ids = _parse_options(arguments[2:])
    if stream is None:
        return array([_NOT_FOUND] * len(ids))
    deletion = _Deletion(stream, mode)
    replies = [deletion.delete(id_argument(text)) for text in ids]
    deletion.record(context, arguments[1])
    return array(replies)


@command(
    "XACKDEL", arity=-6, flags=FAST_WRITE, group=Group.STREAM, since="8.2.0",
    summary="Acknowledges pending entries of a consumer group and removes them from the stream.",
    complexity=_COST, keys=[Keys(("RW", "update", "delete"))], categories=["@stream"],
    arguments=[KEY, GROUP, *_OPTIONS], event=stream_events,
)  # fmt: skip
def xackdel(context: Context, arguments: list[bytes]) -> Reply:
    """XACKDEL key group [KEEPREF | DELREF | ACKED] IDS numids id [id ...]."""
    stream = context.database.open_collection(arguments[1], Stream)
    mode, ids = _parse_options(arguments[3:])
    group = None if stream is None else stream.find_group(arguments[2])
    if stream is None or group is None:
        return array([_NOT_FOUND] * len(ids))
    deletion, replies = _Deletion(stream, mode), []
    for entry_id in map(id_argument, ids):
        if not deletion.acknowledge(group, entry_id):
            replies.append(_NOT_FOUND)
        elif deletion.delete(entry_id) == _STILL_NEEDED:
            replies.append(_STILL_NEEDED)
        else:
            replies.append(_DELETED)  # also if it was deleted earlier
    deletion.record(context, arguments[1])
    return array(replies)
