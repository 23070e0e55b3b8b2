"""Parses and formats numbers as Redis does.

Redis' `string2ll` accepts only the canonical decimal form of a signed 64-bit integer: no plus
sign, leading zeros or spaces. Doubles are printed with 17 significant digits and parsed like
`strtod`, without surrounding spaces. For INCRBYFLOAT see `long_doubles`.
"""

import math
import re
from collections.abc import Callable
from typing import Final

INT64_MIN: Final = -(2**63)
INT64_MAX: Final = 2**63 - 1

#: Length of -9223372036854775808.
INT64_TEXT_BYTES_MAX: Final = 20
# Without the possessive `++`, refusing a long text would take quadratic time.
_DECIMAL = re.compile(rb"[+-]?(?:[0-9]++\.?[0-9]*|\.[0-9]+)(?:e[+-]?[0-9]+)?")
_HEXADECIMAL = re.compile(rb"[+-]?0x(?:[0-9a-f]++\.?[0-9a-f]*|\.[0-9a-f]+)(?:p[+-]?[0-9]+)?")
_BLANKS: Final = b" \t\n\v\f\r"
_INFINITY = re.compile(rb"[+-]?inf(?:inity)?")


def parse_int64(text: bytes) -> int | None:
    """Returns the signed 64-bit integer whose canonical decimal form is `text`, or None."""
    if len(text) > INT64_TEXT_BYTES_MAX:
        return None
    try:
        value = int(text)
    except ValueError:
        return None
    # int() also accepts spaces, signs, underscores and leading zeros, so the result is formatted
    # and compared. This is twice as fast as a regular expression.
    if b"%d" % value != text:
        return None
    return value if INT64_MIN <= value <= INT64_MAX else None


def parse_double(text: bytes) -> float | None:
    """Parses a double like strtod, or returns None.

    Spaces, NaN and finite numbers that are out of range return None.
    """
    if text.isdigit() and len(text) <= INT64_TEXT_BYTES_MAX:
        return float(text)
    value = read_double(text)
    if value is None:
        return None
    if math.isinf(value):
        return value if b"n" in text.lower() else None
    if not value:
        mantissa = text.lower().split(b"p" if b"x" in text.lower() else b"e")[0]
        return None if mantissa.strip(b"+-0.x") else value
    return value


def read_double(text: bytes) -> float | None:
    """Parses a double like strtod, or returns None. Numbers out of range become infinity or 0."""
    lowered = text.lower()
    if _DECIMAL.fullmatch(lowered) or _INFINITY.fullmatch(lowered):
        return float(lowered)
    if not _HEXADECIMAL.fullmatch(lowered):
        return None
    try:
        return float.fromhex(lowered.decode("ascii"))
    except OverflowError:
        return -math.inf if lowered.startswith(b"-") else math.inf


def read_c_double(
    text: bytes, read: Callable[[bytes], float | None] = parse_double
) -> float | None:
    """Parses a text that ends at a NUL byte and may begin with white space. An empty text is 0.

    C programs that only check where strtod stopped parse numbers in this way.
    """
    number = text.partition(b"\0")[0]
    return read(number.lstrip(_BLANKS)) if number else 0.0


def format_double(value: float) -> bytes:
    """Formats 17 significant digits without trailing zeros, or inf, -inf or nan."""
    return b"%.17g" % value
