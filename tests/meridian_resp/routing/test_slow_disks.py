"""Partitions get leaders even if an fsync takes longer than the election timeout."""

import pytest
import trio
from trio.testing import MockClock

from tests.harness.joined_servers import KEYS, JoinedServers, joined

#: The fsyncs for some partitions delay the messages of the others.
PARTITIONS = 32


def count_served(servers: JoinedServers) -> int:
    return sum(len(server.serving.replicas.served) for server in servers.running.values())


@pytest.mark.parametrize(
    ("fsync_s", "within_s"),
    [({2: 3.0}, 12), ({3: 3.0}, 24), ({2: 1.0, 3: 1.1}, 4), ({2: 2.5, 3: 2.6}, 10)],
    ids=str,
)
async def test_after_the_loss_of_a_node(
    autojump_clock: MockClock, fsync_s: dict[int, float], within_s: int
) -> None:
    async with joined(partitions=PARTITIONS) as servers:
        servers.journal_fsync_s = fsync_s
        servers.kill(1)
        await trio.sleep(within_s)
        assert count_served(servers) == PARTITIONS


@pytest.mark.parametrize("fsync_s", [0.6, 1.0, 2.5])
async def test_after_a_restart_of_all_nodes(autojump_clock: MockClock, fsync_s: float) -> None:
    """The preferred leaders also take over, which needs further elections."""
    async with joined(partitions=PARTITIONS) as servers:
        servers.journal_fsync_s = {number: fsync_s + number / 50 for number in (1, 2, 3)}
        for number in (1, 2, 3):
            servers.kill(number)
        for number in (1, 2, 3):
            await servers.start(number)
            await trio.sleep(1.3)
        await trio.sleep(10 + 6 * fsync_s)
        for _ in range(15):
            assert count_served(servers) == PARTITIONS
            await trio.sleep(1)
        await servers.settle()


async def test_a_preferred_leader_that_is_too_slow_to_take_over_is_asked_rarely(
    autojump_clock: MockClock,
) -> None:
    async with joined() as servers:
        servers.kill(2)
        await trio.sleep(3)
        servers.journal_fsync_s = {2: 1.5}
        await servers.start(2)
        client, stalls = servers.connect(1), 0
        for _ in range(200):
            await trio.sleep(0.4)
            asked_at = trio.current_time()
            await client.ask(f"INCR {KEYS[2]}")
            stalls += trio.current_time() > asked_at + 0.3
        assert 0 < stalls <= 4
        servers.journal_fsync_s = {2: 0}
        await trio.sleep(60)
        await servers.settle()


async def test_a_replica_catches_up_although_each_answer_arrives_after_the_next_probe(
    autojump_clock: MockClock,
) -> None:
    async with joined() as servers:
        servers.kill(3)
        assert await servers.ask(1, f"SET {KEYS[1]} v") == "OK"
        servers.journal_fsync_s = {3: 1.2}
        await servers.start(3)
        state = servers[3].serving.replicas.core.state
        for _ in range(40):
            state.save(state.groups[2])  # as in the elections of other partitions
            await trio.sleep(0.2)
        assert 1 not in servers[1].node.replication().degraded
