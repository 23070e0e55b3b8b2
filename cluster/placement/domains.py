"""Computes the caps on replicas per rack and machine, and each node's fair share.

The caps are as low as possible: one per machine as soon as there are as many
machines as replicas, else two, and so on; the same for racks. The failure domains nest (nodes in
machines in racks), so any partial placement within the caps can be completed (a laminar matroid).
Therefore a greedy choice never runs into a dead end.

Shares are proportional to weight, within the caps. A rack with a cap of 1 holds at most one
replica per partition, whatever its weight. The excess goes to the other racks (water filling, from
the widest domain down).
"""

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Mapping, Sequence
from fractions import Fraction

from cluster.identity import NodeId
from cluster.ring import RingNode


class Domains:
    """The racks and machines of one datacenter, with caps for `replicas` copies per partition."""

    def __init__(self, nodes: Sequence[RingNode], replicas: int) -> None:
        self.nodes = {node.node: node for node in nodes}
        self.replicas = min(replicas, len(nodes))
        per_machine = Counter(node.machine_key for node in nodes)
        self.machine_cap = least_cap(per_machine.values(), self.replicas)
        self._machine_room = {
            machine: min(count, self.machine_cap) for machine, count in per_machine.items()
        }
        per_rack: Counter[tuple[str, str]] = Counter()
        for (datacenter, rack, _), room in self._machine_room.items():
            per_rack[datacenter, rack] += room
        self.rack_cap = least_cap(per_rack.values(), self.replicas)
        self._rack_room = {rack: min(room, self.rack_cap) for rack, room in per_rack.items()}

    def has_room(self, held: Iterable[NodeId], candidate: NodeId) -> bool:
        """Whether a partition held by these nodes may be given to the candidate as well."""
        node = self.nodes[candidate]
        machine = rack = 0
        for other in held:
            if other == candidate:
                return False
            known = self.nodes[other]
            machine += known.machine_key == node.machine_key
            rack += known.rack_key == node.rack_key
        return machine < self.machine_cap and rack < self.rack_cap

    def shares(self, partitions: int) -> dict[NodeId, Fraction]:
        """Returns each node's share of the replicas, without rounding."""
        weights = self._weights()
        rack_of = {n.node: n.rack_key for n in self.nodes.values()}
        machine_of = {n.node: n.machine_key for n in self.nodes.values()}
        total = Fraction(partitions * self.replicas)
        racks = fill(
            total,
            summed(weights, rack_of),
            {r: v * partitions for r, v in self._rack_room.items()},
        )
        shares: dict[NodeId, Fraction] = {}
        for rack, of_rack in racks.items():
            inside = {n: w for n, w in weights.items() if rack_of[n] == rack}
            rooms = {machine_of[n]: self._machine_room[machine_of[n]] * partitions for n in inside}
            for machine, of_machine in fill(of_rack, summed(inside, machine_of), rooms).items():
                there = {n: w for n, w in inside.items() if machine_of[n] == machine}
                shares.update(fill(of_machine, there, dict.fromkeys(there, partitions)))
        return shares

    def lead_shares(self, partitions: int, leaders: Collection[NodeId]) -> dict[NodeId, Fraction]:
        """Returns each eligible node's share of the leaderships.

        Where every node has a replica of everything, a heavier node still leads more.
        """
        weights = {node: weight for node, weight in self._weights().items() if node in leaders}
        if len(weights) < len(self.nodes):
            return fill(Fraction(partitions), weights, dict.fromkeys(weights, partitions))
        return fill(Fraction(partitions), weights, self.shares(partitions))

    def _weights(self) -> dict[NodeId, Fraction]:
        return {n.node: Fraction(n.weight).limit_denominator(1000) for n in self.nodes.values()}


def least_cap(sizes: Iterable[int], needed: int) -> int:
    """Returns the lowest cap per domain that leaves room for `needed` replicas."""
    known = list(sizes)
    cap = 1
    while sum(min(size, cap) for size in known) < needed:
        cap += 1
        assert cap <= needed, (known, needed)
    return cap


def summed[Domain: Hashable](
    weights: Mapping[NodeId, Fraction], domain_of: Mapping[NodeId, Domain]
) -> dict[Domain, Fraction]:
    """Returns the weight of each domain."""
    sums: dict[Domain, Fraction] = {}
    for node, weight in weights.items():
        sums[domain_of[node]] = sums.get(domain_of[node], Fraction(0)) + weight
    return sums


def fill[Domain: Hashable](
    total: Fraction, weights: Mapping[Domain, Fraction], rooms: Mapping[Domain, int | Fraction]
) -> dict[Domain, Fraction]:
    """Divides `total` by weight. What exceeds the room of a domain goes to the others."""
    assert total <= sum(rooms[key] for key in weights), (total, dict(rooms))
    shares: dict[Domain, Fraction] = {}
    open_keys = dict(weights)
    while open_keys:
        weight = sum(open_keys.values(), Fraction(0))
        full = [key for key, w in open_keys.items() if total * w / weight >= rooms[key]]
        if not full:
            return shares | {key: total * w / weight for key, w in open_keys.items()}
        for key in full:
            shares[key] = Fraction(rooms[key])
            total -= rooms[key]
            del open_keys[key]
    return shares
