"""Parses paths: JSONPath in the dialect of RedisJSON 8.2, and its legacy paths.

docs/json.md has the syntax. selection.py applies a path to a document.
"""

import re
from functools import lru_cache
from typing import Final, NoReturn

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.types.json.texts import INTEGERS, NOT_UTF8

#: Parsing a path of this length takes some milliseconds.
PATH_BYTES_MAX: Final = 8192
#: Filters and parentheses inside each other.
NESTING_MAX: Final = 32
_CACHED_BYTES_MAX: Final = 256
_CACHED_PATHS_MAX: Final = 512

_NAME: Final = re.compile(r"[\w`~+#%$^/:-]+")
_INTEGER: Final = re.compile("-?(?:[1-9][0-9]*|0)")
_STEP: Final = re.compile("[1-9][0-9]*")
_NUMBER: Final = re.compile(_INTEGER.pattern + r"(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?")
_STRING: Final = re.compile(r""""(?:[^"\\]|\\["\\])*"|'(?:[^'\\]|\\['\\])*'""")
_ESCAPE: Final = re.compile(r"\\(.)")
_OPERATOR: Final = re.compile("[<>=!]=|=~|[<>]")
_CONSTANTS: Final = {"true": True, "false": False, "null": None}
_CONSTANT: Final = re.compile("|".join(_CONSTANTS))
#: An integer with more characters is beyond 64 bits.
_INTEGER_LENGTH_MAX: Final = 21


@attrs.frozen
class Names:
    """Members of an object."""

    keys: tuple[str, ...]


@attrs.frozen
class Indexes:
    """Elements of an array."""

    keys: tuple[int, ...]


@attrs.frozen
class Descent:
    """A value and all values inside it. Another segment always follows."""


@attrs.frozen
class Children:
    """The members or elements that meet a condition, or all of them."""

    condition: Condition | None = None


Segment = Names | Indexes | slice | Descent | Children


@attrs.frozen
class Query:
    """A path in a filter, which begins at `$` or at `@`."""

    is_absolute: bool
    segments: tuple[Segment, ...]


Term = Query | str | int | float | bool | None


@attrs.frozen
class Comparison:
    """Without an operator, it tests whether `left` exists."""

    left: Term
    operator: str = ""
    right: Term = None


@attrs.frozen
class Condition:
    """True if all parts of one of the alternatives are true."""

    alternatives: tuple[tuple[Comparison | Condition, ...], ...]


@attrs.frozen
class Path:
    """Most commands reply with one value for a legacy path, and with an array for a JSONPath."""

    segments: tuple[Segment, ...]
    is_legacy: bool

    @property
    def is_static(self) -> bool:
        """Whether each segment is one name or one index."""
        return all(
            isinstance(one, (Names, Indexes)) and len(one.keys) == 1 for one in self.segments
        )


#: The path of a command that was given none.
LEGACY_ROOT: Final = Path((), is_legacy=True)


def parse_path(given: bytes) -> Path:
    """Raises CommandError if the path is malformed or too long."""
    return _cached_parse(given) if len(given) <= _CACHED_BYTES_MAX else _parse(given)


def _parse(given: bytes) -> Path:
    if len(given) > PATH_BYTES_MAX:
        raise CommandError(f"ERR JSON path is too long: at most {PATH_BYTES_MAX} bytes allowed")
    try:
        text = given.decode()
    except UnicodeDecodeError:
        raise CommandError(NOT_UTF8) from None
    if text == ".":
        return LEGACY_ROOT
    is_legacy = text[:2] not in ("$", "$.", "$[")
    if is_legacy:
        text = ("$" if text.startswith(".") else "$.") + text
    return Path(_Parser(text).parse(), is_legacy)


_cached_parse: Final = lru_cache(_CACHED_PATHS_MAX)(_parse)


