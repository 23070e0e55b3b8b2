"""`meridian-ctl wal`."""

import errno
import gc
import json
import os
import resource
import shutil
import signal
from collections import Counter
from collections.abc import Iterator
from contextlib import closing, nullcontext
from itertools import islice
from pathlib import Path
from typing import Any

import pytest
import trio

from meridian_resp.keyspace.system_records import KEYSPACES_KEY, announce_loss, encode_keyspaces
from meridian_resp.transfer.backups import Continuation
from storage.backups import LogPosition
from storage.engine import Engine
from storage.entry_format import encode_effects
from storage.filenames import CURRENT, UNFINISHED, segment_name
from storage.group_state import GroupState
from storage.keys import metadata_key
from storage.manifest.log import open_manifest
from storage.options import StorageOptions
from storage.os_files import OsFileSystem
from storage.records import WriteBatch, encode_string
from storage.roll_forward import LoggedBatch, roll_forward
from storage.wal.format import HEADER_BYTES
from storage.wal.log_state import LogState, log_edit
from tests.tools.ctl.directories import (
    FIRST_SEGMENT,
    LAST_SEGMENT,
    TABLE,
    VERSION,
    damage,
    first_record_position,
    make_directory,
)
from tools.ctl.__main__ import main
from tools.ctl.backup.files import Manifest, PartWriter, part_name, write_manifest
from tools.ctl.output import Failure
from tools.ctl.transfer.server import explained


