"""The state that `claims`, `probing`, `exchange` and `swim` share.

`LocalNode` has the member table, the timers and the outputs, and builds packets. The rules of the
protocol are in the other modules.
"""

from collections.abc import Mapping, Sequence
from random import Random

from msgspec.structs import replace

from cluster.encoding import encode
from cluster.identity import ClusterId, Endpoint, Generation, NodeId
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

_COUNT_BYTES = 2  # the array header grows by this with more than 15 messages


class Awareness:
    """The local health score of Lifeguard (section 3.1), from 0 (healthy) to `maximum - 1`.

    It rises with each sign that this node is the slow one: a missing nack, a refuted suspicion, a
    late timer. Probe interval and timeout are multiplied by score + 1, so a slow node does not
    suspect healthy ones.
    """

    def __init__(self, maximum: int) -> None:
        assert maximum >= 1, maximum
        self._maximum = maximum
        self._score = 0

    @property
    def score(self) -> int:
        return self._score

    def apply(self, delta: int) -> None:
        self._score = min(max(self._score + delta, 0), self._maximum - 1)

    def scale(self, duration_s: float) -> float:
        return duration_s * (self._score + 1)


class LocalNode:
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
        #: The nonce of each member's registered generation; empty without a cluster map.
        self.starts: Mapping[NodeId, int] = {}
        self.is_leaving = False
        #: The targets of pings that verify a new node, by sequence number.
        self.greetings: dict[int, NodeId] = {}
        #: Endpoints of removed nodes. They are not used as seeds until an operator names them
        #: again.
        self.unwanted: set[Endpoint] = set()
        self.outputs: list[Output] = []
        self.counts: dict[str, int] = {}

    @property
    def node(self) -> NodeId:
        return self.member.node

    def count(self, what: str) -> None:
        self.counts[what] = self.counts.get(what, 0) + 1

    def is_foreign(self, cluster: ClusterId | None) -> bool:
        """Returns whether `cluster` differs from this node's cluster. False if either is None."""
        own = self.member.cluster
        return cluster is not None and own is not None and cluster != own

    def broadcast(self, claim: Claim) -> None:
        """Queues a claim for gossip."""
        self.broadcasts.queue(claim, len(encode(claim)))

    def announce(self, member: Member, previous: MemberStatus | None) -> None:
        """Reports a change of a member to the caller."""
        self.outputs.append(MemberChanged(member.view(self.timers.paused_s), previous))

    def send_packet(self, endpoint: Endpoint, messages: Sequence[Message]) -> bool:
        """Sends the messages with piggybacked claims; returns False if both are empty."""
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
        """Sends one message over the reliable link."""
        self.outputs.append(SendStream(endpoint, self._wrapped(endpoint, [message])))

    def _wrapped(self, endpoint: Endpoint, messages: Sequence[Message]) -> Packet:
        if not endpoint.is_loopback:
            messages = [kept for kept in map(_for_other_machine, messages) if kept is not None]
        return Packet(self.member.cluster, self.node, self.map_epoch, tuple(messages))


def _for_other_machine(message: Message) -> Message | None:
    """Removes loopback endpoints, which would mean another node on the receiver's machine."""
    if isinstance(message, Alive) and message.endpoint.is_loopback:
        return None
    if isinstance(message, SyncStates):
        entries = [entry for entry in message.entries if not entry.alive.endpoint.is_loopback]
        return replace(message, entries=tuple(entries))
    return message
