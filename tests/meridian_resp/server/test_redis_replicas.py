"""What a client gets after SYNC. compat_tests/test_replicas.py has a real Redis as the replica."""

import errno
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import pytest
import trio

from compat_tests.raw_client import end_of_reply, parse
from meridian_resp.keyspace.jobs import finish
from meridian_resp.server import command_stream
from meridian_resp.server.redis_replicas import REPLICAS_MAX
from meridian_resp.transfer import propagation
from meridian_resp.transfer.payloads import write_payload
from meridian_resp.transfer.propagation import REWRITES
from meridian_resp.types.hashes.value import FieldUpdate, Hash
from storage.records import WriteBatch, encode_tombstone
from tests.harness.failing_files import FailWhile, fail_at
from tests.harness.memory_io import MemoryIo
from tests.harness.simulated_server import LiveClient, SimulatedServer, request, serving

if TYPE_CHECKING:
    from collections.abc import AsyncIterator

    from trio.testing import MockClock

    from storage.backups import PinnedTables


class Replica(LiveClient):
    """A client that has sent SYNC or PSYNC."""

    head = file = rest = b""

    async def read_file(self) -> None:
        data = b""
        with trio.fail_after(30):
            while True:
                await trio.sleep(0.01)
                data += await self.take()
                self.head, _, body = data.partition(b"$")
                length, is_whole, body = body.partition(b"\r\n")
                if is_whole and len(body) >= int(length):
                    self.file, self.rest = body[: int(length)], body[int(length) :]
                    return

    async def commands(self) -> list[str]:
        """Returns the commands since the last call, without SELECT 0."""
        data, self.rest, commands = self.rest + await self.take(), b"", []
        while data:
            end = end_of_reply(data)
            commands.append(b" ".join(parse(data[:end])).decode("latin-1"))
            data = data[end:]
        return [command for command in commands if command != "SELECT 0"]


async def attach(server: SimulatedServer, command: str = "SYNC") -> Replica:
    replica = Replica(server.io.connect())
    replica.send(command)
    await replica.read_file()
    return replica


def connect(server: SimulatedServer) -> LiveClient:
    return LiveClient(server.io.connect())


@pytest.fixture
async def server() -> AsyncIterator[SimulatedServer]:
    async with serving(repl_ping_replica_period_s=3600, value_size_max_bytes=1 << 23) as running:
        yield running


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ("SET a 1; GET a; INCR a; LPUSH a x; SET a 2 NX; DEL b", "SET a 1; INCR a"),
        ("SET a 1 EXAT 9999999999; INCRBYFLOAT a 0.5; GETEX a PERSIST; GETDEL a",
         "SET a 1 PXAT 9999999999000; SET a 1.5 KEEPTTL; PERSIST a; DEL a"),
        ("SADD s x; SPOP s; HINCRBY h f 2; ZINCRBY z 0.5 m",
         "SADD s x; SREM s x; HSET h f 2; ZADD z 0.5 m"),
        ("MULTI; INCR a; EXEC; MULTI; INCR a; SELECT 3; PUBLISH c m; EXEC",
         "INCR a; MULTI; INCR a; SELECT 3; PUBLISH c m; EXEC"),
        ("EVAL redis.call('incr','a')redis.call('incr','b')error() 0; INCR c",
         "MULTI; INCR a; INCR b; EXEC; INCR c"),
        ("XADD s 5-* f v; XGROUP CREATE s g 0; XREADGROUP GROUP g c NOACK STREAMS s >",
         "XADD s 5-0 f v; XGROUP CREATE s g 0; MULTI; XGROUP CREATECONSUMER s g c;"
         " XGROUP SETID s g 5-0 ENTRIESREAD 1; EXEC"),
        ("MSETEX 1 a 1; DELIFEQ a 1; HSETEX h FIELDS 1 f v; HGETDEL h FIELDS 1 f",
         "SET a 1; DEL a; HSET h f v; HDEL h f"),
        (f"RPUSH l a b a b; LREM l -1 a; LREM l {-2**63} b",
         "RPUSH l a b a b; LREM l -1 a; LREM l 0 b"),
        ("XADD s 1 f v; XDELEX s IDS 1 1", "XADD s 1-0 f v; XDEL s 1-0"),
        ("SET a 1; BITOP or r a b; BITOP diff r a b; BITOP DIFF1 r b a; BITOP ANDOR r a a;"
         " BITOP ONE r b",
         "SET a 1; BITOP or r a b; SET r 1; SET r 1; SET r 1; DEL r"),
    ],
)  # fmt: skip
async def test_writes_become_commands_of_redis_7(
    server: SimulatedServer, autojump_clock: MockClock, commands: str, expected: str
) -> None:
    replica = await attach(server)
    await connect(server).ask(*commands.split("; "))
    assert await replica.commands() == expected.split("; ")


