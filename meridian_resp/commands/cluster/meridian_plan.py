"""MERIDIAN PLAN: returns the planned moves of slots as JSON.

Planning takes about 0.1 s for 16 nodes, so it runs in a thread while clients are served. The map
is immutable. The plan is for the map of this node and the nodes that it considers alive. COMMIT
is refused if the map has changed since.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from cluster.metadata.values import ClusterMap, Placements
from cluster.placement.planning import ClusterPlan, live_members, make_cluster_plan
from meridian_resp.commands.cluster.meridian_arguments import cluster_of, map_of
from meridian_resp.commands.cluster.meridian_values import JsonObject, JsonValue, encode
from meridian_resp.protocol.replies import Reply, bulk
from meridian_resp.session.outcomes import Later
from meridian_resp.session.registry import Flag, Group, command

if TYPE_CHECKING:
    from meridian_resp.session.context import Context


@command(
    "PLAN", container="meridian", arity=2,
    flags=Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.NO_MULTI,
    group=Group.CLUSTER, since="0.1.0", summary="What MERIDIAN COMMIT would change now, as JSON.",
    complexity="O(P*N) where N is the number of nodes and P that of partitions",
)  # fmt: skip
def meridian_plan(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN PLAN."""
    cluster_map = map_of(context)
    live = live_members(cluster_map, cluster_of(context).members())
    server = context.server

    def made() -> bytes:
        return encode(plan_document(cluster_map, make_cluster_plan(cluster_map, live)))

    async def work() -> Reply:
        return bulk(await server.compute(made))

    return Later(work)


def plan_document(cluster_map: ClusterMap, plan: ClusterPlan) -> JsonObject:
    """Returns the changes and costs of a plan as JSON values."""
    changes: list[JsonValue] = []
    for change in plan.command.changes:
        partition = cluster_map.partitions.get(change.partition)
        old = _by_datacenter(() if partition is None else partition.placements)
        new = _by_datacenter(change.new)
        changes += [
            {
                "partition": change.partition,
                "datacenter": datacenter,
                "old": old.get(datacenter, []),
                "new": new.get(datacenter, []),
            }
            for datacenter in sorted({*old, *new})
            if old.get(datacenter) != new.get(datacenter)
        ]
    return {
        "epoch": cluster_map.epoch,
        "is_empty": plan.is_empty,
        "aborts": [],
        "splits": [],
        "changes": changes,
        "moved_replicas": len(changes),
        "leader_changes": [],
        "loads": [],
        "notes": list(plan.notes),
    }


def _by_datacenter(placements: Placements) -> dict[str, list[str]]:
    return {datacenter: list(replicas) for datacenter, replicas in placements}
