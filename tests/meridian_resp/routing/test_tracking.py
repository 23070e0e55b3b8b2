"""Client-side caching in a cluster. Server 1 leads the key A, 2 follows, 4 has no copy."""

from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock as Clock

from tests.harness.joined_servers import KEYS, Client, JoinedServers, joined
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()
EVERYTHING = ["invalidate", None]


def invalidation(key: str) -> list[Any]:
    return ["invalidate", [key]]


async def tracking(servers: JoinedServers, number: int, options: str = "") -> Client:
    client = servers.connect(number)
    client.send("HELLO 3", f"CLIENT TRACKING ON {options}".strip())
    assert (await after(client, 0.1))[1] == "OK"
    return client


async def after(client: Client, seconds: float) -> list[Any]:
    await trio.sleep(seconds)
    return await client.take()


@pytest.mark.parametrize("number", [1, 2, 4])
async def test_changes_are_reported_through_any_node(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    cache = await tracking(servers, number)
    for read in (
        [f"GET {A}"],
        [f"MGET {B} {A}"],
        ["MULTI", f"CONSISTENCY ONE GET {A}", "EXEC"],
        [f"EVAL return(redis.call('get',KEYS[1])) 1 {A}"],
    ):
        await cache.ask(*read)
        await servers.ask(3, f"INCR {A}", f"INCR {A}", f"INCR {C}")
        assert await after(cache, 0.1) == [invalidation(A)]
    await cache.ask(f"GET {A}")
    assert await cache.pipeline(f"SET {A} 1 PX 500") == ["OK", invalidation(A)]
    await cache.ask(f"GET {A}")
    assert await after(cache, 2) == [invalidation(A)]
    await servers.ask(3, f"HSET {A} f 1 g 1", f"HPEXPIRE {A} 500 FIELDS 1 f")
    assert await cache.ask(f"HLEN {A}") == 2
    assert await after(cache, 2) == [invalidation(A)]
    await servers.ask(3, "FLUSHALL")
    assert EVERYTHING in await after(cache, 0.1)


@pytest.mark.parametrize("number", [1, 4])
@pytest.mark.parametrize("redirects", ["no", "yes"])
async def test_a_flush_without_keys_invalidates_everything(
    servers: JoinedServers, autojump_clock: Clock, number: int, redirects: str
) -> None:
    cache = await tracking(servers, number)
    await servers.ask(number, f"CONFIG SET cluster-redirects {redirects}", "FLUSHALL")
    await after(cache, 0.1)
    for flush in ("FLUSHALL", "FLUSHDB"):
        assert await servers.ask(number, flush) == "OK"
        assert EVERYTHING in await after(cache, 0.1)
    assert await after(cache, 2) == []


@pytest.mark.parametrize("number", [1, 4])
@pytest.mark.parametrize("options", ["NOLOOP", "NOLOOP BCAST"])
async def test_noloop_hides_only_the_own_writes(
    servers: JoinedServers, autojump_clock: Clock, number: int, options: str
) -> None:
    cache, other = await tracking(servers, number, options), servers.connect(3)
    assert await cache.pipeline(f"GET {A}", f"INCR {A}", f"GET {A}") == [None, 1, "1"]
    assert await after(cache, 0.1) == []
    assert await other.ask("CLIENT ID") == await cache.ask("CLIENT ID")
    await other.ask(f"INCR {A}")
    assert await after(cache, 0.1) == [invalidation(A)]


async def test_a_change_is_reported_when_it_is_committed(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    caches = [await tracking(servers, number, "BCAST") for number in (1, 4)]
    servers.held |= {(1, 2), (1, 3)}
    assert await servers.ask(1, f"CONSISTENCY ONE SET {A} 1") == "OK"
    assert [await after(cache, 0.1) for cache in caches] == [[], []]
    servers.heal()
    assert [await after(cache, 0.1) for cache in caches] == [[invalidation(A)]] * 2


async def test_no_invalidation_overtakes_the_reply_of_its_read(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    direct, receiver = await tracking(servers, 4), await tracking(servers, 4)
    redirected = await tracking(servers, 4, f"REDIRECT {await receiver.ask('CLIENT ID')}")
    servers.held.add((1, 3))
    for cache in (direct, redirected):
        cache.send(f"CONSISTENCY ALL GET {A}")
    assert await after(direct, 0.1) == []
    assert await servers.ask(2, f"SET {A} 1") == "OK"
    assert await after(direct, 0.1) == await receiver.take() == []
    servers.heal()
    assert await after(direct, 0.1) == [None, invalidation(A)]
    assert (await redirected.take(), await receiver.take()) == ([None], [invalidation(A)])


@pytest.mark.parametrize("options", ["", "BCAST"])
async def test_no_cache_is_filled_from_a_follower(
    servers: JoinedServers, autojump_clock: Clock, options: str
) -> None:
    cache = await tracking(servers, 2, options)
    reader = servers.connect(2) if options else cache
    servers.held.add((1, 2))
    await servers.ask(1, f"SET {A} 1")
    reader.send(f"CONSISTENCY ONE GET {A}")
    assert await after(reader, 0.1) == []
    servers.heal()
    assert (await after(reader, 0.1))[0] == "1"


@pytest.mark.parametrize("event", ["kill", "disconnect", "silence", "stop", "split"])
async def test_everything_is_invalidated_when_a_route_is_lost(
    servers: JoinedServers, autojump_clock: Clock, event: str
) -> None:
    cache, idle = await tracking(servers, 4), await tracking(servers, 4)
    await cache.ask(f"GET {A}")
    if event == "kill":
        servers.kill(1)
    elif event == "disconnect":
        servers.disconnect(1, 4)
    elif event == "silence":
        servers.held.add((1, 4))
    elif event == "stop":
        await servers.stop(1)
    else:
        assert servers.map is not None
        (maps := Maps.starting_with(servers.map)).split(1)
        servers.set_map(maps.newest)
    assert (await after(cache, 2), await idle.take()) == ([EVERYTHING], [])
    servers.heal()
    await trio.sleep(1)
    assert await cache.pipeline(f"GET {A}") == [None]
    await servers.ask(3, f"SET {A} 1")
    assert await after(cache, 0.1) == [invalidation(A)]


async def test_a_value_that_was_never_committed_is_invalidated(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    cache = await tracking(servers, 1, "NOLOOP")
    servers.isolate(1)
    assert await cache.ask("CONSISTENCY ONE", f"SET {A} lost", f"GET {A}") == "lost"
    assert EVERYTHING in await after(cache, 2)


async def test_broadcast_clients_are_warned_until_all_leaders_are_heard(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """They may fill their caches through other nodes."""
    cache = await tracking(servers, 4, "BCAST")
    servers.held.add((1, 4))
    await after(cache, 2)
    assert EVERYTHING in await after(cache, 2)
    servers.heal()
    assert EVERYTHING in await after(cache, 0.7)
    assert await after(cache, 3) == []


async def test_leaders_stop_reporting_when_the_last_client_has_left(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    cache, state = await tracking(servers, 4), servers[1].node.keyspace.state
    assert state.observers
    cache.socket.reset()
    await trio.sleep(1)
    assert not state.observers


async def test_tracking_is_refused_while_a_node_could_not_report_changes(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=3))
    assert "Upgrade all nodes" in await servers.ask(4, "CLIENT TRACKING ON")


async def test_tracking_that_began_before_an_old_map_is_invalidated_each_second(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.kill(4)
    await servers.start(4, is_confirmed=False)
    cache = await tracking(servers, 4)
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=3))
    await after(cache, 2)
    assert (await cache.pipeline(f"GET {A}"))[0] is None
    assert await after(cache, 2) == [EVERYTHING]


async def test_tracking_that_began_before_an_old_map_is_invalidated_when_the_version_rises(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.kill(4)
    await servers.start(4, is_confirmed=False)
    cache = await tracking(servers, 4)
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=3))
    await after(cache, 2)
    assert await cache.pipeline(f"GET {A}") == [None]
    await servers.ask(1, f"SET {A} 1")
    assert await cache.take() == []
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=4))
    assert await after(cache, 3) == [EVERYTHING]


async def test_a_split_read_is_not_cached_from_a_follower_without_a_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    cache = await tracking(servers, 2)
    servers.isolate(2)
    await trio.sleep(2)
    await servers.ask(1, f"SET {A} 1")
    assert str(await cache.ask(f"CONSISTENCY ONE MGET {A} {C}")).startswith("NOQUORUM")


async def test_a_write_that_misses_its_quorum_invalidates_everything(
    autojump_clock: Clock,
) -> None:
    async with joined(4, quorum_timeout_ms=100) as servers:
        cache = await tracking(servers, 4)
        await cache.ask(f"GET {A}")
        servers.held |= {(2, 1), (3, 1)}
        assert (await servers.ask(1, f"SET {A} 1")).startswith("NOQUORUM")
        servers.heal()
        assert await after(cache, 0.1) == [EVERYTHING]
        assert await cache.ask(f"GET {A}") == "1"
