"""Checks whether nodes that the cluster considers dead are still running.

A busy, frozen or cut-off node can acknowledge writes after its loss was accepted. The remaining
nodes cannot tell it from a dead one, but the operator's machine may still reach it.

A probe sends the Hello of a handshake (docs/protocols/peer.md) to the node's gossip port. It needs
no secret, and sends no password to an address that may have a new owner. Finding nothing does not
prove that a node has stopped.
"""

import os
from collections.abc import Sequence
from contextlib import suppress
from random import Random

import trio

from cluster.identity import Endpoint, NodeId, first_generation, new_id, parse_endpoint
from cluster.transport.handshake import Handshake
from cluster.transport.hello import CHALLENGE_BYTES, PeerIdentity
from tools.ctl.cluster import Node

#: For the connection, and again for the answer. A lost machine delays a recovery by this time.
TIMEOUT_S = 3.0
_PROBES_AT_ONCE = 100
#: A Hello needs an endpoint, but no node connects to it before the handshake has ended.
_OWN_ENDPOINT = Endpoint("meridian-ctl", 1)


def find_running(nodes: Sequence[Node], cluster_name: str) -> list[str]:
    """Probes the nodes concurrently; returns a sentence about each one that may be running."""
    findings = dict.fromkeys([node.node for node in nodes], "")

    async def probe(node: Node, limiter: trio.CapacityLimiter) -> None:
        async with limiter:
            findings[node.node] = await _probe(node, cluster_name)

    async def probe_all() -> None:
        limiter = trio.CapacityLimiter(_PROBES_AT_ONCE)
        async with trio.open_nursery() as nursery:
            for node in nodes:
                nursery.start_soon(probe, node, limiter)

    try:
        trio.run(probe_all)
    except* KeyboardInterrupt:
        raise KeyboardInterrupt from None  # `main` does not expect it in a group
    return [text for text in findings.values() if text]


async def _probe(node: Node, cluster_name: str) -> str:
    """Returns an empty string if the probe finds no sign of the node."""
    endpoint, subject = parse_endpoint(node.endpoint, 0), node.name or node.node
    try:
        with trio.fail_after(TIMEOUT_S):
            stream = await trio.open_tcp_stream(endpoint.host, endpoint.port)
    except OSError, UnicodeError, trio.TooSlowError:
        return ""
    async with stream:
        try:
            with trio.fail_after(TIMEOUT_S):
                found = await _ask_for_id(stream, cluster_name)
        except trio.TooSlowError:
            return (
                f"{subject} at {endpoint} accepts connections but does not answer, so it may be"
                " busy or frozen."
            )
    return f"{subject} at {endpoint} is running." if found == node.node else ""


async def _ask_for_id(stream: trio.SocketStream, cluster_name: str) -> NodeId | None:
    """Returns None if the other side refuses or closes, as a node that uses TLS does."""
    rng = Random()
    own = PeerIdentity(cluster_name, NodeId(new_id(rng)), first_generation(rng), _OWN_ENDPOINT)
    handshake = Handshake(own, b"", is_outgoing=True, challenge=os.urandom(CHALLENGE_BYTES))
    with suppress(trio.BrokenResourceError):
        await stream.send_all(handshake.take())
        async for data in stream:
            handshake.receive(bytes(data))
            if handshake.peer is not None or handshake.refusal is not None:
                break
    return None if handshake.peer is None else handshake.peer.node
