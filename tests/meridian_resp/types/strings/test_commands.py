"""Tests of whole strings. Expected replies were taken from redis-server 7.0."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp import errors
from meridian_resp.config.settings import Settings
from meridian_resp.errors import CommandError
from meridian_resp.types.strings.commands import (
    StringOptions,
    parse_getex_options,
    parse_set_options,
)
from tests.harness.command_runner import START_MS, CommandRunner

NULL = b"$-1\r\n"
OK = b"+OK\r\n"
WRONG_TYPE = b"-WRONGTYPE Operation against a key holding the wrong kind of value\r\n"
SYNTAX = b"-ERR syntax error\r\n"
NOT_INTEGER = b"-ERR value is not an integer or out of range\r\n"


@pytest.fixture
def runner() -> CommandRunner:
    """An empty server."""
    return CommandRunner()


def bulk(text: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(text), text)


def expiry(runner: CommandRunner, key: bytes) -> int | None:
    """When a key expires, as the keyspace has it."""
    return runner.keyspace.databases[0].expire_at_ms(key)


@pytest.mark.parametrize("value", [b"", b"v", b"\0\r\n\xff" * 10, b"x" * 1_000_000])
@pytest.mark.parametrize("key", [b"k", b"", b"\0a", b"{t}x"])
def test_any_key_and_value_can_be_read_back(
    runner: CommandRunner, key: bytes, value: bytes
) -> None:
    assert runner.run(b"SET", key, value) == OK
    assert runner.run(b"GET", key) == bulk(value)
    assert CommandRunner(runner.store).run(b"GET", key) == bulk(value)


def test_get_counts_hits_and_misses(runner: CommandRunner) -> None:
    runner.run("SET k v")
    runner.run("SET e v EX 10")
    assert (runner.run("GET k"), runner.run("GET e")) == (bulk(b"v"), bulk(b"v"))
    assert runner.run("GET none") == NULL
    runner.run("MGET k none e")
    runner.run("STRLEN k")
    counters = runner.keyspace.counters
    assert (counters.hits, counters.misses) == (5, 2)


def test_set_removes_the_expiry(runner: CommandRunner) -> None:
    """A plain SET removes the expiry, and KEEPTTL keeps it."""
    runner.run("SET k v PX 5000")
    runner.run("SET k w KEEPTTL")
    assert expiry(runner, b"k") == START_MS + 5000
    runner.run("SET k x")
    assert expiry(runner, b"k") == 0


@pytest.mark.parametrize(
    ("option", "at_ms"),
    [
        ("EX 10", START_MS + 10_000),
        ("px 10", START_MS + 10),
        ("EXAT 1800000000", 1_800_000_000_000),
        ("PXAT 1800000000001", 1_800_000_000_001),
        ("EX 10 EX 20", START_MS + 20_000),
        ("PXAT 9223372036854775807", 2**63 - 1),
    ],
)
def test_expiry_options(runner: CommandRunner, option: str, at_ms: int) -> None:
    """Each option sets an absolute expiry; of a repeated one the last counts."""
    assert runner.run(f"SET k v {option}") == OK
    assert expiry(runner, b"k") == at_ms
    runner.run("SET l v")
    if "EX 10 EX" not in option:
        assert runner.run(f"GETEX l {option}") == bulk(b"v")
        assert expiry(runner, b"l") == at_ms


@pytest.mark.parametrize(
    "options",
    ["NX XX", "XX NX", "EX", "EX 10 PX 10", "EX 10 KEEPTTL", "KEEPTTL PXAT 5", "FOO", "PERSIST",
     "EXAT 5 EX 5", "GET GET FOO", "NX EX"],
)  # fmt: skip
def test_conflicting_options(runner: CommandRunner, options: str) -> None:
    """Options that exclude each other, lack a number or do not exist are syntax errors."""
    assert runner.run(f"SET k v {options}") == SYNTAX
    assert runner.run("GET k") == NULL


@pytest.mark.parametrize("number", ["0", "-1", "9223372036854775807", "9223372036854775"])
@pytest.mark.parametrize(
    ("form", "name"),
    [("SET k v EX {}", "set"), ("SETEX k {} v", "setex"), ("GETEX k EX {}", "getex")],
)
def test_impossible_expiries(runner: CommandRunner, form: str, name: str, number: str) -> None:
    """Not positive, or beyond 64 bits of milliseconds: refused with the command's name."""
    runner.run("SET k old")
    expected = b"-ERR invalid expire time in '%b' command\r\n" % name.encode()
    assert runner.run(form.format(number)) == expected
    assert runner.run("GET k") == bulk(b"old")
    assert runner.run(form.format("x")) == NOT_INTEGER


