"""`meridian-ctl status`."""

import json

import pytest

from tests.harness.fake_cluster import fake_cluster
from tests.tools.answering_server import answering_server
from tests.tools.ctl.cluster_server import ran
from tools.ctl.__main__ import main
from tools.ctl.output import duration

INFO = {
    b"server": b"meridian_version:0.1.0\r\nredis_version:7.0.15\r\nprocess_id:12\r\n"
    b"uptime_in_seconds:93784\r\n",
    b"clients": b"connected_clients:3\r\nblocked_clients:0\r\nmaxclients:10000\r\n",
    b"memory": b"used_memory_rss_human:50.1M\r\n",
    b"stats": b"total_commands_processed:99\r\ninstantaneous_ops_per_sec:7\r\n",
    b"persistence": b"loading:0\r\naof_last_write_status:ok\r\n"
    b"meridian_damaged_tables:table_0000000007.sst\r\n",
    b"keyspace": b"db0:keys=2,expires=1,avg_ttl=0\r\n",
    b"cluster": b"cluster_enabled:0\r\n",
}


def answering(command: list[bytes]) -> bytes:
    """A server with something to tell."""
    text = INFO[command[1]]
    return b"$%d\r\n%b\r\n" % (len(text), text)


def test_status_is_a_short_summary(capsys: pytest.CaptureFixture[str]) -> None:
    with answering_server(answering) as server:
        assert main(["--server", str(server.address), "status"]) == 0
    lines = capsys.readouterr().out.splitlines()
    assert lines == [
        "! tables with unreadable parts: table_0000000007.sst",
        f"meridian 0.1.0 at {server.address}, process 12",
        "  follows Redis 7.0.15, up 1 d 2 h",
        "  3 connected, 0 blocked, at most 10000",
        "  50.1M memory",
        "  99 commands since the start, 7 per second now",
        "  db0: keys=2,expires=1,avg_ttl=0",
    ]


def test_json_has_every_field(capsys: pytest.CaptureFixture[str]) -> None:
    with answering_server(answering) as server:
        assert main(["--server", str(server.address), "status", "--json"]) == 0
    document = json.loads(capsys.readouterr().out)
    assert document["clients"]["maxclients"] == "10000"
    assert set(document) == {name.decode() for name in INFO} - {"cluster"}


def test_an_unformed_node_says_what_it_waits_for(capsys: pytest.CaptureFixture[str]) -> None:
    _, lines, _ = ran(fake_cluster(), capsys, "status")
    assert lines[0] == "! this node belongs to no cluster yet, so it serves no keys"
    _, lines, _ = ran(fake_cluster(), capsys, "status", "--json")
    assert json.loads(lines[-1])["cluster"]["is_formed"] is False


@pytest.mark.parametrize(
    ("seconds", "text"),
    [(0, "0 s"), (59, "59 s"), (61, "1 min"), (3600, "1 h"), (90060, "1 d 1 h")],
)
def test_uptime_is_in_words(seconds: int, text: str) -> None:
    assert duration(seconds) == text
