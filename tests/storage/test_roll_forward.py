"""Point-in-time recovery gives a state that the server once had, or fails."""

import errno
import gzip
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

import pytest
import trio

from storage.batch_format import encode_batch
from storage.blocking import run_inline
from storage.engine import Engine
from storage.errors import (
    CorruptionError,
    RollForwardError,
    StorageError,
    UncertainWriteError,
    WriteRefusedError,
)
from storage.filenames import segment_name, temporary_name
from storage.files import FileSystem
from storage.keys import DRAFT_MARKER, SYSTEM_PREFIX, element_prefix, metadata_key, system_key
from storage.manifest.edit import VersionEdit
from storage.options import StorageOptions
from storage.os_files import OsFileSystem
from storage.records import (
    Record,
    RecordType,
    WriteBatch,
    encode_record,
    encode_string,
    encode_tombstone,
    is_tombstone,
    version_of,
)
from storage.roll_forward import BackedUp, GatheredLog, roll_forward
from storage.wal.format import HEADER_BYTES
from storage.wal.log_state import LogState
from tests.harness.crashable_files import CrashableFileSystem, SimulatedCrash
from tests.harness.effort import effort
from tests.harness.failing_files import FailWhile, crash_at, fail_at

State = dict[bytes, bytes]
NEWEST = metadata_key(0, b"newest")


def contents(files: CrashableFileSystem) -> State:
    """Returns the live records of a directory after a power failure."""
    disk = files.crash_clone(Random(0), "dropped")
    engine = Engine(StorageOptions("sim", memtable_size_mb=1, workers=0), disk)
    engine.open()
    return {k: v for k, v in engine.store.scan(b"", SYSTEM_PREFIX) if not is_tombstone(v)}


class Server:
    """An engine with an archive. Each batch has a millisecond of its own.

    Attributes:
        states: the data after each batch that no crash has removed, by its time.
    """

    def __init__(self, archive: Path, seed: int = 0) -> None:
        self.rng = Random(seed)
        self.archive = OsFileSystem(str(archive))
        self.now_ms = 1000
        self.states: dict[int, State] = {0: {}}
        self.start(CrashableFileSystem())

    def start(self, files: CrashableFileSystem) -> None:
        options = StorageOptions(
            "sim", workers=0, wal_archive_dir=self.archive.directory, segment_bytes_override=8192
        )
        self.files = files
        self.engine = Engine(
            options, files, run_blocking=run_inline, salt=lambda: self.rng.getrandbits(64),
            unix_ms=lambda: self.now_ms * 1000,
        )  # fmt: skip
        self.engine.open()
        record = self.engine.store.get(NEWEST)
        newest_ms = 0 if record is None else version_of(record) >> 16
        self.states = {at: state for at, state in self.states.items() if at <= newest_ms}
        self.work()

    def work(self) -> None:
        trio.run(self.engine.background_step)

    def write(self, batches: int = 1) -> None:
        for _ in range(batches):
            self.now_ms += 1
            version, batch = self.now_ms << 16, WriteBatch()
            for number in self.rng.sample(range(200), 3):
                value = encode_string(version, self.rng.randbytes(self.rng.randrange(300)))
                record = value if self.rng.random() < 0.8 else encode_tombstone(version)
                batch.put(metadata_key(0, b"%d" % number), record)
            batch.put(NEWEST, encode_string(version, b""))
            state = self.states[max(self.states)] | dict(batch.entries)
            if self.now_ms % 10 == 1:
                batch.put(system_key("clock"), encode_string(version, b""))
            self.engine.store.commit(batch)
            self.states[self.now_ms] = {k: v for k, v in state.items() if not is_tombstone(v)}

    def run(self, rounds: int) -> None:
        for _ in range(rounds):
            self.write(self.rng.randrange(1, 12))
            self.work()

    def fail_one_sync(self) -> None:
        """Makes the engine write its unsynced records again, to a new segment."""
        fault = FailWhile(errno.EIO, lambda call, name: call == "sync" and not fault.failures)
        self.files.on_call = fault
        with suppress(WriteRefusedError):
            trio.run(self.engine.sync)
        self.files.on_call = None
        self.work()
        trio.run(self.engine.sync)

    def copy(self) -> CrashableFileSystem:
        trio.run(self.engine.sync)
        return self.files.process_clone()

    async def flush(self) -> None:
        await self.engine.background_step()
        self.engine.store.seal_nowait()
        while self.engine.store.seals:
            await self.engine.background_step()

    def back_up(self, flush: Callable[[], Awaitable[None]] | None = None) -> BackedUp:
        async def read() -> BackedUp:
            async with self.engine.backups.pin_all() as tables:
                records = [entry for part in tables.slices([0]) for entry in part]
            assert tables.position is not None
            return BackedUp("backup", tables.position, tables.system_records, records)

        self.engine.backups._flush = flush or self.flush
        return trio.run(read)

    def restore(
        self, base: FileSystem | BackedUp | None, until_ms: int | None = None
    ) -> tuple[CrashableFileSystem, int]:
        target = CrashableFileSystem()
        is_too_late = None if until_ms is None else lambda batch: batch.time_ms >= until_ms
        *_, last = roll_forward(base, [self.archive, self.files], target, is_too_late)
        return target, last.time_ms

    def archived(self, number: int) -> Path:
        (path,) = Path(self.archive.directory).glob(f"segment_{number:010d}_*")
        return path


