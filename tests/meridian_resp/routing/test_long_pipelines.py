"""A forwarded pipeline may take longer than `cluster-forward-timeout` while it advances."""

from collections import Counter

import pytest
import trio
from attrs import evolve
from trio.testing import MockClock

from cluster.replication import sender
from meridian_resp.config.choices import AppendFsync
from meridian_resp.routing import connections, forwarding
from meridian_resp.session.session import Session
from tests.harness.joined_servers import KEYS, joined

KEY = KEYS[1]
SCRIPT = f"EVAL return(redis.call('incr','{KEY}')) 0"


@pytest.mark.parametrize(
    ("client_count", "count", "request_s"), [(1, 2000, 0.001), (1, 40, 0.06), (40, 2, 0.06)]
)
@pytest.mark.parametrize("is_partition_full", [False, True])
async def test_requests_wait_for_the_slow_ones_before_them(
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    is_partition_full: bool,
    client_count: int,
    count: int,
    request_s: float,
) -> None:
    async with joined(4, cluster_forward_timeout_ms=1000) as servers:
        clients, turns = [servers.connect(4) for _ in range(client_count)], servers[1].node.turns
        # After short replies, more is forwarded at once.
        await clients[0].ask(*[f"GET {KEY}"] * 100)
        execute_one = turns.execute_one

        def execute_slowly(session: Session, arguments: list[bytes]) -> None:
            autojump_clock.jump(request_s)
            servers[1].serving.keep_alive()
            servers[4].serving.forwarding.check()  # the sender's timers go on meanwhile
            execute_one(session, arguments)

        monkeypatch.setattr(turns, "execute_one", execute_slowly)
        if is_partition_full:
            servers.held = {(2, 1), (3, 1)}
            servers.connect(1).send(f"RPUSH {{{KEY}}}list" + f" {'v' * 600_000}" * 2)
            await trio.sleep(0.01)
        for number, client in enumerate(clients):
            client.send(*[f"INCR {{{KEY}}}{number}"] * count)
        await trio.sleep(0.01)
        servers.heal()
        for client in clients:
            assert await client.replies(count) == list(range(1, count + 1))


