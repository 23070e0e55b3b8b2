"""After a recovery, a node that has missed a move or a restore must not lead."""

from collections.abc import Sequence

import pytest
from msgspec.structs import replace

from cluster.encoding import NUMBER_MAX
from cluster.metadata.commands import AcceptLoss, AcceptOldCopy, CancelMove, VoterReport
from cluster.replication.messages import (
    LaterTerm,
    Match,
    Probe,
    Vote,
    VoteRequest,
    decode_messages,
    encode_messages,
)
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map
from tests.sim.replication.disk import Disk
from tests.sim.replication.script import Script


class MissedMove(Script):
    """A, B and C have the only partition at first. B gets no maps."""

    maps: DatacenterMaps

    def __init__(self, nodes: str, groups: Sequence[str] = ("ABC",), remote: str = "") -> None:
        datacenters = {"dc1": nodes, "dc2": remote} if remote else {"dc1": nodes}
        super().__init__(maps=DatacenterMaps(datacenter_map(datacenters, groups)))
        self.behind = "B"
        self.write(b"old", need=3)

    def move_to(self, names: str, running: str = "") -> None:
        self.maps.move(1, names)
        self.maps.do_duties({})
        self.run_ticks(running)
        assert self.maps.newest.partitions[1].voters == tuple(names)

    def make_backups(self, names: str) -> dict[str, Disk]:
        backups = {name: self.back_up(name) for name in names}
        for name in names:
            self.start(name)
        return backups

    def lose(self, names: str) -> None:
        for name in names:
            self.kill(name, "")
        self.names = "".join(name for name in self.names if name not in names)
        self.checkers = Checkers(self.disks, self.stores, is_committed_kept=False)
        self.checkers.ignored = names
        assert self.maps.apply(AcceptLoss(tuple(names), self.maps.newest.epoch))

    def restore(self, backups: dict[str, Disk], *, has_map: bool = True) -> None:
        for name in backups:
            self.kill(name, "")
            assert self.maps.apply(AcceptOldCopy(name))
        self.disks.update(backups)
        self.checkers = Checkers(self.disks, self.stores, is_committed_kept=False)
        self.checkers.has_old_copies = True
        for name, disk in backups.items():
            disk.epoch = self.maps.newest.epoch if has_map else disk.epoch
            self.start(name)

    def heal_with(self, value: bytes) -> None:
        """Ends all faults, and checks that each voter then has this value."""
        self.behind, self.stalled = "", {}
        assert self.is_healed(), self.find_difference()
        assert {values[b"k"] for values in self.values()} == {value}


def test_former_voters_elect_no_old_log_after_an_accepted_loss() -> None:
    """A and C ignore their floors, and together with B they are all the voters in its log."""
    script = MissedMove("ABCDEF")
    script.stop("B")
    script.move_to("DEF")
    script.write(b"new", need=3)
    script.stop("F")
    script.lose("DE")
    script.start("B")
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.start("F")
    script.heal_with(b"new")


def test_restored_former_voters_elect_no_old_log() -> None:
    """The floors of A and C are from before the move, and the new voters are intact."""
    script = MissedMove("ABCDEF")
    backups = script.make_backups("AC")
    assert script.is_healed()
    script.stop("B")
    script.move_to("DEF")
    script.write(b"new", need=3)
    script.restore(backups)
    script.start("B")
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.heal_with(b"new")


def pause_leader(restored: str) -> tuple[MissedMove, dict[str, Disk]]:
    """Returns backups of some nodes, from when B led. The caller must not let B run."""
    script = MissedMove("ABCDEF")
    script.behind = ""
    script.maps.move(1, "BAC")  # so that B does not hand the leadership back
    script.maps.do_duties({})
    script.elect("B")
    script.behind = "B"
    script.isolate("B")
    return script, script.make_backups(restored)


def resume_leader(script: MissedMove, peers: str) -> None:
    assert script.leads("B")
    for name in peers:
        del script.stalled[name + "B"], script.stalled["B" + name]
    script.run_ticks(seconds=0.2)


def is_served_by_b(script: MissedMove) -> bool:
    return script.is_answered(script.send("B", "SET", b"k", b"lost"))


@pytest.mark.parametrize("restored", ["A", "AC"])
@pytest.mark.parametrize("behind", ["B", ""], ids=["old map", "new map"])
def test_a_leader_that_was_paused_during_a_move_commits_nothing(
    restored: str, behind: str
) -> None:
    script, backups = pause_leader(restored)
    script.move_to("DEF", running="ACDEF")
    script.restore(backups)
    resume_leader(script, restored)
    script.behind = behind
    assert not is_served_by_b(script)
    script.heal_with(b"old")


