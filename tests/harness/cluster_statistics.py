"""Sample statistics of a cluster node."""

import attrs

from cluster.identity import NodeId
from cluster.membership.messages import MemberStatus
from cluster.membership.swim import SwimStatistics
from cluster.metadata.metadata_log import MetadataStatus
from cluster.metadata.values import ClusterMap
from cluster.reports import NodeReport, PartitionReport
from cluster.statistics import ClusterStatistics, ControlStatistics, JournalStatistics
from cluster.transport.statistics import DatagramStatistics, PeerStatistics
from meridian_resp.routing.forwarding import ForwardingStatistics
from tests.cluster.metadata.maps import CLUSTER, node_id

PEERS = PeerStatistics(
    links_from=2,
    links_to=3,
    pending=1,
    failed_endpoints=0,
    queued_bytes=100,
    accepted=7,
    dialled=8,
    dial_failures=1,
    lost=2,
    bytes_in=1000,
    bytes_out=2000,
    messages_in={"raft_message": 5},
    messages_out={"raft_message": 6, "forward": 1},
    refused={"secret": 4},
    dropped=3,
)
DATAGRAMS = DatagramStatistics(
    sent=11, received=12, bytes_out=1100, bytes_in=1200, dropped=1, refused={"tag": 2}
)


SWIM = SwimStatistics(
    members={MemberStatus.ALIVE: 3, MemberStatus.DEAD: 1},
    awareness=2,
    rumours=4,
    paused_s=1.5,
    counts={"probes": 9},
)
CONTROL = ControlStatistics(
    stage="formed",
    cluster=CLUSTER,
    map_epoch=14,
    swim=SWIM,
    open_moves=6,
    reports={},
    counts={"packet": 2},
)
STATISTICS = ClusterStatistics(
    control=CONTROL,
    peers=PEERS,
    datagrams=DATAGRAMS,
    journal=JournalStatistics(
        saves=50, syncs=40, failures=1, waiting=0, size_bytes=4096, is_failing=False
    ),
    table=None,
    inputs=1000,
    inputs_dropped=5,
    messages_unclaimed=0,
    requests=20,
    requests_refused=3,
    requests_timed_out=2,
    requests_waiting=1,
)
FORWARDING = ForwardingStatistics(
    answered=20,
    retried=2,
    unreachable=3,
    lost=4,
    waiting=5,
    waiting_bytes=500,
    stopped_clients=6,
)
METADATA = MetadataStatus(
    role="leader",
    term=3,
    leader=node_id(0),
    voters=(node_id(0), node_id(1)),
    commit=41,
    applied=40,
)


def statistics_of(current: ClusterMap, *dead: NodeId) -> ClusterStatistics:
    """Returns statistics with a report per live member. Each slot has 10 keys and 8 KiB."""
    led: dict[NodeId, list[PartitionReport]] = {n: [] for n in current.members if n not in dead}
    for number, partition in current.partitions.items():
        live, slots = tuple(n for n in partition.voters if n in led), len(partition.slots)
        if 2 * len(live) > len(partition.voters):
            leader = max(live, key=lambda node: node == current.leader_of(number))
            led[leader].append(PartitionReport(number, 10 * slots, 8192 * slots, live))
    reports = {
        node: NodeReport(sum(node in p.voters for p in current.partitions.values()), tuple(own))
        for node, own in led.items()
    }
    return attrs.evolve(STATISTICS, control=attrs.evolve(CONTROL, reports=reports))