class _Parser:
    """Recursive descent without backtracking. Spaces may precede each token."""

    def __init__(self, text: str) -> None:
        self._text = text
        self._at = 0
        self._nesting = 0

    def parse(self) -> tuple[Segment, ...]:
        self._expect("$")
        segments = self._segments()
        if self._at < len(self._text):
            self._fail("'.', '..', '[' or the end of the path")
        return segments

    def _segments(self) -> tuple[Segment, ...]:
        first = self._member()
        segments = [] if first is None else [first]
        while True:
            if self._take(".."):
                segments.append(Descent())
            elif not self._take("."):
                if not self._take("["):
                    return tuple(segments)
                segments.append(self._bracket())
                continue
            segment = self._bracket() if self._take("[") else self._member()
            if segment is None:
                self._fail("a name, '*' or '['")
            segments.append(segment)

    def _member(self) -> Segment | None:
        if self._take("*"):
            return Children()
        name = self._match(_NAME)
        return Names((name,)) if name else None

    def _bracket(self) -> Segment:
        """Parses what follows `[`."""
        segment: Segment
        if self._take("*"):
            segment = Children()
        elif self._take("?"):
            segment = Children(self._condition())
        elif (name := self._string()) is not None:
            segment = self._names(name)
        else:
            segment = self._indexes()
        self._expect("]")
        return segment

    def _names(self, first: str) -> Names:
        names = [first]
        while self._take(","):
            if (name := self._string()) is None:
                self._fail("a string")
            names.append(name)
        return Names(tuple(names))

    def _indexes(self) -> Indexes | slice:
        index = self._index(_INTEGER)
        if self._take(":"):
            end = self._index(_INTEGER)
            return slice(index, end, self._index(_STEP) if self._take(":") else None)
        if index is None:
            self._fail("an index, a slice, a string, '*' or '?'")
        indexes = [index]
        while self._take(","):
            if (index := self._index(_INTEGER)) is None:
                self._fail("an index")
            indexes.append(index)
        return Indexes(tuple(indexes))

    def _index(self, pattern: re.Pattern[str]) -> int | None:
        digits = self._match(pattern)
        # An index without its further digits is still outside of every array.
        return int(digits[:_INTEGER_LENGTH_MAX]) if digits else None

    def _condition(self) -> Condition:
        self._nesting += 1
        if self._nesting > NESTING_MAX:
            raise CommandError(f"ERR JSON path has more than {NESTING_MAX} nested filters")
        alternatives = [[self._part()]]
        while True:
            if self._take("||"):
                alternatives.append([])
            elif not self._take("&&"):
                break
            alternatives[-1].append(self._part())
        self._nesting -= 1
        return Condition(tuple(map(tuple, alternatives)))

    def _part(self) -> Comparison | Condition:
        if self._take("("):
            condition = self._condition()
            self._expect(")")
            return condition
        left, operator = self._term(), self._match(_OPERATOR)
        return Comparison(left, operator, self._term() if operator else None)

    def _term(self) -> Term:
        for start in "@$":
            if self._take(start):
                return Query(start == "$", self._segments())
        if number := self._match(_NUMBER):
            is_integer = len(number) <= _INTEGER_LENGTH_MAX and _INTEGER.fullmatch(number)
            return int(number) if is_integer and int(number) in INTEGERS else float(number)
        if constant := self._match(_CONSTANT):
            return _CONSTANTS[constant]
        if (string := self._string()) is None:
            self._fail("'@', '$', a number, a string, true, false or null")
        return string

    def _string(self) -> str | None:
        quoted = self._match(_STRING)
        return _ESCAPE.sub(r"\1", quoted[1:-1]) if quoted else None

    def _match(self, pattern: re.Pattern[str]) -> str:
        """Returns the next token if it matches, otherwise an empty string."""
        self._skip_spaces()
        found = pattern.match(self._text, self._at)
        if found is None:
            return ""
        self._at = found.end()
        return found[0]

    def _take(self, token: str) -> bool:
        self._skip_spaces()
        is_next = self._text.startswith(token, self._at)
        self._at += len(token) * is_next
        return is_next

    def _skip_spaces(self) -> None:
        while self._text.startswith(" ", self._at):
            self._at += 1

    def _expect(self, token: str) -> None:
        if not self._take(token):
            self._fail(f"'{token}'")

    def _fail(self, expected: str) -> NoReturn:
        raise CommandError(
            f"Error occurred at position {self._at}, expected one of the following: {expected}"
        )
