"""Jobs for workers, and their results.

A worker reads immutable files and writes new ones. It does not use the manifest, so a job contains
all that it needs: names, numbers, options and the key ranges of other tables. The result is the
metadata of the written tables. From it, the serving process makes the manifest edit
(`CompactionJob.edit`).

    job     := kind u8 (1 flush, 2 compaction) | fields, in the order of the classes
    result  := fields, in the order of the class

Only processes of one build exchange these bytes. Their version is in the worker's greeting
(frames.py).
"""

from __future__ import annotations

import struct
from collections.abc import Collection

from attrs import evolve, frozen

from storage.codec import U64_MAX, decode_blob, decode_varint, encode_blob, encode_varint
from storage.errors import CorruptionError
from storage.filenames import segment_name, table_name, temporary_name
from storage.keys import KeyRange
from storage.manifest.edit import AddedTable, CompactionPointer, RemovedTable, VersionEdit
from storage.options import TableOptions
from storage.sstable.metadata import TableMetadata, decode_metadata, encode_metadata

_FLUSH = 1
_COMPACTION = 2
_DOUBLE = struct.Struct(">d")


@frozen
class SegmentInput:
    """One sealed WAL segment.

    Attributes:
        number: segment number.
        limit_offset: log offset at which to stop; None reads to the end of the segment.
        is_condensed: read the condensed copy instead (condensed.py). `limit_offset` is its size
            then.
    """

    number: int
    limit_offset: int | None = None
    is_condensed: bool = False

    @property
    def name(self) -> str:
        name = segment_name(self.number)
        return temporary_name(name) if self.is_condensed else name


@frozen
class FlushJob:
    """Converts sealed WAL segments into one level-0 table.

    Attributes:
        directory: the data directory.
        segments: consecutive segments of the log, oldest first.
        output_number: file number of the table.
        options: format options of the table.
        now_ms: wall clock, ms since 1970.
    """

    directory: str
    segments: tuple[SegmentInput, ...]
    output_number: int
    options: TableOptions
    now_ms: int = 0


@frozen
class InputTable:
    """An input of a compaction, which is removed from this level afterwards."""

    level: int
    table: TableMetadata


@frozen
class CompactionJob:
    """Merges tables into one sorted run of a level.

    Attributes:
        directory: the data directory.
        inputs: newest first: level-0 tables in the order of their level, then level by level.
        output_level: level of the outputs.
        options: format options of the outputs.
        table_bytes: size from which on an output is finished and the next one is started.
        is_move: the inputs only change their level. No worker is needed.
        pointer: new compaction pointer of the inputs' first level; None leaves it unchanged.
        live_keyspaces: records of other keyspaces are dropped; None drops none.
        deeper: key ranges of tables in levels below the output. Tombstones in these ranges are
            kept.
        lookups: all tables that may have the metadata record or draft marker for an element of the
            inputs, newest first. Empty if all of them are inputs.
        tombstone_version_max: tombstones newer than this are kept (grace period for repair).
        expired_max: maximum number of expired keys to report.
        first_output_number: file number of the first output.
        outputs_max: maximum number of outputs. The last one may grow beyond `table_bytes`.
        now_ms: wall clock, ms since 1970. Keys that have expired by then are reported.
        keys: only these key ranges are written, and no output spans two of them. They are sorted
            and disjoint. Empty for all keys.
    """

    directory: str
    inputs: tuple[InputTable, ...]
    output_level: int
    options: TableOptions
    table_bytes: int
    is_move: bool = False
    pointer: bytes | None = None
    live_keyspaces: frozenset[int] | None = None
    deeper: tuple[KeyRange, ...] = ()
    lookups: tuple[TableMetadata, ...] = ()
    tombstone_version_max: int = U64_MAX
    expired_max: int = 1000
    first_output_number: int = 0
    outputs_max: int = 1
    now_ms: int = 0
    keys: tuple[KeyRange, ...] = ()

    def started(self, first_output_number: int, now_ms: int) -> CompactionJob:
        """Returns the job with the values that are known when it starts.

        The caller must have reserved `outputs_max` file numbers from `first_output_number` on.
        """
        return evolve(self, first_output_number=first_output_number, now_ms=now_ms)

    @property
    def first_level(self) -> int:
        """The lowest input level."""
        return min(source.level for source in self.inputs)

    @property
    def input_bytes(self) -> int:
        return sum(source.table.size for source in self.inputs)

    @property
    def numbers(self) -> frozenset[int]:
        """File numbers of the inputs. No other job may use these tables at the same time."""
        return frozenset(source.table.number for source in self.inputs)

    @property
    def names(self) -> frozenset[str]:
        return frozenset(map(table_name, self.numbers))

    def edit(self, result: JobResult | None = None) -> VersionEdit:
        """Returns the edit that installs the result. A move has no result."""
        if self.is_move:
            tables: Collection[TableMetadata] = [source.table for source in self.inputs]
        else:
            assert result is not None, "only a move needs no result"
            tables = result.tables
        pointers: tuple[CompactionPointer, ...] = ()
        if self.pointer is not None:
            pointers = (CompactionPointer(self.first_level, self.pointer),)
        return VersionEdit(
            added=tuple(AddedTable(self.output_level, table) for table in tables),
            removed=tuple(
                RemovedTable(source.level, source.table.number) for source in self.inputs
            ),
            pointers=pointers,
        )


