"""The query language, the options of FT.SEARCH and FT.AGGREGATE, and their replies.

The expected results follow the documentation and the source of RediSearch 2.10.
"""

import json
import struct
from typing import Any

import pytest

from tests.harness.searching import Error, Searcher, pairs, vector

SCHEMA = (
    "FT.CREATE i SCHEMA title TEXT WEIGHT 5 SORTABLE body TEXT INDEXEMPTY tags TAG code TAG "
    "CASESENSITIVE INDEXEMPTY INDEXMISSING price NUMERIC place GEO hidden TAG NOINDEX "
    "v VECTOR HNSW 8 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2 M 4"
)
DOCUMENTS: dict[str, dict[str, Any]] = {
    "a": {
        "title": "Running shoes", "body": "The red shoe of the year", "tags": "Sport, New York",
        "code": "X-1", "price": 10, "place": "13.4,52.5", "v": vector(0, 0), "hidden": "x",
    },
    "b": {
        "title": "boots", "body": r"He runs in red user\.name boots", "tags": "sport,winter",
        "code": "x-1", "price": 20.5, "place": "2.35,48.85", "v": vector(1, 0),
    },
    "c": {"title": "ÄPFEL", "body": "", "code": "", "price": -3, "v": vector(0, 3)},
    "d": {"other": "field"},
    "rejected": {"title": "boots", "price": "cheap"},
}  # fmt: skip
STORY = "Once  upon a time the Kings ran.\n" + "Rain fell. " * 9 + "One king met a wolf there, ok."
PARAMETERS = "PARAMS", 8, "n", 10, "tag", "new york", "word", "boots", "v", vector(1, 0)


@pytest.fixture(scope="module")
def shop() -> Searcher:
    client = Searcher()
    writes = [["HSET", key, *sum(fields.items(), ())] for key, fields in DOCUMENTS.items()]
    assert client.ask(*writes[:2], SCHEMA, *writes[2:]) == 2
    return client


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("*", "a b c d"), ("", ""), ("the", ""), ("the boots", "b"), ("run", "a b"),
        ('"run"', ""), ("äpfel", "c"), ("@title:run", "a"), ("@title|body:(run red)", "a b"),
        ("@title:running red", "a"), ('"red shoe"', "a"), ('"shoe red"', ""),
        ('"shoe of the year"', "a"), ("red -boots", "a"), ("-red", "c d"),
        ("red boots | äpfel", "b c"), ("red (boots | äpfel)", "b"), ("red ~boots", "a b"),
        ("bo*", "b"), ("*ning", "a"), ("*oo*", "b"), ("w'r?n*'", "a b"), ("%bouts%", "b"),
        ("%baats%", ""), ("%%baats%%", "b"), (r"user\.name", "b"), (r"@body:user\.*", "b"),
        ("user", ""), ("$word", "b"), ("red, boots!", "b"), ('@body:""', "c"),
        ("@tags:{SPORT}", "a b"), ("@tags:{ new york | winter }", "a b"), ("@tags:{new}", ""),
        (r"@tags:{new\ y*}", "a"), ("@tags:{*ter}", "b"), ("@tags:{$tag}", "a"),
        (r"@code:{X\-1}", "a"), ('@code:{"x-1"}', "b"), ('@code:{""}', "c"),
        ("ismissing(@code)", "d"), ("-ismissing(@code)", "a b c"), ("@hidden:{x}", ""),
        ("@price:[10 20.5]", "a b"), ("@price:[(10 +inf]", "b"), ("@price:[-inf ($n]", "c"),
        ("@price:[-3]", "c"), ("@price:[-$n 1e1]", "a c"), ("@price:[5 1]", ""),
        ("@price>=10", "a b"), ("@price < 10", "c"), ("@price==$n", "a"), ("@price!=10", "b c d"),
        ("@place:[13 52 100 km]", "a"), ("@place:[13 52 600 mi]", "a b"),
        ("@v:[VECTOR_RANGE 1 $v]", "a b"), ("*=>[KNN 1 @v $v]", "b"), ("*=>[KNN 0 @v $v]", ""),
        ("(-boots)=>[KNN $n @v $v EF_RUNTIME 5 AS d]", "a c"),
    ],
)  # fmt: skip
def test_dialect_2(shop: Searcher, query: str, keys: str) -> None:
    assert sorted(shop.keys(query, *PARAMETERS).split()) == keys.split()


