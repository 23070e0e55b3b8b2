"""WATCH: records which clients watch which keys, and marks those whose EXEC must fail.

A client is marked dirty when a watched key is written, deleted or expires, or when its database is
flushed or swapped. All watches of the client are then dropped, since one change is sufficient. The
keyspace reports changes only while there are watches, so that writes cost nothing otherwise.

When WATCH is called, a key may have expired but not be deleted yet; SWAPDB may also lead to such a
key. For the client, the key does not exist, so its later deletion is not a change. Such watches
are *stale*. As in Redis, they become dirty only when the key is created again.

A replica only hides expired fields, and keeps their records. If WATCH has hidden all expired
fields of a hash, only a later expiry is a change. Otherwise EXEC fails.

Invariant: `watched` of each client matches the table here, and all stale watches are in it.

A cluster does not use this table. There, EXEC compares the results of `watched_version`.
"""

from typing import TYPE_CHECKING, Final, Protocol

from meridian_resp.keyspace.values import NO_KIND, has_expired_fields, is_living
from storage import StorageError
from storage.records import version_of

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.database import Database, KeyspaceState

#: Limits `Database.missing_since` of all databases together, to about 10 MB.
_MISSING_KEYS_MAX: Final = 1 << 16


class Watcher(Protocol):
    """The part of a client's session that WATCH uses; hashed by identity."""

    #: Watched keys as (database index, key).
    watched: set[tuple[int, bytes]]
    #: A watched key has changed: EXEC returns null.
    watch_dirty: bool


class Watches:
    """All watches of a node."""

    __slots__ = ("_due_ms", "_stale", "_state", "_watchers")

    def __init__(self, state: KeyspaceState) -> None:
        self._state = state
        self._watchers: dict[tuple[int, bytes], set[Watcher]] = {}
        self._stale: set[tuple[Watcher, tuple[int, bytes]]] = set()
        #: For watches of hashes with hidden fields, the next expiry; 0 for none.
        self._due_ms: dict[tuple[Watcher, tuple[int, bytes]], int] = {}

    def __len__(self) -> int:
        """Returns the number of watched keys."""
        return len(self._watchers)

    def watch(self, watcher: Watcher, database: Database, key: bytes) -> None:
        """Watches a key, unless the client already does."""
        place = (database.index, key)
        if place not in watcher.watched:
            if _is_expired(database, key):
                self._stale.add((watcher, place))
            elif _is_due(database, key):
                self._due_ms[watcher, place] = _next_expiry_ms(database, key)
        watcher.watched.add(place)
        self._watchers.setdefault(place, set()).add(watcher)
        self._state.observe(self)

    def forget(self, watcher: Watcher) -> None:
        """Drops all watches of a client, but keeps its dirty mark."""
        for place in watcher.watched:
            self._stale.discard((watcher, place))
            self._due_ms.pop((watcher, place), None)
            watchers = self._watchers[place]
            watchers.discard(watcher)
            if not watchers:
                del self._watchers[place]
        watcher.watched.clear()
        if not self._watchers:
            self._state.unobserve(self)

    def has_expired(self, watcher: Watcher) -> bool:
        """Returns whether a watched key or one of its fields has expired, even if not deleted."""
        for place in watcher.watched:
            if (watcher, place) in self._stale:
                continue
            database = self._state.find_database(*place)
            if (due_ms := self._due_ms.get((watcher, place))) is not None:
                if 0 < due_ms <= self._state.now_ms:
                    return True
            elif database is not None and _is_due(database, place[1]):
                return True
        return False

    def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
        """See `Observer.changed`."""
        del change, is_new
        place = (database.index, key)
        watchers = self._watchers.get(place)
        if watchers is None:
            return
        is_gone = database.is_absent(key)
        for watcher in list(watchers):
            if is_gone and (watcher, place) in self._stale:
                self._stale.discard((watcher, place))
            else:
                self._dirty(watcher)

    def emptying(self, database: Database, replacement: Database | None) -> None:
        """See `Observer.emptying`.

        As in Redis, a key counts as changed if it exists before or afterwards. So does a key
        that cannot be read.
        """
        for place, watchers in list(self._watchers.items()):
            key = place[1]
            if self._state.find_database(*place) is not database:
                continue
            try:
                is_there = not database.is_absent(key)
                comes = replacement is not None and not replacement.is_absent(key)
                comes_stale = replacement is not None and _is_expired(replacement, key)
            except StorageError:  # FLUSHALL may have emptied other databases, so it must go on
                is_there, comes, comes_stale = True, True, False
            for watcher in list(watchers):
                mark = (watcher, place)
                if mark in self._stale and not comes:
                    self._stale.discard(mark)
                elif not is_there and comes_stale:
                    self._stale.add(mark)
                elif (is_there or comes) and not (mark in self._stale and comes_stale):
                    self._dirty(watcher)

    def _dirty(self, watcher: Watcher) -> None:
        watcher.watch_dirty = True
        self.forget(watcher)


def watched_version(database: Database, key: bytes) -> int:
    """Returns a number that is never returned again once the key has changed, by any leader.

    For a key with a record, this is its version. But a key without one may have been created and
    deleted, because tombstones are dropped. Such a key gets the complement of the partition's
    newest version, which each write raises. The leader remembers that version until the key is
    deleted, so that writes of other keys abort no transaction. It is always safe to forget it.
    """
    state = database.state
    if version := key_version(database, key):
        if _is_expired(database, key):
            return ~version
        # Until the expired fields are removed, more of them may expire under the same version.
        return ~(version + state.now_ms) if _is_due(database, key) else version
    missing = database.missing_since
    if hash(key) not in missing:
        tables = [one.missing_since for one in state.all_databases]
        if sum(map(len, tables)) >= _MISSING_KEYS_MAX:
            max(tables, key=len).popitem(last=False)
        # The clock of the next leader may be behind. It is only certain to pass logged versions.
        log = None if database.batch.entries else database.log
        missing[hash(key)] = state.version if log is None else log.version
    missing.move_to_end(hash(key))
    return ~missing[hash(key)]


def key_version(database: Database, key: bytes) -> int:
    """Returns the version of a key, including uncommitted writes of this tick."""
    database.state.write_changes()
    record = database.newest_record(database.storage_key(key))
    return version_of(record) if record else 0


def _is_expired(database: Database, key: bytes) -> bool:
    live = database.peek(key)
    is_stored = isinstance(live, bytes) or live.kind != NO_KIND
    return is_stored and not is_living(live, database.state.now_ms)


def _is_due(database: Database, key: bytes) -> bool:
    """Returns whether a key has changed by expiry alone, without a new record."""
    live, now_ms = database.peek(key), database.state.now_ms
    # 0 means no expiry; absent keys have 0 as well
    is_expired = not isinstance(live, bytes) and 0 < live.expire_at_ms <= now_ms
    return is_expired or has_expired_fields(live, now_ms)


def _next_expiry_ms(database: Database, key: bytes) -> int:
    """Returns when a hash or the first of its fields that are not hidden expires; 0 for never."""
    live = database.peek(key)
    assert not isinstance(live, bytes) and not isinstance(live.value, bytes)
    return min(filter(None, (live.expire_at_ms, live.value.first_expiry_ms)), default=0)
