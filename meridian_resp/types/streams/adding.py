"""The commands that add and remove entries: XADD, XTRIM, XDEL, XSETID."""

from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import KEY, REPLAYED, UPDATE, VALUE, word
from meridian_resp.commands.long_work import compute
from meridian_resp.errors import NO_SUCH_KEY, SYNTAX, CommandError, value_too_long, wrong_arguments
from meridian_resp.keyspace.changes import Elements
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import is_long, slice_length
from meridian_resp.protocol.replies import OK, ZERO, Reply, integer
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.streams.ids import (
    ID_MAX,
    PART_MAX,
    distinct_id_arguments,
    id_argument,
    id_of,
    id_reply,
)
from meridian_resp.types.streams.value import (
    Edit,
    Stream,
    counters_record,
    entry_record,
    entry_removal,
)

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.collection import ChangedElement
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.session.context import Context

#: The first version of the protocol between nodes whose builds can read streams.
PROTOCOL: Final = 3
OLD_NODES: Final = "ERR Streams are available when all nodes of the cluster are upgraded"
NOT_ABOVE_TOP: Final = (
    "ERR The ID specified in XADD is equal or smaller than the target stream top item"
)
#: Entries that a command with `~` removes at most, unless it has LIMIT.
TRIM_LIMIT: Final = 10_000
DELETE: Final = Keys(("RW", "delete"))
IDS: Final = Argument("id", multiple=True)
VARYING: Final = ("nondeterministic_output",)
#: deleting.py describes the modes.
GROUP_MODES: Final = (b"DELREF", b"ACKED")
MODES: Final = (b"KEEPREF", *GROUP_MODES)
MODE: Final = Argument(
    "condition", "oneof", optional=True, since="8.2.0",
    arguments=(word("keepref"), word("delref"), word("acked")),
)  # fmt: skip
TRIMMING: Final = (
    Argument("strategy", "oneof", arguments=(word("maxlen"), word("minid", since="6.2.0"))),
    Argument(
        "operator", "oneof", optional=True,
        arguments=(
            Argument("equal", "pure-token", "="), Argument("approximately", "pure-token", "~"),
        ),
    ),
    Argument("threshold"),
    Argument("count", "integer", "LIMIT", optional=True, since="6.2.0"),
)  # fmt: skip
_MODE_HISTORY: Final = ("8.2.0", "First version with `KEEPREF`, `DELREF` and `ACKED`.")
_UNKNOWN_RESULT: Final = (
    "ERR the command does not determine which entries Redis has trimmed. On the primary, trim with"
    " MINID and without ~ or =, or with MAXLEN ~ and LIMIT"
)
_ACKED_COST: Final = " ACKED also examines the pending entries that it skips."


def stream_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Returns the keyspace event of a stream command's change, if it has one."""
    del arguments, key
    assert isinstance(change, Elements)
    event = change.change.event if isinstance(change.change, Edit) else "xtrim"
    return (event,) if event else ()


def edit(context: Context, key: bytes, change: Edit) -> None:
    context.effects.change(context.database, key, Kind.STREAM, change)


def check_creation(context: Context) -> None:
    """Raises CommandError if the cluster has nodes that could not read a new stream."""
    context.require_protocol(PROTOCOL, OLD_NODES)


@attrs.define
class _Options:
    """The options of XADD and XTRIM.

    Attributes:
        strategy: MAXLEN, MINID, or empty if the stream is not trimmed.
        threshold: a length or an id.
        operator: `=`, `~` or empty.
        limit: of removed entries; 0 for none.
        mode: one of `MODES`, or empty.
        end: index of the first argument after the options.
    """

    strategy: bytes = b""
    threshold: int = 0
    operator: bytes = b""
    limit: int | None = None
    mode: bytes = b""
    may_create: bool = True
    is_replayed: bool = False
    end: int = 2

    @property
    def removed_max(self) -> int:
        """0 if there is no limit."""
        return TRIM_LIMIT if self.operator == b"~" and self.limit is None else self.limit or 0

    def check(self) -> None:
        if self.limit and not self.strategy:
            raise _syntax("LIMIT cannot be used without specifying a trimming strategy")

    def check_limit(self) -> None:
        if self.limit is not None and self.operator != b"~":
            raise _syntax("LIMIT cannot be used without the special ~ option")

    def excess(self, stream: Stream, added_id: int | None = None) -> int:
        """Returns how many entries to remove, after an entry with `added_id` was added."""
        if self.strategy == b"MAXLEN":
            count = max(len(stream.entries) + (added_id is not None) - self.threshold, 0)
        else:
            count = stream.entries.count_below(self.threshold, self.removed_max)
            count += added_id is not None and added_id < self.threshold
        return min(count, self.removed_max or count)