@pytest.mark.parametrize(
    ("query", "keys"),
    [
        ("@title:running red", ""), ("-red boots", "a c d"), ("(-red) äpfel", "c"),
        ("@tags:{sport} @price:[0 10] | @price:[-5 0]", "a"), ("red boots | äpfel", "b c"),
        ("(-(@tags:{winter})) ((@price:[0 99])| (@price:[-5 0]))", "a c"),
    ],
)  # fmt: skip
def test_dialect_1_has_other_precedences(shop: Searcher, query: str, keys: str) -> None:
    assert sorted(shop.keys(query, dialect=1).split()) == keys.split()


@pytest.mark.parametrize(
    ("query", "options", "error"),
    [
        ("(red", "", "Syntax error at offset 4"), ("red)", "", "Syntax error"),
        ("@tags:{a|}", "", "Syntax error"),
        ("@tags:{}", "", "Syntax error"), ("@tags:{a", "", "Syntax error"),
        ("a |", "", "Syntax error"), ("@nope:x", "", "Unknown field"),
        ("@price:{1}", "", "Expected a TAG field"), ("@price:[a b]", "", "Expecting a number"),
        ("$missing", "", "No such parameter"), ("ismissing(@price)", "", "INDEXMISSING"),
        ('@tags:{""}', "", "INDEXEMPTY"), ("*=>[KNN 1 @v $n]", "", "blob size (2)"),
        ("*=>[KNN 1 @v $v AS price]", "", "already exists"),
        ("(x|y)=>{$slop: 1}", "", "not supported"), ("(x y)=>{$slop: z}", "", "Invalid value"),
        ("*", "WITHPAYLOADS", "not supported"), ("*", "DIALECT 5", "Bad arguments"),
        ("*", "SCORER HAMMING", "not supported"), ("*", "LANGUAGE german", "not supported"),
        ("*", "WHAT", "Unknown argument"), ("*", "SORTBY other", "not loaded nor in schema"),
        ("*", "SORTBY v", "The vector `v` cannot be used here"),
        ("*", "LIMIT 0 -1", "Bad arguments"), ("*", "RETURN 5 a", "Bad arguments"),
        pytest.param("(" * 5000, "", "levels", id="nested"),
        pytest.param("-" * 5000, "", "levels", id="negated"),
        pytest.param("x " * 5000, "", "too long", id="words"),
        pytest.param("x" * 300_000, "", "too long", id="bytes"),
        pytest.param("$long " * 500, "", "too long", id="parameters"),
    ],
)  # fmt: skip
def test_errors(shop: Searcher, query: str, options: str, error: str) -> None:
    parameters = "PARAMS", 10, *PARAMETERS[2:], "long", "x" * 3000
    reply = shop.keys(query, *parameters, *options.split())
    assert isinstance(reply, Error) and error in reply


def test_a_long_list_of_ids(shop: Searcher) -> None:
    ids = [rf"1f0d\-{number:032}" for number in range(10_000)]
    assert shop.keys("@code:{" + "|".join([*ids, r"X\-1"]) + "}") == "a"


