"""Iterates over the keys of a database, for SCAN, KEYS and RANDOMKEY.

Storage is ordered by slot, so keys are visited slot by slot. Within a slot, SCAN orders them by a
32-bit hash. Its cursor is `slot << 32 | hash`; all keys below it have been visited. The cursor
depends only on the keys, so it remains valid after restarts, flushes and changes of the data. A
key that exists during the whole scan is returned, and returned once, unless it is deleted and
created again. That needs all calls to go to the current leader or primary, or to one replica.
"""

import heapq
import itertools
import random
import zlib
from collections.abc import Callable, Generator, Iterable, Iterator
from typing import Final

from meridian_resp.keyspace.database import SHARDS, Database, KeyspaceState
from meridian_resp.keyspace.jobs import Steps, finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slot_listings import HASH_END, SlotListing
from meridian_resp.keyspace.store import Store
from meridian_resp.keyspace.value_records import has_expiring_fields, key_expiry_of, live_of
from meridian_resp.keyspace.values import is_living
from storage import StorageError
from storage.keys import (
    PREFIX_BYTES,
    SLOT_COUNT,
    SYSTEM_PREFIX,
    after_prefix,
    keyspace_id_of,
    user_key_of,
)
from storage.records import HAS_EXPIRY, TOMBSTONE, TYPE_MASK, expiry_of

#: Number of records after which a SCAN call returns, even with fewer keys than requested.
EXAMINED_MAX: Final = 10_000
#: Records per slice of a long command: a fraction of a millisecond, since it delays the whole
#: tick.
SLICE_RECORDS: Final = 200
#: Records or cached keys per slice of SCAN and RANDOMKEY. Most calls should need only one slice.
_SEARCHED_MAX: Final = 1000
#: SCAN makes no listing of a slot with up to this many keys.
_UNLISTED_KEYS_MAX = 100
#: SCAN makes no listing of a slot that takes up to this many calls. Looking up a listed name costs
#: as much as reading several records in order.
_REREADS_MAX = 12
#: A call ends when it has found this many more deleted or expired names than existing ones.
_MISSES_MAX = 1000
#: Looking up a listed name costs about as much as reading this many records for a new listing.
_RECORDS_PER_LOOKUP: Final = 5
_PREPARATIONS_MAX: Final = 400
#: RANDOMKEY chooses among this many consecutive keys. With one, the chance of a key would be
#: proportional to the number of empty slots before it.
_CANDIDATES: Final = 16


def _slot_bytes(slot: int) -> bytes:
    return slot.to_bytes(2, "big") if slot < SLOT_COUNT else SYSTEM_PREFIX


def _next_slot(storage_key: bytes) -> bytes | None:
    """Returns the start of the slot after that of a key; None if there is none."""
    slot = int.from_bytes(storage_key[:2], "big") + 1
    return _slot_bytes(slot) if slot < SLOT_COUNT else None


def _walk(database: Database, start: bytes) -> Iterator[tuple[bytes, bytes, int, bool]]:
    """Yields (storage key, user key, type, exists) for every record from a storage key on.

    Records of other databases and tombstones are included, with an empty user key and False, so
    that the caller can limit its work.
    """
    for part, first, end in database.parts(start, SYSTEM_PREFIX):
        if part.may_have_keys:  # do not read the records of a flushed database
            yield from _classify(part, part.scan(first, end))


def _classify(
    database: Database, records: Iterable[tuple[bytes, bytes]]
) -> Iterator[tuple[bytes, bytes, int, bool]]:
    state = database.state
    wanted = database.keyspace_id.to_bytes(4)
    now_ms = state.now_ms
    for key, record in records:
        flags = record[0]
        if key[2:PREFIX_BYTES] != wanted or flags & TOMBSTONE:
            yield key, b"", -1, False
            continue
        user_key = key[PREFIX_BYTES:-2]
        if 0 in user_key:  # only such keys are escaped
            user_key = user_key_of(key)
        if flags & HAS_EXPIRY and _has_expired(state, record, now_ms):
            if has_expiring_fields(record):
                database.get(user_key)  # deletes it, with the right notification
            else:
                database.expire(user_key)
            yield key, user_key, -1, False
            continue
        yield key, user_key, flags & TYPE_MASK, True


