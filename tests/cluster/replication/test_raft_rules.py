"""Rules of Raft whose absence random histories seldom show."""

from __future__ import annotations

from cluster.raft import Role
from cluster.replication.messages import Match, Probe
from tests.cluster.replication.test_moves import written


def test_a_joint_configuration_ends_only_after_it_is_committed() -> None:
    """Otherwise B and C could form one majority, and the new voters another."""
    script = written(spare="DEF")
    script.maps.move(1, "DEF")
    group = script.group("A")
    script.cut("AB", "AC")
    assert script.run_ticks(until=lambda: bool(group.configuration.outgoing))
    script.processes["A"].core.state.review()
    script.run_ticks(seconds=0.2)
    assert group.is_serving and set(group.configuration.outgoing) == set("ABC")


def test_a_leader_changes_no_voters_before_it_has_committed_an_entry_of_its_term() -> None:
    """The first leader of a new partition appends a configuration as soon as it may."""
    script = written()
    script.maps.split(1)
    state = script.processes["A"].core.state
    assert script.run_ticks(
        until=lambda: 2 in state.groups and state.groups[2].role is Role.LEADER
    )
    script.isolate("A")
    state.review()
    script.run_ticks(seconds=0.1)
    group = state.groups[2]
    assert group.role is Role.LEADER and not group.is_serving
    assert group.configuration_index == 0


def test_a_replica_takes_the_later_term_of_the_leader_that_it_follows() -> None:
    """A replica can miss the election in which its leader has won again."""
    script = written()
    term, last = script.group("A").term, script.group("A").log.last
    script.inject("AC", Probe(1, term + 1, [(1, term)], last, 1))
    assert script.group("C").term == term + 1
    assert [match.term for match in script.unread("CA", Match)] == [term + 1]
