"""Replicated groups on an engine whose tasks are stepped by hand."""

import errno
from contextlib import suppress

import attrs
import pytest
import trio
import trio.testing
from hypothesis import given
from hypothesis import strategies as st

from storage.blocking import run_inline
from storage.engine import Engine
from storage.entry_format import (
    KeyCounts,
    encode_committed,
    encode_effects,
    encode_empty,
    encode_payload,
)
from storage.errors import BatchTooLargeError, CorruptionError, DiskFullError, StorageError
from storage.group_state import GroupState, is_live, other_slots
from storage.keys import metadata_key, slot_of
from storage.options import FsyncPolicy, StorageOptions
from storage.records import WriteBatch, encode_string, encode_tombstone
from storage.wal import backlog
from storage.wal.reader import SegmentReader
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile

KEYS = [b"\x01a", b"\x01b"]


def open_engine(
    files: CrashableFileSystem, backlog_mb: int = 1, segment_bytes: int = 4096
) -> Engine:
    """An open engine without tasks."""
    options = StorageOptions(
        "sim",
        segment_bytes_override=segment_bytes,
        replication_backlog_mb=backlog_mb,
        workers=0,
        cache_size_mb=1,
    )
    engine = Engine(options, files, run_blocking=run_inline)
    engine.open()
    return engine


def append(engine: Engine, group: int, value: bytes, key: bytes = KEYS[0], term: int = 1) -> None:
    """Append an entry that sets a key."""
    log = engine.groups.logs[group]
    record = encode_string(log.last + 1, value)
    counts = [KeyCounts(0, log.last + 1, 0)]
    entry = encode_effects(group, term, log.last + 1, log.last + 1, [(key, record)], counts)
    engine.groups.append([log], [entry])


async def seal(engine: Engine) -> None:
    """Begin the next segment; the sealed memtable is not flushed yet."""
    if engine.store.log.spare is None:
        engine.store.note_spare(engine.store.log.reserve(engine.store.log.spare_name()))
    assert engine.store.seal()


async def test_an_entry_is_visible_when_it_is_applied() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    append(engine, 5, b"one")
    append(engine, 5, b"two")
    engine.groups.apply(log, 1)
    assert engine.store.get(KEYS[0]) == encode_string(1, b"one")
    await seal(engine)
    await engine.background_step()
    assert not engine.store.seals
    assert dict(engine.store.scan(b"", b"\xff")) == {KEYS[0]: encode_string(1, b"one")}
    engine = open_engine(files.process_clone())
    log = engine.groups.logs[5]
    assert (log.applied, log.last, log.counts) == (1, 2, KeyCounts(0, 1, 0))
    assert engine.store.get(KEYS[0]) == encode_string(1, b"one")
    engine.groups.apply(log, 2)
    assert engine.store.get(KEYS[0]) == encode_string(2, b"two")


@given(
    st.dictionaries(st.tuples(st.integers(1, 3), st.integers(0, 9)), st.booleans(), max_size=12)
)
def test_a_group_whose_count_is_0_is_searched_for_keys(
    is_present: dict[tuple[int, int], bool],
) -> None:
    """Records are given by keyspace id and key. The group has keyspace 2 and two slot ranges."""
    names = sorted([b"%d" % number for number in range(10)], key=slot_of)
    slots = tuple([(slot_of(names[first]), slot_of(names[first + 2])) for first in (1, 6)])
    engine, batch = open_engine(CrashableFileSystem()), WriteBatch()
    engine.groups.create({1: GroupState(slots=slots, counts=KeyCounts(2, 0, 0))})
    for (keyspace, number), is_key in is_present.items():
        record = encode_string(1, b"value") if is_key else encode_tombstone(1)
        batch.put(metadata_key(keyspace, names[number]), record)
    engine.store.commit(batch)
    expected = any(is_present.get((2, number)) for number in (1, 2, 3, 6, 7, 8))
    assert engine.groups.may_have_keys(engine.groups.logs[1]) == expected


