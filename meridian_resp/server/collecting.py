"""Collects the statistics of the server from its parts."""

import os
import shutil
from collections.abc import Mapping
from typing import TYPE_CHECKING

from attrs import evolve, frozen

from meridian_resp import REDIS_VERSION, __version__
from meridian_resp.errors import CommandError
from meridian_resp.session.runnable import Runnable
from meridian_resp.session.statistics import (
    CommandStatistics,
    DatabaseStatistics,
    ServerStatistics,
)

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.scripting.function_libraries import FunctionLibraries
    from meridian_resp.scripting.scripts import Scripts
    from meridian_resp.search.service import Search
    from meridian_resp.server.accounting import Accounting
    from meridian_resp.server.cluster_serving import ClusterServing
    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.expiry import Expiry
    from meridian_resp.server.io import Io
    from meridian_resp.server.output import Output
    from meridian_resp.server.reactor import Reactor
    from meridian_resp.server.saving import Saving
    from meridian_resp.server.sessions import Sessions
    from meridian_resp.server.tls_contexts import TlsContextSource
    from meridian_resp.server.turns import Turns
    from meridian_resp.session.cluster_port import ReplicationStatus
    from meridian_resp.session.primary_port import LinkStatus
    from meridian_resp.session.pubsub import PubSub
    from meridian_resp.session.runnable import Runnables
    from meridian_resp.session.slow_log import SlowLog
    from meridian_resp.session.statistics import Rates
    from meridian_resp.session.tracking import Tracking


@frozen
class StatisticsSources:
    """The parts of a node that statistics are read from."""

    run_id: str
    started_at_s: float
    io: Io
    settings: Settings
    keyspace: Keyspace
    registry: Sessions
    reactor: Reactor
    rates: Rates
    runnables: Runnables
    conditions: Conditions
    turns: Turns
    output: Output
    accounting: Accounting
    expiry: Expiry
    pubsub: PubSub
    tracking: Tracking
    scripts: Scripts
    functions: FunctionLibraries
    search: Search
    saving: Saving
    slow_log: SlowLog
    tls_contexts: TlsContextSource
    link: LinkStatus | None
    serving: ClusterServing | None


def collect_statistics(
    node: StatisticsSources, status: ReplicationStatus | None
) -> ServerStatistics:
    statistics = _with_functions(_with_tracking(_counters(node), node.tracking), node.functions)
    statistics = evolve(
        statistics,
        indexes=node.search.count(),
        index_bytes=node.search.size_bytes,
        is_primary_link_down=node.link is not None and not node.link.is_up,
        certificate_remaining_s=node.tls_contexts.remaining_s(),
    )
    return _with_replication(_with_disk(statistics, node.settings.dir), node, status)


def _with_tracking(statistics: ServerStatistics, tracking: Tracking) -> ServerStatistics:
    return evolve(
        statistics,
        tracking_clients=len(tracking.clients),
        tracking_keys=tracking.table.key_count,
        tracking_items=tracking.table.item_count,
        tracking_prefixes=len(tracking.by_prefix),
    )


def _with_functions(statistics: ServerStatistics, source: FunctionLibraries) -> ServerStatistics:
    try:
        libraries, functions = source.counts()
    except CommandError:  # no cluster map yet, or a stored library does not load
        return statistics
    size = source.catalog.memory_bytes
    return evolve(statistics, libraries=libraries, functions=functions, function_bytes=size)


