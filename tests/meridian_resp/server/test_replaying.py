"""A replica on the simulated disk. tests/process/test_scripted_primary.py has its link."""

import errno
import zlib
from contextlib import nullcontext
from random import Random
from typing import TYPE_CHECKING

import pytest
import trio

from compat_tests.raw_client import parse
from meridian_resp.config.replica_parameters import Primary
from meridian_resp.keyspace import slices
from meridian_resp.keyspace.system_records import Position
from meridian_resp.keyspace.values import live_bytes
from meridian_resp.server.replaying import CannotApply, Replaying
from meridian_resp.transfer.rdb import Key
from meridian_resp.transfer.received import CommandReader, Unit
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import fail_at
from tests.harness.simulated_server import SimulatedServer, line, request

if TYPE_CHECKING:
    from collections.abc import Iterator

HISTORY = "a" * 40
LIBRARY = b"#!lua name=%b\nredis.register_function('f', function() return '%b' end)"
QUESTIONS = "DBSIZE", "GET k", "SCARD large", "SISMEMBER large 7", "FCALL f 0"


class Replica:
    """A server without tasks, so it never connects to its primary."""

    def __init__(self, files: CrashableFileSystem | None = None) -> None:
        self.server = SimulatedServer(files=files, replicaof=Primary("db1", 1)).open()
        node = self.server.node
        self.replaying: Replaying = node.primary._replaying
        self.numbered = node.keyspace.numbered
        self.client = self.server.connect()

    def ask(self, *commands: str | bytes) -> bytes:
        return self.server.ask(self.client, *commands)

    async def load(self, keys: list[Key], name: bytes, offset: int = 0) -> None:
        try:
            await self.replaying.begin_load()
            await self.replaying.load(keys)
            position = Position(HISTORY, offset, 0, False)
            await self.replaying.install([LIBRARY % (name, name)], position)
        finally:
            self.replaying.end_load()

    async def apply(self, *commands: str | bytes) -> None:
        assert self.numbered.position is not None
        reader = CommandReader(self.numbered.position.offset)
        await self.replaying.apply(reader.feed(b"".join(map(line, commands))), HISTORY)

    def state(self) -> tuple[object, ...]:
        self.ask("CONFIG SET replica-read-only no")  # for FCALL
        return self.numbered.position, self.ask(*QUESTIONS)


def dumped(*commands: str) -> list[Key]:
    """Returns the key of each command."""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, *commands)
    names = [command.split()[1] for command in commands]
    return [Key(0, one.encode(), None, parse(server.ask(client, f"DUMP {one}"))) for one in names]


def disks_after_a_crash(files: CrashableFileSystem) -> Iterator[CrashableFileSystem]:
    yield files.process_clone()
    yield files.crash_clone(Random(files.calls), "torn")


async def with_old_data() -> Replica:
    replica = Replica()
    await replica.load(dumped("SET k old", "SADD large a b", "SET other 1"), b"old", 1)
    await replica.server.engine.sync()
    return replica


def new_keys() -> list[Key]:
    return dumped("SET k new", "SADD large " + " ".join(map(str, range(3000))))


async def test_a_crash_at_any_call_of_a_load_leaves_the_old_or_the_new_data() -> None:
    replica, disks = await with_old_data(), list[CrashableFileSystem]()
    files, old = replica.server.files, Replica(replica.server.files.process_clone()).state()
    files.on_call = lambda *_: disks.extend(disks_after_a_crash(files))
    await replica.load(new_keys(), b"new", 2)
    await replica.server.engine.sync()
    files.on_call = None
    disks += disks_after_a_crash(files)
    restarted = [Replica(disk) for disk in disks]
    assert {one.state() for one in restarted} == {old, replica.state()}
    for one in restarted:  # no database gets a keyspace id that the load has used
        assert one.ask("FLUSHALL", "EXISTS k large") == b"+OK\r\n:0\r\n"


