"""The link of a replica, without sockets and threads. A test decides when the primary answers."""

import errno
import inspect
import math
from contextlib import contextmanager, nullcontext
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest
import trio

from meridian_resp.server import primary_link
from meridian_resp.transfer.psync import LinkError
from tests.harness.failing_files import FailWhile
from tests.harness.simulated_server import SimulatedServer, line, serving
from tests.meridian_resp.server.test_backlog import information, returning
from tests.meridian_resp.server.test_redis_replicas import attach, connect

if TYPE_CHECKING:
    from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
    from pathlib import Path

    from trio.testing import MockClock

HISTORY, OTHER = "a" * 40, "b" * 40
#: A checksum of zero is not checked.
EMPTY_FILE = b"REDIS0010\xff" + bytes(8)


class Primary:
    """Takes the place of `Source` and of `Backlog`."""

    history = ""
    offset = received = applied = snapshot_bytes = heard_at_s = 0

    def __init__(self, settle: Callable[[], Awaitable[None]]) -> None:
        self._settle = settle
        #: The position in the last PSYNC.
        self.wanted = "", 0
        self._sender, self._sent = trio.open_memory_channel[Any](math.inf)

    async def send(self, *items: object) -> None:
        """An item is the reply to PSYNC, a piece of the stream, or None to end the connection."""
        for item in items:
            self._sender.send_nowait(item)
        await self._settle()

    async def request(self, options: object, history: str, offset: int) -> bool:
        self.wanted = history, offset
        self.history, start = await self._sent.receive()
        self.offset = self.received = offset if start is None else start
        return start is not None

    def snapshot(self) -> list[bytes]:
        return [EMPTY_FILE]

    async def take(self, timeout_s: float) -> bytes:
        data: bytes | None = await self._sent.receive()
        if data is None:
            raise LinkError("closed")
        self.received += len(data)
        return data

    def acknowledge(self, offset: int) -> None:
        self.applied = offset

    def close(self, *_: object) -> None:
        pass

    interrupt = set_timeout = close


async def run_inline(call: Callable[..., Any], *arguments: object, **_: object) -> Any:
    result = call(*arguments)
    return await result if inspect.isawaitable(result) else result


@pytest.fixture
def primary(monkeypatch: pytest.MonkeyPatch, autojump_clock: MockClock) -> Primary:
    fake = Primary(partial(trio.sleep, 3))
    monkeypatch.setattr(primary_link, "run_in_thread", run_inline)
    monkeypatch.setattr(primary_link, "run_only_in_thread", run_inline)
    monkeypatch.setattr(primary_link, "Source", lambda *_: fake)
    monkeypatch.setattr(primary_link, "Backlog", lambda *_: nullcontext(fake))
    return fake


@pytest.fixture
async def server(primary: Primary, tmp_path: Path) -> AsyncIterator[SimulatedServer]:
    async with serving(dir=str(tmp_path), repl_ping_replica_period_s=3600) as running:
        yield running


async def test_with_appendfsync_always_a_write_is_acknowledged_after_the_fsync(
    server: SimulatedServer, primary: Primary
) -> None:
    await connect(server).ask("CONFIG SET appendfsync always", "REPLICAOF db1 1")
    await primary.send((HISTORY, 100))
    server.files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "sync")
    await primary.send(line("INCR n"))
    server.files.on_call = None
    assert primary.applied == 100 < primary.received


async def test_a_replica_serves_its_snapshot_although_a_damaged_table_cannot_be_removed(
    server: SimulatedServer,
    primary: Primary,
    monkeypatch: pytest.MonkeyPatch,
    autojump_clock: MockClock,
) -> None:
    monkeypatch.setattr(type(server.engine), "is_discarding", True)
    client = connect(server)
    await client.ask("REPLICAOF db1 1")
    await primary.send((HISTORY, 100), line("SET k v"))
    assert (await client.ask("GET k")).startswith(b"-LOADING")
    await trio.sleep(30)
    assert await client.ask("GET k") == b"$1\r\nv\r\n"


async def test_a_temporary_file_that_cannot_be_closed_does_not_end_the_server(
    server: SimulatedServer, primary: Primary, monkeypatch: pytest.MonkeyPatch
) -> None:
    @contextmanager
    def backlog(*_: object) -> Iterator[Primary]:
        yield primary
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(primary_link, "Backlog", backlog)
    client = connect(server)
    await client.ask("REPLICAOF db1 1")
    await primary.send((HISTORY, 100), line("INCR n"))
    await client.ask("REPLICAOF NO ONE")
    await primary.send()
    assert await client.ask("INCR n") == b":2\r\n"


async def test_a_former_primary_does_not_continue_after_a_write_during_the_handshake(
    server: SimulatedServer, primary: Primary
) -> None:
    await attach(server, "PSYNC ? -1")
    client, own = connect(server), (await information(server))["master_replid"]
    await client.ask("CONFIG SET replica-read-only no", "REPLICAOF db1 1")
    assert primary.wanted == (own, 0)
    await client.ask("SET own 1")
    await primary.send((HISTORY, None))
    assert primary.wanted == ("", 0)


async def test_the_backlog_has_a_command_once_that_a_broken_link_has_cut(
    server: SimulatedServer, primary: Primary
) -> None:
    client, first, second = connect(server), line("INCR a"), line("INCR b")
    await client.ask("REPLICAOF db1 1")
    await primary.send((HISTORY, 100), first + second[:9], None, (HISTORY, None), second)
    await client.ask("REPLICAOF NO ONE")
    replica = await returning(server, f"PSYNC {HISTORY} 101", is_meridian=True)
    assert replica.rest.startswith(first + second)


async def test_the_backlog_has_no_commands_from_before_a_snapshot(
    server: SimulatedServer, primary: Primary
) -> None:
    client = connect(server)
    await client.ask("REPLICAOF db1 1")
    await primary.send((HISTORY, 100), line("INCR a") * 9, None, (OTHER, 200))
    await client.ask("REPLICAOF NO ONE")
    replica = await returning(server, f"PSYNC {OTHER} 101", is_meridian=True)
    assert replica.head == b"+FULLRESYNC"
    assert (await returning(server, f"PSYNC {OTHER} 201", is_meridian=True)).head == b"+CONTINUE"


@pytest.mark.parametrize("was_up", [True, False])
async def test_the_time_since_the_link_was_up_continues_with_another_primary(
    server: SimulatedServer, primary: Primary, autojump_clock: MockClock, was_up: bool
) -> None:
    """By this time, Sentinel excludes a replica with old data from a failover."""

    async def down_s() -> int:
        return int((await information(server))["master_link_down_since_seconds"])

    client = connect(server)
    await client.ask("REPLICAOF db1 1")
    assert await down_s() == -1
    await primary.send((HISTORY, 100), *([] if was_up else [None]))
    await client.ask("REPLICAOF db2 1")
    await trio.sleep(1.5)
    assert await down_s() == (1 if was_up else 4)
    await client.ask("REPLICAOF NO ONE", "REPLICAOF db3 1")
    assert await down_s() == -1
