"""Cases in which Meridian once answered differently from RediSearch, without an error.

The expected results follow the grammars and the source of RediSearch 2.10 and of Redis 8.
"""

from typing import Any

import pytest

from tests.harness.searching import Error, Searcher, pairs

DOCUMENTS: dict[str, dict[str, Any]] = {
    "a": {"t": "red fox", "u": "den 7", "g": "new york", "n": 1, "city": "Bern"},
    "b": {"t": "red", "u": "fox", "g": "x-1", "n": 2, "city": "BERN"},
    "c": {"t": "blue fox 7", "u": "den", "g": "x", "n": 3, "city": "aarau"},
    "d": {"t": "green", "u": r"mr\ owl", "g": "x", "n": 4, "city": "Zug"},
}


@pytest.fixture(scope="module")
def client() -> Searcher:
    client = Searcher()
    client.ask(
        "FT.CREATE i SCHEMA t TEXT u TEXT g TAG n NUMERIC city TAG SORTABLE",
        *[["HSET", key, *sum(fields.items(), ())] for key, fields in DOCUMENTS.items()],
    )
    return client


def found(client: Searcher, query: str, *options: Any, dialect: int = 2) -> str:
    reply = client.keys(query, *options, dialect=dialect)
    assert not isinstance(reply, Error), reply
    return " ".join(sorted(reply.split()))


@pytest.mark.parametrize(
    ("dialect", "query", "keys"),
    [
        (1, "-red -blue", "d"), (1, "-@g:{x} -@n:[1 1]", "b"), (1, '-red "fox"', "c"),
        (1, "-red ~fox", "c d"), (1, "~red ~fox", "a b c d"), (1, "@t:the den", "a c"),
        (1, "@t:red the den", "a"), (1, "@t:red fox the den", "a"), (1, "@t:red fox 7", "a"),
        (2, "@t:red fo*", "a"), (2, "@t:fox 7", "c"), (2, "-red fo*", "c d"),
        (2, "-red de*", "b c d"), (2, "@t:red=>{$weight: 2} fo*", "a b"),
        (2, "red | blue | green @n:[2 3]", "b c"), (2, "red | blue @n:[2 3]", "a b c"),
        (2, "red | blue | green @n:[2 2] | @n:[4 4]", "b d"),
        (2, "'fox red'", ""), (1, "'fox red'", "a b"), (2, "red's", ""), (2, '"gre"*', "d"),
        (2, "@g:{'x-1'}", "b"), (1, "@g:{new   york}", "a"),
    ],
)  # fmt: skip
def test_the_reach_of_operators(client: Searcher, dialect: int, query: str, keys: str) -> None:
    assert found(client, query, dialect=dialect) == keys


@pytest.mark.parametrize("dialect", [1, 2])
@pytest.mark.parametrize("query", ["@t:green | @u:den", '(@t:("green") | @u:("den"))'])
def test_each_alternative_has_its_own_attribute(
    client: Searcher, query: str, dialect: int
) -> None:
    """The second query is the form of RedisVL."""
    assert found(client, query, dialect=dialect) == "a c d"
    assert found(client, query, "INFIELDS", 1, "t", dialect=dialect) == "d"
    assert found(client, query, "INFIELDS", 1, "u", dialect=dialect) == "a c"


def test_parameters_may_have_escapes_and_be_words_of_a_tag(client: Searcher) -> None:
    assert found(client, "@g:{$p}", "PARAMS", 2, "p", r"x\-1") == "b"
    assert found(client, "$p", "PARAMS", 2, "p", r"mr\ owl") == "d"
    assert found(client, "@g:{$p york}", "PARAMS", 2, "p", "new") == "a"


def test_options_narrow_a_query(client: Searcher) -> None:
    assert found(client, "@t|u:fox", "INFIELDS", 1, "u") == "b"
    assert found(client, "the fox", "NOSTOPWORDS") == ""


@pytest.mark.parametrize(
    "command",
    [
        "FT.SEARCH i @g:{-x}", "FT.SEARCH i @g:{%x%}", "FT.SEARCH i @t:*", "FT.SEARCH i @n:[(1]",
        "FT.SEARCH i @n>=(1", "FT.SEARCH i * SORTBY n SORTBY t",
        "FT.SEARCH i * PARAMS 2 a 1 PARAMS 2 b 2", "FT.AGGREGATE i * FILTER '@g < 5'",
        "FT.AGGREGATE i * GROUPBY 1 @g REDUCE COUNT 0 AS g",
    ],
)  # fmt: skip
def test_a_mistake_is_an_error(client: Searcher, command: str) -> None:
    reply = client.ask(command)
    assert isinstance(reply, Error) and "internal" not in reply


