"""The first start of nodes that have the same seeds."""

import pytest
from attrs import evolve

from cluster import requests as r
from cluster.bootstrap.options import BootstrapOptions
from cluster.identity import Endpoint
from cluster.options import ControlOptions
from tests.cluster.control.calm_world import CalmWorld, map_of


def seeded(count: int, seed_count: int) -> CalmWorld:
    """Starts nodes, of which the first ones are the seeds."""
    seeds = tuple(Endpoint(f"10.0.0.{number + 1}", 7400) for number in range(seed_count))
    bootstrap = BootstrapOptions(members_min=seed_count, seeds=frozenset(seeds))
    return CalmWorld(count, options=ControlOptions(seeds=seeds, bootstrap=bootstrap))


@pytest.mark.parametrize(
    ("count", "seed_count", "side", "members"),
    [(6, 3, {0, 3, 4}, {1, 2, 5}), (4, 2, {0, 2}, set()), (5, 5, {0, 1}, set())],
)
def test_a_divided_network_leads_to_one_cluster(
    count: int, seed_count: int, side: set[int], members: set[int]
) -> None:
    world = seeded(count, seed_count)
    world.network.divide(side)
    world.run(400.0)  # longer than the attempts to contact the seeds at the start
    assert {machine.port.number for machine in world.machines if machine.map} == members
    world.network.heal()
    world.run_until(world.is_agreed, 60.0)
    assert len(map_of(world.machines[0]).members) == count


def test_an_operator_can_form_a_cluster_without_most_seeds() -> None:
    world = seeded(5, 3)
    for machine in world.machines[1:3]:
        world.world.crash(machine, "dropped")
    world.run(30.0)
    assert not any(machine.map for machine in world.machines)
    world.must(world.machines[3], r.Form())
    world.run_until(world.is_agreed)


def test_nodes_that_were_reset_form_a_cluster_without_their_seeds() -> None:
    world = seeded(2, 2)
    world.run_until(world.is_agreed)
    first, second = others = [world.world.add(world.options) for _ in range(2)]
    world.run_until(world.is_agreed)
    former = map_of(first).cluster
    for machine in others:
        world.must(machine, r.Reset())
        world.run(10.0)
    world.must(first, r.Meet((second.port.endpoint,)))
    world.run_until(lambda: all(machine.map for machine in others))
    assert map_of(first).cluster == map_of(second).cluster != former


@pytest.mark.parametrize("is_reachable", [True, False])
def test_an_empty_bootstrap_node_forms_a_cluster_only_if_no_seed_answers(
    is_reachable: bool,
) -> None:
    world = seeded(3, 3)
    world.run_until(world.is_agreed)
    first = map_of(world.machines[0])
    for machine in () if is_reachable else world.machines:
        world.world.crash(machine, "kept")
    bootstrap = evolve(world.options.bootstrap, is_bootstrap=True)
    empty = world.world.add(evolve(world.options, bootstrap=bootstrap))
    world.run_until(lambda: empty.map is not None)
    assert (map_of(empty).cluster == first.cluster) == is_reachable
