from random import Random

from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from cluster.identity import ClusterId, Generation, NodeId
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata import commands as c
from cluster.metadata.partition_changes import CHECKING_PROTOCOL
from cluster.metadata.values import Claim, ClusterMap, MemberState, leader_in
from cluster.metadata.views import SlotView
from cluster.placement.planning import live_members, make_cluster_plan, moves_to_start, replacement
from cluster.slots import ALL_SLOTS
from tests.cluster.metadata.maps import finish_moves, first_map, grown_map, member, node_id, run
from tests.harness.effort import effort

A, B, C, D, E, F = (node_id(number) for number in range(6))
JOINED = run(first_map(3), c.AddMember(member(3)))
THIRDS = [Claim(node_id(number), slots) for number, slots in enumerate(ALL_SLOTS.pieces(3))]


def commit(current: ClusterMap) -> ClusterMap:
    return run(current, make_cluster_plan(current, current.members).command)


def settle(current: ClusterMap) -> ClusterMap:
    """Commit plans and finish their moves until there is nothing to do."""
    for _ in range(5):
        current = finish_moves(current)
        plan = make_cluster_plan(current, current.members)
        if plan.is_empty:
            return current
        current = run(current, plan.command)
    raise AssertionError("the plans do not converge")


def upgraded(current: ClusterMap, protocol: int) -> ClusterMap:
    members = {node: replace(it, protocol_max=protocol) for node, it in current.members.items()}
    return replace(current, members=members, protocol=protocol)


def misplaced(current: ClusterMap, number: int) -> set[NodeId]:
    """Returns the nodes of a partition that have changed their datacenter."""
    target, members = current.partitions[number].target, current.members
    return {node for name, nodes in target for node in nodes if members[node].datacenter != name}


@settings(max_examples=effort(15, 500), deadline=None)
@given(st.integers(0, 2**32), st.sampled_from([1, CHECKING_PROTOCOL]))
@example(733, 1).via("a drain waits for a voter that has changed its datacenter")
@example(244, 1).via("a drain of the home waits, because the other datacenter is too small")
@example(85, 1).via("a pinned leader has changed its datacenter")
def test_plans_converge_from_any_map(seed: int, protocol: int) -> None:
    before = upgraded(grown_map(Random(seed)), protocol)
    after = settle(before)
    assert after.unassigned_slots() == before.unassigned_slots()
    active = {node for node, member in after.members.items() if member.is_taking}
    notes = " ".join(make_cluster_plan(after, after.members).notes)
    for number, partition in before.partitions.items():
        settled = after.partitions[number]
        if active and not settled.nodes() <= active:
            assert misplaced(after, number) or active.isdisjoint(settled.voters)
            assert "partitions wait" in notes
        owner = leader_in(partition.target, before.home_datacenter)
        if partition.is_pinned and owner in active and not before.members[owner].replicates:
            assert after.leader_of(number) == owner or owner in misplaced(before, number)


def test_first_maps_and_committed_plans_leave_nothing_to_do() -> None:
    for current in (first_map(1), first_map(9), first_map(5, *THIRDS), commit(JOINED)):
        assert make_cluster_plan(current, current.members).is_empty


def test_the_ninth_member_doubles_the_partitions_and_gets_its_share() -> None:
    after = finish_moves(commit(run(first_map(8), c.AddMember(member(8)))))
    assert len(after.partitions) == 256
    for node in after.members:
        assert 0.9 <= len(after.partitions_led_by(node)) / (256 / 9) <= 1.1
        assert 0.9 <= len(after.partitions_with(node)) / (3 * 256 / 9) <= 1.1


def test_a_single_founder_grows_to_three_copies() -> None:
    current = commit(run(first_map(1), c.AddMember(member(1)), c.AddMember(member(2))))
    assert {partition.voters for partition in current.partitions.values()} == {(A,)}
    assert {len(partition.voters) for partition in settle(current).partitions.values()} == {3}


def test_a_replacement_leads_what_the_old_member_led() -> None:
    after = settle(run(JOINED, c.ReplaceMember(A, D)))
    assert not after.partitions_with(A)
    assert SlotView(after).ranges_of(D) == SlotView(JOINED).ranges_of(A)


