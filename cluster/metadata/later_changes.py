"""Adds to a recovered map what the remaining copies show of later maps.

A follower applies splits and changes of voters from its leader's log, also while its own map is
older. If all nodes with the later maps are then lost, the recovered map must learn of these
changes. Otherwise the split partitions are not served, and their numbers are given out again.

Only the node that creates the new cluster runs this (cluster/recovery.py), so it is no command of
the metadata log.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from cluster.encoding import NUMBER_MAX
from cluster.identity import NodeId
from cluster.metadata.loss import partitions_lost_with
from cluster.metadata.restores import placeholders
from cluster.metadata.values import ERA, ClusterMap, MapPartition
from cluster.reports import CopiesReport, CopyReport, NodeReport
from cluster.slots import SLOT_COUNT, SlotSet

_Held = Sequence[tuple[NodeId, CopyReport]]


def with_later_changes(
    current: ClusterMap, lost: Sequence[NodeId], reports: Mapping[NodeId, NodeReport]
) -> ClusterMap:
    """Returns the map with the splits and voters that the copies of the other members have."""
    held = _find_held(current, lost, reports)
    current = _with_splits(current, held)
    if lost:
        current = _with_missed_parts(current, lost, held)
    if current.copies:
        # A failover compares all copies of its partitions, and remote copies vote as learners.
        failing_over = {partition.number for partition in partitions_lost_with(current, lost)}
        held = [(node, copy) for node, copy in held if copy.number not in failing_over]
    led = {partition.number for report in reports.values() for partition in report.partitions}
    leaderless = [(node, copy) for node, copy in held if copy.number not in led]
    return _with_voters_outdated(_with_later_voters(current, lost, held), lost, leaderless)


def describe_later_changes(
    current: ClusterMap, recovered: ClusterMap, reports: Mapping[NodeId, NodeReport]
) -> list[str]:
    """Returns a warning if the map does not show which partitions lose writes."""
    changed = recovered.partitions
    numbers = {n for n, partition in changed.items() if partition != current.partitions.get(n)}
    numbers.update(
        copy.number
        for _, copy in _find_held(current, (), reports)
        if copy.number in changed and copy.configuration > changed[copy.number].configuration
    )
    warning = (
        f"{len(numbers)} partitions have splits or moves that no remaining map shows. They "
        "continue from their remaining copies. Writes that had not reached these copies are lost."
    )
    return [warning] if numbers else []


def _find_held(
    current: ClusterMap, lost: Sequence[NodeId], reports: Mapping[NodeId, NodeReport]
) -> _Held:
    """Returns the copies on the remaining nodes, except those that no map could describe."""
    known = {n: it for n, it in reports.items() if isinstance(it, CopiesReport) and n not in lost}
    return [
        (node, copy)
        for node, report in sorted(known.items())
        for copy in report.held
        if copy.slots and copy.number < current.next_partition + SLOT_COUNT
        if copy.configuration < NUMBER_MAX - ERA
    ]


def _with_splits(current: ClusterMap, held: _Held) -> ClusterMap:
    """Adds the unknown groups as unfinished splits. A child's number is above its parent's."""
    unknown = defaultdict(list)
    for _, copy in held:
        if copy.number >= current.next_partition:
            unknown[copy.number].append(copy.slots)
    partitions = dict(current.partitions)
    owners = {slot: number for number, part in partitions.items() for slot in part.slots}
    for number in sorted(unknown):
        slots = SlotSet.union(unknown[number])
        parent = partitions.get(owners.get(min(slots), -1))
        if parent and not slots - parent.slots and slots != parent.slots:
            _split(partitions, parent, number, slots)
            owners.update(dict.fromkeys(slots, number))
    next_partition = max([current.next_partition, *(number + 1 for number in partitions)])
    return replace(current, partitions=partitions, next_partition=next_partition)


def _with_missed_parts(current: ClusterMap, lost: Sequence[NodeId], held: _Held) -> ClusterMap:
    """Makes the lost nodes the voters of slots that were split off to a group without a copy."""
    best = {
        copy.number: copy for _, copy in sorted(held, key=lambda it: (it[1].term, it[1].index))
    }
    partitions, next_partition = dict(current.partitions), current.next_partition
    for number, partition in current.partitions.items():
        missed = partition.slots - best[number].slots if number in best else None
        if missed and missed != partition.slots:
            _split(partitions, partition, next_partition, missed)
            next_partition += 1
    current = replace(current, partitions=partitions, next_partition=next_partition)
    return _with_holders(current, lost, held, best)


def _with_holders(
    current: ClusterMap, lost: Sequence[NodeId], held: _Held, best: Mapping[int, CopyReport]
) -> ClusterMap:
    """Continues the groups without a copy from the nodes that have not applied their split.

    These nodes make remainders once the lost ones are removed. A split that waits in a log is no
    copy if another node is past it, because a snapshot of the parent may replace that log.
    """
    by_slot = defaultdict(list)
    by_number: dict[int, dict[NodeId, CopyReport]] = defaultdict(dict)
    for node, copy in held:
        by_number[copy.number][node] = copy
        for slot in copy.slots:
            by_slot[slot].append((node, copy))
    partitions = dict(current.partitions)
    for number, part in current.partitions.items():
        parent = None if part.parent is None else best.get(part.parent)
        if part.voters or parent is None or part.slots & parent.slots:
            continue
        copies, parents = by_number[number], by_number[parent.number]
        is_passed = any(n not in copies and not part.slots & it.slots for n, it in parents.items())
        if is_passed and all(copy.parent is not None for copy in copies.values()):
            holders = [n for n, copy in by_slot[min(part.slots)] if not part.slots - copy.slots]
            newest = max([copy.configuration + 1 for copy in copies.values()], default=0)
            voters = _as_minority(list(dict.fromkeys(holders)), lost)
            partitions[number] = replace(part, voters=voters, configuration=newest)
    return _with_placeholders_removed(current, partitions)


def _split(
    partitions: dict[int, MapPartition], parent: MapPartition, number: int, slots: SlotSet
) -> None:
    if not parent.voters and parent.parent is not None:
        # Only a group that has reported its voters is split. The report was lost.
        origin = partitions[parent.parent]
        parent = replace(parent, voters=origin.voters, configuration=origin.configuration)
    partitions[parent.number] = replace(parent, slots=parent.slots - slots)
    partitions[number] = replace(
        parent, number=number, slots=slots, voters=(), configuration=0, parent=parent.number
    )


def _with_later_voters(current: ClusterMap, lost: Sequence[NodeId], held: _Held) -> ClusterMap:
    """Counts the nodes with a later configuration as voters, until the leader reports.

    So their copies are kept, and an election after the loss of a majority needs their votes. The
    same holds for learners if all voters are lost.
    """
    partitions = dict(current.partitions)
    for node, copy in held:
        partition = partitions.get(copy.number)
        if partition is None or node in current.remote_of(partition.placements):
            continue
        voters = partition.voters or current.voters_of(partition)
        known = current.voters_of(current.partitions[copy.number])
        is_last = set(known).issubset(lost)
        oldest = partition.configuration + (not is_last)
        if is_last and node in partition.nodes() and len(voters) < 2 * len(known):
            oldest = 0  # an outdated learner is elected only if half of the voters are lost
        if copy.configuration >= oldest and node not in voters:
            partitions[copy.number] = replace(partition, voters=(*voters, node))
    return replace(current, partitions=partitions)


def _with_voters_outdated(current: ClusterMap, lost: Sequence[NodeId], held: _Held) -> ClusterMap:
    """Makes the copies with a later configuration elect a leader by the map's voters instead.

    Their own voters may have moved on, or be lost nodes that the map never knew. A group ignores
    them if the map has a newer configuration that has lost its majority. All remaining voters must
    then agree, so the longest log wins. That takes as many removed voters as remaining ones, so
    placeholders make up the number.
    """
    partitions = dict(current.partitions)
    leaderless = {copy.number for _, copy in held}
    for _, copy in held:
        old = current.partitions.get(copy.number)
        if old is None or copy.configuration <= old.configuration:
            continue
        if copy.parent is not None:
            # A waiting split passes on the parent's voters. They may be unknown and lost only if
            # the parent has no leader, and its configuration is newer than the one in the map.
            parent = current.partitions.get(copy.parent) if copy.parent in leaderless else None
            if not lost or parent is None or copy.configuration <= parent.configuration:
                continue
        left = [node for node in current.voters_of(old) if node not in lost]
        if left and lost:
            newest = max(copy.configuration + 1, partitions[old.number].configuration)
            partitions[old.number] = replace(
                old, voters=_as_minority(left, lost), configuration=newest
            )
        elif not old.voters:
            # An unfinished split would count as served by the leader of its parent.
            partitions[old.number] = replace(old, voters=current.voters_of(old))
    return _with_placeholders_removed(current, partitions)


def _as_minority(left: Sequence[NodeId], lost: Sequence[NodeId]) -> tuple[NodeId, ...]:
    """Returns voters among which the remaining nodes have no majority."""
    return (*left, *lost, *placeholders(len(left) - len(lost)))


def _with_placeholders_removed(
    current: ClusterMap, partitions: dict[int, MapPartition]
) -> ClusterMap:
    voters = {node for partition in partitions.values() for node in partition.voters}
    added = voters.intersection(placeholders(len(voters))).difference(current.removed)
    return replace(current, partitions=partitions, removed=(*current.removed, *sorted(added)))
