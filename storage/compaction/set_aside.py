"""Moves a damaged table out of the way of compaction and keeps newer records above older ones.

A damaged table cannot be merged. Newer records cannot be merged with older ones across it either:
newer records must stay above it, and the records that it may hide must stay below. So the table
moves below the levels that compaction uses, together with all older tables that it overlaps, in
their order. New records are then merged in the upper levels as usual. Only the manifest changes;
no table is read or written.

When there is no damaged table any more, `close_gaps` moves the tables up again, and compaction
merges them.
"""

from collections.abc import Sequence

from storage.manifest.edit import AddedTable, RemovedTable, VersionEdit
from storage.manifest.version import Version
from storage.sstable.metadata import TableMetadata


def set_aside(version: Version, number: int, levels_max: int) -> VersionEdit | None:
    """Returns the edit that moves a table below the first `levels_max` levels.

    None if it is already there, or not part of the version.
    """
    found = version.find(number)
    if found is None or found[0] >= levels_max:
        return None
    level, table = found
    start, end = table.smallest, table.end
    moving: list[tuple[int, Sequence[TableMetadata]]] = [(level, (table,))]
    for depth, run in _older_runs(version, level, table, levels_max):
        overlapped = tuple(older for older in run if older.overlaps(start, end))
        if overlapped:
            moving.append((depth, overlapped))
            start = min(start, overlapped[0].smallest)
            end = max(end, overlapped[-1].end)
    # Tables that were set aside earlier are older than all of these.
    moving += [(depth, version.level(depth)) for depth in range(levels_max, len(version.levels))]
    return _moved(moving, levels_max)


def close_gaps(version: Version, levels_max: int) -> VersionEdit | None:
    """Returns the edit that moves deep levels up into empty ones; None if nothing changes.

    Empty levels are left alone while no table is below the first `levels_max` levels.
    """
    if len(version.levels) <= levels_max:
        return None
    runs = [(depth, run) for depth, run in enumerate(version.levels) if depth and run]
    edit = _moved(runs, 1)
    return edit if edit.removed else None


def _older_runs(
    version: Version, level: int, table: TableMetadata, levels_max: int
) -> list[tuple[int, Sequence[TableMetadata]]]:
    """Returns the sorted runs after a table, newest first, with their levels."""
    runs: list[tuple[int, Sequence[TableMetadata]]] = []
    if level == 0:
        place = version.levels[0].index(table)
        runs += [(0, (older,)) for older in version.levels[0][place + 1 :]]
    return runs + [(depth, version.level(depth)) for depth in range(level + 1, levels_max)]


def _moved(runs: Sequence[tuple[int, Sequence[TableMetadata]]], first_level: int) -> VersionEdit:
    """Returns the edit that gives each run its own level, starting with `first_level`."""
    places = [
        (former, level, table)
        for level, (former, run) in enumerate(runs, first_level)
        for table in run
        if former != level
    ]
    return VersionEdit(
        removed=tuple(RemovedTable(former, table.number) for former, _, table in places),
        added=tuple(AddedTable(level, table) for _, level, table in places),
    )
