"""Recoveries of the metadata log from a map that is older than the copies."""

import attrs
import pytest
from msgspec.structs import replace

from cluster.encoding import NUMBER_MAX
from cluster.metadata.commands import AcceptLoss, AcceptOldCopy, VoterReport
from cluster.metadata.later_changes import describe_later_changes, with_later_changes
from cluster.metadata.restores import accept_old_copy
from cluster.metadata.values import Predecessor
from cluster.overview import Overview
from cluster.replication.layout import Layout
from cluster.replication.remainders import may_shed_early
from cluster.reports import CopiesReport, CopyReport, PartitionReport
from cluster.slots import ALL_SLOTS, SLOT_COUNT, SlotSet
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map, reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.planted_bugs import planted
from tests.sim.replication.script import Script
from tests.sim.replication.simulation import run_seed


class OldMap(Script):
    """A, B and C have the only partition. The remaining nodes keep the first map."""

    def __init__(self, remaining: str, lost: str, unknown: str) -> None:
        self.behind, self.lost, self.unknown = remaining, lost, unknown
        first = datacenter_map({"dc1": remaining + lost + unknown}, ["ABC"])
        super().__init__(maps=DatacenterMaps(first), power="many")
        self.write(b"1")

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


@pytest.mark.parametrize("seed", [4, 22, 54, 795, 1768, 2472])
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


def restore_together(script: Script, backups: dict[str, Disk]) -> None:
    """Accepts all older copies before it starts any of them."""
    for name, disk in backups.items():
        script.kill(name, "")
        script.disks[name] = disk
        assert isinstance(script.maps, DatacenterMaps) and script.maps.apply(AcceptOldCopy(name))
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.has_old_copies = True
    for name, disk in backups.items():
        disk.epoch = script.maps.newest.epoch
        script.start(name)


def test_a_former_voter_elects_no_log_that_lacks_the_voters_after_a_restore() -> None:
    """B has the first entry after the restore, so its log reaches C's floor and still lists C."""
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCD"}, ["ABC"]))
    script = Script(maps=maps, power="many")
    script.write(b"1", need=3)
    backups = {name: script.back_up(name) for name in "ABD"}
    for name in backups:
        script.start(name)
    maps.move(1, "ABD")
    maps.do_duties({})
    assert script.is_healed()
    restore_together(script, backups)
    assert script.run_ticks("BCDA", until=lambda: script.leads("A"))
    script.cut("AB", "BA", "DB", "BD", "AC", "CA")
    assert script.run_ticks(until=lambda: maps.newest.partitions[1].voters == tuple("ABD"))
    script.write(b"2")
    assert script.group("B").configuration.voters == tuple("ABC")
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.stalled.clear()
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


@planted("missed_configuration")  # as with earlier builds
def test_a_former_voter_elects_no_voter_whose_map_lacks_the_move_and_the_restore() -> None:
    """B's log and map both list C, so B cannot tell that its configuration is outdated."""
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCD"}, ["ABC"]))
    script = Script(maps=maps, power="many")
    script.write(b"0", need=3)
    script.stop("B")
    script.write(b"1")
    backups = {name: script.back_up(name) for name in "AD"}
    for name in backups:
        script.start(name)
    maps.move(1, "ABD")
    maps.do_duties({})
    script.run_ticks()
    restore_together(script, backups)
    script.behind = "B"
    script.start("B")
    assert script.run_ticks("BCDA", until=lambda: script.leads("A"))
    script.cut("AB", "BA", "DB", "BD", "AC", "CA")
    assert script.run_ticks(until=lambda: maps.newest.partitions[1].voters == tuple("ABD"))
    script.write(b"2")
    assert script.group("B").configuration.voters == tuple("ABC")
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.behind = ""
    script.stalled.clear()
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


