"""Published messages beside failing logs and fsyncs. compat_tests/test_pubsub.py has the rest."""

import errno

from meridian_resp.config.choices import AppendFsync
from tests.harness.failing_files import FailWhile
from tests.harness.simulated_server import SimulatedServer, line

SUBSCRIBED = b"*3\r\n$9\r\nsubscribe\r\n$1\r\na\r\n:1\r\n"
MESSAGE = b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$4\r\ndone\r\n"


def test_what_is_not_logged_is_not_published() -> None:
    server = SimulatedServer().open()
    listener, late, writer = server.connect(), server.connect(), server.connect()
    assert server.ask(listener, "SUBSCRIBE a") == SUBSCRIBED
    fault = FailWhile(errno.ENOSPC, lambda operation, name: name.endswith(".wal"))
    server.files.on_call = fault
    late.send(line("SUBSCRIBE a"))
    writer.send(line("MULTI") + line("SET k 1") + line("PUBLISH a done") + line("EXEC"))
    server.tick()
    assert writer.take().count(b"-UNKNOWN") == 4
    assert listener.take() == b""
    assert late.take() == SUBSCRIBED
    fault.active = False
    assert server.ask(server.connect(), "PUBLISH a done") == b":2\r\n"
    assert listener.take() == late.take() == MESSAGE


def test_messages_wait_for_the_log_with_their_transaction() -> None:
    server = SimulatedServer(appendfsync=AppendFsync.ALWAYS).open()
    listener, writer = server.connect(), server.connect()
    assert server.ask(listener, "SUBSCRIBE a") == SUBSCRIBED
    writer.send(line("SET k 1") + line("PUBLISH a done"))
    server.step()
    assert writer.take() == listener.take() == b""
    server.sync()
    assert listener.take() == MESSAGE
