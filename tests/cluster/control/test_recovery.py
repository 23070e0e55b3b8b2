"""Recovery from the permanent loss of nodes, with and without a majority of voters."""

from typing import Any

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster import requests as r
from cluster.control_state import ControlState
from cluster.events import EndpointChanged
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.journal import newest_content
from cluster.journal.records import RecordKind
from cluster.membership.options import SwimOptions
from cluster.metadata.commands import (
    AcceptLoss,
    ReportVoters,
    SetMemberState,
    SetSetting,
    VoterReport,
)
from cluster.metadata.values import MemberState, Predecessor
from cluster.metadata.views import SlotView
from cluster.options import ControlOptions
from cluster.recovery import Recovery
from cluster.replication.messages import JournalRecord
from cluster.reports import CopiesReport, CopyReport, NodeReport
from cluster.slots import ALL_SLOTS, SLOT_COUNT
from cluster.transport.messages import ClusterRecovered, MapReply, decode_message
from tests.cluster.control.calm_world import CalmWorld, formed, map_of
from tests.harness.crashable_files import CrashableFileSystem
from tests.sim.cluster_world import SimulatedMachine


def with_keys(count: int, options: ControlOptions | None = None) -> CalmWorld:
    world = CalmWorld(count, options=options)
    world.meet()
    for machine in world.machines:
        assert machine.node is not None
        for slot in list(SlotView(map_of(machine)).ranges_of(machine.node))[:10]:
            machine.data.keys[slot] = 1
    return world


def lose(world: CalmWorld, machines: list[SimulatedMachine]) -> tuple[NodeId, ...]:
    nodes = []
    for machine in machines:
        assert machine.node is not None
        nodes.append(machine.node)
        world.world.crash(machine, "kept")
    world.run(15.0)
    running = world.responsive()
    world.run_until(lambda: all(len(m.state.live_members()) == len(running) for m in running), 90)
    return tuple(nodes)


def accept(world: CalmWorld, asked: SimulatedMachine, nodes: tuple[NodeId, ...]) -> str:
    shown = world.must(asked, r.ShowLoss(nodes))
    world.must(asked, AcceptLoss(nodes, shown.epoch))
    return shown.text


def replace_disk(world: CalmWorld, machine: SimulatedMachine) -> None:
    machine.disk = CrashableFileSystem()
    machine.data.keys.clear()
    world.world.start(machine)


@pytest.mark.parametrize(("count", "lost"), [(3, 1), (3, 2), (5, 2), (5, 3), (5, 4)])
def test_the_remaining_nodes_serve_all_slots_and_accept_new_members(count: int, lost: int) -> None:
    world = with_keys(count)
    former = map_of(world.machines[0]).cluster
    kept, gone = world.machines[lost:], world.machines[:lost]
    nodes = lose(world, gone)
    shown = accept(world, kept[-1], nodes)
    world.run_until(world.is_agreed)
    current = map_of(kept[0])
    is_new = 2 * lost > count
    assert (current.cluster != former) == is_new
    assert ("A new cluster continues" in shown) == is_new
    assert set(nodes) <= set(current.removed)
    assert sum(len(p.slots) for p in current.partitions.values()) == SLOT_COUNT
    view = SlotView(current)
    for machine in kept:
        assert all(view.leaders[slot] == machine.node for slot in machine.data.keys)
    world.must(kept[0], SetSetting("color", "blue"))
    for machine in gone:
        replace_disk(world, machine)
        world.must(machine, r.Meet((kept[0].port.endpoint,)))
    world.run_until(lambda: world.is_agreed() and len(map_of(kept[0]).members) == count, 60.0)
    voters = min(count, 5)
    assert kept[0].process is not None
    plane = kept[0].process.plane
    world.run_until(lambda: len(plane.state.log.status.voters) == voters, 60.0)


@pytest.mark.parametrize(("count", "lost"), [(3, 1), (5, 3)])
def test_a_lost_node_that_returns_serves_nothing(count: int, lost: int) -> None:
    world = with_keys(count)
    gone, asked = world.machines[:lost], world.machines[-1]
    nodes = lose(world, gone)
    accept(world, asked, nodes)
    world.run_until(world.is_agreed)
    lines: list[str] = []
    world.network.print_line = lines.append
    for machine in gone:
        world.world.start(machine)
    world.run_until(lambda: not {machine.node for machine in gone} & set(nodes), 60.0)
    world.run(30.0)
    assert all(machine.map is None for machine in gone)
    assert any("but are not served" in line for line in lines)
    world.must(gone[0], r.Form())
    world.run_until(lambda: gone[0].map is not None)
    assert map_of(gone[0]).cluster != map_of(asked).cluster


