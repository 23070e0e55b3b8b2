import time

import pytest
import trio

from meridian_resp.commands.server.debug import (
    SUBCOMMANDS,
    example_reply,
)
from meridian_resp.config.choices import Permission
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import encode
from tests.harness.fake_server import ServerRunner
from tests.harness.simulated_server import SimulatedServer, request

NOT_ALLOWED = (
    b'-ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you '
    b"can run it from a local connection, otherwise you need to set this option in the "
    b"configuration file, and then restart the server.\r\n"
)


def allowed() -> ServerRunner:
    """A server that allows DEBUG for all clients."""
    runner = ServerRunner()
    runner.settings.enable_debug_command = Permission.YES
    return runner


def test_debug_is_off_unless_allowed() -> None:
    runner = ServerRunner()
    assert runner.run("debug sleep 0") == NOT_ALLOWED
    runner.settings.enable_debug_command = Permission.LOCAL
    assert runner.run("debug sleep 0") == b"+OK\r\n"
    runner.session.address = "[::1]:5"
    assert runner.run("debug sleep 0") == b"+OK\r\n"
    runner.session.address = "127.0.0.11.example:5"
    assert runner.run("debug sleep 0") == NOT_ALLOWED
    runner.session.is_unix = True
    assert runner.run("debug sleep 0") == b"+OK\r\n"


@pytest.mark.parametrize("call", ["foo", "sleep", "object a b", "digest x"])
def test_other_calls_are_refused(call: str) -> None:
    runner = allowed()
    word = call.split(" ", 1)[0]
    reply = runner.run(f"debug {call}")
    assert (
        reply
        == (
            f"-ERR unknown subcommand or wrong number of arguments for '{word}'. "
            "Try DEBUG HELP.\r\n"
        ).encode()
    )


def test_help_names_every_word() -> None:
    reply = allowed().run("debug help")
    for word in SUBCOMMANDS:
        assert b"+" + word.upper() in reply


def test_debug_sleep_blocks_the_server() -> None:
    runner = allowed()
    started = time.perf_counter()
    assert runner.run("debug sleep 0.02") == b"+OK\r\n"
    assert time.perf_counter() - started >= 0.02
    assert runner.run("debug sleep x") == b"+OK\r\n"
    assert runner.run("debug sleep -1") == b"+OK\r\n"


def test_error_is_sent_as_given() -> None:
    runner = allowed()
    assert runner.run("debug error foo") == b"-foo\r\n"
    assert runner.run(b"debug", b"error", b"FOO bar\nbaz") == b"-FOO bar baz\r\n"


def test_log_reaches_the_log(caplog: pytest.LogCaptureFixture) -> None:
    assert allowed().run("debug log hello") == b"+OK\r\n"
    assert "DEBUG LOG: hello" in caplog.text


@pytest.mark.parametrize(
    ("value", "encoding"), [(b"12", b"int"), (b"x" * 44, b"embstr"), (b"x" * 45, b"raw")]
)
def test_object_describes_a_value(value: bytes, encoding: bytes) -> None:
    runner = allowed()
    assert runner.run("debug object k") == b"-ERR no such key\r\n"
    runner.run(b"set", b"k", value)
    reply = runner.run("debug object k")
    assert reply.startswith(b"+Value at:0x")
    assert reply.endswith(
        b" refcount:1 encoding:%b serializedlength:%d\r\n" % (encoding, len(value))
    )


def test_object_shows_an_expired_string_until_it_is_deleted() -> None:
    runner = allowed()
    runner.run("set k v px 1")
    runner.pass_ms(2)
    assert runner.run("debug object k").startswith(b"+Value")
    assert runner.run("exists k") == b":0\r\n"
    assert runner.run("debug object k") == b"-ERR no such key\r\n"


def test_protocol_examples() -> None:
    runner = allowed()
    assert runner.run("debug protocol Integer") == b":12345\r\n"
    assert runner.run("debug protocol foo").startswith(b"-ERR Wrong protocol type name. Please")


def test_debug_set_active_expire() -> None:
    runner = allowed()
    for argument in ("0", "1", "x"):
        assert runner.run(f"debug set-active-expire {argument}") == b"+OK\r\n"
    assert runner.fake.active_expiry == [False, True, False]


