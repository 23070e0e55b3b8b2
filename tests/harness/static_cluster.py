"""A fake `ClusterPort`. Tests set its map, members and answers, and it records requests."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence

import attrs
import trio
from attrs import define, field

from cluster.data_plane import DataHandler, PeerLink
from cluster.identity import Endpoint, Generation, NodeId
from cluster.membership.events import MemberView
from cluster.membership.heartbeats import PhiReading
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.swim import SwimStatistics
from cluster.metadata.metadata_log import MetadataStatus
from cluster.metadata.values import Claim, ClusterMap, MapMember
from cluster.metadata.views import SlotView
from cluster.replication.messages import JournalRecord
from cluster.reports import NodeReport, PartitionReport
from cluster.requests import (
    Answer,
    ClusterRequestRefused,
    CollectReports,
    Done,
    Request,
    RequestRefused,
)
from cluster.slots import SlotSet
from cluster.statistics import ClusterStatistics, ControlStatistics, JournalStatistics
from cluster.transport.messages import PeerMessage
from cluster.transport.statistics import DatagramStatistics, LinkView, PeerStatistics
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


@define(eq=False)
class StaticCluster:
    """See the module."""

    own_id: NodeId = node_id(0)
    endpoint: Endpoint = Endpoint("127.0.0.1", 17400)
    current: ClusterMap | None = None
    views: list[MemberView] = field(factory=list)
    claim: Claim = Claim(node_id(0), SlotSet())
    readings: dict[NodeId, PhiReading] = field(factory=dict)
    answer: Callable[[Request], Answer] = lambda request: Done()
    asked: list[Request] = field(factory=list)
    metadata_status: MetadataStatus = METADATA
    figures: ClusterStatistics = STATISTICS
    is_starting: bool = False

    def map(self) -> ClusterMap | None:
        return self.current

    def slot_view(self) -> SlotView | None:
        return None if self.current is None else SlotView(self.current)

    def is_member(self, node: NodeId, start: int) -> bool:
        """See `ClusterPort`."""
        return True

    def members(self) -> Sequence[MemberView]:
        return list(self.views)

    def claims(self) -> Claim:
        return self.claim

    def phi(self) -> Mapping[NodeId, PhiReading]:
        return dict(self.readings)

    def metadata(self) -> MetadataStatus:
        return self.metadata_status

    async def request(self, request: Request) -> Done:
        await trio.lowlevel.checkpoint()
        if isinstance(request, CollectReports):
            return Done()
        self.asked.append(request)
        answer = self.answer(request)
        if isinstance(answer, RequestRefused):
            raise ClusterRequestRefused(answer.text, is_unknown=answer.is_unknown)
        return answer

    def request_nowait(self, request: Request, on_answer: Callable[[Answer], None]) -> None:
        self.asked.append(request)
        on_answer(self.answer(request))

    def links(self) -> Sequence[LinkView]:
        return []

    def statistics(self) -> ClusterStatistics:
        return self.figures

    def show_leaders(self, leaders: Mapping[int, NodeId]) -> None:
        raise AssertionError("no partition is led here")

    def group_records(self) -> Mapping[int, JournalRecord]:
        return {}

    def save_groups(self, records: Sequence[JournalRecord], on_saved: Callable[[], None]) -> None:
        """See `ClusterPort`."""
        raise AssertionError("no partition is led here")

    def drop(self, link: PeerLink, reason: str) -> None:
        """See `ClusterPort`."""
        raise AssertionError("there are no links")

    def attach(self, handler: DataHandler) -> None:
        raise AssertionError("no data is forwarded here")

    def send(self, endpoint: Endpoint, message: PeerMessage) -> bool:
        raise AssertionError("nothing is sent here")


def view_of(member: MapMember, status: MemberStatus = MemberStatus.ALIVE) -> MemberView:
    """A member's entry in the member table."""
    metadata = NodeMetadata(
        datacenter=member.datacenter,
        rack=member.rack,
        machine=member.machine,
        capacity_weight=member.capacity_weight,
        roles=member.roles,
        name=member.name,
        client_port=member.client_port,
        software_version="1.2.3",
    )
    return MemberView(
        member.node, member.endpoint, Generation(2, 7), 5, None, metadata, status, 0.0
    )


def static_cluster(current: ClusterMap, *dead: NodeId) -> StaticCluster:
    """A cluster with this map, whose members are alive but for some."""
    views = [
        view_of(member, MemberStatus.DEAD if node in dead else MemberStatus.ALIVE)
        for node, member in current.members.items()
    ]
    return StaticCluster(
        figures=statistics_of(current, *dead),
        current=current,
        views=[attrs.evolve(view, cluster=current.cluster) for view in views],
    )


def statistics_of(current: ClusterMap, *dead: NodeId) -> ClusterStatistics:
    """With the reports of the live members. Each slot has 10 keys and 8 KiB."""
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