def test_a_suspected_node_is_not_called_alive() -> None:
    world = with_keys(3)
    asked, _, away = world.machines
    assert away.node is not None
    request = r.ShowLoss((away.node,))
    world.world.crash(away, "kept")
    world.run_until(lambda: "is alive" not in world.refused(asked, request))
    assert "not declared dead yet" in world.refused(asked, request)


def test_only_dead_members_can_be_declared_lost() -> None:
    world = with_keys(3)
    asked, other, away = world.machines
    assert asked.node is not None and other.node is not None
    assert "is alive" in world.refused(asked, r.ShowLoss((other.node,)))
    assert "is alive" in world.refused(asked, AcceptLoss((other.node,), 1))
    assert "this node is not lost" in world.refused(asked, r.ShowLoss((asked.node,)))
    stranger = NodeId("00000000-0000-4000-8000-000000000000")
    assert "is not a member" in world.refused(asked, r.ShowLoss((stranger,)))
    (node,) = lose(world, [away])
    world.must(asked, SetMemberState(node, MemberState.LEAVING))
    world.run(20.0)
    assert node not in map_of(asked).members


@pytest.mark.parametrize("witness", [0, 1])
@pytest.mark.parametrize("count", [1, 3])
def test_a_node_that_any_member_knows_as_busy_is_not_lost(witness: int, count: int) -> None:
    world = with_keys(5)
    asked, (busy, *crashed) = world.machines[3], world.machines[:count]
    world.world.occupy(busy, 600, [world.machines[3 + witness]])
    nodes = (*lose(world, crashed), busy.state.own_id)
    for request in (r.ShowLoss(nodes), AcceptLoss(nodes, 99), r.AcceptOldCopies(nodes)):
        assert f"{nodes[-1]} is running, but busy" in world.refused(asked, request)
    lose(world, [busy])
    accept(world, asked, nodes)


def test_keepalives_on_a_data_connection_show_that_a_node_is_not_lost() -> None:
    """A cluster also works if a firewall drops its datagrams, and older builds send no `Busy`."""
    world = with_keys(4)
    nodes = lose(world, [world.machines[3]])
    world.machines[1].data.busy = nodes
    assert "is running, but busy" in world.refused(world.machines[0], r.ShowLoss(nodes))


def test_busy_is_sent_to_a_new_address_that_the_map_lacks() -> None:
    world = with_keys(5)
    busy, moved, *others = world.machines
    lose(world, others)
    endpoint = Endpoint("10.0.0.99", 7400)
    world.network.ports[endpoint] = moved.port
    moved.process.plane.handle(EndpointChanged(endpoint), world.world.local(moved))
    world.run(5.0)
    assert map_of(busy).members[moved.node].endpoint != endpoint
    assert endpoint in [each.endpoint for each in busy.process.plane.busy_datagrams()]


def test_the_loss_is_described_in_advance() -> None:
    world = with_keys(4)
    (node,) = lose(world, [world.machines[3]])
    text = world.must(world.machines[0], r.ShowLoss((node,))).text
    assert f"{node} at 10.0.0.4:7400 will be removed" in text
    assert "no key is lost" in text
    assert "new cluster" not in text
    assert "only cut off" in text


def test_without_a_majority_all_remaining_members_must_answer() -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[:3])
    asked, silent = world.machines[3:]
    world.world.crash(silent, "kept")
    assert "does not answer" in world.refused(asked, AcceptLoss(nodes, 99))
    world.world.start(silent)
    world.run(15.0)
    accept(world, asked, nodes)
    world.run_until(world.is_agreed)


def test_the_new_map_has_the_splits_and_voters_that_only_the_copies_show() -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[:3])
    asked, other = world.machines[3:]
    other.data.reported = NodeReport(copies=2)
    assert "has not reported its copies" in world.refused(asked, r.ShowLoss(nodes))
    parent = next(p for p in map_of(asked).partitions.values() if set(p.voters) == set(nodes))
    low, high = parent.slots.pieces(2)
    held = CopyReport(low, parent.number, 2, 9, 2), CopyReport(high, 130, 2, 9, 3)
    other.data.reported = CopiesReport(2, held=held)
    assert "2 partitions have splits or moves" in accept(world, asked, nodes)
    world.run_until(world.is_agreed)
    current = map_of(other)
    for copy in held:
        partition = current.partitions[copy.number]
        assert (partition.slots, current.voters_of(partition)) == (copy.slots, (other.node,))