def test_reload_flushes_and_forgets() -> None:
    runner = allowed()
    runner.run("set k v")
    assert list(runner.keyspace.databases[0].cached()) == [(b"k", b"v")]
    assert trio.run(runner.later("debug reload").work) == b"+OK\r\n"
    assert runner.fake.flushes == 1
    assert list(runner.keyspace.databases[0].cached()) == []
    assert runner.run("get k") == b"$1\r\nv\r\n"
    runner.fake.is_in_transaction = True
    assert runner.run("debug reload") == (b"-ERR Command not allowed inside a transaction\r\n")


def test_digests_are_those_of_redis() -> None:
    runner = allowed()
    assert runner.run("debug digest") == b"+" + b"0" * 40 + b"\r\n"
    runner.run("set foo bar")
    assert runner.run("debug digest") == b"+d2ab4820c1be0580ea28efbfe8bfa1dc05bb802a\r\n"
    runner.run("set e 1 px 1000000")
    runner.run("select 3")
    runner.run("set x y")
    assert runner.run("debug digest") == b"+ce9135c0dadfb6cbfabf03b2d9f7ed6c988a5677\r\n"
    runner.run("select 0")
    assert runner.run("debug digest-value foo none") == (
        b"*2\r\n+68467c70ae30376e7ce005bcc8827f5ba7fd67dc\r\n+" + b"0" * 40 + b"\r\n"
    )


#: What redis-server 7.0.15 sends in RESP2 and RESP3.
RECORDED = {
    "string": (b"$11\r\nHello World\r\n", b"$11\r\nHello World\r\n"),
    "integer": (b":12345\r\n", b":12345\r\n"),
    "double": (b"$5\r\n3.141\r\n", b",3.141\r\n"),
    "null": (b"$-1\r\n", b"_\r\n"),
    "array": (b"*3\r\n:0\r\n:1\r\n:2\r\n", b"*3\r\n:0\r\n:1\r\n:2\r\n"),
    "set": (b"*3\r\n:0\r\n:1\r\n:2\r\n", b"~3\r\n:0\r\n:1\r\n:2\r\n"),
    "map": (
        b"*6\r\n:0\r\n:0\r\n:1\r\n:1\r\n:2\r\n:0\r\n",
        b"%3\r\n:0\r\n#f\r\n:1\r\n#t\r\n:2\r\n#f\r\n",
    ),
    "attrib": (
        b"$39\r\nSome real reply following the attribute\r\n",
        b"|1\r\n$14\r\nkey-popularity\r\n*2\r\n$7\r\nkey:123\r\n:90\r\n"
        b"$39\r\nSome real reply following the attribute\r\n",
    ),
    "verbatim": (
        b"$25\r\nThis is a verbatim\nstring\r\n",
        b"=29\r\ntxt:This is a verbatim\nstring\r\n",
    ),
    "true": (b":1\r\n", b"#t\r\n"),
    "false": (b":0\r\n", b"#f\r\n"),
    "bignum": (
        b"$37\r\n1234567999999999999999999999999999999\r\n",
        b"(1234567999999999999999999999999999999\r\n",
    ),
}


@pytest.mark.parametrize("kind", RECORDED)
@pytest.mark.parametrize("protocol", [2, 3])
def test_examples_are_those_of_redis(kind: str, protocol: int) -> None:
    reply = example_reply(kind, protocol)
    assert reply is not None
    assert encode(reply[0], protocol) == RECORDED[kind][protocol - 2]


def test_push_exists_in_resp3_only() -> None:
    reply = example_reply("push", 3)
    assert reply is not None
    assert encode(reply[0], 3) == (
        b">2\r\n$16\r\nserver-cpu-usage\r\n:42\r\n"
        b"$40\r\nSome real reply following the push reply\r\n"
    )
    with pytest.raises(CommandError, match="RESP2 is not supported by this command"):
        example_reply("push", 2)


def test_other_types_are_unknown() -> None:
    assert example_reply("foo", 3) is None


@pytest.mark.parametrize("call", ["'script', 'flush'", "'eval', 'return 1', 0", "'watch', 'k'"])
def test_scripts_that_may_call_debug_get_no_other_refused_command(call: str) -> None:
    server = SimulatedServer(enable_debug_command=Permission.YES).open()
    client = server.connect()
    assert server.ask(client, "DEBUG SET-DISABLE-DENY-SCRIPTS 1") == b"+OK\r\n"
    assert server.ask(client, request("EVAL", "return redis.call('debug', 'sleep', 0)", 0)) == (
        b"+OK\r\n"
    )
    reply = server.ask(client, request("EVAL", f"return redis.pcall({call})", 0))
    assert reply == b"-ERR This Redis command is not allowed from script\r\n"
    assert not server.node.is_in_transaction
