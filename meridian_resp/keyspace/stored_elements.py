"""Reads single elements and short ranges of a collection that stays on disk (on_disk.py).

Storage lacks the changes of this tick and, in a cluster, those that are not committed. They are
kept in an overlay until storage has them, and every read looks there first.

Applying a change must not fail, so it must not read storage. Handlers read all elements that they
change, and these stay in memory until the next command.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Hashable, Iterable, Iterator, MutableMapping
from itertools import islice
from typing import Any, Final, NoReturn, TypeAlias, TypeVar

from sortedcontainers import SortedDict

from meridian_resp.keyspace.collection import ChangedElement, Element, Summary
from meridian_resp.keyspace.jobs import Jobs, NotInMemory, Steps, finish
from meridian_resp.keyspace.slices import slice_length
from meridian_resp.keyspace.value_records import (
    NAME_KINDS,
    named_element,
    payloads_by_name,
    plain_header,
)
from storage.errors import CorruptionError
from storage.keys import element_prefix
from storage.read_view import merge_newest
from storage.records import HEADER_BYTES, RecordType, encode_tombstone

#: The class of database.py, which depends on this module.
Database: TypeAlias = Any

T = TypeVar("T")
V = TypeVar("V")
#: An element whose key suffix is a number of fixed length: (number, payload).
Numbered = tuple[int, bytes]

#: A command reads at most this many consecutive elements. For more, it loads the collection.
RANGE_ELEMENTS_MAX = 10_000
#: Elements that stay in memory at an end of a list or stream, so that few pops need a scan.
READ_AHEAD_MAX = 32
#: A backward read tries a narrower range if it finds this many elements more than it needs.
_SURPLUS_MAX = 64
#: After this many restarts, a job runs to its end at once.
_RESTARTS_MAX: Final = 3
_ELEMENT: Final = int(RecordType.ELEMENT)
_HEADER: Final = plain_header(_ELEMENT, 0)
_TOMBSTONE: Final = encode_tombstone(0)
#: A part has this peak size, which is above all settings for compact encodings.
PART_COUNT_PEAK: Final = 1 << 64
#: HSCAN and its relatives read at most this many records for each name that they may return.
_PASSED_PER_NAME: Final = 10
#: Where the key suffix of a name has its CRC.
_CRC: Final = slice(1, 5)
_CRC_MAX: Final = 0xFFFFFFFF


class StoredElements:
    """The element records of a collection, by their key suffixes. Reads raise StorageError.

    Attributes:
        database: the database that has the key now. SWAPDB changes it.
        slice_length, read_ahead: numbers of elements, which are lower if the elements are long.
        scanned: the number of records that scans have read.
    """

    def __init__(self, database: Database, key: bytes, generation: int, summary: Summary) -> None:
        self.database = database
        self._key = key
        self._store = database.state.store
        self._prefix = element_prefix(database.storage_key(key), generation)
        self.slice_length = slice_length(summary.count, summary.content_bytes)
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

    # --- changes ---

    def record(self, changes: Iterable[ChangedElement]) -> None:
        for suffix, payload in changes:
            self._unwritten[suffix] = payload
            self._overlay[suffix] = self._unwritten

    def record_unapplied(self) -> None:
        """Adds to the overlay what was written before this object existed."""
        prefix = self._prefix
        self.record(
            [
                (key[len(prefix) :], _payload_of(record))
                for key, record in self.database.unapplied().entries
                if key.startswith(prefix)
            ]
        )
        self.take_changes()

    def take_changes(self) -> list[ChangedElement]:
        """Returns the changes since the last call. The caller adds them to the batch."""
        changes = self._unwritten
        if changes:
            self._written.append(changes)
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

    def scan(self, start: bytes, end: bytes) -> Iterator[ChangedElement]:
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
        """Sorts the elements in the memtables, which the next scan would do at once."""
        while self._store.prepare_scan(self._prefix):
            yield

    def wait_until_sorted(self) -> None:
        """Raises NotInMemory for `sorting`, but not twice in a row: writers may be faster."""
        self._has_waited = not self._has_waited and self._store.prepare_scan(self._prefix)
        if self._has_waited:
            raise NotInMemory(self.sorting())

    def compute(self, name: Hashable, steps: Steps[T]) -> T:
        """Runs a job that locks the key; returns its result. Raises NotInMemory."""
        jobs: Jobs[Database] = self.database.state.jobs
        places = [(self.database, self._key)]
        while True:
            try:
                return jobs.result((self, name), places, steps, locks=True)
            except NotInMemory as missing:
                if missing.job is None or missing.job.restarts <= _RESTARTS_MAX:
                    raise
                finish(missing.load)

    def load_whole(self) -> NoReturn:
        """Raises NotInMemory, so that the command runs again with the whole collection."""
        self.database.value_of(self._key, self.database.peek(self._key))
        raise NotInMemory(self.sorting())


def existing(records: Iterable[ChangedElement]) -> Iterator[Element]:
    return ((suffix, payload) for suffix, payload in records if payload is not None)


def _payload_of(record: bytes) -> bytes | None:
    return record[HEADER_BYTES:] if record[0] == _ELEMENT else None


def _record_of(payload: bytes | None) -> bytes:
    return _TOMBSTONE if payload is None else _HEADER + payload


class StoredDict(MutableMapping[bytes, V]):
    """Stands for the dictionary of a hash, set or sorted set on disk. It cannot be iterated.

    Setting and deleting only count the names. The collection records the changes themselves.
    """

    __slots__ = ("_count", "_decode", "_stored")

    def __init__(self, stored: StoredElements, count: int, decode: Callable[[bytes], V]) -> None:
        self._stored = stored
        self._count = count
        self._decode = decode

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        raise TypeError("commands that iterate must load the collection")

    def __contains__(self, name: object) -> bool:
        assert isinstance(name, bytes)
        return self._stored.get(named_element(name, b"")[0]) is not None

    def __getitem__(self, name: bytes) -> V:
        suffix, head = named_element(name, b"")
        payload = self._stored.get(suffix)
        if payload is None:
            raise KeyError(name)
        if not payload.startswith(head):
            raise CorruptionError("", None, "a long field or member does not match its key")
        return self._decode(payload[len(head) :])

    def __setitem__(self, name: bytes, value: V) -> None:
        self._count += name not in self

    def __delitem__(self, name: bytes) -> None:
        self._count -= 1

    def copy(self) -> StoredDict[V]:
        """Collections copy their dictionary to remove its holes. This one has none."""
        return self

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Like `ScanBuckets.take`, with the same cursors: storage is ordered by the CRC, too."""
        if cursor > _CRC_MAX:
            return 0, []
        stored = self._stored
        stored.wait_until_sorted()
        scans = [
            stored.scan(bytes([kind]) + cursor.to_bytes(4), bytes([kind + 1]))
            for kind in NAME_KINDS
        ]
        taken: list[Element] = []
        following, previous = 0, b""
        for passed, (suffix, payload) in enumerate(heapq.merge(*scans, key=_crc_of)):
            crc = suffix[_CRC]
            if crc != previous and (len(taken) >= count or passed >= _PASSED_PER_NAME * count):
                following = int.from_bytes(crc)
                break
            previous = crc
            if payload is not None:
                taken.append((suffix, payload))
        stored.seen.update(taken)
        return following, list(payloads_by_name(taken))


def _crc_of(element: ChangedElement) -> bytes:
    return element[0][_CRC]
