"""The commands of `meridian-ctl` that show nodes and partitions."""

import argparse
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from cluster.overview import Event, PartitionState
from cluster.slots import SLOT_COUNT, SlotSet
from tools.ctl.cluster import (
    ClusterMap,
    Node,
    Phi,
    Ring,
    cluster_of,
)
from tools.ctl.commands import add_command
from tools.ctl.output import Failure, Line, Value, decimals, labels, plural, short_ids, size, table

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

NODE_HEADINGS = (
    "NODE", "NAME", "GOSSIP ADDRESS", "PORT", "STATUS", "PHI", "IN MAP", "PLACE", "WEIGHT",
    "LEADS", "HOLDS", "KEYS", "VERSION",
)  # fmt: skip
RING_HEADINGS = ("NODE", "PLACE", "WEIGHT", "VNODES", "SHARE", "SHOULD LEAD", "LEADS", "HOLDS")
MAP_HEADINGS = ("PARTITION", "SLOTS", "LEADER", "COPIES", "KEYS", "SIZE", "PINNED", "MOVING TO")
SLOTS_SHOWN_MAX = 40


def add(commands: Commands) -> None:
    add_command(commands, "nodes", run_nodes, "list the nodes of the cluster with their state")
    add_command(commands, "ring", run_ring, "compare the load of each member with its share")
    command = add_command(
        commands, "map", run_map, "list the partitions with their slots and nodes"
    )
    command.add_argument("--moves", action="store_true", help="only partitions that are moving")
    command.add_argument("--slot", type=int, metavar="N", help="only the partition of this slot")
    command.add_argument("--node", help="only partitions of this node")
    add_command(commands, "events", run_events, "show joins, failures and changes of leaders")
    add_command(commands, "phi", run_phi, "show the suspicion level (phi) of each monitored node")
    add_command(
        commands,
        "metadata",
        run_metadata,
        "show the metadata log: its leader, voters and progress",
    )


def run_nodes(options: argparse.Namespace) -> Iterator[Line]:
    """Shows a table of all nodes. An asterisk marks the server that replied."""
    with cluster_of(options) as cluster:
        document = cluster.document("NODES")
    nodes = document.shaped(list[Node])
    yield Line(table(NODE_HEADINGS, [_node_row(node) for node in nodes]), document.data)


def _node_row(node: Node) -> list[str]:
    """Formats one node. Phi is known only for nodes that send heartbeats to this server."""
    return [
        node.node + ("*" if node.is_self else ""),
        node.name or "-",
        node.endpoint,
        str(node.client_port),
        node.status,
        "-" if node.phi_level is None else decimals(node.phi),
        node.state if node.is_member else "no",
        "/".join(name for name in (node.datacenter, node.rack, node.machine) if name),
        decimals(node.weight, 3),
        str(node.leads),
        str(node.holds),
        str(node.keys),
        node.version,
    ]


def run_ring(options: argparse.Namespace) -> Iterator[Line]:
    with cluster_of(options) as cluster:
        document = cluster.document("RING")
    ring = document.shaped(Ring)
    names = short_ids(node.node for node in ring.nodes)
    rows = [
        [
            names[node.node],
            "/".join(name for name in (node.datacenter, node.rack, node.machine) if name),
            decimals(node.weight, 3),
            str(node.virtual_nodes),
            f"{node.share:.1%}",
            decimals(node.leads_wanted, 1),
            str(node.leads),
            str(node.holds),
        ]
        for node in ring.nodes
    ]
    summary = (
        f"\n{ring.partitions} partitions at epoch {ring.epoch}; the busiest node leads"
        f" {decimals(ring.most_over_share)} times its share"
    )
    yield Line(table(RING_HEADINGS, rows) + summary, document.data)


