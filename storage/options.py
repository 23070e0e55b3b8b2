"""Options of the storage engine, with their units and limits.

`StorageOptions` is frozen. `Engine.reconfigure` changes the few options that can change at
runtime.
"""

import enum

from attrs import field, frozen

from storage.errors import OptionError

MEGABYTE = 1 << 20
#: `data_bytes_max` makes no buffer smaller than this.
_BUFFER_MB_MIN = 4


class FsyncPolicy(enum.Enum):
    """When the log is synced. The values are those of Redis' `appendfsync`."""

    ALWAYS = "always"  # replies wait for the sync of their data
    EVERYSEC = "everysec"  # a power failure loses about one second at most
    NO = "no"  # the operating system decides


class CompactionStrategy(enum.Enum):
    LEVELED = "leveled"
    TIERED = "tiered"


@frozen
class TableOptions:
    """Format options of a table.

    Attributes:
        block_bytes: target size of a data block before compression.
        bloom_bits_per_key: size of the Bloom filter; 0 writes no filter.
        compression_level: zstd level of the data blocks; 0 disables compression.
    """

    block_bytes: int = 4096
    bloom_bits_per_key: int = 10
    compression_level: int = 0


@frozen
class StorageOptions:
    """Options of one engine.

    Attributes:
        directory: data directory; created if missing.
        fsync: when the log is synced.
        memtable_size_mb: size of a WAL segment; limits the estimated memory of a memtable.
        wal_reserve_bytes: writes are refused when no next segment could be allocated and the
            current one has less room than this.
        wal_record_bytes_max: maximum size of a batch.
        wal_archive_dir: directory for compressed copies of flushed segments; None disables the
            archive.
        wal_archive_days: how long archived segments are kept.
        wal_archive_backlog_mb: flushed segments that cannot be archived are kept up to this total
            size.
        replication_backlog_mb: flushed segments are kept for other replicas up to this total size.
        sealed_memtables_max: number of memtables waiting for a flush at which back-pressure is at
            its maximum.
        level0_tables_slow: number of level-0 tables at which back-pressure begins.
        level0_tables_stop: number of level-0 tables at which back-pressure is at its maximum.
        level0_compaction_tables: number of level-0 tables that triggers a compaction into level 1.
            `level0_tables_slow` applies if it is less.
        table_size_mb: target size of the tables written by compaction.
        level1_size_mb: target size of level 1. Every further level is `level_ratio` times larger.
        level_ratio: size ratio of consecutive levels.
        levels_max: number of levels.
        bloom_bits_per_level: Bloom filter bits per key for level 0, 1, and 2 and deeper.
        compression_level: zstd level of tables in level 2 and deeper; 0 disables compression.
        block_bytes: target size of a data block.
        cache_size_mb: maximum size of the block cache.
        compaction: leveled or tiered.
        compaction_throughput_mb: maximum that compaction writes per second; 0 means no limit.
        workers: number of worker processes for compaction; two more are used for flushes and
            snapshots. With 0, the serving process runs all jobs in slices.
        background_delay_s_max: maximum pause of the reactor per tick for back-pressure.
        expired_reports_max: maximum number of expired keys that one compaction reports.
        data_bytes_max: the caller's limit on its data (`maxmemory`), or 0 if it has no such
            limit. Segments, block cache, backlog and garbage stay in proportion to it.
        disk_reserve_mb: free space that is kept for deletions and compactions (disk_space.py).
        disk_users: number of engines that share the disk. Each plans with its part of the free
            space.
    """

    directory: str
    fsync: FsyncPolicy = FsyncPolicy.EVERYSEC
    memtable_size_mb: int = 64
    wal_reserve_bytes: int = 4 * MEGABYTE
    wal_record_bytes_max: int = 1 << 30
    wal_archive_dir: str | None = None
    wal_archive_days: int = 7
    wal_archive_backlog_mb: int = 1024
    replication_backlog_mb: int = 1024
    sealed_memtables_max: int = 6
    level0_tables_slow: int = 16
    level0_tables_stop: int = 40
    level0_compaction_tables: int = 4
    table_size_mb: int = 64
    level1_size_mb: int = 640
    level_ratio: int = 10
    levels_max: int = 7
    bloom_bits_per_level: tuple[int, ...] = (10, 14, 20)
    compression_level: int = 0
    block_bytes: int = 4096
    cache_size_mb: int = 256
    compaction: CompactionStrategy = CompactionStrategy.LEVELED
    compaction_throughput_mb: int = 50
    workers: int = 1
    background_delay_s_max: float = 0.05
    expired_reports_max: int = 1000
    data_bytes_max: int = 0
    disk_reserve_mb: int = 192
    disk_users: int = 1
    # Sizes below one megabyte, for tests that need small segments and tables.
    segment_bytes_override: int | None = field(default=None, kw_only=True)
    table_bytes_override: int | None = field(default=None, kw_only=True)
    level1_bytes_override: int | None = field(default=None, kw_only=True)

    @property
    def segment_bytes(self) -> int:
        return self.segment_bytes_override or self._in_proportion(self.memtable_size_mb, 20)

    @property
    def cache_bytes(self) -> int:
        return self._in_proportion(self.cache_size_mb, 64)

    @property
    def replication_backlog_bytes(self) -> int:
        return self._in_proportion(self.replication_backlog_mb, 1)

    def _in_proportion(self, size_mb: int, divisor: int) -> int:
        """Returns a configured size in bytes, or a fraction of `data_bytes_max` if it is less."""
        if not self.data_bytes_max:
            return size_mb * MEGABYTE
        fraction_mb = self.data_bytes_max // divisor // MEGABYTE
        return min(size_mb, max(_BUFFER_MB_MIN, fraction_mb)) * MEGABYTE

    @property
    def memtable_bytes_max(self) -> int:
        """Estimated memory in bytes at which a memtable is sealed.

        This is twice the segment size. 64 MB of WAL takes 77 MB as Python objects with values of 1
        KB, but would take 292 MB with values of 10 bytes.
        """
        return 2 * self.segment_bytes

    @property
    def level0_tables_due(self) -> int:
        """Number of level-0 tables that starts a compaction, at the latest with back-pressure."""
        return min(self.level0_compaction_tables, self.level0_tables_slow)

    @property
    def table_bytes(self) -> int:
        return self.table_bytes_override or self.table_size_mb * MEGABYTE

    def level_bytes_max(self, level: int) -> int:
        """Returns the target size of a level. Level 0 is limited by its number of tables."""
        assert level >= 1, level
        base = self.level1_bytes_override or self.level1_size_mb * MEGABYTE
        growth: int = self.level_ratio ** (level - 1)
        return base * growth

    def table_options(self, level: int) -> TableOptions:
        """Returns the format options for tables of a level."""
        bits = self.bloom_bits_per_level[min(level, len(self.bloom_bits_per_level) - 1)]
        compression = self.compression_level if level >= 2 else 0
        return TableOptions(self.block_bytes, bits, compression)

    def validate(self) -> None:
        """Checks all options.

        Raises:
            OptionError: names the first invalid option, its value and its limits.
        """
        for name, low, high in _BOUNDS:
            value = getattr(self, name)
            if not low <= value <= high:
                raise OptionError(name, value, f"between {low} and {high}")
        if not self.directory:
            raise OptionError("directory", self.directory, "the path of a directory")
        if self.level0_tables_stop <= self.level0_tables_slow:
            raise OptionError(
                "level0_tables_stop", self.level0_tables_stop, "greater than level0_tables_slow"
            )
        if not self.bloom_bits_per_level:
            raise OptionError("bloom_bits_per_level", (), "at least one number")


_BOUNDS: tuple[tuple[str, float, float], ...] = (
    ("memtable_size_mb", 1, 2048),
    ("wal_reserve_bytes", 0, 1 << 30),
    ("wal_record_bytes_max", 1 << 10, (1 << 32) - 1),
    ("wal_archive_days", 1, 36500),
    ("wal_archive_backlog_mb", 0, 1 << 30),
    ("replication_backlog_mb", 0, 1 << 30),
    ("sealed_memtables_max", 1, 1000),
    ("level0_tables_slow", 2, 10000),
    ("level0_tables_stop", 3, 10000),
    ("level0_compaction_tables", 2, 1000),
    ("table_size_mb", 1, 4096),
    ("level1_size_mb", 1, 1 << 20),
    ("level_ratio", 2, 100),
    ("levels_max", 2, 16),
    ("compression_level", 0, 22),
    ("block_bytes", 512, 1 << 20),
    ("cache_size_mb", 0, 1 << 20),
    ("compaction_throughput_mb", 0, 1 << 20),
    ("workers", 0, 64),
    ("disk_reserve_mb", 0, 1 << 20),
    ("disk_users", 1, 1 << 16),
    ("background_delay_s_max", 0, 10),
    ("expired_reports_max", 1, 1_000_000),
)
