"""The open tables of an engine and the manifest that lists them.

The manifest determines which tables exist, and this class keeps a `Table` open for each. A change
has three steps, so that slow parts can run in a thread: `open_tables` opens the new files,
`append` makes the edit durable, and `install` replaces the references in the owner's task. The
file of a replaced table is removed immediately, but views that refer to the table can still read
it.

If appending an edit fails, the manifest is in doubt: the edit may or may not be on disk. The same
edit must be retried until it succeeds, and no file may be removed in the meantime.

File numbers are never reused, not even by the next process: a worker may outlive a killed server
and remove its unfinished table later. So the manifest reserves numbers before they are used.
"""

import contextlib
from itertools import groupby
from typing import TYPE_CHECKING, Final

from attrs import evolve

from storage.errors import CorruptionError
from storage.filenames import FileKind, parse_name, table_name
from storage.keys import system_key
from storage.manifest.edit import VersionEdit
from storage.manifest.log import ManifestLog, open_manifest
from storage.manifest.version import Version
from storage.manifest.version_set import Pin, VersionSet
from storage.read_view import ReadView
from storage.sstable.cache import BlockCache
from storage.sstable.reader import KnownDamage, Table, UnreadableTable
from storage.sstable.run import SortedRun
from storage.wal.log_state import LogState, log_edit

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from storage.compaction.job import InputTable
    from storage.files import FileSystem
    from storage.manifest.log import ManifestState
    from storage.read_view import Source
    from storage.sstable.metadata import TableMetadata

_SYSTEM_RECORD = "system/"  # prefix of the names of manifest values that contain system records
#: How many file numbers each edit reserves.
_NUMBERS_RESERVED: Final = 1000


def encode_system_records(records: Mapping[bytes, bytes]) -> dict[str, bytes]:
    """Returns the manifest values that contain these system records."""
    return {_SYSTEM_RECORD + key[2:].decode("ascii"): record for key, record in records.items()}


def decode_system_records(values: Mapping[str, bytes]) -> dict[bytes, bytes]:
    """Returns the system records among the values of a manifest."""
    return {
        system_key(name.removeprefix(_SYSTEM_RECORD)): record
        for name, record in values.items()
        if name.startswith(_SYSTEM_RECORD)
    }


