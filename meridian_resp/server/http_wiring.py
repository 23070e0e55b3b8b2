"""Connects the HTTP endpoint to a node."""

import errno
import logging
from collections.abc import Sequence
from functools import partial

import trio

from cluster.identity import Endpoint
from cluster.overview import own_datacenters
from cluster.placement.planning import predecessor
from cluster.transport.network import listen_failure
from meridian_resp.commands.cluster.meridian_documents import unserved, why_no_map
from meridian_resp.commands.cluster.meridian_values import JsonObject
from meridian_resp.config.component_options import gossip_port
from meridian_resp.config.sources import Origin
from meridian_resp.server import http_endpoint
from meridian_resp.server.activity import INTERVAL_S, Activity
from meridian_resp.server.cluster_report import ClusterReport, report_of
from meridian_resp.server.http_endpoint import HttpSources
from meridian_resp.server.node import Node

logger = logging.getLogger("meridian")

#: How long a starting node waits for all partitions to have a leader before it is ready.
_LEADERS_S = 60.0
_ADDRESS_MISSING = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)
_SLOW_COMMANDS_MAX = 10
_CLIENT_NAME_BYTES_MAX = 64


async def serve_http(
    node: Node, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Serves the HTTP pages on every `http-bind` address until cancelled.

    Raises:
        OSError: a required address can't be listened on.
    """
    settings = node.settings
    activity = Activity()
    sources = _sources(node, activity)
    hosts = settings.http_bind or settings.bind or ("127.0.0.1",)
    bound: list[str] = []
    async with trio.open_nursery() as nursery:
        for host in hosts:
            name = host.removeprefix("-").replace("*", "")
            try:
                await nursery.start(
                    http_endpoint.serve, name or "0.0.0.0", settings.http_port, sources
                )
            except OSError as failure:
                if host.startswith("-") and failure.errno in _ADDRESS_MISSING:
                    continue
                place = f"for HTTP on {name or '0.0.0.0'} port {settings.http_port}"
                named = listen_failure(
                    failure, place, port_option="http-port", address_option="http-bind"
                )
                is_default = settings.origin("http-port").origin is Origin.DEFAULT
                if is_default and failure.errno == errno.EADDRINUSE:
                    logger.warning("No metrics and status: %s", named)
                    task_status.started()
                    return
                raise named from None
            bound.append(host)
        if not bound:
            logger.warning("No metrics and status: this machine has no address of http-bind")
            task_status.started()
            return
        logger.info("Status page: http://%s/", Endpoint(reachable_host(bound), settings.http_port))
        task_status.started()
        began_s = trio.current_time()
        while True:
            await trio.sleep(INTERVAL_S)
            activity.sample(trio.current_time() - began_s, node.statistics().commands)


def _sources(node: Node, activity: Activity) -> HttpSources:
    settings = node.settings
    # The gossip port does not follow a change of `port` at run time.
    others = {"gossip": gossip_port(settings)} if settings.cluster_enabled else {}

    def ports() -> dict[str, int]:
        return {"client": settings.port or settings.tls_port, "http": settings.http_port} | others

    def cluster() -> ClusterReport | None:
        if node.cluster is None or node.serving is None:
            return None
        return report_of(
            node.cluster,
            node.serving.forwarding.statistics(),
            events=node.cluster_events,
            throttle_mb=settings.transfer_throughput_mb,
            datacenters=own_datacenters(node.serving.replicas.core.state),
        )

    return HttpSources(
        server=node.statistics,
        storage=node.storage_statistics,
        health=partial(health, node),
        ports=ports,
        cluster=cluster,
        readiness=Readiness(node).reasons,
        activity=activity.document,
        slow_commands=partial(slow_commands, node),
    )


def slow_commands(node: Node) -> list[JsonObject]:
    """Describes the newest slow commands.

    HTTP needs no password, so this omits arguments, and the secret names of renamed commands.
    """
    described: list[JsonObject] = []
    for entry in node.slow_log.newest(_SLOW_COMMANDS_MAX):
        spec = node.context.commands.find(entry.arguments[0])
        described.append({
            "id": entry.identifier,
            "at_s": entry.at_s,
            "duration_s": entry.duration_usec / 1e6,
            "command": "unknown" if spec is None else spec.name,
            "client": entry.address,
            "client_name": entry.client_name[:_CLIENT_NAME_BYTES_MAX].decode("ascii", "replace"),
        })  # fmt: skip
    return described


class Readiness:
    """Whether a starting node has caught up, for load balancers and rolling restarts.

    A ready node stays ready while it is in a cluster. Otherwise a failure of other nodes would
    take all nodes out of the load balancer.
    """

    def __init__(self, node: Node) -> None:
        self._node = node
        self._started_s = node.io.monotonic()
        self._has_caught_up = False

    def reasons(self) -> list[str]:
        node, status = self._node, self._node.replication()
        if node.cluster is None or node.serving is None or status is None:
            link = node.primary.status()
            self._has_caught_up |= link is None or link.is_up
            return [] if self._has_caught_up else ["this replica is not linked to its primary yet"]
        replicas = node.serving.replicas
        if replicas.map is None:
            self._has_caught_up = False
            return [why_no_map(node.cluster)]
        if self._has_caught_up:
            return []
        is_early = node.io.monotonic() - self._started_s < _LEADERS_S
        if status.unavailable and (is_early or len(status.unavailable) == status.partitions):
            return [f"{len(status.unavailable)} partitions have no leader yet"]
        own_id = node.cluster.own_id
        local, members = {own_id}, replicas.map.members
        if node.settings.workers:  # a probe asks only one worker, but all have lost the disk
            # Not `live_members`: gossip can confirm a join up to 30 s after the map has it.
            live = members.keys() & {it.node for it in node.cluster.members() if it.status.is_live}
            local |= {it for it in live if members[it].machine == members[own_id].machine}
        for new in sorted(local):
            if old := predecessor(replicas.map, new):
                return [
                    f"this server has the name or the address of {old.label}, but not yet its "
                    'copies. If that lasts, see "Lost disks" in docs/cluster.md'
                ]
        own = {number for number, it in replicas.map.partitions.items() if own_id in it.voters}
        following = {number for number, it in replicas.core.groups.items() if it.follows}
        if lagging := own.difference(following, replicas.served, status.unavailable):
            return [f"{len(lagging)} copies on this node are catching up"]
        self._has_caught_up = True
        return []


def health(node: Node) -> list[str]:
    """Returns the reasons why the node is not healthy, one sentence each; empty if it is
    healthy.
    """
    refusal, accounting = node.engine.trouble, node.accounting
    reasons = [] if refusal is None else [f"writes are refused: {refusal}"]
    if accounting.read_failures:
        reasons.append(
            f"{accounting.read_failures} commands have failed because data could not be read, "
            f"most recently: {accounting.last_read_failure}"
        )
    if node.cluster is not None and (replication := node.replication()):
        reasons += replication.unserved or unserved(node.cluster)
    return reasons


def reachable_host(addresses: Sequence[str]) -> str:
    """Returns an address for clients on this machine, given the listening addresses."""
    host = addresses[0].removeprefix("-") if addresses else "127.0.0.1"
    return {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::*": "::1", "::": "::1"}.get(host, host)
