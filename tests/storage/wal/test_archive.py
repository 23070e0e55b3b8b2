"""Log segments that are in tables: archived, kept while that fails, removed."""

import errno
import gzip
from collections.abc import Sequence
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest
import trio
import trio.testing

from storage.blocking import run_inline
from storage.engine import Engine
from storage.filenames import segment_name
from storage.options import StorageOptions
from storage.os_files import OsFileSystem
from storage.records import WriteBatch, encode_string
from storage.store import Store
from storage.table_set import TableSet
from storage.wal.archive import FlushedSegments
from storage.wal.backlog import Backlog
from storage.wal.log_state import LogState, log_edit
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile

NOW_MS = 1_767_225_600_000  # 2026-01-01 00:00:00 UTC
MEGABYTE = 1 << 20


class Directory:
    """A data directory with flushed segments of a megabyte each, and its archive."""

    def __init__(self, segments: int, backlog_mb: int = 1024, *, is_archived: bool = True) -> None:
        self.files, self.archive = CrashableFileSystem(), CrashableFileSystem()
        self.now_ms = NOW_MS
        self.tables = tables = TableSet(self.files, 0)
        tables.open()
        for number in range(1, segments + 2):
            self.files.create(segment_name(number)).append(bytes((number,)) * MEGABYTE)
        tables.append(log_edit(LogState(first_number=segments + 1)))
        options = StorageOptions("sim", wal_archive_days=7, wal_archive_backlog_mb=backlog_mb)
        self.flushed = FlushedSegments(
            options,
            tables,
            self.archive if is_archived else None,
            run_inline,
            lambda: self.now_ms,
            Backlog(Store(options, self.files)),
        )

    def segments(self) -> list[int]:
        """The numbers of the segments that are there."""
        return [int(name[8:18]) for name in self.files.names() if name.startswith("segment")]


async def test_flushed_segments_are_archived_and_removed() -> None:
    directory = Directory(2)
    assert await directory.flushed.step()
    assert directory.segments() == [3]
    assert directory.archive.names() == [
        "segment_0000000001_20260101T000000Z.wal.gz",
        "segment_0000000002_20260101T000000Z.wal.gz",
    ]
    packed = directory.archive.read(directory.archive.names()[1])
    assert gzip.decompress(packed) == b"\x02" * MEGABYTE


