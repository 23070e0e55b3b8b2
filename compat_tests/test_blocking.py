"""Blocking commands: order of service, timeouts and CLIENT UNBLOCK."""

import re
from functools import partial
from typing import TYPE_CHECKING

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from compat_tests.both import close_other_clients, wait_until
from compat_tests.known_differences import reason_for
from compat_tests.raw_client import DEADLINE_S, ErrorReply, RawClient, encode_command, parse

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

#: Each blocking command on the source `k`, with a deadline that no test reaches.
CALLS: dict[str, tuple[Argument, ...]] = {
    "blpop": ("k", 600),
    "brpop": ("k", 600),
    "blmove": ("k", "other", "LEFT", "RIGHT", 600),
    "brpoplpush": ("k", "other", 600),
    "blmpop": (600, 1, "k", "RIGHT", "COUNT", 2),
    "bzpopmin": ("k", 600),
    "bzpopmax": ("k", 600),
    "bzmpop": (600, 1, "k", "MIN", "COUNT", 2),
}


def block(client: Both, *arguments: Argument) -> None:
    """Send a command that waits, and return when it does."""
    begin(client, *arguments)
    client.silence(0)


def begin(client: Both, *arguments: Argument) -> None:
    """Send a command that may wait, and return when it does or is answered."""
    client.note(arguments)
    for one in (client.redis, client.meridian):
        before = _blocked(one)
        one.send(*arguments)
        wait_until(partial(_has_begun, one, before), DEADLINE_S, str(arguments))


def _has_begun(client: RawClient, before: int) -> bool:
    return client.has_input(0) or _blocked(client) > before


def _has_fewer(client: RawClient, before: int) -> bool:
    return _blocked(client) < before


def _blocked(client: RawClient) -> int:
    """How many clients are blocked, asked on another connection."""
    other = RawClient(client.address)
    text = other.value("INFO", "clients").decode()
    other.close()
    return int(text.partition("blocked_clients:")[2].split("\r\n")[0])


@pytest.mark.parametrize("name", CALLS)
def test_commands_on_each_state_of_a_key(both: Both, name: str) -> None:
    """The key has elements, gets them later, is a string, or is empty in a transaction."""
    call = CALLS[name]
    adding = ("ZADD", "k", 1, "a", 2.5, "b", 3, "c") if "z" in name else ("RPUSH", "k", 1, 2, 3)
    both.do(*adding)
    both.do(name, *call)
    both.do("DEL", "k")
    waiting = both.another()
    block(waiting, name, *call)
    both.do(*adding)
    waiting.reply()
    both.do(*(("ZRANGE", "k", 0, -1) if "z" in name else ("LRANGE", "k", 0, -1)))
    both.do("LRANGE", "other", 0, -1)
    both.do("DEL", "k")
    both.do("MULTI")
    both.do(name, *call)
    both.do("EXEC")
    both.do("SET", "k", "text")
    both.do(name, *call)
    for count in range(len(call)):
        both.do(name, *call[:count])


@pytest.mark.parametrize(
    "timeout", ["x", "", "-1", "-0.5", "inf", "nan", "0x", " 1", "1 ", "9223372036854775807"]
)
def test_refused_timeouts(both: Both, timeout: str) -> None:
    both.do("BLPOP", "k", timeout)
    both.do("BLMOVE", "k", "k", "LEFT", "LEFT", timeout)
    both.do("BLMPOP", timeout, 1, "k", "LEFT")


@pytest.mark.parametrize("name", CALLS)
def test_timeout(both: Both, name: str) -> None:
    call = [0.01 if argument == 600 else argument for argument in CALLS[name]]
    both.send_bytes(encode_command(name, *call) + encode_command("PING"))
    assert [both.reply(), both.reply()] == [None, b"PONG"]


def test_first_come_first_served(both: Both) -> None:
    """Clients of one key are served in the order of their arrival, whatever else they wait for."""
    clients = [both.another() for _ in range(4)]
    block(clients[0], "BLPOP", "k", 0)
    block(clients[1], "BRPOP", "other", "k", 0)
    block(clients[2], "BLPOP", "k", "k", 0)
    block(clients[3], "BLMPOP", 0, 2, "other", "k", "LEFT", "COUNT", 5)
    both.do("RPUSH", "k", 1, 2, 3, 4, 5, 6)
    assert [client.reply() for client in clients] == [
        [b"k", b"1"],
        [b"k", b"6"],
        [b"k", b"2"],
        [b"k", [b"3", b"4", b"5"]],
    ]
    both.do("EXISTS", "k")


