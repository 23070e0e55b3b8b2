"""The data tools clean up and say what is left, however they are interrupted."""

import io
import os
import shutil
import signal
from collections.abc import Iterator
from contextlib import redirect_stdout
from pathlib import Path
from typing import Any

import pytest
import redis

from cluster.slots import SlotSet
from storage.keys import metadata_key
from tests.tools.ctl.commands.test_wal import add_segments
from tests.tools.ctl.test_guards import intercept
from tests.tools.ctl.transfers import ctl
from tools.connection import Connection, ErrorReply, Request
from tools.ctl.__main__ import main
from tools.ctl.backup.fetching import Fetching
from tools.ctl.transfer.server import Server, Ticker

Capture = pytest.CaptureFixture[str]
Patch = pytest.MonkeyPatch
NOTHING_WRITTEN = {"backup": "No backup was written", "export": "No file was written"}


@pytest.fixture(autouse=True)
def unhandled() -> Iterator[list[int]]:
    """The signals that would have killed the tool."""
    found: list[int] = []
    previous = {
        number: signal.signal(number, lambda number, _: found.append(number))
        for number in (signal.SIGTERM, signal.SIGHUP)
    }
    yield found
    for number, handler in previous.items():
        signal.signal(number, handler)


def signal_at_first_read(monkeypatch: Patch, number: int) -> None:
    def send(request: Request, answer: Any) -> Any:
        if {"BACKUP-READ", "DUMP"} & {*request}:
            signal.raise_signal(number)
        return answer

    intercept(monkeypatch, send)


@pytest.mark.parametrize("command", NOTHING_WRITTEN)
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGHUP], ids=lambda it: it.name)
def test_a_repeated_signal_leaves_no_file(
    command: str,
    number: int,
    single: redis.Redis,
    tmp_path: Path,
    unhandled: list[int],
    monkeypatch: Patch,
    capsys: Capture,
) -> None:
    """A closing terminal may send SIGHUP twice, and `timeout` sends SIGTERM twice."""
    unlink = os.unlink

    def disturbed(path: str) -> None:
        signal.raise_signal(number)
        unlink(path)

    signal_at_first_read(monkeypatch, number)
    monkeypatch.setattr(os, "unlink", disturbed)
    assert ctl(single, command, tmp_path / "new") == 130
    assert f"interrupted. {NOTHING_WRITTEN[command]}" in capsys.readouterr().err
    assert (os.listdir(tmp_path), unhandled) == ([], [])


