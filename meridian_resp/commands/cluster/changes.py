"""The CLUSTER commands that change the cluster.

Each first makes its local checks, with the error texts of Redis. Most then send a request to the
control plane, and reply when the metadata log has committed the change. They are refused in a
transaction, which cannot wait.
"""

import ipaddress
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from cluster import requests
from cluster.identity import Endpoint
from cluster.metadata.commands import (
    AssignSlots,
    BumpEpoch,
    MoveSlots,
    RemoveMember,
    SetConfigEpoch,
    SetMemberState,
    SetReplicates,
)
from cluster.metadata.values import MemberState, nodes_in
from cluster.redis_ids import to_redis_id
from cluster.slots import SlotSet
from meridian_resp.commands.arguments import integer_argument, shown
from meridian_resp.commands.cluster.arguments import (
    ask,
    cluster_of,
    node_argument,
    node_id_argument,
    picture_of,
    slot_argument,
    wanted_slots,
)
from meridian_resp.commands.cluster.picture import owner_of
from meridian_resp.commands.declarations import integer, word
from meridian_resp.commands.help_lines import refuse_call
from meridian_resp.errors import SYNTAX, CommandError, wrong_arguments
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import OK, Reply, simple
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later, Outcome
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from cluster.identity import NodeId
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.context import Context


CHANGE: Final = Flag.ADMIN | Flag.STALE | Flag.NO_ASYNC_LOADING
COMMITTED: Final = "A commit to the metadata log"
NODE_ID: Final = Argument("node-id")
SLOTS: Final = Argument("slot", "integer", multiple=True)
SPANS: Final = Argument(
    "start-slot_end-slot", "block", multiple=True,
    arguments=(integer("start-slot"), integer("end-slot")),
)  # fmt: skip
#: Offset of Redis' bus port from its client port.
REDIS_BUS_DISTANCE: Final = 10_000
#: CLUSTER RESET waits one second for the copies on this node to become empty.
_RESET_RETRIES: Final = 50
_RESET_RETRY_S: Final = 0.02
NO_ACTION: Final = "ERR Invalid CLUSTER SETSLOT action or number of arguments. Try CLUSTER HELP"
NO_FAILOVER: Final = (
    "ERR Each partition elects its leader automatically. To move leaderships, use "
    "meridian-ctl drain or CLUSTER SETSLOT <slot> NODE <node-id>"
)
FORGET_TIMEOUT_S: Final = 600.0
FORGET_POLL_S: Final = 0.5


