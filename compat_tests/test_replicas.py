"""A real redis-server as a replica of Meridian, and redis-cli as a client of SYNC.

`FUZZ_SECONDS` makes the random test try new seeds for that time.
"""

import os
import socket
import subprocess
import sys
import time
from contextlib import ExitStack, closing
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.both import wait_until
from compat_tests.grammar import CONNECTIONS, GROUPS, Generator
from compat_tests.ports import free_port
from compat_tests.raw_client import Address, RawClient
from compat_tests.sequences import DATABASES, contents, request_of
from compat_tests.servers import Server, meridian_server, redis_server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

    from compat_tests.both import Both

FUZZ_S = float(os.environ.get("FUZZ_SECONDS", "0"))
LIBRARY = "#!lua name=%s\nredis.register_function('%s', function() return 7 end)"
WITHIN_S = 60.0

pytestmark = pytest.mark.usefixtures("redis_process")  # skips without redis-server


class Linked:
    """A running Meridian, and a redis-server that can become its replica."""

    def __init__(self, master: Server, replica: Server) -> None:
        self.master, self.replica = master, replica
        self.writer = RawClient(master.address, timeout_s=WITHIN_S)
        self.reader = RawClient(replica.address, timeout_s=WITHIN_S)

    def attach(self) -> None:
        assert self.reader.do("REPLICAOF", "NO", "ONE") == b"+OK\r\n"
        assert self.reader.do("REPLICAOF", "127.0.0.1", self.master.address.port) == b"+OK\r\n"

    def is_linked(self) -> bool:
        return information(self.reader)["master_link_status"] == "up"

    def wait_caught_up(self) -> None:
        """Waits as docs/redis-replicas.md says."""

        def is_caught_up() -> bool:
            master, replica = information(self.writer), information(self.reader)
            names = "master_replid", "master_repl_offset"
            return self.is_linked() and all(master[name] == replica[name] for name in names)

        wait_until(is_caught_up, WITHIN_S, "the replica")

    def assert_equal(self, note: object = None) -> None:
        for index in range(DATABASES):  # a replica counts expired keys until they are deleted
            self.writer.pipeline([["SELECT", index], ["KEYS", "*"], ["SELECT", 0]])
        self.wait_caught_up()
        assert "CRITICAL" not in self.replica.output.read_text(errors="replace"), note
        assert self.writer.do("DEBUG", "DIGEST") == self.reader.do("DEBUG", "DIGEST"), note
        assert contents(self.writer, [b"lag"]) == contents(self.reader, [b"lag"]), note


def information(client: RawClient, section: str = "replication") -> dict[str, str]:
    lines = client.value("INFO", section).decode().splitlines()
    return {name: value for name, _, value in (line.partition(":") for line in lines)}


def _linked(master: Server, directory: Path) -> Iterator[Linked]:
    replica = redis_server(directory)
    with ExitStack() as stack:
        for server in (master, replica):
            server.start()
            stack.callback(server.kill)
        linked = Linked(master, replica)
        stack.callback(linked.writer.close)
        stack.callback(linked.reader.close)
        yield linked


@pytest.fixture(scope="module", params=["in memory", "on disk"])
def shared(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Linked]:
    directory = tmp_path_factory.mktemp("meridian")
    master = meridian_server(directory)
    if request.param == "on disk":
        port = free_port()
        command = [sys.executable, "-m", "tests.harness.on_disk", "--port", str(port)]
        command += ["--dir", str(directory), "--http-port", "0", "--enable-debug-command", "yes"]
        master = Server("meridian", Address("127.0.0.1", port), directory, command)
    yield from _linked(master, tmp_path_factory.mktemp("redis"))


@pytest.fixture
def linked(shared: Linked) -> Linked:
    shared.reader.do("REPLICAOF", "NO", "ONE")
    shared.writer.pipeline([["FLUSHALL"], ["FUNCTION", "FLUSH"]])
    return shared


