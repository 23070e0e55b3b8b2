"""A cluster of server processes, on loopback or in network namespaces.

Tests talk to each node through its Unix socket, which also works across namespaces.
"""

import functools
import json
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from attrs import define, field

from cluster.slots import slot_of
from tests.harness.namespaces import Host
from tests.harness.server_process import ServerProcess, Wire, free_port

_PAUSE_S = 0.05
#: Options with which a busy machine causes no elections and no timeouts.
PATIENT = (
    *("--election-timeout", "2500", "--quorum-timeout", "10000"),
    *("--cluster-forward-timeout", "15000"),
)


@define(eq=False)
class ClusterProcess:
    """One node: where it is, and its process while it runs."""

    number: int
    directory: Path
    port: int
    gossip_port: int
    host: Host | None = None
    options: tuple[str, ...] = ()
    #: Directory with the packages to run; None for the installed ones.
    build: Path | None = None
    server: ServerProcess | None = None
    log: list[str] = field(factory=list)
    _reader: threading.Thread | None = None

    @property
    def address(self) -> str:
        """The IP address at which other nodes reach this node."""
        return "127.0.0.1" if self.host is None else self.host.address

    @property
    def socket_path(self) -> str:
        return str(self.directory / "socket")

    def command(self) -> list[str]:
        """Returns the command line that starts the node."""
        return [
            *(self.host.command if self.host is not None else ()),
            sys.executable, "-m", "meridian_resp", "--port", str(self.port),
            "--gossip-port", str(self.gossip_port), "--bind", self.address,
            "--protected-mode", "no", "--http-port", "0", "--dir", str(self.directory),
            "--unixsocket", self.socket_path, "--cluster-enabled", "yes", *self.options,
        ]  # fmt: skip

    def start(self) -> None:
        """Start the process and wait until it serves."""
        self.directory.mkdir(exist_ok=True)
        process = subprocess.Popen(
            self.command(),
            cwd=self.build,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.server = ServerProcess(process, self.port)
        self.server.wait_ready()
        # Keep reading the log, or a full pipe would block the process.
        self._reader = threading.Thread(target=self._read_log, args=(process,), daemon=True)
        self._reader.start()

    def _read_log(self, process: subprocess.Popen[str]) -> None:
        assert process.stdout is not None
        for text in process.stdout:
            self.log.append(text)

    def kill(self) -> None:
        """Sends SIGKILL."""
        self._end(signal.SIGKILL)

    def stop(self) -> None:
        """Shuts the node down cleanly."""
        self._end(signal.SIGTERM)

    def _end(self, number: signal.Signals) -> None:
        assert self.server is not None
        process = self.server.process
        process.send_signal(number)
        process.wait(timeout=20)
        if self._reader is not None:
            self._reader.join()
        assert process.stdout is not None
        process.stdout.close()
        self.server = None

    def ask(self, *commands: str) -> bytes:
        """The reply of the last of these commands, sent on one connection."""
        with Wire(self.socket_path) as wire:
            reply = b""
            for command in commands:
                reply = wire.ask(command)
            return reply

    def information(self) -> dict[str, str]:
        """CLUSTER INFO."""
        lines = self.ask("CLUSTER INFO").decode().split("\r\n")
        return dict(line.split(":", 1) for line in lines if ":" in line)

    def nodes(self) -> dict[str, list[str]]:
        """CLUSTER NODES: the words of each line, by the node's client address (`host:port`)."""
        lines = self.ask("CLUSTER NODES").decode().splitlines()
        return {line.split()[1].partition("@")[0]: line.split() for line in lines}

    def led_keys(self) -> list[str]:
        """Hash tags that this node leads: one per 128 slots, the size of an initial partition."""
        (words,) = [words for words in self.nodes().values() if "myself" in words[2]]
        spans = [[*map(int, word.split("-"))] for word in words[8:]]
        return [_tag_of_slot()[slot] for s in spans for slot in range(s[0], s[-1] + 1, 128)]

    def slots(self) -> str:
        """The owners of all slots, as a text that is equal on nodes that agree."""
        # Nodes without slots are left out, because some nodes may not have discovered them yet.
        rows = [[words[0], *sorted(words[8:])] for words in self.nodes().values() if words[8:]]
        return "|".join(sorted(":".join(row) for row in rows))


@contextmanager
def cluster_of(
    directory: Path,
    count: int,
    *,
    hosts: Sequence[Host] = (),
    options: Sequence[str] = (),
    build: Path | None = None,
) -> Iterator[list[ClusterProcess]]:
    """Starts new nodes that have not met, and kills them at the end."""
    nodes = []
    for number in range(count):
        host = hosts[number] if hosts else None
        port, gossip_port = (7401, 7400) if host is not None else (free_port(), free_port())
        nodes.append(
            ClusterProcess(
                number, directory / f"n{number}", port, gossip_port, host, tuple(options), build
            )
        )
    try:
        for node in nodes:
            node.start()
        yield nodes
    finally:
        for node in nodes:
            if node.server is not None:
                node.kill()


def wait_until(
    is_so: Callable[[], object], within_s: float, what: str, *, pause_s: float = _PAUSE_S
) -> float:
    """Polls until the condition holds; returns the seconds that took."""
    started = time.monotonic()
    failure: Exception | None = None
    while (took := time.monotonic() - started) < within_s:
        try:
            if is_so():
                return took
        except OSError as error:
            failure = error
        time.sleep(pause_s)
    raise AssertionError(f"not within {within_s} s: {what}" + (f" ({failure})" if failure else ""))


def agree(nodes: Sequence[ClusterProcess]) -> bool:
    """Returns whether the nodes are in one cluster and agree on the owners of all slots."""
    if any(node.information().get("cluster_state") != "ok" for node in nodes):
        return False
    return len({node.slots() for node in nodes}) == 1 and all(
        int(node.information()["cluster_known_nodes"]) >= len(nodes) for node in nodes
    )


def form(nodes: Sequence[ClusterProcess]) -> None:
    """Makes a cluster of fresh nodes, and waits until each leads its share."""
    meet = [f"CLUSTER MEET {node.address} {node.port} {node.gossip_port}" for node in nodes[1:]]
    assert nodes[0].ask(*meet) == b"+OK"
    wait_until(lambda: agree(nodes), 60, "the cluster is formed", pause_s=0.2)
    wait_until(lambda: all(node.led_keys() for node in nodes), 60, "all nodes lead", pause_s=0.5)
    wait_healthy(nodes)


def wait_healthy(nodes: Sequence[ClusterProcess]) -> None:
    """Waits until all partitions have a leader and all their copies, in the view of each node."""
    troubles: list[str] = []

    def is_healthy(node: ClusterProcess) -> bool:
        troubles[:] = json.loads(node.ask("MERIDIAN CLUSTER-STATUS"))["troubles"]
        return not troubles

    try:
        wait_until(lambda: all(map(is_healthy, nodes)), 60, "no troubles", pause_s=0.5)
    except AssertionError as error:
        error.add_note("\n".join(troubles))
        raise


@functools.cache
def _tag_of_slot() -> dict[int, str]:
    return {slot_of(b"%d" % number): f"{{{number}}}" for number in range(110_000)}
