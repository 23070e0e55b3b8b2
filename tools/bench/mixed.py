"""`meridian-bench mixed`: measures the latency of normal clients next to noisy ones.

Normal clients send SET and GET at a constant rate. In each phase, a different noisy
client runs next to them (disturbances.py). Only the latency of the normal clients is measured.
Phases after `filling` run on a server with `keys` keys, those after `doubling` on one with twice
as many.
"""

import itertools
import json
import os
import random
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

import attrs

from tools.bench.accounting import resident_bytes
from tools.bench.client import LoadClient
from tools.bench.compare import on_core
from tools.bench.histogram import Histogram
from tools.bench.machine import Machine, this_machine
from tools.bench.progress import Progress
from tools.bench.report import aligned, machine_lines, server_line
from tools.bench.servers import (
    BenchmarkError,
    Server,
    meridian_server,
    prepared_child,
    redis_server,
)
from tools.bench.workload import Packet
from tools.connection import encode_request

#: All phases in order, with the noisy client of each; empty if there is none.
BESIDE = {
    "quiet": "",
    "slow-reader": "slow-reader",
    "pipeliner": "pipeliner",
    "big-values": "big-values",
    "filling": "filler",
    "all-keys": "all-keys",
    "doubling": "filler",
    "full": "",
}
PHASES = tuple(BESIDE)
#: Number of keys required at the beginning and end of a phase, in multiples of `keys`.
FILLED_BEFORE = {"all-keys": 1, "doubling": 1, "full": 2}
FILLED_AFTER = {"filling": 1, "doubling": 2}
FILLING_SECONDS_MAX = 600.0


@attrs.frozen(kw_only=True)
class Settings:
    """Settings of the measurement; see the command-line options."""

    server: str
    redis: str
    meridian: str
    clients: int
    rate: int
    seconds: int
    keys: int
    phases: tuple[str, ...]
    server_core: int | None
    load_core: int | None
    extra: tuple[str, ...] = ()


@attrs.frozen(kw_only=True)
class Phase:
    """Latencies of the normal clients in one phase, in milliseconds.

    Attributes:
        disturbance_operations: number of operations of the noisy client (commands, or reads of a
            kilobyte for the slow reader).
        late_p99_ms: delay of the measuring client itself. If it is close to the latencies, they
            show the load of the machine rather than that of the server.
        resident_mb: memory of the server at the end; None if it is on another machine.
    """

    name: str
    requests: int
    p50_ms: float
    p99_ms: float
    p999_ms: float
    max_ms: float
    late_p99_ms: float
    disturbance_operations: int
    resident_mb: float | None


@attrs.frozen(kw_only=True)
class MixedResult:
    machine: Machine
    description: str
    settings: Settings
    phases: tuple[Phase, ...]


def measure(settings: Settings) -> MixedResult:
    """Starts the server, runs the phases in order and stops the server.

    Raises:
        BenchmarkError: the server could not be started, or a noisy client failed.
        ConnectionLost: the server closed the connection of a normal client.
    """
    chosen = [name for name in PHASES if name in settings.phases]
    with ExitStack() as stack:
        if settings.server == "redis":
            server = stack.enter_context(redis_server(settings.redis, settings.server_core))
        else:
            server = stack.enter_context(
                meridian_server(settings.meridian, settings.server_core, settings.extra)
            )
        stack.enter_context(on_core(settings.load_core))
        progress = Progress(len(chosen))
        stack.callback(progress.clear)
        filled = 0
        phases = []
        for name in chosen:
            progress.begin(name)
            wanted = FILLED_BEFORE.get(name, 0) * settings.keys
            if filled < wanted:
                fill(server, settings, filled, wanted)
                filled = wanted
            end_of_filling = FILLED_AFTER.get(name, 0) * settings.keys
            phases.append(run_phase(server, settings, name, filled, end_of_filling, progress))
            filled = max(filled, end_of_filling)
            progress.finish()
    return MixedResult(
        machine=this_machine(),
        description=server_line(server),
        settings=settings,
        phases=tuple(phases),
    )