def test_psetex_takes_milliseconds(runner: CommandRunner) -> None:
    assert runner.run("PSETEX k 7 v") == OK
    assert expiry(runner, b"k") == START_MS + 7
    refusal = b"-ERR invalid expire time in 'psetex' command\r\n"
    assert runner.run("PSETEX k 0 v") == refusal


def test_conditions(runner: CommandRunner) -> None:
    """NX writes where no key is, XX where one is; both answer null otherwise."""
    assert runner.run("SET k a XX") == NULL
    assert runner.run("SET k a NX") == OK
    assert runner.run("SET k b NX") == NULL
    assert runner.run("GET k") == bulk(b"a")
    assert runner.run("SET k b XX") == OK
    assert runner.run("GET k") == bulk(b"b")


def test_set_gives_the_old_value(runner: CommandRunner) -> None:
    assert runner.run("SET k a GET") == NULL
    assert runner.run("SET k b NX GET") == bulk(b"a")
    assert runner.run("SET k c XX GET EX 10") == bulk(b"a")
    assert runner.run("SET l c XX GET") == NULL
    assert runner.run("GET l") == NULL
    assert expiry(runner, b"k") == START_MS + 10_000


def test_expired_keys_are_not_there(runner: CommandRunner) -> None:
    runner.run("SET k v PX 10")
    runner.pass_ms(9)
    assert runner.run("GET k") == bulk(b"v")
    runner.pass_ms(1)
    assert runner.run("GET k") == NULL
    assert runner.run("SET k w NX") == OK
    runner.run("SET l v PXAT 1")
    assert runner.run("SET l w XX GET") == NULL


def test_setnx_and_getset(runner: CommandRunner) -> None:
    assert runner.run("SETNX k a") == b":1\r\n"
    assert runner.run("SETNX k b") == b":0\r\n"
    runner.run("PEXPIRE k 50")
    assert runner.run("GETSET k c") == bulk(b"a")
    assert expiry(runner, b"k") == 0
    assert runner.run("GETSET l c") == NULL


def test_getdel(runner: CommandRunner) -> None:
    """Gives the value and deletes the key, once."""
    runner.run("SET k a")
    assert runner.run("GETDEL k") == bulk(b"a")
    assert runner.run("GETDEL k") == NULL
    assert runner.run("DBSIZE") == b":0\r\n"


def test_getex(runner: CommandRunner) -> None:
    """Changes the expiry only when asked to; a time in the past deletes."""
    assert runner.run("GETEX k EX 10") == NULL
    runner.run("SET k a")
    assert runner.run("GETEX k") == bulk(b"a")
    runner.run("GETEX k PX 70")
    runner.run("GETEX k")
    assert expiry(runner, b"k") == START_MS + 70
    runner.run("GETEX k PERSIST")
    assert expiry(runner, b"k") == 0
    assert runner.run("GETEX k EX 5 PERSIST") == SYNTAX
    assert runner.run("GETEX k NX") == SYNTAX
    assert runner.run("GETEX k EXAT 5") == bulk(b"a")
    assert runner.run("EXISTS k") == b":0\r\n"


def test_strlen(runner: CommandRunner) -> None:
    runner.run("SET", "k", "ä")
    assert runner.run("STRLEN k") == b":2\r\n"
    assert runner.run("STRLEN none") == b":0\r\n"


def test_several_keys(runner: CommandRunner) -> None:
    """MSET keeps the last value of a repeated key. MGET returns null for missing keys."""
    assert runner.run("MSET a 1 b 2 a 3") == OK
    assert runner.run("MGET a b") == b"*2\r\n$1\r\n3\r\n$1\r\n2\r\n"
    assert runner.run("MGET a none") == b"*2\r\n$1\r\n3\r\n$-1\r\n"
    assert runner.run("DBSIZE") == b":2\r\n"
    odd = b"-ERR wrong number of arguments for 'mset' command\r\n"
    assert runner.run("MSET a 1 b") == odd


