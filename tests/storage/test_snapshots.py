"""A partition goes from one engine to another as files."""

import errno
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager, suppress
from itertools import count
from random import Random
from typing import Any

import pytest
import trio
import trio.testing
from attrs import evolve

from storage.blocking import run_inline
from storage.engine import Engine
from storage.entry_format import EntryKind, KeyCounts, encode_effects, encode_entry
from storage.errors import CorruptionError, GroupChangedError, StorageError, WriteRefusedError
from storage.filenames import segment_name, table_name
from storage.group_state import GroupState, SplitPart, encode_split, key_ranges
from storage.keys import PACK_SHORT_KEY
from storage.options import FsyncPolicy, StorageOptions
from storage.records import encode_string, encode_tombstone, is_tombstone
from storage.snapshots import PartitionSnapshot
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Chunk, Table
from tests.harness.crashable_files import MODES, CrashableFileSystem
from tests.harness.failing_files import FailWhile, crash_at, fail_at

SLOTS = {1: ((0, 2),), 2: ((3, 3), (5, 6)), 3: ((4, 4), (7, 7))}
GROUPS = {number: key_ranges(slots) for number, slots in SLOTS.items()}


@asynccontextmanager
async def running(files: CrashableFileSystem, **changes: Any) -> AsyncIterator[Engine]:
    """An engine with its tasks."""
    options = StorageOptions(
        "sim",
        segment_bytes_override=4096,
        table_bytes_override=2048,
        level1_bytes_override=4096,
        level0_compaction_tables=2,
        block_bytes=512,
        workers=0,
        cache_size_mb=1,
        compaction_throughput_mb=0,
    )
    engine = Engine(evolve(options, **changes), files, run_blocking=run_inline)
    async with trio.open_nursery() as nursery:
        await nursery.start(engine.run)
        yield engine
        nursery.cancel_scope.cancel()


def live(engine: Engine, group: int) -> dict[bytes, bytes]:
    """The records of a partition."""
    return {
        key: record
        for part in GROUPS[group]
        for key, record in engine.store.scan(part.start, part.end)
        if not is_tombstone(record)
    }


async def write(engine: Engine, rng: Random, groups: list[int], count: int, term: int = 1) -> None:
    """Append entries with random keys and apply them."""
    for number in range(count):
        group = rng.choice(groups)
        if group not in engine.groups.logs:
            engine.groups.create({group: GroupState(slots=SLOTS[group])})
        log = engine.groups.logs[group]
        effects = []
        for _ in range(3):
            part = rng.choice(GROUPS[group])
            slot = rng.randrange(*(int.from_bytes(key) for key in (part.start, part.end)))
            key = PACK_SHORT_KEY[2](slot, 0, b"%02d" % rng.randint(0, 30))
            record = encode_string(log.last + 1, rng.randbytes(30))
            if rng.random() < 0.2:
                record = encode_tombstone(log.last + 1)
            effects.append((key, record))
        counts = [KeyCounts(0, log.last, 0)]
        entry = encode_effects(group, term, log.last + 1, log.last + 1, effects, counts)
        engine.groups.append([log], [entry])
        engine.groups.apply(log, log.last)
        if number % 8 == 0:
            await trio.testing.wait_all_tasks_blocked()


async def receive(
    engine: Engine, snapshot: PartitionSnapshot, contents: list[bytes]
) -> PartitionSnapshot:
    received = await engine.snapshots.receive(snapshot)
    for table, content in zip(received.tables, contents, strict=True):
        await engine.snapshots.write(table, 0, content)
    return received


async def install(engine: Engine, snapshot: PartitionSnapshot, contents: list[bytes]) -> None:
    """Write the files of a snapshot and exchange the old copy of group 2 for them."""
    await engine.snapshots.install({2: await receive(engine, snapshot, contents)})


def catch_up(source: Engine, target: Engine) -> None:
    """Append and apply the entries of group 2 that follow the snapshot."""
    log, behind = source.groups.logs[2], target.groups.logs[2]
    while behind.last < log.last:
        entries = source.groups.read_tail({log: behind.last + 1}, 1000)
        target.groups.append([behind] * len(entries), entries)
    target.groups.apply(behind, behind.last)


