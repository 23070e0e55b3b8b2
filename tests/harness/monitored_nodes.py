"""Server processes with an HTTP port, for tests of the status page and the alerts."""

from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from signal import SIGKILL, SIGTERM
from subprocess import Popen
from sys import executable

from compat_tests.ports import free_port_range
from tests.harness.cluster_processes import wait_until
from tools.connection import Address, Answer, Connection
from tools.local_cluster import form_cluster


class MonitoredNode:
    """A running server. `launcher` is a program that starts it."""

    def __init__(self, directory: Path, *options: str, launcher: Sequence[str] = ()) -> None:
        self.directory = directory
        self.gossip_port = free_port_range(3)
        self.address = Address(port=self.gossip_port + 1)
        self.http = Address(port=self.gossip_port + 2)
        self._command = [
            *launcher, executable, "-m", "meridian_resp", "--dir", str(directory),
            "--port", str(self.address.port), "--gossip-port", str(self.gossip_port),
            "--http-port", str(self.http.port), "--memtable-size-mb", "1", *options,
        ]  # fmt: skip
        self.start()

    def start(self, *options: str) -> None:
        self.process = Popen([*self._command, *options])
        try:
            wait_until(lambda: self.get("/livez"), 30, "the server answers")
        except BaseException:
            self.close()
            raise

    def stop(self, signal: int = SIGTERM) -> None:
        self.process.send_signal(signal)
        self.process.wait()

    def close(self) -> None:
        self.stop(SIGKILL)

    def call(self, *command: str | bytes | int) -> Answer:
        with Connection(self.address) as connection:
            return connection.call(*command)

    def get(self, path: str) -> str:
        with closing(HTTPConnection(str(self.http), timeout=10)) as connection:
            connection.request("GET", path)
            return connection.getresponse().read().decode()


def cluster_node(directory: Path, name: str, *options: str) -> MonitoredNode:
    """Starts a node that declares others dead quickly."""
    own = ["--cluster-enabled", "yes", "--cluster-node-timeout", "3000", "--node-name", name]
    return MonitoredNode(directory / name, *own, *options)


@contextmanager
def monitored_cluster(directory: Path, *options: str) -> Iterator[list[MonitoredNode]]:
    """Runs a cluster of node1, node2 and node3."""
    with ExitStack() as stack:
        nodes = [
            stack.enter_context(closing(cluster_node(directory, f"node{number}", *options)))
            for number in (1, 2, 3)
        ]
        form_cluster({node.address: node.gossip_port for node in nodes})
        yield nodes
