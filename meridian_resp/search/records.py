"""Extracts the indexed values of a hash or JSON document."""

import math
import struct
from collections.abc import Iterator, Mapping
from contextlib import suppress
from typing import Any, Final

import msgspec

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.numbers import parse_double
from meridian_resp.search.arguments import Budget, shown
from meridian_resp.search.expressions import EvaluationError, Value, number_in
from meridian_resp.search.points import point
from meridian_resp.search.schema import KEY, VECTOR_CODES, Field, Schema, Type, VectorOptions
from meridian_resp.search.words import indexed_form, words_of
from meridian_resp.types.json.paths import Path
from meridian_resp.types.json.selection import Node, root_of, select
from meridian_resp.types.json.texts import Json, encode, is_number
from meridian_resp.types.json.value import Document
from meridian_resp.types.json.work import BYTES_PER_STEP

#: Separates the words of two elements of an array, so that no phrase contains both.
GAP: Final = b" "
#: The problem of a key that FILTER excludes. It does not count as a failure.
FILTERED: Final = "filtered"
_RECORD_BYTES_MAX: Final = 256 << 20
#: Estimated memory besides the contents, measured with CPython 3.11.
_RECORD_BYTES: Final = 250
_CELL_BYTES: Final = 180
_TERM_BYTES: Final = 48
_WORD_BYTES: Final = 24


class Cell(msgspec.Struct, frozen=True, gc=False):
    """The values of one attribute.

    Attributes:
        value: the first one, for sorting and aggregation. None for vectors.
        terms: words in their order, tags, numbers, (longitude, latitude) or packed vectors.
        stems: of the words, in the same order.
        array: the JSON text, if the path finds one array.
    """

    value: Value
    terms: tuple[Any, ...]
    stems: tuple[bytes, ...] = ()
    array: bytes = b""


class Record(msgspec.Struct, frozen=True, gc=False):
    """A key as an index has it. Records never change, so a list of them is a snapshot.

    Attributes:
        cells: one for each attribute; None if it is missing.
        due_ms: when the key or one of its fields expires; 0 for never.
        length: number of words.
        score: multiplies the scores of queries.
        problem: if not empty, why the key is not indexed.
    """

    key: bytes
    cells: tuple[Cell | None, ...]
    due_ms: int
    size_bytes: int
    length: int = 0
    score: float = 1.0
    problem: str = ""


