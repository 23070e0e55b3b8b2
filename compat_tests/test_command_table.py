"""COMMAND and its subcommands, which cluster clients, proxies and shells use."""

from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.command_names import COMMANDS, LATER_TIPS, QUALIFIED, WITH_LATER_ARITY
from compat_tests.raw_client import as_map

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import RawClient

FIELDS = (
    "name",
    "arity",
    "flags",
    "first key",
    "last key",
    "step",
    "ACL categories",
    "tips",
    "key specifications",
)
SUBCOMMANDS_FIELD = 9
#: Subcommands of Redis 7.2 that Meridian has (see the table of known differences).
LATER = {b"client|no-touch", b"client|setinfo", b"cluster|myshardid"}


def difference(redis: list[Any], meridian: list[Any]) -> list[str]:
    """Return one line for each field in which two COMMAND INFO entries differ."""
    if (tips := LATER_TIPS.get(redis[0].decode())) is not None:
        redis[FIELDS.index("tips")] = tips.encode().split()
    return [
        f"{field}: redis {redis[index]!r}, meridian {meridian[index]!r}"
        for index, field in enumerate(FIELDS)
        if _comparable(field, redis[index]) != _comparable(field, meridian[index])
    ]


def _comparable(field: str, value: Any) -> Any:
    """Ignores the wording of the notes in key specifications."""
    if field != "key specifications":
        return value
    return [
        [(name, None if name == b"notes" else item) for name, item in as_map(keys).items()]
        for keys in value
    ]


def test_command_info(both: Both) -> None:
    """Arity, flags, key positions, categories, tips and key specifications are those of Redis."""
    for name in COMMANDS:
        redis, meridian = both.values("COMMAND", "INFO", name.upper())
        assert meridian[0] is not None, name
        assert len(redis[0]) == len(meridian[0])
        if name in WITH_LATER_ARITY:
            redis[0][1] = -redis[0][1]
        assert difference(redis[0], meridian[0]) == [], name
        one, other = (
            {entry[0] for entry in reply[0][SUBCOMMANDS_FIELD]} for reply in (redis, meridian)
        )
        assert one == other - LATER


def test_command_info_of_subcommands(both: Both) -> None:
    """A subcommand is described like a command, under its qualified name and in its container."""
    for name in QUALIFIED:
        redis, meridian = both.values("COMMAND", "INFO", name)
        assert meridian[0] is not None, name
        assert difference(redis[0], meridian[0]) == [], name
        container = name.split("|")[0]
        reply = both.meridian.value("COMMAND", "INFO", container)
        assert meridian[0] in reply[0][SUBCOMMANDS_FIELD]


def test_unknown_commands(both: Both) -> None:
    both.do("COMMAND", "INFO", "nonsense")
    both.do("COMMAND", "INFO", "client|nonsense")
    both.do("COMMAND", "INFO", "get|x")
    for reply in both.values("COMMAND", "INFO", "get", "nonsense", "set"):
        assert [item and item[0] for item in reply] == [b"get", None, b"set"]
    both.do("COMMAND", "DOCS", "nonsense")


def test_command_info_is_byte_equal(both: Both) -> None:
    """For a command without subcommands or notes the whole reply is equal, types included."""
    for name in ("get", "setex", "mset", "lcs", "multi", "ping", "expire"):
        both.do("COMMAND", "INFO", name)


def _top_level(client: RawClient) -> set[str]:
    """Return the names in COMMAND LIST without subcommands."""
    names = [name.decode() for name in client.value("COMMAND", "LIST")]
    assert all(name in names for name in QUALIFIED)
    return {name for name in names if "|" not in name}


def test_the_whole_table(both: Both) -> None:
    """COMMAND, COMMAND INFO, COMMAND LIST and COMMAND COUNT agree."""
    for client in (both.redis, both.meridian):
        table = client.value("COMMAND")
        names = [entry[0].decode() for entry in table]
        assert set(COMMANDS) <= set(names)
        assert len(names) == len(set(names)) == client.value("COMMAND", "COUNT")
        assert {entry[0].decode() for entry in client.value("COMMAND", "INFO")} == set(names)
        assert _top_level(client) == set(names)


@pytest.mark.parametrize(
    "options",
    [
        ("FILTERBY", "ACLCAT", "string"),
        ("FILTERBY", "ACLCAT", "read"),
        ("FILTERBY", "ACLCAT", "dangerous"),
        ("FILTERBY", "ACLCAT", "nonsense"),
        ("FILTERBY", "PATTERN", "*get*"),
        ("filterby", "pattern", "client|*"),
        ("FILTERBY", "MODULE", "nonsense"),
    ],
    ids=str,
)
def test_command_list_filters(both: Both, options: tuple[str, ...]) -> None:
    """A filter selects the same commands among those which both have."""
    known = {name.encode() for name in (*COMMANDS, *QUALIFIED)}
    redis, meridian = both.values("COMMAND", "LIST", *options)
    assert known & set(redis) == known & set(meridian)


