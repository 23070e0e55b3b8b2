"""The open tables of a directory."""

import pytest

from storage.errors import CorruptionError
from storage.filenames import table_name
from storage.manifest.edit import AddedTable, RemovedTable, VersionEdit
from storage.manifest.log import ManifestState
from storage.options import TableOptions
from storage.records import encode_string
from storage.sstable.builder import TableBuilder
from storage.sstable.metadata import TableMetadata
from storage.table_set import TableSet
from storage.wal.log_state import ListedSegment, LogState, log_edit, log_state
from tests.harness.crashable_files import CrashableFileSystem


def build(files: CrashableFileSystem, number: int, keys: list[bytes]) -> TableMetadata:
    """Write a table whose records carry its number as version."""
    builder = TableBuilder(files.create(table_name(number)), TableOptions(), number=number)
    for key in keys:
        builder.add(key, encode_string(number, b""))
    metadata = builder.finish()
    files.sync_dir()
    return metadata


def open_set(files: CrashableFileSystem) -> TableSet:
    """Open the directory."""
    tables = TableSet(files, 1 << 20)
    tables.open()
    return tables


def install(tables: TableSet, edit: VersionEdit) -> list[str]:
    """All three steps of an edit."""
    opened = tables.open_tables([added.table for added in edit.added])
    return tables.install(tables.append(edit).version, opened)


def test_edits_change_sources_and_survive_reopening() -> None:
    files = CrashableFileSystem()
    tables = open_set(files)
    level1 = [AddedTable(1, build(files, n, [b"%d" % n])) for n in (1, 2)]
    level0 = [AddedTable(0, build(files, n, [b"1", b"z"])) for n in (3, 4)]
    assert install(tables, VersionEdit(added=(*level1, *level0))) == []
    for opened in (tables, open_set(files)):
        sources = opened.sources()
        found = [source.get(b"1") for source in sources]
        assert [encode_string(version, b"") for version in (4, 3, 1)] == found


def test_removed_tables_are_unlinked_but_stay_readable() -> None:
    files = CrashableFileSystem()
    tables = open_set(files)
    install(tables, VersionEdit(added=(AddedTable(0, build(files, 1, [b"a"])),)))
    held = tables.sources()
    assert held[0].get(b"b") is None
    names = install(tables, VersionEdit(removed=(RemovedTable(0, 1),)))
    assert [table_name(1)] == names
    files.unlink(names[0])
    assert encode_string(1, b"") == held[0].get(b"a")
    assert tables.sources() == [] and sum(tables.bloom_counts(0)) == 1


def test_orphans_are_removed() -> None:
    """Tables that no manifest names, and temporary files, go; foreign files stay."""
    files = CrashableFileSystem()
    tables = open_set(files)
    build(files, 7, [b"a"])
    files.create("CURRENT.tmp")
    files.create("notes.txt")
    files.create("notes.tmp")
    tables.remove_orphans()
    assert {table_name(7), "CURRENT.tmp"}.isdisjoint(files.names())
    assert {"notes.txt", "notes.tmp", "CURRENT"} <= set(files.names())


def test_no_file_number_is_used_twice() -> None:
    files = CrashableFileSystem()
    used: set[int] = set()
    for _ in range(3):
        tables = open_set(files)
        for count in (1, 30, 5000, 1):
            if not tables.has_reserved(count):
                tables.append(tables.reservation(count))
            first = tables.take_numbers(count)
            assert used.isdisjoint(range(first, first + count))
            used.update(range(first, first + count))


def test_state_of_the_log_is_remembered() -> None:
    files = CrashableFileSystem()
    tables = open_set(files)
    assert log_state(tables.state) == LogState()
    log = LogState(9, 12345, 23456, (ListedSegment(9, 77), ListedSegment(10, 78)))
    install(tables, log_edit(log))
    assert log_state(open_set(files).state) == log
    with pytest.raises(CorruptionError):
        log_state(ManifestState())
