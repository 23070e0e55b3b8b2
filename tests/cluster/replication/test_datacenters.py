"""Remote copies and failovers: sequences that random histories seldom meet."""

from collections.abc import Sequence
from itertools import repeat

import pytest
from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.commands import AcceptLoss, AcceptLossOfSlots, AddMember, SetHome
from cluster.metadata.loss import describe_loss
from cluster.overview import Overview, own_datacenters
from cluster.placement.planning import make_cluster_plan
from cluster.replication.messages import LaterTerm
from cluster.replication.quorum_waits import WITH_REMOTE, need_of_copies
from cluster.replication.remote import extend_report
from cluster.reports import CopiesReport, NodeReport, PartitionReport, RemoteReport
from cluster.slots import SlotSet
from storage.entry_format import EntryKind
from storage.errors import WriteRefusedError
from storage.group_log import GroupLog
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map, reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.engine_disk import EngineDisk
from tests.sim.replication.planted_bugs import planted
from tests.sim.replication.script import Script


class Datacenters(Script):
    """A, B and C are at home. The first key is in the last slot, which a split takes away."""

    def __init__(self, remote: str, make_disk: type[Disk] = Disk, nodes: str = "EFG") -> None:
        first = datacenter_map({"dc1": "ABC", "dc2": nodes}, ["ABC" + remote])
        super().__init__(maps=DatacenterMaps(first), power="many", make_disk=make_disk)
        self.write(b"1")
        assert self.is_healed()

    def run_duties(self) -> bool:
        return self.maps.do_duties(reports_of(self.processes))

    def lose_home(self, may_empty: str = "") -> None:
        for name in "ABC":
            self.drop_messages(name)
            self.stop(name)
        self.names, self.checkers.ignored = self.names.removeprefix("ABC"), "ABC"
        self.checkers.acknowledged.clear()
        self.checkers.leaders.clear()
        self.checkers.owners.clear()
        self.stalled.clear()
        command = AcceptLossOfSlots(tuple("ABC"), self.maps.newest.epoch, SlotSet.parse(may_empty))
        assert self.maps.apply(command)

    def fail_over(self, may_empty: str = "") -> None:
        self.lose_home(may_empty)
        assert self.run_ticks(until=self.run_duties)
        assert self.run_ticks(until=lambda: not (self.run_duties() or self.find_difference()))

    def split(self) -> None:
        self.maps.split(1)
        assert self.run_ticks(until=lambda: bool(self.maps.newest.partitions[2].voters))

    def miss_split(self, name: str) -> None:
        """Splits while a node is down. The leaders forget the entries that it lacks."""
        self.stop(name)
        self.split()
        self.write(b"low", key=b"l")
        self.run_ticks(seconds=0.2)

    def restart_behind(self, name: str) -> None:
        for leader in "ABC":
            self.trim(leader, "")
        self.start(name)

    def slots(self) -> dict[int, str]:
        return {number: str(p.slots) for number, p in self.maps.newest.partitions.items()}


def refuse_write(*_: object) -> None:
    raise WriteRefusedError("the append has failed")


def test_a_remote_copy_neither_delays_nor_replaces_a_voter() -> None:
    script = Datacenters("EFG")
    script.cut(*[a + b for a in "EFG" for b in "ABC"])
    script.write(b"2", need=3)
    script.stalled.clear()
    assert script.is_healed()
    script.stop("B")
    script.stop("C")
    assert not script.is_answered(script.send("A", "SET", b"k", b"3"))
    assert not script.leader()


def test_the_lag_of_a_slow_copy_is_reported() -> None:
    script = Datacenters("EF")
    script.cut("AE")
    script.run_ticks(seconds=0.25)
    report = extend_report(script.processes["A"].core.state, NodeReport())
    lags = {copy.node: copy.lag_ms for copy in report.remote}
    assert lags["F"] < 50 < 100 < lags["E"]


def test_a_moved_copy_is_dropped_only_when_the_new_one_is_in_sync() -> None:
    script = Datacenters("E")
    script.isolate("F")
    script.maps.move(1, "F")
    script.run_ticks(until=script.run_duties, seconds=1)
    assert script.checkers.logs(1).keys() == set("ABCE")
    script.stalled.clear()
    assert script.run_ticks(until=lambda: not (script.run_duties() or script.find_difference()))
    assert script.checkers.logs(1).keys() == set("ABCF")


def test_the_longest_log_continues_and_the_failover_waits_for_it() -> None:
    script = Datacenters("EFG")
    script.cut("AE", "AF")
    script.write(b"2")
    script.run_ticks(seconds=0.05)
    script.stop("G")
    script.lose_home()
    assert not script.run_ticks(until=script.run_duties, seconds=1)
    assert not script.leader()
    script.start("G")
    assert script.run_ticks(until=script.run_duties)
    script.cut_power("G")
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


