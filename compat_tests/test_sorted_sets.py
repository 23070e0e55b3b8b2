"""Sorted set commands, and generic commands on sorted sets."""

from typing import TYPE_CHECKING

import pytest

from compat_tests.command_names import SORTED_SETS
from compat_tests.known_differences import reason_for
from compat_tests.test_iteration import scanned

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

#: One valid call of each command on the sorted set `k`, and `other`, which has one of its three
#: members.
CALLS: dict[str, tuple[Argument, ...]] = {
    "zadd": ("k", 1, "m", "2.5", "new", 3, "new"),
    "zcard": ("k",),
    "zcount": ("k", "(1", "+inf"),
    "zdiff": (2, "k", "other"),
    "zdiffstore": ("k", 2, "k", "other"),
    "zincrby": ("k", "0.1", "m"),
    "zinter": (2, "k", "other"),
    "zintercard": (2, "k", "other"),
    "zinterstore": ("k", 2, "k", "other"),
    "zlexcount": ("k", "-", "+"),
    "zmpop": (2, "none", "k", "MAX"),
    "zmscore": ("k", "m", "none", "n"),
    "zpopmax": ("k", 2),
    "zpopmin": ("k",),
    "zrandmember": ("k", 10),
    "zrange": ("k", 0, -1),
    "zrangebylex": ("k", "-", "+"),
    "zrangebyscore": ("k", "-inf", 2),
    "zrangestore": ("k", "other", 0, 5),
    "zrank": ("k", "n"),
    "zrem": ("k", "m", "m", "none"),
    "zremrangebylex": ("k", "[m", "[m"),
    "zremrangebyrank": ("k", 0, 1),
    "zremrangebyscore": ("k", 1, 2),
    "zrevrange": ("k", 0, -1, "WITHSCORES"),
    "zrevrangebylex": ("k", "+", "-"),
    "zrevrangebyscore": ("k", 2, "-inf", "WITHSCORES"),
    "zrevrank": ("k", "n"),
    "zscan": ("k", 0),
    "zscore": ("k", "n"),
    "zunion": (2, "k", "other", "WITHSCORES"),
    "zunionstore": ("k", 2, "other", "k"),
}


def contents(both: Both, *keys: str) -> None:
    """Compare all members with their scores."""
    for key in keys:
        both.do("ZRANGE", key, 0, -1, "WITHSCORES")


@pytest.mark.parametrize("name", SORTED_SETS)
def test_commands_on_each_state_of_a_key(both: Both, name: str) -> None:
    """A sorted set, no key, a string; with too few and too many arguments."""
    call = CALLS[name]
    both.do("ZADD", "k", 1, "m", 2, "n", 2, "o")
    both.do("ZADD", "other", 5, "n")
    if name == "zrandmember":
        both.unordered(name, *call)
    else:
        both.do(name, *call)
    contents(both, "k", "other")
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


def test_scores_are_shown_as_by_redis(both: Both) -> None:
    """Whole numbers, 17 digits, exponents, infinities, and zeros with a sign."""
    for score in (
        "0.1",
        "1e16",
        "1e17",
        "-1e17",
        "1e300",
        "4.9e-324",
        "inf",
        "-inf",
        "0x10",
        "3.",
    ):
        both.do("ZADD", "k", score, score)
        both.do("ZSCORE", "k", score)
        both.do("ZINCRBY", "other", score, score)
    for score in ("nan", "", "x", "1e400", "1e-400", " 1", "1 ", "1,5", b"1\x00"):
        both.do("ZADD", "k", score, "m")
        both.do("ZINCRBY", "k", score, "m")
    contents(both, "k")
    both.do("ZRANGEBYSCORE", "k", "-inf", "+inf", "WITHSCORES")
    both.do("ZSCAN", "k", 0)
    both.do("ZMSCORE", "k", "inf", "0.1", "none")
    both.do("ZADD", "k", "INCR", "-inf", "inf")
    both.do("ZINCRBY", "k", "-inf", "inf")
    both.do("ZADD", "k", "-0", "zero")
    both.do("ZSCORE", "k", "zero")
    both.do("ZINCRBY", "k", "-0", "zero")
    both.do("ZPOPMIN", "k", 2)
    both.do("ZPOPMAX", "k")
    both.do("ZMPOP", 1, "k", "MIN", "COUNT", 2)
    both.do("ZRANDMEMBER", "other", 0, "WITHSCORES")