async def make(engine: Engine, group: int = 2) -> tuple[PartitionSnapshot, list[bytes]]:
    """Return a snapshot of a group and its files, which are removed."""
    snapshot = await engine.snapshots.make(engine.groups.logs[group])
    contents = [engine.store.files.read(table_name(table.number)) for table in snapshot.tables]
    await engine.snapshots.remove(snapshot)
    return snapshot, contents


@pytest.mark.parametrize("seed", range(4))
async def test_a_snapshot_replaces_an_old_copy(
    seed: int, autojump_clock: trio.testing.MockClock
) -> None:
    rng = Random(seed)
    source_files, files = CrashableFileSystem(), CrashableFileSystem()
    async with running(source_files) as source, running(files) as target:
        await write(source, rng, [1, 2, 3], 150, term=2)
        await write(target, rng, [1, 2, 3], 150)
        log = target.groups.logs[2]
        others = live(target, 1) | live(target, 3)
        snapshot, contents = await make(source)
        await write(source, rng, [2], 20, term=2)
        # An entry of a deposed leader, which no table has.
        entry = encode_effects(2, 1, log.last + 1, 9, [(b"\0\3old", encode_string(9, b""))])
        target.groups.append([log], [entry])
        await install(target, snapshot, contents)
        log = target.groups.logs[2]
        last = log.last
        catch_up(source, target)
        expected = live(source, 2)
        assert (log.start, log.last) == (last, source.groups.logs[2].last)
        for _ in range(2):
            assert live(target, 2) == expected
            assert live(target, 1) | live(target, 3) == others
            await write(target, rng, [1], 30)
            others = live(target, 1) | live(target, 3)
    for clone in (files.process_clone(), files.crash_clone(rng, "dropped")):
        async with running(clone) as target:
            log = target.groups.logs[2]
            end = source.groups.logs[2].last
            assert (log.start, log.applied, log.last) == (last, end, end)
            assert log.counts == KeyCounts(0, end - 1, 0)
            assert live(target, 2) == expected
            assert live(target, 1) | live(target, 3) == others
            await write(target, rng, [2], 30, term=3)
            assert target.groups.read_tail({log: last + 1}, 1 << 20)


async def run_install(
    files: CrashableFileSystem, snapshot: PartitionSnapshot, contents: list[bytes]
) -> None:
    """Install the snapshot in a process of its own."""
    async with running(files) as engine:
        await install(engine, snapshot, contents)


async def test_a_crash_leaves_one_of_both_copies(
    autojump_clock: trio.testing.MockClock,
) -> None:
    rng = Random(7)
    files = CrashableFileSystem()
    async with running(CrashableFileSystem()) as source, running(files) as target:
        await write(source, rng, [1, 2, 3], 60, term=2)
        await write(target, rng, [1, 2, 3], 60)
        await source.flush()
        snapshot, contents = await make(source)
        old, new = live(target, 2), live(source, 2)
        others = live(target, 1) | live(target, 3)
    undisturbed = files.process_clone()
    await run_install(undisturbed, snapshot, contents)
    found = set()
    for call in range(1, undisturbed.calls, 9):
        crashed = files.process_clone()
        crashed.on_call = crash_at(call)
        with pytest.raises(BaseExceptionGroup):
            await run_install(crashed, snapshot, contents)
        async with running(crashed.crash_clone(Random(call), "torn")) as engine:
            log = engine.groups.logs[2]
            assert live(engine, 2) == (new if log.start else old)
            assert live(engine, 1) | live(engine, 3) == others
            found.add(log.start > 0)
    assert found == {False, True}


