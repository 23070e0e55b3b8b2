"""Flushing seals, on an engine whose tasks are stepped by hand."""

import errno
from random import Random

import trio
import trio.testing

from storage.blocking import run_inline
from storage.compaction.executor import InProcessExecutor
from storage.compaction.pressure import GENTLE_FLUSH_PERCENT
from storage.compaction.shares import WHOLE_PERCENT, Shares
from storage.engine import Engine
from storage.keys import system_key
from storage.options import StorageOptions
from storage.records import WriteBatch, encode_string
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile


def open_engine(files: CrashableFileSystem, segment_bytes: int = 4096) -> Engine:
    """An open engine without tasks."""
    options = StorageOptions(
        "sim", segment_bytes_override=segment_bytes, workers=0, cache_size_mb=1
    )
    engine = Engine(options, files, run_blocking=run_inline)
    engine.open()
    return engine


async def seal(engine: Engine, *entries: bytes | tuple[bytes, bytes]) -> None:
    """Commit records, or keys with an empty record, and seal them without flushing."""
    batch = WriteBatch()
    for entry in entries:
        key, record = (entry, encode_string(1, b"")) if isinstance(entry, bytes) else entry
        batch.put(key, record)
    engine.store.commit(batch)
    if engine.store.log.spare is None:
        engine.store.note_spare(engine.store.log.reserve(engine.store.log.spare_name()))
    engine.store.seal()


async def test_small_seals_are_flushed_together() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    await seal(engine, b"\x01a")
    await seal(engine, b"\x01b")
    await engine.background_step()
    assert engine.store.seals == []
    level0 = engine.statistics().levels[0]
    assert (level0.tables, level0.entries) == (1, 2)
    assert {"segment_0000000001.wal", "segment_0000000002.wal"}.isdisjoint(files.names())
    assert [key for key, _ in engine.store.scan(b"", b"\xff")] == [b"\x01a", b"\x01b"]


async def test_system_records_do_not_depend_on_tables() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    clock, counts = system_key("clock"), system_key("counts")
    for version in (1, 2):
        await seal(engine, (clock, encode_string(version, b"")))
        assert engine.store.get(clock) == encode_string(version, b"")
        await engine.background_step()
        assert engine.store.get(clock) == encode_string(version, b"")
    assert not [name for name in files.names() if name.startswith("table_")]
    await seal(engine, (counts, encode_string(3, b"")))
    for _ in range(2):
        assert engine.store.get(clock) == encode_string(2, b"")
        assert engine.store.get(counts) == encode_string(3, b"")
        assert engine.store.get(system_key("keyspaces")) is None
        engine = open_engine(files.process_clone())


async def test_failed_flush_keeps_everything() -> None:
    """A table that cannot be written is counted as a failure; the next attempt succeeds."""
    files = CrashableFileSystem()
    engine = open_engine(files)
    await seal(engine, b"\x01a")
    fault = FailWhile(errno.EIO, lambda operation, name: name.startswith("table_"))
    files.on_call = fault
    await engine.background_step()
    assert 1 == engine.statistics().flush_failures == len(engine.store.seals)
    fault.active = False
    await engine.background_step()
    assert engine.statistics().flushes == 1
    assert engine.store.seals == []
    assert encode_string(1, b"") == engine.store.get(b"\x01a")


async def test_seals_that_do_not_fit_together_are_flushed_one_by_one() -> None:
    """Each flush frees a segment. Otherwise the log would keep the disk full forever."""
    files, random = CrashableFileSystem(), Random(1)
    engine = open_engine(files, segment_bytes=1 << 17)
    for key in (b"\x01a", b"\x01b"):
        await seal(engine, (key, encode_string(1, random.randbytes(50_000))))
    files.capacity = sum(map(files.size, files.names())) + 80_000
    for _ in range(4):
        await engine.background_step()
    assert engine.statistics().flush_failures
    assert engine.store.seals == []


async def test_the_cpu_share_of_a_flush_grows_with_the_waiting_seals() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    told: list[int] = []

    class Recorder(Shares):
        def set(self, flush: int, compaction: int) -> None:
            if told[-1:] != [flush]:
                told.append(flush)

    engine._executor = InProcessExecutor(files, Recorder())
    for number in range(4):
        # Each as large as a segment, so that no two are flushed together.
        await seal(engine, bytes((1, number)) * 2000)
    assert told == [GENTLE_FLUSH_PERCENT, 40, WHOLE_PERCENT]
    while engine.store.seals:
        await engine._flusher.flush_oldest()
    assert 15 <= told[3] <= 40
    assert told[-1] <= GENTLE_FLUSH_PERCENT


async def test_a_flush_speeds_up_while_a_caller_waits_for_it(autojump_clock: object) -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    told: list[int] = []

    class Recorder(Shares):
        def set(self, flush: int, compaction: int) -> None:
            told.append(flush)

    engine._executor = InProcessExecutor(files, Recorder())
    await seal(engine, b"\x01a")
    assert told[-1] <= GENTLE_FLUSH_PERCENT
    async with trio.open_nursery() as nursery:
        nursery.start_soon(engine.flush)
        await trio.testing.wait_all_tasks_blocked()
        assert told[-1] == WHOLE_PERCENT
        await engine._flusher.flush_oldest()
    assert told[-1] <= GENTLE_FLUSH_PERCENT


async def test_flush_returns_after_a_failed_sync_has_moved_its_records(
    autojump_clock: object,
) -> None:
    files = CrashableFileSystem()
    options = StorageOptions("sim", segment_bytes_override=1 << 20, workers=0, cache_size_mb=1)
    engine = Engine(options, files, run_blocking=run_inline)
    is_broken = False

    def fail(number: int, operation: str, name: str) -> None:
        nonlocal is_broken
        if (operation, name) == ("append", "segment_0000000003.wal"):
            is_broken = False  # the record is written again
        is_concerned = name.endswith(".sst") or (operation, name) == (
            "sync",
            "segment_0000000001.wal",
        )
        if is_broken and is_concerned:
            raise OSError(errno.EIO, "input/output error")

    files.on_call = fail
    async with trio.open_nursery() as nursery:
        await nursery.start(engine.run)
        await trio.sleep(0.05)
        batch = WriteBatch()
        batch.put(b"\x01a", encode_string(1, b""))
        engine.store.commit(batch)
        is_broken = True
        with trio.fail_after(60):
            await engine.flush()
        assert engine.statistics().sync_failures == 1
        assert engine.store.seals == []
        assert engine.statistics().levels[0].entries == 1
        nursery.cancel_scope.cancel()
