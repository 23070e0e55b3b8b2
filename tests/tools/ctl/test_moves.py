"""What operators see of partitions and their moves."""

import pytest
from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata import commands as c
from cluster.metadata.metadata_log import MetadataStatus
from cluster.metadata.values import Claim, ClusterMap, MemberState
from cluster.placement.planning import make_cluster_plan
from cluster.requests import Done, Request
from cluster.slots import SlotSet
from cluster.versions import PROTOCOL_MAX
from meridian_resp.commands.cluster.meridian_documents import troubles
from tests.cluster.metadata.maps import finish_moves, first_map, member, node_id, run
from tests.cluster.placement.test_keeping import settled
from tests.harness.cluster_statistics import statistics_of
from tests.harness.fake_cluster import FakeCluster, fake_cluster
from tests.tools.ctl.cluster_server import cluster_server, ran
from tests.tools.ctl.commands.test_datacenters import with_copies
from tools.connection import Connection
from tools.ctl.cluster import Cluster
from tools.ctl.commands import changes
from tools.ctl.output import Failure
from tools.ctl.progress import Pace, drain_line, wait_drained, wait_settled

Capture = pytest.CaptureFixture[str]
A, B, C, D = (node_id(number) for number in range(4))
MEMBERS = [replace(member(number), name=f"db{number}") for number in range(4)]
JOINED = run(first_map(3), *map(c.UpdateMember, MEMBERS[:3]), c.AddMember(MEMBERS[3]))
DRAINING = run(JOINED, c.SetMemberState(B, MemberState.DRAINING))


def committed(current: ClusterMap) -> ClusterMap:
    return run(current, make_cluster_plan(current, current.members).command)


def removed_after_a_change(current: ClusterMap) -> FakeCluster:
    """Returns node A, which loses its map and its id as soon as it has made a change."""
    cluster = fake_cluster(current)

    def leave(request: Request) -> None:
        cluster.set_map(None)
        cluster.own_id, cluster.views = node_id(9), []

    cluster.on_request = leave
    return cluster


def test_plan_and_status_give_the_same_account(capsys: Capture) -> None:
    _, plan, _ = ran(fake_cluster(DRAINING), capsys, "plan")
    (summary,) = [line for line in plan if "to move" in line]
    assert summary.startswith("128 partitions to move: 163840 keys, 128 MB, about ")
    assert plan[3].split()[::2] == ["db1", "0", "0"]
    assert plan[-1] == f"carry it out with: meridian-ctl commit {DRAINING.epoch}"
    _, status, _ = ran(fake_cluster(committed(DRAINING)), capsys, "status")
    assert status[3:5] == ["  163840 keys, 128 MB per copy", f"  {summary}"]


def test_a_plan_divides_the_size_of_a_partition_that_it_splits(capsys: Capture) -> None:
    cluster = fake_cluster(run(first_map(8), c.AddMember(member(8))))
    _, lines, _ = ran(cluster, capsys, "plan", "--all")
    assert "128 partitions to split, which copies nothing" in lines
    assert {line.split()[-3] for line in lines if " splitting " in line} == {"640"}


def test_status_names_the_node_that_moves_wait_for(capsys: Capture) -> None:
    _, lines, _ = ran(fake_cluster(committed(DRAINING), D), capsys, "status")
    assert lines[0].startswith("! node db3 (127.0.0.1:17404) is dead")
    assert any(line.endswith("waiting for db3 to come back") for line in lines)


def test_health_names_partitions_with_too_few_copies_or_no_leader(capsys: Capture) -> None:
    assert ran(fake_cluster(JOINED), capsys, "health", "--cluster")[0] == 0
    assert ran(fake_cluster(JOINED, B), capsys, "health")[0] == 0
    code, _, error = ran(fake_cluster(JOINED, B), capsys, "health", "--cluster")
    assert code == 1 and "128 partitions have only 2 of 3 copies in sync: 0, 1, " in error
    code, _, error = ran(fake_cluster(JOINED, B, C), capsys, "health")
    assert code == 1 and "128 partitions have no leader and are not served: 0, 1, " in error


