"""Databases into which a replica loads a snapshot, while the old ones stay as they are.

They have new keyspace ids, which no database has in the system records until `install`. That
happens in one batch. So after a crash, an error or a promotion during the load, the server has its
old data, and compaction drops the records of the new ids.
"""

from typing import TYPE_CHECKING

from meridian_resp.keyspace.database import Database
from meridian_resp.keyspace.values import NEVER, Live
from storage.errors import CorruptionError
from storage.filenames import table_name

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import KeyspaceState
    from meridian_resp.keyspace.keyspace import Keyspace
    from storage import WriteBatch


class _StagedDatabase(Database):
    __slots__ = ("_older_tables",)

    def __init__(
        self,
        state: KeyspaceState,
        index: int,
        keyspace_id: int,
        batch: WriteBatch,
        older_tables: frozenset[str],
    ) -> None:
        super().__init__(state, index, keyspace_id, batch)
        self._older_tables = older_tables

    def load(self, key: bytes, storage_key: bytes | None = None) -> Live:
        try:
            return super().load(key, storage_key)
        except CorruptionError as error:
            # A lookup reads newer tables first, and this table is older than the keyspace id.
            # So the key is absent.
            if error.name in self._older_tables:
                return NEVER
            raise

    def may_write(self, key: bytes) -> bool:
        return self.state.may_log


class Staging:
    """Must be created in a tick, and must not be used after one of its ticks was undone.

    Attributes:
        damaged_tables: numbers of the tables that were damaged before the load began.
            They have only old data.
    """

    def __init__(self, keyspace: Keyspace, damaged_tables: frozenset[int]) -> None:
        self.damaged_tables = damaged_tables
        names = frozenset(map(table_name, damaged_tables))
        self._state, self._numbered = keyspace.state, keyspace.numbered
        self.databases: list[Database] = [
            _StagedDatabase(self._state, index, keyspace_id, self._numbered.batch, names)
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