@pytest.mark.parametrize(
    ("changes", "term", "is_added"),
    [(2, 5, True), (1, 5, False), (2, 3, False)],
    ids=["finished", "joint", "discarded by an earlier recovery"],
)
def test_a_node_with_an_unreported_move_becomes_a_voter(
    changes: int, term: int, is_added: bool
) -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[3:])
    asked, old, new = world.machines[:3]
    part = next(p for p in map_of(old).partitions.values() if {*p.voters} == {*nodes, old.node})
    missed = CopyReport(part.slots, part.number, 4, 7, part.configuration)
    moved = CopyReport(part.slots, part.number, term, 9, part.configuration + changes)
    old.data.reported = CopiesReport(1, held=(missed,))
    new.data.reported = CopiesReport(1, held=(moved,))
    shown = accept(world, asked, nodes)
    world.run_until(lambda: nodes[0] in map_of(asked).removed)
    current = map_of(asked)
    assert not current.continues
    assert (new.node in current.partitions[part.number].voters) == is_added
    assert ("1 partitions have moves" in shown) == is_added


def test_a_majority_of_a_partition_is_given_up_only_when_all_copies_are_known() -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[3:])
    asked, other = world.machines[:2]
    epoch = map_of(asked).epoch
    other.data.reported = CopiesReport(epoch=epoch + 9, held=(CopyReport(ALL_SLOTS, 0, 2, 9, 9),))
    assert "has a newer map" in world.refused(asked, AcceptLoss(nodes, epoch))
    other.data.reported = NodeReport(copies=2)
    assert "has not reported its copies" in world.refused(asked, AcceptLoss(nodes, epoch))
    accept(world, asked, nodes[:1])  # each partition keeps its majority


@pytest.mark.parametrize("is_listed", [True, False])
def test_a_reset_of_the_last_old_voter_keeps_a_partition_that_has_moved(is_listed: bool) -> None:
    world = CalmWorld(3)
    world.meet()
    old, new, _ = world.machines
    former, part = old.node, map_of(old).partitions[0]
    assert former is not None
    known = part.configuration + 100
    world.must(old, ReportVoters((VoterReport(0, (former,), known),)))
    moved = CopiesReport(1, held=(CopyReport(part.slots, 0, 5, 9, known + 2),))
    old.data.reported, new.data.reported = moved, moved if is_listed else NodeReport(copies=1)
    world.must(old, r.Reset())
    if not is_listed:
        world.run(30.0)
        assert former in map_of(new).members
        new.data.reported = moved
        accept(world, new, (former,))
    world.run_until(lambda: former in map_of(new).removed)
    assert new.node in map_of(new).partitions[0].voters


def miss_a_join(
    count: int, behind: int, *, is_new_lost: bool = False
) -> tuple[CalmWorld, SimulatedMachine, tuple[NodeId, ...]]:
    """A node joins while some members are down. These return after the others are lost."""
    world = formed(count)
    voters = world.machines[0].state.log.status.voters
    machines = sorted(world.machines, key=lambda machine: machine.node not in voters)
    gone, away = machines[:-behind], machines[-behind:]
    for machine in away:
        world.must(machine, r.Leave())
        world.world.crash(machine, "kept")
    new = world.world.add(world.options)
    world.must(new, r.Meet((gone[0].port.endpoint,)))
    world.run_until(world.is_agreed)
    nodes = lose(world, [*gone, new] if is_new_lost else gone)
    for machine in away:
        world.world.start(machine)
    world.run(20.0)
    return world, new, nodes


@pytest.mark.parametrize(("count", "behind"), [(5, 2), (7, 4), (11, 6)])
def test_members_with_an_old_map_follow_one_that_joined_later(count: int, behind: int) -> None:
    world, new, nodes = miss_a_join(count, behind)
    accept(world, world.world.running()[0], nodes)
    world.run_until(world.is_agreed)
    assert len(map_of(new).members) == behind + 1


def test_a_former_voter_does_not_count_removed_voters_as_down() -> None:
    world = formed(5)
    *gone, asked, former = world.machines
    assert former.node is not None
    world.meet(*[world.world.add(world.options) for _ in range(3)])
    world.must(asked, SetMemberState(former.node, MemberState.DRAINING))
    world.run(10.0)
    for machine in gone:
        accept(world, asked, lose(world, [machine]))
        world.run(5.0)
    assert not former.state.is_deserted()


def test_a_restarted_map_follower_trusts_no_stranger_because_one_member_is_down() -> None:
    world = formed(7)
    restarted, down = [m for m in world.machines if m.state.log.group is None]
    lose(world, [down])
    world.world.crash(restarted, "kept")
    world.world.start(restarted)
    while len(restarted.state.live_members()) < 5:
        world.run(0.001)
    while restarted.map is None:
        assert not restarted.state.is_deserted()
        world.run(0.001)
    assert not restarted.state.is_deserted()