def run_map(options: argparse.Namespace) -> Iterator[Line]:
    """Shows the partitions selected by the options. JSON has the whole map.

    Raises:
        Failure: the map has no such node or slot.
    """
    with cluster_of(options) as cluster:
        document = cluster.document("MAP")
    found = document.shaped(ClusterMap)
    chosen = [it for it in found.partitions if _is_selected(it, options, found.names)]
    if options.node is not None and not chosen:
        raise Failure(f"no partition is on node {options.node}")
    if options.slot is not None and not 0 <= options.slot < SLOT_COUNT:
        raise Failure(f"{options.slot} is not a slot: use 0 to {SLOT_COUNT - 1}")
    if options.slot is not None and not chosen:
        raise Failure(f"slot {options.slot} is not assigned")
    names = labels(found.names)
    lines = [f"cluster {found.cluster}, epoch {found.epoch}, {found.replicas} replicas"]
    if chosen:
        lines.append(table(MAP_HEADINGS, [_partition_row(it, names) for it in chosen]))
    shown = f", {len(chosen)} shown" if len(chosen) < len(found.partitions) else ""
    lines.append(plural(len(found.partitions), "partition") + shown)
    if found.unowned:
        lines.append(f"slots that are not assigned: {found.unowned}")
    yield Line("\n".join(lines), document.data)


def _is_selected(
    partition: PartitionState, options: argparse.Namespace, names: Mapping[str, str]
) -> bool:
    if options.moves and set(partition.voters) == set(partition.wanted):
        return False
    if options.slot is not None and options.slot not in SlotSet.parse(partition.slots):
        return False
    return options.node is None or any(
        names[node] == options.node or node.startswith(options.node.lower())
        for node in (*partition.voters, *partition.wanted, *partition.remote)
    )


def _partition_row(partition: PartitionState, names: Mapping[str, str]) -> list[str]:
    """Formats one partition. A copy that is not in sync is in parentheses."""
    slots, voters = partition.slots, partition.voters
    copies, in_sync = (
        dict.fromkeys((*voters, *partition.remote)),
        {*partition.in_sync, *partition.remote_in_sync},
    )
    return [
        str(partition.partition),
        slots if len(slots) <= SLOTS_SHOWN_MAX else slots[: SLOTS_SHOWN_MAX - 3] + "...",
        names.get(partition.leader or "", "none"),
        " ".join(names[n] if n in in_sync else f"({names[n]})" for n in copies),
        str(partition.keys) if partition.leader else "-",
        size(partition.size_bytes) if partition.leader else "-",
        "yes" if partition.is_pinned else "",
        ""
        if set(voters) == set(partition.wanted)
        else " ".join(names[n] for n in partition.wanted),
    ]


def run_events(options: argparse.Namespace) -> Iterator[Line]:
    with cluster_of(options) as cluster:
        events = cluster.document("EVENTS").shaped(list[Event])
    for event in events:
        when = time.strftime("%Y-%m-%d %H:%M:%S", time.localtime(event.time_ms // 1000))
        yield Line(f"{when}  {event.text}", {"time_ms": event.time_ms, "text": event.text})


def run_phi(options: argparse.Namespace) -> Iterator[Line]:
    """Shows phi of the nodes that send heartbeats to this server. Other nodes monitor the rest."""
    with cluster_of(options) as cluster:
        document = cluster.document("PHI")
    rows = [
        [it.node, it.level, decimals(it.phi), f"{it.age_s:.2f} s"]
        for it in document.shaped(list[Phi])
    ]
    text = (
        table(("NODE", "LEVEL", "PHI", "LAST HEARTBEAT"), rows)
        if rows
        else "no nodes are monitored"
    )
    yield Line(text, document.data)


def run_metadata(options: argparse.Namespace) -> Iterator[Line]:
    with cluster_of(options) as cluster:
        document = cluster.document("METADATA")
    rows = [[name.replace("_", " "), shown(value)] for name, value in document.data.items()]
    yield Line(table(("METADATA LOG", ""), rows), document.data)


def shown(value: Value) -> str:
    """Formats a JSON value as text."""
    if value is None or value == [] or value == "":
        return "none"
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, list):
        return " ".join(map(shown, value))
    if isinstance(value, dict):
        return ", ".join(f"{name} {shown(inner)}" for name, inner in value.items()) or "none"
    return str(value)
