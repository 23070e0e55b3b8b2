"""Closes the connections of a stopping server without losing replies.

A closed socket answers unread or further input with a reset, which discards its unsent output. A
client with a pipeline would lose the replies to commands that were executed. So a connection stays
open until the kernel has sent its output, and its input is discarded meanwhile. Output that was
sent but lost in the network can still be lost in a reset.
"""

from typing import Final

from meridian_resp.server.io import READABLE, Io
from meridian_resp.session.session import Connection

#: A client that neither reads nor sends for this long is closed. If it stays silent, the kernel
#: still sends the rest, even after the process has ended.
_STALL_S: Final = 1.0
_READ_BYTES: Final = 1 << 20


class Lingering:
    """The connections of ended sessions that are not closed yet."""

    def __init__(self, io: Io) -> None:
        self._io = io
        #: For each connection, its unsent bytes and the time at which its client was last active.
        self.connections: dict[Connection, tuple[int, float]] = {}

    def add(self, connection: Connection) -> None:
        self._io.register(connection.fileno(), READABLE)  # input causes a tick
        self.connections[connection] = 0, self._io.monotonic()

    def close_finished(self) -> None:
        """Closes the connections whose output is sent, or whose client has stalled or left."""
        now_s = self._io.monotonic()
        for connection, (before, active_s) in list(self.connections.items()):
            unsent = self._io.unsent_bytes(connection.fileno())
            try:
                if unsent and (_discard_input(connection) or unsent != before):
                    active_s = now_s
            except EOFError, OSError:
                unsent = 0
            if unsent and now_s - active_s < _STALL_S:
                self.connections[connection] = unsent, active_s
            else:
                self._close(connection)

    def close_all(self) -> None:
        for connection in list(self.connections):
            self._close(connection)

    def _close(self, connection: Connection) -> None:
        del self.connections[connection]
        self._io.unregister(connection.fileno())
        connection.close()


def _discard_input(connection: Connection) -> bool:
    """Returns whether there was input. Raises EOFError at its end, and OSError."""
    try:
        if not connection.recv(_READ_BYTES):
            raise EOFError
    except BlockingIOError:
        return False
    return True
