"""Keeps the line of `return redis.call(...)` for error messages.

`redis.call` is a Lua function here, because it must check its arguments before Python copies them.
A tail call of a Lua function replaces the frame of the caller, so an error could not name its
line. `return nil or redis.call(...)` has the same result, but is not a tail call.

That form drops all results but the first, so it is used only for `redis` and for aliases to which
the source assigns nothing else. Scopes are ignored, so an alias must not hide a global function.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import Final

# An unfinished comment or string also matches, so that the search takes linear time.
_COMMENT_OR_STRING: Final = re.compile(
    rb"""(?:--)?\[(=*+)\[.*?(?:\]\1\]|\Z) | --[^\r\n]*+
    | "(?:[^"\\]++|\\.)*+"? | '(?:[^'\\]++|\\.)*+'?""",
    re.DOTALL | re.VERBOSE,
)
_FUNCTION: Final = rb"redis\s*+\.\s*+(?:call|acl_check_cmd)\b"
#: `local name = redis.call` or `local redis = redis`, as a whole statement.
_ALIAS: Final = re.compile(
    rb"\blocal\s++(?:(\w++)\s*+=\s*+%b|redis\s*+=\s*+redis\b)(?=\s*+(?!and\b)[\w;])" % _FUNCTION
)
#: A name where it may get a value: after `function`, or if it is neither called nor indexed.
_BINDING: Final = re.compile(rb"\bfunction\s++(\w++)|(?<![\w.])(\w++)(?!\s*+[.(\[])")
#: A parenthesis, or the start of a returned call up to its parenthesis.
_PARENTHESIS: Final = re.compile(
    rb"[()]|\breturn\s++(?:%b|redis\s*+\[[^\[\]]*+\]|(\w++))\s*+\(" % _FUNCTION
)
#: Continues an expression after a call, as in `redis.call(...):match(...)`.
_SUFFIX: Final = re.compile(rb"\s*+[:.(\[]")
_BRACES: Final = bytes.maketrans(b"{}", b"()")
_RETURN: Final = b"return"
#: The search blocks the server for about 0.3 s per MB, so longer code is left as it is.
_SOURCE_BYTES_MAX: Final = 1 << 18


def without_tail_calls(source: bytes) -> bytes:
    """Returns the code without tail calls of commands. The line numbers stay the same."""
    if len(source) > _SOURCE_BYTES_MAX:
        return source
    code = _masked(source)
    aliases = {found[1] for found in _ALIAS.finditer(code) if found[1]}
    for found in _BINDING.finditer(_ALIAS.sub(b";", code)):
        name = found[1] or found[2]
        if name == b"redis":
            return source
        aliases.discard(name)
    result, start = bytearray(), 0
    for end in sorted(_find_returns(code, aliases)):
        result += source[start:end] + b" nil or"
        start = end
    return bytes(result) + source[start:]


def _masked(source: bytes) -> bytes:
    """Blanks out comments and strings. Strings and tables get parentheses, as they can be the
    argument of a call.
    """
    code = bytearray(source)
    for found in _COMMENT_OR_STRING.finditer(source):
        start, end = found.span()
        code[start:end] = b" " * (end - start)
        if not source.startswith(b"--", start):
            code[start], code[end - 1] = b"()"
    return bytes(code).translate(_BRACES)


def _find_returns(code: bytes, aliases: set[bytes]) -> Iterator[int]:
    """Yields the offset after each `return` whose value is a call of a command."""
    opened: list[int] = []  # for each open parenthesis, that offset or 0
    for found in _PARENTHESIS.finditer(code):
        if found[0] != b")":
            is_command = found[0] != b"(" and (found[1] is None or found[1] in aliases)
            opened.append(found.start() + len(_RETURN) if is_command else 0)
        elif opened and (offset := opened.pop()) and not _SUFFIX.match(code, found.end()):
            yield offset
