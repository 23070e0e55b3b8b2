"""Clients send random commands: `python -m tests.sim.command_simulation --seeds 100`.

Other simulations check the results of a few commands. This one has no model. It mixes data
commands with administrative ones, on a single server or with `--cluster` on four, and checks what
must hold for any commands:

* No task fails, and no command has an internal error.
* No request gets two replies. A client that waits gets all its replies, unless its connection is
  closed for a known reason. Clients that subscribe, monitor or replicate are not checked.
* After all clients have left, INFO shows no blocked, tracking or subscribed clients.
* The data is the same after kill -9. In a cluster, all copies have the same records.
"""

import argparse
import errno
import functools
import logging
import sys
from collections import Counter
from collections.abc import Callable
from contextlib import AbstractContextManager
from random import Random
from typing import Any
from unittest.mock import patch

import hiredis
import pytest
import trio
import trio.testing

from meridian_resp.config.choices import AppendFsync, Permission
from meridian_resp.scripting.scripts import Scripts
from meridian_resp.server.node import Node
from meridian_resp.server.sessions import Sessions
from meridian_resp.session.session import Session
from tests.harness.collection_model import use_small_limits
from tests.harness.failing_files import FailWhile
from tests.harness.joined_servers import joined
from tests.harness.memory_io import START_MS
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import SimulatedServer, request, serving
from tests.sim.random_commands import PASSWORD, Call, RandomCommands
from tests.sim.replication.simulation import run_seeds
from tests.sim.seeds import run_in_virtual_time
from tests.sim.server_simulation import World, slow_down_slices

_CLIENTS = 6
_DATABASES = 16
_DURATION_S = 4
_PATIENCE_S = 60
_POLL_S = 0.02
#: Settings with which the final checks are served.
_CHECK_SETTINGS = (
    "maxclients 10000", "maxmemory 0", "timeout 0", "key-size-max-bytes 512",
    "min-replicas-to-write 0", "cluster-redirects no", "consistency-default QUORUM",
    "cluster-forward-timeout 5000", "search-timeout 0", "search-memory-mb 512",
)  # fmt: skip
#: Fields of INFO that are 0 without clients.
_PER_CLIENT = (
    "blocked_clients", "tracking_clients", "pubsub_channels", "pubsub_patterns",
    "pubsubshard_channels",
)  # fmt: skip
#: Why a server may close a connection; the beginnings of `Session.close_reason`.
_CLOSE_REASONS = (
    "client closed connection", "read failed", "write failed", "closed by", "idle for",
    "output above", "the log failed", "a write failed", "server is stopping",
    "Protocol error: unauthenticated",
)  # fmt: skip
#: How to read a value of each type.
_READS = {
    b"string": "GET key",
    b"list": "LRANGE key 0 -1",
    b"set": "SMEMBERS key",
    b"zset": "ZRANGE key 0 -1 WITHSCORES",
    b"hash": "HGETALL key",
    b"stream": "XINFO STREAM key FULL COUNT 0",
    b"ReJSON-RL": "JSON.GET key",
}

Trace = Callable[[str], None] | None


class PairingConnection:
    """A client that pairs its requests with their replies, unless `is_paired` is false."""

    def __init__(
        self, server: SimulatedServer, *, is_paired: bool = True, buffer_bytes: int = 1 << 20
    ):
        self.server, self.is_paired = server, is_paired
        self.socket = server.io.connect(buffer_bytes=buffer_bytes)
        self.unanswered: list[Call] = []
        self._reader = hiredis.Reader(notEnoughData=...)

    @property
    def is_closed(self) -> bool:
        return self.socket.is_closed or getattr(self.server, "is_killed", False)

    def send(self, calls: list[Call]) -> None:
        self.socket.send(b"".join(request(*call) for call in calls))
        self.unanswered += calls * self.is_paired

    def take(self) -> list[tuple[Call, Any]]:
        """Returns the replies that have arrived, each with its request."""
        data, pairs = self.socket.take(), []
        assert b"nternal error" not in data, f"an internal error among {self.unanswered}"
        self._reader.feed(data * self.is_paired)
        for reply in iter(self._reader.gets, ...):
            if not isinstance(reply, hiredis.PushNotification):
                assert self.unanswered, f"a reply without a request: {reply}"
                pairs.append((self.unanswered.pop(0), reply))
        return pairs

    async def ask(self, *call: str | bytes | int) -> Any:
        self.send([list(call)])
        deadline = trio.current_time() + _PATIENCE_S
        while True:
            await trio.testing.wait_all_tasks_blocked()
            if pairs := self.take():
                return pairs[0][1]
            assert trio.current_time() < deadline, f"no reply to {call}"
            await trio.sleep(_POLL_S)


