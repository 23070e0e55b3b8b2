"""A restarted node serves quickly, unless its data directory is an older copy."""

import pytest

from cluster.identity import NodeId
from cluster.metadata import libraries, start_history
from cluster.metadata.commands import AcceptLoss, SetSetting
from cluster.metadata.voters import voters_wanted
from cluster.requests import AcceptOldCopies, ForceSync, Form, Leave, Meet
from tests.cluster.control.calm_world import (
    CalmWorld,
    formed,
    map_of,
    reset_checkers,
    restart,
    restart_all,
    restore,
)
from tests.sim.cluster_checkers import LogsMatch, OneLeaderPerTerm, OneMapPerEpoch
from tests.sim.cluster_world import SimulatedMachine


def set_back(world: CalmWorld, machine: SimulatedMachine) -> None:
    world.world.crash(machine, "kept")
    copy = machine.disk.crash_clone(machine.rng, "kept")
    world.world.start(machine)
    world.run(5.0)
    world.world.crash(machine, "kept")
    machine.disk = copy
    world.world.start(machine)


def test_an_older_copy_is_refused_at_every_start() -> None:
    world = formed(is_stop_expected=True)
    victim = world.machines[1]
    set_back(world, victim)
    for _ in range(10):
        world.run(3.0)
        assert victim.process is None and victim.map is None
        assert "older copy" in victim.stopped_for and "--accept-old-copy" in victim.stopped_for
        assert "name all restored nodes" in victim.stopped_for
        world.world.start(victim)


def test_an_older_copy_is_refused_after_all_nodes_have_restarted() -> None:
    world = formed(is_stop_expected=True)
    victim = world.machines[1]
    set_back(world, victim)
    world.run(3.0)
    for other in (world.machines[0], world.machines[2]):
        world.world.crash(other, "dropped")
    for machine in world.machines:
        world.world.start(machine)
    world.run(8.0)
    assert "older copy" in victim.stopped_for
    assert [machine.process is None for machine in world.machines] == [False, True, False]


def test_an_accepted_copy_serves_and_votes_again() -> None:
    world = formed(is_stop_expected=True)
    victim, other = world.machines[1], world.machines[0]
    set_back(world, victim)
    world.run(3.0)
    assert victim.node is not None
    world.must(other, AcceptOldCopies((victim.node,)))
    world.world.start(victim)
    world.run_until(lambda: victim.map is not None and world.is_agreed())
    world.must(victim, SetSetting("auto-rebalance", "no"))

    def is_voter() -> bool:
        assert victim.process is not None and victim.node is not None
        return victim.node in victim.state.log.status.voters

    world.run_until(is_voter, within_s=60.0)
    world.run(5.0)
    assert victim.process is not None
    assert not map_of(other).members[victim.node].is_set_back
    restart(world, victim)
    world.run_until(lambda: victim.map is not None)


def test_accepting_a_copy_does_not_stop_a_running_node() -> None:
    world = formed()
    victim = world.machines[1]
    assert victim.node is not None
    world.must(world.machines[0], AcceptOldCopies((victim.node,)))
    world.run_until(lambda: world.is_agreed() and map_of(victim).members[victim.node].start > 0)
    assert victim.stopped_for == ""


def test_a_restart_is_never_refused() -> None:
    world = formed()
    for mode in ("kept", "dropped"):
        for machine in world.machines:
            for pause_s in (0.0, 0.01, 0.5, 2.0):
                world.world.crash(machine, mode)
                world.world.start(machine)
                world.run(pause_s)
        for pause_s in (0.0, 0.2, 3.0):
            for machine in world.machines:
                world.world.crash(machine, mode)
            for machine in world.machines:
                world.world.start(machine)
            world.run(pause_s)
        world.run_until(world.is_agreed)
    assert [machine.stopped_for for machine in world.machines] == [""] * 3


def follower_of(world: CalmWorld) -> SimulatedMachine:
    return next(m for m in world.machines if m.process and not m.state.log.is_leader)


def test_a_restarted_node_serves_when_the_map_has_its_start_or_after_a_timeout() -> None:
    world = formed()
    machine = follower_of(world)
    restart(world, machine)
    assert machine.map is None
    world.run(0.2)
    assert machine.process is not None and machine.node is not None
    assert map_of(machine).members[machine.node].start == machine.process.start
    for other in world.machines:
        world.world.crash(other, "kept")
    world.world.start(machine)
    world.run(4.9)
    assert machine.map is None
    world.run(0.2)
    assert machine.map is not None


