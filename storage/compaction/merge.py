"""Compaction: merges tables into one sorted run and drops records that are no longer needed.

If several sources contain a key, the record of the newest source is kept. Sources are ordered by
age, so no versions are compared. Of the remaining records, these are dropped:

* records of deleted keyspaces;
* elements of a generation that is not in use (`_Generations`);
* tombstones, if no deeper table can contain the key (`_DeeperTables`).

Expired metadata records are kept and reported. The serving process then deletes the keys through
the log, so that key counts stay exact and all replicas agree. Expired draft markers
(`keys.DRAFT_MARKER`) are handled in the same way.

The merge processes batches of a few hundred entries. A batch of plain strings needs three calls
into C. Records are checked one by one only in batches that need it.
"""

import hashlib
import struct
from bisect import bisect_left
from collections import Counter
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import suppress
from operator import itemgetter

from storage.compaction.job import CompactionJob, ExpiredKey, InputTable, JobResult
from storage.errors import CorruptionError
from storage.filenames import table_name
from storage.files import FileSystem
from storage.group_state import is_live
from storage.iterators import Chunk, merge_chunks
from storage.keys import DRAFT_MARKER, owner_of, slot_range
from storage.records import (
    HAS_EXPIRY,
    TOMBSTONE,
    TYPE_MASK,
    RecordType,
    expiry_of,
    generation_of,
    version_of,
)
from storage.sstable.builder import TableBuilder
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table
from storage.sstable.run import SortedRun

# A batch takes about 0.5 ms. Clients of a server on the same core may wait that long.
_BATCH_ENTRIES = 256
_BATCH_BYTES = 1 << 16
# Flags of records that are always kept: live strings without expiry,
# with or without a causal vector.
_PLAIN_FLAGS = bytes((0x00, 0x80))
# Loading a Bloom filter costs about as much as copying this many tombstones.
_TOMBSTONES_PER_FILTER = 1000
_ELEMENT = int(RecordType.ELEMENT)
_flags = itemgetter(0)
_keyspace = itemgetter(slice(2, 6))


