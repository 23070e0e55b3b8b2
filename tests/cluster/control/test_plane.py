"""A simulated cluster forms, grows, changes its map and removes nodes."""

from cluster import requests as r
from cluster.encoding import encode
from cluster.identity import Endpoint, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.metadata.commands import AssignSlots, RemoveMember, SetConfigEpoch, SetSetting
from cluster.metadata.views import SlotView
from cluster.options import ControlOptions
from cluster.slots import SLOT_COUNT, SlotSet
from tests.cluster.control.calm_world import CalmWorld, formed, map_of
from tests.sim.cluster_world import SimulatedMachine


def node_of(machine: SimulatedMachine) -> NodeId:
    assert machine.node is not None
    return machine.node


def slots_led(asked: SimulatedMachine, by: SimulatedMachine) -> SlotSet:
    return SlotView(map_of(asked)).ranges_of(node_of(by))


def test_five_nodes_form_one_cluster_with_balanced_slots() -> None:
    world = CalmWorld(5)
    world.meet()
    led = [len(slots_led(world.machines[0], machine)) for machine in world.machines]
    assert sum(led) == SLOT_COUNT
    assert max(led) <= 1.2 * SLOT_COUNT / 5


def test_a_late_node_becomes_a_member() -> None:
    world = CalmWorld(3)
    world.meet()
    late = world.world.add(world.options)
    world.meet(late)
    assert node_of(late) in map_of(world.machines[0]).members


def test_a_single_node_forms_on_request_or_by_claiming_all_slots() -> None:
    world = CalmWorld(2)
    told, claiming = world.machines
    world.must(told, r.Form())
    world.must(claiming, AssignSlots(claiming.state.own_id, SlotSet.span(0, SLOT_COUNT - 1)))
    world.run_until(lambda: all(machine.map is not None for machine in world.machines))
    assert map_of(told).cluster != map_of(claiming).cluster
    assert len(slots_led(claiming, claiming)) == SLOT_COUNT


def test_claimed_slots_and_epochs_enter_the_initial_map() -> None:
    world = CalmWorld(3)
    for number, machine in enumerate(world.machines):
        world.must(
            machine,
            AssignSlots(machine.state.own_id, SlotSet.span(number * 5000, number * 5000 + 4999)),
        )
        world.must(machine, SetConfigEpoch(machine.state.own_id, number + 1))
    world.meet()
    for number, machine in enumerate(world.machines):
        expected = SlotSet.span(number * 5000, number * 5000 + 4999)
        assert slots_led(world.machines[0], machine) == expected
        assert map_of(machine).members[node_of(machine)].config_epoch == number + 1


def test_a_restart_remembers_identity_cluster_and_map() -> None:
    world = CalmWorld(3)
    world.meet()
    machine = world.machines[1]
    node, current = node_of(machine), map_of(machine)
    for other in world.machines:
        world.world.crash(other, "dropped")
    world.world.start(machine)
    assert node_of(machine) == node
    world.run(world.options.confirm_s + 0.1)
    assert (map_of(machine).cluster, map_of(machine).epoch) == (current.cluster, current.epoch)


def test_a_minority_keeps_its_map_and_cannot_change_it() -> None:
    world = CalmWorld(5)
    world.meet()
    alone = world.machines[2]
    epoch = map_of(alone).epoch
    world.network.divide({alone.port.number})
    world.run(5.0)
    answer = world.ask(alone, SetSetting("color", "blue"))
    assert isinstance(answer, r.RequestRefused)
    assert map_of(alone).epoch == epoch
    world.must(world.machines[0], SetSetting("color", "green"))
    world.network.heal()
    world.run_until(lambda: map_of(alone).settings.get("color") in ("green", "blue"), 60.0)


def test_a_removed_node_gets_a_new_id_and_ignores_its_seeds() -> None:
    world = CalmWorld(3, options=ControlOptions(seeds=(Endpoint("10.0.0.1", 7400),)))
    asked = world.machines[0]
    world.must(asked, AssignSlots(asked.state.own_id, SlotSet.span(0, SLOT_COUNT - 1)))
    world.run_until(world.is_agreed)
    removed = world.machines[2]
    old = node_of(removed)
    world.must(asked, RemoveMember(old))
    world.run_until(lambda: node_of(removed) != old)
    world.run(30.0)
    world.world.crash(removed, "dropped")
    world.world.start(removed)
    world.run(30.0)
    assert removed.map is None
    assert old not in map_of(asked).members
    world.must(removed, r.Meet((asked.port.endpoint,)))
    world.run_until(world.is_agreed)


def test_a_reset_needs_a_node_without_keys() -> None:
    world = CalmWorld(3)
    fresh = world.world.add(world.options)
    old = node_of(fresh)
    world.must(fresh, r.Reset())
    world.run(0.1)
    assert node_of(fresh) != old
    fresh.data.keys[5] = 1
    assert "containing keys" in world.refused(fresh, r.Reset())
    fresh.data.keys.clear()
    world.meet(world.machines[1], world.machines[2], fresh)
    leaving, others = world.machines[0], [*world.machines[1:], fresh]
    former = node_of(leaving)
    world.must(leaving, r.Reset())
    world.run_until(lambda: all(former not in map_of(m).members for m in others))
    assert node_of(leaving) != former and leaving.map is None
    assert sum(len(slots_led(others[0], machine)) for machine in others) == SLOT_COUNT


