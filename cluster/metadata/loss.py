"""Removes permanently lost members from the map.

A partition with a surviving voter continues: its group counts majorities without the removed
nodes, and the next plan restores the number of replicas. A partition without one is replaced by an
empty partition with a new number. If the cluster has copies in other datacenters, it becomes an
orphan instead, and continues from one of them (failover.py).
"""

from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.commands import AcceptLoss, AcceptLossOfSlots
from cluster.metadata.datacenters import with_home
from cluster.metadata.failover import choose_sources, slots_without_source
from cluster.metadata.member_changes import without_members
from cluster.metadata.partition_changes import (
    is_changing_home,
    placed_on_voters,
    with_empty_partitions,
    with_known_voters,
    with_partitions,
)
from cluster.metadata.rejection import known_member, require
from cluster.metadata.restores import find_catching_up, find_intact, with_lost_majorities
from cluster.metadata.spreading import spread_partitions
from cluster.metadata.values import (
    MAY_EMPTY,
    ClusterMap,
    MapPartition,
    leader_in,
    voters_wanted,
    without_nodes,
)
from cluster.reports import CopiesReport, NodeReport
from cluster.slots import SlotSet

#: The first protocol version that places an unreported child whose placed nodes are all lost.
_PLACING_PROTOCOL = 9
#: The first protocol version that fails over to members without the role `storage`.
_ANY_ROLE_PROTOCOL = 18
_SINGLE_VOTER = "The failure of one machine can lose acknowledged writes. "


def partitions_lost_with(current: ClusterMap, nodes: Collection[NodeId]) -> list[MapPartition]:
    """Returns the partitions that have no voter besides these nodes, or may have none by now."""
    lost = set(nodes)
    places = {member.datacenter for node, member in current.members.items() if node in lost}
    taken_back = SlotSet.union(s for name, s in current.taken_back.items() if name in places)
    return [
        p
        for p in current.partitions.values()
        if lost.issuperset(current.voters_of(p))
        or _switches_to(current, p, lost)
        or taken_back & _reporting(current, p).slots
    ]


def _reporting(current: ClusterMap, partition: MapPartition) -> MapPartition:
    """Returns the partition whose voters have the data: during a split, the parent."""
    if partition.voters or partition.parent is None:
        return partition
    return current.partitions.get(partition.parent, partition)


def _switches_to(current: ClusterMap, partition: MapPartition, nodes: set[NodeId]) -> bool:
    """Whether a switchover may have made these nodes the only voters, without a report yet."""
    wanted = voters_wanted(partition.placements, current.home_datacenter)
    return is_changing_home(current, partition) and nodes.issuperset(wanted)


def partitions_at_risk(current: ClusterMap, nodes: Collection[NodeId]) -> list[MapPartition]:
    """Returns the partitions that keep only a minority of intact voters without these nodes."""
    pairs = [(p, set(current.voters_of(p))) for p in current.partitions.values()]
    # An acknowledged write is on a majority, so it survives if at least half of the voters do.
    return [
        p
        for p, voters in pairs
        if 0 < len(voters.difference(nodes)) < len(voters)
        if 2 * len(find_intact(current, p).difference(nodes)) < len(voters)
    ]


