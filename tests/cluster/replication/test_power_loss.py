"""Which writes survive a power loss, by level and `appendfsync` (docs/consistency.md)."""

from copy import deepcopy

import pytest

from cluster.identity import Endpoint
from cluster.metadata.values import MapMember
from cluster.replication.elections import campaign
from tests.sim.replication.disk import Disk
from tests.sim.replication.script import Script
from tests.sim.replication.server import Process

NEEDS = {"ONE": 1, "QUORUM": 0, "ALL": 3, "LINEARIZABLE": -1}


def start(*, is_always: bool, spare: str = "") -> Script:
    script = Script(power="many", spare=spare)
    script.elect("A")
    for process in script.processes.values():
        process.core.set_fsync_always(is_always)
    script.write(b"old", need=-1)
    script.run_ticks(seconds=0.2)
    return script


def save_clean_stop(process: Process) -> None:
    process.disk.synced = len(process.disk.records)
    process.disk.journal |= {r.group: r for r in process.core.last_records()}


@pytest.mark.parametrize("is_always", [False, True])
@pytest.mark.parametrize("level", NEEDS)
@pytest.mark.parametrize("names", ["A", "B", "AB", "ABC"])
def test_power_fails_right_after_the_reply(names: str, level: str, is_always: bool) -> None:
    """The worst case: only the nodes that the level needs have the write, and they fsync late."""
    script = start(is_always=is_always)
    is_fsynced = is_always or level == "LINEARIZABLE"
    holders = {"ONE": "A", "ALL": "ABC"}.get(level, "AB")
    write = script.send("A", "SET", b"k", b"new", need=NEEDS[level])
    script.run_ticks(holders, seconds=0.03, is_synced=False)
    assert (write.end is None) == is_fsynced
    assert script.is_answered(write, holders)
    script.drop_messages("A")
    script.cut_power(names)
    script.reset("A", "C")
    script.checkers.acknowledged.clear()
    assert script.is_healed()
    (value,) = {values[b"k"] for values in script.values()}
    if level != "ONE" and (is_fsynced or len(names) == 1):
        assert value == b"new"
    elif not is_fsynced and set(holders) <= set(names):
        assert value == b"old"


@pytest.mark.parametrize("case", ["always", "no longer always", "clean stop"])
def test_a_majority_is_enough_after_a_reboot_that_can_have_lost_nothing(case: str) -> None:
    script = start(is_always=case != "clean stop")
    for process in script.processes.values():
        if case == "no longer always":
            process.core.set_fsync_always(False)
        elif case == "clean stop":
            save_clean_stop(process)
    script.run_ticks(seconds=0.2)
    script.stop("C")
    script.cut_power("AB")
    has_leader = script.run_ticks(until=lambda: bool(script.leader()), seconds=1)
    assert has_leader == (case != "no longer always")


def test_an_old_copy_of_a_directory_does_not_elect_a_leader_without_the_data() -> None:
    script = start(is_always=True)
    backup = deepcopy(script.disks["B"])
    script.stop("C")
    script.write(b"new")
    script.stop("A")
    script.stop("B")
    script.maps.change(members={"B": MapMember("B", Endpoint("127.0.0.1", 1), set_backs=1)})
    script.disks["B"], backup.epoch = backup, script.maps.newest.epoch
    script.start("B")
    script.start("C")
    assert not script.run_ticks(until=lambda: bool(script.leader()), seconds=1)
    script.start("A")
    assert script.is_healed()
    assert script.values() == [{b"k": b"new"}] * 3


