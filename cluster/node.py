"""Runs the control plane of a node on real sockets and a real disk.

    ClusterNode.run
    ├─ control task    messages, requests and deadlines -> control plane
    ├─ datagram task   UDP -> control plane
    ├─ journal task    save queue -> disk -> control plane
    ├─ table task      membership -> SQLite
    └─ name task       DNS lookups

The reactor reads the links. Data messages go straight to the server. Control messages wait in an
inbox until the tick has ended, so the map never changes during a tick.
"""

import logging
import math
import os
import socket
from collections import Counter, deque
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from functools import partial
from random import Random, SystemRandom
from typing import Final, Protocol

import trio
from attrs import evolve, frozen

from cluster import events
from cluster.control_plane import ControlPlane
from cluster.control_state import ControlState
from cluster.data_plane import DATA_MESSAGES, DataHandler, DataPort, PeerLink
from cluster.errors import ClusterStopped
from cluster.identity import Endpoint, NodeId, is_wildcard
from cluster.journal.identity_file import Identity
from cluster.journal.journal import DIRECTORY_NAME
from cluster.journal.reserve import with_reserve
from cluster.journal.state_directory import OpenedState, cluster_files, open_state, renew_state
from cluster.journal.writer import CHECK_INTERVAL_S, JournalWriter
from cluster.membership.events import MemberChanged, MemberForgotten, MemberView
from cluster.membership.heartbeats import PhiReading
from cluster.membership.membership_table import MemberRow, MembershipTable, member_row
from cluster.membership.table_writer import MembershipWriter
from cluster.metadata.metadata_log import MetadataStatus
from cluster.metadata.values import Claim, ClusterMap
from cluster.metadata.views import SlotView
from cluster.options import ClusterOptions
from cluster.replication.messages import JournalRecord
from cluster.requests import (
    Answer,
    ClusterRequestRefused,
    Done,
    Leave,
    Request,
    RequestRefused,
    Reset,
    ScaleSuspicions,
    SetClientPort,
    new_request_id,
)
from cluster.statistics import ClusterStatistics, TableStatistics
from cluster.transport.datagrams import Datagrams, bind_datagrams
from cluster.transport.hello import PeerIdentity
from cluster.transport.link import Link
from cluster.transport.messages import (
    MapReply,
    MapRequest,
    NodeStateRequest,
    PeerMessage,
    encode_message,
)
from cluster.transport.names import NameCache
from cluster.transport.network import SocketListener, listen, listen_failure
from cluster.transport.peer_sockets import PeerSockets
from cluster.transport.poller import Poller
from cluster.transport.statistics import DUPLICATE, OWN_ID, LinkView
from cluster.transport.tls import CertificateDates, TlsContexts, load_tls, read_dates
from cluster.versions import PROTOCOL_MIN
from storage.blocking import run_in_thread
from storage.files import FileSystem
from storage.wakeup import Wakeup

logger = logging.getLogger(__name__)

_TIMED_OUT: Final = "TIMEOUT the cluster has not agreed in time"
_STOPPING: Final = "SHUTDOWN this node is stopping"
_RESTARTED: Final = "RESET this node has left its cluster"
_TOO_MANY: Final = "BUSY too many requests to the cluster are pending"


class NodeIo(Poller, Protocol):
    """The part of the reactor's `Io` that a node uses."""

    def monotonic(self) -> float: ...

    def wall_ms(self) -> int: ...

    def wake(self) -> None: ...


@frozen
class _Resources:
    files: FileSystem
    listener: SocketListener
    udp: socket.socket
    tls: TlsContexts | None
    certificate_dates: CertificateDates | None


@frozen
class _PendingRequest:
    request: Request
    on_answer: Callable[[Answer], None]
    expires_at: float


