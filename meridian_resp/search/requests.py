"""Parses the arguments of FT.SEARCH and FT.AGGREGATE."""

import math
from collections.abc import Iterable, Sequence
from itertools import chain
from typing import Final

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.search import conditions
from meridian_resp.search.aggregation import (
    Apply,
    Arrange,
    Draw,
    Fold,
    Group,
    Stage,
    Unfold,
    parse_reducer,
    property_name,
)
from meridian_resp.search.arguments import Arguments, shown, unsupported
from meridian_resp.search.excerpts import Excerpt, Summary, Tags, parse_summary, parse_tags
from meridian_resp.search.expressions import parse_expression
from meridian_resp.search.query import All, Node, Pattern, Query, Words
from meridian_resp.search.schema import FIELDS_MAX, KEY, Field, Schema, Type, path_of
from meridian_resp.search.snapshot import SCORERS
from meridian_resp.search.syntax import QueryOptions, parse_query
from meridian_resp.types.json.paths import Path

SCORE: Final = b"__score"
_STAGES_MAX: Final = 64
_PATH_BYTES_MAX: Final = 32 << 10
_EXPRESSION_BYTES_MAX: Final = 64 << 10
_CURSOR_ROWS: Final = 1000
_CURSOR_IDLE_MS_MAX: Final = 300_000
_MISSING_OPTIONS: Final = frozenset({
    "EXPANDER", "EXPLAINSCORE", "FORMAT", "PAYLOAD", "WITHPAYLOADS", "WITHSORTKEYS",
})  # fmt: skip


@attrs.frozen
class Load:
    """A value that is read from the key, and its name in the result."""

    name: bytes
    identifier: bytes
    path: Path | None


@attrs.define(eq=False)
class Request:
    """A parsed FT.SEARCH or FT.AGGREGATE.

    Attributes:
        indexed: by their names in rows, the attributes whose values come from the record.
        whole: those of them whose value is a JSON array itself, not its first element.
        loads_all: the result has all fields of a hash, or the whole document.
        key_names: under which the result has the name of the key.
        has_arrays: a value from a document is returned as a JSON array of all its path finds.
        shown_distances: the distances that FT.SEARCH returns.
        excerpts: by their names in the result, the texts for HIGHLIGHT and SUMMARIZE.
        columns: in FT.AGGREGATE, the properties that come first in a row, in that order.
        page: of FT.SEARCH, with at most one property to sort by.
        keys: if not None, only these keys are searched.
        cursor_rows: 0 without a cursor.
    """

    schema: Schema
    is_search: bool
    query: Query = attrs.Factory(Query)
    indexed: dict[bytes, Field] = attrs.Factory(dict)
    whole: set[bytes] = attrs.Factory(set)
    loads: list[Load] = attrs.Factory(list)
    loads_all: bool = False
    key_names: list[bytes] = attrs.Factory(list)
    has_content: bool = True
    has_arrays: bool = False
    has_scores: bool = False
    shown_distances: list[bytes] = attrs.Factory(list)
    excerpts: dict[bytes, Excerpt] = attrs.Factory(dict)
    scorer: str = "BM25STD"
    page: Arrange = attrs.Factory(Arrange)
    stages: list[Stage] = attrs.Factory(list)
    columns: list[bytes] = attrs.Factory(list)
    keys: set[bytes] | None = None
    timeout_ms: int = 0
    cursor_rows: int = 0
    cursor_idle_ms: int = _CURSOR_IDLE_MS_MAX


def parse_request(
    schema: Schema, given: Sequence[bytes], draw: Draw, *, is_search: bool
) -> Request:
    """`given` begins with the query. Raises CommandError."""
    return _Parser(Request(schema, is_search), Arguments(given), draw).parse()


