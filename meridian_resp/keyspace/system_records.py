"""The system records of the keyspace.

These bytes are on disk; see docs/formats/keys-and-records.md, "System records".
"""

import struct
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Annotated, Final

import msgspec

from meridian_resp.keyspace.kinds import Kind
from storage.codec import decode_struct
from storage.entry_format import EntryKind, decode_effects, decode_header
from storage.errors import CorruptionError
from storage.group_state import key_ranges
from storage.keys import SYSTEM_PREFIX, is_metadata_key, keyspace_id_of, system_key
from storage.records import (
    Record,
    WriteBatch,
    decode_record,
    encode_record,
    expiry_of,
    is_tombstone,
    version_of,
)

if TYPE_CHECKING:
    from storage.group_log import GroupLog
    from storage.store import Store

COUNTS_KEY: Final = system_key("counts")
KEYSPACES_KEY: Final = system_key("keyspaces")
CLOCK_KEY: Final = system_key("clock")
LIBRARIES_KEY: Final = system_key("libraries")
POSITION_KEY: Final = system_key("position")
INDEXES_KEY: Final = system_key("indexes")
UNCOUNTED_KEY: Final = system_key("uncounted")

_count = struct.Struct(">IQQ")
_number = struct.Struct(">Q")
_id = struct.Struct(">I")


class Position(msgspec.Struct, frozen=True, array_like=True):
    """How much of the stream of a primary the data of a replica has.

    Attributes:
        history: the id of the stream.
        database: the one that the stream has selected.
        is_redis_8: the snapshot came from Redis 8 or later, whose JSON.DEL differs.
        has_own_writes: clients have changed the data, so a new connection needs a snapshot.
    """

    history: str
    offset: Annotated[int, msgspec.Meta(ge=0)]
    database: Annotated[int, msgspec.Meta(ge=0)]
    is_redis_8: bool
    has_own_writes: bool = False


_named_decoder = msgspec.msgpack.Decoder(dict[str, bytes])
_position_decoder: msgspec.msgpack.Decoder[Position | None] = msgspec.msgpack.Decoder(
    Position | None
)


def encode_counts(version: int, counts: Mapping[int, tuple[int, int]]) -> bytes:
    """Encodes the number of keys, and of keys with an expiry, per keyspace id.

    (id u32, keys u64, expiring u64)*
    """
    payload = b"".join([_count.pack(number, *both) for number, both in counts.items()])
    return encode_record(Record(version, payload, Kind.SYSTEM))


def decode_counts(record: bytes) -> dict[int, tuple[int, int]]:
    """Decodes a record of `encode_counts`. Raises CorruptionError."""
    items = _count.iter_unpack(_payload(record, _count.size))
    return {number: (keys, expiring) for number, keys, expiring in items}


def encode_keyspaces(version: int, ids: Sequence[int], next_id: int) -> bytes:
    """Encodes the next keyspace id (u32) and that of each database (u32) in order."""
    payload = b"".join([_id.pack(number) for number in (next_id, *ids)])
    return encode_record(Record(version, payload, Kind.SYSTEM))


def decode_keyspaces(record: bytes) -> tuple[list[int], int]:
    """Returns the keyspace id of each database, and the next unused id. Raises CorruptionError."""
    numbers = [number for (number,) in _id.iter_unpack(_payload(record, _id.size))]
    if not numbers:
        raise CorruptionError("", None, "the record of keyspace ids is empty")
    return numbers[1:], numbers[0]


def keyspace_ids(record: bytes | None, databases: int) -> tuple[list[int], int]:
    """Like `decode_keyspaces`, for the configured number of databases. There may be no record."""
    ids, next_id = ([], 0) if record is None else decode_keyspaces(record)
    # These databases are new in the configuration. Their numbers cannot serve as their keyspace
    # ids, because another database may have got such an id after a FLUSHDB.
    added = range(next_id, next_id + max(databases - len(ids), 0))
    return [*ids[:databases], *added], added.stop


def encode_number(version: int, number: int) -> bytes:
    """Encodes a u64."""
    return encode_record(Record(version, _number.pack(number), Kind.SYSTEM))


def decode_number(record: bytes) -> int:
    """Decodes a record of `encode_number`. Raises CorruptionError."""
    payload = _payload(record, _number.size)
    if len(payload) != _number.size:
        raise CorruptionError("", None, f"a system number has {len(payload)} bytes, expected 8")
    number: int = _number.unpack(payload)[0]
    return number


def encode_named(version: int, entries: Mapping[str, bytes]) -> bytes:
    """Encodes function libraries or the definitions of indexes, as a MessagePack map."""
    return encode_record(Record(version, msgspec.msgpack.encode(entries), Kind.SYSTEM))


def decode_named(record: bytes | None) -> dict[str, bytes]:
    """Decodes a record of `encode_named`, if there is one. Raises CorruptionError."""
    if record is None:
        return {}
    return decode_struct(_named_decoder, _payload(record, 1), "the record of libraries or indexes")


