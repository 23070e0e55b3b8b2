"""Fields that expire: replies, visibility, events, active removal and records."""

import errno
from typing import Any

import pytest
import trio

from meridian_resp.config.choices import Permission
from meridian_resp.keyspace import value_records
from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.slices import SLICE_ELEMENTS
from meridian_resp.transfer.payloads import with_footer
from meridian_resp.types.hashes.value import Hash
from storage import WriteBatch
from storage.errors import CorruptionError
from storage.keys import SYSTEM_PREFIX, parse_key
from tests.harness.collection_model import parsed
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.documents import hex_example
from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import START_MS
from tests.harness.simulated_server import LiveClient, SimulatedServer, request, serving

#: From redis-server 8.8: the fields f (v, expires at 1900000000000) and g (w).
LISTPACK_PAYLOAD = bytes.fromhex(
    "190038d360ba0100001f1f0000000600816602817602f40038d360ba01000009816702"
    "8177020001ff0e00fe0cd2b16cf1b075"
)
TABLE_PAYLOAD = bytes.fromhex("180038d360ba01000002010166017600016701770e00213b89b5ec365382")


class Client:
    """A client of a new server with the hash h: f expires in a second, g never."""

    def __init__(self, **options: Any) -> None:
        self.server = SimulatedServer(enable_debug_command=Permission.YES, **options).open()
        self.socket = self.server.connect(buffer_bytes=1 << 24)
        self.database = self.server.node.keyspace.databases[0]
        self.ask("HSET h f v g w", "HEXPIRE h 1 FIELDS 1 f")

    def ask(self, *commands: str | bytes) -> Any:
        """Returns the last reply; errors as text."""
        reply = parsed(self.server.ask(self.socket, *commands))[-1]
        return str(reply) if isinstance(reply, Exception) else reply


def filling(key: str, count: int, *options: str) -> bytes:
    pairs = [word for number in range(count) for word in (f"n{number}", "v")]
    return request("HSETEX", key, *options, "FIELDS", count, *pairs)


@pytest.mark.parametrize(
    ("command", "reply", "lifetimes"),
    [
        ("HEXPIRE h 5 FIELDS 3 f g x", [1, 1, -2], [5000, 5000]),
        ("HEXPIRE h 5 NX FIELDS 3 f g g", [0, 1, 0], [1000, 5000]),
        ("HEXPIRE h 5 xx FIELDS 2 f g", [1, 0], [5000, -1]),
        ("HPEXPIRE h 1001 GT FIELDS 3 f f g", [1, 0, 0], [1001, -1]),
        ("HPEXPIRE h 1000 LT FIELDS 2 f g", [0, 1], [1000, 1000]),
        ("HEXPIREAT h 1700000003 FIELDS 1 g", [1], [1000, 3000]),
        ("HPEXPIREAT h 0 FIELDS 2 g g", [2, -2], [1000, -2]),
        ("HPERSIST h FIELDS 4 f f g x", [1, -1, -1, -2], [-1, -1]),
        ("HEXPIRETIME h FIELDS 3 f g x", [1700000001, -1, -2], [1000, -1]),
        ("HTTL none FIELDS 1 f", [-2], [1000, -1]),
        ("HGETEX h PX 7 FIELDS 2 g x", ["w", None], [1000, 7]),
        ("HGETEX h EX 0 FIELDS 2 g g", ["w", None], [1000, -2]),
        ("HGETEX h PERSIST FIELDS 1 f", ["v"], [-1, -1]),
        ("HGETEX h FIELDS 2 f f", ["v", "v"], [1000, -1]),
        ("HGETDEL h FIELDS 2 f f", ["v", None], [-2, -1]),
        ("HSETEX h FIELDS 1 f 1", 1, [-1, -1]),
        ("HSETEX h KEEPTTL FXX FIELDS 2 f 1 g 2", 1, [1000, -1]),
        ("HSETEX h FXX EX 9 FIELDS 2 f 1 x 2", 0, [1000, -1]),
        ("HSETEX h FNX EX 9 FIELDS 2 f 1 x 2", 0, [1000, -1]),
        ("HSETEX h PXAT 5 FIELDS 1 g 1", 1, [1000, -2]),
        ("HSET h f new", 0, [-1, -1]),
        ("HSCAN h 0 NOVALUES MATCH novalues", ["0", []], [1000, -1]),
        ("HSCAN h 0 COUNT 1 novalues", ["0", ["f", "g"]], [1000, -1]),
        ("OBJECT ENCODING h", "listpackex", [1000, -1]),
        ("DEBUG DIGEST-VALUE h", ["355879033a5e790f0e021f3025ccea7312d9d282"], [1000, -1]),
    ],
)
def test_replies_and_the_lifetimes_afterwards(command: str, reply: Any, lifetimes: Any) -> None:
    client = Client()
    assert client.ask(command) == reply
    assert client.ask("HPTTL h FIELDS 2 f g") == lifetimes


