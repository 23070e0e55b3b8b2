"""The built-in load generator: many pipelined connections in one thread.

Each connection sends a packet and waits for all its replies. Requests are encoded before the
measurement starts, and replies are only counted. This client needs about as much CPU as a single
server, so it cannot saturate one without pipelining.

Without a rate, the next packet follows at once, as in redis-benchmark. With a rate, every packet
has a scheduled time. If its connection is still waiting for replies then, its latency is measured
from the scheduled time. So a pause of the server counts for all packets scheduled during the
pause, not only for the first one (no coordinated omission).
"""

import itertools
import select
import socket
import time
from collections import deque
from collections.abc import Callable, Iterator
from typing import Protocol

import attrs
import hiredis

from tools.bench.histogram import Histogram
from tools.bench.workload import Packet
from tools.connection import Address, ConnectionLost, open_socket

RECEIVE_BYTES = 1 << 16
ANSWER_SECONDS_MAX = 60.0
#: The shortest timeout of epoll.
PACING_SECONDS = 0.001


@attrs.define(eq=False)
class LoadResult:
    """Result of a run.

    Attributes:
        latencies: one value per request. A pipelined request has the latency of its whole packet.
        lateness: with a rate, how long after their scheduled time this client sent packets.
    """

    seconds: float = 0.0
    errors: int = 0
    first_error: str = ""
    latencies: Histogram = attrs.Factory(Histogram)
    lateness: Histogram = attrs.Factory(Histogram)

    def add_error(self, text: str) -> None:
        self.errors += 1
        self.first_error = self.first_error or text


class Codec(Protocol):
    """The protocol state of one connection."""

    def encode(self, packet: Packet) -> bytes: ...

    def count_replies(self, data: bytes, result: LoadResult) -> int:
        """Returns how many replies the data completes, and adds their errors to the result."""


class RespCodec:
    def __init__(self) -> None:
        self._reader = hiredis.Reader()

    def encode(self, packet: Packet) -> bytes:
        return packet.data

    def count_replies(self, data: bytes, result: LoadResult) -> int:
        reader = self._reader
        reader.feed(data)
        count = 0
        while (answer := reader.gets()) is not False:
            count += 1
            if isinstance(answer, hiredis.ReplyError):
                result.add_error(str(answer))
        return count


@attrs.define(eq=False)
class Link:
    """One connection.

    Attributes:
        began_ns: the time from which the latency of the current packet is measured.
        commands: number of commands in the current packet.
        waiting: number of replies that are still missing for the current packet.
        unsent: rest of the packet that did not fit into the socket buffer.
        waits_for_room: epoll also reports when the socket is writable.
        overdue: packets with their scheduled times, which wait for the current one.
    """

    channel: socket.socket
    codec: Codec
    began_ns: int = 0
    commands: int = 0
    waiting: int = 0
    unsent: bytes = b""
    waits_for_room: bool = False
    overdue: deque[tuple[Packet, int]] = attrs.Factory(deque)


