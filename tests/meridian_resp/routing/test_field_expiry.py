"""Fields that expire, at replicas and across changes of the leader."""

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import TAG, follow
from tests.meridian_resp.types.hashes.test_expiry import TABLE_PAYLOAD, filling
from tests.sim.replication.maps import Maps

A, _, _ = KEYS.values()


def expired_fields(servers: JoinedServers) -> int:
    return sum([one.node.keyspace.counters.expired_fields for one in servers.running.values()])


@pytest.mark.parametrize("count", [3, 400])
async def test_a_new_leader_removes_fields_without_access(
    servers: JoinedServers, autojump_clock: Clock, count: int
) -> None:
    await servers.ask(4, filling(A, count, "EX", "30"), f"HSETEX {A} EX 60 FIELDS 1 last v")
    expiries = await servers.ask(4, f"HPEXPIRETIME {A} FIELDS 2 n0 last")
    servers.kill(1)
    await trio.sleep(40)
    assert expired_fields(servers) == count
    assert await servers.ask(4, f"HPEXPIRETIME {A} FIELDS 2 n0 last") == [-2, expiries[1]]
    await servers.start(1)
    await servers.settle()
    assert await servers.ask(4, f"HKEYS {A}") == ["last"]
    await trio.sleep(30)
    assert await servers.ask(4, "DBSIZE") == 0


@pytest.mark.parametrize("count", [3, 400])
async def test_a_replica_hides_fields_that_the_leader_has_not_removed(
    servers: JoinedServers, autojump_clock: Clock, count: int
) -> None:
    servers[1].node.set_active_expiry(False)
    await servers.ask(4, filling(A, count, "EX", "1"), f"HSETEX {A} EX 3 FIELDS 1 last v")
    await trio.sleep(1.5)
    if count > 100:  # a replica loads a large hash only if there is no leader
        servers.kill(1)
        servers.kill(3)
    assert await servers.ask(2, f"CONSISTENCY ONE HGETALL {A}") == ["last", "v"]
    await trio.sleep(2)
    assert await servers.ask(2, f"CONSISTENCY ONE EXISTS {A}") == 0
    assert expired_fields(servers) == 0


async def test_expiries_move_with_their_partition(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, filling(TAG, 400, "EX", "100"), f"HSETEX {TAG} EX 900 FIELDS 1 last v")
    expiries = await servers.ask(1, f"HPEXPIRETIME {TAG} FIELDS 2 n0 last")
    maps = Maps.starting_with(servers.map)
    maps.split(1)
    maps.move(max(maps.newest.partitions), map(node_id, (4, 2, 3)))
    await follow(servers, maps)
    await servers.settle()
    assert await servers.ask(1, f"HPEXPIRETIME {TAG} FIELDS 2 n0 last") == expiries
    await trio.sleep(110)
    assert servers[4].node.keyspace.counters.expired_fields == 400
    assert await servers.ask(1, f"HKEYS {TAG}") == ["last"]


async def test_watch_notices_an_expired_field(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers[1].node.set_active_expiry(False)
    client = servers.connect(4)
    await client.ask(f"HSET {A} f v g w", f"HEXPIRE {A} 1 FIELDS 1 f", f"WATCH {A}")
    await trio.sleep(2)
    assert await client.ask("MULTI", f"HSET {A} g x", "EXEC") is None
    assert await client.ask(f"WATCH {A}", "MULTI", f"HSET {A} g x", "EXEC") == [0]


async def test_watch_notices_a_further_expired_field_of_a_hash_on_disk(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers[1].node.set_active_expiry(False)
    client = servers.connect(4)
    await client.ask(filling(A, 100, "EX", "1"), f"HSETEX {A} EX 3 FIELDS 1 f v", f"HSET {A} g w")
    await trio.sleep(2)
    for database in servers[1].node.keyspace.state.all_databases:
        database.drop_cache()
    await client.ask(f"WATCH {A}")
    await trio.sleep(2)
    assert await client.ask("MULTI", f"SET {{{A}}}other 1", "EXEC") is None


async def test_no_field_gets_an_expiry_before_all_nodes_can_read_it(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=3))
    assert await servers.ask(4, f"HSETEX {A} FIELDS 1 f v") == 1
    for command in (
        f"HEXPIRE {A} 9 FIELDS 1 f",
        f"HGETEX {A} EX 9 FIELDS 1 f",
        f"HSETEX {A} EX 9 FIELDS 1 f v",
        request("RESTORE", A, "0", TABLE_PAYLOAD, "REPLACE"),
    ):
        assert "when all nodes of the cluster are upgraded" in await servers.ask(4, command)
    assert await servers.ask(4, f"HTTL {A} FIELDS 1 f") == [-1]


async def test_a_new_leader_finds_early_expiries_while_it_sweeps_for_dropped_late_ones(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"SET {A} v EX 20")
    for number in 2, 3:
        node = servers[number].node
        node.set_active_expiry(False)
        node.keyspace.expiry_index._items_max = 1
        await servers.ask(number, *[f"SET {{{KEYS[number]}}}{n} v EX 900" for n in range(2)])
        node.keyspace.expiry_index._items_max = 100  # there is room for the dropped key now
    servers.kill(1)
    await trio.sleep(10)
    for number in 2, 3:
        servers[number].node.set_active_expiry(True)
    await trio.sleep(15)
    assert sum([await servers.ask(number, "DBSIZE") for number in (2, 3)]) == 4
