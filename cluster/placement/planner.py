"""Places the replicas of all partitions on the nodes of one datacenter.

The planner starts from the current placement and changes as little as possible:

1. Keep replicas whose node still exists, within the limits per machine and rack.
2. Put each missing replica on the first node of the ring that is below its share (consistent
   hashing with bounded loads: Mirrokni, Thorup, Zadimoghaddam, SODA 2018).
3. Level nodes that are more than 5 % off their share (`leveling`). Step 2 has only an upper bound.
4. Level the preferred leaders in the same way, which copies no data.

The result does not depend on the order of the input. docs/placement.md lists the guarantees.
"""

import math
from collections.abc import Collection, Iterable, Mapping, Sequence
from functools import cached_property, lru_cache
from heapq import heappop, heappush

from cluster.identity import NodeId
from cluster.placement.domains import Domains
from cluster.placement.leveling import Bounds, level
from cluster.ring import Ring, RingNode, place_of
from cluster.slots import SLOT_COUNT

PARTITIONS_MIN = 128
#: Enough to balance the leaders within a few percent.
LED_PER_NODE = 16
#: A partition's number of moves in this plan, a hash, and its number. The lowest moves first.
_Rank = tuple[int, int, int]


def partitions_wanted(node_count: int) -> int:
    """Returns how many partitions a cluster of this size should have: a power of two."""
    wanted = max(PARTITIONS_MIN, LED_PER_NODE * node_count)
    return min(SLOT_COUNT, 1 << (wanted - 1).bit_length())


def place_replicas(
    nodes: Iterable[RingNode],
    old: Mapping[int, Sequence[NodeId]],
    replicas: int,
    *,
    pinned: Mapping[int, NodeId] | None = None,
    followers: Collection[NodeId] = (),
) -> dict[int, tuple[NodeId, ...]]:
    """Returns the nodes of each partition of `old`, the preferred leader first.

    Args:
        replicas: per partition; fewer if there are not enough nodes.
        pinned: preferred leaders that must stay; ignored if the node is not in `nodes`.
        followers: nodes that should not lead; ignored if there are no others.
    """
    ordered = sorted(nodes, key=lambda node: node.node)
    layout = _Layout(ordered, sorted(old), replicas, pinned or {}, followers)
    layout.keep(old)
    layout.fill()
    level(layout, layout.bounds)
    leads = _Leads(layout)
    level(leads, leads.bounds)
    return {number: tuple(held) for number, held in layout.held.items()}


@lru_cache(maxsize=4)
def _ring_of(nodes: tuple[RingNode, ...]) -> Ring:
    """With large weights, building a ring blocks the node for longer than an election timeout."""
    return Ring(nodes)


