"""Decides whether a large collection is in memory or stays on disk, and changes between the two.

A command that needs few elements *opens* the collection. If that is not cached whole, the command
gets a *part*: an object of the same class that reads its elements from storage on demand
(stored_elements.py). All other commands load the whole value.

* A collection that loads within a few slices is always loaded.
* One that fits into a quarter of the cache is loaded when it has been used so often that loading
  would have been cheaper.
* A larger one leaves the cache, unless commands keep needing it whole.
* Opening loads the value with `maxmemory`, for a hash with expiring fields, and for a string.

A key has a part or is being loaded, never both. Commands that open it wait for the load, because
their changes would restart it. See docs/large-collections.md.
"""

import enum
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

import attrs

from meridian_resp.keyspace import slices
from meridian_resp.keyspace.collection import Collection, Summary, Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.stored_elements import Owner, StoredElements
from meridian_resp.keyspace.values import Entry, Live
from storage.keys import element_prefix

if TYPE_CHECKING:
    from meridian_resp.keyspace.jobs import Jobs, Steps
    from meridian_resp.keyspace.store import Store

#: A collection fits into the cache if it takes at most one of this many shares.
_CACHE_SHARES: Final = 4
#: A command on a part takes about as much longer as loading this many elements.
_ELEMENTS_PER_USE: Final = 4
#: An oversized value leaves the cache if no command needs it whole for this long: at first, and
#: after one has.
_FIRST_CHECK_MS = 250
_NEXT_CHECK_MS = 60_000
#: Estimated memory of a placeholder without a part, and of one with an empty part.
_CLOSED_BYTES: Final = 500
_OPEN_BYTES: Final = 4000


class Need(enum.Enum):
    """What a command, transaction or script needs of a collection."""

    WHOLE = enum.auto()
    FEW_ELEMENTS = enum.auto()
    UNKNOWN = enum.auto()


class _Database(Owner, Protocol):
    """See `Database`, whose module imports this one."""

    cache_bytes: int
    changed: dict[bytes, None]

    def peek(self, key: bytes) -> Live: ...

    def find_cached(self, key: bytes) -> Live | None: ...

    def may_write(self, key: bytes) -> bool: ...


class _State[D: _Database](Protocol):
    """See `KeyspaceState`."""

    store: Store
    jobs: Jobs[D]
    all_databases: list[D]
    now_ms: int
    cache_bytes_max: int
    has_memory_limit: bool
    is_counting: bool

    def note_change(self, database: D, key: bytes) -> None: ...

    def write_changes(self) -> None: ...


@attrs.define
class _Oversized[D: _Database]:
    database: D
    key: bytes
    check_at_ms: int


