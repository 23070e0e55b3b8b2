"""The table of all options.

Each option is one row: an annotated attribute of `Parameters`. The command line, both kinds of
configuration file, CONFIG, `--help` and docs/configuration.md are derived from the rows.

To add an option, write its row, run `make docs`, and read `settings.<attribute>` where it acts.
"""

# The rows are laid out by hand, like lines of a table.
# fmt: off

import attrs

from cluster.membership.node_metadata import ALL_ROLES, WEIGHT_MAX, WEIGHT_MIN, Role
from cluster.metadata.values import REPLICAS_MAX
from cluster.options import DEFAULT_CLUSTER_NAME
from meridian_resp.config.choices import (
    AppendFsync,
    ConsistencyLevel,
    EvictionPolicy,
    LogLevel,
    Permission,
    Supervision,
)
from meridian_resp.config.parameter import (
    METADATA_KEY,
    Change,
    Parameter,
    Section,
    choice,
    integer,
    memory,
    path,
    row,
    switch,
)
from meridian_resp.config.redis_values import (
    BufferLimit,
    BufferLimits,
    BufferLimitsType,
    CommandRename,
    CommandRenamesType,
    KeyspaceEvents,
    KeyspaceEventsType,
    SavePoint,
    SavePointsType,
)
from meridian_resp.config.storage_parameters import StorageParameters
from meridian_resp.config.values import (
    INT32_MAX,
    INT64_MAX,
    UINT64_MAX,
    AddressesType,
    AddressType,
    ChoiceType,
    DecimalType,
    EndpointsType,
    MemoryType,
    NameType,
    OctalType,
    RolesType,
    SecretType,
)

_MEGABYTE = 1024 * 1024
_REDIS_VALUE_BYTES_MAX = 512 * _MEGABYTE
#: The longest result of INCRBY and HINCRBY, which do not check the limit of values.
_COUNTER_BYTES_MAX = 20

_NO_SAMPLES = "eviction uses neither samples nor access counters; see maxmemory-policy"
_ALWAYS_LOGGED = "every write is logged; appendfsync says when the log is fsynced"
_FREED_IN_SLICES = "values are always freed in small slices"
_ENCODING = (
    "Meridian has its own encodings, so storage does not change. OBJECT ENCODING and scans of "
    "small collections still follow the option"
)
_ENCODING_UNUSED = "Meridian has its own encodings"


