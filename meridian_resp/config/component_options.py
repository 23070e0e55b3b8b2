"""Derives the options of the storage engine and the cluster node from the settings."""

import ipaddress
import socket

from cluster.bootstrap.options import BootstrapOptions
from cluster.identity import Endpoint, is_loopback, is_wildcard, parse_endpoint
from cluster.membership.node_metadata import TEXT_CHARACTERS_MAX, ClientPorts, NodeMetadata
from cluster.membership.options import SwimOptions
from cluster.membership.phi import PhiOptions
from cluster.options import SEAL_BYTES, ClusterOptions, ControlOptions, TlsFiles
from cluster.replication.options import ReplicationOptions
from cluster.transport.network import family_of, is_numeric, own_address_towards
from cluster.transport.options import TransportOptions
from meridian_resp import __version__
from meridian_resp.config.choices import AppendFsync, CompactionStyle, Compression
from meridian_resp.config.parameters import Parameters
from storage.options import CompactionStrategy, FsyncPolicy, StorageOptions

#: Options of the storage engine that can change at run time.
CHANGEABLE_STORAGE_OPTIONS = (
    "appendfsync", "compaction-throughput-mb", "disk-reserve-mb", "maxmemory",
)  # fmt: skip

#: The `cluster-node-timeout` for which the timeouts of `SwimOptions` are meant.
_NODE_TIMEOUT_MS = 15000
_SUSPICION_SCALE_MIN = 0.25
_REDIS_BUS_DISTANCE = 10000
_FSYNC_POLICIES = {
    AppendFsync.ALWAYS: FsyncPolicy.ALWAYS,
    AppendFsync.EVERYSEC: FsyncPolicy.EVERYSEC,
    AppendFsync.NO: FsyncPolicy.NO,
}
_STRATEGIES = {
    CompactionStyle.LEVELED: CompactionStrategy.LEVELED,
    CompactionStyle.TIERED: CompactionStrategy.TIERED,
}


def storage_options(settings: Parameters) -> StorageOptions:
    """The options of the storage engine."""
    is_compressed = settings.compression is Compression.ZSTD
    options = StorageOptions(
        directory=settings.dir,
        fsync=_FSYNC_POLICIES[settings.appendfsync],
        memtable_size_mb=settings.memtable_size_mb,
        wal_archive_dir=settings.wal_archive_dir or None,
        wal_archive_days=settings.wal_archive_retention_days,
        wal_archive_backlog_mb=settings.wal_archive_backlog_mb,
        replication_backlog_mb=settings.replication_backlog_mb,
        sealed_memtables_max=settings.sealed_memtables_max,
        level0_tables_slow=settings.level0_tables_slow,
        level0_tables_stop=settings.level0_tables_stop,
        level0_compaction_tables=settings.level0_compaction_tables,
        table_size_mb=settings.table_size_mb,
        level1_size_mb=settings.level1_size_mb,
        level_ratio=settings.level_ratio,
        bloom_bits_per_level=settings.bloom_bits_per_level,
        compression_level=settings.compression_level if is_compressed else 0,
        block_bytes=settings.block_size_bytes,
        cache_size_mb=settings.share(settings.block_cache_size_mb),
        compaction=_STRATEGIES[settings.compaction_style],
        compaction_throughput_mb=settings.compaction_throughput_mb,
        workers=settings.compaction_workers,
        data_bytes_max=settings.share(settings.maxmemory_bytes),
        disk_reserve_mb=settings.disk_reserve_mb,
        disk_users=settings.workers or 1,
    )
    options.validate()
    return options


def cluster_options(settings: Parameters) -> ClusterOptions:
    """The options of the cluster node.

    Raises:
        OSError: the host name to listen on cannot be resolved.
    """
    listening = listening_endpoint(settings)
    control = _control_options(settings)
    host = settings.cluster_announce_ip or listening.host
    port = settings.cluster_announce_bus_port or listening.port
    if settings.workers and listening.is_loopback:
        host, port = listening.host, listening.port  # clients get `host_for_client`
    learns_address = is_wildcard(host)
    if learns_address:
        seeds = [seed.host for seed in control.seeds if is_numeric(seed.host)]
        host = own_address_towards(seeds, family_of(host))
    options = ClusterOptions(
        data_directory=settings.dir,
        listening=listening,
        announced=Endpoint(host, port),
        learns_address=learns_address,
        cluster_name=settings.cluster_name,
        secret=node_secret(settings),
        tls=_tls_files(settings),
        metadata=_node_metadata(settings),
        control=control,
        transport=TransportOptions(queue_bytes_max=settings.peer_queue_max_bytes),
    )
    options.validate()
    return options


def gossip_host(settings: Parameters) -> str:
    """Returns the address to listen on for other nodes; empty if there is none."""
    first = settings.bind[0].removeprefix("-") if settings.bind else ""
    host = settings.gossip_bind or first
    host = {"*": "0.0.0.0", "::*": "::"}.get(host, host)
    if is_wildcard(host) and is_limited_to_this_machine(settings):
        return "127.0.0.1" if host == "0.0.0.0" else "::1"
    return host


