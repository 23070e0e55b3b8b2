"""The statistics of a cluster node show what its clients have experienced."""

import pytest
import trio
from trio.abc import Clock

from meridian_resp.session.statistics import CommandStatistics
from tests.harness.joined_servers import KEYS, JoinedServers

OWN, REMOTE, _ = KEYS.values()


def increments(servers: JoinedServers, number: int) -> CommandStatistics:
    [found] = [one for one in servers[number].node.statistics().commands if one.name == "incr"]
    return found


@pytest.mark.parametrize("key", [OWN, REMOTE])
@pytest.mark.parametrize("prefix", ["", "CONSISTENCY ALL "])
async def test_duration_includes_the_wait_for_other_nodes(
    servers: JoinedServers, autojump_clock: Clock, key: str, prefix: str
) -> None:
    client = servers.connect(1)
    servers.held.update({(1, 2), (1, 3)})
    client.send(f"{prefix}INCR {key}")
    assert await client.take() == []
    await trio.sleep(0.3)
    servers.heal()
    assert await client.take() == [1]
    assert sum(increments(servers, 1).duration_buckets) == 1
    assert 0.299 < increments(servers, 1).duration_sum < 0.5


async def test_leader_counts_a_forwarded_request_separately(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"INCR {REMOTE}")
    await servers.ask(1, "MULTI", f"INCR {REMOTE}", "EXEC")
    assert increments(servers, 2).calls_by_consistency == {"forwarded": 2, "QUORUM": 0}
    assert not any(increments(servers, 2).duration_buckets)


@pytest.mark.parametrize("key", [OWN, REMOTE])
async def test_missing_quorum_counts_as_an_error_at_the_node_of_the_client(
    servers: JoinedServers, autojump_clock: Clock, key: str
) -> None:
    servers.isolate(3)
    await servers.connect(1).pipeline(*[f"CONSISTENCY ALL INCR {key}"] * 2)
    assert servers[1].node.statistics().errors_by_code == {"NOQUORUM": 2}
    assert servers[2].node.statistics().errors_by_code == {}
    assert increments(servers, 1).errors == 2


async def test_requests_are_timed_after_many_snapshots(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """The pending reply of SYNC is never settled, so a sample of it would stay forever."""
    for _ in range(40):
        servers.connect(1).send("SYNC")
        await servers.settle()
    await servers.ask(1, f"INCR {OWN}")
    assert sum(increments(servers, 1).duration_buckets) == 1