@pytest.mark.parametrize("behind", ["B", ""], ids=["old map", "new map"])
def test_a_restored_voter_does_not_revive_a_paused_leader(behind: str) -> None:
    """A has forgotten the later term, in which it acknowledged a write."""
    script, backups = pause_leader("A")
    script.run_ticks("AC")
    leader = next(filter(script.leads, "AC"))
    assert script.is_answered(script.send(leader, "SET", b"k", b"new"), "AC")
    script.isolate("C")
    script.restore(backups)
    resume_leader(script, "A")
    script.behind = behind
    assert not is_served_by_b(script)
    script.heal_with(b"new")


def test_restored_voters_elect_no_node_whose_map_lacks_their_restore() -> None:
    """B has missed a split. In version 14, the map keeps its configuration if A starts first."""
    script = MissedMove("ABC")
    members = {n: replace(it, protocol_max=14) for n, it in script.maps.newest.members.items()}
    script.maps.change(members=members, protocol=14)
    backups = script.make_backups("AC")
    script.write(b"old", need=3)
    script.stop("B")
    script.maps.split(1)
    script.run_ticks()
    for name, disk in backups.items():
        script.restore({name: disk})
        script.maps.record_start(name)
    assert script.maps.newest.partitions[1].configuration == 0
    script.start("B")
    assert not script.run_ticks(until=lambda: script.leads("B"))


@pytest.mark.parametrize("name", ["A", "B"], ids=["follower", "leader"])
def test_a_configuration_that_only_the_map_has_ends_the_commits(name: str) -> None:
    """One of the two nodes gets the report of a move that both logs lack."""
    script = MissedMove("ABCDEF")
    script.elect("B")
    script.stop("C")
    script.behind = "AB".replace(name, "")
    script.maps.report(VoterReport(1, tuple("DEF"), 2))
    script.run_ticks(seconds=0.1)
    assert not is_served_by_b(script)


def test_a_move_in_the_log_makes_up_for_an_old_map() -> None:
    script = MissedMove("ABCD")
    script.move_to("ABD")
    assert script.group("B").target.configuration == 0
    script.inject("AB", LaterTerm(1, 20_000))  # as if the group had once skipped terms
    script.run_ticks()
    script.write(b"new", need=3)
    script.elect("B")
    script.write(b"newer", need=3)


@pytest.mark.parametrize("is_hand_over", [False, True])
def test_only_messages_of_earlier_builds_go_unchecked(is_hand_over: bool) -> None:
    script = MissedMove("ABCD")
    script.behind = ""
    script.move_to("ABD")
    script.restore(script.make_backups("B"))
    assert script.is_healed()
    script.isolate("B")
    script.run_ticks()
    log, term = script.group("B").log, script.group("A").term + 9
    request = VoteRequest(1, term, log.last, log.last_term, False, is_hand_over)
    probe = Probe(1, term + 1, log.terms(9), log.last, 0)
    for message, answer in (request, Vote), (probe, Match):
        script.drop_messages("B")
        script.inject("DB", replace(message, configuration=0, set_backs=1))
        script.inject("DB", replace(message, configuration=2, set_backs=0))
        assert not script.unread("BD", answer)
        script.inject("DB", message)
        assert script.unread("BD", answer)


def test_messages_can_carry_the_largest_number_of_a_map() -> None:
    request = VoteRequest(1, 1, 1, 1, False, False, NUMBER_MAX, NUMBER_MAX)
    probe = Probe(1, 1, [], 1, 1, (), (), NUMBER_MAX, NUMBER_MAX, NUMBER_MAX)
    assert decode_messages(encode_messages([request, probe])) == [request, probe]


