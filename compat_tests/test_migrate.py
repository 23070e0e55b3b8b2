"""MIGRATE: each server moves keys to the other."""

import socket
import time
from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.raw_client import RawClient, parse

if TYPE_CHECKING:
    from compat_tests.both import Both, Pair

FILL: list[list[Any]] = [
    ["SET", "text", "value", "PX", 900_000],
    ["RPUSH", "list", *range(3000)],
    ["XADD", "stream", "1-1", "f", "v"],
    ["ZADD", "scores", 1.5, "m"],
]


def migrate(pair: Pair, *arguments: Any) -> Any:
    """Sends MIGRATE to each server with the other one as target; returns the common reply."""
    replies = []
    for source, target in ((pair.redis, pair.meridian), (pair.meridian, pair.redis)):
        client = RawClient(source.address)
        try:
            replies.append(client.do("MIGRATE", "127.0.0.1", target.address.port, *arguments))
        finally:
            client.close()
    assert replies[0] == replies[1]
    return parse(replies[0])


@pytest.mark.parametrize("options", [[], ["COPY"]])
def test_keys_arrive_with_their_expiry(both2: Both, pair: Pair, options: list[str]) -> None:
    keys = [command[1] for command in FILL]
    both2.pipeline(*FILL)
    digests = both2.do("DEBUG", "DIGEST-VALUE", *keys)
    assert migrate(pair, "text", 3, 60_000, *options) == b"OK"
    assert migrate(pair, "", 3, 60_000, *options, "KEYS", "missing", *keys[1:]) == b"OK"
    assert both2.do("EXISTS", *keys) == (len(keys) if options else 0)
    both2.do("SELECT", 3)
    assert both2.do("DEBUG", "DIGEST-VALUE", *keys) == digests
    both2.approx("PTTL", "text")


def test_a_key_that_the_target_refuses_stays(both2: Both, pair: Pair) -> None:
    both2.pipeline(["MSET", "a", 1, "b", 2], ["SELECT", 3], ["SET", "a", "old"], ["SELECT", 0])
    assert "BUSYKEY" in str(migrate(pair, "", 3, 60_000, "KEYS", "a", "b"))
    assert both2.do("MGET", "a", "b") == [b"1", None]
    assert migrate(pair, "a", 3, 60_000, "REPLACE") == b"OK"
    assert migrate(pair, "a", 3, 0) == b"NOKEY"
    both2.do("SELECT", 3)
    assert both2.do("MGET", "a", "b") == [b"1", b"2"]


def test_a_timeout_of_zero_is_one_second(both2: Both) -> None:
    both2.do("SET", "a", 1)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        for client in (both2.redis, both2.meridian):
            started = time.monotonic()
            assert client.do("MIGRATE", *silent.getsockname(), "a", 0, 0).startswith(b"-IOERR")
            assert time.monotonic() - started > 0.9
    assert both2.do("GET", "a") == b"1"


def test_invalid_arguments(both: Both) -> None:
    for text in ("x 1", "0 x", "0 1 NOW", "0 1 AUTH", "0 1 AUTH2 user", "0 1 KEYS a"):
        both.error("ERR", "MIGRATE", "host", 1, "key", *text.split())
    assert both.do("MIGRATE", "host", 1, "", 0, 1, "KEYS") == b"NOKEY"


def test_keys_among_the_arguments(both2: Both) -> None:
    for key, rest in (("k", ""), ("k", "AUTH KEYS COPY"), ("", "AUTH2 KEYS KEYS KEYS a KEYS b")):
        both2.do("COMMAND", "GETKEYS", "MIGRATE", "host", 1, key, 0, 1, *rest.split())


def test_passwords_are_not_logged(both2: Both) -> None:
    both2.do("CONFIG", "SET", "slowlog-log-slower-than", 0)
    try:
        both2.do("MIGRATE", "host", 1, "", 0, 1, "AUTH", "a", "AUTH2", "b", "c", "KEYS", "AUTH", 1)
        redis, meridian = both2.values("SLOWLOG", "GET", 1)
    finally:
        both2.do("CONFIG", "SET", "slowlog-log-slower-than", 10000)
    assert meridian[0][3] == redis[0][3]
    assert meridian[0][3].count(b"(redacted)") == 3


def test_restore_asking(both2: Both) -> None:
    both2.do("SET", "key", "value")
    assert both2.do("RESTORE-ASKING", "copy", 0, both2.do("DUMP", "key")) == b"OK"
    assert both2.do("GET", "copy") == b"value"
