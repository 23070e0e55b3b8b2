"""Set commands, and generic commands on sets."""

from typing import TYPE_CHECKING

import pytest

from compat_tests.command_names import SETS
from compat_tests.test_iteration import scanned

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

#: One valid call of each command on the set `k`, and `other`, which has one of its two members.
CALLS: dict[str, tuple[Argument, ...]] = {
    "sadd": ("k", "m", "new", "new"),
    "scard": ("k",),
    "sdiff": ("k", "other"),
    "sdiffstore": ("k", "k", "other"),
    "sinter": ("k", "other"),
    "sintercard": (2, "k", "other"),
    "sinterstore": ("k", "k", "other"),
    "sismember": ("k", "m"),
    "smembers": ("k",),
    "smismember": ("k", "m", "none", "n"),
    "smove": ("k", "other", "m"),
    "spop": ("k", 10),
    "srandmember": ("k", 10),
    "srem": ("k", "m", "m", "none"),
    "sscan": ("k", 0),
    "sunion": ("other", "k"),
    "sunionstore": ("k", "other", "k"),
}
#: Commands whose replies have no order.
UNORDERED = ("smembers", "spop", "srandmember", "sunion")


@pytest.mark.parametrize("name", SETS)
def test_commands_on_each_state_of_a_key(both: Both, name: str) -> None:
    """A set, no key, a string; with too few and too many arguments."""
    call = CALLS[name]
    both.do("SADD", "k", "m", "n")
    both.do("SADD", "other", "n")
    if name in UNORDERED:
        both.unordered(name, *call)
    elif name == "sscan":
        redis, meridian = both.values(name, *call)
        assert (redis[0], sorted(redis[1])) == (meridian[0], sorted(meridian[1]))
    else:
        both.do(name, *call)
    both.unordered("SUNION", "k")
    both.unordered("SUNION", "other")
    both.do("DEL", "k")
    both.do(name, *call)
    both.do("EXISTS", "k", "other")
    both.do("SET", "k", "text")
    both.do(name, *call)
    both.do("TYPE", "k")
    both.do("DEL", "k", "other")
    both.do(name)
    both.do(name, "k")
    both.do(name, *call, "x", "y", "z")


def test_random_members(both: Both) -> None:
    """SPOP and SRANDMEMBER of one member, and their counts."""
    both.do("SADD", "k", "m")
    both.do("SRANDMEMBER", "k")
    both.do("SRANDMEMBER", "k", 1)
    both.do("SRANDMEMBER", "k", -3)
    for name in ("SRANDMEMBER", "SPOP"):
        for count in (0, "x", "", "1.5", 2**63, -(2**63)):
            both.do(name, "k", count)
        both.do(name, "k", 1, 1)
        both.do(name, "none")
        both.do(name, "none", 1)
    both.do("SPOP", "k", -1)
    both.do("SPOP", "k")
    both.do("EXISTS", "k")


def test_the_count_and_limit_of_intersections(both: Both) -> None:
    """SINTERCARD accepts and refuses the same arguments."""
    both.do("SADD", "a", 1, 2, 3, 4)
    both.do("SADD", "b", 2, 3, 4, 5)
    for count in (0, 1, 2, 3, -1, "x", 2**63):
        both.do("SINTERCARD", count, "a", "b")
    for limit in (0, 1, 3, 100, -1, "x", ""):
        both.do("SINTERCARD", 2, "a", "b", "LIMIT", limit)
    both.do("SINTERCARD", 2, "a", "b", "limit", 1, "LIMIT", 2)
    both.do("SINTERCARD", 2, "a", "b", "LIMIT")
    both.do("SINTERCARD", 2, "a", "none")


