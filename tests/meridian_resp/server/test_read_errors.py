"""A read of storage fails in the middle of other work. Only what needs the record is affected."""

from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from random import Random
from typing import Any

import pytest
import trio

from meridian_resp.keyspace.collection import ALL_ELEMENTS
from meridian_resp.server.value_loading import ValueLoading
from storage import WriteBatch
from storage.compaction.salvage import doubtful
from storage.errors import CorruptionError
from storage.keys import after_prefix, element_key, element_prefix, metadata_key
from storage.memtable import Memtable
from storage.read_view import ReadView
from storage.records import encode_string
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import UnreadableTable
from tests.harness.collection_model import parsed, use_small_limits
from tests.harness.simulated_server import request
from tests.meridian_resp.types.test_large_collections import NAMES, Server


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    use_small_limits(monkeypatch)
    return Server()


@contextmanager
def unreadable(server: Server, key: bytes) -> Iterator[None]:
    """Drops a key from the cache, and makes the lookups of its records fail."""
    get = server.engine.store.get

    def failing(storage_key: bytes) -> bytes | None:
        if key in storage_key:
            raise CorruptionError("", None, "planted")
        return get(storage_key)

    for database in server.keyspace.databases:
        database.forget(key)
    with pytest.MonkeyPatch.context() as during:
        during.setattr(server.engine.store, "get", failing)
        yield


def replies(server: Server, *commands: str) -> list[Any]:
    return parsed(server.ask(server.client, *commands))