class Content:
    """A copy of some fields of a hash, or of a JSON document. Later writes do not change it."""

    def __init__(self, fields: Mapping[bytes, bytes], text: bytes, due_ms: int) -> None:
        self.fields = fields
        self.text = text
        self.due_ms = due_ms
        self._root: Node | None = None

    @property
    def size_bytes(self) -> int:
        return len(self.text) + sum(map(len, self.fields.values()))

    def find(self, identifier: bytes, path: Path | None, budget: Budget) -> Steps[list[Json]]:
        """Returns the value of a field of a hash, or the values at a path."""
        if path is None:
            return [self.fields[identifier]] if identifier in self.fields else []
        if self._root is None:
            self._root = root_of(Document(self.text))
            if budget.spend(len(self.text) // BYTES_PER_STEP):
                yield
        return [node.value for node in (yield from select(budget, path.segments, self._root))]


def as_text(value: Json) -> bytes | None:
    """Returns a value of `Content.find` as replies have it."""
    if value is None or isinstance(value, bytes):
        return value
    if isinstance(value, bool):
        return b"%d" % value
    if isinstance(value, float):
        return repr(value).removesuffix(".0").encode()
    return value.encode() if isinstance(value, str) else encode(value)


def extract(
    schema: Schema, key: bytes, content: Content, budget: Budget, steps_max: int = 0
) -> Steps[Record]:
    """As in RediSearch, one value of a wrong type keeps the whole key out of the index.

    If `steps_max` is given, it replaces the limit of the budget for each attribute.
    """
    cells: list[Cell | None] = []
    size, length = _RECORD_BYTES + len(key) + 8 * len(schema.fields), 0
    if steps_max:
        budget.renew(steps_max)
    if problem := (yield from _check_filter(schema, key, content, budget)):
        return left_out(schema, key, content, problem)
    score = yield from _score(schema, content, budget)
    for field in schema.fields.values():
        if steps_max:
            budget.renew(steps_max)
        found = yield from content.find(field.identifier, field.path, budget)
        if len(found) > 1:  # a path can select the same text many times
            _check_size(key, size + sum(map(_text_bytes, found)))
        try:
            cell = (yield from _cell(schema, field, found, budget)) if found else None
        except ValueError, OverflowError, struct.error:
            problem = f"Invalid {field.type.name.lower()} value for field `{shown(field.name)}`"
            return left_out(schema, key, content, problem)
        cells.append(cell)
        if cell is not None:
            size += _cell_bytes(field, cell)
            length += len(cell.terms) if field.type is Type.TEXT else 0
        _check_size(key, size)
        if budget.spend(6):
            yield
    return Record(key, tuple(cells), content.due_ms, size, length, score)


def left_out(schema: Schema, key: bytes, content: Content, problem: str) -> Record:
    """Returns the record of a key that is not indexed."""
    size = _RECORD_BYTES + len(key) + 8 * len(schema.fields) + len(problem)
    return Record(key, (), content.due_ms, size, problem=problem)


def _check_size(key: bytes, size: int) -> None:
    if size > _RECORD_BYTES_MAX:
        raise CommandError(f"ERR The key {shown(key)} needs over {_RECORD_BYTES_MAX >> 20} MB")


def _text_bytes(value: Json) -> int:
    return len(value) if isinstance(value, (bytes, str)) else 0


def _check_filter(schema: Schema, key: bytes, content: Content, budget: Budget) -> Steps[str]:
    """Returns why FILTER keeps a key out of the index; empty if it does not."""
    if schema.filter is None:
        return ""
    values: dict[bytes, Value] = {KEY: key}
    for name, field in schema.filtered.items():
        if found := (yield from content.find(field.identifier, field.path, budget)):
            value = float(found[0]) if isinstance(found[0], (int, float)) else as_text(found[0])
            values[name] = number_in(value) if field.type is Type.NUMERIC else value
            if budget.spend(_text_bytes(value) // 256):
                yield
    texts = [one for name in schema.filter.names if isinstance(one := values.get(name), bytes)]
    if schema.filter.is_too_large(sum(map(len, texts))):
        return "The values are too large for FILTER"
    try:
        return "" if (yield from schema.filter.evaluate(values, budget)) else FILTERED
    except EvaluationError:
        return FILTERED


def _score(schema: Schema, content: Content, budget: Budget) -> Steps[float]:
    if (field := schema.score_field) is not None:
        found = yield from content.find(field.identifier, field.path, budget)
        with suppress(ValueError, OverflowError):
            if found and math.isfinite(score := _number(found[0])):
                return score
    return schema.score


def _cell_bytes(field: Field, cell: Cell) -> int:
    size = (
        _CELL_BYTES + len(cell.array) + (len(cell.value) if isinstance(cell.value, bytes) else 0)
    )
    if field.type is Type.TEXT:
        # Frequent words share their objects, but long ones do not.
        return size + max(_WORD_BYTES * len(cell.terms), sum(map(len, cell.terms)))
    if field.type in (Type.TAG, Type.VECTOR):
        size += sum(map(len, cell.terms))
    return size + _TERM_BYTES * len(cell.terms) * (3 if field.type is Type.GEO else 1)


def _cell(schema: Schema, field: Field, found: list[Json], budget: Budget) -> Steps[Cell]:
    terms: list[Any] = []
    stems: list[bytes] = []
    array = b""
    if len(found) == 1 and isinstance(found[0], list) and field.vector is None:
        array, found = encode(found[0]), found[0]
    for value in found:
        if budget.spend(2 + _text_bytes(value) // BYTES_PER_STEP):
            yield
        if value is None:
            continue
        if field.type is Type.TEXT:
            yield from _add_words(schema, field, _string(value), terms, stems, budget)
        elif field.type is Type.TAG:
            for tag in _tags(field, value):
                if tag or b"INDEXEMPTY" in field.flags:
                    terms.append(field.fold(tag))
                if budget.spend(1 + len(tag) // BYTES_PER_STEP):
                    yield
        elif field.vector is not None:
            terms.append(_vector(field.vector, value))
            if budget.spend(field.vector.dimensions // 16):
                yield
        else:
            terms.append(_number(value) if field.type is Type.NUMERIC else point(_string(value)))
    if field.type is Type.NUMERIC:
        return Cell(terms[0] if terms else None, tuple(terms), (), array)
    first = found[0] if found and field.vector is None else None
    is_word = isinstance(first, bool) and b"SORTABLE" in field.flags
    return Cell(encode(first) if is_word else as_text(first), tuple(terms), tuple(stems), array)


def _add_words(
    schema: Schema,
    field: Field,
    text: bytes,
    words: list[bytes],
    stems: list[bytes],
    budget: Budget,
) -> Steps[None]:
    if words:
        words.append(GAP)
        stems.append(GAP)
    for found in words_of(text) if text or b"INDEXEMPTY" not in field.flags else [b""]:
        if found not in schema.stop_words:
            word, stem = indexed_form(found, field.language)
            words.append(word)
            stems.append(stem)
        if budget.spend(2):
            yield


def _string(value: Json) -> bytes:
    if not isinstance(value, (bytes, str)):
        raise ValueError
    return value if isinstance(value, bytes) else value.encode()


def _tags(field: Field, value: Json) -> Iterator[bytes]:
    text = encode(value) if isinstance(value, bool) else _string(value)
    if not field.separator:
        yield text
        return
    start = 0
    while (end := text.find(field.separator, start)) >= 0:
        yield text[start:end].strip()
        start = end + 1
    yield text[start:].strip()


def _number(value: Json) -> float:
    number = parse_double(value) if isinstance(value, bytes) else value
    if number is None or not is_number(number):
        raise ValueError
    return float(number)


def _vector(options: VectorOptions, value: Json) -> bytes:
    layout = f"<{options.dimensions}{VECTOR_CODES[options.type]}"
    if isinstance(value, list) and bool in set(map(type, value)):
        raise ValueError
    if isinstance(value, list) and options.type == "BFLOAT16":
        wide = struct.unpack(f"<{len(value)}I", struct.pack(f"<{len(value)}f", *value))
        # Rounds to the nearest number, and from the middle to an even one.
        value = [(bits + 0x7FFF + (bits >> 16 & 1)) >> 16 for bits in wide]
    if isinstance(value, list):
        return struct.pack(layout, *value)
    if not isinstance(value, bytes) or len(value) != struct.calcsize(layout):
        raise ValueError
    return value


def check_vector(options: VectorOptions, given: bytes) -> bytes:
    """Returns the vector of a query. Raises CommandError."""
    size = options.dimensions * struct.calcsize(VECTOR_CODES[options.type])
    if len(given) != size:
        raise CommandError(
            f"Error parsing vector similarity query: query vector blob size ({len(given)}) does "
            f"not match index's expected size ({size})."
        )
    numbers = struct.unpack(f"<{options.dimensions}{VECTOR_CODES[options.type]}", given)
    if options.type == "BFLOAT16":
        wide = struct.pack(f"<{len(numbers)}I", *[bits << 16 for bits in numbers])
        numbers = struct.unpack(f"<{len(numbers)}f", wide)
    if not all(map(math.isfinite, numbers)):
        raise CommandError("ERR The numbers in the vector of a query must be finite")
    return given
