"""Compaction: merges tables into one sorted run and drops records that are no longer needed.

If several sources contain a key, the record of the newest source is kept. Sources are ordered by
age, so no versions are compared. Of the remaining records, these are dropped:

* records of deleted keyspaces;
* elements whose generation is lower than that of their key's metadata record in this job.
  Generations only grow, so no newer table can make them visible again. Elements of a higher
  generation are kept, since their metadata record may be in a newer table;
* tombstones that are old enough, if no deeper table can contain the key. The tombstone of a
  deleted collection carries its generation and is kept as long as any table outside the job may
  contain elements of the key. Without it, a new collection at this key would start at generation
  0, and after some deletions its generation could equal that of old elements.

Expired metadata records are kept and reported. The serving process then deletes the keys through
the log, so that key counts stay exact and all replicas agree.

The merge processes batches of some thousand entries. A batch of plain strings needs three calls
into C. Records are checked one by one only in batches that need it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from operator import itemgetter

from storage.compaction.job import CompactionJob, ExpiredKey, InputTable, JobResult
from storage.filenames import table_name
from storage.files import FileSystem
from storage.iterators import Chunk, merge_chunks
from storage.keys import KeyRange, after_prefix, metadata_length
from storage.records import HAS_EXPIRY, TOMBSTONE, expiry_of, generation_of, version_of
from storage.sstable.builder import TableBuilder
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table
from storage.sstable.run import SortedRun

_BATCH_ENTRIES = 2000
_BATCH_BYTES = 1 << 20
# Flags of records that are always kept: live strings and elements without expiry or generation,
# with or without a causal vector.
_PLAIN_FLAGS = bytes((0x00, 0x80))
_flags = itemgetter(0)
_keyspace = itemgetter(slice(2, 6))


class KeyRanges:
    """A set of key ranges. Ranges that overlap or touch are merged."""

    def __init__(self, ranges: Iterable[KeyRange]) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        for part in sorted(ranges, key=lambda part: part.start):
            if self._ends and part.start <= self._ends[-1]:
                self._ends[-1] = max(self._ends[-1], part.end)
            elif part.start < part.end:
                self._starts.append(part.start)
                self._ends.append(part.end)

    def covers(self, key: bytes) -> bool:
        index = bisect_right(self._starts, key) - 1
        return index >= 0 and key < self._ends[index]

    def overlaps(self, start: bytes, end: bytes) -> bool:
        """Returns whether one of the ranges overlaps `[start, end)`."""
        index = bisect_right(self._ends, start)
        return index < bisect_left(self._starts, end)


def compact(files: FileSystem, job: CompactionJob) -> Generator[int, None, JobResult]:
    """Runs a compaction in slices and returns the result.

    Yields the bytes written by each slice. If closed early or failed, it removes its outputs. The
    durations in the result are 0: the caller measures them.

    Raises:
        CorruptionError: an input is damaged.
        OSError: an output could not be written.
    """
    assert not job.is_move, "a move needs no merge"
    sources = _open_inputs(files, job.inputs)
    spans: list[tuple[bytes, bytes | None]] = [(part.start, part.end) for part in job.keys]
    records = _RecordFilter(job)
    outputs = _Outputs(files, job)
    entries_read = 0
    try:
        for start, end in spans or [(b"", None)]:
            chunks = merge_chunks([source.chunks(start, end, keep=False) for source in sources])
            for keys, values in _batches(chunks, min(_BATCH_BYTES, job.table_bytes // 8)):
                entries_read += len(keys)
                yield from outputs.write(*records.apply(keys, values))
            yield from outputs.finish()
        files.sync_dir()
    except BaseException:
        outputs.abandon()
        raise
    return JobResult(
        tables=tuple(outputs.finished),
        expired=tuple(records.expired),
        entries_read=entries_read,
        entries_written=sum(table.entries for table in outputs.finished),
        bytes_read=job.input_bytes,
        bytes_written=sum(table.size for table in outputs.finished),
    )


def _open_inputs(files: FileSystem, inputs: Sequence[InputTable]) -> list[Table | SortedRun]:
    """Returns the sources, newest first."""
    sources: list[Table | SortedRun] = []
    runs: dict[int, list[Table]] = {}
    for source in inputs:
        table = Table(files, table_name(source.table.number), source.table, None)
        if source.level == 0:
            sources.append(table)
        else:
            runs.setdefault(source.level, []).append(table)
    for level in sorted(runs):
        tables_of_level = sorted(runs[level], key=lambda table: table.metadata.smallest)
        sources.append(SortedRun(tables_of_level))
    return sources


def _batches(chunks: Iterable[Chunk], bytes_max: int) -> Iterator[tuple[list[bytes], list[bytes]]]:
    """Combines chunks into batches that are large enough for efficient processing."""
    keys: list[bytes] = []
    records: list[bytes] = []
    size = 0
    for more_keys, more_records in chunks:
        keys += more_keys
        records += more_records
        size += sum(map(len, more_keys)) + sum(map(len, more_records))
        if len(keys) >= _BATCH_ENTRIES or size >= bytes_max:
            yield keys, records
            keys, records, size = [], [], 0
    if keys:
        yield keys, records


class _RecordFilter:
    """Selects the merged records to keep. It must see every key once, in order."""

    def __init__(self, job: CompactionJob) -> None:
        self.expired: list[ExpiredKey] = []
        self._job = job
        self._deeper = KeyRanges(job.deeper)
        self._others = KeyRanges(job.others)
        self._live: frozenset[bytes] | None = None
        if job.live_keyspaces is not None:
            self._live = frozenset(number.to_bytes(4, "big") for number in job.live_keyspaces)
        # The last metadata record with a generation. The elements after it are compared with it.
        self._owner = b""
        self._owner_generation = b""

    def apply(self, keys: list[bytes], records: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Returns the records of a batch that are kept."""
        if self._is_plain(keys, records):
            return keys, records
        kept = [entry for entry in zip(keys, records, strict=True) if self._stays(*entry)]
        return [key for key, _ in kept], [record for _, record in kept]

    def _is_plain(self, keys: list[bytes], records: list[bytes]) -> bool:
        if self._owner and keys[0].startswith(self._owner):
            return False
        if bytes(map(_flags, records)).translate(None, _PLAIN_FLAGS):
            return False
        return self._live is None or self._live.issuperset(map(_keyspace, keys))

    def _stays(self, key: bytes, record: bytes) -> bool:
        if self._live is not None and key[2:6] not in self._live:
            return False
        if metadata_length(key) < len(key):
            if self._is_outdated(key):
                return False
            return not record[0] & TOMBSTONE or self._keeps_tombstone(key, record, 0)
        generation = generation_of(record)
        self._owner = key if generation else b""
        self._owner_generation = generation.to_bytes(8, "big")
        if record[0] & TOMBSTONE:
            return self._keeps_tombstone(key, record, generation)
        if record[0] & HAS_EXPIRY:
            self._note_expiry(key, record)
        return True

    def _is_outdated(self, element: bytes) -> bool:
        """Returns whether the generation of an element is lower than that of its key."""
        owner = self._owner
        if not owner or not element.startswith(owner):
            return False
        return element[len(owner) : len(owner) + 8] < self._owner_generation

    def _keeps_tombstone(self, key: bytes, record: bytes, generation: int) -> bool:
        if version_of(record) > self._job.tombstone_version_max or self._deeper.covers(key):
            return True
        return generation > 0 and self._others.overlaps(key, after_prefix(key))

    def _note_expiry(self, key: bytes, record: bytes) -> None:
        expiry_ms = expiry_of(record)
        if expiry_ms is None or expiry_ms > self._job.now_ms:
            return
        if len(self.expired) < self._job.expired_max:
            self.expired.append(ExpiredKey(key, version_of(record)))


