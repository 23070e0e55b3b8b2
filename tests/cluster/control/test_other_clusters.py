"""Formed clusters never merge."""

import pytest

from cluster import requests as r
from cluster.bootstrap.options import BootstrapOptions
from cluster.identity import Endpoint
from cluster.membership.options import SwimOptions
from cluster.metadata.commands import SetMemberState
from cluster.metadata.values import MemberState
from cluster.options import ControlOptions
from tests.cluster.control.calm_world import CalmWorld, formed, map_of
from tests.harness.crashable_files import CrashableFileSystem
from tests.sim.cluster_world import World


def two_clusters(*with_keys: int) -> CalmWorld:
    world = CalmWorld(2)
    for number, machine in enumerate(world.machines):
        world.must(machine, r.Form())
        if number in with_keys:
            machine.data.keys[number] = 1
    world.run(2.0)
    return world


@pytest.mark.parametrize(
    ("with_keys", "advice"),
    [
        ((), "It holds no keys: send it CLUSTER RESET, then send CLUSTER MEET again"),
        ((0,), "It holds no keys: send it CLUSTER RESET, then send CLUSTER MEET again"),
        ((1,), "This node holds no keys: send it CLUSTER RESET, then CLUSTER MEET with 10.0.0.2"),
        ((0, 1), "Both nodes hold keys: copy those of one cluster to the other"),
    ],
)
def test_formed_clusters_refuse_to_meet(with_keys: tuple[int, ...], advice: str) -> None:
    world = two_clusters(*with_keys)
    clusters = [map_of(machine).cluster for machine in world.machines]
    first, second = world.machines
    text = world.refused(first, r.Meet((second.port.endpoint,)))
    assert text.startswith(f"ERR {second.port.endpoint} is in another cluster ({clusters[1]})")
    assert advice in text
    assert ("decommission instead" in text) == (len(with_keys) < 2)
    world.run(60.0)
    assert [map_of(machine).cluster for machine in world.machines] == clusters


def test_a_reset_node_can_join_the_other_cluster() -> None:
    world = two_clusters(0)
    first, second = world.machines
    former = second.node
    world.must(second, r.Reset())
    world.run(5.0)
    assert second.map is None and second.node != former
    world.must(first, r.Meet((second.port.endpoint,)))
    world.run_until(world.is_agreed)
    assert len(map_of(first).members) == 2


def test_seeds_in_another_cluster_lead_to_a_warning_on_both_sides() -> None:
    world = CalmWorld(1)
    world.must(world.machines[0], r.Form())
    lines: list[str] = []
    world.network.print_line = lines.append
    lost = world.world.add(ControlOptions(seeds=(Endpoint("10.0.0.1", 7400),)))
    world.network.divide({lost.port.number})
    world.must(lost, r.Form())
    world.run(2.0)
    world.network.heal()
    world.run(60.0)
    warnings = [line for line in lines if "Clusters never merge" in line]
    assert {first in line for line in warnings for first in ("10.0.0.1:7400 is in",)} == {
        True,
        False,
    }
    assert map_of(lost).cluster != map_of(world.machines[0]).cluster


@pytest.mark.parametrize("remedy", ["stop", "join"])
def test_a_second_cluster_at_the_address_of_a_member_is_reported_while_it_runs(
    remedy: str,
) -> None:
    world = CalmWorld(3)
    world.meet()
    lost = world.machines[2]
    world.world.crash(lost, "dropped")
    world.run(60.0)
    world.network.divide({lost.port.number})
    lost.disk = CrashableFileSystem()
    world.world.start(lost)
    world.must(lost, r.Form())
    world.run(2.0)
    world.network.heal()

    def counts() -> list[int]:
        planes = [it.process.plane for it in world.machines if it.process]
        return [len(plane.statistics().other_clusters) for plane in planes]

    for _ in range(10):
        world.run(60.0)
        assert counts() == [1, 1, 1]
    if remedy == "stop":
        world.world.crash(lost, "dropped")
        world.run(301.0)
    else:
        world.world.is_honest = False  # messages for the dead voter now reach a member
        world.must(lost, r.Reset())
        world.run(5.0)
        world.meet(lost)
        world.run(5.0)
    assert not any(counts())


@pytest.mark.parametrize("has_seeds", [False, True])
def test_a_node_that_would_form_a_second_cluster_after_a_lost_disk_warns(has_seeds: bool) -> None:
    world, lines = CalmWorld(0), []
    world.network.print_line = lines.append
    seeds = frozenset([Endpoint("10.0.0.2", 7400)] if has_seeds else [])
    options = ControlOptions(bootstrap=BootstrapOptions(is_bootstrap=True, seeds=seeds))
    world.machines.append(world.world.add(options))
    world.run(10.0)
    assert not any("second, empty cluster" in line for line in lines)
    world.machines += [world.world.add(ControlOptions()) for _ in range(2)]
    world.meet()
    assert sum("second, empty cluster" in line for line in lines) == (not has_seeds)


def test_meeting_a_node_that_starts_later_succeeds() -> None:
    world = CalmWorld(2)
    first, late = world.machines
    world.must(first, r.Form())
    world.run_until(lambda: first.map is not None)
    world.world.crash(late, "dropped")
    world.must(first, r.Meet((late.port.endpoint,)))
    world.world.start(late)
    world.run_until(world.is_agreed, 60.0)


