"""The real file system, in a temporary directory."""

import errno
import os
from collections.abc import Sequence
from pathlib import Path

import pytest

from storage.errors import DirectoryLockedError
from storage.os_files import OsFileSystem, release_pages


def test_appends_go_to_the_position(tmp_path: Path) -> None:
    files = OsFileSystem(str(tmp_path / "new" / "directory"))
    file = files.create("a")
    file.append(b"hello")
    file.append(b" world")
    file.write_at(0, b"J")
    file.position = 5
    file.append(b"!")
    file.sync()
    assert b"Jello!world" == file.read_at(0, 100) == files.read("a") == bytes(files.map("a"))
    assert file.position == 6
    file.close()
    file.close()
    again = files.open_append("a")
    assert 11 == again.position == files.size("a")
    again.truncate(2)
    assert files.read("a") == b"Je"
    again.close()


@pytest.mark.parametrize("most", [100, 5, 3, 1])
def test_parts_are_appended_as_one(
    most: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    file = OsFileSystem(str(tmp_path)).create("a")
    file.append(b"ab")
    whole = os.pwritev

    def some(descriptor: int, parts: Sequence[bytes], offset: int) -> int:
        return whole(descriptor, [b"".join(parts)[:most]], offset)

    monkeypatch.setattr(os, "pwritev", some)
    file.append_parts((b"cd", b"", b"efg", b"h"))
    assert file.read_at(0, 100) == b"abcdefgh"
    assert file.position == 8
    file.close()
    with pytest.raises(OSError):
        file.append_parts((b"i",))
    assert file.position == 8


def test_a_short_write_is_continued(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file, whole = OsFileSystem(str(tmp_path)).create("a"), os.pwrite
    monkeypatch.setattr(os, "pwrite", lambda number, data, offset: whole(number, data[:3], offset))
    for data in (b"ab", b"cdefghij", b"k"):
        file.append(data)
    assert file.read_at(0, 100) == b"abcdefghijk"
    file.close()


def test_preallocated_bytes_are_zeros(tmp_path: Path) -> None:
    """Reserving makes the file that long and leaves what was written."""
    files = OsFileSystem(str(tmp_path))
    file = files.create("a")
    file.append(b"x")
    file.preallocate(5000)
    assert b"x" + bytes(4999) == files.read("a")
    assert file.position == 1
    file.close()


def test_mapping_outlives_the_name(tmp_path: Path) -> None:
    """A mapping is readable after the file was unlinked; an empty file maps to nothing."""
    files = OsFileSystem(str(tmp_path))
    for name, content in (("a", b"content"), ("empty", b"")):
        file = files.create(name)
        file.append(content)
        file.close()
    mapped = files.map("a")
    files.unlink("a")
    assert bytes(mapped[:]) == b"content"
    assert files.map("empty") == b""
    assert not files.exists("a")


def test_directory_operations(tmp_path: Path) -> None:
    """Names are listed sorted, files only; rename replaces."""
    files = OsFileSystem(str(tmp_path))
    (tmp_path / "folder").mkdir()
    for name in ("b", "a"):
        file = files.create(name)
        file.append(name.encode())
        file.close()
    assert files.names() == ["a", "b"]
    files.rename("a", "b")
    files.sync_dir()
    assert files.names() == ["b"] and files.read("b") == b"a"
    assert files.free_bytes() > 0


def test_lock_names_its_holder(tmp_path: Path) -> None:
    """A held directory is refused with the holder's process id; a released one is free."""
    files = OsFileSystem(str(tmp_path))
    lock = files.lock("LOCK")
    with pytest.raises(DirectoryLockedError, match=r"process \d+"):
        OsFileSystem(str(tmp_path)).lock("LOCK")
    lock.release()
    lock.release()
    files.lock("LOCK").release()


def test_removing_the_lock_file_does_not_unlock_the_directory(tmp_path: Path) -> None:
    lock = OsFileSystem(str(tmp_path)).lock("LOCK")
    (tmp_path / "LOCK").unlink()
    with pytest.raises(DirectoryLockedError):
        OsFileSystem(str(tmp_path)).lock("LOCK")
    lock.release()
    OsFileSystem(str(tmp_path)).lock("LOCK").release()


def test_a_file_system_without_locks_is_not_reported_as_in_use(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*arguments: object) -> None:
        raise OSError(errno.ENOLCK, "No locks available")

    monkeypatch.setattr("fcntl.flock", fail)
    with pytest.raises(OSError, match=r"No locks available.*LOCK"):
        OsFileSystem(str(tmp_path)).lock("LOCK")


def test_released_pages_can_still_be_read(tmp_path: Path) -> None:
    files = OsFileSystem(str(tmp_path))
    file = files.create("a")
    content = bytes(range(256)) * 64
    file.append(content)
    data = files.map("a")
    for start, end in ((0, 5000), (1, 4096), (5000, 16384), (16384, 16384)):
        release_pages(data, start, end)
    assert bytes(data) == content
    release_pages(content, 0, 8192)
    file.close()


def test_a_full_disk_can_be_locked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*arguments: object) -> int:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "pwrite", fail)
    files = OsFileSystem(str(tmp_path))
    lock = files.lock("LOCK")
    with pytest.raises(DirectoryLockedError):
        files.lock("LOCK")
    lock.release()


def test_an_error_of_close_is_logged_and_not_raised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """Network file systems report failed writes again when the file is closed."""
    file, close = OsFileSystem(str(tmp_path)).create("a"), os.close

    def close_and_fail(descriptor: int) -> None:
        close(descriptor)
        raise OSError(errno.EIO, "Input/output error")

    with monkeypatch.context() as patch:
        patch.setattr(os, "close", close_and_fail)
        file.close()
    assert "closing a has failed" in caplog.text


def test_a_file_system_without_a_size_is_not_full() -> None:
    assert OsFileSystem("/proc").free_bytes() > 1 << 40


def test_new_directories_survive_a_power_failure(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A name is durable only after an fsync of the directory that contains it."""
    durable: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: durable.extend(os.listdir(descriptor)))
    for _ in range(2):
        OsFileSystem(str(tmp_path / "outer" / "data")).create("file").close()
        assert sorted(durable) == ["data", "outer"]


def test_an_empty_directory_that_a_killed_process_has_created_becomes_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    durable: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: durable.extend(os.listdir(descriptor)))
    (tmp_path / "outer" / "data").mkdir(parents=True)
    OsFileSystem(str(tmp_path / "outer" / "data"))
    assert durable[:2] == ["data", "outer"]


def test_a_subdirectory_that_a_killed_process_has_created_becomes_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    durable: list[str] = []
    monkeypatch.setattr(os, "fsync", lambda descriptor: durable.extend(os.listdir(descriptor)))
    (tmp_path / "inner" / "content").mkdir(parents=True)
    OsFileSystem(str(tmp_path)).subdirectory("inner")
    assert durable == ["inner"]


def test_a_sync_reaches_the_kernel(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    durable: list[bytes] = []
    monkeypatch.setattr(os, "fdatasync", lambda number: durable.append(os.pread(number, 9, 0)))
    file = OsFileSystem(str(tmp_path)).create("a")
    file.append(b"content")
    file.sync()
    file.close()
    assert durable == [b"content"]


def test_a_file_that_cannot_be_looked_up_does_not_count_as_missing(tmp_path: Path) -> None:
    """A node would take a new identity, and forget its votes."""
    (tmp_path / "node").symlink_to("node")
    files = OsFileSystem(str(tmp_path))
    assert not files.exists("other")
    with pytest.raises(OSError, match="symbolic links"):
        files.exists("node")
