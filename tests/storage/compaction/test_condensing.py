"""Flushing a memtable with many overwrites from a condensed copy."""

import errno
import logging
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random

import pytest
import trio
import trio.testing

from storage.blocking import run_inline
from storage.compaction import condensing
from storage.compaction.condensed import read_pieces
from storage.compaction.executor import InProcessExecutor
from storage.compaction.job import FlushJob, JobResult
from storage.compaction.seal_groups import REST_S_MAX, RESTING_MAX
from storage.compaction.shares import WHOLE_PERCENT, Shares
from storage.engine import Engine
from storage.memtable import Memtable
from storage.options import StorageOptions
from storage.records import WriteBatch, encode_string
from tests.harness.crashable_files import MODES, CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile

SEGMENT = 1 << 20
KEYS = 700
PUTS = 9100


class FlushShares(Shares):
    """Records the CPU shares of flushes."""

    def __init__(self) -> None:
        super().__init__()
        self.flush: list[int] = []

    def set(self, flush: int, compaction: int) -> None:
        super().set(flush, compaction)
        self.flush.append(flush)


class Recorder(InProcessExecutor):
    """Remembers the jobs that it ran."""

    def __init__(self, files: CrashableFileSystem) -> None:
        self.flush_shares = FlushShares()
        super().__init__(files, self.flush_shares)
        self.jobs: list[FlushJob] = []

    async def run(self, job):  # type: ignore[no-untyped-def] # as in its base
        if isinstance(job, FlushJob):
            self.jobs.append(job)
        result: JobResult = await super().run(job)
        return result


def open_engine(files: CrashableFileSystem) -> tuple[Engine, Recorder]:
    """An open engine without tasks."""
    options = StorageOptions("sim", segment_bytes_override=SEGMENT, workers=0, cache_size_mb=1)
    recorder = Recorder(files)
    engine = Engine(options, files, run_blocking=run_inline, executor=recorder)
    engine.open()
    return engine, recorder


def key_of(index: int) -> bytes:
    """Keys of several shards."""
    return bytes((index % 3,)) + b"%05d" % index


def overwrite(engine: Engine, version: int, *, puts: int = PUTS) -> None:
    """Write the same keys again and again, and seal."""
    for first in range(0, puts, 100):
        batch = WriteBatch()
        for index in range(first, first + 100):
            batch.put(key_of(index % KEYS), encode_string(version + index, b"%d" % index))
        engine.store.commit(batch)
    engine.store.note_spare(engine.store.log.reserve(engine.store.log.spare_name()))
    engine.store.seal()


@asynccontextmanager
async def resting_engine() -> AsyncIterator[tuple[Engine, Recorder]]:
    """An engine with a running flusher and one seal whose flush is delayed."""
    engine, recorder = open_engine(CrashableFileSystem())
    async with trio.open_nursery() as nursery:
        nursery.start_soon(engine._flusher.run)
        overwrite(engine, 1)
        await trio.testing.wait_all_tasks_blocked()
        yield engine, recorder
        nursery.cancel_scope.cancel()


def assert_newest(engine: Engine, version: int, *, puts: int = PUTS) -> None:
    """Every key has its last record."""
    newest = {index % KEYS: index for index in range(puts)}
    for number, index in newest.items():
        assert engine.store.get(key_of(number)) == encode_string(version + index, b"%d" % index)
    assert len(list(engine.store.scan(b"", b"\xff"))) == KEYS


class CrashAt:
    """Ends the process at a call."""

    def __init__(self, number: int) -> None:
        self.number = number

    def __call__(self, number: int, operation: str, name: str) -> None:
        if number >= self.number:
            raise SimulatedCrash


def leftovers(files: CrashableFileSystem) -> list[str]:
    """Temporary files."""
    return [name for name in files.names() if name.endswith(".tmp")]


async def test_a_flush_reads_only_the_last_record_of_each_key() -> None:
    files = CrashableFileSystem()
    engine, recorder = open_engine(files)
    overwrite(engine, 1)
    await engine.background_step()
    (job,) = recorder.jobs
    assert [segment.is_condensed for segment in job.segments] == [True]
    assert (job.segments[0].limit_offset or 0) < SEGMENT // 10
    assert engine.store.seals == []
    assert engine.statistics().levels[0].entries == KEYS
    assert_newest(engine, 1)
    assert leftovers(files) == []


async def test_several_become_one_table() -> None:
    files = CrashableFileSystem()
    engine, recorder = open_engine(files)
    for number in range(RESTING_MAX):
        overwrite(engine, 1 + number * PUTS)
    await engine.background_step()
    assert len(recorder.jobs[0].segments) == RESTING_MAX
    level0 = engine.statistics().levels[0]
    assert (level0.tables, level0.entries) == (1, KEYS)
    assert_newest(engine, 1 + (RESTING_MAX - 1) * PUTS)


@pytest.mark.parametrize("operation", ["create", "append"])
async def test_a_copy_that_cannot_be_written_costs_only_time(
    operation: str, caplog: pytest.LogCaptureFixture
) -> None:
    files = CrashableFileSystem()
    engine, recorder = open_engine(files)
    overwrite(engine, 1)
    files.on_call = FailWhile(
        errno.EIO, lambda called, name: called == operation and name.endswith(".tmp")
    )
    with caplog.at_level(logging.WARNING):
        await engine.background_step()
    assert "could not be condensed" in caplog.text
    assert [segment.is_condensed for segment in recorder.jobs[0].segments] == [False]
    assert_newest(engine, 1)
    assert leftovers(files) == []


