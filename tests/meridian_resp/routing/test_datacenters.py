"""Clients of servers in two datacenters."""

import json
from collections.abc import AsyncIterator

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock as Clock

from cluster.metadata.commands import AcceptLoss, ReportVoters
from cluster.overview import own_datacenters
from cluster.repairs import judge
from cluster.replication.messages import Digest
from tests.harness.effort import effort
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.sim.datacenter_servers import reports_of, run_seed, with_copies
from tests.sim.replication.datacenters import DatacenterMaps

KEY = KEYS[1]


@pytest.fixture
async def servers() -> AsyncIterator[JoinedServers]:
    """Servers 1 to 3 are at home, and 4 to 6 have copies."""
    async with joined(6) as servers:
        assert await servers.ask(1, f"SET {KEY} old") == "OK"
        servers.set_map(with_copies(servers.map))
        await trio.sleep(3)
        yield servers


def cut(servers: JoinedServers) -> None:
    servers.held |= {pair for a in (1, 2, 3) for b in (4, 5, 6) for pair in ((a, b), (b, a))}


async def test_wait_counts_remote_copies_and_no_level_does(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert await servers.ask(4, f"SET {KEY} 1", "WAIT 9 500") == 5
    assert await servers.ask(1, f"SET {KEY} 2", "WAITAOF 1 3 500") == [1, 3]
    assert (await servers.ask(1, f"CONSISTENCY 4 SET {KEY} 3")).startswith("NOQUORUM needed 4")
    cut(servers)
    assert await servers.ask(1, f"CONSISTENCY ALL SET {KEY} 4") == "OK"
    assert await servers.ask(1, f"SET {KEY} 5", "WAIT 3 500") == 2
    assert await servers.ask(4, f"CONSISTENCY ONE GET {KEY}") == "2"
    assert (await servers.ask(4, f"GET {KEY}")).startswith("CLUSTERDOWN The leader")


async def test_wait_counts_remote_copies_while_a_voter_is_down(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(3)
    for wanted, confirmed in [(2, 2), (3, 3), (9, 4)]:
        assert await servers.ask(4, f"SET {KEY} 1", f"WAIT {wanted} 500") == confirmed
    assert await servers.ask(1, f"SET {KEY} 2", "WAITAOF 1 3 500") == [1, 3]
    cut(servers)
    assert await servers.ask(1, f"SET {KEY} 3", "WAIT 3 500") == 1


async def test_wait_counts_remote_copies_while_a_removed_voter_has_no_successor_yet(
    autojump_clock: Clock,
) -> None:
    async with joined(7) as servers:
        current, lost, new = with_copies(servers.map), node_id(3), node_id(7)
        members = {**current.members, new: replace(current.members[new], datacenter="dc1")}
        servers.set_map(replace(current, members=dict(members)))
        await trio.sleep(3)
        servers.kill(3)
        servers.kill(7)
        del members[lost]
        partition = current.partitions[1]
        placements = (("dc1", (node_id(1), node_id(2), new)), partition.placements[1])
        partitions = {**current.partitions, 1: replace(partition, placements=placements)}
        changed = replace(current, members=members, removed=(lost,), partitions=partitions)
        servers.set_map(replace(changed, epoch=current.epoch + 1))
        await trio.sleep(5)
        assert await servers.ask(1, f"SET {KEY} 1", "WAIT 3 2000") == 3


async def test_a_read_of_several_slots_at_one_avoids_a_copy_that_is_not_in_sync(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(4)
    assert await servers.ask(1, f"SET {KEY} new") == "OK"
    servers.journal_fsync_s = {4: 5}
    servers[1].serving.replicas.core.resign()  # server 4 must save the new term before it follows
    await trio.sleep(1)
    await servers.start(4)
    await trio.sleep(1)
    assert await servers.ask(4, f"CONSISTENCY ONE MGET {KEY} {KEYS[2]}") == ["new", None]


@pytest.mark.parametrize("seconds", [0, 10])
async def test_a_read_of_several_slots_at_one_works_while_the_home_is_cut_off(
    servers: JoinedServers, autojump_clock: Clock, seconds: int
) -> None:
    cut(servers)
    servers.kill(5)
    servers.kill(6)
    await trio.sleep(seconds)
    with trio.fail_after(0.1):
        reads = [f"MGET {KEY} {KEYS[2]}", f"EXISTS {KEY} {KEYS[2]}", f"GET {KEY}"]
        replies = await servers.connect(4).pipeline(*[f"CONSISTENCY ONE {it}" for it in reads])
    assert replies == [["old", None], 1, "old"]


async def test_a_large_read_behind_a_read_of_the_own_copy_does_not_block_the_node(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    key = f"{{{KEY}}}hash"
    await servers.ask(1, f"HSET {key} " + " ".join(f"field{n} v" for n in range(5000)))
    await trio.sleep(1)
    monkeypatch.setattr(servers[4].node, "finish_now", lambda _: pytest.fail("it loads at once"))
    reads = ["CONSISTENCY ONE", f"EXISTS {key} {KEYS[2]}", f"HVALS {key}"]
    assert await servers.connect(4).pipeline(*reads) == ["OK", 1, ["v"] * 5000]


async def test_a_costly_json_path_in_several_slots_does_not_block_the_node(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    key, members = f"{{{KEY}}}document", ",".join(f'"m{n}":[{n}]' for n in range(20_000))
    assert await servers.ask(1, f"JSON.SET {key} $ {{{members}}}") == "OK"
    await trio.sleep(1)
    monkeypatch.setattr(servers[4].node, "finish_now", lambda _: pytest.fail("it is not sliced"))
    reply = await servers.ask(4, f"CONSISTENCY ONE JSON.MGET {key} {KEYS[2]} $..[?(@==7)]")
    assert reply == ["[7]", None]


async def test_a_leader_shows_its_remote_copies(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    state = servers[1].serving.replicas.core.state
    assert [(it.name, it.in_sync, it.lag_ms) for it in own_datacenters(state)] == [("dc2", 3, 0)]
    assert len(json.loads(await servers.ask(4, "MERIDIAN REPAIR 1"))["equal"]) == 6
    cut(servers)
    await trio.sleep(2)
    assert [(it.in_sync, it.partitions_behind) for it in own_datacenters(state)] == [(0, 1)]


def test_remote_copies_cannot_outvote_the_voters_in_a_comparison() -> None:
    digests = {name: Digest(0, {1: b"x" if name in "AB" else b"y"}) for name in "EFGAB"}
    comparison = judge("ABC", digests, "EFG")
    assert (comparison.equal, comparison.wrong) == (tuple("AB"), tuple("EFG"))


async def finish_failover(servers: JoinedServers, maps: DatacenterMaps) -> None:
    for _ in range(30):
        servers.set_map(maps.newest)
        await trio.sleep(0.2)
        maps.do_duties(reports_of(servers))
        for server in servers.running.values():
            for asked in server.cluster.asked:
                assert not isinstance(asked, ReportVoters) or maps.apply(asked)


async def test_wait_does_not_confirm_a_write_from_before_a_failover(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(5)
    assert await client.ask(f"SET {KEY} new") == "OK"
    for number in (1, 2, 3):
        servers.kill(number)
    maps = DatacenterMaps(servers.map)
    assert maps.apply(AcceptLoss(tuple(map(node_id, (1, 2, 3))), maps.newest.epoch))
    await finish_failover(servers, maps)
    assert await client.ask("WAIT 2 500") == 0
    assert await client.ask(f"SET {KEY} newer", "WAIT 2 500") == 2


async def test_wait_does_not_confirm_a_write_that_the_old_home_takes_during_a_failover(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """The old home lacks the new map, and its connections are dropped only at the next check."""
    client, maps = servers.connect(5), DatacenterMaps(servers.map)
    assert maps.apply(AcceptLoss(tuple(map(node_id, (1, 2, 3))), maps.newest.epoch))
    for number in (4, 5, 6):
        servers[number].cluster.set_map(maps.newest)
    assert await client.ask(f"SET {KEY} lost") == "OK"
    for number in (1, 2, 3):
        servers.kill(number)
    await finish_failover(servers, maps)
    assert await client.pipeline(f"GET {KEY}", "WAIT 2 500") == ["old", 0]
    assert await client.ask(f"SET {KEY} new", "WAIT 2 500") == 2


@pytest.mark.slow
@pytest.mark.extended
@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", range(1, effort(2, 30)))
def test_histories_with_a_failover(seed: int) -> None:
    assert run_seed(seed)["confirmed"]