def run_random(linked: Linked, seed: str, group: str) -> None:
    with ExitStack() as stack:
        address = linked.master.address
        clients = [stack.enter_context(closing(RawClient(address))) for _ in range(CONNECTIONS)]
        random = Random(seed)
        for step in Generator(seed).sequence(group):
            clients[step.connection].do(*request_of(step))
            if step.command[1:] and random.random() < 0.05:  # the grammar's keys never expire
                linked.writer.do("PEXPIRE", random.choice(step.command[1:3]), 1)
        linked.writer.do("DEBUG", "SLEEP", "0.002")


def test_a_replica_that_attaches_during_random_writes_becomes_equal(linked: Linked) -> None:
    first = int(os.environ.get("FUZZ_SEED") or time.time()) if FUZZ_S else 0
    deadline = time.monotonic() + FUZZ_S
    for seed in count(first):
        for group in GROUPS:
            run_random(linked, f"{seed} before {group}", group)
        syncs = int(information(linked.writer, "stats")["sync_full"])
        linked.attach()
        for number in count():
            group = GROUPS[(seed + number) % len(GROUPS)]
            run_random(linked, f"{seed} during {number}", group)
            if linked.is_linked():
                break
        linked.assert_equal(seed)
        for group in GROUPS:
            linked.writer.do("FLUSHALL")
            run_random(linked, f"{seed} after {group}", group)
            linked.assert_equal((seed, group))
        assert int(information(linked.writer, "stats")["sync_full"]) == syncs + 1, seed
        if time.monotonic() > deadline:
            return


def test_no_write_around_the_snapshot_is_lost_or_repeated(linked: Linked) -> None:
    linked.attach()
    while not linked.is_linked():
        linked.writer.pipeline([["INCR", "n"], ["SELECT", 2], ["RPUSH", "l", "x"], ["SELECT", 0]])
    linked.assert_equal()


def large_values(name: str) -> list[list[Any]]:
    numbers = range(3000)
    pairs = [word for number in numbers for word in (number * 7919 % 3001, f"m{number}")]
    return [
        ["RPUSH", f"{name}:list", *numbers],
        ["SADD", f"{name}:set", *numbers],
        ["HSET", f"{name}:hash", *pairs, "f" * 300, "long field"],
        ["ZADD", f"{name}:zset", *pairs],
        ["SETRANGE", f"{name}:pages", 300_000, "end"],
        ["SETRANGE", f"{name}:pages", 5000, "middle"],
        ["SET", f"{name}:string", "x" * 200_000, "EX", 5000],
        *[["XADD", f"{name}:stream", "*", "n", number] for number in numbers],
        ["XGROUP", "CREATE", f"{name}:stream", "g", 0],
        ["XREADGROUP", "GROUP", "g", "c", "COUNT", 200, "STREAMS", f"{name}:stream", ">"],
        ["EXPIRE", f"{name}:list", 5000],
    ]


def long_removals(name: str) -> list[list[Any]]:
    return [
        ["LTRIM", f"{name}:list", 1300, -1400],
        ["ZREMRANGEBYRANK", f"{name}:zset", 100, 2700],
        ["XTRIM", f"{name}:stream", "MAXLEN", 333],
    ]


def test_large_values_and_unfinished_removals_arrive(linked: Linked) -> None:
    writer = linked.writer
    writer.do("DEBUG", "SET-ACTIVE-EXPIRE", 0)  # so the removed elements keep their records
    writer.pipeline([*large_values("a"), *large_values("b"), *long_removals("b")])
    linked.attach()
    linked.wait_caught_up()
    derived: list[list[Any]] = [
        ["COPY", "a:hash", "copied"],
        ["ZUNIONSTORE", "union", 2, "a:zset", "a:set", "WEIGHTS", "0.1", "0.3"],
        ["SORT", "a:list", "DESC", "STORE", "sorted"],
        ["RESTORE", "restored", 500_000, writer.value("DUMP", "a:stream")],
        ["LMPOP", 2, "missing", "a:list", "RIGHT", "COUNT", 2000],
        ["XADD", "a:stream", "MAXLEN", 10, "*", "last", "entry"],
        ["ZMPOP", 2, "missing", "a:zset", "MAX", "COUNT", 1300],
        ["ZPOPMIN", "a:zset", 1300],
        ["SPOP", "a:set", 1500],
        ["EXPIRE", "b:set", 5000],
        ["SPOP", "b:set", 2500],
    ]
    replies = writer.pipeline([*large_values("c"), *long_removals("c"), *derived])
    assert not [reply for reply in replies if reply.startswith(b"-")]
    writer.do("DEBUG", "SET-ACTIVE-EXPIRE", 1)
    linked.assert_equal()