def describe_loss(
    current: ClusterMap,
    nodes: Collection[NodeId],
    reports: Mapping[NodeId, NodeReport] | None = None,
    warnings: Sequence[str] = (),
) -> list[str]:
    """Returns what happens to the data if these nodes are given up, in sentences.

    Args:
        reports: of the remaining members; needed if there are copies in other datacenters.
        warnings: of losses that the map does not show.
    """
    lost, total = partitions_lost_with(current, nodes), len(current.partitions)
    at_risk = {partition.number for partition in partitions_at_risk(current, nodes)}
    lines, numbers = [*warnings], {partition.number for partition in lost}
    if (home := _next_home(current, nodes)) != current.home_datacenter:
        lines.append(f"Datacenter {home} becomes the home.")
    if lost and current.copies:
        lines += _describe_failover(current, nodes, reports or {})
    elif lost:
        lines.append(
            f"All keys in {len(lost)} of {total} partitions are lost, because no copy is left. "
            f"These partitions are replaced by empty ones: "
            f"{', '.join(str(p.number) for p in lost)} "
            f"(slots {SlotSet.union(p.slots for p in lost)})."
        )
    if switching := _find_switching(current, nodes, reports or {}) - numbers:
        lines.append(
            f"{len(switching)} of {total} partitions may have been switching over to these nodes. "
            "Writes that had reached only them are lost. Make sure that the nodes are stopped."
        )
    if moving := _find_moving(current, nodes, reports or {}) - numbers - switching - at_risk:
        lines.append(
            f"{len(moving)} of {total} partitions may have moved to these nodes. Writes that had "
            "reached only them are lost."
        )
    if at_risk:
        lines.append(
            f"{len(at_risk)} of {total} partitions continue from a minority of their copies. "
            "Writes that had not reached these copies are lost."
        )
    if any(find_catching_up(current, current.partitions[n]).difference(nodes) for n in at_risk):
        lines.append("Restored copies that have not caught up count as missing.")
    lines += _describe_damage(current, nodes, reports or {})
    lines = lines or ["Every partition has enough copies on other nodes, so no key is lost."]
    lines += _describe_fewer_voters(current, nodes, numbers)
    left = _count_remaining(current, nodes)[home]
    if current.copies and 0 < left < current.replicas:
        lines.append(f"Afterwards, {describe_few_voters(current, home, left)}.")
    return lines


def _describe_damage(
    current: ClusterMap, nodes: Collection[NodeId], reports: Mapping[NodeId, NodeReport]
) -> list[str]:
    """Returns a warning if these nodes may have the last intact copies of partitions."""
    damaged = {
        (node, copy.number)
        for node, report in reports.items()
        if isinstance(report, CopiesReport)
        for copy in report.held
        if copy.is_damaged
    }
    count = 0
    for number, partition in current.partitions.items():
        voters, remote = current.voters_of(partition), current.remote_of(partition.placements)
        left = set(voters).difference(nodes) or set(remote).difference(nodes)
        if left and any(node in nodes for node in (*voters, *remote)):
            count += all((node, number) in damaged for node in left)
    if not count:
        return []
    return [
        f"In {count} of {len(current.partitions)} partitions, the copies that continue are all "
        "damaged. Their unreadable keys are lost, unless you restore the files or another "
        "datacenter keeps an intact copy. See docs/recovery.md."
    ]


def _describe_fewer_voters(
    current: ClusterMap, nodes: Collection[NodeId], failing_over: Collection[int]
) -> list[str]:
    """Returns a warning if a switchover goes on with fewer nodes than the voters that remain."""
    counts = []
    for number, partition in current.partitions.items():
        wanted = set(partition.replicas(current.home_datacenter)).difference(nodes)
        voters = set(current.voters_of(partition)).difference(nodes)
        is_switching = number not in failing_over and is_changing_home(current, partition)
        if is_switching and 0 < len(wanted) < len(voters):
            counts.append(len(wanted))
    if not counts:
        return []
    return [
        f"{len(counts)} of {len(current.partitions)} partitions finish their switchover with "
        f"fewer voters than they have now, as few as {min(counts)}. "
        f"{_SINGLE_VOTER if 1 in counts else ''}To keep the voters, switch back first."
    ]


def describe_few_voters(current: ClusterMap, home: str, count: int) -> str:
    """Returns the warning for a home with too few nodes. No write waits for remote copies."""
    risk = _SINGLE_VOTER if count == 1 else ""
    return (
        f"partitions have only {count} of {current.replicas} voters, because datacenter {home} "
        f"has too few nodes. {risk}Add nodes there, or switch over to a larger datacenter"
    )


