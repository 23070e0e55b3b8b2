"""Data connections: one per pair of nodes, for replication and forwarded requests.

The connection is the link that the node with the smaller id has opened. That node sends a
`GroupConnection` request, and the node with the larger id accepts it. If the node with the larger
id needs the connection first, it asks its peer to send the request.

A node is also a peer of itself, without a link. So a delayed request takes the same code path,
whichever node becomes its leader.
"""

import logging
import math
from collections import deque
from typing import TYPE_CHECKING, Final

import msgspec

from cluster.transport.messages import GroupConnection, GroupMessages
from meridian_resp.routing.messages import Status, TickMessage, decode_tick, encode_tick
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cluster.data_plane import PeerLink
    from cluster.identity import NodeId
    from cluster.replication.link import Link
    from cluster.replication.messages import Message
    from meridian_resp.routing.messages import FeedMessage, ForwardedReply, ForwardedRequest
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.session.cluster_port import ClusterPort

logger = logging.getLogger(__name__)

#: A longer message is sent in parts of this size.
PART_BYTES: Final = 1 << 20
MESSAGE_BYTES_MAX: Final = 4 << 30
#: Parts stay in `Connection.unsent` while the link has this many bytes queued. This leaves room on
#: the link for messages of the control plane.
_LINK_BYTES_MAX: Final = 4 << 20
#: Minimum time between two attempts to connect to a node.
_ASK_INTERVAL_S: Final = 0.1
#: A connection that is silent for this long is replaced. TCP would take longer to recover.
_SILENCE_S: Final = 10.0
#: Time for a peer's delayed messages to arrive, counted from the first one after a silence.
_CATCH_UP_S: Final = 0.5
#: Only a busy node sends an empty message: in a long tick, or while it receives a long message.
_KEEPALIVE: Final = TickMessage([], [], [])


class Peer:
    """A connected node, or this node itself. Each new connection gets a new object.

    Attributes:
        requests, replies, feed: to be sent at the end of the tick.
        subscription, confirmed_subscription: of this node to the peer's changes (change_feed.py).
        reply_bytes: size of the replies that are made but not sent.
        request_bytes: size of the requests that the peer has not answered.
        is_silent: no complete part of a message has arrived for an election timeout, so the peer
            gets no more requests.
        is_doubtful: no byte has arrived for an election timeout, or the peer has only just
            answered again. Its blocking pops are suspended, because it may be dead, or their
            cancellations may still be on the way.
    """

    def __init__(self, node: NodeId) -> None:
        self.node = node
        self.replication: Link | None = None
        self.requests: list[ForwardedRequest] = []
        self.replies: list[ForwardedReply] = []
        self.feed: list[FeedMessage] = []
        self.subscription = self.confirmed_subscription = 0
        self.reply_bytes = 0
        self.request_bytes = 0
        self.is_silent = self.is_doubtful = False
        self.is_closed = False

    @property
    def queued_bytes(self) -> int:
        """Bytes that are not sent yet."""
        return 0

    def take_message(self, replication: list[Message]) -> TickMessage:
        message = TickMessage(replication, self.requests, self.replies)
        self.requests, self.replies = [], []
        if self.feed:
            message.feed, self.feed = self.feed, []
        return message