async def test_no_condensed_copy_is_written_on_a_nearly_full_disk(
    caplog: pytest.LogCaptureFixture,
) -> None:
    files = CrashableFileSystem()
    engine, recorder = open_engine(files)
    overwrite(engine, 1)
    manifest_bytes = 1000
    files.capacity = sum(map(files.size, files.names())) + SEGMENT + manifest_bytes
    with caplog.at_level(logging.INFO):
        await engine.background_step()
    assert [record.levelname for record in caplog.records if "flusher" in record.name] == ["INFO"]
    assert [segment.is_condensed for segment in recorder.jobs[0].segments] == [False]
    assert_newest(engine, 1)


async def test_a_damaged_copy_is_flushed_from_memory(caplog: pytest.LogCaptureFixture) -> None:
    files = CrashableFileSystem()
    engine, _ = open_engine(files)
    overwrite(engine, 1)

    def damage(number: int, operation: str, name: str) -> None:
        if operation == "map" and name.endswith(".tmp"):
            files._entries[name].content[100] ^= 0xFF

    files.on_call = damage
    await engine.background_step()
    files.on_call = None
    assert "flushing from memory" in caplog.text
    assert_newest(engine, 1)
    assert leftovers(files) == []


@pytest.mark.parametrize("mode", MODES)
async def test_a_crash_in_the_middle_leaves_the_log(mode: str) -> None:
    for crash_at in range(1, 60):
        files = CrashableFileSystem()
        engine, _ = open_engine(files)
        overwrite(engine, 1)
        await engine.sync()
        files.on_call = CrashAt(files.calls + crash_at)
        try:
            await engine.background_step()
        except SimulatedCrash, BaseExceptionGroup:
            found = files.crash_clone(Random(crash_at), mode)
            again, _ = open_engine(found)
            assert_newest(again, 1)
            assert leftovers(found) == []
            again.store.close()
        else:
            assert crash_at > 10
            return
    raise AssertionError("the flush did not end")


async def test_small_seals_are_delayed_until_there_are_three(autojump_clock: object) -> None:
    async with resting_engine() as (engine, recorder):
        assert recorder.jobs == [] and engine.delay_s() == 0.0
        await engine.flush()
        assert len(recorder.jobs) == 1

        for number in range(1, RESTING_MAX + 1):
            assert len(recorder.jobs) == 1
            overwrite(engine, 1 + number * PUTS)
            await trio.testing.wait_all_tasks_blocked()
        assert len(recorder.jobs) == 2
        assert len(recorder.jobs[1].segments) == RESTING_MAX

        overwrite(engine, 1 + (RESTING_MAX + 1) * PUTS)
        await trio.testing.wait_all_tasks_blocked()
        assert len(recorder.jobs) == 2
        engine._flusher._resting_since -= REST_S_MAX  # type: ignore[operator] # it rests
        engine.store.flush_wakeup.ring()
        await trio.testing.wait_all_tasks_blocked()
        assert len(recorder.jobs) == 3
    assert_newest(engine, 1 + (RESTING_MAX + 1) * PUTS)


async def test_a_full_disk_ends_the_delay_of_flushes(autojump_clock: object) -> None:
    async with resting_engine() as (engine, recorder):
        assert recorder.jobs == []
        engine.store.note_reserve_error(OSError(errno.ENOSPC, "no space"))
        await trio.testing.wait_all_tasks_blocked()
        assert len(recorder.jobs) == 1


async def test_delayed_seals_do_not_speed_up_the_running_flush() -> None:
    files = CrashableFileSystem()
    engine, _ = open_engine(files)
    flusher = engine._flusher
    for number in range(2 * RESTING_MAX - 1):
        overwrite(engine, 1 + number * PUTS)
    flusher._under_way = engine.store.seals[:RESTING_MAX]
    flusher.count()
    assert flusher.waiting() == 1
    assert engine.delay_s() == 0.0
    engine.store.seals[-1].memtable.puts = 0
    flusher.count()
    assert flusher.waiting() == RESTING_MAX
    flusher._under_way = []


async def test_a_flush_takes_a_whole_core_while_writes_are_refused() -> None:
    files = CrashableFileSystem()
    engine, recorder = open_engine(files)
    for number in range(2 * engine.store.options.sealed_memtables_max + 1):
        overwrite(engine, 1 + number * PUTS)
    assert engine.refusal is not None
    recorder.flush_shares.flush.clear()
    await engine.background_step()
    assert engine.refusal is None
    assert recorder.flush_shares.flush[0] == WHOLE_PERCENT


async def test_a_small_flush_does_not_change_the_cost_estimate() -> None:
    engine, _ = open_engine(CrashableFileSystem())
    flusher = engine._flusher
    before = flusher._cpu_s_per_byte
    flusher._learn(0.01, 1000)
    assert flusher._cpu_s_per_byte == before
    flusher._learn(0.2, 10 << 20)
    assert flusher._cpu_s_per_byte == 0.2 / (10 << 20)
    flusher._learn(100.0, 10 << 20)
    assert flusher._cpu_s_per_byte == 60e-9


async def test_pieces_are_limited_in_bytes() -> None:
    memtable = Memtable()
    memtable.apply([(b"\x01%04d" % key, b"v" * 60_000) for key in range(300)])
    memtable.apply([(b"\x02%04d" % key, b"v") for key in range(300)])
    pieces = list(condensing._pieces(memtable))
    assert max(map(len, pieces)) < 100_000
    data = b"".join(pieces)
    found = {}
    for _, keys, records in read_pieces(data, "name", len(data)):
        found.update(zip(keys, records, strict=True))
    assert found == memtable.shards[1] | memtable.shards[2]
