"""What a server finds after `meridian-ctl sstable repair --accept-loss`."""

from pathlib import Path

import pytest
import trio

from meridian_resp.keyspace.system_records import (
    POSITION_KEY,
    Position,
    decode_position,
    encode_position,
)
from storage import StorageOptions, WriteBatch
from storage.compaction.compactor import Compactor
from storage.engine import Engine
from storage.errors import WriteRefusedError
from tests.harness.cluster_processes import cluster_of, wait_until
from tests.harness.server_process import running
from tests.tools.ctl.commands.test_sstable import fill
from tests.tools.ctl.transfers import client_of
from tools.ctl.__main__ import main


def write_tables(data: Path, *commands: str, options: tuple[str, ...] = ()) -> list[Path]:
    """Writes one table for each group of commands; returns all tables, oldest first."""
    with running(data, *options) as server, client_of(server.port) as client:
        for group in commands:
            for command in group.split(", "):
                client.execute_command(*command.split())
            client.save()
        assert server.stop() == 0
    return sorted(data.glob("*.sst"))


def accept_loss(table: Path) -> int:
    return main(["sstable", "repair", "--accept-loss", "keep-older", str(table)])


def keys_of(data: Path, database: int = 0) -> tuple[int, list[bytes]]:
    with running(data) as server, client_of(server.port, db=database) as client:
        return client.dbsize(), sorted(client.keys())


@pytest.fixture
def interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    """Presses Ctrl-C as soon as the table is replaced."""
    accept = Compactor.accept_loss

    async def accept_and_end(self: Compactor, number: int, *, keep_doubtful: bool) -> None:
        await accept(self, number, keep_doubtful=keep_doubtful)
        raise KeyboardInterrupt

    monkeypatch.setattr(Compactor, "accept_loss", accept_and_end)


def test_databases_that_were_added_to_the_configuration_keep_their_keys(tmp_path: Path) -> None:
    write_tables(tmp_path, "SET flushed 1, FLUSHDB", options=("--databases", "2"))
    *_, table = write_tables(tmp_path, "SELECT 5, SET kept 1", "SET lost 1")
    table.unlink()
    assert accept_loss(table) == 0
    assert keys_of(tmp_path, 5) == (1, [b"kept"])


def test_a_cluster_node_starts_afterwards(tmp_path: Path) -> None:
    """Its tables still have flushed keys. They must not count as keys of a single server."""
    with cluster_of(tmp_path, 1, options=("--cluster-bootstrap", "yes")) as (node,):
        wait_until(lambda: node.ask("SET flushed 1") == b"+OK", 60, "the cluster is formed")
        assert node.ask("SAVE", "FLUSHALL", "SET flushed 2", "SAVE") == b"+OK"
        assert node.ask("SET lost 1", "SAVE") == b"+OK"
        node.stop()
        (table := max(node.directory.glob("*.sst"))).unlink()
        assert accept_loss(table) == 0
        node.start()
        wait_until(lambda: node.ask("GET flushed") == b"2", 60, "the key is served")


def test_keys_that_are_back_in_a_partition_are_counted(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 1, options=("--cluster-bootstrap", "yes")) as (node,):
        wait_until(lambda: node.ask("SET back 1") == b"+OK", 60, "the cluster is formed")
        assert node.ask("SAVE", "DEL back", "SAVE") == b"+OK"
        node.stop()
        (table := max(node.directory.glob("*.sst"))).unlink()
        assert accept_loss(table) == 0
        node.start()
        wait_until(lambda: node.ask("GET back") == b"1", 60, "the key is served")
        assert node.ask("RANDOMKEY") == b"back"
        wait_until(lambda: node.ask("DBSIZE") == b":1", 60, "the key is counted")
        for is_counting in (True, False):
            node.stop()
            node.start()
            assert any("Counting the keys" in text for text in node.server.log) == is_counting


@pytest.mark.parametrize("end", ["stop", "kill"])
def test_the_count_of_a_partition_includes_writes_that_were_not_flushed(
    tmp_path: Path, end: str
) -> None:
    """The log has deleted lost keys, so the error of the count is not that of the tables.

    After a crash, that entry is not applied yet when the node counts the keys.
    """
    with cluster_of(tmp_path, 1, options=("--cluster-bootstrap", "yes")) as (node,):
        wait_until(lambda: node.ask("SET {a}back 1") == b"+OK", 60, "the cluster is formed")
        assert node.ask("SAVE", "DEL {a}back", "MSET {a}1 1 {a}2 2", "SAVE") == b"+OK"
        assert node.ask("DEL {a}1 {a}2") == b":2"
        getattr(node, end)()
        (table := max(node.directory.glob("*.sst"))).unlink()
        assert accept_loss(table) == 0
        node.start()
        wait_until(lambda: node.ask("GET {a}back") == b"1", 60, "the key is served")
        wait_until(lambda: node.ask("DBSIZE") == b":1", 20, "the key is counted")


