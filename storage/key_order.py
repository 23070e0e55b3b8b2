"""The order of the keys in a shard of a memtable, built on demand.

The elements of each generation of a collection are sorted separately. So a scan of keys does not
sort a million elements that were just written, and neither does loading any other generation.
"""

import heapq
from collections.abc import Iterator
from itertools import islice

from sortedcontainers import SortedList

from storage.keys import PREFIX_BYTES, TERMINATOR, element_prefix_of

#: Keys that `sort_step` sorts.
STEP_KEYS = 250
_SCAN_KEYS = 128


class _SortedKeys:
    """Keys that are appended to `unsorted`, and sorted when they are read."""

    __slots__ = ("_sorted", "unsorted")

    def __init__(self) -> None:
        self.unsorted: list[bytes] = []
        self._sorted: SortedList[bytes] = SortedList()

    def sort_step(self) -> bool:
        if len(self.unsorted) <= (STEP_KEYS if self._sorted else 4 * STEP_KEYS):
            return False
        self._sorted.update(self.unsorted[-STEP_KEYS:])
        del self.unsorted[-STEP_KEYS:]
        return True

    def between(self, start: bytes, end: bytes) -> Iterator[bytes]:
        if self.unsorted:
            self._sorted.update(self.unsorted)
            self.unsorted.clear()
        # Read the keys in parts, because other scans may add keys in the meantime.
        while part := list(islice(self._sorted.irange(start, end, (True, False)), _SCAN_KEYS)):
            yield from part
            start = part[-1] + b"\0"


class KeyOrder:
    """Sorts the keys of a dictionary from which no key is ever removed."""

    __slots__ = ("_elements", "_keys", "_known", "records")

    def __init__(self, records: dict[bytes, bytes]) -> None:
        self.records = records
        #: Dictionaries keep insertion order, so new keys follow the first `_known`.
        self._known = 0
        self._keys = _SortedKeys()
        #: The element keys of each generation, by their `element_prefix`.
        self._elements: dict[bytes, _SortedKeys] = {}

    def take_new(self) -> None:
        """Divides the new keys among their generations, in 0.1 us each."""
        new = list(islice(reversed(self.records), len(self.records) - self._known))
        self._known += len(new)
        prefix, elements, keys = b"", self._keys.unsorted, self._keys.unsorted
        for key in new:
            if prefix and key.startswith(prefix):
                elements.append(key)
            elif 0 < key.find(TERMINATOR, PREFIX_BYTES) < len(key) - 2:
                prefix = element_prefix_of(key)
                group = prefix or key  # a malformed key is not lost either
                if group not in self._elements:
                    self._elements[group] = _SortedKeys()
                elements = self._elements[group].unsorted
                elements.append(key)
            else:
                keys.append(key)

    def sort_step(self, prefix: bytes) -> bool:
        """Sorts some elements of a generation, or some other keys if `prefix` is empty.

        Returns False, without sorting, if so few keys are unsorted that a scan can sort them.
        """
        self.take_new()
        keys = self._elements.get(prefix) if prefix else self._keys
        return keys is not None and keys.sort_step()

    def scan(
        self, start: bytes, end: bytes, *, with_elements: bool
    ) -> Iterator[tuple[bytes, bytes]]:
        """Yields (key, record) of `[start, end)` in order."""
        records = self.records
        for key in self._between(start, end, with_elements):
            yield key, records[key]

    def _between(self, start: bytes, end: bytes, with_elements: bool) -> Iterator[bytes]:
        self.take_new()
        if not (with_elements and self._elements):
            return self._keys.between(start, end)
        prefix = element_prefix_of(start)
        if prefix and end.startswith(prefix):
            elements = self._elements.get(prefix)
            return iter(()) if elements is None else elements.between(start, end)
        parts = [keys for one, keys in self._elements.items() if (prefix or start) <= one < end]
        return heapq.merge(*[keys.between(start, end) for keys in (self._keys, *parts)])
