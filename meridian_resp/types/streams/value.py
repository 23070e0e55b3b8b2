"""The value of a stream: its entries and its consumer groups.

A stream is a set of records (docs/formats/keys-and-records.md): one for its counters, and one for
each entry, group, consumer and pending entry. A command changes it by putting and removing
records. Loading a stream puts the same records, so memory and storage cannot disagree.

`count` and `content_bytes` describe all records. The counters always have one, so a stream without
entries is not deleted.
"""

import hashlib
import struct
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, islice
from typing import TYPE_CHECKING, ClassVar, Final, cast

import attrs
import msgspec

from meridian_resp.keyspace import stored_elements
from meridian_resp.keyspace.collection import ALL_ELEMENTS, ChangedElement, Collection, Element
from meridian_resp.keyspace.digests import mixed
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.stored_elements import existing
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.types.streams.ids import ID_BYTES, ID_MAX, Timeline, format_id, id_of
from meridian_resp.types.streams.stored_entries import StoredEntries
from storage.codec import checksum, decode_struct
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.collection import Summary
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.stored_elements import StoredElements

#: In place of the number of entries that a group has read.
UNKNOWN: Final = -1
#: The first protocol version in which a summary may have the removal of a group or consumer.
GROUP_REMOVAL_PROTOCOL: Final = 17

#: The first byte of a key suffix. A state is the counters, a group or a consumer.
_ENTRY, _STATE, _PENDING = b"\3", b"\4", b"\5"
#: The key suffixes of entries sort before this, and all others do not.
ENTRIES_END: Final = _STATE
_TAG_BYTES: Final = 16
#: Lengths of key suffixes.
_GROUP_KEY_BYTES: Final = 1 + _TAG_BYTES
_CONSUMER_KEY_BYTES: Final = 1 + 2 * _TAG_BYTES
#: Estimated memory of a pending entry.
_PENDING_BYTES: Final = 115
_COUNTERS: Final = struct.Struct(">16s16sq")
_GROUP: Final = struct.Struct(">16sq")
_CONSUMER: Final = struct.Struct(">q")
_DELIVERY: Final = struct.Struct(">16sqq")
#: The index of a removed group or consumer has its checksum in the lowest 32 bits.
_POSITION_FACTOR: Final = 1 << 32
_PENDING_RECORD_BYTES: Final = _GROUP_KEY_BYTES + ID_BYTES + _DELIVERY.size


class PackedStream(msgspec.Struct, array_like=True):
    """A stream in storage; see docs/formats/keys-and-records.md."""

    records: list[tuple[bytes, bytes]]


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(PackedStream)
_decode_words = msgspec.msgpack.Decoder(list[bytes]).decode


# Not frozen, which would make creation three times slower.
@attrs.define(eq=False)
class Edit:
    """A change of a stream.

    Attributes:
        event: the name of its keyspace notification, if it has one.
        records: to put or remove, in order. A group must be put before its consumers, and these
            before their pending entries. Removing a group or consumer removes all that it has.
        trimmed: number of entries to remove from the start afterwards.
    """

    event: str
    records: Sequence[ChangedElement]
    trimmed: int = 0


@attrs.define(eq=False)
class Consumer:
    """`pending` has those items of `ConsumerGroup.pending` that were delivered to it."""

    name: bytes
    seen_ms: int = 0
    pending: Timeline = attrs.Factory(Timeline)


@attrs.define(eq=False)
class ConsumerGroup:
    """A group, and the records that change it.

    Attributes:
        tag: see `tag_of`.
        last_id: the id after which new entries are delivered.
        entries_read: how many entries were ever added up to `last_id`, or `UNKNOWN`.
        consumers: by their tags.
        pending: deliveries that are not acknowledged; see `delivery_of`.
    """

    name: bytes
    tag: bytes
    last_id: int = 0
    entries_read: int = UNKNOWN
    consumers: dict[bytes, Consumer] = attrs.Factory(dict)
    pending: Timeline = attrs.Factory(Timeline)

    def record(self, last_id: int, entries_read: int) -> Element:
        payload = _GROUP.pack(last_id.to_bytes(ID_BYTES), entries_read) + self.name
        return _STATE + self.tag, payload

    def consumer_record(self, name: bytes, seen_ms: int) -> Element:
        return _STATE + self.tag + tag_of(name), _CONSUMER.pack(seen_ms) + name

    def delivery_record(self, entry_id: int, consumer: bytes, at_ms: int, count: int) -> Element:
        """`consumer` is a tag, `count` the number of deliveries."""
        payload = _DELIVERY.pack(consumer, at_ms, min(count, INT64_MAX))
        return _PENDING + self.tag + entry_id.to_bytes(ID_BYTES), payload

    def delivery_removal(self, entry_id: int) -> ChangedElement:
        return _PENDING + self.tag + entry_id.to_bytes(ID_BYTES), None

    def removal(self, consumer: bytes = b"") -> ChangedElement:
        """Removes the consumer with this tag, or the whole group. Must be alone in its `Edit`."""
        return _STATE + self.tag + consumer, None


