"""The Raft consensus algorithm, without I/O.

`RaftGroup` takes events and returns `Ready` values. See docs/protocols/raft.md.
"""

from __future__ import annotations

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
    Read,
    Saved,
    SnapshotReported,
    TransferLeadership,
    Transition,
    Unreachable,
    Wake,
)
from cluster.raft.messages import Message
from cluster.raft.options import RaftOptions
from cluster.raft.ready import (
    Accepted,
    Leadership,
    ReadState,
    Ready,
    Refusal,
    Refused,
    Role,
)
from cluster.raft.stable_log import MemoryStableLog, StableLog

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
    "MemoryStableLog",
    "Message",
    "NodeId",
    "Propose",
    "RaftGroup",
    "RaftOptions",
    "RaftStatus",
    "Read",
    "ReadState",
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
    "Wake",
]
