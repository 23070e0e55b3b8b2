"""Recoveries of the metadata log from a map that is older than the copies."""

from __future__ import annotations

import attrs
import pytest
from msgspec.structs import replace

from cluster.encoding import NUMBER_MAX
from cluster.metadata.commands import AcceptLoss, AcceptOldCopy
from cluster.metadata.later_changes import describe_later_changes, with_later_changes
from cluster.metadata.values import Predecessor
from cluster.overview import Overview
from cluster.reports import CopiesReport, CopyReport, PartitionReport
from cluster.slots import ALL_SLOTS, SLOT_COUNT, SlotSet
from tests.sim.replication.checkers import Checkers, Violation
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map, reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.old_maps import OldCopyWorld
from tests.sim.replication.script import Script
from tests.sim.replication.server import Process
from tests.sim.replication.simulation import run_seed


class OldMap(Script):
    """A, B and C have the only partition. The remaining nodes keep the first map."""

    def __init__(self, remaining: str, lost: str, unknown: str) -> None:
        self.behind, self.lost, self.unknown = remaining, lost, unknown
        first = datacenter_map({"dc1": remaining + lost + unknown}, ["ABC"])
        super().__init__(maps=DatacenterMaps(first), power="many")
        self.write(b"1")

    def work(self, process: Process) -> None:
        if process.name in self.behind:
            list(process.work(self.processes))
        else:
            super().work(process)

    def move_to(self, names: str) -> None:
        self.maps.move(1, names)
        self.maps.do_duties({})
        assert self.run_ticks(until=lambda: self.maps.newest.partitions[1].voters == tuple(names))

    def recover(self) -> None:
        for name in self.lost + self.unknown:
            self.drop_messages(name)
            self.stop(name)
        self.names, self.checkers.ignored = self.behind, self.lost + self.unknown
        self.checkers.acknowledged.clear()
        first = self.maps.all[0]
        members = {n: member for n, member in first.members.items() if n not in self.unknown}
        first = replace(first, members=members, continues=(Predecessor(first.cluster, 1),))
        self.maps.all = [with_later_changes(first, tuple(self.lost), reports_of(self.processes))]
        assert self.maps.apply(AcceptLoss(tuple(self.lost), first.epoch))
        self.behind = ""
        self.stalled.clear()
        for name in self.names:
            self.stop(name)
            self.disks[name].epoch = self.maps.newest.epoch
            self.start(name)


def test_a_lost_voter_that_no_remaining_map_knows_holds_up_no_election() -> None:
    script = OldMap("C", "AB", unknown="XY")
    script.move_to("XYC")
    script.write(b"2", need=3)
    script.recover()
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}]


@pytest.mark.parametrize(("remaining", "voters"), [("BC", "XYC"), ("BCD", "XYD")])
def test_more_voters_may_remain_than_nodes_are_lost(remaining: str, voters: str) -> None:
    script = OldMap(remaining, "A", unknown="XY")
    script.move_to(voters)
    script.write(b"2", need=3)
    script.recover()
    assert script.is_healed()
    assert all(values == {b"k": b"2"} for values in script.values())


@pytest.mark.parametrize("seed", [340374, 341872])
def test_a_waiting_split_with_unknown_lost_voters_is_served(seed: int) -> None:
    run_seed(seed, has_old_maps=True)


@pytest.mark.parametrize("voters", ["ACD", "CDE"], ids=["parent without majority", "with one"])
def test_a_split_that_only_a_lagging_log_has_is_served(voters: str) -> None:
    """B has logged the split. D has the parent after it, and no copy of the new partition."""
    script = OldMap("BDE", "AC", unknown="")
    script.write(b"2", need=3)
    script.elect("C")
    script.stores["B"].write_committed()
    script.maps.split(1)
    log = script.stores["B"].logs[1]
    assert script.run_ticks(until=lambda: bool(list(log.waiting_splits())))
    script.stop("B")
    assert script.run_ticks(until=lambda: not script.maps.newest.splitting())
    script.move_to(voters)
    script.isolate("B")
    script.start("B")
    script.recover()
    assert script.is_healed(), script.find_difference()
    assert script.read(7, b"k") == b"2"


