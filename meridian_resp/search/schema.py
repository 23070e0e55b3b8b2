"""The definition of an index, parsed from the arguments of FT.CREATE."""

import enum
from collections.abc import Sequence
from typing import Final

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.search.arguments import Arguments, shown, unsupported
from meridian_resp.search.expressions import Expression, parse_expression
from meridian_resp.search.words import STOP_WORDS, check_language, lower
from meridian_resp.types.json.paths import Path, parse_path

FIELDS_MAX: Final = 1024
#: Each write is compared with all prefixes.
_PREFIXES_MAX: Final = 128
#: Of all attributes together. A schema is parsed without a pause.
_PATH_BYTES_MAX: Final = 64 << 10
_DIMENSIONS_MAX: Final = 32768
#: Of the name of a group of synonyms, which FT.SYNDUMP repeats for each word.
_GROUP_BYTES_MAX: Final = 256
#: The codes of `struct` and NumPy for the types of vectors. BFLOAT16 is the upper half of FLOAT32.
VECTOR_CODES: Final = {
    "FLOAT32": "f",
    "FLOAT64": "d",
    "FLOAT16": "e",
    "INT8": "b",
    "UINT8": "B",
    "BFLOAT16": "H",
}
#: They tune the speed and the accuracy of RediSearch. An exact search has no use for them.
_VECTOR_TUNING: Final = frozenset(
    {"INITIAL_CAP", "BLOCK_SIZE", "M", "EF_CONSTRUCTION", "EF_RUNTIME", "EPSILON"}
)
_MISSING_OPTIONS: Final = frozenset({
    "LANGUAGE_FIELD", "PAYLOAD_FIELD", "TEMPORARY", "NOOFFSETS", "NOFIELDS", "NOFREQS",
    "SKIPINITIALSCAN", "INDEXALL",
})  # fmt: skip
KEY: Final = b"__key"


class Type(enum.Enum):
    TEXT = enum.auto()
    TAG = enum.auto()
    NUMERIC = enum.auto()
    GEO = enum.auto()
    VECTOR = enum.auto()


_COMMON_FLAGS: Final = (b"SORTABLE", b"UNF", b"NOINDEX", b"INDEXMISSING")
_FLAGS: Final = {
    Type.TEXT: (*_COMMON_FLAGS, b"NOSTEM", b"WITHSUFFIXTRIE", b"INDEXEMPTY"),
    Type.TAG: (*_COMMON_FLAGS, b"CASESENSITIVE", b"WITHSUFFIXTRIE", b"INDEXEMPTY"),
    Type.NUMERIC: _COMMON_FLAGS,
    Type.GEO: _COMMON_FLAGS,
    Type.VECTOR: (b"INDEXMISSING",),
}


@attrs.frozen
class VectorOptions:
    algorithm: str
    type: str
    dimensions: int
    metric: str
    tuning: dict[str, float]


@attrs.define(eq=False)
class Field:
    """An attribute of an index.

    Attributes:
        place: its position in the schema, and in the cells of a record.
        identifier: the field of the hash, or the text of `path`.
        language: for stemming; empty for none.
    """

    place: int
    identifier: bytes
    name: bytes
    type: Type
    path: Path | None
    flags: list[bytes] = attrs.Factory(list)
    weight: float = 1.0
    separator: bytes = b""
    language: str = ""
    vector: VectorOptions | None = None

    @property
    def is_folded(self) -> bool:
        """Whether sorting and aggregation ignore the case. They never do for JSON."""
        is_text = self.path is None and self.type in (Type.TEXT, Type.TAG)
        is_exact = b"UNF" in self.flags or b"CASESENSITIVE" in self.flags
        return is_text and b"SORTABLE" in self.flags and not is_exact

    def fold(self, text: bytes) -> bytes:
        """Returns a tag or word in the case in which it is indexed."""
        return text if b"CASESENSITIVE" in self.flags else lower(text)


