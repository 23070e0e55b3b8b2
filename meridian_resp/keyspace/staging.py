"""Databases into which a replica loads a snapshot, while the old ones stay as they are.

They have new keyspace ids, which no database has in the system records until `install`. That
happens in one batch. So after a crash, an error or a promotion during the load, the server has its
old data, and compaction drops the records of the new ids.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from meridian_resp.keyspace.database import Database

if TYPE_CHECKING:
    from meridian_resp.keyspace.keyspace import Keyspace


class _StagedDatabase(Database):
    __slots__ = ()

    def may_write(self, key: bytes) -> bool:
        return self.state.may_log


class Staging:
    """Must be created in a tick, and must not be used after one of its ticks was undone."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._state, self._numbered = keyspace.state, keyspace.numbered
        self.databases: list[Database] = [
            _StagedDatabase(self._state, index, keyspace_id, self._numbered.batch)
            for index, keyspace_id in enumerate(self._numbered.reserve_ids())
        ]
        self._state.all_databases += self.databases
        self._numbered.staged += self.databases

    def install(self) -> None:
        """Replaces the contents of all databases as part of this tick. `close` must follow."""
        for database, staged in zip(self._numbered.databases, self.databases, strict=True):
            for observer in self._state.observers or ():
                observer.emptying(database, staged)
        self._state.write_changes()
        self._numbered.replace(self.databases)

    def close(self) -> None:
        """Frees the cached values. Their changes must be committed or undone. May be repeated."""
        for staged in self.databases:
            self._state.garbage.extend(staged.drop_cache())
            self._state.all_databases.remove(staged)
            self._numbered.staged.remove(staged)
        self.databases = []
