"""Requests that a node has forwarded to itself, beside the commands that it runs directly."""

import pytest
import trio
from trio.abc import Clock

from tests.harness.joined_servers import KEYS, JoinedServers

A, B, C = KEYS.values()


@pytest.mark.parametrize(
    "ending",
    ["CLIENT KILL ID {}", "CLIENT UNBLOCK {}", "ACL DELUSER alice", "ACL SETUSER alice -blpop"],
)
async def test_nothing_is_popped_for_a_wait_that_has_ended(
    servers: JoinedServers, autojump_clock: Clock, ending: str
) -> None:
    worker = servers.connect(1)
    await worker.ask("ACL SETUSER alice on >a +@all ~*", "AUTH alice a")
    identifier = await worker.ask("CLIENT ID")
    worker.send(f"MGET {A} {B}", f"BLPOP {A} 0")  # BLPOP must take the route of MGET
    assert await worker.take() == [[None, None]]
    assert await servers.ask(1, ending.format(identifier), f"RPUSH {A} job", f"LLEN {A}") == 1
    assert [A, "job"] not in await worker.take()


async def test_a_long_pause_does_not_reorder_the_writes_of_a_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    pause_ms = 2 * servers[1].settings.cluster_forward_timeout_ms
    client = servers.connect(1)
    client.send(f"MSET {A} first {B} first", f"CLIENT PAUSE {pause_ms} WRITE", f"SET {A} second")
    replies = await client.replies(3)
    await trio.sleep(1)
    assert await client.ask(f"GET {A}") == "second"
    assert replies == ["OK"] * 3
