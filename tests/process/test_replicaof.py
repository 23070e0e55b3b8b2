"""Meridian as a replica of a real redis-server, of Meridian, and of a primary that misbehaves.

`FUZZ_SECONDS` makes the random test try new seeds for that time.
"""

from __future__ import annotations

import os
import resource
import socket
import sys
import time
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection
from itertools import count
from random import Random
from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.both import wait_until
from compat_tests.grammar import GROUPS
from compat_tests.ports import free_port
from compat_tests.raw_client import RawClient
from compat_tests.sequences import contents
from compat_tests.servers import (
    Server,
    meridian_server,
    redis_program,
    redis_server,
)
from compat_tests.test_replicas import (
    FUZZ_S,
    LIBRARY,
    WITHIN_S,
    Linked,
    information,
    large_values,
    long_removals,
    run_random,
)
from meridian_resp.protocol.replies import bulks
from meridian_resp.transfer.encodings import encode_string
from meridian_resp.transfer.payloads import crc64
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from pathlib import Path

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.redis,
    pytest.mark.skipif(redis_program() is None, reason="redis-server is not installed"),
]

OK = b"+OK\r\n"
QUICK_REDIS = "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "16mb"
FIELD = "FIELDS", 1, "f", "v"
HISTORY = b"a" * 40