def test_batches_are_shown_in_words(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = make_directory(tmp_path) / FIRST_SEGMENT
    assert main(["wal", "dump", str(path)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[0] == "segment 1, begins at offset 0 of the log"
    assert lines[1].endswith(": 2 effects, start id 0, previous id 0")
    assert 'put "a\\x00\\xff"' in lines[2]
    assert '13 bytes "quote \\" and \\xfe", version 2024-01-02T03:04:05.678Z/9' in lines[2]
    assert 'put "gone"' in lines[3]
    assert "keyspace 2) = tombstone, version" in lines[3]
    assert 'put "b"' in lines[5]
    assert lines[-1].startswith("2 batches")
    assert lines[-1].endswith("ends cleanly")


def test_json_lines_hold_the_same(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = make_directory(tmp_path) / FIRST_SEGMENT
    assert main(["wal", "dump", str(path), "--json"]) == 0
    documents = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert documents[0] == {"segment": 1, "base_offset": 0}
    put = documents[2]
    assert (put["op"], put["key"], put["version"]) == ("put", "a\\x00\\xff", VERSION)
    assert documents[5]["key"] == "b"
    assert documents[-1]["damage"] is None


def test_damage_is_shown_after_what_can_be_read(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = make_directory(tmp_path) / FIRST_SEGMENT
    damage(path, first_record_position())
    assert main(["wal", "dump", str(path)]) == 1
    printed = capsys.readouterr()
    assert "0 batches" in printed.out
    assert "from byte 64 on: the record's checksum" in printed.err


@pytest.mark.parametrize("name", [TABLE, "segment.wal"])
def test_other_files_are_refused(
    name: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = make_directory(tmp_path) / name
    path.touch()
    assert main(["wal", "dump", str(path)]) == 1
    assert "not the name of a segment, such as segment_0000000001.wal" in capsys.readouterr().err


def test_missing_file_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = tmp_path / "none" / FIRST_SEGMENT
    assert main(["wal", "dump", str(path)]) == 1
    assert capsys.readouterr().err == f"meridian-ctl: {path}: no such file\n"
    assert not path.parent.exists()


def test_several_segments_are_shown_in_turn(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = make_directory(tmp_path)
    reserved = directory / "segment_0000000003.wal"
    reserved.write_bytes(bytes(4096))
    paths = [str(directory / name) for name in (FIRST_SEGMENT, LAST_SEGMENT)]
    assert main(["wal", "dump", *paths, str(reserved)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert [line for line in lines if line.startswith("segment ")][1].startswith("segment 2,")
    assert lines[-1] == "segment_0000000003.wal: preallocated, not used yet"


async def write_entry(path: Path) -> None:
    """Leave a directory with one replicated partition and one entry."""
    engine = Engine(StorageOptions(str(path), memtable_size_mb=1, workers=0))
    async with engine.maintenance():
        engine.groups.create({5: GroupState()})
        log = engine.groups.logs[5]
        effects = [(metadata_key(0, b"foo"), encode_string(VERSION, b"bar"))]
        engine.groups.append([log], [encode_effects(5, 2, 1, VERSION, effects)])
        engine.groups.apply(log, 1)


def test_log_entries_are_shown_and_verified(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    trio.run(write_entry, tmp_path)
    assert main(["wal", "dump", str(tmp_path / FIRST_SEGMENT)]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines[4] == "  entry 1 of group 5, term 2"
    assert 'put "foo"' in lines[5]
    assert lines[7] == "  group 5 is committed up to entry 1"
    assert main(["verify", str(tmp_path)]) == 0
    assert "segment_0000000001.wal: 3 batches" in capsys.readouterr().out


def add_segments(
    directory: Path, count: int, key: bytes = KEYSPACES_KEY, version: int = VERSION
) -> None:
    """Writes one batch to each segment, and flushes none of them."""
    engine = Engine(StorageOptions(str(directory), workers=0, segment_bytes_override=4096))

    async def write() -> None:
        async with engine.maintenance():
            store = engine.store
            for _ in range(count):
                if store.log.spare is None:
                    store.note_spare(store.log.reserve(store.log.spare_name()))
                store.seal_nowait()
                batch = WriteBatch()
                batch.put(key, encode_string(version, b""))
                store.commit(batch)

    trio.run(write)


def test_history_continues_after_a_gap(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    add_segments(tmp_path, 4)
    (tmp_path / segment_name(2)).unlink()
    assert main(["wal", "history", str(tmp_path)]) == 1
    output = capsys.readouterr()
    lines = output.out.splitlines()
    assert [line[:9] for line in lines if line[0] != " "] == [
        "segment 1", "the log h", "segment 3", "segment 4",
    ]  # fmt: skip
    assert output.out.count("databases were flushed") == 3
    assert "incomplete" in output.err


@pytest.mark.parametrize("loss", ["file", "header"])
def test_history_reports_the_loss_of_the_newest_segment(
    loss: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    add_segments(tmp_path, 3)
    assert main(["wal", "history", str(tmp_path)]) == 0
    capsys.readouterr()
    newest = tmp_path / segment_name(3)
    if loss == "file":
        newest.unlink()
    else:
        newest.write_bytes(bytes(HEADER_BYTES) + newest.read_bytes()[HEADER_BYTES:])
    assert main(["wal", "history", str(tmp_path)]) == 1
    output = capsys.readouterr()
    assert "segment 2: " in output.out
    assert "the newest segment is missing or damaged" in output.err
    assert "pass --before to wal restore" in output.err


def test_history_accepts_a_directory_whose_writes_are_all_flushed(tmp_path: Path) -> None:
    add_segments(tmp_path, 1)

    async def flush() -> None:
        engine = Engine(StorageOptions(str(tmp_path), workers=0, segment_bytes_override=4096))
        async with engine.maintenance():
            await engine.background_step()
            engine.store.seal_nowait()
            while engine.store.seals:
                await engine.background_step()

    trio.run(flush)
    assert not (tmp_path / segment_name(1)).exists()
    assert main(["wal", "history", str(tmp_path)]) == 0


def test_history_does_not_need_a_manifest_of_its_own_version(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr("storage.manifest.log.FORMAT", 99)
        add_segments(tmp_path, 2)
    assert main(["wal", "history", str(tmp_path)]) == 0
    output = capsys.readouterr().out
    assert output.startswith("note: cannot check whether") and "segment 2: " in output


def test_history_says_that_it_cannot_check_a_directory_that_has_lost_current(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    add_segments(tmp_path, 2)
    (tmp_path / CURRENT).unlink()
    assert main(["wal", "history", str(tmp_path)]) == 0
    assert capsys.readouterr().out.startswith("note: cannot check whether")


def test_history_does_not_read_all_files_again_after_each_gap(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    add_segments(tmp_path, 41)
    for number in range(2, 41, 2):
        (tmp_path / segment_name(number)).unlink()
    read, reads = OsFileSystem.read, Counter[str]()

    def count(files: OsFileSystem, name: str, offset: int = 0, length: int = -1) -> bytes:
        reads[name] += 1
        return read(files, name, offset, length)

    monkeypatch.setattr(OsFileSystem, "read", count)
    assert main(["wal", "history", str(tmp_path)]) == 1
    assert capsys.readouterr().out.count("the log has a gap") == 20
    assert reads[segment_name(41)] == reads[segment_name(1)] > 0


def test_restore_does_not_cross_an_accepted_loss(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data, copy = tmp_path / "data", tmp_path / "copy"

    async def begin_a_repair() -> None:
        engine = Engine(StorageOptions(str(data), workers=0, segment_bytes_override=4096))
        async with engine.maintenance():
            announce_loss(engine.store, {})

    add_segments(data, 1, key=metadata_key(0, b"a"))
    trio.run(begin_a_repair)
    shutil.copytree(data, copy)
    add_segments(data, 1)
    restore = ["wal", "restore", "--log", str(data)]
    assert main([*restore, str(tmp_path / "across")]) == 1
    offset = capsys.readouterr().err.partition("--before ")[2].partition(",")[0]
    assert main([*restore, str(tmp_path / "before"), "--before", offset]) == 0
    assert main([*restore, str(tmp_path / "after"), "--copy", str(copy)]) == 0


def test_restore_does_not_stop_at_a_write_from_a_wrong_clock(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """That write and any number of later ones may have been made before the given time."""
    data, key = tmp_path / "data", metadata_key(0, b"a")
    add_segments(data, 1, key)
    add_segments(data, 1, key, version=2 * VERSION)  # in 2078
    restore = ["wal", "restore", str(tmp_path / "new"), "--log", str(data), "--before"]
    assert main([*restore, "2025-01-01T00:00:00Z"]) == 1
    offset, _, problem = capsys.readouterr().err.partition("at offset ")[2].partition(" ")
    assert "in the future" in problem
    assert main([*restore, offset]) == 0


def test_restore_names_a_log_directory_without_segments(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """If it is a mistake for the data directory, the newest writes are missing."""
    data, wrong = tmp_path / "data", tmp_path / "wrong"
    add_segments(data, 1, key=metadata_key(0, b"a"))
    wrong.mkdir()
    logs = ["--log", str(data), "--log", str(wrong)]
    assert main(["wal", "restore", str(tmp_path / "new"), *logs]) == 0
    notes = [line for line in capsys.readouterr().out.splitlines() if line.startswith("note")]
    assert notes == [f"note: there are no log segments in {wrong}"]


def test_backup_without_a_position_is_refused(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    backup = Path(__file__).parents[3] / "golden" / "backup-1"
    add_segments(tmp_path, 1)
    restore = ["wal", "restore", str(tmp_path / "new"), "--log", str(tmp_path)]
    assert main([*restore, "--copy", str(backup)]) == 1
    assert "has no position in the log" in capsys.readouterr().err


@pytest.mark.parametrize(
    ("keyspace", "code"), [(2, 1), (3, 0), (1, 0)], ids=["loaded", "flushed", "configured again"]
)
def test_backup_is_not_continued_with_a_snapshot_that_it_lacks(
    tmp_path: Path, keyspace: int, code: int
) -> None:
    """A replica has reserved keyspace 2 for a snapshot. Database 1 is empty and not configured."""
    data, backup = tmp_path / "data", tmp_path / "backup"
    engine = Engine(StorageOptions(str(data), workers=0, segment_bytes_override=4096))
    reserved, replaced = encode_keyspaces(1, [0, 1], 3), encode_keyspaces(2, [0, keyspace], 4)
    ends = []

    async def write() -> None:
        async with engine.maintenance():
            for record in (reserved, replaced):
                batch = WriteBatch()
                batch.put(KEYSPACES_KEY, record)
                ends.append(engine.store.commit(batch))

    trio.run(write)
    backup.mkdir()
    with open(backup / part_name(0), "wb") as file:
        part = PartWriter(file, ((0, 16383),), [0], 0).finish()
    position = LogPosition(1, 0, ends[0], engine.store.log.start_id)
    log = Continuation(position, {"keyspaces": reserved})
    write_manifest(str(backup), Manifest(cluster="", libraries={}, parts=[part], log=log))
    restore = ["wal", "restore", str(tmp_path / "new"), "--log", str(data)]
    assert main([*restore, "--copy", str(backup)]) == code


def test_sources_may_be_read_only(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    data, copy, new = (tmp_path / name for name in ("data", "copy", "new"))
    add_segments(data, 1)
    shutil.copytree(data, copy)
    add_segments(data, 1)
    real_open = os.open

    def open_path(path: str, flags: int, *mode: int, dir_fd: int | None = None) -> int:
        if flags & os.O_ACCMODE != os.O_RDONLY and Path(path).parent in (data, copy):
            raise OSError(errno.EROFS, os.strerror(errno.EROFS), path)
        return real_open(path, flags, *mode, dir_fd=dir_fd)

    monkeypatch.setattr(os, "open", open_path)  # permissions do not stop root
    assert main(["wal", "restore", str(new), "--copy", str(copy), "--log", str(data)]) == 0
    assert main(["verify", str(new)]) == 0


def test_a_restore_that_fails_after_its_rename_does_not_deny_the_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    data, new = tmp_path / "data", tmp_path / "new"
    add_segments(data, 1)
    shutil.copytree(data, copy := tmp_path / "copy")
    add_segments(data, 1)
    real_fsync = os.fsync

    def fsync(descriptor: int) -> None:
        if new.exists():
            raise OSError(errno.EIO, os.strerror(errno.EIO))
        real_fsync(descriptor)

    monkeypatch.setattr(os, "fsync", fsync)
    assert main(["wal", "restore", str(new), "--copy", str(copy), "--log", str(data)]) == 1
    message = capsys.readouterr().err
    assert f"If {new} exists" in message and "Nothing" not in message


def test_sigterm_does_not_break_the_event_loop_of_a_restore() -> None:
    steps = []

    @trio.lowlevel.enable_ki_protection
    async def like_trio_itself() -> None:
        signal.raise_signal(signal.SIGTERM)
        steps.append("finished")

    previous = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(Failure, match="interrupted"), explained("Nothing was restored"):
            trio.run(like_trio_itself)
    finally:
        signal.signal(signal.SIGINT, previous)
    assert steps


def test_a_table_that_is_damaged_while_it_is_copied_ends_the_restore(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    data, copy, new = tmp_path / "data", tmp_path / "copy", tmp_path / "new"
    read = OsFileSystem.read
    shutil.copytree(make_directory(data), copy)
    engine, batch = Engine(StorageOptions(str(data), workers=0)), WriteBatch()
    batch.put(metadata_key(0, b"later"), encode_string(VERSION + 1, b"value"))

    async def write() -> None:
        async with engine.maintenance():
            await engine.background_step()
            engine.store.commit(batch)
            await engine.sync()

    def read_wrongly(files: OsFileSystem, name: str, offset: int = 0, length: int = -1) -> bytes:
        found = read(files, name, offset, length)
        is_wrong = name == TABLE and files.directory == str(copy)
        return bytes([found[0] ^ 1]) + found[1:] if is_wrong else found

    trio.run(write)
    monkeypatch.setattr(OsFileSystem, "read", read_wrongly)
    assert main(["wal", "restore", str(new), "--copy", str(copy), "--log", str(data)]) == 1
    assert TABLE in capsys.readouterr().err
    assert not new.exists()


def test_a_restore_keeps_the_manifest_short(tmp_path: Path) -> None:
    """The manifest is replayed for each segment."""
    data, new = tmp_path / "data", tmp_path / "new"
    add_segments(data, 67)
    assert main(["wal", "restore", str(new), "--log", str(data)]) == 0
    (manifest,) = new.glob("MANIFEST_*")
    assert manifest.stat().st_size < 4096
    assert main(["verify", str(new)]) == 0


@pytest.mark.parametrize("unlinks", range(1, 5))
def test_an_interrupted_removal_of_a_failed_restore_leaves_the_marker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, unlinks: int
) -> None:
    """A second Ctrl-C must not leave a part of the files for a server to start on."""
    data, left = tmp_path / "data", tmp_path / "new.unfinished"
    add_segments(data, 3)
    scandir, unlink, removed = os.scandir, os.unlink, []

    def unlink_some(path: str, *, dir_fd: int | None = None) -> None:
        unlink(path, dir_fd=dir_fd)
        removed.append(path)
        if len(removed) == unlinks:
            raise KeyboardInterrupt

    def marker_first(path: str) -> nullcontext[list[os.DirEntry[str]]]:
        return nullcontext(sorted(scandir(path), key=lambda entry: entry.name != UNFINISHED))

    def interrupted(*arguments: Any) -> Iterator[LoggedBatch]:
        yield from islice(roll_forward(*arguments), 2)
        patch.setattr(os, "scandir", marker_first)
        patch.setattr(os, "unlink", unlink_some)
        raise KeyboardInterrupt

    with monkeypatch.context() as patch:
        patch.setattr("tools.ctl.commands.wal.roll_forward", interrupted)
        assert main(["wal", "restore", str(tmp_path / "new"), "--log", str(data)]) == 130
    assert len(removed) == unlinks and UNFINISHED in os.listdir(left)


def test_segment_numbers_may_get_an_eleventh_digit(tmp_path: Path) -> None:
    with closing(open_manifest(OsFileSystem(str(tmp_path)))) as manifest:
        manifest.append(log_edit(LogState(first_number=10**10 - 2)))
    add_segments(tmp_path, 4)
    add_segments(tmp_path, 1)
    assert main(["wal", "history", str(tmp_path)]) == 0


def test_a_restore_needs_no_garbage_collection_to_close_tables(tmp_path: Path) -> None:
    """Each segment opens all tables again."""
    data = tmp_path / "data"
    add_segments(data, 30, key=metadata_key(0, b"a"))
    gc.collect()
    gc.disable()
    try:
        before = len(os.listdir("/dev/fd"))
        assert main(["wal", "restore", str(tmp_path / "new"), "--log", str(data)]) == 0
        assert len(os.listdir("/dev/fd")) <= before
    finally:
        gc.enable()


def test_the_limit_of_open_files_is_raised_for_the_tables(tmp_path: Path) -> None:
    data = tmp_path / "data"
    add_segments(data, 1)
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (hard - 1, hard))
    try:
        assert main(["wal", "restore", str(tmp_path / "new"), "--log", str(data)]) == 0
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (hard, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))
