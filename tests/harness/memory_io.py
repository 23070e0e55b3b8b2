"""The reactor's `Io` with a network and a clock in memory.

As in a kernel, descriptors are reused lowest first, buffers are bounded, and readiness is
level-triggered and round-robin. Each reading of the clock advances it a little, so that loops with
a time limit end.
"""

import bisect
import errno
from collections import deque
from collections.abc import Callable

import trio

from meridian_resp.server.io import EVENTS_MAX, HANGUP, PEER_CLOSED, READABLE, WRITABLE

#: 2023-11-14, a round number of milliseconds.
START_MS = 1_700_000_000_000
START_S = 1000.0
#: Bytes that the simulated kernel keeps per direction.
BUFFER_BYTES = 64 * 1024
#: Time that passes at each reading of the clock, in seconds.
READING_S = 1e-6
_FIRST_NUMBER = 10


class MemoryConnection:
    """The server's end of a connection; a `Connection`."""

    def __init__(self, io: MemoryIo, number: int, buffer_bytes: int) -> None:
        self.io = io
        self.number = number
        self.buffer_bytes = buffer_bytes
        #: Input in the kernel's buffer, and input that did not fit into it yet.
        self.inbound = bytearray()
        self.waiting = bytearray()
        self.outbound = bytearray()
        #: The part of `outbound` that has reached the client. The kernel has yet to send the rest.
        self.window_bytes = buffer_bytes
        self.is_ended = False
        self.is_reset = False
        self.is_closed = False
        #: Calls of `send`, and sizes of what `recv` gave.
        self.sends = 0
        self.reads: list[int] = []
        #: Tasks of the client that wait for output or for the close.
        self.readers = trio.lowlevel.ParkingLot()

    def fileno(self) -> int:
        return self.number

    def recv(self, size: int, /) -> bytes:
        self._require_open()
        if not self.inbound:
            if self.is_ended:
                return b""
            raise BlockingIOError
        data = bytes(self.inbound[:size])
        del self.inbound[:size]
        self.reads.append(len(data))
        self.flow()
        return data

    def send(self, data: bytes | memoryview, /) -> int:
        """See `Connection.send`; takes what fits."""
        self._require_open()
        self.sends += 1
        room = self.buffer_bytes - len(self.outbound)
        if room <= 0:
            raise BlockingIOError
        taken = bytes(data[:room])
        self.outbound += taken
        if self.readers:
            self.readers.unpark_all()
        return len(taken)

    def close(self) -> None:
        """See `Connection.close`: the descriptor can be reused at once."""
        assert not self.is_closed, "closed twice"
        self.is_closed = True
        self.io.forget(self.number)
        self.readers.unpark_all()

    def flow(self) -> None:
        """Move what the client wants to send into the kernel's buffer."""
        room = self.buffer_bytes - len(self.inbound)
        if room > 0 and self.waiting:
            self.inbound += self.waiting[:room]
            del self.waiting[:room]

    def events(self) -> int:
        """What epoll would report now."""
        events = 0
        if self.inbound or (self.is_ended and not self.waiting):
            events |= READABLE
        if self.is_ended and not self.waiting:
            events |= PEER_CLOSED
        if len(self.outbound) < self.buffer_bytes or self.is_reset:
            events |= WRITABLE
        if self.is_reset:
            events |= HANGUP | READABLE
        return events

    def _require_open(self) -> None:
        assert not self.is_closed, "used after its close"
        if self.is_reset:
            raise ConnectionResetError(errno.ECONNRESET, "Connection reset by peer")


class MemoryClient:
    """The client's end of a connection."""

    def __init__(self, connection: MemoryConnection) -> None:
        self.connection = connection
        self._io = connection.io

    @property
    def is_closed(self) -> bool:
        """Whether the server has closed the connection."""
        return self.connection.is_closed

    def send(self, data: bytes) -> None:
        """Sends bytes. Those that do not fit into the buffer follow automatically."""
        self.connection.waiting += data
        self.connection.flow()
        self._io.notify()

    def take(self, size: int | None = None) -> bytes:
        """Read what has arrived, at most `size` bytes."""
        outbound = self.connection.outbound
        data = bytes(outbound if size is None else outbound[:size])
        del outbound[: len(data)]
        self._io.notify()
        return data

    def end(self) -> None:
        """Close the sending direction: the server reads an end of stream."""
        self.connection.is_ended = True
        self._io.notify()

    def reset(self) -> None:
        """Resets the connection: all further calls of the server on it fail."""
        self.connection.is_reset = True
        self._io.notify()


