"""Waits for the nodes that a tool has started to become a cluster."""

from __future__ import annotations

import time
from collections.abc import Sequence

from tools.connection import Address, Connection, ConnectionLost

FORM_SECONDS_MAX = 60.0


def wait_until_formed(addresses: Sequence[Address]) -> None:
    """Waits until each node serves all keys and knows all others.

    Raises:
        ConnectionLost: a node has stopped, or a minute has passed.
    """
    deadline = time.monotonic() + FORM_SECONDS_MAX
    wanted = {"cluster_state:ok", f"cluster_known_nodes:{len(addresses)}"}
    for address in addresses:
        with Connection(address) as connection:
            while not wanted <= set(connection.call_text("CLUSTER", "INFO").split()):
                if time.monotonic() > deadline:
                    raise ConnectionLost(f"no cluster was formed in {FORM_SECONDS_MAX:.0f} s")
                time.sleep(0.05)