@pytest.mark.parametrize(
    ("text", "query", "matches"),
    [
        ("ups", "up", False), ("ups", "ups", True), ("up", "ups", True), ("try", "tried", False),
        ("agre", "agreed", True), ("größe", "w'gr??e'", True), ("größe", "w'gr????e'", False),
        ("größe", "w'?rü?e'", False), ("größe", "w'?rö*'", True), ("ΚΟΣΜΟΣ", "ΚΟΣ*", True),
    ],
)  # fmt: skip
def test_forms_of_words(text: str, query: str, matches: bool) -> None:
    client = Searcher()
    client.ask("FT.CREATE i SCHEMA t TEXT", ["HSET", "d", "t", text])
    assert found(client, query) == "d" * matches


def test_the_word_itself_ranks_above_its_other_forms() -> None:
    client = Searcher()
    client.ask(
        "FT.CREATE i SCHEMA t TEXT raw TEXT NOSTEM", "HSET a t walked", "HSET b t walking",
        "HSET c raw walk", "HSET d raw walks",
    )  # fmt: skip
    assert client.keys("@t|raw:walking") == "b a"
    assert found(client, "walking") == "a b c"


@pytest.mark.parametrize(
    ("stages", "rows"),
    [
        ("GROUPBY 1 @city REDUCE COUNT 0 AS c", "city bern c 2, city aarau c 1, city zug c 1"),
        ("LOAD 1 @city GROUPBY 1 @city", "city Bern, city BERN, city aarau, city Zug"),
        ("FILTER '@city == \"bern\"' LOAD 1 @city", "city Bern, city BERN"),
        ("SORTBY 1 @city LOAD 1 @city", "city aarau, city Bern, city BERN, city Zug"),
        ("SORTBY 1 @city LOAD 1 @city FILTER '@city == \"Zug\"'", "city Zug"),
        ("LOAD 4 @n @__key AS id APPLY 1 AS x SORTBY 1 @g MAX 1", "n 1 id a x 1 g new york"),
        ("APPLY 'split(@t, \" \")' AS l GROUPBY 0 "
         "REDUCE COUNT_DISTINCT 1 @l AS c", "c 4"),
        ("APPLY 'split(@t, \"e\")' AS l SORTBY 1 @l MAX 1", "t blue fox 7 l ['blu', 'fox 7']"),
    ],
)  # fmt: skip
def test_values_of_rows(client: Searcher, stages: str, rows: str) -> None:
    _, *reply = client.ask(f"FT.AGGREGATE i * {stages}")
    assert ", ".join(" ".join(map(str, row)) for row in reply) == rows


def test_returned_names(client: Searcher) -> None:
    reply = client.ask("FT.SEARCH i green RETURN 7 __key AS id n AS t t")
    assert pairs(reply[2]) == {"id": "d", "t": "4"}


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("!1 == 2", "1"), ("!0 && 0", "0"), ("0 || 2 && 3", "1"), ("1 || 'x' + 1", "1"),
        ("2 ^ 3 ^ 2", "512"), ("-1 / 0", "-inf"), ("0 / 0", "nan"), ("log(0)", "-inf"),
        ("exp(1000)", "inf"), ("floor(-1 / 0)", "-inf"), ("-10 ^ 999", "-inf"), ("0 ^ -1", "inf"),
        ("substr('abcd', 1, -1)", "bc"), ("substr('abcd', -3, 2)", "bc"),
        ("contains('aaa', 'aa')", "2"), ("contains('ab', '')", "3"), ("NULL < 0", "1"),
        ("NULL == NULL", "1"), ("to_str(NULL)", ""), ("strlen(upper('ŉ'))", "2"),
    ],
)  # fmt: skip
def test_expressions(client: Searcher, expression: str, expected: str) -> None:
    assert client.ask(["FT.AGGREGATE", "i", "green", "APPLY", expression])[1][1] == expected


def test_json_values() -> None:
    client = Searcher()
    client.ask(
        "FT.CREATE i ON JSON SCHEMA $.l AS l TAG $s AS s TEXT SORTABLE $.ok AS ok TAG SORTABLE "
        "$.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
        """JSON.SET a $ '{"l": ["x", "y"], "s": "ant", "ok": true}'""",
        """JSON.SET b $ '{"s": "Bee"}'""",
        """JSON.SET wrong $ '{"v": [true]}'""",
    )
    assert client.keys("*", "SORTBY", "s") == "b a"
    assert client.ask("FT.AGGREGATE i ant LOAD 2 @l @ok") == [1, ["l", '["x","y"]', "ok", "true"]]
    client.ask("FT.ALTER i SCHEMA ADD $.l AS m TAG SORTABLE")
    assert client.ask("FT.AGGREGATE i ant GROUPBY 1 @m") == [1, ["m", "x"]]
    assert client.ask("FT.AGGREGATE i ant LOAD 1 @m") == [1, ["m", '["x","y"]']]


@pytest.mark.parametrize("path", ["$ .a", "$ ", "$" + "a" * 8191], ids=["dot", "space", "longest"])
def test_a_path_of_a_stored_definition_stays_valid(path: str) -> None:
    assert Searcher().ask(["FT.CREATE", "i", "ON", "JSON", "SCHEMA", path, "TAG"]) == "OK"
