"""An expiry never counts from a time before its request was sent.

Otherwise a lock would end while its client still relies on it.
"""

import pytest
from trio.testing import MockClock

from meridian_resp.routing.forward_execution import ForwardExecution
from meridian_resp.scripting.scripts import Scripts
from meridian_resp.server.cluster_serving import ClusterServing
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.memory_io import MemoryConnection
from tests.harness.simulated_server import SimulatedServer, line, request

LOCK = f"SET {KEYS[1]} first NX PX 200"
RIVAL = f"SET {KEYS[1]} second NX PX 200"
STALL_S = 0.3


def test_a_request_that_arrives_during_a_stall(monkeypatch: pytest.MonkeyPatch) -> None:
    server = SimulatedServer().open()
    client, rival, recv = server.connect(), server.connect(), MemoryConnection.recv

    def recv_late(connection: MemoryConnection, size: int) -> bytes:
        monkeypatch.undo()
        server.pass_s(STALL_S)
        client.send(line(LOCK))
        return recv(connection, size)

    monkeypatch.setattr(MemoryConnection, "recv", recv_late)
    assert server.ask(client, "PING") == b"+PONG\r\n+OK\r\n"
    assert server.ask(rival, RIVAL) == b"$-1\r\n"


async def test_a_request_that_arrives_during_a_slow_forwarded_one(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, run = servers.connect(1), ForwardExecution.run
    await client.ask("PING")

    def run_slowly(execution: ForwardExecution) -> None:
        monkeypatch.undo()
        run(execution)
        autojump_clock.jump(STALL_S)
        client.send(LOCK)

    servers.delayed.add((2, 1))
    servers.connect(2).send(f"GET {KEYS[1]}")
    await client.take()
    monkeypatch.setattr(ForwardExecution, "run", run_slowly)
    servers.delayed.clear()
    servers._deliver(servers.links[1, 2].other)
    client.send("PING")
    assert await client.replies(2) == ["PONG", "OK"]
    assert await servers.ask(1, RIVAL) is None


async def test_a_forwarded_request_that_is_read_late_in_a_tick(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    begin_tick = ClusterServing.begin_tick

    def read_late(serving: ClusterServing, events: list[tuple[int, int]]) -> list[tuple[int, int]]:
        if serving.execution.received:
            monkeypatch.undo()
            autojump_clock.jump(STALL_S)
        return begin_tick(serving, events)

    monkeypatch.setattr(ClusterServing, "begin_tick", read_late)
    assert await servers.ask(2, LOCK) == "OK"
    assert await servers.ask(1, RIVAL) is None


async def test_a_request_that_is_read_during_a_forwarded_script(
    servers: JoinedServers,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The end of a pipeline is left for the next turn if its BUSY replies are large."""
    client, interrupt = servers.connect(1), Scripts.interrupt
    await client.ask("CONFIG SET turn-commands-max 2")

    def serve_late(scripts: Scripts) -> None:
        monkeypatch.setattr(Scripts, "interrupt", lambda _: None)
        autojump_clock.jump(STALL_S)
        client.send(f"PING {'x' * 5000}", "PING", LOCK)
        assert scripts.running is not None
        scripts.running.serve_at_s = 0
        interrupt(scripts)

    monkeypatch.setattr(Scripts, "interrupt", serve_late)
    monkeypatch.setattr("meridian_resp.server.turns.TURN_OUTPUT_BYTES_MAX", 0)
    await servers.ask(2, request("EVAL", "for i = 1, 1e6 do end", 1, KEYS[1]))
    assert (await client.replies(3))[-1] == "OK"
    assert await servers.ask(1, RIVAL) is None
