"""`meridian-bench cluster`: the cost of each consistency level in a cluster, compared with etcd.

All nodes run on this machine, and all clients connect to the first one. Each row has two runs. The
first sends as fast as the cluster replies, for throughput and CPU time. The second sends at half
of that rate, for latency.
"""

import itertools
import random
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager
from functools import partial

import attrs

from tools.bench import etcd, workload
from tools.bench.accounting import cpu_time
from tools.bench.client import Codec, LoadClient, LoadResult, RespCodec
from tools.bench.histogram import Percentiles
from tools.bench.machine import Machine, this_machine
from tools.bench.progress import Progress
from tools.bench.report import aligned, machine_lines
from tools.bench.servers import BenchmarkError, Server, free_ports, meridian_server
from tools.connection import Connection
from tools.local_cluster import form_cluster

LEVELS = ("one", "quorum", "all", "linearizable")
#: Commands in each packet that writes the keys before the measurement.
FILL_PIPELINE = 16
#: Duration of the warm-up before a run, as a fraction of the run's duration.
WARM_UP = 0.1


@attrs.frozen(kw_only=True)
class Settings:
    """Options of the measurement. `etcd` is the etcd executable, or empty to leave etcd out."""

    nodes: int
    levels: tuple[str, ...]
    tests: tuple[str, ...]
    pipelines: tuple[int, ...]
    clients: int
    value_bytes: int
    keys: int
    seconds: float
    etcd: str
    meridian_options: tuple[str, ...]


@attrs.frozen(kw_only=True)
class Row:
    """One operation at one level.

    Attributes:
        node_cpu_us: CPU time per operation of each node, with its child processes.
        latency: measured at half of `operations_per_s`.
    """

    level: str
    operation: str
    pipeline: int
    operations_per_s: float
    node_cpu_us: tuple[float, ...]
    latency: Percentiles


@attrs.frozen(kw_only=True)
class System:
    """The figures of one cluster.

    `idle_percent` is the mean CPU use of an idle node, in percent of one core.
    """

    name: str
    version: str
    setup: str
    idle_percent: float
    rows: tuple[Row, ...]


@attrs.frozen(kw_only=True)
class ClusterResult:
    machine: Machine
    settings: Settings
    systems: tuple[System, ...]


@attrs.frozen
class Operation:
    """An operation to measure. `request(n)` returns the encoded request for key number n."""

    level: str
    name: str
    request: Callable[[int], bytes]
    codec: Callable[[], Codec] = RespCodec


def measure(settings: Settings) -> ClusterResult:
    """Measures Meridian, then etcd.

    Raises:
        BenchmarkError: a cluster did not start, or returned an error.
    """
    value = b"x" * settings.value_bytes
    request = {test: partial(workload.command, test, value=value) for test in workload.TESTS}
    ours = [
        Operation(level.upper(), test.upper(), request[test])
        for level in settings.levels
        for test in settings.tests
    ]
    of_etcd = _etcd_operations(value)
    theirs = [each for test in settings.tests for each in of_etcd[test]] if settings.etcd else []
    [put] = of_etcd["set"]
    packet_bytes = len(put.request(0)) * max(*settings.pipelines, FILL_PIPELINE)
    if theirs and packet_bytes > etcd.PACKET_BYTES_MAX:
        raise BenchmarkError("values or pipelines are too large for etcd's load; use --etcd none")
    progress = Progress(len(ours + theirs) * len(settings.pipelines))
    try:
        progress.begin("starting meridian")
        with meridian_cluster(settings.nodes, settings.meridian_options) as nodes:
            fill = Operation("QUORUM", "SET", request["set"])
            systems = [_measure_system(nodes, fill, ours, settings, progress)]
        if theirs:
            progress.begin("starting etcd")
            with etcd.etcd_cluster(settings.etcd, settings.nodes) as nodes:
                systems.append(_measure_system(nodes, put, theirs, settings, progress))
    finally:
        progress.clear()
    return ClusterResult(machine=this_machine(), settings=settings, systems=tuple(systems))


@contextmanager
def meridian_cluster(count: int, options: Sequence[str]) -> Iterator[list[Server]]:
    """Runs a cluster during the block."""
    with ExitStack() as stack:
        nodes, gossip_ports = [], {}
        for _ in range(count):
            [port] = free_ports(1)
            extra = ["--cluster-enabled", "yes", "--gossip-port", str(port), *options]
            node = stack.enter_context(meridian_server("", None, extra))
            nodes.append(attrs.evolve(node, setup=" ".join(options) or "default options"))
            gossip_ports[node.address] = port
        form_cluster(gossip_ports)
        yield nodes