def _syntax(problem: str) -> CommandError:
    return CommandError(f"ERR syntax error, {problem}")


def _parse_options(arguments: list[bytes], *, is_adding: bool) -> _Options:
    """Parses the arguments up to the first one that is not an option."""
    options = _Options()
    while options.end < len(arguments):
        name, *rest = arguments[options.end : options.end + 3]
        name = name.upper()
        if name in (b"MAXLEN", b"MINID") and rest:
            if options.strategy:
                raise _syntax("MAXLEN and MINID options at the same time are not compatible")
            has_operator = len(rest) == 2 and rest[0] in (b"~", b"=")
            options.strategy, options.operator = name, rest[0] if has_operator else b""
            text = rest[has_operator]
            options.threshold = id_argument(text) if name == b"MINID" else _amount(name, text)
            options.end += 2 + has_operator
        elif name == b"LIMIT" and rest:
            options.limit = _amount(name, rest[0])
            options.end += 2
        elif name in MODES and not options.mode:
            options.mode = name
            options.end += 1
        elif name == REPLAYED:
            options.is_replayed = True
            options.end += 1
        elif name == b"NOMKSTREAM" and is_adding:
            options.may_create = False
            options.end += 1
        else:
            break
    return options


def _amount(name: bytes, text: bytes) -> int:
    amount = integer_argument(text)
    if amount < 0:
        raise CommandError(f"ERR The {name.decode()} argument must be >= 0.")
    return amount


@attrs.define
class _Selection:
    """The entries that trimming with DELREF or ACKED removes.

    Attributes:
        excess: the number of entries that are still to remove, at most.
        highest_id: entries above it stay.
        leading: the number of removed entries before the first one that stays.
        scattered: the ids of the other removed entries.
        skipped: the number of entries that stay because they are pending.
        delivery_removals: with DELREF, the removals of pending entries.
        is_uncertain: with `REPLAYED`, Redis may have removed other entries.
            With MAXLEN, it stops at the end of a node of its tree if it has skipped more entries
            there than are still to remove. For `MINID ~`, it sends the id with which its first
            remaining node begins, although it may have removed entries from that id on.
        has_skipped_below: with MINID, an entry below the id stays, so Redis has not replaced it.
    """

    stream: Stream
    options: _Options
    excess: int
    highest_id: int
    leading: int = 0
    scattered: list[int] = attrs.Factory(list)
    skipped: int = 0
    delivery_removals: list[ChangedElement] = attrs.Factory(list)
    is_uncertain: bool = False
    has_skipped_below: bool = False

    @classmethod
    def scan(cls, stream: Stream, options: _Options, length: int) -> Steps[_Selection]:
        """Examines the existing entries. `length` also counts one that the command adds."""
        if options.strategy == b"MAXLEN":
            excess, highest_id = max(length - options.threshold, 0), ID_MAX
        else:
            excess, highest_id = length, ID_MAX if options.is_replayed else options.threshold - 1
        if options.mode == b"ACKED":
            highest_id = min([highest_id, *[group.last_id for group in stream.groups.values()]])
        made = cls(stream, options, min(excess, options.removed_max or excess), highest_id)
        start, most = 0, slice_length(len(stream), stream.content_bytes)
        while made.excess and start <= highest_id:
            wanted = min(made.excess + made.skipped, most)
            ids = [*map(id_of, stream.entries.between(start, highest_id, wanted)[1])]
            for entry_id in ids:
                made.examine(entry_id)
            if len(ids) < wanted:
                break
            start = ids[-1] + 1
            if wanted == most:
                yield
        return made

    def examine(self, entry_id: int) -> None:
        """Must be called in the order of the ids."""
        if not self.excess or entry_id > self.highest_id:
            return
        groups = [group for group in self.stream.groups.values() if group.pending.get(entry_id)]
        is_beyond = self.options.strategy == b"MINID" and entry_id >= self.options.threshold
        if groups and self.options.mode == b"ACKED":
            self.skipped += 1
            self.has_skipped_below |= not is_beyond
            return
        if is_beyond:
            self.is_uncertain, self.excess = not self.has_skipped_below, 0
            return
        self.delivery_removals += [group.delivery_removal(entry_id) for group in groups]
        if self.skipped:
            self.scattered.append(entry_id)
        else:
            self.leading += 1
        self.is_uncertain = self.options.strategy == b"MAXLEN" and self.skipped > self.excess
        self.excess -= 1


