"""Restored nodes may be accepted and started in any order."""

import pytest

from cluster.metadata import restores
from cluster.metadata.commands import AcceptLoss, AcceptOldCopy, CancelMove
from tests.cluster.replication.test_missed_moves import MissedMove
from tests.harness.effort import effort
from tests.sim.replication.datacenters import reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.simulation import run_seed


def test_a_partition_is_served_although_no_log_has_its_last_move() -> None:
    """C has missed the move, and A and D are restored to a time before it."""
    script = MissedMove("ABCD")
    script.behind = ""
    backups = script.make_backups("AD")
    assert script.is_healed()
    script.stop("C")
    script.move_to("ACD")
    script.stop("A")
    script.stop("D")
    script.start("C")
    for name, disk in backups.items():
        script.restore({name: disk})
        script.maps.record_start(name)
        script.run_ticks()
    script.heal_with(b"old")


def test_a_restored_voter_reports_each_partition_when_it_is_in_sync() -> None:
    script = MissedMove("ABCDE", ["ABC", "ADE"])
    script.behind = ""
    backups = script.make_backups("A")
    assert script.is_healed()
    script.stop("D")
    script.restore(backups)
    script.run_ticks()
    assert script.maps.newest.catching_up("A") == script.maps.newest.partitions[2].slots
    script.start("D")
    assert script.run_ticks(until=lambda: not script.maps.newest.catching_up("A"))


def test_a_restored_node_need_not_catch_up_on_a_partition_that_has_left_it() -> None:
    script = MissedMove("ABCD")
    script.behind = ""
    script.restore(script.make_backups("A"))
    script.stop("A")
    script.move_to("BCD")
    assert script.maps.newest.catching_up("A")
    script.start("A")
    assert script.run_ticks(until=lambda: not script.maps.newest.catching_up("A"))


def test_a_report_is_repeated_only_after_a_pause() -> None:
    script = MissedMove("ABC")
    script.behind = "A"
    script.restore(script.make_backups("A"))
    assert script.is_healed()
    core = script.processes["A"].core
    for _ in range(2):
        assert core.take_caught_up() and not core.take_caught_up()
        script.run_ticks()


def test_slots_without_a_copy_are_not_reported() -> None:
    """D is restored to a time before it became a voter, and gets no snapshot."""
    script = MissedMove("ABCD")
    script.behind = ""
    backups = script.make_backups("D")
    script.move_to("ABD")
    script.isolate("D")
    script.restore(backups)
    script.run_ticks()
    assert script.maps.newest.catching_up("D") == script.maps.newest.partitions[1].slots
    script.behind = "D"
    script.run_ticks()
    assert script.processes["D"].core.take_caught_up() is None


def test_a_node_whose_map_lacks_a_split_does_not_report_the_new_part() -> None:
    """A catches up on the old group from B, but cannot reach C, which leads the part."""
    script = MissedMove("ABC", ["BAC"])
    script.behind = "A"
    script.restore(script.make_backups("A"))
    script.stop("A")
    script.maps.split(1)
    script.run_ticks()
    script.maps.move(2, "CBA")
    script.maps.do_duties({})
    assert script.run_ticks(until=lambda: script.leads("C", 2))
    script.write(b"new", group=2)
    script.cut("AC", "CA")
    script.start("A")
    script.run_ticks()
    report = script.processes["A"].core.take_caught_up()
    assert report and script.maps.apply(report)
    assert script.maps.newest.catching_up("A") == script.maps.newest.partitions[2].slots


def test_a_restored_voter_has_to_catch_up_on_a_part_that_is_not_placed_on_it() -> None:
    """A move to D is cancelled too late, so the part of the next split starts on D."""
    script = MissedMove("ABCD")
    maps = script.maps
    slots = maps.newest.partitions[1].slots
    script.behind, maps.is_deaf = "", True
    maps.move(1, "ABD")
    maps.do_duties({})
    script.run_ticks()
    assert maps.apply(CancelMove(1))
    maps.split(1)
    maps.is_deaf = False
    assert script.run_ticks(until=lambda: "D" in maps.newest.partitions[1].voters)
    maps.is_deaf = True
    script.run_ticks()
    script.isolate("D")
    script.restore(script.make_backups("D"))
    script.run_ticks()
    assert maps.newest.catching_up("D") == slots


def test_a_restore_causes_no_election_in_other_partitions() -> None:
    script = MissedMove("ABCD", ["ABC", "BCD"])
    script.behind = ""
    term = script.elect("B", 2).core.groups[2].term
    script.restore(script.make_backups("A"))
    script.run_ticks()
    assert script.leads("B", 2) and script.group("B", 2).term == term