def test_map_selects_partitions_and_marks_lagging_copies(capsys: Capture) -> None:
    cluster = fake_cluster(committed(DRAINING), B)
    _, lines, _ = ran(cluster, capsys, "map", "--slot", "130", "--node", "db3", "--moves")
    assert lines[2].split()[:2] == ["1", "128-255"] and "(db1)" in lines[2]
    assert lines[3] == "128 partitions, 1 shown"
    _, lines, _ = ran(fake_cluster(first_map(1, Claim(A, SlotSet.span(0, 9)))), capsys, "map")
    assert lines[-1] == "slots that are not assigned: 10-16383"


def test_drain_does_not_report_success_while_nothing_moves(capsys: Capture) -> None:
    _, lines, _ = ran(fake_cluster(DRAINING), capsys, "drain", "db1")
    assert lines[-1] == "the node still has copies of 128 partitions: do not switch it off"
    code, _, error = ran(fake_cluster(DRAINING), capsys, "drain", "db1", "--wait")
    assert code == 1 and "meridian-ctl commit" in error
    alone = run(first_map(1), c.SetMemberState(A, MemberState.DRAINING))
    code, _, error = ran(fake_cluster(alone), capsys, "drain", A, "--wait")
    assert code == 1 and "No active member" in error


@pytest.mark.parametrize(
    ("node", "is_committed", "advice"),
    [(D, False, "meridian-ctl commit"), (B, False, "meridian-ctl commit"), (B, True, "Start it")],
)
def test_moves_that_wait_for_a_dead_node_do_not_hide_the_need_for_a_commit(
    node: NodeId, is_committed: bool, advice: str
) -> None:
    """A plan that only balances the other nodes is no reason to stop waiting."""
    current = run(committed(JOINED), c.SetMemberState(node, MemberState.LEAVING))
    if is_committed:
        current = run(committed(current), c.AddMember(member(4)))
    slept: list[float] = []
    pace = Pace(interval_s=200, sleep=slept.append, clock=lambda: sum(slept))
    with cluster_server(fake_cluster(current, D)) as server:
        with Connection(server.address) as connection, pytest.raises(Failure, match=advice):
            list(wait_drained(Cluster(connection), node, pace))
    assert bool(slept) == is_committed


@pytest.mark.parametrize(("weight", "advice"), [(2.0, "meridian-ctl commit"), (1.0, "is dead")])
def test_a_weight_needs_a_commit_while_moves_wait_for_a_dead_node(
    weight: float, advice: str
) -> None:
    current = run(committed(JOINED), c.SetWeight(B, weight))
    slept: list[float] = []
    pace = Pace(interval_s=200, sleep=slept.append, clock=lambda: sum(slept))
    with cluster_server(fake_cluster(current, D)) as server:
        with Connection(server.address) as connection, pytest.raises(Failure, match=advice):
            list(wait_settled(Cluster(connection), pace))
    assert bool(slept) == (weight == 1)


def drain_failure(current: ClusterMap, node: NodeId, *, dead: NodeId) -> str:
    """Waits for the drain of `node` in a cluster that never changes, and returns the error."""
    slept: list[float] = []
    pace = Pace(interval_s=200, sleep=slept.append, clock=lambda: sum(slept))
    with cluster_server(fake_cluster(current, dead)) as server:
        with Connection(server.address) as connection, pytest.raises(Failure) as failure:
            list(wait_drained(Cluster(connection), node, pace))
    return str(failure.value)


@pytest.mark.parametrize("is_committed", [False, True])
@pytest.mark.parametrize("datacenter", ["dc1", "dc2"])
def test_a_node_with_remote_copies_needs_a_commit_while_moves_wait_for_a_dead_node(
    datacenter: str, is_committed: bool
) -> None:
    spare, dead, later = (
        replace(member(number, name), protocol_max=PROTOCOL_MAX)
        for number, name in ((6, "dc2"), (7, datacenter), (8, "dc1"))
    )
    current = settled(with_copies(), c.AddMember(spare))
    current = committed(run(current, c.AddMember(dead)))
    current = run(current, c.SetMemberState(D, MemberState.DRAINING))
    if is_committed:
        current = run(committed(current), c.AddMember(later))
    advice = "nothing has moved" if is_committed else "meridian-ctl commit"
    assert advice in drain_failure(current, D, dead=dead.node)


