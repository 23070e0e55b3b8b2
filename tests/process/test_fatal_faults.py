"""A failed allocation or an interrupted write ends the server, and leaves no part of a command."""

import os
import resource
import signal
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest

from tests.harness.server_process import ServerProcess, launch, running
from tests.harness.simulated_server import request

pytestmark = pytest.mark.process

#: More than the 64 MB of address space that glibc may have reserved for a thread.
LENGTH = 70 << 20
#: No flush may free memory during a test.
OPTIONS = ("--value-size-max-bytes", str(LENGTH), "--memtable-size-mb", "256")
SET_LONG = b"*3\r\n$3\r\nSET\r\n$3\r\nold\r\n$%d\r\n" % LENGTH
PLANTED_BUG = """
from meridian_resp.types.sets.value import Set

def apply(self, change, original=Set.apply):
    if len(self) == 1:
        raise ZeroDivisionError
    return original(self, change)

Set.apply = apply
"""
FAILING_TASK = """
from storage.disk_space import DiskSpace

async def run(self):
    raise {error}

DiskSpace.run = run
"""
#: Once the file exists, a method of each new thread raises an error.
FAILING_THREADS = """
import os, threading, trio

def fail(self, original=threading.Thread.{method}):
    if os.path.exists({file!r}):
        raise {error}
    return original(self)

threading.Thread.{method} = fail
trio._core._thread_cache.IDLE_TIMEOUT = 0  # each call needs a new thread
"""


@pytest.mark.parametrize(
    "command",
    [
        request(b"RENAME", b"old", b"new"),
        request(b"EVAL", b"return pcall(redis.call, 'RENAME', 'old', 'new')", b"0"),
    ],
    ids=["plain", "script"],
)
def test_a_rename_without_memory_loses_no_key(tmp_path: Path, command: bytes) -> None:
    with running(tmp_path, *OPTIONS, "--appendfsync", "no") as server, server.connect() as client:
        assert client.ask("EVAL return(1) 0") == b":1"
        client.socket.sendall(SET_LONG + bytes(LENGTH) + b"\r\n")
        assert client.reply() == b"+OK"
        assert client.ask("PING") == b"+PONG"  # the buffers of SET are freed after its reply
        _leave_room(server, 20 << 20)
        client.socket.sendall(command)
        client.socket.settimeout(120)  # a process cannot end while a thread waits for the disk
        try:
            reply = client.socket.recv(200)
        except TimeoutError:
            server.stop(signal.SIGKILL)
            pytest.fail("the server has neither answered nor ended:\n" + "".join(server.log))
        if not reply:
            assert server.wait_end() == 1

    with running(tmp_path, *OPTIONS) as restarted, restarted.connect() as client:
        lengths = client.ask("STRLEN old"), client.ask("STRLEN new")
    assert lengths == (b":%d" % LENGTH, b":0"), reply
    assert "out of memory" in "".join(server.log)


def test_a_server_without_any_memory_does_not_hang(tmp_path: Path) -> None:
    with running(tmp_path, *OPTIONS) as server, server.connect() as client:
        assert client.ask("SET key value") == b"+OK"
        _leave_room(server, 5 << 20)
        with suppress(ConnectionError):
            client.socket.sendall(SET_LONG + bytes(LENGTH) + b"\r\n")
        assert server.wait_end() != 0

    with running(tmp_path, *OPTIONS) as server, server.connect() as client:
        assert client.ask("GET key") == b"value"


def test_a_sort_that_repeats_a_long_value_does_not_end_the_server(tmp_path: Path) -> None:
    with running(tmp_path) as server, server.connect() as client:
        assert client.ask(request("SET", "value1", bytes(1_000_000))) == b"+OK"
        assert client.ask("RPUSH list" + " 1" * 1000) == b":1000"
        _leave_room(server, 500 << 20)
        reply = client.ask("SORT_RO list" + " GET value*" * 100)
        assert reply.startswith(b"-ERR The reply would exceed proto-max-bulk-len")


def test_a_bug_between_two_effects_loses_no_element(tmp_path: Path) -> None:
    with _running_with(PLANTED_BUG, tmp_path) as server, server.connect() as client:
        assert (client.ask("SADD from a b"), client.ask("SADD to c")) == (b":2", b":1")
        client.send("SMOVE from to a")
        reply = client.socket.recv(200)

    with running(tmp_path / "data") as restarted, restarted.connect() as client:
        assert (client.ask("SCARD from"), client.ask("SCARD to"), reply) == (b":2", b":1", b"")
    assert "ZeroDivisionError" in "".join(server.log)


@pytest.mark.parametrize("method", ["_bootstrap", "run"], ids=["at_its_start", "with_a_job"])
def test_a_thread_that_dies_without_memory_ends_the_server(tmp_path: Path, method: str) -> None:
    trigger = tmp_path / "trigger"
    patch = FAILING_THREADS.format(method=method, error="MemoryError", file=str(trigger))
    with _running_with(patch, tmp_path) as server:
        trigger.touch()
        assert server.wait_end() == 1
    assert "Meridian ends immediately: it is out of memory" in "".join(server.log)


