"""Warnings about the copies of partitions."""

from __future__ import annotations

from msgspec.structs import replace

from cluster.metadata.commands import AddMember
from cluster.overview import Overview
from tests.cluster.metadata.maps import first_map, member, run


def warnings_with_a_remote_node(nodes_at_home: int) -> list[str]:
    remote = replace(member(nodes_at_home), datacenter="remote")
    current = run(first_map(nodes_at_home), AddMember(remote))
    return Overview(current, current.members).degraded()


def test_a_node_in_another_datacenter_does_not_hide_that_a_copy_is_missing() -> None:
    [warning] = warnings_with_a_remote_node(2)
    assert "only 2 of 3 copies" in warning
    assert "datacenter dc1" in warning
    assert not warnings_with_a_remote_node(3)
