"""`maxmemory`: all keys are in memory, and keys are deleted when they take more than the limit.

At the end of each tick, before its commit, keys are deleted until the values fit again. So an
eviction is an ordinary deletion in the batch of the tick. Keys are chosen in the eviction order of
the cache (see database.py), or in the order of their expiry. The LRU, LFU and random policies all
use the same approximate LRU.

If too few keys may be deleted, `is_exceeded` is set, and commands that need memory are refused. If
the values then exceed the limit by more than 1/16, the excess is kept only on disk. The excess
also goes to disk while evictions are delayed, but commands are not refused.

Keys that are only on disk count once they are loaded. Clients may refill freed room before that.
Loading then continues up to 1/32 above the limit.

Deleted keys do not count. They leave the cache as soon as their tombstones are in storage.
"""

import sys
from itertools import islice
from typing import TYPE_CHECKING, Final

from meridian_resp.config.choices import EvictionPolicy
from meridian_resp.keyspace.database import SHARD_MASK, SHARDS
from meridian_resp.keyspace.expiry_index import BUCKET_MS
from meridian_resp.keyspace.values import ABSENT, OVERHEAD_BYTES, Entry, Live, live_bytes
from storage import StorageError

if TYPE_CHECKING:
    from collections.abc import Container, Generator, Iterator, MutableSet

    from meridian_resp.keyspace.database import Database, KeyspaceState, Place
    from storage.group_log import GroupLog

#: A tick evicts at most this many keys, unless it needs more to offset its own writes.
_EVICTIONS_MAX: Final = 1000
#: A key counts once more for each such part of its length, so that the tombstones fit in a batch.
_LONG_KEY_BYTES: Final = 16 << 10
_KEYS_PER_STEP: Final = 16
#: If a smaller share of the keys has an expiry, the volatile policies use the expiry index,
#: because searching the cache for such keys would take too long.
_EXPIRING_SHARE_MIN: Final = 0.1
#: That share includes hashes in which only fields expire, although they are not evicted. So the
#: search also turns to the index after this many of them in a row.
_SKIPPED_HASHES_MAX: Final = 100
#: The same for any keys without expiry (0.8 us each). One database may have millions of them,
#: while the keys that expire are in another one.
_SKIPPED_KEYS_MAX: Final = 1000
#: A tick skips this many outdated items of the expiry index (3 us each), and one more for each
#: record that it writes. So it removes more of them than it adds.
_OUTDATED_ITEMS_MAX: Final = 1000
_ALL_KEYS: Final = frozenset(
    {EvictionPolicy.ALLKEYS_LRU, EvictionPolicy.ALLKEYS_LFU, EvictionPolicy.ALLKEYS_RANDOM}
)


