"""A command that waits for data ends, even if other clients keep making that data useless."""

import sys

import pytest

from meridian_resp.keyspace import slices
from meridian_resp.keyspace.database import Database
from meridian_resp.types.sorted_sets import value as sorted_sets
from tests.harness.simulated_server import SimulatedServer, line

SCORES = " ".join(f"{n} m{n}" for n in range(1500))
MEMBERS = " ".join(f"m{n}" for n in range(5000))
ZADD = f"ZADD k {SCORES}"
FIRST = b"*1\r\n$2\r\nm0\r\n"


def reply_during(server: SimulatedServer, commands: list[str], writes: list[str]) -> bytes:
    """Returns the replies to commands while another client repeats a transaction in each tick."""
    reader, writer = server.connect(), server.connect()
    reader.send(b"".join(map(line, [*commands, "PING"])))
    transaction, received = b"".join(map(line, ["MULTI", *writes, "EXEC"])), b""
    for _ in range(300):
        if not writer.connection.waiting:
            writer.send(transaction)
        server.tick()
        writer.take()
        received += reader.take()
        if received.endswith(b"+PONG\r\n"):
            assert server.session(reader).is_plain
            return received.removesuffix(b"+PONG\r\n")
    pytest.fail("the command starves")


@pytest.mark.parametrize(
    "commands",
    [
        ["ZRANGE k 0 0"],
        ["MULTI", "ZRANGE k 0 0", "EXEC"],
        ["EVAL return(redis.call('ZRANGE',KEYS[1],0,0)) 1 k"],
    ],
)
def test_a_sorted_set_that_is_replaced_all_the_time(commands: list[str]) -> None:
    server = SimulatedServer().open()
    server.ask(server.connect(), ZADD)
    assert reply_during(server, commands, ["DEL k", ZADD]).endswith(FIRST)


def test_a_sorted_set_whose_scores_change_all_the_time() -> None:
    server = SimulatedServer().open()
    server.ask(server.connect(), ZADD)
    others = " ".join(f"7 m{n}" for n in range(500))
    assert reply_during(server, ["ZRANGE k 0 0"], [f"ZADD k {others}", ZADD]) == FIRST


def test_a_blocked_client_of_a_sorted_set_that_is_replaced_all_the_time() -> None:
    reply = reply_during(SimulatedServer().open(), ["BZPOPMIN k 0"], ["DEL k", ZADD])
    assert reply == line("k m0 0")


def test_a_scan_of_a_set_that_is_replaced_all_the_time() -> None:
    server = SimulatedServer().open()
    server.ask(server.connect(), "SADD k " + MEMBERS)
    assert reply_during(server, ["SSCAN k 0"], ["DEL k", "SADD k " + MEMBERS]).startswith(b"*2")


def test_a_load_that_is_cancelled_all_the_time() -> None:
    server = SimulatedServer().open()
    server.ask(server.connect(), ZADD)
    server.node.keyspace.databases[0].forget(b"k")
    assert reply_during(server, ["ZRANGE k 0 0"], ["SWAPDB 0 1"] * 2) == FIRST


def test_a_value_that_is_evicted_in_each_tick(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sorted_sets, "_ORDERED_AT_ONCE_MAX", 1)
    server = SimulatedServer().open()
    server.node.keyspace.cache_bytes_max = 1
    server.ask(server.connect(), "ZADD k 0 m0 1 m1")
    assert reply_during(server, ["ZRANGE k 0 0"], []) == FIRST


def test_a_transaction_with_many_keys_is_still_prepared_in_slices() -> None:
    def ticks_for(count: int) -> int:
        server = SimulatedServer().open()
        client = server.connect()
        for n in range(count):
            server.ask(client, f"ZADD k{n} {SCORES}")
        server.ask(client, "MULTI", *[f"ZRANGE k{n} 0 0" for n in range(count)])
        client.send(line("EXEC"))
        return server.step()

    assert ticks_for(20) >= 20 * (ticks_for(1) - 1)


def test_a_script_loads_any_number_of_collections(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "SLICE_ELEMENTS", 1)
    server = SimulatedServer().open()
    client = server.connect()
    keys = [f"k{n}" for n in range(sys.getrecursionlimit())]
    for key in keys:
        server.ask(client, f"SADD {key} a b {'c' * 1100}")
        server.node.keyspace.databases[0].forget(key.encode())
    script = "EVAL return(redis.call('SUNIONSTORE','all',unpack(ARGV))) 0 "
    assert server.ask(client, script + " ".join(keys)) == b":3\r\n"


