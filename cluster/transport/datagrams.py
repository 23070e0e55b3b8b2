"""Sends and receives authenticated UDP datagrams for gossip.

Sending never blocks. A datagram is dropped and counted if the socket buffer is full or its host is
not resolved yet. Invalid datagrams are counted by reason and get no reply.
"""

import logging
import socket
from collections.abc import Callable, Sequence
from contextlib import suppress

import trio

from cluster.identity import Endpoint
from cluster.transport.hello import PeerIdentity
from cluster.transport.messages import WireError
from cluster.transport.network import NumericNames, family_of
from cluster.transport.options import TransportOptions
from cluster.transport.poller import Names
from cluster.transport.seal import Opened, Opener, Sealer, seal_key
from cluster.transport.statistics import DatagramStatistics, Refusals

logger = logging.getLogger(__name__)

#: The size limit of UDP.
_DATAGRAM_BYTES_MAX = 1 << 16
_OTHER_FAMILY = (
    "Node %s has no IPv%d address, so this node cannot gossip with it. Set gossip-bind so that all"
    " nodes use IPv4, or all use IPv6"
)


def bind_datagrams(address: str, port: int) -> socket.socket:
    """Returns a non-blocking UDP socket bound to an IP address. Raises OSError."""
    bound = socket.socket(family_of(address), socket.SOCK_DGRAM)
    try:
        if bound.family == socket.AF_INET6:
            bound.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        bound.bind((address, port))
        bound.setblocking(False)
    except BaseException:
        bound.close()
        raise
    return bound


class Datagrams:
    """Owns the non-blocking UDP socket `bound`. Without `names`, it resolves no host names."""

    def __init__(
        self,
        bound: socket.socket,
        identity: PeerIdentity,
        options: TransportOptions,
        *,
        secret: bytes,
        monotonic: Callable[[], float],
        names: Names | None = None,
    ) -> None:
        options.validate()
        self._key = seal_key(identity.cluster_name, secret)
        self._socket = bound
        self._options = options
        self._monotonic = monotonic
        self._names: Names = NumericNames() if names is None else names
        self._sealer = Sealer(self._key, identity.node, identity.generation)
        self._opener = Opener(self._key, identity.node)
        self._refusals = Refusals(options.log_interval_s)
        self._unreachable = Refusals(options.log_interval_s)
        self._sent = self._received = self._bytes_out = self._bytes_in = self._dropped = 0

    def renew(self, identity: PeerIdentity) -> None:
        """Switches to another node id or generation."""
        self._sealer = Sealer(self._key, identity.node, identity.generation)
        self._opener = Opener(self._key, identity.node)

    def send(self, endpoint: Endpoint, payload: bytes) -> bool:
        """Sends a payload immediately; returns False if it was dropped."""
        addresses = self._names.find(endpoint.host)
        if not addresses:
            self._dropped += 1
            return False
        address = self._choose(addresses)
        if address is None:
            self._dropped += 1
            if self._unreachable.count("family", self._monotonic()):
                version = 6 if self._socket.family == socket.AF_INET6 else 4
                logger.warning(_OTHER_FAMILY, endpoint, version)
            return False
        try:
            self._transmit(address, endpoint.port, payload)
        except OSError as failure:
            # A full buffer, no route, or an ICMP error for an earlier datagram.
            logger.debug("A datagram to %s was dropped: %s", endpoint, failure)
            self._dropped += 1
            return False
        return True

    def send_quietly(self, addresses: Sequence[str], port: int, payload: bytes) -> None:
        """Like `send`, but resolves no name and logs nothing, so a signal handler may call it."""
        if address := self._choose(addresses):
            with suppress(OSError):
                self._transmit(address, port, payload)

    def _choose(self, addresses: Sequence[str]) -> str | None:
        is_ipv6 = self._socket.family == socket.AF_INET6
        return next((one for one in addresses if (":" in one) == is_ipv6), None)

    def _transmit(self, address: str, port: int, payload: bytes) -> None:
        self._bytes_out += self._socket.sendto(self._sealer.seal(payload), (address, port))
        self._sent += 1

    async def receive(self) -> list[tuple[Endpoint, Opened]]:
        """Waits for datagrams. Returns the valid ones, with their sources, and counts the rest."""
        await trio.lowlevel.wait_readable(self._socket)
        received = []
        for _ in range(self._options.receives_max):
            try:
                data, address = self._socket.recvfrom(_DATAGRAM_BYTES_MAX)
            except BlockingIOError:
                break
            except OSError as failure:  # caused by a datagram that was sent earlier
                logger.debug("Receiving a datagram failed: %s", failure)
                continue
            source = Endpoint(address[0], address[1])
            if (opened := self.open(source, data)) is not None:
                received.append((source, opened))
        return received

    def open(self, source: Endpoint, data: bytes) -> Opened | None:
        """Authenticates and counts one datagram."""
        self._bytes_in += len(data)
        try:
            opened = self._opener.open(data)
        except WireError as refusal:
            self._refusals.report(f"Datagram from {source}", refusal.reason, "", self._monotonic())
            return None
        self._received += 1
        return opened

    def statistics(self) -> DatagramStatistics:
        return DatagramStatistics(
            sent=self._sent,
            received=self._received,
            bytes_out=self._bytes_out,
            bytes_in=self._bytes_in,
            dropped=self._dropped,
            refused=self._refusals.counts(),
        )

    def close(self) -> None:
        self._socket.close()