class TableSet:
    """All tables of one directory.

    Attributes:
        files: the data directory.
        cache: the block cache of all tables.
        damage: damage found by reads.
    """

    def __init__(self, files: FileSystem, cache_bytes: int) -> None:
        self.files = files
        self.cache = BlockCache(cache_bytes)
        self.damage = KnownDamage()
        self._manifest: ManifestLog | None = None
        self._tables: dict[int, Table | UnreadableTable] = {}
        self._versions = VersionSet(Version(), self._collect)
        self._unreferenced: list[int] = []
        #: Replaced tables, which the installer releases in small steps.
        self.retired: list[Table | UnreadableTable] = []
        self._next_number = 1
        self._bloom_counts: dict[int, list[int]] = {}

    @property
    def manifest(self) -> ManifestLog:
        """The manifest; available after `open`."""
        assert self._manifest is not None
        return self._manifest

    @property
    def state(self) -> ManifestState:
        return self.manifest.state

    @property
    def version(self) -> Version:
        """The current layout."""
        return self._versions.newest

    def open_count(self) -> int:
        """Returns the number of open tables, including replaced ones that are not released yet."""
        return len(self._tables) + len(self.retired)

    def open(self) -> None:
        """Replays the manifest and opens all tables (blocking).

        Damaged and missing tables are recorded. Reading their keys raises errors; all other keys
        can be read.

        Raises:
            CorruptionError: the manifest is damaged.
            FormatVersionError: the manifest or a table was written by a newer version.
            OSError: a file cannot be opened.
        """
        self._manifest = open_manifest(self.files)
        self._next_number = self._manifest.state.next_file_number
        if self._manifest.number == 0:
            # In a new directory, the manifest must exist before any file that it will list.
            self._manifest.append(log_edit(LogState()))
        version = self._manifest.state.version
        for metadata in version.tables():
            try:
                self._tables |= self.open_tables([metadata])
            except CorruptionError as error:
                self.damage.note(error)
                self._tables[metadata.number] = UnreadableTable(metadata, error)
        self._versions = VersionSet(version, self._collect)

    def remove_orphans(self) -> None:
        """Tries to remove the files that a crash left behind (blocking)."""
        numbers = self.version.numbers()
        for name in self.files.names():
            kind, number = parse_name(name) or (None, 0)
            orphan = kind is FileKind.TEMPORARY or (
                kind is FileKind.TABLE and number not in numbers
            )
            if orphan:
                with contextlib.suppress(OSError):
                    self.files.unlink(name)

    def damaged_numbers(self) -> frozenset[int]:
        """Returns the file numbers of current tables with unreadable parts."""
        if not self.damage.tables:
            return frozenset()
        # The copy is atomic: `open_tables` may add a name in another thread.
        names = filter(None, map(parse_name, list(self.damage.tables)))
        return self.version.numbers() & {n for kind, n in names if kind is FileKind.TABLE}

    def table(self, number: int) -> Table | UnreadableTable:
        """Returns a table of the current layout."""
        return self._tables[number]

    def below(self, level: int) -> ReadView:
        """Returns a view of all tables in levels deeper than this one."""
        runs = [run for run in self.version.levels[level + 1 :] if run]
        sources = [SortedRun([self._tables[table.number] for table in run]) for run in runs]
        return ReadView(sources)

    def runs(self, inputs: Iterable[InputTable]) -> tuple[SortedRun, ...]:
        """Each table of level 0 is a run of its own, and so is each deeper level."""
        runs = groupby(inputs, lambda one: (one.level, 0 if one.level else one.table.number))
        return tuple([SortedRun([self.table(one.table.number) for one in run]) for _, run in runs])

    def has_reserved(self, count: int) -> bool:
        """Returns whether this many file numbers are reserved."""
        return self._next_number + count <= self.state.next_file_number

    def reservation(self, count: int) -> VersionEdit:
        """Returns the edit that reserves at least this many file numbers."""
        return VersionEdit(next_file_number=self._next_number + count)

    def take_numbers(self, count: int) -> int:
        """Returns the first of `count` reserved file numbers."""
        assert self.has_reserved(count), count
        number, self._next_number = self._next_number, self._next_number + count
        return number

    def open_tables(self, added: Iterable[TableMetadata]) -> dict[int, Table | UnreadableTable]:
        """Opens table files (blocking) that are not part of the layout yet.

        Raises:
            CorruptionError: a file does not match its metadata.
            OSError: a file cannot be opened.
        """
        return {metadata.number: self._open_table(metadata) for metadata in added}

    def _open_table(self, metadata: TableMetadata) -> Table | UnreadableTable:
        name = table_name(metadata.number)
        if metadata.size:
            return Table(self.files, name, metadata, self.cache, self.damage)
        # A placeholder without a file, for the lost keys of a damaged table
        # (`Snapshots._rewrite`).
        problem = CorruptionError(name, None, "its records are lost, and not yet copied again")
        self.damage.tables[name] = problem
        return UnreadableTable(metadata, problem)

    def append(self, edit: VersionEdit) -> ManifestState:
        """Makes an edit durable, and reserves file numbers (blocking, one call at a time).

        Raises:
            NoRoomForEdit: this attempt has not made the edit durable.
            OSError: the edit is in doubt. The same edit must be retried before any other.
        """
        wanted = max(edit.next_file_number or 0, self._next_number)
        return self.manifest.append(evolve(edit, next_file_number=wanted + _NUMBERS_RESERVED))

    def install(self, version: Version, opened: dict[int, Table | UnreadableTable]) -> list[str]:
        """Changes to a new layout; returns the names of files that can be removed."""
        levels = {
            number: level
            for level, tables in enumerate(self.version.levels)
            for number in (table.number for table in tables)
        }
        self._tables.update(opened)
        self._versions.install(version)
        for number in levels.keys() - version.numbers():
            self.damage.tables.pop(table_name(number), None)
            self.damage.harmless.pop(table_name(number), None)
        return self.retire_unused(levels)

    def retire_unused(self, levels: dict[int, int]) -> list[str]:
        """Moves the tables that no layout needs to `retired`; returns their file names.

        `levels` has their former levels by number, for the statistics.
        """
        gone, self._unreferenced = self._unreferenced, []
        for number in gone:
            table = self._tables.pop(number)
            self.retired.append(table)
            counts = self._bloom_counts.setdefault(levels.get(number, 0), [0, 0])
            counts[0] += table.negatives
            counts[1] += table.false_positives
        return [table_name(number) for number in gone]

    def pin(self) -> Pin:
        """Keeps the files of the layout in use until the pin is released."""
        return self._versions.pin()

    @property
    def has_pins(self) -> bool:
        return self._versions.statistics().pins > 0

    def referenced_numbers(self) -> frozenset[int]:
        """Returns the numbers of the tables that are in use or pinned."""
        return self._versions.referenced_numbers()

    def sources(self) -> list[Source]:
        """Returns the sources for reads, newest first."""
        level0, *deeper = self.version.levels
        sources: list[Source] = [self._tables[table.number] for table in level0]
        for level in deeper:
            if level:
                sources.append(SortedRun([self._tables[table.number] for table in level]))
        return sources

    def system_records(self) -> dict[bytes, bytes]:
        """Returns the system records of all flushed memtables."""
        return decode_system_records(self.state.values)

    def bloom_counts(self, level: int) -> tuple[int, int]:
        """Returns (negatives, false positives) of a level's Bloom filters since the start."""
        negatives, false_positives = self._bloom_counts.get(level, (0, 0))
        for metadata in self.version.level(level):
            table = self._tables[metadata.number]
            negatives += table.negatives
            false_positives += table.false_positives
        return negatives, false_positives

    def close(self) -> None:
        """Closes the manifest and drops all tables."""
        if self._manifest is not None:
            self._manifest.close()
        self._tables.clear()

    def _collect(self, numbers: list[int]) -> None:
        self._unreferenced += numbers