def test_order_and_options(shop: Searcher) -> None:
    assert shop.keys("boot | shoe | red") == "a b"
    assert shop.keys("(boot)=>{$weight: 9} | shoe | red") == "b a"
    assert shop.keys("run") == "a b" and shop.keys("run", "VERBATIM") == ""
    assert shop.keys("*", "SORTBY", "title") == "b a c d"
    assert shop.keys("*", "SORTBY", "title", "DESC") == "c a b d"
    assert shop.keys("*", "SORTBY", "price", "LIMIT", 1, 2) == "a b"
    assert shop.keys("*", "INKEYS", 3, "d", "b", "none") == "b d"
    assert shop.keys("run", "INFIELDS", 1, "body") == "b"
    assert shop.keys("*", "FILTER", "price", "(10", "+inf") == "b"
    assert shop.keys("*", "GEOFILTER", "place", 2, 49, 50, "km") == "b"
    assert shop.ask("FT.SEARCH i red LIMIT 0 0") == [2]


@pytest.mark.parametrize(
    ("query", "scorer", "scores"),
    [
        ("boots | red", "DISMAX", [6, 1]), ("red ~boots", "DISMAX", [7, 1]),
        ("red | (shoe boots)", "DISMAX", [1, 1]), ("red @tags:{s*}", "DISMAX", [1, 1]),
        ("red", "DOCSCORE", [1, 1]), ("boot", "BM25", [1.11225]),
    ],
)  # fmt: skip
def test_scorers(shop: Searcher, query: str, scorer: str, scores: list[float]) -> None:
    found = shop.keys(query, "WITHSCORES", "SCORER", scorer).split()
    assert list(map(float, found[1::2])) == pytest.approx(scores, abs=0.0001)


@pytest.mark.parametrize(
    ("query", "options", "keys"),
    [
        ("one two", "SLOP 0", "near reverse split"), ("one two", "SLOP 0 INORDER", "near split"),
        ("one two", "SLOP 1", "near reverse split"),
        ("one two", "SLOP 2", "far near reverse split"),
        ("one two", "INORDER", "array far near split"),
        ("one two", "SLOP 98 INORDER", "far near split"),
        ("(one two)=>{$slop: 0; $inorder: true}", "SLOP 9", "near split"),
        ("@t:(one two)=>{$slop: 0}", "", "near reverse"),
        ("on* (two | three)", "SLOP 0 INORDER", "near split"),
        ("one (red | two) -five @g:{x}", "SLOP 0 INORDER", "far near"),
        ("one blue two", "SLOP 1", "far"), ("one blue two", "SLOP 0", ""),
        ("one ~red", "SLOP 0 INORDER", "array far near split"),
    ],
)  # fmt: skip
def test_distances_between_words(query: str, options: str, keys: str) -> None:
    client = Searcher()
    documents = {
        "near": {"t": "one red red red one and the two", "g": "x"},
        "reverse": {"t": "red two one"}, "far": {"t": "one red blue two", "g": "x"},
        "split": {"t": "one", "u": "two"}, "array": {"t": ["one", "two"]},
    }  # fmt: skip
    client.ask(
        "FT.CREATE i ON JSON SCHEMA $.t AS t TEXT $.g AS g TAG $.u AS u TEXT",
        *[["JSON.SET", key, "$", json.dumps(one)] for key, one in documents.items()],
    )
    assert sorted(client.keys(query, *options.split()).split()) == keys.split()


