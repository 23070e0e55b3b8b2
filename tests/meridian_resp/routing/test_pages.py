"""Long strings in pages, at replicas and across changes of the leader."""

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from storage.keys import SYSTEM_PREFIX, owner_of
from storage.records import encode_tombstone
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import TAG, follow
from tests.meridian_resp.routing.test_large_collections import stored_elements
from tests.meridian_resp.routing.test_repair import compare, repaired, wait_until
from tests.meridian_resp.types.strings.test_pages import PAGES, TEXT
from tests.sim.replication.maps import Maps

A, B, _ = KEYS.values()


async def test_the_next_leader_continues_with_the_committed_pages(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(4, request("SET", A, TEXT), f"APPEND {A} a")
    servers.isolate(1)
    lost = servers.connect(1)
    lost.send(f"SETRANGE {A} 4094 lost")
    await trio.sleep(3)
    assert await servers.ask(4, f"APPEND {A} b") == len(TEXT) + 2
    servers.heal()
    await servers.settle()
    servers.kill(2, loses_power=True)
    assert await servers.ask(1, f"MGET {A} {B}") == [TEXT + "ab", None]
    assert await servers.ask(1, f"CONSISTENCY ONE GETRANGE {A} 4090 4099") == TEXT[4090:4100]


async def test_a_replica_answers_at_one_with_and_without_a_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, request("SETRANGE", A, 9000, TEXT))
    expected = "\0" * 9000 + TEXT
    for leader in ("alive", "dead"):
        await trio.sleep(3)
        assert await servers.ask(2, f"CONSISTENCY ONE GET {A}") == expected, leader
        assert await servers.ask(2, f"CONSISTENCY ONE GETBIT {A} 0") == 0
        servers.held = {(2, 1)}  # these reads do not go to the leader
        assert await servers.ask(2, f"CONSISTENCY ONE STRLEN {A}") == len(expected)
        assert await servers.ask(2, f"CONSISTENCY ONE GETRANGE {A} -9 -1") == TEXT[-9:]
        servers.heal()
        for number in {1, 3} & set(servers.running):
            servers.kill(number)


async def test_pages_move_in_a_snapshot(servers: JoinedServers, autojump_clock: Clock) -> None:
    await servers.ask(1, request("SETRANGE", TAG, 0, TEXT), "SAVE", f"APPEND {TAG} a")
    maps = Maps.starting_with(servers.map)
    maps.move(1, map(node_id, (4, 2, 3)))
    await follow(servers, maps)
    await servers.settle()
    assert stored_elements(servers[4]) == PAGES
    assert await servers.ask(1, f"APPEND {TAG} b", f"GET {TAG}") == TEXT + "ab"


async def test_repair_restores_a_lost_page(servers: JoinedServers, autojump_clock: Clock) -> None:
    await servers.ask(1, request("SETRANGE", A, 0, TEXT))
    await trio.sleep(1)
    store = servers[3].engine.store
    first = next(key for key, _ in store.scan(b"", SYSTEM_PREFIX) if owner_of(key))
    store.apply([(first, encode_tombstone(1))], 1)
    assert await compare(servers) == {"equal": 2, "wrong": 1}
    await wait_until(autojump_clock, lambda: repaired(servers)[2])
    assert await compare(servers) == {"equal": 3}


async def test_strings_stay_whole_until_all_nodes_can_read_pages(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    for protocol, pages in ((4, 0), (5, PAGES)):
        assert servers.map is not None
        servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=protocol))
        await servers.ask(4, request("SETRANGE", A, 0, TEXT), f"BITFIELD {A} SET u8 0 97")
        await trio.sleep(1)
        assert stored_elements(servers[2]) == pages
        assert await servers.ask(4, f"GET {A}") == "a" + TEXT[1:]


async def test_a_string_that_leaves_the_cache_keeps_its_uncommitted_pages(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    keep_on_disk(monkeypatch)
    await servers.ask(1, request("SETRANGE", A, 0, TEXT))
    servers.held = {(1, 2), (1, 3)}
    clients = [servers.connect(1) for _ in range(6)]
    commands = [f"SETRANGE {A} 0 new", *["PING"] * 4, f"GETRANGE {A} 0 2"]
    for client, command in zip(clients, commands, strict=True):
        client.send(command)
        await trio.sleep(0.001)
    servers.heal()
    assert await clients[-1].replies(1) == ["new"]
