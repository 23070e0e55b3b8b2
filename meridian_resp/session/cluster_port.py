"""The interface to the cluster for commands and routing.

`cluster.node.ClusterNode` implements it on a running server; tests have an implementation in
memory. Everything except `request` returns immediately with what this node knows. `request` waits
until the metadata log has committed the change.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Protocol

from attrs import frozen

if TYPE_CHECKING:
    from collections.abc import Collection

    from cluster.data_plane import DataHandler, PeerLink
    from cluster.identity import Endpoint, NodeId
    from cluster.membership.events import MemberView
    from cluster.membership.heartbeats import PhiReading
    from cluster.metadata.metadata_log import MetadataStatus
    from cluster.metadata.values import Claim, ClusterMap
    from cluster.metadata.views import SlotView
    from cluster.replication.messages import JournalRecord
    from cluster.requests import Answer, Done, Request
    from cluster.statistics import ClusterStatistics as ClusterStatistics  # re-exported
    from cluster.transport.messages import PeerMessage
    from cluster.transport.statistics import LinkView


class ClusterPort(Protocol):
    """The cluster, as known by this node."""

    @property
    def own_id(self) -> NodeId:
        """The id of this node."""

    @property
    def endpoint(self) -> Endpoint:
        """The address of this node for other nodes."""

    def announce(self, host: str, port: int) -> None:
        """Changes the address of this node for other nodes; "" and 0 stand for the listening
        address.
        """

    def map(self) -> ClusterMap | None:
        """Returns the newest map that this node has; None if it belongs to no cluster."""

    @property
    def is_starting(self) -> bool:
        """True after a restart until the cluster confirms the node. `map` is None meanwhile."""

    @property
    def expects_cluster(self) -> bool:
        """Whether a node without a map was removed or reset, or has begun to meet others."""

    def slot_view(self) -> SlotView | None:
        """Returns the newest map by slot. There is one object per epoch."""

    def is_member(self, node: NodeId, start: int) -> bool:
        """Returns whether a process is a member. `start` is the nonce that it chose at startup."""

    def members(self) -> Sequence[MemberView]:
        """Returns all known nodes, including this one."""

    def busy_members(self) -> Sequence[NodeId]:
        """Returns the nodes in a long script or command. `members` may show them as dead."""

    def report_busy(self) -> None:
        """Sends a `Busy` datagram to all members. Call it twice a second during a long tick.

        Changes only the state of `cluster.transport`, so a signal handler may call it.
        """

    def claims(self) -> Claim:
        """Returns the slots that were assigned to this node while it belongs to no cluster."""

    def phi(self) -> Mapping[NodeId, PhiReading]:
        """Returns the phi values of the nodes that send heartbeats to this node."""

    def metadata(self) -> MetadataStatus:
        """Returns the state of the metadata log."""

    async def request(self, request: Request) -> Done:
        """Requests a change; returns when it is committed.

        Raises:
            ClusterRequestRefused: the change was refused, or its outcome is unknown.
        """

    def request_nowait(self, request: Request, on_answer: Callable[[Answer], None]) -> None:
        """Requests a change without waiting. The outcome is passed to `on_answer`."""

    def links(self) -> Sequence[LinkView]:
        """Returns all open links."""

    def statistics(self) -> ClusterStatistics:
        """Returns the current counters."""

    # --- replicated partitions ---

    def show_leaders(self, leaders: Mapping[int, NodeId]) -> None:
        """Sets the actual leaders of partitions, for `slot_view`."""

    def group_records(self) -> Mapping[int, JournalRecord]:
        """Returns the newest journal record of each partition."""

    def save_groups(self, records: Sequence[JournalRecord], on_saved: Callable[[], None]) -> None:
        """Saves terms and votes; `on_saved` is called when they are durable."""

    # --- data messages ---

    def attach(self, handler: DataHandler) -> None:
        """Passes all data messages to this handler from now on."""

    def send(self, endpoint: Endpoint, message: PeerMessage) -> bool:
        """Queues a message on the outgoing link to an endpoint, which is opened if necessary.

        Returns False if nothing was queued, because the endpoint has just failed or the queue is
        full.
        """

    def publication_backlog_bytes(self) -> int:
        """Returns the longest queue of published messages for a node that is still reading."""

    def drop(self, link: PeerLink, reason: str) -> None:
        """Ends a link, because it cannot be used any more."""


@frozen
class ReplicationStatus:
    """The state of all partitions, as far as this node can tell.

    Attributes:
        leaderless: partitions whose leader cannot be reached, or that have none.
        degraded: other partitions with a replica that cannot be reached or is catching up.
        connected: the other nodes that answer on a data connection.
        ahead: partitions led here whose log has a split that the map lacks.
        stalled: partitions whose leader does not serve, because it cannot commit.
        leader_epoch: changes when a partition loses or gets a leader.
    """

    partitions: int
    leaderless: tuple[int, ...]
    degraded: tuple[int, ...]
    connected: tuple[NodeId, ...]
    ahead: tuple[int, ...] = ()
    stalled: tuple[int, ...] = ()
    leader_epoch: int = 0

    @property
    def unavailable(self) -> tuple[int, ...]:
        """The partitions without a leader that serves them."""
        return self.leaderless + self.stalled

    @property
    def unserved(self) -> list[str]:
        """Sentences about the partitions that are not served, if there are any."""
        return [
            *self._describe(self.leaderless, "have no leader, so only reads at ONE work"),
            *self._describe(self.stalled, "have a leader that cannot commit, and are not served"),
            *self._describe(self.ahead, "have a split that this node's map lacks"),
        ]

    @property
    def troubles(self) -> list[str]:
        """All problems, one sentence each, the worst first."""
        return self.unserved + self._describe(self.degraded, "have too few copies in sync")

    def _describe(self, numbers: Sequence[int], what: str) -> list[str]:
        listed = ", ".join(map(str, numbers[:8])) + (", ..." if numbers[8:] else "")
        text = f"{len(numbers)} of {self.partitions} partitions {what} ({listed})"
        return [text] if numbers else []


class SlotMarks:
    """Slots that are being migrated to, or imported from, other nodes."""

    def __init__(self) -> None:
        self.migrating: dict[int, NodeId] = {}
        self.importing: dict[int, NodeId] = {}
        #: Slots for which CLUSTER SETSLOT NODE with this node is running.
        self.arriving: set[int] = set()

    def clear(self, slots: Collection[int] | None = None) -> None:
        """Removes the marks of these slots, or all marks."""
        for marks in (self.migrating, self.importing):
            if slots is None:
                marks.clear()
            else:
                for slot in slots:
                    marks.pop(slot, None)

    def forget_nodes(self, nodes: Collection[NodeId]) -> None:
        """Removes the marks that name one of these nodes."""
        for marks in (self.migrating, self.importing):
            for slot in [slot for slot, node in marks.items() if node in nodes]:
                del marks[slot]


def is_outside(port: ClusterPort, seeds: Sequence[str]) -> bool:
    """Returns whether a node has left a cluster or has yet to join one.

    Its clients expect a cluster, so the node must not answer as if it were alone.
    """
    if port.map() is not None or port.is_starting:
        return False
    return bool(seeds) or port.expects_cluster
