"""Serves clients as a cluster node: forwarded requests in both directions, and changes of the map.

    client -> dispatch -> RoutedCommands -> handler                    a key of this node
                                         -> Forwarding -> link         a key of another one

    link -> ForwardExecution -> Turns -> dispatch -> ForwardExecution -> link
    link -> Forwarding -> ReplyQueue of the session -> client

Messages arrive within a tick of the reactor. Changes of the map and broken links may be reported
between two ticks. Then a tick is requested, because replies and messages are sent only at the end
of a tick.

A server without a cluster has none of this, and its handlers are not wrapped.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol

from attrs import frozen

from cluster.control.requests import ChangeMetadata, ScaleSuspicions
from cluster.membership.messages import MemberStatus
from cluster.membership.phi import Level
from cluster.redis_ids import to_redis_id
from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from cluster.transport.frames import FRAME_BYTES_MAX
from cluster.transport.messages import (
    EndWait,
    Forward,
    ForwardReply,
    KeyVersionsReply,
    KeyVersionsRequest,
    Publications,
)
from meridian_resp.config.component_options import (
    announced_client_port,
    gossip_host,
    protection_bypass,
    suspicion_scale,
)
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.routing.forward_execution import ForwardExecution
from meridian_resp.routing.forwarding import NOT_LEADER
from meridian_resp.routing.routed_commands import RoutedCommands
from meridian_resp.routing.routing import Routing
from meridian_resp.routing.slot_data import SlotData
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from cluster.control.data_handler import DataMessage, PeerLink
    from cluster.identity import Endpoint, NodeId
    from cluster.membership.events import MemberView
    from meridian_resp.config.settings import Settings
    from meridian_resp.server.output import Output
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.pubsub import PubSub

logger = logging.getLogger(__name__)

ALL_SLOTS: Final = SlotSet.span(0, SLOT_COUNT - 1)
#: Published messages in one message between nodes, and what each adds to its channel and text.
PUBLICATION_BYTES_MAX: Final = FRAME_BYTES_MAX // 2
PUBLICATION_OVERHEAD_BYTES: Final = 16
#: Interval for checking the timeouts of pending requests.
BEAT_S: Final = 0.05
#: Interval for updating the set of unreachable nodes, and for this task without pending requests.
LOOK_S: Final = 0.5


def silent_nodes(port: ClusterPort) -> frozenset[NodeId]:
    """Returns the nodes considered unreachable: dead or left, or suspected with a phi of a dead
    node.

    Phi alone is not sufficient: it is based on datagrams only. A network that drops these may
    still carry links, which membership uses before it suspects a node.
    """
    readings = port.phi()

    def is_silent(view: MemberView) -> bool:
        if view.status is MemberStatus.ALIVE or view.node == port.own_id:
            return False
        reading = readings.get(view.node)
        return not view.status.is_live or (reading is not None and reading.level is Level.DEAD)

    return frozenset(view.node for view in port.members() if is_silent(view))


class PeerIo(Protocol):
    """The sockets of links; implemented by `PeerSockets` on a running server."""

    def handles(self, number: int) -> bool:
        """Returns whether a socket belongs to a link."""

    def on_ready(self, number: int, events: int) -> None:
        """Must be called when a socket is ready."""

    def flush(self) -> None:
        """Sends queued messages."""


@frozen
class ClusterParts:
    """The parts of a server that only cluster nodes have.

    Attributes:
        port: the cluster.
        peers: the sockets of links; None if they are not driven by the reactor.
        routing: the leaders of slots.
        data: counts the keys of this node by slot, for the cluster.
    """

    port: ClusterPort
    peers: PeerIo | None
    routing: Routing
    data: SlotData


class ClusterServing:
    """Forwards requests, executes those of other nodes, and follows changes of the map.

    Implements `DataHandler` for the cluster and `ClusterTraffic` for the reactor.
    """

    def __init__(
        self,
        parts: ClusterParts,
        commands: RoutedCommands,
        execution: ForwardExecution,
        output: Output,
        pubsub: PubSub,
        settings: Settings,
        *,
        restart_blocked: Callable[[Callable[[bytes], bool]], None],
    ) -> None:
        self._port = parts.port
        self._peers = parts.peers
        self.routing = parts.routing
        self._data = parts.data
        self._commands = commands
        self.forwarding = commands.forwarding
        self.execution = execution
        self._output = output
        self._pubsub = pubsub
        self._restart_blocked = restart_blocked
        #: Published messages that wait until the log is fsynced up to an offset.
        self._unsynced: deque[tuple[int, list[tuple[bool, bytes, bytes]]]] = deque()
        self._settings = settings
        self._unchecked_s = 0.0
        self._is_resting = False
        self._wakeup = Wakeup()
        self._follow_settings()
        parts.port.attach(self)
        self.on_map_changed()

    def _follow_settings(self) -> None:
        settings = self._settings
        followed: dict[str, Callable[[], None]] = {
            "cluster-redirects": self._take_redirects,
            "cluster-require-full-coverage": self._take_coverage,
            "cluster-forward-timeout": self._take_timeout,
        }
        for name, hook in followed.items():
            hook()
            settings.on_change(name, hook)
        # The cluster node was created with these settings.
        settings.on_change("cluster-node-timeout", self._take_node_timeout)
        for name in ("cluster-announce-ip", "cluster-announce-bus-port"):
            settings.on_change(name, self._take_endpoint)
        for name in ("cluster-announce-port", "port"):
            settings.on_change(name, self._take_client_port)
        for name in ("requirepass", "protected-mode"):
            settings.on_change(name, partial(self._check_protection, gossip_host(settings)))
        self.forwarding.node_bytes_max = min(
            self.forwarding.node_bytes_max, settings.peer_queue_max_bytes // 2
        )

    def _take_redirects(self) -> None:
        self._commands.redirects = self._settings.cluster_redirects

    def _take_coverage(self) -> None:
        self.routing.require_coverage(self._settings.cluster_require_full_coverage)

    def _take_timeout(self) -> None:
        self.forwarding.timeout_s = self._settings.cluster_forward_timeout_ms / 1000

    def _take_node_timeout(self) -> None:
        scale = suspicion_scale(self._settings)
        self._port.request_nowait(ScaleSuspicions(scale), lambda answer: None)

    def _take_endpoint(self) -> None:
        settings = self._settings
        self._port.announce(settings.cluster_announce_ip, settings.cluster_announce_bus_port)

    def _check_protection(self, gossip_address: str) -> None:
        """Refuses a password that would not protect the data, as at startup."""
        reason = protection_bypass(self._settings, gossip_address)
        if reason is not None:
            raise ValueRefusedError(f"{reason}, and start them again")

    def _take_client_port(self) -> None:
        port = announced_client_port(self._settings)
        self._port.request_nowait(ChangeMetadata(client_port=port), lambda answer: None)

    # --- running ---

    async def run(self) -> None:
        """Checks the timeouts of pending requests, until cancelled."""
        while True:
            self._is_resting = not self._has_requests()
            pause_s = LOOK_S if self._is_resting else BEAT_S
            await self._wakeup.wait(pause_s)
            self.beat(pause_s)

    def _has_requests(self) -> bool:
        return self.forwarding.has_requests or self.execution.has_stalled

    def beat(self, passed_s: float) -> None:
        """Checks timeouts, and every `LOOK_S` updates the set of unreachable nodes."""
        self._unchecked_s += passed_s
        if self._unchecked_s >= LOOK_S:
            self._unchecked_s = 0.0
            self.forwarding.silent = silent_nodes(self._port)
        self.forwarding.expire()
        self.execution.relieve()
        self._request_tick()

    def _request_tick(self) -> None:
        """Requests a tick if there are replies or messages to send."""
        if self.forwarding.has_sent or self._output.dirty:
            self._output.request_tick()

    # --- ClusterTraffic ---

    def serve(self, number: int, events: int) -> bool:
        """See `ClusterTraffic.serve`."""
        if self._peers is None or not self._peers.handles(number):
            return False
        self._peers.on_ready(number, events)
        return True

    def end_tick(self, wait_offset: int | None) -> None:
        """See `ClusterTraffic.end_tick`."""
        self.forwarding.has_sent = False
        if self._pubsub.outgoing:
            published, self._pubsub.outgoing = self._pubsub.outgoing, []
            if wait_offset is None:
                self._send_publications(published)
            else:
                self._unsynced.append((wait_offset, published))
        self.execution.relieve()
        if self._is_resting and self._has_requests():
            self._is_resting = False
            self._wakeup.ring()
        if self._peers is not None:
            self._peers.flush()

    def fail_tick(self) -> None:
        """See `ClusterTraffic.fail_tick`."""
        self._pubsub.outgoing.clear()

    def _send_publications(self, published: list[tuple[bool, bytes, bytes]]) -> None:
        """Sends what was published in a tick to all members. Unreachable ones miss it."""
        while published:
            size = count = 0
            for _, channel, text in published:
                size += len(channel) + len(text) + PUBLICATION_OVERHEAD_BYTES
                if count and size > PUBLICATION_BYTES_MAX:
                    break
                count += 1
            message = Publications(published[:count])
            del published[:count]
            for endpoint in self.routing.other_members():
                self._port.send(endpoint, message)

    def on_synced(self, offset: int) -> None:
        """See `ClusterTraffic.on_synced`."""
        has_sent = self.execution.on_synced(offset)
        while self._unsynced and self._unsynced[0][0] <= offset:
            self._send_publications(self._unsynced.popleft()[1])
            has_sent = True
        if has_sent:
            self._output.request_tick()

    def stop(self) -> None:
        """See `ClusterTraffic.stop`."""
        self.forwarding.give_up_all("was abandoned because this server is stopping")

    # --- DataHandler ---

    def on_message(self, link: PeerLink, message: DataMessage) -> None:
        """See `DataHandler.on_message`.

        Only members may read and write here. Replies are accepted only on the link of their
        request.
        """
        match message:
            case Forward():
                if self._port.is_member(link.node, link.start):
                    self.execution.on_forward(link, message)
                else:
                    # The sender may be a new member that this node does not know yet. It will
                    # retry.
                    epoch = self.routing.epoch
                    link.send(ForwardReply(message.request, NOT_LEADER, b"", epoch))
            case ForwardReply() if link.is_outgoing:
                self.forwarding.on_reply(message)
            case KeyVersionsRequest():
                if self._port.is_member(link.node, link.start):
                    self.execution.on_versions_wanted(link, message)
                else:
                    link.send(KeyVersionsReply(message.request, NOT_LEADER, []))
            case KeyVersionsReply() if link.is_outgoing:
                self.forwarding.on_versions(message)
            case EndWait():
                self.execution.on_end_wait(link, message)
            case Publications():
                if self._port.is_member(link.node, link.start):
                    self._pubsub.receive(message.messages)
            case _:
                logger.debug("A reply of node %s to no question was dropped", link.node)

    def on_link_up(self, link: PeerLink) -> None:
        """See `DataHandler.on_link_up`. The link itself sends queued messages."""

    def on_link_down(self, link: PeerLink) -> None:
        """See `DataHandler.on_link_down`."""
        self.forwarding.on_link_down(link)
        self.execution.on_link_down(link)
        self._request_tick()

    def on_endpoint_failed(self, endpoint: Endpoint, *, is_refused: bool) -> None:
        """See `DataHandler.on_endpoint_failed`."""
        self.forwarding.on_endpoint_failed(endpoint)
        self._request_tick()

    def on_map_changed(self) -> None:
        """See `DataHandler.on_map_changed`."""
        port, routing = self._port, self.routing
        before = ALL_SLOTS if routing.epoch == 0 else routing.own_slots
        routing.change_map(port.own_id, port.map(), port.slot_view())
        self._look_for_keys(before - routing.own_slots)
        self.forwarding.retry_parked()
        self._restart_blocked(lambda key: routing.here[slot_of(key)])
        self._request_tick()

    def _look_for_keys(self, given_away: SlotSet) -> None:
        """Logs an error if this node has keys that no client can reach. No map should lead to
        this.
        """
        epoch = self.routing.epoch
        keys = self._data.count_keys(given_away) if epoch else 0
        if keys:
            logger.error(
                "%d keys on this node are in slots that it does not own by the map of "
                "epoch %d, so clients cannot reach them. They are kept. Assign the slots to it "
                "(CLUSTER SETSLOT slot NODE %s) before clients write to them on other nodes",
                keys,
                epoch,
                to_redis_id(self._port.own_id),
            )