class Clients:
    """Random clients of some servers."""

    def __init__(self, servers: dict[int, Any], random: Random, trace: Trace) -> None:
        self._servers, self._random, self._trace = servers, random, trace
        self._commands = RandomCommands(
            random, lambda: START_MS + int(trio.current_time() * 1000), is_cluster=len(servers) > 1
        )
        self.counts: Counter[str] = Counter()

    async def run(self) -> None:
        """Returns when all clients have got their replies and left."""
        until_s = trio.current_time() + _DURATION_S
        async with trio.open_nursery() as background:
            background.start_soon(self._unblock_clients, until_s)
            async with trio.open_nursery() as nursery:
                for number in range(_CLIENTS):
                    nursery.start_soon(self._run_client, number, until_s)
            background.cancel_scope.cancel()

    async def _unblock_clients(self, from_s: float) -> None:
        """Ends the waits that have no timeout."""
        await trio.sleep_until(from_s)
        while True:
            for server in self._servers.values():
                node = server.node
                node.reactor.begin_tick()
                node.unpause()
                for session in list(node.sessions()):
                    node.unblock(session, None)
                node.reactor.end_tick()
                node.output.request_tick()
            await trio.sleep(0.1)

    async def _run_client(self, number: int, until_s: float) -> None:
        random = self._random
        while trio.current_time() < until_s:
            if not self._servers:
                await trio.sleep(_POLL_S)
                continue
            place = random.choice(list(self._servers))
            buffer_bytes = random.choice((200, 1 << 16, 1 << 16))
            connection = PairingConnection(
                self._servers[place], is_paired=number > 1, buffer_bytes=buffer_bytes
            )
            name = f"client {number} of server {place}"
            calls = self._commands.opening(is_paired=connection.is_paired)
            self._say(f"{name} connects and sends {calls}")
            connection.send(calls)
            leaves_s = min(until_s, trio.current_time() + random.choice((0.1, 1, 4)))
            while trio.current_time() < leaves_s and not connection.is_closed:
                if len(connection.unanswered) < 20:
                    calls = self._commands.pipeline(is_paired=connection.is_paired)
                    self._say(f"{name} sends {calls}")
                    connection.send(calls)
                # At the same times as other clients, so that they share ticks.
                round_ = round(trio.current_time() / _POLL_S) + random.choice((1, 1, 2, 5))
                await trio.sleep_until(round_ * _POLL_S)
                self._take(name, connection)
            if leaves_s == until_s or random.random() < 0.3:
                await self._wait_answered(name, connection, until_s + _PATIENCE_S)
            self._say(f"{name} leaves")
            if random.random() < 0.3:
                connection.socket.end()
                await trio.sleep(_POLL_S)
            connection.socket.reset()

    async def _wait_answered(
        self, name: str, connection: PairingConnection, until_s: float
    ) -> None:
        while connection.unanswered and not connection.is_closed:
            assert trio.current_time() < until_s, f"no reply to {connection.unanswered[0]}"
            await trio.sleep(_POLL_S / 4)
            self._take(name, connection)

    def _take(self, name: str, connection: PairingConnection) -> None:
        for call, reply in connection.take():
            self._say(f"{name} gets {reply!r:.200} for {call!r:.200}")
            self.counts["errors" if isinstance(reply, Exception) else "replies"] += 1
            if call[0] in ("DUMP", "FUNCTION") and isinstance(reply, bytes) and len(reply) > 10:
                self._commands.payloads.append(reply)

    def _say(self, text: str) -> None:
        if self._trace is not None:
            self._trace(f"{trio.current_time():.3f} {text}")


async def _restore_settings(server: SimulatedServer) -> PairingConnection:
    """Undoes the settings that would disturb the checks; returns a connection for them."""
    server.node.unpause()
    await trio.sleep(0.5)
    connection = PairingConnection(server)
    await connection.ask("AUTH", "default", PASSWORD)
    for setting in (
        *map(str.split, _CHECK_SETTINGS),
        ("client-output-buffer-limit", "normal 0 0 0"),
    ):
        assert await connection.ask("CONFIG", "SET", *setting) == b"OK", setting
    await connection.ask("CONFIG", "SET", "requirepass", "")
    return connection