class Stream(Collection):
    """Entries in the order of their ids, and consumer groups.

    Attributes:
        entries: see `words_of`.
        last_id: new entries get higher ids. Its entry may have been deleted.
        deleted_id: the highest id that XDEL has removed, or 0.
        entries_added: since the stream was created.
        groups: by their tags.
    """

    __slots__ = (
        "_removing_key", "_states", "deleted_id", "entries", "entries_added", "groups", "last_id",
    )  # fmt: skip

    kind: ClassVar = Kind.STREAM
    empty_bytes: ClassVar = 700
    element_bytes: ClassVar = 48  # an object header and a place in a list

    def __init__(self) -> None:
        self.entries = Timeline()
        self.groups: dict[bytes, ConsumerGroup] = {}
        self.last_id = self.deleted_id = self.entries_added = 0
        #: The records of the counters, groups and consumers. A group precedes its consumers.
        self._states: dict[bytes, bytes] = {}
        #: Cached result of `key_of_range`, which would otherwise sort all states in each slice.
        self._removing_key = b""
        self.count = self.content_bytes = 0
        self.changes = None

    @property
    def has_counters(self) -> bool:
        return _STATE in self._states

    def find_group(self, name: bytes) -> ConsumerGroup | None:
        return self.groups.get(tag_of(name))

    def between(
        self, start: int, end: int = ID_MAX, limit: int = 0, *, backwards: bool = False
    ) -> tuple[int, Iterator[bytes]]:
        """See `Timeline.between`. A range that is too long for a part keeps the stream loaded."""
        count, items = self.entries.between(start, end, limit, backwards=backwards)
        if count > stored_elements.RANGE_ELEMENTS_MAX:
            self.is_needed_whole = True
        return count, items

    # --- the progress of groups ---

    def has_gap_from(self, entry_id: int) -> bool:
        """Returns whether XDEL may have left a gap at this id or after it."""
        return entry_id <= self.deleted_id and 0 < self.entries.first_id <= self.deleted_id

    def added_until(self, entry_id: int) -> int:
        """Returns how many entries were ever added up to an id, or `UNKNOWN`.

        It can be computed only at the ends of the stream.
        """
        length, first_id = len(self.entries), self.entries.first_id
        is_at_end = entry_id == self.last_id or (not length and entry_id < self.last_id)
        if is_at_end or not self.entries_added:
            return self.entries_added
        if entry_id > first_id or self.has_gap_from(0):
            return UNKNOWN
        return self.entries_added - length + (entry_id == first_id)

    def entries_read_by(self, group: ConsumerGroup) -> int:
        """Returns the counter of a group, or `UNKNOWN` if trimming may have passed the group."""
        is_within = 0 < self.entries.first_id <= group.last_id
        return group.entries_read if is_within else UNKNOWN

    def lag_of(self, group: ConsumerGroup) -> int | None:
        """Returns how many entries a group has not read yet; None if that is unknown."""
        read = self.entries_read_by(group)
        if read == UNKNOWN or self.has_gap_from(group.last_id) or not self.entries_added:
            read = self.added_until(group.last_id)
        return None if read == UNKNOWN else self.entries_added - read

    # --- changes ---

    def apply(self, change: Edit) -> None:
        for key, payload in change.records:
            self._put(key, payload)
        if self.changes is not None:
            self.changes.update(change.records)
        if change.trimmed:
            self.remove_range(0, change.trimmed)

    def count_records(self, change: Edit) -> int:
        for key, payload in change.records[:1]:
            if payload is None and key[:1] == _STATE:
                return self._count_owned(key)
        return len(change.records) + change.trimmed

    def _count_owned(self, key: bytes) -> int:
        """Returns the number of records of a group or consumer, including its own."""
        group, tag = self.groups[key[1:_GROUP_KEY_BYTES]], key[_GROUP_KEY_BYTES:]
        if tag:
            return 1 + len(group.consumers[tag].pending)
        return 1 + len(group.consumers) + len(group.pending)

    def remove_range(self, index: int, count: int) -> None:
        assert not index, "streams are only trimmed at their start"
        for _ in range(count):
            item = self.entries.pop_first()
            self.content_bytes -= len(_ENTRY) + len(item)
            if self.changes is not None:
                self.changes[_ENTRY + item[:ID_BYTES]] = None
        self.count -= count

    def _put(self, key: bytes, payload: bytes | None) -> None:
        kind = key[:1]
        if kind == _STATE:
            old = self._put_state(key, payload)
        elif kind == _ENTRY:
            old = self._put_entry(key[1:], payload)
        else:
            group = self.groups[key[1:_GROUP_KEY_BYTES]]
            old = _put_delivery(group, key[_GROUP_KEY_BYTES:], payload)
        if old is not None:
            self.count -= 1
            self.content_bytes -= len(key) + len(old)
        if payload is not None:
            self.count += 1
            self.content_bytes += len(key) + len(payload)

    def _put_entry(self, raw_id: bytes, payload: bytes | None) -> bytes | None:
        """Adds a new entry, or removes one and returns its payload."""
        if payload is not None:
            self.entries.add(raw_id + payload)
            return None
        item = self.entries.get(id_of(raw_id))
        assert item is not None, "handlers remove only existing entries"
        self.entries.remove(item)
        return item[ID_BYTES:]

    def _put_state(self, key: bytes, payload: bytes | None) -> bytes | None:
        """Returns the previous payload."""
        group_tag, consumer_tag = key[1:_GROUP_KEY_BYTES], key[_GROUP_KEY_BYTES:]
        if payload is None:
            if consumer_tag:
                self._remove_consumer(self.groups[group_tag], consumer_tag)
            else:
                self._remove_group(self.groups[group_tag])
            return self._states.pop(key)
        old, self._states[key] = self._states.get(key), payload
        if consumer_tag:
            consumers = self.groups[group_tag].consumers
            if old is None:
                consumers[consumer_tag] = Consumer(payload[_CONSUMER.size :])
            (consumers[consumer_tag].seen_ms,) = _CONSUMER.unpack_from(payload)
        elif group_tag:
            if old is None:
                self.groups[group_tag] = ConsumerGroup(payload[_GROUP.size :], group_tag)
            group = self.groups[group_tag]
            last_id, group.entries_read = _GROUP.unpack_from(payload)
            group.last_id = id_of(last_id)
        else:
            last_id, deleted_id, self.entries_added = _COUNTERS.unpack(payload)
            self.last_id, self.deleted_id = id_of(last_id), id_of(deleted_id)
        return old

    def _remove_consumer(self, group: ConsumerGroup, tag: bytes) -> None:
        pending = group.consumers.pop(tag).pending
        group.pending.subtract(pending)
        self._note_removed(group, pending)

    def _remove_group(self, group: ConsumerGroup) -> None:
        del self.groups[group.tag]
        self._note_removed(group, group.pending)
        for tag in group.consumers:
            key = _STATE + group.tag + tag
            self.count -= 1
            self.content_bytes -= len(key) + len(self._states.pop(key))
            if self.changes is not None:
                self.changes[key] = None

    def _note_removed(self, group: ConsumerGroup, pending: Timeline | list[bytes]) -> None:
        prefix = _PENDING + group.tag
        self.count -= len(pending)
        self.content_bytes -= len(pending) * _PENDING_RECORD_BYTES
        if self.changes is not None:
            for item in pending:
                self.changes[prefix + item[:ID_BYTES]] = None

    # --- groups and consumers that are removed in slices ---

    def range_of(self, key: bytes) -> tuple[int, int]:
        """Returns the item of `Summary.removals` that removes the group or consumer with this key.

        The index has its position among the sorted states, and a checksum of the key, because a
        lost record would shift the positions. The index is never 0, which stands for the first
        entries. The count is the number of its records. Both stay valid while `shorten` removes
        these records, because all of them sort after the key.
        """
        position = sum([one < key for one in self._states])
        return position * _POSITION_FACTOR + checksum(key), self._count_owned(key)

    def key_of_range(self, index: int, count: int) -> bytes:
        """Returns the key for a result of `range_of`. Raises CorruptionError if there is none."""
        position, key_checksum = divmod(index, _POSITION_FACTOR)
        key = sorted(self._states)[position] if 0 < position < len(self._states) else b""
        if not key or (key_checksum, count) != (checksum(key), self._count_owned(key)):
            raise CorruptionError("", None, "a removed range matches no group or consumer")
        return key

    @classmethod
    def estimate_content(cls, summary: Summary, left: int) -> int:
        """Pending entries may be far shorter than the average record."""
        if not is_group_removal(summary.removals):
            return super().estimate_content(summary, left)
        return max(summary.content_bytes - (summary.count - left) * _PENDING_RECORD_BYTES, 0)

    def shorten(self, index: int, count: int, *, by: int) -> None:
        """Removes the pending entries of a group or consumer first, and its own record last."""
        if not index:
            super().shorten(index, count, by=by)
            return
        key = self._removing_key or self.key_of_range(index, count)
        self._removing_key = key if by < count else b""
        group, tag = self.groups[key[1:_GROUP_KEY_BYTES]], key[_GROUP_KEY_BYTES:]
        items = _take_deliveries(group, tag, by)
        self._note_removed(group, items)
        if by > len(items):
            # From the front, each slice would pass the holes that earlier ones left in the dict.
            consumers = () if tag else reversed(group.consumers)
            keys = islice(chain((key + one for one in consumers), [key]), by - len(items))
            self.apply(Edit("", [(one, None) for one in keys]))

    # --- storage ---

    def pack(self) -> bytes:
        return _encode(PackedStream(list(self.records())))

    @classmethod
    def unpack(cls, packed: bytes) -> Stream:
        records = decode_struct(_decoder, packed, "a stream").records
        made = cls()
        made.load(records)
        if not made.has_counters:
            raise CorruptionError("", None, "a stream has no counters")
        return made

    def records(self) -> Iterator[Element]:
        for item in self.entries:
            yield _ENTRY + item[:ID_BYTES], item[ID_BYTES:]
        yield from self._states.items()
        for tag, group in self.groups.items():
            for item in group.pending:
                yield _PENDING + tag + item[:ID_BYTES], item[ID_BYTES:]

    def load(self, elements: Iterable[Element]) -> None:
        for key, payload in elements:
            if not self._fits(key, payload):
                raise CorruptionError("", None, f"a stream has the invalid record {key.hex()}")
            self._put(key, payload)

    def _fits(self, key: bytes, payload: bytes) -> bool:
        """Returns whether a record from storage is valid after those that are loaded."""
        kind, group = key[:1], self.groups.get(key[1:_GROUP_KEY_BYTES])
        if kind == _ENTRY:
            is_next = len(key) == 1 + ID_BYTES and id_of(key[1:]) > self.entries.last_id
            return is_next and _has_pairs(payload)
        if kind == _PENDING:
            is_whole = len(key) == _GROUP_KEY_BYTES + ID_BYTES and len(payload) == _DELIVERY.size
            return is_whole and group is not None and payload[:_TAG_BYTES] in group.consumers
        if key == _STATE:
            is_whole = len(payload) == _COUNTERS.size
            return is_whole and id_of(payload) >= self.entries.last_id
        if len(key) == _CONSUMER_KEY_BYTES and group is not None:
            name_at = _CONSUMER.size
        elif len(key) == _GROUP_KEY_BYTES:
            name_at = _GROUP.size
        else:
            return False
        is_named = len(payload) >= name_at and key.endswith(tag_of(payload[name_at:]))
        return kind == _STATE and is_named

    def take_changes(self) -> list[ChangedElement]:
        changes, self.changes = self.changes or {}, {}
        return list(changes.items())

    def bounds(self) -> tuple[bytes, bytes]:
        """Starts at the first entry, so loading skips the tombstones of trimmed entries."""
        first_id = self.entries.lowest_id
        return _ENTRY + first_id.to_bytes(ID_BYTES) if first_id else _STATE, ALL_ELEMENTS[1]

    @classmethod
    def open(cls, stored: StoredElements, summary: Summary) -> Steps[Stream]:
        """Loads all records except the entries."""
        yield from stored.keep_sorted()
        made, start = _StreamPart(), _STATE
        while True:
            part = list(islice(stored.scan(start, ALL_ELEMENTS[1]), stored.slice_length))
            made.load(existing(part))
            if len(part) < stored.slice_length:
                break
            start = part[-1][0] + b"\0"
            yield
        made.attach(stored, summary)
        return made

    def free(self, count: int) -> bool:
        return len(list(islice(self._freeing(), count))) == count

    def _freeing(self) -> Iterator[None]:
        """Drops one object in each step. A new call continues where the last one has stopped."""
        yield from self.entries.freeing()
        while self._states:
            self._states.popitem()
            yield
        while self.groups:
            group = next(reversed(self.groups.values()))
            yield from group.pending.freeing()
            while group.consumers:
                yield from next(reversed(group.consumers.values())).pending.freeing()
                group.consumers.popitem()
                yield
            self.groups.popitem()
            yield

    def encoding(self, settings: Settings) -> str:
        del settings
        return "stream"

    def digest(self, digest: bytes) -> bytes:
        """As in Redis, the digest covers the entries, but not the groups."""
        for item in self.entries:
            for part in (format_id(id_of(item)).replace(b"-", b"."), *words_of(item)):
                digest = mixed(digest, part)
        return digest

    def copy(self) -> Stream:
        made = Stream()
        made.apply(Edit("", list(self.records())))
        return made


