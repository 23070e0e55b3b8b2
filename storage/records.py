"""Records, the values under storage keys, and the batches in which they are written.

    record := flags u8 | version u64 | [expiry u64] | [generation varint] | [vector] | payload
    vector := count varint | (actor varint | term varint | sequence varint) * count
    flags  := 0x0F type | 0x10 tombstone | 0x20 has expiry | 0x40 has generation | 0x80 has vector

`version` is a timestamp of a hybrid logical clock: 48 bits of milliseconds since 1970 and a 16-bit
counter. `expiry` is absolute, in milliseconds since 1970. A plain string is `struct.pack(">BQ", 0,
version) + value`, so GET returns `record[9:]`.

The record of a key with the highest version is the newest.

These bytes are on disk and on the wire; see docs/formats/keys-and-records.md.
"""

import enum
import struct
from itertools import pairwise

from attrs import frozen

from storage.batch_index import BatchIndex, BatchRun
from storage.codec import decode_varint, encode_varint
from storage.errors import CorruptionError

TYPE_MASK = 0x0F
TOMBSTONE = 0x10
HAS_EXPIRY = 0x20
HAS_GENERATION = 0x40
HAS_VECTOR = 0x80
HEADER_BYTES = 9  # flags and version; the payload of a plain record follows
#: The low bits of a version are a counter. The remaining bits are a time in milliseconds.
VERSION_COUNTER_BITS = 16

_HEADER = struct.Struct(">BQ")
_HEADER_EXPIRY = struct.Struct(">BQQ")
_pack_header = _HEADER.pack
_pack_expiry = _HEADER_EXPIRY.pack


class RecordType(enum.IntEnum):
    """The data type of a key. The numbers are on disk: never change or reuse one."""

    STRING = 0
    LIST = 1
    SET = 2
    SORTED_SET = 3
    HASH = 4
    STREAM = 5
    JSON = 6
    PAGED_STRING = 7
    ELEMENT = 14  # of a collection of any type
    SYSTEM = 15


@frozen
class VectorEntry:
    """The position of one actor in a causal vector."""

    actor: int
    term: int
    sequence: int


@frozen
class Record:
    """A decoded record. `expiry_ms` is None if the record never expires."""

    version: int
    payload: bytes = b""
    type: int = RecordType.STRING
    tombstone: bool = False
    expiry_ms: int | None = None
    generation: int = 0
    vector: tuple[VectorEntry, ...] = ()


class WriteBatch:
    """Effects that are logged and applied atomically.

    Command handlers append to the list directly, without checks, for speed. All other changes must
    use the methods, which keep the index for reads valid.

    Attributes:
        entries: (storage key, record) in write order. The last record of a key is used.
    """

    __slots__ = ("_index", "entries")

    def __init__(self) -> None:
        self.entries: list[tuple[bytes, bytes]] = []
        self._index: BatchIndex | None = None

    def put(self, key: bytes, record: bytes) -> None:
        self.entries.append((key, record))

    def clear(self) -> None:
        """Removes all effects, but keeps the list object."""
        self.entries.clear()
        self._index = None

    def replace(self, position: int, record: bytes) -> None:
        """Replaces the record of an entry."""
        self.entries[position] = self.entries[position][0], record
        self._index = None

    def coalesce(self) -> bool:
        """Keeps the last effect of each key; returns whether others were removed.

        Without this, pipelined APPENDs to one long value would log the value once per command.
        """
        newest = dict(self.entries)
        if len(newest) == len(self.entries):
            return False
        self.entries[:] = newest.items()
        self._index = None
        return True

    def runs(self, start: bytes, end: bytes) -> list[BatchRun]:
        """Returns a snapshot of at least the keys in `[start, end)`, newest run first.

        The amortized cost is logarithmic in the size of the batch; see batch_index.py.
        """
        if self._index is None:
            self._index = BatchIndex(self.entries)
        return self._index.runs(start, end)

    def get(self, key: bytes) -> bytes | None:
        """Returns the last record of a key, which may be a tombstone."""
        for run in self.runs(key, key + b"\0") if self.entries else ():
            if (record := run.get(key)) is not None:
                return record
        return None

    def __bool__(self) -> bool:
        return bool(self.entries)

    def __len__(self) -> int:
        return len(self.entries)


