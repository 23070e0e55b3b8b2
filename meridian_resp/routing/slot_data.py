"""Describes this node's data to the control plane; implements `DataPort`."""

from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from cluster.errors import ClusterStopped
from cluster.identity import NodeId
from cluster.replication.copies import slots_after_splits
from cluster.replication.remote import extend_report
from cluster.reports import NodeReport, PartitionReport
from cluster.slots import SlotSet
from meridian_resp.routing.replicas import Replicas, count_stored_keys

if TYPE_CHECKING:
    from meridian_resp.keyspace.keyspace import Keyspace
    from storage.engine import Engine


def other_databases_hold_keys(databases: str) -> str:
    """Returns the error for a data directory with keys in other databases than 0."""
    return (
        f"there are keys in {databases}, but a cluster node has only database 0, so clients "
        "could not reach them. Start without cluster-enabled and move them (MOVE, or COPY with "
        "DB), or delete them (FLUSHDB)"
    )


class SlotData:
    def __init__(
        self,
        keyspace: Keyspace,
        engine: Engine,
        replicas: Callable[[], Replicas | None],
        commands_per_s: Callable[[], float],
    ) -> None:
        """`replicas` is a function because `Replicas` is created after the control plane."""
        self._replicas = replicas
        self._commands_per_s = commands_per_s
        self._keyspace = keyspace
        self._engine = engine

    def key_count(self) -> int:
        return count_stored_keys(self._engine, self._keyspace)

    def has_keys(self) -> bool:
        groups = self._engine.groups
        return self.key_count() > 0 or any(map(groups.has_keys, groups.logs.values()))

    def copies(self) -> list[SlotSet]:
        logs = self._engine.groups.logs.values()
        has_keys = any(log.expects_keys for log in logs)
        return [slots for log in logs if has_keys for slots in slots_after_splits(log)]

    def verify_former_copies(self, cluster: str | None) -> None:
        groups = self._engine.groups
        former = [log for log in groups.logs.values() if log.cluster != cluster]
        if not any(log.expects_keys for log in former):
            for log in filter(groups.may_have_keys, former):
                log.doubt_counts()

    def unshared(self) -> tuple[str, ...]:
        numbered = self._keyspace.numbered
        records = {"library": numbered.libraries, "index": numbered.indexes}
        return tuple([noun for noun, record in records.items() if record.is_unshared])

    def busy_peers(self) -> tuple[NodeId, ...]:
        replicas = self._replicas()
        return () if replicas is None else replicas.core.state.busy_peers()

    def require_one_database(self) -> None:
        """Checks that no keys would be inaccessible on a cluster node.

        Raises:
            ClusterStopped: there are keys in other databases than 0.
        """
        others = [
            f"database {database.index} ({database.count})"
            for database in self._keyspace.databases[1:]
            if database.count
        ]
        if others:
            raise ClusterStopped(other_databases_hold_keys(", ".join(others)))

    def report(self) -> NodeReport:
        engine, replicas = self._engine, self._replicas()
        assert replicas is not None
        # Memtables have no sizes by slot, so each key gets an equal share of them.
        stored = engine.statistics()
        unflushed_per_key = (stored.memtable_bytes + stored.sealed_bytes) / max(
            1, self.key_count()
        )
        sent: Counter[int] = Counter()
        for transfer in replicas.transfers.sending.values():
            sent[transfer.group] += transfer.done_bytes
        partitions = []
        for number, led in replicas.core.statistics().led.items():
            if replicas.is_ahead_of_map(number):
                continue  # it does not serve all slots of the partition
            log = replicas.core.groups[number].log
            keys = max(0, log.counts.keys)
            size = engine.snapshots.size_bytes(log.slots) + round(keys * unflushed_per_key)
            in_sync = tuple(map(NodeId, led.in_sync))
            partitions.append(PartitionReport(number, keys, size, in_sync, sent[number]))
        report = NodeReport(
            len(engine.groups.logs), tuple(partitions), round(self._commands_per_s())
        )
        trouble = engine.trouble or replicas.transfers.trouble
        return extend_report(replicas.core.state, report, trouble)
