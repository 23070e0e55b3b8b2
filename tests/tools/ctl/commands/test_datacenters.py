"""With `--wait`, `meridian-ctl datacenter` reports success only if the change is complete."""

from collections.abc import Iterable

import attrs
import pytest
import trio
from msgspec.structs import replace

from cluster.membership.node_metadata import ALL_ROLES, Role
from cluster.metadata.commands import (
    AcceptLoss,
    AddMember,
    ApplyWantedOwners,
    MoveSlots,
    ReportVoters,
    SetCopies,
    SetHome,
    SetMemberState,
    SplitPartitions,
    UpdateMember,
    VoterReport,
)
from cluster.metadata.initial_map import initial_map
from cluster.metadata.metadata_log import MetadataStatus
from cluster.metadata.values import ClusterMap, MemberState
from cluster.overview import STARTING
from cluster.placement.planning import make_cluster_plan
from cluster.replication.messages import Comparison
from cluster.reports import CopiesReport, RemoteReport
from cluster.requests import Done, Request
from cluster.slots import SlotSet
from cluster.versions import PROTOCOL_MAX
from tests.cluster.metadata.maps import finish_moves, first_map, initial_of, member, node_id, run
from tests.cluster.placement.test_keeping import capable, cluster_with, restart, settled
from tests.harness.cluster_statistics import statistics_of
from tests.harness.fake_cluster import FakeCluster, fake_cluster
from tests.harness.fake_server import FakeServer
from tests.tools.ctl.cluster_server import ran
from tools.ctl.commands import datacenters
from tools.ctl.progress import Pace


def with_copies(roles_in_dc2: Role = ALL_ROLES) -> ClusterMap:
    """Returns a map with the nodes 0 to 2 in the home dc1, and copies on 3 to 5 in dc2."""
    members = [member(n) if n < 3 else member(n, "dc2", roles=roles_in_dc2) for n in range(6)]
    first = initial_map(initial_of([replace(it, protocol_max=PROTOCOL_MAX) for it in members]))
    return run(first, SetCopies("dc2", 3))


def set_metadata_voters(cluster: FakeCluster, numbers: Iterable[int]) -> None:
    voters, control = {*map(node_id, numbers)}, cluster.figures.control
    reports = {n: replace(it, is_metadata_voter=n in voters) for n, it in control.reports.items()}
    cluster.figures = attrs.evolve(cluster.figures, control=attrs.evolve(control, reports=reports))


@pytest.mark.parametrize("is_done", [True, False])
@pytest.mark.parametrize(
    "command",
    [
        "datacenter failover --accept-loss dc1 --accept-empty 0-16383",
        f"recover --accept-loss {node_id(1)}",
    ],
)
def test_an_accepted_loss_succeeds_only_if_no_slots_are_left_unassigned(
    capsys: pytest.CaptureFixture[str], command: str, is_done: bool
) -> None:
    cluster = fake_cluster(before := first_map(3))
    partitions = {n: p for n, p in before.partitions.items() if n or is_done}

    def fail_over(request: Request) -> None:
        if isinstance(request, AcceptLoss):
            cluster.set_map(replace(before, partitions=partitions))

    cluster.on_request, cluster.answer = fail_over, lambda _: Done("a loss", 1)
    code, lines, complaint = ran(cluster, capsys, *command.split(), "--yes", "--wait")
    assert (code == 0) == is_done and (is_done or "done" not in lines)
    assert ("no copy of 128 slots" in complaint) != is_done


@pytest.mark.parametrize(
    ("words", "expected"),
    [("dc2", 0), ("dc1", 1), ("dc1 --accept-empty 0-99", 1), ("dc1 --accept-empty 0-16383", 0)],
)
def test_a_failover_without_copies_empties_only_the_named_slots(
    capsys: pytest.CaptureFixture[str], words: str, expected: int
) -> None:
    cluster, requests = fake_cluster(run(with_copies(), SetCopies("dc2", 0))), []
    cluster.on_request, cluster.answer = requests.append, lambda _: Done("a loss", 1)
    command = f"datacenter failover --yes --accept-loss {words}"
    code, _, complaint = ran(cluster, capsys, *command.split())
    assert code == expected
    assert any(isinstance(it, AcceptLoss) for it in requests) == (not expected)
    assert ("--accept-empty '0-16383'" in complaint) == bool(expected)


