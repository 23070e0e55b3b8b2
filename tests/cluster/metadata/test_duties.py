"""Changes that the leader proposes by itself."""

import attrs
from msgspec.structs import replace

from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.metadata.commands import AddMember, UpdateMember
from cluster.metadata.duties import Actions, Duties, member_of
from cluster.metadata.initial_map import initial_map
from cluster.metadata.options import MetadataOptions
from cluster.metadata.values import ClusterMap
from cluster.raft import ChangeMembership, Configuration, RaftStatus
from cluster.raft import Role as RaftRole
from tests.sim.metadata_world import CLUSTER, endpoint_of, initial_of, metadata_of, node_id

N1, N2, N3, N4 = (node_id(number) for number in range(1, 5))
MAP = initial_map(initial_of(3, 3))
NOW = 1000.0
OPTIONS = MetadataOptions()


def view(
    node: NodeId,
    *,
    cluster: ClusterId | None = CLUSTER,
    status: MemberStatus = MemberStatus.ALIVE,
    age_s: float = 60.0,
) -> MemberView:
    generation = Generation(1, 1)
    return MemberView(
        node, endpoint_of(node), generation, 0, cluster, metadata_of(node), status, NOW - age_s
    )


def status(*voters: NodeId) -> RaftStatus:
    return RaftStatus(
        node=N1,
        role=RaftRole.LEADER,
        term=2,
        leader=N1,
        configuration=Configuration.of(*voters),
        first_index=2,
        last_index=9,
        saved_index=9,
        commit=9,
        applied=9,
        progress=(),
    )


def look(
    *members: MemberView, current: ClusterMap = MAP, duties: Duties | None = None, now: float = NOW
) -> Actions:
    duties = duties or Duties(N1, OPTIONS, NOW)
    known = {member.node: member for member in members}
    return duties.run(current, known, status(N1, N2, N3), (), now)


ALL_WELL = (view(N1), view(N2), view(N3))


def test_a_healthy_cluster_needs_no_change() -> None:
    assert look(*ALL_WELL) == Actions((), None)


def test_an_unformed_node_becomes_a_member() -> None:
    found = look(*ALL_WELL, view(N4, cluster=None))
    assert found.commands == (AddMember(member_of(view(N4))),)


def test_recent_suspected_foreign_and_removed_nodes_are_not_added() -> None:
    other = ClusterId("d" * 8 + CLUSTER[8:])
    assert look(*ALL_WELL, view(N4, cluster=None, age_s=0.5)).commands == ()
    assert look(*ALL_WELL, view(N4, cluster=None, status=MemberStatus.SUSPECTED)).commands == ()
    assert look(*ALL_WELL, view(N4, cluster=other)).commands == ()
    removed = replace(MAP, removed=frozenset({N4}))
    assert look(*ALL_WELL, view(N4, cluster=None), current=removed).commands == ()


def test_the_map_follows_the_address_and_metadata_of_a_member() -> None:
    metadata = replace(metadata_of(N2), rack="r9", capacity_weight=2.0)
    moved = attrs.evolve(view(N2), metadata=metadata, endpoint=Endpoint("10.9.9.9", 7402))
    (command,) = look(view(N1), moved, view(N3)).commands
    assert isinstance(command, UpdateMember)
    assert (command.member.rack, command.member.endpoint.host) == ("r9", "10.9.9.9")


def test_a_weight_set_by_an_operator_causes_no_update() -> None:
    chosen = replace(MAP.members[N2], chosen_weight=5.0)
    current = replace(MAP, members={**MAP.members, N2: chosen})
    assert look(*ALL_WELL, current=current).commands == ()


def test_the_number_of_commands_per_check_is_limited() -> None:
    many = [view(node_id(number), cluster=None) for number in range(100, 300)]
    assert len(look(*ALL_WELL, *many).commands) == OPTIONS.admissions_max


def test_a_voter_dead_for_long_is_replaced() -> None:
    current = initial_map(initial_of(3, 4))
    dead = view(N2, status=MemberStatus.DEAD, age_s=OPTIONS.voter_dead_s - 1)
    assert look(view(N1), dead, view(N3), view(N4), current=current).voter_step is None
    dead = view(N2, status=MemberStatus.DEAD, age_s=OPTIONS.voter_dead_s)
    step = look(view(N1), dead, view(N3), view(N4), current=current).voter_step
    assert step == ChangeMembership(token=0, learners=(N4,))


def test_a_voter_unknown_to_gossip_counts_as_dead_from_the_first_check() -> None:
    current = initial_map(initial_of(3, 4))
    duties = Duties(N1, OPTIONS, NOW)
    others = (view(N1), view(N3), view(N4))
    assert look(*others, current=current, duties=duties).voter_step is None
    later = NOW + OPTIONS.voter_dead_s
    step = look(*others, current=current, duties=duties, now=later).voter_step
    assert step == ChangeMembership(token=0, learners=(N4,))


def test_a_member_that_has_not_joined_yet_is_no_candidate() -> None:
    current = initial_map(initial_of(3, 4))
    dead = view(N2, status=MemberStatus.DEAD, age_s=OPTIONS.voter_dead_s)
    found = look(view(N1), dead, view(N3), view(N4, cluster=None), current=current)
    assert found == Actions((), None)
