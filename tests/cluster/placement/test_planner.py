import math
from collections import Counter
from fractions import Fraction
from functools import lru_cache
from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st

from cluster.identity import NodeId
from cluster.placement import planner
from cluster.placement.domains import Domains
from cluster.placement.planner import place_replicas
from cluster.ring import Ring, RingNode
from tests.harness.effort import effort

PARTITIONS = tuple(range(128))
WEIGHTS = (0.5, 1.0, 2.0)
Plan = dict[int, tuple[NodeId, ...]]
LOAD_MAX = Fraction(11, 10)
LOAD_MIN = 2 - LOAD_MAX


def node_at(number: int, rack: int, machine: int, weight: float = 1.0) -> RingNode:
    """A node of dc1."""
    return RingNode(NodeId(f"n{number:03}"), "dc1", f"r{rack}", f"m{machine}", weight)


clusters = st.lists(
    st.tuples(st.integers(0, 3), st.integers(0, 3), st.sampled_from(WEIGHTS)),
    min_size=1,
    max_size=9,
).map(lambda shape: [node_at(i, *where) for i, where in enumerate(shape)])


def planned(
    nodes: list[RingNode], old: Plan | None = None, partitions: tuple[int, ...] = PARTITIONS
) -> Plan:
    return place_replicas(nodes, old or dict.fromkeys(partitions, ()), 3)


def loads_of(plan: Plan, places: int = 3) -> Counter[NodeId]:
    return Counter(node for replicas in plan.values() for node in replicas[:places])


def copies(old: Plan, new: Plan) -> list[NodeId]:
    """The receiver of each replica that must be copied."""
    return [node for number in new for node in new[number] if node not in old[number]]


def check(plan: Plan, nodes: list[RingNode], partitions: tuple[int, ...] = PARTITIONS) -> None:
    """Assert everything that holds for every plan: copies, domains, loads, leads."""
    by_id = {node.node: node for node in nodes}
    domains = Domains(nodes, 3)
    for number in partitions:
        held = plan[number]
        assert min(3, len(nodes)) == len(held) == len(set(held))
        machines = [by_id[node].machine_key for node in held]
        racks = [by_id[node].rack_key for node in held]
        assert all(machines.count(machine) <= domains.machine_cap for machine in machines)
        assert all(racks.count(rack) <= domains.rack_cap for rack in racks)
    loads, leads = loads_of(plan), loads_of(plan, 1)
    assert len(partitions) * min(3, len(nodes)) == loads.total()
    for node, share in domains.shares(len(partitions)).items():
        # Ten percent, or one whole replica where ten percent is less than one.
        assert loads[node] <= max(math.ceil(share), share * LOAD_MAX), (node, share)
        assert loads[node] >= min(math.floor(share), share * LOAD_MIN), (node, share)
    for node, lead in domains.lead_shares(len(partitions), by_id).items():
        assert abs(leads[node] - lead) <= max(1, lead / 10), (node, leads[node], lead)


@settings(max_examples=effort(10, 100))
@given(clusters)
@example([node_at(i, i % 3, i) for i in range(5)])
def test_a_fresh_plan_keeps_every_promise(nodes: list[RingNode]) -> None:
    check(planned(nodes), nodes)


@settings(max_examples=effort(10, 100))
@given(clusters, st.integers(0, 2**32))
def test_a_changed_cluster_keeps_every_promise(nodes: list[RingNode], seed: int) -> None:
    rng = Random(seed)
    plan = planned(nodes)
    changed = [n for n in nodes if rng.random() < 0.7]
    changed += [node_at(100 + i, rng.randrange(4), rng.randrange(4)) for i in range(2)]
    again = planned(changed, plan)
    check(again, changed)
    assert again == planned(changed, plan)


@settings(max_examples=effort(10, 100))
@given(clusters)
def test_nothing_changes_without_a_reason(nodes: list[RingNode]) -> None:
    plan = planned(nodes)
    assert planned(nodes, plan) == plan
    assert plan == planned(nodes[::-1], partitions=PARTITIONS[::-1])


@settings(max_examples=effort(10, 100))
@given(st.integers(3, 20))
def test_a_new_node_takes_its_share_and_no_more(count: int) -> None:
    partitions = tuple(range(max(128, 16 * count)))
    nodes = [node_at(i, 0, i) for i in range(count + 1)]
    before = planned(nodes[:-1], partitions=partitions)
    after = planned(nodes, before)
    changes = copies(before, after)
    share = len(partitions) * 3 / (count + 1)
    assert 0.9 * share - 1 <= len(changes) <= 1.1 * share + 1
    assert {nodes[-1].node} == set(changes)


@settings(max_examples=effort(10, 100))
@given(st.integers(4, 16))
def test_a_lost_node_costs_only_its_replicas(count: int) -> None:
    nodes = [node_at(i, 0, i) for i in range(count)]
    before = planned(nodes)
    after = planned(nodes[1:], before)
    held = loads_of(before)[nodes[0].node]
    assert held <= len(copies(before, after)) <= held + 1 + held // 10


@settings(max_examples=effort(10, 100))
@given(st.dictionaries(st.sampled_from(PARTITIONS), st.integers(0, 4), max_size=6))
def test_pinned_partitions_stay_where_they_were_put(pins: dict[int, int]) -> None:
    nodes = [node_at(i, i % 3, i) for i in range(5)]
    pinned = {number: nodes[place].node for number, place in pins.items()}
    wanted = {**pinned, 0: NodeId("gone")}
    for old in (None, planned(nodes)):
        plan = place_replicas(nodes, old or dict.fromkeys(PARTITIONS, ()), 3, pinned=wanted)
        for number, node in pinned.items():
            assert number == 0 or plan[number][0] == node
        assert len(plan[0]) == 3


@pytest.mark.parametrize("count", [2, 3])
def test_leaders_follow_weights_if_all_nodes_have_all_partitions(count: int) -> None:
    nodes = [node_at(i, 0, i, weight=4.0 if i == 0 else 1.0) for i in range(count)]
    light = [node_at(i, 0, i) for i in range(count)]
    for old in (None, planned(light)):
        leads = loads_of(planned(nodes, old), 1)
        wanted = len(PARTITIONS) * 4 / (4 + count - 1)
        assert abs(leads[nodes[0].node] - wanted) <= wanted / 10


def test_a_hundred_nodes_are_planned() -> None:
    nodes = [node_at(i, i % 10, i, WEIGHTS[i % 3]) for i in range(100)]
    partitions = tuple(range(1600))
    check(planned(nodes, partitions=partitions), nodes, partitions)


def test_a_ring_is_built_once_and_only_for_missing_replicas(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    built: list[float] = []

    def count(weight: float, per_weight: int) -> int:
        built.append(weight)
        return per_weight

    monkeypatch.setattr("cluster.ring.virtual_nodes", count)
    monkeypatch.setattr(
        planner, "_ring_of", lru_cache(**planner._ring_of.cache_parameters())(Ring)
    )
    nodes = [node_at(number, 0, number, weight=999.5) for number in range(4)]
    plan = place_replicas(nodes[:3], dict.fromkeys(PARTITIONS, ()), 3)
    assert place_replicas(nodes[:3], dict.fromkeys(PARTITIONS, ()), 3) == plan
    assert place_replicas(nodes, plan, 3) != plan
    assert len(built) == 3
