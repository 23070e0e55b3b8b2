"""Most replicas of a key have a full disk."""

import errno
from random import Random

import pytest
import trio
from trio.abc import Clock

from cluster.overview import Overview
from storage.records import encode_string
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.meridian_resp.routing.test_disk_space import fill, follow
from tests.meridian_resp.routing.test_repair import compare, corrupt
from tests.meridian_resp.server.test_disk_reserve import CAPACITY, SIZES
from tests.sim.datacenter_servers import reports_of
from tests.sim.replication.maps import Maps

A = KEYS[1]
VALUE = "x" * 40_000


def overview(servers: JoinedServers) -> Overview:
    assert servers.map is not None
    return Overview(servers.map, servers.map.members, reports_of(servers))


async def write_until_refused(
    servers: JoinedServers, autojump_clock: Clock, level: str = "QUORUM"
) -> str:
    """Servers 2 and 3 get a full disk. Returns the first error."""
    await servers.ask(1, f"SET {A} 1")
    for number in (2, 3):
        files = servers[number].files
        files.capacity = sum(map(files.size, files.names()))
    while True:
        reply = await servers.ask(1, f"CONSISTENCY {level} SET {{{A}}}big {VALUE}")
        if reply != "OK":
            return reply
        await trio.sleep(0.05)


