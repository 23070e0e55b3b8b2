"""A restored member counts as intact only where it has caught up."""

import pytest
from msgspec.structs import replace

from cluster.metadata.commands import (
    AcceptLoss,
    AcceptOldCopy,
    ReportCaughtUp,
    SplitPartitions,
    VoterReport,
)
from cluster.metadata.loss import describe_loss
from cluster.metadata.restores import make_report
from cluster.metadata.unreported_moves import nodes_to_ask
from cluster.metadata.values import CATCHING_UP_PREFIX
from cluster.slots import ALL_SLOTS, SlotSet
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map


def restored_a(protocol: int = 15) -> DatacenterMaps:
    """A, B and C vote in partitions 1 and 2, which have moved once. A was accepted and runs."""
    first = datacenter_map({"dc1": "ABCD"}, ["ABC", "ABC", "BCD"])
    members = {name: replace(it, protocol_max=protocol) for name, it in first.members.items()}
    maps = DatacenterMaps(replace(first, members=members, protocol=protocol))
    for number in 1, 2:
        maps.report(VoterReport(number, tuple("ABC"), 2))
    assert maps.apply(AcceptOldCopy("A"))
    maps.record_start("A")
    return maps


def without_majority(maps: DatacenterMaps) -> list[int]:
    current = maps.newest
    partitions = current.partitions.values()
    return [p.number for p in partitions if 2 * len(current.voters_of(p)) <= len(p.voters)]


@pytest.mark.parametrize("is_lost", [False, True], ids=["restore", "loss"])
def test_a_second_recovery_counts_only_the_replicas_that_have_caught_up(is_lost: bool) -> None:
    maps = restored_a()
    assert without_majority(maps) == []
    assert maps.apply(ReportCaughtUp("A", 1, maps.newest.partitions[1].slots))
    assert maps.apply(AcceptLoss(("B",), maps.newest.epoch) if is_lost else AcceptOldCopy("B"))
    assert without_majority(maps) == [2]
    assert maps.newest.partitions[2].configuration == 3


def test_the_loss_of_another_node_changes_no_partition_that_has_lost_its_majority() -> None:
    maps = restored_a()
    assert maps.apply(AcceptOldCopy("B"))
    before = maps.newest.partitions[1]
    assert "1 of 3 partitions continue" in describe_loss(maps.newest, "D")[0]
    assert maps.apply(AcceptLoss(("D",), maps.newest.epoch))
    assert maps.newest.partitions[1] == before


def test_the_restore_of_another_node_changes_no_partition_that_has_lost_its_majority() -> None:
    maps = restored_a()
    assert maps.apply(AcceptOldCopy("B"))
    before = maps.newest.partitions[1]
    assert maps.apply(AcceptOldCopy("D"))
    assert maps.newest.partitions[1] == before


def test_half_of_the_voters_have_all_acknowledged_writes() -> None:
    maps = restored_a()
    maps.report(VoterReport(1, tuple("ABCD"), 4))
    assert "1 of 3 partitions continue" in describe_loss(maps.newest, "B")[0]
    assert maps.apply(AcceptOldCopy("B"))
    assert without_majority(maps) == [2]


def test_a_restored_learner_has_to_catch_up_too() -> None:
    maps = restored_a()
    maps.move(3, "ABC")
    assert maps.apply(AcceptOldCopy("A"))
    assert maps.newest.catching_up("A") == SlotSet.span(4, 15)


def test_the_description_of_a_loss_counts_only_intact_voters() -> None:
    maps = restored_a()
    assert "2 of 3 partitions continue from a minority" in describe_loss(maps.newest, "B")[0]
    assert describe_loss(maps.newest, "B")[1].startswith("Restored copies that have not caught up")
    assert nodes_to_ask(maps.newest, "B") == list("ACD")
    assert maps.apply(ReportCaughtUp("A", 1, ALL_SLOTS))
    assert "no key is lost" in describe_loss(maps.newest, "B")[0]
    assert nodes_to_ask(maps.newest, "B") == []
    assert maps.newest.settings == {}