async def open_node(
    options: ClusterOptions, io: NodeIo, data: DataPort, files: FileSystem | None = None
) -> ClusterNode:
    """Opens the sockets and the journal of a node; `ClusterNode.run` closes them.

    Sockets come first, so that nothing is written if the port is in use.

    Raises:
        ClusterError: an option is invalid, or a record cannot be read.
        OSError: a socket, a TLS file or the directory cannot be opened.
        StorageError: the journal is damaged.
    """
    options.validate()
    host, port = options.listening.host, options.listening.port
    with ExitStack() as cleanup:
        try:
            listener = cleanup.enter_context(closing(listen(host, port)))
            udp = cleanup.enter_context(bind_datagrams(host, port))
        except OSError as failure:
            place = f"for other nodes on {host} port {port}"
            raise listen_failure(
                failure, place, port_option="gossip-port", address_option="gossip-bind"
            ) from None
        tls = dates = None
        if pem := options.tls:
            tls = load_tls(certificate=pem.certificate, key=pem.key, authority=pem.authority)
            dates = read_dates(pem.certificate, pem.authority, now_ms=io.wall_ms())
        if files is None:
            files = await run_in_thread(cluster_files, options.data_directory)
        opened = await run_in_thread(
            with_reserve, files, partial(open_state, files, SystemRandom())
        )
        cleanup.callback(opened.journal.close)
        if opened.journal.torn_bytes:
            logger.info("Dropped an incomplete write at the end of the cluster journal")
        node = ClusterNode(options, opened, _Resources(files, listener, udp, tls, dates), io, data)
        cleanup.pop_all()
    return node


