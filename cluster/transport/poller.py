"""The I/O interfaces of links, implemented by real and by simulated sockets.

The reactor's `Io` is a `Poller`, and a non-blocking socket is a `Connection`. So one event loop
serves both links and clients.
"""

import select
from collections.abc import Sequence
from typing import Final, Protocol

READABLE: Final = select.EPOLLIN
WRITABLE: Final = select.EPOLLOUT


class Poller(Protocol):
    """Readiness of sockets, level-triggered."""

    def register(self, number: int, events: int) -> None: ...

    def modify(self, number: int, events: int) -> None: ...

    def unregister(self, number: int) -> None: ...


class Connection(Protocol):
    """The part of a non-blocking stream socket that links use."""

    def fileno(self) -> int: ...

    def recv(self, size: int, /) -> bytes:
        """Returns b"" at the end of the stream. Raises `BlockingIOError` without input."""

    def send(self, data: bytes | memoryview, /) -> int:
        """Returns the number of bytes sent. Raises `BlockingIOError` if the buffer is full."""

    def getsockname(self) -> tuple[str, int] | tuple[str, int, int, int]: ...

    def close(self) -> None: ...


class PeerListener(Protocol):
    def fileno(self) -> int: ...

    def accept(self) -> tuple[Connection, str, str]:
        """Returns (connection, peer address, own address), or raises `BlockingIOError`."""

    def close(self) -> None: ...


class Network(Protocol):
    """Opens connections to other nodes."""

    def dial(self, address: str, port: int) -> Connection:
        """Starts connecting to an IP address. The socket becomes writable on success or failure.

        Raises:
            OSError: there is no route.
        """

    def dial_failure(self, connection: Connection) -> str:
        """Returns why a connection attempt failed; empty if it succeeded."""

    def has_address(self, address: str) -> bool | None:
        """Returns whether this machine has an IP address; None if that is unknown."""


class Names(Protocol):
    """Resolves host names."""

    def find(self, host: str) -> Sequence[str] | None:
        """Returns a host's addresses, possibly none; None while the lookup is pending."""
