"""Effects: the changes recorded by a command, which are applied after its handler has returned.

If a handler raises an error, its effects are dropped and nothing has changed. Effects contain only
absolute times and final values, so applying them needs neither a clock nor randomness.
"""

from typing import TYPE_CHECKING

from meridian_resp.keyspace.changes import EVICTED, Change, Elements, LongRemoval, SetExpiry
from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import Entry, Live

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database


class Effects:
    """The effects of the running command, in order. `pending` is shared with `KeyspaceState`."""

    __slots__ = ("pending",)

    def __init__(self, pending: list[tuple[Database, bytes, Change]]) -> None:
        self.pending = pending

    def put_string(
        self, database: Database, key: bytes, value: bytes, expire_at_ms: int = 0
    ) -> None:
        """Sets a key to a string, whatever its type was. `expire_at_ms` 0 means never."""
        change = Entry(Kind.STRING, value, expire_at_ms) if expire_at_ms else value
        self.pending.append((database, key, change))

    def put(self, database: Database, key: bytes, live: Live, generation: int = 0) -> None:
        """Sets a key to any value with its expiry. The keyspace owns the value afterwards.

        If the elements were written in advance as a draft (large_collections.py), `generation`
        identifies them.
        """
        if not isinstance(live, bytes):
            assert generation or not isinstance(live.value, Unloaded), "there are no elements"
            live = Entry(live.kind, live.value, live.expire_at_ms, generation)
        self.pending.append((database, key, live))

    def change(self, database: Database, key: bytes, kind: Kind, change: object) -> None:
        """Changes the elements of a collection.

        The key must contain a collection of this kind or not exist, in which case the collection
        is created. A collection that becomes empty is deleted.
        """
        self.pending.append((database, key, Elements(kind, change)))

    def remove_ranges(
        self, database: Database, key: bytes, kind: Kind, ranges: list[tuple[int, int]]
    ) -> None:
        """See `LongRemoval`."""
        self.pending.append((database, key, LongRemoval(kind, ranges)))

    def delete(self, database: Database, key: bytes) -> None:
        """Deletes a key, if it exists."""
        self.pending.append((database, key, None))

    def set_expiry(self, database: Database, key: bytes, expire_at_ms: int) -> None:
        """Sets the expiry of an existing key of any type (Unix ms), or removes it (0)."""
        self.pending.append((database, key, SetExpiry(expire_at_ms)))

    def evict(self, database: Database, key: bytes) -> None:
        """Deletes a key because memory is needed."""
        self.pending.append((database, key, EVICTED))

    def clear(self) -> None:
        self.pending.clear()
