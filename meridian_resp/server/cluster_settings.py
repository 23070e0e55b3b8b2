"""Passes changes made by CONFIG SET to the control plane, which has its own copy of options."""

from typing import TYPE_CHECKING

from cluster.requests import ScaleSuspicions, SetClientPort
from meridian_resp.config.component_options import (
    announced_client_port,
    gossip_host,
    protection_bypass,
    suspicion_scale,
)
from meridian_resp.config.errors import ValueRefusedError

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.session.cluster_port import ClusterPort


def follow_settings(port: ClusterPort, settings: Settings) -> None:
    gossip_address = gossip_host(settings)

    def take_node_timeout() -> None:
        port.request_nowait(ScaleSuspicions(suspicion_scale(settings)), lambda answer: None)

    def take_endpoint() -> None:
        port.announce(settings.cluster_announce_ip, settings.cluster_announce_bus_port)

    def take_client_port() -> None:
        change = SetClientPort(announced_client_port(settings))
        port.request_nowait(change, lambda answer: None)

    def check_protection() -> None:
        """Refuses a password that could be bypassed through the cluster port, as at startup."""
        reason = protection_bypass(settings, gossip_address)
        if reason is not None:
            raise ValueRefusedError(f"{reason}, and start them again")

    settings.on_change("cluster-node-timeout", take_node_timeout)
    for name in ("cluster-announce-ip", "cluster-announce-bus-port"):
        settings.on_change(name, take_endpoint)
    for name in ("cluster-announce-port", "port", "cluster-announce-tls-port", "tls-port"):
        settings.on_change(name, take_client_port)
    for name in ("requirepass", "protected-mode", "user"):
        settings.on_change(name, check_protection)