@pytest.mark.parametrize(
    ("query", "options", "title", "story"),
    [
        ("king", "HIGHLIGHT FIELDS 1 name TAGS [ ]", "The [King]", STORY),
        ("@name:ki* -wolves", "HIGHLIGHT", "The <b>King</b>", STORY),
        ('"one king"', "HIGHLIGHT SUMMARIZE FIELDS 1 story FRAGS 1 LEN 4", "The <b>King</b>",
         "Rain fell. <b>One</b> <b>king</b> met a wolf... "),
        ("king wolf", "SUMMARIZE FIELDS 1 story LEN 6 SEPARATOR |", "The King",
         "upon a time the Kings ran. Rain fell|fell. One king met a wolf there, ok|"),
        ("@name:king", "SUMMARIZE FRAGS 1 LEN 2", "King... ", "Once upon a time"),
    ],
    ids=["tags", "attribute", "best passage", "passages", "no hit"],
)  # fmt: skip
def test_excerpts(query: str, options: str, title: str, story: str) -> None:
    client = Searcher()
    client.ask(
        "FT.CREATE i SCHEMA title AS name TEXT story TEXT g TAG",
        "FT.CREATE j ON JSON SCHEMA $.title AS name TEXT $.story AS story TEXT $.g AS g TAG",
        ["HSET", "h", "title", "The King", "story", STORY, "g", "king"],
        ["JSON.SET", "d", "$", json.dumps({"title": "The King", "story": STORY, "g": "king"})],
    )
    returned = "RETURN", 5, "name", "AS", "title", "story", "g"
    for index, fields in (("i", ()), ("i", returned), ("j", returned)):
        reply = client.ask(["FT.SEARCH", index, query, *options.split(), *fields, "DIALECT", 2])
        assert pairs(reply[2]) == {"title": title, "story": story, "g": "king"}
    assert "without RETURN" in client.ask("FT.SEARCH j king HIGHLIGHT")


def test_replies_in_both_protocols(shop: Searcher) -> None:
    search = "FT.SEARCH i boots WITHSCORES RETURN 5 price title AS name none"
    total, key, score, fields = shop.ask(search)
    assert (total, key, fields) == (1, "b", ["price", "20.5", "name", "boots"])
    assert shop.ask("FT.SEARCH i * INKEYS 1 d") == [1, "d", ["other", "field"]]
    nearest = ["FT.SEARCH", "i", "*=>[KNN 2 @v $v]", "RETURN", 1, "__v_score", *PARAMETERS]
    assert shop.ask(nearest) == [2, "b", ["__v_score", "0"], "a", ["__v_score", "1"]]
    result = {"id": "b", "score": float(score), "extra_attributes": pairs(fields), "values": []}
    assert Searcher(shop.server).ask("HELLO 3", search) == {
        "attributes": [], "format": "STRING", "results": [result], "total_results": 1,
        "warning": [],
    }  # fmt: skip


def test_information(shop: Searcher) -> None:
    facts = pairs(shop.ask("FT.INFO i"))
    assert (facts["num_docs"], facts["indexing"], facts["percent_indexed"]) == (4, 0, "1")
    assert facts["attributes"][0][4:] == ["type", "TEXT", "WEIGHT", "5", "SORTABLE"]
    assert pairs(facts["Index Errors"])["last indexing error key"] == "rejected"
    places = {name: 2 * [*facts].index(name) + 1 for name in ("indexing", "cursor_stats")}
    assert places == {"indexing": 41, "cursor_stats": 47}, "node-redis 4 reads them there"
    assert (facts["num_records"], facts["num_terms"]) == (13, 18)
    assert "search_number_of_indexes:1\r" in shop.ask("INFO memory")


def test_tag_values(shop: Searcher) -> None:
    found = shop.pipeline(*[f"FT.TAGVALS i {name}" for name in ("tags", "code", "hidden", "v")])
    assert found == [["new york", "sport", "winter"], ["", "X-1", "x-1"], [], "Not a tag field"]


def test_configuration() -> None:
    client, query = Searcher(), "FT.SEARCH i '@t:{a} @t:{b} | @t:{c}' NOCONTENT"
    assert client.ask("FT.CREATE i SCHEMA t TAG", "HSET k t c", query) == [0]
    assert client.ask("FT.CONFIG SET default_dialect 2", query) == [1, "k"]
    assert client.ask(f"{query} DIALECT 1") == [0]
    assert client.ask("CONFIG SET search-timeout 9", "FT.CONFIG GET timeout") == [["TIMEOUT", "9"]]
    assert client.ask("FT.CONFIG SET MAXSEARCHRESULTS -1") == "OK"
    for refused in ("MAXSEARCHRESULTS 5", "TIMEOUT null", "NOGC true", "DEFAULT_DIALECT 5"):
        assert isinstance(client.ask(f"FT.CONFIG SET {refused}"), Error)
    assert client.ask("HELLO 3", "FT.CONFIG GET *")["DEFAULT_DIALECT"] == "2"