@planted("missed_configuration")  # as with earlier builds
def test_a_former_voter_elects_no_voter_whose_map_lacks_the_move_and_the_loss() -> None:
    """C ignores its floor after the loss, but B does not wait for the remaining voter E."""
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDE"}, ["ABC"]))
    script = Script(maps=maps)
    script.write(b"1", need=3)
    script.stop("B")
    maps.move(1, "ADE")
    maps.do_duties({})
    script.run_ticks()
    script.write(b"2", need=3)
    for name in "ADE":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.names, script.checkers.ignored = "BCE", "AD"
    assert maps.apply(AcceptLoss(tuple("AD"), maps.newest.epoch))
    script.behind = "B"
    script.start("B")
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.behind = ""
    script.start("E")
    assert script.is_healed()
    assert script.values()[0] == {b"k": b"2"}


def test_restored_first_voters_do_not_repeat_a_split() -> None:
    """A second split would give old records a higher term than the intact copies have."""
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDE"}, ["ABC"]))
    script = Script(maps=maps, power="many")
    script.write(b"1", need=3)
    backups = {name: script.back_up(name) for name in "ABC"}
    for name in backups:
        script.start(name)
    maps.split(1)
    assert script.is_healed()
    maps.move(2, "ADE")
    maps.do_duties({})
    assert script.is_healed()
    script.write(b"2", group=2, need=3)
    restore_together(script, backups)
    for _ in range(5):  # each election raises the term
        assert script.run_ticks(until=lambda: any(script.group(name).first for name in "ABC"))
        for name in "ABC":
            script.stop(name)
            script.start(name)
    script.run_ticks()
    assert script.values(2) == [{b"k": b"2"}] * 3
    assert script.is_healed()


@pytest.mark.parametrize(
    ("protocol", "is_reported", "configuration"), [(12, True, 0), (13, False, 0), (13, True, 1)]
)
def test_first_voters_lose_their_majority_only_after_a_reported_split(
    protocol: int, is_reported: bool, configuration: int
) -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "AB"}, ["A"]))
    maps.split(1)
    if is_reported:
        maps.report(VoterReport(2, ("A",), 1))
    changed = accept_old_copy(replace(maps.newest, protocol=protocol), AcceptOldCopy("A"))
    assert changed.partitions[1].configuration == configuration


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


def split_after_backups(voters: str, part: str) -> tuple[Script, dict[str, Disk]]:
    """Backs up A and B before a split, and D and E before they have any copy.

    Args:
        voters, part: where the old and the split-off partition move afterwards.
    """
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDEHI"}, ["ABC"]))
    script = Script(maps=maps, power="many")
    script.write(b"1", need=3)
    assert script.is_healed()
    backups = {}
    for name in "ABDE":
        script.stores[name].write_committed()
        backups[name] = script.back_up(name)
        script.start(name)
    maps.split(1)
    assert script.run_ticks(until=lambda: not maps.newest.splitting())
    for number, names in (1, voters), (2, part):
        maps.move(number, names)
        maps.do_duties({})
        assert script.run_ticks(until=lambda: not maps.newest.has_moves)
    script.write(b"2", group=2, need=len(part))
    return script, backups


def restore_unsplit_copies(voters: str) -> Script:
    """Restores the backups. D and E get the split-off partition; A and B are still down."""
    script, backups = split_after_backups(voters, "CDEHI")
    maps = script.maps
    assert isinstance(maps, DatacenterMaps)
    for name, disk in backups.items():
        script.stop(name)
        script.disks[name] = disk
        assert maps.apply(AcceptOldCopy(name))
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.has_old_copies = True
    for disk in backups.values():
        disk.epoch = maps.newest.epoch
    for name in "DE":
        script.start(name)
    assert script.run_ticks(until=lambda: all(2 in script.stores[name].logs for name in "DE"))
    return script


@pytest.mark.parametrize("slow", ["A", "B"])
def test_a_majority_commits_a_missed_split_for_a_voter_with_the_other_part(slow: str) -> None:
    script = restore_unsplit_copies("ABD")
    for name in "AB":
        script.start(name)
    script.slow_logs, calm = slow, script.mixture
    script.mixture = attrs.evolve(calm, background=0.0)  # making a snapshot would fsync the log
    assert script.run_ticks(until=lambda: script.group("A").first > 0)
    block_voter(script)
    assert not script.run_ticks(until=lambda: bool(script.leader())), "it needs both fsyncs"
    script.slow_logs, script.mixture = "", calm
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == [{b"k": b"2"}] * 5


