"""Redis and Meridian replicas continue from the backlog of a Meridian primary.

`FUZZ_SECONDS` makes the random test try new seeds for that time.
"""

import os
import shutil
import time
from contextlib import ExitStack
from itertools import count
from random import Random
from typing import TYPE_CHECKING

import pytest

from compat_tests.grammar import GROUPS
from compat_tests.servers import meridian_server, redis_server
from compat_tests.test_replicas import FUZZ_S, information, run_random
from tests.harness.replica_processes import MARKS, Servers, restart

if TYPE_CHECKING:
    from collections.abc import Iterator

pytestmark = MARKS


class Group:
    """A primary with a Meridian and a Redis replica, each behind a proxy."""

    def __init__(self, servers: Servers) -> None:
        self.servers, self.primary = servers, servers.start(meridian_server)
        self.proxies = [servers.proxy(self.primary) for _ in range(2)]
        self.links = [
            servers.link(
                self.primary, servers.start(make, "--replicaof", "127.0.0.1", str(proxy.port))
            )
            for make, proxy in zip((meridian_server, redis_server), self.proxies, strict=True)
        ]

    def write(self, seed: object, group: str) -> None:
        run_random(self.links[0], f"{seed} {group}", group)

    def set_open(self, *, is_open: bool) -> None:
        for proxy in self.proxies:
            proxy.is_open = is_open
        if not is_open:
            self.links[0].writer.do("CLIENT", "KILL", "TYPE", "replica")

    def syncs_until_equal(self, note: object = None) -> list[int]:
        """Returns the full, the partial and the refused syncs since the last call."""
        for linked in self.links:
            linked.assert_equal(note)
        writer = self.links[0].writer
        fields = information(writer, "stats")
        writer.do("CONFIG", "RESETSTAT")
        return [int(fields[f"sync_{name}"]) for name in ("full", "partial_ok", "partial_err")]


@pytest.fixture(scope="module")
def group(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Group]:
    with ExitStack() as stack:
        started = Group(Servers(tmp_path_factory.mktemp("partial"), stack))
        assert started.syncs_until_equal()[:2] == [2, 0]
        yield started


def test_random_writes_arrive_although_links_are_cut_at_any_byte(group: Group) -> None:
    first = int(os.environ.get("FUZZ_SEED") or time.time()) if FUZZ_S else 0
    deadline, writer = time.monotonic() + FUZZ_S, group.links[0].writer
    for seed in count(first):
        random = Random(seed)
        names = random.sample(GROUPS, len(GROUPS))
        for part in (names[:4], names[4:8], names[8:]):
            writer.do("FLUSHALL", "ASYNC")  # Redis 8 forgets its offset if a cut is in a flush
            for proxy in group.proxies:  # the second cut is in the bytes of the backlog
                proxy.cuts += random.randrange(3000), random.randrange(200, 2000)
            for name in part:
                group.write(seed, name)
            writer.do("PUBLISH", "filler", bytes(5000))
            assert group.syncs_until_equal((seed, part)) == [0, 4, 0], seed
        if time.monotonic() > deadline:
            return


def test_replicas_continue_after_they_were_killed(group: Group) -> None:
    group.links[1].reader.do("SAVE")  # Redis stores its offset in the file
    group.write("before", "lists")
    for linked in group.links:
        restart(linked)
        group.write("after", "lists")
        linked.replica.wait_ready()
    assert group.syncs_until_equal() == [0, 2, 0]


def test_replicas_get_a_snapshot_if_the_backlog_has_overflowed(group: Group) -> None:
    writer = group.links[0].writer
    writer.do("CONFIG", "SET", "repl-backlog-size", "16kb")
    group.set_open(is_open=False)
    for _ in range(10):
        writer.do("APPEND", "overflow", bytes(10_000))
    group.set_open(is_open=True)
    assert group.syncs_until_equal() == [2, 0, 2]
    writer.do("CONFIG", "SET", "repl-backlog-size", "16mb")


def test_no_replica_continues_after_the_primary_has_lost_writes(group: Group) -> None:
    meridian, redis = group.links
    meridian.writer.do("RPUSH", "history", "lost")
    group.syncs_until_equal()
    group.proxies[0].is_open = False
    group.primary.kill()
    shutil.rmtree(group.primary.directory)
    group.primary.directory.mkdir()
    group.primary.start()
    for linked in group.links:
        linked.writer.close()
        linked.writer = group.servers.client(group.primary)
    # One replica starts a backlog, which then grows beyond the offset of the other one.
    redis.wait_caught_up()
    offset = int(information(meridian.reader)["master_repl_offset"])
    redis.writer.do("RPUSH", "history", "kept")
    while int(information(redis.writer)["master_repl_offset"]) <= offset:
        redis.writer.do("PUBLISH", "filler", bytes(50_000))
    group.set_open(is_open=True)
    assert group.syncs_until_equal() == [2, 0, 2]
