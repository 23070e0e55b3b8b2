"""Clients of a node that is not in its cluster must not wait for what cannot arrive."""

from __future__ import annotations

import pytest
import trio
from trio.abc import Clock

from tests.harness.histories import CLOSED
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.simulated_server import request

A, B, _ = KEYS.values()
SUBSCRIBING = ("SUBSCRIBE news", "PSUBSCRIBE n*", "SSUBSCRIBE news")
PUBLISHING = ("PUBLISH news text", "SPUBLISH news text")


def remove(servers: JoinedServers, number: int) -> None:
    cluster = servers[number].cluster
    cluster.is_starting, cluster.expects_cluster = False, True
    cluster.set_map(None)


@pytest.mark.parametrize("why", ["contact", "seeds"])
async def test_a_node_outside_its_cluster_refuses_to_publish_and_subscribe(
    why: str, servers: JoinedServers, autojump_clock: Clock
) -> None:
    node = servers[4]
    node.cluster.set_map(None)
    assert await servers.ask(4, "PUBLISH news text") == 0, "a node on its own behaves like Redis"
    node.cluster.expects_cluster = why == "contact"
    node.settings.seeds = ("10.0.0.1",) if why == "seeds" else ()
    script = request("EVAL", "return redis.call('publish', 'news', 'text')", "0")
    for redirects in ("yes", "no"):
        await servers.ask(4, f"CONFIG SET cluster-redirects {redirects}")
        for command in (*SUBSCRIBING, *PUBLISHING, script):
            assert str(await servers.ask(4, command)).startswith("CLUSTERDOWN"), command
    node.cluster.set_map(servers.map)
    assert await servers.ask(4, "PUBLISH news text") == 0


@pytest.mark.parametrize("is_starting", [False, True])
async def test_a_removed_node_disconnects_its_subscribers(
    is_starting: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    if is_starting:
        servers.kill(4)
        await servers.start(4, is_confirmed=False)
    servers[4].settings.seeds = ("10.0.0.1",)
    other, subscribers = servers.connect(4), [servers.connect(4) for _ in SUBSCRIBING]
    for client, command in zip(subscribers, SUBSCRIBING, strict=True):
        assert (await client.ask(command))[2] == 1
    remove(servers, 4)
    with trio.fail_after(5):
        assert [await client.read() for client in subscribers] == [CLOSED] * 3
    assert await other.ask("PING") == "PONG"


async def test_a_removed_node_ends_blocking_commands_and_empties_caches(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    cache, broadcast, *blocked = [servers.connect(1) for _ in range(4)]
    await cache.ask("HELLO 3", "CLIENT TRACKING ON", f"GET {B}")
    await broadcast.ask("HELLO 3", "CLIENT TRACKING ON BCAST")
    for client, key in zip(blocked, (A, B), strict=True):
        client.send(f"BLPOP {key} 0")
    await trio.sleep(1)
    await broadcast.take()
    remove(servers, 1)
    with trio.fail_after(10):
        for client in blocked:
            assert (reply := await client.read()) is CLOSED or reply.startswith("CLUSTERDOWN")
        for client in (cache, broadcast, broadcast, broadcast):
            assert await client.read() == ["invalidate", None]
