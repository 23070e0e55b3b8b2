"""Moves, splits, snapshots and lost nodes: sequences that random histories seldom meet."""

from itertools import repeat

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster.identity import ClusterId
from cluster.metadata.values import Predecessor
from cluster.replication import copies, installs
from cluster.replication.messages import Probe, Release, TakeOver, Vote, VoteRequest
from storage.errors import WriteRefusedError
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.disk import Disk
from tests.sim.replication.engine_disk import EngineDisk
from tests.sim.replication.maps import Maps
from tests.sim.replication.script import Script


def written(*groups: str, **options: object) -> Script:
    """Return a cluster in which A leads, and all replicas have fsynced one key."""
    script = Script(*groups, **options)
    script.elect("A")
    script.write(b"1", need=-1)
    assert script.is_healed()
    return script


def fall_behind(script: Script, name: str) -> None:
    """Let a node miss a write that the others have no longer in their logs."""
    script.stop(name)
    script.write(b"2")
    script.run_ticks(seconds=0.05)
    for other in script.processes:
        script.trim(other, "")
    script.start(name)


@pytest.mark.parametrize(("old", "new"), [("ABC", "DEF"), ("A", "ABC"), ("ABC", "C"), ("A", "B")])
def test_no_command_fails_during_a_move(old: str, new: str) -> None:
    script = written(old, spare=new)
    script.maps.move(1, new)
    operations = []
    for _ in range(150):
        if script.leader():
            operations.append(script.send(script.leader(), "INCR", b"n"))
        script.run_ticks(seconds=0.001)
    assert set(script.maps.newest.partitions[1].voters) == set(new)
    assert script.is_healed()
    ran = [operation for operation in operations if operation.result is not None]
    assert all(operation.end is not None for operation in ran)
    assert script.values() == [{b"k": b"1", b"n": b"%d" % len(ran)}] * len(new)


@pytest.mark.parametrize("rounds", range(1, 16, 2))
def test_the_old_list_undoes_a_move(rounds: int) -> None:
    script = written(spare="DEF")
    script.maps.move(1, "DEF")
    script.run_ticks(seconds=0.012 * rounds)
    script.maps.move(1, "ABC")
    script.run_ticks(seconds=0.2)
    assert script.is_healed()
    assert script.values() == [{b"k": b"1"}] * 3


@pytest.mark.parametrize("killed", "AC")
@pytest.mark.parametrize("rounds", range(4))
def test_a_kill_at_each_step_of_a_snapshot(killed: str, rounds: int) -> None:
    script = written(make_disk=EngineDisk)
    fall_behind(script, "C")
    assert script.run_ticks(until=lambda: script.counts["snapshots made"] > 0)
    script.run_ticks(seconds=0.006 * rounds)
    script.stop(killed)
    assert script.values()[2] in ({}, {b"k": b"1"}, {b"k": b"2"})
    script.start(killed)
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


def test_a_snapshot_is_discarded_after_catching_up_with_another_leader() -> None:
    script = written()
    script.stop("C")
    script.write(b"2")
    script.trim("A", "")
    script.start("C")
    state = script.processes["C"].core.state
    assert script.run_ticks(until=lambda: bool(state.needing))
    (need,) = copies.find_needs(state)
    snapshot = script.stores["A"].logs[1].state()
    script.processes["C"].jobs.clear()
    script.stop("A")
    script.write(b"3")
    assert not installs.is_usable(state, need, snapshot)


def test_a_first_voter_that_starts_after_all_were_replaced_gets_no_votes() -> None:
    script = Script(spare="DEF")
    script.stop("C")
    script.write(b"1")
    script.maps.move(1, "DEF")
    assert script.run_ticks(until=lambda: script.checkers.logs(1).keys() == set("CDEF"))
    maps, script.maps.all = script.maps.all, script.maps.all[:1]  # C gets no newer map
    script.start("C")
    script.run_ticks(seconds=1)
    assert script.group("C").votes.keys() <= {"C"}
    assert "C" not in script.checkers.leaders.values()
    script.maps.all = maps
    assert script.is_healed()


