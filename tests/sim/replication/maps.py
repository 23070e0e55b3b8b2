"""The cluster map of a simulation, in place of the metadata log and the planner."""

from collections.abc import Iterable, Mapping, Sequence

from msgspec.structs import replace

from cluster.identity import ClusterId
from cluster.metadata.commands import ReportCaughtUp, ReportVoters, VoterReport
from cluster.metadata.restores import find_valid_reports, report_caught_up
from cluster.metadata.values import ClusterMap, MapPartition, voters_wanted
from cluster.slots import SlotSet

SLOTS_EACH = 4


def first_slot(group: int) -> int:
    """Return the first slot of an initial partition."""
    return group * SLOTS_EACH


def wanted(partition: MapPartition) -> tuple[str, ...]:
    return partition.placements[0][1]


class Maps:
    """All maps of a history. A node may have any of them.

    Unlike the planner, a test may change the wanted replicas of a partition at any time.
    """

    def __init__(
        self,
        replicas: Mapping[int, Sequence[str]],
        cluster: str = "first",
        slots_each: int = SLOTS_EACH,
    ) -> None:
        partitions = {
            number: MapPartition(
                number=number,
                slots=SlotSet.span(number * slots_each, (number + 1) * slots_each - 1),
                placements=(("dc", tuple(names)),),
                epoch=1,
                voters=tuple(names),
            )
            for number, names in replicas.items()
        }
        first = ClusterMap(ClusterId(cluster), 1, "dc", partitions=partitions)
        self.all = [replace(first, next_partition=max(replicas) + 1)]

    @classmethod
    def starting_with(cls, first: ClusterMap) -> Maps:
        maps = cls({0: ()})
        maps.all = [first]
        return maps

    @property
    def newest(self) -> ClusterMap:
        return self.all[-1]

    def wanted(self, partition: MapPartition) -> tuple[str, ...]:
        return voters_wanted(partition.placements, self.newest.home_datacenter)

    def remote(self, partition: MapPartition) -> tuple[str, ...]:
        return self.newest.remote_of(partition.placements)

    def change(self, *changed: MapPartition, **fields: object) -> None:
        fields.setdefault(
            "partitions", {**self.newest.partitions, **{p.number: p for p in changed}}
        )
        self.all.append(replace(self.newest, epoch=self.newest.epoch + 1, **fields))

    def move(self, number: int, names: Iterable[str]) -> None:
        partition = self.newest.partitions[number]
        self.change(replace(partition, placements=((partition.placements[0][0], tuple(names)),)))

    def split(self, number: int) -> None:
        """Give the upper half of the slots to a new partition, if that is allowed."""
        partitions, new = self.newest.partitions, self.newest.next_partition
        parent = partitions[number]
        family = [parent, *[p for p in partitions.values() if p.parent == number]]
        if len(parent.slots) > 1 and all(p.voters for p in family):
            upper = SlotSet.of(list(parent.slots)[len(parent.slots) // 2 :])
            lower = parent.slots - upper
            child = replace(
                parent, number=new, slots=upper, voters=(), configuration=0, parent=number
            )
            self.change(replace(parent, slots=lower), child, next_partition=new + 1)

    def report_caught_up(self, report: ReportCaughtUp) -> None:
        settings = report_caught_up(self.newest, report).settings
        if settings != self.newest.settings:
            self.change(settings=settings)

    def report_all(self, command: ReportVoters) -> None:
        for report in find_valid_reports(self.newest, command):
            self.report(report)

    def report(self, report: VoterReport) -> None:
        partition = self.newest.partitions[report.partition]
        if not partition.voters or report.configuration > partition.configuration:
            self.change(
                replace(partition, voters=report.voters, configuration=report.configuration)
            )
