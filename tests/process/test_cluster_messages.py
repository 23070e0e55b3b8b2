"""Published messages in a cluster of processes."""

from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import PATIENT, cluster_of, form

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_slow_node_gets_all_messages_of_a_fast_publisher(tmp_path: Path) -> None:
    """The messages have ten times the size of a link's queue. Patterns slow their delivery."""
    limits = "--peer-queue-max", "16mb", "--client-output-buffer-limit", "pubsub 0 0 0"
    with cluster_of(tmp_path, 3, options=(*PATIENT, *limits)) as nodes:
        form(nodes)
        with (
            redis.Redis(unix_socket_path=nodes[0].socket_path, socket_timeout=60) as publisher,
            redis.Redis(unix_socket_path=nodes[1].socket_path) as client,
            client.pubsub() as subscriber,
        ):
            subscriber.psubscribe(*[f"other:{number}:*" for number in range(2000)])
            subscriber.subscribe("news")
            assert all(subscriber.get_message(timeout=30) for _ in range(2001))
            for number in range(3200):
                publisher.publish("news", b"%-50000d" % number)
            for number in range(3200):
                message = subscriber.get_message(timeout=30)
                assert message is not None and int(message["data"]) == number