def test_the_old_voters_are_cut_off_from_a_joint_change_that_removes_the_leader() -> None:
    script = written(spare="DEF")
    script.maps.move(1, "DEF")
    assert script.run_ticks(until=lambda: script.counts["snapshots installed"] == 3)
    script.cut(*[pair for old in "BC" for new in "ADEF" for pair in (old + new, new + old)])
    assert script.run_ticks(until=lambda: script.group("A").is_joint)
    unanswered = script.send("A", "SET", b"k", b"lost")
    assert script.run_ticks(until=lambda: script.leader() in ("B", "C"))
    script.write(b"2")
    script.stalled.clear()
    assert script.is_healed()
    assert unanswered.end is None
    assert script.values() == [{b"k": b"2"}] * 3


@pytest.mark.parametrize("names", ["ABC", "ABCDEF"])
@pytest.mark.parametrize("change", ["move", "split"])
def test_power_loss_at_each_step_of_a_change(change: str, names: str) -> None:
    for rounds in range(1, 14):
        script = written(spare="DEF", power="many")
        if change == "move":
            script.maps.move(1, "DEF")
        else:
            script.maps.split(1)
        script.run_ticks(seconds=0.012 * rounds)
        script.cut_power(names)
        assert script.is_healed()
        assert script.values(1 if change == "move" else 2) == [{b"k": b"1"}] * 3


def test_a_change_is_committed_only_after_an_fsync() -> None:
    script = written()
    script.maps.split(1)
    script.run_ticks(seconds=0.2, is_synced=False)
    assert not script.checkers.logs(2)
    assert script.is_healed()


def test_a_node_that_drops_a_split_partition_keeps_the_new_one() -> None:
    script = written(spare="D", make_disk=EngineDisk)
    script.maps.split(1)
    script.maps.move(1, "ABD")
    assert script.run_ticks(until=lambda: 1 not in script.stores["C"].logs)
    script.stop("C")
    assert list(script.stores["C"].logs) == [2]
    assert script.values(2) == [{b"k": b"1"}] * 3


@pytest.mark.parametrize("has_backlog", [True, False])
def test_a_replica_that_missed_a_split_gets_both_groups(has_backlog: bool) -> None:
    script = written(make_disk=EngineDisk)
    script.stop("C")
    script.maps.split(1)
    script.write(b"2", key=b"new", group=2)
    script.write(b"3", group=1)
    if not has_backlog:
        script.trim("A", "")
    script.start("C")
    assert script.is_healed()
    assert script.counts["snapshots installed"] == (0 if has_backlog else 2)
    assert script.values(1) == [{b"k": b"3"}] * 3
    assert script.values(2) == [{b"k": b"1", b"new": b"2"}] * 3


def test_a_copy_that_missed_a_split_keeps_its_slots_until_it_is_replaced() -> None:
    """If the installation fails, the old copy may apply old entries over the new group's keys."""
    script = written()
    script.stop("C")
    script.maps.split(1)
    script.write(b"2", group=2)
    script.trim("A", "")
    script.start("C")
    state = script.processes["C"].core.state
    assert script.run_ticks(until=lambda: 1 in state.installing)
    (need,) = [need for need in copies.find_needs(state) if need.group.number == 2]
    assert installs.begin_install(state, need, {need: script.stores["A"].logs[2].state()}) is None
    assert script.is_healed()


@pytest.mark.parametrize("lost", ["A", "AB"])
def test_a_group_goes_on_without_nodes_whose_loss_was_accepted(lost: str) -> None:
    """C is recovering, so it needs the votes of all voters."""
    script = written(spare="DE", power="many")
    for name in lost:
        script.stop(name)
    script.cut_power("C")
    assert not script.run_ticks(until=lambda: bool(script.leader()), seconds=1)
    script.maps.move(1, "CDE")
    script.maps.change(removed=tuple(lost))
    assert script.is_healed()
    assert script.values() == [{b"k": b"1"}] * 3


