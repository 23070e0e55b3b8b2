"""Applies the commands about members that run on older copies of their data directories.

Such a member has lost entries that it acknowledged. It counts as intact in a partition only when
it has reported that its replica has caught up. So an operator may accept and start older copies in
any order.
"""

from collections.abc import Iterable

from msgspec.structs import replace

from cluster.identity import ID_BYTES, NodeId, id_from_bytes
from cluster.metadata.commands import (
    AcceptOldCopy,
    ReportCaughtUp,
    ReportVoters,
    ReportVotersSince,
    VoterReport,
)
from cluster.metadata.member_changes import with_member
from cluster.metadata.partition_changes import report_voters, with_partitions
from cluster.metadata.rejection import known_member
from cluster.metadata.values import CATCHING_UP_PREFIX, ClusterMap, MapPartition
from cluster.slots import SlotSet

#: The first protocol version in which `AcceptOldCopy` changes the voters of partitions.
_OLD_VOTERS_PROTOCOL = 10
#: The first one in which it also changes those of a partition that has split but never moved.
_OLD_PARENTS_PROTOCOL = 13
#: The first one in which the map lists the slots that a restored member has yet to catch up on.
_CATCHING_UP_PROTOCOL = 15
#: The first one with `ReportVotersSince`.
_REPORTS_SINCE_PROTOCOL = 19


def accept_old_copy(current: ClusterMap, command: AcceptOldCopy) -> ClusterMap:
    """Marks the member as set back, and its replicas as catching up."""
    member = known_member(current, command.node)
    member = replace(member, start=0, is_set_back=True, set_backs=member.set_backs + 1)
    current = with_member(current, member)
    if current.protocol < _OLD_VOTERS_PROTOCOL:
        return current
    if current.protocol >= _CATCHING_UP_PROTOCOL:
        slots = SlotSet.union(p.slots for p in find_kept(current, member.node))
        current = current.with_slots_in(CATCHING_UP_PREFIX + member.node, slots)
    voting = [p for p in current.partitions.values() if member.node in p.voters]
    return with_lost_majorities(current, voting)


def report_caught_up(current: ClusterMap, command: ReportCaughtUp) -> ClusterMap:
    if known_member(current, command.node).set_backs != command.set_backs:
        return current  # the report is from before another restore
    left = current.catching_up(command.node) - command.slots
    return current.with_slots_in(CATCHING_UP_PREFIX + command.node, left)


def make_report(current: ClusterMap, reports: tuple[VoterReport, ...]) -> ReportVoters:
    """Returns the command that a leader with this map sends."""
    if current.protocol < _REPORTS_SINCE_PROTOCOL:
        return ReportVoters(reports)
    return ReportVotersSince(reports, _count_set_backs(current), len(current.removed))


def report_voters_since(current: ClusterMap, command: ReportVotersSince) -> ClusterMap:
    return report_voters(current, ReportVoters(find_valid_reports(current, command)))


def find_valid_reports(current: ClusterMap, command: ReportVoters) -> tuple[VoterReport, ...]:
    """Leaves out the moves that were reported before the last restore.

    Their new voters may have lost the move, and the report would make the former voters drop the
    last copies. A leader that knows of the restore repeats the report. The first report of a new
    partition stays: it makes no node drop a copy.
    """
    if not isinstance(command, ReportVotersSince):
        return command.reports
    if (command.set_backs, command.removed) == (_count_set_backs(current), len(current.removed)):
        return command.reports
    new = {number for number, partition in current.partitions.items() if not partition.voters}
    return tuple([report for report in command.reports if report.partition in new])


def find_kept(current: ClusterMap, node: NodeId) -> list[MapPartition]:
    """Returns the partitions of which a node may have or get a replica."""
    cancelled = current.cancelled_moves.get(node)
    return [
        p
        for p in current.partitions.values()
        if node in p.nodes() or node in current.voters_of(p) or (cancelled and cancelled & p.slots)
    ]


def find_catching_up(current: ClusterMap, partition: MapPartition) -> set[NodeId]:
    """Returns the voters that were restored, and have not caught up since."""
    return {n for n in current.voters_of(partition) if current.catching_up(n) & partition.slots}


def find_intact(current: ClusterMap, partition: MapPartition) -> set[NodeId]:
    """Returns the voters that are members, and that the map does not list as catching up."""
    return set(current.voters_of(partition)) - find_catching_up(current, partition)


def with_lost_majorities(current: ClusterMap, partitions: Iterable[MapPartition]) -> ClusterMap:
    """Marks the partitions with too few intact voters, which then continue from the longest log.

    If fewer than half of its voters are intact, a partition may have lost its last moves and
    splits. It gets a newer configuration that has lost its majority.
    """
    changed, removed = [], dict.fromkeys(current.removed)
    parents = {child.parent for child in current.partitions.values() if child.voters}
    cancelled = SlotSet.union(current.cancelled_moves.values())
    for partition in partitions:
        voters = current.voters_of(partition)
        # Below version 15, only `is_set_back` marks a restored voter.
        intact = [n for n in find_intact(current, partition) if not current.members[n].is_set_back]
        # The first voters of a partition may have yet to create it, which needs configuration 0.
        is_first = not partition.configuration and partition.nodes() == set(voters)
        if current.protocol >= _OLD_PARENTS_PROTOCOL and partition.number in parents:
            is_first = False  # or its leader would repeat the split with old records
        if cancelled & partition.slots:
            is_first = False  # it may have moved
        if 2 * len(intact) < len(partition.voters) and not is_first:
            gone, number = placeholders(len(voters)), partition.configuration + 1
            removed |= dict.fromkeys(gone)
            changed.append(replace(partition, voters=(*voters, *gone), configuration=number))
    return with_partitions(replace(current, removed=tuple(removed)), *changed)


def placeholders(count: int) -> list[NodeId]:
    """Returns ids for removed voters. No node has them: ids of nodes are UUIDs of version 4."""
    return [NodeId(id_from_bytes(n.to_bytes(ID_BYTES, "big"))) for n in range(1, count + 1)]


def _count_set_backs(current: ClusterMap) -> int:
    return sum(member.set_backs for member in current.members.values())
