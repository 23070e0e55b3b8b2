"""A node begins to stop while a partition changes. Clients see only a short delay."""

import math

import trio
from trio.abc import Clock

from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.sim.replication.maps import Maps


async def increment_soon(servers: JoinedServers, key: str) -> int:
    client = servers.connect(3)
    client.send(f"INCR {key}")
    with trio.fail_after(0.5):
        return int(await client.read())


async def test_a_hand_over_ends_when_the_successor_begins_to_stop(autojump_clock: Clock) -> None:
    async with joined() as servers:
        await trio.sleep(6)
        maps = Maps.starting_with(servers.map)
        maps.move(1, map(node_id, (2, 3, 1)))
        servers.held.add((2, 1))
        servers[2].serving.replicas.core.resign()
        servers.set_map(maps.newest)
        await trio.sleep(0.1)
        assert servers[1].serving.replicas.core.groups[1].successor is not None
        servers.heal()
        assert await increment_soon(servers, KEYS[1]) == 1


async def test_a_removed_leader_does_not_hand_over_to_a_node_that_stops(
    autojump_clock: Clock,
) -> None:
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        maps.move(1, map(node_id, (2, 3)))
        await servers[2].serving.resign()
        servers.set_map(maps.newest)
        await trio.sleep(0.3)
        assert await increment_soon(servers, KEYS[1]) == 1
        assert servers[3].serving.routing.leaders[1] == node_id(3)


async def test_a_new_partition_gets_a_leader_if_the_old_one_stops_during_the_split(
    autojump_clock: Clock,
) -> None:
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        maps.split(1)
        servers.held |= {(2, 1), (3, 1)}
        servers.set_map(maps.newest)
        await trio.sleep(0.1)
        servers[1].serving.replicas.core.resign()
        servers.heal()
        assert await increment_soon(servers, key_in(range(3000, 5461))) == 1


def decline_without_stopping(servers: JoinedServers, number: int) -> None:
    """Lets a server decline leadership as after failed snapshots. It still campaigns."""
    replicas = servers[number].serving.replicas
    replicas.core.state.declines_until = math.inf
    replicas.decline_if_refusing()
    servers[number].node.output.request_tick()


async def test_a_hand_over_continues_when_the_successor_declines_but_does_not_stop(
    autojump_clock: Clock,
) -> None:
    """`TakeOver` is under way, so the leader would lose the replies of further writes."""
    async with joined() as servers:
        await trio.sleep(6)
        maps = Maps.starting_with(servers.map)
        maps.move(1, map(node_id, (2, 3, 1)))
        servers.held |= {(1, 2), (1, 3)}
        servers.set_map(maps.newest)
        await trio.sleep(0.1)
        assert servers[1].serving.replicas.core.groups[1].successor is not None
        decline_without_stopping(servers, 2)
        await trio.sleep(0.1)
        client = servers.connect(1)
        client.send(f"INCR {KEYS[1]}")
        await trio.sleep(0.1)
        servers.held.remove((1, 2))
        servers.wakeup.ring()
        await trio.sleep(0.1)
        servers.heal()
        assert await client.replies(1) == [1]


async def test_a_leader_that_declines_but_does_not_stop_campaigns_first_after_a_split(
    autojump_clock: Clock,
) -> None:
    async with joined() as servers:
        for number in servers.running:
            decline_without_stopping(servers, number)
        servers.journal_fsync_s[1] = 0.4
        maps = Maps.starting_with(servers.map)
        maps.split(1)
        servers.set_map(maps.newest)
        await trio.sleep(1)
        child = max(maps.newest.partitions)
        assert servers[3].serving.routing.leaders[child] == node_id(1)