def test_the_last_voter_continues_although_it_missed_a_move() -> None:
    script = written(spare="DE", power="many")
    script.stop("C")
    script.maps.move(1, "ACD")
    assert script.run_ticks(until=lambda: script.checkers.logs(1).keys() == set("ACD"))
    script.stop("A")
    script.stop("D")
    script.start("C")
    script.maps.move(1, "CBE")  # B has dropped a longer log than that of C
    script.maps.change(removed=("A", "D"))
    assert script.is_healed()
    assert script.values() == [{b"k": b"1"}] * 3


def test_the_last_voter_uses_no_term_that_it_has_missed() -> None:
    """D has entries of that term, and would take those of C with the same indexes for equal."""
    script = written("ACD", spare="B")
    script.stop("C")
    script.stop("A")
    script.start("A")
    script.write(b"2")
    work = script.work
    script.work = lambda process: None if process.name == "D" else work(process)
    script.maps.move(1, "ABC")
    assert script.run_ticks(until=lambda: "B" in script.maps.newest.partitions[1].voters)
    script.stores["D"].write_committed()
    for name in "ABD":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.ignored, script.work = "AB", work
    script.maps.change(removed=("A", "B"))
    script.maps.move(1, "C")
    script.start("C")
    for _ in range(10):
        script.write(b"3", key=b"new")
    script.maps.move(1, "CD")
    script.disks["D"].epoch = script.maps.newest.epoch
    script.start("D")
    assert script.is_healed(), script.find_difference()


def test_an_old_voter_does_not_go_on_alone_after_the_others_have_left() -> None:
    script = written(spare="DE")
    script.stop("C")
    script.maps.move(1, "CDE")
    assert script.run_ticks(until=lambda: script.checkers.logs(1).keys() == set("CDE"))
    script.stop("A")
    script.stop("B")
    script.maps.change(removed=("A", "B"))
    script.isolate("C")
    script.start("C")
    assert not script.run_ticks(until=lambda: script.leads("C"), seconds=1)
    script.stalled.clear()
    assert script.is_healed()


def test_a_partition_that_was_given_up_is_replaced_by_an_empty_one() -> None:
    script = written()
    old = script.stores["A"].logs[1]
    new = replace(script.maps.newest.partitions[1], number=2)
    script.maps.change(partitions={2: new}, next_partition=3)
    assert script.run_ticks(until=lambda: bool(script.leader(2)))
    assert not script.checkers.logs(1)
    assert script.stores["A"].logs[2].counts.keyspace != old.counts.keyspace


@pytest.mark.parametrize("is_recovered", [False, True])
def test_keys_of_another_cluster_are_neither_served_nor_deleted(is_recovered: bool) -> None:
    script = written(power="many", make_disk=EngineDisk)
    first = Maps({1: "ABC"}, "second").newest
    continues = (Predecessor(ClusterId("first"), 1),) if is_recovered else ()
    script.maps.all = [replace(first, continues=continues)]
    script.checkers.acknowledged.clear()
    for name in "ABCABC":
        script.stop(name)
        script.start(name)
    assert script.run_ticks(until=lambda: bool(script.leader())) is is_recovered
    if not is_recovered:
        for name in "ABC":
            log = script.processes[name].core.state.store.logs[1]
            assert (log.cluster, log.expects_keys) == ("first", True)
        return
    read = script.send(script.leader(), "GET", b"k")
    assert script.is_answered(read)
    assert read.result == b"1"


def test_a_node_hands_over_before_it_stops() -> None:
    script = written("ABC", "ACB")
    core = script.processes["A"].core
    write = script.send("A", "SET", b"k", b"2", need=3)
    core.resign()
    assert script.run_ticks(until=lambda: core.is_resigned, seconds=0.1)
    script.stop("A")
    assert write.end is not None
    assert script.run_ticks(
        until=lambda: script.leads("B", 1) and script.leads("C", 2), seconds=0.1
    )


