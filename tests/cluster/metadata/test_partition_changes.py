"""Moves, splits and slots that are placed by hand."""

from cluster.identity import NodeId
from cluster.metadata import commands as c
from cluster.metadata.values import Claim, ClusterMap
from cluster.metadata.views import SlotView
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import finish_moves, first_map, member, node_id, refusal, run

A, B, C, D = (node_id(number) for number in range(4))
#: Everything is on A, B and C; D is empty.
JOINED = run(first_map(3), c.AddMember(member(3)))


def moving(current: ClusterMap, number: int, *nodes: NodeId) -> ClusterMap:
    change = c.PlannedChange(number, (("dc1", nodes),))
    return run(current, c.PlanMoves((change,), current.epoch), c.StartMoves((number,)))


def report(number: int, configuration: int, *voters: NodeId) -> c.ReportVoters:
    return c.ReportVoters((c.VoterReport(number, voters, configuration),))


def test_a_move_lasts_until_the_new_voters_are_reported() -> None:
    current = moving(JOINED, 0, D, B, C)
    assert [partition.number for partition in current.moves()] == [0]
    assert SlotView(current).leaders[0] != D
    current = run(current, report(0, 5, B, C, D))
    assert not current.moves()
    assert SlotView(current).leaders[0] == D


def test_outdated_and_unknown_reports_are_ignored() -> None:
    current = run(JOINED, report(0, 5, A, B))
    stale = report(0, 5, A), report(0, 4, A), report(999, 9, A), report(0, 9, node_id(9))
    assert run(current, *stale).epoch == current.epoch


def test_a_move_that_finishes_despite_its_cancellation_is_reversed() -> None:
    current = run(moving(JOINED, 0, D, B, C), c.CancelMove(0))
    assert current.partitions[0].placements == JOINED.partitions[0].placements
    assert "not moving" in refusal(current, c.CancelMove(0))
    current = run(current, report(0, 5, D, B, C))
    assert "still has replicas" in refusal(current, c.RemoveMember(D))
    assert D not in run(finish_moves(current), c.RemoveMember(D)).members


def test_a_plan_must_fit_the_map() -> None:
    for nodes, text in [((), "at least one"), ((A, A), "twice"), ((node_id(9),), "not a member")]:
        change = c.PlannedChange(0, (("dc1", nodes),))
        assert text in refusal(JOINED, c.PlanMoves((change,), JOINED.epoch))
    assert "moved on" in refusal(JOINED, c.PlanMoves((), JOINED.epoch - 1))


def test_a_child_is_served_by_the_leader_of_its_parent_until_it_is_reported() -> None:
    current = run(JOINED, c.SplitPartitions((0,), JOINED.epoch))
    parent, child = current.partitions[0], current.partitions[128]
    assert (str(parent.slots), str(child.slots)) == ("0-63", "64-127")
    assert (child.parent, child.voters, child.placements) == (0, (), parent.placements)
    for leader in (A, B):
        assert SlotView(current, {0: leader}).leaders[64] == leader
    current = run(current, report(128, 0, A, B, C))
    assert not current.splitting()
    assert "has changed" in refusal(current, c.SplitPartitions((0,), JOINED.epoch))


def test_splits_and_moves_of_a_partition_exclude_each_other() -> None:
    current = moving(JOINED, 0, D, B, C)
    assert "is moving" in refusal(current, c.SplitPartitions((0,), current.epoch))
    current = run(JOINED, c.SplitPartitions((0,), JOINED.epoch))
    for number in (0, 128):
        assert "splitting" in refusal(current, c.SplitPartitions((number,), current.epoch))
        queued = moving(current, number, D, B, C).partitions[number]
        assert queued.planned and not current.is_moving(queued)


def test_resharding_splits_only_at_the_edges() -> None:
    slots = SlotSet.span(120, 260)
    current = run(JOINED, *(c.MoveSlots(SlotSet.of([slot]), D) for slot in slots))
    current = finish_moves(run(current, c.ApplyWantedOwners()))
    assert len(current.partitions) == 130
    assert SlotView(current).ranges_of(D) == slots
    assert all(len(partition.voters) == 3 for partition in current.partitions.values())


def test_a_wanted_owner_that_has_a_replica_needs_no_copy() -> None:
    follower = JOINED.partitions[0].voters[1]
    wish = c.MoveSlots(SlotSet.span(0, 127), follower)
    current = run(JOINED, wish, c.ApplyWantedOwners(), c.StartMoves((0,)))
    assert (current.leader_of(0), current.moves()) == (follower, [])


def test_a_wanted_owner_waits_for_a_running_move() -> None:
    wish = c.MoveSlots(SlotSet.of([5]), A)
    current = run(moving(JOINED, 0, D, B, C), wish, c.ApplyWantedOwners())
    assert current.wanted_owners == {A: wish.slots}
    current = finish_moves(run(finish_moves(current), c.ApplyWantedOwners()))
    assert SlotView(current).leaders[4:7] == [D, A, D]


def test_slots_that_are_added_one_by_one_share_a_partition() -> None:
    before = first_map(3, Claim(A, SlotSet.span(0, 9999)))
    current = run(before, *(c.AssignSlots(B, SlotSet.of([n])) for n in range(10000, 10020)))
    for slot in (0, 10000):
        assert "assigned already" in refusal(current, c.AssignSlots(C, SlotSet.of([slot])))
    current = run(current, c.ApplyWantedOwners())
    assert len(current.partitions) == len(before.partitions) + 1
    current = run(current, c.AssignSlots(C, SlotSet.span(10020, 16383)))
    assert SlotView(current).leaders[10019:10021] == [B, C]
    assert not current.unassigned_slots()
