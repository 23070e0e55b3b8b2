"""Statistics of the server, for INFO, `/metrics`, `/status` and tools.

Counters are plain integers in the objects that count. These frozen objects are created from them
on demand, so the hot path needs no metrics library. Counters begin at the start of the process or
at the last CONFIG RESETSTAT.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

import attrs
from attrs import field, frozen

#: Upper bounds of the buckets of the duration histogram, in seconds.
DURATION_BOUNDS_S: Final = (
    0.00001, 0.000025, 0.00005, 0.0001, 0.00025, 0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05,
    0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0,
)  # fmt: skip


@frozen(kw_only=True)
class CommandStatistics:
    """Statistics of one command or subcommand.

    Attributes:
        name: in lower case; `container|name` for a subcommand.
        calls_by_consistency: number of executed calls, including failed ones, by consistency
            level.
        errors: number of executed calls that returned an error.
        errors_by_consistency: errors by consistency level. Errors without a known level count for
            the default level.
        rejected: number of calls refused before execution (arity, authentication, refused writes).
        usec: execution time in microseconds.
        duration_buckets: number of calls per bucket of `DURATION_BOUNDS_S`, not
            cumulative. The last bucket has no upper bound.
        duration_sum: total of these durations in seconds.
    """

    name: str
    calls_by_consistency: Mapping[str, int] = field(factory=dict)
    errors: int = 0
    errors_by_consistency: Mapping[str, int] = field(factory=dict)
    rejected: int = 0
    usec: float = 0.0
    duration_buckets: Sequence[int] = ()
    duration_sum: float = 0.0

    @property
    def calls(self) -> int:
        """Number of executed calls at all levels."""
        return sum(self.calls_by_consistency.values())


@frozen(kw_only=True)
class DatabaseStatistics:
    """Statistics of one database.

    Attributes:
        index: database number.
        keys: number of keys, including expired ones until their deletion is logged.
        expiring: number of keys with an expiry.
        ttl_ms_average: average time to live in milliseconds, 0 if it was not estimated.
        cache_bytes: estimated memory of its cached values.
    """

    index: int
    keys: int = 0
    expiring: int = 0
    ttl_ms_average: int = 0
    cache_bytes: int = 0


@frozen(kw_only=True)
class StreamStatistics:
    """The stream for replicas. `History` in transfer/history.py explains the ids and offsets."""

    identifier: str = ""
    offset: int = 0
    former_identifier: str = ""
    former_offset: int = 0
    has_backlog: bool = False
    backlog_bytes: int = 0
    full_syncs: int = 0
    partial_syncs: int = 0
    refused_partial_syncs: int = 0


@frozen(kw_only=True)
class ServerStatistics:
    """Statistics of a server.

    Attributes:
        version: version of Meridian.
        redis_version: version of Redis that it is compatible with.
        run_id: 40 hexadecimal digits, new at each start.
        process_id: process id.
        started_at_s: Unix time of the start, in seconds.
        uptime_s: seconds since the start.
        consistency_default: level of requests that name none.
        connected_clients, clients_max: number of connected clients and its limit.
        blocked_clients: number of clients whose command waits.
        monitor_clients: number of clients that use MONITOR.
        connections_accepted, connections_rejected: number of accepted and refused connections.
        connections_overflowed: number of those closed for `client-output-buffer-limit`.
        input_bytes, output_bytes: bytes received from and sent to clients.
        commands_processed: number of executed commands.
        commands_per_s: recent number of commands per second; None if it was not sampled.
        input_bytes_per_s, output_bytes_per_s: recent bytes per second from and to clients.
        ticks: number of ticks of the reactor.
        keyspace_hits, keyspace_misses: number of lookups of existing and missing keys.
        keys_expired, fields_expired: keys, and fields of hashes, deleted because they expired.
        keys_freed, keys_pending_free: cached values of flushed databases that were freed, and that
            remain to be freed.
        keys_evicted: number of values evicted from the cache. They stay in storage.
        keys_deleted: number of keys deleted because of `maxmemory`.
        expiry_seconds: time spent in the active expiry cycle.
        channels, patterns, shard_channels: number of channels, patterns and shard channels with
            subscribers.
        tracking_keys, tracking_items: keys in the tracking table, and their clients.
        scripts, lua_bytes: number of stored scripts, and memory of Lua.
        indexes, index_bytes: number of search indexes, and their estimated memory.
        libraries, functions, function_bytes: number of function libraries, number of their
            functions, and their memory.
        changes, changes_since_save: number of applied effects, in total and since the last
            requested flush.
        cache_bytes, cache_bytes_max: estimated memory of cached values and its limit.
        resident_bytes, resident_bytes_peak: resident memory of the process and its maximum, 0 if
            unknown.
        disk_free_bytes, disk_size_bytes: of the file system with the data, 0 if unknown.
        databases: all databases, or those with keys.
        commands: commands called or rejected at least once.
        duration_bounds_s: upper bounds of the buckets of command durations, in seconds.
        errors_by_code: number of error replies by their first word.
        read_failures, last_read_failure: number of commands that failed because data could not be
            read, and the last error.
        slow_commands: number of commands recorded by SLOWLOG.
        is_primary_link_down: this server is a replica, and does not follow its primary now.
        certificate_remaining_s: time until `tls-cert-file` expires; infinite if it is not in use.
        replicas_stale: how often a follower of this node got out of sync.
        partitions_led, partitions_without_leader, partitions_under_replicated: as far as this node
            knows; 0 without a cluster.
    """

    version: str
    redis_version: str = ""
    run_id: str = ""
    process_id: int = 0
    started_at_s: float = 0.0
    uptime_s: float = 0.0
    consistency_default: str = "QUORUM"
    connected_clients: int = 0
    clients_max: int = 0
    blocked_clients: int = 0
    monitor_clients: int = 0
    connections_accepted: int = 0
    connections_rejected: int = 0
    connections_overflowed: int = 0
    input_bytes: int = 0
    output_bytes: int = 0
    commands_processed: int = 0
    commands_per_s: float | None = None
    input_bytes_per_s: float = 0.0
    output_bytes_per_s: float = 0.0
    ticks: int = 0
    scripts: int = 0
    lua_bytes: int = 0
    indexes: int = 0
    index_bytes: int = 0
    libraries: int = 0
    functions: int = 0
    function_bytes: int = 0
    keyspace_hits: int = 0
    keyspace_misses: int = 0
    keys_expired: int = 0
    fields_expired: int = 0
    keys_evicted: int = 0
    keys_deleted: int = 0
    keys_freed: int = 0
    keys_pending_free: int = 0
    expiry_seconds: float = 0.0
    channels: int = 0
    patterns: int = 0
    shard_channels: int = 0
    tracking_clients: int = 0
    tracking_keys: int = 0
    tracking_items: int = 0
    tracking_prefixes: int = 0
    changes: int = 0
    changes_since_save: int = 0
    cache_bytes: int = 0
    cache_bytes_max: int = 0
    resident_bytes: int = 0
    resident_bytes_peak: int = 0
    disk_free_bytes: int = 0
    disk_size_bytes: int = 0
    databases: tuple[DatabaseStatistics, ...] = ()
    commands: tuple[CommandStatistics, ...] = ()
    duration_bounds_s: Sequence[float] = DURATION_BOUNDS_S
    errors_by_code: Mapping[str, int] = field(factory=dict)
    read_failures: int = 0
    last_read_failure: str = ""
    slow_commands: int = 0
    is_primary_link_down: bool = False
    certificate_remaining_s: float = math.inf
    replicas_stale: int = 0
    replicas_repaired: int = 0
    partitions_compared: int = 0
    partitions_led: int = 0
    partitions_without_leader: int = 0
    partitions_under_replicated: int = 0


SAMPLES_MAX: Final = 17


@attrs.frozen
class RateSample:
    """Counters at one time of a monotonic clock."""

    at_s: float
    commands: int
    input_bytes: int
    output_bytes: int


class Rates:
    """Commands and bytes per second."""

    def __init__(self) -> None:
        self._samples: deque[RateSample] = deque(maxlen=SAMPLES_MAX)

    def sample(self, now_s: float, commands: int, input_bytes: int, output_bytes: int) -> None:
        """Adds a sample. If the counters have decreased (CONFIG RESETSTAT), older samples are
        dropped.
        """
        if self._samples and commands < self._samples[-1].commands:
            self._samples.clear()
        self._samples.append(RateSample(now_s, commands, input_bytes, output_bytes))

    def per_second(self) -> tuple[float, float, float] | None:
        """Returns (commands, input bytes, output bytes) per second; None before two samples."""
        if len(self._samples) < 2:
            return None
        oldest, newest = self._samples[0], self._samples[-1]
        span_s = newest.at_s - oldest.at_s
        if span_s <= 0:
            return None
        return (
            (newest.commands - oldest.commands) / span_s,
            max(newest.input_bytes - oldest.input_bytes, 0) / span_s,
            max(newest.output_bytes - oldest.output_bytes, 0) / span_s,
        )
