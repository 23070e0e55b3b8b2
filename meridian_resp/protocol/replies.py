"""Reply values and their encoding in RESP2 and RESP3.

A command handler returns one of two kinds of replies. `bytes` are already encoded; this is used
for everything that is the same in both protocol versions: simple strings, errors, integers, bulk
strings, and arrays of them. All other replies (null, maps, sets, doubles, booleans, verbatim
strings, pushes, and arrays with them) are objects of this module, which `encode` converts for the
client's protocol version. So common replies are formatted only once, and handlers do not depend on
the protocol version.

Sources: the RESP3 specification (github.com/redis/redis-specifications, protocol/RESP3.md) and the
replies of redis-server 7.0.
"""

from collections.abc import Collection, Iterable, Mapping, Sequence
from itertools import islice
from typing import Final

from meridian_resp.protocol.numbers import format_double

OK: Final = b"+OK\r\n"
PONG: Final = b"+PONG\r\n"
QUEUED: Final = b"+QUEUED\r\n"
EMPTY_ARRAY: Final = b"*0\r\n"
EMPTY_BULK: Final = b"$0\r\n\r\n"
ZERO: Final = b":0\r\n"
ONE: Final = b":1\r\n"
MINUS_ONE: Final = b":-1\r\n"
MINUS_TWO: Final = b":-2\r\n"
#: The first lines of short bulk strings, by length.
_BULK_HEADS: Final = [b"$%d" % length for length in range(1024)]
#: `bytes.join` allocates 80 bytes per part, and a node sends no keepalives during the call.
_JOINED_BULKS_MAX: Final = 50_000


class NullArray:
    """The null that is `*-1` in RESP2: an aborted EXEC, or a pop that has timed out."""

    __slots__ = ()


NULL_ARRAY: Final = NullArray()


class Array:
    """An array with at least one item whose encoding depends on the protocol version."""

    __slots__ = ("items",)

    def __init__(self, items: Sequence[Reply]) -> None:
        self.items = items


class Map:
    """Field-value pairs: a map in RESP3, a flat array in RESP2."""

    __slots__ = ("pairs",)

    def __init__(self, pairs: Sequence[tuple[Reply, Reply]]) -> None:
        self.pairs = pairs


class BulkMap:
    """A map of bulk strings. It is encoded immediately, twice as fast as `Map`."""

    __slots__ = ("body", "count")

    def __init__(self, items: Mapping[bytes, bytes]) -> None:
        self.count = len(items)
        self.body = b"".join(
            [
                b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(key), key, len(value), value)
                for key, value in items.items()
            ]
        )


class SetReply:
    """Distinct members without order: a set in RESP3, an array in RESP2."""

    __slots__ = ("items",)

    def __init__(self, items: Sequence[Reply]) -> None:
        self.items = items


class BulkSet:
    """A set of bulk strings. It is encoded immediately, twice as fast as `SetReply`."""

    __slots__ = ("body", "count")

    def __init__(self, members: Collection[bytes]) -> None:
        self.count = len(members)
        self.body = joined_bulks(members)


class Double:
    """A double: `,1.5` in RESP3, a bulk string in RESP2."""

    __slots__ = ("value",)

    def __init__(self, value: float) -> None:
        self.value = value


class Boolean:
    """A boolean: `#t` in RESP3, `:1` in RESP2."""

    __slots__ = ("value",)

    def __init__(self, value: bool) -> None:
        self.value = value


class Verbatim:
    """Human-readable text: a verbatim string in RESP3, a bulk string in RESP2."""

    __slots__ = ("format", "text")

    def __init__(self, text: bytes, format: bytes = b"txt") -> None:
        self.text = text
        self.format = format


class Push:
    """Out-of-band data: a push in RESP3, an array in RESP2."""

    __slots__ = ("items",)

    def __init__(self, items: Sequence[Reply]) -> None:
        self.items = items


class Parts:
    """A long encoded reply in two or more pieces, to avoid copying it."""

    __slots__ = ("pieces",)

    def __init__(self, pieces: list[bytes]) -> None:
        self.pieces = pieces


Reply = (
    bytes
    | None
    | NullArray
    | Array
    | Map
    | BulkMap
    | SetReply
    | BulkSet
    | Double
    | Boolean
    | Verbatim
    | Push
    | Parts
)


def simple(text: str) -> bytes:
    """Returns `+text`. The text must not contain line breaks."""
    return b"+%b\r\n" % text.encode()