def test_a_copy_that_missed_a_split_continues_for_both_partitions() -> None:
    script = Datacenters("EF")
    script.isolate("E")
    script.isolate("F")
    script.split()
    script.fail_over()
    assert script.slots() == {1: "4-7"}
    assert script.values() == [{b"k": b"1"}] * 2


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
@pytest.mark.parametrize("has_failed_append", [False, True])
def test_a_copy_that_missed_a_split_gives_up_the_slots_of_a_newer_copy(
    make_disk: type[Disk], has_failed_append: bool
) -> None:
    script = Datacenters("E", make_disk)
    script.isolate("E")
    script.split()
    script.maps.move(2, "F")
    script.run_duties()
    script.write(b"2", group=2)
    assert script.run_ticks(until=lambda: 2 in script.stores["F"].logs)
    script.run_ticks(seconds=0.3)
    script.lose_home()
    assert script.run_ticks(until=script.run_duties)
    store, append = script.stores["E"], script.stores["E"].append

    def refuse_split(logs: Sequence[GroupLog], entries: Sequence[bytes]) -> None:
        if has_failed_append and entries[0][4] == EntryKind.SPLIT:
            store.append = append
            refuse_write()
        append(logs, entries)

    store.append = refuse_split
    assert script.run_ticks(until=lambda: script.leads("E"))
    assert script.group("E").slots == SlotSet.parse("4-5")
    assert script.is_healed()
    assert script.values(2) == [{b"k": b"2"}] * 2


def test_a_copy_with_an_uncommitted_split_continues_as_both_partitions() -> None:
    script = Datacenters("E")
    script.maps.split(1)
    assert script.run_ticks(until=lambda: bool(script.stores["E"].logs[1].waiting_splits()))
    script.fail_over()
    assert script.slots() == {1: "4-5", 2: "6-7"}
    assert script.values(2) == [{b"k": b"1"}]


def test_a_split_whose_map_was_lost_with_the_home_is_kept() -> None:
    script = Datacenters("EF")
    known = script.maps.newest.epoch
    script.split()
    script.write(b"2", group=2)
    assert script.is_healed()
    del script.maps.all[known:]
    for name in "EFG":
        script.stop(name)
        script.disks[name].epoch = known
        script.start(name)
    script.fail_over()
    assert script.slots() == {1: "4-5", 2: "6-7"}
    assert script.values(2) == [{b"k": b"2"}] * 2


@pytest.mark.parametrize("is_parent_moved", [False, True])
def test_a_copy_that_missed_a_split_stays_until_all_its_parts_have_arrived(
    is_parent_moved: bool,
) -> None:
    script = Datacenters("E")
    script.miss_split("E")
    if is_parent_moved:
        script.maps.move(1, "F")
        script.run_ticks(until=script.run_duties, seconds=0.5)
        assert script.maps.remote(script.maps.newest.partitions[1]) == ("F",)
    script.restart_behind("E")
    script.processes["E"].jobs["copy", 2] = repeat("")  # this snapshot never arrives
    script.run_ticks(seconds=0.5)
    script.fail_over()
    (upper,) = [n for n, p in script.maps.newest.partitions.items() if 7 in p.slots]
    assert script.values(upper)[0][b"k"] == b"1"


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
def test_a_new_partition_replaces_the_copy_of_a_parent_that_has_moved(
    make_disk: type[Disk],
) -> None:
    script = Datacenters("E", make_disk)
    script.miss_split("E")
    script.maps.move(1, "F")
    script.run_ticks(until=script.run_duties, seconds=0.5)
    script.restart_behind("E")
    assert script.run_ticks(until=lambda: 2 in script.stores["E"].logs)
    script.stop("E", is_power_lost=True)
    assert script.stores["E"].logs.keys() == {2}
    script.start("E")
    assert script.is_healed()


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
@pytest.mark.parametrize("trouble", ["", "full disk", "power loss"])
def test_slots_that_only_a_shorter_log_has_continue_as_a_new_partition(
    make_disk: type[Disk], trouble: str
) -> None:
    script = Datacenters("E", make_disk)
    operation = script.send(script.leader(), "SET", b"k", b"2", need=-WITH_REMOTE - 2)
    assert script.is_answered(operation)
    script.miss_split("E")
    script.maps.move(1, "EF")
    script.run_ticks(until=script.run_duties, seconds=0.5)
    script.lose_home()
    script.start("E")
    assert script.stores["E"].logs[1].waiting, "E has the write, but not its commit"
    assert script.run_ticks(until=script.run_duties)
    assert script.slots() == {1: "4-5", 3: "6-7"}
    script.disks["E"].is_full = trouble == "full disk"
    script.run_ticks("E" if trouble == "power loss" else "", seconds=0.5, is_synced=False)
    script.disks["E"].is_full = False
    if trouble == "power loss":
        script.stop("E", is_power_lost=True)
        script.start("E")
    assert script.is_healed()
    assert script.values(1) == [{b"l": b"low"}] * 2
    assert script.values(3) == [{b"k": b"2"}]


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
def test_the_last_voter_of_a_part_continues_when_the_parent_fails_over_to_its_old_copy(
    make_disk: type[Disk],
) -> None:
    first = datacenter_map({"dc1": "ABCD", "dc2": "E"}, ["ABC"])
    script = Script(maps=DatacenterMaps(first), power="many", make_disk=make_disk)

    def run_duties() -> bool:
        return script.maps.do_duties(reports_of(script.processes))

    script.write(b"1")
    assert script.is_healed()
    script.stop("C")
    script.maps.split(1)
    script.write(b"2", group=2)
    script.maps.move(1, "ABD")
    assert script.run_ticks(
        until=lambda: run_duties() or "D" in script.maps.newest.partitions[1].voters
    )
    for name in "ABD":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.names, script.checkers.ignored = "CE", "ABD"
    assert script.maps.apply(AcceptLoss(tuple("ABD"), script.maps.newest.epoch))
    script.start("C")
    assert script.run_ticks(until=run_duties)
    assert script.run_ticks(until=lambda: script.leads("C"))
    script.stop("C")
    script.start("C")
    assert script.is_healed()
    assert script.values(2) == [{b"k": b"1"}]


