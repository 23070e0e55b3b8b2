"""An operator undoes a FLUSHALL with a copy of the data directory and the archived log."""

from __future__ import annotations

import json
import os
import shutil
import signal
from pathlib import Path

import pytest

from tests.harness.server_process import Wire, running
from tools.ctl.__main__ import main

pytestmark = [pytest.mark.process, pytest.mark.slow]

OPTIONS = ("--memtable-size-mb", "1", "--compaction-workers", "0", "--enable-debug-command", "yes")


def write(wire: Wire, name: str) -> None:
    many = " ".join(f"{number} {name}{number}" for number in range(300))
    for command in (
        f"SET {name} {name} EX 100000", f"HSET hash {many}", f"ZADD ranks {many}",
        f"RPUSH list {many}", f"XADD stream * {many}", f"COPY hash {name}-hash DB 3",
        "LPOP list",
    ):  # fmt: skip
        assert not wire.ask(command).startswith(b"-"), command
    assert (wire.ask(f"HEXPIRE hash 100000 FIELDS 1 {len(name)}"), wire.reply()) == (b"*1", b":1")
    assert wire.ask("SAVE") == b"+OK"


def test_flushall_is_undone(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    data, archive, copy, new = (tmp_path / name for name in ("data", "archive", "copy", "new"))
    options = ("--wal-archive-dir", str(archive), *OPTIONS)
    restore = ["wal", "restore", str(new), "--log", str(archive), "--log", str(data)]
    with running(data, *options) as server, server.connect() as wire:
        write(wire, "early")
        server.process.send_signal(signal.SIGSTOP)  # the copy is like a snapshot of the volume
        os.waitpid(server.process.pid, os.WUNTRACED)
        shutil.copytree(data, copy)
        server.process.send_signal(signal.SIGCONT)
        write(wire, "later")
        write(wire, "last")
        digest, keys = wire.ask("DEBUG DIGEST"), wire.ask("DBSIZE")
        assert len(digest) == 41
        assert wire.ask("FLUSHALL") == wire.ask("SET after 1") == b"+OK"
        assert main([*restore, "--copy", str(data)]) == 1
        assert "in use by another process" in capsys.readouterr().err

    assert main(["--json", "wal", "history", str(archive), str(data)]) == 0
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    (flush,) = [line for line in lines if "event" in line]
    assert main(["wal", "dump", str(min(archive.glob("*.gz")))]) == 0
    assert 'put "early"' in capsys.readouterr().out

    restore += ["--copy", str(copy), "--before"]
    assert main([*restore, "2999-01-01T00:00:00Z"]) == 1
    assert "Nothing was restored" in capsys.readouterr().err
    assert not list(tmp_path.glob("new*"))
    assert main([*restore, str(flush["offset"])]) == 0
    assert main([*restore, str(flush["offset"])]) == 1
    assert main(["verify", str(new)]) == 0
    with running(new, *OPTIONS) as server, server.connect() as wire:
        assert (wire.ask("DEBUG DIGEST"), wire.ask("DBSIZE")) == (digest, keys)
        assert wire.ask("SET again 1") == b"+OK"


def test_time_needs_a_zone(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["wal", "restore", "new", "--log", ".", "--before", "2026-01-31T12:00:00"])
    assert "nor a time with a zone" in capsys.readouterr().err