def test_nodes_with_seeds_form_a_cluster() -> None:
    seeds = (Endpoint("10.0.0.1", 7400), Endpoint("10.0.0.2", 7400))
    world = CalmWorld(4, options=ControlOptions(seeds=seeds))
    world.run_until(world.is_agreed)


def test_a_shutdown_is_announced() -> None:
    world = CalmWorld(3)
    world.meet()
    leaving, other = world.machines[2], world.machines[0]
    node = node_of(leaving)
    world.must(leaving, r.Leave())
    assert other.process is not None
    current = [member for member in other.state.swim.members() if member.node == node]
    assert [member.status.name for member in current] == ["LEFT"]


def test_the_map_can_change_after_the_leader_has_crashed() -> None:
    world = CalmWorld(5)
    world.meet()
    leaders = [
        machine
        for machine in world.machines
        if machine.process is not None and machine.state.log.status.role == "leader"
    ]
    assert len(leaders) == 1
    world.world.crash(leaders[0], "dropped")
    others = [machine for machine in world.machines if machine is not leaders[0]]
    world.run(5.0)
    done = world.must(others[0], SetSetting("color", "blue"))
    world.run_until(lambda: all(map_of(m).epoch >= done.epoch for m in others))


def test_a_node_that_was_removed_while_it_was_down_gets_a_new_id() -> None:
    world = CalmWorld(3, options=ControlOptions(is_auto_rebalance=False))
    first, _, removed = world.machines
    world.must(first, r.Form())
    world.meet()
    former = node_of(removed)
    world.world.crash(removed, "dropped")
    world.must(first, RemoveMember(former))
    world.world.start(removed)
    world.run_until(lambda: removed.node != former, 60.0)
    assert removed.map is None


def test_a_member_refuses_requests_for_unformed_nodes() -> None:
    world = CalmWorld(1)
    (machine,) = world.machines
    world.must(machine, r.Form())
    assert "already" in world.refused(machine, r.Form())
    assert "config epoch" in world.refused(machine, SetConfigEpoch(node_of(machine), 1))
    for request in (r.DelSlots(SlotSet.span(0, 9)), r.FlushSlots()):
        assert "keys would be lost" in world.refused(machine, request)


def test_an_idle_node_has_few_timers_and_writes_nothing() -> None:
    """Per second: a heartbeat, a probe, and on the leader two Raft heartbeats."""
    world = CalmWorld(3)
    world.meet()
    world.run(20.0)
    before = [(m.process.deadlines, m.process.journal.size_bytes) for m in world.machines]
    world.run(20.0)
    for machine, (deadlines, size) in zip(world.machines, before, strict=True):
        per_second = (machine.process.deadlines - deadlines) / 20.0
        assert per_second < (4.5 if machine.state.log.is_leader else 2.5)
        assert machine.process.journal.size_bytes == size


def test_seeds_of_other_nodes_do_not_bring_a_removed_node_back() -> None:
    seeds = (Endpoint("10.0.0.1", 7400), Endpoint("10.0.0.2", 7400))
    world = CalmWorld(2, options=ControlOptions(seeds=seeds, is_auto_rebalance=False))
    member, removed = world.machines
    world.must(member, r.Form())
    world.run_until(world.is_agreed)
    world.must(member, RemoveMember(node_of(removed)))
    world.run_until(lambda: removed.has_left)
    world.world.crash(member, "kept")
    world.world.start(member)
    new = world.world.add(world.options)
    world.run(70.0)
    assert map_of(member).members.keys() == {member.node, new.node}
    assert removed.map is None
    world.must(member, r.Meet((removed.port.endpoint,)))
    world.run_until(world.is_agreed, 10.0)


def test_a_voter_that_crashed_between_the_records_of_an_abort_drops_its_log() -> None:
    world = CalmWorld(3)
    voter, *others = world.machines
    for machine in others:
        world.world.ask(machine, r.Meet((voter.port.endpoint,)))
    assert world.network.run_for(30.0, lambda: voter.state.log.group is not None)
    for machine in others:
        world.world.crash(machine, "kept")
    world.run(1.0)
    assert voter.process is not None and voter.state.log.map is None
    aborted = Record(RecordKind.BOOTSTRAP_ABORTED, encode(voter.state.log.cluster))
    voter.process.journal.append([aborted])
    world.world.crash(voter, "kept")
    world.world.start(voter)
    assert voter.state.log.cluster is None


def test_a_change_without_a_leader_times_out() -> None:
    """meridian-ctl tells by the code that the change must not be repeated."""
    world = formed()
    for machine in world.machines[1:]:
        world.world.crash(machine, "kept")
    assert world.refused(world.machines[0], SetSetting("color", "red")).startswith("TIMEOUT ")
