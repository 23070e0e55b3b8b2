"""MIGRATE and RESTORE in a cluster, when something happens before they have finished."""

from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest
import trio
from trio.abc import Clock, Stream
from trio.testing import memory_stream_pair

from tests.harness.command_runner import CommandRunner
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import Client, JoinedServers
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import TAG, follow
from tests.sim.replication.maps import Maps

Change = Callable[[JoinedServers, Maps], Awaitable[None]]
_LONG = 30_000


class Target:
    """Stands for a server that answers SELECT at once, and RESTORE only after `resume`."""

    def __init__(self) -> None:
        self.streams: list[Stream] = []
        self._is_paused = True

    async def connect(self, host: str, port: int) -> Stream:
        client, own = memory_stream_pair()
        client.setsockopt = lambda *_: None
        self.streams.append(own)
        await own.send_all(b"+OK\r\n" * (1 if self._is_paused else 2))
        return client

    async def resume(self) -> None:
        self._is_paused = False
        for stream in self.streams:
            with suppress(trio.BrokenResourceError):
                await stream.send_all(b"+OK\r\n")

    async def last_requests(self) -> bytes:
        return await self.streams[-1].receive_some()


@pytest.fixture
def target(monkeypatch: pytest.MonkeyPatch) -> Target:
    fake = Target()
    monkeypatch.setattr(trio, "open_tcp_stream", fake.connect)
    return fake


async def start_migrate(servers: JoinedServers, target: Target, number: int) -> Client:
    await servers.ask(1, f"SET {TAG} sent")
    client = servers.connect(number)
    client.send(f"MIGRATE elsewhere 6379 {TAG} 0 60000")
    await servers.settle()
    assert target.streams
    return client


async def lead(servers: JoinedServers, maps: Maps, *numbers: int) -> None:
    maps.move(1, map(node_id, numbers))
    await follow(servers, maps)
    await servers.settle()


async def hand_over(servers: JoinedServers, maps: Maps) -> None:
    await lead(servers, maps, 2, 1, 3)


async def hand_over_and_back(servers: JoinedServers, maps: Maps) -> None:
    await lead(servers, maps, 2, 1, 3)
    await lead(servers, maps, 1, 2, 3)


async def move(servers: JoinedServers, maps: Maps) -> None:
    await lead(servers, maps, 4, 2, 3)


async def split(servers: JoinedServers, maps: Maps) -> None:
    maps.split(1)
    await follow(servers, maps)
    await servers.settle()


@pytest.mark.parametrize("number", [1, 3], ids=["at the leader", "forwarded"])
@pytest.mark.parametrize("change", [hand_over, hand_over_and_back, move, split])
async def test_only_the_value_that_the_target_has_is_deleted(
    servers: JoinedServers, target: Target, autojump_clock: Clock, change: Change, number: int
) -> None:
    client = await start_migrate(servers, target, number)
    await change(servers, Maps.starting_with(servers.map))
    assert await servers.ask(2, f"SET {TAG} newer") == "OK"
    await target.resume()
    (reply,) = await client.replies(1)
    assert reply.startswith("TRYAGAIN") and len(target.streams) == 1
    assert await servers.ask(2, f"GET {TAG}") == "newer"


@pytest.mark.parametrize("number", [1, 4], ids=["at the leader", "forwarded"])
async def test_the_error_after_a_lost_majority_admits_the_copy(
    servers: JoinedServers, target: Target, autojump_clock: Clock, number: int
) -> None:
    client = await start_migrate(servers, target, number)
    servers.kill(2)
    servers.kill(3)
    await trio.sleep(3)
    await target.resume()
    (reply,) = await client.replies(1)
    assert b"sent" in await target.last_requests()
    assert reply.startswith("TRYAGAIN") and "target may have" in reply


@pytest.mark.parametrize("number", [1, 3], ids=["at the leader", "forwarded"])
async def test_ok_needs_a_quorum_for_the_deletion(
    servers: JoinedServers, target: Target, autojump_clock: Clock, number: int
) -> None:
    client = await start_migrate(servers, target, number)
    servers.isolate(1)
    await target.resume()
    (reply,) = await client.replies(1)
    assert reply.startswith(("NOQUORUM", "UNKNOWN"))
    await trio.sleep(3)
    assert await servers.ask(2, f"GET {TAG}") == "sent"


@pytest.mark.parametrize("level", ["ONE", "QUORUM"])
async def test_a_value_that_was_undone_is_not_sent(
    servers: JoinedServers, target: Target, autojump_clock: Clock, level: str
) -> None:
    await target.resume()
    client = servers.connect(1)
    await client.ask(f"CONSISTENCY {level}")
    servers[1].node.keyspace.abandon_tick("ERR undone")
    replies = await client.pipeline(f"SET {TAG} undone", f"MIGRATE elsewhere 6379 {TAG} 0 60000")
    assert replies == ["ERR undone", "NOKEY"]
    assert not target.streams


