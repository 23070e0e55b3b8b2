"""Deleted data leaves the disk, also after snapshots and splits."""

import pytest
import trio
from trio.abc import Clock

from cluster.transfers import RECLAIM_AFTER_S
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import JoinedServers, joined, key_in
from tests.sim.replication.maps import Maps

#: Keys in the upper half of partition 1.
TAG = key_in(range(3000, 5000))
MANY = [f"{{{TAG}}}{number}" for number in range(20)]


async def fill(servers: JoinedServers) -> Maps:
    await servers.ask(1, *[f"SET {key} 1" for key in MANY])
    await save(servers)
    return Maps.starting_with(servers.map)


async def save(servers: JoinedServers) -> None:
    await trio.sleep(0.5)
    for number in servers.running:
        await servers.ask(number, "SAVE")
    await trio.sleep(0.5)


async def follow(servers: JoinedServers, maps: Maps) -> None:
    """Acts as the metadata log for some seconds."""
    for _ in range(8):
        servers.set_map(maps.newest)
        await trio.sleep(0.5)
        for server in servers.running.values():
            for asked in server.cluster.asked:
                for report in asked.reports:
                    maps.report(report)


def records(servers: JoinedServers, number: int) -> int:
    return sum(level.entries for level in servers[number].engine.statistics().levels)


async def test_deleted_keys_of_a_snapshot(servers: JoinedServers, autojump_clock: Clock) -> None:
    maps = await fill(servers)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    assert records(servers, 4) == len(MANY)
    for part in range(4):
        await servers.ask(1, *[f"DEL {key}" for key in MANY[part::4]])
        await save(servers)
    assert records(servers, 4) == 0


async def test_flushall_after_a_split_with_an_empty_half(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await fill(servers)
    maps.split(1)
    await follow(servers, maps)
    assert records(servers, 2) == len(MANY)
    await servers.ask(1, "FLUSHALL")
    await save(servers)
    assert records(servers, 2) == 0


@pytest.mark.parametrize("restarts", [False, True])
async def test_slots_that_were_split_off_and_moved_while_a_node_was_away(
    restarts: bool, autojump_clock: Clock
) -> None:
    async with joined(4, replication_backlog_mb=0) as servers:
        await servers.ask(1, f"SET {key_in(range(6000, 7000))} stays")
        maps = await fill(servers)
        servers.kill(3)
        maps.split(1)
        maps.move(max(maps.newest.partitions), map(node_id, (1, 2, 4)))
        await follow(servers, maps)
        await trio.sleep(3)
        await servers.ask(1, f"DEL {MANY[0]}")
        await save(servers)
        await servers.start(3)
        await follow(servers, maps)
        assert servers[3].serving.replicas.transfers.installed
        if restarts:
            servers.kill(3)
            await servers.start(3)
        await trio.sleep(2 * RECLAIM_AFTER_S)
        assert records(servers, 3) == 1
