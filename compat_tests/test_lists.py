"""List commands that do not block, and generic commands on lists."""

from typing import TYPE_CHECKING

import pytest

from compat_tests.command_names import LISTS
from compat_tests.known_differences import reason_for
from compat_tests.test_iteration import scanned

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

#: One valid call of each command on the key `k`.
CALLS: dict[str, tuple[Argument, ...]] = {
    "lindex": ("k", 1),
    "linsert": ("k", "BEFORE", "b", "new"),
    "llen": ("k",),
    "lmove": ("k", "other", "LEFT", "RIGHT"),
    "lmpop": (2, "none", "k", "RIGHT", "COUNT", 2),
    "lpop": ("k",),
    "lpos": ("k", "b"),
    "lpush": ("k", "x", "y"),
    "lpushx": ("k", "x", "y"),
    "lrange": ("k", 0, -1),
    "lrem": ("k", 0, "b"),
    "lset": ("k", 1, "new"),
    "ltrim": ("k", 1, 2),
    "rpop": ("k", 2),
    "rpoplpush": ("k", "other"),
    "rpush": ("k", "x", "y"),
    "rpushx": ("k", "x", "y"),
}


@pytest.mark.parametrize("name", LISTS)
def test_commands_on_each_state_of_a_key(both: Both, name: str) -> None:
    """A list, no key, a string; with too few and too many arguments."""
    call = CALLS[name]
    both.do("RPUSH", "k", "a", "b", "c", "b")
    both.do(name, *call)
    both.do("LRANGE", "k", 0, -1)
    both.do("LRANGE", "other", 0, -1)
    both.do("DEL", "k", "other")
    both.do(name, *call)
    both.do("EXISTS", "k")
    both.do("SET", "k", "text")
    both.do(name, *call)
    both.do("DEL", "k")
    for count in range(len(call)):
        both.do(name, *call[:count])
    both.do(name, *call, "x", "y", "z")


def test_positions(both: Both) -> None:
    """LPOS with all combinations of its options, and the errors of each."""
    both.do("RPUSH", "k", *"abcabcaab")
    for rank in (1, 2, 4, 5, -1, -2, -4, -5, 0, "x", 2**63 - 1, 1 - 2**63, 2**63):
        both.do("LPOS", "k", "a", "RANK", rank)
        for count in (0, 1, 2, 100, -1, "x"):
            both.do("LPOS", "k", "a", "RANK", rank, "COUNT", count)
            for length in (0, 1, 4, 8, 100, -1, "x"):
                both.do("LPOS", "k", "a", "MAXLEN", length, "COUNT", count, "RANK", rank)
    both.do("LPOS", "k", "a", "RANK")
    both.do("LPOS", "k", "a", "RANK", 0, "COUNT")
    both.do("LPOS", "k", "none", "COUNT", 0)
    reason_for("lowest-rank")
    redis, meridian = both.values("LPOS", "k", "a", "RANK", -(2**63))
    assert redis == 7
    assert "out of range" in meridian.text


def test_moves_between_ends(both: Both) -> None:
    """LMOVE within a list, to another one, and of the only element, which keeps the expiry."""
    for origin in ("LEFT", "RIGHT"):
        for end in ("LEFT", "RIGHT"):
            both.do("DEL", "k", "other")
            both.do("RPUSH", "k", "a", "b", "c")
            both.do("LMOVE", "k", "k", origin, end)
            both.do("LMOVE", "k", "other", origin, end)
            both.do("LMOVE", "k", "other", origin, end)
            both.do("EXPIREAT", "k", 4_102_444_800)
            both.do("LMOVE", "k", "k", origin, end)
            both.do("EXPIRETIME", "k")
            both.do("LRANGE", "other", 0, -1)
            both.do("LMOVE", "k", "other", origin, end)
            both.do("EXISTS", "k")
    both.do("SET", "text", "")
    both.do("LMOVE", "other", "text", "LEFT", "LEFT")
    both.do("LMOVE", "none", "text", "LEFT", "LEFT")
    both.do("LLEN", "other")


