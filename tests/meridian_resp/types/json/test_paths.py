"""What paths select, and the limits of paths, documents and replies."""

import json
import tracemalloc
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.errors import CommandError
from meridian_resp.types.json import selection, work
from meridian_resp.types.json.paths import parse_path
from meridian_resp.types.json.texts import TOO_DEEP
from meridian_resp.types.json.work import REPLY_TOO_LONG, TOO_MUCH_ATOMIC_WORK, TOO_MUCH_WORK
from tests.harness.simulated_server import request
from tests.meridian_resp.types.json.test_commands import DOCUMENT, Client

SHOP = {
    "limit": 2,
    "a b": {"größe": 1, 'q"': 2},
    "items": [
        {"id": 0, "price": 1, "name": "Apple", "tags": ["x", "y"], "like": "^A"},
        {"id": 1, "price": 2.0, "name": "pear", "tags": ["y"], "sold": True},
        {"id": 2, "price": "3", "name": "a.b", "sold": 1, "note": None},
    ],
    "tags": ["y"],
}


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("$['a b'].größe", [1]),
        (r'$.["a b"][ "q\"" , "größe" ]', [2, 1]),
        ("$..tags[0]", ["y", "x", "y"]),
        ("$.items[2,0,7,-1].id", [2, 0, 2]),
        ("$.items[-7].id", [0]),
        ("$.items[1:].id", [1, 2]),
        ("$.items[:-1].id", [0, 1]),
        ("$.items[::2].id", [0, 2]),
        (f"$.items[-{'9' * 5000}:{'9' * 30}].id", [0, 1, 2]),
        ("$.limit[*]", []),
        ("$.items[0].name[0]", []),
        ("$['a b'][?(@ > 1)]", [2]),
        ("$.items[?(@.price >= 1)].id", [0, 1]),
        ("$.items[?@.price==$.limit].id", [1]),
        ("$.items[?(@.price < 1.5e0)].id", [0]),
        ("$.items[?(@.name > 'a')].id", [1, 2]),
        ("$.items[?(@.sold == true)].id", [1]),
        ("$.items[?(@.sold != 1)].id", [0, 1]),
        ("$.items[?(@.note)].id", [2]),
        ("$.items[?(@.note == null)].id", [2]),
        ("$.items[?(@.tags == $.tags)].id", [1]),
        ("$.items[?(@.tags[*] == 'x')].id", [0]),
        ("$.items[?(@.tags[?(@ == 'y')])].id", [0, 1]),
        ("$.items[?(@.id == 0 || @.id == 1 && @.sold)].id", [0, 1]),
        ("$.items[?((@.id == 0 || @.id == 1) && @.sold)].id", [1]),
        ("$.items[?(@.name =~ '(?i)^a')].id", [0, 2]),
        (r"$.items[?(@.name =~ '\\.')].id", [2]),
        ("$.items[?(@.name =~ @.like)].id", [0]),
    ],
    ids=lambda value: str(value)[:50],
)
def test_selection(path: str, found: list[Any]) -> None:
    client = Client()
    client.call("JSON.SET", "k", "$", json.dumps(SHOP))
    assert json.loads(client.call("JSON.GET", "k", path)) == found


@pytest.mark.parametrize(
    "path",
    ["", "$.", "$..", "$...a", "$[", "$[]", "$[1,]", "$[01]", "$[::0]", "$['a]", "$['a',1]",
     r"$['\n']", "$.a b", "$[?()]", "$[?(@.a ==)]", "$[?(@.a in [1])]", "$.a.length()"],
)  # fmt: skip
def test_a_malformed_path_is_an_error_in_every_command(path: str) -> None:
    client = Client()
    for command in (["GET", "d", "$"], ["MGET", "d"], ["TYPE", "d"], ["DEL", "d"]):
        reply = client.call(f"JSON.{command[0]}", *command[1:], path)
        assert reply.startswith("Error occurred at position")


@given(st.lists(st.sampled_from([*"$@.*[]()?,:'\"\\ -1a=<&|~", "..", "==", "&&", "1e999"])))
def test_the_parser_raises_only_errors_for_clients(tokens: list[str]) -> None:
    try:
        parse_path("".join(tokens).encode())
    except CommandError as failure:
        assert failure.text.startswith("Error occurred at position")


def nested(depth: int) -> str:
    return "[" * depth + "]" * depth


