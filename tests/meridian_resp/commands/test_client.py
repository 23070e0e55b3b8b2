import pytest

from meridian_resp.commands.client import SESSION_BYTES, client_flags, client_line
from meridian_resp.session.session import ReplyMode
from tests.harness.fake_server import ServerRunner

NAME_REFUSED = b"-ERR Client names cannot contain spaces, newlines or special characters.\r\n"


def test_id_and_info() -> None:
    """ID is the number that INFO and LIST print too."""
    runner = ServerRunner()
    assert runner.run("client id") == b":1\r\n"
    info = runner.run("client info")
    assert b"id=1 addr=127.0.0.1:5001 laddr=127.0.0.1:7401 " in info
    assert b" age=60 idle=60 " in info
    assert b" cmd=client|info " in info
    assert runner.resp3().run("client info").startswith(b"=")


def test_a_name_is_set_and_taken_away() -> None:
    runner = ServerRunner()
    assert runner.run("client getname") == b"$-1\r\n"
    assert runner.run("client setname joe") == b"+OK\r\n"
    assert runner.run("client getname") == b"$3\r\njoe\r\n"
    for wrong in (b"a b", b"a\n", b"\xc3\xa9", b"\x7f"):
        assert runner.run(b"client", b"setname", wrong) == NAME_REFUSED
    assert runner.run(b"client", b"setname", b"") == b"+OK\r\n"
    assert runner.resp3().run("client getname") == b"_\r\n"


def test_setinfo_sets_the_library_name_and_version() -> None:
    runner = ServerRunner()
    assert runner.run("client setinfo LIB-NAME redis-py") == b"+OK\r\n"
    assert runner.run("client setinfo lib-ver 5.0") == b"+OK\r\n"
    assert b" lib-name=redis-py lib-ver=5.0\n" in runner.run("client info")
    assert runner.run("client setinfo foo bar") == b"-ERR Unrecognized option 'foo'\r\n"
    assert runner.run(b"client", b"setinfo", b"lib-ver", b"a b") == (
        b"-ERR lib-ver cannot contain spaces, newlines or special characters.\r\n"
    )


def test_reply_modes() -> None:
    """SKIP has no effect while replies are off."""
    runner = ServerRunner()
    runner.run("client reply skip")
    assert runner.session.reply_mode is ReplyMode.SKIP_NEXT
    runner.run("client reply off")
    runner.run("client reply skip")
    assert runner.session.reply_mode is ReplyMode.OFF
    assert runner.run("client reply on") == b"+OK\r\n"
    assert runner.session.reply_mode is ReplyMode.ON
    assert len(runner.fake.changed) == 4
    assert runner.run("client reply maybe") == b"-ERR syntax error\r\n"


def test_no_evict() -> None:
    """The flag is kept, and shown as `e`."""
    runner = ServerRunner()
    assert runner.run("client no-evict on") == b"+OK\r\n"
    assert b" flags=e " in runner.run("client info")
    assert runner.run("client no-evict off") == b"+OK\r\n"
    assert runner.run("client no-evict maybe") == b"-ERR syntax error\r\n"
    assert not runner.session.is_no_evict


@pytest.mark.parametrize("name", ["client", "command", "config", "slowlog", "latency", "memory"])
def test_help_lists_the_subcommands_that_exist(name: str) -> None:
    runner = ServerRunner()
    reply = runner.run(f"{name} help").decode()
    heading = f"+{name.upper()} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:\r\n"
    assert heading in reply
    spec = runner.commands.find(name.encode())
    assert spec is not None
    for child in spec.subcommands:
        assert f"+{child.name.upper()}" in reply


def test_an_unknown_subcommand_is_named() -> None:
    reply = ServerRunner().run("client foo")
    assert reply == b"-ERR unknown subcommand 'foo'. Try CLIENT HELP.\r\n"


def fields_of(line: str) -> dict[str, str]:
    """The fields of a line by name."""
    return dict(field.split("=", 1) for field in line.split(" "))


def test_the_fields_are_those_of_redis_in_order() -> None:
    runner = ServerRunner()
    names = list(fields_of(client_line(runner.session, 100.0)))
    expected = """
        id addr laddr fd name age idle flags db sub psub ssub multi qbuf qbuf-free argv-mem
        multi-mem rbs rbp obl oll omem tot-mem events cmd user redir resp lib-name lib-ver
    """
    assert " ".join(names) == " ".join(expected.split())


def test_a_client_that_never_asked_anything() -> None:
    fields = fields_of(client_line(ServerRunner().session, 47.9))
    assert fields["cmd"] == "NULL"
    assert fields["age"] == fields["idle"] == "7"
    assert fields["multi"] == "-1"
    assert fields["tot-mem"] == str(SESSION_BYTES)


def test_queued_commands_and_unsent_replies_are_counted() -> None:
    runner = ServerRunner()
    session = runner.session
    spec = runner.commands.find(b"get")
    assert spec is not None
    session.queue = [(spec, [b"get", b"key"])]
    session.backlog, session.backlog_at = [[b"done"], [b"set", b"a", b"12345"], [b"ping"]], 1
    session.is_waiting = True
    session.replies.waiting.extend([b"x" * 10, b"y" * 20])
    session.replies.size = 30
    session.is_writing = True
    session.last_command = "get"
    fields = fields_of(client_line(session, 100.0))
    assert fields["multi"] == "1"
    assert fields["multi-mem"] == "6"
    assert fields["argv-mem"] == "9"
    assert fields["qbuf"] == str(len(b"*1\r\n$4\r\nping\r\n"))
    assert (fields["oll"], fields["omem"]) == ("2", "30")
    assert fields["events"] == "rw"
    assert fields["cmd"] == "get"
    assert fields["tot-mem"] == str(SESSION_BYTES + 6 + 9 + 14 + 30)


def test_flags() -> None:
    """A letter for each state, N for none."""
    session = ServerRunner().session
    assert client_flags(session) == "N"
    session.is_monitor = session.is_busy = session.is_closing = session.is_unix = True
    session.queue, session.watch_dirty, session.is_no_evict = [], True, True
    assert client_flags(session) == "OxbdcUe"
    assert client_flags(session, is_asking=True) == "OxdcUe"