def elect_unsplit_copy(script: Script, backups: dict[str, Disk], names: str) -> None:
    """Restores nodes, and lets A win the election. No snapshots are sent from now on."""
    script.mixture = attrs.evolve(script.mixture, background=0.0)
    for name in names:
        script.kill(name, "")
    for name in names:
        restore(script, name, backups[name])
    for name, process in script.processes.items():
        process.disk.epoch = script.maps.newest.epoch
        process.core.place(script.maps.newest, script.clock(name))
    assert script.run_ticks(until=lambda: script.group("A").first > 0)


@pytest.mark.parametrize(("part", "lost"), [("CDH", "CH"), ("AD", "A")], ids=["led", "kept"])
def test_a_leader_waits_for_a_voter_that_can_install_its_snapshot(part: str, lost: str) -> None:
    """Until then, the old group has the only records of the part that survive the next loss."""
    script, backups = split_after_backups("ABD", part)
    elect_unsplit_copy(script, backups, "ABD")
    script.run_ticks()
    for name in lost:
        script.stop(name)
    script.mixture = attrs.evolve(script.mixture, background=1.0)
    assert isinstance(script.maps, DatacenterMaps)
    assert script.maps.apply(AcceptLoss(tuple(lost), script.maps.newest.epoch))
    assert script.is_healed(), script.find_difference()
    assert script.values(2)[0] == {b"k": b"1"}
    assert not script.group("D").blocked_term


def elect_leader_without_the_part(part: str) -> Script:
    """A leads an unsplit copy, and is no voter of the part. D has the part, and is blocked."""
    script, backups = split_after_backups("ABD", part)
    elect_unsplit_copy(script, backups, "ABDE")
    block_voter(script)
    return script


def test_a_follower_that_keeps_a_part_lets_its_leader_commit_a_missed_split() -> None:
    """The part waits for B, which cannot install it until the split is committed without D."""
    script = elect_leader_without_the_part("BCD")
    assert script.run_ticks(until=lambda: script.leads("A"))
    script.mixture = attrs.evolve(script.mixture, background=1.0)
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == [{b"k": b"2"}] * 3


@pytest.mark.parametrize(("part", "damaged"), [("CDE", ""), ("BCD", "B")])
def test_only_an_undamaged_voter_can_keep_a_part(part: str, damaged: str) -> None:
    script = elect_leader_without_the_part(part)
    if damaged:
        script.damage(damaged, "")
    assert not script.run_ticks(until=lambda: script.leads("A"))
    assert script.group("C", 2).first > 0


def block_voter(script: Script) -> None:
    """D answers A's probes as if it had discarded a snapshot that lacks a split."""
    script.group("D").blocked_term = script.group("A").term


def delay_early_commit() -> Script:
    """A may commit the missed split without D, but has no room for its remainder."""
    script, backups = split_after_backups("ABD", "ABD")
    elect_unsplit_copy(script, backups, "ABD")
    block_voter(script)
    script.disks["A"].is_full = True
    assert script.run_ticks(until=lambda: script.group("A").is_split_delayed)
    return script


def may_leave_out_voter(script: Script) -> bool:
    return may_shed_early(script.processes["A"].core.state, script.group("A"))


def test_a_leader_commits_a_missed_split_again_after_its_disk_was_full() -> None:
    script = delay_early_commit()
    script.disks["A"].is_full = False
    assert script.run_ticks(until=lambda: script.leads("A"))


@pytest.mark.parametrize(
    "change",
    ["old term", "new probe", "intact majority", "joint", "serving", "given up", "failover"],
)
def test_no_voter_is_left_out_in_other_states_of_a_group(change: str) -> None:
    script = delay_early_commit()
    state, group = script.processes["A"].core.state, script.group("A")
    assert state.layout is not None and may_leave_out_voter(script)
    match change:
        case "old term":
            script.group("D").blocked_term -= 1
            script.run_ticks(seconds=0.2)
        case "new probe":
            state.drop_link(group, state.links["D"])
        case "intact majority":
            group.quorum = attrs.evolve(group.quorum, has_lost_majority=False)
        case "joint":
            group.quorum = attrs.evolve(group.quorum, sets=(*group.quorum.sets, (("D",), 1)))
        case "serving":
            group.first = group.log.applied
        case "given up":
            state.layout.partitions = {2: state.layout.partitions[2]}
        case "failover":  # such a part gets no remainder
            state.layout.continued.append(state.layout.partitions[2])
    assert not may_leave_out_voter(script)


