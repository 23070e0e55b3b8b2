"""MIGRATE on a single server: undone ticks, fsyncs, and events while the target is silent."""

import gc
import socket
from random import Random

import pytest
import trio
from trio.abc import Clock

from meridian_resp.config.choices import AppendFsync
from tests.harness.simulated_server import LiveClient, request, serving
from tests.meridian_resp.routing.test_migrate import Target

MIGRATE = "MIGRATE elsewhere 6379 k 0 60000"
OK = b"+OK\r\n"


@pytest.fixture
def target(monkeypatch: pytest.MonkeyPatch, autojump_clock: Clock) -> Target:
    fake = Target()
    monkeypatch.setattr(trio, "open_tcp_stream", fake.connect)
    return fake


@pytest.mark.parametrize("option", ["", " COPY"])
async def test_a_value_that_was_undone_is_not_sent(target: Target, option: str) -> None:
    await target.resume()
    async with serving(tick_time_max_us=1_000_000) as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k stored")
        server.node.keyspace.abandon_tick("ERR undone")
        replies = await client.ask("SET k undone", MIGRATE + option)
        assert not target.streams
        assert replies.startswith(b"-ERR undone\r\n-TRYAGAIN")
        assert await client.ask(MIGRATE + option) == OK
        assert b"stored" in await target.last_requests()


async def test_a_linearizable_deletion_is_fsynced_before_the_reply(target: Target) -> None:
    async with serving(appendfsync=AppendFsync.NO) as server:
        client = LiveClient(server.io.connect())
        assert await client.ask("SET k v", f"CONSISTENCY LINEARIZABLE {MIGRATE}") == OK
        await target.resume()
        assert await client.take() == OK
        assert server.engine.synced_offset == server.engine.appended_offset


async def test_a_key_stays_if_writes_are_paused_meanwhile(target: Target) -> None:
    async with serving() as server:
        client, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask("SET k v", MIGRATE)
        await other.ask("CLIENT PAUSE 1000 WRITE")
        await target.resume()
        assert (await client.take()).startswith(b"-TRYAGAIN")
        assert await other.ask("EXISTS k") == b":1\r\n"


async def test_a_key_stays_unless_the_target_answers_ok(target: Target) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k v", MIGRATE)
        await target.streams[0].send_all(b"+QUEUED\r\n")
        assert (await client.take()).startswith(b"-IOERR")
        assert await client.ask("EXISTS k") == b":1\r\n"


async def test_a_deletion_meanwhile_is_reported(target: Target) -> None:
    async with serving() as server:
        client, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask("SET k v", MIGRATE)
        await other.ask("DEL k")
        await target.resume()
        assert (await client.take()).startswith(b"-TRYAGAIN")


async def test_no_key_is_sent_if_select_fails(target: Target) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k v", MIGRATE + " AUTH word")  # the first OK is for AUTH
        await target.streams[0].send_all(b"-ERR DB index is out of range\r\n+OK\r\n")
        assert b"out of range" in await client.take()
        assert b"RESTORE" not in await target.last_requests()
        assert await client.ask("EXISTS k") == b":1\r\n"


async def test_a_key_that_expires_before_it_is_sent_keeps_an_expiry(
    target: Target, autojump_clock: Clock
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k v PX 100", MIGRATE + " AUTH word")
        await trio.sleep(1)
        await target.streams[0].send_all(b"+OK\r\n" * 2)
        assert await client.take() == OK
        assert b"RESTORE\r\n$1\r\nk\r\n$1\r\n1\r\n" in await target.last_requests()


async def test_a_key_stays_if_no_thread_can_look_up_the_target(no_threads: None) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k v")
        assert (await client.ask("MIGRATE localhost 1 k 0 5000")).startswith(b"-IOERR")
        assert await client.ask("EXISTS k") == b":1\r\n"


async def test_a_refused_connection_leaves_no_reference_cycle() -> None:
    """A server never collects old cycles."""
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET k v")
        gc.collect()
        gc.disable()
        try:
            with socket.socket() as unused:
                unused.bind(("127.0.0.1", 0))
                port = unused.getsockname()[1]
                assert (await client.ask(f"MIGRATE 127.0.0.1 {port} k 0 5000"))[:6] == b"-IOERR"
            errors = [one for one in gc.get_objects() if type(one) is ConnectionRefusedError]
        finally:
            gc.enable()
        assert not [one for one in errors if str(port) in str(one)]


@pytest.mark.parametrize(("first", "second"), [("", ""), (" COPY", ""), ("", " COPY")])
async def test_a_newer_value_does_not_overtake_one_that_is_being_sent(
    target: Target, first: str, second: str
) -> None:
    async with serving() as server:
        client, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask("SET k old", MIGRATE + first)
        replies = await other.ask("SET k new", MIGRATE + second)
        assert replies.startswith(OK + b"-TRYAGAIN No key was sent") and len(target.streams) == 1
        await target.resume()
        await client.take()
        assert await other.ask(MIGRATE + second) == OK
        assert b"new" in await target.last_requests()


async def test_copies_and_other_keys_are_sent_at_the_same_time(target: Target) -> None:
    calls = [
        [MIGRATE + " COPY"], [MIGRATE + " COPY"], ["SELECT 1", "SET k v", MIGRATE],
        ["SET j v", "MIGRATE elsewhere 6379 j 0 60000"],
    ]  # fmt: skip
    async with serving() as server:
        await LiveClient(server.io.connect()).ask("SET k v")
        for commands in calls:
            await LiveClient(server.io.connect()).ask(*commands)
        assert len(target.streams) == len(calls)


async def test_the_keys_of_a_killed_client_can_be_sent_again(target: Target) -> None:
    async with serving() as server:
        client, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask("SET k v", MIGRATE)
        assert await other.ask("CLIENT KILL TYPE normal") == b":1\r\n"
        await target.resume()
        assert await other.ask(MIGRATE) == OK


async def test_no_key_is_queued_behind_a_large_payload(target: Target) -> None:
    """After a timeout, the target would restore that key later, perhaps after the retry."""
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask(f"SET large {Random(1).randbytes(50_000).hex()}", "SET small v")
        await client.ask(request("MIGRATE", "elsewhere", 1, "", 0, 100, "KEYS", "large", "small"))
        requests = await target.last_requests()
        assert b"large" in requests and b"small" not in requests
        await target.resume()
        await client.take()
        assert b"small" in await target.last_requests()
        await target.resume()
        assert await client.take() == OK


@pytest.mark.parametrize("steps", range(12))
async def test_a_key_is_not_sent_again_before_its_deletion(target: Target, steps: int) -> None:
    """The second copy would overwrite what was written on the target after the first OK."""
    async with serving() as server:
        client, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask("SET k v", MIGRATE)
        await target.resume()
        for _ in range(steps):
            other.send(MIGRATE)
            await trio.lowlevel.checkpoint()
        assert await client.take() == OK
        assert len(target.streams) == 1


async def test_a_pipeline_can_send_a_key_twice(target: Target) -> None:
    await target.resume()
    async with serving() as server:
        replies = await LiveClient(server.io.connect()).ask(*["SET k v", MIGRATE] * 2)
        assert replies == OK * 4
