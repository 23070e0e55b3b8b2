"""Continues partitions from remote copies after all their voters were lost.

1. `AcceptLoss` removes the voters. Their partitions are now *orphans*. A node with such a map
   freezes its copies of them: it neither follows a leader nor campaigns.
2. Each member reports its frozen copies once they are fsynced. The leader of the metadata log
   waits for all members, and chooses the longest log of each group (`choose_sources`).
3. `ContinueFromCopies` makes the node with that log the only voter, under a configuration number
   of a new era. Configurations of earlier eras are void. The group then grows as in any move.

No remaining node has an entry of a later term than the chosen log. So the new leader's term is new
to all logs, and the ordinary comparison of logs finds where they differ.

Copies may be behind the map's splits or ahead of them, so the partitions are rebuilt from the
copies. Each slot goes to the newest group that has it. If only a shorter log of that group has it,
the slot becomes a new partition, which the node makes of that copy.

Slots without any copy are emptied if the operator has agreed. Otherwise they become unassigned.
"""

from collections.abc import Collection, Mapping
from itertools import count

from msgspec.structs import replace

from cluster.encoding import NUMBER_MAX
from cluster.identity import NodeId
from cluster.metadata.commands import ContinueFromCopies, Source
from cluster.metadata.partition_changes import with_empty_partitions, with_partitions
from cluster.metadata.rejection import known_member, require
from cluster.metadata.values import ERA, FENCING_PROTOCOL, MAY_EMPTY, ClusterMap, MapPartition
from cluster.reports import CopiesReport, CopyReport, NodeReport
from cluster.slots import ALL_SLOTS, SLOT_COUNT, SlotSet


def awaited_members(current: ClusterMap, reports: Mapping[NodeId, NodeReport]) -> list[NodeId]:
    """Returns the members that have not confirmed that their copies of the orphans are frozen."""
    epoch = max([partition.epoch for partition in current.orphans()], default=0)
    frozen = {
        node
        for node, report in reports.items()
        if isinstance(report, CopiesReport) and report.is_frozen and report.epoch >= epoch
    }
    return [n for n in current.members if n not in frozen and current.may_have_copies(n)]


def choose_sources(
    current: ClusterMap, orphans: Collection[MapPartition], reports: Mapping[NodeId, NodeReport]
) -> ContinueFromCopies:
    """Returns the command that continues these partitions from the best reported copies."""
    numbers = {partition.number for partition in orphans}
    left = SlotSet.union(partition.slots for partition in orphans)
    reported = [
        (node, copy)
        for node, report in sorted(reports.items())
        if isinstance(report, CopiesReport) and node in current.members
        for copy in report.held
    ]
    held = [
        (node, copy)
        for node, copy in reported
        if (copy.number in numbers or copy.number >= current.next_partition) and copy.slots & left
    ]

    def rank(node: NodeId, copy: CopyReport) -> tuple[int, int, bool, bool]:
        is_preferred = node == current.leader_of(copy.number)
        return copy.term, copy.index, not copy.is_damaged, is_preferred

    def is_valid(node: NodeId, copy: CopyReport) -> bool:
        """Whether the copy exists, or its split is in a log that continues."""
        return copy.parent is None or (copy.parent in best and best[copy.parent][0] == node)

    best: dict[int, tuple[NodeId, CopyReport]] = {}
    for node, copy in sorted(held, key=lambda pair: pair[1].number):
        if not is_valid(node, copy):
            continue
        if copy.number not in best or rank(node, copy) > rank(*best[copy.number]):
            best[copy.number] = node, copy

    def precedence(pair: tuple[NodeId, CopyReport]) -> tuple[bool, int, bool, tuple[int, ...]]:
        node, copy = pair
        number = copy.number if copy.parent is None or is_valid(node, copy) else copy.parent
        # A remainder (cluster/replication/remainders.py) may be older than any copy of its parent.
        is_remainder = copy.term == 0 and copy.index > 0
        return not is_remainder, number, best.get(copy.number) == pair, rank(node, copy)

    sources = []
    unused = count(max([current.next_partition, *(copy.number + 1 for _, copy in reported)]))
    usable = held if current.protocol >= FENCING_PROTOCOL else list(best.values())
    for node, copy in sorted(usable, key=precedence, reverse=True):
        if slots := copy.slots & left:
            number = copy.number if best.get(copy.number) == (node, copy) else next(unused)
            sources.append(Source(number, slots, node))
            left -= slots
    newest = max([0, *(p.configuration for p in orphans), *(c.configuration for _, c in held)])
    return ContinueFromCopies(tuple(reversed(sources)), newest // ERA + 1, current.epoch)


def slots_without_source(
    orphans: Collection[MapPartition], command: ContinueFromCopies
) -> SlotSet:
    """Returns the slots of which no copy is left."""
    kept = SlotSet.union(source.slots for source in command.sources)
    return SlotSet.union(partition.slots for partition in orphans) - kept


def continue_from_copies(current: ClusterMap, command: ContinueFromCopies) -> ClusterMap:
    require(command.at_epoch == current.epoch, "the map has changed since the copies were chosen")
    require(0 < command.era < NUMBER_MAX // ERA, "the era is out of range")
    orphans = {partition.number: partition for partition in current.orphans()}
    unknown = range(current.next_partition, current.next_partition + SLOT_COUNT)
    left = SlotSet.union(partition.slots for partition in orphans.values())
    continued: dict[int, MapPartition] = {}
    for source in command.sources:
        number, slots = source.partition, source.slots
        is_free = number not in continued and (number in orphans or number in unknown)
        require(is_free, f"partition {number} has not lost its voters")
        require(bool(slots) and not slots - left, f"partition {number} cannot have slots {slots}")
        left -= slots
        old = orphans.get(number) or next(p for p in orphans.values() if p.slots & slots)
        continued[number] = replace(
            old,
            number=number,
            slots=slots,
            voters=(known_member(current, source.node).node,),
            configuration=command.era * ERA,
            parent=old.parent if number in orphans else old.number,
        )
    others = {n: p for n, p in current.partitions.items() if n not in orphans}
    current = with_partitions(replace(current, partitions=others), *continued.values())
    left &= slots_to_empty(current)
    empty = [slots for partition in orphans.values() if (slots := partition.slots & left)]
    return with_empty_partitions(current.with_slots_in(MAY_EMPTY, SlotSet()), empty)


def slots_to_empty(current: ClusterMap) -> SlotSet:
    """Returns the slots that the failover empties if they have no copy."""
    return current.slots_in(MAY_EMPTY) if current.protocol >= FENCING_PROTOCOL else ALL_SLOTS
