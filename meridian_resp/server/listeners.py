"""Accepts client connections, and pauses listeners after an error."""

import logging
from typing import Final

from meridian_resp.server.io import READABLE, Io, Listener
from meridian_resp.server.sessions import Sessions
from meridian_resp.server.tls import TlsListener

logger = logging.getLogger(__name__)

#: Maximum number of connections that a listener accepts per tick.
ACCEPTS_PER_TICK: Final = 64


class Listeners:
    """The listening sockets of a reactor."""

    def __init__(self, io: Io, sessions: Sessions) -> None:
        self._io = io
        self._sessions = sessions
        self._by_number: dict[int, Listener] = {}
        self._resting: list[Listener] = []

    def add(self, listener: Listener) -> None:
        """Starts accepting connections."""
        self._by_number[listener.fileno()] = listener
        self._io.register(listener.fileno(), READABLE)

    def remove(self, listener: Listener) -> None:
        """Closes a listener. Its connections remain open."""
        del self._by_number[listener.fileno()]
        self._io.unregister(listener.fileno())
        listener.close()

    def remove_all(self) -> None:
        """Closes all listeners."""
        for number, listener in self._by_number.items():
            self._io.unregister(number)
            listener.close()
        self._by_number.clear()

    def pause(self) -> None:
        """Leaves new connections in the backlog until `resume` is called."""
        for number in self._by_number:
            self._io.modify(number, 0)

    def resume(self) -> None:
        for number in self._by_number:
            self._io.modify(number, READABLE)

    def accept(self, number: int, now_s: float) -> None:
        """Accepts connections on a ready descriptor. Does nothing if its listener is closed."""
        listener = self._by_number.get(number)
        if listener is None:
            return
        for _ in range(ACCEPTS_PER_TICK):
            try:
                connection, peer, own = listener.accept()
            except BlockingIOError, ConnectionAbortedError:  # any peer can cause the latter
                return
            except OSError as failure:
                # Usually there are too many open files. The socket stays ready, so the listener is
                # paused until `accept_again`.
                logger.warning("A connection could not be accepted: %s", failure)
                self._io.modify(listener.fileno(), 0)
                self._resting.append(listener)
                return
            session = self._sessions.add(connection, peer, own, now_s)
            if session is not None:
                self._io.register(session.fd, READABLE)
                # The client may have taken a place that a TLS handshake was using.
                self.close_stalled()

    def accept_again(self) -> None:
        """Resumes listeners that were paused after an error; called once a second."""
        resting, self._resting = self._resting, []
        for listener in resting:
            if listener.fileno() in self._by_number:
                self._io.modify(listener.fileno(), READABLE)

    def close_stalled(self) -> None:
        """Closes TLS handshakes that are too old or too many; called at least once a second."""
        for listener in self._by_number.values():
            if isinstance(listener, TlsListener):
                listener.close_stalled()
