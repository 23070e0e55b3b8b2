"""Keeps the line of `return redis.call(...)` for error messages.

`redis.call` is a Lua function here, because it must check its arguments before Python copies them.
A tail call of a Lua function replaces the frame of the caller, so an error could not name its
line. The call therefore becomes the argument of a function that returns its arguments. This gives
the same results for any function, so it is harmless that the search ignores scopes.

Other tail calls must stay, because scripts may use them for deep recursion. So only calls of
`redis` are changed, and calls of aliases to which the source assigns nothing else.
"""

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
_BRACES: Final = bytes.maketrans(b"{}", b"()")
_RETURN: Final = b"return"
_BEFORE_CALL: Final = b" (function(...) return ... end)("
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
    for end, text in sorted(_find_insertions(code, aliases)):
        result += source[start:end] + text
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


def _find_insertions(code: bytes, aliases: set[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yields the texts that go around each returned call of a command, with their offsets."""
    opened: list[int] = []  # for each open parenthesis, the offset after such a `return`, or 0
    for found in _PARENTHESIS.finditer(code):
        if found[0] != b")":
            is_command = found[0] != b"(" and (found[1] is None or found[1] in aliases)
            opened.append(found.start() + len(_RETURN) if is_command else 0)
        elif opened and (offset := opened.pop()):
            yield offset, _BEFORE_CALL
            yield found.end(), b")"
