"""Runs the redis-benchmark program and parses its CSV output.

Each run is a single test, so that the CPU time of the server can be measured per test.
"""

import csv
import io
import shutil
import subprocess
from collections.abc import Callable

from tools.bench.histogram import DriverResult, Percentiles
from tools.bench.servers import BenchmarkError, prepared_child
from tools.bench.workload import Workload
from tools.connection import Address

PROGRAM = "redis-benchmark"
RUN_SECONDS_MAX = 600.0
#: Interval of the progress bar. Each update takes CPU time from the load generator: with ten per
#: second, p99 of both servers was higher.
POLL_SECONDS = 0.5
#: The default tests of redis-benchmark. The order matters: pops take what earlier tests have
#: added.
TESTS = (
    "ping_inline", "ping_mbulk", "set", "get", "incr", "lpush", "rpush", "lpop", "rpop", "sadd",
    "hset", "spop", "zadd", "zpopmin", "lrange_100", "lrange_300", "lrange_500", "lrange_600",
    "mset",
)  # fmt: skip
#: The list for LRANGE. The built-in tests would fill it during the measurement.
RANGE_KEY = "range-list"
RANGE_LENGTH = 600


def is_installed() -> bool:
    return shutil.which(PROGRAM) is not None


def arguments(address: Address, workload: Workload) -> list[str]:
    """Returns the command line of a run."""
    options = {
        "-t": workload.test,
        "-n": workload.requests,
        "-c": workload.clients,
        "-P": workload.pipeline,
        "-d": workload.value_bytes,
        "-r": workload.keyspace,
        "-h": address.host,
        "-p": address.port,
        "--precision": 3,
    }
    words = [PROGRAM, "--csv", *(str(word) for pair in options.items() for word in pair)]
    name, _, count = workload.test.partition("_")
    return [*words, "LRANGE", RANGE_KEY, "0", str(int(count) - 1)] if name == "lrange" else words


def drive(
    address: Address,
    workload: Workload,
    *,
    core: int | None = None,
    waiting: Callable[[], None] = lambda: None,
) -> DriverResult:
    """Runs the program to its end and calls `waiting` twice a second.

    Raises:
        BenchmarkError: it is not installed or failed, or the server returned an error.
    """
    try:
        process = subprocess.Popen(
            arguments(address, workload),
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            preexec_fn=prepared_child(core),
        )
    except OSError as error:
        raise BenchmarkError(f"{PROGRAM}: {error.strerror}") from error
    with process:
        try:
            for _ in range(int(RUN_SECONDS_MAX / POLL_SECONDS)):
                try:
                    output, _ = process.communicate(timeout=POLL_SECONDS)
                    break
                except subprocess.TimeoutExpired:
                    waiting()
            else:
                raise BenchmarkError(f"{PROGRAM} took longer than {RUN_SECONDS_MAX:.0f} s")
        finally:
            if process.poll() is None:
                process.kill()
    if process.returncode != 0:
        raise BenchmarkError(f"{PROGRAM} failed: {output.strip()}")
    return parse(output)


def parse(output: str) -> DriverResult:
    """Parses the output: column titles and one row of figures.

    Raises:
        BenchmarkError: the output has another form, for example an error of the server.
    """
    lines = [line for line in output.splitlines() if line.startswith('"')]
    rows = list(csv.DictReader(io.StringIO("\n".join(lines))))
    try:
        (row,) = rows
        return DriverResult(
            operations_per_s=float(row["rps"]),
            latency=Percentiles(
                p50_ms=float(row["p50_latency_ms"]),
                p95_ms=float(row["p95_latency_ms"]),
                p99_ms=float(row["p99_latency_ms"]),
                max_ms=float(row["max_latency_ms"]),
            ),
        )
    except (ValueError, KeyError) as error:
        raise BenchmarkError(f"unexpected output of {PROGRAM}: {output.strip()[:500]}") from error
