"""`meridian-ctl verify`."""

import errno
import json
import os
import shutil
from argparse import Namespace
from pathlib import Path
from random import Random
from typing import Any

import pytest

from cluster.journal.state_directory import cluster_files, open_state
from storage.errors import DirectoryLockedError
from storage.filenames import CURRENT, LOCK
from storage.group_log import GroupLog
from storage.group_logs import encode_values
from storage.group_state import GroupState
from storage.manifest.edit import VersionEdit
from storage.manifest.log import open_manifest, read_manifest
from storage.os_files import OsFileSystem
from storage.wal.format import HEADER_BYTES
from storage.wal.log_state import LogState, log_edit, log_state
from tests.harness.cluster_processes import cluster_of, wait_until
from tests.tools.ctl.directories import (
    FIRST_SEGMENT,
    LAST_SEGMENT,
    TABLE,
    damage,
    make_directory,
)
from tools.ctl.__main__ import main
from tools.ctl.commands.verify import run


def test_sound_directory_is_intact(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """Every file is named, and nothing changes. A new lock file could have the wrong owner."""
    make_directory(tmp_path)
    before = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert main(["verify", str(tmp_path)]) == 0
    text = capsys.readouterr().out
    assert f"ok       {TABLE}: 12 entries" in text
    assert f"ok       {FIRST_SEGMENT}: 2 batches" in text
    assert f"ok       {LAST_SEGMENT}: 2 batches" in text
    assert text.endswith("everything is intact\n")
    after = {path.name: path.read_bytes() for path in tmp_path.iterdir()}
    assert before == after


@pytest.mark.parametrize("has_lock_file", [False, True])
def test_no_server_starts_during_the_check(tmp_path: Path, has_lock_file: bool) -> None:
    """The error does not name the process that used the directory earlier."""
    make_directory(tmp_path)
    if has_lock_file:
        (tmp_path / LOCK).write_text("1234\n")
    lines = run(Namespace(directory=str(tmp_path)))
    next(lines)
    with pytest.raises(DirectoryLockedError, match=r"in use by another process$"):
        OsFileSystem(str(tmp_path)).lock(LOCK)
    assert list(lines)[-1].data == {"intact": True}
    OsFileSystem(str(tmp_path)).lock(LOCK).release()


@pytest.mark.parametrize("share", [0.0, 0.2, 0.4, 0.6, 0.8, 0.999])
def test_any_damaged_byte_of_a_table_is_found(
    share: float, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = make_directory(tmp_path) / TABLE
    damage(path, int(path.stat().st_size * share))
    assert main(["verify", str(tmp_path)]) == 1
    printed = capsys.readouterr()
    assert f"DAMAGED  {TABLE}" in printed.out
    assert printed.err == f"meridian-ctl: {tmp_path}: 1 damaged file\n"


@pytest.mark.parametrize("is_missing", [False, True])
@pytest.mark.parametrize("pattern", ["node", "journal_*"])
def test_the_files_of_a_cluster_node_are_checked(
    pattern: str, is_missing: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    files = cluster_files(str(make_directory(tmp_path)))
    for _ in range(2):  # the second start writes a record
        open_state(files, Random(1)).journal.close()
    assert main(["verify", str(tmp_path)]) == 0
    (path,) = (tmp_path / "cluster").glob(pattern)
    damage(path, path.stat().st_size - 5)
    if is_missing:
        path.unlink()
    assert main(["verify", str(tmp_path)]) == 1
    assert f"DAMAGED  cluster/{pattern[:4]}" in capsys.readouterr().out


@pytest.mark.parametrize("has_partition", [False, True])
def test_older_segments_and_partitions_without_a_node_id_get_notes(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], has_partition: bool
) -> None:
    assert main(["verify", str(make_directory(tmp_path))]) == 0
    assert "note" not in capsys.readouterr().out
    files = OsFileSystem(str(tmp_path))
    offset = log_state(read_manifest(files)).durable_offset
    manifest = open_manifest(files)
    manifest.append(log_edit(LogState(2, offset, offset)))
    logs = [GroupLog(2, GroupState())] if has_partition else []
    manifest.append(VersionEdit(values=encode_values(logs, dropped=[1])))
    manifest.close()
    assert main(["verify", str(tmp_path)]) == 0
    printed = capsys.readouterr().out
    assert "note: did not read 1 older log segment," in printed
    assert ("from a cluster node" in printed) == has_partition


@pytest.mark.process
@pytest.mark.slow
def test_a_node_that_has_not_flushed_gets_a_note_if_its_id_is_missing(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    def has_note() -> bool:
        assert main(["verify", str(node.directory)]) == 0
        return "the node's id (cluster/node) is missing" in capsys.readouterr().out

    with cluster_of(tmp_path, 1) as (node,):
        assert main(["--server", f":{node.port}", "form"]) == 0
        wait_until(lambda: node.ask("SET key 1") == b"+OK", 30, "a write")
        node.kill()
    assert not has_note()
    shutil.rmtree(node.directory / "cluster")
    assert has_note()
    (node.directory / "cluster").mkdir()
    assert has_note()


def test_an_unreadable_cluster_directory_is_not_skipped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (make_directory(tmp_path) / "cluster").mkdir()
    stat = os.stat

    def fail(path: str, **options: Any) -> os.stat_result:
        if path == str(tmp_path / "cluster"):
            raise OSError(errno.EIO, "Input/output error")
        return stat(path, **options)

    monkeypatch.setattr(os, "stat", fail)
    assert main(["verify", str(tmp_path)]) == 1


def test_an_io_error_is_reported_without_a_traceback(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (make_directory(tmp_path) / LOCK).mkdir()
    assert main(["verify", str(tmp_path)]) == 1
    assert "Is a directory" in capsys.readouterr().err


def test_missing_table_is_found(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """The manifest knows which tables there must be."""
    (make_directory(tmp_path) / TABLE).unlink()
    assert main(["verify", str(tmp_path)]) == 1
    assert f"DAMAGED  {TABLE} is damaged: the file cannot be opened" in capsys.readouterr().out


def test_damaged_manifest_is_found(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    (make_directory(tmp_path) / CURRENT).write_bytes(b"nonsense\n")
    assert main(["verify", str(tmp_path), "--json"]) == 1
    (document,) = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert (document["file"], document["ok"]) == ("manifest", False)


@pytest.mark.parametrize("share", [0.0, 0.2, 0.4, 0.6, 0.8, 0.999])
def test_any_damaged_byte_of_a_durable_segment_is_found(
    share: float, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    directory = make_directory(tmp_path)
    (directory / LAST_SEGMENT).unlink()
    path = directory / FIRST_SEGMENT
    end = len(path.read_bytes().rstrip(b"\x00"))
    damage(path, HEADER_BYTES + int(share * (end - HEADER_BYTES)))
    assert main(["verify", str(tmp_path)]) == 1
    assert f"DAMAGED  {FIRST_SEGMENT}" in capsys.readouterr().out


def test_missing_and_truncated_segments_are_found(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = make_directory(tmp_path) / FIRST_SEGMENT
    data = path.read_bytes()
    path.write_bytes(data[:HEADER_BYTES] + bytes(len(data) - HEADER_BYTES))
    assert main(["verify", str(tmp_path)]) == 1
    path.unlink()
    assert main(["verify", str(tmp_path)]) == 1
    text = capsys.readouterr().out
    assert f"DAMAGED  {FIRST_SEGMENT} at byte {HEADER_BYTES} is damaged: the records end" in text
    assert f"DAMAGED  {FIRST_SEGMENT} is damaged: the file is missing" in text


def test_torn_end_of_the_log_is_no_damage(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = make_directory(tmp_path) / LAST_SEGMENT
    end = len(path.read_bytes().rstrip(b"\x00"))
    damage(path, end - 5)
    assert main(["verify", str(tmp_path)]) == 0
    assert "an incomplete write; the next start drops it" in capsys.readouterr().out


def test_directory_in_use_is_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    make_directory(tmp_path)
    lock = OsFileSystem(str(tmp_path)).lock(LOCK)
    try:
        assert main(["verify", str(tmp_path)]) == 1
        assert f"by another process (process {os.getpid()})" in capsys.readouterr().err
        (tmp_path / LOCK).unlink()
        assert main(["verify", str(tmp_path)]) == 1
        assert "is in use by another process" in capsys.readouterr().err
    finally:
        lock.release()


def test_other_directories_are_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    """An empty directory is not intact data, and a missing one is not created."""
    assert main(["verify", str(tmp_path)]) == 1
    assert "is not a data directory of Meridian" in capsys.readouterr().err
    assert list(tmp_path.iterdir()) == []
    assert main(["verify", str(tmp_path / "none")]) == 1
    assert "no such directory" in capsys.readouterr().err
    assert not (tmp_path / "none").exists()
