"""The routing table: where requests for a slot are sent.

The cluster map says which partition has a slot, and the replication core which node leads it.
"""

from typing import TYPE_CHECKING, Final, NamedTuple

from cluster.identity import NodeId
from cluster.metadata.views import shown_master
from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from meridian_resp.config.workers import host_for_client
from meridian_resp.errors import CommandError
from meridian_resp.routing.messages import ANY_TERM

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cluster.metadata.values import MapPartition
    from meridian_resp.config.settings import Settings
    from meridian_resp.routing.connections import Connections, Peer
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.session.session import Session

CROSS_SLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"
NOT_SERVED: Final = "CLUSTERDOWN Hash slot not served"
CLUSTER_DOWN: Final = "CLUSTERDOWN The cluster is down"
#: In clusters up to this size, all members connect to each other and so know all leaders. In
#: larger clusters, two nodes connect only if they share a partition, or if one has a request to
#: forward to the other.
FULL_MESH_MEMBERS_MAX: Final = 32


class Route(NamedTuple):
    """The route to a reachable leader, valid for one term."""

    peer: Peer
    group: int
    term: int


def common_slot(keys: Iterable[bytes]) -> int | None:
    """Returns the slot of all keys; None if there are no keys.

    Raises:
        CommandError: CROSSSLOT, the keys have several slots.
    """
    slots = set(map(slot_of, keys))
    if len(slots) > 1:
        raise CommandError(CROSS_SLOT)
    return slots.pop() if slots else None