async def test_a_split_gives_up_slots_only_together_with_their_new_group(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        engine.groups.create({1: GroupState(slots=((0, 7),))})
        log, kept = engine.groups.logs[1], {2: GroupState(slots=SLOTS[2])}
        effects = [(PACK_SHORT_KEY[1](slot, 0, b"k"), encode_string(9, b"")) for slot in (3, 4)]
        body = encode_split([SplitPart(1, SLOTS[1])])
        engine.groups.append([log], [encode_effects(1, 1, 1, 9, effects)])
        engine.groups.append([log], [encode_entry(EntryKind.SPLIT, 1, 1, 2, 9, body)])
        engine.groups.apply(log, 1)
        files.on_call = fail_at(files.calls + 1, errno.EIO)
        with pytest.raises(StorageError):
            engine.groups.shed(log, kept)
        await trio.sleep(3)
        await engine.flush()
        assert not await engine.snapshots.reclaim()
        async with running(files.process_clone()) as before:
            assert before.groups.logs[1].slots == ((0, 7),)
        engine.groups.shed(log, kept)
        assert await engine.snapshots.reclaim()
        async with running(files.process_clone()) as after:
            assert [it.slots for it in after.groups.logs.values()] == [SLOTS[1], SLOTS[2]]
            assert live(after, 2) and not live(after, 3)


async def shed_with_failed_call(
    number: int, autojump_clock: trio.testing.MockClock
) -> tuple[bool, list[CrashableFileSystem]]:
    """Gives up slots, fsyncs, flushes and reclaims, while one system call fails.

    Returns:
        Whether there were so many calls, and the files after a crash at each later call.
    """
    files, clones = CrashableFileSystem(), []
    async with running(files) as engine:
        engine.groups.create({1: GroupState(slots=((0, 7),))})
        log, body = engine.groups.logs[1], encode_split([SplitPart(1, SLOTS[1])])
        effects = [(PACK_SHORT_KEY[1](3, 0, b"k"), encode_string(9, b""))]
        engine.groups.append([log], [encode_effects(1, 1, 1, 9, effects)])
        engine.groups.append([log], [encode_entry(EntryKind.SPLIT, 1, 1, 2, 9, body)])
        engine.groups.apply(log, 1)
        engine.groups.mark()
        await engine.sync()
        failing = files.calls + number

        def fail(call: int, operation: str, name: str) -> None:
            if call == failing:
                raise OSError(errno.EIO, "failed", name)
            if failing < call <= failing + 12:
                mode = MODES[call % len(MODES)]
                clones.extend((files.process_clone(), files.crash_clone(Random(call), mode)))

        files.on_call = fail
        while True:
            with suppress(StorageError, OSError):
                if log.applied == 1:
                    engine.groups.shed(log, {2: GroupState(slots=SLOTS[2])})
                await engine.sync()
                await engine.flush()
                await engine.snapshots.reclaim()
                return files.calls >= failing, [*clones, files.process_clone()]
            await trio.sleep(3)


async def test_no_failed_sync_and_no_crash_separates_a_split_from_its_new_group(
    autojump_clock: trio.testing.MockClock,
) -> None:
    for number in count(1):
        has_failed, clones = await shed_with_failed_call(number, autojump_clock)
        for clone in clones:
            async with running(clone) as found:
                slots = [log.slots for log in found.groups.logs.values()]
                assert slots in ([((0, 7),)], [SLOTS[1], SLOTS[2]]) and live(found, 2), number
        if not has_failed:
            break
    assert number > 10


async def test_kept_records_of_a_replaced_copy_survive_any_crash(
    autojump_clock: trio.testing.MockClock,
) -> None:
    rng, files = Random(7), CrashableFileSystem()
    async with running(CrashableFileSystem()) as source, running(files) as target:
        await write(source, rng, [1], 20, term=2)
        target.groups.create({1: GroupState(slots=((0, 7),))})
        log = target.groups.logs[1]
        for slot in (3, 5):  # only the memtable has the second record
            await target.flush()
            effects = [(PACK_SHORT_KEY[3](slot, 0, b"old"), encode_string(9, b""))]
            target.groups.append([log], [encode_effects(1, 1, log.last + 1, 99, effects)])
            target.groups.apply(log, log.last)
        target.groups.mark()
        await target.sync()
        old, received = live(target, 2), await receive(target, *await make(source, 1))
        crashes: list[CrashableFileSystem] = []
        files.on_call = lambda *_: crashes.append(files.crash_clone(rng, "torn"))
        await target.snapshots.install({1: received}, kept={2: GroupState(slots=SLOTS[2])})
        files.on_call = None
        crashes.append(files.crash_clone(rng, "torn"))
    found = set()
    for crashed in crashes[::-2]:
        async with running(crashed) as engine:
            found.add(is_new := 2 in engine.groups.logs)
            assert engine.groups.logs[1].slots == (SLOTS[1] if is_new else ((0, 7),))
            assert live(engine, 2) == old and len(old) == 2
    assert found == {False, True}


@pytest.mark.parametrize("groups", [[1, 2, 3], [2, 3]])
async def test_the_parts_of_a_missed_split_are_installed_together_at_any_crash(
    groups: list[int], autojump_clock: trio.testing.MockClock
) -> None:
    rng, files = Random(7), CrashableFileSystem()
    async with running(CrashableFileSystem()) as source, running(files) as target:
        await write(source, rng, [1, 2, 3], 60, term=2)
        await source.flush()
        target.groups.create({1: GroupState(slots=((0, 7),))})
        await write(target, rng, [1], 30)
        log = target.groups.logs[1]
        effects = [(PACK_SHORT_KEY[3](3, 0, b"old"), encode_string(9, b""))]
        target.groups.append([log], [encode_effects(1, 1, log.last + 1, 99, effects)])
        target.groups.apply(log, log.last)
        await target.flush()
        await write(target, rng, [1], 3)
        target.groups.mark()
        await target.sync()
        old, new = ([live(engine, n) for n in groups] for engine in (target, source))
        received = {n: await receive(target, *await make(source, n)) for n in groups}
        crashes: list[CrashableFileSystem] = []
        files.on_call = lambda *_: crashes.append(files.crash_clone(rng, "torn"))
        await target.snapshots.install(received, [] if 1 in groups else [1])
        await target.flush()
        files.on_call = None
    found = set()
    for crashed in crashes[::-3]:
        async with running(crashed) as engine:
            found.add(is_new := 2 in engine.groups.logs)
            assert sorted(engine.groups.logs) == (groups if is_new else [1])
            assert [live(engine, n) for n in groups] == (new if is_new else old)
    assert found == {False, True}


async def test_a_repair_keeps_the_log_and_later_writes_at_any_crash(
    autojump_clock: trio.testing.MockClock,
) -> None:
    rng, files = Random(7), CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, rng, [1, 2, 3], 20)
        snapshot, contents = await make(engine)
        await write(engine, rng, [1, 2], 40)
        log, right = engine.groups.logs[2], live(engine, 2)
        engine.store.apply([(min(right), encode_string(1, b"wrong"))], 1)
        uncommitted = encode_effects(2, 1, log.last + 1, 99, [(max(right), encode_tombstone(99))])
        engine.groups.append([log], [uncommitted])
        await engine.flush()
        wrong, others = live(engine, 2), live(engine, 1) | live(engine, 3)
        received = await receive(engine, snapshot, contents)
        crashes: list[CrashableFileSystem] = []
        files.on_call = lambda *_: crashes.append(files.crash_clone(rng, "torn"))
        await engine.snapshots.repair(log, received)
        files.on_call = None
        assert live(engine, 2) == right
    found = set()
    for crashed in crashes[::-5]:
        async with running(crashed) as engine:
            assert list(engine.groups.logs[2].waiting) == [uncommitted]
            assert live(engine, 2) in (right, wrong)
            assert live(engine, 1) | live(engine, 3) == others
            found.add(live(engine, 2) == right)
    assert found == {False, True}


