"""What each consistency level promises when nodes fail (docs/consistency.md)."""

import errno
from random import Random

import pytest
import trio
import trio.testing
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.restores import placeholders
from meridian_resp.config.choices import AppendFsync
from meridian_resp.routing.replicas import LEADERSHIP_LOST
from storage.errors import StorageError
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import client_port, node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()


def fill_disk(servers: JoinedServers, number: int) -> None:
    servers[number].files.on_call = FailWhile(errno.ENOSPC, lambda _, name: name.endswith(".wal"))


async def test_levels_wait_for_their_number_of_replicas(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.isolate(3)
    for level in ("ONE", "1", "2", "QUORUM", "LOCAL_QUORUM", "LINEARIZABLE"):
        assert await servers.ask(4, f"CONSISTENCY {level} SET {A} 1") == "OK"
    timeout = (
        "NOQUORUM needed 3 of 3 replicas, got 2 within 1000 ms; the write may still take effect"
    )
    assert await servers.ask(4, "CONSISTENCY ALL", f"SET {A} 1") == timeout
    assert await servers.ask(1, f"CONSISTENCY 3 GET {A}") == timeout
    assert (await servers.ask(4, f"CONSISTENCY 4 DEL {A}")).endswith("only 3; nothing was done")
    await servers.ask(1, "CONFIG SET write-quorum 3")
    assert await servers.ask(1, f"GET {A}") == "1"
    assert await servers.ask(1, f"SET {A} 1") == timeout


async def test_acknowledged_writes_survive_the_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    for round_number, victim in enumerate((1, 2, 3), 1):
        servers.kill(victim)
        await client.take()
        started = trio.current_time()
        assert await client.pipeline(*[f"INCR {key}" for key in (A, B, C)]) == [round_number] * 3
        assert trio.current_time() - started < 1
        await servers.start(victim)
        await servers.settle()


async def test_an_isolated_leader_answers_only_at_one(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """No stale or aborted read at QUORUM, and no update of the old leader survives."""
    servers.isolate(1)
    assert await servers.ask(1, f"CONSISTENCY ONE INCRBY {A} 100") == 100
    script = request("EVAL", "return redis.call('get', ARGV[1])", 0, A)
    commands = [f"GET {A}", f"INCR {A}", f"LCS {A} {A}", f"LPOP {A}", f"WATCH {A}", script]
    clients = [servers.connect(1) for _ in commands]
    for client, command in zip(clients, commands, strict=True):
        client.send(command)
    for client in clients:
        assert (await client.replies(1))[0].startswith("NOQUORUM")
    assert await servers.ask(2, f"INCR {A}") == 1
    servers.heal()
    await servers.settle()
    assert await servers.ask(1, f"GET {A}") == "1"


async def test_requests_in_flight_when_the_leader_fails(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(4, f"SET {A} old")
    reader, writer = servers.connect(4), servers.connect(4)
    servers.held.add((1, 4))
    reader.send(f"GET {A}")
    writer.send(f"GET {A}", f"SET {A} new")
    await writer.take()
    servers.kill(1)
    assert await reader.replies(1) == ["new"]
    # Repeating this read would show the write that follows it.
    assert [reply.split()[0] for reply in await writer.replies(2)] == ["CLUSTERDOWN", "UNKNOWN"]


async def test_a_late_request_is_refused_by_its_term(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.isolate(1)
    assert (await servers.ask(4, f"SET {A} late")).startswith("UNKNOWN")
    assert await servers.ask(4, f"SET {A} new") == "OK"
    servers.disconnect(1, 2)  # server 1 gets its partition back sooner on a new connection
    servers.heal()
    servers.held.add((4, 1))
    await servers.settle()
    assert servers.links[1, 4].other.queue
    servers.heal()
    assert await servers.ask(4, f"GET {A}") == "new"


@pytest.mark.parametrize("number", [1, 2, 4])
async def test_a_planned_change_of_leader_causes_no_error(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    blocked, watching, client = (servers.connect(number) for _ in range(3))
    blocked.send(f"BLPOP {{{A}}}list 0")
    await watching.ask(f"SET {{{A}}}watched 1", f"WATCH {{{A}}}watched")
    for count in range(200):
        if count == 20:
            servers[1].serving.replicas.core.resign()
        client.send(f"INCR {A}", f"CONSISTENCY ALL GET {A}")
        await trio.sleep(0.003 * (count % 2))
    assert await client.replies(400) == [one for n in range(1, 201) for one in (n, str(n))]
    assert not servers[1].serving.replicas.served
    assert await watching.ask("MULTI", f"RPUSH {{{A}}}list job", "EXEC") == [1]
    assert await blocked.replies(1) == [[f"{{{A}}}list", "job"]]


@pytest.mark.parametrize("number", [1, 4])
async def test_a_blocked_command_keeps_its_deadline(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    client, started = servers.connect(number), trio.current_time()
    client.send(f"BLMPOP 3 1 {A} LEFT")
    await trio.sleep(2)
    await servers[1].serving.resign()
    assert await client.replies(1) == [None]
    assert 3 <= trio.current_time() - started < 3.5


async def test_a_blocked_command_keeps_its_deadline_when_a_paused_leader_hands_over(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client, started = servers.connect(1), trio.current_time()
    client.send(f"BLPOP {A} 3")
    await client.take()
    await servers.ask(1, "CLIENT PAUSE 10000 WRITE")
    await servers[1].serving.resign()
    assert await client.replies(1) == [None]
    assert 3 <= trio.current_time() - started < 3.5


async def test_a_skipped_reply_stays_skipped_when_its_command_follows_the_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    client.send("CLIENT REPLY SKIP", f"BLPOP {A} 0", "PING")
    await client.take()
    await servers[1].serving.resign()
    await servers.ask(2, f"RPUSH {A} job")
    assert await client.replies(1) == ["PONG"]


@pytest.mark.parametrize("mode", ["SKIP", "OFF"])
async def test_a_muted_command_without_a_quorum_does_not_fail_the_next_one(
    servers: JoinedServers, autojump_clock: Clock, mode: str
) -> None:
    servers.kill(3)
    client = servers.connect(1)
    following = "CLIENT REPLY ON" if mode == "OFF" else "MULTI"
    client.send(f"CLIENT REPLY {mode}", f"CONSISTENCY ALL SET {A} 1", following, "PING")
    assert await client.replies(2) == ["OK", "PONG" if mode == "OFF" else "QUEUED"]


async def test_a_command_after_a_muted_one_still_needs_its_quorum(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.kill(3)
    client = servers.connect(1)
    client.send("CLIENT REPLY SKIP", *[f"CONSISTENCY ALL INCR {A}"] * 2, "PING")
    failed, pong = await client.replies(2)
    assert (failed.split()[0], pong) == ("NOQUORUM", "PONG")


async def test_watch_notices_a_write_at_the_next_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    await client.ask(f"SET {A} 1", f"WATCH {A}")
    servers.kill(1)
    await client.take()
    assert await servers.ask(2, f"SET {A} 1") == "OK"
    assert await client.ask("MULTI", f"INCR {A}", "EXEC") is None


async def test_a_partition_with_removed_voters_is_reported_without_a_leader(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    servers.kill(2)
    servers.kill(3)
    current, gone = servers[1].serving.replicas.map, tuple(placeholders(3))
    partitions = {
        number: replace(it, voters=it.voters + gone, configuration=9)
        for number, it in current.partitions.items()
    }
    servers.set_map(replace(current, epoch=current.epoch + 1, partitions=partitions, removed=gone))
    await trio.sleep(10)
    assert "3 of 3 partitions have no leader" in caplog.text
    assert "needs 3 of 3 replicas, and 1 can be reached" in await servers.ask(1, f"GET {A}")


async def test_two_of_three_replicas_fail(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    await servers.ask(1, f"MSET {A} a {B} b")
    await trio.sleep(0.1)
    servers.kill(2)
    servers.kill(3)
    await trio.sleep(10)
    for number in (1, 4):
        client = servers.connect(number)
        client.send(f"CONSISTENCY ONE MGET {A} {B}", f"GET {A}", f"CONSISTENCY ONE SET {B} 1")
        values, *refusals = await client.take()
        assert values == ["a", "b"] and len(refusals) == 2
        for text in refusals:
            assert text.endswith("needs 2 of 3 replicas, and 1 can be reached; nothing was done")
    assert "3 of 3 partitions have no leader" in caplog.text
    await servers.start(2)
    await trio.sleep(5)
    assert "3 of 3 partitions have too few copies in sync (1, 2, 3)" in caplog.text
    assert await servers.ask(4, f"GET {B}") == "b"
    await servers.start(3)
    await trio.sleep(5)
    assert "All partitions have a leader and all their copies again" in caplog.text


async def test_one_machine_loses_power(autojump_clock: Clock) -> None:
    """The replica that has forgotten the write must not elect the one that never had it."""
    async with joined(appendfsync=AppendFsync.NO) as servers:
        servers.held.add((1, 3))
        assert await servers.ask(1, f"SET {A} 1") == "OK"
        servers.kill(1)
        servers.kill(2, loses_power=True)
        servers.heal()
        await servers.start(2)
        assert (await servers.ask(2, f"GET {A}")).startswith("NOQUORUM")
        await servers.start(1)
        await servers.settle()
        assert await servers.ask(2, f"GET {A}") == "1"


@pytest.mark.parametrize(
    "policy", [AppendFsync.EVERYSEC, AppendFsync.NO], ids=["killed", "stopped"]
)
async def test_a_restart_after_a_failed_fsync_counts_as_a_power_failure(
    autojump_clock: Clock, policy: AppendFsync
) -> None:
    """The kernel drops the pages that it could not write, and the boot id stays the same."""
    async with joined(appendfsync=policy) as servers:
        servers.kill(3)
        await trio.sleep(3)
        server = servers[2]
        server.files.on_call = FailWhile(errno.EIO, lambda call, name: call == "sync")
        assert await servers.ask(1, f"SET {A} 1") == "OK"
        servers.kill(1)
        await trio.sleep(3)
        if policy is AppendFsync.NO:
            with pytest.raises(StorageError):
                await servers.stop(2)
        _, records, boot = servers.back_up(2)
        files = server.files.crash_clone(Random(0), "dropped")
        servers.kill(2)
        servers.restore(2, (files, records, boot))
        for number in (2, 3):
            await servers.start(number)
        assert str(await servers.ask(2, f"GET {A}")).startswith("NOQUORUM")
        await servers.start(1)
        await servers.settle()
        assert await servers.ask(2, f"GET {A}") == "1"


async def test_a_failed_fsync_is_forgotten_once_the_log_is_written_again(
    autojump_clock: Clock,
) -> None:
    async with joined() as servers:
        servers[2].files.on_call = FailWhile(errno.EIO, lambda call, name: call == "sync")
        assert await servers.ask(1, f"SET {A} 1") == "OK"
        await trio.sleep(3)
        servers[2].files.on_call = None
        await trio.sleep(5)
        servers.kill(2)
        servers.kill(1)
        await servers.start(2)
        assert await servers.ask(2, f"GET {A}") == "1"


@pytest.mark.parametrize(
    ("commands", "policy", "survivor"),
    [
        ([f"CONSISTENCY LINEARIZABLE SET {A} 1"], AppendFsync.NO, "1"),
        ([f"SET {A} 1", "WAITAOF 1 1 0"], AppendFsync.NO, "1"),
        ([f"SET {A} 1"], AppendFsync.ALWAYS, "1"),
        ([f"SET {A} 1"], AppendFsync.NO, None),
    ],
)
async def test_all_machines_lose_power(
    autojump_clock: Clock,
    commands: list[str],
    policy: AppendFsync,
    survivor: str | None,
) -> None:
    async with joined(appendfsync=policy) as servers:
        assert await servers.ask(2, *commands) in ("OK", [1, 1])
        for number in (1, 2, 3):
            servers.kill(number, loses_power=True)
        for number in (1, 2, 3):
            await servers.start(number)
        assert await servers.ask(2, f"GET {A}") == survivor


async def test_appendfsync_always_applies_without_a_restart(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    for number in (1, 2, 3):
        await servers.ask(number, "CONFIG SET appendfsync always")
    assert await servers.ask(1, f"SET {A} 1") == "OK"
    for number in (2, 3):
        servers[number].files.on_call = FailWhile(errno.EIO, lambda call, _: "sync" in call)
    assert (await servers.ask(1, f"SET {A} 2")).startswith(("NOQUORUM", "UNKNOWN"))


async def test_wait_counts_acknowledgements(servers: JoinedServers, autojump_clock: Clock) -> None:
    client = servers.connect(4)
    assert await client.ask(f"MSET {A} 1 {B} 2", "WAIT 2 0") == 2
    assert await client.ask("WAIT 5 300") == 2
    servers.held.add((1, 3))
    assert await client.ask(f"SET {A} 2", "WAIT 2 100") == 1
    servers.held.add((1, 2))
    assert await client.ask(f"CONSISTENCY ONE SET {A} lost") == "OK"
    servers.kill(1)
    assert await client.pipeline("WAIT 1 0", f"GET {A}") == [0, "2"]
    role = await servers.ask(2, "ROLE")
    assert [int(port) for _, port, _ in role[2]] == [client_port(3)]


async def connected_slaves(servers: JoinedServers, number: int) -> int:
    text = await servers.ask(number, "INFO replication")
    return int(text.partition("connected_slaves:")[2].split()[0])


@pytest.mark.parametrize(("replicas", "followers"), [(1, 0), (2, 1), (3, 2)])
async def test_wait_confirms_as_many_replicas_as_info_reports(
    replicas: int, followers: int, autojump_clock: Clock
) -> None:
    """Redisson waits for that many after each change of a lock, and fails if WAIT returns 0."""
    async with joined(4, replicas=replicas) as servers:
        assert await connected_slaves(servers, 1) == followers
        assert await servers.ask(1, f"SET {A} 1", f"WAIT {followers} 0") == followers


async def test_info_counts_the_followers_of_the_partition_that_has_the_fewest(
    autojump_clock: Clock,
) -> None:
    async with joined(4) as servers:
        assert servers.map is not None
        maps = Maps.starting_with(servers.map)
        maps.move(1, map(node_id, (1, 2, 4)))
        await follow(servers, maps)
        assert await connected_slaves(servers, 1) == 2
        servers.kill(4)
        await trio.sleep(5)
        assert await connected_slaves(servers, 1) == 1


@pytest.mark.parametrize("node", [1, 4])
async def test_a_wait_that_timed_out_delays_no_later_command(
    node: int, servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(node)
    servers.held.add((1, 3))
    assert await client.ask(f"SET {A} 1", "WAIT 2 100") == 1
    started = trio.current_time()
    assert await client.pipeline("WAIT 2 100", "PUBLISH news text") == [1, 0]
    assert trio.current_time() - started < 0.3


async def test_a_failed_append_does_not_hide_the_tick_before(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    first, reader = servers.connect(1), servers.connect(1)
    servers.isolate(1)
    first.send(f"SET {A} appended")
    await first.take()
    fill_disk(servers, 1)
    assert (await servers.ask(1, f"SET {A} refused")).startswith("UNKNOWN")
    reader.send(f"GET {A}")
    await reader.take()
    servers.heal()
    assert await first.replies(1) + await reader.replies(1) == ["OK", "appended"]


async def test_a_leader_with_a_full_disk_hands_over(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    fill_disk(servers, 1)
    assert (await servers.ask(4, f"INCR {A}")).startswith("UNKNOWN")
    await trio.sleep(3)
    assert await servers.ask(4, f"INCR {A}") == 1
    servers[1].files.on_call = None
    await servers.settle()
    assert await servers.ask(1, f"CONSISTENCY ALL INCR {A}") == 2


async def test_an_expired_key_stays_absent_on_a_slower_clock(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"SET {A} 1 EX 100")
    wall_ms = servers[1].io.wall_ms
    servers[1].io.wall_ms = lambda: wall_ms() + 200_000
    assert await servers.ask(1, f"GET {A}") is None
    servers.kill(1)
    assert await servers.ask(2, f"GET {A}") is None


async def test_messages_about_lost_changes_are_not_sent(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    listener = servers.connect(1)
    await listener.ask("CONFIG SET notify-keyspace-events KA", "PSUBSCRIBE *")
    servers.isolate(1)
    reply = await servers.ask(1, "MULTI", f"SET {A} 1", "PUBLISH a done", "EXEC")
    assert reply.startswith("NOQUORUM")
    assert await listener.take() == []


@pytest.mark.parametrize("steps", [0, 8, 16, 32, None])
async def test_flushall_during_a_compaction_and_a_power_loss_leaves_all_keys_or_none(
    autojump_clock: Clock, steps: int | None
) -> None:
    async with joined(appendfsync=AppendFsync.NO) as servers, trio.open_nursery() as nursery:
        engines = [server.engine for server in servers.running.values()]
        tables = engines[0].store.options.level0_compaction_tables
        keys = [f"{{{A}}}{number}" for number in range(tables + 1)]
        for number, key in enumerate(keys):
            await servers.ask(1, f"SET {key} 1", f"SET {B} 1", f"SET {C} 1", "WAITAOF 1 2 0")
            await trio.sleep(0.1)
            for engine in engines if number < tables - 1 else ():
                await engine.flush()
        assert await servers.ask(1, "FLUSHALL") == "OK"
        for engine in engines:
            nursery.start_soon(engine.flush)  # this table starts the compaction
        for _ in range(steps or 0):
            await trio.lowlevel.checkpoint()
        if steps is None:
            await trio.sleep(5)
        for number in (1, 2, 3):
            servers.kill(number, loses_power=True)
        nursery.cancel_scope.cancel()
        with trio.CancelScope(shield=True):
            for number in (1, 2, 3):
                await servers.start(number)
            await servers.settle()
            exists = f"CONSISTENCY ONE EXISTS {' '.join(keys)}"
            (found,) = {await servers.ask(number, exists) for number in (1, 2, 3)}
    assert found in {0: [len(keys)], None: [0]}.get(steps, [0, len(keys)])


async def test_cluster_clients_are_not_sent_to_a_dead_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.held |= {(2, 3), (3, 2)}  # delays the election
    servers.kill(1)
    await trio.sleep(0.01)
    leaders = [row[2][1] for row in await servers.ask(4, "CLUSTER SLOTS")]
    assert leaders and client_port(1) not in leaders


async def test_unblock_ends_wait_with_the_replicas_so_far(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    identifier = await client.ask(f"SET {KEYS[1]} 1", "CLIENT ID")
    client.send("WAIT 5 0", f"GET {KEYS[1]}")
    assert await client.take() == []
    assert await servers.ask(4, f"CLIENT UNBLOCK {identifier}") == 1
    assert await client.replies(2) == [2, "1"]


@pytest.mark.parametrize("via", [2, 4])
async def test_a_pipeline_on_a_large_document_runs_once_and_at_one_stays_on_the_replica(
    servers: JoinedServers, autojump_clock: Clock, via: int
) -> None:
    await servers.ask(1, request("JSON.SET", A, "$", f'{{"n":0,"text":"{"x" * 40_000}"}}'))
    client = servers.connect(via)
    client.send(*[f"JSON.NUMINCRBY {A} .n 1"] * 4)
    assert await client.replies(4) == ["1", "2", "3", "4"]
    await trio.sleep(0.1)
    servers.isolate(1)
    client = servers.connect(2)
    client.send(*[f"CONSISTENCY ONE JSON.GET {A} .n"] * 4)
    await trio.sleep(0.01)
    assert await client.take() == ["4"] * 4


async def test_a_write_is_not_repeated_when_its_leader_steps_down(autojump_clock: Clock) -> None:
    async with joined(4, quorum_timeout_ms=4000) as servers:
        servers.held |= {(2, 1), (3, 1)}
        assert await servers.ask(4, f"INCR {A}") == LEADERSHIP_LOST
        assert await servers.ask(4, f"GET {A}") == "1"


async def test_a_long_reply_and_flushall_wait_for_a_majority(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"RPUSH {A} {'x ' * 5000}")
    servers.held |= {(1, 2), (1, 3)}
    for number, command in ((1, f"LRANGE {A} 0 -1"), (4, "FLUSHALL")):
        client = servers.connect(number)
        client.send(command)
        await trio.sleep(0.3)
        assert await client.take() == []


async def test_wait_does_not_confirm_a_lost_write_because_of_a_later_one(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held |= {(1, 2), (1, 3)}
    assert await client.ask(f"CONSISTENCY ONE SET {A} lost") == "OK"
    servers.kill(1)
    assert await client.ask(f"GET {A}") is None
    assert await client.pipeline(f"SET {{{A}}}other 1", "WAIT 1 100") == ["OK", 0]


@pytest.mark.parametrize("node", [1, 4], ids=["at the leader", "forwarded"])
async def test_wait_covers_the_undeclared_keys_of_a_script(
    servers: JoinedServers, autojump_clock: Clock, node: int
) -> None:
    maps = Maps.starting_with(servers.map)
    maps.move(1, map(node_id, (1, 2, 4)))
    maps.move(2, map(node_id, (1, 2, 3)))
    await follow(servers, maps)
    await servers.settle()
    client, script = servers.connect(node), f"EVAL return(redis.call('incr','{B}')) 0"
    servers.held.add((1, 3))
    assert await client.ask(f"INCR {A}", "WAIT 2 100") == 2
    assert await client.ask("MULTI", f"INCR {A}", script, "EXEC") == [2, 1]
    assert await client.ask("WAIT 2 100") == 1
    servers.heal()
    assert await client.ask("WAIT 2 100") == 2


async def test_a_request_does_not_overtake_one_that_the_former_leader_will_refuse(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held.add((4, 1))
    client.send(f"RPUSH {A} first")
    await servers[1].serving.resign()
    client.send(f"RPUSH {A} second")
    await trio.sleep(0.1)
    servers.heal()
    assert await client.replies(2) == [1, 2]


async def test_an_acknowledgement_in_the_tick_of_the_timeout_counts(
    autojump_clock: trio.testing.MockClock,
) -> None:
    async with joined(quorum_timeout_ms=200) as servers:
        client = servers.connect(1)
        servers.held |= {(2, 1), (3, 1)}
        client.send(f"SET {A} 1")
        await trio.sleep(0.19)
        assert await client.take() == []
        servers.held.clear()
        servers._deliver(servers.links[1, 2].other)
        autojump_clock.jump(0.02)
        servers[1].serving.replicas.core.state.timers_at = 0.0
        assert await client.replies(1) == ["OK"]


async def test_a_reply_with_several_needs_does_not_wait_for_a_later_tick(
    autojump_clock: Clock,
) -> None:
    """After the leader's fsync, each reply is in the queue of its last need."""
    async with joined(quorum_timeout_ms=200, appendfsync=AppendFsync.ALWAYS) as servers:
        earlier, later = servers.connect(1), servers.connect(1)
        servers.held |= {(2, 1), (3, 1)}
        earlier.send(f"CONSISTENCY ALL SET {A} 1", f"SET {A} 2")
        await trio.sleep(0.02)
        servers.held.add((1, 3))
        later.send(f"CONSISTENCY ALL SET {A} 3")
        for follower in (2, 3):
            await trio.sleep(0.02)
            servers.held.remove((follower, 1))
            servers.wakeup.ring()
        assert await earlier.replies(2) == ["OK", "OK"]
        assert (await later.replies(1))[0].startswith("NOQUORUM needed 3 of 3 replicas, got 2")


@pytest.mark.parametrize("number", [1, 2], ids=["source", "target"])
async def test_no_read_fails_while_the_only_copy_moves(autojump_clock: Clock, number: int) -> None:
    """At the end of the move, no other node acknowledges the ticks of the new leader."""

    async def read() -> None:
        client = servers.connect(number)
        while True:
            assert await client.ask(f"GET {A}") == "1"
            await trio.sleep(0.003)

    async with joined(2, replicas=1, partitions=1) as servers, trio.open_nursery() as nursery:
        maps = Maps.starting_with(servers.map)
        assert maps.newest.partitions[0].voters == (node_id(1),)
        await servers.ask(1, f"SET {A} 1")
        nursery.start_soon(read)
        maps.move(0, [node_id(2)])
        for _ in range(2):
            await follow(servers, maps)
        assert maps.newest.partitions[0].voters == (node_id(2),)
        nursery.cancel_scope.cancel()