def test_a_live_member_that_joined_later_is_not_left_out(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(ControlState, "is_deserted", lambda _: False)  # its map is not fetched
    world, new, nodes = miss_a_join(5, 2)
    asked = world.world.running()[0]
    world.must(asked, r.Meet((new.port.endpoint,)))
    world.run(2.0)
    assert f"{new.port.endpoint} has joined" in world.refused(asked, r.ShowLoss(nodes))


def test_no_recovery_starts_from_a_map_that_is_older_than_that_of_a_remaining_member(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = formed(5)
    *gone, ahead, behind = world.machines
    world.world.crash(behind, "kept")
    world.must(ahead, SetSetting("color", "red"))
    world.run_until(world.is_agreed)
    nodes = lose(world, gone)
    send = world.world._send

    def send_no_map(*arguments: Any) -> None:
        if not isinstance(decode_message(arguments[-1]), MapReply):
            send(*arguments)

    monkeypatch.setattr(world.world, "_send", send_no_map)
    world.world.start(behind)
    world.run(30.0)
    assert "has a newer map" in world.refused(behind, r.ShowLoss(nodes))


def test_a_map_that_arrives_during_the_survey_adds_no_member_that_was_not_asked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    world = formed(5)
    *gone, ahead, behind = world.machines
    world.world.crash(behind, "kept")
    new = world.world.add(world.options)
    world.meet(new)
    nodes = lose(world, [*gone, new])[:-1]
    send, held = world.world._send, []

    def hold_maps(*arguments: Any) -> None:
        if isinstance(decode_message(arguments[-1]), MapReply):
            held.append(arguments)
        else:
            send(*arguments)

    monkeypatch.setattr(world.world, "_send", hold_maps)
    world.world.start(behind)
    world.run(30.0)
    held.clear()
    world.run_until(lambda: bool(held))
    monkeypatch.undo()
    send(*held[0])
    world.world.pause(ahead, 0.3)
    text = world.refused(behind, AcceptLoss(nodes, map_of(ahead).epoch))
    assert "members have changed" in text
    assert f"{new.port.endpoint} does not answer" in world.refused(behind, r.ShowLoss(nodes))


def test_a_lost_node_that_no_remaining_map_knows_serves_nothing_when_it_returns() -> None:
    world, new, nodes = miss_a_join(5, 2, is_new_lost=True)
    asked, former = world.world.running()[0], new.node
    assert "leave it out" in world.refused(asked, r.ShowLoss(nodes))
    accept(world, asked, nodes[:-1])
    world.world.start(new)
    world.run_until(lambda: new.node != former)
    assert new.map is None


def test_recovery_waits_for_a_possible_election() -> None:
    world = with_keys(3)
    (node,) = lose(world, [world.machines[0]])
    for machine in world.machines[1:]:
        world.world.crash(machine, "kept")
    for machine in world.machines[1:]:
        world.world.start(machine)
    text = world.refused(world.machines[1], AcceptLoss((node,), 99))
    assert "may elect one; try again" in text or "has changed since" in text


@pytest.mark.parametrize("is_loss", [True, False])
def test_a_node_that_has_just_started_does_not_replace_a_running_voter(is_loss: bool) -> None:
    world = formed(2)
    follower, voter = sorted(world.machines, key=lambda machine: machine.state.log.is_leader)
    assert voter.node is not None
    nodes, epoch = (voter.node,), map_of(voter).epoch
    world.world.crash(follower, "kept")
    world.world.start(follower)
    request = AcceptLoss(nodes, epoch) if is_loss else r.AcceptOldCopies(nodes)
    assert "has just started" in world.refused(follower, request)
    world.run_until(world.is_agreed)


def test_halves_that_were_both_recovered_stay_apart() -> None:
    world = with_keys(4)
    halves = world.machines[:2], world.machines[2:]
    world.network.divide({machine.port.number for machine in halves[0]})
    world.run(60.0)
    for half, other in (halves, halves[::-1]):
        nodes = tuple(machine.node for machine in other if machine.node is not None)
        accept(world, half[0], nodes)
    world.run(10.0)
    world.network.heal()
    world.run(60.0)
    clusters = [{map_of(machine).cluster for machine in half} for half in halves]
    assert [len(found) for found in clusters] == [1, 1]
    assert clusters[0] != clusters[1]


def recover_alone(count: int, options: ControlOptions | None = None) -> CalmWorld:
    """The last node is cut off, and declares the others lost."""
    world = with_keys(count, options)
    *majority, alone = world.machines
    world.network.divide({alone.port.number})
    world.run_until(lambda: len(alone.state.live_members()) == 1, 90.0)
    world.run(20.0)
    accept(world, alone, tuple(machine.state.own_id for machine in majority))
    return world


@pytest.mark.parametrize("has_missed_removal", [False, True])
def test_a_restarted_node_stays_if_its_cluster_has_removed_the_other_side(
    has_missed_removal: bool,
) -> None:
    world = recover_alone(5)
    *others, restarted, alone = world.machines
    asked = others[0]
    node = restarted.node
    if has_missed_removal:
        world.world.crash(restarted, "kept")
    accept(world, asked, (alone.state.own_id,))
    world.run(2.0)
    if not has_missed_removal:
        world.world.crash(restarted, "kept")
    world.network.heal()
    restarted.options = evolve(restarted.options, seeds=(alone.port.endpoint,))
    for machine in others:
        world.world.pause(machine, 1.0)
    world.world.start(restarted)
    world.run(20.0)
    assert restarted.node == node
    assert map_of(restarted).cluster == map_of(asked).cluster != map_of(alone).cluster


@pytest.mark.parametrize("is_restarted", [True, False])
def test_the_lost_side_leaves_after_a_long_network_partition(is_restarted: bool) -> None:
    swim = SwimOptions(join_attempts_max=2, dead_retention_s=5.0, reconnect_interval_s=5.0)
    world = recover_alone(4, ControlOptions(swim=swim))
    *majority, alone = world.machines
    for machine in majority if is_restarted else ():
        world.world.crash(machine, "kept")
        world.world.start(machine)
    world.run(20.0)
    for machine in majority:
        assert machine.map is not None and len(machine.state.swim.members()) == 3
    world.network.heal()
    world.run_until(lambda: all(machine.map is None for machine in majority), 60.0)
    assert alone.map is not None


def test_the_lost_side_leaves_if_it_last_saw_the_remaining_node_stop() -> None:
    world = with_keys(4)
    *majority, alone = world.machines
    world.must(alone, r.Leave())
    world.world.crash(alone, "kept")
    world.run(5.0)
    world.network.divide({alone.port.number})
    world.world.start(alone)
    world.run(150.0)
    accept(world, alone, tuple(machine.state.own_id for machine in majority))
    world.run(150.0)
    assert all(machine.map is not None for machine in majority)
    world.network.heal()
    world.run_until(lambda: all(machine.map is None for machine in majority), 60.0)
    assert alone.map is not None


def test_an_empty_node_at_the_address_of_a_stopped_member_is_left_alone() -> None:
    """It may be meant for another cluster."""
    world = with_keys(3)
    world.world.is_honest = False
    first, _, stopped = world.machines
    members = set(map_of(first).members)
    world.must(stopped, r.Leave())
    world.world.crash(stopped, "kept")
    world.run(60.0)
    stopped.disk = CrashableFileSystem()
    stopped.data.keys.clear()
    world.world.start(stopped)
    world.run(40.0)
    assert stopped.map is None and set(map_of(first).members) == members
    world.must(stopped, r.Form())


def test_the_lost_side_leaves_although_it_has_removed_one_of_its_own_members() -> None:
    world = recover_alone(5)
    *majority, alone = world.machines
    *remaining, gone = sorted(majority, key=lambda machine: machine.state.own_id)
    node = gone.state.own_id
    world.world.crash(gone, "kept")
    world.run_until(lambda: len(remaining[0].state.live_members()) == 3, 90.0)
    accept(world, remaining[0], (node,))
    world.run(2.0)
    world.network.heal()
    world.run_until(lambda: all(machine.map is None for machine in remaining), 120.0)
    assert alone.map is not None


def test_a_node_stays_if_the_other_side_has_replaced_the_removed_members() -> None:
    world = recover_alone(3)
    asked, other, alone = world.machines
    node, removed = asked.node, alone.state.own_id
    accept(world, asked, (removed,))
    new = world.world.add(world.options)
    world.network.divide({alone.port.number, new.port.number})
    world.must(new, r.Meet((alone.port.endpoint,)))
    world.run_until(lambda: new.map is not None)
    world.world.crash(alone, "kept")
    world.run(20.0)
    accept(world, new, (removed,))
    for machine in (asked, other):
        world.world.crash(machine, "kept")
    world.network.heal()
    asked.options = evolve(asked.options, seeds=(new.port.endpoint,))
    world.world.start(asked)
    world.run(20.0)
    assert asked.node == node and asked.map is not None


def abandon_recovery(world: CalmWorld, asked: SimulatedMachine, nodes: tuple[NodeId, ...]) -> None:
    """The asked node recovers the cluster, and crashes before another node follows it."""
    world.run(15.0)
    epoch = world.must(asked, r.ShowLoss(nodes)).epoch
    answers: list[r.Answer] = []

    def cut(answer: r.Answer) -> None:
        answers.append(answer)
        world.network.divide({asked.port.number})

    world.world.ask(asked, AcceptLoss(nodes, epoch), cut)
    world.run_until(lambda: bool(answers))
    assert isinstance(answers[0], r.Done)
    world.world.crash(asked, "kept")
    world.network.heal()


def test_a_node_that_crashed_during_its_recovery_yields_to_the_next_recovery() -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[:3])
    first, second = world.machines[3:]
    assert first.node is not None
    abandon_recovery(world, first, nodes)
    world.run(40.0)
    accept(world, second, (*nodes, first.node))
    former = first.node
    world.world.start(first)
    assert first.map is None, "no member of its cluster has answered"
    world.run_until(lambda: first.node != former, 60.0)
    assert first.map is None


def test_an_abandoned_recovery_ends_if_the_old_cluster_has_gone_on() -> None:
    world = with_keys(5)
    *gone, first, kept = world.machines
    former = first.state.own_id
    abandon_recovery(world, first, lose(world, gone))
    for machine in gone:
        world.world.start(machine)
    world.run(30.0)
    accept(world, kept, (former,))
    world.world.start(first)
    world.run_until(lambda: first.node != former)


def test_no_node_yields_to_an_abandoned_recovery_while_the_other_members_are_down() -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[:3])
    back, first, second = world.machines[2:]
    former, kept = first.node, back.node
    assert former is not None
    abandon_recovery(world, first, nodes)
    world.world.start(back)
    world.run(40.0)
    accept(world, second, (*nodes[:2], former))
    world.run_until(world.is_agreed)
    lose(world, [second])
    world.world.start(first)
    world.run(20.0)
    back.state.swim.join((first.port.endpoint,), world.network.now)  # as with `seeds`
    world.run(20.0)
    assert back.node == kept
    world.world.start(second)
    world.run_until(lambda: first.node != former, 60.0)
    assert back.node == kept and map_of(back).cluster == map_of(second).cluster


