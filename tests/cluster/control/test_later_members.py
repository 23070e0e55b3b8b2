"""Nodes that joined after the backup to which the rest of their cluster was restored."""

import pytest

from cluster.metadata.commands import SetSetting
from cluster.requests import Meet
from tests.cluster.control.calm_world import (
    CalmWorld,
    formed,
    map_of,
    restart,
    restart_all,
    restore,
)
from tests.sim.cluster_checkers import LogsMatch, OneLeaderPerTerm, OneMapPerEpoch
from tests.sim.cluster_world import Process, SimulatedMachine


@pytest.fixture(autouse=True)
def _allow_two_histories(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(OneLeaderPerTerm, "leads", lambda *_: None)
    monkeypatch.setattr(LogsMatch, "saved", lambda *_: None)
    monkeypatch.setattr(OneMapPerEpoch, "map_changed", lambda *_: None)


def restore_without(world: CalmWorld, count: int, *, ahead: int | None) -> list[SimulatedMachine]:
    """Adds nodes, then runs the others on earlier copies. Returns the added ones, stopped.

    Args:
        ahead: by how many epochs the restored map is ahead. With None, it stays behind.
    """
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in world.machines]
    restart_all(world, world.machines)
    later = [world.world.add(world.options) for _ in range(count)]
    world.meet(*later)
    world.run(30.0)
    epoch = map_of(later[0]).epoch
    restore(world, copies)
    world.world.is_honest = False
    for machine in world.machines:
        world.world.start(machine)
    world.run(20.0)
    while ahead is not None and map_of(world.machines[0]).epoch < epoch + ahead:
        world.must(world.machines[0], SetSetting("after", str(world.network.now)))
    return later


def stop_saving(machine: SimulatedMachine) -> None:
    assert machine.process is not None
    machine.process.is_saving = True  # no write ends


def cut_off(world: CalmWorld, machine: SimulatedMachine, others: list[SimulatedMachine]) -> None:
    for other in others:
        ports = machine.port.number, other.port.number
        world.network.blocked |= {ports, (ports[1], ports[0])}


def warnings(machines: list[SimulatedMachine]) -> list[str]:
    planes = [machine.process.plane for machine in machines if machine.process]
    return [text for plane in planes for text in plane.statistics().other_clusters]


@pytest.mark.parametrize("ahead", [None, 0, 1])
@pytest.mark.parametrize("count", [1, 2])
def test_a_later_member_serves_nothing_beside_the_restored_cluster(
    count: int, ahead: int | None
) -> None:
    world = formed()
    later = restore_without(world, count, ahead=ahead)
    lines: list[str] = []
    world.network.print_line = lines.append
    for machine in later:
        world.world.start(machine)
    for _ in range(90):
        world.run(1.0)
        assert all(machine.process and machine.map is None for machine in later)
    assert len([line for line in lines if "This node serves no keys" in line]) == count
    assert [text.startswith("This node serves no keys") for text in warnings(later)] == [
        True
    ] * count
    assert all(machine.map is not None for machine in world.machines)

    for machine in world.machines:
        world.world.crash(machine, "kept")
    world.run_until(lambda: all(machine.map is not None for machine in later))
    assert not warnings(later)


def test_the_restored_cluster_warns_of_later_members_that_have_their_own_majority() -> None:
    world = formed(2)
    later = restore_without(world, 2, ahead=None)
    assert not warnings(world.machines)
    for machine in later:
        world.world.start(machine)
    world.run(60.0)
    named = [text.split()[0] for text in warnings(world.machines)]
    assert sorted(named) == sorted(str(machine.port.endpoint) for machine in later)

    for machine in later:
        world.world.crash(machine, "kept")
    world.run_until(lambda: not warnings(world.machines), within_s=60.0)


def test_a_lagging_voter_does_not_keep_a_restarted_node_from_serving() -> None:
    """The metadata log has a leader, but cannot record the start."""
    world = formed(7)
    world.run(30.0)
    by_role = sorted(world.machines, key=lambda machine: machine.state.log.status.role)
    (leader,) = [it for it in by_role if it.state.log.is_leader]
    followers = [it for it in by_role if it.state.log.status.role == "follower"]
    restarted = by_role[-1]
    assert restarted.state.log.status.role == "map follower"
    stop_saving(followers[0])
    world.must(leader, SetSetting("missed", "1"))
    world.run(5.0)
    assert map_of(followers[0]).epoch < map_of(restarted).epoch
    for machine in followers[1:]:
        stop_saving(machine)
    restart(world, restarted)
    world.run_until(lambda: restarted.map is not None)


def test_a_pause_at_the_start_is_not_logged_as_another_history() -> None:
    world = formed()
    first, _, paused = world.machines
    world.world.crash(paused, "kept")
    world.must(first, SetSetting("missed", "1"))
    lines: list[str] = []
    world.network.print_line = lines.append
    world.world.start(paused)
    world.world.pause(paused, 35.0)
    world.run_until(lambda: paused.map is not None, within_s=40.0)
    assert not [line for line in lines if "This node serves no keys" in line]


def test_a_leader_with_a_stalled_disk_does_not_warn_of_a_new_member() -> None:
    world = formed()
    (leader,) = [it for it in world.machines if it.state.log.is_leader]
    stop_saving(leader)
    new = world.world.add(world.options)
    world.must(new, Meet((leader.port.endpoint,)))
    world.run(45.0)
    assert leader.state.log.is_leader and new.node in map_of(new).members
    assert new.node not in map_of(leader).members
    assert not warnings(world.machines)


def test_a_later_member_serves_nothing_beside_an_intact_voter_of_the_restored_cluster() -> None:
    """That voter has never restarted, so the later member knows its start."""
    world = formed()
    intact = next(it for it in world.machines if it.state.log.status.role == "follower")
    restored = [it for it in world.machines if it is not intact]
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in restored]
    stop_saving(intact)
    later = world.world.add(world.options)
    world.ask(later, Meet((world.machines[0].port.endpoint,)))
    world.run(25.0)
    world.world.crash(later, "kept")
    for machine, copy in zip(restored, copies, strict=True):
        world.world.crash(machine, "kept")
        machine.disk = copy
    cut_off(world, intact, restored)
    for machine in restored:
        world.world.start(machine)
    world.run(20.0)
    world.network.blocked.clear()
    world.run(10.0)
    cut_off(world, later, restored)
    world.world.start(later)
    world.run(45.0)
    assert later.map is None
    (text,) = warnings([later])
    assert "This node serves no keys" in text


def test_a_node_that_waits_for_a_restarted_voter_points_to_the_disks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """The voter is elected, but cannot record any start. Both maps are the same."""
    world = formed(2)
    other, voter = sorted(world.machines, key=lambda machine: machine.state.log.is_leader)
    restart(world, other)
    restart(world, voter)
    save_next = world.world._save_next

    def save_until_elected(machine: SimulatedMachine, process: Process) -> None:
        if not machine.state.log.is_leader:
            save_next(machine, process)

    monkeypatch.setattr(world.world, "_save_next", save_until_elected)
    world.run(45.0)
    assert other.map is None and other.state.map == voter.state.map
    (text,) = warnings([other])
    assert "may differ" in text and "check the network and the disks" in text
