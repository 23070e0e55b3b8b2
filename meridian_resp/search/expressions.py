"""The expressions of APPLY and FILTER in FT.AGGREGATE."""

import math
import operator
import re
from collections.abc import Callable, Generator, Iterator, Mapping
from functools import partial
from itertools import chain, islice
from types import GeneratorType
from typing import Any, Final, NoReturn, cast

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.numbers import parse_double
from meridian_resp.search import dates
from meridian_resp.search.arguments import Budget, shown, unsupported
from meridian_resp.search.points import distance_m, point
from meridian_resp.search.words import unescape

#: A value in a row of a result.
type Value = bytes | float | list[bytes | float] | None
Values = Mapping[bytes, Value]
#: A function that may take long yields the steps of each piece of its work.
type _Costs = Generator[int, None, Value]

_BYTES_MAX: Final = 64 << 10
_TOKENS_MAX: Final = 1024
_PARTS_MAX: Final = 4096
_NESTING_MAX: Final = 64
_TEXT_BYTES_MAX: Final = 1 << 20
#: Limits the memory of the values of one row, and the time of one operation.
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
    b"+": operator.add, b"-": operator.sub, b"*": operator.mul, b"%": math.fmod,
    b"/": lambda one, other: one / other if other else one * math.copysign(math.inf, other),
}  # fmt: skip
#: The binary operators, from the loosest to the tightest.
_LEVELS: Final = ((b"||",), (b"&&",), (*_COMPARISONS,), (b"+", b"-"), (b"*", b"/", b"%"))
_COMPARISON_LEVEL: Final = 2
_MATH: Final[Mapping[bytes, Callable[[float], float]]] = {
    b"abs": abs,
    b"ceil": lambda one: one if math.isinf(one) else math.ceil(one),
    b"floor": lambda one: one if math.isinf(one) else math.floor(one),
    b"sqrt": math.sqrt,
    b"exp": math.exp,
    b"log": lambda one: math.log(one) if one else -math.inf,
    b"log2": lambda one: math.log2(one) if one else -math.inf,
    b"to_number": float,
}


class EvaluationError(CommandError):
    """A value is missing, too large, or of the wrong type."""


def number_in(value: Value) -> float | None:
    if isinstance(value, bytes):
        return parse_double(value) if len(value) < 400 else None
    return value if isinstance(value, float) else None


def text_of(value: Value) -> bytes:
    """Numbers have 12 digits, as in RediSearch."""
    if isinstance(value, float):
        return b"%d" % value if value.is_integer() and abs(value) < 2**63 else b"%.12g" % value
    if not isinstance(value, bytes):
        raise EvaluationError("Invalid type of an argument: expected a string")
    return value


def _calculate(function: Callable[..., float], *values: Value) -> float:
    numbers = [number_in(value) for value in values]
    if None in numbers:
        raise EvaluationError("Could not convert value to a number")
    try:
        return float(function(*numbers))
    except OverflowError:
        return math.inf
    except ValueError:
        return math.nan


def _raise(base: float, exponent: float) -> float:
    try:
        return base**exponent if not base else math.pow(base, exponent)
    except ArithmeticError:
        return math.copysign(math.inf, base) if exponent % 2 == 1 else math.inf


def _compare(sign: bytes, left: Value, right: Value) -> float:
    """As in RediSearch, NULL is less than any other value."""
    pair: tuple[Any, Any] = left, right
    if left is None or right is None:
        pair = left is not None, right is not None
    elif isinstance(left, float) or isinstance(right, float):
        pair = number_in(left), number_in(right)
    if None not in pair and not isinstance(pair[0], list) and not isinstance(pair[1], list):
        return float(_COMPARISONS[sign](*pair))
    if sign not in (b"==", b"!="):
        raise EvaluationError(f"Could not convert value to a number for `{sign.decode()}`")
    return float((left == right) == (sign == b"=="))


def _occurrences(text: Value, part: Value) -> _Costs:
    """They may overlap."""
    whole, sought = text_of(text), text_of(part)
    count = start = 0
    while (found := whole.find(sought, start)) >= 0:
        yield 1 + (found - start + len(sought)) // 256
        count, start = count + 1, found + 1
    return float(count)


def _substring(text: Value, start: Value, count: Value) -> bytes:
    first, length = [_calculate(math.trunc, one) for one in (start, count)]
    if not math.isfinite(first + length):
        raise EvaluationError("Could not convert value to a number")
    return text_of(text)[int(first) :][: int(length)]