def test_moves_wake_further_clients(both: Both) -> None:
    """An element moves through three lists, and in a cycle."""
    first, second, third = (both.another() for _ in range(3))
    block(first, "BLMOVE", "b", "c", "LEFT", "RIGHT", 0)
    block(second, "BLMOVE", "a", "b", "LEFT", "RIGHT", 0)
    block(third, "BLPOP", "c", 0)
    both.do("RPUSH", "a", "x")
    for client in (first, second, third):
        client.reply()
    both.do("DBSIZE")
    block(first, "BRPOPLPUSH", "a", "b", 0)
    block(second, "BRPOPLPUSH", "b", "a", 0)
    both.do("RPUSH", "a", "x")
    first.reply()
    second.reply()
    both.do("LRANGE", "a", 0, -1)
    block(first, "BLMOVE", "k", "k", "LEFT", "RIGHT", 0)
    both.do("RPUSH", "k", 1, 2, 3)
    first.reply()
    both.do("LRANGE", "k", 0, -1)


def test_a_move_checks_its_ends_then_its_timeout_then_its_keys(both: Both) -> None:
    both.do("SET", "string", "v")
    both.error("syntax error", "BLMOVE", "string", "to", "LEFT", "UP", -1)
    both.error("timeout is negative", "BLMOVE", "string", "to", "LEFT", "LEFT", -1)
    both.error("timeout is negative", "BRPOPLPUSH", "string", "to", -1)


def test_destination_of_another_type(both: Both) -> None:
    """The client gets the error, and the element goes to the next one."""
    first, second = both.another(), both.another()
    block(first, "BLMOVE", "k", "text", "LEFT", "RIGHT", 0)
    block(second, "BLPOP", "k", 0)
    both.do("SET", "text", "x")
    both.do("RPUSH", "k", "a")
    assert isinstance(first.reply(), ErrorReply)
    assert second.reply() == [b"k", b"a"]


def test_other_types_wake_no_client(both: Both) -> None:
    waiting = both.another()
    block(waiting, "BLPOP", "k", 0)
    both.do("SET", "k", "text")
    both.do("DEL", "k")
    both.do("HSET", "k", "field", "value")
    both.do("DEL", "k")
    both.do("SADD", "k", "member")
    waiting.silence()
    both.do("DEL", "k")
    both.do("LPUSH", "k", "a")
    waiting.reply()


@pytest.mark.parametrize(
    "commands",
    [
        [("RENAME", "source", "k")],
        [("COPY", "source", "k")],
        [("LMOVE", "source", "k", "LEFT", "LEFT")],
        [("SORT", "source", "ALPHA", "STORE", "k")],
        [("SELECT", 1), ("RPUSH", "k", "a"), ("MOVE", "k", 0)],
        [("SELECT", 1), ("RPUSH", "k", "a"), ("SWAPDB", 0, 1), ("SELECT", 0)],
        [("MULTI",), ("RPUSH", "k", "a"), ("RPUSH", "k", "b"), ("EXEC",)],
    ],
    ids=["rename", "copy", "lmove", "sort", "move", "swapdb", "multi"],
)
def test_every_way_to_create_a_list_wakes_a_client(
    both: Both, commands: list[tuple[Argument, ...]]
) -> None:
    both.do("RPUSH", "source", "a", "b")
    waiting = both.another()
    block(waiting, "BRPOP", "k", 0)
    for command in commands:
        both.do(*command)
    waiting.reply()
    both.do("LRANGE", "k", 0, -1)
    both.do("LRANGE", "source", 0, -1)


def test_transactions_are_seen_when_they_end(both: Both) -> None:
    """An element that a transaction adds and removes wakes no client."""
    waiting = both.another()
    block(waiting, "BLPOP", "k", 0)
    both.pipeline(("MULTI",), ("RPUSH", "k", "a"), ("DEL", "k"), ("EXEC",))
    waiting.silence()
    both.pipeline(("MULTI",), ("RPUSH", "k", "a"), ("DEL", "k"), ("RPUSH", "k", "b"), ("EXEC",))
    assert waiting.reply() == [b"k", b"b"]


def test_later_commands_wait(both: Both) -> None:
    """The pipeline continues after the blocking command. Other clients do not wait."""
    waiting = both.another()
    block(waiting, "BLPOP", "k", 0)
    waiting.send_bytes(encode_command("SET", "later", 1) + encode_command("BLPOP", "k", 0))
    both.do("GET", "later")
    both.do("RPUSH", "k", "a")
    waiting.reply()
    waiting.reply()
    both.do("GET", "later")
    both.do("RPUSH", "k", "b")
    assert waiting.reply() == [b"k", b"b"]


