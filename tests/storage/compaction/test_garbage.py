"""Deleted data leaves the disk although no level is due."""

import errno
from collections.abc import AsyncIterator
from random import Random

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from storage.blocking import run_inline
from storage.compaction.garbage import GarbageFinder
from storage.engine import Engine
from storage.entry_format import KeyCounts, encode_effects
from storage.group_state import GroupState
from storage.keys import DRAFT_MARKER, element_key, element_prefix, metadata_key
from storage.manifest.version import Version
from storage.options import CompactionStrategy, StorageOptions
from storage.records import (
    Record,
    RecordType,
    WriteBatch,
    encode_record,
    encode_string,
    encode_tombstone,
)
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile

KEY = metadata_key(1, b"list")
VALUE = bytes(200)
ELEMENT = encode_record(Record(1, VALUE, RecordType.ELEMENT))
ELEMENTS = [(element_key(KEY, 1, 1, index.to_bytes(4)), ELEMENT) for index in range(2000)]
STRINGS = [(metadata_key(1, b"%d" % index), encode_string(1, VALUE)) for index in range(2000)]
HEADER = KEY, encode_record(Record(1, type=RecordType.LIST, generation=1))
MARKER = element_prefix(KEY, 1) + DRAFT_MARKER


def new_engine(strategy: CompactionStrategy, level0_tables: int = 2) -> Engine:
    options = StorageOptions(
        "sim",
        compaction=strategy,
        segment_bytes_override=1 << 16,
        table_bytes_override=1 << 14,
        level1_bytes_override=1 << 16,
        level0_compaction_tables=level0_tables,
        workers=0,
        compaction_throughput_mb=0,
    )
    return Engine(options, CrashableFileSystem(), run_blocking=run_inline)


@pytest.fixture(params=CompactionStrategy)
async def engine(request: pytest.FixtureRequest, nursery: trio.Nursery) -> AsyncIterator[Engine]:
    engine = new_engine(request.param)
    await nursery.start(engine.run)
    yield engine


async def write(
    engine: Engine,
    autojump_clock: MockClock,
    entries: list[tuple[bytes, bytes]],
    batch_size: int = 100,
) -> int:
    """Flushes each batch, and returns the size of the tables when the compactions have ended."""
    for start in range(0, len(entries), batch_size):
        batch = WriteBatch()
        batch.entries.extend(entries[start : start + batch_size])
        engine.store.commit(batch)
        await engine.flush()
        await trio.sleep(60)
    return sum(level.bytes for level in engine.statistics().levels)


@pytest.mark.parametrize("record", [encode_tombstone(2), encode_string(2, b"new")])
async def test_deleted_or_replaced_collection_frees_its_space(
    engine: Engine, autojump_clock: MockClock, record: bytes
) -> None:
    full = await write(engine, autojump_clock, [HEADER, *ELEMENTS])
    assert await write(engine, autojump_clock, [(KEY, record)]) < full / 10
    assert engine.store.get(KEY) in (record, None)


async def idle(
    engine: Engine, autojump_clock: MockClock, entries: list[tuple[bytes, bytes]]
) -> int:
    """Commits without a flush, and returns the size of the tables 100 seconds later."""
    batch = WriteBatch()
    batch.entries.extend(entries)
    engine.store.commit(batch)
    for _ in range(100):
        engine.space.check()
        await trio.sleep(1)
    return sum(level.bytes for level in engine.statistics().levels)


@pytest.mark.parametrize("record", [encode_tombstone(2), encode_string(2, b"new")])
async def test_idle_engine_frees_a_deleted_collection(
    engine: Engine, autojump_clock: MockClock, record: bytes
) -> None:
    full = await write(engine, autojump_clock, [HEADER, *ELEMENTS])
    assert await idle(engine, autojump_clock, [(KEY, record)]) < full / 10


async def test_idle_engine_frees_a_collection_that_was_changed_and_then_deleted(
    engine: Engine, autojump_clock: MockClock
) -> None:
    full = await write(engine, autojump_clock, [HEADER, *ELEMENTS])
    short = encode_record(Record(2, b"done", RecordType.ELEMENT))
    changes = [(table.largest, short) for table in engine._table_set.version.tables()]
    assert await idle(engine, autojump_clock, [*changes, (KEY, encode_tombstone(3))]) < full / 10


