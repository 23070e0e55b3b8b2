"""A sorted run: the disjoint tables of one level, read like a single table.

A `bisect` finds the only table that may contain a key, so the number of tables hardly matters. A
run is immutable: a changed level is a new run with the same table objects.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence

from storage.sstable.reader import Chunk, Table, UnreadableTable


class SortedRun:
    """Disjoint tables in key order, with the reading methods of a `Table`."""

    __slots__ = ("_ends", "_smallests", "tables")

    def __init__(self, tables: Sequence[Table | UnreadableTable]) -> None:
        self.tables = tuple(tables)
        self._smallests = [table.metadata.smallest for table in self.tables]
        self._ends = [table.metadata.end for table in self.tables]
        in_order = map(bytes.__le__, self._ends, self._smallests[1:], strict=False)
        assert all(in_order), "tables overlap"

    def get(self, key: bytes) -> bytes | None:
        """Returns the record of a key, or None. Raises the errors of `Table.get`."""
        index = bisect_right(self._smallests, key) - 1
        if index >= 0 and key < self._ends[index]:
            return self.tables[index].get(key)
        return None

    def scan(self, start: bytes = b"", end: bytes | None = None) -> Iterator[tuple[bytes, bytes]]:
        """Yields (key, record) of `[start, end)` in order. Raises the errors of `Table.scan`."""
        for keys, records in self.chunks(start, end):
            yield from zip(keys, records, strict=True)

    def chunks(
        self, start: bytes = b"", end: bytes | None = None, *, keep: bool = True
    ) -> Iterator[Chunk]:
        """Yields the entries of `[start, end)` block by block, like `Table.chunks`."""
        for index in range(bisect_right(self._ends, start), len(self.tables)):
            if end is not None and self._smallests[index] >= end:
                return
            yield from self.tables[index].chunks(start, end, keep=keep)
