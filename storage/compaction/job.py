"""Jobs for workers, and their results.

A worker reads immutable files and writes new ones. It does not use the manifest, so a job contains
all that it needs: names, numbers, options and the key ranges of other tables. The result is the
metadata of the written tables. From it, the serving process makes the manifest edit
(`CompactionJob.edit`).

Jobs and results are sent as MessagePack. Only processes of one build exchange them; the worker's
greeting identifies its build (frames.py).
"""

from collections.abc import Collection

import msgspec
from attrs import evolve, frozen

from storage.errors import CorruptionError
from storage.filenames import segment_name, table_name, temporary_name
from storage.group_state import LiveKeyspaces
from storage.keys import KeyRange
from storage.manifest.edit import AddedTable, CompactionPointer, RemovedTable, VersionEdit
from storage.options import TableOptions
from storage.sstable.metadata import TableMetadata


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
        directory_id: see `OsFileSystem`.
    """

    directory: str
    segments: tuple[SegmentInput, ...]
    output_number: int
    options: TableOptions
    now_ms: int = 0
    directory_id: str = ""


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
        table_bytes: size at which an output is finished and the next one is started.
        is_move: the inputs only change their level. No worker is needed.
        pointer: new compaction pointer of the inputs' first level; None leaves it unchanged.
        live_keyspaces: records of other keyspaces are dropped; None drops none.
        deeper: tables in levels below the output. Tombstones for their keys are kept.
        lookups: all tables that may have the metadata record or draft marker for an element of the
            inputs, newest first. Empty if all of them are inputs.
        expired_max: maximum number of expired keys to report.
        first_output_number: file number of the first output.
        outputs_max: maximum number of outputs. The last one may grow beyond `table_bytes`.
        now_ms: wall clock, ms since 1970. Keys that have expired by then are reported.
        keys: only these key ranges are written, and no output spans two of them. They are sorted
            and disjoint. Empty for all keys.
        is_digest: the records are hashed instead of written.
        is_snapshot: the outputs are sent to another node. The job has the limits of snapshots.
        directory_id: see `OsFileSystem`.
    """

    directory: str
    inputs: tuple[InputTable, ...]
    output_level: int
    options: TableOptions
    table_bytes: int
    is_move: bool = False
    pointer: bytes | None = None
    live_keyspaces: LiveKeyspaces | None = None
    deeper: tuple[TableMetadata, ...] = ()
    lookups: tuple[TableMetadata, ...] = ()
    expired_max: int = 1000
    first_output_number: int = 0
    outputs_max: int = 1
    now_ms: int = 0
    keys: tuple[KeyRange, ...] = ()
    is_digest: bool = False
    is_snapshot: bool = False
    directory_id: str = ""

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
    """A key whose metadata record has expired.

    The server deletes the key unless it has been written since this version.
    """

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
        digest: (slot, hash) of each slot that has records, if the job has `is_digest` set.
        checksums: the `TableBuilder.checksums` of each table, if the job has `is_snapshot` set.
    """

    tables: tuple[TableMetadata, ...] = ()
    expired: tuple[ExpiredKey, ...] = ()
    entries_read: int = 0
    entries_written: int = 0
    bytes_read: int = 0
    bytes_written: int = 0
    duration_s: float = 0.0
    cpu_s: float = 0.0
    digest: tuple[tuple[int, bytes], ...] = ()
    checksums: tuple[tuple[int, ...], ...] = ()


def encode_job(job: Job) -> bytes:
    return msgspec.msgpack.encode((isinstance(job, FlushJob), job))


def decode_job(data: bytes) -> Job:
    """Raises `CorruptionError` if the bytes are malformed."""
    is_flush, job = _decode(data, tuple[bool, msgspec.Raw])
    return _decode(job, FlushJob) if is_flush else _decode(job, CompactionJob)


def encode_result(result: JobResult) -> bytes:
    return msgspec.msgpack.encode(result)


def decode_result(data: bytes) -> JobResult:
    """Raises `CorruptionError` if the bytes are malformed."""
    return _decode(data, JobResult)


def _decode[T](data: bytes | msgspec.Raw, kind: type[T]) -> T:
    try:
        return msgspec.msgpack.decode(data, type=kind)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        raise CorruptionError("", None, f"malformed job or result: {error}") from error