@attrs.define(eq=False)
class Schema:
    """A parsed definition.

    Attributes:
        filter: only keys for which it is true are indexed. It reads `filtered`, by name.
        score_field: if a key has a number there, it replaces `score`.
        synonyms: the words of each group, by its name. `groups_of` has the names by word.
        identifiers: all fields of a hash that are needed for its record.
        listed: the places of the fields with postings.
    """

    is_json: bool = False
    prefixes: tuple[bytes, ...] = (b"",)
    language: str = "english"
    score: float = 1.0
    score_field: Field | None = None
    filter: Expression | None = None
    filtered: dict[bytes, Field] = attrs.Factory(dict)
    stop_words: frozenset[bytes] = STOP_WORDS
    synonyms: dict[bytes, set[bytes]] = attrs.Factory(dict)
    groups_of: dict[bytes, set[bytes]] = attrs.Factory(dict)
    options: list[bytes] = attrs.Factory(list)
    fields: dict[bytes, Field] = attrs.Factory(dict)
    identifiers: list[bytes] = attrs.Factory(list)
    listed: list[int] = attrs.Factory(list)

    @property
    def protocol(self) -> int:
        """The first protocol version in which all nodes can parse the definition."""
        types = {field.vector.type for field in self.fields.values() if field.vector}
        return 8 if self.filter or self.score_field or self.synonyms or "BFLOAT16" in types else 7


def parse_schema(given: Sequence[bytes]) -> Schema:
    """Parses the arguments of FT.CREATE after the name. Raises CommandError."""
    arguments, schema = Arguments(given), Schema()
    while not arguments.accept(b"SCHEMA"):
        if not arguments:
            raise CommandError("No schema found")
        _parse_option(arguments, schema)
    if not arguments:
        raise CommandError("Fields arguments are missing")
    path_bytes = 0
    while arguments:
        field = _parse_field(arguments, schema)
        path_bytes += 0 if field.path is None else len(field.identifier)
        if path_bytes > _PATH_BYTES_MAX:
            raise CommandError("ERR The paths of the index are too long")
        if field.name in schema.fields:
            raise CommandError(f"Duplicate field in schema - {shown(field.name)}")
        if field.place >= FIELDS_MAX:
            raise CommandError(f"Schema is limited to {FIELDS_MAX} fields")
        schema.fields[field.name] = field
        schema.identifiers.append(field.identifier)
        if field.type not in (Type.GEO, Type.VECTOR) and b"NOINDEX" not in field.flags:
            schema.listed.append(field.place)
    _resolve_rules(schema)
    return schema


def path_of(given: bytes) -> Path:
    """Unlike in JSON commands, `$name` means `$.name`. Raises CommandError."""
    lacks_dot = given.startswith(b"$") and given[1:2].strip() not in b".[*"
    return parse_path(b"." + given[1:] if lacks_dot else given)


def check_group(name: bytes) -> bytes:
    """Returns the name of a group of synonyms. Raises CommandError."""
    if len(name) > _GROUP_BYTES_MAX:
        raise CommandError(
            f"ERR The name of a group of synonyms may have at most {_GROUP_BYTES_MAX} bytes, "
            f"not {len(name)}"
        )
    return name


def _resolve_rules(schema: Schema) -> None:
    """Finds what FILTER and SCORE_FIELD read. Any field of a hash may be named."""
    named = {field.identifier: field for field in schema.fields.values()} | schema.fields
    for name in schema.filter.names if schema.filter else ():
        if name != KEY:
            if schema.is_json and name not in named:
                raise CommandError(f"Property `{shown(name)}` of FILTER is not in the schema")
            schema.filtered[name] = named.get(name) or Field(-1, name, name, Type.TAG, None)
    schema.identifiers += [field.identifier for field in schema.filtered.values()]
    if (field := schema.score_field) is not None:
        if len(field.identifier) > _PATH_BYTES_MAX:
            raise CommandError("ERR The paths of the index are too long")
        field.path = path_of(field.identifier) if schema.is_json else None
        schema.identifiers.append(field.identifier)


