"""Runs a request: `collect` for each database or partition, then `combine` for all of them.

The matches and their order come from a snapshot of the index. Fields that the index lacks are read
from the keys afterwards. If a key has changed by then, it is checked against the query again, so a
result never has content that does not match. If it no longer matches, or now has a later position,
the next match is added too. So no unchanged document is missing before the last one of a page.
"""

import heapq
from collections.abc import Callable, Sequence
from itertools import groupby, islice
from typing import Final

import msgspec

from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.replies import Parts, bulk
from meridian_resp.search.aggregation import Apply, Group
from meridian_resp.search.arguments import Budget
from meridian_resp.search.excerpts import Excerpt
from meridian_resp.search.expressions import Value
from meridian_resp.search.index import Index, read
from meridian_resp.search.query import Run
from meridian_resp.search.records import Content, Record, as_text, extract
from meridian_resp.search.requests import SCORE, Request
from meridian_resp.search.rows import ROW_BYTES, Entry, Ranking, Row, position, value_bytes
from meridian_resp.search.schema import Field
from meridian_resp.search.snapshot import Snapshot
from meridian_resp.search.words import fold_case
from meridian_resp.types.json.texts import Json, encode, is_number

#: Matches after a page that can replace those which change while the page is read.
_SPARE_ROWS: Final = 100
_ALL_ROWS: Final = 1 << 40
#: Limits of a part.
_PART_ROWS: Final = 200
_PART_TAGS: Final = 2000
_PART_BYTES: Final = 1 << 20

#: Returns the index when it has all earlier changes.
type Current = Callable[[], Steps[Index]]


class Part(msgspec.Struct, array_like=True, gc=False):
    """Some rows of a result.

    Attributes:
        matches: the sum over all parts is the number of matching documents.
        skipped: rows before the page that were left out.
    """

    rows: list[Row]
    matches: int = 0
    skipped: int = 0


def collect(
    request: Request, current: Current, budget: Budget, is_whole: bool
) -> Steps[list[Part]]:
    """Returns the rows that may be in the result. `is_whole`: there are no other partitions."""
    parts = yield from _collect(request, (yield from current()), budget, is_whole, _SPARE_ROWS)
    if parts:
        return parts
    return (yield from _collect(request, (yield from current()), budget, is_whole, _ALL_ROWS))


def _collect(
    request: Request, index: Index, budget: Budget, is_whole: bool, spare: int
) -> Steps[list[Part]]:
    """Returns nothing if more than `spare` rows of the page have changed meanwhile."""
    query, page = request.query, request.page
    wanted, skipped = _ALL_ROWS if query.nearest is None else query.count, 0
    if request.is_search and (query.nearest is None or _is_by_distance(request)):
        wanted = min(wanted, page.offset + page.limit) if page.limit else 0
        skipped = page.offset if is_whole and query.nearest is None else 0
    snapshot, ranking = Snapshot(query, index.table, request.keys), Ranking(wanted + spare)
    parts, size = [Part([], 0, skipped)], 0
    for run, records in snapshot.chunks(budget):
        found = yield from _matches(request, run, records)
        parts[0].matches += len(found)
        if wanted and found:
            scores = yield from snapshot.scores(run, found, request.scorer)
            entries = [_entry(request, run, one, scores.get(one.key, 0.0)) for one in found]
            budget.hold(ranking.add(entries) * (ROW_BYTES + 60 * len(request.indexed)))
        if budget.spend(
            len(records) // 4 + (len(found) * (3 + len(request.indexed)) if wanted else 0)
        ):
            yield
    count, has_all = 0, parts[0].matches <= wanted + spare
    for order, _, row, record in ranking.drain():
        if count >= wanted:
            break
        if count >= skipped:
            row = yield from _complete(request, index, row, record, budget)
            if row is None:
                parts[0].matches -= 1
                continue
            if len(parts[-1].rows) >= _PART_ROWS or size >= _PART_BYTES:
                parts.append(Part([]))
                size = 0
            parts[-1].rows.append(row)
            size += (row_bytes := row.size_bytes)
            budget.hold(row_bytes - ROW_BYTES)
        count += _order(request, row, True) <= order
        if budget.spend(3 if count <= skipped else 8 + len(row.values)):
            yield
    return parts if has_all or count >= wanted else []


