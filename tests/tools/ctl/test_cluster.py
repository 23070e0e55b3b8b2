"""MERIDIAN's documents as values."""

import pytest
from msgspec.structs import replace

from meridian_resp.protocol.replies import bulks
from tests.cluster.metadata.maps import first_map, node_id
from tests.harness.fake_cluster import fake_cluster
from tests.tools.answering_server import answering_server
from tests.tools.ctl.cluster_server import ClusterServer, cluster_server
from tools.connection import Connection, ConnectionLost
from tools.ctl.cluster import Cluster, Document, Status
from tools.ctl.output import Failure


def test_documents_of_a_server_are_read() -> None:
    with cluster_server(fake_cluster(first_map(3))) as server:
        with Connection(server.address) as connection:
            cluster = Cluster(connection)
            assert cluster.status().map_members == 3
            assert [node.node for node in cluster.nodes()] == [node_id(n) for n in range(3)]
            assert len(cluster.map().partitions) == 128


def test_a_node_without_a_cluster_lacks_most_of_it() -> None:
    with cluster_server(fake_cluster()) as server:
        with Connection(server.address) as connection:
            status = Cluster(connection).status()
    assert (status.is_formed, status.epoch, status.cluster) == (False, 0, "")


@pytest.mark.parametrize(
    ("settings", "option", "is_automatic"),
    [
        ({}, b"yes", True),
        ({}, b"no", False),
        ({"auto-rebalance": "no"}, b"yes", False),
        ({"auto-rebalance": "yes"}, b"no", True),
    ],
)
def test_the_cluster_setting_overrides_the_option(
    settings: dict[str, str], option: bytes, is_automatic: bool
) -> None:
    told = ClusterServer(fake_cluster(replace(first_map(1), settings=settings)))

    def answering(command: list[bytes]) -> bytes:
        if command[0] == b"CONFIG":
            return bulks([b"auto-rebalance", option])
        return told.answer(command)

    with answering_server(answering) as server, Connection(server.address) as connection:
        assert Cluster(connection).is_auto_rebalance() is is_automatic


def test_the_error_for_a_single_server_suggests_cluster_enabled() -> None:
    with cluster_server(None) as server, Connection(server.address) as connection:
        with pytest.raises(Failure, match="Start it with --cluster-enabled yes"):
            Cluster(connection).status()


def test_a_server_other_than_meridian_is_reported() -> None:
    with answering_server() as server, Connection(server.address) as connection:
        with pytest.raises(Failure, match="Is it a Meridian"):
            Cluster(connection).status()


def test_a_reply_of_another_type_is_an_error() -> None:
    with answering_server(lambda command: b":1\r\n") as server:
        with Connection(server.address) as connection, pytest.raises(ConnectionLost):
            Cluster(connection).status()
    for text in ("{}", "[1]", "nonsense"):
        with pytest.raises(ConnectionLost, match="is unknown to this version"):
            Document(text).shaped(Status)


def test_a_list_becomes_an_object_for_programs() -> None:
    assert Document('[{"a":1}]').data == {"items": [{"a": 1}]}
    assert Document('{"a":1}').data == {"a": 1}