def _format(layout: Value, *values: Value) -> bytes:
    pieces = re.split(rb"(%.?)", text_of(layout), maxsplit=_PARTS_MAX)
    left = list(reversed(values))
    for at in range(1, len(pieces), 2):
        if pieces[at] == b"%%":
            pieces[at] = b"%"
        elif pieces[at] == b"%s" and left:
            pieces[at] = b"(null)" if (value := left.pop()) is None else text_of(value)
        else:
            raise EvaluationError("Bad format string, or not enough arguments for it")
    if sum(map(len, pieces)) > _TEXT_BYTES_MAX:
        raise EvaluationError(f"ERR format() may return at most {_TEXT_BYTES_MAX} bytes")
    return b"".join(pieces)


def _split(text: Value, separators: Value = b",", strip: Value = b" ") -> Value:
    if len(text_of(text)) > _TEXT_BYTES_MAX:
        raise EvaluationError(f"ERR split() takes at most {_TEXT_BYTES_MAX} bytes")
    marks = text_of(separators)[:256] or b","
    pieces = text_of(text).translate(bytes.maketrans(marks, marks[:1] * len(marks)))
    if pieces.count(marks[:1]) >= _PARTS_MAX:
        raise EvaluationError(f"ERR split() may return at most {_PARTS_MAX} parts")
    return [one for piece in pieces.split(marks[:1]) if (one := piece.strip(text_of(strip)[:256]))]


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
_FUNCTIONS: Final[Mapping[bytes, tuple[int, int, Callable[..., Value | _Costs]]]] = {
    b"lower": (1, 1, lambda one: one.lower() if isinstance(one, bytes) else None),
    b"upper": (1, 1, lambda one: one.upper() if isinstance(one, bytes) else None),
    b"strlen": (1, 1, lambda one: float(len(text_of(one)))),
    b"to_str": (1, 1, lambda one: b"" if one is None else text_of(one)),
    b"startswith": (2, 2, lambda one, start: float(text_of(one).startswith(text_of(start)))),
    b"contains": (2, 2, _occurrences),
    b"substr": (3, 3, _substring),
    b"format": (1, _TOKENS_MAX, _format),
    b"split": (1, 3, _split),
    b"geodistance": (2, 4, _distance),
    b"timefmt": (1, 2, lambda one, how=b"%FT%TZ": dates.format_time(number_in(one), text_of(how))),
    b"parsetime": (2, 2, lambda one, how: dates.parse_time(text_of(one), text_of(how))),
    **{name: (1, 1, partial(_calculate, function)) for name, function in _MATH.items()},
    **{name: (1, 1, _date_part(name)) for name in dates.PARTS},
}
#: Of functions that take much longer than others: steps, and the bytes of text for another step.
_COSTS: Final = {
    b"geodistance": (10, 256), b"timefmt": (10, 16), b"parsetime": (50, 1), b"format": (4, 16),
    b"split": (4, 64),
}  # fmt: skip


@attrs.frozen
class _Call:
    """Replaces the last `count` values of the stack by the result of a function."""

    function: Callable[..., Value | _Costs]
    count: int
    steps: int = 2
    bytes_per_step: int = 256


@attrs.frozen
class _Read:
    """Puts a property on the stack. Unless it `is_required`, a missing one is None."""

    name: bytes
    is_required: bool = True


@attrs.frozen
class _Skip:
    """Skips operations. With `condition`, it takes a value and skips if that is its truth."""

    count: int
    condition: bool | None = None


type _Program = list[_Call | _Read | _Skip]


@attrs.frozen
class Expression:
    """A program for a stack machine, so that the evaluation can pause after any operation.

    Attributes:
        names: the properties that it reads, once for each use.
        levels: its nesting.
    """

    program: _Program
    names: list[bytes]
    text: bytes
    levels: int

    def is_too_large(self, properties_bytes: int) -> bool:
        """Each level may process all properties and the text."""
        return (properties_bytes + len(self.text)) * self.levels > _EVALUATED_BYTES_MAX

    def evaluate(self, values: Values, budget: Budget) -> Steps[Value]:
        """Raises EvaluationError, and the errors of the budget."""
        stack: list[Value] = []
        operations = iter(self.program)
        for operation in operations:
            steps = 1
            if isinstance(operation, _Read):
                if operation.is_required and operation.name not in values:
                    raise EvaluationError(
                        "Could not find the value for a parameter name, consider using EXISTS if "
                        f"applicable for {shown(operation.name)}"
                    )
                stack.append(values.get(operation.name))
            elif isinstance(operation, _Call):
                given = stack[len(stack) - operation.count :]
                result = operation.function(*given)
                if isinstance(result, GeneratorType):
                    result = yield from _in_slices(result, budget)
                stack[len(stack) - operation.count :] = [cast("Value", result)]
                size = sum([len(one) for one in (*given, result) if isinstance(one, bytes)])
                steps = operation.steps + size // operation.bytes_per_step
                steps += len(result) if isinstance(result, list) else 0
            elif operation.condition is None or bool(stack.pop()) == operation.condition:
                next(islice(operations, operation.count, operation.count), None)
            if budget.spend(steps):
                yield
        return stack[0]


