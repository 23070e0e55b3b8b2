"""`meridian-bench growth`: how the cost of commands grows with the size of their collection.

It also measures the latency of other clients while a command works on a whole collection of the
largest size. It always starts a server of its own, since it empties the cache.
"""

import random
import socket
import time
from collections.abc import Iterator
from contextlib import closing

import attrs

from tools.bench.accounting import cpu_time
from tools.bench.client import LoadClient
from tools.bench.compare import drive_own, on_core
from tools.bench.machine import Machine, this_machine
from tools.bench.mixed import normal_packets
from tools.bench.progress import Progress
from tools.bench.report import aligned, machine_lines, server_line
from tools.bench.servers import BenchmarkError, Server, meridian_server
from tools.bench.workload import Packet
from tools.connection import Connection, ConnectionLost, encode_request, open_socket

SIZES = (100, 10_000, 1_000_000)
PIPELINE = 16
RATE = 2000
_SCANNED_KEYS = 1000
_TIMEOUT_S = 300.0
_ADD_ENTRIES = """
for _, id in ipairs(ARGV) do redis.call('XADD', KEYS[1], id, 'field', 'value') end
redis.pcall('XGROUP', 'CREATE', KEYS[1], 'g', '0')
"""


@attrs.frozen
class DataType:
    """The commands to measure for one data type.

    In a command, `k` is the key. `#` is replaced by a number below the size of the collection, `%`
    by half of the size, and `?` by a new random number.

    Attributes:
        adding, element: a command that adds elements, up to its key; the arguments for one.
        commands: each with its complexity in Redis. A pair joined by "+" keeps the size constant.
        long_commands: commands during which the latency of other clients is measured. The first
            one begins with an empty cache.
    """

    name: str
    adding: tuple[str, ...]
    element: str
    commands: dict[str, str]
    long_commands: tuple[str, ...]


TYPES = (
    DataType("hash", ("HSET",), "e# value", {
        "HGET k e#": "1", "HSET k e# other": "1", "HDEL k e# + HSET k e# value": "1",
        "HINCRBY k n 1": "1", "HLEN k": "1", "HRANDFIELD k -5": "1", "HSCAN k 0": "1",
        "EXPIRE k 1000 + PERSIST k": "1", "MEMORY USAGE k": "1",
    }, ("HGET k e0", "HGETALL k")),
    DataType("list", ("RPUSH",), "e#", {
        "LINDEX k #": "N", "LSET k # e#": "N", "LRANGE k 0 9": "1", "LPOS k e#": "N",
        "LINSERT k AFTER e# x + LREM k 1 x": "N", "LPUSH k x + LTRIM k 1 -1": "1",
        "LMOVE k k LEFT RIGHT": "1", "LPUSH k e# + RPOP k": "1",
    }, ("LINDEX k 0", "LRANGE k 0 -1", "LTRIM k % -1 + LINDEX k 0")),
    DataType("set", ("SADD",), "e#", {
        "SISMEMBER k e#": "1", "SREM k e# + SADD k e#": "1", "SRANDMEMBER k": "1",
        "SSCAN k 0": "1", "SMOVE k k2 e# + SINTER k k2 + SMOVE k2 k e#": "1",
        "SADD k n? + SPOP k": "1",
    }, ("SISMEMBER k e0", "SMEMBERS k", "SUNIONSTORE k2 k")),
    DataType("sorted set", ("ZADD",), "# e#", {
        "ZSCORE k e#": "1", "ZRANK k e#": "log N", "ZCOUNT k 0 #": "log N",
        "ZRANGE k # inf BYSCORE LIMIT 0 10": "log N", "ZREM k e# + ZADD k # e#": "log N",
        "ZREMRANGEBYSCORE k # # + ZADD k # e#": "log N", "ZADD k -1 x + ZPOPMIN k": "log N",
        "ZINCRBY k 1 e#": "log N", "ZRANDMEMBER k": "1",
    }, (
        "ZRANK k e0", "ZRANGE k 0 -1 WITHSCORES", "ZRANGESTORE k2 k 0 %",
        "ZREMRANGEBYRANK k 0 % + ZSCORE k e0",
    )),
    DataType("stream", ("EVAL", _ADD_ENTRIES, "1"), "1-#", {
        "XLEN k": "1", "XRANGE k 1-# 2 COUNT 10": "log N", "XREAD COUNT 1 STREAMS k 1-#": "log N",
        "XGROUP SETID k g 1-# + XREADGROUP GROUP g c COUNT 1 NOACK STREAMS k >": "log N",
        "XCLAIM k g c 0 1-# FORCE + XACK k g 1-#": "log N",
        "XADD k 1-* field value + XTRIM k MAXLEN ~ 0 LIMIT 1": "1",
    }, ("XLEN k", "XRANGE k 0 2", "XREAD STREAMS k 0", "XTRIM k MAXLEN % + XLEN k")),
)  # fmt: skip