def test_an_abandoned_recovery_ends_although_the_other_member_has_a_new_address() -> None:
    world = with_keys(5)
    nodes = lose(world, world.machines[:3])
    first, second = world.machines[3:]
    former = first.node
    assert former is not None
    abandon_recovery(world, first, nodes)
    world.run(40.0)
    accept(world, second, (*nodes, former))
    new, moved = world.world.add(world.options), world.world.add(world.options)
    world.world.crash(moved, "kept")
    world.must(new, r.Meet((second.port.endpoint,)))
    world.run_until(world.is_agreed)
    world.world.crash(second, "kept")
    moved.disk = second.disk
    world.world.start(moved)
    world.run(60.0)
    first.options = evolve(first.options, seeds=(new.port.endpoint,))
    world.world.start(first)
    world.run_until(lambda: first.node != former, 120.0)


def test_the_recovery_of_a_removed_node_expels_no_node_that_joined_later() -> None:
    world = with_keys(3)
    *kept, removed = world.machines
    assert removed.node is not None
    abandon_recovery(world, removed, lose(world, kept))
    for machine in kept:
        world.world.start(machine)
    world.run(40.0)
    accept(world, kept[0], (removed.node,))
    new = world.world.add(world.options)
    world.meet(new)
    former = new.node
    world.network.divide({new.port.number, removed.port.number})
    world.run(40.0)
    removed.options = evolve(removed.options, seeds=(new.port.endpoint,))
    world.world.start(removed)
    world.run(20.0)
    assert new.node == former


