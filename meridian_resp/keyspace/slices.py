"""Reads and shortens a large collection in slices of about half a millisecond."""

from collections.abc import Callable
from itertools import islice
from typing import Final

from meridian_resp.keyspace.collection import Collection, Summary, Unloaded
from meridian_resp.keyspace.jobs import NotInMemory, Steps
from meridian_resp.keyspace.store import Store
from storage.records import HEADER_BYTES, RecordType, WriteBatch

#: Limits of a slice that reads or writes records.
SLICE_ELEMENTS = 150
_SLICE_BYTES: Final = 128 << 10
#: Work of up to this many slices is done at once.
_SLICES_AT_ONCE = 8
#: Limit of the elements of a list on disk that a command keeps only to pass or trim them.
KEPT_BYTES_MAX = 16 << 20
_ELEMENT: Final = int(RecordType.ELEMENT)


def slice_length(count: int, content_bytes: int) -> int:
    """Returns how many elements fit into one slice, for a collection of this size."""
    return max(1, min(SLICE_ELEMENTS, _SLICE_BYTES * count // (content_bytes + 1)))


def is_long(count: int, content_bytes: int = 0) -> bool:
    """Returns whether work on `count` elements should be done in slices."""
    return count > _SLICES_AT_ONCE * slice_length(count, content_bytes)


def read_elements(
    store: Store, unapplied: Callable[[], WriteBatch], prefix: bytes, unloaded: Unloaded
) -> Steps[Collection]:
    """Reads the elements whose storage keys begin with `prefix`. Raises StorageError."""
    summary, value = unloaded.summary, unloaded.collection()
    start, end = [prefix + bound for bound in summary.bounds]
    while store.prepare_scan(start):
        yield
    records = store.scan(start, end, unapplied())
    length, skipped = slice_length(summary.count, summary.content_bytes), len(prefix)
    passed = 0
    while True:
        part = list(islice(records, length))
        passed += len(part)
        value.load(
            [(key[skipped:], one[HEADER_BYTES:]) for key, one in part if one[0] == _ELEMENT]
        )
        if len(part) < length:
            break
        yield
    summary.check(value)
    value.track()
    value.tombstones = passed - value.count
    return value


def remove_slice(value: Collection, summary: Summary) -> Steps[Summary]:
    """Removes some elements of the first range in `summary.removals`; returns the new summary."""
    try:
        value.prepare()
    except NotInMemory as missing:
        yield from missing.load
    (index, count), *others = summary.removals
    left = max(count - slice_length(1, value.removal_bytes(index)), 0)
    value.shorten(index, count, by=count - left)
    return Summary.of(value, [(index, left), *others] if left else others)