def encode_position(version: int, position: Position | None) -> bytes:
    """Encodes a MessagePack array, or nil."""
    return encode_record(Record(version, msgspec.msgpack.encode(position), Kind.SYSTEM))


def decode_position(record: bytes) -> Position | None:
    """Decodes a record of `encode_position`. Raises CorruptionError."""
    return decode_struct(_position_decoder, _payload(record, 1), "the record of the position")


def announce_loss(store: Store, returning: Mapping[int, int]) -> None:
    """Logs that a repair is about to change the tables. It must be durable before that change.

    Only this batch begins with the counts, so point-in-time recovery can recognize it.

    Args:
        returning: how many old records may become visible, per keyspace id. The counts include
            them until `recount` succeeds, because a count that is too low would hide keys.
    """
    record = store.get(COUNTS_KEY) or encode_counts(0, {})
    counts = decode_counts(record)
    if returning and not has_only_partitions(store):
        for number in filter(_is_in_use(store), returning):
            keys, expiring = counts.get(number, (0, 0))
            counts[number] = keys + returning[number], expiring + returning[number]
    version, batch = version_of(store.get(CLOCK_KEY) or record), WriteBatch()
    batch.put(COUNTS_KEY, encode_counts(version, counts))
    batch.put(UNCOUNTED_KEY, encode_number(version, 1))
    if store.get(POSITION_KEY) is not None:  # a replica needs a snapshot to get the keys back
        batch.put(POSITION_KEY, encode_position(version, None))
    store.commit(batch)


def is_uncounted(store: Store) -> bool:
    """Returns whether the keys must still be counted after the last `announce_loss`."""
    record = store.get(UNCOUNTED_KEY)
    return record is not None and decode_number(record) != 0


def has_only_partitions(store: Store) -> bool:
    """Returns whether all keys belong to a cluster, and need `recount_partitions`."""
    record = store.get(COUNTS_KEY)
    return store.group_logs.is_used and not (record and decode_counts(record))


def recount(store: Store) -> int:
    """Counts all keys again after some were lost; returns their number.

    Takes a few seconds per million keys. The store must not be in use by a keyspace.
    """
    is_in_use = _is_in_use(store)
    counts: dict[int, tuple[int, int]] = {}
    version = 0
    for key, record in store.scan(b"", SYSTEM_PREFIX):
        version = max(version, version_of(record))
        if is_tombstone(record) or not is_metadata_key(key):
            continue
        number = keyspace_id_of(key)
        if is_in_use(number):
            keys, expiring = counts.get(number, (0, 0))
            counts[number] = keys + 1, expiring + (expiry_of(record) is not None)
    batch = WriteBatch()
    batch.put(UNCOUNTED_KEY, encode_number(version, 0))
    batch.put(COUNTS_KEY, encode_counts(version, counts))
    store.commit(batch)
    return sum(keys for keys, _ in counts.values())


def recount_partitions(store: Store) -> None:
    """Marks the counts that are too low as estimates, which the leader of a partition corrects.

    A count that is too high stays, because the correction goes to all replicas, and the others
    may still have the lost keys. The marks are not durable yet, so the keys count as uncounted
    until a later start needs no new mark.
    """
    logs = store.group_logs.logs.values()
    low = [log for log in logs if not log.is_estimate and _has_uncounted_keys(log, store)]
    for log in low:
        log.doubt_counts()
    if not low:
        batch, version = WriteBatch(), max([log.version for log in logs], default=0)
        batch.put(UNCOUNTED_KEY, encode_number(version, 0))
        store.commit(batch)


def _is_in_use(store: Store) -> Callable[[int], bool]:
    """Returns a test for the keyspace ids that a database may have; see `keyspace_ids`."""
    record = store.get(KEYSPACES_KEY)
    ids, next_id = ([], 0) if record is None else decode_keyspaces(record)
    listed = set(ids)
    return lambda number: number in listed or number >= next_id


def _has_uncounted_keys(log: GroupLog, store: Store) -> bool:
    """Returns whether the count is too low now, or will be after the waiting entries."""
    counts, last = log.counts, log.last_counts()

    def is_key(key: bytes, record: bytes | None) -> bool:
        if record is None or is_tombstone(record):
            return False
        return is_metadata_key(key) and keyspace_id_of(key) == counts.keyspace

    keys = sum(
        is_key(key, record)
        for part in key_ranges(log.slots)
        for key, record in store.scan(part.start, part.end)
    )
    writes = [entry for entry in log.waiting if decode_header(entry).kind == EntryKind.EFFECTS]
    effects = dict(effect for entry in writes for effect in decode_effects(entry))
    added = sum(is_key(key, new) - is_key(key, store.get(key)) for key, new in effects.items())
    return keys > counts.keys or (last.keyspace == counts.keyspace and keys + added > last.keys)


def _payload(record: bytes, size: int) -> bytes:
    decoded = decode_record(record)
    if decoded.type != Kind.SYSTEM or len(decoded.payload) % size:
        raise CorruptionError("", None, f"a system record of {len(record)} bytes is malformed")
    return decoded.payload
