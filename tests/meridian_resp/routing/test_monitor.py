"""MONITOR shows a command once on the client's node, and once on another node that runs it."""

import pytest
from trio.abc import Clock

from tests.harness.joined_servers import KEYS, JoinedServers

A, B = KEYS[1], KEYS[2]
EVAL = f"EVAL return(redis.call('GET',KEYS[1])) 1 {A}"


async def monitored(servers: JoinedServers, number: int, commands: list[str]) -> str:
    """Sends a pipeline to a server; returns the names that a monitor of server 1 gets."""
    monitor = servers.connect(1)
    await monitor.ask("MONITOR")
    await servers.ask(number, *commands)
    return " ".join(line.split('"')[1] for line in await monitor.take())


@pytest.mark.parametrize(
    ("commands", "names"),
    [
        ([f"MSET {A} 1 {B} 2"], "MSET"),
        (["KEYS *"], "KEYS"),
        ([f"WATCH {A}", f"INCR {A}"], "WATCH INCR"),
        ([f"WATCH {A}", EVAL], "WATCH EVAL GET"),
        ([f"MGET {A} {B}", "MULTI", f"INCR {A}", EVAL, "EXEC"], "MGET MULTI EXEC INCR EVAL GET"),
    ],
)
async def test_a_request_that_a_node_forwards_to_itself_is_shown_once(
    servers: JoinedServers, autojump_clock: Clock, commands: list[str], names: str
) -> None:
    assert await monitored(servers, 1, commands) == names


async def test_a_leader_shows_the_requests_of_other_nodes(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    commands = [EVAL, "MULTI", f"INCR {A}", "EXEC"]
    assert await monitored(servers, 4, commands) == "EVAL GET INCR EXEC"


async def test_passwords_are_not_shown(servers: JoinedServers, autojump_clock: Clock) -> None:
    monitor = servers.connect(1)
    await monitor.ask("MONITOR")
    await servers.ask(1, "COMMAND GETKEYS MIGRATE host 1 key 0 1 AUTH sesame")
    (line,) = await monitor.take()
    assert line.endswith('"MIGRATE"' + 7 * ' "(redacted)"')
