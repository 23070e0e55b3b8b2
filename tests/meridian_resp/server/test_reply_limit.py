"""`client-output-buffer-limit` limits the memory that a short request with a long reply takes."""

from __future__ import annotations

import tracemalloc
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
from trio.abc import Clock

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
