"""Flushes memtables without reading the log, for segments that can no longer be read."""

from __future__ import annotations

from contextlib import suppress
from typing import TYPE_CHECKING

from storage.compaction.job import FlushJob, JobResult
from storage.filenames import table_name
from storage.memtable import SYSTEM_SHARD, Memtable
from storage.sstable.builder import TableBuilder

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from storage.files import FileSystem

_SLICE_ENTRIES = 2000


def flush_memtables(
    files: FileSystem, job: FlushJob, memtables: Sequence[Memtable]
) -> Generator[int, None, JobResult]:
    """Writes sealed memtables, oldest first, to the job's output table, in slices.

    Yields the bytes written so far and returns the result. If closed early or failed, it removes
    its output.

    Raises:
        OSError: the output could not be written.
    """
    if not any(any(memtable.shards[:SYSTEM_SHARD]) for memtable in memtables):
        return JobResult()
    name = table_name(job.output_number)
    file = files.create(name)
    builder = TableBuilder(file, job.options, number=job.output_number, created_ms=job.now_ms)
    try:
        for number in range(SYSTEM_SHARD):
            shard: dict[bytes, bytes] = {}
            for memtable in memtables:
                shard.update(memtable.shards[number])
            keys = sorted(shard)
            for start in range(0, len(keys), _SLICE_ENTRIES):
                part_keys = keys[start : start + _SLICE_ENTRIES]
                builder.extend(part_keys, [shard[key] for key in part_keys])
                yield builder.bytes_written
        metadata = builder.finish()
        files.sync_dir()
    except BaseException:
        builder.abandon()
        with suppress(OSError):
            files.unlink(name)
        raise
    return JobResult(
        tables=(metadata,), entries_written=metadata.entries, bytes_written=metadata.size
    )