def compact(files: FileSystem, job: CompactionJob) -> Generator[int, None, JobResult]:
    """Runs a compaction in slices and returns the result.

    Yields the bytes written by each slice. If closed early or failed, it removes its outputs. The
    durations in the result are 0: the caller measures them.

    Raises:
        CorruptionError: an input is damaged.
        OSError: an output could not be written.
    """
    assert not job.is_move, "a move needs no merge"
    sources = yield from _open_inputs(files, job.inputs)
    spans: list[tuple[bytes, bytes | None]] = [(part.start, part.end) for part in job.keys]
    records = _RecordFilter(files, job)
    outputs = _Outputs(files, job)
    digest = _Digest()
    write = digest.write if job.is_digest else outputs.write
    entries_read, batch_bytes = 0, min(_BATCH_BYTES, job.table_bytes // 8)
    try:
        for start, end in spans or [(b"", None)]:
            # Each step of a merge looks at all sources, so single blocks would be slow.
            blocks = [source.chunks(start, end, keep=False) for source in sources]
            chunks = merge_chunks([_batches(chunks, batch_bytes // 2) for chunks in blocks])
            for keys, values in _batches(chunks, batch_bytes):
                entries_read += len(keys)
                yield from write(*records.apply(keys, values))
            yield from outputs.finish()
        files.sync_dir()
    except BaseException:
        outputs.abandon()
        raise
    return JobResult(
        tables=tuple(outputs.finished),
        expired=tuple(records.expired),
        digest=digest.result(),
        checksums=tuple(outputs.checksums) if job.is_snapshot else (),
        entries_read=entries_read,
        entries_written=sum(table.entries for table in outputs.finished),
        bytes_read=job.input_bytes,
        bytes_written=sum(table.size for table in outputs.finished),
    )


def _open_inputs(
    files: FileSystem, inputs: Sequence[InputTable]
) -> Generator[int, None, list[Table | SortedRun]]:
    """Returns the sources, newest first."""
    sources: list[Table | SortedRun] = []
    runs: dict[int, list[Table]] = {}
    for source in inputs:
        table = Table(files, table_name(source.table.number), source.table, None)
        yield 0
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


class _Generations:
    """Finds out whether a generation of a collection is in use.

    A generation is in use if the key's newest metadata record names it, or if it has a draft
    marker. The tables alone can decide this, without the log:

    * That record or marker is written in the same batch as the first element.
    * The tables contain a durable prefix of all batches.
    * An unused generation is never used again.
    """

    def __init__(self, files: FileSystem, job: CompactionJob) -> None:
        self._files = files
        self._tables = job.lookups or [source.table for source in job.inputs]
        self._opened: dict[int, Table] = {}
        # The generation that was looked up last.
        self._prefix = b""
        self._is_used = True

    def is_used(self, element: bytes) -> bool:
        if not (self._prefix and element.startswith(self._prefix)):
            owner = owner_of(element)
            if not owner:
                return True
            self._prefix = element[: len(owner) + 8]
            try:
                self._is_used = self._look_up(owner)
            except CorruptionError:
                self._is_used = True  # the damaged record may refer to this generation
        return self._is_used

    def _look_up(self, owner: bytes) -> bool:
        metadata = self._live_record(owner)
        if metadata and generation_of(metadata) == int.from_bytes(self._prefix[len(owner) :]):
            return True
        return self._live_record(self._prefix + DRAFT_MARKER) is not None

    def _live_record(self, key: bytes) -> bytes | None:
        for table in self._tables:
            if table.smallest <= key <= table.largest:
                number = table.number
                if number not in self._opened:
                    self._opened[number] = Table(self._files, table_name(number), table, None)
                record = self._opened[number].get(key)
                if record is not None:
                    return None if record[0] & TOMBSTONE else record
        return None


class _DeeperTables:
    """Finds out whether a table below the output may have a key. The keys must ascend.

    A queue deletes most of its elements before they reach those tables, but within their key
    ranges. So the Bloom filter of a table is asked once enough tombstones have been in its range.
    """

    def __init__(self, files: FileSystem, tables: Iterable[TableMetadata]) -> None:
        self._files = files
        self._ahead = sorted(tables, key=lambda table: table.smallest, reverse=True)
        self._reached: list[TableMetadata] = []
        self._last_key = b""
        # Both by table number.
        self._tombstones = Counter[int]()
        self._opened: dict[int, Table] = {}

    def may_contain(self, key: bytes) -> bool:
        assert key >= self._last_key, "the tables of this key may have been passed"
        self._last_key = key
        while self._ahead and self._ahead[-1].smallest <= key:
            self._reached.append(self._ahead.pop())
        for table in self._reached[:]:
            if table.largest < key:
                self._reached.remove(table)
                self._opened.pop(table.number, None)
            elif self._may_be_in(table, key):
                return True
        return False

    def _may_be_in(self, table: TableMetadata, key: bytes) -> bool:
        number = table.number
        if number in self._opened:
            return self._opened[number].may_contain(key)
        self._tombstones[number] += 1
        if self._tombstones[number] == _TOMBSTONES_PER_FILTER:
            with suppress(CorruptionError):  # a damaged table may have any key in its range
                self._opened[number] = Table(self._files, table_name(number), table, None)
        return True


class _RecordFilter:
    """Selects the merged records to keep."""

    def __init__(self, files: FileSystem, job: CompactionJob) -> None:
        self.expired: list[ExpiredKey] = []
        self._job = job
        self._deeper = _DeeperTables(files, job.deeper)
        self._generations = _Generations(files, job)

    def apply(self, keys: list[bytes], records: list[bytes]) -> tuple[list[bytes], list[bytes]]:
        """Returns the records of a batch that are kept."""
        dead = self._find_dead(keys)
        if not (dead or bytes(map(_flags, records)).translate(None, _PLAIN_FLAGS)):
            return keys, records
        entries = zip(keys, records, strict=True)
        kept = [entry for entry in entries if entry[0][2:6] not in dead and self._stays(*entry)]
        return [key for key, _ in kept], [record for _, record in kept]

    def _find_dead(self, keys: list[bytes]) -> set[bytes]:
        """Returns the keyspace ids among these keys that are deleted in all their slots."""
        live = self._job.live_keyspaces
        if live is None:
            return set()
        found = set(map(_keyspace, keys))
        return {one for one in found if not is_live(live, int.from_bytes(one), keys[0], keys[-1])}

    def _stays(self, key: bytes, record: bytes) -> bool:
        flags = record[0]
        if flags & TOMBSTONE:
            return self._deeper.may_contain(key)
        if flags & TYPE_MASK == _ELEMENT and not self._generations.is_used(key):
            return False
        if flags & HAS_EXPIRY:
            self._note_expiry(key, record)
        return True

    def _note_expiry(self, key: bytes, record: bytes) -> None:
        expiry_ms = expiry_of(record)
        if expiry_ms is None or expiry_ms > self._job.now_ms:
            return
        if len(self.expired) < self._job.expired_max:
            self.expired.append(ExpiredKey(key, version_of(record)))


class _Digest:
    """Hashes the records of each slot. The result does not depend on where the batches end."""

    def __init__(self) -> None:
        self._slots: dict[int, list[hashlib._Hash]] = {}

    def write(self, keys: list[bytes], records: list[bytes]) -> Generator[int]:
        start = 0
        while start < len(keys):
            slot = int.from_bytes(keys[start][:2])
            end = bisect_left(keys, slot_range(slot)[1], start)
            columns = []
            for items in (keys[start:end], records[start:end]):
                columns += [b"".join(items), struct.pack(f">{len(items)}I", *map(len, items))]
            hashes = self._slots.setdefault(slot, [hashlib.sha256() for _ in columns])
            for running, column in zip(hashes, columns, strict=True):
                running.update(column)
            start = end
        yield 0

    def result(self) -> tuple[tuple[int, bytes], ...]:
        return tuple(
            (slot, hashlib.sha256(b"".join([one.digest() for one in hashes])).digest()[:16])
            for slot, hashes in self._slots.items()
        )


class _Outputs:
    """Writes tables of about `table_bytes`."""

    def __init__(self, files: FileSystem, job: CompactionJob) -> None:
        self._files = files
        self._job = job
        self._created = 0
        self._builder: TableBuilder | None = None
        self.finished: list[TableMetadata] = []
        self.checksums: list[tuple[int, ...]] = []

    def write(self, keys: list[bytes], records: list[bytes]) -> Generator[int]:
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

    def finish(self) -> Generator[int]:
        """Finishes the table that is being written, if there is one."""
        if self._builder is not None:
            self.finished.append((yield from self._builder.finish_slices()))
            self.checksums.append(tuple(self._builder.checksums))
            self._builder = None

    def abandon(self) -> None:
        """Closes and removes all outputs."""
        if self._builder is not None:
            self._builder.abandon()
        for index in range(self._created):
            with suppress(OSError):  # recovery removes files that the manifest does not list
                self._files.unlink(table_name(self._job.first_output_number + index))

    def _is_full(self, builder: TableBuilder) -> bool:
        # Each key range that follows needs one more output table.
        is_last = self._created >= self._job.outputs_max - len(self._job.keys)
        return not is_last and builder.size_bytes >= self._job.table_bytes

    def _start_table(self) -> TableBuilder:
        job = self._job
        number = job.first_output_number + self._created
        file = self._files.create(table_name(number))
        self._created += 1
        self._builder = TableBuilder(file, job.options, number=number, created_ms=job.now_ms)
        return self._builder
