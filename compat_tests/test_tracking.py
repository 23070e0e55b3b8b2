"""Client-side caching: the same invalidations for the same commands."""

from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.both import wait_until
from compat_tests.known_differences import reason_for
from compat_tests.raw_client import DEADLINE_S, Push, parse
from compat_tests.servers import is_redis_under_test
from compat_tests.test_blocking import block

if TYPE_CHECKING:
    from compat_tests.both import Both

CHANNEL = b"__redis__:invalidate"


@pytest.fixture
def cache(both2: Both) -> Both:
    """A client in RESP3. The tests write with `both2`."""
    return both2.another(3)


def run(client: Both, text: str) -> Any:
    """Sends commands one by one; returns the last reply."""
    return [client.do(*command.split()) for command in text.split(";")][-1]


def invalidations(cache: Both) -> list[Any]:
    """Compares the pushes since the last command, and returns their keys."""
    found, reply = [], cache.do("PING")
    while isinstance(reply, Push):
        found.append(reply[1])
        reply = cache.reply()
    return found


def redirect(client: Both, receiver: Both, *options: str) -> None:
    """Client ids differ between the servers."""
    identifiers = receiver.values("CLIENT", "ID")
    for one, identifier in zip((client.redis, client.meridian), identifiers, strict=True):
        assert one.value("CLIENT", "TRACKING", "ON", "REDIRECT", identifier, *options) == b"OK"


def fields(client: Both, *command: str) -> list[dict[bytes, bytes]]:
    """Returns the fields of INFO or CLIENT INFO on each server."""
    separator = b":" if command[0] == "INFO" else b"="
    return [
        dict(word.split(separator, 1) for word in reply.split() if separator in word)
        for reply in client.values(*command)
    ]


@pytest.mark.parametrize(
    "text",
    [
        "ON; ON NOLOOP; ON BCAST; OFF; ON BCAST; ON; ON BCAST PREFIX a",
        "ON OPTIN; ON OPTOUT; ON; ON OPTOUT; ON OPTIN; ON OPTIN OPTOUT; OFF; ON BCAST OPTIN",
        "ON BCAST PREFIX b PREFIX ab; ON BCAST PREFIX a; ON BCAST PREFIX bc; ON BCAST PREFIX c",
        "ON BCAST PREFIX ab PREFIX a; ON BCAST PREFIX a; ON BCAST; ON PREFIX a",
        "ON REDIRECT; ON REDIRECT x; ON REDIRECT 0; OFF REDIRECT 99999999; ON PREFIX; OFF x; x",
    ],
)
def test_options_and_errors(both: Both, text: str) -> None:
    for options in text.split(";"):
        run(both, f"CLIENT TRACKING {options}; CLIENT GETREDIR; CLIENT TRACKINGINFO")
        run(both, "CLIENT CACHING YES; CLIENT CACHING NO; CLIENT CACHING x; CLIENT TRACKINGINFO")
        redis, meridian = fields(both, "CLIENT", "INFO")
        assert (redis[b"flags"], redis[b"redir"]) == (meridian[b"flags"], meridian[b"redir"])
    run(both, "RESET; CLIENT TRACKINGINFO")


@pytest.mark.parametrize(
    ("read", "write"),
    [
        ("GET k", "APPEND k x"),
        ("MGET other k", "MSET k 2 unread 1"),
        ("TTL k", "EXPIRE k 100"),
        ("EXISTS k", "RENAME k new"),
        ("LLEN k", "DEL k"),
        ("SELECT 1; HGETALL k", "SET k 2"),
        ("MULTI; STRLEN k; EXEC", "MULTI; INCR k; INCR k; EXEC"),
        ("EVAL return(redis.call('get',KEYS[1])) 1 k", "EVAL redis.call('incr','k') 0"),
    ],
)
def test_a_read_is_invalidated_once(both2: Both, cache: Both, read: str, write: str) -> None:
    both2.do("SET", "k", 1)
    run(cache, f"CLIENT TRACKING ON; {read}")
    assert invalidations(cache) == []
    run(both2, write)
    assert invalidations(cache) == [[b"k"]]
    both2.do("SET", "k", 3)
    assert invalidations(cache) == []


def test_writes_track_nothing_and_idle_writes_invalidate_nothing(both2: Both, cache: Both) -> None:
    run(cache, "CLIENT TRACKING ON; INCR a; GETEX a; EVAL return(1) 1 a; SET b 1; MGET b c")
    run(both2, "SET a 2; SETNX b 2; DEL c; PERSIST b")
    assert invalidations(cache) == []


def test_own_writes_are_invalidated_after_their_reply(cache: Both) -> None:
    run(cache, "CLIENT TRACKING ON; MGET a b; MULTI; SET b 1; SET a 1; SET c 1; GET c")
    assert cache.do("EXEC") == [b"OK", b"OK", b"OK", b"1"]
    assert invalidations(cache) == [[b"b"], [b"a"]]
    cache.do("DEL", "c")
    assert invalidations(cache) == [[b"c"]]


def test_expiry(cache: Both) -> None:
    run(cache, "CLIENT TRACKING ON NOLOOP; MULTI; SET k 1 PX 30; GET k; EXEC")
    assert cache.reply() == [b"invalidate", [b"k"]]


def test_flushes_invalidate_everything(both2: Both, cache: Both) -> None:
    run(cache, "CLIENT TRACKING ON")
    for text in ("FLUSHDB", "SET a 1; SELECT 1; SET a 1; FLUSHALL"):
        run(both2, text)
        assert invalidations(cache) == [None]


