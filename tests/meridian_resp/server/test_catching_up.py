"""Long commands beside clients whose slow commands keep the server busy."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager
from itertools import islice

import pytest
import trio
from trio.testing import MockClock

from meridian_resp.keyspace.jobs import Job
from storage.errors import CorruptionError
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import LiveClient, SimulatedServer, serving

_MEMBERS = 20_000
_SLICE_S = 0.0005


class Busy:
    """A server with the sorted sets `j` and `k` on disk. ECHO and the slices of jobs take time.

    Attributes:
        actions: what to do during an ECHO, by the number of earlier ones.
        began_s: when each ECHO began.
    """

    def __init__(
        self, server: SimulatedServer, clock: MockClock, monkeypatch: pytest.MonkeyPatch
    ) -> None:
        self.server, self._clock = server, clock
        self.actions: dict[int, Callable[[], object]] = {}
        self.began_s: list[float] = []
        self.slices = 0
        self._is_slow = True
        step = Job.step

        def slow_step(job: Job) -> None:
            self.slices += 1
            clock.jump(_SLICE_S)
            step(job)

        monkeypatch.setattr(Job, "step", slow_step)
        monkeypatch.setattr(server.node.dispatcher.find([b"ECHO"]), "handler", self._echo)

    async def connect(self) -> LiveClient:
        client = LiveClient(self.server.io.connect())
        await client.ask("PING")
        return client

    async def run(self, count: int, each_s: float) -> None:
        """Runs slow commands, then waits until the server is idle."""
        client = await self.connect()
        assert await client.ask(*[f"ECHO {each_s}"] * count) == b"+x\r\n" * count

    async def run_until(self, condition: Callable[[], bool], action: Callable[[], None]) -> None:
        """Runs commands of 20 ms until one finds the condition true and calls `action`."""

        def check() -> None:
            self._is_slow = not has_acted
            if self._is_slow and condition():
                action()
                has_acted.append(True)

        has_acted: list[bool] = []
        self.actions = dict.fromkeys(range(30), check) | self.actions
        await self.run(30, 0.02)
        assert has_acted

    def _echo(self, context: object, arguments: list[bytes]) -> bytes:
        self.actions.get(len(self.began_s), list)()
        self.began_s.append(trio.current_time())
        self._clock.jump(float(arguments[1]) * self._is_slow)
        return b"+x\r\n"


@asynccontextmanager
async def busy_server(clock: MockClock, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Busy]:
    first = SimulatedServer().open()
    members = " ".join(f"{number} m{number}" for number in range(_MEMBERS))
    first.ask(first.connect(buffer_bytes=1 << 20), f"ZADD k {members}", "COPY k j")
    async with serving(files=first.files.process_clone(), turn_commands_max=1) as server:
        yield Busy(server, clock, monkeypatch)


@pytest.mark.parametrize("each_s", [0.02, 0.1])
async def test_a_long_command_gets_as_much_time_as_slow_ones(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, each_s: float
) -> None:
    async with busy_server(autojump_clock, monkeypatch) as busy:
        client, slices = await busy.connect(), []
        busy.actions = {
            0: lambda: client.send("COPY k copy"),
            7: lambda: slices.append(busy.slices),
        }
        await busy.run(8, each_s)
        assert await client.take() == b":1\r\n"
        assert slices[0] >= min(busy.slices, 3 * each_s / _SLICE_S)
        assert busy.began_s[7] - busy.began_s[0] < 7 * 2.1 * each_s


async def test_a_single_slow_command_does_not_delay_others_further(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with busy_server(autojump_clock, monkeypatch) as busy:
        client, slow, quick = [await busy.connect() for _ in range(3)]
        busy.actions[0] = lambda: quick.send("ECHO 0")
        client.send("COPY k copy")
        await slow.ask("ECHO 0.05")
        assert busy.began_s[1] - busy.began_s[0] < 0.05 + 5 * _SLICE_S


async def test_a_writer_does_not_cancel_a_finished_job_whose_command_waits_for_its_turn(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with busy_server(autojump_clock, monkeypatch) as busy:
        copier, writer = await busy.connect(), await busy.connect()
        await copier.ask("ZRANK k m1")
        busy.actions = {
            0: lambda: copier.send("COPY k copy"),
            1: lambda: writer.send("ZREM k m1"),
        }
        await busy.run(20, 0.02)
        assert await copier.take() == await writer.take() == b":1\r\n"
        assert await copier.ask("ZCARD copy") == b":%d\r\n" % _MEMBERS


@pytest.mark.parametrize("leave", [MemoryClient.end, MemoryClient.reset])
@pytest.mark.parametrize("is_loaded", [False, True])
async def test_nothing_is_popped_for_a_client_that_left_during_a_slow_command(
    autojump_clock: MockClock,
    monkeypatch: pytest.MonkeyPatch,
    leave: Callable[[MemoryClient], None],
    is_loaded: bool,
) -> None:
    """The pop waits twice: for the load of the set, then for its sorting."""
    async with busy_server(autojump_clock, monkeypatch) as busy:
        worker, other = await busy.connect(), await busy.connect()
        session = busy.server.session(worker.client)

        def is_last_wait() -> bool:
            if len(session.loads) == 2 and session.is_waiting:
                other.send("COPY j copy")
            return len(session.loads) == 2 and session.is_queued_to_run == is_loaded

        busy.actions[0] = lambda: worker.send("BZPOPMIN k 0")
        await busy.run_until(is_last_wait, lambda: leave(worker.client))
        assert worker.client.is_closed
        assert await other.take() == b":1\r\n"
        assert await other.ask("ZCARD k") == b":%d\r\n" % _MEMBERS


async def test_a_blocked_client_that_left_during_a_slow_command_is_not_served_after_a_load(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with busy_server(autojump_clock, monkeypatch) as busy:
        worker, other = await busy.connect(), await busy.connect()
        session = busy.server.session(worker.client)
        assert await worker.ask("SELECT 1", "BZPOPMIN k 0") == b"+OK\r\n"
        busy.actions[0] = lambda: other.send("SWAPDB 0 1")
        await busy.run_until(lambda: len(session.loads) == 2, worker.client.end)
        assert await other.ask("SELECT 1", "ZCARD k") == b"+OK\r\n+OK\r\n:%d\r\n" % _MEMBERS


async def test_a_blocked_client_gets_the_error_of_its_first_load(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with busy_server(autojump_clock, monkeypatch) as busy:
        worker, other = await busy.connect(), await busy.connect()
        scan, failures = busy.server.engine.store.scan, []

        def failing_scan(*arguments: bytes) -> Iterator[object]:
            yield from islice(scan(*arguments), _MEMBERS // 2)
            failures.append(arguments)
            raise CorruptionError("", None, "planted")

        await worker.ask("SELECT 1", "BZPOPMIN k 0")
        monkeypatch.setattr(busy.server.engine.store, "scan", failing_scan)
        busy.actions[1] = lambda: other.send("SWAPDB 0 1")
        await busy.run(30, 0.02)
        assert (await worker.take()).startswith(b"-")
        assert len(failures) == 1


async def test_other_tasks_run_many_times_between_slow_commands(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An fsync needs several rounds of Trio's loop, and replies wait only a second for it."""
    async with busy_server(autojump_clock, monkeypatch) as busy, trio.open_nursery() as nursery:
        seen: list[int] = []

        async def other_task() -> None:
            for _ in range(10):
                await trio.lowlevel.checkpoint()
            seen.append(len(busy.began_s))

        busy.actions[2] = lambda: nursery.start_soon(other_task)
        await busy.run(20, 0.1)
        assert seen[0] <= 5
