"""An fsync of the log neither fails nor returns, as on a network volume that is gone."""

from collections.abc import Callable
from typing import Any

import trio
from trio.abc import Clock

from storage.engine import Engine
from storage.keys import slot_of
from tests.harness.joined_servers import KEYS, joined
from tests.harness.simulated_server import LiveClient, serving


def delay_syncs(autojump_clock: Clock, engine: Engine, seconds: float, count: int = 1) -> None:
    delays = [seconds] * count

    async def run(call: Callable[..., Any], *arguments: object) -> Any:
        await trio.sleep(delays.pop() if delays else 0)
        return call(*arguments)

    engine._syncer._run_blocking = run


async def test_writes_are_refused_until_the_fsync_returns(autojump_clock: Clock) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        delay_syncs(autojump_clock, server.engine, 60)
        assert await client.ask("INCR a") == b":1\r\n"
        await trio.sleep(30)
        assert b"an fsync has not returned within 20 s" in await client.ask("INCR a")
        assert await client.ask("GET a") == b"$1\r\n1\r\n"
        await trio.sleep(35)
        assert await client.ask("INCR a") == b":2\r\n"


async def test_slow_syncs_in_a_row_refuse_nothing(autojump_clock: Clock) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        delay_syncs(autojump_clock, server.engine, 15, count=4)
        for number in range(1, 70):
            assert await client.ask("INCR a") == b":%d\r\n" % number
            await trio.sleep(1)


async def test_a_leader_hands_over_and_catches_up_afterwards(autojump_clock: Clock) -> None:
    key = KEYS[1]
    async with joined() as servers:
        delay_syncs(autojump_clock, servers[1].engine, 60)
        assert await servers.ask(1, f"INCR {key}") == 1
        await trio.sleep(30)
        assert servers[1].serving.replicas.by_slot[slot_of(key.encode())] is None
        assert await servers.ask(1, f"CONSISTENCY LINEARIZABLE INCR {key}") == 2
        await trio.sleep(40)
        await servers.settle()
        assert await servers.ask(1, f"CONSISTENCY ALL INCR {key}") == 3
