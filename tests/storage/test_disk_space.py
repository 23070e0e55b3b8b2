"""Replaced tables give their disk space back. A removed file keeps it while it is mapped."""

import gc
import os
from collections.abc import Iterator
from pathlib import Path

import pytest
import trio

from storage.engine import Engine
from storage.entry_format import encode_effects
from storage.group_state import GroupState
from storage.keys import PACK_SHORT_KEY
from storage.options import StorageOptions
from storage.records import encode_string
from storage.wakeup import Wakeup
from tools.bench.accounting import descendants


@pytest.fixture(autouse=True)
def no_garbage_collection() -> Iterator[None]:
    """A server never collects old objects."""
    gc.disable()
    yield
    gc.enable()


async def write_table(engine: Engine) -> None:
    log = engine.groups.logs[1]
    effects = [(PACK_SHORT_KEY[1](0, 0, b"k"), encode_string(log.last + 1, b"value"))]
    engine.groups.append([log], [encode_effects(1, 1, log.last + 1, log.last + 1, effects)])
    engine.groups.apply(log, log.last)
    await engine.flush()


@pytest.mark.process
async def test_no_process_keeps_a_replaced_table(tmp_path: Path, nursery: trio.Nursery) -> None:
    engine = Engine(StorageOptions(str(tmp_path), memtable_size_mb=1, level0_compaction_tables=2))
    await nursery.start(engine.run)
    engine.groups.create({1: GroupState(slots=((0, 9),))})
    await write_table(engine)
    async with engine.snapshots.checkpoint(engine.groups.logs[1]):
        await write_table(engine)
        with trio.fail_after(30):
            while not any(level.compactions for level in engine.statistics().levels[1:]):
                await Wakeup().wait(0.01)
    assert sum(name.endswith(".sst") for name in engine.store.files.names()) == 1
    for pid in (os.getpid(), *descendants(os.getpid())):
        maps = (await trio.Path(f"/proc/{pid}/maps").read_text()).splitlines()
        assert not [line for line in maps if str(tmp_path) in line and "(deleted)" in line]


@pytest.mark.process
async def test_a_cancelled_snapshot_leaves_no_files(tmp_path: Path, nursery: trio.Nursery) -> None:
    def tables() -> list[str]:
        return [name for name in engine.store.files.names() if name.endswith(".sst")]

    engine = Engine(StorageOptions(str(tmp_path), memtable_size_mb=1))
    await nursery.start(engine.run)
    engine.groups.create({1: GroupState(slots=((0, 9),))})
    await write_table(engine)
    before = tables()
    engine.limit_snapshots(1)
    with trio.fail_after(30):
        async with trio.open_nursery() as transfer:
            transfer.start_soon(engine.snapshots.make, engine.groups.logs[1])
            while tables() == before:
                await Wakeup().wait(0.01)
            transfer.cancel_scope.cancel()
    assert tables() == before