async def test_batches_and_entries_share_a_log() -> None:
    """A node commits records of its own beside the entries."""
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    append(engine, 5, b"one")
    engine.groups.apply(log, 1)
    batch = WriteBatch()
    batch.put(KEYS[1], encode_string(1, b""))
    engine.store.commit(batch)
    for _ in range(2):
        assert [key for key, _ in engine.store.scan(b"", b"\xff")] == [KEYS[0], KEYS[1]]
        await seal(engine)
        await engine.background_step()
        assert [key for key, _ in engine.store.scan(b"", b"\xff")] == [KEYS[0], KEYS[1]]
        engine.groups.write_positions()
        engine = open_engine(files.process_clone())


async def test_entries_that_left_the_backlog_are_forgotten() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files, backlog_mb=0)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    for _ in range(3):
        append(engine, 5, b"")
    engine.groups.apply(log, 2)
    assert len(engine.groups.read_tail({log: 1}, 1 << 20)) == 3
    await seal(engine)
    await engine.background_step()
    assert (log.start, log.applied, log.last) == (2, 2, 3)
    log = open_engine(files.process_clone()).groups.logs[5]
    assert (log.start, log.applied, log.last) == (2, 2, 3)


async def test_segments_in_the_backlog_take_what_they_contain() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files, segment_bytes=3 << 20)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    for _ in range(3):
        append(engine, 5, b"")
        engine.groups.apply(log, log.last)
        await seal(engine)
        await engine.background_step()
    assert log.start == 0
    assert files.size("segment_0000000001.wal") < 1000
    assert len(engine.groups.read_tail({log: 1}, 1 << 20)) == 1


async def test_the_backlog_has_a_limited_number_of_short_segments() -> None:
    """Each BGSAVE ends a segment. A snapshot transfer keeps all that it needs."""
    engine = open_engine(CrashableFileSystem(), segment_bytes=2 << 20)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    with engine.groups.backlog.hold():
        for _ in range(20):
            append(engine, 5, b"")
            engine.groups.apply(log, log.last)
            await seal(engine)
            await engine.background_step()
        assert log.start == 0
    await engine.background_step()
    assert log.start == 16
    assert not engine.store.files.exists("segment_0000000016.wal")
    assert len(engine.groups.read_tail({log: 17}, 1 << 20)) == 1


async def test_a_damaged_backlog_ends_before_the_damage() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    for _ in range(2):
        append(engine, 5, b"")
    engine.groups.apply(log, 2)
    await seal(engine)
    append(engine, 5, b"")
    engine.groups.apply(log, 3)
    fault = FailWhile(errno.EIO, lambda operation, name: name == "segment_0000000001.wal")
    files.on_call = fault
    assert engine.groups.read_tail({log: 1}, 1 << 20) == []
    assert log.start == 2
    assert len(engine.groups.read_tail({log: 3}, 1 << 20)) == 1


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_log_tails_of_several_groups(
    monkeypatch: pytest.MonkeyPatch, is_restarted: bool
) -> None:
    monkeypatch.setattr(backlog, "MARK_BYTES", 300)
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({1: GroupState(), 2: GroupState()})
    logs = list(engine.groups.logs.values())
    for number in range(120):
        log = logs[number % 3 == 0]
        term = number // 10
        append(engine, log.group, b"%d" % number, term=term + 1)
        if number % 10 == 9:
            # The next leader replaces the last entry.
            entry = encode_effects(log.group, term + 2, log.last, log.last, [])
            engine.groups.append([log], [entry])
            for each in logs:
                engine.groups.apply(each, each.last)
            await engine.background_step()
    if is_restarted:
        engine.groups.write_positions()
        engine = open_engine(files.process_clone())
        logs = list(engine.groups.logs.values())
    assert engine.store.log.last_number > 2
    wanted = dict.fromkeys(logs, 1)
    found: dict[int, list[int]] = {log.group: [] for log in logs}
    while wanted:
        for entry in engine.groups.read_tail(wanted, 500):
            log = engine.groups.logs[int.from_bytes(entry[5:9])]
            index, term = int.from_bytes(entry[13:21]), int.from_bytes(entry[9:13])
            assert (index, term) == (wanted[log], log.term_at(index))
            found[log.group].append(index)
            wanted[log] += 1
        wanted = {log: index for log, index in wanted.items() if index <= log.last}
    assert found == {log.group: list(range(1, log.last + 1)) for log in logs}