@pytest.mark.parametrize("later_writes", [1, 40])
async def test_entries_after_a_read_error_are_readable_or_reported_as_gone(
    later_writes: int, autojump_clock: trio.testing.MockClock
) -> None:
    """Otherwise, a replica that needs them would wait instead of getting a snapshot."""
    rng, files = Random(1), CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, rng, [2], 2)
        log = engine.groups.logs[2]
        files.on_call = FailWhile(errno.EIO, lambda call, _: call == "read")
        assert not engine.groups.read_tail({log: 1}, 1000)
        files.on_call = None
        await write(engine, rng, [2], later_writes)
        assert engine.groups.read_tail({log: 3}, 1000) or log.start >= 3


async def test_other_partitions_stay_unreadable_when_a_lost_table_is_replaced_for_one(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [1, 2, 3], 12)
        await engine.flush()
        snapshot, contents = await make(engine)
        expected = live(engine, 2)
    for name in files.names():
        if name.endswith(".sst"):
            files.unlink(name)
    await run_install(files, snapshot, contents)
    async with running(files) as engine:
        assert live(engine, 2) == expected
        assert await engine.snapshots.find_lost_slots() == ((0, 2), (4, 4), (7, 7))
        with pytest.raises(CorruptionError):
            live(engine, 1)


