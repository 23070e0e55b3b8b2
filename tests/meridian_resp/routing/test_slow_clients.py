"""How a node divides its time between its links and many clients with slow commands."""

from collections import Counter
from collections.abc import Callable
from itertools import cycle

import pytest
import trio
from trio.testing import MockClock

from meridian_resp.keyspace.jobs import Job
from meridian_resp.keyspace.keyspace import TICK_BATCH_BYTES_MAX
from meridian_resp.routing.forward_execution import ProxySession
from meridian_resp.session.context import Context
from tests.harness.joined_servers import KEYS, Client, JoinedServers

_COMMAND_S = 0.05


class Load:
    """Makes ECHO slow on node 1, and lets a client's socket stand for one of its links.

    Attributes:
        actions: what to do during a command, by the number of earlier ones.
        read_after: the number of commands before each read of the link.
        on_read: what to do during each read of the link.
    """

    def __init__(
        self, servers: JoinedServers, clock: MockClock, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        self._servers, self._clock, self._monkeypatch = servers, clock, monkeypatch
        self._count = 0
        self.actions: dict[int, Callable[[], object]] = {}
        self.read_after: list[int] = []
        self.on_read: Callable[[], object] = list
        self.link = servers.connect(1)

    async def run(self, client_count: int, pipeline: int) -> None:
        server, patch = self._servers[1], self._monkeypatch.setattr
        clients = [self._servers.connect(1) for _ in range(client_count)]
        await clients[-1].ask("PING")
        patch(server.cluster, "handles", self.link.socket.connection.number.__eq__)
        patch(server.cluster, "on_ready", self._read_link, raising=False)
        patch(server.node.dispatcher.find([b"ECHO"]), "handler", self._echo)
        patch(server.settings, "turn_commands_max", 1)
        for client in clients:
            client.send(*["ECHO x"] * pipeline)
        for client in clients:
            assert await client.replies(pipeline) == ["x"] * pipeline

    def _read_link(self, number: int, events: int) -> None:
        self.link.socket.connection.recv(100)
        self.read_after.append(self._count)
        self.on_read()

    def _echo(self, context: object, arguments: list[bytes]) -> bytes:
        self.actions.get(self._count, list)()
        self._count += 1
        self._clock.jump(_COMMAND_S)
        return b"+x\r\n"


@pytest.fixture
def load(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> Load:
    return Load(servers, autojump_clock, monkeypatch)


@pytest.mark.parametrize(("client_count", "pipeline"), [(30, 1), (100, 1), (100, 3)])
async def test_a_link_is_read_after_the_running_tick(
    load: Load, autojump_clock: MockClock, client_count: int, pipeline: int
) -> None:
    """A leader that reads no acknowledgement for a second steps down."""
    sent_after = range(1, client_count * pipeline - 2, 7)
    load.actions = dict.fromkeys(sent_after, lambda: load.link.send("heartbeat"))
    await load.run(client_count, pipeline)
    delays = [read - sent for sent, read in zip(sent_after, load.read_after, strict=True)]
    assert max(delays) <= 2


async def test_a_link_with_much_input_is_read_many_times_between_slow_commands(
    load: Load, autojump_clock: MockClock
) -> None:
    """One read per command would limit replication to a few megabytes per second."""
    load.actions[5] = lambda: load.link.send("x" * 2000)
    await load.run(30, 1)
    assert len(load.read_after) > 20
    assert max(load.read_after) <= 7


async def test_a_subscriber_keeps_up_with_a_link_between_slow_commands(
    servers: JoinedServers, load: Load, autojump_clock: MockClock
) -> None:
    """Each read of the link brings 500 KB of messages, as two links with publishers do."""
    server, subscriber = servers[1], servers.connect(1)
    await subscriber.ask("SUBSCRIBE news")
    session, unsent = server.session(subscriber.socket), []

    def publish() -> None:
        subscriber.socket.take()
        unsent.append(sum(map(len, session.replies.waiting)))
        server.node.context.server.pubsub.publish(b"news", b"x" * 500_000)

    load.on_read = publish
    load.actions[5] = lambda: load.link.send("x" * 2000)
    await load.run(30, 1)
    assert len(unsent) > 20
    assert max(unsent) < 2_000_000


async def test_slow_forwarded_requests_leave_local_clients_their_share(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    is_local: list[bool] = []

    def get(context: Context, arguments: list[bytes]) -> bytes:
        is_local.append(not isinstance(context.session, ProxySession))
        autojump_clock.jump(0.01)
        return b"+x\r\n"

    runnable = servers[1].node.dispatcher.find([b"GET"])
    local = [servers.connect(1) for _ in range(30)]
    forwarded = [servers.connect(2) for _ in range(100)]
    await servers.settle()
    monkeypatch.setattr(runnable, "handler", get)
    for client in forwarded:
        client.send(f"GET {KEYS[1]}")
    while not is_local:
        await trio.lowlevel.checkpoint()
    for client in local:
        client.send(f"GET {KEYS[1]}")
    for client in (*local, *forwarded):
        assert await client.read() == "x"
    assert sum(is_local[:60]) >= 20


async def test_a_long_command_catches_up_beside_a_forwarded_pipeline_in_a_lane(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, tag, has_begun, step = [], f"{{{KEYS[1]}}}", trio.Event(), Job.step

    def slow_step(job: Job) -> None:
        autojump_clock.jump(0.0005)
        step(job)

    def get(context: Context, arguments: list[bytes]) -> bytes:
        calls.append(arguments)
        has_begun.set()
        autojump_clock.jump(0.02)
        return b"+x\r\n"

    await fill_set(servers, f"{tag}set")
    monkeypatch.setattr(servers[1].node.dispatcher.find([b"GET"]), "handler", get)
    monkeypatch.setattr(Job, "step", slow_step)
    slow, reader = servers.connect(2), servers.connect(1)
    await servers.settle()
    slow.send(f"SMEMBERS {tag}set", *[f"GET {KEYS[1]}"] * 150)
    await has_begun.wait()
    reader.send(f"SMEMBERS {tag}set")
    assert len(await reader.read()) == 20_000
    assert len(calls) < 40


@pytest.mark.parametrize("waiter", ["publisher", "pipeline"])
async def test_a_long_command_catches_up_beside_a_client_that_has_waited_for_room(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, waiter: str
) -> None:
    server, calls, key = servers[1], [], f"{{{KEYS[1]}}}set"
    slow_clients = cycle([servers.connect(1), servers.connect(1)])
    waiting, reader = servers.connect(1), servers.connect(1)

    def echo(context: Context, arguments: list[bytes]) -> bytes:
        calls.append(arguments)
        if waiter == "publisher":
            next(slow_clients).send("ECHO x")
        autojump_clock.jump(0.02)
        return b"+x\r\n"

    await fill_set(servers, key)
    monkeypatch.setattr(server.node.dispatcher.find([b"ECHO"]), "handler", echo)
    if waiter == "publisher":
        monkeypatch.setattr("meridian_resp.session.pubsub._CONGESTED_WORK", -1)
        next(slow_clients).send("ECHO x")
        waiting.send(*["PUBLISH news x"] * 3000)
    else:
        monkeypatch.setattr(server.settings, "turn_commands_max", 1)
        with monkeypatch.context() as patch:
            patch.setattr(
                server.serving.replicas, "overfilled", server.serving.replicas.served.values()
            )
            waiting.send("EVAL return(1) 0", *["ECHO x"] * 100)
            assert await waiting.take() == []
        server.serving.replicas.must_wake_waiters = True
    reader.send(f"SMEMBERS {key}")
    assert len(await reader.read()) == 20_000
    assert 0 < len(calls) < 20


async def fill_set(servers: JoinedServers, key: str) -> None:
    for start in range(0, 20_000, 1000):
        members = " ".join(f"m{number}" for number in range(start, start + 1000))
        await servers.ask(1, f"SADD {key} {members}")


async def blocked_worker(servers: JoinedServers) -> Client:
    worker = servers.connect(1)
    worker.send(f"BLPOP {KEYS[1]} 0")
    await servers.settle()
    return worker


@pytest.mark.parametrize("ending", ["end", "reset"])
@pytest.mark.parametrize("last_input", [b"", b"PING\r\n", b"*1\r\n"])
async def test_a_forwarded_push_does_not_serve_a_client_that_has_left_before_the_same_tick(
    servers: JoinedServers,
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    ending: str,
    last_input: bytes,
) -> None:
    worker, producer = await blocked_worker(servers), servers.connect(2)
    await servers.ask(1, "PING")

    def leave_when_the_push_arrives() -> None:
        monkeypatch.undo()
        worker.socket.send(last_input)
        getattr(worker.socket, ending)()
        servers[1].io.wake()

    monkeypatch.setattr(servers[1].io, "wake", leave_when_the_push_arrives)
    producer.send(f"RPUSH {KEYS[1]} job")
    assert await producer.read() == 1
    assert await producer.ask(f"LLEN {KEYS[1]}") == 1


@pytest.mark.parametrize("ending", ["end", "reset"])
@pytest.mark.parametrize("closed_after", [0, 5, 31, 40])
async def test_a_forwarded_push_does_not_overtake_a_close_that_waits_behind_slow_clients(
    servers: JoinedServers, load: Load, autojump_clock: MockClock, ending: str, closed_after: int
) -> None:
    worker, producer = await blocked_worker(servers), servers.connect(2)

    def leave() -> None:
        getattr(worker.socket, ending)()
        producer.send(f"RPUSH {KEYS[1]} job")

    load.actions[closed_after] = leave
    await load.run(100, 1)
    assert await producer.read() == 1
    assert await producer.ask(f"LLEN {KEYS[1]}") == 1


async def test_input_behind_a_blocking_command_is_not_parsed_ahead_of_its_turn(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With thousands of blocked clients, that would keep one tick from ending for seconds."""
    workers = [await blocked_worker(servers) for _ in range(10)]
    server, producer = servers[1], servers.connect(2)

    def send_when_the_request_arrives() -> None:
        monkeypatch.undo()
        for worker in workers:
            worker.send("ECHO a", "ECHO b")
        server.io.wake()

    monkeypatch.setattr(server.io, "wake", send_when_the_request_arrives)
    assert await producer.ask(f"LLEN {KEYS[1]}") == 0
    assert not any(session.backlog for session in server.node.sessions())
    await producer.ask(f"RPUSH {KEYS[1]}" + " job" * len(workers))
    for worker in workers:
        assert await worker.replies(3) == [[KEYS[1], "job"], "a", "b"]


async def test_a_pop_that_is_queued_on_its_own_node_ends_with_its_client(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, worker, producer = servers[1], servers.connect(1), servers.connect(1)
    await servers.settle()
    partition, end_tick = server.serving.replicas.served[1], server.node.reactor.end_tick

    def leave_after_the_tick() -> None:
        monkeypatch.undo()
        end_tick()
        assert server.serving.connections.own.requests
        worker.socket.end()
        producer.send(f"RPUSH {KEYS[1]} job")
        monkeypatch.setattr(server.io, "poll", lambda *_: sorted(poll()))  # the worker is first

    poll = server.io.poll
    monkeypatch.setattr(partition, "is_full", True)
    monkeypatch.setattr(server.node.reactor, "end_tick", leave_after_the_tick)
    worker.send(f"BLPOP {KEYS[1]} 0")
    assert await producer.read() == 1
    assert await producer.ask(f"LLEN {KEYS[1]}") == 1


async def test_the_share_of_local_clients_ends_when_the_tick_is_full(
    servers: JoinedServers, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    server, ticks = servers[1], Counter[int]()

    def get(context: Context, arguments: list[bytes]) -> bytes:
        autojump_clock.jump(0.1)
        for client in local:
            client.send("ECHO x")
        return b"+x\r\n"

    def write_much(context: Context, arguments: list[bytes]) -> bytes:
        autojump_clock.jump(0.005)
        context.keyspace.state.long_bytes += TICK_BATCH_BYTES_MAX + 1
        ticks[context.ticks] += 1
        return b"+x\r\n"

    local = [servers.connect(1) for _ in range(10)]
    await servers.settle()
    monkeypatch.setattr(server.node.dispatcher.find([b"GET"]), "handler", get)
    monkeypatch.setattr(server.node.dispatcher.find([b"ECHO"]), "handler", write_much)
    await servers.connect(2).pipeline(*[f"GET {KEYS[1]}"] * 2)
    for client in local:
        await client.replies(2)
    assert max(ticks.values()) <= 2
