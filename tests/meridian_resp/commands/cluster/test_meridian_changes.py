"""MERIDIAN's changes: which request each becomes, and what its answer looks like."""

import pytest
import trio
from attrs import evolve

from cluster import requests as r
from cluster.identity import Endpoint
from cluster.metadata.commands import (
    AcceptLoss,
    AcceptLossOfSlots,
    AddMember,
    CancelMove,
    DropCopies,
    ReplaceMember,
    SetCopies,
    SetHome,
    SetMemberState,
    SetSetting,
    SetWeight,
    Unpin,
    UpdateMember,
)
from cluster.metadata.values import MemberState
from cluster.placement.planning import make_cluster_plan
from cluster.reports import CopiesReport, CopyReport
from cluster.slots import SlotSet
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import encode
from meridian_resp.session.outcomes import Later
from tests.cluster.metadata import test_datacenters as datacenters
from tests.cluster.metadata.maps import finish_moves, first_map, member, node_id, run
from tests.harness.fake_cluster import FakeCluster, fake_cluster
from tests.harness.fake_server import ServerRunner


def prepared(cluster: FakeCluster) -> ServerRunner:
    """A runner whose server is a node of this cluster."""
    runner = ServerRunner()
    runner.fake.cluster = cluster
    return runner


def later(runner: ServerRunner, command: str) -> Later:
    """The work that a change leaves for later."""
    words = [word.encode() for word in command.split()]
    container = runner.commands.find(words[0])
    assert container is not None
    spec = runner.commands.find_subcommand(container, words[1])
    assert spec is not None and spec.accepts(len(words))
    outcome = spec.handler(runner, words)
    assert isinstance(outcome, Later)
    return outcome


FIRST, SECOND = node_id(0), node_id(1)


@pytest.mark.parametrize(
    ("command", "request_made"),
    [
        (
            "JOIN a b:7 [::1]:8",
            r.Meet(
                (Endpoint("a", 17400), Endpoint("b", 7), Endpoint("::1", 8)), needs_answer=True
            ),
        ),
        ("FORM", r.Form()),
        ("COMMIT 14", r.CommitPlan(14)),
        (f"DRAIN {SECOND}", SetMemberState(SECOND, MemberState.DRAINING)),
        (f"ACTIVATE {SECOND}", SetMemberState(SECOND, MemberState.ACTIVE)),
        (f"DECOMMISSION {SECOND}", SetMemberState(SECOND, MemberState.LEAVING)),
        (f"LOSS {FIRST} {SECOND} {FIRST}", r.ShowLoss((FIRST, SECOND))),
        (f"ACCEPT-LOSS 14 {SECOND}", AcceptLoss((SECOND,), 14)),
        (f"ACCEPT-OLD-COPY {SECOND} {FIRST}", r.AcceptOldCopies((SECOND, FIRST))),
        (f"REPLACE {FIRST} {SECOND}", ReplaceMember(FIRST, SECOND)),
        (f"WEIGHT {SECOND} 2.5", SetWeight(SECOND, 2.5)),
        ("SETTING auto-rebalance no", SetSetting("auto-rebalance", "no")),
        ("UNPIN 0-9 20", Unpin(SlotSet.of([*range(10), 20]))),
        ("ABORT 7", CancelMove(7)),
        ("FORCE-SYNC", r.ForceSync()),
    ],
)
def test_each_change_is_one_request(command: str, request_made: r.Request) -> None:
    cluster = fake_cluster(first_map(2))
    cluster.answer = lambda request: r.Done("done so", 15)
    runner = prepared(cluster)
    work = later(runner, f"MERIDIAN {command}").work
    assert cluster.asked == []
    assert b'{"text":"done so","epoch":15' in encode(trio.run(work), 2)
    assert cluster.asked == [request_made]


@pytest.mark.parametrize(
    ("answer", "text"),
    [
        (r.RequestRefused("the map has moved on"), "ERR the map has moved on"),
        (r.RequestRefused("ERR Unknown node x"), "ERR Unknown node x"),
        (r.RequestRefused("CLUSTERDOWN no leader"), "CLUSTERDOWN no leader"),
        (
            r.RequestRefused("no answer came", is_unknown=True),
            "ERR no answer came; it may still take effect, so check before you retry",
        ),
    ],
)
def test_a_refusal_is_an_error_reply(answer: r.RequestRefused, text: str) -> None:
    cluster = fake_cluster(first_map(2))
    cluster.answer = lambda request: answer
    runner = prepared(cluster)
    with pytest.raises(CommandError) as refused:
        trio.run(later(runner, "MERIDIAN FORM").work)
    assert refused.value.text == text


@pytest.mark.parametrize(
    "command",
    [
        "MERIDIAN COMMIT 0",
        "MERIDIAN COMMIT x",
        "MERIDIAN DRAIN 7",
        f"MERIDIAN REPLACE {FIRST} {FIRST}",
        f"MERIDIAN WEIGHT {FIRST} -1",
        "MERIDIAN UNPIN 16384",
        "MERIDIAN UNPIN 5-3",
        "MERIDIAN ABORT -1",
        "MERIDIAN JOIN a:0",
    ],
)
def test_wrong_arguments_ask_for_nothing(command: str) -> None:
    cluster = fake_cluster(first_map(2))
    runner = prepared(cluster)
    assert runner.run(command).startswith(b"-ERR ")
    assert cluster.asked == []


