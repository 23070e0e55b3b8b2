"""All links of a node. The reactor drives them, and nothing here blocks.

The reactor calls `on_ready` for each ready socket that `handles` recognizes, and `flush` at the
end of the tick. So a link costs one read and one send per tick.

`send(endpoint, message)` uses the outgoing link to that endpoint and opens it if necessary.
Replies use the link of their request (`Link.send`).

Published messages have a second outgoing link. A peer may deliver them slowly, and they would then
delay heartbeats and replication, even if only the socket buffers held them. The failures of that
link are not reported to the handler.

Invariants:
* Only `flush` closes connections. Otherwise a descriptor could be reused within a tick and receive
  the readiness of the old connection.
* Callbacks may send and end links, so a link's state is checked again after each.
* An unauthenticated inbound connection can buffer 4 KB and lasts at most 5 s.
* No outgoing link has a version below `protocol`. An accepted link may, so that its peer can learn
  the version in use. The handler must not act on other messages from such a link.
* `deadline()` may be too early, but never too late.
"""

import logging
from collections.abc import Callable, Sequence
from contextlib import suppress
from random import Random
from typing import Protocol

from attrs import evolve

from cluster.identity import Endpoint, is_loopback
from cluster.transport.dialling import Destination, Dial
from cluster.transport.handshake import Handshake, Refusal
from cluster.transport.hello import CHALLENGE_BYTES, PeerIdentity
from cluster.transport.link import Link, LinkState, Traffic
from cluster.transport.link_core import LinkCore
from cluster.transport.link_timers import Duty, LinkTimers
from cluster.transport.messages import PeerMessage, Publications
from cluster.transport.network import (
    Acceptor,
    NumericNames,
    SocketNetwork,
    family_of,
    is_numeric,
    own_address_towards,
)
from cluster.transport.options import TransportOptions
from cluster.transport.poller import (
    READABLE,
    WRITABLE,
    Connection,
    Names,
    Network,
    PeerListener,
    Poller,
)
from cluster.transport.statistics import LinkView, PeerStatistics, Refusals
from cluster.transport.tls import TlsContexts

logger = logging.getLogger(__name__)

_OUTDATED = (
    "The node at %s supports protocol versions up to %d, but the cluster uses version %d. It "
    "cannot take part until it is upgraded"
)


class LinkHandler(Protocol):
    """The owner of the links. Its methods may send."""

    def on_message(self, link: Link, message: PeerMessage) -> None: ...

    def on_link_up(self, link: Link) -> None: ...

    def on_link_down(self, link: Link, reason: str) -> None: ...

    def on_dial_failed(self, endpoint: Endpoint, reason: str) -> None: ...

    def on_earlier_deadline(self) -> None:
        """`PeerSockets.deadline` has become earlier."""


