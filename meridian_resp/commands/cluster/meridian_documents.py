"""Documents about the cluster, which MERIDIAN returns as JSON.

They are made from `ClusterPort` for each request. `meridian-ctl` prints its tables from them. A
document contains only what this node knows, so it is available immediately.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final

from cluster.membership.messages import MemberStatus
from cluster.metadata.values import ClusterMap, MapMember, MapPartition, Placements
from cluster.ring import virtual_nodes
from cluster.slots import SLOT_COUNT, SlotSet
from meridian_resp.commands.cluster.meridian_values import JsonObject, JsonValue, plain, roles_of

if TYPE_CHECKING:
    from cluster.identity import NodeId
    from cluster.membership.events import MemberView
    from meridian_resp.session.cluster_port import ClusterPort


#: Phi of a healthy node has hundreds of zeros after the decimal point.
PHI_DIGITS: Final = 6


class Loads:
    """Counts the slots and replicas of each node in one pass over the map."""

    def __init__(self, cluster_map: ClusterMap) -> None:
        self.leads: Counter[NodeId] = Counter()
        self.slots: Counter[NodeId] = Counter()
        self.holds: Counter[NodeId] = Counter()
        for partition in cluster_map.partitions.values():
            leader = partition.leader(cluster_map.home_datacenter)
            if leader is not None:
                self.leads[leader] += 1
                self.slots[leader] += len(partition.slots)
            self.holds.update(partition.nodes())


def status_document(port: ClusterPort) -> JsonObject:
    """Returns a summary of the cluster and its problems, the most important first."""
    cluster_map = port.map()
    views = port.members()
    by_status = Counter(view.status for view in views)
    document: dict[str, JsonValue] = {
        "node": port.own_id,
        "endpoint": str(port.endpoint),
        "is_formed": cluster_map is not None,
        "members": {status.name.lower(): by_status[status] for status in MemberStatus},
        "unserved": plain(unserved(cluster_map, views)),
        "troubles": [*troubles(cluster_map, views), *_log_troubles(port)],
    }
    if cluster_map is None:
        document["claims"] = plain(port.claims())
        return document
    partitions = cluster_map.partitions.values()
    owned = sum(len(partition.slots) for partition in partitions)
    document |= {
        "cluster": cluster_map.cluster,
        "epoch": cluster_map.epoch,
        "home_datacenter": cluster_map.home_datacenter,
        "replicas": cluster_map.replicas,
        "map_members": len(cluster_map.members),
        "partitions": len(cluster_map.partitions),
        "slots_owned": owned,
        "slots_unowned": SLOT_COUNT - owned,
        "pinned_partitions": sum(partition.is_pinned for partition in partitions),
        "open_moves": len(cluster_map.moves()),
        "settings": plain(cluster_map.settings),
        "metadata": plain(port.metadata()),
    }
    return document


def unserved(cluster_map: ClusterMap | None, views: Iterable[MemberView]) -> list[str]:
    """Returns why keys of the cluster are not served now, one sentence each; empty if all are."""
    if cluster_map is None:
        return ["this node belongs to no cluster yet, so it serves no keys"]
    reasons = []
    live = {view.node for view in views if view.status.is_live}
    partitions = cluster_map.partitions.values()
    unserved_count = sum(
        partition.leader(cluster_map.home_datacenter) not in live for partition in partitions
    )
    if unserved_count:
        reasons.append(
            f"{unserved_count} of {len(partitions)} partitions are not served, because the nodes "
            "that lead them do not respond"
        )
    unowned = SLOT_COUNT - sum(len(partition.slots) for partition in partitions)
    if unowned:
        reasons.append(f"{unowned} slots have no owner, so their keys are not served")
    return reasons


def troubles(cluster_map: ClusterMap | None, views: Sequence[MemberView]) -> Iterable[str]:
    """Yields warnings for the operator, one sentence each, the most important first."""
    yield from unserved(cluster_map, views)
    if cluster_map is None:
        return
    status = {view.node: view.status for view in views}
    loads = Loads(cluster_map)
    for node in sorted(cluster_map.members):
        found = status.get(node)
        if found is not None and found.is_live:
            continue
        word = "has left" if found is MemberStatus.LEFT else "is dead"
        if found is None:
            word = "is in the map, but was not seen since this node started"
        yield f"node {node} {word}; it leads {loads.leads[node]} partitions"


def _log_troubles(port: ClusterPort) -> Iterable[str]:
    """Yields why the map cannot be changed, as far as this node knows."""
    voters = port.metadata().voters
    dead = {view.node for view in port.members() if not view.status.is_live}
    lost = sorted(dead.intersection(voters))
    if voters and 2 * len(lost) >= len(voters):
        yield (
            f"{len(lost)} of the {len(voters)} voters of the metadata log are dead "
            f"({', '.join(lost)}): the map can't be changed until one is back. If their disks are "
            "lost: meridian-ctl recover --accept-loss NODE [NODE ...]"
        )


def node_documents(port: ClusterPort) -> list[JsonValue]:
    """Returns all nodes known to membership or to the map, sorted by id."""
    cluster_map = port.map()
    members = {} if cluster_map is None else cluster_map.members
    views = {view.node: view for view in port.members()}
    readings = port.phi()
    loads = None if cluster_map is None else Loads(cluster_map)
    documents: list[JsonValue] = []
    for node in sorted({*views, *members}):
        view, member = views.get(node), members.get(node)
        reading = readings.get(node)
        document = {
            "node": node,
            "is_self": node == port.own_id,
            "status": "unknown" if view is None else view.status.name.lower(),
            "phi": None if reading is None else plain(round(reading.phi, PHI_DIGITS)),
            "phi_level": None if reading is None else plain(reading.level),
            **_facts(view, member),
            "is_member": member is not None,
        }
        if member is not None and loads is not None:
            document |= _share(loads, member)
        documents.append(document)
    return documents


def _facts(view: MemberView | None, member: MapMember | None) -> dict[str, JsonValue]:
    """Returns the properties of a node, as announced by itself or else from the map."""
    if view is None:
        assert member is not None
        return {
            "endpoint": str(member.endpoint),
            "client_port": member.client_port,
            "datacenter": member.datacenter,
            "rack": member.rack,
            "machine": member.machine,
            "weight": member.weight,
            "roles": roles_of(member.roles),
        }
    metadata = view.metadata
    return {
        "endpoint": str(view.endpoint),
        "client_port": metadata.client_port,
        "datacenter": metadata.datacenter,
        "rack": metadata.rack,
        "machine": metadata.machine,
        "weight": metadata.capacity_weight if member is None else member.weight,
        "roles": roles_of(metadata.roles),
        "version": metadata.software_version,
        "generation": view.generation.number,
        "incarnation": view.incarnation,
        "cluster": view.cluster,
    }


def _share(loads: Loads, member: MapMember) -> dict[str, JsonValue]:
    """Returns the load of a member."""
    return {
        "state": member.state.name.lower(),
        "config_epoch": member.config_epoch,
        "replicates": member.replicates,
        "slots": loads.slots[member.node],
        "leads": loads.leads[member.node],
        "holds": loads.holds[member.node],
    }


def ring_document(cluster_map: ClusterMap) -> JsonObject:
    """Returns the load of each member, and its share by weight."""
    storing = {node: it for node, it in cluster_map.members.items() if it.is_storage}
    at_home = [it for it in storing.values() if it.datacenter == cluster_map.home_datacenter]
    weight_at_home = sum(it.weight for it in at_home)
    loads = Loads(cluster_map)
    rows: list[JsonValue] = []
    worst = 0.0
    for node, member in sorted(storing.items()):
        is_home = member.datacenter == cluster_map.home_datacenter
        share = member.weight / weight_at_home if is_home else 0.0
        wanted = share * len(cluster_map.partitions)
        leads = loads.leads[node]
        worst = max(worst, leads / wanted if wanted else 0.0)
        rows.append({
            "node": node,
            "datacenter": member.datacenter,
            "rack": member.rack,
            "machine": member.machine,
            "weight": member.weight,
            "virtual_nodes": virtual_nodes(member.weight),
            "share": round(share, 6),
            "leads_wanted": round(wanted, 3),
            "leads": leads,
            "holds": loads.holds[node],
        })  # fmt: skip
    return {
        "epoch": cluster_map.epoch,
        "partitions": len(cluster_map.partitions),
        "most_over_share": round(worst, 4),
        "nodes": rows,
    }


def map_document(cluster_map: ClusterMap) -> JsonObject:
    """Returns the whole map, with slots as ranges."""
    owned = {slot for partition in cluster_map.partitions.values() for slot in partition.slots}
    return {
        "cluster": cluster_map.cluster,
        "epoch": cluster_map.epoch,
        "home_datacenter": cluster_map.home_datacenter,
        "replicas": cluster_map.replicas,
        "members": {
            node: {
                "endpoint": str(member.endpoint),
                "client_port": member.client_port,
                "state": member.state.name.lower(),
            }
            for node, member in sorted(cluster_map.members.items())
        },
        "partitions": [
            _partition(cluster_map, partition)
            for _, partition in sorted(cluster_map.partitions.items())
        ],
        "unowned": str(SlotSet.of(set(range(SLOT_COUNT)) - owned)),
        "removed": sorted(cluster_map.removed),
        "settings": plain(cluster_map.settings),
    }


def _partition(cluster_map: ClusterMap, partition: MapPartition) -> JsonObject:
    return {
        "partition": partition.number,
        "slots": str(partition.slots),
        "leader": partition.leader(cluster_map.home_datacenter),
        "placements": _placements(partition.placements),
        "epoch": partition.epoch,
        "is_pinned": partition.is_pinned,
        "transition": None,
    }


def _placements(placements: Placements) -> JsonObject:
    return {datacenter: list(replicas) for datacenter, replicas in placements}


def phi_documents(port: ClusterPort) -> list[JsonValue]:
    """Returns the nodes that send heartbeats to this node. Other nodes monitor the rest."""
    return [
        {
            "node": node,
            "phi": plain(round(reading.phi, PHI_DIGITS)),
            "level": plain(reading.level),
            "age_s": round(reading.age_s, 3),
        }
        for node, reading in sorted(port.phi().items())
    ]
