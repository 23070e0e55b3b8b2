"""A node that returns without its data and with a new address, like a pod that lost its volume."""

from contextlib import closing
from pathlib import Path

import pytest

from tests.harness.cluster_processes import wait_until
from tests.harness.monitored_nodes import cluster_node, monitored_cluster


@pytest.mark.extended
def test_the_next_node_can_stop_when_the_replacement_is_ready(tmp_path: Path) -> None:
    with monitored_cluster(tmp_path, "--rebalance-settle", "2") as (first, second, lost):
        keys = [f"key{number}" for number in range(500)]
        first.call("MSET", *[part for key in keys for part in (key, key)])
        lost.close()
        seed = f"127.0.0.1:{first.gossip_port}"
        with closing(cluster_node(tmp_path / "new", "node3", "--seeds", seed)) as new:
            wait_until(lambda: new.get("/readyz") == "ok\n", 120, "it is ready")
            second.stop()
            expected = [key.encode() for key in keys]
            wait_until(lambda: new.call("MGET", *keys) == expected, 30, "all keys are served")
