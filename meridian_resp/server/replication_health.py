"""Finds the partitions without a leader or with too few copies, and logs when that changes."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from cluster.identity import NodeId
from meridian_resp.session.cluster_port import ReplicationStatus

if TYPE_CHECKING:
    from meridian_resp.routing.connections import Connections
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.routing.routing import Routing

logger = logging.getLogger(__name__)

#: A partition is reported as leaderless only after this time, because a short election merely
#: delays requests.
_ELECTION_S: Final = 1.0
#: Interval between two checks. A problem is logged when two checks in a row have found it.
_LOOK_S: Final = 2.0


class ReplicationHealth:
    def __init__(self, replicas: Replicas, routing: Routing, connections: Connections) -> None:
        self._replicas = replicas
        self._routing = routing
        self._connections = connections
        self._look_at = 0.0
        self._had_troubles = False
        self._logged: list[str] = []

    def status(self, now: float) -> ReplicationStatus:
        routing, cluster_map = self._routing, self._replicas.map
        groups = self._replicas.core.groups
        missing = {node for node in routing.wanted if self._connections.find(node) is None}
        leaderless = {
            number
            for number, since in routing.leaderless.items()
            if now - since >= _ELECTION_S or number not in routing.leaders
        }
        degraded = {
            number
            for number in self._replicas.served
            if len(groups[number].in_sync) + 1 < len(groups[number].configuration.voters)
        }
        degraded.update(n for n, group in groups.items() if group.matched is not None)
        if missing and cluster_map is not None:
            partitions = cluster_map.partitions.items()
            degraded.update(n for n, one in partitions if not missing.isdisjoint(one.voters))
        return ReplicationStatus(
            partitions=0 if cluster_map is None else len(cluster_map.partitions),
            leaderless=tuple(sorted(leaderless)),
            degraded=tuple(sorted(degraded - leaderless)),
            connected=tuple(map(NodeId, sorted(self._connections.by_node.keys() - missing))),
            ahead=tuple(sorted(filter(self._replicas.is_ahead_of_map, self._replicas.served))),
        )

    def log_changes(self, now: float) -> None:
        if now < self._look_at:
            return
        self._look_at = now + _LOOK_S
        troubles = self.status(now).troubles
        if troubles and self._had_troubles:
            for text in troubles:
                if text not in self._logged:
                    logger.warning("%s", text)
            self._logged = troubles
        elif self._logged and not troubles:
            logger.warning("All partitions have a leader and all their copies again")
            self._logged = []
        self._had_troubles = bool(troubles)
