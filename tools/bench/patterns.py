"""`meridian-bench patterns`: locks, waiting workers and a full cache, compared with Redis."""

import random
import statistics
import time
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

import attrs

from tools.bench import report, workload
from tools.bench.accounting import anonymous_bytes, cpu_time
from tools.bench.compare import drive_own
from tools.bench.idle import raise_descriptor_limit
from tools.bench.servers import BenchmarkError, Server
from tools.connection import Connection, as_list, encode_request, open_socket

RELEASE = (
    "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) end return 0"
)
CLIENTS = 50
ROUNDS = 7
VALUE_BYTES = 1000
TIMEOUT_S = 60
_KEYS_PER_READ = 100


@attrs.frozen(kw_only=True)
class Settings:
    """Sizes of the measurements. The cache gets ten times `cache_mb` of writes; 0 omits it."""

    requests: int
    workers: int
    cache_mb: int
    settle_s: float


def measure(servers: Sequence[Server], settings: Settings) -> str:
    """Returns a table. CPU times are medians of rounds in which the servers alternate."""
    if not all(server.is_ours for server in servers):
        raise BenchmarkError("this measurement evicts keys, so it must start its own servers")
    raise_descriptor_limit(settings.workers + 2 * CLIENTS)
    rounds = [[_cpu_round(server, settings) for server in servers] for _ in range(ROUNDS)]
    columns = []
    for index, server in enumerate(servers):
        mine = [one[index] for one in rounds]
        column = {name: statistics.median(one[name] for one in mine) for name in mine[0]}
        columns.append(column | (_cache(server, settings) if settings.cache_mb else {}))
    rows = [[name, *[f"{column[name]:.1f}" for column in columns]] for name in columns[0]]
    return "\n".join(report.aligned([["", *[server.name for server in servers]], *rows]))


def _cpu_round(server: Server, settings: Settings) -> dict[str, float]:
    keys = [workload.key(number) for number in range(settings.requests)]
    with Connection(server.address, timeout_s=TIMEOUT_S) as connection:
        digest = connection.call_text("SCRIPT", "LOAD", RELEASE)
        locks = [encode_request("SET", key, "token", "NX", "PX", 600_000) for key in keys]
        releases = [encode_request("EVALSHA", digest, 1, key, "token") for key in keys]
        writes = [encode_request("SET", key[-3:], "value") for key in keys]
        figures = {
            "take a lock, us of CPU": _cpu_us(server, locks),
            "release it by EVALSHA, us of CPU": _cpu_us(server, releases),
            "SET, us of CPU": _cpu_us(server, writes),
        }
        with ExitStack() as workers:
            for _ in range(settings.workers):
                worker = workers.enter_context(open_socket(server.address, TIMEOUT_S))
                worker.sendall(encode_request("BRPOP", "queue", 600))
            _wait_blocked(connection, settings.workers)
            name = f"SET beside {settings.workers} clients in BRPOP, us of CPU"
            figures[name] = _cpu_us(server, writes)
        _wait_blocked(connection, 0)
    return figures


def _wait_blocked(connection: Connection, count: int) -> None:
    deadline = time.monotonic() + TIMEOUT_S
    while int(connection.info("clients")["blocked_clients"]) != count:
        if time.monotonic() > deadline:
            raise BenchmarkError(f"the server does not report {count} blocked clients")
        time.sleep(0.01)


def _cpu_us(server: Server, requests: list[bytes]) -> float:
    assert server.pid is not None, "it was started here"
    packets = iter(list(workload.pipelined(requests, 1)))
    before = cpu_time(server.pid)
    drive_own(server.address, packets, CLIENTS, lambda: None)
    return cpu_time(server.pid).since(before).own_ns / 1000 / len(requests)


def _cache(server: Server, settings: Settings) -> dict[str, float]:
    """Reads keys by Zipf's law and writes those that are missing, about a third."""
    capacity = (settings.cache_mb << 20) // VALUE_BYTES
    rng, value = random.Random(1), random.Random(2).randbytes
    reads = misses = used_max = anonymous_max = disk_max = 0
    assert server.pid is not None, "it was started here"
    with Connection(server.address, timeout_s=TIMEOUT_S) as connection:
        connection.call("CONFIG", "SET", "maxmemory-policy", "allkeys-lru")
        connection.call("CONFIG", "SET", "maxmemory", settings.cache_mb << 20)
        directory = as_list(connection.call("CONFIG", "GET", "dir"))[1]
        assert isinstance(directory, bytes)
        before = cpu_time(server.pid)
        while reads < 35 * capacity:
            ranks = [(30 * capacity) ** rng.random() for _ in range(_KEYS_PER_READ)]
            keys = [workload.key(int(rank)) for rank in ranks]
            found = zip(keys, as_list(connection.call("MGET", *keys)), strict=True)
            pairs = [word for key, old in found if not old for word in (key, value(VALUE_BYTES))]
            if pairs:
                connection.call("MSET", *pairs)
            reads += len(keys)
            misses += len(pairs) // 2
            if reads % (100 * _KEYS_PER_READ) == 0:
                used_max = max(used_max, int(connection.info("memory")["used_memory"]))
                anonymous_max = max(anonymous_max, anonymous_bytes(server.pid))
                disk_max = max(disk_max, _disk_bytes(Path(directory.decode())))
        time.sleep(settings.settle_s)
        cpu = cpu_time(server.pid).since(before)
        return {
            "cache: written, MB": misses * VALUE_BYTES / 2**20,
            "cache: hits, %": 100 - 100 * misses / reads,
            "cache: highest used_memory, MB": used_max / 2**20,
            "cache: highest anonymous memory with children, MB": anonymous_max / 2**20,
            "cache: highest size on disk, MB": disk_max / 2**20,
            "cache: CPU of the server, s": cpu.own_ns / 1e9,
            "cache: CPU of its children, s": cpu.children_ns / 1e9,
            "cache: resident, MB": int(connection.info("memory")["used_memory_rss"]) / 2**20,
            "cache: on disk, MB": _disk_bytes(Path(directory.decode())) / 2**20,
        }


def _disk_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):  # compaction deletes files
            total += path.stat().st_blocks * 512
    return total
