"""Converts between cached values and records; see docs/formats/keys-and-records.md.

A small collection is packed into the record of its key. A larger one has a record for each
element, and the record of its key names their generation. The generation is a version, so it is
never used twice. Deleting or overwriting the key writes one record, and compaction drops the
elements of all generations that no key refers to.

A load passes the tombstones of removed elements, so it would get ever slower for a short queue. A
short collection with many tombstones is therefore written again under a new generation.

The expiry in the header of a record is the time when the key next needs attention. For a hash with
expiring fields, this may be the expiry of a field, so the payload has that of the key.
"""

import hashlib
import struct
from collections.abc import Iterable, Mapping
from typing import Final
from zlib import crc32

import msgspec

from meridian_resp.keyspace.collection import (
    ChangedElement,
    Collection,
    Element,
    Summary,
    Unloaded,
)
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import ABSENT, Entry, Live
from storage.codec import decode_blob, decode_struct, encode_blob, encode_varint
from storage.errors import CorruptionError
from storage.keys import element_prefix
from storage.records import (
    HAS_EXPIRY,
    HAS_GENERATION,
    TOMBSTONE,
    TYPE_MASK,
    RecordType,
    decode_record,
    expiry_of,
)

#: First byte of the payload of a collection.
PACKED: Final = b"\0"
PER_ELEMENT: Final = b"\1"
#: Precedes the expiry of the key and one of the other two payloads.
_EXPIRING_FIELDS: Final = b"\2"
#: Maximum content of a packed collection with several elements. Each element counts as its length
#: plus one byte, and each expiry of a field as `_PACKED_EXPIRY_BYTES`.
PACKED_BYTES_MAX = 1024
_PACKED_EXPIRY_BYTES: Final = 32
#: Limits of a collection that gets a new generation. All clients wait while it is written.
_RENEWED_ELEMENTS_MAX: Final = 5000
_RENEWED_BYTES_MAX: Final = 1 << 20
#: It must have this many tombstones, in all and per element, and at most this size for each. So
#: rewrites add little to the writes that have caused them.
TOMBSTONES_MIN = 5000
TOMBSTONES_PER_ELEMENT = 20
_BYTES_PER_TOMBSTONE = 10

#: Kinds of elements.
_NAME: Final = 1
LIST_ELEMENT: Final = 2
_LONG_NAME: Final = 7
NAME_KINDS: Final = (_NAME, _LONG_NAME)
#: Longer fields and members are replaced by their SHA-256 in storage keys, because table indexes
#: keep storage keys in memory.
NAME_BYTES_MAX: Final = 256

#: The kinds whose summaries may have removed ranges.
_SHORTENED_KINDS: Final = (Kind.LIST, Kind.SORTED_SET, Kind.STREAM)
_ELEMENT: Final = int(RecordType.ELEMENT)
_HASH: Final = int(RecordType.HASH)
plain_header = struct.Struct(">BQ").pack
_expiring_header = struct.Struct(">BQQ").pack
_kind_and_crc = struct.Struct(">BI").pack
_encode = msgspec.msgpack.Encoder().encode
_summary_decoder = msgspec.msgpack.Decoder(Summary)

Records = list[tuple[bytes, bytes]]


def write_entry(
    batch: Records, storage_key: bytes, entry: Entry, version: int, list_threshold_bytes: int
) -> None:
    """Appends the records of a changed key that exists.

    A list with an element of at least `list_threshold_bytes` is not packed; 0 disables this.
    """
    value, flags, expiry_ms, prefix = entry.value, entry.kind, entry.expire_at_ms, b""
    if entry.fields_due_ms:
        prefix = _EXPIRING_FIELDS + expiry_ms.to_bytes(8)
        expiry_ms = _earliest_ms(entry)
    if isinstance(value, bytes):
        payload = value
    elif (
        entry.generation
        or isinstance(value, Unloaded)
        or not is_small(value, list_threshold_bytes)
    ):
        summary = _write_elements(batch, storage_key, entry, value, version)
        payload = encode_varint(entry.generation) + prefix + PER_ELEMENT + _encode(summary.items())
        flags |= HAS_GENERATION
    else:
        value.changes = None
        payload = prefix + PACKED + value.pack()
    if expiry_ms:
        header = _expiring_header(flags | HAS_EXPIRY, version, expiry_ms)
    else:
        header = plain_header(flags, version)
    batch.append((storage_key, header + payload))


def _earliest_ms(entry: Entry) -> int:
    return min(entry.fields_due_ms, entry.expire_at_ms or entry.fields_due_ms)


def is_small(value: Collection, list_threshold_bytes: int) -> bool:
    is_limited = list_threshold_bytes and value.kind == Kind.LIST
    if is_limited and any(len(text) >= list_threshold_bytes for _, text in value.records()):
        return False
    count = len(value)
    size = value.content_bytes + count + _PACKED_EXPIRY_BYTES * value.expiring
    return count == 1 or size <= PACKED_BYTES_MAX