def _counters(node: StatisticsSources) -> ServerStatistics:
    level = node.settings.consistency_default.value
    counters = node.keyspace.counters
    registry, sessions = node.registry, list(node.registry.all())
    resident, peak = _memory_bytes()
    commands_per_s, input_per_s, output_per_s = node.rates.per_second() or (None, 0.0, 0.0)
    commands = node.runnables.by_full_name.values()
    return ServerStatistics(
        version=__version__,
        redis_version=REDIS_VERSION,
        run_id=node.run_id,
        process_id=os.getpid(),
        started_at_s=node.started_at_s,
        uptime_s=node.io.wall_ms() / 1000 - node.started_at_s,
        consistency_default=level,
        connected_clients=len(sessions),
        clients_max=node.registry.limit.clients_max(),
        blocked_clients=sum(session.is_held_up for session in sessions),
        monitor_clients=len(node.conditions.monitors),
        connections_accepted=registry.accepted_count,
        connections_rejected=registry.rejected_count,
        connections_overflowed=node.output.overflow_count,
        input_bytes=node.turns.input_bytes,
        output_bytes=node.output.total_bytes,
        commands_processed=node.accounting.total_calls,
        ticks=node.reactor.ticks,
        commands_per_s=commands_per_s,
        input_bytes_per_s=input_per_s,
        output_bytes_per_s=output_per_s,
        keyspace_hits=counters.hits,
        keyspace_misses=counters.misses,
        keys_expired=counters.expired_keys,
        fields_expired=counters.expired_fields,
        keys_evicted=counters.evicted_keys,
        keys_deleted=counters.deleted_keys,
        keys_freed=counters.freed_keys,
        keys_pending_free=sum([sum(map(len, shards)) for shards in node.keyspace.state.garbage]),
        expiry_seconds=node.expiry.spent_s,
        channels=len(node.pubsub.channels.subscribers),
        patterns=len(node.pubsub.patterns.subscribers),
        shard_channels=len(node.pubsub.shard_channels.subscribers),
        scripts=len(node.scripts),
        lua_bytes=node.scripts.memory_bytes,
        changes=node.keyspace.state.changes,
        changes_since_save=node.keyspace.state.changes - node.saving.changes_at_last,
        cache_bytes=node.keyspace.state.cache_bytes,
        cache_bytes_max=node.keyspace.cache_bytes_max,
        resident_bytes=resident,
        resident_bytes_peak=peak,
        databases=tuple(map(_of_database, node.keyspace.databases)),
        commands=tuple(
            _of_command(command, level)
            for command in commands
            if command.calls or command.rejected
        ),
        errors_by_code=dict(node.accounting.errors_by_code),
        read_failures=node.accounting.read_failures,
        last_read_failure=node.accounting.last_read_failure,
        slow_commands=node.slow_log.total,
    )


def _with_replication(
    statistics: ServerStatistics, node: StatisticsSources, status: ReplicationStatus | None
) -> ServerStatistics:
    if status is None or node.serving is None:
        return statistics
    return evolve(
        statistics,
        replicas_stale=node.serving.replicas.core.state.stale_total,
        replicas_repaired=node.serving.replicas.transfers.repaired,
        partitions_compared=node.serving.replicas.transfers.repairs.compared,
        partitions_led=len(node.serving.replicas.served),
        partitions_without_leader=len(status.unavailable),
        partitions_under_replicated=len(status.degraded),
    )


def _of_database(database: Database) -> DatabaseStatistics:
    return DatabaseStatistics(
        index=database.index,
        keys=database.count,
        expiring=database.expiring,
        cache_bytes=database.cache_bytes,
    )


def _of_command(command: Runnable, default_level: str) -> CommandStatistics:
    """Returns the statistics of a command. Calls without a level count as `default_level`."""
    chosen: Mapping[str, int] = command.calls_at_level
    calls = dict(chosen)
    rest = command.calls - sum(chosen.values())
    calls[default_level] = calls.get(default_level, 0) + rest
    return CommandStatistics(
        name=command.name,
        calls_by_consistency=calls,
        errors=command.errors,
        errors_by_consistency=dict(command.errors_at_level),
        rejected=command.rejected,
        usec=command.usec,
        duration_buckets=tuple(command.duration_buckets),
        duration_sum=command.duration_sum_s,
    )


def _with_disk(statistics: ServerStatistics, directory: str) -> ServerStatistics:
    try:
        usage = shutil.disk_usage(directory)
    except OSError:
        return statistics
    return evolve(statistics, disk_free_bytes=usage.free, disk_size_bytes=usage.total)


def _memory_bytes() -> tuple[int, int]:
    """Returns (resident, peak resident) bytes of this process; 0 if unknown."""
    resident = peak = 0
    try:
        with open("/proc/self/status", encoding="ascii") as lines:
            for line in lines:
                if line.startswith("VmRSS:"):
                    resident = int(line.split()[1]) * 1024
                elif line.startswith("VmHWM:"):
                    peak = int(line.split()[1]) * 1024
    except OSError:
        return 0, 0
    return resident, peak
