"""Streams through any node of a cluster, and across changes of the leader."""

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from tests.harness.collection_model import use_small_limits
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import TAG, follow, save
from tests.meridian_resp.transfer.test_payloads import STREAM, payload_of
from tests.meridian_resp.types.streams.test_group_removal import records_left
from tests.sim.replication.maps import Maps

A, B, _ = KEYS.values()


def delivery(entry_id: str) -> list[object]:
    return [[A, [[entry_id, ["f", "v"]]]]]


@pytest.mark.parametrize("number", [1, 2, 4])
@pytest.mark.parametrize("level", ["QUORUM", "ONE"])
async def test_blocked_readers_and_consumers_follow_the_leader(
    servers: JoinedServers, autojump_clock: Clock, number: int, level: str
) -> None:
    reader, consumer = servers.connect(number), servers.connect(number)
    await servers.ask(3, f"XADD {A} 1 f v", f"XGROUP CREATE {A} g $")
    reader.send(f"CONSISTENCY {level} XREAD BLOCK 0 STREAMS {A} $")
    consumer.send(f"XREADGROUP GROUP g c BLOCK 20000 STREAMS {A} >")
    assert await reader.take() == await consumer.take() == []
    await servers[1].serving.resign()
    await servers.ask(3, f"XADD {A} 2 f v")
    assert await reader.replies(1) == await consumer.replies(1) == [delivery("2-0")]
    assert await servers.ask(4, f"XPENDING {A} g") == [1, "2-0", "2-0", [["c", "1"]]]


async def test_a_reader_misses_no_entry_that_is_added_before_it_finds_the_new_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    reader = servers.connect(4)
    await servers.ask(3, f"XADD {A} 1 f v")
    reader.send(f"XREAD BLOCK 0 STREAMS {A} $")
    assert await reader.take() == []
    servers.held |= {(4, 2), (4, 3)}
    servers.kill(1)
    assert await servers.ask(3, f"XLEN {A}") == 1  # a read waits for the new leader
    assert await servers.ask(3, f"XADD {A} 2 f v") == "2-0"
    servers.heal()
    assert await reader.replies(1) == [delivery("2-0")]


