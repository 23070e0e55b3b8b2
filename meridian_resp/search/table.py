"""The records of an index, and for each attribute the keys that have a term.

Invariant: a key is listed under every term of its record. It may be listed under more terms while
its record is being replaced. That is harmless, because the lists only select candidates, and a
query checks each of their records.
"""

from collections.abc import Collection, Iterable
from itertools import chain
from typing import Any, Final

from sortedcontainers import SortedList

from meridian_resp.keyspace.jobs import Steps
from meridian_resp.search.arguments import Budget
from meridian_resp.search.records import FILTERED, Cell, Record
from meridian_resp.search.schema import Schema

#: Estimated memory of a term, of a set, of a key in a set, and of an entry of `Table.due`.
_TERM_BYTES: Final = 90
_SET_BYTES: Final = 220
_MEMBER_BYTES: Final = 60
_DUE_BYTES: Final = 110
_POSTINGS_BYTES: Final = 500
_FREED_AT_ONCE: Final = 300


class Postings:
    """The keys by term, for one attribute. Most terms have one key, which needs no set."""

    def __init__(self) -> None:
        self.keys: dict[Any, bytes | set[bytes]] = {}
        self.order: SortedList[Any] = SortedList()

    def find(self, term: object) -> Collection[bytes]:
        found = self.keys.get(term, ())
        return (found,) if isinstance(found, bytes) else found

    def add(self, term: object, key: bytes) -> int:
        """Returns the growth in bytes."""
        found = self.keys.get(term)
        if found is None:
            self.keys[term] = key
            self.order.add(term)
            return _TERM_BYTES
        if isinstance(found, bytes):
            if found == key:
                return 0
            self.keys[term] = {found, key}
            return _SET_BYTES
        if key in found:
            return 0
        found.add(key)
        return _MEMBER_BYTES

    def remove(self, term: object, key: bytes) -> int:
        """Returns the bytes that are freed."""
        found = self.keys.get(term)
        if found == key:
            del self.keys[term]
            self.order.remove(term)
            return _TERM_BYTES
        if not isinstance(found, set) or key not in found:
            return 0
        found.remove(key)
        if len(found) > 1:
            return _MEMBER_BYTES
        self.keys[term] = found.pop()
        return _SET_BYTES


class Table:
    """Only one call of `replace` may be in progress.

    Attributes:
        rejected: the records with a problem, which are not in `records`.
        filtered: those that FILTER excludes, if the expiry of a field might change that.
        postings: by the place of an attribute, from its first value on.
        due: (time, key) of the records that change by expiry, in order.
        length: number of words in all records.
    """

    def __init__(self, schema: Schema) -> None:
        self.records: dict[bytes, Record] = {}
        self.rejected: dict[bytes, Record] = {}
        self.filtered: dict[bytes, Record] = {}
        self.postings: dict[int, Postings] = {}
        self._listed = schema.listed
        self.due: SortedList[tuple[int, bytes]] = SortedList()
        self.size_bytes = self.length = 0

    def find(self, key: bytes) -> Record | None:
        return self.records.get(key) or self.rejected.get(key) or self.filtered.get(key)

    def _home_of(self, record: Record) -> dict[bytes, Record]:
        if not record.problem:
            return self.records
        return self.filtered if record.problem == FILTERED else self.rejected

    def replace(self, key: bytes, new: Record | None, budget: Budget) -> Steps[None]:
        old = self.find(key)
        changed = [
            (self._postings_at(place), _cell_of(old, place), _cell_of(new, place))
            for place in self._listed
            if _cell_of(old, place) != _cell_of(new, place)
        ]
        for postings, _, after in changed:
            for term in _terms(after):
                self.size_bytes += postings.add(term, key)
                if budget.spend(2):
                    yield
        if old is not None:
            del self._home_of(old)[key]
            self._count(old, -1)
        if new is not None:
            self._home_of(new)[key] = new
            self._count(new, 1)
        for postings, before, after in changed:
            kept = set(_terms(after)) if before is not None else ()
            for term in _terms(before):
                if term not in kept:
                    self.size_bytes -= postings.remove(term, key)
                if budget.spend(2):
                    yield

    def _postings_at(self, place: int) -> Postings:
        if place not in self.postings:
            self.postings[place] = Postings()
            self.size_bytes += _POSTINGS_BYTES
        return self.postings[place]

    def _count(self, record: Record, sign: int) -> None:
        self.size_bytes += sign * (record.size_bytes + _DUE_BYTES * bool(record.due_ms))
        self.length += sign * record.length
        if record.due_ms:
            (self.due.add if sign > 0 else self.due.remove)((record.due_ms, record.key))

    def free(self) -> Steps[None]:
        """Empties the table in slices, because freeing it at once would stall the server."""
        for order in (self.due, *[one.order for one in self.postings.values()]):
            while order:
                del order[-_FREED_AT_ONCE:]
                yield
        tables: list[dict[Any, Any]] = [one.keys for one in self.postings.values()]
        for items in (*tables, self.records, self.rejected, self.filtered):
            while items:
                for _ in range(min(len(items), _FREED_AT_ONCE)):
                    items.popitem()
                yield


def _cell_of(record: Record | None, place: int) -> Cell | None:
    return record.cells[place] if record is not None and record.cells else None


def _terms(cell: Cell | None) -> Iterable[Any]:
    if cell is None:
        return ()
    stems = (stem for word, stem in zip(cell.terms, cell.stems, strict=False) if stem != word)
    return chain(cell.terms, stems) if cell.stems else cell.terms
