"""A numbered database of a partition, with a bounded cache of values.

The cache is divided into `SHARDS` small dictionaries by the hash of the key, so that only one of
them is rehashed at a time (rehashing a dictionary of two million keys takes tens of milliseconds).
Each shard has two generations. Keys are inserted into `hot`. When the memory limit is reached, the
keys in `cold` are evicted, and `hot` becomes `cold`. A key that is found in `cold` moves to `hot`.
This approximates LRU without any cost for reading a hot key.

Every cached value is also in storage, in the batch of the tick, or listed in `changed`. So between
two ticks, any value can be evicted. In a cluster, changes reach storage only when other nodes have
them, too. Until then they are in the log of the partition, and stay cached (`is_settled`).
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final, TypeVar, cast

from meridian_resp.errors import WRONG_TYPE, CommandError
from meridian_resp.keyspace.collection import Collection, Unloaded
from meridian_resp.keyspace.value_records import live_of
from meridian_resp.keyspace.values import (
    ABSENT,
    NEVER,
    NO_KIND,
    Entry,
    Live,
    is_living,
    live_bytes,
)
from storage import StorageError
from storage.entry_format import EntryKind, decode_effects
from storage.keys import metadata_key
from storage.records import WriteBatch

if TYPE_CHECKING:
    from meridian_resp.keyspace.keyspace import Keyspace
    from storage.entry_format import KeyCounts
    from storage.group_log import GroupLog

C = TypeVar("C", bound=Collection)

SHARDS: Final = 256
SHARD_MASK: Final = SHARDS - 1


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
        "expiring",
        "hot",
        "index",
        "is_flushed",
        "keyspace",
        "keyspace_id",
        "log",
        "logged_counts",
    )

    def __init__(
        self,
        keyspace: Keyspace,
        index: int,
        keyspace_id: int,
        batch: WriteBatch,
        log: GroupLog | None = None,
    ) -> None:
        self.keyspace = keyspace
        self.index = index
        #: Part of the storage keys of its records. FLUSHDB and SWAPDB change it.
        self.keyspace_id = keyspace_id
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
        #: Number of keys, including expired ones until their deletion is logged.
        self.count = 0
        #: Number of keys that have an expiry.
        self.expiring = 0
        #: Estimated memory of all cached values.
        self.cache_bytes = 0
        self.hot: list[dict[bytes, Live]] = [{} for _ in range(SHARDS)]
        self.cold: list[dict[bytes, Live]] = [{} for _ in range(SHARDS)]

    @property
    def may_have_keys(self) -> bool:
        """False if there is certainly no key. After a split, `count` is an estimate."""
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
        if live.expire_at_ms and live.expire_at_ms <= self.keyspace.now_ms:
            if self.keyspace.may_log and not self.keyspace.is_paused:
                self.keyspace.effects.expire(self, key)
            return None
        return live

    def get_string(self, key: bytes) -> bytes | None:
        """Returns the string at a key, or None.

        Raises:
            CommandError: WRONGTYPE, the key has another type.
        """
        return string_in(self.get(key))

    def get_collection(self, key: bytes, collection: type[C]) -> C | None:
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
            if live.value.__class__ is collection:
                return live.value
            if live.kind == collection.kind:
                return cast(C, self.keyspace.large.load(self, key, live))
        raise CommandError(WRONG_TYPE)

    def value_of(self, key: bytes, live: Live) -> bytes | Collection:
        """Returns the value that `get` has just found, with its elements. Raises NotInMemory."""
        if isinstance(live, bytes):
            return live
        if isinstance(live.value, Unloaded):
            return self.keyspace.large.load(self, key, live)
        return live.value

    def prepare(self, key: bytes, *, is_written: bool) -> None:
        """Raises NotInMemory if commands on a key would have to wait.

        Transactions and scripts call it before their first command, because they cannot wait
        later. Their commands report errors of storage.
        """
        live = self.hot[hash(key) & SHARD_MASK].get(key)
        if live.__class__ is bytes or (live.__class__ is Entry and not live.kind):
            return
        try:
            live = self.peek(key)
            if isinstance(live, bytes) or isinstance(live.value, bytes):
                return
            value = self.value_of(key, live) if is_living(live, self.keyspace.now_ms) else b""
        except StorageError:
            return
        if not isinstance(value, bytes):
            value.prepare()
            if is_written and self.keyspace.jobs.by_place:
                self.keyspace.jobs.wait_for_locks(self, key)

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

    def cache(self, key: bytes) -> None:
        """Loads a key that is only in storage. It counts as one that was not used recently."""
        shard = hash(key) & SHARD_MASK
        if key not in self.hot[shard] and key not in self.cold[shard]:
            live = self.load(key)
            if live is not NEVER:
                self.cold[shard][key] = self.hot[shard].pop(key)

    def load(self, key: bytes, storage_key: bytes | None = None) -> Live:
        """Moves a key from `cold` or storage to `hot`, even if it has expired.

        Returns an `Entry` of kind ABSENT if the key does not exist.
        """
        shard = hash(key) & SHARD_MASK
        live = self.cold[shard].pop(key, None)
        if live is None:
            record = self.keyspace.store.get(storage_key or self.storage_key(key))
            if record is None:
                return NEVER
            live = live_of(record, self.keyspace.collections)
            if live is ABSENT and self.keyspace.memory_limit.bytes_max:
                return NEVER  # reading deleted keys must not evict others
            self.cache_bytes += live_bytes(key, live)
        self.hot[shard][key] = live
        return live

    def rotate(self, shard: int) -> None:
        """Replaces `cold`, which is empty, by `hot`."""
        self.cold[shard], self.hot[shard] = self.hot[shard], {}
        if self.log is not None:
            self._cold_since[shard] = self.log.last + bool(self.batch.entries)

    def is_settled(self, shard: int) -> bool:
        """Returns whether storage has all values in a shard of `cold`."""
        return self.log is None or self._cold_since[shard] <= self.log.applied

    def unapplied(self) -> WriteBatch:
        """Returns all changes that storage does not have yet."""
        log = self.log
        if log is None or not log.waiting:
            return self.batch
        batch = WriteBatch()
        for entry in log.waiting:
            if entry[4] == EntryKind.EFFECTS:
                batch.entries += decode_effects(entry)
        batch.entries += self.batch.entries
        return batch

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

    def drop_cache(self) -> list[dict[bytes, Live]]:
        """Empties the cache and returns the old shards, which the caller frees in slices."""
        self.keyspace.jobs.cancel(self)
        old = [shard for shard in self.hot + self.cold if shard]
        self.cache_bytes = 0
        self.hot = [{} for _ in range(SHARDS)]
        self.cold = [{} for _ in range(SHARDS)]
        return old

    def cached(self) -> Iterator[tuple[bytes, Live]]:
        """Yields all cached keys, for introspection and tests. Must not be kept across ticks."""
        for hot, cold in zip(self.hot, self.cold, strict=True):
            yield from hot.items()
            yield from ((key, live) for key, live in cold.items() if key not in hot)


def string_in(live: Live | None) -> bytes | None:
    """Returns the string found by a lookup, or None.

    Raises:
        CommandError: WRONGTYPE, the value has another type.
    """
    if live is None or isinstance(live, bytes):
        return live
    if isinstance(live.value, bytes):
        return live.value
    raise CommandError(WRONG_TYPE)
