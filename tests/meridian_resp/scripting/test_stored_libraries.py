"""Function libraries on the disk of a server that is in no cluster yet."""

import errno
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.commands import ChangeLibraries
from cluster.metadata.libraries import INDEXES_PROTOCOL, OUTDATED
from cluster.requests import (
    Answer,
    AwaitShared,
    ClusterRequestRefused,
    Done,
    Request,
    RequestRefused,
)
from meridian_resp.routing.slot_data import SlotData
from meridian_resp.scripting import interpreter
from tests.harness.crashable_files import CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile, crash_at
from tests.harness.joined_servers import JoinedServers, joined
from tests.harness.simulated_server import SimulatedServer, line, request

NOT_FOUND = b"-ERR Function not found\r\n"
TIMEOUT_S = 15


def load(result: object, name: str = "f") -> bytes:
    code = f"#!lua name={name}\nredis.register_function('{name}', function() return {result} end)"
    return request("FUNCTION", "LOAD", "REPLACE", code)


def refuse_changes(asked: Request) -> Answer:
    return RequestRefused("no leader") if isinstance(asked, ChangeLibraries) else Done()


def test_a_crash_keeps_the_acknowledged_libraries() -> None:
    ticks = (b"", load(1), line("FLUSHALL"), load(2) + load(3), line("FUNCTION DELETE f"))
    states = [NOT_FOUND, b":1\r\n", b":1\r\n", b":3\r\n", NOT_FOUND]
    calls = acknowledged = 0
    while acknowledged < len(ticks):
        files = CrashableFileSystem()
        files.on_call = crash_at(calls)
        acknowledged = 0
        with suppress(SimulatedCrash):
            server = SimulatedServer(files=files).open()
            client = server.connect()
            for tick in ticks:
                server.ask(client, tick)
                acknowledged += 1
        again = SimulatedServer(files=files.process_clone()).open()
        found = again.ask(again.connect(), "FCALL f 0")
        assert found in states[max(acknowledged - 1, 0) : acknowledged + 1]
        calls += 1


def test_a_change_that_cannot_be_logged_is_undone() -> None:
    files = CrashableFileSystem()
    server = SimulatedServer(files=files).open()
    server.ask(server.connect(), load(1))
    files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: True)
    assert server.ask(server.connect(), load(2), "FCALL f 0").startswith(b"-UNKNOWN")
    assert server.ask(server.connect(), "FCALL f 0") == b":1\r\n"


@pytest.mark.parametrize("step", [1, -1], ids=["last", "first"])
def test_a_stored_library_that_no_longer_loads_fails_alone(
    monkeypatch: pytest.MonkeyPatch, step: int
) -> None:
    """A lower memory limit stands for an upgrade with stricter rules."""
    files = CrashableFileSystem()
    server = SimulatedServer(files=files).open()
    counter = """#!lua name=counter
        local calls = 0
        redis.register_function('count', function() calls = calls + 1 return calls end)"""
    loads = [request("FUNCTION", "LOAD", code) for code in (counter, library_of("large", 22))]
    server.ask(server.connect(), *loads[::step])
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 2 << 20)
    again = SimulatedServer(files=files.process_clone()).open()
    client = again.connect()
    assert again.ask(client, "FCALL count 0") == b":1\r\n"
    reply = again.ask(client, "FCALL large 0")
    assert reply.startswith(b"-ERR Function not found. The stored library 'large' does not load")
    assert b"FUNCTION DELETE" in reply
    assert b"memory limit" in reply
    assert b"text .. text" in again.ask(client, "FUNCTION LIST WITHCODE")
    assert b"functions_count\r\n:1\r\n" in again.ask(client, "FUNCTION STATS")
    assert again.ask(client, "FCALL count 0") == b":2\r\n"
    assert again.ask(client, load(1)).startswith(b"-ERR The stored library 'large' does not load")
    assert again.ask(client, "FCALL count 0").startswith(b":")
    assert again.ask(client, "FUNCTION DELETE large", "FCALL large 0") == b"+OK\r\n" + NOT_FOUND