class _Layout:
    """The replicas of one datacenter while they are planned."""

    def __init__(
        self,
        nodes: Sequence[RingNode],
        partitions: Sequence[int],
        replicas: int,
        pinned: Mapping[int, NodeId],
        followers: Collection[NodeId],
    ) -> None:
        self.domains = Domains(nodes, replicas)
        self.held: dict[int, list[NodeId]] = {number: [] for number in partitions}
        self.of_node: dict[NodeId, set[int]] = {node.node: set() for node in nodes}
        self.pinned = {p: node for p, node in pinned.items() if node in self.of_node}
        self.leaders = set(self.of_node).difference(followers) or set(self.of_node)
        self.shares = self.domains.shares(len(partitions))
        self.bounds = {node: Bounds.around(share) for node, share in self.shares.items()}
        self._nodes = tuple(nodes)
        self._changes: dict[int, int] = dict.fromkeys(partitions, 0)
        self._salts = {node.node: place_of(node.node) for node in nodes}
        #: By giver and taker, a heap of partitions. Without it, levelling takes quadratic time.
        self._candidates: dict[NodeId, dict[NodeId, list[_Rank]]] = {n: {} for n in self.of_node}

    @cached_property
    def _ring(self) -> Ring:
        return _ring_of(self._nodes)

    def keep(self, old: Mapping[int, Iterable[NodeId]]) -> None:
        """Keeps the replicas that are still allowed, with an eligible leader first."""
        for number, replicas in sorted(old.items()):
            kept = [node for node in replicas if node in self.of_node]
            first = self.pinned.get(number) or next((n for n in kept if n in self.leaders), None)
            if first is None and not kept:
                continue
            for node in (first or self._best_for(number), *kept):
                if len(self.held[number]) == self.domains.replicas:
                    break
                if self.domains.has_room(self.held[number], node):
                    self._give(number, node)

    def fill(self) -> None:
        """Finds nodes for missing replicas."""
        for number, held in self.held.items():
            while len(held) < self.domains.replicas:
                self._give(number, self._best_for(number))

    def count(self, node: NodeId) -> int:
        """Returns how many replicas a node holds."""
        return len(self.of_node[node])

    def item(self, giver: NodeId, taker: NodeId) -> int | None:
        """Returns a partition that the giver holds and the taker may hold in its place.

        One that was not changed yet by this plan is preferred: a partition makes one move at a
        time.
        """
        heap = self._candidates[giver].get(taker)
        if heap is None:
            heap = sorted([self._rank(number, taker) for number in self.of_node[giver]])
            self._candidates[giver][taker] = heap
        while heap:
            changes, _, number = heap[0]
            if changes == self._changes[number] and self._may_move(number, giver, taker):
                return number
            heappop(heap)  # `hand_over` adds the partition again when its replicas change
        return None

    def hand_over(self, item: int, giver: NodeId, taker: NodeId) -> None:
        """Replaces the giver by the taker, at the same place of the list."""
        held = self.held[item]
        held[held.index(giver)] = taker
        self.of_node[giver].remove(item)
        self.of_node[taker].add(item)
        self._changes[item] += 1
        for node in held:
            for other, heap in self._candidates[node].items():
                heappush(heap, self._rank(item, other))

    def _rank(self, number: int, taker: NodeId) -> _Rank:
        mixed = (number * 0x9E3779B97F4A7C15 ^ self._salts[taker]) % 2**64
        return self._changes[number], mixed, number

    def _may_move(self, number: int, giver: NodeId, taker: NodeId) -> bool:
        held = self.held[number]
        if self.pinned.get(number) == giver or (taker not in self.leaders and held[0] == giver):
            return False
        return self.domains.has_room([node for node in held if node != giver], taker)

    def _give(self, number: int, node: NodeId) -> None:
        self.held[number].append(node)
        self.of_node[node].add(number)

    def _best_for(self, number: int) -> NodeId:
        held = self.held[number]
        possible = []
        for node in self._ring.walk(f"partition:{number}"):
            if self.domains.has_room(held, node) and (held or node in self.leaders):
                if self.count(node) < math.ceil(self.shares[node]):
                    return node
                possible.append(node)
        # All candidates have their share. Levelling corrects the excess later.
        return min(possible, key=lambda node: (self.count(node) / self.shares[node], node))


class _Leads:
    """The preferred leaders while they are levelled; only a replica can take a leadership."""

    def __init__(self, layout: _Layout) -> None:
        self._layout = layout
        self._led: dict[NodeId, set[int]] = {node: set() for node in layout.of_node}
        for number, held in layout.held.items():
            self._led[held[0]].add(number)
        shares = layout.domains.lead_shares(len(layout.held), layout.leaders)
        self.bounds = {node: Bounds.around(share) for node, share in shares.items()}

    def count(self, node: NodeId) -> int:
        """Returns how many partitions a node leads."""
        return len(self._led[node])

    def item(self, giver: NodeId, taker: NodeId) -> int | None:
        """Returns a partition led by the giver that the taker holds too."""
        shared = self._led[giver] & self._layout.of_node[taker]
        return min((n for n in shared if n not in self._layout.pinned), default=None)

    def hand_over(self, item: int, giver: NodeId, taker: NodeId) -> None:
        """Lets the taker lead; the giver takes its place in the list."""
        held = self._layout.held[item]
        place = held.index(taker)
        held[0], held[place] = taker, giver
        self._led[giver].remove(item)
        self._led[taker].add(item)
