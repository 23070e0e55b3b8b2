"""Collections with one record per element in replicated partitions."""

from collections.abc import AsyncIterator
from random import Random
from typing import Any

import pytest
import trio
from trio.abc import Clock
from trio.testing import MockClock

from cluster.raft import Role
from cluster.replication import sender
from meridian_resp.config.choices import AppendFsync
from meridian_resp.keyspace import slices
from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.database import Database
from meridian_resp.keyspace.jobs import Job, Steps
from meridian_resp.routing.forwarding import STOPPING
from storage.keys import SYSTEM_PREFIX, owner_of, slot_of
from tests.harness import collection_model as model
from tests.harness.effort import effort
from tests.harness.joined_servers import KEYS, Client, JoinedServer, JoinedServers, joined

#: Server 1 leads their slot.
OLD, NEW = f"{{{KEYS[1]}}}old", f"{{{KEYS[1]}}}new"
NAMES = [f"e{number:03}" for number in range(100)]


@pytest.fixture(autouse=True)
def small_limits(monkeypatch: pytest.MonkeyPatch) -> None:
    model.use_small_limits(monkeypatch)


def stored_elements(server: JoinedServer) -> int:
    return sum([bool(owner_of(key)) for key, _ in server.engine.store.scan(b"", SYSTEM_PREFIX)])


async def compact(servers: JoinedServers, number: int) -> None:
    for _ in range(servers[number].engine.store.options.level0_compaction_tables):
        await servers.ask(number, *[f"SET {key} v" for key in KEYS.values()])
        await servers[number].engine.flush()
    await trio.sleep(1)


async def test_old_elements_do_not_return_on_replicas_that_have_not_compacted(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(4, f"SADD {OLD} {' '.join(NAMES[:60])}")
    await servers.ask(4, f"DEL {OLD}")
    await compact(servers, 1)
    assert [stored_elements(servers[number]) for number in (1, 2)] == [0, 60]
    servers.kill(1)
    await servers.start(1)
    await servers.settle()
    assert await servers.ask(4, f"SADD {OLD} {' '.join(NAMES[60:])}") == 40
    servers.kill(1)
    assert sorted(await servers.ask(4, f"SMEMBERS {OLD}")) == NAMES[60:]


@pytest.fixture
async def cold_pair() -> AsyncIterator[JoinedServers]:
    """Server 1 has the only copy of the set `OLD`, and has not loaded it."""
    async with joined(2, replicas=1) as servers:
        await servers.ask(1, f"SADD {OLD} {' '.join(NAMES)}")
        await servers.stop(1)
        await servers.start(1)
        await servers.settle()
        yield servers


def connect_without_reading(servers: JoinedServers) -> Client:
    """Returns a client that keeps server 1 from ending until it is reset."""
    client = servers.connect(1)
    client.socket.connection.buffer_bytes = 100
    client.send(f"ECHO {'v' * 1000}")
    return client


@pytest.mark.parametrize(
    "commands",
    [[f"SUNIONSTORE {NEW} {OLD}", f"SADD {OLD} later"], [f"CONSISTENCY ONE SMEMBERS {OLD}"]],
)
async def test_a_forwarded_request_that_needs_a_load_does_not_delay_a_joint_stop(
    cold_pair: JoinedServers, autojump_clock: Clock, commands: list[str]
) -> None:
    servers, client = cold_pair, cold_pair.connect(2)
    unread = connect_without_reading(servers)
    servers.held.add((2, 1))
    client.send(*commands)
    await trio.sleep(0.1)
    async with trio.open_nursery() as nursery:
        for number in (1, 2):
            nursery.start_soon(servers.stop, number)
        await trio.sleep(0.5)
        servers.heal()
        await trio.sleep(0.5)
        assert await client.take() == [STOPPING] * len(commands)
        unread.socket.reset()
    await servers.start(1)
    assert await servers.ask(1, f"SCARD {OLD}") == 100


@pytest.mark.parametrize("has_client", [False, True])
async def test_a_request_that_loads_on_a_stopping_leader_runs_once_after_the_restart(
    cold_pair: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    has_client: bool,
) -> None:
    servers, client = cold_pair, cold_pair.connect(2)
    unread = connect_without_reading(servers) if has_client else None
    with monkeypatch.context() as patch:
        patch.setattr(Job, "must_wait", True)  # the load makes no progress
        client.send(f"SUNIONSTORE {NEW} {OLD}", f"SADD {OLD} later")
        await trio.sleep(0.1)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(servers.stop, 1)
            await trio.sleep(1)
            if unread is not None:
                unread.socket.reset()
    await servers.start(1)
    assert await client.replies(2) == [100, 1]


async def test_a_replica_answers_at_one_with_and_without_a_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES)}")
    await servers.ask(1, f"COPY {OLD} {NEW}", f"LTRIM {NEW} 20 29")
    assert await servers.ask(2, f"CONSISTENCY ONE LINDEX {OLD} 7") == "e007"
    await trio.sleep(0.02)
    servers.kill(1)
    servers.kill(3)
    await trio.sleep(5)
    assert await servers.ask(2, f"CONSISTENCY ONE LRANGE {NEW} 0 -1") == NAMES[20:30]


