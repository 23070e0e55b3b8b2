"""A script or transaction that writes more than `transaction-size-max-bytes` is undone."""

import pytest
from trio.abc import Clock

from meridian_resp.types.strings import parts
from tests.harness.joined_servers import KEYS, joined
from tests.harness.simulated_server import SimulatedServer, request

LIMIT = 1 << 20
UNDONE = b"-ERR A script or transaction has exceeded"
#: Bodies of loops over `i`. `s` has 10 KB, and the list `large` has 2000 elements.
WRITES = {
    "new keys": "redis.call('set', i, '')",
    "one key": "redis.call('set', 'a', s)",
    "mset": "redis.call('mset', 'a', s)",
    "expiring": "redis.call('setex', i, 100, s)",
    "setrange": "redis.call('setrange', i, 10000, 'x')",
    "growth": "redis.call('set', i, '') redis.call('setrange', i, 10000, 'x')",
    "pages": "redis.call('setrange', i, 20000, s)",
    "elements": "redis.call('hset', 'hash', i, s)",
    "queue": "redis.call('rpush', 'large', '') redis.call('lpop', 'large')",
    "collections": "redis.call('sadd', i, s)",
    "copies": "redis.call('copy', 'large', i)",
    "stream": "redis.call('xadd', 'stream', '*', 'field', s)",
    "capped stream": "redis.call('xadd', 'stream', 'maxlen', 9, '*', 'field', s)",
    "swapdb": "redis.call('swapdb', 0, 1)",
    "caught": "pcall(redis.pcall, 'set', i, s)",
}


def loop(body: str, count: int, *keys: str) -> bytes:
    script = f"local s = ('x'):rep(1e4) for i = 1, {count} do {body} end return 1"
    return request("EVAL", script, len(keys), *keys)


def restarted(server: SimulatedServer) -> SimulatedServer:
    return SimulatedServer(files=server.files.process_clone()).open()


@pytest.fixture
def server() -> SimulatedServer:
    storage = {"segment_bytes_override": 64 << 20}
    return SimulatedServer(transaction_size_max_bytes=LIMIT, storage=storage).open()


