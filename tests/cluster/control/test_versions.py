"""The protocol version of a cluster follows its oldest member, and never falls."""

import pytest
from msgspec.structs import replace

from cluster.membership.node_metadata import TLS_PORT_PROTOCOL, ClientPorts, NodeMetadata
from cluster.metadata.commands import AcceptLoss, AddMember, UpdateMember
from cluster.requests import Meet
from tests.cluster.control.calm_world import CalmWorld, map_of
from tests.sim.bootstrap_nodes import node_id
from tests.sim.cluster_world import SimulatedMachine


def install(world: CalmWorld, machine: SimulatedMachine, oldest: int, newest: int) -> None:
    world.world.crash(machine, "kept")
    machine.metadata = replace(machine.metadata, protocol_min=oldest, protocol_max=newest)
    world.world.start(machine)
    world.run(4.0)


def formed_at_version_1(*, is_stop_expected: bool = False) -> CalmWorld:
    world = CalmWorld(3)
    world.world.is_stop_expected = is_stop_expected
    for machine in world.machines:
        install(world, machine, 1, 1)
    world.meet()
    world.run(5.0)
    return world


def test_the_version_rises_with_the_last_member_and_downgrades_work_until_then() -> None:
    world = formed_at_version_1(is_stop_expected=True)
    first, second, third = world.machines
    for machine, newest in ((first, 2), (second, 2), (first, 1), (third, 2)):
        install(world, machine, 1, newest)
        assert [map_of(each).protocol for each in world.machines] == [1, 1, 1]
    install(world, first, 1, 2)
    assert [map_of(each).protocol for each in world.machines] == [2, 2, 2]
    install(world, first, 1, 1)
    assert "uses protocol version 2, but this build supports 1 to 1" in first.stopped_for
    install(world, first, 1, 2)
    assert world.is_agreed() and first.map is not None


def test_busy_is_sent_once_all_members_can_read_it() -> None:
    world = formed_at_version_1()
    for machine, count in zip(world.machines, (0, 0, 2), strict=True):
        install(world, machine, 1, 20)
        assert len(machine.process.plane.busy_datagrams()) == count


def test_a_tls_port_is_gossiped_once_all_members_can_read_it() -> None:
    world = formed_at_version_1()
    first, second, third = world.machines

    def gossiped_ports() -> object:
        return second.state.swim.member(first.node).metadata.client_port

    first.metadata = replace(first.metadata, client_port=ClientPorts(6379, 6380))
    for machine in (second, first):
        install(world, machine, 1, TLS_PORT_PROTOCOL)
    assert gossiped_ports() == 6379
    for restarted in (third, first):
        install(world, restarted, 1, TLS_PORT_PROTOCOL)
        assert gossiped_ports() == ClientPorts(6379, 6380)


def test_a_build_that_has_dropped_the_version_in_use_does_not_start() -> None:
    world = formed_at_version_1(is_stop_expected=True)
    install(world, world.machines[0], 2, 3)
    assert "uses protocol version 1" in world.machines[0].stopped_for


def test_a_dead_member_holds_the_version_back_until_it_is_removed() -> None:
    world = formed_at_version_1()
    first, second, dead = world.machines
    install(world, first, 1, 2)
    install(world, second, 1, 2)
    world.world.crash(dead, "kept")
    world.run(30.0)
    assert map_of(first).protocol == 1
    world.must(first, AcceptLoss((dead.node,), map_of(first).epoch))
    assert map_of(first).protocol == 2


@pytest.mark.parametrize("version", [1, 3])
def test_a_node_without_the_version_in_use_is_not_added(version: int) -> None:
    world = CalmWorld(2)
    for machine in world.machines:
        install(world, machine, 1, 2)
    world.meet()
    member = world.machines[0]
    metadata = NodeMetadata(protocol_min=version, protocol_max=version)
    world.must(world.world.add(world.options, metadata=metadata), Meet((member.port.endpoint,)))
    world.run(10.0)
    assert (map_of(member).protocol, len(map_of(member).members)) == (2, 2)
    old = replace(map_of(member).members[member.node], protocol_max=1)
    for command in (UpdateMember(old), AddMember(replace(old, node=node_id(9)))):
        assert "protocol version 2" in world.refused(member, command)
