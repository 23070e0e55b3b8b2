"""The outputs of the membership core.

None of them waits for the disk. Messages may be lost: the core repeats them as needed.
"""

from attrs import frozen

from cluster.identity import ClusterId, Endpoint, Generation, NodeId, Precedence
from cluster.membership.messages import MemberStatus, Packet
from cluster.membership.node_metadata import NodeMetadata


@frozen
class MemberView:
    """The state of a member at one moment.

    Attributes:
        changed_at: local monotonic time.
        is_met: the node is in the cluster map or has replied at its endpoint.
    """

    node: NodeId
    endpoint: Endpoint
    generation: Generation
    incarnation: int
    cluster: ClusterId | None
    metadata: NodeMetadata
    status: MemberStatus
    changed_at: float
    is_met: bool = True

    @property
    def precedence(self) -> Precedence:
        return Precedence(self.generation.number, self.incarnation)


@frozen
class SendPacket:
    """Sends as one datagram."""

    endpoint: Endpoint
    packet: Packet


@frozen
class SendStream:
    """Sends over the reliable link to this endpoint."""

    endpoint: Endpoint
    packet: Packet


@frozen
class MemberChanged:
    """A node is new (`previous` is None), or its status, endpoint or metadata have changed."""

    member: MemberView
    previous: MemberStatus | None


@frozen
class MemberForgotten:
    """A node was removed, has moved to another cluster, or has been dead for a long time."""

    node: NodeId
    is_removed: bool


@frozen
class SelfRemoved:
    """Another node claims that this one was removed. Only a newer cluster map proves it."""


@frozen
class IdentityConflict:
    """Two processes claim the same id: the known one, and the one that was rejected.

    If the id is its own, this node must stop, or wait until the other process is dead.
    """

    node: NodeId
    held_endpoint: Endpoint
    held_generation: Generation
    claimed_endpoint: Endpoint
    claimed_generation: Generation


@frozen
class ForeignCluster:
    """A packet from a member of another cluster was dropped."""

    node: NodeId
    endpoint: Endpoint
    cluster: ClusterId


@frozen
class EpochSeen:
    """A node has a newer cluster map, which can be fetched from it."""

    node: NodeId
    endpoint: Endpoint
    map_epoch: int
    cluster: ClusterId | None


@frozen
class JoinFailed:
    """No node replied at this endpoint. It is tried again only while this node is alone."""

    endpoint: Endpoint


@frozen
class LeaveFinished:
    """The leave has been gossiped or has timed out. The process may exit."""


Output = (
    SendPacket
    | SendStream
    | MemberChanged
    | MemberForgotten
    | SelfRemoved
    | IdentityConflict
    | ForeignCluster
    | EpochSeen
    | JoinFailed
    | LeaveFinished
)