class Servers:
    """Starts servers and clients, and ends them with the test."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory, self._stack, self._numbers = directory, stack, count()

    def create(self, make: Callable[..., Server], *options: str) -> Server:
        directory = self._directory / str(next(self._numbers))
        directory.mkdir()
        server = make(directory, *options)
        self._stack.callback(server.kill)
        return server

    def start(self, make: Callable[..., Server], *options: str) -> Server:
        server = self.create(make, *options)
        server.start()
        return server

    def client(self, server: Server) -> RawClient:
        return self._stack.enter_context(closing(RawClient(server.address, timeout_s=WITHIN_S)))

    def link(self, primary: Server, replica: Server) -> Linked:
        linked = Linked(primary, replica)
        self._stack.callback(lambda: (linked.writer.close(), linked.reader.close()))
        return linked


def restart(linked: Linked) -> None:
    """Kills the replica, and starts it with `replicaof`."""
    replica = linked.replica
    replica.kill()
    linked.reader.close()
    if "--replicaof" not in replica.command:
        replica.command += ["--replicaof", "127.0.0.1", str(linked.master.address.port)]
    replica.spawn()
    wait_until(lambda: _is_listening(replica), WITHIN_S, "the start")
    linked.reader = RawClient(replica.address, timeout_s=WITHIN_S)


def _is_listening(server: Server) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex((server.address.host, server.address.port))


def wait_for(client: RawClient, field: str, text: str, section: str = "replication") -> None:
    wait_until(lambda: text in information(client, section).get(field, ""), WITHIN_S, field)


@pytest.fixture
def servers(tmp_path: Path) -> Iterator[Servers]:
    with ExitStack() as stack:
        yield Servers(tmp_path, stack)


@pytest.fixture(scope="module")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Linked]:
    with ExitStack() as stack:
        servers = Servers(tmp_path_factory.mktemp("replicaof"), stack)
        yield servers.link(
            servers.start(redis_server, *QUICK_REDIS), servers.start(meridian_server)
        )


@pytest.fixture
def linked(shared: Linked) -> Linked:
    """Redis and Meridian, which are empty and not linked."""
    for client in (shared.reader, shared.writer):
        client.pipeline([["REPLICAOF", "NO", "ONE"], ["FLUSHALL"], ["FUNCTION", "FLUSH"]])
        client.pipeline([["CONFIG", "RESETSTAT"], ["DEBUG", "SET-ACTIVE-EXPIRE", 1]])
        client.do("CONFIG", "SET", "replica-read-only", "yes", "replica-serve-stale-data", "yes")
    return shared


def assert_equal(linked: Linked, note: object = None) -> None:
    """Also fails if the replica has needed a snapshot because of an error."""
    for index in range(16):  # a replica counts expired keys until they are deleted
        linked.writer.do("SELECT", index)
        while len(linked.writer.value("KEYS", "*")) != linked.writer.value("DBSIZE"):
            linked.writer.do("RANDOMKEY")
    linked.writer.do("SELECT", 0)
    linked.wait_caught_up()
    assert "cannot" not in linked.replica.output.read_text(), (note, linked.replica.tail())
    assert _replicated(linked.reader) == _replicated(linked.writer), note


def _replicated(client: RawClient) -> dict[tuple[int, bytes], Any]:
    """Redis 7.0 sends neither the counters of groups nor all consumers without pending entries."""

    def known(item: Any) -> Any:
        if not isinstance(item, list):
            return item
        return [
            known(one)
            for name, one in zip([None, *item], item, strict=False)
            if name not in (b"entries-read", b"lag")
            and not (isinstance(one, list) and one[4:] == [b"pel-count", 0, b"pending", []])
        ]

    return {place: known(list(found)) for place, found in contents(client).items()}


# --- with a real primary ---


@pytest.mark.parametrize(
    "place", ["in memory", pytest.param("on disk", marks=pytest.mark.extended)]
)
def test_random_writes_arrive_despite_broken_links_and_crashes(
    servers: Servers, place: str
) -> None:
    replica = servers.create(meridian_server)
    if place == "on disk":
        options = replica.command[replica.command.index("--port") :]
        replica.command = [sys.executable, "-m", "tests.harness.on_disk", *options]
    replica.start()
    linked = servers.link(servers.start(redis_server, *QUICK_REDIS), replica)
    first = int(os.environ.get("FUZZ_SEED") or time.time()) if FUZZ_S else 0
    deadline = time.monotonic() + FUZZ_S
    for seed in count(first):
        for group in GROUPS:
            run_random(linked, f"{seed} before {group}", group)
        linked.writer.do("CONFIG", "RESETSTAT")
        linked.attach()
        assert_equal(linked, seed)
        broken, killed = Random(seed).sample(list(GROUPS), 2)
        for group in GROUPS:
            linked.writer.do("FLUSHALL")
            run_random(linked, f"{seed} after {group}", group)
            if group == broken:
                assert linked.writer.value("CLIENT", "KILL", "TYPE", "replica") == 1
            if group == killed:
                restart(linked)
            run_random(linked, f"{seed} again {group}", group)
            assert_equal(linked, (seed, group))
        statistics = information(linked.writer, "stats")
        assert (statistics["sync_full"], statistics["sync_partial_ok"]) == ("1", "2"), seed
        if time.monotonic() > deadline:
            return


def test_large_values_and_functions_replace_the_old_data(linked: Linked) -> None:
    writer, reader = linked.writer, linked.reader
    reader.pipeline([["SET", "old", 1], ["FUNCTION", "LOAD", LIBRARY % ("old", "old")]])
    writer.pipeline([*large_values("a"), ["FUNCTION", "LOAD", LIBRARY % ("new", "new")]])
    linked.attach()
    linked.wait_caught_up()
    writer.pipeline([*large_values("b"), *long_removals("b"), ["COPY", "a:hash", "copied"]])
    writer.pipeline([["MULTI"], *long_removals("a"), ["RENAME", "a:set", "renamed"], ["EXEC"]])
    assert_equal(linked)
    assert reader.do("DEBUG", "DIGEST") == writer.do("DEBUG", "DIGEST")
    assert reader.value("FUNCTION", "LIST") == writer.value("FUNCTION", "LIST")


def test_only_the_primary_deletes_an_expired_key(linked: Linked) -> None:
    writer, reader = linked.writer, linked.reader
    writer.do("DEBUG", "SET-ACTIVE-EXPIRE", 0)
    linked.attach()
    linked.wait_caught_up()
    reader.do("CONFIG", "SET", "maxmemory", 1, "maxmemory-policy", "allkeys-lru")
    writer.pipeline([["SET", "k", 5, "PX", 50], ["WAIT", 1, 0]])
    wait_until(lambda: reader.value("GET", "k") is None, 8, "the expiry")
    assert (reader.value("KEYS", "*"), reader.value("RANDOMKEY")) == ([], None)
    reader.do("DEBUG", "SLEEP", "0.3")
    assert reader.value("DBSIZE") == 1
    reader.pipeline([["CONFIG", "SET", "maxmemory", 0], ["REPLICAOF", "NO", "ONE"]])
    wait_until(lambda: reader.value("DBSIZE") == 0, 8, "the deletion")


def test_role_and_info_have_the_form_of_redis(linked: Linked, servers: Servers) -> None:
    other = servers.link(linked.master, servers.start(redis_server))
    for one in (linked, other):
        one.attach()
        one.wait_caught_up()
    ours, theirs = information(linked.reader), information(other.reader)
    assert [name for name in ours if not name.startswith("meridian")] == list(theirs)
    assert linked.reader.value("ROLE")[:4] == other.reader.value("ROLE")[:4]
    assert linked.writer.pipeline([["SET", "k", 1], ["WAIT", 2, 0]])[1] == b":2\r\n"
    for command in ("CONFIG GET replicaof", "CLIENT KILL TYPE master"):
        assert linked.reader.do(*command.split()) == other.reader.do(*command.split())
    wait_for(linked.writer, "sync_partial_ok", "2", "stats")


READ, WRITE = "return redis.call('get', 'k')", "return redis.call('set', 'k', 2)"
STALE = "#!lua flags=no-writes,allow-stale\n"
REFUSALS: list[list[Any]] = [
    *map(str.split, ["GET k", "SET k 2", "PING", "PUBLISH c m", "WAIT 0 0", "FUNCTION FLUSH"]),
    *map(str.split, ["MULTI", "GET k", "EXEC", "MULTI", "DEL k", "EXEC", "MULTI", "TIME"]),
    *map(str.split, ["DISCARD", "BLPOP l 0.01", "REPLICAOF 127.0.0.1 1", "SLAVEOF x 65536"]),
    ["EVAL", f"#!lua\n{READ}", 0],
    ["EVAL", f"#!lua flags=no-writes\n{READ}", 0],
    ["EVAL", STALE + READ, 0],
    ["EVAL", f"{STALE}return 1", 0],
    ["REPLICAOF", "no", "one"],
    ["SET", "k", 3],
]


@pytest.mark.parametrize("stale", ["yes", "no"])
@pytest.mark.parametrize("read_only", ["yes", "no"])
def test_a_replica_refuses_what_redis_refuses(linked: Linked, stale: str, read_only: str) -> None:
    commands: list[list[Any]] = [
        ["CONFIG", "SET", "replica-serve-stale-data", stale, "replica-read-only", read_only],
        ["SET", "k", 1],
        ["REPLICAOF", "127.0.0.1", 1],
        *([["EVAL", READ, 0], ["EVAL", WRITE, 0]] if stale == "yes" else []),
        *REFUSALS,
    ]
    assert linked.reader.pipeline(commands) == linked.writer.pipeline(commands)


def test_blocked_clients_are_closed_as_in_redis(linked: Linked, servers: Servers) -> None:
    replies = []
    for server, client in ((linked.master, linked.writer), (linked.replica, linked.reader)):
        blocked = servers.client(server)
        blocked.send("BLPOP", "l", 0)
        wait_for(client, "blocked_clients", "1", "clients")
        client.do("REPLICAOF", "127.0.0.1", 1)
        replies.append(blocked.read_to_end())
    assert replies[0] == replies[1] and b"UNBLOCKED" in replies[0]


def test_writes_of_the_primary_reach_waiting_clients(linked: Linked, servers: Servers) -> None:
    linked.attach()
    linked.wait_caught_up()
    waiting, subscriber = servers.client(linked.replica), servers.client(linked.replica)
    subscriber.do("SUBSCRIBE", "c")
    waiting.send("XREAD", "BLOCK", 0, "STREAMS", "s", "$")
    wait_for(linked.reader, "blocked_clients", "1", "clients")
    linked.reader.do("WATCH", "s")
    linked.writer.pipeline([["XADD", "s", "1-1", "f", "v"], ["PUBLISH", "c", "news"]])
    assert b"1-1" in waiting.read_reply() and b"news" in subscriber.read_reply()
    assert linked.reader.pipeline([["MULTI"], ["EXEC"]])[1] == b"*-1\r\n"


def test_a_write_of_a_client_replaces_an_expired_key(linked: Linked) -> None:
    reader = linked.reader
    reader.pipeline([["CONFIG", "SET", "replica-read-only", "no"], ["REPLICAOF", "127.0.0.1", 1]])
    reader.pipeline([["RPUSH", "l", "old"], ["PEXPIRE", "l", 1], ["DEBUG", "SLEEP", "0.01"]])
    assert reader.value("SADD", "l", "new") == 1 and reader.value("TTL", "l") == -1


def test_a_starting_replica_is_ready_when_it_is_linked(linked: Linked, servers: Servers) -> None:
    replica = servers.start(meridian_server, "--replicaof", "127.0.0.1", "1")
    port = int(replica.command[replica.command.index("--http-port") + 1])

    def status() -> int:
        with closing(HTTPConnection("127.0.0.1", port, timeout=WITHIN_S)) as connection:
            with suppress(ConnectionRefusedError):
                connection.request("GET", "/readyz")
                return connection.getresponse().status
            return 0

    wait_until(lambda: status() == 503, WITHIN_S, "the refusal")
    servers.client(replica).do("REPLICAOF", "127.0.0.1", linked.master.address.port)
    wait_until(lambda: status() == 200, WITHIN_S, "the link")


def test_a_server_does_not_replicate_itself(linked: Linked) -> None:
    linked.reader.pipeline(
        [["SET", "k", 1], ["SLAVEOF", "localhost", linked.replica.address.port]]
    )
    wait_for(linked.reader, "meridian_link_error", "is a replica itself")
    assert linked.reader.value("GET", "k") == b"1"


@pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)
def test_meridian_replicates_meridian_with_a_user_and_tls(
    servers: Servers, tmp_path: Path
) -> None:
    files = Authority(tmp_path).sign("server")
    tls = ["--tls-cert-file", str(files.certificate), "--tls-key-file", str(files.key)]
    tls += ["--tls-ca-cert-file", str(files.authority)]
    port = str(free_port())
    linked = servers.link(
        servers.start(meridian_server, *tls, "--tls-port", port),
        servers.start(meridian_server, *tls, "--tls-replication", "yes", "--masteruser", "copy"),
    )
    writer, reader = linked.writer, linked.reader
    writer.do("ACL", "SETUSER", "copy", "on", ">secret", "+psync", "+replconf")
    writer.do("JSON.SET", "document", "$", "[1]")
    reader.pipeline([["CONFIG", "SET", "masterauth", "wrong"], ["REPLICAOF", "127.0.0.1", port]])
    wait_for(reader, "meridian_link_error", "WRONGPASS")
    reader.do("CONFIG", "SET", "masterauth", "secret")
    linked.wait_caught_up()
    writer.pipeline([["JSON.ARRAPPEND", "document", "$", 2], ["HSETEX", "h", "EX", 999, *FIELD]])
    for group in GROUPS:
        run_random(linked, group, group)
    assert writer.value("WAIT", 1, 0) == 1
    linked.assert_equal()
    assert information(writer, "stats")["sync_full"] == "1"


# --- with a primary that sends what the test says ---


def rdb_file(*records: bytes) -> bytes:
    data = b"".join([b"REDIS0010", *records, b"\xff"])
    return data + crc64()(data, 0).to_bytes(8, "little")


def string(key: bytes) -> bytes:
    return b"\0" + encode_string(key) + b"\x01v"


class Scripted:
    """A primary without data of its own, and a client of its replica."""

    def __init__(self, servers: Servers, listener: socket.socket) -> None:
        self._servers, self._listener = servers, listener
        self.replica = servers.start(meridian_server)
        self.reader = servers.client(self.replica)
        self.address = "127.0.0.1", listener.getsockname()[1]
        self.peer = socket.socket()
        self.offset = 0

    def connect(self) -> None:
        self.peer.close()
        self.peer = self._listener.accept()[0]
        self.peer.settimeout(WITHIN_S)

    def accept(self) -> list[bytes]:
        """Answers the handshake; returns the arguments of PSYNC."""
        self.connect()
        while b"PSYNC" not in (request := self.peer.recv(999)):
            if not request:  # of an earlier attempt
                return self.accept()
            self.peer.sendall(OK)
        return request.split(b"\r\n")[4::2]

    def send_file(self, file: bytes, length: int | None = None) -> None:
        self.offset = 100
        self.peer.sendall(b"+FULLRESYNC %b 100\r\n$%d\r\n" % (HISTORY, length or len(file)) + file)

    def attach(self, *records: bytes) -> None:
        self.reader.pipeline([["REPLICAOF", "NO", "ONE"], ["REPLICAOF", *self.address]])
        assert self.accept() == [b"?", b"-1"]
        self.send_file(rdb_file(*records))
        wait_for(self.reader, "master_link_status", "up")

    def send(self, *commands: str) -> None:
        data = b"".join([bulks(command.encode().split()) for command in commands])
        self.offset += len(data)
        self.peer.sendall(data)

    def wait_acknowledged(self) -> None:
        data = b""
        while not data.endswith(b"\r\n%d\r\n" % self.offset):
            data += self.peer.recv(999) or pytest.fail(self.replica.tail())

    def crash(self, *options: str) -> None:
        self.replica.kill()
        usual = list(self.replica.command)
        self.replica.command += options
        self.replica.start()
        self.replica.command = usual
        self.reader = self._servers.client(self.replica)

    def keys(self) -> list[bytes]:
        return sorted(self.reader.value("KEYS", "*"))


@pytest.fixture(scope="module")
def scripted(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Scripted]:
    with ExitStack() as stack:
        listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        listener.settimeout(WITHIN_S)
        primary = Scripted(Servers(tmp_path_factory.mktemp("scripted"), stack), listener)
        yield primary
        primary.peer.close()


MODULE = b"\x07\x01m\x81\x45\xe2\x52\x38\xdf\x91\x2c\x09\x02\x07\0"


@pytest.mark.parametrize(
    ("file", "reason"),
    [
        (rdb_file(string(b"new"))[:-1] + b"?", "checksum"),
        (rdb_file(string(b"new"), string(b"k" * 600)), "key is too long"),
        (rdb_file(string(b"new"), MODULE), "module type"),
        (rdb_file(string(b"new"), b"\xfe\x20", string(b"far")), "option databases"),
        (rdb_file(string(b"new"), b"\xf5\x03bad"), "libraries"),
        # The limit applies before the end of the file, or endless libraries would fill the memory.
        (rdb_file(*[b"\xf5" + encode_string(bytes(600_000))] * 2)[:-1], "libraries exceed"),
    ],
    ids=lambda value: value if isinstance(value, str) else "",
)
def test_a_snapshot_that_cannot_be_loaded_changes_nothing(
    scripted: Scripted, file: bytes, reason: str
) -> None:
    scripted.attach(string(b"old"))
    scripted.reader.do("REPLICAOF", "localhost", scripted.address[1])
    assert scripted.accept() == [HISTORY, b"101"]
    scripted.send_file(file)
    wait_for(scripted.reader, "meridian_link_error", reason)
    assert information(scripted.reader)["slave_priority"] == "0"
    assert scripted.keys() == [b"old"] and reason in scripted.replica.output.read_text()


def test_a_promotion_during_a_load_leaves_the_old_data(scripted: Scripted) -> None:
    scripted.attach(string(b"old"))
    scripted.reader.do("REPLICAOF", "localhost", scripted.address[1])
    scripted.accept()
    before = int(information(scripted.reader, "persistence")["rdb_changes_since_last_save"])
    scripted.send_file(rdb_file(*[string(b"%d" % number) for number in range(200_000)]))

    def has_begun() -> bool:
        fields = information(scripted.reader, "persistence")
        return int(fields["rdb_changes_since_last_save"]) > before + 1000

    wait_until(has_begun, WITHIN_S, "the load")
    assert scripted.reader.do("GET", "1").startswith(b"-LOADING")
    assert information(scripted.reader)["slave_priority"] == "0"
    assert scripted.reader.do("REPLICAOF", "NO", "ONE") == OK
    assert scripted.keys() == [b"old"] and scripted.reader.value("DBSIZE") == 1
    # The next database does not get a keyspace id that the load has used.
    scripted.reader.pipeline([["FLUSHALL"], ["SET", "own", 1]])
    assert scripted.keys() == [b"own"]


@pytest.mark.parametrize(
    ("command", "reason"),
    [
        ("BF.ADD filter x", "does not have the command"),
        ("CONFIG SET requirepass x", "only the effects"),
        ("LPUSH old x", "WRONGTYPE"),
        ("SELECT 99", "out of range"),
        (f"SET {'k' * 600} v", "key is too long"),
    ],
    ids=lambda value: value[:12],
)
def test_a_transaction_with_an_error_ends_the_link_and_has_no_effect(
    scripted: Scripted, command: str, reason: str
) -> None:
    scripted.attach(string(b"old"))
    scripted.send("MULTI", "SET half 1", "SWAPDB 1 2", command, "EXEC", "SET later 1")
    wait_for(scripted.reader, "meridian_link_error", reason)
    fields = information(scripted.reader)
    assert (fields["master_link_status"], fields["slave_priority"]) == ("down", "0")
    assert scripted.keys() == [b"old"]
    if reason == "WRONGTYPE":
        assert scripted.accept() == [b"?", b"-1"]


def test_a_restart_continues_after_the_last_whole_transaction(scripted: Scripted) -> None:
    scripted.attach()
    scripted.send("SELECT 3", "INCR n", "REPLCONF GETACK *")
    scripted.wait_acknowledged()
    whole = scripted.offset
    scripted.send("MULTI", "INCR n")
    wait_for(scripted.reader, "slave_read_repl_offset", str(scripted.offset))
    scripted.crash("--replicaof", *map(str, scripted.address))
    assert scripted.accept() == [HISTORY, b"%d" % (whole + 1)]
    scripted.peer.sendall(b"+CONTINUE %b\r\n" % (b"b" * 40))
    scripted.offset = whole
    scripted.send("MULTI", "INCR n", "INCR n", "EXEC")
    scripted.wait_acknowledged()
    assert scripted.reader.pipeline([["SELECT", 3], ["GET", "n"], ["RESET"]])[1] == b"$1\r\n3\r\n"
    assert information(scripted.reader)["master_replid"] == "b" * 40


def test_late_commands_find_keys_and_fields_that_have_expired_here(scripted: Scripted) -> None:
    scripted.attach(b"\xfc" + (5000).to_bytes(8, "little") + string(b"loaded"))
    scripted.send("SET n 1", "PEXPIREAT n 5000", "HSET h f 1 g 2", "HPEXPIREAT h 5000 FIELDS 1 f")
    scripted.wait_acknowledged()
    assert scripted.keys() == [b"h"] and scripted.reader.value("HKEYS", "h") == [b"g"]
    scripted.send("INCR n", "PERSIST n", "PERSIST loaded", "HPERSIST h FIELDS 1 f")
    scripted.wait_acknowledged()
    assert scripted.reader.value("MGET", "n", "loaded") == [b"2", b"v"]
    assert scripted.reader.value("HMGET", "h", "f", "g") == [b"1", b"2"]


def test_a_write_that_the_disk_refuses_is_not_acknowledged(scripted: Scripted) -> None:
    scripted.attach(string(b"old"))
    assert scripted.replica.process is not None
    pid, limit = scripted.replica.process.pid, resource.RLIMIT_FSIZE
    scripted.send(f"SET filler {'x' * 100_000}")
    scripted.wait_acknowledged()
    whole, usual = scripted.offset, resource.prlimit(pid, limit)
    resource.prlimit(pid, limit, (50_000, usual[1]))
    scripted.send("INCR n")
    wait_for(scripted.reader, "meridian_link_error", "cannot write to the log")
    assert information(scripted.reader)["slave_priority"] == "0"
    assert b"%d" % scripted.offset not in b"".join(iter(lambda: scripted.peer.recv(999), b""))
    resource.prlimit(pid, limit, usual)
    assert scripted.accept() == [HISTORY, b"%d" % (whole + 1)]
    scripted.peer.sendall(b"+CONTINUE\r\n" + bulks([b"INCR", b"n"]))
    scripted.wait_acknowledged()
    assert scripted.reader.value("GET", "n") == b"1"


def test_a_stream_with_other_bytes_than_commands_needs_a_snapshot(scripted: Scripted) -> None:
    scripted.attach()
    scripted.peer.sendall(b"+OK\r\n")
    assert scripted.accept() == [b"?", b"-1"]
    assert "other than a command" in information(scripted.reader)["meridian_link_error"]


def test_a_silent_primary_times_out(scripted: Scripted) -> None:
    scripted.reader.do("CONFIG", "SET", "repl-timeout", 1)
    scripted.attach()
    scripted.reader.do("CONFIG", "SET", "repl-timeout", 60)
    wait_for(scripted.reader, "meridian_link_error", "has sent nothing")
    assert information(scripted.reader)["slave_priority"] == "100"


def test_a_replica_with_writes_of_its_own_asks_for_a_snapshot(scripted: Scripted) -> None:
    scripted.attach()
    writable = ["CONFIG", "SET", "replica-read-only"]
    scripted.reader.pipeline([[*writable, "no"], ["SET", "own", 1], [*writable, "yes"]])
    scripted.send("SET later 1")
    scripted.wait_acknowledged()
    assert scripted.accept() == [b"?", b"-1"]
    scripted.send_file(rdb_file())
    scripted.wait_acknowledged()
    assert scripted.accept() == [HISTORY, b"101"]


def test_an_error_that_repeats_the_password_is_not_shown(scripted: Scripted) -> None:
    scripted.attach()
    scripted.reader.do("CONFIG", "SET", "masterauth", "hunter2")
    scripted.connect()
    assert b"hunter2" in scripted.peer.recv(999)
    scripted.reader.do("CONFIG", "SET", "masterauth", "")
    scripted.peer.sendall(b"-ERR unknown command 'AUTH', with args beginning with: 'hunter2' \r\n")
    wait_for(scripted.reader, "meridian_link_error", "refused AUTH: ERR unknown command")
    assert "hunter2" not in f"{information(scripted.reader)} {scripted.replica.tail()}"


def test_a_promotion_logs_what_it_discards(scripted: Scripted) -> None:
    scripted.attach()
    scripted.send("MULTI", "SET k v")
    wait_for(scripted.reader, "slave_read_repl_offset", str(scripted.offset))
    scripted.reader.do("REPLICAOF", "NO", "ONE")
    text = f"{scripted.offset - 100} bytes of commands were received but not applied"
    wait_until(lambda: text in scripted.replica.tail(), 5, "the warning")


# --- search indexes ---


def test_indexes_reach_a_meridian_replica_and_do_not_disturb_a_redis(servers: Servers) -> None:
    primary = servers.start(meridian_server)
    linked = servers.link(primary, servers.start(meridian_server))
    other = servers.link(primary, servers.start(redis_server))
    writer, reader = linked.writer, linked.reader

    def create(name: str) -> list[Any]:
        return ["FT.CREATE", name, "PREFIX", 1, name, "SCHEMA", "n", "TAG"]

    reader.do(*create("own"))
    writer.pipeline([create("a"), *[["HSET", key, "n", 1] for key in ("a1", "b1", "b2")]])
    for one in (linked, other):
        one.attach()
        one.wait_caught_up()
    assert reader.value("FT._LIST") == [b"a"]
    assert reader.value("FT.SEARCH", "a", "*", "NOCONTENT") == [1, b"a1"]
    writer.pipeline([create("b"), ["FT.ALIASADD", "alias", "b"], ["FT.DROPINDEX", "a", "DD"]])
    other.assert_equal()
    linked.wait_caught_up()
    assert information(writer, "stats")["sync_full"] == "2"
    assert reader.pipeline([["REPLICAOF", "NO", "ONE"], ["DBSIZE"]]) == [OK, b":2\r\n"]
    assert reader.value("FT._LIST") == [b"b"]
    assert reader.value("FT.SEARCH", "alias", "*", "NOCONTENT") == [2, b"b1", b"b2"]
