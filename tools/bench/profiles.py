"""`meridian-bench run`: measures a running server with the commands of a typical application.

The server may hold real data. So all keys of a run have a prefix of their own, and they are
deleted at the end.
"""

import itertools
import random
import secrets
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import closing, contextmanager

import attrs

from tools.bench import workload
from tools.bench.client import LoadClient
from tools.bench.histogram import Percentiles
from tools.bench.progress import Progress
from tools.bench.report import aligned
from tools.bench.servers import BenchmarkError, version_of
from tools.connection import Address, Connection, ConnectionLost, as_list, encode_request

#: Commands in each packet that writes or deletes the keys.
FILL_PIPELINE = 100
CURSORS_MAX = 100


@attrs.frozen(kw_only=True)
class Profile:
    """A kind of application. In its commands, `key`, `value` and `cursor` are placeholders.

    Attributes:
        fill: the command that creates each key.
        workloads: maps the name of each workload to its commands and their weights.
    """

    keys: int
    value_bytes: int
    fill: str
    workloads: Mapping[str, Mapping[str, int]]


PROFILES = {
    "standard": Profile(
        keys=100_000,
        value_bytes=64,
        fill="SET key value",
        workloads={
            "100% reads": {"GET key": 1},
            "50/50 read/write": {"GET key": 1, "SET key value": 1},
            "100% writes": {"SET key value": 1},
            "scan (100 keys)": {"SCAN cursor COUNT 100": 1},
        },
    ),
    "cache": Profile(
        keys=50_000,
        value_bytes=512,
        fill="SET key value EX 3600",
        workloads={
            "hits": {"GET key": 1},
            "90% reads, 10% refills": {"GET key": 9, "SET key value EX 3600": 1},
            "with invalidation": {"GET key": 16, "SET key value EX 3600": 3, "DEL key": 1},
        },
    ),
    "queue": Profile(
        keys=16,
        value_bytes=256,
        fill="LPUSH key value",
        workloads={
            "enqueue": {"LPUSH key value": 1},
            "enqueue and dequeue": {"LPUSH key value": 1, "RPOP key": 1},
        },
    ),
    "sessions": Profile(
        keys=20_000,
        value_bytes=256,
        fill="HSET key user 4821 theme dark cart value",
        workloads={
            "page views": {"HGETALL key": 1, "EXPIRE key 1800": 1},
            "with updates": {"HGETALL key": 2, "EXPIRE key 1800": 2, "HSET key cart value": 1},
        },
    ),
}


@attrs.frozen(kw_only=True)
class Settings:
    """Options of a run.

    Attributes:
        rate: operations per second; None for as many as possible.
        consistency: level of the connections; empty for the server's default.
    """

    server: Address
    profile: str
    clients: int
    pipeline: int
    seconds: float
    keys: int
    value_bytes: int
    rate: int | None
    consistency: str


@attrs.frozen(kw_only=True)
class Row:
    """One workload. `operations_per_s` does not count errors."""

    workload: str
    operations_per_s: float
    latency: Percentiles
    errors: int
    first_error: str


@attrs.frozen(kw_only=True)
class RunResult:
    settings: Settings
    server_version: str
    rows: tuple[Row, ...]


def measure(settings: Settings, password: str) -> RunResult:
    """Writes the keys, runs the workloads of the profile, and deletes the keys.

    Raises:
        BenchmarkError: the keys could not be written or deleted.
        ErrorReply: the password or the consistency level was refused.
    """
    profile = PROFILES[settings.profile]
    run = _Run(settings, password)
    progress = Progress(len(profile.workloads) + 2)
    with run.connection() as connection:
        version = version_of(connection.info("server"))
    rows = []
    try:
        progress.begin("writing keys")
        run.for_each_key(profile.fill, progress)
        for name, commands in profile.workloads.items():
            progress.begin(name)
            rows.append(run.measure(name, commands, progress))
    finally:
        try:
            progress.begin("deleting keys")
            run.for_each_key("UNLINK key", progress)
        except (BenchmarkError, ConnectionLost, KeyboardInterrupt) as error:
            cause = str(error) or "stopped"
            raise BenchmarkError(f"{cause}; keys named {run.prefix}* may be left") from error
        finally:
            progress.clear()
    return RunResult(settings=settings, server_version=version, rows=tuple(rows))


