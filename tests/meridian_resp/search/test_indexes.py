"""Definitions, permissions and limits of indexes, and queries that run beside other commands."""

import errno
import subprocess
import sys
import tracemalloc
from contextlib import suppress
from typing import Any

import pytest

from meridian_resp.config.replica_parameters import Primary
from meridian_resp.search import arguments, execution, operations, table
from tests.harness.crashable_files import CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile, crash_at
from tests.harness.searching import Searcher, pairs
from tests.harness.simulated_server import SimulatedServer

CREATE = "FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC"


def filled(count: int) -> Searcher:
    client = Searcher()
    client.ask(*[["HSET", f"d:{number}", "n", number] for number in range(count)])
    return client


def test_definitions_and_aliases() -> None:
    client = filled(2)
    client.ask("HSET d:1 t word", "HSET other n 1", "SET d:string 1")
    for command, reply in [
        (CREATE, "OK"), (CREATE, "Index already exists"), ("FT.ALIASADD a i", "OK"),
        ("FT.ALIASADD a i", "Alias already exists"), ("FT.ALIASADD i i", "Alias already exists"),
        ("FT.CREATE a SCHEMA t TEXT", "Index already exists"),
        ("FT.SEARCH a word NOCONTENT", [0]), ("FT.ALTER a SCHEMA ADD t TEXT", "OK"),
        ("FT.SEARCH a word NOCONTENT", [1, "d:1"]),
        ("FT.ALTER i SCHEMA ADD t TAG", "Duplicate field in schema - t"),
        ("FT.CREATE j PREFIX 1 o SCHEMA n NUMERIC", "OK"), ("FT.ALIASUPDATE a j", "OK"),
        ("FT.SEARCH a * NOCONTENT", [1, "other"]), ("FT._LIST", ["i", "j"]),
        ("FT.DROPINDEX j", "OK"), ("FT.ALIASDEL a", "Alias does not exist"),
        ("FT.INFO j", "Unknown index name"), ("FT.SEARCH j *", "No such index j"),
        ("FT.DROPINDEX i DD", "OK"), ("EXISTS d:0 d:1", 0), ("EXISTS other d:string", 2),
        (CREATE, "OK"), ("SELECT 1", "OK"), (CREATE, "Cannot create index on db != 0"),
        ("FLUSHDB", "OK"), ("FT._LIST", ["i"]), ("FLUSHALL", "OK"), ("FT._LIST", []),
    ]:  # fmt: skip
        assert client.ask(command) == reply, command
    assert client.server.node.keyspace.state.observers is None
    assert "used_memory_search_indexes:0\r" in client.ask("INFO memory")


@pytest.mark.parametrize(
    "rest",
    [
        "TEMPORARY 9 SCHEMA n NUMERIC", "SKIPINITIALSCAN SCHEMA n NUMERIC", "SCHEMA s GEOSHAPE",
        "LANGUAGE chinese SCHEMA t TEXT", "SCHEMA t TEXT PHONETIC dm:en",
        "SCHEMA v VECTOR FLAT 6 TYPE INT32 DIM 2 DISTANCE_METRIC L2",
    ],
)  # fmt: skip
def test_options_that_would_change_results_are_refused(rest: str) -> None:
    client = Searcher()
    assert client.ask(f"FT.CREATE i {rest}").endswith("is not supported by Meridian")
    assert client.ask("FT._LIST") == []


def test_a_filter_follows_the_keys() -> None:
    client, rule = filled(5), '@n>=2 && !exists(@hidden) && !startswith(@__key, "d:4")'
    client.ask(["FT.CREATE", "i", "FILTER", rule, "SCHEMA", "n", "NUMERIC"], "HSET other t 1")
    assert client.keys("*") == "d:2 d:3"
    client.ask("HSET d:0 n 7", "HSET d:2 n 1")
    client.ask("HSET d:3 hidden 1", "HEXPIRE d:3 1 FIELDS 1 hidden")
    assert client.keys("*") == "d:0"
    client.server.pass_s(2)
    assert client.keys("*") == "d:0 d:3"
    facts = pairs(client.ask("FT.INFO i"))
    assert pairs(facts["index_definition"])["filter"] == rule
    assert facts["hash_indexing_failures"] == 0
    assert client.ask("FT.DROPINDEX i DD", "EXISTS d:1 d:2 d:4 other") == client.ask("DBSIZE") == 4


