"""One connection between two nodes: socket, protocol state and timestamps.

`PeerSockets` does the I/O. Other modules use only the peer's identity and `send`. The next flush
sends all queued messages of a link in one system call.
"""

import enum
from collections.abc import Callable, Collection, Mapping
from typing import TYPE_CHECKING, Final

from cluster.identity import Endpoint, NodeId
from cluster.transport.link_core import LinkCore
from cluster.transport.messages import PeerMessage
from cluster.transport.poller import READABLE, WRITABLE, Connection, Poller
from cluster.transport.statistics import LinkView, PeerStatistics

if TYPE_CHECKING:
    from cluster.transport.dialling import Dial

#: The `node` of a link before its handshake.
_UNKNOWN_NODE: Final = NodeId("")
_NOWHERE: Final = Endpoint("", 0)


class LinkState(enum.Enum):
    NAMING = 1  # the host name is being resolved
    CONNECTING = 2
    GREETING = 3
    UP = 4
    CLOSING = 5  # until the end of the tick


class Link:
    """One end of a connection. It is valid until the link is reported as down.

    Attributes:
        node, start: the peer's id and the nonce of its generation.
        endpoint: the peer's announced gossip endpoint.
        is_outgoing: this node opened the connection.
        dial: the backoff state of the destination; None for an accepted connection.
        address: the peer's IP address, for the log.
        is_paused: set by the handler while it works on earlier input. The link is then not read.
    """

    __slots__ = (
        "_touch",
        "address",
        "connection",
        "core",
        "created_ms",
        "dial",
        "endpoint",
        "expires_at",
        "heard_at",
        "heard_before_at",
        "is_dirty",
        "is_outgoing",
        "is_paused",
        "is_second_attempt",
        "is_used",
        "is_writing",
        "node",
        "number",
        "read_bytes",
        "reason",
        "sent_at",
        "start",
        "state",
        "unsent",
        "up_at",
        "used_at",
    )

    def __init__(
        self,
        core: LinkCore,
        *,
        dial: Dial | None,
        touch: Callable[[Link, PeerMessage | None], None],
    ) -> None:
        self._touch = touch
        self.core = core
        self.dial = dial
        self.is_outgoing = dial is not None
        self.node = _UNKNOWN_NODE
        self.start = 0
        self.endpoint = dial.endpoint if dial is not None else _NOWHERE
        self.address = ""
        self.connection: Connection | None = None
        self.number = -1
        self.state = LinkState.NAMING if dial is not None else LinkState.GREETING
        self.reason = ""
        #: The deadline for resolving, connecting or the handshake.
        self.expires_at = 0.0
        self.created_ms = 0
        self.up_at = self.heard_at = self.sent_at = self.used_at = 0.0
        #: The value of `heard_at` before the last read.
        self.heard_before_at = 0.0
        #: It has taken over the queue of a failed handshake.
        self.is_second_attempt = False
        self.read_bytes = 0
        #: The part of the last send that did not fit into the socket buffer.
        self.unsent: memoryview | None = None
        self.is_dirty = False
        #: A message was sent or received since the last timer check.
        self.is_used = False
        self.is_writing = False
        self.is_paused = False

    @property
    def is_up(self) -> bool:
        """Whether the peer is authenticated and the link is not closing."""
        return self.state is LinkState.UP

    @property
    def is_closing(self) -> bool:
        """Whether the connection is closed, or will be at the end of the tick."""
        return self.state is LinkState.CLOSING

    @property
    def is_for_publications(self) -> bool:
        """Whether this node has opened the link for published messages."""
        return self.dial is not None and self.dial.destination.is_for_publications

    @property
    def queued_bytes(self) -> int:
        unsent = self.unsent
        return self.core.queued_bytes + (0 if unsent is None else len(unsent))

    @property
    def receiving_at(self) -> float | None:
        return self.heard_at if self.core.has_partial_frame else None

    def send(self, message: PeerMessage) -> bool:
        """Queues a message; returns False if the queue is full or the link is closed."""
        is_queued = self.state is not LinkState.CLOSING and self.core.queue(message)
        self._touch(self, message if is_queued else None)
        return is_queued

    def view(self) -> LinkView:
        queued = self.queued_bytes
        return LinkView(
            self.is_outgoing,
            self.node,
            self.endpoint,
            self.created_ms,
            "rw" if self.is_writing else "r",
            queued,
            queued,
        )

    def transmit(self, poller: Poller, bytes_max: int) -> int:
        """Sends about `bytes_max` of the queue; returns the number of bytes sent.

        Raises:
            OSError: the connection is broken.
        """
        connection = self.connection
        if connection is None or self.state is LinkState.CONNECTING:
            return 0
        data: bytes | memoryview | None = self.unsent
        if data is None:
            data = self.core.take(bytes_max)
            if not data:
                return 0
        try:
            sent = connection.send(data)
        except BlockingIOError:
            sent = 0
        except OSError:
            self.unsent = memoryview(data)  # a later send must not skip it
            raise
        self.unsent = memoryview(data)[sent:] if sent < len(data) else None
        self.want_to_write(poller, self.unsent is not None or self.core.has_output)
        return sent

    def want_to_write(self, poller: Poller, is_wanted: bool) -> None:
        """Starts or stops polling the socket for writability."""
        if is_wanted != self.is_writing:
            self.is_writing = is_wanted
            poller.modify(self.number, READABLE | WRITABLE if is_wanted else READABLE)

    def close(self, poller: Poller) -> None:
        """Tries to send a pending refusal, and closes the connection."""
        connection = self.connection
        assert connection is not None, "closed without a connection"
        if self.core.has_output and self.unsent is None:
            try:
                connection.send(self.core.take(0))
            except OSError:
                pass  # the buffer is full, or the peer has disconnected
        poller.unregister(self.number)
        connection.close()


class Traffic:
    """The mutable counters behind `PeerStatistics`."""

    __slots__ = (
        "accepted",
        "bytes_in",
        "bytes_out",
        "dial_failures",
        "dialled",
        "dropped",
        "lost",
        "messages_in",
        "messages_out",
    )

    def __init__(self) -> None:
        self.accepted = self.dialled = self.dial_failures = self.lost = 0
        self.bytes_in = self.bytes_out = self.dropped = 0
        self.messages_in: dict[type[PeerMessage], int] = {}
        self.messages_out: dict[type[PeerMessage], int] = {}

    def statistics(
        self, links: Collection[Link], *, failed_endpoints: int, refused: Mapping[str, int]
    ) -> PeerStatistics:
        up = [link for link in links if link.is_up]
        links_to = sum(link.is_outgoing for link in up)
        return PeerStatistics(
            links_from=len(up) - links_to,
            links_to=links_to,
            pending=sum(not link.is_up and not link.is_closing for link in links),
            failed_endpoints=failed_endpoints,
            queued_bytes=sum(link.queued_bytes for link in links if not link.is_closing),
            accepted=self.accepted,
            dialled=self.dialled,
            dial_failures=self.dial_failures,
            lost=self.lost,
            bytes_in=self.bytes_in,
            bytes_out=self.bytes_out,
            messages_in={kind.__name__: count for kind, count in self.messages_in.items()},
            messages_out={kind.__name__: count for kind, count in self.messages_out.items()},
            refused=refused,
            dropped=self.dropped,
        )
