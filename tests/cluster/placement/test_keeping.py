"""Plans keep the copies of a partition, unless the operator has asked for fewer."""

import pytest
from msgspec.structs import replace

from cluster.membership.node_metadata import Role
from cluster.metadata import commands as c
from cluster.metadata.initial_map import initial_map
from cluster.metadata.values import ClusterMap, MapMember, MemberState
from cluster.overview import Overview
from cluster.placement.planning import make_cluster_plan, slots_to_recall
from cluster.slots import SlotSet
from cluster.versions import PROTOCOL_MAX
from tests.cluster.metadata.maps import finish_moves, initial_of, member, node_id, refusal, run


def capable(number: int, datacenter: str = "dc1") -> MapMember:
    return replace(member(number, datacenter), protocol_max=PROTOCOL_MAX)


def settled(current: ClusterMap, *commands: c.MapCommand) -> ClusterMap:
    """Applies the commands, and carries out two plans."""
    current = run(current, *commands)
    for _ in range(2):
        current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
        current = run(current, c.DropCopies(tuple(current.partitions), current.epoch))
    return current


def cluster_with(*others: str) -> ClusterMap:
    """Nodes 0 to 2 are in the home dc1, and the next ones in these datacenters."""
    first = initial_map(initial_of([capable(number) for number in range(3)]))
    few = replace(first, partitions={n: p for n, p in first.partitions.items() if n < 8})
    return settled(few, *(c.AddMember(capable(n, name)) for n, name in enumerate(others, 3)))


def restart(number: int, datacenter: str) -> c.MapCommand:
    return c.UpdateMember(capable(number, datacenter))


def drain(number: int) -> c.MapCommand:
    return c.SetMemberState(node_id(number), MemberState.DRAINING)


def has_voters(current: ClusterMap, *numbers: int) -> bool:
    return all(set(p.voters) == set(map(node_id, numbers)) for p in current.partitions.values())


def remote_counts(current: ClusterMap) -> set[int]:
    return {len(current.remote_of(p.placements)) for p in current.partitions.values()}


def warnings(current: ClusterMap) -> list[str]:
    return Overview(current, current.members).degraded()


@pytest.mark.parametrize("others", [(), ("dc2",)])
def test_a_rolling_rename_keeps_all_voters(others: tuple[str, ...]) -> None:
    current = cluster_with(*others)
    for name in ("east", "asia", "dc1"):
        for number in range(3):
            current = settled(current, restart(number, name))
            assert has_voters(current, 0, 1, 2)
        assert not warnings(current)


@pytest.mark.parametrize("copies", [1, 3])
@pytest.mark.parametrize("name", ["asia", "east"])
def test_renaming_the_home_keeps_voters_and_remote_copies(name: str, copies: int) -> None:
    current = settled(cluster_with("dc2", "dc2", "dc2"), c.SetCopies("dc2", copies))
    for number in range(3):
        current = settled(current, restart(number, name))
        assert has_voters(current, 0, 1, 2) and remote_counts(current) == {copies}
    steps = c.SetCopies("dc2", 0), c.SetCopies(name, 3)
    current = settled(settled(current, *steps), c.SetHome(name))
    assert has_voters(current, 0, 1, 2) and not warnings(current)


def test_a_voter_in_another_datacenter_is_reported_until_it_is_drained_or_replaced() -> None:
    current = settled(cluster_with("dc2", "dc2", "dc2"), restart(0, "dc2"))
    assert has_voters(current, 0, 1, 2)
    assert "8 partitions wait" in make_cluster_plan(current, current.members).notes[0]
    [warning] = warnings(current)
    assert "is in datacenter dc2, but keeps copies for dc1" in warning
    assert "only 2 of 3 copies in sync" in Overview(current, [*current.members][1:]).degraded()[0]
    assert has_voters(settled(current, drain(0)), 1, 2)
    assert has_voters(settled(current, c.AddMember(capable(6))), 1, 2, 6)


def test_a_drain_does_not_move_the_data_to_a_smaller_datacenter() -> None:
    current = settled(cluster_with(), *(restart(number, "east") for number in range(3)))
    current = settled(current, c.AddMember(capable(3)), c.AddMember(capable(4)), drain(0))
    assert has_voters(current, 1, 2)
    assert has_voters(settled(current, c.SetMemberState(node_id(0), MemberState.ACTIVE)), 0, 1, 2)


def test_an_emptied_home_hands_over_only_to_a_datacenter_that_keeps_all_copies() -> None:
    current = settled(cluster_with("dc2"), *map(drain, range(3)))
    assert has_voters(current, 0, 1, 2)
    assert "no node in datacenter dc1 is active" in warnings(current)[0]
    current = settled(current, *(c.AddMember(capable(number, "dc3")) for number in (4, 5, 6)))
    assert has_voters(current, 4, 5, 6)


