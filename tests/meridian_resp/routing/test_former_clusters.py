"""A node that forms a new cluster takes over the keys of its former one."""

import errno

import pytest
import trio
import trio.testing
from msgspec.structs import replace
from trio.abc import Clock

from cluster.identity import ClusterId
from cluster.replication import reconfiguration
from meridian_resp.routing.slot_data import SlotData
from storage.group_state import encode_split
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import map_of, node_id
from tests.harness.joined_servers import JoinedServers, key_in
from tests.sim.replication.maps import Maps

KEPT, LATER = key_in(range(100)), key_in(range(100), "later")
SPLIT_OFF = key_in(range(5000, 5461))


def form(servers: JoinedServers) -> None:
    """Gives server 3 a new cluster with a partition for each copy, as the bootstrap does."""
    server, alone = servers[3], map_of({3: "0-16383"})
    [whole] = alone.partitions.values()
    copies = SlotData(server.node.keyspace, server.engine, lambda: None, float).copies()
    partitions = {n: replace(whole, number=n, slots=s) for n, s in enumerate(copies)}
    servers.set_map(
        replace(alone, cluster=ClusterId("new"), partitions=partitions, next_partition=len(copies))
    )


async def kill_before_commit_is_logged(servers: JoinedServers) -> None:
    """Lets server 3 append the entries that it has missed, and kills all servers."""
    log, last = servers[3].engine.groups.logs[1], servers[1].engine.groups.logs[1].last
    servers[3].files.on_call = FailWhile(errno.EIO, lambda *_: log.last == last)
    servers.heal()
    await trio.testing.wait_all_tasks_blocked()
    for number in list(servers.running):
        servers.kill(number)


@pytest.mark.parametrize("has_child", [True, False], ids=["split", "given-up slots"])
@pytest.mark.parametrize("is_flushed", [False, True])
async def test_writes_after_a_split_that_is_not_applied_are_kept(
    servers: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    has_child: bool,
    is_flushed: bool,
) -> None:
    if not has_child:
        monkeypatch.setattr(reconfiguration, "encode_split", lambda parts: encode_split(parts[:1]))
    await servers.ask(1, f"MSET {KEPT} 1 {SPLIT_OFF} 2")
    servers.held.add((1, 3))
    maps = Maps.starting_with(servers.map)
    maps.split(1)
    if not has_child:
        child = max(maps.newest.partitions)
        maps.move(child, [node_id(4)])
        maps.change(replace(maps.newest.partitions[child], voters=(node_id(4),)))
    servers.set_map(maps.newest)
    await trio.sleep(0.1)
    if is_flushed:  # the two parts then have different keyspace ids
        servers.connect(1).send("FLUSHALL")
        await trio.sleep(0.01)
    assert await servers.ask(1, f"SET {LATER} 3") == "OK"
    await kill_before_commit_is_logged(servers)

    await servers.start(3, is_confirmed=False)
    log = servers[3].engine.groups.logs[1]
    assert log.applied < log.split_index < log.last
    servers[3].files.on_call = FailWhile(errno.EIO, lambda _, name: name.endswith(".wal"))
    form(servers)
    await trio.sleep(0.1)
    servers[3].files.on_call = FailWhile(errno.EIO, lambda *_: False)
    for _ in range(2):
        await trio.sleep(5)
        values = await servers.ask(3, f"MGET {KEPT} {SPLIT_OFF} {LATER}")
        assert values == [None if is_flushed else "1", "2", "3"]
        assert await servers.ask(3, "DBSIZE") == 3 - is_flushed
        servers.kill(3)
        await servers.start(3)


async def test_a_copy_is_not_empty_if_a_waiting_split_gives_its_only_key_to_another_part(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.held.add((1, 3))
    await servers.ask(1, f"SET {SPLIT_OFF} 2")
    maps = Maps.starting_with(servers.map)
    maps.split(1)
    servers.set_map(maps.newest)
    await trio.sleep(0.1)
    await servers.ask(1, f"SET {LATER} 3")
    assert await servers.ask(1, f"DEL {LATER}") == 1
    await kill_before_commit_is_logged(servers)

    await servers.start(3, is_confirmed=False)
    log = servers[3].engine.groups.logs[1]
    assert log.counts.keys == log.last_counts().keys == 0
    form(servers)
    await trio.sleep(5)
    assert await servers.ask(3, f"MGET {SPLIT_OFF} {LATER}") == ["2", None]
