"""Whole control planes: birth, growth, changes, removal, and what a restart remembers."""

from __future__ import annotations

from cluster import requests as r
from cluster.identity import Endpoint, NodeId
from cluster.metadata.commands import AssignSlots, RemoveMember, SetConfigEpoch, SetSetting
from cluster.metadata.views import SlotView
from cluster.options import ControlOptions
from cluster.slots import SLOT_COUNT, SlotSet
from tests.cluster.control.calm_world import CalmWorld, map_of
from tests.sim.cluster_world import SimulatedMachine


def node_of(machine: SimulatedMachine) -> NodeId:
    """The id of a running machine."""
    assert machine.node is not None
    return machine.node


def slots_led(asked: SimulatedMachine, by: SimulatedMachine) -> SlotSet:
    """What one machine leads by the map of another."""
    return SlotView(map_of(asked)).ranges_of(node_of(by))


def test_five_fresh_machines_form_one_cluster_with_even_slots() -> None:
    """All slots are somebody's, and nobody leads more than 1.2 times the mean."""
    world = CalmWorld(5)
    world.meet()
    led = [len(slots_led(world.machines[0], machine)) for machine in world.machines]
    assert sum(led) == SLOT_COUNT
    assert max(led) <= 1.2 * SLOT_COUNT / 5


def test_a_machine_that_comes_later_becomes_a_member() -> None:
    """The formed cluster takes in who makes contact."""
    world = CalmWorld(3)
    world.meet()
    late = world.world.add(world.options)
    world.meet(late)
    assert node_of(late) in map_of(world.machines[0]).members


def test_one_node_forms_alone_when_it_is_told_to() -> None:
    """And when all slots are claimed, as people do with a single Redis node."""
    world = CalmWorld(2)
    told, claiming = world.machines
    world.must(told, r.Form())
    world.must(claiming, AssignSlots(claiming.state.own_id, SlotSet.span(0, SLOT_COUNT - 1)))
    world.run_until(lambda: all(machine.map is not None for machine in world.machines))
    assert map_of(told).cluster != map_of(claiming).cluster
    assert len(slots_led(claiming, claiming)) == SLOT_COUNT


def test_claims_become_slots_of_those_who_claimed_them() -> None:
    """As `redis-cli --cluster create` does it, before anybody has met."""
    world = CalmWorld(3)
    for number, machine in enumerate(world.machines):
        world.must(
            machine,
            AssignSlots(machine.state.own_id, SlotSet.span(number * 5000, number * 5000 + 4999)),
        )
        world.must(machine, SetConfigEpoch(machine.state.own_id, number + 1))
    world.meet()
    for number, machine in enumerate(world.machines):
        expected = SlotSet.span(number * 5000, number * 5000 + 4999)
        assert slots_led(world.machines[0], machine) == expected
        assert map_of(machine).members[node_of(machine)].config_epoch == number + 1


def test_a_restart_remembers_identity_cluster_and_map() -> None:
    """It serves once no other member could be reached."""
    world = CalmWorld(3)
    world.meet()
    machine = world.machines[1]
    node, held = node_of(machine), map_of(machine)
    for other in world.machines:
        world.world.crash(other, "dropped")
    world.world.start(machine)
    assert node_of(machine) == node
    world.run(world.options.confirm_s + 0.1)
    assert (map_of(machine).cluster, map_of(machine).epoch) == (held.cluster, held.epoch)


def test_a_minority_keeps_its_map_and_can_not_change_it() -> None:
    """The client gets an error that the change may have been made."""
    world = CalmWorld(5)
    world.meet()
    alone = world.machines[2]
    epoch = map_of(alone).epoch
    world.network.divide({alone.port.number})
    world.run(5.0)
    answer = world.ask(alone, SetSetting("color", "blue"))
    assert isinstance(answer, r.RequestRefused)
    assert map_of(alone).epoch == epoch
    world.must(world.machines[0], SetSetting("color", "green"))
    world.network.heal()
    world.run_until(lambda: map_of(alone).settings.get("color") in ("green", "blue"), 60.0)


