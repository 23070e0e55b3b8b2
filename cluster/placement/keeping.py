"""Checks that a plan does not cost a partition copies.

The planner places each datacenter by itself, on the nodes that are there now. So a node that
restarts in another datacenter would take a copy away, and a small datacenter could get all votes.

The rule: a partition gets fewer voters or remote copies only if the operator has asked for fewer,
or has emptied all nodes that lose their copy. Otherwise it waits, and is only repaired: it gets
missing copies, and other nodes take the place of emptied ones.
"""

from collections.abc import Collection, Mapping
from functools import partial

from cluster.identity import NodeId
from cluster.metadata.partition_changes import CHECKING_PROTOCOL
from cluster.metadata.spreading import spread_partitions, would_lead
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


def repairs(
    current: ClusterMap, waiting: Mapping[int, Placements], live: Collection[NodeId]
) -> dict[int, Placements]:
    """Returns new placements for the waiting partitions that can be repaired.

    Otherwise one misconfigured or dead node would keep partitions from restoring lost copies.
    """
    if not waiting or current.protocol < CHECKING_PROTOCOL:
        return {}
    misplaced = {
        node
        for old in waiting.values()
        for name, nodes in old
        for node in nodes
        if current.members[node].datacenter != name and _count(current, old, name)
    }
    usable = set(live) - misplaced
    takers = [m for m in current.members.values() if m.is_taking and m.node in usable]
    return {
        number: new
        for number, spread in spread_partitions(current, takers, old=waiting, pinned={}).items()
        if (new := _repaired(current, waiting[number], spread, live)) != waiting[number]
    }


def _repaired(
    current: ClusterMap, old: Placements, spread: Placements, live: Collection[NodeId]
) -> Placements:
    """Takes new nodes from `spread`. No datacenter with data gets fewer nodes."""
    lists, members, home = dict(old), current.members, current.home_datacenter
    here = leading_datacenter(old, home)
    # A datacenter that gets its first copy must not take the lead from the voters.
    for name in lists.keys() | {it for it in current.copies if not would_lead(it, here, home)}:
        nodes, count = replicas_in(old, name), _count(current, old, name)
        kept = tuple(node for node in nodes if members[node].is_taking)
        offered = [node for node in replicas_in(spread, name) if node not in nodes]
        offered.sort(key=partial(_closeness, current, kept))
        if not count:
            lists[name] = tuple(node for node in kept if members[node].datacenter == name)
        elif added := offered[: max(0, count - len(kept))]:
            emptied = sorted((n for n in nodes if n not in kept), key=lambda n: n in live)
            lists[name] = (*kept, *added, *emptied[len(added) :])
    return tuple(sorted((name, nodes) for name, nodes in lists.items() if nodes))


def _closeness(current: ClusterMap, others: Collection[NodeId], node: NodeId) -> tuple[int, int]:
    """Returns how many of the others are on the node's machine, and in its rack."""
    member = current.members[node]
    machines = [it.machine for n in others if (it := current.members[n]).rack == member.rack]
    return machines.count(member.machine) if member.machine else 0, len(machines)


def _count(current: ClusterMap, placements: Placements, datacenter: str) -> int:
    """Returns how many nodes of the datacenter should have the partition's data."""
    is_leading = datacenter == leading_datacenter(placements, current.home_datacenter)
    return current.replicas if is_leading else current.copies.get(datacenter, 0)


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
