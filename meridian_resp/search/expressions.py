"""The expressions of APPLY and FILTER in FT.AGGREGATE."""

from __future__ import annotations

import math
import operator
import re
from collections.abc import Callable, Mapping
from typing import Any, Final, NoReturn, TypeAlias

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.protocol.numbers import parse_double
from meridian_resp.search import dates
from meridian_resp.search.arguments import shown, unsupported
from meridian_resp.search.points import distance_m, point
from meridian_resp.search.words import lower, unescape

#: A value in a row of a result.
Value: TypeAlias = bytes | float | list[bytes | float] | None
Values = Mapping[bytes, Value]
_Function = Callable[[Values], Value]

_BYTES_MAX: Final = 64 << 10
_TOKENS_MAX: Final = 1024
_PARTS_MAX: Final = 4096
_NESTING_MAX: Final = 64
_TEXT_BYTES_MAX: Final = 1 << 20
#: An expression is evaluated for a row without a pause.
_EVALUATED_BYTES_MAX: Final = 16 << 20
_TOKEN: Final = re.compile(
    rb"""\s*+(@(?:[\w\x80-\xff]|\\.)++|\d++(?:\.\d++)?(?:[eE][+-]?\d++)?|\w++"""
    rb"""|"(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\.)*+'|[<>=!]=|&&|\|\||\S)""",
    re.DOTALL,
)
_COMPARISONS: Final = {
    b"==": operator.eq, b"!=": operator.ne, b"<": operator.lt, b"<=": operator.le,
    b">": operator.gt, b">=": operator.ge,
}  # fmt: skip
_ARITHMETIC: Final[Mapping[bytes, Callable[[float, float], float]]] = {
    b"+": operator.add, b"-": operator.sub, b"*": operator.mul, b"/": operator.truediv,
    b"%": math.fmod, b"^": math.pow,
}  # fmt: skip
#: The binary operators, from the loosest to the tightest.
_LEVELS: Final = ((b"||",), (b"&&",), (*_COMPARISONS,), (b"+", b"-"), (b"*", b"/", b"%"), (b"^",))
_MATH: Final[Mapping[bytes, Callable[[float], float]]] = {
    b"abs": abs, b"ceil": math.ceil, b"floor": math.floor, b"sqrt": math.sqrt, b"exp": math.exp,
    b"log": math.log, b"log2": math.log2, b"to_number": float,
}  # fmt: skip


def number_in(value: Value) -> float | None:
    if isinstance(value, bytes):
        return parse_double(value) if len(value) < 400 else None
    return value if isinstance(value, float) else None


def text_of(value: Value) -> bytes:
    """Numbers have 12 digits, as in RediSearch."""
    if isinstance(value, float):
        return b"%d" % value if value.is_integer() and abs(value) < 2**63 else b"%.12g" % value
    if not isinstance(value, bytes):
        raise CommandError("Invalid type of an argument: expected a string")
    return value


def _calculate(function: Callable[..., float], *values: Value) -> float:
    numbers = [number_in(value) for value in values]
    if None in numbers:
        raise CommandError("Could not convert value to a number")
    try:
        return float(function(*numbers))
    except (ArithmeticError, ValueError):
        return math.nan


def _compare(sign: bytes, left: Value, right: Value) -> bool:
    pair: tuple[Any, Any] = left, right
    if isinstance(left, float) or isinstance(right, float):
        pair = number_in(left), number_in(right)
    if None in pair or isinstance(left, list) or isinstance(right, list):
        return sign in (b"==", b"!=") and (left == right) == (sign == b"==")
    return bool(_COMPARISONS[sign](*pair))


def _substring(text: Value, start: Value, count: Value) -> bytes:
    first, length = [_calculate(math.trunc, one) for one in (start, count)]
    if math.isnan(first + length):
        raise CommandError("Could not convert value to a number")
    rest = text_of(text)[int(first) :]
    return rest[: int(length)] if length >= 0 else rest[: max(len(rest) + int(length) + 1, 0)]


