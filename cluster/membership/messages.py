"""The gossip messages. These structs are the wire format; see docs/protocols/gossip.md.

Ping, IndirectPing, Ack, Nack, Heartbeat and Busy go from one node to another. Claims (Alive,
Suspect, Dead, Left, Removed) are statements about a node and spread by gossip. They may arrive
late, twice or out of order. The Sync messages compare whole tables over the reliable link.
"""

import enum

from cluster.encoding import Number, Value
from cluster.identity import ClusterId, Counter, Endpoint, Generation, NodeId, Precedence
from cluster.membership.node_metadata import NodeMetadata


class MemberStatus(enum.IntEnum):
    """The numbers are on the wire, and the names are in the membership table."""

    ALIVE = 0
    SUSPECTED = 1
    DEAD = 2
    LEFT = 3

    @property
    def is_live(self) -> bool:
        """Whether the node is alive or suspected."""
        return self <= MemberStatus.SUSPECTED


class Ping(Value, frozen=True, tag=1):
    """Asks the target for an `Ack` with this sequence number."""

    sequence: Number
    target: NodeId


class IndirectPing(Value, frozen=True, tag=2):
    """Asks a relay to ping the target and to forward the `Ack`."""

    sequence: Number
    target: NodeId
    endpoint: Endpoint


class Ack(Value, frozen=True, tag=3):
    """The target of the ping with this sequence number answered."""

    sequence: Number


class Nack(Value, frozen=True, tag=4):
    """Sent by a relay when the target has not replied in time."""

    sequence: Number


class Heartbeat(Value, frozen=True, tag=12):
    """Input for the receiver's phi accrual detector. SWIM ignores it."""


class Busy(Value, frozen=True, tag=13):
    """The sender is running, but answers no gossip during a long command. Refutes nothing."""


class Alive(Value, frozen=True, tag=5):
    """A node's address and metadata. Only the node itself creates this claim."""

    node: NodeId
    endpoint: Endpoint
    generation: Generation
    incarnation: Counter
    cluster: ClusterId | None
    metadata: NodeMetadata

    @property
    def precedence(self) -> Precedence:
        return Precedence(self.generation.number, self.incarnation)


class Suspect(Value, frozen=True, tag=6):
    """The accuser could not reach the node."""

    node: NodeId
    precedence: Precedence
    accuser: NodeId


class Dead(Value, frozen=True, tag=7):
    """The suspicion was not refuted in time."""

    node: NodeId
    precedence: Precedence
    accuser: NodeId


class Left(Value, frozen=True, tag=8):
    """The node has announced that it is shutting down."""

    node: NodeId
    precedence: Precedence


class Removed(Value, frozen=True, tag=9):
    """An operator has removed the node. Its id is quarantined for `remaining_s`."""

    node: NodeId
    remaining_s: Counter


class SyncDigest(Value, frozen=True, tag=10):
    """A checksum per bucket, followed by a checksum of the removed ids.

    Any other number of checksums asks for the whole table.
    """

    digests: tuple[Number, ...]


class SyncEntry(Value, frozen=True):
    """One row of a table: the last Alive, the current status, and the age of that status."""

    alive: Alive
    status: MemberStatus
    age_s: Number


class SyncStates(Value, frozen=True, tag=11):
    """Rows of the buckets that differ, and the buckets whose rows the receiver should send."""

    entries: tuple[SyncEntry, ...]
    removed: tuple[Removed, ...] = ()
    wanted: tuple[Number, ...] = ()


Claim = Alive | Suspect | Dead | Left | Removed
Message = Ping | IndirectPing | Ack | Nack | Heartbeat | Busy | Claim | SyncDigest | SyncStates


class Packet(Value, frozen=True):
    """The content of one datagram or stream message.

    `cluster` is None while the sender is in no cluster. `map_epoch` is the epoch of its cluster
    map, so every packet shows the receiver whether its own map is outdated.
    """

    cluster: ClusterId | None
    sender: NodeId
    map_epoch: Number
    messages: tuple[Message, ...]