Job = FlushJob | CompactionJob


@frozen
class ExpiredKey:
    """A key whose metadata record has expired. It is deleted if it still has this version."""

    key: bytes
    version: int


@frozen
class JobResult:
    """The outcome of a job.

    Attributes:
        tables: new tables in key order. They and their directory entries are durable.
        expired: expired metadata records, up to the job's limit. They are also in the outputs.
        entries_read: records read; for a flush, effects.
        entries_written: records written.
        bytes_read: size of the inputs.
        bytes_written: size of the outputs.
        duration_s: elapsed time, including throttling.
        cpu_s: CPU time.
    """

    tables: tuple[TableMetadata, ...] = ()
    expired: tuple[ExpiredKey, ...] = ()
    entries_read: int = 0
    entries_written: int = 0
    bytes_read: int = 0
    bytes_written: int = 0
    duration_s: float = 0.0
    cpu_s: float = 0.0


def encode_job(job: Job) -> bytes:
    out = _Writer()
    if isinstance(job, FlushJob):
        out.number(_FLUSH)
        out.blob(job.directory.encode())
        out.number(len(job.segments))
        for segment in job.segments:
            out.number(segment.number)
            out.optional_number(segment.limit_offset)
            out.number(segment.is_condensed)
        out.number(job.output_number)
        out.options(job.options)
        out.number(job.now_ms)
        return out.data()
    out.number(_COMPACTION)
    out.blob(job.directory.encode())
    out.number(len(job.inputs))
    for source in job.inputs:
        out.number(source.level)
        out.blob(encode_metadata(source.table))
    out.number(job.output_level)
    out.options(job.options)
    out.number(job.table_bytes)
    out.number(job.is_move)
    out.optional_blob(job.pointer)
    out.number(job.live_keyspaces is not None)
    out.numbers(sorted(job.live_keyspaces or ()))
    out.key_ranges(job.deeper)
    out.number(len(job.lookups))
    for table in job.lookups:
        out.blob(encode_metadata(table))
    out.numbers((job.tombstone_version_max, job.expired_max))
    out.numbers((job.first_output_number, job.outputs_max, job.now_ms))
    out.key_ranges(job.keys)
    return out.data()


def decode_job(data: bytes) -> Job:
    """Decodes a job.

    Raises:
        CorruptionError: the bytes are malformed.
    """
    read = _Reader(data)
    kind = read.number()
    if kind not in (_FLUSH, _COMPACTION):
        raise CorruptionError("", 0, f"unknown kind of job: {kind}")
    job = _decode_flush(read) if kind == _FLUSH else _decode_compaction(read)
    read.end()
    return job


def _decode_flush(read: _Reader) -> FlushJob:
    return FlushJob(
        directory=read.blob().decode(),
        segments=tuple(
            SegmentInput(read.number(), read.optional_number(), bool(read.number()))
            for _ in range(read.number())
        ),
        output_number=read.number(),
        options=read.options(),
        now_ms=read.number(),
    )