def test_the_last_voter_of_a_part_keeps_it_when_a_failover_takes_other_slots_of_its_copy() -> None:
    first = datacenter_map({"dc1": "ABCD", "dc2": "E"}, ["ABC"])
    script = Script(maps=DatacenterMaps(first), power="many")

    def run_duties() -> bool:
        return script.maps.do_duties(reports_of(script.processes))

    def move(number: int, names: str) -> None:
        script.maps.move(number, names)
        run_duties()
        voters = set(names)
        assert script.run_ticks(
            until=lambda: set(script.maps.newest.partitions[number].voters) == voters
        )

    script.write(b"1")
    assert script.is_healed()
    script.stores["C"].write_committed()
    script.stop("C")
    for child in (2, 3):
        script.maps.split(1)
        assert script.run_ticks(until=lambda: not script.maps.newest.splitting())
        script.write(b"2", key=b"new", group=child)
    move(3, "ABD")
    move(1, "ABD")
    script.maps.move(1, "E")
    assert script.run_ticks(until=lambda: run_duties() or 1 in script.stores["E"].logs)
    for name in "ABD":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.names, script.checkers.ignored = "CE", "ABD"
    assert script.maps.apply(AcceptLoss(tuple("ABD"), script.maps.newest.epoch))
    script.start("C")
    assert script.run_ticks(until=run_duties)
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == [{b"k": b"1"}]


def lose_a_part_whose_split_waits(holder: str, make_disk: type[Disk] = Disk) -> Script:
    """Loses all voters of partition 2. Only C, the last voter of its parent, and E remain.

    Args:
        holder: alone has the last write and the split, but does not know that it is committed.
    """
    first = datacenter_map({"dc1": "ABCD", "dc2": "E"}, ["ABCE"])
    script = Script(maps=DatacenterMaps(first), power="many", make_disk=make_disk)
    script.write(b"1")
    assert script.is_healed()
    script.stop("E" if holder == "C" else "C")
    assert script.is_answered(script.send("A", "SET", b"l", b"low", slot=4))
    script.maps.split(1)
    assert script.run_ticks(until=lambda: bool(script.stores[holder].logs[1].waiting_splits()))
    script.stop(holder)
    script.write(b"2", group=2)
    script.maps.move(2, "ABD")
    assert script.run_ticks(
        until=lambda: script.maps.do_duties({}) or "D" in script.maps.newest.partitions[2].voters
    )
    for name in "ABD":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.names, script.checkers.ignored = "CE", "ABD"
    assert script.maps.apply(AcceptLoss(tuple("ABD"), script.maps.newest.epoch))
    script.start("C")
    script.start("E")
    return script


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
@pytest.mark.parametrize("holder", ["C", "E"])
def test_the_failover_of_a_part_leaves_the_log_that_its_parent_needs(
    holder: str, make_disk: type[Disk]
) -> None:
    script = lose_a_part_whose_split_waits(holder, make_disk)
    assert script.run_ticks(until=lambda: script.maps.do_duties(reports_of(script.processes)))
    assert script.is_healed()
    assert script.values(1)[0] == {b"l": b"low"}
    (upper,) = [n for n, p in script.maps.newest.partitions.items() if 7 in p.slots]
    assert script.values(upper)[0] == {b"k": b"1"}


