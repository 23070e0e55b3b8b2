"""The CLUSTER commands that read the state of the cluster, with the replies of Redis Cluster.

The commands that change it are in `changes`.
"""

from typing import TYPE_CHECKING, Final

from attrs import evolve

from cluster.redis_ids import to_redis_id
from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.cluster.arguments import (
    cluster_of,
    marks_of,
    node_argument,
    picture_of,
)
from meridian_resp.commands.cluster.texts import (
    info_text,
    links_reply,
    nodes_text,
    shards_reply,
    slots_reply,
)
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.scanning import walk_slot
from meridian_resp.protocol.replies import Reply, Verbatim, bulks, integer, text
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from collections.abc import Generator

    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context

CHANGING: Final = ("nondeterministic_output",)
NODE_ID: Final = Argument("node-id")
SLOT: Final = Argument("slot", "integer")
QUESTION: Final = Flag.ADMIN | Flag.STALE

HELP: Final = (
    ("ADDSLOTS <slot> [<slot> ...]", "Assign unassigned slots to this node."),
    ("ADDSLOTSRANGE <first> <last> [<first> <last> ...]", "The same for ranges of slots."),
    ("BUMPEPOCH", "Give this node the greatest config epoch."),
    ("COUNT-FAILURE-REPORTS <node-id>", "1 if the node is suspected of having failed, else 0."),
    ("COUNTKEYSINSLOT <slot>", "Number of this node's keys in a slot."),
    ("DELSLOTS <slot> [<slot> ...]", "Unassign these slots, before a cluster is formed."),
    ("DELSLOTSRANGE <first> <last> [<first> <last> ...]", "The same for ranges of slots."),
    ("FAILOVER [FORCE|TAKEOVER]", "Refused: leaders are elected per partition."),
    ("FORGET <node-id>", "Remove a node that owns no slots."),
    ("GETKEYSINSLOT <slot> <count>", "Some of this node's keys in a slot."),
    ("FLUSHSLOTS", "Unassign all slots of this node, before a cluster is formed."),
    ("INFO", "State and statistics of the cluster."),
    ("KEYSLOT <key>", "The slot of a key."),
    ("LINKS", "The links between this node and others."),
    ("MEET <ip> <port> [<bus-port>]", "Make contact with a node."),
    ("MYID", "The id of this node."),
    ("MYSHARDID", "The id of this node's shard, which is that of its master."),
    ("NODES", "One line per node: id, address, flags, master, times, epoch, link, slots."),
    ("REPLICAS <node-id>", "The lines of the nodes that replicate a node."),
    ("REPLICATE <node-id>", "Make this node a follower only. It must own no slots."),
    ("RESET [HARD|SOFT]", "Remove this node from its cluster."),
    ("SAVECONFIG", "Does nothing: the cluster state of a node is always on disk."),
    ("SET-CONFIG-EPOCH <epoch>", "Set the config epoch of a node that belongs to no cluster."),
    (
        "SETSLOT <slot> (IMPORTING <node-id>|MIGRATING <node-id>|STABLE|NODE <node-id>)",
        "Mark a slot as importing or migrating, or move it and its keys to a node.",
    ),
    ("SHARDS", "Slots with their leader and replicas."),
    ("SLOTS", "Ranges of slots with the nodes that serve them."),
)