async def _check_gone(connection: PairingConnection) -> None:
    deadline = trio.current_time() + _PATIENCE_S
    while True:
        lines = (await connection.ask("INFO")).decode().splitlines()
        found = dict(line.split(":", 1) for line in lines if ":" in line)
        left = {name: found[name] for name in _PER_CLIENT if found[name] != "0"}
        if not left and found["connected_clients"] == "1":
            return
        assert trio.current_time() < deadline, (left, await connection.ask("CLIENT", "LIST"))
        await trio.sleep(1)


async def _contents(connection: PairingConnection, databases: int) -> dict[Any, Any]:
    """Returns all data that a client can see."""
    ask = connection.ask
    found: dict[Any, Any] = {"functions": await ask("FUNCTION", "LIST", "WITHCODE")}
    for index in await ask("FT._LIST"):
        await trio.sleep(1)  # after a restart, the index is built again
        _, *keys = await ask("FT.SEARCH", index, "*", "NOCONTENT", "LIMIT", 0, 100)
        found[index] = sorted(keys)
    for database in range(databases):
        await ask("SELECT", database)
        for key in await ask("KEYS", "*"):
            kind = await ask("TYPE", key)
            value = await ask(*[key if word == "key" else word for word in _READS[kind].split()])
            if kind == b"set":
                value.sort()
            elif kind == b"hash":
                fields = sorted(value[::2])
                expiries = await ask("HPEXPIRETIME", key, "FIELDS", len(fields), *fields)
                value = dict(zip(value[::2], value[1::2], strict=True)), expiries
            found[database, key] = kind, await ask("PEXPIRETIME", key), value
    return found


def _compare(before: dict[Any, Any], after: dict[Any, Any]) -> None:
    for key in {*before, *after}:
        old, new = before.get(key), after.get(key)
        assert old == new, f"{key} was {old} before the restart, and is now {new}"


def _count_keys(contents: dict[Any, Any]) -> Counter[str]:
    return Counter(keys=sum(isinstance(name, tuple) for name in contents))


def _stop_wall_clock(server: SimulatedServer) -> AbstractContextManager[object]:
    """Keeps keys from expiring, on all servers of this kind."""
    now_ms = server.io.wall_ms()
    return patch.object(type(server.io), "wall_ms", lambda self: now_ms)


async def _fail_disk(server: SimulatedServer, random: Random) -> None:
    for _ in range(2):
        await trio.sleep(random.uniform(0, _DURATION_S / 2))
        number = random.choice((errno.EIO, errno.ENOSPC))
        rule = server.files.on_call = FailWhile(number, lambda *_: random.random() < 0.3)
        await trio.sleep(2 * _POLL_S)
        rule.active = False


async def _run_single(random: Random, trace: Trace, options: dict[str, Any]) -> Counter[str]:
    async with serving(**options) as server:
        clients = Clients({1: server}, random, trace)
        server.io.reading_s *= random.choice((1, 30))  # more ticks reach their time limit
        async with trio.open_nursery() as nursery:
            if random.random() < 0.5:
                nursery.start_soon(_fail_disk, server, random)
            await clients.run()
        await trio.sleep(5)  # the log is repaired
        connection = await _restore_settings(server)
        await _check_gone(connection)
        with _stop_wall_clock(server):
            files = server.files.process_clone()
            before = await _contents(connection, _DATABASES)
            async with serving(files=files, **options) as restarted:
                _compare(before, await _contents(PairingConnection(restarted), _DATABASES))
    return clients.counts + _count_keys(before)