def _has_expired(state: KeyspaceState, record: bytes, now_ms: int) -> bool:
    """Returns whether the key of a record with an expiry, or all its fields, have expired."""
    if (expiry_of(record) or 0) > now_ms:
        return False
    is_hash = has_expiring_fields(record)
    return not (is_hash and is_living(live_of(record, state.collections), now_ms))


def scan(
    database: Database, cursor: int, count: int, *, may_pause: bool = True
) -> Steps[tuple[int, list[tuple[bytes, int]]]]:
    """Returns the next cursor of SCAN, 0 at the end, and about `count` (key, type) pairs.

    Keys with equal hashes are returned together, so there may be more than `count`. There may be
    fewer or none if many records were skipped. Expired keys are deleted by effects.

    A call reads whole slots, including their tombstones. Only a crowded slot takes several slices.
    The calls that continue in it use its listing (slot_listings.py).
    """
    slot, bound = divmod(cursor, HASH_END)
    if slot >= SLOT_COUNT:
        return 0, []
    listings = database.state.listings
    found: list[tuple[bytes, int]] = []
    listing = listings.find(database.index, database.keyspace_id, slot, bound) if bound else None
    if listing is None:
        cursor, is_crowded = yield from _scan_slots(database, cursor, count, found, may_pause)
        is_entering = not bound or cursor // HASH_END != slot
        slot, bound = divmod(cursor, HASH_END)
        if is_entering and (bound or is_crowded):
            listings.drop_slot(database.index, slot)
        if not is_crowded:
            return cursor, found
        listing = yield from _list_slot(database, slot, bound)
    listing.used_at_ms = database.state.now_ms
    bound = yield from _take_listed(database, listing, bound, count, found)
    return (slot * HASH_END + bound) % (SLOT_COUNT * HASH_END), found


def _scan_slots(
    database: Database, cursor: int, count: int, found: list[tuple[bytes, int]], may_pause: bool
) -> Steps[tuple[int, bool]]:
    """Adds keys to `found`; returns the next cursor, and whether its slot needs a listing."""
    slot, bound = divmod(cursor, HASH_END)
    in_slot: list[tuple[int, bytes, int]] = []
    current, examined, alive = slot, 0, 0
    alive_max = max(_UNLISTED_KEYS_MAX, _REREADS_MAX * count)
    start = _slot_bytes(slot)
    while True:
        pause_at = examined + _SEARCHED_MAX
        for storage_key, key, kind, is_alive in _walk(database, start):
            at = storage_key[0] << 8 | storage_key[1]
            if at != current:
                if following := _take(in_slot, found, count, current):
                    return following, False
                if len(found) >= count or examined >= EXAMINED_MAX:
                    return at << 32, False
                in_slot, current, pause_at, alive = [], at, examined + _SEARCHED_MAX, 0
            if is_alive:
                if (alive := alive + 1) > alive_max:
                    return max(cursor, at << 32), True
                order = zlib.crc32(key)
                if at != slot or order >= bound:
                    in_slot.append((order, key, kind))
            examined += 1
            if examined == pause_at and may_pause:
                start = after_prefix(storage_key)
                break
        else:
            return _take(in_slot, found, count, current), False
        yield