@pytest.mark.parametrize("later", [b"", encode_command("PING")], ids=["alone", "pipeline"])
def test_a_client_that_goes_away_takes_nothing(both: Both, later: bytes) -> None:
    gone, waiting = both.another(), both.another()
    block(gone, "BLPOP", "k", 0)
    gone.send_bytes(later)
    block(waiting, "BLPOP", "k", 0)
    before = [_blocked(one) for one in (both.redis, both.meridian)]
    gone.close()
    for one, count in zip((both.redis, both.meridian), before, strict=True):
        wait_until(partial(_has_fewer, one, count), DEADLINE_S, "the end of a client")
    both.do("RPUSH", "k", "a")
    assert waiting.reply() == [b"k", b"a"]


def test_lists_and_sorted_sets_at_one_key(both: Both) -> None:
    """Each client is served only by its own type."""
    for_member, for_element = both.another(), both.another()
    block(for_member, "BZPOPMIN", "k", 0)
    block(for_element, "BLPOP", "k", 0)
    both.do("RPUSH", "k", "a", "b")
    for_element.reply()
    for_member.silence()
    both.do("DEL", "k")
    both.do("ZADD", "source", 1, "x", 2, "y")
    both.do("ZUNIONSTORE", "k", 1, "source")
    for_member.reply()
    both.do("ZRANGE", "k", 0, -1)


def test_unblock(both: Both) -> None:
    waiting = both.another()
    numbers = waiting.values("CLIENT", "ID")
    for reason in ((), ("TIMEOUT",), ("ERROR",)):
        block(waiting, "BLMOVE", "k", "other", "LEFT", "LEFT", 0)
        for client, number in zip((both.redis, both.meridian), numbers, strict=True):
            assert client.value("CLIENT", "UNBLOCK", number, *reason) == 1
            assert client.value("CLIENT", "UNBLOCK", number, *reason) == 0
        waiting.reply()
        waiting.do("PING")
    both.do("CLIENT", "UNBLOCK", 987654321)
    both.do("CLIENT", "UNBLOCK", 1, "WRONG")
    both.do("RPUSH", "k", "a")
    waiting.silence()


def test_unblock_with_an_error_counts_as_a_failed_call(both: Both) -> None:
    both.do("CONFIG", "RESETSTAT")
    waiting = both.another()
    numbers = waiting.values("CLIENT", "ID")
    block(waiting, "BLPOP", "k", 0)
    for client, number in zip((both.redis, both.meridian), numbers, strict=True):
        client.value("CLIENT", "UNBLOCK", number, "ERROR")
    waiting.reply()
    for client in (both.redis, both.meridian):
        assert re.search(rb"cmdstat_blpop:calls=1,.*,failed_calls=1", client.value("INFO", "all"))


def test_unblock_ends_wait(both: Both) -> None:
    waiting = both.another()
    numbers = waiting.values("CLIENT", "ID")
    for reason in ((), ("ERROR",), ("TIMEOUT",)):
        block(waiting, "WAIT", 1, 0)
        for client, number in zip((both.redis, both.meridian), numbers, strict=True):
            assert client.value("CLIENT", "UNBLOCK", number, *reason) == 1
            assert client.value("CLIENT", "UNBLOCK", number, *reason) == 0
        waiting.reply()
        waiting.do("PING")


def test_pause(both: Both) -> None:
    """CLIENT PAUSE WRITE delays blocking pops."""
    waiting = both.another()
    both.do("RPUSH", "k", "a")
    both.do("CLIENT", "PAUSE", 600_000, "WRITE")
    block(waiting, "BLPOP", "k", 0)
    both.do("LLEN", "k")
    both.do("CLIENT", "UNPAUSE")
    waiting.reply()


def test_replies_switched_off(both: Both) -> None:
    """CLIENT REPLY SKIP before a blocking command: it pops, and nothing is sent."""
    waiting = both.another()
    waiting.send_bytes(encode_command("CLIENT", "REPLY", "SKIP"))
    block(waiting, "BLPOP", "k", 0)
    both.do("RPUSH", "k", "a", "b")
    waiting.do("LPOP", "k")


def test_flags_of_a_blocked_client(both: Both) -> None:
    waiting = both.another()
    numbers = waiting.values("CLIENT", "ID")
    block(waiting, "BLPOP", "k", 0)
    for client, number in zip((both.redis, both.meridian), numbers, strict=True):
        line = client.value("CLIENT", "LIST", "ID", number).decode()
        assert " flags=b " in line
        assert " cmd=blpop " in line


