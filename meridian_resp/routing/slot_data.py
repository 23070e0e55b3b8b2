"""Counts this node's keys by slot for the control plane; implements `DataPort`."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from cluster.errors import ClusterStopped
from cluster.reports import NodeReport
from meridian_resp.keyspace.scanning import count_keys
from storage import StorageError

if TYPE_CHECKING:
    from cluster.slots import SlotSet
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.routing.routing import Routing

logger = logging.getLogger(__name__)

#: Maximum number of records read per call, which takes about ten milliseconds.
RECORDS_MAX: Final = 10_000


def other_databases_hold_keys(databases: str) -> str:
    """Returns the error for a data directory with keys in other databases than 0."""
    return (
        f"there are keys in {databases}, but a cluster node has only database 0, so clients "
        "could not reach them. Start without cluster-enabled and move them (MOVE, or COPY with "
        "DB), or delete them (FLUSHDB)"
    )


class SlotData:
    """Counts keys by slot, and keeps slots empty while they are moved."""

    def __init__(self, keyspace: Keyspace, routing: Routing) -> None:
        self._keyspace = keyspace
        self._routing = routing

    def count_keys(self, slots: SlotSet) -> int:
        """See `DataPort.count_keys`. Exact up to some thousands, and at least 1 if there are any.

        Unreadable data counts as a key, so that slots that may have keys are not given away.
        Cluster nodes have only database 0.
        """
        database = self._keyspace.databases[0]
        count = 0
        for first, last in slots.ranges:
            left = RECORDS_MAX - count
            if left <= 0:
                break
            try:
                count += count_keys(database, first, last, records_max=left)
            except StorageError as failure:
                logger.error(
                    "Slots %d to %d cannot be read and are treated as not empty: %s",
                    first,
                    last,
                    failure,
                )
                return count + 1
        return count

    def key_count(self) -> int:
        """See `DataPort.key_count`."""
        return sum(database.count for database in self._keyspace.databases)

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