async def test_a_value_that_is_never_committed_is_not_sent(
    servers: JoinedServers, target: Target, autojump_clock: Clock
) -> None:
    await target.resume()
    writer, client = servers.connect(1), servers.connect(1)
    servers.isolate(1)
    writer.send(f"SET {TAG} lost")
    await trio.sleep(0.05)
    assert await client.ask(f"MIGRATE elsewhere 6379 {TAG} 0 60000") != "OK"
    assert not target.streams


@pytest.mark.parametrize("number", [1, 3], ids=["at the leader", "forwarded"])
@pytest.mark.parametrize("level", ["ONE", "QUORUM", "ALL", "LINEARIZABLE"])
async def test_a_key_moves_at_every_level(
    servers: JoinedServers, target: Target, autojump_clock: Clock, level: str, number: int
) -> None:
    await target.resume()
    migrate = f"CONSISTENCY {level} MIGRATE elsewhere 6379 {TAG} 0 60000"
    replies = await servers.connect(number).pipeline(f"SET {TAG} sent", migrate, f"GET {TAG}")
    assert replies == ["OK", "OK", None]
    assert b"sent" in await target.last_requests()


@pytest.mark.parametrize("number", [1, 2], ids=["at the leader", "forwarded"])
async def test_nothing_is_sent_without_the_replicas_of_the_level(
    servers: JoinedServers, target: Target, autojump_clock: Clock, number: int
) -> None:
    await servers.ask(1, f"SET {TAG} stays")
    servers.kill(3)
    began = trio.current_time()
    reply = await servers.ask(number, f"CONSISTENCY ALL MIGRATE elsewhere 6379 {TAG} 0 60000")
    assert reply.startswith("NOQUORUM needed 3 of 3") and reply.endswith("; nothing was done")
    assert trio.current_time() - began < 1.5 * servers[1].settings.quorum_timeout_ms / 1000
    assert not target.streams
    assert await servers.ask(1, f"GET {TAG}") == "stays"


@pytest.mark.parametrize("number", [1, 4], ids=["at the leader", "forwarded"])
async def test_the_error_after_the_loss_of_a_needed_replica_admits_the_copy(
    servers: JoinedServers, target: Target, autojump_clock: Clock, number: int
) -> None:
    maps = Maps.starting_with(servers.map)
    client = servers.connect(number)
    client.send(f"SET {TAG} sent", f"CONSISTENCY 3 MIGRATE elsewhere 6379 {TAG} 0 60000")
    await lead(servers, maps, 1, 2)
    await target.resume()
    _, reply = await client.replies(2)
    assert b"sent" in await target.last_requests()
    assert reply.startswith("TRYAGAIN") and "target may have" in reply, reply


async def test_a_newer_value_does_not_overtake_one_that_waits_for_its_quorum(
    servers: JoinedServers, target: Target, autojump_clock: Clock
) -> None:
    await target.resume()
    await servers.ask(1, f"SET {TAG} old")
    servers.isolate(3)
    migrate = f"MIGRATE elsewhere 6379 {TAG} 0 60000 REPLACE"
    servers.connect(1).send(f"CONSISTENCY ALL {migrate}")
    await trio.sleep(0.01)
    reply = await servers.connect(1).ask(f"SET {TAG} new", migrate)
    assert reply.startswith("TRYAGAIN No key was sent") and not target.streams


def restore(length: int, key: str = TAG) -> bytes:
    """Returns a RESTORE of a list with this many elements."""
    runner = CommandRunner()
    runner.run("RPUSH", "k", *range(length))
    payload = runner.run("DUMP", "k").partition(b"\r\n")[2][:-2]
    return request("RESTORE", key, 0, payload, "REPLACE")


@pytest.mark.parametrize("number", [1, 4], ids=["at the leader", "forwarded"])
@pytest.mark.parametrize("length", [1, 3000])
async def test_a_long_restore_does_not_replace_the_value_of_its_retry(
    servers: JoinedServers, autojump_clock: Clock, number: int, length: int
) -> None:
    first, retry = servers.connect(number), servers.connect(number)
    await start_restore(servers, first)
    assert await retry.ask(restore(length)) == "OK"
    (reply,) = await first.replies(1)
    assert reply.startswith("TRYAGAIN A later RESTORE")
    assert await retry.ask(f"LLEN {TAG}") == length


async def test_a_restore_does_not_end_a_later_one_or_that_of_another_key(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    first, later, other = (servers.connect(1) for _ in range(3))
    await start_restore(servers, first)
    later.send(restore(_LONG + 1))
    assert await other.ask(restore(1, f"{{{TAG}}}other")) == "OK"
    assert await first.replies(1) == await later.replies(1) == ["OK"]
    assert await other.ask(f"LLEN {TAG}") == _LONG + 1


async def start_restore(servers: JoinedServers, client: Client) -> None:
    client.send(restore(_LONG))
    while not servers[1].node.keyspace.jobs.by_name:
        await trio.lowlevel.checkpoint()
