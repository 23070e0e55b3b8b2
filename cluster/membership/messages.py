"""What nodes say to each other about membership.

These structs are the format of packets; see docs/protocols/gossip.md.

Two kinds. *Probes* are of now and are never passed on: Ping, IndirectPing, Ack, Nack, Heartbeat.
*Claims* are statements about a node that spread: Alive with all facts, Suspect, Dead, Left,
Removed. A claim carries the precedence it speaks about, so it may arrive late, twice, or in any
order. The Sync messages compare whole tables over a stream.
"""

from __future__ import annotations

import enum
from typing import Union

from cluster.encoding import Number, Value
from cluster.identity import ClusterId, Counter, Endpoint, Generation, NodeId, Precedence
from cluster.membership.node_metadata import NodeMetadata


class MemberStatus(enum.IntEnum):
    """What a node is held to be. The numbers are on the wire, the names in tables."""

    ALIVE = 0
    SUSPECTED = 1
    DEAD = 2
    LEFT = 3

    @property
    def is_live(self) -> bool:
        """Whether the node counts: a suspected node may still refute."""
        return self <= MemberStatus.SUSPECTED


class Ping(Value, frozen=True, tag=1):
    """Answer me with this sequence number, if you are the target."""

    sequence: Number
    target: NodeId


class IndirectPing(Value, frozen=True, tag=2):
    """Ping the target for me, and pass its answer on with my sequence number."""

    sequence: Number
    target: NodeId
    endpoint: Endpoint


class Ack(Value, frozen=True, tag=3):
    """The target of the ping with this sequence number answered."""

    sequence: Number


class Nack(Value, frozen=True, tag=4):
    """I, the relay, am well, but the target has not answered me in time."""

    sequence: Number


class Heartbeat(Value, frozen=True, tag=12):
    """I am running: food for the accrual detectors of those who watch me; SWIM ignores it."""


class Alive(Value, frozen=True, tag=5):
    """The node lives, here, with these facts. Made by the node itself only."""

    node: NodeId
    endpoint: Endpoint
    generation: Generation
    incarnation: Counter
    cluster: ClusterId | None
    metadata: NodeMetadata

    @property
    def precedence(self) -> Precedence:
        """The age of the claim."""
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
    """The node itself says that it goes."""

    node: NodeId
    precedence: Precedence


class Removed(Value, frozen=True, tag=9):
    """An operator took the node out; its id is refused for so many seconds."""

    node: NodeId
    remaining_s: Counter


class SyncDigest(Value, frozen=True, tag=10):
    """Checksums of my table by bucket, the removed ids last. A join sends none: tell me all."""

    digests: tuple[Number, ...]


class SyncEntry(Value, frozen=True):
    """One row of a table: the last Alive known, what is held now, for how many seconds."""

    alive: Alive
    status: MemberStatus
    age_s: Number


class SyncStates(Value, frozen=True, tag=11):
    """Rows of the buckets that differ, and the buckets whose rows the receiver should send."""

    entries: tuple[SyncEntry, ...]
    removed: tuple[Removed, ...] = ()
    wanted: tuple[Number, ...] = ()


Claim = Union[Alive, Suspect, Dead, Left, Removed]
Message = Union[Ping, IndirectPing, Ack, Nack, Heartbeat, Claim, SyncDigest, SyncStates]


class Packet(Value, frozen=True):
    """What one datagram or one stream message holds.

    `cluster` is None while the sender belongs to no formed cluster. `map_epoch` is the newest
    epoch of the cluster map that the sender knows: told in every packet, it spreads for nothing.
    """

    cluster: ClusterId | None
    sender: NodeId
    map_epoch: Number
    messages: tuple[Message, ...]
