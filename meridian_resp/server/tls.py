"""TLS for clients, behind the reactor's `Connection` and `Listener`.

The reactor waits only for socket events, so this layer hides no data from it:

* `recv` returns all plaintext that has arrived. Only an incomplete record stays buffered, and its
  rest makes the socket readable.
* `send` counts plaintext as sent only when the socket has accepted all of its ciphertext. Until
  then the reply stays in the session's queue, where the limits on output apply.
* The handshake reads nothing behind its last record, so the first command stays in the socket.

OpenSSL works on memory buffers. On a socket, one call could run for as long as a client sends
records without data.
"""

import contextlib
import errno
import logging
import socket
import ssl
from collections.abc import Callable, Sequence
from typing import Final

import attrs

from cluster.transport.tls import TlsSession
from meridian_resp.server.io import READABLE, WRITABLE, SocketListener, SystemIo

logger = logging.getLogger(__name__)

HANDSHAKE_TIMEOUT_S: Final = 10.0
#: Unfinished handshakes. A peer can make OpenSSL allocate about 200 KB for each.
HANDSHAKES_MAX: Final = 2048
#: Handshakes beyond `maxclients`, so that these clients get the error message.
HANDSHAKES_SPARE: Final = 16
#: Time for handshakes in a tick. The last step may exceed it by one signature.
_TURN_S: Final = 0.001
_ACCEPTS_PER_STEP: Final = 32
_READS_PER_STEP: Final = 16
_HEADER_BYTES: Final = 5
#: Plaintext that is encrypted at once. OpenSSL's buffer keeps this size until the client leaves.
_PIECE_BYTES: Final = 1 << 16
#: A peer can provoke alerts without reading them.
_UNSENT_BYTES_MAX: Final = 2 * _PIECE_BYTES


class TlsConnection:
    """The server's side of a TLS connection. Implements `Connection` after the handshake.

    Args:
        read_bytes: the most ciphertext that `recv` reads.
    """

    def __init__(self, channel: socket.socket, context: ssl.SSLContext, read_bytes: int) -> None:
        self._socket = channel
        self._tls = TlsSession(context)
        self._read_bytes = read_bytes
        self._unsent = b""
        #: Length of the plaintext that is encrypted in `_unsent`.
        self._unsent_plain_bytes = 0
        # During the handshake: the incomplete header of a record, or the missing rest of its body.
        self._header = b""
        self._body_bytes = 0

    def fileno(self) -> int:
        return self._socket.fileno()

    def shake_hands(self) -> int:
        """Continues the handshake; returns the socket event to wait for, or 0 when it is done.

        Raises:
            OSError: the handshake has failed.
        """
        tls = self._tls
        for _ in range(_READS_PER_STEP):
            if self._unsent or tls.is_established:
                break
            try:
                tls.receive(self._read_record_part())
            except BlockingIOError:
                break
            self._unsent = tls.take()
            self._check()
        if self._unsent and not self._flush():
            return WRITABLE
        return 0 if tls.is_established else READABLE

    def _read_record_part(self) -> bytes:
        data = self._socket.recv(self._body_bytes or _HEADER_BYTES - len(self._header))
        if not data:
            raise OSError(errno.ECONNRESET, "the client closed the connection")
        if self._body_bytes:
            self._body_bytes -= len(data)
        else:
            self._header += data
            if len(self._header) == _HEADER_BYTES:
                self._header, self._body_bytes = b"", int.from_bytes(self._header[3:])
        return data

    def recv(self, size: int, /) -> bytes:
        """See `Connection.recv`, but the result may be longer than `size`."""
        tls = self._tls
        data = self._socket.recv(self._read_bytes)
        plain = tls.receive(data)
        if tls.has_output:
            self._unsent += tls.take()
            if len(self._unsent) > _UNSENT_BYTES_MAX:
                tls.failure = "too many alerts"
        if tls.is_ended or tls.failure:
            # Keeps the socket readable, because the reactor expects the end to be reported again.
            with contextlib.suppress(OSError):
                self._socket.shutdown(socket.SHUT_RD)
            self._check()
        elif data and not plain:
            raise BlockingIOError
        return plain

    def send(self, data: bytes | memoryview, /) -> int:
        """See `Connection.send`. The next call must begin with all bytes that were not sent."""
        tls, sent = self._tls, 0
        while sent < len(data):
            if not self._unsent_plain_bytes:
                piece = data[sent : sent + _PIECE_BYTES]
                tls.send(piece)
                self._check()
                self._unsent += tls.take()
                self._unsent_plain_bytes = len(piece)
            if not self._flush():
                break
            sent += self._unsent_plain_bytes
            self._unsent_plain_bytes = 0
        assert sent <= len(data), "unsent replies are never dropped"
        if not sent:
            raise BlockingIOError
        return sent

    def close(self) -> None:
        """Sends the closing alert if it fits into the socket buffer, and closes the socket."""
        self._tls.close()
        self._unsent += self._tls.take()
        with contextlib.suppress(OSError):
            self._flush()
        self._socket.close()

    def _flush(self) -> bool:
        """Returns whether the socket has accepted all ciphertext."""
        try:
            self._unsent = self._unsent[self._socket.send(self._unsent) :]
        except BlockingIOError:
            return False
        return not self._unsent

    def _check(self) -> None:
        if self._tls.failure:
            raise OSError(errno.EPROTO, f"TLS: {self._tls.failure}")


