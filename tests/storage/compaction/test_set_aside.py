"""Setting damaged tables aside preserves the order in which reads check tables."""

from hypothesis import given
from hypothesis import strategies as st

from storage.compaction.set_aside import close_gaps, set_aside
from storage.errors import CorruptionError
from storage.manifest.edit import AddedTable, VersionEdit
from storage.manifest.version import Version
from storage.sstable.metadata import TableMetadata

KEYS = 40
LEVELS_MAX = 4


def table(number: int, low: int, high: int) -> TableMetadata:
    """A table from key `low` to key `high`, both included."""
    smallest, largest = bytes((low,)), bytes((high,))
    return TableMetadata(number, 1, smallest, largest)


def version_of(places: list[tuple[int, int, int]]) -> Version:
    """A version of the tables (level, first key, length) that fit."""
    version = Version()
    for number, (level, low, length) in enumerate(places):
        added = AddedTable(level, table(number, low, low + length))
        try:
            version = version.apply(VersionEdit(added=(added,)))
        except CorruptionError:
            continue  # it overlaps another one of its level
    return version


def paths(version: Version) -> list[list[int]]:
    """For every key the tables that a read asks, in order."""
    return [[found.number for found in version.candidates(bytes((key,)))] for key in range(KEYS)]


versions = st.lists(
    st.tuples(st.integers(0, LEVELS_MAX + 2), st.integers(0, KEYS - 10), st.integers(0, 9)),
    max_size=25,
).map(version_of)


@given(versions, st.lists(st.integers(0, 25), max_size=4))
def test_reads_ask_the_same_tables_in_the_same_order(version: Version, damaged: list[int]) -> None:
    before = paths(version)
    for number in damaged:
        edit = set_aside(version, number, LEVELS_MAX)
        if edit is not None:
            version = version.apply(edit)
            version.check_invariants()
        found = version.find(number)
        assert found is None or found[0] >= LEVELS_MAX
        assert paths(version) == before
    edit = close_gaps(version, LEVELS_MAX)
    if edit is not None:
        version = version.apply(edit)
    assert paths(version) == before
    assert close_gaps(version, LEVELS_MAX) is None
    runs = sum(1 for level in version.levels[1:] if level)
    assert len(version.levels) <= max(LEVELS_MAX, runs + 1)


def test_only_older_tables_of_the_same_keys_move_along() -> None:
    older, other, newer = table(2, 5, 9), table(3, 20, 30), table(4, 0, 39)
    added = (AddedTable(2, older), AddedTable(2, other), AddedTable(0, newer))
    version = Version().apply(VersionEdit(added=(AddedTable(1, table(1, 0, 9)), *added)))
    edit = set_aside(version, 1, LEVELS_MAX)
    assert edit is not None
    assert {(part.level, part.table.number) for part in edit.added} == {(4, 1), (5, 2)}


def test_tables_below_those_that_move_along_move_too() -> None:
    version = version_of([(1, 10, 2), (2, 5, 15), (3, 0, 6), (3, 19, 6)])
    edit = set_aside(version, 0, LEVELS_MAX)
    assert edit is not None and paths(version.apply(edit)) == paths(version)
