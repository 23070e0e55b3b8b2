"""`meridian-bench moves`: how long partitions take to move, and what clients notice of it.

All nodes run on this machine. Clients of the first node read at a fixed rate, and one of them
writes. After each event, the number of keys, the acknowledged writes and a sample of the values
are checked. If nodes fail in an event, times and errors count from the end of the failover.
"""

import itertools
import json
import random
import shutil
import signal
import subprocess
import threading
import time
from collections import Counter
from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import ExitStack, closing
from typing import Any

import attrs

from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from tools.bench import workload
from tools.bench.accounting import cpu_time
from tools.bench.client import LoadClient, LoadResult
from tools.bench.cluster import meridian_cluster
from tools.bench.histogram import Percentiles
from tools.bench.machine import Machine, this_machine
from tools.bench.progress import Progress
from tools.bench.report import aligned, machine_lines
from tools.bench.servers import BenchmarkError, Server, meridian_server, started_again
from tools.connection import Connection, ConnectionLost, ErrorReply

#: Events that kill nodes during a move. "kill-leader" kills the leader of the metadata log.
_KILLS = ("kill-sender", "kill-receiver", "kill-leader", "kill-all")
_FAILURES = ("replace", "return", *_KILLS)
_BY_REDIS_CLI = ("reshard", "rebalance")
EVENTS = ("join", "drain", *_FAILURES, *_BY_REDIS_CLI)
#: Enough counters to cover all partitions.
COUNTERS = 2000
_CLIENTS = 20
_READS_PER_WRITE = 10
#: An event may take this long, plus half a second for each megabyte.
_EVENT_SECONDS = 240.0
_TRANSFER_SECONDS_MAX = 120.0
_RESHARDED_SLOTS = 500
_SAMPLE = 400
#: Values are slices of this many random bytes.
_NOISE_BYTES = 32 << 20
_FILL_BYTES = 64 << 20
_FILL_RETRIES = 7
_PACKET_BYTES = 256 << 10
_THROTTLE = "transfer-throughput-mb"
_OPTIONS = ("--rebalance-settle", "1")
#: With this backlog, a node that has missed a flush needs snapshots.
_NO_BACKLOG = ("--replication-backlog-mb", "0")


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
        cpu_seconds: CPU time of the nodes that ran throughout the event, and of their workers.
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
    if set(_BY_REDIS_CLI) & set(settings.events) and not shutil.which("redis-cli"):
        raise BenchmarkError("the events reshard and rebalance need redis-cli")
    progress = Progress(len(settings.events) + 1)
    with ExitStack() as stack:
        stack.callback(progress.clear)
        progress.begin("writing the keys")
        run, rows = _Run(settings, stack), []
        for event in ("none", *settings.events):
            progress.begin(event)
            try:
                rows.append(run.observe(event))
            except (BenchmarkError, ConnectionLost, ErrorReply) as error:
                before = MovesResult(machine=this_machine(), settings=settings, rows=tuple(rows))
                raise BenchmarkError(f"{event}: {error}\n\n{as_text(before)}") from error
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


class _Counters:
    """Increments counters, and checks that each acknowledged increment counts exactly once."""

    def __init__(self, server: Server) -> None:
        self._address = server.address
        self._values = [0] * COUNTERS
        self._unknown = [0] * COUNTERS
        self._lock = threading.Lock()
        self.errors: list[str] = []

    def increment_all(self) -> None:
        with Connection(self._address) as connection:
            for number in range(COUNTERS):
                self._increment(connection, number)

    def keep_incrementing(self, pause_s: float, done: threading.Event) -> None:
        while not done.wait(pause_s):
            try:
                with Connection(self._address) as connection:
                    while not done.wait(pause_s):
                        self._increment(connection, random.randrange(COUNTERS))
            except ConnectionLost as error:
                self.errors.append(str(error))

    def _increment(self, connection: Connection, number: int) -> None:
        with self._lock:
            self._unknown[number] += 1
            try:
                value: Any = connection.call("INCR", f"counter:{number}")
            except ErrorReply as error:
                self.errors.append(str(error))
                return
            self._unknown[number] -= 1
            self._values[number] += 1
            self._compare(number, value)

    def check(self) -> None:
        with Connection(self._address) as connection:
            values: Any = connection.call("MGET", *[f"counter:{n}" for n in range(COUNTERS)])
        for number, value in enumerate(values):
            self._compare(number, int(value or 0))

    def _compare(self, number: int, value: int) -> None:
        surplus = value - self._values[number]
        if not 0 <= surplus <= self._unknown[number]:
            raise BenchmarkError(f"counter:{number} is {value}, not {self._values[number]}")
        self._values[number] = value
        self._unknown[number] -= surplus


