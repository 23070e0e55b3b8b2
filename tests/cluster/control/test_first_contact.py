"""A new node notices early that it will not stay alone, so it stops answering for all keys."""

from attrs import evolve

from cluster.requests import Meet
from tests.cluster.control.calm_world import CALM, CalmWorld, formed


def test_a_new_node_has_contact_before_a_member_confirms_meet() -> None:
    world = formed()
    new = world.world.add(world.options)
    world.run(5.0)
    seen = [new.state.has_contact]
    meet = Meet((new.port.endpoint,))
    world.world.ask(world.machines[0], meet, lambda _: seen.append(new.state.has_contact))
    world.run_until(lambda: len(seen) == 2)
    assert seen == [False, True]


def test_new_nodes_have_contact_before_they_form_a_cluster() -> None:
    """One of them may bring keys."""
    world = CalmWorld(2)
    first, second = world.machines
    world.must(first, Meet((second.port.endpoint,)))
    world.run_until(lambda: len(second.state.live_members()) == 2)
    assert second.map is None and second.state.has_contact


def test_a_node_joins_once_its_datagrams_get_through() -> None:
    """The gossip port is open only for TCP at first. Probes succeed, so no node is suspected."""
    world = formed()
    new = world.world.add(world.options)
    world.network.options = evolve(CALM, loss=1.0)
    world.must(new, Meet((world.machines[0].port.endpoint,)))
    world.run(15.0)
    assert new.map is None
    world.network.options = CALM
    world.run_until(world.is_agreed)
