"""Hash commands, and generic commands on hashes."""

from typing import TYPE_CHECKING

import pytest

from compat_tests.command_names import HASHES
from compat_tests.test_iteration import scanned
from compat_tests.test_strings import FLOAT_TEXTS, INTEGER_TEXTS

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

#: One valid call of each command on the key `k`.
CALLS: dict[str, tuple[Argument, ...]] = {
    "hdel": ("f", "none"),
    "hexists": ("f",),
    "hget": ("f",),
    "hgetall": (),
    "hincrby": ("n", 5),
    "hincrbyfloat": ("n", "0.5"),
    "hkeys": (),
    "hlen": (),
    "hmget": ("f", "none", "n"),
    "hmset": ("f", "2", "g", "3"),
    "hrandfield": (10,),
    "hscan": (0,),
    "hset": ("f", "2", "g", "3", "g", "4"),
    "hsetnx": ("f", "9"),
    "hstrlen": ("f",),
    "hvals": (),
}


@pytest.mark.parametrize("name", HASHES)
def test_commands_on_each_state_of_a_key(both: Both, name: str) -> None:
    """A hash, no key, a string, an expired hash; with too few and too many arguments."""
    call = CALLS[name]
    both.do("HSET", "k", "f", "1", "n", "10")
    both.do(name, "k", *call)
    both.do("HGETALL", "k")
    both.do("DEL", "k")
    both.do(name, "k", *call)
    both.do("EXISTS", "k")
    both.do("SET", "k", "text")
    both.do(name, "k", *call)
    both.do("DEL", "k")
    both.do(name)
    both.do(name, "k")
    both.do(name, "k", *call, "x", "y", "z")


def test_numbers_in_fields(both: Both) -> None:
    """HINCRBY and HINCRBYFLOAT accept and refuse the same texts, in fields and as arguments."""
    for text in INTEGER_TEXTS:
        both.do("HSET", "k", "f", text)
        both.do("HINCRBY", "k", "f", 1)
        both.do("HINCRBY", "k", "g", text)
    for text in FLOAT_TEXTS:
        both.do("HSET", "k", "f", text)
        both.do("HINCRBYFLOAT", "k", "f", "1.5")
        both.do("HSET", "k", "g", "1")
        both.do("HINCRBYFLOAT", "k", "g", text)
    both.do("HMGET", "k", "f", "g")


def test_encodings(both: Both) -> None:
    """The configured thresholds apply. A hash table is not converted back."""
    both.do("CONFIG", "SET", "hash-max-listpack-entries", 4, "hash-max-listpack-value", 10)
    for size in (10, 11):
        both.do("HSET", "value", "f", "x" * size)
        both.do("OBJECT", "ENCODING", "value")
        both.do("HSET", "field", "x" * size, "v")
        both.do("OBJECT", "ENCODING", "field")
    both.do("HSET", "value", "f", "x")
    both.do("OBJECT", "ENCODING", "value")
    for number in range(5):
        both.do("HSET", "many", number, number)
        both.do("OBJECT", "ENCODING", "many")
    both.do("HDEL", "many", 0, 1, 2, 3)
    both.do("OBJECT", "ENCODING", "many")
    both.do("COPY", "many", "copy")
    both.do("OBJECT", "ENCODING", "copy")
    both.do("OBJECT", "REFCOUNT", "copy")
    both.do("CONFIG", "SET", "hash-max-listpack-entries", 512, "hash-max-listpack-value", 64)


def test_commands_for_keys_of_any_type(both: Both) -> None:
    """A hash is copied, renamed, moved, described and expires like a string."""
    both.do("HSET", "h", "f", "1", "g", "2")
    both.do("TYPE", "h")
    both.do("COPY", "h", "copy")
    both.do("HSET", "copy", "f", "changed")
    both.do("RENAME", "h", "renamed")
    both.do("HGETALL", "renamed")
    both.do("DEBUG", "DIGEST-VALUE", "renamed", "copy", "none")
    both.do("DEBUG", "DIGEST")
    both.do("MOVE", "renamed", 1)
    both.do("EXISTS", "renamed")
    both.do("SELECT", 1)
    both.do("HGETALL", "renamed")
    both.do("EXPIREAT", "renamed", 4_102_444_800)
    both.do("HSET", "renamed", "h", "3")
    both.do("EXPIRETIME", "renamed")
    both.do("DEBUG", "DIGEST-VALUE", "renamed")
    both.do("PERSIST", "renamed")
    both.do("SET", "s", "text")
    assert scanned(both.redis, "TYPE", "hash") == scanned(both.meridian, "TYPE", "hash")
    assert scanned(both.redis, "TYPE", "string") == scanned(both.meridian, "TYPE", "string")
    both.do("GETDEL", "renamed")
    both.do("MGET", "renamed", "s")
    both.do("SET", "renamed", "text")
    both.do("TYPE", "renamed")
    both.do("EXPIRE", "renamed", -1)
    both.do("HLEN", "renamed")
    both.do("SELECT", 0)


def test_a_watched_hash(both: Both) -> None:
    """Only a change of the hash aborts EXEC."""
    other = both.another()
    for command in (("HSET", "k", "f", "2"), ("HDEL", "k", "none"), ("HDEL", "k", "f")):
        both.do("HSET", "k", "f", "1")
        both.do("WATCH", "k")
        other.do(*command)
        both.do("MULTI")
        both.do("HGETALL", "k")
        both.do("EXEC")
    other.close()


def test_many_fields(both: Both) -> None:
    """HSCAN returns all fields with any COUNT. HRANDFIELD returns existing fields."""
    fields = [word for number in range(700) for word in (f"f{number}", number)]
    both.do("HSET", "k", *fields)
    both.do("HLEN", "k")
    for client in (both.redis, both.meridian):
        found, cursor = dict[bytes, bytes](), b"0"
        while True:
            cursor, some = client.value("HSCAN", "k", cursor, "COUNT", 20, "MATCH", "f*")
            found.update(zip(some[::2], some[1::2], strict=True))
            if cursor == b"0":
                break
        assert found == {b"f%d" % number: b"%d" % number for number in range(700)}
        assert len(set(client.value("HRANDFIELD", "k", 50))) == 50
        assert len(client.value("HRANDFIELD", "k", -3000)) == 3000
        assert client.value("HRANDFIELD", "k") in found
    both.do("DEBUG", "DIGEST-VALUE", "k")


@pytest.mark.parametrize("command", ["HKEYS", "HVALS"])
def test_all_fields_or_values_of_a_large_hash(both: Both, command: str) -> None:
    both.do("HSET", "k", *range(5000))
    assert len(both.unordered(command, "k")) == 2500
