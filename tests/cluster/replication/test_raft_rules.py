"""Rules of Raft whose absence random histories seldom show."""

import pytest

from cluster.raft import Role
from cluster.replication.messages import Match, Probe, Replicate
from storage.entry_format import encode_empty
from tests.cluster.replication.test_moves import written
from tests.sim.replication.checkers import Checkers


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


def test_a_replica_changes_its_leader_if_a_restored_node_uses_the_term_again() -> None:
    """Otherwise it would watch the wrong node, and ask it for snapshots."""
    script = written()
    term, last = script.group("A").term, script.group("A").log.last
    script.inject("BC", Probe(1, term, [(1, term)], last, 1))
    assert script.group("C").leader == "B"


@pytest.mark.parametrize("sender", ["has trimmed its log", "is an earlier build"])
def test_logs_that_end_in_the_same_term_do_not_match_after_a_fork(sender: str) -> None:
    """Restored nodes have used both terms again, for other entries."""
    script = written()
    script.elect("B")
    script.checkers.has_old_copies = True
    log = script.group("C").log
    first, (start, term) = history = log.history(2)
    if sender == "has trimmed its log":
        write = log.first_writes(2)[0]
        writes = (write._replace(version=write.version + 1),)
        probe = Probe(1, term, [(start, term)], log.last, 1, writes, history)
    else:
        probe = Probe(1, term, [first, (start - 1, term)], log.last, 1)
    script.inject("BC", probe)
    assert [match.index for match in script.unread("CB", Match)] == [None]


def test_a_replica_whose_log_tail_was_not_appended_takes_no_entry_and_no_commit() -> None:
    """A's log has the right length, but ends with an entry that was never committed."""
    script = written()
    script.isolate("A")
    script.send("A", "SET", b"k", b"lost")
    script.run_ticks("A", seconds=0.01)
    script.drop_messages("A")
    assert script.run_ticks(until=lambda: script.leads("B"))
    log = script.group("A").log
    end = log.last_term, log.last
    assert log.last == script.group("B").log.last
    script.stalled.clear()
    script.hold_log_tail("BA")
    script.write(b"new")
    script.run_ticks(seconds=0.05)
    script.disks["A"].is_full = True
    script.processes["A"].receive("B", 1, script.now)
    script.disks["A"].is_full = False
    script.deliver("A", "B")
    assert (log.last_term, log.last) == end  # A would win elections with a later term
    assert script.values()[0] == {b"k": b"1"}
    script.stalled.clear()
    assert script.is_healed()
    assert script.values() == [{b"k": b"new"}] * 3


@pytest.mark.parametrize("number", [1, 2], ids=["led by another node", "unknown"])
def test_entries_and_commits_are_ignored_in_a_group_that_does_not_follow(number: int) -> None:
    script = written()
    group = script.group("B")
    entry = encode_empty(number, group.term - 1, group.next, 0)
    script.inject("CB", Replicate(0, False, 0, 0, [], [], {number: group.next}, entry))
    assert not any(message.out_of_sync for message in script.unread("BA", Replicate))
    assert script.is_healed()


def test_a_probe_cancels_the_commit_of_the_former_leader_in_the_same_tick() -> None:
    """D was restored, so the new leader lacks the entry. C cannot replace an applied entry."""
    script = written("ABCDE")
    backup = script.back_up("D")
    script.start("D")
    assert script.is_healed()
    script.cut("AB", "AE")
    write = script.send("A", "SET", b"k", b"lost")
    assert script.is_answered(write)
    script.run_ticks("A", seconds=0.05)
    assert any(message.committed for message in script.unread("AC", Replicate))
    script.isolate("A")
    script.stop("D")
    script.disks["D"] = backup
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.start("D")
    assert script.run_ticks("BDE", until=lambda: any(map(script.leads, "BDE")))
    script.deliver("C", "ABDE")
    script.run_ticks("BCDE", seconds=0.1)
    assert script.values()[1:] == [{b"k": b"1"}] * 4
    script.stop("A")
    script.write(b"new", need=4)
