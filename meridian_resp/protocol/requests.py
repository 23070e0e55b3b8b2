"""Parses requests with the speed of a C parser.

There are three parsers. Each handles what the previous one does not accept:

1. A chunk with one small command, the usual case without pipelining, is split at its line ends. It
   is accepted if the result has the canonical encoding, that is, if all lengths match.
2. Several complete commands are parsed by `hiredis.Reader`. This is a parser for *replies*: it
   knows more types, allocates memory for announced counts, and does not check line ends. So it
   gets no input with large counts, and its result is accepted only if every argument is a bulk
   string, judging by its type and by the length of the canonical encoding.
3. Everything else is parsed by the strict parser: incomplete commands at the end of a chunk,
   inline commands, requests of unauthenticated clients, and invalid input.

So hiredis keeps no data between two chunks. A value that spans many chunks is collected by the
strict parser and copied once, and an idle connection needs no reader.

To find the end of the last complete command, an empty array is passed to hiredis after the chunk.
If this is the last result, the chunk ended with a complete command. Otherwise the same is tried
with the chunk up to its last `CRLF *`. If that fails as well, because a value contains these
bytes, the strict parser parses the chunk, which is slower.

Two alternatives were rejected: keeping the incomplete command in hiredis and computing its
position from the sizes of all previous commands (0.2 us per command, and all length limits must be
checked separately); and searching for `CRLF +` and similar bytes (an attacker can replace the
CRLF).

Times in microseconds per command, and in parentheses the share of hiredis (CPython 3.11, one core
of a small virtual machine, 2026-11-22):

    one GET                                  0.41 (0.27)
    one SET of 64 bytes                      0.54 (0.30)
    one SET with EX                          1.02 (0.35)
    one SET of 2000 bytes                    2.2 (0.36)
    GET in chunks of 16                      0.39 (0.14)
    SET in chunks of 16                      0.47 (0.17)
    the same, values with `=` and `+`        1.8
    SET in chunks of 64 KB                   0.35 (0.20)
    SET of 1 MB in 16 chunks                 83 (56)
    strict parser alone: SET; inline PING    2.5; 2.6
"""

import re
from collections.abc import Callable
from itertools import chain
from typing import Final, cast

import hiredis

from meridian_resp.protocol.request_limits import (
    ARGUMENTS_MAX_MIN,
    BULK_BYTES_MAX_MIN,
    ProtocolError,
    RequestLimits,
)
from meridian_resp.protocol.strict_requests import StrictRequestParser

__all__ = ["ProtocolError", "RequestLimits", "RequestParser"]

