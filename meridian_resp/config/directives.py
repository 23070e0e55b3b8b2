"""Directives of redis.conf that are not options of Meridian.

Most are ignored, and a warning at start gives the reason. A directive that protects data or access
is refused if Meridian cannot do what it asks for, because the data would be less protected than
the file says. For the same reason a misspelt name is refused if it resembles such a directive.
"""

import difflib
import re
from collections.abc import Sequence

_PERSISTENCE = "Meridian has its own log and tables"
_REPLICATION = "replicas get their snapshots from the tables, and all bytes without delay"
_FAILOVER = "the cluster chooses the leaders itself"
_ANNOUNCED_NAMES = "clients get addresses; cluster-announce-ip can be a host name"
_PROCESS = "Meridian runs in the foreground, under a service manager"
_SYSLOG = "use logfile, or let the service manager collect the standard output"
_MEMORY = "cache-size-mb, block-cache-size-mb and memtable-size-mb limit the memory"
_THREADS = "a node runs its commands on one core; see workers"
_CPU = "use taskset or the service manager"
_MODULES = "modules are not supported"

#: Ignored directives, grouped by reason. The value after `=` is the default of Redis. A directive
#: with that value causes no warning.
_NAMES_BY_REASON: dict[str, str] = {
    _PERSISTENCE: (
        "dbfilename=dump.rdb rdbcompression=yes rdbchecksum=yes rdb-del-sync-files=no"
        " sanitize-dump-payload=no rdb-save-incremental-fsync=yes"
        " appendfilename=appendonly.aof"
        " appenddirname=appendonlydir no-appendfsync-on-rewrite=no"
        " auto-aof-rewrite-percentage=100 auto-aof-rewrite-min-size=64mb"
        " aof-load-truncated=yes aof-use-rdb-preamble=yes aof-timestamp-enabled=no"
        " aof-rewrite-incremental-fsync=yes aof-disable-auto-gc"
    ),
    _REPLICATION: (
        "repl-disable-tcp-nodelay=no repl-diskless-sync=yes repl-diskless-sync-delay=5"
        " repl-diskless-sync-max-replicas=0"
    ),
    "a replica loads snapshots beside its data, ignores maxmemory, and stops at any error": (
        "repl-diskless-load=disabled replica-ignore-disk-write-errors=no"
        " replica-ignore-maxmemory=yes replica-lazy-flush=no slave-ignore-maxmemory=yes"
        " slave-lazy-flush=no propagation-error-behavior"
    ),
    _FAILOVER: (
        "cluster-replica-validity-factor=10 cluster-slave-validity-factor=10"
        " cluster-migration-barrier=1 cluster-allow-replica-migration=yes"
        " cluster-replica-no-failover=no cluster-slave-no-failover=no"
    ),
    _ANNOUNCED_NAMES: (
        "cluster-announce-hostname cluster-announce-human-nodename"
        " cluster-preferred-endpoint-type=ip"
    ),
    "the state of the cluster is in the data directory": "cluster-config-file",
    "peer-queue-max limits the data that waits for another node": ("cluster-link-sendbuf-limit=0"),
    "slots with an owner are always served": "cluster-allow-reads-when-down=no",
    "messages do not depend on the owners of slots": "cluster-allow-pubsubshard-when-down=yes",
    "a replica uses tls-cert-file, and nodes use cluster-tls-cert-file": (
        "tls-client-cert-file tls-client-key-file tls-client-key-file-pass"
    ),
    "TLS exchanges keys with elliptic curves": "tls-dh-params-file",
    "the server's order of ciphers always counts": "tls-prefer-server-ciphers=yes",
    "TLS sessions can be resumed for two hours": (
        "tls-session-caching=yes tls-session-cache-size tls-session-cache-timeout"
    ),
    "TLS handshakes get a millisecond in each tick": "max-new-tls-connections-per-cycle=1",
    _PROCESS: (
        "daemonize=no always-show-logo=no set-proc-title=yes proc-title-template"
        " shutdown-on-sigterm shutdown-on-sigint crash-log-enabled=yes"
        " crash-memcheck-enabled=yes ignore-warnings locale-collate"
    ),
    _SYSLOG: "syslog-enabled=no syslog-facility syslog-ident",
    _MEMORY: (
        "maxmemory-clients=0 maxmemory-eviction-tenacity activedefrag=no"
        " active-defrag-cycle-max active-defrag-cycle-min active-defrag-ignore-bytes"
        " active-defrag-max-scan-fields active-defrag-threshold-lower"
        " active-defrag-threshold-upper jemalloc-bg-thread=yes disable-thp=yes"
    ),
    "set it in the service manager": "oom-score-adj=no oom-score-adj-values=0,200,800",
    _THREADS: "io-threads=1 io-threads-do-reads=no",
    "hz does not depend on the number of clients": "dynamic-hz=yes",
    _CPU: "server_cpulist bio_cpulist aof_rewrite_cpulist bgsave_cpulist socket-mark-id",
    _MODULES: "loadmodule enable-module-command=no",
    "options that need protection cannot change at run time": "enable-protected-configs=no",
    "latency is measured for all commands, see /metrics": (
        "latency-tracking=yes latency-tracking-info-percentiles=50,99,99.9"
    ),
    "the system chooses the source address": "bind-source-addr",
}