def test_a_voter_with_an_old_map_gets_no_entry_of_a_skipped_term() -> None:
    """B's log would then be longer than C's and still list C, whose map lacks the move too."""
    script = MissedMove("ABCD")
    script.behind = "BC"
    script.stop("B")
    script.write(b"old")
    backups = script.make_backups("AD")
    script.move_to("ABD")
    script.restore(backups)
    script.start("B")
    script.isolate("C")
    script.run_ticks("BCDA", until=lambda: script.leads("A"))
    script.stalled.clear()
    script.cut("AB", "BA", "DB", "BD", "AC", "CA", "DC", "CD")
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.heal_with(b"old")


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_restored_new_voters_elect_no_shorter_log_than_a_voter_in_the_map(
    is_cancelled: bool,
) -> None:
    """The move is in all logs of A, B and C, but not in the map. Only C has the last write."""
    script = MissedMove("ABCDE")
    script.behind = ""
    backups = script.make_backups("DE")
    script.elect("C")
    script.maps.withholds_moves = True
    script.maps.move(1, "DEB")
    script.maps.do_duties({})
    assert script.run_ticks("ABDEC", until=lambda: script.group("C").configuration.number == 2)
    script.run_ticks("AB", seconds=0.01)
    script.isolate("A")
    script.isolate("B")
    assert script.is_answered(script.send("C", "SET", b"k", b"new"))
    if is_cancelled:
        assert script.maps.apply(CancelMove(1))
    script.restore(backups)
    script.stalled.clear()
    script.isolate("C")
    assert not script.run_ticks(until=lambda: any(map(script.leads, "ABDE")))
    script.maps.withholds_moves = False
    script.heal_with(b"new")


@pytest.mark.parametrize("restarts", [False, True])
def test_a_restored_voter_that_gets_its_map_late_marks_its_votes(restarts: bool) -> None:
    """A starts while no member answers. It has forgotten the write that only C still has."""
    script = MissedMove("ABC")
    script.behind = ""
    backups = script.make_backups("A")
    script.elect("C")
    script.isolate("B")
    assert script.is_answered(script.send("C", "SET", b"k", b"new"))
    script.stop("C")
    script.restore(backups, has_map=False)
    script.run_ticks(seconds=0.1)
    assert script.disks["A"].epoch == script.maps.newest.epoch
    if restarts:
        script.stop("A")
        script.start("A")
    script.stalled.clear()
    assert not script.run_ticks(until=lambda: bool(script.leader()))
    assert script.maps.newest.catching_up("A")
    script.start("C")
    script.heal_with(b"new")
    assert script.run_ticks(until=lambda: not script.maps.newest.catching_up("A"))


def test_a_restored_voter_without_a_copy_that_gets_its_map_late_marks_its_votes() -> None:
    """D is restored to a time when it waited for its snapshot. Only A still has the last write."""
    script = MissedMove("ABCD")
    script.behind = ""
    script.isolate("D")
    script.maps.move(1, "ABD")
    script.maps.do_duties({})
    script.run_ticks()
    backups = script.make_backups("D")
    script.heal_with(b"old")
    script.isolate("B")
    assert script.is_answered(script.send("A", "SET", b"k", b"new"))
    script.stop("A")
    script.restore(backups, has_map=False)
    script.run_ticks(seconds=0.1)
    script.stalled.clear()
    assert not script.run_ticks(until=lambda: bool(script.leader()))
    script.start("A")
    script.heal_with(b"new")


def test_an_outdated_log_is_not_elected_after_the_restored_nodes_have_left() -> None:
    """B's log has a skipped term and still lists C, which is about to get a replica again."""
    script = MissedMove("ABCDEF")
    script.behind = ""
    script.stop("B")
    script.write(b"old")
    backups = script.make_backups("AD")
    script.move_to("ABD")
    script.restore(backups)
    script.start("B")
    assert script.run_ticks(until=lambda: script.group("B").log.last_term > 10_000)
    script.cut("AB")
    assert script.run_ticks(until=lambda: script.leads("A"))
    script.isolate("B")
    script.run_ticks()
    script.move_to("EFB")
    script.write(b"new")
    script.lose("AD")
    script.stalled.clear()
    script.cut("BE", "EB", "BF", "FB", "CE", "EC", "CF", "FC")
    script.maps.move(1, "EFBC")
    script.maps.do_duties({})
    assert not script.run_ticks(until=lambda: script.leads("B"))
    script.heal_with(b"new")


def test_an_entry_that_arrives_with_the_map_of_a_restore_keeps_its_index() -> None:
    """C stops following, but appends the entry. As a leader, it must not overwrite it."""
    script = MissedMove("ABC")
    backups = {"B": script.back_up("B")}
    script.run_ticks(seconds=0.05)
    script.send("A", "SET", b"k", b"new")
    script.deliver("A", "")
    script.restore(backups)
    script.deliver("C", "A")
    assert script.group("C").follows is None
    assert script.group("C").next == script.group("A").next
    script.heal_with(b"new")