@attrs.frozen(kw_only=True)
class Settings:
    """`seconds` is the time for each command and size."""

    sizes: tuple[int, ...]
    seconds: float
    server_core: int | None
    load_core: int | None
    extra: tuple[str, ...] = ()


@attrs.frozen
class Cost:
    """CPU time of the server per command, for each size."""

    command: str
    complexity: str
    cpu_us: list[float]


@attrs.frozen
class Delay:
    """The duration of a long command, and the latency of other clients."""

    data_type: str
    command: str
    seconds: float
    p99_ms: float
    max_ms: float


@attrs.frozen(kw_only=True)
class GrowthResult:
    """The results of the measurement.

    `scan_ms` is the duration of a SCAN over keys in the same slot as a large collection. It is the
    slower of two runs, one before and one after a flush.
    """

    machine: Machine
    description: str
    settings: Settings
    costs: tuple[Cost, ...]
    delays: tuple[Delay, ...]
    scan_ms: float


def measure(settings: Settings) -> GrowthResult:
    """Raises BenchmarkError or ConnectionLost if the server fails."""
    extra = ("--enable-debug-command", "local", *settings.extra)
    costs: dict[str, Cost] = {}
    delays, scans = list[Delay](), list[float]()
    progress = Progress(len(TYPES))
    with (
        meridian_server("", settings.server_core, extra) as server,
        on_core(settings.load_core),
        Connection(server.address, timeout_s=_TIMEOUT_S) as connection,
    ):
        for number in range(_SCANNED_KEYS):
            connection.call("SET", f"{{k}}{number}", "value")
        for one in TYPES:
            progress.begin(one.name)
            for size in settings.sizes:
                _fill(connection, one, size)
                for command, complexity in one.commands.items():
                    cost = costs.setdefault(command, Cost(command, complexity, []))
                    cost.cpu_us.append(_cpu_us(server, command, size, settings.seconds))
            if not scans:  # later, the keys of the other clients would be scanned, too
                scans.append(_scan_ms(connection))
                connection.call("SAVE")
                scans.append(_scan_ms(connection))
            connection.call("DEBUG", "RELOAD")
            load, read, *others = one.long_commands
            for command in (load, read, "RENAME k k2", "COPY k2 k", "DEL k2", *others):
                delays.append(_delay(server, one, command, settings))
            progress.finish()
    progress.clear()
    return GrowthResult(
        machine=this_machine(), description=server_line(server), settings=settings,
        costs=tuple(costs.values()), delays=tuple(delays), scan_ms=max(scans),
    )  # fmt: skip


def _fill(connection: Connection, data_type: DataType, size: int) -> None:
    connection.call("DEL", "k", "k2")
    for start in range(0, size, 1000):
        numbers = map(str, range(start, min(start + 1000, size)))
        words = " ".join([data_type.element.replace("#", number) for number in numbers])
        connection.call(*data_type.adding, "k", *words.split())


