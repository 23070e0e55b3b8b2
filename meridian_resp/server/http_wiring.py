"""Connects the HTTP endpoint to a node."""

from __future__ import annotations

import errno
import logging
from collections.abc import Sequence
from functools import partial

import trio

from cluster.transport.network import listen_failure
from meridian_resp.commands.cluster.meridian_documents import unserved
from meridian_resp.config.component_options import gossip_port
from meridian_resp.config.sources import Origin
from meridian_resp.server import http_endpoint
from meridian_resp.server.cluster_report import ClusterReport, report_of
from meridian_resp.server.http_endpoint import HttpSources
from meridian_resp.server.node import Node

logger = logging.getLogger("meridian")


async def serve_http(
    node: Node, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Serves the HTTP pages on every `http-bind` address until cancelled.

    Raises:
        OSError: an address can't be listened on.
    """
    settings = node.settings
    # The gossip port does not follow a change of `port` at run time.
    others = {"gossip": gossip_port(settings)} if settings.cluster_enabled else {}

    def ports() -> dict[str, int]:
        return {"client": settings.port, "http": settings.http_port} | others

    def cluster() -> ClusterReport | None:
        if node.cluster is None or node.serving is None:
            return None
        return report_of(
            node.cluster,
            node.serving.forwarding.statistics(),
            events=node.cluster_events,
            throttle_mb=settings.transfer_throughput_mb,
        )

    sources = HttpSources(
        server=node.statistics,
        storage=node.storage_statistics,
        health=partial(health, node),
        ports=ports,
        cluster=cluster,
    )
    hosts = settings.http_bind or settings.bind or ("127.0.0.1",)
    async with trio.open_nursery() as nursery:
        for host in hosts:
            name = host.removeprefix("-").replace("*", "")
            try:
                await nursery.start(
                    http_endpoint.serve, name or "0.0.0.0", settings.http_port, sources
                )
            except OSError as failure:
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
        logger.info(
            "Metrics and status: http://%s:%d/status", reachable_host(hosts), settings.http_port
        )
        task_status.started()


def health(node: Node) -> list[str]:
    """Returns the reasons why the node is not healthy, one sentence each; empty if it is
    healthy.
    """
    refusal, dispatcher = node.engine.refusal, node.dispatcher
    reasons = [] if refusal is None else [f"writes are refused: {refusal}"]
    if dispatcher.read_failures:
        reasons.append(
            f"{dispatcher.read_failures} commands have failed because data could not be read, "
            f"most recently: {dispatcher.last_read_failure}"
        )
    if node.cluster is not None and (replication := node.replication()):
        reasons += replication.unserved or unserved(node.cluster.map(), node.cluster.members())
    return reasons


def reachable_host(addresses: Sequence[str]) -> str:
    """Returns an address for clients on this machine, given the listening addresses."""
    host = addresses[0].removeprefix("-") if addresses else "127.0.0.1"
    return {"*": "127.0.0.1", "0.0.0.0": "127.0.0.1", "::*": "::1", "::": "::1"}.get(host, host)
