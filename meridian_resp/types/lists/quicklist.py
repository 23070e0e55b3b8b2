"""A sequence with fast changes at both ends and in the middle.

It is a list of chunks of at most `CHUNK_MAX` elements, so that a change moves few of them. No
chunk is empty, except the only one of an empty sequence. An index is found by walking over the
chunks from the nearer end.
"""

from collections.abc import Iterator, Sequence
from itertools import chain, islice, pairwise
from typing import Final

CHUNK_MAX: Final = 1024


class Quicklist:
    """A sequence of bytes. Indexes are never negative."""

    __slots__ = ("_chunks", "_length")

    def __init__(self, elements: Sequence[bytes] = ()) -> None:
        self._chunks = _chunks_of(elements) or [[]]
        self._length = len(elements)

    def __len__(self) -> int:
        return self._length

    def __iter__(self) -> Iterator[bytes]:
        return chain.from_iterable(self._chunks)

    def __getitem__(self, index: int) -> bytes:
        place, offset = self._locate(index)
        return self._chunks[place][offset]

    def part(self, start: int, stop: int) -> list[bytes]:
        """The elements from `start` up to but not including `stop`, which may be past the end."""
        if start >= min(stop, self._length):
            return []
        place, offset = self._locate(start)
        found = self._chunks[place][offset : offset + stop - start]
        missing = min(stop, self._length) - start - len(found)
        while missing > 0:
            place += 1
            some = self._chunks[place]
            found += some if len(some) <= missing else some[:missing]
            missing -= len(some)
        return found

    def between(self, start: int, stop: int) -> Iterator[bytes]:
        """Like `part`, but without a copy. The sequence must not change in the meantime."""
        place, offset = self._locate(start)
        return islice(chain.from_iterable(self._chunks[place:]), offset, offset + stop - start)

    def positions(self, element: bytes, length: int, *, backwards: bool = False) -> Iterator[int]:
        """Yields the indexes of `element` among the first `length` elements.

        With `backwards`, both the search and the indexes start at the end.
        """
        passed = 0
        for chunk in reversed(self._chunks) if backwards else self._chunks:
            if passed >= length:
                return
            if element in chunk:
                items = chunk[::-1] if backwards else chunk
                offset = -1
                for _ in range(items[: length - passed].count(element)):
                    offset = items.index(element, offset + 1)
                    yield passed + offset
            passed += len(chunk)

    def outermost(self, is_left: bool) -> bytes:
        return self._chunks[0][0] if is_left else self._chunks[-1][-1]

    def push(self, element: bytes, is_left: bool) -> None:
        self._length += 1
        chunk = self._chunks[0 if is_left else -1]
        if len(chunk) >= CHUNK_MAX:
            self._chunks.insert(0 if is_left else len(self._chunks), [element])
        elif is_left:
            chunk.insert(0, element)
        else:
            chunk.append(element)

    def pop(self, is_left: bool) -> bytes:
        self._length -= 1
        end = 0 if is_left else -1
        chunk = self._chunks[end]
        if len(chunk) == 1 and self._length:
            del self._chunks[end]
        return chunk.pop(end)

    def splice(self, index: int, removed: int, added: Sequence[bytes]) -> list[bytes]:
        """Replaces a range of elements that starts at `index`. Returns the removed ones."""
        chunks = self._chunks
        place, offset = self._locate(index)
        chunk = chunks[place]
        end = offset + removed
        self._length += len(added) - removed
        if end <= len(chunk) and len(chunk) - removed + len(added) <= CHUNK_MAX:
            gone = chunk[offset:end]
            chunk[offset:end] = added
            if removed > len(added):
                self._join_neighbours(place)
            return gone
        if not removed and chunk and offset in (0, len(chunk)):
            place += offset > 0
            chunks[place:place] = _chunks_of(added)
            return []
        gone, last = chunk[offset:end], place
        while len(gone) < removed:
            last += 1
            end = removed - len(gone)
            gone += chunks[last][:end]
        kept = [*chunk[:offset], *added, *chunks[last][end:]]
        chunks[place : last + 1] = _chunks_of(kept)
        if not chunks:
            chunks.append([])
        elif place < len(chunks):
            self._join_neighbours(place)
        return gone

    def remove(self, element: bytes, count: int, *, backwards: bool = False) -> None:
        """Removes the first `count` elements that are equal to this one, or the last ones."""
        chunks = self._chunks
        self._length -= count
        places = range(len(chunks))
        for place in reversed(places) if backwards else places:
            if not count:
                break
            if element not in chunks[place]:
                continue
            items = chunks[place][::-1] if backwards else chunks[place]
            kept = []
            for item in items:
                if count and item == element:
                    count -= 1
                else:
                    kept.append(item)
            chunks[place] = kept[::-1] if backwards else kept
        joined: list[list[bytes]] = []
        for chunk in chunks:
            if joined and len(joined[-1]) + len(chunk) <= CHUNK_MAX // 2:
                joined[-1] += chunk
            elif chunk:
                joined.append(chunk)
        self._chunks = joined or [[]]

    def copy(self) -> Quicklist:
        """An independent copy."""
        made = Quicklist()
        made._chunks = [chunk.copy() for chunk in self._chunks]
        made._length = self._length
        return made

    def _locate(self, index: int) -> tuple[int, int]:
        """Returns (chunk number, offset) of an index, which may be one past the last element."""
        chunks = self._chunks
        if 2 * index < self._length:
            place = 0
            while index >= len(chunks[place]):
                index -= len(chunks[place])
                place += 1
            return place, index
        place, start = len(chunks) - 1, self._length - len(chunks[-1])
        while start > index:
            place -= 1
            start -= len(chunks[place])
        return place, index - start

    def _join_neighbours(self, place: int) -> None:
        """Removes an empty chunk, or joins small chunks to keep their number low."""
        chunks = self._chunks
        if not chunks[place]:
            if len(chunks) > 1:
                del chunks[place]
            return
        for first in (place, place - 1):
            if 0 <= first < len(chunks) - 1:
                following = chunks[first + 1]
                if len(chunks[first]) + len(following) <= CHUNK_MAX // 2:
                    chunks[first] += following
                    del chunks[first + 1]
                    return


def _chunks_of(elements: Sequence[bytes]) -> list[list[bytes]]:
    """Elements in chunks of about the same size."""
    count = -(-len(elements) // CHUNK_MAX)
    bounds = [len(elements) * number // count for number in range(count + 1)] if count else []
    return [list(elements[start:end]) for start, end in pairwise(bounds)]