class _Run:
    """A cluster with keys. Events happen to its last node, clients use the first one."""

    def __init__(self, settings: Settings, stack: ExitStack) -> None:
        self._settings, self._stack = settings, stack
        self._options = [*_OPTIONS, *settings.meridian_options]
        if "return" in settings.events:
            self._options[:0] = _NO_BACKLOG
        servers = stack.enter_context(meridian_cluster(settings.nodes, self._options))
        self._nodes = {_status(server)["node"]: server for server in servers}
        self._first = servers[0]
        self._counters = _Counters(self._first)
        self._noise = random.Random(1).randbytes(_NOISE_BYTES + settings.value_bytes)
        self._fill()
        self._touch_all_partitions()
        self._wait(self._is_settled)
        self._wait_for_compactions()

    def _wait_for_compactions(self) -> None:
        """Waits up to a second per megabyte, because compactions would distort the baseline."""
        for _ in range(self._settings.megabytes // 2):
            before = self._cpu_seconds()
            time.sleep(2)
            if self._cpu_seconds() - before < 0.1 + 0.03 * len(self._nodes):
                return

    def _value(self, number: int) -> bytes:
        start = number * 1_000_003 % _NOISE_BYTES
        return self._noise[start : start + self._settings.value_bytes]

    def _fill(self) -> None:
        """Writes all keys. For speed, they are sorted by slot and sent directly to the leaders."""
        settings = self._settings
        step = _FILL_BYTES // (settings.value_bytes + 100) + 1
        for first in range(0, settings.keys, step):
            owners = [self._first] * SLOT_COUNT
            for partition in self._partitions():
                for slot in SlotSet.parse(partition["slots"]):
                    owners[slot] = self._nodes.get(partition["leader"], self._first)
            shares: dict[Server, list[int]] = {}
            numbers = range(first, min(first + step, settings.keys))
            for slot, number in sorted([(slot_of(workload.key(n)), n) for n in numbers]):
                shares.setdefault(owners[slot], []).append(number)
            with ThreadPoolExecutor(len(shares)) as pool:
                list(pool.map(self._write_keys, shares, shares.values()))

    def _write_keys(self, server: Server, numbers: list[int]) -> None:
        per_packet = _PACKET_BYTES // (self._settings.value_bytes + 100) + 1
        for attempt in itertools.count():
            time.sleep(attempt)
            writes = (workload.command("set", n, self._value(n)) for n in numbers)
            with closing(LoadClient(server.address, 1)) as client:
                result = client.run(workload.pipelined(writes, per_packet))
            if not result.errors:
                return
            if attempt == _FILL_RETRIES:
                raise BenchmarkError(f"the keys could not be written: {result.first_error}")

    def observe(self, event: str) -> Row:
        """Runs an event under load, and checks the data afterwards."""
        done, counters = threading.Event(), self._counters
        counters.errors.clear()
        pause_s = _READS_PER_WRITE / self._settings.rate
        with ThreadPoolExecutor() as pool:
            writing = pool.submit(counters.keep_incrementing, pause_s, done)
            try:
                before = {p["partition"]: set(p["voters"]) for p in self._partitions()}
                leaving = self._begin(event)
                if event in _FAILURES:
                    counters.errors.clear()
                    before = {p["partition"]: set(p["in_sync"]) for p in self._partitions()}
                cpu_before = self._cpu_seconds()
                result = self._read_during(pool.submit(self._complete, event, leaving, done))
            finally:
                done.set()
        writing.result()
        for error in counters.errors:
            result.add_error(error)
        cpu_seconds = self._cpu_seconds() - cpu_before
        after = self._partitions()
        counters.check()
        self._check_values()
        copies = Counter([name for partition in after for name in partition["voters"]]).values()
        return Row(
            event=event,
            seconds=result.seconds,
            copied_bytes=sum(
                p["size_bytes"] * len({*p["voters"]} - before.get(p["partition"], {*p["voters"]}))
                for p in after
            ),
            cpu_seconds=cpu_seconds,
            copies=(min(copies), max(copies)),
            latency=result.latencies.percentiles(),
            errors=result.errors,
            first_error=result.first_error,
        )

    def _read_during(self, work: Future[None]) -> LoadResult:
        numbers = (random.randrange(self._settings.keys) for _ in itertools.count())
        reads = workload.pipelined((workload.command("get", n, b"") for n in numbers), 1)
        with closing(LoadClient(self._first.address, _CLIENTS)) as client:
            result = client.run_paced(reads, self._settings.rate, lambda _: not work.done())
        work.result()
        return result

    # --- events ---

    def _begin(self, event: str) -> Server | None:
        """Starts an event; returns the node that is switched off after it."""
        name, last = list(self._nodes.items())[-1]
        if event == "join":
            self._add_node()
        elif event == "drain":
            _call(self._first, "MERIDIAN", "DECOMMISSION", name)
            return self._nodes.pop(name)
        elif event == "replace":
            self._fail(name, signal.SIGKILL)
            del self._nodes[name]
            _call(self._first, "MERIDIAN", "REPLACE", name, self._add_node())
        elif event == "return":
            self._stack.callback(_signal, last, signal.SIGCONT)
            self._fail(name, signal.SIGSTOP)
            self._touch_all_partitions(without=last)
        elif event in _KILLS:
            is_drain = len(self._nodes) > self._settings.nodes
            self._interrupt_move(event, name if is_drain else None)
            return self._nodes.pop(name) if is_drain else None
        return None

    def _complete(self, event: str, leaving: Server | None, done: threading.Event) -> None:
        """The part of an event that is measured."""
        first, *_, last = self._nodes.values()
        if event == "none":
            done.wait(self._settings.quiet_seconds)
        elif event == "return":
            _signal(last, signal.SIGCONT)
        elif event == "reshard":
            source, target = (_call(node, "CLUSTER", "MYID").decode() for node in (first, last))
            ends = "--cluster-from", source, "--cluster-to", target
            _redis_cli(first, "reshard", *ends, "--cluster-slots", str(_RESHARDED_SLOTS))
        elif event == "rebalance":
            _redis_cli(first, "rebalance")
        self._wait(self._is_settled, done)
        if leaving is not None:
            _signal(leaving, signal.SIGTERM)
            done.wait(1)

    def _interrupt_move(self, event: str, drained: str | None) -> None:
        """Adds or drains a node; kills nodes while a snapshot is being sent, and restarts them."""
        usual = _call(self._first, "CONFIG", "GET", _THROTTLE)[1]
        for server in self._nodes.values():
            _call(server, "CONFIG", "SET", _THROTTLE, "1")
        if drained is None:
            self._add_node()
        else:
            _call(self._first, "MERIDIAN", "DECOMMISSION", drained)
        move = self._find_transfer()
        leaders = {p["partition"]: p["leader"] for p in self._partitions()}
        victims = {
            "kill-sender": [leaders[move["partition"]] or move["old"][0]],
            "kill-receiver": [name for name in move["new"] if name not in move["old"]],
            "kill-leader": [_ask(self._first, "METADATA")["leader"]],
            "kill-all": list(self._nodes),
        }[event]
        for name in victims:
            _signal(self._nodes[name], signal.SIGKILL)
        for name in victims:
            self._nodes[name] = self._stack.enter_context(started_again(self._nodes[name]))
        self._wait(lambda: all(_has_map(self._nodes[name]) for name in victims))
        for server in self._nodes.values():
            _call(server, "CONFIG", "SET", _THROTTLE, usual)
        self._wait(lambda: all(p["leader"] for p in self._partitions()))

    def _find_transfer(self) -> dict[str, Any]:
        deadline = time.monotonic() + _TRANSFER_SECONDS_MAX
        while time.monotonic() < deadline:
            for move in _status(self._first)["moves"]["items"]:
                if 0 < move["bytes_left"] < move["size_bytes"]:
                    return dict(move)
            time.sleep(0.1)
        raise BenchmarkError("no transfer has lasted long enough to be interrupted: use more data")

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
        self._wait(lambda: name in _ask(self._first, "MAP")["members"])
        return name

    def _touch_all_partitions(self, without: Server | None = None) -> None:
        self._counters.increment_all()
        for server in self._nodes.values():
            if server is not without:
                _call(server, "SAVE")

    # --- checks ---

    def _check_values(self) -> None:
        """Compares a sample of the values on each node, from its own copies if it has them."""
        for server in self._nodes.values():
            with Connection(server.address) as connection:
                for number in random.choices(range(self._settings.keys), k=_SAMPLE):
                    key = workload.key(number)
                    if connection.call("CONSISTENCY", "ONE", "GET", key) != self._value(number):
                        raise BenchmarkError(f"{key.decode()} is wrong on {server.address}")

    def _is_settled(self) -> bool:
        if _status(self._first)["moves"]["items"]:
            return False
        partitions = self._partitions()
        return (
            all({*p["in_sync"]} == {*p["voters"]} == {*p["wanted"]} for p in partitions)
            and {name for p in partitions for name in p["voters"]} == self._nodes.keys()
            and sum([p["keys"] for p in partitions]) == self._settings.keys + COUNTERS
        )

    def _wait(self, condition: Callable[[], bool], done: threading.Event | None = None) -> None:
        deadline = time.monotonic() + _EVENT_SECONDS + self._settings.megabytes / 2
        done = done or threading.Event()
        # A status request blocks the first node for 20 ms. One per second would dominate p99.
        pause_s = min(1 + self._settings.megabytes / 250, 5)
        while not condition() and not done.wait(pause_s):
            if time.monotonic() > deadline:
                raise BenchmarkError(f"the cluster does not settle: {_status(self._first)}")

    def _partitions(self) -> Sequence[dict[str, Any]]:
        return list(_ask(self._first, "MAP")["partitions"])

    def _cpu_seconds(self) -> float:
        times = [cpu_time(server.pid) for server in self._nodes.values() if server.pid]
        return sum([each.own_ns + each.children_ns for each in times]) / 1e9


def _call(server: Server, *arguments: bytes | str) -> Any:
    with Connection(server.address, timeout_s=_EVENT_SECONDS) as connection:
        return connection.call(*arguments)


def _ask(server: Server, question: str) -> dict[str, Any]:
    return dict(json.loads(_call(server, "MERIDIAN", question)))


def _status(server: Server) -> dict[str, Any]:
    return _ask(server, "CLUSTER-STATUS")


def _has_map(server: Server) -> bool:
    """A restarted node accepts clients before the other members have confirmed it."""
    try:
        _ask(server, "MAP")
    except ErrorReply:
        return False
    return True


def _redis_cli(server: Server, action: str, *options: str) -> None:
    command = ["redis-cli", "--cluster", action, str(server.address), *options, "--cluster-yes"]
    done = subprocess.run(command, capture_output=True, text=True, check=False)
    if done.returncode:
        raise BenchmarkError(f"{action} has failed: {done.stdout[-500:]}{done.stderr}")


def _signal(server: Server, number: signal.Signals) -> None:
    assert server.process is not None
    server.process.send_signal(number)
