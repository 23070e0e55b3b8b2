"""Databases, each with a bounded cache of values, and the state that they share.

The cache is divided into `SHARDS` small dictionaries by the hash of the key, so that only one of
them is rehashed at a time (rehashing a dictionary of two million keys takes tens of milliseconds).
Each shard has two generations. Keys are inserted into `hot`. When the memory limit is reached, the
keys in `cold` are evicted, and `hot` becomes `cold`. A key that is found in `cold` moves to `hot`.
This approximates LRU without any cost for reading a hot key.

Every cached value is also in storage, in the batch of the tick, or listed in `changed`. So between
two ticks, any value can be evicted. In a cluster, changes reach storage only when they are
committed. Until then they are in the log of the partition, and stay cached (`is_settled`).

`value_of` removes the expired fields of a hash before a command gets it. This is not an effect,
because the handler must see the result. While writes are impossible, and at a replica, the fields
leave only the cached value. `Entry.fields_due_ms` then stays due, so the removal is logged later.
"""

from collections import OrderedDict, deque
from collections.abc import Callable, Container, Iterator, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final, Protocol, cast

from meridian_resp.errors import WRONG_TYPE, CommandError
from meridian_resp.keyspace import slices
from meridian_resp.keyspace.changes import EXPIRED, FIELDS_EXPIRED, Change, Removed
from meridian_resp.keyspace.collection import Collection, Unloaded
from meridian_resp.keyspace.counters import KeyspaceCounters
from meridian_resp.keyspace.expiry_index import BUCKET_MS, ExpiryIndex
from meridian_resp.keyspace.jobs import Jobs, NotInMemory, Steps
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.on_disk import Need, OnDisk
from meridian_resp.keyspace.pages import PagedString
from meridian_resp.keyspace.slot_listings import SlotListings
from meridian_resp.keyspace.store import Store
from meridian_resp.keyspace.value_records import live_of, plain_header, renew_if_due, write_entry
from meridian_resp.keyspace.values import (
    ABSENT,
    NEVER,
    NO_KIND,
    Entry,
    Live,
    has_only_expired_fields,
    is_living,
    live_bytes,
)
from storage import StorageError
from storage.entry_format import EntryKind, decode_effects
from storage.keys import SHORT_KEY_BYTES_MAX, metadata_key, slot_of
from storage.records import WriteBatch, encode_tombstone

if TYPE_CHECKING:
    from storage.entry_format import KeyCounts
    from storage.group_log import GroupLog


SHARDS: Final = 256
SHARD_MASK: Final = SHARDS - 1
#: A slice frees about this much of a dropped cache, and at least one shard.
_FREED_BYTES: Final = 256 << 10
#: A hash with more hidden fields is read again, because restoring them has no slices.
_RESTORED_FIELDS_MAX: Final = 10_000