@pytest.mark.parametrize("via", [2, 3, 4])
@pytest.mark.parametrize("read", [f"SMEMBERS {OLD}", f"SORT_RO {OLD} ALPHA"])
async def test_long_reads_at_one_wait_for_an_election(
    servers: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    via: int,
    read: str,
) -> None:
    """A replica would load the set at once, and meanwhile miss the messages of the election."""
    loaders, load = list[Database](), slices.read_elements

    def note(store: Any, unapplied: Any, *arguments: Any) -> Steps[Collection]:
        value = yield from load(store, unapplied, *arguments)
        loaders.append(unapplied.__self__)
        return value

    await servers.ask(1, f"SADD {OLD} {' '.join(NAMES)}")
    await trio.sleep(1)
    monkeypatch.setattr(slices, "read_elements", note)
    servers.kill(1)
    clients = [servers.connect(via) for _ in range(60)]
    for client in clients:
        client.send(f"CONSISTENCY ONE {read}")
        await trio.sleep(0.01)
    for client in clients:
        assert sorted((await client.replies(1))[0]) == NAMES
    assert [database.log is not None for database in loaders] == [True]


async def test_a_long_read_at_one_waits_until_the_new_leader_serves(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"SADD {OLD} {' '.join(NAMES)}")
    await trio.sleep(1)
    group = servers[2].serving.replicas.core.groups[1]
    servers.latency = lambda: 0.01
    servers.kill(1)
    with trio.fail_after(5):
        while group.role is not Role.LEADER:  # noqa: ASYNC110 # there is no event for it
            await trio.sleep(0.001)
    servers.held.add((3, 2))  # the leader cannot commit its first entry
    short, long = servers.connect(2), servers.connect(2)
    short.send(f"CONSISTENCY ONE SCARD {OLD}")
    long.send(f"CONSISTENCY ONE SMEMBERS {OLD}", f"CONSISTENCY ONE SCARD {OLD}")
    await trio.sleep(0.3)
    assert (await short.take(), await long.take()) == ([100], [])
    servers.heal()
    members, count = await long.replies(2)
    assert (sorted(members), count) == (NAMES, 100)


async def lose_leader_with_full_disks(servers: JoinedServers) -> None:
    """Afterwards, leaders are elected again and again, but none can serve."""
    for number in KEYS:
        servers[number].files.capacity = 0
    for _ in range(30):
        for number, key in KEYS.items():
            await servers.ask(number, f"SET {key} {'x' * 50_000}")
    servers.kill(1)
    await trio.sleep(30)


@pytest.mark.parametrize("via", [2, 3])
@pytest.mark.parametrize("command", [f"SCARD {OLD}", f"XREAD BLOCK 1000 STREAMS {OLD} $"])
async def test_a_request_ends_although_its_leader_keeps_changing(
    servers: JoinedServers, autojump_clock: Clock, via: int, command: str
) -> None:
    await lose_leader_with_full_disks(servers)
    with trio.fail_after(20):
        assert "NOQUORUM" in str(await servers.ask(via, command))