def test_libraries_find_the_modules(shop: Searcher) -> None:
    listed = {one["name"]: one["ver"] for one in map(pairs, shop.ask("MODULE LIST"))}
    assert listed == {"search": 21000, "ReJSON": 20800}
    assert "\nmodule:name=ReJSON,ver=20800," in shop.ask("INFO")
    assert shop.ask("MODULE LOAD x.so").startswith("ERR unknown subcommand")


@pytest.mark.parametrize("dialect", [3, 4])
def test_later_dialects_return_all_values_of_a_path(shop: Searcher, dialect: int) -> None:
    client, first = Searcher(), '{"n":[9,1],"t":["red fox","den"]}'
    client.ask(
        "FT.CREATE i ON JSON SCHEMA $.n[*] AS n NUMERIC $.t AS t TEXT",
        f"JSON.SET a $ '{first}'", """JSON.SET b $ '{"n":[2],"t":"red"}'""",
    )  # fmt: skip
    for command, expected in [
        ("FT.SEARCH i fox", [1, "a", ["$", f"[{first}]"]]),
        ("FT.SEARCH i red RETURN 1 n SORTBY n", [2, "b", ["n", "[2]"], "a", ["n", "[9,1]"]]),
        ("FT.SEARCH i fox RETURN 1 t HIGHLIGHT", [1, "a", ["t", '[["red <b>fox</b>","den"]]']]),
        ("FT.AGGREGATE i fox LOAD 3 $.n AS all APPLY @n+@all AS sum",
         [1, ["all", "[[9,1]]", "n", "[9,1]", "sum", "18"]]),
        ("FT.AGGREGATE i fox APPLY @n*2 AS n", [1, ["n", "18"]]),
        ("FT.AGGREGATE i fox GROUPBY 1 @n REDUCE MAX 1 n AS m", [1, ["n", "[9,1]", "m", "9"]]),
    ]:  # fmt: skip
        assert client.ask(f"{command} DIALECT {dialect}") == expected, command
    assert shop.ask(f"FT.SEARCH i boots RETURN 1 price DIALECT {dialect}")[2] == ["price", "20.5"]


def test_json_values() -> None:
    client = Searcher()
    client.ask(
        "FT.CREATE i ON JSON SCHEMA $.tags AS tags TAG $.ok AS ok TAG $.parts[*].n AS n NUMERIC "
        "$.lines[*] AS lines TEXT",
        ["JSON.SET", "a", "$", json.dumps({
            "tags": ["x,y", "z"], "ok": True, "parts": [{"n": 1}, {"n": 2**63 - 1}], "none": None,
            "lines": ["one two", "three"], "f": 0.1234567890123456,
        })],
        """JSON.SET b $ '{"tags": null, "parts": [{"n": 5}]}'""",
        """JSON.SET wrong $ '{"tags": 1}'""",
        "HSET hash tags z",
    )  # fmt: skip
    queries = "*", r"@tags:{x\,y}", "@tags:{x}", "@ok:{true}", "@n:[2 9]", '"two three"', "three"
    assert [client.keys(query) for query in queries] == ["a b", "a", "", "a", "b", "", "a"]
    found = client.ask("FT.SEARCH i one RETURN 7 tags ok $.parts[1].n $.f $.none $.no f")
    assert pairs(found[2]) == {
        "tags": '["x,y","z"]', "ok": "1", "$.parts[1].n": str(2**63 - 1),
        "$.f": "0.1234567890123456", "$.none": None,
    }  # fmt: skip
    assert client.ask("FT.SEARCH i '@n:[5 5]'")[2] == ["$", '{"tags":null,"parts":[{"n":5}]}']


