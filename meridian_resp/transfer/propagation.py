"""Describes writes as commands that have the same result on a replica, whenever they run there.

`describe` works for every change of the keyspace, so a new command needs nothing here. Where no
shorter form is known, it sends the whole key with RESTORE. `REWRITES` has the commands that are
sent as they are, or as Redis rewrites them. A command may be listed there only if Redis 7.0 has
it, and if its result depends on nothing but the keys: not on the time, on chance, on the order
of a hash table, on rounding, or on a known difference from Redis.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from meridian_resp.keyspace.changes import Change, Elements, LongRemoval, SetExpiry
from meridian_resp.keyspace.collection import Collection, Unloaded
from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.pages import PagedString
from meridian_resp.keyspace.values import NO_KIND, Entry, Live
from meridian_resp.protocol.numbers import INT64_MIN, format_double
from meridian_resp.transfer.payloads import Extension, extension_of, write_payload
from meridian_resp.types.hashes.expiries import COMMAND_EXPIRY_MS_MAX
from meridian_resp.types.hashes.value import FieldUpdate, Hash
from meridian_resp.types.lists.value import AtEnd
from meridian_resp.types.streams.ids import ID_BYTES, ID_MAX, format_id
from meridian_resp.types.streams.value import (
    Edit,
    Stream,
    delivery_of,
    is_group_removal,
    subject_of,
    words_of,
)
from meridian_resp.types.strings.commands import parse_set_options

if TYPE_CHECKING:
    from meridian_resp.session.registry import CommandSpec

Words = list[bytes]
#: Gets a command, and the key and the change of its first effect.
Rewrite = Callable[["CommandSpec", Words, bytes, Any], Words]

#: By default, Redis refuses longer arguments from clients.
_WHOLE_BYTES_MAX: Final = 512 << 20
#: The events of edits that add, delete, trim or deliver entries, and do nothing else.
_ENTRY_EVENTS: Final = frozenset({"xadd", "xdel", "xtrim", "xgroup-createconsumer", ""})


class Indescribable(Exception):
    """A value would have to be sent whole, but is too large or not in memory."""


class Extended(list[bytes]):
    """A command that Redis 7.0 without modules cannot run."""

    def __init__(self, extension: Extension, words: Words) -> None:
        super().__init__(words)
        self.extension = extension


class GroupPosition(list[bytes]):
    """XGROUP SETID after XCLAIM, which has moved the group but cannot set `entries-read`."""


def describe(key: bytes, change: Change, live: Live) -> list[Words]:
    """Returns the commands for a change, given the value after it. Raises Indescribable."""
    if isinstance(change, SetExpiry):
        at_ms = change.expire_at_ms
        return [[b"PEXPIREAT", key, b"%d" % at_ms] if at_ms else [b"PERSIST", key]]
    if isinstance(change, Elements) and isinstance(live, Entry):
        describe_elements = _BY_KIND.get(change.kind)
        commands = None if describe_elements is None else describe_elements(key, change, live)
        if commands is not None:
            return commands
    return [_whole(key, live)]


def _whole(key: bytes, live: Live) -> Words:
    if isinstance(live, bytes):
        return [b"SET", key, live]
    if live.kind == NO_KIND:
        return [b"DEL", key]
    value, expiry = _loaded(live), b"%d" % live.expire_at_ms
    if isinstance(value, PagedString):
        value = value.whole()
    if isinstance(value, bytes):
        return [b"SET", key, value, b"PXAT", expiry] if live.expire_at_ms else [b"SET", key, value]
    return _restoring(key, live, [b"REPLACE", b"ABSTTL"])


def _restoring(key: bytes, live: Live, options: Words) -> Words:
    value = _loaded(live)
    expiry = b"%d" % (live.expire_at_ms if isinstance(live, Entry) else 0)
    words = [b"RESTORE", key, expiry, finish(write_payload(value)), *options]
    extension = None if isinstance(value, bytes) else extension_of(value)
    return words if extension is None else Extended(extension, words)


def _loaded(live: Live) -> bytes | Collection:
    value = live if isinstance(live, bytes) else live.value
    if isinstance(value, bytes):
        return value
    if isinstance(value, Unloaded) or value.content_bytes > _WHOLE_BYTES_MAX:
        raise Indescribable
    return value


# --- changes of elements; None if only the whole value describes them ---


def _of_set(key: bytes, change: Elements, live: Entry) -> list[Words] | None:
    if not isinstance(change.change, dict):
        return None
    members = change.change.items()
    added = [member for member, is_added in members if is_added]
    removed = [member for member, is_added in members if not is_added]
    return _in_order(key, (b"SADD", added), (b"SREM", removed))


def _of_sorted_set(key: bytes, change: Elements, live: Entry) -> list[Words] | None:
    if isinstance(change, LongRemoval):
        ranks = [(b"%d" % index, b"%d" % (index + count - 1)) for index, count in change.change]
        return [[b"ZREMRANGEBYRANK", key, *pair] for pair in ranks]
    if not isinstance(change.change, dict):
        return None
    added: Words = []
    removed: Words = []
    for member, score in change.change.items():
        if score is None:
            removed.append(member)
        else:
            added += format_double(score), member
    return _in_order(key, (b"ZADD", added), (b"ZREM", removed))


def _of_hash(key: bytes, change: Elements, live: Entry) -> list[Words] | None:
    update = change.change
    if isinstance(update, dict):
        return _fields(key, update)
    if not isinstance(update, FieldUpdate):
        return None
    if not isinstance(live.value, Hash):  # a hash on disk has no expiring fields
        return None if any(update.expiries.values()) else _fields(key, update.values)
    by_time: dict[int, Words] = {}
    values = dict(update.values)
    for field in {**update.values, **update.expiries}:
        if at_ms := live.value.expiry_ms(field):
            by_time.setdefault(at_ms, []).append(field)
        elif field not in values:
            # HSET removes an expiry. A Redis replica ignores HPERSIST if the time has passed.
            values[field] = live.value.fields[field]
    if max(by_time, default=0) > COMMAND_EXPIRY_MS_MAX:
        return None
    commands = _fields(key, values)
    for at_ms, fields in by_time.items():
        words = [b"HPEXPIREAT", key, b"%d" % at_ms, b"FIELDS", b"%d" % len(fields), *fields]
        commands.append(Extended(Extension.FIELD_EXPIRY, words))
    return commands


def _fields(key: bytes, values: Mapping[bytes, bytes | None]) -> list[Words]:
    added: Words = []
    removed: Words = []
    for field, value in values.items():
        if value is None:
            removed.append(field)
        else:
            added += field, value
    return _in_order(key, (b"HSET", added), (b"HDEL", removed))


def _in_order(key: bytes, *commands: tuple[bytes, Words]) -> list[Words]:
    """Additions must come first, because a key that is empty in between loses its expiry."""
    return [[name, key, *words] for name, words in commands if words]


def _of_stream(key: bytes, change: Elements, live: Entry) -> list[Words] | None:
    stream, removed = live.value, 0
    if isinstance(stream, Unloaded):
        removed = stream.count - len(stream)
        found = stream.value if stream.part is None else stream.part
        stream = b"" if found is None else found
    if not isinstance(stream, Stream):
        return None
    trimming = [b"XTRIM", key, b"MAXLEN", b"%d" % (len(stream.entries) - removed)]
    if isinstance(change, LongRemoval):
        return None if is_group_removal(change.change) else [trimming]
    edit = change.change
    if isinstance(edit, Edit) and edit.event == "xsetid":
        return _counters(key, stream)
    if not isinstance(edit, Edit) or edit.event not in _ENTRY_EVENTS:
        return None
    commands = _of_stream_records(key, edit, stream)
    if commands is None:
        return None
    if edit.event != "xdel" and any(words[0] == b"XDEL" for words in commands):
        # Trimming with ACKED keeps the highest deleted id, but XDEL raises it. XSETID ignores 0-0,
        # so the replica gets 0-1 in its place. The alternative is to send the whole stream.
        deleted_id = stream.deleted_id or 1
        if deleted_id < stream.last_id:
            last_id = format_id(stream.last_id)
            commands.append([b"XSETID", key, last_id, b"MAXDELETEDID", format_id(deleted_id)])
    return [*commands, trimming] if edit.trimmed else commands


def _counters(key: bytes, stream: Stream) -> list[Words] | None:
    """Returns the commands for XSETID; None if only the whole value describes it.

    Unlike 7.0, Redis 7.4 refuses a last id below its current highest deleted id. So a first
    command sets the deleted id, with a last id that is always accepted.
    """
    if stream.last_id < stream.deleted_id:
        return None
    added = b"%d" % stream.entries_added
    last = [b"XSETID", key, format_id(stream.last_id), b"ENTRIESADDED", added]
    first = [b"XSETID", key, format_id(ID_MAX), b"MAXDELETEDID", format_id(stream.deleted_id)]
    return [first, last] if stream.deleted_id else [last]


def _of_stream_records(key: bytes, edit: Edit, stream: Stream) -> list[Words] | None:
    commands: list[Words] = []
    positions: list[Words] = []
    consumers: list[Words] = []
    has_claims = False
    for suffix, payload in edit.records:
        group_tag, consumer_tag, entry_id = subject_of(suffix)
        group, item = stream.groups.get(group_tag), suffix[-ID_BYTES:] + (payload or b"")
        text = format_id(entry_id or 0)
        if not group_tag:
            if entry_id is not None:
                is_added = payload is not None
                words = words_of(item) if is_added else []
                commands.append([b"XADD" if is_added else b"XDEL", key, text, *words])
            elif edit.event not in ("xadd", "xdel"):  # these commands also set the counters
                return None
        elif group is None or (payload is None and entry_id is None):
            return None
        elif payload is None:
            commands.append([b"XACK", key, group.name, text])
        elif entry_id is not None:
            owner, at_ms, count = delivery_of(item)
            words = [b"XCLAIM", key, group.name, group.consumers[owner].name, b"0", text]
            words += b"TIME", b"%d" % at_ms, b"RETRYCOUNT", b"%d" % count, b"FORCE", b"JUSTID"
            commands.append([*words, b"LASTID", format_id(group.last_id)])
            has_claims = True
        elif not consumer_tag:
            position = format_id(group.last_id), b"ENTRIESREAD", b"%d" % group.entries_read
            positions.append([b"XGROUP", b"SETID", key, group.name, *position])
        elif edit.event == "xgroup-createconsumer":
            name = group.consumers[consumer_tag].name
            consumers.append([b"XGROUP", b"CREATECONSUMER", key, group.name, name])
    if has_claims:  # XCLAIM creates its consumer
        return [*commands, *map(GroupPosition, positions)]
    return [*consumers, *commands, *positions]


_BY_KIND: Final[dict[Kind, Callable[[bytes, Elements, Entry], list[Words] | None]]] = {
    Kind.SET: _of_set,
    Kind.SORTED_SET: _of_sorted_set,
    Kind.HASH: _of_hash,
    Kind.STREAM: _of_stream,
}


# --- commands ---


def as_given(
    spec: CommandSpec, arguments: Words, key: bytes = b"", change: Change = None
) -> Words:
    """Returns a command under its original name, because it may have been renamed."""
    return [(spec.container or spec.name).upper().encode(), *arguments[1:]]


def _set(spec: CommandSpec, arguments: Words, key: bytes, change: Live) -> Words:
    if len(arguments) > 3 and parse_set_options(arguments).keeps_expiry:
        return _keeping_expiry(spec, arguments, key, change)
    return _whole(key, change)


def _keeping_expiry(spec: CommandSpec, arguments: Words, key: bytes, change: Live) -> Words:
    return [*_whole(key, change)[:3], b"KEEPTTL"]


def _bitop(spec: CommandSpec, arguments: Words, key: bytes, change: Live | None) -> Words:
    """Sends the result of an operation that Redis 7.0 does not have."""
    if arguments[1].upper() in (b"AND", b"OR", b"XOR", b"NOT"):
        return as_given(spec, arguments)
    return [b"DEL", key] if change is None else _whole(key, change)


def _lrem(spec: CommandSpec, arguments: Words, key: bytes, change: Change) -> Words:
    """Redis 7.4 refuses the lowest count. Like 0, it removes all matches."""
    count = b"0" if int(arguments[2]) == INT64_MIN else arguments[2]
    return [b"LREM", key, count, arguments[3]]


def _restore(spec: CommandSpec, arguments: Words, key: bytes, change: Live | None) -> Words:
    """Encodes the value again, because the given payload may be too new for the replica."""
    if change is None:
        return [b"DEL", key]
    options = arguments[4:]
    is_absolute = b"ABSTTL" in map(bytes.upper, options)
    return _restoring(key, change, options if is_absolute else [*options, b"ABSTTL"])


def _pop_from_first(spec: CommandSpec, arguments: Words, key: bytes, change: Elements) -> Words:
    """The keyspace event is the name of the command that pops at the same end."""
    assert callable(spec.event)
    (name,), popped = spec.event(arguments, key, change), change.change
    if isinstance(change, LongRemoval):
        count = change.change[0][1]
    elif isinstance(popped, tuple):
        count = popped[0].removed
    else:
        count = len(popped) if isinstance(popped, dict) else int(isinstance(popped, AtEnd))
    return [name.upper().encode(), key, b"%d" % count]


def _pop(spec: CommandSpec, arguments: Words, key: bytes, change: Elements) -> Words:
    return [spec.name[1:].upper().encode(), key]


def _move(spec: CommandSpec, arguments: Words, key: bytes, change: Elements) -> Words:
    return [spec.name[1:].upper().encode(), *arguments[1:-1]]


def _each(names: str, rewrite: Rewrite) -> Iterable[tuple[str, Rewrite]]:
    return [(name, rewrite) for name in names.split()]


_AS_GIVEN: Final = """
del unlink rename renamenx copy move flushdb flushall swapdb
mset msetnx append setrange incr decr incrby decrby setbit bitfield
lpush rpush lpushx rpushx lpop rpop lmove rpoplpush lset linsert ltrim
smove sunionstore sinterstore sdiffstore zpopmin zpopmax zdiffstore
xdel xack
xgroup|create xgroup|setid xgroup|destroy xgroup|createconsumer xgroup|delconsumer
"""

#: By the full names of commands.
REWRITES: Final[dict[str, Rewrite]] = dict(
    [
        *_each(_AS_GIVEN, as_given),
        *_each("lmpop blmpop zmpop bzmpop", _pop_from_first),
        *_each("blpop brpop bzpopmin bzpopmax", _pop),
        *_each("blmove brpoplpush", _move),
        *_each("restore restore-asking", _restore),
        ("set", _set),
        ("bitop", _bitop),
        ("lrem", _lrem),
        ("incrbyfloat", _keeping_expiry),
    ]
)


def library_commands(before: Mapping[str, bytes], after: Mapping[str, bytes]) -> list[Words]:
    """Deletes changed libraries first, because a function may have moved to another one."""
    gone = [name for name, code in before.items() if after.get(name) != code]
    new = [code for name, code in after.items() if before.get(name) != code]
    deletions = [[b"FUNCTION", b"DELETE", name.encode()] for name in gone]
    return deletions + [[b"FUNCTION", b"LOAD", code] for code in new]