@pytest.mark.parametrize(
    "arguments",
    [
        ("LIST", "foo"),
        ("LIST", "FILTERBY"),
        ("LIST", "FILTERBY", "ACLCAT"),
        ("LIST", "FILTERBY", "foo", "bar"),
        ("LIST", "FILTERBY", "ACLCAT", "read", "x"),
        ("COUNT", "x"),
        ("foo",),
        ("GETKEYS",),
        ("GETKEYS", "GET"),
        ("GETKEYS", "nonsense", "x"),
        ("GETKEYS", "PING"),
        ("GETKEYS", "MULTI"),
        ("GETKEYS", "SET", "a"),
        ("GETKEYS", "CLIENT", "LIST"),
        ("GETKEYS", "CLIENT", "foo"),
        ("GETKEYSANDFLAGS",),
        ("GETKEYSANDFLAGS", "PING"),
    ],
    ids=str,
)
def test_wrong_use(both: Both, arguments: tuple[str, ...]) -> None:
    """Errors are the same."""
    both.do("COMMAND", *arguments)


@pytest.mark.parametrize(
    "command",
    [
        ("GET", "a"),
        ("get", "a"),
        ("SET", "a", "b"),
        ("SET", "a", "b", "GET"),
        ("SET", "a", "b", "EX", "10"),
        ("MSET", "a", "1", "b", "2", "c", "3"),
        ("MSET", "a", "1", "b"),
        ("MGET", "a", "b", "a"),
        ("DEL", "a", "b"),
        ("RENAME", "a", "b"),
        ("COPY", "a", "b", "DB", "1"),
        ("LCS", "a", "b", "IDX"),
        ("OBJECT", "ENCODING", "a"),
        ("OBJECT", "FREQ", "a"),
        ("MEMORY", "USAGE", "a"),
        ("MEMORY", "USAGE", "a", "SAMPLES", "1"),
        ("WATCH", "a", "b"),
        ("EXPIRE", "a", "1"),
        ("GETEX", "a", "EX", "1"),
        ("TOUCH", "a", "b"),
        ("MOVE", "a", "1"),
        ("INCRBYFLOAT", "a", "1"),
        ("EXISTS", "", ""),
    ],
    ids=str,
)
def test_keys_of_a_command(both: Both, command: tuple[str, ...]) -> None:
    both.do("COMMAND", "GETKEYS", *command)
    both.do("COMMAND", "GETKEYSANDFLAGS", *command)


def _argument_shape(argument: Any) -> Any:
    """Return a documented argument without its display texts."""
    fields = as_map(argument)
    shape = {
        name.decode(): fields.get(name)
        for name in (b"type", b"token", b"key_spec_index", b"since", b"deprecated_since")
        if name in fields
    }
    shape["flags"] = sorted(fields.get(b"flags", []))
    shape["arguments"] = [_argument_shape(item) for item in _arguments_of_7_0(fields)]
    return shape


def _arguments_of_7_0(fields: dict[bytes, Any]) -> list[Any]:
    return [one for one in fields.get(b"arguments", []) if as_map(one).get(b"since", b"") < b"7.2"]


def test_command_docs(both: Both) -> None:
    """Group, since and the tree of arguments agree; summary and complexity are there."""
    for name in COMMANDS:
        redis, meridian = both.values("COMMAND", "DOCS", name)
        assert list(as_map(redis)) == list(as_map(meridian)) == [name.encode()]
        one, other = (as_map(as_map(reply)[name.encode()]) for reply in (redis, meridian))
        for field in (b"since", b"group", b"doc_flags", b"deprecated_since"):
            assert one.get(field) == other.get(field), (name, field)
        assert (b"replaced_by" in one) == (b"replaced_by" in other)
        assert other[b"summary"]
        assert (b"complexity" in one) <= (b"complexity" in other)
        shapes = [
            [_argument_shape(argument) for argument in _arguments_of_7_0(documentation)]
            for documentation in (one, other)
        ]
        assert shapes[0] == shapes[1], name
        names = [set(as_map(item.get(b"subcommands", {}))) for item in (one, other)]
        assert names[0] == names[1] - LATER


def test_docs_of_everything(both: Both) -> None:
    """Without names, every command of the table is documented."""
    for client in (both.redis, both.meridian):
        documented = {name.decode() for name in as_map(client.value("COMMAND", "DOCS"))}
        assert documented == _top_level(client)
