"""Flush against the memtable: the same records in the table as in memory."""

import errno
from contextlib import suppress
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.compaction.flush import flush, flush_memtables
from storage.compaction.job import FlushJob, JobResult, SegmentInput
from storage.errors import CorruptionError
from storage.filenames import segment_name, table_name
from storage.memtable import Memtable
from storage.options import TableOptions
from storage.records import WriteBatch, encode_string
from storage.sstable.reader import Table
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import fail_at
from tests.harness.segments import write_segment
from tests.harness.tables import MemoryFiles

OPTIONS = TableOptions(block_bytes=64)

JOB = FlushJob("simulated", (), 5, TableOptions())


def finish(slices):
    """Run slices to the end and return the result."""
    while True:
        try:
            next(slices)
        except StopIteration as end:
            return end.value


# Versions ascend with the log, as they do in what is committed.
steps = st.lists(
    st.tuples(
        st.sampled_from([b"a", b"b", b"bb", b"c", b"\xff"]),
        st.integers(1, 3),
    ),
    max_size=40,
)


def batches_of(given_steps):
    """Batches of one to three puts with ascending versions."""
    batches, batch, left = [], WriteBatch(), 1
    for version, (key, size) in enumerate(given_steps, 1):
        batch.put(key, encode_string(version, b"v%d" % version))
        left -= 1
        if left <= 0:
            batches.append(batch)
            batch, left = WriteBatch(), size
    return [*batches, batch] if batch else batches


@given(steps, st.integers(0, 40))
def test_table_equals_memtable(given_steps, cut):
    """One or two segments flushed give what a memtable holds after the same batches."""
    files, memtable = MemoryFiles(), Memtable()
    batches = batches_of(given_steps)
    for batch in batches:
        memtable.apply(batch.entries)
    ends = [write_segment(files, 1, batches[:cut]), write_segment(files, 2, batches[cut:])]
    segments = tuple(SegmentInput(number, end) for number, end in zip((1, 2), ends, strict=True))
    result = finish(flush(files, FlushJob("", segments, 9, OPTIONS, 123)))
    data = list(memtable.scan(b"", b"\xff"))  # without system records
    if not data:
        assert result.tables == ()
        assert not files.exists(table_name(9))
        return
    (metadata,) = result.tables
    table = Table(files, table_name(9), metadata, None)
    assert data == list(table.scan())
    assert (metadata.number, metadata.created_ms) == (9, 123)
    assert result.entries_read == len(given_steps)
    assert result.entries_written == table.verify()


def put(key, version):
    """A batch of one record."""
    batch = WriteBatch()
    batch.put(key, encode_string(version, b"x" * 50))
    return batch


def test_limit_is_respected():
    """Records beyond the limit offset, superseded by a later segment, are not flushed."""
    files = MemoryFiles()
    limit = write_segment(files, 1, [put(b"a", 1)])
    write_segment(files, 1, [put(b"a", 1), put(b"b", 2)])
    result = finish(flush(files, FlushJob("", (SegmentInput(1, limit),), 2, OPTIONS)))
    assert result.tables[0].entries == 1


def test_damage_is_not_flushed():
    """A sealed segment that ends early or is damaged gives no table, but an error."""
    files = MemoryFiles()
    limit = write_segment(files, 1, [put(b"a", 1), put(b"b", 2)])
    job = FlushJob("", (SegmentInput(1, limit + 4),), 2, OPTIONS)
    with pytest.raises(CorruptionError, match="ends"):
        finish(flush(files, job))
    files.contents[segment_name(1)][-5] ^= 1
    with pytest.raises(CorruptionError):
        finish(flush(files, FlushJob("", (SegmentInput(1, limit),), 2, OPTIONS)))
    assert [segment_name(1)] == files.names()


