"""Random sequences over all types, with several connections, transactions and scripts.

`make fuzz SECONDS=600` tries new seeds for that time. A failure prints a shortened sequence and
its seed; `make fuzz SEED=...` starts with that seed again.
"""

import os
import sys
import time
from contextlib import closing
from typing import TYPE_CHECKING

import pytest

from compat_tests.both import Both, Pair
from compat_tests.clusters import running_cluster
from compat_tests.command_names import BLOCKING, CLUSTER, COMMANDS, PUBSUB, SCRIPTING, SERVER
from compat_tests.grammar import GROUPS, TEXT, Generator
from compat_tests.ports import free_port
from compat_tests.raw_client import Address
from compat_tests.sequences import check_sequence, for_cluster
from compat_tests.servers import Server, redis_server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

FUZZ_S = float(os.environ.get("FUZZ_SECONDS", "0"))
GROUPS_ON_DISK = ("hashes", "lists", "sets", "sorted_sets", "streams", "keys", "long_strings")
CLUSTER_SHARES = 4
#: A group gets one share of the time per version of RESP, and another if it runs on disk too.
ALL_SHARES = 2 * len(GROUPS) + len(GROUPS_ON_DISK) + CLUSTER_SHARES


def seeds(shares: int = 1) -> Iterator[int]:
    """Yields the seeds of a test that gets this many shares of the time."""
    if not FUZZ_S:
        yield from range(6 * shares)
        return
    seed = int(os.environ.get("FUZZ_SEED") or time.time_ns() // 1000)
    deadline = time.monotonic() + FUZZ_S * shares / ALL_SHARES
    while time.monotonic() < deadline:
        yield seed
        seed += 1


def test_the_grammar_has_every_command_that_uses_keys() -> None:
    elsewhere = {"auth", "hello", "quit", *SERVER, *SCRIPTING, *BLOCKING, *PUBSUB, *CLUSTER}
    elsewhere |= {"dump", "restore"}  # the servers encode the same value differently
    elsewhere |= {"migrate", "restore-asking"}  # they need a second server
    assert set(COMMANDS) - elsewhere <= {word.lower() for word in TEXT.split() if word.isupper()}


@pytest.mark.parametrize("group", GROUPS)
def test_replies_and_contents_are_equal(both: Both, group: str) -> None:
    for seed in seeds():
        sequence = Generator(f"{seed} {group} {both.protocol}").sequence(group)
        check_sequence(both, sequence, seed)


@pytest.fixture(scope="module")
def on_disk(pair: Pair, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Pair]:
    """Depends on `pair` only to be skipped with it."""
    # ZSCAN writes some scores differently for a listpack, which a sorted set on disk never is.
    options = "--zset-max-listpack-entries", "0"
    port, directory = free_port(), tmp_path_factory.mktemp("meridian")
    command = [sys.executable, "-m", "tests.harness.on_disk", "--port", str(port)]
    command += ["--dir", str(directory), "--http-port", str(free_port())]
    servers = (
        redis_server(tmp_path_factory.mktemp("redis"), *options),
        Server("meridian", Address("127.0.0.1", port), directory, [*command, *options]),
    )
    try:
        for server in servers:
            server.start()
        yield Pair(*servers)
    finally:
        for server in servers:
            server.kill()


@pytest.mark.parametrize("group", GROUPS_ON_DISK)
def test_collections_on_disk_are_equal(on_disk: Pair, group: str) -> None:
    with closing(Both(on_disk, 2)) as both:
        for seed in seeds():
            check_sequence(both, Generator(f"{seed} {group} on disk").sequence(group), seed)


@pytest.mark.slow
@pytest.mark.timeout(180 + FUZZ_S)
def test_a_cluster_is_equal_through_any_node(redis_process: Server, tmp_path: Path) -> None:
    """Each connection uses a different node. It is one test, so the cluster starts once."""
    with running_cluster(tmp_path) as nodes:
        for seed in seeds(CLUSTER_SHARES):
            group, protocol = GROUPS[seed % len(GROUPS)], 2 + seed // 2 % 2
            rotated = nodes[seed % 3 :] + nodes[: seed % 3]  # a pipeline uses the first node
            with closing(Both(Pair(redis_process, rotated[0], rotated), protocol)) as both:
                sequence = Generator(f"{seed} {group} in a cluster").sequence(group)
                check_sequence(both, for_cluster(sequence, seed, both.redis), seed)
