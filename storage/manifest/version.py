"""A version: the immutable layout of the store's tables in levels.

Level 0 contains tables as they were flushed, newest first. They may overlap; the first table with
a key has the newest record. Every deeper level is a sorted run: disjoint tables in key order. For
every key, a lower level number means a newer record.

Tables must be added to level 0 in the order of their WAL segments. The order of installation
determines which one is newer, not the file number.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator

from storage.errors import CorruptionError
from storage.manifest.edit import VersionEdit
from storage.sstable.metadata import TableMetadata

Levels = tuple[tuple[TableMetadata, ...], ...]


class Version:
    """Immutable. Equal layouts compare equal.

    Attributes:
        levels: tables per level; level 0 newest first, deeper levels in key order. There is at
            least one level; the last of several levels is never empty.
    """

    __slots__ = ("_ends", "_numbers", "_smallests", "levels")

    def __init__(self, levels: Levels = ((),)) -> None:
        while len(levels) > 1 and not levels[-1]:
            levels = levels[:-1]
        self.levels: Levels = levels or ((),)
        self._smallests = [[table.smallest for table in level] for level in self.levels]
        self._ends = [[table.end for table in level] for level in self.levels]
        self._numbers = frozenset([table.number for table in self.tables()])

    def __eq__(self, other: object) -> bool:
        return isinstance(other, Version) and other.levels == self.levels

    def __hash__(self) -> int:
        return hash(self.levels)

    def __repr__(self) -> str:
        sizes = ", ".join(str(len(level)) for level in self.levels)
        return f"<Version with tables per level: {sizes}>"

    def tables(self) -> Iterator[TableMetadata]:
        """Yields all tables, those with the newest data first."""
        for level in self.levels:
            yield from level

    def numbers(self) -> frozenset[int]:
        return self._numbers

    def level(self, level: int) -> tuple[TableMetadata, ...]:
        """Returns the tables of a level, which may be beyond the deepest one."""
        return self.levels[level] if level < len(self.levels) else ()

    def level_bytes(self, level: int) -> int:
        return sum(table.size for table in self.level(level))

    def find(self, number: int) -> tuple[int, TableMetadata] | None:
        """Returns (level, table) for a file number."""
        for depth, level in enumerate(self.levels):
            for table in level:
                if table.number == number:
                    return depth, table
        return None

    def candidates(self, key: bytes) -> list[TableMetadata]:
        """Returns the tables that may contain a key, newest first."""
        found = [table for table in self.levels[0] if table.smallest <= key < table.end]
        for depth in range(1, len(self.levels)):
            index = bisect_right(self._smallests[depth], key) - 1
            if index >= 0 and key < self._ends[depth][index]:
                found.append(self.levels[depth][index])
        return found

    def overlapping(self, level: int, start: bytes, end: bytes) -> tuple[TableMetadata, ...]:
        """Returns the tables of a level that overlap `[start, end)`, in order."""
        if level >= len(self.levels):
            return ()
        if level == 0:
            return tuple(table for table in self.levels[0] if table.overlaps(start, end))
        low = bisect_right(self._ends[level], start)
        high = bisect_left(self._smallests[level], end)
        return self.levels[level][low:high]

    def apply(self, edit: VersionEdit) -> Version:
        """Returns the version after an edit.

        Raises:
            CorruptionError: the edit removes a missing table, adds an existing one, or breaks an
                invariant.
        """
        builder = VersionBuilder(self)
        builder.apply(edit)
        version = builder.finish()
        problem = version.problem()
        if problem is not None:
            raise _invalid_layout(problem)
        return version

    def problem(self) -> str | None:
        """Returns a description of an error in the layout, or None."""
        numbers = [table.number for table in self.tables()]
        if len(set(numbers)) != len(numbers):
            return "a table is listed twice"
        if not all(table.smallest < table.end for table in self.tables()):
            return "a table ends before it begins"
        for depth in range(1, len(self.levels)):
            smallests, ends = self._smallests[depth], self._ends[depth]
            if any(ends[index] > smallests[index + 1] for index in range(len(ends) - 1)):
                return f"tables of level {depth} overlap or are out of order"
        return None

    def check_invariants(self) -> None:
        """Verifies the invariants of the module's docstring; for tests."""
        assert self.problem() is None, self.problem()
        assert self.levels and (len(self.levels) == 1 or self.levels[-1])
        assert all(table.smallest <= table.largest <= table.end for table in self.tables())


class VersionBuilder:
    """Applies edits to a valid version. An edit costs a bisection for each table that it names."""

    def __init__(self, version: Version) -> None:
        self._levels = [list(level) for level in version.levels]
        self._tables = {table.number: table for table in version.tables()}

    def apply(self, edit: VersionEdit) -> None:
        """Raises the errors of `Version.apply`. The builder is unusable afterwards."""
        for removed in edit.removed:
            self._remove(removed.level, removed.number)
        for added in edit.added:
            self._add(added.level, added.table)

    def finish(self) -> Version:
        return Version(tuple(map(tuple, self._levels)))

    def _remove(self, level: int, number: int) -> None:
        tables = self._levels[level] if level < len(self._levels) else []
        table = self._tables.pop(number, None)
        if table is not None:
            first = bisect_left(tables, table.smallest, key=_smallest) if level else 0
            for index in range(first, len(tables)):
                if tables[index].number == number:
                    del tables[index]
                    return
        detail = f"an edit removes table {number}, absent from level {level}"
        raise CorruptionError("", None, detail)

    def _add(self, level: int, table: TableMetadata) -> None:
        if table.number in self._tables:
            raise _invalid_layout("a table is listed twice")
        if table.smallest >= table.end:
            raise _invalid_layout("a table ends before it begins")
        while level >= len(self._levels):
            self._levels.append([])
        tables, index = self._levels[level], 0
        if level:
            # The tables before `index` begin before the end of the new one.
            index = bisect_left(tables, table.end, key=_smallest)
            if index and tables[index - 1].end > table.smallest:
                raise _invalid_layout(f"tables of level {level} overlap or are out of order")
        tables.insert(index, table)
        self._tables[table.number] = table


def _invalid_layout(problem: str) -> CorruptionError:
    return CorruptionError("", None, f"an edit leads to an invalid layout: {problem}")


def _smallest(table: TableMetadata) -> bytes:
    return table.smallest