def test_a_library_loads_again_when_another_makes_room(monkeypatch: pytest.MonkeyPatch) -> None:
    files = CrashableFileSystem()
    server = SimulatedServer(files=files).open()
    for name in "ab":
        server.ask(server.connect(), request("FUNCTION", "LOAD", library_of(name, 22)))
    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 12 << 20)
    again = SimulatedServer(files=files.process_clone()).open()
    client = again.connect()
    assert b"'b' does not load" in again.ask(client, "FCALL b 0")
    assert again.ask(client, "FUNCTION DELETE a", "FCALL b 0") == b"+OK\r\n:4194304\r\n"


@pytest.mark.parametrize("owner", [1, 4], ids=["of the cluster", "of the node"])
async def test_a_joining_node_drops_no_library_because_one_does_not_load(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, owner: int
) -> None:
    async with sharing_servers() as servers:
        servers[4].cluster.set_map(None)
        large = request("FUNCTION", "LOAD", library_of("large", 22))
        assert await servers.ask(owner, large) == "large"
        servers[4].cluster.set_map(None)  # a commit gives every node the map
        assert await servers.ask(4, load(1)) == "f"
        monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 2 << 20)
        await join_after_restart(servers, autojump_clock)
        assert await servers.ask(2, "FCALL f 0") == 1
        assert "'large' does not load" in await servers.ask(2, "FCALL large 0")


async def test_a_joining_node_does_not_take_the_memory_of_a_library_of_the_cluster(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def load_large(name: str) -> bytes:
        code = f"""#!lua name={name}
            local parts, text = {{}}, '{name}'
            for i = 1, 16 do text = text .. text end
            for i = 1, 150 do parts[i] = text .. i end
            redis.register_function('{name}', function() return #parts end)"""
        return request("FUNCTION", "LOAD", code)

    monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 16 << 20)
    async with sharing_servers() as servers:
        assert await servers.ask(1, load_large("z")) == "z"
        servers[4].cluster.set_map(None)
        assert await servers.ask(4, load_large("a")) == "a"
        servers[4].cluster.set_map(servers.map)
        await trio.sleep(3)
        assert await servers.ask(2, "FCALL z 0") == 150


@pytest.mark.parametrize("function", ["f", "b"])
async def test_a_joining_node_adds_a_library_although_one_of_the_cluster_lacks_memory(
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    function: str,
) -> None:
    """But not with a function name of that library, which may load later."""
    async with sharing_servers() as servers:
        for name in "ab":
            assert await servers.ask(1, request("FUNCTION", "LOAD", library_of(name, 22))) == name
        servers[4].cluster.set_map(None)
        assert await servers.ask(4, request("FUNCTION", "LOAD", library_of("a", 22))) == "a"
        code = f"#!lua name=own\nredis.register_function('{function}', function() return 1 end)"
        assert await servers.ask(4, request("FUNCTION", "LOAD", code)) == "own"
        monkeypatch.setattr(interpreter, "MEMORY_BYTES_MAX", 12 << 20)
        await join_after_restart(servers, autojump_clock)
        assert await servers.ask(2, "FCALL a 0") == 1 << 22
        assert (await servers.ask(2, f"FCALL {function} 0") == 1) == (function == "f")
    dropped = [text.partition(":")[0] for text in caplog.messages if "drops" in text]
    clash = "This node drops its library own (ERR Function b already exists)"
    assert dropped == ([] if function == "f" else [clash])


@asynccontextmanager
async def sharing_servers() -> AsyncIterator[JoinedServers]:
    async with joined(4) as servers:
        servers.set_map(replace(servers.map, protocol=INDEXES_PROTOCOL))
        servers.commit_libraries_at_once()
        yield servers


async def join_after_restart(servers: JoinedServers, autojump_clock: Clock) -> None:
    """Lets node 4 join. A library that takes all memory first replaces its interpreter."""
    await servers.ask(4, request("FUNCTION", "LOAD", library_of("huge", 32)))
    servers[4].cluster.set_map(servers.map)
    await trio.sleep(3)


