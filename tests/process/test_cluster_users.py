"""Users of a cluster of processes, with a real client and meridian-ctl."""

from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import PATIENT, cluster_of, form
from tools.ctl.__main__ import main

pytestmark = [pytest.mark.process, pytest.mark.slow]

WRITE = "return redis.call('set', KEYS[1] .. ARGV[1], 1)"


def test_a_user_of_one_node_is_restricted_on_all_leaders(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3, options=PATIENT) as nodes:
        form(nodes)
        assert nodes[0].ask("ACL SETUSER app on >secret ~{*} ~*}own +eval +set +get") == b"+OK"
        with redis.Redis(port=nodes[0].port, username="app", password="secret") as client:
            for key in [node.led_keys()[0] for node in nodes]:
                assert client.eval(WRITE, 1, key, "own") == b"OK"
                with pytest.raises(redis.ResponseError, match="can't access"):
                    client.eval(WRITE, 1, key, "foreign")
        assert [node.ask("ACL LOG") != b"*0" for node in nodes] == [True] * 3

        command = ["--server", nodes[0].socket_path, "--user", "app", "--password", "secret"]
        assert main([*command, "nodes"]) == 1
        assert nodes[0].ask("ACL SETUSER app +meridian") == b"+OK"
        assert main([*command, "nodes"]) == 0
