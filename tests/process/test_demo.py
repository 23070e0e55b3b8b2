"""The nodes of `meridian-ctl demo` live exactly as long as that command."""

from __future__ import annotations

import json
import os
import select
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

import pytest

from compat_tests.ports import free_port_range
from tests.harness.server_process import PATIENCE_S

pytestmark = [pytest.mark.process, pytest.mark.slow]


@contextmanager
def demo(directory: Path, *wrapper: str) -> Iterator[tuple[subprocess.Popen[bytes], list[int]]]:
    """Yields the command when its cluster is ready, and a pidfd for each node."""
    command = [*wrapper, sys.executable, "-m", "tools.ctl", "--json", "demo", "--nodes", "2"]
    command += ["--dir", str(directory), "--port", str(free_port_range(13) + 1)]
    with subprocess.Popen(command, stdout=subprocess.PIPE) as process, ExitStack() as stack:
        stack.callback(process.kill)
        assert process.stdout is not None
        ready = next(line for line in map(json.loads, process.stdout) if "nodes" in line)
        nodes = [os.pidfd_open(int(node["pid"])) for node in ready["nodes"]]
        for node in nodes:
            stack.callback(end, node)
        yield process, nodes


def end(node: int) -> None:
    with suppress(ProcessLookupError):
        signal.pidfd_send_signal(node, signal.SIGKILL)
    os.close(node)


def test_the_nodes_stop_when_the_command_is_killed(tmp_path: Path) -> None:
    with demo(tmp_path) as (process, nodes):
        process.kill()
        for node in nodes:
            poll = select.poll()
            poll.register(node, select.POLLIN)
            assert poll.poll(PATIENCE_S * 1000)
    assert "The log is synced and closed" in (tmp_path / "node1.log").read_text()


def test_the_command_survives_a_hangup_under_nohup(tmp_path: Path) -> None:
    with demo(tmp_path, "nohup") as (process, nodes):
        process.send_signal(signal.SIGHUP)
        signal.pidfd_send_signal(nodes[1], signal.SIGKILL)
        assert process.stdout is not None
        assert json.loads(process.stdout.readline()).get("ended") == "node2"
