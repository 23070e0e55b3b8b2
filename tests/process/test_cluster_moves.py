"""Partitions move between real processes with their keys, while a client writes."""

import json
import subprocess
import sys
import threading
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from random import Random
from typing import Any

import pytest

from tests.harness.cluster_processes import PATIENT, ClusterProcess, cluster_of, wait_until
from tests.harness.effort import IS_LONG
from tests.harness.server_process import Wire, running

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

KEYS = 1000
COUNTERS = 50
OPTIONS = (*PATIENT, "--replication-backlog-mb", "0", "--rebalance-settle", "1")


def value(number: int, round_: int) -> str:
    return Random(number + KEYS * round_).randbytes(100).hex()


def fill(wire: Wire, round_: int) -> None:
    wire.send(*[f"SET key:{n} {value(n, round_)}" for n in range(KEYS)])
    assert {wire.reply() for _ in range(KEYS)} == {b"+OK"}


def check(node: ClusterProcess, round_: int, level: str = "ALL") -> None:
    with Wire(node.socket_path) as wire:
        wire.send(*[f"CONSISTENCY {level} GET key:{n}" for n in range(KEYS)])
        for number in range(KEYS):
            assert wire.reply().decode() == value(number, round_)


def partitions(node: ClusterProcess) -> list[dict[str, Any]]:
    reply = node.ask("MERIDIAN MAP")
    return [] if reply.startswith(b"-") else json.loads(reply)["partitions"]


def wait_settled(nodes: Sequence[ClusterProcess], keys: int) -> None:
    """Wait until exactly these nodes have copies, three of each partition."""
    names = {json.loads(node.ask("MERIDIAN CLUSTER-STATUS"))["node"] for node in nodes}

    def is_settled() -> bool:
        states = partitions(nodes[0])
        return (
            all(set(s["in_sync"]) == set(s["voters"]) == set(s["wanted"]) for s in states)
            and {len(state["voters"]) for state in states} == {3}
            and {name for state in states for name in state["voters"]} == names
            and sum([state["keys"] for state in states]) == keys
            and not json.loads(nodes[0].ask("MERIDIAN CLUSTER-STATUS"))["moves"]["queued"]
        )

    wait_until(is_settled, 150, "all moves have ended")


@contextmanager
def counting(node: ClusterProcess) -> Iterator[None]:
    """Increment counters meanwhile. No increment may fail, be lost or happen twice."""
    replies: list[bytes] = []
    stop = threading.Event()

    def count() -> None:
        with Wire(node.socket_path) as wire:
            while not stop.wait(0.01):
                replies.append(wire.ask(f"INCR counter:{len(replies) % COUNTERS}"))

    for number in range(COUNTERS):
        assert node.ask(f"SET counter:{number} 0") == b"+OK"
    thread = threading.Thread(target=count)
    thread.start()
    try:
        yield
        assert thread.is_alive()
    finally:
        stop.set()
        thread.join()
    assert replies == [b":%d" % (1 + n // COUNTERS) for n in range(len(replies))]


def join(node: ClusterProcess, member: ClusterProcess) -> None:
    assert member.ask(f"CLUSTER MEET {node.address} {node.port} {node.gossip_port}") == b"+OK"


def copied(node: ClusterProcess) -> int:
    return sum(["was copied from" in line for line in node.log])


def repair_damage(node: ClusterProcess) -> None:
    """Damage the copy that the node has received first."""
    number = (
        next(line for line in node.log if "was copied" in line).split("Partition ")[1].split()[0]
    )
    for path in sorted(node.directory.glob("*.sst"))[:3]:
        with path.open("r+b") as file:
            file.write(bytes(100))
    command = [
        sys.executable,
        "-m",
        "tools.ctl",
        "--server",
        f"{node.address}:{node.port}",
        "repair",
    ]
    done = subprocess.run(
        command if IS_LONG else [*command, number],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done
    assert "are equal" in done.stdout
    assert any(f"partition {number} was repaired" in line for line in node.log), done


def replace_first_node(nodes: Sequence[ClusterProcess], keys: int) -> None:
    first, second, third, fourth = nodes
    # All nodes are killed in the middle of the moves to a new one.
    join(fourth, first)
    wait_until(lambda: copied(fourth) > 3, 60, "the first copies have arrived")
    for node in nodes:
        node.kill()
    for node in nodes:
        node.start()
    wait_settled(nodes, keys)

    with counting(second):
        name = json.loads(first.ask("MERIDIAN CLUSTER-STATUS"))["node"]
        assert not second.ask(f"MERIDIAN DRAIN {name}").startswith(b"-")
        wait_settled(nodes[1:], keys)
    first.kill()
    check(fourth, 0)

    # A node misses more than the others keep of their logs.
    fourth.stop()
    fourth.log.clear()
    with Wire(second.socket_path) as wire:
        fill(wire, 1)
    for node in (second, third):
        assert node.ask("SAVE") == b"+OK"
    fourth.start()
    wait_settled(nodes[1:], keys)
    assert copied(fourth)
    check(fourth, 1, "ONE")


@pytest.mark.extended
def test_a_single_node_grows_to_a_cluster(tmp_path: Path) -> None:
    with running(tmp_path / "n0") as server:
        with server.connect() as wire:
            fill(wire, 0)
        server.stop()
    keys = KEYS + COUNTERS
    with cluster_of(tmp_path, 3 + IS_LONG, options=OPTIONS) as nodes:
        first, second, third = nodes[:3]
        wait_until(lambda: first.ask("EXISTS key:0") == b":1", 30, "the keys are served")
        with counting(first):
            join(second, first)
            join(third, first)
            wait_settled(nodes[:3], keys)
        check(second, 0)

        repair_damage(third)
        if IS_LONG:
            replace_first_node(nodes, keys)

    alone = [*second.command(), "--cluster-enabled", "no"]
    refused = subprocess.run(alone, capture_output=True, text=True, timeout=30, check=False)
    assert "contains partitions of a cluster" in refused.stdout + refused.stderr