def test_msetnx_is_all_or_nothing(runner: CommandRunner) -> None:
    assert runner.run("MSETNX a 1 b 2") == b":1\r\n"
    assert runner.run("MSETNX c 1 b 3") == b":0\r\n"
    assert runner.run("MGET a b c") == b"*3\r\n$1\r\n1\r\n$1\r\n2\r\n$-1\r\n"
    odd = b"-ERR wrong number of arguments for 'msetnx' command\r\n"
    assert runner.run("MSETNX a 1 b") == odd


@pytest.mark.parametrize(
    "form",
    ["SET k {}", "SET k {} EX 5", "SETNX k {}", "SETEX k 5 {}", "PSETEX k 5 {}", "GETSET k {}",
     "MSET a 1 k {}", "MSETNX a 1 k {}", "APPEND k {}"],
)  # fmt: skip
def test_values_beyond_the_limit(form: str) -> None:
    """Every command that stores a value refuses one above the option, and changes nothing."""
    settings = Settings()
    settings.value_size_max_bytes = 4
    runner = CommandRunner(settings=settings)
    expected = (
        b"-ERR value is too long: 5 bytes given, at most 4 allowed "
        b"(option value-size-max-bytes)\r\n"
    )
    assert runner.run(form.format("12345")) == expected
    assert runner.run("DBSIZE") == b":0\r\n"
    assert runner.run(form.format("1234"))[:1] in b"+:$"
    assert runner.run("GET k") == bulk(b"1234")


@pytest.mark.parametrize("form", ["INCRBYFLOAT k {}", "HINCRBYFLOAT k field {}"])
def test_a_sum_beyond_the_limit_of_values_is_refused(form: str) -> None:
    settings = Settings()
    settings.value_size_max_bytes = 4
    runner = CommandRunner(settings=settings)
    assert runner.run(form.format("1e3")) == bulk(b"1000")
    assert runner.run(form.format("9e3")).startswith(b"-ERR value is too long: 5 bytes")
    assert runner.run(form.format("1")) == bulk(b"1001")


WORDS = [b"NX", b"XX", b"GET", b"KEEPTTL", b"PERSIST", b"EX", b"PX", b"EXAT", b"PXAT", b"7"]
TIMES = {b"EX", b"PX", b"EXAT", b"PXAT"}


def parse(words: list[bytes]) -> StringOptions | None:
    """Options of SET, None for a syntax error."""
    try:
        return parse_set_options([b"set", b"k", b"v", *words])
    except CommandError as refusal:
        assert refusal.text == errors.SYNTAX
        return None


@given(st.lists(st.sampled_from(WORDS), max_size=5))
def test_what_is_accepted_is_consistent(words: list[bytes]) -> None:
    options = parse(words)
    if options is None:
        return
    assert not options.persists
    assert not (options.unit and options.keeps_expiry)
    given_times = {word for word in words if word in TIMES}
    # A number may stand behind a time only, and may itself be a word of the list.
    assert options.unit in given_times or not options.unit
    assert options.returns_old <= (b"GET" in words)


@given(st.permutations([b"XX", b"GET", b"KEEPTTL"]))
def test_the_order_does_not_matter(words: list[bytes]) -> None:
    options = parse(words)
    assert options is not None
    assert (options.condition, options.returns_old, options.keeps_expiry) == (b"XX", True, True)


@pytest.mark.parametrize("word", WORDS)
def test_words_are_read_in_any_case(word: bytes) -> None:
    upper, lower = parse([word, b"5"]), parse([word.lower(), b"5"])
    assert (upper is None) == (lower is None)
    if upper is not None and lower is not None:
        assert upper.unit == lower.unit == word


def test_only_exat_and_pxat_are_points_in_time() -> None:
    found = [
        parse_getex_options([b"getex", b"k", word, b"5"]).is_absolute for word in sorted(TIMES)
    ]
    assert found == [False, True, False, True]