@pytest.mark.parametrize("is_parent_moved", [False, True])
def test_the_failover_of_a_part_does_not_wait_for_a_split_that_is_never_applied(
    is_parent_moved: bool,
) -> None:
    first = datacenter_map({"dc1": "ABCDFG", "dc2": "EH"}, ["ABCE"])
    script = Script(maps=DatacenterMaps(first), power="many")

    def run_duties() -> bool:
        return script.maps.do_duties(reports_of(script.processes))

    script.write(b"1")
    assert script.is_healed()
    script.maps.split(1)
    assert script.run_ticks(until=lambda: bool(script.stores["E"].logs[1].waiting_splits()))
    script.stop("E")
    script.write(b"2", group=2)
    script.write(b"low", key=b"l")
    script.maps.move(2, "DFG")
    script.maps.move(1, "H" if is_parent_moved else "E")
    script.run_ticks(until=run_duties, seconds=2)
    assert set(script.maps.newest.partitions[2].voters) == set("DFG")
    for name in "ABC":
        script.trim(name, "")
    for name in "DFG":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.names, script.checkers.ignored = "ABCEH", "DFG"
    assert script.maps.apply(AcceptLoss(tuple("DFG"), script.maps.newest.epoch))
    script.start("E")
    assert script.run_ticks(until=run_duties)
    assert script.run_ticks(until=lambda: not (run_duties() or script.find_difference()))
    assert script.values(1)[0] == {b"l": b"low"}
    assert script.values(3)[0] == {b"k": b"1"}


def test_a_partition_without_any_copy_becomes_empty() -> None:
    script = Datacenters("")
    script.fail_over(may_empty="4-7")
    assert script.slots() == {2: "4-7"}
    assert script.values(2) == [{}] * 3


def test_voters_of_an_unreported_switchover_elect_no_rival() -> None:
    fail_over_during_a_switchover(is_source_isolated=True)
    fail_over_during_a_switchover()
    with planted("remote_void_configurations"), pytest.raises(AssertionError):
        fail_over_during_a_switchover()


def fail_over_during_a_switchover(*, is_source_isolated: bool = False) -> None:
    script = Datacenters("EFG")
    script.maps.report, report = lambda _: None, script.maps.report
    assert script.maps.apply(SetHome("dc2"))
    assert script.run_ticks(until=lambda: script.leader() in set("EFG"))
    script.write(b"2")
    script.maps.report = report
    script.lose_home()
    assert script.run_ticks(until=script.run_duties)
    (source,) = script.maps.newest.partitions[1].voters
    if is_source_isolated:
        script.isolate(source)
    else:
        script.processes[source].core.state.is_resigning = True  # it only votes
    others = set("EFG") - {source}
    assert not script.run_ticks(until=lambda: any(map(script.leads, others)), seconds=1.5)
    if not is_source_isolated:
        script.stop(source)
        script.start(source)
    script.stalled.clear()
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


def test_the_lost_target_of_a_switchover_cannot_take_back_a_node_with_an_old_map() -> None:
    script = Datacenters("EFG")
    script.maps.report, report = lambda _: None, script.maps.report
    assert script.maps.apply(SetHome("dc2"))
    assert script.run_ticks(until=lambda: script.leader() in set("EFG"))
    script.write(b"2")
    script.run_ticks(seconds=0.2)
    script.cut(*[pair for a in "EFG" for b in "ABC" for pair in (a + b, b + a)])
    script.maps.report, work = report, script.work
    script.work = lambda process: work(process) if process.name == "A" else None
    script.checkers.ignored = "EFG"
    script.checkers.leaders.clear()
    assert script.maps.apply(AcceptLoss(tuple("EFG"), script.maps.newest.epoch))
    # B and C would still follow E, F or G, and give up what they have acknowledged to A.
    assert not script.run_ticks(until=lambda: script.run_duties() or script.leads("A"))
    script.names, script.work = "ABC", work
    for name in "EFG":
        script.stop(name)
    assert script.run_ticks(until=script.run_duties)
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


def test_the_lost_target_of_a_switchover_that_was_taken_back_undoes_no_write() -> None:
    script = Datacenters("EFG")
    script.maps.is_deaf = True
    assert script.maps.apply(SetHome("dc2"))
    assert script.run_ticks(until=lambda: script.leader() in set("EFG"))
    script.write(b"2")
    script.run_ticks(seconds=0.2)
    script.cut(*[pair for a in "EFG" for b in "ABC" for pair in (a + b, b + a)])
    script.maps.is_deaf, work = False, script.work
    script.work = lambda process: work(process) if process.name == "A" else None
    script.checkers.ignored = "EFG"
    script.checkers.leaders.clear()
    assert script.maps.apply(SetHome("dc1"))
    assert script.maps.apply(AcceptLoss(tuple("EFG"), script.maps.newest.epoch))
    assert not script.run_ticks(until=lambda: script.run_duties() or script.leads("A"))
    script.work = lambda process: work(process) if process.name in "ABC" else None
    script.names, script.stalled = "ABCEFG", {}  # the link returns, and E, F and G still run
    assert script.run_ticks(until=script.run_duties)
    assert script.run_ticks(until=lambda: script.leader() in set("ABC"))
    script.write(b"3", key=b"after")
    script.run_ticks(seconds=1)
    for name in "EFG":
        script.stop(name)
    assert script.is_healed()
    assert script.values() == [{b"k": b"2", b"after": b"3"}] * 3


