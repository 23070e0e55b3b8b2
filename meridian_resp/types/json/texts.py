"""Checks the JSON texts of clients, and converts them to the compact form that is stored.

The compact form is that of RedisJSON: no white space, only the necessary escapes, and the shortest
digits that identify a double. Integers are exact from -2^63 to 2^64 - 1. The checks work on the
text with methods of `bytes`, which is many times faster than a walk through the tree.
"""

import re
from array import array
from contextlib import suppress
from decimal import Decimal
from itertools import accumulate
from typing import Any, Final

import msgspec

from meridian_resp.errors import CommandError

#: A decoded value: None, bool, int, float, str, or a list or dict of such values.
type Json = Any

#: RedisJSON refuses the 128th level of arrays and objects.
DEPTH_MAX: Final = 127
INTEGERS: Final = range(-(1 << 63), 1 << 64)
TOO_DEEP: Final = "ERR recursion limit exceeded"
NOT_UTF8: Final = "Couldn't parse as UTF-8 string"
INEXACT_INTEGER: Final = (
    "ERR number out of range: an integer beyond 64 bits would lose digits. Send it as a string"
)
#: A pattern for a string of a valid JSON text.
STRING: Final = rb'"[^"\\]*(?:\\.[^"\\]*)*"'

encode: Final = msgspec.json.Encoder().encode
decode: Final = msgspec.json.Decoder().decode

_LONG_INTEGER: Final = re.compile(rb"(?<![\d.])(?:-\d{19,}|\d{20,})")
_STRING_OR_LONG_INTEGER: Final = re.compile(STRING + b"|" + _LONG_INTEGER.pattern)
_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789", b"000000000")
_BRACKETS_TO_STEPS: Final = bytes.maketrans(b"[{]}", b"\x01\x01\xff\xff")
_ALL_BUT_BRACKETS: Final = bytes(set(range(256)) - set(b"[]{}"))
_OFFSET: Final = re.compile(r"\(byte (\d+)\)")
#: Parts of the messages of msgspec, with the words of RedisJSON.
_PROBLEMS: Final = {
    "truncated": "EOF while parsing a value",
    "trailing comma": "trailing comma",
    "trailing characters": "trailing characters",
    "keys must be strings": "key must be a string",
    "expected ':'": "expected `:`",
    "or ']'": "expected `,` or `]`",
    "or '}'": "expected `,` or `}`",
    "invalid number": "invalid number",
    "out of range": "number out of range",
    "surrogate": "lone leading surrogate in hex escape",
    "escape": "invalid escape",
}


def normalize(given: bytes, prefix: str = "") -> bytes:
    """Returns the compact form of a JSON text.

    Raises:
        CommandError: it is malformed, too deep, or has a number that cannot be stored. The
            error for a malformed text begins with `prefix`.
    """
    check_depth(given)  # first, because only the size of the stack limits the decoder
    try:
        text = encode(decode(given if given.isascii() else given.decode()))
    except msgspec.DecodeError as failure:
        raise CommandError(prefix + _describe(str(failure), given)) from None
    except UnicodeDecodeError:
        raise CommandError(NOT_UTF8) from None
    has_many_digits = b"0" * 19 in text.translate(_DIGITS_TO_ZERO)
    if has_many_digits and _LONG_INTEGER.search(_without_strings(text)):
        return _STRING_OR_LONG_INTEGER.sub(_fit_integer, text)
    return text


def check_depth(text: bytes) -> None:
    """Raises CommandError if a JSON text has too many levels. A malformed one may also fail."""
    if text.count(b"[") + text.count(b"{") > DEPTH_MAX:
        steps = _without_strings(text).translate(_BRACKETS_TO_STEPS, _ALL_BUT_BRACKETS)
        if max(accumulate(array("b", steps)), default=0) > DEPTH_MAX:
            raise CommandError(TOO_DEEP)


def is_number(value: Json) -> bool:
    """Returns False for booleans, which Python counts as integers."""
    return type(value) is int or type(value) is float


def _without_strings(text: bytes) -> bytes:
    return b"".join(text.replace(b"\\\\", b"").replace(b'\\"', b"").split(b'"')[::2])


def _fit_integer(found: re.Match[bytes]) -> bytes:
    """Converts an integer beyond 64 bits to a double, if that is the same number.

    JavaScript writes the doubles below 1e21 in this way, with their shortest digits and zeros.
    """
    if found[0].startswith(b'"') or (number := int(found[0])) in INTEGERS:
        return found[0]
    with suppress(OverflowError):
        double = float(number)
        if double == number or Decimal(repr(double)) == number:
            return encode(double)
    raise CommandError(INEXACT_INTEGER)


def _describe(message: str, given: bytes) -> str:
    problem = next((text for part, text in _PROBLEMS.items() if part in message), "expected value")
    offset = _OFFSET.search(message)
    end = min(int(offset[1]) + 1, len(given)) if offset else len(given)
    line, column = given.count(b"\n", 0, end) + 1, end - given.rfind(b"\n", 0, end) - 1
    return f"{problem} at line {line} column {column}"