async def test_a_requested_sync_ignores_the_policy(
    autojump_clock: trio.testing.MockClock,
) -> None:
    options = StorageOptions("sim", fsync=FsyncPolicy.NO, workers=0, cache_size_mb=1)
    engine = Engine(options, CrashableFileSystem(), run_blocking=run_inline)
    synced = trio.Event()
    engine.on_synced = synced.set
    async with trio.open_nursery() as nursery:
        await nursery.start(engine.run)
        groups = engine.groups
        groups.create({5: GroupState()})
        append(engine, 5, b"")
        await trio.sleep(10)
        assert groups.synced_offset < groups.appended_offset
        groups.request_sync()
        await synced.wait()
        assert groups.synced_offset == groups.appended_offset
        nursery.cancel_scope.cancel()


async def test_committed_positions_are_written_from_time_to_time(
    autojump_clock: trio.testing.MockClock,
) -> None:
    files = CrashableFileSystem()
    options = StorageOptions("sim", workers=0, cache_size_mb=1)
    engine = Engine(options, files, run_blocking=run_inline)
    async with trio.open_nursery() as nursery:
        await nursery.start(engine.run)
        engine.groups.create({5: GroupState()})
        log = engine.groups.logs[5]
        for _ in range(100):
            append(engine, 5, b"")
            engine.groups.apply(log, log.last)
            await trio.sleep(0.01)
        await trio.sleep(0.3)
        clone = files.process_clone()
        nursery.cancel_scope.cancel()
    assert open_engine(clone).groups.logs[5].applied == 100
    records = list(SegmentReader(clone.read("segment_0000000001.wal"), "").payloads())
    assert 104 <= len(records) <= 107


async def test_a_replaced_keyspace_is_dropped_when_that_is_in_the_manifest() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.live_keyspaces = lambda: frozenset((100,))
    live = engine._live_keyspaces
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    append(engine, 5, b"one")
    engine.groups.apply(log, 1)
    await seal(engine)
    await engine.background_step()
    entry = encode_effects(5, 1, 2, 2, [], [KeyCounts(7, 0, 0)])
    engine.groups.append([log], [entry])
    assert live().keys() == {0, 100}
    engine.groups.apply(log, 2)
    assert log.counts == KeyCounts(7, 0, 0)
    assert live().keys() == {0, 7, 100}
    await seal(engine)
    await engine.background_step()
    assert live().keys() == {7, 100}
    found = open_engine(files.process_clone()).groups.logs[5]
    assert found.counts == KeyCounts(7, 0, 0)


def catch_up_from(engine: Engine, index: int) -> list[bytes] | None:
    """Returns the next entries of group 5 for a follower; None if it needs a snapshot."""
    log = engine.groups.logs[5]
    for _ in range(100):
        if index <= log.start:
            return None
        if entries := engine.groups.read_tail({log: index}, 1 << 20):
            return entries
    pytest.fail("the follower gets neither entries nor a snapshot")


