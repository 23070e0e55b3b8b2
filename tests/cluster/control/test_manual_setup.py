"""Clusters that are set up with CLUSTER ADDSLOTS, MEET and REPLICATE, with any pauses."""

from functools import partial

import pytest
from attrs import evolve

from cluster.identity import NodeId
from cluster.metadata.commands import AssignSlots, SetReplicates
from cluster.metadata.views import SlotView
from cluster.options import ControlOptions
from cluster.requests import Answer, Done, Form, Meet
from cluster.slots import SlotSet
from tests.cluster.control.calm_world import CalmWorld, formed, map_of
from tests.sim.cluster_world import SimulatedMachine

THIRDS = (SlotSet.span(0, 5460), SlotSet.span(5461, 10922), SlotSet.span(10923, 16383))


def node_of(machine: SimulatedMachine) -> NodeId:
    return machine.state.own_id


def slots_of(machine: SimulatedMachine) -> SlotSet:
    return SlotView(map_of(machine)).ranges_of(node_of(machine))


def connect(world: CalmWorld, machine: SimulatedMachine) -> None:
    world.must(machine, Meet((world.machines[0].port.endpoint,)))


def with_claims(*claims: SlotSet, count: int = 3) -> CalmWorld:
    world = CalmWorld(count)
    for machine, slots in zip(world.machines, claims, strict=False):
        world.must(machine, AssignSlots(node_of(machine), slots))
    return world


@pytest.mark.parametrize("last_claim", [THIRDS[2], SlotSet.span(10000, 16383)])
def test_a_node_that_is_met_late_gets_its_unassigned_slots(last_claim: SlotSet) -> None:
    world = with_claims(*THIRDS[:2], last_claim)
    for machine in world.machines[1:]:
        connect(world, machine)
        world.run(10.0)
    assert tuple(map(slots_of, world.machines)) == THIRDS


def test_a_late_claim_takes_no_slots_from_a_cluster() -> None:
    world = formed()
    late = world.world.add(world.options)
    world.must(late, AssignSlots(node_of(late), THIRDS[0]))
    world.meet(late)
    world.run(10.0)
    assert not any(partition.is_pinned for partition in map_of(late).partitions.values())


def test_slots_can_be_added_one_by_one_while_the_cluster_forms() -> None:
    world = with_claims(*THIRDS[:2])
    last, answers = world.machines[2], list[Answer]()
    for machine in world.machines[1:]:
        connect(world, machine)
    slots = range(12000, 12200)
    for slot in slots:
        request = AssignSlots(node_of(last), SlotSet.of([slot]))
        ask = partial(world.world.ask, last, request, answers.append)
        world.network.after((slot - slots.start) * 0.01, ask)
    world.run(30.0)
    assert list(map(type, answers)) == [Done] * len(slots)
    assert slots_of(last) == SlotSet.of(slots)


def test_a_node_can_replicate_as_soon_as_it_knows_its_master() -> None:
    world = with_claims(*THIRDS, count=4)
    master, replica = world.machines[0], world.machines[3]
    for machine in world.machines[1:]:
        connect(world, machine)
    world.run_until(lambda: replica.state.swim.member(node_of(master)) is not None)
    assert replica.map is None
    world.must(replica, SetReplicates(node_of(replica), node_of(master)))
    assert map_of(replica).members[node_of(replica)].replicates == node_of(master)


def test_a_new_node_can_replicate_before_the_cluster_has_added_it() -> None:
    world = formed()
    master, replica = world.machines[0], world.world.add(world.options)
    connect(world, replica)
    while replica.state.swim.member(node_of(master)) is None:
        world.run(0.001)
    assert replica.map is None
    world.must(replica, SetReplicates(node_of(replica), node_of(master)))
    assert map_of(replica).members[node_of(replica)].replicates == node_of(master)


def test_a_request_does_not_wait_forever_for_a_cluster() -> None:
    options = ControlOptions()
    needs_three = evolve(options, bootstrap=evolve(options.bootstrap, members_min=3))
    world = CalmWorld(2, options=needs_three)
    master, replica = world.machines
    connect(world, replica)
    world.run(1.0)
    refusal = world.refused(replica, SetReplicates(node_of(replica), node_of(master)))
    assert "no cluster yet" in refusal


def test_nodes_that_are_met_during_the_first_election_form_no_second_cluster() -> None:
    world = CalmWorld(5)
    *late, first, second, third = sorted(world.machines, key=node_of)  # the lowest id proposes
    meet = Meet((first.port.endpoint,))
    for machine in (second, third):
        world.must(machine, meet)
    world.run_until(lambda: first.state.bootstrap.is_busy)
    for machine in late:
        world.world.ask(machine, meet)
    world.run_until(world.is_agreed)


@pytest.mark.parametrize("gap_ms", range(4))
def test_form_on_all_connected_nodes_gives_one_cluster(gap_ms: int) -> None:
    world = CalmWorld(3)
    first, *others = world.machines
    for machine in others:
        world.world.ask(machine, Meet((first.port.endpoint,)))
    while any(len(machine.state.live_members()) < 3 for machine in world.machines):
        world.run(0.001)
    for machine in world.machines:
        world.world.ask(machine, Form())
        world.run(gap_ms / 1000)
    world.run_until(world.is_agreed)
