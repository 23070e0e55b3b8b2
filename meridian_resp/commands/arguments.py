"""Arguments that many commands have: integers, databases, expiry times, switches, value limits."""

import math
from typing import TYPE_CHECKING, Final

from meridian_resp.errors import (
    DB_INDEX,
    NOT_INTEGER,
    STRING_TOO_LONG,
    SYNTAX,
    CommandError,
    invalid_expire,
    value_too_long,
)
from meridian_resp.protocol.numbers import INT64_MAX, parse_double, parse_int64

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context


INT32_MIN: Final = -(2**31)
INT32_MAX: Final = 2**31 - 1


def integer_argument(text: bytes, refusal: str = NOT_INTEGER) -> int:
    """Parses a signed 64-bit integer in canonical decimal form.

    Raises:
        CommandError: it is not an integer. The text is `refusal`.
    """
    value = parse_int64(text)
    if value is None:
        raise CommandError(refusal)
    return value


def bounded_integer_argument(
    text: bytes, lowest: int, highest: int, refusal: str | None = None
) -> int:
    """Parses an integer within inclusive bounds. `refusal` replaces the default error texts.

    Raises:
        CommandError: not an integer, or out of bounds.
    """
    value = integer_argument(text, refusal or NOT_INTEGER)
    if not lowest <= value <= highest:
        raise CommandError(
            refusal or f"ERR value is out of range, value must between {lowest} and {highest}"
        )
    return value


def index_range(first: int, last: int, length: int) -> tuple[int, int]:
    """Converts inclusive, possibly negative indexes to slice bounds; (0, 0) for an empty range."""
    start = max(first + length if first < 0 else first, 0)
    stop = min(last + length if last < 0 else last, length - 1) + 1
    return (start, stop) if start < stop else (0, 0)


def shown(argument: bytes) -> str:
    """Returns an argument as it appears in error messages: up to its first zero byte."""
    return argument.partition(b"\0")[0].decode("utf-8", "surrogateescape")


def database_argument(context: Context, text: bytes, refusal: str = DB_INDEX) -> Database:
    """Returns a database by its number. `refusal` is the error if there is no such database.

    Raises:
        CommandError: not an integer, or no such database.
    """
    index = bounded_integer_argument(text, INT32_MIN, INT32_MAX)
    if not 0 <= index < len(context.keyspace.databases):
        raise CommandError(refusal)
    # In a cluster, the running command has the database of its partition.
    own = context.database
    return own if index == own.index else context.keyspace.databases[index]


def expiry_argument(text: bytes, *, unit_ms: int, base_ms: int, name: str) -> int:
    """Parses a positive number of units after `base_ms`; returns the expiry in Unix ms.

    Args:
        text: the argument as sent.
        unit_ms: 1000 for seconds, 1 for milliseconds.
        base_ms: now for a relative time, 0 for an absolute one.
        name: the command, lower case, for the error text.

    Raises:
        CommandError: not an integer, not positive, or beyond 64 bits.
    """
    value = integer_argument(text)
    at_ms = value * unit_ms
    if value <= 0 or at_ms > INT64_MAX or at_ms + base_ms > INT64_MAX:
        raise CommandError(invalid_expire(name))
    return at_ms + base_ms


def timeout_argument(context: Context, text: bytes) -> int:
    """Converts a timeout in seconds to a deadline in Unix ms; 0 waits forever.

    Raises:
        CommandError: not a number, negative, or too large (reported as negative, as in Redis).
    """
    seconds = parse_double(text)
    if seconds is None:
        raise CommandError("ERR timeout is not a float or out of range")
    if seconds <= -0.001 or seconds * 1000 >= INT64_MAX:
        raise CommandError("ERR timeout is negative")
    timeout_ms = math.ceil(seconds * 1000)
    return context.now_ms + timeout_ms if timeout_ms else 0


def pop_arguments(
    arguments: list[bytes], at: int, first: bytes, last: bytes
) -> tuple[list[bytes], bool, int]:
    """Parses `numkeys key [key ...] first|last [COUNT count]` into (keys, is_first, count).

    Raises:
        CommandError: the arguments from `at` on do not have this form.
    """
    refusal = "ERR numkeys should be greater than 0"
    end = at + 1 + bounded_integer_argument(arguments[at], 1, INT64_MAX, refusal)
    if end >= len(arguments):
        raise CommandError(SYNTAX)
    is_first = switch_argument(arguments[end], first, last)
    count, options = 1, arguments[end + 1 :]
    if options:
        if len(options) < 2 or options[0].upper() != b"COUNT":
            raise CommandError(SYNTAX)
        refusal = "ERR count should be greater than 0"
        count = bounded_integer_argument(options[1], 1, INT64_MAX, refusal)
        if len(options) > 2:
            raise CommandError(SYNTAX)
    return arguments[at + 1 : end], is_first, count


def switch_argument(text: bytes, yes: bytes, no: bytes) -> bool:
    """Returns True if `text` equals `yes` and False if it equals `no`, ignoring its case.

    Raises:
        CommandError: it equals neither.
    """
    word = text.upper()
    if word == yes:
        return True
    if word == no:
        return False
    raise CommandError(SYNTAX)


def check_value(context: Context, value: bytes) -> None:
    """Refuses a value above `value-size-max-bytes`. Raises CommandError."""
    if len(value) > context.settings.value_size_max_bytes:
        raise CommandError(value_too_long(len(value), context.settings.value_size_max_bytes))


def check_grown_value(context: Context, length: int) -> None:
    """Refuses a string that a command would make `length` bytes long.

    The limit of Redis is checked first, then `value-size-max-bytes`.

    Raises:
        CommandError: it would be too long.
    """
    if length > context.settings.proto_max_bulk_len_bytes:
        raise CommandError(STRING_TOO_LONG)
    if length > context.settings.value_size_max_bytes:
        raise CommandError(value_too_long(length, context.settings.value_size_max_bytes))
