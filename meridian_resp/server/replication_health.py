"""Finds the partitions that are unserved or have too few copies, and logs when that changes."""

import logging
from typing import TYPE_CHECKING, Final

from cluster.identity import NodeId
from cluster.raft import Role
from meridian_resp.session.cluster_port import ReplicationStatus

if TYPE_CHECKING:
    from cluster.metadata.values import ClusterMap
    from meridian_resp.routing.connections import Connections
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.routing.routing import Routing

logger = logging.getLogger(__name__)

#: A partition is reported as leaderless only after this time, because a short election merely
#: delays requests.
_ELECTION_S: Final = 1.0
#: Interval between two checks. A problem is logged when two checks in a row have found it.
_LOOK_S: Final = 2.0
#: A leader is reported as stalled only after this time, because its first commit needs fsyncs.
_STALL_S: Final = 3.0


class ReplicationHealth:
    def __init__(self, replicas: Replicas, routing: Routing, connections: Connections) -> None:
        self._replicas = replicas
        self._routing = routing
        self._connections = connections
        self._look_at = 0.0
        self._had_troubles = False
        self._logged: list[str] = []
        self._map: ClusterMap | None = None
        #: The partitions that have lost their majority in `_map`.
        self._recovering: set[int] = set()
        #: Since when all checks have found a partition waiting for its first commit.
        self._waiting_since: dict[int, float] = {}
        self._logged_blocked: dict[int, set[str]] = {}

    def status(self, now: float) -> ReplicationStatus:
        routing, cluster_map = self._routing, self._replicas.map
        groups = self._replicas.core.groups
        missing = {node for node in routing.wanted if self._connections.find(node) is None}
        leaderless = {
            number
            for number, since in routing.leaderless.items()
            if now - since >= _ELECTION_S or number not in routing.leaders
        }
        stalled = {
            number
            for number, since in self._waiting_since.items()
            if now - since >= _STALL_S and number not in leaderless and self._is_waiting(number)
        }
        degraded = {
            number
            for number in self._replicas.served
            if len(groups[number].in_sync) + 1 < len(groups[number].configuration.voters)
        }
        degraded.update(n for n, group in groups.items() if group.matched is not None)
        degraded.update(
            group.number
            for group in self._replicas.core.state.needing
            if group.follows is None and group.name in group.target.reported
        )
        if missing and cluster_map is not None:
            partitions = cluster_map.partitions.items()
            degraded.update(n for n, one in partitions if not missing.isdisjoint(one.voters))
        return ReplicationStatus(
            partitions=0 if cluster_map is None else len(cluster_map.partitions),
            leaderless=tuple(sorted(leaderless)),
            degraded=tuple(sorted(degraded - leaderless - stalled)),
            connected=tuple(map(NodeId, sorted(self._connections.by_node.keys() - missing))),
            ahead=tuple(sorted(filter(self._replicas.is_ahead_of_map, self._replicas.served))),
            stalled=tuple(sorted(stalled)),
            leader_epoch=routing.leader_epoch,
        )

    def log_changes(self, now: float) -> None:
        if now < self._look_at:
            return
        self._look_at = now + _LOOK_S
        self._update_waiting(now)
        status = self.status(now)
        self._log_blocked_voters(status.stalled)
        troubles = status.troubles
        if troubles and self._had_troubles:
            for text in troubles:
                if text not in self._logged:
                    logger.warning("%s", text)
            self._logged = troubles
        elif self._logged and not (troubles or self._waiting_since):
            logger.warning(
                "All partitions have a leader and all their copies again, as seen by this node"
            )
            self._logged = []
        self._had_troubles = bool(troubles)

    def _update_waiting(self, now: float) -> None:
        current = self._replicas.map
        if current is not self._map:
            self._map = current
            self._recovering = set() if current is None else _find_recovering(current)
        waiting = filter(self._is_waiting, self._recovering.union(self._replicas.core.groups))
        self._waiting_since = {number: self._waiting_since.get(number, now) for number in waiting}

    def _is_waiting(self, number: int) -> bool:
        """Whether the partition's leader has yet to commit the entry after which it serves.

        No message has that information, so other nodes detect it only after the loss of a
        majority. A leader that serves then replaces the voters at once, and reports them.
        """
        group = self._replicas.core.groups.get(number)
        if group is not None and group.role is Role.LEADER:
            return not group.is_serving and group.successor is None
        if group is not None and group.follows and not group.quorum.has_lost_majority:
            return False  # the map gets the new voters only while the metadata log has a leader
        return number in self._recovering

    def _log_blocked_voters(self, stalled: tuple[int, ...]) -> None:
        core = self._replicas.core
        self._logged_blocked = {n: self._logged_blocked.get(n, set()) for n in stalled}
        for group in filter(None, map(core.groups.get, stalled)):
            links = filter(None, map(core.state.links.get, group.replicas))
            blocked = {link.peer for link in links if group.number in link.blocked}
            if blocked - self._logged_blocked[group.number]:
                self._logged_blocked[group.number] |= blocked
                logger.warning(
                    "Partition %d has blocked voters: %s. They have a split that this leader's "
                    'snapshots lack. If it stays unserved, read "Blocked voters" in '
                    "docs/cluster.md",
                    group.number,
                    " ".join(sorted(blocked)),
                )


def _find_recovering(current: ClusterMap) -> set[int]:
    """Returns the partitions that have lost their majority, and have reported no new voters."""
    return {
        number
        for number, partition in current.partitions.items()
        if 0 < 2 * len(current.voters_of(partition)) <= len(partition.voters)
    }
