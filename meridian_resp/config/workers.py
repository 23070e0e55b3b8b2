"""Derives the settings of each worker from those of a server with `workers`."""

import os
import socket
from typing import Final

from cluster.identity import Endpoint, is_loopback, is_wildcard
from cluster.membership.node_metadata import TEXT_CHARACTERS_MAX
from cluster.transport.network import family_of, is_numeric, own_address_towards
from meridian_resp.config.component_options import (
    gossip_port,
    listening_endpoint,
    node_secret,
    seed_endpoints,
)
from meridian_resp.config.parameters import Parameters
from meridian_resp.config.settings import Settings
from meridian_resp.config.sources import Origin

PORT_STEP: Final = 10
NAME_PREFIX: Final = "worker-"
#: Names the descriptors that a worker inherits: channel, plain clients, TLS clients.
SOCKETS_VARIABLE: Final = "MERIDIAN_WORKER_SOCKETS"


def worker_name(number: int) -> str:
    """The name of a worker in the log, and of its directory. Numbers begin at 1."""
    return f"{NAME_PREFIX}{number}"


def worker_ports(server: Parameters, number: int) -> dict[str, int]:
    """Returns the ports of a worker by option; 0 for a disabled one.

    The server's ports for clients are shared. Its other ports belong to the first worker, so that
    seeds and health checks are the same as without workers.
    """
    return {
        "port": _moved(server.port, number),
        "tls-port": _moved(server.tls_port, number),
        "http-port": _moved(server.http_port, number - 1),
        "gossip-port": _moved(gossip_port(server), number - 1),
    }


def local_addresses(server: Parameters) -> tuple[str, str]:
    """Returns where workers listen for other nodes, and where they reach each other.

    Raises:
        OSError: the host name cannot be resolved.
    """
    host = listening_endpoint(server).host
    if not (server.seeds or node_secret(server) or server.gossip_bind or is_loopback(host)):
        host = "::1" if ":" in host else "127.0.0.1"  # no other node can join
    if not is_wildcard(host):
        return host, host
    # Not loopback: a worker announces the address of its first connection to other machines.
    seeds = [seed.host for seed in seed_endpoints(server)]
    return host, own_address_towards(filter(is_numeric, seeds), family_of(host))


def become_worker(
    settings: Settings, number: int, *, addresses: tuple[str, str], secret: bytes
) -> None:
    """Turns the settings of the server into those of one worker.

    Args:
        addresses: the result of `local_addresses`.
        secret: used if the server has neither `seeds` nor `cluster-secret`.
    """
    ports, is_alone = worker_ports(settings, number), not settings.seeds
    seeds = list(seed_endpoints(settings))
    for other in range(1, settings.workers + 1):
        seeds.append(Endpoint(addresses[1], worker_ports(settings, other)["gossip-port"]))
    is_chosen = settings.origin("cluster-replicas").origin is not Origin.DEFAULT
    archive, name = settings.wal_archive_dir, worker_name(number)
    prefix = settings.node_name or ("" if is_alone else settings.machine or socket.gethostname())
    prefix = prefix[: TEXT_CHARACTERS_MAX - len(name) - 1]
    may_form_alone = is_alone or settings.cluster_bootstrap
    settings.worker = number
    settings.replace_for_worker({
        **ports,
        "cluster-announce-port": _moved(settings.cluster_announce_port, number),
        "cluster-announce-tls-port": _moved(settings.cluster_announce_tls_port, number),
        "cluster-announce-bus-port": _moved(settings.cluster_announce_bus_port, number - 1),
        "gossip-bind": addresses[0],
        "unixsocket": "",
        "dir": os.path.join(settings.dir, name),
        "wal-archive-dir": archive and os.path.join(archive, name),
        "node-name": f"{prefix}-{name}" if prefix else name,
        "seeds": tuple(dict.fromkeys(map(str, seeds))),
        "cluster-secret": node_secret(settings) or (secret if is_alone else b""),
        "cluster-replicas": 1 if is_alone and not is_chosen else settings.cluster_replicas,
        "cluster-bootstrap": may_form_alone and settings.workers == 1,
        # These stay as they are, but cannot change at run time.
        "bind": settings.bind,
        "cluster-announce-ip": settings.cluster_announce_ip,
        "cluster-redirects": settings.cluster_redirects,
    })  # fmt: skip


def host_for_client(settings: Parameters, host: str, local_address: str) -> str:
    """Returns where a client that is connected to `local_address` reaches the node at `host`.

    Workers that reach each other on loopback accept clients on all addresses of `bind`.
    """
    if not (settings.workers and host == settings.gossip_bind and is_loopback(host)):
        return host
    used = local_address.rpartition(":")[0].strip("[]")
    return settings.cluster_announce_ip or (used if is_numeric(used) else host)


def machines_needed(server: Parameters) -> int:
    """Returns how many machines must be connected to form a cluster. Each seed names one."""
    return 0 if server.cluster_bootstrap or not server.seeds else max(2, len(set(server.seeds)))


def broken_with_workers(server: Parameters, port_max: int) -> list[str]:
    """Returns a message for each option that does not work with `workers`."""
    problems = []
    if server.cluster_redirects:
        problems.append(
            "cluster-redirects cannot be used with workers: the shared port always forwards"
            " requests, and the workers' own ports always redirect"
        )
    if not (server.port or server.tls_port):
        return [*problems, "workers needs port or tls-port"]
    used = {server.port: "port", server.tls_port: "tls-port"}
    for number in range(1, server.workers + 1):
        for option, port in worker_ports(server, number).items():
            name = f"{option} of {worker_name(number)}"
            if port > port_max or (port and port in used):
                why = "too high" if port > port_max else f"also the {used[port]}"
                steps = f"the ports of workers follow in steps of {PORT_STEP}"
                return [*problems, f"the {name} would be {port}, which is {why}: {steps}"]
            used[port] = name
    return problems


def _moved(port: int, steps: int) -> int:
    return port and port + PORT_STEP * steps