def test_a_remote_copy_is_dropped_only_on_request() -> None:
    current = settled(settled(cluster_with("dc2"), c.SetCopies("dc2", 1)), restart(3, "dc1"))
    assert remote_counts(current) == {1}
    assert "keeps copies for dc2" in warnings(current)[0]
    for request in (drain(3), c.SetCopies("dc2", 0)):
        after = settled(current, request)
        assert remote_counts(after) == {0} and not warnings(after)


def with_spare_and_remote_copy() -> ClusterMap:
    """Node 3 is a fourth node at home, and node 4 has the only remote copy."""
    return settled(cluster_with("dc1", "dc2"), c.SetCopies("dc2", 1))


@pytest.mark.parametrize("name", ["dc1", "asia", "east"])
@pytest.mark.parametrize("is_lost", [True, False])
def test_a_voter_is_replaced_while_a_remote_copy_waits(name: str, is_lost: bool) -> None:
    current = settled(with_spare_and_remote_copy(), restart(4, name))
    loss = c.AcceptLoss((node_id(0),), current.epoch)
    current = settled(current, loss if is_lost else drain(0))
    assert has_voters(current, 1, 2, 3) and remote_counts(current) == {1}
    assert not current.partitions_with(node_id(0))
    assert make_cluster_plan(current, current.members).is_empty


@pytest.mark.parametrize("name", ["dc1", "east"])
def test_a_voter_is_replaced_while_a_remote_copy_awaits_a_node_that_is_down(name: str) -> None:
    current = settled(cluster_with("dc1", "dc2", "dc2"), c.SetCopies("dc2", 1))
    current = run(current, restart(4, name), c.AcceptLoss((node_id(0),), current.epoch))
    live = set(current.members) - {node_id(5)}
    current = finish_moves(run(current, make_cluster_plan(current, live).command))
    assert {len(current.voters_of(p)) for p in current.partitions.values()} == {3}
    assert remote_counts(current) == {1}


def test_a_voter_is_replaced_while_another_one_waits() -> None:
    current = settled(cluster_with(), restart(0, "east"), drain(1))
    assert has_voters(current, 0, 1, 2)
    current = run(current, c.AddMember(capable(3)))
    assert make_cluster_plan(current, list(map(node_id, range(3)))).is_empty  # node 3 is down
    assert has_voters(settled(current), 0, 2, 3)


@pytest.mark.parametrize("down", [1, 2])
def test_a_repair_replaces_an_emptied_node_that_is_down_first(down: int) -> None:
    current = run(cluster_with(), restart(0, "east"), drain(1), drain(2), c.AddMember(capable(3)))
    live = set(current.members) - {node_id(down)}
    current = run(current, make_cluster_plan(current, live).command)
    assert has_voters(finish_moves(current), *{0, 1, 2, 3} - {down})


def test_remote_copies_are_restored_while_a_voter_waits() -> None:
    current = settled(cluster_with("dc2", "dc2"), c.SetCopies("dc2", 1))
    current = settled(current, restart(0, "east"))
    current = settled(current, c.AcceptLoss((node_id(3),), current.epoch))
    assert has_voters(current, 0, 1, 2) and remote_counts(current) == {1}


def test_a_spare_node_can_leave_while_partitions_wait() -> None:
    current = settled(cluster_with("dc2"), restart(0, "east"), drain(3))
    assert has_voters(current, 0, 1, 2) and not current.partitions_with(node_id(3))


def test_older_maps_take_no_plan_with_a_node_under_its_former_datacenter() -> None:
    current = run(with_spare_and_remote_copy(), restart(4, "east"), drain(0))
    plan, older = make_cluster_plan(current, current.members), replace(current, protocol=11)
    assert "is not in datacenter dc2" in refusal(older, plan.command)
    assert make_cluster_plan(older, older.members).is_empty


def test_a_home_without_the_role_storage_is_reported() -> None:
    current = settled(cluster_with("dc2"), c.SetCopies("dc2", 1))
    changes = (c.UpdateMember(replace(capable(n), roles=Role.COORDINATOR)) for n in range(3))
    current = settled(current, *changes)
    assert has_voters(current, 0, 1, 2)
    [warning] = warnings(current)
    assert "no node in datacenter dc1" in warning


def test_a_renamed_home_is_not_mistaken_for_a_remote_datacenter() -> None:
    first = settled(cluster_with("dc2"), c.SetCopies("dc2", 1))
    current = settled(first, c.AcceptLoss((node_id(2),), first.epoch))
    current = settled(current, restart(0, "east"), restart(1, "east"))
    assert not any("datacenter dc2" in warning for warning in warnings(current))


