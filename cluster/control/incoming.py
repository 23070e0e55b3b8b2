"""What arrives from other nodes, sorted by whom it concerns."""

from __future__ import annotations

from msgspec.structs import replace

from cluster.bootstrap.events import BirthMessage
from cluster.control.inputs import DatagramReceived, MessageReceived
from cluster.control.other_clusters import OtherClusters
from cluster.control.parts import Parts
from cluster.control.recovery import Recovery
from cluster.control.reporting import Reporting
from cluster.control.starts import Starts
from cluster.encoding import EncodingError, decode
from cluster.identity import Endpoint, NodeId
from cluster.membership.messages import (
    Alive,
    Dead,
    Heartbeat,
    Left,
    Message,
    Packet,
    Removed,
    Suspect,
    SyncDigest,
    SyncStates,
)
from cluster.metadata import events as log_events
from cluster.metadata.values import ClusterMap
from cluster.transport import messages as wire

#: What only a member of the cluster may say.
_OF_MEMBERS = (
    wire.RaftMessage,
    wire.ProposalRequest,
    wire.ReportRequest,
)


class Incoming:
    """Sorts packets and messages by the core that they concern.

    A process that is no member of the cluster may introduce itself and ask, and no more. So a
    message counts as a member's only if it comes from the process that the map or membership holds
    for that id, and not from an older copy of it, or from a node that took its id by mistake.
    """

    def __init__(
        self,
        parts: Parts,
        starts: Starts,
        reporting: Reporting,
        *,
        others: OtherClusters,
        recovery: Recovery,
    ) -> None:
        self._parts = parts
        self._starts = starts
        self._reporting = reporting
        self._others = others
        self._recovery = recovery

    def datagram(self, event: DatagramReceived) -> None:
        """Take a datagram."""
        try:
            packet = decode(event.payload, Packet)
        except EncodingError:
            self._parts.refuse(event.node, "packet")
            return
        self._packet(event.node, event.start, event.source, packet, is_stream=False)

    def message(self, event: MessageReceived) -> None:
        """Take a message over a link."""
        parts = self._parts
        node, endpoint, message = event.node, event.endpoint, event.message
        if isinstance(message, _OF_MEMBERS) and not parts.knows(node, event.start):
            # Most likely it has just started again, and this node has not heard of that yet.
            parts.count("messages_refused_start")
            return
        match message:
            case wire.GossipStream(packet):
                self._packet(node, event.start, endpoint, packet, is_stream=True)
            case wire.RaftMessage() if not self._starts.may_vote:
                parts.count("messages_before_confirmation")
            case (
                wire.MapRequest()
                | wire.MapReply()
                | wire.RaftMessage()
                | wire.ProposalRequest()
                | wire.ProposalReply()
            ):
                parts.log.handle(log_events.MessageReceived(node, endpoint, message), parts.now)
            case wire.ReportRequest() | wire.ReportReply():
                self._reporting.receive(node, endpoint, message)
            case wire.NodeStateRequest():
                self._others.state_requested(endpoint, message)
            case wire.NodeStateReply():
                self._others.state_told(endpoint, message)
                self._recovery.state_told(node, event.start, message)
                self._starts.state_told(node, endpoint, message)
            case wire.ClusterRecovered():
                self._recovery.told(node, message)
            case (
                wire.ClaimsRequest()
                | wire.ClaimsReply()
                | wire.BootstrapPrepare()
                | wire.BootstrapPrepared()
                | wire.BootstrapRefused()
                | wire.BootstrapCommit()
                | wire.BootstrapAbort()
                | wire.BootstrapQuery()
            ):
                parts.bootstrap.handle(BirthMessage(node, endpoint, message), parts.now)
            case _:
                parts.count("messages_unexpected")

    def _packet(
        self, node: NodeId, start: int, source: Endpoint, packet: Packet, *, is_stream: bool
    ) -> None:
        """Take a membership packet; a heartbeat in it feeds the detector."""
        parts = self._parts
        if packet.sender != node:
            parts.count("packets_refused_sender")
            return
        if parts.is_sent_away:
            # Packets to the node that was here before are no invitation; a join is one.
            if not any(isinstance(m, SyncDigest) and not m.digests for m in packet.messages):
                parts.count("packets_uninvited")
                return
            parts.is_sent_away = False
        own = parts.bootstrap.cluster
        if own is None or packet.cluster in (None, own):
            is_beat = any(isinstance(message, Heartbeat) for message in packet.messages)
            if is_beat and parts.knows(node, start):
                parts.heartbeats.heard(node, parts.now)
            if parts.map is not None and not self._is_member(node, start, parts.map):
                packet = _introduction(packet, parts.map)
        parts.swim.receive(packet, source, parts.now, is_stream=is_stream)

    def _is_member(self, node: NodeId, start: int, held: ClusterMap) -> bool:
        """Whether a sender of gossip is believed about others than itself.

        If all members that this node knows are gone, their successors are believed: a node that
        was away for long could not find its cluster again otherwise.
        """
        parts = self._parts
        if node in held.members:
            return parts.knows(node, start)
        if parts.confirm_at is not None:
            return False
        return not any(
            member.node in held.members and member.node != parts.own_id
            for member in parts.live_members()
        )


def _introduction(packet: Packet, held: ClusterMap) -> Packet:
    """Return a packet without what it says of members of the map, but for its sender's word.

    Whoever has the id of a member may say that there is a newer map, which is then asked for where
    that member is by this node's own map. So a node learns what it has missed while it was away.
    """
    members = held.members
    epoch = min(packet.map_epoch, held.epoch + 1) if packet.sender in members else 0
    messages: list[Message] = []
    for message in packet.messages:
        match message:
            case Alive() | Suspect() | Dead() | Left() | Removed():
                is_own = isinstance(message, Alive) and message.node == packet.sender
                if is_own or message.node not in members:
                    messages.append(message)
            case SyncStates(entries, _, wanted):
                rows = tuple(
                    row
                    for row in entries
                    if row.alive.node == packet.sender or row.alive.node not in members
                )
                messages.append(SyncStates(rows, (), wanted))
            case _:
                messages.append(message)
    return replace(packet, map_epoch=epoch, messages=tuple(messages))