def _parse_option(arguments: Arguments, schema: Schema) -> None:
    option = arguments.word()
    if option == "ON":
        kind = arguments.word(option)
        if kind not in ("HASH", "JSON"):
            raise CommandError("Invalid rule type")
        schema.is_json = kind == "JSON"
    elif option == "PREFIX":
        schema.prefixes = tuple(arguments.counted(option)) or (b"",)
        if len(schema.prefixes) > _PREFIXES_MAX:
            raise CommandError(f"ERR An index may have at most {_PREFIXES_MAX} prefixes")
    elif option == "LANGUAGE":
        schema.language = check_language(arguments.word(option))
    elif option == "SCORE":
        schema.score = arguments.number(option)
        if not 0 <= schema.score <= 1:
            raise CommandError("Invalid score")
    elif option == "SCORE_FIELD":
        name = arguments.take(option)
        schema.score_field = Field(-1, name, name, Type.NUMERIC, None)
    elif option == "FILTER" and schema.filter is None:
        schema.filter = parse_expression(arguments.take(option))
    elif option == "SYNONYMS":  # how FT.SYNUPDATE is stored
        group = check_group(arguments.take(option))
        for word in map(lower, arguments.counted(option)):
            schema.synonyms.setdefault(group, set()).add(word)
            schema.groups_of.setdefault(word, set()).add(group)
    elif option == "STOPWORDS":
        schema.stop_words = frozenset(map(lower, arguments.counted(option)))
    elif option in ("MAXTEXTFIELDS", "NOHL"):
        schema.options.append(option.encode())
    elif option in _MISSING_OPTIONS:
        raise unsupported(f"The option {option} of FT.CREATE")
    else:
        raise CommandError(f"Unknown argument `{option}`")


def _parse_field(arguments: Arguments, schema: Schema) -> Field:
    identifier = arguments.take("SCHEMA")
    name = arguments.take("AS") if arguments.accept(b"AS") else identifier
    if not arguments:
        raise CommandError(f"Field `{shown(name)}` does not have a type")
    kind = arguments.word()
    if kind == "GEOSHAPE":
        raise unsupported("The type GEOSHAPE")
    if kind not in Type.__members__:
        raise CommandError(f"Invalid field type for field `{shown(name)}`")
    path = path_of(identifier) if schema.is_json else None
    field = Field(len(schema.fields), identifier, name, Type[kind], path)
    if field.type is Type.VECTOR:
        field.vector = _parse_vector(arguments)
    elif field.type is Type.TAG and not schema.is_json:
        field.separator = b","
    while _parse_field_option(arguments, field):
        pass
    if field.type is Type.TEXT and b"NOSTEM" not in field.flags:
        field.language = schema.language
    return field


def _parse_field_option(arguments: Arguments, field: Field) -> bool:
    """Returns False if the next argument is not an option of the field."""
    if (flag := arguments.peek()) in _FLAGS[field.type]:
        arguments.accept(flag)
        if flag not in field.flags:
            field.flags.append(flag)
    elif field.type is Type.TEXT and arguments.accept(b"WEIGHT"):
        field.weight = arguments.number("WEIGHT")
        if not 0 <= field.weight < 1e9:
            raise CommandError("Bad arguments for WEIGHT: Value is outside acceptable bounds")
    elif field.type is Type.TEXT and arguments.accept(b"PHONETIC"):
        raise unsupported("PHONETIC")
    elif field.type is Type.TAG and arguments.accept(b"SEPARATOR"):
        field.separator = arguments.take("SEPARATOR")
        if len(field.separator) != 1:
            raise CommandError("Tag separator must be a single character")
    else:
        return False
    return True


def _parse_vector(arguments: Arguments) -> VectorOptions:
    algorithm = arguments.word("VECTOR")
    if algorithm not in ("FLAT", "HNSW"):
        raise unsupported(f"The vector algorithm {algorithm}")
    options = Arguments(arguments.counted("VECTOR"))
    kind, dimensions, metric, tuning = "", 0, "", {}
    while options:
        option = options.word()
        if option == "TYPE":
            if (kind := options.word(option)) not in VECTOR_CODES:
                raise unsupported(f"The vector type {kind}")
        elif option == "DIM":
            dimensions = options.integer(option, 1, _DIMENSIONS_MAX)
        elif option == "DISTANCE_METRIC":
            if (metric := options.word(option)) not in ("L2", "IP", "COSINE"):
                raise unsupported(f"The distance metric {metric}")
        elif option in _VECTOR_TUNING and 0 <= (value := options.number(option)) < 1 << 53:
            tuning[option] = value
        else:
            raise CommandError(f"Bad arguments for algorithm {algorithm}: {option}")
    if not (kind and dimensions and metric):
        raise CommandError(
            "Missing mandatory parameter: a vector needs TYPE, DIM, DISTANCE_METRIC"
        )
    return VectorOptions(algorithm, kind, dimensions, metric, tuning)
