"""A reply confirms or shows only what enough replicas have, on the less common paths too."""

import errno

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.values import ERA
from meridian_resp.config.choices import AppendFsync
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import CLUSTER, node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

A, B, _ = KEYS.values()


@pytest.mark.parametrize("node", [1, 4], ids=["at the leader", "forwarded"])
async def test_the_error_of_a_long_command_waits_for_a_majority(
    servers: JoinedServers, autojump_clock: Clock, node: int
) -> None:
    """The error would tell of a member that the next leader does not have."""
    assert await servers.ask(1, "CONFIG SET proto-max-bulk-len 1mb") == "OK"
    servers.held |= {(1, 2), (1, 3)}
    assert await servers.ask(1, f"CONSISTENCY ONE SADD {A} {'x' * 100}") == 1
    reply = await servers.ask(node, f"SRANDMEMBER {A} -20000")
    assert reply == [] or reply.startswith("NOQUORUM")


async def test_waitaof_does_not_confirm_a_write_that_a_power_failure_has_lost(
    autojump_clock: Clock,
) -> None:
    async with joined(4, appendfsync=AppendFsync.NO) as servers:
        client = servers.connect(4)
        assert await client.ask(f"SET {A} 1") == "OK"
        for number in (1, 2, 3):
            servers.kill(number, loses_power=True)
        client.send("WAITAOF 1 2 0")
        for number in (1, 2, 3):
            await servers.start(number)
        await servers.settle()
        assert await servers.ask(4, f"GET {A}") is None
        assert await client.replies(1) == [[0, 0]]
        assert await client.ask(f"SET {A} 2", "WAITAOF 1 2 0") == [1, 2]


@pytest.mark.parametrize(
    "commands",
    [[f"SET {A} 1", "WAITAOF 1 1 0"], [f"CONSISTENCY LINEARIZABLE SET {A} 1"]],
    ids=["WAITAOF", "LINEARIZABLE"],
)
async def test_the_next_leader_confirms_what_a_majority_has_fsynced(
    servers: JoinedServers, autojump_clock: Clock, commands: list[str]
) -> None:
    client = servers.connect(4)
    await client.ask(*commands)
    servers.kill(1)
    assert await client.ask("WAITAOF 1 1 0") == [1, 1]