def _list_slot(database: Database, slot: int, bound: int) -> Steps[SlotListing]:
    """Reads the names of a slot's keys from the hash `bound` on."""
    state = database.state
    listing = SlotListing(database.index, database.keyspace_id, slot, bound, state.now_ms)
    # It is stored before the first read, so that a scan that begins meanwhile can drop it.
    state.listings.kept.append(listing)
    start, end = _slot_bytes(slot), _slot_bytes(slot + 1)
    try:
        while True:
            records = list(itertools.islice(_walk_listed(database, start, end), _SEARCHED_MAX))
            for storage_key, is_listed in records:
                if is_listed:
                    listing.add(user_key_of(storage_key))
            listing.used_at_ms = state.now_ms
            listing.records_read += len(records)
            if len(records) < _SEARCHED_MAX:
                listing.is_complete = True
                state.listings.trim(state.now_ms)
                return listing
            start = after_prefix(records[-1][0])
            yield
    finally:
        if not listing.is_complete:
            state.listings.discard(listing)


def _walk_listed(database: Database, start: bytes, end: bytes) -> Iterator[tuple[bytes, bool]]:
    """Yields each storage key in `[start, end)`, and whether a listing needs its name."""
    for part, first, last in database.parts(start, end):
        wanted = part.keyspace_id.to_bytes(4)
        for key, record in part.scan(first, last) if part.may_have_keys else ():
            yield key, key[2:PREFIX_BYTES] == wanted and _is_listed(part, key, record)


def _is_listed(database: Database, storage_key: bytes, record: bytes) -> bool:
    """Returns whether a key exists, or may only seem to be gone.

    A transaction can delete a key and then write it again. A replica may not have received a key's
    new expiry yet.
    """
    return not record[0] & TOMBSTONE or database.batch.get(storage_key) is not None


def _take_listed(
    database: Database,
    listing: SlotListing,
    bound: int,
    count: int,
    found: list[tuple[bytes, int]],
) -> Steps[int]:
    """Adds the next listed keys that still exist to `found`; returns the hash to continue at."""
    state, previous, still_listed = database.state, -1, 0
    for taken, (order, key) in enumerate(listing.names(bound)):
        if taken and order != previous:
            if len(found) >= count:
                return order
            if taken > _MISSES_MAX + 2 * len(found):
                # The names after these may all exist, for example if another scan is just ahead
                # and deletes keys. So the misses must first cost as much as a new listing.
                if 2 * still_listed < taken:
                    listing.misses += taken - still_listed
                if listing.misses * _RECORDS_PER_LOOKUP >= listing.records_read:
                    state.listings.discard(listing)
                return order
        if taken and not taken % SLICE_RECORDS:
            yield
        previous = order
        # A lookup in the cache would change the order of eviction.
        if (part := state.find_database(database.index, key)) is not None:
            state.write_changes()
            storage_key = part.storage_key(key)
            if record := part.newest_record(storage_key):
                still_listed += _is_listed(part, storage_key, record)
                ((_, _, kind, is_alive),) = _classify(part, [(storage_key, record)])
                if is_alive:
                    found.append((key, kind))
    state.listings.discard(listing)
    return listing.end


def _take(
    in_slot: list[tuple[int, bytes, int]], found: list[tuple[bytes, int]], count: int, slot: int
) -> int:
    """Moves the keys of a slot to `found`; returns a cursor if there are too many, else 0."""
    if len(found) + len(in_slot) <= count:
        found.extend([(key, kind) for _, key, kind in in_slot])
        return 0
    room = max(count - len(found), 1)
    last = heapq.nsmallest(room, in_slot)[-1][0]
    taken = [(key, kind) for order, key, kind in in_slot if order <= last]
    found.extend(taken)
    if len(taken) == len(in_slot):
        return (slot + 1) << 32 if slot + 1 < SLOT_COUNT else 0
    return slot << 32 | (last + 1)


