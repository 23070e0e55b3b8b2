"""Random clients that block, pipeline, stop reading and leave, beside scripts, pauses and pushes.

All pops are `BLMOVE` to a list of their client, so the data shows which client took an element.
Buffers and limits are small, so that short pipelines exceed them. The invariants:

* The server drops a waiting client within a few polls after it has left.
* A client that stays gets each reply once and in order, and waits only for a pop or a pause.
* The server becomes idle, and keeps no session after the clients have left.
* Each pushed element is in exactly one list. A client has received all that it took, if it stays
  or has closed only its sending side.
"""

import random
from collections import Counter, deque
from collections.abc import Callable
from typing import Any

import hiredis
import pytest

from meridian_resp.server import output
from meridian_resp.server.io import EVENTS_MAX
from tests.harness.effort import effort
from tests.harness.memory_io import MemoryIo
from tests.harness.simulated_server import SimulatedServer, line, request

KEYS = ("a", "b")
BIG = b"v" * 3000
INPUT_BYTES_MAX = 30_000
SCRIPT = "for i = 1, 2e4 do end return redis.call('rpush', KEYS[1], ARGV[1])"
#: Polls in which the server may overlook that a waiting client has left.
POLLS_MAX = 2
TICKS_MAX = 1000
OPTIONAL = ("script", "read", "order", "echo", "write")
#: Rounds share a server, because its start takes longer than a round.
ROUNDS = 50


class WatchedIo(MemoryIo):
    def __init__(self, before_poll: Callable[[], None], is_slow: Callable[[], bool]) -> None:
        super().__init__()
        self._before_poll, self._is_slow = before_poll, is_slow

    def monotonic(self) -> float:
        self.now_s += 0.002 * self._is_slow()
        return super().monotonic()

    def poll(self, most: int = EVENTS_MAX) -> list[tuple[int, int]]:
        self._before_poll()
        return super().poll(most)


class Client:
    """Sends commands, and compares each reply with its command."""

    def __init__(self, server: SimulatedServer, buffer_bytes: int) -> None:
        self.socket = server.io.connect(buffer_bytes=buffer_bytes)
        self.connection = self.socket.connection
        server.step()
        self.session = server.session(self.socket)
        self.name = f"client{self.session.identifier}"
        self.reader = hiredis.Reader()
        self.unanswered: deque[list[bytes]] = deque()
        #: The rest of an incomplete command.
        self.unsent = b""
        self.sent_bytes = 0
        self.popped: list[bytes] = []
        self.pushed: list[bytes] = []
        #: "end", "close", "reset" or "kill"; empty while the client stays.
        self.departure = ""
        self.has_quit = False
        self.unblocks = 0
        self.missed_polls = self.unread_bytes = 0
        #: A pause delayed its commands when the server saw its reset.
        self.was_paused = False

    def send(self, commands: list[list[bytes]], unsent_bytes: int = 0) -> None:
        self.unanswered += commands
        encoded = [b"*x\r\n" if one == [b"invalid"] else request(*one) for one in commands]
        data = self.unsent + b"".join(encoded)
        end = len(data) - unsent_bytes
        self.socket.send(data[:end])
        self.unsent, self.sent_bytes = data[end:], self.sent_bytes + end

    def leave(self, how: str) -> None:
        self.departure = how
        if how == "reset":
            self.socket.reset()
        else:
            self.socket.end()

    def read(self, size: int | None = None) -> None:
        if self.departure in ("close", "reset"):
            return
        self.reader.feed(self.socket.take(size))
        while (reply := self.reader.gets()) is not False:
            assert not self.has_quit, f"{self.name} got {reply!r} after its last reply"
            self._check(self.unanswered.popleft(), reply)

    def _check(self, command: list[bytes], reply: Any) -> None:
        name = command[0]
        if isinstance(reply, hiredis.ReplyError) and str(reply).startswith("BUSY"):
            return
        if name == b"BLMOVE" and isinstance(reply, bytes):
            self.popped.append(reply)
        elif name == b"BLMOVE":
            self.unblocks -= command[-1] == b"0"
            assert reply is None and self.unblocks >= 0, f"{self.name} got {reply!r} for a pop"
        elif name in (b"RPUSH", b"EVAL"):
            assert isinstance(reply, int)
            self.pushed.append(command[-1])
        elif name in (b"ECHO", b"GET"):
            assert reply == (BIG if name == b"GET" else command[1])
        elif name in (b"QUIT", b"invalid"):
            assert reply == b"OK" if name == b"QUIT" else "Protocol error" in str(reply)
            self.has_quit = True
        else:
            assert reply in (b"OK", 0, 1)


