"""Makes a cluster of the nodes that a tool has started."""

import time
from collections.abc import Mapping

from tools.connection import Address, Connection, ConnectionLost

FORM_SECONDS_MAX = 60.0


def form_cluster(gossip_ports: Mapping[Address, int]) -> None:
    """Connects running nodes, and waits until each serves all keys and knows all others.

    Nodes that meet at the same moment are all in the first cluster map, so nothing has to move.

    Raises:
        ConnectionLost: a node has stopped, or a minute has passed.
    """
    first, *others = gossip_ports
    with Connection(first) as connection:
        for other in others:
            connection.call("CLUSTER", "MEET", other.host, other.port, gossip_ports[other])
        if not others:
            connection.call("CLUSTER", "ADDSLOTSRANGE", 0, 16383)
    deadline = time.monotonic() + FORM_SECONDS_MAX
    for address in gossip_ports:
        with Connection(address) as connection:
            while not _is_formed(connection, len(gossip_ports)):
                if time.monotonic() > deadline:
                    raise ConnectionLost(f"no cluster was formed in {FORM_SECONDS_MAX:.0f} s")
                time.sleep(0.05)


def _is_formed(connection: Connection, nodes: int) -> bool:
    info = dict(line.split(":", 1) for line in connection.call_text("CLUSTER", "INFO").split())
    return info["cluster_state"] == "ok" and int(info["cluster_known_nodes"]) >= nodes