def test_results_replace_the_destination(both: Both) -> None:
    """The destination loses its type and expiry. An empty result deletes it."""
    both.do("SADD", "a", 1, 2, "text")
    both.do("SADD", "b", 2)
    for name in ("SUNIONSTORE", "SINTERSTORE", "SDIFFSTORE"):
        both.do("SET", "result", "text", "EX", 1000)
        both.do(name, "result", "a", "b")
        both.do("TTL", "result")
        both.do("OBJECT", "ENCODING", "result")
        both.unordered("SMEMBERS", "result")
        both.do(name, "result", "none")
        both.do("EXISTS", "result")
        both.do("SET", "string", "text")
        both.do(name, "result", "none", "string")
        both.do(name, "a", "a", "b")
        both.do("SADD", "a", 1, 2, "text")


def test_moves(both: Both) -> None:
    """SMOVE within a set, to a new set, and of a missing member."""
    both.do("SADD", "a", "m", "n")
    both.do("SMOVE", "a", "a", "m")
    both.do("SMOVE", "a", "a", "none")
    both.do("SMOVE", "a", "b", "none")
    both.do("EXISTS", "b")
    both.do("SMOVE", "a", "b", "m")
    both.do("SMOVE", "a", "b", "n")
    both.do("EXISTS", "a")
    both.do("SET", "string", "text")
    both.do("SMOVE", "a", "string", "m")
    both.do("SMOVE", "b", "string", "none")
    both.do("SMOVE", "string", "b", "m")
    both.unordered("SMEMBERS", "b")


def test_encodings(both: Both) -> None:
    """The configured threshold applies. A hash table is not converted back."""
    both.do("CONFIG", "SET", "set-max-intset-entries", 4)
    for member in ("1", "-5", 2**63 - 1, 2**63, "01", "+1", " 1", "", "1.0", "text"):
        both.do("DEL", "k")
        both.do("SADD", "k", 7, member)
        both.do("OBJECT", "ENCODING", "k")
        both.do("SREM", "k", member)
        both.do("OBJECT", "ENCODING", "k")
    for number in range(5):
        both.do("SADD", "many", number)
        both.do("OBJECT", "ENCODING", "many")
    both.do("SREM", "many", 0, 1, 2, 3)
    both.do("OBJECT", "ENCODING", "many")
    both.do("COPY", "many", "copy")
    both.do("OBJECT", "ENCODING", "copy")
    both.do("SUNIONSTORE", "result", "many")
    both.do("OBJECT", "ENCODING", "result")
    both.do("CONFIG", "SET", "set-max-intset-entries", 0)
    both.do("SADD", "none", 1)
    both.do("OBJECT", "ENCODING", "none")
    both.do("CONFIG", "SET", "set-max-intset-entries", 512)


def test_commands_for_keys_of_any_type(both: Both) -> None:
    """A set is copied, renamed, moved, described and expires like a string."""
    both.do("SADD", "s", "m", "n", 1)
    both.do("TYPE", "s")
    both.do("COPY", "s", "copy")
    both.do("SADD", "copy", "changed")
    both.do("RENAME", "s", "renamed")
    both.unordered("SMEMBERS", "renamed")
    both.do("DEBUG", "DIGEST-VALUE", "renamed", "copy", "none")
    both.do("DEBUG", "DIGEST")
    both.do("MOVE", "renamed", 1)
    both.do("EXISTS", "renamed")
    both.do("SELECT", 1)
    both.unordered("SMEMBERS", "renamed")
    both.do("EXPIREAT", "renamed", 4_102_444_800)
    both.do("SREM", "renamed", "m")
    both.do("EXPIRETIME", "renamed")
    both.do("DEBUG", "DIGEST-VALUE", "renamed")
    both.do("PERSIST", "renamed")
    both.shape("memory", "MEMORY", "USAGE", "renamed")
    both.do("SET", "string", "text")
    assert scanned(both.redis, "TYPE", "set") == scanned(both.meridian, "TYPE", "set")
    both.do("GET", "renamed")
    both.do("HGET", "renamed", "m")
    both.do("SET", "renamed", "text")
    both.do("TYPE", "renamed")
    both.do("SADD", "short", "m")
    both.do("EXPIRE", "short", -1)
    both.do("SCARD", "short")
    both.do("SELECT", 0)