class Model:
    def __init__(self, seed: int) -> None:
        self.random = random.Random(seed)
        self.choice = self.random.choice
        self.clients: list[Client] = []
        self.numbers = iter(range(1_000_000))
        #: Found during a poll. A running script would catch an exception.
        self.overlooked: list[str] = []
        self.left_out: list[str] = []
        self.is_acting = False
        self.io = WatchedIo(self.before_poll, lambda: self.is_script_running)
        self.server = SimulatedServer(
            io=self.io,
            turn_bytes_max=1024,
            turn_commands_max=self.choice([2, 500]),
            client_query_buffer_limit_bytes=INPUT_BYTES_MAX,
            busy_reply_threshold_ms=1,
        ).open()
        self.node = self.server.node
        self.observer = self.server.connect()

    @property
    def is_script_running(self) -> bool:
        return self.is_acting and self.node.scripts.running is not None

    def connect(self, buffer_bytes: int) -> Client:
        self.clients.append(Client(self.server, buffer_bytes))
        return self.clients[-1]

    def run_round(self) -> None:
        self.server.ask(self.observer, "DEL a b", request("SET", "big", BIG))
        self.clients = []
        self.admin, self.pusher = self.connect(1 << 20), self.connect(1 << 20)
        self.workers = [self.connect(self.choice([1500, 1500, 8000])) for _ in range(3)]
        self.io.reading_s = self.choice([1e-6, 1e-6, 3e-4])  # slow ticks leave input for the next
        # Rare states are more likely in rounds that lack some of the features.
        self.left_out = [one for one in OPTIONAL if self.random.random() < 0.5]
        self.is_acting = True
        for _ in range(40):
            self.act()
            if self.random.random() < 0.05:
                self.io.now_s += 1
                self.node.beats.beat(self.io.monotonic())
            if self.random.random() < 0.3:
                self.settle()
            for _ in range(self.choice([0, 0, 1, 2, 4])):
                self.server.tick()
        self.is_acting = False
        self.finish()

    # --- actions ---

    def act(self) -> None:
        worker = self.choice(self.workers)
        action = self.draw("send", "send", "push", "push", "script", "read", "order", "leave")
        if action == "send" and not worker.departure:
            worker.send(self.pipeline(worker), unsent_bytes=self.choice([0, 0, 0, 3]))
        elif action in ("push", "script"):
            self.pusher.send([self.push(is_slow=action == "script")])
        elif action == "read":
            worker.read(self.choice([None, 700]))
        elif action == "order":
            self.admin.send([self.order(worker).encode().split()])
        elif action == "leave" and worker.departure in ("", "end"):
            chance = 0.6 if worker.session.is_held_up else 0.1
            if self.random.random() < chance:
                worker.leave(self.choice(["end", "end", "close", "reset"]))

    def draw(self, *features: str) -> str:
        return self.choice([one for one in features if one not in self.left_out])

    def pipeline(self, client: Client) -> list[list[bytes]]:
        before = [self.command() for _ in range(self.choice([0, 0, 1]))]
        behind = [self.command() for _ in range(self.choice([0, 1, 1, 3]))]
        pop = f"BLMOVE {self.choice(KEYS)} {client.name} LEFT RIGHT {self.choice([0, 0, 0, 1])}"
        return [*before, pop.encode().split(), *behind]

    def command(self) -> list[bytes]:
        if self.random.random() < 0.02:
            return [self.choice([b"QUIT", b"invalid"])]
        kind = self.draw("long input", "long input", "long reply", "echo", "write")
        if kind == "long input":
            return [b"SISMEMBER", b"none", b"e" * self.choice([2000, 12_000])]
        if kind == "echo":
            return [b"ECHO", b"%d" % next(self.numbers) + b"e" * self.choice([0, 0, 600, 6000])]
        if kind == "write":
            return self.push(is_slow=self.draw("push", "script") == "script")
        return [b"GET", b"big"]

    def push(self, *, is_slow: bool = False) -> list[bytes]:
        start = [b"EVAL", SCRIPT.encode(), b"1"] if is_slow else [b"RPUSH"]
        return [*start, self.choice(KEYS).encode(), b"%d" % next(self.numbers)]

    def order(self, worker: Client) -> str:
        draw = self.random.random()
        if draw < 0.08:
            if worker.departure in ("", "end"):
                worker.departure = "kill"
            return f"CLIENT KILL ID {worker.session.identifier}"
        if draw < 0.4:
            worker.unblocks += 1
            return f"CLIENT UNBLOCK {worker.session.identifier}"
        return self.choice(["CLIENT PAUSE 900 ALL", "CLIENT PAUSE 900 WRITE", "CLIENT UNPAUSE"])

    def before_poll(self) -> None:
        if self.is_script_running and self.random.random() < 0.3:
            self.act()
        for client in self.clients:
            connection = client.connection
            if client.departure == "close" and connection.outbound:
                client.leave("reset")  # the kernel's answer to data for a closed socket
            if not client.session.has_hung_up:
                client.was_paused = client.session.is_waiting and connection.is_reset
            unread_bytes = len(connection.waiting) + len(connection.inbound)
            # The end of the input is behind its data, so reading counts as progress.
            is_missed = self.must_be_dropped(client) and unread_bytes >= client.unread_bytes
            client.unread_bytes = unread_bytes
            client.missed_polls = client.missed_polls + 1 if is_missed else 0
            if client.missed_polls > POLLS_MAX:
                self.overlooked.append(client.name)

    # --- invariants ---

    def must_be_dropped(self, client: Client) -> bool:
        """Whether a client has left and still waits. See docs/consistency.md for the limits."""
        session, connection = client.session, client.connection
        if session.is_closing or not (connection.is_ended or connection.is_reset):
            return False
        is_end_hidden = bool(connection.waiting) and not connection.is_reset
        if self.node.dispatcher.blocked.find(session):
            return not (is_end_hidden and client.sent_bytes >= INPUT_BYTES_MAX)
        if session.has_hung_up:  # commands that were read before a pause still run
            return session.is_waiting and client.was_paused
        return session.is_waiting and not is_end_hidden

    def settle(self) -> None:
        """Runs ticks until the server is idle, which it may be only if nothing can proceed."""
        for _ in range(TICKS_MAX):
            if not (self.server.tick() or self.server.reactor.has_work or self.io.poll()):
                break
        else:
            raise AssertionError("the server does not become idle")
        self.overlooked += [one.name for one in self.clients if self.must_be_dropped(one)]
        assert not self.overlooked, "these clients have left, and could still pop"
        for client in self.clients:
            is_served = not (client.departure or client.connection.outbound or client.has_quit)
            if is_served and len(client.unanswered) > bool(client.unsent):
                is_blocked = self.node.dispatcher.blocked.find(client.session)
                assert is_blocked or self.node.conditions.is_paused, f"{client.name} hangs"

    def finish(self) -> None:
        self.admin.send([[b"CLIENT", b"UNPAUSE"]])
        staying = [client for client in self.clients if not client.departure]
        for client in staying:
            client.send([])
        self.settle()
        reading = [client for client in self.clients if client.departure in ("", "end")]
        while any(client.connection.outbound for client in reading) or self.feed(staying):
            for client in self.clients:
                client.read()
            self.settle()
        for client in self.clients:
            if client.departure == "end" and not client.socket.is_closed:
                is_end_hidden = client.connection.waiting and client.sent_bytes >= INPUT_BYTES_MAX
                assert is_end_hidden and client.session.is_blocked
            assert client.departure or client.has_quit == client.socket.is_closed
            client.socket.reset()
        self.settle()
        info = self.server.ask(self.observer, "INFO clients")
        assert b"connected_clients:1\r" in info and b"blocked_clients:0\r" in info
        elements = Counter([element for key in KEYS for element in self.elements(key)])
        for client in self.clients:
            taken = self.elements(client.name)
            assert client.popped == (taken if client in reading else taken[: len(client.popped)])
            elements.update(taken)
        assert set(elements.values()) <= {1}
        assert all(elements[one] for client in self.clients for one in client.pushed)

    def feed(self, clients: list[Client]) -> bool:
        """Pushes an element for each client that waits; returns whether there is one."""
        keys = [one.unanswered[0][1] for one in clients if one.unanswered and not one.has_quit]
        assert not any(self.elements(key.decode()) for key in keys), "a pop was not served"
        self.pusher.send([[b"RPUSH", key, b"%d" % next(self.numbers)] for key in keys])
        return bool(keys)

    def elements(self, key: str) -> Any:
        reader = hiredis.Reader()
        reader.feed(self.server.ask(self.observer, line(f"LRANGE {key} 0 -1")))
        return reader.gets()


@pytest.mark.parametrize("seed", range(effort(4, 200)))
def test_random_clients_that_block_and_leave(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(output, "UNSENT_BYTES_MAX", 5000)
    model = Model(seed)
    for _ in range(ROUNDS):
        model.run_round()
