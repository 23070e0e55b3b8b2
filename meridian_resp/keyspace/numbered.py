"""The numbered databases of a node without a cluster, which commit each tick together.

If the append fails, the tick is undone: its keys are removed from the cache, since storage still
has the old values, and key counts and keyspace ids are restored. This reads nothing from storage,
which may be failing too.

Three system records make recovery exact. They are in the same batch as the changes they describe:
the number of keys per keyspace id, the keyspace id of each database, and the ceiling, an upper
bound of all versions used so far. The ceiling is written before versions below it are used, so a
clock that was set back never leads to a version that is used twice. FLUSHDB gives the database a
new keyspace id, and compaction drops the records of the old one.
"""

from collections.abc import Callable, Mapping
from functools import partial
from typing import Final

import msgspec

from meridian_resp.keyspace.database import Database, KeyspaceState
from meridian_resp.keyspace.system_records import (
    CLOCK_KEY,
    COUNTS_KEY,
    INDEXES_KEY,
    KEYSPACES_KEY,
    LIBRARIES_KEY,
    POSITION_KEY,
    Position,
    decode_counts,
    decode_named,
    decode_number,
    decode_position,
    encode_counts,
    encode_keyspaces,
    encode_named,
    encode_number,
    encode_position,
    keyspace_ids,
)
from meridian_resp.keyspace.values import OVERHEAD_BYTES
from storage import StorageError, WriteBatch
from storage.keys import is_system_key, owner_of, parse_key
from storage.records import version_of

#: How many milliseconds of versions are reserved in advance.
CEILING_AHEAD_MS: Final = 10_000
#: Keyspace ids have 32 bits. Those above this one are left for snapshots and added databases.
FLUSH_ID_MAX: Final = 0xFF00_0000


class TooFewDatabases(StorageError):
    """The data directory has keys in databases that are not configured.

    Args:
        databases: configured number of databases.
        keys: number of keys in other databases.
    """

    def __init__(self, databases: int, keys: int) -> None:
        super().__init__(databases, keys)
        self.databases = databases
        self.keys = keys

    def __str__(self) -> str:
        return (
            f"{self.keys} keys are in databases beyond the first {self.databases}. Start with the "
            "previous value of the option databases, and move or delete these keys first"
        )


class NamedRecord:
    """A system record with byte strings by name.

    Args:
        batch, undo: the records of the tick, and the functions that undo it.
    """

    def __init__(
        self, key: bytes, state: KeyspaceState, batch: WriteBatch, undo: list[Callable[[], None]]
    ) -> None:
        self._key = key
        self._state = state
        self._batch = batch
        self._undo = undo
        #: It is replaced, not changed in place.
        self.entries: Mapping[str, bytes] = {}
        self._stored: Mapping[str, bytes] = {}
        #: Entries that the cluster map has got. Adding them again could undo a FUNCTION DELETE.
        self.shared: Mapping[str, bytes] = {}

    @property
    def is_unshared(self) -> bool:
        return bool(self.entries) and self.entries is not self.shared

    def open(self) -> None:
        self.entries = decode_named(self._state.store.get(self._key))

    def set(self, entries: Mapping[str, bytes]) -> None:
        """Replaces the entries as part of this tick."""
        if entries != self.entries:
            records, record = self._batch.entries, self._record(entries)
            if self._restore in self._undo:  # a tick needs only its last record
                self._batch.replace([key for key, _ in records].index(self._key), record)
            else:
                self._stored = self.entries
                self._undo.append(self._restore)
                records.append((self._key, record))
            self.entries = entries

    def commit(self, entries: Mapping[str, bytes]) -> None:
        """Replaces the entries, and appends the change to the log at once.

        Cluster nodes use this instead of `set`, because they never commit the batch of the tick.

        Raises:
            StorageError: the log could not be written, and nothing has changed.
        """
        batch = WriteBatch()
        batch.put(self._key, self._record(entries))
        self._state.store.commit(batch)
        self.entries = entries

    def _restore(self) -> None:
        self.entries = self._stored

    def _record(self, entries: Mapping[str, bytes]) -> bytes:
        self._state.version += 1
        return encode_named(self._state.version, entries)


