"""The reactor's interface to the operating system: socket events, clocks and listening sockets.

The reactor uses the operating system only through `Io`, so that tests can replace the network and
the clock. Connections have the small `Connection` protocol of `session.py`, which a non-blocking
`socket.socket` implements.
"""

import errno
import fcntl
import os
import resource
import select
import socket
import sys
import termios
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Final, Protocol

import trio

from meridian_resp.session.session import Connection

READABLE: Final = select.EPOLLIN
WRITABLE: Final = select.EPOLLOUT
HANGUP: Final = select.EPOLLHUP | select.EPOLLERR
#: The client has closed its sending side. Used for sockets that are not read.
PEER_CLOSED: Final = select.EPOLLRDHUP
#: Maximum number of ready sockets per tick. Replies are sent at the end of a tick, so with fifty
#: clients, two smaller ticks have a lower latency than one (p99 lower by a fifth, 2026-11-22).
EVENTS_MAX: Final = 32
#: Maximum number of ready sockets after a tick with writes, which takes longer because of the log.
#: With fifty clients, SET has a p99 of 0.79 ms and takes 12.2 us of CPU; with a limit of 32, 0.85
#: ms and 11.6 us (2026-11-30). For reads, lower values have no advantage.
WRITING_EVENTS_MAX: Final = 20
#: Maximum of TCP_KEEPIDLE on Linux.
_KEEPALIVE_MAX_S: Final = 32767
#: From linux/sockios.h. Unlike SIOCOUTQ, it does not count bytes that a dead client has left
#: unacknowledged.
_SIOCOUTQNSD: Final = 0x894B


class Listener(Protocol):
    """A listening socket."""

    def fileno(self) -> int:
        """Returns the file descriptor."""

    def accept(self) -> tuple[Connection, str, str]:
        """Returns (connection, peer address, local address), or raises `BlockingIOError`."""

    def close(self) -> None: ...


class Io(Protocol):
    """Level-triggered socket events, the two clocks and the limit of open files."""

    def monotonic(self) -> float:
        """Returns the monotonic time in seconds."""

    def wall_ms(self) -> int:
        """Returns the Unix time in milliseconds."""

    def open_files_max(self) -> int:
        """Returns the current limit, which an operator may change with prlimit."""

    def register(self, number: int, events: int) -> None:
        """Starts reporting these events of a socket."""

    def modify(self, number: int, events: int) -> None:
        """Changes the reported events of a registered socket."""

    def unregister(self, number: int) -> None:
        """Stops reporting events of a socket."""

    def unsent_bytes(self, number: int) -> int:
        """Returns how much output of a socket the kernel has yet to send."""

    def discard_input(self, number: int) -> None:
        """Drops unread input. Otherwise a close would reset the connection and lose output."""

    def poll(self, most: int = EVENTS_MAX) -> list[tuple[int, int]]:
        """Returns (descriptor, events) of up to `most` ready sockets, without waiting."""

    async def wait(self) -> None:
        """Returns when a socket is ready or `wake` was called. Cancellation loses no events."""

    def wake(self) -> None:
        """Makes the current or next `wait` return."""

    def close(self) -> None: ...


