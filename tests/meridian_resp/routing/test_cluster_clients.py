"""What cluster clients need from a node while the leaders of partitions change."""

from trio.abc import Clock

from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()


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