class _StreamPart(Stream):
    """A stream whose entries stay on disk. Its groups and pending entries are in memory."""

    __slots__ = ("_read_ahead", "_stored_entries")

    def attach(self, stored: StoredElements, summary: Summary) -> None:
        """Adds the entries, after all other records were loaded."""
        count, start = summary.count - self.count, summary.bounds[0]
        if count < 0 or not self.has_counters or (count > 0) != start.startswith(_ENTRY):
            raise CorruptionError("", None, "a stream does not match its summary")
        entries = StoredEntries(stored, count, id_of(start[1:]), self.last_id, _has_pairs)
        self._stored_entries, self.entries = entries, cast(Timeline, entries)
        self._read_ahead = stored.read_ahead
        self.count, self.content_bytes = summary.count, summary.content_bytes
        self.track()

    def prepare_removal(self, index: int, count: int) -> None:
        self._stored_entries.read_first(count)

    def removal_bytes(self, index: int) -> int:
        """Only the range at 0 has entries. The others stand for groups and consumers."""
        return 0 if index else self.content_bytes // self.count

    def resident_bytes(self) -> int:
        entry_bytes = self.element_bytes + self.content_bytes // self.count
        return self._read_ahead * entry_bytes + (self.count - len(self.entries)) * _PENDING_BYTES

    def shrink(self) -> None:
        self._stored_entries.shrink()


