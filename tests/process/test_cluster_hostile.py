"""Strangers at the gossip port of real processes: dropped, counted, logged once in a while.

`FORGED_MESSAGES=50000` sends that many forged messages to each node, instead of a few hundred.
"""

import os
import re
import socket
import struct
import urllib.request
from pathlib import Path
from random import Random

import pytest

from cluster.events import Outbox
from cluster.identity import Endpoint
from cluster.journal.journal import newest_content
from cluster.metadata.metadata_log import MetadataLog
from cluster.metadata.options import MetadataOptions
from cluster.metadata.records import recover
from cluster.metadata.values import ClusterMap
from cluster.transport.messages import GroupConnection, GroupMessages
from storage.os_files import OsFileSystem
from tests.harness.cluster_processes import PATIENT, ClusterProcess, agree, cluster_of, wait_until
from tests.harness.server_process import free_port
from tests.harness.visitors import Visitor
from tests.sim.forged_messages import Forger, Known

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]

#: Messages that one stranger sends before it leaves.
_PER_VISITOR = 100
LARGE = struct.pack(">I", 0x7FFFFFFF) + bytes(60)


def shout(port: int, rng: Random) -> None:
    """Garbage over datagrams and connections: random, empty, half, and announced as huge."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as datagrams:
        for size in (0, 1, 51, 200, 1400, 9000):
            for _ in range(20):
                datagrams.sendto(rng.randbytes(size), ("127.0.0.1", port))
    for payload in (
        b"",
        b"GET / HTTP/1.1\r\n\r\n",
        rng.randbytes(100),
        LARGE,
        b"*1\r\n$4\r\nPING\r\n",
    ):
        for _ in range(5):
            with socket.create_connection(("127.0.0.1", port), timeout=5) as connection:
                connection.sendall(payload)


def refusals(http_port: int) -> dict[str, float]:
    """What a node has refused, by counter and reason."""
    with urllib.request.urlopen(f"http://127.0.0.1:{http_port}/metrics", timeout=5) as page:
        text = page.read().decode()
    found = re.findall(
        r'^(meridian_\w*refused_total\{reason="[^"]+"\}) (\S+)$', text, re.MULTILINE
    )
    return {name: float(count) for name, count in found}


def stranger(directory: Path, name: str, secret: str) -> ClusterProcess:
    """A node that is configured for another cluster."""
    node = ClusterProcess(9, directory, free_port(), free_port())
    node.options = ("--cluster-name", name, "--cluster-secret", secret)
    return node


def be_refused(foreign: ClusterProcess, target: ClusterProcess) -> None:
    """Connects a node of another cluster, and waits until it logs the refusal."""
    foreign.start()
    try:
        command = f"CLUSTER MEET {target.address} {target.port} {target.gossip_port}"
        assert foreign.ask(command) == b"+OK"
        wait_until(lambda: "refused" in "".join(foreign.log), 60, "the stranger is refused")
        assert len(foreign.nodes()) == 1
    finally:
        foreign.kill()


def test_strangers_change_nothing_and_are_counted(tmp_path: Path) -> None:
    seed = int(os.environ.get("FORGED_SEED", "1"))
    http_port = free_port()
    # A rebalance would change the owners of slots, too.
    common = (*PATIENT, "--cluster-secret", "right", "--auto-rebalance", "no")
    with cluster_of(tmp_path, 2, options=common) as nodes:
        nodes[0].stop()
        nodes[0].options = (*common, "--http-port", str(http_port))
        nodes[0].start()
        target = nodes[0]
        assert (
            nodes[1].ask(f"CLUSTER MEET {target.address} {target.port} {target.gossip_port}")
            == b"+OK"
        )
        wait_until(lambda: agree(nodes), 60, "the two agree")
        before = target.slots()
        shout(target.gossip_port, Random(seed))
        for name, secret in (("other", "right"), ("meridian", "wrong")):
            be_refused(stranger(tmp_path / name, name, secret), target)
        assert agree(nodes), seed
        assert target.slots() == before
        assert nodes[1].ask("SET key value") == b"+OK"
        counted = refusals(http_port)
        assert sum(n for name, n in counted.items() if "datagrams" in name) >= 50, counted
        assert sum(n for name, n in counted.items() if "peer" in name) >= 15, counted
        lines = [line for line in target.log if "refused" in line]
        assert 1 <= len(lines) <= 2 * len(counted) + 2, lines


def map_on_disk(node: ClusterProcess) -> ClusterMap:
    """The newest map in the journal of a node that runs."""
    content = newest_content(OsFileSystem(str(node.directory / "cluster")), None)
    assert content is not None
    recovered = recover(content.records)
    log = MetadataLog(
        content.header.owner, MetadataOptions(), recovered, outbox=Outbox(), rng=Random(1), now=0.0
    )
    assert log.map is not None
    return log.map


def attack(node: ClusterProcess, nodes: list[ClusterProcess], rng: Random, count: int) -> None:
    """Send forged messages of every type, from many processes."""
    forger, held = Forger(rng), map_on_disk(node)
    endpoints = tuple(Endpoint("127.0.0.1", each.gossip_port) for each in nodes)
    own = next(m.node for m in held.members.values() if m.endpoint.port == node.gossip_port)
    known = Known(own, held, term=3, last_index=9, endpoints=endpoints)
    for _ in range(0, count, _PER_VISITOR):
        first = forger.message(known)
        visitor = Visitor(node.gossip_port, first.node, first.start, rng)
        last = first.message
        for _ in range(_PER_VISITOR):
            message = forger.message(known, first.node).message
            if rng.random() < 0.3:
                visitor.send_packet(forger.packet(known, first.node)[2])
            elif isinstance(message, GroupConnection | GroupMessages):
                last = message  # the node closes the link after it
            else:
                visitor.send(message)
        visitor.send(last)
        visitor.close()


@pytest.mark.extended
def test_forged_messages_change_nothing(tmp_path: Path) -> None:
    """All nodes serve, keep the keys, agree on one map of the same members, and start again."""
    seed = int(os.environ.get("FORGED_SEED", "1"))
    count = int(os.environ.get("FORGED_MESSAGES", "400"))
    with cluster_of(tmp_path, 3, options=PATIENT) as nodes:
        for node in nodes[1:]:
            command = f"CLUSTER MEET {nodes[0].address} {nodes[0].port} {nodes[0].gossip_port}"
            assert node.ask(command) == b"+OK"
        wait_until(lambda: agree(nodes), 60, "the cluster is formed")
        for number in range(60):
            assert nodes[0].ask(f"SET key:{number} {number}") == b"+OK"
        members = set(map_on_disk(nodes[0]).members)

        def check() -> None:
            wait_until(lambda: agree(nodes), 60, f"all agree (seed {seed})")
            for node in nodes:
                for number in range(60):
                    expected = str(number).encode()
                    wait_until(
                        lambda n=node, k=number, e=expected: n.ask(f"GET key:{k}") == e,
                        30,
                        f"key:{number} is read at node {node.number} (seed {seed})",
                    )
                assert node.ask("GET forged") == b"$-1", seed
                assert set(map_on_disk(node).members) == members, seed

        for node in nodes:
            attack(node, nodes, Random(seed + node.number), count)
        check()
        for node in nodes:
            node.kill()
        for node in nodes:
            node.start()
        check()
