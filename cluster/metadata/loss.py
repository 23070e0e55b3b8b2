"""Removes permanently lost members from the map.

A partition with a surviving voter continues: its group counts majorities without the removed
nodes, and the next plan restores the number of replicas. A partition without one is replaced by an
empty partition with a new number.
"""

from __future__ import annotations

from collections.abc import Collection

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.commands import AcceptLoss
from cluster.metadata.member_changes import without_members
from cluster.metadata.partition_changes import (
    placed_on_voters,
    with_empty_partitions,
    with_partitions,
)
from cluster.metadata.rejection import known_member, require
from cluster.metadata.values import ClusterMap, MapPartition, leader_in, without_nodes
from cluster.slots import SlotSet


def partitions_lost_with(current: ClusterMap, nodes: Collection[NodeId]) -> list[MapPartition]:
    """Returns the partitions that have no voter besides these nodes."""
    lost = set(nodes)
    return [p for p in current.partitions.values() if lost.issuperset(current.voters_of(p))]


def partitions_at_risk(current: ClusterMap, nodes: Collection[NodeId]) -> list[MapPartition]:
    """Returns the partitions that keep only a minority of their voters without these nodes."""
    pairs = [(p, set(current.voters_of(p))) for p in current.partitions.values()]
    # An acknowledged write is on a majority, so it survives if at least half of the voters do.
    return [p for p, voters in pairs if 0 < 2 * len(voters.difference(nodes)) < len(voters)]


def describe_loss(current: ClusterMap, nodes: Collection[NodeId]) -> list[str]:
    """Returns what happens to the data if these nodes are given up, in sentences."""
    lost, total = partitions_lost_with(current, nodes), len(current.partitions)
    at_risk = len(partitions_at_risk(current, nodes))
    lines = []
    if lost:
        lines.append(
            f"All keys in {len(lost)} of {total} partitions are lost, because no copy is left. "
            f"These partitions are replaced by empty ones: "
            f"{', '.join(str(p.number) for p in lost)} "
            f"(slots {SlotSet.union(p.slots for p in lost)})."
        )
    if at_risk:
        lines.append(
            f"{at_risk} of {total} partitions continue from a minority of their copies. Writes "
            "that had not reached these copies are lost."
        )
    return lines or ["Every partition has enough copies on other nodes, so no key is lost."]


def accept_loss(current: ClusterMap, command: AcceptLoss) -> ClusterMap:
    nodes = {known_member(current, node).node for node in command.nodes}
    require(bool(nodes), "no node is named")
    left = without_members(current, nodes)
    lost = {partition.number: partition for partition in partitions_lost_with(current, nodes)}
    for number, partition in lost.items():
        require(
            partition.epoch <= command.at_epoch,
            f"the last copy of partition {number} would be lost, too: look again at what would "
            "be lost",
        )
    left = replace(left, partitions={n: p for n, p in left.partitions.items() if n not in lost})
    affected = [p for p in left.partitions.values() if p.nodes() & nodes]
    left = with_partitions(left, *(_without(left, partition, nodes) for partition in affected))
    # Cancel their moves: without the lost nodes, a move could reduce the number of replicas.
    moving = [left.partitions[partition.number] for partition in affected]
    left = with_partitions(left, *(placed_on_voters(left, p) for p in moving if left.is_moving(p)))
    return with_empty_partitions(left, [partition.slots for partition in lost.values()])


def _without(current: ClusterMap, partition: MapPartition, nodes: set[NodeId]) -> MapPartition:
    owner = leader_in(partition.target, current.home_datacenter)
    return replace(
        partition,
        placements=without_nodes(partition.placements, nodes),
        planned=(),
        is_pinned=partition.is_pinned and owner not in nodes,
    )
