"""Merges sorted sources into one sorted sequence with the newest record of each key.

Sources are merged in chunks, because a heap costs 0.6 us per entry and source in Python. The
smallest last key of the current chunks is a bound: no later chunk has a key up to it. All entries
up to this bound are put into one dict, oldest source first, and its keys are sorted. As they are a
few concatenated sorted runs, `list.sort` merges them in C (0.2 us per entry in total). When only
one source is left, its chunks are passed on unchanged.

Sources must be strictly ascending. The order of the sources determines which record of a key is
the newest; versions are not compared.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence

Chunk = tuple[Sequence[bytes], Sequence[bytes]]
"""Keys in ascending order, and their records; never empty."""


def merge_chunks(sources: Sequence[Iterable[Chunk]]) -> Iterator[Chunk]:
    """Yields the merged entries of `sources`, newest source first, as chunks.

    Needs memory for one chunk per source and one merged chunk.
    """
    # Oldest first from here on, so that newer records replace older ones in the dict.
    cursors = [cursor for source in reversed(sources) if (cursor := _Cursor(source)).advance()]
    while len(cursors) > 1:
        bound = min([cursor.last for cursor in cursors])
        merged: dict[bytes, bytes] = {}
        for cursor in cursors:
            keys, records = cursor.take_through(bound)
            merged.update(zip(keys, records, strict=True))
        keys_merged = sorted(merged)
        yield keys_merged, [merged[key] for key in keys_merged]
        cursors = [cursor for cursor in cursors if cursor.has_entries or cursor.advance()]
    for cursor in cursors:
        yield cursor.take_rest()
        while cursor.advance():
            yield cursor.take_rest()


class _Cursor:
    """A position in one source."""

    __slots__ = ("_chunks", "_keys", "_position", "_records", "has_entries", "last")

    def __init__(self, source: Iterable[Chunk]) -> None:
        self._chunks = iter(source)
        self._keys: Sequence[bytes] = ()
        self._records: Sequence[bytes] = ()
        self._position = 0
        self.has_entries = False
        self.last = b""

    def advance(self) -> bool:
        """Moves to the next chunk; returns False at the end of the source."""
        chunk = next(self._chunks, None)
        if chunk is None:
            return False
        self._keys, self._records = chunk
        assert self._keys, "a source returned an empty chunk"
        self._position = 0
        self.has_entries = True
        self.last = self._keys[-1]
        return True

    def take_through(self, bound: bytes) -> Chunk:
        """Returns the next entries of the current chunk, up to and including the key `bound`."""
        start = self._position
        end = bisect_right(self._keys, bound, start)
        self._position = end
        self.has_entries = end < len(self._keys)
        return self._keys[start:end], self._records[start:end]

    def take_rest(self) -> Chunk:
        """Returns the remaining entries of the current chunk."""
        start = self._position
        self._position = len(self._keys)
        self.has_entries = False
        if start == 0:
            return self._keys, self._records
        return self._keys[start:], self._records[start:]
