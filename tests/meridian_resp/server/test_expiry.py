"""Active expiry: index, sweep, CPU share and pauses."""

import errno
from collections.abc import Iterable
from itertools import pairwise

import pytest
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from meridian_resp.server import expiry
from meridian_resp.server.expiry import BUSY_S, CYCLE_S
from meridian_resp.server.output import UNSENT_BYTES_MAX
from storage import StorageError
from storage.keys import metadata_key
from storage.records import TOMBSTONE
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import START_MS
from tests.harness.simulated_server import LiveClient, SimulatedServer, line, serving


def fill(server: SimulatedServer, count: int, lifetime_ms: int) -> None:
    """Write keys that live so long."""
    client = server.connect()
    for start in range(0, count, 500):
        commands = [f"SET key:{n} v PX {lifetime_ms}" for n in range(start, start + 500)]
        server.ask(client, *commands)


def keys_left(server: SimulatedServer) -> int:
    """Keys that exist, expired ones included until their deletion is logged."""
    return server.node.keyspace.databases[0].count


async def test_keys_expire_without_being_read(autojump_clock: object) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET a 1 PX 500", "SET b 1 PX 60000", "SET c 1")
        await trio.sleep(0.45)
        assert keys_left(server) == 3
        await trio.sleep(0.4)
        assert keys_left(server) == 2
        record = server.engine.store.get(
            metadata_key(server.node.keyspace.databases[0].keyspace_id, b"a")
        )
        assert record is not None
        assert record[0] & TOMBSTONE
        assert server.node.keyspace.counters.expired_keys == 1
        assert server.node.statistics().expiry_seconds > 0


async def test_the_sweep_finds_keys_outside_the_index(autojump_clock: object) -> None:
    files = CrashableFileSystem()
    async with serving(files=files) as server:
        client = LiveClient(server.io.connect())
        await client.ask(*[f"SET key:{n} v PX 1000" for n in range(50)], "SET stays v")
    async with serving(files=files) as server:
        assert keys_left(server) == 51
        await trio.sleep(0.5)
        assert keys_left(server) == 51
        await trio.sleep(1.5)
        assert keys_left(server) == 1


