"""What a node knows of its cluster at one moment."""

import json

from attrs import evolve

from cluster.membership.heartbeats import PhiReading
from cluster.membership.phi import Level
from meridian_resp.server.cluster_report import report_of
from tests.cluster.metadata.maps import CLUSTER, first_map, node_id
from tests.harness.cluster_statistics import METADATA, STATISTICS
from tests.harness.fake_cluster import fake_cluster


async def test_the_document_has_everything() -> None:
    """Status, nodes, phi and all counters, as JSON."""
    cluster = fake_cluster(first_map(3))
    cluster.readings = {node_id(1): PhiReading(float("inf"), Level.DEAD, 9.0)}
    report = report_of(cluster)
    document = json.loads(json.dumps(await report.describe()))
    assert document["cluster"] == CLUSTER
    assert [node["node"] for node in document["nodes"]] == [node_id(n) for n in range(3)]
    assert document["phi"][0]["phi"] is None
    assert document["statistics"]["peers"]["bytes_in"] == 1000
    assert document["statistics"]["control"]["swim"]["members"] == {"alive": 3, "dead": 1}
    assert (report.statistics.peers, report.metadata, report.troubles) == (
        STATISTICS.peers,
        METADATA,
        (),
    )
    assert report.phi == {node_id(1): float("inf")}


async def test_an_unformed_node_has_a_report_too() -> None:
    document = await report_of(fake_cluster()).describe()
    assert document["is_formed"] is False
    assert document["nodes"] == []


def test_a_restarting_node_is_not_reported_as_unformed() -> None:
    cluster = fake_cluster()
    cluster.is_starting = True
    assert report_of(cluster).troubles[0].startswith("this node is starting")


async def test_live_voters_without_a_leader_are_reported() -> None:
    cluster = fake_cluster(first_map(3))
    assert (await report_of(cluster).describe())["troubles"] == []
    cluster.metadata_status = evolve(METADATA, role="candidate", leader=None)
    document = await report_of(cluster).describe()
    assert "no leader of the metadata log" in str(document["troubles"])


async def test_a_former_voter_needs_no_leader() -> None:
    cluster = fake_cluster(first_map(3))
    voters = METADATA.voters[1:]
    cluster.metadata_status = evolve(METADATA, role="learner", leader=None, voters=voters)
    assert (await report_of(cluster).describe())["troubles"] == []
