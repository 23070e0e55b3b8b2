"""What cluster clients need from a node while the leaders of partitions change."""

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()
IOREDIS = "CLIENT SETNAME ioredis-cluster(ssubscriber)"
VERSION = "CLIENT SETINFO LIB-VER"


async def hand_over(servers: JoinedServers, partition: int, leader: int) -> None:
    maps = Maps.starting_with(servers.map)
    maps.move(partition, map(node_id, sorted((1, 2, 3), key=lambda one: one != leader)))
    await follow(servers, maps)
    await servers.settle()


async def test_a_scan_keeps_the_partitions_with_which_it_began(autojump_clock: Clock) -> None:
    """The client may have finished its scan of the new leader, or may not know that node."""
    async with joined(cluster_redirects=True) as servers:
        keys = {key_in(range(first, first + 1000)) for first in range(0, 5000, 1000)}
        client = servers.connect(1)
        await client.pipeline(*[f"SET {key} 1" for key in keys])
        await servers.ask(2, f"SET {B} 1")
        cursor, found = await client.ask("SCAN 0 COUNT 1")
        assert len(found) < len(keys)
        await hand_over(servers, 1, 2)
        assert await client.ask("KEYS *") == []
        while cursor != "0":
            cursor, more = await client.ask(f"SCAN {cursor} COUNT 1")
            found += more
        assert sorted(found) == sorted(keys)
        assert await client.ask("SCAN 0") == ["0", []]


async def test_a_scan_fails_if_its_node_has_left_the_cluster(autojump_clock: Clock) -> None:
    """Cursor 0 would hide the keys that the node has handed over."""
    async with joined(cluster_redirects=True) as servers:
        client = servers.connect(1)
        await client.ask("SCAN 0")  # without keys, like a node that has handed them over
        servers[1].cluster.set_map(None)
        assert await client.ask("SCAN 1") == "CLUSTERDOWN Hash slot not served"
        assert await client.ask("SCAN 0") == ["0", []]


async def epochs(servers: JoinedServers, number: int) -> tuple[int, int]:
    lines = (await servers.ask(number, "CLUSTER INFO")).split()
    fields = dict(line.split(":") for line in lines)
    return int(fields["cluster_my_epoch"]), int(fields["cluster_current_epoch"])


async def test_the_epoch_rises_with_each_change_of_leader(autojump_clock: Clock) -> None:
    """Valkey GLIDE scans a node again if its epoch has changed during the scan."""
    async with joined(cluster_redirects=True) as servers:
        seen = [await epochs(servers, 1)]
        await trio.sleep(10)
        assert await epochs(servers, 1) == seen[0]
        for leader in (1, 2):
            await hand_over(servers, 2, leader)
            seen.append(await epochs(servers, 1))
        assert (await epochs(servers, 3))[1] == seen[-1][1]
        servers.latency = lambda: 0.01
        servers.kill(3)
        for wait_s in (0.015, 3):  # during the election, and after it
            await trio.sleep(wait_s)
            seen.append(await epochs(servers, 1))
        own = [mine for mine, _ in seen]
        assert own == sorted(set(own))
        assert all(mine <= current for mine, current in seen)


@pytest.mark.parametrize("redirects", [False, True])
async def test_only_ioredis_must_subscribe_again_if_its_shard_channel_has_moved(
    redirects: bool, autojump_clock: Clock
) -> None:
    """It subscribes at the new leader without unsubscribing, and would get each message twice."""
    async with joined(cluster_redirects=redirects) as servers:
        plain, moved, unmoved = servers.connect(1), servers.connect(1), servers.connect(3)
        await plain.ask(f"SSUBSCRIBE {A}")
        await moved.ask(f"{IOREDIS}:app", f"{VERSION} 5.9.0", f"SSUBSCRIBE {A}")
        await unmoved.ask(IOREDIS, f"{VERSION} 6.2.0", f"SSUBSCRIBE {C}")
        await trio.sleep(3)
        assert not moved.socket.is_closed
        await hand_over(servers, 1, 2)
        await servers.ask(2, f"SPUBLISH {A} a", f"SPUBLISH {C} c")
        assert moved.socket.is_closed
        assert await plain.take() == [["smessage", A, "a"]]
        assert await unmoved.take() == [["smessage", C, "c"]]
        again = servers.connect(1)  # a proxy may be the client's only way into the cluster
        await again.ask(IOREDIS, f"{VERSION} 6.2.0", f"SSUBSCRIBE {A}")
        await trio.sleep(10)
        assert not again.socket.is_closed


async def test_ioredis_before_5_9_stays_connected(autojump_clock: Clock) -> None:
    """It would subscribe at the same node again, and can crash if it is disconnected."""
    async with joined(cluster_redirects=True) as servers:
        versions = ("", "5.8.2", "error-fetching-version", "9" * 5000 + ".0", "5.11.1", "6.0.0")
        clients = [servers.connect(1) for _ in versions]
        for client, version in zip(clients, versions, strict=True):
            await client.ask(IOREDIS, *[f"{VERSION} {version}"] * bool(version), f"SSUBSCRIBE {A}")
        await hand_over(servers, 1, 2)
        await trio.sleep(2)
        assert [client.socket.is_closed for client in clients] == [False] * 4 + [True] * 2


async def test_the_leader_of_an_undone_split_is_forgotten(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = Maps.starting_with(servers.map)
    whole = maps.newest
    maps.split(1)
    await follow(servers, maps)
    assert len(servers[4].serving.routing.leaders) == 4
    servers[4].cluster.set_map(replace(whole, epoch=maps.newest.epoch + 1))
    assert servers[4].serving.routing.leaders.keys() == whole.partitions.keys()
