"""JSON commands: replies, errors, and their use with the commands for all types."""

import shlex
from typing import Any

import pytest

from meridian_resp.config.choices import Permission
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.value_records import live_of
from meridian_resp.types.json.value import Document
from meridian_resp.types.json.work import NO_KEY, NO_PATH, WRONG_KEY_TYPE
from storage.errors import CorruptionError
from storage.records import Record, encode_record
from tests.harness.collection_model import parsed
from tests.harness.documents import hex_example
from tests.harness.simulated_server import SimulatedServer, request

DOCUMENT = '{"n":1,"s":"é","t":true,"a":[1,2.5,"x"],"o":{"n":2,"a":[]},"z":null}'


class Client:
    """A client of a new server with `DOCUMENT` at the key d."""

    def __init__(self, server: SimulatedServer | None = None, **options: Any) -> None:
        self.server = server or SimulatedServer(enable_debug_command=Permission.YES, **options)
        if server is None:
            self.server.open()
        self.socket = self.server.connect(buffer_bytes=1 << 24)
        if server is None:
            assert self.call("JSON.SET", "d", "$", DOCUMENT) == "OK"

    def raw(self, *lines: str) -> bytes:
        """Words are separated by spaces, unless they are in backticks."""
        return self.server.ask(self.socket, *[request(*words(line)) for line in lines])

    def ask(self, *lines: str) -> Any:
        """Returns the last reply; errors as text."""
        return _shown(parsed(self.raw(*lines))[-1])

    def call(self, *arguments: str | bytes | int) -> Any:
        return _shown(parsed(self.server.ask(self.socket, request(*arguments)))[-1])


def words(line: str) -> list[str]:
    lexer = shlex.shlex(line, posix=True)
    lexer.quotes, lexer.escape, lexer.commenters, lexer.whitespace_split = "`", "", "", True
    return list(lexer)