def encode_string(version: int, value: bytes) -> bytes:
    """Returns the record of a string without expiry and generation."""
    return _pack_header(0, version) + value


def encode_tombstone(version: int, generation: int = 0, type: int = 0) -> bytes:
    """Returns the record of a deleted key."""
    if generation:
        header = _pack_header(type | TOMBSTONE | HAS_GENERATION, version)
        return header + encode_varint(generation)
    return _pack_header(type | TOMBSTONE, version)


def encode_record(record: Record) -> bytes:
    flags = record.type | (TOMBSTONE if record.tombstone else 0)
    tail = record.payload
    if record.vector:
        flags |= HAS_VECTOR
        tail = _encode_vector(record.vector) + tail
    if record.generation:
        flags |= HAS_GENERATION
        tail = encode_varint(record.generation) + tail
    if record.expiry_ms is not None:
        return _pack_expiry(flags | HAS_EXPIRY, record.version, record.expiry_ms) + tail
    return _pack_header(flags, record.version) + tail


def decode_record(data: bytes) -> Record:
    """Decodes a record.

    Raises:
        CorruptionError: the bytes are malformed.
    """
    if len(data) < HEADER_BYTES:
        raise CorruptionError("", None, f"record of {len(data)} bytes is too short")
    flags, version = _HEADER.unpack_from(data)
    offset = HEADER_BYTES
    expiry_ms: int | None = None
    generation = 0
    vector: tuple[VectorEntry, ...] = ()
    if flags & HAS_EXPIRY:
        if len(data) < offset + 8:
            raise CorruptionError("", None, "record ends inside its expiry")
        expiry_ms = int.from_bytes(data[offset : offset + 8], "big")
        offset += 8
    if flags & HAS_GENERATION:
        generation, offset = decode_varint(data, offset)
    if flags & HAS_VECTOR:
        vector, offset = _decode_vector(data, offset)
    tombstone = bool(flags & TOMBSTONE)
    kind = flags & TYPE_MASK
    return Record(version, data[offset:], kind, tombstone, expiry_ms, generation, vector)


def version_of(record: bytes) -> int:
    """Returns the version of an encoded record."""
    return int.from_bytes(record[1:9], "big")


def is_tombstone(record: bytes) -> bool:
    return record[0] & TOMBSTONE != 0


def expiry_of(record: bytes) -> int | None:
    """Returns the absolute expiry in milliseconds, or None."""
    if record[0] & HAS_EXPIRY:
        return int.from_bytes(record[9:17], "big")
    return None


def generation_of(record: bytes) -> int:
    """Returns the generation of an encoded record, 0 if it has none."""
    flags = record[0]
    if not flags & HAS_GENERATION:
        return 0
    return decode_varint(record, 17 if flags & HAS_EXPIRY else 9)[0]


def _encode_vector(vector: tuple[VectorEntry, ...]) -> bytes:
    assert all(a.actor < b.actor for a, b in pairwise(vector)), vector
    parts = [encode_varint(len(vector))]
    for entry in vector:
        parts.append(encode_varint(entry.actor))
        parts.append(encode_varint(entry.term))
        parts.append(encode_varint(entry.sequence))
    return b"".join(parts)


def _decode_vector(data: bytes, offset: int) -> tuple[tuple[VectorEntry, ...], int]:
    count, offset = decode_varint(data, offset)
    if count > len(data):
        raise CorruptionError("", None, f"record claims a causal vector of {count} entries")
    entries = []
    for _ in range(count):
        actor, offset = decode_varint(data, offset)
        term, offset = decode_varint(data, offset)
        sequence, offset = decode_varint(data, offset)
        entries.append(VectorEntry(actor, term, sequence))
    return tuple(entries), offset
