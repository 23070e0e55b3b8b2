"""`meridian-ctl import` and `export`, with real servers."""

import json
import os
import random
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from functools import partial
from itertools import pairwise
from pathlib import Path
from typing import Any

import pytest
import redis

from compat_tests.ports import free_port
from compat_tests.servers import redis_program
from meridian_resp.transfer.psync import Backlog, LinkError, Source
from meridian_resp.transfer.rdb import Key, RdbReader
from tests.harness.cluster_processes import ClusterProcess, wait_until
from tests.harness.server_process import running
from tests.meridian_resp.transfer.test_payloads import NEWER_STREAM, PRODUCERS
from tests.tools.ctl.test_rdb_files import file_of
from tests.tools.ctl.transfers import (
    FUTURE_MS,
    client_of,
    contents,
    ctl,
    databases_of,
    emptied,
    fill,
    port_of,
    started_redis,
    url_of,
)
from tools.connection import Connection, Request, parse_info
from tools.ctl.output import Failure, Line
from tools.ctl.progress import Pace
from tools.ctl.transfer.held_expiry import held, with_held_expiry
from tools.ctl.transfer.snapshots import Import
from tools.ctl.transfer.source import parse_url

pytestmark = pytest.mark.skipif(redis_program() is None, reason="redis-server is not installed")


# --- files ---


