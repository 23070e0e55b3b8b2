"""Starts a cluster of real processes for tests with plain clients."""

from contextlib import closing, contextmanager
from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.both import wait_until
from compat_tests.raw_client import DEADLINE_S, RawClient
from compat_tests.servers import Server, is_redis_under_test, meridian_address, meridian_server

if TYPE_CHECKING:
    from collections.abc import Iterator
    from pathlib import Path

#: A node that only stalls must keep its partitions, because an election can fail requests.
_OPTIONS = (
    "--cluster-enabled", "yes", "--election-timeout", "4000", "--busy-reply-threshold", "5500",
    "--quorum-timeout", "20000", "--cluster-forward-timeout", "30000",
)  # fmt: skip


def ask(node: Server, *command: Any) -> Any:
    with closing(RawClient(node.address, timeout_s=DEADLINE_S)) as client:
        return client.value(*command)


def wait_served(node: Server, replicas: int) -> None:
    """Waits until each partition has a leader, and this many replicas answer."""
    command = "CONSISTENCY", replicas, "KEYS", "none"
    wait_until(lambda: ask(node, "EXISTS", "none") == 0, DEADLINE_S, "the cluster")
    wait_until(lambda: ask(node, *command) == [], DEADLINE_S, "the cluster")


@contextmanager
def running_cluster(directory: Path) -> Iterator[list[Server]]:
    """Yields three nodes that serve all slots. Skips the test if they cannot be Meridian's."""
    if is_redis_under_test() or meridian_address() is not None:
        pytest.skip("it must start nodes of Meridian")
    started: list[Server] = []
    try:
        for name in "abc":
            (directory / name).mkdir()
            started.append(meridian_server(directory / name, *_OPTIONS))
            started[-1].spawn()
        for node in started:
            node.wait_ready()
        for node in started[1:]:
            gossip_port = node.command[node.command.index("--gossip-port") + 1]
            ask(started[0], "CLUSTER", "MEET", "127.0.0.1", node.address.port, gossip_port)
        for node in started:
            wait_served(node, 3)
        yield started
    finally:
        for node in started:
            node.kill()
