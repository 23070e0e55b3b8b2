"""Data survives a crash and a graceful stop. The server starts from a redis.conf."""

import shutil
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from compat_tests.both import Both, Pair, wait_until
from compat_tests.grammar import GROUPS, Generator
from compat_tests.raw_client import DEADLINE_S, RawClient, parse
from compat_tests.sequences import Runner, contents
from compat_tests.servers import (
    Server,
    is_redis_under_test,
    meridian_address,
    meridian_command,
    meridian_server,
)

if TYPE_CHECKING:
    from pathlib import Path

    from compat_tests.raw_client import Argument

#: Opens a connection that the test need not close.
Connect = Callable[[], RawClient]
FAR_MS = 4_102_444_800_000


@pytest.fixture(scope="module")
def own_server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """A server that these tests may kill and restart."""
    if meridian_address() is not None or meridian_command() is None:
        pytest.skip("a server that these tests may kill is needed")
    options = ("--appendonly", "yes") if is_redis_under_test() else ()
    found = meridian_server(tmp_path_factory.mktemp("durability"), *options)
    yield found
    found.kill()


@pytest.fixture
def server(own_server: Server) -> Server:
    """That server, running and empty."""
    if own_server.process is None:
        own_server.start()
    with closing(RawClient(own_server.address)) as client:
        client.do("FLUSHALL")
    return own_server


@pytest.fixture
def connect(server: Server) -> Iterator[Connect]:
    """Returns a new connection at each call; all are closed at the end."""
    opened: list[RawClient] = []

    def open_one() -> RawClient:
        opened.append(RawClient(server.address))
        return opened[-1]

    yield open_one
    for client in opened:
        client.close()


def _everything(server: Server) -> object:
    client = RawClient(server.address)
    try:
        return contents(client)
    finally:
        client.close()


COMMANDS: tuple[tuple[Argument, ...], ...] = (
    ("SET", "plain", "value"),
    ("SET", b"binary\x00\xff", bytes(range(256))),
    ("SET", "", "empty key"),
    ("SET", "timed", "value", "PXAT", FAR_MS),
    ("SET", "persisted", "value", "EX", "100"),
    ("PERSIST", "persisted"),
    ("SET", "deleted", "value"),
    ("DEL", "deleted"),
    ("SET", "old name", "value"),
    ("RENAME", "old name", "new name"),
    ("APPEND", "text", "one"),
    ("APPEND", "text", "two"),
    ("SETRANGE", "text", "10", "three"),
    ("INCRBY", "number", "41"),
    ("INCR", "number"),
    ("INCRBYFLOAT", "float", "1.5"),
    ("MSET", "m1", "1", "m2", "2"),
    ("SET", "big", "x" * 500_000),
    ("COPY", "plain", "copied", "DB", "1"),
    ("MOVE", "m2", "2"),
    ("MULTI",),
    ("SET", "in transaction", "1"),
    ("INCR", "in transaction"),
    ("EXEC",),
    ("SELECT", "3"),
    ("SET", "flushed", "1"),
    ("FLUSHDB",),
    ("SET", "after flush", "1"),
    ("SWAPDB", "1", "3"),
)


def test_a_restart_keeps_everything(server: Server, connect: Connect) -> None:
    client = connect()
    for command in COMMANDS:
        assert not client.do(*command).startswith(b"-"), command
    expected = _everything(server)
    for ending in ("kill", "stop", "SHUTDOWN"):
        if ending == "kill":
            server.kill()
        elif ending == "stop":
            assert server.stop() == 0
        else:
            client.send("SHUTDOWN")
            assert client.read_to_end() == b""
            server.stop()
        server.start()
        client = connect()
        assert expected == _everything(server)
        client.do("SELECT", "0")
        client.do("SET", f"after {ending}", "x")
        expected = _everything(server)


def test_acknowledged_writes_survive_a_kill_under_load(server: Server, connect: Connect) -> None:
    """Transactions are recovered completely or not at all."""
    client = connect()
    acknowledged = -1
    batches = 10
    for batch in range(batches):
        commands: list[list[Argument]] = []
        for index in range(batch * 50, batch * 50 + 50):
            commands += [["MULTI"], ["SET", f"a{index}", index], ["SET", f"b{index}", index]]
            commands += [["EXEC"]]
        client.pipeline(commands)
        acknowledged = batch * 50 + 49
    # These commands are not acknowledged, so they may be lost.
    for index in range(batches * 50, batches * 50 + 500):
        for command in (("MULTI",), ("SET", f"a{index}", index), ("SET", f"b{index}", index)):
            client.send(*command)
        client.send("EXEC")
    server.kill()
    server.start()
    client = connect()
    last = batches * 50 + 500
    first = [parse(reply) for reply in client.pipeline([["GET", f"a{n}"] for n in range(last)])]
    second = [parse(reply) for reply in client.pipeline([["GET", f"b{n}"] for n in range(last)])]
    assert first[: acknowledged + 1] == [str(n).encode() for n in range(acknowledged + 1)]
    assert first == second, "half a transaction is there"


