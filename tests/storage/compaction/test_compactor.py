"""Compaction steps of an engine."""

import errno
from random import Random

import pytest
from attrs import evolve

from storage.blocking import run_inline
from storage.engine import Engine
from storage.keys import metadata_key, system_key
from storage.options import CompactionStrategy, StorageOptions
from storage.records import (
    TOMBSTONE,
    Record,
    RecordType,
    WriteBatch,
    encode_record,
    encode_string,
    encode_tombstone,
)
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile

NOW_MS = 1_700_000_000_000


def open_engine(files: CrashableFileSystem) -> Engine:
    """An engine that compacts two level-0 tables, without tasks, at a fixed time."""
    options = StorageOptions(
        "sim",
        segment_bytes_override=4096,
        level0_compaction_tables=2,
        workers=0,
        cache_size_mb=1,
        compaction_throughput_mb=0,
    )
    engine = Engine(options, files, run_blocking=run_inline, unix_ms=lambda: NOW_MS)
    engine.open()
    return engine


async def flush(engine: Engine, *entries: tuple[bytes, bytes]) -> None:
    """Make one table of these records; compacts if that is due then."""
    put(engine, *entries)
    seal(engine)
    await engine.background_step()


def put(engine: Engine, *entries: tuple[bytes, bytes]) -> None:
    """Commit records without a sync."""
    batch = WriteBatch()
    batch.entries.extend(entries)
    engine.store.commit(batch)


def seal(engine: Engine) -> None:
    """Continue in a new segment."""
    if engine.store.log.spare is None:
        engine.store.note_spare(engine.store.log.reserve(engine.store.log.spare_name()))
    assert engine.store.seal()


async def test_two_tables_become_one() -> None:
    """Level 0 is merged into level 1; the newest record is left; input files go."""
    files = CrashableFileSystem()
    engine = open_engine(files)
    for version in (1, 2):
        await flush(engine, (b"\x00\x01key", encode_string(version, b"")))
    statistics = engine.statistics()
    assert [level.tables for level in statistics.levels] == [0, 1]
    assert (statistics.compactions, statistics.levels[1].entries) == (1, 1)
    assert encode_string(2, b"") == engine.store.get(b"\x00\x01key")
    assert sum(name.endswith(".sst") for name in files.names()) == 1


async def test_dead_keyspaces_go_and_expired_keys_are_reported() -> None:
    engine = open_engine(CrashableFileSystem())
    engine.live_keyspaces = lambda: frozenset({1})
    told: list[tuple[bytes, int]] = []
    engine.on_expired = told.extend
    expired = Record(7, b"v", type=RecordType.STRING, expiry_ms=NOW_MS - 1)
    alive, dead = metadata_key(1, b"a"), metadata_key(2, b"a")
    # Both tables span both keys, or they would only change their level.
    await flush(engine, (alive, encode_record(expired)), (dead, encode_string(8, b"")))
    await flush(engine, (alive, encode_record(expired)), (dead, encode_string(9, b"")))
    assert [(alive, 7)] == told
    assert encode_record(expired) == engine.store.get(alive)
    assert engine.store.get(dead) is None


async def test_keys_of_a_deleted_database_go_only_after_its_deletion_is_durable() -> None:
    """Otherwise a power failure would undo the deletion and restore only some of the keys."""
    files = CrashableFileSystem()
    engine = open_engine(files)
    keys = [(metadata_key(2, name), encode_string(1, b"")) for name in (b"a", b"b")]
    await flush(engine, *keys)
    put(engine, *keys)
    seal(engine)
    deletion = system_key("keyspaces"), encode_string(2, b"database 2 is deleted")
    put(engine, deletion)
    engine.live_keyspaces = lambda: frozenset({1})
    await engine.background_step()
    assert engine.store.get(keys[0][0]) is None
    found = open_engine(files.crash_clone(Random(1), "dropped"))
    assert list(found.store.scan(b"", b"\xff" * 8)) == [deletion]


async def test_a_table_is_discarded_only_after_the_deletion_of_its_keys_is_durable() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    await flush(engine, (metadata_key(2, b"a"), encode_string(1, b"")))
    deletion = system_key("keyspaces"), encode_string(2, b"database 2 is deleted")
    put(engine, deletion)
    engine.live_keyspaces = lambda: frozenset({1})
    engine.discard_tables(engine._table_set.version.numbers())
    await engine._compactor.step()
    assert engine.discarded_count == 1
    found = open_engine(files.crash_clone(Random(1), "dropped"))
    assert list(found.store.scan(b"", b"\xff" * 8)) == [deletion]


async def test_failed_compaction_changes_nothing() -> None:
    """An error while writing is counted; the inputs stay in service."""
    files = CrashableFileSystem()
    engine = open_engine(files)
    await flush(
        engine, (b"\x00\x01a", encode_string(1, b"")), (b"\x00\x01b", encode_string(1, b""))
    )
    fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith("3.sst"))
    files.on_call = fault
    await flush(
        engine, (b"\x00\x01a", encode_string(2, b"")), (b"\x00\x01b", encode_string(2, b""))
    )
    assert fault.failures > 0
    statistics = engine.statistics()
    assert (statistics.compaction_failures, statistics.levels[0].tables) == (1, 2)
    assert len(list(engine.store.scan(b"", b"\xff"))) == 2


@pytest.mark.parametrize("strategy", CompactionStrategy)
@pytest.mark.parametrize("seed", range(2))
async def test_merges_fit_into_the_free_space(strategy: CompactionStrategy, seed: int) -> None:
    """The smaller steps keep the newest record of each key, also across restarts."""
    rng, files, table_bytes = Random(seed), CrashableFileSystem(), 1 << 16
    options = evolve(
        open_engine(CrashableFileSystem()).store.options,
        compaction=strategy,
        segment_bytes_override=table_bytes,
        table_bytes_override=table_bytes,
        level1_bytes_override=3 * table_bytes,
    )
    model: dict[bytes, bytes] = {}
    keys = [metadata_key(1, b"%d" % number) for number in range(400)]
    for version in range(1, 41):
        engine = Engine(options, files, run_blocking=run_inline, unix_ms=lambda: NOW_MS)
        engine.open()
        value, tombstone = encode_string(version, bytes(2000)), encode_tombstone(version)
        written = {key: rng.choice([value, value, tombstone]) for key in rng.sample(keys, 20)}
        model |= written
        await flush(engine, *written.items())
        for _ in range(rng.randrange(12)):
            files.capacity = sum(map(files.size, files.names())) + 4 * table_bytes
            await engine.background_step()
        assert engine.statistics().compaction_failures == 0
        live = {key: record for key, record in model.items() if not record[0] & TOMBSTONE}
        found = engine.store.scan(min(keys), max(keys) + b"\0")
        assert {key: record for key, record in found if not record[0] & TOMBSTONE} == live
        files.capacity = None
        files = files.process_clone()


async def test_a_large_merge_that_fits_is_not_divided() -> None:
    files = CrashableFileSystem()
    options = evolve(open_engine(CrashableFileSystem()).store.options, disk_reserve_mb=0)
    engine = Engine(options, files, run_blocking=run_inline, unix_ms=lambda: NOW_MS)
    engine.open()
    for version in range(1, 5):
        files.capacity = 1 << 20 if version == 4 else None
        keys = [metadata_key(1, b"%d" % number) for number in range(10 if version > 2 else 300)]
        await flush(engine, *[(key, encode_string(version, bytes(1000))) for key in keys])
    assert [level.tables for level in engine.statistics().levels] == [0, 1]
