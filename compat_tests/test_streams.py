"""Streams: blocking reads, idle times, long streams, and consumer groups in payloads."""

from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.known_differences import reason_for
from compat_tests.raw_client import encode_command
from compat_tests.sequences import agree, stream_contents
from compat_tests.test_blocking import block
from compat_tests.test_dump import NUMBERS, TEXTS

if TYPE_CHECKING:
    from compat_tests.both import Both
    from compat_tests.raw_client import Argument

PART_MAX = 2**64 - 1
READ_NEW = ("XREADGROUP", "GROUP", "g", "c", "BLOCK", 0, "STREAMS", "k", ">")


def fill(both: Both, count: int) -> None:
    both.pipeline(*[("XADD", "k", f"{n // 3}-*", "n", n) for n in range(count)])


def compare(both: Both, *arguments: Argument) -> None:
    """Compares replies that contain times."""
    redis, meridian = both.send(*arguments)
    command = [str(word).encode() for word in arguments]
    if not agree(command, redis, meridian, both.clock_tolerance_ms):
        both.fail("the replies differ", redis, meridian)


def test_automatic_ids_follow_the_clock_and_never_fall(both2: Both) -> None:
    redis, meridian = both2.values("XADD", "clock", "*", "f", "v")
    assert abs(int(redis.split(b"-")[0]) - int(meridian.split(b"-")[0])) < both2.clock_tolerance_ms
    both2.do("XADD", "k", f"{PART_MAX - 1}-{PART_MAX - 1}", "f", "v")
    for _ in range(3):
        both2.do("XADD", "k", "*", "f", "v")
    both2.do("XSETID", "k", f"{PART_MAX}-{PART_MAX}")
    both2.error("exhausted", "XADD", "k", "*", "f", "v")


def test_all_readers_get_the_entries_after_their_ids(both: Both) -> None:
    both.do("XADD", "k", 1, "f", "old")
    early, same, late = (both.another() for _ in range(3))
    block(early, "XREAD", "BLOCK", 0, "STREAMS", "other", "k", 0, "$")
    block(late, "XREAD", "BLOCK", 0, "STREAMS", "k", 5)
    block(same, "XREAD", "COUNT", 1, "BLOCK", 600_000, "STREAMS", "k", "$")
    both.pipeline(["MULTI"], ["XADD", "k", 2, "f", "a"], ["XADD", "k", 3, "f", "b"], ["EXEC"])
    early.reply()
    same.reply()
    late.silence()
    both.do("DEL", "k")
    both.do("XADD", "k", 6, "f", "c")
    late.reply()


def test_each_group_gives_an_entry_to_its_longest_waiting_consumer(both: Both) -> None:
    clients = {name: both.another() for name in ("g1", "g2", "h1", "g3")}
    for group in "gh":
        both.do("XGROUP", "CREATE", "k", group, "$", "MKSTREAM")
    for name, client in clients.items():
        block(client, "XREADGROUP", "GROUP", name[0], name, "BLOCK", 0, "STREAMS", "k", ">")
    for number, served in enumerate((["g1", "h1"], ["g2"], ["g3"]), 1):
        both.do("XADD", "k", number, "f", "v")
        for name in served:
            clients[name].reply()
    compare(both, "XINFO", "STREAM", "k", "FULL")


@pytest.mark.parametrize(
    "command",
    [
        ("DEL", "k"), ("SET", "k", "v"), ("RENAME", "k", "other"), ("RENAME", "list", "k"),
        ("PEXPIRE", "k", 1), ("FLUSHALL",), ("SWAPDB", 0, 1), ("XGROUP", "DESTROY", "k", "g"),
    ],
    ids=str,
)  # fmt: skip
def test_a_consumer_stops_waiting_when_its_group_is_gone(both2: Both, command: Any) -> None:
    both2.do("RPUSH", "list", "a")
    both2.do("XGROUP", "CREATE", "k", "g", "$", "MKSTREAM")
    reader, consumer = both2.another(), both2.another()
    block(reader, "XREAD", "BLOCK", 0, "STREAMS", "k", "$")
    block(consumer, *READ_NEW)
    both2.do(*command)
    assert consumer.reply().text.startswith(("UNBLOCKED", "NOGROUP"))
    reader.silence(0)


def test_blocking_ends_with_a_timeout_and_never_begins_in_transactions(both: Both) -> None:
    both.do("XGROUP", "CREATE", "k", "g", "$", "MKSTREAM")
    both.send_bytes(encode_command("XREAD", "BLOCK", 10, "STREAMS", "k", "$") + b"PING\r\n")
    assert [both.reply(), both.reply()] == [None, b"PONG"]
    both.pipeline(["MULTI"], READ_NEW, ["XREAD", "BLOCK", 0, "STREAMS", "k", "$"], ["EXEC"])
    both.error("from scripts", "EVAL", "return redis.pcall(unpack(ARGV))", 0, *READ_NEW)
    for timeout in ("x", -1, 1.5):
        both.do("XREAD", "BLOCK", timeout, "STREAMS", "k", "$")


