"""`maxmemory` with each policy: which keys are deleted, and what is refused."""

import hashlib
from unittest.mock import patch

import pytest
import trio

from meridian_resp.config.choices import EvictionPolicy, Permission
from meridian_resp.keyspace import memory_limit
from meridian_resp.keyspace.database import Database
from meridian_resp.keyspace.values import live_bytes
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.memory_io import MemoryClient
from tests.harness.simulated_server import LiveClient, SimulatedServer, request, serving
from tests.meridian_resp.server.test_reactor import log_failure

OOM = b"-OOM command not allowed when used memory > 'maxmemory'.\r\n"
LIMIT = 200_000
VALUE = "x" * 1000


def fill(server: SimulatedServer, client: MemoryClient, first: int, count: int, *more: str) -> int:
    """Sets keys, one a tick; returns the number of accepted ones."""
    replies = [
        server.ask(client, request("SET", f"key:{number}", VALUE, *more))
        for number in range(first, first + count)
    ]
    assert set(replies) <= {b"+OK\r\n", OOM}
    return replies.count(b"+OK\r\n")


def test_noeviction_refuses_what_needs_memory() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    accepted = fill(server, client, 0, 300)
    assert LIMIT * 0.8 < accepted * 1200 < LIMIT * 1.1
    assert server.ask(client, "DBSIZE") == b":%d\r\n" % accepted
    assert server.ask(client, "LPUSH list a", "GET key:0").startswith(OOM + b"$1000\r\n")
    assert server.ask(client, "MULTI", "GET key:0", "SET a 1", "EXEC").count(b"OOM") == 1
    assert server.ask(client, "DEL key:1 key:2 key:3", "PING") == b":3\r\n+PONG\r\n"
    assert server.ask(client, "SET new 1") == b"+OK\r\n"
    server.ask(client, "CONFIG SET maxmemory 0")
    assert fill(server, client, 1000, 100) == 100


def test_scripts_at_the_limit() -> None:
    """A script cannot allocate memory, unless it has already written or has `allow-oom`."""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "SET a 1", "CONFIG SET maxmemory 1")
    write = "redis.call('set', 'a', 2) return redis.call('get', 'a')"
    assert server.ask(client, request("EVAL", write, 0)).startswith(OOM[:-3])
    assert server.ask(client, request("EVAL", f"#!lua\n{write}", 0)).startswith(b"-OOM")
    allowed = request("EVAL", f"#!lua flags=allow-oom\n{write}", 0)
    assert server.ask(client, allowed) == b"$1\r\n2\r\n"
    after_delete = request("EVAL", f"redis.call('del', 'a') {write}", 0)
    assert server.ask(client, after_delete) == b"$1\r\n2\r\n"


@pytest.mark.parametrize("policy", ["allkeys-lru", "allkeys-lfu", "allkeys-random"])
def test_unused_keys_are_deleted(policy: str) -> None:
    """The memory stays at the limit, used keys remain, and deleted ones are gone for good."""
    files = CrashableFileSystem()
    server = SimulatedServer(files=files, maxmemory_bytes=LIMIT).open()
    client = server.connect()
    used = [f"used:{number}" for number in range(20)]
    server.ask(client, f"CONFIG SET maxmemory-policy {policy}")
    server.ask(client, *[f"SET {key} 1" for key in used])
    for number in range(500):
        written = server.ask(
            client, request("SET", f"key:{number}", VALUE), request("MGET", *used)
        )
        assert written.startswith(b"+OK\r\n")
        assert server.node.keyspace.state.cache_bytes < LIMIT * 1.05
    # At first, keys are deleted without knowing which ones are used.
    assert server.ask(client, request("EXISTS", *used)) in (b":18\r\n", b":19\r\n", b":20\r\n")
    size = int(server.ask(client, "DBSIZE")[1:])
    assert 100 < size < 200
    assert server.node.keyspace.counters.deleted_keys == 520 - size
    for number in range(500):
        server.ask(client, f"GET key:{number}")
    assert server.ask(client, "DBSIZE") == b":%d\r\n" % size, "reading deleted keys evicts none"
    again = SimulatedServer(files=files.process_clone()).open()
    assert again.ask(again.connect(), "DBSIZE", "GET key:0") == b":%d\r\n$-1\r\n" % size