@pytest.mark.parametrize("appendfsync", ["always", "no"])
def test_a_server_without_threads_writes_and_stops_cleanly(
    tmp_path: Path, appendfsync: str
) -> None:
    trigger = tmp_path / "trigger"
    patch = FAILING_THREADS.format(method="start", error="RuntimeError", file=str(trigger))
    with _running_with(patch, tmp_path) as server, server.connect() as client:
        assert client.ask(f"CONFIG SET appendfsync {appendfsync}") == b"+OK"
        trigger.touch()
        _wait_for_line(server, "No thread can be started")
        assert client.ask("SET key value") == b"+OK"
        assert server.stop() == 0

    with running(tmp_path / "data") as restarted, restarted.connect() as client:
        assert client.ask("GET key") == b"value"


def test_a_replica_keeps_its_link_if_only_some_threads_are_refused(tmp_path: Path) -> None:
    trigger = tmp_path / "trigger"
    patch = FAILING_THREADS.format(method="start", error="RuntimeError", file=str(trigger))
    patch = patch.replace("if os.path", "if next(turns) and os.path")
    patch += "import itertools; turns = itertools.cycle([True, True, False])"
    with (
        running(tmp_path / "primary") as primary,
        primary.connect() as writer,
        _running_with(patch, tmp_path) as replica,
        replica.connect() as reader,
    ):
        assert reader.ask(f"REPLICAOF 127.0.0.1 {primary.port}") == b"+OK"
        _wait_for_line(replica, "The link to the primary is up")
        trigger.touch()
        for _ in range(5):
            assert (writer.ask("SET key 1"), writer.ask("WAIT 1 10000")) == (b"+OK", b":1")
        assert replica.stop() == 0
    assert "is down" not in "".join(replica.log)


def test_a_replica_without_threads_reports_its_link_as_down_and_continues(tmp_path: Path) -> None:
    trigger = tmp_path / "trigger"
    patch = FAILING_THREADS.format(method="start", error="RuntimeError", file=str(trigger))
    with (
        running(tmp_path / "primary") as primary,
        primary.connect() as writer,
        _running_with(patch, tmp_path) as replica,
        replica.connect() as reader,
    ):
        assert reader.ask(f"REPLICAOF 127.0.0.1 {primary.port}") == b"+OK"
        _wait_for_line(replica, "The link to the primary is up")
        assert (writer.ask("INCR counter"), writer.ask("WAIT 1 10000")) == (b":1", b":1")
        trigger.touch()
        _wait_for_line(replica, "The link to the primary is down: no thread can be started")
        assert b"master_link_status:down" in reader.ask("INFO replication")
        assert writer.ask("INCR counter") == b":2"
        trigger.unlink()
        _wait_for_line(replica, "The link to the primary is up, without a snapshot")
        assert (writer.ask("WAIT 1 10000"), reader.ask("GET counter")) == (b":1", b"2")


@pytest.mark.parametrize(
    ("error", "reason"),
    [("MemoryError", "it is out of memory"), ("ZeroDivisionError", "an internal error")],
)
def test_the_logfile_says_why_a_task_has_ended_the_server(
    tmp_path: Path, error: str, reason: str
) -> None:
    log = tmp_path / "server.log"
    server = _launch_with(FAILING_TASK.format(error=error), tmp_path, "--logfile", str(log))
    assert server.wait_end() == 1
    _, found, traceback = log.read_text().partition(f"Meridian cannot run: {reason}")
    assert found and error in traceback


def test_a_lack_of_threads_is_not_reported_as_a_bug(tmp_path: Path) -> None:
    error = 'RuntimeError("can\'t start new thread")'
    patch = FAILING_THREADS.format(method="start", error=error, file=str(tmp_path))
    server = _launch_with(patch, tmp_path)
    assert server.wait_end() == 1
    assert "Meridian cannot run: no thread can be started" in "".join(server.log)


def _launch_with(patch: str, directory: Path, *options: str) -> ServerProcess:
    """Starts a server that runs this code first. Its data is in the subdirectory `data`."""
    (directory / "sitecustomize.py").write_text(patch)
    path = os.pathsep.join([str(directory), str(Path(__file__).parents[2])])
    return launch(directory / "data", *options, environment={"PYTHONPATH": path})


@contextmanager
def _running_with(patch: str, directory: Path) -> Iterator[ServerProcess]:
    server = _launch_with(patch, directory)
    try:
        server.wait_ready()
        yield server
    finally:
        if server.process.returncode is None:
            server.stop(signal.SIGKILL)


def _wait_for_line(server: ServerProcess, text: str) -> None:
    assert server.process.stdout is not None
    assert any(text in line for line in server.process.stdout), f"it ended without {text!r}"


def _leave_room(server: ServerProcess, room_bytes: int) -> None:
    """Limits the address space of the server, as `ulimit -v` does."""
    pages = int(Path(f"/proc/{server.process.pid}/statm").read_text().split()[0])
    limit = pages * resource.getpagesize() + room_bytes
    resource.prlimit(server.process.pid, resource.RLIMIT_AS, (limit, limit))
