"""WATCH in a cluster: missing keys, whose tombstones may be gone by EXEC, and stale replicas."""

from itertools import product

import pytest
import trio
import trio.testing
from trio.abc import Clock

from meridian_resp.keyspace import watches
from storage.errors import CorruptionError
from tests.harness.histories import Error
from tests.harness.joined_servers import KEYS, JoinedServers, joined

A = KEYS[1]
B = f"{{{A}}}uncommitted"
INCREMENT = ("MULTI", f"INCR {A}", "EXEC")
READS = {"GET": [f"GET {B}"], "EXEC": ["MULTI", f"GET {B}", "EXEC"], "KEYS": ["KEYS *"]}


async def drop_tombstone(servers: JoinedServers, number: int) -> None:
    engine = servers[number].engine
    for _ in range(engine.store.options.level0_compaction_tables):
        await servers.ask(number, *[f"SET {{{key}}}other v" for key in KEYS.values()])
        await engine.flush()
    await trio.testing.wait_all_tasks_blocked()
    database = servers[1].serving.replicas.served[1].database
    assert engine.store.get(database.storage_key(A.encode())) is None


@pytest.mark.parametrize("event", ["flush", "compaction", "new leader"])
async def test_a_key_was_created_and_deleted(
    servers: JoinedServers, autojump_clock: Clock, event: str
) -> None:
    client, later = servers.connect(4), servers.connect(4)
    await client.ask(f"WATCH {A}")
    await servers.ask(1, f"SET {A} 1", "FLUSHALL" if event == "flush" else f"DEL {A}")
    if event == "compaction":
        await drop_tombstone(servers, 1)
    elif event == "new leader":
        for number in (2, 3):
            await drop_tombstone(servers, number)
        await servers.stop(1)
    await later.ask(f"WATCH {A}")
    assert await client.ask(*INCREMENT) is None
    assert await later.ask(*INCREMENT) == [1]