@attrs.frozen
class _Handshake:
    connection: TlsConnection
    peer: str
    own: str
    started_s: float


class TlsListener:
    """A `Listener` that returns connections after their handshakes.

    Its sockets have their own epoll instance, which is one descriptor for the reactor. So any
    number of handshakes gets one turn per tick. If there are too many, the oldest is closed.

    Args:
        wrap: starts TLS on an accepted socket.
        free_places: returns how many more clients `maxclients` allows.
    """

    def __init__(
        self,
        listeners: Sequence[SocketListener],
        wrap: Callable[[socket.socket], TlsConnection],
        *,
        free_places: Callable[[], int],
        monotonic: Callable[[], float],
    ) -> None:
        self._io = SystemIo()
        self._listeners = {listener.fileno(): listener for listener in listeners}
        self._wrap = wrap
        self._free_places = free_places
        self._monotonic = monotonic
        #: By descriptor, oldest first.
        self._handshakes: dict[int, _Handshake] = {}
        #: The end of the current turn, which spans several calls of `accept`.
        self._until_s: float | None = None
        for number in self._listeners:
            self._io.register(number, READABLE)

    def fileno(self) -> int:
        return self._io.fileno()

    def accept(self) -> tuple[TlsConnection, str, str]:
        """Continues handshakes until one is done, none is ready, or the turn is over."""
        if self._until_s is None:
            self._until_s = self._monotonic() + _TURN_S
        # Epoll reports ready sockets in rotation.
        while events := self._io.poll(1):
            number = events[0][0]
            if number in self._listeners:
                self._begin(self._listeners[number])
            elif done := self._continue(number):
                return done.connection, done.peer, done.own
            if self._monotonic() > self._until_s:
                break
        self._until_s = None
        raise BlockingIOError

    def close_stalled(self) -> None:
        """Closes the handshakes that are too old or too many."""
        places = min(max(self._free_places(), 0) + HANDSHAKES_SPARE, HANDSHAKES_MAX)
        overdue_s = self._monotonic() - HANDSHAKE_TIMEOUT_S
        while self._handshakes:
            number, oldest = next(iter(self._handshakes.items()))
            if oldest.started_s < overdue_s:
                self._fail(number, "timeout")
            elif len(self._handshakes) > places:
                self._fail(number, "too many handshakes")
            else:
                return

    def close(self) -> None:
        for number in list(self._handshakes):
            self._fail(number, "the port is closed")
        for listener in self._listeners.values():
            listener.close()
        self._io.close()

    def _begin(self, listener: SocketListener) -> None:
        for _ in range(_ACCEPTS_PER_STEP):
            try:
                channel, peer, own = listener.accept()
            except BlockingIOError:
                return
            handshake = _Handshake(self._wrap(channel), peer, own, self._monotonic())
            self._handshakes[channel.fileno()] = handshake
            self._io.register(channel.fileno(), READABLE)
            self.close_stalled()

    def _continue(self, number: int) -> _Handshake | None:
        """Returns the handshake if it is done."""
        try:
            event = self._handshakes[number].connection.shake_hands()
        except OSError as failure:
            self._fail(number, failure.strerror)
            return None
        if event:
            self._io.modify(number, event)
            return None
        self._io.unregister(number)
        return self._handshakes.pop(number)

    def _fail(self, number: int, reason: str | None) -> None:
        handshake = self._handshakes.pop(number)
        logger.debug("The handshake with %s failed: %s", handshake.peer, reason)
        self._io.unregister(number)
        handshake.connection.close()
