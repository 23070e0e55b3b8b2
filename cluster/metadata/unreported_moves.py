"""Finds the moves that the map lacks, before a loss is accepted through the metadata log.

Once most voters in the map are removed, the others elect a leader among themselves. They may have
missed a move, whose new voters then lead beside them. So the map first lists the nodes with that
move as voters, too. docs/protocols/replication.md explains why that is safe.
"""

from collections import defaultdict
from collections.abc import Collection, Mapping

from cluster.identity import NodeId
from cluster.metadata.commands import ReportVoters, VoterReport
from cluster.metadata.loss import partitions_lost_with
from cluster.metadata.restores import find_intact
from cluster.metadata.values import ClusterMap, MapPartition
from cluster.reports import CopiesReport, CopyReport, NodeReport

#: A move appends a joint configuration, and the new one when that is committed.
_CONFIGURATIONS_PER_MOVE = 2


def nodes_to_ask(current: ClusterMap, lost: Collection[NodeId]) -> list[NodeId]:
    """Returns the members whose reports `find_unreported_moves` needs.

    Any of them may be a new voter: below protocol version 16, the map forgets cancelled moves.
    """
    if not _losing_majority(current, lost):
        return []
    return sorted(n for n in current.members if n not in lost and current.may_have_copies(n))


def has_unreported_move(current: ClusterMap, node: NodeId, report: NodeReport) -> bool:
    """Whether a node has a move that the map lacks, in a partition that needs its vote."""
    known = {it.number: it.configuration for it in _losing_majority(current, (node,))}
    held = report.held if isinstance(report, CopiesReport) else ()
    return any(copy.configuration > known[copy.number] for copy in held if copy.number in known)


def is_map_behind(current: ClusterMap, report: NodeReport) -> bool:
    """Whether a node has a newer map, and a move from voters that this map may not show."""
    if not isinstance(report, CopiesReport) or report.epoch <= current.epoch:
        return False
    known = {number: partition.configuration for number, partition in current.partitions.items()}
    return any(
        copy.configuration > known.get(copy.number, 0) + _CONFIGURATIONS_PER_MOVE
        for copy in report.held
    )


def find_unreported_moves(
    current: ClusterMap, lost: Collection[NodeId], reports: Mapping[NodeId, NodeReport]
) -> ReportVoters:
    """Returns the command that must precede `AcceptLoss`, unless it has no reports.

    It uses the number of each move's joint configuration, so the leader's report replaces it.
    """
    held: dict[int, dict[NodeId, CopyReport]] = defaultdict(dict)
    for node, report in sorted(reports.items()):
        if isinstance(report, CopiesReport) and node in current.members and node not in lost:
            for copy in report.held:
                held[copy.number][node] = copy
    found = []
    for partition in _losing_majority(current, lost):
        copies, known = held[partition.number], partition.configuration
        # Remote copies take part in an election after the loss of a majority anyway.
        asked = {*partition.voters, *current.remote_of(partition.placements)}
        added = [n for n, copy in copies.items() if copy.configuration > known and n not in asked]
        if added and _has_moved(partition, copies.values()):
            found.append(VoterReport(partition.number, (*partition.voters, *added), known + 1))
    return ReportVoters(tuple(found))


def describe_unreported_moves(moves: ReportVoters) -> list[str]:
    warning = (
        f"{len(moves.reports)} partitions have moves that the map does not show yet. They "
        "continue from their remaining copies. Writes that had not reached these copies are lost."
    )
    return [warning] if moves.reports else []


def _has_moved(partition: MapPartition, copies: Collection[CopyReport]) -> bool:
    """Whether a joint configuration was committed, and no earlier recovery has discarded it."""
    newest = max(copy.configuration for copy in copies)
    longest = max(copies, key=lambda copy: (copy.term, copy.index))
    known = partition.configuration
    return newest >= known + _CONFIGURATIONS_PER_MOVE and longest.configuration > known


def _losing_majority(current: ClusterMap, lost: Collection[NodeId]) -> list[MapPartition]:
    """Leaves out the partitions that fail over, because a failover compares all their copies."""
    failing_over = {p.number for p in partitions_lost_with(current, lost) if current.copies}
    return [
        partition
        for number, partition in current.partitions.items()
        if number not in failing_over and not set(partition.voters).isdisjoint(lost)
        if 2 * len(find_intact(current, partition).difference(lost)) <= len(partition.voters)
    ]