async def test_other_keys_and_compactions_abort_nothing(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    await client.ask(f"WATCH {A}")
    await servers.ask(4, f"SET {{{A}}}2 1", f"DEL {{{A}}}2 {A}", f"WATCH {A}")
    await drop_tombstone(servers, 1)
    assert await client.ask(*INCREMENT) == [1]


async def test_the_leader_remembers_a_limited_number_of_missing_keys(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(watches, "_MISSING_KEYS_MAX", 4)
    client = servers.connect(4)
    watch = "WATCH " + " ".join(f"{{{A}}}{number}" for number in range(9))
    assert await client.ask(watch, *INCREMENT) == [1]
    assert len(servers[1].serving.replicas.served[1].database.missing_since) == 4


async def test_a_key_expires_while_it_cannot_be_deleted(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    await client.ask(f"SET {A} 1 PX 500", f"WATCH {A}", "CLIENT PAUSE 5000 WRITE")
    await trio.sleep(1)
    assert await client.ask("MULTI", f"GET {A}", "EXEC") is None


async def test_watching_a_key_again_takes_no_memory(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    for _ in range(5):
        assert await client.ask(f"WATCH {A}") == "OK"
    assert len(servers[4].session(client.socket).watch_requests) == 1


@pytest.mark.parametrize("level", ["READONLY", "CONSISTENCY ONE"])
async def test_a_read_after_watch_is_not_older_than_the_watched_version(
    servers: JoinedServers, autojump_clock: Clock, level: str
) -> None:
    """Otherwise EXEC would succeed with a result that was computed from an old value."""
    client = servers.connect(2)
    assert await client.ask(level, f"SET {A} old") == "OK"
    # The write and WATCH get their quorum together. Followers learn of the commit a little later.
    servers.held |= {(1, 2), (1, 3)}
    writer = servers.connect(1)
    writer.send(f"SET {A} new")
    assert await writer.take() == []
    client.send(f"WATCH {A}")
    assert await client.take() == []
    servers.heal()
    assert await client.take() == ["OK"]
    assert await client.ask(f"GET {A}") == "new"
    assert await client.ask("MULTI", f"APPEND {A} er", "EXEC") == [5]
    servers.isolate(2)
    assert await client.ask(f"EXISTS {A}") == 1, "without a watch, the replica answers again"


async def test_a_replica_answers_after_a_watch_has_failed(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """redis-py then returns the connection to its pool without UNWATCH."""
    client = servers.connect(2)
    assert await client.ask("READONLY", f"SET {A} 1") == "OK"
    await trio.sleep(1)
    servers.kill(1)
    servers.kill(3)
    assert str(await client.ask(f"WATCH {A}")).startswith("NOQUORUM")
    assert await client.ask(f"GET {A}") == "1"
    assert await client.ask(*INCREMENT) is None


@pytest.mark.parametrize("level", ["READONLY", "CONSISTENCY ONE"])
@pytest.mark.parametrize("number", [1, 4], ids=["leader", "other node"])
@pytest.mark.parametrize("read", READS.values(), ids=READS)
async def test_a_read_after_watch_does_not_return_an_uncommitted_value(
    servers: JoinedServers, autojump_clock: Clock, level: str, number: int, read: list[str]
) -> None:
    """A change of leader may undo that write, and EXEC would not notice."""
    client = servers.connect(number)
    assert await client.ask(f"SET {A} old", level, f"WATCH {A}") == "OK"
    servers.held |= {(1, 2), (1, 3)}
    writer = servers.connect(1)
    writer.send(f"SET {B} uncommitted")
    assert await writer.take() == []
    assert "uncommitted" not in str(await client.ask(*read))


async def increment_while_a_write_is_undone(
    servers: JoinedServers, number: int, level: str, read: str, minority: set[int]
) -> None:
    """Runs a check-and-set whose read reaches a leader that has only a minority."""
    client = servers.connect(number)
    assert await client.ask(f"SET {A} 1", f"CONSISTENCY {level}", f"WATCH {A}") == "OK"
    for inside, outside in product(minority, set(servers.running) - minority):
        servers.held |= {(inside, outside), (outside, inside)}
    writer = servers.connect(1)
    writer.send(f"SET {A} 100")
    assert await writer.take() == []
    value = await client.ask(read)
    assert await servers.ask(3, f"GET {A}") == "1", "the majority has elected another leader"
    servers.heal()
    await servers.settle()
    assert await servers.ask(1, f"GET {A}") == "1", "the write was undone"
    if isinstance(value, Error):
        assert value.startswith("NOQUORUM")
        value = await client.ask(read)
    assert await client.ask("MULTI", f"SET {A} {int(value) + 1}", "EXEC") == ["OK"]
    assert await servers.ask(1, f"GET {A}") == "2"


@pytest.mark.parametrize("number", [1, 4], ids=["leader", "other node"])
@pytest.mark.parametrize(
    "read", [f"EVAL return(redis.call('get',KEYS[1])) 1 {A}", f"GETEX {A}", f"SET {A} 0 NX GET"]
)
async def test_a_check_and_set_may_read_with_a_command_that_can_write(
    servers: JoinedServers, autojump_clock: Clock, number: int, read: str
) -> None:
    await increment_while_a_write_is_undone(servers, number, "ONE", read, minority={1, 4})


@pytest.mark.parametrize("number", [1, 2], ids=["leader", "follower"])
async def test_a_check_and_set_may_read_at_two_of_five_copies(
    autojump_clock: Clock, number: int
) -> None:
    async with joined(5, replicas=5) as servers:
        await increment_while_a_write_is_undone(servers, number, "2", f"GET {A}", minority={1, 2})


@pytest.mark.parametrize("number", [1, 4], ids=["leader", "other node"])
async def test_the_transaction_of_a_check_and_set_keeps_its_level(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    client = servers.connect(number)
    assert await client.ask("CONSISTENCY ONE", f"WATCH {A}") == "OK"
    servers.held |= {(1, 2), (1, 3)}
    assert await client.ask(*INCREMENT) == [1]


@pytest.mark.parametrize("number", [1, 4], ids=["leader", "other node"])
async def test_a_timeout_after_watch_does_not_report_an_uncommitted_deletion(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    client = servers.connect(number)
    assert await client.ask(f"RPUSH {A} job", "CONSISTENCY ONE", f"WATCH {A}") == "OK"
    servers.held |= {(1, 2), (1, 3)}
    writer = servers.connect(1)
    writer.send(f"DEL {A}")
    assert await writer.take() == []
    assert str(await client.ask(f"BLPOP {A} 0.1")).startswith("NOQUORUM")


async def test_an_unreadable_key_fails_watch_and_then_exec(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(storage_key: bytes) -> bytes | None:
        raise CorruptionError("", None, "planted")

    client = servers.connect(4)
    with monkeypatch.context() as during:
        during.setattr(servers[1].engine.store, "get", fail)
        assert "planted" in await client.ask(f"WATCH {A}")
    assert await client.ask(*INCREMENT) is None
    assert await client.ask(*INCREMENT) == [1]


async def test_a_second_watch_keeps_the_version_of_the_first(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    await client.ask(f"WATCH {A}")
    await servers.ask(1, f"SET {A} 1")
    assert await client.ask(f"WATCH {A} {B}", *INCREMENT) is None
