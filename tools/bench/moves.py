"""`meridian-bench moves`: how long partitions take to move, and what clients notice of it.

All nodes run on this machine. Clients of the first node read at a fixed rate, and one of them
writes. After each event, the number of keys and the acknowledged writes are checked.
"""

from __future__ import annotations

import itertools
import json
import os
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import attrs

from tools.bench import workload
from tools.bench.accounting import cpu_time
from tools.bench.client import LoadClient
from tools.bench.cluster import meridian_cluster
from tools.bench.histogram import Percentiles
from tools.bench.machine import Machine, this_machine
from tools.bench.progress import Progress
from tools.bench.report import aligned, machine_lines
from tools.bench.servers import BenchmarkError, Server, meridian_server
from tools.connection import Connection, ErrorReply

EVENTS = ("join", "drain", "replace", "return")
#: Enough for each partition to have some.
COUNTERS = 2000
_CLIENTS = 20
_READS_PER_WRITE = 10
_EVENT_SECONDS_MAX = 3600.0
#: With this backlog, a node that has missed a flush needs snapshots.
_OPTIONS = ("--replication-backlog-mb", "0", "--rebalance-settle", "1")


@attrs.frozen(kw_only=True)
class Settings:
    nodes: int
    events: tuple[str, ...]
    megabytes: int
    value_bytes: int
    rate: int
    quiet_seconds: float
    meridian_options: tuple[str, ...]

    @property
    def keys(self) -> int:
        return (self.megabytes << 20) // self.value_bytes


@attrs.frozen(kw_only=True)
class Row:
    """One event, until all copies are in place and in sync.

    Attributes:
        copied_bytes: size of the partitions that got a new copy.
        cpu_seconds: of the nodes that ran all the time, with their workers.
        copies: the lowest and the highest number of copies on a node afterwards.
    """

    event: str
    seconds: float
    copied_bytes: int
    cpu_seconds: float
    copies: tuple[int, int]
    latency: Percentiles
    errors: int
    first_error: str


@attrs.frozen(kw_only=True)
class MovesResult:
    machine: Machine
    settings: Settings
    rows: tuple[Row, ...]


def measure(settings: Settings) -> MovesResult:
    """Raises `BenchmarkError` if a move does not end, or keys or writes are missing."""
    progress = Progress(len(settings.events) + 1)
    with ExitStack() as stack:
        stack.callback(progress.clear)
        progress.begin("writing the keys")
        run, rows = _Run(settings, stack), []
        for event in ("none", *settings.events):
            progress.begin(event)
            rows.append(run.observe(event))
            progress.finish()
    return MovesResult(machine=this_machine(), settings=settings, rows=tuple(rows))


def as_text(result: MovesResult) -> str:
    settings = result.settings
    cells = [["event", "s", "copied MB", "CPU s", "copies/node", "GET p50 ms", "p99 ms", "errors"]]
    cells += [
        [
            row.event,
            f"{row.seconds:.1f}",
            str(row.copied_bytes >> 20),
            f"{row.cpu_seconds:.1f}",
            "-".join(map(str, row.copies)),
            f"{row.latency.p50_ms:.2f}",
            f"{row.latency.p99_ms:.2f}",
            str(row.errors),
        ]
        for row in result.rows
    ]
    load = (
        f"{settings.nodes} nodes, {settings.keys} keys of {settings.value_bytes} random bytes, "
        f"{settings.rate} GET/s and up to {settings.rate // _READS_PER_WRITE} INCR/s at QUORUM"
    )
    errors = [f"{row.event}: {row.first_error}" for row in result.rows if row.errors]
    return "\n".join([*machine_lines(result.machine), load, "", *aligned(cells), *errors])


