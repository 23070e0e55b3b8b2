"""A forwarded pipeline may take longer than `cluster-forward-timeout` while it advances."""

from __future__ import annotations

import pytest
import trio
from trio.testing import MockClock

from meridian_resp.session.session import Session
from tests.harness.joined_servers import KEYS, joined

KEY = KEYS[1]


@pytest.mark.parametrize("is_partition_full", [False, True])
async def test_requests_wait_for_the_slow_ones_before_them(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, is_partition_full: bool
) -> None:
    async with joined(4, cluster_forward_timeout_ms=500) as servers:
        client, turns = servers.connect(4), servers[1].node.turns
        await client.ask(*[f"GET {KEY}"] * 100)  # after short replies, more is forwarded at once
        execute_one = turns.execute_one

        def execute_slowly(session: Session, arguments: list[bytes]) -> None:
            autojump_clock.jump(0.001)
            execute_one(session, arguments)

        monkeypatch.setattr(turns, "execute_one", execute_slowly)
        if is_partition_full:
            servers.held = {(2, 1), (3, 1)}
            servers.connect(1).send(f"RPUSH {{{KEY}}}list" + f" {'v' * 600_000}" * 2)
            await trio.sleep(0.01)
        client.send(*[f"INCR {KEY}"] * 2000)
        await trio.sleep(0.01)
        servers.heal()
        assert await client.replies(2000) == list(range(1, 2001))


async def test_requests_wait_for_a_partition_that_is_full_again_and_again(
    autojump_clock: MockClock,
) -> None:
    async with joined(4, cluster_forward_timeout_ms=500) as servers:
        client = servers.connect(4)
        await client.ask(f"SET {KEY} {'v' * 40_000}", *[f"STRLEN {KEY}"] * 100)
        servers.latency = lambda: 0.05
        copies = [f"COPY {KEY} {{{KEY}}}{number}" for number in range(400)]
        servers[1].settings.tick_time_max_us = 0
        assert await client.pipeline(*copies) == [1] * 400
