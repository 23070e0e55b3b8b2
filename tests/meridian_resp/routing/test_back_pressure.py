"""While followers are slow, heavy writers neither fill the log nor shut out other clients."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from itertools import cycle

import pytest
import trio
from trio.abc import Clock
from trio.testing import MockClock

from tests.harness.histories import Error
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in

pytestmark = pytest.mark.slow

TAG = f"{{{KEYS[1]}}}"
VALUE = "v" * 100_000
SCRIPT = "EVAL redis.call('set',ARGV[1],ARGV[2]) 0"


@asynccontextmanager
async def large_segments(**options: int) -> AsyncIterator[tuple[JoinedServers, trio.Nursery]]:
    """With these segments, a partition is full at 1 MB."""
    storage = {"segment_bytes_override": 64 << 20, "wal_reserve_bytes": 4 << 20}
    async with joined(4, storage=storage, **options) as servers, trio.open_nursery() as nursery:
        yield servers, nursery
        nursery.cancel_scope.cancel()


def slow_down(servers: JoinedServers, nursery: trio.Nursery, bytes_per_s: int) -> None:
    for follower in (2, 3):
        nursery.start_soon(servers.throttle, 1, follower, bytes_per_s)


async def test_other_commands_are_served_during_a_long_copy(autojump_clock: Clock) -> None:
    async with large_segments() as (servers, nursery):
        for start in range(0, 8000, 500):
            fields = [f"{number} {VALUE[:1000]}" for number in range(start, start + 500)]
            await servers.ask(1, f"HSET {TAG}large {' '.join(fields)}")
        slow_down(servers, nursery, 1_500_000)
        copying = servers.connect(1)
        copying.send(f"COPY {TAG}large {TAG}copy")
        await trio.sleep(0.2)
        assert await servers.ask(1, f"GET {TAG}other") is None
        assert await copying.take() == []
        assert await copying.replies(1) == [1]


@pytest.mark.parametrize(
    "commands",
    [[f"GET {TAG}other"], ["MULTI", f"SET {TAG}other 1", "CLIENT ID", "EXEC"]],
    ids=["in a lane", "local EXEC"],
)
@pytest.mark.parametrize("pipelines", [0, 3])
async def test_a_long_copy_beside_slow_commands_leaves_room_in_its_partition(
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    commands: list[str],
    pipelines: int,
) -> None:
    def slow_echo(context: object, arguments: list[bytes]) -> bytes:
        if not pipelines:
            next(slow_clients).send("ECHO x")
        autojump_clock.jump(0.02)
        return b"+x\r\n"

    async with large_segments(turn_commands_max=1) as (servers, nursery):
        for start in range(0, 16000, 500):
            fields = [f"{number} {VALUE[:1000]}" for number in range(start, start + 500)]
            await servers.ask(1, f"HSET {TAG}large {' '.join(fields)}")
        slow_down(servers, nursery, 1_500_000)
        monkeypatch.setattr(servers[1].node.dispatcher.find([b"ECHO"]), "handler", slow_echo)
        copying, other = servers.connect(1), servers.connect(1)
        copying.send(f"COPY {TAG}large {TAG}copy")
        slow_clients = cycle([servers.connect(1), servers.connect(1)])
        next(slow_clients).send("ECHO x")
        for _ in range(pipelines):
            servers.connect(1).send(*["ECHO x"] * 250)
        await trio.sleep(1)
        with trio.fail_after(3):
            other.send(*commands)
            for _ in commands:
                assert not isinstance(await other.read(), Error)


@pytest.mark.parametrize(
    ("level", "commands"),
    [
        ("QUORUM", [f"SET {TAG}{number} {VALUE}" for number in range(30)]),
        ("QUORUM", [f"SET {key_in(range(5461), f'{number}-')} {VALUE}" for number in range(30)]),
        ("ONE", ["MULTI", f"SET {TAG} {VALUE}", "CLIENT ID", "EXEC"]),
        ("ONE", [f"{SCRIPT} {TAG} {VALUE}"]),
        ("ONE", ["MULTI", f"{SCRIPT} {TAG} {VALUE}", "EXEC"]),
    ],
    ids=["one slot", "many slots", "local EXEC", "script without keys", "both"],
)
async def test_the_uncommitted_log_stays_near_its_limit(
    autojump_clock: Clock, level: str, commands: list[str]
) -> None:
    async with large_segments() as (servers, nursery):
        slow_down(servers, nursery, 5_000_000)
        log, peak_bytes, replies = servers[1].serving.replicas.served[1].group.log, 0, [0] * 4

        async def write(number: int) -> None:
            client = servers.connect(1)
            await client.ask(f"CONSISTENCY {level}")
            while True:
                client.send(*commands)
                for _ in commands:
                    assert not isinstance(await client.read(), Error)
                    replies[number] += 1
                await trio.sleep(0.01)

        for number in range(len(replies)):
            nursery.start_soon(write, number)
        for _ in range(120):
            await trio.sleep(0.01)
            peak_bytes = max(peak_bytes, log.waiting_bytes)
        assert peak_bytes < 2 << 20 and min(replies) > 8


async def test_a_request_does_not_time_out_behind_those_of_its_client(
    autojump_clock: Clock,
) -> None:
    async with large_segments(cluster_forward_timeout_ms=1000) as (servers, nursery):
        slow_down(servers, nursery, 1_000_000)
        keys = [key_in(range(5461), f"{number}-") for number in range(35)]
        client = servers.connect(1)
        await client.ask("CONSISTENCY ONE")
        while not servers[1].serving.replicas.served[1].is_full:
            await client.ask(f"SET {TAG}filling {VALUE}")
        replies = await client.pipeline(*[f"SET {key} {VALUE}" for key in keys])
        assert replies == ["OK"] * len(keys)


async def test_the_slots_of_a_client_take_turns(autojump_clock: Clock) -> None:
    async with large_segments() as (servers, nursery):
        slow_down(servers, nursery, 5_000_000)
        client, stream = servers.connect(1), [f"SET {TAG} {VALUE}"] * 60
        client.send(*stream, f"INCR {key_in(range(5461), 'other')}", *stream, *stream)
        began = trio.current_time()
        assert [await client.read() for _ in range(61)] == ["OK"] * 60 + [1]
        assert trio.current_time() - began < 2  # all of the stream takes 3.6 s


@pytest.mark.parametrize("work", ["keys", "ranges"])
async def test_background_deletions_do_not_overfill_the_log(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, work: str
) -> None:
    async with large_segments() as (servers, nursery):
        # The clock of the test stands still during a cycle.
        monkeypatch.setattr(servers[1].node.expiry, "_must_end", lambda deadline: True)
        client, long_key = servers.connect(1), TAG.ljust(500, "k")
        if work == "keys":
            at_ms = servers[1].io.wall_ms() + 10_000
            await client.pipeline(*[f"SET {long_key}{n} 1 PXAT {at_ms}" for n in range(8000)])
            await trio.sleep((at_ms - servers[1].io.wall_ms()) / 1000)
        else:
            await client.pipeline(*[f"RPUSH {long_key}" + " a" * 1000] * 8)
            await client.ask(f"LTRIM {long_key} 0 9")
        slow_down(servers, nursery, 1_000_000)
        log, peak_bytes = servers[1].serving.replicas.served[1].group.log, 0
        for _ in range(70):
            await trio.sleep(0.1)
            peak_bytes = max(peak_bytes, log.waiting_bytes)
        assert 1 << 20 < peak_bytes < 2 << 20
        assert await client.ask("DBSIZE") == (work == "ranges")
        assert not servers[1].node.keyspace.large.shortened


async def test_keys_expire_while_writers_keep_the_log_full(autojump_clock: Clock) -> None:
    async with large_segments() as (servers, nursery):
        slow_down(servers, nursery, 5_000_000)
        client = servers.connect(1)
        await client.pipeline(*[f"SET {TAG}{n} 1 PX {500 + 5 * n}" for n in range(200)])
        client.send(*[f"SET {TAG} {VALUE}"] * 150)
        await trio.sleep(2.5)
        assert servers[1].serving.replicas.served[1].is_full
        assert await servers.ask(1, "DBSIZE") == 1


async def test_links_are_read_in_each_tick_while_storage_pauses_all_clients(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined() as servers:
        server, link = servers[1], servers.connect(1)
        clients = [servers.connect(1) for _ in range(100)]
        await clients[-1].ask("PING")
        connection, read_at = link.socket.connection, list[float]()

        def on_ready(number: int, events: int) -> None:
            connection.recv(100)
            read_at.append(trio.current_time())

        monkeypatch.setattr(server.cluster, "handles", lambda number: number == connection.number)
        monkeypatch.setattr(server.cluster, "on_ready", on_ready, raising=False)
        monkeypatch.setattr(server.engine, "delay_s", lambda: 0.05)
        monkeypatch.setattr(server.settings, "tick_time_max_us", 0)  # one client per tick
        for client in clients:
            client.send("PING")
        await trio.sleep(0.2)
        link.send("heartbeat")
        await trio.sleep(0.06)
        assert len(read_at) == 1
        assert [await client.read() for client in clients] == ["PONG"] * 100


async def test_a_lower_maxmemory_does_not_overfill_the_log(autojump_clock: Clock) -> None:
    async with large_segments() as (servers, nursery):
        client, long_key = servers.connect(1), TAG.ljust(500, "k")
        await client.pipeline(*[f"SET {long_key}{number} 1" for number in range(8000)])
        slow_down(servers, nursery, 1_000_000)
        await client.ask("CONFIG SET maxmemory 100000 maxmemory-policy allkeys-lru")
        log, peak_bytes = servers[1].serving.replicas.served[1].group.log, 0
        for _ in range(70):
            await trio.sleep(0.1)
            await client.ask("PING")
            peak_bytes = max(peak_bytes, log.waiting_bytes)
        assert 1 << 20 < peak_bytes < 2 << 20
        assert await client.ask("DBSIZE") < 200


async def test_an_uncommitted_entry_larger_than_a_segment_is_not_copied_for_each_write(
    autojump_clock: Clock,
) -> None:
    async with joined() as servers:
        servers.isolate(1)
        client, log = servers.connect(1), servers[1].engine.store.log
        await client.ask("CONSISTENCY ONE")
        assert await client.ask(f"MSET {' '.join(f'{TAG}{n} {VALUE}' for n in range(12))}") == "OK"
        before = log.last_number
        servers.held -= {(2, 1), (3, 1)}  # it follows the other partitions again
        for number in range(20):
            assert await servers.ask(2, f"INCR {KEYS[2]}") == number + 1
        assert before <= log.last_number <= before + 1