async def test_a_blocked_command_outlasts_any_number_of_leaders(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    client.send(f"XREAD BLOCK 0 STREAMS {OLD} 0")
    for _ in range(4):  # the first leader returns each time
        await trio.sleep(20)
        servers.kill(1)
        await trio.sleep(10)
        await servers.start(1)
    await trio.sleep(20)
    await servers.ask(1, f"XADD {OLD} 1-1 a b")
    assert await client.replies(1) == [[[OLD, [["1-1", ["a", "b"]]]]]]


async def add_slow_set(
    servers: JoinedServers, clock: MockClock, monkeypatch: pytest.MonkeyPatch, seconds: float
) -> None:
    """Creates the set OLD. No load of it ends within `seconds` of this call."""
    load, until = slices.read_elements, trio.current_time() + seconds

    def load_slowly(*arguments: Any) -> Steps[Collection]:
        while trio.current_time() < until:
            clock.jump(0.003)
            yield
        return (yield from load(*arguments))

    await servers.ask(1, f"SADD {OLD} {' '.join(NAMES)}")
    await trio.sleep(1)
    servers[1].node.keyspace.state.find_database(0, OLD.encode()).drop_cache()
    monkeypatch.setattr(slices, "read_elements", load_slowly)


async def test_a_long_read_outlasts_the_timeout_while_its_leader_pauses_writes(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined(4, cluster_forward_timeout_ms=500) as servers:
        await add_slow_set(servers, autojump_clock, monkeypatch, 3)
        await servers.ask(1, "CLIENT PAUSE 60000 WRITE")
        members, count = await servers.connect(4).pipeline(f"SMEMBERS {OLD}", f"SCARD {OLD}")
        assert (sorted(members), count) == (NAMES, len(NAMES))
        with trio.fail_after(1):
            assert (await servers.ask(4, f"SADD {OLD} new")).startswith("UNKNOWN")


async def test_a_long_command_survives_two_changes_of_leader(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    await add_slow_set(servers, autojump_clock, monkeypatch, 17)
    client = servers.connect(4)
    client.send(f"SMEMBERS {OLD}")
    await trio.sleep(0.1)
    servers.kill(1)
    await trio.sleep(1)
    await servers.start(1)
    await trio.sleep(13)
    (leader,) = [n for n in KEYS if servers[n].serving.replicas.by_slot[slot_of(OLD.encode())]]
    servers.kill(leader)
    assert sorted((await client.replies(1))[0]) == NAMES


@pytest.mark.parametrize("via", [2, 4])
@pytest.mark.parametrize("fault", ["one link", "one link and a pause", "majority", "full disks"])
async def test_a_long_read_at_one_is_answered_if_no_leader_comes(
    servers: JoinedServers, autojump_clock: Clock, via: int, fault: str
) -> None:
    await servers.ask(1, f"SADD {OLD} {' '.join(NAMES)}")
    await trio.sleep(1)
    if fault == "majority":  # server 3 still seems to be reachable
        servers.isolate(3)
        servers.kill(1)
    elif fault == "full disks":
        await lose_leader_with_full_disks(servers)
    else:
        servers.held |= {(via, 1), (1, via)}
        await trio.sleep(10)
    if "pause" in fault:
        await servers.ask(2, "CLIENT PAUSE 300")
    with trio.fail_after(2 if fault == "majority" else 7):
        assert sorted(await servers.ask(via, f"CONSISTENCY ONE SMEMBERS {OLD}")) == NAMES


@pytest.mark.parametrize("via", [1, 4])
async def test_a_rename_continues_at_the_next_leader(
    servers: JoinedServers, autojump_clock: Clock, via: int
) -> None:
    await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES)}")
    servers.held |= {(2, 1), (3, 1)}
    client = servers.connect(via)
    client.send(f"RENAME {OLD} {NEW}")
    assert await client.take() == []
    servers.held |= {(1, 2), (1, 3)}
    await trio.sleep(3)
    assert stored_elements(servers[2]) > 100
    servers.heal()
    assert await client.replies(1) == ["OK"]
    assert await client.pipeline(f"EXISTS {OLD}", f"LRANGE {NEW} 0 -1") == [0, NAMES]
    await servers.settle()
    for _ in range(2):
        await compact(servers, 1)
    assert stored_elements(servers[1]) == 100


@pytest.mark.parametrize("loses_leadership", [False, True])
async def test_a_leader_rests_while_a_write_waits_for_a_job_that_waits_for_commits(
    servers: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    loses_leadership: bool,
) -> None:
    await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES)}")
    reactor = servers[1].reactor
    tick, ticks_max = reactor.tick, reactor.ticks + 2000

    def limited_tick(events: list[tuple[int, int]]) -> None:
        assert reactor.ticks < ticks_max, "the reactor spins, so virtual time cannot pass"
        tick(events)

    monkeypatch.setattr(reactor, "tick", limited_tick)
    servers.isolate(1)
    copier, writer = servers.connect(1), servers.connect(1)
    copier.send(f"COPY {OLD} {NEW}")
    assert await copier.take() == []
    writer.send(f"RPUSH {OLD} last")
    await trio.sleep(3 if loses_leadership else 0.2)
    assert await writer.take() == []
    servers.heal()
    assert await copier.replies(1) + await writer.replies(1) == [1, 101]
    copied = await servers.ask(4, f"LRANGE {NEW} 0 -1")
    assert copied == NAMES or (loses_leadership and copied == [*NAMES, "last"])


