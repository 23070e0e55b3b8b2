"""A node's report about its data. These figures change too often for the cluster map."""

from cluster.encoding import Number, Value
from cluster.identity import NodeId
from cluster.slots import SlotSet

#: The first protocol version in which reports always list the copies.
COPIES_PROTOCOL = 9
#: The first protocol version with `DiskReport`.
DISK_PROTOCOL = 10
FAILED_SNAPSHOTS = "has recently failed to send snapshots, and lets other nodes lead for now"
FAILED_JOURNAL = "cannot write its cluster journal, so it does not vote or give up partitions"
FAILED_COPY = "has failed to copy partition"
#: How `DiskReport.trouble` begins if the node's storage accepts all writes. Other nodes compare
#: these texts, so they must not be reworded.
OTHER_TROUBLES = (FAILED_SNAPSHOTS, FAILED_JOURNAL, FAILED_COPY)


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


class CopyReport(Value, frozen=True):
    """A copy on the node.

    Attributes:
        term, index: of the last entry of its log.
        configuration: the number of the newest configuration in its log.
        parent: the copy does not exist yet. A split that waits in the log of this group makes it.
    """

    slots: SlotSet
    number: Number
    term: Number
    index: Number
    configuration: Number
    is_damaged: bool = False
    parent: Number | None = None


class RemoteReport(Value, frozen=True):
    """A copy in another datacenter, or another learner, that is in sync with the reporting leader.

    Attributes:
        lag_ms: the age of the oldest sampled tick that its node has not acknowledged.
    """

    number: Number
    node: NodeId
    lag_ms: Number


class CopiesReport(NodeReport, frozen=True):
    """The report of a node with a map. Before `COPIES_PROTOCOL`, only if there are remote copies.

    Attributes:
        epoch: of the map that the node's groups follow.
        is_frozen: that map has orphans, and their copies in `held` are final.
    """

    epoch: Number = 0
    is_frozen: bool = False
    held: tuple[CopyReport, ...] = ()
    remote: tuple[RemoteReport, ...] = ()


class DiskReport(CopiesReport, frozen=True):
    """The report of a node whose disk is full or failing, or whose snapshots have failed.

    `trouble` is a text for operators.
    """

    trouble: str = ""
