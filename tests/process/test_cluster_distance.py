"""Two datacenters of real processes with a long round trip, and the default timeouts.

`LONG_TESTS=1 DELAY_MS=150 NODES=3 MEGABYTES=5 pytest -s` on this file prints the figures of
docs/datacenters.md. The delay is that of each direction. With `BACKLOG_MB=0`, the copies need
snapshots after the link was down, and have missed splits.
"""

import os
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from statistics import median

import pytest

from tests.harness import namespaces
from tests.harness.cluster_processes import ClusterProcess, cluster_of, wait_healthy, wait_until
from tests.harness.server_process import Wire
from tests.process.test_cluster_datacenters import leading
from tests.process.test_cluster_operations import ctl, document, id_of, value_of
from tests.process.test_cluster_recovery import is_noticed
from tools.ctl.__main__ import main

DELAY_S = int(os.environ.get("DELAY_MS", "50")) / 1000
NODES = int(os.environ.get("NODES", "2"))
KEYS = 1000 * int(os.environ.get("MEGABYTES", "1"))
WAIT = f"WAIT {NODES} 10000"

pytestmark = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.extended,
    pytest.mark.timeout(900),
]


@contextmanager
def timed(what: str) -> Iterator[None]:
    started = time.monotonic()
    yield
    print(f"\n== {what}: {time.monotonic() - started:.1f} s", flush=True)


def load(node: ClusterProcess, numbers: range) -> None:
    with Wire(node.socket_path) as wire:
        for first in numbers[::100]:
            batch = range(first, first + 100)
            wire.send(*[f"SET key:{n} {value_of(n)[:500].hex()}" for n in batch])
            assert {wire.reply() for _ in batch} == {b"+OK"}


def latency_s(node: ClusterProcess, *commands: str) -> float:
    """Returns the median time of these commands, and prints it."""
    times = []
    with Wire(node.socket_path) as wire:
        for number in range(15):
            started = time.monotonic()
            replies = [wire.ask(command.format(number)) for command in commands]
            times.append(time.monotonic() - started)
            assert not any(reply.startswith(b"-") for reply in replies), replies
            assert commands[-1] != WAIT or int(replies[-1][1:]) >= NODES
    print(f"\n== {commands}: {1000 * median(times):.0f} ms", flush=True)
    return median(times)


def is_copied(node: ClusterProcess) -> bool:
    status = document(node)
    return not (status["troubles"] or status["moves"]["items"]) and bool(status["datacenters"])


def alarms(nodes: Sequence[ClusterProcess]) -> list[str]:
    words = ("suspect", "dead", "silent", "unreachable")
    return [line for node in nodes for line in node.log if any(w in line for w in words)]


def snapshots(nodes: Sequence[ClusterProcess]) -> int:
    return sum("was copied from" in line for node in nodes for line in node.log)


def switch(home: ClusterProcess, name: str) -> None:
    """Switches over while a client counts. No request may fail."""
    ctl(home, "datacenter", "switchover", name)
    count, longest_s, deadline = 0, 0.0, time.monotonic() + 120
    while count % 20 or not (is_copied(home) and leading(home) == {name}):
        started = time.monotonic()
        assert started < deadline, document(home)
        assert home.ask(f"INCR {name}:{count % 20}") == b":%d" % (count // 20 + 1)
        count, longest_s = count + 1, max(longest_s, time.monotonic() - started)
    print(f"\n== the slowest of {count} writes: {longest_s:.2f} s")


def test_a_distant_datacenter(tmp_path: Path) -> None:
    if reason := namespaces.why_not() or ("" if os.path.exists("/dev/net/tun") else "no TAP"):
        pytest.skip(reason)
    options = ("--rebalance-settle", "1", "--cluster-replicas", str(NODES))
    options += ("--replication-backlog-mb", os.environ.get("BACKLOG_MB", "1024"))
    (tmp_path / "dc2").mkdir()
    with ExitStack() as stack:
        hub = stack.enter_context(namespaces.hosts_on_a_hub(2 * NODES))
        near, far = hub.hosts[:NODES], hub.hosts[NODES:]
        hub.divide(far)
        home = stack.enter_context(cluster_of(tmp_path, NODES, hosts=near, options=options))
        options = (*options, "--datacenter", "dc2")
        others = stack.enter_context(
            cluster_of(tmp_path / "dc2", NODES, hosts=far, options=options)
        )
        with hub.delayed(DELAY_S):
            copy(home, others)
            assert latency_s(home[0], "SET a{} b") < DELAY_S
            assert latency_s(home[0], "SET a{} b", WAIT) > 2 * DELAY_S
            assert latency_s(others[0], "SET a{} b") > 2 * DELAY_S
            assert latency_s(others[0], "CONSISTENCY ONE GET a{}") < DELAY_S
            for name in ("dc2", "dc1"):
                with timed(f"switchover to {name}"):
                    switch(home[0], name)
            assert not alarms([*home, *others])
        with timed("the link is down"):
            load(home[0], range(KEYS, 2 * KEYS))
            split(home)
            assert {node.ask("SAVE") for node in home} == {b"+OK"}
            before = snapshots(others)
        with hub.delayed(DELAY_S):
            with timed("catch-up"):
                wait_until(lambda: is_copied(home[0]), 180, "the copies catch up", pause_s=0.5)
            print(f"== with {snapshots(others) - before} snapshots")
            assert home[0].ask("SET last word", WAIT) >= b":%d" % NODES
        fail_over(home, others)


def copy(home: list[ClusterProcess], others: list[ClusterProcess]) -> None:
    for nodes in (home[1:], others):
        ctl(home[0], "join", *[f"{node.address}:{node.gossip_port}" for node in nodes])
        if nodes is not others:
            ctl(home[0], "form")
            wait_until(lambda: all(node.led_keys() for node in home), 60, "all lead", pause_s=0.5)
            wait_healthy(home)
    wait_until(lambda: document(others[-1]).get("map_members") == 2 * NODES, 60, "all have joined")
    load(home[0], range(KEYS))
    with timed(f"snapshots of {KEYS} keys"):
        ctl(home[0], "datacenter", "copies", "dc2", str(NODES), "--wait")


def split(home: list[ClusterProcess]) -> None:
    count = document(home[0])["partitions"]
    for slot in range(64, 16384, 2048):
        assert home[0].ask(f"CLUSTER SETSLOT {slot} NODE {id_of(home[0])}") == b"+OK"
    wait_until(lambda: document(home[0])["partitions"] > count, 60, "a split", pause_s=0.5)


def fail_over(home: list[ClusterProcess], others: list[ClusterProcess]) -> None:
    for node in home:
        node.kill()
    with timed("the home is considered dead"):
        wait_until(lambda: is_noticed(others[0], home), 90, "the home is dead", pause_s=0.5)
    words = ["--server", others[0].socket_path, "datacenter", "failover", "--accept-loss", "dc1"]
    with timed("failover"):
        wait_until(lambda: main([*words, "--yes", "--wait"]) == 0, 90, "a failover", pause_s=1)
    assert not document(others[0])["datacenters"]
    assert others[0].ask("GET last") == b"word"
    with Wire(others[-1].socket_path) as wire:
        for first in range(0, 2 * KEYS, 100):
            wire.send(*[f"GET key:{n}" for n in range(first, first + 100)])
            for number in range(first, first + 100):
                assert wire.reply() == value_of(number)[:500].hex().encode()
