"""Sends this node's published messages to all nodes in order, and delivers those of other nodes.

A notification, or a message of a transaction or script, may reveal changes. It waits until the
changes of its tick are committed, and is dropped if they may be lost. The message of a transaction
or script also waits until a majority has confirmed what it has read, unless its level is ONE.

If a node reads more slowly than this one publishes, PUBLISH waits. It also waits while too much is
queued behind a commit. Scripts, notifications and transactions from other nodes cannot wait, so a
slow node misses messages once its queue is full.
"""

import logging
import math
import re
from collections import deque
from typing import TYPE_CHECKING, Final

import attrs

from cluster.slots import slot_of
from cluster.transport.frames import FRAME_BYTES_MAX
from cluster.transport.messages import Publications
from meridian_resp.session.pubsub import CONGESTED_BYTES

if TYPE_CHECKING:
    from collections.abc import Callable

    from cluster.data_plane import PeerLink
    from cluster.replication.group import Group
    from cluster.replication.quorum_waits import Failed
    from cluster.replication.sender import Write
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.routing.routing import Routing
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.pubsub import Publication, PubSub
    from meridian_resp.session.session import Session

logger = logging.getLogger(__name__)

#: Size of the published messages in one message between nodes.
PUBLICATION_BYTES_MAX: Final = FRAME_BYTES_MAX // 2
_OVERHEAD_BYTES: Final = 16
#: Time per tick for delivering the messages of other nodes. Between these limits, it equals the
#: time for which other work has delayed them.
_DELIVERY_MIN_S: Final = 0.005
_DELIVERY_MAX_S: Final = 0.1
#: Waiting publishers continue after this time if only later messages keep a link or queue full.
_RESUME_AFTER_S: Final = 1.0
#: How long the messages of an unknown node are kept. The map or gossip may be about to name it.
_UNKNOWN_S: Final = 10.0
_LOST: Final = "Published messages of the node at %s are lost: %s"
#: How ioredis names the connections for its shard channels.
_IOREDIS_NAME: Final = b"ioredis-cluster(ssubscriber)"
#: Earlier versions subscribe at the same node again, and can crash if they are disconnected.
_IOREDIS_VERSION_MIN: Final = (5, 9)
_VERSION: Final = re.compile(rb"(\d{1,4})\.(\d{1,4})\.")
#: Time after the last change of leader in which all nodes are expected to learn of it.
_SETTLE_S: Final = 1.0


class _Batch:
    """The messages of a tick."""

    def __init__(self, messages: list[Publication], size: int, work: int) -> None:
        self.messages = messages
        #: Their share of `PubSub.queued_bytes` and `PubSub.queued_work`.
        self.size, self.work = size, work
        #: The number of its `_Confirmation`s that have not ended.
        self.waits = 0
        #: The ids of the `Publication.needs` that were not met.
        self.failed: set[int] = set()

    def undo(self) -> None:
        self.messages = [one for one in self.messages if not one.awaits_commit]


@attrs.frozen
class _Confirmation:
    """A `Held` that waits for one `Publication.needs`, or else for the writes of the tick."""

    batch: _Batch
    needs_id: int | None

    def release(self) -> None:
        self.batch.waits -= 1

    def fail(self, text: str, failed: Failed) -> None:
        self.batch.waits -= 1
        if self.needs_id is None:
            self.batch.undo()
        else:
            self.batch.failed.add(self.needs_id)


