"""The tree of a query, and its evaluation.

Each node has two methods. `candidates` uses the table to name keys that may match, or returns
None if any key may. `filter` decides, and needs only the records. So a query takes its candidates
in one slice, and is not affected by later changes of the table.
"""

import heapq
import math
from bisect import bisect_left
from collections.abc import Callable, Collection, Sequence
from typing import Final

import attrs

from meridian_resp.keyspace.jobs import Steps
from meridian_resp.search import vectors
from meridian_resp.search.arguments import Budget
from meridian_resp.search.records import GAP, Cell, Record
from meridian_resp.search.schema import Field
from meridian_resp.search.table import Table
from meridian_resp.search.words import with_stem

#: Terms that the ranges and prefixes of a query may look up. The others check all records.
_EXPANSIONS_MAX: Final = 2000
_REMEMBERED_MAX: Final = 1000
_WORDS_AT_ONCE: Final = 4000
#: From the last word of an element of an array to the first word of the next, as in RediSearch.
_GAP_WORDS: Final = 100
#: Estimated memory of the position of a word in a list.
_POSITION_BYTES: Final = 40

type Candidates = list[Collection[bytes]] | None


class Plan:
    """Looks up candidates, with a limit on the work."""

    def __init__(self, table: Table) -> None:
        self.table = table
        self._expansions_left = _EXPANSIONS_MAX

    def exactly(self, field: Field, term: object) -> Collection[bytes]:
        postings = self.table.postings.get(field.place)
        return () if postings is None else postings.find(term)

    def between(self, field: Field, low: float | bytes, high: float | bytes) -> Candidates:
        postings = self.table.postings.get(field.place)
        if postings is None:
            return []
        start, end = postings.order.bisect_left(low), postings.order.bisect_right(high)
        if end - start > self._expansions_left:
            return None
        self._expansions_left -= max(end - start, 0)
        return [postings.find(term) for term in postings.order.islice(start, end)]


@attrs.define(eq=False)
class Run:
    """The evaluation of a chunk of records.

    Attributes:
        steps: the cost of checking all of them once.
        distances: what ranges of vectors have found, by the name for the result and by key.
    """

    budget: Budget
    steps: int
    distances: dict[bytes, dict[bytes, float]] = attrs.Factory(dict)


@attrs.frozen(eq=False)
class Check:
    """Matches if the cell of an attribute passes a quick test: tags, ranges and so on."""

    field: Field
    passes: Callable[[Cell], bool]
    candidates: Callable[[Plan], Candidates] = lambda plan: None

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        place, passes = self.field.place, self.passes
        if run.budget.spend(run.steps):
            yield
        return [one for one in records if (cell := one.cells[place]) is not None and passes(cell)]