def _shown(reply: Any) -> Any:
    return str(reply) if isinstance(reply, Exception) else reply


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("JSON.GET d", DOCUMENT),
        ("JSON.GET d $", f"[{DOCUMENT}]"),
        ("JSON.GET d ..n", "1"),
        ("JSON.GET d NOESCAPE s", '"é"'),
        ("JSON.GET d $.none", "[]"),
        ("JSON.GET d n .o.n", '{"n":1,".o.n":2}'),
        ("JSON.GET d n $..n $.none", '{"n":[1],"$..n":[1,2],"$.none":[]}'),
        ("JSON.GET d INDENT > NEWLINE | space _ $.o", '[|>{|>>"n":_2,|>>"a":_[]|>}|]'),
        ("JSON.GET none $", None),
        ("JSON.MGET d none text d $..n", ["[1,2]", None, None, "[1,2]"]),
        ("JSON.MGET d .none", [None]),
        ("JSON.TYPE d $.*", ["integer", "string", "boolean", "array", "object", "null"]),
        ("JSON.TYPE d a[1]", "number"),
        ("JSON.TYPE d none", None),
        ("JSON.STRLEN d $['s','n']", [2, None]),
        ("JSON.STRLEN none", None),
        ("JSON.ARRLEN d $..a", [3, 0]),
        ("JSON.OBJLEN d", 6),
        ("JSON.OBJLEN d none", None),
        ("JSON.OBJKEYS d $['o','a']", [["n", "a"], None]),
        ("JSON.ARRINDEX d $..a 2.5", [1, -1]),
        ("JSON.ARRINDEX d a 1.0", -1),
        ("JSON.ARRINDEX d a true", -1),
        ('JSON.ARRINDEX d a "x" 9', 2),
        ('JSON.ARRINDEX d a "x" 0 -1', -1),
        ("JSON.RESP d $['a','o','t']", [["[", 1, "2.5", "x"], ["{", "n", 2, "a", ["["]], "true"]),
        ("JSON.DEBUG MEMORY d $..a", [11, 2]),
        ("JSON.DEBUG MEMORY none", 0),
        ("JSON.SET d $.n 5 NX", None),
        ("JSON.SET d $.none 5 XX", None),
        ("JSON.SET d $.none.deeper 5", None),
        ("JSON.SET d $.n.deeper 5", None),
        ("JSON.SET d . 5 NX", None),
        ("JSON.SET none $ 5 XX", None),
        ("JSON.DEL d $.none", 0),
        ("JSON.CLEAR d $['s','t','z']", 0),
        ("JSON.ARRPOP d o.a", None),
        ("JSON.NUMINCRBY d $.s 1", "[null]"),
        ("JSON.GET text", WRONG_KEY_TYPE),
        ("JSON.SET text $ 1", WRONG_KEY_TYPE),
        ("GET d", "WRONGTYPE Operation against a key holding the wrong kind of value"),
        ("JSON.GET d n none", NO_PATH),
        ("JSON.GET d INDENT", "ERR wrong number of arguments for 'json.get' command"),
        ("JSON.GET d FORMAT EXPAND", "ERR FORMAT argument is not supported on RESP2"),
        ("JSON.STRLEN none $", NO_KEY),
        ("JSON.STRLEN d n", "WRONGTYPE wrong type of path value - expected string"),
        ("JSON.SET d $ 1 NX XX", "ERR syntax error"),
        ("JSON.SET none $.a 1", "ERR new objects must be created at the root"),
        ("JSON.SET d $.a[3] 1", "ERR array index out of range"),
        ("JSON.SET d $.*.new 1", "Err wrong static path"),
        ("JSON.SET d $ [1,]", "trailing comma at line 1 column 4"),
        ("JSON.SET d $ NaN", "expected value at line 1 column 1"),
        ("JSON.MSET d $.n 5 none $ 1 d $.s {", "EOF while parsing a value at line 1 column 1"),
        ("JSON.MSET none $ 1 d $.none.deeper 1", NO_PATH),
        ("JSON.MSET d $.n 5 text $ 1", WRONG_KEY_TYPE),
        ("JSON.MSET d $.n 5 none", "ERR wrong number of arguments for 'json.mset' command"),
        ("JSON.TOGGLE none $", NO_KEY),
        ("JSON.TOGGLE d n", f"{NO_PATH} or not a bool"),
        ("JSON.NUMINCRBY d $.n true", "bad input number"),
        ("JSON.NUMMULTBY d $..n 1e308", "result is not a number"),
        ("JSON.NUMMULTBY d $..n 18446744073709551615", "ERR numeric overflow"),
        ("JSON.STRAPPEND d $.s 1", "WRONGTYPE wrong type of path value - expected string"),
        ("JSON.ARRINSERT d $..a 1 0", "ERR index out of bounds"),
        ("JSON.ARRPOP d $.a first", "Couldn't parse as integer"),
        ("JSON.ARRTRIM d n 0 0", f"{NO_PATH} or not an array"),
    ],
)
def test_reads_and_failures_change_nothing(command: str, reply: Any) -> None:
    client = Client()
    assert client.ask("SET text 1", "WATCH d none", command) == reply
    assert client.ask("MULTI", "JSON.GET d", "DBSIZE", "EXEC") == [DOCUMENT, 2]