def test_a_group_confirms_that_it_never_began_a_switchover_that_was_taken_back() -> None:
    script = Datacenters("EFG")
    for name in "EFG":
        script.isolate(name)
    assert script.maps.apply(SetHome("dc2")) and script.maps.apply(SetHome("dc1"))
    assert script.maps.newest.taken_back == {"dc2": SlotSet.parse("4-7")}
    assert script.run_ticks(until=lambda: not script.maps.newest.taken_back)
    assert script.maps.apply(AcceptLoss(tuple("EFG"), script.maps.newest.epoch))
    assert not script.maps.newest.orphans()


def test_a_distant_copy_catches_up_in_few_round_trips() -> None:
    script = Datacenters("E")
    script.stop("E")
    for number in range(40):
        script.write(b"%d" % number)
    leader = script.leader()
    store, read_tail = script.stores[leader], script.stores[leader].read_tail
    store.read_tail = lambda positions, _: read_tail(positions, 1)  # as the engine, a small part
    script.start("E")
    for _ in range(8):
        script.stalled["E" + leader] = script.now + 0.1
        script.run_ticks(seconds=0.12)
    assert script.stores["E"].logs[1].last == store.logs[1].last


@pytest.mark.parametrize("lost", ["E", "EF"])
@pytest.mark.parametrize("rounds", range(0, 12, 2))
def test_the_loss_of_some_targets_of_a_switchover_keeps_each_write_that_another_node_has(
    lost: str, rounds: int
) -> None:
    script = Datacenters("EFG")
    script.maps.is_deaf = True
    assert script.maps.apply(SetHome("dc2"))
    script.run_ticks(seconds=0.014 * rounds)
    assert script.run_ticks(until=lambda: bool(script.leader()))
    script.cut("AG", "EG", "FG")  # G is the last voter, but lacks this write
    script.write(b"2", need=WITH_REMOTE + 2)
    for name in lost:
        script.drop_messages(name)
        script.stop(name)
    script.names = "".join(name for name in script.names if name not in lost)
    script.maps.is_deaf, script.checkers.ignored = False, lost
    script.stalled.clear()
    assert script.maps.apply(AcceptLoss(tuple(lost), script.maps.newest.epoch))
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * (3 - len(lost))


@pytest.mark.parametrize("remedy", ["switch back", "add nodes"])
def test_a_switchover_to_a_single_voter_is_announced_and_shown_until_it_is_repaired(
    remedy: str,
) -> None:
    script = Datacenters("EFG")
    maps = script.maps

    def warnings() -> list[str]:
        return Overview(maps.newest, maps.newest.members, reports_of(script.processes)).degraded()

    assert maps.apply(SetHome("dc2"))
    for name in "EF":
        script.stop(name)
    script.names, script.checkers.ignored = "ABCG", "EF"
    assert "only 1 of 3 voters" in describe_loss(maps.newest, "EF")[-1]
    assert maps.apply(AcceptLoss(tuple("EF"), maps.newest.epoch))
    assert script.is_healed() and maps.newest.partitions[1].voters == ("G",)
    script.write(b"2")
    (warning,) = warnings()
    assert "only 1 of 3 voters" in warning and "datacenter dc2" in warning
    if remedy == "switch back":
        assert maps.apply(SetHome("dc1"))
    else:
        for name in "HI":
            assert maps.apply(AddMember(replace(maps.newest.members["G"], node=name)))
            script.disks[name], script.clock_rates[name] = Disk(epoch=maps.newest.epoch), 1.0
            script.names += name
            script.start(name)
        assert maps.apply(make_cluster_plan(maps.newest, maps.newest.members).command)
    assert script.run_ticks(until=lambda: not (script.run_duties() or script.find_difference()))
    assert script.values() == [{b"k": b"2"}] * 3
    assert not warnings()


def test_a_move_in_the_new_home_keeps_the_old_copy_during_a_switchover() -> None:
    first = datacenter_map({"dc1": "A", "dc2": "EF"}, ["AE"])
    script = Script(maps=DatacenterMaps(first))
    script.write(b"1")
    assert script.is_healed()
    script.cut("AF", "FA", "EF", "FE")
    assert script.maps.apply(SetHome("dc2"))
    script.maps.move(1, "F")
    script.maps.do_duties(reports_of(script.processes))
    for disk in script.disks.values():
        disk.epoch = script.maps.newest.epoch - 1  # the nodes skip the maps in between

    def is_moved() -> bool:
        script.maps.do_duties(reports_of(script.processes))
        assert script.stores["E"].logs or script.stores["F"].logs
        return not script.maps.newest.has_moves and not script.find_difference()

    assert not script.run_ticks(until=is_moved, seconds=1)
    script.stalled.clear()
    assert script.run_ticks(until=is_moved)
    assert script.maps.newest.partitions[1].voters == ("F",)