class _Outputs:
    """Writes tables of about `table_bytes`."""

    def __init__(self, files: FileSystem, job: CompactionJob) -> None:
        self._files = files
        self._job = job
        self._created = 0
        self._builder: TableBuilder | None = None
        self.finished: list[TableMetadata] = []

    def write(self, keys: list[bytes], records: list[bytes]) -> Generator[int, None, None]:
        if not keys:
            yield 0
            return
        builder = self._builder
        if builder is not None and self._is_full(builder):
            yield from self.finish()
            builder = None
        if builder is None:
            builder = self._start_table()
        before = builder.bytes_written
        builder.extend(keys, records)
        yield builder.bytes_written - before

    def finish(self) -> Generator[int, None, None]:
        """Finishes the table that is being written, if there is one."""
        if self._builder is not None:
            self.finished.append((yield from self._builder.finish_slices()))
            self._builder = None

    def abandon(self) -> None:
        """Closes and removes all outputs."""
        if self._builder is not None:
            self._builder.abandon()
        for index in range(self._created):
            with suppress(OSError):  # recovery removes files that the manifest does not list
                self._files.unlink(table_name(self._job.first_output_number + index))

    def _is_full(self, builder: TableBuilder) -> bool:
        # Each key range that follows needs one more.
        is_last = self._created >= self._job.outputs_max - len(self._job.keys)
        return not is_last and builder.bytes_written >= self._job.table_bytes

    def _start_table(self) -> TableBuilder:
        job = self._job
        number = job.first_output_number + self._created
        file = self._files.create(table_name(number))
        self._created += 1
        self._builder = TableBuilder(file, job.options, number=number, created_ms=job.now_ms)
        return self._builder