@command(
    "MEET", container="cluster", arity=-4, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Makes contact with a node.", complexity="O(1)",
    arguments=[
        Argument("ip"), integer("port"),
        Argument("cluster_bus_port", "integer", optional=True, since="4.0.0"),
    ],
    history=[("4.0.0", "First version with `cluster_bus_port`.")],
)  # fmt: skip
def cluster_meet(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER MEET ip port [bus-port].

    Without a bus port, two ports are tried: `port` plus the distance between this node's own
    client and gossip ports, and `port` plus 10000 as in Redis.
    """
    if len(arguments) > 5:
        refuse_call("CLUSTER", arguments)
    host, port_text = shown(arguments[2]), shown(arguments[3])
    port = integer_argument(arguments[3], f"ERR Invalid TCP base port specified: {port_text}")
    if len(arguments) == 5:
        refusal = f"ERR Invalid TCP bus port specified: {shown(arguments[4])}"
        bus_ports = [integer_argument(arguments[4], refusal)]
    else:
        bus_ports = _likely_bus_ports(context, port)
    usable = [number for number in dict.fromkeys(bus_ports) if 0 < number <= 65535]
    if not usable or not 0 < port <= 65535 or not _is_address(host):
        raise CommandError(f"ERR Invalid node address specified: {host}:{port_text}")
    return ask(context, requests.Meet(tuple([Endpoint(host, number) for number in usable])))


def _likely_bus_ports(context: Context, port: int) -> list[int]:
    own = picture_of(context).own
    return [port + own.bus_port - own.client_port, port + REDIS_BUS_DISTANCE]


def _is_address(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@command(
    "FORGET", container="cluster", arity=3, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Removes a node that owns no slots.", complexity=COMMITTED, arguments=[NODE_ID],
)  # fmt: skip
def cluster_forget(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER FORGET node-id: moves the replicas of a node without slots, then removes it."""
    port = cluster_of(context)
    cluster_map = port.map()
    # `redis-cli --cluster del-node` sends FORGET to every node. The first call removes the node
    # from the whole cluster, and the later calls must succeed too.
    if cluster_map is not None and shown(arguments[2]) in map(to_redis_id, cluster_map.removed):
        return OK
    node = node_argument(context, arguments[2])
    if node.is_self:
        raise CommandError("ERR I tried hard but I can't forget myself...")
    if picture_of(context).own.master == node.node:
        raise CommandError("ERR Can't forget my master!")
    if cluster_map is None or node.node not in cluster_map.members:
        return ask(context, RemoveMember(node.node))
    if node.slots:
        raise CommandError(
            f"ERR The node owns {len(node.slots)} slots. meridian-ctl decommission moves them "
            "with their keys, and then removes it"
        )
    decommission = ask(context, SetMemberState(node.node, MemberState.LEAVING))

    async def work() -> Reply:
        try:
            await decommission.work()
        except CommandError:
            if not _is_removed(port, node.node):
                raise
        await _wait_removed(context, node.node)
        return OK

    return Later(work)


def _is_removed(port: ClusterPort, node: NodeId) -> bool:
    cluster_map = port.map()
    return cluster_map is not None and node in cluster_map.removed


async def _wait_removed(context: Context, node: NodeId) -> None:
    """Moves all replicas off a node, even with `auto-rebalance no`, and waits for its removal."""
    port, planned_epoch, was_leaving = cluster_of(context), 0, False
    for _ in range(round(FORGET_TIMEOUT_S / FORGET_POLL_S)):
        if _is_removed(port, node):
            return
        current = port.map()
        member = None if current is None else current.members.get(node)
        if member is not None and member.state is MemberState.LEAVING:
            was_leaving = True  # the answer to the decommission may arrive before its map
        elif member is not None and was_leaving:
            state = member.state.name.lower()
            raise CommandError(
                f"ERR The node was not removed, because its state was changed to {state}"
            )
        if current is not None and current.epoch != planned_epoch:
            with suppress(requests.ClusterRequestRefused):  # the next round repeats it
                if any(node in nodes_in(p.target) for p in current.partitions.values()):
                    await port.request(requests.CommitPlan(current.epoch, away_from=node))
                planned_epoch = current.epoch
        await context.server.sleep(FORGET_POLL_S)
    raise CommandError(
        "ERR The node still has replicas. It is removed when they have moved; see "
        "meridian-ctl status"
    )


@command(
    "ADDSLOTS", container="cluster", arity=-3, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Assigns unassigned slots to this node.", complexity=COMMITTED,
    arguments=[SLOTS],
)  # fmt: skip
def cluster_addslots(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER ADDSLOTS slot [slot ...]."""
    return _add_slots(context, _single_slots(context, arguments))


@command(
    "ADDSLOTSRANGE", container="cluster", arity=-4, flags=CHANGE, group=Group.CLUSTER,
    since="7.0.0", summary="Assigns ranges of unassigned slots to this node.",
    complexity=COMMITTED, arguments=[SPANS],
)  # fmt: skip
def cluster_addslotsrange(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER ADDSLOTSRANGE first last [first last ...]."""
    return _add_slots(context, _spans(context, arguments))


@command(
    "DELSLOTS", container="cluster", arity=-3, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Unassigns slots, before a cluster is formed.", complexity=COMMITTED,
    arguments=[SLOTS],
)  # fmt: skip
def cluster_delslots(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER DELSLOTS slot [slot ...]."""
    return _delete_slots(context, _single_slots(context, arguments))


@command(
    "DELSLOTSRANGE", container="cluster", arity=-4, flags=CHANGE, group=Group.CLUSTER,
    since="7.0.0", summary="Unassigns ranges of slots, before a cluster is formed.",
    complexity=COMMITTED, arguments=[SPANS],
)  # fmt: skip
def cluster_delslotsrange(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER DELSLOTSRANGE first last [first last ...]."""
    return _delete_slots(context, _spans(context, arguments))


def _single_slots(context: Context, arguments: list[bytes]) -> list[tuple[int, int]]:
    cluster_of(context)
    slots = [slot_argument(text) for text in arguments[2:]]
    return [(slot, slot) for slot in slots]


def _spans(context: Context, arguments: list[bytes]) -> list[tuple[int, int]]:
    cluster_of(context)
    if len(arguments) % 2:
        name = shown(arguments[1]).lower()
        raise CommandError(wrong_arguments(f"cluster|{name}"))
    bounds = [slot_argument(text) for text in arguments[2:]]
    spans = list(zip(bounds[::2], bounds[1::2], strict=True))
    for first, last in spans:
        if first > last:
            raise CommandError(
                f"ERR start slot number {first} is greater than end slot number {last}"
            )
    return spans


def _add_slots(context: Context, spans: list[tuple[int, int]]) -> Outcome:
    return ask(
        context,
        AssignSlots(cluster_of(context).own_id, wanted_slots(context, spans, must_be_free=True)),
    )


def _delete_slots(context: Context, spans: list[tuple[int, int]]) -> Outcome:
    return ask(context, requests.DelSlots(wanted_slots(context, spans, must_be_free=False)))


@command(
    "FLUSHSLOTS", container="cluster", arity=2, flags=CHANGE, group=Group.CLUSTER,
    since="3.0.0", summary="Unassigns all slots of this node, before a cluster is formed.",
    complexity=COMMITTED,
)  # fmt: skip
def cluster_flushslots(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER FLUSHSLOTS."""
    cluster_of(context)
    if context.database.count:
        raise CommandError("ERR DB must be empty to perform CLUSTER FLUSHSLOTS.")
    return ask(context, requests.FlushSlots())


@command(
    "SETSLOT", container="cluster", arity=-4, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Marks a slot as importing or migrating, or moves it and its keys to a node.",
    complexity="O(1); with NODE a commit to the metadata log",
    arguments=[
        integer("slot"),
        Argument("subcommand", "oneof", arguments=(
            Argument("node-id", token="IMPORTING"),
            Argument("node-id", token="MIGRATING"),
            Argument("node-id", token="NODE"),
            word("stable"),
        )),
    ],
)  # fmt: skip
def cluster_setslot(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER SETSLOT slot IMPORTING node-id | MIGRATING node-id | NODE node-id | STABLE."""
    port = cluster_of(context)
    if _is_replica(context, port.own_id):
        raise CommandError("ERR You can use SETSLOT only with masters.")
    slot = slot_argument(arguments[2])
    action = arguments[3].upper()
    marks = context.server.slot_marks
    if action == b"STABLE" and len(arguments) == 4:
        marks.clear([slot])
        return OK
    if len(arguments) != 5:
        raise CommandError(NO_ACTION)
    if action == b"NODE":
        return _give_slot(context, slot, node_id_argument(context, arguments[4]))
    is_own = owner_of(port, slot, marks.arriving) == port.own_id
    if action == b"MIGRATING":
        if not is_own:
            raise CommandError(f"ERR I'm not the owner of hash slot {slot}")
        marks.migrating[slot] = _marked_node(context, arguments[4])
        return OK
    if action == b"IMPORTING":
        if is_own:
            raise CommandError(f"ERR I'm already the owner of hash slot {slot}")
        marks.importing[slot] = _marked_node(context, arguments[4])
        return OK
    raise CommandError(NO_ACTION)


def _marked_node(context: Context, text: bytes) -> NodeId:
    node = node_id_argument(context, text, "ERR I don't know about node {}".format)
    if _is_replica(context, node):
        raise CommandError("ERR Target node is not a master")
    return node


def _is_replica(context: Context, node: NodeId) -> bool:
    cluster_map = cluster_of(context).map()
    member = None if cluster_map is None else cluster_map.members.get(node)
    if member is None or member.replicates is None:
        return False
    return any(one.node == node and one.master for one in picture_of(context).nodes)


def _give_slot(context: Context, slot: int, node: NodeId) -> Outcome:
    """Records the wanted owner of a slot. The keys follow in the background."""
    marks, is_own = context.server.slot_marks, node == cluster_of(context).own_id
    # Commit even if the local map shows this owner, because the map may be outdated.
    request = ask(context, MoveSlots(SlotSet.of([slot]), node))

    async def work() -> Reply:
        # The old owner may get the new map before this node does. This node shows the slot as its
        # own from now on, so that clients never see the slot without an owner.
        if is_own:
            marks.arriving.add(slot)
        try:
            await request.work()
        finally:
            marks.arriving.discard(slot)
        marks.clear([slot])
        return OK

    return Later(work)


@command(
    "REPLICATE", container="cluster", arity=3, flags=CHANGE, group=Group.CLUSTER,
    since="3.0.0", summary="Makes this node a follower only. It must own no slots.",
    complexity=COMMITTED, arguments=[NODE_ID],
)  # fmt: skip
def cluster_replicate(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER REPLICATE node-id."""
    node = node_argument(context, arguments[2])
    if node.is_self:
        raise CommandError("ERR Can't replicate myself")
    if node.master is not None:
        raise CommandError("ERR I can only replicate a master, not a replica.")
    own = picture_of(context).own
    if own.master is None and own.slots:
        raise CommandError(
            "ERR To set a master the node must be empty and without assigned slots."
        )
    return ask(context, SetReplicates(own.node, node.node))


@command(
    "SAVECONFIG", container="cluster", arity=2, flags=CHANGE, group=Group.CLUSTER,
    since="3.0.0", summary="Does nothing: the cluster state of a node is always on disk.",
    complexity="O(1)",
)  # fmt: skip
def cluster_saveconfig(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER SAVECONFIG: does nothing, because the state is always saved."""
    cluster_of(context)
    return OK


@command(
    "BUMPEPOCH", container="cluster", arity=2, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Gives this node the greatest config epoch.", complexity=COMMITTED,
    tips=["nondeterministic_output"],
)  # fmt: skip
def cluster_bumpepoch(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER BUMPEPOCH: BUMPED or STILL, and the epoch."""
    port = cluster_of(context)
    before = _own_config_epoch(port)

    def answer(done: requests.Done) -> Reply:
        now = _own_config_epoch(port)
        return simple(f"{'STILL' if now == before else 'BUMPED'} {now}")

    return ask(context, BumpEpoch(port.own_id), answer)


def _own_config_epoch(port: ClusterPort) -> int:
    cluster_map = port.map()
    member = None if cluster_map is None else cluster_map.members.get(port.own_id)
    return port.claims().config_epoch if member is None else member.config_epoch


@command(
    "SET-CONFIG-EPOCH", container="cluster", arity=3, flags=CHANGE, group=Group.CLUSTER,
    since="3.0.0", summary="Sets the config epoch of a node that belongs to no cluster.",
    complexity="O(1)", arguments=[Argument("config-epoch", "integer")],
)  # fmt: skip
def cluster_set_config_epoch(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER SET-CONFIG-EPOCH epoch."""
    port = cluster_of(context)
    epoch = integer_argument(arguments[2])
    if not 0 <= epoch <= INT64_MAX:
        raise CommandError(f"ERR Invalid config epoch specified: {epoch}")
    if len(picture_of(context).nodes) > 1:
        raise CommandError(
            "ERR The user can assign a config epoch only when the node does not know any other "
            "node."
        )
    if _own_config_epoch(port):
        raise CommandError("ERR Node config epoch is already non-zero")
    return ask(context, SetConfigEpoch(port.own_id, epoch))


@command(
    "RESET", container="cluster", arity=-2, flags=Flag.ADMIN | Flag.STALE | Flag.NOSCRIPT,
    group=Group.CLUSTER, since="3.0.0",
    summary="Removes this node from its cluster.", complexity=COMMITTED,
    arguments=[
        Argument("hard_soft", "oneof", optional=True, arguments=(word("hard"), word("soft"))),
    ],
)  # fmt: skip
def cluster_reset(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER RESET [HARD | SOFT]; in both cases the node gets a new id."""
    cluster_of(context)
    if len(arguments) > 3:
        refuse_call("CLUSTER", arguments)
    kind = arguments[2].upper() if len(arguments) == 3 else b"SOFT"
    if kind not in (b"HARD", b"SOFT"):
        raise CommandError(SYNTAX)
    if any(database.count for database in context.keyspace.databases):
        raise CommandError(requests.RESET_WITH_KEYS)
    marks, reset = context.server.slot_marks, ask(context, requests.Reset())

    async def work() -> Reply:
        # A follower applies FLUSHALL shortly after the leader has acknowledged it.
        for retries_left in range(_RESET_RETRIES, -1, -1):
            try:
                await reset.work()
                break
            except CommandError as refusal:
                if refusal.text != requests.RESET_WITH_KEYS or not retries_left:
                    raise
            await context.server.sleep(_RESET_RETRY_S)
        marks.clear()
        return OK

    return Later(work)


@command(
    "FAILOVER", container="cluster", arity=-2, flags=CHANGE, group=Group.CLUSTER, since="3.0.0",
    summary="Refused: leaders are elected per partition.", complexity="O(1)",
    arguments=[
        Argument("options", "oneof", optional=True, arguments=(word("force"), word("takeover"))),
    ],
)  # fmt: skip
def cluster_failover(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER FAILOVER [FORCE | TAKEOVER]."""
    if len(arguments) > 3:
        refuse_call("CLUSTER", arguments)
    own = picture_of(context).own
    if len(arguments) == 3 and arguments[2].upper() not in (b"FORCE", b"TAKEOVER"):
        raise CommandError(SYNTAX)
    if own.master is None:
        raise CommandError("ERR You should send CLUSTER FAILOVER to a replica")
    raise CommandError(NO_FAILOVER)
