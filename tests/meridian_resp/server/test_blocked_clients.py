"""Blocked clients beside failing logs, pauses, deadlines and fsyncs."""

import errno
from collections.abc import Callable

import pytest
import trio

from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import LiveClient, SimulatedServer, line, serving

POPPED = b"*2\r\n$1\r\nk\r\n$1\r\na\r\n"


async def test_an_element_restored_by_a_failed_tick_goes_to_a_blocked_client(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        first, second, other = [LiveClient(server.io.connect()) for _ in range(3)]
        await other.ask("RPUSH k a")
        fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
        server.files.on_call = fault
        first.send("BLPOP k 0")
        second.send("BLPOP k 0")
        assert (await first.take()).startswith(b"-UNKNOWN")
        assert await second.take() == b""
        fault.active = False
        await trio.sleep(10)
        assert await second.take() == POPPED
        assert await other.ask("EXISTS k") == b":0\r\n"


def test_an_element_that_comes_in_a_pause_waits_for_its_end() -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    server.ask(waiting, "BLPOP k 0")
    server.ask(other, "MULTI", "RPUSH k a", "CLIENT PAUSE 1000 WRITE", "EXEC")
    assert waiting.take() == b""
    assert server.ask(other, "LLEN k", "CLIENT UNPAUSE") == b":1\r\n+OK\r\n"
    server.ask(other, "PING")
    assert waiting.take() == POPPED


async def test_a_blocked_client_is_served_before_the_commands_that_a_pause_has_held(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        waiting, other = [LiveClient(server.io.connect()) for _ in range(2)]
        await waiting.ask("BLPOP k 0")
        await other.ask("MULTI", "RPUSH k a", "CLIENT PAUSE 1000 WRITE", "EXEC", "BLPOP k 0")
        await trio.sleep(3)
        assert (await waiting.take(), await other.take()) == (POPPED, b"")


def test_a_blocked_client_is_served_right_after_swapdb() -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    server.ask(waiting, "BLPOP k 0")
    server.ask(other, "SELECT 1", "RPUSH k a", "SELECT 0")
    assert server.ask(other, "SWAPDB 0 1", "LPOP k") == b"+OK\r\n$-1\r\n"
    assert waiting.take() == POPPED


@pytest.mark.parametrize("flush", ["FLUSHDB", "FLUSHALL"])
def test_a_consumer_is_unblocked_right_after_a_flush(flush: str) -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    server.ask(waiting, "XGROUP CREATE k g $ MKSTREAM", "XREADGROUP GROUP g c BLOCK 0 STREAMS k >")
    server.ask(other, flush, "XGROUP CREATE k g $ MKSTREAM")
    assert waiting.take().startswith(b"-")


@pytest.mark.parametrize(
    ("pop", "store"),
    [("BZMPOP 0 1 k MIN", "ZUNIONSTORE k 1 source"), ("BLPOP k 0", "SORT source ALPHA STORE k")],
)
def test_a_result_that_replaces_another_type_wakes_a_client(pop: str, store: str) -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    server.ask(waiting, pop)
    server.ask(other, "ZADD source 1 member", "SET k text")
    assert waiting.take() == b""
    server.ask(other, store)
    assert b"member" in waiting.take()


def test_unblock_does_not_end_a_pause() -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    server.ask(other, "CLIENT PAUSE 1000 WRITE")
    server.ask(waiting, "BLPOP k 0")
    number = server.session(waiting).identifier
    assert server.ask(other, f"CLIENT UNBLOCK {number}") == b":0\r\n"


def test_what_a_closing_client_waited_for_goes_to_the_next() -> None:
    server = SimulatedServer().open()
    first, second, other = server.connect(), server.connect(), server.connect()
    server.ask(first, "BLPOP k 0")
    server.ask(second, "BLPOP k 0")
    number = server.session(first).identifier
    server.ask(other, f"CLIENT KILL ID {number}", "RPUSH k a")
    assert second.take() == POPPED


def test_a_worker_that_waits_several_times_in_a_millisecond() -> None:
    server = SimulatedServer().open()
    worker, other = server.connect(), server.connect()
    for _ in range(5):
        assert server.ask(worker, "BLPOP k 10") == b""
        server.ask(other, "RPUSH k a")
        assert worker.take() == POPPED


def test_linearizable_pops_wait_for_the_log() -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    server.ask(waiting, "CONSISTENCY LINEARIZABLE BLPOP k 0")
    assert server.ask(other, "RPUSH k a") == b":1\r\n"
    assert waiting.take() == b""
    server.sync()
    assert waiting.take() == POPPED


def test_a_linearizable_command_that_is_unblocked_waits_for_the_log() -> None:
    server = SimulatedServer().open()
    waiting, other = server.connect(), server.connect()
    identifier = int(server.ask(waiting, "CLIENT ID")[1:])
    server.ask(waiting, "CONSISTENCY LINEARIZABLE BLPOP k 0")
    server.ask(other, "SET unsynced 1")
    assert server.ask(other, f"CLIENT UNBLOCK {identifier}") == b":1\r\n"
    assert waiting.take() == b""
    server.sync()
    assert waiting.take() == b"*-1\r\n"


async def test_a_linearizable_timeout_waits_for_the_log(autojump_clock: object) -> None:
    """Otherwise a power failure could undo the pop that the null reply has shown."""
    async with serving() as server:
        waiting, other = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await other.ask("CONSISTENCY LINEARIZABLE RPUSH k a")
        await other.ask("LPOP k")
        server.files.on_call = fault = FailWhile(errno.EIO, lambda name, _: name == "sync")
        waiting.send("CONSISTENCY LINEARIZABLE BLPOP k 0.1")
        await trio.sleep(0.5)
        assert await waiting.take() == b""
        fault.active = False
        await trio.sleep(5)
        assert await waiting.take() == b"*-1\r\n"


async def test_deadlines_pass_in_order(autojump_clock: object) -> None:
    """Also while nothing else happens."""
    async with serving() as server:
        clients = [LiveClient(server.io.connect()) for _ in range(3)]
        for client, timeout in zip(clients, (30, 10, 20), strict=True):
            assert await client.ask(f"BLPOP k {timeout}") == b""
        for passed, answered in ((9, []), (2, [1]), (10, [2]), (10, [0])):
            await trio.sleep(passed)
            replies = [await client.take() for client in clients]
            assert [number for number, reply in enumerate(replies) if reply] == answered


def test_nothing_is_popped_for_a_client_that_left_after_a_long_reply() -> None:
    server = SimulatedServer().open()
    leaving, other = server.connect(buffer_bytes=1000), server.connect()
    server.ask(other, f"SET long {'x' * 1500}")
    server.ask(leaving, "GET long", "BLPOP k 0", "PING")
    server.step()
    leaving.end()
    server.step()
    assert server.ask(other, "RPUSH k a", "LLEN k") == b":1\r\n:1\r\n"


async def test_the_time_of_a_wait_is_not_idle_time(autojump_clock: object) -> None:
    async with serving(timeout_s=5) as server:
        worker = LiveClient(server.io.connect())
        await worker.ask("BLPOP k 0")
        await trio.sleep(10)
        await LiveClient(server.io.connect()).ask("RPUSH k a", "CLIENT PAUSE 15000 WRITE")
        await trio.sleep(3)
        assert not worker.client.is_closed
        assert await worker.ask("SET done 1") == POPPED
        await trio.sleep(13)
        assert await worker.take() == b"+OK\r\n"
        await trio.sleep(7)
        assert worker.client.is_closed


async def test_a_client_that_receives_a_long_element_is_not_idle(autojump_clock: object) -> None:
    async with serving(timeout_s=2) as server:
        await LiveClient(server.io.connect()).ask(f"RPUSH k {'x' * 6000}")
        worker = LiveClient(server.io.connect(buffer_bytes=1000))
        received = await worker.ask("BLPOP k 0")
        for _ in range(6):
            await trio.sleep(1)
            received += await worker.take()
        assert received.count(b"x") == 6000


@pytest.mark.parametrize("leave", [MemoryClient.end, MemoryClient.reset])
@pytest.mark.parametrize("obstacle", ["load", "lock"])
@pytest.mark.parametrize(
    ("pop", "waited_s", "left"),
    [("BZPOPMIN k 1", 1, 5000), ("BZPOPMIN k 1", 0, 4999), ("ZPOPMIN k", 1, 4999)],
)
def test_nothing_is_popped_for_a_client_that_left_during_a_load_or_lock(
    leave: Callable[[MemoryClient], None], obstacle: str, pop: str, waited_s: int, left: int
) -> None:
    """The command still runs if it cannot block, or if the input ends with it."""
    server = SimulatedServer().open()
    members = " ".join(f"{number} m{number}" for number in range(5000))
    server.ask(server.connect(buffer_bytes=1 << 20), f"ZADD k {members}")
    if obstacle == "load":
        server = SimulatedServer(files=server.files.process_clone()).open()
    leaving, other = server.connect(), server.connect()
    other.send(line("COPY k copy" if obstacle == "lock" else "PING"))
    server.tick()
    leaving.send(line(pop))
    server.tick()
    assert server.session(leaving).is_waiting
    server.tick()
    server.pass_s(waited_s)
    leave(leaving)
    server.tick()
    server.pass_s(1)
    server.step()
    assert leaving.is_closed
    assert server.ask(server.connect(), "ZCARD k") == b":%d\r\n" % left


@pytest.mark.parametrize("cause", ["slow tick", "refused command"])
def test_a_delayed_pop_is_served_if_the_input_ends_with_it(cause: str) -> None:
    server = SimulatedServer().open()
    members = " ".join(f"{number} m{number}" for number in range(5000))
    server.ask(server.connect(buffer_bytes=1 << 20), f"ZADD j {members}", f"ZADD k {members}")
    server = SimulatedServer(files=server.files.process_clone()).open()
    client, other = server.connect(), server.connect()
    if cause == "refused command":
        client.send(line("ZPOPMIN j"))
        server.tick()
        server.ask(other, "ACL SETUSER default -zpopmin")
        assert client.take().startswith(b"-NOPERM")
    client.send(line("BZPOPMIN k 1") + line("PING"))
    server.tick()
    client.end()
    server.pass_s(1)
    server.step()
    assert client.take() == b"*3\r\n$1\r\nk\r\n$2\r\nm0\r\n$1\r\n0\r\n+PONG\r\n"


def test_nothing_is_popped_for_a_client_that_left_while_parked_after_a_load(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    server = SimulatedServer().open()
    writer, leaving = server.connect(), server.connect()
    server.ask(writer, "RPUSH k" + " a" * 5000)
    server.ask(writer, "LTRIM k 0 4")
    monkeypatch.setattr(server.engine, "delay_s", lambda: 10.0)
    server.ask(writer, "SET long " + "v" * 5000)  # starts the pause
    assert server.ask(leaving, "BLPOP k 0") == b""
    server.pass_s(1)
    leaving.end()
    server.step()
    monkeypatch.undo()
    assert server.ask(server.connect(), "PING") == b"+PONG\r\n"
    assert server.ask(writer, "LLEN k") == b":5\r\n"
