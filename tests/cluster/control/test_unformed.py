"""Requests to a node that is in no cluster."""

from cluster import requests as r
from cluster.metadata.commands import AssignSlots, RemoveMember, SetConfigEpoch, SetSetting
from cluster.slots import SlotSet
from tests.cluster.control.calm_world import CalmWorld


def test_claims_can_be_changed_and_survive_a_restart() -> None:
    world = CalmWorld(1)
    machine = world.machines[0]
    world.must(machine, AssignSlots(machine.state.own_id, SlotSet.span(0, 9)))
    assert "already busy" in world.refused(
        machine, AssignSlots(machine.state.own_id, SlotSet.of([5]))
    )
    world.must(machine, r.DelSlots(SlotSet.of([0])))
    world.must(machine, SetConfigEpoch(machine.state.own_id, 4))
    world.world.crash(machine, "dropped")
    world.world.start(machine)
    assert machine.process is not None
    claim = machine.state.bootstrap.durable.claim
    assert (claim.slots, claim.config_epoch) == (SlotSet.span(1, 9), 4)
    world.must(machine, r.FlushSlots())
    assert len(machine.state.bootstrap.durable.claim.slots) == 0


def test_commands_of_the_map_are_refused_with_advice() -> None:
    world = CalmWorld(1)
    assert "CLUSTER MEET" in world.refused(world.machines[0], r.CommitPlan(1))
    assert "CLUSTER MEET" in world.refused(world.machines[0], SetSetting("a", "b"))


def test_a_forgotten_node_is_ignored_for_a_minute() -> None:
    world = CalmWorld(1)
    asked = world.machines[0]
    stranger = world.world.add(world.options)
    assert stranger.node is not None
    assert "Unknown node" in world.refused(asked, RemoveMember(stranger.node))
    world.must(asked, r.Meet((stranger.port.endpoint,)))
    world.run(0.3)
    assert asked.process is not None
    assert len(asked.state.swim.members()) == 2
    world.must(asked, RemoveMember(stranger.node))
    world.run(5.0)
    assert len(asked.state.swim.members()) == 1
    world.run(60.0)
    world.must(asked, r.Meet((stranger.port.endpoint,)))
    world.run_until(lambda: stranger.map is not None or asked.map is not None, 60.0)
