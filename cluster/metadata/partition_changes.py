"""What commands about partitions do to the map."""

from __future__ import annotations

from msgspec.structs import replace

from cluster.metadata.commands import ReportVoters
from cluster.metadata.member_changes import with_partitions
from cluster.metadata.values import ClusterMap


def report_voters(current: ClusterMap, command: ReportVoters) -> ClusterMap:
    """Take over who votes in groups; reports that are not newer than the map are ignored."""
    changed = []
    for report in command.reports:
        partition = current.partitions.get(report.partition)
        # A group that has not heard yet of the removal of a member may still count it.
        voters = tuple(node for node in report.voters if node in current.members)
        if partition is None or not voters:
            continue
        if partition.voters and report.configuration <= partition.configuration:
            continue
        changed.append(
            replace(
                partition,
                voters=voters,
                configuration=report.configuration,
                epoch=current.epoch + 1,
            )
        )
    return with_partitions(current, *changed)
