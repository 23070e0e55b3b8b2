"""`meridian-ctl status` and `health`: the state of a server and its cluster."""

import argparse
import textwrap
import time
from collections.abc import Iterator, Mapping
from typing import TYPE_CHECKING

from tools.connection import Connection, ErrorReply
from tools.ctl.cluster import Cluster, Status
from tools.ctl.commands import add_command
from tools.ctl.general import connect
from tools.ctl.output import Failure, Line, Value, duration, labels, plural, size
from tools.ctl.progress import datacenter_lines, moves_lines

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

SECTIONS = ("server", "clients", "memory", "persistence", "stats", "keyspace")
MOVES_SHOWN_MAX = 5
HANDOVER_S = 0.3


def add(commands: Commands) -> None:
    add_command(commands, "status", run, "the state of the server and its cluster, problems first")
    health = add_command(
        commands, "health", run_health, "exit with 0 if storage works and all keys are served"
    )
    health.add_argument(
        "--cluster",
        action="store_true",
        help="also fail on any cluster problem that status shows, such as a missing node or copy",
    )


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
            lines.sort(key=lambda line: not line.startswith("!"))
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
    uptime = duration(int(server.get("uptime_in_seconds", "0")))
    version = server.get("meridian_version", "?")
    yield f"meridian {version} at {connection.address}, process {server.get('process_id', '?')}"
    yield f"  follows Redis {server.get('redis_version', '?')}, up {uptime}"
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
    name = status.names.get(status.node)
    yield f"node {status.node}{f' ({name})' if name else ''}, gossip at {status.endpoint}"
    if status.is_formed:
        yield (
            f"  cluster {status.cluster}, map of epoch {status.epoch}:"
            f" {plural(status.map_members, 'member')}, {plural(status.partitions, 'partition')}"
        )
    yield f"  nodes seen: {seen}"
    if status.is_formed:
        known = " in the served partitions" if status.unserved else ""
        yield f"  {plural(status.keys, 'key')}{known}, {size(status.size_bytes)} per copy"
    for text in datacenter_lines(status):
        yield f"  {text}"
    for text in moves_lines(status.moves, labels(status.names), MOVES_SHOWN_MAX):
        yield textwrap.indent(text, "  ")


def fields(facts: Mapping[str, str], **texts: str) -> str:
    """Formats the fields that exist."""
    shown = [text.format(facts[name]) for name, text in texts.items() if name in facts]
    return ", ".join(shown)


def run_health(options: argparse.Namespace) -> Iterator[Line]:
    """Checks that the server replies and reports no problems.

    Raises:
        Failure: it is not healthy.
    """
    with connect(options) as connection:
        begin = time.perf_counter()
        refusals = _ping(connection)
        answer_ms = (time.perf_counter() - begin) * 1000
        troubles = troubles_of(connection.info("persistence")) or refusals
        is_node = connection.info("cluster").get("cluster_enabled") == "1"
        if is_node or options.cluster:
            troubles += _cluster_troubles(Cluster(connection), is_strict=options.cluster)
    data: dict[str, Value] = {
        "healthy": not troubles,
        "answer_ms": round(answer_ms, 3),
        "troubles": troubles,
    }
    yield Line("" if troubles else f"healthy, answers within {answer_ms:.1f} ms", data)
    if troubles:
        raise Failure(f"{options.server} is not healthy: {'; '.join(troubles)}")


def troubles_of(persistence: Mapping[str, str]) -> list[str]:
    """Returns descriptions of the problems that INFO reports."""
    troubles = []
    if persistence.get("loading", "0") != "0":
        troubles.append("the server is still loading its data")
    if refusal := persistence.get("meridian_writes_refused"):
        troubles.append(f"writes are refused: {refusal}")
    elif persistence.get("aof_last_write_status", "ok") != "ok":
        troubles.append("the server cannot write to its log")
    failures = persistence.get("meridian_read_failures", "0")
    if failures != "0":
        last = persistence.get("meridian_last_read_failure", "")
        troubles.append(f"{failures} commands have failed because data could not be read: {last}")
    return troubles


def _ping(connection: Connection) -> list[str]:
    """Returns the error of a primary that cannot write to its log. Raises other errors."""
    try:
        connection.call("PING")
    except ErrorReply as error:
        if not str(error).startswith("MISCONF"):
            raise
        return [str(error)]
    return []


def _cluster_troubles(cluster: Cluster, *, is_strict: bool) -> list[str]:
    status = cluster.status()
    if status.is_formed and (status.troubles if is_strict else status.unserved):
        # During a leadership transfer, a group may briefly appear to have no leader.
        time.sleep(HANDOVER_S)
        status = cluster.status()
    return status.troubles if is_strict else status.unserved