async def test_a_snapshot_does_not_wait_for_a_slow_compaction(
    autojump_clock: trio.testing.MockClock,
) -> None:
    rng = Random(1)
    async with running(CrashableFileSystem()) as engine:
        engine.reconfigure(evolve(engine.store.options, compaction_throughput_mb=1))
        await write(engine, rng, [2], 1)
        key, record = next(iter(live(engine, 2))), encode_string(2, rng.randbytes(300_000))
        log = engine.groups.logs[2]
        for _ in range(2):
            engine.groups.append([log], [encode_effects(2, 1, log.last + 1, 2, [(key, record)])])
            engine.groups.apply(log, log.last)
            await engine.flush()
        await trio.testing.wait_all_tasks_blocked()
        with trio.fail_after(0.01):
            table = (await engine.snapshots.make(log)).tables[0]
        whole = engine.store.files.read(table_name(table.number))
        for offset in (0, 1, 131_072, 200_000, table.size - 1, table.size + 1):
            assert await engine.snapshots.read(table, offset, 140_000) == whole[offset:][:140_000]


async def test_a_failed_sync_does_not_bring_back_the_log_of_a_replaced_copy(
    autojump_clock: trio.testing.MockClock,
) -> None:
    def fail_once(call: int, operation: str, name: str) -> None:
        if operation == "sync" and name.endswith(".wal"):
            files.on_call = None
            raise OSError(errno.EIO, "Input/output error")

    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [1], 1)
        await write(engine, Random(1), [2], 3)
        await engine.flush()
        snapshot, contents = await make(engine)
        expected, log = live(engine, 2), engine.groups.logs[2]
        await trio.sleep(5.5)
        for _ in range(5):
            engine.groups.append([log], [encode_effects(2, 1, log.last + 1, 9, [])])
        engine.groups.apply(log, log.last)
        files.on_call = fail_once
        await install(engine, snapshot, contents)
        assert engine.statistics().sync_failures == 1
        clone = files.process_clone()
    async with running(clone) as engine:
        assert (engine.groups.logs[2].last, live(engine, 2)) == (3, expected)


async def test_damage_of_a_replaced_table_is_not_reported(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [2], 3)
        await engine.flush()
        (name,) = [name for name in files.names() if name.endswith(".sst")]
        copy = engine.snapshots.freeze(engine.groups.logs[2])
        await install(engine, *await make(engine))
        files.open_append(name).write_at(0, b"damage")
        with pytest.raises(CorruptionError):
            await engine.snapshots.digest(copy)
        assert not engine.statistics().damaged_tables


@pytest.mark.parametrize("is_dropped", [False, True])
async def test_a_copy_is_removed_without_room_to_merge_level_0(
    autojump_clock: trio.testing.MockClock, is_dropped: bool
) -> None:
    rng, files = Random(0), CrashableFileSystem()
    sizes = {"segment_bytes_override": 1 << 20, "table_bytes_override": 1 << 14}
    async with running(files, level1_bytes_override=1 << 20, disk_reserve_mb=0, **sizes) as engine:
        await write(engine, rng, [1, 2, 3], 20)
        log = engine.groups.logs[1]
        for keys in (200, 1, 1):  # the last flush stays in level 0
            record = encode_string(log.last + 1, rng.randbytes(2000))
            effects = [(PACK_SHORT_KEY[3](0, 0, b"%03d" % n), record) for n in range(keys)]
            engine.groups.append([log], [encode_effects(1, 1, log.last + 1, 1, effects)])
            engine.groups.apply(log, log.last)
            await write(engine, rng, [2], 1)
            await engine.flush()
            await trio.sleep(1)
        others = live(engine, 1) | live(engine, 3)
        assert engine.statistics().levels[0].tables == 1
        state = engine.groups.logs[2].state()
        files.capacity = sum(map(files.size, files.names())) + 150_000
        if is_dropped:
            engine.groups.drop(engine.groups.logs[2])
            while await engine.snapshots.reclaim():
                pass
        else:
            await engine.snapshots.install({2: PartitionSnapshot(state, ())})
        assert not live(engine, 2) and live(engine, 1) | live(engine, 3) == others