class Connection(Peer):
    """A peer at the other end of a link."""

    def __init__(self, link: PeerLink, replication: Link, now: float) -> None:
        super().__init__(link.node)
        self.link = link
        self.replication: Link = replication
        self.heard_at = now
        #: The first message at or after this time clears `is_doubtful`.
        self.trusted_at = now
        self.unsent: deque[GroupMessages] = deque()
        self._unsent_bytes = 0
        self._longest_bytes = 0
        #: Size of the messages that were queued after the last reply for a client.
        self._bytes_after_replies = math.inf
        self._received = bytearray()

    @property
    def queued_bytes(self) -> int:
        return self.link.queued_bytes + self._unsent_bytes

    def send(self, message: TickMessage, bytes_max: int) -> bool:
        """Queues a message; returns False if the peer is too slow.

        The longest queued message does not count for the limit, so any entry can be replicated.
        """
        data = encode_tick(message)
        size = len(data)
        self._bytes_after_replies += size
        for reply in message.replies:
            if reply.status is Status.ANSWERED:
                self._bytes_after_replies = 0
                break
        if size <= PART_BYTES and not self.unsent and self.link.queued_bytes < _LINK_BYTES_MAX:
            return self.link.send(GroupMessages(data))
        self._longest_bytes = max(self._longest_bytes, size) if self.unsent else size
        self._unsent_bytes += size
        for start in range(0, size, PART_BYTES):
            end = start + PART_BYTES
            self.unsent.append(GroupMessages(data[start:end], is_last=end >= size))
        return self._unsent_bytes - self._longest_bytes <= bytes_max and self.send_parts()

    def has_unsent_replies(self, socket_bytes: int) -> bool:
        """Reports whether a reply is waiting for an fsync, for a quorum or for the peer to read.

        `socket_bytes` is the number of unsent bytes in the socket buffer. The queues also have
        frame headers and messages of the control plane, so a sent reply may count as unsent.
        """
        if self.reply_bytes or self.replies:
            return True
        return self.queued_bytes + socket_bytes > self._bytes_after_replies

    def send_parts(self) -> bool:
        """Moves waiting parts to the link; returns False if the link has failed."""
        while self.unsent and self.link.queued_bytes < _LINK_BYTES_MAX:
            if not self.link.send(self.unsent[0]):
                return False
            self._unsent_bytes -= len(self.unsent.popleft().data)
        return True

    def decode(self, part: GroupMessages) -> TickMessage:
        """Adds a part; returns the complete message, or an empty one if more parts must follow.

        Raises DecodeError.
        """
        if part.is_last and not self._received:
            return decode_tick(part.data)
        self._received += part.data
        if len(self._received) > MESSAGE_BYTES_MAX:
            raise msgspec.DecodeError("the message is too long")
        if not part.is_last:
            return TickMessage([], [], [])
        data, self._received = self._received, bytearray()
        return decode_tick(data)


