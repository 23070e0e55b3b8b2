"""Datagrams between nodes: sealed, counted, and read in a task of their own.

Gossip is small and may be lost, so sending never waits: what the kernel does not take, or has no
address yet, is dropped and counted. What arrives is opened (`transport.seal`); what can't
be opened is counted by reason and logged once a minute, and nobody is answered.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable

import trio

from cluster.identity import Endpoint
from cluster.transport.hello import PeerIdentity
from cluster.transport.messages import WireError
from cluster.transport.network import NumericNames, family_of
from cluster.transport.options import TransportOptions
from cluster.transport.poller import Names
from cluster.transport.refusals import Refusals
from cluster.transport.seal import Opened, Opener, Sealer, seal_key
from cluster.transport.statistics import DatagramStatistics

logger = logging.getLogger(__name__)

#: No datagram of UDP is longer.
_DATAGRAM_BYTES_MAX = 1 << 16


def bind_datagrams(address: str, port: int) -> socket.socket:
    """Return a non-blocking UDP socket bound to a numeric address. Raises OSError."""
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
    """The datagrams of one node; owns its socket.

    Args:
        bound: a non-blocking UDP socket.
        monotonic: seconds of a clock that never goes back, for the log.
        names: finds addresses of hosts that are names; by default there are none.
    """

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
        self._sent = self._received = self._bytes_out = self._bytes_in = self._dropped = 0

    def renew(self, identity: PeerIdentity) -> None:
        """Go on as this node, which may be another one, or another life of it."""
        self._sealer = Sealer(self._key, identity.node, identity.generation)
        self._opener = Opener(self._key, identity.node)

    def send(self, endpoint: Endpoint, payload: bytes) -> bool:
        """Send a payload at once; False: it is dropped."""
        addresses = self._names.find(endpoint.host)
        if not addresses:
            self._dropped += 1
            return False
        sealed = self._sealer.seal(payload)
        try:
            self._socket.sendto(sealed, (addresses[0], endpoint.port))
        except OSError as failure:
            # Full buffers, no route, or the port unreachable that an earlier one met.
            logger.debug("A datagram to %s was dropped: %s", endpoint, failure)
            self._dropped += 1
            return False
        self._sent += 1
        self._bytes_out += len(sealed)
        return True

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
            self._refuse(source, refusal.reason)
            return None
        self._received += 1
        return opened

    def _refuse(self, source: Endpoint, reason: str) -> None:
        count = self._refusals.count(reason, self._monotonic())
        if count:
            said = "Datagram from %s refused: %s; %d since this was last said"
            logger.warning(said, source, reason, count)

    def statistics(self) -> DatagramStatistics:
        """Return the counters since the start."""
        return DatagramStatistics(
            sent=self._sent,
            received=self._received,
            bytes_out=self._bytes_out,
            bytes_in=self._bytes_in,
            dropped=self._dropped,
            refused=self._refusals.counts(),
        )

    def close(self) -> None:
        """Close the socket."""
        self._socket.close()