class PeerSockets:
    """The links of a node.

    Args:
        poller: the reactor's `Io`.
        identity: presented in handshakes. A replacement applies to later links.
        rng: for challenges and jitter. Use `random.SystemRandom`.
        monotonic: a clock in seconds.
        wall_ms: Unix time, for CLUSTER LINKS.
        listener: None for a node that only dials.
        network: TCP by default.
        names: the resolver. Without one, only IP addresses work.
        learns_address: the host of `identity` is a guess. The local address of the first link
            replaces it. If that is a loopback address, the first link with a non-loopback address
            replaces it again. So does a later link while the machine lacks that address.
    """

    def __init__(
        self,
        poller: Poller,
        identity: PeerIdentity,
        options: TransportOptions,
        *,
        handler: LinkHandler,
        secret: bytes,
        rng: Random,
        monotonic: Callable[[], float],
        wall_ms: Callable[[], int],
        listener: PeerListener | None = None,
        network: Network | None = None,
        names: Names | None = None,
        tls: TlsContexts | None = None,
        learns_address: bool = False,
    ) -> None:
        options.validate()
        identity.validate()
        self._poller = poller
        self.identity = identity
        #: The protocol version in use.
        self.protocol = identity.protocol_min
        self._options = options
        self._secret = secret
        self._rng = rng
        self._monotonic = monotonic
        self._wall_ms = wall_ms
        self._network: Network = SocketNetwork() if network is None else network
        self._names: Names = NumericNames() if names is None else names
        self._tls = tls
        self._learns_address = learns_address
        self._has_link_address = False
        #: The first address other than loopback that a link has shown.
        self._first_host = ""
        self._acceptor: Acceptor | None = None
        self._handler = handler
        self._is_closed = False

        self._dials: dict[Destination, Dial] = {}
        self._outgoing: dict[Destination, Link] = {}
        self._by_number: dict[int, Link] = {}
        #: Unauthenticated inbound links, oldest first.
        self._pending: dict[Link, None] = {}
        self._dirty: list[Link] = []
        self._closing: list[Link] = []
        self._timers = LinkTimers(options)
        self._refusals = Refusals(options.log_interval_s)
        self._traffic = Traffic()
        #: When the loss of published messages was last logged.
        self._warned: dict[Endpoint, float] = {}
        if listener is not None:
            self.listen(listener)

    def announce(self, host: str, port: int) -> None:
        """Sets the endpoint for future handshakes. An empty host is learned from a link."""
        self._learns_address = not host
        self._has_link_address = False
        self._first_host = ""
        endpoint = Endpoint(host or self.identity.endpoint.host, port)
        self.identity = evolve(self.identity, endpoint=endpoint)

    def use_protocol(self, version: int) -> None:
        """Sets the version in use. If it rises, links with an older version end."""
        before, self.protocol = self.protocol, version
        for link in self._all_links() if version > before else ():
            if link.is_up and link.core.protocol < version:
                self.drop(link, f"the cluster now uses protocol version {version}")

    # --- sending ---

    def send(self, endpoint: Endpoint, message: PeerMessage) -> bool:
        """Queues a message on the outgoing link to an endpoint, and opens it if necessary.

        Returns False if the queue is full or the endpoint is in backoff. A queued message is still
        lost if the connection fails.
        """
        destination = Destination(endpoint, isinstance(message, Publications))
        link = self._outgoing.get(destination) or self._dial(destination)
        if link is None:
            self._traffic.dropped += 1
        elif link.send(message):
            return True
        if destination.is_for_publications:
            reason = "it is unreachable" if link is None else "peer-queue-max is reached"
            self._warn_of_loss(endpoint, reason)
        return False

    def _warn_of_loss(self, endpoint: Endpoint, reason: str) -> None:
        now = self._monotonic()
        since = now - self._options.log_interval_s
        if self._warned.get(endpoint, since) <= since:
            self._warned = {one: at for one, at in self._warned.items() if at > since}
            self._warned[endpoint] = now
            logger.warning("Published messages for the node at %s are lost: %s", endpoint, reason)

    def publication_backlog_bytes(self) -> int:
        """Returns the longest queue of published messages for a peer that is still reading."""
        since, longest = self._monotonic() - self._options.stall_s, 0
        for link in self._outgoing.values():
            # Use the read before the last one. A peer in a long script also sends keepalives, but
            # more than `stall_s` apart.
            is_reading = link.is_up and max(link.sent_at, link.heard_before_at) > since
            if is_reading and link.is_for_publications:
                longest = max(longest, link.queued_bytes)
        return longest

    def _touch(self, link: Link, message: PeerMessage | None) -> None:
        """Marks a link for the next flush; with None, counts a dropped message."""
        if message is None:
            self._traffic.dropped += 1
            return
        kind = type(message)
        counts = self._traffic.messages_out
        counts[kind] = counts.get(kind, 0) + 1
        link.is_used = True
        self._mark_dirty(link)

    def _mark_dirty(self, link: Link) -> None:
        if not link.is_dirty:
            link.is_dirty = True
            self._dirty.append(link)

    def flush(self) -> None:
        """Sends the queued messages, one send per link, and closes the links that have ended."""
        while self._dirty:
            dirty, self._dirty = self._dirty, []
            now = self._monotonic()
            for link in dirty:
                link.is_dirty = False
                # The rest is sent when the socket is writable again.
                if not link.is_writing and not link.is_closing:
                    self._transmit(link, now)
        if self._closing:
            self._close_now()

    def fill_buffers(self) -> None:
        """Sends all that the sockets accept, and the keepalives that are due. For long ticks.

        Makes no callbacks and ends no link. A failed send is repeated by the reactor.
        """
        now, size = self._monotonic(), self._options.send_bytes
        for link in self._by_number.values():
            if now >= link.sent_at + self._options.keepalive_s and not link.queued_bytes:
                link.core.queue_keepalive()
            with suppress(OSError):
                while link.is_up and (sent := link.transmit(self._poller, size)):
                    self._traffic.bytes_out += sent
                    link.sent_at = now

    def _transmit(self, link: Link, now: float) -> None:
        try:
            sent = link.transmit(self._poller, self._options.send_bytes)
        except OSError as failure:
            # The peer may have closed the link after its last replies. `_read` delivers those,
            # and then ends the link.
            if not (link.is_up and isinstance(failure, ConnectionError)):
                self._end(link, f"write failed: {failure.strerror}", now)
            return
        if sent:
            self._traffic.bytes_out += sent
            link.sent_at = now

    # --- the reactor's side ---

    def listen(self, listener: PeerListener) -> None:
        """Starts accepting peer connections."""
        assert self._acceptor is None, "listens already"
        self._acceptor = Acceptor(listener, self._poller, self._options)

    def handles(self, number: int) -> bool:
        """Returns whether a descriptor belongs to a link or to the listener."""
        if number in self._by_number:
            return True
        return self._acceptor is not None and number == self._acceptor.number

    def on_ready(self, number: int, events: int) -> None:
        """Reads, sends, connects or accepts, according to the socket's state."""
        now = self._monotonic()
        link = self._by_number.get(number)
        if link is None:
            if self._acceptor is not None and number == self._acceptor.number:
                self._accept(self._acceptor, now)
            return
        if link.is_closing:
            return
        if link.state is LinkState.CONNECTING:
            self._connected(link, now)
            return
        if link.state is LinkState.GREETING and self._is_too_late_to_publish(link, now):
            self._end(link, "timed out", now)
            return
        if events & WRITABLE:
            self._transmit(link, now)
        if link.is_paused:
            self._keep_paused_link_alive(link, now)
        elif events & ~WRITABLE and link.connection is not None:
            self._read(link, link.connection, now)

    def _is_too_late_to_publish(self, link: Link, now: float) -> bool:
        """Reports whether the peer may close this link before the published messages arrive.

        The peer's end comes up first, so a long script here looks like silence to it.
        """
        options = self._options
        closes_at = link.sent_at + options.silence_s
        return link.is_for_publications and now >= closes_at - options.pause_s

    def _keep_paused_link_alive(self, link: Link, now: float) -> None:
        """Sends keepalives, because the socket buffers hide slow reading from the peer."""
        link.heard_at = now
        if now >= link.sent_at + self._options.stall_s / 3 and not link.queued_bytes:
            link.core.queue_keepalive()
            self._mark_dirty(link)

    def _read(self, link: Link, connection: Connection, now: float) -> None:
        options = self._options
        size = link.read_bytes
        try:
            data = connection.recv(size)
        except BlockingIOError:
            return
        except OSError as failure:
            self._end(link, f"read failed: {failure.strerror}", now)
            return
        if not data:
            self._end(link, "closed by the peer", now)
            return
        self._traffic.bytes_in += len(data)
        link.heard_before_at, link.heard_at = link.heard_at, now
        # A small buffer is cheaper to allocate. Only a link that fills it gets the large one.
        link.read_bytes = options.read_bytes_max if len(data) == size else options.read_bytes
        core = link.core
        messages = core.receive(data)
        if link.state is LinkState.GREETING:
            if core.has_output:
                self._mark_dirty(link)
            if core.is_up:
                self._come_up(link, now)
        if messages:
            self._deliver(link, messages)
        if core.failure and not link.is_closing:
            self._refuse(link, core.failure, core.detail, now)

    def _deliver(self, link: Link, messages: list[PeerMessage]) -> None:
        counts = self._traffic.messages_in
        on_message = self._handler.on_message
        link.is_used = True
        for message in messages:
            if link.is_closing:
                return
            kind = type(message)
            counts[kind] = counts.get(kind, 0) + 1
            on_message(link, message)

    def _accept(self, acceptor: Acceptor, now: float) -> None:
        options = self._options
        for connection, address in acceptor.accept():
            self._traffic.accepted += 1
            link = Link(self._core(is_outgoing=False), dial=None, touch=self._touch)
            link.address = address
            self._attach(link, connection, READABLE, now)
            self._greet(link, now)
            self._pending[link] = None
            if len(self._by_number) > options.links_max:
                self._turn_away(link, now)
            elif len(self._pending) > options.pending_max:
                self._turn_away(next(iter(self._pending)), now)
        if acceptor.is_paused:
            self._wake_at(now + options.accept_pause_s)

    def _turn_away(self, link: Link, now: float) -> None:
        link.core.refuse(Refusal.TOO_MANY)
        self._refuse(link, Refusal.TOO_MANY.value, "", now)

    # --- connecting ---

    def _core(self, *, is_outgoing: bool) -> LinkCore:
        challenge = self._rng.getrandbits(8 * CHALLENGE_BYTES).to_bytes(CHALLENGE_BYTES, "big")
        own = evolve(self.identity, protocol_min=self.protocol) if is_outgoing else self.identity
        return LinkCore(
            Handshake(own, self._secret, is_outgoing=is_outgoing, challenge=challenge),
            tls=None if self._tls is None else self._tls.start(is_outgoing=is_outgoing),
            queue_bytes_max=self._options.queue_bytes_max,
        )

    def _dial(self, destination: Destination) -> Link | None:
        """Starts connecting; returns None during a backoff or at `links_max`."""
        if len(self._outgoing) >= self._options.links_max:
            return None
        now = self._monotonic()
        dial = self._dials.get(destination)
        if dial is None:
            dial = self._dials[destination] = Dial(destination, self._options, self._rng)
        if not dial.may_try(now):
            dial.is_wanted = True
            self._wake_at(dial.retry_at)
            return None
        dial.is_wanted = False
        self._traffic.dialled += 1
        link = Link(self._core(is_outgoing=True), dial=dial, touch=self._touch)
        link.expires_at = now + self._options.connect_timeout_s
        self._outgoing[destination] = link
        self._wake_at(link.expires_at)
        self._connect(link, now)
        return link

    def _connect(self, link: Link, now: float) -> None:
        """Connects if the host's address is known."""
        dial = link.dial
        assert dial is not None, "an accepted link has nothing to connect to"
        addresses = self._names.find(dial.endpoint.host)
        if addresses is None:
            self._wake_at(now + self._options.check_interval_s)
            return
        link.state = LinkState.CONNECTING
        if not addresses:
            self._fail_soon(link, "its host has no address", now)
            return
        # Debian resolves the machine's name to 127.0.1.1, where its nodes may not listen.
        own = self.identity.endpoint
        is_machine_name = not dial.endpoint.is_loopback and all(map(is_loopback, addresses))
        if is_machine_name and not (self._learns_address or own.is_loopback):
            addresses = (*addresses, *(self._names.find(own.host) or ()))
        link.address = addresses[dial.failures % len(addresses)]
        try:
            connection = self._network.dial(link.address, dial.endpoint.port)
        except OSError as failure:
            self._fail_soon(link, failure.strerror or "failed", now)
            return
        self._attach(link, connection, WRITABLE, now)

    def _fail_soon(self, link: Link, reason: str, now: float) -> None:
        """Fails an attempt at the next timer check, because the caller still uses the link."""
        link.reason = reason
        link.expires_at = now
        self._wake_at(now)

    def _attach(self, link: Link, connection: Connection, events: int, now: float) -> None:
        link.connection = connection
        link.number = connection.fileno()
        link.read_bytes = self._options.read_bytes
        link.heard_at = link.sent_at = link.used_at = now
        self._by_number[link.number] = link
        self._poller.register(link.number, events)

    def _connected(self, link: Link, now: float) -> None:
        assert link.connection is not None, "reported without a connection"
        failure = self._network.dial_failure(link.connection)
        if failure:
            self._end(link, failure, now)
            return
        self._poller.modify(link.number, READABLE)
        self._greet(link, now)
        self._mark_dirty(link)

    def _greet(self, link: Link, now: float) -> None:
        if self._can_learn_from(link):
            link.core.announce(self._endpoint_on(link))
        link.state = LinkState.GREETING
        options = self._options
        # A peer in a long script cannot answer, and published messages are not sent again.
        timeout_s = options.silence_s if link.is_for_publications else options.handshake_timeout_s
        link.expires_at = now + timeout_s
        self._wake_at(link.expires_at)

    def _can_learn_from(self, link: Link) -> bool:
        """A node listens on one address family, but can dial peers of both."""
        own_family = family_of(self.identity.endpoint.host)
        is_other_family = link.is_outgoing and family_of(link.address) != own_family
        return self._learns_address and not is_other_family

    def _endpoint_on(self, link: Link) -> Endpoint:
        """Returns this node's endpoint as the peer sees it, unless an address is configured."""
        assert link.connection is not None, "greeted without a connection"
        held = self.identity.endpoint
        host = link.connection.getsockname()[0]
        if not self._has_link_address:
            return Endpoint(host, held.port)
        if host == held.host or is_loopback(host):
            return held
        is_better = is_loopback(held.host) or self._network.has_address(held.host) is False
        return Endpoint(host, held.port) if is_better else held

    def learn_of(self, other: Endpoint) -> None:
        """Replaces this node's loopback address if the peer is on another machine."""
        own = self.identity.endpoint
        is_elsewhere = is_numeric(other.host) and not other.is_loopback
        family = family_of(other.host)
        is_same_family = family == family_of(own.host)
        if self._learns_address and own.is_loopback and is_elsewhere and is_same_family:
            host = own_address_towards([other.host], family)
            self.identity = evolve(self.identity, endpoint=Endpoint(host, own.port))

    def _come_up(self, link: Link, now: float) -> None:
        peer = link.core.peer
        assert peer is not None, "up without a peer"
        if link.core.protocol < self.protocol:
            if self._refusals.count(Refusal.VERSION.value, now):
                logger.warning(_OUTDATED, peer.endpoint, peer.protocol_max, self.protocol)
            if link.is_outgoing:
                self._end(link, "the protocol version rose during the handshake", now)
                return
        link.state = LinkState.UP
        link.node, link.endpoint, link.start = peer.node, peer.endpoint, peer.generation.nonce
        link.created_ms = self._wall_ms()
        link.up_at = link.used_at = now
        self._pending.pop(link, None)
        if self._can_learn_from(link):
            own = self._endpoint_on(link)
            self.identity, self._has_link_address = evolve(self.identity, endpoint=own), True
            if not (self._first_host or own.is_loopback):
                self._first_host = own.host
        self._wake_at(now + self._options.keepalive_s)
        # An outgoing link ends only the backoff for publications. Otherwise two failing links
        # would end each other's backoff forever.
        for is_for_publications in (True,) if link.is_outgoing else (False, True):
            dial = self._dials.get(Destination(peer.endpoint, is_for_publications))
            if dial is not None and dial is not link.dial:
                dial.end_backoff(now)
                if dial.is_wanted:
                    self._wake_at(now)
        if link.core.has_output:
            self._mark_dirty(link)
        self._handler.on_link_up(link)

    # --- ending ---

    def _refuse(self, link: Link, reason: str, detail: str, now: float) -> None:
        """Ends a link, and counts and logs the reason."""
        other = f"to {link.endpoint}" if link.is_outgoing else f"from {link.address}"
        self._refusals.report(f"Link {other}", reason, detail, now)
        text = f"{reason} ({detail})" if detail else reason
        self._end(link, f"refused: {text}", now)

    def _end(self, link: Link, reason: str, now: float, *, is_deliberate: bool = False) -> None:
        """Ends a link. Its connection is closed at the end of the tick.

        With `is_deliberate`, the endpoint can be dialled again without a backoff.
        """
        if link.is_closing:
            return
        was_up = link.state is LinkState.UP
        was_greeting = link.state is LinkState.GREETING and not link.core.is_up
        link.state = LinkState.CLOSING
        link.reason = reason
        self._closing.append(link)
        self._pending.pop(link, None)
        if was_up:
            self._traffic.lost += 1
        dial = link.dial
        if dial is not None:
            del self._outgoing[dial.destination]
            if is_deliberate:
                del self._dials[dial.destination]
            else:
                dial.fail(now, up_s=now - link.up_at if was_up else 0.0)
                self._traffic.dial_failures += not was_up
                self._wake_at(dial.next_check())
                if was_greeting and link.is_for_publications and not link.is_second_attempt:
                    self._redial(link, dial, now)
        self._traffic.dropped += link.core.queued
        level = logging.INFO if was_up else logging.DEBUG
        logger.log(level, "Link to %s (%s) ended: %s", link.endpoint, link.address, reason)
        if link.is_for_publications and (link.core.queued or (was_up and link.unsent)):
            self._warn_of_loss(link.endpoint, reason)
        if self._is_closed or link.is_for_publications:
            return
        if was_up:
            self._handler.on_link_down(link, reason)
        elif dial is not None:
            self._handler.on_dial_failed(dial.endpoint, reason)

    def _redial(self, failed: Link, dial: Dial, now: float) -> None:
        """Dials again and keeps the queue. A long script here can make a handshake time out."""
        dial.end_backoff(now)
        if (link := self._dial(dial.destination)) is not None:
            link.is_second_attempt = True
            link.core.take_over(failed.core)

    def _close_now(self) -> None:
        closing, self._closing = self._closing, []
        for link in closing:
            if link.connection is not None:
                del self._by_number[link.number]
                link.close(self._poller)

    def drop(self, link: Link, reason: str) -> None:
        """Ends a link that the caller can no longer use."""
        self._end(link, reason, self._monotonic(), is_deliberate=True)

    def renew(self, identity: PeerIdentity) -> None:
        """Switches to another identity and ends all links."""
        identity.validate()
        self.identity = identity
        self._end_all("this node has another id now")

    def _end_all(self, reason: str) -> None:
        now = self._monotonic()
        for link in self._all_links():
            self._end(link, reason, now, is_deliberate=True)

    def close(self) -> None:
        """Sends what fits into the socket buffers and closes everything, without callbacks."""
        self._is_closed = True
        self.flush()
        self._end_all("this node is stopping")
        self._close_now()
        if self._acceptor is not None:
            self._acceptor.close()
            self._acceptor = None

    # --- time ---

    def deadline(self) -> float | None:
        """Returns when to call `on_deadline`, or None."""
        return self._timers.due

    def on_deadline(self, now: float) -> None:
        """Handles the timeouts that are due. Call `flush` afterwards."""
        timers = self._timers
        if timers.due is None or now < timers.due:
            return
        timers.begin(now)
        own, first = self.identity.endpoint, self._first_host
        if first and first != own.host and self._network.has_address(first):
            # While an interface was down, a link has used another one, which peers may not reach.
            self.identity = evolve(self.identity, endpoint=Endpoint(first, own.port))
        if self._acceptor is not None:
            self._acceptor.resume()
        for link in self._all_links():
            self._look_after(link, timers.judge(link, now), now)
        for dial in list(self._dials.values()):
            if dial.destination in self._outgoing:
                continue
            if dial.is_wanted and dial.may_try(now):
                self._dial(dial.destination)
            elif dial.is_forgettable(now):
                del self._dials[dial.destination]
            else:
                timers.wake_at(dial.next_check())

    def _wake_at(self, when: float) -> None:
        if self._timers.wake_at(when):
            self._handler.on_earlier_deadline()

    def _look_after(self, link: Link, duty: Duty, now: float) -> None:
        if duty is Duty.NAME:
            self._connect(link, now)
        elif duty is Duty.GIVE_UP:
            if link.state is LinkState.GREETING:
                link.core.refuse(Refusal.TIMEOUT)
                self._refuse(link, Refusal.TIMEOUT.value, "", now)
            else:
                self._end(link, link.reason or "timed out", now)
        elif duty is Duty.KEEP_ALIVE:
            link.core.queue_keepalive()
            self._mark_dirty(link)
        elif duty is Duty.END_SILENT:
            self._end(link, "silent for too long", now)
        elif duty is Duty.END_IDLE:
            self._end(link, "idle", now, is_deliberate=True)

    # --- status ---

    def links(self) -> Sequence[LinkView]:
        """Returns the links that are up, for CLUSTER LINKS."""
        return [link.view() for link in self._by_number.values() if link.is_up]

    def statistics(self) -> PeerStatistics:
        resting = {one.endpoint for one in self._dials if one not in self._outgoing}
        return self._traffic.statistics(
            self._all_links(), failed_endpoints=len(resting), refused=self._refusals.counts()
        )

    def _all_links(self) -> list[Link]:
        unconnected = [link for link in self._outgoing.values() if link.connection is None]
        return [*self._by_number.values(), *unconnected]