def _find_switching(
    current: ClusterMap, nodes: Collection[NodeId], reports: Mapping[NodeId, NodeReport]
) -> set[int]:
    """Returns the partitions in which a switchover may have made some of these nodes voters."""
    partitions, lost = current.partitions, set(nodes)
    held = [copy for it in reports.values() if isinstance(it, CopiesReport) for copy in it.held]
    # Before protocol version 6, the map does not show a switchover that was taken back.
    return {
        copy.number
        for copy in held
        if (p := partitions.get(copy.number)) and copy.configuration > p.configuration
        if lost.intersection(current.remote_of(p.placements))
    } | {
        number
        for number, p in partitions.items()
        if is_changing_home(current, p) and lost.intersection(p.replicas(current.home_datacenter))
    }


def _find_moving(
    current: ClusterMap, nodes: Collection[NodeId], reports: Mapping[NodeId, NodeReport]
) -> set[int]:
    """Returns the leaderless partitions in which a move may have given these nodes a majority."""
    partitions = current.partitions
    held = [copy for it in reports.values() if isinstance(it, CopiesReport) for copy in it.held]
    # Below protocol version 16, the map does not show a move that was cancelled too late.
    found = {
        copy.number
        for copy in held
        if (p := partitions.get(copy.number)) and copy.configuration > p.configuration
    }
    cancelled = SlotSet.union(s for node, s in current.cancelled_moves.items() if node in nodes)
    for number, partition in partitions.items():
        wanted = set(voters_wanted(partition.placements, current.home_datacenter))
        is_minority = 2 * len(wanted.difference(nodes)) < len(wanted)
        if (is_minority and current.is_moving(partition)) or cancelled & partition.slots:
            found.add(number)
    return found - {led.number for report in reports.values() for led in report.partitions}


def slots_left_empty(
    current: ClusterMap, nodes: Collection[NodeId], reports: Mapping[NodeId, NodeReport]
) -> SlotSet:
    """Returns the slots that a failover would empty, because no other node reports a copy."""
    lost = partitions_lost_with(current, nodes)
    command = choose_sources(current, lost, {n: r for n, r in reports.items() if n not in nodes})
    return slots_without_source(lost, command)


def _describe_failover(
    current: ClusterMap, nodes: Collection[NodeId], reports: Mapping[NodeId, NodeReport]
) -> list[str]:
    lost = partitions_lost_with(current, nodes)
    lines = [
        f"{len(lost)} of {len(current.partitions)} partitions have lost all voters, or may have. "
        "They continue from their most advanced remaining copy. Writes that had not reached it "
        "are lost, even if they were acknowledged."
    ]
    if empty := slots_left_empty(current, nodes, reports):
        lines.append(f"All keys in the slots {empty} are lost, because no node reports a copy.")
    lines += [
        f"Node {member.label} does not answer. These partitions are not served until it does, or "
        "until its loss is accepted too."
        for node, member in current.members.items()
        if node not in nodes and node not in reports and current.may_have_copies(node)
    ]
    return lines


def _may_continue(current: ClusterMap, node: NodeId) -> bool:
    """Returns whether a failover can continue from the copies of this member."""
    if current.protocol < _ANY_ROLE_PROTOCOL:
        return current.members[node].is_storage
    return current.may_have_copies(node)


def _next_home(current: ClusterMap, nodes: Collection[NodeId]) -> str:
    """Returns the home after a loss. If it is lost, that is the largest datacenter with copies."""
    left = _count_remaining(current, nodes)
    names = [name for name in current.copies if left[name]]
    if left[current.home_datacenter] or not names:
        return current.home_datacenter
    return min(names, key=lambda name: (-left[name], name))