@pytest.mark.parametrize(
    ("kind", "code"), [("FLOAT64", "d"), ("FLOAT16", "e"), ("INT8", "b"), ("BFLOAT16", "f")]
)
@pytest.mark.parametrize(("metric", "distance"), [("L2", 13), ("IP", -5), ("COSINE", 0.4)])
def test_distances(kind: str, code: str, metric: str, distance: float) -> None:
    client, options = Searcher(), f"TYPE {kind} DIM 2 DISTANCE_METRIC {metric}"
    client.ask(f"FT.CREATE i ON JSON SCHEMA $[*] AS v VECTOR FLAT 6 {options}")
    client.ask("JSON.SET a $ [[-9,-9],[2,0]]", "JSON.SET short $ [[1]]")
    target = struct.pack(f"<2{code}", 3, 4)
    target = target[2:4] + target[6:] if kind == "BFLOAT16" else target
    total, _, fields = client.ask(["FT.SEARCH", "i", "*=>[KNN 5 @v $v]", "PARAMS", 2, "v", target])
    assert (total, float(fields[1])) == (1, pytest.approx(distance + 4 * (metric == "L2")))


@pytest.mark.parametrize("length", [5e-324, 1e-100, 1, 1e100, 1e308])
def test_a_cosine_does_not_depend_on_the_lengths(length: float) -> None:
    client, options = Searcher(), "TYPE FLOAT64 DIM 2 DISTANCE_METRIC COSINE"
    client.ask(f"FT.CREATE i ON JSON SCHEMA $ AS v VECTOR FLAT 6 {options}")
    vectors = "[1e308,0]", "[1e-300,1e-301]", "[1e100,1e100]", "[0,0]", "[-1e-100,0]"
    client.ask(*[f"JSON.SET {key} $ {text}" for key, text in zip("edcba", vectors, strict=True)])
    target = struct.pack("<2d", length, 0)
    assert client.keys("*=>[KNN 5 @v $v]", "PARAMS", 2, "v", target) == "e d c b a"


@pytest.mark.parametrize(
    ("stages", "rows"),
    [
        ("LOAD 5 @__key @price AS p other LIMIT 2 5", ["__key c p -3", "__key d other field"]),
        ("SORTBY 2 @price DESC MAX 2", ["price 20.5", "price 10"]),
        ("FILTER 'exists(@price) && @price > 0' APPLY '-@price * 2 + 2 ^ 3' AS x",
         ["price 10 x -12", "price 20.5 x -33"]),
        ("GROUPBY 0 REDUCE COUNT 0 AS n REDUCE SUM 1 price AS s REDUCE AVG 1 @price AS a "
         "REDUCE MIN 1 price REDUCE QUANTILE 2 price 0.5 AS q REDUCE STDDEV 1 price AS d",
         ["n 4 s 27.5 a 9.16666666667 __generated_aliasminprice -3 q 10 d 11.7721422576"]),
        ("FILTER exists(@tags) APPLY split(lower(@tags)) AS tag GROUPBY 1 @tag "
         "REDUCE COUNT_DISTINCT 1 title AS n REDUCE FIRST_VALUE 4 title BY price DESC AS top "
         "SORTBY 4 @n DESC @tag DESC LIMIT 0 2",
         ["tag sport n 2 top boots", "tag winter n 1 top boots"]),
        ("GROUPBY 0 REDUCE TOLIST 1 price AS all", ["all ['10', '20.5', '-3']"]),
        ("LIMIT 0 1 APPLY \"format('%s:%s', upper(substr(@title, 0, 3)), 1/0)\" AS x",
         ["title running shoes x RUN:inf"]),
    ],
)  # fmt: skip
def test_aggregation(shop: Searcher, stages: str, rows: list[str]) -> None:
    _, *found = shop.ask(f"FT.AGGREGATE i * {stages}")
    assert [" ".join(map(str, row)) for row in found] == rows


