"""MERIDIAN's subcommands that change the cluster.

Each sends a request to the control plane and waits for the result. A change of the map is answered
when the metadata log has committed it. The answer is JSON, `{"text", "epoch"}`; the epoch is that
of the changed map, or 0 if the request does not change the map.
"""

from typing import TYPE_CHECKING, Final

from cluster import requests
from cluster.encoding import NUMBER_MAX
from cluster.metadata.commands import (
    AcceptLoss,
    AcceptLossOfSlots,
    CancelMove,
    ReplaceMember,
    SetCopies,
    SetHome,
    SetMemberState,
    SetSetting,
    SetWeight,
    Unpin,
)
from cluster.metadata.datacenters import PROTOCOL, check_voters
from cluster.metadata.loss import slots_left_empty
from cluster.metadata.rejection import CommandRejected
from cluster.metadata.values import (
    FENCING_PROTOCOL,
    REPLICAS_MAX,
    ClusterMap,
    MemberState,
    nodes_in,
)
from cluster.placement.planning import live_members, voting_datacenter
from cluster.slots import SlotSet
from meridian_resp.commands.arguments import bounded_integer_argument, shown
from meridian_resp.commands.cluster import arguments as cluster_arguments
from meridian_resp.commands.cluster.arguments import cluster_of
from meridian_resp.commands.cluster.meridian_arguments import (
    endpoint_argument,
    map_of,
    node_argument,
    setting_arguments,
    slots_argument,
    weight_argument,
)
from meridian_resp.commands.cluster.meridian_documents import collect_reports
from meridian_resp.commands.cluster.meridian_values import encode, plain
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import Reply, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from cluster.identity import NodeId
    from meridian_resp.session.context import Context

CHANGE: Final = Flag.ADMIN | Flag.NOSCRIPT | Flag.NO_MULTI
COMMITTED: Final = "A commit to the metadata log"
NODE: Final = Argument("node")
DATACENTER: Final = Argument("datacenter")
_NO_EPOCH: Final = "ERR an epoch must be a positive integer; MERIDIAN PLAN shows it"
_NO_LOSS_EPOCH: Final = "ERR an epoch must be a positive integer; MERIDIAN LOSS shows it"
_NO_PARTITION: Final = "ERR a partition must be a non-negative integer; MERIDIAN MAP lists them"


def ask(context: Context, request: requests.Request, **fields: str) -> Later:
    """Executes a request and replies with its result and `fields` as JSON.

    Raises:
        CommandError: this server is not a cluster node.
    """
    cluster_of(context)

    def answer(done: requests.Done) -> Reply:
        return bulk(encode({"text": done.text, "epoch": done.epoch, **fields}))

    return cluster_arguments.ask(context, request, answer)


