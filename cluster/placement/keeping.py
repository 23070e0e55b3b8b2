"""Checks that a plan does not cost a partition copies.

The planner places each datacenter by itself, on the nodes that are there now. So a node that
restarts in another datacenter would take a copy away, and a small datacenter could get all votes.

The rule: a partition gets fewer voters or remote copies only if the operator has asked for fewer,
or has emptied all nodes that lose their copy. Otherwise it stays where it is.
"""

from __future__ import annotations

from collections.abc import Collection

from cluster.identity import NodeId
from cluster.metadata.values import ClusterMap, Placements, leading_datacenter, replicas_in


def keeping_copies(current: ClusterMap, old: Placements, new: Placements) -> Placements | None:
    """Returns `new` without the datacenters that would lead with too few voters.

    Returns None if the partition must wait. It does not leave a datacenter that still has nodes
    for a less preferred one, because one misconfigured node would then move all data.
    """
    home = current.home_datacenter
    here = leading_datacenter(old, home)
    while new:
        there = leading_datacenter(new, home)
        if _keeps_voters(current, old, new):
            return new if _keeps_remote_copies(current, old, new) else None
        if there == here:
            break
        new = tuple(pair for pair in new if pair[0] != there)
    return None


def _keeps_voters(current: ClusterMap, old: Placements, new: Placements) -> bool:
    home, members = current.home_datacenter, current.members
    here, there = leading_datacenter(old, home), leading_datacenter(new, home)
    before, after = replicas_in(old, here), replicas_in(new, there)
    if current.copies and there not in (here, home, *current.copies):
        return False  # no switchover could make it the home
    places = {members[node].datacenter for node in before}
    if there in places:
        return _keeps(current, before, after, current.replicas)
    # Drained nodes count, because the data does not return from a datacenter that is preferred.
    size = sum(member.is_storage and member.datacenter in places for member in members.values())
    return len(after) >= min(current.replicas, max(size, len(before)))


def _keeps_remote_copies(current: ClusterMap, old: Placements, new: Placements) -> bool:
    before, after = set(current.remote_of(old)), set(current.remote_of(new))
    return all(
        _keeps(current, nodes, after.intersection(nodes + replicas_in(new, name)), count)
        for name, count in current.copies.items()
        if before.intersection(nodes := replicas_in(old, name))
    )


def _keeps(
    current: ClusterMap, before: Collection[NodeId], after: Collection[NodeId], wanted: int
) -> bool:
    is_emptied = not any(current.members[node].is_taking for node in before if node not in after)
    return is_emptied or len(after) >= min(wanted, len(before))