class NumberedDatabases:
    """The databases that SELECT chooses from, and their system records."""

    def __init__(self, state: KeyspaceState, count: int) -> None:
        self._state = state
        #: The records of this tick.
        self.batch = WriteBatch()
        self.databases = [Database(state, one, one, self.batch) for one in range(count)]
        self.ceiling = 0
        #: MIGRATE compares it to detect that the values it has read were undone.
        self.undone_ticks = 0
        #: None unless the data is a copy of a primary, and can continue with its stream.
        self.position: Position | None = None
        #: Whether a tick that does not set the position may have writes of clients.
        self.takes_own_writes = False
        #: The databases into which a snapshot is being loaded (staging.py).
        self.staged: list[Database] = []
        #: The state before this tick, for `undo_tick`.
        self._stored_counts: Mapping[int, tuple[int, int]] = {}
        self._stored_position: Position | None = None
        #: The index of the position's record in `batch`.
        self._position_at = 0
        self._next_keyspace_id = count
        self._undo: list[Callable[[], None]] = []
        #: The code of function libraries, and the definitions of indexes.
        self.libraries = NamedRecord(LIBRARIES_KEY, state, self.batch, self._undo)
        self.indexes = NamedRecord(INDEXES_KEY, state, self.batch, self._undo)

    def open(self) -> None:
        """Reads the system records. Raises TooFewDatabases."""
        record = self._state.store.get(KEYSPACES_KEY)
        ids, self._next_keyspace_id = keyspace_ids(record, len(self.databases))
        for database, keyspace_id in zip(self.databases, ids, strict=True):
            database.keyspace_id = keyspace_id
        self._read_counts()
        self.libraries.open()
        self.indexes.open()
        clock, record = self._state.store.get(CLOCK_KEY), self._state.store.get(POSITION_KEY)
        self.ceiling = 0 if clock is None else decode_number(clock)
        self._state.version = self.ceiling
        if record is not None and (clock is None or version_of(record) >= version_of(clock)):
            self.position = decode_position(record)

    def _read_counts(self) -> None:
        record = self._state.store.get(COUNTS_KEY)
        self._stored_counts = {} if record is None else decode_counts(record)
        self._restore_counts()

    def _restore_counts(self) -> None:
        counts = dict(self._stored_counts)
        for database in self.databases:
            database.count, database.expiring = counts.pop(database.keyspace_id, (0, 0))
        beyond = sum([keys for keys, _ in counts.values()])
        if beyond:
            raise TooFewDatabases(len(self.databases), beyond)

    @property
    def live_keyspace_ids(self) -> frozenset[int]:
        """Keyspace ids whose records compaction must keep."""
        return frozenset(database.keyspace_id for database in (*self.databases, *self.staged))

    def forget_undivided(self) -> None:
        """Empties database 0 after a single server has become a cluster node.

        The partitions now own its records under the old keyspace id, so it gets a new id.

        Raises:
            StorageError: the log could not be written, and nothing has changed.
        """
        new_id = self._next_keyspace_id
        ids = [new_id, *[database.keyspace_id for database in self.databases[1:]]]
        batch = WriteBatch()
        batch.entries.append(
            (KEYSPACES_KEY, encode_keyspaces(self._state.version, ids, new_id + 1))
        )
        batch.entries.append((COUNTS_KEY, encode_counts(self._state.version, {})))
        self._state.store.commit(batch)
        self.databases[0].keyspace_id, self._next_keyspace_id = new_id, new_id + 1
        self._read_counts()

    # --- the position of a replica ---

    def set_position(self, position: Position) -> None:
        """Replaces the position as part of this tick."""
        before, self.position, entries = self.position, position, self.batch.entries
        self._state.version += 1
        record = encode_position(self._state.version, position)
        if self._restore_position in self._undo:  # a tick needs only its last record
            self.batch.replace(self._position_at, record)
        else:
            self._stored_position, self._position_at = before, len(entries)
            self._undo.append(self._restore_position)
            entries.append((POSITION_KEY, record))

    def _renew_position(self, position: Position) -> None:
        """Writes the position with the first write of a client, and with each new ceiling.

        A build without replicas keeps the record, but writes a ceiling with its first change. So
        a position that is older than the ceiling does not describe the data.
        """
        is_own = self.takes_own_writes and self._restore_position not in self._undo
        if is_own and not position.has_own_writes and not self._has_only_elements():
            position = msgspec.structs.replace(position, has_own_writes=True)
            self.set_position(position)
        if self._state.version >= self.ceiling:
            self.set_position(position)

    def _has_only_elements(self) -> bool:
        """Returns whether the batch changes only drafts: a visible change also writes its key."""
        return all(owner_of(key) for key, _ in self.batch.entries)

    def _restore_position(self) -> None:
        self.position = self._stored_position

    def drop_position(self) -> None:
        """Deletes the position, and appends that to the log ahead of the writes of this tick.

        Raises:
            StorageError: the log could not be written, and nothing has changed.
        """
        if self.position is not None:
            self.commit_position(None)

    def commit_position(self, position: Position | None) -> None:
        """Like `drop_position`, but replaces it."""
        self._state.version += 1
        batch = WriteBatch()
        batch.put(POSITION_KEY, encode_position(self._state.version, position))
        self._state.store.commit(batch)
        self.position = position

    # --- the end of a tick ---

    def commit(self) -> int:
        """See `Keyspace.commit`. The batch must not be empty."""
        batch = self.batch
        changes, counts = len(batch.entries), self._stored_counts
        if self.position is not None:
            self._renew_position(self.position)
        if self._state.has_new_counts:
            counts = {d.keyspace_id: (d.count, d.expiring) for d in self.databases if d.count}
            batch.entries.append((COUNTS_KEY, encode_counts(self._state.version, counts)))
        if self._state.version >= self.ceiling:
            # Based on the clock, because a start continues at the ceiling. Otherwise each quick
            # restart would move the versions further ahead.
            ahead = (self._state.now_ms + CEILING_AHEAD_MS) << 16
            ceiling = max(ahead, self._state.version + (1 << 16))
            batch.entries.append((CLOCK_KEY, encode_number(self._state.version, ceiling)))
        else:
            ceiling = self.ceiling
        try:
            offset = self._state.store.commit(batch)
        except StorageError:
            self.undo_tick()
            raise
        self.ceiling, self._stored_counts = ceiling, counts
        self._state.changes += changes
        self._end_tick()
        return offset

    def _end_tick(self) -> None:
        self.batch.clear()
        self._undo.clear()
        self._state.has_new_counts = False
        self._state.long_bytes = 0

    def undo_tick(self) -> None:
        """Undoes everything since the last commit. None of it is in storage."""
        self.undone_ticks += 1
        self._state.listings.clear()
        changed: dict[tuple[int, bytes], None] = {}
        for storage_key, _ in self.batch.entries:
            if not is_system_key(storage_key):
                parsed = parse_key(storage_key)
                changed[(parsed.keyspace_id, parsed.user_key)] = None
        for job in self._state.jobs.by_name.values():
            job.cancel()  # also those without keys, which may have read a draft
        for undo in reversed(self._undo):
            undo()
        # A database that got its former id back has dropped its cache, so its keys are skipped.
        by_id = {database.keyspace_id: database for database in self.databases}
        for keyspace_id, key in changed:
            database = by_id.get(keyspace_id)
            if database is not None:
                database.forget(key)
                if self._state.on_undone is not None:
                    self._state.on_undone(database, key)
                if key in database.awaited:
                    self._state.ready[database, key] = None
        self._state.has_uncached_keys = True
        self._state.expiry_index.restore_taken()
        self._restore_counts()
        self._end_tick()

    # --- whole databases ---

    @property
    def has_ids_left(self) -> bool:
        """Whether `renew_ids` may be called."""
        return self._next_keyspace_id <= FLUSH_ID_MAX

    def renew_ids(self, databases: list[Database]) -> None:
        """Gives emptied databases new keyspace ids. The record lists the ids of all databases."""
        for database in databases:
            self._undo.append(partial(self._restore_id, database, database.keyspace_id))
            database.keyspace_id = self._next_keyspace_id
            self._next_keyspace_id += 1
        self._write_ids(databases[0])

    def reserve_ids(self) -> range:
        """Returns an unused keyspace id for each database, as part of this tick."""
        ids = range(self._next_keyspace_id, self._next_keyspace_id + len(self.databases))
        self._next_keyspace_id = ids.stop
        self._write_ids(self.databases[0])
        return ids

    def replace(self, others: list[Database]) -> None:
        """Gives each database the records of another one, whose changes must be in the batch."""
        for database, other in zip(self.databases, others, strict=True):
            self._undo.append(partial(self._restore_id, database, database.keyspace_id))
            self._restore_id(database, other.keyspace_id)
            database.count, database.expiring = other.count, other.expiring
        self._write_ids(self.databases[0])

    def swap(self, first: Database, second: Database) -> None:
        """Exchanges the contents of two databases."""
        if first is second:
            return
        for database, replacement in ((first, second), (second, first)):
            self._state.jobs.cancel(database)
            self._state.listings.drop_database(database.index)
            for observer in self._state.observers or ():
                observer.emptying(database, replacement)
        self._state.write_changes()
        first_id, second_id = first.keyspace_id, second.keyspace_id
        self._undo.append(lambda: self._restore_id(first, first_id))
        self._undo.append(lambda: self._restore_id(second, second_id))
        first.keyspace_id, second.keyspace_id = second_id, first_id
        first.emptied_id, second.emptied_id = second.emptied_id, first.emptied_id
        first.hot, second.hot = second.hot, first.hot
        first.cold, second.cold = second.cold, first.cold
        first.count, second.count = second.count, first.count
        first.expiring, second.expiring = second.expiring, first.expiring
        first.cache_bytes, second.cache_bytes = second.cache_bytes, first.cache_bytes
        other = {first: second, second: first}
        self._state.deleted = {
            (other.get(database, database), key): entry
            for (database, key), entry in self._state.deleted.items()
        }
        self._state.on_disk.swap(first, second)
        hidden = self._state.with_hidden_fields
        hidden |= {(other.get(database, database), key) for database, key in hidden}
        self._state.has_uncached_keys = True  # loading may have passed only one of them
        self._write_ids(first)
        self._state.wake_all(first)
        self._state.wake_all(second)

    def _write_ids(self, database: Database) -> None:
        self._state.version += 1
        ids = [database.keyspace_id for database in self.databases]
        record = encode_keyspaces(self._state.version, ids, self._next_keyspace_id)
        database.batch.entries.append((KEYSPACES_KEY, record))
        self._state.written_bytes += len(record) + OVERHEAD_BYTES
        self._state.has_new_counts = True

    def _restore_id(self, database: Database, keyspace_id: int) -> None:
        database.keyspace_id = keyspace_id
        self._state.garbage.extend(database.drop_cache())
        self._state.wake_all(database)