async def test_a_failed_append_at_any_step_of_a_load_leaves_the_old_data() -> None:
    keys, replica = new_keys(), await with_old_data()
    disk, before = replica.server.files.process_clone(), replica.server.files.calls
    old = Replica(disk.process_clone()).state()
    await replica.load(keys, b"new", 2)
    for number in range(1, replica.server.files.calls - before + 1):
        failing = Replica(disk.process_clone())
        files = failing.server.files
        files.on_call = fail_at(files.calls + number, errno.EIO)
        with pytest.raises(CannotApply):
            await failing.load(keys, b"new", 2)
        assert failing.state() == Replica(files.process_clone()).state() == old, number


async def test_a_start_as_a_primary_deletes_the_position() -> None:
    primary = SimulatedServer(files=(await with_old_data()).server.files.process_clone()).open()
    assert Replica(primary.files.process_clone()).numbered.position is None


async def test_the_lifetime_of_a_restored_key_begins_now() -> None:
    """Before version 7, Redis passes on RESTORE with its relative time."""
    replica = await with_old_data()
    await replica.apply(request("RESTORE", "moved", 5000, dumped("SET k v")[0].payload))
    assert replica.ask("PTTL moved") == b":5000\r\n"


@pytest.mark.parametrize("at_ms", [1, 2])
async def test_no_key_has_expired_for_the_commands_of_the_primary(at_ms: int) -> None:
    replica = await with_old_data()
    await replica.apply(f"SET early v PXAT {at_ms}")
    assert replica.ask("GET early") == b"$-1\r\n"
    await replica.apply("DEL early")
    assert replica.ask("DBSIZE") == b":3\r\n"
    await replica.apply("RPUSH early a")
    assert replica.ask("LLEN early") == b":1\r\n"


@pytest.mark.parametrize("pop", ["BLPOP jobs 0", "BLMOVE jobs expired LEFT LEFT 0"])
async def test_a_blocked_client_cannot_write_after_the_replica_became_read_only(pop: str) -> None:
    replica = await with_old_data()
    worker, reader = replica.server.connect(), replica.server.connect()
    await replica.apply("SET expired v PXAT 1000")
    replica.ask("CONFIG SET replica-read-only no")
    assert replica.server.ask(worker, pop) == b""
    assert replica.server.ask(reader, "XREAD BLOCK 0 STREAMS events $") == b""
    replica.ask("CONFIG SET replica-read-only yes")
    await replica.apply("RPUSH jobs a", "XADD events 1-1 field value")
    assert b"value" in replica.server.ask(reader, "PING")
    assert replica.server.ask(worker, "PING").startswith(b"-READONLY")
    assert replica.ask("LLEN jobs") == b":1\r\n"


def test_replica_read_only_does_not_unblock_the_clients_of_a_primary() -> None:
    server = SimulatedServer(replica_read_only=False).open()
    worker = server.connect()
    server.ask(worker, "BLPOP jobs 0")
    server.ask(server.connect(), "CONFIG SET replica-read-only yes", "RPUSH jobs a")
    assert parse(worker.take()) == [b"jobs", b"a"]


async def test_the_position_is_void_after_writes_of_a_build_that_does_not_know_it() -> None:
    older = Replica((await with_old_data()).server.files.process_clone())
    older.numbered.position = None
    older.ask("CONFIG SET replica-read-only no", "SET k own")
    assert Replica(older.server.files.process_clone()).numbered.position is None


async def test_the_position_stays_valid_when_other_records_are_written_later() -> None:
    replica = await with_old_data()
    replica.server.pass_s(60)
    await replica.replaying.begin_load()
    restarted = Replica(replica.server.files.process_clone())
    assert restarted.numbered.position == Position(HISTORY, 1, 0, False)


@pytest.mark.parametrize("command", ["SET k own", "FLUSHALL", "SWAPDB 0 1", "FUNCTION FLUSH"])
async def test_a_write_of_a_client_is_stored_with_the_position(command: str) -> None:
    replica = await with_old_data()
    replica.ask("CONFIG SET replica-read-only no", "GET k")
    await replica.apply("SET k new")
    assert replica.numbered.position and not replica.numbered.position.has_own_writes
    replica.ask(command)
    await replica.apply("PING")
    position = Replica(replica.server.files.process_clone()).numbered.position
    assert position and position.has_own_writes