def walk_in_slices(
    database: Database, visit: Callable[[bytes, int], None], *, skips_damage: bool = False
) -> Generator[None]:
    """Calls `visit(key, type)` for every key, in slices of a fraction of a millisecond.

    Other commands run between the slices, so this is not a snapshot. But every key that exists
    during the whole iteration is visited exactly once, because each slice continues after the last
    record. With `skips_damage`, the walk continues with the next slot after an error of storage.
    """
    start: bytes | None = b""
    store = database.state.store
    while start is not None:
        yield from _prepare(store, start)
        walk, storage_key = _walk(database, start), start
        try:
            for passed, (storage_key, key, kind, is_alive) in enumerate(walk, 1):
                if is_alive:
                    visit(key, kind)
                if passed >= SLICE_RECORDS:
                    start = after_prefix(storage_key)
                    break
            else:
                start = None
        except StorageError:
            if not skips_damage:
                raise
            # The database may be a partition that begins in a later slot.
            firsts = (first for _, first, _ in database.parts(storage_key, SYSTEM_PREFIX))
            start = _next_slot(next(firsts, storage_key))
        # Otherwise the iterator would keep a flushed memtable alive, which would then be freed all
        # at once.
        del walk
        if start is not None:
            yield


def _prepare(store: Store, start: bytes) -> Generator[None]:
    """Prepares the store for a scan, in slices.

    The number of slices is limited, because concurrent writes may keep adding work.
    """
    for _ in range(_PREPARATIONS_MAX):
        if not store.prepare_scan(start):
            return
        yield


def walk_expiring(
    state: KeyspaceState, wanted_id: int, from_ms: int, only: set[Database] | None = None
) -> Generator[None]:
    """Indexes, in slices, the keys that expire from `from_ms` on or have expiring fields.

    `wanted_id` is the keyspace id of a database. SWAPDB may give it to another one meanwhile.
    `only` limits the walk to these partitions. After an error of storage, the walk continues with
    the next slot.
    """
    start: bytes | None = b""
    while start is not None:
        yield from _prepare(state.store, start)
        database = next((one for one in state.databases if one.keyspace_id == wanted_id), None)
        if database is None:
            return
        scanned = (
            (key, record, part.keyspace_id)
            for part, first, end in database.parts(start, SYSTEM_PREFIX)
            if part.log is None or part.expiring or part.log.is_estimate
            if only is None or part in only
            for key, record in part.scan(first, end)
        )
        key = start
        try:
            for passed, (key, record, keyspace_id) in enumerate(scanned, 1):
                is_wanted = record[0] & HAS_EXPIRY and keyspace_id_of(key) == keyspace_id
                if is_wanted:
                    user_key = user_key_of(key)
                    if has_expiring_fields(record):
                        state.field_index.add(expiry_of(record) or 0, keyspace_id, user_key)
                    if (expire_at_ms := key_expiry_of(record)) and expire_at_ms >= from_ms:
                        state.expiry_index.add(expire_at_ms, keyspace_id, user_key)
                if passed >= SLICE_RECORDS:
                    start = after_prefix(key)
                    break
            else:
                start = None
        except StorageError:  # commands that read this table report the damage
            start = _next_slot(key)
        del scanned
        if start is not None:
            yield


def random_key(
    database: Database, rng: random.Random, *, may_pause: bool = True
) -> Steps[bytes | None]:
    """Returns a random key, or None if there is none.

    Keys in slots with few keys are more likely. If the first search in storage finds no key, for
    example among the records left by FLUSHDB, the key is chosen from the cache. Only then does the
    search take several slices. During CLIENT PAUSE, or while the log cannot be written, it gives
    up after ten thousand expired keys. It trusts the counts of keys, and skips the partitions
    without any.
    """
    if not database.expects_keys:
        return None
    key = _key_near(database, rng, _slot_bytes(rng.randrange(SLOT_COUNT)))
    if key is None:
        key = yield from _cached_key(database, rng)
    if key is not None:
        return key
    # If expired keys cannot be deleted, they would be visited again in every call.
    state = database.state
    if state.is_paused or not state.may_log or state.keeps_expired:
        return _key_near(database, rng, _slot_bytes(0))
    key = yield from _stored_key(database, rng, may_pause)
    if key is not None or not database.expects_keys:
        return key
    # Between the slices, a key may have been created behind the search. Then it is cached. A
    # pause in this search would let that happen again.
    return finish(_cached_key(database, rng))