def draft(expiry_ms: int) -> list[tuple[bytes, bytes]]:
    marker = encode_record(Record(1, type=RecordType.ELEMENT, expiry_ms=expiry_ms))
    return [(MARKER, marker), *ELEMENTS]


async def test_idle_engine_reports_an_abandoned_draft_until_its_marker_is_deleted(
    engine: Engine, autojump_clock: MockClock
) -> None:
    """A follower ignores the reports, and may become the leader later."""
    full, reported = await write(engine, autojump_clock, draft(1)), list[tuple[bytes, int]]()
    engine.on_expired = reported.extend
    assert await idle(engine, autojump_clock, []) == full
    assert set(reported) == {(MARKER, 1)}
    reported.clear()
    assert await idle(engine, autojump_clock, [(MARKER, encode_tombstone(2))]) < full / 10
    assert not reported


@pytest.mark.parametrize("strategy", CompactionStrategy)
async def test_idle_engine_frees_an_abandoned_draft_in_level_0(
    nursery: trio.Nursery, autojump_clock: MockClock, strategy: CompactionStrategy
) -> None:
    engine = new_engine(strategy, level0_tables=4)
    await nursery.start(engine.run)
    full = await write(engine, autojump_clock, draft(1)[:400], batch_size=200)
    assert engine.statistics().levels[0].tables == 2
    assert await idle(engine, autojump_clock, [(MARKER, encode_tombstone(2))]) < full / 10


@pytest.mark.parametrize(("expiry_ms", "keyspace"), [(1 << 62, 1), (1, 2)])
async def test_a_draft_is_not_reported_before_its_expiry_or_in_a_deleted_keyspace(
    engine: Engine, autojump_clock: MockClock, expiry_ms: int, keyspace: int
) -> None:
    await write(engine, autojump_clock, draft(expiry_ms))
    reported = list[tuple[bytes, int]]()
    engine.on_expired, engine.live_keyspaces = reported.extend, lambda: frozenset({keyspace})
    async with engine._compactor.lock:  # keeps the tables of a deleted keyspace
        await trio.sleep(120)
    assert not reported


async def test_idle_engine_frees_deleted_strings(
    engine: Engine, autojump_clock: MockClock
) -> None:
    keys = [key for key, _ in STRINGS[:200]]
    strings = [(key, encode_string(1, 10 * VALUE)) for key in keys]
    full = await write(engine, autojump_clock, strings, batch_size=10)
    assert (
        await idle(engine, autojump_clock, [(key, encode_tombstone(2)) for key in keys]) < full / 4
    )


async def test_idle_engine_frees_a_deleted_keyspace(
    engine: Engine, autojump_clock: MockClock
) -> None:
    await write(engine, autojump_clock, STRINGS)
    engine.live_keyspaces = lambda: frozenset({2})
    assert await idle(engine, autojump_clock, []) == 0


async def test_idle_engine_frees_the_replaced_keyspace_of_a_group(
    engine: Engine, autojump_clock: MockClock
) -> None:
    engine.live_keyspaces = frozenset
    engine.groups.create({5: GroupState(slots=((0, 16383),))})
    log = engine.groups.logs[5]

    def apply(entries: list[tuple[bytes, bytes]], keyspace: int) -> None:
        index, counts = log.last + 1, [KeyCounts(keyspace, len(entries), 0)]
        engine.groups.append([log], [encode_effects(5, 1, index, index, entries, counts)])
        engine.groups.apply(log, index)

    apply(STRINGS[:200], keyspace=1)
    await engine.flush()
    assert await idle(engine, autojump_clock, []) > 0
    apply([], keyspace=2)
    assert await idle(engine, autojump_clock, []) == 0


async def test_one_deleted_record_per_table_causes_no_flush(
    engine: Engine, autojump_clock: MockClock
) -> None:
    engine.live_keyspaces = lambda: frozenset({1})
    full = await write(engine, autojump_clock, [HEADER, *ELEMENTS, *STRINGS])
    tables = engine._table_set.version.tables()
    firsts = [table.smallest for table in tables if table.entries > 1]
    tombstones = [(key, encode_tombstone(2)) for key in firsts if key != KEY]
    assert await idle(engine, autojump_clock, [HEADER, *tombstones]) == full


