"""Commands and options that Redis 7.0 lacks. The replies are those of Redis 8.8 and Valkey 9.1."""

import hiredis
import pytest

from tests.harness.simulated_server import SimulatedServer

WRONG_TYPE = "WRONGTYPE Operation against a key holding the wrong kind of value"
SYNTAX = "ERR syntax error"
DIGEST_OF_V = "f7042be43fb80714"
Dialogue = list[tuple[str, object]]

COMPARISONS: Dialogue = [
    ("SET k v IFEQ v", None),
    ("SET k v IFNE x EX 100", "OK"),
    ("DIGEST k", DIGEST_OF_V),
    ("DIGEST missing", None),
    ("SET k w IFEQ x GET", "v"),
    ("SET k w IFNE v", None),
    (f"SET k w IFDNE {DIGEST_OF_V}", None),
    ("SET k w IFDNE f7", "ERR must be exactly 16 hexadecimal characters"),
    (f"SET k w IFDEQ {DIGEST_OF_V.upper()} KEEPTTL", "OK"),
    ("TTL k", 100),
    ("SET k v IFEQ w GET", "w"),
    ("TTL k", -1),
    ("SET k w IFEQ", SYNTAX),
    ("SET k w XX IFEQ v", SYNTAX),
    ("SET k w IFEQ v IFNE w", SYNTAX),
    ("DELEX k IFEQ w", 0),
    ("DELEX k IFNE v", 0),
    ("DELEX k IF v", "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE"),
    ("DELEX k IFEQ", "ERR wrong number of arguments for 'delex' command"),
    (f"DELEX k IFDEQ {DIGEST_OF_V}", 1),
    ("DELEX k IFNE v", 0),
    ("SET k v", "OK"),
    ("DELIFEQ k w", 0),
    ("DELIFEQ k v", 1),
    ("RPUSH k v", 1),
    ("SET k w IFNE x", WRONG_TYPE),
    ("DELIFEQ k v", WRONG_TYPE),
    ("DELEX k IFNE x", "ERR Key should be of string type if conditions are specified"),
    ("DELEX k", 1),
    ("EXISTS k", 0),
]
SEVERAL_STRINGS: Dialogue = [
    ("MSETEX 2 a 1 b 2 XX", 0),
    ("MSETEX 2 a 1 b 2 NX EX 100", 1),
    ("MSETEX 2 c 3 a 3 NX", 0),
    (f"MSETEX 2 c 3 {'k' * 513} 3", "ERR key is too long"),
    ("MGET a b c", ["1", "2", None]),
    ("MSETEX 2 a 4 c 5 KEEPTTL", 1),
    ("TTL a", 100),
    ("TTL c", -1),
    ("MSETEX 2 a 6 a 7 XX", 1),
    ("TTL a", -1),
    ("MSETEX 1 b 8 PXAT 1", 1),
    ("MSETEX 0 a b", "ERR invalid numkeys value"),
    ("MSETEX 2 a b c", "ERR wrong number of key-value pairs"),
    ("MSETEX 1 a b EX 0", "ERR invalid expire time in 'msetex' command"),
    ("MSETEX 1 a b GET", SYNTAX),
    ("MSETEX 1 a b IFEQ 7", SYNTAX),
    ("MGET a b c", ["7", None, "5"]),
]
RANKS: Dialogue = [
    ("ZADD z 1.5 a 2 b", 2),
    ("ZRANK z a WITHSCORE", [0, "1.5"]),
    ("ZREVRANK z a withscore", [1, "1.5"]),
    ("ZRANK z c WITHSCORE", None),
    ("ZRANK z a WITHSCORES", SYNTAX),
    ("ZREVRANK z a WITHSCORE x", "ERR wrong number of arguments for 'zrevrank' command"),
]
COMBINATIONS: Dialogue = [
    ("MSET a 7a b 1 c 3", "OK"),
    ("BITOP DIFF out a b c", 2),
    ("GET out", "\x04a"),
    ("BITOP DIFF1 out b a c", 2),
    ("GET out", "\x06a"),
    ("BITOP ANDOR out a b c", 2),
    ("GET out", "3\0"),
    ("BITOP ONE out a b c missing", 2),
    ("GET out", "\x04a"),
    ("BITOP ONE out missing", 0),
    ("BITOP diff out a", "ERR BITOP DIFF must be called with at least two source keys."),
    ("ZADD z 3 a inf b", 2),
    ("SADD s a", 1),
    ("ZUNION 2 z s WEIGHTS 2 3 AGGREGATE COUNT WITHSCORES", ["b", "2", "a", "5"]),
    ("ZINTER 2 z s AGGREGATE COUNT AGGREGATE SUM WITHSCORES", ["a", "4"]),
    ("ZINTERSTORE out 2 z s AGGREGATE count", 1),
    ("ZSCORE out a", "2"),
]
STREAM_DELETIONS: Dialogue = [
    ("XDELEX s IDS 2 1 2", [-1, -1]),
    *[(f"XADD s {number} f v", f"{number}-0") for number in range(1, 7)],
    ("XDELEX s ACKED IDS 2 6 6", [1, -1]),
    ("XREAD STREAMS s missing + +", [["s", [["5-0", ["f", "v"]]]]]),
    *[(f"XGROUP CREATE s {name} 0", "OK") for name in "gh"],
    ("XREADGROUP GROUP g c COUNT 4 STREAMS s >", ...),
    ("XREADGROUP GROUP h c COUNT 2 STREAMS s >", ...),
    ("XREADGROUP GROUP h c STREAMS s +", "ERR The + ID is meaningless"),
    ("XACKDEL s g ACKED IDS 4 1 1 3 5", [2, -1, 2, -1]),
    ("XACKDEL s h ACKED IDS 1 1", [1]),
    ("XACKDEL s missing IDS 1 2", [-1]),
    ("XACKDEL s g IDS 2 2 x", "ERR Invalid stream ID"),
    ("XDELEX s IDS 1 2 3", SYNTAX),
    ("XDELEX s IDS 2 2", "ERR The `numids` parameter must match the number of arguments"),
    ("XDELEX s IDS 0 2", "ERR Number of IDs must be a positive integer"),
    ("XDELEX s ACKED DELREF IDS 1 2", SYNTAX),
    ("XDELEX s IDS 2 2 4", [1, 1]),
    ("XPENDING s g", [2, "2-0", "4-0", [["c", "2"]]]),
    ("XDELEX s DELREF IDS 1 2", [-1]),
    ("XACKDEL s g IDS 1 4", [1]),
    *[(f"XPENDING s {name}", [0, None, None, None]) for name in "gh"],
    ("XRANGE s - +", [["3-0", ["f", "v"]], ["5-0", ["f", "v"]]]),
]
STREAM_TRIMMING: Dialogue = [
    ("XTRIM s MAXLEN 0 ACKED", 0),
    *[(f"XADD s ACKED MAXLEN 9 {number} f v", f"{number}-0") for number in range(1, 11)],
    *[(f"XGROUP CREATE s {name} 0", "OK") for name in "gh"],
    ("XREADGROUP GROUP g c STREAMS s >", ...),
    ("XACK s g 2 4 5 6 9", 5),
    ("XTRIM s MAXLEN 0 ACKED", 0),
    ("XREADGROUP GROUP h c COUNT 7 NOACK STREAMS s >", ...),
    ("XTRIM s acked MAXLEN 7", 2),
    ("XTRIM s MINID ~ 6 ACKED LIMIT 100", 1),
    ("XTRIM s MAXLEN 0 ACKED", 1),
    ("XRANGE s - +", [[f"{number}-0", ["f", "v"]] for number in (3, 7, 8, 9, 10)]),
    ("XTRIM s MAXLEN 4 KEEPREF", 1),
    ("XADD s MINID 9 DELREF 11 f v", "11-0"),
    ("XPENDING s g", [2, "3-0", "10-0", [["c", "2"]]]),
    *[(f"XGROUP SETID s {name} 99", "OK") for name in "gh"],
    ("XADD s ACKED MAXLEN 0 12 f v", "12-0"),
    ("XRANGE s - +", [["10-0", ["f", "v"]]]),
    ("XADD s DELREF 13 f v", "13-0"),
    ("XTRIM s MAXLEN 0 ACKED DELREF", SYNTAX),
    ("XADD s ACKED ACKED 14 f v", "ERR Invalid stream ID"),
    ("XADD s DELREF MAXLEN 0 14 f v", "14-0"),
    ("XLEN s", 0),
]
CONNECTIONS: Dialogue = [
    ("WAITAOF 2 0 0", "ERR value is out of range, value must between 0 and 1"),
    ("WAITAOF 0 -1 0", "ERR value is out of range, must be positive"),
    ("CLIENT KILL MAXAGE 0", "ERR maxage should be greater than 0"),
    ("CLIENT KILL MAXAGE x", "ERR maxage is not an integer or out of range"),
    ("CLIENT NO-TOUCH maybe", SYNTAX),
]


