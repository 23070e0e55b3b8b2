"""Replies while some partitions are electing, splitting or without a quorum, and others work."""

import errno

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, replicated_map
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()


@pytest.mark.parametrize("command", ["FLUSHALL", "KEYS *", "SCAN 0"])
async def test_with_redirects_no_partition_is_missed_during_its_election(
    command: str, autojump_clock: Clock
) -> None:
    async with joined(cluster_redirects=True) as servers:
        for number, key in KEYS.items():
            await servers.ask(number, f"SET {key} 1")
        servers.latency = lambda: 0.01
        servers.kill(3)
        await trio.sleep(0.015)
        reply = await servers.ask(1, command)
        await trio.sleep(1)
        if command == "FLUSHALL":
            assert (reply, await servers.ask(1, "KEYS *")) == ("OK", [])
        else:
            assert reply in ([A, C], ["0", [A, C]])
        assert await servers.ask(2, "KEYS *") == [B]


async def test_with_redirects_a_replica_reads_the_keys_of_its_master(
    autojump_clock: Clock,
) -> None:
    async with joined(4, cluster_redirects=True) as servers:
        current = replicated_map(4)
        members = dict(current.members)
        for number in (3, 4):
            members[node_id(number)] = replace(members[node_id(number)], replicates=node_id(2))
        servers.set_map(replace(current, members=members, epoch=current.epoch + 1))
        await servers.settle()
        for number, key in KEYS.items():
            await servers.ask(number, f"SET {key} 1")
        await trio.sleep(1)
        assert await servers.ask(4, "KEYS *") == []
        assert await servers.ask(4, "READONLY", "SCAN 0") == ["0", [B]]
        assert await servers.ask(4, "READONLY", "FLUSHALL", "KEYS *") == [B]
        assert await servers.ask(3, "READONLY", "KEYS *") == [C], "it leads a partition"
        servers.kill(3)
        await trio.sleep(3)
        partitions = dict(current.partitions)
        voters = tuple(map(node_id, (1, 2, 3)))
        partitions[3] = replace(partitions[3], placements=(("dc1", voters),), voters=voters)
        servers.set_map(
            replace(current, members=members, partitions=partitions, epoch=current.epoch + 2)
        )
        await servers.start(3)
        await trio.sleep(3)
        assert await servers.ask(3, "READONLY", "SCAN 0") == ["0", [B]], "it has all copies"
        (refusal,) = await servers.ask(3, "READONLY", "MULTI", "KEYS *", "EXEC")
        assert refusal.endswith("Send KEYS on its own")
        script = request(b"EVAL_RO", b"return redis.call('KEYS', '*')", b"0")
        assert "Send KEYS on its own" in await servers.ask(3, "READONLY", script)
        assert await servers.ask(3, script) == []


async def test_with_redirects_the_followers_of_a_sole_leader_read_its_keys(
    autojump_clock: Clock,
) -> None:
    """CLUSTER SLOTS lists them as its replicas."""
    async with joined(cluster_redirects=True) as servers:
        for number, key in KEYS.items():
            await servers.ask(number, f"SET {key} 1")
        assert await servers.ask(2, "READONLY", "KEYS *") == [B]
        maps = Maps.starting_with(servers.map)
        for number in maps.newest.partitions:
            maps.move(number, map(node_id, (1, 2, 3)))
        await follow(servers, maps)
        await trio.sleep(5)
        assert await servers.ask(2, "KEYS *") == []
        assert await servers.ask(2, "READONLY", "SCAN 0") == ["0", [A, B, C]]


async def test_with_redirects_flushall_fails_without_a_leader(autojump_clock: Clock) -> None:
    async with joined(cluster_redirects=True) as servers:
        servers.kill(2)
        servers.kill(3)
        await trio.sleep(2)
        assert (await servers.ask(1, "FLUSHALL")).startswith("NOQUORUM")
        assert (await servers.ask(1, "MULTI", "FLUSHALL", "EXEC"))[0].startswith("NOQUORUM")


