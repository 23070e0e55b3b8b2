"""The rows of a result: their order, and their encoding in replies."""

import heapq
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final

import msgspec

from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.replies import Double, Parts, bulk, encode
from meridian_resp.search.arguments import Budget
from meridian_resp.search.expressions import Value, text_of

#: Estimated memory of a row, and of one of its values, besides the contents.
ROW_BYTES: Final = 400
_VALUE_BYTES: Final = 60
#: A ranking that keeps more entries does not drop the others.
_PRUNED_MAX: Final = 2500
_RUN_ENTRIES: Final = 1000
_PIECE_BYTES: Final = 256 << 10
#: Longer texts are sorted by this many bytes.
_SORTED_BYTES_MAX: Final = 4096
_INVERTED: Final = bytes(range(255, -1, -1))

#: A tuple that begins with its position in the order, followed by something unique.
Entry = tuple[Any, ...]


class Row(msgspec.Struct, array_like=True, gc=False):
    """Partitions send rows to the node of the client; see docs/protocols/forwarding.md.

    Attributes:
        values: the properties in FT.AGGREGATE. In FT.SEARCH, the values for sorting.
        content: the fields that FT.SEARCH returns. In FT.AGGREGATE, what is returned in place of
            some values.
    """

    key: bytes
    score: float
    values: dict[bytes, Value]
    content: dict[bytes, Value] | None = None

    @property
    def size_bytes(self) -> int:
        values = [*self.values.values(), *(self.content or {}).values()]
        names = [self.key, *self.values, *(self.content or ())]
        return ROW_BYTES + sum(map(len, names)) + sum(map(value_bytes, values))


class Items(list[bytes | float]):
    """A list that may be too long to add up its memory at once."""

    size_bytes = _VALUE_BYTES


def value_bytes(value: Value) -> int:
    if isinstance(value, Items):
        return value.size_bytes
    if isinstance(value, list):
        return _VALUE_BYTES + sum(map(value_bytes, value))
    return _VALUE_BYTES + (len(value) if isinstance(value, bytes) else 0)


def position(value: Value, is_descending: bool) -> tuple[int, float | bytes]:
    """Returns a key for sorting. Missing values are last, and a list is as its first element."""
    if isinstance(value, list):
        value = value[0] if value else None
    if isinstance(value, float) and value == value:
        return 0, -value if is_descending else value
    if not isinstance(value, bytes):
        return 2, 0
    text = value[:_SORTED_BYTES_MAX]
    if is_descending:  # the end must sort before every byte, also before a zero
        text = (text.replace(b"\0", b"\0\1") + b"\0\0").translate(_INVERTED)
    return 1, text


class Ranking:
    """Sorts entries a few at a time. Only the first `kept` ones are certain to stay."""

    def __init__(self, kept: int) -> None:
        self._kept = kept
        self._runs: list[list[Entry]] = [[]]

    def add(self, entries: Iterable[Entry]) -> int:
        """Takes at most some hundred entries; returns the growth."""
        if self._kept > _PRUNED_MAX and len(self._runs[-1]) >= _RUN_ENTRIES:
            self._runs.append([])
        run = self._runs[-1]
        before = len(run)
        run += entries
        run.sort()
        del run[self._kept :]
        return len(run) - before

    def drain(self) -> Iterator[Entry]:
        """Yields the entries in order, and forgets them."""
        return heapq.merge(*map(_drain, self._runs))


def _drain(run: list[Entry]) -> Iterator[Entry]:
    run.reverse()
    while run:
        yield run.pop()


def encode_rows(
    rows: Sequence[Row],
    total: int,
    protocol: int,
    budget: Budget,
    *,
    has_keys: bool = False,
    has_scores: bool = False,
) -> Steps[Parts]:
    """Returns the reply of FT.SEARCH, or without `has_keys` that of FT.AGGREGATE."""
    pieces, piece, count = [b""], bytearray(), 0
    # Rows can share names and values, so the reply may be far larger than they are.
    memory = Budget(0, "")
    for row in rows:
        count += has_keys + has_scores + (row.content is not None or not has_keys)
        for encoded in _encoded(row, protocol, has_keys=has_keys, has_scores=has_scores):
            piece += encoded
            if len(piece) >= _PIECE_BYTES:
                memory.hold(len(piece))
                pieces.append(bytes(piece))
                piece.clear()
            if budget.spend(3 + len(encoded) // 1024):
                yield
    if protocol >= 3:
        pieces[0] = b"%%5\r\n+attributes\r\n*0\r\n+format\r\n+STRING\r\n+results\r\n*%d\r\n" % len(
            rows
        )
        piece += b"+total_results\r\n:%d\r\n+warning\r\n*0\r\n" % total
    else:
        pieces[0] = b"*%d\r\n:%d\r\n" % (count + 1, total)
    return Parts([*pieces, bytes(piece)])


def _encoded(row: Row, protocol: int, *, has_keys: bool, has_scores: bool) -> Iterator[bytes]:
    """Yields a row value by value. In RESP3 it is a map, in RESP2 only the values of that map."""
    values, is_map = row.content if has_keys else row.values | (row.content or {}), protocol >= 3
    head = b"%%%d\r\n" % (1 + has_keys + has_scores + (values is not None)) * is_map
    if has_keys:
        head += b"+id\r\n" * is_map + bulk(row.key)
    if has_scores:
        head += b"+score\r\n" * is_map + encode(Double(row.score), protocol)
    if values is not None:
        size = len(values)
        head += b"+extra_attributes\r\n%%%d\r\n" % size if is_map else b"*%d\r\n" % (2 * size)
    yield head
    for name, value in (values or {}).items():
        if isinstance(value, list):
            yield bulk(name) + b"*%d\r\n" % len(value)
            yield from (bulk(text_of(one)) for one in value)
        else:
            yield bulk(name) + encode(None if value is None else bulk(text_of(value)), protocol)
    yield b"+values\r\n*0\r\n" * is_map
