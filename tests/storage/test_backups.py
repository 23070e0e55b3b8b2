"""Pinned tables are one point in time."""

import pytest
import trio.testing

from tests.harness.crashable_files import CrashableFileSystem
from tests.storage.test_engine import put, running, versions


async def test_a_database_that_is_emptied_during_the_flush_stays_whole(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The tables lack that FLUSHDB, so they must have all keys from before it."""
    async with running(CrashableFileSystem()) as engine:

        async def compact() -> None:
            while await engine._compactor.step():
                pass

        async def slow_flush() -> None:
            await engine.flush()
            engine.live_keyspaces = lambda: frozenset({1})
            await compact()

        monkeypatch.setattr(engine.backups, "_flush", slow_flush)
        for number in range(10):
            put(engine, number)
        async with engine.backups.pin_all() as tables:
            await compact()
            assert not versions(engine)
            assert sum(map(len, tables.slices([0]))) == 10


async def test_a_table_is_not_discarded_while_a_backup_waits_for_its_flush(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The backup would have the state before the deletion, without the records of that table."""
    async with running(CrashableFileSystem()) as engine:

        async def slow_flush() -> None:
            await engine.flush()
            engine.live_keyspaces = lambda: frozenset({1})
            engine.discard_tables(engine._table_set.version.numbers())
            await trio.sleep(5)

        monkeypatch.setattr(engine.backups, "_flush", slow_flush)
        for number in range(10):
            put(engine, number)
        async with engine.backups.pin_all() as tables:
            await trio.sleep(2)
            assert not engine.is_discarding
            assert sum(map(len, tables.slices([0]))) == 10