class OnDisk[D: _Database]:
    """The collections of a node that are not in memory, or should not stay there.

    Attributes:
        watched: what `end_tick` must look at: placeholders whose parts were used recently, and
            whole values that are too large for the cache.
    """

    def __init__(self, state: _State[D]) -> None:
        self._state = state
        self.watched: dict[Unloaded | Collection, _Oversized[D] | None] = {}

    def note_read(self, entry: Entry) -> None:
        """Must be called for a placeholder that was just read from storage."""
        assert isinstance(entry.value, Unloaded)
        entry.value.is_applied = True
        if not self._state.has_memory_limit:
            entry.value.weigh(_CLOSED_BYTES)

    def value_of(self, database: D, key: bytes, entry: Entry, need: Need) -> Collection:
        """Returns the whole value of a placeholder, or its part if `need` allows that.

        Raises:
            NotInMemory: this takes more than one slice, or a long range is still being removed.
            StorageError: the elements cannot be read, or some are missing.
        """
        unloaded = entry.value
        assert isinstance(unloaded, Unloaded)
        if need is Need.WHOLE or self._should_load(unloaded, need):
            return self._load(database, key, entry.generation, unloaded)
        return self._open(database, key, entry.generation, unloaded)

    # --- opening ---

    def _open(self, database: D, key: bytes, generation: int, unloaded: Unloaded) -> Collection:
        if unloaded.stored is not None:
            unloaded.stored.database = database
            unloaded.stored.seen.clear()
        if unloaded.part is None or unloaded.summary.removals:
            steps = self._opening(database, key, generation, unloaded)
            is_removal = bool(unloaded.summary.removals)
            log = database.log if is_removal else None
            self._state.jobs.result(
                (unloaded,), [(database, key)], steps, log=log, is_removal=is_removal
            )
        assert unloaded.part is not None
        unloaded.uses += 1
        database.cache_bytes += unloaded.weigh(_OPEN_BYTES + unloaded.part.resident_bytes())
        self.watched[unloaded] = None
        return unloaded.part

    def _should_load(self, unloaded: Unloaded, need: Need) -> bool:
        state, summary = self._state, unloaded.summary
        if state.has_memory_limit or unloaded.expiring or unloaded.value is not None:
            return True
        if unloaded.collection.kind == Kind.PAGED_STRING:
            return True
        if unloaded.stored is None:
            job = state.jobs.by_name.get(unloaded)
            if (job is not None and not job.is_stale) or not _can_part_remove(unloaded):
                return True
        elif summary.removals:
            return False
        if not is_worth_opening(summary.count, summary.content_bytes):
            return True
        if not self._fits(unloaded.collection.estimate(summary.count, summary.content_bytes)):
            return False
        if need is Need.UNKNOWN:
            return True
        # A running transaction would stall all clients with the load.
        if unloaded.stored is None or state.is_counting:
            return False
        return _ELEMENTS_PER_USE * unloaded.uses + unloaded.stored.scanned > summary.count

    def _fits(self, memory_bytes: int) -> bool:
        return _CACHE_SHARES * memory_bytes <= self._state.cache_bytes_max

    def _opening(
        self, database: D, key: bytes, generation: int, unloaded: Unloaded
    ) -> Steps[None]:
        if unloaded.part is None:
            state = self._state
            length = slices.slice_length(unloaded.count, unloaded.content_bytes)
            stored = StoredElements(state.store, state.jobs, database, key, generation, length)
            unloaded.stored = stored
            if not unloaded.is_applied:
                stored.record_unapplied()
            unloaded.is_applied = False
            unloaded.written = unloaded.summary
            unloaded.part = yield from unloaded.collection.open(stored, unloaded.summary)
            stored.scanned = 0  # this cost does not recur, so a load would not save it
        part = unloaded.part
        while unloaded.summary.removals:
            summary = yield from slices.remove_slice(part, unloaded.summary)
            unloaded.follow_part(summary.removals)
            self.watched[unloaded] = None
            self._note_removal(database, key)
            yield

    def _note_removal(self, database: D, key: bytes) -> None:
        # If the key cannot be written now, storage keeps the removed elements until the next
        # change of the key deletes them.
        if database.may_write(key):
            database.peek(key)
            self._state.note_change(database, key)

    # --- loading ---

    def _load(self, database: D, key: bytes, generation: int, unloaded: Unloaded) -> Collection:
        jobs = self._state.jobs
        if unloaded.stored is not None:
            if key in database.changed:
                self._state.write_changes()
            jobs.changed(database, key)
            unloaded.close()
        steps = self._loading(database, key, generation, unloaded)
        is_removal = bool(unloaded.summary.removals)
        target, log = (database, database.log) if is_removal else (None, None)
        value: Collection = jobs.result(
            unloaded, [(database, key)], steps,
            target=target, log=log, is_load=not is_removal, is_removal=is_removal,
        )  # fmt: skip
        return value

    def _loading(
        self, database: D, key: bytes, generation: int, unloaded: Unloaded
    ) -> Steps[Collection]:
        if unloaded.value is None:
            prefix = element_prefix(database.storage_key(key), generation)
            unloaded.value = yield from slices.read_elements(
                self._state.store, database.unapplied, prefix, unloaded
            )
        value = unloaded.value
        while unloaded.summary.removals:
            unloaded.summary = yield from slices.remove_slice(value, unloaded.summary)
            self._note_removal(database, key)
            yield
        entry = database.peek(key)
        assert isinstance(entry, Entry) and entry.value is unloaded, "the job would be stale"
        entry.value = value
        database.cache_bytes += value.memory_bytes() - unloaded.memory_bytes()
        self.check_size(database, key, entry)
        return value

    # --- between ticks ---

    def check_size(self, database: D, key: bytes, entry: Entry) -> None:
        """Must be called when a value with one record per element was loaded or has changed."""
        value = entry.value
        if isinstance(value, (bytes, Unloaded)) or self._fits(value.memory_bytes()):
            return
        if (oversized := self.watched.get(value)) is not None:
            oversized.database, oversized.key = database, key  # RENAME and MOVE keep the value
        elif self._must_leave(entry, value):
            value.is_needed_whole = False
            self.watched[value] = _Oversized(database, key, self._state.now_ms + _FIRST_CHECK_MS)

    def swap(self, first: D, second: D) -> None:
        """Must be called when two databases have exchanged their contents."""
        other = {first: second, second: first}
        for oversized in filter(None, self.watched.values()):
            oversized.database = other.get(oversized.database, oversized.database)

    def _must_leave(self, entry: Entry, value: Collection) -> bool:
        if self._state.has_memory_limit or entry.fields_due_ms or self._fits(value.memory_bytes()):
            return False
        return is_worth_opening(value.count, value.content_bytes)

    def end_tick(self, discard: Callable[[Live], None]) -> None:
        """Shrinks the parts, and drops oversized values. Must be called after the commit."""
        for value, oversized in list(self.watched.items()):
            if isinstance(value, Unloaded):
                must_stay = self._shrink(value)
            else:
                assert oversized is not None
                must_stay = self._check(value, oversized, discard)
            if not must_stay:
                del self.watched[value]

    def _shrink(self, unloaded: Unloaded) -> bool:
        """Returns whether the part has changes that storage is going to get."""
        stored = unloaded.stored
        if stored is None or unloaded.part is None:
            return False
        unloaded.part.shrink()
        return stored.forget_applied() and stored.database in self._state.all_databases

    def _check(
        self, value: Collection, oversized: _Oversized[D], discard: Callable[[Live], None]
    ) -> bool:
        """Replaces the value by a placeholder if it is due; returns whether to check again."""
        state, database, key = self._state, oversized.database, oversized.key
        entry = database.find_cached(key)
        if not isinstance(entry, Entry) or entry.value is not value:
            return False
        is_due = not 0 < oversized.check_at_ms - state.now_ms <= _NEXT_CHECK_MS
        if not is_due or value.changes or (database, key) in state.jobs.by_place:
            return True
        if not self._must_leave(entry, value):
            return False
        if value.is_needed_whole:
            value.is_needed_whole, oversized.check_at_ms = False, state.now_ms + _NEXT_CHECK_MS
            return True
        unloaded = Unloaded(type(value), Summary.of(value))
        unloaded.weigh(_CLOSED_BYTES)
        database.cache_bytes += _CLOSED_BYTES - value.memory_bytes()
        discard(entry)
        entry.value = unloaded
        return False


def is_worth_opening(count: int, content_bytes: int) -> bool:
    """Returns False for a collection that is so small that it is always loaded."""
    return slices.is_long(count, content_bytes)


def _can_part_remove(unloaded: Unloaded) -> bool:
    """Returns whether a part can delete the removed ranges."""
    summary, kind = unloaded.summary, unloaded.collection.kind
    if kind == Kind.LIST:
        ranges = summary.removals
        return all(not index or index + count == summary.count for index, count in ranges)
    return kind == Kind.STREAM or not summary.removals
