"""Picks the next compaction: a pure function of the layout, the options and the busy tables.

*Leveled.* The score of level 0 is its number of tables divided by `level0_tables_due`. The
score of a deeper level is its size divided by its target size (640 MB, ten times more per level).
The level with the highest score is compacted if the score is at least 1. From level 0, all tables
are merged with the tables that they overlap in level 1. From a deeper level, one table is merged
with those that it overlaps in the next level: the first table after the level's compaction
pointer, so that all take turns. Moving a table down thus costs at most rewriting it and about
`level_ratio` others. A table that overlaps no table below only changes its level, unless it has
tombstones that could be dropped there.

Two more rules free disk space when no level is due. First, if the tables exceed `data_bytes_max`,
upper levels are merged downwards, so that evicted values leave the disk. This continues until the
upper levels can replace or delete at most a quarter of the deepest level. Second, if the last
level has tables, all upper levels except level 0 are merged downwards in the same way. Partition
snapshots are installed in the last level, and tombstones would otherwise never reach them.

*Tiered.* The level-0 tables and each deeper level are runs, from newest to oldest. When level 0 is
due, all its tables are merged, and each following run is included if it is at most as large as all
runs before it together. The result goes to the deepest free level above the remaining runs. Each
byte is thus rewritten about log2(total / flushed) times instead of ten times per level. In return,
reads check more runs, and up to half of the space may be taken by outdated records.

When nothing else is due, both strategies rewrite the tables that begin and end with records of
deleted keyspaces. This frees the space after FLUSHALL. The tables that garbage.py reports
come last (`free_garbage`).

A merge needs room for its outputs. If its inputs are larger than the room, smaller steps replace
it (`descend`): tables move down one by one, and a table that overlaps too many others is split
first. If not even two tables fit, the larger one is halved, so the smallest step needs room for
one table. On a nearly full disk, `reclaim` takes these steps until all tables are in one level,
and then rewrites each table once. That drops all garbage.

Tables in `busy` are damaged or belong to running jobs. No job is started that needs one of them.
Two jobs never write the same keys of a level, because all overlapping tables of that level are
inputs.

After a damaged table was set aside, there may be more than `levels_max` levels (set_aside.py). The
extra levels are merged into the next one when no other compaction is more urgent.
"""

from collections.abc import Collection, Mapping, Sequence

from attrs import evolve, frozen

from storage.compaction.job import CompactionJob, InputTable
from storage.group_state import LiveKeyspaces, is_live
from storage.keys import SYSTEM_PREFIX, KeyRange, keyspace_id_of, owner_of
from storage.manifest.version import Version
from storage.options import CompactionStrategy, StorageOptions
from storage.sstable.bloom import FILTER_BYTES_MIN
from storage.sstable.metadata import TableMetadata

# A table is moved down without a merge only if it overlaps at most this many tables' worth of data
# in the level below its target. Otherwise merging it there later would be too expensive.
_GRANDPARENT_TABLES_MAX = 20
_GARBAGE_SHARE_MAX = 0.25
_SPLIT_PIECES_MAX = 8
# With less free space than the reserve, `Engine._compaction_room_bytes` leaves a third of it to
# flushes. The smallest step may take that too.
_FREE_PER_ROOM = 1.5
# Halving makes two more tables, each with its own filter, properties and footer.
_HALVING_BYTES = 2 * (FILTER_BYTES_MIN + 512)


@frozen
class LevelScore:
    """The urgency of a level. A compaction is due when the score is at least 1."""

    level: int
    score: float


def pick(
    version: Version,
    options: StorageOptions,
    live_keyspaces: LiveKeyspaces | None,
    *,
    pointers: Mapping[int, bytes] | None = None,
    busy: Collection[int] = (),
    room_bytes: int | None = None,
) -> CompactionJob | None:
    """Returns the most urgent compaction, or None if none is due or possible now.

    Args:
        version: the current layout.
        options: sizes, ratio and strategy.
        live_keyspaces: keyspaces whose records are kept; None keeps all.
        pointers: compaction pointer of each level (`ManifestState.pointers`).
        busy: file numbers of tables that must not be used now.
        room_bytes: disk space for the outputs; None if there is no limit.

    `CompactionJob.started` adds the output numbers and the time to the job.
    """
    planner = _Planner(version, options, frozenset(busy))
    if options.compaction is CompactionStrategy.TIERED:
        job = planner.tiered()
    else:
        job = planner.leveled(pointers or {})
    if job is None and live_keyspaces is not None:
        job = planner.against_dead_keyspaces(live_keyspaces)
    if job is None:
        return None
    if room_bytes is not None and not busy and not _fits(job, room_bytes):
        is_in_place = job.first_level == job.output_level
        if not is_in_place and len(version.levels) <= options.levels_max:
            job = planner.descend(job.first_level, pointers or {}, room_bytes)
    return evolve(job, live_keyspaces=live_keyspaces)