async def test_a_read_that_returns_wrong_bytes_once_is_not_archived(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    directory = Directory(1)
    read, wrong = directory.files.read, [bytes(MEGABYTE)]
    monkeypatch.setattr(directory.files, "read", lambda *at: wrong.pop() if wrong else read(*at))
    assert not await directory.flushed.step()
    assert await directory.flushed.step()
    (name,) = directory.archive.names()
    assert gzip.decompress(directory.archive.read(name)) == b"\x01" * MEGABYTE


async def test_without_an_archive_flushed_segments_are_removed() -> None:
    directory = Directory(2, is_archived=False)
    assert await directory.flushed.step()
    assert directory.segments() == [3]


async def archived_after(days: Sequence[float]) -> list[int]:
    """Archives one segment on each day, counted from `NOW_MS`; returns the remaining copies."""
    directory = Directory(0)
    for number, day in enumerate(days, start=1):
        directory.now_ms = NOW_MS + int(day * 86_400_000)
        directory.files.create(segment_name(number)).append(b"records")
        directory.tables.append(log_edit(LogState(first_number=number + 1)))
        assert await directory.flushed.step()
    return [int(name[8:18]) for name in directory.archive.names()]


async def test_old_copies_are_removed() -> None:
    assert await archived_after(range(1, 13)) == [*range(5, 13)]


async def test_a_clock_that_jumps_ahead_does_not_empty_the_archive() -> None:
    assert await archived_after([1, 2, 3, 365, 365.1, 4]) == [1, 2, 3, 4, 5, 6]
    assert await archived_after([*range(1, 13), 365]) == [*range(7, 14)]


async def test_a_clock_that_was_behind_leaves_no_gap_in_the_archive() -> None:
    days = [*range(1, 11), -20_000, -19_999, 11]
    assert await archived_after(days) == [*range(4, 14)]
    assert await archived_after([*days, *range(12, 19)]) == [*range(13, 21)]
    assert await archived_after([*range(1, 11), *range(-20_000, -19_989), 22]) == [*range(16, 23)]


async def test_a_copy_that_is_dated_in_the_future_is_removed_in_its_turn() -> None:
    assert await archived_after([1, 365, *range(3, 15)]) == [*range(7, 15)]


async def test_new_copies_stay_beside_higher_numbers_of_an_earlier_server() -> None:
    directory = Directory(2)
    for day in range(10, 30):
        directory.archive.create(f"segment_00000001{day}_202512{day}T000000Z.wal.gz")
    assert await directory.flushed.step()
    assert [int(name[8:18]) for name in directory.archive.names()[:2]] == [1, 2]


async def test_files_of_other_programs_stay_in_the_archive() -> None:
    directory = Directory(1)
    others = {"notes.txt", "000001.wal.gz", "segment_0000000001_00000000T000000Z.wal.gz"}
    copies = {f"segment_0000000000_2020010{day}T000000Z.wal.gz" for day in range(3, 10)}
    for name in others | copies:
        directory.archive.create(name)
    assert await directory.flushed.step()
    left = set(directory.archive.names())
    assert others <= left and not copies <= left


async def test_segment_stays_until_it_is_archived(
    autojump_clock: trio.testing.MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    directory = Directory(2)
    fault = FailWhile(errno.ENOSPC, lambda operation, name: operation == "append")
    directory.archive.on_call = fault
    async with trio.open_nursery() as nursery:
        nursery.start_soon(directory.flushed.run)
        await trio.sleep(300)
        assert directory.segments() == [1, 2, 3]
        assert directory.flushed.waiting == 2 and 5 < directory.flushed.failures < 20
        assert "2 log segments could not be archived: [Errno 28] No space left" in caplog.text
        assert directory.archive.names() == []
        fault.active = False
        await trio.sleep(100)
        assert directory.segments() == [3]
        assert directory.flushed.waiting == directory.flushed.dropped == 0
        assert len(directory.archive.names()) == 2
        nursery.cancel_scope.cancel()


async def test_a_full_archive_makes_room_by_removing_its_expired_copies() -> None:
    directory = Directory(1)
    archive = directory.archive
    for day in range(10, 22):
        archive.create(f"segment_0000000000_202512{day}T000000Z.wal.gz")
    fault = archive.on_call = FailWhile(errno.ENOSPC, lambda call, name: call == "append")
    for _ in range(3):
        assert not await directory.flushed.step()
    assert [int(name[25:27]) for name in archive.names()] == [*range(16, 22)]
    fault.active = False
    assert await directory.flushed.step()


async def test_oldest_segments_go_unarchived_beyond_the_bound(
    caplog: pytest.LogCaptureFixture,
) -> None:
    directory = Directory(5, backlog_mb=3)
    directory.archive.on_call = FailWhile(errno.EIO, lambda operation, name: True)
    for _ in range(2):
        assert not await directory.flushed.step()
        assert directory.segments() == [3, 4, 5, 6]
    assert (directory.flushed.waiting, directory.flushed.dropped) == (3, 2)
    assert f"{segment_name(2)} was removed without a copy" in caplog.text


async def test_an_engine_archives_what_a_stop_left_over(tmp_path: Path) -> None:
    files = CrashableFileSystem()
    options = StorageOptions("sim", segment_bytes_override=4096, workers=0, cache_size_mb=1)
    engine = Engine(options, files, run_blocking=run_inline)
    engine.open()
    batch = WriteBatch()
    batch.put(b"\x01a", encode_string(1, b""))
    engine.store.commit(batch)
    engine.store.note_spare(engine.store.log.reserve(engine.store.log.spare_name()))
    engine.store.seal()
    files.on_call = FailWhile(errno.EIO, _unlinks_a_segment)
    await engine.background_step()
    found = files.process_clone()
    assert found.exists(segment_name(1))
    options = StorageOptions(
        "sim",
        segment_bytes_override=4096,
        workers=0,
        cache_size_mb=1,
        wal_archive_dir=str(tmp_path),
    )
    again = Engine(options, found, run_blocking=run_inline)
    again.open()
    assert again.store.get(b"\x01a") == encode_string(1, b"")
    await again.background_step()
    assert [name[:18] for name in OsFileSystem(str(tmp_path)).names()] == ["segment_0000000001"]
    assert not found.exists(segment_name(1))


def _unlinks_a_segment(operation: str, name: str) -> bool:
    return operation == "unlink" and name.startswith("segment")


async def test_the_copy_of_a_removed_segment_survives_a_power_failure() -> None:
    directory = Directory(1)
    await directory.flushed.step()
    archive = directory.archive.crash_clone(Random(1), "dropped")
    assert [gzip.decompress(archive.read(name)) for name in archive.names()] == [b"\1" * MEGABYTE]
    assert archive.names() == ["segment_0000000001_20260101T000000Z.wal.gz"]


def tiny_segments(count: int, backlog_mb: int = 1024) -> Directory:
    directory = Directory(0, backlog_mb)
    for number in range(1, count + 1):
        directory.files.create(segment_name(number)).append(b"records")
    directory.tables.append(log_edit(LogState(first_number=count + 1)))
    return directory


async def test_dropping_many_segments_takes_linear_time(monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tiny_segments(100, backlog_mb=0)
    directory.archive.on_call = FailWhile(errno.EIO, lambda operation, name: True)
    monkeypatch.setattr(directory.files, "size", size := Mock(wraps=directory.files.size))
    assert not await directory.flushed.step()
    assert directory.flushed.dropped == 100 and size.call_count < 200


async def test_the_archive_is_not_listed_for_each_segment(monkeypatch: pytest.MonkeyPatch) -> None:
    directory = tiny_segments(100)
    monkeypatch.setattr(directory.archive, "names", names := Mock(wraps=directory.archive.names))
    assert await directory.flushed.step()
    assert names.call_count == 1


async def test_the_oldest_segment_is_dropped_when_numbers_get_an_eleventh_digit() -> None:
    directory = Directory(0, backlog_mb=1)
    older, newer = segment_name(10**10 - 1), segment_name(10**10)
    directory.files.rename(segment_name(1), older)
    directory.files.create(newer).append(b"records")
    directory.tables.append(log_edit(LogState(first_number=10**10 + 1)))
    directory.archive.on_call = FailWhile(errno.EIO, lambda operation, name: True)
    assert not await directory.flushed.step()
    assert directory.files.exists(newer) and not directory.files.exists(older)
