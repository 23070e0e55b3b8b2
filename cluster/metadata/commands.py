"""The commands that change the cluster map.

The metadata log orders them, and `state_machine` applies each to the map of that moment, or
rejects it. If a command is valid only for the map that its proposer saw, `at_epoch` is the epoch
of that map.
"""

from collections.abc import Mapping
from typing import Annotated

from msgspec import Meta

from cluster.encoding import EncodingError, Number, Value, decode
from cluster.identity import NodeId
from cluster.membership.node_metadata import WEIGHT_MAX, Name
from cluster.metadata.values import (
    ConfigEpoch,
    MapMember,
    MemberState,
    Placements,
    Replicas,
)
from cluster.raft.entries import Entry, EntryKind
from cluster.slots import SlotSet

VOTERS_MAX = 64


class AddMember(Value, frozen=True, tag=1):
    """Adds a node to the cluster, unless it is a member already."""

    member: MapMember


class UpdateMember(Value, frozen=True, tag=2):
    """Updates the fields that a member announces; the rest of `member` is ignored."""

    member: MapMember


class SetMemberState(Value, frozen=True, tag=3):
    """Drains, decommissions or activates a member."""

    node: NodeId
    state: MemberState


class SetWeight(Value, frozen=True, tag=4):
    """Overrides the weight of a member; 0 restores the weight that the member announces."""

    node: NodeId
    weight: Annotated[float, Meta(ge=0.0, le=WEIGHT_MAX)]


class RemoveMember(Value, frozen=True, tag=5):
    """Removes a member that has no replicas."""

    node: NodeId


class AcceptLoss(Value, frozen=True, tag=19):
    """Removes members that are permanently lost, with the partitions that only they had.

    Rejected if such a partition has changed since `at_epoch`.
    """

    nodes: tuple[NodeId, ...]
    at_epoch: Number


class AcceptLossOfSlots(AcceptLoss, frozen=True, tag=34):
    """Also lets the failover empty these slots if they have no copy. Needs protocol version 6."""

    slots: SlotSet


class AcceptOldCopy(Value, frozen=True, tag=25):
    """Lets a member start from an older copy of its data directory; newer writes are lost."""

    node: NodeId


class ReplaceMember(Value, frozen=True, tag=6):
    """Moves all replicas of one member to another, and decommissions the first."""

    old: NodeId
    new: NodeId


class AssignSlots(Value, frozen=True, tag=7):
    """Gives unassigned slots to a member (CLUSTER ADDSLOTS)."""

    node: NodeId
    slots: SlotSet


class MoveSlots(Value, frozen=True, tag=9):
    """Records a member as the wanted owner of slots (CLUSTER SETSLOT NODE)."""

    slots: SlotSet
    node: NodeId


class ApplyWantedOwners(Value, frozen=True, tag=8):
    """Splits partitions at the slots that have wanted owners, and plans their moves."""


class SetReplicates(Value, frozen=True, tag=10):
    """Gives a member replicas but no leaderships (CLUSTER REPLICATE); None ends that."""

    node: NodeId
    master: NodeId | None


class SetConfigEpoch(Value, frozen=True, tag=11):
    """Gives a member a config epoch that no other has."""

    node: NodeId
    config_epoch: ConfigEpoch


class BumpEpoch(Value, frozen=True, tag=12):
    """Gives a member the greatest config epoch. The result text is `BUMPED n` or `STILL n`."""

    node: NodeId


class PlannedChange(Value, frozen=True):
    """Where a partition should be from now on."""

    partition: Number
    new: Placements


class PlanMoves(Value, frozen=True, tag=13):
    """Commits a plan: halve the partitions in `splits`, then queue the moves."""

    changes: tuple[PlannedChange, ...]
    at_epoch: Number
    splits: tuple[Number, ...] = ()


class StartMoves(Value, frozen=True, tag=14):
    """Starts the queued moves of these partitions."""

    partitions: tuple[Number, ...]