def free_garbage(
    version: Version,
    options: StorageOptions,
    live_keyspaces: LiveKeyspaces | None,
    number: int,
    *,
    is_merge: bool,
) -> CompactionJob | None:
    """Returns the job that merges a table into the next level, or else rewrites it in its own.

    For a table of level 0, the job always merges that whole level into level 1.
    None if the table is gone, or has no level below it to merge with. No table may be busy.
    """
    found = version.find(number)
    if found is None or (is_merge and found[0] + 1 >= len(version.levels)):
        return None
    level, table = found
    planner = _Planner(version, options, frozenset())
    if level == 0:
        job = planner.merge_level0()
    else:
        below = version.overlapping(level + 1, table.smallest, table.end) if is_merge else ()
        inputs = [InputTable(level, table), *[InputTable(level + 1, other) for other in below]]
        job = planner.make_job(inputs, level + is_merge, pointer=None)
    return evolve(job, live_keyspaces=live_keyspaces)


def reclaim(
    version: Version,
    options: StorageOptions,
    live_keyspaces: LiveKeyspaces | None,
    *,
    pointers: Mapping[int, bytes],
    room_bytes: int,
    clean: Collection[int],
) -> CompactionJob | None:
    """Returns the next job that may free disk space, or None. No table may be busy.

    Args:
        clean: numbers of the tables that were merged after the last flush. Any other table may
            have records of deleted collections or keyspaces, which no tombstone leads to.
    """
    planner = _Planner(version, options, frozenset())
    deepest = max(1, len(version.levels) - 1)
    if upper := [level for level in range(deepest) if version.level(level)]:
        job = planner.descend(upper[0], pointers, room_bytes)
    elif tables := [table for table in version.level(deepest) if table.number not in clean]:
        oldest = min(tables, key=lambda table: table.number)
        job = planner.make_job([InputTable(deepest, oldest)], deepest, pointer=None)
    else:
        return None
    return evolve(job, live_keyspaces=live_keyspaces)


def prepare_clear(
    version: Version,
    options: StorageOptions,
    live_keyspaces: LiveKeyspaces | None,
    *,
    pointers: Mapping[int, bytes],
    room_bytes: int,
) -> CompactionJob | None:
    """Returns a smaller step if `clear` has no room to merge level 0. No table may be busy."""
    planner = _Planner(version, options, frozenset())
    if not version.level(0) or planner.merge_level0().input_bytes <= room_bytes:
        return None
    return evolve(planner.descend(0, pointers, room_bytes), live_keyspaces=live_keyspaces)


def clear(
    version: Version,
    options: StorageOptions,
    keys: Sequence[KeyRange],
    live_keyspaces: LiveKeyspaces | None,
    numbers: Collection[int],
) -> list[CompactionJob]:
    """Returns the jobs that remove key ranges from the tables with these numbers.

    No output spans one of the ranges. `keys` is sorted and disjoint.
    """
    planner = _Planner(version, options, frozenset())
    jobs = []
    merged: tuple[TableMetadata, ...] = ()
    if any(table.number in numbers for table in version.level(0)):
        job = planner.merge_level0()
        merged = tuple(source.table for source in job.inputs)
        jobs.append(job)
    for level in range(1, len(version.levels)):
        # One job for each table, so that no output spans another table of the level.
        for table in version.level(level):
            if table.number in numbers and table not in merged:
                jobs.append(planner.make_job([InputTable(level, table)], level, pointer=None))
    starts = [b"", *[part.end for part in keys]]
    ends = [*[part.start for part in keys], SYSTEM_PREFIX]
    gaps = zip(starts, ends, strict=True)
    others = tuple([KeyRange(start, end) for start, end in gaps if start < end])
    return [
        evolve(
            job,
            is_move=False,
            live_keyspaces=live_keyspaces,
            keys=others,
            outputs_max=job.outputs_max + len(others),
        )
        for job in jobs
    ]