def _trim(
    context: Context,
    arguments: list[bytes],
    stream: Stream,
    options: _Options,
    added_id: int | None = None,
) -> int:
    """Returns the number of removed entries. Unlike XDEL, it keeps `Stream.deleted_id`."""
    if not options.is_replayed and (options.mode not in GROUP_MODES or not stream.groups):
        count = options.excess(stream, added_id)
        _remove(context, arguments[1], stream, count, ())
        return count
    length = len(stream.entries) + (added_id is not None)
    steps = _Selection.scan(stream, options, length)
    found = compute(context, arguments, arguments[1:2], length, steps)
    if added_id is not None:
        found.examine(added_id)
    if options.is_replayed and found.is_uncertain:
        raise CommandError(_UNKNOWN_RESULT)
    for entry_id in found.scattered:
        stream.entries.get(entry_id)  # applying the edit must not read storage
    records = [*found.delivery_removals, *map(entry_removal, found.scattered)]
    _remove(context, arguments[1], stream, found.leading, records)
    return found.leading + len(found.scattered)


def _remove(
    context: Context, key: bytes, stream: Stream, count: int, records: Sequence[ChangedElement]
) -> None:
    """Removes the records and the first `count` entries, with one keyspace event."""
    if is_long(count, count * stream.content_bytes // (len(stream) or 1)):
        if records:
            edit(context, key, Edit("", records))
        context.effects.remove_ranges(context.database, key, Kind.STREAM, [(0, count)])
    elif count or records:
        stream.prepare_removal(0, count)
        edit(context, key, Edit("xtrim", records, count))


@command(
    "XADD", arity=-5, flags=Flag.WRITE | Flag.DENYOOM | Flag.FAST, group=Group.STREAM,
    since="5.0.0", summary="Appends an entry to a stream and returns its id. Can trim the stream.",
    complexity="O(log N) for N entries, and the same for each trimmed entry." + _ACKED_COST,
    keys=[Keys(("RW", "update"), notes="It also deletes entries if it trims the stream.")],
    categories=["@stream"], tips=VARYING,
    arguments=[
        KEY,
        word("nomkstream", optional=True, since="6.2.0"),
        MODE,
        Argument("trim", "block", optional=True, arguments=TRIMMING),
        Argument(
            "id_or_auto", "oneof",
            arguments=(Argument("auto_id", "pure-token", "*"), Argument("id")),
        ),
        Argument("field_value", "block", multiple=True, arguments=(Argument("field"), VALUE)),
    ],
    history=[
        ("6.2.0", "First version with `NOMKSTREAM`, `MINID` and `LIMIT`."),
        ("7.0.0", "The id may be `<ms>-*`."),
        _MODE_HISTORY,
    ],
    event=stream_events,
)  # fmt: skip
def xadd(context: Context, arguments: list[bytes]) -> Reply:
    """XADD key [NOMKSTREAM] [mode] [MAXLEN|MINID [=|~] threshold [LIMIT n]] id field value ..."""
    key, options = arguments[1], _parse_options(arguments, is_adding=True)
    text, *words = arguments[options.end :] or [b"*"]
    lowest, highest = _allowed_ids(text, context.now_ms)
    options.check()
    options.check_limit()
    if not words or len(words) % 2:
        raise CommandError(wrong_arguments("xadd"))
    if not highest:
        raise CommandError("ERR The ID specified in XADD must be greater than 0-0")
    size, size_max = sum(map(len, words)), context.settings.value_size_max_bytes
    if size > size_max:
        raise CommandError(value_too_long(size, size_max))
    if len(words) > size_max:  # RESTORE has this limit, because empty strings take memory too
        raise CommandError(
            f"ERR too many fields and values: {len(words)} given, at most {size_max} allowed "
            "(option value-size-max-bytes)"
        )
    stream = context.database.open_collection(key, Stream)
    if stream is None:
        if not options.may_create:
            return None
        check_creation(context)
        stream = Stream()
    if stream.last_id == ID_MAX:
        raise CommandError(
            "ERR The stream has exhausted the last possible ID, unable to add more items"
        )
    new_id = max(lowest, stream.last_id + 1)
    if new_id > highest:
        raise CommandError(NOT_ABOVE_TOP)
    counters = counters_record(new_id, stream.deleted_id, stream.entries_added + 1)
    edit(context, key, Edit("xadd", (entry_record(new_id, words), counters)))
    if options.strategy:
        _trim(context, arguments, stream, options, new_id)
    return id_reply(new_id)


def _allowed_ids(text: bytes, now_ms: int) -> tuple[int, int]:
    """Returns the lowest and the highest id that fit the id argument of XADD."""
    if text == b"*":
        return now_ms << 64, ID_MAX
    if text.endswith(b"-*"):
        lowest = id_argument(text[:-1] + b"0")
        return lowest, lowest | PART_MAX
    given = id_argument(text)
    return given, given


@command(
    "XTRIM", arity=-4, flags=Flag.WRITE, group=Group.STREAM, since="5.0.0",
    summary="Removes the oldest entries of a stream.",
    complexity="O(M) for M removed entries." + _ACKED_COST,
    keys=[DELETE], categories=["@stream"], tips=VARYING,
    arguments=[KEY, Argument("trim", "block", arguments=TRIMMING), MODE],
    history=[("6.2.0", "First version with `MINID` and `LIMIT`."), _MODE_HISTORY],
    event=stream_events,
)  # fmt: skip
def xtrim(context: Context, arguments: list[bytes]) -> Reply:
    """XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [mode]: how many were removed."""
    options = _parse_options(arguments, is_adding=False)
    if options.end < len(arguments):
        raise CommandError(SYNTAX)
    options.check()
    if not options.strategy:
        raise _syntax("XTRIM must be called with a trimming strategy")
    options.check_limit()
    stream = context.database.open_collection(arguments[1], Stream)
    if stream is None:
        return ZERO
    return integer(_trim(context, arguments, stream, options))


@command(
    "XDEL", arity=-3, flags=Flag.WRITE | Flag.FAST, group=Group.STREAM, since="5.0.0",
    summary="Removes entries of a stream by their ids.",
    complexity="O(log N) for each id, where N is the number of entries.",
    keys=[DELETE], categories=["@stream"], arguments=[KEY, IDS], event=stream_events,
)  # fmt: skip
def xdel(context: Context, arguments: list[bytes]) -> Reply:
    """XDEL key id [id ...]: the number of removed entries."""
    stream = context.database.open_collection(arguments[1], Stream)
    if stream is None:
        return ZERO
    found = [one for one in distinct_id_arguments(arguments[2:]) if stream.entries.get(one)]
    if found:
        stream.prepare_removal(0, 1)  # so that the bounds of a part follow its first entry
        deleted_id = max(stream.deleted_id, *found)
        counters = counters_record(stream.last_id, deleted_id, stream.entries_added)
        edit(context, arguments[1], Edit("xdel", [*map(entry_removal, found), counters]))
    return integer(len(found))


@command(
    "XSETID", arity=-3, flags=Flag.WRITE | Flag.DENYOOM | Flag.FAST, group=Group.STREAM,
    since="5.0.0", summary="Sets the last id and the counters of a stream.", complexity="O(1)",
    keys=[UPDATE], categories=["@stream"],
    arguments=[
        KEY,
        Argument("last-id"),
        Argument("entries_added", "integer", "ENTRIESADDED", optional=True, since="7.0.0"),
        Argument("max_deleted_entry_id", "string", "MAXDELETEDID", optional=True, since="7.0.0"),
    ],
    history=[("7.0.0", "First version with `ENTRIESADDED` and `MAXDELETEDID`.")],
    event=stream_events,
)  # fmt: skip
def xsetid(context: Context, arguments: list[bytes]) -> Reply:
    """XSETID key last-id [ENTRIESADDED count] [MAXDELETEDID id]."""
    last_id, deleted_id, added = id_argument(arguments[2]), 0, None
    too_small = "ERR The ID specified in XSETID is smaller than the "
    rest = iter(arguments[3:])
    for name in map(bytes.upper, rest):
        text = next(rest, None)
        if text is None or name not in (b"ENTRIESADDED", b"MAXDELETEDID"):
            raise CommandError(SYNTAX)
        if name == b"ENTRIESADDED":
            if (added := integer_argument(text)) < 0:
                raise CommandError("ERR entries_added must be positive")
        elif (deleted_id := id_argument(text)) > last_id:
            raise CommandError(too_small + "provided max_deleted_entry_id")
    stream = context.database.open_collection(arguments[1], Stream)
    if stream is None:
        raise CommandError(NO_SUCH_KEY)
    if last_id < stream.entries.last_id:
        raise CommandError(too_small + "target stream top item")
    if added is None:
        added = stream.entries_added
    elif added < len(stream.entries):
        raise CommandError(
            "ERR The entries_added specified in XSETID is smaller than the target stream length"
        )
    counters = counters_record(last_id, deleted_id or stream.deleted_id, added)
    edit(context, arguments[1], Edit("xsetid", [counters]))
    return OK