class CancelMove(Value, frozen=True, tag=15):
    """Cancels a move, so the partition keeps its current voters."""

    partition: Number


class VoterReport(Value, frozen=True):
    """The voters of a committed configuration of a group, the preferred leader first."""

    partition: Number
    voters: Annotated[Replicas, Meta(min_length=1, max_length=VOTERS_MAX)]
    configuration: Number


class ReportVoters(Value, frozen=True, tag=26):
    """Records the voters that leaders of groups report; outdated reports are ignored.

    Leaders report only configurations that are committed and not joint. A recovery may report a
    joint one (unreported_moves.py).
    """

    reports: tuple[VoterReport, ...]


class ReportVotersSince(ReportVoters, frozen=True, tag=36):
    """Reports of moves are ignored if an older copy was accepted after the sender's map.

    Needs protocol version 19.
    """

    set_backs: Number
    """The sum of `MapMember.set_backs` in the sender's map."""
    removed: Number
    """How many members that map has removed. A removal can lower the sum, and hide a restore."""


class ReportCaughtUp(Value, frozen=True, tag=35):
    """A restored member has caught up on these slots, or no longer stores them.

    Ignored unless `set_backs` is that of the member. Needs protocol version 15.
    """

    node: NodeId
    set_backs: Number
    slots: SlotSet


class SplitPartitions(Value, frozen=True, tag=16):
    """Gives the upper half of each partition's slots to a new partition on the same nodes.

    Rejected if one of them has changed since `at_epoch`.
    """

    partitions: tuple[Number, ...]
    at_epoch: Number


class Unpin(Value, frozen=True, tag=17):
    """Lets the planner decide again about the partitions of these slots."""

    slots: SlotSet


class SetSetting(Value, frozen=True, tag=18):
    """Sets a setting of the whole cluster; an empty value removes it."""

    name: str
    value: str


class ChangeLibraries(Value, frozen=True, tag=27):
    """Sets the code of function libraries by name; empty code removes a library.

    Rejected unless the present libraries have this digest. Needs protocol version 2.
    """

    digest: bytes
    changes: Mapping[str, bytes]


class SetCopies(Value, frozen=True, tag=30):
    """Sets how many copies a datacenter has while it is not the home; 0 for none.

    This command and the next three need protocol version 5.
    """

    datacenter: Name
    count: Number


class SetHome(Value, frozen=True, tag=31):
    """Makes a datacenter that has copies the home of all voters."""

    datacenter: Name


class DropCopies(Value, frozen=True, tag=32):
    """Drops the remote copies that moves have replaced, as reported at `at_epoch`."""

    partitions: tuple[Number, ...]
    at_epoch: Number


class Source(Value, frozen=True):
    """The copy from which a partition continues, and the slots that it keeps."""

    partition: Number
    slots: SlotSet
    node: NodeId


class ContinueFromCopies(Value, frozen=True, tag=33):
    """Replaces the partitions that have lost all voters; see failover.py."""

    sources: tuple[Source, ...]
    era: Number
    at_epoch: Number


MapCommand = (
    AddMember
    | UpdateMember
    | SetMemberState
    | SetWeight
    | RemoveMember
    | AcceptLoss
    | AcceptOldCopy
    | ReplaceMember
    | AssignSlots
    | ApplyWantedOwners
    | MoveSlots
    | SetReplicates
    | SetConfigEpoch
    | BumpEpoch
    | PlanMoves
    | StartMoves
    | CancelMove
    | ReportVoters
    | SplitPartitions
    | Unpin
    | SetSetting
    | ChangeLibraries
    | SetCopies
    | SetHome
    | DropCopies
    | ContinueFromCopies
    | AcceptLossOfSlots
    | ReportCaughtUp
    | ReportVotersSince
)

ID_BITS = 62


class Proposal(Value, frozen=True):
    """A command under the random id that its proposer gave it; the data of a log entry.

    A retry has the same id, so the command is applied once.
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
