"""Finds live nodes for the replicas that the planner takes from emptied nodes.

The planner counts a member that is down, because it may return. A move to it is left out, so a
drain would wait for that member. A substitute must fit the planner's caps per machine and rack.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Iterable

from cluster.identity import NodeId
from cluster.metadata.values import ClusterMap, MapMember, Placements, nodes_in
from cluster.placement.domains import Domains
from cluster.ring import RingNode


class Substitutes:
    """The substitutes of one plan.

    Args:
        takers: the members that the planner has used, including those that are down.
        planned: the planner's result for all partitions.
    """

    def __init__(
        self,
        current: ClusterMap,
        takers: Collection[MapMember],
        live: Collection[NodeId],
        planned: Iterable[Placements],
    ) -> None:
        self._members = current.members
        self._nodes = [RingNode(m.node, m.datacenter, m.rack, m.machine) for m in takers]
        self._live = live
        self._load = Counter(node for placements in planned for node in nodes_in(placements))

    def find(
        self, old: Placements, new: Placements, down: Collection[NodeId]
    ) -> Placements | None:
        """Returns `new` with other nodes in place of `down`.

        Returns None if the partition has no emptied node, or if a substitute is missing.
        """
        before, members = nodes_in(old), self._members
        if all(members[node].is_taking for node in before):
            return None

        def rank(node: NodeId) -> tuple[bool, float, NodeId]:
            return node not in before, self._load[node] / members[node].weight, node

        found = []
        for name, replicas in new:
            domains = Domains([it for it in self._nodes if it.datacenter == name], len(replicas))
            held = [node for node in replicas if node not in down]
            usable = [node for node in domains.nodes if node in self._live or node in before]
            while len(held) < len(replicas):
                fitting = [node for node in usable if domains.has_room(held, node)]
                if not fitting:
                    return None
                held.append(min(fitting, key=rank))
            # The first node is the preferred leader, which a node after CLUSTER REPLICATE is not.
            held.sort(key=lambda node: members[node].replicates is not None)
            found.append((name, tuple(held)))
        self._load.update(set(nodes_in(tuple(found))).difference(nodes_in(new)))
        return tuple(found)