class Database:
    """The keys of one database number in one partition. Only the keyspace changes it."""

    __slots__ = (
        "_cold_since",
        "awaited",
        "batch",
        "cache_bytes",
        "changed",
        "cold",
        "count",
        "emptied_id",
        "expiring",
        "hot",
        "index",
        "is_flushed",
        "keyspace_id",
        "log",
        "logged_counts",
        "missing_since",
        "state",
    )

    def __init__(
        self,
        state: KeyspaceState,
        index: int,
        keyspace_id: int,
        batch: WriteBatch,
        log: GroupLog | None = None,
    ) -> None:
        self.state = state
        self.index = index
        #: Part of the storage keys of its records. FLUSHDB and SWAPDB change it.
        self.keyspace_id = keyspace_id
        #: The keyspace id from its last flush, unless a restore has begun a draft since.
        self.emptied_id: int | None = None
        #: Records of this tick. Databases without a log share one batch.
        self.batch = batch
        #: The log of a partition in a cluster.
        self.log = log
        #: The last logged key counts, and whether the database was emptied in this tick.
        self.logged_counts: KeyCounts | None = None
        self.is_flushed = False
        #: For each shard, the last log index at the time when `hot` became `cold`.
        self._cold_since = [0] * SHARDS if log is not None else []
        #: Keys changed in this tick whose records are not written yet, in order.
        self.changed: dict[bytes, None] = {}
        #: Keys that blocked clients wait for. `BlockedClients` updates it.
        self.awaited: set[bytes] = set()
        #: By the hash of a watched key, a version at which it had no record (`watched_version`).
        self.missing_since: OrderedDict[int, int] = OrderedDict()
        #: Number of keys, including expired ones until their deletion is logged.
        self.count = 0
        #: Number of keys that have an expiry, or fields with one.
        self.expiring = 0
        #: Estimated memory of all cached values.
        self.cache_bytes = 0
        self.hot: list[dict[bytes, Live]] = [{} for _ in range(SHARDS)]
        self.cold: list[dict[bytes, Live]] = [{} for _ in range(SHARDS)]

    @property
    def may_have_keys(self) -> bool:
        """False if there is certainly no key. The `count` of a partition can be too low."""
        return self.count > 0

    @property
    def contents_id(self) -> int:
        """Changes when a flush or SWAPDB replaces the records of the database."""
        return self.keyspace_id

    @property
    def needs_flush(self) -> bool:
        """False if a flush would remove nothing. A draft has no key, but may fill the disk."""
        return self.count > 0 or self.keyspace_id != self.emptied_id

    @property
    def expects_keys(self) -> bool:
        """False if the keys were counted and there was none."""
        return self.count > 0

    def storage_key(self, key: bytes) -> bytes:
        """Returns the storage key of a key's metadata record."""
        return metadata_key(self.keyspace_id, key)

    def get(self, key: bytes) -> Live | None:
        """Returns the value of a key, or None if the key does not exist or has expired.

        An expired key is deleted by an effect of the running command. May read storage.
        """
        live = self.hot[hash(key) & SHARD_MASK].get(key)
        if live.__class__ is bytes:
            return live
        if live is None:
            live = self.load(key)
        if isinstance(live, bytes):
            return live
        if live.kind == NO_KIND:
            return None
        if live.expire_at_ms and live.expire_at_ms <= self.state.now_ms:
            self.expire(key)
            return None
        if live.fields_due_ms and has_only_expired_fields(live, self.state.now_ms):
            self.expire(key, FIELDS_EXPIRED)
            return None
        return live

    def expire(self, key: bytes, reason: Removed = EXPIRED) -> None:
        """Deletes an expired key by an effect of the running command, if writes are possible."""
        state = self.state
        if state.may_log and not (
            state.is_paused or (state.keeps_expired and state.keeps_expired())
        ):
            state.pending.append((self, key, reason))

    def get_string(self, key: bytes) -> bytes | None:
        """Returns the string at a key, or None.

        Raises:
            CommandError: WRONGTYPE, the key has another type.
        """
        return string_in(self, key, self.get(key))

    def get_collection[C: Collection](self, key: bytes, collection: type[C]) -> C | None:
        """Returns the collection at a key, or None.

        Raises:
            CommandError: WRONGTYPE, the key has another type.
            NotInMemory: its elements must be loaded first.
        """
        live = self.hot[hash(key) & SHARD_MASK].get(key)
        if live.__class__ is not Entry or live.expire_at_ms or live is ABSENT:
            live = self.get(key)
            if live is None:
                return None
        if live.__class__ is Entry:
            if live.value.__class__ is collection and not live.fields_due_ms:
                live.value.is_needed_whole = True
                return live.value
            if live.fields_due_ms and self.get(key) is None:
                return None
            if live.kind == collection.kind:
                return cast(C, self.value_of(key, live))
        raise CommandError(WRONG_TYPE)

    def open_collection[C: Collection](self, key: bytes, collection: type[C]) -> C | None:
        """Like `get_collection`, for a command that can use a part (on_disk.py)."""
        live = self.hot[hash(key) & SHARD_MASK].get(key)
        if live.__class__ is not Entry or live.expire_at_ms or live is ABSENT:
            live = self.get(key)
            if live is None:
                return None
        if live.__class__ is Entry:
            if live.value.__class__ is collection and not live.fields_due_ms:
                return live.value
            if live.fields_due_ms and self.get(key) is None:
                return None
            if live.kind == collection.kind:
                return cast(C, self.value_of(key, live, Need.FEW_ELEMENTS))
        raise CommandError(WRONG_TYPE)

    def value_of(self, key: bytes, live: Live, need: Need = Need.WHOLE) -> bytes | Collection:
        """Returns the value that `get` has just found, without the elements that have expired.

        Raises:
            NotInMemory: the elements must be loaded first, or many of them have expired.
        """
        if isinstance(live, bytes):
            return live
        value = live.value
        if isinstance(value, Unloaded):
            value = self.state.on_disk.value_of(self, key, live, need)
        if need is Need.WHOLE and not isinstance(value, bytes):
            value.is_needed_whole = True
        if 0 < live.fields_due_ms <= self.state.now_ms and self.expire_fields(key):
            raise NotInMemory(self._expiring_fields(key))
        return value

    def load_whole(self, key: bytes) -> None:
        """Raises NotInMemory until the collection at a key is loaded."""
        self.value_of(key, self.peek(key))

    def expire_fields(self, key: bytes, *, is_in_command: bool = True) -> bool:
        """Removes a slice of the expired fields of a loaded hash; returns whether more are due.

        Outside of a command, a replica only hides them. `keeps_expired` would judge by the command
        that ran last, which may be a write of the primary.
        """
        state, entry = self.state, self.peek(key)
        if isinstance(entry, bytes) or not 0 < entry.fields_due_ms <= state.now_ms:
            return False
        value = entry.value
        if not isinstance(value, Collection) or not is_living(entry, state.now_ms):
            return False
        count, memory_bytes = len(value), value.memory_bytes()
        # In a large hash, each field gets two tombstones, which repeat the key.
        key_bytes = len(key) if entry.generation and len(key) > SHORT_KEY_BYTES_MAX else 0
        if fields := value.remove_expired(state.now_ms, slices.slice_length(1, key_bytes)):
            self.cache_bytes += value.memory_bytes() - memory_bytes
            state.jobs.changed(self, key)
            if state.on_fields_expired is not None:
                state.on_fields_expired(self, key, list(fields))
        is_kept = state.keeps_expired and (not is_in_command or state.keeps_expired())
        if is_kept and key not in self.changed:
            state.with_hidden_fields.add((self, key))
            value.note_unlogged(fields)  # the value may still be cached after a promotion
        elif key in self.changed or (self.may_write(key) and not state.is_paused):
            state.counters.expired_fields += count - len(value)
            state.long_bytes += 2 * key_bytes * len(fields)
            if len(key) > SHORT_KEY_BYTES_MAX and key not in self.changed:
                state.long_bytes += len(key)  # in the record of the hash itself
            self.follow_expiries(key, entry)
            state.note_change(self, key)
            for observer in state.observers or ():
                observer.changed(self, key, FIELDS_EXPIRED, is_new=False)
        else:
            value.note_unlogged(fields)
            state.had_unlogged_fields = True
        return 0 < value.first_expiry_ms <= state.now_ms

    def _expiring_fields(self, key: bytes) -> Steps[None]:
        """Each slice looks up the key again, so anything may happen to it in between."""
        hidden = self.state.with_hidden_fields
        with suppress(StorageError):  # the command reports the error when it runs again
            while self.expire_fields(key, is_in_command=False):
                was_hidden = (self, key) in hidden
                yield
                if was_hidden and (self, key) not in hidden:
                    return  # the work was undone; `is_starving` limits how often it begins

    def reveal_fields(self, key: bytes) -> None:
        """Makes a cached hash equal to its records again, which must all be in storage."""
        entry = self.find_cached(key)
        # A packed hash is cheap to read again, and its fields keep their order that way.
        if isinstance(entry, Entry) and entry.generation and isinstance(entry.value, Collection):
            value, memory_bytes = entry.value, entry.value.memory_bytes()
            if value.restore_unlogged(_RESTORED_FIELDS_MAX):
                self.cache_bytes += value.memory_bytes() - memory_bytes
                return
        self.forget(key)

    def follow_expiries(self, key: bytes, entry: Entry) -> None:
        """Updates `fields_due_ms`, the counts and the index after a change of a cached hash."""
        assert not isinstance(entry.value, bytes)
        fields = entry.value.take_unlogged() if isinstance(entry.value, Collection) else None
        if fields:
            self.state.counters.expired_fields += len(fields)
            if self.state.on_fields_expired is not None:  # a snapshot may have got them
                self.state.on_fields_expired(self, key, list(fields))
        before, after = entry.fields_due_ms, entry.value.first_expiry_ms
        entry.fields_due_ms = after
        if not entry.expire_at_ms and bool(before) != bool(after):
            self.expiring += 1 if after else -1
            self.state.has_new_counts = True
        if after and (not before or after // BUCKET_MS != before // BUCKET_MS):
            self.state.field_index.add(after, self.keyspace_id, key)

    def prepare(
        self, key: bytes, need: Need, whole_kinds: Container[int] = (), *, is_written: bool
    ) -> None:
        """Raises NotInMemory if commands on a key would have to wait.

        Transactions and scripts call it before their first command, because they cannot wait
        later. Storage errors are left for those commands to report.
        """
        live = self.hot[hash(key) & SHARD_MASK].get(key)
        if live.__class__ is bytes or (live.__class__ is Entry and not live.kind):
            return
        try:
            live = self.peek(key)
            if isinstance(live, bytes) or isinstance(live.value, bytes):
                return
            # Most commands on sorted sets need the order.
            if need is Need.UNKNOWN and (live.kind == Kind.SORTED_SET or live.kind in whole_kinds):
                need = Need.WHOLE
            value = self.value_of(key, live, need) if is_living(live, self.state.now_ms) else b""
        except StorageError:
            return
        if not isinstance(value, bytes):
            if need is not Need.FEW_ELEMENTS:
                value.prepare()
            if is_written and self.state.jobs.by_place:
                self.state.jobs.wait_for_locks(self, key)

    def expire_at_ms(self, key: bytes) -> int | None:
        """Returns the expiry of a key (Unix ms, 0 for never), or None if the key does not
        exist.
        """
        live = self.get(key)
        if live is None:
            return None
        return live.expire_at_ms if isinstance(live, Entry) else 0

    def peek(self, key: bytes) -> Live:
        """Returns the value of a key even if it has expired; of kind ABSENT if there is none."""
        live = self.hot[hash(key) & SHARD_MASK].get(key)
        return self.load(key) if live is None else live

    def is_absent(self, key: bytes) -> bool:
        """Returns whether the key does not exist. An expired key exists until it is deleted."""
        live = self.peek(key)
        return not isinstance(live, bytes) and live.kind == NO_KIND

    def find_cached(self, key: bytes) -> Live | None:
        """Returns a cached value. This does not count as a use."""
        shard = hash(key) & SHARD_MASK
        return self.hot[shard].get(key, self.cold[shard].get(key))

    def cache(self, key: bytes) -> None:
        """Loads a key that is only in storage. It counts as one that was not used recently."""
        shard = hash(key) & SHARD_MASK
        live = self.find_cached(key)
        if isinstance(live, Entry) and isinstance(live.value, Unloaded):
            self.cache_bytes += live.value.weigh(live.value.counted_bytes())
        elif live is None:
            live = self.load(key)
            if live is not NEVER:
                self.cold[shard][key] = self.hot[shard].pop(key)
            if isinstance(live, Entry) and live.expire_at_ms:
                # Eviction may need the key before the expiry sweep has found it.
                self.state.expiry_index.add(live.expire_at_ms, self.keyspace_id, key)

    def load(self, key: bytes, storage_key: bytes | None = None) -> Live:
        """Moves a key from `cold` or storage to `hot`, even if it has expired.

        Returns an `Entry` of kind ABSENT if the key does not exist.
        """
        shard = hash(key) & SHARD_MASK
        live = self.cold[shard].pop(key, None)
        if live is None:
            record = self.state.store.get(storage_key or self.storage_key(key))
            if record is None:
                return NEVER
            live = live_of(record, self.state.collections)
            if live is ABSENT and self.state.has_memory_limit:
                # Do not cache the tombstone: with `maxmemory`, it could cause the eviction of live
                # keys.
                return NEVER
            if live.__class__ is Entry and live.generation:
                self.state.on_disk.note_read(live)
            self.cache_bytes += live_bytes(key, live)
        self.hot[shard][key] = live
        return live

    def may_write(self, key: bytes) -> bool:
        """Returns whether the log accepts appends, and this database still serves the key."""
        return self.state.may_log and self.state.find_database(self.index, key) is self

    def scan(self, start: bytes, end: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Returns the metadata records in [start, end), including changes of this tick."""
        self.state.write_changes()
        return self.state.store.scan_keys(start, end, self.unapplied())

    def rotate(self, shard: int) -> None:
        """Replaces `cold`, which is empty, by `hot`."""
        self.cold[shard], self.hot[shard] = self.hot[shard], {}
        if self.log is not None:
            self._cold_since[shard] = self.log.last + bool(self.batch.entries)

    def is_settled(self, shard: int) -> bool:
        """Returns whether storage has all values in a shard of `cold`."""
        return self.log is None or self._cold_since[shard] <= self.log.applied

    def newest_record(self, storage_key: bytes) -> bytes | None:
        """Returns a record or tombstone, including unapplied ones.

        Unlike a scan, it stops at the newest table with the key. Older ones may be damaged.
        """
        return self.unapplied().get(storage_key) or self.state.store.get(storage_key)

    def unapplied(self) -> WriteBatch:
        """Returns all changes that storage does not have yet. The caller must not change them."""
        log = self.log
        if log is None or not log.waiting:
            return self.batch
        decoded = self.state.unapplied.get(self)
        if decoded is None or decoded.waiting != log.waiting:
            decoded = self.state.unapplied[self] = UnappliedWrites(log.waiting)
        return decoded.followed_by(self.batch)

    def parts(self, start: bytes, end: bytes) -> Iterator[tuple[Database, bytes, bytes]]:
        """Yields the databases that have the records between two storage keys, in their order.

        There are several only on a cluster node, where database 0 is divided into partitions.
        """
        yield self, start, end

    def forget(self, key: bytes) -> None:
        """Removes a key from the cache. The next access reads storage."""
        shard = hash(key) & SHARD_MASK
        for cache in (self.hot[shard], self.cold[shard]):
            live = cache.pop(key, None)
            if live is not None:
                self.cache_bytes -= live_bytes(key, live)

    def forget_deleted(self, key: bytes) -> None:
        """Removes a key from the cache if it is cached as deleted. Does not read storage."""
        shard = hash(key) & SHARD_MASK
        for cache in (self.hot[shard], self.cold[shard]):
            if cache.get(key) is ABSENT:
                del cache[key]
                self.cache_bytes -= live_bytes(key, ABSENT)

    def drop_cache(self) -> list[list[dict[bytes, Live]]]:
        """Empties the cache and returns the old shards, in the slices in which they are freed."""
        self.state.jobs.cancel(self)
        self.state.listings.drop_database(self.index)
        self.missing_since.clear()
        old = [shard for shard in self.hot + self.cold if shard]
        length = 1 + len(old) * _FREED_BYTES // (max(self.cache_bytes, 0) + 1)
        self.cache_bytes = 0
        self.hot = [{} for _ in range(SHARDS)]
        self.cold = [{} for _ in range(SHARDS)]
        return [old[start : start + length] for start in range(0, len(old), length)]

    def cached(self) -> Iterator[tuple[bytes, Live]]:
        """Yields all cached keys, for introspection and tests. Must not be kept across ticks."""
        for hot, cold in zip(self.hot, self.cold, strict=True):
            yield from hot.items()
            yield from ((key, live) for key, live in cold.items() if key not in hot)


Place = tuple[Database, bytes]


class UnappliedWrites:
    """The effects of log entries that are not applied yet, decoded once for a tick's reads."""

    def __init__(self, waiting: deque[bytes]) -> None:
        self.waiting = waiting.copy()
        self._all = WriteBatch()
        for entry in waiting:
            if entry[4] == EntryKind.EFFECTS:
                self._all.entries += decode_effects(entry)
        self._logged_count = len(self._all)

    def followed_by(self, batch: WriteBatch) -> WriteBatch:
        """Returns these effects and those of `batch`, which may only grow between calls."""
        self._all.entries += batch.entries[len(self._all) - self._logged_count :]
        return self._all


class Observer(Protocol):
    """Is notified of every change. Examples: WATCH, blocked clients, notifications."""

    def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
        """A key was written or deleted, or has expired. `is_new`: it did not exist before.

        A write that replaces an expired value causes two calls: with EXPIRED, then with the write.
        The key has its new value during both.
        """

    def emptying(self, database: Database, replacement: Database | None) -> None:
        """A database is about to be emptied, or to get the contents of another one."""


class KeyspaceState:
    """The state that all databases share: storage, the time, and the changes of this tick."""

    def __init__(self, store: Store, collections: Mapping[int, type[Collection]]) -> None:
        self.store = store
        self.collections = collections
        self.expiry_index = ExpiryIndex()
        #: Hashes by the earliest expiry of their fields.
        self.field_index = ExpiryIndex()
        self.counters = KeyspaceCounters()
        #: Whether this tick has changed the number of keys, or of those that expire.
        self.has_new_counts = False
        self.jobs: Jobs[Database] = Jobs()
        self.listings = SlotListings()
        #: The databases that clients can select.
        self.databases: list[Database] = []
        #: The databases with cached values.
        self.all_databases: list[Database] = []
        #: Partitions that this node has begun to lead, and whose expiring keys must be indexed.
        self.unswept: set[Database] = set()
        #: In a cluster, the database of each slot (`Partitions.here`). Otherwise empty.
        self.by_slot: list[Database | None] = []
        #: The effects of the running command.
        self.pending: list[tuple[Database, bytes, Change]] = []
        self.has_memory_limit = False
        #: Keys may be only on disk although loading has passed them (server/value_loading.py).
        self.has_uncached_keys = False
        self.cache_bytes_max = 0
        self.on_disk: OnDisk[Database] = OnDisk(self)
        #: None if there are no observers, so that the write path has a single check.
        self.observers: tuple[Observer, ...] | None = None
        #: They get what observers do not: expired fields by name, and keys with undone changes.
        self.on_fields_expired: Callable[[Database, bytes, list[bytes]], None] | None = None
        self.on_undone: Callable[[Database, bytes], None] | None = None
        self.now_ms = 0
        self.version = 0
        #: Whether the log accepts appends. If not, reading an expired key does not delete it,
        #: because the tick could not be logged.
        self.may_log = True
        #: During CLIENT PAUSE, expired keys are invisible but not deleted.
        self.is_paused = False
        #: Only on a replica: whether the running command must leave expired keys to the primary.
        self.keeps_expired: Callable[[], bool] | None = None
        #: There, the cached hashes from which reads have removed expired fields.
        self.with_hidden_fields: set[Place] = set()
        #: Since the last snapshot, expired fields were removed from the cache but not the log.
        self.had_unlogged_fields = False
        #: Set by DEBUG QUICKLIST-PACKED-THRESHOLD; see `write_entry`.
        self.list_threshold_bytes = 0
        self._begin_changes()

    def _begin_changes(self) -> None:
        """Initializes what is recorded about changes."""
        #: Number of records written since the start, for SAVE and INFO.
        self.changes = 0
        #: False once a collection has got a new generation in this tick. Many could be due.
        self.may_renew = True
        #: Size of long records in this tick. APPEND can create megabytes from a few bytes of
        #: input.
        self.long_bytes = 0
        #: Estimated size of the writes since `Keyspace.begin_transaction`. A record counts with
        #: `OVERHEAD_BYTES`. A value that is changed again in the same tick counts with its growth.
        self.written_bytes = 0
        #: False outside of transactions, where frequent writes skip `written_bytes` for speed.
        self.is_counting = False
        #: Size of the records from `write_changes` in this transaction. None until the first call,
        #: which is not counted because it also writes the changes of earlier commands.
        self.rewritten_bytes: int | None = None
        #: Databases with changed keys, in the order of their first change.
        self.changed: list[Database] = []
        #: For `Database.unapplied`. An item must be dropped when its database's batch is emptied.
        self.unapplied: dict[Database, UnappliedWrites] = {}
        #: Changed keys that blocked clients wait for, in order.
        self.ready: OrderedDict[Place, None] = OrderedDict()
        #: Shards of dropped caches, in the slices in which they are freed.
        self.garbage: list[list[dict[bytes, Live]]] = []
        #: Deleted keys that are still cached, with the log entry that must be applied before they
        #: are dropped; 0 until their tick is appended.
        self.deleted: dict[Place, int] = {}
        self.deleted_bytes = 0

    def find_database(self, index: int, key: bytes) -> Database | None:
        """Returns the database that has a key; None if another node leads its partition."""
        if not self.by_slot:
            return self.databases[index]
        return self.by_slot[slot_of(key)]

    def observe(self, observer: Observer) -> None:
        """Adds an observer, unless it is already there."""
        if self.observers is None:
            self.observers = (observer,)
        elif observer not in self.observers:
            self.observers = (*self.observers, observer)

    def unobserve(self, observer: Observer) -> None:
        left = tuple([one for one in self.observers or () if one is not observer])
        self.observers = left or None

    @property
    def cache_bytes(self) -> int:
        """Estimated memory of all cached values."""
        return sum([database.cache_bytes for database in self.all_databases])

    def note_change(self, database: Database, key: bytes) -> None:
        """Marks a key in `hot` as changed. Its records are written at the end of the tick."""
        if not database.changed:
            self.changed.append(database)
        database.changed[key] = None

    def wake_all(self, database: Database) -> None:
        """Makes clients that wait for keys of a database check its new contents."""
        self.ready.update(dict.fromkeys([(database, key) for key in database.awaited]))

    def write_changes(self) -> None:
        """Writes the records of all changed keys to the batches, one per key.

        Called before a commit, and before records are read, for example by a scan.
        """
        if not self.changed:
            return
        size = 0
        for database in self.changed:
            before = len(database.batch.entries)
            for key in database.changed:
                self.version += 1
                self._write(database, key)
            database.changed.clear()
            if self.is_counting:
                size += sum([len(record) for _, record in database.batch.entries[before:]])
        self.changed.clear()
        if self.is_counting:
            # An element that is replaced counts only with its growth, but each scan writes it.
            counted = self.rewritten_bytes
            self.rewritten_bytes = 0 if counted is None else counted + size
            self.written_bytes = max(self.written_bytes, self.rewritten_bytes)

    def _write(self, database: Database, key: bytes) -> None:
        live = database.hot[hash(key) & SHARD_MASK][key]
        batch, storage_key = database.batch.entries, database.storage_key(key)
        if isinstance(live, bytes):
            batch.append((storage_key, plain_header(0, self.version) + live))
        elif live is ABSENT:
            if self.has_memory_limit:
                self.note_deleted(database, key)
            if database.missing_since:
                database.missing_since.pop(hash(key), None)
            batch.append((storage_key, encode_tombstone(self.version)))
        else:
            if live.expire_at_ms:
                self.expiry_index.add(live.expire_at_ms, database.keyspace_id, key)
            # In a transaction, the rewrite would count towards its limit.
            if live.generation and self.may_renew and not self.is_counting:
                self.may_renew = not renew_if_due(batch, storage_key, live, self.version)
            write_entry(batch, storage_key, live, self.version, self.list_threshold_bytes)
            if live.generation:
                self.on_disk.check_size(database, key, live)

    def forget_changes(self, database: Database) -> None:
        """Drops a database's changes of this tick. The caller must also drop its cached values."""
        if database.changed:
            database.changed.clear()
            self.changed.remove(database)
        database.batch.clear()
        self.unapplied.pop(database, None)

    def note_deleted(self, database: Database, key: bytes) -> None:
        """Records that a cached key is deleted, so that it does not count towards `maxmemory`."""
        if (database, key) not in self.deleted:
            self.deleted_bytes += live_bytes(key, ABSENT)
        self.deleted[database, key] = 0


def string_in(database: Database, key: bytes, live: Live | None) -> bytes | None:
    """Returns the whole string that `Database.get` has just found, or None.

    Raises:
        CommandError: WRONGTYPE, the value has another type.
        NotInMemory: its pages must be loaded first.
    """
    if live is None or isinstance(live, bytes):
        return live
    if isinstance(live.value, bytes):
        return live.value
    if live.kind == PagedString.kind:
        return cast(PagedString, database.value_of(key, live)).whole()
    raise CommandError(WRONG_TYPE)
