"""The reply of FT.INFO."""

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
#: Figures about parts of RediSearch that Meridian does not have.
_STRUCTURES = (
    "inverted_sz_mb", "vector_index_sz_mb", "total_inverted_index_blocks", "offset_vectors_sz_mb",
    "doc_table_size_mb", "sortable_values_size_mb", "key_table_size_mb",
)  # fmt: skip
_AVERAGES = "bytes_per_record_avg", "offsets_per_term_avg", "offset_bits_per_record_avg"
_COLLECTIONS = (
    "bytes_collected", "total_ms_run", "total_cycles", "average_cycle_time_ms", "last_run_time_ms",
    "gc_numeric_trees_missed", "gc_blocks_denied",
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
    terms: int = 0


def status_of(index: Index) -> Status:
    table = index.table
    status = Status(len(table.records), table.length, index.size_bytes, index.built_share)
    texts = [one.place for one in index.schema.fields.values() if one.type is Type.TEXT]
    status.terms = sum([len(table.postings[one].keys) for one in texts if one in table.postings])
    if table.rejected:
        last = next(reversed(table.rejected.values()))
        status.rejected, status.rejected_key = len(table.rejected), last.key
        status.problem = last.problem
    return status


def describe(
    definition: Definition, statuses: Sequence[Status], cursors: Mapping[str, int], protocol: int
) -> Reply:
    """The order is that of RediSearch 2.4, because node-redis 4 reads the reply by position."""
    schema = definition.schema
    documents = sum([one.documents for one in statuses])
    words = sum([one.words for one in statuses])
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
        "num_docs": integer(documents),
        "max_doc_id": integer(documents),
        "num_terms": integer(sum([one.terms for one in statuses])),
        "num_records": integer(words),
        **dict.fromkeys(_STRUCTURES, Double(0.0)),
        "records_per_doc_avg": Double(words / max(documents, 1)),
        **dict.fromkeys(_AVERAGES, Double(0.0)),
        "hash_indexing_failures": integer(rejected),
        "indexing": integer(built < 1 and not failure),
        "percent_indexed": Double(built),
        "gc_stats": _map(dict.fromkeys(_COLLECTIONS, Double(0.0))),
        "cursor_stats": _map({name: integer(count) for name, count in cursors.items()}),
    }
    if schema.stop_words is not STOP_WORDS:
        facts["stopwords_list"] = bulks(sorted(schema.stop_words))
    facts["total_index_memory_sz_mb"] = Double(sum([one.size_bytes for one in statuses]) / 2**20)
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
