"""Restored nodes may be accepted and started in any order."""

from __future__ import annotations

import pytest

from cluster.metadata import restores
from tests.cluster.replication.test_missed_moves import MissedMove
from tests.harness.effort import effort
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


@pytest.mark.parametrize("change", ["move", "split"])
def test_a_remote_copy_with_the_longest_log_continues_the_partition(change: str) -> None:
    """Only F has the change, which the map does not show yet."""
    script = MissedMove("ABCD", ["ABCF"], remote="F")
    script.behind = ""
    assert script.is_healed()
    backups = script.make_backups("ABCD")
    assert script.is_healed()
    script.maps.is_deaf = True
    if change == "move":
        script.maps.move(1, "ABD")
    else:
        script.maps.split(1)
    script.maps.do_duties({})
    script.run_ticks()
    assert script.is_answered(script.send(script.leader(), "SET", b"k", b"new", slot=4))
    script.run_ticks(seconds=0.5)
    script.restore(backups)
    script.maps.is_deaf = False
    assert script.is_healed(), script.find_difference()
    assert script.read(4, b"k") == b"new"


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