def _count_remaining(current: ClusterMap, nodes: Collection[NodeId]) -> Counter[str]:
    """Counts the storage members of each datacenter, without the lost nodes.

    Members that have lost the role count only if there would be no home without them.
    """
    members = [member for node, member in current.members.items() if node not in nodes]
    left = Counter(member.datacenter for member in members if member.is_storage)
    if any(left[name] for name in (current.home_datacenter, *current.copies)):
        return left
    return Counter(it.datacenter for it in members if _may_continue(current, it.node))


def accept_loss(current: ClusterMap, command: AcceptLoss) -> ClusterMap:
    left = _without_lost(current, command)
    affected = [p for p in left.partitions.values() if set(p.voters).intersection(command.nodes)]
    return with_lost_majorities(left, [p for p in affected if find_catching_up(left, p)])


def _without_lost(current: ClusterMap, command: AcceptLoss) -> ClusterMap:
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
    if current.copies and any(_may_continue(current, node) for node in left.members):
        left = _with_orphans(current, left, nodes)
        if isinstance(command, AcceptLossOfSlots) and left.orphans():
            left = left.with_slots_in(MAY_EMPTY, left.slots_in(MAY_EMPTY) | command.slots)
        return left
    left = replace(left, partitions={n: p for n, p in left.partitions.items() if n not in lost})
    left = with_known_voters(left, list(lost.values()))
    affected = [p for p in left.partitions.values() if p.nodes() & nodes]
    left = with_partitions(left, *(_without(left, partition, nodes) for partition in affected))
    # Cancel their moves: without the lost nodes, a move could reduce the number of replicas.
    moving = [left.partitions[partition.number] for partition in affected]
    is_placing = current.protocol >= _PLACING_PROTOCOL
    moving = [p for p in moving if left.is_moving(p) or (is_placing and not p.placements)]
    left = with_partitions(left, *(placed_on_voters(left, partition) for partition in moving))
    return with_empty_partitions(left, [partition.slots for partition in lost.values()])


def _with_orphans(current: ClusterMap, left: ClusterMap, nodes: set[NodeId]) -> ClusterMap:
    """Like the rest of `_without_lost`, but keeps the partitions without voters."""
    if (home := _next_home(current, nodes)) != current.home_datacenter:
        left = with_home(left, home)
    # The new voters may be running, and have later terms. So the old ones must freeze, too.
    switching = [
        replace(p, voters=voters_wanted(p.placements, current.home_datacenter))
        if _switches_to(current, p, nodes)
        else replace(p, voters=tuple(sorted(nodes)))
        for p in partitions_lost_with(current, nodes)
        if left.voters_of(p)
    ]
    left = with_partitions(left, *switching)
    left = with_known_voters(left, left.orphans())
    orphans = {partition.number for partition in left.orphans()}
    changed = {
        number: replace(_without(current, partition, nodes), epoch=current.epoch + 1)
        for number, partition in left.partitions.items()
        if number in orphans or partition.nodes() & nodes
    }
    for number, partition in changed.items():
        wanted, voters = voters_wanted(partition.placements, home), left.voters_of(partition)
        if len(wanted) < len(voters) and not is_changing_home(left, partition):
            changed[number] = placed_on_voters(left, partition)
    if unplaced := {number: () for number, p in changed.items() if not p.placements}:
        storing = [member for member in left.members.values() if member.is_storage]
        storing = storing or [
            it for it in left.members.values() if _may_continue(current, it.node)
        ]
        for number, placed in spread_partitions(left, storing, old=unplaced, pinned={}).items():
            changed[number] = replace(changed[number], placements=placed)
    return with_partitions(left, *changed.values())


def _without(current: ClusterMap, partition: MapPartition, nodes: set[NodeId]) -> MapPartition:
    owner = leader_in(partition.target, current.home_datacenter)
    return replace(
        partition,
        placements=without_nodes(partition.placements, nodes),
        planned=(),
        is_pinned=partition.is_pinned and owner not in nodes,
    )
