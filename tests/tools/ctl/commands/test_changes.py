"""The commands that change a cluster."""

import io
import json
import socket
import sys

import attrs
import pytest
from msgspec.structs import replace

from cluster.identity import Endpoint
from cluster.metadata.commands import (
    AcceptLoss,
    CancelMove,
    ReplaceMember,
    SetMemberState,
    SetSetting,
    SetWeight,
    Unpin,
)
from cluster.metadata.values import MemberState
from cluster.requests import (
    AcceptOldCopies,
    Answer,
    CommitPlan,
    Done,
    ForceSync,
    Form,
    Meet,
    Request,
    RequestRefused,
    ShowLoss,
)
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import first_map, node_id
from tests.harness.fake_cluster import FakeCluster, fake_cluster
from tests.tools.ctl.cluster_server import ran
from tools.ctl import probes


def test_join_connects_to_all_given_nodes(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster()
    code, lines, _ = ran(cluster, capsys, "join", "10.0.0.2:7400", "db3")
    assert (code, lines) == (
        0,
        ["connected; meridian-ctl nodes lists the nodes"],
    )
    assert cluster.asked == [
        Meet((Endpoint("10.0.0.2", 7400), Endpoint("db3", 17400)), needs_answer=True)
    ]


def test_form_prints_the_first_epoch(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster()
    cluster.answer = lambda request: Done("", 1)
    code, lines, _ = ran(cluster, capsys, "form")
    assert (code, lines) == (0, ["the cluster is formed (epoch 1)"])
    assert cluster.asked == [Form()]


@pytest.mark.parametrize(
    ("verb", "asked", "text"),
    [
        ("drain", SetMemberState(node_id(1), MemberState.DRAINING), "gets no more partitions"),
        (
            "decommission",
            SetMemberState(node_id(1), MemberState.LEAVING),
            "will be removed when it is empty",
        ),
        ("activate", SetMemberState(node_id(1), MemberState.ACTIVE), "gets partitions again"),
    ],
)
def test_the_state_of_a_member_is_changed(
    verb: str, asked: Request, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = fake_cluster(first_map(2))
    code, lines, _ = ran(cluster, capsys, verb, node_id(1))
    assert (code, lines[0]) == (0, f"{node_id(1)} {text}")
    assert cluster.asked == [asked]


def test_a_node_that_is_not_known_is_refused(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(2))
    code, _, complaint = ran(cluster, capsys, "drain", "f")
    assert code == 1
    assert "or an id that begins with 'f'" in complaint
    assert cluster.asked == []


def test_one_node_takes_the_places_of_another(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(2))
    code, lines, _ = ran(cluster, capsys, "replace", node_id(0), node_id(1))
    assert (code, lines[0]) == (0, f"{node_id(0)} will be replaced by {node_id(1)}")
    assert cluster.asked == [ReplaceMember(node_id(0), node_id(1))]


def test_a_weight_is_set(capsys: pytest.CaptureFixture[str]) -> None:
    """0 restores the node's own weight."""
    cluster = fake_cluster(first_map(2))
    code, lines, _ = ran(cluster, capsys, "weight", node_id(1), "0.5")
    assert (code, lines) == (0, [f"{node_id(1)} has weight 0.5"])
    ran(cluster, capsys, "weight", node_id(1), "0")
    assert cluster.asked == [SetWeight(node_id(1), 0.5), SetWeight(node_id(1), 0.0)]


def test_a_wrong_weight_is_refused_with_its_bounds(capsys: pytest.CaptureFixture[str]) -> None:
    code, _, complaint = ran(fake_cluster(first_map(2)), capsys, "weight", node_id(1), "2000")
    assert code == 1
    assert "from 0.001 to 1000" in complaint


def test_tables_are_exchanged_now(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(2))
    code, lines, _ = ran(cluster, capsys, "force-sync")
    assert (code, lines) == (0, ["exchanging tables with all live nodes"])
    assert cluster.asked == [ForceSync()]


def test_the_plan_of_an_epoch_is_committed(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(3))
    cluster.answer = lambda request: Done("", 15)
    code, lines, _ = ran(cluster, capsys, "commit", "14")
    assert (code, lines) == (0, ["committed the plan of 14 (epoch 15)"])
    assert cluster.asked == [CommitPlan(14)]


def test_without_an_epoch_the_current_plan_is_committed(
    capsys: pytest.CaptureFixture[str],
) -> None:
    cluster = fake_cluster(first_map(3))
    code, lines, _ = ran(cluster, capsys, "commit", "--wait")
    assert (code, lines) == (
        0,
        ["committed the plan of 1", "[################] no moves in progress"],
    )
    assert cluster.asked == [CommitPlan(1)]


def test_a_commit_that_waits_names_what_the_plan_leaves_out(
    capsys: pytest.CaptureFixture[str],
) -> None:
    code, lines, _ = ran(fake_cluster(first_map(1)), capsys, "commit", "--wait")
    assert (code, lines[-1]) == (0, "note: There are active members for only 1 of 3 copies.")


def test_a_map_that_moved_on_refuses_the_plan(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(3))
    cluster.answer = lambda request: RequestRefused("the map has moved on to epoch 16")
    code, lines, complaint = ran(cluster, capsys, "commit", "14", "--wait")
    assert (code, lines) == (1, [])
    assert "moved on to epoch 16" in complaint


def test_a_move_is_given_up(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(2))
    code, lines, _ = ran(cluster, capsys, "abort", "7")
    assert (code, lines) == (0, ["partition 7 is not moved"])
    assert cluster.asked == [CancelMove(7)]


LOST = node_id(1)


def cluster() -> FakeCluster:
    """A cluster that shows and accepts a loss."""
    told = fake_cluster(first_map(2))

    def answer(request: Request) -> Answer:
        return Done("10 keys are lost", 7) if isinstance(request, ShowLoss) else Done("done", 8)

    told.answer = answer
    return told


class Terminal(io.StringIO):
    """A terminal at which the operator types something."""

    def isatty(self) -> bool:
        return True


def test_nothing_is_accepted_before_it_was_shown(capsys: pytest.CaptureFixture[str]) -> None:
    told = cluster()
    code, lines, _ = ran(told, capsys, "recover", "--yes", "--accept-loss", LOST)
    assert (code, lines) == (0, ["10 keys are lost", "done (epoch 8)"])
    assert told.asked == [ShowLoss((LOST,)), AcceptLoss((LOST,), 7)]


@pytest.mark.parametrize(
    ("is_named", "options", "code"), [(True, [], 1), (True, ["--no-probe"], 0), (False, [], 0)]
)
def test_a_silent_port_of_a_lost_node_stops_the_recovery(
    is_named: bool,
    options: list[str],
    code: int,
    capsys: pytest.CaptureFixture[str],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(probes, "TIMEOUT_S", 0.5)
    told = fake_cluster(first_map(3), LOST, node_id(2))
    told.answer = cluster().answer
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        endpoint = Endpoint(*frozen.getsockname())
        told.views[1] = attrs.evolve(told.views[1], endpoint=endpoint)
        named = LOST if is_named else node_id(2)
        command = "recover", "--yes", *options, "--accept-loss", named
        found, _, complaint = ran(told, capsys, *command)
    assert found == code
    assert (AcceptLoss((named,), 7) in told.asked) == (code == 0)
    assert (f"{endpoint} accepts connections" in complaint) == (code == 1)


def test_an_older_copy_is_accepted_for_one_node(capsys: pytest.CaptureFixture[str]) -> None:
    told = cluster()
    code, lines, _ = ran(told, capsys, "recover", "--yes", "--accept-old-copy", LOST)
    assert (code, lines[-1]) == (0, "done (epoch 8)")
    assert told.asked == [AcceptOldCopies((LOST,))]
    assert any(line.startswith("Keep a second copy") for line in lines)
    code, _, complaint = ran(told, capsys, "recover", "--accept-old-copy", LOST)
    assert code == 1 and "Repeat the command with --yes" in complaint


@pytest.mark.parametrize("named", [(1,), (1, 2)])
def test_down_members_that_may_be_older_copies_too_are_shown_before_the_question(
    named: tuple[int, ...], capsys: pytest.CaptureFixture[str]
) -> None:
    told = fake_cluster(first_map(5), node_id(1), node_id(2))
    words = [node_id(number).replace("-", "").upper() for number in named]
    code, lines, _ = ran(told, capsys, "recover", "--accept-old-copy", *words)
    assert (code, told.asked) == (1, [])
    assert any("accept all older copies" in line for line in lines)
    shown = [number for number in range(5) if node_id(number) in lines[-1]]
    assert shown == ([] if 2 in named else [2])


def test_a_name_is_not_taken_for_the_beginning_of_an_id(
    capsys: pytest.CaptureFixture[str],
) -> None:
    current = first_map(5)
    named = replace(current.members[LOST], name=node_id(2)[:4])
    current = replace(current, members={**current.members, LOST: named})
    told = fake_cluster(current, LOST, node_id(2))
    _, lines, _ = ran(told, capsys, "recover", "--accept-old-copy", named.name)
    assert lines[-1].startswith(f"! {node_id(2)} ")


def test_without_a_terminal_the_loss_is_only_shown(
    capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", io.StringIO("yes\n"))
    told = cluster()
    code, lines, complaint = ran(told, capsys, "recover", "--accept-loss", LOST)
    assert (code, lines) == (1, ["10 keys are lost"])
    assert "Repeat the command with --yes" in complaint
    assert told.asked == [ShowLoss((LOST,))]


@pytest.mark.parametrize(("typed", "code"), [("yes\n", 0), ("y\n", 1), ("\n", 1)])
def test_the_operator_is_asked(
    typed: str, code: int, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sys, "stdin", Terminal(typed))
    told = cluster()
    assert ran(told, capsys, "recover", "--accept-loss", LOST)[0] == code
    assert (AcceptLoss((LOST,), 7) in told.asked) == (code == 0)


def test_nothing_is_accepted_twice(capsys: pytest.CaptureFixture[str]) -> None:
    told = cluster()
    told.answer = lambda request: Done("these nodes have been given up already")
    code, lines, _ = ran(told, capsys, "recover", "--accept-loss", LOST)
    assert (code, lines) == (0, ["these nodes have been given up already"])
    assert told.asked == [ShowLoss((LOST,))]


def test_settings_are_shown(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(1))
    assert ran(cluster, capsys, "settings", "get")[1] == ["no settings were changed"]
    assert cluster.map() is not None
    cluster.set_map(replace(cluster.map(), settings={"auto-rebalance": "no"}))
    _, lines, _ = ran(cluster, capsys, "settings", "get")
    assert [line.split() for line in lines] == [["SETTING", "VALUE"], ["auto-rebalance", "no"]]
    _, lines, _ = ran(cluster, capsys, "settings", "get", "--json")
    assert json.loads(lines[0]) == {"settings": {"auto-rebalance": "no"}}


@pytest.mark.parametrize(
    ("words", "asked", "text"),
    [
        (
            "set auto-rebalance no",
            SetSetting("auto-rebalance", "no"),
            "auto-rebalance = no",
        ),
        (
            "unset auto-rebalance",
            SetSetting("auto-rebalance", ""),
            "auto-rebalance has its default value again",
        ),
        ("unpin 0-9 12", Unpin(SlotSet.of([*range(10), 12])), "the planner may move slots 0-9 12"),
    ],
)
def test_each_verb_is_a_request(
    words: str, asked: Request, text: str, capsys: pytest.CaptureFixture[str]
) -> None:
    cluster = fake_cluster(first_map(1))
    code, lines, _ = ran(cluster, capsys, "settings", *words.split())
    assert (code, lines) == (0, [text])
    assert cluster.asked == [asked]


@pytest.mark.parametrize(("text", "epochs"), [("any text", [1, 2]), ("TIMEOUT not agreed", [1])])
def test_a_commit_is_repeated_only_if_it_was_refused_and_the_map_has_changed(
    capsys: pytest.CaptureFixture[str], text: str, epochs: list[int]
) -> None:
    def refuse(request: Request) -> Answer:
        cluster.set_map(replace(cluster.map(), epoch=2))
        return RequestRefused(text)

    cluster = fake_cluster(first_map(3))
    cluster.answer = refuse
    assert ran(cluster, capsys, "commit") == (1, [], f"meridian-ctl: {text}\n")
    assert cluster.asked == list(map(CommitPlan, epochs))
