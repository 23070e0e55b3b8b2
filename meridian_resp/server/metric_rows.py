"""Metrics without labels: one row each, with its name, kind, description and source."""

import enum
from collections.abc import Callable
from typing import Final

from attrs import frozen
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from meridian_resp.session.statistics import ServerStatistics
from storage import StorageStatistics


class MetricKind(enum.Enum):
    COUNTER = "counter"
    GAUGE = "gauge"


@frozen
class MetricRow[Source]:
    """A metric. The name of a counter ends in `_total`; units are seconds and bytes."""

    name: str
    kind: MetricKind
    documentation: str
    read: Callable[[Source], float]

    def family(self, source: Source) -> Metric:
        """Returns the metric with its current value."""
        value = self.read(source)
        if self.kind is MetricKind.COUNTER:
            return CounterMetricFamily(self.name, self.documentation, value=value)
        return GaugeMetricFamily(self.name, self.documentation, value=value)


_COUNTER: Final = MetricKind.COUNTER
_GAUGE: Final = MetricKind.GAUGE
_Server = MetricRow[ServerStatistics]
_Storage = MetricRow[StorageStatistics]

SERVER_ROWS: Final[tuple[MetricRow[ServerStatistics], ...]] = (
    _Server(
        "meridian_replicas_stale_total",
        _COUNTER,
        "Times that a replica fell out of sync in a partition that this node leads.",
        lambda server: server.replicas_stale,
    ),
    _Server(
        "meridian_replicas_repaired_total",
        _COUNTER,
        "Copies on this node that were replaced because they were damaged or differed.",
        lambda server: server.replicas_repaired,
    ),
    _Server(
        "meridian_partitions_compared_total",
        _COUNTER,
        "Times that this node has compared the copies of a partition that it leads.",
        lambda server: server.partitions_compared,
    ),
    _Server(
        "meridian_partitions_led",
        _GAUGE,
        "Partitions that this node leads.",
        lambda server: server.partitions_led,
    ),
    _Server(
        "meridian_partitions_without_leader",
        _GAUGE,
        "Partitions whose leader this node cannot reach, or whose leader cannot commit.",
        lambda server: server.partitions_without_leader,
    ),
    _Server(
        "meridian_partitions_under_replicated",
        _GAUGE,
        "Partitions that have a leader and at least one out-of-sync replica, as seen by this"
        " node.",
        lambda server: server.partitions_under_replicated,
    ),
    _Server(
        "meridian_uptime_seconds",
        _GAUGE,
        "Time since the start.",
        lambda server: server.uptime_s,
    ),
    _Server(
        "meridian_disk_free_bytes",
        _GAUGE,
        "Free space of the file system with the data directory.",
        lambda server: server.disk_free_bytes,
    ),
    _Server(
        "meridian_disk_size_bytes",
        _GAUGE,
        "Size of the file system with the data directory, 0 if it cannot be read.",
        lambda server: server.disk_size_bytes,
    ),
    _Server(
        "meridian_connected_clients",
        _GAUGE,
        "Open client connections.",
        lambda server: server.connected_clients,
    ),
    _Server(
        "meridian_primary_link_down",
        _GAUGE,
        "1 on a replica that is not connected to its primary, or that is loading a snapshot.",
        lambda server: server.is_primary_link_down,
    ),
    _Server(
        "meridian_tls_certificate_remaining_seconds",
        _GAUGE,
        "Time until tls-cert-file expires; +Inf if it is not in use.",
        lambda server: server.certificate_remaining_s,
    ),
    _Server(
        "meridian_clients_max",
        _GAUGE,
        "Maximum number of client connections: maxclients, or less for lack of open files.",
        lambda server: server.clients_max,
    ),
    _Server(
        "meridian_blocked_clients",
        _GAUGE,
        "Clients with a blocking command.",
        lambda server: server.blocked_clients,
    ),
    _Server(
        "meridian_monitor_clients",
        _GAUGE,
        "Clients that use MONITOR.",
        lambda server: server.monitor_clients,
    ),
    _Server(
        "meridian_connections_accepted_total",
        _COUNTER,
        "Accepted client connections.",
        lambda server: server.connections_accepted,
    ),
    _Server(
        "meridian_connections_rejected_total",
        _COUNTER,
        "Client connections refused because of maxclients or protected-mode.",
        lambda server: server.connections_rejected,
    ),
    _Server(
        "meridian_connections_overflowed_total",
        _COUNTER,
        "Client connections closed because unsent output exceeded client-output-buffer-limit.",
        lambda server: server.connections_overflowed,
    ),
    _Server(
        "meridian_received_bytes_total",
        _COUNTER,
        "Bytes read from clients.",
        lambda server: server.input_bytes,
    ),
    _Server(
        "meridian_sent_bytes_total",
        _COUNTER,
        "Bytes sent to clients.",
        lambda server: server.output_bytes,
    ),
    _Server(
        "meridian_ticks_total",
        _COUNTER,
        "Ticks of the reactor. The requests of a tick share one write to the log.",
        lambda server: server.ticks,
    ),
    _Server(
        "meridian_keyspace_hits_total",
        _COUNTER,
        "Lookups of existing keys.",
        lambda server: server.keyspace_hits,
    ),
    _Server(
        "meridian_keyspace_misses_total",
        _COUNTER,
        "Lookups of missing keys.",
        lambda server: server.keyspace_misses,
    ),
    _Server(
        "meridian_expired_keys_total",
        _COUNTER,
        "Keys deleted because they have expired.",
        lambda server: server.keys_expired,
    ),
    _Server(
        "meridian_expired_fields_total",
        _COUNTER,
        "Fields of hashes deleted because they have expired.",
        lambda server: server.fields_expired,
    ),
    _Server(
        "meridian_expiry_seconds_total",
        _COUNTER,
        "Time spent searching for expired keys.",
        lambda server: server.expiry_seconds,
    ),
    _Server(
        "meridian_changes_total",
        _COUNTER,
        "Changes of keys.",
        lambda server: server.changes,
    ),
    _Server(
        "meridian_value_cache_bytes",
        _GAUGE,
        "Estimated memory of cached values.",
        lambda server: server.cache_bytes,
    ),
    _Server(
        "meridian_value_cache_bytes_max",
        _GAUGE,
        "Limit of the memory for cached values (cache-size-mb).",
        lambda server: server.cache_bytes_max,
    ),
    _Server(
        "meridian_value_cache_evictions_total",
        _COUNTER,
        "Values evicted from the cache. They stay in storage.",
        lambda server: server.keys_evicted,
    ),
    _Server(
        "meridian_slow_commands_total",
        _COUNTER,
        "Commands recorded by SLOWLOG.",
        lambda server: server.slow_commands,
    ),
)