async def test_a_group_that_replaces_a_fresh_snapshot_sends_its_own_state_and_records(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """A removed node forms a cluster, whose partition has the same number and slots."""
    rng = Random(0)
    async with running(CrashableFileSystem()) as source, running(CrashableFileSystem()) as target:
        await write(source, rng, [2], 10, term=2)
        await install(target, *await make(source))
        target.groups.create({2: GroupState("second", SLOTS[2])}, [target.groups.logs[2]])
        await write(target, rng, [2], 3)
        snapshot, contents = await make(target)
        assert snapshot.state == target.groups.logs[2].state()
        await install(source, snapshot, contents)
        assert live(source, 2) == live(target, 2)


@pytest.mark.parametrize("damage", ["a bit", "zeros", "the end"])
async def test_damaged_entries_are_never_read_for_a_replica(
    damage: str, autojump_clock: trio.testing.MockClock
) -> None:
    """They are reported as gone, so the replica gets a snapshot instead of waiting."""
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [2], 6)
        log = engine.groups.logs[2]
        entries = engine.groups.read_tail({log: 1}, 1 << 20)
        await engine.flush()
        name = min(name for name in files.names() if name.endswith(".wal"))
        file, offset = files.open_append(name), files.read(name).index(entries[3])
        if damage == "a bit":
            file.write_at(offset + len(entries[3]) - 1, bytes([entries[3][-1] ^ 1]))
        elif damage == "zeros":
            file.write_at(offset - 20, bytes(200))
        else:
            file.truncate(offset)
        found: list[bytes] = []
        for _ in entries:
            if log.start <= len(found) < log.last:
                found += engine.groups.read_tail({log: len(found) + 1}, 1 << 20)
        assert found == entries[: len(found)] and len(found) < 4 <= log.start


@pytest.mark.parametrize("reason", ["an I/O error", "a trimmed log"])
async def test_a_failed_repair_changes_nothing_and_leaves_no_files(
    reason: str, autojump_clock: trio.testing.MockClock
) -> None:
    rng, files = Random(7), CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, rng, [2], 5)
        snapshot, contents = await make(engine)
        await write(engine, rng, [2], 5)
        await engine.flush()
        await trio.sleep(1)
        log, before = engine.groups.logs[2], (live(engine, 2), files.names())
        received = await receive(engine, snapshot, contents)
        if reason == "a trimmed log":
            log.forget(log.applied - 1)
        else:
            files.on_call = FailWhile(errno.EIO, lambda call, it: call != "read" and ".wal" in it)
        with trio.fail_after(60), pytest.raises(StorageError):
            await engine.snapshots.repair(log, received)
        await engine.snapshots.remove(received)
        assert live(engine, 2) == before[0]
        assert {name for name in files.names() if name.endswith(".sst")} <= set(before[1])


async def test_a_snapshot_must_leave_room_for_the_log(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [2], 5)
        snapshot, contents = await make(engine)
        files.capacity = sum(map(files.size, files.names())) + sum(map(len, contents)) + 4096
        with pytest.raises(WriteRefusedError, match="no room"):
            await engine.snapshots.receive(snapshot)