def test_a_document_returns_with_its_key_when_the_clock_is_set_back() -> None:
    client = filled(2)
    client.ask("EXPIRE d:1 60", CREATE)
    files = client.server.files.process_clone()
    client = Searcher(SimulatedServer(files=files, replicaof=Primary("db1", 1)).open())
    client.server.pass_s(3600)
    assert client.keys("*") == "d:0"
    client.server.pass_s(-3600)
    assert client.ask("EXISTS d:1") == 1
    assert client.keys("*") == "d:0 d:1"


@pytest.mark.parametrize("is_evicted", [False, True])
def test_a_field_that_expired_in_a_pause_returns_when_the_clock_is_set_back(
    is_evicted: bool,
) -> None:
    client = Searcher()
    client.ask("FT.CREATE i SCHEMA n NUMERIC", "HSET h n 2 other 1", "HEXPIRE h 60 FIELDS 1 n")
    client.ask("CLIENT PAUSE 9000000 WRITE")
    client.server.pass_s(3600)
    assert client.keys("@n:[2 2]") == ""
    client.server.pass_s(-3600)
    client.keys("*")  # builds the index again, from the cached hash
    client.ask("CLIENT UNPAUSE")
    if is_evicted:
        client.server.node.keyspace.databases[0].forget(b"h")
    client.server.node.primary.beat()
    assert (client.ask("HGET h n"), client.keys("@n:[2 2]")) == ("2", "h")


def test_synonyms() -> None:
    client = Searcher()
    client.ask("HSET a t 'small boy'", "HSET b t kid", "HSET c t goat")
    client.ask("FT.CREATE i SCHEMA t TEXT", "FT.SYNUPDATE i 1 Boy kid")
    client.ask("FT.SYNUPDATE i 2 kid goat", "FT.SYNUPDATE i 1 kid child")
    client = Searcher(SimulatedServer(files=client.server.files.process_clone()).open())
    found = [sorted(client.keys(query).split()) for query in ("child", "kid", "-boy", "small kid")]
    assert found == [["a", "b"], ["a", "b", "c"], ["c"], ["a"]]
    assert client.keys("kid", "VERBATIM") == "b"
    groups = {"boy": ["1"], "child": ["1"], "goat": ["2"], "kid": ["1", "2"]}
    assert pairs(client.ask("FT.ALTER i SCHEMA ADD n TAG", "FT.SYNDUMP i")) == groups
    assert client.ask(["FT.SYNUPDATE", "i", 3, *range(16370)]).startswith("ERR A definition")


def test_rules_for_documents() -> None:
    client, create = Searcher(), "FT.CREATE i ON JSON SCORE 0.5 SCORE_FIELD $.s FILTER"
    assert "not in the schema" in client.ask(f"{create} @other SCHEMA $.t AS t TEXT")
    client.ask(
        f"""{create} '@t != "x y"' SCHEMA $.t AS t TEXT""",
        *[["JSON.SET", key, "$", text] for key, text in (
            ("a", '{"t": "x", "s": 0.25}'), ("b", '{"t": "x", "s": "no"}'),
            ("c", '{"t": "x", "s": 3}'), ("d", '{"t": "x y"}'),
        )],
    )  # fmt: skip
    assert client.keys("*", "WITHSCORES") == "c 3 b 0.5 a 0.25"
    assert client.keys("x") == "c b a"


def test_a_crash_keeps_the_acknowledged_definitions() -> None:
    ticks = ("HSET d:1 n 1", CREATE, "FT.ALIASADD a i", "FT.DROPINDEX a")
    states = [[False, False], [False, False], [True, False], [True, True], [False, False]]
    calls = acknowledged = 0
    while acknowledged < len(ticks):
        files, acknowledged = CrashableFileSystem(), 0
        files.on_call = crash_at(calls)
        with suppress(SimulatedCrash):
            client = Searcher(SimulatedServer(files=files).open())
            for tick in ticks:
                client.ask(tick)
                acknowledged += 1
        again = Searcher(SimulatedServer(files=files.process_clone()).open())
        found = [again.ask(f"FT.SEARCH {name} * NOCONTENT") == [1, "d:1"] for name in "ia"]
        assert found in states[acknowledged : acknowledged + 2]
        calls += 1


