"""Converts replies to Lua values, and arguments from Lua to bytes.

Scripts get strings, numbers, `false` for the nulls of RESP2, and tables: `{ok = text}` for a
status, an array for an array, and in RESP3 also `{map = ...}`, `{set = ...}`, `{double = ...}`,
`{big_number = ...}` and `{verbatim_string = {format = ..., string = ...}}`.
"""

import re
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

import hiredis

#: Creates a Lua table from a sequence or a dict.
MakeTable = Callable[[(Iterable[object] | Mapping[object, object])], object]

_LINE_END: Final = b"\r\n"
#: Finds elements other than bulk strings, integers and arrays, and strings that look like them.
_OTHER_TYPES: Final = re.compile(rb"\n[-+,#_%~(=|>]")
_EXACT_MAX: Final = 10**17
#: A longer array is passed as a generator, so that a cluster node can send keepalives meanwhile.
_ITEMS_AT_ONCE_MAX: Final = 20_000
# These are upper bounds for the memory in Lua 5.1, whose tables double when they grow.
#: A string without its content, including its slots in an array and in the string table.
STRING_BYTES: Final = 90
#: A table with one field, which may be a string.
_TABLE_BYTES: Final = 200
#: An entry of a map or set.
_ENTRY_BYTES: Final = 120


def argument_bytes(value: object) -> bytes | None:
    """Converts a string or number for `redis.call` as Redis does; None for other types."""
    if isinstance(value, bytes):
        return value
    if isinstance(value, bool):
        return None
    if isinstance(value, int) and -_EXACT_MAX < value < _EXACT_MAX:
        return b"%d" % value
    if isinstance(value, (int, float)):
        return b"%.17g" % value
    return None


def value_of(reply: bytes, make_table: MakeTable) -> object:
    """Converts a reply that is not a bulk string, an integer or an error."""
    if reply.startswith(b"*") and not _OTHER_TYPES.search(reply):
        # hiredis is used only for such simple arrays, because its result does not distinguish the
        # other types, such as a status from a bulk string.
        reader = hiredis.Reader()
        reader.feed(reply)
        return _array(reader.gets(), make_table)
    return _Replies(reply, make_table).read()


def estimate_memory(reply: bytes, available: int) -> int:
    """Returns an upper bound for the bytes that a reply needs in Lua.

    Parses the reply only if a quick, rough bound exceeds `available`.
    """
    rough = len(reply) + (_TABLE_BYTES + _ENTRY_BYTES) * reply.count(b"\n")
    if rough <= available:
        return rough
    size, at = len(reply), 0
    while at < len(reply) and size <= available:
        end = reply.index(_LINE_END, at)
        kind, line, at = reply[at], reply[at + 1 : end], end + 2
        size += STRING_BYTES if kind in b"$:_" else _TABLE_BYTES
        if kind in b"$=" and line != b"-1":
            at += int(line) + 2
        if kind in b"=":
            size += _TABLE_BYTES
        elif kind in b"%~":
            size += _TABLE_BYTES + _ENTRY_BYTES * int(line)
    return size


def _array(items: Any, make_table: MakeTable) -> object:
    if items is None:
        return False
    values = [
        False if item is None else _array(item, make_table) if item.__class__ is list else item
        for item in items
    ]
    return make_table(values if len(values) <= _ITEMS_AT_ONCE_MAX else (one for one in values))


class _Replies:
    """Parses nested replies of all types."""

    def __init__(self, data: bytes, make_table: MakeTable) -> None:
        self._data = data
        self._at = 0
        self._make_table = make_table

    def read(self) -> object:
        """Returns the next value."""
        end = self._data.index(_LINE_END, self._at)
        kind, line = self._data[self._at : self._at + 1], self._data[self._at + 1 : end]
        self._at = end + 2
        make_table = self._make_table
        if kind == b":":
            return int(line)
        if kind == b"#":
            return line == b"t"
        if kind == b"_":
            return None
        if kind == b"+":
            return make_table({b"ok": line})
        if kind == b"-":
            return make_table({b"err": line})
        if kind == b",":
            return make_table({b"double": float(line)})
        if kind == b"(":
            return make_table({b"big_number": line})
        return self._read_sized(kind, int(line))

    def _read_sized(self, kind: bytes, size: int) -> object:
        make_table = self._make_table
        if size < 0:
            return False
        if kind in (b"$", b"="):
            content = self._data[self._at : self._at + size]
            self._at += size + 2
            if kind == b"$":
                return content
            verbatim = make_table({b"format": content[:3], b"string": content[4:]})
            return make_table({b"verbatim_string": verbatim})
        if kind == b"%":
            pairs = [(self.read(), self.read()) for _ in range(size)]
            return make_table({b"map": make_table(dict(pairs))})
        if kind == b"|":
            for _ in range(2 * size):
                self.read()
            return self.read()
        items = [self.read() for _ in range(size)]
        if kind == b"~":
            return make_table({b"set": make_table(dict.fromkeys(items, True))})
        return make_table(items)