@pytest.mark.parametrize(
    ("setting", "reading", "time"),
    [
        ("HEXPIRE", "HTTL", 5),
        ("HPEXPIRE", "HPTTL", 5),
        ("HEXPIREAT", "HEXPIRETIME", 1900000000),
        ("HPEXPIREAT", "HPEXPIRETIME", 1900000000001),
    ],
)
def test_renamed_commands_keep_their_units(setting: str, reading: str, time: int) -> None:
    server = SimulatedServer()
    server.table.rename(setting.encode(), b"put")
    server.table.rename(reading.encode(), b"look")
    socket = server.open().connect()
    replies = server.ask(socket, "HSET h f v", f"put h {time} FIELDS 1 f", "look h FIELDS 1 f")
    assert parsed(replies) == [1, [1], [time]]


@pytest.mark.parametrize(
    ("command", "error"),
    [
        ("HEXPIRE h -1 FIELDS 1 f", "must be >= 0"),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 f", "invalid expire time in 'hpexpireat' command"),
        ("HEXPIRE h 1 NX XX FIELDS 1 f", "FIELDS is missing"),
        ("HEXPIRE h 1 FIELDS 0 f", "should be greater than 0"),
        ("HTTL h FIELDS 2 f", "must match the number of arguments"),
        ("HGETEX h EX 1 FIELDS", "must be a positive integer"),
        ("HSETEX h FNX EX 1 FIELDS", "wrong number of arguments"),
        ("HSETEX h FNX EX 1 EX", "Only one of EX"),
        ("HSETEX h FNX FXX FIELDS 1 f v", "Only one of FXX"),
        ("HSETEX h FIELDS 1 f v g", "wrong number of arguments"),
        ("HSETEX h PERSIST FIELDS 1 f v", "unknown argument: PERSIST"),
    ],
)
def test_errors(command: str, error: str) -> None:
    assert error in Client().ask(command)


@pytest.mark.parametrize("is_paused", [False, True])
@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("HGET h f", None),
        ("HLEN h", 1),
        ("HRANDFIELD h -3", ["g"] * 3),
        ("HSCAN h 0", ["0", ["g", "w"]]),
        ("SORT_RO names BY nosort GET *->f", [None]),
        ("EXISTS gone", 0),
        ("TYPE gone", "none"),
        ("LLEN gone", 0),
        ("SCAN 0 TYPE hash COUNT 100", ["0", ["h"]]),
        (request("EVAL_RO", "return redis.call('HKEYS', 'h')", 0), ["g"]),
        ("DUMP gone", None),
    ],
)
def test_an_expired_field_is_invisible(command: str, reply: Any, is_paused: bool) -> None:
    client = Client()
    client.ask("RPUSH names h", filling("gone", 200, "EX", "1"))
    client.database.drop_cache()
    if is_paused:
        client.ask("CLIENT PAUSE 9000 WRITE")
    client.server.pass_s(1)
    changes = client.database.state.changes
    assert client.ask(command) == reply
    assert not is_paused or client.database.state.changes == changes


def test_a_field_that_was_hidden_during_a_pause_is_counted_once_it_is_logged() -> None:
    client = Client()
    client.ask("CLIENT PAUSE 9000 WRITE")
    client.server.pass_s(1)
    assert client.ask("HLEN h") == 1
    assert "expired_subkeys:0\r\n" in client.ask("INFO stats")
    client.ask("CLIENT UNPAUSE")
    for _ in range(2):
        assert client.ask("HLEN h") == 1
        assert "expired_subkeys:1\r\n" in client.ask("INFO stats")


def test_a_field_that_was_hidden_is_counted_if_the_rest_of_its_hash_expires() -> None:
    client = Client()
    client.ask("HEXPIRE h 2 FIELDS 1 g", "CLIENT PAUSE 9000 WRITE")
    client.server.pass_s(1)
    assert client.ask("HLEN h") == 1
    client.server.pass_s(1)
    client.ask("CLIENT UNPAUSE")
    assert client.ask("HLEN h") == 0
    assert "expired_subkeys:2\r\n" in client.ask("INFO stats")


def test_a_full_disk_delays_only_the_logging() -> None:
    client = Client()
    fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
    client.server.files.on_call = fault
    assert client.ask("HPERSIST h FIELDS 1 f") != [1]
    client.server.pass_s(1)
    assert client.ask("HKEYS h") == ["g"]
    assert client.database.expiring == 1


