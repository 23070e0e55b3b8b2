"""The RDB encoding of streams; see docs/formats/dump-payloads.md."""

import struct
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

from meridian_resp.keyspace.collection import Element
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.slices import slice_length
from meridian_resp.protocol.numbers import INT64_MAX, INT64_MIN, parse_int64
from meridian_resp.transfer.encodings import (
    Cursor,
    encode_length,
    encode_listpack,
    encode_string,
    listpack_items,
    require,
)
from meridian_resp.types.streams.ids import ID_BYTES, PART_MAX, id_of
from meridian_resp.types.streams.value import (
    UNKNOWN,
    ConsumerGroup,
    Edit,
    Stream,
    counters_record,
    delivery_of,
    entry_record,
    tag_of,
    words_of,
)

#: Flags of an entry in a node.
_DELETED, _SAME_FIELDS = 1, 2
#: The default limits of a node in Redis.
_NODE_ENTRIES, _NODE_BYTES = 100, 4096
#: Records and listpack items that are decoded in one slice.
_SLICE_ITEMS: Final = 300
#: Copying this many bytes counts as decoding an item.
_ITEM_BYTES: Final = 256
_TIME: Final = struct.Struct("<q")


def write_stream(stream: Stream) -> Steps[list[bytes]]:
    """Encodes a stream, which must not change in the meantime, as RDB type 19."""
    entries, nodes = stream.entries, []
    remaining, per_node = iter(entries), node_length(len(stream), stream.content_bytes)
    while items := list(islice(remaining, per_node)):
        nodes.append(encode_node(items))
        yield
    rest = yield from write_counters_and_groups(stream, len(entries), entries.first_id)
    return [encode_length(len(nodes)), *nodes, *rest]