class _Parser:
    def __init__(self, request: Request, arguments: Arguments, draw: Draw) -> None:
        self._request = request
        self._draw = draw
        self._schema = request.schema
        self._arguments = arguments
        texts = [
            field
            for field in request.schema.fields.values()
            if field.type is Type.TEXT and b"NOINDEX" not in field.flags
        ]
        self._options = QueryOptions(request.schema.language, texts)
        self._filters: list[Node] = []
        #: Of RETURN or LOAD: by the name in the result, what was asked for.
        self._wanted: dict[bytes, bytes] | None = None
        #: By name, or None for `*`: the number of stages before its LOAD.
        self._load_places: dict[bytes | None, int] = {}
        self._expression_bytes = 0
        #: Of HIGHLIGHT and SUMMARIZE, by attribute. None stands for all others.
        self._tags: dict[Field | None, Tags] = {}
        self._summaries: dict[Field | None, Summary] = {}

    def parse(self) -> Request:
        request, arguments = self._request, self._arguments
        text = arguments.take("the query")
        own_option = self._search_option if request.is_search else self._aggregate_option
        while arguments:
            option = arguments.word()
            if option in _MISSING_OPTIONS:
                raise unsupported(f"The option {option}")
            if not (self._common_option(option) or own_option(option)):
                raise CommandError(f"Unknown argument `{option}`")
            if len(request.stages) + len(self._filters) > _STAGES_MAX:
                raise CommandError(f"ERR A request may have at most {_STAGES_MAX} steps")
        query = request.query = parse_query(text, self._schema, self._options)
        if self._schema.score_field and not query.scored:
            request.scorer = "DOCSCORE"
        if self._filters:
            query.root = All([query.root, *self._filters])
        if request.is_search:
            self._resolve_search()
        else:
            self._resolve_aggregate()
        return request

    def _common_option(self, option: str) -> bool:
        request, arguments, options = self._request, self._arguments, self._options
        if option == "PARAMS":
            if options.parameters:
                raise CommandError("Multiple PARAMS are not allowed. Give all in one list")
            items = arguments.counted(option)
            options.parameters = dict(zip(items[::2], items[1::2], strict=False))
            if len(items) != 2 * len(options.parameters):
                raise CommandError("Parameters must be specified in distinct PARAM VALUE pairs")
        elif option == "DIALECT":
            options.dialect = arguments.integer(option, 1, 4)
            request.has_arrays = options.dialect > 2 and self._schema.is_json
        elif option == "SLOP":
            slop = arguments.integer(option, -1)
            options.slop = math.inf if slop < 0 else slop
        elif option == "INORDER":
            options.is_ordered = True
        elif option == "NOSTOPWORDS":
            options.drops_stop_words = False
        elif option == "VERBATIM":
            options.language = ""
        elif option == "LANGUAGE":
            if arguments.word(option).lower() != self._schema.language:
                raise unsupported("A LANGUAGE other than that of the index")
        elif option == "SCORER":
            request.scorer = arguments.word(option)
            if request.scorer not in SCORERS:
                raise unsupported(f"The scorer {request.scorer}")
        elif option == "TIMEOUT":
            request.timeout_ms = arguments.integer(option)
        else:
            return option in ("WITHCOUNT", "WITHOUTCOUNT")  # the count is always exact
        return True

    def _parse_wanted(self, option: str) -> None:
        given = Arguments(self._arguments.counted(option))
        wanted = self._wanted = self._wanted or {}
        while given:
            source = given.take(option)
            source = source if self._request.is_search else property_name(source)
            name = given.take("AS") if given.accept(b"AS") else source
            wanted.setdefault(name, source)
            self._load_places.setdefault(name, len(self._request.stages))
        if len(wanted) > FIELDS_MAX or sum(map(len, wanted.values())) > _PATH_BYTES_MAX:
            raise CommandError(f"ERR {option} has too many or too long fields")

    def _add_load(self, name: bytes, source: bytes) -> None:
        """As in RediSearch, a name that is neither an attribute nor a JSONPath finds nothing."""
        if field := self._schema.fields.get(source):
            self._request.loads.append(Load(name, field.identifier, field.path))
        elif source == KEY:
            self._request.key_names.append(name)
        elif not self._schema.is_json:
            self._request.loads.append(Load(name, source, None))
        elif source.startswith(b"$"):
            self._request.loads.append(Load(name, source, path_of(source)))

    def _parse_limit(self, arrange: Arrange) -> None:
        arrange.offset = self._arguments.integer("LIMIT", 0, (1 << 31) - 1)
        arrange.limit = self._arguments.integer("LIMIT", 0, (1 << 31) - 1)

    # --- FT.SEARCH ---

    def _search_option(self, option: str) -> bool:
        request, arguments = self._request, self._arguments
        if option == "NOCONTENT":
            request.has_content = False
        elif option == "WITHSCORES":
            request.has_scores = True
        elif option == "RETURN":
            self._parse_wanted(option)
        elif option == "LIMIT":
            self._parse_limit(request.page)
        elif option == "SORTBY":
            if request.page.order:
                raise CommandError("Multiple SORTBY steps are not allowed")
            name = property_name(arguments.take(option))
            is_descending = not arguments.accept(b"ASC") and arguments.accept(b"DESC")
            request.page.order = [(name, is_descending)]
        elif option == "HIGHLIGHT":
            self._tags |= dict.fromkeys(self._excerpt_fields(), parse_tags(arguments))
        elif option == "SUMMARIZE":
            self._summaries |= dict.fromkeys(self._excerpt_fields(), parse_summary(arguments))
        elif option == "INKEYS":
            request.keys = set(arguments.counted(option))
        elif option == "INFIELDS":
            names = dict.fromkeys(arguments.counted(option))
            fields = [self._field(name, Type.TEXT) for name in names]
            self._options.fields = fields or self._options.fields
        elif option == "FILTER":
            field = self._field(arguments.take(option), Type.NUMERIC)
            self._filters.append(conditions.between(field, self._bound(), self._bound()))
        elif option == "GEOFILTER":
            field = self._field(arguments.take(option), Type.GEO)
            x, y, radius = [arguments.number(option) for _ in range(3)]
            self._filters.append(conditions.around(field, x, y, radius, arguments.take(option)))
        else:
            return False
        return True

    def _field(self, name: bytes, kind: Type) -> Field:
        field = self._schema.fields.get(name)
        if field is None or field.type is not kind or b"NOINDEX" in field.flags:
            raise CommandError(f"Unknown field `{shown(name)}`, or it is not {kind.name}")
        return field

    def _excerpt_fields(self) -> Sequence[Field | None]:
        if b"NOHL" in self._schema.options:
            raise CommandError("Cannot use highlight/summarize because the index has NOHL")
        names = self._arguments.counted("FIELDS") if self._arguments.accept(b"FIELDS") else []
        for name in names:
            if name not in self._schema.fields:
                raise CommandError(f"No such property `{shown(name)}`")
        return [self._schema.fields[name] for name in names] or [None]

    def _resolve_excerpts(self) -> None:
        request, schema = self._request, self._schema
        if schema.is_json and request.loads_all:
            raise unsupported("HIGHLIGHT or SUMMARIZE for a JSON document without RETURN")
        texts = {one.identifier: one for one in schema.fields.values() if one.type is Type.TEXT}
        sought: dict[Field, list[Words | Pattern]] = {}
        for words in request.query.scored:
            for field in words.fields:
                sought.setdefault(field, []).append(words)
        names = {load.name: load.identifier for load in request.loads}
        for name, identifier in (names | {n: n for n in texts if request.loads_all}).items():
            if (text := texts.get(identifier)) is not None:
                tags = self._tags.get(text, self._tags.get(None))
                summary = self._summaries.get(text, self._summaries.get(None))
                if tags or summary:
                    request.excerpts[name] = Excerpt(
                        text, schema.stop_words, sought.get(text, []), tags, summary
                    )

    def _bound(self) -> tuple[float, bool]:
        given = self._arguments.take("FILTER")
        return Arguments([given.removeprefix(b"(")]).number("FILTER"), given.startswith(b"(")

    def _resolve_search(self) -> None:
        request, wanted = self._request, self._wanted
        distances = request.query.distance_names
        request.has_content &= wanted != {}
        for name, _ in request.page.order:
            if name not in distances:
                self._use_indexed(name)
        if not request.has_content:
            return
        if wanted is None:
            request.loads_all = True
            wanted = {name: name for name in (*distances, *request.indexed)}
        for name, source in wanted.items():
            if source not in distances:
                self._add_load(name, source)
            elif name == source:
                request.shown_distances.append(name)
            else:
                raise unsupported("AS for a distance in RETURN")
        if self._tags or self._summaries:
            self._resolve_excerpts()

    def _use_indexed(self, name: bytes) -> None:
        field = self._schema.fields.get(name)
        if field is None:
            raise CommandError(f"Property `{shown(name)}` not loaded nor in schema")
        if field.type is Type.VECTOR:
            raise CommandError(
                f"ERR The vector `{shown(name)}` cannot be used here. To sort by distance, use "
                "KNN. For its bytes in FT.AGGREGATE, use LOAD"
            )
        self._request.indexed[name] = field

    # --- FT.AGGREGATE ---

    def _aggregate_option(self, option: str) -> bool:
        request, arguments = self._request, self._arguments
        if option == "LOAD":
            if any(isinstance(stage, Group) for stage in request.stages):
                raise CommandError("LOAD cannot be applied after projectors or reducers")
            if arguments.accept(b"*"):
                request.loads_all = True
                self._load_places.setdefault(None, len(request.stages))
            else:
                self._parse_wanted(option)
        elif option in ("APPLY", "FILTER"):
            request.stages.append(self._parse_apply(option))
        elif option == "GROUPBY":
            group = Group(list(map(property_name, arguments.counted(option))), [])
            while arguments.accept(b"REDUCE"):
                group.reducers.append(parse_reducer(arguments, self._draw))
            if len(group.names) > _STAGES_MAX:
                raise CommandError(f"ERR GROUPBY may have at most {_STAGES_MAX} properties")
            taken = set(group.names)
            for name in [reducer.name for reducer in group.reducers]:
                if name in taken:
                    raise CommandError(f"Property `{shown(name)}` specified more than once")
                taken.add(name)
            request.stages.append(group)
        elif option == "SORTBY":
            self._parse_order(self._arrangement())
        elif option == "LIMIT":
            self._parse_limit(self._arrangement())
        elif option == "ADDSCORES":
            request.has_scores = True
        elif option == "WITHCURSOR":
            self._parse_cursor()
        else:
            return False
        return True

    def _parse_apply(self, option: str) -> Apply:
        text = self._arguments.take(option)
        self._expression_bytes += len(text)
        if self._expression_bytes > _EXPRESSION_BYTES_MAX:
            raise CommandError("ERR The expressions are too long")
        name = None
        if option == "APPLY":
            name = self._arguments.take("AS") if self._arguments.accept(b"AS") else text
        return Apply(parse_expression(text), name)

    def _parse_cursor(self) -> None:
        request, arguments = self._request, self._arguments
        request.cursor_rows = _CURSOR_ROWS
        while arguments.peek() in (b"COUNT", b"MAXIDLE"):
            if arguments.word() == "COUNT":
                request.cursor_rows = arguments.integer("COUNT", 1)
            else:
                request.cursor_idle_ms = min(arguments.integer("MAXIDLE", 1), _CURSOR_IDLE_MS_MAX)

    def _arrangement(self) -> Arrange:
        """As in RediSearch, SORTBY and LIMIT between two GROUPBYs are one stage."""
        stages = self._request.stages
        last = next((one for one in reversed(stages) if not isinstance(one, Apply)), None)
        if not isinstance(last, Arrange):
            stages.append(last := Arrange())
        return last

    def _parse_order(self, arrange: Arrange) -> None:
        if arrange.order:
            raise CommandError("Multiple SORTBY steps are not allowed. Sort multiple fields in a "
                               "single step")  # fmt: skip
        given = Arguments(self._arguments.counted("SORTBY"))
        while given or not arrange.order:
            name = property_name(given.take("SORTBY"))
            arrange.order.append((name, not given.accept(b"ASC") and given.accept(b"DESC")))
        if len(arrange.order) > _STAGES_MAX:
            raise CommandError(f"ERR SORTBY may have at most {_STAGES_MAX} properties")
        if self._arguments.accept(b"MAX"):
            arrange.limit = self._arguments.integer("MAX", 0, (1 << 31) - 1) or arrange.limit

    def _resolve_aggregate(self) -> None:
        """Checks that each stage has its properties, and adds attributes that are not loaded."""
        request, wanted = self._request, self._wanted or {}
        known = {*request.query.distance_names, *([SCORE] if request.has_scores else [])}
        for name, source in wanted.items():
            field = self._schema.fields.get(source)
            if field is not None and field.type is not Type.VECTOR:
                request.indexed[name] = field
            elif source in known and name != source:
                raise unsupported(f"AS for {shown(source)} in LOAD")
            elif source not in known:
                self._add_load(name, source)
        known.update(wanted)
        is_grouped = False
        for stage in request.stages:
            for name in _inputs(stage):
                if name not in known and is_grouped:
                    raise CommandError(f"Property `{shown(name)}` not loaded nor in pipeline")
                if name not in known and (name in self._schema.fields or not request.loads_all):
                    self._use_indexed(name)
            if isinstance(stage, Group):
                is_grouped, known = True, {*stage.names, *[one.name for one in stage.reducers]}
            elif isinstance(stage, Apply) and stage.name is not None:
                known.add(stage.name)
        for name, field in request.indexed.items():
            if request.has_arrays:
                request.loads.append(Load(name, field.identifier, field.path))
            elif name in wanted or b"SORTABLE" not in field.flags:
                request.whole.add(name)
        if not is_grouped:
            self._order_columns()
        self._add_folding()

    def _order_columns(self) -> None:
        """Properties have the order in which the request first names them."""
        request = self._request
        names = [*request.query.distance_names, *([SCORE] if request.has_scores else [])]
        for place, stage in enumerate([*request.stages, Arrange()]):
            names += [name for name, at in self._load_places.items() if name and at == place]
            names += _inputs(stage)
            if isinstance(stage, Apply) and stage.name is not None:
                names.append(stage.name)
        request.columns = list(dict.fromkeys(names))

    def _add_folding(self) -> None:
        """As in RediSearch, stages get a SORTABLE text in lower case until a LOAD has read it."""
        stages, folded = self._request.stages, []
        loaded: dict[int, list[bytes]] = {}
        for name, field in self._request.indexed.items():
            sources = [name, None] if name == field.identifier else [name]
            places = [self._load_places[one] for one in sources if one in self._load_places]
            if field.is_folded and 0 not in places and name == field.name:
                folded.append(name)
                if places:
                    loaded.setdefault(min(places), []).append(name)
        for place in sorted(loaded, reverse=True):
            stages.insert(place, Unfold(loaded[place]))
        if folded:
            stages.insert(0, Fold(folded, frozenset(chain.from_iterable(loaded.values()))))


def _inputs(stage: Stage) -> Iterable[bytes]:
    if isinstance(stage, Apply):
        return stage.expression.names
    if isinstance(stage, Arrange):
        return [name for name, _ in stage.order]
    assert isinstance(stage, Group)
    return [*stage.names, *[name for r in stage.reducers for name in (r.source, r.by) if name]]