def test_an_empty_value_removes_a_setting() -> None:
    cluster = fake_cluster(first_map(2))
    runner = prepared(cluster)
    container = runner.commands.find(b"meridian")
    assert container is not None
    spec = runner.commands.find_subcommand(container, b"setting")
    assert spec is not None
    outcome = spec.handler(runner, [b"MERIDIAN", b"SETTING", b"auto-rebalance", b""])
    assert isinstance(outcome, Later)
    trio.run(outcome.work)
    assert cluster.asked == [SetSetting("auto-rebalance", "")]


def test_without_a_cluster_nothing_can_be_changed() -> None:
    refused = b"-ERR This instance has cluster support disabled\r\n"
    assert ServerRunner().run("MERIDIAN FORM") == refused


@pytest.mark.parametrize(
    ("consent", "is_accepted"),
    [("", False), ("EMPTY 0-126", False), ("EMPTY 0-127", True), ("empty 0-500", True)],
)
def test_a_failover_empties_only_the_slots_that_were_named(
    consent: str, is_accepted: bool
) -> None:
    current = run(datacenters.first_map(), SetCopies("dc2", 3))
    held = tuple(CopyReport(p.slots, n, 1, 1, 0) for n, p in current.partitions.items() if n)
    cluster = fake_cluster(current)
    reports = dict.fromkeys(datacenters.OTHERS, CopiesReport(held=held))
    cluster.figures = evolve(
        cluster.figures, control=evolve(cluster.figures.control, reports=reports)
    )
    command = f"MERIDIAN ACCEPT-LOSS 14 {consent} {' '.join(datacenters.HOME)}"
    work = later(prepared(cluster), command).work
    if is_accepted:
        trio.run(work)
    else:
        with pytest.raises(CommandError, match="--accept-empty '0-127'"):
            trio.run(work)
    named = SlotSet.parse(consent[6:])
    assert cluster.asked == [AcceptLossOfSlots(datacenters.HOME, 14, named)] * is_accepted


def test_a_switchover_is_not_taken_back_while_it_would_place_a_node_twice() -> None:
    moved = UpdateMember(datacenters.capable(0, "dc2"))
    current = run(datacenters.first_map(), SetCopies("dc2", 3), SetHome("dc2"), moved)
    with pytest.raises(CommandError, match="has changed its datacenter"):
        later(prepared(fake_cluster(current)), "MERIDIAN SWITCHOVER dc1")
    cluster = fake_cluster(finish_moves(current))
    trio.run(later(prepared(cluster), "MERIDIAN SWITCHOVER dc1").work)
    assert cluster.asked == [SetHome("dc1")]


def test_copies_are_refused_with_advice_after_all_nodes_have_left_the_home() -> None:
    renamed = [UpdateMember(datacenters.capable(number, "east")) for number in range(4)]
    current = run(datacenters.first_map(), *renamed)
    later(prepared(fake_cluster(current)), "MERIDIAN COPIES east 3")  # nothing has moved yet
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    runner = prepared(fake_cluster(current))
    with pytest.raises(CommandError, match=r"the home is still dc1.*Rename a datacenter"):
        later(runner, "MERIDIAN COPIES dc2 1")
    later(runner, "MERIDIAN COPIES dc2 0")


def test_a_switchover_never_leaves_fewer_voters() -> None:
    """The voters are still in dc1, while dc2 is the home and has lost two of its three nodes."""
    current = run(
        datacenters.first_map(),
        AddMember(datacenters.capable(7, "dc3")),
        SetCopies("dc2", 3),
        SetCopies("dc3", 1),
    )
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    current = run(current, DropCopies(tuple(current.partitions), current.epoch), SetHome("dc2"))
    cluster = fake_cluster(run(current, AcceptLoss(datacenters.OTHERS[:2], current.epoch)))
    with pytest.raises(CommandError, match="has 3 voters, but would have only 1 in dc3"):
        later(prepared(cluster), "MERIDIAN SWITCHOVER dc3")
    for name in ("dc1", "dc2"):
        trio.run(later(prepared(cluster), f"MERIDIAN SWITCHOVER {name}").work)
    assert cluster.asked == [SetHome("dc1"), SetHome("dc2")]


@pytest.mark.parametrize("numbers", [(0, 4), (4, 0), (0, 1)])
def test_a_node_that_has_changed_its_datacenter_takes_no_part_in_a_replacement(
    numbers: tuple[int, int],
) -> None:
    """The new node would take the place of the old one, so a remote node would vote."""
    moved = UpdateMember(datacenters.capable(0, "dc2"))
    runner = prepared(fake_cluster(run(datacenters.first_map(), SetCopies("dc2", 3), moved)))
    with pytest.raises(CommandError, match="is in datacenter dc2, but is still placed in dc1"):
        later(runner, "MERIDIAN REPLACE {} {}".format(*map(node_id, numbers)))
    later(runner, f"MERIDIAN REPLACE {node_id(1)} {node_id(2)}")


def test_a_node_whose_partitions_go_elsewhere_is_not_replaced_again() -> None:
    """The second node would get nothing. A retry of the first command is still accepted."""
    old, first, second = node_id(0), node_id(3), node_id(4)
    joined = run(first_map(3), AddMember(member(3)), AddMember(member(4)))
    runner = prepared(fake_cluster(run(joined, ReplaceMember(old, first))))
    with pytest.raises(CommandError, match="its partitions are already moving to other nodes"):
        later(runner, f"MERIDIAN REPLACE {old} {second}")
    later(runner, f"MERIDIAN REPLACE {old} {first}")
    later(runner, f"MERIDIAN REPLACE {first} {second}")
