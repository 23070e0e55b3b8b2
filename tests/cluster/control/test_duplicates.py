"""A data directory is started at a second address, as a copy or because the node has moved."""

import pytest
from attrs import evolve

from cluster.identity import Endpoint, Generation
from cluster.membership.events import IdentityConflict
from cluster.options import ControlOptions
from cluster.requests import Form
from tests.cluster.control.calm_world import CALM, CalmWorld, formed, map_of
from tests.sim.cluster_world import SimulatedMachine


def start_copy(world: CalmWorld, original: SimulatedMachine) -> SimulatedMachine:
    copy = world.world.add(ControlOptions())
    world.world.crash(copy, "kept")
    copy.disk = original.disk.crash_clone(original.rng, "kept")
    world.world.start(copy)
    return copy


@pytest.mark.parametrize("count", [2, 3])
@pytest.mark.parametrize("is_leader", [False, True])
def test_a_copy_stops_without_serving(count: int, is_leader: bool) -> None:
    world = formed(count, is_stop_expected=True)
    original = next(m for m in world.machines if m.state.log.is_leader == is_leader)
    copy = start_copy(world, original)
    assert not world.network.run_for(20.0, lambda: copy.map is not None)
    assert f"at {original.port.endpoint}, has this node's id" in copy.stopped_for
    assert map_of(original).members[original.node].endpoint == original.port.endpoint


def only_member() -> CalmWorld:
    world = CalmWorld(1)
    world.world.is_stop_expected = True
    world.must(world.machines[0], Form())
    world.run(5.0)
    return world


def test_a_copy_of_the_only_member_stops_without_serving() -> None:
    world = only_member()
    copy = start_copy(world, world.machines[0])
    assert not world.network.run_for(20.0, lambda: copy.map is not None)
    assert "has this node's id" in copy.stopped_for


def test_the_only_member_serves_at_its_new_address() -> None:
    world = only_member()
    world.world.crash(old := world.machines[0], "kept")
    moved = start_copy(world, old)
    world.run_until(lambda: moved.map is not None, world.options.confirm_s - 1)
    world.run_until(lambda: map_of(moved).members[old.node].endpoint == moved.port.endpoint)


def test_a_moved_node_serves_at_its_new_address() -> None:
    world = formed()
    old, other, _ = world.machines
    world.world.crash(old, "kept")
    moved = start_copy(world, old)
    world.run_until(lambda: map_of(other).members[old.node].endpoint == moved.port.endpoint, 60.0)
    world.run_until(world.is_agreed)


def test_a_process_that_the_map_does_not_record_cannot_dispute_an_id() -> None:
    machine = formed(2).machines[0]
    state, elsewhere = machine.state, Endpoint("10.9.9.2", 7400)
    machine.process.plane._duplicates.on_conflict(
        IdentityConflict(
            state.own_id, state.endpoint, state.generation, elsewhere, Generation(9, 9)
        )
    )
    assert state.serving_map is not None


def test_a_moved_node_serves_although_its_old_address_neither_answers_nor_refuses(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = formed()
    old, other, _ = world.machines
    world.world.crash(old, "kept")
    monkeypatch.setattr(world.network, "_break", lambda *_: None)
    moved = start_copy(world, old)
    world.run_until(lambda: moved.state.is_disputed)
    world.run_until(lambda: map_of(other).members[old.node].endpoint == moved.port.endpoint, 60.0)
    world.run_until(world.is_agreed)


def test_a_copy_of_the_only_voter_stops_while_the_other_member_is_down() -> None:
    world = formed(2, is_stop_expected=True)
    other, voter = sorted(world.machines, key=lambda machine: machine.state.log.is_leader)
    world.world.crash(other, "kept")
    copy = start_copy(world, voter)
    assert not world.network.run_for(20.0, lambda: copy.map is not None)
    assert "has this node's id" in copy.stopped_for


def test_a_copy_does_not_replace_an_original_that_is_cut_off_and_answers_late() -> None:
    world = formed(is_stop_expected=True)
    original, other, _ = world.machines
    world.network.divide({original.port.number})
    world.run_until(lambda: len(other.state.live_members()) == 2, within_s=60.0)
    world.network.options = evolve(CALM, clogged_s=(4.0, 4.0))
    world.network.clogged.add((len(world.machines), original.port.number))
    copy = start_copy(world, original)
    assert not world.network.run_for(20.0, lambda: copy.map is not None)
    assert "has this node's id" in copy.stopped_for
    assert map_of(other).members[original.node].start == original.process.start