def _requests(command: str, size: int, number: int = 0) -> list[bytes]:
    text = command.replace("#", str(number)).replace("%", str(size // 2))
    return [encode_request(*one.split()) for one in text.split(" + ")]


def _cpu_us(server: Server, command: str, size: int, seconds: float) -> float:
    rng, sent = random.Random(1), 0

    def packets(until_s: float) -> Iterator[Packet]:
        nonlocal sent
        sent = 0
        while not sent or time.monotonic() < until_s:
            requests: list[bytes] = []
            while len(requests) < PIPELINE:
                unique = command.replace("?", str(rng.getrandbits(48)))
                requests += _requests(unique, size, rng.randrange(size))
            sent += len(requests)
            yield Packet(b"".join(requests), len(requests))

    assert server.pid is not None
    drive_own(server.address, packets(0), 1, lambda: None)  # builds orders and indexes
    before = cpu_time(server.pid)
    drive_own(server.address, packets(time.monotonic() + seconds), 1, lambda: None)
    return cpu_time(server.pid).since(before).own_ns / 1000 / sent


def _scan_ms(connection: Connection) -> float:
    started = time.perf_counter()
    connection.call("SCAN", 0, "COUNT", 2 * _SCANNED_KEYS)
    return (time.perf_counter() - started) * 1000


def _delay(server: Server, data_type: DataType, command: str, settings: Settings) -> Delay:
    """Runs normal clients until a command has ended, but at least for `settings.seconds`."""
    took_s, tail = 0.0, b""

    def goes_on(seconds: float) -> bool:
        nonlocal took_s, tail
        if not took_s:
            tail = _last_bytes(channel, tail)
            took_s = seconds if tail.endswith(b"+PONG\r\n") else 0.0
        if seconds > _TIMEOUT_S:
            raise BenchmarkError(f"{command} took longer than {_TIMEOUT_S:.0f} s")
        return not took_s or seconds < settings.seconds

    with (
        open_socket(server.address, _TIMEOUT_S) as channel,
        closing(LoadClient(server.address, 20)) as clients,
    ):
        packets = normal_packets()
        channel.sendall(b"".join(_requests(f"{command} + PING", settings.sizes[-1])))
        channel.setblocking(False)
        result = clients.run_paced(packets, RATE, goes_on)
    if result.errors:
        raise BenchmarkError(f"{command}: {result.errors} errors, first: {result.first_error}")
    name = f"{command} (not cached)" if command == data_type.long_commands[0] else command
    latency = result.latencies.percentiles()
    return Delay(data_type.name, name, took_s, latency.p99_ms, latency.max_ms)


def _last_bytes(channel: socket.socket, tail: bytes) -> bytes:
    """Reads more of a reply; returns its last bytes so far."""
    try:
        data = channel.recv(1 << 18)
    except BlockingIOError:
        return tail
    if not data:
        raise ConnectionLost("the server closed the connection")
    if not tail and data.startswith(b"-"):
        raise BenchmarkError(data.decode(errors="replace").splitlines()[0])
    return (tail + data[-16:])[-16:]


def tables(result: GrowthResult) -> list[tuple[str, list[str], list[list[str]]]]:
    """Returns the title, test conditions and cells of each table."""
    sizes = result.settings.sizes
    costs = [["command", "Redis", *[f"{size:,}" for size in sizes]]]
    for cost in result.costs:
        costs.append([cost.command, f"O({cost.complexity})", *map("{:,.1f}".format, cost.cpu_us)])
    delays = [["type", "command", "seconds", "p99 ms", "max ms"]]
    for one in result.delays:
        figures = map("{:.2f}".format, (one.seconds, one.p99_ms, one.max_ms))
        delays.append([one.data_type, one.command, *figures])
    about_costs = [
        *machine_lines(result.machine),
        result.description,
        f"CPU us per command by number of elements; one client, {PIPELINE} commands per packet",
        "in commands, # is a random number below the size, % is half the size, ? is a new number",
    ]
    about_delays = [
        f"latency of {RATE:,} SET and GET per second during a command on {sizes[-1]:,} elements",
        f"one SCAN of {_SCANNED_KEYS:,} keys in the slot of a large hash: {result.scan_ms:.1f} ms",
    ]
    return [
        ("Size of collections", about_costs, costs),
        ("Long commands on collections", about_delays, delays),
    ]


def as_text(result: GrowthResult) -> str:
    return "\n\n".join(
        "\n".join([*head, "", *aligned(cells)]) for _, head, cells in tables(result)
    )
