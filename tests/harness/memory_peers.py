"""The `PeerSockets` of several nodes, connected in memory.

A connection is two `PeerEnd`s with bounded buffers. A cut silently delays the bytes in both
directions until it is healed. Tests with whole servers need only `MemoryNetwork.listen` and
`network_of`.
"""

import errno
from collections.abc import Callable
from random import Random

from attrs import evolve

from cluster.identity import ClusterId, Endpoint, Generation, NodeId, new_id
from cluster.transport.hello import PeerIdentity
from cluster.transport.link import Link
from cluster.transport.messages import ClaimsRequest, PeerMessage
from cluster.transport.options import TransportOptions
from cluster.transport.peer_sockets import PeerSockets
from cluster.transport.poller import Connection, Names, PeerListener
from cluster.transport.tls import TlsContexts
from meridian_resp.server.io import READABLE, WRITABLE
from tests.harness.memory_io import (
    BUFFER_BYTES,
    START_S,
    MemoryConnection,
    MemoryIo,
    MemoryListener,
)

PORT = 7400
#: `PeerGroup.run` fails if the nodes are still busy after this many ticks.
_TURNS_MAX = 10_000


class PeerEnd(MemoryConnection):
    """One end of a connection between two nodes; a `Connection` of the transport."""

    def __init__(self, io: MemoryIo, host: str, buffer_bytes: int) -> None:
        super().__init__(io, -1, buffer_bytes)
        self.host = host
        self.other: PeerEnd | None = None
        #: Why dialling failed; empty if it did not.
        self.failure = ""
        self.is_cut = False

    def recv(self, size: int, /) -> bytes:
        """See `Connection.recv`; lets the other end send more."""
        data = super().recv(size)
        if self.other is not None:
            self.other.io.notify()
        return data

    def send(self, data: bytes | memoryview, /) -> int:
        """See `Connection.send`; the bytes go into the buffer of the other end."""
        self._require_open()
        self.sends += 1
        if self.other is None or self.other.is_closed:
            raise BrokenPipeError(errno.EPIPE, "Broken pipe")
        room = self._room(self.other)
        if room <= 0:
            raise BlockingIOError
        taken = bytes(data[:room])
        self.other.waiting += taken
        self.other.flow()
        self.other.io.notify()
        return len(taken)

    def getsockname(self) -> tuple[str, int]:
        return self.host, PORT

    def flow(self) -> None:
        """Moves sent bytes into the receive buffer, unless the connection is cut."""
        if not self.is_cut:
            super().flow()

    def close(self) -> None:
        """See `Connection.close`; the other end reads the end of the stream."""
        super().close()
        if self.other is not None:
            self.other.is_ended = True
            self.other.io.notify()

    def events(self) -> int:
        """See `MemoryConnection.events`: what epoll would report now."""
        events = super().events()
        is_over = self.failure or self.other is None or self.other.is_closed
        if not is_over and self.other is not None and self._room(self.other) <= 0:
            events &= ~WRITABLE
        if self.is_cut:
            events &= ~READABLE
        return events

    def _room(self, other: PeerEnd) -> int:
        return other.buffer_bytes - len(other.inbound) - len(other.waiting)


