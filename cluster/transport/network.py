"""Listening, accepting and dialling on TCP.

Links carry many small messages, so Nagle's algorithm is off. TCP keepalive is on, so the kernel
detects a dead peer even while this process is busy.
"""

import errno
import logging
import os
import socket
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from cluster.transport.options import TransportOptions
from cluster.transport.poller import READABLE, Connection, PeerListener, Poller

_KEEPALIVE_IDLE_S = 10
_KEEPALIVE_INTERVAL_S = 5
_KEEPALIVE_PROBES = 3
#: An option of Linux 6.15 that the module `socket` lacks.
_TCP_RTO_MAX_MS = 44
#: The longest delay between retransmissions. The delay doubles during an outage, so without a
#: limit, a link stays silent long after the outage has ended.
_RETRANSMISSION_MAX_MS = 2000
#: The limit makes TCP use up its retries sooner. With fewer retries than this, it would end a link
#: before `silence_s`. The default is 15, which lasts for 27 s.
_RETRIES_MIN = 12
_RETRIES_FILE = Path("/proc/sys/net/ipv4/tcp_retries2")
#: Addresses reserved for documentation, which use the default route.
_ANYWHERE, _ANYWHERE_IPV6 = "192.0.2.1", "2001:db8::1"
_ANY_PORT = 9
_IN_PROGRESS = frozenset({0, errno.EINPROGRESS, errno.EWOULDBLOCK})

logger = logging.getLogger(__name__)


def is_numeric(host: str) -> bool:
    """Returns whether a host is an IP address."""
    for family in (socket.AF_INET, socket.AF_INET6):
        try:
            socket.inet_pton(family, host)
        except OSError, ValueError:  # ValueError: a name with a zero byte
            continue
        return True
    return False


class NumericNames:
    """`Names` without a resolver: only IP addresses are found."""

    def find(self, host: str) -> tuple[str, ...]:
        return (host,) if is_numeric(host) else ()


class SocketNetwork:
    """`Network` on TCP. `bind_address` is the optional source address of its connections."""

    def __init__(self, bind_address: str | None = None) -> None:
        self._bind_address = bind_address

    def dial(self, address: str, port: int) -> Connection:
        dialling = socket.socket(family_of(address), socket.SOCK_STREAM)
        try:
            dialling.setblocking(False)
            _tune(dialling)
            if self._bind_address is not None and family_of(self._bind_address) == dialling.family:
                dialling.bind((self._bind_address, 0))
            code = dialling.connect_ex((address, port))
            if code not in _IN_PROGRESS:
                raise OSError(code, os.strerror(code))
        except BaseException:
            dialling.close()
            raise
        return dialling

    def dial_failure(self, connection: Connection) -> str:
        assert isinstance(connection, socket.socket), "dialled by another network"
        code = connection.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)
        return os.strerror(code) if code else ""

    def has_address(self, address: str) -> bool | None:
        try:
            with socket.socket(family_of(address), socket.SOCK_DGRAM) as probe:
                probe.bind((address, 0))
        except OSError as error:
            return False if error.errno == errno.EADDRNOTAVAIL else None
        return True


class SocketListener:
    """`PeerListener` on TCP."""

    def __init__(self, listening: socket.socket) -> None:
        self._socket = listening

    def fileno(self) -> int:
        return self._socket.fileno()

    @property
    def port(self) -> int:
        port: int = self._socket.getsockname()[1]
        return port

    def accept(self) -> tuple[Connection, str, str]:
        connection, peer = self._socket.accept()
        connection.setblocking(False)
        _tune(connection)
        return connection, address_text(peer), address_text(connection.getsockname())

    def close(self) -> None:
        self._socket.close()


def listen(address: str, port: int, *, backlog: int = 128) -> SocketListener:
    """Listens on an IP address. With port 0, the kernel chooses. Raises OSError."""
    listening = socket.socket(family_of(address), socket.SOCK_STREAM)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if listening.family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listening.bind((address, port))
        listening.listen(backlog)
        listening.setblocking(False)
    except BaseException:
        listening.close()
        raise
    return SocketListener(listening)


def family_of(address: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in address else socket.AF_INET


def own_address_towards(peers: Iterable[str], family: socket.AddressFamily) -> str:
    """Returns the local address of the route to the first reachable peer.

    Peers are numeric addresses; those of another family are skipped. Without any, this is the
    address of the default route, or else the loopback address. Nothing is sent.
    """
    is_ipv6 = family == socket.AF_INET6
    for address in (*peers, _ANYWHERE_IPV6 if is_ipv6 else _ANYWHERE):
        if family_of(address) != family:
            continue
        try:
            with socket.socket(family, socket.SOCK_DGRAM) as probe:
                probe.connect((address, _ANY_PORT))
                return str(probe.getsockname()[0])
        except OSError:
            continue  # no route, or no free descriptor
    return "::1" if is_ipv6 else "127.0.0.1"


def address_text(address: tuple[str, int] | tuple[str, int, int, int]) -> str:
    """Returns `address:port`, with brackets around an IPv6 address."""
    host, port = address[0], address[1]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


class Acceptor:
    """Accepts peer connections, a bounded number per tick. Pauses after an accept error.

    Attributes:
        number: the descriptor of the listening socket.
        is_paused: the listener is not polled until `resume`.
    """

    def __init__(self, listener: PeerListener, poller: Poller, options: TransportOptions) -> None:
        self._listener = listener
        self._poller = poller
        self._accepts_max = options.accepts_max
        self.number = listener.fileno()
        self.is_paused = False
        poller.register(self.number, READABLE)

    def accept(self) -> list[tuple[Connection, str]]:
        """Returns new connections with their addresses.

        An error usually means too many open files. It would recur immediately, hence the pause.
        """
        accepted: list[tuple[Connection, str]] = []
        try:
            while len(accepted) < self._accepts_max:
                connection, address, _ = self._listener.accept()
                accepted.append((connection, address))
        except BlockingIOError, ConnectionAbortedError:
            pass  # the backlog is empty, or only this connection has failed
        except OSError as failure:
            logger.warning("A peer's connection could not be accepted: %s", failure)
            self._poller.modify(self.number, 0)
            self.is_paused = True
        return accepted

    def resume(self) -> None:
        if self.is_paused:
            self.is_paused = False
            self._poller.modify(self.number, READABLE)

    def close(self) -> None:
        self._poller.unregister(self.number)
        self._listener.close()


def _tune(connection: socket.socket) -> None:
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, _KEEPALIVE_IDLE_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, _KEEPALIVE_INTERVAL_S)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, _KEEPALIVE_PROBES)
    with suppress(OSError, ValueError):  # an older kernel, or no such file
        if int(_RETRIES_FILE.read_text()) >= _RETRIES_MIN:
            connection.setsockopt(socket.IPPROTO_TCP, _TCP_RTO_MAX_MS, _RETRANSMISSION_MAX_MS)


def listen_failure(
    failure: OSError, place: str, *, port_option: str, address_option: str
) -> OSError:
    """An error that names the place, such as `on 127.0.0.1 port 80`, and the option to change."""
    reason = failure.strerror or str(failure)
    if failure.errno in (errno.EADDRINUSE, errno.EACCES):
        advice = f"choose another port with {port_option}"
    else:
        advice = f"choose an address of this machine with {address_option}"
    return OSError(f"can't listen {place}: {reason}; {advice}")
