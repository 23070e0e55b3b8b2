"""Changes that somebody asked for: answers, inquiries and refusals."""

from __future__ import annotations

from cluster.control import requests as r
from cluster.slots import SlotSet
from tests.cluster.control.calm_world import CalmWorld, map_of


def test_any_member_can_be_asked_and_answers_with_the_epoch() -> None:
    """When the answer comes, the map of whoever was asked has the change."""
    world = CalmWorld(4)
    world.meet()
    for number, machine in enumerate(world.machines):
        done = world.must(machine, r.SetSetting("color", str(number)))
        assert map_of(machine).epoch >= done.epoch
        assert map_of(machine).settings["color"] == str(number)


def test_what_the_map_rejects_is_refused_with_its_text() -> None:
    """As an error reply, ready to be shown."""
    world = CalmWorld(2)
    world.meet()
    node = world.machines[1].node
    assert node is not None
    text = world.refused(world.machines[0], r.Replicate(world.machines[0].node))
    assert text.startswith("ERR ")
    assert "already" in world.refused(world.machines[0], r.Form())


def test_slots_of_a_cluster_cannot_be_unassigned() -> None:
    world = CalmWorld(2)
    world.meet()
    for request in (r.DelSlots(SlotSet.span(0, 9)), r.FlushSlots()):
        assert "keys would be lost" in world.refused(world.machines[0], request)