def test_events_and_statistics() -> None:
    client = Client()
    listener = client.server.connect()
    client.ask("CONFIG SET notify-keyspace-events KA")
    client.server.ask(listener, "SUBSCRIBE __keyspace@0__:h")

    def events(*commands: str) -> list[str]:
        client.ask(*commands)
        return [message[2] for message in parsed(listener.take())]

    assert events("HEXPIRE h 1 FIELDS 1 g", "HEXPIRE h 1 NX FIELDS 1 g") == ["hexpire"]
    assert events("HPERSIST h FIELDS 1 g", "HPERSIST h FIELDS 1 g") == ["hpersist"]
    assert events("HSETEX h EX 0 FIELDS 1 x y") == ["hset", "hdel"]
    assert events("HSETEX h EX 2 FIELDS 1 g y") == ["hset", "hexpire"]
    client.server.pass_s(1)
    assert events("HINCRBY h g 1") == ["hexpired"]  # although the command fails
    client.server.pass_s(1)
    assert events("KEYS *") == ["hexpired", "del"]
    assert "expired_subkeys:2\r\nexpired_keys:0\r\n" in client.ask("INFO stats")


@pytest.mark.parametrize("is_expired_before", [False, True])
def test_watch_notices_a_field_that_expires_afterwards(is_expired_before: bool) -> None:
    client = Client()
    client.server.pass_s(is_expired_before)
    client.ask("WATCH h")
    client.server.pass_s(1)
    assert client.ask("MULTI", "PING", "EXEC") == (["PONG"] if is_expired_before else None)


def test_many_expired_fields_are_removed_in_slices() -> None:
    client = Client()
    client.ask(filling("h", 3000, "EX", "1"))
    client.server.pass_s(1)
    client.socket.send(request("HLEN", "h"))
    counters = client.database.state.counters
    while not (reply := client.socket.take()):
        before = counters.expired_fields
        client.server.tick()
        assert counters.expired_fields - before <= 3 * SLICE_ELEMENTS
    assert (reply, counters.expired_fields) == (b":1\r\n", 3001)


@pytest.mark.parametrize("command", ["COPY h new", "RENAME h new"])
def test_fields_expire_while_their_hash_is_written_again(command: str) -> None:
    client = Client()
    client.ask(filling("h", 3000), *[f"HEXPIRE h {n + 1} FIELDS 1 n{n}" for n in range(500)])
    client.socket.send(request(*command.split()))
    seconds = 0
    while not client.socket.take():
        client.server.tick()
        client.server.pass_s(1)
        seconds += 1
    client.database.drop_cache()
    assert 3 < seconds < 500
    assert client.ask("HLEN new") == 3001 - seconds
    assert client.ask("HTTL new FIELDS 2 n499 n500") == [500 - seconds, -1]


async def test_fields_on_disk_are_removed_without_access(autojump_clock: object) -> None:
    files = CrashableFileSystem()
    async with serving(files=files) as server:
        await LiveClient(server.io.connect(buffer_bytes=1 << 20)).ask(
            *[
                filling(key, count, "EX", "2")
                for key, count in (("a", 3), ("b", 2000), ("c", 900))
            ],
            "HSET a stays v",
            "HSET b stays v",
        )
    async with serving(files=files) as server:
        keyspace = server.node.keyspace
        await trio.sleep(1)
        assert not list(keyspace.databases[0].cached())
        await trio.sleep(3)
        assert keyspace.counters.expired_fields == 2903
        assert (keyspace.databases[0].count, keyspace.databases[0].expiring) == (2, 0)
        assert not keyspace.jobs.by_name


@pytest.mark.parametrize(("first_ms", "then_ms"), [(0, -1000), (86_400_000, 0)])
async def test_a_clock_that_steps_back_only_delays_the_removal(
    autojump_clock: object, first_ms: int, then_ms: int
) -> None:
    async with serving() as server:
        keyspace, wall_ms = server.node.keyspace, server.io.wall_ms
        await trio.sleep(1)  # the first sweep would index the hash a second time
        await LiveClient(server.io.connect(buffer_bytes=1 << 20)).ask(
            filling("h", 2000, "EX", "2"), "HSET h stays v"
        )
        error_ms = first_ms
        server.io.wall_ms = lambda: wall_ms() + error_ms  # type: ignore[method-assign] # a fake
        server.io.reading_s = 0.001  # so that a cycle removes only some of the fields
        while not keyspace.counters.expired_fields:  # noqa: ASYNC110 # there is no event for it
            await trio.sleep(0.005)
        assert keyspace.counters.expired_fields < 2000
        error_ms = then_ms
        await trio.sleep(3)
        assert keyspace.counters.expired_fields == 2000


async def test_an_idle_server_removes_fields_on_time(autojump_clock: object) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask(*[f"HSETEX h PX {n}500 FIELDS 1 f{n} v" for n in (1, 2, 3)])
        await trio.sleep(1.8)
        for count in (1, 2, 3):
            assert server.node.keyspace.counters.expired_fields == count
            await trio.sleep(1)