def describe(result: RunResult) -> list[str]:
    settings = result.settings
    load = (
        f"{settings.clients} clients, pipeline {settings.pipeline}, {settings.keys:,} keys, "
        f"{settings.value_bytes}-byte values, {settings.seconds:g} s per workload"
    )
    if settings.rate:
        load += f", at most {settings.rate:,} ops/s"
    if settings.consistency:
        load += f", consistency {settings.consistency}"
    return [
        f"Profile {settings.profile} on {settings.server}, version {result.server_version}",
        load,
    ]


def as_text(result: RunResult) -> str:
    cells = [["workload", "ops/s", "p50 ms", "p99 ms", "max ms", "errors"]]
    for row in result.rows:
        latencies = (row.latency.p50_ms, row.latency.p99_ms, row.latency.max_ms)
        figures = [f"{row.operations_per_s:,.0f}", *(f"{each:.2f}" for each in latencies)]
        cells.append([row.workload, *figures, str(row.errors)])
    errors = [f"{row.workload}: {row.first_error}" for row in result.rows if row.errors]
    return "\n".join([*describe(result), "", *aligned(cells), *errors])


class _Run:
    """One run of a profile.

    Each step opens new connections, since an interrupted step leaves replies unread.
    """

    def __init__(self, settings: Settings, password: str) -> None:
        self.prefix = f"meridian-bench:{secrets.token_hex(4)}:"
        self._settings = settings
        greeting = (("AUTH", password), ("CONSISTENCY", settings.consistency))
        self._greeting = [command for command in greeting if command[1]]

    @contextmanager
    def connection(self) -> Iterator[Connection]:
        with Connection(self._settings.server) as connection:
            for command in self._greeting:
                connection.call(*command)
            yield connection

    def for_each_key(self, command: str, progress: Progress) -> None:
        requests = self._requests(itertools.repeat(command), range(self._settings.keys))
        with self._client(4) as client:
            packets = workload.pipelined(requests, FILL_PIPELINE)
            result = client.run(packets, progress=progress.tick)
        if result.errors:
            raise BenchmarkError(f"{command.split()[0]} failed: {result.first_error}")
        progress.finish()

    def measure(self, name: str, commands: Mapping[str, int], progress: Progress) -> Row:
        settings = self._settings
        rng = random.Random(1)
        # Every key is used, and the commands occur exactly in proportion to their weights.
        turn = [command for command, weight in commands.items() for _ in range(weight)]
        chosen = turn * -(-max(settings.keys, 1000) // len(turn) // settings.pipeline)
        chosen *= settings.pipeline
        numbers = [number % settings.keys for number in range(len(chosen))]
        rng.shuffle(numbers)
        cursors = self._cursors() if any("cursor" in command for command in commands) else [0]
        requests = self._requests(chosen, numbers, cursors)
        packets = itertools.cycle(list(workload.pipelined(requests, settings.pipeline)))

        def goes_on(elapsed_s: float) -> bool:
            progress.tick()
            return elapsed_s < settings.seconds

        with self._client(settings.clients) as client:
            if settings.rate:
                result = client.run_paced(packets, settings.rate / settings.pipeline, goes_on)
            else:
                limited = workload.during(settings.seconds, packets)
                result = client.run(limited, progress=progress.tick)
        progress.finish()
        return Row(
            workload=name,
            operations_per_s=(result.latencies.total - result.errors) / result.seconds,
            latency=result.latencies.percentiles(),
            errors=result.errors,
            first_error=result.first_error,
        )

    @contextmanager
    def _client(self, clients: int) -> Iterator[LoadClient]:
        with closing(LoadClient(self._settings.server, clients)) as client:
            for command in self._greeting:
                result = client.run_on_each(workload.Packet(encode_request(*command), 1))
                if result.errors:
                    raise BenchmarkError(f"{command[0]} failed: {result.first_error}")
            yield client

    def _requests(
        self, commands: Iterable[str], numbers: Iterable[int], cursors: Sequence[int] = (0,)
    ) -> Iterator[bytes]:
        value = "x" * self._settings.value_bytes
        for command, number, cursor in zip(commands, numbers, itertools.cycle(cursors)):
            words = {"key": f"{self.prefix}{number}", "value": value, "cursor": str(cursor)}
            yield encode_request(*(words.get(word, word) for word in command.split()))

    def _cursors(self) -> list[int]:
        """Returns cursors at which a scan has a full page."""
        cursors = [0]
        with self.connection() as connection:
            while len(cursors) <= CURSORS_MAX:
                following = as_list(connection.call("SCAN", cursors[-1], "COUNT", 100))[0]
                if not isinstance(following, bytes) or following == b"0":
                    break
                cursors.append(int(following))
        return cursors[:-1] or [0]