def test_a_move_in_the_old_home_keeps_the_old_copy_during_a_switchover() -> None:
    first = datacenter_map({"dc1": "AB", "dc2": "E"}, ["AE"])
    script = Script(maps=DatacenterMaps(first))
    script.write(b"1")
    assert script.is_healed()
    script.isolate("B")
    script.maps.move(1, "B")
    script.maps.do_duties(reports_of(script.processes))
    assert script.maps.apply(SetHome("dc2"))

    def is_moved() -> bool:
        script.maps.do_duties(reports_of(script.processes))
        assert script.stores["A"].logs or script.stores["B"].logs
        return not script.maps.newest.has_moves and not script.find_difference()

    assert not script.run_ticks(until=is_moved, seconds=1)
    assert script.leader() == "E"
    script.stalled.clear()
    assert script.run_ticks(until=is_moved)
    assert script.checkers.logs(1).keys() == set("BE")


def test_the_copy_of_the_leader_counts_as_in_sync_while_a_switchover_is_stuck() -> None:
    script = Datacenters("EFG")
    script.disks["G"].is_full = True
    script.write(b"2")
    assert script.maps.apply(SetHome("dc2"))
    script.run_ticks(seconds=1)
    assert script.leader() in "ABC"
    current = script.maps.newest
    shown = Overview(current, current.members, reports_of(script.processes)).datacenters()
    own = own_datacenters(script.processes[script.leader()].core.state)
    assert [(it.name, it.copies, it.in_sync) for it in (*shown, *own)] == [("dc1", 3, 3)] * 2


def test_no_copy_that_a_deposed_leader_reports_counts_as_in_sync() -> None:
    script = Datacenters("EFG")
    script.isolate("A")
    assert script.maps.apply(SetHome("dc2"))
    assert script.run_ticks(until=lambda: script.leads("E"))
    script.run_ticks(seconds=0.2)
    current = script.maps.newest
    reports, deposed = reports_of(script.processes), NodeId("A")
    led, remote = PartitionReport(1, 0, 0, (deposed,)), RemoteReport(1, NodeId("B"), 9000)
    del reports[deposed]  # so its report comes last
    reports[deposed] = CopiesReport(partitions=(led,), remote=(remote,))
    overview = Overview(current, current.members, reports)
    assert overview.degraded() == ["datacenter dc1 has 2 of 3 copies in sync"]
    assert overview.datacenters()[0].lag_ms < 1000


def test_a_switchover_does_not_hold_up_the_move_off_a_node_that_cannot_catch_up() -> None:
    first = datacenter_map({"dc1": "ABC", "dc2": "EFGH"}, ["ABCEFG"])
    script = Script(maps=DatacenterMaps(first))
    script.write(b"1")
    assert script.is_healed()
    script.disks["G"].is_full = True
    script.write(b"2")
    assert script.maps.apply(SetHome("dc2"))
    script.maps.move(1, "EFH")

    def is_switched() -> bool:
        script.maps.do_duties(reports_of(script.processes))
        return set(script.maps.newest.partitions[1].voters) == set("EFH")

    assert script.run_ticks(until=is_switched)
    script.disks["G"].is_full = False
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


@pytest.mark.parametrize(
    ("need", "silent", "slow"),
    [(4, "BC", ""), (5, "FG", ""), (-4, "", "EFG")],
    ids=["no majority at home", "too few copies", "not fsynced"],
)
def test_a_wait_for_remote_copies_checks_all_its_conditions(
    need: int, silent: str, slow: str
) -> None:
    script = Datacenters("EFG")
    script.cut(*["A" + name for name in silent])
    script.slow_logs = slow
    need += WITH_REMOTE if need > 0 else -WITH_REMOTE
    write = script.send("A", "SET", b"k", b"2", need=need)
    script.run_ticks(seconds=0.1)
    assert write.end is None
    script.stalled.clear()
    script.slow_logs = ""
    assert script.is_answered(write)


@pytest.mark.parametrize(("silent", "is_met"), [("C", True), ("EFG", True), ("BC", False)])
def test_remote_copies_can_replace_a_voter_but_not_a_majority(silent: str, is_met: bool) -> None:
    script = Datacenters("EFG")
    script.cut(*["A" + name for name in silent])
    write = script.send("A", "SET", b"k", b"2", need=need_of_copies(script.group("A"), 3))
    script.run_ticks(seconds=0.1)
    assert (write.end is not None) == is_met


