"""Which writes survive a power loss, by level and `appendfsync` (docs/consistency.md)."""

from __future__ import annotations

from copy import deepcopy

import pytest

from cluster.identity import Endpoint
from cluster.metadata.values import MapMember
from tests.sim.replication.script import Script

NEEDS = {"ONE": 1, "QUORUM": 0, "ALL": 3, "LINEARIZABLE": -1}


def start(*, is_always: bool) -> Script:
    script = Script(power="many")
    script.elect("A")
    for process in script.processes.values():
        process.core.set_fsync_always(is_always)
    script.write(b"old", need=-1)
    script.run_ticks(seconds=0.2)
    return script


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
            process.disk.synced = len(process.disk.records)
            process.disk.journal |= {r.group: r for r in process.core.clean_records()}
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