@pytest.mark.parametrize("is_committed", [False, True])
def test_the_dead_target_of_remote_copies_needs_a_commit_to_leave(is_committed: bool) -> None:
    """All its partitions are moving, and only the commit lets these moves end."""
    dead, later = (
        replace(member(number, name), protocol_max=PROTOCOL_MAX)
        for number, name in ((6, "dc2"), (7, "dc1"))
    )
    current = committed(run(settled(with_copies()), c.AddMember(dead)))
    current = run(current, c.StartMoves(tuple(current.partitions)))
    current = run(current, c.SetMemberState(dead.node, MemberState.LEAVING))
    if is_committed:
        current = run(committed(current), c.AddMember(later))
    advice = "nothing has moved" if is_committed else "meridian-ctl commit"
    assert advice in drain_failure(current, dead.node, dead=dead.node)


@pytest.mark.parametrize("is_started", [False, True])
@pytest.mark.parametrize(("dead", "is_waiting"), [((6,), True), ((3,), False), ((3, 6), False)])
def test_a_move_of_a_remote_copy_waits_for_its_dead_target(
    dead: tuple[int, ...], is_waiting: bool, is_started: bool
) -> None:
    """If the old copy is down too, another copy in sync is enough to end the move."""
    new = replace(member(6, "dc2"), protocol_max=PROTOCOL_MAX)
    current = run(settled(with_copies()), c.AddMember(new))
    current = committed(run(current, c.SetMemberState(D, MemberState.DRAINING)))
    if is_started:
        current = run(current, c.StartMoves(tuple(current.partitions)))
    with cluster_server(fake_cluster(current, *map(node_id, dead))) as server:
        with Connection(server.address) as connection:
            moves = Cluster(connection).status().moves.items
    assert {tuple(move.waits_for) for move in moves} == {(new.node,) if is_waiting else ()}


def test_commit_names_the_node_that_moves_wait_for(capsys: Capture) -> None:
    _, lines, _ = ran(fake_cluster(committed(DRAINING), D), capsys, "commit", "1")
    assert lines[-1].endswith("waiting for db3 to come back")


def test_drain_waits_until_the_node_itself_confirms_that_it_is_empty() -> None:
    moving = committed(DRAINING)
    cluster, moved = fake_cluster(moving), finish_moves(moving)
    reports = [statistics_of(moving), statistics_of(moved, B), statistics_of(moved)]

    def sleep(seconds: float) -> None:
        cluster.set_map(moved)
        cluster.figures = reports.pop(0)

    with cluster_server(cluster) as server, Connection(server.address) as connection:
        lines = list(wait_drained(Cluster(connection), B, Pace(sleep=sleep)))
    assert not reports
    assert lines[0].text.startswith("[................] 128 partitions to move")
    assert lines[-1].text.endswith("can be switched off")


@pytest.mark.parametrize("is_removed", [False, True])
def test_decommission_waits_a_limited_time_for_the_removal(is_removed: bool) -> None:
    leaving = run(JOINED, c.SetMemberState(D, MemberState.LEAVING))
    cluster, pauses_s = fake_cluster(leaving), []

    def sleep(seconds: float) -> None:
        pauses_s.append(seconds)
        if is_removed and sum(pauses_s) >= 3:
            cluster.set_map(run(leaving, c.RemoveMember(D)))

    with cluster_server(cluster) as server, Connection(server.address) as connection:
        lines = list(wait_drained(Cluster(connection), D, Pace(sleep=sleep)))
    assert sum(pauses_s) == pytest.approx(3 if is_removed else 15, abs=1)
    assert lines[-1].text.endswith("can be switched off")


def test_decommission_fails_if_the_node_is_activated_before_its_removal() -> None:
    cluster = fake_cluster(run(JOINED, c.SetMemberState(D, MemberState.LEAVING)))
    pace = Pace(sleep=lambda seconds: cluster.set_map(JOINED))
    with cluster_server(cluster) as server, Connection(server.address) as connection:
        with pytest.raises(Failure, match="active again: do not switch it off"):
            list(wait_drained(Cluster(connection), D, pace))


