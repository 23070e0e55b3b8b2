"""INFO: information and statistics about the server."""

import itertools
import os
import resource
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp import REDIS_VERSION, __version__
from meridian_resp.commands.arguments import shown
from meridian_resp.commands.server.modules import BUILT_IN
from meridian_resp.commands.server.server import replicas_of
from meridian_resp.config.choices import Supervision
from meridian_resp.protocol.replies import Reply, Verbatim
from meridian_resp.session.handlers import command
from meridian_resp.session.primary_port import LinkState, LinkStatus
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.statistics import StreamStatistics

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import ReplicaState
    from meridian_resp.session.statistics import CommandStatistics, ServerStatistics
    from storage import StorageStatistics


@command(
    "INFO", arity=-1, flags=Flag.LOADING | Flag.STALE, group=Group.SERVER, since="1.0.0",
    summary="Properties and statistics of the server.", complexity="O(1)",
    categories=["@dangerous"],
    tips=["nondeterministic_output", "request_policy:all_shards", "response_policy:special"],
    history=[("7.0.0", "Several sections in one call.")],
    arguments=[Argument("section", optional=True, multiple=True)],
)  # fmt: skip
def info(context: Context, arguments: list[bytes]) -> Reply:
    """INFO [section ...]; a section that does not exist is empty."""
    sections = sections_named(shown(word) for word in arguments[1:])
    text = information_text(gather(context), sections)
    return Verbatim(text.encode("utf-8", "surrogateescape"))


def gather(context: Context) -> InfoState:
    """Collects the data for INFO."""
    server = context.server
    system = os.uname()
    return InfoState(
        now_ms=context.now_ms,
        settings=context.settings,
        server=server.statistics(),
        storage=server.storage_statistics(),
        process=process_figures(),
        last_save=server.last_save(),
        is_saving=server.is_saving(),
        is_supervised=(
            context.settings.supervised is not Supervision.NO and "NOTIFY_SOCKET" in os.environ
        ),
        system=f"{system.sysname} {system.release} {system.machine}",
        replicas=replicas_of(context),
        link=server.primary.status(),
        stream=server.redis_replicas.statistics(),
        monotonic_s=server.monotonic(),
        executable=str(Path(sys.argv[0]).absolute()),
    )


#: Names and values of a section, in order.
Fields = list[tuple[str, object]]

SECONDS_PER_DAY: Final = 86400


@attrs.frozen(kw_only=True)
class InfoState:
    """The data for INFO.

    `system` is the name of the operating system, and `executable` the path of the program.
    `last_save` is the Unix time of the last flush and whether it succeeded.
    """

    now_ms: int
    settings: Settings
    server: ServerStatistics
    storage: StorageStatistics
    process: ProcessFigures
    last_save: tuple[int, bool]
    is_saving: bool
    is_supervised: bool
    system: str
    executable: str
    replicas: Sequence[ReplicaState] = ()
    link: LinkStatus | None = None
    stream: StreamStatistics = attrs.Factory(StreamStatistics)
    monotonic_s: float = 0.0


def information_text(state: InfoState, sections: Sequence[str]) -> str:
    """Formats the named sections in the order of `SECTIONS`."""
    texts = []
    for name, (title, fields) in SECTIONS.items():
        if name in sections:
            lines = [f"{field}:{value}\r\n" for field, value in fields(state)]
            texts.append(f"# {title}\r\n{''.join(lines)}")
    return "\r\n".join(texts)


def human(size: int) -> str:
    """Formats a size with a unit: `1.13M`."""
    if size < 1024:
        return f"{size}B"
    value = float(size)
    for unit in "KMGTP":
        value /= 1024
        if value < 1024 or unit == "P":
            break
    return f"{value:.2f}{unit}"