def library_of(name: str, doublings: int) -> str:
    return f"""#!lua name={name}
        local text = '{name[0]}'
        for i = 1, {doublings} do text = text .. text end
        redis.register_function('{name}', function() return #text end)"""


def test_the_size_of_all_libraries_is_limited() -> None:
    server = SimulatedServer().open()
    client, padding = server.connect(), " " * 600_000
    assert server.ask(client, load(padding)) == b"$1\r\nf\r\n"
    assert b"limit of 1 MB" in server.ask(client, load(padding, "g"))
    assert server.ask(client, "FCALL g 0") == NOT_FOUND


async def test_a_library_that_does_not_fit_with_the_indexes_waits_without_proposals(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    """Every voter would save each rejected proposal, with all its code."""
    async with sharing_servers() as servers:
        port = servers[4].cluster
        assert await servers.ask(1, f"FT.CREATE books SCHEMA {'a' * 60_000} TAG") == "OK"
        port.set_map(None)
        assert await servers.ask(4, load("1" + " " * 1_000_000)) == "f"
        port.set_map(servers.map)
        await trio.sleep(3)
        assert not any(isinstance(asked, ChangeLibraries) for asked in port.asked)
        assert "together exceed the limit of 1 MB" in caplog.text
        assert await servers.ask(1, "FT.DROPINDEX books") == "OK"
        await trio.sleep(3)
        assert await servers.ask(2, "FCALL f 0") == 1


async def test_a_dropped_library_is_logged_once_and_only_when_it_is_dropped(
    autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    """The warning has the whole code."""
    async with sharing_servers() as servers:
        assert await servers.ask(1, f"FT.CREATE books SCHEMA {'a' * 60_000} TAG") == "OK"
        assert await servers.ask(1, request("FUNCTION", "LOAD", library_of("a", 1))) == "a"
        servers[4].cluster.set_map(None)
        assert await servers.ask(4, request("FUNCTION", "LOAD", library_of("a", 2))) == "a"
        assert await servers.ask(4, load("1" + " " * 1_000_000)) == "f"
        servers[4].cluster.set_map(servers.map)
        await trio.sleep(5)
        assert "This node drops" not in caplog.text
        assert await servers.ask(1, "FT.DROPINDEX books") == "OK"
        await trio.sleep(5)
    assert caplog.text.count("This node drops its library a") == 1


async def test_a_joining_node_with_a_failing_disk_shares_its_libraries_once(
    autojump_clock: Clock,
) -> None:
    """A second time could bring back a library that a client has deleted."""
    async with joined(4) as servers:
        port = servers[4].cluster
        port.set_map(None)
        assert await servers.ask(4, load(1)) == "f"
        servers[4].files.on_call = FailWhile(errno.EIO, lambda call, _: call == "sync")
        assert (await servers.ask(4, load(2))).startswith("UNKNOWN")
        port.set_map(replace(servers.map, protocol=2))
        await trio.sleep(3)
        assert sum(isinstance(asked, ChangeLibraries) for asked in port.asked) == 1
        ask_members(servers)
        assert '"libraries"' in await servers.ask(2, "MERIDIAN BACKUP-OPEN 0")


@pytest.mark.parametrize(
    ("change", "copy"),
    [
        (load(1), "FCALL f 0"),
        (load(1), "FUNCTION DUMP"),
        (load(1), "MERIDIAN BACKUP-OPEN 0"),
        ("FT.CREATE books SCHEMA title TEXT", "MERIDIAN BACKUP-OPEN 0"),
    ],
    ids=["call", "export", "backup", "backup of an index"],
)
async def test_no_copy_lacks_what_is_on_its_way_to_the_map(
    autojump_clock: Clock, change: str | bytes, copy: str
) -> None:
    async with joined() as servers:
        port, current = servers[1].cluster, replace(servers.map, protocol=INDEXES_PROTOCOL)
        port.set_map(None)
        assert await servers.ask(1, change) in ("f", "OK")
        answer, port.answer = port.answer, refuse_changes
        servers.set_map(current)
        await servers.settle()
        assert (await servers.ask(1, copy)).startswith("TRYAGAIN The functions or indexes")
        port.answer = answer
        await trio.sleep(3)
        assert '"libraries"' in await servers.ask(1, "MERIDIAN BACKUP-OPEN 0")


async def test_no_backup_lacks_an_index_that_waits_for_an_upgrade(autojump_clock: Clock) -> None:
    """The map cannot get this index before version 8. Its node leads no partition."""
    async with joined(4) as servers:
        servers[4].cluster.set_map(None)
        assert await servers.ask(4, "FT.CREATE books FILTER @year>0 SCHEMA year NUMERIC") == "OK"
        servers.set_map(replace(servers.map, protocol=INDEXES_PROTOCOL))
        await servers.settle()
        ask_members(servers)
        assert await servers.ask(2, "MERIDIAN BACKUP-OPEN 0") == "TRYAGAIN index"
        assert await servers.ask(2, "FUNCTION LIST") == []


async def test_no_copy_lacks_a_library_of_another_node(autojump_clock: Clock) -> None:
    async with joined(4) as servers:
        servers[4].cluster.set_map(None)
        assert await servers.ask(4, load(1)) == "f"
        ask_members(servers)
        for copy in ("FUNCTION DUMP", "MERIDIAN BACKUP-OPEN 0"):
            assert await servers.ask(2, copy) == "TRYAGAIN library"


def ask_members(servers: JoinedServers) -> None:
    """Answers requests in place of the control plane."""

    def answer(asked: Request) -> Answer:
        for one in servers.running.values():
            data = SlotData(one.node.keyspace, one.engine, lambda: None, float)
            if isinstance(asked, AwaitShared) and asked.noun in data.unshared():
                return RequestRefused(f"TRYAGAIN {asked.noun}")
        return Done()

    for server in servers.running.values():
        server.cluster.answer = answer


def delay_changes(servers: JoinedServers, autojump_clock: Clock, delays_s: list[float]) -> None:
    """Makes each of the next changes of node 1 take this long, and fail if it is then outdated."""
    port = servers[1].cluster
    ask = port.request

    async def delayed(asked: Request) -> Done:
        if isinstance(asked, ChangeLibraries):
            before = servers.map
            await trio.sleep(delay_s := delays_s.pop(0) if delays_s else 0)
            if delay_s == TIMEOUT_S:
                raise ClusterRequestRefused("TIMEOUT no leader", is_unknown=True)
            if servers.map is not before:
                raise ClusterRequestRefused(OUTDATED, is_unknown=False)
        return await ask(asked)

    port.request = delayed


async def test_changes_through_one_node_keep_their_order(autojump_clock: Clock) -> None:
    async with sharing_servers() as servers:
        delay_changes(servers, autojump_clock, [1, 0.1])
        servers.connect(1).send(load(1))
        await trio.sleep(0.1)
        assert await servers.ask(1, load(2)) == "f"
        await trio.sleep(3)
        assert await servers.ask(1, "FCALL f 0") == 2


async def test_a_long_queue_of_changes_is_served(autojump_clock: Clock) -> None:
    async with sharing_servers() as servers:
        delay_changes(servers, autojump_clock, [1] * 20)
        clients = [servers.connect(1) for _ in range(20)]
        for client in clients:
            client.send(load(1))
        assert [await client.replies(1) for client in clients] == [["f"]] * 20


async def test_changes_behind_one_that_times_out_do_not_wait_again(autojump_clock: Clock) -> None:
    async with sharing_servers() as servers:
        delay_changes(servers, autojump_clock, [TIMEOUT_S])
        servers.connect(1).send(load(1))
        await trio.sleep(0.1)
        assert (await servers.ask(1, load(2))).endswith("nothing was done")
        assert await servers.ask(1, load(3), "FCALL f 0") == 3