def test_the_newest_remainder_wins_although_an_older_one_is_made_first() -> None:
    """A and B have missed a split, and A also a write before it."""
    script = OldMap("ABD", "CXY", unknown="")
    script.elect("C")
    script.stop("A")
    script.move_to("BCX")
    script.write(b"2", need=3)
    script.run_ticks(seconds=0.3)
    script.stop("B")
    script.maps.split(1)
    assert script.run_ticks(until=lambda: not script.maps.newest.splitting())
    script.move_to("CDX")
    for name in "AB":
        script.isolate(name)
        script.start(name)
    script.recover()
    script.trim("D", "")
    assert script.run_ticks(until=lambda: script.group("D").leader == "D")
    script.cut("DB")  # B makes its remainder only when D's snapshot arrives
    script.run_ticks()
    assert script.group("A", 2).has_copy and not script.group("B", 2).has_copy
    script.stalled.clear()
    assert script.is_healed()
    assert script.read(7, b"k") == b"2"


@pytest.mark.parametrize("seed", [1926, 2890, 341219])
def test_a_copy_whose_voters_have_moved_on_is_served(seed: int) -> None:
    run_seed(seed, has_old_maps=True)


def test_a_lost_voter_that_no_map_knows_holds_up_no_cluster_with_datacenters() -> None:
    run_seed(20111, has_old_maps=True, has_datacenters=True)


def test_a_learner_with_an_older_snapshot_is_better_than_an_empty_partition() -> None:
    run_seed(7798, has_old_maps=True)


def test_the_creator_of_a_recovery_leads_alone_only_after_a_member_has_followed() -> None:
    """Otherwise the others may have recovered without it, and its writes would be lost."""
    script = OldMap("CD", "AB", unknown="")
    script.recover()
    script.stop("D")
    script.absent.add("D")
    assert not script.run_ticks(until=script.find_leaders)
    script.absent.clear()
    script.start("D")
    assert script.is_healed()
    assert script.values() == [{b"k": b"1"}]


@pytest.mark.parametrize("seed", [0, 2])
def test_an_old_map_is_recovered_around_a_switchover(seed: int) -> None:
    assert run_seed(seed, has_old_maps=True, has_datacenters=True)["switchovers"]


@pytest.mark.parametrize("seed", [4, 22, 54])
def test_old_copies_continue_although_their_partitions_have_changed_since(seed: int) -> None:
    assert not run_seed(seed, has_old_copies=True)["histories with a partition in no backup"]


def test_old_copies_do_not_repeat_a_term_that_a_remote_copy_has() -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "ABC", "dc2": "F"}, ["ABCF"]))
    script = Script(maps=maps, power="many")
    script.write(b"1", need=3)
    backups = {name: script.back_up(name) for name in "ABC"}
    for name in backups:
        script.start(name)
    script.write(b"2", need=3)
    assert script.is_healed()
    for name in "ABCF":
        script.stop(name)
    script.disks.update(backups)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    for name in backups:
        assert maps.apply(AcceptOldCopy(name))
    for name, disk in backups.items():
        disk.epoch = maps.newest.epoch
        script.start(name)
    if script.run_ticks(until=script.leader):
        script.write(b"3")
    script.start("F")
    assert script.is_healed()


def restore(script: Script, name: str, backup: Disk) -> None:
    """Accepts and starts an older copy of a node that is stopped."""
    script.disks[name] = backup
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.has_old_copies = True
    assert isinstance(script.maps, DatacenterMaps) and script.maps.apply(AcceptOldCopy(name))
    backup.epoch = script.maps.newest.epoch
    script.start(name)


@pytest.mark.parametrize("voters", ["AB", "ABC"])
def test_an_old_copy_of_the_only_voter_does_not_replace_the_later_voters(voters: str) -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": voters}, ["A"]))
    script = Script(maps=maps, power="many")
    script.write(b"1")
    backup = script.back_up("A")
    script.start("A")
    maps.move(1, voters)
    maps.do_duties({})
    assert script.run_ticks(until=lambda: maps.newest.partitions[1].voters == tuple(voters))
    script.write(b"2", need=len(voters))
    for name in voters:
        script.stop(name)
    restore(script, "A", backup)
    for _ in range(3):  # each election would raise its term above that of the others
        script.run_ticks(until=lambda: bool(script.leader()), seconds=0.5)
        script.stop("A")
        script.start("A")
    for name in voters[1:]:
        script.start(name)
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * len(voters)


