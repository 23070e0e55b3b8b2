"""Five real processes become one cluster, lose one, and get it back."""

import json
import shutil
import signal
import subprocess
import threading
from pathlib import Path

import pytest

from tests.harness.cluster_processes import PATIENT, ClusterProcess, agree, cluster_of, wait_until
from tests.harness.server_process import free_port

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(180)]


def meet(nodes: list[ClusterProcess]) -> None:
    """Introduce all nodes to the first one, with its gossip port as third argument."""
    first = nodes[0]
    for node in nodes[1:]:
        command = f"CLUSTER MEET {node.address} {node.port} {node.gossip_port}"
        assert first.ask(command) == b"+OK"


def slots_of(node: ClusterProcess) -> dict[str, int]:
    """How many slots each node leads, by address."""
    counts = {}
    for address, words in node.nodes().items():
        total = 0
        for word in words[8:]:
            first, _, last = word.partition("-")
            total += int(last or first) - int(first) + 1
        counts[address] = total
    return counts


def flags(asked: ClusterProcess, about: ClusterProcess) -> list[str]:
    """The flags that one node shows of another."""
    return asked.nodes()[f"{about.address}:{about.port}"][2].split(",")


@pytest.mark.extended
def test_five_processes_meet_agree_lose_one_and_get_it_back(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 5, options=PATIENT) as nodes:
        assert nodes[0].ask("SET key value").startswith(b"-CLUSTERDOWN")
        meet(nodes)
        wait_until(lambda: agree(nodes), 60, "one agreed map after CLUSTER MEET")
        assert sum(slots_of(nodes[0]).values()) == 16384
        wait_until(lambda: max(slots_of(nodes[0]).values()) <= 1.2 * 16384 / 5, 90, "a balance")

        for number, node in enumerate(nodes):
            assert node.ask(f"SET key:{number} {number}") == b"+OK"
        for number in range(5):
            assert nodes[2].ask(f"GET key:{number}") == str(number).encode()

        victim, others = nodes[3], nodes[:3] + nodes[4:]
        identity = victim.ask("CLUSTER MYID")
        victim.kill()
        wait_until(
            lambda: all("fail" in flags(node, victim) for node in others), 60, "its death is seen"
        )
        victim.start()
        wait_until(
            lambda: all("fail" not in flags(node, victim) for node in others), 60, "its return"
        )
        assert victim.ask("CLUSTER MYID") == identity
        wait_until(lambda: agree(nodes), 60, "all nodes agree again")
        for number in range(5):
            assert nodes[3].ask(f"GET key:{number}") == str(number).encode()


def test_a_copied_directory_never_serves_beside_or_after_the_original(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 2, options=PATIENT) as nodes:
        meet(nodes)
        wait_until(lambda: agree(nodes), 60, "one agreed map")
        # The only voter is the hard case, because its copy could elect itself.
        leader = json.loads(nodes[0].ask("MERIDIAN METADATA"))["leader"]
        is_first = json.loads(nodes[0].ask("MERIDIAN CLUSTER-STATUS"))["node"] == leader
        first, original = nodes[::-1] if is_first else nodes
        for number in range(20):
            assert original.ask(f"SET key:{number} original") == b"+OK"
        shutil.copytree(
            original.directory, tmp_path / "copy", ignore=shutil.ignore_patterns("socket")
        )
        copy = ClusterProcess(9, tmp_path / "copy", free_port(), free_port())
        # The other member answers the copy long before the original does.
        assert original.server is not None
        original.server.process.send_signal(signal.SIGSTOP)
        resume = threading.Timer(2, original.server.process.send_signal, [signal.SIGCONT])
        resume.start()
        ended = subprocess.run(
            copy.command(), capture_output=True, text=True, timeout=30, check=False
        )
        assert ended.returncode == 1
        assert f"another process, at 127.0.0.1:{original.gossip_port}, has this node's id" in (
            ended.stdout + ended.stderr
        )
        assert original.ask("PING") == first.ask("PING") == b"+PONG"
        wait_until(lambda: agree(nodes), 30, "the original still serves")

        # The same directory at another address is no copy, once the former process has gone.
        original.kill()
        original.port, original.gossip_port = free_port(), free_port()
        original.start()
        wait_until(
            lambda: original.ask("GET key:1") == first.ask("GET key:1") == b"original",
            30,
            "the moved node serves and is found",
        )