@pytest.mark.parametrize("is_leader", [False, True])
def test_an_older_copy_is_refused_though_the_last_start_was_short(is_leader: bool) -> None:
    world = formed(is_stop_expected=True)
    follower = follower_of(world)
    victim = (
        follower
        if not is_leader
        else next(m for m in world.machines if m.process and m.state.log.is_leader)
    )
    world.world.crash(victim, "kept")
    copy = victim.disk.crash_clone(victim.rng, "kept")
    world.world.start(victim)
    world.run_until(lambda: victim.map is not None)
    world.run(0.6)
    world.world.crash(victim, "kept")
    victim.disk = copy
    world.world.start(victim)
    while victim.process is not None:
        assert victim.map is None
        world.run(0.1)
    assert "older copy" in victim.stopped_for


def test_a_pause_of_the_process_does_not_use_up_its_timeouts() -> None:
    world = formed(is_stop_expected=True)
    victim = follower_of(world)
    set_back(world, victim)
    world.world.pause(victim, 20.0)
    while victim.process is not None:
        assert victim.map is None
        world.run(0.1)
    assert "older copy" in victim.stopped_for


def test_an_older_copy_and_a_lagging_voter_wait_for_a_slow_voter() -> None:
    """Only the slow one has the later start. An election without it would discard that entry."""
    world = formed(is_stop_expected=True)
    slow, victim, lagging = sorted(world.machines, key=lambda it: not it.state.log.is_leader)
    world.world.crash(lagging, "kept")
    world.run_until(lambda: len(slow.state.live_members()) == 2, within_s=60.0)
    set_back(world, victim)
    world.world.pause(slow, 4.5)
    world.world.start(lagging)
    assert not world.network.run_for(4.4, lambda: has_leader([victim, lagging]))
    world.run(5.0)
    assert "older copy" in victim.stopped_for


def has_leader(machines: list[SimulatedMachine]) -> bool:
    return any(machine.process and machine.state.log.is_leader for machine in machines)


def test_an_older_copy_stops_although_the_members_fail_after_it_got_their_map() -> None:
    world = formed(is_stop_expected=True)
    victim = follower_of(world)
    set_back(world, victim)
    epoch = victim.state.map.epoch
    while victim.state.map.epoch == epoch:
        world.run(0.001)
    for other in world.machines:
        if other is not victim:
            world.world.crash(other, "kept")
    assert not world.network.run_for(20.0, lambda: victim.map is not None)
    assert "older copy" in victim.stopped_for


def test_an_accepted_copy_does_not_vote_while_it_is_a_voter() -> None:
    """It may have voted in a later term already."""
    world = formed(is_stop_expected=True)
    leader, victim, other = sorted(world.machines, key=lambda it: not it.state.log.is_leader)
    set_back(world, victim)
    world.run_until(lambda: len(other.state.live_members()) == 2, within_s=60.0)
    world.world.ask(leader, AcceptOldCopies((victim.node,)))
    assert world.network.run_for(1.0, lambda: map_of(leader).members[victim.node].is_set_back)
    world.network.divide({other.port.number})  # it misses the entry that removes the voter
    world.world.start(victim)
    world.run_until(lambda: victim.state.map.members[victim.node].is_set_back)
    world.world.crash(leader, "kept")
    world.network.heal()
    assert not world.network.run_for(30.0, lambda: has_leader([victim, other]))
    world.world.start(leader)
    world.run_until(world.is_agreed, within_s=60.0)


def test_a_restarted_voter_does_not_campaign_at_once_against_a_longer_log() -> None:
    """The entries that it lacks may show that its directory is an older copy."""
    world = formed()
    leader, restarted, _ = sorted(world.machines, key=lambda it: not it.state.log.is_leader)
    world.world.crash(restarted, "kept")
    world.must(leader, SetSetting("missed", "yes"))
    world.world.crash(leader, "kept")
    world.run(30.0)
    world.world.start(restarted)
    assert not world.network.run_for(0.9, lambda: restarted.state.log.status.role != "follower")