async def test_a_wait_without_a_majority_does_not_hide_the_loss_of_a_write(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held |= {(1, 2), (1, 3)}
    assert await client.pipeline(f"CONSISTENCY ONE SET {A} lost", "WAIT 1 100") == ["OK", 0]
    servers.kill(1)
    assert await client.pipeline(f"GET {A}", "WAIT 1 100") == [None, 0]


@pytest.mark.parametrize("leader", [1, 2])
async def test_wait_needs_the_replicas_of_every_partition(
    servers: JoinedServers, autojump_clock: Clock, leader: int
) -> None:
    servers.held.add((leader, 3))
    assert await servers.ask(4, f"MSET {A} 1 {B} 1", "WAIT 2 1500") == 1


async def test_wait_does_not_confirm_a_lost_write_to_an_undeclared_key(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Server 1 loses the partition of the undeclared key, and keeps that of the transaction."""
    maps = Maps.starting_with(servers.map)
    maps.move(1, map(node_id, (1, 2, 4)))
    maps.move(2, map(node_id, (1, 2, 3)))
    await follow(servers, maps)
    await servers.settle()
    client, script = servers.connect(4), f"EVAL return(redis.call('incr','{B}')) 0"
    servers.held |= {(1, 2), (1, 3)}
    assert await client.ask("CONSISTENCY ONE", "MULTI", f"INCR {A}", script, "EXEC") == [1, 1]
    await trio.sleep(3)
    assert await servers.ask(2, f"GET {B}") is None
    assert await client.ask("WAIT 1 500") == 0


async def test_a_failover_during_one_wait_is_reported_by_the_next(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held.add((1, 3))
    client.send(f"SET {A} 1", "WAIT 2 300")
    await trio.sleep(0.1)
    old = servers.map.partitions[1]
    partitions = {**servers.map.partitions, 1: replace(old, configuration=old.configuration + ERA)}
    servers[4].cluster.set_map(replace(servers.map, partitions=partitions))
    await client.replies(2)
    assert await client.ask("WAIT 1 100") == 0


@pytest.mark.parametrize("level", ["QUORUM", "2"])
async def test_two_of_five_copies_are_not_enough(autojump_clock: Clock, level: str) -> None:
    async with joined(5, replicas=5) as servers:
        servers.held |= {(1, 3), (1, 4), (1, 5)}
        assert (await servers.ask(1, f"CONSISTENCY {level} SET {A} 1")).startswith("NOQUORUM")


async def test_a_split_write_with_one_refused_part_does_not_claim_to_have_done_nothing(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = Maps.starting_with(servers.map)
    maps.move(2, [node_id(2)])
    await follow(servers, maps)
    await servers.settle()
    reply = await servers.ask(4, f"CONSISTENCY 3 MSET {A} 1 {B} 1")
    assert reply.startswith("UNKNOWN") and "nothing was done" not in reply


@pytest.mark.parametrize(
    "script",
    [
        "return #redis.call('keys', '*')",
        f"redis.call('get', '{A}') return redis.call('get', '{B}')",
    ],
    ids=["all keys", "two partitions"],
)
async def test_a_script_waits_for_each_partition_that_it_has_read(
    servers: JoinedServers, autojump_clock: Clock, script: str
) -> None:
    """Server 1 leads all partitions, and has a majority only for the first."""
    maps = Maps.starting_with(servers.map)
    for number, voters in enumerate([(1, 2, 4), (1, 2, 3), (1, 2, 3)], 1):
        maps.move(number, map(node_id, voters))
    await follow(servers, maps)
    await servers.settle()
    assert await servers.ask(1, request("EVAL", script, 0)) in (0, None)
    servers.held |= {(1, 2), (1, 3)}
    assert (await servers.ask(1, request("EVAL", script, 0))).startswith("NOQUORUM")


async def test_both_parts_are_served_after_the_split_of_an_only_copy(
    autojump_clock: Clock,
) -> None:
    """KEYS needs the old partition to be opened again, with its remaining slots."""
    async with joined(3, replicas=1) as servers:
        maps, key = Maps.starting_with(servers.map), key_in(range(5000, 5461))
        maps.split(1)
        await follow(servers, maps)
        assert await servers.ask(1, f"SET {key} 1") == "OK"
        assert not servers[1].serving.replicas.core.groups[1].log.counts.keys
        assert await servers.ask(2, f"GET {key}") == "1"
        assert await servers.ask(2, "KEYS *") == [key]


async def test_waitaof_does_not_confirm_a_lost_write_to_an_undeclared_key(
    autojump_clock: Clock,
) -> None:
    """Server 1 leads both partitions. Only servers 4 and 5 fsync, and they have only the first."""
    async with joined(5, appendfsync=AppendFsync.NO) as servers:
        maps = Maps.starting_with(servers.map)
        maps.move(1, map(node_id, (1, 4, 5)))
        maps.move(2, map(node_id, (1, 2, 3)))
        await follow(servers, maps)
        await servers.settle()
        servers[1].files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "sync")
        client, script = servers.connect(4), f"EVAL return(redis.call('incr','{B}')) 0"
        commands = ["MULTI", f"INCR {A}", f"CONSISTENCY QUORUM {script}", "EXEC"]
        assert await client.ask("CONSISTENCY LINEARIZABLE", *commands) == [1, 1]
        for number in (1, 2, 3):
            servers.kill(number, loses_power=True)
        for number in (1, 2, 3):
            await servers.start(number)
        await servers.settle()
        assert await client.pipeline(f"GET {B}", "WAITAOF 1 2 500") == [None, [0, 0]]


async def test_one_copy_is_no_majority_of_a_partition_that_has_not_reported_its_voters(
    autojump_clock: Clock,
) -> None:
    async with joined(4) as servers:
        maps, key = Maps.starting_with(servers.map), key_in(range(5000, 5461))
        maps.split(1)
        servers.set_map(maps.newest)
        await trio.sleep(2)
        client = servers.connect(4)
        servers.held |= {(1, 2), (1, 3)}
        assert await client.ask(f"CONSISTENCY ONE SET {key} lost", "WAITAOF 1 0 100") == [1, 0]
        servers.kill(1)
        await follow(servers, maps)
        assert await client.pipeline(f"GET {key}", "WAITAOF 1 1 500") == [None, [0, 0]]


async def test_wait_follows_a_write_into_a_partition_that_was_split_off(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Server 3 never gets the write. The old partition replaces that server, the new one not."""
    maps, client = Maps.starting_with(servers.map), servers.connect(4)
    servers.kill(3)
    assert await client.ask(f"SET {key_in(range(5000, 5461))} 1") == "OK"
    maps.split(1)
    await follow(servers, maps)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    assert await client.ask("WAIT 2 500") == 1


async def test_wait_follows_a_write_between_the_map_of_a_split_and_its_log_entry(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps, client = Maps.starting_with(servers.map), servers.connect(1)
    servers.kill(3)
    assert await client.ask("PING") == "PONG"
    maps.split(1)
    servers.set_map(maps.newest)
    assert await client.ask(f"SET {key_in(range(5000, 5461))} 1") == "OK"
    await follow(servers, maps)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    assert await client.ask("WAIT 2 500") == 1


@pytest.mark.parametrize(("command", "reply"), [("WAIT 2 9000", 1), ("WAITAOF 1 2 9000", [1, 1])])
async def test_wait_does_not_count_a_voter_that_is_removed_meanwhile(
    servers: JoinedServers, autojump_clock: Clock, command: str, reply: object
) -> None:
    maps, client = Maps.starting_with(servers.map), servers.connect(4)
    servers.kill(3)
    client.send(f"SET {A} 1", command)
    await trio.sleep(0.1)
    maps.move(1, map(node_id, (1, 2)))
    await follow(servers, maps)
    assert await client.replies(2) == ["OK", reply]


@pytest.mark.parametrize(
    ("cluster", "count"), [(CLUSTER, 2), (CLUSTER[:-1] + "2", 0)], ids=["same", "another"]
)
async def test_wait_confirms_a_write_only_in_its_cluster(
    servers: JoinedServers, autojump_clock: Clock, cluster: str, count: int
) -> None:
    """Server 4 loses its map, as after CLUSTER RESET, and keeps its clients."""
    client, old = servers.connect(4), servers.map
    assert await client.ask(f"SET {A} 1") == "OK"
    servers[4].cluster.set_map(None)
    for number in () if cluster == CLUSTER else (1, 2, 3):
        servers.kill(number)
        servers.restore(number, (CrashableFileSystem(), {}, 0))
        await servers.start(number, is_confirmed=False)
    servers.set_map(replace(old, cluster=cluster))
    await servers.settle()
    assert await client.pipeline(f"GET {A}", "WAIT 2 500") == ["1" if count else None, count]
    assert await client.ask(f"SET {A} 2", "WAIT 2 500") == 2