async def test_flushall_fails_on_a_node_without_copies_that_has_no_map_yet(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(4)
    await servers.start(4, is_confirmed=False)
    assert (await servers.ask(4, "FLUSHALL")).startswith("CLUSTERDOWN")


@pytest.mark.parametrize("contact", ["seeds", "meeting"])
async def test_a_node_that_is_about_to_join_does_not_answer_for_all_keys(
    contact: str, servers: JoinedServers, autojump_clock: Clock
) -> None:
    node = servers[4]
    node.cluster.set_map(None)
    assert await servers.ask(4, "FLUSHALL") == "OK"
    if contact == "seeds":
        node.settings.seeds = ("10.0.0.1",)
    else:
        node.cluster.expects_cluster = True
    for command in ("FLUSHALL", "KEYS *", "SCAN 0"):
        assert (await servers.ask(4, command)).startswith("CLUSTERDOWN")
    assert await servers.ask(4, "CONFIG SET cluster-redirects yes", "KEYS *") == []


async def test_a_removed_node_does_not_end_a_scan_or_confirm_flushall(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    await client.pipeline(*[f"SET {key} v" for key in KEYS.values()])
    cursor, _ = await client.ask("SCAN 0 COUNT 1")
    servers[4].cluster.expects_cluster = True
    servers[4].cluster.set_map(None)
    for command in (f"SCAN {cursor}", "KEYS *", "RANDOMKEY", "FLUSHALL"):
        assert str(await client.ask(command)).startswith("CLUSTERDOWN"), command
    assert await client.ask("CONFIG SET cluster-redirects yes", "KEYS *") == []


async def test_flushall_empties_each_partition_once_while_it_waits_for_a_split(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(4, f"MSET {A} old {B} old")
    maps = Maps.starting_with(servers.map)
    maps.split(1)
    servers[4].cluster.set_map(maps.newest)
    client = servers.connect(4)
    client.send("FLUSHALL")
    assert await client.take() == []
    assert await servers.ask(2, f"SET {B} new NX") == "OK"
    servers.set_map(maps.newest)
    assert await client.replies(1) == ["OK"]
    assert await servers.ask(4, f"MGET {A} {B}") == [None, "new"]


async def test_a_missed_quorum_fails_only_the_replies_that_need_it(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(3)
    await trio.sleep(2)
    assert servers[1].serving.routing.leaders[3] == node_id(1)
    replies = await servers.connect(1).pipeline(
        f"INCR {C}", f"CONSISTENCY ALL INCR {A}", "PING", f"INCR {C}", "MULTI", f"INCR {C}"
    )
    assert replies.pop(1).startswith("NOQUORUM needed 3 of 3 replicas, got 2")
    assert replies == [1, "PONG", 2, "OK", "QUEUED"]


async def test_an_isolated_leader_fails_only_the_replies_about_keys(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.isolate(1)
    replies = await servers.connect(1).pipeline(f"INCR {A}", "PING", f"GET {A}")
    assert [reply.split()[0] for reply in replies] == ["NOQUORUM", "PONG", "NOQUORUM"]


@pytest.mark.parametrize(("calls", "code"), [("append", "MISCONF"), ("append write", "UNKNOWN")])
async def test_a_failed_append_has_an_unknown_outcome_unless_it_is_undone(
    servers: JoinedServers, autojump_clock: Clock, calls: str, code: str
) -> None:
    servers[1].files.on_call = FailWhile(errno.EIO, lambda call, _: call in calls.split())
    assert (await servers.ask(4, f"SET {A} 1")).startswith(code)


async def test_a_failed_append_closes_a_client_whose_multi_got_the_error(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Otherwise the client would take QUEUED for the result of its next writes."""
    servers[1].files.on_call = FailWhile(errno.EIO, lambda call, _: call == "append")
    client = servers.connect(1)
    assert (await client.ask(f"SET {A} 1", "MULTI")).startswith("MISCONF")
    assert client.socket.is_closed


@pytest.mark.parametrize(
    "change",
    ["CONSISTENCY ONE", "READONLY", "HELLO 3", "RESET", "AUTH default word", "CLIENT TRACKING ON"],
)
@pytest.mark.parametrize("is_earlier", [False, True])
async def test_an_undone_tick_closes_a_connection_that_has_just_changed(
    servers: JoinedServers, autojump_clock: Clock, change: str, is_earlier: bool
) -> None:
    """After an error for CONSISTENCY ONE, the client would take its next writes for durable."""
    client = servers.connect(1)
    await client.ask(change if is_earlier else "PING")
    servers[1].node.keyspace.abandon_tick("ERR undone")
    replies = await client.pipeline("PING" if is_earlier else change, f"SET {A} 1")
    assert replies == ["ERR undone"] * 2
    assert client.socket.is_closed is not is_earlier


@pytest.mark.parametrize(
    ("begin", "end"),
    [("MULTI", "DISCARD"), ("CLIENT REPLY OFF", "CLIENT REPLY ON"), (f"WATCH {A}", "UNWATCH")],
)
async def test_an_undone_tick_closes_a_connection_that_has_just_left_a_mode(
    servers: JoinedServers, autojump_clock: Clock, begin: str, end: str
) -> None:
    """The client would expect QUEUED or no reply for its next commands, or rely on its watches."""
    client = servers.connect(1)
    client.send(begin)
    await trio.sleep(1)
    await client.take()
    servers[1].node.keyspace.abandon_tick("ERR undone")
    assert await client.pipeline(end, f"SET {A} 1") == ["ERR undone"] * 2
    assert client.socket.is_closed


async def test_an_undone_tick_does_not_close_a_connection_without_replies(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    await client.ask("PING")
    servers[1].node.keyspace.abandon_tick("ERR undone")
    client.send("CLIENT REPLY OFF", f"SET {A} 1", "MULTI")
    await trio.sleep(1)
    assert not client.socket.is_closed
    assert await servers.ask(1, f"GET {A}") is None


async def test_an_undone_tick_closes_a_new_monitor(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """After the error, the client would take the lines of MONITOR for its next replies."""
    client = servers.connect(1)
    await client.ask("PING")
    servers[1].node.keyspace.abandon_tick("ERR undone")
    assert await client.pipeline(f"SET {A} 1", "MONITOR") == ["ERR undone"] * 2
    assert client.socket.is_closed


@pytest.mark.parametrize("command", ["SELECT 0", "UNWATCH"])
async def test_an_undone_tick_does_not_close_a_connection_that_is_unchanged(
    servers: JoinedServers, autojump_clock: Clock, command: str
) -> None:
    """A cluster has only one database, and this client watches nothing."""
    client = servers.connect(1)
    await client.ask("PING")
    servers[1].node.keyspace.abandon_tick("ERR undone")
    assert await client.pipeline(command, f"SET {A} 1") == ["ERR undone"] * 2
    assert not client.socket.is_closed


@pytest.mark.parametrize("change", ["CONSISTENCY ALL", "SUBSCRIBE news"])
@pytest.mark.parametrize("is_queued", [False, True])
async def test_a_missed_quorum_closes_a_connection_only_if_exec_has_changed_it(
    servers: JoinedServers, autojump_clock: Clock, change: str, is_queued: bool
) -> None:
    """Outside a transaction, the change keeps its reply."""
    client, commands = servers.connect(1), [f"SET {A} 1", change]
    servers.held = {(2, 1), (3, 1)}
    replies = await client.pipeline(*(["MULTI", *commands, "EXEC"] if is_queued else commands))
    assert replies[-1 if is_queued else 0].startswith("NOQUORUM")
    assert sum("NOQUORUM" in str(reply) for reply in replies) == 1
    assert client.socket.is_closed is is_queued


async def test_flushall_that_fails_after_some_partitions_does_not_claim_to_have_done_nothing(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = Maps.starting_with(servers.map)
    maps.split(1)
    servers[4].cluster.set_map(maps.newest)
    client = servers.connect(4)
    client.send("FLUSHALL")
    await trio.sleep(0.05)
    for number in (1, 2, 3):
        servers.kill(number)
    assert (await client.replies(1))[0].startswith("UNKNOWN Some keys may be left")


@pytest.mark.parametrize("number", [1, 4])
async def test_a_write_in_an_undone_tick_is_not_acknowledged(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    client = servers.connect(number)
    await client.ask("PING")
    servers.held.add((4, 1))
    client.send(f"SET {A} 1")
    if number == 4:
        await client.take()
    servers[1].node.keyspace.abandon_tick("ERR undone")
    servers.heal()
    assert await client.replies(1) == ["ERR undone"]
    assert await client.ask(f"GET {A}") is None
