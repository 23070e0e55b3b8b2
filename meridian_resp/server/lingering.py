"""Closes the connections of a stopping server without losing replies.

A closed socket answers unread or further input with a reset, which discards its unsent output. A
client with a pipeline would lose the replies to commands that were executed.
"""

from __future__ import annotations

import fcntl
from contextlib import closing, suppress
from typing import Final

import trio

from meridian_resp.session.session import Connection

#: From linux/sockios.h. Unlike SIOCOUTQ, it does not count bytes that a dead client has left
#: unacknowledged.
_SIOCOUTQNSD: Final = 0x894B
_POLL_S: Final = 0.01
_READ_BYTES: Final = 1 << 16


async def close_when_sent(connection: Connection) -> None:
    """Discards input until the kernel has sent all output. Also closes if it is cancelled."""
    # The request fails for a Unix socket, whose output is already with the client.
    with closing(connection), suppress(OSError):
        while any(fcntl.ioctl(connection.fileno(), _SIOCOUTQNSD, bytes(4))):
            with trio.move_on_after(_POLL_S):
                await trio.lowlevel.wait_readable(connection.fileno())
            with suppress(BlockingIOError):
                if not connection.recv(_READ_BYTES):
                    return  # no more input, so no reset
