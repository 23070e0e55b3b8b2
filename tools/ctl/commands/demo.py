"""`meridian-ctl demo`: runs a cluster on this machine, to try Meridian out."""

import argparse
import ctypes
import shlex
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING

import attrs

from tools.connection import Address, Connection, ConnectionLost, ErrorReply
from tools.ctl.commands import add_command
from tools.ctl.output import Failure, Line, table
from tools.local_cluster import form_cluster

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

_PORT_STEP = 10
_POLL_S = 0.1
_PR_SET_PDEATHSIG = 1


def add(commands: Commands) -> None:
    command = add_command(commands, "demo", run, "run a cluster on this machine until Ctrl-C")
    option = command.add_argument
    option("--nodes", type=int, choices=range(2, 10), default=3, metavar="N", help="2 to 9 [3]")
    option("--dir", type=Path, default="meridian-demo", help="for data and logs [%(default)s]")
    option("--port", type=int, default=7411, help="first node's port, then steps of 10 [7411]")


def run(options: argparse.Namespace) -> Iterator[Line]:
    for number in (signal.SIGTERM, signal.SIGHUP):
        if signal.getsignal(number) != signal.SIG_IGN:  # as under nohup
            signal.signal(number, signal.default_int_handler)
    nodes: list[_Node] = []
    try:
        yield Line(f"Starting {options.nodes} nodes, with data and logs in {options.dir}", {})
        for index in range(options.nodes):
            directory = options.dir / f"node{index + 1}"
            nodes.append(_start(directory, options.port + _PORT_STEP * index))
        for node in nodes:
            node.wait_until_started()
        form_cluster({Address(port=node.port): node.port - 1 for node in nodes})
        yield _introduction(nodes)
        yield from _watch(list(nodes))
    except KeyboardInterrupt:
        yield Line(f"Stopping. The data stays in {options.dir}", {})
    except OSError as error:
        raise Failure(str(error)) from error
    finally:
        for node in nodes:
            node.process.terminate()
        for node in nodes:
            node.process.wait()


@attrs.frozen
class _Node:
    name: str
    port: int
    command: list[str]
    process: subprocess.Popen[bytes]
    log: Path

    @property
    def page(self) -> str:
        return f"http://127.0.0.1:{self.port + 1}/"

    def wait_until_started(self) -> None:
        while self.process.poll() is None:
            try:
                with Connection(Address(port=self.port), timeout_s=1) as connection:
                    # Another server on this port must not be drawn into the cluster.
                    if connection.info("server").get("process_id") == str(self.process.pid):
                        return
            except ConnectionLost, ErrorReply:
                pass
            time.sleep(_POLL_S)
        last_line = self.log.read_text(errors="replace").strip().rpartition("\n")[2]
        raise Failure(f"{self.name} did not start: {last_line}")


def _start(directory: Path, port: int) -> _Node:
    command = [sys.executable, "-P", "-m", "meridian_resp", "--cluster-enabled", "yes"]
    command += ["--dir", str(directory.absolute()), "--port", str(port)]
    command += ["--gossip-port", str(port - 1), "--http-port", str(port + 1)]
    command += ["--node-name", directory.name]
    directory.mkdir(parents=True, exist_ok=True)
    log = directory.with_suffix(".log")
    with log.open("ab") as output:
        # Ctrl-C must not reach the node too: a second signal would end it without a clean stop.
        process = subprocess.Popen(
            command, stdin=subprocess.DEVNULL, stdout=output, stderr=output, process_group=0,
            preexec_fn=_stop_with_parent,  # safe, because this program has no threads
        )  # fmt: skip
    return _Node(directory.name, port, command, process, log)


def _stop_with_parent() -> None:
    ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGTERM))


def _introduction(nodes: list[_Node]) -> Line:
    titles = ("node", "port", "page", "pid")
    rows = [(node.name, str(node.port), node.page, str(node.process.pid)) for node in nodes]
    return Line(
        f"\n{table(titles, rows)}\n\n"
        f"The cluster is ready. Open {nodes[0].page} or run: redis-cli -p {nodes[0].port}\n"
        f"To see a failover: kill -9 {nodes[-1].process.pid}. Ctrl-C stops all nodes.",
        {"nodes": [dict(zip(titles, row, strict=True)) for row in rows]},
    )


def _watch(running: list[_Node]) -> Iterator[Line]:
    while running:
        sys.stdout.flush()
        time.sleep(_POLL_S)
        for node in [node for node in running if node.process.poll() is not None]:
            running.remove(node)
            text = f"{node.name} has ended. To start it again: {shlex.join(node.command)}"
            yield Line(text, {"ended": node.name, "command": node.command})