def renew_if_due(batch: Records, storage_key: bytes, entry: Entry, version: int) -> bool:
    """Writes the elements under a new generation if that is worth it; returns whether it did.

    The entry must have a generation. Call `write_entry` afterwards.
    """
    value = entry.value
    if isinstance(value, Unloaded):  # it has a whole value after the last slice of a long removal
        value = b"" if value.value is None or value.summary.removals else value.value
    if isinstance(value, bytes) or value.tombstones < TOMBSTONES_MIN:
        return False
    size_bytes = value.content_bytes + value.count * len(storage_key)
    if value.count > _RENEWED_ELEMENTS_MAX or size_bytes > _RENEWED_BYTES_MAX:
        return False
    cost = max(TOMBSTONES_PER_ELEMENT * value.count, size_bytes // _BYTES_PER_TOMBSTONE)
    if value.tombstones < cost:
        return False
    _write_generation(batch, storage_key, entry, value, version)
    return True


def _write_generation(
    batch: Records, storage_key: bytes, entry: Entry, value: Collection, version: int
) -> None:
    entry.generation = version
    value.track()
    batch += element_records(element_prefix(storage_key, version), value.records(), version)


def _write_elements(
    batch: Records, storage_key: bytes, entry: Entry, value: Collection | Unloaded, version: int
) -> Summary:
    if isinstance(value, Unloaded):
        summary, whole = value.summary, value.value
    else:
        if not entry.generation:
            _write_generation(batch, storage_key, entry, value, version)
        summary, whole = Summary.of(value), value
    elements = value.take_changes()
    for suffix, payload in elements:
        if payload is None and whole and summary.bounds[0] <= suffix < summary.bounds[1]:
            whole.tombstones += 1
    batch += element_records(element_prefix(storage_key, entry.generation), elements, version)
    return summary


def element_records(prefix: bytes, elements: Iterable[ChangedElement], version: int) -> Records:
    """Returns (storage key, record) for elements of the generation with this prefix."""
    header, tombstone = (
        plain_header(_ELEMENT, version),
        plain_header(_ELEMENT | TOMBSTONE, version),
    )
    return [
        (prefix + key, tombstone if payload is None else header + payload)
        for key, payload in elements
    ]


def live_of(record: bytes, collections: Mapping[int, type[Collection]]) -> Live:
    """Decodes the value in a metadata record.

    Raises:
        CorruptionError: there is no valid value.
    """
    if record[0] == 0:
        return record[9:]
    decoded = decode_record(record)
    if decoded.tombstone:
        return ABSENT
    expire_at_ms, payload = decoded.expiry_ms or 0, decoded.payload
    if decoded.type == Kind.STRING:
        return Entry(Kind.STRING, payload, expire_at_ms) if expire_at_ms else payload
    collection = collections.get(decoded.type)
    has_expiries = payload[:1] == _EXPIRING_FIELDS and decoded.type == Kind.HASH
    if has_expiries:
        expire_at_ms, payload = int.from_bytes(payload[1:9]), payload[9:]
    if collection is None or payload[:1] != (PER_ELEMENT if decoded.generation else PACKED):
        raise CorruptionError("", None, f"the value of type {decoded.type} is malformed")
    value: Collection | Unloaded
    if decoded.generation:
        value = Unloaded(collection, _summary_of(payload[1:], decoded.type))
    else:
        value = collection.unpack(payload[1:])
    entry = Entry(decoded.type, value, expire_at_ms, decoded.generation)
    if has_expiries or value.expiring:
        entry.fields_due_ms = value.first_expiry_ms
        if not (has_expiries and entry.fields_due_ms and _earliest_ms(entry) == decoded.expiry_ms):
            raise CorruptionError("", None, "the expiries of a hash do not match its header")
    return entry


def has_expiring_fields(record: bytes) -> bool:
    """Returns whether a metadata record with an expiry in its header has expiring fields."""
    is_hash = record[0] & TYPE_MASK == _HASH
    return is_hash and decode_record(record).payload[:1] == _EXPIRING_FIELDS


def key_expiry_of(record: bytes) -> int:
    """Returns the expiry of the key itself from its metadata record; 0 for none."""
    if has_expiring_fields(record):
        return int.from_bytes(decode_record(record).payload[1:9])
    return expiry_of(record) or 0


def _summary_of(encoded: bytes, kind: int) -> Summary:
    summary = decode_struct(_summary_decoder, encoded, "a collection")
    end = left = summary.count
    for index, count in summary.removals:
        # The index of a group or consumer is not an offset. At least the counters precede it.
        start = min(index, 1) if kind == Kind.STREAM else index
        if not 0 <= start < start + count <= end or kind not in _SHORTENED_KINDS:
            raise CorruptionError("", None, "a collection has an invalid removed range")
        end, left = start, left - count
    if kind == Kind.STREAM and len(summary.removals) > 1:
        raise CorruptionError("", None, "a stream has several removed ranges")
    if summary.expiries is not None:
        expiring, first_ms, empty_at_ms = summary.expiries
        is_end_valid = first_ms <= empty_at_ms if expiring == left else not empty_at_ms
        if not (0 < expiring <= left and first_ms > 0 and is_end_valid):
            raise CorruptionError("", None, "a hash has invalid expiries")
    if left <= 0 or summary.content_bytes < 0:
        raise CorruptionError("", None, "a collection has an invalid size")
    return summary


# --- fields and members ---


def named_element(name: bytes, payload: bytes) -> Element:
    """Encodes a field or member."""
    if len(name) <= NAME_BYTES_MAX:
        return _kind_and_crc(_NAME, crc32(name)) + name, payload
    key = _kind_and_crc(_LONG_NAME, crc32(name)) + hashlib.sha256(name).digest()
    return key, encode_blob(name) + payload


def removed_element(name: bytes) -> ChangedElement:
    """Encodes a field or member that was removed."""
    return named_element(name, b"")[0], None


def payloads_by_name(elements: Iterable[Element]) -> dict[bytes, bytes]:
    """Decodes results of `named_element`. Raises CorruptionError."""
    found = {}
    for key, payload in elements:
        if key[0] == _NAME:
            found[key[5:]] = payload
        elif key[0] == _LONG_NAME:
            name, end = decode_blob(payload, 0)
            found[name] = payload[end:]
        else:
            raise CorruptionError("", None, f"an element has the unknown kind {key[0]}")
    return found
