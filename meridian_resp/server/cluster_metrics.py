"""Metrics of a cluster node: phi, membership, map, metadata log and links to other nodes.

They are created on demand from frozen statistics, so the cluster package does not depend on
prometheus_client. A server without a cluster has none of them.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Final

from attrs import frozen
from prometheus_client.metrics_core import CounterMetricFamily, GaugeMetricFamily, Metric

from cluster.statistics import ClusterStatistics
from meridian_resp.commands.cluster.meridian_documents import PHI_DIGITS
from meridian_resp.routing.forwarding import ForwardingStatistics
from meridian_resp.server.cluster_report import ClusterReport
from meridian_resp.server.metric_rows import MetricKind, MetricRow

_COUNTER: Final = MetricKind.COUNTER
_GAUGE: Final = MetricKind.GAUGE
_Row = MetricRow[ClusterReport]

#: Metrics without labels.
CLUSTER_ROWS: Final[tuple[MetricRow[ClusterReport], ...]] = (
    _Row(
        "meridian_cluster_map_epoch",
        _GAUGE,
        "Epoch of the cluster map on this node, 0 without one. A lasting difference between"
        " nodes indicates that they cannot communicate.",
        lambda report: report.statistics.control.map_epoch,
    ),
    _Row(
        "meridian_cluster_moves",
        _GAUGE,
        "Partitions that are being moved.",
        lambda report: report.statistics.control.open_moves,
    ),
    _Row(
        "meridian_cluster_troubles",
        _GAUGE,
        "Number of problems that `/status` describes.",
        lambda report: len(report.troubles),
    ),
    _Row(
        "meridian_cluster_certificate_remaining_seconds",
        _GAUGE,
        "Time until the certificate for other nodes or its authority expires; +Inf without TLS.",
        lambda report: report.statistics.certificate_remaining_s,
    ),
    _Row(
        "meridian_metadata_term",
        _GAUGE,
        "Term of the metadata log's Raft group, if this node takes part in it.",
        lambda report: report.metadata.term,
    ),
    _Row(
        "meridian_metadata_commit_index",
        _GAUGE,
        "Index up to which the metadata log is committed.",
        lambda report: report.metadata.commit,
    ),
    _Row(
        "meridian_metadata_applied_index",
        _GAUGE,
        "Index up to which this node has applied the metadata log.",
        lambda report: report.metadata.applied,
    ),
    _Row(
        "meridian_metadata_is_leader",
        _GAUGE,
        "1 while this node leads the metadata log, else 0; the sum over all nodes is 1.",
        lambda report: report.metadata.role == "leader",
    ),
    _Row(
        "meridian_gossip_rumours",
        _GAUGE,
        "Membership updates that are still being spread.",
        lambda report: report.statistics.control.swim.rumours,
    ),
    _Row(
        "meridian_gossip_awareness",
        _GAUGE,
        "Local health score of SWIM: 0 is healthy. A higher value delays suspicions of others.",
        lambda report: report.statistics.control.swim.awareness,
    ),
    _Row(
        "meridian_gossip_paused_seconds_total",
        _COUNTER,
        "Total time in which this process was stopped or got no CPU time.",
        lambda report: report.statistics.control.swim.paused_s,
    ),
    _Row(
        "meridian_peer_queue_bytes",
        _GAUGE,
        "Bytes waiting to be sent to other nodes (limited per link by peer-queue-max).",
        lambda report: report.statistics.peers.queued_bytes,
    ),
    _Row(
        "meridian_peer_messages_dropped_total",
        _COUNTER,
        "Messages dropped because the queue was full, or the link was missing or lost.",
        lambda report: report.statistics.peers.dropped,
    ),
    _Row(
        "meridian_peer_links_lost_total",
        _COUNTER,
        "Closed links to other nodes.",
        lambda report: report.statistics.peers.lost,
    ),
    _Row(
        "meridian_peer_dials_total",
        _COUNTER,
        "Attempts to connect to other nodes.",
        lambda report: report.statistics.peers.dialled,
    ),
    _Row(
        "meridian_peer_dial_failures_total",
        _COUNTER,
        "Failed attempts to connect to other nodes.",
        lambda report: report.statistics.peers.dial_failures,
    ),
    _Row(
        "meridian_datagrams_dropped_total",
        _COUNTER,
        "Datagrams that could not be sent.",
        lambda report: report.statistics.datagrams.dropped,
    ),
    _Row(
        "meridian_cluster_inputs_total",
        _COUNTER,
        "Events processed by the control plane.",
        lambda report: report.statistics.inputs,
    ),
    _Row(
        "meridian_cluster_inputs_dropped_total",
        _COUNTER,
        "Packets and messages dropped because the input queue of the control plane was full.",
        lambda report: report.statistics.inputs_dropped,
    ),
    _Row(
        "meridian_cluster_requests_waiting",
        _GAUGE,
        "Pending requests to the control plane.",
        lambda report: report.statistics.requests_waiting,
    ),
    _Row(
        "meridian_cluster_journal_bytes",
        _GAUGE,
        "Size of the journal of the control plane.",
        lambda report: report.statistics.journal.size_bytes,
    ),
    _Row(
        "meridian_cluster_journal_syncs_total",
        _COUNTER,
        "Durable writes to the journal of the control plane.",
        lambda report: report.statistics.journal.syncs,
    ),
    _Row(
        "meridian_cluster_journal_failures_total",
        _COUNTER,
        "Failed writes to the journal. This node does not vote or acknowledge until one succeeds.",
        lambda report: report.statistics.journal.failures,
    ),
)


_Forwarding = MetricRow[ForwardingStatistics]

#: Metrics of forwarded requests.
FORWARDING_ROWS: Final[tuple[MetricRow[ForwardingStatistics], ...]] = (
    _Forwarding(
        "meridian_forwarded_retries_total",
        _COUNTER,
        "Requests that were sent again, because the leader had changed.",
        lambda forwarding: forwarding.retried,
    ),
    _Forwarding(
        "meridian_forwarded_waiting",
        _GAUGE,
        "Pending forwarded requests.",
        lambda forwarding: forwarding.waiting,
    ),
    _Forwarding(
        "meridian_forwarded_waiting_bytes",
        _GAUGE,
        "Size of the arguments of pending forwarded requests.",
        lambda forwarding: forwarding.waiting_bytes,
    ),
    _Forwarding(
        "meridian_forwarding_stopped_clients",
        _GAUGE,
        "Clients whose input is paused until other nodes have answered some of their requests.",
        lambda forwarding: forwarding.stopped_clients,
    ),
)


@frozen
class LabelledRow:
    """A metric with one label. The name of a counter ends in `_total`."""

    name: str
    kind: MetricKind
    documentation: str
    label: str
    read: Callable[[ClusterReport], Mapping[str, float]]

    def family(self, report: ClusterReport) -> Metric:
        """Returns the metric with its current values."""
        maker = CounterMetricFamily if self.kind is MetricKind.COUNTER else GaugeMetricFamily
        family = maker(self.name, self.documentation, labels=(self.label,))
        for value, number in sorted(self.read(report).items()):
            family.add_metric((value,), number)
        return family


#: Metrics with one label.
LABELLED_ROWS: Final[tuple[LabelledRow, ...]] = (
    LabelledRow(
        "meridian_phi",
        _GAUGE,
        "Suspicion level (phi) of each node that sends heartbeats to this node: by default, 1 is"
        " suspected and 8 is dead. The probability of an error is 10^-phi. Infinite for members"
        " that were declared dead.",
        "node",
        lambda report: {node: round(phi, PHI_DIGITS) for node, phi in report.phi.items()},
    ),
    LabelledRow(
        "meridian_cluster_members",
        _GAUGE,
        "Nodes by membership status (alive, suspected, dead, left).",
        "status",
        lambda report: {
            status.name.lower(): count
            for status, count in report.statistics.control.swim.members.items()
        },
    ),
    LabelledRow(
        "meridian_datacenter_copies",
        _GAUGE,
        "Copies in each other datacenter, of the partitions that this node leads.",
        "datacenter",
        lambda report: {it.name: it.copies for it in report.datacenters},
    ),
    LabelledRow(
        "meridian_datacenter_copies_in_sync",
        _GAUGE,
        "Those of these copies that are in sync.",
        "datacenter",
        lambda report: {it.name: it.in_sync for it in report.datacenters},
    ),
    LabelledRow(
        "meridian_datacenter_partitions_behind",
        _GAUGE,
        "Partitions led here that have no copy in sync in the datacenter.",
        "datacenter",
        lambda report: {it.name: it.partitions_behind for it in report.datacenters},
    ),
    LabelledRow(
        "meridian_datacenter_lag_seconds",
        _GAUGE,
        "Largest lag of these copies in sync, sampled about three times a second.",
        "datacenter",
        lambda report: {it.name: it.lag_ms / 1000 for it in report.datacenters},
    ),
    LabelledRow(
        "meridian_cluster_links",
        _GAUGE,
        "Links to other nodes: opened by them (in) or by this node (out).",
        "direction",
        lambda report: {
            "in": report.statistics.peers.links_from,
            "out": report.statistics.peers.links_to,
        },
    ),
    LabelledRow(
        "meridian_peer_bytes_total",
        _COUNTER,
        "Bytes sent and received on links to other nodes.",
        "direction",
        lambda report: {
            "in": report.statistics.peers.bytes_in,
            "out": report.statistics.peers.bytes_out,
        },
    ),
    LabelledRow(
        "meridian_peer_refused_total",
        _COUNTER,
        "Refused connections and messages of other nodes, by reason.",
        "reason",
        lambda report: report.statistics.peers.refused,
    ),
    LabelledRow(
        "meridian_datagrams_total",
        _COUNTER,
        "Gossip datagrams.",
        "direction",
        lambda report: {
            "in": report.statistics.datagrams.received,
            "out": report.statistics.datagrams.sent,
        },
    ),
    LabelledRow(
        "meridian_datagram_bytes_total",
        _COUNTER,
        "Bytes of gossip datagrams.",
        "direction",
        lambda report: {
            "in": report.statistics.datagrams.bytes_in,
            "out": report.statistics.datagrams.bytes_out,
        },
    ),
    LabelledRow(
        "meridian_datagrams_refused_total",
        _COUNTER,
        "Refused datagrams, by reason.",
        "reason",
        lambda report: report.statistics.datagrams.refused,
    ),
    LabelledRow(
        "meridian_gossip_events_total",
        _COUNTER,
        "Membership events (probes, suspicions, deaths, ...).",
        "event",
        lambda report: report.statistics.control.swim.counts,
    ),
    LabelledRow(
        "meridian_cluster_refused_total",
        _COUNTER,
        "Inputs that the control plane refused or could not decode, by reason.",
        "reason",
        lambda report: report.statistics.control.counts,
    ),
    LabelledRow(
        "meridian_cluster_requests_total",
        _COUNTER,
        "Requests to the control plane by outcome (done, refused, timed_out).",
        "outcome",
        lambda report: _outcomes(report.statistics),
    ),
)


def cluster_families(report: ClusterReport) -> Iterator[Metric]:
    """Yields all cluster metrics, from the same moment."""
    for labelled in LABELLED_ROWS:
        yield labelled.family(report)
    peers = report.statistics.peers
    yield _messages(peers.messages_in, peers.messages_out)
    if report.forwarding is not None:
        yield from _forwarding(report.forwarding)
    for row in CLUSTER_ROWS:
        yield row.family(report)


def _outcomes(statistics: ClusterStatistics) -> dict[str, float]:
    refused, timed_out = statistics.requests_refused, statistics.requests_timed_out
    answered = statistics.requests - statistics.requests_waiting
    return {"done": answered - refused - timed_out, "refused": refused, "timed_out": timed_out}


def _forwarding(forwarding: ForwardingStatistics) -> Iterator[Metric]:
    yield _counters(
        "meridian_forwarded_requests_total",
        "Forwarded requests by outcome: answered, unreachable (no leader was found),"
        " lost (the outcome is unknown).",
        "outcome",
        {
            "answered": forwarding.answered,
            "unreachable": forwarding.unreachable,
            "lost": forwarding.lost,
        },
    )
    for row in FORWARDING_ROWS:
        yield row.family(forwarding)


def _messages(received: Mapping[str, int], sent: Mapping[str, int]) -> Metric:
    family = CounterMetricFamily(
        "meridian_peer_messages_total",
        "Messages on links to other nodes, by kind. Sent ones are counted when they are queued.",
        labels=("direction", "kind"),
    )
    for direction, counts in (("in", received), ("out", sent)):
        for kind, count in sorted(counts.items()):
            family.add_metric((direction, kind), count)
    return family


def _counters(name: str, documentation: str, label: str, counts: Mapping[str, int]) -> Metric:
    family = CounterMetricFamily(name, documentation, labels=(label,))
    for value, count in sorted(counts.items()):
        family.add_metric((value,), count)
    return family