def test_changes_that_cannot_be_logged_are_undone() -> None:
    client = filled(2)
    client.ask(CREATE)
    client.server.files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: True)
    replies = client.pipeline("HSET d:9 n 9", "FLUSHALL", "FT.CREATE j SCHEMA t TEXT")
    assert all(reply.startswith("UNKNOWN") for reply in replies)
    assert (client.ask("FT._LIST"), client.keys("*")) == (["i"], "d:0 d:1")


@pytest.mark.parametrize(
    ("rules", "may_read", "may_delete"),
    [
        ("~d:*", True, True), ("~d*", True, True), ("%R~*", True, False), ("%W~*", False, False),
        ("~d:1*", False, False), ("~d:", False, False), ("~*:", False, False),
        (r"~d\\*", False, False), ("~d[:*", False, False), ("~x (~d:* +get)", False, False),
    ],
)  # fmt: skip
def test_a_user_needs_all_keys_of_an_index(rules: str, may_read: bool, may_delete: bool) -> None:
    client = filled(2)
    client.ask(CREATE, "FT.ALIASADD a i", "ACL SETUSER u on nopass +@all ~*", "AUTH u any")
    cursor = client.ask("FT.AGGREGATE i * WITHCURSOR COUNT 1")[1]
    client.ask(f"ACL SETUSER u reset on nopass +@all {rules}")
    assert client.ask("FT._LIST") == ["i"] * may_read
    for command in [
        "FT.SEARCH a *", "FT.AGGREGATE i *", "FT.INFO i", f"FT.CURSOR READ other {cursor}",
        "FT.ALIASADD b i", "FT.ALIASUPDATE a i", "FT.ALIASDEL a", "FT.ALTER i SCHEMA ADD g TAG",
        "FT.TAGVALS i g", "FT.SYNUPDATE i g x y", "FT.SYNDUMP i",
        "FT.CREATE j PREFIX 1 d: SCHEMA t TEXT", f"FT.DROPINDEX {'j' if may_read else 'i'}",
        """EVAL 'return redis.call("FT.SEARCH", "i", "*")' 0""",
    ]:  # fmt: skip
        assert ("NOPERM" not in client.ask(command)) == may_read, command
    assert client.ask("FT.CREATE k PREFIX 2 d: e: SCHEMA t TEXT") != "OK" or rules == "%R~*"
    assert (client.ask("FT.DROPINDEX i DD") == "OK") == may_delete


@pytest.mark.parametrize("rules", ["~*", "~d:*", "~other*"])
def test_a_cursor_belongs_to_its_user(rules: str) -> None:
    client = filled(4)
    client.ask(
        CREATE, f"ACL SETUSER u on nopass +@all {rules}", "ACL SETUSER v on nopass +@all ~*"
    )
    cursor = client.ask("AUTH v any", "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1")[1]
    read = f"FT.CURSOR READ i {cursor}"
    in_script = f"""EVAL 'return redis.pcall("FT.CURSOR", "READ", "i", "{cursor}")' 0"""
    assert client.ask("AUTH u any", read) == "Cursor not found"
    assert "Cursor not found" in client.ask(in_script)
    assert client.ask(f"FT.CURSOR DEL i {cursor}") == "Cursor does not exist"
    again = Searcher(client.server)
    assert again.ask("AUTH v any", read)[0] == [4, ["n", "1"]]
    assert again.ask(in_script)[0] == [4, ["n", "2"]]