def test_a_removed_node_begins_anew_and_stays_away_until_it_is_asked() -> None:
    """Its old id never returns; a person can bring the machine back as another node."""
    world = CalmWorld(3, options=ControlOptions(seeds=(Endpoint("10.0.0.1", 7400),)))
    asked = world.machines[0]
    world.must(asked, AssignSlots(asked.state.own_id, SlotSet.span(0, SLOT_COUNT - 1)))
    world.run_until(world.is_agreed)
    removed = world.machines[2]
    old = node_of(removed)
    world.must(asked, RemoveMember(old))
    world.run_until(lambda: node_of(removed) != old)
    world.run(30.0)
    world.world.crash(removed, "dropped")
    world.world.start(removed)
    world.run(30.0)
    assert removed.map is None
    assert old not in map_of(asked).members
    world.must(removed, r.Meet((asked.port.endpoint,)))
    world.run_until(world.is_agreed)


def test_a_reset_needs_a_node_without_keys() -> None:
    """It begins anew, and the others take its places, if it was a member."""
    world = CalmWorld(3)
    fresh = world.world.add(world.options)
    old = node_of(fresh)
    world.must(fresh, r.Reset())
    world.run(0.1)
    assert node_of(fresh) != old
    fresh.data.keys[5] = 1
    assert "containing keys" in world.refused(fresh, r.Reset())
    fresh.data.keys.clear()
    world.meet(world.machines[1], world.machines[2], fresh)
    leaving, others = world.machines[0], [*world.machines[1:], fresh]
    former = node_of(leaving)
    world.must(leaving, r.Reset())
    world.run_until(lambda: all(former not in map_of(m).members for m in others))
    assert node_of(leaving) != former and leaving.map is None
    assert sum(len(slots_led(others[0], machine)) for machine in others) == SLOT_COUNT


def test_seeds_are_enough_to_become_a_cluster() -> None:
    """Nobody has to type anything when all nodes name the first ones."""
    seeds = (Endpoint("10.0.0.1", 7400), Endpoint("10.0.0.2", 7400))
    world = CalmWorld(4, options=ControlOptions(seeds=seeds))
    world.run_until(world.is_agreed)


def test_a_leave_is_told_to_the_others() -> None:
    """They know at once that the node is gone, without suspecting it first."""
    world = CalmWorld(3)
    world.meet()
    leaving, other = world.machines[2], world.machines[0]
    node = node_of(leaving)
    world.must(leaving, r.Leave())
    assert other.process is not None
    held = [member for member in other.state.swim.members() if member.node == node]
    assert [member.status.name for member in held] == ["LEFT"]


def test_the_voter_that_leads_can_die() -> None:
    """Another one leads, and the map can be changed again."""
    world = CalmWorld(5)
    world.meet()
    leaders = [
        machine
        for machine in world.machines
        if machine.process is not None and machine.state.log.status.role == "leader"
    ]
    assert len(leaders) == 1
    world.world.crash(leaders[0], "dropped")
    others = [machine for machine in world.machines if machine is not leaders[0]]
    world.run(5.0)
    done = world.must(others[0], SetSetting("color", "blue"))
    world.run_until(lambda: all(map_of(m).epoch >= done.epoch for m in others))


def test_a_node_that_was_removed_while_it_was_down_gets_a_new_id() -> None:
    world = CalmWorld(3, options=ControlOptions(is_auto_rebalance=False))
    first, _, removed = world.machines
    world.must(first, r.Form())
    world.meet()
    former = node_of(removed)
    world.world.crash(removed, "dropped")
    world.must(first, RemoveMember(former))
    world.world.start(removed)
    world.run_until(lambda: removed.node != former, 60.0)
    assert removed.map is None


def test_a_member_refuses_requests_for_unformed_nodes() -> None:
    world = CalmWorld(1)
    (machine,) = world.machines
    world.must(machine, r.Form())
    assert "already" in world.refused(machine, r.Form())
    assert "config epoch" in world.refused(machine, SetConfigEpoch(node_of(machine), 1))
    for request in (r.DelSlots(SlotSet.span(0, 9)), r.FlushSlots()):
        assert "keys would be lost" in world.refused(machine, request)
