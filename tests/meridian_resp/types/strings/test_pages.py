"""Long strings in pages: what a change writes, what a read loads, and damage."""

import errno
import tracemalloc
from typing import Any

import pytest
import trio
import xxhash

from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.pages import PagedString, page_suffix
from meridian_resp.keyspace.values import Entry
from storage import WriteBatch
from storage.errors import CorruptionError
from storage.records import RecordType, encode_tombstone
from tests.harness.collection_model import parsed
from tests.harness.command_runner import CommandRunner
from tests.harness.documents import hex_example
from tests.harness.failing_files import fail_at
from tests.harness.simulated_server import request
from tests.meridian_resp.types.test_large_collections import Server
from tools.ctl.entries import describe_put

PAGE = 4096
#: Needs several slices to load.
TEXT = "".join([f"{number:07} " for number in range(40_000)])
PAGES = 79


@pytest.fixture
def server() -> Server:
    made = Server()
    made.ask(made.client, request("SETRANGE", "k", 0, TEXT))
    return made


def value_at(server: Server, key: str = "k") -> Any:
    return reply(server, f"GET {key}")


def reply(server: Server, *commands: str | bytes) -> Any:
    client = server.connect(buffer_bytes=1 << 22)
    return parsed(server.ask(client, *commands))[-1]


def written(runner: CommandRunner, *command: str | bytes | int) -> list[int]:
    """Returns the sizes of the records that a command writes, in KB."""
    runner.store.batches.clear()
    assert not runner.run(*command).startswith(b"-")
    records = [record for batch in runner.store.batches for _, record in batch]
    return [len(record) >> 10 for record in records if record[0] != RecordType.SYSTEM]


@pytest.mark.parametrize(
    ("command", "sizes"),
    [
        ("SETBIT k 40000 1", [4, 0]),
        ("SETBIT k 40000 0", []),
        ("SETRANGE k 4095 ab", [4, 4, 0]),
        ("APPEND k a", [0, 0]),
        ("BITFIELD k SET u8 0 1 SET u8 8 1 INCRBY u8 #9000 1", [4, 4, 0]),
        ("BITFIELD k INCRBY u8 0 0", []),
        ("SETBIT k 8000000 0", [0, 0]),
        ("EXPIRE k 100", [0]),
        ("DEL k", [0]),
    ],
)
def test_a_change_writes_only_its_pages(command: str, sizes: list[int]) -> None:
    runner = CommandRunner()
    assert written(runner, "SET", "k", "x" * 16383) == [16]
    assert written(runner, "SETBIT k 0 1") == [16]
    assert written(runner, "APPEND k x") == [4, 4, 4, 4, 0]
    assert written(runner, command) == sizes


def test_a_string_with_a_very_long_key_stays_one_record() -> None:
    runner = CommandRunner()
    runner.keyspace.key_bytes_max = 2000
    assert written(runner, "SETRANGE", "k" * 1025, 20_479, "x") == [20]


def test_pages_of_zeros_take_no_space(server: Server) -> None:
    reply(server, request("SETRANGE", "k", 1, bytes(len(TEXT))), "SETBIT k 8000000 0")
    assert len(server.elements()) == 2
    assert reply(server, "MEMORY USAGE k") < 2 * PAGE
    assert value_at(server.restarted()) == "0".ljust(1_000_001, "\0")


def test_short_reads_load_nothing(server: Server) -> None:
    commands = (
        "STRLEN k", "GETRANGE k 4090 4100", "GETRANGE k -3 -1", "GETBIT k 99999", "TYPE k",
        "BITFIELD_RO k GET u16 32760", "BITCOUNT k 9 9000", "BITPOS k 1 -9", "MEMORY USAGE k",
        "OBJECT ENCODING k",
    )  # fmt: skip
    cold = server.restarted()
    assert cold.begin(cold.client, *commands) == server.begin(server.client, *commands)
    ((_, entry),) = cold.keyspace.databases[0].cached()
    assert isinstance(entry, Entry) and isinstance(entry.value, Unloaded)


@pytest.mark.parametrize(
    "commands",
    [
        ["MGET k no copy k"], ["BITOP XOR r k copy", "BITCOUNT r"], ["BITCOUNT k"], ["DIGEST k"],
        ["APPEND k a"], ["MULTI", "SETBIT k 0 0", "GETDEL copy", "EXEC"], ["SET k v GET"],
        ["EVAL return(redis.call('setbit','k',2,0)) 0"], ["RENAME k r"], ["MOVE k 1"],
        ["RPUSH l k copy", "SORT l BY * ALPHA GET *"], ["LCS k no"], ["DELEX k IFNE a"],
        ["OBJECT ENCODING k"], ["INCR k"], ["GETEX k EX 100", "TTL k"], ["PFCOUNT k"],
    ],
)  # fmt: skip
def test_commands_load_pages_and_treat_them_as_a_string(
    server: Server, commands: list[str]
) -> None:
    plain = Server()
    reply(plain, request("SET", "k", TEXT), "COPY k copy")
    reply(server, "COPY k copy")
    cold = server.restarted()
    cold.keyspace.cache_bytes_max = 0
    assert str(reply(cold, *commands)) == str(reply(plain, *commands))
    assert reply(cold.restarted(), "DEBUG DIGEST") == reply(plain, "DEBUG DIGEST")


@pytest.mark.parametrize("name", ["PFCOUNT", "PFMERGE"])
def test_a_union_of_hyperloglogs_copies_one_string_at_a_time(server: Server, name: str) -> None:
    tracemalloc.start()
    try:
        answer = server.ask(server.client, name + " k" * 100)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert answer.startswith(b"-WRONGTYPE")
    assert peak_bytes < 10 * len(TEXT)