async def test_the_drafts_of_a_primary_are_not_writes_of_clients() -> None:
    replica = await with_old_data()
    replica.ask("CONFIG SET replica-read-only no")
    await replica.load(new_keys(), b"new", 2)
    await replica.apply("COPY large copy", "RENAME copy other")
    replica.server.node.expiry._try_cycle()  # deletes the markers
    assert replica.ask("SCARD other") == b":3000\r\n"
    assert not replica.server.node.keyspace.large.drafts
    position = Replica(replica.server.files.process_clone()).numbered.position
    assert position and not position.has_own_writes


@pytest.mark.parametrize(
    "command", ["COPY large copy", "SADD large new", "HSET hash 7 8", "LSET list 7 8"]
)
async def test_a_write_of_a_client_to_a_large_collection_is_stored_with_the_position(
    command: str,
) -> None:
    replica, numbers = await with_old_data(), " ".join(map(str, range(3000)))
    replica.ask("CONFIG SET replica-read-only no")
    await replica.apply(f"SADD large {numbers}", f"RPUSH list {numbers}")
    await replica.apply("HSET hash " + " ".join(f"{one} 0" for one in range(3000)))
    assert replica.numbered.position and not replica.numbered.position.has_own_writes
    assert not replica.ask(command).startswith(b"-")
    position = Replica(replica.server.files.process_clone()).numbered.position
    assert position and position.has_own_writes


async def test_a_write_of_a_client_between_two_slices_stays_in_the_position() -> None:
    replica = await with_old_data()
    replica.ask("CONFIG SET replica-read-only no")

    def slow_units() -> Iterator[Unit]:
        for unit in CommandReader(1).feed(line("INCR n") * 9):
            replica.server.pass_s(1)
            yield unit

    async with trio.open_nursery() as nursery:
        nursery.start_soon(replica.replaying.apply, slow_units(), HISTORY)
        while replica.ask("EXISTS n") == b":0\r\n":
            await trio.lowlevel.checkpoint()
        assert parse(replica.ask("INCR n")) < 9
    assert replica.numbered.position and replica.numbered.position.has_own_writes


async def test_a_write_in_the_tick_of_the_promotion_ends_the_history() -> None:
    replica = await with_old_data()
    replica.ask("CONFIG SET replica-read-only no", "SET k own", "REPLICAOF NO ONE")
    assert HISTORY.encode() not in replica.ask("INFO replication")


async def test_a_primary_can_run_only_writes_that_do_not_wait() -> None:
    replica = await with_old_data()
    position = replica.numbered.position
    for command in (
        *("SHUTDOWN", "ACL SETUSER u on", "REPLICAOF NO ONE", "DEBUG SLEEP 9", "FCALL f 0"),
        *("MIGRATE db2 1 k 0 9", "BLPOP none 0", "WAIT 1 0", "SUBSCRIBE c", "EXEC", "DISCARD"),
        request("FUNCTION", "LOAD", "#!lua name=x\nregister()"),
    ):
        with pytest.raises(CannotApply, match="cannot apply"):
            await replica.apply("DEL other", command)
    assert (replica.numbered.position, replica.ask("DBSIZE")) == (position, b":3\r\n")


async def test_after_a_promotion_the_backlog_waits_only_for_repl_timeout() -> None:
    replica = await with_old_data()
    replica.ask("REPLICAOF NO ONE")
    for is_active in (1, 0):
        replica.server.pass_s(40)
        replica.server.node.redis_replicas.beat(replica.server.io.monotonic())
        assert b"repl_backlog_active:%d" % is_active in replica.ask("INFO replication")
    assert replica.server.node.keyspace.state.observers is None


