"""Whatever MERIDIAN RESTORE-KEY accepts is a value that all commands can use."""

import struct
from random import Random

import attrs
import msgspec
import pytest

from meridian_resp.keyspace import slices
from meridian_resp.keyspace.collection import Element
from meridian_resp.keyspace.value_records import named_element
from storage.keys import metadata_key, parse_key
from storage.records import HEADER_BYTES, Record, RecordType, decode_record, encode_record
from tests.harness.command_runner import START_MS, CommandRunner
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import SimulatedServer, request

LONG = "x" * 1100
STREAM = [
    "XADD k 1-1 f v",
    "XADD k 2-1 f v",
    "XGROUP CREATE k g 0",
    "XREADGROUP GROUP g c STREAMS k >",
]
#: For each type: commands that create a packed value, one that gives it elements, and others.
TYPES = {
    "string": (["SET k v EX 100"], "APPEND k a", ["STRLEN k", "APPEND k a", "GET k"]),
    "pages": (
        ["SETBIT k 200000 1"], f"SETRANGE k 4000 {LONG}",
        ["STRLEN k", "GETRANGE k -2 -1", "GETBIT k 9", "BITCOUNT k", "APPEND k a", "SETBIT k 1 1"],
    ),
    "hash": (
        ["HSET k a 1 b 2"], f"HSET k {LONG} 3",
        ["HSCAN k 0", "HDEL k a", "HSET k b 4 c 5", "HGETALL k", "HRANDFIELD k 2"],
    ),
    "fields": (
        ["HSET k a 1 b 2", "HEXPIRE k 100 FIELDS 1 a"], f"HSETEX k EX 200 FIELDS 1 {LONG} 3",
        ["HTTL k FIELDS 2 a b", "HPERSIST k FIELDS 1 a", "HSET k c 5", "HGETALL k"],
    ),
    "set": (["SADD k a b"], f"SADD k {LONG}", ["SSCAN k 0", "SREM k a", "SADD k b c", "SPOP k"]),
    "zset": (
        ["ZADD k 0 a 2 b 2 d"], f"ZADD k 3 {LONG}",
        ["ZSCAN k 0", "ZINCRBY k 1 b", "ZRANK k a", "ZREM k a", "ZADD k 0 c", "ZPOPMIN k"],
    ),
    "list": (
        ["RPUSH k a b c"], f"RPUSH k {LONG}",
        ["LRANGE k 0 -1", "LPUSH k d", "RPUSH k e f", "RPOP k", "LINSERT k AFTER a g", "LPOP k"],
    ),
    "stream": (
        STREAM, f"XADD k 3-1 f {LONG}",
        [
            "XINFO STREAM k FULL", "XINFO GROUPS k", "XREVRANGE k + -", "XADD k * f v",
            "XREADGROUP GROUP g d STREAMS k >", "XPENDING k g - + 9", "XAUTOCLAIM k g e 0 0",
            "XDEL k 2-1", "XTRIM k MAXLEN 1", "XGROUP DESTROY k g",
        ],
    ),
    "json": (
        ['JSON.SET k $ {"a":[1.5e10,"é",{"b":null}],"c":12}'], "EXPIRE k 100",
        ["JSON.GET k INDENT x $..*", "JSON.GET k", "JSON.RESP k", "JSON.NUMINCRBY k $..* 1"],
    ),
}  # fmt: skip
#: Errors that commands also return for some intact values.
ALLOWED = (b"-WRONGTYPE", b"-NOGROUP", b"-Existing key", b"-ERR The stream has exhausted")
NUMBERS = (-(1 << 63), -2, -1, 0, 1, 2, 3, 1 << 32, (1 << 63) - 1)


def records_after(commands: list[str]) -> tuple[bytes, list[Element]]:
    runner, key = CommandRunner(), metadata_key(0, b"k")
    for command in commands:
        assert not runner.run(command).startswith(b"-")
    (_, record), *elements = runner.store.scan(key, key + b"\xff")
    return record, [(at[len(key) + 8 :], one[HEADER_BYTES:]) for at, one in elements]


def mutated(rng: Random, data: bytes) -> bytes:
    at = rng.choice([rng.randrange(len(data) + 1), rng.randrange(20), max(len(data) - 8, 0)])
    piece = rng.choice([
        rng.randbytes(1), bytes([rng.choice(b'\0\1\2\x7f\x80\xff "e9\\')]),
        struct.pack(">q", rng.choice(NUMBERS)),
    ])  # fmt: skip
    return rng.choice(
        [data[:at] + piece + data[at + len(piece) :]] * 6 + [data[:at], data + piece]
    )


def mutated_tree(rng: Random, tree: object) -> object:
    if isinstance(tree, bytes):
        return mutated(rng, tree)
    if isinstance(tree, dict) and tree:
        name = rng.choice(list(tree))
        return tree | {name: mutated_tree(rng, tree[name])}
    if isinstance(tree, list) and tree:
        at = rng.randrange(len(tree))
        new = rng.choice([[mutated_tree(rng, tree[at])]] * 6 + [[], [tree[at]] * 2])
        return tree[:at] + new + tree[at + 1 :]
    if isinstance(tree, list):
        return [[rng.randrange(3), rng.randrange(6)]]
    return rng.choice([-0.0, float("nan"), float("inf")] if isinstance(tree, float) else NUMBERS)