@pytest.mark.usefixtures("interrupted")
def test_an_interrupted_repair_hides_neither_keys_nor_the_loss(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    data, archive = tmp_path / "data", tmp_path / "archive"
    options = "--wal-archive-dir", str(archive)
    *_, table = write_tables(data, "SET back 1", "DEL back", options=options)
    table.unlink()
    assert accept_loss(table) == 130
    restore = ["wal", "restore", str(tmp_path / "new"), "--log", str(archive), "--log", str(data)]
    assert main(restore) == 1
    assert "the loss of a table was accepted" in capsys.readouterr().err
    assert keys_of(data) == (1, [b"back"])
    write_tables(data, "SET later 1")
    with running(data) as server:
        assert not any("Counting the keys" in text for text in server.log)


def test_keys_are_counted_when_another_damaged_table_is_back(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    *_, other, table = write_tables(tmp_path, "SET kept 1", "SET lost 1")
    saved = other.read_bytes()
    other.unlink()
    table.unlink()
    assert accept_loss(table) == 1
    message = capsys.readouterr().err
    with running(tmp_path) as server, client_of(server.port) as client:
        assert client.get("lost") is None
    other.write_bytes(saved)
    assert keys_of(tmp_path) == (1, [b"kept"])
    assert "The loss was accepted" in message


def test_keys_that_are_back_can_be_deleted_before_they_are_counted(tmp_path: Path) -> None:
    """A count below 0 cannot be stored, and FLUSHALL skips a database whose count is 0."""
    back = "SET flushed 1, FLUSHDB, SET a 1 EX 9999, SELECT 1, SET b 1"
    lost = "DEL b, SELECT 0, DEL a"
    _, table, other = write_tables(tmp_path, back, lost, "SELECT 2, SET c 1")
    saved = other.read_bytes()
    other.unlink()
    table.unlink()
    assert accept_loss(table) == 1
    with running(tmp_path) as server, client_of(server.port) as client:
        assert client.delete("a") == 1
        client.flushall()
    other.write_bytes(saved)
    assert keys_of(tmp_path, 1) == (0, [])


async def position_of(data: Path, new: Position | None = None) -> Position | None:
    engine = Engine(StorageOptions(str(data), workers=0))
    async with engine.maintenance():
        if new is not None:
            (batch := WriteBatch()).put(POSITION_KEY, encode_position(3, new))
            engine.store.commit(batch)
        return decode_position(engine.store.get(POSITION_KEY))


@pytest.mark.usefixtures("interrupted")
def test_a_replica_needs_a_snapshot_even_after_an_interrupted_repair(tmp_path: Path) -> None:
    trio.run(fill, tmp_path)
    assert trio.run(position_of, tmp_path, Position("a" * 40, 7, 0, False))
    (table := max(tmp_path.glob("*.sst"))).unlink()
    assert accept_loss(table) == 130
    assert trio.run(position_of, tmp_path) is None


def test_no_table_is_replaced_if_the_log_cannot_be_fsynced(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail(_: Engine) -> None:
        raise WriteRefusedError("the fsync has failed")

    trio.run(fill, tmp_path)
    (table := max(tmp_path.glob("*.sst"))).unlink()
    with monkeypatch.context() as patch:
        patch.setattr(Engine, "sync", fail)
        assert accept_loss(table) == 1
    assert accept_loss(table) == 0


def test_collections_with_more_elements_than_their_count_can_be_emptied(tmp_path: Path) -> None:
    """The lost table had tombstones, so a command can remove more elements than are counted."""
    names = [f"e{number}" for number in range(4000)]
    pairs, removed = " ".join(f"1 {name}" for name in names), " ".join(names[:2500])
    _, table, _ = write_tables(
        tmp_path,
        f"HSET h {' 1 '.join(names)} 1, SADD s {' '.join(names)}, ZADD z {pairs}",
        f"HDEL h {removed}, SREM s {removed}, ZREM z {removed}",
        "HSET h new 1, SADD s new, ZADD z 1 new",
    )
    table.unlink()
    assert accept_loss(table) == 0
    with running(tmp_path) as server, client_of(server.port) as client:
        assert client.hdel("h", *names) == 4000
        assert client.srem("s", *names) == 4000
        assert client.zrem("z", *names) == 4000
        assert client.dbsize() == 0


def test_a_hash_with_more_bytes_than_its_summary_can_still_be_deleted(tmp_path: Path) -> None:
    """A negative size would make the record of the key unreadable, also for DEL."""
    pairs = " ".join(f"e{number} 1" for number in range(2000))
    _, table, _ = write_tables(
        tmp_path, f"HSET h {pairs} long {'x' * 100_000}", "HDEL h long", "HSET h new 1"
    )
    table.unlink()
    assert accept_loss(table) == 0
    write_tables(tmp_path, "HDEL h long")
    with running(tmp_path) as server, client_of(server.port) as client:
        assert client.delete("h") == 1


def test_a_stream_with_more_entries_than_its_count_can_still_be_deleted(tmp_path: Path) -> None:
    ids = [f"1-{number}" for number in range(1, 4001)]
    filling = ", ".join(f"XADD x {one} f v" for one in ids)
    _, table, _ = write_tables(
        tmp_path, filling, f"XDEL x {' '.join(ids[1500:])}", "XADD x 2-1 f v"
    )
    table.unlink()
    assert accept_loss(table) == 0
    write_tables(tmp_path, f"XDEL x {' '.join(ids)}")
    write_tables(tmp_path, "DEL x")
    assert keys_of(tmp_path) == (0, [])
