"""All messages on links between nodes, as tagged msgspec structs (docs/protocols/peer.md).

A message is a msgpack array of its tag and its fields. New fields go at the end and need a
default; older readers ignore them. Tags are never reused.

Values on which nodes must agree, such as the cluster map, do not allow unknown fields (see
`cluster.encoding`).
"""

import msgspec

from cluster.encoding import Number, decode_custom, encode_custom
from cluster.errors import ClusterError
from cluster.identity import ClusterId, NodeId
from cluster.membership.messages import Packet
from cluster.metadata.commands import Proposal
from cluster.metadata.deltas import Delta
from cluster.metadata.values import Claim, ClusterMap, CommandResult, InitialCluster
from cluster.raft import Message
from cluster.reports import CopiesReport, DiskReport, NodeReport


class WireError(ClusterError):
    """Received bytes are invalid. `reason` is a label for a counter."""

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
    """Requests the changes since `known_epoch`, or with 0 the whole map.

    The reply must repeat the random `token`, so that unsolicited replies are ignored.
    """

    cluster: ClusterId
    known_epoch: Number
    token: int = 0


class MapReply(msgspec.Struct, frozen=True, array_like=True, tag=3):
    """Either a delta or the whole map.

    `voters` are the members of the metadata log according to the sender, the leader first.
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


class CopiesReply(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """Replaces `ReportReply` while there are copies in other datacenters; protocol version 5."""

    token: int
    report: CopiesReport


class DiskReply(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Replaces `CopiesReply` while the node has a `DiskReport`; protocol version 10."""

    token: int
    report: DiskReport


# Bootstrap: 10 to 19.


class ClaimsRequest(msgspec.Struct, frozen=True, array_like=True, tag=10):
    """Asks which slots the receiver claims, before the sender proposes a new cluster."""

    call: int


class ClaimsReply(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """The slots that an unformed node claims. A node with `has_data` forms its own cluster."""

    call: int
    claim: Claim
    has_data: bool
    is_bound: bool


class BootstrapPrepare(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """Proposes an initial cluster. `left_out` are known unformed nodes that are not in it."""

    initial: InitialCluster
    left_out: list[NodeId]


class BootstrapPrepared(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """The sender has durably promised to join only this cluster."""

    cluster: ClusterId


class BootstrapRefused(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """Rejects a proposal. `is_incomplete`: the proposer has missed some nodes."""

    cluster: ClusterId
    reason: str
    is_incomplete: bool


class BootstrapCommit(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """All members have prepared, and the proposer has made that durable."""

    initial: InitialCluster


class BootstrapAbort(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """The sender will never join this proposed cluster."""

    cluster: ClusterId


class BootstrapQuery(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """Asks for the outcome of a proposal. `is_proposer`: the receiver made it."""

    cluster: ClusterId
    is_proposer: bool = False


class NodeStateRequest(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """Asks a node which cluster it is in. Nodes of other clusters answer too."""

    token: int


class NodeStateReply(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """The cluster of a node, the epoch of its map, and how many keys it holds itself.

    `cluster` is None while the node is in none. `leaderless_ms`: for how long this node has known
    no leader of the metadata log; None if it is not a voter; 1 if it is about to recover.
    """

    token: int
    cluster: ClusterId | None
    epoch: int
    keys: int
    leaderless_ms: int | None
    #: The last index of the sender's metadata log.
    last_index: Number = 0
    #: See `DataPort.unshared`. Nodes before version 9 skip it, so it is sent at any version.
    unshared: tuple[str, ...] = ()
    #: See `ControlState.busy_members`. Older nodes skip it, too.
    busy: tuple[NodeId, ...] = ()


class ClusterRecovered(msgspec.Struct, frozen=True, array_like=True, tag=8):
    """The map of a recovered cluster, which either includes the receiver or has removed it."""

    map: ClusterMap


# The metadata log: 20 to 29.


class RaftMessage(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """A message of the metadata log of a cluster; `map` belongs to a snapshot request."""

    cluster: ClusterId
    message: Message
    map: ClusterMap | None = None


class ProposalRequest(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """A map command for the metadata leader; a retry has the same id."""

    cluster: ClusterId
    proposal: Proposal


class ProposalReply(msgspec.Struct, frozen=True, array_like=True, tag=22):
    """The result of a proposal. None: the sender is not the leader, but `leader` may be."""

    identifier: Number
    result: CommandResult | None
    leader: NodeId | None = None


# Data: 30 to 39.


class Publications(msgspec.Struct, frozen=True, array_like=True, tag=34):
    """The messages published in a tick, as (is_shard, channel, text).

    Sent to all members. The receiver delivers them to its own clients only.
    """

    messages: list[tuple[bool, bytes, bytes]]


class GroupConnection(msgspec.Struct, frozen=True, array_like=True, tag=36):
    """Agrees on the link that carries `GroupMessages` between two nodes.

    The node with the smaller id sends this message with `is_request` on its outgoing link, and the
    receiver answers if it accepts. Both nodes then use that link until it closes.
    """

    cluster: ClusterId
    is_request: bool


class GroupMessages(msgspec.Struct, frozen=True, array_like=True, tag=37):
    """One tick's encoded messages for a peer: replication, forwarded requests and replies.

    Long ones are sent in parts, one after the other.
    """

    data: bytes
    is_last: bool = True


PeerMessage = (
    GossipStream
    | MapRequest
    | MapReply
    | ReportRequest
    | ReportReply
    | CopiesReply
    | DiskReply
    | ClaimsRequest
    | ClaimsReply
    | BootstrapPrepare
    | BootstrapPrepared
    | BootstrapRefused
    | BootstrapCommit
    | BootstrapAbort
    | BootstrapQuery
    | NodeStateRequest
    | NodeStateReply
    | ClusterRecovered
    | RaftMessage
    | ProposalRequest
    | ProposalReply
    | Publications
    | GroupConnection
    | GroupMessages
)

_ENCODER = msgspec.msgpack.Encoder(enc_hook=encode_custom)
_DECODER: msgspec.msgpack.Decoder[PeerMessage] = msgspec.msgpack.Decoder(
    PeerMessage, dec_hook=decode_custom
)


def encode_message(message: PeerMessage) -> bytes:
    return _ENCODER.encode(message)


def decode_message(data: bytes) -> PeerMessage:
    """Raises `WireError` if the bytes are not a message of this version."""
    try:
        return _DECODER.decode(data)
    except msgspec.ValidationError as failure:
        raise WireError("message") from failure
    except (ValueError, RecursionError) as failure:  # msgspec raises more than `DecodeError`
        raise WireError("msgpack") from failure
