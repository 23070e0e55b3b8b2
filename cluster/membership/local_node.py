"""What the parts of the membership core share: the node itself, its table, its duties.

The core is cut by subject (`claims` judge, `probing` asks, `exchange` compares tables, `swim` puts
them together). All of them read the same table and leave outputs in the same list; that is all
this class holds. It knows how to wrap messages into packets, filled up with rumours, and no rule
of the protocol.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from random import Random

from msgspec.structs import replace

from cluster.encoding import encode
from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.membership.awareness import Awareness
from cluster.membership.broadcasts import Broadcasts, retransmit_limit
from cluster.membership.events import MemberChanged, Output, SendPacket, SendStream
from cluster.membership.messages import (
    Alive,
    Claim,
    MemberStatus,
    Message,
    Packet,
    SyncStates,
)
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.options import SwimOptions
from cluster.membership.table import Member, MemberTable
from cluster.membership.timers import Timers

_COUNT_BYTES = 2  # which a packet with more than 15 messages has in addition


class LocalNode:
    """The node's own member, table, rumours, timers and outputs."""

    def __init__(
        self,
        node: NodeId,
        endpoint: Endpoint,
        *,
        generation: Generation,
        metadata: NodeMetadata,
        cluster: ClusterId | None,
        options: SwimOptions,
        rng: Random,
        now: float,
        incarnation: int = 0,
    ) -> None:
        self.options = options
        self.rng = rng
        self.timers = Timers(options.pause_s)
        self.awareness = Awareness(options.awareness_max)
        self.broadcasts = Broadcasts()
        self.table = MemberTable(rng)
        self.member = Member(
            node,
            endpoint,
            generation,
            incarnation,
            cluster,
            metadata,
            MemberStatus.ALIVE,
            changed_at=now,
        )
        self.table.insert(self.member)
        self.map_epoch = 0
        #: The newest start of each member by the cluster map; empty without one.
        self.starts: Mapping[NodeId, int] = {}
        self.is_leaving = False
        #: Pings that ask whether a node exists, by their sequence.
        self.greetings: dict[int, NodeId] = {}
        #: Where removed nodes were: nobody looks for them there unless told to again.
        self.unwanted: set[Endpoint] = set()
        self.outputs: list[Output] = []
        self.counts: dict[str, int] = {}

    @property
    def node(self) -> NodeId:
        """The node's own id."""
        return self.member.node

    def count(self, what: str) -> None:
        """Count something for the statistics."""
        self.counts[what] = self.counts.get(what, 0) + 1

    def is_foreign(self, cluster: ClusterId | None) -> bool:
        """Whether this is the id of another formed cluster than ours."""
        own = self.member.cluster
        return cluster is not None and own is not None and cluster != own

    def tell(self, claim: Claim) -> None:
        """Queue a rumour for gossip."""
        self.broadcasts.queue(claim, len(encode(claim)))

    def announce(self, member: Member, previous: MemberStatus | None) -> None:
        """Tell the caller about a change of a member."""
        self.outputs.append(MemberChanged(member.view(self.timers.paused_s), previous))

    def send_packet(self, endpoint: Endpoint, messages: Sequence[Message]) -> bool:
        """Send a datagram filled up with rumours; without anything to say nothing is sent.

        Returns whether something was sent.
        """
        options = self.options
        packet = Packet(self.member.cluster, self.node, self.map_epoch, tuple(messages))
        size = len(encode(packet)) + _COUNT_BYTES
        room = options.packet_bytes_max - options.packet_reserve_bytes - size
        filled: list[Message] = list(messages)
        if len(self.broadcasts):
            limit = retransmit_limit(self.table.live_count, options.retransmit_multiplier)
            filled += self.broadcasts.take(room, limit)
        if not filled:
            return False
        self.outputs.append(SendPacket(endpoint, self._wrapped(endpoint, filled)))
        return True

    def send_stream(self, endpoint: Endpoint, message: Message) -> None:
        """Send one message over the reliable link."""
        self.outputs.append(SendStream(endpoint, self._wrapped(endpoint, [message])))

    def _wrapped(self, endpoint: Endpoint, messages: Sequence[Message]) -> Packet:
        if not endpoint.is_loopback:
            messages = [kept for kept in map(_for_other_machine, messages) if kept is not None]
        return Packet(self.member.cluster, self.node, self.map_epoch, tuple(messages))


def _for_other_machine(message: Message) -> Message | None:
    """Leave out loopback endpoints, which mean another node there."""
    if isinstance(message, Alive) and message.endpoint.is_loopback:
        return None
    if isinstance(message, SyncStates):
        entries = [entry for entry in message.entries if not entry.alive.endpoint.is_loopback]
        return replace(message, entries=tuple(entries))
    return message
