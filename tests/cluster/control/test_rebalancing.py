"""Plans, moves and splits in a cluster of simulated control planes."""

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster import requests as r
from cluster.identity import NodeId
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata.commands import (
    AddMember,
    CancelMove,
    MoveSlots,
    ReplaceMember,
    SetCopies,
    SetHome,
    SetMemberState,
    SetSetting,
    UpdateMember,
)
from cluster.metadata.values import MemberState
from cluster.metadata.views import SlotView
from cluster.options import ControlOptions
from cluster.overview import Overview
from cluster.placement.planning import make_cluster_plan, predecessor, replacement
from cluster.reports import DiskReport, NodeReport, PartitionReport
from cluster.slots import SLOT_COUNT, SlotSet
from tests.cluster.control.calm_world import CalmWorld, map_of
from tests.cluster.metadata.maps import finish_moves, first_map, member, node_id, run
from tests.harness.crashable_files import CrashableFileSystem
from tests.sim import cluster_world
from tests.sim.cluster_world import SimulatedMachine

BY_HAND = ControlOptions(is_auto_rebalance=False)


def led_by(world: CalmWorld, machine: SimulatedMachine) -> int:
    """How many slots a machine leads."""
    assert machine.node is not None
    return len(SlotView(map_of(world.machines[0])).ranges_of(machine.node))


def is_still(world: CalmWorld) -> bool:
    """Whether no move is under way."""
    return world.is_agreed() and not map_of(world.machines[0]).moves()


def with_datacenters(at_home: int, remote: int, copies: int) -> CalmWorld:
    """The machines of dc1 come first."""
    world = CalmWorld(at_home)
    world.meet()
    metadata = NodeMetadata(datacenter="dc2")
    world.meet(*[world.world.add(world.options, metadata=metadata) for _ in range(remote)])
    world.machines = list(world.world.running())
    if copies:
        world.must(world.machines[0], SetCopies("dc2", copies))
    world.run(30.0)
    assert is_still(world)
    return world


def restart_in(world: CalmWorld, machine: SimulatedMachine, datacenter: str) -> None:
    world.world.crash(machine, "kept")
    machine.metadata = NodeMetadata(datacenter=datacenter)
    world.world.start(machine)


def voters_of(world: CalmWorld) -> set[frozenset[NodeId | None]]:
    return {frozenset(p.voters) for p in map_of(world.machines[0]).partitions.values()}


def test_a_new_member_gets_its_share_automatically() -> None:
    world = CalmWorld(3)
    world.meet()
    late = world.world.add(world.options)
    world.meet(late)
    assert led_by(world, late) == 0
    world.run_until(lambda: led_by(world, late) > 0 and is_still(world), 120.0)
    assert abs(led_by(world, late) - SLOT_COUNT / 4) < 0.2 * SLOT_COUNT / 4


def test_without_auto_rebalance_nothing_moves_until_a_plan_is_committed() -> None:
    world = CalmWorld(3, options=BY_HAND)
    world.meet()
    late = world.world.add(BY_HAND)
    world.meet(late)
    world.run(30.0)
    assert led_by(world, late) == 0
    epoch = map_of(world.machines[0]).epoch
    assert "moved on" in world.refused(world.machines[0], r.CommitPlan(epoch - 1))
    done = world.must(world.machines[0], r.CommitPlan(epoch))
    assert done.epoch > epoch
    world.run_until(lambda: led_by(world, late) > 0 and is_still(world), 120.0)
    nothing = world.must(world.machines[0], r.CommitPlan(map_of(world.machines[0]).epoch))
    assert nothing.text == "there is nothing to do"


def test_a_cluster_setting_overrides_the_option_of_a_node() -> None:
    world = CalmWorld(3, options=BY_HAND)
    world.meet()
    late = world.world.add(BY_HAND)
    world.meet(late)
    world.must(world.machines[0], SetSetting("auto-rebalance", "yes"))
    world.run_until(lambda: led_by(world, late) > 0 and is_still(world), 120.0)


