"""The consistent-hash ring, which proposes nodes for replicas. Routing uses the cluster map.

A node has virtual nodes in proportion to its capacity weight, 128 at weight 1. Their positions are
the first 64 bits of the SHA-256 of `{node}:vn{i}`. A lookup walks the ring from the hash of its
key. So a new node takes keys from all others, and no keys move between the existing nodes.
"""

import hashlib
from bisect import bisect_right
from collections.abc import Iterable, Iterator

from attrs import field, frozen
from attrs.validators import gt

from cluster.identity import NodeId

VNODES_PER_WEIGHT = 128


@frozen
class RingNode:
    """A node's weight and nested failure domains.

    A node with an empty machine name shares its machine with no other.
    """

    node: NodeId
    datacenter: str = "dc1"
    rack: str = ""
    machine: str = ""
    weight: float = field(default=1.0, validator=gt(0.0))

    @property
    def rack_key(self) -> tuple[str, str]:
        """Identifies the rack among all datacenters."""
        return self.datacenter, self.rack

    @property
    def machine_key(self) -> tuple[str, str, str]:
        """Identifies the machine among all racks."""
        return self.datacenter, self.rack, self.machine or f"node {self.node}"


def place_of(text: str) -> int:
    """Returns the position of a text on the ring."""
    return int.from_bytes(hashlib.sha256(text.encode()).digest()[:8], "big")


def virtual_nodes(weight: float, per_weight: int = VNODES_PER_WEIGHT) -> int:
    """Returns the number of virtual nodes for a weight, at least one."""
    return max(1, round(weight * per_weight))


class Ring:
    """An immutable ring. Building costs about 1 us per virtual node."""

    def __init__(
        self, nodes: Iterable[RingNode], *, vnodes_per_weight: int = VNODES_PER_WEIGHT
    ) -> None:
        self._nodes = {node.node: node for node in sorted(nodes, key=lambda n: n.node)}
        points = sorted(
            (place_of(f"{node.node}:vn{number}"), node.node)
            for node in self._nodes.values()
            for number in range(virtual_nodes(node.weight, vnodes_per_weight))
        )
        self._places = [place for place, _ in points]
        self._owners = [owner for _, owner in points]

    def walk(self, key: str) -> Iterator[NodeId]:
        """Yields each node once, in ring order from the key's position.

        Raises:
            LookupError: the ring is empty.
        """
        if not self._owners:
            raise LookupError("the ring has no nodes")
        return self._walk_from(self._arc_of(key))

    def check_invariants(self) -> None:
        assert self._places == sorted(self._places)
        assert len(self._places) == len(self._owners)
        assert set(self._owners) == set(self._nodes)

    def _arc_of(self, key: str) -> int:
        return bisect_right(self._places, place_of(key)) % len(self._places)

    def _walk_from(self, arc: int) -> Iterator[NodeId]:
        seen: set[NodeId] = set()
        for step in range(len(self._owners)):
            owner = self._owners[(arc + step) % len(self._owners)]
            if owner not in seen:
                seen.add(owner)
                yield owner
                if len(seen) == len(self._nodes):
                    return
