"""A node's report about its data. These figures change too often for the cluster map."""

from __future__ import annotations

from cluster.encoding import Number, Value
from cluster.identity import NodeId


class PartitionReport(Value, frozen=True):
    """A partition as its leader sees it.

    Attributes:
        size_bytes: approximate size of one copy.
        in_sync: the voters that have all entries, including the leader.
        sent_bytes: bytes sent so far in the running snapshot transfers.
    """

    number: Number
    keys: Number
    size_bytes: Number
    in_sync: tuple[NodeId, ...]
    sent_bytes: Number = 0


class NodeReport(Value, frozen=True):
    """A node's number of replicas, the partitions that it leads, and its recent load."""

    copies: Number = 0
    partitions: tuple[PartitionReport, ...] = ()
    commands_per_s: Number = 0
    #: Set by the control plane.
    is_metadata_voter: bool = False