class Routing:
    """The routes of all slots.

    Attributes:
        by_slot: None while no leader can be reached. The list object never changes.
        leaders: the last known leader of each partition, or its likely successor.
        leaderless: for each partition without a route, the time when it lost its route.
        wanted: the nodes to which this one needs a connection.
        is_down: all requests are refused, because of `cluster-require-full-coverage`.
        lost_routes: rises whenever a route ends or the slots of the partitions change.
        leader_epoch: changes when a partition loses its leader, and when it has one again. It is
            derived from the terms. It can fall: after a restart, until the leaders are known, and
            when a leader is reached again in the same term.
    """

    def __init__(self, replicas: Replicas, connections: Connections, settings: Settings) -> None:
        self._replicas = replicas
        self._connections = connections
        self._settings = settings
        self.by_slot: list[Route | None] = [None] * SLOT_COUNT
        #: The slots of each partition, and the partition of each slot.
        self._slots: dict[int, SlotSet] = {}
        self._numbers: list[int | None] = [None] * SLOT_COUNT
        self.leaders: dict[int, NodeId] = {}
        self.leaderless: dict[int, float] = {}
        self.wanted: set[NodeId] = set()
        self.is_down = False
        self.lost_routes = 0
        #: The term of each partition's latest route.
        self._terms: dict[int, int] = {}
        self.leader_epoch = 0

    def change_map(self) -> None:
        """Reads the map again. Call `update` afterwards."""
        cluster_map = self._replicas.map
        partitions = {} if cluster_map is None else cluster_map.partitions
        slots = {number: partition.slots for number, partition in partitions.items()}
        if slots != self._slots:
            self._slots, self._numbers = slots, [None] * SLOT_COUNT
            self.by_slot[:] = [None] * SLOT_COUNT
            self.lost_routes += 1
            for number in self.leaders.keys() - slots.keys():  # a failover can undo a split
                del self.leaders[number], self._terms[number]
            for number, own in slots.items():
                for first, last in own.ranges:
                    self._numbers[first : last + 1] = [number] * (last - first + 1)
        if cluster_map is None:
            self.leaderless, self.wanted = {}, set()
            self.leader_epoch = 0
            return
        self.is_down = self._settings.cluster_require_full_coverage and None in self._numbers
        self.wanted.intersection_update(cluster_map.members)
        if len(cluster_map.members) <= FULL_MESH_MEMBERS_MAX:
            self.wanted.update(cluster_map.members)

    def update(self, now: float) -> None:
        """Derives the routes from the known leaders and the connections."""
        cluster_map, known = self._replicas.map, self._replicas.core.leaders
        if cluster_map is None:
            return
        self.wanted.update(map(NodeId, self._replicas.core.peers))
        leaderless = {}
        for number, partition in cluster_map.partitions.items():
            group = number
            if partition.parent is not None and not (partition.voters or known[number][0]):
                # The parent serves the slots until the split is in the parent's log.
                group = partition.parent
            term, leader = known[group]
            peer = self._connections.find(leader)
            if self.by_slot[partition.slots.ranges[0][0]] == (peer, group, term):
                continue
            route = None if peer is None else Route(peer, group, term)
            if peer is not None:
                self.leaders[number], self._terms[number] = peer.node, term
            elif self.wanted.issuperset(self._find_voters(partition)):
                leaderless[number] = self.leaderless.get(number, now)
                self._show_successor(partition)
            for first, last in partition.slots.ranges:
                if self.by_slot[first] != route:
                    self.lost_routes += self.by_slot[first] is not None
                    self.by_slot[first : last + 1] = [route] * (last - first + 1)
        self.leaderless = leaderless
        self.leader_epoch = 2 * sum(self._terms.values()) + len(leaderless)

    def _show_successor(self, partition: MapPartition) -> None:
        """Sends cluster clients to a live replica during an election. Their requests wait there.

        redis-py would use up its retries on the dead leader within milliseconds.
        """
        find, last = self._connections.find, self.leaders.get(partition.number)
        if last is not None and find(last) is None:
            reachable = [node for node in partition.voters if find(node) is not None]
            if 2 * len(reachable) > len(partition.voters):
                self.leaders[partition.number] = reachable[0]

    def partition_of(self, slot: int) -> MapPartition:
        """Returns the partition of a slot. Raises CommandError if the map does not serve it."""
        number, cluster_map = self._numbers[slot], self._replicas.map
        if number is None or cluster_map is None:
            raise CommandError(NOT_SERVED)
        if self.is_down:
            raise CommandError(CLUSTER_DOWN)
        return cluster_map.partitions[number]

    def find_covered(self, session: Session, master: NodeId | None) -> list[MapPartition]:
        """Returns the partitions that a command such as KEYS covers.

        With `cluster-redirects`, clients send it to all nodes. Each node covers the partitions
        that it leads. It also covers its leaderless partitions, because no other node would.

        Clients may scan a replica instead of its master. So a read also covers the partitions
        that `master` leads, which is the result of `find_master`.
        """
        cluster_map, own = self._replicas.map, self._connections.own
        if cluster_map is None:
            return []
        covered = []
        for partition in cluster_map.partitions.values():
            route = self.by_slot[partition.slots.ranges[0][0]]
            if not self.redirects(session) or (
                route.peer.node in (own.node, master)
                if route
                else own.node in cluster_map.voters_of(partition)
            ):
                covered.append(partition)
        return covered

    def find_scanned(self, session: Session, cursor: int) -> list[MapPartition]:
        """Returns the partitions that SCAN covers, including those with which the scan began.

        A cluster client may have passed these slots on their new leader, or may not know it.

        Raises:
            CommandError: this node has left the cluster since the scan began.
        """
        covered = self.find_covered(session, self.find_master(session))
        if not cursor:
            session.scanned = covered
        if not session.scanned or session.scanned == covered:
            return covered
        if self._replicas.map is None:
            raise CommandError(NOT_SERVED)
        slots = SlotSet.union([one.slots for one in (*covered, *session.scanned)])
        return [one for one in self._replicas.map.partitions.values() if one.slots & slots]

    def find_master(self, session: Session) -> NodeId | None:
        """Returns this node's master in CLUSTER SLOTS, if the client has sent READONLY."""
        cluster_map = self._replicas.map
        if cluster_map is None or not session.is_readonly:
            return None
        own = cluster_map.members.get(self._connections.own.node)
        if own is None:
            return None
        return shown_master(own.node, own.replicates, {*self.leaders.values()})

    def find_copy(self, slot: int) -> Route | None:
        """Returns the route to any replica, for a read at ONE. Raises CommandError."""
        partition = self.partition_of(slot)
        if self._replicas.find_copy(slot) is not None:
            return Route(self._connections.own, partition.number, ANY_TERM)
        peer = next(filter(None, map(self._connections.find, partition.voters)), None)
        if peer is None and self._replicas.map is not None:
            remote = self._replicas.map.remote_of(partition.placements)
            others = [node for node in remote if node != self._connections.own.node]
            peer = next(filter(None, map(self._connections.find, others)), None)
        return None if peer is None else Route(peer, partition.number, ANY_TERM)

    def find_own_copy(self, slot: int) -> Route | None:
        """Returns the route to this node's replica if it follows a leader and is in sync."""
        group = self._replicas.find_copy(slot)
        if group is None or group.follows is None:
            return None
        return Route(self._connections.own, group.number, ANY_TERM)

    def expect_leader(self, slot: int, now: float) -> None:
        """Prepares to wait for the leader of a slot.

        Raises:
            CommandError: the slot has had no leader for `cluster-forward-timeout` already.
        """
        partition = self.partition_of(slot)
        if not self.wanted.issuperset(partition.voters):
            self.wanted.update(partition.voters)
            self._connections.connect(partition.voters, now)
            self._connections.has_changed = True
        since = self.leaderless.get(partition.number, now)
        if now - since >= self._settings.cluster_forward_timeout_ms / 1000:
            raise CommandError(self.no_leader(slot))

    def no_leader(self, slot: int) -> str:
        """Returns the error for a request that found no leader in time. Raises CommandError."""
        partition = self.partition_of(slot)
        voters = len(self._find_voters(partition))
        needed = min(len(partition.voters) // 2 + 1, voters)
        return (
            f"NOQUORUM no leader within {self._settings.cluster_forward_timeout_ms} ms: slot "
            f"{slot} needs {needed} of {voters} replicas, and "
            f"{self.count_reachable(partition)} can be reached; nothing was done"
        )

    def _find_voters(self, partition: MapPartition) -> list[NodeId]:
        """Returns the voters without those that were removed."""
        members = {} if self._replicas.map is None else self._replicas.map.members
        return [node for node in partition.voters if node in members]

    def count_reachable(self, partition: MapPartition) -> int:
        return sum([self._connections.find(node) is not None for node in partition.voters])

    def reaches_majority(self, slot: int) -> bool:
        """Returns whether most voters of a slot can be reached. Raises CommandError."""
        partition = self.partition_of(slot)
        return 2 * self.count_reachable(partition) > len(partition.voters)

    def redirects(self, session: Session) -> bool:
        """Returns whether a client is expected to send each request to the right node."""
        return session.is_direct or self._settings.cluster_redirects

    def redirect(self, slot: int, session: Session) -> None:
        """Raises MOVED if another node leads the slot and clients want to be redirected.

        Returns if that node has no port of the client's kind, so the request is forwarded.
        """
        route, cluster_map = self.by_slot[slot], self._replicas.map
        if not self.redirects(session) or route is None or cluster_map is None:
            return
        member = cluster_map.members.get(route.peer.node)
        if member is not None and route.peer is not self._connections.own:
            is_tls = session.is_tls
            port = self._connections.tls_port_of(member.node) if is_tls else member.client_port
            if port:
                host = host_for_client(self._settings, member.endpoint.host, session.local_address)
                raise CommandError(f"MOVED {slot} {host}:{port}")
