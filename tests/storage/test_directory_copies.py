"""A copy of an open directory has all records, or cannot be mistaken for one that has."""

import errno
from collections.abc import Callable
from contextlib import suppress
from itertools import product
from pathlib import Path
from random import Random
from typing import Any

import pytest
import trio
from trio.abc import Clock

from storage.blocking import run_inline
from storage.engine import Engine
from storage.filenames import CURRENT
from storage.manifest.log import read_manifest
from storage.wal.log_state import log_state
from tests.harness.crashable_files import MODES, CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile, crash_at, fail_at
from tests.storage.test_engine import options, put, running, versions


async def fill(engine: Engine, version: int = 1) -> dict[bytes, int]:
    """Leaves records in a table and in the log."""
    for number in range(30):
        put(engine, number, version)
    await engine.flush()
    for number in range(20, 90):
        put(engine, number, version + 1)
    return versions(engine)


async def read(files: CrashableFileSystem) -> dict[bytes, int]:
    async with running(files.crash_clone(Random(0), "dropped")) as engine:
        return versions(engine)


async def test_a_copy_is_complete_at_any_step_of_flushes(autojump_clock: Clock) -> None:
    copies = []

    async def copy_after(function: Callable[..., Any], *arguments: object) -> Any:
        """Copies when a thread has done its work, but its task has not continued yet."""
        result = await run_inline(function, *arguments)
        engine.copy_to(copy := CrashableFileSystem())
        log = log_state(read_manifest(engine.store.files))
        copies.append((copy, versions(engine), log.first_number))
        return result

    engine = Engine(options(), CrashableFileSystem(), run_blocking=copy_after)
    async with trio.open_nursery() as nursery:
        await nursery.start(engine.run)
        for number in range(150):
            put(engine, number % 70, number + 1, size=300)
            await trio.lowlevel.checkpoint()
        assert engine.statistics().flushes > 1
        nursery.cancel_scope.cancel()
    for copy, expected, first_number in copies:
        assert await read(copy) == expected
        manifest = read_manifest(copy)
        # Tables and log must not overlap: entries of groups would be applied twice.
        assert log_state(manifest).first_number == first_number


async def test_a_copy_can_be_interrupted_at_any_call(autojump_clock: Clock) -> None:
    async with running(files := CrashableFileSystem()) as engine:
        expected = await fill(engine)
        engine.copy_to(whole := CrashableFileSystem())
        interrupted = []
        for call, is_crash in product(range(1, whole.calls + 1), (False, True)):
            copy = CrashableFileSystem()
            copy.on_call = crash_at(call) if is_crash else fail_at(call, errno.EIO)
            with suppress(SimulatedCrash, OSError):
                engine.copy_to(copy)
            interrupted += [copy, *[copy.crash_clone(Random(call), mode) for mode in MODES]]
        assert {copy.exists(CURRENT) for copy in interrupted} == {False, True}
        for copy in interrupted:
            copy.on_call = FailWhile(errno.EXDEV, lambda operation, _: operation == "link")
            if copy.exists(CURRENT):
                copy.sync_dir()
            else:
                engine.copy_to(copy)
    for copy in (*interrupted, files):
        assert await read(copy) == expected


@pytest.mark.parametrize("failing", ["segment", "MANIFEST"])
async def test_a_failed_copy_frees_its_space(failing: str, autojump_clock: Clock) -> None:
    async with running(files := CrashableFileSystem()) as engine:
        expected = await fill(engine)
        copy = CrashableFileSystem()
        copy.create("notes").close()
        copy.on_call = FailWhile(
            errno.ENOSPC, lambda operation, name: operation == "sync" and failing in name
        )
        with pytest.raises(OSError, match="No space left"):
            engine.copy_to(copy)
        assert copy.names() == ["notes"]
    assert await read(files) == expected


@pytest.mark.parametrize("right_reads", [0, 1])
async def test_a_wrong_read_is_not_copied(
    right_reads: int, monkeypatch: pytest.MonkeyPatch, autojump_clock: Clock
) -> None:
    read_rightly, wrong = CrashableFileSystem.read, [True] + [False] * right_reads

    def read_wrongly(files: CrashableFileSystem, name: str, offset: int, length: int) -> bytes:
        data = read_rightly(files, name, offset, length)
        return data[:-100] + bytes(100) if wrong and wrong.pop() else data

    async with running(CrashableFileSystem()) as engine:
        expected = await fill(engine)
        with monkeypatch.context() as patch:
            patch.setattr(CrashableFileSystem, "read", read_wrongly)
            engine.copy_to(copy := CrashableFileSystem())
    assert await read(copy) == expected


async def test_a_real_copy_shares_tables_and_outlives_them(tmp_path: Path) -> None:
    async with trio.open_nursery() as nursery:
        engine = Engine(options(directory=str(tmp_path)))
        await nursery.start(engine.run)
        expected = await fill(engine)
        engine.copy_to(engine.store.files.subdirectory("copy"))
        tables = list((tmp_path / "copy").glob("*.sst"))
        assert {table.stat().st_nlink for table in tables} == {2}
        with trio.fail_after(60):
            while any(table.stat().st_nlink == 2 for table in tables):
                await fill(engine, 5)
        copy = Engine(options(directory=str(tmp_path / "copy")))
        await nursery.start(copy.run)
        assert versions(copy) == expected
        nursery.cancel_scope.cancel()