def test_the_next_leader_continues_the_moves_in_the_map() -> None:
    world = CalmWorld(3, options=evolve(BY_HAND, moves_max=8))
    world.meet()
    late = world.world.add(world.options)
    world.meet(late)
    world.run(1.0)
    world.must(world.machines[0], r.CommitPlan(map_of(world.machines[0]).epoch))
    leaders = [
        machine
        for machine in world.world.running()
        if machine.process is not None and machine.state.log.status.role == "leader"
    ]

    def is_moving() -> bool:
        return bool(map_of(leaders[0]).moves())

    while not is_moving():
        world.run(0.005)
    world.world.crash(leaders[0], "dropped")
    world.run(1.0)
    world.world.start(leaders[0])
    world.run_until(lambda: is_still(world) and led_by(world, late) > 0, 240.0)


def test_a_member_that_leaves_is_emptied_and_removed() -> None:
    """It stays a member until it has dropped its last copy."""
    world = CalmWorld(4)
    world.meet()
    leaving = world.machines[3]
    node = leaving.node
    assert node is not None
    leaving.data.reported = NodeReport(copies=1)
    world.must(world.machines[0], SetMemberState(node, MemberState.LEAVING))
    world.run_until(lambda: not map_of(world.machines[0]).partitions_with(node))
    world.run(5.0)
    assert node in map_of(world.machines[0]).members
    leaving.data.reported = NodeReport()
    world.run_until(lambda: node not in map_of(world.machines[0]).members, 240.0)
    world.run_until(lambda: leaving.node != node, 60.0)
    total = sum(led_by(world, machine) for machine in world.machines[:3])
    assert total == SLOT_COUNT


def test_empty_members_get_time_to_end_their_blocking_commands() -> None:
    """The delays of several members overlap."""
    world = CalmWorld(3, options=BY_HAND)
    world.meet()
    asked, late = world.machines[0], [world.world.add(BY_HAND) for _ in range(4)]
    world.meet(*late)
    for machine in late:
        assert machine.node is not None and not map_of(asked).partitions_with(machine.node)
        world.must(asked, SetMemberState(machine.node, MemberState.LEAVING))
    world.run(2.0)
    assert len(map_of(asked).members) == 7
    world.run_until(lambda: len(map_of(asked).members) == 3, 7.0)


