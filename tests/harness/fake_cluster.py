"""`ClusterPort` without a control plane: the test writes the map."""

from collections.abc import Callable, Mapping, Sequence

import attrs
import trio

from cluster.data_plane import DataHandler
from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.membership.events import MemberView
from cluster.membership.heartbeats import PhiReading
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.phi import Level
from cluster.metadata.metadata_log import MetadataStatus
from cluster.metadata.values import Claim, ClusterMap, MapMember, MapPartition
from cluster.metadata.views import SlotView
from cluster.replication.messages import JournalRecord
from cluster.requests import (
    Answer,
    AwaitShared,
    ClusterRequestRefused,
    CollectReports,
    Done,
    Request,
    RequestRefused,
)
from cluster.slots import SlotSet
from cluster.statistics import ClusterStatistics
from cluster.transport.statistics import LinkView
from cluster.versions import PROTOCOL_MAX
from tests.cluster.metadata import maps
from tests.harness.cluster_statistics import METADATA, STATISTICS, statistics_of

CLUSTER = ClusterId("00000000-0000-4000-8000-00000000c1c1")
HOST = "127.0.0.1"


def node_id(number: int) -> NodeId:
    """The id of the node with this number; ids are in the order of numbers."""
    return NodeId(f"00000000-0000-4000-8000-{number:012x}")


def gossip_endpoint(number: int) -> Endpoint:
    """Returns the gossip address of the node with this number."""
    return Endpoint(HOST, 17000 + number)


def client_port(number: int) -> int:
    """Returns the client port of the node with this number."""
    return 7000 + number


def map_of(
    slots: Mapping[int, str], *, epoch: int = 1, replicates: Mapping[int, int] | None = None
) -> ClusterMap:
    """Builds a map. `slots` gives the slots that each node leads, such as "0-99 200" or ""."""
    masters = replicates or {}
    members = {
        node_id(number): MapMember(
            node_id(number),
            gossip_endpoint(number),
            client_port=client_port(number),
            config_epoch=number,
            protocol_max=PROTOCOL_MAX,
            replicates=node_id(masters[number]) if number in masters else None,
        )
        for number in slots
    }
    partitions = {
        number: MapPartition(
            number,
            SlotSet.parse(text),
            (("dc1", (node_id(number),)),),
            epoch=epoch,
            voters=(node_id(number),),
        )
        for number, text in slots.items()
        if text
    }
    made = ClusterMap(
        CLUSTER,
        epoch,
        "dc1",
        replicas=1,
        members=members,
        partitions=partitions,
        next_partition=max(slots, default=0) + 1,
        protocol=PROTOCOL_MAX,
    )
    made.check_invariants()
    return made


def member(number: int, status: MemberStatus = MemberStatus.ALIVE) -> MemberView:
    """A node's entry in the member table."""
    return MemberView(
        node_id(number),
        gossip_endpoint(number),
        Generation(1, number),
        0,
        CLUSTER,
        NodeMetadata(client_port=client_port(number)),
        status,
        0.0,
    )


class FakeCluster:
    """A fake `ClusterPort` for the node `node_id(number)`."""

    def __init__(self, number: int) -> None:
        self.number = number
        self.is_starting = self.expects_cluster = False
        self.own_id = node_id(number)
        self.endpoint = gossip_endpoint(number)
        self.views = [member(number)]
        self.readings: dict[NodeId, PhiReading] = {}
        self.claim = Claim(self.own_id, SlotSet())
        self.announced: list[tuple[str, int]] = []
        self.link_views: list[LinkView] = []
        self.backlog_bytes = 0
        self.figures = STATISTICS
        self.metadata_status = METADATA
        #: The requests in order, and their results.
        self.asked: list[Request] = []
        self.answer: Callable[[Request], Answer] = lambda request: Done()
        self.on_request: Callable[[Request], None] = lambda request: None
        self.handler: DataHandler | None = None
        self.saved_groups: dict[int, JournalRecord] = {}
        self._map: ClusterMap | None = None
        self._view: SlotView | None = None

    def set_map(self, cluster_map: ClusterMap | None) -> None:
        """Let the node hold this map from now on."""
        self._map = cluster_map
        self.is_starting &= cluster_map is None
        self._view = None if cluster_map is None else SlotView(cluster_map)
        if self.handler is not None:
            self.handler.on_map_changed()

    def silence(self, number: int, age_s: float) -> None:
        """Makes this node consider another one dead."""
        self.readings[node_id(number)] = PhiReading(20.0, Level.DEAD, age_s)

    # --- ClusterPort ---

    def show_leaders(self, leaders: Mapping[int, NodeId]) -> None:
        if self._map is not None:
            self._view = SlotView(self._map, leaders)

    def group_records(self) -> Mapping[int, JournalRecord]:
        return self.saved_groups

    def save_groups(self, records: Sequence[JournalRecord], on_saved: Callable[[], None]) -> None:
        self.saved_groups.update({record.group: record for record in records})
        on_saved()

    def announce(self, host: str, port: int) -> None:
        self.announced.append((host, port))

    def map(self) -> ClusterMap | None:
        return self._map

    def slot_view(self) -> SlotView | None:
        return self._view

    def is_member(self, node: NodeId, start: int) -> bool:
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
        answer = self._answer(request)
        if isinstance(answer, RequestRefused):
            raise ClusterRequestRefused(answer.text, is_unknown=answer.is_unknown)
        return answer

    def request_nowait(self, request: Request, on_answer: Callable[[Answer], None]) -> None:
        on_answer(self._answer(request))

    def _answer(self, request: Request) -> Answer:
        if isinstance(request, CollectReports):
            return Done()
        if isinstance(request, AwaitShared):  # it changes nothing
            return self.answer(request)
        self.asked.append(request)
        self.on_request(request)
        return self.answer(request)

    def busy_members(self) -> Sequence[NodeId]:
        return ()

    def report_busy(self) -> None:
        """There is no gossip."""

    def publication_backlog_bytes(self) -> int:
        return self.backlog_bytes

    def links(self) -> Sequence[LinkView]:
        return list(self.link_views)

    def statistics(self) -> ClusterStatistics:
        return self.figures

    def attach(self, handler: DataHandler) -> None:
        self.handler = handler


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


def fake_cluster(current: ClusterMap | None = None, *dead: NodeId) -> FakeCluster:
    """Returns member 0 of a map from `maps`, with all members alive except for `dead`."""
    port = FakeCluster(0)
    port.own_id, port.endpoint, port.views = maps.node_id(0), Endpoint(HOST, 17400), []
    port.claim = Claim(port.own_id, SlotSet())
    if current is not None:
        port.set_map(current)
        port.figures = statistics_of(current, *dead)
        for node, entry in current.members.items():
            view = view_of(entry, MemberStatus.DEAD if node in dead else MemberStatus.ALIVE)
            port.views.append(attrs.evolve(view, cluster=current.cluster))
    return port