def test_a_wrong_read_is_not_flushed(monkeypatch):
    """The kernel may read a page of a map again at any access."""

    class Unstable(bytes):
        reads = 0

        def __getitem__(self, part):
            self.reads += 1
            data = super().__getitem__(part)
            return data.replace(b"xx", b"xy") if self.reads == wrong else data

    for wrong in range(1, 8):
        files = MemoryFiles()
        job = FlushJob("", (SegmentInput(1, write_segment(files, 1, [put(b"a", 1)])),), 2, OPTIONS)
        segment = Unstable(files.read(segment_name(1)))
        with suppress(CorruptionError):
            with monkeypatch.context() as patch:
                patch.setattr(MemoryFiles, "map", lambda *_, data=segment: data)
                finish(flush(files, job))
            assert list(Table(files, table_name(2), None, None).scan()) == put(b"a", 1).entries, (
                wrong
            )


def test_a_large_flush_yields_often_and_reports_all_bytes():
    files = MemoryFiles()
    batches = []
    for start in range(0, 9000, 100):
        batch = WriteBatch()
        for number in range(start, start + 100):
            batch.put(b"%05d" % number, encode_string(number, bytes(80)))
        batches.append(batch)
    limit = write_segment(files, 1, batches)
    slices = flush(files, FlushJob("", (SegmentInput(1, limit),), 2, TableOptions()))
    told = []
    while True:
        try:
            told.append(next(slices))
        except StopIteration as end:
            result = end.value
            break
    assert len(told) > 8
    assert all(amount >= 0 for amount in told)
    assert result.bytes_read + result.bytes_written * 0.9 <= sum(told) * 1.5


@pytest.mark.parametrize("fail", range(1, 8))
def test_failures_leave_nothing(fail):
    """A write that fails at any call leaves no table behind."""
    files = MemoryFiles()
    limit = write_segment(files, 1, [put(b"a", 1)])
    files.fail_at = len(files.steps) + fail
    job = FlushJob("", (SegmentInput(1, limit),), 2, OPTIONS)
    try:
        result = finish(flush(files, job))
    except OSError:
        assert [segment_name(1)] == [name for name in files.names() if files.size(name)]
    else:
        assert len(result.tables) == 1


def test_ended_early_leaves_nothing():
    """Closing the generator in the middle of writing unlinks the output."""
    files = MemoryFiles()
    limit = write_segment(files, 1, [put(b"a", 1)])
    slices = flush(files, FlushJob("", (SegmentInput(1, limit),), 2, OPTIONS))
    while not files.exists(table_name(2)):
        next(slices)
    slices.close()
    assert [segment_name(1)] == files.names()


def run(files: CrashableFileSystem, memtables: list[Memtable]) -> JobResult:
    """Run all slices."""
    slices = flush_memtables(files, JOB, memtables)
    while True:
        try:
            next(slices)
        except StopIteration as stop:
            result: JobResult = stop.value
            return result


def test_newer_memtables_win() -> None:
    old, new = Memtable(), Memtable()
    old.apply([(b"\x01a", encode_string(1, b""))])
    old.apply([(b"\x03c", encode_string(1, b""))])
    new.apply([(b"\x01a", encode_string(2, b""))])
    files = CrashableFileSystem()
    result = run(files, [old, new])
    assert len(result.tables) == 1
    table = Table(files, table_name(5), result.tables[0], None)
    expected = [(b"\x01a", encode_string(2, b"")), (b"\x03c", encode_string(1, b""))]
    assert expected == list(table.scan())


def test_nothing_to_flush_writes_nothing() -> None:
    files = CrashableFileSystem()
    assert run(files, [Memtable()]).tables == ()
    assert files.names() == []


def test_an_error_leaves_no_file() -> None:
    files = CrashableFileSystem()
    memtable = Memtable()
    memtable.apply([(b"\x01a", encode_string(1, b""))])
    files.on_call = fail_at(2, errno.ENOSPC)
    with pytest.raises(OSError):
        run(files, [memtable])
    assert files.names() == []


def test_a_table_from_memtables_survives_a_power_failure() -> None:
    files, memtable = CrashableFileSystem(), Memtable()
    memtable.apply([(b"\x01a", encode_string(1, b""))])
    (metadata,) = run(files, [memtable]).tables
    crashed = files.crash_clone(Random(1), "dropped")
    assert Table(crashed, table_name(5), metadata, None).verify() == 1
