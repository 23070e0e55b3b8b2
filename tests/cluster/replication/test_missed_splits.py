"""A voter that has missed a split keeps the old records of the parts, as remainders."""

import errno
from itertools import count, repeat
from random import Random

import pytest
from attrs import evolve

from cluster.replication import elections, installs, sender
from cluster.slots import SlotSet
from tests.harness.crashable_files import MODES
from tests.harness.failing_files import fail_at
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.disk import Disk
from tests.sim.replication.engine_disk import EngineDisk
from tests.sim.replication.script import Script


def miss_splits(script: Script, *numbers: int) -> None:
    """Lets C miss splits. The new partitions move to B, C and D, and then B and D stop."""
    assert script.is_healed()
    script.stop("C")
    for number in numbers:
        child = script.maps.newest.next_partition
        script.maps.split(number)
        script.write(b"2", group=child)
        script.maps.move(child, "BCD")
        assert script.run_ticks(until=lambda n=child: script.checkers.logs(n).keys() == set("BD"))
    script.run_ticks(seconds=0.5)
    for name in script.processes:
        script.trim(name, "")
    script.stop("B")
    script.stop("D")


def test_a_part_without_a_majority_does_not_keep_another_from_its_majority() -> None:
    script = Script("ABC", spare="D")
    miss_splits(script, 1)
    script.start("C")
    script.write(b"3")
    script.start("B")
    script.start("D")
    assert script.is_healed()
    assert script.values(2) == [{b"k": b"2"}] * 3


