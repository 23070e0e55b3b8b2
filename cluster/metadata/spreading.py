"""Runs the planner for each datacenter of a map."""

from collections.abc import Collection, Mapping

from cluster.identity import NodeId
from cluster.metadata.values import ClusterMap, MapMember, Placements, replicas_in
from cluster.placement.planner import place_replicas
from cluster.ring import RingNode


def spread_partitions(
    current: ClusterMap,
    members: Collection[MapMember],
    *,
    old: Mapping[int, Placements],
    pinned: Mapping[int, NodeId],
) -> dict[int, Placements]:
    """Returns where each partition of `old` should be.

    Args:
        members: those that may store data.
        old: the current placements; empty for a new partition.
        pinned: by partition, a preferred leader that must not change. It is one of `members`.
            A pinned partition gets no replicas in a datacenter that would take the leadership
            from that node (see `would_lead`).
    """
    home = current.home_datacenter
    datacenter_of = {member.node: member.datacenter for member in members}
    placements: dict[int, Placements] = dict.fromkeys(sorted(old), ())
    for name in sorted(set(datacenter_of.values())):
        local = [member for member in members if member.datacenter == name]
        placed = place_replicas(
            [RingNode(m.node, name, m.rack, m.machine, weight=m.weight) for m in local],
            {
                number: replicas_in(old[number], name)
                for number in old
                if number not in pinned
                or not would_lead(name, datacenter_of[pinned[number]], home)
            },
            current.replicas if name == home else current.copies.get(name, current.replicas),
            pinned=pinned,
            followers={member.node for member in local if member.replicates is not None},
        )
        for number, replicas in placed.items():
            placements[number] += ((name, replicas),)
    return placements


def would_lead(datacenter: str, other: str, home_datacenter: str) -> bool:
    """Returns whether `datacenter` is preferred to `other` as the leader's datacenter."""
    if other in (datacenter, home_datacenter):
        return False
    return datacenter == home_datacenter or datacenter < other