def test_nodes_of_an_empty_cluster_can_all_be_reset() -> None:
    world = CalmWorld(5)
    world.meet()
    for machine in world.machines:
        former = machine.node
        world.must(machine, r.Reset())
        assert machine.node != former and machine.map is None


@pytest.mark.parametrize("has_majority", [True, False])
def test_a_lost_node_learns_of_its_removal_from_unknown_members(has_majority: bool) -> None:
    world = with_keys(4)
    first, second, *others = world.machines
    gone = [first] if has_majority else [first, *others]
    nodes = lose(world, gone)
    former, cluster = first.disk, map_of(second).cluster
    accept(world, second, nodes)
    world.run_until(lambda: set(nodes) <= set(map_of(second).removed))
    world.run(10.0)  # until other members vote
    for machine in others:
        if machine.process is not None:
            nodes = lose(world, [machine])
            accept(world, second, nodes)
        replace_disk(world, machine)
        world.must(machine, r.Meet((second.port.endpoint,)))
        world.run_until(world.is_agreed)
        world.run(10.0)
    nodes = lose(world, [second])
    accept(world, others[0], nodes)
    replace_disk(world, second)
    world.must(second, r.Meet((others[0].port.endpoint,)))
    world.run_until(world.is_agreed)

    assert (map_of(second).cluster == cluster) == has_majority
    first.disk = former
    world.world.start(first)
    node = first.node
    world.run_until(lambda: first.node != node, 60.0)
    assert first.map is None