def test_negative_zero_in_large_sorted_sets(both: Both) -> None:
    """Redis keeps it only in a skip list."""
    reason_for("negative-zero")
    both.do("ZADD", "k", 1, "x" * 65)
    both.do("ZADD", "k", "-0", "m")
    assert both.values("ZSCORE", "k", "m") in ((b"-0", b"0"), (-0.0, 0.0))


def test_combined_scores(both: Both) -> None:
    """Weights and aggregates, with infinities, sets and rounding."""
    both.do("ZADD", "a", 1, "m", "inf", "n", "0.1", "o", "-inf", "p")
    both.do("ZADD", "b", "0.2", "o", "-inf", "n", 3, "m")
    both.do("ZADD", "c", "0.3", "o", "7", "q")
    both.do("SADD", "s", "m", "n", "o", "x")
    for aggregate in ("SUM", "MIN", "MAX", "sum"):
        for name in ("ZUNION", "ZINTER"):
            for weights in ((1, 1, 1, 1), ("2.5", 0, -1, 3), (0, "inf", "-inf", 1)):
                both.do(
                    name, 4, "a", "b", "c", "s", "WEIGHTS", *weights, "AGGREGATE", aggregate,
                    "WITHSCORES",
                )  # fmt: skip
                both.do(name, 2, "s", "a", "AGGREGATE", aggregate, "WEIGHTS", *weights[:2])
                both.do(f"{name}STORE", "d", 2, "s", "b", "WEIGHTS", *weights[1:3])
                contents(both, "d")
    both.do("ZUNIONSTORE", "s", 2, "s", "s")
    contents(both, "s")
    both.do("ZDIFF", 3, "a", "c", "none", "WITHSCORES")
    both.do("ZDIFF", 2, "none", "c")
    both.do("ZINTERCARD", 2, "a", "b", "LIMIT", 2)
    both.do("ZINTERCARD", 2, "a", "b", "limit", 0)
    both.do("SET", "text", 1)
    both.do("ZUNION", 2, "a", "text", "x")
    both.do("ZUNIONSTORE", "text", 1, "a")
    both.do("ZUNIONSTORE", "text", 1, "none")
    both.do("EXISTS", "text")


def test_encodings(both: Both) -> None:
    """The configured thresholds apply. A skip list is not converted back."""
    both.do("CONFIG", "SET", "zset-max-listpack-entries", 3)
    both.do("CONFIG", "SET", "zset-max-listpack-value", 5)
    for count in range(4):
        both.do("ZADD", "k", count, count)
        both.do("OBJECT", "ENCODING", "k")
    both.do("ZREM", "k", 0, 1)
    both.do("OBJECT", "ENCODING", "k")
    both.do("ZADD", "long", 1, "123456")
    both.do("OBJECT", "ENCODING", "long")
    for command in (
        ("ZUNIONSTORE", "d", 1, "k"),
        ("ZUNIONSTORE", "d", 2, "k", "long"),
        ("ZRANGESTORE", "d", "k", 0, -1),
        ("ZRANGESTORE", "d", "long", 0, -1),
        ("COPY", "k", "copy"),
    ):
        both.do(*command)
        both.do("OBJECT", "ENCODING", "d")
    both.do("OBJECT", "ENCODING", "copy")
    both.do("CONFIG", "SET", "zset-max-listpack-entries", 128)
    both.do("CONFIG", "SET", "zset-max-listpack-value", 64)


def test_commands_for_keys_of_any_type(both: Both) -> None:
    """A sorted set is copied, renamed, moved, described and expires like a string."""
    both.do("ZADD", "z", 1, "m", "2.5", "n", "inf", "o")
    both.do("TYPE", "z")
    both.do("COPY", "z", "copy")
    both.do("ZADD", "copy", 7, "changed")
    both.do("RENAME", "z", "renamed")
    contents(both, "renamed", "copy")
    both.do("DEBUG", "DIGEST-VALUE", "renamed", "copy", "none")
    both.do("DEBUG", "DIGEST")
    both.do("MOVE", "renamed", 1)
    both.do("SELECT", 1)
    contents(both, "renamed")
    both.do("EXPIREAT", "renamed", 4_102_444_800)
    both.do("ZREM", "renamed", "m")
    both.do("ZINCRBY", "renamed", 1, "n")
    both.do("EXPIRETIME", "renamed")
    both.shape("memory", "MEMORY", "USAGE", "renamed")
    assert scanned(both.redis, "TYPE", "zset") == scanned(both.meridian, "TYPE", "zset")
    both.do("GET", "renamed")
    both.do("ZRANGESTORE", "renamed", "renamed", 0, 0)
    both.do("TTL", "renamed")
    both.do("ZPOPMIN", "renamed")
    both.do("EXISTS", "renamed")
    both.do("SELECT", 0)


