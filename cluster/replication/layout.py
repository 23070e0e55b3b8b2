"""The groups according to the cluster map."""

import zlib
from collections.abc import Mapping

import attrs

from cluster.identity import NodeId
from cluster.metadata.values import ERA, ClusterMap, MapPartition, voters_wanted
from cluster.replication.configuration import Configuration, Quorum
from cluster.slots import SlotSet


@attrs.frozen
class Target:
    """One group according to the map. The defaults describe a group that is not in the map."""

    wanted: tuple[str, ...] = ()
    """The nodes that should vote, the preferred leader first."""
    reported: tuple[str, ...] = ()
    """The voters as last reported; none for a new group from a split."""
    configuration: int = 0
    """The number of the reported configuration."""
    removed: frozenset[str] = frozenset()
    """Nodes that have left the cluster and never return."""
    remote: tuple[str, ...] = ()
    """The nodes in other datacenters that should have a copy, but no vote."""
    is_frozen: bool = False
    """All voters were lost. The copies must not change until the map has chosen one."""
    is_unconfirmed: bool = False
    """A leader with an older map might still carry out a cancelled move or switchover."""
    cancelled: tuple[str, ...] = ()
    """The nodes of cancelled moves, if the majority is lost. They may have the longest log."""
    restored: frozenset[str] = frozenset()
    """The members that were once restored from older copies."""
    has_lost_majority: bool = False
    """No majority of the reported voters remains. A new group from a split uses its parent's."""


def digest_restores(cluster_map: ClusterMap) -> int:
    """Returns a number that changes when an older copy is accepted; 0 if no member is one."""
    counts = [f"{node}:{m.set_backs}" for node, m in cluster_map.members.items() if m.set_backs]
    return zlib.crc32(" ".join(counts).encode())


