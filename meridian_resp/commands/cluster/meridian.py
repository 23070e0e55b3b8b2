"""MERIDIAN: returns the state of the cluster as JSON, for tools such as `meridian-ctl`.

The subcommands that change the cluster are in `meridian_changes`.
"""

from typing import TYPE_CHECKING

from cluster.placement.planning import live_members, make_cluster_plan
from meridian_resp.commands.cluster.arguments import cluster_of
from meridian_resp.commands.cluster.meridian_arguments import map_of
from meridian_resp.commands.cluster.meridian_documents import (
    collect_reports,
    map_document,
    node_documents,
    phi_documents,
    plan_document,
    ring_document,
    status_document,
)
from meridian_resp.commands.cluster.meridian_values import JsonValue, encode, plain
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.protocol.replies import Reply, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later
from meridian_resp.session.registry import Flag, Group

if TYPE_CHECKING:
    from collections.abc import Callable

    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.context import Context

QUESTION = Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.NO_MULTI

HELP = (
    ("CLUSTER-STATUS", "A summary of the cluster and its problems."),
    ("NODES", "All known nodes: their location, state and load."),
    ("RING", "The load of each member and its target share."),
    ("MAP", "All partitions with their slots, leaders, replicas and sizes."),
    ("EVENTS", "Joins, failures and changes of leaders, as this node saw them."),
    ("PLAN", "What COMMIT would change now."),
    ("COMMIT <epoch>", "Carry out the plan that was shown for this epoch."),
    ("JOIN <host>[:<port>] ...", "Connect to nodes at their gossip ports."),
    ("FORM", "Form a cluster of the connected nodes, or of this one alone."),
    ("DRAIN <node>", "Move all replicas off a node."),
    ("ACTIVATE <node>", "Undo DRAIN or DECOMMISSION."),
    ("DECOMMISSION <node>", "Drain a node, and remove it once it holds nothing."),
    ("LOSS <node> [<node> ...]", "Show which data is lost if these nodes never return."),
    (
        "ACCEPT-LOSS <epoch> [EMPTY <slots>] <node> [<node> ...]",
        "Continue without them; see LOSS for the epoch.",
    ),
    ("ACCEPT-OLD-COPY <node> [<node> ...]", "Let nodes start from older copies of their data."),
    ("COPIES <datacenter> <count>", "Keep copies in another datacenter; 0 drops them."),
    ("SWITCHOVER <datacenter>", "Make a datacenter that has copies the home."),
    ("REPLACE <old> <new>", "Move all replicas of a member to another one, then remove it."),
    ("WEIGHT <node> <weight>", "Set a member's weight; 0 restores its capacity-weight."),
    ("SETTING <name> <value>", "Change a cluster-wide setting; an empty value removes it."),
    ("UNPIN <slots> ...", "Let the planner move slots that were placed by hand."),
    ("ABORT <partition>", "Cancel the move of a partition."),
    ("REPAIR <partition>", "Compare the copies of a partition, and replace wrong ones."),
    ("FORCE-SYNC", "Exchange membership tables with every live node now."),
    ("PHI", "The suspicion level of each monitored node."),
    ("METADATA", "State of the metadata log."),
    ("BACKUP-OPEN <slot>", "For meridian-ctl backup: pin the data of a server or partition."),
    ("BACKUP-READ <slot> <id> <number>", "Return the next block of its records."),
    ("RESTORE-KEY <key> <draft> <record> ...", "For meridian-ctl restore: set a key."),
    ("RESTORE-ELEMENTS <key> <draft> ...", "Write elements of a large key in advance."),
)


@command(
    "MERIDIAN", arity=-2, group=Group.CLUSTER, since="0.1.0",
    summary="Container for commands that manage a cluster.",
    complexity="That of the subcommand",
)  # fmt: skip
def meridian(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN without one of its subcommands."""
    refuse_subcommand("MERIDIAN", arguments)


@command(
    "CLUSTER-STATUS", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER,
    since="0.1.0", summary="A summary of the cluster and its problems, as JSON.",
    complexity="O(P) where P is the number of partitions",
)  # fmt: skip
def meridian_cluster_status(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN CLUSTER-STATUS."""
    throttle_mb = context.settings.transfer_throughput_mb
    return _with_reports(context, lambda port: status_document(port, throttle_mb))


@command(
    "NODES", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER,
    since="0.1.0", summary="All known nodes, as JSON.",
    complexity="O(N+P) where N is the number of nodes and P the number of partitions",
)  # fmt: skip
def meridian_nodes(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN NODES."""
    return _with_reports(context, node_documents)


@command(
    "RING", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER,
    since="0.1.0", summary="The load of each member and its target share, as JSON.",
    complexity="O(N+P) where N is the number of nodes and P the number of partitions",
)  # fmt: skip
def meridian_ring(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN RING."""
    return _with_reports(context, lambda port: ring_document(port, map_of(context)))


@command(
    "MAP", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER,
    since="0.1.0", summary="The cluster map, as JSON.",
    complexity="O(S) where S is the number of slots",
)  # fmt: skip
def meridian_map(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN MAP."""
    return _with_reports(context, lambda port: map_document(port, map_of(context)))


@command(
    "PLAN", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER, since="0.1.0",
    summary="What MERIDIAN COMMIT would change now, as JSON.",
    complexity="O(P*N) where N is the number of nodes and P the number of partitions",
)  # fmt: skip
def meridian_plan(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN PLAN. Planning runs in a thread, while clients are served."""
    port, cluster_map = cluster_of(context), map_of(context)
    live = live_members(cluster_map, port.members())

    async def work() -> Reply:
        plan = await context.server.compute(lambda: make_cluster_plan(cluster_map, live))
        await collect_reports(port)
        throttle_mb = context.settings.transfer_throughput_mb
        return _json(plan_document(port, cluster_map, plan, throttle_mb))

    return Later(work)


@command(
    "EVENTS", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER, since="0.1.0",
    summary="Joins, failures and changes of leaders, as JSON.", complexity="O(1)",
)  # fmt: skip
def meridian_events(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN EVENTS."""
    cluster_of(context)
    return _json(plain(context.server.cluster_events))


@command(
    "PHI", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER,
    since="0.1.0", summary="The suspicion level of each monitored node, as JSON.",
    complexity="O(N) where N is the number of watched nodes",
)  # fmt: skip
def meridian_phi(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN PHI."""
    return _json(phi_documents(cluster_of(context)))


@command(
    "METADATA", container="meridian", arity=2, flags=QUESTION, group=Group.CLUSTER,
    since="0.1.0", summary="State of the metadata log, as JSON.", complexity="O(1)",
)  # fmt: skip
def meridian_metadata(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN METADATA."""
    return _json(plain(cluster_of(context).metadata()))


@command(
    "HELP", container="meridian", arity=2, flags=Flag.LOADING | Flag.STALE,
    group=Group.CLUSTER, since="0.1.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def meridian_help(context: Context, arguments: list[bytes]) -> Reply:
    """MERIDIAN HELP."""
    return help_reply("MERIDIAN", HELP)


def _with_reports(context: Context, document: Callable[[ClusterPort], JsonValue]) -> Later:
    port = cluster_of(context)

    async def work() -> Reply:
        await collect_reports(port)
        return _json(document(port))

    return Later(work)


def _json(document: JsonValue) -> bytes:
    return bulk(encode(document))