def test_machines_with_new_disks_wait_for_the_recovery() -> None:
    world = with_keys(5)
    gone, asked = world.machines[:3], world.machines[3]
    nodes = lose(world, gone)
    for machine in gone:
        replace_disk(world, machine)
        world.must(machine, r.Meet((asked.port.endpoint,)))
    world.run(15.0)
    assert all(machine.map is None for machine in gone)
    accept(world, asked, nodes)
    world.run_until(lambda: world.is_agreed() and len(map_of(asked).members) == 5, 60.0)


@pytest.mark.parametrize("is_lost", [True, False], ids=["lost", "old copies"])
@pytest.mark.parametrize("delay_s", [0.0, 0.001, 0.002])
def test_two_nodes_that_are_asked_at_once_do_not_recover_separately(
    delay_s: float, is_lost: bool
) -> None:
    world = formed(5)
    nodes, left = lose(world, world.machines[:3]), world.machines[3:]
    world.run(15.0)
    former, epoch = map_of(left[0]).cluster, world.must(left[0], r.ShowLoss(nodes)).epoch
    request = AcceptLoss(nodes, epoch) if is_lost else r.AcceptOldCopies(nodes)
    for machine in left:
        world.world.ask(machine, request)
        world.run(delay_s)
    world.run(10.0)
    assert world.is_agreed()
    if map_of(left[0]).cluster == former:
        world.must(left[0], request)