class LoadClient:
    """Sends a load to one server over several connections.

    Its methods raise `ConnectionLost` if a connection is closed or no reply comes for a minute.
    """

    def __init__(
        self, address: Address, clients: int, codec: Callable[[], Codec] = RespCodec
    ) -> None:
        self._poll = select.epoll()
        self._links: dict[int, Link] = {}
        self._packets_in_flight = 0
        self._active_ns = 0
        try:
            for _ in range(clients):
                channel = open_socket(address, ANSWER_SECONDS_MAX)
                channel.setblocking(False)
                self._links[channel.fileno()] = Link(channel, codec())
                self._poll.register(channel.fileno(), select.EPOLLIN)
        except OSError as error:
            self.close()
            raise ConnectionLost(f"no connection to {address}: {error.strerror}") from error

    def close(self) -> None:
        for link in self._links.values():
            link.channel.close()
        self._links.clear()
        self._poll.close()

    def run_on_each(self, packet: Packet) -> LoadResult:
        """Sends a packet once on each connection, for example to log in."""
        return self.run(itertools.repeat(packet, len(self._links)))

    def run(
        self, packets: Iterator[Packet], *, progress: Callable[[], None] = lambda: None
    ) -> LoadResult:
        """Sends all packets as fast as the server replies. `progress` is called regularly."""
        result = LoadResult()
        begin_ns = time.perf_counter_ns()
        free: Iterator[Link] = iter(self._links.values())
        while True:
            for link in free:
                if (packet := next(packets, None)) is not None:
                    self._send(link, packet, time.perf_counter_ns())
            if not self._packets_in_flight:
                break
            progress()
            free = self._completed(ANSWER_SECONDS_MAX, result)
        result.seconds = (time.perf_counter_ns() - begin_ns) / 1e9
        return result

    def run_paced(
        self, packets: Iterator[Packet], rate: float, goes_on: Callable[[float], bool]
    ) -> LoadResult:
        """Sends `rate` packets per second as long as `goes_on(elapsed seconds)` returns True.

        `packets` must be an infinite iterator.
        """
        result = LoadResult()
        links = itertools.cycle(self._links.values())
        interval_ns = max(1, round(1e9 / rate))
        begin_ns = next_ns = time.perf_counter_ns()
        going = True
        while going or self._packets_in_flight:
            now_ns = time.perf_counter_ns()
            while next_ns <= now_ns and (going := going and goes_on((next_ns - begin_ns) / 1e9)):
                link = next(links)
                if link.waiting:
                    link.overdue.append((next(packets), next_ns))
                else:
                    self._send(link, next(packets), time.perf_counter_ns())
                    result.lateness.record(link.began_ns - next_ns)
                next_ns += interval_ns
            for link in self._completed(PACING_SECONDS, result):
                if link.overdue:
                    self._send(link, *link.overdue.popleft())
        result.seconds = (time.perf_counter_ns() - begin_ns) / 1e9
        return result

    def _completed(self, timeout_s: float, result: LoadResult) -> Iterator[Link]:
        """Reads the available replies, and yields the connections whose packet is complete."""
        events = self._poll.poll(timeout_s)
        if events:
            self._active_ns = time.perf_counter_ns()
        elif time.perf_counter_ns() - self._active_ns >= ANSWER_SECONDS_MAX * 1e9:
            raise ConnectionLost(f"no reply within {ANSWER_SECONDS_MAX:.0f} s")
        for descriptor, _ in events:
            link = self._links[descriptor]
            if link.unsent:
                self._send_rest(link)
            replies = self._receive(link, result)
            link.waiting -= replies
            if replies and not link.waiting:
                self._packets_in_flight -= 1
                result.latencies.record(time.perf_counter_ns() - link.began_ns, link.commands)
                yield link

    def _send(self, link: Link, packet: Packet, began_ns: int) -> None:
        if not self._packets_in_flight:
            self._active_ns = time.perf_counter_ns()
        self._packets_in_flight += 1
        link.commands = link.waiting = packet.commands
        link.unsent = link.codec.encode(packet)
        link.began_ns = began_ns
        self._send_rest(link)

    def _send_rest(self, link: Link) -> None:
        try:
            taken = link.channel.send(link.unsent)
        except BlockingIOError:
            taken = 0
        except OSError as error:
            raise ConnectionLost(f"the server closed a connection: {error.strerror}") from error
        link.unsent = link.unsent[taken:]
        wants_room = bool(link.unsent)
        if wants_room != link.waits_for_room:
            link.waits_for_room = wants_room
            interest = select.EPOLLIN | select.EPOLLOUT if wants_room else select.EPOLLIN
            self._poll.modify(link.channel.fileno(), interest)

    def _receive(self, link: Link, result: LoadResult) -> int:
        try:
            data = link.channel.recv(RECEIVE_BYTES)
        except BlockingIOError:
            return 0
        except OSError as error:
            raise ConnectionLost(f"the server closed a connection: {error.strerror}") from error
        if not data:
            raise ConnectionLost("the server closed a connection")
        return link.codec.count_replies(data, result)