@pytest.mark.parametrize(
    ("mode", "read", "is_use"),
    [("ON", "MGET", False), ("ON", "TOUCH", True), ("OFF", "MGET", True)],
)
def test_reads_with_no_touch_keep_no_key(mode: str, read: str, is_use: bool) -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    keys = [f"read:{number}" for number in range(20)]
    server.ask(client, "CONFIG SET maxmemory-policy allkeys-lru", f"CLIENT NO-TOUCH {mode}")
    server.ask(client, *[f"SET {key} 1" for key in keys])
    for number in range(500):
        server.ask(client, request("SET", f"key:{number}", VALUE), request(read, *keys))
    left = int(server.ask(client, request("EXISTS", *keys))[1:])
    assert left > 10 if is_use else left == 0


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-lfu", "volatile-ttl"])
@pytest.mark.parametrize("lasting", [20, 120], ids=["few", "most"])
def test_only_keys_that_expire_are_deleted(policy: str, lasting: int) -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    server.ask(client, f"CONFIG SET maxmemory-policy {policy}")
    assert fill(server, client, 0, lasting) == lasting
    assert fill(server, client, 1000, 300, "EX", "100") == 300
    assert server.ask(client, request("EXISTS", *[f"key:{n}" for n in range(lasting)])) == (
        b":%d\r\n" % lasting
    )
    assert fill(server, client, 2000, 300) < 300
    assert server.node.keyspace.databases[0].expiring == 0


def test_volatile_ttl_deletes_what_expires_first() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    server.ask(client, "CONFIG SET maxmemory-policy volatile-ttl")
    for number in range(150):
        server.ask(client, request("SET", f"k{number}", VALUE, "EX", 1000 - number))
    # The last ones expire first.
    assert server.ask(client, "EXISTS k0 k1 k2") == b":3\r\n"
    server.ask(client, request("SET", "lasting", VALUE * 20))
    assert server.ask(client, "EXISTS k0 k1 k2", "EXISTS k149 k148") == b":3\r\n:0\r\n"


def test_an_expiry_in_the_past_does_not_make_the_next_value_volatile() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    server.ask(client, "CONFIG SET maxmemory-policy volatile-ttl", "SET cached 1 EX 1000")
    server.ask(client, "SET jobs 1 PXAT 1")
    server.ask(client, "RPUSH jobs first")
    server.ask(client, request("SET", "large", "x" * LIMIT))
    assert server.ask(client, "EXISTS cached", "LLEN jobs") == b":0\r\n:1\r\n"


def test_evictions_are_notified_and_seen_by_watch() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client, watcher, listener = server.connect(), server.connect(), server.connect()
    server.ask(client, "CONFIG SET maxmemory-policy allkeys-lru notify-keyspace-events Ee")
    server.ask(client, "SET old 1")
    server.ask(listener, "SUBSCRIBE __keyevent@0__:evicted")
    server.ask(watcher, "WATCH old", "MULTI", "PING")
    fill(server, client, 0, 1000)
    assert b"old\r\n" in listener.take()
    assert server.ask(watcher, "EXEC") == b"*-1\r\n"


def test_all_values_are_loaded() -> None:
    """A limit that is set later also evicts keys that are only on disk."""
    files = CrashableFileSystem()
    first = SimulatedServer(files=files).open()
    fill(first, first.connect(), 0, 300)
    for policy, expected in (("noeviction", 300), ("allkeys-lru", 165)):
        server = SimulatedServer(files=files.process_clone()).open()
        client = server.connect()
        server.ask(client, f"CONFIG SET maxmemory {LIMIT} maxmemory-policy {policy}")
        trio.run(server.node.value_loading.load)
        assert server.node.keyspace.state.cache_bytes < LIMIT * 1.5
        assert abs(int(server.ask(client, "DBSIZE")[1:]) - expected) < 15
        assert (server.ask(client, "SET a 1") == OOM) == (policy == "noeviction")


def test_reading_what_is_only_on_disk_takes_no_more_memory() -> None:
    files = CrashableFileSystem()
    first = SimulatedServer(files=files).open()
    fill(first, first.connect(), 0, 400)
    server = SimulatedServer(files=files.process_clone(), maxmemory_bytes=LIMIT).open()
    client = server.connect()
    for number in range(400):
        assert server.ask(client, f"GET key:{number}") == b"$1000\r\n%b\r\n" % VALUE.encode()
    assert LIMIT < server.node.keyspace.state.cache_bytes < LIMIT * 1.1
    assert server.ask(client, "SET a 1") == OOM


