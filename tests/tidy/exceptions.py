"""Exceptions from the rules, with reasons. An entry that is no longer needed fails the test."""

from collections.abc import Mapping

#: Files that may read the wall clock.
WALL_CLOCK: Mapping[str, str] = {
    "meridian_resp/server/io.py": "the reactor's real clock; the simulator has its own",
    "storage/engine.py": "the default for the injected clock, which timestamps files",
    "tools/bench/machine.py": "a measurement carries its date",
    "tools/ctl/commands/wal.py": "a write that is dated in the future shows a wrong clock",
}

#: Files that may keep a nursery on `self`.
STORED_NURSERY: Mapping[str, str] = {}

#: Tests that let real time pass.
SLEEPS: Mapping[str, str] = {
    "tests/harness/cluster_processes.py": "polls processes until they agree, with a deadline",
    "tests/harness/joined_servers.py": "waits in virtual time",
    "tests/process/failovers.py": "lets clients work between two faults of processes",
    "tests/harness/histories.py": "paces its clients",
    "tests/meridian_resp/routing/test_disk_space.py": "waits in virtual time",
    "tests/meridian_resp/routing/test_tracking.py": "waits in virtual time",
    "compat_tests/applications/test_client_side_caches.py": "polls a cache, with a deadline",
    "tests/meridian_resp/server/test_redis_replicas.py": "waits in virtual time",
    "tests/meridian_resp/server/test_backlog.py": "waits in virtual time",
    "tests/meridian_resp/server/test_disk_reserve.py": "waits in virtual time",
    "tests/harness/mixed_clients.py": "waits in virtual time",
    "tests/sim/caching_clients.py": "waits in virtual time",
    "tests/sim/collection_client.py": "waits in virtual time",
    "tests/sim/command_simulation.py": "waits in virtual time",
    "tests/sim/datacenter_servers.py": "waits in virtual time",
    "tests/meridian_resp/routing/test_datacenters.py": "its fixture waits in virtual time",
    "tests/sim/search_simulation.py": "waits in virtual time",
    "tests/sim/server_simulation.py": "waits in virtual time",
    "compat_tests/both.py": "polls what a server shows of its own time, with a deadline",
    "compat_tests/servers.py": "polls a starting process until it answers, with a deadline",
    "tests/meridian_resp/routing/test_large_collections.py": "its callers use a virtual clock",
    "tests/storage/compaction/test_pool.py": "polls worker processes, with a deadline",
}

#: Classes with more than one concrete base, by file.
SEVERAL_BASES: Mapping[str, str] = {}

#: Files with coroutines that never wait.
ASYNC_WITHOUT_AWAIT: Mapping[str, str] = {}

#: The cores, which import no clock, randomness, file or socket. A directory includes its files.
CORES = (
    "cluster/bootstrap/",
    "cluster/encoding.py",
    "cluster/journal/file_format.py",
    "cluster/journal/records.py",
    "cluster/control_plane.py",
    "cluster/control_state.py",
    "cluster/duplicates.py",
    "cluster/journal/group_records.py",
    "cluster/membership/heartbeats.py",
    "cluster/old_copies.py",
    "cluster/other_clusters.py",
    "cluster/rebalancing.py",
    "cluster/recovery.py",
    "cluster/reporting.py",
    "cluster/events.py",
    "cluster/journal/save_queue.py",
    "cluster/metadata/",
    "cluster/placement/",
    "cluster/raft/",
    "cluster/replication/",
    "cluster/transport/dialling.py",
    "cluster/transport/link.py",
    "cluster/transport/link_core.py",
    "meridian_resp/search/",
    "cluster/transport/link_timers.py",
    "cluster/transport/statistics.py",
    "cluster/transport/frames.py",
    "cluster/transport/handshake.py",
    "cluster/transport/hello.py",
    "cluster/transport/messages.py",
    "cluster/transport/seal.py",
    "meridian_resp/keyspace/",
    "meridian_resp/protocol/",
    "meridian_resp/routing/routing.py",
    "storage/batch_format.py",
    "storage/sstable/bloom.py",
    "storage/entry_format.py",
    "storage/group_log.py",
    "storage/keys.py",
    "storage/memtable.py",
    "storage/records.py",
)

#: Inside those directories, what is not a core.
NOT_CORES: Mapping[str, str] = {}