@pytest.mark.parametrize("via", [1, 4])
@pytest.mark.parametrize("command", [f"RENAME {OLD} {NEW}", f"SORT {OLD} ALPHA STORE {NEW}"])
async def test_a_long_write_fails_if_its_leader_stays_but_cannot_commit(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, via: int, command: str
) -> None:
    async with joined(4, appendfsync=AppendFsync.ALWAYS) as servers:
        await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES)}")
        client, writer = servers.connect(via), servers.connect(via)
        with monkeypatch.context() as patch:
            patch.setattr(sender, "note_sync", lambda state: None)  # no fsync ends
            started = trio.current_time()
            client.send(command, "PING")
            assert await client.take() == []
            assert (await writer.ask(f"RPUSH {OLD} last")).startswith("NOQUORUM")
            refusal, pong = await client.replies(2)
            assert refusal.startswith("NOQUORUM") and pong == "PONG"
            assert 5 < trio.current_time() - started < 7
        for server in servers.running.values():
            server.settings.appendfsync = AppendFsync.EVERYSEC
        await trio.sleep(5)
        assert await client.pipeline(f"EXISTS {NEW}", f"LLEN {OLD}") == [0, 101]
        for _ in range(2):
            await compact(servers, 1)
        assert stored_elements(servers[1]) == 101
        assert await client.ask(command, f"LRANGE {NEW} 0 -1") == [*NAMES, "last"]


@pytest.mark.parametrize("via", [1, 4])
@pytest.mark.parametrize(
    "commands",
    [
        [f"ZADD {OLD} 1 last"],
        [f"BZPOPMIN {OLD} 0"],
        [f"EVAL return(redis.call('ZPOPMIN',KEYS[1])) 1 {OLD}"],
        ["MULTI", f"SET {NEW} v", f"ZPOPMIN {OLD}", "EXEC"],
    ],
    ids=["command", "blocking", "script", "transaction"],
)
async def test_a_wait_for_a_removal_fails_if_the_leader_stays_but_cannot_commit(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, via: int, commands: list[str]
) -> None:
    async with joined(4, appendfsync=AppendFsync.ALWAYS) as servers:
        await servers.ask(1, f"ZADD {OLD} 0 {' 0 '.join(NAMES)}")
        client = servers.connect(via)
        with monkeypatch.context() as patch:
            patch.setattr(sender, "note_sync", lambda state: None)  # no fsync ends
            started = trio.current_time()
            servers.connect(1).send(f"ZREMRANGEBYRANK {OLD} 0 -3")
            assert await client.take() == []
            *_, refusal, pong = await client.pipeline(*commands, "PING")
            assert "NOQUORUM" in refusal and pong == "PONG"
            assert 5 < trio.current_time() - started < 7
        for server in servers.running.values():
            server.settings.appendfsync = AppendFsync.EVERYSEC
        await trio.sleep(5)
        assert await client.pipeline(f"EXISTS {NEW}", f"ZRANGE {OLD} 0 -1") == [0, NAMES[-2:]]


