"""Formats text tables."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Mapping, Sequence

#: Minimum length of abbreviated ids.
ID_CHARACTERS_MIN = 8
_GAP = "  "


def table(headings: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    """Returns the lines of a table. Columns of numbers are right-aligned."""
    body = [list(row) for row in rows]
    assert all(len(row) == len(headings) for row in body), headings
    columns = [[row[at] for row in body] for at in range(len(headings))]
    cells = [
        _aligned([heading, *column], is_right=bool(column) and all(map(_is_number, column)))
        for heading, column in zip(headings, columns, strict=True)
    ]
    return "\n".join(_GAP.join(line).rstrip() for line in zip(*cells, strict=True))


def short_ids(ids: Iterable[str]) -> dict[str, str]:
    """Returns the shortest unique prefixes of ids, all of the same length."""
    known = sorted(set(ids))
    length = ID_CHARACTERS_MIN
    while len({identifier[:length] for identifier in known}) < len(known):
        length += 1
    return {identifier: identifier[:length] for identifier in known}


def labels(names: Mapping[str, str]) -> dict[str, str]:
    """Returns for each node id the name of the node if it is unique, or else a short id."""
    counts, ids = Counter(names.values()), short_ids(names)
    return {n: name if name and counts[name] == 1 else ids[n] for n, name in names.items()}


def size(count: float) -> str:
    """Formats a number of bytes."""
    for unit in ("B", "KB", "MB", "GB"):
        if count < 1024:
            return f"{decimals(count, 1)} {unit}"
        count /= 1024
    return f"{decimals(count, 1)} TB"


def duration(seconds: int) -> str:
    """Formats a time with its two largest units."""
    parts = []
    for length, unit in ((86400, "d"), (3600, "h"), (60, "min")):
        if seconds >= length:
            parts.append(f"{seconds // length} {unit}")
            seconds %= length
    return " ".join(parts[:2]) or f"{seconds} s"


def decimals(number: float | None, places: int = 2) -> str:
    """Formats a number without trailing zeros. None, which JSON uses for infinity, is `inf`."""
    if number is None:
        return "inf"
    text = f"{number:.{places}f}"
    return text.rstrip("0").rstrip(".") if "." in text else text


def plural(count: int, noun: str) -> str:
    """Returns a count with its noun: `1 node`, `2 nodes`."""
    return f"{count} {noun}" if count == 1 else f"{count} {noun}s"


def _aligned(column: list[str], *, is_right: bool) -> list[str]:
    width = max(map(len, column))
    return [text.rjust(width) if is_right else text.ljust(width) for text in column]


def _is_number(text: str) -> bool:
    return text in ("-", "inf") or text.replace(".", "", 1).removeprefix("-").isdigit()
