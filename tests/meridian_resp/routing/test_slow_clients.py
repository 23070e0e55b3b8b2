"""A node reads its links in time, however many clients wait with slow commands."""

from collections.abc import Callable

import pytest
from trio.testing import MockClock

from tests.harness.joined_servers import KEYS, JoinedServers

_COMMAND_S = 0.05


class Load:
    """Makes ECHO slow on node 1, and lets a client's socket stand for one of its links.

    Attributes:
        actions: what to do during a command, by the number of earlier ones.
        read_after: the number of commands before each read of the link.
    """

    def __init__(
        self, servers: JoinedServers, clock: MockClock, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        self._servers, self._clock, self._monkeypatch = servers, clock, monkeypatch
        self._count = 0
        self.actions: dict[int, Callable[[], object]] = {}
        self.on_read: Callable[[], object] = list
        self.read_after: list[int] = []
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


@pytest.mark.parametrize("ending", ["end", "reset"])
@pytest.mark.parametrize("closed_after", [0, 5, 31, 40])
async def test_a_link_does_not_overtake_the_close_of_a_blocked_client(
    servers: JoinedServers, load: Load, autojump_clock: MockClock, ending: str, closed_after: int
) -> None:
    """An element that another node pushes would be popped for the client that has left."""
    worker = servers.connect(1)
    worker.send(f"BLPOP {KEYS[1]} 0")
    await servers.settle()
    (session,) = [one for one in servers[1].node.sessions() if one.is_blocked]
    could_pop: list[bool] = []
    load.on_read = lambda: could_pop.append(not session.is_closing)

    def leave() -> None:
        getattr(worker.socket, ending)()
        load.link.send("push")

    load.actions[closed_after] = leave
    await load.run(100, 1)
    assert could_pop == [False]
