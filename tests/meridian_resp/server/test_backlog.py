"""When PSYNC continues. tests/process/test_partial_syncs.py has real replicas."""

import errno
from random import Random
from typing import TYPE_CHECKING

import pytest
import trio

from compat_tests.raw_client import parse
from meridian_resp.server import command_stream, output
from meridian_resp.transfer import history
from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import MemoryIo
from tests.harness.simulated_server import SimulatedServer, request, serving
from tests.meridian_resp.server.test_redis_replicas import Replica, attach, connect

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from trio.testing import MockClock


@pytest.fixture
async def server() -> AsyncIterator[SimulatedServer]:
    async with serving(repl_ping_replica_period_s=3600) as running:
        yield running


async def information(server: SimulatedServer) -> dict[str, str]:
    lines = parse(await connect(server).ask("INFO replication stats")).decode().splitlines()
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


async def disconnect(server: SimulatedServer) -> str:
    """Closes all replicas; returns the PSYNC of one that has all writes."""
    await connect(server).ask("CLIENT KILL TYPE replica")
    fields = await information(server)
    return f"PSYNC {fields['master_replid']} {int(fields['master_repl_offset']) + 1}"


async def has_left(server: SimulatedServer) -> str:
    await attach(server, "PSYNC ? -1")
    return await disconnect(server)


async def returning(server: SimulatedServer, psync: str, *, is_meridian: bool = False) -> Replica:
    replica, data = Replica(server.io.connect()), b""
    if is_meridian:
        await replica.ask("REPLCONF capa meridian")
    replica.send(psync)
    for _ in range(15):
        await trio.sleep(0.1)
        data += (more := await replica.take())
        if data.strip() and not more:
            break
    replica.head, _, replica.rest = data.lstrip().partition(b" ")
    replica.rest = replica.rest.partition(b"\r\n")[2]
    return replica


