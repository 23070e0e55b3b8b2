"""Meridian as a replica of a primary that sends what the test says, also wrong things."""

import resource
import socket
from contextlib import ExitStack, closing
from typing import TYPE_CHECKING

import pytest

from compat_tests.both import wait_until
from compat_tests.servers import (
    meridian_server,
)
from compat_tests.test_replicas import (
    WITHIN_S,
    information,
)
from meridian_resp.protocol.replies import bulks
from meridian_resp.transfer.encodings import encode_string
from meridian_resp.transfer.payloads import crc64
from tests.harness.replica_processes import MARKS, Servers, wait_for

if TYPE_CHECKING:
    from collections.abc import Iterator

    from compat_tests.raw_client import RawClient

pytestmark = MARKS

OK = b"+OK\r\n"
HISTORY = b"a" * 40
TIMEOUT = "replica-promotion-timeout"


def rdb_file(*records: bytes) -> bytes:
    data = b"".join([b"REDIS0010", *records, b"\xff"])
    return data + crc64(data, 0).to_bytes(8, "little")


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
        assert self.accept()[0] != HISTORY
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

    def read_to_end(self) -> bytes:
        return b"".join(iter(lambda: self.peer.recv(999), b""))

    def client(self) -> RawClient:
        return self._servers.client(self.replica)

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


def test_a_pause_delays_the_commands_of_a_primary_but_not_its_snapshot(scripted: Scripted) -> None:
    scripted.attach(string(b"old"))
    scripted.reader.do("CLIENT", "PAUSE", 999_000, "WRITE")
    try:
        scripted.attach(string(b"new"))
        scripted.send("SET later v")
        wait_for(scripted.reader, "slave_read_repl_offset", str(scripted.offset))
        assert scripted.keys() == [b"new"]
    finally:
        scripted.reader.do("CLIENT", "UNPAUSE")
    scripted.wait_acknowledged()
    assert scripted.keys() == [b"later", b"new"]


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
    assert b"%d" % scripted.offset not in scripted.read_to_end()
    resource.prlimit(pid, limit, usual)
    assert scripted.accept() == [HISTORY, b"%d" % (whole + 1)]
    scripted.peer.sendall(b"+CONTINUE\r\n" + bulks([b"INCR", b"n"]))
    scripted.wait_acknowledged()
    assert scripted.reader.value("GET", "n") == b"1"


def test_a_snapshot_is_not_acknowledged_before_it_is_loaded(scripted: Scripted) -> None:
    scripted.attach()
    scripted.accept()
    scripted.send_file(rdb_file(*[string(b"%d" % number) for number in range(20_000)]))
    assert scripted.peer.recv(999).startswith(bulks([b"REPLCONF", b"ACK", b"0"]))
    scripted.wait_acknowledged()


def test_a_stream_with_other_bytes_than_commands_needs_a_snapshot(scripted: Scripted) -> None:
    scripted.attach()
    scripted.peer.sendall(b"+OK\r\n")
    assert scripted.accept() == [b"?", b"-1"]
    assert "other than a command" in information(scripted.reader)["meridian_link_error"]


def test_a_silent_primary_times_out(scripted: Scripted) -> None:
    scripted.reader.do("CONFIG", "SET", "repl-timeout", 3600)
    scripted.attach()
    scripted.reader.do("CONFIG", "SET", "repl-timeout", 4)  # also for the open link
    wait_for(scripted.reader, "meridian_link_error", "has sent nothing for 4 s")
    scripted.reader.do("CONFIG", "SET", "repl-timeout", 60)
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


@pytest.mark.parametrize(
    "promotion", ["REPLICAOF NO ONE", "MULTI; SLAVEOF no one; CLIENT KILL TYPE pubsub; EXEC"]
)
def test_a_promotion_applies_what_was_received(scripted: Scripted, promotion: str) -> None:
    scripted.attach()
    reader, promoter = scripted.reader, scripted.client()
    reader.pipeline([["CONFIG", "SET", TIMEOUT, 999], ["CLIENT", "PAUSE", 999_000, "WRITE"]])
    scripted.send(*["INCR n"] * 2000, "MULTI", "INCR n")
    wait_for(reader, "slave_read_repl_offset", str(scripted.offset))
    commands = [*promotion.split("; "), "GET n"]
    for command in commands:
        promoter.send(*command.split())
    scripted.read_to_end()
    assert information(reader)["role"] == "slave"
    reader.do("CLIENT", "UNPAUSE")
    assert [promoter.read_reply() for _ in commands][-1] == b"$4\r\n2000\r\n"
    assert information(reader)["role"] == "master"


def test_a_promotion_that_waits_outlives_its_client(scripted: Scripted) -> None:
    """Sentinel closes a connection on which it gets no reply."""
    scripted.attach()
    scripted.reader.do("CONFIG", "SET", TIMEOUT, 999)
    scripted.send(*["INCR n"] * 20_000)
    wait_for(scripted.reader, "slave_read_repl_offset", str(scripted.offset))
    with closing(scripted.client()) as promoter:
        promoter.send("REPLICAOF", "NO", "ONE")
    wait_for(scripted.reader, "role", "master")
    assert scripted.reader.value("GET", "n") == b"20000"


@pytest.mark.parametrize("timeout_s", [0, 1])
def test_a_late_promotion_discards_nothing_that_was_reported(
    scripted: Scripted, timeout_s: int
) -> None:
    scripted.attach()
    reader = scripted.reader
    scripted.send("SET applied 1")
    scripted.wait_acknowledged()
    applied = scripted.offset
    reader.pipeline([["CONFIG", "SET", TIMEOUT, timeout_s], ["CLIENT", "PAUSE", 999_000, "WRITE"]])
    scripted.send(f"SET discarded {'x' * timeout_s}x", "REPLCONF GETACK *")
    wait_for(reader, "slave_read_repl_offset", str(scripted.offset))
    assert int(information(reader)["slave_repl_offset"]) == reader.value("ROLE")[4] == applied
    assert reader.pipeline([["REPLICAOF", "NO", "ONE"], ["CLIENT", "UNPAUSE"]]) == [OK, OK]
    assert scripted.keys() == [b"applied"]
    assert not scripted.read_to_end().replace(bulks([b"REPLCONF", b"ACK", b"%d" % applied]), b"")
    text = f"{scripted.offset - applied} bytes of commands were received but not applied"
    wait_until(lambda: text in scripted.replica.tail(), WITHIN_S, "the warning")


def test_a_promotion_logs_what_it_discards(scripted: Scripted) -> None:
    scripted.attach()
    scripted.send("MULTI", "SET k v")
    wait_for(scripted.reader, "slave_read_repl_offset", str(scripted.offset))
    scripted.reader.do("REPLICAOF", "NO", "ONE")
    text = f"{scripted.offset - 100} bytes of commands were received but not applied"
    wait_until(lambda: text in scripted.replica.tail(), WITHIN_S, "the warning")
