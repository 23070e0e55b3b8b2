"""The commands that show nodes and partitions."""

import json

import pytest
from msgspec.structs import replace

from cluster.membership.heartbeats import PhiReading
from cluster.membership.phi import Level
from cluster.metadata.metadata_log import MetadataStatus
from tests.cluster.metadata.maps import first_map, member, node_id
from tests.harness.fake_cluster import FakeCluster, fake_cluster, view_of
from tests.tools.ctl.cluster_server import ran
from tools.ctl.commands.inspection import shown
from tools.ctl.output import Value


def test_all_nodes_are_in_a_table(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(2), node_id(1))
    cluster.views.append(view_of(replace(member(9), rack="r1", machine="m1")))
    cluster.readings = {
        node_id(1): PhiReading(float("inf"), Level.DEAD, 9.0),
        node_id(9): PhiReading(0.126, Level.ALIVE, 0.5),
    }
    code, lines, _ = ran(cluster, capsys, "nodes")
    assert code == 0
    heading, first, second, third = lines
    assert heading.split()[:2] == ["NODE", "NAME"]
    assert first.split()[:7] == [
        f"{node_id(0)}*",
        "-",
        "127.0.0.1:17401",
        "7401",
        "alive",
        "-",
        "active",
    ]
    assert first.split()[-1] == "1.2.3"
    assert second.split()[4:7] == ["dead", "inf", "active"]
    assert third.split()[4:9] == ["alive", "0.13", "no", "dc1/r1/m1", "1"]


def test_json_has_every_field(capsys: pytest.CaptureFixture[str]) -> None:
    code, lines, _ = ran(fake_cluster(first_map(2)), capsys, "nodes", "--json")
    assert code == 0
    (first, _) = json.loads("\n".join(lines))["items"]
    assert first["node"] == node_id(0)
    assert first["generation"] == 2


def test_ring_shows_load_and_target_share(capsys: pytest.CaptureFixture[str]) -> None:
    current = first_map(4)
    code, lines, _ = ran(fake_cluster(current), capsys, "ring")
    assert code == 0
    assert lines[0].startswith("NODE")
    for number in range(4):
        words = lines[1 + number].split()
        leads = len(current.partitions_led_by(node_id(number)))
        assert words[1:] == ["dc1", "1", "128", "25.0%", "32", str(leads), str(words[-1])]
    assert lines[-1].startswith("128 partitions at epoch 1; the busiest node leads 1")


def test_json_has_the_numbers(capsys: pytest.CaptureFixture[str]) -> None:
    _, lines, _ = ran(fake_cluster(first_map(4)), capsys, "--json", "ring")
    document = json.loads("\n".join(lines))
    assert [row["share"] for row in document["nodes"]] == [0.25] * 4


def test_a_node_without_a_map_says_what_to_do(capsys: pytest.CaptureFixture[str]) -> None:
    cluster = fake_cluster(first_map(1))
    cluster.set_map(None)
    code, _, complaint = ran(cluster, capsys, "ring")
    assert code == 1
    assert "meridian-ctl form" in complaint


def readings() -> FakeCluster:
    """A node that watches two others."""
    cluster = fake_cluster(first_map(3))
    cluster.readings = {
        node_id(1): PhiReading(0.5, Level.ALIVE, 1.25),
        node_id(2): PhiReading(float("inf"), Level.DEAD, 60.0),
    }
    return cluster


def test_phi_of_each_watched_node(capsys: pytest.CaptureFixture[str]) -> None:
    code, lines, _ = ran(readings(), capsys, "phi")
    assert code == 0
    assert [line.split() for line in lines] == [
        ["NODE", "LEVEL", "PHI", "LAST", "HEARTBEAT"],
        [node_id(1), "alive", "0.5", "1.25", "s"],
        [node_id(2), "dead", "inf", "60.00", "s"],
    ]


def test_infinity_is_null_for_programs(capsys: pytest.CaptureFixture[str]) -> None:
    _, lines, _ = ran(readings(), capsys, "phi", "--json")
    assert [row["phi"] for row in json.loads("\n".join(lines))["items"]] == [0.5, None]


def test_a_single_node_monitors_no_other(capsys: pytest.CaptureFixture[str]) -> None:
    _, lines, _ = ran(fake_cluster(first_map(1)), capsys, "phi")
    assert lines == ["no nodes are monitored"]


def told() -> FakeCluster:
    """A node that is a voter of the metadata log."""
    cluster = fake_cluster(first_map(3))
    cluster.metadata_status = MetadataStatus(
        role="follower", term=4, leader=node_id(1), voters=(node_id(0), node_id(1)), commit=12
    )
    return cluster


def test_every_field_is_a_row(capsys: pytest.CaptureFixture[str]) -> None:
    code, lines, _ = ran(told(), capsys, "metadata")
    assert code == 0
    rows = [line.split() for line in lines]
    assert ["role", "follower"] in rows
    assert ["term", "4"] in rows
    assert ["voters", node_id(0), node_id(1)] in rows
    assert ["learners", "none"] in rows


def test_json_is_the_document(capsys: pytest.CaptureFixture[str]) -> None:
    _, lines, _ = ran(told(), capsys, "metadata", "--json")
    assert json.loads("\n".join(lines))["leader"] == node_id(1)


@pytest.mark.parametrize(
    ("value", "text"),
    [
        (None, "none"),
        (True, "yes"),
        (False, "no"),
        (0, "0"),
        ([], "none"),
        (["a", 1], "a 1"),
        ({"a": 1, "b": []}, "a 1, b none"),
    ],
)
def test_values_in_words(value: Value, text: str) -> None:
    assert shown(value) == text