@pytest.mark.parametrize("is_formed", [False, True])
def test_a_join_fails_unless_a_node_answers(is_formed: bool) -> None:
    world = CalmWorld(2)
    first, late = world.machines
    if is_formed:
        world.must(first, r.Form())
    world.world.crash(late, "dropped")
    join = r.Meet((Endpoint("10.0.0.9", 7400), late.port.endpoint), needs_answer=True)
    assert "no other node answers at 10.0.0.9:7400, 10.0.0.2:7400" in world.refused(first, join)
    world.world.start(late)
    world.run(30.0)
    assert late.map is None
    world.must(first, join)
    world.run_until(world.is_agreed)
    assert len(map_of(late).members) == 2


def test_a_single_server_with_keys_is_not_added_to_the_cluster_of_its_seeds() -> None:
    world = CalmWorld(0)
    world.world = World(world.network, (0.1, 0.2))  # gossip is faster than an fsync
    seed = world.world.add(ControlOptions())
    world.must(seed, r.Form())
    lines: list[str] = []
    world.network.print_line = lines.append
    single = world.world.add(ControlOptions())
    world.world.crash(single, "kept")
    single.options, single.data.keys[0] = ControlOptions(seeds=(seed.port.endpoint,)), 1
    world.world.start(single)
    world.run(10.0)
    assert list(map_of(single).members) == [single.node]
    assert list(map_of(seed).members) == [seed.node]
    assert any("Clusters never merge" in line for line in lines)


@pytest.mark.parametrize("is_asked", [False, True])
def test_only_one_of_two_clusters_succeeds_in_joining_a_node(is_asked: bool) -> None:
    world = two_clusters()
    fresh = world.world.add(world.options)
    answers: list[list[r.Answer]] = [[], []]
    for member, own in zip(world.machines, answers, strict=True):
        asked, other = (fresh, member) if is_asked else (member, fresh)
        world.world.ask(asked, r.Meet((other.port.endpoint,), needs_answer=True), own.append)
    world.run_until(lambda: all(answers))
    cluster, node = map_of(fresh).cluster, fresh.node
    assert node is not None
    for member, [answer] in zip(world.machines, answers, strict=True):
        assert isinstance(answer, r.Done) == (map_of(member).cluster == cluster)
        if isinstance(answer, r.RequestRefused):
            assert "another cluster" in answer.text and "decommission" in answer.text
            world.must(member, SetMemberState(node, MemberState.LEAVING))
    world.run(60.0)
    assert sorted(len(map_of(member).members) for member in world.machines) == [1, 2]
    assert (map_of(fresh).cluster, fresh.node) == (cluster, node)


def test_a_join_does_not_succeed_while_the_cluster_cannot_add_the_node() -> None:
    world = formed()
    first, *others = world.machines
    for machine in others:
        world.world.crash(machine, "kept")
    fresh = world.world.add(world.options)
    answer = world.ask(fresh, r.Meet((first.port.endpoint,), needs_answer=True))
    assert isinstance(answer, r.RequestRefused) and answer.is_unknown
    world.world.start(others[0])
    world.run_until(lambda: fresh.map is not None, 60.0)


def test_a_join_waits_for_all_new_nodes_that_answer() -> None:
    world = formed()
    fresh = [world.world.add(world.options) for _ in range(3)]
    endpoints = tuple(machine.port.endpoint for machine in fresh)
    world.must(world.machines[0], r.Meet(endpoints, needs_answer=True))
    assert {map_of(machine).cluster for machine in fresh} == {map_of(world.machines[0]).cluster}


@pytest.mark.parametrize("is_asked", [False, True])
def test_a_join_succeeds_although_gossip_misses_the_leader(is_asked: bool) -> None:
    swim = SwimOptions(retransmit_multiplier=1)
    world = CalmWorld(1, options=ControlOptions(swim=swim, is_auto_rebalance=False))
    [member] = world.machines
    world.must(member, r.Form())
    for _ in range(7):
        fresh = world.world.add(world.options)
        asked, other = (fresh, member) if is_asked else (member, fresh)
        world.must(asked, r.Meet((other.port.endpoint,), needs_answer=True))
        member = fresh


def test_a_join_waits_for_a_new_node_that_answers_after_a_member() -> None:
    world = formed()
    first, second, _ = world.machines
    fresh = world.world.add(world.options)
    world.world.pause(fresh, 0.1)
    world.must(first, r.Meet((second.port.endpoint, fresh.port.endpoint), needs_answer=True))
    assert fresh.state.bootstrap.cluster == map_of(first).cluster


def test_a_join_advises_no_removal_of_a_node_that_was_in_another_cluster_before() -> None:
    world = two_clusters()
    first, second = world.machines
    fresh = world.world.add(world.options)
    world.world.pause(second, 0.1)
    join = r.Meet((fresh.port.endpoint, second.port.endpoint), needs_answer=True)
    text = world.refused(first, join)
    assert "another cluster" in text and "Both clusters may list" not in text


def test_a_meet_does_not_wait_for_the_periodic_exchange_if_gossip_misses_the_leader() -> None:
    swim = SwimOptions(retransmit_multiplier=1)
    world = CalmWorld(1, options=ControlOptions(swim=swim, is_auto_rebalance=False))
    world.must(world.machines[0], r.Form())
    for _ in range(7):
        endpoint = world.machines[-1].port.endpoint
        world.machines.append(world.world.add(world.options))
        world.must(world.machines[-1], r.Meet((endpoint,)))
        world.run_until(lambda: world.machines[-1].map is not None, within_s=10)
