r"""Inline commands: splits a line of text into arguments, as Redis does.

The grammar is that of `sdssplitargs` in Redis. Arguments are separated by white space. Double
quotes allow the escapes `\n \r \t \b \a` and `\xHH`; a backslash before any other character
stands for that character. Single quotes allow only `\'`. A quote may begin in the middle of an
argument, but after the closing quote there must be white space or the end of the line.

As in Redis, vertical tab and form feed separate arguments and may follow a closing quote, but do
not end an unquoted argument.
"""

import re

# Possessive quantifiers (`*+`) prevent that a backslash is matched as an ordinary character after
# it was matched as an escape.
_BLANKS = re.compile(rb"[ \t\n\v\f\r]*")
_BARE = re.compile(rb"[^ \t\n\r\"']+")
_DOUBLE_QUOTED = re.compile(rb'"((?:[^"\\]|\\.)*+)"(?=[ \t\n\v\f\r]|\Z)', re.DOTALL)
_SINGLE_QUOTED = re.compile(rb"'((?:\\'|[^'])*+)'(?=[ \t\n\v\f\r]|\Z)", re.DOTALL)
_ESCAPE = re.compile(rb"\\(?:x([0-9a-fA-F]{2})|(.))", re.DOTALL)
_NAMED_ESCAPES = {b"n": b"\n", b"r": b"\r", b"t": b"\t", b"b": b"\b", b"a": b"\a"}
_QUOTED = {ord('"'): _DOUBLE_QUOTED, ord("'"): _SINGLE_QUOTED}
_ARGUMENT_ENDS = frozenset(b" \t\n\r")


def _unescape(match: re.Match[bytes]) -> bytes:
    hexadecimal, other = match.groups()
    if hexadecimal is not None:
        return bytes.fromhex(hexadecimal.decode("ascii"))
    return _NAMED_ESCAPES.get(other, other)


def split_inline(line: bytes) -> list[bytes] | None:
    """Splits a line without its newline; returns None if quotes are unbalanced."""
    arguments: list[bytes] = []
    position = _skip_blanks(line, 0)
    while position < len(line):
        parts: list[bytes] = []
        while position < len(line) and line[position] not in _ARGUMENT_ENDS:
            quoted = _QUOTED.get(line[position])
            match = (_BARE if quoted is None else quoted).match(line, position)
            if match is None:
                return None
            position = match.end()
            if quoted is None:
                parts.append(match.group())
                continue
            content = match.group(1)
            if quoted is _DOUBLE_QUOTED:
                parts.append(_ESCAPE.sub(_unescape, content))
            else:
                parts.append(content.replace(b"\\'", b"'"))
            break
        arguments.append(b"".join(parts))
        position = _skip_blanks(line, position)
    return arguments


def _skip_blanks(line: bytes, position: int) -> int:
    match = _BLANKS.match(line, position)
    assert match is not None
    return match.end()
