"""Real processes that are killed or run out of disk: what was acknowledged stays."""

import resource
import signal
import threading
from pathlib import Path

import pytest

from tests.harness.cluster_processes import wait_until
from tests.harness.effort import effort
from tests.harness.server_process import ServerProcess, running
from tests.harness.simulated_server import request

pytestmark = pytest.mark.process


class Writer(threading.Thread):
    """Writes numbers until its connection breaks: with a command, or as transactions.

    Attributes:
        acknowledged: how many writes were answered.
        has_begun: set after the first hundred.
    """

    def __init__(self, server: ServerProcess, command: str = "") -> None:
        super().__init__()
        self._server = server
        self._command = command
        self.acknowledged = 0
        self.has_begun = threading.Event()

    def run(self) -> None:
        """Write and count."""
        try:
            with self._server.connect() as wire:
                while True:
                    number = self.acknowledged
                    if not self._command:
                        for command in ("MULTI", f"SET a {number}", f"SET b {number}"):
                            wire.ask(command)
                        assert wire.ask("EXEC") == b"*2"
                        assert [wire.reply(), wire.reply()] == [b"+OK", b"+OK"]
                    else:
                        assert wire.ask(self._command.format(number))[:1] in (b"+", b":")
                    self.acknowledged += 1
                    if self.acknowledged == 100:
                        self.has_begun.set()
        except OSError:
            return  # the server was killed


@pytest.mark.parametrize("policy", ["always", "everysec", "no"])
def test_a_killed_server_has_kept_what_it_acknowledged(policy: str, tmp_path: Path) -> None:
    for _ in range(effort(1, 2)):
        with running(tmp_path, "--appendfsync", policy) as server:
            with server.connect() as wire:
                assert wire.ask("FLUSHALL") == b"+OK"
            writer = Writer(server, "SET key:{0} {0}")
            writer.start()
            assert writer.has_begun.wait(20)
            server.stop(signal.SIGKILL)
            writer.join()
        with running(tmp_path) as server, server.connect() as wire:
            kept = [wire.ask(f"GET key:{number}") for number in range(writer.acknowledged)]
            assert kept == [b"%d" % number for number in range(writer.acknowledged)]
            count = int(wire.ask("DBSIZE")[1:])
            assert writer.acknowledged <= count <= writer.acknowledged + 1


@pytest.mark.parametrize(
    ("write", "length", "read"),
    [
        ("HSET hash {0} {0}", "HLEN hash", "HGET hash {}"),
        ("RPUSH list {}", "LLEN list", "LINDEX list {}"),
    ],
    ids=["hash", "list"],
)
def test_a_killed_server_has_kept_the_elements_of_a_collection(
    write: str, length: str, read: str, tmp_path: Path
) -> None:
    with running(tmp_path) as server:
        writer = Writer(server, write)
        writer.start()
        assert writer.has_begun.wait(20)
        server.stop(signal.SIGKILL)
        writer.join()
    with running(tmp_path) as server, server.connect() as wire:
        count = int(wire.ask(length)[1:])
        assert writer.acknowledged <= count <= writer.acknowledged + 1
        kept = [wire.ask(read.format(number)) for number in range(count)]
        assert kept == [b"%d" % number for number in range(count)]


def test_transactions_are_all_or_nothing(tmp_path: Path) -> None:
    with running(tmp_path) as server:
        writer = Writer(server)
        writer.start()
        assert writer.has_begun.wait(20)
        server.stop(signal.SIGKILL)
        writer.join()
    with running(tmp_path) as server, server.connect() as wire:
        first, second = int(wire.ask("GET a")), int(wire.ask("GET b"))
        assert first == second
        assert first in (writer.acknowledged - 1, writer.acknowledged)


def test_a_disk_that_takes_no_more(tmp_path: Path) -> None:
    with running(tmp_path) as server, server.connect() as wire:
        assert wire.ask("SET before 1") == b"+OK"
        process = server.process.pid
        usual = resource.prlimit(process, resource.RLIMIT_FSIZE)
        resource.prlimit(process, resource.RLIMIT_FSIZE, (0, usual[1]))
        try:
            assert wire.ask("SET during 1").startswith(b"-UNKNOWN")
            assert wire.ask(request("SET", "before", "2")).startswith(b"-MISCONF")
            assert wire.ask("GET before") == b"1"
            assert wire.ask("EXISTS during") == b":0"
        finally:
            resource.prlimit(process, resource.RLIMIT_FSIZE, usual)
        for _ in range(300):
            if wire.ask("SET after 1") == b"+OK":
                break
            # A command that takes a moment, so that the server finds out before we give up.
            wire.ask("WAIT 1 50")
        else:
            raise AssertionError("writes do not return")
        server.stop(signal.SIGKILL)
    with running(tmp_path) as server, server.connect() as wire:
        answers = [wire.ask(f"GET {key}") for key in ("before", "during", "after")]
        assert answers == [b"1", b"$-1", b"1"]


@pytest.mark.parametrize("is_replaced", [False, True])
def test_writes_are_refused_while_the_directory_is_gone(tmp_path: Path, is_replaced: bool) -> None:
    data, moved = tmp_path / "data", tmp_path / "moved"
    with running(data) as server, server.connect() as client:
        assert client.ask("SET before 1") == client.ask("SAVE") == b"+OK"
        data.rename(moved)
        if is_replaced:
            data.mkdir()
        wait_until(lambda: b"directory was moved" in client.ask("INCR count"), 20, "a refusal")
        count = client.ask("GET count")
        assert client.ask("SAVE").startswith(b"-")

        moved.rename(data)  # fails if the server has written to the other directory
        wait_until(lambda: client.ask("SET after 1") == b"+OK", 20, "writes work again")
    with running(data) as server, server.connect() as client:
        assert (client.ask("GET count"), client.ask("EXISTS before after")) == (count, b":2")


def test_a_stop_without_the_directory_is_a_failure(tmp_path: Path) -> None:
    with running(tmp_path / "data") as server, server.connect() as client:
        assert client.ask("CONSISTENCY LINEARIZABLE SET key value") == b"+OK"
        (tmp_path / "data").rename(tmp_path / "moved")
        assert server.stop() == 1
    assert "The log is synced" not in "".join(server.log)
