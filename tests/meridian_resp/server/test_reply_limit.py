"""`client-output-buffer-limit` limits the memory that a short request with a long reply takes."""

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from msgspec.structs import replace
from trio.abc import Clock

from meridian_resp.scripting import interpreter
from meridian_resp.session import reply_limit
from tests.harness.joined_servers import KEYS, joined
from tests.harness.simulated_server import SimulatedServer, line, request

VALUE = "v" * 100_000
SET_LIMIT = request("CONFIG", "SET", "client-output-buffer-limit", "normal 2mb 0 0")
REFUSAL = "ERR The reply would exceed client-output-buffer-limit (2097152 bytes)"


@contextmanager
def memory_below(megabytes: int) -> Iterator[None]:
    tracemalloc.start()
    try:
        yield
        peak = tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()
    assert peak < megabytes << 20


@pytest.fixture
def server() -> SimulatedServer:
    server = SimulatedServer().open()
    client = server.connect()
    for start in ("SET k", "HSET h f", "SADD set", "XADD s 1-1 f", "SETRANGE paged 100000"):
        server.ask(client, request(*start.split(), VALUE))
    server.ask(client, "XGROUP CREATE s g 0")
    server.ask(client, "RPUSH list paged")
    server.ask(client, request("JSON.SET", "j", "$", f'"{VALUE}"'))
    server.ask(client, SET_LIMIT)
    return server


@pytest.mark.parametrize(
    "command",
    [
        "MGET" + " k" * 1000,
        "MGET" + " paged" * 1000,
        "HMGET h" + " f" * 1000,
        "HGETEX h EX 100 FIELDS 1000" + " f" * 1000,
        "XREAD STREAMS" + " s" * 1000 + " 0" * 1000,
        "XCLAIM s g c 0" + " 1-1" * 1000 + " FORCE",
        "SRANDMEMBER set -1000",
        "SORT set BY nosort" + " GET #" * 1000,
        "SORT list BY nosort" + " GET *" * 1000,
        "JSON.MGET" + " j" * 500 + " $",
        "COMMAND DOCS" + " client" * 5000,
        "COMMAND INFO" + " client" * 5000,
    ],
    ids=lambda command: command[:10],
)
def test_a_command_is_refused_before_it_builds_its_reply(
    server: SimulatedServer, command: str
) -> None:
    client = server.connect()
    with memory_below(20):
        assert server.ask(client, command).startswith(f"-{REFUSAL}".encode())
    assert server.ask(client, "HTTL h FIELDS 1 f") == b"*1\r\n:-1\r\n"
    assert server.ask(client, "XPENDING s g - + 10") == b"*0\r\n"


@pytest.mark.parametrize(
    ("command", "groups", "entries"),
    [
        ("XPENDING t 0 - + 500", 1, 500),
        ("XINFO STREAM t FULL COUNT 0", 1, 500),
        ("XINFO STREAM t FULL", 30, 10),
    ],
)
def test_a_repeated_consumer_name_counts(
    server: SimulatedServer, command: str, groups: int, entries: int
) -> None:
    client = server.connect()
    for _ in range(entries):
        server.ask(client, "XADD t * f v")
    for group in map(str, range(groups)):
        server.ask(client, f"XGROUP CREATE t {group} 0")
        server.ask(client, request("XREADGROUP", "GROUP", group, VALUE, "STREAMS", "t", ">"))
    with memory_below(20):
        assert server.ask(client, command).startswith(f"-{REFUSAL}".encode())


def test_sort_keeps_one_weight_for_equal_elements(server: SimulatedServer) -> None:
    client = server.connect()
    server.ask(client, "RPUSH list" + " paged" * 500)
    with memory_below(20):
        assert server.ask(client, "SORT list BY * ALPHA LIMIT 0 1") == b"*1\r\n$5\r\npaged\r\n"


@pytest.mark.parametrize(("key", "count"), [("k", 2), ("paged", 1), ("missing", 100)])
def test_sort_stores_no_more_values_than_a_transaction(
    server: SimulatedServer, key: str, count: int
) -> None:
    client = server.connect()
    server.ask(client, "CONFIG SET transaction-size-max-bytes 2mb")
    server.ask(client, "RPUSH names" + f" {key}" * 200)
    with memory_below(20):
        reply = server.ask(client, "SORT names BY nosort STORE list" + " GET *" * count)
    assert reply.startswith(b"-ERR SORT would store more than transaction-size-max-bytes")
    assert server.ask(client, "LLEN list") == b":1\r\n"


def test_a_transaction_with_a_long_reply_is_executed_completely(server: SimulatedServer) -> None:
    client = server.connect()
    with memory_below(20):
        client.send(line("MULTI") + (line("GET k") + line("INCR n")) * 1000 + line("EXEC"))
        server.step()
    assert server.ask(server.connect(), "GET n") == b"$4\r\n1000\r\n"


