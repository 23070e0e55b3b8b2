"""Bytes of log entries: what a WAL record and a replication message contain.

    payload := format u8 = 2 | entry*
    entry   := length u32 | kind u8 | group u32 | term u32 | index u64 | version u64 | body
    effects := databases u8 | (keyspace id u32 | keys i64 | expiring i64)* | count u32 | effect*
    effect  := key length u32 | value length u32 | key | value

An entry is encoded once, by the node that creates it. `length` covers the whole entry, so that it
can be cut out of a payload without decoding its body. The format byte distinguishes entries from
batches (batch_format.py), which the same log may contain. Integers are big endian. The bytes are
described in docs/formats/log-entries.md.
"""

import enum
import struct
from typing import TYPE_CHECKING, NamedTuple

from attrs import frozen

from storage.errors import CorruptionError, FormatVersionError
from storage.keys import SLOT_COUNT

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator, Mapping, Sequence

FORMAT = 2
FORMAT_BYTE = bytes((FORMAT,))

#: length, kind, group, term, index, version.
HEADER = struct.Struct(">IBIIQQ")
HEADER_BYTES = HEADER.size  # 29
#: Keyspace id, keys, expiring. Signed, because an estimate can fall below 0.
COUNTS = struct.Struct(">Iqq")

_EFFECT = struct.Struct(">II")
_NUMBER = struct.Struct(">I")
_POSITION = struct.Struct(">IQ")
_pack_effect = _EFFECT.pack
_unpack_effect = _EFFECT.unpack_from
_unpack_effect_and_slot = struct.Struct(">IIH").unpack_from
_KEY_BYTES_MIN = 8  # slot, keyspace id, terminator
_RECORD_BYTES_MIN = 9  # flags, version
#: `bytes.join` allocates 80 bytes per part, and a node sends no keepalives during the call.
_JOINED_PARTS_MAX = 100_000


class EntryKind(enum.IntEnum):
    """What the body of an entry is. The values are on disk and on the wire."""

    EFFECTS = 0
    """The changes that one tick made to a partition."""
    EMPTY = 1
    """No body. This is the no-op entry that each leader appends first."""
    CONFIGURATION = 2
    """Which nodes have replicas, as `cluster/replication` encodes it."""
    RECOUNT = 3
    """Exact key counts, as `COUNTS`, which replace estimated ones."""
    SPLIT = 4
    """Slots go to new groups (`group_state.encode_split`)."""
    COMMITTED = 5
    """The commit indexes of several groups. In the WAL only, not in the log of a group."""
    CREATED = 6
    """This node has created a replica. The body is its initial `GroupState`. In the WAL only."""
    DROPPED = 7
    """This node has dropped its copy of a group. In the WAL only."""


@frozen
class EntryHeader:
    """The fields of an entry that can be read without decoding its body."""

    length: int
    kind: int
    group: int
    term: int
    index: int
    version: int


class KeyCounts(NamedTuple):
    """How many keys a database has in the partition after the entry."""

    keyspace: int
    keys: int
    expiring: int


def next_keyspace(keyspace: int) -> int:
    """Returns the keyspace id of a partition after FLUSHALL.

    The highest bit is set to avoid small ids. The node may have used those before it joined a
    cluster, and the engine may still have their records.
    """
    return (keyspace + 1) & 0xFFFFFFFF | 0x80000000


def encode_effects(
    group: int,
    term: int,
    index: int,
    version: int,
    effects: Sequence[tuple[bytes, bytes]],
    counts: Sequence[KeyCounts] = (),
) -> bytes:
    """Returns the entry with these (key, value) pairs.

    Args:
        version: the highest record version in the group's log so far.
        counts: the key counts of the partition if they have changed, otherwise empty.
    """
    parts = [b"", bytes((len(counts),))]
    for count in counts:
        parts.append(COUNTS.pack(*count))
    parts.append(_NUMBER.pack(len(effects)))
    for key, value in effects:
        parts += (_pack_effect(len(key), len(value)), key, value)
    if len(parts) > _JOINED_PARTS_MAX:
        parts = [b"", *_join_in_steps(parts)]
    length = HEADER_BYTES + sum(map(len, parts))
    parts[0] = HEADER.pack(length, 0, group, term, index, version)
    return b"".join(parts)


def _join_in_steps(parts: list[bytes]) -> Iterator[bytes]:
    for start in range(0, len(parts), _JOINED_PARTS_MAX):
        yield b"".join(parts[start : start + _JOINED_PARTS_MAX])


def encode_empty(group: int, term: int, index: int, version: int) -> bytes:
    """Returns an entry without a body."""
    return HEADER.pack(HEADER_BYTES, EntryKind.EMPTY, group, term, index, version)


