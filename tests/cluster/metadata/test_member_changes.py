from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.membership.node_metadata import Role
from cluster.metadata.commands import (
    AddMember,
    BumpEpoch,
    CancelMove,
    MoveSlots,
    PlanMoves,
    PlannedChange,
    RemoveMember,
    ReplaceMember,
    SetConfigEpoch,
    SetMemberState,
    SetReplicates,
    SetWeight,
    UpdateMember,
)
from cluster.metadata.member_changes import MEMBERS_MAX
from cluster.metadata.values import (
    Claim,
    ClusterMap,
    MemberState,
    nodes_in,
)
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import (
    finish_moves,
    first_map,
    member,
    node_id,
    refusal,
    run,
)

A, B, C, D, E = (node_id(i) for i in range(5))


def with_newcomers(*numbers: int) -> ClusterMap:
    """Three members with all data, and some that hold nothing."""
    return run(first_map(3), *(AddMember(member(number)) for number in numbers))


def claimed_by_two() -> ClusterMap:
    """A and B lead a half each, C and D lead nothing."""
    halves = SlotSet.span(0, 8191), SlotSet.span(8192, 16383)
    current = first_map(2, Claim(A, halves[0]), Claim(B, halves[1]))
    return run(current, AddMember(member(2)), AddMember(member(3)))


def holders(current: ClusterMap) -> set[NodeId]:
    """All nodes that hold a place."""
    return {node for p in current.partitions.values() for node in p.nodes()}


def test_a_new_member_is_active_and_holds_nothing() -> None:
    odd = replace(
        member(3), state=MemberState.LEAVING, replicates=A, chosen_weight=3.0, config_epoch=7
    )
    current = run(first_map(3), AddMember(odd))
    assert replace(member(3), config_epoch=7) == current.members[D]
    assert not current.partitions_with(D)
    assert current.epoch == run(current, AddMember(member(3, "dc7"))).epoch


def test_a_removed_id_does_not_come_back() -> None:
    current = run(with_newcomers(3), RemoveMember(D))
    assert current.removed == (D,)
    assert "removed" in refusal(current, AddMember(member(3)))


def test_there_is_a_limit_to_members() -> None:
    current = first_map(1)
    members = {node_id(i): member(i) for i in range(MEMBERS_MAX)}
    full = replace(current, members=members)
    assert str(MEMBERS_MAX) in refusal(full, AddMember(member(MEMBERS_MAX)))


def test_an_update_keeps_state_and_chosen_weight() -> None:
    current = run(first_map(2), SetWeight(A, 2.0), SetMemberState(A, MemberState.DRAINING))
    moved = replace(member(0), rack="r5", capacity_weight=0.5)
    current = run(current, UpdateMember(moved))
    expected = replace(moved, chosen_weight=2.0, state=MemberState.DRAINING)
    assert expected == current.members[A]
    assert current.epoch == run(current, UpdateMember(moved)).epoch
    assert "not a member" in refusal(current, UpdateMember(member(8)))


def test_weight_zero_restores_the_announced_weight() -> None:
    current = run(first_map(2), SetWeight(A, 2.0))
    assert current.members[A].weight == 2.0
    assert run(current, SetWeight(A, 0.0)).members[A].weight == 1.0


def test_only_members_that_hold_nothing_are_removed() -> None:
    current = with_newcomers(3)
    assert "128 partitions" in refusal(current, RemoveMember(A))
    assert D not in run(current, RemoveMember(D)).members
    assert "not a member" in refusal(current, RemoveMember(E))
    alone = replace(first_map(1), partitions={})
    assert "no member" in refusal(alone, RemoveMember(A))


def test_a_member_that_is_about_to_hold_something_is_not_removed() -> None:
    current = with_newcomers(3)
    current = run(current, PlanMoves((PlannedChange(0, (("dc1", (D,)),)),), current.epoch))
    assert "1 partitions" in refusal(current, RemoveMember(D))
    assert D not in run(current, CancelMove(0), RemoveMember(D)).members


def test_a_replacement_gets_all_replicas() -> None:
    current = run(with_newcomers(3), ReplaceMember(A, D))
    assert current.members[A].state == MemberState.LEAVING
    for partition in current.partitions.values():
        places = {node: D if node == A else node for node in nodes_in(partition.placements)}
        assert tuple(places.values()) == nodes_in(partition.target)
    done = finish_moves(current)
    assert {B, C, D} == holders(done)
    assert A not in run(done, RemoveMember(A)).members


def test_a_replacement_that_has_replicas_does_not_reduce_their_number() -> None:
    current = finish_moves(run(first_map(4), ReplaceMember(A, B)))
    assert all(len(partition.voters) == 3 for partition in current.partitions.values())


def test_a_replacement_is_an_active_storage_node_in_the_same_datacenter() -> None:
    current = run(
        with_newcomers(3),
        AddMember(member(4, "dc2")),
        AddMember(member(5, roles=Role.COORDINATOR)),
    )
    assert "itself" in refusal(current, ReplaceMember(A, A))
    assert "in dc2" in refusal(current, ReplaceMember(A, E))
    assert "does not store" in refusal(current, ReplaceMember(A, node_id(5)))
    drained = run(current, SetMemberState(D, MemberState.DRAINING))
    assert "draining" in refusal(drained, ReplaceMember(A, D))


def test_followers_follow_the_replacement() -> None:
    current = run(claimed_by_two(), SetReplicates(C, A), SetReplicates(D, A))
    current = run(current, ReplaceMember(A, D))
    assert tuple(current.members[node].replicates for node in (C, D, A)) == (D, None, None)
    assert {D} == {p.target[0][1][0] for p in current.partitions_led_by(A)}


def test_config_epochs_other_than_zero_are_unique() -> None:
    current = run(first_map(2), SetConfigEpoch(A, 3))
    assert "3" in refusal(current, SetConfigEpoch(B, 3))
    assert run(current, SetConfigEpoch(A, 0), SetConfigEpoch(B, 0)).members[B].config_epoch == 0


def test_the_greatest_config_epoch_cannot_be_passed() -> None:
    current = run(first_map(2), SetConfigEpoch(A, 2**63 - 1))
    assert "no greater" in refusal(current, BumpEpoch(B))


def test_replicas_have_no_replicas_and_own_no_slots() -> None:
    current = run(claimed_by_two(), SetReplicates(C, A))
    assert "itself" in refusal(current, SetReplicates(D, D))
    assert "is a replica" in refusal(current, SetReplicates(D, C))
    assert f"replicate {A}" in refusal(current, SetReplicates(A, B))
    assert "not a master" in refusal(current, MoveSlots(SlotSet.span(0, 9), C))


def test_replicas_of_a_removed_member_become_masters() -> None:
    current = run(with_newcomers(3, 4), SetReplicates(E, D), RemoveMember(D))
    assert current.members[E].replicates is None
