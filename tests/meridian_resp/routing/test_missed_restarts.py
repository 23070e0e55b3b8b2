"""A voter is away while others restart. They may run on older copies without notice."""

import errno

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.replication.messages import Probe
from cluster.transfers import RECLAIM_AFTER_S
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.meridian_resp.routing.test_disk_space import follow
from tests.meridian_resp.routing.test_safety_copies import (
    LATER,
    accept,
    keys_of,
    saved_keys,
    trim_logs,
)
from tests.sim.replication.maps import Maps

LOST = {KEYS[1], KEYS[2]}


async def record_starts(servers: JoinedServers, maps: Maps, *numbers: int) -> None:
    members = dict(maps.newest.members)
    for number in numbers:
        nonce = 10 * maps.newest.epoch + number
        members[node_id(number)] = replace(members[node_id(number)], start=nonce)
    maps.change(members=members)
    await follow(servers, maps)


async def started(servers: JoinedServers) -> Maps:
    maps = Maps.starting_with(servers.map)
    await record_starts(servers, maps, *servers.running)
    return maps


async def move_from_server_3(servers: JoinedServers, maps: Maps, *partitions: int) -> None:
    for number in partitions:
        maps.move(number, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    await follow(servers, maps)


async def lose_writes(servers: JoinedServers, *, is_killed: bool = True) -> Maps:
    """Restores servers 1 and 2, so that only server 3 has `LOST`. It is down or cut off."""
    maps = await started(servers)
    backups = {number: servers.back_up(number) for number in (1, 2)}
    for key in sorted(LOST):
        assert await servers.ask(1, f"CONSISTENCY ALL SET {key} 1") == "OK"
    await follow(servers, maps)
    (servers.kill if is_killed else servers.isolate)(3)
    for number, backup in backups.items():
        servers.kill(number)
        servers.restore(number, backup)
    for number in backups:
        await servers.start(number)
    await record_starts(servers, maps, *backups)
    return maps


@pytest.mark.parametrize("maps_seen", ["newest", "all"])
@pytest.mark.parametrize("splits", [False, True])
async def test_writes_that_the_new_voters_lack_are_saved(
    maps_seen: str,
    splits: bool,
    servers: JoinedServers,
    autojump_clock: Clock,
    caplog: pytest.LogCaptureFixture,
) -> None:
    maps = await lose_writes(servers)
    if splits:  # the new partition stays, so its snapshot replaces the old copy
        maps.split(1)
        await follow(servers, maps)
    await move_from_server_3(servers, maps, 1, 2)
    await servers.start(3, is_confirmed=False)
    if maps_seen == "all":
        servers.isolate(3)
        for cluster_map in maps.all[1:]:
            servers[3].cluster.set_map(cluster_map)
            await trio.sleep(1)
        servers.heal()
    await follow(servers, maps)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert await saved_keys(servers) == [LOST]
    assert not keys_of(servers[3].engine)
    assert "may have writes that the leaders of these slots lack" in caplog.text
    assert "has committed writes" not in caplog.text, "the node has no proof"


async def test_a_node_that_is_cut_off_makes_one_safety_copy_for_several_moves(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await lose_writes(servers, is_killed=False)
    for number in (1, 2):
        await move_from_server_3(servers, maps, number)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert await saved_keys(servers) == [LOST]
    assert not keys_of(servers[3].engine)


@pytest.mark.parametrize("is_map_late", [False, True])
async def test_an_accepted_restore_leads_to_one_safety_copy(
    is_map_late: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await lose_writes(servers)
    await move_from_server_3(servers, maps, 1, 2)
    accept(maps, 1, 2)
    await servers.start(3, is_confirmed=False)
    if is_map_late:
        servers[3].cluster.set_map(maps.all[1])
    await follow(servers, maps)
    assert await saved_keys(servers) == [LOST]


@pytest.mark.parametrize("is_killed", [False, True])
async def test_an_accepted_restore_does_not_hide_a_later_move(
    is_killed: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await lose_writes(servers, is_killed=is_killed)
    accept(maps, 4)
    await follow(servers, maps)
    if is_killed:
        servers.isolate(3)
        await servers.start(3)
    await move_from_server_3(servers, maps, 1, 2)
    assert await saved_keys(servers) == [LOST]


async def test_the_departure_of_a_restored_member_does_not_hide_a_move(
    autojump_clock: Clock,
) -> None:
    async with joined(5) as servers:
        servers.kill(5)
        maps = Maps.starting_with(servers.map)
        accept(maps, 5)
        await follow(servers, maps)
        maps = await lose_writes(servers)
        maps.change(members={n: it for n, it in maps.newest.members.items() if n != node_id(5)})
        await move_from_server_3(servers, maps, 1, 2)
        await servers.start(3)
        await follow(servers, maps)
        assert await saved_keys(servers) == [LOST]


async def test_the_keys_stay_across_restarts_until_they_are_saved(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await lose_writes(servers)
    await move_from_server_3(servers, maps, 1, 2)
    for _ in range(2):
        await servers.start(3, is_confirmed=False)
        servers[3].files.on_call = FailWhile(errno.ENOSPC, lambda call, _: call == "mkdir")
        await follow(servers, maps)
        await trio.sleep(3 * RECLAIM_AFTER_S)
        assert keys_of(servers[3].engine) == LOST
        servers.kill(3)
    await servers.start(3)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert await saved_keys(servers) == [LOST]


@pytest.mark.parametrize(
    ("earlier", "meanwhile"),
    [((1, 2), ()), ((), (3, 4))],
    ids=["voters restarted earlier", "no other voter restarted"],
)
async def test_a_missed_move_alone_saves_nothing(
    earlier: tuple[int, ...],
    meanwhile: tuple[int, ...],
    servers: JoinedServers,
    autojump_clock: Clock,
) -> None:
    maps = await started(servers)
    await servers.ask(1, f"CONSISTENCY ALL SET {KEYS[1]} 1")
    await record_starts(servers, maps, *earlier)
    servers.kill(3)
    await record_starts(servers, maps, *meanwhile)
    await move_from_server_3(servers, maps, 1)
    await servers.start(3)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert not await saved_keys(servers)
    assert not keys_of(servers[3].engine)


async def test_a_node_that_took_part_in_the_move_saves_nothing(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await started(servers)
    await servers.ask(1, f"CONSISTENCY ALL SET {KEYS[1]} 1")
    maps.move(1, map(node_id, (1, 2, 4)))
    servers.set_map(maps.newest)
    await trio.sleep(5)  # the move is complete, but not yet reported
    await record_starts(servers, maps, 1, 2)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert not await saved_keys(servers)
    assert not keys_of(servers[3].engine)


@pytest.mark.parametrize("is_map_late", [False, True])
async def test_writes_are_saved_if_the_leader_has_forgotten_their_terms(
    is_map_late: bool,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("storage.group_log.TRIMMED_TERMS_MAX", 1)
    async with joined(4, replication_backlog_mb=0) as servers:
        maps = await lose_writes(servers)
        for _ in range(4):
            await trim_logs(autojump_clock, servers)
        await servers.start(3, is_confirmed=False)
        servers[3].cluster.set_map(maps.all[1] if is_map_late else maps.newest)
        await servers.settle()
        assert keys_of(servers[3].engine) == set(LATER)
        assert await saved_keys(servers) == [LOST]
        assert "has committed writes" not in caplog.text, "the node has no proof"


@pytest.mark.parametrize("has_restarted", [False, True])
async def test_an_earlier_build_that_has_trimmed_its_log_is_trusted_only_without_a_restart(
    has_restarted: bool, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(
        "cluster.replication.catch_up.Probe", lambda *fields, **_: Probe(*fields[:5])
    )
    async with joined(4, replication_backlog_mb=0) as servers:
        maps = await started(servers)
        servers.kill(3)
        await trim_logs(autojump_clock, servers)  # the map does not record these restarts
        if has_restarted:
            await record_starts(servers, maps, 1)
        await servers.start(3)
        await servers.settle()
        assert len(await saved_keys(servers)) == has_restarted