_REASONS: dict[str, str] = {}
_USUAL_VALUES: dict[str, str] = {}
for _reason, _names in _NAMES_BY_REASON.items():
    for _name, _, _value in (word.partition("=") for word in _names.split()):
        _REASONS[_name], _USUAL_VALUES[_name] = _reason, _value

_NO_NODE_TLS = (
    "connections between nodes would not be encrypted; use cluster-tls-cert-file,"
    " cluster-tls-key-file and cluster-tls-ca-cert-file instead"
)

#: Refused directives: the harmless values, which are ignored, and the reason.
_REFUSED: dict[str, tuple[tuple[str, ...], str]] = {
    "sentinel": ((), "Meridian is not a Sentinel; run redis-sentinel, or use a cluster"),
    "tls-cluster": (("no",), _NO_NODE_TLS),
    "tls-ciphersuites": (
        ("",),
        "the cipher suites of TLS 1.3 cannot be restricted; remove the line, or use tls-ciphers"
        " with tls-protocols TLSv1.2",
    ),
}

#: Directives that protect data or access. A name that resembles one of them is refused.
_PROTECTIVE = (
    "aclfile", "appendfsync", "appendonly", "bind", "cluster-secret", "enable-debug-command",
    "include", "masterauth", "maxmemory", "maxmemory-policy", "min-replicas-to-write",
    "protected-mode", "rename-command", "replicaof", "requirepass", "tls-port", "unixsocketperm",
    "user",
)  # fmt: skip
_PROTECTIVE_PARTS = re.compile("acl|auth|bind|pass|protect|secret|ssl|tls")
_SIMILARITY_MIN = 0.8
_PLAIN_NAME = re.compile("[a-z0-9][a-z0-9_-]*")


def reason_ignored(name: str) -> str | None:
    """Why a directive of Redis is ignored; None if it is unknown."""
    lowered = name.lower()
    return _REFUSED[lowered][1] if lowered in _REFUSED else _REASONS.get(lowered)


def is_usual(name: str, arguments: Sequence[str]) -> bool:
    """Returns whether an ignored directive only repeats a default of Redis."""
    return ",".join(arguments).lower() == _USUAL_VALUES.get(name.lower(), "")


def reason_refused(name: str, arguments: Sequence[str]) -> str | None:
    """Why the server must not start with this directive; None if it can."""
    refused = _REFUSED.get(name.lower())
    if refused is None or " ".join(arguments).lower() in refused[0]:
        return None
    return refused[1]


def is_plain_name(name: str) -> bool:
    """Returns whether this can be the name of a directive.

    Other names are mistakes, such as `requirepass=secret` or an invisible character before the
    name.
    """
    return _PLAIN_NAME.fullmatch(name.lower()) is not None


def resembled_directive(name: str) -> str | None:
    """Returns the protective directive that an unknown name resembles, if any."""
    lowered = name.lower().replace("_", "-")
    close = difflib.get_close_matches(lowered, _PROTECTIVE, n=1, cutoff=_SIMILARITY_MIN)
    if close:
        return close[0]
    if _PROTECTIVE_PARTS.search(lowered):
        return difflib.get_close_matches(lowered, _PROTECTIVE, n=1, cutoff=0.0)[0]
    return None