_LINE_END: Final = b"\r\n"
_STAR: Final = ord("*")
# Chunks up to this size are first tried as one small command with up to 31 arguments.
_SMALL_CHUNK_BYTES_MAX: Final = BULK_BYTES_MAX_MIN
_SMALL_SPLITS: Final = 16
_MORE_SPLITS: Final = 48
_LENGTH_LINES: Final = [b"$%d" % length for length in range(_SMALL_CHUNK_BYTES_MAX + 1)]
# The count line, by the number of parts of the split: the count, two per argument, and the end.
_COUNT_LINES: Final = [
    b"*%d" % ((parts - 2) // 2) for parts in range(_SMALL_SPLITS + _MORE_SPLITS + 2)
]

_EMPTY_ARRAY: Final = b"*0\r\n"
assert ARGUMENTS_MAX_MIN == 10_000  # a count of four digits needs no check of the limit
# hiredis needs the CRLF after a count, but accepts any two bytes in place of the one before it.
_BIG_COUNTS: Final = re.compile(rb"\*([0-9]{3,})\r\n")
#: Items of 8 bytes that a chunk may announce without having them: its last command can be
#: incomplete, and the end of a value such as `****1234` looks like a count.
_SPARE_ITEMS: Final = 100_000
# Types that hiredis also returns as bytes or lists.
_PLUS, _EQUALS, _GREATER, _OPENING, _TILDE, _BAR, _PERCENT = b"+=>(~|%"
_BIG_COUNTS_OF_OTHERS: Final = re.compile(rb"[~>%|]([0-9]{3,})\r\n")
_VERBATIM: Final = re.compile(rb"=[0-9]+\r\n")
_PUSH: Final = re.compile(rb">[0-9]+\r\n")
_SET: Final = re.compile(rb"~[0-9]+\r\n")
_ATTRIBUTE: Final = re.compile(rb"\|[0-9]+\r\n")
_MAP: Final = re.compile(rb"%[0-9]+\r\n")
# Encoded size of a bulk string by its length, and of a count line by its count. Larger requests
# are checked by `_is_canonical` instead.
_bulk_bytes = [len(b"$%d\r\n\r\n" % length) + length for length in range(4097)].__getitem__
_count_bytes = [len(b"*%d\r\n" % count) for count in range(1025)].__getitem__
_ONLY_BYTES: Final = {bytes}
# The type stub only allows tuples with one item.
_pack = cast("Callable[[tuple[bytes, ...]], bytes]", hiredis.pack_command)
_Proof = Callable[[list[list[bytes]], bytes], bool]


class RequestParser:
    """Parses the requests of one client, with the same result as `StrictRequestParser`.

    Attributes:
        authenticated: the server sets it when the client may use the higher limits.
        buffered: number of buffered bytes of an incomplete command, 0 between commands. The server
            compares it with `client-query-buffer-limit`.
    """

    __slots__ = ("_strict", "authenticated", "buffered")

    def __init__(self, limits: RequestLimits, *, authenticated: bool = True) -> None:
        self.authenticated = authenticated
        self.buffered = 0
        self._strict = StrictRequestParser(limits)

    @property
    def stalled(self) -> bool:
        """Returns whether `feed(b"")` must be called after the returned commands were executed.

        This happens only before authentication: if a command exceeds the lower limits but follows
        others, these may authenticate the client and must be executed first.
        """
        return self._strict.stalled

    def feed(self, data: bytes) -> list[list[bytes]]:
        """Parses received bytes; returns the completed commands in order.

        Empty commands (`*0`, `*-1`, empty lines) are ignored, as in Redis. After an error, all
        input is ignored, since the connection is about to be closed.

        Raises:
            ProtocolError: the request is invalid. Contains the commands before it.
        """
        if not self.buffered and len(data) <= _SMALL_CHUNK_BYTES_MAX and self.authenticated:
            parts = data.split(_LINE_END, _SMALL_SPLITS)
            count = len(parts)
            if count == 6:
                header, size0, name, size1, first, rest = parts
                if (
                    header == b"*2"
                    and size0 == _LENGTH_LINES[len(name)]
                    and size1 == _LENGTH_LINES[len(first)]
                    and not rest
                ):
                    return [[name, first]]
            elif count == 8:
                header, size0, name, size1, first, size2, second, rest = parts
                if (
                    header == b"*3"
                    and size0 == _LENGTH_LINES[len(name)]
                    and size1 == _LENGTH_LINES[len(first)]
                    and size2 == _LENGTH_LINES[len(second)]
                    and not rest
                ):
                    return [[name, first, second]]
            else:
                if len(parts[0]) == 3:  # 10 to 99 arguments, not a pipeline of short commands
                    parts += parts.pop().split(_LINE_END, _MORE_SPLITS)
                    count = len(parts)
                if count >= 4 and parts[0] == _COUNT_LINES[count] and not (parts[-1] or count & 1):
                    arguments = parts[2::2]
                    if parts[1:-1:2] == [_LENGTH_LINES[len(argument)] for argument in arguments]:
                        return [arguments]
        return self._feed_any(data)

    def _feed_any(self, data: bytes) -> list[list[bytes]]:
        strict = self._strict
        strict.authenticated = self.authenticated
        commands: list[list[bytes]] = []
        try:
            if self.authenticated and not strict.stalled:
                if self.buffered:
                    unread = strict.read(data, commands, to_boundary=True)
                    data = data[len(data) - unread :]
                if not strict.buffered and len(data) <= strict.limits.bulk_bytes_max:
                    taken = _read_whole_commands(data, commands)
                    data = data[taken:]
            if data or strict.stalled:
                strict.read(data, commands)
        finally:
            self.buffered = strict.buffered
        return commands


def _read_whole_commands(data: bytes, commands: list[list[bytes]]) -> int:
    """Adds the commands at the start of `data` to `commands`; returns their length in bytes.

    These are all complete commands in `data`, or none if the input is unusual.
    """
    if data[:1] != b"*" or ((counts := _BIG_COUNTS.findall(data)) and _are_too_big(counts, data)):
        return 0
    # Look for length lines of other RESP types, or values that look like them. Searching for one
    # literal first byte takes a fifth of the time of a search for any of them, and most chunks
    # contain none of these bytes.
    is_suspect = (
        (_EQUALS in data and _VERBATIM.search(data) is not None)
        or (_GREATER in data and _PUSH.search(data) is not None)
        or (_TILDE in data and _SET.search(data) is not None)
        or (_BAR in data and _ATTRIBUTE.search(data) is not None)
        or (_PERCENT in data and _MAP.search(data) is not None)
    )
    if is_suspect and _are_too_big(_BIG_COUNTS_OF_OTHERS.findall(data), data):
        return 0
    proof = None
    if is_suspect:
        proof = _is_canonical
    elif _PLUS in data or _OPENING in data:
        proof = _has_canonical_size
    if data.endswith(_LINE_END):
        found = _parse_replies(data, proof)
        if found is not None:
            commands += found
            return len(data)
    cut = data.rfind(b"\r\n*") + 2
    if cut < 2:
        return 0
    found = _parse_replies(data[:cut], proof)
    if found is None:
        return 0
    commands += found
    return cut


def _are_too_big(counts: list[bytes], data: bytes) -> bool:
    """Returns whether the counts in `data` need the strict parser.

    It grows a list as the items arrive, whereas hiredis allocates memory for each count at once,
    also for nested arrays.
    """
    digits = max(map(len, counts), default=0)
    return digits > 4 or sum(map(int, counts)) > len(data) + _SPARE_ITEMS


def _parse_replies(data: bytes, proof: _Proof | None) -> list[list[bytes]] | None:
    """Returns the commands in `data` if it consists of complete commands of bulk strings, else
    None.
    """
    reader = hiredis.Reader()
    reader.feed(data)
    reader.feed(_EMPTY_ARRAY)
    read_next = reader.gets
    found = []
    try:
        while command := read_next():
            found.append(command)
    except (
        hiredis.HiredisError,
        TypeError,
        ValueError,
    ):  # not a valid reply, or an invalid dict key
        return None
    if command != [] or reader.has_data():
        return None
    # It is not necessary to check that each command is a list. Without length lines of other
    # types, all iterable results are arrays or bulk strings, and the items of a bulk string are
    # integers. With such lines, `proof` is `_is_canonical`, which compares all bytes.
    try:
        types = set(map(type, chain.from_iterable(found)))
    except TypeError:
        return None
    if types != _ONLY_BYTES or (proof is not None and not proof(found, data)):
        return None
    return found


def _is_canonical(commands: list[list[bytes]], data: bytes) -> bool:
    """Returns whether `data` is the canonical encoding of the commands (1 us per command)."""
    return b"".join([_pack(tuple(command)) for command in commands]) == data


def _has_canonical_size(commands: list[list[bytes]], data: bytes) -> bool:
    """Returns whether `data` has the length of the canonical encoding (0.2 us per command).

    This shows that all arguments are bulk strings: the other types that hiredis returns as bytes,
    simple strings and big numbers, are at least three bytes shorter.
    """
    try:
        size = sum(map(_count_bytes, map(len, commands))) + sum(
            map(_bulk_bytes, map(len, chain.from_iterable(commands)))
        )
    except IndexError:
        return _is_canonical(commands, data)
    return size == len(data)
