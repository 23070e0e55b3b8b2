"""Requests and stored definitions that try to stall the server, or to get a wrong answer."""

import json
import math
import sys
import tracemalloc
from itertools import count

import pytest

from meridian_resp.search import arguments
from meridian_resp.search.definitions import Stored
from meridian_resp.search.index import Index
from meridian_resp.search.rows import Row
from meridian_resp.search.schema import parse_schema
from tests.harness.searching import Error, Searcher, vector

#: Selects the same value 400 times.
REPEATING = "$" + f"[{','.join('0' * 20)}]" * 2


@pytest.fixture
def client() -> Searcher:
    client = Searcher()
    client.ask(
        "FT.CREATE i SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2",
        ["HSET", "d", "n", 1, "v", vector(1), "t", "x" * 1_000_000, "l", "a,b," * 150],
    )
    return client


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        ("strlen(upper(@t))", [1]),
        ("+".join(["strlen(upper(@t))"] * 100), "too much text"),
        ("upper(" * 60 + "@t" + ")" * 60, "too much text"),
        ("||".join(["!split(@l)"] * 600), "too long"),
    ],
    ids=["usual", "wide", "deep", "long"],
)
def test_the_work_of_an_expression_for_one_row_is_limited(
    client: Searcher, expression: str, expected: str | list[int]
) -> None:
    query = ["FT.AGGREGATE", "i", "*", "LOAD", 2, "t", "l", "FILTER", expression, "LIMIT", 0, 0]
    reply = client.ask(query)
    assert reply == expected or (isinstance(reply, Error) and expected in reply)


@pytest.mark.parametrize("quote", ["'", '"'])
def test_an_expression_is_not_read_beyond_an_open_quote(client: Searcher, quote: str) -> None:
    """Seeking the end of a string from each of the further quotes would take quadratic time."""
    reply = client.ask(["FT.AGGREGATE", "i", "*", "FILTER", "1 " + f"{quote}\\" * 1000])
    assert reply == f"Syntax error in an expression near '{quote}'"


@pytest.mark.parametrize(
    ("start", "term"),
    [
        ("", "strlen(format(@f))"),
        ("APPLY split(@l) AS l", "exists(@l)"),
        ("", "contains(@l, 'a')"),
    ],
    ids=["function", "list", "occurrences"],
)
def test_one_row_of_an_expression_is_evaluated_in_slices(
    client: Searcher, start: str, term: str
) -> None:
    """Counts the calls of functions in each tick."""
    client.ask(["HSET", "d", "f", "%%" * 1000], "FT.INFO i")
    client.send(f'FT.AGGREGATE i * LOAD 2 f l {start} FILTER "{"+".join([term] * 60)}" LIMIT 0 0')
    ticks = 0
    while not (replies := client.take()):
        calls, ticks = count(), ticks + 1
        sys.setprofile(lambda _, event, __, calls=calls: event.endswith("call") and next(calls))
        try:
            client.server.tick()
        finally:
            sys.setprofile(None)
        assert next(calls) < 30_000
    assert replies == [[1]] and (start or ticks > 5)


def test_the_groups_of_a_row_are_made_in_slices(client: Searcher) -> None:
    client.ask("FT.INFO i")
    client.send("FT.AGGREGATE i * LOAD 1 l APPLY split(@l) AS l GROUPBY 8 l l n n n n n n")
    tracemalloc.start()
    try:
        for _ in range(5):
            client.server.tick()
        assert tracemalloc.get_traced_memory()[1] < 1 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize("rest", ["", "WITHCURSOR", "GROUPBY 0 REDUCE TOLIST 1 all AS all"])
def test_a_long_list_is_processed_in_slices(client: Searcher, rest: str) -> None:
    """Counts the calls of functions in each tick."""
    words = [",".join(f"{row}-{number}" for number in range(1000)) for row in range(10)]
    client.ask(*[["HSET", f"l{row}", "n", 2, "l", text] for row, text in enumerate(words)])
    client.ask("FT.INFO i")
    client.send(
        "FT.AGGREGATE i '@n:[2 2]' LOAD 1 l APPLY split(@l) AS l GROUPBY 0 "
        f"REDUCE TOLIST 1 l AS all FILTER exists(@all) {rest}"
    )
    while not (replies := client.take()):
        calls = count()
        sys.setprofile(lambda _, event, __, calls=calls: event == "call" and next(calls))
        try:
            client.server.tick()
        finally:
            sys.setprofile(None)
        assert next(calls) < 5000
    _, (_, found) = replies[0][0] if rest == "WITHCURSOR" else replies[0]
    assert found == ",".join(words).split(",")


