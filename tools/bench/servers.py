"""Starts and stops the servers to measure, or uses running ones.

A server that is started here gets a temporary directory, free ports and one core. It is always
stopped: by the context manager after a normal end, an error, Ctrl-C or SIGTERM, and by the kernel
if this process is killed (PR_SET_PDEATHSIG). A server that was already running is neither pinned
to a core nor stopped.
"""

import ctypes
import os
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import cast

import attrs

from tools.bench.accounting import process_clock_ns
from tools.connection import Address, Connection, ConnectionLost, ErrorReply

START_SECONDS_MAX = 120.0
STOP_SECONDS_MAX = 20.0
#: The CPU clock of another process can lag by a tick of the scheduler.
CLOCK_TOLERANCE_S = 0.02
LOG_NAME = "server.log"
PR_SET_PDEATHSIG = 1
LIBC = ctypes.CDLL(None, use_errno=True)


class BenchmarkError(Exception):
    """A measurement cannot be made. The message is for the user."""


@attrs.frozen(eq=False)
class Server:
    """A server to measure.

    Attributes:
        name: `redis` or `meridian`, as in the report.
        pid: process id on this machine; None if there is no such single process. Then there are
            no CPU figures.
        core: the core it is pinned to, if any.
        setup: how it was started, for the report.
        is_ours: it was started here and may be stopped.
        process: its process, if it was started here.
    """

    name: str
    address: Address
    version: str
    pid: int | None
    core: int | None
    setup: str
    is_ours: bool = False
    process: subprocess.Popen[bytes] | None = None


@contextmanager
def at_rest(server: Server) -> Iterator[None]:
    """Pauses a server that was started here (SIGSTOP) while another one is measured on its core.

    Otherwise its periodic tasks would affect the latencies of the other server: p99 of
    redis-server was 0.57 ms instead of 0.51 ms (2026-11-30). The server's children, which flush
    data or rewrite a log, keep running. If they were paused and the benchmark were killed, they
    would stay paused forever.
    """
    if not server.is_ours or server.pid is None:
        yield
        return
    os.kill(server.pid, signal.SIGSTOP)
    try:
        yield
    finally:
        os.kill(server.pid, signal.SIGCONT)


@contextmanager
def redis_server(where: str, core: int | None) -> Iterator[Server]:
    """Starts redis-server with `appendonly yes`, or uses the one at `host:port`."""
    address = running_address(where)
    if address is not None:
        yield take("redis", address)
        return
    port = free_ports(1)[0]
    options = ["--port", str(port), "--bind", "127.0.0.1", "--appendonly", "yes", "--save", ""]
    options += ["--appendfsync", "everysec", "--maxclients", "20000"]
    with started("redis", [where, *options], port, core, "appendonly yes") as server:
        yield server


@contextmanager
def meridian_server(where: str, core: int | None, extra: Sequence[str] = ()) -> Iterator[Server]:
    """Starts Meridian with the same Python if `where` is empty, or uses the one at `host:port`."""
    address = running_address(where)
    if address is not None:
        yield take("meridian", address)
        return
    port, gossip, http = free_ports(3)
    command = [sys.executable, "-P", "-m", "meridian_resp", "--port", str(port)]
    command += ["--bind", "127.0.0.1", "--gossip-port", str(gossip), "--http-port", str(http)]
    command += ["--appendfsync", "everysec", "--maxclients", "20000", *extra]
    setup = " ".join(["appendfsync everysec", *extra])
    with started("meridian", command, port, core, setup) as server:
        yield server


def running_address(where: str) -> Address | None:
    """Returns the address if the text is `host:port`; None if it is empty or a path."""
    host, colon, port = where.rpartition(":")
    if not colon or "/" in where or not port.isdigit():
        return None
    return Address(host=host or "127.0.0.1", port=int(port))


def take(name: str, address: Address) -> Server:
    """Returns a server that is already running.

    Raises:
        BenchmarkError: it does not reply.
    """
    try:
        with Connection(address) as connection:
            facts = connection.info("server")
            pid = int(facts.get("process_id", "0"))
            known = address.is_local and pid > 0 and _is_served_by(connection, pid)
    except (ConnectionLost, ErrorReply) as error:
        raise BenchmarkError(f"{name}: {error}") from error
    return Server(
        name=name,
        address=address,
        version=version_of(facts),
        pid=pid if known else None,
        core=None,
        setup=f"already running at {address}",
    )


def _is_served_by(connection: Connection, pid: int) -> bool:
    """Returns whether the CPU time in INFO is that of this local process.

    The process id of a server in a container or behind a tunnel names some other process here.
    With `workers`, it names only one of them.
    """
    try:
        before_s = process_clock_ns(pid) / 1e9
        cpu = connection.info("cpu")
        after_s = process_clock_ns(pid) / 1e9
        reported_s = float(cpu["used_cpu_sys"]) + float(cpu["used_cpu_user"])
    except ProcessLookupError, KeyError:
        return False
    return before_s - CLOCK_TOLERANCE_S <= reported_s <= after_s + CLOCK_TOLERANCE_S


