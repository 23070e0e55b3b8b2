"""A majority is lost after a move, and before the map has the new voters."""

import pytest

from cluster.metadata.commands import AcceptLoss, SetHome
from cluster.metadata.loss import describe_loss
from cluster.metadata.unreported_moves import find_unreported_moves
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map, reports_of
from tests.sim.replication.script import Script
from tests.sim.replication.server import Process


class UnreportedMove(Script):
    """The map's voters are A, C and D. B has replaced A, and then C and D are lost.

    A and B are stopped. With `has_split`, the partition comes from a split that A has missed.
    The protocol version is the last one in which the map forgets the move, so A does not wait.
    """

    muted = ""
    """The reports of these nodes do not reach the map."""

    def __init__(self, *, has_split: bool = False, term: int = 10) -> None:
        maps = DatacenterMaps(datacenter_map({"dc1": "ABCD"}, ["CAD"], protocol=15))
        super().__init__(maps=maps)
        assert self.is_healed()
        for name in "CAD":
            self.processes[name].core.state.step_down(self.group(name), term)
        self.write(b"1", need=3)
        assert self.is_healed()
        self.stores["A"].write_committed()
        self.stop("A")
        self.number = 2 if has_split else 1
        if has_split:
            maps.split(1)
            assert self.run_ticks(until=lambda: not maps.newest.splitting())
        self.muted = "BCD"
        self.move_to("CBD")
        self.run_ticks(seconds=1)
        assert self.group("B", self.number).replicas == tuple("CBD")
        for name in "BCD":
            self.stop(name)
        self.names, self.muted = "AB", ""
        self.checkers = Checkers(self.disks, self.stores, is_committed_kept=False)
        self.checkers.ignored = "CD"
        assert maps.apply(AcceptLoss(("C", "D"), maps.newest.epoch))

    def work(self, process: Process) -> None:
        if process.name in self.muted:
            process.core.take_reports()
        super().work(process)

    def move_to(self, names: str) -> None:
        self.maps.move(self.number, names)
        self.maps.do_duties({})


@pytest.mark.parametrize("has_split", [False, True])
def test_the_new_voter_does_not_lead_beside_the_voter_of_the_map(has_split: bool) -> None:
    script = UnreportedMove(has_split=has_split)
    script.start("A")
    script.write(b"2", group=script.number)
    script.run_ticks(seconds=0.5)
    script.move_to("B")
    script.isolate("B")
    script.start("B")
    script.run_ticks()
    script.stalled.clear()
    assert script.is_healed(), script.find_difference()
    assert script.values(script.number) == [{b"k": b"2"}]


def test_the_new_voter_does_not_serve_while_the_voter_of_the_map_can_elect_itself() -> None:
    script = UnreportedMove()
    script.muted = "B"
    script.start("B")
    script.run_ticks(seconds=0.5)
    script.start("A")
    work = script.work
    script.work = lambda process: work(process) if process.name == "B" else None
    assert script.run_ticks(until=lambda: script.group("B").leader == "B")
    script.isolate("B")
    script.work = work  # A has voted, and learns of the loss only now
    script.run_ticks()
    assert [name for name in "AB" if script.leads(name)] == ["A"]
    script.write(b"2")
    script.muted = ""
    script.stalled.clear()
    assert script.is_healed(), script.find_difference()
    assert script.values() == [{b"k": b"2"}]


@pytest.mark.parametrize("delay_s", [0.05, 0.1, 0.2])
def test_a_real_copy_does_not_replace_the_writes_that_followed_a_remainder(delay_s: float) -> None:
    """Earlier recoveries have raised the parent's term, and B's copy has inherited it."""
    script = UnreportedMove(has_split=True, term=70_000)
    script.start("A")
    script.write(b"2", group=2)
    script.run_ticks(seconds=0.5)
    script.stop("A")
    script.start("B")
    script.run_ticks(seconds=delay_s)
    script.start("A")
    script.run_ticks(seconds=1, is_synced=False)  # B campaigns while A's vote is not saved
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == [{b"k": b"2"}]


@pytest.mark.parametrize("is_cancelled", [False, True])
@pytest.mark.parametrize(
    ("new", "lost"), [("DEF", "BC"), ("CDE", "BC"), ("ADE", "BC"), ("BCD", "BC"), ("DEF", "ABC")]
)
def test_a_recovery_continues_from_the_new_voters(new: str, lost: str, is_cancelled: bool) -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDEF"}, ["BCA"]))
    script = Script(maps=maps)
    script.write(b"1", need=3)
    script.stop("A")
    maps.withholds_moves = True
    for names in (new, "BCA") if is_cancelled else (new,):
        maps.move(1, names)
        maps.do_duties({})
        script.run_ticks(seconds=1)
    script.write(b"2")
    assert set(script.group("D").replicas) == set(new)
    script.isolate("A")
    script.start("A")
    _stop_and_accept_loss(script, maps, lost)
    script.run_ticks(seconds=1)
    assert not script.leads("A")
    maps.withholds_moves = False
    script.stalled.clear()
    assert script.is_healed(), script.find_difference()
    assert script.values()[0] == {b"k": b"2"}


@pytest.mark.parametrize("evidence", ["map", "copies"])
def test_the_loss_of_unreported_voters_is_not_called_harmless(evidence: str) -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDEF"}, ["ABC"]))
    script, before = Script(maps=maps), maps.newest
    maps.withholds_moves = True
    maps.move(1, "DEF")
    maps.do_duties({})
    script.run_ticks(seconds=1)
    script.write(b"1")
    script.stop("F")
    script.run_ticks(seconds=1)
    assert "no key is lost" in describe_loss(maps.newest, "F", reports_of(script.processes))[0]
    script.stop("D")
    script.stop("E")
    if evidence == "map":
        lines = describe_loss(maps.newest, "DEF")
    else:  # as after a move that was cancelled too late
        lines = describe_loss(before, "DEF", reports_of(script.processes))
    assert "1 of 1 partitions may have moved to these nodes" in lines[0]


@pytest.mark.parametrize("lost", ["BC", "DE", "BCD", "BCDE"])
def test_a_loss_after_an_unreported_switchover_keeps_one_leader_and_its_writes(lost: str) -> None:
    maps = DatacenterMaps(datacenter_map({"dc1": "ABC", "dc2": "DEF"}, ["BCADEF"]))
    script = Script(maps=maps)
    assert script.is_healed()
    script.stop("A")
    maps.withholds_moves = True
    assert maps.apply(SetHome("dc2"))
    script.run_ticks(seconds=1)
    assert set(script.group("D").replicas) == set("DEF")
    for name in "ABC":
        script.isolate(name)
    script.write(b"1", need=3)
    script.start("A")
    _stop_and_accept_loss(script, maps, lost)
    assert not script.run_ticks(until=lambda: any(map(script.leads, "ABC")), seconds=1)
    maps.withholds_moves = False
    script.stalled.clear()
    assert script.is_healed(), script.find_difference()
    assert script.values()[0] == {b"k": b"1"}


def _stop_and_accept_loss(script: Script, maps: DatacenterMaps, lost: str) -> None:
    for name in lost:
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.ignored = lost
    assert maps.apply(find_unreported_moves(maps.newest, lost, reports_of(script.processes)))
    assert maps.apply(AcceptLoss(tuple(lost), maps.newest.epoch))