class MemoryNetwork:
    """The wire between nodes, each with a host name of its own."""

    def __init__(self) -> None:
        self._listeners: dict[tuple[str, int], tuple[MemoryIo, MemoryListener]] = {}
        self.ends: list[PeerEnd] = []
        self._cuts: set[frozenset[str]] = set()
        self.buffer_bytes = BUFFER_BYTES
        #: Addresses that their machines have lost.
        self.gone: set[str] = set()

    def listen(self, io: MemoryIo, host: str, port: int = PORT) -> MemoryListener:
        """Returns a `PeerListener` for a node at this address."""
        listener = MemoryListener(io, 0)
        listener._number = io.take_number(listener)
        self._listeners[(host, port)] = io, listener
        return listener

    def network_of(self, io: MemoryIo, host: str) -> NodeNetwork:
        """The `Network` through which a node dials."""
        return NodeNetwork(self, io, host)

    def dial(self, io: MemoryIo, host: str, address: str, port: int) -> PeerEnd:
        """Connects two nodes. The connection fails if the target is not listening."""
        near = PeerEnd(io, host, self.buffer_bytes)
        near.number = io.take_number(near)
        found = self._listeners.get((address, port))
        if found is None or found[1].is_closed:
            near.failure = "Connection refused"
            return near
        there, listener = found
        far = PeerEnd(there, address, self.buffer_bytes)
        near.other, far.other = far, near
        near.is_cut = far.is_cut = frozenset((host, address)) in self._cuts
        self.ends += (near, far)
        listener.waiting.append((far, f"{host}:{50_000 + len(self.ends)}"))
        there.notify()
        return near

    def cut(self, one: str, other: str, *, is_cut: bool = True) -> None:
        """Holds back all bytes between two hosts. `is_cut=False` delivers them again."""
        pair = frozenset((one, other))
        self._cuts = self._cuts | {pair} if is_cut else self._cuts - {pair}
        for end in self.ends:
            if end.other is not None and frozenset((end.host, end.other.host)) == pair:
                end.is_cut = is_cut
                if not end.is_closed:
                    end.flow()
                    end.io.notify()


class NodeNetwork:
    """`Network` of one node in memory."""

    def __init__(self, network: MemoryNetwork, io: MemoryIo, host: str) -> None:
        self._network = network
        self._io = io
        self._host = host

    def dial(self, address: str, port: int) -> Connection:
        return self._network.dial(self._io, self._host, address, port)

    def dial_failure(self, connection: Connection) -> str:
        assert isinstance(connection, PeerEnd), "dialled by another network"
        return connection.failure

    def has_address(self, address: str) -> bool:
        return address not in self._network.gone


def identity_of(seed: int, **changes: object) -> PeerIdentity:
    """The identity of a node at 10.0.0.<seed>."""
    identity = PeerIdentity(
        "test",
        NodeId(new_id(Random(seed))),
        Generation(1, 1000 + seed),
        Endpoint(f"10.0.0.{seed}", PORT),
        cluster=ClusterId(new_id(Random(99))),
    )
    return evolve(identity, **changes)


class LinkRecorder:
    """A `LinkHandler` that records its calls."""

    def __init__(self) -> None:
        self.received: list[tuple[NodeId, PeerMessage]] = []
        self.up: list[NodeId] = []
        self.links: list[Link] = []
        self.down: list[tuple[NodeId, str]] = []
        self.failed: list[tuple[Endpoint, str]] = []

    def on_message(self, link: Link, message: PeerMessage) -> None:
        self.received.append((link.node, message))

    def on_link_up(self, link: Link) -> None:
        self.up.append(link.node)
        self.links.append(link)

    def on_link_down(self, link: Link, reason: str) -> None:
        self.down.append((link.node, reason))

    def on_dial_failed(self, endpoint: Endpoint, reason: str) -> None:
        self.failed.append((endpoint, reason))

    def on_earlier_deadline(self) -> None:
        """The tests poll the deadline."""


