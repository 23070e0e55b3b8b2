"""`meridian-bench idle`: measures the memory and CPU time of idle connections.

Opens many connections, sends one PING on each so that the server allocates all its client state,
and measures how much the server's memory has grown. Then it measures the CPU time over some
seconds without requests.
"""

import resource
import socket
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager

import attrs

from tools.bench.accounting import cpu_time, resident_bytes
from tools.bench.machine import Machine, this_machine
from tools.bench.report import aligned, machine_lines, server_line
from tools.bench.servers import BenchmarkError, Server, meridian_server, redis_server
from tools.connection import Address, ConnectionLost, encode_request, open_socket

ANSWER_SECONDS_MAX = 30.0
SPARE_DESCRIPTORS = 64
#: After this time, the server has finished accepting the connections.
SETTLING_SECONDS = 1.0


@attrs.frozen(kw_only=True)
class IdleCost:
    """Figures of one server: memory before and with the connections, and CPU time while idle."""

    server: str
    description: str
    before_bytes: int
    with_connections_bytes: int
    cpu_ms: float

    @property
    def added_mb(self) -> float:
        """Memory added by the connections, in units of 1,000,000 bytes."""
        return (self.with_connections_bytes - self.before_bytes) / 1e6


@attrs.frozen(kw_only=True)
class IdleResult:
    machine: Machine
    connections: int
    seconds: int
    costs: tuple[IdleCost, ...]


def measure(
    *,
    redis: str,
    meridian: str,
    connections: int,
    seconds: int,
    core: int | None,
    extra: Sequence[str] = (),
) -> IdleResult:
    """Measures both servers, one after the other.

    Raises:
        BenchmarkError: a server cannot be started or is on another machine, or the limit of open
            files is too low.
    """
    raise_descriptor_limit(connections + SPARE_DESCRIPTORS)
    costs = []
    with redis_server(redis, core) as server:
        costs.append(measure_server(server, connections, seconds))
    with meridian_server(meridian, core, extra) as server:
        costs.append(measure_server(server, connections, seconds))
    return IdleResult(
        machine=this_machine(), connections=connections, seconds=seconds, costs=tuple(costs)
    )


def measure_server(server: Server, connections: int, seconds: int) -> IdleCost:
    """Measures one server."""
    if server.pid is None:
        raise BenchmarkError(f"{server.name}: it must run on this machine, as one process")
    before = resident_bytes(server.pid)
    with idle_connections(server.address, connections):
        time.sleep(SETTLING_SECONDS)
        cpu_before = cpu_time(server.pid)
        time.sleep(seconds)
        used = cpu_time(server.pid).since(cpu_before)
        after = resident_bytes(server.pid)
    return IdleCost(
        server=server.name,
        description=server_line(server),
        before_bytes=before,
        with_connections_bytes=after,
        cpu_ms=used.own_ns / 1e6,
    )


@contextmanager
def idle_connections(address: Address, count: int) -> Iterator[list[socket.socket]]:
    """Opens connections and sends a PING on each.

    Raises:
        ConnectionLost: the server refused one.
    """
    with ExitStack() as stack:
        channels = []
        for number in range(count):
            try:
                channel = stack.enter_context(open_socket(address, ANSWER_SECONDS_MAX))
                channel.sendall(encode_request("PING"))
                answer = channel.recv(64)
            except OSError as error:
                raise ConnectionLost(f"connection {number + 1} of {count}: {error}") from error
            if answer != b"+PONG\r\n":
                raise ConnectionLost(f"connection {number + 1} of {count}: {answer!r}")
            channels.append(channel)
        yield channels


def raise_descriptor_limit(wanted: int) -> None:
    """Raises the limit of open files for this process and the servers that it starts.

    Raises:
        BenchmarkError: the hard limit is too low.
    """
    soft, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    if soft >= wanted:
        return
    if hard != resource.RLIM_INFINITY and hard < wanted:
        raise BenchmarkError(f"{wanted} open files are needed, the hard limit is {hard}")
    resource.setrlimit(resource.RLIMIT_NOFILE, (wanted, hard))


def as_text(result: IdleResult) -> str:
    return "\n".join([*head(result), "", *aligned(cells(result))])


def head(result: IdleResult) -> list[str]:
    return [
        *machine_lines(result.machine),
        *(cost.description for cost in result.costs),
        f"{result.connections:,} idle connections; CPU over {result.seconds} s",
    ]


def cells(result: IdleResult) -> list[list[str]]:
    """Returns the table, beginning with its column titles."""
    rows = [["server", "MB before", "MB with connections", "MB added", "CPU ms"]]
    for cost in result.costs:
        before, after = cost.before_bytes / 1e6, cost.with_connections_bytes / 1e6
        figures = (before, after, cost.added_mb, cost.cpu_ms)
        rows.append([cost.server, *(f"{figure:.1f}" for figure in figures)])
    return rows