def test_several_keys_get_elements_at_once(both: Both) -> None:
    waiting = both.another()
    block(waiting, "BLPOP", "a", "b", 0)
    both.pipeline(("MULTI",), ("RPUSH", "b", 1), ("RPUSH", "a", 2), ("EXEC",))
    reason_for("blocked-on-several-keys")
    assert parse(waiting.redis.read_reply()) == [b"b", b"1"]
    assert parse(waiting.meridian.read_reply()) == [b"a", b"2"]


KEYS = st.sampled_from(["a", "b", "c"])
ENDS = st.sampled_from(["LEFT", "RIGHT"])
WAITS = st.one_of(
    st.builds(
        lambda name, key: (name, key, 0), st.sampled_from(["BLPOP", "BRPOP"]), KEYS
    ),
    st.builds(lambda a, b, one, other: ("BLMOVE", a, b, one, other, 0), KEYS, KEYS, ENDS, ENDS),
    st.builds(lambda a, b: ("BRPOPLPUSH", a, b, 0), KEYS, KEYS),
    st.builds(
        lambda key, end, count: ("BLMPOP", 0, 1, key, end, "COUNT", count),
        KEYS, ENDS, st.integers(1, 4),
    ),
)  # fmt: skip
CHANGES = st.one_of(
    st.builds(
        lambda name, key, count: (name, key, *range(count)),
        st.sampled_from(["LPUSH", "RPUSH"]), KEYS, st.integers(1, 5),
    ),
    st.builds(lambda a, b: ("RENAME", a, b), KEYS, KEYS),
    st.builds(lambda a, b, one, other: ("LMOVE", a, b, one, other), KEYS, KEYS, ENDS, ENDS),
    st.builds(lambda key: ("DEL", key), KEYS),
)  # fmt: skip


@given(st.lists(st.tuples(st.integers(0, 4), st.one_of(WAITS, CHANGES)), max_size=30))
@settings(suppress_health_check=list(HealthCheck))  # each example resets the servers itself
def test_random_histories(both: Both, steps: list[tuple[int, tuple[Argument, ...]]]) -> None:
    """After each command the same clients have got the same replies. Each waits for one key."""
    close_other_clients(both.redis, both.meridian)
    both.do("FLUSHALL")
    clients = [both.another() for _ in range(5)]
    try:
        _compare(both, clients, steps)
    finally:
        for client in clients:
            client.close()


def _compare(
    both: Both, clients: list[Both], steps: list[tuple[int, tuple[Argument, ...]]]
) -> None:
    waiting = set[int]()
    for number, command in steps:
        if not str(command[0]).startswith("B"):
            both.do(*command)
        elif number not in waiting:
            begin(clients[number], *command)
            waiting.add(number)
        both.do("PING")  # all replies to what came before have been sent
        for one in sorted(waiting):
            answered = [c.has_input(0) for c in (clients[one].redis, clients[one].meridian)]
            assert answered[0] == answered[1], f"{command}: client {one}: {answered}"
            if answered[0]:
                clients[one].reply()
                waiting.remove(one)
    for key in ("a", "b", "c"):
        both.do("LRANGE", key, 0, -1)


def test_the_slow_log_gets_a_blocked_command_when_it_is_served(both: Both) -> None:
    """The time to serve it counts, which can be long with a high COUNT."""

    def count_entries() -> list[int]:
        logs = both.values("SLOWLOG", "GET", "-1")
        return [sum(entry[3][0] == b"BLPOP" for entry in log) for log in logs]

    worker = both.another()
    both.do("CONFIG", "SET", "slowlog-log-slower-than", "0")
    try:
        both.do("SLOWLOG", "RESET")
        block(worker, "BLPOP", "k", 600)
        assert count_entries() == [0, 0]
        both.do("RPUSH", "k", "job")
        worker.reply()
        assert count_entries() == [1, 1]
        both.pipeline(["MULTI"], ["BLPOP", "k", 600], ["EXEC"])
        assert count_entries() == [2, 2]
    finally:
        both.do("CONFIG", "SET", "slowlog-log-slower-than", "10000")
        both.do("SLOWLOG", "RESET")


def test_the_slow_log_has_the_ids_that_a_blocked_reader_sent(both: Both) -> None:
    reader = both.another()
    both.do("CONFIG", "SET", "slowlog-log-slower-than", "0")
    try:
        block(reader, "XREAD", "BLOCK", 0, "STREAMS", "k", "$")
        both.do("XADD", "k", "1-1", "field", "value")
        reader.reply()
        for log in both.values("SLOWLOG", "GET", "-1"):
            assert [entry[3][-1] for entry in log if entry[3][0] == b"XREAD"] == [b"$"]
    finally:
        both.do("CONFIG", "SET", "slowlog-log-slower-than", "10000")
        both.do("SLOWLOG", "RESET")