def _server(state: InfoState) -> Fields:
    uptime_s = int(state.server.uptime_s)
    file = state.settings.config_file
    workers = (
        ("meridian_worker", state.settings.worker),
        ("meridian_workers", state.settings.workers),
    )
    return [
        ("redis_version", REDIS_VERSION),
        ("meridian_version", __version__),
        ("redis_mode", "cluster" if state.settings.cluster_enabled else "standalone"),
        ("os", state.system),
        ("arch_bits", 64),
        ("multiplexing_api", "epoll"),
        ("process_id", state.process.process_id),
        ("process_supervised", "systemd" if state.is_supervised else "no"),
        ("run_id", state.server.run_id),
        ("tcp_port", state.settings.port or state.settings.tls_port),
        ("server_time_usec", state.now_ms * 1000),
        ("uptime_in_seconds", uptime_s),
        ("uptime_in_days", uptime_s // SECONDS_PER_DAY),
        ("hz", state.settings.hz),
        ("configured_hz", state.settings.hz),
        ("executable", state.executable),
        ("config_file", "" if file is None else str(file)),
        ("io_threads_active", 0),
        *(workers if state.settings.worker else ()),
    ]


def _clients(state: InfoState) -> Fields:
    return [
        ("connected_clients", state.server.connected_clients),
        ("maxclients", state.settings.maxclients),
        ("blocked_clients", state.server.blocked_clients),
        ("tracking_clients", state.server.tracking_clients),
        ("meridian_monitor_clients", state.server.monitor_clients),
    ]


def _memory(state: InfoState) -> Fields:
    process, server, storage = state.process, state.server, state.storage
    resident, peak = process.resident_bytes, process.resident_bytes_peak
    limit = state.settings.share(state.settings.maxmemory_bytes)
    # With `maxmemory`, report the memory that it limits, because dashboards show the ratio.
    used = server.cache_bytes if limit else resident
    cached = server.cache_bytes + storage.cache_bytes
    buffered = storage.memtable_bytes + storage.sealed_bytes
    dataset = min(cached + buffered, used)
    return [
        ("used_memory", used),
        ("used_memory_human", human(used)),
        ("used_memory_rss", resident),
        ("used_memory_rss_human", human(resident)),
        ("used_memory_peak", peak),
        ("used_memory_peak_human", human(peak)),
        ("used_memory_peak_perc", f"{_percent(used, peak):.2f}%"),
        ("used_memory_overhead", used - dataset),
        ("used_memory_dataset", dataset),
        ("used_memory_dataset_perc", f"{_percent(dataset, used):.2f}%"),
        ("total_system_memory", process.machine_bytes),
        ("total_system_memory_human", human(process.machine_bytes)),
        ("used_memory_lua", server.lua_bytes),
        ("used_memory_vm_eval", server.lua_bytes),
        ("used_memory_lua_human", human(server.lua_bytes)),
        ("number_of_cached_scripts", server.scripts),
        ("number_of_functions", server.functions),
        ("number_of_libraries", server.libraries),
        ("used_memory_vm_functions", server.function_bytes),
        ("search_number_of_indexes", server.indexes),
        ("used_memory_search_indexes", server.index_bytes),
        ("maxmemory", limit),
        ("maxmemory_human", human(limit)),
        ("maxmemory_policy", state.settings.maxmemory_policy.value),
        # Used memory is measured as resident memory, so there is no fragmentation.
        ("mem_fragmentation_ratio", "1.00"),
        ("mem_fragmentation_bytes", 0),
        ("mem_allocator", "pymalloc"),
        ("active_defrag_running", 0),
        ("lazyfree_pending_objects", server.keys_pending_free),
        ("lazyfreed_objects", server.keys_freed),
        ("meridian_object_cache_bytes", server.cache_bytes),
        ("meridian_object_cache_bytes_max", server.cache_bytes_max),
        ("meridian_block_cache_bytes", storage.cache_bytes),
        ("meridian_memtable_bytes", buffered),
    ]


def _percent(part: int, whole: int) -> float:
    return 100 * part / whole if whole else 0.0


def _persistence(state: InfoState) -> Fields:
    """The `rdb_` fields describe flushes to tables, and the `aof_` fields the write-ahead log."""
    storage = state.storage
    last_save_s, was_good = state.last_save
    tables = sum([level.tables for level in storage.levels])
    table_bytes = sum([level.bytes for level in storage.levels])
    return [
        ("loading", int(state.link is not None and state.link.state is LinkState.LOADING)),
        ("async_loading", 0),
        ("rdb_changes_since_last_save", state.server.changes_since_save),
        ("rdb_bgsave_in_progress", int(state.is_saving)),
        ("rdb_last_save_time", last_save_s),
        ("rdb_last_bgsave_status", "ok" if was_good else "err"),
        ("rdb_saves", storage.flushes),
        ("aof_enabled", 1),
        ("aof_rewrite_in_progress", int(state.is_saving)),
        ("aof_rewrite_scheduled", 0),
        ("aof_last_bgrewrite_status", "ok" if was_good else "err"),
        ("aof_last_write_status", "ok" if storage.refusal is None else "err"),
        ("aof_current_size", storage.wal_size_bytes),
        ("meridian_read_failures", state.server.read_failures),
        ("meridian_last_read_failure", state.server.last_read_failure),
        ("meridian_damaged_tables", ",".join(storage.damaged_tables)),
        ("meridian_appendfsync", state.settings.appendfsync.value),
        ("meridian_wal_segments", storage.wal_segments),
        ("meridian_wal_unsynced_bytes", storage.appended_offset - storage.synced_offset),
        ("meridian_wal_archive_waiting", storage.archive_waiting),
        ("meridian_sealed_memtables", storage.sealed_memtables),
        ("meridian_tables", tables),
        ("meridian_table_bytes", table_bytes),
        ("meridian_flushes", storage.flushes),
        ("meridian_flush_failures", storage.flush_failures),
        ("meridian_compactions", storage.compactions),
        ("meridian_compaction_failures", storage.compaction_failures),
        ("meridian_background_jobs", storage.background_jobs),
        ("meridian_writes_refused", storage.refusal or ""),
    ]


def _stats(state: InfoState) -> Fields:
    server = state.server
    return [
        ("total_connections_received", server.connections_accepted),
        ("total_commands_processed", server.commands_processed),
        *_rates(server),
        ("total_net_input_bytes", server.input_bytes),
        ("total_net_output_bytes", server.output_bytes),
        ("rejected_connections", server.connections_rejected),
        ("sync_full", state.stream.full_syncs),
        ("sync_partial_ok", state.stream.partial_syncs),
        ("sync_partial_err", state.stream.refused_partial_syncs),
        ("expired_subkeys", server.fields_expired),
        ("expired_keys", server.keys_expired),
        ("expire_cycle_cpu_milliseconds", int(server.expiry_seconds * 1000)),
        # Only keys deleted because of `maxmemory`, not values dropped from the cache.
        ("evicted_keys", state.server.keys_deleted),
        ("evicted_clients", 0),
        ("keyspace_hits", server.keyspace_hits),
        ("keyspace_misses", server.keyspace_misses),
        ("pubsub_channels", server.channels),
        ("pubsub_patterns", server.patterns),
        ("pubsubshard_channels", server.shard_channels),
        ("latest_fork_usec", 0),
        ("total_forks", 0),
        ("migrate_cached_sockets", 0),
        ("tracking_total_keys", server.tracking_keys),
        ("tracking_total_items", server.tracking_items),
        ("tracking_total_prefixes", server.tracking_prefixes),
        ("total_error_replies", sum(server.errors_by_code.values())),
        ("client_output_buffer_limit_disconnections", server.connections_overflowed),
        ("meridian_cache_evictions", server.keys_evicted),
        ("meridian_ticks", server.ticks),
    ]


def _rates(server: ServerStatistics) -> Fields:
    """Recent operations and kilobytes per second; 0 before the first sample."""
    return [
        ("instantaneous_ops_per_sec", round(server.commands_per_s or 0.0)),
        ("instantaneous_input_kbps", f"{server.input_bytes_per_s / 1024:.2f}"),
        ("instantaneous_output_kbps", f"{server.output_bytes_per_s / 1024:.2f}"),
    ]


def _replication(state: InfoState) -> Fields:
    replicas = [
        (
            f"slave{index}",
            f"ip={one.host},port={one.port},state={'online' if one.is_online else 'send_bulk'},"
            f"offset={one.offset},lag={int(state.monotonic_s - one.acknowledged_at_s)}",
        )
        for index, one in enumerate(state.replicas)
    ]
    link, stream = state.link, state.stream
    first_offset = stream.offset - stream.backlog_bytes + 1
    return [
        ("role", "master" if link is None else "slave"),
        *(() if link is None else _link(link, state.settings)),
        ("connected_slaves", len(replicas)),
        *replicas,
        ("master_failover_state", "no-failover"),
        ("master_replid", (link and link.history) or stream.identifier),
        ("master_replid2", stream.former_identifier or "0" * 40),
        ("master_repl_offset", stream.offset if link is None else link.offset),
        ("second_repl_offset", stream.former_offset + 1 if stream.former_identifier else -1),
        ("repl_backlog_active", int(stream.has_backlog)),
        ("repl_backlog_size", state.settings.repl_backlog_size_bytes),
        ("repl_backlog_first_byte_offset", first_offset if stream.has_backlog else 0),
        ("repl_backlog_histlen", stream.backlog_bytes),
    ]


def _link(link: LinkStatus, settings: Settings) -> Fields:
    is_up = link.is_up
    is_syncing = link.state in (LinkState.SYNC, LinkState.LOADING)
    transfer: Fields = [
        ("master_sync_total_bytes", link.snapshot_bytes),
        ("master_sync_read_bytes", link.downloaded_bytes),
        ("master_sync_left_bytes", link.snapshot_bytes - link.downloaded_bytes),
        ("master_sync_perc", f"{_percent(link.downloaded_bytes, link.snapshot_bytes):.2f}"),
        ("master_sync_last_io_seconds_ago", link.silent_s),
    ]
    return [
        ("master_host", link.primary.host),
        ("master_port", link.primary.port),
        ("master_link_status", "up" if is_up else "down"),
        ("master_last_io_seconds_ago", link.silent_s if is_up else -1),
        ("master_sync_in_progress", int(is_syncing)),
        ("slave_read_repl_offset", link.received_offset),
        ("slave_repl_offset", link.offset),
        *(transfer if is_syncing else ()),
        *(() if is_up else [("master_link_down_since_seconds", link.down_s)]),
        ("slave_priority", link.priority),
        ("slave_read_only", int(settings.replica_read_only)),
        ("replica_announced", int(link.is_announced)),
        ("meridian_link_error", link.problem),
    ]


def _cpu(state: InfoState) -> Fields:
    process = state.process
    return [
        ("used_cpu_sys", f"{process.system_s:.6f}"),
        ("used_cpu_user", f"{process.user_s:.6f}"),
        ("used_cpu_sys_children", f"{process.system_children_s:.6f}"),
        ("used_cpu_user_children", f"{process.user_children_s:.6f}"),
    ]


def _modules(state: InfoState) -> Fields:
    rest = "api=1,filters=0,usedby=[],using=[],options=[built-in]"
    return [("module", f"name={name},ver={version},{rest}") for name, version in BUILT_IN.items()]


def _commandstats(state: InfoState) -> Fields:
    fields: Fields = []
    for one in state.server.commands:
        calls = one.calls
        per_call = one.usec / calls if calls else 0.0
        fields.append((
            f"cmdstat_{one.name}",
            f"calls={calls},usec={int(one.usec)},usec_per_call={per_call:.2f},"
            f"rejected_calls={one.rejected},failed_calls={one.errors}",
        ))  # fmt: skip
    return fields


def _errorstats(state: InfoState) -> Fields:
    return [
        (f"errorstat_{code}", f"count={count}")
        for code, count in sorted(state.server.errors_by_code.items())
    ]


def _latencystats(state: InfoState) -> Fields:
    bounds_s = state.server.duration_bounds_s
    return [
        (
            f"latency_percentiles_usec_{one.name}",
            ",".join([
                f"p{percent}={percentile_usec(one, bounds_s, percent):.3f}"
                for percent in ("50", "99", "99.9")
            ]),
        )
        for one in state.server.commands
        if any(one.duration_buckets)
    ]  # fmt: skip


def percentile_usec(
    statistics: CommandStatistics, bounds_s: Sequence[float], percent: str
) -> float:
    """Upper bound, in microseconds, of the bucket that holds a percentile of the calls.

    Calls above the last bound count as that bound.
    """
    buckets = statistics.duration_buckets
    wanted = sum(buckets) * float(percent) / 100
    for bound_s, counted in zip(bounds_s, itertools.accumulate(buckets), strict=False):
        if counted >= wanted:
            return bound_s * 1e6
    return bounds_s[-1] * 1e6


def _cluster(state: InfoState) -> Fields:
    return [("cluster_enabled", int(state.settings.cluster_enabled))]


def _keyspace(state: InfoState) -> Fields:
    return [
        (f"db{one.index}", f"keys={one.keys},expires={one.expiring},avg_ttl={one.ttl_ms_average}")
        for one in state.server.databases
        if one.keys
    ]


#: Sections by name: title and fields, in the order in which they are printed.
SECTIONS: Final[Mapping[str, tuple[str, Callable[[InfoState], Fields]]]] = {
    "server": ("Server", _server),
    "clients": ("Clients", _clients),
    "memory": ("Memory", _memory),
    "persistence": ("Persistence", _persistence),
    "stats": ("Stats", _stats),
    "replication": ("Replication", _replication),
    "cpu": ("CPU", _cpu),
    "modules": ("Modules", _modules),
    "commandstats": ("Commandstats", _commandstats),
    "errorstats": ("Errorstats", _errorstats),
    "latencystats": ("Latencystats", _latencystats),
    "cluster": ("Cluster", _cluster),
    "keyspace": ("Keyspace", _keyspace),
}

#: Left out unless they are asked for.
_NOT_USUAL: Final = frozenset({"commandstats", "latencystats"})
USUAL_SECTIONS: Final = tuple(name for name in SECTIONS if name not in _NOT_USUAL)
#: Words that stand for several sections.
_SECTION_WORDS: Final[Mapping[str, tuple[str, ...]]] = {
    "all": tuple(SECTIONS),
    "everything": tuple(SECTIONS),
    "default": USUAL_SECTIONS,
}


def sections_named(words: Iterable[str]) -> tuple[str, ...]:
    """Returns the requested sections, even unknown ones; the defaults without arguments."""
    chosen: dict[str, None] = {}
    for word in words:
        chosen.update(dict.fromkeys(_SECTION_WORDS.get(word.lower(), (word.lower(),))))
    return tuple(chosen) or USUAL_SECTIONS


PROC = Path("/proc")


@attrs.frozen
class ProcessFigures:
    """Memory in bytes, CPU time in seconds. The time of children covers exited workers."""

    process_id: int
    resident_bytes: int
    resident_bytes_peak: int
    machine_bytes: int
    system_s: float
    user_s: float
    system_children_s: float
    user_children_s: float


def process_figures(proc: Path = PROC) -> ProcessFigures:
    """Reads the figures; memory is 0 if /proc does not have it."""
    own = resource.getrusage(resource.RUSAGE_SELF)
    children = resource.getrusage(resource.RUSAGE_CHILDREN)
    status = _sizes(proc / "self" / "status")
    return ProcessFigures(
        process_id=os.getpid(),
        resident_bytes=status.get("VmRSS", 0),
        resident_bytes_peak=max(status.get("VmHWM", 0), status.get("VmRSS", 0)),
        machine_bytes=_sizes(proc / "meminfo").get("MemTotal", 0),
        system_s=own.ru_stime,
        user_s=own.ru_utime,
        system_children_s=children.ru_stime,
        user_children_s=children.ru_utime,
    )


def _sizes(path: Path) -> dict[str, int]:
    """The lines `name: number kB` of a file, in bytes; empty if it cannot be read."""
    try:
        text = path.read_text()
    except OSError:
        return {}
    sizes: dict[str, int] = {}
    for line in text.splitlines():
        name, _, rest = line.partition(":")
        words = rest.split()
        if len(words) == 2 and words[1] == "kB" and words[0].isdigit():
            sizes[name] = int(words[0]) * 1024
    return sizes