def test_a_failover_through_a_starting_node_says_to_try_again(
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = fake_cluster()
    cluster.is_starting, cluster.figures = True, statistics_of(with_copies())
    code, _, complaint = ran(cluster, capsys, "datacenter", "failover", "--accept-loss", "dc1")
    assert code == 1 and STARTING in complaint


def test_other_releases_of_the_tool_recognize_a_starting_node() -> None:
    text = "this node is starting and waits for the other members; try again in a moment"
    assert text == STARTING


def test_a_failover_names_a_datacenter_without_members(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(with_copies())
    code, _, complaint = ran(cluster, capsys, "datacenter", "failover", "--accept-loss", "dc3")
    assert code == 1 and "no member is in datacenter dc3" in complaint


def test_a_failover_that_leaves_the_home_in_the_lost_datacenter_fails(
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = fake_cluster(with_copies())
    cluster.answer = lambda _: Done("a loss", 1)
    command = "datacenter failover --accept-loss dc1 --accept-empty 0-16383 --yes --wait"
    code, lines, complaint = ran(cluster, capsys, *command.split())
    assert code == 1 and "switchover dc2" in complaint
    assert any("add remaining nodes to `seeds`" in line for line in lines)


def test_without_copies_a_switchover_fails_if_the_data_is_elsewhere(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    current = initial_map(initial_of([capable(0), capable(1, "dc2")]))
    current = run(current, SetMemberState(node_id(0), MemberState.DRAINING))
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(interval_s=0, stuck_s=0))
    cluster = fake_cluster(current)
    code, _, complaint = ran(cluster, capsys, "datacenter", "switchover", "dc1", "--wait")
    assert code == 1 and "Do not stop the old home" in complaint


def test_a_switchover_that_was_taken_back_fails(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(with_copies())
    code, _, complaint = ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")
    assert code == 1 and "has made dc1 the home" in complaint


def test_an_older_map_of_the_asked_node_does_not_fail_a_switchover(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fake_cluster(before := with_copies())
    set_metadata_voters(cluster, range(3, 6))
    after = finish_moves(run(before, SetHome("dc2")))
    cluster.answer = lambda _: Done("", before.epoch + 1)
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(sleep=lambda _: cluster.set_map(after)))
    assert ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")[0] == 0


@pytest.mark.parametrize(
    ("roles", "steps_left"), [(ALL_ROLES, 0), (ALL_ROLES & ~Role.REBALANCER, 3)]
)
def test_a_switchover_waits_for_the_voters_of_the_metadata_log(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    roles: Role,
    steps_left: int,
) -> None:
    cluster = fake_cluster(finish_moves(run(with_copies(roles), SetHome("dc2"))))
    steps = [range(3), range(0), range(6), range(3, 6)]

    def change_voters(seconds: float = 0) -> None:
        set_metadata_voters(cluster, steps.pop(0))

    change_voters()
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(sleep=change_voters))
    code, _, complaint = ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")
    assert (code, len(steps)) == (1 if steps_left else 0, steps_left)
    assert ("Do not stop the old home" in complaint) == bool(code)


def test_without_copies_a_switchover_does_not_wait_for_voters_in_other_datacenters(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fake_cluster(run(with_copies(), SetCopies("dc2", 0)))
    set_metadata_voters(cluster, range(6))
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(interval_s=0, stuck_s=0))
    assert ran(cluster, capsys, "datacenter", "switchover", "dc1", "--wait")[0] == 0


def with_copies_in_sync(current: ClusterMap, *numbers: int) -> FakeCluster:
    cluster = fake_cluster(current)
    reports = dict(cluster.figures.control.reports)
    for node, report in reports.items():
        led = report.partitions
        remote = [RemoteReport(it.number, node_id(copy), 0) for it in led for copy in numbers]
        reports[node] = CopiesReport(report.copies, led, remote=tuple(remote))
    control = attrs.evolve(cluster.figures.control, reports=reports)
    cluster.figures = attrs.evolve(cluster.figures, control=control)
    return cluster


@pytest.mark.parametrize("in_sync", [(), (3,), (3, 4, 5)])
def test_commit_says_that_remote_copies_are_not_in_sync_after_the_moves(
    capsys: pytest.CaptureFixture[str], in_sync: tuple[int, ...]
) -> None:
    cluster = with_copies_in_sync(with_copies(), *in_sync)
    code, lines, _ = ran(cluster, capsys, "commit", "--wait")
    note = f"note: datacenter dc2 has only {128 * len(in_sync)} of 384 copies in sync"
    assert code == 0
    assert [line.split(".")[0] for line in lines if "dc2" in line] == [note] * (len(in_sync) < 3)


@pytest.mark.parametrize(("count", "expected"), [(3, 0), (4, 1)])
def test_waiting_for_more_copies_than_nodes_fails(
    capsys: pytest.CaptureFixture[str], count: int, expected: int
) -> None:
    current = run(with_copies(), SetCopies("dc2", count))
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    cluster = with_copies_in_sync(current, 3, 4, 5)
    code, _, complaint = ran(cluster, capsys, "datacenter", "copies", "dc2", str(count), "--wait")
    assert code == expected
    assert ("dc2 has only 384 of 512 copies" in complaint) == bool(expected)


def with_one_copy_each(*names: str) -> ClusterMap:
    """Returns a map with one replica on node 0, and a remote copy in each of these datacenters."""
    members = [member(0), *[member(n, name) for n, name in enumerate(names, 1)]]
    initial = initial_of([replace(it, protocol_max=PROTOCOL_MAX) for it in members])
    return run(initial_map(replace(initial, replicas=1)), *[SetCopies(it, 1) for it in names])


HERE, THERE = (node_id(0),), (node_id(1),)
INTACT, DAMAGED = Comparison(equal=HERE + THERE), Comparison(wrong=HERE)


@pytest.mark.parametrize(
    ("current", "words", "last", "is_changed"),
    [
        (with_one_copy_each("dc2"), "dc2 0", INTACT, True),
        (with_one_copy_each("dc2"), "dc2 0", Comparison(equal=HERE, missing=THERE), True),
        (with_one_copy_each("dc2"), "dc2 0", DAMAGED, False),
        (with_one_copy_each("dc2"), "dc2 0", Comparison(missing=HERE), False),
        (with_one_copy_each("dc2"), "dc2 0", Comparison(), False),
        (with_one_copy_each("dc2"), "dc2 0 --no-verify", DAMAGED, True),
        (with_one_copy_each("dc2"), "dc2 1", DAMAGED, True),
        (with_one_copy_each("dc2", "dc3"), "dc2 0", INTACT, True),
        (with_one_copy_each("dc2", "dc3"), "dc2 0", DAMAGED, False),
        (run(with_one_copy_each("dc2"), restart(1, "west")), "dc2 0", DAMAGED, False),
        (run(with_one_copy_each("dc2", "dc3"), SetCopies("dc3", 0)), "dc3 0", DAMAGED, True),
        (run(with_one_copy_each("dc2"), SetHome("dc2")), "dc1 0", INTACT, True),
        (run(with_one_copy_each("dc2"), SetHome("dc2")), "dc1 0", Comparison(HERE, THERE), False),
        (with_copies(), "dc2 0", DAMAGED, True),
    ],
)
def test_copies_are_dropped_only_if_a_last_copy_is_intact(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    current: ClusterMap,
    words: str,
    last: Comparison,
    is_changed: bool,
) -> None:
    async def compare(_: FakeServer, number: int) -> Comparison:
        await trio.lowlevel.checkpoint()
        return last if number == max(current.partitions) else INTACT

    pauses: list[float] = []
    pace = Pace(sleep=pauses.append, clock=lambda: sum(pauses))
    monkeypatch.setattr(datacenters, "Pace", lambda: pace)
    monkeypatch.setattr(FakeServer, "compare_copies", compare, raising=False)
    cluster, requests = fake_cluster(current), []
    cluster.on_request, cluster.answer = requests.append, lambda _: Done("copies", 1)
    code, _, complaint = ran(cluster, capsys, "datacenter", "copies", *words.split())
    assert (code, len(requests)) == ((0, 1) if is_changed else (1, 0)), complaint
    assert ("add --no-verify" in complaint) != is_changed


def test_a_count_of_zero_for_the_home_says_that_its_copies_stay(
    capsys: pytest.CaptureFixture[str],
) -> None:
    """The command is not refused, because it is the last step of renaming the home."""
    cluster = fake_cluster(with_one_copy_each("dc2"))
    cluster.answer = lambda _: Done("", 1)
    code, lines, _ = ran(cluster, capsys, "datacenter", "copies", "dc1", "0")
    assert code == 0 and lines[0] == "note: dc1 is the home, so it keeps its copies"
    assert lines[1].startswith("remote copies of each partition in dc1: 0")


@pytest.mark.parametrize("count", ["", "00"])
def test_an_invalid_count_is_refused_before_any_copy_is_read(
    capsys: pytest.CaptureFixture[str], count: str
) -> None:
    cluster = fake_cluster(with_one_copy_each("dc2"))
    code, _, complaint = ran(cluster, capsys, "datacenter", "copies", "dc2", count)
    assert code == 1 and "the number of copies is 0 to 7" in complaint


def test_a_last_copy_that_is_split_off_during_the_check_is_read_too(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The bad block is in the slots that the last partition loses before it is read."""
    current = with_one_copy_each("dc2")
    split = run(current, SplitPartitions((max(current.partitions),), current.epoch))

    async def compare(_: FakeServer, number: int) -> Comparison:
        await trio.lowlevel.checkpoint()
        if cluster.map() is current:
            cluster.set_map(split)
        return INTACT if number in current.partitions else DAMAGED

    monkeypatch.setattr(FakeServer, "compare_copies", compare, raising=False)
    cluster, requests = fake_cluster(current), []
    cluster.on_request, cluster.answer = requests.append, lambda _: Done("copies", 1)
    code, _, complaint = ran(cluster, capsys, "datacenter", "copies", "dc2", "0")
    assert (code, requests) == (1, [])
    assert f"partition {max(split.partitions)}: damaged" in complaint


def test_a_switchover_shows_once_why_it_waits(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fake_cluster(run(with_copies(), SetHome("dc2")), *map(node_id, (1, 2)))
    slept: list[float] = []
    pace = Pace(interval_s=6, stuck_s=30, sleep=slept.append, clock=lambda: sum(slept))
    monkeypatch.setattr(datacenters, "Pace", lambda: pace)
    code, lines, _ = ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")
    assert code == 1 and sum("have no leader" in line for line in lines) == 1


@pytest.mark.parametrize(
    ("voters", "expected"),
    [(range(6), 1), (range(3), 0), (range(1, 6), 1)],
    ids=["both", "home", "asked-node-is-no-voter"],
)
def test_a_switchover_waits_for_voters_that_are_cut_off(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    voters: range,
    expected: int,
) -> None:
    cluster = fake_cluster(finish_moves(with_copies()), *map(node_id, range(3, 6)))
    set_metadata_voters(cluster, voters)
    cluster.metadata_status = MetadataStatus(role="follower", voters=tuple(map(node_id, voters)))
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(interval_s=0, stuck_s=0))
    assert ran(cluster, capsys, "datacenter", "switchover", "dc1", "--wait")[0] == expected


def test_a_node_that_cannot_confirm_a_switchover_says_so_at_once(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = fake_cluster(finish_moves(run(with_copies(), SetHome("dc2"))), node_id(1))
    set_metadata_voters(cluster, range(3, 6))
    cluster.metadata_status = MetadataStatus(role="learner", voters=(*map(node_id, range(3, 6)),))
    slept: list[float] = []
    pace = Pace(interval_s=60, sleep=slept.append, clock=lambda: sum(slept))
    monkeypatch.setattr(datacenters, "Pace", lambda: pace)
    code, _, complaint = ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")
    assert code == 1 and not slept
    assert "Repeat the command with --server and one of these voters" in complaint


@pytest.mark.parametrize(("has_moved", "voters"), [(True, (3, 4, 5)), (False, (0, 4, 5))])
def test_a_switchover_fails_if_a_partition_is_placed_outside_the_new_home(
    capsys: pytest.CaptureFixture[str], has_moved: bool, voters: tuple[int, ...]
) -> None:
    reshard = MoveSlots(SlotSet.of(range(128)), node_id(0))
    current = finish_moves(run(with_copies(), reshard, SetHome("dc2")))
    current = run(replace(current, protocol=11), ApplyWantedOwners())  # later ones prevent this
    cluster = fake_cluster(finish_moves(current) if has_moved else current)
    set_metadata_voters(cluster, voters)
    code, _, complaint = ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")
    assert code == 1 and "slots 0-127 are placed outside dc2" in complaint


@pytest.mark.parametrize(
    ("has_spare", "voters", "expected"),
    [(False, (0, 3, 4), 0), (False, (0, 1, 3), 1), (True, (0, 3, 4), 1)],
)
def test_a_switchover_does_not_wait_for_a_third_voter_that_cannot_be_replaced(
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
    has_spare: bool,
    voters: tuple[int, ...],
    expected: int,
) -> None:
    current = finish_moves(run(with_copies(), SetHome("dc2")))
    last = replace(current.members[node_id(5)], roles=ALL_ROLES if has_spare else Role.STORAGE)
    cluster = fake_cluster(run(current, UpdateMember(last)))
    set_metadata_voters(cluster, voters)
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(interval_s=0, stuck_s=0))
    assert ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")[0] == expected


def test_the_copies_of_a_former_name_can_be_dropped_right_after_the_switchover(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    renamed = [restart(number, "east") for number in range(3)]
    current = run(settled(cluster_with(), *renamed, SetCopies("east", 3)), SetHome("east"))
    cluster = fake_cluster(current)
    partitions = current.partitions.values()
    reports = [VoterReport(p.number, p.voters, p.configuration + 1) for p in partitions]
    maps = [current]

    def confirm(seconds: float) -> None:
        maps.append(run(maps[-1], ReportVoters((reports.pop(),))))
        cluster.set_map(maps[-1])

    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(sleep=confirm))
    assert ran(cluster, capsys, "datacenter", "switchover", "east", "--wait")[0] == 0
    assert "dc1" not in run(maps[-1], SetCopies("dc1", 0)).copies


def test_a_switchover_names_a_voter_that_has_left_the_new_home(
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = fake_cluster(finish_moves(run(with_copies(), SetHome("dc2"), restart(3, "typo"))))
    set_metadata_voters(cluster, range(3, 6))
    code, _, complaint = ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")
    assert code == 1 and "unpin" not in complaint
    assert "is in datacenter typo" in complaint and "Do not stop the old home" in complaint


def test_a_switchover_is_not_done_while_the_metadata_log_needs_the_old_home(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    current = finish_moves(run(with_copies(Role.STORAGE), SetHome("dc2")))
    added = [AddMember(replace(capable(n, "dc2"), roles=Role.REBALANCER)) for n in (6, 7)]
    cluster, voters = fake_cluster(run(current, *added), node_id(7)), (0, 6, 7)
    set_metadata_voters(cluster, voters)
    cluster.metadata_status = MetadataStatus(role="follower", voters=tuple(map(node_id, voters)))
    monkeypatch.setattr(datacenters, "Pace", lambda: Pace(interval_s=0, stuck_s=0))
    assert ran(cluster, capsys, "datacenter", "switchover", "dc2", "--wait")[0] == 1
