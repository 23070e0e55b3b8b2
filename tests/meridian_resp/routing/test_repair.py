"""Copies that are damaged or differ are found and replaced."""

import errno
import json
from collections.abc import Callable
from functools import partial

import attrs
import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.libraries import INDEXES_PROTOCOL
from cluster.repairs import Comparison, judge
from cluster.replication.messages import Digest
from meridian_resp.server.http_wiring import health
from storage.keys import metadata_key, slot_of
from storage.records import encode_string, encode_tombstone
from storage.sstable.metadata import TableMetadata
from tests.harness.crashable_files import CrashableFile
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import member, node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.meridian_resp.routing.test_disk_space import follow, records
from tests.sim.replication.maps import Maps

A = KEYS[1]
MANY = [f"key:{number}" for number in range(300)]


async def compare(servers: JoinedServers, partition: int = 1) -> dict[str, int]:
    found = json.loads(await servers.ask(2, f"MERIDIAN REPAIR {partition}"))
    return {finding: len(nodes) for finding, nodes in found.items() if nodes}


def corrupt(servers: JoinedServers, number: int, record: bytes) -> None:
    engine = servers[number].engine
    engine.store.apply(
        [(metadata_key(engine.groups.logs[1].counts.keyspace, A.encode()), record)], 1
    )


def repaired(servers: JoinedServers) -> list[int]:
    return [
        servers[number].serving.replicas.transfers.repaired for number in sorted(servers.running)
    ]


async def wait_until(autojump_clock: Clock, condition: Callable[[], object]) -> None:
    for _ in range(100):
        if condition():
            break
        await trio.sleep(0.5)
    assert condition()
    await trio.sleep(2)


async def test_equal_copies_agree_whatever_was_flushed_or_is_being_written(
    autojump_clock: Clock,
) -> None:
    async with joined() as servers:
        fields = " ".join(f"f{number} v" for number in range(600))
        await servers.ask(1, f"HSET {{{A}}}h {fields}", f"SET {{{A}}}s 1", "SAVE")
        await servers.ask(3, f"DEL {{{A}}}h {{{A}}}s", f"HSET {{{A}}}h {fields}", "SAVE")

        async def write() -> None:
            client = servers.connect(1)
            while True:
                client.send(f"INCR {A}")
                await trio.lowlevel.checkpoint()

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write)
            found = await servers[2].node.compare_copies(1)
            nursery.cancel_scope.cancel()
        assert len(found.equal) == 3


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
@pytest.mark.parametrize(
    "record", [encode_string(1, b"old"), encode_tombstone(1)], ids=["old", "gone"]
)
async def test_a_copy_that_differs_is_replaced(
    number: int, record: bytes, autojump_clock: Clock
) -> None:
    async with joined() as servers:
        await servers.ask(1, f"SET {A} right")
        await trio.sleep(1)
        corrupt(servers, number, record)
        assert await compare(servers) == {"equal": 2, "wrong": 1}
        await wait_until(autojump_clock, lambda: repaired(servers)[number - 1])
        assert await compare(servers) == {"equal": 3}
        assert await servers.ask(number, f"CONSISTENCY ONE GET {A}") == "right"


@pytest.mark.parametrize("number", [1, 3], ids=["leader", "follower"])
async def test_keys_are_counted_again_after_a_difference(
    number: int, autojump_clock: Clock
) -> None:
    """A leader has deleted a key that only its copy had."""
    async with joined() as servers:
        corrupt(servers, 1, encode_string(1, b"invented"))
        await servers.ask(1, f"SET {{{A}}}kept 1", f"DEL {A}")
        await trio.sleep(1)
        corrupt(servers, number, encode_string(1, b"invented"))
        assert servers[1].engine.groups.logs[1].counts.keys == 0
        assert await compare(servers) == {"equal": 2, "wrong": 1}
        await wait_until(autojump_clock, lambda: repaired(servers)[number - 1])
        await trio.sleep(10)
        assert await servers.ask(2, "KEYS *") == [f"{{{A}}}kept"]
        assert [servers[one].engine.groups.logs[1].counts.keys for one in KEYS] == [1, 1, 1]