@pytest.mark.parametrize(("change", "restores"), [("move", 1), ("split", 1), ("split", 2)])
def test_a_remote_copy_with_the_longest_log_continues_the_partition(
    change: str, restores: int
) -> None:
    """Only F has the change, which the map does not show yet."""
    script = MissedMove("ABCD", ["ABCF"], remote="F")
    script.behind = ""
    assert script.is_healed()
    if restores == 2:
        script.move_to("ABD")
        script.move_to("ABC")
        script.restore(script.make_backups("ABCD"))
        script.run_ticks()
    backups = script.make_backups("ABCD")
    assert script.is_healed()
    script.maps.is_deaf = True
    if change == "move":
        script.maps.move(1, "ABD")
    else:
        script.maps.split(1)
    script.maps.do_duties({})
    script.run_ticks()
    for number in script.maps.newest.partitions:
        script.write(b"new", group=number)
    script.run_ticks(seconds=0.5)
    script.trim("F", "")
    script.restore(backups)
    script.maps.is_deaf = False
    assert script.is_healed(), script.find_difference()
    for number in script.maps.newest.partitions:
        assert script.values(number) == 3 * [{b"k": b"new"}]


@pytest.mark.parametrize("survivor", ["C", "F"], ids=["former voter", "remote copy"])
def test_the_only_log_with_an_unreported_move_continues_a_part(survivor: str) -> None:
    """The parent of the part keeps its majority."""
    script = MissedMove("ABCDGH", ["CABF"], remote="F")
    script.behind = ""
    script.maps.split(1)
    assert script.is_healed()
    script.move_to("DGH")
    backups = script.make_backups("ABCDF".replace(survivor, ""))
    script.elect("C", 2)
    script.maps.withholds_moves = True
    script.maps.move(2, "ABD")
    script.maps.do_duties({})
    script.write(b"new", group=2)
    script.run_ticks()
    script.restore(backups)
    script.maps.withholds_moves = False
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == 3 * [{b"k": b"new"}]


def test_a_remote_copy_does_not_lead_while_the_voters_have_their_majority() -> None:
    """The remaining voters reach F, but not each other."""
    script = MissedMove("ABC", ["ABCF"], remote="F")
    script.behind = ""
    script.restore(script.make_backups("B"))
    script.elect("A")
    script.stop("A")
    script.cut("BC", "CB")
    assert not script.run_ticks(until=lambda: script.leads("F"))


def test_a_restored_remote_copy_waits_until_a_failover_chooses_it() -> None:
    script = MissedMove("ABC", ["ABCF"], remote="F")
    script.behind = ""
    script.restore(script.make_backups("F"))
    assert script.is_healed()
    script.lose("ABC")
    assert not script.run_ticks(until=lambda: script.leads("F"))
    assert script.maps.do_duties(reports_of(script.processes))
    script.heal_with(b"old")


def test_a_restored_voter_does_not_catch_up_from_a_leader_that_takes_it_for_a_learner() -> None:
    """B is paused during a move that the map lacks. Only D and E get the last write."""
    script = MissedMove("ABCDE")
    script.behind = ""
    backups = script.make_backups("D")
    script.maps.move(1, "BAC")
    script.maps.do_duties({})
    script.elect("B")
    script.isolate("B")
    script.maps.withholds_moves = True
    script.maps.move(1, "EDA")
    script.maps.do_duties({})
    script.run_ticks("ACDE")
    assert script.group("E").is_settled
    script.isolate("A")
    script.isolate("C")
    assert script.is_answered(script.send("E", "SET", b"k", b"new"), "DE")
    script.isolate("E")
    script.restore(backups)
    del script.stalled["DB"], script.stalled["BD"]
    core = script.processes["B"].core
    core.excuse_pause(script.clock("B") - core.state.now)
    script.run_ticks("BD", seconds=0.3)
    script.stalled.clear()
    for name in "BCE":
        script.isolate(name)
    assert not script.run_ticks(until=lambda: script.leads("A") or script.leads("D"))
    script.maps.withholds_moves = False
    script.heal_with(b"new")


@pytest.mark.parametrize("remote", ["F", "FG", "FGH"])
def test_all_voters_may_be_restored_to_a_time_before_their_failover(remote: str) -> None:
    script = MissedMove("ABC", ["ABC" + remote], remote=remote)
    script.behind = ""
    assert script.is_healed()
    backups = script.make_backups(remote)
    assert script.is_healed()
    script.lose("ABC")
    script.run_ticks(seconds=0.5)
    assert script.maps.do_duties(reports_of(script.processes))
    script.heal_with(b"old")
    script.restore(backups)
    script.heal_with(b"old")


def test_a_log_from_before_a_failover_does_not_replace_a_later_one_with_a_lower_term() -> None:
    """G's last backup has terms that no node had during the failover. H stays intact."""
    script = MissedMove("ABC", ["ABCFGH"], remote="FGH")
    script.behind = ""
    assert script.is_healed()
    first = script.make_backups("FG")
    assert script.is_healed()
    script.stop("F")
    script.stop("H")
    for _ in range(3):
        script.stop(leader := script.leader())
        script.run_ticks()
        script.start(leader)
        script.run_ticks()
    second = script.make_backups("G")
    for name in "ABC":
        script.stop(name)
    script.start("F")
    script.start("H")
    script.restore({"G": first["G"]})
    script.lose("ABC")
    script.run_ticks(seconds=0.5)
    assert script.maps.do_duties(reports_of(script.processes))
    assert script.is_healed()
    script.write(b"new", need=3)
    script.restore({"F": first["F"], **second})
    assert script.group("G").log.last_term > script.group("H").log.last_term
    assert not script.run_ticks(until=lambda: script.leads("G"), seconds=5)
    script.lose("G")
    script.heal_with(b"new")