@pytest.mark.parametrize(
    "command",
    [
        ("SADD", "k", "m"),
        ("SADD", "k", "new"),
        ("SREM", "k", "none"),
        ("SREM", "k", "m"),
        ("SPOP", "k"),
        ("SPOP", "k", 0),
        ("SMOVE", "other", "k", "m"),
        ("SMOVE", "other", "k", "n"),
        ("SUNIONSTORE", "k", "k"),
        ("SINTERSTORE", "none", "k", "none"),
    ],
)
def test_a_watched_set(both: Both, command: tuple[Argument, ...]) -> None:
    """Only a change of the set aborts EXEC."""
    other = both.another()
    both.do("SADD", "k", "m")
    both.do("SADD", "other", "m", "n")
    both.do("WATCH", "k")
    other.do(*command)
    both.do("MULTI")
    both.do("PING")
    both.do("EXEC")
    other.close()


@pytest.mark.parametrize(
    ("count", "size", "is_whole"), [(128, 64, True), (129, 64, False), (128, 65, False)]
)
def test_a_small_set_is_scanned_in_one_call(
    both: Both, count: int, size: int, is_whole: bool
) -> None:
    """As in Redis 7.2 and later, whose version Meridian reports."""
    members = [b"%*d" % (size, number) for number in range(count)]
    both.do("SADD", "k", *members)
    assert (both.meridian.value("SSCAN", "k", 0, "COUNT", 5) == [b"0", members]) is is_whole


def test_many_members(both: Both) -> None:
    """SSCAN returns all members with any COUNT. SRANDMEMBER returns existing members."""
    members = [f"m{number}" for number in range(1500)]
    both.do("SADD", "k", *members)
    both.do("SCARD", "k")
    both.do("DEBUG", "DIGEST-VALUE", "k")
    for client in (both.redis, both.meridian):
        found, cursor = set[bytes](), b"0"
        while True:
            cursor, some = client.value("SSCAN", "k", cursor, "COUNT", 20, "MATCH", "m*")
            found.update(some)
            if cursor == b"0":
                break
        assert found == {member.encode() for member in members}
        assert len(set(client.value("SRANDMEMBER", "k", 50))) == 50
        assert len(client.value("SRANDMEMBER", "k", -3000)) == 3000
        popped = {client.value("SPOP", "k") for _ in range(100)}
        popped |= set(client.value("SPOP", "k", 1300))
        assert popped | set(client.value("SMEMBERS", "k")) == found
        assert len(popped) == 1400
    both.do("SCARD", "k")


@pytest.mark.parametrize("command", ["SUNION", "SINTER", "SDIFF"])
def test_large_results_of_set_operations(both: Both, command: str) -> None:
    both.do("SADD", "a", *range(3000))
    both.do("SADD", "b", *range(0, 6000, 2))
    assert len(both.unordered(command, "a", "b")) >= 1500


@pytest.mark.parametrize("count", [4, 512])
def test_small_sets_of_integers_are_in_ascending_order(both: Both, count: int) -> None:
    extremes = [2**63 - 1, -(2**63)]
    both.do("SADD", "k", *extremes, *[number * 37 % 521 - 40 for number in range(count - 2)])
    both.do("SADD", "other", -3, *extremes, -40)
    both.do("SADD", "text", "a", -3, "b", "c", "d")
    both.do("SMEMBERS", "k")
    both.do("SSCAN", "k", 0)
    both.do("SSCAN", "k", 0, "MATCH", "-*")
    both.do("SINTER", "k", "other")
    both.do("SUNION", "other", "k")
    both.do("SDIFF", "k", "text")
    both.do("SORT", "k", "BY", "nosort", "LIMIT", 1, 2)
    both.do("EVAL", "return redis.call('SMEMBERS', KEYS[1])", 1, "k")


@pytest.mark.parametrize("odd", ["a", "", "01", "+1", "1_0", " 1", "1\0", "1.5", "9" * 30])
def test_a_set_that_begins_with_integers_may_have_other_members(both: Both, odd: str) -> None:
    both.do("SADD", "k", 10, 1, odd)
    assert len(both.unordered("SMEMBERS", "k")) == 3
