"""Sends arbitrary messages to the gossip port of a real node, under any id."""

import socket
from random import Random

from cluster.identity import Endpoint, Generation, NodeId
from cluster.transport.handshake import Handshake
from cluster.transport.hello import CHALLENGE_BYTES, PeerIdentity
from cluster.transport.link_core import LinkCore
from cluster.transport.messages import PeerMessage
from cluster.transport.seal import Sealer, seal_key

_TIMEOUT_S = 20.0


class Visitor:
    """One process that has made a link to a node, and can send it datagrams."""

    def __init__(self, port: int, node: NodeId, start: int, rng: Random) -> None:
        generation = Generation(1 + rng.getrandbits(8), start)
        name, secret = "meridian", b""
        identity = PeerIdentity(name, node, generation, Endpoint("127.0.0.1", 1))
        challenge = rng.randbytes(CHALLENGE_BYTES)
        handshake = Handshake(identity, secret, is_outgoing=True, challenge=challenge)
        self._core = LinkCore(handshake, tls=None, queue_bytes_max=1 << 26)
        self._target = ("127.0.0.1", port)
        self._link = socket.create_connection(self._target, _TIMEOUT_S)
        self._datagrams = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
        self._sealer = Sealer(seal_key(name, secret), node, generation)
        while not self._core.is_up:
            self._link.sendall(self._core.take(1 << 20))
            data = self._link.recv(1 << 16)
            assert data, "the node closed the link"
            self._core.receive(data)
            assert not self._core.failure, (self._core.failure, self._core.detail)

    def send(self, message: PeerMessage) -> None:
        """Send a message over the link."""
        assert self._core.queue(message)
        while data := self._core.take(1 << 20):
            self._link.sendall(data)

    def send_packet(self, payload: bytes) -> None:
        """Send a membership packet as a datagram."""
        self._datagrams.sendto(self._sealer.seal(payload), self._target)

    def close(self) -> None:
        self._link.close()
        self._datagrams.close()