def error(text: str) -> bytes:
    """Encodes a text that begins with an error code. Line breaks become spaces, as in Redis."""
    clean = text.replace("\r", " ").replace("\n", " ")
    return b"-%b\r\n" % clean.encode("utf-8", "surrogateescape")


def integer(value: int) -> bytes:
    """Returns `:value` for a signed 64-bit integer."""
    return b":%d\r\n" % value


def bulk(value: bytes) -> bytes:
    """Returns a bulk string."""
    return b"$%d\r\n%b\r\n" % (len(value), value)


def text(value: str) -> bytes:
    """Returns a bulk string of UTF-8 text."""
    return bulk(value.encode("utf-8", "surrogateescape"))


def array(items: Iterable[bytes]) -> bytes:
    """Returns an array of encoded items."""
    parts = list(items)
    return b"*%d\r\n%b" % (len(parts), b"".join(parts))


def bulks(values: Iterable[bytes]) -> bytes:
    """Returns an array of bulk strings."""
    listed = values if isinstance(values, list) else list(values)
    return b"*%d\r\n%b" % (len(listed), joined_bulks(listed))


def joined_bulks(values: Collection[bytes]) -> bytes:
    """Encodes bulk strings without an array header, in 40 % of the time of calls to `bulk`."""
    count = len(values)
    if count > _JOINED_BULKS_MAX:
        return _joined_in_steps(values)
    lines = [b""] * (2 * count + 1)
    try:
        lines[:-1:2] = [_BULK_HEADS[len(value)] for value in values]
    except IndexError:
        lines[:-1:2] = [b"$%d" % len(value) for value in values]
    lines[1::2] = values
    return b"\r\n".join(lines)


def _joined_in_steps(values: Iterable[bytes]) -> bytes:
    rest, pieces = iter(values), []
    while part := list(islice(rest, _JOINED_BULKS_MAX)):
        pieces.append(joined_bulks(part))
    return b"".join(pieces)


def encode(reply: Reply, protocol: int) -> bytes:
    """Encodes a reply for protocol version 2 or 3."""
    if isinstance(reply, bytes):
        return reply
    if protocol >= 3:
        return _encode_resp3(reply)
    return _encode_resp2(reply)


def _encode_resp2(reply: Reply) -> bytes:
    if reply is None:
        return b"$-1\r\n"
    if isinstance(reply, (Array, SetReply, Push)):
        return array([encode(item, 2) for item in reply.items])
    if isinstance(reply, Map):
        return array([encode(item, 2) for pair in reply.pairs for item in pair])
    if isinstance(reply, BulkMap):
        return b"*%d\r\n%b" % (2 * reply.count, reply.body)
    if isinstance(reply, BulkSet):
        return b"*%d\r\n%b" % (reply.count, reply.body)
    if isinstance(reply, Double):
        return bulk(format_double(reply.value))
    if isinstance(reply, Boolean):
        return ONE if reply.value else ZERO
    if isinstance(reply, Verbatim):
        return bulk(reply.text)
    if isinstance(reply, NullArray):
        return b"*-1\r\n"
    if isinstance(reply, Parts):
        return b"".join(reply.pieces)
    return reply


def _encode_resp3(reply: Reply) -> bytes:
    if reply is None or isinstance(reply, NullArray):
        return b"_\r\n"
    if isinstance(reply, Array):
        return array([encode(item, 3) for item in reply.items])
    if isinstance(reply, SetReply):
        return _sequence(b"~", reply.items)
    if isinstance(reply, Push):
        return _sequence(b">", reply.items)
    if isinstance(reply, Map):
        body = b"".join([encode(item, 3) for pair in reply.pairs for item in pair])
        return b"%%%d\r\n%b" % (len(reply.pairs), body)
    if isinstance(reply, BulkMap):
        return b"%%%d\r\n%b" % (reply.count, reply.body)
    if isinstance(reply, BulkSet):
        return b"~%d\r\n%b" % (reply.count, reply.body)
    if isinstance(reply, Double):
        return b",%b\r\n" % format_double(reply.value)
    if isinstance(reply, Boolean):
        return b"#t\r\n" if reply.value else b"#f\r\n"
    if isinstance(reply, Verbatim):
        size = len(reply.text) + 4
        return b"=%d\r\n%b:%b\r\n" % (size, reply.format, reply.text)
    if isinstance(reply, Parts):
        return b"".join(reply.pieces)
    return reply


def _sequence(mark: bytes, items: Sequence[Reply]) -> bytes:
    return b"%b%d\r\n%b" % (mark, len(items), b"".join([encode(item, 3) for item in items]))
