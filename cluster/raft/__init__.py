"""The Raft consensus algorithm, without I/O.

`RaftGroup` takes events and returns `Ready` values. See docs/protocols/raft.md.
"""

from cluster.identity import NodeId
from cluster.raft.configuration import Configuration
from cluster.raft.core import RaftGroup, RaftStatus
from cluster.raft.entries import Entry, EntryKind, HardState, Snapshot
from cluster.raft.events import (
    Applied,
    Campaign,
    ChangeMembership,
    Event,
    Propose,
    Saved,
    SnapshotReported,
    TransferLeadership,
    Transition,
    Unreachable,
)
from cluster.raft.messages import Message
from cluster.raft.options import RaftOptions
from cluster.raft.ready import (
    Accepted,
    Leadership,
    Ready,
    Refusal,
    Refused,
    Role,
)
from cluster.raft.stable_log import StableLog

__all__ = [
    "Accepted",
    "Applied",
    "Campaign",
    "ChangeMembership",
    "Configuration",
    "Entry",
    "EntryKind",
    "Event",
    "HardState",
    "Leadership",
    "Message",
    "NodeId",
    "Propose",
    "RaftGroup",
    "RaftOptions",
    "RaftStatus",
    "Ready",
    "Refusal",
    "Refused",
    "Role",
    "Saved",
    "Snapshot",
    "SnapshotReported",
    "StableLog",
    "TransferLeadership",
    "Transition",
    "Unreachable",
]
