"""The output of a group: what to save, send and apply.

Raft is safe only if the caller handles each `Ready` in this order:

1. Send `messages` at any time. Leader and followers may write in parallel (Raft thesis §10.2.1).
2. Save `snapshot`, `entries` and `hard_state`, in this order or atomically. Make them visible in
   the `StableLog`, then report `Saved(number)`.
3. Only then send `messages_after_save`.
4. Apply `committed` in order, at any time, and report `Applied`.

Several saves may be in progress. They complete in order, and `Saved` covers all earlier ones.
"""

import enum

import attrs

from cluster.identity import NodeId
from cluster.raft.entries import Entry, HardState, Snapshot
from cluster.raft.messages import Message


class Role(enum.Enum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class Refusal(enum.Enum):
    """Why a request was refused. A refused request is not in the log."""

    NO_LEADER = "no leader is known"
    NOT_LEADER = "another node leads"
    TRANSFERRING = "leadership is being transferred"
    OVERLOADED = "too many entries are uncommitted"
    CHANGE_IN_PROGRESS = "the last membership change is not committed yet"
    NOT_READY = "the leader has committed nothing in its term yet"
    INVALID_CHANGE = "the change is invalid for the current configuration"


@attrs.frozen
class Accepted:
    """A proposal was appended to the leader's log. Another leader may still overwrite it.

    It is committed when an entry with this index and term appears in `Ready.committed`.
    """

    token: int
    index: int
    term: int


@attrs.frozen
class Refused:
    """A request was refused. `leader` is the current leader, if known."""

    token: int
    reason: Refusal
    leader: NodeId | None = None
    detail: str = ""


@attrs.frozen
class Leadership:
    """This node's view of the leadership. A newer leader may already exist."""

    term: int
    leader: NodeId | None
    role: Role


@attrs.frozen(kw_only=True)
class Ready:
    """Pending work of a group. The module's docstring gives the required order."""

    number: int
    """Increases by one with each `Ready`. `Saved` refers to it."""
    messages: tuple[Message, ...] = ()
    """May be sent immediately: they do not depend on unsaved state."""
    snapshot: Snapshot | None = None
    """Replaces the whole log and state machine. It must be durable before `entries`."""
    entries: tuple[Entry, ...] = ()
    """To be appended, after truncating the saved log at the index of the first."""
    hard_state: HardState | None = None
    """Must not be durable before `entries`, because `commit` may refer to them."""
    messages_after_save: tuple[Message, ...] = ()
    """Votes, vote requests and acknowledgements.

    They may be sent when this `Ready` and all earlier ones are durable.
    """
    committed: tuple[Entry, ...] = ()
    """Committed entries of all kinds, without gaps. They are already durable on this node."""
    accepted: tuple[Accepted, ...] = ()
    refused: tuple[Refused, ...] = ()
    leadership: Leadership | None = None
    """Set if term, leader or role have changed."""

    @property
    def is_saving(self) -> bool:
        """Whether there is anything to save. If not, the caller need not report `Saved`."""
        return bool(self.entries) or self.hard_state is not None or self.snapshot is not None