@pytest.mark.parametrize("number", [1, 4])
async def test_a_reader_does_not_wait_behind_an_entry_that_was_never_committed(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    writer, reader = servers.connect(1), servers.connect(number)
    await writer.ask(f"XADD {A} 1 f v")
    servers.held |= {(1, 2), (1, 3)}
    writer.send(f"XADD {A} 2 f lost")
    assert await writer.take() == []
    reader.send(f"XREAD BLOCK 0 STREAMS {A} $")
    await trio.sleep(4)
    servers.disconnect(1, 2)
    servers.disconnect(1, 3)
    servers.heal()
    await trio.sleep(4)
    assert await servers.ask(3, f"XADD {A} 2 f v") == "2-0"
    assert await reader.replies(1) == [delivery("2-0")]


@pytest.mark.parametrize("is_entry_undone", [False, True])
async def test_a_reader_that_blocks_in_an_undone_tick_misses_no_entry(
    servers: JoinedServers, autojump_clock: Clock, is_entry_undone: bool
) -> None:
    reader, writer = servers.connect(4), servers.connect(4)
    await writer.ask(f"XADD {A} 1 f v")
    if is_entry_undone:
        writer.send(f"XADD {A} 2 f undone")
    reader.send(f"XREAD BLOCK 0 STREAMS {A} $")
    keyspace = servers[1].node.keyspace
    servers.held.add((4, 1))
    assert await reader.take() == []
    keyspace.abandon_tick("ERR undone")
    servers.heal()
    await trio.sleep(0.5)
    assert len(await writer.take()) == is_entry_undone
    servers.held |= {(4, 2), (4, 3)}
    servers.kill(1)
    assert await servers.ask(3, f"XLEN {A}") == 1  # a read waits for the new leader
    assert await servers.ask(3, f"XADD {A} 2 f v") == "2-0"
    servers.heal()
    assert await reader.replies(1) == [delivery("2-0")]


async def test_deliveries_survive_the_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    await client.ask(*[f"XADD {A} {n} f v" for n in range(1, 200)], f"XGROUP CREATE {A} g 0")
    await client.ask(f"XREADGROUP GROUP g c COUNT 2 STREAMS {A} >", f"XACK {A} g 1")
    servers.kill(1)
    assert await client.ask(f"XLEN {A}") == 199
    assert await client.pipeline(
        f"XREADGROUP GROUP g c STREAMS {A} 0", f"XREADGROUP GROUP g d COUNT 1 STREAMS {A} >"
    ) == [delivery("2-0"), delivery("3-0")]


async def deliver_many(servers: JoinedServers, key: str = A) -> None:
    client = servers.connect(4)
    await client.ask(*[f"XADD {key} {n} f v" for n in range(1, 101)], f"XGROUP CREATE {key} g 0")
    await client.ask(f"XREADGROUP GROUP g few COUNT 2 STREAMS {key} >")
    await client.ask(f"XREADGROUP GROUP g many STREAMS {key} >")


async def test_the_next_leader_finishes_the_removal_of_a_consumer(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_limits(monkeypatch)
    await deliver_many(servers)
    assert await servers.ask(4, f"XGROUP DELCONSUMER {A} g many") == 98
    assert servers[1].node.keyspace.large.shortened
    servers.kill(1)
    for number, level in ((4, "QUORUM"), (2, "ONE"), (3, "ONE")):
        pending = await servers.ask(number, f"CONSISTENCY {level} XPENDING {A} g")
        assert pending == [2, "1-0", "2-0", [["few", "2"]]]
    assert await servers.ask(4, f"XGROUP DELCONSUMER {A} g many") == 0
    assert await servers.ask(4, f"COPY {A} {{{A}}}copy") == 1


@pytest.mark.parametrize("is_split", [False, True])
async def test_a_snapshot_brings_the_removal_of_a_consumer_to_a_new_leader(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, is_split: bool
) -> None:
    use_small_limits(monkeypatch)
    await deliver_many(servers, TAG)
    servers[1].node.expiry.is_active = False  # so no slice runs
    await servers.ask(1, f"XGROUP DELCONSUMER {TAG} g many")
    await save(servers)
    maps = Maps.starting_with(servers.map)
    if is_split:
        maps.split(1)
    maps.move(max(maps.newest.partitions) if is_split else 1, map(node_id, (4, 2, 3)))
    await follow(servers, maps)
    await servers.settle()
    assert servers[4].serving.replicas.transfers.installed
    assert records_left(servers[4]) == 99
    for number, level in ((1, "ALL"), (2, "ONE")):
        pending = await servers.ask(number, f"CONSISTENCY {level} XPENDING {TAG} g")
        assert pending == [2, "1-0", "2-0", [["few", "2"]]]


async def test_a_group_is_removed_at_once_while_a_node_could_not_finish_the_removal(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert servers.map is not None
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=16))
    use_small_limits(monkeypatch)
    await deliver_many(servers)
    assert await servers.ask(4, f"XGROUP DESTROY {A} g") == 1
    assert not servers[1].node.keyspace.large.shortened


@pytest.mark.parametrize("number", [1, 4])
async def test_a_blocked_reader_keeps_its_deadline(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    client, started = servers.connect(number), trio.current_time()
    client.send(f"XREAD BLOCK 3000 COUNT 1 STREAMS {A} $")
    await trio.sleep(2)
    await servers[1].serving.resign()
    assert await client.replies(1) == [None]
    assert 3 <= trio.current_time() - started < 3.5


async def test_commands_are_routed_by_their_real_keys(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(2)
    await client.ask(f"XADD {A} 1 f v", f"XGROUP CREATE {A} streams 0")
    assert await client.ask(f"XREADGROUP COUNT 1 GROUP streams {B} STREAMS {A} >") == delivery(
        "1-0"
    )
    assert await client.ask(f"CONSISTENCY ONE XREAD STREAMS {A} 0") == delivery("1-0")
    assert (await client.ask(f"XREAD STREAMS {A} {B} 0 0")).startswith("CROSSSLOT")


async def test_no_stream_is_created_while_a_node_could_not_read_it(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=2))
    for command in (
        f"XADD {A} * f v",
        f"XGROUP CREATE {A} g $ MKSTREAM",
        request("RESTORE", A, "0", payload_of(STREAM)),
    ):
        assert "when all nodes of the cluster are upgraded" in await servers.ask(4, command)


async def test_a_late_cycle_deletes_few_trimmed_entries_in_one_log_entry(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_limits(monkeypatch)
    client, node = servers.connect(1), servers[1].node
    node.expiry.is_active = False
    for key in [f"{{{A}}}{number}" for number in range(8)]:
        await client.ask(*[f"XADD {key} {n} f v" for n in range(1, 101)])
        assert await servers.ask(1, f"XTRIM {key} MAXLEN 1") == 99
    node.reactor.begin_tick()
    node.keyspace.large.clean_up(slices=200)
    node.reactor.end_tick()
    assert len(node.keyspace.large.shortened) >= 7
