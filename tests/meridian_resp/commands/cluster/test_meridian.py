"""MERIDIAN: documents as replies."""

import json
from typing import Any

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster.identity import Endpoint
from cluster.metadata.commands import UpdateMember
from cluster.metadata.metadata_log import MetadataStatus
from cluster.overview import STARTING
from meridian_resp.commands.cluster.meridian import HELP
from meridian_resp.session.registry import Flag, all_categories
from tests.cluster.metadata.maps import first_map, member, run
from tests.harness.cluster_runner import ClusterRunner
from tests.harness.fake_cluster import fake_cluster

QUESTIONS = ("CLUSTER-STATUS", "NODES", "RING", "MAP", "PHI", "METADATA")


def answered(runner: ClusterRunner, name: str) -> Any:
    """The JSON in the bulk string that answers a question."""
    reply = runner.change(f"MERIDIAN {name}")
    head, _, rest = reply.partition(b"\r\n")
    body = rest.removesuffix(b"\r\n")
    assert head == b"$%d" % len(body)
    return json.loads(body)


@pytest.mark.parametrize("name", QUESTIONS)
def test_a_question_is_answered_with_json(name: str) -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = fake_cluster(first_map(3))
    document = answered(runner, name)
    assert answered(runner.resp3(), name) == document


@pytest.mark.parametrize("name", QUESTIONS)
def test_commands_are_refused_without_cluster_enabled(name: str) -> None:
    refused = b"-ERR This instance has cluster support disabled\r\n"
    assert ClusterRunner(is_enabled=False).run(f"MERIDIAN {name}") == refused


@pytest.mark.parametrize("name", ["RING", "MAP"])
def test_an_unformed_node_has_no_map(name: str) -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = fake_cluster()
    reply = runner.change(f"MERIDIAN {name}")
    assert reply.startswith(b"-ERR this node belongs to no cluster yet; MERIDIAN JOIN")


def test_an_unformed_node_answers_the_other_questions() -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = fake_cluster()
    assert answered(runner, "CLUSTER-STATUS")["is_formed"] is False
    assert answered(runner, "NODES") == answered(runner, "PHI") == []
    assert answered(runner, "METADATA")["role"] == "leader"


def test_a_restarting_member_is_not_called_unformed() -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = cluster = fake_cluster()
    cluster.is_starting = True
    assert "is starting" in answered(runner, "CLUSTER-STATUS")["troubles"][0]
    for command in ("MAP", "DRAIN db1"):
        assert runner.change(f"MERIDIAN {command}").startswith(b"-ERR this node is starting")


def test_voters_that_were_not_seen_since_the_start_count_as_dead() -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = cluster = fake_cluster(first_map(3))
    cluster.metadata_status = MetadataStatus(role="candidate", voters=tuple(first_map(3).members))
    del cluster.views[1:]
    assert "recover --accept-loss" in answered(runner, "CLUSTER-STATUS")["troubles"][0]


def test_copies_that_share_a_rack_without_need_are_a_trouble() -> None:
    runner = ClusterRunner(is_enabled=False)
    current = run(first_map(4), UpdateMember(replace(member(3), rack="other")))
    runner.fake.cluster = fake_cluster(current)
    [trouble] = answered(runner, "CLUSTER-STATUS")["troubles"]
    assert "of 128 partitions have more copies on one machine or rack than necessary" in trouble
    assert "meridian-ctl commit" in trouble


@pytest.mark.parametrize(("host", "count"), [("127.0.0.1", 0), ("10.0.0.9", 1)])
def test_two_hosts_with_one_name_are_a_trouble(host: str, count: int) -> None:
    runner = ClusterRunner(is_enabled=False)
    first, second = (replace(member(n), name="db-worker-1", machine="db") for n in (1, 2))
    second = replace(second, endpoint=Endpoint(host, 7400))
    current = run(run(first_map(3), UpdateMember(first)), UpdateMember(second))
    runner.fake.cluster = fake_cluster(current)
    troubles = answered(runner, "CLUSTER-STATUS")["troubles"]
    assert ["have the same name and `machine`" in it for it in troubles] == [True] * count


def test_contact_with_another_cluster_is_a_trouble() -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = cluster = fake_cluster(first_map(3))
    control = evolve(cluster.figures.control, other_clusters=("db2 is in another cluster",))
    cluster.figures = evolve(cluster.figures, control=control)
    assert answered(runner, "CLUSTER-STATUS")["troubles"] == ["db2 is in another cluster"]


def test_an_expired_certificate_is_a_trouble() -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = cluster = fake_cluster(first_map(3))
    cluster.figures = evolve(cluster.figures, certificate_trouble="it has expired")
    assert answered(runner, "CLUSTER-STATUS")["troubles"] == ["it has expired"]


def test_a_starting_node_says_why_it_cannot_serve() -> None:
    runner = ClusterRunner(is_enabled=False)
    runner.fake.cluster = cluster = fake_cluster()
    cluster.is_starting = True
    control = evolve(cluster.figures.control, other_clusters=("db2 has another map",))
    cluster.figures = evolve(cluster.figures, control=control, certificate_trouble="expired")
    troubles = answered(runner, "CLUSTER-STATUS")["troubles"]
    assert troubles == [STARTING, "expired", "db2 has another map"]


def test_help_names_every_subcommand() -> None:
    spec = ClusterRunner(is_enabled=False).commands.find(b"meridian")
    assert spec is not None
    documented = {usage.split()[0].lower() for usage, _ in HELP} | {"help"}
    assert {child.name for child in spec.subcommands} == documented
    assert b"Subcommands are:" in ClusterRunner(is_enabled=False).run("MERIDIAN HELP")


def test_it_is_for_administrators_and_not_in_transactions() -> None:
    spec = ClusterRunner(is_enabled=False).commands.find(b"meridian")
    assert spec is not None
    for child in spec.subcommands:
        if child.name != "help":
            assert Flag.NO_MULTI in child.flags
            assert {"@admin", "@dangerous"} <= set(all_categories(child.flags, child.categories))


def test_an_unknown_subcommand_is_refused() -> None:
    assert (
        ClusterRunner(is_enabled=False)
        .run("MERIDIAN FOO")
        .startswith(b"-ERR unknown subcommand 'FOO'")
    )