def test_maxmemory_counts_expiries_and_does_not_take_the_key_for_volatile() -> None:
    client = Client()
    client.ask(filling("h", 1000))
    plain = client.ask("MEMORY USAGE h")
    client.ask(filling("h", 1000, "EX", "9"))
    assert client.ask("MEMORY USAGE h") > plain + 100_000
    client.ask(f"CONFIG SET maxmemory {plain + 50_000} maxmemory-policy volatile-ttl")
    assert client.ask("SET a b").startswith("OOM")
    assert client.ask("HLEN h") == 1002


# --- payloads and records ---


@pytest.mark.parametrize("payload", [LISTPACK_PAYLOAD, TABLE_PAYLOAD])
def test_payloads_of_redis_are_restored_and_dumped(payload: bytes) -> None:
    client = Client()
    assert client.ask(request("RESTORE", "r", 0, payload)) == "OK"
    assert client.ask("HPEXPIRETIME r FIELDS 2 f g") == [1900000000000, -1]
    dumped = client.server.ask(client.socket, "DUMP r").split(b"\r\n", 1)[1][:-2]
    assert (dumped[0], dumped[-10:-8]) == (24, b"\x0c\x00")
    client.ask(request("RESTORE", "again", 0, dumped))
    assert client.ask("HPEXPIRETIME again FIELDS 2 f g") == [1900000000000, -1]
    assert client.ask("HMGET again f g") == ["v", "w"]


def test_an_expired_field_is_neither_dumped_nor_restored() -> None:
    client = Client()
    before = client.server.ask(client.socket, "DUMP h").split(b"\r\n", 1)[1][:-2]
    client.server.pass_s(1)
    client.ask("HSET plain g w")
    dumps = [client.server.ask(client.socket, f"DUMP {key}") for key in ("h", "plain")]
    assert dumps[0] == dumps[1]
    assert client.ask(request("RESTORE", "r", 0, before), "HKEYS r") == ["g"]


@pytest.mark.parametrize(
    "body",
    [
        "18 0500000000000000 00",
        "18 0500000000000000 02 01 0166 0176 00 0166 0176",
        "18 0000000000000100 01 01 0166 0176",
        "18 0000000000000000 01 01 0166 0176",
        "19 0500000000000000 0d 0d000000 0200 816602 817602 ff",
        "19 0500000000000000 10 10000000 0300 816602 817602 817802 ff",
    ],
    ids=["empty", "duplicate", "too-late", "time-0", "no-time", "text-as-time"],
)
def test_malformed_payloads_are_refused(body: str) -> None:
    payload = finish(with_footer([bytes.fromhex(body)], 12))
    assert Client().ask(request("RESTORE", "r", 0, payload)) == "ERR Bad data format"


def test_the_documented_records(monkeypatch: pytest.MonkeyPatch) -> None:
    client = Client()
    key = client.database.storage_key(b"h")
    expected = hex_example("keys-and-records.md", "expiring-hash")
    record = client.server.engine.store.get(key)
    assert record[:1] + record[9:] == expected[:1] + expected[9:]
    monkeypatch.setattr(value_records, "PACKED_BYTES_MAX", 1)
    client.ask("HSET h g w")
    (_, summary), *_, (last_key, last) = client.server.engine.store.scan(key, key + b"\xff")
    assert summary.endswith(hex_example("keys-and-records.md", "expiring-summary"))
    expected = hex_example("keys-and-records.md", "field-expiry")
    assert last_key[len(key) + 8 :] + last[9:] == expected


def test_a_damaged_record_is_refused() -> None:
    record = hex_example("keys-and-records.md", "expiring-hash")
    assert value_records.live_of(record, {Kind.HASH: Hash}).fields_due_ms == START_MS + 1000
    for damaged in (
        record[:16] + b"\1" + record[17:],  # another time in the header
        record[:17] + record[26:],  # expiries, but no prefix
        record.replace(b"\x81\xc4\x01f\xcf", b"\x81\xc4\x01x\xcf"),  # no such field
    ):
        with pytest.raises(CorruptionError):
            value_records.live_of(damaged, {Kind.HASH: Hash})


def test_a_lost_expiry_does_not_make_its_field_permanent() -> None:
    client = Client()
    client.ask(filling("h", 100, "EX", "5"))
    store, batch = client.server.engine.store, WriteBatch()
    key = next(key for key, _ in store.scan(b"", SYSTEM_PREFIX) if parse_key(key).kind == 8)
    batch.entries += value_records.element_records(key, [(b"", None)], 1 << 62)
    store.commit(batch)
    client.database.drop_cache()
    assert "its expiries do not match" in client.ask("HGET h g")