async def test_an_entry_that_was_replaced_in_a_later_segment_is_found(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(backlog, "MARK_BYTES", 300)
    engine = open_engine(CrashableFileSystem(), segment_bytes=1 << 16)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    for _ in range(10):
        append(engine, 5, bytes(300))
    await seal(engine)
    append(engine, 5, bytes(300))
    entry = encode_effects(5, 2, 1, 1, [])
    engine.groups.append([log], [entry])
    engine.groups.apply(log, 1)
    assert catch_up_from(engine, 1) == [entry]


@pytest.mark.parametrize("is_sealed", [False, True])
async def test_a_follower_catches_up_after_a_failed_read_of_the_log(is_sealed: bool) -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    for _ in range(2):
        append(engine, 5, b"")
    engine.groups.apply(log, 1)
    files.on_call = FailWhile(errno.EMFILE, lambda operation, _: operation == "read")
    assert catch_up_from(engine, 1) is None
    files.on_call = None
    engine.groups.apply(log, 2)
    if is_sealed:
        await seal(engine)
    assert catch_up_from(engine, 2) is None


async def test_the_backlog_can_be_read_during_a_rewrite_of_the_log() -> None:
    engine = open_engine(CrashableFileSystem())
    engine.groups.create({5: GroupState()})
    append(engine, 5, b"")
    engine.groups.apply(engine.groups.logs[5], 1)
    await engine.background_step()
    engine.store.note_sync_error(OSError(errno.EIO, "Input/output error"))
    rewrite = engine.store.prepare_rewrite()
    assert catch_up_from(engine, 1)
    engine.store.install_rewrite(rewrite, rewrite.run())
    assert catch_up_from(engine, 1)


def restart_on_a_full_disk(files: CrashableFileSystem) -> tuple[Engine, CrashableFileSystem]:
    """Returns an engine without an open segment, and its disk, which has room again."""
    files = files.process_clone()
    files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "preallocate")
    engine = open_engine(files)
    files.on_call = None
    return engine, files


async def test_an_empty_entry_that_was_applied_without_an_open_segment_survives() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    engine.groups.append([engine.groups.logs[5]], [encode_empty(5, 1, 1, 1)])
    engine, files = restart_on_a_full_disk(files)
    engine.groups.apply(engine.groups.logs[5], 1)
    await engine.background_step()
    assert open_engine(files.process_clone()).groups.logs[5].applied == 1


def test_the_first_segment_can_be_opened_while_the_flusher_measures_a_memtable() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    for key in KEYS:
        append(engine, 5, b"", key)
    engine.groups.apply(engine.groups.logs[5], 1)
    engine.groups.mark()
    engine, files = restart_on_a_full_disk(files)
    store = engine.store
    store.seals[0].memtable.apply([(b"\x01%d" % n, encode_string(1, b"")) for n in range(99)])
    steps = store.seals[0].memtable.lengths()
    next(steps)
    engine.groups.apply(engine.groups.logs[5], 2)
    store.note_spare(store.log.reserve(store.log.spare_name()))
    assert list(steps)
    assert all(map(store.seals[0].memtable.get, KEYS))


async def test_replaced_entries_do_not_return_after_a_rewrite_of_the_log() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    await engine.sync()
    await engine.background_step()
    for _ in range(2):
        append(engine, 5, b"never committed")
    engine.groups.append([log], [encode_empty(5, 2, 1, 9)])
    engine.groups.apply(log, 1)
    engine.store.note_sync_error(OSError(errno.EIO, "Input/output error"))
    await engine.sync()
    await engine.background_step()
    log = open_engine(files.process_clone()).groups.logs[5]
    assert (log.applied, log.last, log.last_term, log.version) == (1, 1, 2, 9)


@pytest.mark.parametrize("is_killed_before_flush", [False, True])
@pytest.mark.parametrize("is_created_again", [False, True])
@pytest.mark.parametrize("unsynced_entries", [0, 1])
async def test_a_node_restarts_after_a_failed_sync_of_a_dropped_group(
    is_killed_before_flush: bool, is_created_again: bool, unsynced_entries: int
) -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    log = engine.groups.logs[5]
    append(engine, 5, b"old")
    append(engine, 5, b"synced")
    await engine.sync()
    await engine.background_step()
    for _ in range(unsynced_entries):
        append(engine, 5, b"unsynced", KEYS[1])
    engine.groups.apply(log, log.last)
    if is_created_again:
        engine.groups.create({5: GroupState()}, [log])
        append(engine, 5, b"uncommitted")
    else:
        engine.groups.drop(log)
    records = dict(engine.store.scan(b"", b"\xff"))
    engine.store.note_sync_error(OSError(errno.EIO, "Input/output error"))
    await engine.sync()
    if is_killed_before_flush:
        files = files.process_clone()
        engine = open_engine(files)
    await engine.background_step()
    engine = open_engine(files.process_clone())
    positions = [(log.applied, log.last) for log in engine.groups.logs.values()]
    assert positions == ([(0, 1)] if is_created_again else [])
    assert dict(engine.store.scan(b"", b"\xff")) == records


