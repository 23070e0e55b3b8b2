"""The checks and fsyncs of the data tools that matter only if something else goes wrong."""

import os
import re
import shutil
import signal
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import msgspec
import pytest
import redis

from meridian_resp.transfer.psync import LinkError
from storage.filenames import UNFINISHED
from storage.keys import metadata_key
from storage.roll_forward import LoggedBatch, roll_forward
from tests.harness.cluster_processes import ClusterProcess
from tests.harness.recorded_syncs import RecordedSyncs
from tests.harness.server_process import launch, running
from tests.tools.ctl.commands.test_wal import add_segments
from tests.tools.ctl.test_backup import back_up
from tests.tools.ctl.transfers import client_of, ctl, emptied, url_of
from tools.connection import Address, Connection, Request
from tools.ctl.__main__ import main
from tools.ctl.backup.files import read_manifest
from tools.ctl.output import Failure
from tools.ctl.progress import Pace
from tools.ctl.transfer.server import Server
from tools.ctl.transfer.source import connect_source, latest_offset, parse_url

Capture = pytest.CaptureFixture[str]
Patch = pytest.MonkeyPatch


@pytest.fixture
def disk(tmp_path: Path, monkeypatch: Patch) -> list[str]:
    """The paths below `tmp_path` that the tool has fsynced, and its renames."""
    events: list[str] = []
    fsync, rename = os.fsync, os.rename

    def syncing(descriptor: int) -> None:
        path = os.path.relpath(os.readlink(f"/proc/self/fd/{descriptor}"), tmp_path)
        events.append(re.sub(r"\.rdb\.\w+", ".rdb", path))
        fsync(descriptor)

    def renaming(source: str, target: str) -> None:
        events.append("rename")
        rename(source, target)

    monkeypatch.setattr(os, "fsync", syncing)
    monkeypatch.setattr(os, "rename", renaming)
    monkeypatch.setattr(os, "replace", renaming)
    return events


def intercept(monkeypatch: Patch, change: Callable[[Request, Any], Any]) -> None:
    """Passes each request of the tool with its reply to a function, which returns the reply."""
    pipeline = Connection.pipeline

    def changing(self: Connection, requests: Sequence[Request]) -> Iterator[Any]:
        return map(change, requests, pipeline(self, requests), strict=True)

    monkeypatch.setattr(Connection, "pipeline", changing)


def test_a_backup_gets_its_manifest_when_all_else_is_durable(
    single: redis.Redis, tmp_path: Path, disk: list[str]
) -> None:
    assert ctl(single, "backup", tmp_path / "b") == 0
    assert disk == [".", "b/slot_00000.part", "b/backup.manifest.partial", "b", "rename", "b"]


def test_an_export_is_durable(single: redis.Redis, tmp_path: Path, disk: list[str]) -> None:
    assert ctl(single, "export", tmp_path / "dump.rdb") == 0
    assert disk == ["dump.rdb.partial", "rename", "."]


def test_a_recovered_directory_is_durable(tmp_path: Path, disk: list[str]) -> None:
    add_segments(tmp_path / "data", 1, key=metadata_key(0, b"a"))
    assert main(["wal", "restore", str(tmp_path / "new"), "--log", str(tmp_path / "data")]) == 0
    assert disk[-3:] == ["new.unfinished", "rename", "."]


