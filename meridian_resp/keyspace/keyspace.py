"""All databases of a node: applies effects, counts keys, commits ticks and limits the cache.

A write has these steps: the handler records effects. `apply` changes the cached values
immediately, so that the next command sees them. `commit` appends the batch of the tick to the log
and to storage. For plain strings, `apply` already adds a record to the batch. All other changed
keys are only listed, and `write_changes` writes one record for each at the end of the tick.

Without a cluster, all databases share one log (numbered.py). On a cluster node, database 0 is
divided into partitions with a log each (partitions.py).

Versions are timestamps of a hybrid logical clock: 48 bits of Unix milliseconds and a 16-bit
counter (Kulkarni et al., "Logical Physical Clocks", 2014).
"""

import binascii
from collections.abc import Iterable, Mapping
from typing import Final

from meridian_resp.errors import (
    CommandError,
    PartlyApplied,
    TickAbandoned,
    key_repeated,
    key_too_long,
    too_much_written,
)
from meridian_resp.keyspace.changes import (
    EVICTED,
    EXPIRED,
    FIELDS_EXPIRED,
    Change,
    Elements,
    LongRemoval,
    Removed,
    SetExpiry,
    count_records,
    value_after,
)
from meridian_resp.keyspace.collection import Collection, expiry_bytes
from meridian_resp.keyspace.database import SHARD_MASK, Database, KeyspaceState
from meridian_resp.keyspace.effects import Effects
from meridian_resp.keyspace.eviction import Eviction
from meridian_resp.keyspace.jobs import NextTick
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.large_collections import LargeCollections
from meridian_resp.keyspace.memory_limit import MemoryLimit
from meridian_resp.keyspace.numbered import NumberedDatabases
from meridian_resp.keyspace.partitions import Partitions, PartitionWrite
from meridian_resp.keyspace.store import Store
from meridian_resp.keyspace.value_records import plain_header
from meridian_resp.keyspace.values import (
    ABSENT,
    NEVER,
    NO_KIND,
    OVERHEAD_BYTES,
    Entry,
    Live,
    live_bytes,
)
from meridian_resp.keyspace.watches import Watches, watched_version
from storage import StorageError
from storage.entry_format import next_keyspace
from storage.keys import (
    PACK_SHORT_KEY,
    SHORT_KEY_BYTES_MAX,
    parse_key,
)

#: Size of long values written in a tick after which the current turn ends, and scripts and
#: transactions wait for the next tick.
TICK_BATCH_BYTES_MAX: Final = 16 << 20
#: The same limit while flushes are far behind.
_SLOWED_BATCH_BYTES_MAX: Final = 1 << 20
#: Limit of the copies of long keys in the element records of a command: a quarter of a batch.
_REPEATED_KEY_BYTES_MAX = 256 << 20
#: With this much free cache, most ticks skip summing the cache sizes. That saves 10 % of a short
#: tick.
_AMPLE_ROOM_BYTES: Final = 64 << 20
_TRIM_PERIOD_MS: Final = 5
_LONG_RECORD_BYTES: Final = 16384
#: An overwritten string is written at the end of the tick if its size times the number of batch
#: entries exceeds this. A script that repeats APPEND would otherwise keep a copy for each call.
_VERSIONS_BYTES_MAX: Final = 4 << 20
_crc16 = binascii.crc_hqx
_OPEN_BRACE = ord("{")
_HASH: Final = int(Kind.HASH)


