"""The cluster map indexed by slot. A view takes about 1 ms to build."""

from collections.abc import Collection, Iterable, Mapping

from attrs import frozen

from cluster.identity import NodeId
from cluster.metadata.values import ClusterMap, MapPartition, Replicas
from cluster.slots import SLOT_COUNT, SlotSet


@frozen
class RangeEntry:
    """Consecutive slots with their leader and the other voters."""

    first: int
    last: int
    leader: NodeId
    replicas: Replicas


class SlotView:
    """The leader and the partition of each slot.

    Attributes:
        map: the view was made of this map, or of one with the same layout.
        leaders: by slot; None if it is unassigned.
        partition_of: by slot; None if it is unassigned.
        ranges: in the order of slots; neighbours with the same nodes are merged.
        is_covered: whether all slots are assigned.
    """

    def __init__(self, current: ClusterMap, actual: Mapping[int, NodeId] | None = None) -> None:
        """Makes the view of a map.

        Args:
            actual: the known leaders by partition.
        """
        self.map = current
        self.leaders: list[NodeId | None] = [None] * SLOT_COUNT
        self.partition_of: list[int | None] = [None] * SLOT_COUNT
        spans: list[RangeEntry] = []
        covered = 0
        for number, partition in current.partitions.items():
            voters = current.voters_of(partition)
            leader = _leader(current, partition, actual or {})
            others = tuple(sorted(node for node in voters if node != leader))
            for first, last in partition.slots.ranges:
                count = last - first + 1
                self.leaders[first : last + 1] = [leader] * count
                self.partition_of[first : last + 1] = [number] * count
                spans.append(RangeEntry(first, last, leader, others))
                covered += count
        spans.sort(key=lambda entry: entry.first)
        self.ranges = tuple(_merged(spans))
        self.is_covered = covered == SLOT_COUNT
        self._slots_of = _slots_by_leader(self.ranges)

    def ranges_of(self, node: NodeId) -> SlotSet:
        """Returns the slots that a node leads."""
        return self._slots_of.get(node, SlotSet())


def shown_master(node: NodeId, named: NodeId | None, leaders: Collection[NodeId]) -> NodeId | None:
    """Returns the node whose replica `node` is for clients, which expect one role per node.

    A node that leads nothing is a replica of the one that it has `named` in CLUSTER REPLICATE. But
    if one node leads everything, all others are its replicas, because clients must know a node to
    ask after its failure.
    """
    if node in leaders:
        return None
    return next(iter(leaders)) if len(leaders) == 1 else named


def _leader(current: ClusterMap, partition: MapPartition, actual: Mapping[int, NodeId]) -> NodeId:
    """Return the actual leader if it is known, or else the most likely one."""
    leader = actual.get(partition.number)
    if leader is None and partition.parent is not None and not partition.voters:
        leader = actual.get(partition.parent)
    if leader is not None and leader in current.members:
        return leader
    voters, preferred = current.voters_of(partition), partition.leader(current.home_datacenter)
    return (
        preferred if preferred is not None and (preferred in voters or not voters) else voters[0]
    )


def _merged(spans: Iterable[RangeEntry]) -> list[RangeEntry]:
    """Join neighbours with the same leader and the same replicas."""
    merged: list[RangeEntry] = []
    for entry in spans:
        before = merged[-1] if merged else None
        if (
            before is not None
            and before.last + 1 == entry.first
            and before.leader == entry.leader
            and before.replicas == entry.replicas
        ):
            merged[-1] = RangeEntry(before.first, entry.last, entry.leader, entry.replicas)
        else:
            merged.append(entry)
    return merged


def _slots_by_leader(entries: Iterable[RangeEntry]) -> dict[NodeId, SlotSet]:
    """Return each leader's slots; entries are in order, so ranges only have to be joined."""
    ranges: dict[NodeId, list[tuple[int, int]]] = {}
    for entry in entries:
        led = ranges.setdefault(entry.leader, [])
        if led and led[-1][1] + 1 == entry.first:
            led[-1] = (led[-1][0], entry.last)
        else:
            led.append((entry.first, entry.last))
    return {node: SlotSet(tuple(led)) for node, led in ranges.items()}
