"""The changes that an effect can make to a key, and their results.

A plain string is recorded as bytes and a deletion as None, so the most common effects need only a
tuple.
"""

from collections.abc import Mapping

import attrs

from meridian_resp.keyspace import slices
from meridian_resp.keyspace.collection import Collection, Summary, Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.value_records import is_small
from meridian_resp.keyspace.values import ABSENT, NO_KIND, Entry, Live


# Not frozen, which would make creation three times slower.
@attrs.define(eq=False)
class SetExpiry:
    """Changes only the expiry of an existing key; 0 removes it."""

    expire_at_ms: int


@attrs.define(eq=False)
class Elements:
    """Changes the collection at a key. The collection is created if the key does not exist."""

    kind: Kind
    #: Passed to `Collection.apply`.
    change: object


@attrs.define(eq=False)
class LongRemoval(Elements):
    """Removes long ranges of a list, sorted set or stream. Call `Collection.prepare` first."""

    #: (index, count) of disjoint ranges, the last range first; see `Summary.removals`.
    change: list[tuple[int, int]]


class Removed:
    """Deletes a key without a command: it has expired, or its memory was needed."""


EXPIRED = Removed()
EVICTED = Removed()
#: All fields of a hash have expired. Observers also get it if only some have, and the key stays.
FIELDS_EXPIRED = Removed()

#: bytes: set a plain string; `Entry`: set any value with its expiry; None: delete.
Change = bytes | Entry | None | Elements | SetExpiry | Removed


def value_after(
    old: Live, change: Change, collections: Mapping[int, type[Collection]]
) -> Live | None:
    """Applies a change to a value; returns the new value, or None if nothing changes.

    Collections are changed in place, so the result may be `old`.
    """
    if isinstance(change, (bytes, Entry)):
        return change
    exists = isinstance(old, bytes) or old.kind != NO_KIND
    if isinstance(change, Elements):
        if not exists:
            value = collections[change.kind]()
            value.apply(change.change)
            return Entry(change.kind, value) if len(value) else None
        assert isinstance(old, Entry) and old.kind == change.kind, "handlers check the type"
        assert not isinstance(old.value, bytes)
        assert isinstance(change, LongRemoval), "the keyspace applies other changes in place"
        return _without_ranges(old, old.value, change.change)
    if not exists:
        return None
    if not isinstance(change, SetExpiry):
        return ABSENT
    entry = Entry(Kind.STRING, old) if isinstance(old, bytes) else old
    if isinstance(entry.value, bytes) and not change.expire_at_ms:
        return entry.value
    return Entry(entry.kind, entry.value, change.expire_at_ms, entry.generation)


def count_records(
    old: Live,
    change: Entry | Elements,
    collections: Mapping[int, type[Collection]],
    *,
    in_transaction: bool,
) -> int:
    """Estimates how many records of elements a change writes in one tick, before it is applied.

    In a script or transaction, the next command may write all slices of a `LongRemoval`.
    """
    if isinstance(change, Entry):
        new = change.value
        is_written = isinstance(new, Collection) and not (change.generation or is_small(new, 0))
        return len(new) if is_written else 0
    if isinstance(old, bytes) or old.kind != change.kind:
        old = Entry(change.kind, collections[change.kind]())
    # A packed value may become too large, and then all its elements get records. If it is too
    # large already, an earlier command of this tick has counted them.
    is_packed = not old.generation and isinstance(old.value, Collection) and is_small(old.value, 0)
    unwritten = len(old.value) if is_packed else 0
    if isinstance(change, LongRemoval):
        removed = sum([count for _, count in change.change])
        is_written_at_once = in_transaction and old.generation and removed < len(old.value)
        return removed if is_written_at_once else unwritten + slices.SLICE_ELEMENTS
    value = old.value.part if isinstance(old.value, Unloaded) else old.value
    if not isinstance(value, Collection):  # it has expired, so the handler has not opened it
        value = collections[change.kind]()
    if is_packed and not value.may_grow(change.change):
        return 0
    return unwritten + value.count_records(change.change)


def _without_ranges(
    old: Entry, value: Collection | Unloaded, ranges: list[tuple[int, int]]
) -> Entry:
    if sum([count for _, count in ranges]) == len(value):
        return ABSENT
    if isinstance(value, Unloaded):
        value.follow_part(ranges)
        return old
    if not old.generation:
        for index, count in ranges:
            value.shorten(index, count, by=count)
        return old
    shortened = Unloaded(type(value), Summary.of(value, ranges), value)
    return Entry(old.kind, shortened, old.expire_at_ms, old.generation)