STORAGE_ROWS: Final[tuple[MetricRow[StorageStatistics], ...]] = (
    _Storage(
        "meridian_wal_size_bytes",
        _GAUGE,
        "Used bytes of the open segment of the write-ahead log.",
        lambda storage: storage.wal_size_bytes,
    ),
    _Storage(
        "meridian_wal_segments",
        _GAUGE,
        "Segments of the write-ahead log that are not flushed yet, including the open one.",
        lambda storage: storage.wal_segments,
    ),
    _Storage(
        "meridian_wal_appended_bytes_total",
        _COUNTER,
        "Bytes appended to the write-ahead log.",
        lambda storage: storage.appended_offset,
    ),
    _Storage(
        "meridian_wal_unsynced_bytes",
        _GAUGE,
        "Bytes of the write-ahead log that are not known to be durable yet.",
        lambda storage: storage.appended_offset - storage.synced_offset,
    ),
    _Storage(
        "meridian_wal_syncs_total",
        _COUNTER,
        "Syncs of the write-ahead log.",
        lambda storage: storage.syncs,
    ),
    _Storage(
        "meridian_wal_sync_failures_total",
        _COUNTER,
        "Failed syncs of the write-ahead log.",
        lambda storage: storage.sync_failures,
    ),
    _Storage(
        "meridian_wal_archive_waiting",
        _GAUGE,
        "Log segments that could not be archived yet. If there are any, check the archive"
        " directory.",
        lambda storage: storage.archive_waiting,
    ),
    _Storage(
        "meridian_wal_archive_failures_total",
        _COUNTER,
        "Failed attempts to archive a log segment.",
        lambda storage: storage.archive_failures,
    ),
    _Storage(
        "meridian_wal_archive_dropped_total",
        _COUNTER,
        "Log segments deleted without an archived copy, because too many were waiting.",
        lambda storage: storage.archive_dropped,
    ),
    _Storage(
        "meridian_memtable_bytes",
        _GAUGE,
        "Estimated memory of the open memtable.",
        lambda storage: storage.memtable_bytes,
    ),
    _Storage(
        "meridian_memtable_entries",
        _GAUGE,
        "Records in the open memtable.",
        lambda storage: storage.memtable_entries,
    ),
    _Storage(
        "meridian_sealed_memtables",
        _GAUGE,
        "Memtables that wait for a flush. Up to two may be delayed to flush them together.",
        lambda storage: storage.sealed_memtables,
    ),
    _Storage(
        "meridian_sealed_memtable_bytes",
        _GAUGE,
        "Estimated memory of memtables that wait for a flush.",
        lambda storage: storage.sealed_bytes,
    ),
    _Storage(
        "meridian_flushes_total",
        _COUNTER,
        "Flushes of memtables.",
        lambda storage: storage.flushes,
    ),
    _Storage(
        "meridian_flush_failures_total",
        _COUNTER,
        "Failed flushes of memtables.",
        lambda storage: storage.flush_failures,
    ),
    _Storage(
        "meridian_last_flush_duration_seconds",
        _GAUGE,
        "Duration of the last flush.",
        lambda storage: storage.last_flush_seconds,
    ),
    _Storage(
        "meridian_last_flush_timestamp_seconds",
        _GAUGE,
        "Unix time of the last flush, or of the start if there was none.",
        lambda storage: storage.last_flush_unix_ms / 1000,
    ),
    _Storage(
        "meridian_compactions_total",
        _COUNTER,
        "Completed compactions.",
        lambda storage: storage.compactions,
    ),
    _Storage(
        "meridian_compaction_failures_total",
        _COUNTER,
        "Failed compactions.",
        lambda storage: storage.compaction_failures,
    ),
    _Storage(
        "meridian_background_jobs",
        _GAUGE,
        "Running flushes and compactions.",
        lambda storage: storage.background_jobs,
    ),
    _Storage(
        "meridian_block_cache_bytes",
        _GAUGE,
        "Memory of cached table blocks.",
        lambda storage: storage.cache_bytes,
    ),
    _Storage(
        "meridian_block_cache_misses_total",
        _COUNTER,
        "Table blocks that were not cached.",
        lambda storage: storage.cache_misses,
    ),
    _Storage(
        "meridian_degraded_tables",
        _GAUGE,
        "Tables with a damaged filter or index. Reads are slower, but no data is lost.",
        lambda storage: storage.degraded_tables,
    ),
    _Storage(
        "meridian_writes_refused",
        _GAUGE,
        "1 while writes are refused (disk full or almost full, I/O error), else 0.",
        lambda storage: storage.refusal is not None,
    ),
    _Storage(
        "meridian_write_delay_seconds",
        _GAUGE,
        "Time for which back-pressure delays writers in each tick.",
        lambda storage: storage.delay_s,
    ),
    _Storage(
        "meridian_recovery_seconds",
        _GAUGE,
        "Duration of the recovery at startup.",
        lambda storage: storage.recovery_seconds,
    ),
    _Storage(
        "meridian_recovered_batches",
        _GAUGE,
        "Batches replayed from the write-ahead log at startup.",
        lambda storage: storage.recovered_batches,
    ),
)
