"""The JSON documents about the cluster, for MERIDIAN, `meridian-ctl` and `/status`.

Leaders, keys and sizes come from the reports of the members. Call `collect_reports` first.
"""

from collections import Counter
from collections.abc import Collection, Iterable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from cluster.identity import NodeId
from cluster.membership.messages import MemberStatus
from cluster.metadata.libraries import settings_of
from cluster.metadata.partition_changes import plan_moves
from cluster.metadata.values import ClusterMap, MapMember, MemberState
from cluster.overview import STARTING, Overview
from cluster.placement.planning import ClusterPlan
from cluster.requests import ClusterRequestRefused, CollectReports
from cluster.ring import virtual_nodes
from cluster.slots import SLOT_COUNT
from meridian_resp.commands.cluster.meridian_values import JsonObject, JsonValue, plain, roles_of

if TYPE_CHECKING:
    from cluster.membership.events import MemberView
    from meridian_resp.session.cluster_port import ClusterPort


#: Phi is rounded to this many decimals. For a healthy node, it can have hundreds of zeros after
#: the decimal point.
PHI_DIGITS: Final = 6
_UNFORMED: Final = "this node belongs to no cluster yet, so it serves no keys"
_CUT_OFF: Final = "If nodes are only cut off, repair the network."
_RECOVER: Final = "If their disks are lost: meridian-ctl recover --accept-loss NODE [NODE ...]"


async def collect_reports(port: ClusterPort) -> None:
    """Asks the live members about their partitions; takes a round trip, at most 2 s."""
    # The request is refused only while this node is stopping or leaving its cluster.
    with suppress(ClusterRequestRefused):
        await port.request(CollectReports())


def overview_of(port: ClusterPort, cluster_map: ClusterMap) -> Overview:
    return Overview(cluster_map, _live(port.members()), port.statistics().control.reports)


def _live(views: Iterable[MemberView]) -> set[NodeId]:
    return {view.node for view in views if view.status.is_live}


class Loads:
    """The partitions, slots and keys that each node leads, and the replicas that it has."""

    def __init__(self, cluster_map: ClusterMap, overview: Overview) -> None:
        self.leads: Counter[str] = Counter()
        self.slots: Counter[str] = Counter()
        self.keys: Counter[str] = Counter()
        self.holds: Counter[str] = Counter()
        for state in overview.partitions:
            if state.leader is not None:
                self.leads[state.leader] += 1
                self.slots[state.leader] += len(cluster_map.partitions[state.partition].slots)
                self.keys[state.leader] += state.keys
            self.holds.update({*state.voters, *state.remote})


def status_document(port: ClusterPort, throttle_mb: int) -> JsonObject:
    """Returns a summary of the cluster and its problems, the most important first."""
    cluster_map = port.map()
    views = port.members()
    by_status = Counter(view.status for view in views)
    document: dict[str, JsonValue] = {
        "node": port.own_id,
        "endpoint": str(port.endpoint),
        "is_formed": cluster_map is not None,
        "members": {status.name.lower(): by_status[status] for status in MemberStatus},
    }
    if cluster_map is None:
        reason = why_no_map(port)
        return document | {
            "claims": plain(port.claims()),
            "unserved": [reason],
            "troubles": list(troubles(port)),
        }
    overview = overview_of(port, cluster_map)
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
        "unserved": overview.unserved(),
        "degraded": overview.degraded(),
        "troubles": [*_troubles(port, cluster_map, overview), *_log_troubles(port)],
        "keys": sum(state.keys for state in overview.partitions),
        "size_bytes": sum(state.size_bytes for state in overview.partitions),
        "moves": plain(overview.moves(throttle_mb << 20)),
        "datacenters": plain(overview.datacenters()),
        "names": _names(cluster_map),
        "settings": plain(settings_of(cluster_map)),
        "metadata": plain(port.metadata()),
    }
    return document


def why_no_map(port: ClusterPort) -> str:
    return STARTING if port.is_starting else _UNFORMED


def unserved(port: ClusterPort) -> list[str]:
    """Returns why keys are not served, judging by membership alone; empty if all are."""
    cluster_map = port.map()
    if cluster_map is None:
        return [why_no_map(port)]
    return Overview(cluster_map, _live(port.members())).unserved()


def troubles(port: ClusterPort) -> Iterable[str]:
    """Returns warnings for the operator, without asking other nodes for their reports."""
    cluster_map = port.map()
    if cluster_map is None:
        statistics = port.statistics()
        causes = statistics.certificate_trouble, *statistics.control.other_clusters
        return [why_no_map(port), *filter(None, causes)]
    return _troubles(port, cluster_map, Overview(cluster_map, _live(port.members())))