@pytest.mark.parametrize(
    ("stages", "error"),
    [
        ("APPLY @price AS x", "consider using EXISTS"), ("APPLY '1 +' AS x", "Syntax error"),
        ("FILTER @other", "not loaded"), ("GROUPBY 0 SORTBY 1 @price", "not loaded"),
        ("APPLY week(1) AS x", "not supported"), ("GROUPBY 0 REDUCE HLL 0", "not supported"),
        pytest.param("FILTER " + "(" * 500, "levels", id="nested"),
        pytest.param(
            "APPLY 1 AS x" + " APPLY \"format('%s%s', @x, @x)\" AS x" * 40, "at most", id="doubled"
        ),
    ],
)  # fmt: skip
def test_errors_of_aggregation(shop: Searcher, stages: str, error: str) -> None:
    assert error in shop.ask(f"FT.AGGREGATE i * {stages}")


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("timefmt(@t)", "2024-02-29T13:05:09Z"),
        ("timefmt(@t, '%a %d.%m. %s %%s')", "Thu 29.02. 1709211909 %s"),
        ("timefmt(minute(@t))", "2024-02-29T13:05:00Z"), ("timefmt(hour(@t), '%T')", "13:00:00"),
        ("timefmt(day(@t))", "2024-02-29T00:00:00Z"),
        ("timefmt(month(@t))", "2024-02-01T00:00:00Z"),
        ("year(@t)", "2024"), ("monthofyear(@t)", "1"), ("dayofyear(@t)", "59"),
        ("dayofmonth(@t)", "29"), ("dayofweek(@t)", "4"), ("day(-1)", None), ("year('x')", None),
        ("timefmt(1e99)", None), ("timefmt(1/0)", None), ("timefmt(0, '%999999999Y')", None),
        ("parsetime(timefmt(@t), '%FT%TZ')", "1709211909"),
        ("parsetime('1970-01-02 and more', '%F')", "86400"), ("parsetime('x', '%Y')", None),
        ("parsetime('01-02 and more', '%m-%d')", "-2208902400"),
        ("parsetime('1 1', '%d %d')", None), ("geodistance(@place, 13.4, 52.6)", "11122.63"),
        ("geodistance('13.4,52.6', @place)", "11122.63"), ("geodistance(1, 2, 3)", "nan"),
        ("geodistance('x', @place)", "nan"), ("parsetime(1, 'unconverted data remains: ')", None),
    ],
)  # fmt: skip
def test_dates_and_places(shop: Searcher, expression: str, expected: str | None) -> None:
    stages = "APPLY", "1709211909.5", "AS", "t", "APPLY", expression, "AS", "x"
    assert shop.ask(["FT.AGGREGATE", "i", "shoes", *stages])[1][-1] == expected


def test_a_random_sample_may_have_any_values(shop: Searcher) -> None:
    command = "FT.AGGREGATE i * GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @price 2"
    shop.server.node.context.random.seed(1)
    samples = {" ".join(sorted(one[1][1])) for one in shop.pipeline(*[command] * 30)}
    assert samples == {"10 20.5", "-3 10", "-3 20.5"}


def test_cursors(shop: Searcher) -> None:
    start = "FT.AGGREGATE i * LOAD 1 __key WITHCURSOR COUNT 1 MAXIDLE 1000"
    first, cursor = shop.ask(start)
    assert first == [4, ["__key", "a"]]
    assert shop.ask(f"FT.CURSOR READ i {cursor} COUNT 2")[0][1:] == [["__key", k] for k in "bc"]
    assert shop.ask(f"FT.CURSOR READ i {cursor}") == [[4, ["__key", "d"]], 0]
    assert shop.ask(f"FT.CURSOR READ i {cursor}") == "Cursor not found"
    assert shop.ask(f"FT.CURSOR DEL i {shop.ask(start)[1]}") == "OK"
    assert shop.pipeline(*[start] * 129)[-1].startswith("Too many cursors")
    shop.server.pass_s(2)
    assert shop.ask(start)[0] == first