def test_slots_are_recalled_only_to_a_node_that_the_map_accepts() -> None:
    """A refused recall would be repeated forever, and no plan would follow."""
    current = settled(cluster_with("dc2", "dc2", "dc2"), c.SetCopies("dc2", 3))
    current = run(current, c.MoveSlots(SlotSet.span(0, 1023), node_id(2)), c.SetHome("dc2"))
    current = run(finish_moves(current), restart(0, "dc2"), drain(3))
    while recall := slots_to_recall(current):
        current = run(current, recall)
    assert not run(current, c.ApplyWantedOwners()).wanted_owners


def in_racks(racks: str) -> ClusterMap:
    members = [replace(capable(number), rack=rack) for number, rack in enumerate(racks)]
    return initial_map(initial_of(members))


def planned_without(current: ClusterMap, down: int) -> ClusterMap:
    live = set(current.members) - {node_id(down)}
    return finish_moves(run(current, make_cluster_plan(current, live).command))


@pytest.mark.parametrize("is_removed", [True, False])
def test_a_node_that_is_down_does_not_hold_up_restoring_a_lost_voter(is_removed: bool) -> None:
    before = in_racks("aaaaa")
    loss = c.AcceptLoss((node_id(0),), before.epoch) if is_removed else drain(0)
    current, live = run(before, loss), list(map(node_id, (1, 2, 3)))
    current = finish_moves(run(current, make_cluster_plan(current, live).command))
    assert {len(p.voters) for p in current.partitions.values()} == {3}
    assert not current.partitions_with(node_id(0))
    assert len(current.partitions_with(node_id(4))) <= len(before.partitions_with(node_id(4)))


@pytest.mark.parametrize("down", range(1, 9))
def test_a_repair_prefers_a_rack_without_a_copy(down: int) -> None:
    current = in_racks("aaabbbccc")
    current = planned_without(run(current, c.AcceptLoss((node_id(0),), current.epoch)), down)
    for partition in current.partitions.values():
        assert sorted(current.members[node].rack for node in partition.voters) == ["a", "b", "c"]


def test_a_drain_waits_for_the_only_other_node_of_its_rack() -> None:
    current = planned_without(run(in_racks("aabbcc"), drain(0)), 1)
    for partition in current.partitions.values():
        assert sorted(current.members[node].rack for node in partition.voters) == ["a", "b", "c"]


@pytest.mark.parametrize("racks", ["aaaaa", "aaabbbccc"])
def test_a_drain_does_not_wait_for_a_node_that_is_down(racks: str) -> None:
    before = in_racks(racks)
    current = planned_without(run(before, drain(0)), 1)
    assert not current.partitions_with(node_id(0))
    assert len(current.partitions_with(node_id(1))) <= len(before.partitions_with(node_id(1)))
    for partition in current.partitions.values():
        assert len(partition.voters) == 3
        assert {current.members[node].rack for node in partition.voters} == set(racks)


@pytest.mark.parametrize("copies", [0, 1, 2])
def test_a_remote_drain_does_not_wait_for_a_node_that_is_down(copies: int) -> None:
    before = settled(cluster_with(*["dc2"] * 5), c.SetCopies("dc2", copies))
    current = planned_without(run(before, drain(3)), 4)
    current = run(current, c.DropCopies(tuple(current.partitions), current.epoch))
    assert not current.partitions_with(node_id(3))
    assert remote_counts(current) == {copies}


@pytest.mark.parametrize("follower", [2, 3, 4])
def test_a_drain_beside_a_node_that_is_down_respects_cluster_replicate(follower: int) -> None:
    before = settled(in_racks("aaaaa"), c.SetReplicates(node_id(follower), node_id(1)))
    current = planned_without(run(before, drain(0)), 1)
    assert not current.partitions_with(node_id(0))
    assert node_id(follower) not in map(current.leader_of, current.partitions)


@pytest.mark.parametrize("copies", [0, 3])
def test_a_drain_at_home_does_not_wait_for_a_drain_in_another_datacenter(copies: int) -> None:
    before = settled(cluster_with("dc1", *["dc2"] * 4), c.SetCopies("dc2", copies))
    current = planned_without(run(before, drain(0), drain(4)), 6)
    assert has_voters(current, 1, 2, 3)
    assert min(remote_counts(current)) == copies


@pytest.mark.parametrize("racks", ["aaaa", "aabbcc"])
def test_a_drain_that_needs_a_dead_node_names_it_and_can_be_finished(racks: str) -> None:
    current, dead = planned_without(run(in_racks(racks), drain(0)), 1), node_id(1)
    plan = make_cluster_plan(current, set(current.members) - {dead})
    assert plan.is_empty and current.partitions_with(node_id(0))
    assert plan.notes[0].startswith(f"Node {dead} is down")
    for after in (
        settled(current),
        planned_without(run(current, c.SetMemberState(dead, MemberState.LEAVING)), 1),
        planned_without(run(current, c.AddMember(replace(capable(9), rack="a"))), 1),
    ):
        assert not after.partitions_with(node_id(0))


