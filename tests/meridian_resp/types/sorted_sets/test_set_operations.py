"""Large combinations run in slices, and their results are still those of one moment."""

import random
from typing import Any

import pytest

from meridian_resp.types.sets.value import Set
from meridian_resp.types.sorted_sets.value import SortedSet
from tests.harness.command_runner import CommandRunner
from tests.harness.simulated_server import SimulatedServer, request

MEMBERS = 2500


def scores_at(server: SimulatedServer, key: bytes) -> dict[bytes, float]:
    """The members of a sorted set or a set, whose members have the score 1."""
    live = server.node.keyspace.databases[0].get(key)
    value = getattr(live, "value", None)
    if isinstance(value, SortedSet):
        return dict(value.scores)
    return dict.fromkeys(value.members, 1.0) if isinstance(value, Set) else {}


def expected(server: SimulatedServer, name: str) -> dict[bytes, float]:
    """The result that a command has with the sources as they are now."""
    one, other = scores_at(server, b"a"), scores_at(server, b"b")
    if name == "ZUNIONSTORE":
        members = one.keys() | other.keys()
        return {member: one.get(member, 0.0) + other.get(member, 0.0) for member in members}
    if name == "ZINTERSTORE":
        return {member: one[member] + other[member] for member in one.keys() & other.keys()}
    return {member: one[member] for member in one.keys() - other.keys()}


def change(rng: random.Random) -> bytes:
    """A change of a source, rarely one that replaces it."""
    member = f"m{rng.randrange(2 * MEMBERS)}"
    key = rng.choice(["a", "b"])
    if rng.random() < 0.03:
        return rng.choice([request("COPY", "a", "b", "REPLACE"), request("DEL", key)])
    if rng.random() < 0.4:
        return request("ZREM", key, member)
    return request("ZADD", key, rng.randrange(100), member)


@pytest.mark.parametrize("name", ["ZUNIONSTORE", "ZINTERSTORE", "ZDIFFSTORE"])
@pytest.mark.parametrize("seed", range(2))
def test_sources_that_change_meanwhile(name: str, seed: int) -> None:
    """The result is that of the sources as they are at the end."""
    rng = random.Random(seed)
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    for key in ("a", "b"):
        pairs = [item for n in range(MEMBERS) for item in (n, f"m{rng.randrange(2 * MEMBERS)}")]
        server.ask(client, request("ZADD", key, *pairs))
    client.send(request(name, "result", 2, "a", "b"))
    reply, ticks = b"", 0
    while not reply:
        before = expected(server, name)
        other.send(b"".join([change(rng) for _ in range(5)]))
        server.tick()
        reply, ticks = client.take(), ticks + 1
        assert ticks < 1000
    assert ticks > 2
    result = scores_at(server, b"result")
    assert result in (before, expected(server, name)), f"seed {seed}"
    assert reply == b":%d\r\n" % len(result)
    server.step()
    assert not server.node.keyspace.jobs.by_name


@pytest.mark.parametrize(
    ("command", "is_killed", "is_finished"),
    [
        ("ZUNION 1 a", False, False),
        ("ZUNIONSTORE result 1 a", False, True),
        ("ZUNIONSTORE result 1 a", True, False),
    ],
)
def test_only_a_write_is_finished_for_a_client_that_has_left(
    command: str, is_killed: bool, is_finished: bool
) -> None:
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    pairs = [item for n in range(MEMBERS) for item in (n, f"m{n}")]
    server.ask(client, request("ZADD", "a", *pairs))
    client.send(request(*command.split()))
    server.tick()
    assert server.node.keyspace.jobs.by_name
    if is_killed:
        other.send(request("CLIENT", "KILL", "TYPE", "normal"))
    else:
        client.reset()
    server.step()
    other.take()
    assert client.is_closed and not server.node.keyspace.jobs.by_name
    assert server.ask(other, "EXISTS result") == b":%d\r\n" % is_finished


def test_a_long_read_does_not_end_the_pipeline_of_a_client_that_has_left() -> None:
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    pairs = [item for n in range(MEMBERS) for item in (n, f"m{n}")]
    server.ask(other, request("ZADD", "a", *pairs))
    client.send((request("ZUNION", 1, "a") + request("ECHO", "v" * 300_000)) * 10)
    client.send(request("SET", "last", 1))
    server.step()
    assert server.session(client).unparsed
    client.reset()
    server.step()
    assert client.is_closed
    assert server.ask(other, "EXISTS last") == b":1\r\n"


def test_a_source_that_becomes_a_list() -> None:
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    pairs = [item for n in range(MEMBERS) for item in (n, f"m{n}")]
    server.ask(client, request("ZADD", "a", *pairs))
    client.send(request("ZUNIONSTORE", "result", 1, "a"))
    server.tick()
    assert server.ask(other, "DEL a", "RPUSH a x", "RPUSH a y") == b":1\r\n:1\r\n:2\r\n"
    assert client.take().startswith(b"-WRONGTYPE")


def test_a_client_that_waits_for_the_result() -> None:
    server = SimulatedServer().open()
    client, waiting = server.connect(), server.connect()
    pairs = [item for n in range(MEMBERS) for item in (n, f"m{n}")]
    server.ask(client, request("ZADD", "a", *pairs))
    assert server.ask(waiting, "BZPOPMIN result 0") == b""
    assert server.ask(client, "ZUNIONSTORE result 1 a") == b":%d\r\n" % MEMBERS
    assert waiting.take() == b"*3\r\n$6\r\nresult\r\n$2\r\nm0\r\n$1\r\n0\r\n"


class CountingDict(dict[bytes, Any]):
    lookups = 0

    def __contains__(self, member: object) -> bool:
        self.lookups += 1
        return super().__contains__(member)

    def get(self, member: bytes, default: Any = None) -> Any:
        self.lookups += 1
        return super().get(member, default)


@pytest.mark.parametrize(
    ("add", "command", "count"),
    [
        ("ZADD {} 1 {}", "ZUNIONSTORE result 101", 300),
        ("ZADD {} 1 {}", "ZDIFFSTORE result 101", 200),
        ("SADD {} {}", "SDIFFSTORE result", 200),
    ],
)
def test_many_small_sources_are_not_searched_for_each_member(
    add: str, command: str, count: int
) -> None:
    runner, keys = CommandRunner(), [f"k{number}" for number in range(100)]
    for member in range(300):
        runner.run(add.format("first", member))
    for member, key in enumerate(keys):
        runner.run(add.format(key, member))
    last = getattr(runner.database.get(b"k99"), "value", None)
    name = "members" if isinstance(last, Set) else "scores"
    setattr(last, name, counting := CountingDict(getattr(last, name)))
    assert runner.run(" ".join([command, "first", *keys])) == b":%d\r\n" % count
    assert counting.lookups <= 1
