"""The nodes of `meridian-ctl demo` live exactly as long as that command."""

import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from compat_tests.ports import free_port_range
from tests.harness.cluster_processes import wait_until
from tests.harness.server_process import PATIENCE_S, is_alive

pytestmark = [pytest.mark.process, pytest.mark.slow]


@contextmanager
def demo(directory: Path, *wrapper: str) -> Iterator[tuple[subprocess.Popen[bytes], list[int]]]:
    """Yields the command when its cluster is ready, and the process id of each node."""
    command = [*wrapper, sys.executable, "-m", "tools.ctl", "--json", "demo", "--nodes", "2"]
    command += ["--dir", str(directory), "--port", str(free_port_range(13) + 1)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process, ExitStack() as stack:
        stack.callback(process.kill)
        assert process.stdout is not None
        ready = next(line for line in map(json.loads, process.stdout) if "nodes" in line)
        nodes = [int(node["pid"]) for node in ready["nodes"]]
        for node in nodes:
            stack.callback(end, node)
        yield process, nodes


def end(node: int) -> None:
    with suppress(ProcessLookupError):
        if is_alive(node):
            os.kill(node, signal.SIGKILL)


def test_the_nodes_stop_when_the_command_is_killed(tmp_path: Path) -> None:
    with demo(tmp_path) as (process, nodes):
        process.kill()
        wait_until(lambda: not any(map(is_alive, nodes)), PATIENCE_S, "the end of the nodes")
    assert "The log is synced and closed" in (tmp_path / "node1.log").read_text()


def test_the_command_survives_a_hangup_under_nohup(tmp_path: Path) -> None:
    with demo(tmp_path, "nohup") as (process, nodes):
        process.send_signal(signal.SIGHUP)
        os.kill(nodes[1], signal.SIGKILL)
        assert process.stdout is not None
        assert json.loads(process.stdout.readline()).get("ended") == "node2"