def tag_of(name: bytes) -> bytes:
    """Returns the 16 bytes that stand for the name of a group or consumer in records."""
    return hashlib.sha256(name).digest()[:_TAG_BYTES]


def is_group_removal(removals: Sequence[tuple[int, int]]) -> bool:
    """Returns whether the removed range of a stream is a group or consumer, and not entries."""
    return any(index for index, _ in removals)


def subject_of(suffix: bytes) -> tuple[bytes, bytes, int | None]:
    """Returns the tags of the group and the consumer, and the id, as far as a record has them."""
    if suffix[:1] == _STATE:
        return suffix[1:_GROUP_KEY_BYTES], suffix[_GROUP_KEY_BYTES:], None
    return suffix[1:-ID_BYTES], b"", id_of(suffix[-ID_BYTES:])


def counters_record(last_id: int, deleted_id: int, entries_added: int) -> Element:
    ids = last_id.to_bytes(ID_BYTES), deleted_id.to_bytes(ID_BYTES)
    return _STATE, _COUNTERS.pack(*ids, min(entries_added, INT64_MAX))


def entry_record(entry_id: int, words: list[bytes]) -> Element:
    """`words` are alternating fields and values."""
    return _ENTRY + entry_id.to_bytes(ID_BYTES), _encode(words)