async def test_a_blocked_client_outlasts_a_removal_that_cannot_commit(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined(appendfsync=AppendFsync.ALWAYS) as servers:
        await servers.ask(1, f"ZADD {OLD} 0 {' 0 '.join(NAMES)}")
        blocked, client = servers.connect(1), servers.connect(1)
        blocked.send(f"BZPOPMIN {NEW} 0")
        await blocked.take()
        with monkeypatch.context() as patch:
            patch.setattr(sender, "note_sync", lambda state: None)  # no fsync ends
            await client.ask("MULTI", f"RENAME {OLD} {NEW}", f"ZPOPMIN {NEW} 98", "EXEC")
            assert "NOQUORUM" in await client.ask(f"ZADD {NEW} 1 last")
            await trio.sleep(10)
            assert await blocked.take() == []
        for server in servers.running.values():
            server.settings.appendfsync = AppendFsync.EVERYSEC
        assert await blocked.replies(1) == [[NEW, NAMES[-2], "0"]]


async def test_a_removal_that_waits_for_disk_space_is_not_taken_for_a_lost_quorum(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"ZADD {OLD} 0 {' 0 '.join(NAMES)}")
    jobs, client = servers[1].node.keyspace.jobs, servers.connect(4)
    jobs.pause_removals(True)
    await servers.ask(1, f"ZREMRANGEBYRANK {OLD} 0 -3")
    client.send(f"ZRANGE {OLD} 0 -1")
    await trio.sleep(10)
    assert await client.take() == []
    jobs.pause_removals(False)
    assert await client.replies(1) == [NAMES[-2:]]


async def test_a_blocked_read_that_starts_again_fails_while_a_removal_cannot_commit(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The leader cannot tell a repeated request from a new one."""
    async with joined(4, appendfsync=AppendFsync.ALWAYS) as servers:
        await servers.ask(1, *[f"XADD {OLD} * name {name}" for name in NAMES])
        blocked = servers.connect(4)
        blocked.send(f"XREAD BLOCK 0 STREAMS {OLD} $")
        await trio.sleep(1)
        monkeypatch.setattr(sender, "note_sync", lambda state: None)  # no fsync ends
        servers.connect(1).send(f"XTRIM {OLD} MAXLEN 2")
        await trio.sleep(1)
        assert await blocked.take() == []
        servers.disconnect(1, 4)
        (refusal,) = await blocked.replies(1)
        assert "NOQUORUM" in refusal and "nothing was done" in refusal


async def test_a_long_write_waits_for_slow_followers_as_long_as_a_short_one(
    autojump_clock: MockClock,
) -> None:
    async with joined(cluster_forward_timeout_ms=100) as servers:
        await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES)}")
        servers.held = {(2, 1), (3, 1)}
        short, long = servers.connect(1), servers.connect(1)
        short.send(f"SET {KEYS[1]} v")
        long.send(f"COPY {OLD} {NEW}")
        await trio.sleep(0.7)
        servers.heal()
        assert await short.replies(1) + await long.replies(1) == ["OK", 1]


async def test_a_long_write_outlasts_a_pause_of_its_leader(autojump_clock: MockClock) -> None:
    async with joined(election_timeout_ms=20_000) as servers:
        await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES)}")
        servers.held = {(1, 2), (1, 3)}
        client = servers.connect(1)
        client.send(f"COPY {OLD} {NEW}")
        await trio.sleep(0.6)
        await servers.pause(1, 6)
        assert await client.take() == []
        servers.heal()
        assert await client.replies(1) == [1]


async def test_a_forwarded_command_may_take_longer_than_the_timeout(
    autojump_clock: MockClock,
) -> None:
    async with joined(4, cluster_forward_timeout_ms=200) as servers:
        await servers.ask(1, f"RPUSH {OLD} {' '.join(NAMES * 8)}")
        client, started = servers.connect(4), trio.current_time()
        client.send(f"RENAME {OLD} {NEW}", f"LLEN {NEW}")
        while servers[1].node.keyspace.databases[0].get(OLD.encode()):
            servers.held = {(2, 1), (3, 1)}
            await trio.sleep(0.05)
            servers.heal()
            await trio.lowlevel.checkpoint()
            await trio.lowlevel.checkpoint()
        assert await client.replies(2) == ["OK", 800]
        assert trio.current_time() - started > 0.4


async def test_a_pop_of_a_client_that_leaves_during_the_load_takes_nothing(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"ZADD {OLD} 0 {' 0 '.join(NAMES)}", f"COPY {OLD} {NEW}")
    servers.held.add((4, 1))
    client = servers.connect(4)
    client.send(f"BZPOPMIN {NEW} 0")
    await client.take()
    client.socket.reset()
    await trio.sleep(0.01)
    servers.heal()
    await trio.sleep(0.1)
    assert await servers.ask(1, f"ZCARD {NEW}") == 100


@pytest.mark.parametrize("seed", range(effort(1, 20)))
async def test_random_requests_across_changes_of_leader(autojump_clock: Clock, seed: int) -> None:
    rng, state = Random(seed), model.State()
    async with joined(4) as servers:
        for number in range(150):
            if number % 30 == 15:
                servers.kill(3)  # the leader of the model's keys
                await trio.sleep(2)
            elif number % 30 == 29:
                await servers.start(3)
                await servers.settle()
            request = model.random_request(rng, "hlszp"[number // 30])
            if number % 10 == 9:
                request = model.READ_ALL
            socket = servers.connect(rng.choice(list(servers.running))).socket
            socket.send(request.encoded())
            received = b""
            with trio.fail_after(10):
                while (replies := request.replies_in(received)) is None:
                    await trio.sleep(0.01)
                    received += socket.take()
            state, expected = request.run(state)
            assert replies == expected, request