def test_commands_for_keys_of_any_type(both: Both) -> None:
    """A list is copied, renamed, moved, described and expires like a string."""
    both.do("RPUSH", "l", "a", "b", "a")
    both.do("TYPE", "l")
    both.do("OBJECT", "ENCODING", "l")
    both.do("COPY", "l", "copy")
    both.do("LSET", "copy", 0, "changed")
    both.do("RENAME", "l", "renamed")
    both.do("LRANGE", "renamed", 0, -1)
    both.do("DEBUG", "DIGEST-VALUE", "renamed", "copy", "none")
    both.do("DEBUG", "DIGEST")
    both.do("MOVE", "renamed", 1)
    both.do("EXISTS", "renamed")
    both.do("SELECT", 1)
    both.do("EXPIREAT", "renamed", 4_102_444_800)
    both.do("RPUSH", "renamed", "c")
    both.do("EXPIRETIME", "renamed")
    both.do("DEBUG", "DIGEST-VALUE", "renamed")
    both.do("SET", "s", "text")
    assert scanned(both.redis, "TYPE", "list") == scanned(both.meridian, "TYPE", "list")
    both.do("HGET", "renamed", "f")
    both.do("GETDEL", "renamed")
    both.do("MGET", "renamed", "s")
    both.do("EXPIRE", "renamed", -1)
    both.do("LLEN", "renamed")
    both.do("SELECT", 0)


def test_a_watched_list(both: Both) -> None:
    """EXEC fails after a change, and after some commands that changed nothing."""
    other = both.another()
    for command in (
        ("LPUSH", "k", "x"),
        ("RPOP", "k", 0),
        ("RPOP", "k"),
        ("LSET", "k", 0, "a"),
        ("LREM", "k", 0, "none"),
        ("LREM", "k", 0, "a"),
        ("LTRIM", "k", 0, -1),
        ("LINSERT", "k", "BEFORE", "none", "x"),
        ("LMOVE", "k", "k", "LEFT", "LEFT"),
    ):
        both.do("DEL", "k")
        both.do("RPUSH", "k", "a", "b")
        both.do("WATCH", "k")
        other.do(*command)
        both.do("MULTI")
        both.do("LRANGE", "k", 0, -1)
        both.do("EXEC")
    other.close()


def test_a_long_list(both: Both) -> None:
    """Ranges, insertions and removals far from both ends of a list of many chunks."""
    for start in range(0, 20_000, 5000):
        both.do("RPUSH", "k", *(number % 5003 for number in range(start, start + 5000)))
    both.do("LRANGE", "k", 9990, 10_010)
    both.do("LINDEX", "k", 12_345)
    both.do("LINSERT", "k", "AFTER", 5001, "new")
    both.do("LPOS", "k", 77, "COUNT", 0)
    both.do("LPOS", "k", 77, "COUNT", 0, "RANK", -2)
    both.do("LREM", "k", -2, 77)
    both.do("LSET", "k", -7000, "other")
    both.do("LTRIM", "k", 3000, -3001)
    both.do("MULTI")
    both.do("LRANGE", "k", 0, -1)
    both.do("LPOP", "k", 3000)
    both.do("EXEC")
    both.pipeline(["LRANGE", "k", 0, -1], ["LPUSH", "k", "x"], ["LRANGE", "k", 0, 5000])
    both.do("LMPOP", 1, "k", "RIGHT", "COUNT", 3000)
    both.do("LRANGE", "k", 0, -1)
    both.do("DEBUG", "DIGEST-VALUE", "k")


def test_many_elements_removed_from_a_large_list_stay_removed(both2: Both) -> None:
    both2.do("RPUSH", "k", *[number % 7 for number in range(3000)])
    for count, element in ((100, 1), (-100, 2), (0, 3)):
        both2.do("LREM", "k", count, element)
        both2.do("LINSERT", "k", "BEFORE", 4, "new")
        both2.do("LSET", "k", 1000, "other")
    both2.do("DEBUG", "RELOAD")
    both2.do("LRANGE", "k", 0, -1)