@pytest.mark.parametrize("is_always", [False, True])
@pytest.mark.parametrize("is_joint", [False, True])
@pytest.mark.parametrize("slow", "AB")
def test_each_copy_of_a_durable_write_counts_only_after_its_own_fsync(
    slow: str, is_joint: bool, is_always: bool
) -> None:
    script = start(is_always=is_always, spare="D")
    if is_joint:
        script.maps.move(1, "ABD")
        assert script.run_ticks(until=lambda: script.group("A").is_joint)
    script.cut("AC", "AD")
    script.slow_logs = slow
    write = script.send("A", "SET", b"k", b"new", need=0 if is_always else -1)
    script.run_ticks(seconds=0.1)
    assert write.end is None
    assert not is_always or script.values()[0] == {b"k": b"old"}
    script.slow_logs = ""
    assert script.is_answered(write)


def test_an_fsync_does_not_cover_the_writes_that_arrive_during_it() -> None:
    script = start(is_always=False)
    script.slow_logs, writes = "BC", []
    for value in (b"1", b"2"):
        writes.append(script.send("A", "SET", b"k", value, need=-1))
        script.run_ticks(seconds=0.03)
    script.stores["B"].finish_sync()
    script.run_ticks(seconds=0.15)
    assert [write.end is not None for write in writes] == [True, False]


@pytest.mark.parametrize("case", ["clean stop before", "clean stop after", "switch to always"])
def test_a_node_that_has_lost_a_write_never_counts_as_intact(case: str) -> None:
    script = start(is_always=False)
    if case == "clean stop before":
        save_clean_stop(script.processes["B"])
        script.stop("B")
        script.start("B")
        script.run_ticks(seconds=0.3)
    script.stop("C")
    script.slow_logs = "B"
    script.write(b"new")
    if case == "switch to always":
        script.processes["B"].core.set_fsync_always(True)
        script.run_ticks(seconds=0.2)
    script.stop("A")
    script.cut_power("B")
    if case == "clean stop after":
        save_clean_stop(script.processes["B"])
        script.stop("B")
        script.start("B")
    script.slow_logs = ""
    script.start("C")
    assert not script.run_ticks(until=lambda: bool(script.leader()), seconds=1)


def test_always_stays_in_effect_until_the_journal_says_otherwise() -> None:
    script = start(is_always=True)
    script.cut("AC")
    script.slow_logs = script.slow_journals = "B"
    script.processes["B"].core.set_fsync_always(False)
    write = script.send("A", "SET", b"k", b"new")
    script.run_ticks(seconds=0.2)
    assert write.end is None
    script.slow_journals = ""
    assert script.is_answered(write)


@pytest.mark.parametrize("candidate", "BC")
def test_a_recovering_vote_does_not_count_without_a_pre_vote(candidate: str) -> None:
    script = start(is_always=False)
    script.stop("A")
    script.cut_power("B")
    script.run_ticks(seconds=0.05)
    campaign(script.processes[candidate].core.state, script.group(candidate), is_hand_over=True)
    assert not script.run_ticks(until=lambda: bool(script.leader()), seconds=0.2)


def test_an_old_copy_from_before_the_group_does_not_elect_a_leader_without_the_data() -> None:
    script = start(is_always=True)
    script.stop("C")
    script.write(b"new")
    script.stop("A")
    script.stop("B")
    script.maps.change(members={"B": MapMember("B", Endpoint("127.0.0.1", 1), set_backs=1)})
    script.disks["B"] = Disk(epoch=script.maps.newest.epoch)
    script.start("B")
    script.start("C")
    assert not script.run_ticks(until=lambda: bool(script.leader()), seconds=1)


def test_an_entry_from_a_log_tail_counts_as_durable_only_after_its_fsync() -> None:
    script = start(is_always=False)
    script.stop("C")
    script.disks["B"].is_full = True
    write = script.send("A", "SET", b"k", b"new", need=-1)
    script.run_ticks(seconds=0.05)  # B reports the tick as fsynced, but does not have its entry
    script.disks["B"].is_full, script.slow_logs = False, "B"
    assert script.run_ticks(until=lambda: script.group("B").follows is not None)
    script.run_ticks(seconds=0.05)
    assert write.end is None
    script.slow_logs = ""
    assert script.is_answered(write)
