from collections import Counter
from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.encoding import encode
from cluster.identity import NodeId
from cluster.membership.node_metadata import Role
from cluster.metadata.initial_map import claimed_slots, home_datacenter, initial_map
from cluster.metadata.values import Claim, ClusterMap
from cluster.metadata.views import SlotView
from cluster.slots import SLOT_COUNT, SlotSet
from tests.cluster.metadata.maps import first_map, initial_of, member, node_id, some_map

weights = st.lists(st.sampled_from((0.5, 1.0, 2.0)), min_size=1, max_size=9)


def led_slots(current: ClusterMap) -> Counter[NodeId]:
    """How many slots each node leads; all members are in it."""
    counts = Counter(dict.fromkeys(current.members, 0))
    for number, partition in current.partitions.items():
        leader = current.leader_of(number)
        assert leader is not None
        counts[leader] += len(partition.slots)
    return counts


@settings(max_examples=40)
@given(weights)
def test_leads_follow_weights(given_weights: list[float]) -> None:
    members = [member(i, weight=weight) for i, weight in enumerate(given_weights)]
    current = initial_map(initial_of(members))
    assert SlotView(current).is_covered
    counts = led_slots(current)
    # Partitions are equal up to one slot; a node is off by less than a partition, or by a fifth.
    greatest = max(len(partition.slots) for partition in current.partitions.values())
    replicas = min(3, len(members))
    for node in members:
        share = SLOT_COUNT * node.weight / sum(given_weights)
        if max(given_weights) * replicas <= sum(given_weights):
            assert counts[node.node] <= max(share * 1.2, share + greatest)
            assert counts[node.node] >= min(share / 1.2, share - greatest)


@pytest.mark.parametrize("count", range(1, 10))
def test_equal_nodes_lead_within_a_fifth_of_the_mean(count: int) -> None:
    current = first_map(count)
    mean = SLOT_COUNT / count
    assert all(mean / 1.2 <= led <= mean * 1.2 for led in led_slots(current).values())
    led = Counter(current.leader_of(number) for number in current.partitions)
    assert min(led.values()) >= 16 / 1.2
    assert len(current.partitions) == (128 if count <= 8 else 256)


def test_a_member_alone_has_everything_at_once() -> None:
    current = first_map(1)
    assert (1, {node_id(0): SLOT_COUNT}) == (current.epoch, led_slots(current))


def test_replicas_are_spread_over_racks_and_datacenters() -> None:
    members = [member(i, "dc1", rack=f"r{i % 3}") for i in range(6)]
    members += [member(i, "dc0", rack=f"r{i % 3}") for i in range(6, 9)]
    current = initial_map(initial_of(members))
    assert current.home_datacenter == "dc1"
    for partition in current.partitions.values():
        for datacenter in ("dc0", "dc1"):
            replicas = partition.replicas(datacenter)
            assert len({current.members[node].rack for node in replicas}) == 3
        assert current.members[partition.placements[1][1][0]].datacenter == "dc1"
        assert partition.leader("dc1") == partition.replicas("dc1")[0]


def test_the_home_datacenter_has_the_most_storage_nodes() -> None:
    assert home_datacenter((member(0, "dc2"), member(1, "dc1"))) == "dc1"
    coordinators = [member(i, "dc1", roles=Role.COORDINATOR) for i in range(3)]
    assert home_datacenter((*coordinators, member(5, "dc2"))) == "dc2"
    assert home_datacenter((coordinators[0],)) == "dc1"


def test_claims_hold_as_redis_cli_makes_them() -> None:
    thirds = (SlotSet.span(0, 5460), SlotSet.span(5461, 10922), SlotSet.span(10923, 16383))
    claims = [Claim(node_id(i), slots, i + 1) for i, slots in enumerate(thirds)]
    current = first_map(5, *claims)
    view = SlotView(current)
    for claim in claims:
        assert claim.slots == view.ranges_of(claim.node)
        assert claim.config_epoch == current.members[claim.node].config_epoch
        assert 42 <= len(current.partitions_led_by(claim.node)) <= 43
    assert view.is_covered
    assert all(partition.is_pinned for partition in current.partitions.values())
    assert all(len(partition.replicas("dc1")) == 3 for partition in current.partitions.values())


def test_the_higher_config_epoch_wins_a_slot_then_the_lower_id() -> None:
    claims = (
        Claim(node_id(0), SlotSet.span(0, 99), 1),
        Claim(node_id(1), SlotSet.span(50, 149), 2),
        Claim(node_id(2), SlotSet.span(140, 199), 2),
    )
    initial = initial_of([member(i) for i in range(3)], *claims)
    expected = {0: "0-49", 1: "50-149", 2: "150-199"}
    assert {node_id(i): SlotSet.parse(text) for i, text in expected.items()} == claimed_slots(
        initial
    )
    view = SlotView(initial_map(initial))
    assert not view.is_covered
    assert view.leaders[200] is None


def test_a_single_claimed_slot_is_a_partition() -> None:
    everything = Claim(node_id(0), SlotSet.span(1, SLOT_COUNT - 1))
    current = first_map(2, everything, Claim(node_id(1), SlotSet.span(0, 0)))
    assert len(current.partitions_led_by(node_id(1))) == 1


def test_a_claimant_outside_the_home_datacenter_leads() -> None:
    members = [member(0, "dc1"), member(1, "dc1"), member(2, "dc0"), member(3, "dc2")]
    current = initial_map(initial_of(members, Claim(node_id(3), SlotSet.span(0, 99))))
    assert current.home_datacenter == "dc1"
    for partition in current.partitions.values():
        assert (("dc2", (node_id(3),)),) == partition.placements


def test_members_without_data_claim_nothing() -> None:
    members = [member(0, roles=Role.COORDINATOR), member(1)]
    current = initial_map(initial_of(members, Claim(node_id(0), SlotSet.span(0, 99))))
    assert {node_id(0): 0, node_id(1): SLOT_COUNT} == led_slots(current)


def test_a_cluster_without_storage_has_no_slots() -> None:
    current = initial_map(initial_of([member(0, roles=Role.COORDINATOR)]))
    assert not current.partitions


@given(st.integers(0, 2**32))
@settings(max_examples=30)
def test_all_voters_make_the_same_map(seed: int) -> None:
    current, again = some_map(Random(seed)), some_map(Random(seed))
    current.check_invariants()
    assert current == again
    assert encode(current) == encode(again)


@pytest.mark.parametrize(
    "changed",
    [
        {"members": ()},
        {"members": (member(0), member(0))},
        {"proposer": node_id(9)},
        {"voters": ()},
        {"voters": (node_id(9),)},
        {"voters": (node_id(0), node_id(0))},
        {"claims": (Claim(node_id(0), SlotSet()), Claim(node_id(0), SlotSet()))},
        {"claims": (Claim(node_id(9), SlotSet()),)},
        {"replicas": 0},
    ],
    ids=str,
)
def test_a_cluster_that_cannot_exist_is_not_proposed(changed: dict[str, Any]) -> None:
    good = initial_of([member(0), member(1)])
    with pytest.raises(ValueError, match="no cluster can be made"):
        msgspec.structs.replace(good, **changed)