class Publishing:
    """The messages that wait on this node."""

    def __init__(self, port: ClusterPort, replicas: Replicas, pubsub: PubSub) -> None:
        self._port = port
        self._replicas = replicas
        self._pubsub = pubsub
        self.batches: deque[_Batch] = deque()
        #: `PubSub.is_congested` at the end of the previous tick.
        self._was_congested = False
        self._resume_at = math.inf
        #: Size of the messages for other nodes that were queued while the publishers waited.
        self._added_bytes = 0

    def take_tick(self, writes: list[Write], now: float) -> None:
        """Queues the messages of this tick. Must be called before its writes are appended."""
        pubsub = self._pubsub
        if self._was_congested:
            self._resume_at = min(self._resume_at, now + _RESUME_AFTER_S)
            sent = [one[:3] for one in pubsub.outgoing if not one.is_local]
            self._added_bytes += _size_of(sent)
        batch = _Batch(pubsub.outgoing, pubsub.outgoing_bytes, pubsub.outgoing_work)
        pubsub.outgoing, pubsub.outgoing_bytes, pubsub.outgoing_work = [], 0, 0
        self.batches.append(batch)
        if self._replicas.is_tick_abandoned:
            batch.undo()
        if writes and any(one.awaits_commit for one in batch.messages):
            self._wait(_Confirmation(batch, None), [one.group for one in writes])
        for needs in {id(one.needs): one.needs for one in batch.messages if one.needs}.values():
            if groups := list(dict.fromkeys([group for group, need in needs if need != 1])):
                self._wait(_Confirmation(batch, id(needs)), groups)

    def _wait(self, confirmation: _Confirmation, groups: list[Group]) -> None:
        confirmation.batch.waits += 1
        self._replicas.core.wait(confirmation, [(group, group.majority) for group in groups])

    def send_released(self) -> bool:
        """Delivers messages here and sends them to all members. Unreachable ones miss them.

        Returns whether publishers that have had their turn may continue.
        """
        has_new_turns = False
        part: list[tuple[bool, bytes, bytes]] = []
        size = 0
        while self.batches and not self.batches[0].waits:
            batch = self.batches.popleft()
            self._pubsub.queued_bytes -= batch.size
            self._pubsub.queued_work -= batch.work
            has_new_turns |= bool(self._pubsub.had_turn)
            self._pubsub.had_turn.clear()
            for one in batch.messages:
                if id(one.needs) in batch.failed:
                    continue
                message = one.is_for_shard, one.channel, one.text
                self._pubsub.receive(*message)
                if not one.is_local:
                    length = len(one.channel) + len(one.text) + _OVERHEAD_BYTES
                    if size + length > PUBLICATION_BYTES_MAX:
                        self._send(part)
                        part, size = [], 0
                    part.append(message)
                    size += length
        self._send(part)
        return has_new_turns

    def update_congestion(self, now: float) -> bool:
        """Returns whether waiting publishers may continue now. Call it at the end of a tick."""
        pubsub, may_have_waited = self._pubsub, self._pubsub.is_congested
        backlog_bytes = max(self._port.publication_backlog_bytes(), pubsub.queued_bytes)
        if now >= self._resume_at:
            backlog_bytes -= self._added_bytes
        pubsub.is_congested = self._was_congested = backlog_bytes > CONGESTED_BYTES
        if pubsub.is_congested:
            return False
        self._resume_at, self._added_bytes = math.inf, 0
        return may_have_waited

    def _send(self, part: list[tuple[bool, bytes, bytes]]) -> None:
        if part and self._replicas.map is not None:
            # A member that is down keeps its endpoint, which another node may have by now.
            members, port = self._replicas.map.members, self._port
            others = {one.endpoint: None for node, one in members.items() if node != port.own_id}
            others.pop(port.endpoint, None)
            for endpoint in others:
                port.send(endpoint, Publications(part))


@attrs.define
class _Unconfirmed:
    """The messages from a link whose peer is not known to be a member."""

    until: float
    messages: list[tuple[bool, bytes, bytes]] = attrs.Factory(list)
    size_bytes: int = 0
    has_lost_some: bool = False