def test_a_round_trip_through_files(
    old: redis.Redis, new: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tools.ctl.transfer.snapshots._BATCH_KEYS", 20)
    monkeypatch.setattr("tools.ctl.transfer.server._SCAN_COUNT", 20)
    databases = databases_of(new)
    fill(old, databases)
    old.save()
    assert ctl(new, "import", tmp_path / "dump.rdb") == 0
    expected = contents(old, databases)
    assert contents(new, databases) == expected
    (back := tmp_path / "back").mkdir()
    assert ctl(new, "export", back / "dump.rdb") == 0
    with started_redis(back) as server, client_of(server.address.port) as again:
        assert again.execute_command("DEBUG DIGEST") == old.execute_command("DEBUG DIGEST")
        assert contents(again, databases) == expected


def test_bytes_that_change_after_the_check_are_not_imported(
    single: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another import with --replace would not remove a key with a wrong name."""
    path, run = tmp_path / "dump.rdb", Import.run
    path.write_bytes(file_of(*[b"\0\x05k%04d\x01v" % number for number in range(2000)]))

    def run_with_damage(work: Import) -> Iterator[Line]:
        path.write_bytes(path.read_bytes().replace(b"k0001", b"j0001"))
        return run(work)

    monkeypatch.setattr(Import, "run", run_with_damage)
    assert ctl(single, "import", path) == 1
    assert not single.exists("j0001")


def test_keys_that_are_not_imported_are_listed(
    old: redis.Redis, new: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    old.execute_command("DEBUG SET-ACTIVE-EXPIRE 0")
    old.mset({"kept": 1, "large": bytes(2 << 20), "k" * 600: 1})
    old.set("expired", 1, pxat=1000)
    old.select(5)
    old.set("elsewhere", 1)
    old.save()
    assert ctl(new, "--json", "import", tmp_path / "dump.rdb") == 1
    lines = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    refused = {line["key"]: line["reason"] for line in lines if line["event"] == "refused"}
    assert "value-size-max-bytes" in refused.pop("large")
    assert "key-size-max-bytes" in refused.pop("k" * 600)
    assert list(refused) == ([] if 5 in databases_of(new) else ["elsewhere"])
    assert lines[-1]["keys"] + lines[-1]["refused"] == 4
    assert (lines[-1]["expired"], new.keys()) == (1, [b"kept"])


def test_a_damaged_file_changes_nothing(
    old: redis.Redis, single: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(old)
    old.save()
    data, path = (tmp_path / "dump.rdb").read_bytes(), tmp_path / "damaged.rdb"
    for damaged in (data[:-9], data.replace(b"text59", b"text99"), b""):
        path.write_bytes(damaged)
        assert ctl(single, "import", path) == 1
        assert "Nothing was imported" in capsys.readouterr().err
    assert (single.dbsize(), single.function_list()) == (0, [])


def test_nothing_is_overwritten_without_replace(single: redis.Redis, tmp_path: Path) -> None:
    single.set("key", "exported")
    assert ctl(single, "export", path := tmp_path / "dump.rdb") == 0
    single.mset({"key": "newer", "other": 1})
    assert ctl(single, "export", path) == ctl(single, "import", path) == 1
    assert single.get("key") == b"newer"
    assert ctl(single, "import", "--replace", path) == 0
    assert single.mget("key", "other") == [b"exported", b"1"]
    assert list(tmp_path.iterdir()) == [path]


def test_fields_keep_their_expiry(
    single: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    single.hset("hash", mapping={"a": 1, "b": 2})
    single.hpexpireat("hash", FUTURE_MS, "a")
    assert ctl(single, "export", tmp_path / "dump.rdb") == 0
    assert "for Redis 7.4 or later" in capsys.readouterr().out
    single.flushall()
    assert ctl(single, "import", tmp_path / "dump.rdb") == 0
    assert single.hpexpiretime("hash", "a", "b") == [FUTURE_MS, -1]


def write_around_dump(
    monkeypatch: pytest.MonkeyPatch,
    before: Callable[[], object],
    after: Callable[[], object],
    times: int = 1,
) -> list[Request]:
    """Makes the tool send its requests one by one, with writes around the first DUMPs of a key.

    Returns the list that collects the requests.
    """
    pipeline, sent = Connection.pipeline, list[Request]()

    def one_by_one(connection: Connection, requests: Sequence[Request]) -> Iterator[object]:
        for request in requests:
            is_first_dump = request[0] == "DUMP" and sent.count(request) < times
            sent.append(request)
            if is_first_dump:
                before()
            (answer,) = pipeline(connection, [request])
            if is_first_dump:
                after()
            yield answer

    monkeypatch.setattr(Connection, "pipeline", one_by_one)
    monkeypatch.setattr("tools.ctl.commands.transfer.Pace", partial(Pace, interval_s=0))
    return sent


def exported_expiry(server: redis.Redis, path: Path, *options: str) -> tuple[bytes, int | None]:
    """Exports the only key of a server; returns its payload and expiry."""
    assert ctl(server, *options, "export", path) == 0
    return only_key(path)


def only_key(path: Path) -> tuple[bytes, int | None]:
    with path.open("rb") as file:
        (key,) = [item for item in RdbReader(file, 1 << 20).items() if isinstance(item, Key)]
    return key.payload, key.expire_at_ms


@pytest.mark.parametrize("length", [0, 500_000])
@pytest.mark.parametrize(("usual", "other"), [(None, FUTURE_MS), (FUTURE_MS, None)])
def test_an_exported_value_has_its_own_expiry(
    new: redis.Redis,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    usual: int | None,
    other: int | None,
    length: int,
) -> None:
    """One write changes the expiry, and the next one restores it."""
    restore = partial(new.set, "key", b"usual" + bytes(length), pxat=usual)
    restore()
    change = partial(new.set, "key", b"other" + bytes(length), pxat=other)
    write_around_dump(monkeypatch, change, restore)
    payload, expiry = exported_expiry(new, tmp_path / "dump.rdb")
    assert expiry == (usual if b"usual" in payload else other)


@pytest.mark.parametrize("expiry", [None, FUTURE_MS])
def test_a_large_value_that_changes_is_read_again_outside_a_transaction(
    new: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, expiry: int | None
) -> None:
    new.set("key", b"first" + bytes(500_000))
    overwrite = partial(new.set, "key", b"second" + bytes(500_000), pxat=expiry)
    sent = write_around_dump(monkeypatch, new.ping, overwrite)
    payload, found = exported_expiry(new, tmp_path / "dump.rdb")
    assert b"second" in payload
    assert found == expiry
    assert not has_queued_commands(sent)


def has_queued_commands(sent: list[Request]) -> bool:
    return any(one == ("MULTI",) and next_one != ("EXEC",) for one, next_one in pairwise(sent))


def test_a_large_value_that_keeps_changing_is_exported_only_on_request(
    new: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    new.set("key", bytes(500_000), pxat=FUTURE_MS)
    sent = write_around_dump(monkeypatch, partial(new.append, "key", "x"), new.ping, times=100)
    assert ctl(new, "export", path := tmp_path / "dump.rdb") == 1
    assert "--allow-changing" in capsys.readouterr().err
    assert not path.exists()
    assert ctl(new, "export", "--allow-changing", path) == 0
    assert "may have the expiry of a later write" in capsys.readouterr().out
    assert only_key(path)[1] == FUTURE_MS
    assert not has_queued_commands(sent)


def test_a_large_value_that_is_deleted_after_its_dump_is_left_out(
    new: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: Any
) -> None:
    new.set("key", bytes(500_000), pxat=FUTURE_MS)
    write_around_dump(monkeypatch, new.ping, partial(new.delete, "key"))
    assert ctl(new, "export", "--allow-changing", tmp_path / "dump.rdb") == 0
    assert "exported 0 keys" in capsys.readouterr().out


def test_small_values_share_transactions_of_limited_size(
    new: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    expiries = {b"{%d}%d" % (n % 2, n): FUTURE_MS + n for n in range(120)}
    for name, expiry in expiries.items():
        new.set(name, name + bytes(100_000 * name.startswith(b"{0}")), pxat=expiry)
    sent = write_around_dump(monkeypatch, new.ping, new.ping)
    assert ctl(new, "export", tmp_path / "dump.rdb") == 0
    with (tmp_path / "dump.rdb").open("rb") as file:
        keys = [item for item in RdbReader(file, 1 << 20).items() if isinstance(item, Key)]
    assert {key.name: key.expire_at_ms for key in keys if key.name in key.payload} == expiries
    assert sum(request[0] == "DUMP" for request in sent) == 120, "no transaction has failed"
    assert 32 <= sent.count(("EXEC",)) <= 33  # 30 with two long values, and 2 or 3 others


def test_a_sparse_string_counts_as_a_large_value(
    single: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    single.setrange("key", 900_000, "end")
    sent = write_around_dump(monkeypatch, single.ping, single.ping)
    assert exported_expiry(single, tmp_path / "dump.rdb")[1] is None
    assert not has_queued_commands(sent)


def test_a_key_that_is_absent_while_it_is_measured_is_read_atomically(
    single: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    write = partial(single.set, "key", "second", pxat=FUTURE_MS)
    sent = write_around_dump(monkeypatch, write, single.ping)
    pipeline = Connection.pipeline

    def delete_first(connection: Connection, requests: Sequence[Request]) -> Iterator[object]:
        if ("TYPE", b"key") in requests:
            single.delete("key")
        return pipeline(connection, requests)

    monkeypatch.setattr(Connection, "pipeline", delete_first)
    single.set("key", "first")
    assert exported_expiry(single, tmp_path / "dump.rdb")[1] == FUTURE_MS
    assert sent.index(("MULTI",)) < sent.index(("DUMP", b"key"))


def test_the_documented_permissions_allow_an_atomic_export(
    single: redis.Redis, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    rules = "%R~* +@read +@connection +@transaction +function|dump +info +time +config|get"
    single.execute_command("ACL", "SETUSER", "exporter", "on", ">word", *rules.split())
    single.mset({"key": "value", "large": bytes(500_000)})
    sent = write_around_dump(monkeypatch, single.ping, single.ping)
    assert ctl(single, "--user", "exporter", "--password", "word", "export", tmp_path / "f") == 0
    assert sent.count(("DUMP", b"key")) == sent.count(("DUMP", b"large")) == 1
    assert has_queued_commands(sent)


@pytest.mark.parametrize("refused", ["watch", "multi", "exec"])
def test_an_export_names_the_refusal_that_keeps_it_from_noticing_changes(
    single: redis.Redis, tmp_path: Path, refused: str, capsys: Any
) -> None:
    single.execute_command(f"ACL SETUSER limited reset on >word ~* +@all -{refused}")
    single.set("key", bytes(500_000))
    assert ctl(single, "--user", "limited", "--password", "word", "export", tmp_path / "f") == 1
    assert f"'{refused}' command" in capsys.readouterr().err


@pytest.mark.parametrize("refused", ["type", "strlen"])
def test_a_key_is_exported_although_its_size_is_unknown(
    single: redis.Redis, tmp_path: Path, refused: str
) -> None:
    single.execute_command(f"ACL SETUSER limited reset on >word ~* +@all -{refused}")
    single.set("key", "value", pxat=FUTURE_MS)
    login = "--user", "limited", "--password", "word"
    assert exported_expiry(single, tmp_path / "dump.rdb", *login)[1] == FUTURE_MS


def test_documents_are_exported_imported_and_migrated(
    single: redis.Redis, nodes: list[ClusterProcess], tmp_path: Path, capsys: Any
) -> None:
    text = '{"name":"Zoë","values":[18446744073709551615,0.1]}'.encode()
    single.execute_command("JSON.MSET", "exported", "$", text, "migrated", "$", text)
    single.pexpireat("exported", FUTURE_MS)
    with emptied(nodes[0].port) as cluster:
        moving = "MIGRATE", "127.0.0.1", nodes[0].port, "migrated", 0, 5000
        assert single.execute_command(*moving) == b"OK"
        assert ctl(single, "export", tmp_path / "file") == 0
        assert "with RedisJSON" in capsys.readouterr().out
        assert ctl(cluster, "import", "--replace", tmp_path / "file") == 0
        assert cluster.execute_command("JSON.MGET", "exported", "migrated", ".") == [text, text]
        assert cluster.pexpiretime("exported") == FUTURE_MS


def test_evictions_fail_the_import(
    old: redis.Redis, single: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    old.mset({f"key{n}": bytes(100_000) for n in range(60)})
    old.save()
    single.config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru")
    try:
        assert ctl(single, "import", tmp_path / "dump.rdb") == 1
    finally:
        single.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
    assert "the server has evicted" in capsys.readouterr().err


@pytest.mark.parametrize("producers", [PRODUCERS, bytes(5)], ids=["used", "unused"])
def test_lost_ids_of_idempotent_producers_are_noted(
    single: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str], producers: bytes
) -> None:
    (tmp_path / "dump.rdb").write_bytes(file_of(b"\x1a\x01k" + NEWER_STREAM + producers))
    assert ctl(single, "import", tmp_path / "dump.rdb") == 0
    assert ("XADD IDMP" in capsys.readouterr().out) == (producers is PRODUCERS)


def test_a_node_that_redirects_is_refused(nodes: list[ClusterProcess], tmp_path: Path) -> None:
    with client_of(nodes[1].port) as node:
        node.config_set("cluster-redirects", "yes")
        code = ctl(node, "export", tmp_path / "dump.rdb")
        node.config_set("cluster-redirects", "no")
    assert (code, list(tmp_path.iterdir())) == (1, [])


def test_an_export_names_a_missing_permission(
    tmp_path: Path, single: redis.Redis, capsys: pytest.CaptureFixture[str]
) -> None:
    single.set("secret", 1)
    single.execute_command("ACL SETUSER backup on >word ~public* +@all")
    assert ctl(single, "--user", "backup", "--password", "word", "export", tmp_path / "f") == 1
    assert "NOPERM" in capsys.readouterr().err
    assert not any(tmp_path.iterdir())


# --- a running Redis ---


@pytest.mark.parametrize("diskless", ["yes", "no"])
def test_a_snapshot_of_redis(
    old: redis.Redis, single: redis.Redis, diskless: str, capsys: pytest.CaptureFixture[str]
) -> None:
    fill(old)
    old.config_set("repl-diskless-sync", diskless)
    old.execute_command("ACL SETUSER copy on >p@ss +psync +replconf")
    url = url_of(old).replace("//", "//copy:p%40ss@")
    assert ctl(single, "import", url.replace("p%40ss", "wrong")) == 1
    assert "refused AUTH: WRONGPASS" in capsys.readouterr().err
    assert ctl(single, "import", url) == 0
    assert contents(single) == contents(old)


@pytest.mark.parametrize("value_bytes", [1, 100_000])
def test_a_full_temporary_directory_is_named(
    old: redis.Redis,
    single: redis.Redis,
    value_bytes: int,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    old.set("key", random.Random(1).randbytes(value_bytes))
    monkeypatch.setattr(tempfile, "TemporaryFile", partial(open, "/dev/full", "w+b"))
    assert ctl(single, "import", url_of(old)) == 1
    assert (
        f"cannot store the snapshot in {tempfile.gettempdir()}: No space left on device."
        " Make room, or set TMPDIR to another directory. Nothing was imported"
    ) in capsys.readouterr().err


@contextmanager
def following(old: redis.Redis, new: redis.Redis, *options: str) -> Iterator[subprocess.Popen]:
    command = [sys.executable, "-m", "tools.ctl", "--server", f":{port_of(new)}", "--json"]
    with subprocess.Popen(
        [*command, "import", url_of(old), "--follow", *options],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=heed_signals,
    ) as process:
        try:
            yield process
        finally:
            process.kill()


def heed_signals() -> None:
    """The tests ignore these if they run as a background job of a shell script, or under nohup."""
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)


def wait_following(process: subprocess.Popen) -> None:
    assert "following" in events_of(process)


def events_of(process: subprocess.Popen) -> Iterator[str]:
    return (json.loads(line)["event"] for line in process.stdout)


def write_some(client: redis.Redis, rng: random.Random, databases: tuple[int, ...]) -> None:
    """Sends writes that would show if one were lost, repeated or out of order."""
    n = rng.randrange(20)
    with client.pipeline(transaction=rng.random() < 0.5) as pipe:
        pipe.select(rng.choice(databases)).incr(f"counter{n}").rpush("queue", n, n).lpop("queue")
        pipe.set(f"lease{n}", n, ex=900).expire(f"counter{n}", 900 + n, gt=n > 9).spop("set1500")
        pipe.xadd("stream", {"n": n}, maxlen=160, limit=500).incrbyfloat("float", 0.1)
        pipe.xreadgroup("group", f"worker{n}", {"stream": ">"}, 1).delete(
            f"text{n}", f"lease{n + 1}"
        )
        pipe.eval("redis.call('append', KEYS[1], 'x') redis.call('incr', 'runs')", 1, f"log{n}")
        pipe.execute()


def test_following_under_writes(old: redis.Redis, new: redis.Redis) -> None:
    databases, rng = databases_of(new), random.Random(1)
    fill(old, databases)
    with following(old, new, "--backlog-max", "1") as process:
        wait_until(
            lambda: write_some(old, rng, databases) or new.exists("runs"), 30, "a write arrives",
            pause_s=0.005,
        )  # fmt: skip
        for _ in range(5):  # more than the backlog holds at once
            old.set("large", rng.randbytes(400_000))
            assert old.wait(1, 20_000) == 1
            assert new.get("large") == old.get("large")
        for _ in range(60):
            write_some(old, rng, databases)
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 0, process.stderr.read()
    assert contents(new, databases) == contents(old, databases)


def test_a_user_that_cannot_ask_for_an_fsync_imports_nothing(
    single: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (path := tmp_path / "dump.rdb").write_bytes(file_of(b"\0\x01k\x01v"))
    single.execute_command("ACL SETUSER limited reset on >word ~* +@all -consistency")
    assert ctl(single, "--user", "limited", "--password", "word", "import", path) == 1
    assert "'consistency' command. Nothing was imported" in capsys.readouterr().err
    assert single.dbsize() == 0


@pytest.mark.parametrize("is_cluster", [False, True])
def test_an_import_is_fsynced_when_it_ends(
    old: redis.Redis, tmp_path: Path, is_cluster: bool
) -> None:
    """The user may delete the data of Redis as soon as the import has succeeded."""

    def is_durable(key: str) -> bool:
        """Records of commit indexes need no fsync. They are much shorter than the key."""
        information = parse_info(new.info("persistence").decode())
        is_fsynced = int(information["meridian_wal_unsynced_bytes"]) < len(key)
        return is_fsynced and new.pexpiretime(key) == FUTURE_MS

    followed, postponed, saved = (letter * 400 for letter in "fps")
    options = ["--appendfsync", "no"]
    if is_cluster:
        options += "--cluster-enabled", "yes", "--cluster-bootstrap", "yes"
        options += "--gossip-port", str(free_port())
    with running(tmp_path / "new", *options) as server, client_of(server.port) as new:
        with following(old, new) as process:
            wait_following(process)
            old.set(followed, 1, pxat=FUTURE_MS)
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 0
        assert is_durable(followed)
        new.set(postponed, 1, pxat=held(FUTURE_MS))
        assert ctl(new, "import", "--restore-expiry") == 0
        assert is_durable(postponed)
        old.set(saved, 1, pxat=FUTURE_MS)
        old.save()
        assert ctl(new, "import", "--replace", tmp_path / "dump.rdb") == 0
        assert is_durable(saved)


def test_a_key_does_not_expire_before_its_extension_arrives(
    old: redis.Redis, single: redis.Redis
) -> None:
    with following(old, single) as process:
        wait_following(process)
        process.send_signal(signal.SIGSTOP)
        # No key expires inside a transaction, however slow the machine is.
        writes = old.pipeline().set("session", "kept", px=50).set("short", 1, px=50)
        assert all(writes.pexpireat("session", FUTURE_MS).execute())
        wait_until(lambda: not old.exists("short"), 10, "the first expiry has passed")
        process.send_signal(signal.SIGCONT)
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 0
    assert (single.keys(), single.pexpiretime("session")) == ([b"session"], FUTURE_MS)


@pytest.mark.parametrize("in_transaction", [False, True])
def test_a_refused_command_ends_following(
    old: redis.Redis, single: redis.Redis, in_transaction: bool
) -> None:
    with following(old, single) as process:
        wait_following(process)
        old.pipeline(in_transaction).set("a", 1).set("large", bytes(2 << 20)).execute()
        assert process.wait(30) == 1
        assert 'answered SET "large" with: ERR value is too long' in process.stderr.read()


def test_a_cluster_follows_after_keys_were_moved_to_database_0(
    old: redis.Redis, nodes: list[ClusterProcess]
) -> None:
    """The snapshot names the database of the last write, but Redis sends a SELECT after it."""
    with emptied(nodes[0].port) as new:
        old.select(1)
        old.set("moved", 1)
        assert ctl(new, "import", url_of(old)) == 1  # Redis keeps a stream from now on
        old.move("moved", 0)
        with following(old, new) as process:
            wait_following(process)
            old.select(0)
            old.incr("moved")
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 0
        assert new.get("moved") == b"2"


def test_a_write_to_the_database_of_the_snapshot_does_not_go_to_another_one(
    old: redis.Redis, nodes: list[ClusterProcess], tmp_path: Path
) -> None:
    """A replica passes the stream of its master on, and adds no SELECT."""
    (directory := tmp_path / "replica").mkdir()
    with (
        started_redis(directory) as server,
        client_of(server.address.port) as replica,
        emptied(nodes[0].port) as new,
    ):
        replica.replicaof("127.0.0.1", port_of(old))
        wait_until(lambda: b"link_status:up" in replica.info("replication"), 20, "it is in sync")
        old.select(1)
        old.set("a", 1)
        old.delete("a")
        assert old.wait(1, 20_000) == 1
        with following(replica, new) as process:
            wait_following(process)
            old.set("a", 2)
            assert process.wait(30) == 1
            assert 'SET "a": the server does not have database 1' in process.stderr.read()
        assert new.get("a") is None


def test_a_document_that_redis_stack_empties_is_kept(new: redis.Redis, tmp_path: Path) -> None:
    """This Redis has no JSON. It passes on SREM under that name, with a member as the path."""
    cases = {"object": ('{"a":1}', "$.a"), "array": ("[1,2]", "$[*]"), "root": ("[1]", "$")}
    cases |= {"legacy": ("[1]", "."), "rest": ('{"a":1,"b":2}', "a")}
    with (
        started_redis(tmp_path, "--rename-command", "SREM", "JSON.DEL") as server,
        client_of(server.address.port) as old,
    ):
        for key, (_, path) in cases.items():
            old.sadd(key, path)
        with following(old, new) as process:
            wait_following(process)
            for key, (text, path) in cases.items():
                new.delete(key)
                new.execute_command("JSON.SET", key, "$", text)
                old.pexpireat(key, FUTURE_MS + 1)
                old.execute_command("JSON.DEL", key, path)
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 0, process.stderr.read()
    texts = new.execute_command("JSON.MGET", *cases, ".")
    assert texts == [b"{}", b"[]", None, None, b'{"b":2}']
    assert new.pexpiretime("object") == FUTURE_MS + 1


def test_index_commands_of_redisearch_are_left_out(single: redis.Redis, tmp_path: Path) -> None:
    """This Redis has no RediSearch. It passes on SADD under the name of such a command."""
    with (
        started_redis(tmp_path, "--rename-command", "SADD", "FT.DICTADD") as server,
        client_of(server.address.port) as old,
        following(old, single) as process,
    ):
        wait_following(process)
        old.execute_command("FT.DICTADD", "words", "a")
        old.pipeline().execute_command("FT.DICTADD", "words", "b").set("later", 1).execute()
        process.send_signal(signal.SIGINT)
        assert list(events_of(process)).count("note") == 1
        assert process.wait(30) == 0, process.stderr.read()
    assert single.keys() == [b"later"]


def test_a_second_follower_does_not_repeat_the_writes(old: redis.Redis, new: redis.Redis) -> None:
    with following(old, new) as first:
        wait_following(first)
        with following(old, new) as second:
            assert second.wait(30) == 1
            assert "an import with --follow is connected (id=" in second.stderr.read()
        old.incr("counter")
        first.send_signal(signal.SIGINT)
        assert first.wait(30) == 0, first.stderr.read()
    assert new.get("counter") == b"1"


def test_no_other_tool_changes_the_copy_of_a_follower(
    old: redis.Redis, single: redis.Redis, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert ctl(single, "backup", tmp_path / "b") == ctl(single, "export", tmp_path / "e") == 0
    with following(old, single) as process:
        wait_following(process)
        for command in (
            ("import", "--restore-expiry"),
            ("import", "--replace", tmp_path / "e"),
            ("restore", "--replace", tmp_path / "b"),
        ):
            assert ctl(single, *command) == 1
            assert "an import with --follow is connected" in capsys.readouterr().err


def test_following_fails_if_the_server_has_become_a_replica(
    old: redis.Redis, single: redis.Redis
) -> None:
    with following(old, single) as process:
        wait_following(process)
        single.replicaof("127.0.0.1", 1)
        try:
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 1
        finally:
            single.replicaof("NO", "ONE")
        assert "is a replica" in process.stderr.read()


def test_following_fails_if_the_server_has_begun_to_evict(
    old: redis.Redis, single: redis.Redis
) -> None:
    old.mset({f"key{n}": bytes(100_000) for n in range(60)})
    with following(old, single) as process:
        wait_following(process)
        single.config_set("maxmemory", "2mb", "maxmemory-policy", "allkeys-lru")
        try:
            wait_until(lambda: single.dbsize() < 60, 30, "an eviction")
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 1
        finally:
            single.config_set("maxmemory", 0, "maxmemory-policy", "noeviction")
        assert "the server has evicted" in process.stderr.read()


def test_a_server_does_not_import_itself(single: redis.Redis) -> None:
    """Its snapshot would replace newer writes, and --follow would repeat each write forever."""
    with following(single, single) as process:
        assert process.wait(30) == 1
        assert "itself, or one of its replicas" in process.stderr.read()
    single.set("key", 1)
    assert ctl(single, "import", "--replace", url_of(single)) == 1


def test_a_lost_source_ends_following(old: redis.Redis, single: redis.Redis) -> None:
    with following(old, single) as process:
        wait_following(process)
        old.set("key", 1, pxat=FUTURE_MS)
        assert old.wait(1, 20_000) == 1
        old.client_kill_filter(_type="slave")
        assert process.wait(30) == 1
        assert "any later writes are missing" in process.stderr.read()
    assert single.pexpiretime("key") == FUTURE_MS


def test_programs_may_start_only_after_the_expiry_is_restored(
    old: redis.Redis, single: redis.Redis
) -> None:
    """Otherwise a program could write to a key that has expired, and lose the write with it."""
    with following(old, single) as process:
        wait_following(process)
        process.send_signal(signal.SIGINT)
        assert list(events_of(process))[-2:] == ["released", "complete"]


@contextmanager
def in_last_step(old: redis.Redis, single: redis.Redis) -> Iterator[subprocess.Popen]:
    """Yields an import that has stopped following, and waits to restore an expiry."""
    old.set("session", 1, pxat=FUTURE_MS)
    with following(old, single) as process:
        wait_following(process)
        single.client_pause(30_000, all=False)
        try:
            process.send_signal(signal.SIGINT)
            assert "stopped" in events_of(process)
            yield process
        finally:
            single.client_unpause()


@pytest.mark.parametrize(("command", "code"), [("INCR late", 1), ("DEL session", 0)])
def test_a_program_that_still_writes_to_redis_is_reported(
    old: redis.Redis, single: redis.Redis, command: str, code: int
) -> None:
    with in_last_step(old, single) as process:
        old.execute_command(*command.split())
        single.client_unpause()
        assert process.wait(30) == code
        assert ('such as INCR "late"' in process.stderr.read()) == bool(code)


@pytest.mark.parametrize(("command", "code"), [("INCR late", 1), ("GET session", 0)])
def test_a_link_that_ends_in_the_last_step_hides_no_write(
    old: redis.Redis, single: redis.Redis, command: str, code: int
) -> None:
    old.config_set("repl-ping-replica-period", 3600)
    with in_last_step(old, single) as process:
        old.client_kill_filter(_type="slave")
        old.execute_command(*command.split())
        single.client_unpause()
        assert process.wait(30) == code
        assert ("may still write to Redis" in process.stderr.read()) == bool(code)


def test_a_replica_without_its_master_may_lack_writes(
    old: redis.Redis, single: redis.Redis, tmp_path: Path
) -> None:
    (directory := tmp_path / "replica").mkdir()
    with started_redis(directory) as server, client_of(server.address.port) as replica:
        replica.replicaof("127.0.0.1", port_of(old))
        wait_until(lambda: b"link_status:up" in replica.info("replication"), 20, "it is in sync")
        with following(replica, single) as process:
            wait_following(process)
            old.config_set("requirepass", "secret")
            old.client_kill_filter(_type="slave")
            old.set("missing", 1)
            wait_until(lambda: b"status:down" in replica.info("replication"), 20, "it is cut off")
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 1
            assert "has lost its master" in process.stderr.read()


def test_a_closed_terminal_is_no_request_to_switch(old: redis.Redis, single: redis.Redis) -> None:
    with following(old, single) as process:
        wait_following(process)
        process.send_signal(signal.SIGHUP)
        assert process.wait(30) == 130
        assert "its keys do not expire" in process.stderr.read()


def test_sigterm_in_the_last_step_is_explained(old: redis.Redis, single: redis.Redis) -> None:
    with in_last_step(old, single) as process:
        wait_until(
            lambda: b"blocked_clients:1" in single.info("clients"), 20, "the step has begun"
        )
        process.send_signal(signal.SIGTERM)
        assert process.wait(30) == 130
        assert "--restore-expiry" in process.stderr.read()


def test_a_lost_source_is_also_reported_if_the_last_step_fails(
    old: redis.Redis, single: redis.Redis
) -> None:
    """Otherwise the operator would run --restore-expiry, and switch to an outdated copy."""
    old.set("session", 1, pxat=FUTURE_MS)
    with following(old, single) as process:
        wait_following(process)
        single.client_pause(30_000, all=False)
        try:
            old.client_kill_filter(_type="slave")
            wait_until(lambda: b"blocked_clients:1" in single.info("clients"), 20, "it has begun")
            process.send_signal(signal.SIGINT)
            assert process.wait(30) == 130
        finally:
            single.client_unpause()
        message = process.stderr.read()
    assert "any later writes are missing" in message
    assert "--restore-expiry" in message


def test_following_needs_info_from_the_start(old: redis.Redis, single: redis.Redis) -> None:
    old.set("key", 1)
    old.execute_command("ACL SETUSER default -info")
    with following(old, single) as process:
        assert "following" not in events_of(process)
        assert "refused INFO" in process.stderr.read()
    assert single.dbsize() == 0


def test_the_backlog_wraps_around_and_has_a_limit(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "f").open("w+b") as file:
        source = Source(parse_url(f"redis://127.0.0.1:{listener.getsockname()[1]}"), "Redis")
        sent, taken = random.Random(1).randbytes(1_000_000), b""
        with (
            closing(source),
            listener.accept()[0] as peer,
            Backlog(source, file, 700_000, "") as ring,
        ):
            for start, end in ((0, 600_000), (600_000, 900_000), (900_000, 1_000_000)):
                peer.sendall(sent[start:end])
                wait_until(lambda end=end: ring.received == end, 10, "the bytes arrive")
                taken += ring.take(0)
            assert taken + ring.take(0) + ring.take(0) == sent
        source = Source(parse_url(f"redis://127.0.0.1:{listener.getsockname()[1]}"), "Redis")
        with (
            closing(source),
            listener.accept()[0] as peer,
            Backlog(source, file, 10, "--backlog-max") as ring,
        ):
            peer.sendall(bytes(11))
            with pytest.raises(LinkError, match="--backlog-max"):
                ring.take(10)


def test_the_backlog_returns_no_damaged_commands(tmp_path: Path) -> None:
    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "f").open("w+b") as file:
        source = Source(parse_url(f"redis://127.0.0.1:{listener.getsockname()[1]}"), "Redis")
        with closing(source), listener.accept()[0] as peer, Backlog(source, file, 99, "") as ring:
            peer.sendall(b"SET k 1")
            wait_until(lambda: ring.received == 7, 10, "the bytes arrive")
            os.pwrite(file.fileno(), b"0", 6)
            with pytest.raises(LinkError, match="damaged"):
                ring.take(0)


def test_a_backlog_without_a_thread_fails_and_keeps_no_descriptor(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuse(thread: object) -> None:
        raise RuntimeError("can't start new thread")

    with socket.create_server(("127.0.0.1", 0)) as listener, (tmp_path / "f").open("w+b") as file:
        source = Source(parse_url(f"redis://127.0.0.1:{listener.getsockname()[1]}"), "Redis")
        with closing(source), monkeypatch.context() as patch:
            patch.setattr("threading.Thread.start", refuse)
            before = set(os.listdir("/proc/self/fd"))
            with pytest.raises(OSError, match="new thread"), Backlog(source, file, 10, ""):
                pass
            assert set(os.listdir("/proc/self/fd")) <= before


def test_held_expiry_can_be_restored_later(single: redis.Redis) -> None:
    single.set("held", 1, pxat=held(FUTURE_MS))
    single.set("other", 1, pxat=FUTURE_MS)
    assert ctl(single, "import", "--restore-expiry") == 0
    assert single.pexpiretime("held") == single.pexpiretime("other") == FUTURE_MS


def test_times_of_older_and_newer_versions_of_redis() -> None:
    for given, expected in {
        "EXPIRE k 5": "PEXPIREAT k @", "EXPIREAT k 6 GT": "PEXPIREAT k @",
        "PSETEX k 5000 v": "SET k v PXAT @", "SET k EX ex x nx ex 5": "SET k EX PXAT @",
        "MSETEX 1 EX v NX EX 5": "MSETEX 1 EX v PXAT @",
        "HSETEX k KEEPTTL FIELDS 1 f 0.5": "HSET k f 0.5",
        "RESTORE k 5000 \0": "RESTORE k @ \0 ABSTTL", "RESTORE k 0 \0": "RESTORE k 0 \0 ABSTTL",
    }.items():  # fmt: skip
        command = with_held_expiry(given.encode().split(), 1000)
        assert command == expected.replace("@", str(held(6000))).encode().split()
    for given in ("EVALSHA abc 0", "HPEXPIREAT k 1 FIELDS 1 f", "RESTORE k 0 \x18", "EXPIRE k"):
        with pytest.raises(Failure):
            with_held_expiry(given.encode().split(), 1000)