def test_an_empty_member_at_the_address_of_a_dead_one_replaces_it() -> None:
    assert replacement(JOINED, {B, C, D}) is None
    current = run(JOINED, c.UpdateMember(replace(member(3), endpoint=member(0).endpoint)))
    assert replacement(current, {B, C, D}) == c.ReplaceMember(A, D)
    assert replacement(settle(current), {B, C, D}) is None


def test_the_last_active_member_keeps_its_data() -> None:
    plan = make_cluster_plan(run(first_map(1), c.SetMemberState(A, MemberState.DRAINING)), {A})
    assert plan.is_empty and plan.notes == ("No active member can store data.",)


def test_a_reshard_is_kept_until_the_slots_are_unpinned() -> None:
    current = first_map(3)
    reshard = c.MoveSlots(SlotView(current).ranges_of(A), B)
    current = settle(run(current, reshard, c.ApplyWantedOwners()))
    assert not current.partitions_led_by(A)
    assert len(settle(run(current, c.Unpin(ALL_SLOTS))).partitions_led_by(A)) >= 40


def test_members_that_replicate_get_copies_but_do_not_lead() -> None:
    for current in (first_map(6), first_map(6, *THIRDS)):
        after = settle(run(current, *map(c.SetReplicates, (D, E, F), (A, B, C), strict=True)))
        for node in (D, E, F):
            assert not after.partitions_led_by(node)
            assert len(after.partitions_with(node)) >= 58


def test_a_member_that_is_down_keeps_its_replicas_and_gets_no_more() -> None:
    assert make_cluster_plan(first_map(4), {B, C, D}).is_empty
    assert make_cluster_plan(JOINED, {A, B, C}).is_empty
    heavier = run(first_map(4), c.SetWeight(A, 4.0))
    plan = make_cluster_plan(heavier, {B, C, D})
    assert f"Node {A} is down" in plan.notes[0]
    assert len(run(heavier, plan.command).partitions_with(A)) == len(heavier.partitions_with(A))


def test_the_number_of_running_moves_is_bounded() -> None:
    current = commit(JOINED)
    for live, running in [({A, B, C}, 0), ({A, B, C, D}, 5), ({A, B, C, D}, 5)]:
        current = run(current, c.StartMoves(moves_to_start(current, live, 5)))
        assert sum(map(current.is_moving, current.partitions.values())) == running


def test_draining_the_target_of_running_moves_reverses_them() -> None:
    current = run(commit(JOINED), c.StartMoves(tuple(range(20))))
    current = commit(run(current, c.SetMemberState(D, MemberState.DRAINING)))
    current = run(current, c.StartMoves(moves_to_start(current, current.members, 1)))
    assert not current.moves() and not current.partitions_with(D)


def test_a_member_in_another_datacenter_is_planned_there() -> None:
    current = first_map(4)
    moved = replace(current.members[D], datacenter="dc2")
    current = replace(current, members={**current.members, D: moved})
    after = settle(current)
    for partition in after.partitions.values():
        assert D not in partition.replicas("dc1")
        assert partition.replicas("dc2") == (D,)


def test_only_live_nodes_that_have_adopted_the_cluster_get_replicas() -> None:
    current = first_map(3)

    def view(number: int, cluster: ClusterId | None, status: MemberStatus) -> MemberView:
        member = current.members[node_id(number)]
        return MemberView(
            member.node, member.endpoint, Generation(1, 1), 0, cluster, NodeMetadata(), status, 0.0
        )

    views = [
        view(0, current.cluster, MemberStatus.SUSPECTED),
        view(1, None, MemberStatus.ALIVE),
        view(2, current.cluster, MemberStatus.DEAD),
    ]
    assert live_members(current, views) == {node_id(0)}


def test_a_drain_waits_if_the_remaining_voters_would_have_no_majority() -> None:
    current = commit(run(first_map(3), c.SetMemberState(A, MemberState.DRAINING)))
    assert not moves_to_start(current, {A, B}, 32)
    assert len(moves_to_start(current, {A, B, C}, 32)) == 128