@pytest.mark.parametrize("is_asked", [True, False])
def test_only_the_survey_keeps_two_nodes_from_recovering_separately(
    is_asked: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if not is_asked:
        monkeypatch.setattr(
            Recovery, "_check_remaining", lambda self, survey, current, waits: None
        )
    world = with_keys(5)
    nodes = lose(world, world.machines[:3])
    left = world.machines[3:]
    world.run(15.0)
    epoch = world.must(left[0], r.ShowLoss(nodes)).epoch
    former = map_of(left[0]).cluster
    world.network.divide({left[0].port.number})
    for machine in left:
        world.world.ask(machine, AcceptLoss(nodes, epoch))
    world.run(10.0)
    clusters = {map_of(machine).cluster for machine in left}
    assert clusters == {former} if is_asked else len(clusters - {former}) == 2


def test_a_lost_node_that_still_has_keys_is_not_added_again() -> None:
    world = with_keys(3)
    member, _, lost = world.machines
    nodes = lose(world, [lost])
    accept(world, member, nodes)
    world.world.start(lost)
    world.run_until(lambda: lost.node not in nodes)
    world.must(member, r.Meet((lost.port.endpoint,)))
    world.run(5.0)
    assert len(map_of(member).members) == 2
    assert "empty directory" in world.refused(lost, r.Meet((member.port.endpoint,)))
    join = r.Meet((lost.port.endpoint,), needs_answer=True)
    assert "empty directory" in world.refused(member, join)


def test_a_node_with_copies_that_has_lost_its_id_is_not_added() -> None:
    world = with_keys(3)
    asked, _, orphan = world.machines
    members = map_of(asked).members.keys()
    world.world.crash(orphan, "kept")
    orphan.disk, orphan.data.former_copies = CrashableFileSystem(), [ALL_SLOTS]
    world.world.start(orphan)
    world.run(60.0)
    assert map_of(asked).members.keys() == members


def test_a_proposal_with_a_claim_per_copy_does_not_stay_in_the_journal() -> None:
    world = CalmWorld(1)
    (machine,) = world.machines
    machine.data.keys, machine.data.former_copies = {0: 1}, list(ALL_SLOTS.pieces(3))
    world.must(machine, r.Form())
    world.run(1.0)
    world.world.crash(machine, "dropped")
    kinds = {record.kind for record in newest_content(machine.disk, None).records}
    assert RecordKind.BOOTSTRAP_COMMITTED not in kinds
    world.world.start(machine)
    world.must(machine, SetSetting("color", "blue"))
    assert [p.slots for p in map_of(machine).partitions.values()] == machine.data.former_copies


def test_a_loss_of_writes_is_not_accepted_after_the_map_has_changed() -> None:
    world = with_keys(5)
    asked, nodes = world.machines[0], lose(world, world.machines[3:])
    shown = world.must(asked, r.ShowLoss(nodes))
    safe = next(p for p in map_of(asked).partitions.values() if not set(nodes) <= set(p.voters))
    world.must(asked, ReportVoters((VoterReport(safe.number, (*nodes, asked.node), 9),)))
    assert "look again" in world.refused(asked, AcceptLoss(nodes, shown.epoch))
    accept(world, asked, nodes)


def test_the_log_can_be_recovered_after_most_voters_were_reset() -> None:
    world = CalmWorld(3)
    world.meet()
    *gone, kept = sorted(world.machines, key=lambda machine: machine.state.log.is_leader)
    nodes = tuple(machine.node for machine in gone)
    for machine in gone:
        world.world.ask(machine, r.Reset())
    world.run(20.0)
    assert set(map_of(kept).removed) == set(nodes)
    assert "A new cluster continues" in accept(world, kept, nodes)
    world.must(kept, SetSetting("color", "blue"))


def test_votes_in_partitions_survive_a_compaction_and_a_recovery() -> None:
    world = formed(3)
    asked, vote = world.machines[2], JournalRecord(1, 5, None, "boot")
    saves = asked.state.outbox.saves
    saves.add((asked.state.groups.add([vote]),))
    saves.is_failing = True  # the next input compacts the journal
    world.must(asked, r.ForceSync())
    saves.is_failing = False
    world.run(1.0)
    world.world.crash(asked, "dropped")
    world.world.start(asked)
    world.run(5.0)
    accept(world, asked, lose(world, world.machines[:2]))
    assert asked.state.groups.by_group == {1: vote}


def recover_from_an_older_map() -> tuple[CalmWorld, SimulatedMachine, NodeId]:
    """Returns a running member whose map is newer than the recovery, and a node that is down."""
    world = formed(3)
    behind, ahead, down = world.machines
    nodes = ahead.state.own_id, down.state.own_id
    world.network.divide({behind.port.number})
    world.run(5.0)
    for number in range(9):
        world.must(ahead, SetSetting("color", str(number)))
    lose(world, [ahead, down])
    world.must(behind, r.AcceptOldCopies(nodes))
    world.network.heal()
    world.world.start(ahead)
    world.run(30.0)
    return world, ahead, nodes[1]


def test_a_node_does_not_follow_a_recovery_that_lacks_changes_of_its_map() -> None:
    _, ahead, _ = recover_from_an_older_map()
    assert not map_of(ahead).continues and map_of(ahead).settings["color"] == "8"


def test_an_older_copy_does_not_answer_the_survey_for_a_remaining_member() -> None:
    world = formed(5, is_stop_expected=True)
    *gone, asked, copied = world.machines
    copy = copied.disk.crash_clone(copied.rng, "kept")
    world.world.crash(copied, "kept")
    world.world.start(copied)
    world.run(5.0)
    nodes = lose(world, gone)
    world.world.crash(copied, "kept")
    copied.disk = copy
    world.world.start(copied)
    assert "does not answer" in world.refused(asked, r.ShowLoss(nodes))


@pytest.mark.parametrize("is_valid", [True, False], ids=["unconfirmed", "invalid"])
def test_a_node_follows_only_a_valid_map_of_the_cluster_that_the_sender_is_in(
    is_valid: bool,
) -> None:
    world = formed(3)
    world.world.is_honest = False
    sender, receiver, _ = world.machines
    current = map_of(receiver)
    successor = replace(
        current,
        cluster=ClusterId("00000000-0000-4000-8000-000000000000"),
        continues=(Predecessor(current.cluster, current.epoch),),
        replicas=current.replicas if is_valid else 0,
    )
    sender.state.outbox.send(receiver.port.endpoint, ClusterRecovered(successor))
    world.run(5.0)
    assert map_of(receiver).cluster == current.cluster
    assert receiver.state.outbox.counts["messages_refused_map"] == (not is_valid)


def test_a_member_that_leads_another_cluster_prevents_a_recovery() -> None:
    world, ahead, down = recover_from_an_older_map()
    for request in (r.ShowLoss((down,)), AcceptLoss((down,), 99), r.AcceptOldCopies((down,))):
        assert "has left this cluster" in world.refused(ahead, request)