async def test_writes_end_while_the_followers_have_room_to_confirm_reads(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert (await write_until_refused(servers, autojump_clock)).startswith("MISCONF")
    await trio.sleep(5)
    script = f"EVAL return(redis.call('incr',KEYS[1])) 1 {A}"
    for number in (1, 2, 4):
        assert (await servers.ask(number, f"DEL {A}")).startswith("MISCONF")
        assert (await servers.ask(number, script)).startswith("MISCONF")
        assert await servers.ask(number, f"GET {A}") == "1"
    servers[2].files.capacity = None
    await trio.sleep(5)
    assert await servers.ask(4, script) == 2


async def test_expiring_keys_do_not_use_up_the_room_of_the_followers(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    for number in range(800):
        await servers.ask(1, f"SET {{{A}}}{number:0400} 1 EX 30")
    await write_until_refused(servers, autojump_clock)
    await trio.sleep(35)
    assert await servers.ask(1, f"GET {A}") == "1"
    servers[2].files.capacity = None
    await trio.sleep(5)
    assert await servers.ask(1, "DBSIZE") == 2


async def test_eviction_does_not_use_up_the_room_of_the_followers(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    for number in range(800):
        await servers.ask(1, f"SET {{{A}}}{number:0400} 1 EX 3000")
    await write_until_refused(servers, autojump_clock)
    await servers.ask(1, "CONFIG SET maxmemory 10kb maxmemory-policy volatile-ttl")
    await trio.sleep(5)
    assert await servers.ask(1, f"GET {A}") == "1"
    servers[2].files.capacity = None
    await trio.sleep(15)
    assert await servers.ask(1, "DBSIZE") < 100


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru", "volatile-ttl"])
async def test_eviction_goes_on_in_partitions_whose_followers_have_room(
    autojump_clock: Clock, policy: str
) -> None:
    async with joined(5) as servers:
        maps = Maps.starting_with(servers.map)
        maps.move(sorted(maps.newest.partitions)[1], map(node_id, (1, 4, 5)))
        await follow(servers, maps)
        await servers.ask(1, *[f"SET {{{A}}}{number} 1 EX 1000" for number in range(50)])
        await write_until_refused(servers, autojump_clock)
        await servers.ask(1, f"CONFIG SET maxmemory 300kb maxmemory-policy {policy}")
        for number in range(200):
            assert await servers.ask(1, f"SET {{{KEYS[2]}}}{number} {VALUE} EX 2000") == "OK"
        assert len(await servers.ask(1, f"KEYS {{{KEYS[2]}}}*")) < 10
        assert len(await servers.ask(1, f"KEYS {{{A}}}[0-9]*")) == 50
        servers[2].files.capacity = None
        await trio.sleep(15)
        for number in range(20):
            await servers.ask(1, f"SET {{{KEYS[2]}}}new{number} {VALUE} EX 2000")
        assert await servers.ask(1, f"KEYS {{{A}}}[0-9]*") == []


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-ttl"])
async def test_eviction_resumes_in_a_partition_although_another_still_has_no_room(
    autojump_clock: Clock, policy: str
) -> None:
    other = f"{{{KEYS[2]}}}"
    async with joined(5) as servers:
        maps = Maps.starting_with(servers.map)
        maps.move(sorted(maps.newest.partitions)[1], map(node_id, (1, 4, 5)))
        await follow(servers, maps)
        await servers.ask(1, *[f"SET {{{A}}}{number} 1 EX 1000" for number in range(50)])
        for number in range(20):
            await servers.ask(1, f"SET {other}{number} {VALUE} EX 2000")
        await write_until_refused(servers, autojump_clock)
        for files in servers[4].files, servers[5].files:
            files.capacity = sum(map(files.size, files.names()))
        reply = "OK"
        while reply == "OK":
            reply = await servers.ask(1, f"SET {other}big {VALUE}")
            await trio.sleep(0.05)
        await servers.ask(1, f"CONFIG SET maxmemory 300kb maxmemory-policy {policy}")
        await trio.sleep(5)
        servers[4].files.capacity = None
        await trio.sleep(15)
        assert await servers.ask(1, f"SET {other}new 1") == "OK"
        assert len(await servers.ask(1, f"KEYS {other}*")) < 10
        assert len(await servers.ask(1, f"KEYS {{{A}}}[0-9]*")) == 50


async def test_keys_that_cannot_be_evicted_do_not_displace_others_from_the_expiry_index(
    autojump_clock: Clock,
) -> None:
    async with joined(5) as servers:
        maps = Maps.starting_with(servers.map)
        maps.move(sorted(maps.newest.partitions)[1], map(node_id, (1, 4, 5)))
        await follow(servers, maps)
        servers[1].node.keyspace.expiry_index._items_max = 100
        await servers.ask(1, *[f"SET {{{A}}}{number} 1 EX 1000" for number in range(300)])
        await write_until_refused(servers, autojump_clock)
        await servers.ask(1, "CONFIG SET maxmemory 400kb maxmemory-policy volatile-ttl")
        for number in range(30):
            reply = await servers.ask(1, f"SET {{{KEYS[2]}}}{number} {VALUE} EX 2000")
            await trio.sleep(0.1)
        assert reply == "OK"
        servers[2].files.capacity = None
        await trio.sleep(15)
        await servers.ask(1, "CONFIG SET maxmemory 10kb")
        await trio.sleep(5)
        assert await servers.ask(1, f"KEYS {{{A}}}[0-9]*") == []


async def test_a_partition_that_a_sweep_has_skipped_is_swept_when_it_has_room(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers[1].node.keyspace.expiry_index._items_max = 10
    await servers.ask(1, *[f"SET {{{A}}}{number} 1 EX 30" for number in range(30)])
    await write_until_refused(servers, autojump_clock)
    await trio.sleep(1)
    servers[1].node.keyspace.expiry_index._items_max = 100  # room in the index starts a sweep
    await trio.sleep(35)
    servers[2].files.capacity = None
    await trio.sleep(5)
    assert await servers.ask(1, "DBSIZE") == 2


@pytest.mark.parametrize("is_restarted", [False, True])
async def test_a_leader_whose_followers_cannot_append_answers_at_one(
    servers: JoinedServers,
    autojump_clock: Clock,
    is_restarted: bool,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for number in (2, 3):  # as if the writes had been faster than their notice
        monkeypatch.setattr(servers[number].serving.replicas, "decline_if_refusing", lambda: None)
    assert (await write_until_refused(servers, autojump_clock, "ONE")).startswith("NOQUORUM")
    if is_restarted:
        servers.kill(1)
        await servers.start(1)
        await trio.sleep(5)
    for number in (1, 2, 4):
        assert await servers.ask(number, f"CONSISTENCY ONE GET {A}") == "1"


async def test_reads_work_after_a_restart_on_full_disks(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await write_until_refused(servers, autojump_clock)
    for number in (1, 2, 3):
        servers.kill(number)
        await servers.start(number)
    await trio.sleep(5)
    assert await servers.ask(4, f"GET {A}") == "1"


async def test_save_fails_on_a_node_that_has_started_without_room_for_its_log(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"SET {A} 1")
    disk = servers.back_up(2)
    servers.kill(2)
    full = FailWhile(errno.ENOSPC, lambda called, name: called == "preallocate" and ".wal" in name)
    disk[0].on_call = full
    servers.restore(2, disk)
    await servers.start(2)
    client = servers.connect(2)
    client.send("SAVE")
    await trio.sleep(15)
    (refusal,) = await client.take()
    assert "No space left" in refusal
    full.active = False
    await trio.sleep(15)
    assert await servers.ask(2, "SAVE") == "OK"


async def test_stopping_nodes_do_not_count_as_full(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(2)
    await trio.sleep(5)
    await servers[3].serving.prepare_stop()
    await trio.sleep(2)
    assert await servers.ask(1, f"SET {A} 1") == "OK"


async def test_writes_may_be_repeated_while_the_follower_with_room_restarts(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await write_until_refused(servers, autojump_clock)
    servers[2].files.capacity = None
    await trio.sleep(5)
    await servers.stop(2)
    await trio.sleep(3)
    reply = await servers.ask(1, f"SET {A} 2")
    assert reply.startswith("NOQUORUM") and reply.endswith("nothing was done")
    await servers.start(2)
    await trio.sleep(5)
    assert await servers.ask(1, f"INCR {A}") == 2


async def test_a_script_at_one_waits_for_a_new_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"SET {A} 1")
    servers.latency = lambda: 0.02
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.stop, 1)
        script = f"CONSISTENCY ONE EVAL_RO return(redis.call('get',KEYS[1])) 1 {A}"
        for _ in range(20):
            assert await servers.ask(4, script) == "1"


@pytest.mark.parametrize(
    ("small", "flushes"), [((1, 2, 3), False), ((2, 3), False), ((1, 2, 3), True)]
)
async def test_deleted_keys_make_room_on_disks_that_the_cluster_has_filled(
    autojump_clock: Clock, small: tuple[int, ...], flushes: bool
) -> None:
    async with joined(storage=SIZES, disk_reserve_mb=1) as servers:
        for number in small:
            servers[number].files.capacity = CAPACITY * 3 // 5
        client, count = servers.connect(1), 0
        while (reply := await client.ask(f"SET {{{A}}}{count} {VALUE[:20_000]}")) == "OK":
            count += 1
            await trio.sleep(0.05)
        assert reply.startswith("MISCONF Commands that may add data are refused")
        assert count > 60  # the backlog has given way
        await trio.sleep(2)
        if flushes:
            assert await client.ask("FLUSHALL") == "OK"
        for key in range(0 if flushes else count // 2):
            assert await client.ask(f"DEL {{{A}}}{key}") == 1
        await trio.sleep(5)
        assert await client.ask(f"APPEND {{{A}}}{count - 1} x") == (1 if flushes else 20_001)
        await servers.settle()


async def test_a_leader_refuses_a_write_that_it_could_not_flush(autojump_clock: Clock) -> None:
    async with joined(storage=SIZES, disk_reserve_mb=1) as servers:
        for number in (1, 2, 3):
            servers[number].files.capacity = CAPACITY * 3 // 5
        assert await servers.ask(1, f"SET {A} 1") == "OK"
        reply = await servers.ask(2, f"SET {A} {'x' * 1_000_000}")
        assert reply.startswith("MISCONF The commands that ran at this moment were undone")
        assert await servers.ask(2, f"INCR {A}") == 2
        assert await servers.ask(2, f"SET {A} {'x' * 400_000}") == "OK"
        await servers.settle()


async def test_a_node_whose_disk_is_almost_full_hands_over(autojump_clock: Clock) -> None:
    async with joined(storage=SIZES, disk_reserve_mb=1) as servers:
        await servers.ask(1, *[f"SET {{{A}}}{key} {VALUE}" for key in range(4)])
        files = servers[1].files
        files.capacity = sum(map(files.size, files.names())) + 200_000
        await trio.sleep(5)
        assert servers[1].engine.space.shortage is not None
        assert await servers.ask(1, f"SET {A} 1") == "OK"
        seen = overview(servers)
        assert seen.partitions[0].leader != seen.partitions[0].wanted[0]
        assert not seen.moves().items
        (trouble,) = seen.disk_troubles()
        assert "the disk is almost full" in trouble


@pytest.mark.parametrize("lacks_room_for", ["snapshot", "flush", "segment", "manifest"])
async def test_a_partition_moves_although_its_leader_cannot_make_a_snapshot(
    servers: JoinedServers, autojump_clock: Clock, lacks_room_for: str
) -> None:
    """The leader has too little data for a reserve, and its log still takes writes."""
    maps, files = Maps.starting_with(servers.map), servers[1].files
    failing = {"segment": ("preallocate", ".wal"), "manifest": ("append", "MANIFEST")}
    call, kind = failing.get(lacks_room_for, ("create", ".sst"))
    if lacks_room_for == "snapshot":
        await fill(servers)
    files.on_call = FailWhile(errno.ENOSPC, lambda called, name: called == call and kind in name)
    if lacks_room_for == "segment":
        await servers.ask(1, f"SET {KEYS[2]} 1", "SAVE")
        maps.split(1)  # a snapshot must have the new slots, so it needs a flush
        await follow(servers, maps)
    assert await servers.ask(1, f"SET {A} 2") == "OK"
    assert servers[1].engine.trouble is None
    others = [node_id(number) for number in (4, 2, 3)]
    for number in maps.newest.partitions:
        maps.move(number, others)
    for _ in range(5):
        await follow(servers, maps)
    assert all(set(part.voters) == set(others) for part in maps.newest.partitions.values())
    assert await servers.ask(4, f"CONSISTENCY ONE GET {A}") == "2"


@pytest.mark.slow
async def test_a_preferred_leader_without_room_lets_a_slow_transfer_finish(
    autojump_clock: Clock,
) -> None:
    """Each return of the leadership restarts the transfer, which takes 24 s."""
    async with joined(4, transfer_throughput_mb=1) as servers:
        for key in range(12):
            await servers.ask(1, f"SET {{{A}}}{key} {Random(key).randbytes(1 << 19).hex()}")
        maps = await fill(servers)
        servers[1].files.on_call = FailWhile(errno.ENOSPC, lambda called, name: ".sst" in name)
        maps.move(1, map(node_id, (1, 2, 4)))
        for _ in range(13):
            await follow(servers, maps)
        assert node_id(4) in maps.newest.partitions[1].voters
        servers[1].files.on_call = None
        await trio.sleep(60)
        await servers.settle()


async def fail_all_snapshots(servers: JoinedServers) -> int:
    """Lets all voters of `A` decline leadership for minutes, although they have room again.

    Returns the number of the leader.
    """
    maps = await fill(servers)
    no_room = FailWhile(errno.ENOSPC, lambda called, name: ".sst" in name)
    for number in (1, 2, 3):
        servers[number].files.on_call = no_room
    maps.move(1, map(node_id, (1, 2, 3, 4)))
    for _ in range(10):
        await follow(servers, maps)
    servers.kill(4)
    no_room.active = False
    leader = overview(servers).partitions[0].leader
    return next(number for number in (1, 2, 3) if node_id(number) == leader)


async def test_a_stopping_leader_hands_over_to_nodes_whose_snapshots_have_failed(
    autojump_clock: Clock,
) -> None:
    async with joined(4, storage=SIZES, disk_reserve_mb=1) as servers:
        leader = await fail_all_snapshots(servers)
        await servers[leader].serving.prepare_stop()
        assert overview(servers).partitions[0].leader not in (None, node_id(leader))


async def test_a_damaged_leader_hands_over_to_nodes_whose_snapshots_have_failed(
    autojump_clock: Clock,
) -> None:
    """Only a follower can be repaired."""
    async with joined(4, storage=SIZES, disk_reserve_mb=1) as servers:
        leader = await fail_all_snapshots(servers)
        assert await servers.ask(1, f"SET {A} right") == "OK"
        await trio.sleep(1)
        corrupt(servers, leader, encode_string(1, b"wrong"))
        assert (await compare(servers))["wrong"] == 1
        await trio.sleep(10)
        assert await compare(servers) == {"equal": 3}


async def test_a_full_leader_hands_over_to_nodes_whose_snapshots_have_failed(
    autojump_clock: Clock,
) -> None:
    async with joined(4, storage=SIZES, disk_reserve_mb=1) as servers:
        full = servers[await fail_all_snapshots(servers)]
        full.files.capacity = sum(map(full.files.size, full.files.names()))
        for key in range(8):
            await servers.ask(1, f"SET {{{A}}}{key} {VALUE}")
        await trio.sleep(5)
        assert full.engine.trouble
        assert await servers.ask(1, f"SET {A} 1") == "OK"


async def test_a_full_leader_does_not_hand_over_to_a_stopping_node(autojump_clock: Clock) -> None:
    """That node never campaigns, and no command runs during a hand-over."""
    async with joined(storage=SIZES, disk_reserve_mb=1) as servers:
        await servers.ask(1, *[f"SET {{{A}}}{key} {VALUE}" for key in range(4)])
        await servers[2].serving.prepare_stop()
        for number in (3, 1):
            files = servers[number].files
            files.capacity = sum(map(files.size, files.names())) + 200_000
        await trio.sleep(3)
        assert servers[1].engine.trouble
        with trio.fail_after(0.5):
            assert await servers.ask(1, f"STRLEN {{{A}}}0") == len(VALUE)


async def test_the_status_names_a_node_that_cannot_make_snapshots(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Its leaderships do not count as moves, or `meridian-ctl` would wait for their return."""
    maps = await fill(servers)
    servers[1].files.on_call = FailWhile(errno.ENOSPC, lambda called, name: ".sst" in name)
    maps.move(1, map(node_id, (1, 2, 4)))
    for _ in range(10):
        await follow(servers, maps)
        if node_id(4) in servers.map.partitions[1].voters:
            break
    seen = overview(servers)
    assert seen.partitions[0].leader != node_id(1)
    assert not seen.moves().items
    (trouble,) = seen.disk_troubles()
    assert "snapshots" in trouble and "refuses" not in trouble
    await trio.sleep(60)
    assert not overview(servers).disk_troubles()


@pytest.mark.parametrize("remedy", ["room", "move back"])
async def test_the_status_names_a_node_that_has_no_room_for_its_new_partition(
    servers: JoinedServers, autojump_clock: Clock, remedy: str
) -> None:
    maps = await fill(servers)
    servers[4].files.on_call = FailWhile(errno.ENOSPC, lambda called, name: ".sst" in name)
    maps.move(1, map(node_id, (1, 2, 4)))
    for _ in range(3):
        await follow(servers, maps)
    (trouble,) = overview(servers).disk_troubles()
    assert f"{servers.map.members[node_id(4)].label} has failed to copy partition 1" in trouble
    assert "No space left" in trouble
    if remedy == "room":
        servers[4].files.on_call = None
    else:
        maps.move(1, map(node_id, (1, 2, 3)))
    for _ in range(5):
        await follow(servers, maps)
    assert not overview(servers).disk_troubles()


async def test_the_status_does_not_advise_deletions_for_slow_flushes(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers[3].engine.store.refusal = "9 memtables wait to be flushed"
    (trouble,) = overview(servers).disk_troubles()
    assert "9 memtables" in trouble and "Delete" not in trouble


async def test_a_node_that_only_follows_notices_a_full_disk_quickly(autojump_clock: Clock) -> None:
    async with joined(storage=SIZES, disk_reserve_mb=1) as servers:
        client, files = servers.connect(1), servers[3].files
        await client.ask(*[f"SET {{{A}}}{key} {VALUE}" for key in range(4)])
        for is_full in (False,) * 5 + (True, False) * 3:
            files.capacity = sum(map(files.size, files.names())) + (
                200_000 if is_full else 1 << 24
            )
            for _ in range(6):
                assert await client.ask(f"SET {A} 1") == "OK"
                await trio.sleep(0.05)
            assert (servers[3].engine.space.shortage is not None) == is_full


async def test_flushall_makes_room_while_no_compaction_fits(autojump_clock: Clock) -> None:
    async with joined(storage=SIZES, disk_reserve_mb=1) as servers:
        client = servers.connect(1)
        for key in range(30):
            assert await client.ask(f"SET {{{A}}}{key} {VALUE}") == "OK"
            await trio.sleep(0.1)
        for _ in range(20):  # another program takes what the backlog gives up
            for number in (1, 2, 3):
                files, store = servers[number].files, servers[number].engine.store
                files.capacity = sum(map(files.size, files.names())) + 280_000  # one flush
                if store.log.spare is None:  # a flush begins the next segment
                    files.capacity += store.options.segment_bytes
            await trio.sleep(0.1)
        await trio.sleep(5)
        assert all(servers[number].engine.statistics().compaction_failures for number in (1, 2, 3))
        assert await client.ask("FLUSHALL") == "OK"
        await trio.sleep(20)
        assert await client.ask(f"SET {A} 1") == "OK"