def test_the_depth_is_limited() -> None:
    client = Client()
    assert client.call("JSON.SET", "k", "$", nested(127)) == "OK"
    assert client.ask("JSON.GET k SPACE x") == nested(127)
    assert client.ask("JSON.RESP k")[0] == "["
    assert client.call("JSON.SET", "d", "$.s", json.dumps(["\\", '"' + "[" * 200])) == "OK"
    for command in (
        ["SET", "k", "$", nested(128)],
        ["SET", "k", "$", "[" * 5000],  # the decoder would reach its end, and fail otherwise
        ["SET", "k", "$", "[" * 500_000],
        ["SET", "k", "$[0]", nested(127)],
        ["MERGE", "d", "$.o", '{"a":' * 127 + "1" + "}" * 127],
        ["ARRAPPEND", "k", "$..*", "[]"],
    ):
        assert client.call(f"JSON.{command[0]}", *command[1:]) == TOO_DEEP
    assert "nested filters" in client.call("JSON.GET", "k", "$" + "[?@" * 1000)
    assert "too long" in client.call("JSON.GET", "k", "$" + ".a" * 5000)


def test_the_size_is_limited() -> None:
    client, long = Client(value_size_max_bytes=200), f'"{"x" * 150}"'
    for command in (
        f"SET d $ [{long},{long}]",
        f"SET d $ [{'1e15,' * 20}1]",
        f"SET d $.new {long}",
        f"MERGE d $.new {long}",
        f"STRAPPEND d s {long}",
        f"ARRAPPEND d a {long}",
    ):
        assert "value-size-max-bytes" in client.ask(f"JSON.{command}"), command
    assert client.ask("JSON.GET d") == DOCUMENT
    client.server.settings.value_size_max_bytes = 10
    assert client.ask("JSON.DEL d n") == 1


