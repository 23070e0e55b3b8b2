"""The change feed: tells the nodes with tracking clients which keys have changed.

A node with a tracking client subscribes on each of its data connections. Its peers then send it
the names of all keys that change in the partitions they lead, when the changes are committed. A
subscription travels ahead of the reads on its connection, so no change after a read is missed.

Leaders keep no state about keys or clients, so nothing is handed over. Instead, a node invalidates
all keys whenever it loses a route. See docs/protocols/forwarding.md.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp.routing.messages import Changed, Subscribe, Subscribed
from meridian_resp.session.tracking import PROTOCOL

if TYPE_CHECKING:
    from collections.abc import Callable

    from cluster.replication.quorum_waits import Failed
    from cluster.replication.sender import Write
    from meridian_resp.routing.connections import Connections, Peer
    from meridian_resp.routing.messages import FeedMessage
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.routing.routing import Routing
    from meridian_resp.session.tracking import Changes, Tracking

#: Time between two invalidations of all keys while changes may be missed.
_GAP_INTERVAL_S: Final = 1.0


class _HeldChanges:
    """The changes of a tick in a partition, until they are committed. Implements `Held`."""

    def __init__(self, changes: Changes, publish: Callable[[Changes], None]) -> None:
        self._changes = changes
        self._publish = publish

    def release(self) -> None:
        self._publish(self._changes)

    def fail(self, text: str, failed: Failed) -> None:
        """The changes may still be committed, and later reads at this leader see them."""
        if failed.unmet is not None:
            self._changes.is_emptied = True
            self.release()


class ChangeFeed:
    """Both ends of the feed on one node."""

    def __init__(
        self, tracking: Tracking, replicas: Replicas, connections: Connections, routing: Routing
    ) -> None:
        self._tracking = tracking
        self._replicas = replicas
        self._connections = connections
        self._routing = routing
        self._subscribers: dict[Peer, None] = {}
        #: Numbers the periods in which this node has tracking clients; 0 between them.
        self._subscription = 0
        self._last_subscription = 0
        self._lost_routes = 0
        self._was_supported = True
        #: The leader of some partition may not be sending its changes.
        self._has_gap = False
        self._gap_reported_at = 0.0

    # --- the leader ---

    def take_tick(self, writes: list[Write]) -> None:
        """Holds the changes of this tick. Must be called before its writes are appended."""
        by_group = self._tracking.take_changes()
        for write in writes:
            changes, group = by_group.pop(write.group.number, None), write.group
            if changes is not None:
                held = _HeldChanges(changes, self._publish)
                self._replicas.core.wait(held, [(group, group.majority)])
        # A flush that finds nothing to delete writes no entry, so it has no commit to wait for.
        if flushes := [changes for changes in by_group.values() if changes.is_emptied]:
            self._publish(flushes[0])

    def _publish(self, changes: Changes) -> None:
        own = self._connections.own
        for peer in self._subscribers:
            peer.feed.append(_as_message(changes, (peer,)))
        if self._tracking.clients:
            self._invalidate(_as_message(changes, (own, None)))

    def forget_peer(self, peer: Peer) -> None:
        """Ends the subscription of a peer, if it has one."""
        self._subscribers.pop(peer, None)
        self._tracking.set_subscribed(bool(self._subscribers))

    def receive(self, peer: Peer, messages: list[FeedMessage]) -> None:
        """Must be called before the requests that have arrived with these messages are run."""
        for message in messages:
            if isinstance(message, Changed):
                self._invalidate(message)
            elif isinstance(message, Subscribed):
                peer.confirmed_subscription = message.number
                self._close_gap()
            elif message.number:
                self._subscribers[peer] = None
                self._tracking.set_subscribed(True)
                peer.feed.append(Subscribed(message.number))
            else:
                self.forget_peer(peer)

    # --- the client's node ---

    def _invalidate(self, message: Changed) -> None:
        if message.writers is None:
            self._tracking.invalidate_all()
        else:
            self._tracking.invalidate(message.writers)

    def subscribe(self) -> None:
        """Starts or ends subscriptions. Must be called before the requests of a tick are sent."""
        if not self._tracking.clients:
            if not self._subscription:
                return
            self._subscription, self._has_gap = 0, False
        elif not self._subscription:
            self._subscription = self._last_subscription = self._last_subscription + 1
            self._has_gap = not self._is_complete()
        was_supported, self._was_supported = self._was_supported, self._is_supported
        if self._is_supported:
            if not was_supported:  # no leader has reported the changes after the reads so far
                self._tracking.invalidate_all(is_doubt=True)
            for peer in self._connections.by_node.values():
                if peer.subscription != self._subscription:
                    peer.subscription = self._subscription
                    peer.feed.append(Subscribe(self._subscription))

    def follow_routes(self) -> None:
        """Must be called after routes have changed."""
        lost_routes, self._lost_routes = self._lost_routes, self._routing.lost_routes
        if lost_routes != self._lost_routes and self._tracking.clients:
            self._tracking.invalidate_all(is_doubt=True)
            self._has_gap = True

    def check(self, now: float) -> None:
        """Tells clients in BCAST mode about a gap, because they may read through other nodes."""
        cluster_map = self._replicas.map
        if self._tracking.by_prefix and cluster_map is not None:
            self._routing.wanted.update(cluster_map.members)
        self._close_gap()
        if not self._has_gap:
            self._gap_reported_at = now
        elif now >= self._gap_reported_at + _GAP_INTERVAL_S:
            self._gap_reported_at = now
            peers = [peer for peer in self._connections.by_node.values() if not peer.is_silent]
            if all(peer.confirmed_subscription == self._subscription for peer in peers):
                self._tracking.invalidate_prefixes()
            else:  # a leader may answer reads, but be too old to report changes
                self._tracking.invalidate_all(is_doubt=True)

    def _close_gap(self) -> None:
        if self._has_gap and self._is_complete():
            self._has_gap = False
            self._tracking.invalidate_prefixes()

    @property
    def _is_supported(self) -> bool:
        return self._replicas.map is not None and self._replicas.map.protocol >= PROTOCOL

    def _is_complete(self) -> bool:
        """Returns whether the leaders of all partitions have confirmed the subscription."""
        cluster_map, own = self._replicas.map, self._connections.own
        if cluster_map is None or not self._is_supported:
            return False
        for partition in cluster_map.partitions.values():
            route = self._routing.by_slot[partition.slots.ranges[0][0]]
            if route is None:
                return False
            if route.peer is not own and route.peer.confirmed_subscription != self._subscription:
                return False
        return True


def _as_message(changes: Changes, receiver: tuple[Peer | None, ...]) -> Changed:
    """Client ids have a meaning only on their node, so those of other nodes become 0."""
    if changes.is_emptied:
        return Changed(None)
    writers = changes.writers.items()
    return Changed({key: client if node in receiver else 0 for key, (node, client) in writers})