@pytest.mark.parametrize("count", [3, 5])
@pytest.mark.parametrize("restarts_all", [False, True])
def test_a_restart_does_not_wait_for_the_election_timeout(count: int, restarts_all: bool) -> None:
    world = formed(count)
    stopped = [m for m in world.machines if restarts_all or m.state.log.is_leader]
    for machine in stopped:
        world.world.crash(machine, "kept")
    for machine in stopped:
        world.run(0.07)
        world.world.start(machine)
    world.run_until(world.is_agreed, within_s=1.0)


@pytest.mark.parametrize("count", [1, 2])
def test_no_copy_is_accepted_for_a_running_voter_that_the_log_needs(count: int) -> None:
    world = CalmWorld(count)
    voter = world.machines[0]
    world.must(voter, Form())
    world.meet()
    for asked in world.machines:
        assert "is running" in world.refused(asked, AcceptOldCopies((voter.node,)))


def test_a_node_that_does_not_know_the_voters_accepts_no_copy_for_a_running_node() -> None:
    world = formed(2)
    asked, voter = sorted(world.machines, key=lambda it: it.state.log.is_leader)
    restart(world, asked)
    assert world.network.run_for(1.0, lambda: len(asked.state.live_members()) == 2)
    assert "is running" in world.refused(asked, AcceptOldCopies((voter.node,)))


def restore_rolling_backups(world: CalmWorld) -> tuple[NodeId, ...]:
    """Leaves all machines stopped, with disks from a rolling restart. Returns their ids."""
    nodes = tuple(machine.node for machine in world.machines)
    copies = []
    for machine in world.machines:
        world.world.crash(machine, "kept")
        copies.append(machine.disk.crash_clone(machine.rng, "kept"))
        world.world.start(machine)
        world.run(5.0)
    for machine, copy in zip(world.machines, copies, strict=True):
        world.world.crash(machine, "kept")
        machine.disk = copy
    return nodes


@pytest.mark.parametrize("count", [2, 3, 5])
def test_backups_from_a_rolling_restart_are_accepted_together(count: int) -> None:
    world = formed(count, is_stop_expected=True)
    partitions = map_of(world.machines[0]).partitions
    *old_nodes, _ = restore_rolling_backups(world)
    *old, newest = world.machines
    for machine in world.machines if count > 2 else [newest]:
        world.world.start(machine)
    world.run(30.0)
    assert world.world.running() == [newest]
    if count > 3:
        assert "does not answer" in world.refused(newest, AcceptOldCopies(tuple(old_nodes[1:])))
    for _ in range(2):  # the answer may be lost
        world.must(newest, AcceptOldCopies(tuple(old_nodes)))
    for machine in old:
        world.world.start(machine)
        world.run(1.0)
    world.run(10.0)
    assert world.world.running() == world.machines and world.is_agreed()
    assert len(newest.state.log.status.voters) == voters_wanted([("", "", "")] * count)
    current = map_of(newest)
    assert all(current.members[node].set_backs for node in old_nodes)
    assert all(current.partitions[n].voters == one.voters for n, one in partitions.items())


@pytest.mark.parametrize("count", [3, 5])
def test_copies_that_start_one_by_one_follow_a_node_that_joined_later(count: int) -> None:
    world = formed(count)
    old, nodes = list(world.machines), tuple(machine.node for machine in world.machines)
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in old]
    world.meet(new := world.world.add(world.options))
    world.run(10.0)
    for machine, copy in zip(old, copies, strict=True):
        world.world.crash(machine, "kept")
        machine.disk = copy
    world.run_until(lambda: len(new.state.live_members()) == 1, within_s=300.0)
    world.must(new, AcceptOldCopies(nodes))
    for machine in old:
        world.world.start(machine)
        world.run_until(world.is_agreed, within_s=120.0)
    assert [map_of(machine).cluster for machine in old] == [map_of(new).cluster] * count


def accept_copies_from_long_ago(world: CalmWorld, *, is_known: bool) -> SimulatedMachine:
    """Restores and accepts `world.machines`, which stay down. Returns the node that was asked."""
    if is_known:
        world.meet(asked := world.world.add(world.options))
        world.run(10.0)
    nodes = tuple(machine.node for machine in world.machines)
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in world.machines]
    if not is_known:
        world.meet(asked := world.world.add(world.options))
    for _ in range(8):  # the copies do not reach this epoch by themselves
        world.run(5.0)
        restart(world, world.machines[0])
    world.run(5.0)
    for machine, copy in zip(world.machines, copies, strict=True):
        world.world.crash(machine, "kept")
        machine.disk = copy
    world.run_until(lambda: len(asked.state.live_members()) == 1, within_s=300.0)
    world.run(world.options.leaderless_s)
    world.must(asked, AcceptOldCopies(nodes))
    world.must(asked, libraries.command_for({}, {"a": b"code"}))  # rewrites the settings
    reset_checkers(world)
    return asked


