"""Collections that stay on disk, while storage lags behind the log and leaders change."""

from random import Random

import pytest
import trio
from trio.abc import Clock

from meridian_resp.config.choices import Permission
from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.stored_elements import StoredElements
from meridian_resp.keyspace.values import Entry
from tests.harness.collection_model import use_small_limits
from tests.harness.effort import effort
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.harness.on_disk import keep_on_disk
from tests.harness.point_commands import Reference, filling, random_commands

#: Server 1 leads their slot.
TAG = f"{{{KEYS[1]}}}"
READS = [
    one.replace("@", TAG)
    for one in ("HMGET @h e1 e30", "LRANGE @l -3 -1", "SISMEMBER @s e30", "XINFO STREAM @x")
]


@pytest.fixture(autouse=True)
def on_disk(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_limits(monkeypatch)
    keep_on_disk(monkeypatch)


async def compare_across_leaders(autojump_clock: Clock, seed: int) -> None:
    """Several clients write before the first is committed, so that storage is ticks behind."""
    rng, expected = Random(seed), Reference(enable_debug_command=Permission.YES)
    expected.replies(*filling(TAG))
    async with joined(4) as servers:
        await servers.ask(4, *filling(TAG))
        for number in range(40):
            if number % 20 == 5:
                servers.kill(1)
                await trio.sleep(3)
            elif number % 20 == 15:
                await servers.start(1)
                await servers.settle()
            for server in servers.running.values():
                server.node.keyspace.cache_bytes_max = rng.choice([0, 1 << 30])
            servers.held = {(one, other) for one in (1, 2, 3) for other in (1, 2, 3)}
            sent = []
            for _ in range(6):
                client, commands = servers.connect(4), random_commands(rng, TAG)
                client.send(*commands)
                await trio.sleep(0.001)
                sent.append((client, commands))
                if any(
                    one.startswith(("COPY", "LTRIM", "XTRIM", "XADD", "LPOP", "RPOP"))
                    for one in commands
                ):
                    servers.held.clear()  # a long removal waits for its commits
                    servers.wakeup.ring()
                    await trio.sleep(0.01)
            servers.heal()
            for client, commands in sent:
                assert repr(await client.replies(len(commands))) == expected.replies(*commands)
        await trio.sleep(1)
        for number in (1, 2, 3):
            found = await servers.connect(number).pipeline("CONSISTENCY ONE", *READS)
            assert repr(found[1:]) == expected.replies(*READS)


@pytest.mark.parametrize("seed", range(effort(1, 20)))
async def test_replies_are_those_of_whole_values(autojump_clock: Clock, seed: int) -> None:
    await compare_across_leaders(autojump_clock, seed)


async def test_the_comparison_finds_an_overlay_that_forgets_uncommitted_changes(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def forget(self: StoredElements) -> bool:
        self._overlay.clear()
        self._written.clear()
        self.seen.clear()
        return False

    monkeypatch.setattr(StoredElements, "forget_applied", forget)
    with pytest.raises(ExceptionGroup) as caught:
        await compare_across_leaders(autojump_clock, 0)
    assert caught.group_contains(AssertionError)


async def test_a_collection_leaves_the_cache_before_its_elements_are_committed(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.held |= {(2, 1), (3, 1)}
    commands = [f"RPUSH {TAG}l a b c", f"RPOP {TAG}l", f"LPOP {TAG}l", f"LRANGE {TAG}l 0 -1"]
    clients = [servers.connect(1) for _ in commands]
    for client, command in zip(clients, commands, strict=True):
        client.send(command)
        assert await client.take() == []
    entry = servers[1].node.keyspace.databases[0].peek(f"{TAG}l".encode())
    assert isinstance(entry, Entry) and isinstance(entry.value, Unloaded)
    servers.heal()
    assert [await client.replies(1) for client in clients] == [[3], ["c"], ["a"], [["b"]]]


async def test_a_replica_answers_point_reads_itself(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, *filling(TAG))
    expected = await servers.connect(1).pipeline(*READS[:3])
    await trio.sleep(1)
    servers.held |= {(2, 1)}
    client = servers.connect(2)
    client.send("CONSISTENCY ONE", *READS[:3])
    assert await client.take() == ["OK", *expected]


async def test_changes_of_a_deposed_leader_vanish(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, *filling(TAG))
    before = await servers.connect(1).pipeline(*READS)
    servers.isolate(1)
    servers.connect(1).send(f"HDEL {TAG}h e30", f"RPOP {TAG}l", f"XADD {TAG}x * f v")
    await trio.sleep(5)
    servers.disconnect(1)
    servers.heal()
    await servers.settle()
    assert await servers.connect(1).pipeline(*READS) == before


async def test_commits_that_lag_behind_steady_writes_lose_none_and_leave_the_overlay(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    key = f"{TAG}h"
    await servers.ask(1, *filling(TAG))
    await trio.sleep(0.1)
    await servers.ask(1, f"HLEN {key}")
    servers.latency = lambda: 0.002
    clients = [servers.connect(1) for _ in range(50)]
    for number, client in enumerate(clients):
        client.send(f"HINCRBY {key} count 1", f"HSET {key} new{number} v")
        await trio.sleep(0.001)
    entry = servers[1].serving.replicas.served[1].database.peek(key.encode())
    assert isinstance(entry, Entry) and isinstance(entry.value, Unloaded) and entry.value.stored
    assert 1 < len(entry.value.stored._overlay) < 20
    assert [(await one.replies(2))[0] for one in clients] == [*range(1, 51)]