class ClusterNode:
    """Implements the server's `ClusterPort`, which documents its methods.

    Attributes:
        peers: the links; the reactor reads their sockets.
    """

    def __init__(
        self,
        options: ClusterOptions,
        opened: OpenedState,
        resources: _Resources,
        io: NodeIo,
        data: DataPort,
    ) -> None:
        self._options, self._io, self._data, self._files = options, io, data, resources.files
        self._rng = Random()
        self._certificate_dates, self._logged_trouble = resources.certificate_dates, ""
        self._log_certificate_trouble()
        self._plane = self._create_plane(opened, options.announced)
        identity = PeerIdentity(
            options.cluster_name, self.own_id, opened.identity.generation, options.announced
        )
        self._names = names = NameCache(io.monotonic)
        self.peers = PeerSockets(
            io,
            identity,
            options.transport,
            handler=self,
            secret=options.secret,
            rng=SystemRandom(),
            monotonic=io.monotonic,
            wall_ms=io.wall_ms,
            listener=resources.listener,
            names=names,
            tls=resources.tls,
            learns_address=options.learns_address,
        )
        self._datagrams = Datagrams(
            resources.udp,
            identity,
            options.transport,
            secret=options.secret,
            monotonic=io.monotonic,
            names=names,
        )
        self._journal = JournalWriter(opened.journal, resources.files, run_in_thread)
        self._journal_wakeup = Wakeup()
        table = MembershipTable(os.path.join(options.data_directory, DIRECTORY_NAME))
        self._table = MembershipWriter(table, self._member_rows, io.wall_ms, run_in_thread)
        self._handler: DataHandler | None = None
        self._sleep = trio.CancelScope()
        #: Inputs with their sizes.
        self._inbox: deque[tuple[events.Input, int]] = deque()
        self._inbox_bytes = 0
        self._unsaved_since = math.inf
        #: By request id, oldest first.
        self._requests: dict[int, _PendingRequest] = {}
        #: Requests that changed a setting. They are replayed when the control plane restarts.
        self._settings: dict[type, Request] = {}
        self._counts: Counter[str] = Counter()
        self._restart: events.Restart | None = None
        self._announced = options.announced
        self._leaders: Mapping[int, NodeId] = {}
        self._view: SlotView | None = None

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs until cancelled.

        Raises ClusterStopped, in an ExceptionGroup, to end the process.
        """
        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._write_journal)
                nursery.start_soon(self._receive_datagrams)
                nursery.start_soon(self._table.run)
                nursery.start_soon(self._names.run)
                number = self._plane.state.generation.number
                logger.info("Node %s, generation %d, at %s", self.own_id, number, self.endpoint)
                task_status.started()
                await self._control()
        finally:
            self._abandon(list(self._requests), _STOPPING)
            self.peers.close()
            self._datagrams.close()
            self._journal.close()

    async def leave(self) -> None:
        """Announces the shutdown, so that other nodes need not detect it. Call during `run`."""
        with trio.move_on_after(self._options.limits.leave_timeout_s):
            with suppress(ClusterRequestRefused):
                await self.request(Leave())
                return
        logger.warning("The shutdown could not be announced to all other nodes")

    # --- ClusterPort ---

    @property
    def own_id(self) -> NodeId:
        return self._plane.state.own_id

    @property
    def endpoint(self) -> Endpoint:
        return self.peers.identity.endpoint

    def announce(self, host: str, port: int) -> None:
        listening = self._options.listening
        if not host and not is_wildcard(listening.host):
            host = listening.host
        self.peers.announce(host, port or listening.port)
        self._check_endpoint()

    def map(self) -> ClusterMap | None:
        return self._plane.state.serving_map

    @property
    def is_starting(self) -> bool:
        state = self._plane.state
        return state.is_unverified and state.map is not None

    @property
    def may_adopt_keys(self) -> bool:
        """Whether the keys of a former single server can still become part of a cluster."""
        current = self._plane.state.map
        return current is None or any(
            partition.voters == (self.own_id,) for partition in current.partitions.values()
        )

    @property
    def is_detached(self) -> bool:
        """Whether this node was removed or reset, and has not been invited since."""
        return self._plane.state.is_detached

    @property
    def expects_cluster(self) -> bool:
        return self._plane.state.has_contact or self._plane.state.bootstrap.durable.is_detached

    def slot_view(self) -> SlotView | None:
        current = self.map()
        if current is None:
            return None
        view = self._view
        if view is None or not (view.map is current or current.has_layout_of(view.map)):
            view = self._view = SlotView(current, self._leaders)
        view.map = current
        return view

    def show_leaders(self, leaders: Mapping[int, NodeId]) -> None:
        self._leaders, self._view = leaders, None

    def group_records(self) -> Mapping[int, JournalRecord]:
        return self._plane.state.groups.by_group

    def save_groups(self, records: Sequence[JournalRecord], on_saved: Callable[[], None]) -> None:
        state = self._plane.state
        state.outbox.saves.add((state.groups.add(records),), lambda now: on_saved())
        self._journal_wakeup.ring()

    def members(self) -> Sequence[MemberView]:
        return self._plane.state.swim.members()

    def busy_members(self) -> Sequence[NodeId]:
        return self._plane.state.busy_members()

    def report_busy(self) -> None:
        for datagram in self._plane.busy_datagrams():
            host, port = datagram.endpoint.host, datagram.endpoint.port
            self._datagrams.send_quietly(self._names.known(host), port, datagram.payload)

    def is_member(self, node: NodeId, start: int) -> bool:
        state = self._plane.state
        return state.map is not None and node in state.map.members and state.is_known(node, start)

    def claims(self) -> Claim:
        return self._plane.state.bootstrap.durable.claim

    def phi(self) -> Mapping[NodeId, PhiReading]:
        return self._plane.heartbeats.readings(self._io.monotonic())

    def metadata(self) -> MetadataStatus:
        return self._plane.state.log.status

    def links(self) -> Sequence[LinkView]:
        return self.peers.links()

    async def request(self, request: Request) -> Done:
        sender, receiver = trio.open_memory_channel[Answer](1)
        self.request_nowait(request, sender.send_nowait)
        answer = await receiver.receive()
        if isinstance(answer, RequestRefused):
            raise ClusterRequestRefused(answer.text, is_unknown=answer.is_unknown)
        return answer

    def request_nowait(self, request: Request, on_answer: Callable[[Answer], None]) -> None:
        limits, request_id = self._options.limits, new_request_id(self._rng)
        self._counts["requests"] += 1
        expires_at = self._io.monotonic() + limits.request_timeout_s
        self._requests[request_id] = _PendingRequest(request, on_answer, expires_at)
        if len(self._requests) > limits.requests_max:
            self._answer(request_id, RequestRefused(_TOO_MANY))
            return
        if isinstance(request, SetClientPort | ScaleSuspicions):
            self._settings[type(request)] = request
        self._enqueue(events.Requested(request_id, request))

    def attach(self, handler: DataHandler) -> None:
        self._handler = handler

    def send(self, endpoint: Endpoint, message: PeerMessage) -> bool:
        return self.peers.send(endpoint, message)

    def publication_backlog_bytes(self) -> int:
        return self.peers.publication_backlog_bytes()

    def drop(self, link: PeerLink, reason: str) -> None:
        assert isinstance(link, Link)
        self.peers.drop(link, reason)

    def statistics(self) -> ClusterStatistics:
        counts, dates = self._counts, self._certificate_dates
        return ClusterStatistics(
            control=self._plane.statistics(),
            peers=self.peers.statistics(),
            datagrams=self._datagrams.statistics(),
            journal=self._journal.statistics(len(self._plane.state.outbox.saves)),
            table=TableStatistics(self._table.batches, self._table.failures),
            inputs=counts["inputs"],
            inputs_dropped=counts["inputs_dropped"],
            messages_unclaimed=counts["messages_unclaimed"],
            requests=counts["requests"],
            requests_refused=counts["requests_refused"],
            requests_timed_out=counts["requests_timed_out"],
            requests_waiting=len(self._requests),
            certificate_trouble=self._certificate_trouble(),
            certificate_remaining_s=dates.remaining_s(self._io.wall_ms()) if dates else math.inf,
        )

    # --- LinkHandler ---

    def on_message(self, link: Link, message: PeerMessage) -> None:
        if link.core.protocol < self.peers.protocol:
            self._answer_older_build(link, message)
            return
        if isinstance(message, DATA_MESSAGES):
            if self._handler is None:
                self._counts["messages_unclaimed"] += 1
            else:
                self._handler.on_message(link, message)
            return
        limits, size = self._options.limits, len(encode_message(message))
        has_room = len(self._inbox) < limits.inbox_count_max
        if has_room and self._inbox_bytes + size <= limits.inbox_bytes_max:
            event = events.MessageReceived(link.node, link.endpoint, message, link.start)
            self._enqueue(event, size)
        else:
            self._counts["inputs_dropped"] += 1  # all control protocols repeat their messages

    def on_link_up(self, link: Link) -> None:
        self._check_endpoint()
        if link.dial is not None and link.dial.endpoint != link.endpoint:
            self._enqueue(events.AliasFound(link.dial.endpoint, link.node))

    def on_link_down(self, link: Link, reason: str) -> None:
        if link.is_outgoing:
            self._enqueue(events.LinkFailed(link.endpoint))
        if self._handler is not None:
            self._handler.on_link_down(link)

    def on_dial_failed(self, endpoint: Endpoint, reason: str) -> None:
        self._enqueue(events.LinkFailed(endpoint, is_duplicate=reason == DUPLICATE))
        if reason == OWN_ID:
            self._enqueue(events.AliasFound(endpoint, self.own_id))

    def on_earlier_deadline(self) -> None:
        self._sleep.cancel()

    # --- tasks ---

    async def _control(self) -> None:
        while True:
            # From here on, new input cancels the sleep below and `_flush` sets its deadline.
            is_due = self._sleep.deadline <= trio.current_time()
            self._sleep = trio.CancelScope()
            now = self._io.monotonic()
            for _ in range(min(len(self._inbox), self._options.limits.turn_inputs_max)):
                if self._plane.state.is_ended:
                    break
                event, size = self._inbox.popleft()
                self._inbox_bytes -= size
                self._handle(event, now)
            if is_due:
                self._plane.on_deadline(now)
                self.peers.on_deadline(now)
                self._check_endpoint()
                self._log_certificate_trouble()
                if late := [key for key, r in self._requests.items() if r.expires_at <= now]:
                    self._counts["requests_timed_out"] += len(late)
                    self._abandon(late, _TIMED_OUT)
            self._flush()
            if self._inbox and self._restart is None:
                self._sleep.cancel()
            with self._sleep:
                await trio.sleep_forever()

    async def _receive_datagrams(self) -> None:
        while True:
            for source, opened in await self._datagrams.receive():
                event = events.DatagramReceived(
                    source, opened.payload, opened.sender, opened.nonce
                )
                self._handle(event, self._io.monotonic())
            self._flush()

    async def _write_journal(self) -> None:
        check_at = trio.current_time() + CHECK_INTERVAL_S
        while True:
            saves = self._plane.state.outbox.saves
            if self._restart is not None:
                await self._restart_plane(self._restart)
            elif trio.current_time() >= check_at:
                if not await self._journal.check():
                    saves.is_failing = True  # the control plane then queues a rewrite
                check_at = trio.current_time() + CHECK_INTERVAL_S
            elif not saves:
                await self._journal_wakeup.wait(max(0, check_at - trio.current_time()))
            elif await self._journal.write(write := saves.next_write()):
                saves.is_failing, self._unsaved_since = False, math.inf
                self._handle(events.Saved(write), self._io.monotonic())
                self._flush()
            else:
                saves.is_failing = True

    async def _restart_plane(self, restart: events.Restart) -> None:
        state = self._plane.state
        former = Identity(state.own_id, state.generation) if restart.is_same_node else None
        opened = await self._journal.replace(
            partial(renew_state, self._files, restart.records, SystemRandom(), former=former)
        )
        node, generation = opened.identity.node, opened.identity.generation
        identity = evolve(self.peers.identity, node=node, generation=generation, cluster=None)
        self.peers.renew(identity)
        self._datagrams.renew(identity)
        for member in self.members():
            self._table.remove(member.node)
        self._plane = self._create_plane(opened, self.endpoint)
        self._restart = self._view = None
        self._leaders = {}
        logger.warning("This is node %s from now on", node)
        # Everything that is pending was meant for the previous control plane.
        self._inbox.clear()
        self._inbox_bytes, self._unsaved_since = 0, math.inf
        pending = list(self._requests)
        for request in self._settings.values():
            self._enqueue(events.Requested(0, request))
        self._flush()
        for answered in restart.answers:
            self._answer(answered.request_id, answered.answer)
        for request_id in pending:
            waiting = self._requests.get(request_id)
            if waiting is not None and isinstance(waiting.request, Reset):
                # `redis-cli --cluster del-node` resets a node that has just been removed.
                self._enqueue(events.Requested(request_id, waiting.request))
            else:
                self._abandon([request_id], _RESTARTED)

    # --- inputs and outputs ---

    def _create_plane(self, opened: OpenedState, endpoint: Endpoint) -> ControlPlane:
        state = ControlState(
            opened.identity,
            opened.records,
            endpoint=endpoint,
            metadata=self._options.metadata,
            options=self._options.control,
            data=self._data,
            rng=self._rng,
            now=self._io.monotonic(),
        )
        return ControlPlane(state, opened.records)

    def _certificate_trouble(self) -> str:
        """Open links outlive the certificate, so nothing else shows its expiry."""
        pem, dates = self._options.tls, self._certificate_dates
        if pem is None or dates is None or not (problem := dates.problem(self._io.wall_ms())):
            return ""
        return (
            f"the certificate that this node read from cluster-tls-cert-file {pem.certificate} "
            f"or its authority in {pem.authority} {problem}, so new connections to other nodes "
            "fail. Check the clock, or replace the files and restart the node; see "
            '"Renew a certificate" in docs/tls.md'
        )

    def _log_certificate_trouble(self) -> None:
        trouble = self._certificate_trouble()
        if trouble and trouble != self._logged_trouble:
            logger.warning("%s", trouble[0].upper() + trouble[1:])
        self._logged_trouble = trouble

    def _answer_older_build(self, link: Link, message: PeerMessage) -> None:
        """Shows the version in use to a peer that does not support it. Changes no state.

        A member exits when it gets the map. It gets no delta, whose commands it could misapply.
        """
        current = self._plane.state.map
        if isinstance(message, NodeStateRequest):
            link.send(self._plane.node_state(message.token))
        elif isinstance(message, MapRequest) and current and message.cluster == current.cluster:
            link.send(MapReply(current.cluster, None, current, [], message.token))
        else:
            # The peer refuses this handshake, and logs the versions that it would need.
            self.peers.send(link.endpoint, NodeStateRequest(0))

    def _enqueue(self, event: events.Input, size: int = 0) -> None:
        self._inbox.append((event, size))
        self._inbox_bytes += size
        self._sleep.cancel()

    def _handle(self, event: events.Input, now: float) -> None:
        self._counts["inputs"] += 1
        self._plane.handle(event, now)

    def _flush(self) -> None:
        """Acts on the outputs of the control plane, and sets the timer of the control task."""
        outbox = self._plane.state.outbox
        for output in outbox.take():
            self._act(output)
        self.peers.flush()
        if outbox.saves.queued_bytes:
            self._journal_wakeup.ring()
            now = self._io.monotonic()
            self._unsaved_since = min(self._unsaved_since, now)
            if now - self._unsaved_since > self._options.limits.save_timeout_s:
                outbox.saves.is_failing = True
            if outbox.saves.queued_bytes > self._options.limits.unsaved_bytes_max:
                raise ClusterStopped("the cluster journal could not be written for too long")
        due = next(iter(self._requests.values())).expires_at if self._requests else math.inf
        for time in (self._plane.deadline(), self.peers.deadline()):
            if time is not None and time < due:
                due = time
        self._sleep.deadline = trio.current_time() + due - self._io.monotonic()

    def _act(self, output: events.Output) -> None:
        match output:
            case events.SendDatagram():
                self._datagrams.send(output.endpoint, output.payload)
            case events.SendMessage():
                self.peers.send(output.endpoint, output.message)
            case events.Answered(request_id, answer):
                self._answer(request_id, answer)
            case events.MapChanged(newer):
                cluster = None if newer is None else newer.cluster
                self.peers.identity = evolve(self.peers.identity, cluster=cluster)
                # The version also applies while this node has a map but does not serve.
                known = self._plane.state.map
                self.peers.use_protocol(PROTOCOL_MIN if known is None else known.protocol)
                if self._handler is not None:
                    self._handler.on_map_changed()
                self._io.wake()
            case MemberChanged(member):
                if self._options.learns_address:
                    self.peers.learn_of(member.endpoint)
                    self._check_endpoint()
                self._table.refresh_soon()
            case MemberForgotten(node):
                self._table.remove(node)
            case events.LogLine(level, text):
                logger.log(level, "%s", text)
            case events.Restart():
                self._restart = output
                self._journal_wakeup.ring()
            case events.Stop(reason):
                raise ClusterStopped(reason)

    def _answer(self, request_id: int, answer: Answer) -> None:
        if pending := self._requests.pop(request_id, None):
            self._counts["requests_refused"] += isinstance(answer, RequestRefused)
            pending.on_answer(answer)
            self._io.wake()

    def _abandon(self, request_ids: list[int], error: str) -> None:
        for request_id in request_ids:
            if pending := self._requests.pop(request_id, None):
                pending.on_answer(RequestRefused(error, is_unknown=True))

    def _check_endpoint(self) -> None:
        if self._announced != self.endpoint:
            self._announced = self.endpoint
            logger.info("Other nodes reach this node at %s", self.endpoint)
            self._enqueue(events.EndpointChanged(self.endpoint))

    def _member_rows(self) -> list[MemberRow]:
        now, wall_ms, readings = self._io.monotonic(), self._io.wall_ms(), self.phi()
        rows = []
        for view in self.members():
            reading = readings.get(view.node)
            phi, silent_s = (reading.phi, reading.age_s) if reading else (None, None)
            rows.append(member_row(view, phi=phi, silent_s=silent_s, now=now, wall_ms=wall_ms))
        return rows