@pytest.mark.parametrize(
    ("before", "command", "reply", "after"),
    [
        ('{"a":1}', "SET $.b [2] NX", "OK", '{"a":1,"b":[2]}'),
        ('{"a":1}', r"SET $['\'\\'] 2", "OK", r"""{"a":1,"'\\":2}"""),
        ('{"a":{"a":1},"b":{"a":2}}', "SET $..a 0 XX", "OK", '{"a":0,"b":{"a":0}}'),
        ("1", 'MSET $ {} k $.a [1] k $.a[0] "x"', "OK", '{"a":["x"]}'),
        ('{"a":1,"b":2}', 'MERGE $ {"a":null,"b":{"c":null,"d":1}}', "OK", '{"b":{"d":1}}'),
        ('[{"a":1},2]', 'MERGE $[*] {"b":[]}', "OK", '[{"a":1,"b":[]},{"b":[]}]'),
        ('{"a":{"a":1,"b":{"a":2}}}', 'MERGE $..a {"a":null}', "OK", '{"a":{"b":{"a":{}}}}'),
        ('{"a":1}', "MERGE $.a null", "OK", '{"a":null}'),
        ("{}", 'MERGE $.a {"b":null}', "OK", '{"a":{"b":null}}'),
        ("[0,1,2,3]", "DEL $[0,2,2,-1]", 3, "[1]"),
        ('{"a":{"a":1},"b":1,"c":2}', "FORGET $..a", 1, '{"b":1,"c":2}'),
        ('{"a":1}', "DEL a", 1, None),
        ("{}", "DEL $.a", 0, "{}"),
        ("1", "DEL", 1, None),
        ('[[1],{"a":1},2.5,0,"s"]', "CLEAR $..*", 3, '[[],{},0,0,"s"]'),
        ("[true,false,1]", "TOGGLE $[*]", [0, 1, None], "[false,true,1]"),
        ("true", "TOGGLE .", "false", "false"),
        ("[1,1.5,true]", "NUMINCRBY $[*] 1", "[2,2.5,null]", "[2,2.5,true]"),
        ("[1]", "NUMINCRBY $[0,0] 1", "[2,3]", "[3]"),
        ("[1,2]", "NUMMULTBY [*] 2.0", "4.0", "[2.0,4.0]"),
        ("9223372036854775807", "NUMINCRBY . 2", "9223372036854775809", "9223372036854775809"),
        ('"a"', 'STRAPPEND "é"', 3, '"aé"'),
        ('["a",1]', 'STRAPPEND $[*] "b"', [2, None], '["ab",1]'),
        ("[[]]", "ARRAPPEND $..* 1 [2]", [2], "[[1,[2]]]"),
        ("[1,2]", "ARRINSERT . -1 8 9", 4, "[1,8,9,2]"),
        ("[1,2,3]", "ARRPOP", "3", "[1,2]"),
        ("[[1,2],[],3]", "ARRPOP $[*] -9", ["1", None, None], "[[2],[],3]"),
        ("[[1],[2]]", "ARRPOP [*] 9", "1", "[[],[]]"),
        ("[0,1,2,3]", "ARRTRIM $ 1 -2", [2], "[1,2]"),
        ("[0,1]", "ARRTRIM . -9 -9", 1, "[0]"),
        ("[0,1]", "ARRTRIM . 2 9", 0, "[]"),
    ],
)
def test_changes(before: str, command: str, reply: Any, after: str | None) -> None:
    client, (name, *rest) = Client(), words(command)
    client.ask(f"JSON.SET k $ {before}", "EXPIRE k 100")
    assert client.call(f"JSON.{name}", "k", *rest) == reply
    assert client.ask("JSON.GET k") == after
    assert client.ask("TTL k") == (100 if after else -2)


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        ("JSON.TYPE d n", b"*1\r\n$7\r\ninteger\r\n"),
        ("JSON.TYPE none $", b"*1\r\n_\r\n"),
        ("JSON.NUMINCRBY d a[*] 1", b"*3\r\n:2\r\n,3.5\r\n_\r\n"),
        ("JSON.NUMMULTBY d n 18446744073709551615", b"*1\r\n,18446744073709551615\r\n"),
        ("JSON.RESP d $['t','z']", b"*2\r\n+true\r\n_\r\n"),
        ("JSON.GET d FORMAT EXPAND o", b"*1\r\n*1\r\n%2\r\n$1\r\nn\r\n:2\r\n$1\r\na\r\n*0\r\n"),
        ("JSON.GET d FORMAT EXPAND1 t o.a", b"*2\r\n*1\r\n#t\r\n*1\r\n$2\r\n[]\r\n"),
        ("JSON.ARRPOP d FORMAT EXPAND $.a", b"*1\r\n$1\r\nx\r\n"),
    ],
)
def test_resp3(command: str, reply: bytes) -> None:
    client = Client()
    client.raw("HELLO 3")
    assert client.raw(command) == reply


