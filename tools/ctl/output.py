"""The output of commands: lines with a text and a JSON form."""

from __future__ import annotations

import json
import shutil
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Union

import attrs

Value = Union[str, int, float, bool, None, Sequence["Value"], Mapping[str, "Value"]]

_ESCAPES = {ord("\\"): "\\\\", ord('"'): '\\"', 10: "\\n", 13: "\\r", 9: "\\t"}
_PRINTABLE = {code: chr(code) for code in range(32, 127)} | _ESCAPES
LENGTH_SHOWN_MAX = 64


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


def print_lines(lines: Iterable[Line], *, is_json: bool) -> None:
    """Prints lines as they arrive."""
    is_terminal = sys.stdout.isatty() and not is_json
    erase = ""
    try:
        for line in lines:
            text = line.as_json() if is_json else line.text
            if line.is_progress and is_terminal:
                print(erase + text[: shutil.get_terminal_size().columns - 1], end="", flush=True)
                erase = "\r\x1b[K"
            elif text:
                print(erase + text, flush=True)
                erase = ""
    finally:
        if erase:
            print()


def readable(data: bytes, length_max: int | None = None) -> str:
    """Returns bytes as ASCII text, escaped as in C; a truncated text ends with `...`."""
    shown = data if length_max is None else data[:length_max]
    text = "".join(_PRINTABLE.get(code) or f"\\x{code:02x}" for code in shown)
    return text + ("..." if len(shown) < len(data) else "")


def quoted(data: bytes) -> str:
    """Returns bytes as quoted text, truncated if they are long."""
    return f'"{readable(data, LENGTH_SHOWN_MAX)}"'
