"""Another program deletes or replaces files of a running server."""

import shutil
import signal
from pathlib import Path

import pytest

from tests.harness.cluster_processes import wait_until
from tests.harness.server_process import PATIENCE_S, ServerProcess, Wire, running
from tests.process.test_workers import KEYS, Server

pytestmark = [pytest.mark.process, pytest.mark.slow]

OPTIONS = "--appendfsync", "always", "--memtable-size-mb", "1"


def fill(wire: Wire) -> None:
    """Leaves one key in a table and one in the log."""
    for command in ("SET flushed 1", "SAVE", "SET logged 2"):
        assert wire.ask(command) == b"+OK"


def segments(directory: Path) -> list[int]:
    return sorted(int(path.stem.removeprefix("segment_")) for path in directory.glob("*.wal"))


def delete(directory: Path, pattern: str) -> None:
    paths = list(directory.glob(pattern))
    assert paths
    for path in paths:
        path.unlink(missing_ok=True)  # the server also removes flushed segments


def wait_logged(server: ServerProcess, text: str) -> None:
    assert server.process.stdout is not None
    assert any(text in line for line in server.process.stdout)


def wait_writable(wire: Wire) -> None:
    wait_until(lambda: wire.ask("SET later 3") == b"+OK", PATIENCE_S, "a write")


def assert_keys(directory: Path, later: bytes) -> None:
    with running(directory, *OPTIONS) as server, server.connect() as wire:
        found = [wire.ask(f"GET {key}") for key in ("flushed", "logged", "later")]
        assert found == [b"1", b"2", later]


@pytest.mark.parametrize("is_empty", [False, True])
def test_a_stop_saves_the_keys_of_a_deleted_log(tmp_path: Path, is_empty: bool) -> None:
    with running(tmp_path, *OPTIONS) as server, server.connect() as wire:
        fill(wire)
        if is_empty:
            assert wire.ask("SAVE") == b"+OK"
        delete(tmp_path, "*.wal")
        assert server.stop() == 0
    assert_keys(tmp_path, b"$-1")


def test_a_deleted_log_is_replaced_without_a_stop(tmp_path: Path) -> None:
    with running(tmp_path, *OPTIONS) as server, server.connect() as wire:
        fill(wire)
        delete(tmp_path, "*.wal")
        wait_until(lambda: len(list(tmp_path.glob("*.sst"))) == 2, PATIENCE_S, "a flush")
        assert wire.ask("SAVE") == b"+OK"  # waits for the end of that flush
        wait_writable(wire)
        server.stop(signal.SIGKILL)
    assert_keys(tmp_path, b"3")


def test_old_segments_that_are_moved_back_do_not_replace_later_writes(tmp_path: Path) -> None:
    directory, away = tmp_path / "data", tmp_path / "away"
    away.mkdir()
    with running(directory, *OPTIONS) as server, server.connect() as wire:
        fill(wire)
        wait_until(lambda: segments(directory) == [2, 3], PATIENCE_S, "the end of the flush")
        for path in list(directory.glob("*.wal")):
            path.rename(away / path.name)
        wait_logged(server, "another program has deleted or replaced segment")
        wait_writable(wire)
        for path in list(away.iterdir()):
            path.rename(directory / path.name)
        assert server.stop() == 0
    assert_keys(directory, b"3")


@pytest.mark.parametrize("name", ["CURRENT", "MANIFEST_0000000001"])
def test_writes_are_refused_while_the_manifest_is_away(tmp_path: Path, name: str) -> None:
    with running(tmp_path, *OPTIONS) as server, server.connect() as wire:
        fill(wire)
        (tmp_path / name).rename(tmp_path / "away")
        wait_until(lambda: name.encode() in wire.ask("SET other 1"), PATIENCE_S, "a refusal")
        assert wire.ask("GET logged") == b"2"
        (tmp_path / "away").rename(tmp_path / name)
        wait_writable(wire)
        assert server.stop() == 0
    assert_keys(tmp_path, b"3")


def test_a_copy_that_replaces_all_files_stays_intact(tmp_path: Path) -> None:
    directory, copy = tmp_path / "data", tmp_path / "copy"
    with running(directory, *OPTIONS) as server, server.connect() as wire:
        fill(wire)
        assert server.stop() == 0
    shutil.copytree(directory, copy)
    with running(directory, *OPTIONS) as server, server.connect() as wire:
        for command in ("SET later 3", "SAVE"):
            assert wire.ask(command) == b"+OK"
        wait_until(lambda: segments(directory) == [3, 4], PATIENCE_S, "the end of the flush")
        delete(directory, "*")
        shutil.copytree(copy, directory, dirs_exist_ok=True)
        assert server.stop() == 1
    assert_keys(directory, b"$-1")


def test_a_deleted_table_is_reported_while_its_keys_can_be_saved(tmp_path: Path) -> None:
    with running(tmp_path, *OPTIONS) as server, server.connect() as wire:
        fill(wire)
        delete(tmp_path, "*.sst")
        wait_logged(server, "The next start will lack keys")
        assert wire.ask("GET flushed") == b"1"
        assert server.stop() == 1


@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGKILL])
def test_workers_survive_a_cleanup_of_logs(tmp_path: Path, number: signal.Signals) -> None:
    server = Server(tmp_path)
    with server.running(2) as main, server.client() as client:
        assert client.mset(KEYS)
        delete(server.directory, "**/*.log")
        if number == signal.SIGKILL:
            wait_until(
                lambda: server.log.read_text().count("or replaced cluster/journal") == 2,
                60,
                "journals",
            )
        else:
            delete(server.directory, "**/*.wal")
            assert main.stop() == 0
    with server.running(2):
        server.check_keys()


@pytest.mark.parametrize("mode", ["create", "copytruncate"])
def test_a_worker_survives_logrotate(tmp_path: Path, mode: str) -> None:
    server = Server(tmp_path)
    with server.running(1) as main, server.client() as client:
        assert client.mset(KEYS)
        (journal,) = server.directory.glob("*/cluster/*.log")
        if mode == "create":
            journal.rename(f"{journal}.1")
        journal.write_bytes(b"")
        wait_until(lambda: not journal.exists(), PATIENCE_S, "a new journal")
        assert main.stop() == 0
    with server.running(1):
        server.check_keys()


def test_a_deleted_table_is_reported_although_a_compaction_finds_it_first(tmp_path: Path) -> None:
    with (
        running(tmp_path, *OPTIONS, "--compaction-workers", "0") as server,
        server.connect() as wire,
    ):
        fill(wire)
        delete(tmp_path, "*.sst")
        for _ in range(5):
            fill(wire)
        wait_logged(server, "is damaged")
        assert server.stop() == 1
