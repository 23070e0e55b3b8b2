import json
from pathlib import Path
from typing import Any

import attrs
import hiredis
import pytest

from compat_tests.command_names import LATER_TIPS
from meridian_resp.commands.server.introspection import (
    all_with_subcommands,
    description,
    documentation,
    find_by_full_name,
    first_last_step,
    ordered_key_flags,
    printed_flags,
)
from meridian_resp.server.command_table import build_table
from meridian_resp.session.handlers import Command
from meridian_resp.session.registry import Argument, CommandSpec, Flag, Group, Keys
from tests.harness.fake_server import ServerRunner


def asked(runner: ServerRunner, command: str) -> Any:
    """The reply as lists, texts and integers."""
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(runner.run(command))
    return reader.gets()


def test_command_describes_every_command_once() -> None:
    runner = ServerRunner()
    found = asked(runner, "command")
    assert [one[0] for one in found] == list(runner.commands.by_name)
    assert found == asked(runner, "command info")
    assert len(found) == asked(runner, "command count")


def test_info_is_null_for_what_does_not_exist() -> None:
    runner = ServerRunner()
    found = asked(runner, "command info GET foo config|get config|foo foo|get")
    assert [one and one[0] for one in found] == ["get", None, "config|get", None, None]
    assert runner.resp3().run("command info foo") == b"*1\r\n_\r\n"


def test_docs_leave_out_what_does_not_exist() -> None:
    runner = ServerRunner()
    found = asked(runner, "command docs get foo config|get")
    assert found[::2] == ["get", "config|get"]
    everything = asked(runner, "command docs")
    assert everything[::2] == list(runner.commands.by_name)
    assert runner.resp3().run("command docs foo") == b"%0\r\n"


def test_list_and_its_filters() -> None:
    """Sub-commands are listed too; an unknown category or module has no commands."""
    runner = ServerRunner()
    every = [spec.full_name for spec in all_with_subcommands(runner.commands)]
    assert asked(runner, "command list") == every
    assert asked(runner, "command list filterby pattern CONFIG|GE*") == ["config|get"]
    transaction = asked(runner, "command list filterby aclcat Transaction")
    assert sorted(transaction) == ["discard", "exec", "multi", "unwatch", "watch"]
    assert asked(runner, "command list filterby aclcat foo") == []
    assert asked(runner, "command list filterby module foo") == []
    for wrong in ("foo", "filterby foo bar", "filterby pattern"):
        assert runner.run(f"command list {wrong}") == b"-ERR syntax error\r\n"


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ("get a", ["a"]),
        ("mset a 1 b 2", ["a", "b"]),
        ("memory usage a", ["a"]),
        ("rename a b", ["a", "b"]),
    ],
)
def test_getkeys(call: str, expected: list[str]) -> None:
    assert asked(ServerRunner(), f"command getkeys {call}") == expected


@pytest.mark.parametrize(
    ("call", "text"),
    [
        ("foo a", "Invalid command specified"),
        ("config foo bar", "Invalid command specified"),
        ("ping a", "The command has no key arguments"),
        ("ping a b c", "The command has no key arguments"),
        ("set a", "Invalid number of arguments specified for command"),
        ("memory usage", "Invalid number of arguments specified for command"),
    ],
)
def test_getkeys_refuses(call: str, text: str) -> None:
    assert ServerRunner().run(f"command getkeys {call}") == f"-ERR {text}\r\n".encode()


def test_getkeysandflags_depends_on_the_options() -> None:
    runner = ServerRunner()
    assert asked(runner, "command getkeysandflags set a b") == [["a", ["OW", "update"]]]
    with_get = asked(runner, "command getkeysandflags set a b ex 1 get")
    assert with_get == [["a", ["RW", "access", "update"]]]
    assert runner.resp3().run("command getkeysandflags del a") == (
        b"*1\r\n*2\r\n$1\r\na\r\n~2\r\n+RM\r\n+delete\r\n"
    )


def test_an_unknown_subcommand_is_refused() -> None:
    reply = ServerRunner().run("command foo")
    assert reply == b"-ERR unknown subcommand 'foo'. Try COMMAND HELP.\r\n"


def test_find_by_full_name_takes_any_case() -> None:
    table = ServerRunner().commands
    found = find_by_full_name(table, b"Config|GET")
    assert found is not None
    assert found.full_name == "config|get"


# The structure of COMMAND and COMMAND DOCS in redis-server 7.0.15, without descriptions.
GOLDEN = Path(__file__).parents[3] / "golden" / "redis_commands.json"
RECORDED: dict[str, dict[str, Any]] = json.loads(GOLDEN.read_text())
SPECS = {spec.full_name: spec for spec in all_with_subcommands(build_table())}
SHARED = sorted(SPECS.keys() & RECORDED.keys())


def is_newer(version: str | None) -> bool:
    return version is not None and version >= "7.2"