def scores(version: Version, options: StorageOptions) -> list[LevelScore]:
    """Returns the score of every level that can be compacted, most urgent first."""
    found = [LevelScore(0, len(version.level(0)) / options.level0_tables_due)]
    if options.compaction is CompactionStrategy.LEVELED:
        for level in range(1, options.levels_max - 1):
            bound = options.level_bytes_max(level)
            found.append(LevelScore(level, version.level_bytes(level) / bound))
        for level in range(options.levels_max - 1, len(version.levels) - 1):
            found.append(LevelScore(level, 1.0 if version.level(level) else 0.0))
    return sorted(found, key=lambda part: -part.score)


class _Planner:
    def __init__(self, version: Version, options: StorageOptions, busy: frozenset[int]) -> None:
        self._version = version
        self._options = options
        self._busy = busy

    def leveled(self, pointers: Mapping[int, bytes]) -> CompactionJob | None:
        """Returns a job for the most urgent level that has no busy tables in the way."""
        for part in scores(self._version, self._options):
            if part.score < 1:
                break
            if part.level == 0:
                job = self._from_level0()
            else:
                job = self._from_level(part.level, pointers.get(part.level, b""))
            if job is not None:
                return job
        return self._against_garbage(pointers)

    def _against_garbage(self, pointers: Mapping[int, bytes]) -> CompactionJob | None:
        version = self._version
        is_over = 0 < self._options.data_bytes_max < sum(t.size for t in version.tables())
        if self._busy or not (is_over or version.level(self._options.levels_max - 1)):
            return None
        used = [level for level, tables in enumerate(version.levels) if tables]
        deepest = max(1, used[-1])
        upper = [level for level in used if level < deepest and (level or is_over)]
        size, upper_size = version.level_bytes(deepest), sum(map(version.level_bytes, upper))
        entries = sum(table.entries for table in version.level(deepest))
        tombstones = sum(table.tombstones for level in upper for table in version.level(level))
        if max(upper_size / (size or 1), tombstones / (entries or 1)) <= _GARBAGE_SHARE_MAX:
            return None
        level = upper[-1]
        return self._from_level(level, pointers.get(level, b"")) if level else self._from_level0()

    def against_dead_keyspaces(self, live: LiveKeyspaces) -> CompactionJob | None:
        """Returns a job for a table whose first and last record are of deleted keyspaces."""
        for level, tables in enumerate(() if self._busy else self._version.levels):
            for table in tables:
                ends = table.smallest, table.largest
                if not any(is_live(live, keyspace_id_of(key), *ends) for key in ends):
                    if level == 0:
                        return self.merge_level0()
                    return self.make_job([InputTable(level, table)], level, pointer=None)
        return None

    def tiered(self) -> CompactionJob | None:
        """Returns the job that merges level 0 with the following runs that are not larger."""
        level0 = self._version.level(0)
        if len(level0) < self._options.level0_tables_due:
            return None
        inputs = [InputTable(0, table) for table in level0]
        total = sum(table.size for table in level0)
        output_level = self._options.levels_max - 1
        for level in range(1, self._options.levels_max):
            tables = self._version.level(level)
            size = self._version.level_bytes(level)
            # No level is free above level 1, so it is always included.
            if tables and size > total and level > 1:
                output_level = level - 1
                break
            inputs += [InputTable(level, table) for table in tables]
            total += size
        return self._unless_busy(self.make_job(inputs, output_level, pointer=None))

    def _from_level0(self) -> CompactionJob | None:
        return self._unless_busy(self.merge_level0())

    def descend(self, level: int, pointers: Mapping[int, bytes], room_bytes: int) -> CompactionJob:
        """Returns a job towards emptying a level: one that fits, or else the smallest one."""
        if level == 0:
            job = self.merge_level0()
            overlaps = any(source.level for source in job.inputs)
            if overlaps and not _fits(job, room_bytes) and self._options.levels_max > 2:
                return self.descend(1, pointers, room_bytes)
            for skipped in range(1, len(self._version.level(0))):
                if not _fits(job, room_bytes):
                    job = self.merge_level0(skipped)
            return job
        found = self._from_level(level, pointers.get(level, b""))
        assert found is not None, "the level is empty, or has busy tables"
        upper, *below = found.inputs
        if _fits(found, room_bytes):
            return found
        if len(below) < 2:
            return self._make_smaller(found, room_bytes)
        step = -(-len(below) // _SPLIT_PIECES_MAX)
        cuts = [source.table.smallest for source in below[step::step]]
        starts, ends = [upper.table.smallest, *cuts], [*cuts, upper.table.end]
        pieces = tuple(map(KeyRange, starts, ends, strict=True))
        job = self.make_job([upper], level, pointer=None)
        return evolve(job, keys=pieces, outputs_max=job.outputs_max + len(pieces))

    def _make_smaller(self, job: CompactionJob, room_bytes: int) -> CompactionJob:
        """Returns a job that halves the largest input if only that fits, or else `job`."""
        source = max(job.inputs, key=lambda source: source.table.size)
        table = source.table
        free_bytes = room_bytes * _FREE_PER_ROOM
        if not table.size + _HALVING_BYTES <= free_bytes < job.input_bytes or table.entries < 2:
            return job
        # The last record gets its own table. Otherwise a huge one could prevent any split.
        pieces = KeyRange(table.smallest, table.largest), KeyRange(table.largest, table.end)
        split = self.make_job([source], source.level, pointer=None)
        return evolve(split, keys=pieces, table_bytes=table.size // 2, outputs_max=2 + len(pieces))

    def merge_level0(self, skipped: int = 0) -> CompactionJob:
        """Returns the job that merges level 0 into level 1, except its newest `skipped` tables."""
        tables = self._version.level(0)[skipped:]
        start, end = _bounds(tables)
        below = self._version.overlapping(1, start, end)
        inputs = [InputTable(0, table) for table in tables]
        inputs += [InputTable(1, table) for table in below]
        return self.make_job(inputs, 1, pointer=None)

    def _from_level(self, level: int, pointer: bytes) -> CompactionJob | None:
        tables = self._version.level(level)
        behind = [table for table in tables if table.smallest >= pointer]
        before = [table for table in tables if table.smallest < pointer]
        for table in behind + before:
            below = self._version.overlapping(level + 1, table.smallest, table.end)
            inputs = [InputTable(level, table)]
            inputs += [InputTable(level + 1, other) for other in below]
            job = self._unless_busy(self.make_job(inputs, level + 1, pointer=table.end))
            if job is not None:
                return job
        return None

    def _unless_busy(self, job: CompactionJob) -> CompactionJob | None:
        return None if job.numbers & self._busy else job

    def make_job(
        self, inputs: Sequence[InputTable], output_level: int, *, pointer: bytes | None
    ) -> CompactionJob:
        numbers = {source.table.number for source in inputs}
        options = self._options
        size = sum(source.table.size for source in inputs)
        return CompactionJob(
            directory=options.directory,
            inputs=tuple(inputs),
            output_level=output_level,
            options=options.table_options(output_level),
            table_bytes=options.table_bytes,
            is_move=self._is_move(inputs, output_level),
            pointer=pointer,
            deeper=self._elsewhere(numbers, inputs, output_level + 1),
            lookups=self._lookups(inputs),
            expired_max=options.expired_reports_max,
            # Generous, because outputs may be larger than compressed inputs. Unused numbers cost
            # nothing.
            outputs_max=4 * (size // options.table_bytes + 1),
        )

    def _is_move(self, inputs: Sequence[InputTable], output_level: int) -> bool:
        """Returns whether the inputs can change their level without a merge."""
        if any(source.level == output_level for source in inputs):
            return False
        tables = sorted((source.table for source in inputs), key=lambda table: table.smallest)
        for index in range(len(tables) - 1):
            if tables[index].end > tables[index + 1].smallest:
                return False
        options, version = self._options, self._version
        has_tombstones = any(table.tombstones for table in tables)
        start, end = _bounds(tables)
        is_bottom = all(
            not version.overlapping(level, start, end)
            for level in range(output_level + 1, len(version.levels))
        )
        if has_tombstones and is_bottom:
            return False
        below = sum(table.size for table in version.overlapping(output_level + 1, start, end))
        return below <= _GRANDPARENT_TABLES_MAX * options.table_bytes

    def _lookups(self, inputs: Sequence[InputTable]) -> tuple[TableMetadata, ...]:
        start, end = _bounds([source.table for source in inputs])
        return tuple(
            table
            for level in range(len(self._version.levels))
            for table in self._version.overlapping(level, owner_of(start) or start, end)
        )

    def _elsewhere(
        self, numbers: Collection[int], inputs: Sequence[InputTable], first_level: int
    ) -> tuple[TableMetadata, ...]:
        """Returns the other tables that may overlap the job, from a level on."""
        start, end = _bounds([source.table for source in inputs])
        return tuple(
            table
            for level in range(first_level, len(self._version.levels))
            for table in self._version.overlapping(level, start, end)
            if table.number not in numbers
        )


def _fits(job: CompactionJob, room_bytes: int) -> bool:
    return job.is_move or job.input_bytes <= room_bytes


def _bounds(tables: Sequence[TableMetadata]) -> tuple[bytes, bytes]:
    return min(table.smallest for table in tables), max(table.end for table in tables)
