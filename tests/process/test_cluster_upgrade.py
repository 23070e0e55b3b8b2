"""Three nodes change their build one by one while a client writes.

By default the upgrade goes from this build to a copy that announces the next protocol version.
`make test-upgrade FROM=<commit>` goes from that commit to this build.
"""

import os
import shutil
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from cluster.versions import PROTOCOL_MAX
from tests.harness.cluster_processes import ClusterProcess, agree, cluster_of, wait_until
from tests.harness.server_process import Wire
from tests.tidy.sources import ROOT

PACKAGES = ("cluster", "meridian_resp", "storage")
COMMIT = os.environ.get("UPGRADE_FROM")
TIMEOUT_S = 60.0


def other_build(directory: Path) -> Path:
    directory.mkdir()
    if COMMIT:
        archive = subprocess.check_output(["git", "archive", COMMIT, *PACKAGES], cwd=ROOT)
        subprocess.run(["tar", "-x"], input=archive, cwd=directory, check=True)
    else:
        for package in PACKAGES:
            shutil.copytree(ROOT / package, directory / package)
        with (directory / "cluster" / "versions.py").open("a") as file:
            file.write("PROTOCOL_MAX += 1\n")
    return directory


def write(nodes: list[ClusterProcess], acknowledged: list[int], stop: threading.Event) -> None:
    number = 0
    while not stop.wait(0.01):
        number += 1
        with suppress(OSError):  # that node is restarting
            if nodes[number % len(nodes)].ask(f"SET key{number} {number}") == b"+OK":
                acknowledged.append(number)


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.extended
def test_a_rolling_upgrade_keeps_serving_and_loses_no_write(tmp_path: Path) -> None:
    def wait_for_writes() -> None:
        wanted = len(acknowledged) + 20
        wait_until(lambda: len(acknowledged) >= wanted, TIMEOUT_S, "writes succeed")

    def versions() -> set[int]:
        return {int(node.information()["meridian_protocol_version"]) for node in nodes}

    other = other_build(tmp_path / "build")
    old, new, version = (other, ROOT, PROTOCOL_MAX) if COMMIT else (ROOT, other, PROTOCOL_MAX + 1)
    acknowledged: list[int] = []
    stop = threading.Event()
    with cluster_of(tmp_path, 3, build=old) as nodes, ThreadPoolExecutor() as pool:
        for node in nodes[1:]:
            node.ask(f"CLUSTER MEET 127.0.0.1 {nodes[0].port} {nodes[0].gossip_port}")
        wait_until(lambda: agree(nodes), TIMEOUT_S, "the cluster forms")
        before, writer = versions(), pool.submit(write, nodes, acknowledged, stop)
        try:
            for node in nodes:
                assert versions() == before
                node.stop()
                wait_for_writes()
                node.build = new
                node.start()
                wait_until(lambda: agree(nodes), TIMEOUT_S, "the node is back")
                wait_for_writes()
        finally:
            stop.set()
        writer.result()
        wait_until(lambda: versions() == {version}, TIMEOUT_S, "the new version is in use")
        with Wire(nodes[0].socket_path) as wire:
            assert [int(wire.ask(f"GET key{n}")) for n in acknowledged] == acknowledged