def as_in_7_0(spec: CommandSpec) -> CommandSpec:
    """Removes the arguments and the history that later versions of Redis have added."""

    def older(arguments: tuple[Argument, ...]) -> tuple[Argument, ...]:
        kept = [one for one in arguments if not is_newer(one.since)]
        return tuple(attrs.evolve(one, arguments=older(one.arguments)) for one in kept)

    history = tuple(one for one in spec.history if not is_newer(one[0]))
    arity = 3 if spec.name in ("zrank", "zrevrank") else spec.arity
    return attrs.evolve(spec, arity=arity, arguments=older(spec.arguments), history=history)


def parsed(wire: bytes) -> Any:
    """A RESP2 reply as lists, texts and integers."""
    reader = hiredis.Reader(encoding="utf-8")
    reader.feed(wire)
    return reader.gets()


def pairs(flat: list[Any]) -> dict[str, Any]:
    """A RESP2 map."""
    return dict(zip(flat[::2], flat[1::2], strict=True))


def made(name: str, **changes: Any) -> CommandSpec:
    """A command record with default values, except for `changes`."""
    values: dict[str, Any] = {
        "name": name, "arity": 2, "flags": Flag.READONLY, "group": Group.STRING,
        "since": "1.0.0", "summary": "Sums.", "complexity": "O(1)",
        "handler": lambda context, arguments: b"",
    }  # fmt: skip
    return Command(**(values | changes))


def test_every_command_is_one_of_redis_or_known_as_our_own() -> None:
    whole = ("consistency", "meridian", "waitaof")
    own = {name for name in SPECS if name not in RECORDED and not name.startswith(whole)}
    assert {name for name in own if not is_newer(SPECS[name].since)} == set()


@pytest.mark.parametrize("name", SHARED)
def test_description_is_that_of_redis(name: str) -> None:
    recorded = RECORDED[name]
    parts = parsed(description(as_in_7_0(SPECS[name]), 2))
    assert name == parts[0]
    *facts, tips = recorded["info"]
    assert [*facts, LATER_TIPS[name].split() if name in LATER_TIPS else tips] == parts[1:8]
    keys = [pairs(one) for one in parts[8]]
    found = [[one["flags"], one["begin_search"], one["find_keys"]] for one in keys]
    assert recorded["keys"] == found


@pytest.mark.parametrize("name", SHARED)
def test_documentation_has_the_same_structure_as_in_redis(name: str) -> None:
    recorded = RECORDED[name]["docs"]
    found = pairs(parsed(documentation(as_in_7_0(SPECS[name]), 2)))
    assert found["summary"]
    for fact in ("since", "group", "doc_flags", "deprecated_since", "arguments"):
        assert recorded.get(fact) == found.get(fact), fact
    assert recorded.get("history") == ([one[0] for one in found.get("history", [])] or None)


def test_resp3_says_the_same_with_sets_and_maps() -> None:
    wire = description(made("sum", keys=(Keys(("RO", "access")),)), 3)
    assert wire.startswith(
        b"*10\r\n$3\r\nsum\r\n:2\r\n~1\r\n+readonly\r\n:1\r\n:1\r\n:1\r\n~0\r\n"
    )
    assert b"~1\r\n%3\r\n$5\r\nflags\r\n~2\r\n+RO\r\n+access\r\n$12\r\nbegin_search\r\n%2" in wire
    assert wire.endswith(b"~0\r\n")


def test_documentation_leaves_out_what_is_empty_and_shows_the_rest_in_order() -> None:
    spec = made(
        "old",
        documentation_flags=("deprecated",),
        deprecated_since="2.0.0",
        replaced_by="`NEW`",
        history=(("1.1.0", "More."),),
        arguments=(Argument("key", "key", key_spec_index=0),),
    )
    found = parsed(documentation(spec, 2))
    assert found[::2] == [
        "summary", "since", "group", "complexity", "doc_flags", "deprecated_since",
        "replaced_by", "history", "arguments",
    ]  # fmt: skip
    bare = parsed(documentation(made("bare", complexity=""), 2))
    assert bare[::2] == ["summary", "since", "group"]


def test_printed_flags_leave_out_what_is_internal() -> None:
    assert printed_flags(Flag.NO_AUTH | Flag.WRITE | Flag.LONG | Flag.PROTECTED) == [
        "write",
        "no_auth",
    ]


@pytest.mark.parametrize(
    ("keys", "expected"),
    [
        ((), (0, 0, 0)),
        ((Keys(("RO",)),), (1, 1, 1)),
        ((Keys(("RO",), last=-1, step=2),), (1, -1, 2)),
        ((Keys(("RO",)), Keys(("OW",), first=2)), (1, 2, 1)),
        ((Keys(("RO",), keyword="STREAMS", keyword_from=1, last=-1),), (0, 0, 0)),
        ((Keys(("RO",), count_at=0),), (0, 0, 0)),
        ((Keys(("RO",)), Keys(("OW",), first=5)), (1, 1, 1)),
    ],
)
def test_first_last_and_step_join_plain_ranges(
    keys: tuple[Keys, ...], expected: tuple[int, int, int]
) -> None:
    assert expected == first_last_step(made("x", keys=keys))


def test_key_flags_are_in_the_order_of_redis() -> None:
    assert ordered_key_flags(("update", "RW", "access")) == ["RW", "access", "update"]