class Connections:
    """The data connections of a node.

    Attributes:
        own: this node as a peer.
        ended: closed connections that may still have pending requests. The server empties this
            list.
        has_changed: a peer has connected, disconnected or timed out. The server resets it.
    """

    def __init__(self, port: ClusterPort, replicas: Replicas, queue_bytes_max: int) -> None:
        self._port = port
        self._replicas = replicas
        self._queue_bytes_max = queue_bytes_max
        self.own = Peer(port.own_id)
        self.by_node: dict[str, Connection] = {}
        self.ended: list[Connection] = []
        self.has_changed = False
        self._asked_at: dict[NodeId, float] = {}

    def find(self, node: str | None) -> Peer | None:
        """Returns the peer to which requests for a node can be sent now."""
        if node == self.own.node:
            return self.own
        peer = self.by_node.get(node or "")
        return None if peer is None or peer.is_silent else peer

    def tls_port_of(self, node: NodeId) -> int:
        """Returns a node's port for TLS clients; 0 if none is known."""
        return next((it.metadata.tls_port for it in self._port.members() if it.node == node), 0)

    # --- connecting ---

    def connect(self, nodes: Iterable[NodeId], now: float) -> None:
        """Requests a connection from each of these nodes that has none."""
        for node in nodes:
            is_missing = node not in self.by_node and node != self.own.node
            if is_missing and now >= self._asked_at.get(node, now - 1) + _ASK_INTERVAL_S:
                self._asked_at[node] = now
                self._ask(node)

    def _ask(self, node: NodeId) -> None:
        cluster_map = self._replicas.map
        if cluster_map is not None and node in cluster_map.members:
            request = GroupConnection(cluster_map.cluster, is_request=True)
            self._port.send(cluster_map.members[node].endpoint, request)

    def on_handshake(self, link: PeerLink, message: GroupConnection, now: float) -> None:
        """Handles a request for a connection, or its acceptance. Only members may connect."""
        known = self.by_node.get(link.node)
        if known is not None and known.link is link:
            return
        cluster_map = self._replicas.map
        if (
            cluster_map is None
            or cluster_map.cluster != message.cluster
            or not self._port.is_member(link.node, link.start)
        ):
            if not message.is_request:
                self._port.drop(link, "this node does not know it as a member yet")
            return
        if link.is_outgoing != (self.own.node < link.node):
            if known is not None and known.link.start != link.start:
                self.drop(known, "the node was restarted", now)
            if link.node not in self.by_node and not link.is_outgoing:
                self._ask(link.node)
            return
        if message.is_request == link.is_outgoing:
            return
        if known is not None:
            self.drop(known, "the node has opened another data connection", now)
        if link.is_outgoing or link.send(GroupConnection(message.cluster, is_request=False)):
            replication = self._replicas.core.connect(link.node, now)
            self.by_node[link.node] = Connection(link, replication, now)
            self.has_changed = True

    def on_link_down(self, link: PeerLink, now: float) -> None:
        connection = self.by_node.get(link.node)
        if connection is not None and connection.link is link:
            del self.by_node[link.node]
            connection.is_closed = self.has_changed = True
            self.ended.append(connection)
            # Most likely the peer's process has ended, so elections may start early. If the peer
            # is still alive, the other voters refuse the pre-votes.
            self._replicas.core.disconnect(connection.replication, now, is_refused=True)

    def drop(self, connection: Connection, reason: str, now: float) -> None:
        self.on_link_down(connection.link, now)
        self._port.drop(connection.link, reason)

    def check(self, now: float, timeout_s: float) -> None:
        """Marks peers that have been silent for the timeout, and drops former members."""
        for connection in list(self.by_node.values()):
            if (receiving_at := connection.link.receiving_at) is not None:
                connection.replication.receiving_at = receiving_at
            silence_s = now - connection.heard_at
            is_receiving = now - connection.replication.receiving_at < _SILENCE_S
            if not self._port.is_member(connection.node, connection.link.start):
                self.drop(connection, "the node is no longer a member", now)
            elif connection.is_silent and silence_s > timeout_s + _SILENCE_S and not is_receiving:
                self.drop(connection, f"silent for {silence_s:.0f} s", now)
            elif silence_s > timeout_s:
                if not connection.is_silent:
                    connection.is_silent = self.has_changed = True
                if now - connection.replication.receiving_at > timeout_s:
                    self.has_changed |= not connection.is_doubtful
                    connection.is_doubtful, connection.trusted_at = True, math.inf

    # --- messages ---

    def receive(
        self, link: PeerLink, part: GroupMessages, now: float
    ) -> tuple[Peer, TickMessage] | None:
        """Passes the replication messages to the core, and returns the whole message."""
        connection = self.by_node.get(link.node)
        if connection is None or connection.link is not link:
            self._port.drop(link, "it is not a data connection")
            return None
        connection.heard_at = now
        if connection.is_silent:
            connection.is_silent, self.has_changed = False, True
        if connection.is_doubtful:
            connection.trusted_at = min(connection.trusted_at, now + _CATCH_UP_S)
            connection.is_doubtful = now < connection.trusted_at
        try:
            message = connection.decode(part)
            self._replicas.core.receive(connection.replication, message.replication, now)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError, CorruptionError) as error:
            logger.warning("Node %s has sent a malformed message: %s", link.node, error)
            self.drop(connection, "malformed message", now)
            return None
        if not part.is_last:
            if not connection.queued_bytes:
                connection.send(_KEEPALIVE, 0)
        elif not message.replication and message == _KEEPALIVE:
            connection.replication.busy_at = now
        return connection, message

    def send(self, replication: list[tuple[Link, list[Message]]], now: float) -> None:
        """Queues one message for each peer that has output in this tick."""
        by_link = dict(replication)
        slow = []
        for peer in self.by_node.values():
            messages = by_link.get(peer.replication)
            if messages or peer.requests or peer.replies or peer.feed:
                if not peer.send(peer.take_message(messages or []), self._queue_bytes_max):
                    slow.append(peer)
            elif peer.unsent and not peer.send_parts():
                slow.append(peer)
        for peer in slow:
            self.drop(peer, "more than peer-queue-max waits to be sent", now)

    def keep_alive(self) -> None:
        """Queues a keepalive for each peer. If messages are queued, sends more of them instead.

        Drops no connection, because the replication core may be running. `send` does that later.
        """
        for peer in self.by_node.values():
            if peer.queued_bytes:
                peer.send_parts()
            else:
                peer.send(_KEEPALIVE, 0)
