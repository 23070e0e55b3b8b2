"""Chooses the nodes that exchange heartbeats.

SWIM probes a given pair only every N seconds, too rarely for an accrual detector. So each node
sends heartbeats to the nodes with which it shares partitions, and to its successors on a ring of
ids. Sender and receiver compute the same lists from the membership.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Iterable

from cluster.identity import NodeId

MONITORS_MIN = 9
MONITORS_MAX = 16


def heartbeat_targets(
    own: NodeId, members: Iterable[NodeId], replica_peers: Collection[NodeId] = ()
) -> tuple[NodeId, ...]:
    """Returns the nodes to which `own` sends heartbeats: 9 to 16, or all in a small cluster."""
    return _chosen(own, sorted(set(members) - {own}), replica_peers, is_forward=True)


def heartbeat_sources(
    own: NodeId, members: Iterable[NodeId], replica_peers: Collection[NodeId] = ()
) -> tuple[NodeId, ...]:
    """Returns the nodes from which `own` may expect heartbeats.

    A neighbour may have filled its list with its own replica peers. Such a neighbour is returned
    here although it sends `own` no heartbeats.
    """
    return _chosen(own, sorted(set(members) - {own}), replica_peers, is_forward=False)


def _chosen(
    own: NodeId, others: list[NodeId], replica_peers: Collection[NodeId], *, is_forward: bool
) -> tuple[NodeId, ...]:
    known = set(others)
    place = bisect_right(others, own)
    ring = others[place:] + others[:place]
    if not is_forward:
        ring.reverse()
    # In ring order, so that different nodes choose different peers if there are too many.
    chosen = [node for node in ring if node in replica_peers and node in known][:MONITORS_MAX]
    taken = set(chosen)
    for node in ring:
        if len(chosen) >= MONITORS_MIN:
            break
        if node not in taken:
            chosen.append(node)
    return tuple(chosen)
