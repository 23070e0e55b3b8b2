"""The messages between the main process and a worker, on a socket pair.

Both ends are the same build, and no other process can reach the sockets. So the messages have no
versions, and settings travel as pickles.
"""

import enum
import pickle
import socket
from collections.abc import Callable, Collection
from typing import Final

import msgspec
import trio

from cluster.slots import SlotSet
from meridian_resp.config.settings import Settings
from storage.wakeup import Wakeup

_LENGTH_BYTES: Final = 8
_READ_BYTES: Final = 1 << 16


class State(enum.Enum):
    #: The directory is open, and the worker answers clients. Some slots may have no leader.
    LISTENING = "listening"
    #: The worker has seen a leader for every slot.
    READY = "ready"
    #: It has left its cluster, and has no keys.
    RETIRED = "retired"
    #: It has left its cluster, but has keys, which it does not serve.
    REMOVED = "removed"
    STOPPING = "stopping"


class Start(msgspec.Struct, tag=True):
    """The first message to a worker. `serial` counts the starts of all workers."""

    version: str
    parent: int
    number: int
    serial: int
    settings: bytes
    addresses: tuple[str, str]
    secret: bytes


class Accept(msgspec.Struct, tag=True):
    """Answers the first report, so it follows all changes made while the worker was starting.

    The worker accepts no client before it. It might otherwise accept an old password.
    """


class Stop(msgspec.Struct, tag=True):
    """Asks a worker to stop. A script that exceeds `busy-reply-threshold` is undone."""


class Report(msgspec.Struct, tag=True):
    """A worker's state, and the id of its cluster if it has one. Repeated as a sign of life."""

    state: State
    cluster: str = ""


class Run(msgspec.Struct, tag=True):
    """A command for all workers. The main process gets it from one and sends it to each.

    Attributes:
        call: the answer has the same number.
        name: the command's full name.
        origin: the value of `call` on the client's worker.
        is_change: it changes settings or users.
        is_first: the receiver is the worker of the client.
    """

    call: int
    name: str
    arguments: list[bytes]
    origin: int
    timeout_s: float
    is_change: bool
    is_first: bool = False


class Result(msgspec.Struct, tag=True):
    """One worker's reply in RESP2.

    Attributes:
        settings: the new ones, from the first worker after a change.
        slots: those whose keys the reply counts; None if it counts no keys.
        slots_wanted: how many slots all workers must lead; 0 if the cluster has other nodes.
        is_estimate: the keys of some of these slots were not counted since a split or repair.
    """

    call: int
    reply: bytes
    settings: bytes = b""
    slots: str | None = None
    slots_wanted: int = 0
    is_estimate: bool = False


class Results(msgspec.Struct, tag=True):
    """The replies to `Run` by worker, and the workers that are down or did not answer in time.

    `is_miscounted`: the replies count the keys of some slot twice or not at all.
    `is_estimate`: the count of some reply is an estimate.
    """

    call: int
    replies: dict[int, bytes]
    down: list[int] = []
    late: list[int] = []
    is_miscounted: bool = False
    is_estimate: bool = False


Message = Start | Accept | Stop | Report | Run | Result | Results
_decode: Final = msgspec.msgpack.Decoder(Message).decode


def is_miscounted(results: Collection[Result]) -> bool:
    """Workers count at different moments, so a partition may move in between."""
    slots = [SlotSet.parse(result.slots) for result in results if result.slots is not None]
    counted = len(SlotSet.union(slots))
    wanted = max([result.slots_wanted for result in results], default=0)
    return counted != sum(map(len, slots)) or wanted not in (0, counted)


def pack_settings(settings: Settings) -> bytes:
    return pickle.dumps(settings.as_configured())


def unpack_settings(data: bytes) -> Settings:
    settings = pickle.loads(data)
    assert isinstance(settings, Settings)
    return settings


def read_start(end: socket.socket) -> Start | None:
    """Blocks until the first message has arrived; returns None if the main process has ended."""
    length = int.from_bytes(end.recv(_LENGTH_BYTES, socket.MSG_WAITALL))
    data = bytearray()
    while len(data) < length and (part := end.recv(length - len(data))):
        data += part
    if not length or len(data) < length:
        return None
    start = _decode(data)
    assert isinstance(start, Start)
    return start


class Channel:
    """One end of the socket pair. Its users limit the number of unanswered messages.

    Its tasks hold no data while they wait, so `flush` and `receive` also work within a tick.
    """

    def __init__(self, end: socket.socket) -> None:
        end.setblocking(False)
        self._end = end
        self._input, self._output = bytearray(), bytearray()
        self._queued = Wakeup()
        self._is_closed = False

    @property
    def is_idle(self) -> bool:
        return not self._output

    def send(self, message: Message) -> None:
        data = msgspec.msgpack.encode(message)
        self._output += len(data).to_bytes(_LENGTH_BYTES) + data
        self._queued.ring()

    def flush(self) -> None:
        """Sends as much as the socket takes."""
        try:
            if self._output:
                del self._output[: self._end.send(self._output)]
        except BlockingIOError:
            pass
        except OSError:  # the other end is closed
            self._output.clear()

    def receive(self, on_message: Callable[[Message], None]) -> None:
        """Reads the socket once, and passes on the complete messages."""
        try:
            data = self._end.recv(_READ_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        self._is_closed |= not data
        self._input += data
        while (end := _end_of_first(self._input)) <= len(self._input):
            message = _decode(self._input[_LENGTH_BYTES:end])
            del self._input[:end]
            on_message(message)

    async def run(self, on_message: Callable[[Message], None]) -> None:
        """Sends and receives messages, in order, until the other end is closed."""
        with self._end:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write)
                while not self._is_closed:
                    await trio.lowlevel.wait_readable(self._end)
                    self.receive(on_message)
                nursery.cancel_scope.cancel()

    async def _write(self) -> None:
        while True:
            self.flush()
            if self._output:
                await trio.lowlevel.wait_writable(self._end)
            else:
                await self._queued.wait()


def _end_of_first(buffer: bytearray) -> int:
    return _LENGTH_BYTES + int.from_bytes(buffer[:_LENGTH_BYTES])