def large_groups(name: str) -> list[list[Any]]:
    """Creates two streams, and removes a group of one and a consumer of the other."""
    commands: list[list[Any]] = []
    for key in (f"{name}:group", f"{name}:consumer"):
        commands += [["XADD", key, "*", "n", number] for number in range(1500)]
        for group in "gh":
            read = ["XREADGROUP", "GROUP", group]
            commands += [
                ["XGROUP", "CREATE", key, group, 0],
                [*read, "few", "COUNT", 5, "STREAMS", key, ">"],
                [*read, "many", "STREAMS", key, ">"],
            ]
    return [
        *commands,
        ["XGROUP", "DESTROY", f"{name}:group", "g"],
        ["XGROUP", "DELCONSUMER", f"{name}:consumer", "h", "many"],
    ]


def test_unfinished_removals_of_groups_and_consumers_arrive(linked: Linked) -> None:
    writer = linked.writer
    writer.do("DEBUG", "SET-ACTIVE-EXPIRE", 0)  # so the removed elements keep their records
    writer.pipeline(large_groups("a"))
    linked.attach()
    linked.wait_caught_up()
    writer.pipeline(large_groups("b"))
    writer.do("DEBUG", "SET-ACTIVE-EXPIRE", 1)
    linked.assert_equal()