def _troubles(port: ClusterPort, cluster_map: ClusterMap, overview: Overview) -> Iterable[str]:
    live, busy = _live(port.members()), port.busy_members()
    statistics = port.statistics()
    if statistics.certificate_trouble:
        yield statistics.certificate_trouble
    for node in sorted((cluster_map.members.keys() - live).intersection(busy)):
        member = cluster_map.members[node]
        yield (
            f"node {member.label} is busy with a long script or command. Do not remove it. If it "
            f"answers BUSY on port {member.client_port}, send SCRIPT KILL or FUNCTION KILL there"
        )
    live.update(busy)
    yield from overview.unserved()
    if lost_majority := _lost_majority(port):
        yield lost_majority
    yield from overview.degraded()
    yield from overview.disk_troubles()
    status = {view.node: view.status for view in port.members()}
    # A partition without a majority cannot move, so its nodes cannot be decommissioned.
    stuck = {
        node
        for state in overview.partitions
        if state.leader is None and 2 * len(live.intersection(state.voters)) <= len(state.voters)
        for node in state.voters
    }
    for node, member in cluster_map.members.items():
        if node not in live and _is_needed(cluster_map, node):
            held = len(cluster_map.partitions_with(node))
            word = "was stopped" if status.get(node) is MemberStatus.LEFT else "is dead"
            if lost_majority:
                advice = ""
            elif node in stuck:
                advice = f". Start it. {_CUT_OFF} {_RECOVER}"
            else:
                advice = f". Start it, or remove it: meridian-ctl decommission {node[:8]}"
            yield f"node {member.label} {word}, with copies of {held} partitions{advice}"
    states = overview.partitions
    leaderless = [cluster_map.partitions[it.partition] for it in states if it.leader is None]
    for name, slots in cluster_map.cancelled_moves.items():
        count = sum(bool(slots & partition.slots) for partition in leaderless)
        if count and name not in live:
            yield (
                f"node {cluster_map.members[NodeId(name)].label} may have the newest keys of "
                f"{count} unserved partitions, because their move to it was cancelled. Start it. "
                f"If its disk is lost: meridian-ctl recover --accept-loss {name[:8]}"
            )
    yield from overview.crowded()
    yield from _shared_names(cluster_map, live)
    yield from statistics.control.other_clusters


def _shared_names(cluster_map: ClusterMap, live: Collection[NodeId]) -> Iterable[str]:
    """Workers are named after their machine, so equal host names give them equal names too."""
    first_named: dict[tuple[str, ...], MapMember] = {}
    for node, member in cluster_map.members.items():
        if node in live and member.name and member.machine:
            place = member.datacenter, member.rack, member.machine, member.name
            first = first_named.setdefault(place, member)
            if first.endpoint.host != member.endpoint.host:
                yield (
                    f"the nodes {first.label} and {member.label} have the same name and `machine`,"
                    " so copies are placed as if they were on one machine. Restart one of them"
                    " with another `machine`, or another `node-name` if they share a machine"
                )
                return


def _is_needed(cluster_map: ClusterMap, node: NodeId) -> bool:
    """Returns whether a node is an active member, or still has copies."""
    member = cluster_map.members.get(node)
    if member is None:
        return False
    return member.state is MemberState.ACTIVE or bool(cluster_map.partitions_with(node))


def _names(cluster_map: ClusterMap) -> JsonObject:
    return {node: member.name for node, member in cluster_map.members.items()}


def _lost_majority(port: ClusterPort) -> str:
    """Returns a warning if the metadata log has too few live voters, as far as this node knows."""
    voters = port.metadata().voters
    dead = {view.node for view in port.members() if not view.status.is_live}
    cluster_map = port.map()
    if cluster_map is not None and port.own_id in voters:
        dead.update(cluster_map.removed, cluster_map.members.keys() - _live(port.members()))
    elif cluster_map is not None:
        # This node may list former voters, which were drained and then switched off.
        dead = {node for node in dead.intersection(voters) if _is_needed(cluster_map, node)}
    lost = sorted(dead.intersection(voters).difference(port.busy_members()))
    if not voters or 2 * len(lost) < len(voters):
        return ""
    return (
        f"{len(lost)} of the {len(voters)} voters of the metadata log are dead "
        f"({', '.join(lost)}): the map can't be changed until a majority is back. Start them. "
        f"{_CUT_OFF} {_RECOVER}"
    )