async def test_a_commit_index_without_its_entry_stops_the_start() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    engine.store.append(encode_payload([encode_committed({5: 1})]))
    with pytest.raises(CorruptionError, match=r"\.wal .* entry 1 of group 5 is missing"):
        open_engine(files.process_clone())


def test_entries_of_an_earlier_group_with_the_same_number_are_not_read() -> None:
    engine = open_engine(CrashableFileSystem())
    for value in (b"old", b"new"):
        engine.groups.create({5: GroupState()}, [*engine.groups.logs.values()])
        append(engine, 5, value)
        entries = list(engine.groups.logs[5].waiting)
        engine.groups.apply(engine.groups.logs[5], 1)
    assert catch_up_from(engine, 1) == entries


@pytest.mark.parametrize("has_next_segment", [False, True])
async def test_a_flush_on_a_nearly_full_disk_keeps_uncommitted_entries_in_the_log(
    has_next_segment: bool,
) -> None:
    files = CrashableFileSystem()
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    append(engine, 5, b"uncommitted")
    files = files.process_clone()
    files.capacity = 16_000  # too little for a condensed segment
    if not has_next_segment:
        files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "preallocate")
    engine = open_engine(files)
    if has_next_segment:
        await seal(engine)
    await engine.background_step()
    assert len(engine.store.seals) == (not has_next_segment)
    engine = open_engine(files.process_clone())
    assert engine.groups.logs[5].last == 1 and engine.store.get(KEYS[0]) is None


def leave_free(files: CrashableFileSystem, free_bytes: int) -> None:
    files.capacity = sum(map(files.size, files.names())) + free_bytes


async def engine_with_group(files: CrashableFileSystem) -> Engine:
    """Returns an engine with group 5 and a spare segment."""
    engine = open_engine(files)
    engine.groups.create({5: GroupState()})
    await engine.background_step()
    return engine


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("free_bytes", [2000, 30_000])
async def test_a_node_can_append_while_a_copy_of_its_uncommitted_entries_does_not_fit(
    free_bytes: int, restarts: bool
) -> None:
    """The next segment needs that copy. Without an append, no leader could commit them."""
    files = CrashableFileSystem()
    engine = await engine_with_group(files)
    append(engine, 5, bytes(60_000))
    leave_free(files, free_bytes)
    if restarts:
        files = files.process_clone()
        files.unlink(engine.store.log.spare_name())
        leave_free(files, free_bytes)
        engine = open_engine(files)
    for _ in range(2):
        await engine.background_step()
    append(engine, 5, b"of the next leader", term=2)
    assert files.free_bytes() > free_bytes // 2
    assert engine.store.log.spare_name() not in files.names()  # its room is left for appends
    assert open_engine(files.process_clone()).groups.logs[5].last == 2
    engine.groups.apply(engine.groups.logs[5], 2)
    for _ in range(4):
        await engine.background_step()
    assert engine.refusal is None or free_bytes < engine.store.options.segment_bytes
    assert engine.store.get(KEYS[0]) == encode_string(2, b"of the next leader")


async def test_a_copy_of_uncommitted_entries_that_fails_gives_its_room_back() -> None:
    """Another program takes the room just before the copy is written."""

    def take_room(number: int, operation: str, name: str) -> None:
        if operation == "append" and files.capacity is None:
            leave_free(files, 30_000)

    files = CrashableFileSystem()
    engine = await engine_with_group(files)
    append(engine, 5, bytes(60_000))
    files.on_call = take_room
    await engine.background_step()
    assert engine.refusal is not None and files.free_bytes() >= 30_000