@contextmanager
def started(
    name: str,
    command: Sequence[str],
    port: int,
    core: int | None,
    setup: str,
) -> Iterator[Server]:
    """Runs a server in a temporary directory for the duration of the block.

    Raises:
        BenchmarkError: it could not be started; the message has the end of its log.
    """
    with temporary_process(name, [*command, "--dir"], core) as (process, log):
        address = Address(port=port)
        facts = wait_until_it_answers(name, process, address, log)
        if facts.get("process_id") != str(process.pid):
            raise BenchmarkError(
                f"{name}: another process answers than the one that was started, so its CPU time "
                "cannot be measured. For a server with workers, use `meridian-bench run`"
            )
        yield Server(name, address, version_of(facts), process.pid, core, setup, True, process)


@contextmanager
def started_again(server: Server) -> Iterator[Server]:
    """Restarts a stopped server with the same ports and data. Raises `BenchmarkError`."""
    assert server.process is not None
    server.process.wait()
    command = cast("list[str]", server.process.args)
    log = Path(command[-1]).with_name(LOG_NAME)
    with _process(server.name, command, log, server.core) as process:
        wait_until_it_answers(server.name, process, server.address, log)
        yield attrs.evolve(server, pid=process.pid, process=process)


@contextmanager
def temporary_process(
    name: str, command: Sequence[str], core: int | None = None
) -> Iterator[tuple[subprocess.Popen[bytes], Path]]:
    """Runs a command with a temporary directory as last argument; yields process and log file."""
    with tempfile.TemporaryDirectory(prefix=f"meridian-bench-{name}-") as directory:
        log = Path(directory) / LOG_NAME
        data = Path(directory) / "data"
        data.mkdir(mode=0o700)
        with _process(name, [*command, str(data)], log, core) as process:
            yield process, log


@contextmanager
def _process(
    name: str, command: list[str], log: Path, core: int | None
) -> Iterator[subprocess.Popen[bytes]]:
    with log.open("ab") as output:
        try:
            process = subprocess.Popen(
                command,
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                preexec_fn=prepared_child(core),
            )
        except OSError as error:
            raise BenchmarkError(f"{name}: {command[0]}: {error.strerror}") from error
    try:
        yield process
    finally:
        end(process)


def prepared_child(core: int | None) -> Callable[[], None]:
    """Returns a function that pins a child to a core and ends it with this process."""
    parent = os.getpid()

    def prepare() -> None:
        if core is not None:
            os.sched_setaffinity(0, {core})
        # Use SIGKILL, because a paused server would not handle SIGTERM. The server's own children
        # exit when they notice that it has died.
        LIBC.prctl(PR_SET_PDEATHSIG, signal.SIGKILL, 0, 0, 0)
        if os.getppid() != parent:
            os._exit(1)  # the parent ended before the call of prctl

    return prepare


def wait_until_it_answers(
    name: str, process: subprocess.Popen[bytes], address: Address, log: Path
) -> dict[str, str]:
    """Waits for the first reply to INFO and returns it.

    Raises:
        BenchmarkError: the process ended, or did not reply in time.
    """
    deadline = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < deadline:
        check_running(name, process, log)
        try:
            with Connection(address, timeout_s=1.0) as connection:
                return connection.info("server")
        except ConnectionLost, ErrorReply:
            time.sleep(0.02)
    raise BenchmarkError(f"{name} did not answer within {START_SECONDS_MAX:.0f} s")


def check_running(name: str, process: subprocess.Popen[bytes], log: Path) -> None:
    """Raises `BenchmarkError` with the end of the log if the process has ended."""
    if process.poll() is not None:
        lines = log.read_text(encoding="utf-8", errors="replace").strip().splitlines()
        last = "\n".join(lines[-8:])
        raise BenchmarkError(f"{name} ended with code {process.returncode}:\n{last}")


def end(process: subprocess.Popen[bytes]) -> None:
    """Stops the process with SIGTERM, and with SIGKILL if that takes too long."""
    process.terminate()
    try:
        process.wait(STOP_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def version_of(facts: dict[str, str]) -> str:
    """Returns the version of Meridian, or else that of Redis."""
    return facts.get("meridian_version") or facts.get("redis_version", "unknown")


def free_ports(count: int) -> list[int]:
    """Returns unused ports. All are kept bound until the last one is found."""
    holders = [socket.create_server(("127.0.0.1", 0)) for _ in range(count)]
    ports = [int(holder.getsockname()[1]) for holder in holders]
    for holder in holders:
        holder.close()
    return ports