def is_crowded(current: ClusterMap) -> bool:
    return bool(Overview(current, current.members).crowded())


def test_copies_in_one_rack_after_a_repair_are_reported_until_a_plan_is_committed() -> None:
    current = in_racks("aabbcc")
    current = planned_without(run(current, c.AcceptLoss((node_id(0),), current.epoch)), 1)
    assert is_crowded(current)
    assert not is_crowded(run(current, make_cluster_plan(current, current.members).command))


@pytest.mark.parametrize("racks", ["aaa", "aaaaa", "aab", "aaab", "aabb", "aabc"])
def test_copies_that_must_share_a_rack_are_not_reported(racks: str) -> None:
    current = in_racks(racks)
    assert not is_crowded(current)
    assert not is_crowded(settled(current, drain(len(racks) - 1)))


def test_copies_on_one_machine_are_reported_once_another_machine_is_up() -> None:
    current = initial_map(initial_of([replace(capable(n), machine="one") for n in range(3)]))
    joined = run(current, c.AddMember(replace(capable(3), machine="two")))
    assert is_crowded(joined) and not is_crowded(settled(joined))
    assert not Overview(joined, current.members).crowded()


@pytest.mark.parametrize("copies", [0, 2])
def test_copies_in_a_remote_rack_are_reported_only_if_they_have_data(copies: int) -> None:
    current = settled(cluster_with("dc2", "dc2"), c.SetCopies("dc2", copies))
    current = run(current, c.AddMember(replace(capable(5, "dc2"), rack="other")))
    assert is_crowded(current) == bool(copies)
    assert not is_crowded(settled(current))


@pytest.mark.parametrize("copies", [0, 3])
@pytest.mark.parametrize(("waiting", "free"), [("dc1", "dc2"), ("dc2", "dc1"), ("dc2", "dc3")])
def test_a_drain_that_waits_does_not_hold_up_another_datacenter(
    waiting: str, free: str, copies: int
) -> None:
    """Each has a drained node and a dead one. Only `free` has three more."""
    names = [waiting] * (1 if waiting == "dc1" else 4) + [free] * (2 if free == "dc1" else 5)
    remote = (c.SetCopies(name, copies) for name in (waiting, free) if name != "dc1")
    before = settled(cluster_with(*names), *remote)
    (stuck, dead, *_), (drained, down, *_) = (
        [node for node, it in before.members.items() if it.datacenter == name]
        for name in (waiting, free)
    )
    current = run(before, *(c.SetMemberState(n, MemberState.DRAINING) for n in (stuck, drained)))
    live = set(current.members) - {dead, down}
    current = finish_moves(run(current, make_cluster_plan(current, live).command))
    current = run(current, c.DropCopies(tuple(current.partitions), current.epoch))
    assert current.partitions_with(stuck) and not current.partitions_with(drained)
    assert {len(p.voters) for p in current.partitions.values()} == {3}
    assert remote_counts(current) == remote_counts(before)


def settled_without(current: ClusterMap, *down: int) -> ClusterMap:
    live = set(current.members).difference(map(node_id, down))
    for _ in range(8):
        if (plan := make_cluster_plan(current, live)).is_empty:
            return current
        current = finish_moves(run(current, plan.command))
        current = run(current, c.DropCopies(tuple(current.partitions), current.epoch))
    raise AssertionError("the plans do not end")


def test_leaders_come_to_rest_while_a_remote_drain_waits() -> None:
    current = cluster_with("dc1", "dc1", "dc2", "dc2", "dc3", "dc3")
    current = settled(current, c.SetCopies("dc2", 1), c.SetCopies("dc3", 2))
    current = settled_without(run(current, *map(drain, (0, 6, 7))), 3, 5)
    assert not current.partitions_with(node_id(0))


@pytest.mark.parametrize("drained", [(1,), (1, 5)])
def test_a_drain_keeps_its_voters_if_it_needs_a_dead_node_from_another_datacenter(
    drained: tuple[int, ...],
) -> None:
    current = run(cluster_with(*["dc2"] * 4), restart(4, "dc1"), *map(drain, drained))
    assert {len(p.voters) for p in settled_without(current, 4).partitions.values()} == {3}


def test_a_repair_does_not_end_the_wait_for_a_dead_node_from_another_datacenter() -> None:
    current = run(cluster_with("dc2"), restart(3, "dc1"), drain(0))
    assert {len(p.voters) for p in settled_without(current, 0, 3).partitions.values()} == {3}
