"""After a restore of older copies, a node saves its keys before it discards any."""

import errno
from collections.abc import Collection, Sequence
from itertools import count
from random import Random

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.errors import ClusterStopped
from cluster.metadata.commands import AcceptOldCopy
from cluster.metadata.restores import accept_old_copy
from cluster.metadata.values import ERA
from cluster.replication.messages import JournalRecord
from cluster.slots import SlotSet, slot_of
from cluster.transfers import RECLAIM_AFTER_S
from storage.engine import Engine
from storage.filenames import CURRENT
from storage.keys import is_system_key, metadata_key, user_key_of
from storage.records import encode_string
from storage.snapshots import PartitionSnapshot, Snapshots
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.meridian_resp.routing.test_disk_space import MANY, TAG, fill, follow
from tests.meridian_resp.routing.test_repair import compare, corrupt, damage_block, wait_until
from tests.sim.replication.maps import Maps
from tests.storage.test_engine import running, versions

UNFLUSHED = f"{{{TAG}}}unflushed"
STORED = {*MANY, UNFLUSHED}
UNSHARED = f"{{{KEYS[1]}}}unshared"
LATER = [f"{{{key}}}later" for key in KEYS.values()]
Backups = dict[int, tuple[CrashableFileSystem, dict[int, JournalRecord], int]]


def keys_of(engine: Engine) -> set[str]:
    return {user_key_of(key).decode() for key in versions(engine) if not is_system_key(key)}


def accept(maps: Maps, *numbers: int) -> None:
    for number in numbers:
        maps.change(members=accept_old_copy(maps.newest, AcceptOldCopy(node_id(number))).members)


async def miss(servers: JoinedServers, change: str, *, restored: Sequence[int] = (3,)) -> Maps:
    """Changes partition 1 while server 3 is down, then accepts older copies of servers."""
    maps = await fill(servers)
    await servers.ask(1, f"CONSISTENCY ALL SET {UNFLUSHED} 1")
    await follow(servers, maps)  # the server logs that this write is committed
    servers.kill(3)
    if change == "move":
        maps.move(1, map(node_id, (1, 2, 4)))
    elif change == "split":
        maps.split(1)
    await follow(servers, maps)
    accept(maps, *restored)
    servers.set_map(maps.newest)
    return maps


@pytest.mark.parametrize("change", ["move", "split"])
@pytest.mark.parametrize("is_map_late", [False, True])
@pytest.mark.parametrize("restored", [(3,), (1, 2)], ids=["this node", "other nodes"])
async def test_the_keys_are_saved(
    change: str,
    is_map_late: bool,
    restored: Sequence[int],
    servers: JoinedServers,
    autojump_clock: Clock,
) -> None:
    maps = await miss(servers, change, restored=restored)
    await servers.start(3, is_confirmed=False)
    if is_map_late:
        servers.isolate(3)
        servers[3].cluster.set_map(maps.all[0])
        await trio.sleep(5)
        servers.heal()
    await follow(servers, maps)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert keys_of(servers[3].engine) == (set() if change == "move" else STORED)
    (copy,) = servers[3].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert keys_of(engine) == STORED


