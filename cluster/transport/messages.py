"""Every message that travels over a link between two nodes, as tagged msgspec structs.

A message is one msgpack array: its tag, then its fields in order. Fields may be added at the end
with a default; a reader of an earlier version ignores what it does not expect. A tag is never
given a second meaning. The bytes are described in docs/protocols/peer.md, and golden captures hold
them per protocol version.

`cluster.encoding` says how ids are encoded. Values that nodes must agree on, such as the cluster
map, are parts of the messages, and unknown fields in them are refused.

Rejected: pickle (runs what strangers send), and names in the messages (a heartbeat of Raft was
four times as large).
"""

from __future__ import annotations

from typing import Union

import msgspec

from cluster.encoding import Number, decode_custom, encode_custom
from cluster.errors import ClusterError
from cluster.identity import ClusterId, NodeId
from cluster.membership.messages import Packet
from cluster.metadata.commands import Proposal
from cluster.metadata.deltas import Delta
from cluster.metadata.values import Claim, ClusterMap, CommandResult, InitialCluster
from cluster.raft import Message
from cluster.reports import NodeReport

#: Nesting and sizes are bounded by the frame, which is bounded by `transport.options`.


class WireError(ClusterError):
    """Bytes from the network that are no message of ours; `reason` is a word for a counter."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"not a peer message: {self.reason}"


# Membership and the map: 1 to 9.


class GossipStream(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """A membership packet that is too large, or too important, for a datagram."""

    packet: Packet


class MapRequest(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Ask for what changed since `known_epoch`; 0 asks for the whole map.

    `token` is random and comes back in the reply: no node that was not asked can send one.
    """

    cluster: ClusterId
    known_epoch: Number
    token: int = 0


class MapReply(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """A delta from the epoch that was asked for, or the whole map; the other one is None.

    `voters` are the members of the metadata log as far as the sender knows them, the leader first.
    """

    cluster: ClusterId
    delta: Delta | None
    whole: ClusterMap | None
    voters: list[NodeId] = []
    token: int = 0


class ReportRequest(msgspec.Struct, frozen=True, array_like=True, tag=4):
    """Asks a member about its data."""

    token: int


class ReportReply(msgspec.Struct, frozen=True, array_like=True, tag=5):
    token: int
    report: NodeReport


# The birth of a cluster: 10 to 19.


class ClaimsRequest(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """The node that is about to propose a genesis asks for claims."""

    call: int


class ClaimsReply(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """What an unformed node claims. `has_data`: it will form alone."""

    call: int
    claim: Claim
    has_data: bool
    is_bound: bool


class BootstrapPrepare(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """A proposed genesis, and whom it leaves out.

    `left_out` are the ids of unformed nodes that the proposer is in contact with all the same.
    """

    initial: InitialCluster
    left_out: list[NodeId]


class BootstrapPrepared(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """It is durable here that this genesis, and no other, may hold."""

    cluster: ClusterId


class BootstrapRefused(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """This genesis is not accepted here, for a reason in words.

    `is_incomplete`: because the proposer has not heard yet of nodes that it should ask.
    """

    cluster: ClusterId
    reason: str
    is_incomplete: bool


class BootstrapCommit(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """All voters accepted, and the proposer has made that durable."""

    initial: InitialCluster


class BootstrapAbort(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """The sender will never hold this genesis."""

    cluster: ClusterId


class BootstrapQuery(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """What became of this genesis? `is_proposer`: the receiver proposed it, and must know."""

    cluster: ClusterId
    is_proposer: bool = False


class NodeStateRequest(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Asks a node which cluster it is in. Nodes of other clusters answer too."""

    token: int


class NodeStateReply(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """The cluster of a node, the epoch of its map, and how many keys it holds itself.

    `cluster` is None while the node is in none. `leaderless_ms`: for how long this node has known
    no leader of the metadata log; None if it is no voter.
    """

    token: int
    cluster: ClusterId | None
    epoch: int
    keys: int
    leaderless_ms: int | None
    #: Of its metadata log.
    last_index: Number = 0


class ClusterRecovered(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The map of a cluster that continues the receiver's, or has given the receiver up."""

    map: ClusterMap


# The metadata log: 20 to 29.


class RaftMessage(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """A message of the metadata log of a cluster; `map` belongs to a snapshot request."""

    cluster: ClusterId
    message: Message
    map: ClusterMap | None = None


class ProposalRequest(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """A map command for the metadata leader; the same id again is the same command."""

    cluster: ClusterId
    proposal: Proposal


class ProposalReply(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """The result of a proposal. None: the sender is not the leader, but `leader` may be."""

    identifier: Number
    result: CommandResult | None
    leader: NodeId | None = None


# Data: 30 to 39.


class Publications(msgspec.Struct, frozen=True, array_like=True, tag=34):
    """What clients have published in a tick, as (is for a shard channel, channel, text).

    Sent to all members. The receiver passes it on to its own clients only.
    """

    messages: list[tuple[bool, bytes, bytes]]


class GroupConnection(msgspec.Struct, frozen=True, array_like=True, tag=36):
    """Agrees on the link that carries `GroupMessages` between two nodes.

    The node with the smaller id opens it: it asks on its outgoing link (`is_request`), and the
    receiver answers if it accepts. The link is used by both until it ends.
    """

    cluster: ClusterId
    is_request: bool


class GroupMessages(msgspec.Struct, frozen=True, array_like=True, tag=37):
    """What a tick has for a peer: replication, forwarded requests and replies, encoded.

    Long ones are sent in parts, one after the other.
    """

    data: bytes
    is_last: bool = True


PeerMessage = Union[
    GossipStream,
    MapRequest,
    MapReply,
    ReportRequest,
    ReportReply,
    ClaimsRequest,
    ClaimsReply,
    BootstrapPrepare,
    BootstrapPrepared,
    BootstrapRefused,
    BootstrapCommit,
    BootstrapAbort,
    BootstrapQuery,
    NodeStateRequest,
    NodeStateReply,
    ClusterRecovered,
    RaftMessage,
    ProposalRequest,
    ProposalReply,
    Publications,
    GroupConnection,
    GroupMessages,
]

_ENCODER = msgspec.msgpack.Encoder(enc_hook=encode_custom)
_DECODER: msgspec.msgpack.Decoder[PeerMessage] = msgspec.msgpack.Decoder(
    PeerMessage, dec_hook=decode_custom
)


def encode_message(message: PeerMessage) -> bytes:
    """Return the bytes of a message."""
    return _ENCODER.encode(message)


def decode_message(data: bytes) -> PeerMessage:
    """Return the message in `data`.

    Raises:
        WireError: these bytes are no message that this version knows.
    """
    try:
        return _DECODER.decode(data)
    except msgspec.ValidationError as failure:
        raise WireError("message") from failure
    except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as failure:
        raise WireError("msgpack") from failure
