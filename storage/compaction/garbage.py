"""Finds the tables whose compaction frees much space, although no level is due.

A deletion adds little to its level: one tombstone for a key or a whole collection. The levels
would thus never become due for it, and the deleted data below would stay on disk.

The first and last keys of the tables serve as a sample of the data, weighted by size. A table is
reported in two cases:

* It begins or ends with an element of a deleted collection. It is then rewritten in its level.
  Level 0 is merged into level 1 as a whole, so a table there counts only if all its records are
  elements of that collection.
* Its tombstones delete most of the sample below it. It is then merged into the next level. The
  tables of level 0 count together.

A table may also begin or end with an element of a draft. Compaction might never read the marker of
an abandoned draft, so the marker is reported until it is deleted.

`GarbageFinder` sees only flushed deletions. `deleted_tables` shows when a flush is useful.

The results are only hints: the merge decides which records it drops.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from storage.errors import CorruptionError
from storage.group_state import LiveKeyspaces, is_live
from storage.keys import DRAFT_MARKER, element_prefix, element_prefix_of, keyspace_id_of, owner_of
from storage.records import generation_of, is_tombstone
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from storage.memtable import Memtable
    from storage.sstable.metadata import TableMetadata
    from storage.table_set import TableSet

#: The pause before each table. Its lookups run in the serving process and may read from disk.
_PAUSE_S: Final = 0.02
#: Keys in the sample of one table. Each is looked up in every table whose tombstones count.
_SAMPLES_MAX: Final = 32
#: While a table contains a draft, the check runs at least this often. A report has no effect
#: before the marker expires, or on a node that does not lead its key.
_DRAFT_INTERVAL_S: Final = 30.0


def deleted_tables(
    tables: Iterable[TableMetadata], memtable: Memtable, live: LiveKeyspaces | None
) -> list[TableMetadata]:
    """Returns the tables whose first and last record are deleted. Reads no file.

    A record counts if the memtable deletes it, its collection or the marker of its draft, or if
    `live` lacks its keyspace.
    """

    def is_deleted(table: TableMetadata, key: bytes) -> bool:
        ends = table.smallest, table.largest
        if live is not None and not is_live(live, keyspace_id_of(key), *ends):
            return True
        if (record := memtable.get(key)) and is_tombstone(record):
            return True
        if not (owner := owner_of(key)):
            return False
        if metadata := memtable.get(owner):
            return not key.startswith(element_prefix(owner, generation_of(metadata)))
        marker = memtable.get(element_prefix_of(key) + DRAFT_MARKER)
        return marker is not None and is_tombstone(marker)

    return [t for t in tables if is_deleted(t, t.smallest) and is_deleted(t, t.largest)]


class GarbageFinder:
    """Checks the tables of one engine after they have changed.

    Args:
        report_draft: called with the key of a draft marker; returns whether it still exists.

    Attributes:
        wakeup: ring it after a flush or a compaction.
        to_rewrite, to_merge: numbers of the reported tables. The compactor removes them.
    """

    def __init__(
        self, tables: TableSet, found: Wakeup, report_draft: Callable[[bytes], bool]
    ) -> None:
        self.wakeup = Wakeup()
        self.to_rewrite: set[int] = set()
        self.to_merge: set[int] = set()
        self._tables = tables
        self._found = found
        self._report_draft = report_draft
        self._has_draft = False

    async def run(self) -> None:
        while True:
            await self.check_tables()
            await self.wakeup.wait(_DRAFT_INTERVAL_S if self._has_draft else None)

    async def check_tables(self) -> None:
        self._has_draft = False
        for level, tables in enumerate(self._tables.version.levels):
            for table in tables:
                if table.tombstones or owner_of(table.smallest) or owner_of(table.largest):
                    await trio.sleep(_PAUSE_S)
                    with suppress(CorruptionError):  # the table set records the damage
                        self._check(level, table)

    def _check(self, level: int, table: TableMetadata) -> None:
        if table not in self._tables.version.overlapping(level, table.smallest, table.end):
            return
        if table.tombstones and self._deletes_most(level, table):
            self.to_merge.add(table.number)
            self._found.ring()
            return
        for key in table.smallest, table.largest:
            if not self._lacks_collection(table, key):
                continue
            marker = element_prefix_of(key) + DRAFT_MARKER
            if self._live_record(marker) is not None:
                self._has_draft |= self._report_draft(marker)
            elif level or element_prefix_of(table.smallest) == element_prefix_of(table.largest):
                self.to_rewrite.add(table.number)
                self._found.ring()

    def _deletes_most(self, level: int, table: TableMetadata) -> bool:
        version, keys = self._tables.version, list[bytes]()
        for deeper in range(level + 1, len(version.levels)):
            for other in version.overlapping(deeper, table.smallest, table.end):
                keys += other.smallest, other.largest
        keys = [key for key in keys if table.smallest <= key <= table.largest]
        sample = keys[:: len(keys) // _SAMPLES_MAX + 1]
        # Level 0 is merged as a whole, so the tombstones of its tables add up.
        merged = (table,) if level else version.overlapping(0, table.smallest, table.end)
        deleting = [self._tables.table(other.number) for other in merged if other.tombstones]
        deleted = [
            key
            for key in sample
            if any((record := one.get(key)) and is_tombstone(record) for one in deleting)
        ]
        return 2 * len(deleted) > len(sample)

    def _lacks_collection(self, table: TableMetadata, key: bytes) -> bool:
        """Returns whether a merge drops this key, unless it belongs to a draft."""
        owner = owner_of(key)
        if not owner:
            return False
        metadata = self._live_record(owner)
        if metadata and key.startswith(element_prefix(owner, generation_of(metadata))):
            return False
        record = self._tables.table(table.number).get(key)
        return record is not None and not is_tombstone(record)

    def _live_record(self, key: bytes) -> bytes | None:
        for table in self._tables.version.candidates(key):
            record = self._tables.table(table.number).get(key)
            if record is not None:
                return None if is_tombstone(record) else record
        return None