def test_opt_in_and_opt_out(both2: Both, cache: Both) -> None:
    for mode, word, expected in (("OPTIN", "YES", b"bde"), ("OPTOUT", "NO", b"acfg")):
        run(cache, f"CLIENT TRACKING OFF; CLIENT TRACKING ON {mode}; GET a")
        run(cache, f"CLIENT CACHING {word}; CLIENT GETNAME; GET b; GET c")
        run(cache, f"CLIENT CACHING {word}; MULTI; GET d; GET e; EXEC; GET f")
        run(cache, f"CLIENT CACHING {word}; UNKNOWN; GET g")
        run(both2, "MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1")
        assert b"".join([key for (key,) in invalidations(cache)]) == expected


def test_broadcast(both2: Both, cache: Both) -> None:
    everything = both2.another(3)
    run(everything, "CLIENT TRACKING ON BCAST")
    run(cache, "CLIENT TRACKING ON BCAST PREFIX b: PREFIX a NOLOOP")
    run(both2, "MSET b:2 1 b 1 b:1 1 a 1 c 1")
    assert invalidations(cache) == [[b"a"], [b"b:1", b"b:2"]]
    run(cache, "SET a 2; PING; EVAL redis.call('set','a',3) 0")
    assert invalidations(cache) == [[b"a"]]
    assert invalidations(everything) == [[b"a", b"b", b"b:1", b"b:2", b"c"], [b"a"], [b"a"]]


def test_redirect(both: Both) -> None:
    reader, receiver = both.another(), both.another()
    redirect(reader, receiver)
    receiver.do("SUBSCRIBE", CHANNEL)
    reader.do("GET", "k")
    head = [b"message", CHANNEL] if both.protocol == 2 else [b"invalidate"]
    for write, keys in (("SET k 1", [b"k"]), ("FLUSHALL", None)):
        run(both, write)
        assert receiver.reply() == [*head, keys]
    assert reader.do("PING") == b"PONG"


def test_resp2_gets_nothing_unless_it_subscribes(both2: Both) -> None:
    receiver = both2.another()
    run(both2, "CLIENT TRACKING ON; GET k; SET k 1")
    redirect(both2, receiver)
    assert run(both2, "GET k; SET k 2; PING") == receiver.do("PING") == b"PONG"


def test_a_broken_redirect_is_reported(both2: Both, cache: Both) -> None:
    receiver = both2.another()
    redirect(cache, receiver)
    cache.do("GET", "k")
    receiver.do("QUIT")
    both2.do("SET", "k", 1)
    for client in (cache.redis, cache.meridian):
        push = parse(client.read_reply())
        assert push == [b"tracking-redir-broken", client.value("CLIENT", "GETREDIR")]
        assert client.value("CLIENT", "TRACKINGINFO")[b"flags"] == [b"on", b"broken_redirect"]
    assert [one[b"flags"] for one in fields(cache, "CLIENT", "INFO")] == [b"tR", b"tR"]


def test_blocked_and_silent_clients_get_invalidations(both2: Both, cache: Both) -> None:
    run(cache, "CLIENT TRACKING ON; MGET a b")
    block(cache, "BLPOP", "list", 0)
    both2.do("SET", "a", 1)
    assert cache.reply() == [b"invalidate", [b"a"]]
    both2.do("RPUSH", "list", 1)
    cache.reply()
    cache.send_bytes(b"CLIENT REPLY OFF\r\nSET b 1\r\n")
    assert cache.reply() == [b"invalidate", [b"b"]]


def test_the_table_is_counted_and_limited(both2: Both, cache: Both) -> None:
    def counts() -> list[list[int]]:
        names = b"clients", b"total_keys", b"total_items", b"total_prefixes"
        return [[int(one[b"tracking_" + n]) for n in names] for one in fields(both2, "INFO")]

    run(cache, "CLIENT TRACKING ON; MGET a b c")
    run(both2, "CLIENT TRACKING ON; GET a")
    run(both2.another(), "CLIENT TRACKING ON BCAST PREFIX x PREFIX y")
    wait_until(lambda: counts() == [[3, 3, 4, 2]] * 2, DEADLINE_S, "INFO")
    try:
        run(both2, "CONFIG SET tracking-table-max-keys 1; PING")
        for client in (cache.redis, cache.meridian):
            keys = {parse(client.read_reply())[1][0] for _ in range(2)}
            assert len(keys) == 2 and keys < {b"a", b"b", b"c"}
        assert [one[1] for one in counts()] == [1, 1]
    finally:
        run(both2, "CONFIG SET tracking-table-max-keys 1000000")


@pytest.mark.parametrize(
    ("own", "other", "keys"),
    [
        ("GET k", "SWAPDB 0 1", None),
        ("GET k; SET k 1", "SET k 2", [b"k"]),
        ("EVAL return(redis.call('get','k')) 0", "SET k 2", [b"k"]),
    ],
)
def test_invalidations_that_redis_omits(
    both2: Both, cache: Both, own: str, other: str, keys: Any
) -> None:
    if is_redis_under_test():
        pytest.skip(reason_for("tracking"))
    run(cache, f"CLIENT TRACKING ON NOLOOP; {own}")
    run(both2, other)
    assert cache.values("PING") == (b"PONG", [b"invalidate", keys])
