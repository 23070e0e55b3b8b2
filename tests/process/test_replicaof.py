"""Meridian as a replica of a real redis-server, and of Meridian.

`FUZZ_SECONDS` makes the random test try new seeds for that time.
"""

import os
import subprocess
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
    meridian_server,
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
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority
from tests.harness.replica_processes import MARKS, Servers, restart, wait_for

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

pytestmark = MARKS

OK = b"+OK\r\n"
QUICK_REDIS = "--repl-diskless-sync-delay", "0", "--repl-backlog-size", "16mb"
FIELD = "FIELDS", 1, "f", "v"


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
    wait_until(lambda: reader.value("GET", "k") is None, 60, "the expiry")
    assert (reader.value("KEYS", "*"), reader.value("RANDOMKEY")) == ([], None)
    reader.do("DEBUG", "SLEEP", "0.3")
    assert reader.value("DBSIZE") == 1
    reader.pipeline([["CONFIG", "SET", "maxmemory", 0], ["REPLICAOF", "NO", "ONE"]])
    wait_until(lambda: reader.value("DBSIZE") == 0, 60, "the deletion")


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


def test_redis_cli_gets_a_file_only_while_the_link_is_up(linked: Linked, tmp_path: Path) -> None:
    """An old or empty file must not replace the last good backup."""
    file = tmp_path / "dump.rdb"
    command = ["redis-cli", "-p", str(linked.replica.address.port), "--rdb", str(file)]
    linked.writer.do("SET", "saved", 1)
    linked.attach()
    linked.wait_caught_up()
    subprocess.run(command, check=True, capture_output=True, timeout=WITHIN_S)
    linked.reader.do("REPLICAOF", "127.0.0.1", free_port())
    refused = subprocess.run(command, check=False, capture_output=True, timeout=WITHIN_S)
    assert refused.returncode == 1 and b"NOMASTERLINK" in refused.stderr
    assert b"saved" in file.read_bytes()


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
    # The replica has no TLS port. Sentinel connects to the port that it announces.
    assert f",port={linked.replica.address.port}," in information(writer, "replication")["slave0"]


@pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)
def test_config_set_checks_the_tls_files_of_a_replica(servers: Servers, tmp_path: Path) -> None:
    authority = str(Authority(tmp_path).sign("server").authority)
    client = servers.client(servers.start(meridian_server))

    def is_refused(*pairs: str) -> bool:
        return b"Unable to update TLS" in client.do("CONFIG", "SET", *pairs)

    assert is_refused("tls-replication", "yes")
    assert not is_refused("tls-replication", "yes", "tls-ca-cert-file", authority)
    assert is_refused("tls-ca-cert-file", str(tmp_path / "missing"))
    assert is_refused("tls-cert-file", authority, "tls-key-file", authority)
    assert client.value("CONFIG", "GET", "tls-ca-cert-file")[1] == authority.encode()


def test_a_snapshot_may_have_a_string_of_the_greatest_length(servers: Servers) -> None:
    options = "--proto-max-bulk-len", "1mb"
    linked = servers.link(*[servers.start(meridian_server, *options) for _ in range(2)])
    linked.writer.do("SETBIT", "k", (8 << 20) - 1, 1)
    linked.attach()
    linked.wait_caught_up()
    assert linked.reader.value("STRLEN", "k") == 1 << 20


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
