"""SORT and SORT_RO."""

from typing import TYPE_CHECKING

import pytest

from compat_tests.sequences import agree

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

OPTIONS: tuple[tuple[Argument, ...], ...] = (
    (),
    ("DESC",),
    ("ALPHA",),
    ("alpha", "desc", "asc"),
    ("LIMIT", 1, 2),
    ("LIMIT", -5, 2, "DESC"),
    ("LIMIT", 1, -1),
    ("LIMIT", 10, 5),
    ("LIMIT", 0, 0),
    ("BY", "w_*"),
    ("BY", "w_*", "DESC", "LIMIT", 0, 2),
    ("BY", "t_*", "ALPHA"),
    ("BY", "t_*"),
    ("BY", "h_*->weight", "GET", "#", "GET", "h_*->name"),
    ("BY", "none_*"),
    ("BY", "h_*->weight", "DESC", "GET", "t_*"),
    ("GET", "t_*", "GET", "none_*", "GET", "fixed", "GET", "h_*", "GET", "h_*->"),
    ("GET", "t_*->name",),
    ("GET", "*"),
    ("LIMIT", "x", 1),
    ("LIMIT", 1),
    ("BY",),
    ("GET",),
    ("STORE",),
    ("x",),
    ("ASC", "x"),
)  # fmt: skip


@pytest.mark.parametrize("key", ["list", "set", "zset", "none", "text"])
def test_all_options(both: Both, key: str) -> None:
    """A list, a set, a sorted set, no key and a string; each result is also stored."""
    numbers = ("3", "1", "10", "2.5", "-7")
    both.do("RPUSH", "list", *numbers)
    both.do("SADD", "set", *numbers)
    both.do("ZADD", "zset", *[item for at, one in enumerate(numbers) for item in (at, one)])
    both.do("SET", "text", "x")
    for at, number in enumerate(numbers):
        both.do("SET", f"w_{number}", (at * 3) % 5)
        both.do("SET", f"t_{number}", f"text{(at * 2) % 5}")
        both.do("HSET", f"h_{number}", "weight", -at, "name", f"name {number}")
    both.do("DEL", "w_1", "h_3")
    for options in OPTIONS:
        both.do("SORT", key, *options)
        both.do("SORT_RO", key, *options)
        both.do("SET", "result", "text", "EX", 100)
        both.do("SORT", key, *options, "STORE", "result")
        both.do("TYPE", "result")
        if both.do("TYPE", "result") == b"list":
            both.do("LRANGE", "result", 0, -1)
    both.do("SORT_RO", key, "STORE", "result")


def test_unsorted_order(both: Both) -> None:
    """A constant pattern after BY prevents sorting; a stored set is sorted as text."""
    both.do("RPUSH", "list", "b", "c", "a", "d")
    both.do("ZADD", "zset", 1, "b", 2, "c", 3, "a", 4, "d")
    both.do("SADD", "set", "b", "c", "a", "d")
    for key in ("list", "zset"):
        limits = [("LIMIT", offset, count) for offset in (-1, 1, 3, 9) for count in (-1, 0, 1, 9)]
        for options in ((), ("DESC",), ("ALPHA",), *limits, *[("DESC", *one) for one in limits]):
            both.do("SORT", key, "BY", "nosort", *options)
            both.do("SORT", key, "BY", "nosort", *options, "GET", "#", "STORE", "result")
            both.do("LRANGE", "result", 0, -1)
    both.unordered("SORT", "set", "BY", "nosort")
    for options in ((), ("DESC",), ("LIMIT", 1, 2)):
        both.do("SORT", "set", "BY", "nosort", *options, "STORE", "result")
        both.do("LRANGE", "result", 0, -1)


@pytest.mark.parametrize(
    "values",
    [
        ("1", "x"),
        ("", "-1", "1"),
        (" 1", "0", "2"),
        ("1 ", "2"),
        ("inf", "-inf", "1e3", "0x10", "12"),
        ("nan", "1"),
        ("1e400", "1"),
        ("1.0", "1", "01", "1.00"),
        ("2", "10", "9007199254740993", "9007199254740992"),
        (b"1\x00x", "0"),
    ],
)
def test_number_syntax(both: Both, values: tuple[Argument, ...]) -> None:
    """Elements are read as by strtod; equal numbers are sorted as text."""
    both.do("RPUSH", "list", *values)
    both.do("SORT", "list")
    both.do("SORT", "list", "DESC")
    both.do("SORT", "list", "ALPHA")


def test_text_with_zero_bytes(both: Both) -> None:
    """The order is the same up to the first zero byte, and entirely with STORE."""
    both.do("RPUSH", "list", "b", b"a\x00z", b"a\x00y", "a", b"\x00", "")
    for options in ((), ("DESC",), ("LIMIT", 0, 3)):
        assert agree([b"SORT", b"list", b"ALPHA"], *both.send("SORT", "list", "ALPHA", *options))
        both.do("SORT", "list", "ALPHA", *options, "STORE", "result")
        both.do("LRANGE", "result", 0, -1)


def test_a_watched_result(both: Both) -> None:
    """STORE changes an existing key even if the result is empty."""
    other = both.another()
    both.do("RPUSH", "list", 2, 1)
    for command in (
        ("SORT", "list"),
        ("SORT", "none", "STORE", "result"),
        ("SORT", "list", "STORE", "result"),
        ("SORT", "none", "STORE", "result"),
    ):
        both.do("WATCH", "result")
        other.do(*command)
        both.do("MULTI")
        both.do("PING")
        both.do("EXEC")
    other.close()


def test_the_keys_of_a_call(both: Both) -> None:
    """The last STORE names a key; values of other options do not."""
    for options in (
        (),
        ("STORE", "d"),
        ("BY", "store", "STORE", "d", "LIMIT", 1, 2),
        ("GET", "x", "STORE", "d", "store", "e"),
        ("LIMIT", "store", 1),
        ("STORE",),
    ):
        both.do("COMMAND", "GETKEYS", "SORT", "k", *options)
        both.do("COMMAND", "GETKEYSANDFLAGS", "SORT", "k", *options)
    both.do("COMMAND", "GETKEYS", "SORT_RO", "k", "BY", "x")


def test_a_zero_byte_ends_the_search_for_special_characters(both: Both) -> None:
    both.do("RPUSH", "list", 2, 1, 3)
    for n in (1, 2, 3):
        both.do("MSET", f"w\0{n}", -n, f"w{n}\0x", -n, f"h{n}\0->f", n, f"h{n}->\0f", n)
        both.do("HSET", f"h{n}", "f", n, "f\0g", -n, "\0f", -n)
        both.do("HSET", f"h{n}\0", "f", -n)
    for pattern in ("w\0*", "w*\0x", "h*\0->f", "h*->\0f", "h*->f\0g", "#\0", "#\0*", "\0"):
        both.do("SORT", "list", "BY", pattern)
        both.do("SORT", "list", "GET", pattern)


def test_a_pattern_without_a_star_turns_sorting_off_for_good(both: Both) -> None:
    both.do("RPUSH", "list", 2, 1, 3)
    both.do("MSET", "w1", 3, "w2", 2, "w3", 1)
    both.do("SORT", "list", "BY", "nosort", "BY", "w*")
    both.do("SORT", "list", "BY", "w*", "BY", "nosort")