def test_a_dead_node_of_a_cancelled_move_does_not_count_as_empty() -> None:
    upgrades = [c.UpdateMember(replace(it, protocol_max=PROTOCOL_MAX)) for it in MEMBERS]
    planned = committed(run(JOINED, *upgrades))
    number = planned.partitions_with(D)[0].number
    moving = run(planned, c.StartMoves((number,)))
    cancelled = run(moving, *(c.CancelMove(it.number) for it in moving.moves()))
    partition = cancelled.partitions[number]
    confirmed = run(cancelled, c.ReportVoters((c.VoterReport(number, partition.voters, 1),)))
    for current, is_empty in ((cancelled, False), (confirmed, True)):
        cluster = fake_cluster(current, D)
        with cluster_server(cluster) as server, Connection(server.address) as connection:
            line = drain_line(Cluster(connection), D, is_self=False)
        assert line.data["may_be_switched_off"] == is_empty
        assert not any("cancelled" in text for text in troubles(cluster))
        warning = "db3 (127.0.0.1:17404) may have the newest keys of 1 unserved partitions"
        assert any(warning in it for it in troubles(fake_cluster(current, B, C, D))) != is_empty


@pytest.mark.parametrize("waiting", [(), ("--wait",)])
def test_a_removed_node_confirms_only_that_it_is_empty_itself(
    capsys: Capture, waiting: tuple[str, ...]
) -> None:
    code, lines, _ = ran(removed_after_a_change(JOINED), capsys, "decommission", "db0", *waiting)
    assert code == 0 and lines[-1].endswith("can be switched off")
    cluster = removed_after_a_change(JOINED)
    code, lines, error = ran(cluster, capsys, "decommission", "db1", *waiting)
    assert (code, lines) == (1, ["db1 will be removed when it is empty"])
    assert "has left the cluster" in error


def test_a_removed_node_does_not_report_the_end_of_the_moves(capsys: Capture) -> None:
    cluster = removed_after_a_change(committed(DRAINING))
    code, _, error = ran(cluster, capsys, "commit", "14", "--wait")
    assert code == 1 and "has left the cluster" in error


def test_waiting_goes_on_while_the_node_starts_again_after_a_recovery() -> None:
    cluster = fake_cluster()
    cluster.is_starting, cluster.figures = True, statistics_of(first_map(1))
    pace = Pace(sleep=lambda _: cluster.set_map(first_map(1)))
    with cluster_server(cluster) as server, Connection(server.address) as connection:
        *_, line = wait_settled(Cluster(connection), pace)
    assert line.text == "no more partitions to move"


def test_the_end_of_the_moves_names_what_the_plan_leaves_out() -> None:
    cluster = fake_cluster(first_map(1))
    with cluster_server(cluster) as server, Connection(server.address) as connection:
        note, _ = wait_settled(Cluster(connection), Pace())
    assert note.text == "note: There are active members for only 1 of 3 copies."


def test_waiting_fails_without_progress() -> None:
    slept: list[float] = []
    pace = Pace(interval_s=200, sleep=slept.append, clock=lambda: sum(slept))
    with cluster_server(fake_cluster(committed(DRAINING), D)) as server:
        with Connection(server.address) as connection:
            with pytest.raises(Failure, match="nothing has moved for 300 s: node db3"):
                list(wait_drained(Cluster(connection), B, pace))


def test_waiting_shows_once_why_nothing_moves() -> None:
    slept: list[float] = []
    pace = Pace(interval_s=6, stuck_s=30, sleep=slept.append, clock=lambda: sum(slept))
    shown: list[tuple[float, str]] = []
    with cluster_server(fake_cluster(committed(DRAINING), D)) as server:
        with Connection(server.address) as connection, pytest.raises(Failure):
            for line in wait_drained(Cluster(connection), B, pace):
                shown.append((pace.clock(), line.text))
    ((at_s, text),) = [line for line in shown if not line[1].startswith("[")]
    assert at_s == 12 and "! node db3 (127.0.0.1:17404) is dead" in text


def test_waiting_shows_why_a_node_keeps_its_copies_after_the_moves() -> None:
    moved = finish_moves(committed(DRAINING))
    cluster, slept = fake_cluster(moved, D), list[float]()
    cluster.figures = statistics_of(moved, B)
    pace = Pace(interval_s=6, stuck_s=30, sleep=slept.append, clock=lambda: sum(slept))
    shown: list[tuple[float, str]] = []
    with cluster_server(cluster) as server:
        with Connection(server.address) as connection, pytest.raises(Failure, match="for 30 s"):
            for line in wait_drained(Cluster(connection), B, pace):
                shown.append((pace.clock(), line.text))
    ((at_s, text),) = shown
    assert at_s == 12 and text.startswith("! ")


