"""Counts this node's keys for the control plane; implements `DataPort`."""

from __future__ import annotations

from typing import TYPE_CHECKING

from cluster.errors import ClusterStopped
from cluster.reports import NodeReport
from meridian_resp.routing.replicas import count_stored_keys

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
    def __init__(self, keyspace: Keyspace, engine: Engine) -> None:
        self._keyspace = keyspace
        self._engine = engine

    def key_count(self) -> int:
        """See `DataPort.key_count`."""
        return count_stored_keys(self._engine, self._keyspace)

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
        """See `DataPort.report`."""
        return NodeReport(copies=int(self.key_count() > 0))