@pytest.mark.parametrize(
    "command",
    [
        ("ZADD", "k", 1, "m"),
        ("ZADD", "k", 2, "m"),
        ("ZADD", "k", "XX", 1, "new"),
        ("ZADD", "k", "GT", 0, "m"),
        ("ZINCRBY", "k", 0, "m"),
        ("ZREM", "k", "none"),
        ("ZREMRANGEBYSCORE", "k", 5, 6),
        ("ZPOPMIN", "k", 0),
        ("ZPOPMAX", "k"),
        ("ZUNIONSTORE", "k", 1, "k"),
        ("ZUNIONSTORE", "none", 1, "k"),
        ("ZRANGESTORE", "k", "none", 0, 1),
    ],
)
def test_a_watched_sorted_set(both: Both, command: tuple[Argument, ...]) -> None:
    """Only a change of the sorted set aborts EXEC."""
    other = both.another()
    both.do("ZADD", "k", 1, "m")
    both.do("WATCH", "k")
    other.do(*command)
    both.do("MULTI")
    both.do("PING")
    both.do("EXEC")
    other.close()


def test_many_members(both: Both) -> None:
    """Ranges, ranks, removals and combinations of sorted sets that Redis keeps in a skip list."""
    for key, step in (("k", 7), ("other", 3)):
        pairs = [item for n in range(3000) for item in (n * step % 1000 / 8, f"m{n * step}")]
        both.do("ZADD", key, *pairs)
    both.do("ZCARD", "k")
    both.do("DEBUG", "DIGEST-VALUE", "k")
    both.do("ZRANGE", "k", 0, -1, "WITHSCORES")
    both.do("ZREVRANGE", "k", 500, 2500)
    both.do("ZRANGEBYSCORE", "k", "(10", 110, "WITHSCORES", "LIMIT", 5, 1500)
    both.do("ZREVRANGEBYSCORE", "k", 110, "(10", "LIMIT", 5, 1500)
    both.do("ZCOUNT", "k", 20, "(21")
    for number in range(0, 21000, 777):
        both.do("ZRANK", "k", f"m{number}")
        both.do("ZINCRBY", "k", "1.5", f"m{number}")
        both.do("ZREVRANK", "k", f"m{number}")
    for name in ("ZUNION", "ZINTER"):
        both.do(name, 2, "k", "other", "WEIGHTS", 2, "0.1", "WITHSCORES")
    both.do("ZDIFF", 2, "k", "other")
    both.do("ZINTERCARD", 2, "k", "other")
    both.do("ZUNIONSTORE", "both", 2, "k", "other")
    both.do("MULTI")
    both.do("ZUNIONSTORE", "again", 2, "k", "other")
    both.do("ZRANGE", "again", 0, -1, "WITHSCORES")
    both.do("EXEC")
    both.do("ZREMRANGEBYSCORE", "both", 10, 20)
    both.do("ZREMRANGEBYRANK", "both", 100, 3000)
    both.do("ZPOPMAX", "both", 600)
    both.do("ZPOPMIN", "both", 50)
    contents(both, "both")
    for client in (both.redis, both.meridian):
        found, cursor = set[bytes](), b"0"
        while True:
            cursor, some = client.value("ZSCAN", "k", cursor, "COUNT", 20, "MATCH", "m*")
            found.update(some[::2])
            if cursor == b"0":
                break
        assert len(found) == 3000
        assert len(set(client.value("ZRANDMEMBER", "k", 50))) == 50
        assert len(client.value("ZRANDMEMBER", "k", -3000)) == 3000


@pytest.mark.parametrize("command", ["ZPOPMIN", "ZREM"])
def test_a_large_sorted_set_that_shrinks_member_by_member(both2: Both, command: str) -> None:
    both2.do("ZADD", "k", *[word for number in range(1500) for word in (number, number)])
    both2.values("ZRANDMEMBER", "k")
    both2.pipeline(*[[command, "k", n if command == "ZREM" else 1] for n in range(1495)])
    assert len(both2.unordered("ZRANDMEMBER", "k", 10)) == 5
    contents(both2, "k")
