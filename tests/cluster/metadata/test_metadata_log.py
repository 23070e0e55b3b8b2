"""The metadata log on a simulated network: proposals, restarts and changes of voters."""

import pytest

from cluster.metadata.commands import MapCommand, RemoveMember, SetSetting
from cluster.metadata.options import MetadataOptions
from cluster.requests import Answer, Done, RequestRefused
from tests.harness.effort import effort
from tests.sim.metadata_simulation import run_seed
from tests.sim.metadata_world import (
    MetadataWorld,
    NetworkOptions,
    SimulatedNode,
    initial_of,
    node_id,
)

N1, N2, N3, N4 = map(node_id, range(1, 5))
RELIABLE = NetworkOptions(loss=0.0, delay_max_s=0.002, straggler=0.0, disk_delay_max_s=0.002)
OPTIONS = MetadataOptions(voter_dead_s=5.0, snapshot_entries=10, kept_entries=2)
CHANGE = SetSetting("name", "value")


def formed(nodes: int, *, voters: int = 3, members: int = 0) -> MetadataWorld:
    world = MetadataWorld(1, OPTIONS, RELIABLE)
    for number in range(1, nodes + 1):
        world.add(number)
    world.bootstrap(initial_of(voters, members or nodes))
    world.gossip()
    world.run_for(5.0)
    return world


def propose(world: MetadataWorld, node: SimulatedNode, command: MapCommand) -> Answer:
    request_id = world.propose(node, command)
    world.run_for(10.0, lambda: request_id in world.checkers.answers)
    return world.checkers.answers[request_id]


def test_any_node_can_propose_and_has_the_change_when_it_answers() -> None:
    world = formed(4)
    roles = sorted(node.log.status.role for node in world.running())
    assert roles == ["follower", "follower", "leader", "map follower"]
    for node in world.running():
        answer = propose(world, node, SetSetting("name", str(node.node)))
        assert answer == Done("", node.log.map.epoch)
        assert node.log.map.settings["name"] == node.node


def test_the_reason_for_a_rejection_reaches_the_proposer() -> None:
    world = formed(2, voters=1)
    answer = propose(world, world.nodes[N2], RemoveMember(N4))
    assert answer == RequestRefused(f"ERR {N4} is not a member")


def test_a_proposal_survives_the_crash_of_the_leader() -> None:
    world = formed(4)
    world.crash(world.leader())
    assert isinstance(propose(world, world.nodes[N4], CHANGE), Done)


def test_a_minority_keeps_its_map_and_reports_unknown_outcomes() -> None:
    world = formed(3)
    node = world.nodes[N1]
    propose(world, node, CHANGE)
    before = node.log.map
    for each in world.running():
        world.crash(each)
    world.start(node)
    assert node.log.map == before
    assert propose(world, node, SetSetting("name", "other")).is_unknown
    assert node.log.map == before


def test_new_nodes_become_members_and_voters() -> None:
    world = formed(4, voters=1, members=1)
    world.run_for(5.0)
    log = world.leader().log
    assert (len(log.status.voters), log.status.learners, len(log.map.members)) == (3, (), 4)
    assert all(node.log.map == log.map for node in world.running())


def test_a_dead_voter_is_replaced_and_stops_campaigning_when_it_returns() -> None:
    world = formed(4)
    replaced = world.nodes[N2]
    world.crash(replaced)
    world.run_for(15.0)
    before = world.leader().log.status
    assert before.voters == (N1, N3, N4)
    world.start(replaced)
    world.run_for(15.0)
    after = world.leader().log.status
    assert (replaced.log.status.role, after.term, after.learners) == ("learner", before.term, ())


def test_a_removed_leader_hands_over() -> None:
    world = formed(2, voters=1)
    node = world.nodes[N2]
    assert isinstance(propose(world, node, RemoveMember(N1)), Done)
    world.run_for(10.0)
    assert (node.log.status.role, node.log.status.voters) == ("leader", (N2,))


def test_an_idle_log_writes_nothing() -> None:
    world = formed(4)
    before = [len(node.journal) for node in world.running()]
    world.run_for(40.0)
    assert [len(node.journal) for node in world.running()] == before


def test_a_lagging_voter_catches_up_by_a_snapshot() -> None:
    world = formed(3)
    leader = world.leader()
    lagging = next(node for node in world.running() if node is not leader)
    world.crash(lagging)
    for number in range(40):
        propose(world, leader, SetSetting("name", str(number)))
    world.start(lagging)
    world.run_for(3.0)
    assert lagging.log.status.first_index > 20
    assert lagging.log.status.applied == leader.log.status.applied
    assert lagging.log.map == leader.log.map


@pytest.mark.parametrize("seed", range(effort(3, 200)))
def test_random_faults_violate_no_invariant(seed: int) -> None:
    run_seed(seed)