async def refuse_flush() -> None:
    """The backup then reads the memtables, and ends in the middle of a segment."""
    raise WriteRefusedError("the disk is full")


# In history 18, a failed sync supersedes the whole first segment.
@pytest.mark.parametrize("seed", effort([0, 1, 18], list(range(100))))
def test_any_time_is_restored_across_crashes_and_failed_syncs(tmp_path: Path, seed: int) -> None:
    server = Server(tmp_path, seed)
    rng = server.rng
    copies: list[tuple[int, FileSystem | BackedUp | None]] = [(0, None)]
    for _ in range(12):
        server.run(rng.randrange(1, 4))
        server.write(rng.randrange(3))
        event = rng.choice(["copy", "power", "kill", "sync", "flush"])
        if event == "copy":
            copies.append((max(server.states), server.copy()))
            copies.append((max(server.states), server.back_up(refuse_flush)))
        elif event == "power":
            server.start(server.files.crash_clone(rng, rng.choice(["dropped", "torn"])))
        elif event == "kill":
            server.start(server.files.process_clone())
        elif event == "sync":
            server.fail_one_sync()
        elif seed % 2:
            copies.append((max(server.states), server.back_up()))
        else:
            server.engine.store.seal_nowait()
    server.run(4)
    _, *batches = GatheredLog([server.archive, server.files]).batches(LogState())
    assert all(batch.header.previous_id for batch in batches)
    for copied_ms, base in copies:
        *times, end_ms = [at for at in server.states if at > copied_ms]
        wanted_ms = rng.choice(times)
        restored, last_ms = server.restore(base, wanted_ms + 1)
        assert (last_ms, contents(restored)) == (wanted_ms, server.states[wanted_ms])
        again, last_ms = server.restore(restored)
        assert (last_ms, contents(again)) == (end_ms, server.states[end_ms])


@pytest.fixture
def server(tmp_path: Path) -> Server:
    server = Server(tmp_path / "archive")
    server.run(15)
    return server


def test_archive_alone_gives_the_end_of_its_last_segment(server: Server) -> None:
    target = CrashableFileSystem()
    *_, last = roll_forward(None, [server.archive], target)
    assert last.segment.header.number == len(server.archive.names())
    assert contents(target) == server.states[last.time_ms]


def test_power_failure_between_flush_and_archiving_leaves_no_gap(tmp_path: Path) -> None:
    server = Server(tmp_path)
    server.write(3)
    server.engine.store.seal_nowait()
    obstacle = tmp_path / temporary_name(segment_name(1))
    obstacle.mkdir()
    server.work()
    obstacle.rmdir()
    assert not server.engine.store.seals
    server.start(server.files.crash_clone(Random(0), "dropped"))
    server.run(1)
    assert contents(server.restore(None)[0]) == server.states[server.now_ms]