def run_phase(
    server: Server, settings: Settings, name: str, first: int, end_key: int, progress: Progress
) -> Phase:
    """Runs one phase for the configured time, or until the keys are written."""
    numbers = (first, end_key) if BESIDE[name] == "filler" else ()
    clients = LoadClient(server.address, settings.clients)
    try:
        with disturbance(server, BESIDE[name], numbers, settings.load_core) as process:
            if process is not None and process.stdout is not None and not numbers:
                # With its low priority, the noisy client may need the whole phase to start.
                os.read(process.stdout.fileno(), 1)

            def goes_on(seconds: float) -> bool:
                progress.tick()
                if numbers:
                    return process is not None and process.poll() is None
                return seconds < settings.seconds

            result = clients.run_paced(normal_packets(), settings.rate, goes_on)
            operations = finished_operations(process)
    finally:
        clients.close()
    if result.errors:
        raise BenchmarkError(f"{name}: {result.errors} errors, first: {result.first_error}")
    return summary(name, result.latencies, result.lateness, operations, server)


def normal_packets() -> Iterator[Packet]:
    """Returns endless SETs and GETs of a thousand keys."""
    names = [b"normal:%04d" % number for number in range(1000)]
    requests = [encode_request("SET", name, b"x" * 64) for name in names]
    requests += [encode_request("GET", name) for name in names]
    random.Random(1).shuffle(requests)
    return itertools.cycle([Packet(request, 1) for request in requests])


def summary(
    name: str, latencies: Histogram, lateness: Histogram, operations: int, server: Server
) -> Phase:
    return Phase(
        name=name,
        requests=latencies.total,
        p50_ms=latencies.percentile_ns(50) / 1e6,
        p99_ms=latencies.percentile_ns(99) / 1e6,
        p999_ms=latencies.percentile_ns(99.9) / 1e6,
        max_ms=latencies.max_ns / 1e6,
        late_p99_ms=lateness.percentile_ns(99) / 1e6,
        disturbance_operations=operations,
        resident_mb=resident_bytes(server.pid) / 1e6 if server.pid else None,
    )


@contextmanager
def disturbance(
    server: Server, name: str, numbers: tuple[int, ...], core: int | None
) -> Iterator[subprocess.Popen[str] | None]:
    """Runs a noisy client during the block; none if the name is empty."""
    if not name:
        yield None
        return
    words = [name, server.address.host, str(server.address.port), *map(str, numbers)]
    process = subprocess.Popen(
        [sys.executable, "-P", "-m", "tools.bench.disturbances", *words],
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        preexec_fn=prepared_child(core),
    )
    try:
        yield process
    finally:
        if process.poll() is None:
            process.kill()
        process.communicate()


def finished_operations(process: subprocess.Popen[str] | None) -> int:
    """Stops the noisy client if necessary, and returns the number of its operations.

    Raises:
        BenchmarkError: it failed, so the measurement is not valid.
    """
    if process is None:
        return 0
    process.terminate()
    output, complaint = process.communicate(timeout=30)
    if process.returncode != 0:
        last = complaint.strip().splitlines()[-1:] or ["no message"]
        raise BenchmarkError(f"the noisy client failed: {last[0]}")
    return int(json.loads(output)["operations"])


def fill(server: Server, settings: Settings, first: int, end_key: int) -> None:
    """Writes keys that a phase requires, without measuring."""
    with disturbance(server, "filler", (first, end_key), settings.load_core) as process:
        assert process is not None
        process.wait(FILLING_SECONDS_MAX)
        finished_operations(process)


def as_text(result: MixedResult) -> str:
    return "\n".join([*head(result), "", *aligned(cells(result))])


def head(result: MixedResult) -> list[str]:
    settings = result.settings
    return [
        *machine_lines(result.machine),
        result.description,
        f"{settings.clients} normal clients send {settings.rate:,} requests per second together, "
        f"SET and GET of 64 bytes; {settings.keys:,} keys after the filling phase",
    ]


def cells(result: MixedResult) -> list[list[str]]:
    """Returns the table, beginning with its column titles."""
    titles = ["phase", "requests", "p50 ms", "p99 ms", "p99.9 ms", "max ms"]
    rows = [[*titles, "late p99", "noisy operations", "server MB"]]
    for phase in result.phases:
        figures = (phase.p50_ms, phase.p99_ms, phase.p999_ms, phase.max_ms, phase.late_p99_ms)
        memory = "-" if phase.resident_mb is None else f"{phase.resident_mb:.0f}"
        rows.append(
            [
                phase.name,
                f"{phase.requests:,}",
                *(f"{figure:.2f}" for figure in figures),
                f"{phase.disturbance_operations:,}",
                memory,
            ]
        )
    return rows