def test_one_old_copy_of_two_voters_does_not_wait_for_a_remote_copy() -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "AB", "dc2": "F"}, ["ABF"]))
    script = Script(maps=maps, power="many")
    script.write(b"1")
    backup = script.back_up("A")
    script.start("A")
    script.write(b"2")
    for name in "ABF":
        script.stop(name)
    restore(script, "A", backup)
    script.start("B")
    script.write(b"3", key=b"other")
    assert script.read(max(maps.newest.partitions[1].slots), b"k") == b"2"


@pytest.mark.parametrize(
    ("old", "voters"), [("CAB", "ABD"), ("CAB", "ADE"), ("CA", "AD"), ("C", "D")]
)
def test_a_former_voter_leads_if_only_it_has_an_unreported_move(old: str, voters: str) -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDE"}, [old]))
    script = Script(maps=maps, power="many")
    script.write(b"1", need=len(old))
    backups = {name: script.back_up(name) for name in "ABDE"}
    for name in backups:
        script.start(name)
    assert script.is_healed()
    script.write(b"2", need=len(old))
    maps.withholds_moves = True
    maps.move(1, voters)
    maps.do_duties({})
    assert script.run_ticks(until=lambda: script.leader() in tuple(voters))
    for name in backups:
        script.stop(name)
    script.run_ticks()
    maps.withholds_moves = False
    for name, backup in backups.items():
        restore(script, name, backup)
    assert script.is_healed(), script.find_difference()
    assert script.values() == [{b"k": b"2"}] * len(voters)


@pytest.mark.parametrize("voters", ["BD", "D"], ids=["with older records", "without a copy"])
def test_a_leader_keeps_split_off_slots_until_their_voters_have_its_records(voters: str) -> None:
    """Only A has the last write. It has missed the split, and gets no remainder."""
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCD"}, ["ABC"]))
    script = Script(maps=maps, power="many")
    script.write(b"1", need=3)
    assert script.is_healed()
    backups = {}
    for name in "BCD":
        script.stores[name].write_committed()
        backups[name] = script.back_up(name)
        script.start(name)
    assert script.is_healed()
    script.write(b"2", need=3)
    assert script.is_healed()
    script.stores["A"].write_committed()
    script.stop("A")
    maps.split(1)
    assert script.run_ticks(until=lambda: not maps.newest.splitting())
    for number, names in (1, "ABD"), (2, voters):
        maps.move(number, names)
        maps.do_duties({})
        assert script.run_ticks(until=lambda: not maps.newest.has_moves)
    for name in backups:
        script.stop(name)
        assert maps.apply(AcceptOldCopy(name))
    script.disks.update(backups)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.has_old_copies = True
    for name in "ABCD":
        script.disks[name].epoch = maps.newest.epoch
        script.start(name)
    script.trim("A", "")
    calm = script.mixture
    script.mixture = attrs.evolve(calm, background=0.0)  # the snapshots wait for their turn
    script.run_ticks()
    assert script.group("A").leader == "A"
    script.mixture = calm
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == [{b"k": b"2"}] * len(voters)


def test_partitions_that_wait_for_each_other_are_shown_with_advice() -> None:
    """Each has a leader, which cannot commit until a voter installs a snapshot of the other."""
    world = OldCopyWorld(2472, changes={"has_datacenters": False})
    with pytest.raises(Violation, match="after healing"):
        world.run()
    overview = Overview(world.maps.newest, world.names, reports_of(world.processes))
    found, advice, *_ = overview.unserved()
    assert found == "2 of 3 partitions have no leader and are not served: 2, 3"
    assert "A map that is older than the copies" in advice