@pytest.mark.parametrize(
    "path",
    [
        "$..*..*..*..*",
        "$" + "[0,0,0,0]" * 20,
        "$..[?($..[?($..*==0)])]",
        "$..[?($==$)]..[?($==$)]",
    ],
    ids=["descents", "unions", "filters", "comparisons"],
)
def test_the_work_is_limited(path: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(work, "STEPS_MAX", 20_000)
    client = Client()
    client.call("JSON.SET", "k", "$", nested(100))
    assert client.call("JSON.DEL", "k", path) == TOO_MUCH_WORK
    assert client.ask("JSON.GET k") == nested(100)


def test_transactions_and_scripts_may_do_less_work() -> None:
    client, path = Client(), "$..*..*..*.none"
    client.call("JSON.SET", "k", "$", nested(75))
    assert client.ask(f"JSON.GET k {path}") == "[]"
    assert str(*client.ask("MULTI", f"JSON.GET k {path}", "EXEC")) == TOO_MUCH_ATOMIC_WORK
    script = f"return redis.call('json.get', 'k', '{path}')"
    assert client.call("EVAL", script, 0).startswith(TOO_MUCH_ATOMIC_WORK)
    items = [{"id": number, "name": "item", "tags": ["a", "b"]} for number in range(8000)]
    client.call("JSON.SET", "k", "$", json.dumps(items))
    assert client.ask("MULTI", "JSON.GET k $..[?(@.id==7)].id", "EXEC") == ["[7]"]


def test_a_merge_into_many_places_is_refused_before_it_takes_the_memory() -> None:
    client, patch = Client(), json.dumps({"a": [[]] * 20_000})
    client.call("JSON.SET", "k", "$", json.dumps([0] * 1000))
    tracemalloc.start()
    try:
        assert "value-size-max-bytes" in client.call("JSON.MERGE", "k", "$[*]", patch)
        assert tracemalloc.get_traced_memory()[1] < 10 << 20
    finally:
        tracemalloc.stop()
    removal = json.dumps({"x" * 20_000: None})
    assert client.call("JSON.MERGE", "k", "$[*]", removal) == "OK"


def test_the_number_of_matches_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(selection, "MATCHES_MAX", 5)
    assert Client().ask("JSON.GET d $.*") == TOO_MUCH_WORK


def test_the_reply_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(work, "REPLY_BYTES_MAX", 1000)
    client, text = Client(), f'[[{{"{"x" * 2000}":1}}]]'
    client.call("JSON.SET", "k", "$", text)
    assert client.ask("JSON.MGET k d .") == [text, DOCUMENT]
    for command in (
        "GET k $..*", "GET k $ .", "MGET k k k .", "RESP k $..*", "OBJKEYS k $[0,0][0]",
        f"GET d INDENT {'x' * 200}", f"GET d SPACE {'x' * 200}",
    ):  # fmt: skip
        assert client.ask(f"JSON.{command}") == REPLY_TOO_LONG, command


def test_regular_expressions_do_not_backtrack() -> None:
    client = Client()
    client.call("JSON.SET", "k", "$", json.dumps(["a" * 100_000 + "!"]))
    assert client.ask("JSON.GET k $[?(@=~'^(a+)+$')]") == "[]"
    assert client.ask("JSON.GET k $[?(@=~'a.{900}b')]") == TOO_MUCH_WORK
    assert "invalid regular expression" in client.ask("JSON.GET k $[?(@=~'(?=a)')]")
    assert "longer than" in client.ask(f"JSON.GET k $[?(@=~'{'a' * 2000}')]")


def test_the_repetitions_of_a_regular_expression_are_limited() -> None:
    client = Client()
    client.call("JSON.SET", "k", "$", '["aba"]')
    assert client.ask("JSON.GET k $[?(@=~'^a{0,1000}ba{1,1000}$')]") == '["aba"]'
    assert "repetitions" in client.ask(f"JSON.GET k $[?(@=~'{'a{0,1000}' * 3}')]")


def test_compiling_counts_as_work_even_if_the_program_is_small() -> None:
    client = Client()
    patterns = [r"\pN{0}" * 100 + str(number) for number in range(9)]
    client.call("JSON.SET", "k", "$", json.dumps(patterns))
    assert str(*client.ask("MULTI", "JSON.GET k $[?('7'=~@)]", "EXEC")) == TOO_MUCH_ATOMIC_WORK
    assert json.loads(client.ask("JSON.GET k $[?('7'=~@)]")) == [patterns[7]]


@pytest.mark.parametrize(
    ("commands", "first"),
    [
        (["JSON.NUMINCRBY k [0] 10"], "11"),
        (["MULTI", "JSON.NUMINCRBY k $[*] 10", "EXEC"], "11"),
        (["EVAL redis.call('json.numincrby','k','[0]',10) 0"], "11"),
        (["JSON.SET k $ [5]"], "5"),
        (["DEL k"], None),
    ],
)
def test_other_clients_are_served_during_long_work_and_no_write_is_lost(
    commands: list[str], first: str | None
) -> None:
    client = Client()
    other = Client(client.server)
    client.call("JSON.SET", "k", "$", json.dumps([0] * 20_000))
    client.socket.send(request("JSON.NUMINCRBY", "k", "$[*]", 1))
    client.server.tick()
    other.socket.send(request("JSON.GET", "k", "[0]"))
    client.server.tick()
    assert (other.socket.take(), client.socket.take()) == (b"$1\r\n0\r\n", b"")
    other.ask(*commands)
    assert client.socket.take()
    assert other.ask("JSON.GET k [0]") == first


@pytest.mark.parametrize("command", [("JSON.NUMINCRBY", "k", ".n", 1), ("JSON.GET", "k", ".n")])
def test_a_pipeline_on_a_large_document_takes_turns_with_other_clients(
    command: tuple[str | int, ...],
) -> None:
    client = Client()
    client.call("JSON.SET", "k", "$", json.dumps({"n": 0, "text": "x" * 40_000}))
    client.socket.send(request(*command) * 9)
    replies = []
    for _ in range(30):
        client.server.tick()
        replies.append(client.socket.take())
    assert max(one.count(b"$") for one in replies) == 1
    numbers = range(1, 10) if command[0] == "JSON.NUMINCRBY" else [0] * 9
    assert b"".join(replies) == b"".join(b"$1\r\n%d\r\n" % one for one in numbers)


def test_long_work_in_a_transaction_and_a_script() -> None:
    client = Client()
    client.call("JSON.SET", "k", "$", json.dumps([0] * 3000))
    client.ask("MULTI", "JSON.NUMINCRBY k $[*] 1", "JSON.NUMINCRBY k $[*] 1", "EXEC")
    client.call("EVAL", "redis.call('json.nummultby', 'k', '$[*]', 3)", 0)
    assert json.loads(client.ask("JSON.GET k")) == [6] * 3000