class Layout:
    """A cluster map, prepared for one node.

    Attributes:
        cluster: the original cluster id, which a recovery does not change.
        own: the partitions in which the node votes, or should have a copy.
        orphans: the partitions that have lost all voters.
        continued: the partitions for which a failover has just chosen this node's copy.
        remote_nodes: the members that have remote copies.
        set_backs: how often the node's data directory was restored from an older copy.
        catching_up: the slots that the node has not reported as caught up since its last restore.
        restores: the result of `digest_restores`.
        starts: the nonce of the last recorded start of each other member that has one.
    """

    def __init__(self, cluster_map: ClusterMap, name: str) -> None:
        self.map = cluster_map
        self.partitions: Mapping[int, MapPartition] = cluster_map.partitions
        former = cluster_map.continues
        self.cluster = str(former[0].cluster if former else cluster_map.cluster)
        self.removed = frozenset(map(str, cluster_map.removed))
        self.set_backs = self.set_backs_of(name)
        self.catching_up = cluster_map.catching_up(name)
        self.restores = digest_restores(cluster_map)
        self.starts: dict[str, int] = {
            node: it.start for node, it in cluster_map.members.items() if it.start and node != name
        }
        self.own: list[MapPartition] = []
        self._children: dict[int, list[MapPartition]] = {}
        home = cluster_map.home_datacenter
        self.orphans = frozenset([partition.number for partition in cluster_map.orphans()])
        copies = cluster_map.copies
        self._cancelled = cancelled = cluster_map.cancelled_moves
        self._unconfirmed = SlotSet.union([*cluster_map.taken_back.values(), *cancelled.values()])
        self._restored = frozenset(str(n) for n, m in cluster_map.members.items() if m.set_backs)
        self._basis = self.removed, home, copies, self._unconfirmed, self._restored
        self.remote_nodes = tuple(
            str(node)
            for node, other in cluster_map.members.items()
            if other.datacenter in copies and other.datacenter != home
        )
        own_cancelled = cancelled.get(name)
        for partition in self.partitions.values():
            placements = partition.placements
            is_cancelled = own_cancelled is not None and own_cancelled & partition.slots
            if (
                name in partition.voters
                or name in voters_wanted(placements, home)
                or (copies and name in cluster_map.remote_of(placements))
                or (is_cancelled and self.target(partition.number).has_lost_majority)
            ):
                self.own.append(partition)
            if partition.parent is not None:
                self._children.setdefault(partition.parent, []).append(partition)
        self.continued = [
            p
            for p in self.own
            if p.voters == (name,) and p.configuration and not p.configuration % ERA
        ]

    def is_comparable(self, other: Layout) -> bool:
        """Whether a partition that is the same in both maps has the same target."""
        return self._basis == other._basis

    def set_backs_of(self, name: str) -> int:
        """Returns how often a node was restored from an older copy; 0 if it is not a member."""
        member = self.map.members.get(NodeId(name))
        return 0 if member is None else member.set_backs

    def restored_since(self, before: Layout) -> set[str]:
        """Returns the members that were restored after an earlier map."""
        return {n for n in self._restored if self.set_backs_of(n) > before.set_backs_of(n)}

    def has_restored_others(self, before: Layout | None) -> bool:
        """Whether the restored members have changed since an earlier map, but not this node."""
        if before is None:
            return False
        return self.restores != before.restores and self.set_backs == before.set_backs

    def target(self, number: int) -> Target:
        partition = self.partitions.get(number)
        if partition is None:
            # The lost nodes may have split an orphan under a map that no other node has seen.
            return Target(is_frozen=bool(self.orphans))
        wanted = tuple(map(str, voters_wanted(partition.placements, self.map.home_datacenter)))
        reported = tuple(map(str, partition.voters))
        remote = tuple(map(str, self.map.remote_of(partition.placements)))
        parent = None if partition.parent is None else self.partitions.get(partition.parent)
        known = Configuration(partition.voters or (parent.voters if parent else ()))
        has_lost_majority = Quorum.of(known, self.removed).has_lost_majority
        cancelled = self._cancelled.items() if has_lost_majority else ()
        return Target(
            wanted,
            reported,
            partition.configuration,
            self.removed,
            remote,
            is_frozen=number in self.orphans,
            is_unconfirmed=bool(self._unconfirmed & partition.slots),
            cancelled=tuple([name for name, slots in cancelled if slots & partition.slots]),
            restored=self._restored,
            has_lost_majority=has_lost_majority,
        )

    def wanted_slots(self, number: int, slots: SlotSet) -> SlotSet:
        """Returns the slots of a local copy whose data the map wants on this node."""
        partition = self.partitions.get(number)
        if partition is not None and partition.slots == slots:
            return slots if partition in self.own else SlotSet()
        found = [p for p in self.own if p.slots & slots and not self._is_restarted(p, number)]
        return slots & SlotSet.union(p.slots for p in found)

    def _is_restarted(self, partition: MapPartition, number: int) -> bool:
        """Whether a partition's slots were emptied after a group had them."""
        while (parent := partition.parent) is not None:
            if parent not in self.partitions or parent >= partition.number:
                return False
            partition = self.partitions[parent]
        return partition.number > number

    def is_given_up(self, number: int) -> bool:
        """Whether a partition was removed from the map, as opposed to not being in it yet."""
        return number not in self.partitions and number < self.map.next_partition

    def children(self, number: int) -> list[MapPartition]:
        """Returns the partitions that were split off this one, by number."""
        return self._children.get(number, [])

    def logged_slots(self, number: int) -> SlotSet:
        """Returns the slots of a partition, and of its children that have not reported yet."""
        pending = [child.slots for child in self.children(number) if not child.voters]
        return SlotSet.union([self.partitions[number].slots, *pending])

    def first_slots(self, partition: MapPartition) -> SlotSet:
        """Returns the slots that a partition had before all its splits."""
        family = [partition]
        for member in family:
            family += self.children(member.number)
        if len(family) == 1:
            return partition.slots
        return SlotSet.of([slot for member in family for slot in member.slots])
