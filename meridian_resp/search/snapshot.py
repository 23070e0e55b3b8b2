"""The records that a query checks, and their scores."""

import math
import operator
from collections.abc import Collection, Iterator
from itertools import chain
from typing import Final

from meridian_resp.keyspace.jobs import Steps
from meridian_resp.search.arguments import Budget
from meridian_resp.search.query import (
    Either,
    Node,
    Pattern,
    Plan,
    Query,
    Run,
    Words,
    matching_parts,
    size_of,
)
from meridian_resp.search.records import Record
from meridian_resp.search.table import Table

SCORERS: Final = frozenset({"BM25STD", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE"})
#: Limits of the records that are filtered together.
_CHUNK_RECORDS: Final = 200
_CHUNK_BYTES: Final = 256 << 10
#: Checking a record takes a step for this much of its memory.
_BYTES_PER_STEP: Final = 1024
#: The parameters of BM25.
_K1: Final = 1.2
_B: Final = 0.75


class Snapshot:
    """The candidates of a query and the statistics for its scores, at one point in time."""

    def __init__(self, query: Query, table: Table, keys: Collection[bytes] | None) -> None:
        plan, records = Plan(table), table.records
        found = query.root.candidates(plan) if keys is None else [keys]
        if found is None or (keys is None and size_of(found) >= len(records)):
            self._records = list(records.values())
        else:
            distinct = found[0] if len(found) == 1 else set(chain.from_iterable(found))
            self._records = list(filter(None, map(records.get, distinct)))
        self._query = query
        self._total = max(len(records), 1)
        self._length = max(table.length, 1) / self._total
        #: For each scored word, about how many records have it.
        self._spread = {
            words: min(max(size_of(words.candidates(plan) or []), 1), self._total)
            for words in query.scored
        }

    def chunks(self, budget: Budget) -> Iterator[tuple[Run, list[Record]]]:
        chunk: list[Record] = []
        size = 0
        while self._records:
            chunk.append(self._records.pop())
            size += chunk[-1].size_bytes
            if len(chunk) >= _CHUNK_RECORDS or size >= _CHUNK_BYTES or not self._records:
                yield Run(budget, len(chunk) // 2 + size // _BYTES_PER_STEP + 1), chunk
                chunk, size = [], 0

    def scores(self, run: Run, records: list[Record], scorer: str) -> Steps[dict[bytes, float]]:
        """Returns by key the scores that are not 0."""
        if scorer == "DOCSCORE":
            return {record.key: record.score for record in records}
        if scorer == "DISMAX":
            return (yield from self._best_counts(self._query.root, run, records))
        scores: dict[bytes, float] = {}
        by_key = {record.key: record for record in records} if self._spread else {}
        for words, spread in self._spread.items() if records else ():
            weight = self._query.scored[words]
            for key, count in (yield from words.count(run, records)).items():
                score = self._score(scorer, count, spread, by_key[key].length) * by_key[key].score
                scores[key] = scores.get(key, 0) + weight * score
        return scores

    def _score(self, scorer: str, count: float, spread: int, length: int) -> float:
        if scorer == "BM25STD":
            rarity = math.log(1 + (self._total - spread + 0.5) / (spread + 0.5))
            damping = _K1 * (1 - _B + _B * length / self._length)
            return rarity * count * (_K1 + 1) / (count + damping)
        rarity = math.log2(1 + self._total / spread)
        if scorer == "BM25":  # the older variant, which ignores the length of the document
            return rarity * count / (count + _K1 * (1 + self._length) / 2)
        return rarity * count / max(length, 1)

    def _best_counts(
        self, node: Node, run: Run, records: list[Record]
    ) -> Steps[dict[bytes, float]]:
        """Adds up the occurrences of words, but takes only the best one of alternatives."""
        if isinstance(node, (Words, Pattern)):
            weight, counts = self._query.scored.get(node, 0), (yield from node.count(run, records))
            return {key: weight * count for key, count in counts.items()}
        scores: dict[bytes, float] = {}
        join = max if isinstance(node, Either) else operator.add
        for part, matches in (yield from matching_parts(node, run, records)):
            for key, score in (yield from self._best_counts(part, run, matches)).items():
                scores[key] = join(scores.get(key, 0.0), score)
        return scores
