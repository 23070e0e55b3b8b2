"""Reads single elements and short ranges of a collection that stays on disk (on_disk.py).

Storage lacks the changes of this tick and, in a cluster, those that are not committed. They are
kept in an overlay until storage has them, and every read looks there first.

Applying a change must not fail, so it must not read storage. Handlers read all elements that they
change, and these stay in memory until the next command.
"""

from collections import deque
from collections.abc import Hashable, Iterable, Iterator
from itertools import islice
from typing import TYPE_CHECKING, Any, Final, NoReturn, Protocol

from sortedcontainers import SortedDict

from meridian_resp.keyspace.jobs import Jobs, NotInMemory, Steps, finish
from storage.errors import CorruptionError
from storage.key_order import STEP_KEYS
from storage.keys import after_prefix, element_prefix
from storage.read_view import merge_newest, overlay_of
from storage.records import HEADER_BYTES, Record, RecordType, encode_record, encode_tombstone

if TYPE_CHECKING:
    from meridian_resp.keyspace.store import Store
    from storage.group_log import GroupLog
    from storage.records import WriteBatch

#: (key suffix, payload). The payload is None if the element was removed.
_Change = tuple[bytes, bytes | None]
#: An element whose key suffix is a number of fixed length: (number, payload).
Numbered = tuple[int, bytes]

#: A command reads at most this many consecutive elements. For more, it loads the collection.
RANGE_ELEMENTS_MAX = 10_000
#: Elements that stay in memory at an end of a list or stream, so that few pops need a scan.
READ_AHEAD_MAX = 32
#: A backward read tries a narrower range if it finds this many elements more than it needs.
_SURPLUS_MAX = 64
#: More changes are added to the overlay with one sort.
_SINGLE_INSERTIONS_MAX: Final = 64
#: After this many restarts, a job runs to its end at once.
_RESTARTS_MAX: Final = 3
#: `keep_sorted` sorts the memtables again after this many changes.
_UNSORTED_MAX: Final = 250
#: Maximum number of slices that `forget_applied` sorts. The next scan sorts the rest in one call,
#: which is fast because lists and streams write in order.
_CATCH_UP_SLICES_MAX: Final = 40
#: Enough for two million elements. After an eviction, `sorting` no longer sees the writes.
_SORTING_SLICES_MAX: Final = 8000
_ELEMENT: Final = int(RecordType.ELEMENT)
_HEADER: Final = encode_record(Record(0, type=RecordType.ELEMENT))
_TOMBSTONE: Final = encode_tombstone(0)


class Owner(Protocol):
    """The database that has the collection; see `Database`."""

    batch: WriteBatch
    log: GroupLog | None

    def storage_key(self, key: bytes) -> bytes: ...

    def unapplied(self) -> WriteBatch: ...

    def load_whole(self, key: bytes) -> None: ...


