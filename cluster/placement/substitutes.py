"""Finds live nodes for the replicas that the planner takes from emptied nodes.

The planner counts a member that is down, because it may return. A move to it is left out, so a
drain would wait for that member. A substitute must fit the planner's caps per machine and rack.
"""

from collections import Counter
from collections.abc import Collection, Iterable

from cluster.identity import NodeId
from cluster.metadata.values import (
    ClusterMap,
    MapMember,
    Placements,
    Replicas,
    leading_datacenter,
    nodes_in,
    replicas_in,
)
from cluster.placement.domains import Domains
from cluster.placement.keeping import keeping_copies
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
        self._current = current
        self._nodes = [RingNode(m.node, m.datacenter, m.rack, m.machine) for m in takers]
        self._live = live
        self._load = Counter(node for placements in planned for node in nodes_in(placements))

    def find(
        self, old: Placements, new: Placements, down: Collection[NodeId]
    ) -> Placements | None:
        """Returns `new` with other nodes in place of `down`.

        A datacenter that lacks a substitute keeps its old nodes. Returns None if that is not safe,
        if no emptied node would lose its copy then, or if the partition has none.
        """
        emptied = {node for node in nodes_in(old) if not self._current.members[node].is_taking}
        if not emptied:
            return None
        lists = {name: self._find_in(name, old, replicas, down) for name, replicas in new}
        pairs = ((name, nodes or replicas_in(old, name)) for name, nodes in lists.items())
        found = tuple((name, nodes) for name, nodes in pairs if nodes)
        # Without progress for a drain, successive plans could swap the leaders forever.
        is_useful = not emptied.issubset(nodes_in(found))
        if not all(lists.values()) and not (is_useful and self._is_safe(old, new, found)):
            return None
        self._load.update(set(nodes_in(found)).difference(nodes_in(new)))
        return found

    def _find_in(
        self, name: str, old: Placements, replicas: Replicas, down: Collection[NodeId]
    ) -> Replicas | None:
        before, members = nodes_in(old), self._current.members

        def rank(node: NodeId) -> tuple[bool, float, NodeId]:
            return node not in before, self._load[node] / members[node].weight, node

        domains = Domains([it for it in self._nodes if it.datacenter == name], len(replicas))
        held = [node for node in replicas if node not in down]
        usable = [node for node in domains.nodes if node in self._live or node in before]
        while len(held) < len(replicas):
            fitting = [node for node in usable if domains.has_room(held, node)]
            if not fitting:
                return None
            held.append(min(fitting, key=rank))
        # The first node is the preferred leader, which a node after CLUSTER REPLICATE is not.
        return tuple(sorted(held, key=lambda node: members[node].replicates is not None))

    def _is_safe(self, old: Placements, new: Placements, mixed: Placements) -> bool:
        """Whether some datacenters may change while the others wait.

        A dead node must keep its place in a former datacenter. Without any, the next plan would
        not count it, and a drain that waits for it would end with fewer copies.
        """
        current, home = self._current, self._current.home_datacenter
        return (
            len({leading_datacenter(it, home) for it in (old, new, mixed)}) == 1
            and all(current.members[n].datacenter == name for name, nodes in old for n in nodes)
            and keeping_copies(current, old, mixed) == mixed
        )
