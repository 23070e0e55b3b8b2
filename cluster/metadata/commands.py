"""Commands: every way in which the cluster map can change.

The metadata log carries them, numbered by a random id of their proposer, and `state_machine`
applies them. A command is a request and not a fact: whether it can be carried out is seen when its
turn comes, on the map of that moment. What was decided on an earlier map says so (`at_epoch`,
`from_step`) and is rejected when the map has moved on.
"""

from __future__ import annotations

from typing import Annotated, Union

from msgspec import Meta

from cluster.encoding import EncodingError, Number, Value, decode
from cluster.identity import NodeId
from cluster.membership.node_metadata import WEIGHT_MAX
from cluster.metadata.values import (
    ConfigEpoch,
    MapMember,
    MemberState,
    Placements,
    Replicas,
    TransitionStep,
)
from cluster.raft.entries import Entry, EntryKind
from cluster.slots import SlotSet

#: Replicas and what follows them by hand, in one datacenter.
VOTERS_MAX = 64


class AddMember(Value, frozen=True, tag=1):
    """Take a node into the cluster. One that is a member already stays as it is."""

    member: MapMember


class UpdateMember(Value, frozen=True, tag=2):
    """Take over where a member is and what it says of itself; the rest of `member` is ignored."""

    member: MapMember


class SetMemberState(Value, frozen=True, tag=3):
    """Drain a member, let it leave, or take that back."""

    node: NodeId
    state: MemberState


class SetWeight(Value, frozen=True, tag=4):
    """Let a member take so much of the data, whatever it says itself; 0 takes that back."""

    node: NodeId
    weight: Annotated[float, Meta(ge=0.0, le=WEIGHT_MAX)]


class RemoveMember(Value, frozen=True, tag=5):
    """Remove a member that holds nothing, for good."""

    node: NodeId


class AcceptLoss(Value, frozen=True, tag=19):
    """Remove members that are lost for good, with the keys that only they hold.

    `at_epoch`: the map that showed what would be lost; refused if they lead other partitions now.
    """

    nodes: tuple[NodeId, ...]
    at_epoch: Number


class AcceptOldCopy(Value, frozen=True, tag=25):
    """Let a member start from an older copy of its data directory; newer writes are lost."""

    node: NodeId


class ReplaceMember(Value, frozen=True, tag=6):
    """Move all places of one member to another; the first one leaves after that."""

    old: NodeId
    new: NodeId


class AssignSlots(Value, frozen=True, tag=7):
    """Give slots that nobody owns to a member, pinned."""

    node: NodeId
    slots: SlotSet


class UnassignSlots(Value, frozen=True, tag=8):
    """Take slots from whoever owns them; nobody serves them after that.

    `at_epoch`: the map under which their leaders had no keys in them; a partition that has changed
    since then refuses it. None asks nothing.
    """

    slots: SlotSet
    at_epoch: Number | None = None


class MoveSlots(Value, frozen=True, tag=9):
    """Let a member lead these slots, pinned. The old leaders must hold no keys in them.

    `at_epoch`: as in `UnassignSlots`.
    """

    slots: SlotSet
    node: NodeId
    at_epoch: Number | None = None


class Fence(Value, frozen=True, tag=24):
    """Give partitions a new epoch: what was decided about them before is void."""

    partitions: tuple[Number, ...]


class SetReplicates(Value, frozen=True, tag=10):
    """Let a member that leads nothing hold replicas of all that `master` leads; None: end that."""

    node: NodeId
    master: NodeId | None


class SetConfigEpoch(Value, frozen=True, tag=11):
    """Give a member a config epoch that no other has."""

    node: NodeId
    config_epoch: ConfigEpoch


class BumpEpoch(Value, frozen=True, tag=12):
    """Give a member the greatest config epoch; the text is `BUMPED n`, or `STILL n`."""

    node: NodeId


class PlannedChange(Value, frozen=True):
    """Where a partition should be from now on."""

    partition: Number
    new: Placements


class BeginTransitions(Value, frozen=True, tag=13):
    """Begin to move partitions, as planned on the map of `at_epoch`; all of them or none."""

    changes: tuple[PlannedChange, ...]
    at_epoch: Number


class AdvanceTransition(Value, frozen=True, tag=14):
    """Take a transition one step on from `from_step`; from CLEAN_UP it is done."""

    partition: Number
    from_step: TransitionStep


class AdvanceTransitions(Value, frozen=True, tag=23):
    """Take several transitions on in one commit; those that do not fit any more stay."""

    moves: tuple[AdvanceTransition, ...]


class AbortTransition(Value, frozen=True, tag=15):
    """Give a move up while reads are still at the old place."""

    partition: Number


class VoterReport(Value, frozen=True):
    """The voters of a partition's group since an entry of its log, the preferred leader first."""

    partition: Number
    voters: Annotated[Replicas, Meta(min_length=1, max_length=VOTERS_MAX)]
    configuration: Number


class ReportVoters(Value, frozen=True, tag=26):
    """Enter who votes in groups, as their leaders say; reports that are out of date are ignored.

    Only committed configurations count, and none that is joint.
    """

    reports: tuple[VoterReport, ...]


class SplitPair(Value, frozen=True):
    """The partition whose upper half of slots goes to a new number."""

    number: Number
    new_number: Number


class SplitPartitions(Value, frozen=True, tag=16):
    """Split partitions in two, with the same replicas; all of them or none."""

    pairs: tuple[SplitPair, ...]


class Unpin(Value, frozen=True, tag=17):
    """Let the planner decide again about the partitions of these slots."""

    slots: SlotSet


class SetSetting(Value, frozen=True, tag=18):
    """Set a setting of the whole cluster; an empty value removes it."""

    name: str
    value: str


MapCommand = Union[
    AddMember,
    UpdateMember,
    SetMemberState,
    SetWeight,
    RemoveMember,
    AcceptLoss,
    AcceptOldCopy,
    ReplaceMember,
    AssignSlots,
    UnassignSlots,
    MoveSlots,
    SetReplicates,
    SetConfigEpoch,
    BumpEpoch,
    BeginTransitions,
    AdvanceTransition,
    AdvanceTransitions,
    AbortTransition,
    ReportVoters,
    SplitPartitions,
    Unpin,
    SetSetting,
    Fence,
]

ID_BITS = 62


class Proposal(Value, frozen=True):
    """A command under the random id that its proposer gave it; the data of a log entry.

    The same id again is the same command, which is applied once.
    """

    identifier: Number
    command: MapCommand


def is_readable(entry: Entry) -> bool:
    """Whether this program can apply an entry."""
    if entry.kind is not EntryKind.COMMAND:
        return True
    try:
        decode(entry.data, Proposal)
    except EncodingError:
        return False
    return True