async def test_tables_that_cannot_be_freed_cause_only_one_flush(
    engine: Engine, autojump_clock: MockClock
) -> None:
    await write(engine, autojump_clock, STRINGS)
    files, before = engine.store.files, engine.statistics().flushes
    assert isinstance(files, CrashableFileSystem)
    old = {name for name in files.names() if name.endswith(".sst")}
    files.on_call = FailWhile(errno.EMFILE, lambda call, name: call == "map" and name in old)
    engine.live_keyspaces = lambda: frozenset({2})
    for version in range(2, 6):
        await idle(
            engine, autojump_clock, [(metadata_key(2, b"new"), encode_string(version, VALUE))]
        )
    assert engine.statistics().compaction_failures > 0
    assert engine.statistics().flushes == before + 1


async def test_deleted_strings_free_their_space(engine: Engine, autojump_clock: MockClock) -> None:
    full = await write(engine, autojump_clock, STRINGS)
    tombstones = [(key, encode_tombstone(2)) for key, _ in STRINGS]
    assert await write(engine, autojump_clock, tombstones, batch_size=1000) < full / 4


async def test_the_tombstones_of_several_tables_add_up(
    engine: Engine, autojump_clock: MockClock
) -> None:
    """Each table deletes a third of the keys, and level 0 is not due."""
    full = await write(engine, autojump_clock, STRINGS)
    engine._compactor.options = evolve(engine._compactor.options, level0_compaction_tables=4)
    tombstones = [(key, encode_tombstone(2)) for key, _ in STRINGS]
    assert await write(engine, autojump_clock, tombstones, batch_size=667) < full / 2


@pytest.mark.parametrize("first", [HEADER, (MARKER, ELEMENT)])
async def test_live_data_is_not_rewritten(
    engine: Engine, autojump_clock: MockClock, first: tuple[bytes, bytes]
) -> None:
    await write(engine, autojump_clock, [first, *ELEMENTS[1:], *STRINGS])
    before = engine.statistics()
    assert before.levels[0].tables == 0
    await write(engine, autojump_clock, [(key, encode_tombstone(2)) for key, _ in STRINGS[:100]])
    assert engine.statistics().compactions == before.compactions


async def test_space_is_freed_after_a_backup(engine: Engine, autojump_clock: MockClock) -> None:
    full = await write(engine, autojump_clock, [HEADER, *ELEMENTS])
    async with engine.backups.pin_all():
        await write(engine, autojump_clock, [(KEY, encode_tombstone(2))])
    await trio.sleep(120)
    assert sum(level.bytes for level in engine.statistics().levels) < full / 10


async def test_failed_compactions_are_repeated(engine: Engine, autojump_clock: MockClock) -> None:
    full, files = await write(engine, autojump_clock, [HEADER, *ELEMENTS]), engine.store.files
    assert isinstance(files, CrashableFileSystem)
    batch = WriteBatch()
    batch.put(KEY, encode_tombstone(2))
    engine.store.commit(batch)
    await engine.flush()
    files.on_call = FailWhile(errno.EMFILE, lambda operation, _: operation == "map")
    await trio.sleep(3600)
    files.on_call = None
    await trio.sleep(120)
    assert sum(level.bytes for level in engine.statistics().levels) < full / 10


async def test_replaced_tables_are_not_searched_one_by_one(
    engine: Engine, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Reports pile up while levels are due. A search takes 1 ms with 16,000 tables."""
    searched, compactor = list[int](), engine._compactor
    monkeypatch.setattr(Version, "find", lambda _, number: searched.append(number))
    compactor.garbage.to_merge.update(range(100))
    compactor.garbage.to_rewrite.update(range(100))
    assert not await compactor.step()
    assert not searched


async def test_random_deletions_cause_few_extra_compactions(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Half of the keys are deleted at any time, so newer tables hide much of each older one."""

    async def count_compactions() -> int:
        rng, engine = Random(1), new_engine(CompactionStrategy.TIERED)
        async with trio.open_nursery() as nursery:
            await nursery.start(engine.run)
            await write(engine, autojump_clock, STRINGS)
            for _ in range(60):
                deleted = [(key, encode_tombstone(2)) for key, _ in rng.sample(STRINGS, 100)]
                await write(engine, autojump_clock, deleted + rng.sample(STRINGS, 100), 200)
            compactions = engine.statistics().compactions
            nursery.cancel_scope.cancel()
        return compactions

    with_hints = await count_compactions()
    monkeypatch.setattr(GarbageFinder, "_check", lambda *_: None)
    assert with_hints < 1.15 * await count_compactions()
