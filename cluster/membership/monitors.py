"""Chooses the nodes that exchange heartbeats.

SWIM probes a given pair only every N seconds, too rarely for an accrual detector. So each node
sends heartbeats to its successors on a ring of ids. The choice depends only on the membership, so
each receiver can compute which nodes must send to it.
"""

from bisect import bisect_right
from collections.abc import Iterable

from cluster.identity import NodeId

MONITORS = 9


def heartbeat_targets(own: NodeId, members: Iterable[NodeId]) -> tuple[NodeId, ...]:
    """Returns the nodes to which `own` sends heartbeats: `MONITORS`, or all in a small cluster."""
    return _ring_after(own, members)[:MONITORS]


def heartbeat_sources(own: NodeId, members: Iterable[NodeId]) -> tuple[NodeId, ...]:
    """Returns the nodes that send heartbeats to `own`."""
    return _ring_after(own, members)[-MONITORS:]


def _ring_after(own: NodeId, members: Iterable[NodeId]) -> tuple[NodeId, ...]:
    others = sorted(set(members) - {own})
    place = bisect_right(others, own)
    return (*others[place:], *others[:place])
