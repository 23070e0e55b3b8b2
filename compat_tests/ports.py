"""Ports for the servers of tests that run in parallel.

A port chosen by the kernel could go to another test, or to an outgoing connection, before the
server binds it or while it restarts. So each process reserves blocks below the ephemeral range.
"""

import socket
from collections.abc import Iterator

_BLOCK = 200


def free_port() -> int:
    """Returns a port that is free for TCP and UDP, and that no other test will get."""
    return next(port for port in _PORTS if _is_free(port))


def free_port_range(count: int) -> int:
    """Returns the first of several consecutive free ports."""
    while True:
        ports = [free_port() for _ in range(count)]
        if ports[-1] - ports[0] == count - 1:
            return ports[0]


def _reserved_ports() -> Iterator[int]:
    for first in range(20_000, 32_000, _BLOCK):
        with socket.socket() as lock:
            try:
                lock.bind(("127.0.0.1", first))
            except OSError:
                continue
            lock.detach()  # the first port of the block stays bound until the process ends
        yield from range(first + 1, first + _BLOCK)


def _is_free(port: int) -> bool:
    try:
        for kind in (socket.SOCK_STREAM, socket.SOCK_DGRAM):
            with socket.socket(type=kind) as probe:
                probe.bind(("", port))
    except OSError:
        return False
    return True


_PORTS = _reserved_ports()