def test_the_source_of_a_failover_may_be_accepted_before_it_leads() -> None:
    script = MissedMove("ABC", ["ABCF"], remote="F")
    script.behind = ""
    assert script.is_healed()
    script.lose("ABC")
    script.run_ticks(seconds=0.5)
    assert script.maps.do_duties(reports_of(script.processes))
    assert script.maps.apply(AcceptOldCopy("F"))
    script.heal_with(b"old")


@pytest.mark.parametrize(("restored", "waits"), [("", False), ("B", True), ("E", False)])
def test_only_a_restore_makes_recovering_voters_wait_for_a_former_one(
    restored: str, waits: bool
) -> None:
    """E never has a replica."""
    script = MissedMove("ABCDE")
    script.behind = ""
    if restored:
        script.restore(script.make_backups(restored))
        assert script.is_healed()
    script.stop("A")
    script.maps.withholds_moves = True
    script.maps.move(1, "BCD")
    script.maps.do_duties({})
    script.run_ticks()
    script.cut_power("BCD")
    script.maps.withholds_moves = False
    assert script.run_ticks(until=lambda: bool(script.leader())) != waits
    script.lose("A")
    script.heal_with(b"old")


def test_intact_new_voters_do_not_wait_for_the_former_ones_after_a_restore() -> None:
    script = MissedMove("ABCDE")
    script.behind = ""
    script.restore(script.make_backups("B"))
    assert script.is_healed()
    script.maps.withholds_moves = True
    script.maps.move(1, "BDE")
    script.maps.do_duties({})
    assert script.run_ticks(until=lambda: script.leads("B"))
    for name in "ABC":
        script.stop(name)
    script.write(b"new")


def stop_during_report(voters: str, restored: str = "") -> tuple[MissedMove, dict[str, Disk]]:
    """Returns backups of the new voters. A has a move and a later write, and an unsent report."""
    script = MissedMove("ABCDEF")
    script.behind = ""
    for name in restored:
        script.restore(script.make_backups(name))
        script.maps.record_start(name)
        script.run_ticks()
    backups = script.make_backups(voters)
    state = script.elect("A").core.state
    script.maps.move(1, voters)
    script.maps.do_duties({})
    assert script.run_ticks(until=lambda: bool(script.group("A").configuration.outgoing))
    script.behind = "A"
    assert script.is_answered(script.send("A", "SET", b"k", b"new"))
    assert script.run_ticks(until=lambda: bool(state.reports))
    for name in voters:
        script.stop(name)
    return script, backups


@pytest.mark.parametrize("voters", ["BCD", "DEF"])
@pytest.mark.parametrize("accepted", [1, 2, 3])
@pytest.mark.parametrize("has_map", [False, True], ids=["old map", "new map"])
def test_a_report_from_before_a_restore_does_not_discard_the_last_copy(
    voters: str, accepted: int, has_map: bool
) -> None:
    """A sends its report when some of the new voters are accepted already."""
    script, backups = stop_during_report(voters)
    for name in voters[:accepted]:
        script.restore({name: backups[name]})
        script.maps.record_start(name)
    if has_map:
        script.disks["A"].epoch = script.maps.newest.epoch
        script.processes["A"].core.place(script.maps.newest, script.clock("A"))
    script.behind = ""
    script.work(script.processes["A"])
    script.run_ticks()
    for name in voters[accepted:]:
        script.restore({name: backups[name]})
        script.maps.record_start(name)
        script.run_ticks()
    script.heal_with(b"new")


def test_the_loss_of_a_restored_member_does_not_hide_a_later_restore() -> None:
    script, backups = stop_during_report("BCD", restored="F")
    script.stop("F")
    assert script.maps.apply(AcceptLoss(("F",), script.maps.newest.epoch))
    script.behind = ""
    for name in "BCD":
        script.restore({name: backups[name]})
        script.maps.record_start(name)
        script.work(script.processes["A"])
        script.run_ticks()
    script.heal_with(b"new")


def test_a_move_is_reported_again_while_a_restored_voter_is_down() -> None:
    script, backups = stop_during_report("BCD")
    script.restore({"B": backups["B"]})
    script.stop("B")
    script.start("C")
    script.start("D")
    script.behind = ""
    assert script.run_ticks(until=lambda: script.maps.newest.partitions[1].voters == tuple("BCD"))


@pytest.mark.slow
def test_histories_in_which_nodes_are_accepted_one_at_a_time() -> None:
    for seed in range(effort(30, 400)):
        run_seed(seed, has_restores_in_turn=True)


@pytest.mark.slow
def test_these_histories_fail_if_a_started_node_counts_as_intact(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(restores, "find_catching_up", lambda *_: set())
    with pytest.raises(AssertionError, match="--restores-in-turn"):
        for seed in range(30):
            run_seed(seed, has_restores_in_turn=True)
