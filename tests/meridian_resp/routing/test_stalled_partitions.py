"""A partition whose leader cannot commit is reported as unserved."""

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.restores import placeholders
from meridian_resp.server.http_wiring import Readiness, health
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

ALL_CLEAR = "All partitions have a leader"


def lose_majority(maps: Maps, *numbers: int) -> None:
    """Changes partitions as if older copies of most of their voters were accepted."""
    gone = tuple(placeholders(3))
    for old in [maps.newest.partitions[number] for number in numbers]:
        maps.change(replace(old, voters=old.voters + gone, configuration=99), removed=gone)


async def stall(servers: JoinedServers, autojump_clock: Clock) -> Maps:
    """Only server 1 has partition 1, from before a split. Servers 2 and 3 get the other part."""
    maps = Maps.starting_with(servers.map)
    await servers.ask(1, f"CONSISTENCY ALL SET {KEYS[1]} 1")
    await follow(servers, maps)
    backup = servers.back_up(1)
    maps.split(1)
    await follow(servers, maps)
    maps.move(1, [node_id(1)])
    maps.move(max(maps.newest.partitions), map(node_id, (2, 3)))
    await follow(servers, maps)
    servers.kill(1)
    servers.restore(1, backup)
    voters = tuple(map(node_id, (1, 2, 3)))
    maps.move(1, voters)
    maps.change(replace(maps.newest.partitions[1], voters=voters))
    lose_majority(maps, 1)
    servers.set_map(maps.newest)
    await trio.sleep(6)
    await servers.start(1)
    for _ in range(3):
        await follow(servers, maps)
    assert servers[1].serving.replicas.core.groups[1].first
    assert 1 not in servers[1].serving.replicas.served
    return maps


async def test_all_nodes_report_a_leader_that_cannot_commit(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    maps = await stall(servers, autojump_clock)
    assert ALL_CLEAR not in caplog.text
    text = "1 of 4 partitions have a leader that cannot commit, and are not served (1)"
    assert caplog.messages.count(text) == 4
    for number, server in servers.running.items():
        assert health(server.node) == [text]
        assert server.node.statistics().partitions_without_leader == 1
        assert "cluster_slots_fail:0" not in await servers.ask(number, "CLUSTER INFO")
    maps.move(1, [node_id(1)])
    maps.change(replace(maps.newest.partitions[1], voters=(node_id(1), *placeholders(3))))
    for _ in range(2):
        await follow(servers, maps)
    assert caplog.text.count(ALL_CLEAR) == 4


async def test_the_leader_names_the_blocked_voters_once(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    await stall(servers, autojump_clock)
    await trio.sleep(20)
    (text,) = [text for text in caplog.messages if "blocked voters" in text]
    assert [number for number in servers.running if node_id(number) in text] == [2, 3]


async def test_one_stalled_partition_does_not_keep_its_nodes_unready(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    ready = Readiness(servers[2].node)
    assert not ready.reasons()
    await stall(servers, autojump_clock)
    assert not ready.reasons()
    starting = [Readiness(server.node) for server in servers.running.values()]
    assert all(it.reasons() for it in starting)
    await trio.sleep(60)
    assert not any(it.reasons() for it in starting)


async def test_the_voters_of_a_served_partition_do_not_wait_for_the_map(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = Maps.starting_with(servers.map)
    lose_majority(maps, 1)
    servers.set_map(maps.newest)
    await trio.sleep(10)
    assert not any(servers[number].node.replication().troubles for number in (1, 2, 3))


async def test_splits_and_moves_are_not_reported(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    maps = Maps.starting_with(servers.map)
    for number in 1, 2, 3:
        maps.split(number)
        maps.move(number, map(node_id, (4, 2, 1)))
        await follow(servers, maps)
    assert "cannot commit" not in caplog.text
