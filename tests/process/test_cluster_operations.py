"""Nodes join and leave and slots change their owner, with keys and while a client writes.

`LONG_TESTS=1 MEGABYTES=1000 pytest -s` on this file moves more data and prints how long each
step took, with the latency of GET.
"""

import json
import os
import shutil
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest
import redis

from cluster.slots import slot_of
from tests.harness.cluster_processes import PATIENT, ClusterProcess, cluster_of, wait_until
from tests.harness.effort import effort
from tools.ctl.__main__ import main

KEYS = 1000 * int(os.environ.get("MEGABYTES", "1"))
COUNTERS = 200
PATIENCE_S = 90 + KEYS // 1000
OPTIONS = (*PATIENT, "--rebalance-settle", "1")

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(5 * PATIENCE_S)]


def value_of(number: int) -> bytes:
    return Random(number).randbytes(1000)


def client_of(node: ClusterProcess) -> Any:
    """A client that repeats no command, so that every error is seen."""
    return redis.Redis(port=node.port, retry=None, socket_timeout=PATIENCE_S)


def address(node: ClusterProcess) -> str:
    return f"{node.address}:{node.port}"


def id_of(node: ClusterProcess) -> str:
    return node.ask("CLUSTER MYID").decode()


def document(node: ClusterProcess, name: str = "CLUSTER-STATUS") -> Any:
    return json.loads(node.ask(f"MERIDIAN {name}"))


def ctl(node: ClusterProcess, *words: str) -> None:
    assert main(["--server", node.socket_path, *words]) == 0


def redis_cli(*words: str) -> str:
    command = ["redis-cli", "--cluster", *words, "--cluster-yes"]
    done = subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE_S, check=False)
    assert done.returncode == 0, done.stdout[-2000:] + done.stderr
    return done.stdout


def join(first: ClusterProcess, *others: ClusterProcess) -> None:
    for node in others:
        ctl(node, "join", f"{first.address}:{first.gossip_port}")

    def have_joined() -> bool:
        nodes = document(first, "NODES")
        ports = {n["client_port"] for n in nodes if n.get("cluster") and n["copies"] is not None}
        return all(node.port in ports and document(node)["is_formed"] for node in others)

    wait_until(have_joined, PATIENCE_S, "the nodes are members")


def wait_settled(node: ClusterProcess, keys: int = KEYS + COUNTERS) -> None:
    """Waits until nothing is left to move, all copies are in sync, and all keys are counted."""
    deadline = time.monotonic() + PATIENCE_S
    while True:
        status = document(node)
        found = status["troubles"], status.get("moves", {}).get("items"), status.get("keys")
        is_manual = status.get("settings") == {"auto-rebalance": "no"}
        if found == ([], [], keys) and (is_manual or is_balanced(node)):
            return
        assert time.monotonic() < deadline, status
        threading.Event().wait(0.5)


def is_balanced(node: ClusterProcess) -> bool:
    """A plan is also empty right after it was committed, but it then shows the moves."""
    plan = document(node, "PLAN")
    return plan["is_empty"] and not plan["moves"]["items"]


def fill(node: ClusterProcess) -> None:
    with client_of(node) as client:
        pipeline = client.pipeline(transaction=False)
        for number in range(COUNTERS):
            pipeline.set(f"counter:{number}", 0)
        for number in range(KEYS):
            pipeline.set(f"key:{number}", value_of(number))
            if number % 500 == 499:
                pipeline.execute()


def check_values(node: ClusterProcess) -> None:
    with client_of(node) as client:
        for first in range(0, KEYS, 500):
            pipeline = client.pipeline(transaction=False)
            for number in range(first, first + 500):
                pipeline.get(f"key:{number}")
            assert pipeline.execute() == [value_of(n) for n in range(first, first + 500)]


