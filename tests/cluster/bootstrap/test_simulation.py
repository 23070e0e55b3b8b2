import math
from collections.abc import Iterator

import pytest

from cluster.bootstrap.core import Bootstrap
from cluster.journal.save_queue import SaveQueue
from cluster.requests import Form
from tests.harness.effort import effort
from tests.sim.bootstrap_simulation import BootstrapWorld, run_seed


def worlds_with_one_crash(count: int, downtime_s: float) -> Iterator[tuple[int, BootstrapWorld]]:
    """Yields a world for each step of each node, with the number of the node that crashes."""
    healthy = BootstrapWorld(count)
    healthy.wait_formed(healthy.numbers)
    assert healthy.steps.total() >= 7 * count
    for number, steps in healthy.steps.items():
        for step in range(1, steps + 1):
            plan = {(number, step): downtime_s}
            yield number, BootstrapWorld(count, downtime=lambda *at, plan=plan: plan.get(at))


@pytest.mark.parametrize("count", [2, 3, 5, 7])
def test_new_nodes_form_one_cluster_within_three_seconds(count: int) -> None:
    world = BootstrapWorld(count)
    world.wait_formed(world.numbers)
    assert world.now < 3.0


@pytest.mark.parametrize("seed", range(effort(60, 1000)))
def test_every_node_ends_in_exactly_one_cluster_despite_faults(seed: int) -> None:
    run_seed(seed)


@pytest.mark.parametrize("downtime_s", [0.1, 20.0, 100.0])
@pytest.mark.parametrize("count", effort([2, 3], [2, 3, 5]))
def test_one_cluster_forms_after_a_crash_at_any_step(count: int, downtime_s: float) -> None:
    for _, world in worlds_with_one_crash(count, downtime_s):
        world.wait_formed(world.numbers)


@pytest.mark.parametrize("count", [3, 5])
def test_the_other_nodes_form_a_cluster_if_one_never_returns(count: int) -> None:
    for crashed, world in worlds_with_one_crash(count, math.inf):
        world.wait_formed(set(world.numbers) - {crashed})
        assert world.now < 70.0


def test_nodes_wait_for_as_many_as_their_seeds_name_unless_an_operator_decides() -> None:
    world = BootstrapWorld(5, members_min=5)
    world.partition((1, 2))
    world.run_for(100)
    assert not world.clusters
    assert "seeds names 5 nodes, and 3 are connected" in "".join(world.trace)
    world.call(4, Bootstrap.request, 1, Form())
    world.wait_formed((3, 4, 5))
    world.partition(())
    world.wait_formed(world.numbers)


def test_a_seed_replays_exactly() -> None:
    assert run_seed(7).trace == run_seed(7).trace


def test_the_simulation_detects_promises_that_are_not_durable(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(SaveQueue, "when_durable", lambda self, action, now: action(now))
    with pytest.raises(AssertionError, match="a voter has left a formed cluster"):
        for seed in range(200):
            run_seed(seed)