class _Run:
    """A cluster with keys. Events happen to its last node, clients use the first one."""

    def __init__(self, settings: Settings, stack: ExitStack) -> None:
        self._settings, self._stack = settings, stack
        self._options = [*_OPTIONS, *settings.meridian_options]
        servers = stack.enter_context(meridian_cluster(settings.nodes, self._options))
        self._nodes = {_status(server)["node"]: server for server in servers}
        self._first = servers[0]
        self._control = stack.enter_context(Connection(self._first.address))
        self._increments = self._unknown = 0
        value = random.Random(1).randbytes
        writes = (
            workload.command("set", n, value(settings.value_bytes)) for n in range(settings.keys)
        )
        with closing(LoadClient(self._first.address, 2)) as client:
            result = client.run(workload.pipelined(writes, 100))
        if result.errors:
            raise BenchmarkError(f"the keys could not be written: {result.first_error}")
        self._touch_all_partitions()

    def observe(self, event: str) -> Row:
        settings = self._settings
        leaving = self._begin(event)
        before = {p["partition"]: set(p["in_sync"]) for p in self._partitions()}
        if event == "return":
            _signal(list(self._nodes.values())[-1], signal.SIGCONT)
        cpu_before = self._cpu_seconds()
        numbers = (random.randrange(settings.keys) for _ in itertools.count())
        reads = workload.pipelined((workload.command("get", n, b"") for n in numbers), 1)
        done = threading.Event()
        with (
            ThreadPoolExecutor() as pool,
            closing(LoadClient(self._first.address, _CLIENTS)) as client,
        ):
            moving = pool.submit(self._wait, self._is_settled, done)
            writing = pool.submit(self._write, done)
            least_s = settings.quiet_seconds if event == "none" else 0
            try:
                result = client.run_paced(
                    reads, settings.rate, lambda s: s < least_s or not moving.done()
                )
            finally:
                done.set()
        moving.result()
        for error in writing.result():
            result.add_error(error)
        cpu_seconds = self._cpu_seconds() - cpu_before
        if leaving is not None:
            _signal(leaving, signal.SIGTERM)
        after = self._partitions()
        self._check_writes()
        copies = Counter([name for partition in after for name in partition["voters"]]).values()
        return Row(
            event=event,
            seconds=result.seconds,
            copied_bytes=sum(
                [
                    p["size_bytes"]
                    * len({*p["voters"]} - before.get(p["partition"], {*p["voters"]}))
                    for p in after
                ]
            ),
            cpu_seconds=cpu_seconds,
            copies=(min(copies), max(copies)),
            latency=result.latencies.percentiles(),
            errors=result.errors,
            first_error=result.first_error,
        )

    def _begin(self, event: str) -> Server | None:
        """Starts an event; returns the node that is switched off after it."""
        name, last = list(self._nodes.items())[-1]
        if event == "join":
            self._add_node()
        elif event == "drain":
            self._control.call("MERIDIAN", "DECOMMISSION", name)
            return self._nodes.pop(name)
        elif event == "replace":
            self._fail(name, signal.SIGKILL)
            del self._nodes[name]
            self._control.call("MERIDIAN", "REPLACE", name, self._add_node())
        elif event == "return":
            self._stack.callback(_signal, last, signal.SIGCONT)
            self._fail(name, signal.SIGSTOP)
            self._touch_all_partitions(without=last)
        return None

    def _fail(self, name: str, number: signal.Signals) -> None:
        _signal(self._nodes[name], number)
        self._wait(
            lambda: all(p["leader"] and name not in p["in_sync"] for p in self._partitions())
        )
        self._wait(lambda: _status(self._first)["members"]["alive"] < len(self._nodes))

    def _add_node(self) -> str:
        extra = ["--cluster-enabled", "yes", "--seeds", _status(self._first)["endpoint"]]
        server = self._stack.enter_context(meridian_server("", None, extra + self._options))
        name: str = _status(server)["node"]
        self._nodes[name] = server
        self._wait(lambda: name in _ask(self._control, "MAP")["members"])
        return name

    def _touch_all_partitions(self, without: Server | None = None) -> None:
        for number in range(COUNTERS):
            self._control.call("INCR", f"counter:{number}")
        self._increments += COUNTERS
        for server in self._nodes.values():
            if server is not without:
                with Connection(server.address) as connection:
                    connection.call("SAVE")

    def _write(self, done: threading.Event) -> list[str]:
        errors = []
        with Connection(self._first.address) as connection:
            while not done.wait(_READS_PER_WRITE / self._settings.rate):
                try:
                    connection.call("INCR", f"counter:{random.randrange(COUNTERS)}")
                    self._increments += 1
                except ErrorReply as error:
                    errors.append(str(error))
        self._unknown += len(errors)
        return errors

    def _check_writes(self) -> None:
        values: Any = self._control.call("MGET", *[f"counter:{n}" for n in range(COUNTERS)])
        total = sum([int(value or 0) for value in values])
        if not 0 <= total - self._increments <= self._unknown:
            raise BenchmarkError(f"{self._increments} increments were acknowledged, not {total}")

    def _is_settled(self) -> bool:
        partitions = self._partitions()
        return (
            all({*p["in_sync"]} == {*p["voters"]} == {*p["wanted"]} for p in partitions)
            and {name for p in partitions for name in p["voters"]} == self._nodes.keys()
            and sum([p["keys"] for p in partitions]) == self._settings.keys + COUNTERS
            and not _status(self._first)["moves"]["queued"]
        )

    def _wait(self, condition: Callable[[], bool], done: threading.Event | None = None) -> None:
        deadline, done = time.monotonic() + _EVENT_SECONDS_MAX, done or threading.Event()
        while not condition() and not done.wait(1):
            if time.monotonic() > deadline:
                raise BenchmarkError(f"the cluster does not settle: {_status(self._first)}")

    def _partitions(self) -> Sequence[dict[str, Any]]:
        return list(_ask(self._control, "MAP")["partitions"])

    def _cpu_seconds(self) -> float:
        times = [cpu_time(server.pid) for server in self._nodes.values() if server.pid]
        return sum([each.own_ns + each.children_ns for each in times]) / 1e9


def _ask(connection: Connection, question: str) -> dict[str, Any]:
    reply: Any = connection.call("MERIDIAN", question)
    return dict(json.loads(reply))


def _status(server: Server) -> dict[str, Any]:
    with Connection(server.address) as connection:
        return _ask(connection, "CLUSTER-STATUS")


def _signal(server: Server, number: signal.Signals) -> None:
    assert server.pid is not None
    os.kill(server.pid, number)
