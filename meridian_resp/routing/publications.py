"""Sends this node's published messages to the subscribers on all nodes, in order.

A notification, or a message of a transaction or script, may reveal changes. It waits until the
changes of its tick are committed, and is dropped if they may be lost. A script's message also
waits for the changes of earlier ticks that the script may have read.

If a node reads more slowly than this one publishes, PUBLISH waits. Scripts and notifications
cannot wait, so that node misses their messages once its queue is full.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from typing import TYPE_CHECKING, Final

from cluster.transport.frames import FRAME_BYTES_MAX
from cluster.transport.messages import Publications
from meridian_resp.session.pubsub import CONGESTED_BYTES

if TYPE_CHECKING:
    from cluster.replication.quorum_waits import Failed
    from cluster.replication.sender import Write
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.pubsub import Publication, PubSub

logger = logging.getLogger(__name__)

#: Size of the published messages in one message between nodes.
PUBLICATION_BYTES_MAX: Final = FRAME_BYTES_MAX // 2
_OVERHEAD_BYTES: Final = 16
_WARNING_INTERVAL_S: Final = 60.0


class _Batch:
    """The messages of a tick. Implements `Held`."""

    def __init__(self, messages: list[Publication], size: int) -> None:
        self.messages = messages
        #: Their share of `PubSub.queued_bytes`.
        self.size = size
        self.is_released = False

    def release(self) -> None:
        self.is_released = True

    def fail(self, text: str, failed: Failed) -> None:
        self.messages = [one for one in self.messages if not one.awaits_commit]
        self.is_released = True


class Publishing:
    """The messages that wait on this node."""

    def __init__(self, port: ClusterPort, replicas: Replicas, pubsub: PubSub) -> None:
        self._port = port
        self._replicas = replicas
        self._pubsub = pubsub
        self.batches: deque[_Batch] = deque()
        self._warned_at = -math.inf

    def take_tick(self, writes: list[Write]) -> None:
        """Queues the messages of this tick. Must be called before its writes are appended."""
        batch = _Batch(self._pubsub.outgoing, self._pubsub.outgoing_bytes)
        self._pubsub.outgoing, self._pubsub.outgoing_bytes = [], 0
        self.batches.append(batch)
        groups = [one.group for one in writes]
        if clients := self._pubsub.script_clients:
            groups += self._replicas.uncommitted_groups(clients)
            clients.clear()
        if groups and any(one.awaits_commit for one in batch.messages):
            self._replicas.core.wait(batch, [(group, group.majority) for group in groups])
        else:
            batch.release()

    def send_released(self, now: float) -> None:
        """Delivers messages here and sends them to all members. Unreachable ones miss them."""
        part: list[tuple[bool, bytes, bytes]] = []
        size = 0
        while self.batches and self.batches[0].is_released:
            batch = self.batches.popleft()
            self._pubsub.queued_bytes -= batch.size
            for one in batch.messages:
                message = one.is_for_shard, one.channel, one.text
                self._pubsub.receive([message])
                if not one.is_local:
                    length = len(one.channel) + len(one.text) + _OVERHEAD_BYTES
                    if size + length > PUBLICATION_BYTES_MAX:
                        self._send(part, now)
                        part, size = [], 0
                    part.append(message)
                    size += length
        self._send(part, now)

    def update_congestion(self) -> bool:
        """Returns whether waiting publishers may continue now. Call it at the end of a tick."""
        was_congested = self._pubsub.is_congested
        self._pubsub.is_congested = self._port.publication_backlog_bytes() > CONGESTED_BYTES
        return was_congested and not self._pubsub.is_congested

    def _send(self, part: list[tuple[bool, bytes, bytes]], now: float) -> None:
        if not part or self._replicas.map is None:
            return
        for node, member in self._replicas.map.members.items():
            if node == self._port.own_id or self._port.send(member.endpoint, Publications(part)):
                continue
            if now >= self._warned_at + _WARNING_INTERVAL_S:
                self._warned_at = now
                logger.warning(
                    "The subscribers on node %s miss published messages, because that node is "
                    "unreachable or its queue has reached peer-queue-max",
                    node,
                )
