"""FUNCTION, FCALL and FCALL_RO."""

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from collections.abc import Iterator

    from compat_tests.both import Both

LIBRARY = """#!lua name=shop
local calls = 0
redis.register_function('add', function(keys, arguments)
  calls = calls + 1
  return {redis.call('incrby', keys[1], arguments[1]), calls}
end)
"""


def library(body: str, flags: str = "", name: str = "f") -> str:
    return (
        f"#!lua name={name}\nredis.register_function{{function_name='{name}', flags={{{flags}}}, "
        f"callback=function(keys, arguments)\n{body}\nend}}"
    )


@pytest.fixture(autouse=True)
def _flush_afterwards(both: Both) -> Iterator[None]:
    yield
    both.do("FUNCTION", "FLUSH")


@pytest.mark.parametrize(
    "command",
    [
        "FUNCTION",
        "FUNCTION NONSENSE",
        "FUNCTION FLUSH",
        "FUNCTION FLUSH SYNC",
        "FUNCTION FLUSH async",
        "FUNCTION FLUSH NOW",
        "FUNCTION FLUSH SYNC SYNC",
        "FUNCTION LIST",
        "FUNCTION LIST WITHCODE",
        "FUNCTION LIST LIBRARYNAME * WITHCODE",
        "FUNCTION LIST LIBRARYNAME",
        "FUNCTION LIST WITHCODE WITHCODE",
        "FUNCTION LIST nonsense",
        "FUNCTION DUMP",
        "FUNCTION STATS",
        "FUNCTION DELETE nothing",
        "FUNCTION KILL",
        "FUNCTION LOAD NOW code",
        "FUNCTION LOAD REPLACE",
        "FUNCTION RESTORE payload",
        "FCALL nothing 0",
        "FCALL_RO nothing x",
        "FUNCTION RESTORE payload NOW",
        "FUNCTION RESTORE payload FLUSH FLUSH",
    ],
)
def test_without_libraries(both: Both, command: str) -> None:
    both.do(*command.split(" "))


def test_restore_of_an_empty_dump(both: Both) -> None:
    """`redis-cli --cluster add-node` does this."""
    payload = both.do("FUNCTION", "DUMP")
    both.do("FUNCTION", "RESTORE", payload)
    both.do("FUNCTION", "RESTORE", payload, "REPLACE")


def test_the_life_of_a_library(both: Both) -> None:
    assert both.do("FUNCTION", "LOAD", LIBRARY) == b"shop"
    both.error("already exists", "FUNCTION", "LOAD", LIBRARY)
    both.error("Function ADD already exists", "FUNCTION", "LOAD", library("", name="ADD"))
    assert both.do("FCALL", "add", 1, "k", 5) == [5, 1]
    both.pipeline(["FLUSHALL"], ["SCRIPT", "FLUSH"], ["FUNCTION", "LOAD", library("")])
    both.error("compiling", "FUNCTION", "LOAD", "REPLACE", LIBRARY + "?")
    assert both.do("FCALL", "ADD", 1, "k", 5) == [5, 2]
    for count in ("x", -1, 2):
        both.error("of keys", "FCALL", "add", count, "k")
    both.do("FUNCTION", "STATS")
    both.do("FUNCTION", "LIST", "WITHCODE", "LIBRARYNAME", "S*")
    both.do("FUNCTION", "LOAD", "REPLACE", LIBRARY)
    assert both.do("FCALL", "add", 1, "k", 5) == [10, 1]
    both.do("FUNCTION", "DELETE", "SHOP")
    both.do("FUNCTION", "DELETE", "shop")
    both.error("not found", "FCALL", "add", 1, "k", 5)


def test_libraries_change_inside_a_transaction(both: Both) -> None:
    call, load = ["FCALL", "f", "0"], ["FUNCTION", "LOAD", "REPLACE"]
    first, second = [*load, library("return 1")], [*load, library("return 2")]
    both.pipeline(["MULTI"], first, call, second, call, ["FUNCTION", "FLUSH"], call, ["EXEC"])


def test_first_lines(both: Both) -> None:
    for first in (
        "", "#!", "#!lua", "#!LUA NAME=a", "#!js name=a", "#! name=a", "#!lua name=",
        "#!lua name=a-b", "#!js name=ä", "#!lua name='a'", "#!lua name='a", "#!lua name=a name=a",
        "#!lua name=a flags=no-writes", "#!lua name=a\r", "#!lua name=a\0",
    ):  # fmt: skip
        both.do("FUNCTION", "LOAD", "REPLACE", first)
        both.do("FUNCTION", "LOAD", "REPLACE", first + LIBRARY[LIBRARY.index("\n") :])