class _CommandWorld(World):
    async def run(self, *, is_planned: bool) -> None:
        servers, random = self.servers, self.random
        clients = Clients(servers.running, random, self._trace)
        faults = [*self.choose_faults(is_planned=is_planned), self.hand_over]
        async with trio.open_nursery() as background:
            background.start_soon(self._spread_maps)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(clients.run)
                for fault in random.choices(faults, k=random.choice((0, 2, 4))):
                    await trio.sleep(random.uniform(0, 1))
                    await self.inject(fault, nursery, is_planned=is_planned)
            await self._check_restart()
            background.cancel_scope.cancel()
        self.counts += clients.counts

    async def _check_restart(self) -> None:
        servers = self.servers
        await self._settle(with_leaders=True)
        connections = [await _restore_settings(servers[number]) for number in self.numbers]
        for connection in connections:
            await _check_gone(connection)
        with _stop_wall_clock(servers[1]):
            await trio.sleep(1)  # all servers get the newest map
            before = await _contents(connections[0], 1)
            await self._check_storage()
            for number in self.numbers:
                servers.kill(number)
            for number in self.numbers:
                await servers.start(number, is_confirmed=False)
            await self._settle(with_leaders=True)
            _compare(before, await _contents(PairingConnection(servers[1]), 1))
        self.counts += _count_keys(before)


async def _run_cluster(random: Random, trace: Trace, options: dict[str, Any]) -> Counter[str]:
    async with joined(4, **options) as servers:
        world = _CommandWorld(servers, random, trace)
        await world.run(is_planned=random.random() < 0.3)
    return world.counts


def _prepare(
    monkeypatch: pytest.MonkeyPatch, seed: int, internal_errors: list[BaseException]
) -> None:
    """Chooses the size limits, avoids threads, and checks internal errors and close reasons."""

    async def compute(self: Node, work: Callable[[], object]) -> object:
        await trio.sleep(_POLL_S)
        return work()

    def abort(reason: str, failure: Exception | None = None) -> None:
        raise AssertionError(f"the server has ended, because {reason}") from failure

    def note(*_: object, exc_info: BaseException) -> None:
        internal_errors.append(exc_info)

    def interrupt_when_due(self: Scripts, interrupt: Any = Scripts.interrupt) -> Any:
        if self.running is not None:
            self.running.serve_at_s = 0
        return interrupt(self)

    def check_and_remove(self: Sessions, session: Session, remove: Any = Sessions.remove) -> None:
        is_known = session.replica is not None or session.close_reason.startswith(_CLOSE_REASONS)
        assert is_known, f"a connection was closed: {session.close_reason}"
        remove(self, session)

    monkeypatch.setattr(Sessions, "remove", check_and_remove)
    monkeypatch.setattr(Node, "compute", compute)
    monkeypatch.setattr(Scripts, "interrupt", interrupt_when_due)  # no time passes in a script
    monkeypatch.setattr("meridian_resp.server.faults._abort", abort)
    monkeypatch.setattr("meridian_resp.server.faults.logger.error", note)
    # A simulated kill cancels all tasks at once. The engine may then close before a backup does.
    monkeypatch.setattr("storage.table_set.TableSet.close", lambda self: None)
    if seed % 3:
        use_small_limits(monkeypatch)
        slow_down_slices(monkeypatch)
    if seed % 3 == 2:
        keep_on_disk(monkeypatch)


def run_seed(seed: int, trace: Trace = None, *, is_cluster: bool = False) -> Counter[str]:
    """Runs one history, and returns what has happened in it.

    Raises:
        Exception: the first failure of a server or a check. A note says how to replay it.
    """
    random = Random(seed)
    options = {
        "appendfsync": random.choice(list(AppendFsync)),
        "enable_debug_command": Permission.YES,
    }
    internal_errors: list[BaseException] = []

    async def run() -> Counter[str]:
        try:
            return await (_run_cluster if is_cluster else _run_single)(random, trace, options)
        finally:
            if internal_errors:  # the cause of a later failure, if there is one
                raise internal_errors[0]

    flags = f"--first {seed} --trace" + " --cluster" * is_cluster
    with pytest.MonkeyPatch.context() as monkeypatch:
        _prepare(monkeypatch, seed, internal_errors)
        return run_in_virtual_time(run, seed, f"python -m tests.sim.command_simulation {flags}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="number of histories")
    parser.add_argument("--trace", action="store_true", help="print requests, replies and logs")
    parser.add_argument("--cluster", action="store_true", help="four servers under faults")
    options = parser.parse_args()
    if not options.trace:
        logging.disable(logging.ERROR)
    run = functools.partial(
        run_seed, trace=print if options.trace else None, is_cluster=options.cluster
    )
    return run_seeds(run, range(options.first, options.first + options.seeds))


if __name__ == "__main__":
    sys.exit(main())