def test_a_dead_member_of_a_cancelled_move_stays_until_the_group_has_reported(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """It does not hold up the removal of another member."""
    world = CalmWorld(3, options=BY_HAND)
    world.meet()
    asked, late = world.machines[0], [world.world.add(BY_HAND) for _ in range(2)]
    world.meet(*late)
    target, other = sorted(machine.node for machine in late)
    with monkeypatch.context() as patch:
        patch.setattr(cluster_world, "group_reports", lambda _: ())
        world.must(asked, MoveSlots(map_of(asked).partitions[0].slots, target))
        world.run_until(lambda: map_of(asked).is_moving(map_of(asked).partitions[0]))
        world.must(asked, CancelMove(0))
        for machine in late:
            world.world.crash(machine, "kept")
        world.run(30.0)
        for node in target, other:
            world.must(asked, SetMemberState(node, MemberState.LEAVING))
        world.run_until(lambda: other not in map_of(asked).members)
        world.run(10.0)
        assert target in map_of(asked).members
    world.must(asked, SetSetting("color", "red"))  # the groups report with the next map
    world.run_until(lambda: target not in map_of(asked).members)


def test_an_empty_node_at_the_address_of_a_dead_member_takes_its_place() -> None:
    world = CalmWorld(4)
    world.meet()
    asked, *_, machine = world.machines
    old = machine.node
    assert old is not None
    held = {p.number for p in map_of(asked).partitions.values() if old in p.voters}
    world.world.crash(machine, "kept")
    world.world.is_honest = False  # gossip for the old member reaches the new one
    machine.disk = CrashableFileSystem()
    world.world.start(machine)
    world.must(machine, r.Meet((asked.port.endpoint,)))
    world.run_until(lambda: old in map_of(asked).removed and is_still(world), 120.0)
    partitions = map_of(asked).partitions.values()
    assert {p.number for p in partitions if machine.node in p.voters} == held


def test_the_leader_of_an_oversized_partition_splits_it() -> None:
    world = CalmWorld(2, options=evolve(BY_HAND, partition_bytes_max=1000))
    world.meet()
    sizes = PartitionReport(3, 1, 1001, ()), PartitionReport(4, 1, 1000, ())
    world.machines[1].data.reported = NodeReport(128, sizes)
    world.run_until(lambda: len(map_of(world.machines[0]).partitions) == 129)
    assert map_of(world.machines[0]).partitions[128].parent == 3


def test_wanted_owners_are_applied_after_a_pause() -> None:
    world = CalmWorld(2, options=BY_HAND)
    world.meet()
    late = world.world.add(BY_HAND)
    world.meet(late)
    assert late.node is not None
    for slot in range(20):
        world.must(world.machines[0], MoveSlots(SlotSet.of([slot]), late.node))
    world.run_until(lambda: led_by(world, late) == 20)
    assert len(map_of(world.machines[0]).partitions) == 129


@pytest.mark.parametrize("is_drained", [False, True])
def test_slots_that_cannot_go_to_their_wanted_owner_are_logged(is_drained: bool) -> None:
    world, lines = CalmWorld(2, options=BY_HAND), list[str]()
    world.meet()
    late = world.world.add(BY_HAND)
    world.meet(late)
    asked, owner = world.machines[0], late.node
    assert owner is not None
    world.world.network.print_line = lines.append
    world.must(asked, MoveSlots(SlotSet.of(range(20)), owner))
    if is_drained:
        world.must(asked, SetMemberState(owner, MemberState.DRAINING))
    world.run(10.0)
    warnings = [line for line in lines if "despite CLUSTER SETSLOT" in line]
    assert (led_by(world, late), len(warnings)) == ((0, 1) if is_drained else (20, 0))
    assert all(f"Slots 0-19 do not move to node {owner}" in line for line in warnings)


@pytest.mark.parametrize("home", ["dc1", "dc2"])
def test_a_reshard_never_takes_slots_out_of_the_home(home: str) -> None:
    """The first copies or a switchover come before the new owners are applied."""
    world = CalmWorld(2, options=BY_HAND)
    world.meet()
    remote = [world.world.add(BY_HAND, metadata=NodeMetadata(datacenter="dc2")) for _ in range(2)]
    world.meet(*remote)
    asked = world.machines[0]
    world.must(asked, r.CommitPlan(map_of(asked).epoch))
    world.run_until(lambda: is_still(world))
    owner = (remote[0] if home == "dc1" else asked).node
    assert owner is not None
    reshard, copies = MoveSlots(SlotSet.of(range(1000)), owner), SetCopies("dc2", 2)
    for command in (reshard, copies) if home == "dc1" else (copies, reshard, SetHome("dc2")):
        world.must(asked, command)
    world.run_until(lambda: not map_of(asked).wanted_owners and is_still(world), 60.0)
    current = map_of(asked)
    for partition in current.partitions.values():
        assert {current.members[node].datacenter for node in partition.voters} == {home}
        assert len(current.remote_of(partition.placements)) == 2
    assert len(current.partitions) == 128


def test_a_voter_that_restarts_in_another_datacenter_is_replaced() -> None:
    world = with_datacenters(4, 1, copies=1)
    restart_in(world, world.machines[3], "dc2")
    at_home = frozenset(machine.node for machine in world.machines[:3])
    world.run_until(lambda: voters_of(world) == {at_home}, 60.0)


@pytest.mark.parametrize("copies", [0, 1])
def test_pinned_partitions_do_not_follow_their_leader_to_another_datacenter(copies: int) -> None:
    world = with_datacenters(4, 1, copies)
    asked = world.machines[0]
    assert asked.node is not None
    world.must(asked, MoveSlots(SlotSet.of([0]), asked.node))  # pins all partitions
    restart_in(world, world.machines[3], "dc2")
    at_home = frozenset(machine.node for machine in world.machines[:3])
    world.run_until(lambda: voters_of(world) == {at_home}, 60.0)


def test_a_dead_remote_node_and_one_that_changed_its_datacenter_do_not_block_plans() -> None:
    world = with_datacenters(3, 3, copies=1)
    asked, _, _, dead, moved, _ = world.machines
    world.world.crash(dead, "kept")
    world.run(30.0)
    restart_in(world, moved, "dc1")
    world.run_until(lambda: any(moved.node in voters for voters in voters_of(world)), 60.0)
    assert all(partition.replicas("dc2") for partition in map_of(asked).partitions.values())


def test_a_move_that_waits_for_a_dead_node_does_not_hold_up_more_remote_copies() -> None:
    world = with_datacenters(4, 2, copies=1)
    asked, _, drained, dead, *_ = world.machines
    assert drained.node is not None
    world.must(asked, SetSetting("auto-rebalance", "no"))
    world.must(asked, SetMemberState(drained.node, MemberState.DRAINING))
    world.world.crash(dead, "kept")
    world.must(asked, make_cluster_plan(map_of(asked), map_of(asked).members).command)
    world.run(30.0)
    late = world.world.add(world.options, metadata=NodeMetadata(datacenter="dc3"))
    world.meet(late)
    world.must(asked, SetSetting("auto-rebalance", "yes"))
    world.run(30.0)
    assert map_of(asked).has_moves
    world.must(asked, SetCopies("dc2", 2))
    world.run(30.0)
    current = map_of(asked)
    assert {len(current.remote_of(p.target)) for p in current.partitions.values()} == {2}


def test_reports_are_collected_without_a_member_that_does_not_reply() -> None:
    world = CalmWorld(3)
    world.meet()
    asked, other, silent = world.machines
    other.data.reported = NodeReport(copies=7)
    world.world.crash(silent, "kept")
    world.must(asked, r.CollectReports())
    assert asked.process is not None
    reports = asked.process.plane.statistics().reports
    assert {node: it.copies for node, it in reports.items()} == {asked.node: 0, other.node: 7}


def test_the_trouble_of_a_disk_reaches_the_node_that_asks() -> None:
    world = CalmWorld(2)
    world.meet()
    asked, other = world.machines
    other.data.reported = DiskReport(trouble="full")
    world.must(asked, r.CollectReports())
    assert asked.process is not None
    report = asked.process.plane.statistics().reports[other.node]
    assert isinstance(report, DiskReport) and report.trouble == "full"


def test_the_only_voter_of_the_metadata_log_hands_over_before_it_is_removed() -> None:
    world = CalmWorld(2, options=ControlOptions(rebalance_settle_s=0))
    world.meet()
    other, voter = sorted(world.machines, key=lambda m: m.state.log.is_leader)
    node = voter.node
    assert node is not None
    world.must(other, SetMemberState(node, MemberState.LEAVING))
    world.run_until(lambda: node not in map_of(other).members)
    world.must(other, SetSetting("color", "red"))


@pytest.mark.parametrize("name", ["dc1", "asia"])
def test_a_single_new_node_does_not_take_all_data_of_a_renamed_datacenter(name: str) -> None:
    renamed = run(first_map(3), *(UpdateMember(member(number, "east")) for number in range(3)))
    current = finish_moves(run(renamed, make_cluster_plan(renamed, renamed.members).command))
    current = run(current, AddMember(member(3, name)))
    plan = make_cluster_plan(current, current.members)
    assert plan.is_empty
    assert f"Datacenter {name} gets no data" in plan.notes[0]
    assert not Overview(current, current.members).degraded()
    assert Overview(current, list(current.members)[1:]).degraded()

    current = run(current, AddMember(member(4, name)), AddMember(member(5, name)))
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    voters = {frozenset(partition.voters) for partition in current.partitions.values()}
    assert voters == {frozenset(map(node_id, (3, 4, 5)))}


@pytest.mark.parametrize("name", ["dc1", "asia"])
def test_a_voter_that_leaves_a_renamed_datacenter_does_not_take_all_data(name: str) -> None:
    renamed = run(first_map(3), *(UpdateMember(member(number, "east")) for number in range(3)))
    current = finish_moves(run(renamed, make_cluster_plan(renamed, renamed.members).command))
    current = run(current, UpdateMember(member(0, name)))
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    voters = {frozenset(partition.voters) for partition in current.partitions.values()}
    assert voters == {frozenset(map(node_id, (0, 1, 2)))}


def with_names(*names: str, seed: int = 1) -> CalmWorld:
    world = CalmWorld(0, seed)
    for name in names:
        world.machines.append(world.world.add(world.options, metadata=NodeMetadata(name=name)))
    world.meet()
    world.run(15.0)
    return world


@pytest.mark.parametrize("downtime_s", [0.0, 30.0])
def test_a_new_node_with_the_name_of_a_dead_one_replaces_it(downtime_s: float) -> None:
    world = with_names("db1", "db2", "db3")
    first, _, lost = world.machines
    old = lost.state.own_id
    before = SlotView(map_of(first)).ranges_of(old)
    world.must(first, r.ScaleSuspicions(5.0))
    world.must(world.machines[1], r.ScaleSuspicions(5.0))
    world.world.crash(lost, "dropped")
    world.run(downtime_s)
    new = world.world.add(world.options, metadata=NodeMetadata(name="db3"))
    world.meet(new)
    world.run_until(lambda: old not in map_of(first).members, 200.0)
    assert SlotView(map_of(first)).ranges_of(new.state.own_id) == before


def test_a_node_is_not_replaced_by_its_namesake_while_it_is_busy() -> None:
    world = with_names("db1", "db2", "db3")
    first, second, busy = world.machines
    old = busy.state.own_id
    world.world.occupy(busy, 600, [first, second])
    world.meet(world.world.add(world.options, metadata=NodeMetadata(name="db3")))
    world.run(60.0)
    for _ in range(5):  # after a pause, timers run before the queued datagrams are read
        for observer in world.responsive():
            world.world.pause(observer, 4.0)
        world.run(15.0)
    assert [m.state for m in map_of(first).members.values()] == [MemberState.ACTIVE] * 4
    world.world.crash(busy, "kept")
    world.run_until(lambda: old not in map_of(first).members, 200.0)


@pytest.mark.parametrize(("names", "is_down"), [("aaa", True), ("abc", False), ("   ", True)])
def test_a_common_name_or_that_of_a_live_node_replaces_nothing(names: str, is_down: bool) -> None:
    world = with_names(*map(str.strip, names))
    first, _, last = world.machines
    if is_down:
        world.world.crash(last, "dropped")
    new = world.world.add(world.options, metadata=NodeMetadata(name=names[2].strip()))
    world.meet(new)
    world.run(60.0)
    assert [m.state for m in map_of(first).members.values()] == [MemberState.ACTIVE] * 4
    assert map_of(first).partitions_with(new.state.own_id)


@pytest.mark.parametrize("name", ["", "db3"], ids=["by address", "by name"])
def test_a_node_that_loses_its_disk_during_a_replacement_is_replaced_too(name: str) -> None:
    first, second, third = (
        replace(member(number if name else 2), node=node_id(number), name=name)
        for number in (2, 3, 4)
    )
    current = run(first_map(3), UpdateMember(first), AddMember(second))
    current = run(current, ReplaceMember(first.node, second.node), AddMember(third))
    swap = ReplaceMember(second.node, third.node)
    assert replacement(current, {node_id(0), node_id(1), third.node}) == swap
    current = run(current, swap)
    assert predecessor(current, third.node)
    assert not predecessor(finish_moves(current), third.node)


@pytest.mark.parametrize("seed", range(4))
@pytest.mark.parametrize("downtime_s", [0.0, 90.0])
def test_a_replacement_that_dies_before_it_has_copies_does_not_block_its_name(
    downtime_s: float, seed: int
) -> None:
    world = with_names("db1", "db2", "db3", seed=seed)
    first, other, lost = world.machines
    old = lost.state.own_id
    world.world.crash(lost, "dropped")
    world.run(30.0)
    for machine in (first, other):
        world.must(machine, r.ScaleSuspicions(2.0))
    second = world.world.add(world.options, metadata=NodeMetadata(name="db3"))
    world.meet(second)
    world.run(1.0)
    world.world.crash(second, "dropped")
    world.run(downtime_s)
    third = world.world.add(world.options, metadata=NodeMetadata(name="db3"))
    world.meet(third)
    new = third.state.own_id
    world.run_until(lambda: not predecessor(map_of(third), new), 200.0)  # as /readyz does
    assert all(new in partition.voters for partition in map_of(third).partitions.values())
    world.run(60.0)
    assert old not in map_of(first).members and not map_of(first).has_moves