@pytest.mark.parametrize(("command", "left"), [("HGET h kept", 1001), ("HSET h kept 2", 1)])
async def test_only_a_write_of_a_client_deletes_many_expired_fields(
    command: str, left: int
) -> None:
    replica, names = await with_old_data(), " ".join(map(str, range(1000)))
    replica.ask("CONFIG SET replica-read-only no")
    await replica.apply("HSET h kept 0" + "".join(f" {name} v" for name in names.split()))
    await replica.apply(f"HPEXPIREAT h 5 FIELDS 1000 {names}")
    replica.client.send(line(command))
    replica.server.tick()
    assert not replica.client.take()
    await replica.apply("HSET h kept 1")
    assert replica.ask()
    await replica.apply(f"HPERSIST h FIELDS 1000 {names}")
    assert parse(replica.ask("HLEN h")) == left


async def test_only_the_primary_may_take_the_reserve_of_the_disk_with_a_copy() -> None:
    replica = await with_old_data()
    await replica.apply("HSET h" + "".join(f" {name} {'v' * 200}" for name in range(2000)))
    replica.server.node.keyspace.large.spare_disk_bytes = 0
    assert b"-MISCONF" in replica.ask("CONFIG SET replica-read-only no", "COPY h own")
    await replica.apply("COPY h copy")
    assert replica.ask("HLEN copy") == b":2000\r\n"


async def with_expired_fields(count: int) -> Replica:
    """Returns a replica whose hash `h` has 1000 fields. Those below `count` have expired."""
    replica, names = await with_old_data(), " ".join(map(str, range(count)))
    await replica.apply("HSET h" + "".join(f" {name} v{name}" for name in range(1000)))
    await replica.apply(f"HPEXPIREAT h 5 FIELDS {count} {names}")
    return replica