@pytest.mark.parametrize("command", NOTHING_WRITTEN)
def test_a_signal_does_not_end_the_cleanup_after_another_failure(
    command: str, single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    """A closing terminal first makes the output fail, and then sends SIGHUP."""
    unlink = os.unlink

    def disturbed(path: str) -> None:
        if path.endswith((".part", ".partial")):
            signal.raise_signal(signal.SIGHUP)
        unlink(path)

    def fail(descriptor: int) -> None:
        name = os.path.basename(os.readlink(f"/proc/self/fd/{descriptor}"))
        if "manifest" in name or name.endswith(".partial"):
            raise OSError(5, "Input/output error")

    single.set("key", 1)
    monkeypatch.setattr(os, "fsync", fail)
    monkeypatch.setattr(os, "unlink", disturbed)
    assert ctl(single, command, tmp_path / "new") == 1
    assert os.listdir(tmp_path) == []


@pytest.mark.parametrize("command", NOTHING_WRITTEN)
def test_a_full_target_disk_is_named(
    command: str, single: redis.Redis, tmp_path: Path, monkeypatch: Patch, capsys: Capture
) -> None:
    def fail(descriptor: int) -> None:
        if os.path.isfile(f"/proc/self/fd/{descriptor}"):
            raise OSError(28, "No space")

    single.set("key", 1)
    monkeypatch.setattr(os, "fsync", fail)
    assert ctl(single, command, tmp_path / "new") == 1
    assert capsys.readouterr().err == (
        f"meridian-ctl: cannot write {tmp_path / 'new'}: No space."
        f" Make room, or choose another disk. {NOTHING_WRITTEN[command]}\n"
    )
    assert os.listdir(tmp_path) == []


def test_a_repeated_signal_leaves_no_unfinished_recovery(
    tmp_path: Path, unhandled: list[int], monkeypatch: Patch, capsys: Capture
) -> None:
    remove = shutil.rmtree

    def disturbed(path: str) -> None:
        signal.raise_signal(signal.SIGTERM)
        remove(path)

    add_segments(tmp_path / "data", 1, key=metadata_key(0, b"a"))
    monkeypatch.setattr(
        "tools.ctl.commands.wal.roll_forward", lambda *_: signal.raise_signal(signal.SIGTERM)
    )
    monkeypatch.setattr(shutil, "rmtree", disturbed)
    assert main(["wal", "restore", str(tmp_path / "new"), "--log", str(tmp_path / "data")]) == 130
    assert "interrupted. Nothing was restored" in capsys.readouterr().err
    assert (os.listdir(tmp_path), unhandled) == (["data"], [])


def test_an_export_that_is_interrupted_as_it_disconnects_leaves_no_file(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    close = Connection.close

    def interrupted(connection: Connection) -> None:
        close(connection)
        signal.raise_signal(signal.SIGTERM)

    monkeypatch.setattr(Connection, "close", interrupted)
    assert ctl(single, "export", tmp_path / "new") == 130
    assert os.listdir(tmp_path) == []


class LosingSummary(io.TextIOWrapper):
    def write(self, text: str) -> int:
        if text.startswith(("backed up", "exported", "restored", "imported")):
            raise OSError(28, "No space")
        return len(text)


def test_evicted_keys_are_reported_although_the_summary_is_lost(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch, capsys: Capture
) -> None:
    assert ctl(single, "export", tmp_path / "saved") == 0
    counts = iter([0, 3])
    monkeypatch.setattr(Server, "evicted_keys", lambda _: next(counts))
    with LosingSummary(open(os.devnull, "wb")) as output, redirect_stdout(output):
        assert ctl(single, "import", tmp_path / "saved") == 1
    assert "has evicted 3 keys" in capsys.readouterr().err


def test_missing_slots_are_reported_although_the_summary_is_lost(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch, capsys: Capture
) -> None:
    monkeypatch.setattr("tools.ctl.commands.backup._find_unserved", lambda _: SlotSet.parse("7"))
    # A single server sends all slots in one part, so none can really be skipped.
    monkeypatch.setattr("tools.ctl.commands.backup.Fetching", lambda *it: Fetching(*it[:-1], ()))
    with LosingSummary(open(os.devnull, "wb")) as output, redirect_stdout(output):
        assert ctl(single, "backup", "--skip-unserved", tmp_path / "b") == 3
    assert "it lacks the slots 7" in capsys.readouterr().err


def test_expiry_times_that_are_not_fsynced_must_be_restored_again(
    single: redis.Redis, monkeypatch: Patch, capsys: Capture
) -> None:
    def fail(request: Request, answer: Any) -> Any:
        return ErrorReply("MISCONF no space") if "LINEARIZABLE" in request else answer

    intercept(monkeypatch, fail)
    assert ctl(single, "import", "--restore-expiry") == 1
    assert "no space. Some keys may not expire. Run it again" in capsys.readouterr().err


def test_a_backup_under_nohup_goes_on(
    single: redis.Redis, tmp_path: Path, monkeypatch: Patch
) -> None:
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    signal_at_first_read(monkeypatch, signal.SIGHUP)
    assert ctl(single, "backup", tmp_path / "b") == 0


@pytest.mark.parametrize(
    ("error", "code", "cause"),
    [
        (BrokenPipeError(32, "Broken pipe"), 1, "cannot write to standard output: Broken pipe"),
        (OSError(28, "No space"), 1, "cannot write to standard output: No space"),
        (KeyboardInterrupt(), 130, "interrupted"),
    ],
    ids=["closed", "full", "blocked"],
)
@pytest.mark.parametrize(
    ("phase", "consequence"),
    [
        ("checking", "Nothing was restored"),
        ("restoring", "The restore is incomplete. Run it again with --replace"),
    ],
)
def test_a_restore_that_stops_in_its_output_says_what_is_left(
    error: BaseException,
    code: int,
    cause: str,
    phase: str,
    consequence: str,
    single: redis.Redis,
    tmp_path: Path,
    monkeypatch: Patch,
    capsys: Capture,
) -> None:
    class Failing(io.TextIOWrapper):
        def write(self, text: str) -> int:
            if phase in text:
                raise error
            return len(text)

    single.set("key", 1)
    assert ctl(single, "backup", tmp_path / "b") == 0
    monkeypatch.setattr(Ticker, "is_due", lambda _: True)
    with Failing(open(os.devnull, "wb")) as output, redirect_stdout(output):
        assert ctl(single, "restore", "--replace", tmp_path / "b") == code
    assert capsys.readouterr().err == f"meridian-ctl: {cause}. {consequence}\n"


@pytest.mark.parametrize(("save", "load"), [("backup", "restore"), ("export", "import")])
def test_finished_work_is_not_called_incomplete_if_only_its_summary_is_lost(
    save: str, load: str, single: redis.Redis, tmp_path: Path, capsys: Capture
) -> None:
    def run(command: str) -> None:
        with LosingSummary(open(os.devnull, "wb")) as output, redirect_stdout(output):
            assert ctl(single, command, tmp_path / "saved") == 1
        message = capsys.readouterr().err
        assert message == "meridian-ctl: cannot write to standard output: No space\n"

    single.set("key", 1)
    run(save)
    single.flushall()
    run(load)
    assert single.exists("key")