@pytest.fixture
def whole_strings(monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes SETRANGE write its gap of zeros, which pages leave out."""
    monkeypatch.setattr(parts, "PAGED_BYTES_MIN", 1 << 30)


@pytest.mark.parametrize("body", WRITES.values(), ids=WRITES)
def test_an_endless_loop_of_writes_is_undone(server: SimulatedServer, body: str) -> None:
    client = server.connect()
    server.ask(client, "SET a old", request("RPUSH", "large", *range(2000)))
    assert server.ask(client, loop(body, 1 << 50)).startswith(UNDONE)
    assert server.ask(client, "SET b new") == b"+OK\r\n"
    for one in (server, restarted(server)):
        found = one.ask(one.connect(), "DBSIZE", "GET a", "LINDEX large 0")
        assert found == b":3\r\n$3\r\nold\r\n$1\r\n0\r\n"


@pytest.mark.usefixtures("whole_strings")
def test_the_last_write_of_a_function_counts(server: SimulatedServer) -> None:
    client = server.connect()
    body = "redis.call('setrange', 'a', 6e5, 1) redis.call('copy', 'a', 'b')"
    code = f"#!lua name=a\nredis.register_function('f', function() {body} end)"
    server.ask(client, request("FUNCTION", "LOAD", code))
    assert server.ask(client, "FCALL f 0").startswith(UNDONE)
    assert server.ask(client, "DBSIZE") == b":0\r\n"


@pytest.mark.parametrize(
    "body", ["redis.call('setbit', 'a', 8e5 - i, 1)", "redis.call('hset', 'hash', 'field', s)"]
)
def test_a_value_does_not_count_again_for_each_change(server: SimulatedServer, body: str) -> None:
    client = server.connect()
    server.ask(client, "CONFIG SET transaction-size-max-bytes 8mb")
    assert server.ask(client, loop(body, 2000)) == b":1\r\n"


def test_a_value_counts_again_after_each_scan(server: SimulatedServer) -> None:
    client = server.connect()
    body = "redis.call('hset', 'hash', 'field', s .. i % 10) redis.call('scan', 0)"
    assert server.ask(client, loop(body, 50)) == b":1\r\n"
    assert server.ask(client, loop(body, 200)).startswith(UNDONE)


@pytest.mark.usefixtures("whole_strings")
def test_a_scan_does_not_count_the_writes_before_its_script(server: SimulatedServer) -> None:
    writes = [f"SETRANGE {key} 500000 x" for key in "abc"] + [f"EXPIRE {key} 9" for key in "abc"]
    assert b"-" not in server.ask(server.connect(), *writes, loop("redis.call('scan', 0)", 2))


def test_no_client_sees_undone_writes(server: SimulatedServer) -> None:
    before, author, after, subscriber = [server.connect() for _ in range(4)]
    server.ask(subscriber, "SUBSCRIBE news")
    before.send(request("SET", "a", 1))
    author.send(loop("redis.call('set', i, s) redis.call('publish', 'news', i)", 200))
    after.send(request("EXISTS", 1))
    server.step()
    assert all(client.take().startswith(UNDONE) for client in (before, author, after))
    assert subscriber.take() == b""
    assert server.ask(after, "DBSIZE") == b":0\r\n"


def test_a_blocked_client_continues_to_wait(server: SimulatedServer) -> None:
    client, worker = server.connect(), server.connect()
    server.ask(worker, "BLPOP jobs 0")
    assert server.ask(client, loop("redis.call('rpush', 'jobs', s)", 200)).startswith(UNDONE)
    server.ask(client, "RPUSH jobs 1")
    assert worker.take() == b"*2\r\n$4\r\njobs\r\n$1\r\n1\r\n"


def test_no_reader_waits_behind_an_undone_entry(server: SimulatedServer) -> None:
    client, earlier, reader = [server.connect() for _ in range(3)]
    read = request("XREAD", "BLOCK", 0, "STREAMS", "events", "$")
    earlier.send(read)
    server.step()
    client.send(loop("redis.call('xadd', 'events', i, 'f', s)", 200))
    reader.send(read)
    server.step()
    assert client.take().startswith(UNDONE)
    assert reader.take().startswith(UNDONE)
    assert earlier.take() == b""
    server.ask(client, "XADD events 1 f v")
    assert b"1-0" in earlier.take()


@pytest.mark.parametrize(
    "commands",
    [
        [f"SETRANGE {key} 500000 x" for key in "abc"],
        [loop(f"redis.call('rpush', '{key}', s)", 40) for key in "abc"],
    ],
    ids=["commands", "scripts"],
)
@pytest.mark.usefixtures("whole_strings")
def test_the_writes_of_a_transaction_count_together(
    server: SimulatedServer, commands: list[str | bytes]
) -> None:
    client = server.connect()
    server.ask(client, "MULTI", *commands)
    assert server.ask(client, "EXEC").startswith(UNDONE)
    assert server.ask(client, "DBSIZE") == b":0\r\n"
    assert b"-" not in server.ask(client, "MULTI", *commands[:2], "EXEC", commands[2])
    again = restarted(server)
    assert again.ask(again.connect(), "DBSIZE") == b":3\r\n"


#: The third SETRANGE exceeds the limit.
WITH_OPTIONS = [
    "CONFIG SET timeout 7",
    *[f"SETRANGE {{{KEYS[1]}}}{number} 500000 x" for number in range(3)],
    "CONFIG SET timeout 8",
]


@pytest.mark.usefixtures("whole_strings")
def test_an_undone_transaction_reports_the_options_that_it_has_set(
    server: SimulatedServer,
) -> None:
    client = server.connect()
    server.ask(client, "MULTI", *WITH_OPTIONS)
    replies = [line[: len(UNDONE)] for line in server.ask(client, "EXEC").splitlines()]
    assert replies == [b"*5", b"+OK", *[UNDONE] * 4]
    assert server.ask(client, "CONFIG GET timeout", "DBSIZE").endswith(b"\n7\r\n:0\r\n")


@pytest.mark.usefixtures("whole_strings")
async def test_so_does_one_in_a_cluster(autojump_clock: Clock) -> None:
    async with joined(3, transaction_size_max_bytes=LIMIT) as servers:
        client = servers.connect(1)
        await client.ask("MULTI", *WITH_OPTIONS)
        first, *others = await client.ask("EXEC")
        assert first == "OK"
        assert ["transaction-size-max-bytes" in reply for reply in others] == [True] * 4
        assert await client.ask(f"EXISTS {{{KEYS[1]}}}0") == 0


def test_multi_queues_no_more_than_the_limit(server: SimulatedServer) -> None:
    client = server.connect()
    command = request("SET", "a", "x" * 50_000)
    server.ask(client, "MULTI")
    replies = [server.ask(client, command) for _ in range(21)]
    assert replies[:-1] == 20 * [b"+QUEUED\r\n"]
    assert b"transaction-size-max-bytes" in replies[-1]
    assert server.ask(client, "EXEC").startswith(b"-EXECABORT")
    assert server.ask(client, "MULTI", command, "EXEC").endswith(b"*1\r\n+OK\r\n")


def test_pipelined_scripts_do_not_add_up_to_a_batch_that_the_log_refuses() -> None:
    storage = {"segment_bytes_override": 64 << 20, "wal_record_bytes_max": 20 << 20}
    server = SimulatedServer(storage=storage).open()
    scripts = 30 * [loop("redis.call('rpush', 'list', s)", 100)]
    assert server.ask(server.connect(), *scripts, "LLEN list") == 30 * b":1\r\n" + b":3000\r\n"


@pytest.mark.parametrize("number", [1, 4], ids=["leader", "forwarded"])
@pytest.mark.usefixtures("whole_strings")
async def test_no_replica_has_undone_writes(number: int, autojump_clock: Clock) -> None:
    key, push = KEYS[1], "redis.call('rpush', KEYS[1], s)"
    async with joined(4, transaction_size_max_bytes=LIMIT) as servers:
        client = servers.connect(number)
        worker = servers.connect(number)
        worker.send(f"BLPOP {key} 0")
        await worker.take()
        assert "transaction-size-max-bytes" in await client.ask(loop(push, 200, key))
        assert await client.ask(f"RPUSH {key} first") == 1
        assert await worker.replies(1) == [[key, "first"]]
        assert await client.ask(loop(push, 10, key)) == 1
        await client.ask("MULTI", *[f"SETRANGE {{{key}}}{n} 500000 x" for n in range(3)])
        assert "transaction-size-max-bytes" in await client.ask("EXEC")
        assert await client.ask(f"RPUSH {key} last") == 11
        servers.kill(1)
        assert await servers.ask(4, f"LLEN {key}") == 11
        assert await servers.ask(4, f"EXISTS {{{key}}}0") == 0


async def test_forwarded_scripts_that_wait_for_the_next_tick_stay_in_order(
    autojump_clock: Clock,
) -> None:
    script = (
        "redis.call('rpush', KEYS[1], ('x'):rep(1e6)) redis.call('lpop', KEYS[1]) "
        "return redis.call('incr', KEYS[2])"
    )
    command = request("EVAL", script, 2, KEYS[1], f"{{{KEYS[1]}}}count")
    async with joined(4) as servers:
        assert await servers.connect(4).pipeline(*40 * [command]) == [*range(1, 41)]