def test_an_index_with_its_own_language_and_stop_words() -> None:
    client = Searcher()
    create = "FT.CREATE i LANGUAGE german STOPWORDS 1 Und SCHEMA t TEXT"
    client.ask(create, ["HSET", "a", "t", "the Häuser und"])
    found = [client.ask(f"FT.SEARCH i {word} NOCONTENT") for word in ("haus", "the", "und")]
    assert found == [[1, "a"], [1, "a"], [0]]


def test_addscores_gives_rows_the_scores_of_a_search(shop: Searcher) -> None:
    scores = shop.ask("FT.SEARCH i run WITHSCORES NOCONTENT")[2::2]
    rows = shop.ask("FT.AGGREGATE i run ADDSCORES SORTBY 2 @__score DESC")[1:]
    assert len(rows) == 2
    assert [float(row[1]) for row in rows] == pytest.approx([*map(float, scores)])


@pytest.fixture(scope="module")
def numbers() -> Searcher:
    """Has a document for each `n` from 0 to 999."""
    client = Searcher()
    client.ask("FT.CREATE i SCHEMA n NUMERIC", *[["HSET", n, "n", n] for n in range(1000)])
    assert client.ask("FT.SEARCH i * LIMIT 0 0") == [1000]
    return client


@pytest.mark.parametrize("reducer", ["FIRST_VALUE 3 n BY n", "QUANTILE 2 n 0.5"])
def test_small_groups_count_as_little_work(numbers: Searcher, reducer: str) -> None:
    query = f"FT.AGGREGATE i * GROUPBY 1 n REDUCE {reducer} LIMIT 0 0"
    assert numbers.ask("MULTI", query, "EXEC") == [[1000]]


def test_nan_is_one_value(numbers: Searcher) -> None:
    start = "FT.AGGREGATE i '@n:[0 2]' APPLY 0/0 AS x"
    assert numbers.ask(f"{start} GROUPBY 1 x REDUCE COUNT 0 AS c") == [1, ["x", "nan", "c", "3"]]
    reducers = "REDUCE COUNT_DISTINCT 1 x AS c REDUCE TOLIST 1 x AS l"
    assert numbers.ask(f"{start} GROUPBY 0 {reducers}") == [1, ["c", "1", "l", ["nan"]]]
    assert numbers.ask(f"{start} GROUPBY 1 n REDUCE AVG 1 x AS y GROUPBY 1 y") == [1, ["y", "nan"]]


@pytest.mark.parametrize("order", ["ASC", "DESC"])
def test_reducers_that_compare_ignore_nan(numbers: Searcher, order: str) -> None:
    assert numbers.ask(
        f"FT.AGGREGATE i '@n:[0 6]' SORTBY 2 n {order} APPLY sqrt(@n-2)*0+@n AS x GROUPBY 0 "
        "REDUCE MIN 1 x AS a REDUCE QUANTILE 2 x 0.5 AS b REDUCE MAX 1 x AS c REDUCE SUM 1 x AS d"
    ) == [1, ["a", "2", "b", "4", "c", "6", "d", "nan"]]


@pytest.mark.parametrize(
    ("text", "head"), [("a" + "日" * 9, "a日日日"), ("a" + "😀" * 9, "a😀😀")]
)
def test_a_summary_does_not_end_inside_a_character(text: str, head: str) -> None:
    client = Searcher()
    client.ask("FT.CREATE i SCHEMA t TEXT", ["HSET", "d", "t", text.encode()])
    _, _, (_, found) = client.ask("FT.SEARCH i * SUMMARIZE FRAGS 1 LEN 1")
    assert found.encode("latin-1") == head.encode()