def test_the_description_of_a_loss_mentions_only_copies_that_remain() -> None:
    current = restored_a().newest
    assert "Restored copies" not in " ".join(describe_loss(current, "AB"))
    assert "1 of 3 partitions continue" in " ".join(describe_loss(current, "ABC"))


def test_a_report_from_before_the_last_restore_is_ignored() -> None:
    maps = restored_a()
    assert maps.apply(AcceptOldCopy("A"))
    assert maps.apply(ReportCaughtUp("A", 1, ALL_SLOTS))
    assert maps.newest.catching_up("A") == SlotSet.span(4, 11)


def test_the_parts_of_a_later_split_have_not_caught_up_either() -> None:
    maps = restored_a()
    assert maps.apply(SplitPartitions((1,), maps.newest.epoch))
    maps.report(VoterReport(4, tuple("ABC"), 3))
    assert maps.apply(AcceptOldCopy("B"))
    assert without_majority(maps) == [1, 2, 4]


def test_a_removed_member_leaves_no_setting() -> None:
    maps = restored_a()
    assert maps.apply(AcceptLoss(("A",), maps.newest.epoch))
    assert maps.newest.settings == {} and without_majority(maps) == []
    assert not maps.apply(ReportCaughtUp("A", 1, ALL_SLOTS))


def test_maps_of_version_14_stay_as_earlier_builds_compute_them() -> None:
    maps = restored_a(14)
    assert maps.apply(AcceptOldCopy("B"))
    assert maps.newest.settings == {} and without_majority(maps) == []
    assert maps.apply(AcceptLoss(("C",), maps.newest.epoch))
    assert maps.newest.partitions[1].configuration == 2
    assert maps.apply(AcceptOldCopy("A"))
    assert maps.newest.partitions[1].configuration == 3


@pytest.mark.parametrize(("protocol", "marked"), [(9, []), (10, [1, 2])])
def test_restores_change_the_voters_from_version_10_on(protocol: int, marked: list[int]) -> None:
    maps = restored_a(protocol)
    assert maps.apply(AcceptOldCopy("B")) and maps.apply(AcceptOldCopy("C"))
    assert without_majority(maps) == marked


def test_version_14_counts_the_accepted_nodes_that_have_not_started() -> None:
    maps = restored_a(14)
    assert maps.apply(AcceptOldCopy("B")) and maps.apply(AcceptOldCopy("C"))
    assert without_majority(maps) == [1, 2]


def test_a_map_with_malformed_slots_is_refused() -> None:
    current = replace(restored_a().newest, settings={CATCHING_UP_PREFIX + "A": "all"})
    assert list(current.flaws()) == ["a setting that lists slots is malformed"]


@pytest.mark.parametrize(("protocol", "voters"), [(18, "BCD"), (19, "ABC")])
def test_a_move_that_was_reported_before_a_restore_is_ignored(protocol: int, voters: str) -> None:
    maps = restored_a(protocol)
    reports = (VoterReport(1, tuple("BCD"), 4),)
    late = make_report(maps.newest, reports)
    assert maps.apply(AcceptOldCopy("D"))
    assert maps.apply(late)
    assert maps.newest.partitions[1].voters == tuple(voters)
    assert maps.apply(make_report(maps.newest, reports))
    assert maps.newest.partitions[1].voters == tuple("BCD")


def test_a_split_that_was_reported_before_a_restore_is_recorded() -> None:
    maps = restored_a(19)
    maps.split(1)
    late = make_report(maps.newest, (VoterReport(4, tuple("ABC"), 3),))
    assert maps.apply(AcceptOldCopy("D"))
    assert maps.apply(late)
    assert maps.newest.partitions[4].voters == tuple("ABC")