def test_a_transaction_with_a_long_reply_keeps_its_errors(server: SimulatedServer) -> None:
    client, text = server.connect(), "ERR " + "x" * 300
    failing = request("EVAL", "return redis.error_reply(ARGV[1])", "0", text)
    client.send(line("MULTI") + line("GET k") * 21 + failing + line("EXEC"))
    server.step()
    received = b""
    while data := client.take():
        received += data
        server.step()
    dropped, failed = received.splitlines()[-2:]
    assert dropped.startswith(b"-ERR The command was executed, but")
    assert failed == f"-{text}".encode()


def test_the_calls_of_a_script_have_no_output_limit(server: SimulatedServer) -> None:
    script = request("EVAL", "return #redis.call('MGET', unpack(KEYS))", "30", *["k"] * 30)
    assert server.ask(server.connect(), script) == b":30\r\n"


@pytest.mark.parametrize("call", ["call", "pcall"])
@pytest.mark.parametrize("start", ["MGET", "HGETEX h EX 100 FIELDS 1000"])
def test_a_script_ends_before_a_call_builds_a_reply_that_lua_cannot_hold(
    server: SimulatedServer, monkeypatch: pytest.MonkeyPatch, call: str, start: str
) -> None:
    monkeypatch.setattr(reply_limit, "SCRIPT_REPLY_BYTES_MAX", 2 << 20)
    client, script = server.connect(), f"redis.{call}(unpack(ARGV))"
    server.ask(client, request("CONFIG", "SET", "client-output-buffer-limit", "normal 0 0 0"))
    server.ask(client, "COPY k f")
    with memory_below(20):
        reply = server.ask(client, request("EVAL", script, "0", *start.split(), *["f"] * 1000))
    assert reply.startswith(b"-" + interpreter.OUT_OF_MEMORY)
    assert server.ask(client, "HTTL h FIELDS 1 f") == b"*1\r\n:-1\r\n"
    assert server.ask(client, request("EVAL", "return 1", "0")) == b":1\r\n"


@pytest.mark.parametrize("command", ["GET", "GETDEL"])
def test_a_script_with_too_long_a_result_reports_that_its_writes_remain(
    server: SimulatedServer, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 8 << 20)
    script = "local t = {redis.call(ARGV[1], 'k')} for i = 2, 1000 do t[i] = t[1] end return t"
    client = server.connect()
    reply = server.ask(client, request("EVAL", script, "0", command))
    assert reply.startswith(b"-" + interpreter.OUT_OF_MEMORY)
    assert (b"not undone" in reply) == (server.ask(client, "EXISTS k") == b":0\r\n")


async def test_the_limit_holds_for_forwarded_requests(autojump_clock: Clock) -> None:
    async with joined(4) as servers:
        client, key = servers.connect(4), KEYS[1]
        keys = [key, *[f"key{number}" for number in range(29)]]
        await client.pipeline(*[request("SET", one, VALUE) for one in keys])
        assert await client.ask(request("MGET", *keys)) == [VALUE] * 30
        for number in servers.running:
            await servers.ask(number, SET_LIMIT)
        assert await client.ask(request("MGET", *keys[:20])) == [VALUE] * 20
        assert (await client.ask(request("MGET", *[key] * 30))).startswith(REFUSAL)
        assert (await client.ask(request("MGET", *keys))).startswith(REFUSAL)

        replies = await client.ask("MULTI", *[f"GET {key}"] * 21, f"DEL {key}", "EXEC")
        assert replies[:20] == [VALUE] * 20
        assert replies[20].startswith("ERR The command was executed, but")
        assert replies[21] == 1


async def test_forwarded_scripts_and_functions_have_the_limit_of_scripts(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reply_limit, "SCRIPT_REPLY_BYTES_MAX", 4 << 20)
    body = "return #redis.pcall('MGET', unpack(KEYS))"
    library = f"#!lua name=l\nredis.register_function('f', function(KEYS) {body} end)"
    async with joined(4) as servers:
        client, key = servers.connect(4), KEYS[1]
        await client.ask(request("SET", key, VALUE))
        assert servers.map is not None
        servers.set_map(replace(servers.map, settings={"library l": library}))
        for number in servers.running:
            await servers.ask(number, SET_LIMIT)
        for start in (("EVAL", body), ("FCALL", "f")):
            assert await client.ask(request(*start, "30", *[key] * 30)) == 30
            reply = await client.ask(request(*start, "50", *[key] * 50))
            assert reply.startswith(interpreter.OUT_OF_MEMORY.decode())