@command(
    "CLUSTER", arity=-2, group=Group.CLUSTER, since="3.0.0",
    summary="Container for commands about the cluster.", complexity="That of the subcommand",
)  # fmt: skip
def cluster(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER without one of its subcommands."""
    refuse_subcommand("CLUSTER", arguments)


@command(
    "INFO", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER, since="3.0.0",
    summary="State and statistics of the cluster.", complexity="O(1)", tips=CHANGING,
)  # fmt: skip
def cluster_info(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER INFO."""
    port = cluster_of(context)
    cluster_map = port.map()
    partitions = {} if cluster_map is None else cluster_map.partitions
    replication = context.server.replication()
    numbers = partitions.keys() & (replication.unavailable if replication else ())
    lines = info_text(
        evolve(
            picture_of(context), leaderless=SlotSet.union(partitions[n].slots for n in numbers)
        ),
        port.statistics(),
        epoch=0 if cluster_map is None else cluster_map.epoch,
        leader_epoch=replication.leader_epoch if replication else 0,
        needs_coverage=context.settings.cluster_require_full_coverage,
    )
    return Verbatim(lines.encode())


@command(
    "NODES", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER, since="3.0.0",
    summary="One line per node of the cluster.",
    complexity="O(N) for N nodes", tips=CHANGING,
)  # fmt: skip
def cluster_nodes(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER NODES."""
    lines = nodes_text(picture_of(context).nodes, marks_of(context))
    return Verbatim(lines.encode())


@command(
    "SLOTS", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER, since="3.0.0",
    summary="Ranges of slots with the nodes that serve them.",
    complexity="O(N) for N nodes", tips=CHANGING,
    documentation_flags=("deprecated",), deprecated_since="7.0.0",
    replaced_by="`CLUSTER SHARDS`",
    history=[("4.0.0", "Nodes have an id."), ("7.0.0", "Nodes may have further addresses.")],
)  # fmt: skip
def cluster_slots(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER SLOTS."""
    return slots_reply(picture_of(context))


@command(
    "SHARDS", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER, since="7.0.0",
    summary="Slots with their leader and replicas.",
    complexity="O(N) for N nodes", tips=CHANGING,
)  # fmt: skip
def cluster_shards(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER SHARDS."""
    return shards_reply(picture_of(context), is_tls=context.session.is_tls)


@command(
    "MYID", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER, since="3.0.0",
    summary="The id of this node.", complexity="O(1)",
)  # fmt: skip
def cluster_myid(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER MYID."""
    return text(to_redis_id(cluster_of(context).own_id))


@command(
    "MYSHARDID", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER,
    since="7.2.0", summary="The id of this node's shard, which is that of its master.",
    complexity="O(1)", tips=CHANGING,
)  # fmt: skip
def cluster_myshardid(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER MYSHARDID: a shard is named after its master."""
    own = picture_of(context).own
    return text(to_redis_id(own.node if own.master is None else own.master))


@command(
    "KEYSLOT", container="cluster", arity=3, flags=Flag.STALE, group=Group.CLUSTER,
    since="3.0.0", summary="The slot of a key.",
    complexity="O(N) for a key of N bytes", arguments=[Argument("key")],
)  # fmt: skip
def cluster_keyslot(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER KEYSLOT key."""
    cluster_of(context)
    return integer(slot_of(arguments[2]))


@command(
    "COUNTKEYSINSLOT", container="cluster", arity=3, flags=Flag.STALE | Flag.LONG,
    group=Group.CLUSTER, since="3.0.0", summary="Number of this node's keys in a slot.",
    complexity="O(N) where N is the number of keys in the slot; other clients are served "
               "at the same time",
    arguments=[SLOT],
)  # fmt: skip
def cluster_countkeysinslot(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER COUNTKEYSINSLOT slot."""
    cluster_of(context)
    slot = integer_argument(arguments[2])
    if not 0 <= slot < SLOT_COUNT:
        raise CommandError("ERR Invalid slot")
    return Slices(_count(context.database, slot))


def _count(database: Database, slot: int) -> Generator[None, None, Reply]:
    found = yield from _keys_in_slot(database, slot)
    return integer(len(found))


@command(
    "GETKEYSINSLOT", container="cluster", arity=4, flags=Flag.STALE | Flag.LONG,
    group=Group.CLUSTER, since="3.0.0", summary="Some of this node's keys in a slot.",
    complexity="O(N) for N keys in the reply", tips=CHANGING,
    arguments=[SLOT, Argument("count", "integer")],
)  # fmt: skip
def cluster_getkeysinslot(context: Context, arguments: list[bytes]) -> Outcome:
    """CLUSTER GETKEYSINSLOT slot count.

    The reply is empty for a migrating or importing slot, so that redis-cli does not try to MIGRATE
    the keys. The cluster moves them by itself.
    """
    cluster_of(context)
    slot, count = integer_argument(arguments[2]), integer_argument(arguments[3])
    if not 0 <= slot < SLOT_COUNT or count < 0:
        raise CommandError("ERR Invalid slot or number of keys")
    marks = marks_of(context)
    if slot in marks.migrating or slot in marks.importing:
        return bulks([])
    return Slices(_collect(context.database, slot, count))


def _collect(database: Database, slot: int, count: int) -> Generator[None, None, Reply]:
    found = yield from _keys_in_slot(database, slot, count)
    return bulks(found)


def _keys_in_slot(
    database: Database, slot: int, keys_max: int | None = None
) -> Generator[None, None, list[bytes]]:
    """Raises CommandError if the partition closes between two slices, which hides the rest."""
    served = database.state.by_slot
    before = served[slot : slot + 1]
    found = yield from walk_slot(database, slot, keys_max)
    if served[slot : slot + 1] != before:
        raise CommandError("TRYAGAIN The partition of the slot has changed")
    return found


@command(
    "REPLICAS", container="cluster", arity=3, flags=QUESTION, group=Group.CLUSTER,
    since="5.0.0", summary="The nodes that replicate a node.", complexity="O(1)",
    tips=CHANGING, arguments=[NODE_ID],
)  # fmt: skip
@command(
    "SLAVES", container="cluster", arity=3, flags=QUESTION, group=Group.CLUSTER,
    since="3.0.0", summary="The nodes that replicate a node.", complexity="O(1)",
    tips=CHANGING, arguments=[NODE_ID],
    documentation_flags=("deprecated",), deprecated_since="5.0.0",
    replaced_by="`CLUSTER REPLICAS`",
)  # fmt: skip
def cluster_replicas(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER REPLICAS node-id: one line per replica, in the format of CLUSTER NODES."""
    node = node_argument(context, arguments[2])
    if node.master is not None:
        raise CommandError("ERR The specified node is not a master")
    replicas = picture_of(context).replicas_of(node.node)
    marks = marks_of(context)
    return bulks([nodes_text([one], marks).rstrip("\n").encode() for one in replicas])


@command(
    "LINKS", container="cluster", arity=2, flags=Flag.STALE, group=Group.CLUSTER, since="7.0.0",
    summary="The links between this node and others.",
    complexity="O(N) for N nodes", tips=CHANGING,
)  # fmt: skip
def cluster_links(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER LINKS."""
    return links_reply(cluster_of(context).links())


@command(
    "COUNT-FAILURE-REPORTS", container="cluster", arity=3, flags=QUESTION, group=Group.CLUSTER,
    since="3.0.0", summary="Returns 1 if a node is suspected of having failed, else 0.",
    complexity="O(1)", tips=CHANGING, arguments=[NODE_ID],
)  # fmt: skip
def cluster_count_failure_reports(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER COUNT-FAILURE-REPORTS node-id.

    Gossip merges the suspicions of all nodes, so the count is 0 or 1.
    """
    node = node_argument(context, arguments[2])
    return integer(int(node.is_suspected or node.is_failed))


@command(
    "HELP", container="cluster", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.CLUSTER,
    since="5.0.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def cluster_help(context: Context, arguments: list[bytes]) -> Reply:
    """CLUSTER HELP."""
    cluster_of(context)
    return help_reply("CLUSTER", HELP)
