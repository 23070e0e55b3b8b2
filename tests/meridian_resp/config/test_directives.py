"""Directives of Redis that are not options of Meridian."""

import pytest

from meridian_resp.config.directives import reason_ignored, reason_refused, resembled_directive
from meridian_resp.config.parameters import find

# The names that a redis-server 7.0.15 answers to CONFIG GET *, and the directives besides them.
REDIS_NAMES = """
acl-pubsub-default aclfile acllog-max-len active-defrag-cycle-max active-defrag-cycle-min
active-defrag-ignore-bytes active-defrag-max-scan-fields active-defrag-threshold-lower
active-defrag-threshold-upper active-expire-effort activedefrag activerehashing always-show-logo
aof-disable-auto-gc aof-load-truncated aof-rewrite-incremental-fsync aof-timestamp-enabled
aof-use-rdb-preamble aof_rewrite_cpulist appenddirname appendfilename appendfsync appendonly
auto-aof-rewrite-min-size auto-aof-rewrite-percentage bgsave_cpulist bind bind-source-addr
bio_cpulist busy-reply-threshold client-output-buffer-limit client-query-buffer-limit
cluster-announce-bus-port cluster-announce-ip cluster-config-file cluster-enabled
cluster-node-timeout cluster-require-full-coverage crash-log-enabled crash-memcheck-enabled
daemonize databases dbfilename dir disable-thp dynamic-hz enable-debug-command
enable-module-command enable-protected-configs hash-max-listpack-entries hash-max-listpack-value
hash-max-ziplist-entries hash-max-ziplist-value hll-sparse-max-bytes hz ignore-warnings
io-threads io-threads-do-reads jemalloc-bg-thread latency-monitor-threshold latency-tracking
latency-tracking-info-percentiles lazyfree-lazy-eviction lazyfree-lazy-expire
lazyfree-lazy-server-del lazyfree-lazy-user-del lazyfree-lazy-user-flush lfu-decay-time
lfu-log-factor list-compress-depth list-max-listpack-size list-max-ziplist-size logfile loglevel
lua-time-limit masterauth masteruser maxclients maxmemory maxmemory-clients
maxmemory-eviction-tenacity maxmemory-policy maxmemory-samples min-replicas-max-lag
min-replicas-to-write min-slaves-max-lag no-appendfsync-on-rewrite notify-keyspace-events
oom-score-adj oom-score-adj-values pidfile port proc-title-template propagation-error-behavior
proto-max-bulk-len protected-mode rdb-del-sync-files rdb-save-incremental-fsync rdbchecksum
rdbcompression repl-backlog-size repl-diskless-sync replica-announce-ip replica-priority
replicaof requirepass sanitize-dump-payload save server_cpulist set-max-intset-entries
set-proc-title shutdown-on-sigint shutdown-on-sigterm shutdown-timeout slave-priority slaveof
slowlog-log-slower-than slowlog-max-len socket-mark-id stop-writes-on-bgsave-error
stream-node-max-bytes stream-node-max-entries supervised syslog-enabled syslog-facility
syslog-ident tcp-backlog tcp-keepalive timeout tls-auth-clients tls-ca-cert-file tls-port
tls-replication tracking-table-max-keys unixsocket unixsocketperm zset-max-listpack-entries
zset-max-listpack-value zset-max-ziplist-entries zset-max-ziplist-value rename-command
loadmodule user
"""


@pytest.mark.parametrize("name", REDIS_NAMES.split())
def test_every_directive_of_redis_is_known(name: str) -> None:
    assert find(name) is not None or reason_ignored(name)


def test_case_does_not_matter() -> None:
    assert reason_ignored("DBFILENAME") == reason_ignored("dbfilename") is not None
    assert reason_ignored("dbfilenam") is None


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("tls-ciphersuites", ("TLS_AES_256_GCM_SHA384",)),
        ("TLS-CLUSTER", ("yes",)),
        ("sentinel", ("monitor", "mymaster", "127.0.0.1", "6379", "2")),
    ],
)
def test_protection_that_is_not_supported_is_refused(
    name: str, arguments: tuple[str, ...]
) -> None:
    assert reason_refused(name, arguments)


@pytest.mark.parametrize(
    ("name", "arguments"),
    [
        ("tls-cluster", ("no",)),
        ("dbfilename", ("dump.rdb",)),
    ],
)
def test_directives_that_ask_for_nothing_are_accepted(
    name: str, arguments: tuple[str, ...]
) -> None:
    assert reason_refused(name, arguments) is None


@pytest.mark.parametrize(
    ("name", "resembled"),
    [
        ("requirepas", "requirepass"),
        ("RequirePasss", "requirepass"),
        ("require-pass", "requirepass"),
        ("password", "requirepass"),
        ("masterauht", "masterauth"),
        ("bind-address", "bind"),
        ("protectedmode", "protected-mode"),
        ("apendonly", "appendonly"),
        ("appendsync", "appendfsync"),
        ("renamecommand", "rename-command"),
        ("maxmemory_policy", "maxmemory-policy"),
        ("tls-prot", "tls-port"),
        ("replica-of", "replicaof"),
        ("users", "user"),
        ("includes", "include"),
    ],
)
def test_misspelt_protection_is_recognised(name: str, resembled: str) -> None:
    assert reason_ignored(name) is None
    assert resembled_directive(name) == resembled


OTHER_NAMES = """
availability-zone commandlog-execution-slower-than dual-channel-replication-enabled
events-per-io-thread hide-user-data-from-log import-mode list-max-ziplist-entries lookahead
max-new-connections-per-cycle rdma-port search-threads server-threads vm-enabled dbfilenam
"""


@pytest.mark.parametrize("name", OTHER_NAMES.split())
def test_other_unknown_names_resemble_nothing(name: str) -> None:
    assert resembled_directive(name) is None


def test_harmless_values_are_accepted_in_any_case() -> None:
    assert reason_refused("TLS-CLUSTER", ["NO"]) is None
