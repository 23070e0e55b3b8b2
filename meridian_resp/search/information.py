"""The reply of FT.INFO."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING

import msgspec

from meridian_resp.protocol.replies import Array, Double, Map, Reply, bulk, bulks, integer, text
from meridian_resp.search.schema import Field, Type
from meridian_resp.search.words import STOP_WORDS

if TYPE_CHECKING:
    from meridian_resp.search.index import Index
    from meridian_resp.search.indexes import Definition

#: In the order of RediSearch.
_FLAGS = (
    b"CASESENSITIVE", b"SORTABLE", b"UNF", b"NOSTEM", b"NOINDEX", b"WITHSUFFIXTRIE", b"INDEXEMPTY",
    b"INDEXMISSING",
)  # fmt: skip


class Status(msgspec.Struct, array_like=True):
    """An index in one database or partition. `failure` is the error that its queries get."""

    documents: int = 0
    words: int = 0
    size_bytes: int = 0
    built_share: float = 0.0
    rejected: int = 0
    rejected_key: bytes = b"N/A"
    problem: str = "N/A"
    failure: str = ""


def status_of(index: Index) -> Status:
    table = index.table
    status = Status(len(table.records), table.length, index.size_bytes, index.built_share)
    if table.rejected:
        last = next(reversed(table.rejected.values()))
        status.rejected, status.rejected_key = len(table.rejected), last.key
        status.problem = last.problem
    return status


def describe(definition: Definition, statuses: Sequence[Status], protocol: int) -> Reply:
    schema = definition.schema
    built = sum([one.built_share for one in statuses]) / len(statuses)
    failure = max([one.failure for one in statuses])
    rejected = sum([one.rejected for one in statuses])
    example = max(statuses, key=lambda one: one.rejected)
    rule: dict[str, Reply] = {
        "key_type": text("JSON" if schema.is_json else "HASH"),
        "prefixes": bulks(schema.prefixes),
    }
    if schema.filter is not None:
        rule["filter"] = bulk(schema.filter.text)
    if schema.score_field is not None:
        rule["score_field"] = bulk(schema.score_field.identifier)
    if schema.language != "english":
        rule["default_language"] = text(schema.language)
    facts: dict[str, Reply] = {
        "index_name": bulk(definition.name),
        "index_options": bulks(schema.options),
        "index_definition": _map(rule | {"default_score": Double(schema.score)}),
        "attributes": Array([_attribute(field, protocol) for field in schema.fields.values()]),
        "num_docs": integer(sum([one.documents for one in statuses])),
        "num_records": integer(sum([one.words for one in statuses])),
        "total_index_memory_sz_mb": Double(sum([one.size_bytes for one in statuses]) / 2**20),
        "hash_indexing_failures": integer(rejected),
        "indexing": integer(built < 1 and not failure),
        "percent_indexed": Double(built),
    }
    if schema.stop_words is not STOP_WORDS:
        facts["stopwords_list"] = bulks(sorted(schema.stop_words))
    facts["Index Errors"] = _map({
        "indexing failures": integer(rejected),
        "last indexing error": text(example.problem),
        "last indexing error key": bulk(example.rejected_key),
        "background indexing status": text(failure or "OK"),
    })  # fmt: skip
    return _map(facts)


def _map(facts: Mapping[str, Reply]) -> Map:
    return Map([(text(name), value) for name, value in facts.items()])


def _attribute(field: Field, protocol: int) -> Reply:
    facts: dict[str, Reply] = {
        "identifier": bulk(field.identifier),
        "attribute": bulk(field.name),
        "type": text(field.type.name),
    }
    if field.type is Type.TEXT:
        facts["WEIGHT"] = Double(field.weight)
    elif field.type is Type.TAG:
        facts["SEPARATOR"] = bulk(field.separator)
    elif (vector := field.vector) is not None:
        facts["algorithm"], facts["data_type"] = text(vector.algorithm), text(vector.type)
        facts["dim"], facts["distance_metric"] = integer(vector.dimensions), text(vector.metric)
        if vector.algorithm == "HNSW":
            facts["M"] = integer(int(vector.tuning.get("M", 16)))
            facts["ef_construction"] = integer(int(vector.tuning.get("EF_CONSTRUCTION", 200)))
    flags = [flag for flag in _FLAGS if flag in field.flags]
    if protocol >= 3:
        return _map(facts | {"flags": bulks(flags)})
    return Array([*[item for pair in _map(facts).pairs for item in pair], *map(bulk, flags)])
