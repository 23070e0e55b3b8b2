"""A server in a thread with a fake cluster and the real MERIDIAN command.

INFO reports whether there is a cluster. All other commands return OK.
"""

from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import trio

from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import bulk, encode, error
from meridian_resp.session.outcomes import Later
from tests.harness.fake_cluster import FakeCluster
from tests.harness.fake_server import ServerRunner
from tests.tools.answering_server import answering_server
from tools.connection import Address
from tools.ctl.__main__ import main


class ClusterServer:
    """Answers MERIDIAN from a cluster in memory."""

    def __init__(self, cluster: FakeCluster | None) -> None:
        self.cluster = cluster
        self.address = Address()
        self.runner = ServerRunner()
        self.runner.fake.cluster = cluster

    def answer(self, command: list[bytes]) -> bytes:
        """The reply to a command."""
        if command[0] == b"INFO":
            enabled = int(self.cluster is not None)
            return bulk(b"# X\r\nmeridian_version:1\r\ncluster_enabled:%d\r\n" % enabled)
        if command[0] != b"MERIDIAN":
            return b"+OK\r\n"
        container = self.runner.commands.find(b"meridian")
        assert container is not None
        spec = self.runner.commands.find_subcommand(container, command[1])
        assert spec is not None and spec.accepts(len(command)), command
        try:
            outcome = spec.handler(self.runner, command)
            reply = trio.run(outcome.work) if isinstance(outcome, Later) else outcome
        except CommandError as refusal:
            return error(refusal.text)
        assert isinstance(reply, bytes)
        return encode(reply, 2)


@contextmanager
def cluster_server(cluster: FakeCluster | None) -> Iterator[ClusterServer]:
    """Serve until the block ends."""
    told = ClusterServer(cluster)
    with answering_server(told.answer) as server:
        told.address = server.address
        yield told


def ran(
    cluster: FakeCluster | None, capsys: pytest.CaptureFixture[str], *words: str
) -> tuple[int, list[str], str]:
    """Exit code, lines of output and complaint of the tool against such a server."""
    with cluster_server(cluster) as server:
        code = main(["--server", str(server.address), *words])
    captured = capsys.readouterr()
    return code, captured.out.splitlines(), captured.err