def test_a_lower_limit_frees_memory() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    fill(server, client, 0, 400)
    server.ask(client, f"CONFIG SET maxmemory {LIMIT}")
    assert LIMIT < server.node.keyspace.state.cache_bytes < LIMIT * 1.1
    assert server.ask(client, "DBSIZE", "SET a 1") == b":400\r\n" + OOM


def test_long_keys_are_evicted_although_one_batch_cannot_hold_their_tombstones() -> None:
    limit = {"wal_record_bytes_max": 20 << 20}
    server = SimulatedServer(storage=limit, key_size_max_bytes=1 << 20).open()
    client = server.connect()
    for number in range(50):
        server.ask(client, request("SET", f"{number}{'k' * 500_000}", 1))
    lowering = f"CONFIG SET maxmemory-policy allkeys-lru maxmemory {LIMIT}"
    assert server.ask(client, lowering, "SET a 1") == b"+OK\r\n" * 2
    server.ask(client, "PING")  # its tick evicts the rest
    assert server.ask(client, "DBSIZE") in (b":0\r\n", b":1\r\n")


def test_keys_deleted_before_there_was_a_limit_do_not_count() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    fill(server, client, 0, 1000)
    server.ask(client, request("DEL", *[f"key:{number}" for number in range(1000)]))
    assert server.node.keyspace.state.cache_bytes > LIMIT
    server.ask(client, f"CONFIG SET maxmemory {LIMIT}")
    trio.run(server.node.value_loading.load)
    assert server.node.keyspace.state.cache_bytes == 0
    assert server.ask(client, "SET a 1") == b"+OK\r\n"


def test_loading_values_deletes_nothing_in_another_database() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "SET a 1 PX 1", "SELECT 1", "SET a 2", "SELECT 0")
    server.pass_s(1)
    server.ask(client, "CONFIG SET maxmemory 1gb")
    trio.run(server.node.value_loading.load)
    assert server.ask(client, "SWAPDB 0 1", "GET a") == b"+OK\r\n$1\r\n2\r\n"


def fill_with_hashes(server: SimulatedServer, client: MemoryClient, count: int) -> None:
    """Creates hashes that have an expiring field, but no expiry of their own."""
    server.ask(client, *[f"HSETEX hash:{n} EX 100 FIELDS 1 f v" for n in range(count)])


def test_a_tick_does_not_search_all_hashes_with_expiring_fields() -> None:
    server = SimulatedServer().open()
    client, database = server.connect(buffer_bytes=1 << 20), server.node.keyspace.databases[0]
    fill_with_hashes(server, client, 2000)
    server.ask(client, "CONFIG SET maxmemory-policy volatile-lru")
    server.ask(client, f"CONFIG SET maxmemory {database.cache_bytes}")
    with patch.object(memory_limit, "_expires", wraps=memory_limit._expires) as expires:
        assert server.ask(client, "SET a b") == OOM
    assert expires.call_count < 500


@pytest.mark.parametrize(("expiring", "examined_max"), [(0, 100), (1, 1500)])
def test_a_tick_does_not_search_a_whole_database_of_keys_without_expiry(
    expiring: int, examined_max: int
) -> None:
    server = SimulatedServer().open()
    client, state = server.connect(buffer_bytes=1 << 20), server.node.keyspace.state
    server.ask(client, request("EVAL", "for i = 1, 5000 do redis.call('set', i, 1) end", 0))
    fill(server, client, 0, expiring, "EX", "5000")
    server.ask(client, "SELECT 1", "CONFIG SET maxmemory-policy volatile-lru")
    fill(server, client, 0, 600, "EX", "1000")
    server.ask(client, f"CONFIG SET maxmemory {state.cache_bytes + 500}")
    for number in range(600, 700):
        with patch.object(memory_limit, "_expires", wraps=memory_limit._expires) as expires:
            assert fill(server, client, number, 1, "EX", "1000") == 1
        assert expires.call_count < examined_max
    assert state.databases[0].count >= 5000
    assert state.databases[1].count <= 601