def _format(layout: Value, *values: Value) -> bytes:
    pieces = re.split(rb"(%.?)", text_of(layout), maxsplit=_PARTS_MAX)
    left = list(reversed(values))
    for at in range(1, len(pieces), 2):
        if pieces[at] == b"%%":
            pieces[at] = b"%"
        elif pieces[at] == b"%s" and left:
            pieces[at] = b"(null)" if (value := left.pop()) is None else text_of(value)
        else:
            raise CommandError("Bad format string, or not enough arguments for it")
    if sum(map(len, pieces)) > _TEXT_BYTES_MAX:
        raise CommandError(f"ERR format() may return at most {_TEXT_BYTES_MAX} bytes")
    return b"".join(pieces)


def _split(text: Value, separators: Value = b",", strip: Value = b" ") -> Value:
    marks = text_of(separators)[:256] or b","
    pieces = text_of(text).translate(bytes.maketrans(marks, marks[:1] * len(marks)))
    if pieces.count(marks[:1]) >= _PARTS_MAX:
        raise CommandError(f"ERR split() may return at most {_PARTS_MAX} parts")
    return [one for piece in pieces.split(marks[:1]) if (one := piece.strip(text_of(strip)[:256]))]


def _upper(text: bytes) -> bytes:
    return text.decode("utf-8", "surrogateescape").upper().encode("utf-8", "surrogateescape")


def _distance(*values: Value) -> float:
    """Each of the two points is one text or two numbers."""
    left, points = [None, *reversed(values)], []
    try:
        while len(left) > 1:
            longitude = number_in(first := left.pop())
            if longitude is None and isinstance(first, bytes):
                points.append(point(first))
            elif longitude is None or (latitude := number_in(left.pop())) is None:
                return math.nan
            else:
                points.append((longitude, latitude))
        return round(distance_m(*points), 2) if len(points) == 2 else math.nan
    except ValueError:
        return math.nan


def _date_part(name: bytes) -> Callable[[Value], Value]:
    return lambda one: dates.part_of(name, number_in(one))


#: By name: the least and the most arguments, and the function.
_FUNCTIONS: Final[Mapping[bytes, tuple[int, int, Callable[..., Value]]]] = {
    b"lower": (1, 1, lambda one: lower(one) if isinstance(one, bytes) else None),
    b"upper": (1, 1, lambda one: _upper(one) if isinstance(one, bytes) else None),
    b"strlen": (1, 1, lambda one: float(len(text_of(one)))),
    b"to_str": (1, 1, text_of),
    b"startswith": (2, 2, lambda one, start: float(text_of(one).startswith(text_of(start)))),
    b"contains": (2, 2, lambda one, part: float(text_of(one).count(text_of(part)))),
    b"substr": (3, 3, _substring),
    b"format": (1, _TOKENS_MAX, _format),
    b"split": (1, 3, _split),
    b"geodistance": (2, 4, _distance),
    b"timefmt": (1, 2, lambda one, how=b"%FT%TZ": dates.format_time(number_in(one), text_of(how))),
    b"parsetime": (2, 2, lambda one, how: dates.parse_time(text_of(one), text_of(how))),
    **{name: (1, 1, _date_part(name)) for name in dates.PARTS},
}
#: Steps of the functions that take much longer than others.
_STEPS: Final = {b"geodistance": 10, b"timefmt": 10, b"parsetime": 50}


@attrs.frozen
class Expression:
    """`evaluate` raises CommandError.

    Attributes:
        names: the properties that it reads, once for each use.
        levels: its nesting.
    """

    evaluate: _Function
    names: list[bytes]
    steps: int
    text: bytes
    levels: int

    def work_bytes(self, properties_bytes: int) -> int:
        """Each level may process all properties and the text. Raises CommandError."""
        size = (properties_bytes + len(self.text)) * self.levels
        if size > _EVALUATED_BYTES_MAX:
            raise CommandError("ERR An expression would process too much text for one row")
        return size