def test_only_idle_entries_are_claimed(both: Both) -> None:
    fill(both, 40)
    both.do("XGROUP", "CREATE", "k", "g", 0)
    both.do("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">")
    both.do("XCLAIM", "k", "g", "c", 0, "1-0", "5-0", "12-0", "IDLE", 500_000, "JUSTID")
    both.do("XDEL", "k", "5-0")
    assert len(both.approx("XPENDING", "k", "g", "IDLE", 100_000, "-", "+", 10)) == 3
    assert len(both.do("XCLAIM", "k", "g", "d", 100_000, "1-0", "1-0", "1-1")) == 1
    start = both.do("XAUTOCLAIM", "k", "g", "d", 100_000, "-", "COUNT", 2)[0]
    assert both.do("XAUTOCLAIM", "k", "g", "d", 100_000, start, "COUNT", 2)[1]
    compare(both, "XINFO", "STREAM", "k", "FULL", "COUNT", 0)


def test_long_streams(both: Both) -> None:
    fill(both, 4000)
    both.do("XGROUP", "CREATE", "k", "g", 0)
    for command in (
        ("XRANGE", "k", "-", "+"), ("XREVRANGE", "k", "+", "(7", "COUNT", 3000),
        ("COPY", "k", "copy"), ("XREAD", "STREAMS", "k", "copy", 5, 0),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", ">"), ("XTRIM", "k", "MINID", 500),
        ("XADD", "k", "MAXLEN", 7, "9999-*", "f", "v"), ("RENAME", "k", "moved"),
        ("XREADGROUP", "GROUP", "g", "c", "STREAMS", "moved", 0), ("XINFO", "GROUPS", "moved"),
        ("XGROUP", "DESTROY", "moved", "g"), ("DEBUG", "DIGEST"), ("OBJECT", "ENCODING", "copy"),
    ):  # fmt: skip
        both.do(*command)


def test_approximate_trimming_keeps_at_least_the_threshold(both2: Both) -> None:
    reason_for("stream-trimming")
    fill(both2, 450)
    assert both2.do("XTRIM", "k", "MAXLEN", "~", 10, "LIMIT", 100) == 100
    assert both2.values("XTRIM", "k", "MAXLEN", "~", 10) == (300, 340)


def test_a_repeated_key_delivers_no_entry_twice(both2: Both) -> None:
    fill(both2, 2)
    both2.do("XGROUP", "CREATE", "k", "g", 0)
    both2.do("XREADGROUP", "GROUP", "g", "c", "COUNT", 1, "STREAMS", "k", ">")
    both2.do("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", "k", 0, ">")
    both2.do("XADD", "k", 9, "f", "v")
    assert len(both2.do("XREADGROUP", "GROUP", "g", "c", "STREAMS", "k", "k", ">", ">")) == 1


def test_keys_are_found_whatever_the_group_is_called(both2: Both) -> None:
    for words in ("GROUP streams block COUNT 1", "NOACK COUNT 1 GROUP g c"):
        call = "XREADGROUP", *words.split(), "STREAMS", "streams", "b", ">", ">"
        assert both2.do("COMMAND", "GETKEYS", *call) == [b"streams", b"b"]


def test_payloads_pass_in_both_directions(both2: Both) -> None:
    def exchange() -> None:
        expected = stream_contents(both2.redis, b"k")
        for dumped in both2.values("DUMP", "k"):
            both2.do("RESTORE", "copy", 0, dumped, "REPLACE")
            assert stream_contents(both2.redis, b"copy") == expected
            assert stream_contents(both2.meridian, b"copy") == expected

    both2.do("XGROUP", "CREATE", "k", "", "$", "MKSTREAM", "ENTRIESREAD", 0)
    exchange()
    fill(both2, 2500)
    both2.do("XGROUP", "CREATE", "k", "g", 3)
    both2.do("XGROUP", "CREATE", "k", "unread", 20)
    both2.do("XGROUP", "CREATECONSUMER", "k", "g", "idle")
    for consumer in "cd":
        both2.do("XREADGROUP", "GROUP", "g", consumer, "COUNT", 700, "STREAMS", "k", ">")
    both2.do("XDEL", "k", "0-1", "7-1", "800-0")
    for text in TEXTS:
        both2.do("XADD", "k", "1000-*", "n", text)
    for entry_id in (f"1000-{PART_MAX}", "1001-0", f"{2**63 + 2000}-5", f"{PART_MAX}-1"):
        both2.do("XADD", "k", entry_id, *NUMBERS)
    exchange()


def test_a_payload_may_have_a_node_of_deleted_entries(both2: Both) -> None:
    both2.pipeline(*[("XADD", "k", "0-*", "f", "v")] * 3)
    both2.do("XDEL", "k", "0-3")
    both2.do("XTRIM", "k", "MINID", "0-3")
    both2.do("RESTORE", "copy", 0, both2.values("DUMP", "k")[0])
    assert both2.do("XADD", "copy", "0-*", "f", "v") == b"0-4"


def test_counters_of_a_group_that_has_missed_no_entry(both: Both) -> None:
    fill(both, 12)
    read = "XREADGROUP GROUP g c COUNT 2 STREAMS k >"
    for command in (
        "XGROUP CREATE k g 0", read, "XTRIM k MAXLEN 10", read, "XDEL k 1-0", read,
        "XGROUP SETID k g 2-0", read, "XGROUP SETID k g 2-0 ENTRIESREAD 7", read, read, read,
    ):  # fmt: skip
        both.do(*command.split())
        expected = both.do("XINFO", "GROUPS", "k")
        for payload in both.values("DUMP", "k"):
            both.do("RESTORE", "copy", 0, payload, "REPLACE")
            assert both.do("XINFO", "GROUPS", "copy") == expected


def test_commands_that_must_not_create_anything(both: Both) -> None:
    both.do("XADD", "k", "NOMKSTREAM", "1-1", "a", "b")
    assert both.do("EXISTS", "k") == 0
    both.do("XGROUP", "CREATE", "k", "g", 0, "MKSTREAM")
    assert [both.do("XGROUP", "CREATECONSUMER", "k", "g", "c") for _ in range(2)] == [1, 0]