def test_registration(both: Both) -> None:
    named = "r{function_name='f', callback=f, %s}"
    for code in (
        "", "return {err='x'}", "x = 1", "f(pairs)", "f(_G)", "f(KEYS)", "redis.call('ping')",
        "redis.x = 1", "f = nil + 1", "r()", "r('f')", "r(f, f)", "r('f', 1)", "r('f', f, 1)",
        "r('', f)", "r('a b', f)", "r(12, f)", "r('f', f) r('f', f)", "r(('f'):upper(), f)",
        "redis.log(redis.LOG_DEBUG, redis.REDIS_VERSION) r('f', f)", "r{}", "r{function_name=f}",
        "r{function_name='f'}", "r{callback=1}", "r{[f]=1}", named % "other=1",
        named % "description=f", named % "DESCRIPTION='text'", named % "flags=1",
        named % "flags={f}", named % "flags={'x'}", named % "flags={x='x'}",
        named % "flags={'no-cluster', 'NO-WRITES', 'no-writes', 'allow-stale', 'allow-oom'}",
    ):  # fmt: skip
        head = "#!lua name=a\nlocal r, f = redis.register_function, function() end\n"
        both.do("FUNCTION", "LOAD", "REPLACE", head + code)
        both.do("FUNCTION", "LIST")


def test_what_a_function_sees(both: Both) -> None:
    for body in (
        "return {keys, arguments}", "return KEYS", "return ARGV", "x = 1", "error('x')",
        "error({err='MINE x'})", "return redis.call('nonsense')", "return redis.pcall('get')",
        "return redis.call('fcall', 'f', 0)", "return redis.call('function', 'flush')",
        "redis.register_function('g', type)", "return type(redis.replicate_commands)",
        "return cjson.encode({math.max(1, 2)})", "return loadstring('return type(math)')()",
        "redis.setresp(3) return redis.call('hgetall', keys[1])", "return redis.error_reply('x')",
        "return redis.call('info', 'memory'):match('number_of_functions:%d+')",
    ):  # fmt: skip
        both.do("FUNCTION", "LOAD", "REPLACE", library(body))
        both.do("FCALL", "f", 1, "k", "a")
        both.do("FCALL", "f", 60, *range(100))


def test_flags(both: Both) -> None:
    for flags in ("", "'no-writes'", "'allow-oom'", "'no-cluster'"):
        for body in ("return redis.call('get', 'k')", "return redis.call('set', 'k', 1)"):
            both.do("FUNCTION", "LOAD", "REPLACE", library(body, flags))
            both.pipeline(["SET", "k", 0], ["FCALL", "f", 0], ["FCALL_RO", "f", 0])
            both.do("CONFIG", "SET", "maxmemory", 1)
            try:
                both.do("FCALL", "f", 0)
                both.error("OOM", "FUNCTION", "LOAD", LIBRARY)
                both.error("OOM", "EVAL", f"#!lua\n{body}", 0)
            finally:
                both.do("CONFIG", "SET", "maxmemory", 0)


def test_each_server_restores_the_dumps_of_both(both: Both) -> None:
    both.do("FUNCTION", "LOAD", LIBRARY + "-- Redis compresses this. " * 20)
    for payload in both.values("FUNCTION", "DUMP"):
        both.error("already exists", "FUNCTION", "RESTORE", payload)
        both.error("checksum", "FUNCTION", "RESTORE", payload[1:], "FLUSH")
        both.do("FUNCTION", "LOAD", library(""))
        for policy in ("REPLACE", "FLUSH"):
            both.do("FUNCTION", "RESTORE", payload, policy)
            both.unordered("FUNCTION", "LIST", "WITHCODE")
    both.pipeline(["FUNCTION", "FLUSH"], ["FUNCTION", "LOAD", library("", name="add")])
    both.error("Function add already exists", "FUNCTION", "RESTORE", payload)
    both.do("SET", "k", "v")
    both.error("not a function", "FUNCTION", "RESTORE", both.do("DUMP", "k"))
    both.do("FUNCTION", "LIST")