async def test_a_read_of_expired_fields_does_not_make_the_stream_load_the_hash(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    replica = await with_expired_fields(3)
    monkeypatch.delattr(slices, "read_elements")
    assert replica.ask("HLEN h") == b":997\r\n"
    await replica.apply("HPERSIST h FIELDS 1 0", "HDEL h 1")
    expected = b":998\r\n*3\r\n$2\r\nv0\r\n$-1\r\n$-1\r\n"
    assert replica.ask("HLEN h", "HMGET h 0 1 2") == expected
    keyspace = replica.server.node.keyspace
    cached = keyspace.databases[0].cached()
    assert keyspace.state.cache_bytes == sum([live_bytes(*one) for one in cached])
    monkeypatch.undo()
    await replica.apply("HPERSIST h FIELDS 1 2")
    restarted = Replica(replica.server.files.process_clone())
    assert restarted.ask("HLEN h", "HGET h 2") == b":999\r\n$2\r\nv2\r\n"


async def test_hidden_fields_come_back_after_swapdb_of_a_client() -> None:
    replica = await with_expired_fields(3)
    replica.ask("CONFIG SET replica-read-only no", "HLEN h", "SWAPDB 0 1")
    await replica.apply("SELECT 1", "HPERSIST h FIELDS 1 0")
    assert replica.ask("SELECT 1", "HLEN h") == b"+OK\r\n:998\r\n"


async def test_a_read_of_many_expired_fields_ends_while_the_primary_writes() -> None:
    replica = await with_expired_fields(900)
    replica.client.send(line("HLEN h"))
    for _ in range(30):
        replica.server.tick()
        await replica.apply("INCR other")
    assert replica.client.take() == b":100\r\n"


@pytest.mark.parametrize(
    ("seconds", "command", "has_changed"),
    [(0, "SET other 1", False), (0, "HSET h g 3", True), (2, "SET other 1", True)],
)
@pytest.mark.parametrize("expiry", ["HPEXPIREAT h {} FIELDS 1 g", "PEXPIREAT h {}"])
async def test_a_field_that_was_hidden_before_watch_is_no_change(
    expiry: str, seconds: int, command: str, has_changed: bool
) -> None:
    replica = await with_old_data()
    await replica.apply("HSET h f 1 g 2 k 3", "HPEXPIREAT h 5 FIELDS 1 f")
    await replica.apply(expiry.format(replica.server.io.wall_ms() + 1000))
    replica.ask("WATCH h", "MULTI", "PING")
    await replica.apply(command)
    replica.server.pass_s(seconds)
    assert replica.ask("EXEC") == (b"*-1\r\n" if has_changed else b"*1\r\n+PONG\r\n")


async def test_a_hidden_key_that_the_primary_keeps_is_a_change() -> None:
    replica = await with_old_data()
    await replica.apply("SET e 1 PXAT 5")
    replica.ask("WATCH e", "MULTI", "PING")
    await replica.apply("PERSIST e")
    assert replica.ask("EXEC") == b"*-1\r\n"


async def test_a_snapshot_that_replaces_a_watched_key_is_a_change() -> None:
    replica = await with_old_data()
    replica.ask("WATCH k", "MULTI", "PING")
    await replica.load(dumped("SET k new"), b"new")
    assert replica.ask("EXEC") == b"*-1\r\n"


async def test_a_second_watch_does_not_hide_an_expiry() -> None:
    replica = await with_old_data()
    await replica.apply(f"SET e 1 PXAT {replica.server.io.wall_ms() + 1000}")
    replica.ask("WATCH e")
    replica.server.pass_s(2)
    assert replica.ask("WATCH e", "MULTI", "PING", "EXEC").endswith(b"*-1\r\n")


async def test_after_a_promotion_the_stream_deletes_the_fields_that_were_hidden() -> None:
    replica = await with_old_data()
    await replica.apply("HSET h f 1 g 2", "HPEXPIREAT h 5 FIELDS 1 f")
    replica.ask("HGETALL h", "REPLICAOF NO ONE", "HDEL h g", "SADD h x")
    history = replica.server.node.redis_replicas.history
    assert request("HDEL", "h", "f") in b"".join(history.after(history.start))


async def test_a_promoted_replica_keeps_the_fields_that_a_wrong_clock_had_hidden() -> None:
    replica = await with_old_data()
    at_ms = replica.server.node.keyspace.state.now_ms + 60_000
    await replica.apply("HSET h f 1 g 2", f"HPEXPIREAT h {at_ms} FIELDS 1 f")
    replica.ask("CONFIG SET replica-read-only no", "SET own 1")
    replica.server.pass_s(3600)
    assert replica.ask("HEXISTS h f") == b":0\r\n"
    replica.server.pass_s(-3600)
    assert replica.ask("REPLICAOF NO ONE", "HSET h other 3", "HEXISTS h f").endswith(b":1\r\n")


@pytest.mark.parametrize(
    ("command", "is_certain"),
    [
        ("SORT l BY w* ALPHA STORE out", False),
        ("sort l by missing* alpha store out", False),
        ("SORT l BY w* ALPHA LIMIT 0 2 STORE out", False),
        ("SORT l BY w* ALPHA LIMIT 2 1 STORE out", False),
        ("SORT l BY w* ALPHA LIMIT 0 1 STORE out", True),
        ("SORT l BY w* ALPHA LIMIT 3 -1 STORE out", True),
        ("SORT l BY w* ALPHA GET w* STORE out", True),
        ("SORT l BY nosort ALPHA STORE out", True),
        ("SORT l BY w* STORE out", True),
        ("GEOSEARCHSTORE out g FROMMEMBER a BYRADIUS 900 km COUNT 2", False),
        ("GEORADIUS g 1 1 900 km COUNT 1 DESC STORE out", False),
        ("GEORADIUSBYMEMBER g a 900 km count 2 STOREDIST out", False),
        ("GEORADIUS g 1 1 900 km COUNT 1 STORE out", True),
        ("GEORADIUS g 1 1 900 km COUNT 3 STORE out", True),
        ("GEORADIUS g 1 1 900 km COUNT 2 ANY STORE out", True),
    ],
)
async def test_a_result_that_depends_on_the_order_of_ties_is_refused(
    command: str, is_certain: bool
) -> None:
    replica = await with_old_data()
    await replica.apply("RPUSH l a b c d d", "MSET wa 1 wb 2 wc 2 wd 3")
    await replica.apply("GEOADD g 1 1 a 2 2 b 2 2 c")
    with nullcontext() if is_certain else pytest.raises(CannotApply, match="does not determine"):
        await replica.apply(command)
    assert replica.ask("EXISTS out") == b":%d\r\n" % is_certain


async def test_idempotent_entries_are_added_once(caplog: pytest.LogCaptureFixture) -> None:
    """The commands are those that Redis 8.8 sends. It leaves the `*` of a duplicate."""
    replica = await with_old_data()
    await replica.apply(
        "XADD s IDMP p i 1-0 f v", "XADD s MAXLEN ~ 0 IDMP p i * f v",
        "XADD s idmpauto = MAXLEN = 2 LIMIT 5 2-0 f v", "XADD s IDMPAUTO = * f v",
        "XCFGSET s IDMP-DURATION 5", "XIDMPRECORD s p j 1-0", "XADD s 3-0 IDMP *",
    )  # fmt: skip
    assert [one[0] for one in parse(replica.ask("XRANGE s - +"))] == [b"1-0", b"2-0", b"3-0"]
    assert caplog.text.count("XADD IDMP") == 1


async def test_a_read_counter_that_has_overflowed_in_redis_is_the_maximum() -> None:
    replica = await with_old_data()
    await replica.apply(
        "XADD s 1-1 f v", "XGROUP CREATE s g 0", f"XGROUP SETID s g 1-1 ENTRIESREAD {-(2**63)}"
    )
    assert b"entries-read\r\n:%d" % (2**63 - 1) in replica.ask("XINFO GROUPS s")


async def test_options_may_follow_the_fields_of_a_hash() -> None:
    replica, at_ms = await with_old_data(), 1 << 45
    await replica.apply(
        f"HSETEX fields FNX fields 2 a 1 FIELDS 2 PXAT {at_ms}",
        f"HPEXPIREAT fields {at_ms + 1} FIELDS 1 a GT",
    )
    assert parse(replica.ask("HPEXPIRETIME fields FIELDS 2 a FIELDS")) == [at_ms + 1, at_ms]


async def test_sort_may_store_more_than_a_transaction_until_the_promotion() -> None:
    replica, command = await with_old_data(), "SORT names BY nosort GET * STORE out"
    assert replica.ask("CONFIG SET transaction-size-max-bytes 2mb") == b"+OK\r\n"
    await replica.apply(request("SET", "k", "v" * 100_000), "RPUSH names" + " k" * 30, command)
    assert replica.ask("LLEN out", "REPLICAOF NO ONE") == b":30\r\n+OK\r\n"
    assert replica.ask(command).startswith(b"-ERR SORT would store more")


async def test_the_effects_of_one_large_read_of_a_group_may_exceed_the_transaction_limit() -> None:
    replica, ids = await with_old_data(), range(1, 9001)
    assert replica.ask("CONFIG SET transaction-size-max-bytes 1mb") == b"+OK\r\n"
    await replica.apply(*[f"XADD s {n}-0 f v" for n in ids], "XGROUP CREATE s g 0")
    claims = [f"XCLAIM s g c 0 {n}-0 TIME 1 RETRYCOUNT 1 FORCE JUSTID LASTID {n}-0" for n in ids]
    await replica.apply("MULTI", *claims, "EXEC")
    assert replica.ask("XPENDING s g").startswith(b"*4\r\n:9000\r\n")
    assert replica.ask("REPLICAOF NO ONE") == b"+OK\r\n"
    script = request("EVAL", "return redis.call('set', 'k', ('v'):rep(1048500))", 0)
    assert b"transaction-size-max-bytes" in replica.ask(script)


async def test_a_transaction_above_the_limit_is_not_applied_in_part() -> None:
    replica = await with_old_data()
    assert replica.ask("CONFIG SET transaction-size-max-bytes 2mb") == b"+OK\r\n"
    old = replica.state()
    writes = [request("SET", "k", "v" * 1_000_000), *[f"COPY k {key}" for key in "abcd"]]
    with pytest.raises(CannotApply, match="transaction-size-max-bytes") as caught:
        await replica.apply("MULTI", *writes, "EXEC")
    assert not caught.value.is_storage  # so the link asks for a snapshot, and does not retry
    assert replica.state() == Replica(replica.server.files.process_clone()).state() == old


async def test_a_document_that_only_redis_8_would_delete_is_not_deleted() -> None:
    replica = await with_old_data()
    await replica.apply('JSON.SET document $ {"a":1,"b":2}', "JSON.DEL document $.a")
    with pytest.raises(CannotApply, match="before Redis 8"):
        await replica.apply("JSON.DEL document $.b")
    assert parse(replica.ask("JSON.GET document")) == b'{"b":2}'


async def with_a_lost_table() -> Replica:
    replica = await with_old_data()
    await replica.apply("MSET " + " ".join(f"old{number} v" for number in range(200)))
    await replica.server.compact()
    files = replica.server.files.process_clone()
    (table,) = [name for name in files.names() if name.endswith(".sst")]
    files.unlink(table)
    return Replica(files)


async def test_a_snapshot_replaces_a_table_that_cannot_be_opened() -> None:
    replica, disks = await with_a_lost_table(), list[CrashableFileSystem]()
    files, old = replica.server.files, Replica(replica.server.files.process_clone()).state()
    await replica.load(new_keys(), b"new", 2)
    files.on_call = lambda *_: disks.append(files.crash_clone(Random(files.calls), "torn"))
    await replica.server.engine.background_step()
    files.on_call = None
    assert not replica.server.engine.statistics().damaged_tables
    assert {Replica(disk).state() for disk in disks} <= {old, replica.state()}
    await replica.apply("SET added 1")
    for one in (replica, Replica(files.process_clone())):
        assert sorted(parse(one.ask("KEYS *"))) == [b"added", b"k", b"large"]


async def test_failed_reads_are_forgotten_when_the_table_is_removed() -> None:
    replica = await with_a_lost_table()
    replica.ask("GET k")
    await replica.load(new_keys(), b"new", 2)
    assert b"meridian_read_failures:1" in replica.ask("INFO all")
    await replica.server.engine.background_step()
    replica.server.node._each_second(replica.server.io.now_s)
    assert b"meridian_read_failures:0" in replica.ask("INFO all")


async def test_a_load_that_fails_keeps_a_table_that_cannot_be_opened() -> None:
    replica = await with_a_lost_table()
    with pytest.raises(CannotApply, match="BUSYKEY"):
        await replica.load(dumped("SET k new") * 2, b"new", 2)
    await replica.server.compact()
    assert b"cannot be opened" in replica.ask("GET k")


async def test_a_scan_continues_on_a_promoted_replica_that_was_scanned_earlier() -> None:
    replica, primary = await with_old_data(), SimulatedServer().open()
    client, writes = primary.connect(), [f"SET {{tag}}{n} v" for n in range(400)]
    await replica.apply("FLUSHALL", *writes[:200])
    replica.ask("SCAN 0")
    await replica.apply(*writes[200:])
    primary.ask(client, *writes)
    cursor, first = parse(primary.ask(client, "SCAN 0"))
    replica.ask("REPLICAOF NO ONE")
    _, rest = parse(replica.ask(f"SCAN {cursor.decode()} COUNT 1000"))
    assert len({*first, *rest}) == 400


async def test_a_scan_on_a_lagging_replica_finds_keys_whose_expiry_was_removed() -> None:
    replica, names = await with_old_data(), [f"{{tag}}{n}" for n in range(400)]
    at_ms = replica.server.io.wall_ms() + 1000
    await replica.apply("FLUSHALL", *[f"SET {name} v" for name in names])
    await replica.apply(*[f"PEXPIREAT {name} {at_ms}" for name in names[:200]])
    replica.server.pass_s(1.01)
    cursor, _ = parse(replica.ask("SCAN 0"))
    await replica.apply(*[f"PERSIST {name}" for name in names[:200]])
    _, rest = parse(replica.ask(f"SCAN {cursor.decode()} COUNT 1000"))
    ahead = [name for name in names if zlib.crc32(name.encode()) >= int(cursor) & 0xFFFFFFFF]
    assert sorted(rest) == sorted(name.encode() for name in ahead)