class Keyspace:
    """The databases of a node. All methods are synchronous.

    Args:
        store: the storage engine.
        collections: the class of each kind of collection.
        databases: number of databases.
        cache_bytes_max: limit of the estimated memory of all cached values.
    """

    def __init__(
        self,
        store: Store,
        collections: Mapping[int, type[Collection]],
        *,
        databases: int,
        cache_bytes_max: int,
    ) -> None:
        self.state = state = KeyspaceState(store, collections)
        # The parts of the state that the server uses all the time. They are never replaced.
        self.databases, self.ready = state.databases, state.ready
        self.jobs, self.expiry_index = state.jobs, state.expiry_index
        self.effects = Effects(state.pending)
        self.counters = state.counters
        self.watches = Watches(state)
        self.cache_bytes_max = cache_bytes_max
        self.key_bytes_max = 1 << 29
        #: Limit of `written_bytes`; the server sets it from `transaction-size-max-bytes`.
        self.transaction_bytes_max = 1 << 30
        self._trimmed_at_ms = 0
        self.numbered = NumberedDatabases(state, databases)
        state.databases += self.numbered.databases
        state.all_databases += self.numbered.databases
        #: None without a cluster.
        self.partitions: Partitions | None = None
        #: If not empty, this tick must not be logged, and its commands get this error.
        self._abandoned = ""
        #: `counters.deleted_keys` before the evictions of this tick.
        self._deleted_keys_before = 0
        self.large = LargeCollections(state)
        self._eviction = Eviction(state.all_databases, self.large.find_pinned, self.large.discard)
        self.memory_limit = MemoryLimit(state)

    @property
    def key_bytes_max(self) -> int:
        """Maximum length of a written key; the server sets it from `key-size-max-bytes`."""
        return self._key_bytes_max

    @key_bytes_max.setter
    def key_bytes_max(self, value: int) -> None:
        self._key_bytes_max = value
        #: Keys up to this length need no checks.
        self._short_key_bytes_max = min(value, SHORT_KEY_BYTES_MAX)

    # --- start ---

    def open(self, now_ms: int) -> None:
        """Reads the system records of a recovered store. Must be called once, before the first
        command.

        Raises:
            TooFewDatabases: the store has keys in databases that are not configured.
        """
        self.numbered.open()
        self.set_time(now_ms)

    def divide(self) -> Partitions:
        """Divides database 0 into partitions, for a cluster node. No partition is open yet."""
        self.state.all_databases.clear()
        self.partitions = Partitions(self.state)
        self.databases[:] = [self.partitions.whole]
        return self.partitions

    @property
    def undivided(self) -> Database:
        """Database 0 as it was before this node was in a cluster."""
        return self.numbered.databases[0]

    # --- a tick ---

    def set_time(self, now_ms: int) -> None:
        """Sets the time for the next commands of the tick."""
        self.state.now_ms = now_ms
        floor = now_ms << 16
        if floor > self.state.version:
            self.state.version = floor

    def apply(self) -> None:
        """Applies the effects of a command to cached values and counts, and adds them to the tick.

        Raises:
            CommandError: a key is too long. Nothing was applied.
            StorageError: an existing value could not be read. Nothing was applied.
            NotInMemory: a job has locked a key, or the tick is full. Nothing was applied.
            MemoryError, PartlyApplied: the keyspace must not be used again.
        """
        pending = self.effects.pending
        if len(pending) > 1:
            self._prepare()
        for database, key, change in pending:
            if len(key) > self._short_key_bytes_max and len(pending) == 1:
                self._check_long_keys()
            hot = database.hot[hash(key) & SHARD_MASK]
            old = hot.get(key)
            if change.__class__ is not bytes:
                if old is None:
                    old = database.load(key)
                if self.jobs.by_place and len(pending) == 1 and isinstance(change, Elements):
                    self.jobs.wait_for_locks(database, key)
                if not self._change(database, key, old, change):
                    continue
            else:
                storage_key = (
                    database.storage_key(key)
                    if _OPEN_BRACE in key or 0 in key or len(key) > SHORT_KEY_BYTES_MAX
                    else PACK_SHORT_KEY[len(key)](
                        _crc16(key, 0) & 16383, database.keyspace_id, key
                    )
                )
                if old is None:
                    old = database.load(key, storage_key)
                if old.__class__ is bytes:
                    database.cache_bytes += len(change) - len(old)
                    hot[key] = change
                elif old is NEVER:
                    database.cache_bytes += len(key) + len(change) + OVERHEAD_BYTES
                    database.count += 1
                    self.state.has_new_counts = True
                    hot[key] = change
                else:
                    self._replace_by_string(database, key, old, change)
                entries, size = database.batch.entries, len(change)
                if old is not NEVER and size * len(entries) > _VERSIONS_BYTES_MAX:
                    self._defer(database, key, old, size)
                else:
                    if self.state.is_counting:
                        self.state.written_bytes += len(key) + size + OVERHEAD_BYTES
                    version = self.state.version = self.state.version + 1
                    entries.append((storage_key, plain_header(0, version) + change))
                if size > _LONG_RECORD_BYTES:
                    self.state.long_bytes += size
            if self.state.observers is not None or self.jobs.by_place:
                self._tell(database, key, change, old)
        pending.clear()

    def _replace_by_string(self, database: Database, key: bytes, old: Live, new: bytes) -> None:
        database.cache_bytes += live_bytes(key, new) - live_bytes(key, old)
        self._replace(database, key, old, new)
        self.large.discard(old)
        if key in database.awaited:
            self.ready[database, key] = None

    def _defer(self, database: Database, key: bytes, old: Live, size: int) -> None:
        """Leaves the record of a plain string to the end of the tick."""
        if key in database.changed and isinstance(old, bytes):
            size = max(size - len(old), 0)
        self.state.written_bytes += len(key) + size + OVERHEAD_BYTES
        self.state.note_change(database, key)

    def _tell(self, database: Database, key: bytes, change: Change, old: Live) -> None:
        if not isinstance(change, SetExpiry):
            self.jobs.changed(database, key)
        is_new = has_expired = False
        if not isinstance(old, bytes):
            # Commands such as SET and RENAME replace a value without reading it first.
            is_due = 0 < old.expire_at_ms <= self.state.now_ms
            has_expired = is_due and isinstance(change, (bytes, Entry))
            is_new = has_expired or old.kind == NO_KIND
        for observer in self.state.observers or ():
            if has_expired:
                observer.changed(database, key, EXPIRED, is_new=False)
            observer.changed(database, key, change, is_new=is_new)

    def overwrite(self, database: Database, key: bytes, value: bytes) -> bool:
        """Replaces a plain string by another one; returns False if this fast path is not possible.

        Does the same as `apply` for the most common effect, 0.3 us faster. There must be no other
        pending effects, and the handler must not raise an error afterwards.
        """
        hot = database.hot[hash(key) & SHARD_MASK]
        old = hot.get(key)
        if old.__class__ is not bytes or _OPEN_BRACE in key or 0 in key:
            return False
        length = len(key)
        if length > self._short_key_bytes_max:
            return False
        state = self.state
        state.version = version = state.version + 1
        if state.is_counting:
            state.written_bytes += length + len(value) + OVERHEAD_BYTES
        database.cache_bytes += len(value) - len(old)
        hot[key] = value
        database.batch.entries.append(
            (
                PACK_SHORT_KEY[length](_crc16(key, 0) & 16383, database.keyspace_id, key),
                plain_header(0, version) + value,
            )
        )
        if state.observers is not None or self.jobs.by_place:
            self._tell(database, key, value, old)
        return True

    def overwrite_all(self, database: Database, pairs: list[bytes], value_bytes_max: int) -> bool:
        """Like `overwrite`, for alternating keys and values. Replaces all of them or none."""
        state, hot, keyspace_id = self.state, database.hot, database.keyspace_id
        joined = b"".join(pairs[::2])
        length_max = self._short_key_bytes_max
        if state.observers or self.jobs.by_place or _OPEN_BRACE in joined or 0 in joined:
            return False
        header = plain_header(0, state.version + 1)
        found, rest = [], iter(pairs)
        for key in rest:
            shard, value = hot[hash(key) & SHARD_MASK], next(rest)
            if (
                type(shard.get(key)) is not bytes
                or len(key) > length_max
                or len(value) > value_bytes_max
            ):
                return False
            found.append((shard, key, value))
        entries, growth = database.batch.entries, 0
        for shard, key, value in found:
            growth += len(value) - len(shard[key])  # type: ignore[arg-type] # checked above
            shard[key] = value
            storage_key = PACK_SHORT_KEY[len(key)](_crc16(key, 0) & 16383, keyspace_id, key)
            entries.append((storage_key, header + value))
        database.cache_bytes += growth
        if state.is_counting:
            state.written_bytes += sum(map(len, pairs)) + len(found) * OVERHEAD_BYTES
        state.version += 1
        return True

    def _check_long_keys(self) -> None:
        """Checks the length of the written keys, and of their copies in element records."""
        state, size = self.state, 0
        for database, key, change in state.pending:
            is_deleted = change is None or isinstance(change, Removed)
            if is_deleted or len(key) <= self._short_key_bytes_max:
                continue
            self.check_length(key)
            if isinstance(change, (Elements, Entry)) and change.kind:
                old, kinds = database.peek(key), state.collections
                count = count_records(old, change, kinds, in_transaction=state.is_counting)
                size += count * len(database.storage_key(key))
        if size and state.keeps_expired is None:  # a replica must store what its primary has
            if size > _REPEATED_KEY_BYTES_MAX:
                raise CommandError(key_repeated(size, _REPEATED_KEY_BYTES_MAX))
            if state.long_bytes + size > _REPEATED_KEY_BYTES_MAX and not state.is_counting:
                raise NextTick
        state.long_bytes += size

    def check_draft(self, database: Database, key: bytes, count: int) -> None:
        """Raises CommandError if a key is too long for a draft of `count` elements.

        A script or transaction writes all slices in one tick, so they count together.
        """
        self.check_length(key)
        state = self.state
        if state.is_counting and state.keeps_expired is None and len(key) > SHORT_KEY_BYTES_MAX:
            size = count * len(database.storage_key(key))
            if size > _REPEATED_KEY_BYTES_MAX:
                raise CommandError(key_repeated(size, _REPEATED_KEY_BYTES_MAX))

    def check_length(self, key: bytes) -> None:
        """Raises CommandError if a key is too long to be written."""
        if len(key) > self.key_bytes_max:
            raise CommandError(key_too_long(len(key), self.key_bytes_max))

    def _prepare(self) -> None:
        """Does everything that may fail before the first of several effects is applied."""
        is_checked = False
        for database, key, change in self.effects.pending:
            if len(key) > self._short_key_bytes_max and not is_checked:
                self._check_long_keys()
                is_checked = True
            if self.jobs.by_place and isinstance(change, Elements):
                self.jobs.wait_for_locks(database, key)
            hot = database.hot[hash(key) & SHARD_MASK]
            if key not in hot and database.load(key) is NEVER:
                hot[key] = ABSENT
                database.cache_bytes += live_bytes(key, ABSENT)
                if self.memory_limit.bytes_max:
                    self.state.note_deleted(database, key)

    def _change(self, database: Database, key: bytes, old: Live, change: Change) -> bool:
        """Applies any effect except a plain string; returns False if nothing changes.

        The record of the key is written at the end of the tick.
        """
        try:
            if change.__class__ is Elements and old.__class__ is Entry and old.kind == change.kind:
                # A collection changes in place.
                value: Collection = old.value  # type: ignore[assignment] # or Unloaded with a part
                count, content_bytes = value.count, value.content_bytes
                expiring = old.fields_due_ms and value.expiring
                rewritten = value.apply(change.change)
                if old.fields_due_ms or value.expiring:
                    database.cache_bytes += expiry_bytes(value.expiring) - expiry_bytes(expiring)
                    database.follow_expiries(key, old)
                added, growth = value.count - count, value.content_bytes - content_bytes
                database.cache_bytes += added * value.element_bytes + growth * value.copies
                if rewritten is not None:
                    self.state.long_bytes += rewritten + max(growth, 0)
                    self.state.written_bytes += rewritten
                if self.state.is_counting:
                    overhead = (added if added > 0 else 1) * (len(key) + OVERHEAD_BYTES)
                    self.state.written_bytes += overhead + growth if growth > 0 else overhead
                    if value.changes is None and key not in database.changed:
                        # A packed value is written whole.
                        self.state.written_bytes += min(content_bytes, value.content_bytes)
                if not value.count:
                    self._change_value(database, key, old, None)
                elif value.changes is None and value.content_bytes > _LONG_RECORD_BYTES:
                    self.state.long_bytes += 0 if key in database.changed else value.content_bytes
            elif change is None and old.__class__ is Entry and not old.kind:
                # Fast path for deleting a string with an expiry, as clients do to release a lock.
                database.cache_bytes -= len(old.value)
                database.count -= 1
                database.expiring -= old.expire_at_ms != 0
                self.state.has_new_counts = True
                database.hot[hash(key) & SHARD_MASK][key] = ABSENT
            elif not self._change_value(database, key, old, change):
                return False
        except Exception as failure:
            raise PartlyApplied from failure
        if key not in database.changed:
            self.state.note_change(database, key)
        if key in database.awaited:
            self.ready[database, key] = None
        return True

    def _change_value(self, database: Database, key: bytes, old: Live, change: Change) -> bool:
        before = 0 if old is NEVER else live_bytes(key, old)
        new = value_after(old, change, self.state.collections)
        if new is None:
            return False
        size = live_bytes(key, new)
        database.cache_bytes += size - before
        if change is EXPIRED:
            self.counters.expired_keys += 1
        elif change is EVICTED:
            self.counters.deleted_keys += 1
        elif change is FIELDS_EXPIRED and isinstance(old, Entry):
            unlogged = old.value.take_unlogged() if isinstance(old.value, Collection) else None
            self.counters.expired_fields += len(old.value) + len(unlogged or ())
        self._replace(database, key, old, new)
        if type(new) is Entry and new.kind == _HASH:
            database.follow_expiries(key, new)
        if new is ABSENT or new is change:
            self.large.discard(old)
        elif isinstance(change, LongRemoval):
            self.large.shortened[database, key] = None
        if isinstance(change, Entry) and change.kind:
            self.large.adopt(change)
        is_long = size > _LONG_RECORD_BYTES and (isinstance(new, bytes) or not new.generation)
        if is_long and key not in database.changed:
            self.state.long_bytes += size
        if self.state.is_counting and (isinstance(new, bytes) or not new.generation):
            if key in database.changed:
                size = size - before if size > before else 0
            if isinstance(new, Entry) and new.kind and not isinstance(change, SetExpiry):
                size += len(new.value) * (len(key) + OVERHEAD_BYTES)
            self.state.written_bytes += size
        return True

    def _replace(self, database: Database, key: bytes, old: Live, new: Live) -> None:
        """Replaces a cached value and updates the counts."""
        before = isinstance(old, bytes) or old.kind != NO_KIND
        after = isinstance(new, bytes) or new.kind != NO_KIND
        expires_before = isinstance(old, Entry) and (old.expire_at_ms or old.fields_due_ms) != 0
        expires_after = isinstance(new, Entry) and (new.expire_at_ms or new.fields_due_ms) != 0
        if before != after or expires_before != expires_after:
            database.count += after - before
            database.expiring += expires_after - expires_before
            self.state.has_new_counts = True
        database.hot[hash(key) & SHARD_MASK][key] = new

    def look_up_versions(self, database: Database, keys: Iterable[bytes]) -> list[int]:
        """Returns the versions of keys for WATCH, after deleting expired ones.

        Raises:
            StorageError: storage cannot be read.
        """
        wanted = list(keys)
        for key in wanted:
            database.get(key)
            database.expire_fields(key)
        self.apply()
        return [watched_version(database, key) for key in wanted]

    # --- scripts and transactions ---

    def begin_transaction(self) -> None:
        """Starts to count the writes of an EXEC, or of a script outside of one.

        Raises:
            NextTick: the batch of this tick is large, so it must run in the next tick.
        """
        state = self.state
        if state.long_bytes > TICK_BATCH_BYTES_MAX:
            raise NextTick
        state.written_bytes, state.rewritten_bytes, state.is_counting = 0, None, True

    def limit_transaction(self) -> str:
        """Abandons the tick if the transaction has written too much.

        Returns the error of the tick if it is abandoned for any reason, otherwise "". The writes
        of one transaction cannot be undone without those of the rest of its tick.
        """
        if self.state.written_bytes > self.transaction_bytes_max and not self._abandoned:
            self.abandon_tick(too_much_written(self.transaction_bytes_max))
        return self._abandoned

    def end_transaction(self) -> None:
        state = self.state
        state.is_counting = False
        if state.listings.to_drop_again:
            state.listings.drop_again()
        if state.written_bytes > _LONG_RECORD_BYTES:
            state.long_bytes += state.written_bytes
            self.limit_transaction()

    # --- the end of a tick ---

    @property
    def has_changes(self) -> bool:
        """Returns whether there are changes to commit."""
        if self.state.changed or self.numbered.batch.entries:
            return True
        return any(database.batch.entries for database in self.state.all_databases)

    def abandon_tick(self, text: str) -> None:
        """Makes `commit` undo this tick instead of logging it. Its commands get this error."""
        self._abandoned = text

    @property
    def is_abandoned(self) -> bool:
        return bool(self._abandoned)

    def take_abandonment(self) -> str:
        """Returns the error of `abandon_tick`, and forgets it; empty if the tick may be logged."""
        text, self._abandoned = self._abandoned, ""
        return text

    def slow_down(self) -> None:
        """Lowers the limit of the long values in this tick. Must be called at its start.

        Pauses between ticks are not enough: a short command such as EXPIRE can write a long value.
        """
        self.state.long_bytes = TICK_BATCH_BYTES_MAX - _SLOWED_BATCH_BYTES_MAX

    def commit(self) -> int | None:
        """Appends all changes since the last commit to the log.

        Returns the log offset, or None if nothing has changed.

        Raises:
            StorageError: the log could not be written. All changes since the last commit are
                undone, including cached values and counts.
        """
        self._prepare_commit()
        if not self.numbered.batch.entries:
            self.state.long_bytes = 0  # a command may have been counted, and then had to wait
            return None
        if self._abandoned:
            self.numbered.undo_tick()
            raise TickAbandoned(self.take_abandonment())
        try:
            return self.numbered.commit()
        except StorageError:
            self.discount_evictions()
            raise

    def discount_evictions(self) -> None:
        """Takes this tick's evictions out of `evicted_keys`. Call it if the tick is undone."""
        self.counters.deleted_keys = self._deleted_keys_before

    def take_writes(self) -> list[PartitionWrite]:
        """Returns what this tick has changed in a cluster, to be appended to the logs."""
        assert self.partitions is not None
        self._prepare_commit()
        return self.partitions.take_batches()

    def _prepare_commit(self) -> None:
        """Evicts keys above `maxmemory`, and writes the records of changed keys."""
        self._deleted_keys_before = self.counters.deleted_keys
        if self.memory_limit.bytes_max and not self._abandoned:
            evicted = self.memory_limit.choose_evictions()
            for database, key in evicted:
                self.effects.evict(database, key)
            if evicted:
                self.apply()
        if self.state.changed:
            self.state.write_changes()
        self.state.may_renew = True

    # --- whole databases ---

    def flush(self, *databases: Database) -> None:
        """Empties databases by giving them new keyspace ids. Cached values are freed in slices."""
        if self.partitions is not None and self.partitions.whole in databases:
            databases = tuple([part for part in self.partitions.led if part.needs_flush])
        if self.partitions is not None and databases:
            self.partitions.whole.times_emptied += 1
        for database in databases:
            for observer in self.state.observers or ():
                observer.emptying(database, None)
        self.state.write_changes()
        for database in databases:
            self.state.garbage.extend(database.drop_cache())
            database.count = database.expiring = 0
            self.state.wake_all(database)
            if database.log is not None:
                # The new id is in the partition's next entry, with the key counts.
                database.keyspace_id = next_keyspace(database.keyspace_id)
                database.is_flushed = True
        if numbered := [database for database in databases if database.log is None]:
            self.numbered.renew_ids(numbered)
        for database in databases:
            database.emptied_id = database.keyspace_id

    def enter_reported(self, reported: Iterable[tuple[bytes, int]]) -> None:
        """Adds expired records found by compaction, as (storage key, version), to the expiry
        index.
        """
        for storage_key, _ in reported:
            parsed = parse_key(storage_key)
            if parsed.generation is None:
                self.expiry_index.add(self.state.now_ms, parsed.keyspace_id, parsed.user_key)
            else:
                self.large.drafts.setdefault(storage_key, None)

    # --- bounded memory ---

    @property
    def cache_bytes_max(self) -> int:
        return self.state.cache_bytes_max

    @cache_bytes_max.setter
    def cache_bytes_max(self, value: int) -> None:
        self.state.cache_bytes_max = value

    @property
    def must_trim(self) -> bool:
        """Returns whether `trim` has something to do."""
        return bool(self.state.garbage) or self.state.cache_bytes > self._trimmed_bytes_max

    @property
    def _trimmed_bytes_max(self) -> int:
        limit = self.memory_limit
        return limit.cache_bytes_max if limit.bytes_max else self.state.cache_bytes_max

    def trim_if_idle(self) -> None:
        """Calls `trim` if necessary while there are no ticks."""
        if self.must_trim and not self.has_changes:
            self._trimmed_at_ms = 0
            self.trim()

    def trim(self) -> None:
        """Evicts the least recently used values above the limit, and frees a slice of garbage.

        Must be called between ticks, after `commit`, because uncommitted values must stay cached.
        """
        assert not self.state.changed
        if self.state.garbage:
            for shard in self.state.garbage.pop():
                self.counters.freed_keys += len(shard)
                for live in [live for live in shard.values() if live.__class__ is Entry]:
                    self.large.discard(live)
        if self.jobs.by_name:
            self.jobs.remove_unneeded()
        if self.state.on_disk.watched:
            self.state.on_disk.end_tick(self.large.discard)
        if self.large.discarded:
            self.large.free_slice()
        if self.memory_limit.bytes_max:
            self.memory_limit.forget_deleted()
            self.expiry_index.forget_taken()
        elif (
            0 <= self.state.now_ms - self._trimmed_at_ms < _TRIM_PERIOD_MS
            and self.state.cache_bytes_max - self._eviction.trimmed_bytes > _AMPLE_ROOM_BYTES
        ):
            return
        self._trimmed_at_ms = self.state.now_ms
        bytes_min = self.memory_limit.cache_bytes_min
        if dropped := self._eviction.trim(self._trimmed_bytes_max, bytes_min):
            self.counters.evicted_keys += dropped
            self.state.has_uncached_keys = True