def _stored_key(database: Database, rng: random.Random, may_pause: bool) -> Steps[bytes | None]:
    """Returns one of the first keys in storage, however many tombstones precede them."""
    start = _slot_bytes(0)
    while True:
        records = _walk_expected(database.parts(start, SYSTEM_PREFIX))
        for passed, (storage_key, _, kind, is_alive) in enumerate(records, 1):
            if is_alive and kind != Kind.SYSTEM:
                return _key_near(database, rng, storage_key)
            if passed == _SEARCHED_MAX and may_pause:
                start = after_prefix(storage_key)
                break
        else:
            return None
        del records  # otherwise it would keep a memtable alive until the next slice
        yield


def _walk_expected(
    parts: Iterable[tuple[Database, bytes, bytes]],
) -> Iterator[tuple[bytes, bytes, int, bool]]:
    """Like `_walk`, for those of `parts` whose count of keys is not 0."""
    for part, first, end in parts:
        if part.expects_keys:
            yield from _classify(part, part.scan(first, end))


def _key_near(database: Database, rng: random.Random, start: bytes) -> bytes | None:
    """Returns a random key of the first non-empty slots from a storage key on, or None.

    The search wraps around after the last slot. Examines at most `EXAMINED_MAX` records.
    """
    current = -1
    keys: list[bytes] = []
    parts = itertools.chain(
        database.parts(start, SYSTEM_PREFIX), database.parts(_slot_bytes(0), start)
    )
    records = itertools.islice(_walk_expected(parts), EXAMINED_MAX)
    for examined, (storage_key, key, kind, is_alive) in enumerate(records):
        at = storage_key[0] << 8 | storage_key[1]
        if keys and at != current and (len(keys) >= _CANDIDATES or examined >= SLICE_RECORDS):
            break
        current = at
        if is_alive and kind != Kind.SYSTEM:
            keys.append(key)
    return rng.choice(keys) if keys else None


def _cached_key(database: Database, rng: random.Random) -> Steps[bytes | None]:
    """Returns a key from the first non-empty shard of the cache after a random one.

    Deleted keys are cached too, so the search may pass the whole cache.
    """
    start, passed = rng.randrange(SHARDS), 0
    for part, _, _ in database.parts(b"", SYSTEM_PREFIX):
        for offset in range(SHARDS):
            shard, now_ms = part.hot[(start + offset) % SHARDS], database.state.now_ms
            keys = [key for key, live in shard.items() if is_living(live, now_ms)]
            if keys:
                return rng.choice(keys)
            passed += len(shard)
            if passed >= _SEARCHED_MAX:
                passed = 0
                yield
    return None


def walk_slot(
    database: Database, slot: int, keys_max: int | None = None
) -> Generator[None, None, list[bytes]]:
    """Collects keys of a slot, at most `keys_max`, in slices."""
    found: list[bytes] = []
    start: bytes | None = _slot_bytes(slot)
    while start is not None and (keys_max is None or len(found) < keys_max):
        records = _records(database, start, _slot_bytes(slot + 1))
        start = None
        for passed, (storage_key, is_key) in enumerate(records, 1):
            if is_key:
                found.append(user_key_of(storage_key))
            if passed == SLICE_RECORDS or len(found) == keys_max:
                start = after_prefix(storage_key)
                break
        del records  # otherwise it would keep a memtable alive until the next slice
        if start is not None:
            yield
    return found


def _records(database: Database, start: bytes, end: bytes) -> Iterator[tuple[bytes, bool]]:
    """Yields (storage key, whether it is an existing key) for every record, without deleting
    any.
    """
    state = database.state
    for part, first, last in database.parts(start, end):
        if not part.may_have_keys:
            continue  # do not read the records of a flushed database
        for storage_key, record in part.scan(first, last):
            flags = record[0]
            is_gone = flags & TOMBSTONE or keyspace_id_of(storage_key) != part.keyspace_id
            if flags & HAS_EXPIRY and _has_expired(state, record, state.now_ms):
                is_gone = True
            yield storage_key, not is_gone
