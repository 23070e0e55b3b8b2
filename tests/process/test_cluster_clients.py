"""Cluster clients keep working through a failover, with their own retries only."""

import os
import shutil
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest
from redis.cluster import RedisCluster

from tests.harness.cluster_processes import (
    PATIENT,
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)

pytestmark = [pytest.mark.process, pytest.mark.slow]

MODULES = Path(__file__).resolve().parents[2] / ".venv" / "node" / "node_modules"
PROGRAM = Path(__file__).with_name("cluster_client.js")
KEYS = [f"key:{number}" for number in range(100)]
LIBRARY = """#!lua name=counters
redis.register_function('read', function(keys) return redis.call('get', keys[1]) end)
"""


@pytest.fixture
def nodes(tmp_path: Path) -> Iterator[list[ClusterProcess]]:
    with cluster_of(tmp_path, 3, options=PATIENT) as started:
        form(started)
        yield started


def test_redis_py(nodes: list[ClusterProcess]) -> None:
    with closing(RedisCluster(host="127.0.0.1", port=nodes[0].port)) as client:
        assert {client.incr(key) for key in KEYS} == {1}
        assert len(client.get_primaries()) == 3
        assert set(client.function_load(LIBRARY).values()) == {b"counters"}
        nodes[0].kill()
        assert {client.incr(key) for key in KEYS} == {2}
        # FCALL cannot come first: redis-py would ask the dead node for its keys, without a retry.
        assert {client.fcall("read", 1, key) for key in KEYS} == {b"2"}
        nodes[0].start()
        wait_healthy(nodes)
        assert set(client.function_delete("counters").values()) == {True}
        nodes[1].stop()
        assert {client.incr(key) for key in KEYS} == {3}
        assert client.flushall()
        assert not any(client.exists(key) for key in KEYS)


def test_redis_py_scans_and_flushes_all_nodes_after_a_redirection(tmp_path: Path) -> None:
    """After MOVED to a listed follower, it would take the former leader for a replica."""
    with cluster_of(tmp_path, 3, options=(*PATIENT, "--cluster-redirects", "yes")) as nodes:
        form(nodes)
        with closing(RedisCluster(host="127.0.0.1", port=nodes[0].port)) as client:
            client.mset_nonatomic(dict.fromkeys(KEYS, 1))
            key = max(KEYS, key=client.keyslot)
            slot, old = client.keyslot(key), client.get_node_from_key(key)
            new = next(node for node in client.get_primaries() if node != old)
            client.cluster_setslot(new, client.cluster_myid(new), slot, "NODE")
            wait_until(
                lambda: client.exists(key) and client.get_node_from_key(key) == new,
                60,
                "the client is redirected",
            )
            assert {key.decode() for key in client.scan_iter()} == set(KEYS)
            assert client.flushall()
            assert not any(client.exists(key) for key in KEYS)


@pytest.mark.skipif(
    not (shutil.which("node") and (MODULES / "ioredis").is_dir()),
    reason="node or ioredis is not installed (see .ci/node-packages)",
)
def test_ioredis(nodes: list[ClusterProcess]) -> None:
    with subprocess.Popen(
        ["node", str(PROGRAM), *(str(node.port) for node in nodes)],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "NODE_PATH": str(MODULES)},
    ) as process:

        def run(line: str) -> str:
            assert process.stdin is not None and process.stdout is not None
            process.stdin.write(f"{line}\n")
            process.stdin.flush()
            return process.stdout.readline()

        try:
            assert run("write 1") == "wrote 200 to 3 nodes\n"
            nodes[0].kill()
            assert run("check").startswith("right 200 of 200")
            assert run("write 2").startswith("wrote 200")
            nodes[0].start()
            back = "right 200 of 200, 3 nodes\n"
            wait_until(lambda: run("check") == back, 60, "it uses the node again", pause_s=1)
        finally:
            process.kill()