@pytest.fixture
def damaged() -> Server:
    """A server that cannot read some elements of the list `queue`."""
    before, random = Server(), Random(1)
    before.reply("RPUSH queue " + " ".join(random.randbytes(20).hex() for _ in range(5000)))
    trio.run(before.compact)
    files = before.files.process_clone()
    (name,) = [name for name in files.names() if name.endswith(".sst")]
    files.open_append(name).write_at(files.size(name) // 4, b"damage")
    server = Server(files)
    server.reply("SET count 1", "RPUSH todo job other")
    return server


@pytest.mark.parametrize("reading", ["LRANGE queue 0 -1", "COPY queue archive"])
def test_a_transaction_does_not_delete_what_it_could_not_read(
    damaged: Server, reading: str
) -> None:
    failed, skipped, last = damaged.reply("MULTI", reading, "DEL queue", "GET count", "EXEC")
    assert "storage can't be read" in str(failed) and "not executed" in str(skipped)
    assert (last, damaged.reply("LLEN queue")) == ("1", 5000)
    assert damaged.reply("MULTI", "INCR queue", "INCR count", "EXEC")[1] == 2  # WRONGTYPE


@pytest.mark.parametrize("rest", [["LRANGE queue 0 -1", "RPUSH new job"], ["LREM queue 0 job"]])
@pytest.mark.parametrize(
    "first", ["INCR count", "SET count 2", "DEL count", "EXPIRE count 9", "LREM todo 1 job"]
)
def test_a_transaction_that_a_failed_read_interrupts_changes_nothing(
    damaged: Server, first: str, rest: list[str]
) -> None:
    assert "transaction was undone" in str(damaged.reply("MULTI", first, *rest, "EXEC"))
    assert replies(damaged, "GET count", "TTL count", "LLEN todo", "LLEN new") == ["1", -1, 2, 0]
    assert damaged.reply("INCR count") == 2


@pytest.mark.parametrize(
    "first",
    [
        "DEL lock",
        "EXPIRE long 9",
        "LTRIM long 0 9",
        request("FUNCTION", "LOAD", "#!lua name=a\nredis.register_function('f', function() end)"),
    ],
)
def test_a_failed_read_also_undoes_writes_that_add_no_data(
    damaged: Server, first: str | bytes
) -> None:
    damaged.reply("SET lock 1 EX 100", "RPUSH long" + " x" * 5000)
    state = "EXISTS lock", "TTL long", "LLEN long", "FUNCTION LIST"
    reply = damaged.reply("MULTI", first, "LRANGE queue 0 -1", "RPUSH new job", "EXEC")
    assert "transaction was undone" in str(reply)
    assert replies(damaged, *state) == [1, -1, 5000, []]


def test_a_failed_read_after_the_last_write_leaves_a_transaction_in_effect(
    damaged: Server,
) -> None:
    assert damaged.reply("MULTI", "INCR count", "LRANGE queue 0 -1", "EXEC")[0] == 2
    assert damaged.reply("GET count") == "2"


@pytest.mark.parametrize("pipelined", [[], ["PING"]])
def test_a_long_scan_replies_once_if_an_expired_key_is_unreadable(
    server: Server, pipelined: list[str]
) -> None:
    server.reply("DEBUG SET-ACTIVE-EXPIRE 0", "SET {tag}-expired v PX 10")
    server.reply("MSET " + " ".join(f"{{tag}}{number} v" for number in range(1500)))
    server.pass_s(1)
    with unreadable(server, b"{tag}-expired"):
        found = server.begin(server.slow, "SCAN 0", *pipelined) + server.finish(server.slow)
        server.step()
    assert "planted" in str(found[0])
    assert found[1:] == ["PONG"] * len(pipelined)


def test_exec_ends_its_transaction_if_a_watched_key_is_unreadable(server: Server) -> None:
    server.reply("SET watched 1", "WATCH watched")
    with unreadable(server, b"watched"):
        assert "planted" in str(server.reply("MULTI", "INCR n", "EXEC"))
        assert server.reply("GET n") is None
        assert server.reply("MULTI", "INCR n", "EXEC") == [1]


@pytest.mark.parametrize(("command", "sizes"), [("FLUSHALL", [0, 0]), ("SWAPDB 0 1", [1, 2])])
def test_an_unreadable_watched_key_does_not_interrupt_a_flush(
    server: Server, command: str, sizes: list[int]
) -> None:
    server.ask(server.slow, "SELECT 1", "SET watched 1", "WATCH watched")
    server.reply("MSET a 1 b 2")
    with unreadable(server, b"watched"):
        assert server.reply(command) == "OK"
    assert replies(server, "DBSIZE", "SELECT 1", "DBSIZE")[::2] == sizes
    assert parsed(server.ask(server.slow, "MULTI", "PING", "EXEC"))[-1] is None


def test_exec_ends_if_a_hash_becomes_unreadable_while_its_fields_expire(server: Server) -> None:
    server.reply("HSET hash kept v " + " ".join(f"{name} v" for name in NAMES))
    server.reply(f"HEXPIRE hash 1 FIELDS {len(NAMES)} " + " ".join(NAMES))
    server.pass_s(2)
    assert server.begin(server.slow, "MULTI", "HLEN hash", "EXEC", "PING") == ["OK", "QUEUED"]
    with unreadable(server, b"hash"):
        result, pong = server.finish(server.slow)
    assert "planted" in str(result) and pong == "PONG"


def test_a_blocked_client_does_not_keep_the_error_of_a_load(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    server.reply("RPUSH target " + " ".join(NAMES), "CONFIG SET maxmemory 1gb")
    server.keyspace.databases[0].forget(b"target")
    scan = server.engine.store.scan

    def failing(start: bytes, end: bytes, batch: WriteBatch) -> Iterator[tuple[bytes, bytes]]:
        yield from list(scan(start, end, batch))[:50]
        raise CorruptionError("", None, "planted")

    server.ask(server.slow, "BLMOVE source target LEFT LEFT 0")
    with monkeypatch.context() as during:
        during.setattr(server.engine.store, "scan", failing)
        assert replies(server, "RPUSH source a", "LPOP source") == [1, "a"]
    assert server.reply("LRANGE target 0 -1") == NAMES
    server.reply("RPUSH source b")
    assert server.finish(server.slow) == ["b"]


def test_a_blocked_client_gets_the_error_of_a_key_that_swapdb_brings(server: Server) -> None:
    server.reply("SELECT 1", "RPUSH queue job")
    server.ask(server.slow, "BLPOP queue 0")
    with unreadable(server, b"queue"):
        assert server.reply("SWAPDB 0 1") == "OK"
    assert "planted" in str(server.finish(server.slow))
    assert server.reply("SELECT 0", "LPOP queue") == "job"


def test_eviction_passes_an_unreadable_key(server: Server) -> None:
    server.reply("SET first 1 EX 10", *[f"SET {name} {'x' * 1000} EX 100" for name in NAMES])
    with unreadable(server, b"first"):
        server.reply("CONFIG SET maxmemory 100000 maxmemory-policy volatile-ttl")
        assert server.reply("SET new 1") == "OK"


def with_damaged_table() -> Server:
    """Returns a server with 2000 strings. A block near the start of their table is damaged."""
    before = Server()
    before.reply(*[f"SET key:{number} {number:0100}" for number in range(2000)])
    trio.run(before.compact)
    files = before.files.process_clone()
    (name,) = [name for name in files.names() if name.endswith(".sst")]
    files.open_append(name).write_at(files.size(name) // 20, b"damage")
    return Server(files)


def test_a_read_error_of_a_long_command_is_reported_like_others() -> None:
    server = with_damaged_table()
    assert str(server.reply("KEYS *")).startswith("ERR storage can't be read: table_")
    assert "meridian_read_failures:1" in server.reply("INFO persistence")


def test_maxmemory_covers_the_keys_after_a_damaged_block() -> None:
    server = with_damaged_table()
    server.reply("CONFIG SET maxmemory 100000 maxmemory-policy allkeys-lru")
    trio.run(ValueLoading(server.keyspace, server.reactor, list).load)
    assert server.reply("DBSIZE") < 600


@pytest.mark.parametrize("is_missing", [False, True])
def test_a_damaged_table_does_not_affect_newer_collections(is_missing: bool) -> None:
    server, value = with_damaged_table(), "x" * 600
    keys = [f"new:{number}" for number in range(300)]
    assert replies(server, *[f"HSET {key} a {value} b {value}" for key in keys]) == [2] * 300
    files = server.files.process_clone()
    if is_missing:
        files.unlink(min(name for name in files.names() if name.endswith(".sst")))
    server = Server(files)
    assert [server.reply(f"HGET {key} a") for key in keys] == [value] * 300


def test_a_damaged_table_does_not_hide_the_version_of_a_newer_key() -> None:
    """WATCH in a cluster and MIGRATE need the version, too."""
    server = with_damaged_table()
    server.reply("SET new 1")
    files = server.files.process_clone()
    files.unlink(min(name for name in files.names() if name.endswith(".sst")))
    assert Server(files).reply("OBJECT IDLETIME new") == 0


@pytest.mark.parametrize("generation", [5, 6])
def test_accepting_a_loss_spares_collections_that_are_newer_than_the_table(
    generation: int,
) -> None:
    """A deeper level can have newer records, for example those of a snapshot."""
    key = element_key(metadata_key(0, b"key"), generation, 1, b"member")
    deeper = Memtable()
    deeper.apply([(key, encode_string(generation, b""))])
    metadata = TableMetadata(1, 0, b"", b"\xff", newest_version=5)
    table = UnreadableTable(metadata, CorruptionError("", None, "planted"))
    (lost,) = table.loss().ranges
    assert list(doubtful(table, lost, ReadView([deeper]))) == ([key] if generation == 5 else [])


@pytest.mark.parametrize("generation", [5, 6])
def test_a_damaged_table_fails_for_all_generations_that_it_may_have(generation: int) -> None:
    owner = metadata_key(0, b"key")
    start, end = [element_prefix(owner, generation) + bound for bound in ALL_ELEMENTS]
    metadata = TableMetadata(1, 0, b"", b"\xff", newest_version=5)
    table = UnreadableTable(metadata, CorruptionError("", None, "planted"))
    with pytest.raises(CorruptionError) if generation == 5 else nullcontext():
        assert table.get(start) is None
    with pytest.raises(CorruptionError) if generation == 5 else nullcontext():
        assert not list(table.scan(start, end))
    for bounds in (owner, end), (start, after_prefix(owner)), (start, None):
        with pytest.raises(CorruptionError):
            list(table.scan(*bounds))