@contextmanager
def under_load(node: ClusterProcess, step: str) -> Iterator[None]:
    """Reads keys and increments counters until the cluster has settled after the block.

    No request may fail, and each increment must take effect exactly once.
    """
    stop, rng, started = threading.Event(), Random(1), time.monotonic()
    latencies: list[float] = []

    def work() -> None:
        with client_of(node) as client:
            keys = [f"counter:{number}" for number in range(COUNTERS)]
            counts = {key: int(client.get(key)) for key in keys}
            while not (stop.wait(0.005) and latencies):
                key, number = rng.choice(keys), rng.randrange(KEYS)
                counts[key] += 1
                assert client.incr(key) == counts[key]
                sent = time.monotonic()
                assert client.get(f"key:{number}") == value_of(number)
                latencies.append(time.monotonic() - sent)
            assert {key: int(client.get(key)) for key in keys} == counts

    with ThreadPoolExecutor(1) as pool:
        load = pool.submit(work)
        try:
            yield
            wait_settled(node)
        finally:
            stop.set()
        load.result()
    p99_ms = 1000 * sorted(latencies)[len(latencies) * 99 // 100]
    print(f"{step}: {time.monotonic() - started:.1f} s, GET p99 {p99_ms:.1f} ms")


def test_a_cluster_grows_shrinks_and_heals(tmp_path: Path) -> None:
    with cluster_of(tmp_path, effort(4, 6), options=OPTIONS) as nodes:
        # A small weight keeps the number of moves low.
        first, late, weight = nodes[0], nodes[-1], effort(0.1, 1.0)
        join(*nodes[:-1])
        wait_settled(first, 0)
        fill(first)
        with under_load(first, "quiet"):
            threading.Event().wait(effort(0, 20))
        with under_load(first, "join"):
            late.kill()
            late.options += ("--node-name", "late", "--capacity-weight", str(weight))
            late.start()
            join(first, late)
        (row,) = [row for row in document(first, "NODES") if row["name"] == "late"]
        share = 128 * weight / (len(nodes) - 1 + weight)
        assert row["holds"] == pytest.approx(3 * share, rel=0.1)
        assert row["leads"] == pytest.approx(share, rel=0.1, abs=1)

        late.kill()
        shutil.rmtree(late.directory)
        late.start()
        with under_load(first, "lost disk"):
            join(first, late)
        wait_until(lambda: row["node"] not in document(first)["names"], PATIENCE_S, "a removal")
        check_values(late)

        with under_load(first, "drain"):
            ctl(first, "drain", "late", "--wait")
            late.kill()
        ctl(first, "health", "--cluster")
        check_values(first)
        events = "\n".join(event["text"] for event in document(first, "EVENTS"))
        assert f"late (127.0.0.1:{late.gossip_port}) joined" in events and "took over" in events


@pytest.mark.extended
def test_redis_cli_reshards_repairs_and_removes(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 4, options=OPTIONS) as nodes:
        first, new = nodes[0], nodes[3]
        entry, source, target = address(first), id_of(first), id_of(new)
        redis_cli("create", *map(address, nodes[:3]))
        wait_settled(first, 0)
        fill(first)
        ctl(first, "settings", "set", "auto-rebalance", effort("no", "yes"))
        with under_load(first, "add-node"):
            redis_cli("add-node", address(new), entry)
            join(first, new)
        with under_load(first, "reshard"):
            count = effort(40, 2000)
            ends = "--cluster-from", source, "--cluster-to", target
            redis_cli("reshard", entry, *ends, "--cluster-slots", str(count))
            assert "All 16384 slots covered" in redis_cli("check", entry)
        with under_load(first, "fix"):
            assert new.ask(f"CLUSTER SETSLOT {count} IMPORTING {source}") == b"+OK"
            assert first.ask(f"CLUSTER SETSLOT {count} MIGRATING {target}") == b"+OK"
            redis_cli("fix", entry)
            redis_cli("check", entry)
        keys = [*(f"key:{n}" for n in range(KEYS)), *(f"counter:{n}" for n in range(COUNTERS))]
        moved = sum(slot_of(key.encode()) <= count for key in keys)
        wait_until(lambda: new.ask("DBSIZE") == b":%d" % moved, PATIENCE_S, "the keys arrive")
        with under_load(first, "rebalance and del-node"):
            redis_cli("rebalance", entry, "--cluster-weight", f"{target}=0")
            redis_cli("del-node", entry, target)
        assert f"{KEYS + COUNTERS} keys in 3 masters" in redis_cli("info", entry)
        redis_cli("check", entry)
        check_values(nodes[1])


@pytest.mark.extended
def test_redis_cli_creates_a_cluster_with_replicas(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 6, options=OPTIONS) as nodes:
        redis_cli("create", *map(address, nodes), "--cluster-replicas", "1")
        wait_until(
            lambda: sum(bool(row.get("replicates")) for row in document(nodes[0], "NODES")) == 3,
            PATIENCE_S,
            "the first node has the map with all replicas",
        )
        wait_settled(nodes[0], 0)
        assert redis_cli("check", address(nodes[0])).count("replicates ") == 3
        for row in document(nodes[0], "NODES"):
            assert row["holds"] > 50 and bool(row["leads"]) == (row["replicates"] is None)
        replica = next(node for node in nodes if b"myself,slave" in node.ask("CLUSTER NODES"))
        command = ["redis-cli", "-p", str(replica.port)]
        keys = subprocess.run([*command, "--rdb", "-"], capture_output=True, check=False)
        assert keys.returncode and b"its snapshot would have no keys" in keys.stderr
        subprocess.run([*command, "--functions-rdb", tmp_path / "functions.rdb"], check=True)


def test_oversized_partitions_are_split(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 2, options=(*OPTIONS, "--partition-size-max", "1mb")) as nodes:
        join(*nodes)
        wait_settled(nodes[0], 0)
        keys = [key for n in range(20_000) if slot_of(key := b"%d" % n) < 128]
        values = {key: Random(key).randbytes(1_500_000 // len(keys)) for key in keys}
        with client_of(nodes[0]) as client:
            for key, value in values.items():
                client.set(key, value)
            wait_until(lambda: document(nodes[0])["partitions"] == 129, PATIENCE_S, "a split")
            wait_settled(nodes[0], len(keys))
            assert {key: client.get(key) for key in keys} == values