def test_no_bytes_are_written_after_the_fsync(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    single.set("key", "value")
    syncs = RecordedSyncs(monkeypatch)
    assert ctl(single, "backup", tmp_path / "b") == 0
    assert ctl(single, "export", tmp_path / "dump.rdb") == 0
    for path in (*(tmp_path / "b").iterdir(), tmp_path / "dump.rdb"):
        assert syncs.content(path) == path.read_bytes(), path.name


def test_the_marker_of_a_recovery_is_durable_first_and_removed_last(
    tmp_path: Path, monkeypatch: Patch
) -> None:
    add_segments(tmp_path / "data", 1, key=metadata_key(0, b"a"))
    syncs, new = RecordedSyncs(monkeypatch), tmp_path / "new"
    assert main(["wal", "restore", str(new), "--log", str(tmp_path / "data")]) == 0
    first, *_, last = syncs.names(new)
    assert first == [UNFINISHED]
    assert last == sorted(os.listdir(new))


def test_what_a_killed_recovery_leaves_is_refused(
    tmp_path: Path, monkeypatch: Patch, capsys: Capture
) -> None:
    """Each table and segment may be intact, although later ones are missing."""
    add_segments(tmp_path / "data", 2, key=metadata_key(0, b"a"))
    log, left = str(tmp_path / "data"), tmp_path / "left"

    def leaving_a_copy(*arguments: Any) -> Iterator[LoggedBatch]:
        for batch in roll_forward(*arguments):
            shutil.copytree(tmp_path / "new.unfinished", left, dirs_exist_ok=True)
            yield batch

    monkeypatch.setattr("tools.ctl.commands.wal.roll_forward", leaving_a_copy)
    assert main(["wal", "restore", str(tmp_path / "new"), "--log", log]) == 0
    assert main(["verify", str(tmp_path / "new")]) == 0
    for command in (
        ["verify"],
        ["wal", "restore", str(tmp_path / "next"), "--log", log, "--copy"],
    ):
        assert main([*command, str(left)]) == 1
        assert "has not finished" in capsys.readouterr().err
    server = launch(left)
    assert server.wait_end() == 1
    assert "has not finished" in "".join(server.log)


@pytest.mark.parametrize("name", ["new", "new.unfinished"])
def test_a_recovery_leaves_the_files_of_another_run(
    tmp_path: Path, name: str, capsys: Capture
) -> None:
    add_segments(tmp_path / "data", 1, key=metadata_key(0, b"a"))
    (tmp_path / name).mkdir()
    assert main(["wal", "restore", str(tmp_path / "new"), "--log", str(tmp_path / "data")]) == 1
    assert f"{name} exists;" in capsys.readouterr().err
    assert list((tmp_path / name).iterdir()) == []


def test_the_levels_of_a_backup_and_a_restore(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    """A deposed leader must open no backup, and restored keys must be fsynced."""
    sent: list[Request] = []
    intercept(monkeypatch, lambda request, answer: sent.append(request) or answer)
    single.set("key", 1)
    assert ctl(single, "backup", tmp_path / "b") == 0
    assert [one[:2] for one in sent if "BACKUP-OPEN" in one] == [("CONSISTENCY", "QUORUM")]
    assert ctl(single, "restore", "--replace", tmp_path / "b") == 0
    first = next(at for at, one in enumerate(sent) if b"RESTORE-KEY" in one)
    assert ("CONSISTENCY", "LINEARIZABLE") in sent[:first]


def test_a_block_that_is_damaged_on_its_way_is_read_again(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    values = [b"broken"]

    def damage_once(request: Request, answer: Any) -> Any:
        if "BACKUP-READ" in request and values:
            answer[2] = answer[2].replace(b"intact", values.pop())
        return answer

    intercept(monkeypatch, damage_once)
    single.set("key", "intact")
    assert ctl(single, "backup", tmp_path / "b") == 0
    assert ctl(single, "restore", "--replace", tmp_path / "b") == 0
    assert (single.get("key"), values) == (b"intact", [])


def open_as(monkeypatch: Patch, *parts: tuple[str, int, int]) -> None:
    """Gives the replies to BACKUP-OPEN these cluster ids, first slots and last slots."""
    left = list(parts)

    def change(request: Request, answer: Any) -> Any:
        if "BACKUP-OPEN" not in request:
            return answer
        cluster, *slots = left.pop(0)
        changes = {"cluster": cluster, "slots": [slots]}
        return msgspec.json.encode(msgspec.json.decode(answer) | changes)

    intercept(monkeypatch, change)


def test_a_backup_never_joins_the_parts_of_two_clusters(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch, capsys: Capture
) -> None:
    open_as(monkeypatch, ("one", 0, 99), ("other", 100, 16383))
    assert ctl(single, "backup", tmp_path / "b") == 1
    assert "belongs to another server or cluster" in capsys.readouterr().err


@pytest.mark.process
@pytest.mark.slow
@pytest.mark.parametrize("has_data", [True, False], ids=["same directory", "empty directory"])
def test_a_backup_continues_after_a_restart_only_if_the_server_still_has_its_data(
    tmp_path: Path, has_data: bool
) -> None:
    values = {f"key{number}": bytes([number]) * 100_000 for number in range(20)}
    with ExitStack() as stack:
        server = stack.enter_context(running(tmp_path / "data"))
        stack.enter_context(client_of(server.port)).mset(values)

        def restart_once() -> None:
            if server.process.poll() is None:
                server.stop(signal.SIGKILL)
                directory = tmp_path / ("data" if has_data else "empty")
                stack.enter_context(running(directory, port=server.port))

        if has_data:
            assert "retry" in back_up(server.port, tmp_path / "b", restart_once)
            (part,) = read_manifest(str(tmp_path / "b")).parts
            assert sum(part.counts.keys) == len(values)
        else:
            with pytest.raises(Failure, match="may have lost writes"):
                back_up(server.port, tmp_path / "b", restart_once)


def test_a_part_with_slots_that_are_saved_already_is_opened_again(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    open_as(monkeypatch, ("one", 0, 99), ("one", 0, 16383), ("one", 100, 16383))
    assert ctl(single, "backup", tmp_path / "b") == 0
    parts = read_manifest(str(tmp_path / "b")).parts
    assert [part.slots for part in parts] == [((0, 99),), ((100, 16383),)]


@pytest.fixture
def evicting(single: redis.Redis) -> Iterator[Callable[[], object]]:
    yield lambda: single.config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru")
    single.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")


def test_evictions_fail_a_restore(
    single: redis.Redis, evicting: Callable[[], object], tmp_path: Path, capsys: Capture
) -> None:
    single.mset({f"key{n}": bytes(100_000) for n in range(60)})
    assert ctl(single, "backup", tmp_path / "b") == 0
    single.flushall()
    evicting()
    assert ctl(single, "restore", tmp_path / "b") == 1
    assert "the server has evicted" in capsys.readouterr().err


def test_a_restored_list_with_an_unfinished_trim_is_not_evicted_unnoticed(
    single: redis.Redis, evicting: Callable[[], object], tmp_path: Path, capsys: Capture
) -> None:
    with running(tmp_path / "source") as source, client_of(source.port) as client:
        client.rpush("list", *[bytes(1000)] * 3000)
        for _ in range(10):
            client.rpush("list", *[b"x"] * 10_000)
        client.ltrim("list", 0, 2999)  # the kill interrupts the deletion of the rest
    with running(tmp_path / "source") as source, client_of(source.port) as client:
        assert ctl(client, "backup", tmp_path / "b") == 0
    evicting()
    assert ctl(single, "restore", tmp_path / "b") == 1
    assert "the server has evicted 1 key" in capsys.readouterr().err
    single.config_set("maxmemory", "20mb")
    assert ctl(single, "restore", tmp_path / "b") == 0
    assert single.lrange("list", 0, -1) == [bytes(1000)] * 3000


@pytest.mark.parametrize(("saving", "loading"), [("backup", "restore"), ("export", "import")])
def test_a_cluster_that_evicts_gets_no_keys(
    nodes: list[ClusterProcess], tmp_path: Path, capsys: Capture, saving: str, loading: str
) -> None:
    with emptied(nodes[0].port) as client:
        client.set("key", "value")
        assert ctl(client, saving, tmp_path / "saved") == 0
        client.flushall()
        client.config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru")
        try:
            assert ctl(client, loading, tmp_path / "saved") == 1
        finally:
            client.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
        assert "may evict keys unnoticed" in capsys.readouterr().err
        assert not client.exists("key")


def test_a_server_that_evicts_does_not_follow(
    single: redis.Redis, evicting: Callable[[], object], capsys: Capture
) -> None:
    evicting()
    assert ctl(single, "import", "--follow", "redis://127.0.0.1:1") == 1
    assert "may evict keys" in capsys.readouterr().err


@pytest.mark.parametrize(("saving", "loading"), [("backup", "restore"), ("export", "import")])
def test_a_server_that_becomes_a_writable_replica_fails_the_tool(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch, saving: str, loading: str
) -> None:
    def demote(request: Request, answer: Any) -> Any:
        if b"key" in request:
            single.replicaof("127.0.0.1", 1)
        return answer

    single.set("key", 1)
    assert ctl(single, saving, tmp_path / "saved") == 0
    single.config_set("replica-read-only", "no")
    intercept(monkeypatch, demote)
    try:
        assert ctl(single, loading, "--replace", tmp_path / "saved") == 1
    finally:
        single.replicaof("NO", "ONE")
        single.config_set("replica-read-only", "yes")


def test_a_scan_fails_if_the_node_begins_to_redirect(nodes: list[ClusterProcess]) -> None:
    """Its SCAN then ends without an error after the node's own keys."""
    with emptied(nodes[0].port) as client, Connection(Address(port=nodes[0].port)) as connection:
        server = Server(connection, Pace())
        client.config_set("cluster-redirects", "yes")
        try:
            with pytest.raises(Failure, match="does not forward"):
                list(server.scan(0))
        finally:
            client.config_set("cluster-redirects", "no")


def test_an_index_is_replaced_only_on_request(
    single: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    single.execute_command("FT.CREATE books SCHEMA title TEXT")
    assert ctl(single, "backup", tmp_path / "b") == 0
    assert ctl(single, "restore", tmp_path / "b") == 1
    assert "already has indexes" in capsys.readouterr().err


def test_the_offset_of_another_stream_does_not_end_following(old: redis.Redis) -> None:
    source = connect_source(parse_url(url_of(old)))
    try:
        source.request()
        assert latest_offset(source) >= source.offset
        old.execute_command("DEBUG CHANGE-REPL-ID")
        with pytest.raises(LinkError, match="restarted or changed its role"):
            latest_offset(source)
    finally:
        source.close()