def _decode_compaction(read: _Reader) -> CompactionJob:
    directory = read.blob().decode()
    inputs = tuple(
        InputTable(read.number(), decode_metadata(read.blob())) for _ in range(read.number())
    )
    output_level, options, table_bytes = read.number(), read.options(), read.number()
    is_move, pointer = bool(read.number()), read.optional_blob()
    has_keyspaces, keyspaces = bool(read.number()), frozenset(read.numbers())
    deeper = read.key_ranges()
    lookups = tuple(decode_metadata(read.blob()) for _ in range(read.number()))
    tombstone_version_max, expired_max = read.numbers()
    first_output_number, outputs_max, now_ms = read.numbers()
    return CompactionJob(
        directory=directory,
        inputs=inputs,
        output_level=output_level,
        options=options,
        table_bytes=table_bytes,
        is_move=is_move,
        pointer=pointer,
        live_keyspaces=keyspaces if has_keyspaces else None,
        deeper=deeper,
        lookups=lookups,
        tombstone_version_max=tombstone_version_max,
        expired_max=expired_max,
        first_output_number=first_output_number,
        outputs_max=outputs_max,
        now_ms=now_ms,
        keys=read.key_ranges(),
    )


def encode_result(result: JobResult) -> bytes:
    out = _Writer()
    out.number(len(result.tables))
    for table in result.tables:
        out.blob(encode_metadata(table))
    out.number(len(result.expired))
    for expired in result.expired:
        out.blob(expired.key)
        out.number(expired.version)
    counts = result.entries_read, result.entries_written, result.bytes_read, result.bytes_written
    out.numbers(counts)
    out.blob(_DOUBLE.pack(result.duration_s) + _DOUBLE.pack(result.cpu_s))
    return out.data()


def decode_result(data: bytes) -> JobResult:
    """Decodes a result.

    Raises:
        CorruptionError: the bytes are malformed.
    """
    read = _Reader(data)
    tables = tuple(decode_metadata(read.blob()) for _ in range(read.number()))
    expired = tuple(ExpiredKey(read.blob(), read.number()) for _ in range(read.number()))
    entries_read, entries_written, bytes_read, bytes_written = read.numbers()
    times = read.blob()
    read.end()
    return JobResult(
        tables=tables,
        expired=expired,
        entries_read=entries_read,
        entries_written=entries_written,
        bytes_read=bytes_read,
        bytes_written=bytes_written,
        duration_s=_DOUBLE.unpack_from(times)[0],
        cpu_s=_DOUBLE.unpack_from(times, 8)[0],
    )


class _Writer:
    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def number(self, value: int) -> None:
        self._parts.append(encode_varint(value))

    def blob(self, value: bytes) -> None:
        self._parts.append(encode_blob(value))

    def optional_number(self, value: int | None) -> None:
        self.number(value is not None)
        self.number(value or 0)

    def optional_blob(self, value: bytes | None) -> None:
        self.number(value is not None)
        self.blob(value or b"")

    def numbers(self, values: Collection[int]) -> None:
        self.number(len(values))
        self._parts.extend(map(encode_varint, values))

    def key_ranges(self, ranges: Collection[KeyRange]) -> None:
        self.number(len(ranges))
        for part in ranges:
            self.blob(part.start)
            self.blob(part.end)

    def options(self, options: TableOptions) -> None:
        self.number(options.block_bytes)
        self.number(options.bloom_bits_per_key)
        self.number(options.compression_level)

    def data(self) -> bytes:
        return b"".join(self._parts)


class _Reader:
    """Reads fields in the order in which `_Writer` wrote them."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    def number(self) -> int:
        value, self._offset = decode_varint(self._data, self._offset)
        return value

    def blob(self) -> bytes:
        value, self._offset = decode_blob(self._data, self._offset)
        return value

    def optional_number(self) -> int | None:
        present, value = self.number(), self.number()
        return value if present else None

    def optional_blob(self) -> bytes | None:
        present, value = self.number(), self.blob()
        return value if present else None

    def numbers(self) -> list[int]:
        return [self.number() for _ in range(self.number())]

    def key_ranges(self) -> tuple[KeyRange, ...]:
        return tuple(KeyRange(self.blob(), self.blob()) for _ in range(self.number()))

    def options(self) -> TableOptions:
        return TableOptions(self.number(), self.number(), self.number())

    def end(self) -> None:
        if self._offset != len(self._data):
            raise CorruptionError("", self._offset, "unexpected bytes after a job or result")
