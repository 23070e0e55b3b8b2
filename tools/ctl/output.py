"""The output of commands: lines with a text and a JSON form, tables and numbers."""

import json
import os
import shutil
import sys
from collections import Counter
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import suppress

import attrs

from tools.connection import reason

type Value = str | int | float | bool | Sequence[Value] | Mapping[str, Value] | None

_ESCAPES = {ord("\\"): "\\\\", ord('"'): '\\"', 10: "\\n", 13: "\\r", 9: "\\t"}
_PRINTABLE = {code: chr(code) for code in range(32, 127)} | _ESCAPES
LENGTH_SHOWN_MAX = 64
#: Minimum length of abbreviated ids.
ID_CHARACTERS_MIN = 8
_GAP = "  "
_ERASE_LINE = "\r\x1b[K"


@attrs.frozen
class Line:
    """One result. The text may be empty, for JSON only, or have several lines."""

    text: str
    data: Mapping[str, Value]
    #: On a terminal, the next line overwrites this one.
    is_progress: bool = False

    def as_json(self) -> str:
        return json.dumps(self.data, ensure_ascii=True)


class Failure(Exception):
    """The command failed or found a problem. The message is for the user.

    Attributes:
        code: exit code of the program.
    """

    def __init__(self, text: str, code: int = 1) -> None:
        super().__init__(text)
        self.code = code


class OutputError(Exception):
    """Standard output failed. It is no OSError, which a command would blame on its own files."""

    def __init__(self, cause: OSError) -> None:
        self.cause = cause

    def __str__(self) -> str:
        return f"cannot write to standard output: {reason(self.cause)}"


def print_lines(lines: Iterable[Line], *, is_json: bool) -> None:
    """Prints lines as they arrive.

    An OutputError or Ctrl-C is raised in the generator, so that it can say what it leaves undone.
    """
    is_terminal = sys.stdout.isatty() and not is_json
    erase = ""
    try:
        for line in lines:
            text = line.as_json() if is_json else line.text
            text = text.encode(errors="backslashreplace").decode()  # from arguments or file names
            if line.is_progress and is_terminal:
                _write(erase + text[: shutil.get_terminal_size().columns - 1])
                erase = _ERASE_LINE
            elif text:
                _write(f"{erase}{text}\n")
                erase = ""
    except (OutputError, KeyboardInterrupt) as error:
        if isinstance(lines, Generator):
            lines.throw(error)
            lines.close()  # it has caught the error and yielded another line
        raise
    finally:
        if erase:
            with suppress(OutputError):  # the terminal may be closed
                _write("\n")


def _write(text: str) -> None:
    try:
        print(text, end="", flush=True)
    except OSError as error:
        # Otherwise Python would try again at exit, and print an error message.
        with open(os.devnull, "wb") as null:
            os.dup2(null.fileno(), sys.stdout.fileno())
        raise OutputError(error) from error


def print_remark(text: str) -> None:
    """Prints to standard error. On a terminal, the text replaces a line of progress."""
    print((_ERASE_LINE if sys.stderr.isatty() else "") + text, file=sys.stderr)


def readable(data: bytes, length_max: int | None = None) -> str:
    """Returns bytes as ASCII text, escaped as in C; a truncated text ends with `...`."""
    shown = data if length_max is None else data[:length_max]
    text = "".join(_PRINTABLE.get(code) or f"\\x{code:02x}" for code in shown)
    return text + ("..." if len(shown) < len(data) else "")


def quoted(data: bytes) -> str:
    """Returns bytes as quoted text, truncated if they are long."""
    return f'"{readable(data, LENGTH_SHOWN_MAX)}"'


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
