"""Keyspace notifications: the same events for the same commands."""

from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.grammar import GROUPS, Generator
from compat_tests.raw_client import parse
from compat_tests.sequences import run_sequence
from compat_tests.test_blocking import block

if TYPE_CHECKING:
    from collections.abc import Iterator

    from compat_tests.both import Both
    from compat_tests.raw_client import RawClient

END = b"the end"


@pytest.fixture
def listener(both: Both) -> Iterator[Both]:
    """A client that gets all messages about keys."""
    listening = both.another()
    listening.do("PSUBSCRIBE", "*")
    yield listening
    both.do("CONFIG", "SET", "notify-keyspace-events", "")


def events(both: Both, listener: Both) -> list[Any]:
    """Compare and return the messages since the last call."""
    both.do("PUBLISH", "end", END)
    redis, meridian = _until_end(listener.redis), _until_end(listener.meridian)
    assert redis == meridian
    return redis


def _until_end(client: RawClient) -> list[Any]:
    received = []
    while (message := parse(client.read_reply()))[3] != END:
        received.append(message[2:])
    return received


def test_random_sequences(both: Both, listener: Both) -> None:
    """All classes but new keys and misses."""
    both.do("CONFIG", "SET", "notify-keyspace-events", "EA")
    for group in GROUPS:
        run_sequence(both, Generator(both.protocol).sequence(group, 150), pipelined=True)
        assert events(both, listener)


def test_new_keys_and_misses(both: Both, listener: Both) -> None:
    both.do("CONFIG", "SET", "notify-keyspace-events", "Emn")
    for command in (
        ("SET", "a", 1), ("SET", "a", 2), ("INCR", "b"), ("RPUSH", "l", 1, 2), ("RPUSH", "l", 3),
        ("RENAME", "a", "b"), ("COPY", "b", "c"), ("COPY", "b", "c", "REPLACE"), ("MOVE", "c", 1),
        ("LMOVE", "l", "l2", "LEFT", "LEFT"), ("SUNIONSTORE", "none", "none"),
        ("MGET", "none", "b", "nothing"), ("EXISTS", "none"), ("GETEX", "none"),
        ("HGET", "none", "f"), ("TTL", "none"), ("OBJECT", "ENCODING", "none"),
        ("EXISTS", "none", "b", "none"), ("TOUCH", "b", "nothing"),
    ):  # fmt: skip
        both.do(*command)
    assert len(events(both, listener)) == 18


def test_forms_and_classes(both: Both, listener: Both) -> None:
    """Nothing is published without K or E, or of other classes."""
    for text in ("KEA", "K$", "El", "A", "KE", "Egx", "Kh$gxt", ""):
        both.do("CONFIG", "SET", "notify-keyspace-events", text)
        both.do("SET", "a", 1, "EX", 100)
        both.do("RPUSH", "l", 1)
        both.do("DEL", "a", "l")
        events(both, listener)


def test_blocked_clients_and_transactions(both: Both, listener: Both) -> None:
    both.do("CONFIG", "SET", "notify-keyspace-events", "KEA")
    waiting = both.another()
    waiting.do("SELECT", 2)
    block(waiting, "BRPOP", "l", 0)
    both.do("SELECT", 2)
    both.pipeline(("MULTI",), ("SET", "a", 1), ("LPUSH", "l", 1, 2), ("DEL", "a"), ("EXEC",))
    waiting.reply()
    assert len(events(both, listener)) == 8


def test_expired_keys(both: Both, listener: Both) -> None:
    """Keys expire without being read."""
    both.do("CONFIG", "SET", "notify-keyspace-events", "Ex")
    both.do("SET", "a", 1, "PX", 1)
    assert listener.reply() == [b"pmessage", b"*", b"__keyevent@0__:expired", b"a"]


@pytest.mark.parametrize(
    "command", ["SET b 1", "MSET c 1 b 2", "RENAME a b", "SUNIONSTORE b a", "SORT a STORE b"]
)
def test_overwriting_an_expired_key(both: Both, listener: Both, command: str) -> None:
    """The key expires first, although the command does not read it."""
    both.do("CONFIG", "SET", "notify-keyspace-events", "Exn")
    both.do("SADD", "a", 1)
    both.do("MULTI")
    both.do("SET", "b", 1, "PXAT", 1)
    both.do(*command.split())
    both.do("EXEC")
    assert [b"__keyevent@0__:expired", b"b"] in events(both, listener)
