"""Tests of reading integers from arguments."""

import pytest

from meridian_resp.commands.arguments import (
    bounded_integer_argument,
    check_grown_value,
    check_value,
    database_argument,
    expiry_argument,
    integer_argument,
    shown,
    switch_argument,
)
from meridian_resp.config.settings import Settings
from meridian_resp.errors import (
    DB_INDEX,
    NOT_INTEGER,
    STRING_TOO_LONG,
    CommandError,
    value_too_long,
)
from tests.harness.command_runner import CommandRunner


def test_integers() -> None:
    """Only canonical integers are accepted. The caller may choose the error text."""
    assert integer_argument(b"-5") == -5
    with pytest.raises(CommandError) as refusal:
        integer_argument(b"05")
    assert refusal.value.text == NOT_INTEGER
    with pytest.raises(CommandError) as refusal:
        integer_argument(b"x", "ERR own words")
    assert refusal.value.text == "ERR own words"


def test_bounds() -> None:
    """Both bounds are inclusive. The default error names them."""
    assert [bounded_integer_argument(text, -1, 3) for text in (b"-1", b"3")] == [-1, 3]
    for text in (b"-2", b"4"):
        with pytest.raises(CommandError) as refusal:
            bounded_integer_argument(text, -1, 3)
        expected = "ERR value is out of range, value must between -1 and 3"
        assert refusal.value.text == expected
        with pytest.raises(CommandError, match="own words"):
            bounded_integer_argument(text, -1, 3, "ERR own words")
    with pytest.raises(CommandError) as refusal:
        bounded_integer_argument(b"x", -1, 3)
    assert refusal.value.text == NOT_INTEGER


def test_shown_arguments_survive() -> None:
    """Bytes that are not UTF-8 are preserved."""
    assert shown(b"a\xff").encode("utf-8", "surrogateescape") == b"a\xff"


def test_databases() -> None:
    """Only existing database numbers are accepted. The caller may choose the error text."""
    runner = CommandRunner(databases=4)
    assert database_argument(runner, b"3") is runner.keyspace.databases[3]
    for text in (b"4", b"-1"):
        with pytest.raises(CommandError) as refusal:
            database_argument(runner, text)
        assert refusal.value.text == DB_INDEX
        with pytest.raises(CommandError, match="own words"):
            database_argument(runner, text, "ERR own words")
    with pytest.raises(CommandError) as refusal:
        database_argument(runner, b"x")
    assert refusal.value.text == NOT_INTEGER


@pytest.mark.parametrize(
    ("text", "unit_ms", "base_ms", "at_ms"),
    [(b"1", 1000, 0, 1000), (b"1", 1, 5, 6), (b"9223372036854775807", 1, 0, 2**63 - 1),
     (b"9223372036854775", 1000, 807, 2**63 - 1)],
)  # fmt: skip
def test_expiries(text: bytes, unit_ms: int, base_ms: int, at_ms: int) -> None:
    assert expiry_argument(text, unit_ms=unit_ms, base_ms=base_ms, name="set") == at_ms


@pytest.mark.parametrize(
    ("text", "unit_ms", "base_ms"),
    [(b"0", 1, 5), (b"-1", 1, 5), (b"9223372036854775807", 1, 1),
     (b"9223372036854776", 1000, 0), (b"9223372036854775", 1000, 808)],
)  # fmt: skip
def test_impossible_expiries(text: bytes, unit_ms: int, base_ms: int) -> None:
    """Not positive or beyond 64 bits, refused with the command's name."""
    with pytest.raises(CommandError) as refusal:
        expiry_argument(text, unit_ms=unit_ms, base_ms=base_ms, name="set")
    assert refusal.value.text == "ERR invalid expire time in 'set' command"


def test_one_of_two_words_in_any_case() -> None:
    assert switch_argument(b"on", b"ON", b"OFF")
    assert not switch_argument(b"Off", b"ON", b"OFF")
    with pytest.raises(CommandError, match="syntax error"):
        switch_argument(b"yes", b"ON", b"OFF")


def limited(value_bytes: int, bulk_bytes: int) -> CommandRunner:
    """A runner with these limits."""
    settings = Settings()
    settings.value_size_max_bytes = value_bytes
    settings.proto_max_bulk_len_bytes = bulk_bytes
    return CommandRunner(settings=settings)


def test_values() -> None:
    """The limit itself is allowed, one byte more is not."""
    runner = limited(4, 100)
    check_value(runner, b"1234")
    with pytest.raises(CommandError) as refusal:
        check_value(runner, b"12345")
    assert refusal.value.text == value_too_long(5, 4)


def test_grown_values() -> None:
    """Redis' own limit comes first with its own text."""
    runner = limited(4, 100)
    check_grown_value(runner, 4)
    with pytest.raises(CommandError) as refusal:
        check_grown_value(runner, 100)
    assert refusal.value.text == value_too_long(100, 4)
    with pytest.raises(CommandError) as refusal:
        check_grown_value(runner, 101)
    assert refusal.value.text == STRING_TOO_LONG