@pytest.mark.parametrize(
    "command", ["drain db1", "weight db1 2", "commit 1", "recover --accept-loss db1 --yes"]
)
def test_waiting_begins_when_the_asked_node_has_the_change(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    before = finish_moves(committed(JOINED))
    after = finish_moves(committed(run(before, c.SetMemberState(B, MemberState.DRAINING))))
    cluster = fake_cluster(before)
    cluster.answer = lambda _: Done("", before.epoch + 1)

    def catch_up(seconds: float) -> None:
        cluster.set_map(after)
        cluster.figures = statistics_of(after)

    monkeypatch.setattr(changes, "Pace", lambda: Pace(sleep=catch_up, stuck_s=5))
    assert ran(cluster, capsys, *command.split(), "--wait")[0] == 0
    assert cluster.map() is after


def with_metadata_voters(cluster: FakeCluster, *voters: NodeId) -> FakeCluster:
    cluster.metadata_status = MetadataStatus(role="follower", voters=voters)
    return cluster


def test_status_advises_to_decommission_only_if_the_map_can_change(capsys: Capture) -> None:
    _, lines, _ = ran(with_metadata_voters(fake_cluster(JOINED, D), A, B, D), capsys, "status")
    assert lines[0].endswith(f"meridian-ctl decommission {D[:8]}")
    _, lines, _ = ran(with_metadata_voters(fake_cluster(JOINED, B, D), A, B, D), capsys, "status")
    advice = [line for line in lines if "meridian-ctl" in line]
    assert len(advice) == 1 and "recover --accept-loss" in advice[0] and "cut off" in advice[0]
    assert lines.index(advice[0]) < min(n for n, it in enumerate(lines) if "is dead" in it)


@pytest.mark.parametrize(("voters", "is_lost"), [((B,), False), ((A, B), True)])
def test_only_a_voter_takes_a_drained_node_for_a_dead_voter(
    voters: tuple[NodeId, ...], is_lost: bool
) -> None:
    """A former voter keeps the list of voters from the time of its removal."""
    cluster = with_metadata_voters(fake_cluster(finish_moves(committed(DRAINING)), B), *voters)
    assert bool(list(troubles(cluster))) == is_lost


def test_status_does_not_advise_to_move_a_partition_without_a_majority(capsys: Capture) -> None:
    _, lines, _ = ran(with_metadata_voters(fake_cluster(JOINED, B, C, D), A), capsys, "status")
    advice = {line.split()[2]: line for line in lines if "is dead" in line}
    assert "recover --accept-loss" in advice["db1"] and "decommission" not in advice["db1"]
    assert "decommission" in advice["db3"]


@pytest.mark.parametrize("is_healed", [True, False])
@pytest.mark.parametrize("command", [f"weight {B} 2", "commit 1"])
def test_a_node_that_is_cut_off_does_not_report_the_end_of_the_moves(
    capsys: Capture, monkeypatch: pytest.MonkeyPatch, command: str, is_healed: bool
) -> None:
    cluster, slept = fake_cluster(current := first_map(3), B, C), list[float]()

    def sleep(seconds: float) -> None:
        slept.append(seconds)
        if is_healed and len(slept) == 3:
            cluster.figures = statistics_of(current)

    pace = Pace(interval_s=6, stuck_s=30, sleep=sleep, clock=lambda: sum(slept))
    monkeypatch.setattr(changes, "Pace", lambda: pace)
    code, lines, _ = ran(cluster, capsys, *command.split(), "--wait")
    assert code == (0 if is_healed else 1)
    assert sum("have no leader" in line for line in lines) == 1


def test_a_plan_advises_to_decommission_only_if_the_map_can_change(capsys: Capture) -> None:
    current = run(finish_moves(committed(JOINED)), c.SetMemberState(B, MemberState.DRAINING))
    _, lines, _ = ran(with_metadata_voters(fake_cluster(current, D), A, C, D), capsys, "plan")
    assert "decommission" in lines[0]
    _, lines, _ = ran(with_metadata_voters(fake_cluster(current, C, D), A, C, D), capsys, "plan")
    assert "until a majority is back" in lines[0]
    assert not any("decommission" in line for line in lines)