async def test_keys_dropped_from_a_full_expiry_index_are_found_by_a_sweep(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        server.node.keyspace.expiry_index._items_max = 10
        client = LiveClient(server.io.connect())
        await trio.sleep(1)
        await client.ask(*[f"SET key:{n} v PX 500" for n in range(100)])
        assert len(server.node.keyspace.expiry_index) == 10
        await trio.sleep(3)
        assert keys_left(server) == 0


@pytest.mark.parametrize("late_keys", [["one"] * 20, range(20)], ids=["one key", "many keys"])
async def test_an_index_full_of_later_expiries_delays_no_key(
    autojump_clock: object, late_keys: Iterable[object]
) -> None:
    async with serving() as server:
        server.node.keyspace.expiry_index._items_max = 10
        client = LiveClient(server.io.connect())
        await trio.sleep(1)
        for key in late_keys:
            await client.ask(f"SET late:{key} v EX 20")
        await client.ask(*[f"SET key:{n} v PX {500 + 40 * n}" for n in range(35)])
        assert len(server.node.keyspace.expiry_index) == 10
        await trio.sleep(4)
        assert keys_left(server) == len(set(late_keys))
        await trio.sleep(20)
        assert keys_left(server) == 0


async def test_a_sweep_adds_no_key_that_the_index_has_kept(autojump_clock: object) -> None:
    """Duplicates would fill the room, so the sweep would have to be repeated more often."""
    async with serving() as server:
        index = server.node.keyspace.expiry_index
        index._items_max = 10
        client = LiveClient(server.io.connect())
        await trio.sleep(1)
        await client.ask(*[f"SET key:{n} v EX {1 if n < 5 else 100 + n}" for n in range(15)])
        await trio.sleep(4)
        kept = [key for _, _, key in iter(index.take_first, None)]
        assert kept == [b"key:%d" % n for n in range(5, 15)]


async def test_debug_can_switch_active_expiry_off(autojump_clock: object) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        server.node.set_active_expiry(False)
        await client.ask("SET a 1 PX 100")
        await trio.sleep(2)
        assert keys_left(server) == 1
        server.node.set_active_expiry(True)
        await trio.sleep(0.5)
        assert keys_left(server) == 0


async def test_it_goes_on_after_a_full_disk(autojump_clock: object) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask(*[f"SET key:{n} v PX 500" for n in range(20)])
        fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
        server.files.on_call = fault
        await trio.sleep(3)
        assert keys_left(server) == 20
        assert fault.failures
        fault.active = False
        await trio.sleep(5)
        assert keys_left(server) == 0


async def test_keys_above_a_lowered_size_limit_can_still_be_deleted(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        long, other = "k" * 400, "o" * 400
        await client.ask(f"SET {long} v PX 500", f"SET {other} v")
        await client.ask("CONFIG SET key-size-max-bytes 100")
        await trio.sleep(2)
        assert keys_left(server) == 1
        assert (await client.ask(f"APPEND {other} v")).startswith(b"-ERR key is too long")
        assert await client.ask(f"DEL {other}") == b":1\r\n"


@pytest.mark.parametrize("is_active", [False, True])
async def test_the_fields_of_a_long_key_expire_although_one_batch_cannot_hold_them(
    is_active: bool, monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    """Each tombstone repeats the key."""
    monkeypatch.setattr(expiry, "TICK_BATCH_BYTES_MAX", 100_000, raising=False)
    key, limit = "k" * 20_000, {"wal_record_bytes_max": 1 << 20}
    async with serving(storage=limit, key_size_max_bytes=1 << 20) as server:
        server.node.expiry.is_active = is_active
        client = LiveClient(server.io.connect())
        await client.ask(f"HSET {key} stays {'v' * 2000}")
        for number in range(60):
            await client.ask(f"HSETEX {key} PXAT {START_MS + 60_000} FIELDS 1 {number} v")
        await trio.sleep(62)
        assert server.node.keyspace.counters.expired_fields == 60 * is_active
        assert await client.ask(f"HLEN {key}") == b":1\r\n"


async def test_watch_removes_all_expired_fields_of_a_small_hash_with_a_long_key(
    autojump_clock: object,
) -> None:
    key = "k" * 50_000
    async with serving(key_size_max_bytes=1 << 20) as server:
        server.node.expiry.is_active = False
        client = LiveClient(server.io.connect())
        await client.ask(f"HSET {key} stays v")
        await client.ask(f"HSETEX {key} PX 500 FIELDS 3 a v b v c v")
        await trio.sleep(1)
        await client.ask(f"WATCH {key}")
        assert (await client.ask("MULTI", f"HLEN {key}", "EXEC")).endswith(b"*1\r\n:1\r\n")


async def test_long_keys_expire_although_one_batch_cannot_hold_their_tombstones(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    monkeypatch.setattr(expiry, "TICK_BATCH_BYTES_MAX", 100_000)
    limit = {"wal_record_bytes_max": 1 << 20}
    async with serving(storage=limit, key_size_max_bytes=1 << 20) as server:
        client = LiveClient(server.io.connect())
        for number in range(60):
            await client.ask(f"SET {number}{'k' * 30_000} v PXAT {START_MS + 60_000}")
        await trio.sleep(62)
        assert await client.ask("DBSIZE") == b":0\r\n"


async def test_fields_of_small_hashes_expire_although_one_batch_cannot_hold_their_keys(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:
    monkeypatch.setattr(expiry, "TICK_BATCH_BYTES_MAX", 100_000)
    limit = {"wal_record_bytes_max": 1 << 20}
    async with serving(storage=limit, key_size_max_bytes=1 << 20) as server:
        client = LiveClient(server.io.connect())
        for number in range(60):
            key = f"{number}{'k' * 30_000}"
            await client.ask(f"HSET {key} stays v")
            await client.ask(f"HSETEX {key} PXAT {START_MS + 60_000} FIELDS 1 goes v")
        await trio.sleep(62)
        assert server.node.keyspace.databases[0].expiring == 0


def test_a_cycle_is_bounded_in_time() -> None:
    server = SimulatedServer().open()
    fill(server, 2000, 100)
    server.pass_s(1)
    server.io.reading_s = CYCLE_S / 4
    assert server.node.expiry._cycle(server.io.monotonic())
    deleted = 2000 - keys_left(server)
    assert 0 < deleted <= 400
    server.io.reading_s = 0
    while server.node.expiry._cycle(server.io.monotonic()):
        pass
    assert keys_left(server) == 0


def test_more_effort_means_longer_cycles() -> None:
    deleted = []
    for effort in (1, 10):
        server = SimulatedServer(active_expire_effort=effort).open()
        fill(server, 2000, 100)
        server.pass_s(1)
        server.io.reading_s = CYCLE_S / 4
        server.node.expiry._cycle(server.io.monotonic())
        deleted.append(2000 - keys_left(server))
    assert deleted[0] * 2 <= deleted[1]


async def test_cycles_follow_faster_while_expiry_is_behind(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    cycles: list[float] = []

    def make_no_progress(slices: int) -> bool:
        cycles.append(trio.current_time())
        return True

    async with serving() as server:
        monkeypatch.setattr(server.node.keyspace.large, "clean_up", make_no_progress)
        await trio.sleep(2)
    pauses = [later - earlier for earlier, later in pairwise(cycles)]
    assert pauses[1] == pytest.approx(BUSY_S) and pauses[-1] == pytest.approx(CYCLE_S)


@pytest.mark.parametrize(
    ("write", "count"), [("SET {} v PX 100", 500), ("HSETEX {} PX 100 FIELDS 1 f v", 100)]
)
def test_expiry_keeps_up_with_long_ticks_that_add_keys_or_fields(write: str, count: int) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    for turn in range(40):
        server.ask(client, *[write.format(f"key:{turn}:{n}") for n in range(count)])
        server.pass_s(0.2)
        server.io.reading_s = CYCLE_S
        server.node.expiry._try_cycle()
        server.io.reading_s = 0
    assert keys_left(server) < 10 * count


def test_one_large_hash_does_not_make_a_cycle_long() -> None:
    server = SimulatedServer().open()
    client, counters = server.connect(), server.node.keyspace.counters
    fields = "".join([f" f{number} v" for number in range(10_000)])
    server.ask(client, "HSET large stays v", f"HSETEX large PX 100 FIELDS 10000{fields}")
    for turn in range(5):
        server.pass_s(1)
        server.ask(client, f"HSETEX small:{turn} EX 1000 FIELDS 1 f v")
        server.io.reading_s = CYCLE_S
        server.node.expiry._try_cycle()
        server.io.reading_s = 0
    assert 0 < counters.expired_fields < 3000


async def test_removed_ranges_are_deleted_as_fast_as_long_ticks_add_them(
    mock_clock: MockClock,
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        for turn in range(60):
            await client.ask(f"RPUSH list:{turn}" + " a" * 2000)
            await client.ask(f"LTRIM list:{turn} 0 9")
            mock_clock.jump(0.1)
            await wait_all_tasks_blocked()
        assert len(server.node.keyspace.large.shortened) <= 5
        assert await client.ask("LLEN list:0") == b":10\r\n"


@pytest.mark.parametrize("key_bytes", [10, 500])
def test_a_late_cycle_writes_a_limited_batch_whatever_the_length_of_the_keys(
    key_bytes: int,
) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    for number in range(12):
        key = str(number).ljust(key_bytes, "k")
        server.ask(client, f"RPUSH {key}" + " a" * 3000)
        server.ask(client, f"LTRIM {key} 0 9")
    server.node.expiry._try_cycle()
    server.pass_s(2)
    before = server.engine.appended_offset
    server.node.expiry._try_cycle(late_s=0.05)
    assert 500_000 < server.engine.appended_offset - before < 4_000_000


def test_cycles_leave_a_removed_range_to_the_command_that_waits_for_it() -> None:
    """That command runs a slice in each tick. Further slices would delay the other clients."""
    server = SimulatedServer().open()
    client = server.connect()
    for key in ("awaited", "other"):
        server.ask(client, f"RPUSH {key}" + " a" * 5000)
        server.ask(client, f"LTRIM {key} 0 9")
    client.send(line("LINDEX awaited 0"))
    server.tick()
    for _ in range(100):
        server.node.expiry._try_cycle()
    assert [key for _, key in server.node.keyspace.large.shortened] == [b"awaited"]
    assert server.ask(client) == b"$1\r\na\r\n"
    server.node.expiry._try_cycle()
    assert not server.node.keyspace.large.shortened


def test_cycles_delete_a_removed_range_if_the_waiting_command_cannot_run_again() -> None:
    """SWAPDB restarts the removal, and the client has too many unread replies to go on."""
    server = SimulatedServer(storage={"segment_bytes_override": 1 << 24}).open()
    admin, slow = server.connect(), server.connect(buffer_bytes=1000)
    server.ask(admin, "RPUSH list" + " a" * 5000)
    server.ask(admin, "LTRIM list 0 9", "SETRANGE value 500 v")
    while server.session(slow).replies.size < UNSENT_BYTES_MAX - 600:
        slow.send(line("GET value"))
        server.step()
    slow.send(line("GET value") * 2 + line("LINDEX list 0"))
    server.tick()
    assert server.node.keyspace.jobs.by_name
    server.ask(admin, "SWAPDB 0 1")
    for _ in range(100):
        server.node.expiry._try_cycle()
    assert not server.node.keyspace.large.shortened


async def test_back_pressure_adds_to_the_pause(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("RPUSH list" + " a" * 10_000)
        await client.ask("LTRIM list 0 9")
        monkeypatch.setattr(server.engine, "delay_s", lambda: 0.05)
        await trio.sleep(1)
        assert server.node.keyspace.large.shortened
        monkeypatch.undo()
        await trio.sleep(1)
        assert not server.node.keyspace.large.shortened


async def test_cycles_follow_hz(autojump_clock: object) -> None:
    """At hz 1 a key may stay about a second longer; a backlog does not wait for that."""
    async with serving(hz=1) as server:
        client = LiveClient(server.io.connect())
        await trio.sleep(1.5)
        await client.ask("SET a 1 PX 100")
        await trio.sleep(0.35)
        assert keys_left(server) == 1
        await trio.sleep(1.2)
        assert keys_left(server) == 0
        assert BUSY_S < 1 / 10


def test_what_compaction_reports_is_looked_at() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "SET a 1 PX 100", "SET b 1")
    database = server.node.keyspace.databases[0]
    server.node.keyspace.expiry_index.take_due(1 << 60, 100)
    server.pass_s(1)
    reported = [(metadata_key(database.keyspace_id, key), 1) for key in (b"a", b"b")]
    server.engine.on_expired(reported)
    server.pass_s(1)
    server.node.expiry._cycle(server.io.monotonic())
    assert keys_left(server) == 1
    assert server.ask(client, "GET b") == b"$1\r\n1\r\n"


def test_keys_of_flushed_databases_are_skipped() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    client.send(line("SET a 1 PX 100") + line("FLUSHALL") + line("SET a 1"))
    server.step()
    server.pass_s(1)
    server.node.expiry._cycle(server.io.monotonic())
    assert keys_left(server) == 1


async def test_a_damaged_key_does_not_stop_expiry(
    monkeypatch: pytest.MonkeyPatch, autojump_clock: object
) -> None:

    def get(_key: bytes) -> bytes:
        raise StorageError("damaged")

    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask(*[f"SET {key} 1 PXAT {START_MS + 100}" for key in ("a", "damaged", "b")])
        server.node.keyspace.databases[0].forget(b"damaged")
        monkeypatch.setattr(server.node.keyspace.state.store, "get", get)
        await trio.sleep(1)
        assert keys_left(server) == 1


async def test_a_replica_keeps_expired_keys_but_not_their_index(autojump_clock: object) -> None:
    async with serving() as server:
        client, state = LiveClient(server.io.connect()), server.node.keyspace.state
        await trio.sleep(1)  # the first sweep
        await client.ask("SET k v PX 500", "HSETEX h PX 500 FIELDS 1 f v")
        state.keeps_expired = lambda: True
        await trio.sleep(2)
        assert (keys_left(server), len(state.expiry_index), len(state.field_index)) == (2, 0, 0)
        state.keeps_expired = None
        await trio.sleep(2)
        assert keys_left(server) == 0


@pytest.mark.parametrize("index", [0, 1])
async def test_the_sweep_follows_swapped_databases(autojump_clock: object, index: int) -> None:
    before = SimulatedServer().open()
    fill(before, 2000, 5000)
    before.ask(before.connect(), f"SWAPDB 0 {index}")
    async with serving(files=before.files.process_clone()) as server:
        keyspace = server.node.keyspace
        await trio.sleep(5 * BUSY_S)
        assert await LiveClient(server.io.connect()).ask("SWAPDB 0 1") == b"+OK\r\n"
        assert 0 < len(keyspace.expiry_index) < 2000
        await trio.sleep(10)
        assert keyspace.counters.expired_keys == 2000


@pytest.mark.parametrize("write", ["PING", "PERSIST a", "FLUSHALL"])
async def test_a_key_expires_after_its_eviction_was_undone(
    autojump_clock: object, write: str
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("CONFIG SET maxmemory 100000 maxmemory-policy volatile-ttl")
        await trio.sleep(1)
        await client.ask("SET a 1 PX 500")
        fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
        server.files.on_call = fault
        reply = await client.ask(write, "EVAL redis.call('set','k',('x'):rep(2e5)) 0")
        assert reply.startswith(b"-") and keys_left(server) == 1
        fault.active = False
        await trio.sleep(10)
        assert keys_left(server) == 0


@pytest.mark.parametrize("write", ["SET k v PX 500", "HSETEX k PX 500 FIELDS 1 f v"])
async def test_it_goes_on_if_the_last_command_came_while_the_disk_was_full(
    autojump_clock: object, write: str
) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask(write)
        fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
        server.files.on_call = fault
        await trio.sleep(3)
        assert (await client.ask("SET other v")).startswith(b"-MISCONF")
        fault.active = False
        await trio.sleep(10)
        assert keys_left(server) == 0


async def test_the_sweep_goes_on_after_a_damaged_block(autojump_clock: object) -> None:
    before = SimulatedServer().open()
    fill(before, 2000, 5000)
    before.ask(before.connect(), "SELECT 1", "SET foo v PX 5000")
    await before.compact()
    files = before.files.process_clone()
    (name,) = [name for name in files.names() if name.endswith(".sst")]
    files.open_append(name).write_at(files.size(name) // 4, b"damage")
    async with serving(files=files) as server:
        await trio.sleep(60)
        assert 0 < keys_left(server) < 300
        assert server.node.keyspace.databases[1].count == 0


@pytest.mark.parametrize(
    ("write", "limit"),
    [("SET new:{} v EX 10", 20_000), ("SET same v PX 9{}", 0), ("INCRBY counter {}", 0)],
)
async def test_outdated_items_leave_the_index(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, write: str, limit: int
) -> None:
    monkeypatch.setattr("meridian_resp.server.expiry._OUTDATED_ITEMS_MIN", 50)
    async with serving(maxmemory_bytes=limit) as server:
        client, keyspace = LiveClient(server.io.connect()), server.node.keyspace
        await client.ask("CONFIG SET maxmemory-policy allkeys-lru", "SET counter 0 EX 10")
        for number in range(100, 700):
            await client.ask(write.format(number))
        await trio.sleep(1)
        assert len(keyspace.expiry_index) <= 2 * keys_left(server) + 50
        await trio.sleep(10)
        assert keys_left(server) == 0


@pytest.mark.parametrize("is_replica", [False, True])
@pytest.mark.parametrize("write", ["SET k v PX {}", "HSETEX k PX {} FIELDS 1 f v"])
async def test_renewed_expiries_do_not_fill_the_indexes(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, write: str, is_replica: bool
) -> None:
    monkeypatch.setattr("meridian_resp.server.expiry._OUTDATED_ITEMS_MIN", 50)
    async with serving() as server:
        client, state = LiveClient(server.io.connect()), server.node.keyspace.state
        await trio.sleep(1)  # the first sweep
        state.keeps_expired = (lambda: False) if is_replica else None
        for number in range(300):
            await client.ask(write.format(10_000 + 100 * number))
        await trio.sleep(1)
        assert 0 < len(state.expiry_index) + len(state.field_index) <= 52
        state.keeps_expired = None
        await trio.sleep(45)
        assert keys_left(server) == 0


@pytest.mark.parametrize("limit", [0, 20_000])
async def test_pruning_keeps_the_items_of_keys_that_are_only_on_disk(
    autojump_clock: object, monkeypatch: pytest.MonkeyPatch, limit: int
) -> None:
    """The limit has room for few of these keys, so their loading pauses."""
    async with serving() as server:
        client, keyspace = LiveClient(server.io.connect()), server.node.keyspace
        await client.ask(*[f"SET other:{n} {'v' * 1000}" for n in range(100)])
        await trio.sleep(1)
        for _ in range(10):
            await client.ask(*[f"SET key:{n} {'v' * 1000} EX 10" for n in range(20)])
        keyspace.databases[0].drop_cache()
        await client.ask(f"CONFIG SET maxmemory {limit}")
        monkeypatch.setattr("meridian_resp.server.expiry._OUTDATED_ITEMS_MIN", 50)
        await trio.sleep(1)
        assert len(keyspace.expiry_index) < 200
        await trio.sleep(10)
        assert keys_left(server) == 100