@attrs.define(eq=False)
class Words:
    """Matches a word or a phrase in any of some attributes.

    Attributes:
        language: a single word also matches others with the same stem; empty for no stemming.
    """

    fields: Sequence[Field]
    words: tuple[bytes, ...]
    language: str

    def candidates(self, plan: Plan) -> Candidates:
        return [
            min([plan.exactly(field, term) for term in self._terms(field)], key=len)
            for field in self.fields
        ]

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        counts = yield from self.count(run, records)
        return [record for record in records if record.key in counts]

    def count(self, run: Run, records: list[Record]) -> Steps[dict[bytes, float]]:
        """Returns by key the number of occurrences, times the weights of their attributes."""
        counts: dict[bytes, float] = {}
        for field in self.fields:
            terms, is_stemmed = self._terms(field), bool(self.language and field.language)
            for record in records:
                cell = record.cells[field.place]
                if cell is None:
                    continue
                count = (cell.stems if is_stemmed else cell.terms).count(terms[0])
                if count and len(terms) > 1:
                    count = yield from _count_phrase(cell.terms, terms, count, run.budget)
                if count:
                    counts[record.key] = counts.get(record.key, 0) + count * field.weight
            if run.budget.spend(run.steps * 2):
                yield
        return counts

    def hits(self, field: Field, cell: Cell, budget: Budget) -> Steps[list[int]]:
        """Returns the indexes of the matching terms. The words of a phrase count on their own."""
        wanted, found = set(self._terms(field)), []
        terms = cell.stems if self.language and field.language else cell.terms
        for start in range(0, len(terms), _WORDS_AT_ONCE):
            some = terms[start : start + _WORDS_AT_ONCE]
            found += [at for at, term in enumerate(some, start) if term in wanted]
            if budget.spend(3 + len(some) // 16):
                yield
        return found

    def _terms(self, field: Field) -> tuple[bytes, ...]:
        if self.language and field.language:
            return (with_stem(self.words[0], self.language)[1],)
        return self.words


def _count_phrase(
    words: tuple[bytes, ...], phrase: tuple[bytes, ...], starts: int, budget: Budget
) -> Steps[int]:
    count, at = 0, -1
    for _ in range(starts):
        at = words.index(phrase[0], at + 1)
        count += words[at : at + len(phrase)] == phrase
        if budget.spend(1 + len(phrase) // 32):
            yield
    return count


@attrs.define(eq=False)
class Pattern:
    """Matches the words or tags that pass a test.

    Attributes:
        prefix: all of them begin with it.
        cost: steps of a test, for every 16 bytes of a term.
    """

    fields: Sequence[Field]
    passes: Callable[[bytes], object]
    prefix: bytes = b""
    cost: int = 1
    _results: dict[bytes, bool] = attrs.Factory(dict)

    def candidates(self, plan: Plan) -> Candidates:
        stem = self.prefix.rstrip(b"\xff")
        if not stem:
            return None
        end = stem[:-1] + bytes([stem[-1] + 1])
        return _union([plan.between(field, self.prefix, end) for field in self.fields])

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        counts = yield from self.count(run, records)
        return [record for record in records if record.key in counts]

    def count(self, run: Run, records: list[Record]) -> Steps[dict[bytes, float]]:
        """See `Words.count`."""
        counts: dict[bytes, float] = {}
        for field in self.fields:
            for record in records:
                cell = record.cells[field.place]
                if cell is not None and (found := (yield from self.hits(field, cell, run.budget))):
                    counts[record.key] = counts.get(record.key, 0) + len(found) * field.weight
            if run.budget.spend(run.steps):
                yield
        return counts

    def hits(self, field: Field, cell: Cell, budget: Budget) -> Steps[list[int]]:
        """See `Words.hits`."""
        results, found = self._results, []
        for at, term in enumerate(cell.terms):
            steps, result = 1, results.get(term)
            if result is None:
                result = not (term is GAP and cell.stems) and bool(self.passes(term))
                steps = self.cost * (1 + len(term) // 16)
                if len(results) < _REMEMBERED_MAX:
                    results[term] = result
            if result:
                found.append(at)
            if budget.spend(steps):
                yield
        return found


@attrs.define(eq=False)
class Near:
    """Matches vectors within a radius. `name` is that of the distance in results, if any."""

    field: Field
    vector: bytes
    radius: float = math.inf
    name: bytes = b""

    def candidates(self, plan: Plan) -> Candidates:
        return None

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        found = vectors.distances(self.field, self.vector, records) if records else {}
        found = {key: distance for key, distance in found.items() if distance <= self.radius}
        if self.name:
            run.distances.setdefault(self.name, {}).update(found)
        if run.budget.spend(50 + 2 * run.steps):
            yield
        return [record for record in records if record.key in found]


@attrs.define(eq=False)
class All:
    """Matches if all parts do. Without parts, it matches every record.

    Attributes:
        slop: at most this many other words may be between the words of the parts, in total.
        is_ordered: these words must be in the order of the parts.
    """

    parts: Sequence[Node]
    slop: float = math.inf
    is_ordered: bool = False

    def candidates(self, plan: Plan) -> Candidates:
        known = [one for part in self.parts if (one := part.candidates(plan)) is not None]
        return min(known, key=size_of, default=None)

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        for part in self.parts:
            if records:
                records = yield from part.filter(run, records)
        if not records or (self.slop == math.inf and not self.is_ordered):
            return records
        close, is_close = [], _is_close_in_order if self.is_ordered else _is_close
        by_part = []
        for part in self.parts:
            by_part.append((yield from _positions(part, run, records)))
        for record in records:
            lists = [found for one in by_part if (found := one.get(record.key))]
            if len(lists) < 2 or (yield from is_close(lists, self.slop, run.budget)):
                close.append(record)
            run.budget.hold(-_POSITION_BYTES * sum(map(len, lists)))
            if run.budget.spend(len(by_part)):
                yield
        return close


@attrs.frozen(eq=False)
class Either:
    """Matches if any part does. Without parts, it matches nothing."""

    parts: Sequence[Node]

    def candidates(self, plan: Plan) -> Candidates:
        return _union([part.candidates(plan) for part in self.parts])

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        keys: set[bytes] = set()
        for part in self.parts:
            keys.update([record.key for record in (yield from part.filter(run, records))])
        return [record for record in records if record.key in keys]


@attrs.frozen(eq=False)
class Not:
    part: Node

    def candidates(self, plan: Plan) -> Candidates:
        return None

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        keys = {record.key for record in (yield from self.part.filter(run, records))}
        return [record for record in records if record.key not in keys]


@attrs.frozen(eq=False)
class Maybe:
    """Matches every record. Its part only counts for the score."""

    part: Node

    def candidates(self, plan: Plan) -> Candidates:
        return None

    def filter(self, run: Run, records: list[Record]) -> Steps[list[Record]]:
        yield from ()
        return records


Node = Check | Words | Pattern | Near | All | Either | Not | Maybe
EVERYTHING: Final = All(())
NOTHING: Final = Either(())


def matching_parts(
    node: Node, run: Run, records: list[Record]
) -> Steps[list[tuple[Node, list[Record]]]]:
    """Takes records that match a node; returns its parts, each with those that match the part."""
    if isinstance(node, All):
        return [(part, records) for part in node.parts]
    if not isinstance(node, (Either, Maybe)):
        return []
    found = []
    for part in node.parts if isinstance(node, Either) else [node.part]:
        if matches := (yield from part.filter(run, records)):
            found.append((part, matches))
    return found


def _positions(node: Node, run: Run, records: list[Record]) -> Steps[dict[bytes, list[int]]]:
    """Takes records that match a node; returns by key the positions of its words, in order.

    The caller must release their memory in the budget.
    """
    found: dict[bytes, list[int]] = {}
    if isinstance(node, (Words, Pattern)):
        for record in records:
            found[record.key] = yield from _positions_in(record, node, run.budget)
            run.budget.hold(_POSITION_BYTES * len(found[record.key]))
    for part, matches in (yield from matching_parts(node, run, records)):
        for key, more in (yield from _positions(part, run, matches)).items():
            found[key] = sorted(found.get(key, []) + more)
            if run.budget.spend(1 + len(found[key]) // 16):
                yield
    return found


def _positions_in(record: Record, node: Words | Pattern, budget: Budget) -> Steps[list[int]]:
    """As in RediSearch, positions skip stop words, and continue from one attribute to the next."""
    fields, found, start = {field.place: field for field in node.fields}, [], 0
    for place, cell in enumerate(record.cells):
        if cell is None or not cell.stems:
            continue
        hits = (yield from node.hits(fields[place], cell, budget)) if place in fields else []
        last = 0
        for at in (*hits, len(cell.terms)):
            start += (_GAP_WORDS - 2) * cell.terms[last:at].count(GAP)
            found.append(start + at)
            if budget.spend(1 + (at - last) // 32):
                yield
            last = at
        start = found.pop()
    if budget.spend(2 + len(record.cells) // 8):
        yield
    return found


def _is_close(lists: list[list[int]], slop: float, budget: Budget) -> Steps[bool]:
    """Moves a window that has one position of each list from the start to the end."""
    window = sorted([(one[0], number, 0) for number, one in enumerate(lists)])
    last = window[-1][0]
    while True:
        first, number, at = window[0]
        if first < last <= first + len(lists) - 1 + slop:
            return True
        if at + 1 == len(lists[number]):
            return False
        heapq.heapreplace(window, (lists[number][at + 1], number, at + 1))
        last = max(last, lists[number][at + 1])
        if budget.spend(2):
            yield


def _is_close_in_order(lists: list[list[int]], slop: float, budget: Budget) -> Steps[bool]:
    for first in lists[0]:
        last = first
        for later in lists[1:]:
            if last > later[-1]:
                return False
            last = later[bisect_left(later, last)]
        if last <= first + len(lists) - 1 + slop:
            return True
        if budget.spend(len(lists)):
            yield
    return False


def size_of(candidates: list[Collection[bytes]]) -> int:
    return sum(map(len, candidates))


def _union(parts: list[Candidates]) -> Candidates:
    return None if None in parts else [keys for part in parts for keys in part or ()]


@attrs.define(eq=False)
class Query:
    """A parsed query.

    Attributes:
        scored: the words that count for the score, with their weights.
        nearest: with KNN, only the `count` nearest matches are results.
        distance_names: of all distances that results have.
    """

    root: Node = EVERYTHING
    scored: dict[Words | Pattern, float] = attrs.Factory(dict)
    nearest: Near | None = None
    count: int = 0
    distance_names: list[bytes] = attrs.Factory(list)