class PeerNode(LinkRecorder):
    """One node with its links, and the events that they reported.

    Attributes:
        received: (sender, message), in order.
        up: nodes in the order in which links to them came up.
        down: (node, reason) of links that ended.
        failed: (endpoint, reason) of attempts to connect.
    """

    def __init__(
        self,
        network: MemoryNetwork,
        identity: PeerIdentity,
        options: TransportOptions,
        *,
        secret: bytes,
        clock: Callable[[], float] | None,
        tls: TlsContexts | None = None,
        names: Names | None = None,
        guess: str = "",
    ) -> None:
        self.io = MemoryIo(clock)
        self.identity = identity
        host = identity.endpoint.host
        if guess:
            identity = evolve(identity, endpoint=Endpoint(guess, identity.endpoint.port))
        self.listener = network.listen(self.io, host, identity.endpoint.port)
        listener: PeerListener = self.listener
        super().__init__()
        self.peers = PeerSockets(
            self.io,
            identity,
            options,
            handler=self,
            secret=secret,
            rng=Random(identity.node),
            monotonic=self.io.monotonic,
            wall_ms=self.io.wall_ms,
            listener=listener,
            network=network.network_of(self.io, host),
            names=names,
            tls=tls,
            learns_address=bool(guess),
        )

    @property
    def endpoint(self) -> Endpoint:
        """The address at which other nodes reach this node."""
        return self.identity.endpoint

    def tick(self) -> bool:
        """Runs one tick like the reactor; returns whether there was anything to do."""
        events = [event for event in self.io.poll() if self.peers.handles(event[0])]
        for number, event in events:
            if self.peers.handles(number):
                self.peers.on_ready(number, event)
        self.peers.flush()
        return bool(events)


class PeerGroup:
    """Nodes on one network and one clock, run turn by turn; `nodes[i]` is at 10.0.0.<i+1>."""

    def __init__(self, count: int, options: TransportOptions | None = None) -> None:
        self.now_s = 0.0
        self.network = MemoryNetwork()
        self.options = TransportOptions() if options is None else options
        self.nodes: list[PeerNode] = []
        for _ in range(count):
            self.add()

    def add(
        self,
        *,
        secret: bytes = b"secret",
        tls: TlsContexts | None = None,
        names: Names | None = None,
        guess: str = "",
        **changes: object,
    ) -> PeerNode:
        """Add a node. `changes` are fields of its identity.

        With `guess`, the node assumes that address until it learns its real one from a peer.
        """
        node = PeerNode(
            self.network,
            identity_of(len(self.nodes) + 1, **changes),
            self.options,
            secret=secret,
            clock=lambda: self.now_s,
            tls=tls,
            names=names,
            guess=guess,
        )
        self.nodes.append(node)
        return node

    def run(self) -> None:
        """Runs ticks until all nodes are idle."""
        for node in self.nodes:
            node.peers.flush()
        for _ in range(_TURNS_MAX):
            turns = [node.tick() for node in self.nodes]
            if not any(turns):
                return
        raise AssertionError("the nodes do not come to rest")

    def advance(self, seconds: float) -> None:
        """Advances the clock, and runs each timer at its deadline."""
        end = self.now_s + seconds
        while True:
            self.run()
            dues = [due for node in self.nodes if (due := node.peers.deadline()) is not None]
            due = min(dues, default=float("inf")) - START_S
            if due > end:
                break
            self.now_s = max(self.now_s, due)
            self._keep_deadlines()
        self.now_s = end

    def stand_still(self, seconds: float) -> None:
        """Let time pass while no process runs: all deadlines are late."""
        self.now_s += seconds
        self._keep_deadlines()
        self.run()

    def _keep_deadlines(self) -> None:
        for node in self.nodes:
            node.peers.on_deadline(node.io.monotonic())
            node.peers.flush()


def numbers(node: PeerNode) -> list[int]:
    """The numbers of the bootstrap messages that a node has received, in order."""
    return [m.call for _, m in node.received if isinstance(m, ClaimsRequest)]


def joined(options: TransportOptions | None = None) -> tuple[PeerGroup, PeerNode, PeerNode]:
    """Two nodes, the first with a link to the second."""
    group = PeerGroup(2, options)
    first, second = group.nodes
    assert first.peers.send(second.endpoint, ClaimsRequest(1))
    group.run()
    assert numbers(second) == [1]
    return group, first, second


def ends_of(group: PeerGroup, host: str) -> list[PeerEnd]:
    """The ends of connections at a host that are open."""
    return [end for end in group.network.ends if end.host == host and not end.is_closed]
