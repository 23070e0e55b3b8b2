"""Builds the leaves of a query: tags, ranges, circles and patterns."""

import math
import re
from collections.abc import Sequence
from functools import partial
from typing import Final

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.glob import Matcher, matcher
from meridian_resp.search.points import LATITUDE_MAX, distance_m
from meridian_resp.search.query import Check, Node, Not, Pattern
from meridian_resp.search.records import Cell
from meridian_resp.search.schema import Field, Type

_METERS: Final = {b"m": 1.0, b"km": 1000.0, b"mi": 1609.34, b"ft": 0.3048}
_FUZZY_BYTES_MAX: Final = 64
_BRACKET: Final = re.compile(rb"(\\.)|\[", re.DOTALL)
_WIDE_LETTER: Final = re.compile(rb"[\x80-\xff][\x80-\xbf]{0,3}")
_WIDE_LETTERS_MAX: Final = 127
#: Limit of the length of a term times that of a pattern between its first and last star.
_SEARCH_COST_MAX: Final = 16 << 20


def tagged(field: Field, tags: set[bytes]) -> Node:
    return Check(
        field,
        lambda cell: not tags.isdisjoint(cell.terms),
        lambda plan: [plan.exactly(field, tag) for tag in tags],
    )


def between(field: Field, start: tuple[float, bool], end: tuple[float, bool]) -> Node:
    """Each bound is a number, and whether it is excluded."""
    low, high = start[0], end[0]
    excluded = [number for number, is_excluded in (start, end) if is_excluded]

    def passes(cell: Cell) -> bool:
        for number in cell.terms:  # noqa: SIM110 # a generator would double the time
            if low <= number <= high and number not in excluded:
                return True
        return False

    return Check(field, passes, lambda plan: plan.between(field, low, high))


def compared(field: Field, operator: bytes, number: float) -> Node:
    bound = number, not operator.endswith(b"=")
    start = (-math.inf, False) if operator.startswith(b"<") else bound
    end = (math.inf, False) if operator.startswith(b">") else bound
    node = between(field, start, end)
    return Not(node) if operator == b"!=" else node


def around(field: Field, longitude: float, latitude: float, radius: float, unit: bytes) -> Node:
    if unit.lower() not in _METERS:
        raise CommandError("Invalid GeoFilter unit")
    if abs(longitude) > 180 or abs(latitude) > LATITUDE_MAX or radius <= 0:
        raise CommandError("Invalid GeoFilter lat/lon or radius")
    center, meters = (longitude, latitude), radius * _METERS[unit.lower()]
    return Check(field, lambda cell: any(distance_m(center, one) <= meters for one in cell.terms))


def affixed(fields: Sequence[Field], text: bytes, is_suffix: bool, is_prefix: bool) -> Pattern:
    if is_suffix and is_prefix:
        return Pattern(fields, lambda term: text in term)
    if is_suffix:
        return Pattern(fields, lambda term: term.endswith(text))
    return Pattern(fields, lambda term: term.startswith(text), prefix=text)


def wildcard(fields: Sequence[Field], pattern: bytes) -> Pattern:
    """`*` is any text. `?` is any letter of a word, or as in RediSearch any byte of a tag."""
    escaped = _BRACKET.sub(lambda found: found[1] or b"\\[", pattern)
    cost = 2 + len(pattern) // 8
    if b"?" not in pattern or any(field.type is Type.TAG for field in fields):
        return Pattern(fields, _limited_matcher(escaped), cost=cost)
    # The matcher compares bytes, so each letter beyond ASCII becomes one byte.
    letters = dict.fromkeys(_WIDE_LETTER.findall(pattern))
    if len(letters) > _WIDE_LETTERS_MAX:
        raise CommandError(f"ERR A pattern may have {_WIDE_LETTERS_MAX} letters beyond ASCII")
    codes = {letter: bytes([code]) for code, letter in enumerate(letters, 0x80)}
    narrow = partial(_WIDE_LETTER.sub, lambda found: codes.get(found[0], b"\xff"))
    matches = _limited_matcher(narrow(escaped))
    return Pattern(fields, lambda term: matches(narrow(term)), cost=cost + 2)


def _limited_matcher(pattern: bytes) -> Matcher:
    """A part between stars is tried at each position of a term, which cannot be done in slices."""
    matches, inner_bytes = matcher(pattern), pattern.rfind(b"*") - pattern.find(b"*")

    def passes(term: bytes) -> bool:
        if inner_bytes * len(term) > _SEARCH_COST_MAX:
            raise CommandError("ERR The pattern needs too much work for a long word or tag")
        return matches(term)

    return passes if inner_bytes else matches


def similar(fields: Sequence[Field], word: bytes, edits: int) -> Pattern:
    """Matches words within a Levenshtein distance."""
    if len(word) > _FUZZY_BYTES_MAX:
        raise CommandError(f"ERR A fuzzy word may have at most {_FUZZY_BYTES_MAX} bytes")
    wanted = word.decode("utf-8", "surrogateescape")

    def passes(term: bytes) -> bool:
        letters = term.decode("utf-8", "surrogateescape")
        if abs(len(letters) - len(wanted)) > edits:
            return False
        row = list(range(len(wanted) + 1))
        for letter in letters:
            above, row = row, [row[0] + 1]
            for at, other in enumerate(wanted):
                row.append(min(row[at] + 1, above[at + 1] + 1, above[at] + (letter != other)))
            if min(row) > edits:
                return False
        return row[-1] <= edits

    return Pattern(fields, passes, cost=4 * len(wanted) + 1)