def test_a_split_off_partition_that_elects_no_leader_is_shown() -> None:
    first = datacenter_map({"dc1": "ABC"}, ["ABC"])
    low, high = first.partitions[1].slots.pieces(2)
    held = CopyReport(low, 1, 1, 5, 0), CopyReport(high, 2, 1, 5, 3)
    reports = {"A": CopiesReport(2, (PartitionReport(1, 0, 0, ("A", "B")),), held=held)}
    overview = Overview(with_later_changes(first, ("C",), reports), "AB", reports)
    assert "1 of 2 partitions have no leader and are not served: 2" in overview.unserved()


@pytest.mark.parametrize(
    ("known", "is_led", "lost", "is_changed"),
    [(0, False, "C", True), (2, False, "C", False), (0, True, "C", False), (0, False, "", False)],
    ids=["unknown voters", "known voters", "the parent has a leader", "no node is lost"],
)
def test_a_waiting_split_gets_voters_only_if_its_own_may_be_gone(
    known: int, is_led: bool, lost: str, is_changed: bool
) -> None:
    first = datacenter_map({"dc1": "ABC"}, ["ABC"])
    parent = replace(first.partitions[1], number=0, configuration=known)
    first = replace(first, partitions={0: parent})
    low, high = parent.slots.pieces(2)
    held = CopyReport(low, 0, 1, 5, 2), CopyReport(high, 2, 1, 5, 2, parent=0)
    led = (PartitionReport(0, 0, 0, ("A", "B")),) if is_led else ()
    changed = with_later_changes(first, tuple(lost), {"A": CopiesReport(1, led, held=held)})
    child = changed.partitions[2]
    assert bool(child.voters) == bool(child.configuration) == is_changed


def test_a_voter_without_a_copy_does_not_start_a_split_off_partition_empty() -> None:
    """A recovery may give voters to such a partition before it has a configuration."""
    script = Script("A", spare="B")
    script.write(b"1")
    script.maps.report = lambda _: None
    script.maps.split(1)
    assert script.run_ticks(until=lambda: script.leads("A", 2))
    script.stop("A")
    child = script.maps.newest.partitions[2]
    script.maps.change(replace(child, voters=("B", "A")))
    script.run_ticks(seconds=0.5)
    assert not script.stores["B"].logs


def test_a_partition_that_continues_from_a_learner_is_named() -> None:
    first = datacenter_map({"dc1": "AB"}, ["A"])
    reports = {"B": CopiesReport(held=(CopyReport(first.partitions[1].slots, 1, 1, 5, 0),))}
    changed = with_later_changes(first, ("A",), reports)
    assert "B" in changed.partitions[1].voters
    assert describe_later_changes(first, changed, reports)


@pytest.mark.parametrize(
    "copy",
    [
        CopyReport(SlotSet(), 2, 1, 1, 1),
        CopyReport(SlotSet.of([7]), NUMBER_MAX, 1, 1, 1),
        CopyReport(SlotSet.span(4, 7), 1, 1, 1, NUMBER_MAX),
    ],
)
def test_an_impossible_copy_is_ignored(copy: CopyReport) -> None:
    first = datacenter_map({"dc1": "ABCD"}, ["ABC"])
    assert with_later_changes(first, ("A", "B"), {"D": CopiesReport(held=(copy,))}) == first


@pytest.mark.timeout(60)
def test_a_map_with_the_most_partitions_is_recovered_without_comparing_all_pairs() -> None:
    """Comparing all pairs takes minutes."""
    first, count = datacenter_map({"dc1": "ABCD"}, ["ABC"]), SLOT_COUNT // 2
    whole = first.partitions[1]
    pairs = {n: replace(whole, number=n, slots=s) for n, s in enumerate(ALL_SLOTS.pieces(count))}
    first = replace(first, partitions=pairs, next_partition=count)
    held = [CopyReport(SlotSet.of([2 * n]), n, 1, 5, 0) for n in pairs]
    held += [CopyReport(SlotSet.of([2 * n + 1]), count + n, 1, 5, 0) for n in range(0, count, 2)]
    changed = with_later_changes(first, ("A", "B"), {"C": CopiesReport(held=tuple(held))})
    assert len(changed.partitions) == SLOT_COUNT