async def test_an_entry_of_megabytes_that_cannot_fit_is_not_written(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """A follower gets it again each second, and each attempt would fill the disk."""
    files = CrashableFileSystem()
    engine = await engine_with_group(files)
    leave_free(files, 4 << 20)
    files.trace.clear()
    for _ in range(3):
        with pytest.raises(BatchTooLargeError):
            append(engine, 5, bytes(5 << 20))
    assert not files.trace and caplog.text.count("only 4 MB are free") == 1
    append(engine, 5, b"short")


async def test_without_a_reserve_a_long_entry_is_written_whatever_the_disk_reports(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Some file systems report less free space than they can provide."""
    files = CrashableFileSystem()
    engine = await engine_with_group(files)
    engine.reconfigure(attrs.evolve(engine.store.options, disk_reserve_mb=0))
    monkeypatch.setattr(files, "free_bytes", lambda: 0)
    append(engine, 5, bytes(5 << 20))
    await engine.background_step()
    assert engine.refusal is None
    assert open_engine(files.process_clone()).groups.logs[5].last == 1


async def test_a_long_entry_moves_on_to_the_spare_segment_of_a_full_disk() -> None:
    files = CrashableFileSystem()
    engine = open_engine(files, segment_bytes=6 << 20)
    engine.groups.create({5: GroupState()})
    append(engine, 5, bytes(2 << 20))
    engine.groups.apply(engine.groups.logs[5], 1)
    await engine.background_step()
    leave_free(files, 100_000)
    with suppress(BatchTooLargeError):  # its leader sends it again
        append(engine, 5, bytes(5 << 20))
    append(engine, 5, bytes(5 << 20))


@pytest.mark.parametrize(("uncommitted_bytes", "later_free_bytes"), [(1 << 20, 3 << 20), (1, 1)])
async def test_a_long_entry_that_fits_in_no_segment_is_reported_once(
    caplog: pytest.LogCaptureFixture, uncommitted_bytes: int, later_free_bytes: int
) -> None:
    """The spare segment would do, but for the copy of another entry, or a disk that fills."""
    files = CrashableFileSystem()
    engine = open_engine(files, segment_bytes=6 << 20)
    engine.groups.create({5: GroupState(), 6: GroupState()})
    append(engine, 6, bytes(1 << 20))
    engine.groups.apply(engine.groups.logs[6], 1)
    append(engine, 6, bytes(uncommitted_bytes))
    await engine.background_step()
    leave_free(files, 3 << 20)
    first_segment = engine.store.log.last_number
    for _ in range(5):
        with pytest.raises(StorageError):
            append(engine, 5, bytes(17 << 19))
        for _ in range(3):
            await engine.background_step()
        leave_free(files, later_free_bytes)
    assert engine.store.log.last_number <= first_segment + 1
    assert caplog.text.count("a write of 9 MB") == 1


async def test_a_refused_long_entry_gives_its_room_back() -> None:
    files = CrashableFileSystem()
    engine = await engine_with_group(files)
    append(engine, 5, b"short")
    engine.groups.apply(engine.groups.logs[5], 1)
    leave_free(files, 50_000)
    with pytest.raises(DiskFullError):
        append(engine, 5, b"v" * 60_000)
    assert files.free_bytes() == 50_000
    for _ in range(3):
        await engine.background_step()
    assert engine.refusal is None and not engine.store.seals
    assert open_engine(files.process_clone()).store.get(KEYS[0]) == encode_string(1, b"short")


@given(st.sets(st.integers(0, 12)), st.integers(0, 12), st.integers(0, 3))
def test_a_keyspace_is_live_between_two_keys_if_it_has_one_of_their_slots(
    slots: set[int], low: int, more: int
) -> None:
    live = {7: other_slots([other_slots(((slot, slot),) for slot in slots)])}
    smallest, largest = low.to_bytes(2) + b"a", (low + more).to_bytes(2) + b"z"
    assert is_live(live, 7, smallest, largest) == any(low <= slot <= low + more for slot in slots)
    assert not is_live(live, 8, smallest, largest)
