"""`maxmemory` in a cluster: each node limits the partitions that it leads."""

import pytest
import trio
from trio.abc import Clock

from tests.harness.joined_servers import KEYS, JoinedServers
from tests.meridian_resp.routing.test_levels import fill_disk

A, B, C = KEYS.values()
#: After this time, a node loads the partitions that it leads in place of another one.
BORROWED_S = 60
LIMIT = 40_000


async def limit(servers: JoinedServers, policy: str) -> None:
    for number in servers.running:
        command = f"CONFIG SET maxmemory {LIMIT} maxmemory-policy {policy}"
        assert await servers.ask(number, command) == "OK"


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-lru", "volatile-ttl"])
async def test_a_cache_keeps_its_size_across_changes_of_leader(
    servers: JoinedServers, autojump_clock: Clock, policy: str
) -> None:
    async def fill(prefix: str) -> None:
        commands = [f"SETEX {prefix}{n} {1000 + n} {'x' * 700}" for n in range(170)]
        assert set(await servers.connect(4).pipeline(*commands)) == {"OK"}
        await check()

    async def check() -> None:
        await trio.sleep(2)
        sizes = [await servers.ask(number, "DBSIZE") for number in servers.running]
        assert 35 < max(sizes) <= 42
        assert len(await servers.ask(4, "KEYS *")) == sum(sizes)

    await limit(servers, policy)
    await fill("first")
    servers.kill(1)
    await trio.sleep(BORROWED_S)
    await check()
    await fill("second")
    await servers.start(1)
    await limit(servers, policy)
    await servers.settle()
    await fill("third")


async def test_uncommitted_evictions_do_not_cause_more(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "allkeys-lru")
    client = servers.connect(1)
    await client.pipeline(*[f"SET {{{A}}}{number} 1" for number in range(220)])
    servers.isolate(1)
    for number in range(220, 260):
        await client.ask(f"CONSISTENCY ONE SET {{{A}}}{number} 1")
    assert 220 < await client.ask("DBSIZE") < 260


async def test_a_key_that_is_deleted_twice_does_not_return(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "allkeys-lru")
    client = servers.connect(1)
    await client.ask(f"SET {A} old", "CONSISTENCY ONE")
    servers.held = {(2, 1), (3, 1)}
    await client.ask(f"DEL {A}")
    await client.ask(f"SET {A} again")
    await trio.sleep(0.05)
    servers.isolate(1)
    await client.ask(f"DEL {A}")
    servers.held = {(1, 2), (1, 3)}
    servers.wakeup.ring()
    await client.take()
    assert await client.ask(f"GET {A}") is None


async def test_a_deleted_key_does_not_return_when_the_limit_is_set_again(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "allkeys-lru")
    client = servers.connect(1)
    await client.ask("CONSISTENCY ONE")
    for bytes_max in (0, LIMIT):
        await client.ask(f"SET {A} old")
        await trio.sleep(0.05)
        servers.held = {(2, 1), (3, 1)}
        assert await client.ask(f"DEL {A}") == 1
        await client.ask(f"CONFIG SET maxmemory {bytes_max}")
        await client.ask(f"GET {A}")
        servers.heal()
        await trio.sleep(0.05)
        assert await servers.ask(2, f"GET {A}") is None


async def test_a_full_node_refuses_writes_only_for_its_own_keys(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "noeviction")
    assert await servers.ask(1, f"SET {A} {'x' * LIMIT}") == "OK"
    for number in (1, 2):
        assert (await servers.ask(number, f"SET {A} 1")).startswith("OOM")
        assert "EXECABORT" in await servers.ask(number, "MULTI", f"SET {A} 1", "EXEC")
        assert await servers.ask(number, f"SET {B} 1") == "OK"
        assert await servers.ask(number, "MULTI", f"SET {B} 1", "EXEC") == ["OK"]


async def test_a_new_leader_evicts_before_the_expiry_sweep_has_found_the_keys(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "volatile-ttl")
    for number in range(30):
        await servers.ask(1, f"SETEX {{{A}}}{number} 1000 {'x' * 700}")
        await servers.ask(2, f"SET {{{B}}}{number} {'x' * 700}")
    servers[2].node.expiry.is_active = False
    servers.kill(1)
    await trio.sleep(BORROWED_S + 2)
    assert await servers.ask(2, f"SET {B} 1") == "OK"
    assert await servers.ask(2, "DBSIZE") < 50


async def test_the_leader_refuses_a_transaction_whose_script_may_get_oom(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "noeviction")
    await servers.ask(1, f"SET {A} {'x' * LIMIT}")
    script = "return(redis.call('set',KEYS[1],1))"
    for number in (1, 2):
        reply = await servers.ask(number, "MULTI", f"DEL {A}", f"EVAL {script} 1 {A}", "EXEC")
        assert reply.startswith("EXECABORT") and await servers.ask(number, f"EXISTS {A}") == 1
        assert await servers.ask(number, "MULTI", f"EVAL {script} 1 {B}", "EXEC") == ["OK"]


async def test_a_new_leader_indexes_only_the_expiring_keys_of_its_new_partition(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(2, *[f"SETEX {{{key}}}{n} 10 1" for key in (A, B) for n in range(20)])
    servers.kill(1)
    await trio.sleep(3)
    assert len(servers[2].node.keyspace.expiry_index) == 40
    await trio.sleep(8)
    assert await servers.ask(2, "DBSIZE") == 0


@pytest.mark.parametrize("stopped", [(3,), (1, 2, 3)])
@pytest.mark.parametrize(("away_s", "is_evicted"), [(20, False), (70, True)])
async def test_a_restart_causes_evictions_only_if_a_node_stays_away(
    servers: JoinedServers,
    autojump_clock: Clock,
    stopped: tuple[int, ...],
    away_s: int,
    is_evicted: bool,
) -> None:
    await limit(servers, "allkeys-lru")
    writes = [f"SET {{{key}}}{n} {'x' * 700}" for key in (A, B, C) for n in range(30)]
    await servers.ask(4, *writes)
    for number in stopped:
        servers.kill(number)
    for number in stopped[:-1]:
        await servers.start(number)
    await limit(servers, "allkeys-lru")
    await trio.sleep(away_s)
    await servers.start(3)
    await servers.settle()
    assert (len(await servers.ask(4, "KEYS *")) < len(writes)) == is_evicted


async def test_evictions_that_a_failed_append_undoes_are_not_counted(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await limit(servers, "allkeys-lru")
    await servers.ask(1, f"SET {A} {'x' * 30_000}")
    fill_disk(servers, 1)
    assert (await servers.ask(1, f"SET {{{A}}}new {'x' * 30_000}")).startswith("UNKNOWN")
    assert "evicted_keys:0\r\n" in await servers.ask(1, "INFO stats")