def test_a_failover_waits_until_the_frozen_copies_are_fsynced() -> None:
    script = Datacenters("EFG")
    script.slow_logs = "E"
    script.write(b"2")
    script.run_ticks(seconds=0.05)
    script.lose_home()
    assert not script.run_ticks(until=script.run_duties, seconds=0.3)
    script.slow_logs = ""
    assert script.run_ticks(until=script.run_duties)


def test_a_frozen_copy_takes_no_entries_from_a_leader_that_is_still_running() -> None:
    script = Datacenters("EFG")
    work, log = script.work, script.group("E").log
    script.work = lambda process: None if process.name in "ABC" else work(process)
    assert script.maps.apply(AcceptLoss(tuple("ABC"), script.maps.newest.epoch))
    assert script.run_ticks(until=lambda: script.group("E").target.is_frozen)
    last = log.last
    script.write(b"2")
    script.run_ticks(seconds=0.2)
    assert log.last == last


def test_the_last_voter_does_not_go_on_without_a_remote_copy_that_has_more() -> None:
    script = Datacenters("E")
    script.stop("C")
    script.write(b"2")
    script.run_ticks(seconds=0.05)
    for name in "ABE":
        script.stop(name)
    script.checkers.ignored = "AB"
    assert script.maps.apply(AcceptLoss(("A", "B"), script.maps.newest.epoch))
    script.start("C")
    assert not script.run_ticks(until=lambda: bool(script.leader()), seconds=1)
    script.start("E")
    assert script.run_ticks(until=lambda: script.values() == [{b"k": b"2"}])


def keep_old_map(script: Script, names: str) -> None:
    """Lets only the other nodes get new maps."""
    script.work = lambda process: None if process.name in names else Script.work(script, process)


def test_a_frozen_copy_does_not_follow_the_leader_of_an_unreported_switchover() -> None:
    script = Datacenters("EFG")
    script.maps.is_deaf = True
    assert script.maps.apply(SetHome("dc2"))
    assert script.run_ticks(until=lambda: script.leads("E"))
    keep_old_map(script, "E")
    script.lose_home()
    assert script.run_ticks(until=lambda: all(script.group(n).target.is_frozen for n in "FG"))
    last = script.group("F").log.last
    assert not script.is_answered(script.send("E", "SET", b"k", b"2"))
    assert script.group("F").log.last == last


def test_the_last_voter_does_not_follow_lost_voters_that_are_still_running() -> None:
    script = Datacenters("")
    keep_old_map(script, "AB")
    script.checkers.ignored = "AB"
    script.isolate("C")
    assert script.maps.apply(AcceptLoss(("A", "B"), script.maps.newest.epoch))
    assert script.run_ticks(until=lambda: script.leads("C"))
    assert script.is_answered(script.send("C", "SET", b"k", b"2"))
    term = script.group("C").term
    script.inject("CA", LaterTerm(1, term))
    assert script.run_ticks("AB", until=lambda: script.group("A").log.last_term > term)
    script.stalled.clear()
    script.run_ticks(seconds=1)
    script.stop("A")
    script.stop("B")
    assert script.is_healed(), script.find_difference()
    assert script.values() == [{b"k": b"2"}]


def test_only_the_chosen_copy_leads_after_a_failover_during_a_change_of_voters() -> None:
    script = Datacenters("EFG")
    assert script.maps.apply(SetHome("dc2"))
    assert script.run_ticks(until=lambda: script.group("A").is_joint)
    script.run_ticks("EFG", seconds=0.01)
    script.lose_home()
    assert script.run_ticks(until=script.run_duties)
    (source,) = script.maps.newest.partitions[1].voters
    keep_old_map(script, source)  # it still votes
    assert not script.run_ticks(until=script.find_leaders, seconds=1)
    keep_old_map(script, "")
    assert script.is_healed()


def lose_also(script: Datacenters, names: str) -> None:
    for name in names:
        script.stop(name)
    script.checkers.ignored += names
    assert script.maps.apply(AcceptLoss(tuple(names), script.maps.newest.epoch))


def test_a_failover_continues_from_a_copy_that_the_map_no_longer_lists() -> None:
    script = Datacenters("EG")
    script.stores["E"].write_committed()
    script.stop("E")
    script.maps.move(1, "G")
    assert script.run_ticks(until=lambda: script.run_duties() or not script.maps.newest.has_moves)
    script.lose_home()
    script.disks["E"].epoch = script.maps.newest.epoch
    script.start("E")
    script.run_ticks(seconds=0.5)
    lose_also(script, "G")
    assert script.run_ticks(until=script.run_duties)
    assert script.is_healed()
    assert script.values()[0] == {b"k": b"1"}