@attrs.define(eq=False, kw_only=True)
class Parameters(StorageParameters):
    """All options as typed attributes. They use `__slots__`, so reading one is fast."""

    # Network

    port: int = integer(
        "port", 7401, 0, 65535, Section.NETWORK,
        "TCP port for clients. With 0 the server listens only on tls-port and unixsocket.",
        redis_default=6379,
    )
    bind: tuple[str, ...] = row(
        "bind", AddressesType(), ("127.0.0.1",), Section.NETWORK,
        "Addresses to listen on for clients. `*` means all IPv4 and `::*` all IPv6 addresses."
        " An address with a `-` in front is skipped if this machine does not have it.",
        redis_default=("*", "-::*"),
    )
    http_port: int = integer(
        "http-port", 7402, 0, 65535, Section.NETWORK,
        "TCP port of the status page, /metrics, /status and health checks; 0 disables them.",
        change=Change.NEVER,
    )
    http_bind: tuple[str, ...] = row(
        "http-bind", AddressesType(), ("127.0.0.1",), Section.NETWORK,
        "Addresses to listen on for HTTP, in the same notation as bind.", change=Change.NEVER,
    )
    unixsocket: str = path(
        "unixsocket", "", Section.NETWORK,
        "Path of a Unix socket to listen on as well; none if empty. With a redis.conf it is"
        " relative to dir, if that is given.",
    )
    unixsocketperm: int = row(
        "unixsocketperm", OctalType(), 0, Section.NETWORK,
        "Permissions of the Unix socket, such as 700; 0 leaves them to the umask.",
        change=Change.NEVER,
    )
    tcp_backlog: int = integer(
        "tcp-backlog", 511, 0, INT32_MAX, Section.NETWORK,
        "Connections that may wait to be accepted. The kernel's somaxconn is another limit.",
        change=Change.NEVER,
    )
    tcp_keepalive_s: int = integer(
        "tcp-keepalive", 300, 0, INT32_MAX, Section.NETWORK,
        "Idle time after which the kernel probes whether a client still exists; 0 disables it."
        " A change applies to new connections.", unit="s",
    )
    timeout_s: int = integer(
        "timeout", 0, 0, INT32_MAX, Section.NETWORK,
        "Close the connection of a client that is idle for this time; 0 disables the timeout.",
        unit="s",
    )

    # Security

    protected_mode: bool = switch(
        "protected-mode", True, Section.SECURITY,
        "Without a password, accept clients only from this machine.",
    )
    enable_debug_command: Permission = choice(
        "enable-debug-command", Permission.NO, Section.SECURITY,
        "Which clients may use DEBUG: none (no), all (yes), or those on this machine (local).",
        change=Change.NEVER,
    )
    rename_command: tuple[CommandRename, ...] = row(
        "rename-command", CommandRenamesType(), (), Section.SECURITY,
        'Rename a command. With the new name "" the command is disabled.',
        change=Change.NEVER, visible=False,
    )

    # Limits

    databases: int = integer(
        "databases", 16, 1, INT32_MAX, Section.LIMITS,
        "Number of databases that SELECT can choose. Each takes about 40 KB of memory, even if it"
        " is empty.", change=Change.NEVER,
    )
    maxclients: int = integer(
        "maxclients", 10000, 1, 2**32 - 1, Section.LIMITS,
        "Number of clients that may be connected at the same time.",
    )
    key_size_max_bytes: int = memory(
        "key-size-max-bytes", 512, 1, Section.LIMITS,
        "Largest key. Commands with a larger one are refused.",
        maximum=_REDIS_VALUE_BYTES_MAX, redis_default=_REDIS_VALUE_BYTES_MAX,
    )
    value_size_max_bytes: int = memory(
        "value-size-max-bytes", _MEGABYTE, _COUNTER_BYTES_MAX, Section.LIMITS,
        "Largest string, and largest element of a collection. Commands that would create a"
        " larger one are refused. It does not limit the names of hash fields.",
        maximum=_REDIS_VALUE_BYTES_MAX, redis_default=_REDIS_VALUE_BYTES_MAX,
    )
    transaction_size_max_bytes: int = memory(
        "transaction-size-max-bytes", 64 * _MEGABYTE, _MEGABYTE, Section.LIMITS,
        "Most data that a script or transaction may write, or that MULTI may queue. Each key and"
        " element counts 160 bytes more than its size. Beyond it nothing is written. It also"
        " limits SORT with GET and STORE.",
        maximum=1024 * _MEGABYTE, redis_default=1024 * _MEGABYTE,
    )
    proto_max_bulk_len_bytes: int = memory(
        "proto-max-bulk-len", _REDIS_VALUE_BYTES_MAX, _MEGABYTE, Section.LIMITS,
        "Largest argument of a command. The connection of a client that sends a larger one is"
        " closed.",
    )
    client_query_buffer_limit_bytes: int = memory(
        "client-query-buffer-limit", 1024 * _MEGABYTE, _MEGABYTE, Section.LIMITS,
        "Largest incomplete command that is buffered for a client. Beyond it the connection is"
        " closed. A client that waits for keys or reads no replies can also send this much before"
        " it must wait.",
    )
    tracking_table_max_keys: int = integer("tracking-table-max-keys", 1_000_000, 0, INT64_MAX,
        Section.LIMITS, "Keys tracked for client-side caching. 0 means no limit.")
    client_output_buffer_limit: BufferLimits = row(
        "client-output-buffer-limit", BufferLimitsType(),
        BufferLimits(
            normal=BufferLimit(0, 0, 0),
            replica=BufferLimit(256 * _MEGABYTE, 64 * _MEGABYTE, 60),
            pubsub=BufferLimit(32 * _MEGABYTE, 8 * _MEGABYTE, 60),
        ),
        Section.LIMITS,
        "Limit for the unread replies of a client, by class of client. The connection is closed"
        " at once above the hard size, and after the given seconds above the soft size. 0 means"
        " no limit. Commands such as MGET return an error instead if their reply exceeds both the"
        " hard size of normal and 1 MB.",
    )
    repl_ping_replica_period_s: int = integer("repl-ping-replica-period", 10, 1, (1 << 31) - 1,
        Section.LIMITS, "Seconds between two PINGs to Redis replicas.",
        aliases=("repl-ping-slave-period",))
    repl_timeout_s: int = integer("repl-timeout", 60, 1, (1 << 31) - 1, Section.LIMITS,
        "Seconds for which a primary or replica may be silent, or a replica may stop reading its"
        " snapshot.")
    repl_json: bool = switch("repl-json", False, Section.LIMITS,
        "All Redis replicas have RedisJSON. Otherwise they are refused while there is JSON.")
    repl_field_expiry: bool = switch("repl-field-expiry", False, Section.LIMITS,
        "All Redis replicas are 7.4 or later. Otherwise they are refused while fields can expire.")
    min_replicas_to_write: int = integer("min-replicas-to-write", 0, 0, (1 << 31) - 1,
        Section.LIMITS, "Writes are refused with fewer Redis replicas. Must be 0 in a cluster.",
        aliases=("min-slaves-to-write",))
    min_replicas_max_lag_s: int = integer("min-replicas-max-lag", 10, 0, (1 << 31) - 1,
        Section.LIMITS, "Seconds for which a Redis replica counts after its last acknowledgement."
        " 0 disables min-replicas-to-write.", aliases=("min-slaves-max-lag",))

    # Reactor

    turn_bytes_max: int = memory(
        "turn-bytes-max", 65536, 1024, Section.REACTOR,
        "Bytes that are read from one client before the next client's turn.", maximum=1 << 30,
    )
    turn_commands_max: int = integer(
        "turn-commands-max", 500, 1, 1_000_000, Section.REACTOR,
        "Commands of one client that run before the next client's turn.",
    )
    busy_reply_threshold_ms: int = integer(
        "busy-reply-threshold", 5000, 0, INT64_MAX, Section.REACTOR,
        "When a Lua script runs for longer, other clients get the error BUSY, and SCRIPT KILL can"
        " end it if it has not written anything. With 0 they wait until it ends.",
        unit="ms", aliases=("lua-time-limit",),
    )
    tick_time_max_us: int = integer(
        "tick-time-max-us", 2000, 100, 1_000_000, Section.REACTOR,
        "Time after which a tick ends: its writes are logged and its replies are sent. The next"
        " tick continues with the remaining commands.", unit="us",
    )
    shutdown_timeout_s: int = integer(
        "shutdown-timeout", 10, 0, INT32_MAX, Section.REACTOR,
        "Time that clients and other nodes have to read pending replies at a stop.", unit="s",
    )

    # Data directory and durability

    dir: str = path(
        "dir", "./data", Section.DURABILITY,
        "Data directory. It is created if it does not exist. Only one server can use it.",
    )
    appendonly: bool = switch(
        "appendonly", True, Section.DURABILITY,
        "Log every write before the reply. Always on.",
        no_effect=_ALWAYS_LOGGED, ignored={"no": _ALWAYS_LOGGED},
    )
    appendfsync: AppendFsync = choice(
        "appendfsync", AppendFsync.EVERYSEC, Section.DURABILITY,
        "When the log is fsynced: before each reply (always), every second (everysec), or after"
        " about 8 MB (no). A power failure loses no acknowledged write (always), about"
        " a second of writes (everysec), or more (no). A crash of the process loses no"
        " acknowledged write with any of them.",
        change=Change.HOOK,
    )
    save: tuple[SavePoint, ...] = row(
        "save", SavePointsType(), (), Section.DURABILITY,
        "When Redis takes a snapshot: pairs of seconds and number of changes.",
        no_effect="every write is in the log, so no snapshots are needed",
    )
    stop_writes_on_bgsave_error: bool = switch(
        "stop-writes-on-bgsave-error", True, Section.DURABILITY,
        "Refuse writes in Redis after a snapshot has failed.",
        no_effect="writes are refused only while they cannot be logged",
    )
    wal_archive_dir: str = path(
        "wal-archive-dir", "", Section.DURABILITY,
        "Directory to which full log segments are copied, compressed with gzip; none if empty. "
        "Each server needs its own.",
    )
    wal_archive_retention_days: int = integer(
        "wal-archive-retention-days", 7, 1, 36500, Section.DURABILITY,
        "Minimum time to keep archived segments.", unit="days", change=Change.NEVER,
    )
    wal_archive_backlog_mb: int = integer(
        "wal-archive-backlog-mb", 1024, 0, 1 << 30, Section.DURABILITY,
        "Total size of the log segments that are kept while they cannot be archived. Beyond it the"
        " oldest are deleted without a copy.", unit="MB", change=Change.NEVER,
    )

    # Memory and eviction

    cache_size_mb: int = integer(
        "cache-size-mb", 256, 1, 1 << 20, Section.MEMORY,
        "Memory for values that are kept decoded, so that reading them needs no storage engine.",
        unit="MB")
    maxmemory_bytes: int = memory(
        "maxmemory", 0, 0, Section.MEMORY,
        "Memory limit for keys and values. With a limit, all data is kept in memory and"
        " maxmemory-policy applies. With 0, data beyond cache-size-mb stays on disk.",
        maximum=UINT64_MAX,
    )
    maxmemory_policy: EvictionPolicy = choice(
        "maxmemory-policy", EvictionPolicy.NOEVICTION, Section.MEMORY,
        "Which keys are evicted at maxmemory. The lru, lfu and random policies all use"
        " approximate LRU; volatile-ttl evicts the keys that expire first. With noeviction,"
        " commands that need memory are refused.",
    )
    maxmemory_samples: int = integer(
        "maxmemory-samples", 5, 1, INT32_MAX, Section.MEMORY,
        "How many keys Redis compares to choose one for eviction.", no_effect=_NO_SAMPLES,
    )
    lfu_log_factor: int = integer(
        "lfu-log-factor", 10, 0, INT32_MAX, Section.MEMORY,
        "How slowly the access counters of Redis grow.", no_effect=_NO_SAMPLES,
    )
    lfu_decay_time_minutes: int = integer(
        "lfu-decay-time", 1, 0, INT32_MAX, Section.MEMORY,
        "How fast the access counters of Redis decrease.", unit="minutes",
        no_effect=_NO_SAMPLES,
    )

    # Consistency

    consistency_default: ConsistencyLevel = choice(
        "consistency-default", ConsistencyLevel.QUORUM, Section.CONSISTENCY,
        "Consistency level of the connections that have not chosen one with CONSISTENCY. A"
        " single node meets every level.",
    )
    write_quorum: int = integer(
        "write-quorum", 2, 1, REPLICAS_MAX, Section.CONSISTENCY,
        "Replicas that a write at QUORUM waits for: at least a majority, at most all.",
    )
    read_quorum: int = integer(
        "read-quorum", 2, 1, REPLICAS_MAX, Section.CONSISTENCY,
        "Replicas that confirm a read at QUORUM: at least a majority, at most all.",
    )
    quorum_timeout_ms: int = integer(
        "quorum-timeout", 1000, 10, INT32_MAX, Section.CONSISTENCY,
        "Time that a reply waits for other replicas. Then the client gets NOQUORUM. It waits up "
        "to four times as long for a replica that is busy with a long command.",
        unit="ms", change=Change.NEVER,
    )
    election_timeout_ms: int = integer(
        "election-timeout", 1000, 100, INT32_MAX, Section.CONSISTENCY,
        "Time after which the partitions of a silent node elect other leaders. Use the same value"
        " on all nodes. A longer time also slows other elections.", unit="ms", change=Change.NEVER,
    )

    # Cluster

    cluster_enabled: bool = switch(
        "cluster-enabled", False, Section.CLUSTER,
        "Make this server a node of a cluster. It owns no slots until it has met other nodes"
        " (seeds, CLUSTER MEET, meridian-ctl join) or has formed a cluster of its own"
        " (cluster-bootstrap, meridian-ctl form).",
        change=Change.NEVER,
    )
    gossip_port: int = integer(
        "gossip-port", 7400, 0, 65535, Section.CLUSTER,
        "TCP and UDP port for the other nodes of the cluster; 0 means the value of port (or"
        " else tls-port) plus 10000. It is open only with cluster-enabled.",
        change=Change.NEVER, redis_default=0, aliases=("cluster-port",),
    )
    gossip_bind: str = row(
        "gossip-bind", AddressType("ADDRESS"), "", Section.CLUSTER,
        "Address to listen on for other nodes; the first address of bind if empty."
        " protected-mode replaces a wildcard address with loopback, unless a password,"
        " cluster-secret or cluster-announce-ip is set. For workers without seeds and"
        " cluster-secret, empty means loopback.",
        change=Change.NEVER,
    )
    seeds: tuple[str, ...] = row(
        "seeds", EndpointsType(), (), Section.CLUSTER,
        "Nodes to contact at start. Ports are gossip ports; without one, the node's own"
        " gossip-port is used. All nodes can have the same list. A new cluster forms only when"
        " at least as many nodes are connected as the list has addresses, and more than half"
        " of the seeds are among them.", change=Change.NEVER,
    )
    cluster_name: str = row(
        "cluster-name", NameType("NAME"), DEFAULT_CLUSTER_NAME, Section.CLUSTER,
        "Nodes with different cluster names do not communicate.", change=Change.NEVER,
    )
    cluster_secret: bytes = row(
        "cluster-secret", SecretType(), b"", Section.CLUSTER,
        "Secret that all nodes of the cluster share. Nodes without it are refused. It is needed"
        " with protected-mode or requirepass if other machines can reach the gossip port. CONFIG"
        " GET does not show it.",
        change=Change.NEVER, visible=False,
    )
    cluster_announce_ip: str = row(
        "cluster-announce-ip", AddressType("ADDRESS"), "", Section.CLUSTER,
        "Address at which other nodes and clients reach this node, if it differs from the address"
        " that the node listens on (NAT, published ports of containers). A node that listens on"
        " all addresses learns it from its first connection to another node.",
    )
    cluster_announce_port: int = integer(
        "cluster-announce-port", 0, 0, 65535, Section.CLUSTER,
        "Port at which clients reach this node; the value of port if 0.",
    )
    cluster_announce_bus_port: int = integer(
        "cluster-announce-bus-port", 0, 0, 65535, Section.CLUSTER,
        "Port at which other nodes reach this node; the value of gossip-port if 0.",
    )
    datacenter: str = row(
        "datacenter", NameType("NAME"), "dc1", Section.CLUSTER,
        "Datacenter of this node. Others than the home get copies only on request.",
        change=Change.NEVER,
    )
    rack: str = row(
        "rack", NameType("NAME"), "", Section.CLUSTER,
        "Rack or zone within the datacenter. Replicas are spread over racks.",
        change=Change.NEVER,
    )
    machine: str = row(
        "machine", NameType("NAME"), "", Section.CLUSTER,
        "Machine within the rack. Replicas are placed on different machines if possible. If"
        " empty, the host name is used.",
        change=Change.NEVER,
    )
    node_name: str = row(
        "node-name", NameType("NAME"), "", Section.CLUSTER,
        "Name of this node. meridian-ctl shows it, and accepts it instead of the node id. Each"
        " node needs its own: a new node replaces a dead one with its name.", change=Change.NEVER,
    )
    capacity_weight: float = row(
        "capacity-weight", DecimalType(WEIGHT_MIN, WEIGHT_MAX), 1.0, Section.CLUSTER,
        "Share of the data for this node, relative to others: a node with 2 gets twice as much as"
        " one with 1. After the node has joined, meridian-ctl weight changes it.",
        change=Change.NEVER,
    )
    roles: Role = row(
        "roles", RolesType(), ALL_ROLES, Section.CLUSTER,
        "Tasks of this node: coordinator (accepts requests and forwards them), storage (stores"
        " data), rebalancer (may vote on the cluster map).", change=Change.NEVER,
    )
    cluster_bootstrap: bool = switch(
        "cluster-bootstrap", False, Section.CLUSTER,
        "Form a cluster of one node if no other node is found, instead of waiting for others.",
        change=Change.NEVER,
    )
    cluster_replicas: int = integer(
        "cluster-replicas", 3, 1, REPLICAS_MAX, Section.CLUSTER,
        "Copies of each key, in a cluster that this node forms.",
        change=Change.NEVER,
    )
    replication_backlog_mb: int = integer(
        "replication-backlog-mb", 1024, 0, 1 << 30, Section.CLUSTER,
        "Total size of the log segments that are kept for lagging replicas. A replica that lags"
        " further needs a snapshot. If maxmemory is set, the size is capped at maxmemory or 4"
        " MB, whichever is larger.",
        unit="MB", change=Change.NEVER,
    )
    transfer_throughput_mb: int = integer(
        "transfer-throughput-mb", 100, 0, 1 << 20, Section.CLUSTER,
        "Megabytes per second at which this node may send and receive copies of partitions. 0"
        " means no limit.", unit="MB",
    )
    repair_interval_s: int = integer(
        "repair-interval", 7 * 86400, 0, 1 << 30, Section.CLUSTER,
        "How often the copies of each partition are read and compared. A copy that is damaged"
        " or differs is replaced. One that differs leaves a safety copy, which you must remove."
        " With 0, only meridian-ctl repair compares them.", unit="s",
    )
    auto_rebalance: bool = switch(
        "auto-rebalance", True, Section.CLUSTER,
        "Move partitions automatically after nodes have joined or left. With no, they move after"
        " meridian-ctl commit. A setting for the whole cluster (meridian-ctl settings set"
        " auto-rebalance) has precedence.", change=Change.NEVER,
    )
    rebalance_settle_s: int = integer(
        "rebalance-settle", 5, 0, 86400, Section.CLUSTER,
        "Time without changes of membership before partitions move automatically.",
        unit="s", change=Change.NEVER,
    )
    partition_size_max_bytes: int = memory(
        "partition-size-max", 1024 * _MEGABYTE, _MEGABYTE, Section.CLUSTER,
        "Size on disk above which a partition is split in two. A split copies no data.",
        change=Change.NEVER,
    )
    cluster_redirects: bool = switch(
        "cluster-redirects", False, Section.CLUSTER,
        "Answer requests for keys of other nodes with MOVED, as Redis Cluster does, instead of"
        " forwarding them.",
    )
    cluster_require_full_coverage: bool = switch(
        "cluster-require-full-coverage", False, Section.CLUSTER,
        "Refuse all requests while some slots have no owner, instead of only requests for keys in"
        " those slots. The default of Redis is yes.",
    )
    cluster_forward_timeout_ms: int = integer(
        "cluster-forward-timeout", 5000, 10, INT32_MAX, Section.CLUSTER,
        "Time that a request waits for a leader, and then for its answer. Afterwards the client"
        " gets an error. It also limits most waits for a leader that cannot commit.", unit="ms",
    )
    peer_queue_max_bytes: int = memory(
        "peer-queue-max", 64 * _MEGABYTE, 16 * _MEGABYTE, Section.CLUSTER,
        "Data that may wait to be sent to another node. Beyond it, that node is disconnected"
        " and catches up later. Published messages have their own queue of this size."
        " Those that wait for a script or a commit may take another half of this size.",
        change=Change.NEVER,
    )
    phi_threshold: float = row(
        "phi-threshold", DecimalType(1.0, 300.0), 8.0, Section.CLUSTER,
        "Phi value at which a node is reported as dead. With 8, one decision in 10^8 is"
        " wrong.", change=Change.NEVER,
    )
    phi_suspect: float = row(
        "phi-suspect", DecimalType(0.1, 300.0), 1.0, Section.CLUSTER,
        "Phi value at which a node is suspected; at most phi-threshold.", change=Change.NEVER,
    )
    cluster_tls_cert_file: str = path(
        "cluster-tls-cert-file", "", Section.CLUSTER,
        "Certificate (PEM) of this node. Connections between nodes are encrypted if it is given.",
    )
    cluster_tls_key_file: str = path(
        "cluster-tls-key-file", "", Section.CLUSTER, "Private key (PEM) of that certificate.",
    )
    cluster_tls_ca_cert_file: str = path(
        "cluster-tls-ca-cert-file", "", Section.CLUSTER,
        "Certificates (PEM) of the authority that has signed the certificates of other nodes.",
    )
    cluster_node_timeout_ms: int = integer(
        "cluster-node-timeout", 15000, 0, INT64_MAX, Section.CLUSTER,
        "Scales the time after which a suspected node is declared dead. The default gives 4 to"
        " 24 s with up to ten nodes. Failover depends on election-timeout instead.", unit="ms",
    )

    # Expiry and background work

    hz: int = integer(
        "hz", 10, 0, INT32_MAX, Section.BACKGROUND,
        "How often background work runs. Values are clamped to the range from 1 to 500.",
        unit="1/s", clamp=(1, 500),
    )
    active_expire_effort: int = integer(
        "active-expire-effort", 1, 1, 10, Section.BACKGROUND,
        "How much time the search for expired keys may take. A higher value frees them earlier.",
    )
    lazyfree_lazy_eviction: bool = switch(
        "lazyfree-lazy-eviction", False, Section.BACKGROUND,
        "Free evicted keys in the background.", no_effect=_FREED_IN_SLICES,
    )
    lazyfree_lazy_expire: bool = switch(
        "lazyfree-lazy-expire", False, Section.BACKGROUND,
        "Free expired keys in the background.", no_effect=_FREED_IN_SLICES,
    )
    lazyfree_lazy_server_del: bool = switch(
        "lazyfree-lazy-server-del", False, Section.BACKGROUND,
        "Free overwritten values in the background.", no_effect=_FREED_IN_SLICES,
    )
    lazyfree_lazy_user_del: bool = switch(
        "lazyfree-lazy-user-del", False, Section.BACKGROUND,
        "Let DEL free values in the background.", no_effect=_FREED_IN_SLICES,
    )
    lazyfree_lazy_user_flush: bool = switch(
        "lazyfree-lazy-user-flush", False, Section.BACKGROUND,
        "Let FLUSHDB and FLUSHALL free values in the background.", no_effect=_FREED_IN_SLICES,
    )

    # Log, slow log and events

    loglevel: LogLevel = choice(
        "loglevel", LogLevel.NOTICE, Section.OBSERVABILITY,
        "How much is logged; debug logs the most.", change=Change.HOOK,
    )
    logfile: str = path(
        "logfile", "", Section.OBSERVABILITY,
        "Log file; the log goes to standard output if empty. With a redis.conf it is relative"
        " to dir, if that is given. If the file is moved away, the server creates a new one;"
        " SIGHUP makes it do so at once.",
    )
    supervised: Supervision = row(
        "supervised", ChoiceType(Supervision), Supervision.AUTO, Section.OBSERVABILITY,
        "Tell systemd when the server is ready, reloads or stops, for units with Type=notify. auto"
        " does so if NOTIFY_SOCKET is set.", change=Change.NEVER, redis_default=Supervision.NO,
        ignored={"upstart": "upstart is not supported; systemd, auto and no are"},
    )
    slowlog_log_slower_than_us: int = integer(
        "slowlog-log-slower-than", 10000, -1, INT64_MAX, Section.OBSERVABILITY,
        "Commands that take longer are listed by SLOWLOG; 0 lists all, -1 none.", unit="us",
    )
    slowlog_max_len: int = integer(
        "slowlog-max-len", 128, 0, INT64_MAX, Section.OBSERVABILITY,
        "Number of commands that SLOWLOG keeps.",
    )
    latency_monitor_threshold_ms: int = integer(
        "latency-monitor-threshold", 0, 0, INT64_MAX, Section.OBSERVABILITY,
        "Events that take at least this time are listed by LATENCY; 0 lists none.", unit="ms",
    )
    notify_keyspace_events: KeyspaceEvents = row(
        "notify-keyspace-events", KeyspaceEventsType(), KeyspaceEvents(0),
        Section.OBSERVABILITY,
        "Classes of keyspace notifications to publish. Enabling any makes all commands slower.",
    )

    # Encodings

    hash_max_listpack_entries: int = integer(
        "hash-max-listpack-entries", 512, 0, INT64_MAX, Section.ENCODINGS,
        "Number of fields up to which Redis stores a hash as a listpack.",
        aliases=("hash-max-ziplist-entries",), no_effect=_ENCODING,
    )
    hash_max_listpack_value_bytes: int = row(
        "hash-max-listpack-value", MemoryType(0, INT64_MAX), 64, Section.ENCODINGS,
        "Size of a field up to which Redis stores a hash as a listpack.",
        aliases=("hash-max-ziplist-value",), no_effect=_ENCODING,
    )
    list_max_listpack_size: int = integer(
        "list-max-listpack-size", -2, -INT32_MAX - 1, INT32_MAX, Section.ENCODINGS,
        "Entries per node of a list in Redis, or its size from -1 (4kb) to -5 (64kb).",
        aliases=("list-max-ziplist-size",), no_effect=_ENCODING_UNUSED,
    )
    list_compress_depth: int = integer(
        "list-compress-depth", 0, 0, INT32_MAX, Section.ENCODINGS,
        "Nodes at both ends of a list that Redis does not compress.",
        no_effect=_ENCODING_UNUSED,
    )
    set_max_intset_entries: int = integer(
        "set-max-intset-entries", 512, 0, INT64_MAX, Section.ENCODINGS,
        "Number of integers up to which Redis stores a set as an intset.", no_effect=_ENCODING,
    )
    set_max_listpack_entries: int = integer(
        "set-max-listpack-entries", 128, 0, INT64_MAX, Section.ENCODINGS,
        "Maximum number of members of a cached set that SSCAN returns in one call.",
    )
    set_max_listpack_value_bytes: int = row(
        "set-max-listpack-value", MemoryType(0, INT64_MAX), 64, Section.ENCODINGS,
        "Maximum size of the members of a cached set that SSCAN returns in one call.",
    )
    zset_max_listpack_entries: int = integer(
        "zset-max-listpack-entries", 128, 0, INT64_MAX, Section.ENCODINGS,
        "Number of members up to which Redis stores a sorted set as a listpack.",
        aliases=("zset-max-ziplist-entries",), no_effect=_ENCODING,
    )
    zset_max_listpack_value_bytes: int = row(
        "zset-max-listpack-value", MemoryType(0, INT64_MAX), 64, Section.ENCODINGS,
        "Size of a member up to which Redis stores a sorted set as a listpack.",
        aliases=("zset-max-ziplist-value",), no_effect=_ENCODING,
    )
    hll_sparse_max_bytes: int = row(
        "hll-sparse-max-bytes", MemoryType(0, INT64_MAX), 3000, Section.ENCODINGS,
        "Size up to which Redis stores a HyperLogLog in the sparse form.",
        no_effect=_ENCODING_UNUSED,
    )
    stream_node_max_bytes: int = row(
        "stream-node-max-bytes", MemoryType(0, INT64_MAX), 4096, Section.ENCODINGS,
        "Size of a node of a stream in Redis.", no_effect=_ENCODING_UNUSED,
    )
    stream_node_max_entries: int = integer(
        "stream-node-max-entries", 100, 0, INT64_MAX, Section.ENCODINGS,
        "Entries per node of a stream in Redis.", no_effect=_ENCODING_UNUSED,
    )
    activerehashing: bool = switch(
        "activerehashing", True, Section.ENCODINGS,
        "Rehash the main table of Redis in small steps.", no_effect=_ENCODING_UNUSED,
    )


def _table() -> tuple[Parameter, ...]:
    parameters = []
    for field in attrs.fields(Parameters):
        parameter = field.metadata[METADATA_KEY]
        assert isinstance(parameter, Parameter), field.name
        parameters.append(attrs.evolve(parameter, attribute=field.name))
    return tuple(parameters)


#: All rows, in the order of the table.
PARAMETERS: tuple[Parameter, ...] = _table()

_BY_NAME = {name: parameter for parameter in PARAMETERS for name in parameter.names}
assert len(_BY_NAME) == sum(len(parameter.names) for parameter in PARAMETERS), "duplicate name"


def find(name: str) -> Parameter | None:
    """The row with this name or alias, in any case."""
    return _BY_NAME.get(name.lower())


def names() -> list[str]:
    """All names and aliases, in the order of the table."""
    return list(_BY_NAME)