def test_volatile_keys_are_found_among_hashes_with_expiring_fields() -> None:
    server = SimulatedServer().open()
    client, database = server.connect(buffer_bytes=1 << 20), server.node.keyspace.databases[0]
    fill_with_hashes(server, client, 2000)
    limit = database.cache_bytes + 10_000
    server.ask(client, f"CONFIG SET maxmemory-policy volatile-lru maxmemory {limit}")
    assert fill(server, client, 0, 100, "EX", "100") == 100
    assert database.cache_bytes == sum([live_bytes(*one) for one in database.cached()])
    assert database.cache_bytes <= limit
    assert (
        server.ask(client, request("EXISTS", *[f"hash:{n}" for n in range(2000)])) == b":2000\r\n"
    )


async def test_the_sweep_finds_a_volatile_hash_with_expiring_fields(
    autojump_clock: object,
) -> None:
    files = CrashableFileSystem()
    async with serving(files=files) as server:
        await LiveClient(server.io.connect()).ask("HSETEX h EX 100 FIELDS 1 f v", "EXPIRE h 200")
    async with serving(files=files) as server:
        client = LiveClient(server.io.connect())
        await client.ask("HLEN h")
        await trio.sleep(1)
        limit = server.node.keyspace.state.cache_bytes
        await client.ask(f"CONFIG SET maxmemory-policy volatile-ttl maxmemory {limit}")
        await trio.sleep(1)
        assert server.node.keyspace.counters.deleted_keys == 1


def test_keys_deleted_in_the_tick_of_a_swap_do_not_count() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    server.ask(client, "SET a 1", "SELECT 1", "SET b 1")
    server.ask(client, "DEL b", "SELECT 0", "DEL a", "SWAPDB 0 1")
    assert server.node.keyspace.state.cache_bytes == 0


@pytest.mark.parametrize("policy", ["allkeys-lru", "noeviction"])
def test_keys_deleted_before_there_was_a_limit_displace_none(policy: str) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    fill(server, client, 0, 1100)
    server.ask(client, request("DEL", *[f"key:{number}" for number in range(1000)]))
    server.ask(client, f"CONFIG SET maxmemory {LIMIT} maxmemory-policy {policy}")
    assert server.ask(client, "DBSIZE", "SET a 1") == b":100\r\n+OK\r\n"
    trio.run(server.node.value_loading.load)
    assert server.ask(client, "DBSIZE") == b":101\r\n"
    fill(server, client, 2000, 200)
    assert server.node.keyspace.state.cache_bytes < LIMIT * 1.01


def test_a_new_limit_is_reached_in_several_ticks() -> None:
    server = SimulatedServer().open()
    client = server.connect(buffer_bytes=1 << 20)
    server.ask(client, *[f"SET key:{number} 1" for number in range(5000)])
    client.send(request("CONFIG", "SET", "maxmemory", LIMIT, "maxmemory-policy", "allkeys-lru"))
    server.tick()
    assert server.node.keyspace.counters.deleted_keys == 1000
    trio.run(server.node.value_loading.load)
    assert LIMIT * 0.99 < server.node.keyspace.state.cache_bytes < LIMIT


def test_values_that_are_large_for_the_limit_are_refused_too() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    replies = [server.ask(client, f"SET key:{number} {VALUE * 60}") for number in range(10)]
    assert replies == [b"+OK\r\n"] * 4 + [OOM] * 6


@pytest.mark.parametrize(
    "deletion", ["FLUSHALL", "DEL " + " ".join(map(str, range(50)))], ids=["flush", "del"]
)
@pytest.mark.parametrize(
    "write",
    [request("SET", "a", 1), request("EVAL", "return redis.call('set', 'a', 1)", 0)],
    ids=["set", "script"],
)
def test_a_deletion_makes_room_for_the_next_command(deletion: str, write: bytes) -> None:
    server = SimulatedServer(maxmemory_bytes=8000).open()
    client = server.connect()
    server.ask(client, *[f"SET {number} 1" for number in range(50)])
    assert server.ask(client, "DEL missing", write).startswith(b":0\r\n-OOM")
    assert server.ask(client, deletion, write).endswith(b"\r\n+OK\r\n")


def on_disk(count: int, *, database: int = 0) -> CrashableFileSystem:
    """Returns the files of a server with this many keys."""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, f"SELECT {database}")
    fill(server, client, 0, count)
    return server.files.process_clone()


