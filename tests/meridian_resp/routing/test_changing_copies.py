"""What a server serves while a split or a snapshot changes its copy."""

from typing import Any

import pytest
import trio
from trio.abc import Clock

from cluster.slots import slot_of
from storage.snapshots import Snapshots
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.meridian_resp.routing.test_disk_space import MANY, TAG, fill, follow, save
from tests.sim.replication.maps import Maps
from tests.sim.server_simulation import slow_down_slices

A = KEYS[1]


async def test_a_single_voter_keeps_the_exact_count_after_a_split(autojump_clock: Clock) -> None:
    """It commits the new count in the tick that appends it, so it never stops serving."""
    async with joined(1, replicas=1) as servers:
        maps = await fill(servers)
        maps.split(1)
        await follow(servers, maps)
        await servers.ask(1, f"SET {key_in(range(2000))} 1")
        servers.kill(1)
        await servers.start(1)
        await servers.settle()
        assert await servers.ask(1, "DBSIZE") == len(MANY) + 1


async def test_a_request_for_a_partition_does_not_run_in_one_that_was_split_off(
    autojump_clock: Clock,
) -> None:
    """Both have the same term. WAIT would count the replicas of the wrong partition."""
    async with joined(2, replicas=1) as servers:
        maps = Maps.starting_with(servers.map)
        maps.split(1)
        servers[1].cluster.set_map(maps.newest)  # server 2 keeps the old map
        await trio.sleep(2)
        core = servers[1].serving.replicas.core
        parent, child = core.groups[1], core.groups[max(maps.newest.partitions)]
        core.state.step_down(parent, parent.term)
        await trio.sleep(2)
        assert parent.is_serving and parent.term == child.term
        client = servers.connect(2)
        client.send(f"SET {TAG} 1")
        await trio.sleep(1)
        assert await client.take() == []
        await follow(servers, maps)
        assert await client.take() == ["OK"]


async def begin_slow_install(
    autojump_clock: Clock,
    servers: JoinedServers,
    monkeypatch: pytest.MonkeyPatch,
    *,
    is_replaced: bool,
) -> trio.Event:
    """Lets server 3 install a snapshot of partition 1, which ends when the event is set."""
    install, has_begun, may_end = Snapshots.install, trio.Event(), trio.Event()

    async def install_slowly(snapshots: Snapshots, chosen: Any, *others: Any) -> None:
        with trio.CancelScope(shield=True):  # as a thread that writes the manifest
            if 1 in chosen and not is_replaced:
                has_begun.set()
                await may_end.wait()
            await install(snapshots, chosen, *others)
            if 1 in chosen:
                has_begun.set()
                await may_end.wait()

    monkeypatch.setattr(Snapshots, "install", install_slowly)
    await servers.ask(1, f"CONSISTENCY ALL SET {A} old")
    await trio.sleep(1)
    servers.kill(3)
    await trio.sleep(3)
    await servers.ask(1, "FLUSHALL", f"SET {A} new")
    await save(servers)
    await servers.start(3)
    with trio.fail_after(30):
        await has_begun.wait()
    return may_end


async def test_a_copy_answers_no_reads_while_it_is_replaced(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined(replication_backlog_mb=0) as servers:
        may_end = await begin_slow_install(autojump_clock, servers, monkeypatch, is_replaced=True)
        servers.kill(1)
        servers.kill(2)
        await trio.sleep(3)
        meanwhile = await servers.ask(3, f"CONSISTENCY ONE GET {A}")
        may_end.set()
        assert str(meanwhile).startswith("NOQUORUM")
        await trio.sleep(1)
        assert await servers.ask(3, f"CONSISTENCY ONE GET {A}") == "new"


async def test_a_node_that_loses_its_map_during_an_installation_uses_the_new_copy(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined(replication_backlog_mb=0) as servers:
        may_end = await begin_slow_install(autojump_clock, servers, monkeypatch, is_replaced=False)
        servers[3].cluster.set_map(None)
        servers[3].cluster.set_map(servers.map)
        await trio.sleep(1)
        servers.isolate(3)
        may_end.set()
        await trio.sleep(3)
        assert await servers.ask(3, f"CONSISTENCY ONE GET {A}") == "new"
        servers.heal()
        await servers.settle()


@pytest.mark.parametrize("question", ["COUNTKEYSINSLOT {}", "GETKEYSINSLOT {} 1000"])
async def test_the_keys_of_a_slot_are_not_cut_short_by_a_split(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, question: str
) -> None:
    await servers.ask(1, *[f"SET {{{A}}}{number} 1" for number in range(200)])
    monkeypatch.setattr("meridian_resp.keyspace.scanning.SLICE_RECORDS", 1)
    slow_down_slices(monkeypatch)
    servers.latency = lambda: 0.02
    client, maps = servers.connect(1), Maps.starting_with(servers.map)
    client.send("CLUSTER " + question.format(slot_of(A.encode())))
    await trio.sleep(0.1)
    maps.split(1)
    await follow(servers, maps)
    (reply,) = await client.replies(1)
    assert str(reply).startswith("TRYAGAIN"), reply


async def test_a_follower_that_reads_a_split_and_the_first_probe_together_is_probed_again(
    autojump_clock: Clock,
) -> None:
    """It has no copy of the new group when it reads the probe, but has one after the tick."""
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        maps.split(1)
        servers.held.add((1, 3))
        servers.set_map(maps.newest)
        await trio.sleep(0.1)
        client = servers.connect(1)
        client.send(f"CONSISTENCY ALL INCR {key_in(range(3000, 5461))}")
        servers.heal()
        with trio.fail_after(0.2):
            assert await client.read() == 1
