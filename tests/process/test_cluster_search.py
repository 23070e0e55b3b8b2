"""Search indexes on real nodes: the death of a node, moves, workers, backup and restore."""

import json
import signal
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest
import redis

from tests.harness.cluster_processes import (
    PATIENT,
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.harness.server_process import running
from tests.process.test_cluster_moves import OPTIONS, join, wait_settled
from tests.process.test_workers import Server
from tools.ctl.__main__ import main

pytestmark = [pytest.mark.process, pytest.mark.slow]

SEARCH = "FT.SEARCH", "alias", "@n:[10 +inf]", "SORTBY", "n", "NOCONTENT", "LIMIT", 0, 2
FOUND = [190, b"d:10", b"d:11"]


def ask(port: int, *command: Any) -> Any:
    with redis.Redis(port=port, protocol=2) as client:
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
    with cluster_of(tmp_path, 3, options=PATIENT) as nodes:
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


def fill(port: int) -> None:
    with redis.Redis(port=port) as client:
        client.execute_command("FT.CREATE", "i", "PREFIX", 1, "d:", "SCHEMA", "n", "NUMERIC")
        client.execute_command("FT.ALIASADD", "alias", "i")
        pipeline = client.pipeline(transaction=False)
        for number in range(200):
            pipeline.hset(f"d:{number}", "n", number)
        pipeline.execute()


@contextmanager
def searching(port: int) -> Iterator[None]:
    """Writes and searches meanwhile. Each result must have each key once, and the last write."""
    stop = threading.Event()

    def search() -> int:
        rounds, keys = 0, [b"d:%d" % number for number in range(200)]
        while not stop.wait(0.2):
            ask(port, "HSET", keys[0], "n", 200 + rounds)
            keys, rounds = [*keys[1:], keys[0]], rounds + 1
            query = "FT.SEARCH", "i", "*", "NOCONTENT", "SORTBY", "n", "LIMIT", 0, 999
            assert ask(port, *query) == [200, *keys]
        return rounds

    with ThreadPoolExecutor(1) as pool:
        rounds = pool.submit(search)
        try:
            yield
        finally:
            stop.set()
        assert rounds.result() > 1


@pytest.mark.extended
@pytest.mark.timeout(400)
def test_results_are_complete_while_a_node_joins_and_another_is_drained(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 4, options=OPTIONS) as nodes:
        first, second, _, late = nodes
        form(nodes[:3])
        fill(first.port)
        with searching(second.port):
            join(late, first)
            wait_settled(nodes, 200)
            name = json.loads(first.ask("MERIDIAN CLUSTER-STATUS"))["node"]
            assert not second.ask(f"MERIDIAN DRAIN {name}").startswith(b"-")
            wait_settled(nodes[1:], 200)
        for node in (first, late):
            assert ask(node.port, "FT.SEARCH", "alias", "*", "LIMIT", 0, 0) == [200]
        assert b"used_memory_search_indexes:0\r" in first.ask("INFO memory")


@pytest.mark.extended
def test_workers(tmp_path: Path) -> None:
    server = Server(tmp_path)
    with server.running(2, *PATIENT):
        fill(server.port)
        with redis.Redis(port=server.port) as client:
            assert [one["name"] for one in client.info()["modules"]] == ["search", "ReJSON"]
        ask(server.port, "FT.CONFIG", "SET", "TIMEOUT", 90000)
        for port in (server.port + 10, server.port + 20):
            assert ask(port, *SEARCH) == FOUND
            assert ask(port, "FT.CONFIG", "GET", "TIMEOUT") == [[b"TIMEOUT", b"90000"]]
    with server.running(2, *PATIENT):
        assert ask(server.port, *SEARCH) == FOUND
        ask(server.port, "SET", "d:string", 1)
        assert ask(server.port, "FT.DROPINDEX", "alias", "DD") == b"OK"
        assert ask(server.port, "KEYS", "*") == [b"d:string"]
