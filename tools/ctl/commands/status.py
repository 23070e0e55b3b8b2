"""`meridian-ctl status`: shows the state of a server and its cluster."""

from __future__ import annotations

import argparse
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from tools.connection import Connection
from tools.ctl.cluster import Cluster, Status
from tools.ctl.commands import add_command
from tools.ctl.commands.health import troubles_of
from tools.ctl.login import connect
from tools.ctl.output import Line, Value
from tools.ctl.tables import plural

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

SECTIONS = ("server", "clients", "memory", "persistence", "stats", "keyspace")
WAITS_SHOWN_MAX = 3
UNITS = ((86400, "d"), (3600, "h"), (60, "min"))


def add(commands: Commands) -> None:
    add_command(commands, "status", run, "the state of the server and its cluster, problems first")


def run(options: argparse.Namespace) -> Iterator[Line]:
    """Shows the state of the server and, in a cluster, of its node.

    JSON has all fields of INFO, and of MERIDIAN CLUSTER-STATUS in a cluster.
    """
    with connect(options) as connection:
        facts = {section: connection.info(section) for section in SECTIONS}
        lines = list(summary(connection, facts))
        data: dict[str, Value] = {**facts}
        if connection.info("cluster").get("cluster_enabled") == "1":
            document = Cluster(connection).document("CLUSTER-STATUS")
            lines = [*cluster_summary(document.shaped(Status)), *lines]
            data["cluster"] = document.data
        yield Line("\n".join(lines), data)


def summary(connection: Connection, facts: Mapping[str, Mapping[str, str]]) -> Iterator[str]:
    """Yields problems first, then figures. Omits fields that the server does not have."""
    persistence = facts["persistence"]
    for trouble in troubles_of(persistence):
        yield f"! {trouble}"
    damaged = persistence.get("meridian_damaged_tables")
    if damaged:
        yield f"! tables with unreadable parts: {damaged}"
    server = facts["server"]
    version = server.get("meridian_version", "?")
    yield f"meridian {version} at {connection.address}, process {server.get('process_id', '?')}"
    yield f"  follows Redis {server.get('redis_version', '?')}, up {uptime(server)}"
    yield "  " + fields(
        facts["clients"],
        connected_clients="{} connected",
        blocked_clients="{} blocked",
        maxclients="at most {}",
    )
    yield "  " + fields(facts["memory"], used_memory_rss_human="{} memory")
    yield "  " + fields(
        facts["stats"],
        total_commands_processed="{} commands since the start",
        instantaneous_ops_per_sec="{} per second now",
    )
    databases = [f"{name}: {text}" for name, text in facts["keyspace"].items()]
    yield "  " + ("; ".join(databases) or "no keys")


def cluster_summary(status: Status) -> Iterator[str]:
    """Yields problems first, then the state of the cluster."""
    for trouble in status.troubles:
        yield f"! {trouble}"
    seen = ", ".join(f"{count} {name}" for name, count in status.members.items() if count)
    yield f"node {status.node}, gossip at {status.endpoint}"
    if status.is_formed:
        yield (
            f"  cluster {status.cluster}, map of epoch {status.epoch}:"
            f" {plural(status.map_members, 'member')}, {plural(status.partitions, 'partition')}"
        )
    yield f"  nodes seen: {seen}"
    if status.open_moves:
        moves = plural(status.open_moves, "partition")
        yield f"  {moves} being moved; watch with: meridian-ctl plan --watch"
    waits = list(status.waiting_for.items())
    for number, why in waits[:WAITS_SHOWN_MAX]:
        yield f"  partition {number} waits: {why}"
    if len(waits) > WAITS_SHOWN_MAX:
        yield f"  and {len(waits) - WAITS_SHOWN_MAX} more; --json shows all"


def uptime(server: Mapping[str, str]) -> str:
    """Formats the uptime with its two largest units."""
    seconds = int(server.get("uptime_in_seconds", "0"))
    parts = []
    for length, unit in UNITS:
        if seconds >= length:
            parts.append(f"{seconds // length} {unit}")
            seconds %= length
    return " ".join(parts[:2]) or f"{seconds} s"


def fields(facts: Mapping[str, str], **texts: str) -> str:
    """Formats the fields that exist."""
    shown = [text.format(facts[name]) for name, text in texts.items() if name in facts]
    return ", ".join(shown)