@pytest.mark.parametrize("limit", ["count", "memory"])
def test_one_user_leaves_cursors_for_others(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    client, start = filled(2), "FT.AGGREGATE i * WITHCURSOR COUNT 1"
    client.ask(CREATE, "ACL SETUSER u on nopass +@all ~*")
    if limit == "memory":
        monkeypatch.setattr("meridian_resp.search.arguments.RESULT_BYTES_MAX", 8000)
    assert client.pipeline(*[start] * 129)[-1].startswith("Too many cursors")
    assert client.ask("AUTH u any", start)[0] == [2, []]


@pytest.mark.parametrize(
    ("rules", "may_set"), [("+@search", False), ("+@admin", True), ("+ft.config", True)]
)
def test_the_category_of_search_cannot_change_its_options(rules: str, may_set: bool) -> None:
    client = Searcher()
    client.ask(f"ACL SETUSER u on nopass ~* {rules}", "AUTH u any")
    assert client.ask("FT.CONFIG SET TIMEOUT 1").startswith("OK" if may_set else "NOPERM")
    assert client.ask("FT.CONFIG GET MINPREFIX") == [["MINPREFIX", "1"]]


def test_an_alias_cannot_be_taken_from_a_forbidden_index() -> None:
    client = filled(1)
    client.ask(CREATE, "FT.ALIASADD a i", "ACL SETUSER u on nopass +@all ~own:*", "AUTH u any")
    assert client.ask("FT.CREATE own PREFIX 1 own: SCHEMA n TAG", "FT._LIST") == ["own"]
    assert client.ask("FT.ALIASUPDATE a own").startswith("NOPERM")
    assert client.ask("FT.SEARCH own * INKEYS 1 d:0") == [0]


def test_a_query_waits_for_the_build_while_others_are_served(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(operations, "ATOMIC_STEPS_MAX", 3000)
    client = filled(1500)
    other, server = Searcher(client.server), client.server
    client.send(CREATE, "FT.SEARCH i * LIMIT 0 0")
    server.tick()
    other.send("MULTI", "FT.SEARCH i *", "EXEC", "DEL d:1 d:1499")
    server.tick()
    *_, (refusal,), deleted = other.take()
    assert "still being built" in refusal and deleted == 2 and client.take() == ["OK"]
    monkeypatch.setattr(operations, "_INFO_SLICES", 1)
    assert pairs(other.ask("FT.INFO i"))["indexing"] == 1
    assert client.take() == [[1498]]


def test_results_match_although_keys_change_meanwhile(monkeypatch: pytest.MonkeyPatch) -> None:
    client = filled(40)
    other, server = Searcher(client.server), client.server
    client.ask(CREATE)
    monkeypatch.setattr(arguments, "SLICE_STEPS", 1)
    client.send("FT.SEARCH i '@n:[0 50]' SORTBY n LIMIT 0 30")
    for _ in range(10):
        server.tick()
    other.ask("HSET d:20 n 99", "DEL d:21", "SET d:22 x", "HSET d:23 n 24.5", "HSET d:24 x y")
    total, *rows = client.take()[0]
    found = dict(zip(rows[::2], rows[1::2], strict=True))
    assert [*found] == [f"d:{n}" for n in (*range(20), 24, 23, *range(25, 33))]
    assert (total, found["d:23"], found["d:24"]) == (37, ["n", "24.5"], ["n", "24", "x", "y"])


def test_a_key_may_be_deleted_at_any_point_of_its_indexing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(arguments, "SLICE_STEPS", 1)
    client = Searcher()
    client.ask(CREATE)
    for ticks in range(1, 8):
        client.send("HSET d:1 n 1")
        for _ in range(ticks):
            client.server.tick()
        assert client.ask("DEL d:1", "FT.SEARCH i * NOCONTENT") == [0]


@pytest.mark.parametrize("change", ["DEL d:{}", "HSET d:{} n 99"])
def test_a_page_has_the_unchanged_documents_although_better_ones_change(
    change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Between the ranking and the reading of the page, more keys change than it has in reserve."""
    client = filled(8)
    other, read = Searcher(client.server), execution.read
    client.ask(CREATE, "FT.INFO i")

    def read_late(*given: Any) -> Any:
        monkeypatch.setattr(execution, "read", read)
        other.send(*[change.format(number) for number in range(5)])
        yield from [None] * 3
        return (yield from read(*given))

    monkeypatch.setattr(execution, "_SPARE_ROWS", 2)
    monkeypatch.setattr(execution, "read", read_late)
    assert client.ask("FT.SEARCH i * SORTBY n LIMIT 0 2")[1::2] == ["d:5", "d:6"]


def test_memory_is_limited() -> None:
    client = filled(3000)
    client.ask(
        "CONFIG SET search-memory-mb 1", "FT.CREATE small PREFIX 1 d:299 SCHEMA n TAG", CREATE
    )
    assert client.keys("*").startswith("OOM The index i can't be used")
    assert client.ask("FT.SEARCH small * LIMIT 0 0") == [11]
    status = pairs(pairs(client.ask("FT.INFO i"))["Index Errors"])["background indexing status"]
    assert "search-memory-mb" in status
    assert client.ask("CONFIG SET search-memory-mb 9", "FT.SEARCH i * LIMIT 0 0") == [3000]
    assert client.ask("FT.SEARCH i * NOCONTENT SORTBY n LIMIT 2998 5") == [
        3000,
        "d:2998",
        "d:2999",
    ]
    client.ask("CONFIG SET search-memory-mb 1", "HSET d:0 n 1")
    client.ask(["DEL", *[f"d:{number}" for number in range(2999)]])
    assert client.keys("*").startswith("OOM")
    client.server.pass_s(11)
    assert client.keys("*") == "d:2999"


def test_work_and_results_are_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    client = filled(500)
    client.ask(CREATE)
    client.send("FT.SEARCH i * LIMIT 0 500 TIMEOUT 5")
    client.server.tick()
    client.server.pass_s(1)
    assert client.pipeline() == ["Timeout limit was reached"]
    monkeypatch.setattr(arguments, "RESULT_BYTES_MAX", 100_000)
    assert "result needs more" in client.ask("FT.AGGREGATE i * LOAD *")
    monkeypatch.setattr(operations, "STEPS_MAX", 5000)
    assert client.keys("-@n:[0 0] " * 100) == "ERR The query needs too much work"


@pytest.mark.process
def test_a_server_does_not_import_numpy_at_its_start() -> None:
    program = (
        "import sys, meridian_resp.app, meridian_resp.server.command_table as table;"
        "table.build_table();"
        "print('numpy' in sys.modules)"
    )
    assert subprocess.check_output([sys.executable, "-c", program], text=True) == "False\n"


def test_steady_writes_do_not_starve_the_first_scan() -> None:
    client = filled(3000)
    writer, replies = Searcher(client.server), []
    client.send(CREATE, "FT.SEARCH i * LIMIT 0 0")
    for first in range(0, 20_000, 40):
        writer.send(*[["HSET", f"d:{n % 3000}", "n", n] for n in range(first, first + 40)])
        client.server.tick()
        replies += client.take()
    assert replies == ["OK", [3000]]


def test_a_failed_read_closes_the_cursor(monkeypatch: pytest.MonkeyPatch) -> None:
    """Otherwise the next read would continue after the lost rows."""
    client = filled(300)
    cursor = client.ask(CREATE, "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1")[1]
    monkeypatch.setattr(operations, "ATOMIC_STEPS_MAX", 100)
    read = f"FT.CURSOR READ i {cursor} COUNT 200"
    assert "too much work" in client.ask("MULTI", read, "EXEC")[0]
    assert client.ask(read) == "Cursor not found"


@pytest.mark.parametrize("slice_steps", [1, 700])
def test_a_read_in_an_undone_tick_closes_only_its_cursor(
    slice_steps: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """An error replaces the reply, so the next read would continue after the lost rows."""
    client = filled(4)
    client.ask(CREATE)
    other, server = Searcher(client.server), client.server
    start = "FT.AGGREGATE i * LOAD 1 n WITHCURSOR COUNT 1"
    untouched = client.ask(start)[1]
    monkeypatch.setattr(arguments, "SLICE_STEPS", slice_steps)
    for ticks in range(4):
        read = f"FT.CURSOR READ i {client.ask(start)[1]}"
        client.send(read)
        for _ in range(ticks):
            server.tick()
        server.node.keyspace.abandon_tick("ERR undone")
        assert other.ask("SET k 1") == "ERR undone"
        first, second = client.pipeline(read)
        if first == "ERR undone":
            assert second == "Cursor not found"
        else:
            assert [first[0], second[0]] == [[4, ["n", "1"]], [4, ["n", "2"]]]
    assert client.ask(f"FT.CURSOR READ i {untouched}")[0] == [4, ["n", "1"]]


def test_dropped_indexes_do_not_pile_up(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(table, "_FREED_AT_ONCE", 20)
    client = Searcher()
    for number in range(100):
        client.ask(["HSET", number, "t", " ".join([f"w{number}x{word}" for word in range(30)])])
    client.ask("CONFIG SET search-memory-mb 2")
    commands = []
    for number in range(20):
        create = f"FT.CREATE i SCHEMA t AS t{number} TEXT"
        commands += [create, "FT.SEARCH i * LIMIT 0 0", "FT.DROPINDEX i"]
    tracemalloc.start()
    try:
        assert client.pipeline(*commands) == ["OK", [100], "OK"] * 20
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 4 << 20
