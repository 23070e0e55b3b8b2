"""Invalid arguments for every command, generated from its arity."""

from random import Random
from typing import TYPE_CHECKING

import pytest

from compat_tests.command_names import (
    BLOCKING,
    COMMANDS,
    PUBSUB,
    QUALIFIED,
    SUBCOMMANDS,
    WITH_LATER_ARITY,
)
from compat_tests.raw_client import ErrorReply

if TYPE_CHECKING:
    from compat_tests.both import Both

ARGUMENTS_BEYOND = 3

#: Their success ends, blocks or changes the connection or the server; only errors are sent.
UNSAFE = frozenset(
    {"quit", "monitor", "shutdown", "debug", "reset", "hello", "multi", "exec", "discard"}
    | {"client|reply", "client|pause", "client|kill", "client|tracking", "command|help"}
    | {"sync", "psync", "replicaof", "slaveof", "bgrewriteaof"}
)


def _arity(both: Both, name: str) -> int:
    entry = both.redis.value("COMMAND", "INFO", name)[0]
    arity: int = entry[1]
    return arity


def _wrong_counts(arity: int) -> list[int]:
    """Return argument counts, names included, that an arity forbids."""
    below = list(range(1, abs(arity)))
    return below if arity < 0 else [*below, *range(arity + 1, arity + 1 + ARGUMENTS_BEYOND)]


def test_wrong_number_of_arguments(both2: Both) -> None:
    """Too few and too many arguments are refused with the same text, in any case of letters."""
    for name in [name for name in COMMANDS if name != "quit"]:
        arity = _arity(both2, name)
        for count in _wrong_counts(-arity if name in WITH_LATER_ARITY else arity):
            for spelling in (name, name.upper(), name.title()):
                reply = both2.do(spelling, *["x"] * (count - 1))
                assert isinstance(reply, ErrorReply)


def test_wrong_number_of_arguments_of_subcommands(both2: Both) -> None:
    for qualified in QUALIFIED:
        words = qualified.split("|")
        for count in _wrong_counts(_arity(both2, qualified)):
            if count < 2:
                continue
            for spelling in (words, [word.upper() for word in words]):
                reply = both2.do(*spelling, *["x"] * (count - 2))
                assert isinstance(reply, ErrorReply)


@pytest.mark.parametrize(
    "words", [("nonsense",), ("",), ("NoNsEnSe", "x"), ("x" * 200, "y"), (b"\xff\x00\r\n",)]
)
def test_unknown_subcommands(both2: Both, words: tuple[str | bytes, ...]) -> None:
    """The text repeats the word as it was sent and names the container."""
    for container in [*SUBCOMMANDS, "debug"]:
        both2.do(container, *words)
        both2.do(container.upper(), *words)


@pytest.mark.parametrize(
    "command",
    [
        ("nonsense",),
        ("NONSENSE",),
        ("nonsense", "a"),
        ("nonsense", "a", "b", "c"),
        ("nonsense", ""),
        ("nonsense", "x" * 200),
        ("nonsense", "x" * 100, "y" * 100, "z" * 100),
        ("nonsense", *["x"] * 100),
        ("n" * 127,),
        ("n" * 128,),
        ("n" * 129,),
        ("n" * 500, "a"),
        ("",),
        ("", "a"),
        (b"\x00",),
        # Not GET: Redis compares names up to the zero byte if their random hashes collide.
        (b"NOSUCH\x00x", "a"),
        (b"\xff\xfe", b"\xfd"),
        ("line\r\nbreak", "and\r\nanother"),
        ("'quoted'", "'a'", '"b"'),
        ("get ", "a"),
        ("client|list",),
        ("config|get", "x"),
        ("foo|bar",),
        ("%s%d", "%n"),
    ],
    ids=lambda command: repr(command)[:40],
)
def test_unknown_commands(both2: Both, command: tuple[str | bytes, ...]) -> None:
    """The text quotes name and arguments, cut and cleaned as Redis does."""
    both2.do(*command)
    both2.do("PING")


JUNK: tuple[str | bytes, ...] = (
    "",
    "x",
    "-1",
    "0",
    "1",
    "99999999999999999999",
    "nan",
    "GET",
    "EX",
    b"\xff\x00",
)


#: Their replies are numbers, texts and orders of one server, or may never come. Other tests
#: compare them.
INCOMPARABLE = frozenset(
    {"info", "time", "lastsave", "save", "bgsave", "scan", "keys", "randomkey", "dump"}
    | {*BLOCKING, *PUBSUB, *SUBCOMMANDS}
)
COMPARABLE = [name for name in COMMANDS if name not in UNSAFE | INCOMPARABLE]


@pytest.mark.parametrize("name", COMPARABLE)
def test_junk_arguments(both2: Both, name: str) -> None:
    both2.do("MSET", "x", "text", "1", "10", "", "empty")
    random, arity = Random(name), _arity(both2, name)
    # A key that expires within a second would make later replies depend on the clock.
    words = [word for word in JUNK if word != "1" or "ex" not in name]
    counts = [arity] if arity > 0 else range(-arity, -arity + 3)
    calls = [(name, *random.choices(words, k=count - 1)) for count in counts for _ in range(50)]
    both2.pipeline(*dict.fromkeys(calls))