def test_random_sequences_survive_kills(redis_process: Server, server: Server) -> None:
    """Changes before and after a flush to tables are recovered, as a running Redis has them."""
    generator = Generator(1)
    with closing(Both(Pair(redis_process, server))) as both:
        both.do("FLUSHALL")
        for is_saved in (False, True):
            for index, group in enumerate(GROUPS):
                with closing(Runner(both)) as runner:
                    runner.run_pipelined(generator.sequence(group, 40))
                if is_saved and index == len(GROUPS) // 2:
                    both.do("SAVE")
            server.kill()
            server.start()
            both.reopen()
            with closing(Runner(both)) as runner:
                runner.compare_contents()


def test_deleted_keys_do_not_return_after_a_kill(server: Server, connect: Connect) -> None:
    """Keys are deleted by FLUSHALL, by DEL after SAVE, and by expiry."""
    client = connect()
    client.pipeline([["SET", "flushed", 1], ["FLUSHALL"]])
    client.pipeline([["SET", key, "old"] for key in ("saved", "changed", "deleted")])
    assert client.do("SAVE") == client.do("CONFIG", "SET", "appendfsync", "always") == b"+OK\r\n"
    client.pipeline([["SET", "changed", "new"], ["DEL", "deleted"], ["PSETEX", "before", 1, 1]])
    wait_until(lambda: not client.value("EXISTS", "before"), DEADLINE_S, "expiry")
    client.do("PSETEX", "during", 200, 1)
    server.kill()
    server.start()
    client = connect()
    wait_until(lambda: not client.value("EXISTS", "during"), DEADLINE_S, "expiry")
    assert sorted(client.value("KEYS", "*")) == [b"changed", b"saved"]
    assert client.value("MGET", "changed", "saved") == [b"new", b"old"]


def test_a_second_process_is_refused(server: Server, connect: Connect) -> None:
    """The data directory is locked, and the first process keeps serving."""
    if is_redis_under_test():
        pytest.skip("redis-server does not lock its directory")
    assert shutil.which(server.command[0])
    other = meridian_server(server.directory)
    finished = subprocess.run(other.command, capture_output=True, timeout=DEADLINE_S, check=False)
    assert finished.returncode != 0
    client = connect()
    assert client.do("SET", "key", "1") == b"+OK\r\n"


def test_a_redis_conf_starts_it(server: Server, connect: Connect, tmp_path: Path) -> None:
    """A redis.conf as first argument is obeyed; with it the limits are those of Redis."""
    server.kill()
    configuration = tmp_path / "redis.conf"
    configuration.write_text(
        f"# a user's own file\nport {server.address.port}\ndir {tmp_path}\nsave 900 1\n"
        'requirepass "a secret"\nmaxmemory-policy noeviction\nslowlog-max-len 17\n'
    )
    command, server.command = server.command, _with_file(server.command, str(configuration))
    try:
        server.start()
        client = connect()
        assert client.do("GET", "key").startswith(b"-NOAUTH")
        assert client.do("AUTH", "a secret") == b"+OK\r\n"
        assert client.value("CONFIG", "GET", "slowlog-max-len") == [b"slowlog-max-len", b"17"]
        assert client.do("SET", "k" * 2000, "x" * 3_000_000) == b"+OK\r\n"
        assert len(client.value("GET", "k" * 2000)) == 3_000_000
    finally:
        server.kill()
        server.command = command


def _with_file(command: list[str], path: str) -> list[str]:
    """Return a start command in which the file goes before the first option."""
    first = next(index for index, word in enumerate(command) if word.startswith("--"))
    options = command[first:]
    drop = {"--port", "--dir"}
    kept: list[str] = []
    for name, value in zip(options[::2], options[1::2], strict=True):
        kept += [] if name in drop else [name, value]
    return [*command[:first], path, *kept]