class Receiving:
    """Delivers the messages of other nodes, for a limited time per tick.

    One read can have thousands of messages, each for many patterns and subscribers. If too many
    wait, their links are paused until all are delivered. That slows down the senders. Links are
    not paused sooner, because messages in socket buffers are lost if their sender stops.

    A node that has just joined or restarted can publish before the map or gossip has announced it.
    It does not repeat its messages, so they are kept for a while.
    """

    def __init__(self, port: ClusterPort, pubsub: PubSub, monotonic: Callable[[], float]) -> None:
        self._port = port
        self._pubsub = pubsub
        self._monotonic = monotonic
        self.messages: deque[tuple[bool, bytes, bytes]] = deque()
        #: Size of the messages taken since `messages` was last empty.
        self._taken_bytes = 0
        self._paused: set[PeerLink] = set()
        self._interrupted_at = math.inf
        self._unconfirmed: dict[PeerLink, _Unconfirmed] = {}

    def take(self, link: PeerLink, publications: Publications) -> None:
        if self._port.is_member(link.node, link.start):
            if self._unconfirmed:  # also those of a link that this one has replaced
                self.check_senders(self._monotonic())
            self._queue(link, publications.messages)
            return
        kept = self._unconfirmed.setdefault(link, _Unconfirmed(self._monotonic() + _UNKNOWN_S))
        if kept.size_bytes > CONGESTED_BYTES:
            kept.has_lost_some = True
        else:
            kept.messages += publications.messages
            kept.size_bytes += _size_of(publications.messages)

    def check_senders(self, now: float) -> None:
        """Queues the kept messages of nodes that have become known, and drops overdue ones."""
        for link, kept in list(self._unconfirmed.items()):
            if self._port.is_member(link.node, link.start):
                self._queue(link, self._unconfirmed.pop(link).messages)
                if kept.has_lost_some:
                    logger.warning(_LOST, link.endpoint, "too many came before it was known")
            elif now > kept.until:
                del self._unconfirmed[link]
                logger.warning(_LOST, link.endpoint, "it is not a member, or has restarted since")

    def _queue(self, link: PeerLink, messages: list[tuple[bool, bytes, bytes]]) -> None:
        self.messages.extend(messages)
        self._taken_bytes += _size_of(messages)
        if self._taken_bytes > CONGESTED_BYTES:
            link.is_paused = True
            self._paused.add(link)

    def deliver(self) -> None:
        """The caller must request another tick if `messages` is not empty afterwards."""
        now = self._monotonic()
        until = now + min(max(now - self._interrupted_at, _DELIVERY_MIN_S), _DELIVERY_MAX_S)
        while self.messages:
            self._pubsub.receive(*self.messages.popleft())
            if self.messages and (now := self._monotonic()) > until:
                self._interrupted_at = now
                return
        self._taken_bytes, self._interrupted_at = 0, math.inf
        while self._paused:
            self._paused.pop().is_paused = False


class MovedSubscribers:
    """Finds the connections of ioredis whose shard channels have got another leader.

    A subscription works on any node, so other clients keep theirs. But ioredis also subscribes at
    the new leader, and would get each message twice. It subscribes again if it is disconnected.
    The `sunsubscribe` that Redis sends is no alternative: ioredis 5 does not expect it.

    Connections are checked once per change, because a client may be unable to reach the leader.
    """

    def __init__(self, port: ClusterPort, routing: Routing, pubsub: PubSub) -> None:
        self._port = port
        self._routing = routing
        self._pubsub = pubsub
        self._leader_epoch = 0
        self._check_at = math.inf

    def find(self, now: float) -> set[Session]:
        """Must be called regularly."""
        if self._leader_epoch != self._routing.leader_epoch:
            self._leader_epoch, self._check_at = self._routing.leader_epoch, now + _SETTLE_S
        if now < self._check_at:
            return set()
        self._check_at = math.inf
        return {
            session
            for channel, sessions in self._pubsub.shard_channels.subscribers.items()
            for session in sessions
            if _follows_leader(session) and self._is_led_elsewhere(channel)
        }

    def _is_led_elsewhere(self, channel: bytes) -> bool:
        route = self._routing.by_slot[slot_of(channel)]
        return route is not None and route.peer.node != self._port.own_id


def _follows_leader(session: Session) -> bool:
    """Returns whether this is an ioredis that subscribes only at the leader after a disconnect."""
    version = session.name.startswith(_IOREDIS_NAME) and _VERSION.match(session.library_version)
    return bool(version and (int(version[1]), int(version[2])) >= _IOREDIS_VERSION_MIN)


def _size_of(messages: list[tuple[bool, bytes, bytes]]) -> int:
    return sum([len(channel) + len(text) + _OVERHEAD_BYTES for _, channel, text in messages])