def test_parts_without_a_majority_hold_up_no_other_split(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(installs, "WAITING_MAX", 1)
    script = Script("AEC", "ABC", spare="D")
    miss_splits(script, 1, 2)
    script.start("C")
    script.processes["C"].jobs["copy", 2] = repeat("")
    script.run_ticks(seconds=1)
    del script.processes["C"].jobs["copy", 2]
    script.write(b"3", group=2)


def accept_loss(script: Script, lost: str, *voters: str) -> None:
    """Removes nodes, and places the partitions from 1 on."""
    for name in set(lost) & script.processes.keys():
        script.stop(name)
    script.checkers = Checkers(script.disks, script.stores, is_committed_kept=False)
    script.checkers.ignored = lost
    script.maps.change(removed=tuple(lost))
    for number, names in enumerate(voters, 1):
        script.maps.move(number, names)


def with_old_key(voters: str, make_disk: type[Disk] = Disk) -> Script:
    """Returns a cluster in which C has applied a key that a split takes away."""
    script = Script(voters, spare="BDE", make_disk=make_disk)
    script.write(b"1", key=b"old")
    assert script.is_healed()
    script.stores["C"].write_committed()
    return script


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
def test_the_old_records_of_a_part_without_a_majority_stay(make_disk: type[Disk]) -> None:
    script = with_old_key("ABC", make_disk)
    miss_splits(script, 1)
    script.start("C")
    script.write(b"3")
    script.stop("C", is_power_lost=True)
    assert {n: log.slots for n, log in script.stores["C"].logs.items()} == {
        1: ((4, 5),),
        2: ((6, 7),),
    }
    script.start("C")
    accept_loss(script, "BD", "ACE", "CAE")
    assert script.is_healed()
    assert script.values(1) == [{b"k": b"3"}] * 3
    assert script.values(2) == [{b"old": b"1"}] * 3


@pytest.mark.parametrize("is_loss_accepted", [False, True])
def test_old_records_do_not_win_against_a_real_copy(is_loss_accepted: bool) -> None:
    script = with_old_key("ABC")
    miss_splits(script, 1)
    script.start("C")
    script.write(b"3")
    assert not script.run_ticks(until=lambda: bool(script.leader(2)), seconds=1)
    script.start("D")
    if is_loss_accepted:
        script.maps.change(removed=("B",))
        script.maps.move(1, "ACE")
        script.maps.move(2, "CDE")
    else:
        script.write(b"2", group=2)
        script.start("B")
    assert script.is_healed()
    assert script.values(2) == [{b"old": b"1", b"k": b"2"}] * 3


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
@pytest.mark.parametrize("parent", ["stays", "has left", "is given up"])
def test_the_last_voter_of_a_part_continues_although_it_missed_the_split(
    parent: str, make_disk: type[Disk]
) -> None:
    script = with_old_key("AEC", make_disk)
    miss_splits(script, 1)
    if parent == "stays":
        accept_loss(script, "BD", "AEC", "CAE")
    else:
        script.maps.move(1, "AE")
        assert script.run_ticks(until=lambda: len(script.maps.newest.partitions[1].voters) == 2)
        accept_loss(script, "BD", "AE", "CAE")
    if parent == "is given up":
        script.maps.change(partitions={2: script.maps.newest.partitions[2]})
    script.start("C")
    assert script.is_healed()
    assert script.values(2) == [{b"old": b"1"}] * 3


@pytest.mark.parametrize("voters", ["DEF", "CDE"])
def test_the_last_voter_of_a_parent_does_not_replace_a_part_that_has_its_majority(
    voters: str,
) -> None:
    script = Script(spare="DEF")
    script.write(b"1", need=-1)
    assert script.is_healed()
    script.stop("C")
    script.maps.split(1)
    script.write(b"2", group=2)
    script.maps.move(2, voters)
    assert script.run_ticks(until=lambda: set(script.maps.newest.partitions[2].voters) > {"D"})
    script.write(b"3", group=2)
    accept_loss(script, "AB", "CDE")
    script.start("C")
    assert script.is_healed()
    assert script.values(2) == [{b"k": b"3"}] * 3


@pytest.mark.parametrize("make_disk", [Disk, EngineDisk])
@pytest.mark.parametrize("is_interrupted", [False, True])
def test_two_remainders_of_a_part_become_equal(
    is_interrupted: bool, make_disk: type[Disk], monkeypatch: pytest.MonkeyPatch
) -> None:
    """C gives up the slots as a leader. Each of its terms makes its log longer, but not newer."""
    script = with_old_key("ABCDE", make_disk)
    script.stop("C")
    script.write(b"2")
    script.run_ticks(seconds=0.5)
    script.stores["E"].write_committed()
    script.stop("E")
    script.maps.split(1)
    script.write(b"3", group=2)
    script.maps.move(1, "ABCD")
    assert script.run_ticks(until=lambda: "E" not in script.maps.newest.partitions[1].voters)
    accept_loss(script, "ABD", "C", "CE")
    script.start("C")
    if is_interrupted:  # both remainders then have the same index
        with monkeypatch.context() as patch:
            patch.setattr(sender, "_shed", lambda state, group: state.step_down(group, group.term))
            last = (log := script.stores["C"].logs[1]).last
            assert script.run_ticks(until=lambda: log.last > last)
    script.start("E")
    assert script.is_healed(), script.find_difference()
    assert is_interrupted or script.values(2) == [{b"old": b"1", b"k": b"2"}] * 2


def run_with_failed_call(script: Script, number: int) -> bool:
    """Runs C, whose system call of this number fails. Returns whether C made so many calls.

    A kill or a power loss at any call must leave the old key in a copy.
    """
    script.random = Random(1)  # the same calls in each run, up to the one that fails
    script.start("C")
    files, store = script.disks["C"].files, script.stores["C"]
    first, records = files.calls, store.scan(((7, 7),))
    fail = fail_at(first + number, (errno.EIO, errno.ENOSPC)[number % 2])

    def check(call: int, operation: str, name: str) -> None:
        if call > first + number and operation != "free_bytes":
            mode = MODES[call % len(MODES)]
            for clone in (files.process_clone(), files.crash_clone(Random(call), mode)):
                found = EngineDisk(files=clone).open_store()
                assert any(7 in SlotSet(log.slots) for log in found.logs.values())
                assert found.scan(((7, 7),)) == records != {}
        fail(call, operation, name)

    files.on_call = check
    store.write_committed()
    for _ in range(1000):
        script.run_ticks("C", seconds=0.001)
        if store.engine.refusal is not None:
            store.write_committed()  # the disk works again
            store.write_committed()
        if 2 in store.logs:
            break
    files.on_call = None
    assert 2 in store.logs
    script.stop("C")
    return files.calls > first + number


@pytest.mark.parametrize("parent", ["continues", "is given up"])
def test_no_failed_call_and_no_crash_loses_a_remainder(parent: str) -> None:
    script = with_old_key("ABC", EngineDisk)
    script.stores["C"].request_sync()
    script.finish_syncs()
    script.stop("C")
    script.maps.split(1)
    script.write(b"2", group=2)
    assert script.run_ticks(until=lambda: bool(script.maps.newest.partitions[2].voters))
    accept_loss(script, "ABDE", "C", "C")
    if parent == "is given up":
        script.maps.change(partitions={2: script.maps.newest.partitions[2]})
    disk, maps = script.disks["C"], script.maps.all
    for number in count():
        script.disks["C"] = evolve(
            disk, files=disk.files.process_clone(), journal={**disk.journal}
        )
        script.maps.all = list(maps)
        accept_loss(script, "ABDE")
        if not run_with_failed_call(script, number):
            break
    assert number > 3


def test_a_follower_with_an_old_map_keeps_the_slots_that_its_leader_gives_up() -> None:
    """Only E is left of the new partition, and it learns of that partition late."""
    script = with_old_key("ABC")
    script.maps.move(1, "ABCDE")
    assert script.is_healed()
    script.stop("C")
    script.stop("E")
    script.maps.split(1)
    script.write(b"2", group=2)
    script.maps.move(2, "ABE")
    assert script.run_ticks(until=lambda: len(script.maps.newest.partitions[2].voters) == 3)
    accept_loss(script, "ABD", "CE", "E")
    work = script.work
    script.work = lambda process: work(process) if process.name == "C" else None
    script.start("C")
    script.start("E")
    assert script.run_ticks(until=lambda: script.leads("C"))
    script.run_ticks(seconds=0.3)
    script.work = work
    assert script.is_healed(), script.find_difference()
    assert script.values(2) == [{b"old": b"1"}]


def test_repeated_elections_without_a_majority_leave_enough_terms() -> None:
    """Each leader appends its first entry, and is deposed before it can change the voters."""
    script = Script()
    assert script.is_healed()
    accept_loss(script, "AB", "C")
    group = script.group("C")
    assert script.run_ticks(until=lambda: group.quorum.has_lost_majority)
    for _ in range(100_000):
        group.term = group.log.last_term = elections._next_term(
            script.processes["C"].core.state, group
        )
    assert 1 << 14 < group.term < 3 << 29
