"""The *picture*: the cluster described in the terms of Redis Cluster, computed per request.

* Nodes: the members of the map, and nodes that are about to join.
* `slave`: a member that got CLUSTER REPLICATE and owns no slots. All others are masters.
* `fail?`: suspected, or its heartbeats have stopped. `fail`: dead or stopped.
* The owner of a slot is the leader of its partition. But a slot that was assigned by hand belongs
  to the chosen node as long as that node is reachable, even while the data is still being moved,
  because `redis-cli --cluster` expects CLUSTER SETSLOT to take effect at once.
"""

from typing import TYPE_CHECKING

from attrs import evolve, frozen

from cluster.membership.messages import MemberStatus
from cluster.membership.phi import Level
from cluster.metadata.values import leader_in
from cluster.metadata.views import RangeEntry, SlotView
from cluster.redis_ids import to_redis_id
from cluster.slots import SLOT_COUNT, SlotSet

if TYPE_CHECKING:
    from collections.abc import Collection, Iterable

    from cluster.identity import NodeId
    from cluster.membership.events import MemberView
    from cluster.membership.heartbeats import PhiReading
    from cluster.metadata.values import ClusterMap, MapMember
    from meridian_resp.session.cluster_port import ClusterPort


@frozen
class PicturedNode:
    """One node. `pong_ms` is the Unix time of its last heartbeat, or 0 if unknown."""

    node: NodeId
    host: str
    client_port: int
    bus_port: int
    is_self: bool
    is_suspected: bool
    is_failed: bool
    master: NodeId | None
    pong_ms: int
    config_epoch: int
    slots: SlotSet

    @property
    def redis_id(self) -> str:
        """The node id in the format of Redis: 40 hexadecimal digits."""
        return to_redis_id(self.node)

    @property
    def is_reachable(self) -> bool:
        """Returns whether the node is considered reachable."""
        return self.is_self or not (self.is_suspected or self.is_failed)


@frozen
class ClusterPicture:
    """All nodes, this one included, in the order of their ids."""

    nodes: tuple[PicturedNode, ...]
    is_formed: bool
    #: Slots with their actual leader and voters.
    ranges: tuple[RangeEntry, ...]
    leaderless: SlotSet = SlotSet()

    @property
    def own(self) -> PicturedNode:
        """This node."""
        return next(node for node in self.nodes if node.is_self)

    def find(self, node: NodeId) -> PicturedNode | None:
        """The node of that id."""
        return next((one for one in self.nodes if one.node == node), None)

    def replicas_of(self, node: NodeId) -> tuple[PicturedNode, ...]:
        """Returns the nodes that have named `node` in CLUSTER REPLICATE."""
        return tuple(one for one in self.nodes if one.master == node)

    def unserved_slots(self) -> int:
        """Returns the number of assigned slots without a leader or a live majority of voters."""
        failed = {node.node for node in self.nodes if node.is_failed}
        without_majority = SlotSet.union(
            SlotSet.span(entry.first, entry.last)
            for entry in self.ranges
            if 2 * len(failed & {entry.leader, *entry.replicas}) > len(entry.replicas)
        )
        return len(without_majority | self.leaderless)

    def is_ok(self, *, needs_coverage: bool) -> bool:
        """Returns the `cluster_state`: whether most of the assigned slots are served.

        With `needs_coverage` (`cluster-require-full-coverage yes`), all 16384 must be.
        """
        assigned = sum([entry.last - entry.first + 1 for entry in self.ranges])
        served = assigned - self.unserved_slots()
        return self.is_formed and (
            served == SLOT_COUNT if needs_coverage else 2 * served > assigned
        )


def picture(port: ClusterPort, now_ms: int, arriving: Iterable[int] = ()) -> ClusterPicture:
    """Returns the state of the cluster; `arriving` slots are being assigned to this node."""
    cluster_map, view = port.map(), port.slot_view()
    views = {view.node: view for view in port.members()}
    readings = port.phi()
    members = {} if cluster_map is None else dict(cluster_map.members)
    nodes = [
        _pictured(
            port,
            node,
            member=members.get(node),
            view=views.get(node),
            slots=_slots_of(port, view, node),
            reading=readings.get(node),
            now_ms=now_ms,
        )
        for node in sorted({*members, *_shown(views, cluster_map), port.own_id})
    ]
    if cluster_map is None or view is None:
        claimed = [RangeEntry(*span, port.own_id, ()) for span in port.claims().slots.ranges]
        return ClusterPicture(tuple(nodes), False, tuple(claimed))
    chosen = cluster_map.chosen_owners()
    reachable = {it.node: chosen[it.node] for it in nodes if it.is_reachable and it.node in chosen}
    nodes = _with_owners(_with_owners(nodes, reachable), {port.own_id: SlotSet.of(arriving)})
    nodes = [evolve(node, master=None) if node.slots else node for node in nodes]
    return ClusterPicture(tuple(nodes), True, view.ranges)