class StoredElements:
    """The element records of a collection, by their key suffixes. Reads raise StorageError.

    Attributes:
        database: the database that has the key now. SWAPDB changes it.
        slice_length, read_ahead: numbers of elements, which are lower if the elements are long.
        scanned: the number of records that scans have read since the collection was opened.
    """

    def __init__(
        self,
        store: Store,
        jobs: Jobs[Any],
        database: Owner,
        key: bytes,
        generation: int,
        slice_length: int,
    ) -> None:
        self.database = database
        self._key = key
        self._store = store
        self._jobs = jobs
        self._prefix = element_prefix(database.storage_key(key), generation)
        self.slice_length = slice_length
        self.read_ahead = min(READ_AHEAD_MAX, self.slice_length)
        self.scanned = 0
        #: For each changed suffix, the newest group of changes that has it.
        self._overlay: SortedDict[bytes, dict[bytes, bytes | None]] = SortedDict()
        #: The groups of changes: not in a batch yet, in the batch of this tick, and in the log
        #: with the index of their entry.
        self._unwritten: dict[bytes, bytes | None] = {}
        self._written: list[dict[bytes, bytes | None]] = []
        self._logged: deque[tuple[int, dict[bytes, bytes | None]]] = deque()
        #: The results of the running command's reads.
        self.seen: dict[bytes, bytes | None] = {}
        self._has_waited = False
        self._written_count = 0
        #: After `keep_sorted`, the number of changes that storage got since the last sort.
        self._unsorted: int | None = None

    # --- changes ---

    def record(self, changes: list[_Change]) -> None:
        if len(changes) > _SINGLE_INSERTIONS_MAX:
            self._unwritten.update(changes)
            self._overlay.update({suffix: self._unwritten for suffix, _ in changes})
            return
        for suffix, payload in changes:
            self._unwritten[suffix] = payload
            self._overlay[suffix] = self._unwritten

    def record_unapplied(self) -> None:
        """Adds to the overlay what was written before this object existed."""
        prefix = self._prefix
        records = overlay_of(self.database.unapplied(), prefix, after_prefix(prefix))
        self.record([(key[len(prefix) :], _payload_of(record)) for key, record in records])
        self.take_changes()

    def take_changes(self) -> list[_Change]:
        """Returns the changes since the last call. The caller adds them to the batch."""
        changes = self._unwritten
        if changes:
            self._written.append(changes)
            self._written_count += len(changes)
            self._unwritten = {}
        return list(changes.items())

    def forget_applied(self) -> bool:
        """Drops the changes that storage has; returns whether others are on their way there.

        Must be called between ticks.
        """
        self.seen.clear()
        if self.database.batch.entries:
            return True
        log, logged, overlay = self.database.log, self._logged, self._overlay
        last, applied = (0, 0) if log is None else (log.last, log.applied)
        logged += [(last, changes) for changes in self._written]
        self._written.clear()
        if self._unsorted is not None:
            self._unsorted += sum([len(changes) for index, changes in logged if index <= applied])
            if self._unsorted > _UNSORTED_MAX:
                for _ in islice(self.keep_sorted(), _CATCH_UP_SLICES_MAX):
                    pass
        if logged and logged[-1][0] <= applied and not self._unwritten:
            logged.clear()
            overlay.clear()
        while logged and logged[0][0] <= applied:
            _, changes = logged.popleft()
            for suffix in changes:
                if overlay[suffix] is changes:
                    del overlay[suffix]
        return bool(logged)

    # --- reads ---

    def get(self, suffix: bytes) -> bytes | None:
        changes: dict[bytes, bytes | None] | None = self._overlay.get(suffix)
        if changes is not None:
            return changes[suffix]
        if suffix not in self.seen:
            record = self._store.get(self._prefix + suffix)
            self.seen[suffix] = None if record is None else _payload_of(record)
        return self.seen[suffix]

    def scan(self, start: bytes, end: bytes) -> Iterator[_Change]:
        """Yields the records in [start, end), also those of removed elements.

        Must not be kept across slices or commands.
        """
        prefix, overlay, skipped = self._prefix, self._overlay, len(self._prefix)
        records = self._store.scan(prefix + start, prefix + end)
        if overlay:
            suffixes = overlay.irange(start, end, (True, False))
            changed = ((prefix + one, _record_of(overlay[one][one])) for one in suffixes)
            records = merge_newest([changed, records])
        for key, record in records:
            self.scanned += 1
            yield key[skipped:], _payload_of(record)

    def read(self, low: int, high: int, length: int, limit: int) -> list[Numbered]:
        """Returns the first `limit` elements from `low` to `high`, inclusive.

        Their suffixes are numbers of `length` bytes.
        """
        if low > high:
            return []
        records = self.scan(low.to_bytes(length), high.to_bytes(length) + b"\0")
        found = list(islice(existing(records), limit))
        if any(len(suffix) != length for suffix, _ in found):
            raise CorruptionError("", None, "the key of an element has a wrong length")
        return [(int.from_bytes(suffix), payload) for suffix, payload in found]

    def read_backwards(
        self, low: int, high: int, length: int, limit: int, gap: int
    ) -> list[Numbered]:
        """Like `read`, but from `high` downwards. `gap` is the likely distance of two elements.

        Storage scans only forwards. So this reads ranges below `high`, and adapts their width.
        """
        found: list[Numbered] = []
        width = gap * limit
        while len(found) < limit and low <= high:
            start, enough = max(low, high - width + 1), limit - len(found) + _SURPLUS_MAX
            part = self.read(start, high, length, enough + 1)
            if len(part) > enough:
                high = self._highest(part[-1][0], high, length)
                width = (part[-1][0] - part[0][0] + 1) // 2
            else:
                found += reversed(part)
                high, width = start - 1, width * (2 if part else 16)
        return found[:limit]

    def _highest(self, low: int, high: int, length: int) -> int:
        """Finds the highest element up to `high` by bisection. `low` is an element."""
        while low < high:
            middle = (low + high + 1) // 2
            above = self.read(middle, high, length, 1)
            low, high = (above[0][0], high) if above else (low, middle - 1)
        return low

    # --- work that takes longer than a slice ---

    def sorting(self) -> Steps[None]:
        """Sorts the elements in the memtables, which the next scan would do at once.

        A slice also sorts twice as many elements as were written since the last one, to catch up.
        """
        seen = self._written_count
        for _ in range(_SORTING_SLICES_MAX):
            added, seen = self._written_count - seen, self._written_count
            for _ in range(1 + 2 * added // STEP_KEYS):
                if not self._store.prepare_scan(self._prefix):
                    return
            yield

    def keep_sorted(self) -> Steps[None]:
        """Like `sorting`, and sorts later changes soon after storage gets them.

        Lists and streams need this, because most of their commands scan and cannot wait for it.
        """
        yield from self.sorting()
        self._unsorted = 0

    def wait_until_sorted(self) -> None:
        """Raises NotInMemory for `sorting`, but not right after it: writers may be faster."""
        has_waited, self._has_waited = self._has_waited, False
        if not has_waited and self._store.prepare_scan(self._prefix):
            raise NotInMemory(self._waiting())

    def _waiting(self) -> Steps[None]:
        # Dispatch may drop these steps and run the command again, which must not count as a wait.
        yield from self.sorting()
        self._has_waited = True

    def compute[T](self, name: Hashable, steps: Steps[T]) -> T:
        """Runs a job that locks the key; returns its result. Raises NotInMemory."""
        places = [(self.database, self._key)]
        while True:
            try:
                return self._jobs.result((self, name), places, steps, locks=True)
            except NotInMemory as missing:
                if missing.job is None or missing.job.restarts <= _RESTARTS_MAX:
                    raise
                finish(missing.load)

    def load_whole(self) -> NoReturn:
        """Raises NotInMemory, so that the command runs again with the whole collection."""
        self.database.load_whole(self._key)
        raise NotInMemory(self.sorting())


def existing(records: Iterable[_Change]) -> Iterator[tuple[bytes, bytes]]:
    return ((suffix, payload) for suffix, payload in records if payload is not None)


def _payload_of(record: bytes) -> bytes | None:
    return record[HEADER_BYTES:] if record[0] == _ELEMENT else None


def _record_of(payload: bytes | None) -> bytes:
    return _TOMBSTONE if payload is None else _HEADER + payload
