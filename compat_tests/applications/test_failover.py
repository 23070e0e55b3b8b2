"""The jobs of the applications on a cluster of three nodes, one of which dies in their middle.

The applications use plain clients and one node. Another node leads the slot of the tag {app}, and
is killed. There is only one test, so that the cluster is started once.
"""

import inspect
from collections.abc import Callable, Iterator
from contextlib import closing
from functools import partial
from pathlib import Path
from typing import Any

import pytest
import redis

from compat_tests.applications import (
    test_caches,
    test_client_side_caches,
    test_documents,
    test_locks,
    test_models_and_messages,
    test_node,
    test_queues,
    test_rate_limiters,
    test_ruby_and_php,
    test_search,
)
from compat_tests.both import wait_until
from compat_tests.clusters import ask, running_cluster, wait_served
from compat_tests.raw_client import DEADLINE_S, RawClient
from compat_tests.servers import Server

pytestmark = [pytest.mark.filterwarnings("ignore"), pytest.mark.slow, pytest.mark.timeout(180)]

JOBS: list[Callable[..., None]] = [
    test_caches.test_flask_session,
    test_client_side_caches.test_the_cache_of_redis_py,
    test_models_and_messages.test_redis_om,
    test_documents.test_json_model,
    partial(test_search.test_redis_om_finds, base="JsonModel"),
    test_search.test_redisvl,
    test_search.test_langgraph,
    test_queues.test_apscheduler,
    test_queues.test_dramatiq,
    test_queues.test_huey,
    test_queues.test_huey_with_acks,
    test_queues.test_celery,
    test_queues.test_walrus_consumer_groups,
    partial(test_rate_limiters.test_limits, strategy="MovingWindowRateLimiter"),
    test_locks.test_pottery,
    test_locks.test_python_redis_lock,
    test_locks.test_redlock_py,
    partial(test_ruby_and_php.test_sidekiq, namespace="{app}"),
    partial(test_ruby_and_php.test_laravel, library="phpredis"),
    partial(test_ruby_and_php.test_laravel, library="predis"),
    test_node.test_applications,
]


def leader_port(node: Server) -> int:
    slot = ask(node, "CLUSTER", "KEYSLOT", "{app}")
    return next(row[2][1] for row in ask(node, "CLUSTER", "SLOTS") if row[0] <= slot <= row[1])


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[Server]]:
    with running_cluster(tmp_path) as started:
        yield started


def run_long_script(nodes: list[Server]) -> None:
    """A script that runs for longer than the election timeout must not cause an election."""

    def busy() -> list[Server]:
        return [node for node in nodes if ask(node, "PING") != b"PONG"]

    with closing(RawClient(nodes[0].address, timeout_s=DEADLINE_S)) as client:
        client.send_bytes(b"SET {app}before 1\r\nEVAL 'while true do end' 1 {app}\r\n")
        wait_until(lambda: bool(busy()), DEADLINE_S, "BUSY")
        (leader,) = busy()
        assert {leader_port(node) for node in nodes if node is not leader} == {leader.address.port}
        assert ask(leader, "SCRIPT", "KILL") == b"OK"
        assert client.read_reply() == b"+OK\r\n"
        assert b"Script killed" in client.read_reply()


def test_applications_continue_after_their_leader_has_died(nodes: list[Server]) -> None:
    run_long_script(nodes)
    port = leader_port(nodes[0])
    leader, entry, _ = sorted(nodes, key=lambda node: node.address.port != port)
    url = f"redis://{entry.address}/0"

    def run(jobs: list[Callable[..., None]]) -> None:
        """Each job runs the others at its point of failover. The last one kills the node."""
        if not jobs:
            leader.kill()
            wait_served(entry, 2)
            return
        given = {"client": client, "url": url, "failover": partial(run, jobs[1:])}
        wanted = inspect.signature(jobs[0]).parameters
        try:
            jobs[0](**{name: value for name, value in given.items() if name in wanted})
        except pytest.skip.Exception:
            run(jobs[1:])  # it is not installed, which its own test reports

    with redis.Redis.from_url(url) as client:
        client.rpush("source", *range(3000))
        payload: Any = client.dump("source")
        client.restore("{app}restored", 0, payload)
        assert client.dump("{app}restored") == payload
        run(JOBS)
        assert client.dump("{app}restored") == payload
        assert leader.process is None
        assert client.get("{app}before") == b"1"
