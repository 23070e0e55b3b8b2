"""Running jobs here, or in workers with a fall-back."""

from collections.abc import Generator
from pathlib import Path
from shutil import copytree

import pytest
import trio

from storage.compaction import frames, pool
from storage.compaction.executor import WORKER_ATTEMPTS, InProcessExecutor, WorkerExecutor
from storage.compaction.job import (
    CompactionJob,
    FlushJob,
    InputTable,
    Job,
    JobResult,
    SegmentInput,
)
from storage.compaction.worker import slices
from storage.errors import WorkerError
from storage.options import TableOptions
from storage.os_files import OsFileSystem
from storage.records import WriteBatch, encode_string
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.segments import write_segment
from tests.harness.tables import SMALL_BLOCKS, MemoryFiles

JOB = FlushJob("simulated", (), 1, TableOptions())


async def test_slices_let_other_tasks_run() -> None:
    turns: list[str] = []

    def slices() -> Generator[int, None, JobResult]:
        for _ in range(3):
            turns.append("slice")
            yield 1
        return JobResult(entries_read=3)

    async def other() -> None:
        for _ in range(3):
            turns.append("other")
            await trio.lowlevel.checkpoint()

    executor = InProcessExecutor(CrashableFileSystem())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(other)
        result = await executor.run_slices(slices())
    assert result.entries_read == 3
    first, last = turns.index("slice"), len(turns) - turns[::-1].index("slice")
    assert "other" in turns[first:last]


async def test_cancelled_job_cleans_up() -> None:
    cleaned: list[bool] = []

    def slices() -> Generator[int, None, JobResult]:
        try:
            while True:
                yield 1
        finally:
            cleaned.append(True)

    with trio.move_on_after(0):
        await InProcessExecutor(CrashableFileSystem()).run_slices(slices())
    assert cleaned == [True]


async def test_job_runs_here_when_workers_fail_twice(monkeypatch: pytest.MonkeyPatch) -> None:
    executor = WorkerExecutor(CrashableFileSystem(), 1)
    attempts: list[Job] = []

    async def fail(job: Job) -> JobResult:
        attempts.append(job)
        await trio.lowlevel.checkpoint()
        raise WorkerError("flush", "died")

    monkeypatch.setattr(executor.pool, "execute", fail)
    assert (await executor.run(JOB)).tables == ()
    assert attempts == [JOB] * WORKER_ATTEMPTS
    assert executor.fallbacks == 1


async def test_job_runs_here_if_it_is_too_long_for_a_message(
    tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pool, "MESSAGE_BYTES_MAX", 10, raising=False)
    executor = WorkerExecutor(OsFileSystem(str(tmp_path)), 1)
    await nursery.start(executor.serve)
    assert (await executor.run(JOB)).tables == ()
    assert executor.fallbacks == 1


async def test_job_runs_here_if_its_result_is_too_long_for_a_message(
    tmp_path: Path, nursery: trio.Nursery, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(frames, "MESSAGE_BYTES_MAX", 1000)
    files, batch, key = OsFileSystem(str(tmp_path)), WriteBatch(), b"k" * 1000
    batch.put(key, encode_string(1, b"v"))
    segment = SegmentInput(1, write_segment(files, 1, [batch]))
    executor = WorkerExecutor(files, 1)
    await nursery.start(executor.serve)
    result = await executor.run(FlushJob(str(tmp_path), (segment,), 2, TableOptions()))
    assert [table.smallest for table in result.tables] == [key]
    assert executor.fallbacks == 1


@pytest.mark.parametrize("is_replaced", [False, True])
async def test_workers_write_only_to_the_locked_directory(
    tmp_path: Path, nursery: trio.Nursery, is_replaced: bool
) -> None:
    data, moved = tmp_path / "data", tmp_path / "moved"
    files, batch = OsFileSystem(str(data)), WriteBatch()
    lock = files.lock("LOCK")
    batch.put(b"k", encode_string(1, b"v"))
    segment = SegmentInput(1, write_segment(files, 1, [batch]))
    executor = WorkerExecutor(files, 1)
    await nursery.start(executor.serve)
    data.rename(moved)
    if is_replaced:
        copytree(moved, data)
    before = set(await trio.Path(tmp_path).rglob("*"))

    with pytest.raises(OSError, match="moved or removed"):
        await executor.run(FlushJob(str(data), (segment,), 2, TableOptions()))
    assert set(await trio.Path(tmp_path).rglob("*")) == before
    lock.release()


class Clock:
    """A clock that advances by a fixed step at each reading."""

    def __init__(self, step):
        self.now, self.step = 0.0, step

    def __call__(self):
        self.now += self.step
        return self.now


def finish(work):
    """Run slices to the end and return the result."""
    while True:
        try:
            next(work)
        except StopIteration as end:
            return end.value


def test_flush_and_compaction_report_their_durations():
    files, batch = MemoryFiles(), WriteBatch()
    batch.put(b"k", encode_string(1, b"v"))
    limit = write_segment(files, 1, [batch])
    flush_job = FlushJob("", (SegmentInput(1, limit),), 2, SMALL_BLOCKS)
    flushed = finish(slices(files, flush_job, Clock(2.0), Clock(0.5)))
    assert (flushed.duration_s, flushed.cpu_s) == (2.0, 0.5)
    inputs = (InputTable(0, flushed.tables[0]),)
    job = CompactionJob("", inputs, 1, SMALL_BLOCKS, 1000, first_output_number=3)
    merged = finish(slices(files, job, Clock(1.0), Clock(1.0)))
    assert (merged.tables[0].number, merged.entries_written, merged.cpu_s) == (3, 1, 1.0)