@command(
    "JOIN", container="meridian", arity=-3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Connects to nodes at their gossip ports.", complexity="O(N)",
    arguments=[Argument("host_port", multiple=True)],
)  # fmt: skip
def meridian_join(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN JOIN host[:port] ..."""
    port = cluster_of(context)
    endpoints = tuple(endpoint_argument(port, word) for word in arguments[2:])
    return ask(context, requests.Meet(endpoints, needs_answer=True))


@command(
    "FORM", container="meridian", arity=2, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Forms a cluster of the connected nodes, or of this one alone.",
    complexity="A round among the connected nodes",
)  # fmt: skip
def meridian_form(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN FORM."""
    return ask(context, requests.Form())


@command(
    "COMMIT", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Carries out the plan that MERIDIAN PLAN showed for this epoch.",
    complexity=COMMITTED, arguments=[Argument("epoch", "integer")],
)  # fmt: skip
def meridian_commit(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN COMMIT epoch."""
    epoch = bounded_integer_argument(arguments[2], 1, NUMBER_MAX, _NO_EPOCH)
    return ask(context, requests.CommitPlan(epoch))


@command(
    "DRAIN", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Moves all replicas off a node.",
    complexity=COMMITTED, arguments=[NODE],
)  # fmt: skip
def meridian_drain(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN DRAIN node."""
    node = node_argument(cluster_of(context), arguments[2])
    return ask(context, SetMemberState(node, MemberState.DRAINING), node=node)


@command(
    "ACTIVATE", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Undoes MERIDIAN DRAIN or DECOMMISSION.",
    complexity=COMMITTED, arguments=[NODE],
)  # fmt: skip
def meridian_activate(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN ACTIVATE node."""
    return ask(
        context,
        SetMemberState(node_argument(cluster_of(context), arguments[2]), MemberState.ACTIVE),
    )


@command(
    "DECOMMISSION", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER,
    since="0.1.0", summary="Drains a node, and removes it once it holds nothing.",
    complexity=COMMITTED, arguments=[NODE],
)  # fmt: skip
def meridian_decommission(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN DECOMMISSION node."""
    node = node_argument(cluster_of(context), arguments[2])
    return ask(context, SetMemberState(node, MemberState.LEAVING), node=node)


@command(
    "LOSS", container="meridian", arity=-3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Shows which data is lost if these nodes never return.",
    complexity="A request to each member", arguments=[Argument("node", multiple=True)],
)  # fmt: skip
def meridian_loss(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN LOSS node ..."""
    return ask(context, requests.ShowLoss(_nodes(context, arguments[2:])))


@command(
    "COPIES", container="meridian", arity=4, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Sets the number of copies in a datacenter other than the home.",
    complexity=COMMITTED, arguments=[DATACENTER, Argument("count", "integer")],
)  # fmt: skip
def meridian_copies(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN COPIES datacenter count."""
    refusal = f"ERR the number of copies is 0 to {REPLICAS_MAX}"
    count = bounded_integer_argument(arguments[3], 0, REPLICAS_MAX, refusal)
    name, current = _datacenter(context, arguments[2]), map_of(context)
    home, voting = current.home_datacenter, voting_datacenter(current)
    if count and voting != home and not any(p.replicas(home) for p in current.partitions.values()):
        raise CommandError(
            f"ERR the home is still {home}, but the data is in {voting}. Move it back first; "
            'see "Rename a datacenter" in docs/datacenters.md'
        )
    return ask(context, SetCopies(name, count))


@command(
    "SWITCHOVER", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Makes a datacenter that has copies the home, without loss.",
    complexity=COMMITTED, arguments=[DATACENTER],
)  # fmt: skip
def meridian_switchover(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN SWITCHOVER datacenter."""
    name, current = _datacenter(context, arguments[2]), map_of(context)
    placed = {node for p in current.partitions.values() for node in p.replicas(name)}
    if down := placed - live_members(current, cluster_of(context).members()):
        label = current.members[min(down)].label
        raise CommandError(f"ERR node {label} in {name} is down. Start it, or decommission it")
    if name != current.home_datacenter and name in current.copies:
        try:
            check_voters(current, name)  # before protocol version 12, the map does not check this
        except CommandRejected as rejected:
            raise CommandError(f"ERR {rejected}") from None
    return ask(context, SetHome(name))


def _datacenter(context: Context, word: bytes) -> str:
    """Returns a known datacenter. Older builds cannot decode the commands that name one."""
    current, name = map_of(context), shown(word)
    if current.protocol < PROTOCOL:
        raise CommandError("ERR copies in other datacenters need a newer build on all nodes")
    known = {member.datacenter for member in current.members.values()} | current.copies.keys()
    if name not in known:
        raise CommandError(
            f"ERR there is no datacenter '{name[:64]}', there are: {', '.join(sorted(known))}"
        )
    return name


@command(
    "ACCEPT-LOSS", container="meridian", arity=-4, flags=CHANGE, group=Group.CLUSTER,
    since="0.1.0",
    summary="Removes permanently lost nodes, and accepts the data loss that LOSS showed.",
    complexity="A request to each member, and a commit to the metadata log",
    arguments=[
        Argument("epoch", "integer"), Argument("slots", token="EMPTY", optional=True),
        Argument("node", multiple=True),
    ],
)  # fmt: skip
def meridian_accept_loss(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN ACCEPT-LOSS epoch [EMPTY slots] node ..."""
    epoch = bounded_integer_argument(arguments[2], 1, NUMBER_MAX, _NO_LOSS_EPOCH)
    port, words, named = cluster_of(context), arguments[3:], SlotSet()
    if len(words) > 2 and words[0].upper() == b"EMPTY":
        words, named = words[2:], slots_argument(words[1:2])
    nodes, current = _nodes(context, words), map_of(context)
    if named and current.protocol >= FENCING_PROTOCOL:
        accepts = ask(context, AcceptLossOfSlots(nodes, epoch, named))
    else:
        accepts = ask(context, AcceptLoss(nodes, epoch))

    async def work() -> Reply:
        # This only spares the operator a surprise. The failover decides from the frozen copies.
        await collect_reports(port)
        empty = slots_left_empty(current, nodes, port.statistics().control.reports)
        if empty - named:
            raise CommandError(
                "ERR nothing was changed, because no node reports a copy of some slots. "
                f"To give up all their keys, add --accept-empty '{empty}'"
            )
        return await accepts.work()

    return Later(work) if current.copies else accepts


@command(
    "ACCEPT-OLD-COPY", container="meridian", arity=-3, flags=CHANGE, group=Group.CLUSTER,
    since="0.1.0",
    summary="Lets nodes start from older copies of their data directories, which lack later"
    " writes.",
    complexity="A request to each member, and a commit to the metadata log for each node",
    arguments=[Argument("node", multiple=True)],
)  # fmt: skip
def meridian_accept_old_copy(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN ACCEPT-OLD-COPY node ..."""
    return ask(context, requests.AcceptOldCopies(_nodes(context, arguments[2:])))


def _nodes(context: Context, words: list[bytes]) -> tuple[NodeId, ...]:
    """Returns the named nodes without duplicates; they may be former members."""
    port = cluster_of(context)
    removed = map_of(context).removed
    return tuple(dict.fromkeys(node_argument(port, word, also=removed) for word in words))


@command(
    "REPLACE", container="meridian", arity=4, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Moves all replicas of a member to another one, then removes it.",
    complexity=COMMITTED, arguments=[Argument("old"), Argument("new")],
)  # fmt: skip
def meridian_replace(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN REPLACE old new."""
    port = cluster_of(context)
    old, new = (node_argument(port, word) for word in arguments[2:4])
    if old == new:
        raise CommandError("ERR a node cannot replace itself")
    current = map_of(context)
    _require_placed_in_own_datacenter(current, (old, new))
    _require_partitions_to_take(current, old, new)
    return ask(context, ReplaceMember(old, new), node=old)


def _require_partitions_to_take(current: ClusterMap, old: NodeId, new: NodeId) -> None:
    """`ReplaceMember` changes only targets, so it cannot redirect the moves away from `old`."""
    held = current.partitions_with(old)
    if held and not any(node in nodes_in(it.target) for it in held for node in (old, new)):
        raise CommandError(
            f"ERR node {current.members[old].label} cannot be replaced: its partitions are "
            "already moving to other nodes (meridian-ctl map --moves). Use decommission to remove "
            "it, or replace the node that they move to"
        )


def _require_placed_in_own_datacenter(current: ClusterMap, nodes: tuple[NodeId, ...]) -> None:
    """`ReplaceMember` swaps two nodes, so a remote one could get the place of a voter."""
    for partition in current.partitions.values():
        for name, placed in partition.target:
            for member in (current.members[node] for node in nodes if node in placed):
                if member.datacenter != name:
                    raise CommandError(
                        f"ERR node {member.label} is in datacenter {member.datacenter}, but is "
                        f"still placed in {name}. Restart it in {name} first, or add a node there "
                        "and use meridian-ctl decommission"
                    )


@command(
    "WEIGHT", container="meridian", arity=4, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Sets a member's weight, which determines its share of the data.",
    complexity=COMMITTED, arguments=[NODE, Argument("weight", "double")],
)  # fmt: skip
def meridian_weight(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN WEIGHT node weight."""
    node = node_argument(cluster_of(context), arguments[2])
    return ask(context, SetWeight(node, weight_argument(arguments[3])))


@command(
    "SETTING", container="meridian", arity=4, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Changes a cluster-wide setting.",
    complexity=COMMITTED, arguments=[Argument("name"), Argument("value")],
)  # fmt: skip
def meridian_setting(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN SETTING name value."""
    name, value = setting_arguments(arguments[2], arguments[3], map_of(context).settings)
    return ask(context, SetSetting(name, value))


@command(
    "UNPIN", container="meridian", arity=-3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Lets the planner move slots that were placed by hand.",
    complexity=COMMITTED, arguments=[Argument("slots", multiple=True)],
)  # fmt: skip
def meridian_unpin(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN UNPIN slots ..."""
    return ask(context, Unpin(slots_argument(arguments[2:])))


@command(
    "ABORT", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Cancels the move of a partition.",
    complexity=COMMITTED, arguments=[Argument("partition", "integer")],
)  # fmt: skip
def meridian_abort(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN ABORT partition."""
    number = bounded_integer_argument(arguments[2], 0, NUMBER_MAX, _NO_PARTITION)
    return ask(context, CancelMove(number))


@command(
    "REPAIR", container="meridian", arity=3, flags=CHANGE, group=Group.CLUSTER, since="0.1.0",
    summary="Compares the copies of a partition, and starts to replace wrong ones.",
    complexity="O(N) where N is the size of the partition",
    arguments=[Argument("partition", "integer")],
)  # fmt: skip
def meridian_repair(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN REPAIR partition."""
    number = bounded_integer_argument(arguments[2], 0, NUMBER_MAX, _NO_PARTITION)
    if number not in map_of(context).partitions:
        raise CommandError(f"ERR there is no partition {number}")
    server = context.server

    async def work() -> Reply:
        return bulk(encode(plain(await server.compare_copies(number))))

    return Later(work)


@command(
    "FORCE-SYNC", container="meridian", arity=2, flags=CHANGE, group=Group.CLUSTER,
    since="0.1.0", summary="Exchanges membership tables with every live node now.",
    complexity="O(N) where N is the number of live nodes",
)  # fmt: skip
def meridian_force_sync(context: Context, arguments: list[bytes]) -> Later:
    """MERIDIAN FORCE-SYNC."""
    return ask(context, requests.ForceSync())