def test_the_backlog_has_the_last_bytes(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(history, "_CHUNK_BYTES", 8)
    random, kept, whole = Random(1), history.History("a"), b""
    pieces, expected = list[bytes](), b""
    for _ in range(3000):
        if random.random() < 0.2:
            whole = whole[: max(len(whole) - random.randrange(40), 0)]
            kept.cut(len(whole))
        else:
            data, before = random.randbytes(random.randrange(40)), kept.end - kept.start
            whole += data
            kept.append(data, 30)
            assert min(before + len(data), 30) <= kept.end - kept.start < 38
        assert b"".join(pieces) == expected and kept.end == len(whole)
        offset = random.randint(kept.start, kept.end)
        pieces, expected = kept.after(offset), whole[offset:]


def test_an_inherited_stream_counts_up_to_the_promotion_and_until_a_gap() -> None:
    kept = history.History("own")
    kept.append(b"both", 100)
    kept.inherit("former", 4)
    kept.append(b"own", 100)
    assert [at for at in range(9) if kept.has("former", at, is_meridian=True)] == [0, 1, 2, 3, 4]
    kept.rename("next")
    assert not any(kept.has(one, 4, is_meridian=True) for one in ("former", "own", ""))


async def test_a_replica_gets_exactly_the_writes_that_it_has_missed(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, psync = connect(server), await has_left(server)
    await client.ask("INCR a", "SELECT 2", "INCR b")
    replica = await returning(server, psync)
    await client.ask("INCR c")
    assert replica.head == b"+CONTINUE"
    assert await replica.commands() == ["INCR a", "SELECT 2", "INCR b", "SELECT 2", "INCR c"]
    fields = await information(server)
    assert (fields["sync_full"], fields["sync_partial_ok"]) == ("1", "1")
    assert (fields["repl_backlog_active"], fields["repl_backlog_first_byte_offset"]) == ("1", "1")
    assert fields["repl_backlog_histlen"] == fields["master_repl_offset"]
    replica.send(f"REPLCONF ACK {fields['master_repl_offset']}")
    assert await client.ask("WAIT 1 0") == b":1\r\n"


async def test_other_positions_get_a_snapshot(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    _, identifier, offset = (await has_left(server)).split()
    for position in (f"{'0' * 40} {offset}", f"{identifier} 0", f"{identifier} {int(offset) + 1}"):
        assert (await returning(server, f"PSYNC {position}")).head == b"+FULLRESYNC"
    assert (await information(server))["sync_partial_err"] == "3"


async def test_a_file_without_a_stream_is_no_position(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    copier = Replica(server.io.connect())
    await copier.ask("REPLCONF rdb-only 1")
    copier.send("PSYNC ? -1")
    await copier.read_file()
    await connect(server).ask("SET missed 1")
    await has_left(server)
    _, identifier, offset = copier.head.decode().split()
    replica = await returning(server, f"PSYNC {identifier} {int(offset) + 1}")
    assert replica.head == b"+FULLRESYNC"


async def test_the_backlog_costs_nothing_before_a_replica_and_after_its_time(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, state = connect(server), server.node.keyspace.state
    await client.ask("CONFIG SET repl-backlog-ttl 0", "SET a 1")
    assert state.observers is None and (await information(server))["repl_backlog_active"] == "0"
    psync = await has_left(server)
    await trio.sleep(2)
    assert (await returning(server, psync)).head == b"+CONTINUE"
    await client.ask("CONFIG SET repl-backlog-ttl 2")
    await trio.sleep(3)
    await disconnect(server)
    await trio.sleep(1.5)
    assert (await information(server))["repl_backlog_active"] == "1"
    await trio.sleep(2.5)
    assert state.observers is None and (await information(server))["repl_backlog_active"] == "0"
    await client.ask("SET missed 1")
    await has_left(server)
    assert (await returning(server, psync)).head == b"+FULLRESYNC"


async def test_the_backlog_has_no_write_that_was_undone(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, psync = connect(server), await has_left(server)
    server.files.on_call = FailWhile(errno.ENOSPC, lambda _, name: name.endswith(".wal"))
    assert b"cannot write to its log" in await client.ask("INCR lost")
    server.files.on_call = None
    await trio.sleep(5)
    await client.ask("INCR kept")
    assert await (await returning(server, psync)).commands() == ["INCR kept"]


async def test_with_appendfsync_always_the_backlog_waits_for_the_fsync(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, psync = connect(server), await has_left(server)
    await client.ask("CONFIG SET appendfsync always")
    server.files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "sync")
    await client.ask("INCR a")
    assert await (await returning(server, psync)).commands() == []
    server.files.on_call = None
    await trio.sleep(5)
    assert await (await returning(server, psync)).commands() == ["INCR a"]


async def test_no_replica_continues_across_a_write_that_cannot_be_described(
    server: SimulatedServer, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    psync = await has_left(server)
    monkeypatch.setattr(command_stream, "describe", None)
    await connect(server).ask("SADD s x")
    await has_left(server)
    assert (await returning(server, psync)).head == b"+FULLRESYNC"


async def test_the_backlog_may_be_larger_than_the_output_limit(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, psync = connect(server), await has_left(server)
    await client.ask(request("CONFIG", "SET", "client-output-buffer-limit", "replica 100000 0 0"))
    for _ in range(6):
        await client.ask("SET a " + "x" * 50_000)
    assert len(await (await returning(server, psync)).commands()) == 6


async def test_only_new_writes_count_towards_the_output_limit(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, psync = connect(server), await has_left(server)
    await client.ask(request("CONFIG", "SET", "client-output-buffer-limit", "replica 200000 1 60"))
    write = "SET a " + "x" * 50_000
    for _ in range(20):
        await client.ask(write)
    replica = Replica(server.io.connect())
    replica.client.connection.buffer_bytes = 1000
    replica.send(psync)
    for count in range(1, 5):
        await trio.sleep(1)
        await client.ask(write)
        assert (await information(server))["connected_slaves"] == str(int(count < 4))


async def test_a_replica_counts_while_it_catches_up(
    server: SimulatedServer, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(output, "UNSENT_BYTES_MAX", 1000)
    client, psync = connect(server), await has_left(server)
    await client.ask(request("CONFIG", "SET", "client-output-buffer-limit", "replica 0 1000 1"))
    await client.ask("SET a " + "x" * 50_000, "CONFIG SET min-replicas-to-write 1")
    replica = Replica(server.io.connect())
    replica.client.connection.buffer_bytes = 1000
    await replica.ask(psync)
    assert await client.ask("SET b 1") == b"+OK\r\n"
    replica.send("REPLCONF ACK 7")
    await trio.sleep(5)
    assert "state=online,offset=7," in (await information(server))["slave0"]


@pytest.mark.parametrize("is_reading", [True, False])
async def test_a_stopping_server_sends_the_rest_of_the_backlog(
    autojump_clock: MockClock, is_reading: bool, caplog: pytest.LogCaptureFixture
) -> None:
    server, writes = SimulatedServer(io=MemoryIo(trio.current_time)), ["SET a " + "x" * 50_000] * 9
    async with trio.open_nursery() as storage_nursery:
        await storage_nursery.start(server.engine.run)
        server.open_node()
        async with trio.open_nursery() as nursery:
            await nursery.start(server.node.run)
            psync = await has_left(server)
            for write in writes:
                await connect(server).ask(write)
            replica = Replica(server.io.connect())
            replica.client.connection.buffer_bytes = 20_000
            replica.send(psync)
            await trio.sleep(0.1)
            nursery.cancel_scope.cancel()
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.relative_deadline = server.settings.shutdown_timeout_s
            nursery.start_soon(server.reactor.drain)
            if is_reading:
                for _ in range(50):
                    await trio.sleep(0.01)
                    replica.rest += await replica.take()
                replica.rest = replica.rest.partition(b"\r\n")[2]
                assert await replica.commands() == writes
                replica.send(f"REPLCONF ACK {server.node.redis_replicas.offset}")
        assert replica.client.is_closed == is_reading
        server.reactor.close_all()
        assert ("may lack the last writes" in caplog.text) != is_reading
        storage_nursery.cancel_scope.cancel()


async def test_a_stopping_server_logs_a_replica_that_lacks_its_file(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    server = SimulatedServer(io=MemoryIo(trio.current_time))
    async with trio.open_nursery() as storage_nursery:
        await storage_nursery.start(server.engine.run)
        server.open_node()
        async with trio.open_nursery() as nursery:
            await nursery.start(server.node.run)
            await connect(server).ask("SETRANGE big 900000 x")
            connect(server).send("PSYNC ? -1")
            await trio.sleep(5)
            nursery.cancel_scope.cancel()
        await server.reactor.drain()
        assert "has not received its snapshot" in caplog.text
        storage_nursery.cancel_scope.cancel()


async def test_redis_continues_with_newer_types_only_after_a_file_with_them(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, without = connect(server), await has_left(server)
    continued = await returning(server, without)
    await client.ask("JSON.SET j $ 1")
    assert continued.client.is_closed and await continued.commands() == []
    assert (await returning(server, without, is_meridian=True)).head == b"+CONTINUE"
    assert (await returning(server, without)).head == b"+FULLRESYNC"
    fit = await disconnect(server)
    await client.ask("JSON.SET j $ 2")
    continued = await returning(server, fit)
    await client.ask("JSON.SET j $ 3")
    assert len(await continued.commands()) == 2
