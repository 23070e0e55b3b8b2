"""Acknowledged changes of collections survive a kill at every system call."""

import pytest

from tests.harness.crashable_files import CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import crash_at
from tests.harness.simulated_server import SimulatedServer

Ticks = tuple[tuple[str, ...], ...]

#: Each line is sent as one chunk, so it is one tick. Values grow, become empty and come back.
HASHES: Ticks = (
    ("HSET h f 1 g 2",),
    ("HSET h f 3", "HDEL h g", "HSET h i 4"),
    ("COPY h copy", "HDEL h f i"),
    ("HSET h new 1", "SET s text"),
    ("MULTI", "HINCRBY h new 5", "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1900000000000", "HSET s f 9"),
    ("SET h string", "DEL h", "HSET h again 1"),
    ("HDEL s f i",),
)
EXPIRING_FIELDS: Ticks = (
    ("HSETEX h EXAT 1900000000 FIELDS 2 g 2 f 1",),
    ("HPERSIST h FIELDS 1 g", "HINCRBY h f 1"),
    ("COPY h copy", "HEXPIREAT h 1800000000 FIELDS 2 f g"),
    (f"HSETEX h KEEPTTL FIELDS 1 g {'x' * 2000}", "SET s text"),
    ("MULTI", "HGETEX h EXAT 1850000000 FIELDS 1 f", "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1890000000000", "HSET h g 3"),
    ("HGETDEL h FIELDS 1 f", "HEXPIRE s 0 FIELDS 1 g"),
)
LISTS: Ticks = (
    ("RPUSH h a b c",),
    ("LPUSH h d", "LREM h 1 b", "LSET h 0 e"),
    ("COPY h copy", "LPOP h 3"),
    ("RPUSH h new", "SET s text"),
    ("MULTI", "LMOVE copy h LEFT RIGHT", "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1900000000000", "LINSERT s BEFORE c x"),
    ("SET h string", "DEL h", "RPOPLPUSH s h"),
    ("LTRIM s 5 6",),
)
SETS: Ticks = (
    ("SADD h 1 2",),
    ("SADD h 3 text", "SREM h 2"),
    ("COPY h copy", "SPOP h 3"),
    ("SADD h new", "SET s text"),
    ("MULTI", "SMOVE copy h 1", "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1900000000000", "SADD s 9"),
    ("SUNIONSTORE copy h s", "SDIFFSTORE h s h"),
    ("SET h string", "DEL h", "SINTERSTORE h copy s"),
    ("SREM s 3 text 9",),
)
SORTED_SETS: Ticks = (
    ("ZADD h 1 a 2.5 b",),
    ("ZADD h 3 c", "ZINCRBY h 5 a", "ZREM h b"),
    ("COPY h copy", "ZPOPMIN h 2"),
    ("ZADD h -inf new", "SET s text"),
    ("MULTI", "ZADD copy GT CH 9 c", "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1900000000000", "ZADD s 9 x"),
    ("SET h string", "DEL h", "ZADD h 1 again"),
    ("ZMPOP 2 none s MAX COUNT 5",),
)
STREAMS: Ticks = (
    ("XADD h 1 f a", "XGROUP CREATE h g 0"),
    ("XADD h 2 f b", "XREADGROUP GROUP g c COUNT 1 STREAMS h >"),
    ("COPY h copy", "XTRIM h MAXLEN 0", "XACKDEL copy g IDS 1 1"),
    (f"XADD h 3 f {'x' * 2000}", "SET s text"),
    ("MULTI", "XREADGROUP GROUP g d STREAMS h >", "XACK h g 1", "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1900000000000", "XCLAIM h g c 0 3", "XDEL s 1"),
    ("XGROUP DELCONSUMER s g c", "XGROUP DESTROY h g"),
    ("SET h string", "DEL h", "XGROUP CREATE h again $ MKSTREAM"),
)
DOCUMENTS: Ticks = (
    ('JSON.SET h $ {"a":[1],"s":""}',),
    ("JSON.ARRAPPEND h a 2", "JSON.NUMINCRBY h $.a[*] 0.5"),
    ("COPY h copy", f'JSON.STRAPPEND h s "{"x" * 2000}"'),
    ("JSON.MSET h $.n 1 copy $.n 2", "SET s text"),
    ("MULTI", 'JSON.MERGE h $ {"s":null}', "RENAME copy s", "EXEC"),
    ("PEXPIREAT s 1900000000000", "JSON.CLEAR s a"),
    ("JSON.DEL h $.*", "JSON.DEL s n"),
)
KEYS = ("h", "copy", "s")
READING = (
    "TYPE {}", "HGETALL {}", "LRANGE {} 0 -1", "SMEMBERS {}", "ZRANGE {} 0 -1 WITHSCORES",
    "XRANGE {} - +", "XINFO GROUPS {}", "XPENDING {} g", "PEXPIRETIME {}",
    "HPEXPIRETIME {} FIELDS 2 f g", "JSON.GET {}",
)  # fmt: skip


def contents(server: SimulatedServer) -> list[bytes]:
    """Everything that the keys hold."""
    client = server.connect()
    questions = [question.format(key) for key in KEYS for question in READING]
    return [server.ask(client, question) for question in (*questions, "GET s", "DBSIZE")]


def play(files: CrashableFileSystem, ticks: Ticks) -> int:
    """Run the ticks until the process is killed; how many were acknowledged."""
    acknowledged = 0
    try:
        server = SimulatedServer(files=files).open()
        client = server.connect()
        for tick in ticks:
            assert b"\n-" not in b"\n" + server.ask(client, *tick)
            acknowledged += 1
    except SimulatedCrash:
        pass
    return acknowledged


@pytest.mark.parametrize(
    "ticks",
    [HASHES, EXPIRING_FIELDS, LISTS, SETS, SORTED_SETS, STREAMS, DOCUMENTS],
    ids=["hashes", "expiring-fields", "lists", "sets", "sorted-sets", "streams", "json"],
)
def test_a_kill_at_every_system_call(ticks: Ticks) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    states = [contents(server)]
    for tick in ticks:
        server.ask(client, *tick)
        states.append(contents(server))
    calls = 0
    while True:
        files = CrashableFileSystem()
        files.on_call = crash_at(calls)
        acknowledged = play(files, ticks)
        if acknowledged == len(ticks):
            break
        found = contents(SimulatedServer(files=files.process_clone()).open())
        assert found in states[acknowledged : acknowledged + 2], f"killed at call {calls}"
        calls += 1
    assert calls > len(ticks)
