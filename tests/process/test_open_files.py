"""Tables and clients share the limit of open files, and tables come first."""

import resource
from contextlib import ExitStack
from pathlib import Path

import pytest

from tests.harness.server_process import ServerProcess, running

pytestmark = pytest.mark.process


def test_tables_may_use_all_that_the_hard_limit_allows(tmp_path: Path) -> None:
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (min(1000, hard), hard))
    try:
        with running(tmp_path, "--maxclients", "10") as server:
            assert resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE) == (hard, hard)
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, (soft, hard))


@pytest.mark.parametrize(
    ("limit", "tables", "clients"), [(600, 0, 88), (600, 2, 86), (100, 2, 32)]
)
def test_clients_leave_files_for_writes(
    tmp_path: Path, limit: int, tables: int, clients: int
) -> None:
    with running(tmp_path) as server, server.connect() as writer, ExitStack() as connections:
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (limit, limit))
        for number in range(tables):
            assert writer.ask(f"SET {number} value") == writer.ask("SAVE") == b"+OK"
        assert writer.ask("CONFIG SET maxclients 5000").endswith(b"try with %d" % clients)
        _fill(server, connections, clients - 1)
        assert writer.ask("SET key value") == writer.ask("SAVE") == b"+OK"

        assert server.stop() == 0
        assert "".join(server.log).count("Clients are refused") == 1


def test_a_replica_without_a_free_descriptor_keeps_running(tmp_path: Path) -> None:
    """It must not import a module to report why its link is down."""
    with running(tmp_path) as server, server.connect() as client:
        assert client.ask("PING") == b"+PONG"
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (0, hard))
        assert client.ask("REPLICAOF 127.0.0.1 1") == b"+OK"
        assert server.process.stdout is not None
        assert any("The link to the primary is down" in line for line in server.process.stdout)
        assert client.ask("PING") == b"+PONG"


def test_scripts_indexes_and_dumps_need_no_free_descriptor(tmp_path: Path) -> None:
    """A node also loads them for its peers, where a failed import would end the process."""
    with running(tmp_path) as server, server.connect() as client:
        assert client.ask("HSET key title running") == b":1"
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.prlimit(server.process.pid, resource.RLIMIT_NOFILE, (0, hard))
        assert client.ask("EVAL return(7) 0") == b":7"
        assert client.ask("FT.CREATE i LANGUAGE english SCHEMA title TEXT") == b"+OK"
        assert b"running" in client.ask("DUMP key")


def _fill(server: ServerProcess, connections: ExitStack, count: int) -> None:
    """Checks that exactly this number of further clients is accepted."""
    for _ in range(count):
        assert connections.enter_context(server.connect()).ask("PING") == b"+PONG"
    for _ in range(2):
        with server.connect() as refused:
            assert refused.ask("PING") == b"-ERR max number of clients reached"
