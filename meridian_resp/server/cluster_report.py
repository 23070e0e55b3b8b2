"""The cluster state of a node for `/status` and `/metrics`, taken from `ClusterPort` on demand."""

import math
from collections.abc import Awaitable, Callable, Mapping, Sequence

import trio
from attrs import evolve, frozen

from cluster.identity import NodeId
from cluster.membership.messages import MemberStatus
from cluster.metadata.metadata_log import MetadataStatus
from cluster.overview import Datacenter, Event
from cluster.statistics import ClusterStatistics
from meridian_resp.commands.cluster.meridian_documents import (
    collect_reports,
    node_documents,
    overview_of,
    phi_documents,
    status_document,
    troubles,
)
from meridian_resp.commands.cluster.meridian_values import JsonObject, plain
from meridian_resp.routing.forwarding import ForwardingStatistics
from meridian_resp.session.cluster_port import ClusterPort

EVENTS_SHOWN_MAX = 50


@frozen(kw_only=True)
class ClusterReport:
    """The state of a node at one moment.

    Attributes:
        describe: returns the cluster part of `/status`: MERIDIAN CLUSTER-STATUS with nodes, phi
            and counters. It asks the members for their reports, and lets other tasks run between
            its parts, which take milliseconds each.
        troubles: problems, one sentence each.
        statistics: counters and gauges.
        phi: of the nodes that send heartbeats to this node, and infinity for dead members.
        metadata: state of the metadata log.
        forwarding: statistics of forwarded requests; None before the node serves clients.
        datacenters: the remote copies of the partitions that this node leads.
    """

    describe: Callable[[], Awaitable[JsonObject]]
    troubles: tuple[str, ...]
    statistics: ClusterStatistics
    phi: Mapping[NodeId, float]
    metadata: MetadataStatus
    forwarding: ForwardingStatistics | None = None
    datacenters: Sequence[Datacenter] = ()


def report_of(
    port: ClusterPort,
    forwarding: ForwardingStatistics | None = None,
    *,
    events: Sequence[Event] = (),
    throttle_mb: int = 0,
    datacenters: Sequence[Datacenter] = (),
) -> ClusterReport:
    """Returns the current state of this node."""
    statistics = port.statistics()

    async def describe() -> JsonObject:
        await collect_reports(port)
        summary = status_document(port, throttle_mb)
        await trio.lowlevel.checkpoint()
        nodes = node_documents(port)
        await trio.lowlevel.checkpoint()
        cluster_map = port.map()
        partitions = [] if cluster_map is None else overview_of(port, cluster_map).partitions
        counters = evolve(statistics, control=evolve(statistics.control, reports={}))
        return {
            **summary,
            "nodes": nodes,
            "phi": phi_documents(port),
            "statistics": plain(counters),
            "partition_states": plain(partitions),
            "events": plain(events[-EVENTS_SHOWN_MAX:]),
            "forwarding": plain(forwarding),
        }

    return ClusterReport(
        describe=describe,
        troubles=tuple(troubles(port)),
        statistics=statistics,
        phi=_phi(port),
        metadata=port.metadata(),
        forwarding=forwarding,
        datacenters=datacenters,
    )


def _phi(port: ClusterPort) -> dict[NodeId, float]:
    """Returns the phi value of each node.

    Dead members are no longer monitored. They get infinity, so that alerts on phi keep firing.
    """
    cluster_map = port.map()
    members = {} if cluster_map is None else cluster_map.members
    dead = [view.node for view in port.members() if view.status is MemberStatus.DEAD]
    readings = {node: reading.phi for node, reading in port.phi().items()}
    return readings | {node: math.inf for node in dead if node in members}