def with_tls_ports(plain: ClusterPicture, port: ClusterPort, own_port: int) -> ClusterPicture:
    """Returns the picture for a TLS client. A node without a known TLS port has the port 0."""
    ports = tls_ports(port) | {port.own_id: own_port}
    nodes = [evolve(node, client_port=ports.get(node.node, 0)) for node in plain.nodes]
    return evolve(plain, nodes=tuple(nodes))


def tls_ports(port: ClusterPort) -> dict[NodeId, int]:
    return {view.node: view.metadata.tls_port for view in port.members()}


def owner_of(port: ClusterPort, slot: int, arriving: Collection[int]) -> NodeId | None:
    """Returns the owner of a slot as `picture` shows it, usually without building the picture."""
    view = port.slot_view()
    if view and slot not in arriving and _chosen_owner(port, slot) in (None, view.leaders[slot]):
        return view.leaders[slot]
    return next((it.node for it in picture(port, 0, arriving).nodes if slot in it.slots), None)


def _chosen_owner(port: ClusterPort, slot: int) -> NodeId | None:
    """Returns the member that has a slot in `ClusterMap.chosen_owners`."""
    cluster_map, view = port.map(), port.slot_view()
    if cluster_map is None or view is None:
        return None
    for node, slots in cluster_map.wanted_owners.items():
        if slot in slots:
            return node
    number = view.partition_of[slot]
    if number is None or not cluster_map.partitions[number].is_pinned:
        return None
    return leader_in(cluster_map.partitions[number].target, cluster_map.home_datacenter)


def _with_owners(nodes: list[PicturedNode], owners: dict[NodeId, SlotSet]) -> list[PicturedNode]:
    taken = SlotSet.union(owners.values())
    if not taken:
        return nodes
    return [evolve(it, slots=(it.slots - taken) | owners.get(it.node, SlotSet())) for it in nodes]


def _shown(views: dict[NodeId, MemberView], cluster_map: ClusterMap | None) -> list[NodeId]:
    """Returns the nodes known by gossip, except those that have left or were removed."""
    removed = frozenset() if cluster_map is None else cluster_map.removed
    return [
        node
        for node, view in views.items()
        if view.status is not MemberStatus.LEFT and node not in removed
    ]


def _slots_of(port: ClusterPort, view: SlotView | None, node: NodeId) -> SlotSet:
    if view is not None:
        return view.ranges_of(node)
    return port.claims().slots if node == port.own_id else SlotSet()


def _pictured(
    port: ClusterPort,
    node: NodeId,
    *,
    member: MapMember | None,
    view: MemberView | None,
    slots: SlotSet,
    reading: PhiReading | None,
    now_ms: int,
) -> PicturedNode:
    is_self = node == port.own_id
    # Membership is newer than the map where both know the node.
    if view is not None:
        endpoint, client_port = view.endpoint, view.metadata.plain_port
    elif member is not None:
        endpoint, client_port = member.endpoint, member.client_port
    else:
        endpoint, client_port = port.endpoint, 0
    status = MemberStatus.ALIVE if is_self else MemberStatus.DEAD
    if view is not None and not is_self:
        status = view.status
    is_silent = reading is not None and reading.level is Level.DEAD and not is_self
    is_failed = not status.is_live
    if member is not None:
        config_epoch = member.config_epoch
    else:
        config_epoch = port.claims().config_epoch if is_self else 0
    return PicturedNode(
        node=node,
        host=endpoint.host,
        client_port=client_port,
        bus_port=endpoint.port,
        is_self=is_self,
        is_suspected=not is_failed and (status is MemberStatus.SUSPECTED or is_silent),
        is_failed=is_failed,
        master=None if member is None else member.replicates,
        pong_ms=_pong_ms(reading, is_self=is_self, is_failed=is_failed, now_ms=now_ms),
        config_epoch=config_epoch,
        slots=slots,
    )


def _pong_ms(reading: PhiReading | None, *, is_self: bool, is_failed: bool, now_ms: int) -> int:
    """Returns when a node was last known to be alive, or 0.

    A live node that sends no heartbeats to this node is reported with the current time.
    """
    if is_self:
        return 0
    if reading is not None:
        return now_ms - int(reading.age_s * 1000)
    return 0 if is_failed else now_ms