async def test_keys_that_did_not_fit_count_when_there_is_room(autojump_clock: object) -> None:
    async with serving(files=on_disk(400), maxmemory_bytes=LIMIT) as server:
        client = LiveClient(server.io.connect())
        for first, expected in ((0, OOM), (100, OOM), (200, b"+OK\r\n")):
            await trio.sleep(2)
            await client.ask(request("DEL", *[f"key:{first + n}" for n in range(100)]))
            await trio.sleep(2)
            assert await client.ask("SET a 1") == expected
        assert 100 * 1160 < server.node.keyspace.state.cache_bytes < 100 * 1170


def long_removal(kind: str) -> tuple[list[bytes], str]:
    """Returns commands that write large and small elements, and one that removes the large."""
    elements = [f"{number}{VALUE * (number < 1500)}" for number in range(4500)]
    if kind == "stream":
        adding = [request("XADD", "k", "*", "f", element) for element in elements]
        return adding, "XTRIM k MAXLEN 3000"
    if kind == "list":
        return [request("RPUSH", "k", *elements)], "LTRIM k 1500 -1"
    pairs = [one for pair in enumerate(elements) for one in pair]
    return [request("ZADD", "k", *pairs)], "ZREMRANGEBYRANK k 0 1499"


@pytest.mark.parametrize("kind", ["list", "sorted set", "stream"])
@pytest.mark.parametrize("policy", [EvictionPolicy.NOEVICTION, EvictionPolicy.ALLKEYS_LRU])
@pytest.mark.parametrize("limit", [0, 1_000_000], ids=["limit set later", "limit at the start"])
async def test_elements_that_were_removed_before_a_restart_do_not_count(
    autojump_clock: object, kind: str, policy: EvictionPolicy, limit: int
) -> None:
    first = SimulatedServer().open()
    client, (writes, removal) = first.connect(), long_removal(kind)
    first.ask(client, *writes)
    first.ask(client, removal)
    files = first.files.process_clone()
    async with serving(files=files, maxmemory_bytes=limit, maxmemory_policy=policy) as server:
        live = LiveClient(server.io.connect())
        await live.ask("EXISTS k", "CONFIG SET maxmemory 1000000")
        await trio.sleep(5)
        assert await live.ask("SET a 1", "EXISTS k") == b"+OK\r\n:1\r\n"


async def test_the_consumers_of_a_group_that_was_removed_before_a_restart_do_not_count(
    autojump_clock: object,
) -> None:
    first = SimulatedServer().open()
    client = first.connect()
    first.ask(client, "XGROUP CREATE k g 0 MKSTREAM")
    first.ask(client, *[f"XGROUP CREATECONSUMER k g {number:0500}" for number in range(4500)])
    assert first.ask(client, "XGROUP DESTROY k g") == b":1\r\n"
    async with serving(files=first.files.process_clone(), maxmemory_bytes=1_000_000) as server:
        await trio.sleep(5)
        assert await LiveClient(server.io.connect()).ask("SET a 1") == b"+OK\r\n"


def test_elements_in_memory_count_during_a_removal() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, request("RPUSH", "k", *[VALUE] * 3000), "CONFIG SET maxmemory 1000000")
    assert server.ask(client, "LTRIM k 1500 -1") == b"+OK\r\n"
    assert server.ask(client, "SET a 1") == OOM


async def test_keys_are_loaded_although_their_database_is_swapped(autojump_clock: object) -> None:
    async with serving(files=on_disk(600, database=1)) as server:
        client = LiveClient(server.io.connect())
        client.send("CONFIG SET maxmemory 1gb")
        while not server.node.keyspace.state.cache_bytes:
            await trio.lowlevel.checkpoint()
        server.ask(client.client, "SWAPDB 0 1")
        await trio.sleep(2)
        assert server.node.keyspace.state.cache_bytes > 600 * 1160


@pytest.mark.parametrize(
    "commands",
    [["DEBUG RELOAD"], ["MULTI", "FLUSHALL", "SETRANGE a 3000 1", "COPY a b", "EXEC"]],
    ids=["reload", "undone"],
)
async def test_keys_that_left_the_cache_count_again(
    autojump_clock: object, commands: list[str]
) -> None:
    async with serving(
        files=on_disk(100), maxmemory_bytes=LIMIT, enable_debug_command=Permission.YES
    ) as server:
        server.node.keyspace.transaction_bytes_max = 5000
        await trio.sleep(2)
        before = server.node.keyspace.state.cache_bytes
        reply = await LiveClient(server.io.connect()).ask(*commands)
        assert reply == b"+OK\r\n" or b"transaction-size-max-bytes" in reply
        await trio.sleep(2)
        assert server.node.keyspace.state.cache_bytes == before


