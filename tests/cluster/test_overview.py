"""Warnings about the copies of partitions."""

from msgspec.structs import replace

from cluster.metadata.commands import AddMember, UpdateMember
from cluster.overview import Overview
from cluster.placement.planning import make_cluster_plan
from tests.cluster.metadata.maps import finish_moves, first_map, member, run


def warnings_with_a_remote_node(nodes_at_home: int) -> list[str]:
    remote = replace(member(nodes_at_home), datacenter="remote")
    current = run(first_map(nodes_at_home), AddMember(remote))
    return Overview(current, current.members).degraded()


def test_a_node_in_another_datacenter_does_not_hide_that_a_copy_is_missing() -> None:
    [warning] = warnings_with_a_remote_node(2)
    assert "only 2 of 3 copies" in warning
    assert "datacenter dc1" in warning
    assert not warnings_with_a_remote_node(3)


def test_missing_copies_are_reported_after_all_nodes_have_left_the_home() -> None:
    renamed = run(first_map(3), *(UpdateMember(member(number, "eu")) for number in range(3)))
    current = finish_moves(run(renamed, make_cluster_plan(renamed, renamed.members).command))
    assert not Overview(current, current.members).degraded()
    [warning] = Overview(current, list(current.members)[:2]).degraded()
    assert "128 of 128 partitions have only 2 of 3 copies in sync" in warning