@pytest.mark.parametrize("has_key", [False, True])
async def test_a_partition_whose_count_is_0_is_saved_if_it_has_a_key(
    has_key: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await fill(servers)
    await servers.ask(1, "FLUSHALL", f"SET {UNSHARED} 1", f"DEL {UNSHARED}")
    await follow(servers, maps)
    if has_key:
        corrupt(servers, 3, encode_string(1, b"uncounted"))
    await servers[3].engine.flush()
    servers.kill(3)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    accept(maps, 1, 2)
    servers.set_map(maps.newest)
    await servers.start(3)
    assert len(servers[3].files.subdirectories) == has_key


@pytest.mark.parametrize("change", ["move", "split"])
async def test_a_node_that_was_only_down_saves_nothing(
    change: str, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await miss(servers, change, restored=())
    await servers.start(3)
    await follow(servers, maps)
    assert not servers[3].files.subdirectories


@pytest.mark.parametrize("is_down", [False, True])
@pytest.mark.parametrize("restored", [3, 1])
async def test_a_move_after_the_restore_saves_nothing(
    is_down: bool, restored: int, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await miss(servers, "nothing", restored=[restored])
    await servers.start(3)
    await follow(servers, maps)
    if is_down:
        servers.kill(3)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    if is_down:
        await servers.start(3)
    assert not servers[3].files.subdirectories


async def test_a_restore_during_a_move_saves_nothing_on_running_nodes(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await fill(servers)
    maps.move(1, map(node_id, (1, 2, 4)))
    servers.set_map(maps.newest)
    await trio.sleep(5)  # no report reaches the map, so server 4 has a copy but is not listed
    assert keys_of(servers[4].engine) == set(MANY)
    accept(maps, 2)
    await follow(servers, maps)
    assert not any(server.files.subdirectories for server in servers.running.values())


async def test_a_node_that_starts_with_the_map_of_an_unreported_move_saves_its_copy(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await fill(servers)
    maps.move(1, map(node_id, (1, 2, 4)))
    servers.set_map(old := maps.newest)
    await trio.sleep(5)
    servers.kill(4)
    await follow(servers, maps)
    maps.move(1, map(node_id, (1, 2, 3)))
    await follow(servers, maps)
    await follow(servers, maps)
    accept(maps, 1, 2, 3)
    await servers.start(4, is_confirmed=False)
    servers[4].cluster.set_map(old)
    await follow(servers, maps)
    (copy,) = servers[4].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert keys_of(engine) == set(MANY)


async def test_a_running_node_remembers_a_restore(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await fill(servers)
    accept(maps, 2)
    await follow(servers, maps)
    servers.kill(3)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    await servers.start(3)
    assert not servers[3].files.subdirectories


@pytest.mark.parametrize("restored", [3, 1])
async def test_nothing_is_dropped_if_the_keys_cannot_be_saved(
    restored: int, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await miss(servers, "move", restored=[restored])
    await servers.start(3, is_confirmed=False)
    servers[3].files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "mkdir")
    with pytest.raises(ClusterStopped, match="No space left"):
        servers[3].cluster.set_map(maps.newest)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert keys_of(servers[3].engine) == STORED
    servers.kill(3)
    await servers.start(3)
    assert servers[3].files.subdirectories


async def test_another_directory_with_the_same_name_is_not_taken_for_the_copy(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await miss(servers, "move")
    await servers.start(3, is_confirmed=False)
    files = servers[3].files
    async with running(CrashableFileSystem()) as other:
        other.copy_to(files.subdirectory(f"safety-copy-{servers[3].engine.appended_offset}"))
    await follow(servers, maps)
    saved = []
    for copy in files.subdirectories.values():
        async with running(copy.crash_clone(Random(0), "dropped")) as engine:
            saved.append(keys_of(engine))
    assert saved == [set(), STORED]


async def restore_majority(
    servers: JoinedServers,
    *,
    lost_keys: Collection[str] = KEYS.values(),
    lost_writes: int = 1,
    later_writes: int = 0,
    has_restarted: bool = False,
) -> None:
    """Sets servers 1 and 2 back to before some writes. Server 3 stays down."""
    maps = await fill(servers)
    backups = {number: servers.back_up(number) for number in (1, 2)}
    if has_restarted:  # both histories then begin with an election from the same term
        for number in (1, 2, 3):
            servers.kill(number)
        for number in (1, 2, 3):
            await servers.start(number)
        await servers.settle()
    for _ in range(lost_writes):
        await servers.ask(1, *[f"CONSISTENCY ALL SET {key} 1" for key in lost_keys])
    await follow(servers, maps)
    for number in (1, 2, 3):
        servers.kill(number)
    for number, backup in backups.items():
        servers.restore(number, backup)
        await servers.start(number)
    await follow(servers, maps)
    for key in [*LATER] * later_writes:
        assert await servers.ask(1, f"SET {key} 2") == "OK"


@pytest.mark.parametrize("later_writes", [0, 5])
@pytest.mark.parametrize("has_restarted", [False, True])
async def test_an_intact_node_saves_the_writes_that_restored_leaders_lack(
    later_writes: int,
    has_restarted: bool,
    servers: JoinedServers,
    autojump_clock: Clock,
    caplog: pytest.LogCaptureFixture,
) -> None:
    await restore_majority(servers, later_writes=later_writes, has_restarted=has_restarted)
    await servers.start(3)
    await servers.settle()
    assert keys_of(servers[3].engine) == keys_of(servers[1].engine) == keys_of(servers[2].engine)
    assert "committed writes that the leaders of these slots lack" in caplog.text
    (copy,) = servers[3].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert keys_of(engine) == {*MANY, *KEYS.values()}


async def trim_logs(autojump_clock: Clock, servers: JoinedServers) -> None:
    """Restarts servers 1 and 2, and lets them forget all entries of earlier terms."""
    for number in (1, 2):
        servers.kill(number)
        await servers.start(number)
    await follow(servers, Maps.starting_with(servers.map))
    for key in LATER * 5:
        assert await servers.ask(1, f"SET {key} 2") == "OK"
    await trio.sleep(1)
    for number in (1, 2):
        await servers.ask(number, "SAVE")


@pytest.mark.parametrize("has_restarted", [False, True])
@pytest.mark.parametrize("trims", [1, 3])
async def test_an_intact_node_saves_its_writes_although_the_leaders_have_trimmed_their_logs(
    has_restarted: bool, trims: int, autojump_clock: Clock
) -> None:
    async with joined(4, replication_backlog_mb=0) as servers:
        await restore_majority(servers, later_writes=1, has_restarted=has_restarted)
        for _ in range(trims):
            await trim_logs(autojump_clock, servers)
        await servers.start(3)
        await servers.settle()
        assert keys_of(servers[3].engine) == {*MANY, *LATER}
        (copy,) = servers[3].files.subdirectories.values()
        async with running(copy.crash_clone(Random(0), "dropped")) as engine:
            assert keys_of(engine) == {*MANY, *KEYS.values()}


async def test_a_node_that_only_lags_behind_trimmed_logs_saves_nothing(
    autojump_clock: Clock,
) -> None:
    async with joined(4, replication_backlog_mb=0) as servers:
        await follow(servers, await fill(servers))
        for _ in range(3):
            servers.kill(3)
            await trim_logs(autojump_clock, servers)
            await servers.start(3)
            await servers.settle()
            assert servers[3].serving.replicas.transfers.installed == len(KEYS)
        assert not servers[3].files.subdirectories


async def test_histories_differ_although_the_clock_was_set_back_before_both(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    wall_ms = servers[1].io.wall_ms
    servers[1].io.wall_ms = lambda: wall_ms() + 3_600_000  # until its restart
    await restore_majority(servers, lost_keys=[KEYS[1]], later_writes=1, has_restarted=True)
    await servers.start(3)
    await servers.settle()
    assert keys_of(servers[3].engine) == {*MANY, *LATER}
    (copy,) = servers[3].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert keys_of(engine) == {*MANY, KEYS[1]}


async def test_an_intact_node_takes_no_snapshot_until_it_has_saved_its_writes(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    await restore_majority(servers)
    await servers.start(3, is_confirmed=False)
    servers[3].files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "mkdir")
    servers[3].cluster.set_map(servers.map)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert keys_of(servers[3].engine) == {*MANY, *KEYS.values()}
    assert "No space left" in caplog.text
    servers[3].files.on_call = None
    await servers.settle()
    assert len(servers[3].files.subdirectories) == 1


async def start_without_room(servers: JoinedServers) -> Maps:
    """Starts server 3, whose safety copies fail."""
    await servers.start(3, is_confirmed=False)
    servers[3].files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "mkdir")
    maps = Maps.starting_with(servers.map)
    await follow(servers, maps)
    return maps


async def check_saved_once_there_is_room(servers: JoinedServers, autojump_clock: Clock) -> None:
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert keys_of(servers[3].engine) == {*MANY, *KEYS.values()}
    servers[3].files.on_call = None
    await trio.sleep(3 * RECLAIM_AFTER_S)
    (copy,) = servers[3].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert keys_of(engine) == {*MANY, *KEYS.values()}


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_conflict_outlasts_the_log_of_the_leader(
    restarts: bool, autojump_clock: Clock
) -> None:
    async with joined(4, replication_backlog_mb=0) as servers:
        await restore_majority(servers)
        await start_without_room(servers)
        for key in LATER * 5:
            await servers.ask(1, f"SET {key} 2")
        for number in (1, 2):
            await servers.ask(number, "SAVE")
        if restarts:
            servers.kill(3)
            await start_without_room(servers)
        await check_saved_once_there_is_room(servers, autojump_clock)
        assert keys_of(servers[3].engine) == {*MANY, *LATER}


@pytest.mark.parametrize("moves_back", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
async def test_a_partition_that_moves_away_is_kept_until_it_is_saved(
    moves_back: bool, restarts: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    await restore_majority(servers, later_writes=1)
    maps = await start_without_room(servers)
    for number in maps.newest.partitions:  # no snapshot is left to cause the safety copy
        maps.move(number, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    await follow(servers, maps)
    for _ in range(2 * restarts):
        await servers.stop(3)
        await start_without_room(servers)
    assert not servers[3].serving.replicas.core.groups  # they must not win an election
    if moves_back:
        maps.move(1, map(node_id, (1, 2, 3)))
        await follow(servers, maps)
    await check_saved_once_there_is_room(servers, autojump_clock)
    assert keys_of(servers[3].engine) == ({*MANY, LATER[0]} if moves_back else set())
    servers.kill(3)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    await servers.start(3)
    await follow(servers, maps)
    assert not servers[3].files.subdirectories  # the journal no longer has the conflict


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_copy_that_waits_to_be_dropped_stays_unused_if_its_partition_moves_back(
    restarts: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    await restore_majority(servers, lost_writes=20, later_writes=1, has_restarted=True)
    maps = await start_without_room(servers)
    for holder in (4, 3):
        maps.move(1, map(node_id, (1, 2, holder)))
        await follow(servers, maps)
        await follow(servers, maps)
    assert await servers.ask(1, f"SET {LATER[0]} acknowledged") == "OK"
    servers.kill(1)
    servers.kill(4)
    if restarts:
        servers.kill(3)
        await start_without_room(servers)
    await trio.sleep(10)
    assert await servers.ask(3, f"CONSISTENCY ONE GET {KEYS[1]}") != "1"
    await servers.start(1)
    await servers.start(4)
    await follow(servers, maps)
    assert await servers.ask(2, f"GET {LATER[0]}") == "acknowledged"
    await check_saved_once_there_is_room(servers, autojump_clock)


async def test_a_partition_that_has_left_the_map_is_kept_until_it_is_saved(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await restore_majority(servers)
    maps = await start_without_room(servers)
    partitions = dict(maps.newest.partitions)
    del partitions[1]
    maps.change(partitions=partitions)
    await follow(servers, maps)
    servers.kill(3)
    await start_without_room(servers)
    await check_saved_once_there_is_room(servers, autojump_clock)
    assert keys_of(servers[3].engine) == set()


async def divide_by_failover(servers: JoinedServers, maps: Maps) -> None:
    """Continues partition 1 on server 3, except for the slot of its key in `KEYS`."""
    whole = replace(maps.newest.partitions[1], configuration=ERA)
    lost = SlotSet.of([slot_of(KEYS[1].encode())])
    kept = replace(whole, number=4, parent=1, slots=whole.slots - lost, voters=(node_id(3),))
    first = (node_id(1),)
    parent = replace(whole, slots=lost, voters=first, placements=(("dc1", first),))
    maps.change(parent, kept, next_partition=5)
    await follow(servers, maps)


@pytest.mark.parametrize("restarts", [False, True])
async def test_a_failover_that_divides_a_copy_waits_until_it_is_saved(
    restarts: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    await restore_majority(servers)
    maps = await start_without_room(servers)
    await divide_by_failover(servers, maps)
    if restarts:
        servers.kill(3)
        await start_without_room(servers)
    await check_saved_once_there_is_room(servers, autojump_clock)
    await follow(servers, maps)
    assert await servers.ask(3, f"GET {MANY[0]}") == "1"


async def test_a_failed_safety_copy_is_repeated_in_the_directory_that_the_error_names(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    await restore_majority(servers, lost_keys=[KEYS[1]])
    await start_without_room(servers)
    assert await servers.ask(1, f"CONSISTENCY ALL SET {KEYS[2]} 1") == "OK"
    servers[3].files.on_call = None
    await servers.settle()
    (name,) = servers[3].files.subdirectories
    assert f"{name} cannot be written" in caplog.text.partition("No space left")[0]


async def test_an_intact_node_that_has_become_the_leader_needs_no_safety_copy(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    await restore_majority(servers)
    maps = await start_without_room(servers)
    assert "committed writes that the leaders of these slots lack" in caplog.text
    servers.kill(1)
    servers.kill(2)
    servers[3].files.on_call = None
    maps.change(removed=(node_id(1), node_id(2)))
    for number in maps.newest.partitions:
        maps.move(number, [node_id(3)])
    await follow(servers, maps)
    for holder in (4, 3):  # the partition returns as a snapshot
        maps.move(1, [node_id(holder)])
        await follow(servers, maps)
        await follow(servers, maps)
        assert maps.newest.partitions[1].voters == (node_id(holder),)
    assert keys_of(servers[3].engine) == {*MANY, *KEYS.values()}
    assert not servers[3].files.subdirectories
    assert not any(record.is_contradicted for record in servers[3].cluster.saved_groups.values())


async def add_unshared_keys(autojump_clock: Clock, servers: JoinedServers, number: int) -> None:
    """Gives one server a key in each partition, as a history that no check has noticed does."""
    await servers.ask(1, *[f"CONSISTENCY ALL SET {key} 1" for key in LATER])
    await trio.sleep(1)
    engine = servers[number].engine
    for partition, key in KEYS.items():
        keyspace = engine.groups.logs[partition].counts.keyspace
        engine.store.apply([(metadata_key(keyspace, key.encode()), encode_string(1, b"1"))], 1)
    await servers.ask(number, "SAVE")


async def repair(autojump_clock: Clock, servers: JoinedServers, partition: int) -> None:
    assert await compare(servers, partition) == {"equal": 2, "wrong": 1}
    await trio.sleep(20)
    assert await compare(servers, partition) == {"equal": 3}


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
async def test_one_safety_copy_has_the_keys_that_several_repairs_discard(
    number: int, autojump_clock: Clock
) -> None:
    async with joined() as servers:
        await add_unshared_keys(autojump_clock, servers, number)
        for partition in KEYS:
            await repair(autojump_clock, servers, partition)
            await servers.ask(1, *[f"SET {key} {partition}" for key in LATER])
            await trio.sleep(1)  # a follower that lacks these writes would not be compared
        assert keys_of(servers[number].engine) == set(LATER)
        assert not servers[2].files.subdirectories
        (copy,) = servers[number].files.subdirectories.values()
        async with running(copy.crash_clone(Random(0), "dropped")) as engine:
            assert keys_of(engine) == {*LATER, *KEYS.values()}


@pytest.mark.parametrize("event", ["removed", "restart", "move"])
async def test_a_repair_does_not_rely_on_a_safety_copy_that_may_lack_its_keys(
    event: str, autojump_clock: Clock
) -> None:
    async with joined(4) as servers:
        await add_unshared_keys(autojump_clock, servers, 3)
        await repair(autojump_clock, servers, 1)
        (first,) = servers[3].files.subdirectories.values()
        if event == "removed":
            first.unlink(CURRENT)
        elif event == "restart":  # server 1 may have been restored
            servers.kill(1)
            await servers.start(1)
            await servers.settle()
        else:
            maps = Maps.starting_with(servers.map)
            for numbers in ((2, 1, 4), (2, 1, 3)):
                maps.move(2, map(node_id, numbers))
                await follow(servers, maps)
                await follow(servers, maps)
        await add_unshared_keys(autojump_clock, servers, 3)
        await repair(autojump_clock, servers, 2)
        copies = servers[3].files.subdirectories.values()
        assert sum(copy.exists(CURRENT) for copy in copies) == (1 if event == "removed" else 2)


async def test_a_copy_that_differs_is_not_replaced_until_it_is_saved(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with joined() as servers:
        await add_unshared_keys(autojump_clock, servers, 3)
        files = servers[3].files
        files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "mkdir")
        await compare(servers, 3)
        await trio.sleep(20)
        assert KEYS[3] in keys_of(servers[3].engine)
        assert "No space left" in caplog.text
        slots = servers.map.partitions[3].slots
        assert f"needs a safety copy of the slots {slots}." in caplog.text
        assert await servers.ask(3, f"GET {KEYS[3]}") is None, "another node leads meanwhile"
        files.on_call = None
        await trio.sleep(20)
        assert KEYS[3] not in keys_of(servers[3].engine)
        assert len(files.subdirectories) == 1


async def test_a_copy_that_was_unreadable_for_a_while_and_differs_is_saved(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with joined() as servers:
        undo = await damage_block(autojump_clock, servers)
        snapshots, may_receive = servers[1].engine.snapshots, trio.Event()
        receive = snapshots.receive

        async def receive_later(offered: PartitionSnapshot) -> PartitionSnapshot:
            await may_receive.wait()
            return await receive(offered)

        snapshots.receive = receive_later
        assert "is damaged" in await servers.ask(1, f"GET {KEYS[1]}")
        await wait_until(autojump_clock, lambda: may_receive.statistics().tasks_waiting)
        undo()
        engine = servers[1].engine
        key = metadata_key(engine.groups.logs[1].counts.keyspace, UNSHARED.encode())
        engine.store.apply([(key, encode_string(1, b"1"))], 1)
        await servers.ask(1, "SAVE")
        assert await compare(servers) == {"equal": 2, "wrong": 1}
        await trio.sleep(1)
        assert "differs from the others, and needs a safety copy" in caplog.text
        may_receive.set()
        await wait_until(autojump_clock, lambda: UNSHARED not in keys_of(engine))
        (copy,) = servers[1].files.subdirectories.values()
        async with running(copy.crash_clone(Random(0), "dropped")) as saved:
            assert UNSHARED in keys_of(saved)


async def differ_without_room(servers: JoinedServers, autojump_clock: Clock) -> Maps:
    """Lets a comparison find that partition 1 differs on server 3, whose safety copies fail."""
    await add_unshared_keys(autojump_clock, servers, 3)
    servers[3].files.on_call = FailWhile(errno.ENOSPC, lambda operation, _: operation == "mkdir")
    assert await compare(servers, 1) == {"equal": 2, "wrong": 1}
    return Maps.starting_with(servers.map)


async def check_difference_saved(servers: JoinedServers, autojump_clock: Clock) -> None:
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert KEYS[1] in keys_of(servers[3].engine)
    servers[3].files.on_call = None
    await trio.sleep(3 * RECLAIM_AFTER_S)
    assert 1 not in servers[3].engine.groups.logs
    (copy,) = servers[3].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert keys_of(engine) == {*LATER, *KEYS.values()}


@pytest.mark.parametrize("splits", [False, True])
@pytest.mark.parametrize("restart", ["never", "before", "during", "after"])
async def test_a_copy_that_differs_and_moves_away_is_kept_until_it_is_saved(
    splits: bool, restart: str, servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await differ_without_room(servers, autojump_clock)
    if splits:
        maps.split(1)
        await follow(servers, maps)
    if restart in ("before", "during"):
        servers.kill(3)
    if restart == "before":
        await start_without_room(servers)
    for number in maps.newest.partitions.keys() - {2, 3}:
        maps.move(number, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    await follow(servers, maps)
    if restart == "after":
        servers.kill(3)
    if restart in ("during", "after"):
        await start_without_room(servers)
    assert servers[3].serving.replicas.core.groups.keys() == {2, 3}
    await check_difference_saved(servers, autojump_clock)


async def test_a_difference_is_saved_before_a_snapshot_after_a_restart(
    autojump_clock: Clock,
) -> None:
    """The operator stops the node to make room, and it lags too far when it returns."""
    async with joined(replication_backlog_mb=0) as servers:
        await differ_without_room(servers, autojump_clock)
        await trio.sleep(1)
        servers.kill(3)
        await servers.settle()
        for key in LATER * 5:
            await servers.ask(1, f"SET {key} 2")
        for number in (1, 2):
            await servers.ask(number, "SAVE")
        await servers.start(3)
        await trio.sleep(20)
        assert KEYS[1] not in keys_of(servers[3].engine)
        (copy,) = servers[3].files.subdirectories.values()
        async with running(copy.crash_clone(Random(0), "dropped")) as engine:
            assert KEYS[1] in keys_of(engine)
        assert not any(record.is_different for record in servers[3].cluster.saved_groups.values())


async def test_a_copy_that_differs_is_saved_before_it_splits(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """A crash right after the split could leave a part without the mark in the journal."""
    maps = await differ_without_room(servers, autojump_clock)
    maps.split(1)
    await follow(servers, maps)
    await trio.sleep(20)
    assert servers[3].engine.groups.logs.keys() == {1, 2, 3}
    assert await servers.ask(3, f"SET {KEYS[1]} new") == "OK"
    servers[3].files.on_call = None
    await trio.sleep(20)
    await follow(servers, maps)
    await trio.sleep(20)
    assert len(servers[3].files.subdirectories) == 1
    for number in maps.newest.partitions.keys() - {2, 3}:
        assert await compare(servers, number) == {"equal": 3}


async def test_a_node_reports_why_it_keeps_a_partition_that_has_moved_away(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await differ_without_room(servers, autojump_clock)
    maps.move(1, map(node_id, (1, 2, 4)))
    await follow(servers, maps)
    await follow(servers, maps)
    await trio.sleep(20)
    transfers = servers[3].serving.replicas.transfers
    trouble = transfers.trouble or ""
    assert trouble.startswith("has failed to copy partition 1 ")
    assert "safety-copy-" in trouble and "No space left" in trouble
    await check_difference_saved(servers, autojump_clock)
    assert transfers.trouble is None


async def test_a_failover_that_divides_a_copy_that_differs_waits_until_it_is_saved(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    maps = await differ_without_room(servers, autojump_clock)
    await divide_by_failover(servers, maps)
    await check_difference_saved(servers, autojump_clock)


@pytest.mark.parametrize("restarts", [False, True])
@pytest.mark.parametrize("leader", [3, 2], ids=["leader", "follower"])
async def test_a_copy_that_differs_gives_up_no_slots_until_it_is_saved(
    leader: int, restarts: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    """A failover continues partition 1, but the slot of its key in `KEYS` goes to server 1."""
    maps = await differ_without_room(servers, autojump_clock)
    whole = replace(maps.newest.partitions[1], configuration=ERA)
    lost, first = SlotSet.of([slot_of(KEYS[1].encode())]), (node_id(1),)
    heir = replace(whole, slots=lost, voters=first, placements=(("dc1", first),))
    kept = (node_id(leader), node_id(5 - leader))
    parent = replace(whole, slots=whole.slots - lost, voters=kept[:1], placements=(("dc1", kept),))
    maps.change(parent, replace(heir, number=4, parent=1), next_partition=5)
    await follow(servers, maps)
    if restarts:
        servers.kill(3)
        await start_without_room(servers)
    await trio.sleep(3 * RECLAIM_AFTER_S)
    servers[3].files.on_call = None
    await trio.sleep(20)
    await follow(servers, maps)
    (copy,) = servers[3].files.subdirectories.values()
    async with running(copy.crash_clone(Random(0), "dropped")) as engine:
        assert SlotSet(engine.groups.logs[1].slots) == whole.slots
        assert KEYS[1] in keys_of(engine)
    assert SlotSet(servers[3].engine.groups.logs[1].slots) == parent.slots
    assert maps.newest.partitions[1].voters == kept
    assert await servers.ask(3, f"CONSISTENCY ALL SET {MANY[0]} 2") == "OK"


async def back_up_beside_server_3(servers: JoinedServers) -> Backups:
    """Returns the disks of servers 1 and 2. From now on, server 3 leads nothing."""
    maps = Maps.starting_with(servers.map)
    maps.move(3, map(node_id, (1, 2, 3)))
    servers.set_map(maps.newest)
    await servers.settle()
    return {number: servers.back_up(number) for number in (1, 2)}


async def restore_beside_server_3(
    autojump_clock: Clock, servers: JoinedServers, backups: Backups
) -> None:
    """Restores servers 1 and 2. Server 3 keeps running, and then gets their snapshots."""
    await trio.sleep(1)
    servers.isolate(3)
    for number, (files, records, boot) in backups.items():
        servers.kill(number)
        servers.restore(number, (files.process_clone(), dict(records), boot))
    for number in backups:
        await servers.start(number)
    await trio.sleep(10)
    servers.heal()
    await servers.settle()


async def saved_keys(servers: JoinedServers) -> list[set[str]]:
    """Returns the keys of each complete safety copy of server 3."""
    saved = []
    for copy in servers[3].files.subdirectories.values():
        if copy.exists(CURRENT):
            async with running(copy.crash_clone(Random(0), "dropped")) as engine:
                saved.append(keys_of(engine))
    return saved


@pytest.mark.parametrize("has_restarted", [False, True], ids=["other term", "same term and index"])
async def test_a_second_restore_gets_a_second_safety_copy(
    has_restarted: bool, servers: JoinedServers, autojump_clock: Clock
) -> None:
    backups = await back_up_beside_server_3(servers)
    if has_restarted:
        await restore_beside_server_3(autojump_clock, servers, backups)
    for key in (KEYS[1], LATER[0]):
        assert await servers.ask(1, f"CONSISTENCY ALL SET {key} 1") == "OK"
        await restore_beside_server_3(autojump_clock, servers, backups)
        assert not keys_of(servers[3].engine)
    assert await saved_keys(servers) == [{KEYS[1]}, {LATER[0]}]


async def test_a_safety_copy_that_was_removed_does_not_cover_a_later_restore(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    backups = []
    for key in (KEYS[2], KEYS[1]):
        backups.append(await back_up_beside_server_3(servers))
        assert await servers.ask(1, f"CONSISTENCY ALL SET {key} 1") == "OK"
    # The first attempt fails. So the safety copy has the whole log of partition 2.
    attempts = count()
    servers[3].files.on_call = FailWhile(
        errno.ENOSPC, lambda operation, _: operation == "mkdir" and next(attempts) == 0
    )
    await restore_beside_server_3(autojump_clock, servers, backups.pop())
    (first,) = servers[3].files.subdirectories.values()
    first.unlink(CURRENT)
    await restore_beside_server_3(autojump_clock, servers, backups.pop())
    assert not keys_of(servers[3].engine)
    assert await saved_keys(servers) == [{KEYS[2]}]


async def test_a_copy_that_is_contradicted_during_a_download_is_saved(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    receive = Snapshots.receive

    async def contradict(snapshots: Snapshots, offered: PartitionSnapshot) -> PartitionSnapshot:
        state.set_contradicted(state.copies[1], True)  # as by a repeated probe with more terms
        return await receive(snapshots, offered)

    await fill(servers)
    monkeypatch.setattr(Snapshots, "receive", contradict)
    state = servers[3].serving.replicas.core.state
    state.copies[1].is_damaged = True
    state.review()
    await trio.sleep(10)
    assert await saved_keys(servers) == [set(MANY)]