async def test_a_pause_delays_evictions_and_writes(autojump_clock: object) -> None:
    async with serving(files=on_disk(600)) as server:
        client, writer = LiveClient(server.io.connect()), LiveClient(server.io.connect())
        await client.ask(
            "CLIENT PAUSE 5000 WRITE", f"CONFIG SET maxmemory {LIMIT} maxmemory-policy allkeys-lru"
        )
        await trio.sleep(1)
        assert await writer.ask("SET a 1") == b""
        assert await client.ask("DBSIZE") == b":600\r\n"
        assert server.node.keyspace.state.cache_bytes < LIMIT * 1.1
        await trio.sleep(6)
        assert await writer.take() == b"+OK\r\n"
        assert 160 < int((await client.ask("DBSIZE"))[1:]) < 180


def test_ticks_do_not_search_the_cache_for_volatile_keys_that_are_on_disk() -> None:
    server = SimulatedServer(files=on_disk(400)).open()
    client = server.connect()
    server.ask(client, *[f"EXPIRE key:{number} 1000" for number in range(200, 400)])
    server = SimulatedServer(files=server.files.process_clone()).open()
    client = server.connect(buffer_bytes=1 << 20)
    server.ask(client, request("MGET", *[f"key:{number}" for number in range(200)]))
    server.ask(client, f"CONFIG SET maxmemory {LIMIT} maxmemory-policy volatile-lru")
    with patch.object(memory_limit, "_expires", wraps=memory_limit._expires) as expires:
        assert server.ask(client, "SET a b") == OOM
    assert expires.call_count == 0


@pytest.mark.parametrize("write", ["SET", "RPUSH"])
def test_ticks_do_not_search_the_cache_if_a_large_value_must_stay(write: str) -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect(buffer_bytes=1 << 20)
    fill(server, client, 0, 10)
    server.ask(client, request(write, "large", VALUE * 300))
    with patch.object(Database, "is_settled", return_value=True) as visit_shard:
        assert server.ask(client, "EXISTS key:0", "SET a 1") == b":1\r\n" + OOM
    assert visit_shard.call_count == 0


def test_used_keys_stay_again_after_there_were_none_to_evict() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect(buffer_bytes=1 << 20)
    server.ask(client, "CONFIG SET maxmemory-policy volatile-lru")
    keys = [f"key:{number}" for number in range(175)]
    fill(server, client, 1000, 30, "EX", "100")
    server.ask(client, "MULTI", *[f"SET {key} {VALUE}" for key in keys], "EXEC")
    assert server.ask(client, "DBSIZE") == b":175\r\n"
    server.ask(client, "MULTI", *[f"EXPIRE {key} 100" for key in keys], "EXEC")
    for number in range(200):  # each tick exceeds the limit
        write = request("SET", f"new:{number}", VALUE * 2, "EX", 1000)
        assert server.ask(client, write, request("EXISTS", *keys[:20])).startswith(b"+OK")
    assert int(server.ask(client, request("EXISTS", *keys[:20]))[1:]) > 10


def test_volatile_ttl_counts_a_key_once_although_it_was_written_often() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    server.ask(client, "CONFIG SET maxmemory-policy volatile-ttl")
    for number in range(150):
        server.ask(client, f"SET key:{number} {VALUE} EX {100 + number}")
        for _ in range(5):
            server.ask(client, f"APPEND key:{number} x")
    assert server.ask(client, request("SET", "lasting", VALUE * 50)) == b"+OK\r\n"
    assert server.node.keyspace.state.cache_bytes < LIMIT


def with_outdated_expiries() -> tuple[SimulatedServer, MemoryClient]:
    """A server with `volatile-ttl` whose expiry index begins with 10,000 outdated items."""
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect(buffer_bytes=1 << 20)
    server.ask(client, "CONFIG SET maxmemory-policy volatile-ttl")
    fill(server, client, 0, 150, "EX", "1000")
    for seconds in range(100, 200):
        server.ask(client, *[f"EXPIRE key:{number} {seconds}" for number in range(100)])
    server.ask(client, *[f"EXPIRE key:{number} 2000" for number in range(100)])
    return server, client


