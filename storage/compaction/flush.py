"""Flush: converts sealed WAL segments into one level-0 table.

Within a segment, the last effect of a key is its newest. Records are therefore inserted in log
order into dicts, one per first key byte as in the memtable, and each dict's keys are sorted in
parts. A segment may be replaced by its condensed copy (condensed.py), which has only the last
effect of each key.

Measured in a worker in 2026-11, with records of 100 bytes in batches of 30: 2.2 us of CPU time per
record if all keys differ (0.5 us for the Bloom filter, 0.9 us for blocks and writing), 1.15 us if
two thirds of the records are overwritten by later ones.
"""

from collections.abc import Generator
from contextlib import suppress
from typing import TYPE_CHECKING

from storage.batch_format import (
    HEADER_BYTES,
    check_end,
    decode_header,
    take_effects,
)
from storage.compaction.condensed import read_pieces
from storage.compaction.job import FlushJob, JobResult
from storage.errors import CorruptionError
from storage.filenames import table_name
from storage.files import FileSystem
from storage.memtable import SHARDS, SYSTEM_SHARD, Memtable
from storage.os_files import release_pages
from storage.sstable.builder import TableBuilder
from storage.wal.reader import SegmentReader

if TYPE_CHECKING:
    from collections.abc import Generator, Sequence

    from storage.files import FileSystem

# One slice takes about 0.1 ms, because workers may share a core with clients.
_SLICE_EFFECTS = 64
_SLICE_KEYS = 1024
_SORT_KEYS = 2048
_SLICE_ENTRIES = 128
_RELEASE_BYTES = 1 << 20


def flush(files: FileSystem, job: FlushJob) -> Generator[int, None, JobResult]:
    """Runs a flush in slices and returns the result.

    Yields the bytes read or written by each slice. If closed early or failed, it removes its
    output. The durations in the result are 0: the caller measures them.

    Raises:
        CorruptionError: a segment is damaged before its end.
        OSError: the output could not be written.
    """
    contents = _Contents()
    for segment in job.segments:
        if segment.is_condensed:
            yield from contents.read_condensed(files, segment.name, segment.limit_offset or 0)
        else:
            yield from contents.read_segment(files, segment.name, segment.limit_offset)
    if contents.is_empty():
        return JobResult(bytes_read=contents.bytes_read)
    name = table_name(job.output_number)
    builder = TableBuilder(
        files.create(name), job.options, number=job.output_number, created_ms=job.now_ms
    )
    try:
        yield from contents.write(builder)
        metadata = yield from builder.finish_slices()
        files.sync_dir()
    except BaseException:
        builder.abandon()
        with suppress(OSError):  # recovery removes files that the manifest does not list
            files.unlink(name)
        raise
    return JobResult(
        tables=(metadata,),
        entries_read=contents.effects,
        entries_written=metadata.entries,
        bytes_read=contents.bytes_read,
        bytes_written=metadata.size,
    )


def flush_memtables(
    files: FileSystem, job: FlushJob, memtables: Sequence[Memtable]
) -> Generator[int, None, JobResult]:
    """Writes sealed memtables, oldest first, to the job's output table, in slices.

    Yields the bytes written so far and returns the result. If closed early or failed, it removes
    its output.

    Raises:
        OSError: the output could not be written.
    """
    if not any(any(memtable.layers(range(SYSTEM_SHARD))) for memtable in memtables):
        return JobResult()
    name = table_name(job.output_number)
    file = files.create(name)
    builder = TableBuilder(file, job.options, number=job.output_number, created_ms=job.now_ms)
    try:
        for number in range(SYSTEM_SHARD):
            shard: dict[bytes, bytes] = {}
            for memtable in memtables:
                for layer in memtable.layers([number]):
                    shard.update(layer)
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


class _Contents:
    """The last effect of each key in the segments."""

    def __init__(self) -> None:
        self.effects = 0
        self.bytes_read = 0
        self._shards: list[dict[bytes, bytes]] = [{} for _ in range(SHARDS)]

    def read_segment(
        self, files: FileSystem, name: str, limit_offset: int | None
    ) -> Generator[int]:
        data = files.map(name)
        reader = SegmentReader(data, name, limit_offset)
        shards = self._shards
        taken, released, position = 0, 0, reader.end_position
        for payload in reader.payloads():
            left, offset = decode_header(payload).count, HEADER_BYTES
            while left:
                count = min(left, _SLICE_EFFECTS - taken)
                offset = take_effects(payload, offset, count, shards)
                left -= count
                taken += count
                if taken >= _SLICE_EFFECTS:
                    read = reader.end_position - position
                    self.effects += taken
                    self.bytes_read += read
                    taken, position = 0, position + read
                    if position - released >= _RELEASE_BYTES:
                        release_pages(data, released, position)
                        released = position
                    yield read
            check_end(payload, offset)
        self.effects += taken
        self.bytes_read += reader.end_position - position
        if reader.damage is not None:
            raise CorruptionError(name, reader.end_position, reader.damage)
        if limit_offset is not None and reader.end_offset < limit_offset:
            detail = f"the segment ends at offset {reader.end_offset}, not at {limit_offset}"
            raise CorruptionError(name, reader.end_position, detail)

    def read_condensed(self, files: FileSystem, name: str, size: int) -> Generator[int]:
        for read, keys, records in read_pieces(files.map(name), name, size):
            self._shards[keys[0][0]].update(zip(keys, records, strict=True))
            self.effects += len(keys)
            self.bytes_read += read
            yield read

    def is_empty(self) -> bool:
        return not any(self._shards[:SYSTEM_SHARD])

    def write(self, builder: TableBuilder) -> Generator[int]:
        """Adds all records to a builder in key order and frees their memory on the way."""
        written = 0
        for number in range(SYSTEM_SHARD):
            if not self._shards[number]:
                continue
            shard, self._shards[number] = self._shards[number], {}
            for keys in self._parts(shard):
                builder.extend(keys, [shard[key] for key in keys])
                yield builder.bytes_written - written
                written = builder.bytes_written

    def _parts(self, shard: dict[bytes, bytes]) -> Generator[list[bytes]]:
        """Yields the keys of a shard in order, in parts of one slice.

        A large shard is first divided by the second key byte, because a single sort of many
        thousand keys would be too long for a slice.
        """
        if len(shard) <= _SORT_KEYS:
            keys = sorted(shard)
            for start in range(0, len(keys), _SLICE_ENTRIES):
                yield keys[start : start + _SLICE_ENTRIES]
            return
        by_second: dict[bytes, list[bytes]] = {}
        for taken, key in enumerate(shard, 1):
            by_second.setdefault(key[1:2], []).append(key)
            if taken % _SLICE_KEYS == 0:
                yield []
        keys = []
        for second in sorted(by_second):
            keys += sorted(by_second[second])
            if len(keys) >= _SLICE_ENTRIES:
                for start in range(0, len(keys), _SLICE_ENTRIES):
                    yield keys[start : start + _SLICE_ENTRIES]
                keys = []
        yield keys