def _in_slices(costs: _Costs, budget: Budget) -> Steps[Value]:
    try:
        while True:
            if budget.spend(next(costs)):
                yield
    except StopIteration as stop:
        result: Value = stop.value
        return result


def parse_expression(text: bytes) -> Expression:
    tokens = list(_tokens(text)) if len(text) <= _BYTES_MAX else None
    if tokens is None or len(tokens) > _TOKENS_MAX:
        raise CommandError("ERR The expression is too long")
    names = [unescape(token[1:]) for token in tokens if token.startswith(b"@")]
    parser = _Parser(tokens)
    return Expression(parser.parse(), names, text, parser.levels)


def _tokens(text: bytes) -> Iterator[bytes]:
    """Ends at a quote that is not closed, because each further one would scan the rest again."""
    for found in _TOKEN.finditer(text.strip()):
        yield found[1]
        if found[1] in (b"'", b'"'):
            return


def _constant(value: Value) -> _Program:
    return [_Call(lambda: value, 0, 1)]


def _choice(if_true: _Program, if_false: _Program) -> _Program:
    """Follows the program of a condition."""
    return [_Skip(len(if_true) + 1, False), *if_true, _Skip(len(if_false)), *if_false]


class _Parser:
    """The precedences are those of Redis 8."""

    def __init__(self, tokens: list[bytes]) -> None:
        self._left = [b"", *reversed(tokens)]
        self._nesting = self.levels = 0

    def parse(self) -> _Program:
        program = self._binary(0)
        self._expect(b"")
        return program

    def _fail(self) -> NoReturn:
        raise CommandError(f"Syntax error in an expression near '{shown(self._left[-1])}'")

    def _expect(self, token: bytes) -> None:
        if self._left[-1] != token:
            self._fail()
        self._left.pop()

    def _binary(self, level: int) -> _Program:
        if level == len(_LEVELS):
            return self._power()
        program = self._binary(level + 1)
        while self._left[-1] in _LEVELS[level]:
            sign, right = self._left.pop(), self._binary(level + 1)
            if sign in (b"||", b"&&"):
                right.append(_Call(lambda one: float(bool(one)), 1))
                is_or = sign == b"||"
                program += (
                    _choice(_constant(1.0), right) if is_or else _choice(right, _constant(0.0))
                )
            elif sign in _COMPARISONS:
                program += [*right, _Call(partial(_compare, sign), 2)]
            else:
                program += [*right, _Call(partial(_calculate, _ARITHMETIC[sign]), 2)]
        return program

    def _power(self) -> _Program:
        """`a ^ b ^ c` is `a ^ (b ^ c)`."""
        program, count = self._operand(), 0
        while self._left[-1] == b"^":
            self._left.pop()
            program += self._operand()
            count += 1
        return program + [_Call(partial(_calculate, _raise), 2)] * count

    def _operand(self) -> _Program:
        self._nesting += 1
        self.levels = max(self.levels, self._nesting)
        if self._nesting > _NESTING_MAX:
            raise CommandError(f"ERR The expression has more than {_NESTING_MAX} levels")
        if not self._left[-1]:
            self._fail()
        program = self._starting_with(self._left.pop())
        self._nesting -= 1
        return program

    def _starting_with(self, token: bytes) -> _Program:
        if token == b"(":
            inner = self._binary(0)
            self._expect(b")")
            return inner
        if token == b"!":  # `!a == b` is `!(a == b)`
            return [*self._binary(_COMPARISON_LEVEL), _Call(lambda one: float(not one), 1)]
        if token == b"-":
            return [*self._operand(), _Call(partial(_calculate, operator.neg), 1)]
        if token.startswith(b"@") and len(token) > 1:
            return [_Read(unescape(token[1:]))]
        if self._left[-1] == b"(":
            return self._call(token.lower())
        constant: Value = parse_double(token)
        if token[:1] in b"'\"" and len(token) > 1:
            constant = unescape(token[1:-1])
        elif constant is None and token.upper() != b"NULL":
            self._left.append(token)
            self._fail()
        return _constant(constant)

    def _call(self, name: bytes) -> _Program:
        self._expect(b"(")
        if name == b"exists" and self._left[-1].startswith(b"@"):
            wanted = _Read(unescape(self._left.pop()[1:]), is_required=False)
            self._expect(b")")
            return [wanted, _Call(lambda one: float(one is not None), 1)]
        parts = [self._binary(0)]
        while self._left[-1] == b",":
            self._left.pop()
            parts.append(self._binary(0))
        self._expect(b")")
        least, most, function = _FUNCTIONS.get(name, (0, 0, text_of))
        if not least <= len(parts) <= most:
            raise unsupported(f"The function {shown(name)} with {len(parts)} arguments")
        return [*chain.from_iterable(parts), _Call(function, len(parts), *_COSTS.get(name, ()))]
