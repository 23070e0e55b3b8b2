"""A server never collects old reference cycles, so each cycle that it drops is a memory leak."""

import gc
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio
from trio.abc import Clock

from meridian_resp.session.session import Session
from tests.harness import collection_model
from tests.harness.joined_servers import KEYS, JoinedServers, joined

KEY, OTHER = f"{{{KEYS[1]}}}a", f"{{{KEYS[1]}}}b"
ELEMENTS = " ".join(map(str, range(1000, 1200)))
WRITES = [f"{name} {KEY} {ELEMENTS}" for name in ("SADD", "RPUSH", "HSET", "ZADD")]


@contextmanager
def no_dropped_cycles() -> Iterator[None]:
    while gc.collect():  # freeing the garbage of earlier tests can leave more of it
        pass
    gc.set_debug(gc.DEBUG_SAVEALL)
    try:
        yield
        gc.collect()
        kinds = [f"{type(one).__module__}.{type(one).__name__}" for one in gc.garbage]
    finally:
        gc.set_debug(0)
        gc.garbage.clear()
    assert not Counter(
        k for k in kinds if k.startswith(("meridian_resp.", "cluster.", "storage."))
    )


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    collection_model.use_small_limits(monkeypatch)


@pytest.mark.parametrize("via", [1, 4])
async def test_commands_and_clients(
    servers: JoinedServers, autojump_clock: Clock, via: int
) -> None:
    with no_dropped_cycles():
        client = servers.connect(via)
        for write in WRITES:
            await client.ask(write, f"COPY {KEY} {OTHER}", f"SORT {KEY}", f"DEL {KEY} {OTHER}")
        await client.ask("MSET a 1 b 2 c 3", "MGET a b c", "KEYS *", "SCAN 0", "WAIT 1 10")
        await client.ask("WATCH a", "MULTI", "INCR a", "LPOP a", "EXEC", f"BLPOP {KEY} 0.01")
        await client.ask("EVAL redis.call('lpop',KEYS[1]) 1 a", "FLUSHALL", "SUBSCRIBE c")
        await client.write(b"*x\r\n")
        client = servers.connect(via)
        client.send(f"BLPOP {KEY} 0")
        await trio.sleep(0.1)
        client.socket.reset()
        await trio.sleep(1)


async def test_lost_connections_and_leaderships(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    with no_dropped_cycles():
        await servers.ask(4, WRITES[0])
        servers.isolate(1)
        for via in (1, 4):
            servers.connect(via).send("MSET a 1 b 2 c 3", "KEYS *", f"BLPOP {OTHER} 1")
        await trio.sleep(3)
        servers.disconnect(1)
        servers.heal()
        await trio.sleep(10)
        assert await servers.ask(1, f"SCARD {KEY}") == 200


async def test_clients_that_leave_with_watches_or_pending_requests(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    with no_dropped_cycles():
        servers.held.add((4, 2))
        for command in (f"WATCH {KEY}", f"GET {KEYS[2]}"):
            client = servers.connect(4)
            client.send(command)
            await client.take()
            client.socket.reset()
            await client.take()
        servers.heal()
        await servers.ask(4, "PING")
        await trio.sleep(1)


@pytest.mark.parametrize("via", [1, 4])
async def test_clients_that_left_are_freed_before_their_timeout(
    servers: JoinedServers, autojump_clock: Clock, via: int
) -> None:
    """A session may hold megabytes of requests that it has not run yet."""

    def count_sessions() -> int:
        return sum(isinstance(one, Session) for one in gc.get_objects())

    gc.collect()
    before = count_sessions()
    clients = [servers.connect(via) for _ in range(10)]
    for client in clients:
        client.send(f"BLPOP {KEY} 100000")
    await trio.sleep(0.1)
    assert count_sessions() >= before + 10
    for client in clients:
        client.socket.reset()
    await trio.sleep(1)
    assert count_sessions() < before + 5  # each node still refers to its latest session


async def test_a_long_command_that_starts_again(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, WRITES[0])
    with no_dropped_cycles():
        client = servers.connect(1)
        client.send(f"SRANDMEMBER {KEY} -20000")
        while not servers[1].node.long_commands.slices:
            servers[1].tick()
        servers[1].cluster.set_map(None)
        assert (await client.replies(1))[0].startswith("CLUSTERDOWN")


async def test_the_memtable_of_a_follower_leaves_the_young_generations(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise the collector would first visit it when it is large, and pause the node."""
    monkeypatch.setattr("tests.harness.simulated_server.SEGMENT_BYTES", 8 << 20)
    async with joined() as servers:
        servers.kill(3)
        for start in range(0, 12_000, 1000):
            pairs = [f"{KEY}{number} 1" for number in range(start, start + 1000)]
            assert await servers.ask(1, f"MSET {' '.join(pairs)}") == "OK"
        gc.disable()
        try:
            # Only the follower writes from here on, so no other server has a reason to collect.
            await servers.start(3)
            await trio.sleep(5)
            young = {id(one) for generation in (0, 1) for one in gc.get_objects(generation)}
        finally:
            gc.enable()
        largest = max(servers[3].node.engine.store.memtables()[0].layers(), key=len)
        assert len(largest) >= 12_000
        assert id(largest) not in young
