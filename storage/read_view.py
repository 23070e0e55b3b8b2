"""Reads the newest records from the memtables and all tables.

A `ReadView` is an immutable list of sources, newest first. Only the open memtable changes. Tables
remain readable while a view refers to them, even if compaction has removed their files, because a
memory map stays valid after an unlink. So no reference counting is needed. The engine creates a
new view after each seal, flush and compaction.

A lookup uses the first source that has the key: sources are ordered by age, and for a given key
this is also the order of versions.
"""

import heapq
from typing import TYPE_CHECKING, Protocol

from storage.keys import after_prefix, owner_of
from storage.records import WriteBatch

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

Entry = tuple[bytes, bytes]
#: After this many consecutive elements, seeking is faster than reading.
_PASSED_ELEMENTS_MAX = 16


class Source(Protocol):
    """A sorted collection of records."""

    def get(self, key: bytes) -> bytes | None: ...

    def scan(self, start: bytes, end: bytes) -> Iterator[Entry]:
        """Yields (key, record) of `[start, end)` in order."""


class ReadView:
    """A list of sources, newest first."""

    __slots__ = ("sources",)

    def __init__(self, sources: Sequence[Source]) -> None:
        self.sources = tuple(sources)

    def get(self, key: bytes) -> bytes | None:
        """Returns the newest record of a key, which may be a tombstone."""
        for source in self.sources:
            record = source.get(key)
            if record is not None:
                return record
        return None

    def scan(self, start: bytes, end: bytes, batch: WriteBatch | None = None) -> Iterator[Entry]:
        """Yields the newest (key, record) of each key in `[start, end)`, in order.

        Tombstones are included. The effects of `batch` are applied on top of all sources.
        """
        scans = [source.scan(start, end) for source in self.sources]
        if batch:
            scans.insert(0, overlay_of(batch, start, end))
        return merge_newest(scans)


def overlay_of(batch: WriteBatch, start: bytes, end: bytes) -> Iterator[Entry]:
    """Returns the last record of each key of a batch in `[start, end)`, in order."""
    return merge_newest([run.scan(start, end) for run in batch.runs(start, end)])


def without_elements(source: Source, start: bytes, end: bytes) -> Iterator[Entry]:
    """Scans a source, and seeks past the elements of collections."""
    while start < end:
        passed = 0
        for entry in source.scan(start, end):
            owner = owner_of(entry[0])
            if not owner:
                passed = 0
                yield entry
            elif (passed := passed + 1) > _PASSED_ELEMENTS_MAX:
                start = after_prefix(owner)
                break
        else:
            return


def merge_newest(scans: Sequence[Iterator[Entry]]) -> Iterator[Entry]:
    """Merges sorted scans, newest first. For equal keys, the entry of the first scan is used."""
    started = []
    for age, scan in enumerate(scans):
        first = next(scan, None)
        if first is not None:
            started.append((first, age, scan))
    if not started:
        return iter(())
    if len(started) == 1:
        first, _, scan = started[0]
        return _resume(first, scan)
    return _merge(started)


def _resume(first: Entry, scan: Iterator[Entry]) -> Iterator[Entry]:
    yield first
    yield from scan


def _merge(started: list[tuple[Entry, int, Iterator[Entry]]]) -> Iterator[Entry]:
    # Ordered by (key, age). Records are never compared, because ages differ.
    heap = [(entry[0], age, entry[1], scan) for entry, age, scan in started]
    heapq.heapify(heap)
    replace = heapq.heapreplace
    previous: bytes | None = None
    while len(heap) > 1:
        key, age, record, scan = heap[0]
        if key != previous:
            yield key, record
            previous = key
        following = next(scan, None)
        if following is None:
            heapq.heappop(heap)
        else:
            replace(heap, (following[0], age, following[1], scan))
    key, _, record, scan = heap[0]
    if key != previous:
        yield key, record
    yield from scan