def serve_without(world: CalmWorld, asked: SimulatedMachine, *, stopped: int = 0) -> None:
    """Lets the copies elect a leader, and stops some of them, before the asked node returns."""
    world.world.crash(asked, "kept")
    for machine in world.machines:
        world.world.start(machine)
    world.run_until(world.is_agreed)
    for machine in world.machines[:stopped]:
        world.world.crash(machine, "kept")
    world.run(60.0)
    world.world.start(asked)
    world.run(60.0)


@pytest.mark.parametrize("is_known", [False, True])
def test_copies_that_have_served_as_a_cluster_do_not_follow_the_recovery(is_known: bool) -> None:
    world = formed()
    first, *others = world.machines
    cluster = map_of(first).cluster
    asked = accept_copies_from_long_ago(world, is_known=is_known)
    lines: list[str] = []
    world.network.print_line = lines.append
    serve_without(world, asked)
    for machine in others:
        world.world.crash(machine, "kept")
    for _ in range(2):
        world.run(60.0)
        assert map_of(first).cluster == cluster
        restart(world, first)
    assert sum("recovered from another history" in line for line in lines) == 4


@pytest.mark.parametrize("stopped", [1, 2, 3])
def test_copies_that_have_served_and_stopped_do_not_follow_the_recovery(stopped: int) -> None:
    world = formed()
    cluster = map_of(world.machines[0]).cluster
    asked = accept_copies_from_long_ago(world, is_known=True)
    serve_without(world, asked, stopped=stopped)
    for machine in world.machines[:stopped]:
        world.world.start(machine)
        world.run(30.0)
    assert {map_of(machine).cluster for machine in world.machines} == {cluster}


def test_copies_that_have_served_before_they_were_accepted_do_not_follow() -> None:
    world = formed(is_stop_expected=True)
    *old, newest = world.machines
    nodes = tuple(machine.node for machine in old)
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in old]
    restart_all(world, 2 * world.machines)
    restore(world, copies)
    for machine in old:
        world.world.start(machine)
    world.run_until(world.is_agreed)
    world.world.start(newest)
    world.run(40.0)
    assert world.world.running() == [newest]
    world.must(newest, AcceptOldCopies(nodes))
    world.world.start(old[0])
    world.run(30.0)
    assert map_of(old[0]).cluster != map_of(newest).cluster


@pytest.mark.parametrize("later_changes", [3, 10])
def test_a_voter_refuses_a_leader_that_lacks_its_committed_entries(later_changes: int) -> None:
    """The copies are of running nodes and have the newer map, so the starts show nothing."""
    world = formed()
    *old, intact = world.machines
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in old]
    for number in range(5):
        world.must(intact, SetSetting("lost", str(number)))
    restore(world, copies)
    world.world.is_honest = False
    for machine in old:
        world.world.start(machine)
    world.run_until(world.is_agreed)
    for number in range(later_changes):
        world.must(old[0], SetSetting("later", str(number)))
    lines: list[str] = []
    world.network.print_line = lines.append
    world.world.start(intact)
    for _ in range(30):
        before = world.network.events_count
        world.run(1.0)
        assert world.network.events_count - before < 1000, "a rejected append is repeated at once"
    assert any("has another history" in line for line in lines)