class MemoryListener:
    """A listening endpoint; a `Listener`."""

    def __init__(self, io: MemoryIo, number: int) -> None:
        self._io = io
        self._number = number
        self.waiting: deque[tuple[MemoryConnection, str]] = deque()
        #: Raised by the next `accept`.
        self.failure: OSError | None = None
        self.is_closed = False

    def fileno(self) -> int:
        return self._number

    def accept(self) -> tuple[MemoryConnection, str, str]:
        """See `Listener.accept`; assigns a descriptor to the connection."""
        if self.failure is not None:
            failure, self.failure = self.failure, None
            raise failure
        if not self.waiting:
            raise BlockingIOError
        connection, peer = self.waiting.popleft()
        connection.number = self._io.take_number(connection)
        return connection, peer, "127.0.0.1:7401"

    def close(self) -> None:
        self.is_closed = True
        self._io.forget(self._number)

    def events(self) -> int:
        """What epoll would report now."""
        return READABLE if self.waiting or self.failure is not None else 0


class MemoryIo:
    """`Io` in memory.

    Attributes:
        now_s: the time, without the advances by `reading_s`. Used if no other clock is given.
        reading_s: seconds by which each call of `monotonic` advances the clock.
    """

    def __init__(self, clock: Callable[[], float] | None = None) -> None:
        self.now_s = START_S
        self.reading_s = READING_S
        self._clock = clock
        self._first_s = self._base_s()
        self._spent_s = 0.0
        self._sockets: dict[int, MemoryConnection | MemoryListener] = {}
        self._interests: dict[int, int] = {}
        self._is_woken = False
        self._last_reported = 0
        self._waiters = trio.lowlevel.ParkingLot()
        self._last_port = 50_000
        self.listener = MemoryListener(self, 0)
        self.listener._number = self.take_number(self.listener)

    # --- the reactor's side ---

    def monotonic(self) -> float:
        self._spent_s += self.reading_s
        return self._base_s() + self._spent_s

    def open_files_max(self) -> int:
        return 1 << 20

    def wall_ms(self) -> int:
        return START_MS + int((self._base_s() - self._first_s) * 1000)

    def _base_s(self) -> float:
        return self.now_s if self._clock is None else START_S + self._clock()

    def register(self, number: int, events: int) -> None:
        assert number in self._sockets, "registered before it was accepted or after its close"
        assert number not in self._interests, "registered twice"
        self._interests[number] = events

    def modify(self, number: int, events: int) -> None:
        assert number in self._interests, "modified but not registered"
        self._interests[number] = events

    def unregister(self, number: int) -> None:
        self._interests.pop(number, None)

    def unsent_bytes(self, number: int) -> int:
        connection = self._sockets[number]
        assert isinstance(connection, MemoryConnection)
        return max(0, len(connection.outbound) - connection.window_bytes)

    def discard_input(self, number: int) -> None:
        connection = self._sockets[number]
        assert isinstance(connection, MemoryConnection)
        connection.inbound.clear()

    def poll(self, most: int = EVENTS_MAX) -> list[tuple[int, int]]:
        """See `Io.poll`; sockets are reported round-robin."""
        self._is_woken = False
        ready = self._ready()
        numbers = [number for number, _ in ready]
        first = bisect.bisect(numbers, self._last_reported)
        reported = (ready[first:] + ready[:first])[:most]
        if reported:
            self._last_reported = reported[-1][0]
        return reported

    def _ready(self) -> list[tuple[int, int]]:
        ready = []
        for number in sorted(self._interests):
            wanted = self._interests[number] | HANGUP
            events = self._sockets[number].events() & wanted
            if events:
                ready.append((number, events))
        return ready

    async def wait(self) -> None:
        await trio.lowlevel.checkpoint()
        while not self._is_woken and not self._ready():
            await self._waiters.park()

    def wake(self) -> None:
        self._is_woken = True
        self.notify()

    def close(self) -> None:
        self._interests.clear()

    # --- the kernel's side ---

    def notify(self) -> None:
        """Wakes the callers of `wait`, because a socket may have become ready."""
        self._waiters.unpark_all()

    def take_number(self, socket: MemoryConnection | MemoryListener) -> int:
        """Assigns the lowest free descriptor to a socket, and returns it."""
        number = _FIRST_NUMBER
        while number in self._sockets:
            number += 1
        self._sockets[number] = socket
        return number

    def forget(self, number: int) -> None:
        """Frees a descriptor."""
        self._sockets.pop(number, None)
        self._interests.pop(number, None)

    def interest(self, client: MemoryClient) -> int:
        """Events that the reactor has asked for on a client's connection."""
        return self._interests[client.connection.number]

    def connect(self, *, peer: str = "", buffer_bytes: int = BUFFER_BYTES) -> MemoryClient:
        """Another client that waits to be accepted."""
        self._last_port += 1
        connection = MemoryConnection(self, -1, buffer_bytes)
        address = peer or f"127.0.0.1:{self._last_port}"
        self.listener.waiting.append((connection, address))
        self.notify()
        return MemoryClient(connection)
