"""Statistics of an engine, for INFO, metrics and the command-line tools."""

from bisect import bisect_left
from collections.abc import Mapping

from attrs import Factory, field, frozen

# Upper bounds of the compaction histogram in seconds. A last bucket has the remaining ones.
COMPACTION_BUCKETS_S = (0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 300.0)


@frozen
class LevelStatistics:
    """Statistics of one level.

    Attributes:
        level: level number.
        tables: number of tables.
        bytes: size on disk.
        entries: number of records, including tombstones.
        compactions: number of compactions into this level; for level 0, flushes.
        compaction_seconds: their total duration.
        compaction_buckets: number of compactions per bucket of `COMPACTION_BUCKETS_S`, not
            cumulative.
        bloom_negatives: lookups of missing keys that the filter answered correctly.
        bloom_false_positives: such lookups that read a block because of a false positive.
    """

    level: int
    tables: int = 0
    bytes: int = 0
    entries: int = 0
    compactions: int = 0
    compaction_seconds: float = 0.0
    compaction_buckets: tuple[int, ...] = (0,) * (len(COMPACTION_BUCKETS_S) + 1)
    bloom_negatives: int = 0
    bloom_false_positives: int = 0


@frozen
class StorageStatistics:
    """Statistics of an engine at one moment.

    Attributes:
        wal_size_bytes: used bytes of the open segment.
        wal_segments: number of segments not yet flushed, including the open one.
        wal_segment_number: number of the open segment, 0 if there is none.
        appended_offset: bytes ever appended to the log.
        synced_offset: bytes of the log that are known to be durable.
        syncs, sync_failures: number of successful and failed syncs of the log.
        memtable_bytes: estimated memory of the open memtable.
        memtable_entries: number of records in the open memtable.
        sealed_memtables: number of memtables that wait for a flush.
        sealed_bytes: their estimated memory.
        levels: statistics per level.
        archive_waiting: flushed log segments that could not be archived yet.
        archive_failures: failed attempts to archive a segment.
        archive_dropped: segments removed without a copy, because too many were waiting.
        flushes, flush_failures: number of successful and failed flushes.
        last_flush_seconds: duration of the last flush.
        last_flush_unix_ms: time of the last flush, or of the start of the engine if there was
            none.
        compactions, compaction_failures: number of successful and failed compactions.
        background_jobs: number of flushes and compactions that are running.
        cache_bytes, cache_misses: statistics of the block cache.
        damaged_tables: error messages of tables with unreadable parts, by file name.
        degraded_tables: number of tables with a damaged filter or index.
        refusal: why writes are refused, None if they are not.
        delay_s: pause of writers per tick for back-pressure.
        recovered_batches: number of batches replayed at startup.
        recovery_seconds: duration of the recovery.
    """

    wal_size_bytes: int = 0
    wal_segments: int = 0
    wal_segment_number: int = 0
    appended_offset: int = 0
    synced_offset: int = 0
    syncs: int = 0
    sync_failures: int = 0
    memtable_bytes: int = 0
    memtable_entries: int = 0
    sealed_memtables: int = 0
    sealed_bytes: int = 0
    levels: tuple[LevelStatistics, ...] = field(factory=tuple)
    archive_waiting: int = 0
    archive_failures: int = 0
    archive_dropped: int = 0
    flushes: int = 0
    flush_failures: int = 0
    last_flush_seconds: float = 0.0
    last_flush_unix_ms: int = 0
    compactions: int = 0
    compaction_failures: int = 0
    background_jobs: int = 0
    cache_bytes: int = 0
    cache_misses: int = 0
    damaged_tables: Mapping[str, str] = Factory(dict)
    degraded_tables: int = 0
    refusal: str | None = None
    delay_s: float = 0.0
    recovered_batches: int = 0
    recovery_seconds: float = 0.0


class Durations:
    """Counts jobs by output level (0 for flushes) and duration."""

    def __init__(self) -> None:
        self._buckets: dict[int, list[int]] = {}
        self._seconds: dict[int, float] = {}

    def add(self, level: int, seconds: float) -> None:
        buckets = self._buckets.setdefault(level, [0] * (len(COMPACTION_BUCKETS_S) + 1))
        buckets[bisect_left(COMPACTION_BUCKETS_S, seconds)] += 1
        self._seconds[level] = self._seconds.get(level, 0.0) + seconds

    def buckets(self, level: int) -> tuple[int, ...]:
        """Returns the jobs per bucket, not cumulative. The last bucket is unbounded."""
        empty = [0] * (len(COMPACTION_BUCKETS_S) + 1)
        return tuple(self._buckets.get(level, empty))

    def seconds(self, level: int) -> float:
        """Returns the total duration of the jobs of a level."""
        return self._seconds.get(level, 0.0)

    def levels(self) -> int:
        """Returns the highest level with a job plus one."""
        return max(self._buckets, default=-1) + 1