def combine(
    request: Request, parts: Sequence[Part], budget: Budget
) -> Steps[tuple[list[Row], int]]:
    """Returns the rows of the reply, and their number without LIMIT."""
    query, page = request.query, request.page
    total = sum([part.matches for part in parts])
    rows = [row for part in parts for row in part.rows]
    if query.nearest is not None:
        total = min(total, query.count)
    rows = yield from _sorted(request, rows, budget, is_first_order=True)
    rows = rows[:total]
    if request.is_search:
        if query.nearest is not None and page.order:
            rows = yield from _sorted(request, rows, budget, is_first_order=False)
        start = page.offset - sum([part.skipped for part in parts])
        return rows[start : start + page.limit], total
    for stage in request.stages:
        rows = yield from stage.run(rows, budget)
        is_filter = isinstance(stage, Apply) and stage.name is None
        total = len(rows) if is_filter or isinstance(stage, Group) else total
    for row in rows if len(request.columns) > 1 else ():
        row.values = dict.fromkeys([n for n in request.columns if n in row.values]) | row.values
        if budget.spend(2 + (len(request.columns) + len(row.values)) // 8):
            yield
    return rows, total


def collect_tags(field: Field, current: Current, budget: Budget) -> Steps[list[list[bytes]]]:
    """Returns the tags of an attribute in order, as at least one list."""
    postings = (yield from current()).table.postings.get(field.place)
    lists: list[list[bytes]] = [[]]
    size = 0
    for tag in [] if postings is None else list(postings.order):
        if len(lists[-1]) >= _PART_TAGS or size >= _PART_BYTES:
            lists.append([])
            size = 0
        lists[-1].append(tag)
        size += len(tag)
        budget.hold(value_bytes(tag))
        if budget.spend():
            yield
    return lists


def combine_tags(lists: list[list[bytes]], protocol: int, budget: Budget) -> Steps[Parts]:
    """Returns the reply of FT.TAGVALS."""
    pieces: list[bytes] = []
    piece, count = bytearray(), 0
    for tag, _ in groupby(heapq.merge(*lists)):
        piece += bulk(tag)
        count += 1
        if budget.spend(3 + len(tag) // 1024):
            pieces.append(bytes(piece))
            piece.clear()
            yield
    head = (b"~%d\r\n" if protocol >= 3 else b"*%d\r\n") % count
    return Parts([one for one in (head, *pieces, bytes(piece)) if one])


def _is_by_distance(request: Request) -> bool:
    nearest = request.query.nearest
    return nearest is not None and request.page.order in ([], [(nearest.name, False)])


def _order(request: Request, row: Row, is_first_order: bool) -> tuple[int, float | bytes]:
    """With KNN, the first order selects the nearest rows, and SORTBY then sorts these."""
    if is_first_order and request.query.nearest is not None:
        return position(row.values.get(request.query.nearest.name), False)
    if not request.page.order:
        return 0, -row.score
    name, is_descending = request.page.order[0]
    return position(row.values.get(name), is_descending)


def _sorted(
    request: Request, rows: list[Row], budget: Budget, *, is_first_order: bool
) -> Steps[list[Row]]:
    ranking, numbered = Ranking(_ALL_ROWS), enumerate(rows)
    while some := list(islice(numbered, _PART_ROWS)):
        ranking.add([(_order(request, r, is_first_order), r.key, at, r) for at, r in some])
        if budget.spend(3 * len(some)):
            yield
    ordered = []
    for entry in ranking.drain():
        ordered.append(entry[-1])
        if budget.spend(2):
            yield
    return ordered


def _matches(request: Request, run: Run, records: list[Record]) -> Steps[list[Record]]:
    query = request.query
    found = yield from query.root.filter(run, records)
    return found if query.nearest is None else (yield from query.nearest.filter(run, found))


def _entry(request: Request, run: Run, record: Record, score: float) -> Entry:
    key = record.key
    values: dict[bytes, Value] = {}
    for name, distances in run.distances.items():
        if key in distances:
            values[name] = distances[key]
    if request.has_scores and not request.is_search:
        values[SCORE] = score
    if not request.is_search:
        values |= dict.fromkeys(request.key_names, key)
    for name, field in request.indexed.items():
        if (cell := record.cells[field.place]) is not None:
            value = cell.value
            if request.is_search and field.is_folded and isinstance(value, bytes):
                value = fold_case(value[:4096])
            elif cell.array and name in request.whole:
                value = cell.array
            values[name] = value
    row = Row(key, score, values)
    return _order(request, row, True), key, row, record


def _complete(
    request: Request, index: Index, row: Row, record: Record, budget: Budget
) -> Steps[Row | None]:
    """Adds the content of the key to a row; returns None if the key no longer matches."""
    content = None
    if request.loads or request.loads_all:
        names = None if request.loads_all else [one.identifier for one in request.loads]
        content = yield from read(
            index.database, row.key, index.schema, names and [*names, *index.schema.identifiers]
        )
        if content is None:
            return None
        if index.is_stale(record):
            run = Run(budget, 1 + content.size_bytes // 256)
            record = yield from extract(index.schema, row.key, content, budget)
            if record.problem or not (yield from _matches(request, run, [record])):
                return None
            row = _entry(request, run, record, row.score)[2]
    if not request.has_content:
        return row
    if request.is_search or request.has_arrays:
        row.content = {n: row.values[n] for n in request.shown_distances if n in row.values}
    if request.is_search and row.content is not None:
        row.content |= dict.fromkeys(request.key_names, row.key)
    if content is not None:
        yield from _load(request, content, row, budget)
    return row


def _load(request: Request, content: Content, row: Row, budget: Budget) -> Steps[None]:
    target = row.values if row.content is None else row.content
    for load in request.loads:
        if found := (yield from content.find(load.identifier, load.path, budget)):
            if not request.is_search and load.name not in request.indexed:
                row.values[load.name] = _operand(found[0], is_first_element=request.has_arrays)
            if row.content is not None:
                excerpt = request.excerpts.get(load.name)
                if request.has_arrays:
                    row.content[load.name] = yield from _array_text(found, excerpt, budget)
                else:
                    if excerpt:
                        found = yield from _excerpts(excerpt, found[:1], budget)
                    row.content[load.name] = as_text(found[0])
            size = len(value) if isinstance(value := target.get(load.name), bytes) else 0
            budget.hold(size)
            if budget.spend(3 + size // 256):
                yield
    if request.loads_all:
        text = b"[%b]" % content.text if request.has_arrays else content.text
        whole = {b"$": text} if request.schema.is_json else content.fields
        for name, excerpt in request.excerpts.items():
            if name in whole and name not in target:
                target[name] = yield from excerpt.apply(whole[name], budget)
        hidden = request.schema.score_field and request.schema.score_field.identifier
        target.update({n: value for n, value in whole.items() if n not in target and n != hidden})
    if budget.spend(20 + len(content.fields)):
        yield


def _array_text(values: list[Json], excerpt: Excerpt | None, budget: Budget) -> Steps[bytes]:
    """A path can select a value many times, so the text may be far longer than the document."""
    texts = []
    for value in values:
        shown = (yield from _excerpts(excerpt, [value], budget))[0] if excerpt else value
        texts.append(text := encode(shown))
        budget.hold(len(text))
        if budget.spend(1 + len(text) // 256):
            yield
    budget.hold(-sum(map(len, texts)))  # the caller counts the result
    return b"[%b]" % b",".join(texts)


def _operand(value: Json, *, is_first_element: bool) -> Value:
    """Returns a value of a key as the stages of FT.AGGREGATE use it."""
    if is_first_element and isinstance(value, list):
        value = value[0] if value else None
    return float(value) if is_number(value) else as_text(value)


def _excerpts(excerpt: Excerpt, values: list[Json], budget: Budget) -> Steps[list[Json]]:
    """A valid TEXT attribute has only strings, nulls, and arrays of them."""
    results: list[Json] = []
    for value in values:
        if isinstance(value, list):
            results.append((yield from _excerpts(excerpt, value, budget)))
        elif isinstance(value, str):
            marked = yield from excerpt.apply(value.encode(), budget)
            results.append(marked.decode("utf-8", "replace"))
        elif isinstance(value, bytes):
            results.append((yield from excerpt.apply(value, budget)))
        else:
            results.append(value)
    return results