@pytest.mark.parametrize("fails_over", [False, True])
async def test_a_count_that_is_too_low_hides_no_key(
    fails_over: bool, autojump_clock: Clock
) -> None:
    async with joined() as servers:
        corrupt(servers, 1, encode_string(1, b"invented"))
        kept = f"{{{A}}}kept"
        await servers.ask(1, f"SET {kept} 1", f"DEL {A}")
        await trio.sleep(1)
        if fails_over:
            servers.kill(1)
            await trio.sleep(10)
        assert servers[2].engine.groups.logs[1].counts.keys == 0
        assert await servers.ask(2, "KEYS *") == [kept]
        assert await servers.ask(2, "FLUSHALL") == "OK"
        assert await servers.ask(2, f"GET {kept}") is None


async def test_nothing_is_replaced_without_a_majority(autojump_clock: Clock) -> None:
    async with joined() as servers:
        corrupt(servers, 1, encode_string(1, b"invented"))
        servers.kill(3)
        await trio.sleep(2)
        assert await compare(servers) == {"disputed": 2, "missing": 1}
        await trio.sleep(5)
        assert repaired(servers) == [0, 0]


def test_an_intact_remote_copy_does_not_differ_from_a_damaged_voter() -> None:
    digests = {"home": Digest(1, None, is_damaged=True), "far": Digest(1, {0: b"hash"})}
    assert judge(["home"], digests, ["far"]) == Comparison(wrong=("home",))


async def test_copies_are_compared_on_a_schedule(autojump_clock: Clock) -> None:
    async with joined() as servers:
        corrupt(servers, 2, encode_string(1, b"invented"))
        assert await servers.ask(1, "CONFIG SET repair-interval 5") == "OK"
        await wait_until(autojump_clock, lambda: repaired(servers) == [0, 1, 0])


