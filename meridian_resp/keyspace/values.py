"""Cached values of keys.

A string without expiry, by far the most common value, is cached as plain `bytes`. So GET is one
dictionary lookup, and the garbage collector has no objects to visit. All other keys are an
`Entry`. A deleted key stays cached as `ABSENT` until it is evicted, because its tombstone is in
storage only after the tick.
"""

from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.keyspace.kinds import Kind

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Collection, Unloaded


# Not frozen, which would make creation three times slower. Only the keyspace changes entries.
@attrs.define(eq=False)
class Entry:
    """A key that is not a plain string: it expires, is a collection, or does not exist.

    `expire_at_ms` is absolute (Unix, milliseconds), 0 for never. If a collection has one record
    per element, `generation` identifies these records. Otherwise it is 0. `fields_due_ms` is the
    earliest expiry of a field in the records of a hash, 0 for none.
    """

    kind: int
    value: bytes | Collection | Unloaded
    expire_at_ms: int = 0
    generation: int = 0
    fields_due_ms: int = 0


Live = bytes | Entry

#: `Kind.ABSENT` for hot paths. Looking up a member of an enum takes 0.15 us.
NO_KIND: Final = int(Kind.ABSENT)
#: A deleted key, which stays cached until its tombstone is in storage.
ABSENT: Final = Entry(Kind.ABSENT, b"")
#: A key without a record in storage. It is never cached, so reading missing keys evicts nothing.
NEVER: Final = Entry(Kind.ABSENT, b"")

#: Estimated memory of a cached key besides its content: two object headers and a dict slot.
OVERHEAD_BYTES: Final = 160
_ENTRY_BYTES: Final = 100


def live_bytes(key: bytes, live: Live) -> int:
    """Returns the estimated memory of a cached key."""
    if isinstance(live, bytes):
        return len(key) + len(live) + OVERHEAD_BYTES
    value = live.value
    size = len(value) if isinstance(value, bytes) else value.memory_bytes()
    return len(key) + size + OVERHEAD_BYTES + _ENTRY_BYTES


def is_living(live: Live, now_ms: int) -> bool:
    """Returns whether a cached key exists and has not expired."""
    if isinstance(live, bytes):
        return True
    if live.fields_due_ms and has_only_expired_fields(live, now_ms):
        return False
    return live.kind != NO_KIND and not 0 < live.expire_at_ms <= now_ms


def has_expired_fields(live: Live | None, now_ms: int) -> bool:
    """Returns whether the records of a key have fields that have expired."""
    return isinstance(live, Entry) and 0 < live.fields_due_ms <= now_ms


def has_only_expired_fields(entry: Entry, now_ms: int) -> bool:
    return not isinstance(entry.value, bytes) and 0 < entry.value.empty_at_ms <= now_ms
