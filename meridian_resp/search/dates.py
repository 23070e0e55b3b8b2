"""The date functions of expressions. Times are Unix times in seconds, and dates are in UTC.

As in RediSearch, a time or format that cannot be converted gives None.
"""

import re
from collections.abc import Callable, Mapping
from datetime import UTC, datetime, timedelta
from typing import Final

_EPOCH: Final = datetime(1970, 1, 1, tzinfo=UTC)
_TEXT_BYTES_MAX: Final = 256
_DIRECTIVE: Final = re.compile(r"%.")
_YEARS: Final = frozenset(["%Y", "%y", "%G", "%c", "%x"])
#: What the C library reads, but Python does not.
_SHORTHANDS: Final = {
    "%F": "%Y-%m-%d", "%T": "%H:%M:%S", "%R": "%H:%M", "%D": "%m/%d/%y", "%e": "%d", "%h": "%b",
}  # fmt: skip
_REST: Final = "unconverted data remains: "

#: Months and the days of a year count from 0, and weeks begin with Sunday.
PARTS: Final[Mapping[bytes, Callable[[datetime], float]]] = {
    b"minute": lambda one: one.replace(second=0).timestamp(),
    b"hour": lambda one: one.replace(minute=0, second=0).timestamp(),
    b"day": lambda one: one.replace(hour=0, minute=0, second=0).timestamp(),
    b"month": lambda one: one.replace(day=1, hour=0, minute=0, second=0).timestamp(),
    b"year": lambda one: one.year,
    b"monthofyear": lambda one: one.month - 1,
    b"dayofyear": lambda one: one.timetuple().tm_yday - 1,
    b"dayofmonth": lambda one: one.day,
    b"dayofweek": lambda one: one.isoweekday() % 7,
}


def part_of(name: bytes, seconds: float | None) -> float | None:
    date = None if seconds is None or seconds < 0 else _date(seconds)
    return None if date is None else float(PARTS[name](date))


def format_time(seconds: float | None, layout: bytes) -> bytes | None:
    date = None if seconds is None else _date(seconds)
    if date is None or len(layout) > _TEXT_BYTES_MAX:
        return None
    own = {"%s": str(int(date.timestamp()))}  # the C library would use the local time zone
    try:
        return date.strftime(_replaced(layout, own)).encode() or None
    except ValueError:
        return None


def parse_time(given: bytes, layout: bytes) -> float | None:
    """Ignores text after the date, and the offset of a time zone."""
    if len(layout) > _TEXT_BYTES_MAX:
        return None
    text = given[:_TEXT_BYTES_MAX].decode("utf-8", "replace")
    try:
        pattern, year = _replaced(layout, _SHORTHANDS), ""
        if _YEARS.isdisjoint(_DIRECTIVE.findall(pattern)):
            # Python 3.13 deprecates a day without a year, and 3.15 refuses it.
            pattern, year = "%Y;" + pattern, "1900;"
        return datetime.strptime(year + text, pattern).replace(tzinfo=UTC).timestamp()
    except (ValueError, re.error) as failure:
        if not str(failure).startswith(_REST):
            return None
        return parse_time(text[: len(_REST) - len(str(failure))].encode(), layout)


def _date(seconds: float) -> datetime | None:
    try:
        return _EPOCH + timedelta(seconds=int(seconds))
    except OverflowError, ValueError:
        return None


def _replaced(layout: bytes, directives: Mapping[str, str]) -> str:
    return _DIRECTIVE.sub(lambda found: directives.get(found[0], found[0]), layout.decode())