def _log_troubles(port: ClusterPort) -> Iterable[str]:
    """Yields a warning if the metadata log has enough live voters, but no leader."""
    status = port.metadata()
    # A map follower has no term. A former voter stays a learner that no leader contacts.
    is_leaderless = status.leader is None and status.term and status.role != "learner"
    has_busy_voter = not set(status.voters).isdisjoint(port.busy_members())
    if is_leaderless and not has_busy_voter and not _lost_majority(port):
        yield (
            "this node knows no leader of the metadata log, so it can't change the map. If this "
            "lasts, check the disks of the voters and the connections between them"
        )


def node_documents(port: ClusterPort) -> list[JsonValue]:
    """Returns all nodes known to membership or to the map, sorted by id."""
    cluster_map = port.map()
    members = {} if cluster_map is None else cluster_map.members
    views = {view.node: view for view in port.members()}
    readings, reports = port.phi(), port.statistics().control.reports
    loads = None if cluster_map is None else Loads(cluster_map, overview_of(port, cluster_map))
    # A node without a report counts as a voter if this node lists it. Only a voter's list is
    # current.
    listed = port.metadata().voters
    voters = set(listed if port.own_id in listed else ()) - reports.keys()
    voters.update(node for node, report in reports.items() if report.is_metadata_voter)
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
            **_properties(view, member),
            "is_member": member is not None,
            "commands_per_s": reports[node].commands_per_s if node in reports else None,
            "is_metadata_voter": node in voters,
            "copies": reports[node].copies if node in reports else None,
        }
        if member is not None and loads is not None:
            document |= _share(loads, member)
        documents.append(document)
    return documents


def _properties(view: MemberView | None, member: MapMember | None) -> dict[str, JsonValue]:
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
            "name": member.name,
        }
    metadata = view.metadata
    return {
        "endpoint": str(view.endpoint),
        "client_port": metadata.plain_port or metadata.tls_port,
        "datacenter": metadata.datacenter,
        "rack": metadata.rack,
        "machine": metadata.machine,
        "weight": metadata.capacity_weight if member is None else member.weight,
        "roles": roles_of(metadata.roles),
        "name": metadata.name,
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
        "keys": loads.keys[member.node],
        "holds": loads.holds[member.node],
    }


def ring_document(port: ClusterPort, cluster_map: ClusterMap) -> JsonObject:
    """Returns the load of each member, and its share by weight."""
    storing = {node: it for node, it in cluster_map.members.items() if it.is_storage}
    at_home = [it for it in storing.values() if it.datacenter == cluster_map.home_datacenter]
    weight_at_home = sum(it.weight for it in at_home)
    loads = Loads(cluster_map, overview_of(port, cluster_map))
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


def map_document(port: ClusterPort, cluster_map: ClusterMap) -> JsonObject:
    """Returns the whole map, with slots as ranges."""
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
        "names": _names(cluster_map),
        "partitions": plain(overview_of(port, cluster_map).partitions),
        "wanted_owners": plain(cluster_map.wanted_owners),
        "unowned": str(cluster_map.unassigned_slots()),
        "removed": sorted(cluster_map.removed),
        "settings": plain(settings_of(cluster_map)),
    }


def plan_document(
    port: ClusterPort, cluster_map: ClusterMap, plan: ClusterPlan, throttle_mb: int
) -> JsonObject:
    """Returns the moves that the status would show right after the plan is committed."""
    before = Loads(cluster_map, overview_of(port, cluster_map))
    planned = plan_moves(cluster_map, plan.command)
    after = overview_of(port, planned)
    leads = Counter(state.wanted[0] for state in after.partitions)
    holds = Counter(node for state in after.partitions for node in state.wanted)
    holds.update(n for p in planned.partitions.values() for n in planned.remote_of(p.target))
    return {
        "epoch": cluster_map.epoch,
        "is_empty": plan.is_empty,
        "splits": plan.command.splits,
        "moves": plain(after.moves(throttle_mb << 20)),
        "loads": [
            {
                "node": node,
                "leads_before": before.leads[node],
                "leads_after": leads[node],
                "holds_before": before.holds[node],
                "holds_after": holds[node],
            }
            for node in cluster_map.members
        ],
        "names": _names(cluster_map),
        # The plan's notes suggest commands that need a majority.
        "notes": [lost] if (lost := _lost_majority(port)) else plan.notes,
    }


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
