"""Local input of a group: requests, and completions of what a `Ready` asked for.

The caller gives each request a `token`. A later `Ready` accepts or refuses it under that token.
"""

import enum

import attrs

from cluster.identity import NodeId
from cluster.raft.messages import Message


@attrs.frozen
class Propose:
    """Appends a command. The result is `Accepted` or `Refused`."""

    token: int
    data: bytes


class Transition(enum.Enum):
    """Whether a membership change uses joint consensus."""

    AUTOMATIC = "automatic"
    """One step if at most one voter changes; otherwise like `JOINT`."""
    JOINT = "joint"
    """A joint configuration, which the leader leaves automatically."""
    JOINT_UNTIL_LEFT = "joint until left"
    """A joint configuration, which lasts until an empty change is proposed."""


@attrs.frozen(kw_only=True)
class ChangeMembership:
    """Changes the members, on the leader. The result is `Accepted` or `Refused`.

    A voter listed in `learners` is demoted, and a learner listed in `voters` is promoted. An empty
    change ends a joint configuration.
    """

    token: int
    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    removed: tuple[NodeId, ...] = ()
    transition: Transition = Transition.AUTOMATIC


@attrs.frozen
class TransferLeadership:
    """Transfers leadership to a voter. It has no result and ends after an election timeout."""

    target: NodeId


@attrs.frozen
class Campaign:
    """Starts an election without waiting for the timeout."""


@attrs.frozen
class Saved:
    """This `Ready` and all earlier ones are durable and visible in the `StableLog`."""

    number: int


@attrs.frozen
class Applied:
    """The state machine has applied all entries up to `index`."""

    index: int


@attrs.frozen
class Unreachable:
    """Messages to a node were probably lost. The leader goes back to probing it."""

    node: NodeId


@attrs.frozen
class SnapshotReported:
    """The transfer of a snapshot has succeeded or failed."""

    node: NodeId
    is_delivered: bool


Event = (
    Message
    | Propose
    | ChangeMembership
    | TransferLeadership
    | Campaign
    | Saved
    | Applied
    | Unreachable
    | SnapshotReported
)