@pytest.mark.parametrize("refused_starts", [0, 1, 3])
def test_an_accepted_copy_of_a_former_sole_voter_joins_the_log_again(
    refused_starts: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = CalmWorld(3)
    world.world.is_stop_expected = True
    victim, other, _ = world.machines
    world.must(victim, Form())
    node, copy = victim.node, victim.disk.crash_clone(victim.rng, "kept")
    world.meet()
    world.run(30.0)
    restart_all(world, world.machines)
    world.world.crash(victim, "kept")
    victim.disk = copy
    # At each start, the copy elects itself before any node can answer.
    for checker, name in ((OneLeaderPerTerm, "leads"), (LogsMatch, "saved")):
        monkeypatch.setattr(checker, name, lambda *_: None)
    reset_checkers(world)
    for _ in range(refused_starts):
        world.world.start(victim)
        world.run(30.0)
        assert "older copy" in victim.stopped_for
    world.run(30.0)
    world.must(other, AcceptOldCopies((node,)))
    lines: list[str] = []
    world.network.print_line = lines.append
    world.world.start(victim)
    world.run(60.0)
    restart(world, victim)
    world.run(10.0)
    assert world.world.running() == world.machines and world.is_agreed()
    statuses = [machine.state.log.status for machine in world.machines]
    assert sorted(status.role for status in statuses) == ["follower", "follower", "leader"]
    assert len({(status.term, status.applied) for status in statuses}) == 1
    (dropped,) = [line for line in lines if "drops its metadata log" in line]
    assert f"--accept-old-copy {node}" in dropped


@pytest.mark.parametrize("is_graceful", [True, False])
def test_members_ignore_the_newer_map_of_a_copy_from_before_they_joined(
    is_graceful: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    world = CalmWorld(7)
    victim, *intact = world.machines
    world.must(victim, Form())
    copy = victim.disk.crash_clone(victim.rng, "kept")
    restart(world, victim)
    world.run(5.0)
    world.meet()
    world.run(30.0)
    if is_graceful:
        world.must(victim, Leave())
    world.world.crash(victim, "kept")
    world.network.divide({victim.port.number})
    world.run(35.0)
    world.must(intact[0], SetSetting("earlier", "1"))  # map followers learn the new leader
    world.run_until(world.is_agreed)
    victim.disk, before = copy, map_of(intact[0])
    for checker, name in ((OneLeaderPerTerm, "leads"), (LogsMatch, "saved")):
        monkeypatch.setattr(checker, name, lambda *_: None)
    monkeypatch.setattr(OneMapPerEpoch, "map_changed", lambda *_: None)
    reset_checkers(world)
    world.world.is_honest = False
    world.world.start(victim)
    for number in range(before.epoch + 5):
        world.must(victim, SetSetting("alone", str(number)))
    world.network.heal()
    world.run(40.0)
    assert all(machine.map == before for machine in intact)
    statuses = [machine.state.log.status for machine in intact]
    assert "map follower" in {status.role for status in statuses}
    assert all(len(status.voters) > 1 and status.leader != victim.node for status in statuses)
    world.must(intact[0], SetSetting("later", "1"))


def test_an_accepted_copy_from_a_discarded_history_stops() -> None:
    world = formed(is_stop_expected=True)
    victim, *intact = world.machines
    copies = [machine.disk.crash_clone(machine.rng, "kept") for machine in world.machines]
    restart_all(world, world.machines)
    node, discarded = victim.node, victim.disk.crash_clone(victim.rng, "kept")
    restore(world, copies)
    for machine in world.machines:
        world.world.start(machine)
    world.run(10.0)
    world.world.crash(victim, "kept")
    victim.disk = discarded
    world.run(30.0)
    world.must(intact[0], AcceptOldCopies((node,)))
    for _ in range(2):
        world.world.start(victim)
        world.run(30.0)
        assert world.world.running() == intact and "another history" in victim.stopped_for


def test_a_copy_that_is_older_than_the_recorded_starts_follows(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(start_history, "STARTS_MAX", 2)
    world = formed()
    asked = accept_copies_from_long_ago(world, is_known=True)
    starts = [text for name, text in map_of(asked).settings.items() if name.startswith("starts ")]
    assert max(len(text.split()) for text in starts) == 2
    for machine in world.machines:
        world.world.start(machine)
        world.run_until(world.is_agreed)


def test_copies_that_have_served_as_a_cluster_leave_when_they_are_declared_lost() -> None:
    world = formed()
    nodes = tuple(machine.node for machine in world.machines)
    asked = accept_copies_from_long_ago(world, is_known=True)
    serve_without(world, asked)
    world.must(asked, AcceptLoss(nodes, map_of(asked).epoch))
    world.run_until(lambda: all(one.node not in nodes for one in world.machines), within_s=600.0)
    assert not any(node in name for node in nodes for name in map_of(asked).settings)


@pytest.mark.parametrize("count", [1, 2, 3, 5])
def test_copies_that_start_together_follow_a_running_member(count: int) -> None:
    world = formed(count) if count > 1 else CalmWorld(1)
    asked = accept_copies_from_long_ago(world, is_known=True)
    for machine in world.machines:
        world.world.start(machine)
    world.run(20.0)
    assert world.is_agreed() and len(asked.state.live_members()) == count + 1


def test_a_newer_backup_does_not_follow_an_older_one() -> None:
    world = formed(is_stop_expected=True)
    nodes = restore_rolling_backups(world)
    oldest, _, newest = world.machines
    world.world.start(oldest)
    world.run(30.0)
    world.must(oldest, AcceptOldCopies(nodes[1:]))
    lines: list[str] = []
    world.network.print_line = lines.append
    world.world.start(newest)
    world.run(60.0)
    assert map_of(newest).cluster != map_of(oldest).cluster
    assert sum("does not follow" in line for line in lines) == 1


def test_a_node_with_a_newer_map_logs_once_that_it_does_not_follow() -> None:
    world = formed(is_stop_expected=True)
    behind = follower_of(world)
    others = [machine for machine in world.machines if machine is not behind]
    nodes = tuple(machine.node for machine in others)
    world.world.crash(behind, "kept")
    for number in range(5):
        world.must(others[0], SetSetting("color", str(number)))
    world.run(1.0)
    for machine in others:
        world.world.crash(machine, "kept")
    world.world.start(behind)
    world.run(30.0)
    world.must(behind, AcceptOldCopies(nodes))
    lines: list[str] = []
    world.network.print_line = lines.append
    world.world.start(others[0])
    world.run(60.0)
    assert map_of(others[0]).cluster != map_of(behind).cluster
    assert sum("does not follow it" in line for line in lines) == 1


def test_several_copies_are_accepted_only_for_nodes_that_are_down() -> None:
    world = formed()
    nodes = tuple(machine.node for machine in world.machines[1:])
    assert "is alive" in world.refused(world.machines[0], AcceptOldCopies(nodes))


def test_a_leader_that_cannot_write_its_journal_hands_over() -> None:
    """It keeps its old map, so it would not record the second start."""
    world = formed()
    victim, other, leader = sorted(world.machines, key=lambda it: it.state.log.is_leader)
    leader.process.is_saving = leader.state.outbox.saves.is_failing = True  # no write ends
    world.run_until(lambda: not leader.state.log.is_leader, within_s=3.0)
    for _ in range(2):
        restart(world, victim)
        world.run_until(lambda: map_of(other).members[victim.node].start == victim.process.start)


@pytest.mark.parametrize("second", range(4))
def test_a_leader_hands_over_although_a_second_journal_fails(second: int) -> None:
    world = formed(5)
    world.run(30.0)
    *others, leader = sorted(world.machines, key=lambda it: it.state.log.is_leader)
    for machine in (leader, others.pop(second)):
        machine.process.is_saving = machine.state.outbox.saves.is_failing = True
    world.run_until(lambda: any(it.state.log.is_leader for it in others), within_s=10.0)


def test_a_compaction_keeps_the_start_that_the_map_records() -> None:
    world = formed()
    machine = follower_of(world)
    world.network.divide({machine.port.number})
    restart(world, machine)
    saves = machine.state.outbox.saves
    saves.is_failing = True  # the next input compacts the journal
    world.must(machine, ForceSync())
    saves.is_failing = False
    world.run(1.0)
    world.network.heal()
    restart(world, machine)
    world.run_until(world.is_agreed)


@pytest.mark.parametrize("is_alone", [False, True])
def test_an_accepted_copy_that_recovers_the_cluster_serves_and_votes(is_alone: bool) -> None:
    world = formed(5, is_stop_expected=True)
    victim, other, *gone = sorted(world.machines, key=lambda it: it.state.log.is_leader)
    node = victim.node
    set_back(world, victim)
    world.run_until(lambda: len(other.state.live_members()) == 4, within_s=60.0)
    world.must(other, AcceptOldCopies((node,)))
    for machine in gone:
        world.world.crash(machine, "kept")
    world.world.start(victim)
    world.run_until(lambda: victim.state.map.members[node].is_set_back)
    if is_alone:
        world.world.crash(other, "kept")
        gone.append(other)
    world.run(60.0)
    world.must(victim, AcceptLoss(tuple(one.node for one in gone), victim.state.map.epoch))
    world.run_until(world.is_agreed)
    for _ in range(2):
        world.must(world.world.add(world.options), Meet((victim.port.endpoint,)))
    world.run_until(lambda: len(victim.state.log.status.voters) == 3)
    assert map_of(victim).members[node].set_backs == 1