async def test_the_slow_requests_of_a_silent_node_do_not_stall_the_leader(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined(4) as servers:
        client, leader = servers.connect(4), servers[1]
        await client.ask(*[f"GET {KEY}"] * 100)
        await servers.ask(1, "CLIENT PAUSE 1500 WRITE")
        client.send(*[f"INCR {KEY}"] * 20)
        await trio.sleep(0.1)
        servers.isolate(4)
        execute_one, ticks = leader.node.turns.execute_one, Counter[int]()

        def execute_slowly(session: Session, arguments: list[bytes]) -> None:
            autojump_clock.jump(0.06)
            leader.serving.keep_alive()
            ticks[leader.serving.replicas.core.state.tick] += 1
            execute_one(session, arguments)

        monkeypatch.setattr(leader.node.turns, "execute_one", execute_slowly)
        await trio.sleep(4)
        assert ticks.total() >= 19 and max(ticks.values()) <= 2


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


@pytest.mark.parametrize("is_leader_answering", [True, False])
async def test_requests_wait_for_room_as_long_as_the_leader_answers(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, is_leader_answering: bool
) -> None:
    monkeypatch.setattr(forwarding, "PEER_BYTES_MAX", 1)
    async with joined(4, cluster_forward_timeout_ms=500) as servers:
        servers.latency = lambda: 0.02
        if not is_leader_answering:
            await servers.ask(1, "CLIENT PAUSE 60000")
        replies = await servers.connect(4).pipeline(*[f"INCR {KEY}"] * 15)
        if is_leader_answering:
            assert replies == list(range(1, 16))
        else:
            assert all("nothing was done" in str(reply) for reply in replies[1:])


async def test_requests_do_not_keep_waiting_for_room_at_a_leader_without_quorum(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(forwarding, "PEER_BYTES_MAX", 1)
    async with joined(4, appendfsync=AppendFsync.ALWAYS) as servers:
        monkeypatch.setattr(sender, "note_sync", lambda state: None)  # no fsync ends
        assert "nothing was done" in await servers.ask(4, *[f"INCR {KEY}"] * 15)


@pytest.mark.parametrize(
    "commands",
    [[SCRIPT], ["MULTI", SCRIPT, "EXEC"], ["MULTI", "DBSIZE", f"INCR {KEY}", "EXEC"]],
    ids=["script", "script in MULTI", "transaction"],
)
async def test_commands_that_cannot_be_forwarded_do_not_wait_for_room_forever(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, commands: list[str]
) -> None:
    async with joined(appendfsync=AppendFsync.ALWAYS) as servers:
        client = servers.connect(1)
        with monkeypatch.context() as patch:
            patch.setattr(sender, "note_sync", lambda state: None)  # no fsync ends
            servers.connect(1).send(f"SET {{{KEY}}}large {'x' * 60_000}")
            servers[1].serving.replicas.options = evolve(
                servers[1].serving.replicas.options, uncommitted_bytes_max=50_000
            )
            await servers.settle()
            assert "may still take effect" in await client.ask(SCRIPT)
            started = trio.current_time()
            assert "nothing was done" in (await client.pipeline(*commands))[-1]
            assert 2 < trio.current_time() - started < 5
            assert await client.ask("PING") == "PONG"
        servers[1].settings.appendfsync = AppendFsync.EVERYSEC
        await trio.sleep(5)
        assert await client.ask(SCRIPT) == 2


async def test_a_pause_of_the_leader_does_not_fail_scripts_that_wait_for_room(
    autojump_clock: MockClock,
) -> None:
    async with joined(election_timeout_ms=20_000) as servers:
        replicas = servers[1].serving.replicas
        replicas.options = evolve(replicas.options, uncommitted_bytes_max=50_000)
        servers.held = {(1, 2), (1, 3)}
        first, second = servers.connect(1), servers.connect(1)
        for client, command in [
            (servers.connect(1), f"SET {{{KEY}}}large {'x' * 60_000}"),
            (first, f"CONSISTENCY ONE {SCRIPT}"),
            (second, SCRIPT),
        ]:
            client.send(command)
            await trio.sleep(0.01)
        await servers.pause(1, 6)
        await trio.sleep(0.01)
        servers.heal()
        assert await first.replies(1) + await second.replies(1) == [1, 2]


@pytest.mark.parametrize("is_leader_isolated", [False, True])
async def test_a_long_script_of_the_sender_does_not_count_towards_the_timeout(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, is_leader_isolated: bool
) -> None:
    """The node neither sends requests nor reads replies while the script runs."""
    async with joined(cluster_forward_timeout_ms=500) as servers:
        client, scripts = servers.connect(2), servers[2].node.scripts
        await client.ask(f"RPUSH {KEY} job")
        evaluate = scripts.evaluate

        def evaluate_slowly(command: list[bytes], **options: bool) -> bytes:
            autojump_clock.jump(3)
            return evaluate(command, **options)

        monkeypatch.setattr(scripts, "evaluate", evaluate_slowly)
        if is_leader_isolated:
            servers.isolate(1)
        replies = await client.pipeline(f"LPOP {KEY}", f"LLEN {KEY}", f"EVAL return 1 {KEYS[2]}")
        if is_leader_isolated:
            assert "did not answer within 500 ms" in replies[0]
        else:
            assert replies == ["job", 0, None]


@pytest.mark.parametrize(("busy_s", "is_answered"), [(3, True), (6, False)])
async def test_a_reply_waits_longer_for_busy_followers(
    autojump_clock: MockClock, busy_s: int, is_answered: bool
) -> None:
    """All followers are busy at the same time when they apply a large entry."""
    async with joined() as servers, trio.open_nursery() as nursery:
        client = servers.connect(1)
        await client.ask(f"SET {KEY} 0")
        for number in (2, 3):
            nursery.start_soon(servers.pause, number, busy_s)
        await trio.sleep(0.01)
        client.send(f"INCR {KEY}")
        for _ in range(busy_s * 10):
            await trio.sleep(0.1)
            for number in (2, 3):
                servers[number].serving.keep_alive()
        (reply,) = await client.replies(1)
        assert reply == 1 if is_answered else "NOQUORUM needed 2 of 3" in reply


async def test_a_reply_waits_longer_for_followers_that_receive_a_long_entry(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connections, "PART_BYTES", 70_000)
    monkeypatch.setattr(connections, "_LINK_BYTES_MAX", 70_000)
    async with joined() as servers:
        client = servers.connect(1)
        await client.ask(f"SET {KEY} 0")
        servers.latency = lambda: 0.2
        assert await client.ask(f"SET {KEY} {'v' * 700_000}") == "OK"


@pytest.mark.parametrize(("size", "seconds"), [(300_000, 3), (1_000_000, 15)])
async def test_a_follower_on_a_slow_link_gets_an_entry_that_takes_longer_than_any_timeout(
    autojump_clock: MockClock, size: int, seconds: int
) -> None:
    async with joined() as servers, trio.open_nursery() as nursery:
        nursery.start_soon(servers.throttle, 1, 3, size // seconds)
        client = servers.connect(1)
        assert await client.ask(f"SET {KEY} {'v' * size}") == "OK"
        await trio.sleep(2 * seconds + 3)  # it is sent twice
        assert await client.ask(f"CONSISTENCY ALL SET {KEY} v") == "OK"
        nursery.cancel_scope.cancel()


async def test_a_leader_with_a_slow_link_is_replaced_during_a_long_entry(
    autojump_clock: MockClock,
) -> None:
    async with joined() as servers, trio.open_nursery() as nursery:
        for follower in (2, 3):
            nursery.start_soon(servers.throttle, 1, follower, 10_000)
        servers.connect(1).send(f"SET {KEY} {'v' * 900_000}")
        await trio.sleep(3)
        assert await servers.ask(2, f"SET {KEY} v") == "OK"
        nursery.cancel_scope.cancel()


async def test_a_leader_that_is_replaced_again_and_again_gets_its_partition_back_rarely(
    autojump_clock: MockClock,
) -> None:
    async with joined() as servers:
        async with trio.open_nursery() as nursery:
            for follower in (2, 3):
                nursery.start_soon(servers.throttle, 1, follower, 15_000)
            client, failures = servers.connect(2), 0
            for _ in range(70):
                await trio.sleep(1)
                failures += await client.ask(f"SET {KEY} {'v' * 20_000}") != "OK"
            nursery.cancel_scope.cancel()
        assert 0 < failures <= 5
        servers.delayed.clear()
        await trio.sleep(80)
        await servers.settle()


async def test_a_failed_allocation_during_a_keepalive_ends_the_process(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The link may have lost frames, and the interrupted code could swallow the exception."""

    def fail() -> None:
        raise MemoryError

    async with joined() as servers:
        monkeypatch.setattr(servers[1].serving.connections, "keep_alive", fail)
        autojump_clock.jump(1)
        with pytest.raises(pytest.fail.Exception, match="the server ends: it is out of memory"):
            servers[1].serving.keep_alive()


async def test_keepalives_mark_a_peer_as_busy_also_across_a_pause(
    autojump_clock: MockClock,
) -> None:
    async with joined(3) as servers:
        await trio.sleep(1)
        busy, observer = servers[1].serving, servers[2].serving
        state = observer.replicas.core.state
        assert not state.busy_peers()
        autojump_clock.jump(0.5)
        busy.keep_alive()
        await trio.sleep(0.01)
        assert state.busy_peers() == (busy.connections.own.node,)
        autojump_clock.jump(10)
        observer.commit()  # ends a long tick, before newer keepalives are read
        assert state.busy_peers() == (busy.connections.own.node,)
        await trio.sleep(4)
        assert not state.busy_peers()
