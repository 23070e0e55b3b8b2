"""Conditions of the node: pauses, monitors, refusals, and what follows for each session."""

import pytest
import trio

from meridian_resp.session.session import ReplyMode
from tests.harness.memory_io import START_MS
from tests.harness.simulated_server import LiveClient, SimulatedServer, serving

PONG = b"+PONG\r\n"


def test_only_sessions_in_the_default_state_use_the_fast_path() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    session = server.session(client)
    conditions = server.node.conditions

    def is_plain_with(name: str, value: object, usual: object) -> bool:
        setattr(session, name, value)
        conditions.change_state(session)
        is_plain = session.is_plain
        setattr(session, name, usual)
        conditions.change_state(session)
        assert session.is_plain
        return is_plain

    assert not is_plain_with("is_authenticated", False, True)
    assert not is_plain_with("queue", [], None)
    assert not is_plain_with("reply_mode", ReplyMode.OFF, ReplyMode.ON)
    assert not is_plain_with("consistency", "QUORUM", "")
    assert not is_plain_with("is_monitor", True, False)


def test_refusals_monitors_pauses_and_timing_disable_the_fast_path() -> None:
    server = SimulatedServer().open()
    session = server.session(server.connect())
    conditions = server.node.conditions

    def is_plain() -> bool:
        return conditions.is_plain

    assert is_plain()
    conditions.set_refusal("full")
    assert not is_plain()
    conditions.set_refusal(None)
    conditions.add_monitor(session)
    conditions.add_monitor(session)
    assert not is_plain() and conditions.monitors == [session]
    conditions.remove_monitor(session)
    conditions.remove_monitor(session)
    assert is_plain()
    conditions.pause(START_MS + 10, writes_only=True)
    assert not is_plain()
    assert not conditions.end_pause_if_over(START_MS + 9)
    assert conditions.end_pause_if_over(START_MS + 10)
    assert is_plain()
    conditions.set_slow_threshold(100, 0)
    assert not is_plain()
    conditions.set_slow_threshold(10_000, 1)
    assert not is_plain()
    conditions.set_slow_threshold(-1, 0)
    assert is_plain()


async def test_a_pause_holds_all_commands(autojump_clock: object) -> None:
    async with serving() as server:
        pausing, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        assert await other.ask("SET a 1") == b"+OK\r\n"
        assert await pausing.ask("CLIENT PAUSE 3000") == b"+OK\r\n"
        other.send("GET a", "INCR a", "GET a")
        assert await other.take() == b""
        await server.node.sleep(2.8)
        assert await other.take() == b""
        await server.node.sleep(0.5)
        assert await other.take() == b"$1\r\n1\r\n:2\r\n$1\r\n2\r\n"


async def test_a_pause_of_writes_lets_reads_through(autojump_clock: object) -> None:
    async with serving() as server:
        pausing, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await other.ask("SET a 1")
        assert await pausing.ask("CLIENT PAUSE 60000 WRITE") == b"+OK\r\n"
        assert await other.ask("GET a", "SET a 2", "GET a") == b"$1\r\n1\r\n"
        third = LiveClient(server.io.connect())
        assert await third.ask("MULTI", "GET a", "EXEC") == b"+OK\r\n+QUEUED\r\n*1\r\n$1\r\n1\r\n"
        assert await third.ask("MULTI", "DEL a", "EXEC", "PING") == b"+OK\r\n+QUEUED\r\n"
        assert await pausing.ask("CLIENT UNPAUSE") == b"+OK\r\n"
        assert await other.take() == b"+OK\r\n$1\r\n2\r\n"
        assert await third.take() == b"*1\r\n:1\r\n" + PONG


async def test_a_second_pause_only_lengthens(autojump_clock: object) -> None:
    async with serving() as server:
        pausing, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await pausing.ask("CLIENT PAUSE 5000 ALL", "CLIENT PAUSE 100 WRITE")
        other.send("GET a")
        await server.node.sleep(4)
        assert await other.take() == b""
        await server.node.sleep(1.5)
        assert await other.take() == b"$-1\r\n"


@pytest.mark.parametrize("way", ["end", "reset"])
async def test_a_client_that_vanishes_while_paused(way: str, autojump_clock: object) -> None:
    async with serving() as server:
        pausing, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await pausing.ask("CLIENT PAUSE 60000 WRITE")
        await other.ask("SET a 1", "SET a 2")
        getattr(other.client, way)()
        assert await other.take() == b""
        assert other.client.is_closed
        await pausing.ask("CLIENT UNPAUSE")
        assert await pausing.ask("EXISTS a") == b":0\r\n"


async def test_a_client_that_ends_its_input_after_a_pause(autojump_clock: object) -> None:
    async with serving() as server:
        pausing, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await pausing.ask("CLIENT PAUSE 60000 WRITE")
        assert await other.ask("SET a 1", "SAVE", "GET a") == b""
        await pausing.ask("CLIENT UNPAUSE")
        other.client.end()
        ticks = server.node.reactor.ticks
        await trio.sleep(2)
        assert await other.take() == b"+OK\r\n+OK\r\n$1\r\n1\r\n"
        assert server.node.reactor.ticks - ticks < 50


@pytest.mark.parametrize("command", ["CONFIG SET slowlog-log-slower-than 0", "MONITOR"])
def test_a_change_of_conditions_applies_to_the_rest_of_the_pipeline(command: str) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    assert server.ask(client, "GET a", command).endswith(b"+OK\r\n")
    assert not server.node.conditions.is_plain
    assert server.ask(client, "GET a").endswith(b"$-1\r\n")


async def test_expired_keys_are_hidden_but_not_deleted_during_a_pause(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k v PX 100", "SET l v PX 100", "CLIENT PAUSE 60000 WRITE")
        await trio.sleep(5)
        assert await client.ask("GET k") == b"$-1\r\n"
        keyspace = server.node.keyspace
        assert keyspace.counters.expired_keys == 0 and keyspace.databases[0].count == 2
        await client.ask("CLIENT UNPAUSE")
        await trio.sleep(5)
        assert keyspace.counters.expired_keys == 2 and keyspace.databases[0].count == 0


async def test_info_counts_paused_clients_as_blocked(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        client, writer = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask("CLIENT PAUSE 60000 WRITE")
        assert await writer.ask("SET k v") == b""
        assert b"blocked_clients:1\r\n" in await client.ask("INFO clients")
        await client.ask("CLIENT UNPAUSE")
        assert await writer.take() == b"+OK\r\n"
        assert b"blocked_clients:0\r\n" in await client.ask("INFO clients")


@pytest.mark.parametrize("old", ["RPUSH a old", "SET a old"])
@pytest.mark.parametrize("is_transaction", [False, True])
async def test_a_write_next_to_a_pause_replaces_an_expired_key(
    old: str, is_transaction: bool, autojump_clock: object
) -> None:
    async with serving() as server:
        server.node.expiry.is_active = False
        client = LiveClient(server.io.connect())
        await client.ask(old, "PEXPIRE a 500")
        await trio.sleep(1.03)
        if is_transaction:
            client.send("MULTI", "CLIENT PAUSE 1 WRITE", "RPUSH a new", "EXEC")
        else:
            client.send("CLIENT PAUSE 1 WRITE")
            await trio.sleep(0.003)  # past the deadline, but before the next beat
            client.send("RPUSH a new")
        await trio.sleep(0.3)
        assert (await client.take()).endswith(b"+OK\r\n:1\r\n")
        assert await client.ask("LRANGE a 0 -1") == b"*1\r\n$3\r\nnew\r\n"