def encode_entry(
    kind: EntryKind, group: int, term: int, index: int, version: int, body: bytes
) -> bytes:
    """Returns an entry of any kind; the body is the entry from `HEADER_BYTES` on."""
    return HEADER.pack(HEADER_BYTES + len(body), kind, group, term, index, version) + body


def encode_committed(positions: Mapping[int, int]) -> bytes:
    """Returns the record of commit indexes, by group."""
    body = b"".join([_POSITION.pack(group, index) for group, index in positions.items()])
    return HEADER.pack(HEADER_BYTES + len(body), EntryKind.COMMITTED, 0, 0, 0, 0) + body


def encode_payload(entries: Iterable[bytes]) -> bytes:
    """Returns the payload of a WAL record."""
    return FORMAT_BYTE + b"".join(entries)


def decode_payload(payload: bytes) -> list[bytes]:
    """Returns the entries of a WAL record.

    Raises:
        CorruptionError, FormatVersionError: these are not whole entries of this format.
    """
    if payload[:1] != FORMAT_BYTE:
        raise FormatVersionError("log entries", payload[0] if payload else 0, FORMAT)
    return split_entries(payload, 1)


def split_entries(data: bytes, offset: int = 0) -> list[bytes]:
    """Splits the data from `offset` on into entries.

    Raises:
        CorruptionError: the last one does not end where the data ends.
    """
    entries = []
    end = len(data)
    while offset < end:
        if offset + HEADER_BYTES > end:
            raise CorruptionError("", offset, "the data ends inside the header of a log entry")
        length = _NUMBER.unpack_from(data, offset)[0]
        if length < HEADER_BYTES or offset + length > end:
            raise CorruptionError("", offset, f"a log entry cannot have {length} bytes here")
        entries.append(data[offset : offset + length])
        offset += length
    return entries


def decode_header(entry: bytes) -> EntryHeader:
    """Returns the header of an entry that `split_entries` has cut out."""
    return EntryHeader(*HEADER.unpack_from(entry))


def decode_effects(entry: bytes) -> list[tuple[bytes, bytes]]:
    """Returns the (key, value) pairs of an entry of kind EFFECTS.

    Raises:
        CorruptionError: the body does not fit the entry.
    """
    size = len(entry)
    try:
        offset = HEADER_BYTES + 1 + entry[HEADER_BYTES] * COUNTS.size
        count = _NUMBER.unpack_from(entry, offset)[0]
        offset += 4
        effects = []
        for _ in range(count):
            key_length, value_length = _unpack_effect(entry, offset)
            start = offset + 8
            middle = start + key_length
            offset = middle + value_length
            effects.append((entry[start:middle], entry[middle:offset]))
    except (IndexError, struct.error) as error:
        raise CorruptionError("", size, "a log entry ends inside its body") from error
    if offset != size:
        raise CorruptionError("", offset, "the effects of a log entry do not end with it")
    return effects


def check_effects(entry: bytes) -> None:
    """Checks that an entry of kind EFFECTS from another node can be applied.

    Raises:
        CorruptionError: the body does not fit the entry, or has records other than data records.
    """
    try:
        offset = HEADER_BYTES + 5 + entry[HEADER_BYTES] * COUNTS.size
        for _ in range(_NUMBER.unpack_from(entry, offset - 4)[0]):
            key_length, value_length, slot = _unpack_effect_and_slot(entry, offset)
            if (
                slot >= SLOT_COUNT
                or key_length < _KEY_BYTES_MIN
                or value_length < _RECORD_BYTES_MIN
            ):
                raise CorruptionError("", offset, "a log entry has a malformed record")
            offset += 8 + key_length + value_length
    except (IndexError, struct.error) as error:
        raise CorruptionError("", len(entry), "a log entry ends inside its body") from error
    if offset != len(entry):
        raise CorruptionError("", offset, "the effects of a log entry do not end with it")


def decode_counts(entry: bytes) -> list[KeyCounts]:
    """Returns the key counts of an entry of kind EFFECTS.

    Raises:
        CorruptionError: the body does not fit the entry.
    """
    end = HEADER_BYTES + 1 + entry[HEADER_BYTES] * COUNTS.size if entry[HEADER_BYTES:] else 0
    if not HEADER_BYTES < end < len(entry):
        raise CorruptionError("", HEADER_BYTES, "a log entry ends inside its key counts")
    return [KeyCounts(*row) for row in COUNTS.iter_unpack(entry[HEADER_BYTES + 1 : end])]


def decode_committed(entry: bytes) -> dict[int, int]:
    """Returns the committed index of each group in an entry of kind COMMITTED.

    Raises:
        CorruptionError: the body does not fit the entry.
    """
    if (len(entry) - HEADER_BYTES) % _POSITION.size:
        raise CorruptionError("", HEADER_BYTES, "a record of committed positions is cut off")
    return dict(_POSITION.iter_unpack(entry[HEADER_BYTES:]))