class SystemIo:
    """`Io` with epoll, using Trio to wait."""

    def __init__(self) -> None:
        self._epoll = select.epoll()
        self._wake_number = os.eventfd(0, os.EFD_NONBLOCK | os.EFD_CLOEXEC)
        self._epoll.register(self._wake_number, READABLE)
        self._epoll_number = self._epoll.fileno()
        self._is_woken = False
        self.monotonic = time.perf_counter
        self.register = self._epoll.register
        self.modify = self._epoll.modify

    def fileno(self) -> int:
        """Returns a descriptor that is readable while a socket is ready."""
        return self._epoll_number

    def wall_ms(self) -> int:
        return time.time_ns() // 1_000_000

    def open_files_max(self) -> int:
        return resource.getrlimit(resource.RLIMIT_NOFILE)[0]

    def unregister(self, number: int) -> None:
        """See `Io.unregister`. The socket may already be closed."""
        try:
            self._epoll.unregister(number)
        except OSError, ValueError:
            return

    def unsent_bytes(self, number: int) -> int:
        try:
            return int.from_bytes(fcntl.ioctl(number, _SIOCOUTQNSD, bytes(4)), sys.byteorder)
        except OSError:
            return 0  # a Unix socket, whose output is already with the client

    def discard_input(self, number: int) -> None:
        with suppress(OSError):
            left = int.from_bytes(fcntl.ioctl(number, termios.FIONREAD, bytes(4)), sys.byteorder)
            while left and (data := os.read(number, left)):
                left -= len(data)

    def poll(self, most: int = EVENTS_MAX) -> list[tuple[int, int]]:
        events = self._epoll.poll(0, most)
        if self._is_woken:
            self._is_woken = False
            os.eventfd_read(self._wake_number)
            return [event for event in events if event[0] != self._wake_number]
        return events

    async def wait(self) -> None:
        await trio.lowlevel.wait_readable(self._epoll_number)

    def wake(self) -> None:
        if not self._is_woken:
            self._is_woken = True
            os.eventfd_write(self._wake_number, 1)

    def close(self) -> None:
        # Disables `wake`. The log's last fsync calls it later, when the descriptor may be reused.
        self._is_woken = True
        self._epoll.close()
        os.close(self._wake_number)


class SocketListener:
    """A listening TCP or Unix socket. Sets the options of accepted connections."""

    def __init__(self, listening: socket.socket, *, keepalive_s: Callable[[], int]) -> None:
        self.listening = listening
        self._keepalive_s = keepalive_s

    def fileno(self) -> int:
        return self.listening.fileno()

    def accept(self) -> tuple[socket.socket, str, str]:
        connection, peer = self.listening.accept()
        connection.setblocking(False)
        own = connection.getsockname()
        if isinstance(own, str):  # the path of a Unix socket
            return connection, f"{own}:0", f"{own}:0"
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        keepalive_s = self._keepalive_s()
        if keepalive_s:
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
            keepalive_s = min(keepalive_s, _KEEPALIVE_MAX_S)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, keepalive_s)
            interval = max(keepalive_s // 3, 1)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, interval)
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPCNT, 3)
        return connection, address_text(peer), address_text(own)

    def close(self) -> None:
        self.listening.close()


def address_text(address: tuple[str, int] | tuple[str, int, int, int]) -> str:
    """Returns `ip:port`, with brackets around an IPv6 address, as in CLIENT LIST."""
    host, port = address[0], address[1]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def listen_tcp(
    host: str, port: int, *, backlog: int, keepalive_s: Callable[[], int]
) -> SocketListener:
    """Listens on one address. `keepalive_s` is called for each connection. Raises OSError."""
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    listening = socket.socket(family, socket.SOCK_STREAM)
    try:
        listening.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listening.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listening.bind((host, port))
        listening.listen(backlog)
        listening.setblocking(False)
    except BaseException:
        listening.close()
        raise
    return SocketListener(listening, keepalive_s=keepalive_s)


def listen_unix(path: str, *, mode: int, backlog: int) -> SocketListener:
    """Listens on a Unix socket, replacing one that a dead process left behind. Raises OSError."""
    listening = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        if Path(path).is_socket() and _is_abandoned(path):
            os.unlink(path)
        listening.bind(path)
        if mode:
            os.chmod(path, mode)
        listening.listen(backlog)
        listening.setblocking(False)
    except BaseException:
        listening.close()
        raise
    return SocketListener(listening, keepalive_s=lambda: 0)


def _is_abandoned(path: str) -> bool:
    """Whether a Unix socket has no listener, or belongs to another user and cannot be tested."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.setblocking(False)
        return probe.connect_ex(path) not in (0, errno.EAGAIN)
