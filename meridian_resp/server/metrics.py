"""Prometheus metrics, created from statistics objects on demand.

The hot path counts with plain integers. For each request, this collector reads the frozen
statistics of the server and the storage engine once and converts them to metrics, so the rest of
the server does not depend on prometheus_client. `docs/metrics.md` lists all names. Metrics without
labels are rows of a table in `metric_rows`, those with labels are functions here, and those of a
cluster are in `cluster_metrics`.

Formatting takes about 8 us per line. With a thousand lines, this would block all clients for 8 ms,
so `render_metrics` formats the page in slices and lets other tasks run in between. All values are
still from the same moment, since they are read before the first slice.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import accumulate
from typing import Final

import trio
from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector
from prometheus_client.exposition import choose_encoder
from prometheus_client.metrics_core import (
    CounterMetricFamily,
    GaugeMetricFamily,
    HistogramMetricFamily,
    Metric,
)
from prometheus_client.registry import Collector

from meridian_resp.server.cluster_metrics import cluster_families
from meridian_resp.server.cluster_report import ClusterReport
from meridian_resp.server.metric_rows import SERVER_ROWS, STORAGE_ROWS
from meridian_resp.session.statistics import DURATION_BOUNDS_S, CommandStatistics, ServerStatistics
from storage import StorageStatistics
from storage.blocking import run_in_thread
from storage.statistics import COMPACTION_BUCKETS_S, LevelStatistics

_SLICE_SAMPLES: Final = 100
_END_OF_OPENMETRICS: Final = b"# EOF\n"
#: prometheus_client fails on such a version in `Accept`, or copies it into the content type.
_MALFORMED_VERSION: Final = re.compile(r"version=(?![0-9]{1,4}(\.[0-9]{1,4}){2}[ \t]*([;,]|$))")


class MeridianCollector(Collector):
    """All metrics of a node. The sources are called for each collection."""

    def __init__(
        self,
        server: Callable[[], ServerStatistics],
        storage: Callable[[], StorageStatistics],
        cluster: Callable[[], ClusterReport | None] = lambda: None,
    ) -> None:
        self._server = server
        self._storage = storage
        self._cluster = cluster

    def collect(self) -> Iterator[Metric]:
        """Yields all metrics, from the same moment."""
        return self._families(self._server(), self._storage(), self._cluster())

    def _families(
        self, server: ServerStatistics, storage: StorageStatistics, cluster: ClusterReport | None
    ) -> Iterator[Metric]:
        yield _requests(server)
        yield _durations(server.commands)
        yield _compactions(storage.levels)
        yield from _bloom_filters(storage.levels)
        yield from _tables(storage.levels)
        yield _damaged_tables(storage)
        yield from _databases(server)
        yield _error_replies(server)
        yield _build(server)
        for row in SERVER_ROWS:
            yield row.family(server)
        for stored in STORAGE_ROWS:
            yield stored.family(storage)
        if cluster is not None:
            yield from cluster_families(cluster)


async def render_metrics(collector: Collector, accept: str) -> tuple[bytes, str]:
    """Returns the page with the metrics of a collector and of the process, and its content type.

    `accept` is the request header that selects the text format of Prometheus or OpenMetrics. Other
    tasks run in between.
    """
    encode, content_type = choose_encoder("" if _MALFORMED_VERSION.search(accept) else accept)
    families = iter(collector.collect())
    parts = []
    for family in families:
        for part in _encoded_slices(encode, family):
            parts.append(part)
            await trio.lowlevel.checkpoint()
    # The process collector reads a directory with an entry per client.
    parts.append(await run_in_thread(_encoded_process, encode))
    return b"".join(parts), content_type


class _Families(Collector):
    """Passes existing metrics to the encoders."""

    def __init__(self, families: Iterable[Metric]) -> None:
        self._families = families

    def collect(self) -> Iterable[Metric]:
        return self._families


def _encoded_slices(encode: Callable[[Collector], bytes], family: Metric) -> Iterator[bytes]:
    """Yields the lines of a metric in slices. Only the first slice has the HELP and TYPE lines."""
    for start in range(0, max(len(family.samples), 1), _SLICE_SAMPLES):
        part = Metric(family.name, family.documentation, family.type)
        part.samples = family.samples[start : start + _SLICE_SAMPLES]
        text = encode(_Families([part])).removesuffix(_END_OF_OPENMETRICS)
        if start:
            lines = text.splitlines(keepends=True)
            text = b"".join(line for line in lines if not line.startswith(b"#"))
        yield text


def _encoded_process(encode: Callable[[Collector], bytes]) -> bytes:
    """Returns the metrics of process and interpreter. Reads from /proc."""
    registry = CollectorRegistry()
    ProcessCollector(registry=registry)
    PlatformCollector(registry=registry)
    GCCollector(registry=registry)
    return encode(registry)


def _requests(server: ServerStatistics) -> Metric:
    """Returns the calls by outcome. Errors of an unknown level go to the default level first."""
    family = CounterMetricFamily(
        "meridian_requests_total",
        "Requests by command, consistency level and outcome (ok, error, rejected).",
        labels=("method", "consistency", "status"),
    )
    default = server.consistency_default
    for command in server.commands:
        calls = {default: 0, **command.calls_by_consistency}
        errors = {
            level: min(count, calls.get(level, 0))
            for level, count in command.errors_by_consistency.items()
        }
        unknown = command.errors - sum(errors.values())
        for level, count in calls.items():
            known = errors.get(level, 0)
            here = max(min(unknown, count - known), 0)
            unknown -= here
            family.add_metric((command.name, level, "ok"), count - known - here)
            family.add_metric((command.name, level, "error"), known + here)
        family.add_metric((command.name, default, "rejected"), command.rejected)
    return family


def _buckets(bounds: Sequence[float], counts: Sequence[int]) -> list[tuple[str, float]]:
    """Returns cumulative buckets with their bounds as Prometheus expects them."""
    names = [str(bound) for bound in bounds] + ["+Inf"]
    return list(zip(names, accumulate(counts), strict=True))


def _durations(commands: Sequence[CommandStatistics]) -> Metric:
    family = HistogramMetricFamily(
        "meridian_request_duration_seconds",
        "Request latency in the server. Most requests are recorded with the duration of the"
        " tick in which they ran.",
        labels=("method",),
    )
    for command in commands:
        if command.duration_buckets:
            buckets = _buckets(DURATION_BOUNDS_S, command.duration_buckets)
            family.add_metric((command.name,), buckets, sum_value=command.duration_sum)
    return family


def _compactions(levels: Sequence[LevelStatistics]) -> Metric:
    family = HistogramMetricFamily(
        "meridian_compaction_duration_seconds",
        "Duration of compactions by output level. Memtable flushes count as level 0.",
        labels=("level",),
    )
    for level in levels:
        buckets = _buckets(COMPACTION_BUCKETS_S, level.compaction_buckets)
        family.add_metric((str(level.level),), buckets, sum_value=level.compaction_seconds)
    return family


def _bloom_filters(levels: Sequence[LevelStatistics]) -> Iterator[Metric]:
    """Yields the Bloom filter metrics. Levels without lookups of missing keys have no rate."""
    rate = GaugeMetricFamily(
        "meridian_bloom_false_positive_rate",
        "Rate of false positives of Bloom filters for missing keys, since the start.",
        labels=("level",),
    )
    probes = CounterMetricFamily(
        "meridian_bloom_probes_total",
        "Lookups of missing keys in Bloom filters, by result (negative, false_positive).",
        labels=("level", "result"),
    )
    for level in levels:
        label = str(level.level)
        false = level.bloom_false_positives
        absent = false + level.bloom_negatives
        if absent:
            rate.add_metric((label,), false / absent)
        probes.add_metric((label, "negative"), level.bloom_negatives)
        probes.add_metric((label, "false_positive"), false)
    yield rate
    yield probes


def _tables(levels: Sequence[LevelStatistics]) -> Iterator[Metric]:
    rows: tuple[tuple[str, str, Callable[[LevelStatistics], int]], ...] = (
        ("meridian_tables", "Tables on disk by level.", lambda level: level.tables),
        ("meridian_table_bytes", "Size of the tables by level.", lambda level: level.bytes),
        (
            "meridian_table_entries",
            "Records in the tables by level, including deleted and overwritten ones.",
            lambda level: level.entries,
        ),
    )
    for name, documentation, read in rows:
        family = GaugeMetricFamily(name, documentation, labels=("level",))
        for level in levels:
            family.add_metric((str(level.level),), read(level))
        yield family


def _damaged_tables(storage: StorageStatistics) -> Metric:
    family = GaugeMetricFamily(
        "meridian_damaged_table",
        "1 for each table with an unreadable part. Commands that need it fail.",
        labels=("file",),
    )
    for name in storage.damaged_tables:
        family.add_metric((name,), 1)
    return family


def _databases(server: ServerStatistics) -> Iterator[Metric]:
    keys = GaugeMetricFamily(
        "meridian_keys",
        "Keys by database, including expired ones until their deletion is logged.",
        labels=("database",),
    )
    expiring = GaugeMetricFamily(
        "meridian_expiring_keys", "Keys with an expiry, by database.", labels=("database",)
    )
    for database in server.databases:
        label = (str(database.index),)
        keys.add_metric(label, database.keys)
        expiring.add_metric(label, database.expiring)
    yield keys
    yield expiring


def _error_replies(server: ServerStatistics) -> Metric:
    family = CounterMetricFamily(
        "meridian_error_replies_total",
        "Error replies by their first word.",
        labels=("code",),
    )
    for code, count in server.errors_by_code.items():
        family.add_metric((code,), count)
    return family


def _build(server: ServerStatistics) -> Metric:
    family = GaugeMetricFamily(
        "meridian_build_info",
        "Always 1. The labels give the version of Meridian and the compatible version of Redis.",
        labels=("version", "redis_version"),
    )
    family.add_metric((server.version, server.redis_version), 1)
    return family
