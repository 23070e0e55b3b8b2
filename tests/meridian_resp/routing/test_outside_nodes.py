"""Clients of a node that is not in its cluster must not wait for what cannot arrive."""

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.values import MemberState
from tests.harness.fake_cluster import node_id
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


def set_state(servers: JoinedServers, number: int, state: MemberState) -> None:
    current, node = servers.map, node_id(number)
    assert current is not None
    members = {**current.members, node: replace(current.members[node], state=state)}
    servers.set_map(replace(current, epoch=current.epoch + 1, members=members))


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


@pytest.mark.parametrize("command", SUBSCRIBING)
async def test_a_restarted_node_confirms_a_subscription_when_it_has_its_map(
    command: str, servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(4)
    await servers.start(4, is_confirmed=False)
    subscriber = servers.connect(4)
    subscriber.send(command)
    await trio.sleep(1)
    assert await subscriber.take() == []
    servers[4].cluster.set_map(servers.map)
    assert (await subscriber.read())[2] == 1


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


async def test_no_element_is_popped_for_a_node_that_is_about_to_be_removed(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    served, waiting, late = [servers.connect(4) for _ in range(3)]
    for client in (served, waiting):
        client.send(f"BLPOP {A} 0")
        await client.take()
    servers.held.add((1, 4))
    assert await servers.ask(1, f"RPUSH {A} job") == 1
    set_state(servers, 4, MemberState.LEAVING)
    await trio.sleep(0.5)
    servers.heal()
    assert await servers.ask(1, f"RPUSH {A} next", f"LLEN {A}") == 1
    late.send(f"BLPOP {A} 0")
    with trio.fail_after(1):
        assert [await one.read() for one in (served, waiting, late)] == [
            [A, "job"],
            CLOSED,
            CLOSED,
        ]
    set_state(servers, 4, MemberState.ACTIVE)
    assert await servers.ask(4, f"BLPOP {A} 0") == [A, "next"]


@pytest.mark.parametrize(
    ("number", "state"), [(2, MemberState.LEAVING), (4, MemberState.DRAINING)]
)
async def test_clients_stay_blocked_on_a_node_that_has_partitions_or_is_only_drained(
    servers: JoinedServers, autojump_clock: Clock, number: int, state: MemberState
) -> None:
    client = servers.connect(number)
    client.send(f"BLPOP {A} 0")
    await client.take()
    set_state(servers, number, state)
    await trio.sleep(1)
    await servers.ask(1, f"RPUSH {A} job")
    assert await client.read() == [A, "job"]