def test_blocked_commands_expiry_and_functions_arrive(linked: Linked) -> None:
    writer = linked.writer
    writer.pipeline([["FUNCTION", "LOAD", LIBRARY % (name, name)] for name in ("old", "kept")])
    writer.do("XGROUP", "CREATE", "s", "g", "$", "MKSTREAM")
    linked.attach()
    linked.wait_caught_up()
    waits = (
        "BLPOP none l 0", "BRPOP l 0", "BLMOVE l m LEFT RIGHT 0", "BRPOPLPUSH l m 0",
        "BLMPOP 0 1 l RIGHT COUNT 2", "BZPOPMIN z 0", "BZPOPMAX z 0", "BZMPOP 0 1 z MAX COUNT 2",
        "XREADGROUP GROUP g c BLOCK 0 STREAMS s >",
    )  # fmt: skip
    with ExitStack() as stack:
        for wait in waits:
            stack.enter_context(closing(RawClient(linked.master.address))).send(*wait.split())
        blocked = str(len(waits))
        wait_until(
            lambda: information(writer, "clients")["blocked_clients"] == blocked, WITHIN_S, "all"
        )
        writer.do("RPUSH", "l", *range(10))
        writer.do("ZADD", "z", *[number // 2 for number in range(20)])
        writer.do("XADD", "s", "*", "f", "v")
    writer.do("FUNCTION", "LOAD", "REPLACE", LIBRARY % ("old", "new"))
    writer.do("SET", "short", 5, "PX", 1)
    wait_until(lambda: writer.value("INCR", "short") == 1, WITHIN_S, "the expiry")
    linked.assert_equal()
    listing = "FUNCTION", "LIST", "WITHCODE"
    assert sorted(linked.reader.value(*listing)) == sorted(writer.value(*listing))
    port = b"%d" % linked.replica.address.port
    offset = writer.value("ROLE")[1]
    wait_until(
        lambda: int(writer.value("ROLE")[2][0][2]) >= offset, WITHIN_S, "the acknowledgement"
    )
    assert [replica[:2] for replica in writer.value("ROLE")[2]] == [[b"127.0.0.1", port]]
    assert writer.pipeline([["SET", "waited", 1], ["WAIT", 1, 0]])[1] == b":1\r\n"


def test_a_replica_keeps_its_copy_when_a_newer_type_appears(linked: Linked) -> None:
    linked.writer.do("SET", "kept", 1)
    linked.attach()
    linked.wait_caught_up()
    linked.writer.do("JSON.SET", "document", "$", "1")
    wait_until(lambda: "repl-json" in linked.replica.output.read_text(), WITHIN_S, "the refusal")
    assert not linked.is_linked() and linked.reader.value("GET", "kept") == b"1"
    linked.writer.do("DEL", "document")
    linked.assert_equal()


@pytest.mark.parametrize("option", ["--rdb", "--functions-rdb"])
def test_redis_starts_from_the_file_of_redis_cli(
    linked: Linked, tmp_path: Path, option: str
) -> None:
    linked.writer.pipeline([["FUNCTION", "LOAD", LIBRARY % ("one", "f")], ["SADD", "s", 1, "a"]])
    port = str(linked.master.address.port)
    command = ["redis-cli", "-p", port, option, str(tmp_path / "dump.rdb")]
    subprocess.run(command, check=True, capture_output=True, timeout=WITHIN_S)
    redis = redis_server(tmp_path)
    redis.start()
    try:
        with closing(RawClient(redis.address)) as client:
            assert client.value("FCALL", "f", 0) == 7
            assert contents(client) == (contents(linked.writer) if option == "--rdb" else {})
    finally:
        redis.kill()


@pytest.mark.parametrize(
    "command",
    [
        "REPLCONF", "REPLCONF capa", "REPLCONF capa eof capa other", "REPLCONF what 1",
        "REPLCONF listening-port x", "REPLCONF listening-port 1", "REPLCONF rdb-only 2",
        "REPLCONF rdb-only x", "REPLCONF rdb-filter-only keys", "PSYNC ? x", "PSYNC ? 1 failover",
        f"REPLCONF ip-address {'a' * 256}", "SYNC now",
    ],
    ids=lambda command: command[:30],
)  # fmt: skip
def test_the_handshake_has_the_replies_of_redis(both2: Both, command: str) -> None:
    both2.do(*command.split())


def test_a_replica_with_too_few_databases_does_not_run(linked: Linked, tmp_path: Path) -> None:
    command = ["redis-server", "--port", str(free_port()), "--databases", "4"]
    command += ["--replicaof", "127.0.0.1", str(linked.master.address.port)]
    ended = subprocess.run(
        command, cwd=tmp_path, capture_output=True, timeout=WITHIN_S, check=False
    )
    assert b"more than 4 databases" in ended.stdout


def test_a_slow_replica_gets_the_last_writes_of_a_stopping_server(tmp_path: Path) -> None:
    """An acknowledgement that arrives after the close would reset the connection."""
    no_pings = "--repl-ping-replica-period", "3600"  # a PING would increase the offset
    master = meridian_server(tmp_path, "--shutdown-timeout", "600", *no_pings)
    master.start()
    with ExitStack() as stack:
        stack.callback(master.kill)
        writer = stack.enter_context(closing(RawClient(master.address)))
        replica = stack.enter_context(socket.socket())
        replica.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        replica.settimeout(WITHIN_S)
        replica.connect(("127.0.0.1", master.address.port))
        replica.sendall(b"PSYNC ? -1\r\n")
        wait_until(lambda: "online" in information(writer).get("slave0", ""), WITHIN_S, "the file")
        writer.pipeline([["SET", "long", "x" * 200_000], ["SET", "last", "write"]])
        offset = int(information(writer)["master_repl_offset"])
        with socket.create_connection(replica.getpeername(), WITHIN_S) as stopping:
            stopping.sendall(b"SHUTDOWN\r\n")
            assert stopping.recv(1) == b""
        data = b""
        while b"last" not in data:
            replica.sendall(b"REPLCONF ACK 0\r\n")
            data += replica.recv(4096) or pytest.fail("the stream has ended early")
        replica.sendall(b"REPLCONF ACK %d\r\n" % offset)
        while replica.recv(4096):  # times out long before shutdown-timeout
            pass