class MemoryLimit:
    """Keeps the values of a keyspace within `maxmemory`.

    Attributes:
        bytes_max: the limit; 0 for none.
        is_exceeded: there is no room for another key, and too few keys may be deleted.
        is_searching: the last tick stopped at outdated items of the expiry index. The next one
            continues the search for keys to evict.
        cramped: partitions whose keys are not evicted, because the tombstones would fill the logs
            of their followers. The server sets it.
    """

    def __init__(self, state: KeyspaceState) -> None:
        self._state = state
        self.bytes_max = 0
        self.policy = EvictionPolicy.NOEVICTION
        self.is_exceeded = False
        self.is_searching = False
        self.cramped: Container[int] = {}
        self._bytes_before = 0
        #: Size of the cached keys that were deleted before the limit was set.
        self._earlier_bytes = 0
        #: The next shard to evict from. Shards are numbered across all databases.
        self._at = 0
        #: The cached keys without expiry alone exceed the limit, so searching them is useless.
        self._is_cache_searched = False
        #: Set when there is room, cleared when the excess is above `_margin_bytes`. Without it,
        #: an idle server would load and drop large values forever.
        self._had_room = False
        #: The log entries of the last tick that has evicted `_EVICTIONS_MAX` keys, as indexes.
        self._entries: dict[GroupLog, int] = {}

    @property
    def _used_bytes(self) -> int:
        return self._state.cache_bytes - self._state.deleted_bytes - self._earlier_bytes

    @property
    def excess_bytes(self) -> int:
        """Bytes above the limit, if one more small key is added."""
        return self._used_bytes + OVERHEAD_BYTES - self.bytes_max

    @property
    def is_full(self) -> bool:
        """There is no room, and no key can be evicted now, for example during CLIENT PAUSE."""
        return self.is_exceeded or (not self._may_evict and self.excess_bytes > 0)

    @property
    def may_load_excess(self) -> bool:
        """Keys may be loaded from disk although there is no room."""
        return self.is_exceeded and self._had_room and self.excess_bytes <= self._margin_bytes

    @property
    def _margin_bytes(self) -> int:
        return self.bytes_max // 32

    @property
    def _may_evict(self) -> bool:
        state = self._state
        return state.may_log and not state.is_paused and not state.jobs.are_removals_paused

    @property
    def cache_bytes_max(self) -> int:
        """Cache size above which values are dropped from memory and kept only on disk."""
        if not (self.is_full or self.is_searching):
            return sys.maxsize
        return self.cache_bytes_min + self.bytes_max // 16

    @property
    def cache_bytes_min(self) -> int:
        """Cache size to keep when values are dropped, or there would seem to be room again."""
        if not self.bytes_max:
            return 0
        return self.bytes_max + self._state.deleted_bytes + self._earlier_bytes

    def set(self, bytes_max: int, policy: EvictionPolicy) -> None:
        """Changes the limit; takes effect in this tick."""
        is_new = bytes_max > 0 and not self.bytes_max
        self.bytes_max, self.policy = bytes_max, policy
        if is_new:
            self._discount_earlier()
            self._bytes_before = self._used_bytes  # or this tick would evict the whole excess
        if not bytes_max:
            # Deletions are no longer noted. A key that is deleted again would keep its old log
            # entry here, and leave the cache before storage has the new tombstone.
            self._state.deleted, self._state.deleted_bytes = {}, 0
        self._state.has_memory_limit = bytes_max > 0
        self._is_cache_searched = self.is_searching = False
        must_refuse = policy is EvictionPolicy.NOEVICTION
        self.is_exceeded = bytes_max > 0 and must_refuse and self.excess_bytes > 0

    def look_for_room(self) -> None:
        """Clears `is_exceeded` if earlier commands of this tick have freed enough memory."""
        self._state.write_changes()  # updates `deleted_bytes`
        if self.excess_bytes <= 0:
            self.is_exceeded, self._had_room = False, True

    def choose_evictions(self) -> list[Place]:
        """Returns the keys to evict. The caller must delete them, and then commit the tick."""
        state = self._state
        # `write_changes` must run first. It updates `deleted_bytes`. It also expects the changed
        # keys in the cache's `hot` generation, and `_choose` may move them to `cold`.
        state.write_changes()
        total = self._used_bytes
        added, self._bytes_before = total - self._bytes_before, total
        excess = total + OVERHEAD_BYTES - self.bytes_max
        self._had_room = excess <= (self._margin_bytes if self._had_room else 0)
        self.is_searching = False
        quota = 0 if excess > 0 and self.awaits_commit else _EVICTIONS_MAX
        if excess > 0 and self._may_evict and (quota or added > 0):
            chosen, freed, count = self._choose(excess, added, quota)
            if quota and count >= quota:
                self._entries = {one.log: one.log.last + 1 for one, _ in chosen if one.log}
            # Freeing some bytes is not enough: each tick may add a key that can be evicted.
            has_more = self.is_searching or (count >= quota and freed >= added)
            self.is_exceeded = freed < excess and not has_more
            self._bytes_before -= freed
            return chosen
        # Evictions that are only delayed are no reason to refuse commands.
        must_refuse = self.is_exceeded or self.policy is EvictionPolicy.NOEVICTION
        self.is_exceeded = excess > 0 and must_refuse
        return []

    @property
    def awaits_commit(self) -> bool:
        """Whether eviction waits, because its last entry in a full partition is uncommitted."""
        return any(log.full_index and log.applied < index for log, index in self._entries.items())

    def is_cramped(self, database: Database) -> bool:
        return database.log is not None and database.log.group in self.cramped

    def forget_deleted(self) -> None:
        """Removes deleted keys from the cache. Must be called after the commit of the tick."""
        deleted, self._state.deleted, self._state.deleted_bytes = self._state.deleted, {}, 0
        for (database, key), entry in deleted.items():
            log, shard = database.log, hash(key) & SHARD_MASK
            if log is not None and log.waiting and (entry or log.last) > log.applied:
                if ABSENT in (database.hot[shard].get(key), database.cold[shard].get(key)):
                    self._state.deleted[database, key] = entry or log.last
                    self._state.deleted_bytes += live_bytes(key, ABSENT)
            else:
                database.forget_deleted(key)
        if self._is_cache_searched and self.excess_bytes <= 0:
            self._is_cache_searched = False

    def forget_earlier(self) -> Generator[None]:
        """Removes from the cache the keys deleted before the limit was set. Runs between ticks."""
        for shard in range(SHARDS):
            if not self.bytes_max:
                break
            # A slice covers all databases, because SWAPDB may exchange them before the next one.
            for database in self._state.all_databases:
                parts = database.hot[shard], database.cold[shard]
                for key in [key for part in parts for key in part if part[key] is ABSENT]:
                    self._state.note_deleted(database, key)
                    self._earlier_bytes = max(self._earlier_bytes - live_bytes(key, ABSENT), 0)
            self.forget_deleted()
            yield
        self._earlier_bytes = 0

    def _discount_earlier(self) -> None:
        """Keeps deleted keys from displacing others until `forget_earlier` has removed them.

        This tick already evicts, so the search cannot run in slices.
        """
        self._earlier_bytes = 0
        if self.excess_bytes > 0:
            for database in self._state.all_databases:
                for part in database.hot + database.cold:
                    sizes = [len(key) for key, live in part.items() if live is ABSENT]
                    self._earlier_bytes += sum(sizes) + len(sizes) * live_bytes(b"", ABSENT)

    # --- choosing keys ---

    def _choose(self, excess: int, added: int, quota: int) -> tuple[list[Place], int, int]:
        """Returns keys to delete, their size in bytes, and their count for the quota."""
        freed = count = 0
        chosen: list[tuple[Database, bytes, Live]] = []
        for database, key, live in self._candidates():
            chosen.append((database, key, live))
            freed += live_bytes(key, live)
            count += 1 + len(key) // _LONG_KEY_BYTES
            if freed >= excess or (count >= quota and freed >= added):
                break
        for database, key, live in chosen:
            database.hot[hash(key) & SHARD_MASK][key] = live
        return [(database, key) for database, key, _ in chosen], freed, count

    def _candidates(self) -> Iterator[tuple[Database, bytes, Live]]:
        """Yields keys to evict, best first. It may take them out of the cache; see `_choose`."""
        policy = self.policy
        if policy is EvictionPolicy.NOEVICTION:
            return iter(())
        if policy in _ALL_KEYS:
            # A limit below the size of one key is exceeded even when the cache is empty.
            return self._unused(only_expiring=False) if self._used_bytes > 0 else iter(())
        databases = self._state.databases
        keys = sum([database.count for database in databases])
        expiring = sum([database.expiring for database in databases])
        if not expiring:
            return iter(())
        are_rare = self._is_cache_searched or expiring < keys * _EXPIRING_SHARE_MIN
        if policy is EvictionPolicy.VOLATILE_TTL or are_rare:
            return self._expiring_first(set())
        return self._unused(only_expiring=True)

    def _unused(self, *, only_expiring: bool) -> Iterator[tuple[Database, bytes, Live]]:
        """Keys that were not used recently. Each shard is visited at most twice."""
        databases = self._state.all_databases
        shards = SHARDS * len(databases)
        taken: list[Place] = []
        skipped_keys = skipped_hashes = 0
        visits = 0
        while visits < 2 * shards:
            index, shard = divmod(self._at % shards, SHARDS)
            database = databases[index]
            # The counts of a partition may be estimates.
            is_exempt = only_expiring and not database.expiring and database.log is None
            has_candidates = database.cache_bytes and not (is_exempt or self.is_cramped(database))
            step = 1 if has_candidates else SHARDS - shard
            visits += step
            if not has_candidates:
                self._at = (self._at + step) % shards
                continue
            cold = database.cold[shard]
            while cold:
                for key, live in list(islice(cold.items(), _KEYS_PER_STEP)):
                    if live is ABSENT or (only_expiring and not _expires(live)):
                        database.hot[shard][key] = cold.pop(key)
                        skipped_keys += live is not ABSENT
                        skipped_hashes += isinstance(live, Entry) and live.fields_due_ms != 0
                    else:
                        del cold[key]
                        taken.append((database, key))
                        skipped_keys = skipped_hashes = 0
                        yield database, key, live
                if skipped_keys > _SKIPPED_KEYS_MAX or skipped_hashes > _SKIPPED_HASHES_MAX:
                    yield from self._expiring_first(set(taken))
                    return
            if database.hot[shard]:
                database.rotate(shard)
            self._at = (self._at + 1) % shards
        self._is_cache_searched = True

    def _expiring_first(self, taken: MutableSet[Place]) -> Iterator[tuple[Database, bytes, Live]]:
        """Keys in the order of their expiry, except those `taken`. Each is added to `taken`."""
        state = self._state
        databases = {one.keyspace_id: one for one in state.databases}
        batches = {database.batch for database in state.all_databases}
        skips_left = _OUTDATED_ITEMS_MAX + sum(map(len, batches))
        while first := state.expiry_index.take_first():
            bucket, keyspace_id, key = first
            database = databases.get(keyspace_id)
            if state.by_slot:
                database = state.find_database(0, key)  # partitions share keyspace ids
            if database is not None and self.is_cramped(database):
                state.unswept.add(database)  # the next sweep adds its keys to the index again
            elif database is not None and (database, key) not in taken:
                try:
                    live = database.peek(key)
                except StorageError:
                    live = ABSENT  # commands that read this key report the damage
                # A different bucket means that the expiry has changed. The index then has another
                # item for the new expiry. No expiry is 0, which would match the first bucket.
                expire_at_ms = live.expire_at_ms if isinstance(live, Entry) else 0
                if expire_at_ms and bucket == expire_at_ms // BUCKET_MS:
                    taken.add((database, key))  # the index has an item for each write
                    yield database, key, live
                    continue
            skips_left -= 1
            if not skips_left:
                self.is_searching = True
                return


def _expires(live: Live) -> bool:
    return isinstance(live, Entry) and live.expire_at_ms != 0
