"""The small steps that replace large merges on a full disk keep all data, also in a crash."""

from random import Random

import pytest
from attrs import evolve

from storage.blocking import run_inline
from storage.engine import Engine
from storage.keys import metadata_key
from storage.options import CompactionStrategy, StorageOptions
from storage.records import encode_string, encode_tombstone, is_tombstone
from tests.harness.crashable_files import MODES, CrashableFileSystem
from tests.harness.effort import effort
from tests.storage.compaction.test_compactor import put, seal

KEYS = [metadata_key(1, b"%d" % number) for number in range(80)]
OPTIONS = StorageOptions(
    "sim",
    segment_bytes_override=8192,
    table_bytes_override=1024,
    level1_bytes_override=2048,
    level0_compaction_tables=3,
    level_ratio=2,
    block_bytes=512,
    workers=0,
    cache_size_mb=1,
    compaction_throughput_mb=0,
)


class CrampedFiles(CrashableFileSystem):
    """Reports little free space, but accepts all writes."""

    reported_bytes = 0

    def free_bytes(self) -> int:
        return self.reported_bytes


def opened(options: StorageOptions, files: CrashableFileSystem) -> Engine:
    engine = Engine(options, files, run_blocking=run_inline, unix_ms=lambda: 1)
    engine.open()
    return engine


def live(engine: Engine) -> dict[bytes, bytes]:
    """Returns the records, which a scan and the lookups must agree on."""
    found = dict(engine.store.scan(min(KEYS), max(KEYS) + b"\0"))
    assert [engine.store.get(key) for key in KEYS] == [found.get(key) for key in KEYS]
    return {key: record for key, record in found.items() if not is_tombstone(record)}


async def flush_some(engine: Engine, rng: Random, version: int, model: dict[bytes, bytes]) -> None:
    value = encode_string(version, bytes(100))
    for key in rng.sample(KEYS, rng.choice([2, 10, 40])):
        model.pop(key, None)
        if rng.random() < 0.7:
            model[key] = value
        put(engine, (key, model.get(key) or encode_tombstone(version)))
    seal(engine)
    await engine.sync()
    await engine.background_step()


@pytest.mark.parametrize("strategy", CompactionStrategy)
@pytest.mark.parametrize("levels_max", [2, 3, 7])
@pytest.mark.parametrize("seed", range(effort(1, 50)))
async def test_each_step_keeps_the_data_and_the_steps_end(
    strategy: CompactionStrategy, levels_max: int, seed: int
) -> None:
    rng, files, model = Random(seed), CrampedFiles(), dict[bytes, bytes]()
    engine = opened(evolve(OPTIONS, compaction=strategy, levels_max=levels_max), files)
    compactor = engine._compactor
    for version in range(1, 25):
        files.reported_bytes = rng.choice([0, 4000, 10_000, 1 << 30])
        compactor.is_reclaiming = rng.random() < 0.3
        await flush_some(engine, rng, version, model)
        for _ in range(rng.choice([0, 0, 3, 20])):
            if await compactor.step():
                assert live(engine) == model
    files.reported_bytes, compactor.is_reclaiming = 0, True
    assert not all([await compactor.step() for _ in range(500)])
    statistics = engine.statistics()
    assert live(engine) == model and statistics.compaction_failures == 0
    assert sum(level.entries for level in statistics.levels) == len(model)
    assert len(statistics.levels) <= levels_max


async def test_a_crash_at_any_call_of_the_steps_loses_nothing() -> None:
    rng, files, model = Random(1), CrampedFiles(), dict[bytes, bytes]()
    engine = opened(OPTIONS, files)
    for version in range(1, 9):
        files.reported_bytes = 1 << 30 if version < 7 else 0
        await flush_some(engine, rng, version, model)

    def recover(call: int, operation: str, name: str) -> None:
        for mode in MODES if effort(0, 1) else [MODES[call % len(MODES)]]:
            found = live(opened(OPTIONS, files.crash_clone(Random(call), mode)))
            assert found == model, (call, operation, name, mode)

    calls, files.on_call = files.calls, recover
    engine._compactor.is_reclaiming = True
    while await engine._compactor.step():
        pass
    assert files.calls > calls + 100
