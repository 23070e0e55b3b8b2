r"""Glob patterns of Redis for bytes: `*`, `?`, `[abc]`, `[^a]`, `[a-z]`, `\` before a literal.

A pattern is converted to a regular expression, so that matching runs in C. With several stars,
backtracking could take exponential time. But every part between two stars has a fixed length, so
its leftmost match is always sufficient, and an atomic group prevents the engine from trying
others. The most common patterns, a fixed text with a final star, need no regular expression.

Compiling takes about 20 us per byte, and `re` keeps the results. So a long pattern is matched in
Python instead, part by part in the same way.

As in Redis, an unclosed class ends with the pattern; `[z-a]` means `[a-z]`; an empty class matches
nothing and `[^]` anything; only the empty pattern matches the empty text; a pattern with more
than 1000 runs of stars before its end matches nothing.
"""

import re
from collections.abc import Callable
from typing import Final

Matcher = Callable[[bytes], bool]

_SPECIAL: Final = re.compile(rb"[*?\[\\]")
_ANYTHING: Final = b"(?s:.)"
_NOTHING: Final = b"(?!)"
_ALL_BYTES: Final = bytes(range(256))
_COMPILED_BYTES_MAX: Final = 256
_STARS_MAX: Final = 1000
#: In a class: an escaped byte, a range, or a byte.
_MEMBER: Final = re.compile(rb"\\.|[^\]]-.|[^\]]", re.DOTALL)
#: The last alternative is a literal text. A backslash at the end of the pattern is one, too.
_TOKEN: Final = re.compile(
    rb"(?P<stars>\*+)|(?P<any>\?+)|\[(?P<negation>\^?)(?P<members>(?:%b)*+)\]?|\\(?P<escaped>.)"
    rb"|.[^*?\[\\]*" % _MEMBER.pattern,
    re.DOTALL,
)


def matcher(pattern: bytes) -> Matcher:
    """Returns a function that tells whether the whole text matches the pattern."""
    if not pattern.strip(b"*"):
        return bool if pattern else _is_empty
    if _SPECIAL.search(pattern) is None:
        return pattern.__eq__
    if pattern.endswith(b"*"):
        fixed = pattern.rstrip(b"*")
        if _SPECIAL.search(fixed) is None:
            return lambda text: text.startswith(fixed)
    if len(pattern) > _COMPILED_BYTES_MAX:
        return _LongPattern(pattern).matches
    fullmatch = re.compile(translate(pattern)).fullmatch
    return lambda text: text != b"" and fullmatch(text) is not None


def _is_empty(text: bytes) -> bool:
    return not text


def translate(pattern: bytes) -> bytes:
    """Returns a regular expression for `fullmatch`, valid for all texts except the empty one."""
    parts = _split_at_stars(pattern)
    if len(parts) == 1:
        return parts[0]
    first, *middle, last = parts
    found = [b"(?>(?s:.*?)%b)" % part for part in middle if part]
    return b"%b%b(?s:.*)%b" % (first, b"".join(found), last)


def _split_at_stars(pattern: bytes) -> list[bytes]:
    """Returns the expressions of the parts between the stars."""
    parts = [b""]
    for token in _TOKEN.finditer(pattern):
        kind = token.lastgroup
        if kind == "stars":
            parts.append(b"")
        elif kind == "any":
            parts[-1] += _ANYTHING * len(token[0])
        elif kind != "members":
            parts[-1] += re.escape(token["escaped"] or token[0])
        elif ranges := [b"\\x%02x-\\x%02x" % one for one in _ranges(token["members"])]:
            parts[-1] += b"[%b%b]" % (token["negation"], b"".join(ranges))
        else:
            parts[-1] += _ANYTHING if token["negation"] else _NOTHING
    return parts


def _ranges(members: bytes) -> list[tuple[int, int]]:
    """Returns the lowest and highest byte of each member of a class."""
    found = dict.fromkeys(_MEMBER.findall(members))
    ends = [one[::2] if len(one) == 3 else one[-1:] for one in found]
    return [(min(one), max(one)) for one in ends]


class _Part:
    """The tokens between two stars: literals and the bytes of classes, with their offsets."""

    __slots__ = ("classes", "length", "literals")

    def __init__(self) -> None:
        self.length = 0
        self.literals: list[tuple[int, bytes]] = []
        self.classes: list[tuple[int, bytes]] = []

    def is_at(self, text: bytes, start: int) -> bool:
        """Returns whether it matches at `start`. The text must be long enough."""
        for offset, literal in self.literals:
            if not text.startswith(literal, start + offset):
                return False
        return all(text[start + offset] in allowed for offset, allowed in self.classes)

    def find(self, text: bytes, start: int, end: int) -> int:
        """Returns the position of the first match within `text[start:end]`, or -1."""
        offset, literal = self.literals[0] if self.literals else (0, b"")
        while True:
            start = text.find(literal, start + offset, end) - offset
            if start < 0 or start + self.length > end:
                return -1
            if self.is_at(text, start):
                return start
            start += 1


class _LongPattern:
    """Matches without a regular expression, and parses only as much as the texts require."""

    def __init__(self, pattern: bytes) -> None:
        self._tokens = _TOKEN.finditer(pattern)
        self._parts = [_Part()]
        #: Length of the shortest text that matches the tokens parsed so far.
        self._length = 0
        self._classes: dict[bytes, bytes] = {}

    def matches(self, text: bytes) -> bool:
        while self._may_match(text) and (token := next(self._tokens, None)):
            self._add(token)
        if not self._may_match(text):
            return False
        first, last = self._parts[0], self._parts[-1]
        if first is last:
            return first.length == len(text) and first.is_at(text, 0)
        start, end = first.length, len(text) - last.length
        if not (first.is_at(text, 0) and last.is_at(text, end)):
            return False
        for part in self._parts[1:-1]:
            start = part.find(text, start, end)
            if start < 0:
                return False
            start += part.length
        return True

    def _may_match(self, text: bytes) -> bool:
        stars = len(self._parts) - (1 if self._parts[-1].length else 2)
        return self._length <= len(text) and stars <= _STARS_MAX

    def _add(self, token: re.Match[bytes]) -> None:
        kind, part, length = token.lastgroup, self._parts[-1], 1
        if kind == "stars":
            self._parts.append(_Part())
            return
        if kind == "any":
            length = len(token[0])
        elif kind == "members":
            part.classes.append((part.length, self._allowed(token)))
        else:
            literal = token["escaped"] or token[0]
            part.literals.append((part.length, literal))
            length = len(literal)
        part.length += length
        self._length += length

    def _allowed(self, token: re.Match[bytes]) -> bytes:
        """Returns the bytes that a class matches."""
        allowed = self._classes.get(token[0])
        if allowed is None:
            listed = [_ALL_BYTES[low : high + 1] for low, high in _ranges(token["members"])]
            allowed = _ALL_BYTES.translate(None, b"".join(listed))
            if not token["negation"]:
                allowed = _ALL_BYTES.translate(None, allowed)
            self._classes[token[0]] = allowed
        return allowed
