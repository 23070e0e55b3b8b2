"""The choice of voters for the metadata log."""

import pytest
from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.membership.node_metadata import Role
from cluster.metadata.initial_map import initial_map
from cluster.metadata.values import ClusterMap, MemberState
from cluster.metadata.voters import (
    Condition,
    VoterView,
    eligible_members,
    next_voter_step,
    target_voters,
)
from cluster.raft import ChangeMembership, Configuration, RaftStatus, TransferLeadership
from cluster.raft import Role as RaftRole
from cluster.raft.core import ProgressStatus
from cluster.raft.progress import ProgressState
from tests.sim.metadata_world import initial_of, node_id

N1, N2, N3, N4, N5, N6, N7 = (node_id(number) for number in range(1, 8))
LAST = 100


def map_of(count: int) -> ClusterMap:
    return initial_map(initial_of(1, count))


def with_state(current: ClusterMap, node: NodeId, state: MemberState) -> ClusterMap:
    member = replace(current.members[node], state=state)
    return replace(current, members={**current.members, node: member})


def without(current: ClusterMap, node: NodeId) -> ClusterMap:
    members = {n: member for n, member in current.members.items() if n != node}
    return replace(current, members=members, removed=(*current.removed, node))


def view_of(
    current: ClusterMap,
    configuration: Configuration,
    *,
    silent: tuple[NodeId, ...] = (),
    dead: tuple[NodeId, ...] = (),
    behind: tuple[NodeId, ...] = (),
    former_voters: tuple[NodeId, ...] = (),
) -> VoterView:
    progress = tuple(
        ProgressStatus(
            node=node,
            state=ProgressState.PROBE if node in behind else ProgressState.REPLICATE,
            match=0 if node in behind else LAST - 3,
            next=LAST + 1,
            inflight_messages=0,
            is_recently_active=True,
        )
        for node in configuration.members()
    )
    status = RaftStatus(
        node=N1,
        role=RaftRole.LEADER,
        term=2,
        leader=N1,
        configuration=configuration,
        first_index=2,
        last_index=LAST,
        saved_index=LAST,
        commit=LAST,
        applied=LAST,
        progress=progress,
    )
    conditions = {
        node: Condition.DEAD
        if node in dead
        else Condition.UNREACHABLE
        if node in silent
        else Condition.HEALTHY
        for node in current.members
    }
    return VoterView(
        node=N1,
        status=status,
        map=current,
        conditions=conditions,
        former_voters=frozenset(former_voters),
    )


def change(
    *,
    voters: tuple[NodeId, ...] = (),
    learners: tuple[NodeId, ...] = (),
    removed: tuple[NodeId, ...] = (),
) -> ChangeMembership:
    return ChangeMembership(token=0, voters=voters, learners=learners, removed=removed)


def test_few_members_have_one_voter() -> None:
    assert next_voter_step(view_of(map_of(2), Configuration.of(N1))) is None


def test_three_members_have_three_voters_learners_first() -> None:
    current = map_of(3)
    assert next_voter_step(view_of(current, Configuration.of(N1))) == change(learners=(N2, N3))
    learning = Configuration.of(N1, learners=(N2, N3))
    assert next_voter_step(view_of(current, learning, behind=(N3,))) is None
    assert next_voter_step(view_of(current, learning)) == change(voters=(N2, N3))


def test_five_members_have_five_voters() -> None:
    step = next_voter_step(view_of(map_of(5), Configuration.of(N1, N2, N3)))
    assert step == change(learners=(N4, N5))
    assert next_voter_step(view_of(map_of(4), Configuration.of(N1, N2, N3))) is None


def test_an_even_number_of_voters_is_avoided() -> None:
    assert next_voter_step(view_of(map_of(3), Configuration.of(N1), silent=(N3,))) is None


def test_a_dead_voter_is_replaced_in_one_change() -> None:
    current = map_of(4)
    voters = Configuration.of(N1, N2, N3)
    assert next_voter_step(view_of(current, voters, dead=(N2,))) == change(learners=(N4,))
    learning = Configuration.of(N1, N2, N3, learners=(N4,))
    step = next_voter_step(view_of(current, learning, dead=(N2,)))
    assert step == change(voters=(N4,), removed=(N2,))


def test_a_briefly_unreachable_voter_stays() -> None:
    assert next_voter_step(view_of(map_of(4), Configuration.of(N1, N2, N3), silent=(N2,))) is None


def test_a_dead_voter_stays_if_there_is_no_replacement() -> None:
    assert next_voter_step(view_of(map_of(3), Configuration.of(N1, N2, N3), dead=(N2,))) is None


def test_a_removed_member_always_loses_its_vote() -> None:
    current = without(map_of(4), N2)
    voters = Configuration.of(N1, N2, N3)
    assert next_voter_step(view_of(current, voters)) == change(learners=(N4,))
    few = without(map_of(3), N2)
    step = next_voter_step(view_of(few, voters))
    assert step == change(learners=(N3,), removed=(N2,)), "two members have one voter"


def test_a_draining_voter_becomes_a_learner_before_it_goes() -> None:
    current = with_state(map_of(4), N2, MemberState.DRAINING)
    learning = Configuration.of(N1, N2, N3, learners=(N4,))
    assert next_voter_step(view_of(current, learning)) == change(voters=(N4,), learners=(N2,))
    demoted = Configuration.of(N1, N3, N4, learners=(N2,))
    assert next_voter_step(view_of(current, demoted, behind=(N2,))) is None
    assert next_voter_step(view_of(current, demoted)) == change(removed=(N2,))


