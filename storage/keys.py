"""Storage keys: map user keys and elements of collections to one sorted key space.

    metadata key := slot u16 | keyspace id u32 | escaped user key | 00 00
    element key  := metadata key | generation u64 | kind u8 | element bytes
    system key   := FF FF | ascii name

All integers are big endian. In the user key, every 00 is replaced by 00 FF, so the final 00 00
sorts before any continuation. A key therefore sorts before its own elements and before all keys of
which it is a prefix. All data of a slot is one contiguous range, and so is all data of a user key.

The slot is that of Redis Cluster: the CRC16 (`binascii.crc_hqx`, the same polynomial, in C) of the
key modulo 16384. If the key contains a non-empty `{tag}`, only the tag is hashed. The first byte
is thus 0 to 63 for data and 255 for system records. It selects the shard of the memtable.

These bytes are on disk; see docs/formats/keys-and-records.md.
"""

import struct
from binascii import crc_hqx
from bisect import bisect_left, bisect_right
from collections.abc import Iterable

from attrs import frozen

from storage.errors import CorruptionError

SLOT_COUNT = 16384
SYSTEM_SLOT = 0xFFFF
SYSTEM_PREFIX = b"\xff\xff"
TERMINATOR = b"\x00\x00"
PREFIX_BYTES = 6  # slot and keyspace id
#: The kind of the element that marks a generation which is still being written.
DRAFT_MARKER = b"\x00"

_PREFIX = struct.Struct(">HI")
_GENERATION_AND_KIND = struct.Struct(">QB")
_pack_prefix = _PREFIX.pack
# Searching bytes for an integer is several times faster than for bytes.
_OPEN_BRACE = ord("{")
#: Keys up to this length without a 00 byte or hash tag are encoded in one step.
SHORT_KEY_BYTES_MAX = 512
#: Functions that pack (slot, keyspace id, key), by key length. With the slot this takes 0.15 us, a
#: third less than joining the parts (2026-11-29).
PACK_SHORT_KEY = [struct.Struct(f">HI{n}s2x").pack for n in range(SHORT_KEY_BYTES_MAX + 1)]


@frozen
class KeyRange:
    """Keys from `start` to `end`, which is exclusive."""

    start: bytes
    end: bytes


@frozen
class ParsedKey:
    """The parts of a storage key.

    `generation`, `kind` and `element` are None for a metadata key. A system key has slot 0xFFFF,
    keyspace id 0 and its name as `user_key`.
    """

    slot: int
    keyspace_id: int
    user_key: bytes
    generation: int | None = None
    kind: int | None = None
    element: bytes | None = None


def hash_tag(user_key: bytes) -> bytes:
    """Returns the part of the key that determines its slot, as in Redis Cluster."""
    start = user_key.find(b"{")
    if start >= 0:
        end = user_key.find(b"}", start + 1)
        if end > start + 1:
            return user_key[start + 1 : end]
    return user_key


def slot_of(user_key: bytes) -> int:
    """Returns the hash slot of a user key, 0 to 16383."""
    if _OPEN_BRACE in user_key:
        return crc_hqx(hash_tag(user_key), 0) & 16383
    return crc_hqx(user_key, 0) & 16383


def metadata_key(keyspace_id: int, user_key: bytes) -> bytes:
    """Returns the storage key of a user key's metadata record (about 0.4 us)."""
    if _OPEN_BRACE in user_key:
        slot = crc_hqx(hash_tag(user_key), 0) & 16383
    else:
        slot = crc_hqx(user_key, 0) & 16383
    if 0 in user_key:
        user_key = user_key.replace(b"\x00", b"\x00\xff")
    return _pack_prefix(slot, keyspace_id) + user_key + TERMINATOR


def element_prefix(metadata: bytes, generation: int) -> bytes:
    """Returns the common prefix of all elements of one generation of a collection."""
    return metadata + generation.to_bytes(8, "big")


def element_key(metadata: bytes, generation: int, kind: int, element: bytes) -> bytes:
    """Returns the storage key of an element of the collection with this metadata key."""
    return metadata + _GENERATION_AND_KIND.pack(generation, kind) + element