async def test_trimming_with_a_mode_keeps_the_highest_deleted_id_of_a_replica(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    replica, client = await attach(server), connect(server)
    await client.ask(*[f"XADD s {number} f v" for number in range(1, 6)])
    await client.ask("XGROUP CREATE s g $", "XCLAIM s g c 0 1 FORCE")
    await replica.commands()
    await client.ask("XTRIM s MINID 3 ACKED")
    assert (await replica.commands())[1:-1] == ["XDEL s 2-0", "XSETID s 5-0 MAXDELETEDID 0-1"]
    await client.ask("XDEL s 3", "XTRIM s MINID 5 ACKED", "XTRIM s MINID 5 DELREF")
    assert "; ".join(await replica.commands()) == (
        "XDEL s 3; MULTI; XDEL s 4-0; XSETID s 5-0 MAXDELETEDID 3-0; EXEC;"
        " MULTI; XACK s g 1-0; XTRIM s MAXLEN 1; EXEC"
    )


async def test_a_replica_gets_no_xsetid_below_its_highest_deleted_id(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    """Redis 7.4 would refuse it, and then the entries with lower ids than its last one."""
    client = connect(server)
    await client.ask("XADD s 5 f v")
    replica = await attach(server)
    await client.ask("XSETID s 6", "XDEL s 5")
    assert await replica.commands() == ["XSETID s 6-0 ENTRIESADDED 1", "XDEL s 5"]
    await client.ask("XSETID s 4")
    payload = parse(await client.ask("DUMP s")).decode("latin-1")
    assert await replica.commands() == [f"RESTORE s 0 {payload} REPLACE ABSTTL"]
    await client.ask("XSETID s 3 MAXDELETEDID 2 ENTRIESADDED 7")
    assert (await replica.commands())[1:-1] == [
        f"XSETID s {2**64 - 1}-{2**64 - 1} MAXDELETEDID 2-0",
        "XSETID s 3-0 ENTRIESADDED 7",
    ]


async def test_a_command_without_a_rule_is_sent_as_its_results(
    server: SimulatedServer, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert set(REWRITES) <= set(server.node.runnables.by_full_name)
    monkeypatch.setattr(command_stream, "REWRITES", {})
    replica, client = await attach(server), connect(server)
    await client.ask("INCR a", "RPUSH l x")
    payload = parse(await client.ask("DUMP l")).decode("latin-1")
    await client.ask("LPOP l", "SWAPDB 1 0", "FLUSHDB")
    restore = f"RESTORE l 0 {payload} REPLACE ABSTTL"
    assert await replica.commands() == ["SET a 1", restore, "DEL l", "SWAPDB 0 1", "FLUSHDB"]


async def test_a_blocked_client_is_served_before_the_next_command(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    replica, waiting, client = await attach(server), connect(server), connect(server)
    await waiting.ask("BLPOP l 0")
    assert await client.ask("RPUSH l x", "LLEN l") == b":1\r\n:0\r\n"
    assert await replica.commands() == ["RPUSH l x", "LPOP l"]


async def test_expired_and_evicted_data_is_deleted(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client = connect(server)
    await client.ask("SET a 1 PX 5000", "HSET h f 1 g 2", "HEXPIRE h 8 FIELDS 1 f")
    replica = await attach(server)
    assert replica.file.startswith(b"REDIS0012")
    await trio.sleep(12)
    await client.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 1")
    await trio.sleep(1)
    await client.ask("PING")
    assert await replica.commands() == ["DEL a", "HDEL h f", "DEL h"]


@pytest.mark.parametrize("write", ["HSET h f 3", "EXPIRE h 99", "RENAME h other"])
async def test_fields_that_have_expired_in_a_pause_are_deleted_after_the_file(
    server: SimulatedServer, autojump_clock: MockClock, write: str
) -> None:
    client = connect(server)
    await client.ask("HSET h f 1 g 2", "HEXPIRE h 1 FIELDS 1 f", "CLIENT PAUSE 99000 WRITE")
    await trio.sleep(2)
    assert parse(await client.ask("HKEYS h")) == [b"g"]
    replica = await attach(server)
    assert replica.file.startswith(b"REDIS0012")  # it still has the field
    await client.ask("CLIENT UNPAUSE", write)
    await trio.sleep(1)
    commands = await replica.commands()
    assert commands[:2] == ["MULTI", "HDEL h f"] and len(commands) == 4


async def test_fields_that_were_hidden_before_a_promotion_are_deleted_after_the_file(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client = connect(server)
    server.node.set_active_expiry(False)
    await client.ask("HSET h f 1 g 2", "HEXPIRE h 1 FIELDS 1 f")
    await trio.sleep(2.1)
    await client.ask("REPLICAOF db1 1", "HKEYS h", "REPLICAOF NO ONE")
    replica = await attach(server)
    assert replica.file.startswith(b"REDIS0012")  # it still has the field
    await client.ask("HDEL h g")
    assert "HDEL h f" in await replica.commands()


@pytest.mark.parametrize("write", ["HPERSIST h FIELDS 2 f g", "HGETEX h PERSIST FIELDS 2 f g"])
async def test_the_expiry_of_a_field_is_removed_with_hset(
    server: SimulatedServer, autojump_clock: MockClock, write: str
) -> None:
    """Redis ignores HPERSIST for a field that has expired by its clock, even as a replica."""
    client = connect(server)
    await client.ask("HSET h f 1 g 2", "HEXPIRE h 99 FIELDS 1 f")
    replica = await attach(server)
    await client.ask(write)
    assert await replica.commands() == ["HSET h f 1"]


@pytest.mark.parametrize(("at_ms", "last"), [((1 << 46) - 1, "HPEXPIREAT"), (1 << 46, "RESTORE")])
async def test_an_expiry_that_is_too_late_for_hpexpireat_is_sent_with_restore(
    server: SimulatedServer, autojump_clock: MockClock, at_ms: int, last: str
) -> None:
    client, value = connect(server), Hash()
    value.apply(FieldUpdate({b"f": b"1"}, {b"f": at_ms}))
    await client.ask(request("RESTORE", "h", 0, finish(write_payload(value))))
    replica = await attach(server)
    await client.ask("HINCRBY h f 1")
    sent = [command for command in await replica.commands() if command != "EXEC"]
    assert sent[-1].startswith(f"{last} h ")


async def test_a_tick_that_cannot_be_logged_is_not_sent(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    replica, client = await attach(server), connect(server)
    library = request("FUNCTION", "LOAD", "#!lua name=l\nredis.register_function('f', type)")
    server.files.on_call = FailWhile(errno.ENOSPC, lambda _, name: name.endswith(".wal"))
    replica.send("REPLCONF ACK 0")
    assert (await client.ask("INCR lost", library)).count(b"cannot write to its log") == 2
    server.files.on_call = None
    await trio.sleep(5)
    assert await client.ask("INCR kept") == b":1\r\n"
    assert await replica.take() == request("SELECT", 0) + request("INCR", "kept")


async def test_ping_fails_while_the_log_cannot_be_written_and_a_replica_could_take_over(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    """Sentinel starts a failover only if PING fails."""
    client, pong = connect(server), b"+PONG\r\n"
    await attach(server, "PSYNC ? -1")
    server.files.on_call = FailWhile(errno.EIO, lambda _, name: name.endswith(".wal"))
    await client.ask("INCR a")
    assert (await client.ask("PING")).startswith(b"-MISCONF Meridian cannot write to its log")
    assert await client.ask("EXISTS a") == b":0\r\n"
    await client.ask("CLIENT KILL TYPE replica")
    assert await client.ask("PING") == pong
    server.files.on_call = None
    await trio.sleep(2)
    await attach(server, "PSYNC ? -1")
    assert await client.ask("PING") == pong


async def test_with_appendfsync_always_a_write_is_sent_after_the_fsync(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    replica, client = await attach(server), connect(server)
    await client.ask("CONFIG SET appendfsync always")
    server.files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "sync")
    await client.ask("INCR a")
    assert await replica.commands() == []
    server.files.on_call = None
    await trio.sleep(5)
    assert await replica.commands() == ["INCR a"]


async def test_the_commands_begin_where_the_file_ends(
    server: SimulatedServer, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    first, client, pin_all = await attach(server), connect(server), server.engine.backups.pin_all

    @asynccontextmanager
    async def pin_between_writes() -> AsyncIterator[PinnedTables]:
        client.send("SELECT 1", "APPEND early x")
        await trio.sleep(1)
        async with pin_all() as tables:
            client.send("APPEND late x")
            await trio.sleep(1)
            yield tables

    monkeypatch.setattr(server.engine.backups, "pin_all", pin_between_writes)
    second = await attach(server, "PSYNC ? -1")
    assert b"early" in second.file and b"late" not in second.file
    stream, offset = await first.take(), int(second.head.split()[2])
    assert stream[offset:] == second.rest + await second.take()
    assert stream[offset:] == request("SELECT", 1) + request("APPEND", "late", "x")


async def test_a_collection_with_a_lost_element_is_not_sent(
    server: SimulatedServer, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    client, store = connect(server), server.engine.store
    await client.ask(request("SADD", "s", *range(1000)))
    *_, (element, _) = store.scan(b"", b"\xff")
    batch = WriteBatch()
    batch.put(element, encode_tombstone(server.node.keyspace.state.version + 1))
    store.commit(batch)
    client.send("SYNC")
    await trio.sleep(5)
    assert (await client.take()).lstrip().startswith(b"-ERR The snapshot has failed")
    assert client.client.is_closed
    assert "the key 's' in database 0" in caplog.text


async def test_writes_wait_behind_a_file_that_is_read_slowly(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client = connect(server)
    await client.ask("SETRANGE big 5000000 x", "SET a before")
    replica = Replica(server.io.connect())
    replica.send("PSYNC ? -1")
    await trio.sleep(5)
    assert server.session(replica.client).replies.size < 100_000
    assert await client.ask("SET a after", "FLUSHALL") == b"+OK\r\n+OK\r\n"
    await server.engine.flush()
    await replica.read_file()
    assert len(replica.file) > 5_000_000
    assert b"before" in replica.file and b"after" not in replica.file
    assert await replica.commands() == ["SET a after", "FLUSHALL"]


@pytest.mark.parametrize("cause", ["output limit", "timeout"])
async def test_a_replica_that_does_not_read_is_disconnected(
    server: SimulatedServer, autojump_clock: MockClock, cause: str
) -> None:
    client, replica = connect(server), Replica(server.io.connect())
    limit = request("CONFIG", "SET", "client-output-buffer-limit", "replica 100000 0 0")
    await client.ask(limit, "CONFIG SET repl-timeout 5", "SETRANGE big 5000000 x")
    replica.send("SYNC")
    await trio.sleep(3)
    assert b"flags=S" in await client.ask("CLIENT LIST TYPE replica")
    if cause == "timeout":
        await trio.sleep(3)
    for _ in range(10 * (cause == "output limit")):
        await client.ask("SET a " + "x" * 10_000)
    assert b"connected_slaves:0" in await client.ask("INFO replication")
    assert (
        b"SET" in server.session(client.client).plain
        and server.node.keyspace.state.observers is None
    )


async def test_replicas_that_one_long_write_disconnects_are_counted(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client = connect(server)
    await client.ask(request("CONFIG", "SET", "client-output-buffer-limit", "replica 100000 0 0"))
    for _ in range(2):
        await attach(server, "SYNC")
    await client.ask(request("SET", "a", "x" * 100_001))
    assert b"client_output_buffer_limit_disconnections:2\r" in await client.ask("INFO stats")


@pytest.mark.parametrize("sign", [request("REPLCONF", "ACK", "0"), b"\n"])
async def test_a_silent_replica_is_disconnected_after_repl_timeout(
    server: SimulatedServer, autojump_clock: MockClock, sign: bytes
) -> None:
    """Otherwise WAIT would count it beside its next connection. SYNC has no acknowledgements."""
    client = connect(server)
    await client.ask("CONFIG SET repl-timeout 3 repl-ping-replica-period 1")
    await attach(server, "SYNC")
    replica = await attach(server, "PSYNC ? -1")
    for _ in range(10):
        replica.send(sign)
        await trio.sleep(1)
    assert b"connected_slaves:2" in await client.ask("INFO replication")
    await trio.sleep(6)
    assert b"connected_slaves:1" in await client.ask("INFO replication")


@pytest.mark.parametrize("write", ["JSON.SET j $ 1", "HSETEX h EX 100 FIELDS 1 f v"])
async def test_a_replica_gets_newer_types_only_after_a_file_with_them(
    server: SimulatedServer, autojump_clock: MockClock, write: str
) -> None:
    old, feed = await attach(server, "PSYNC ? -1"), await attach(server)
    client = connect(server)
    await client.ask(write)
    assert old.client.is_closed and await old.commands() == []
    assert await feed.commands()
    new = await attach(server, "PSYNC ? -1")
    await client.ask(write.replace(" j $ 1", " j $ 2"))
    assert await new.commands() and not new.client.is_closed


async def test_a_write_that_cannot_be_described_disconnects_the_replica(
    server: SimulatedServer, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = await attach(server, "PSYNC ? -1")
    monkeypatch.setattr(command_stream, "describe", None)
    assert await connect(server).ask("SADD s x") == b":1\r\n"
    assert first.client.is_closed
    second = await attach(server, "PSYNC ? -1")
    assert first.head.split()[1] != second.head.split()[1]


async def test_a_value_that_is_too_large_for_the_stream_disconnects_the_replica(
    server: SimulatedServer, autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(propagation, "_WHOLE_BYTES_MAX", 1)
    replica = await attach(server)
    await connect(server).ask("RPUSH l 2 1", "SORT l STORE sorted", "SET later 1")
    assert await replica.commands() == [] and replica.client.is_closed


async def test_an_idle_replica_gets_pings_but_no_replies(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    replica, client = await attach(server), connect(server)
    await client.ask("CONFIG SET repl-ping-replica-period 10 timeout 3")
    await trio.sleep(25)
    replica.send("REPLCONF ACK 14", "SYNC")
    assert await replica.commands() == ["PING", "PING"]
    assert b"state=online,offset=14,lag=0" in await connect(server).ask("INFO replication")
    assert await replica.ask("ECHO x") == b"" and replica.client.is_closed


async def test_sync_is_refused(server: SimulatedServer, autojump_clock: MockClock) -> None:
    client = connect(server)
    assert b"invalid with pending output" in await client.ask("PING", "SYNC")
    await client.ask("ACL SETUSER app on nopass ~* +@all -@admin", "AUTH app x")
    for command in ("SYNC", "PSYNC ? -1", "REPLCONF capa eof"):
        assert (await client.ask(command)).startswith(b"-NOPERM")
    for _ in range(REPLICAS_MAX):
        await attach(server)
    assert (await connect(server).ask("SYNC")).startswith(b"-TRYAGAIN")


async def test_permissions_hold_after_a_replica_has_attached(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    """The first replica changes the tables of commands that need no check of permissions."""
    client = connect(server)
    await client.ask("ACL SETUSER app on nopass ~a +@all -hget", "AUTH app x")
    await attach(server)
    for command in ("GET b", "SET b 1", "HGET a f"):
        assert (await client.ask(command)).startswith(b"-NOPERM")


async def test_writes_can_require_a_replica(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, refusal = connect(server), b"-NOREPLICAS Not enough good replicas to write."
    await client.ask("CONFIG SET min-replicas-to-write 1")
    assert await client.ask("INCR a", "GET a") == refusal + b"\r\n$-1\r\n"
    assert (await client.ask("EVAL redis.call('incr','a') 0")).startswith(refusal)
    assert (await client.ask(request("EVAL", "#!lua\nreturn 1", 0))).startswith(refusal)
    replica = await attach(server, "PSYNC ? -1")
    assert await client.ask("INCR a", "MULTI", "INCR a") == b":1\r\n+OK\r\n+QUEUED\r\n"
    await trio.sleep(13)
    assert refusal[1:] in await client.ask("EXEC")
    replica.send("REPLCONF ACK 1")
    await trio.sleep(2)
    assert await client.ask("INCR a") == b":2\r\n"


async def test_a_replica_that_has_missed_writes_does_not_look_current(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    await attach(server)
    client = connect(server)
    identifier = server.node.redis_replicas.history.identifier.encode()
    assert identifier in await client.ask("INFO replication")
    await client.ask("CLIENT KILL TYPE replica")
    assert identifier not in await client.ask("SET missed 1", "INFO replication")


@pytest.mark.parametrize("command", ["PSYNC ? -1", "SYNC"])
@pytest.mark.parametrize(
    ("write", "option"),
    [("JSON.SET j $ 1", "repl-json"), ("HSETEX h EX 100 FIELDS 1 f v", "repl-field-expiry")],
)
async def test_redis_gets_newer_types_only_if_an_option_allows_them(
    server: SimulatedServer, autojump_clock: MockClock, command: str, write: str, option: str
) -> None:
    client, (old, refused, new) = connect(server), [Replica(server.io.connect()) for _ in range(3)]
    for replica in (old, refused, new):
        await replica.ask("REPLCONF listening-port 6379")
    old.send(command)
    await old.read_file()
    await client.ask(write)
    assert old.client.is_closed
    refused.send(command)
    await trio.sleep(5)
    reply = (await refused.take()).lstrip()
    assert reply.startswith(b"-NOMASTERLINK") and option.encode() in reply
    await client.ask(f"CONFIG SET {option} yes")
    new.send(command)
    await new.read_file()


async def test_a_server_that_cannot_flush_sends_each_write_once(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, replica = connect(server), Replica(server.io.connect())
    server.files.on_call = FailWhile(errno.EIO, lambda _, name: ".sst" in name)
    await client.ask(request("SADD", "s", *range(1000), "member"))
    replica.send("SYNC")
    await trio.sleep(2)
    assert await client.ask("APPEND early x") == b":1\r\n"
    await replica.read_file()
    server.files.on_call = None
    await client.ask("APPEND late x")
    assert b"member" in replica.file and b"early" in replica.file
    assert await replica.commands() == ["APPEND late x"]


async def test_wait_does_not_use_an_offset_of_a_former_stream(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, replicas = connect(server), server.node.redis_replicas
    await attach(server, "PSYNC ? -1")
    await client.ask(request("SET", "k", bytes(1000)))
    replicas.step_down()
    replicas.history.clear(100)  # as after the snapshot of another primary
    assert await client.ask("SET k 1", "WAIT 1 0") == b"+OK\r\n"
    replica = await attach(server, "PSYNC ? -1")
    await replica.ask("REPLCONF ACK 100")
    assert await client.take() == b":1\r\n"


async def test_wait_does_not_count_a_replica_that_is_loading_its_file(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client = connect(server)
    await client.ask("SET k 1")
    replica = await attach(server, "PSYNC ? -1")
    await replica.ask("REPLCONF ACK 0")
    assert await client.ask("WAIT 1 0") == b""
    await replica.ask(f"REPLCONF ACK {server.node.redis_replicas.offset}")
    assert await client.take() == b":1\r\n"


async def test_a_server_that_becomes_a_replica_disconnects_its_own(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    await attach(server, "PSYNC ? -1")
    await connect(server).ask("REPLICAOF db1 1", "REPLICAOF NO ONE")
    assert not server.node.redis_replicas.sessions()


@pytest.mark.parametrize(
    "write",
    [
        request("FUNCTION", "LOAD", "#!lua name=x\nredis.register_function('f', function() end)"),
        "FT.CREATE i SCHEMA n TAG",
    ],
    ids=["library", "index"],
)
async def test_a_definition_that_was_undone_leaves_no_trace_in_the_stream(
    server: SimulatedServer, autojump_clock: MockClock, write: str | bytes
) -> None:
    replica, client = await attach(server), connect(server)
    server.files.on_call = fail_at(server.files.calls + 1, errno.EIO)
    assert (await client.ask(write)).startswith(b"-")
    await trio.sleep(5)
    assert await client.ask("SET k 1") == b"+OK\r\n"
    assert await replica.commands() == ["SET k 1"]


async def test_a_connection_that_has_sent_sync_cannot_write_during_a_pause(
    server: SimulatedServer, autojump_clock: MockClock
) -> None:
    client, replica = connect(server), await attach(server)
    await client.ask("CLIENT PAUSE 99000 WRITE")
    replica.send("SET a 1")
    await trio.sleep(1)
    assert parse(await client.ask("EXISTS a")) == 0


@pytest.mark.parametrize("is_parked", [False, True], ids=["idle disk", "back-pressure"])
@pytest.mark.parametrize("earlier", [0, 5000])
async def test_a_stopping_server_reads_the_last_of_many_acknowledgements(
    autojump_clock: MockClock, earlier: int, is_parked: bool
) -> None:
    server = SimulatedServer(io=MemoryIo(trio.current_time))
    async with trio.open_nursery() as storage_nursery:
        await storage_nursery.start(server.engine.run)
        server.open_node()
        async with trio.open_nursery() as nursery:
            await nursery.start(server.node.run)
            replica = await attach(server, "PSYNC ? -1")
            await connect(server).ask("SET last write")
            nursery.cancel_scope.cancel()
        if is_parked:
            server.node.turns.pressure_s = 0.01
            server.node.turns.park(*server.node.redis_replicas.sessions())
        async with trio.open_nursery() as nursery:
            nursery.cancel_scope.relative_deadline = server.settings.shutdown_timeout_s
            nursery.start_soon(server.reactor.drain)
            assert await replica.commands() == ["SET last write"]
            offsets = [0] * earlier + [server.node.redis_replicas.offset]
            replica.client.send(b"".join([request("REPLCONF", "ACK", str(at)) for at in offsets]))
        assert replica.client.is_closed
        storage_nursery.cancel_scope.cancel()
