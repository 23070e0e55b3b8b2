from typing import Any

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.commands import MoveSlots
from cluster.metadata.values import (
    MapMember,
    Placements,
    leader_in,
    nodes_in,
)
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import first_map, member, node_id, run

A, B, C = (node_id(i) for i in range(3))


def test_the_home_datacenter_leads() -> None:
    placements: Placements = (("dc1", (A,)), ("dc2", (B, C)))
    assert leader_in(placements, "dc2") == B
    assert leader_in(placements, "dc3") == A
    assert leader_in((), "dc1") is None
    assert nodes_in(placements) == (A, B, C)


def test_a_chosen_weight_overrides_the_announced_one() -> None:
    light = member(0, weight=0.5)
    assert 0.5 == light.weight == light.capacity_weight
    assert replace(light, chosen_weight=3.0).weight == 3.0


def test_announced_fields_do_not_overwrite_those_of_the_map() -> None:
    known = replace(member(0), config_epoch=4, chosen_weight=2.0)
    told = replace(member(0), rack="r9", client_port=9999, config_epoch=1)
    merged = known.with_metadata_of(told)
    assert (
        merged.rack,
        merged.client_port,
        merged.config_epoch,
        merged.chosen_weight,
    ) == ("r9", 9999, 4, 2.0)


def test_partitions_are_found_by_node() -> None:
    current = run(first_map(2), MoveSlots(SlotSet.span(0, 0), A))
    led = current.partitions_led_by(A)
    assert all(current.leader_of(partition.number) == A for partition in led)
    assert len(current.partitions) == len(current.partitions_with(B))
    assert current.leader_of(16383) is None
    assert not current.published().results


def test_flaws_of_a_map_are_found() -> None:
    current = first_map(2)
    assert list(current.flaws()) == []
    for broken in (
        replace(current, epoch=0),
        replace(current, members={}, partitions={}),
        replace(current, replicas=0),
        replace(current, removed=(A,)),
    ):
        assert list(broken.flaws())


def with_partition(**broken: Any) -> list[str]:
    """The flaws of a map with a broken partition 0."""
    current = first_map(2)
    partitions = {**current.partitions, 0: replace(current.partitions[0], **broken)}
    return list(replace(current, partitions=partitions).flaws())


def test_flaws_of_partitions_are_found() -> None:
    stranger: Placements = (("dc1", (NodeId("stranger"),)),)
    assert with_partition(slots=SlotSet())
    assert with_partition(slots=SlotSet.span(0, 300))
    assert with_partition(placements=())
    assert with_partition(placements=stranger)
    assert with_partition(placements=(("dc1", (A, A)),))
    assert with_partition(placements=(("dc2", (A,)), ("dc1", (B,))))
    assert with_partition(placements=(("dc1", ()),))
    assert with_partition(epoch=9)
    assert with_partition(planned=stranger)
    assert with_partition(voters=())


def test_flaws_of_followers_are_found() -> None:
    current = first_map(2)

    def following(**masters: NodeId) -> list[str]:
        members: dict[NodeId, MapMember] = dict(current.members)
        for name, master in masters.items():
            node = {"a": A, "b": B}[name]
            members[node] = replace(members[node], replicates=master)
        return list(replace(current, members=members, partitions={}).flaws())

    assert not following(a=B)
    assert following(a=B, b=A)
    assert following(a=C)
