"""Figures of a cluster node for INFO, `/status` and `/metrics`. Counters begin at its start."""

import math
from collections.abc import Mapping

from attrs import frozen

from cluster.identity import ClusterId, NodeId
from cluster.membership.swim import SwimStatistics
from cluster.reports import NodeReport
from cluster.transport.statistics import DatagramStatistics, PeerStatistics


@frozen
class ControlStatistics:
    """Figures of the control plane.

    Attributes:
        stage: the bootstrap stage: unformed, proposing, prepared, committed or formed.
        map_epoch, protocol: 0 without a map.
        reports: by member, as of the last `CollectReports`.
        counts: dropped packets and messages by reason.
        other_clusters: a warning for each other cluster that has recently contacted this node,
            for each node with another history of this cluster, and one if this node serves no
            keys because its map differs from a member's.
    """

    stage: str
    cluster: ClusterId | None
    map_epoch: int
    swim: SwimStatistics
    open_moves: int
    reports: Mapping[NodeId, NodeReport]
    counts: Mapping[str, int]
    protocol: int = 0
    other_clusters: tuple[str, ...] = ()


@frozen
class JournalStatistics:
    """`waiting` saves are not durable yet. `is_failing`: the last write failed."""

    saves: int
    syncs: int
    failures: int
    waiting: int
    size_bytes: int
    is_failing: bool


@frozen
class TableStatistics:
    """Transactions on the membership table in SQLite."""

    batches: int
    failures: int


@frozen
class ClusterStatistics:
    """Figures of the whole node.

    Attributes:
        inputs: events that the control plane has handled.
        inputs_dropped: messages that found the inbox full.
        messages_unclaimed: data messages that arrived before the server was ready.
        certificate_trouble: a warning if the certificate for links is not valid now, or empty.
        certificate_remaining_s: time until it or one of its issuers expires; infinite without TLS.
    """

    control: ControlStatistics
    peers: PeerStatistics
    datagrams: DatagramStatistics
    journal: JournalStatistics
    table: TableStatistics | None
    inputs: int
    inputs_dropped: int
    messages_unclaimed: int
    requests: int
    requests_refused: int
    requests_timed_out: int
    requests_waiting: int
    certificate_trouble: str = ""
    certificate_remaining_s: float = math.inf
