"""Which servers continue without a snapshot after a replica has become the primary."""

import socket
from contextlib import ExitStack
from typing import TYPE_CHECKING

import pytest

from compat_tests.grammar import GROUPS
from compat_tests.servers import meridian_server, redis_server
from compat_tests.test_replicas import Linked, information, run_random
from tests.harness.replica_processes import MARKS, Servers

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = MARKS


class Group:
    """Three Meridian servers and a Redis."""

    def __init__(self, servers: Servers) -> None:
        self.servers = servers
        quiet = "--repl-ping-replica-period", "9999"  # a PING would put the old primary ahead
        self.all = [servers.create(meridian_server, *quiet) for _ in range(3)]
        self.all.append(servers.create(redis_server, *quiet, "--repl-diskless-sync-delay", "0"))
        for server in self.all:
            server.spawn()
        for server in self.all:
            server.wait_ready()
        self.clients = [servers.client(server) for server in self.all]

    def follow(self, replica: int, primary: int) -> Linked:
        self.clients[replica].do("REPLICAOF", "127.0.0.1", self.all[primary].address.port)
        return self.servers.link(self.all[primary], self.all[replica])

    def lead(self, primary: int, *replicas: int) -> list[Linked]:
        """Makes the servers equal, with a new history."""
        for client in self.clients:
            client.pipeline([["REPLICAOF", "NO", "ONE"], ["FLUSHALL"]])
        links = [self.follow(replica, primary) for replica in replicas]
        for linked in links:
            linked.wait_caught_up()
        return links

    def promote(self, number: int) -> None:
        self.clients[number].pipeline([["REPLICAOF", "NO", "ONE"], ["CONFIG", "RESETSTAT"]])

    def is_continued(self, replica: int, primary: int) -> bool:
        """Links two servers, and requires that they become equal."""
        before = information(self.clients[primary], "stats")["sync_full"]
        self.follow(replica, primary).assert_equal()
        return information(self.clients[primary], "stats")["sync_full"] == before


@pytest.fixture(scope="module")
def group(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Group]:
    with ExitStack() as stack:
        yield Group(Servers(tmp_path_factory.mktemp("promotions"), stack))


def test_a_lagging_replica_and_the_old_primary_continue(group: Group) -> None:
    linked, _ = group.lead(0, 1, 2)
    old, new, lagging = 0, 1, 2
    for turn in range(3):
        group.clients[lagging].do("REPLICAOF", "127.0.0.1", 1)
        for name in GROUPS[turn::3]:
            run_random(linked, f"before {name}", name)
        linked.assert_equal()
        former = information(group.clients[old])
        group.promote(new)
        fields = information(group.clients[new])
        assert fields["master_replid2"] == former["master_replid"] != fields["master_replid"]
        assert int(fields["second_repl_offset"]) == int(former["master_repl_offset"]) + 1
        group.clients[new].pipeline([["SELECT", turn], ["INCR", "turns"], ["SELECT", 0]])
        assert group.is_continued(old, new) and group.is_continued(lagging, new)
        assert group.clients[new].value("WAIT", 2, 0) == 2
        old, new, lagging = new, lagging, old
        linked = group.follow(new, old)


def test_servers_that_are_ahead_get_a_snapshot(group: Group) -> None:
    _, ahead = group.lead(0, 1, 2)
    group.promote(1)
    group.clients[0].do("SET", "lost", 1)
    ahead.wait_caught_up()
    group.clients[1].do("SET", "kept", bytes(1000))
    assert not group.is_continued(0, 1) and not group.is_continued(2, 1)


def test_writes_outside_of_the_stream_cause_a_snapshot(group: Group) -> None:
    group.lead(0, 1, 2)
    group.promote(1)
    demotion = ["REPLICAOF", "127.0.0.1", group.all[1].address.port]
    group.clients[0].pipeline([["MULTI"], demotion, ["SET", "late", 1], ["EXEC"]])
    group.follow(0, 1).assert_equal()
    assert group.is_continued(2, 1)
    writable = ["CONFIG", "SET", "replica-read-only"]
    group.clients[2].pipeline([[*writable, "no"], ["SET", "own", 1], [*writable, "yes"]])
    group.promote(2)
    assert not group.is_continued(0, 2)


def test_after_redis_only_meridian_continues_and_gets_the_indexes(group: Group) -> None:
    group.lead(3)
    group.clients[1].do("FT.CREATE", "own", "SCHEMA", "n", "TAG")
    for number in (1, 2):
        group.follow(number, 3).wait_caught_up()
    group.promote(1)
    assert group.is_continued(2, 1) and not group.is_continued(3, 1)
    assert group.clients[2].value("FT._LIST") == [b"own"]
    group.promote(3)
    group.clients[3].do("SET", "from", "redis")
    assert group.is_continued(1, 3) and group.is_continued(2, 3)


@pytest.mark.parametrize("early", [[1], []], ids=["linked before", "linked in the pause"])
def test_fields_that_have_expired_during_a_pause_cause_a_snapshot(
    group: Group, early: list[int]
) -> None:
    """The old primary has removed such a field from its cache, but not from its log."""
    old, new, *_ = group.clients
    old.pipeline([["REPLICAOF", "NO", "ONE"], ["REPLICAOF", "127.0.0.1", 1]])  # ends its stream
    group.lead(0, *early)
    old.pipeline([["DEBUG", "SET-ACTIVE-EXPIRE", 0], ["HSET", "h", "f", 1, "g", 2]])
    old.pipeline([["EXPIRE", "h", 9999], ["HPEXPIRE", "h", 1, "FIELDS", 1, "f"]])
    old.pipeline([["DEBUG", "SLEEP", "0.002"], ["CLIENT", "PAUSE", 999_000, "WRITE"]])
    assert old.value("HKEYS", "h") == [b"g"]
    group.follow(1, 0).wait_caught_up()
    group.promote(1)
    new.do("HKEYS", "h")
    linked = group.follow(0, 1)
    old.pipeline([["CLIENT", "UNPAUSE"], ["DEBUG", "SET-ACTIVE-EXPIRE", 1]])
    linked.wait_caught_up()
    old.do("DEBUG", "RELOAD")
    new.pipeline([["HDEL", "h", "g"], ["HSET", "h", "without", "expiry"]])
    linked.wait_caught_up()
    assert old.value("TTL", "h") == -1


def test_an_old_primary_asks_for_a_snapshot_if_its_first_command_fails(group: Group) -> None:
    group.lead(0, 1)
    group.promote(1)
    old, new, key = *group.clients[:2], "k" * 600
    new.do("CONFIG", "SET", "key-size-max-bytes", 1000)
    assert new.pipeline([["SET", key, 1], ["DEL", key]])[1] == b":1\r\n"
    old.do("CONFIG", "SET", "tick-time-max-us", 1_000_000)  # so that one tick has all commands
    assert not group.is_continued(0, 1)


def test_a_command_that_outlasts_the_demotion_causes_a_snapshot(group: Group) -> None:
    (linked,), old = group.lead(0, 1), group.clients[0]
    old.do("SET", "moved", 1)
    linked.wait_caught_up()
    with socket.create_server(("127.0.0.1", 0)) as listener:
        linked.writer.send("MIGRATE", *listener.getsockname(), "moved", 0, 999_000)
        with listener.accept()[0] as target:
            group.promote(1)
            linked, migrating = group.follow(0, 1), linked.writer
            linked.wait_caught_up()
            target.sendall(b"+OK\r\n" * 2)
            assert migrating.read_reply().startswith(b"-TRYAGAIN")
    linked.assert_equal()
