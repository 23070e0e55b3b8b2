"""`meridian-ctl health`."""

import json

import pytest

from tests.cluster.metadata.maps import first_map
from tests.harness.fake_cluster import fake_cluster
from tests.tools.answering_server import Answering, answering_server
from tests.tools.ctl.cluster_server import ran
from tools.ctl.__main__ import main


def answers(persistence: bytes, ping: bytes = b"+PONG\r\n") -> Answering:
    """The answers of a server that says this of its persistence."""

    def answering(command: list[bytes]) -> bytes:
        if command[0] == b"PING":
            return ping
        return b"$%d\r\n%b\r\n" % (len(persistence), persistence)

    return answering


def test_healthy_server_gives_code_zero(capsys: pytest.CaptureFixture[str]) -> None:
    with answering_server(answers(b"loading:0\r\naof_last_write_status:ok\r\n")) as server:
        assert main(["--server", str(server.address), "health"]) == 0
        assert capsys.readouterr().out.startswith("healthy, answers within ")
        assert main(["--server", str(server.address), "health", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["healthy"] is True
    assert document["troubles"] == []


@pytest.mark.parametrize(
    ("persistence", "trouble"),
    [
        (b"loading:1\r\n", "the server is still loading its data"),
        (b"aof_last_write_status:err\r\n", "the server cannot write to its log"),
        (
            b"aof_last_write_status:err\r\nmeridian_writes_refused:the disk is almost full\r\n",
            "writes are refused: the disk is almost full",
        ),
        (
            b"meridian_read_failures:7\r\nmeridian_last_read_failure:table is damaged\r\n",
            "7 commands have failed because data could not be read: table is damaged",
        ),
    ],
)
def test_troubled_server_gives_code_one(
    persistence: bytes, trouble: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with answering_server(answers(persistence)) as server:
        assert main(["--server", str(server.address), "health"]) == 1
        assert trouble in capsys.readouterr().err
        assert main(["--server", str(server.address), "health", "--json"]) == 1
    assert json.loads(capsys.readouterr().out)["troubles"] == [trouble]


@pytest.mark.parametrize(
    ("persistence", "trouble"),
    [(b"meridian_writes_refused:EIO\r\n", "writes are refused: EIO"), (b"", "MISCONF no log")],
)
def test_primary_that_fails_ping_because_of_its_log_is_described(
    persistence: bytes, trouble: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with answering_server(answers(persistence, ping=b"-MISCONF no log\r\n")) as server:
        assert main(["--server", str(server.address), "health", "--json"]) == 1
    document = json.loads(capsys.readouterr().out)
    assert (document["healthy"], document["troubles"]) == (False, [trouble])


def test_refusing_server_gives_code_one(capsys: pytest.CaptureFixture[str]) -> None:
    with answering_server(answers(b"", ping=b"-LOADING wait\r\n")) as server:
        assert main(["--server", str(server.address), "health"]) == 1
    assert capsys.readouterr().err == "meridian-ctl: LOADING wait\n"


def test_missing_server_gives_code_one(capsys: pytest.CaptureFixture[str]) -> None:
    with answering_server() as server:
        address = str(server.address)
    assert main(["--server", address, "health"]) == 1
    assert f"no connection to {address}" in capsys.readouterr().err


def test_a_node_without_a_cluster_cannot_serve(capsys: pytest.CaptureFixture[str]) -> None:
    assert ran(fake_cluster(first_map(1)), capsys, "health")[0] == 0
    code, _, complaint = ran(fake_cluster(), capsys, "health")
    assert code == 1
    assert "this node belongs to no cluster yet" in complaint