def test_a_draining_leader_hands_over_first() -> None:
    current = with_state(map_of(4), N1, MemberState.DRAINING)
    step = next_voter_step(view_of(current, Configuration.of(N1, N2, N3), behind=(N2,)))
    assert step == TransferLeadership(N3)


def test_a_majority_of_the_new_voters_must_be_alive() -> None:
    current = without(map_of(4), N4)
    voters = Configuration.of(N1, N2, N3, N4)
    assert next_voter_step(view_of(current, voters, silent=(N2, N3))) is None
    assert next_voter_step(view_of(current, voters, silent=(N2,))) == change(removed=(N4,))


def test_a_joint_configuration_is_left_alone() -> None:
    joint = Configuration(voters=frozenset({N1, N2}), outgoing=frozenset({N1}))
    assert next_voter_step(view_of(map_of(4), joint)) is None


def test_a_former_voter_that_campaigns_becomes_a_learner() -> None:
    current, voters = map_of(4), Configuration.of(N1, N2, N3)
    assert next_voter_step(view_of(current, voters, former_voters=(N4,))) == change(learners=(N4,))
    assert next_voter_step(view_of(current, voters, former_voters=(N4,), silent=(N4,))) is None


def test_other_machines_and_racks_are_preferred() -> None:
    current = map_of(4)
    members = dict(current.members)
    for node, machine, rack in (
        (N1, "a", "r1"),
        (N2, "a", "r1"),
        (N3, "b", "r1"),
        (N4, "c", "r2"),
    ):
        members[node] = replace(members[node], machine=machine, rack=rack)
    current = replace(current, members=members)
    assert target_voters(view_of(current, Configuration.of(N1))) == [N1, N4, N3]


def test_some_member_is_always_eligible() -> None:
    current = map_of(3)
    draining = current
    for node in current.members:
        draining = with_state(draining, node, MemberState.LEAVING)
    assert eligible_members(draining) == {N1, N2, N3}
    roleless = {n: replace(m, roles=Role.STORAGE) for n, m in current.members.items()}
    roleless[N2] = replace(roleless[N2], roles=Role.REBALANCER)
    assert eligible_members(replace(current, members=roleless)) == {N2}
    del roleless[N2]
    assert eligible_members(replace(current, members=roleless)) == {N1, N3}


def test_voters_leave_a_machine_that_has_a_majority() -> None:
    def machines_of_voters(machines: str) -> str:
        current = map_of(len(machines))
        names = dict(zip(sorted(current.members), machines, strict=True))
        members = {n: replace(current.members[n], machine=name) for n, name in names.items()}
        current, voters = replace(current, members=members), [N1, N2, N3, N4, N5]
        for _ in range(4):
            before, voters = voters, target_voters(view_of(current, Configuration.of(*voters)))
        assert set(voters) == set(before) and N1 in voters
        return "".join(sorted(names[node] for node in voters))

    assert machines_of_voters("aaaaabbcc") in ("aabbc", "aabcc")
    assert machines_of_voters("aaaaabbbb") == "aaabb"
    assert machines_of_voters("aaaaaa") == "aaaaa"
    assert machines_of_voters("aaabc") == machines_of_voters("aaaaabc") == "abc"
    assert machines_of_voters("aaabbc") == "aabbc"
    assert machines_of_voters("aaabcd") == "aabcd"


@pytest.mark.parametrize(("datacenter", "expected"), [("dc1", "abc"), ("dc2", "aaabc")])
def test_five_voters_become_three_only_on_three_machines(datacenter: str, expected: str) -> None:
    """Voters are not exchanged between datacenters, so three could stay on one machine."""
    current = map_of(5)
    members = {
        node: replace(member, machine=name, datacenter=datacenter if name == "c" else "dc1")
        for (node, member), name in zip(sorted(current.members.items()), "aaabc", strict=True)
    }
    view = view_of(replace(current, members=members), Configuration.of(*members))
    assert "".join(sorted(members[node].machine for node in target_voters(view))) == expected


def with_copies_and_outsiders(count: int, name: str, *outsiders: NodeId) -> ClusterMap:
    """The outsiders have restarted in this datacenter, and no partition is placed on them."""
    current = map_of(count)
    moved = {node: replace(current.members[node], datacenter=name) for node in outsiders}
    members = {**current.members, **moved}
    return replace(current, members=members, partitions={}, settings={"copies dc2": "1"})


@pytest.mark.parametrize("name", ["typo", "dc2"])
def test_one_of_three_voters_stays_outside_the_home_until_it_can_be_replaced(name: str) -> None:
    voters = Configuration.of(N1, N2, N3)
    current = with_copies_and_outsiders(3, name, N3)
    assert next_voter_step(view_of(current, voters)) is None
    drained = with_state(current, N3, MemberState.DRAINING)
    assert target_voters(view_of(drained, voters)) == [N1]
    assert target_voters(view_of(with_copies_and_outsiders(4, name, N3), voters)) == [N1, N2, N4]


def test_the_home_never_needs_a_voter_outside_it() -> None:
    current = with_copies_and_outsiders(4, "dc2", N3, N4)
    assert target_voters(view_of(current, Configuration.of(N1, N3, N4))) == [N1]
    assert target_voters(view_of(current, Configuration.of(N1))) == [N1]


@pytest.mark.parametrize("down", [N2, N3])
def test_the_voter_outside_the_home_stays_only_while_none_of_the_three_is_dead(
    down: NodeId,
) -> None:
    """Otherwise the log would need both remaining voters, and one may be outside the home."""
    current, voters = with_copies_and_outsiders(3, "dc2", N3), Configuration.of(N1, N2, N3)
    assert next_voter_step(view_of(current, voters, silent=(down,))) is None
    assert target_voters(view_of(current, voters, dead=(down,))) == [N1]