@pytest.mark.parametrize(
    "dialogue",
    [
        COMPARISONS,
        SEVERAL_STRINGS,
        RANKS,
        COMBINATIONS,
        STREAM_DELETIONS,
        STREAM_TRIMMING,
        CONNECTIONS,
    ],
    ids=lambda dialogue: dialogue[0][0].split()[0],
)
def test_replies(dialogue: Dialogue) -> None:
    """An error is given by its beginning, and `...` stands for any reply."""
    server, reader = SimulatedServer().open(), hiredis.Reader(encoding="utf-8")
    client = server.connect()
    for command, expected in dialogue:
        reader.feed(server.ask(client, command))
        reply = reader.gets()
        if isinstance(reply, hiredis.ReplyError):
            reply = str(reply)[: len(str(expected))]
        assert expected in (reply, ...), command


def test_a_score_is_a_double_in_resp3() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.ask(client, "ZADD z 2 a")
    assert server.ask(client, "ZRANK z b WITHSCORE") == b"*-1\r\n"
    server.ask(client, "HELLO 3")
    assert server.ask(client, "ZRANK z a WITHSCORE") == b"*2\r\n:0\r\n,2\r\n"


def test_a_reader_of_the_last_entry_of_an_empty_stream_gets_all_new_ones() -> None:
    server = SimulatedServer().open()
    reader, writer = server.connect(), server.connect()
    server.ask(writer, "XADD s 1 f v", "XDEL s 1")
    assert server.ask(reader, "XREAD BLOCK 0 STREAMS s +") == b""
    server.ask(writer, "MULTI", "XADD s 2 f v", "XADD s 3 f v", "EXEC")
    reply = server.ask(reader, "PING")
    assert b"2-0" in reply
    assert b"3-0" in reply


def test_an_operand_is_not_an_option_for_notifications() -> None:
    server = SimulatedServer().open()
    listener, writer = server.connect(), server.connect()
    server.ask(writer, "CONFIG SET notify-keyspace-events EA")
    server.ask(listener, "SUBSCRIBE __keyevent@0__:expire")
    server.ask(writer, "SET lasting v IFNE EX", "MSETEX 1 lasting EX", "MSETEX 1 brief v EX 9")
    messages = server.ask(listener, "PING")
    assert b"brief" in messages
    assert b"lasting" not in messages


def test_no_touch_is_shown_until_reset() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    assert b"flags=T " in server.ask(client, "CLIENT NO-TOUCH ON", "CLIENT INFO")
    assert b"flags=N " in server.ask(client, "RESET", "CLIENT INFO")