def test_a_copy_gives_up_no_slots_that_a_second_failover_has_chosen_it_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """H has the log in which E gave up the upper slots. Only F still has their keys."""
    script = Datacenters("EFH", nodes="EFGH")
    for name in "EFH":
        script.stop(name)
    script.split()
    script.maps.move(2, "G")
    assert script.run_ticks(until=lambda: script.run_duties() or not script.maps.newest.has_moves)
    script.lose_home()
    for name in "EFH":
        script.start(name)
    assert script.run_ticks(until=script.run_duties)
    script.stop("F")
    assert script.run_ticks(until=lambda: script.group("H").slots == SlotSet.parse("4-5"))
    lose_also(script, "EG")
    script.start("F")
    assert script.run_ticks(until=script.run_duties)
    assert script.slots() == {1: "4-5", 3: "6-7"}
    with monkeypatch.context() as patch:
        patch.setattr(script.stores["F"], "create", refuse_write)
        script.run_ticks(seconds=1)
    assert script.is_healed(), script.find_difference()
    assert script.values(3)[0] == {b"k": b"1"}


def test_no_copy_is_dropped_while_a_failover_waits_for_the_safety_copy_of_another() -> None:
    """C has missed all splits. A failover has chosen it for a part of each of its two copies."""
    first = datacenter_map({"dc1": "ABCD", "dc2": "E"}, ["ABC", "ABC"])
    script = Script(maps=DatacenterMaps(first), power="many")
    maps = script.maps

    def run_duties() -> bool:
        return maps.do_duties(reports_of(script.processes))

    script.write(b"1")
    assert script.is_healed()
    script.stores["C"].write_committed()
    script.stop("C")
    for parent in (1, 1, 2):
        maps.split(parent)
        assert script.run_ticks(until=lambda: not maps.newest.splitting())
    for number, names in (1, "ABD"), (2, "ABD"), (4, "ABD"), (5, "ABD"), (1, "E"), (2, "E"):
        maps.move(number, names)
        assert script.run_ticks(until=lambda: run_duties() or not maps.newest.has_moves)
    assert script.run_ticks(until=lambda: len(script.stores["E"].logs) == 2)
    for name in "ABD":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.names, script.checkers.ignored = "CE", "ABD"
    assert maps.apply(AcceptLoss(tuple("ABD"), maps.newest.epoch))
    script.disks["C"].epoch = maps.newest.epoch
    script.start("C")
    script.group("C", 2).is_contradicted = True
    assert script.run_ticks(until=run_duties)
    keep_old_map(script, "C")  # without background work, the safety copy is not made
    script.processes["C"].core.place(maps.newest, script.now)
    script.run_ticks(seconds=1)
    keep_old_map(script, "")
    assert script.is_healed(), script.find_difference()
    assert script.read(7, b"k") == b"1"


@pytest.mark.parametrize("need", [0, -1])
def test_remote_copies_confirm_no_read(need: int) -> None:
    script = Datacenters("EFG")
    script.cut("AB", "AC")
    read = script.send("A", "GET", b"k", need=need)
    script.run_ticks(seconds=0.1)
    assert read.end is None
    script.stalled.clear()
    assert script.is_answered(read)


@pytest.mark.parametrize(
    ("copies", "slow"),
    [(3, "CEFG"), (4, "BC"), (6, "C"), (4, "EFG")],
    ids=["too few voters", "no majority at home", "one voter", "no remote copy"],
)
def test_a_wait_for_fsynced_copies_counts_no_copy_before_its_fsync(copies: int, slow: str) -> None:
    script = Datacenters("EFG")
    script.slow_logs = slow
    write = script.send("A", "SET", b"k", b"2", need=need_of_copies(script.group("A"), -copies))
    script.run_ticks(seconds=0.1)
    assert write.end is None
    script.slow_logs = ""
    assert script.is_answered(write)


def test_a_remote_copy_that_cannot_append_does_not_count() -> None:
    script = Datacenters("E")
    script.disks["E"].is_full = True
    write = script.send("A", "SET", b"k", b"2", need=need_of_copies(script.group("A"), 4))
    script.run_ticks(seconds=0.05)
    script.hold_log_tail("AE")
    assert write.end is None


def test_copies_at_home_do_not_replace_the_remote_one() -> None:
    script = Datacenters("E")
    script.cut("AE")
    write = script.send("A", "SET", b"k", b"2", need=2 + WITH_REMOTE)
    script.run_ticks(seconds=0.1)
    assert write.end is None
    script.stalled.clear()
    assert script.is_answered(write)


def test_a_wait_for_a_remote_copy_also_holds_during_a_joint_change() -> None:
    script = Datacenters("E")
    script.maps.move(1, "AB")
    assert script.run_ticks(until=lambda: script.run_duties() or script.group("A").is_joint)
    script.slow_logs = "ABC"  # so the voters stay joint
    script.cut("AE")
    write = script.send("A", "SET", b"k", b"2", need=2 + WITH_REMOTE)
    script.run_ticks(seconds=0.1)
    assert script.group("A").is_joint
    assert write.end is None
    script.stalled.clear()
    assert script.is_answered(write)