@pytest.mark.parametrize("damage", ["blocks", "file"])
async def test_a_damaged_table_of_several_partitions_is_replaced(
    damage: str, autojump_clock: Clock
) -> None:
    async with joined() as servers:
        for value in ("old", "new"):
            await servers.ask(1, *[f"SET {key} {value * 100}" for key in MANY])
            await trio.sleep(1)
            await servers.ask(1, "SAVE")
        files = servers[1].files
        name = max(name for name in files.names() if name.endswith(".sst"))
        if damage == "file":
            files.unlink(name)
        else:
            files.open_append(name).write_at(files.size(name) // 8, bytes(files.size(name) // 3))
        servers.kill(1)
        await servers.start(1)
        engine = servers[1].engine
        await servers.settle()
        await compare(servers)
        assert engine.statistics().damaged_tables or repaired(servers)[0]
        await wait_until(autojump_clock, lambda: not engine.statistics().damaged_tables)
        assert repaired(servers)[0] > 1
        assert not servers[1].files.subdirectories, "damage needs no safety copy"
        servers.kill(1)
        await servers.start(1)
        await servers.settle()
        for partition in KEYS:
            assert await compare(servers, partition) == {"equal": 3}
        reads = await servers.connect(1).pipeline(*[f"CONSISTENCY ONE GET {key}" for key in MANY])
        assert set(reads) == {"new" * 100}


async def damage_block(autojump_clock: Clock, servers: JoinedServers) -> Callable[[], object]:
    """Restarts server 1 with damage in the value of `A`; returns a function that undoes it."""
    await servers.ask(1, f"SET {A} {'x' * 3000}")
    await trio.sleep(1)
    await servers.ask(1, "SAVE")
    files = servers[1].files
    name = max(name for name in files.names() if name.endswith(".sst"))
    offset = files.read(name).index(b"x" * 100)
    files.open_append(name).write_at(offset, bytes(100))
    servers.kill(1)
    await servers.start(1)
    await servers.settle()
    servers[1].cluster.views = [member(number) for number in KEYS]
    assert not health(servers[1].node)
    return partial(servers[1].files.open_append(name).write_at, offset, b"x" * 100)


@pytest.mark.parametrize("command", ["GET", "WATCH"])
async def test_a_node_is_healthy_again_after_its_repair(
    command: str, autojump_clock: Clock
) -> None:
    async with joined() as servers:
        await damage_block(autojump_clock, servers)
        assert "is damaged" in await servers.ask(1, f"{command} {A}")
        assert health(servers[1].node)
        await wait_until(autojump_clock, lambda: not health(servers[1].node))
        assert repaired(servers)[0]
        assert "meridian_read_failures:0" in await servers.ask(1, "INFO persistence")


@pytest.mark.parametrize("is_repaired", [False, True])
async def test_a_backup_makes_a_node_unhealthy_only_until_its_repair(
    autojump_clock: Clock, is_repaired: bool
) -> None:
    """An open backup still reads the table that the repair has replaced."""
    async with joined() as servers:
        servers.set_map(replace(servers.map, protocol=INDEXES_PROTOCOL))
        await damage_block(autojump_clock, servers)
        client = servers.connect(1)
        identifier = json.loads(await client.ask("MERIDIAN BACKUP-OPEN 0"))["identifier"]
        if is_repaired:
            await servers.ask(1, f"GET {A}")
            await wait_until(autojump_clock, lambda: not health(servers[1].node))
            await servers.settle()
        assert "is damaged" in await client.ask(f"MERIDIAN BACKUP-READ 0 {identifier} 0")
        assert servers[1].node.accounting.read_failures == (not is_repaired)


async def test_a_read_error_that_does_not_recur_is_forgotten(autojump_clock: Clock) -> None:
    async with joined() as servers:
        undo = await damage_block(autojump_clock, servers)
        assert "is damaged" in await servers.ask(1, f"GET {A}")
        undo()
        await wait_until(autojump_clock, lambda: not health(servers[1].node))
        assert not servers[1].engine.statistics().damaged_tables
        assert repaired(servers) == [0, 0, 0]
        assert await servers.ask(1, f"STRLEN {A}") == 3000


async def test_a_table_that_could_not_be_opened_once_is_replaced(autojump_clock: Clock) -> None:
    async with joined() as servers:
        await servers.ask(1, *[f"SET {key} value" for key in MANY])
        await trio.sleep(1)
        await servers.ask(1, "SAVE")
        files, records, boot = servers.back_up(1)
        servers.kill(1)
        files.on_call = FailWhile(errno.EIO, lambda operation, name: operation == "map")
        servers.restore(1, (files, records, boot))
        await servers.start(1)
        files.on_call = None
        engine = servers[1].engine
        assert engine.statistics().damaged_tables
        await wait_until(autojump_clock, lambda: not engine.statistics().damaged_tables)
        await servers.settle()
        reads = await servers.connect(1).pipeline(*[f"GET {key}" for key in MANY])
        assert set(reads) == {"value"}


async def test_a_node_that_missed_more_than_the_backlog_gets_snapshots(
    autojump_clock: Clock,
) -> None:
    async with joined(replication_backlog_mb=0) as servers:
        await servers.ask(1, f"SET {A} deleted")
        servers.kill(3)
        await trio.sleep(2)
        await servers.ask(1, f"DEL {A}", *[f"SET {key} new" for key in MANY])
        await trio.sleep(1)
        for number in (1, 2):
            await servers.ask(number, "SAVE")
        await servers.start(3)
        transfers = servers[3].serving.replicas.transfers
        await wait_until(autojump_clock, lambda: transfers.installed == 3)
        for partition in KEYS:
            assert await compare(servers, partition) == {"equal": 3}


async def test_a_repaired_copy_keeps_the_writes_that_it_acknowledged_meanwhile(
    autojump_clock: Clock,
) -> None:
    async with joined(replication_backlog_mb=0) as servers:
        await servers.ask(1, f"SET {A} right", f"SET {{{A}}}deleted 1")
        await servers.ask(1, "SAVE")
        await servers.ask(1, f"SET {{{A}}}n 0")
        await trio.sleep(1)
        corrupt(servers, 2, encode_string(1, b"wrong"))
        await servers.ask(2, "SAVE")
        # Keep the download from finishing.
        snapshots, may_write = servers[2].engine.snapshots, trio.Event()
        write = snapshots.write

        async def write_later(table: TableMetadata, offset: int, data: bytes) -> None:
            await may_write.wait()
            servers.held.add((1, 2))
            await write(table, offset, data)

        snapshots.write = write_later
        assert await compare(servers) == {"equal": 2, "wrong": 1}
        await wait_until(autojump_clock, lambda: may_write.statistics().tasks_waiting)
        servers.kill(3)
        assert await servers.ask(1, f"DEL {{{A}}}deleted", f"INCR {{{A}}}n") == 1
        await trio.sleep(1)
        await servers.ask(2, "SAVE")
        may_write.set()
        await wait_until(autojump_clock, lambda: repaired(servers)[1])
        servers.kill(1)
        await servers.start(3)
        assert await servers.ask(3, f"MGET {A} {{{A}}}deleted {{{A}}}n") == ["right", None, "1"]
        assert await compare(servers) == {"equal": 2, "missing": 1}


async def test_a_snapshot_reaches_the_terms_that_probes_list(autojump_clock: Clock) -> None:
    """Otherwise the receiver cannot match the logs, and asks for the same snapshot forever."""
    async with joined(4) as servers:
        for number in KEYS:
            state = servers[number].serving.replicas.core.state
            state.options = attrs.evolve(state.options, probe_terms_max=2)
            await servers.ask(number, "SAVE")
        maps = Maps.starting_with(servers.map)
        for numbers in ((2, 1, 3), (1, 2, 3), (2, 1, 3), (2, 1, 3, 4)):
            maps.move(1, map(node_id, numbers))
            servers.set_map(maps.newest)
            await trio.sleep(7)
        assert servers[4].serving.replicas.transfers.installed == 1
        assert await compare(servers) == {"equal": 4}


async def test_the_space_of_a_dropped_copy_is_freed_after_a_repair(autojump_clock: Clock) -> None:
    async with joined(4, partitions=3) as servers:
        maps, server = Maps.starting_with(servers.map), servers[1]
        await servers.ask(1, *[f"SET {key} {key * 20}" for key in MANY])
        await trio.sleep(1)
        await servers.ask(1, "SAVE")
        maps.move(1, map(node_id, (2, 3, 4)))
        while 1 in server.engine.groups.logs:
            await follow(servers, maps)
        server.files.on_call = FailWhile(errno.EIO, lambda call, name: call == "map")
        servers.isolate(1)
        await trio.sleep(40)
        assert server.engine.statistics().damaged_tables
        server.files.on_call = None
        servers.heal()
        for _ in range(20):
            await follow(servers, maps)
        assert records(servers, 1) < 0.75 * len(MANY)


async def move(servers: JoinedServers, maps: Maps, targets: dict[int, tuple[int, ...]]) -> None:
    for partition, numbers in targets.items():
        maps.move(partition, map(node_id, numbers))
    for _ in range(8):
        await follow(servers, maps)


async def write_table(autojump_clock: Clock, servers: JoinedServers, keys: list[str]) -> None:
    await servers.ask(min(servers.running), *[f"SET {key} value" for key in keys])
    await trio.sleep(1)
    for number in servers.running:
        await servers.ask(number, "SAVE")


def kill_and_rename(servers: JoinedServers, number: int, old: str, new: str) -> None:
    files = servers[number].files
    for name in files.names():
        if name.endswith(old):
            files.rename(name, name.removesuffix(old) + new)
    servers.kill(number)


@pytest.mark.parametrize("voters", [(1,), (1, 2), (1, 2, 3)])
@pytest.mark.parametrize("pause_s", [0, 10])
async def test_a_move_does_not_replace_the_last_tables_of_another_partition(
    autojump_clock: Clock, voters: tuple[int, ...], pause_s: int
) -> None:
    """Servers 1 and 2 lack their tables for a while, and server 3 has missed the writes."""
    owners, keys = voters[:2], [key for key in MANY if not 5461 <= slot_of(key.encode()) < 10922]
    async with joined(partitions=3, replication_backlog_mb=0) as servers:
        maps = Maps.starting_with(servers.map)
        await move(servers, maps, {0: voters, 1: (3,), 2: voters})
        servers.kill(3)
        await trio.sleep(4)
        await write_table(autojump_clock, servers, keys)
        for number in owners:
            kill_and_rename(servers, number, ".sst", ".away")
        for number in (*owners, 3):
            await servers.start(number)
        await trio.sleep(pause_s)
        await move(servers, maps, {1: voters})
        for number in owners:
            kill_and_rename(servers, number, ".away", ".sst")
        for number in owners:
            await servers.start(number)
        await move(servers, maps, {})
        assert set(await servers.connect(1).pipeline(*[f"GET {key}" for key in keys])) == {"value"}
        assert set(maps.newest.partitions[1].voters) == set(map(node_id, voters))


async def test_a_copy_is_repaired_although_its_other_voters_were_replaced(
    autojump_clock: Clock,
) -> None:
    async with joined(5, partitions=2, replication_backlog_mb=0) as servers:
        maps = Maps.starting_with(servers.map)
        await write_table(autojump_clock, servers, MANY)
        kill_and_rename(servers, 1, ".sst", ".away")
        await move(servers, maps, {0: (1, 4, 5), 1: (1, 4, 5)})
        await write_table(autojump_clock, servers, MANY)
        servers.kill(2)
        servers.kill(3)
        await servers.start(1)
        await move(servers, maps, {})
        assert not servers[1].engine.statistics().damaged_tables


@pytest.mark.parametrize("pause_s", [0, 10])
async def test_the_intact_voters_do_not_leave_before_a_repair(
    autojump_clock: Clock, pause_s: int
) -> None:
    async with joined(partitions=3) as servers:
        await servers.ask(1, *[f"SET {key} value" for key in MANY])
        await trio.sleep(1)
        await servers.ask(1, "SAVE")
        (name,) = [name for name in servers[1].files.names() if ".sst" in name]
        servers[1].files.unlink(name)
        servers.kill(1)
        await servers.start(1)
        files, maps = servers[1].files, Maps.starting_with(servers.map)
        files.on_call = FailWhile(errno.ENOSPC, lambda call, name: ".sst" in name)
        await trio.sleep(pause_s)
        for number in range(3):
            maps.move(number, [node_id(1)])
        for _ in range(5):
            await follow(servers, maps)
        files.on_call = None
        for _ in range(10):
            await follow(servers, maps)
        assert set(await servers.connect(1).pipeline(*[f"GET {key}" for key in MANY])) == {"value"}
        assert all(part.voters == (node_id(1),) for part in maps.newest.partitions.values())


@pytest.mark.parametrize("leader", [1, 2])
@pytest.mark.parametrize("fault", ["bad block", "different"])
async def test_a_copy_is_verified_before_it_becomes_the_only_one(
    autojump_clock: Clock, leader: int, fault: str
) -> None:
    """No read has found the fault of server 1."""
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        await move(servers, maps, {1: (leader, 3 - leader, 3)})
        if fault == "bad block":
            await damage_block(autojump_clock, servers)
        else:
            await servers.ask(1, f"SET {A} {'x' * 3000}")
            await trio.sleep(1)
            corrupt(servers, 1, encode_tombstone(1))
        await move(servers, maps, {1: (1,)})
        await move(servers, maps, {})
        assert maps.newest.partitions[1].voters == (node_id(1),)
        assert repaired(servers)[0]
        assert await servers.ask(1, f"GET {A}") == "x" * 3000


async def test_a_move_that_waits_for_a_repair_says_so(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with joined(partitions=1) as servers:
        maps = Maps.starting_with(servers.map)
        await move(servers, maps, {0: (1, 2)})
        await write_table(autojump_clock, servers, MANY)
        for number in (1, 2):
            kill_and_rename(servers, number, ".sst", ".away")
        for number in (1, 2):
            await servers.start(number)
        await move(servers, maps, {0: (1,)})
        assert caplog.text.count("The move of partition 0 waits for a repair") == 1


async def test_a_wrong_write_does_not_replace_the_only_copy(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    append, wrong = CrashableFile.append, [True]

    def append_wrongly(file: CrashableFile, data: bytes) -> None:
        is_wrong = file.name.endswith(".sst") and file.name in servers[2].files.names() and wrong
        append(file, b"?" + data[1:] if is_wrong and wrong.pop() else data)

    async with joined(replicas=1) as servers:
        maps = Maps.starting_with(servers.map)
        await servers.ask(1, f"SET {A} 1", "SAVE")
        monkeypatch.setattr(CrashableFile, "append", append_wrongly)
        for _ in range(5):
            await move(servers, maps, {1: (2,)})
        assert maps.newest.partitions[1].voters == (node_id(2),)
        assert await servers.ask(2, f"GET {A}") == "1"


@pytest.mark.parametrize("voters", [(1, 2), (2, 1)])
async def test_a_leaving_copy_is_saved_if_it_differs_from_the_last_one(
    autojump_clock: Clock, voters: tuple[int, int]
) -> None:
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        await move(servers, maps, {1: voters})
        await write_table(autojump_clock, servers, [A])
        corrupt(servers, 1, encode_tombstone(1))
        await move(servers, maps, {1: (1,)})
        assert maps.newest.partitions[1].voters == (node_id(1),)
        assert servers[2].files.subdirectories


async def hang(copy: object) -> None:
    await trio.Event().wait()


async def test_a_leaving_node_whose_digest_hangs_is_not_waited_for(autojump_clock: Clock) -> None:
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        servers[2].engine.snapshots.digest = hang
        await move(servers, maps, {1: (1,)})
        assert maps.newest.partitions[1].voters == (node_id(1),)


async def test_the_other_copies_stay_while_the_last_one_cannot_be_verified(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    async with joined(partitions=12) as servers:
        maps = Maps.starting_with(servers.map)
        await servers.ask(1, *[f"SET {key} value" for key in MANY])
        servers[1].files.on_call = FailWhile(errno.ENOSPC, lambda call, name: ".sst" in name)
        await move(servers, maps, dict.fromkeys(maps.newest.partitions, (1,)))
        assert {len(part.voters) for part in maps.newest.partitions.values()} == {3}
        assert 0 < caplog.text.count("could not be verified") <= 12
        servers[1].files.on_call = None
        await move(servers, maps, {})
        assert {part.voters for part in maps.newest.partitions.values()} == {(node_id(1),)}


@pytest.mark.parametrize("hung", [2, 3])
async def test_a_hanging_digest_does_not_hide_that_another_copy_differs(
    autojump_clock: Clock, hung: int
) -> None:
    async with joined() as servers:
        maps = Maps.starting_with(servers.map)
        await write_table(autojump_clock, servers, [A])
        corrupt(servers, 1, encode_tombstone(1))
        servers[hung].engine.snapshots.digest = hang
        await move(servers, maps, {1: (1,)})
        assert maps.newest.partitions[1].voters == (node_id(1),)
        assert servers[5 - hung].files.subdirectories