def parse_expression(text: bytes) -> Expression:
    tokens = _TOKEN.findall(text.strip()) if len(text) <= _BYTES_MAX else None
    if tokens is None or len(tokens) > _TOKENS_MAX:
        raise CommandError("ERR The expression is too long")
    names = [unescape(token[1:]) for token in tokens if token.startswith(b"@")]
    parser = _Parser(tokens)
    steps = sum([_STEPS.get(token.lower(), 2) for token in tokens])
    return Expression(parser.parse(), names, steps, text, parser.levels)


class _Parser:
    def __init__(self, tokens: list[bytes]) -> None:
        self._left = [b"", *reversed(tokens)]
        self._nesting = self.levels = 0

    def parse(self) -> _Function:
        function = self._binary(0)
        self._expect(b"")
        return function

    def _fail(self) -> NoReturn:
        raise CommandError(f"Syntax error in an expression near '{shown(self._left[-1])}'")

    def _expect(self, token: bytes) -> None:
        if self._left[-1] != token:
            self._fail()
        self._left.pop()

    def _binary(self, level: int) -> _Function:
        if level == len(_LEVELS):
            return self._operand()
        first, rest = self._binary(level + 1), []
        while self._left[-1] in _LEVELS[level]:
            rest.append((self._left.pop(), self._binary(level + 1)))

        def evaluate(values: Values) -> Value:
            result = first(values)
            for sign, other in rest:
                if sign == b"||":
                    result = float(bool(result or other(values)))
                elif sign == b"&&":
                    result = float(bool(result and other(values)))
                elif sign in _COMPARISONS:
                    result = float(_compare(sign, result, other(values)))
                else:
                    result = _calculate(_ARITHMETIC[sign], result, other(values))
            return result

        return evaluate if rest else first

    def _operand(self) -> _Function:
        self._nesting += 1
        self.levels = max(self.levels, self._nesting)
        if self._nesting > _NESTING_MAX:
            raise CommandError(f"ERR The expression has more than {_NESTING_MAX} levels")
        if not self._left[-1]:
            self._fail()
        function = self._starting_with(self._left.pop())
        self._nesting -= 1
        return function

    def _starting_with(self, token: bytes) -> _Function:
        if token == b"(":
            inner = self._binary(0)
            self._expect(b")")
            return inner
        if token in (b"!", b"-"):
            inner = self._operand()
            if token == b"!":
                return lambda values: float(not inner(values))
            return lambda values: _calculate(operator.neg, inner(values))
        if token.startswith(b"@") and len(token) > 1:
            return _property(unescape(token[1:]))
        if self._left[-1] == b"(":
            return self._call(token.lower())
        constant: Value = parse_double(token)
        if token[:1] in b"'\"" and len(token) > 1:
            constant = unescape(token[1:-1])
        elif constant is None and token.upper() != b"NULL":
            self._left.append(token)
            self._fail()
        return lambda values: constant

    def _call(self, name: bytes) -> _Function:
        self._expect(b"(")
        if name == b"exists" and self._left[-1].startswith(b"@"):
            wanted = unescape(self._left.pop()[1:])
            self._expect(b")")
            return lambda values: float(values.get(wanted) is not None)
        parts = [self._binary(0)]
        while self._left[-1] == b",":
            self._left.pop()
            parts.append(self._binary(0))
        self._expect(b")")
        if name in _MATH and len(parts) == 1:
            return lambda values: _calculate(_MATH[name], parts[0](values))
        least, most, function = _FUNCTIONS.get(name, (0, 0, text_of))
        if not least <= len(parts) <= most:
            raise unsupported(f"The function {shown(name)} with {len(parts)} arguments")
        return lambda values: function(*[part(values) for part in parts])


def _property(name: bytes) -> _Function:
    def evaluate(values: Values) -> Value:
        if name not in values:
            raise CommandError(
                "Could not find the value for a parameter name, consider using EXISTS if "
                f"applicable for {shown(name)}"
            )
        return values[name]

    return evaluate