def as_text(result: ClusterResult) -> str:
    settings = result.settings
    cells = [["system", "level", "test", "P", "ops/s", "CPU us/op", "by node", "p50 ms", "p99 ms"]]
    cells += [
        [
            system.name,
            row.level,
            row.operation,
            str(row.pipeline),
            f"{row.operations_per_s:,.0f}",
            f"{sum(row.node_cpu_us):.1f}",
            "+".join(f"{each:.0f}" for each in row.node_cpu_us),
            f"{row.latency.p50_ms:.2f}",
            f"{row.latency.p99_ms:.2f}",
        ]
        for system in result.systems
        for row in system.rows
    ]
    lines = machine_lines(result.machine)
    lines += [
        f"{system.name}: {system.version}, {settings.nodes} nodes, {system.setup}; "
        f"an idle node uses {system.idle_percent:.2f} % of a core"
        for system in result.systems
    ]
    lines += [
        f"load: {settings.clients} clients of the first node, {settings.value_bytes}-byte values, "
        f"{settings.keys} keys, {settings.seconds:g} s per run",
        "CPU of all nodes at the highest throughput; latency at half of it",
    ]
    return "\n".join([*lines, "", *aligned(cells)])


def _etcd_operations(value: bytes) -> dict[str, list[Operation]]:
    """Returns the etcd operations that correspond to the tests "set" and "get"."""

    def put(number: int) -> bytes:
        return etcd.put(workload.key(number), value)

    def get(level: str, number: int) -> bytes:
        return etcd.get(workload.key(number), is_serializable=level == "serializable")

    return {
        "set": [Operation("linearizable", "put", put, partial(etcd.GrpcCodec, "Put"))],
        "get": [
            Operation(level, "get", partial(get, level), partial(etcd.GrpcCodec, "Range"))
            for level in ("serializable", "linearizable")
        ],
    }


def _measure_system(
    nodes: Sequence[Server],
    fill: Operation,
    operations: Sequence[Operation],
    settings: Settings,
    progress: Progress,
) -> System:
    first = nodes[0]
    with closing(LoadClient(first.address, settings.clients, fill.codec)) as client:
        writes = map(fill.request, range(settings.keys))
        _checked(client.run(workload.pipelined(writes, FILL_PIPELINE)), fill)
    rows = []
    for operation, pipeline in itertools.product(operations, settings.pipelines):
        progress.begin(f"{first.name} {operation.level} {operation.name} P={pipeline}")
        if first.name == "meridian":
            for node in nodes:
                with Connection(node.address) as connection:
                    connection.call("CONFIG", "SET", "consistency-default", operation.level)
        rows.append(_measure_row(nodes, operation, pipeline, settings))
        progress.finish()
    progress.begin(f"{first.name} idle")
    time.sleep(settings.seconds)  # let flushes and compactions finish
    before_ns = sum(_cpu_ns(nodes))
    time.sleep(settings.seconds)
    idle_share = (sum(_cpu_ns(nodes)) - before_ns) / 1e9 / settings.seconds / len(nodes)
    return System(
        name=first.name,
        version=first.version,
        setup=first.setup,
        idle_percent=100 * idle_share,
        rows=tuple(rows),
    )


def _measure_row(
    nodes: Sequence[Server], operation: Operation, pipeline: int, settings: Settings
) -> Row:
    seconds = settings.seconds
    count = max(1, min(4 * settings.keys, workload.COMMANDS_PREPARED) // pipeline) * pipeline
    numbers = random.Random(1).choices(range(settings.keys), k=count)
    packets = itertools.cycle(list(workload.pipelined(map(operation.request, numbers), pipeline)))
    with closing(LoadClient(nodes[0].address, settings.clients, operation.codec)) as client:
        _checked(client.run(workload.during(seconds * WARM_UP, packets)), operation)
        before_ns = _cpu_ns(nodes)
        fast = _checked(client.run(workload.during(seconds, packets)), operation)
        used_ns = [end - start for start, end in zip(before_ns, _cpu_ns(nodes), strict=True)]
        rate = fast.latencies.total / fast.seconds
        paced = client.run_paced(packets, rate / pipeline / 2, lambda elapsed: elapsed < seconds)
    return Row(
        level=operation.level,
        operation=operation.name,
        pipeline=pipeline,
        operations_per_s=rate,
        node_cpu_us=tuple(each / 1000 / fast.latencies.total for each in used_ns),
        latency=_checked(paced, operation).latencies.percentiles(),
    )


def _checked(result: LoadResult, operation: Operation) -> LoadResult:
    if result.errors:
        raise BenchmarkError(
            f"{operation.name} at {operation.level}: {result.errors} of "
            f"{result.latencies.total} requests failed, the first with: {result.first_error}"
        )
    return result


def _cpu_ns(nodes: Sequence[Server]) -> list[int]:
    times = (cpu_time(node.pid) for node in nodes if node.pid is not None)
    return [each.own_ns + each.children_ns for each in times]
