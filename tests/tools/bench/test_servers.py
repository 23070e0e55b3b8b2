"""Starting, taking and ending the servers that are measured."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from compat_tests.ports import free_port
from tests.harness.cluster_processes import wait_until
from tests.tools.answering_server import answering_server
from tools.bench.machine import cores_for_measuring
from tools.bench.servers import (
    BenchmarkError,
    Server,
    at_rest,
    free_ports,
    meridian_server,
    redis_server,
    running_address,
    started,
    version_of,
)
from tools.connection import Address, Connection, ConnectionLost

NEEDS_REDIS = pytest.mark.skipif(
    not shutil.which("redis-server"), reason="redis-server is missing"
)

ABANDONED = """
import sys
from tools.bench import servers
servers.free_ports = lambda count: [int(sys.argv[1])]
with servers.redis_server("redis-server", None) as server, servers.at_rest(server):
    print(server.pid, flush=True)
    sys.stdin.read()
"""


def is_alive(pid: int) -> bool:
    """Whether a process exists that is not only waiting to be collected."""
    try:
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] not in "ZX"
    except FileNotFoundError, ProcessLookupError:
        return False


def test_text_is_an_address_or_a_program() -> None:
    assert running_address("127.0.0.1:6379") == Address("127.0.0.1", 6379)
    assert running_address(":6379") == Address("127.0.0.1", 6379)
    for program in ("redis-server", "/opt/redis:7/bin/redis-server", "", "host:port"):
        assert running_address(program) is None


def test_running_server_is_taken_as_it_is() -> None:
    with answering_server() as fake:
        with redis_server(str(fake.address), 0) as server:
            assert (server.name, server.version, server.pid) == ("redis", "7.0.15", None)
            assert server.core is None
        with Connection(fake.address) as connection:
            assert connection.call("PING") == b"PONG"


def test_process_id_from_a_container_is_not_taken_for_a_local_process() -> None:
    text = b"process_id:%d\r\nused_cpu_sys:0.001\r\nused_cpu_user:0.001\r\n" % os.getpid()
    with answering_server(lambda command: b"$%d\r\n%b\r\n" % (len(text), text)) as fake:
        with redis_server(str(fake.address), None) as server:
            assert server.pid is None


@pytest.mark.process
def test_server_is_refused_if_its_children_serve_the_clients(tmp_path: Path) -> None:
    program = tmp_path / "server"
    program.write_text("#!/bin/sh\nexec tail -f /dev/null\n")
    program.chmod(0o755)
    with answering_server() as worker:
        with pytest.raises(BenchmarkError, match="another process answers"):
            with started("meridian", [str(program)], worker.address.port, None, ""):
                pytest.fail("the CPU time would be that of an idle process")


def test_missing_server_is_reported() -> None:
    port = free_port()
    with pytest.raises(BenchmarkError, match=f"127.0.0.1:{port}"):
        with meridian_server(f"127.0.0.1:{port}", None):
            pytest.fail("there is no such server")


def test_missing_program_is_reported() -> None:
    with pytest.raises(BenchmarkError, match="no-such-program: No such file"):
        with redis_server("no-such-program", None):
            pytest.fail("there is no such program")


@pytest.mark.process
def test_the_output_of_a_failed_server_is_in_the_error(tmp_path: Path) -> None:
    program = tmp_path / "server"
    program.write_text("#!/bin/sh\necho no room on the disk\nexit 3\n")
    program.chmod(0o755)
    with pytest.raises(BenchmarkError, match=r"ended with code 3:\nno room on the disk"):
        with redis_server(str(program), None):
            pytest.fail("it cannot have started")


@pytest.mark.process
@pytest.mark.redis
@NEEDS_REDIS
def test_started_redis_is_durable_pinned_and_ended() -> None:
    core, _ = cores_for_measuring()
    with redis_server("redis-server", core) as server:
        assert server.pid is not None
        with Connection(server.address) as connection:
            assert connection.call("CONFIG", "GET", "appendonly") == [b"appendonly", b"yes"]
            answer = connection.call("CONFIG", "GET", "dir")
        assert isinstance(answer, list) and isinstance(answer[1], bytes)
        directory = Path(answer[1].decode())
        assert directory.is_dir()
        if core is not None:
            assert os.sched_getaffinity(server.pid) == {core}
    assert not is_alive(server.pid)
    assert not directory.exists()


@pytest.mark.process
@pytest.mark.redis
@NEEDS_REDIS
def test_server_is_ended_when_the_measurement_fails() -> None:
    with pytest.raises(RuntimeError, match="measurement"):
        with redis_server("redis-server", None) as server:
            raise RuntimeError("measurement")
    assert server.pid is not None
    assert not is_alive(server.pid)


@pytest.mark.process
@pytest.mark.redis
@NEEDS_REDIS
def test_server_is_ended_when_the_benchmark_is_killed() -> None:
    command = [sys.executable, "-c", ABANDONED, str(free_port())]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as benchmark:
        assert benchmark.stdout is not None
        pid = int(benchmark.stdout.readline())
        assert is_alive(pid)
        benchmark.kill()
    wait_until(lambda: not is_alive(pid), 60, "the server ends")


@pytest.mark.process
@pytest.mark.redis
@NEEDS_REDIS
def test_the_other_server_is_paused_during_a_measurement() -> None:
    with redis_server("redis-server", None) as ours:
        with at_rest(ours), pytest.raises(ConnectionLost):
            ping(ours, timeout_s=0.2)
        assert ping(ours) == b"PONG"
        with redis_server(str(ours.address), None) as taken, at_rest(taken):
            assert taken.pid == ours.pid
            assert ping(taken) == b"PONG"
        with pytest.raises(KeyboardInterrupt), at_rest(ours):
            raise KeyboardInterrupt
        assert ping(ours) == b"PONG"


def ping(server: Server, timeout_s: float = 10.0) -> object:
    """What a server answers to PING."""
    with Connection(server.address, timeout_s=timeout_s) as connection:
        return connection.call("PING")


def test_own_version_is_preferred() -> None:
    """Meridian names itself besides the Redis version it follows."""
    assert version_of({"redis_version": "7.0.15", "meridian_version": "0.1.0"}) == "0.1.0"
    assert version_of({"redis_version": "7.0.15"}) == "7.0.15"
    assert version_of({}) == "unknown"


def test_free_ports_are_different() -> None:
    assert len(set(free_ports(20))) == 20
