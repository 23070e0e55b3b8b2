"""Search indexes on real nodes: the death of a node, backup and restore."""

from __future__ import annotations

import signal
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.harness.cluster_processes import (
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.harness.server_process import running
from tools.ctl.__main__ import main

pytestmark = [pytest.mark.process, pytest.mark.slow]

SEARCH = "FT.SEARCH", "alias", "@n:[10 +inf]", "SORTBY", "n", "NOCONTENT", "LIMIT", 0, 2
FOUND = [190, b"d:10", b"d:11"]


def ask(port: int, *command: Any) -> Any:
    with redis.Redis(port=port) as client:
        return client.execute_command(*command)


def ctl(port: int, command: str, directory: Path) -> int:
    return main(["--server", f":{port}", command, str(directory)])


def wait_found(node: ClusterProcess) -> None:
    """Errors are allowed meanwhile, but no other result."""

    def has_answered() -> bool:
        try:
            assert ask(node.port, *SEARCH) == FOUND
        except redis.RedisError:
            return False
        return True

    wait_until(has_answered, 60, "a result")


def test_an_index_goes_from_a_server_to_a_cluster_and_back(tmp_path: Path) -> None:
    with running(tmp_path / "single") as single:
        ask(single.port, "FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA", "n", "NUMERIC")
        ask(single.port, "FT.ALIASADD", "alias", "i")
        ask(single.port, "EVAL", "for n = 0, 199 do redis.call('hset', 'd:' .. n, 'n', n) end", 0)
        assert ctl(single.port, "backup", tmp_path / "first") == 0
        single.stop(signal.SIGKILL)
    with running(tmp_path / "single") as restarted:
        assert ask(restarted.port, *SEARCH) == FOUND
    with cluster_of(tmp_path, 3) as nodes:
        form(nodes)
        wait_healthy(nodes)
        assert ctl(nodes[0].port, "restore", tmp_path / "first") == 0
        assert [ask(node.port, *SEARCH) for node in nodes] == [FOUND] * 3
        nodes[0].kill()
        wait_found(nodes[1])
        nodes[0].start()
        wait_found(nodes[0])
        wait_healthy(nodes)
        assert ctl(nodes[2].port, "backup", tmp_path / "second") == 0
    with running(tmp_path / "restored") as restored:
        assert ctl(restored.port, "restore", tmp_path / "second") == 0
        assert ask(restored.port, *SEARCH) == FOUND