def is_limited_to_this_machine(settings: Parameters) -> bool:
    """Returns whether protected-mode refuses both clients and nodes on other machines.

    An announced address implies that other machines should connect. Then a secret is required.
    """
    is_protected = settings.default_user.needs_password or bool(node_secret(settings))
    return settings.protected_mode and not is_protected and not settings.cluster_announce_ip


def protection_bypass(settings: Parameters, host: str) -> str | None:
    """Returns a message if this gossip address is less protected than the client port."""
    has_rules = not settings.default_user.is_free or settings.default_user.is_restricted
    is_protected = settings.protected_mode or has_rules
    if not is_protected or node_secret(settings) or is_loopback(host):
        return None
    alternative = "" if has_rules else " (or protected-mode no on a private network)"
    return (
        f"other machines can reach the gossip port at {host} and could read and write all data:"
        f" set cluster-secret to the same long text on all nodes{alternative}"
    )


def node_secret(settings: Parameters) -> bytes:
    return settings.cluster_secret or settings.masterauth


def gossip_port(settings: Parameters) -> int:
    """The port for other nodes; by default that of clients plus 10000, as in Redis."""
    return settings.gossip_port or (settings.port or settings.tls_port) + _REDIS_BUS_DISTANCE


def seed_endpoints(settings: Parameters) -> tuple[Endpoint, ...]:
    return tuple(parse_endpoint(seed, gossip_port(settings)) for seed in settings.seeds)


def listening_endpoint(settings: Parameters) -> Endpoint:
    """Where the node listens for other nodes, as a numeric address.

    Raises:
        OSError: the host name cannot be resolved.
    """
    host = gossip_host(settings)
    try:
        ipaddress.ip_address(host)
    except ValueError:
        found = socket.getaddrinfo(host, gossip_port(settings), type=socket.SOCK_STREAM)
        host = str(found[0][4][0])
    return Endpoint(host, gossip_port(settings))


def suspicion_scale(settings: Parameters) -> float:
    """Returns the time for suspected nodes to respond, relative to the default."""
    return max(settings.cluster_node_timeout_ms / _NODE_TIMEOUT_MS, _SUSPICION_SCALE_MIN)


def announced_client_port(settings: Parameters) -> int | ClientPorts:
    """Where clients reach this node; see `NodeMetadata.client_port`."""
    plain, tls = settings.cluster_announce_port or settings.port, announced_tls_port(settings)
    return ClientPorts(plain, tls) if tls else plain


def announced_tls_port(settings: Parameters) -> int:
    """Where TLS clients reach this node; 0 if they cannot."""
    return settings.tls_port and (settings.cluster_announce_tls_port or settings.tls_port)


def _node_metadata(settings: Parameters) -> NodeMetadata:
    return NodeMetadata(
        datacenter=settings.datacenter,
        rack=settings.rack,
        name=settings.node_name,
        machine=settings.machine or socket.gethostname()[:TEXT_CHARACTERS_MAX],
        capacity_weight=settings.capacity_weight,
        roles=settings.roles,
        client_port=announced_client_port(settings),
        software_version=__version__,
    )


def _tls_files(settings: Parameters) -> TlsFiles | None:
    if not settings.cluster_tls_cert_file:
        return None
    return TlsFiles(
        settings.cluster_tls_cert_file,
        settings.cluster_tls_key_file,
        settings.cluster_tls_ca_cert_file,
    )


def _control_options(settings: Parameters) -> ControlOptions:
    seeds = seed_endpoints(settings)
    return ControlOptions(
        swim=SwimOptions(
            packet_reserve_bytes=SEAL_BYTES, suspicion_scale=suspicion_scale(settings)
        ),
        phi=PhiOptions(
            threshold_suspected=settings.phi_suspect, threshold_dead=settings.phi_threshold
        ),
        bootstrap=BootstrapOptions(
            replicas=settings.cluster_replicas,
            is_bootstrap=settings.cluster_bootstrap,
            members_min=len(set(settings.seeds)),
            seeds=frozenset(seeds),
        ),
        seeds=seeds,
        partition_bytes_max=settings.partition_size_max_bytes,
        is_auto_rebalance=settings.auto_rebalance,
        rebalance_settle_s=float(settings.rebalance_settle_s),
    )


def replication_options(settings: Parameters) -> ReplicationOptions:
    election_timeout_s = settings.election_timeout_ms / 1000
    return ReplicationOptions(
        election_timeout_s=election_timeout_s,
        keepalive_s=min(election_timeout_s / 4, 0.25),
        # A long timeout may be meant for a slow network, where close campaigns split the votes.
        campaign_interval_s=0.15 * min(max(election_timeout_s, 1), 5),
        quorum_timeout_s=settings.quorum_timeout_ms / 1000,
        is_fsync_always=settings.appendfsync is AppendFsync.ALWAYS,
    )