@pytest.mark.parametrize("value", [". " * 100_000, [""] * 10_000], ids=["spaces", "array"])
def test_a_text_without_words_is_summarized_in_slices(value: str | list[str]) -> None:
    client, ticks = Searcher(), 0
    client.ask(
        "FT.CREATE i ON JSON SCHEMA $.t AS t TEXT",
        ["JSON.SET", "d", "$", json.dumps({"t": value})],
        "FT.SEARCH i * NOCONTENT",
    )
    client.send("FT.SEARCH i * RETURN 1 t SUMMARIZE LEN 1000000")
    while not (replies := client.take()):
        client.server.tick()
        ticks += 1
    found = replies[0][2][1]
    assert found == value.strip() if isinstance(value, str) else json.loads(found) == value
    assert ticks > 15


def test_a_summary_has_single_spaces(client: Searcher) -> None:
    client.ask("FT.CREATE j SCHEMA s TEXT", ["HSET", "e", "s", "x" + " \n" * 10_000 + "y"])
    assert client.ask("FT.SEARCH j 'x y' SUMMARIZE SEPARATOR .")[2] == ["s", "x y."]


def test_the_positions_of_words_count_towards_the_memory_of_a_query(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client = Searcher()
    client.ask("FT.CREATE i SCHEMA t TEXT", ["HSET", "d", "t", "x y " * 1000])
    monkeypatch.setattr(arguments, "RESULT_BYTES_MAX", 200_000)
    assert client.keys(" | ".join(["(x y)"] * 10), "SLOP", 0) == "d"
    assert "needs more than" in client.keys("x y " * 10, "SLOP", 0)


@pytest.mark.parametrize(
    "query",
    [
        f"FT.SEARCH i * RETURN 1 {REPEATING}",
        "FT.SEARCH i * RETURN 1 t HIGHLIGHT",
        f"FT.AGGREGATE i * LOAD 1 {REPEATING}",
    ],
    ids=["return", "highlight", "load"],
)
def test_repeated_values_are_refused_before_they_take_the_memory(
    query: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = Searcher()
    client.ask(f"FT.CREATE i ON JSON SCHEMA {REPEATING} AS t TEXT")
    client.ask(["JSON.SET", "d", "$", json.dumps([["x" * 50_000]])], "FT.INFO i")
    monkeypatch.setattr(arguments, "RESULT_BYTES_MAX", 1 << 20)
    tracemalloc.start()
    try:
        assert "needs more than" in client.ask(f"{query} DIALECT 3")
        assert client.ask(f"{query} DIALECT 2")[-1][1] == "x" * 50_000
        assert tracemalloc.get_traced_memory()[1] < 5 << 20
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    "rest",
    ["GROUPBY 2 l t", f"GROUPBY 1 l APPLY 1 AS {'x' * 100_000}"],
    ids=["value", "name"],
)
def test_a_reply_is_limited_although_its_rows_share_a_text(
    client: Searcher, rest: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.ask(["HSET", "d", "t", "x" * 100_000, "l", ",".join(map(str, range(50)))])
    monkeypatch.setattr(arguments, "RESULT_BYTES_MAX", 1 << 20)
    query = f"FT.AGGREGATE i * LOAD 2 l t APPLY split(@l) AS l {rest}".split()
    assert client.ask(query)[:25] == "ERR The result needs more"
    assert len(client.ask([*query, "LIMIT", 0, 9])) == 10


def test_the_size_of_a_row_includes_the_names_of_its_values() -> None:
    """A leader sends them to the client's node with each row."""
    assert Row(b"d", 0.0, {b"a" * 5000: 1.0}, {b"b" * 5000: None}).size_bytes > 10_000


def test_the_keys_of_sorting_are_limited(
    client: Searcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.ask(["HSET", "d", "t", "x" * 4000, "l", ",".join(map(str, range(500)))])
    monkeypatch.setattr(arguments, "RESULT_BYTES_MAX", 1 << 20)
    query = "FT.AGGREGATE i * LOAD 2 l t APPLY split(@l) AS l GROUPBY 2 l t SORTBY 2 @t DESC"
    assert "needs more than" in client.ask(f"{query} LIMIT 499 1")
    assert len(client.ask(f"{query} LIMIT 9 1")) == 2


def with_repeated_text(text: str, kind: str) -> Searcher:
    """Returns a client that has sent FT.CREATE. The server has yet to read it."""
    client = Searcher()
    client.ask(["JSON.SET", "d", "$", json.dumps([[text]])])
    client.send(f"FT.CREATE i ON JSON SCHEMA {REPEATING} {kind}")
    return client


def test_a_key_with_a_large_repeated_text_is_left_out_before_it_takes_the_memory() -> None:
    client = with_repeated_text("x" * 700_000, "TEXT")
    assert client.server.step() < 20
    assert client.keys("*") == ""
    assert "needs over 256 MB" in str(client.ask("FT.INFO i"))


def test_a_document_that_needs_too_much_work_leaves_the_index_usable() -> None:
    client = Searcher()
    client.ask("FT.CREATE i ON JSON SCHEMA $..a..a..a..a..t AS t TAG $.n AS n NUMERIC")
    client.ask(["JSON.SET", "deep", "$", '{"a":' * 120 + "1" + "}" * 120])
    client.ask(["JSON.SET", "plain", "$", '{"n":1}'])
    assert client.keys("*") == "plain"
    assert "'last indexing error key', 'deep'" in str(client.ask("FT.INFO i"))
    client.ask(["JSON.SET", "deep", "$", '{"n":2}'])
    assert client.keys("@n:[2 2]") == "deep"


@pytest.mark.parametrize("kind", ["TEXT", "TAG SEPARATOR ,", "GEO"])
def test_an_index_that_repeats_a_text_of_spaces_is_built_in_slices(kind: str) -> None:
    client = with_repeated_text(" " * 20_000 + "1,2", kind)
    assert client.server.step() > 30
    assert client.keys("*") == "d"


def test_long_words_count_towards_the_memory_of_an_index() -> None:
    client = with_repeated_text("x" * 10_000, "TEXT")
    client.ask("CONFIG SET search-memory-mb 2", "JSON.SET e $ 1")
    assert client.keys("*").startswith("OOM")


def test_a_long_pattern_is_not_sought_in_a_long_word() -> None:
    client = Searcher()
    client.ask("FT.CREATE i SCHEMA t TEXT g TAG", ["HSET", "d", "t", "x" * 20_000])
    client.ask(["HSET", "d", "g", "x" * 20_000])
    for query in ("w'%s'", "@g:{w'%s'}"):
        assert "too much work" in client.keys(query % f"*{'x?' * 500}y*")
        assert client.keys(query % f"*{'x?' * 500}") == client.keys(query % "*x?x*") == "d"


def test_the_values_of_a_filter_are_read_in_slices() -> None:
    client, names = Searcher(), [f"a{number}" for number in range(100)]
    client.ask(["JSON.SET", "d", "$", json.dumps(["x" * 100_000])])
    fields = " ".join([f"$ AS {name} NUMERIC" for name in names])
    client.send(f"FT.CREATE i ON JSON FILTER @{'+@'.join(names)} SCHEMA {fields}")
    assert client.server.step() > 20
    assert client.keys("*") == ""


def test_the_name_of_a_group_of_synonyms_is_short(client: Searcher) -> None:
    """FT.SYNDUMP repeats it for each word."""
    assert client.ask(["FT.SYNUPDATE", "i", "g" * 256, "x", "y"]) == "OK"
    assert "at most 256" in client.ask(["FT.SYNUPDATE", "i", "g" * 257, "x", "y"])
    create = ["FT.CREATE", "j", "SYNONYMS", "g" * 257, 1, "x", "SCHEMA", "t", "TEXT"]
    assert "at most 256" in client.ask(create)


def test_an_empty_index_is_small_whatever_its_schema(client: Searcher) -> None:
    """A node opens one for each partition at once, and `search-memory-mb` does not count them."""
    schema = parse_schema(
        [b"SCHEMA", *[word for n in range(1024) for word in (b"%d" % n, b"TAG")]]
    )
    tracemalloc.start()
    try:
        Index(schema, client.server.node.keyspace.databases[0])
        assert tracemalloc.get_traced_memory()[1] < 8000
    finally:
        tracemalloc.stop()


def test_the_paths_of_a_schema_are_limited(client: Searcher) -> None:
    fields = [word for n in range(200) for word in (f"$.a{n}" + "[0]" * 140, "TAG")]
    assert "too long" in client.ask(["FT.CREATE", "j", "ON", "JSON", "SCHEMA", *fields])


@pytest.mark.parametrize("number", [math.nan, math.inf])
@pytest.mark.parametrize("query", ["*=>[KNN 1 @v $v]", "@v:[VECTOR_RANGE 9 $v]"])
def test_the_vector_of_a_query_must_be_finite(client: Searcher, query: str, number: float) -> None:
    assert "must be finite" in client.keys(query, "PARAMS", 2, "v", vector(number))


@pytest.mark.parametrize(
    "source",
    [b"\xc1", b"\x93\x90\x90" + b"\x91" * 100_000 + b"\0", Stored((b"NEWER",)).encode()],
    ids=["garbage", "nested", "unknown"],
)
def test_a_damaged_definition_affects_no_other_and_can_be_dropped(
    client: Searcher, source: bytes
) -> None:
    record = client.server.node.keyspace.numbered.indexes
    record.commit({**record.entries, "bad": source})
    assert client.keys("*") == "d"
    for command in ("FT.SEARCH bad *", "FT.INFO bad", "FT.DROPINDEX bad DD"):
        reply = client.ask(command)
        assert isinstance(reply, Error) and "internal" not in reply
    assert client.ask("FT.ALIASADD a i", "FT.DROPINDEX bad", "FT._LIST") == ["i"]