def test_outdated_expiries_are_skipped_in_several_ticks() -> None:
    server, client = with_outdated_expiries()
    keyspace = server.node.keyspace
    before = len(keyspace.expiry_index)
    client.send(request("SET", "lasting", VALUE * 20))
    server.tick()
    assert before - len(keyspace.expiry_index) < 1100
    server.step()
    assert LIMIT * 0.99 < keyspace.state.cache_bytes < LIMIT
    kept = request("EXISTS", *[f"key:{number}" for number in range(100)])
    assert server.ask(client, kept) == b"+OK\r\n:100\r\n"


def test_writes_are_accepted_and_the_cache_is_limited_while_expiries_are_skipped() -> None:
    server, client = with_outdated_expiries()
    state = server.node.keyspace.state
    for number in range(8):
        client.send(request("SET", number, VALUE * 10, "EX", 3000))
        server.tick()
        assert client.take() == b"+OK\r\n"
        assert state.cache_bytes < LIMIT * 1.07
    trio.run(server.node.value_loading.load)
    assert server.ask(client, "DBSIZE") == b":%d\r\n" % len(list(state.databases[0].cached()))
    assert LIMIT * 0.99 < state.cache_bytes < LIMIT


def test_outdated_expiries_are_skipped_faster_than_they_are_added() -> None:
    server, client = with_outdated_expiries()
    index = server.node.keyspace.expiry_index
    before = len(index)
    renew = "for i = 1, 3000 do redis.call('set', i, 1, 'ex', 5000) end"
    client.send(request("EVAL", renew, 0))
    server.tick()
    assert len(index) <= before - 1000


def test_outdated_expiries_do_not_delay_oom_if_no_key_expires() -> None:
    server, client = with_outdated_expiries()
    server.ask(client, *[f"PERSIST key:{number}" for number in range(150)])
    client.send(request("SET", "lasting", VALUE * 30))
    server.tick()
    assert server.ask(client, "SET a 1") == b"+OK\r\n" + OOM


async def test_keys_deleted_before_the_limit_displace_none_after_a_swap(
    autojump_clock: object,
) -> None:
    async with serving() as server:
        client = server.connect()
        server.ask(client, "SELECT 1")
        fill(server, client, 0, 1100)
        server.ask(client, request("DEL", *[f"key:{number}" for number in range(1000)]))
        server.ask(client, f"CONFIG SET maxmemory {LIMIT} maxmemory-policy allkeys-lru")
        for _ in range(20):
            await trio.lowlevel.checkpoint()
        server.ask(client, "SWAPDB 0 1", "SELECT 0")
        await trio.sleep(2)
        assert server.ask(client, "DBSIZE") == b":100\r\n"


@pytest.mark.parametrize("is_pipelined", [False, True])
async def test_keys_on_disk_count_although_a_client_refills_all_room(
    autojump_clock: object, is_pipelined: bool
) -> None:
    async with serving(files=on_disk(400), maxmemory_bytes=LIMIT) as server:
        client, database = server.connect(), server.node.keyspace.databases[0]
        await trio.sleep(2)
        for number in range(300):
            commands = [request("DEL", max(key for key, _ in database.cached()))]
            commands += [request("SET", f"new:{number:03}", VALUE + "x" * 10)]
            for chunk in [b"".join(commands)] if is_pipelined else commands:
                server.ask(client, chunk)
            await trio.sleep(0.05)
            assert database.cache_bytes < LIMIT * 1.1
        assert 165 < int(server.ask(client, "DBSIZE")[1:]) < 175