def system_key(name: str) -> bytes:
    return SYSTEM_PREFIX + name.encode("ascii")


def is_system_key(key: bytes) -> bool:
    return key.startswith(SYSTEM_PREFIX)


def keyspace_id_of(key: bytes) -> int:
    """Returns the keyspace id of a data key. Must not be called for system keys."""
    return int.from_bytes(key[2:PREFIX_BYTES], "big")


def metadata_length(key: bytes) -> int:
    """Returns the length of the metadata key at the start of a data key.

    It equals `len(key)` only for a metadata key.

    Raises:
        CorruptionError: the user key has no terminator.
    """
    # The first match is the terminator, because an escaped 00 byte is always followed by FF.
    position = key.find(TERMINATOR, PREFIX_BYTES)
    if position < 0:
        raise CorruptionError("", None, f"storage key {key[:40]!r} has no terminator")
    return position + 2


def owner_of(key: bytes) -> bytes:
    """Returns the metadata key at the start of an element key; empty for any other key."""
    end = key.find(TERMINATOR, PREFIX_BYTES) + 2
    return key[:end] if 1 < end < len(key) else b""


def element_prefix_of(key: bytes) -> bytes:
    """Returns the `element_prefix` at the start of an element key; empty for any other key."""
    end = len(owner_of(key)) + 8
    return key[:end] if 8 < end <= len(key) else b""


def is_metadata_key(key: bytes) -> bool:
    """Returns whether this is the key of a metadata record, not of an element or system record."""
    return key[:2] != SYSTEM_PREFIX and metadata_length(key) == len(key)


def user_key_of(key: bytes) -> bytes:
    """Returns the user key of a metadata or element key."""
    raw = key[PREFIX_BYTES : metadata_length(key) - 2]
    return raw.replace(b"\x00\xff", b"\x00") if 0 in raw else raw


def parse_key(key: bytes) -> ParsedKey:
    """Decodes any storage key.

    Raises:
        CorruptionError: the bytes are malformed.
    """
    if key[:2] == SYSTEM_PREFIX:
        return ParsedKey(SYSTEM_SLOT, 0, key[2:])
    if len(key) < PREFIX_BYTES:
        raise CorruptionError("", None, f"storage key {key!r} is too short")
    slot, keyspace_id = _PREFIX.unpack_from(key)
    end = metadata_length(key)
    user_key = user_key_of(key)
    if end == len(key):
        return ParsedKey(slot, keyspace_id, user_key)
    if len(key) < end + _GENERATION_AND_KIND.size:
        raise CorruptionError("", None, f"element key {key[:40]!r} is too short")
    generation, kind = _GENERATION_AND_KIND.unpack_from(key, end)
    element = key[end + _GENERATION_AND_KIND.size :]
    return ParsedKey(slot, keyspace_id, user_key, generation, kind, element)


def slot_range(slot: int) -> tuple[bytes, bytes]:
    """Returns (start, exclusive end) of all data of a slot."""
    return slot.to_bytes(2, "big"), (slot + 1).to_bytes(2, "big")


def after_prefix(prefix: bytes) -> bytes:
    """Returns the smallest key greater than every key that begins with `prefix`.

    If the prefix consists of FF bytes only, there is no such key. The result is then 64 FF bytes,
    which is greater than any existing key.
    """
    stripped = prefix.rstrip(b"\xff")
    if not stripped:
        return b"\xff" * 64
    return stripped[:-1] + bytes((stripped[-1] + 1,))


class KeyRanges:
    """A set of key ranges. Ranges that overlap or touch are merged."""

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        for part in sorted(ranges, key=lambda part: part.start):
            if self._ends and part.start <= self._ends[-1]:
                self._ends[-1] = max(self._ends[-1], part.end)
            elif part.start < part.end:
                self._starts.append(part.start)
                self._ends.append(part.end)

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Returns whether one of the ranges overlaps `[start, end)`."""
        index = bisect_right(self._ends, start)
        return index < bisect_left(self._starts, end)
