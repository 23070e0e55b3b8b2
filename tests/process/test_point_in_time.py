"""An operator undoes a FLUSHALL with a backup or a copy of the directory, and the archived log."""

import json
import os
import shutil
import signal
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from random import Random

import pytest
import redis

from storage.keys import user_key_of
from storage.records import HEADER_BYTES
from tests.harness.server_process import Wire, running
from tests.tools.ctl.directories import damage
from tests.tools.ctl.transfers import FUTURE_MS, LIBRARY, client_of, ctl
from tools.ctl.__main__ import main
from tools.ctl.backup.files import DRAFTS, decode_block, read_blocks, read_manifest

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


def change(client: redis.Redis, rng: Random) -> None:
    """Changes keys of each type in database 0 or 1, and sometimes one of these as a whole."""
    number = rng.randrange(1000)
    key, many = number % 5, " ".join(f"{number + n} v{n}" for n in range(rng.choice([2, 200])))
    commands = [
        f"SELECT {number % 2}", f"SET text{key} {number} PXAT {FUTURE_MS + number}",
        f"SET brief{number} 1 PX {1 + number % 50}", f"SETRANGE pages{key} {number * 100} x",
        f"HSET hash{key} {many}", f"HPEXPIREAT hash{key} {FUTURE_MS} FIELDS 1 {number}",
        f"ZADD ranks{key} {many}", f"SADD set{key} {many}", f"RPUSH list{key} {many}",
        f"LTRIM list{key} -900 -1", f"XGROUP CREATE stream{key} group 0 MKSTREAM",
        f"XADD stream{key} * a b", f"XREADGROUP GROUP group c COUNT 1 STREAMS stream{key} >",
        f"JSON.SET document{key} $ [{number}]", f"COPY list{key} copy REPLACE",
        rng.choice([
            "FLUSHDB", "SWAPDB 0 1", f"DEL hash{key}", f"FT.DROPINDEX index{key}",
            f"FT.CREATE index{key} PREFIX 1 hash SCHEMA {number} TEXT",
        ]),
    ]  # fmt: skip
    pipeline = client.pipeline(transaction=False)
    for command in commands:
        pipeline.execute_command(*command.split())
    pipeline.function_load(LIBRARY.replace("return 1", f"return {number}"), replace=True)
    pipeline.execute(raise_on_error=False)


@contextmanager
def changing(port: int) -> Iterator[None]:
    def work() -> None:
        with client_of(port) as client:
            while not stop.wait(0.01):
                change(client, rng)

    stop, rng, thread = threading.Event(), Random(1), threading.Thread(target=work)
    thread.start()
    try:
        yield
        assert thread.is_alive()
    finally:
        stop.set()
        thread.join()


def state(client: redis.Redis) -> list[object]:
    """The digest lacks the groups of streams, the libraries and the indexes."""
    found: list[object] = [client.execute_command("DEBUG DIGEST"), client.function_dump()]
    for database in (2, 1, 0):
        client.select(database)
        found += client.dbsize(), [client.dump(f"stream{key}") for key in range(5)]
    for name in sorted(client.execute_command("FT._LIST")):
        found += name, client.execute_command("FT.SEARCH", name, "*", "LIMIT", 0, 0)
    return found


def test_backup_under_writes_is_continued(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data, archive, backup, new = (tmp_path / name for name in ("data", "archive", "backup", "new"))
    rng = Random(2)
    with (
        running(data, "--wal-archive-dir", str(archive), *OPTIONS) as server,
        client_of(server.port) as client,
    ):
        for _ in range(10):
            change(client, rng)
        client.select(2)
        client.execute_command("HSET", "source", "field", "x" * 2000, "other", 1)
        assert ctl(client, "backup", tmp_path / "early") == 0
        record, *elements = records_of(tmp_path / "early", b"source")
        restoring = "MERIDIAN", "RESTORE-ELEMENTS", "late", 0, *elements
        draft = client.execute_command(*restoring)  # no key has these elements during the backup
        with changing(server.port):
            assert ctl(client, "backup", backup) == 0
            client.execute_command("MERIDIAN", "RESTORE-KEY", "late", draft, record)
            client.save()
        for _ in range(5):
            change(client, rng)
        client.select(2)
        assert client.hlen("late") == 2
        for database in (0, 1):  # keys must not expire between the two states
            client.select(database)
            client.delete("none", *client.keys("brief*"))
        expected = state(client)
        client.flushall()
    capsys.readouterr()
    assert main(["--json", "wal", "history", str(archive), str(data)]) == 0
    *_, flush = map(json.loads, capsys.readouterr().out.splitlines())
    restore = ["wal", "restore", "--log", str(archive), "--log", str(data), "--copy", str(backup)]
    assert main([*restore, str(new), "--before", str(flush["offset"])]) == 0
    assert main(["verify", str(new)]) == main(["verify", str(backup)]) == 0
    with running(new, *OPTIONS) as server, client_of(server.port) as client:
        assert state(client) == expected

    damage(backup / DRAFTS, 20)
    assert main(["verify", str(backup)]) == main([*restore, str(tmp_path / "other")]) == 1
    assert capsys.readouterr().err.count("drafts") == 2


def records_of(backup: Path, key: bytes) -> list[bytes]:
    """Returns the record of a key, then the suffix and the payload of each element."""
    blocks = read_blocks(str(backup), read_manifest(str(backup)).parts[0])
    entries = [entry for block, _ in blocks for entry in decode_block(block)]
    (owner, found), *elements = [entry for entry in entries if user_key_of(entry[0]) == key]
    pairs = [(name[len(owner) + 8 :], record[HEADER_BYTES:]) for name, record in elements]
    return [found, *[item for pair in pairs for item in pair]]


def test_time_needs_a_zone(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit):
        main(["wal", "restore", "new", "--log", ".", "--before", "2026-01-31T12:00:00"])
    assert "nor a time with a zone" in capsys.readouterr().err