def test_copy_with_an_empty_segment_is_continued(tmp_path: Path) -> None:
    server = Server(tmp_path)
    fault = FailWhile(errno.EIO, lambda call, name: name == segment_name(1))
    server.files.on_call = fault
    with pytest.raises(UncertainWriteError):
        server.write()
    fault.active = False
    server.engine.store.use_spare()
    server.write()
    base = server.copy()
    server.write()
    server.work()
    assert contents(server.restore(base)[0]) == server.states[server.now_ms]


@pytest.mark.parametrize("part", ["header", "records"])
@pytest.mark.parametrize("has_base", [False, True])
def test_one_wrong_read_does_not_drop_the_newest_writes(
    server: Server, monkeypatch: pytest.MonkeyPatch, part: str, has_base: bool
) -> None:
    base = server.copy() if has_base else None
    server.write()
    read, newest = server.files.read, segment_name(server.engine.store.log.writer.header.number)
    wrong = [bytes(HEADER_BYTES) if part == "header" else read(newest).rstrip(b"\0")[:-1]]

    def read_wrongly(name: str, offset: int = 0, length: int = -1) -> bytes:
        is_wrong = wrong and name == newest and (length >= 0) == (part == "header")
        return wrong.pop() if is_wrong else read(name, offset, length)

    monkeypatch.setattr(server.files, "read", read_wrongly)
    assert server.restore(base)[1] == server.now_ms
    assert not wrong


def overtake(server: Server, calls: int) -> None:
    """Lets the server archive all its segments after this many calls on its directory."""
    counter = count()

    def on_call(*_: object) -> None:
        if next(counter) == calls:
            server.files.on_call = None
            server.write()
            trio.run(server.flush)
            server.run(1)

    server.files.on_call = on_call


@pytest.mark.parametrize("has_base", [False, True])
def test_running_server_may_archive_its_segments_at_any_moment(
    tmp_path: Path, has_base: bool
) -> None:
    for calls in count():
        server = Server(tmp_path / str(calls))
        server.run(3)
        base = server.copy() if has_base else None
        server.write(2)
        server.engine.store.seal_nowait()
        server.write(2)
        start_ms = server.now_ms
        overtake(server, calls)
        restored, last_ms = server.restore(base)
        assert last_ms >= start_ms, calls
        assert contents(restored) == server.states[last_ms], calls
        if server.now_ms == start_ms:
            break
    assert calls > 8


def test_removed_segment_is_read_without_its_archive(tmp_path: Path) -> None:
    server = Server(tmp_path)
    server.write(3)
    log = GatheredLog([server.files])
    trio.run(server.flush)
    server.work()
    assert not server.files.exists(segment_name(1))
    assert [batch.time_ms for batch in log.batches(LogState())] == [1001, 1002, 1003]


def test_removed_segment_is_not_replaced_by_that_of_another_history(tmp_path: Path) -> None:
    """The operator passes the archive from before a recovery. Segment 1 has the same header."""
    for calls in count():
        old, new = Server(tmp_path / f"old{calls}"), Server(tmp_path / f"new{calls}", seed=1)
        old.write(2)
        new.start(old.copy())
        new.states, new.now_ms = dict(old.states), old.now_ms + 100
        old.run(8)
        new.write()
        start_ms = new.now_ms
        overtake(new, calls)
        with pytest.raises((RollForwardError, CorruptionError)):
            list(roll_forward(None, [old.archive, new.files], CrashableFileSystem()))
        if new.now_ms == start_ms:
            break
    assert calls > 4


def test_missing_newest_segment_is_refused(server: Server) -> None:
    server.engine.store.seal_nowait()
    server.write()
    server.files = server.copy()
    server.files.unlink(segment_name(server.engine.store.log.last_number))
    with pytest.raises(RollForwardError, match="newest segment is missing"):
        server.restore(None)


def test_directory_with_a_lost_manifest_still_gives_its_segments(server: Server) -> None:
    server.files = server.copy()
    for name in server.files.names():
        if name.startswith("MANIFEST"):
            server.files.unlink(name)
    assert contents(server.restore(None)[0]) == server.states[server.now_ms]


