"""The rows of the table in `parameters.py` about the storage engine."""

# The rows are laid out by hand, like lines of a table.
# fmt: off

import attrs

from meridian_resp.config.choices import CompactionStyle, Compression
from meridian_resp.config.parameter import Change, Section, choice, integer, memory, row
from meridian_resp.config.search_parameters import SearchParameters
from meridian_resp.config.values import IntegersType


@attrs.define(eq=False, kw_only=True)
class StorageParameters(SearchParameters):
    memtable_size_mb: int = integer(
        "memtable-size-mb", 64, 1, 2048, Section.STORAGE,
        "Size of a log segment, and so of the memtable that is flushed as one table. If"
        " maxmemory is set, the size is capped at 1/20 of maxmemory or 4 MB, whichever is"
        " larger.",
        unit="MB", change=Change.NEVER,
    )
    sealed_memtables_max: int = integer(
        "sealed-memtables-max", 6, 1, 1000, Section.STORAGE,
        "Full memtables that may wait for their flush before writes are slowed down to the speed"
        " of the disk.", change=Change.NEVER,
    )
    block_cache_size_mb: int = integer(
        "block-cache-size-mb", 256, 0, 1 << 20, Section.STORAGE,
        "Memory for cached table blocks. If maxmemory is set, the size is capped at 1/64 of"
        " maxmemory or 4 MB, whichever is larger.",
        unit="MB", change=Change.NEVER,
    )
    compaction_style: CompactionStyle = choice(
        "compaction-style", CompactionStyle.LEVELED, Section.STORAGE,
        "How tables are merged: leveled (reads look into few tables) or tiered (data is rewritten"
        " less often, for workloads with mostly writes).", change=Change.NEVER,
    )
    compaction_throughput_mb: int = integer(
        "compaction-throughput-mb", 0, 0, 1 << 20, Section.STORAGE,
        "Limit for the writes of compactions. Set it if compactions slow down reads; 0 means no"
        " limit.", unit="MB/s", change=Change.HOOK,
    )
    disk_reserve_mb: int = integer(
        "disk-reserve-mb", 192, 0, 1 << 20, Section.STORAGE,
        "Free disk space that is kept for deleting keys and for the compactions that follow. With"
        " less, commands that may add data are refused. It should be three times table-size-mb or"
        " memtable-size-mb, whichever is larger; the default grows to that."
        " The reserve is at most 1.5 times the size of the data; 0 turns it off.",
        unit="MB", change=Change.HOOK,
    )
    compaction_workers: int = integer(
        "compaction-workers", 1, 0, 64, Section.STORAGE,
        "With 0 the server writes and merges tables itself, in slices. With any other value, it"
        " starts up to three processes: for flushes, compactions and partition snapshots.",
        change=Change.NEVER,
    )
    compression: Compression = choice(
        "compression", Compression.NONE, Section.STORAGE,
        "Compression of the tables in level 2 and deeper.", change=Change.NEVER,
    )
    compression_level: int = integer(
        "compression-level", 3, 1, 22, Section.STORAGE,
        "Level of zstd: 1 is the fastest, 22 gives the smallest files.", change=Change.NEVER,
    )
    table_size_mb: int = integer(
        "table-size-mb", 64, 1, 4096, Section.STORAGE,
        "Size of the tables that compactions write.", unit="MB", change=Change.NEVER,
    )
    block_size_bytes: int = memory(
        "block-size-bytes", 4096, 512, Section.STORAGE,
        "Size of a table block before compression. A read loads whole blocks.",
        maximum=1 << 20, change=Change.NEVER,
    )
    level1_size_mb: int = integer(
        "level1-size-mb", 640, 1, 1 << 20, Section.STORAGE,
        "Total size of level 1.", unit="MB", change=Change.NEVER,
    )
    level_ratio: int = integer(
        "level-ratio", 10, 2, 100, Section.STORAGE,
        "How many times larger each level is than the one above it.", change=Change.NEVER,
    )
    level0_compaction_tables: int = integer(
        "level0-compaction-tables", 4, 2, 1000, Section.STORAGE,
        "Number of tables in level 0 that starts a compaction into level 1. It starts at"
        " level0-tables-slow if that is less.",
        change=Change.NEVER,
    )
    level0_tables_slow: int = integer(
        "level0-tables-slow", 16, 2, 10000, Section.STORAGE,
        "Number of tables in level 0 at which writes are slowed down.", change=Change.NEVER,
    )
    level0_tables_stop: int = integer(
        "level0-tables-stop", 40, 3, 10000, Section.STORAGE,
        "Number of tables in level 0 at which writes are slowed down the most. It must be more"
        " than level0-tables-slow.", change=Change.NEVER,
    )
    bloom_bits_per_level: tuple[int, ...] = row(
        "bloom-bits-per-level", IntegersType(0, 64, count_max=16), (10, 14, 20),
        Section.STORAGE,
        "Bits per key in the Bloom filters of level 0, 1, 2 and so on; the last number applies"
        " to all deeper levels. The false positive rate is about 1% with 10 bits, 0.1% with 14"
        " and 0.01% with 20.", change=Change.NEVER,
    )