def test_conditions_compare_the_whole_string(server: Server) -> None:
    reply(server, "COPY k a", "COPY k b", "EXPIRE k 100")
    assert reply(server, request("SET", "k", "v", "IFEQ", TEXT[:-1])) is None
    assert reply(server, request("SET", "k", "v", "IFEQ", TEXT, "KEEPTTL"), "TTL k") == 100
    assert reply(server, request("DELIFEQ", "a", TEXT)) == 1
    assert reply(server, f"DELEX b IFDEQ {xxhash.xxh3_64_hexdigest(TEXT.encode())}") == 1


@pytest.mark.parametrize("index", [0, 40, PAGES - 1])
def test_a_lost_page_is_an_error_and_not_zeros(server: Server, index: int) -> None:
    batch = WriteBatch()
    batch.put(server.elements()[index], encode_tombstone(server.keyspace.state.version))
    server.engine.store.commit(batch)
    cold, at = server.restarted(), index * PAGE
    for command in ("GET k", "MGET k", f"GETRANGE k {at} {at}", f"GETBIT k {8 * at}", "DUMP k"):
        assert f"{PAGES - 1} elements" in str(reply(cold, command))
    assert f"{PAGES - 1} elements" in str(reply(cold, "APPEND k a"))
    assert reply(cold, "DEL k", "APPEND k a") == 1


@pytest.mark.parametrize(
    "pages",
    [
        [(page_suffix(1), b"a")], [(page_suffix(0), b"")], [(page_suffix(0), bytes(PAGE + 1))],
        [(page_suffix(0), b"a")] * 2, [(b"\6", b"a")], [(page_suffix(1 << 40), b"a")],
    ],
)  # fmt: skip
def test_invalid_pages_are_refused(pages: list[tuple[bytes, bytes]]) -> None:
    with pytest.raises(CorruptionError):
        PagedString().load(pages)


@pytest.mark.parametrize(
    "command", ["SETBIT k 0 1", "SETBIT k 8000000 1", "APPEND plain a", "SET k v"]
)
def test_an_undone_tick_leaves_the_old_pages(server: Server, command: str) -> None:
    reply(server, request("SET", "plain", TEXT))
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    assert "MISCONF" in str(server.reply(command))
    assert reply(server, "MGET k plain") == [TEXT, TEXT]
    trio.run(server.engine.background_step)
    assert reply(server, "APPEND k z") == len(TEXT) + 1
    assert reply(server.restarted(), "MGET k plain") == [TEXT + "z", TEXT]


def test_compaction_drops_the_pages_of_replaced_strings(server: Server) -> None:
    reply(server, "COPY k deleted", "COPY k replaced", "COPY k expired", "EXPIRE expired 1")
    assert server.reclaim() == 4 * PAGES
    server.pass_s(2)
    reply(server, "DEL deleted", "SET replaced v", "EXISTS expired")
    assert server.reclaim() == PAGES
    assert value_at(server.restarted()) == TEXT


def test_each_changed_page_counts_once_towards_the_limit_of_a_script(server: Server) -> None:
    reply(server, "CONFIG SET transaction-size-max-bytes 1mb", request("APPEND", "k", TEXT * 2))
    script = "for i = 0, 1999 do redis.call('setbit', 'k', i * ARGV[1], 1) end return 1"
    assert reply(server, request("EVAL", script, 0, 8)) == 1
    assert "has exceeded" in str(reply(server, request("EVAL", script, 0, 3840)))
    assert reply(server, "GETRANGE k 2000 -1") == (TEXT * 3)[2000:]


def test_a_turn_ends_when_its_pages_fill_the_batch(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meridian_resp.server.dispatch.TICK_BATCH_BYTES_MAX", 10 * PAGE)
    server.client.send(b"".join([request("SETRANGE", "k", n * PAGE, "x") for n in range(40)]))
    server.tick()
    assert 0 < len(parsed(server.client.take())) < 15


def test_limits_of_size_and_memory(server: Server) -> None:
    assert "value-size-max-bytes" in str(reply(server, f"SETBIT k {8 << 20} 1"))
    reply(server, "CONFIG SET maxmemory 1mb maxmemory-policy allkeys-lru")
    for number in range(6):
        reply(server, f"SETRANGE other{number} 0 a", request("APPEND", f"other{number}", TEXT))
    assert 1 <= reply(server, "DBSIZE") <= 3


def test_records_are_those_of_the_format_document() -> None:
    runner = CommandRunner()
    runner.run("SETRANGE k 16384 b")
    assert runner.store.batches[0][0][1] == hex_example("keys-and-records.md", "packed-pages")
    runner = CommandRunner()
    runner.run("BITFIELD k SET u8 #1024 97 SET u8 #16384 98")
    (key, summary), _, (element, record) = sorted(runner.store.batches[0][:3])
    assert element[len(key) + 8 :] + record == hex_example("keys-and-records.md", "page")
    assert summary == hex_example("keys-and-records.md", "pages-summary")
    assert describe_put(key, summary)[1]["type"] == "paged string"


@pytest.mark.parametrize("command", ["OBJECT ENCODING k", "EVAL return(1) 1 k"])
def test_commands_that_open_a_collection_work_on_a_string_larger_than_the_cache(
    server: Server, command: str
) -> None:
    assert reply(server, "CONFIG SET value-size-max-bytes 2mb", request("APPEND", "k", TEXT * 3))
    cold = server.restarted()
    cold.keyspace.cache_bytes_max = len(TEXT)
    assert reply(cold, command) == reply(server, command)