@pytest.mark.parametrize("kilobytes", [1, 20, 50])
async def test_loading_pauses_while_no_room_is_freed(
    autojump_clock: object, kilobytes: int
) -> None:
    async with serving() as server:
        client, counters = server.connect(), server.node.keyspace.counters
        for number in range(600 // kilobytes):
            server.ask(client, f"SET key:{number} {VALUE * kilobytes}")
        server.ask(client, f"CONFIG SET maxmemory {LIMIT}")
        server.ask(client, request("DEL", *[f"key:{n}" for n in range(300 // kilobytes)]))
        await trio.sleep(5)
        dropped = counters.evicted_keys
        await trio.sleep(5)
        assert counters.evicted_keys == dropped


@pytest.mark.parametrize("policy", ["volatile-lru", "volatile-ttl"])
def test_writes_are_refused_although_each_tick_has_a_small_key_to_evict(policy: str) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, f"CONFIG SET maxmemory {LIMIT} maxmemory-policy {policy}")
    for number in range(400):
        reply = server.ask(client, f"SET key:{number} {VALUE}", f"SET lock:{number} 1 EX 100")
    assert reply == OOM * 2
    assert server.node.keyspace.state.cache_bytes < LIMIT * 1.1


@pytest.mark.parametrize(
    ("call", "may_run"),
    [
        (["EVAL", "return redis.call('lpush', 'done', 'a')"], False),
        (["EVAL", "#!lua\nreturn 1"], False),
        (["EVAL", "#!lua flags=allow-oom\nreturn 1"], True),
        (["EVAL", "#!lua flags=no-writes\nreturn 1"], True),
        (["EVAL_RO", "return 1"], True),
        (["EVALSHA", hashlib.sha1(b"#!lua\nreturn 2").hexdigest()], False),
        (["EVALSHA", hashlib.sha1(b"#!lua flags=allow-oom\nreturn 2").hexdigest()], True),
        (["FCALL", "plain"], False),
        (["FCALL", "allowed"], True),
    ],
)
def test_a_transaction_is_refused_whole_if_its_script_may_get_oom(
    call: list[str], may_run: bool
) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    library = """#!lua name=jobs
        local function one() return 1 end
        redis.register_function('plain', one)
        redis.register_function{function_name='allowed', callback=one, flags={'allow-oom'}}"""
    server.ask(client, request("FUNCTION", "LOAD", library))
    for flags in ("", " flags=allow-oom"):
        server.ask(client, request("SCRIPT", "LOAD", f"#!lua{flags}\nreturn 2"))
    server.ask(client, "RPUSH jobs a", "CONFIG SET maxmemory 1")
    server.ask(client, "MULTI", "LPOP jobs", request(*call, 0))
    aborted = b"-EXECABORT Transaction discarded because of: " + OOM[1:]
    assert server.ask(client, "EXEC").startswith(b"*2\r\n$1\r\na\r\n:" if may_run else aborted)
    assert server.ask(client, "LLEN jobs") == b":%d\r\n" % (not may_run)


def test_a_script_that_is_undone_evicts_nothing() -> None:
    server = SimulatedServer(transaction_size_max_bytes=1 << 20).open()
    client, watcher = server.connect(), server.connect()
    server.ask(client, f"CONFIG SET maxmemory {LIMIT} maxmemory-policy allkeys-lru")
    fill(server, client, 0, 100)
    server.ask(watcher, request("WATCH", *[f"key:{number}" for number in range(100)]))
    script = "for n = 1, 9 do redis.call('set', n, string.rep('x', 200000)) end"
    assert b"was undone" in server.ask(client, request("EVAL", script, 0))
    assert b"evicted_keys:0\r\n" in server.ask(client, "INFO stats")
    assert server.ask(watcher, "MULTI", "EXEC") == b"+OK\r\n*0\r\n"


def test_evictions_that_a_failed_append_undoes_are_not_counted() -> None:
    server = SimulatedServer(maxmemory_bytes=LIMIT).open()
    client = server.connect()
    server.ask(client, "CONFIG SET maxmemory-policy allkeys-lru")
    fill(server, client, 0, 200)
    log_failure(server)
    assert server.ask(client, request("SET", "large", VALUE * 50)).startswith(b"-UNKNOWN")
    evicted = 200 - int(server.ask(client, "DBSIZE")[1:])
    assert b"evicted_keys:%d\r\n" % evicted in server.ask(client, "INFO stats")


def test_an_empty_cache_is_not_searched_for_keys_to_evict() -> None:
    """No key fits into this limit. A search in each tick would visit all shards twice."""
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "SET key 1", "CONFIG SET maxmemory 1 maxmemory-policy allkeys-lru")
    with patch.object(memory_limit.MemoryLimit, "_unused", side_effect=AssertionError):
        assert server.ask(client, "DBSIZE") == b":0\r\n"
        assert server.ask(client, "SET key 1") == OOM