def node_length(count: int, content_bytes: int) -> int:
    """Returns the number of entries in a node, for a stream of this size."""
    return max(1, min(_NODE_ENTRIES, _NODE_BYTES * count // content_bytes))


def encode_node(items: list[bytes]) -> bytes:
    return encode_string(items[0][:ID_BYTES]) + encode_string(_node(items))


def write_counters_and_groups(stream: Stream, count: int, first_id: int) -> Steps[list[bytes]]:
    """Encodes what follows the nodes, which have `count` entries."""
    pieces = [encode_length(count), *map(_id, (stream.last_id, first_id, stream.deleted_id))]
    pieces += encode_length(stream.entries_added), encode_length(len(stream.groups))
    length = slice_length(len(stream), stream.content_bytes)
    for group in stream.groups.values():
        parts = _group_parts(group)
        while piece := b"".join(islice(parts, length)):
            pieces.append(piece)
            yield
    return pieces


def _node(items: list[bytes]) -> bytes:
    """Encodes entries relative to the first one, whose fields are those of the node."""
    base_id, shared = id_of(items[0]), words_of(items[0])[::2]
    parts: list[bytes | int] = [len(items), 0, len(shared), *shared, 0]
    for item in items:
        entry_id, words = id_of(item), words_of(item)
        is_same = words[::2] == shared
        body: list[bytes | int] = [*words[1::2]] if is_same else [len(words) // 2, *words]
        deltas = _signed((entry_id >> 64) - (base_id >> 64)), _signed(entry_id - base_id)
        parts += [_SAME_FIELDS if is_same else 0, *deltas, *body, len(body) + 3]
    return encode_listpack(parts)


def _group_parts(group: ConsumerGroup) -> Iterator[bytes]:
    yield encode_string(group.name) + _id(group.last_id)
    yield encode_length(group.entries_read & PART_MAX) + encode_length(len(group.pending))
    for item in group.pending:
        _, at_ms, count = delivery_of(item)
        yield item[:ID_BYTES] + _TIME.pack(at_ms) + encode_length(count)
    yield encode_length(len(group.consumers))
    for consumer in group.consumers.values():
        yield encode_string(consumer.name) + _TIME.pack(consumer.seen_ms)
        yield encode_length(len(consumer.pending))
        yield from (item[:ID_BYTES] for item in consumer.pending)


def _id(entry_id: int) -> bytes:
    return encode_length(entry_id >> 64) + encode_length(entry_id & PART_MAX)


def _signed(number: int) -> int:
    """Returns the lowest 64 bits of a number as a signed integer."""
    return (number - INT64_MIN & PART_MAX) + INT64_MIN


class StreamReader:
    """Decodes one stream. Raises CommandError if it is malformed or too large.

    Args:
        string: reads the next string from the cursor.
        check: is called with the stream and the size of its latest record. It raises an error if
            either is too large.
        revision: of the encoding, from 1 to 5.
    """

    def __init__(
        self,
        cursor: Cursor,
        string: Callable[[], Steps[bytes]],
        check: Callable[[Stream, int], None],
        revision: int,
    ) -> None:
        self._cursor = cursor
        self._string = string
        self._check = check
        self._revision = revision
        self._has_counters = revision >= 2
        self._stream = Stream()
        self._decoded = 0

    def read(self) -> Steps[Stream]:
        stream, entries = self._stream, self._stream.entries
        for _ in range(self._cursor.length()):
            base = yield from self._string()
            require(len(base) == ID_BYTES)
            yield from self._read_node(id_of(base), listpack_items((yield from self._string())))
        require(self._cursor.length() == len(entries))
        last_id, deleted_id, added = self._id(), 0, len(entries)
        if self._has_counters:
            self._id()  # the id of the first entry, which is redundant
            deleted_id, added = self._id(), self._cursor.length()
        require(last_id >= entries.last_id and len(entries) <= added)
        yield from self._put(counters_record(last_id, deleted_id, added))
        for _ in range(self._cursor.length()):
            yield from self._read_group()
        if self._revision >= 4:
            yield from self._skip_producers()
        return stream

    def _skip_producers(self) -> Steps[None]:
        """Skips the state of `XADD IDMP`, an option that Meridian does not have."""
        cursor = self._cursor
        cursor.length()  # how long ids are kept
        cursor.length()  # how many are kept
        for _ in range(cursor.length()):
            yield from self._name()
            yield from self._pause()
            for _ in range(cursor.length()):
                yield from self._name()
                self._id()
                yield from self._pause()
        cursor.length()  # ids added
        cursor.length()  # duplicates found

    def _read_node(self, base_id: int, items: Iterator[bytes]) -> Steps[None]:
        def number() -> int:
            value = parse_int64(next(items, b""))
            require(value is not None)
            return value or 0

        def take(count: int) -> Steps[list[bytes]]:
            require(count > 0)
            self._check(self._stream, count)  # empty strings take memory, too
            taken: list[bytes] = []
            for item in islice(items, count):
                taken.append(item)
                yield from self._pause()
            require(len(taken) == count)
            return taken

        live, deleted, shared = number(), number(), (yield from take(number()))
        require(live >= 0 and deleted >= 0 and number() == 0)
        expected = len(self._stream.entries) + live
        for _ in range(live + deleted):
            flags, milliseconds = number(), (base_id >> 64) + number() & PART_MAX
            entry_id = milliseconds << 64 | base_id + number() & PART_MAX
            if flags & _SAME_FIELDS:
                pairs = zip(shared, (yield from take(len(shared))), strict=True)
                words, stored = [word for pair in pairs for word in pair], len(shared)
            else:
                words = yield from take(2 * number())
                stored = len(words) + 1
            require(number() == stored + 3)
            if not flags & _DELETED:
                require(entry_id > self._stream.entries.last_id)
                self._check(self._stream, sum(map(len, words)))
                yield from self._put(entry_record(entry_id, words))
        require(next(items, None) is None and len(self._stream.entries) == expected)

    def _read_group(self) -> Steps[None]:
        cursor, stream = self._cursor, self._stream
        name, last_id = (yield from self._name()), self._id()
        read = _signed(cursor.length()) if self._has_counters else stream.added_until(last_id)
        if read < UNKNOWN:  # the counter has overflowed in Redis
            read = INT64_MAX
        require(stream.find_group(name) is None)
        yield from self._put(ConsumerGroup(name, tag_of(name)).record(last_id, read))
        group, total = stream.groups[tag_of(name)], cursor.length()
        # By raw ids, because a client can choose integers that all have the same hash.
        unowned: dict[bytes, tuple[int, int]] = {}
        for _ in range(total):
            raw_id = cursor.take(ID_BYTES)
            unowned[raw_id] = self._time(), cursor.length()
            yield from self._pause()
        for _ in range(cursor.length()):
            consumer = yield from self._name()
            tag = tag_of(consumer)
            require(tag not in group.consumers)
            yield from self._put(group.consumer_record(consumer, self._time()))
            if self._revision >= 3:
                cursor.take(_TIME.size)  # when it last got an entry, which no command here shows
            for _ in range(cursor.length()):
                raw_id = cursor.take(ID_BYTES)
                require(raw_id in unowned)
                delivery = group.delivery_record(id_of(raw_id), tag, *unowned.pop(raw_id))
                yield from self._put(delivery)
        require(len(group.pending) == total)
        require(self._revision < 5 or cursor.length() == 0)  # entries that XNACK has released

    def _name(self) -> Steps[bytes]:
        name = yield from self._string()
        self._check(self._stream, len(name))
        return name

    def _id(self) -> int:
        return self._cursor.length() << 64 | self._cursor.length()

    def _time(self) -> int:
        at_ms: int = _TIME.unpack(self._cursor.take(_TIME.size))[0]
        require(at_ms >= 0)
        return at_ms

    def _put(self, record: Element) -> Steps[None]:
        self._stream.apply(Edit("", [record]))
        self._decoded += len(record[1]) // _ITEM_BYTES
        return self._pause()

    def _pause(self) -> Steps[None]:
        self._decoded += 1
        if self._decoded >= _SLICE_ITEMS:
            self._decoded = 0
            yield
