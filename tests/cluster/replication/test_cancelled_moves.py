"""A move that is cancelled too late has made voters that the map does not list."""

import pytest

from cluster.metadata import partition_changes
from cluster.metadata.commands import CancelMove, RemoveMember, SetCopies, SetHome, StartMoves
from cluster.metadata.loss import describe_loss
from tests.cluster.replication.test_missed_moves import MissedMove
from tests.harness.effort import effort
from tests.sim.replication.datacenters import reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.simulation import run_seed


def finish_move_unreported(remote: str = "") -> tuple[MissedMove, dict[str, Disk]]:
    """Only D, E and F have the last write, and they are down. C has missed the move.

    Returns backups of A and B from before the move.
    """
    script = MissedMove("ABCDEFG", ["ABC" + remote], remote)
    script.behind = ""
    backups = script.make_backups("AB")
    assert script.is_healed()
    for name in "C" + remote:
        script.stop(name)
    script.maps.withholds_moves = True
    script.maps.move(1, "DEF")
    script.maps.do_duties({})
    script.run_ticks()
    script.write(b"new", need=3)
    for name in "DEF":
        script.stop(name)
    script.maps.withholds_moves = False
    for name in "C" + remote:
        script.start(name)
    return script, backups


def check_wait_for_new_voters(script: MissedMove) -> None:
    assert not script.run_ticks(until=lambda: any(map(script.leads, script.processes)))
    for name in "DEF":
        script.start(name)
    script.run_ticks()
    script.maps.do_duties(reports_of(script.processes))  # a switchover leaves a queued move
    script.heal_with(b"new")


@pytest.mark.parametrize("cause", ["loss", "abort", "plan", "switchover"])
def test_restored_voters_wait_for_the_nodes_of_a_cancelled_move(cause: str) -> None:
    script, backups = finish_move_unreported("HIJ" if cause == "switchover" else "")
    if cause == "loss":
        script.lose("B")
        del backups["B"]
    elif cause == "abort":
        assert script.maps.apply(CancelMove(1))
    elif cause == "plan":
        script.maps.move(1, "ABG")
        assert script.maps.apply(StartMoves((1,)))
    else:
        assert script.maps.apply(SetHome("dc2")) and script.maps.apply(SetCopies("dc1", 0))
    script.restore(backups)
    check_wait_for_new_voters(script)


def test_an_uncommitted_configuration_does_not_spare_the_intact_voter_the_wait() -> None:
    """Only A gets the cancellation in time. The restore takes the number of its entry."""
    script = MissedMove("ABCDEF")
    script.behind = ""
    backups = script.make_backups("BC")
    script.elect("A")
    script.isolate("A")
    script.maps.withholds_moves = True
    script.maps.move(1, "DEF")
    script.maps.do_duties({})
    script.run_ticks("BCDEF", seconds=0.06)
    script.behind = "BCDEF"
    assert script.maps.apply(CancelMove(1))
    script.run_ticks("A", seconds=0.05)
    assert script.group("A").configuration.number == 1
    script.stop("A")
    script.stalled.clear()
    script.run_ticks()
    script.write(b"new", need=3)
    for name in "DEF":
        script.stop(name)
    script.behind = ""
    script.maps.withholds_moves = False
    script.restore(backups)
    script.start("A")
    check_wait_for_new_voters(script)


def test_a_voter_with_an_uncommitted_configuration_does_not_repeat_a_missed_split() -> None:
    """The restore takes the number of A's entry. Only D keeps the last write of the new part."""
    script = MissedMove("ABCD")
    script.behind = ""
    backups = script.make_backups("BC")
    script.elect("A")
    script.run_ticks(seconds=0.2)
    script.maps.move(1, "AB")
    script.maps.do_duties({})
    assert script.run_ticks("A", until=lambda: script.group("A").configuration.number == 1)
    script.isolate("A")
    script.drop_messages("A")
    assert script.maps.apply(CancelMove(1))
    script.run_ticks("A", seconds=0.02)
    script.stop("A")
    script.stalled.clear()
    script.run_ticks()
    script.maps.split(1)
    script.run_ticks()
    script.maps.move(2, "DBC")
    script.maps.do_duties({})
    script.run_ticks()
    script.write(b"new", group=2, need=3)
    for _ in range(4):  # a repeated split would inherit a higher term than D has
        script.stop(leader := script.leader())
        script.start(leader)
        script.run_ticks()
    script.stop("D")
    script.restore(backups)
    script.start("A")
    script.run_ticks(seconds=5)
    script.start("D")
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == 3 * [{b"k": b"new"}]


def test_a_learner_of_a_cancelled_move_keeps_the_longest_log_after_a_restore() -> None:
    script = MissedMove("ABCDE")
    script.behind = ""
    backups = script.make_backups("AB")
    assert script.is_healed()
    script.stop("C")
    script.stop("E")
    script.maps.withholds_moves = True
    script.maps.move(1, "ADE")
    script.maps.do_duties({})
    script.run_ticks()
    script.write(b"new")
    script.run_ticks()
    script.stop("D")
    assert script.maps.apply(CancelMove(1))
    script.restore(backups)
    script.disks["D"].epoch = script.maps.newest.epoch
    for name in "CD":
        script.start(name)
    script.run_ticks()
    script.maps.withholds_moves = False
    script.start("E")
    script.heal_with(b"new")


def test_a_node_of_a_cancelled_move_is_not_removed_while_it_may_be_a_voter() -> None:
    script, _ = finish_move_unreported()
    assert script.maps.apply(CancelMove(1))
    script.run_ticks()
    assert not script.maps.apply(RemoveMember("D"))
    for name in "DEF":
        script.start(name)
    script.heal_with(b"new")
    assert script.maps.apply(RemoveMember("D"))


def test_the_partition_continues_when_the_loss_of_these_nodes_is_accepted() -> None:
    script, backups = finish_move_unreported()
    assert script.maps.apply(CancelMove(1))
    script.restore(backups)
    script.run_ticks()
    warning, *_ = describe_loss(script.maps.newest, "DEF", reports_of(script.processes))
    assert "1 of 1 partitions may have moved to these nodes" in warning
    script.lose("DEF")
    script.heal_with(b"old")


def test_a_move_that_never_began_is_forgotten_while_its_node_is_down() -> None:
    """A later restore does not wait for that node."""
    script = MissedMove("ABCD")
    script.behind = ""
    backups = script.make_backups("AB")
    script.stop("D")
    script.maps.move(1, "ABD")
    script.maps.do_duties({})
    script.run_ticks()
    assert script.maps.apply(CancelMove(1)) and script.maps.newest.cancelled_moves
    assert script.run_ticks(until=lambda: not script.maps.newest.cancelled_moves)
    script.restore(backups)
    assert script.run_ticks(until=lambda: any(map(script.leads, "ABC")))


@pytest.mark.slow
def test_histories_with_a_restore_after_a_cancelled_move() -> None:
    for seed in range(effort(30, 400)):
        run_seed(seed, has_cancelled_moves=True)


@pytest.mark.slow
def test_these_histories_fail_if_the_map_forgets_the_move(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(partition_changes, "with_cancelled_moves", lambda current, _: current)
    with pytest.raises(AssertionError, match="went back"):
        for seed in range(100):
            run_seed(seed, has_cancelled_moves=True)
