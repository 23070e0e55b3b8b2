"""Clients that close their connections while commands or replies are pending."""

import re

import pytest
import trio
from trio.abc import Clock

from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.simulated_server import request

A, B, C = KEYS.values()


async def test_a_half_closed_client_gets_a_forwarded_reply_behind_a_local_one(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    servers.held.add((2, 1))
    client.send(f"INCR {B}")
    await trio.sleep(0.05)
    servers.held.add((1, 2))
    client.send(f"INCR {A}", f"INCR {B}")
    await trio.sleep(0.05)
    # Without a wakeup, the server reads the end in the tick in which the first reply arrives.
    client.socket.connection.is_ended = True
    servers.held.remove((2, 1))
    servers.wakeup.ring()
    await trio.sleep(0.05)
    servers.heal()
    await trio.sleep(0.1)
    assert await client.take() == [1, 1, 2]
    assert client.socket.is_closed


@pytest.mark.parametrize("blocking", [f"BLPOP {A} 0", f"BLPOP {C} 0"])
async def test_a_half_closed_client_gets_no_reply_to_a_command_that_still_waits(
    servers: JoinedServers, blocking: str, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    servers.latency = lambda: 0.01
    client.send(f"INCR {B}", blocking)
    client.socket.end()
    await trio.sleep(1)
    assert await client.take() == [1]
    assert client.socket.is_closed


@pytest.mark.parametrize("number", [1, 4])
@pytest.mark.parametrize(
    "first",
    [
        [f"GET {B}"] * 300,
        [f"GET {B}", "PUBLISH channel message"],
        [f"WATCH {B}", "MULTI", f"SET {B} 1", "EXEC", "PING"],
        ["KEYS *"],
        ["CLIENT REPLY OFF"],
    ],
)
async def test_received_commands_run_after_a_reset(
    servers: JoinedServers, number: int, first: list[str], autojump_clock: Clock
) -> None:
    """A client that closes its socket without reading the replies causes a reset."""
    servers.latency = lambda: 0.01
    client = servers.connect(number)
    client.send(*first, *[f"INCR {C}"] * 200, f"BLPOP {A} 0", f"INCR {C}")
    await client.take()
    client.socket.reset()
    await trio.sleep(1)
    assert client.socket.is_closed
    assert await servers.ask(1, f"GET {C}") == "200"
    assert await servers.ask(1, f"RPUSH {A} job", f"LLEN {A}") == 1


@pytest.mark.parametrize("number", [1, 2, 4])
async def test_input_that_was_read_ahead_runs_after_a_reset(
    servers: JoinedServers, number: int, autojump_clock: Clock
) -> None:
    servers.latency = lambda: 0.01
    await servers.ask(1, f"SET {B} {'v' * 20_000}")
    client = servers.connect(number)
    client.socket.connection.buffer_bytes = 1 << 16
    client.send(*[f"GET {B}", f"ECHO {'v' * 2000}", f"INCR {C}"] * 400)
    await trio.sleep(2)
    assert not client.socket.connection.inbound
    assert int(await servers.ask(1, f"GET {C}")) < 400
    client.socket.reset()
    await trio.sleep(5)
    assert client.socket.is_closed
    assert await servers.ask(1, f"GET {C}") == "400"


@pytest.mark.parametrize("number", [1, 2, 4])
async def test_a_pop_with_a_long_pipeline_behind_it_ends_with_its_client(
    servers: JoinedServers, number: int, autojump_clock: Clock
) -> None:
    client = servers.connect(number)
    client.socket.connection.buffer_bytes = 1 << 16
    client.send(f"BLPOP {A} 0", *[f"ECHO {'v' * 2000}"] * 400)
    await trio.sleep(1)
    client.socket.end()
    await trio.sleep(1)
    await servers.ask(1, f"RPUSH {A} job")
    await trio.sleep(1)
    assert await servers.ask(1, f"LRANGE {A} 0 -1") == ["job"]


async def test_a_pop_is_forwarded_although_the_input_ends_in_its_tick(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    await servers.ask(1, f"RPUSH {A} job")
    client = servers.connect(4)
    send = client.socket.connection.send

    def send_and_end(data: bytes) -> int:
        client.socket.end()
        return send(data)

    monkeypatch.setattr(client.socket.connection, "send", send_and_end)
    replies = await client.pipeline(f"GET {B}", "PUBLISH channel message", f"BLPOP {A} 0")
    assert replies == [None, 0, [A, "job"]]


async def test_a_pop_that_waits_for_a_leader_ends_with_its_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"RPUSH {A} job")
    client = servers.connect(4)
    servers.isolate(4)
    servers.disconnect(4)
    await trio.sleep(0.1)
    client.send(f"BLPOP {A} 0")
    await client.take()
    client.socket.reset()
    await trio.sleep(0.1)
    servers.heal()
    await servers.settle()
    assert await servers.ask(4, f"LRANGE {A} 0 -1") == ["job"]


async def test_a_pop_that_is_queued_at_the_leader_ends_with_its_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    identifier = await client.ask("CLIENT ID")
    await servers.ask(1, "CLIENT PAUSE 1000 WRITE")
    client.send(f"SET {{{A}}}first 1", f"BLPOP {A} 0")
    await client.take()
    assert await servers.ask(4, f"CLIENT KILL ID {identifier}") == 1
    await servers.ask(1, "CLIENT UNPAUSE")
    await trio.sleep(0.1)
    await servers.ask(1, f"RPUSH {A} job")
    assert await servers.ask(4, f"LRANGE {A} 0 -1") == ["job"]


@pytest.mark.parametrize(
    "ending",
    ["CLIENT KILL ID {}", "CLIENT UNBLOCK {}", "ACL DELUSER alice", "ACL SETUSER alice -blpop"],
)
async def test_a_busy_leader_cancels_a_pop_before_it_runs_a_later_push(
    servers: JoinedServers, autojump_clock: Clock, ending: str
) -> None:
    worker, producer = servers.connect(3), servers.connect(2)
    await worker.ask("ACL SETUSER alice on >a +@all ~*", "AUTH alice a")
    identifier = await worker.ask("CLIENT ID")
    worker.send(f"BLPOP {A} 0")
    await trio.sleep(0.1)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.pause, 1, 0.2)
        await trio.sleep(0.01)
        producer.send(f"EXISTS {A}")  # the leader serves the producer's node first
        await trio.sleep(0.01)
        assert await servers.ask(3, ending.format(identifier)) in (1, "OK")
        await trio.sleep(0.01)
        producer.send(f"RPUSH {A} job")
    assert await producer.replies(2) == [0, 1]
    assert await servers.ask(1, f"LRANGE {A} 0 -1") == ["job"]


@pytest.mark.parametrize("is_queued", [False, True])
async def test_a_busy_leader_pops_nothing_for_a_client_that_was_reset(
    servers: JoinedServers, autojump_clock: Clock, is_queued: bool
) -> None:
    worker, producer = servers.connect(3), servers.connect(2)
    async with trio.open_nursery() as nursery:
        if not is_queued:
            worker.send(f"BLPOP {A} 0")
            await trio.sleep(0.1)
        nursery.start_soon(servers.pause, 1, 0.2)
        await trio.sleep(0.01)
        if is_queued:
            worker.send(f"BLPOP {A} 0")
            await trio.sleep(0.01)
        worker.socket.reset()
        await trio.sleep(0.01)
        producer.send(f"RPUSH {A} job")
    assert await producer.read() == 1
    assert await servers.ask(1, f"LRANGE {A} 0 -1") == ["job"]
    for number in (1, 3):
        assert "errorstat_" not in await servers.ask(number, "INFO errorstats")


@pytest.mark.parametrize("key", [A, B], ids=["local", "forwarded"])
async def test_muted_writes_cause_no_send(
    servers: JoinedServers, key: str, autojump_clock: Clock
) -> None:
    """Even an empty send fails after a reset, and the unread input would then be dropped."""
    client = servers.connect(1)
    client.send("CLIENT REPLY OFF", f"INCR {key}")
    await trio.sleep(1)
    assert await servers.ask(1, f"GET {key}") == "1"
    assert client.socket.connection.sends == 0


@pytest.mark.parametrize("key", [A, B], ids=["local", "forwarded"])
async def test_muted_writes_do_not_pile_up_behind_an_unread_reply(
    servers: JoinedServers, key: str, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    client.socket.connection.buffer_bytes = 1000
    client.send(request("ECHO", "v" * 600_000))  # too long for one send
    await trio.sleep(1)
    client.send("PING", "CLIENT REPLY OFF")
    for _ in range(300):
        client.send(f"INCR {key}")
        await trio.sleep(0.01)
    lengths = re.findall(r"oll=(\d+)", await servers.ask(1, "CLIENT LIST"))
    assert 0 < max(map(int, lengths)) < 100
    client.send("CLIENT REPLY ON", f"GET {key}")
    client.socket.connection.buffer_bytes = 1 << 20
    assert await client.replies(4) == ["v" * 600_000, "PONG", "OK", "300"]