def test_gap_is_refused_but_times_before_it_are_restored(server: Server) -> None:
    server.archived(3).unlink()
    with pytest.raises(RollForwardError, match=r"gap.*segment 2 ends, and segment 4"):
        server.restore(None)
    assert contents(server.restore(None, 1004)[0]) == server.states[1003]
    server.archived(1).unlink()
    with pytest.raises(RollForwardError, match="lacks segment 1"):
        server.restore(None)


@pytest.mark.parametrize("damage", ["bit", "cut", "record"])
def test_damaged_segment_is_refused(server: Server, damage: str) -> None:
    path = server.archived(2)
    packed, plain = bytearray(path.read_bytes()), bytearray(gzip.decompress(path.read_bytes()))
    packed[len(packed) // 2] ^= 1
    plain[1000] ^= 1
    damaged = {"bit": packed, "cut": path.read_bytes()[:-3], "record": gzip.compress(plain)}
    path.write_bytes(damaged[damage])
    with pytest.raises(CorruptionError, match="segment_0000000002"):
        server.restore(None)


def test_times_outside_the_log_are_refused(server: Server) -> None:
    base, copied_ms = server.copy(), server.now_ms
    server.run(5)
    for until_ms in (copied_ms - 30, copied_ms + 1):
        with pytest.raises(RollForwardError, match="no write that was made after the copy and"):
            server.restore(base, until_ms)
    with pytest.raises(RollForwardError, match="ends before that point"):
        server.restore(base, server.now_ms + 1)


def test_copy_of_another_server_is_refused(server: Server, tmp_path: Path) -> None:
    other = Server(tmp_path / "other", seed=1)
    other.run(5)
    with pytest.raises(RollForwardError, match="different histories"):
        server.restore(other.copy())
    other.run(40)
    with pytest.raises(RollForwardError, match="which the log lacks"):
        server.restore(other.copy())


def test_copy_that_has_taken_writes_of_its_own_is_refused(server: Server, tmp_path: Path) -> None:
    server.engine.store.seal_nowait()
    server.write()
    twin = Server(tmp_path / "twin", seed=1)
    twin.start(server.copy())
    twin.write()
    assert twin.engine.store.log.last_number == server.engine.store.log.last_number
    server.run(5)
    with pytest.raises(RollForwardError, match="different histories"):
        server.restore(twin.copy())


def test_directory_of_another_server_with_matching_offsets_is_refused(
    server: Server, tmp_path: Path
) -> None:
    other = Server(tmp_path / "other")
    other.now_ms += 5000
    other.run(15)
    assert other.engine.appended_offset == server.engine.appended_offset
    other.write()
    server.files = other.files
    with pytest.raises(RollForwardError, match="different histories"):
        server.restore(None)


def end_segment(server: Server, restart: str = "") -> None:
    """Archives the open segment. With `restart`, only the manifest has the end of the log."""
    server.engine.store.seal_nowait()
    server.work()
    if restart == "kill":
        server.start(server.files.process_clone())
    elif restart == "power":
        server.start(server.files.crash_clone(Random(0), "dropped"))


@pytest.mark.parametrize("restart", ["", "kill", "power"])
@pytest.mark.parametrize("relation", ["stranger", "copy"])
def test_archives_of_two_servers_are_not_joined(
    tmp_path: Path, relation: str, restart: str
) -> None:
    """One has segment 1, the other has segment 2, and their offsets match."""
    first, second = Server(tmp_path / "first"), Server(tmp_path / "second")
    if relation == "copy":
        first.write()
        second.start(first.copy())
    second.now_ms += 5000 + first.now_ms % 10
    for one in (first, second):
        one.rng.seed(5)
        one.write(2)
        end_segment(one, restart)
        one.write(2)
        end_segment(one)
    assert first.engine.appended_offset == second.engine.appended_offset
    first.archived(2).unlink()
    second.archived(1).unlink()
    with pytest.raises(RollForwardError, match="different histories"):
        list(roll_forward(None, [first.archive, second.archive], CrashableFileSystem()))


def test_flushed_directory_of_another_server_is_refused(tmp_path: Path) -> None:
    """It adds no write, but the result would pass for the newest state."""
    first, second = Server(tmp_path / "first"), Server(tmp_path / "second")
    second.now_ms += 5000
    for one in (first, second):
        one.write(2)
        end_segment(one)
    first.files = second.files
    with pytest.raises(RollForwardError, match="different histories"):
        first.restore(None)


@pytest.mark.parametrize("batches", [0, 2])
def test_log_continues_across_a_build_without_start_ids(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, batches: int
) -> None:
    """That build writes zeros for the ids, and leaves the id in the manifest as it is."""

    def edit_without_id(log: LogState) -> VersionEdit:
        return VersionEdit(values={"log": log.encode()})

    server = Server(tmp_path)
    server.run(3)
    with monkeypatch.context() as earlier:
        earlier.setattr("storage.store.encode_batch", lambda batch, *_: encode_batch(batch))
        for module in ("installer", "flusher"):
            earlier.setattr(f"storage.compaction.{module}.log_edit", edit_without_id)
        server.start(server.copy())
        server.write(batches)
        end_segment(server)
    server.start(server.copy())
    server.run(3)
    assert contents(server.restore(None)[0]) == server.states[server.now_ms]


def test_crash_at_any_call_keeps_the_log_linked(tmp_path: Path) -> None:
    is_finished, calls = False, 0
    while not is_finished:
        server = Server(tmp_path / str(calls))
        server.write()
        server.start(server.copy())
        server.files.on_call = crash_at(server.files.calls + calls)
        with suppress(SimulatedCrash):
            server.write()
            end_segment(server)
            server.write()
            is_finished = True
        mode = ("kept", "dropped", "torn")[calls % 3]
        server.start(server.files.crash_clone(server.rng, mode))
        server.write()
        batches = list(GatheredLog([server.archive, server.files]).batches(LogState()))
        assert all(after.header.previous_id for after in batches[1:]), calls
        assert batches[-1].time_ms == server.now_ms
        calls += 1


def test_started_copy_does_not_supersede_durable_writes(server: Server) -> None:
    server.engine.store.seal_nowait()
    server.run(1)
    twin = Server(Path(server.archive.directory).with_name("twin"), seed=1)
    twin.archive = server.archive
    twin.start(server.copy())
    for _ in range(2):
        twin.engine.store.seal_nowait()
        twin.run(1)
    server.write()
    trio.run(server.engine.sync)
    with pytest.raises(RollForwardError, match="different histories"):
        server.restore(None)


def test_full_disk_ends_the_recovery(server: Server) -> None:
    """A server would retry the edit of its manifest forever."""
    target = CrashableFileSystem()
    target.on_call = FailWhile(
        errno.ENOSPC, lambda call, name: "MANIFEST" in name and ".sst" in "".join(target.names())
    )
    with pytest.raises(RollForwardError):
        list(roll_forward(None, [server.archive], target))


def test_backup_of_another_history_is_refused(tmp_path: Path) -> None:
    first, second = Server(tmp_path / "first"), Server(tmp_path / "second")
    second.now_ms += 5000
    backups = []
    for one in (first, second):
        one.write(2)
        backups.append(one.back_up())
        one.write(2)
    assert backups[0].position.end_offset == backups[1].position.end_offset
    with pytest.raises(RollForwardError, match="different histories"):
        first.restore(backups[1])


def test_backup_with_writes_that_a_power_failure_took_is_refused(server: Server) -> None:
    trio.run(server.engine.sync)
    server.write()
    backup = server.back_up(refuse_flush)
    server.start(server.files.crash_clone(Random(0), "dropped"))
    server.run(3)
    with pytest.raises(RollForwardError, match="different histories"):
        server.restore(backup)


def test_backup_needs_its_segment_and_no_earlier_one(server: Server) -> None:
    backup = server.back_up()
    server.run(10)
    for number in range(1, backup.position.segment):
        server.archived(number).unlink()
    assert contents(server.restore(backup)[0]) == server.states[server.now_ms]
    server.archived(backup.position.segment).unlink()
    with pytest.raises(RollForwardError, match="which the log lacks"):
        server.restore(backup)


def test_backup_that_is_ahead_of_the_manifest_is_continued(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The server has flushed nothing since, as on a full disk. The result has several tables."""
    small_tables = partial(StorageOptions, table_bytes_override=2048)
    monkeypatch.setattr("storage.roll_forward.StorageOptions", small_tables)
    server.write(10)
    backup = server.back_up(refuse_flush)
    server.write()
    restored, _ = server.restore(backup)
    assert sum(name.endswith(".sst") for name in restored.names()) > 3
    assert contents(restored) == server.states[server.now_ms]


def test_backup_knows_of_writes_that_a_failed_sync_has_moved(tmp_path: Path) -> None:
    """Its tables have all but the last one, but by the manifest they are still to be flushed."""

    async def flush_and_rewrite() -> None:
        engine = server.engine
        engine.store.seal_nowait()
        engine._flusher._sync = refuse_flush
        await engine.background_step()
        server.write()
        engine.store.note_sync_error(OSError(errno.EIO, "lost"))
        await engine.sync()

    server = Server(tmp_path)
    server.write()
    trio.run(server.engine.sync)
    server.write(3)
    backup, backed_up_ms = server.back_up(flush_and_rewrite), server.now_ms
    assert server.states[backed_up_ms].items() <= dict(backup.records).items()
    server.work()
    assert server.engine.store.seal_nowait()
    server.write(2)
    with pytest.raises(RollForwardError, match="no write that was made after"):
        server.restore(backup, backed_up_ms)
    assert contents(server.restore(backup)[0]) == server.states[server.now_ms]


def test_system_records_that_a_failed_sync_has_moved_are_no_conflict(tmp_path: Path) -> None:
    """The manifest gets them with the flush of the segment that they were first written to."""
    server = Server(tmp_path)
    server.write(9)
    trio.run(server.engine.sync)
    server.write(3)
    server.fail_one_sync()
    server.work()
    assert contents(server.restore(None, 1011)[0]) == server.states[1010]


@pytest.mark.parametrize("is_backup", [False, True])
def test_error_at_any_write_fails_or_changes_nothing(tmp_path: Path, is_backup: bool) -> None:
    server = Server(tmp_path)
    server.run(2)
    base = server.back_up() if is_backup else server.copy()
    server.run(5)
    calls, failures = server.restore(base)[0].calls, 0
    for number in range(1, calls, effort(5, 1)):
        target = CrashableFileSystem()
        target.on_call = fail_at(number, errno.EIO)
        try:
            list(roll_forward(base, [server.archive, server.files], target))
        except StorageError, OSError:
            failures += 1
        else:
            assert contents(target) == server.states[server.now_ms], number
    assert failures


def test_segments_that_a_backup_has_do_not_cost_it_a_collection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Applied again, they show the key deleted and its draft without a marker."""

    def commit(*entries: tuple[bytes, bytes]) -> None:
        batch = WriteBatch()
        batch.entries += entries
        server.engine.store.commit(batch)

    flushing_singly = partial(StorageOptions, segment_bytes_override=4096)
    monkeypatch.setattr("storage.roll_forward.StorageOptions", flushing_singly)
    server, key = Server(tmp_path), metadata_key(0, b"late")
    marker, element = (element_prefix(key, 7) + suffix for suffix in (DRAFT_MARKER, b"\x01f"))
    record = encode_record(Record(7, b"", RecordType.ELEMENT))
    commit((marker, record), (element, record))
    end_segment(server)
    commit((key, encode_tombstone(8)))
    for _ in range(8):
        server.write(14)
        server.engine.store.seal_nowait()
        trio.run(server.engine._keeper.step)
    summary = encode_record(Record(9, b"", RecordType.HASH, generation=7))
    commit((key, summary), (marker, encode_tombstone(9)))
    backup = server.back_up(refuse_flush)
    server.run(8)
    end_segment(server)
    server.write()
    assert element in contents(server.copy())
    assert contents(server.restore(backup)[0]) == contents(server.copy())