@pytest.mark.parametrize(
    ("given", "stored"),
    [
        (" [ 1 , 1.0 , 1E2, -0.0, 0.10 ] ", "[1,1.0,100.0,-0.0,0.1]"),
        ("[1e15,1e16,1e-5,1e-6,5e-324]", "[1000000000000000.0,1e16,0.00001,1e-6,5e-324]"),
        ("[-9223372036854775808,18446744073709551615,0.00012345678901234567]", None),
        ("[18446744073709551616,123456789012345670000]",
         "[1.8446744073709552e19,1.2345678901234567e20]"),
        (r'["\\","\"100000000000000000001",100000000000000000000]',
         r'["\\","\"100000000000000000001",1e20]'),
        (r'"\u00e9\/\ud83d\ude00\u0000\n"', r'"é/😀\u0000\n"'),
        ('{"a":1,"b":2,"a":3}', '{"a":3,"b":2}'),
    ],
)  # fmt: skip
def test_the_compact_form(given: str, stored: str | None) -> None:
    client = Client()
    assert client.call("JSON.SET", "k", "$", given) == "OK"
    assert client.ask("JSON.GET k") == (stored or given)


@pytest.mark.parametrize(
    ("given", "error"),
    [
        (b"18446744073709551617", "would lose digits"),
        (b"[-9223372036854775809]", "would lose digits"),
        (b"1" + b"0" * 400, "would lose digits"),
        (b"1" * 5000, "out of range"),
        (b"1e309", "out of range"),
        (b"-Infinity", "line 1"),
        (b'"\\udc00"', "surrogate"),
        (b'"\xed\xa0\x80"', "UTF-8"),
        (b"", "EOF"),
    ],
    ids=lambda value: repr(value[:24]),
)
def test_values_that_cannot_be_stored_exactly_are_refused(given: bytes, error: str) -> None:
    assert error in Client().call("JSON.SET", "k", "$", given)


def test_generic_commands() -> None:
    client = Client()
    assert client.ask("TYPE d") == "ReJSON-RL"
    assert client.ask("SET text 1", "SCAN 0 COUNT 99999 TYPE ReJSON-RL") == ["0", ["d"]]
    assert client.ask("OBJECT ENCODING d") == "raw"
    first, second = client.ask("COPY d copy", "DEBUG DIGEST-VALUE d copy")
    assert first == second
    assert client.ask("JSON.TOGGLE copy t", "DEBUG DIGEST-VALUE d copy").count(first) == 1
    before = client.ask("MEMORY USAGE d")
    assert client.ask(f'JSON.STRAPPEND d s "{"x" * 5000}"', "MEMORY USAGE d") == before + 5000
    client.ask("PEXPIRE d 10", "RENAME d e", "MOVE e 1", "SELECT 1")
    assert client.ask("JSON.STRLEN e s") == 5002
    client.server.pass_s(1)
    assert client.ask("JSON.SET e $ 1 NX", "TTL e") == -1


def test_transactions_and_scripts() -> None:
    client = Client()
    other = Client(client.server)
    client.ask("WATCH d")
    other.ask("JSON.TOGGLE d t")
    assert client.ask("MULTI", "JSON.DEL d", "EXEC") is None
    script = "redis.call('json.numincrby','d','n',1) return redis.call('json.get','d','$..n')"
    assert client.call("EVAL", script, 1, "d") == "[2,2]"
    assert "read-only" in client.call("EVAL_RO", script, 1, "d")