def entry_removal(entry_id: int) -> ChangedElement:
    return _ENTRY + entry_id.to_bytes(ID_BYTES), None


def words_of(item: bytes) -> list[bytes]:
    """Returns the alternating fields and values of an item of `Stream.entries`."""
    return _decode_words(item[ID_BYTES:])


def delivery_of(item: bytes) -> tuple[bytes, int, int]:
    """Returns the consumer's tag, the time (Unix ms) and the count of a pending entry."""
    return _DELIVERY.unpack_from(item, ID_BYTES)


def _put_delivery(group: ConsumerGroup, raw_id: bytes, payload: bytes | None) -> bytes | None:
    """Returns the previous payload."""
    old = group.pending.get(id_of(raw_id))
    if old is not None:
        group.pending.remove(old)
        group.consumers[delivery_of(old)[0]].pending.remove(old)
    if payload is not None:
        item = raw_id + payload
        group.pending.add(item)
        group.consumers[payload[:_TAG_BYTES]].pending.add(item)
    return None if old is None else old[ID_BYTES:]


def _take_deliveries(group: ConsumerGroup, consumer: bytes, most: int) -> list[bytes]:
    """Removes and returns the first pending entries of a consumer, or of all if it is empty."""
    if consumer:
        items = group.consumers[consumer].pending.pop_many(most)
        for item in items:
            group.pending.remove(item)
    else:
        items = group.pending.pop_many(most)
        for item in items:
            group.consumers[item[ID_BYTES : ID_BYTES + _TAG_BYTES]].pending.pop_first()
    return items


def _has_pairs(payload: bytes) -> bool:
    try:
        count = len(_decode_words(payload))
    except msgspec.MsgspecError:
        return False
    return count > 0 and not count % 2