async def test_a_failed_sync_of_a_whole_sealed_segment_keeps_the_states_of_its_groups(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(files, replication_backlog_mb=0) as engine:
        await write(engine, Random(1), [1, 2], 8)
        await trio.sleep(1)
        store = engine.store
        assert store.seal()
        store.note_spare(store.log.reserve(store.log.spare_name()))
        log, key = engine.groups.logs[2], PACK_SHORT_KEY[1](3, 0, b"k")
        entry = encode_effects(2, 1, log.last + 1, 99, [(key, encode_string(99, b""))])
        engine.groups.append([log], [entry])
        engine.groups.apply(log, log.last)
        sealed = "sync", segment_name(store.log.writer.number)
        files.on_call = FailWhile(errno.EIO, lambda *call: call == sealed)
        assert store.seal()
        await trio.sleep(5)
        assert engine.statistics().sync_failures == 1
        await write(engine, Random(1), [1], 1)
        await engine.flush()
        expected = log.applied, live(engine, 2)
    async with running(files.crash_clone(Random(1), "dropped")) as engine:
        assert (engine.groups.logs[2].applied, live(engine, 2)) == expected


async def test_no_backup_is_made_of_a_group_that_does_not_commit_or_is_gone(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with running(CrashableFileSystem()) as engine:
        await write(engine, Random(1), [2], 3)
        log = engine.groups.logs[2]
        engine.groups.append([log], [encode_effects(2, 1, log.last + 1, 9, [])])
        with trio.fail_after(60), pytest.raises(WriteRefusedError, match="does not commit"):
            await engine.backups.pin_group(log).__aenter__()
        engine.groups.apply(log, log.last)
        engine.groups.drop(log)
        with pytest.raises(GroupChangedError):
            await engine.backups.pin_group(log).__aenter__()


async def test_a_dropped_group_does_not_return_without_its_lost_table(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """Its reads would find no records, or older ones, instead of failing."""
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [1], 3)
        await engine.flush()
    files.unlink(table_name(1))
    async with running(files, fsync=FsyncPolicy.NO) as engine:
        await trio.sleep(5)
        engine.groups.drop(engine.groups.logs[1])
        assert await engine.snapshots.reclaim()
        async with running(files.crash_clone(Random(1), "dropped")) as found:
            assert not found.groups.logs


@pytest.mark.parametrize("work", ["reclaim", "install"])
async def test_a_table_that_cannot_be_opened_for_a_while_keeps_the_only_copy(
    autojump_clock: trio.testing.MockClock, work: str
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [1, 2, 3], 12)
        await engine.flush()
        snapshot, contents = await make(engine)
        expected = live(engine, 1)
    tables = [name for name in files.names() if name.endswith(".sst")]
    files.on_call = FailWhile(errno.EIO, lambda call, name: call == "map" and name in tables)
    async with running(files) as engine:
        if work == "reclaim":
            engine.groups.drop(engine.groups.logs[2])
            assert not await engine.snapshots.reclaim()
        else:
            received = await receive(engine, snapshot, contents)
            with pytest.raises(CorruptionError, match="no intact copy"):
                await engine.snapshots.install({2: received}, find_sole=lambda: SLOTS[1])
    files.on_call = None
    async with running(files) as engine:
        assert live(engine, 1) == expected


async def test_a_reclaim_that_cannot_sync_the_log_leaves_no_new_table(
    autojump_clock: trio.testing.MockClock,
) -> None:
    def fail_log(call: int, operation: str, name: str) -> None:
        if operation == "map" and 2 in engine.groups.logs:  # during the merge
            engine.groups.drop(engine.groups.logs[2])
        if operation == "sync" and name.endswith(".wal") and not engine.groups.logs:
            raise OSError(errno.EIO, "Input/output error")

    files = CrashableFileSystem()
    async with running(files, fsync=FsyncPolicy.NO) as engine:
        await write(engine, Random(1), [1, 2], 9)
        await engine.flush()
        before = {name for name in files.names() if name.endswith(".sst")}
        engine.groups.drop(engine.groups.logs[1])
        files.on_call = fail_log
        with pytest.raises(WriteRefusedError):
            await engine.snapshots.reclaim()
        assert {name for name in files.names() if name.endswith(".sst")} == before
        files.on_call = None


async def test_an_installed_snapshot_survives_a_power_failure(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(CrashableFileSystem()) as source, running(files) as target:
        await write(source, Random(1), [2], 5)
        await install(target, *await make(source))
        async with running(files.crash_clone(Random(1), "dropped")) as engine:
            assert live(engine, 2) == live(source, 2) != {}


async def test_the_log_after_an_empty_snapshot_is_durable(
    autojump_clock: trio.testing.MockClock,
) -> None:
    """The receiver may discard its own copies of these entries."""
    files = CrashableFileSystem()
    async with running(files) as engine:
        engine.groups.create({2: GroupState(slots=SLOTS[2])})
        await engine.flush()
        await trio.sleep(5.5)
        await write(engine, Random(1), [2], 1)
        assert not (await make(engine))[0].tables
        async with running(files.crash_clone(Random(1), "dropped")) as found:
            assert found.groups.logs[2].last == 1


@pytest.mark.parametrize("applied", [3, 5])
@pytest.mark.parametrize("is_sealed", [False, True])
async def test_the_log_of_a_replaced_copy_does_not_return(
    is_sealed: bool, applied: int, autojump_clock: trio.testing.MockClock
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [2], 3)
        received, log = await receive(engine, *await make(engine)), engine.groups.logs[2]
        await trio.sleep(5)
        for _ in range(5):
            engine.groups.append([log], [encode_effects(2, 1, log.last + 1, 9, [])])
        engine.groups.apply(log, applied)
        files.on_call = FailWhile(errno.EIO, lambda _, name: name.startswith("MANIFEST"))
        async with trio.open_nursery() as nursery:
            nursery.start_soon(engine.snapshots.install, {2: received})
            await trio.sleep(0.5)
            assert not is_sealed or engine.store.seal()
            files.on_call = None
        clones = [files.process_clone()]
        await engine.flush()
    for clone in (*clones, files):
        async with running(clone) as engine:
            assert engine.groups.logs[2].last == 3


async def test_a_snapshot_of_one_part_does_not_undo_a_recent_split(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    async with running(files) as engine:
        engine.groups.create({1: GroupState(slots=((0, 7),))})
        await engine.flush()
        log, body = engine.groups.logs[1], encode_split([SplitPart(n, SLOTS[n]) for n in SLOTS])
        engine.groups.append([log], [encode_entry(EntryKind.SPLIT, 1, 1, 1, 9, body)])
        engine.groups.apply(log, 1)
        await engine.snapshots.install({1: PartitionSnapshot(log.state(), ())})
        async with running(files.process_clone()) as found:
            assert sorted(found.groups.logs) == [1, 2, 3]


async def test_freeing_space_spares_a_group_that_is_created_meanwhile(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(CrashableFileSystem()) as engine:
        await write(engine, Random(1), [2], 3)
        await engine.flush()
        engine.groups.drop(engine.groups.logs[2])

        async def search_slowly(*_: object) -> bool:
            await write(engine, Random(2), [2], 3)
            await engine.flush()
            return True

        monkeypatch.setattr(engine.snapshots, "_has_records", search_slowly)
        await engine.snapshots.reclaim()
        assert live(engine, 2)


async def test_a_group_that_is_dropped_during_an_installation_does_not_return_without_its_table(
    autojump_clock: trio.testing.MockClock,
) -> None:
    def drop(call: int, operation: str, name: str) -> None:
        if operation == "map" and 1 in engine.groups.logs:
            engine.groups.drop(engine.groups.logs[1])

    files = CrashableFileSystem()
    async with running(files) as engine:
        await write(engine, Random(1), [1, 2], 9)
        await engine.flush()
    files.unlink(table_name(1))
    async with running(files, fsync=FsyncPolicy.NO) as engine:
        files.on_call = drop
        await engine.snapshots.install({2: PartitionSnapshot(engine.groups.logs[2].state(), ())})
        async with running(files.crash_clone(Random(1), "dropped")) as found:
            assert list(found.groups.logs) == [2]


async def test_sizes_and_key_counts_do_not_examine_every_table_for_every_range(
    autojump_clock: trio.testing.MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    slots = tuple((slot, slot) for slot in range(0, 60, 2))
    effects = [(PACK_SHORT_KEY[1](slot, 0, b"k"), encode_string(9, b"")) for slot, _ in slots]
    files = CrashableFileSystem()
    async with running(CrashableFileSystem()) as source, running(files) as target:
        source.groups.create({2: GroupState(slots=slots)})
        log = source.groups.logs[2]
        source.groups.append([log], [encode_effects(2, 1, 1, 9, effects)])
        source.groups.apply(log, 1)
        await source.flush()
        snapshot, contents = await make(source)
        assert len(snapshot.tables) == len(slots)
        await install(target, snapshot, contents)
        calls, overlaps = count(), TableMetadata.overlaps

        def counted(table: TableMetadata, start: bytes, end: bytes) -> bool:
            next(calls)
            return overlaps(table, start, end)

        monkeypatch.setattr(TableMetadata, "overlaps", counted)
        assert target.snapshots.size_bytes(slots) > 0
        assert next(calls) <= len(slots)
        scans, chunks = count(), Table.chunks

        def scanned(table: Table, start: bytes, end: bytes, *, keep: bool) -> Iterator[Chunk]:
            next(scans)
            return chunks(table, start, end, keep=keep)

        monkeypatch.setattr(Table, "chunks", scanned)
        error = await target.snapshots.count_error(target.groups.logs[2])
        assert error.keys == next(scans) == len(slots)


@pytest.mark.parametrize(("first", "last"), [(2, 2), (2, 3), (3, 4), (3, 5), (4, 4), (6, 7)])
async def test_a_received_table_must_be_within_one_slot_range(
    first: int, last: int, autojump_clock: trio.testing.MockClock
) -> None:
    table = TableMetadata(1, 100, first.to_bytes(2), last.to_bytes(2))
    async with running(CrashableFileSystem()) as target:
        with pytest.raises(CorruptionError, match="do not fit its slots"):
            await target.snapshots.receive(PartitionSnapshot(GroupState(slots=SLOTS[2]), (table,)))