def with_long_documents() -> Client:
    """Two of the documents a, b and c fit into a transaction."""
    client = Client(transaction_size_max_bytes=1 << 20)
    for key in "abc":
        assert client.call("JSON.SET", key, "$", f'[0,"{"x" * 400_000}"]') == "OK"
    return client


def test_a_transaction_counts_each_changed_document_once_and_whole() -> None:
    client, changes = with_long_documents(), [f"JSON.NUMINCRBY {key} $[0] 1" for key in "ababc"]
    assert "transaction-size-max-bytes" in client.ask("MULTI", *changes, "EXEC")
    assert client.ask("MULTI", *changes[:-1], "EXEC") == ["[1]", "[1]", "[2]", "[2]"]


def test_mset_writes_no_more_than_a_transaction() -> None:
    client = with_long_documents()
    assert "transaction-size-max-bytes" in client.ask("JSON.MSET a $[0] 1 b $[0] 1 c $[0] 1")
    assert client.ask("JSON.MSET a $[0] 2 b $[0] 2 a $[0] 3") == "OK"
    assert client.ask("JSON.MGET a b c $[0]") == ["[3]", "[2]", "[0]"]


def test_maxmemory() -> None:
    client = Client()
    client.ask("CONFIG SET maxmemory 1")
    assert client.ask("JSON.ARRAPPEND d a 1").startswith("OOM")
    assert client.ask("JSON.DEL d a") == 1
    client.ask("CONFIG SET maxmemory 200000 maxmemory-policy allkeys-lru")
    for number in range(100):
        assert client.call("JSON.SET", number, "$", f'"{"x" * 10_000}"') == "OK"
    assert 5 < client.ask("DBSIZE") < 25


@pytest.mark.parametrize(
    ("classes", "events"),
    [("Ed", ["json.mset", "json.arrpop", "json.del", "json.del"]), ("Eg$lshzt", [])],
)
def test_notifications(classes: str, events: list[str]) -> None:
    client = Client()
    listener = Client(client.server)
    listener.ask(f"CONFIG SET notify-keyspace-events {classes}", "PSUBSCRIBE __keyevent*")
    client.ask("JSON.MSET d n 2", "JSON.ARRPOP d a", "JSON.TOGGLE d $.n", "JSON.FORGET d n")
    client.ask("JSON.DEL d")
    assert [one[2].partition(":")[2] for one in parsed(listener.socket.take())] == events


def test_tracking() -> None:
    client = Client()
    client.raw("HELLO 3", "CLIENT TRACKING ON", "JSON.MGET d e $")
    Client(client.server).ask("JSON.SET $ $ 1", "JSON.SET e $ 1")
    assert client.socket.take() == b">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\ne\r\n"


def test_permissions() -> None:
    client = Client()
    client.ask("ACL SETUSER u on nopass +@json %R~d %W~w ~own", "AUTH u x")
    assert client.ask("JSON.MGET d own n") == ["1", None]
    assert client.ask("JSON.SET own $ 1") == "OK"
    # The reply to a write can reveal the content, so a write also needs the right to read.
    for line in ("JSON.MGET d other n", "JSON.DEBUG MEMORY other", "JSON.DEL d", "JSON.DEL w",
                 "JSON.MSET own $ 1 d $ 1", "GET own"):  # fmt: skip
        assert client.ask(line).startswith("NOPERM"), line


def test_the_record_is_as_documented_and_damage_is_noticed() -> None:
    record = hex_example("keys-and-records.md", "json")
    assert record == encode_record(Record(1, b'\0{"a":1}', Kind.JSON))
    assert live_of(record, {Kind.JSON: Document}).value.decode() == {"a": 1}
    for damaged in (record[:-1], record[:10], record + b"}", record.replace(b"a", b"\xff")):
        with pytest.raises(CorruptionError):
            live_of(damaged, {Kind.JSON: Document}).value.decode()