@pytest.mark.parametrize(
    ("voters", "is_spare"),
    [
        pytest.param(("CDE", "AXY"), True, id="led, and kept"),
        pytest.param(("CDE", ""), True, id="led, with an unreported split"),
        pytest.param(("CXY", "AXY"), False, id="led without a majority"),
        pytest.param(("CDE", "DXY"), False, id="wanted here, but not as a voter"),
        pytest.param(("", "AXY"), True, id="unreported, and kept"),
    ],
)
def test_each_part_must_be_led_or_kept(voters: tuple[str, str], is_spare: bool) -> None:
    """Partition 2 was split again, and C leads it if it has voters. X and Y are lost."""
    script = delay_early_commit()
    current, state = script.maps.newest, script.processes["A"].core.state
    old = current.partitions[2]
    parts = {
        n: replace(old, number=n, parent=n - 1, slots=SlotSet.of([slot]), voters=tuple(names))
        for n, slot, names in zip((2, 3), old.slots, voters, strict=True)
    }
    if voters[0]:
        script.inject("CA", state.leaderships(led=[(2, 9)]))
    changed = replace(current, partitions={**current.partitions, **parts}, removed=("X", "Y"))
    state.layout = Layout(changed, "A")
    assert may_leave_out_voter(script) == is_spare
    script.inject("CA", state.leaderships(lost=[(2, 9)]))
    assert may_leave_out_voter(script) == (not voters[0])


def test_no_voter_is_left_out_for_an_unreported_split() -> None:
    script = delay_early_commit()
    script.maps.change(replace(script.maps.newest.partitions[2], voters=()))
    script.processes["A"].core.place(script.maps.newest, script.clock("A"))
    assert not may_leave_out_voter(script)


@pytest.mark.parametrize("leader", ["C", "D"], ids=["silent", "restored"])
def test_a_former_leader_of_a_part_does_not_make_its_last_records_spare(leader: str) -> None:
    script, backups = split_after_backups("ABD", "CDH" if leader == "C" else "DCH")
    script.elect(leader, 2)
    for name in "AB":
        script.stop(name)
    script.run_ticks()
    restore(script, "A", backups["A"])
    assert script.run_ticks(until=lambda: script.processes["A"].core.leaders[2][1] == leader)
    script.stop("D")
    for name in "CH":
        script.isolate(name)
    script.run_ticks()
    elect_unsplit_copy(script, backups, "BD")
    block_voter(script)
    script.run_ticks()
    script.mixture = attrs.evolve(script.mixture, background=1.0)
    for name in "CH":
        script.stop(name)
    assert isinstance(script.maps, DatacenterMaps)
    assert script.maps.apply(AcceptLoss(("C", "H"), script.maps.newest.epoch))
    assert script.is_healed(), script.find_difference()
    assert script.values(2)[0] == {b"k": b"1"}


def test_a_damaged_leader_does_not_make_its_followers_give_up_intact_records() -> None:
    script, backups = split_after_backups("ABD", "AD")
    elect_unsplit_copy(script, backups, "ABD")
    block_voter(script)
    script.damage("A", "")
    script.run_ticks()
    assert script.stores["B"].scan(script.maps.newest.partitions[2].slots.ranges)


def test_a_partition_that_most_voters_cannot_install_is_shown_with_advice() -> None:
    script = restore_unsplit_copies("ADE")
    for name in "AB":
        script.start(name)
    assert not script.is_healed()
    overview = Overview(script.maps.newest, script.names, reports_of(script.processes))
    found, advice, *_ = overview.unserved()
    assert found == "1 of 2 partitions have no leader and are not served: 1"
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