def test_other_nodes_find_a_last_voter_that_missed_several_terms(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    script = written("ABC", "DAC")
    script.stop("C")
    script.processes["A"].core.state.step_down(script.group("A"), 10)
    assert script.run_ticks(until=lambda: bool(script.leader()))
    script.stop("A")
    script.stop("B")
    monkeypatch.setattr(script.checkers, "_see_applied", lambda *_: None)  # the loss is accepted
    script.start("C")
    script.maps.move(1, "C")
    script.maps.change(removed=("A", "B"))
    assert script.run_ticks(until=lambda: script.processes["D"].core.leaders[1][1] == "C")


def repair(script: Script, name: str) -> None:
    """Repair a copy while it acknowledges a write. Stop before it follows its leader again."""
    script.damage(name, "")
    assert script.run_ticks(until=lambda: script.counts["snapshots made"] > 0)
    calm, script.mixture = script.mixture, evolve(script.mixture, background=0.0)
    script.write(b"2")
    script.mixture = calm
    assert script.run_ticks(name, until=lambda: not script.group(name).is_damaged)


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
def test_the_leader_is_lost_after_a_repair_while_the_third_copy_lags(
    make_disk: type[Disk],
) -> None:
    script = written(make_disk=make_disk)
    script.stop("C")
    repair(script, "B")
    script.stop("A")
    script.start("C")
    assert script.run_ticks(until=lambda: bool(script.leader()))
    assert script.values()[1] == {b"k": b"2"}


def test_all_nodes_lose_power_after_a_repair() -> None:
    script = written(power="many")
    script.stop("C")
    script.stores["A"].request_sync = lambda: None
    repair(script, "B")
    assert script.disks["A"].synced < len(script.disks["A"].records)
    script.cut_power("AB")
    script.start("C")
    assert script.is_healed()


def test_the_last_voter_keeps_the_keys_of_a_split_that_it_has_missed() -> None:
    script = written()
    script.stop("C")
    script.maps.split(1)
    script.write(b"2", group=2)
    script.trim("A", "")
    script.start("C")
    script.processes["C"].jobs["copy", 2] = repeat("")  # this snapshot never arrives
    script.run_ticks(seconds=0.5)
    assert script.counts["snapshots made"]
    for name in "AB":
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.ignored = "AB"
    script.maps.change(removed=("A", "B"))
    for number in (1, 2):
        script.maps.move(number, "C")
    assert script.is_healed()
    assert script.values(2) == [{b"k": b"1"}]


def test_few_snapshots_wait_at_a_time(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installs, "WAITING_MAX", 1)
    script = Script("ABC", "ABC")
    assert script.is_healed()
    script.stop("C")
    for number in (1, 2):
        script.maps.split(number)
        script.write(b"2", group=number + 2)
    for name in "AB":
        script.trim(name, "")
    script.start("C")
    process = script.processes["C"]
    process.jobs |= {("copy", number): repeat("") for number in (3, 4)}
    script.run_ticks(seconds=0.5)
    state, (first, _) = process.core.state, process.received
    allowed = [n for n in copies.find_needs(state) if installs.has_room(state, n, [first])]
    assert [need.group.number for need in allowed] == [first.group.number, first.group.number + 2]
    for number in (3, 4):
        del process.jobs["copy", number]
    assert script.is_healed()


def begin_joint_change(old: str, new: str) -> Script:
    """Returns a cluster whose leader has just appended a joint configuration."""
    script = written(old, spare=new)
    script.maps.move(1, new)
    assert script.run_ticks(until=lambda: script.group("A").is_joint)
    return script


@pytest.mark.parametrize(
    ("old", "new", "silent", "need"), [("A", "B", "B", 0), ("ABC", "ABD", "D", 4)]
)
def test_a_write_during_a_joint_change_waits_for_the_new_voters(
    old: str, new: str, silent: str, need: int
) -> None:
    script = begin_joint_change(old, new)
    script.cut(silent + "A")
    write = script.send("A", "SET", b"k", b"2", need=need)
    script.run_ticks(seconds=0.1)
    assert write.end is None


def test_a_voter_is_replaced_only_when_its_successor_is_in_sync() -> None:
    script = written(spare="D")
    script.stop("D")
    script.maps.move(1, "ABD")
    script.run_ticks(seconds=0.5)
    assert script.group("A").replicas == tuple("ABC")


def test_a_group_moves_only_when_a_majority_has_fsynced_the_part_that_it_has_split_off() -> None:
    script = written(spare="DEF")
    script.maps.split(1)
    assert script.run_ticks(until=lambda: script.checkers.logs(2).keys() == set("ABC"))
    report, script.maps.report = script.maps.report, lambda _: None
    script.maps.move(1, "DEF")
    script.run_ticks(seconds=0.5)
    assert script.group("A").configuration.voters == tuple("ABC")
    assert script.group("A", 2).configuration_index
    script.maps.report = report
    assert script.is_healed()


def test_a_node_votes_as_if_it_had_its_dropped_copy_also_after_a_restart() -> None:
    script = written(spare="D")
    log = script.group("C").log
    request = VoteRequest(1, log.last_term + 9, log.last - 1, log.last_term, False, True)
    script.slow_journals = "C"
    script.maps.move(1, "ABD")
    script.run_ticks(seconds=0.5)
    assert 1 in script.stores["C"].logs, "the journal does not have the end of the log yet"
    script.slow_journals = ""
    assert script.run_ticks(until=lambda: 1 not in script.stores["C"].logs)
    script.stop("C")
    script.start("C")
    script.isolate("C")
    script.connect_all()
    script.inject("BC", request)
    assert not script.unread("CB", Vote)


@pytest.mark.parametrize("side", ["BC", "DEF"])
def test_one_set_of_a_joint_change_elects_no_leader(side: str) -> None:
    script = begin_joint_change("ABC", "DEF")
    script.run_ticks("BCDEF", seconds=0.03)
    script.hand_over(side[0], "")
    script.run_ticks(side, seconds=0.1)
    assert script.group(side[0]).votes.keys() == set(side)
    assert script.find_leaders() == ["A"]


def test_the_next_leader_commits_a_change_only_after_an_fsync() -> None:
    script = written()
    script.stop("C")
    script.slow_logs = "B"
    script.maps.split(1)
    assert script.run_ticks(until=lambda: script.group("B").log.split_index > 0)
    script.hand_over("B", "")
    script.run_ticks(seconds=0.2)
    assert script.find_leaders() == ["B"]
    assert not script.checkers.logs(2)


def test_both_parts_of_a_damaged_copy_are_damaged() -> None:
    script = written()
    script.processes["C"].jobs |= {("copy", number): repeat("") for number in (1, 2)}
    script.damage("C", "")
    script.maps.split(1)
    assert script.run_ticks(until=lambda: 2 in script.stores["C"].logs)
    assert script.group("C", 2).is_damaged


def test_a_copy_neither_follows_nor_campaigns_while_a_snapshot_replaces_it() -> None:
    script = written()
    process, last = script.processes["B"], script.group("B").log.last
    script.damage("B", "")
    assert script.run_ticks(until=lambda: script.counts["repairs"] > 0)
    job, process.jobs["copy", 1] = process.jobs["copy", 1], repeat("")
    script.inject("AB", TakeOver(1, script.group("B").term))
    script.run_ticks(seconds=0.2)
    script.write(b"2")
    script.run_ticks(seconds=0.2)
    assert script.group("B").log.last == last
    process.jobs["copy", 1] = job
    assert script.is_healed()


def test_a_copy_applies_nothing_while_its_records_are_repaired() -> None:
    """The store would remove the new records together with the damaged ones."""
    script = written()
    process, log = script.processes["B"], script.group("B").log
    script.damage("B", "")
    assert script.run_ticks(until=lambda: script.counts["snapshots made"] > 0)
    job, process.jobs["copy", 1] = process.jobs["copy", 1], repeat("")
    write = script.send("A", "SET", b"k", b"2")
    assert script.is_answered(write, "AC")
    script.run_ticks("AC", seconds=0.05)
    process.receive("A", 99, script.clock("B"))  # the entry and its commit
    applied = log.applied
    assert next(job) == "repairs"
    script.run_ticks("B", seconds=0.01)
    assert log.applied == applied < log.last
    process.jobs["copy", 1] = job
    assert script.is_healed()


def test_a_snapshot_from_before_a_split_does_not_replace_a_copy_that_has_applied_it() -> None:
    script = written(spare="D")
    process = script.processes["C"]
    script.damage("C", "")
    assert script.run_ticks(until=lambda: script.counts["snapshots made"] > 0)
    job, process.jobs["copy", 1] = process.jobs["copy", 1], repeat("")
    script.maps.split(1)
    script.maps.move(2, "ABD")
    assert script.run_ticks(until=lambda: script.checkers.logs(2).keys() == set("ABD"))
    script.cut("AC")
    script.write(b"2")
    script.trim("A", "")
    script.drop_messages("A")
    script.reset("A", "C")
    script.stalled.clear()
    assert script.run_ticks(until=lambda: not script.group("C").can_catch_up)
    assert next(job) == "snapshots discarded"
    del process.jobs["copy", 1]
    assert script.is_healed()


def test_a_late_drop_does_not_remove_the_copy_of_a_partition_that_has_moved_back(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def refuse(_: object) -> None:
        raise WriteRefusedError("the append has failed")

    script = written(spare="D")
    with monkeypatch.context() as patch:
        patch.setattr(script.stores["C"], "drop", refuse)
        script.maps.move(1, "ABD")
        assert script.run_ticks(until=lambda: not script.group("C").has_copy)
        script.write(b"2")
        script.maps.move(1, "ABC")
        script.run_ticks(seconds=1)
    script.run_ticks(seconds=1)
    assert script.is_healed(), script.find_difference()
    assert script.values() == [{b"k": b"2"}] * 3


def test_a_deposed_leader_cannot_release_a_voter_that_the_map_does_not_know() -> None:
    script = written(spare="D")
    script.maps.report = lambda _: None
    script.maps.move(1, "BCD")
    assert script.run_ticks("BCD", until=lambda: script.leads("B") or script.leads("C"))
    script.run_ticks("BCD", seconds=1)
    assert script.group("D").replicas == tuple("BCD")
    script.maps.move(1, "ABC")
    script.stop("B")
    script.stop("C")
    script.run_ticks("D", seconds=0.5)
    script.inject("AD", Release(1, script.group("A").term))  # A was paused, and still leads
    script.run_ticks("D", seconds=0.5)
    assert 1 in script.stores["D"].logs


def test_an_entry_that_arrives_with_the_probe_of_the_next_leader_keeps_its_index() -> None:
    """C needs a snapshot from B, so no log tail corrects the index of its next entry."""
    script = written()
    queues = {name: it.queues["C"] for name, (it, _) in script.processes["C"].connections.items()}
    assert script.is_answered(script.send("A", "SET", b"k", b"2"), "AB")
    late, last = [*queues["A"]], script.group("A").log.last
    assert script.is_answered(script.send("A", "SET", b"k", b"3"), "AB")
    script.hand_over("B", "")
    assert script.run_ticks("AB", until=lambda: script.leads("B"))
    script.trim("B", "")
    queues["B"].clear()  # C misses the election
    assert script.run_ticks("AB", until=lambda: bool(script.unread("BC", Probe)))
    queues["A"].clear()
    queues["A"].extend(late)
    script.deliver("C", "AB")
    assert (script.group("C").leader, script.group("C").next) == ("B", last + 1)


def test_a_voter_that_was_restored_from_before_the_move_to_it_starts_no_empty_partition() -> None:
    script = written("A", spare="B")
    backup = script.back_up("B")
    script.start("B")
    script.maps.move(1, "B")
    assert script.is_healed()
    script.stop("B")
    script.disks["B"], backup.epoch = backup, script.maps.newest.epoch
    script.start("B")
    assert not script.run_ticks(until=script.find_leaders, seconds=1)


def test_a_restored_former_voter_does_not_report_itself_as_the_voter() -> None:
    script = written("A", spare="B")
    backup = script.back_up("A")
    script.start("A")
    script.maps.move(1, "B")
    script.run_ticks(seconds=1)
    script.write(b"2")
    script.stop("A")
    script.stop("B")
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.disks["A"], work, script.work = backup, script.work, lambda _: None
    script.start("A")
    assert script.run_ticks(until=lambda: script.leads("A"))
    script.work = work
    script.run_ticks(seconds=1)
    assert script.maps.newest.partitions[1].voters == ("B",)
    script.start("B")
    assert script.is_healed(), script.find_difference()
    assert script.values() == [{b"k": b"2"}]


@pytest.mark.parametrize("need", [0, -1])
@pytest.mark.parametrize("silent", ["BC", "DE"])
def test_one_set_of_a_joint_change_confirms_no_read(silent: str, need: int) -> None:
    script = begin_joint_change("ABC", "ADE")
    script.cut(*[name + "A" for name in silent])
    read = script.send("A", "GET", b"k", need=need)
    script.run_ticks(seconds=0.1)
    assert read.end is None
    script.stalled.clear()
    assert script.is_answered(read)


@pytest.mark.parametrize("need", [0, -1])
def test_a_new_voter_that_cannot_append_does_not_count_in_a_joint_change(need: int) -> None:
    script = begin_joint_change("A", "AB")
    script.disks["B"].is_full = True
    write = script.send("A", "SET", b"k", b"2", need=need)
    script.run_ticks(seconds=0.05)
    script.hold_log_tail("AB")
    assert write.end is None


@pytest.mark.parametrize("need", [0, -1])
def test_a_learner_confirms_no_read(need: int) -> None:
    script = written(spare="DE")
    script.stop("E")  # so the voters do not change yet
    script.maps.move(1, "ADE")
    assert script.run_ticks(until=lambda: script.counts["snapshots installed"] == 1)
    script.run_ticks(seconds=0.05)
    script.cut("AB", "AC")
    read = script.send("A", "GET", b"k", need=need)
    script.run_ticks(seconds=0.1)
    assert read.end is None
    script.stalled.clear()
    assert script.is_answered(read)


def test_the_next_leader_commits_a_configuration_only_after_an_fsync() -> None:
    script = begin_joint_change("ABC", "ABD")
    script.slow_logs = "ABCD"
    assert script.run_ticks(until=lambda: script.group("B").is_joint)
    script.slow_logs = "B"
    script.stop("C")
    script.hand_over("B", "")
    script.run_ticks(seconds=0.2)
    assert script.find_leaders() == ["B"]
    assert script.group("B").configuration.outgoing
    assert not script.leads("B")


def test_the_voters_stay_joint_until_that_configuration_is_committed() -> None:
    script = begin_joint_change("ABC", "ADE")
    script.cut("BA", "CA")
    script.maps.change()  # a new map makes the leader look for its next step
    script.run_ticks(seconds=0.1)
    assert script.group("A").configuration.outgoing


def test_a_snapshot_replaces_a_log_only_when_the_journal_has_its_end() -> None:
    script = written()
    end = script.group("C").end
    fall_behind(script, "C")
    assert script.run_ticks(until=lambda: 1 in script.processes["C"].core.state.installing)
    script.slow_journals = "C"
    script.run_ticks(seconds=0.1)
    assert not script.counts["snapshots installed"]
    script.slow_journals = ""
    assert script.run_ticks(until=lambda: script.counts["snapshots installed"] == 1)
    assert script.disks["C"].journal[1].floor == end


def test_a_node_does_not_campaign_with_a_log_that_ends_before_its_floor() -> None:
    script = written()
    term, last = script.group("B").end
    script.stop("A")
    script.stop("B")
    journal = script.disks["B"].journal
    journal[1] = replace(journal[1], floor=(term, last + 1))  # A and B may have committed it
    script.start("B")
    assert not script.run_ticks(until=lambda: bool(script.find_leaders()), seconds=1)