def with_uncached_keys(count: int, write: str) -> SimulatedServer:
    """Returns a server with the collections 0, 1, ..., and a list `ids` of these names."""
    server = SimulatedServer().open()
    client = server.connect()
    for n in range(count):
        server.ask(client, f"{write} {n} f {n} long {'x' * 1100}", f"RPUSH ids {n}")
        server.node.keyspace.databases[0].forget(b"%d" % n)
    return server


MANY = 800
NAMES = " ".join(map(str, range(MANY)))


@pytest.mark.parametrize("cache_bytes", [1, 1 << 28])
@pytest.mark.parametrize(
    ("write", "commands", "end"),
    [
        ("HSET", ["MULTI", *[f"HGET {n} f" for n in range(MANY)], "EXEC"], b"$3\r\n799\r\n"),
        ("HSET", ["SORT ids BY *->f DESC LIMIT 0 1"], line("799")),
        ("HSET", ["MULTI", "SORT ids BY *->f DESC LIMIT 0 1", "EXEC"], line("799")),
        ("HSET", [f"EVAL return(#KEYS) {MANY} {NAMES}"], b":800\r\n"),
        ("SADD", [f"SINTERCARD {MANY} {NAMES}"], b":3\r\n"),
    ],
)
def test_many_uncached_collections_do_not_take_quadratic_time(
    monkeypatch: pytest.MonkeyPatch, write: str, commands: list[str], end: bytes, cache_bytes: int
) -> None:
    """With one attempt per collection, each key would be looked up 400 times on average."""
    monkeypatch.setattr(slices, "SLICE_ELEMENTS", 2 if write == "HSET" else 4)
    server, lookups = with_uncached_keys(MANY, write), list[str]()
    server.node.keyspace.cache_bytes_max = cache_bytes

    def count_calls(name: str) -> None:
        method = getattr(Database, name)
        monkeypatch.setattr(Database, name, lambda *given: lookups.append(name) or method(*given))

    count_calls("value_of")
    count_calls("get_collection")
    assert server.ask(server.connect(), *commands).endswith(end)
    assert len(lookups) < 40 * MANY
    assert not server.node.keyspace.jobs.by_place


def test_small_collections_are_not_loaded_again_in_each_attempt(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(slices, "SLICE_ELEMENTS", 3)
    server, loads, read = with_uncached_keys(2000, "HSET"), list[object](), slices.read_elements
    client = server.connect()
    for n in range(0, 2000, 4):  # these need a second slice
        server.ask(client, f"HSET {n} third 3")
        server.node.keyspace.databases[0].forget(b"%d" % n)
    server.node.keyspace.cache_bytes_max = 1
    monkeypatch.setattr(slices, "read_elements", lambda *given: loads.append(1) or read(*given))
    reply = server.ask(client, "MULTI", *[f"HGET {n} f" for n in range(2000)], "EXEC")
    assert reply.endswith(b"1999\r\n")
    assert len(loads) < 3 * 2000
    assert not server.node.keyspace.jobs.by_place


def test_other_clients_write_while_many_collections_load(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slices, "SLICE_ELEMENTS", 2)
    server = with_uncached_keys(200, "HSET")
    reader, writer = server.connect(), server.connect()
    server.ask(reader, "MULTI", *[f"HGET {n} f" for n in range(200)])
    reader.send(line("EXEC"))
    while len(server.node.keyspace.jobs.by_place) < 100:
        assert not reader.take()
        server.tick()
    assert server.ask(writer, *[f"HSET {n} f new" for n in range(90)]) == b":0\r\n" * 90
    assert reader.take() == line(" ".join(["new"] * 90 + [*map(str, range(90, 200))]))


def test_a_scan_on_disk_catches_up_with_new_members() -> None:
    server = SimulatedServer(cache_size_mb=1).open()
    reader, writer = server.connect(), server.connect()
    server.ask(writer, "SADD k " + MEMBERS)
    server.node.keyspace.databases[0].forget(b"k")
    reader.send(line("SSCAN k 0") * 2)
    for tick in range(50):
        writer.send(line("SADD k " + " ".join(f"{tick}:{n}" for n in range(600))))
        server.tick()
    assert reader.take().count(b"*2\r\n") == 2
