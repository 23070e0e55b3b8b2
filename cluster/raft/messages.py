"""The messages between the members of a group. These structs are also the wire format.

`term` is the sender's current term, with one exception: a pre-vote request and the reply that
grants it carry the term that the candidate would start (Raft thesis §9.6).
"""

from cluster.encoding import Number, Value
from cluster.identity import NodeId
from cluster.raft.entries import Entry, Snapshot


class VoteRequest(Value, frozen=True, kw_only=True, tag=1):
    """RequestVote (Raft paper, figure 2).

    Attributes:
        is_pre: a pre-vote, which changes no state on either side.
        is_transfer: the leader asked for this election, so voters ignore its lease.
    """

    source: NodeId
    target: NodeId
    term: Number
    last_index: Number
    last_term: Number
    is_pre: bool = False
    is_transfer: bool = False


class VoteReply(Value, frozen=True, kw_only=True, tag=2):
    """A granted vote must be durable before this reply is sent."""

    source: NodeId
    target: NodeId
    term: Number
    is_granted: bool
    is_pre: bool = False


class AppendRequest(Value, frozen=True, kw_only=True, tag=3):
    """AppendEntries (Raft paper, figure 2). The entries follow the one at `previous_index`."""

    source: NodeId
    target: NodeId
    term: Number
    previous_index: Number
    previous_term: Number
    entries: tuple[Entry, ...]
    commit: Number


class AppendReply(Value, frozen=True, kw_only=True, tag=4):
    """The reply to entries or a snapshot. Accepted entries must be durable before it is sent.

    On success, `index` is the last entry known to match the leader's log. On rejection, it is the
    request's `previous_index`. The hint is then the follower's last entry that could match, so
    that the leader can skip a term per round trip (Raft paper §5.3).
    """

    source: NodeId
    target: NodeId
    term: Number
    index: Number
    is_rejected: bool = False
    hint_index: Number = 0
    hint_term: Number = 0


class Heartbeat(Value, frozen=True, kw_only=True, tag=5):
    """`commit` never exceeds the target's match index."""

    source: NodeId
    target: NodeId
    term: Number
    commit: Number


class HeartbeatReply(Value, frozen=True, kw_only=True, tag=6):
    """Acknowledges a heartbeat. With a higher term, it makes a stale leader step down."""

    source: NodeId
    target: NodeId
    term: Number


class SnapshotRequest(Value, frozen=True, kw_only=True, tag=7):
    """InstallSnapshot (Raft paper §7).

    The receiver passes it to its core when the data has arrived.
    """

    source: NodeId
    target: NodeId
    term: Number
    snapshot: Snapshot


class TimeoutNow(Value, frozen=True, kw_only=True, tag=8):
    """Makes the target of a leadership transfer campaign immediately (Raft thesis §3.10)."""

    source: NodeId
    target: NodeId
    term: Number


Message = (
    VoteRequest
    | VoteReply
    | AppendRequest
    | AppendReply
    | Heartbeat
    | HeartbeatReply
    | SnapshotRequest
    | TimeoutNow
)
