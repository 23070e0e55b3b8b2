"""Nodes that listen on all addresses, as in containers, and learn their own from other nodes."""

from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcess, agree, cluster_of, wait_until
from tests.harness.namespaces import add_default_route, hosts_on_a_hub, why_not

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(120)]


def announced(node: ClusterProcess) -> set[str]:
    """The addresses of all nodes, as this node shows them."""
    return {name.rpartition(":")[0] for name in node.nodes()}


@pytest.mark.parametrize("has_seeds", [True, False])
@pytest.mark.extended
def test_nodes_in_containers_learn_their_addresses(tmp_path: Path, has_seeds: bool) -> None:
    reason = why_not()
    if reason:
        pytest.skip(reason)
    options = ["--bind", "0.0.0.0"]
    with hosts_on_a_hub(3) as hub:
        if has_seeds:
            options += ["--seeds", hub.hosts[0].address]
        for host in hub.hosts:
            add_default_route(host)
        with cluster_of(tmp_path, 3, hosts=hub.hosts, options=options) as nodes:
            if not has_seeds:
                for node in nodes[1:]:
                    assert nodes[0].ask(f"CLUSTER MEET {node.address} 7401") == b"+OK"
            wait_until(lambda: agree(nodes), 30, "one cluster")
            addresses = {host.address for host in hub.hosts}
            wait_until(
                lambda: all(announced(node) == addresses for node in nodes),
                60,
                "all nodes know the addresses at which the others reach them",
            )


def test_a_node_is_moved_at_run_time(tmp_path: Path) -> None:
    options = ("--gossip-bind", "0.0.0.0")
    with cluster_of(tmp_path, 2, options=options) as nodes:
        moved, other = nodes
        assert moved.ask(f"CLUSTER MEET 127.0.0.1 {other.port} {other.gossip_port}") == b"+OK"
        wait_until(lambda: agree(nodes), 30, "one cluster")
        assert moved.ask("CONFIG SET cluster-announce-ip 127.0.0.2") == b"+OK"
        assert moved.ask("CONFIG SET cluster-announce-port 7999") == b"+OK"
        wait_until(lambda: "127.0.0.2:7999" in other.nodes(), 60, "the new address")
        wait_until(lambda: agree(nodes), 60, "one cluster")
        assert other.ask("CLUSTER INFO").startswith(b"cluster_state:ok")