def mutated_key(rng: Random, record: bytes, elements: list[Element]) -> tuple[bytes, list[bytes]]:
    decoded, choice = decode_record(record), rng.randrange(5)
    head = 10 if decoded.payload[:1] == b"\2" else 1
    if choice < 2 and elements:
        changed = mutated_tree(rng, [[*one] for one in elements])
        assert isinstance(changed, list)
        elements = changed
    elif choice < 4 and decoded.type not in (RecordType.STRING, RecordType.JSON):
        tree = mutated_tree(rng, msgspec.msgpack.decode(decoded.payload[head:]))
        payload = decoded.payload[:head] + msgspec.msgpack.encode(tree)
        record = encode_record(attrs.evolve(decoded, payload=payload))
    else:
        record = mutated(rng, record)
    return record, [part for element in elements for part in element]


def use(runner: CommandRunner, commands: list[str]) -> None:
    """Each command begins with an empty cache."""
    for command in [*commands, "OBJECT ENCODING k", "MEMORY USAGE k", "PTTL k", "DUMP k"]:
        runner.keyspace.databases[0].forget(b"k")
        reply = runner.run(command)
        assert not reply.startswith(b"-") or reply.startswith(ALLOWED), (command, reply)
    if reply != b"$-1\r\n":
        payload = reply.partition(b"\r\n")[2][:-2]
        assert runner.run("RESTORE", "copy", 0, payload, "REPLACE") == b"+OK\r\n"


def fuzz(name: str, seed: int, rounds: int) -> int:
    """Returns how many mutated keys were accepted."""
    rng, accepted = Random(seed), 0
    create, grow, commands = TYPES[name]
    originals = records_after(create), records_after([*create, grow])
    runner = CommandRunner(databases=1, now_ms=START_MS + 1)
    runner.settings.value_size_max_bytes = 1 << 30
    for _ in range(rounds):
        record, elements = mutated_key(rng, *rng.choice(originals))
        if runner.run("MERIDIAN", "RESTORE-KEY", "k", 0, record, *elements) == b":1\r\n":
            accepted += 1
            try:
                use(runner, rng.sample(commands, rng.randrange(len(commands))))
            except Exception as failure:
                failure.add_note(repr((record, elements)).replace(LONG, "..."))
                raise
        runner.store.records.clear()
        runner.store._sorted = None
        runner.keyspace.databases[0].drop_cache()
    return accepted


@pytest.mark.parametrize("is_on_disk", [False, True])
@pytest.mark.parametrize("name", TYPES)
def test_mutated_records_are_refused_or_usable(
    name: str, is_on_disk: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_on_disk:
        keep_on_disk(monkeypatch)
        monkeypatch.setattr(slices, "SLICE_ELEMENTS", 1)
    assert fuzz(name, 1, 600) > 10


@pytest.mark.parametrize("text", [b'"\xff"', b"1e999", b"[" * 128 + b"]" * 128])
def test_a_document_that_commands_cannot_decode_is_refused(text: bytes) -> None:
    record = encode_record(Record(1, b"\0" + text, RecordType.JSON))
    assert b"JSON is invalid" in CommandRunner().run("MERIDIAN", "RESTORE-KEY", "k", 0, record)


def test_a_key_is_not_created_from_elements_that_were_undone() -> None:
    record, elements = records_after(["SADD k " + " ".join(map(str, range(1000)))])
    server = SimulatedServer(tick_time_max_us=1_000_000).open()
    client, parts = server.connect(), [part for element in elements for part in element]
    first = request("MERIDIAN", "RESTORE-ELEMENTS", "k", 0, *parts[2:])
    draft = int(server.ask(client, first)[1:])
    server.node.keyspace.abandon_tick("ERR undone")
    replies = server.ask(
        client,
        request("MERIDIAN", "RESTORE-ELEMENTS", "k", draft, *parts[:2]),
        request("MERIDIAN", "RESTORE-KEY", "k", draft, record),
    )
    assert replies.startswith(b"-ERR undone\r\n-ERR") and b"999 elements" in replies
    assert server.ask(client, "EXISTS k") == b":0\r\n"


@pytest.mark.parametrize("moment", ["during", "after", "after a crash"])
def test_elements_cannot_be_restored_into_the_result_of_a_copy(moment: str) -> None:
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    server.ask(client, "HSET k " + " ".join(f"{one} 0" for one in range(20_000)))
    client.send(request("COPY", "k", "copy"))
    while not (drafts := server.node.keyspace.large.drafts):
        server.tick()
    generation = parse_key(next(iter(drafts))).generation
    assert not client.take()
    if moment != "during":
        server.step()
    if moment == "after a crash":
        server = SimulatedServer(files=server.files.process_clone()).open()
        other = server.connect()
    element = named_element(b"7", b"9")
    restore = request("MERIDIAN", "RESTORE-ELEMENTS", "copy", generation, *element)
    assert server.ask(other, restore).startswith(b"-ERR The elements that were sent")
    restarted = SimulatedServer(files=server.files.process_clone()).open()
    assert restarted.ask(restarted.connect(), "HGET copy 7") == b"$1\r\n0\r\n"
