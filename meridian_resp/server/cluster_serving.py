"""The part of a tick that only cluster nodes have.

    begin_tick      read the data connections, open and close partitions
    run_forwarded   requests of other nodes
    ...             commands of this node's clients: executed here, or forwarded
    commit          append, release replies that have their quorum, send one message to each peer

Changes of the map and broken links may be reported between two ticks. Then a tick is requested,
because replies and messages are sent only at the end of a tick.
"""

import logging
import math
import time
from typing import TYPE_CHECKING, Final, Protocol

import trio
from attrs import frozen

from cluster.transport.messages import GroupConnection, GroupMessages
from meridian_resp.config.choices import AppendFsync
from meridian_resp.routing.change_feed import ChangeFeed
from meridian_resp.routing.connections import Connections
from meridian_resp.routing.forward_execution import NOT_READY
from meridian_resp.routing.forwarding import Forwarding
from meridian_resp.routing.gathering import Gathering
from meridian_resp.routing.publications import MovedSubscribers, Publishing, Receiving
from meridian_resp.routing.replicas import Replicas
from meridian_resp.routing.routed_commands import RoutedCommands
from meridian_resp.routing.routing import Routing
from meridian_resp.server.busy_timer import BusyTimer
from meridian_resp.server.faults import report_fault
from meridian_resp.server.replication_health import ReplicationHealth
from meridian_resp.session.cluster_port import is_outside
from storage.errors import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from cluster.data_plane import DataMessage, PeerLink
    from meridian_resp.config.settings import Settings
    from meridian_resp.routing.connections import Peer
    from meridian_resp.routing.forward_execution import ForwardExecution
    from meridian_resp.routing.messages import TickMessage
    from meridian_resp.server.late_replies import LateReplies
    from meridian_resp.server.output import Output
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.context import Context
    from meridian_resp.session.pubsub import PubSub
    from meridian_resp.session.session import Session
    from storage.engine import Engine

logger = logging.getLogger(__name__)

#: Minimum time between two checks of timeouts. The checks need no timer of their own, because the
#: timers of the replication core cause regular ticks.
_CHECK_S: Final = 0.1
#: The timer is not reset if it would fire at most this much too early. This saves resetting it in
#: most ticks.
_TIMER_EARLY_S: Final = 0.002
#: How long a stopping node tries to hand over its leaderships, and to save that it has stopped.
_RESIGN_S: Final = 3.0
#: Time in a long tick before the first `Busy` datagram, and between two of them.
_BUSY_INTERVAL_S: Final = 0.5
#: The modules whose state `keep_alive` changes, so it must not interrupt them.
_SENDING_MODULES: Final = ("cluster.transport.", Connections.__module__)


class PeerIo(Protocol):
    """The sockets of links; implemented by `PeerSockets` on a running server."""

    def handles(self, number: int) -> bool:
        """Returns whether a socket belongs to a link."""

    def on_ready(self, number: int, events: int) -> None:
        """Must be called when a socket is ready."""

    def flush(self) -> None:
        """Sends queued messages."""

    def fill_buffers(self) -> None:
        """Sends as much as the sockets accept, without waiting until they are reported ready."""


@frozen
class ClusterParts:
    """The parts that only a cluster node has. `boot` is from `os_files.boot_id`."""

    port: ClusterPort
    peers: PeerIo
    boot: str


class DataPlane:
    """The parts that route and replicate the commands of this node's clients."""

    def __init__(
        self,
        parts: ClusterParts,
        engine: Engine,
        context: Context,
        output: Output,
        monotonic: Callable[[], float],
    ) -> None:
        settings, random = context.settings, context.random
        self.replicas = replicas = Replicas(
            parts.port, engine, context.keyspace, settings, output,
            boot=parts.boot, random=random, monotonic=monotonic, find_tick=lambda: context.ticks,
        )  # fmt: skip
        self.connections = Connections(parts.port, replicas, settings.peer_queue_max_bytes)
        self.routing = Routing(replicas, self.connections, settings)
        self.forwarding = Forwarding(
            self.routing,
            settings,
            monotonic=monotonic,
            mark_dirty=output.mark_dirty,
            request_tick=output.request_tick,
            late_errors=output.late_errors,
        )
        self.tracking, self.sessions = context.server.tracking, context.server.sessions
        self.feed = ChangeFeed(self.tracking, replicas, self.connections, self.routing)
        self.gathering = Gathering(replicas, self.routing, self.forwarding, random)
        self.commands = RoutedCommands(
            replicas, self.connections, self.routing, self.forwarding, self.gathering
        )


class ClusterServing:
    """Drives replication and forwarding. Implements `DataHandler`.

    Args:
        on_partitions_changed: called when partitions may have been opened or closed.
    """

    def __init__(
        self,
        parts: ClusterParts,
        plane: DataPlane,
        execution: ForwardExecution,
        output: Output,
        late_replies: LateReplies,
        pubsub: PubSub,
        settings: Settings,
        *,
        monotonic: Callable[[], float],
        on_partitions_changed: Callable[[], None],
    ) -> None:
        self._port, self._peers = parts.port, parts.peers
        self.replicas, self.connections = plane.replicas, plane.connections
        self.routing, self.forwarding = plane.routing, plane.forwarding
        self.gathering, self._sessions = plane.gathering, plane.sessions
        self._tracking, self._feed = plane.tracking, plane.feed
        self.execution = execution
        self.late_replies = late_replies
        self.health = ReplicationHealth(self.replicas, self.routing, self.connections)
        self._publishing = Publishing(parts.port, self.replicas, pubsub)
        self._receiving = Receiving(parts.port, pubsub, monotonic)
        self._moved_subscribers = MovedSubscribers(parts.port, self.routing, pubsub)
        self._output = output
        self._pubsub = pubsub
        self._settings = settings
        self._monotonic = monotonic
        self._on_partitions_changed = on_partitions_changed
        self._check_at = 0.0
        #: How long the last call of `run_forwarded` took.
        self.forwarded_s = 0.0
        #: When the timer task requests the next tick.
        self._timer_at = math.inf
        self._timer = trio.CancelScope()
        self._is_stopped = False
        self._is_fsync_always = self.replicas.options.is_fsync_always
        #: When the replication core must be called next. If the call is more than `_CHECK_S` late,
        #: this process is assumed to have been paused.
        self._due_at = math.inf
        self._kept_alive_at = self._reported_busy_at = -math.inf
        self.busy_timer = BusyTimer(
            self.keep_alive,
            _SENDING_MODULES,
            monotonic,
            time.thread_time,
            callbacks=("cluster.replication.",),
        )
        settings.on_change("cluster-require-full-coverage", self._take_coverage)
        settings.on_change("consistency-default", self._take_default_level)
        parts.port.attach(self)
        self.on_map_changed()

    def _take_coverage(self) -> None:
        self.routing.change_map()
        self.routing.update(self._monotonic())

    def _take_default_level(self) -> None:
        self.replicas.default_level = self._settings.consistency_default.value

    # --- a tick ---

    def is_link(self, number: int) -> bool:
        """Returns whether `begin_tick` handles the events of this descriptor."""
        return self._peers.handles(number)

    def begin_tick(self, events: list[tuple[int, int]]) -> list[tuple[int, int]]:
        """Reads the links; returns the events of other sockets."""
        self._excuse_pause(self._monotonic())
        others = []
        handles = self._peers.handles
        for event in events:
            if handles(event[0]):
                self._peers.on_ready(*event)
            else:
                others.append(event)
        if self._receiving.messages:
            self._receiving.deliver()
        own = self.connections.own
        if own.requests or own.replies:
            self._take(own, own.take_message([]))
        self.refresh()
        return others

    def has_woken_waiters(self) -> bool:
        """Returns whether commands that waited for room in a partition have yet to be retried."""
        return self.execution.has_woken_waiters or bool(self.forwarding.find_woken_waiters())

    def run_forwarded(self) -> None:
        self.forwarded_s = 0.0
        if self.execution.has_work:
            began_s = self._monotonic()
            self.execution.run()
            self.forwarded_s = self._monotonic() - began_s
            self.late_replies.count_forwarded(self.forwarded_s)

    def _take(self, peer: Peer, message: TickMessage) -> None:
        if message.feed:
            self._feed.receive(peer, message.feed)
        if message.requests:
            self.execution.receive(peer, message.requests)
        if message.replies:
            self.forwarding.on_replies(peer, message.replies)

    def refresh(self) -> None:
        """Applies changes of leaders and connections.

        Must not be called between the first command of a tick and the append of its writes.
        """
        replicas, connections = self.replicas, self.connections
        replicas.refresh()
        if replicas.has_changed or connections.has_changed:
            replicas.has_changed = connections.has_changed = False
            while connections.ended:
                self._feed.forget_peer(connections.ended[-1])
                self.execution.forget_peer(connections.ended.pop())
            self.execution.restart_orphans()
            self.execution.retry_held()
            self._on_partitions_changed()
            self.routing.update(self._monotonic())
            self._feed.follow_routes()
            self._port.show_leaders(self.routing.leaders)
            self.forwarding.check()
            self._output.request_tick()
        elif self.forwarding.must_retry:
            self.forwarding.retry_parked()

    def commit(self) -> None:
        """Appends the writes of the tick to the log, and sends the messages for the peers."""
        replicas, execution, now = self.replicas, self.execution, self._monotonic()
        self._excuse_pause(now)
        self.busy_timer.reset(now)
        if execution.running:
            execution.collect(self._output.dirty)
        execution.report_running(now)
        self.late_replies.choose_client()
        writes = replicas.take_writes()
        if self._pubsub.outgoing:
            self._publishing.take_tick(writes, now)
        if self._tracking.changes:
            self._feed.take_tick(writes)
        is_always = self._settings.appendfsync is AppendFsync.ALWAYS
        if is_always is not self._is_fsync_always:
            self._is_fsync_always = is_always
            replicas.core.set_fsync_always(is_always)
        messages = replicas.commit(writes, now)
        if self._publishing.batches or self._pubsub.is_congested:
            has_new_turns = self._publishing.send_released()
            if self._publishing.update_congestion(now) or has_new_turns:
                self.forwarding.report_room()
        if self._tracking.is_active:
            self._feed.subscribe()
        self.connections.send(messages, now)
        if now >= self._check_at:
            self._check(now)
        self.refresh()
        self._peers.flush()
        if replicas.must_wake_waiters:
            replicas.must_wake_waiters = False
            self.forwarding.report_room()
            execution.report_room()
        own = self.connections.own
        if own.requests or own.replies or execution.has_work or self._receiving.messages:
            self._output.request_tick()
        deadline = replicas.core.deadline
        self._due_at = max(deadline, now)
        if not self._timer_at <= deadline < self._timer_at + _TIMER_EARLY_S:
            self._timer_at = deadline
            # Trio uses a different clock, so the deadline is relative. The extra microsecond keeps
            # a rounding error from firing the timer early.
            self._timer.relative_deadline = self._due_at - now + 1e-6

    def _excuse_pause(self, now: float) -> None:
        """Extends the timeouts of the peers by the time for which this process was paused.

        Otherwise a long command, or a lack of CPU time, would make the peers seem unresponsive.
        """
        pause_s = now - self._due_at
        if pause_s > _CHECK_S:
            self._due_at = now
            self.replicas.excuse_pause(pause_s)
            self.forwarding.excuse_pause(pause_s, now)
            for connection in self.connections.by_node.values():
                connection.heard_at += pause_s

    def _check(self, now: float) -> None:
        """Checks the timeouts."""
        self._check_at = now + _CHECK_S
        self.connections.check(now, self.replicas.options.election_timeout_s)
        self.connections.connect(self.routing.wanted, now)
        self.forwarding.check()
        self._feed.check(now)
        self._receiving.check_senders(now)
        for session in self._moved_subscribers.find(now):
            self._output.close_after_output(session, "its shard channel has another leader")
        self.execution.retry_held()
        self.replicas.refuse_stalled_jobs(now, NOT_READY)
        self.replicas.decline_if_refusing()
        self.health.log_changes(now)
        if reports := self.replicas.core.take_reports():
            self._port.request_nowait(reports, lambda answer: None)
        if caught_up := self.replicas.core.take_caught_up():
            self._port.request_nowait(caught_up, lambda answer: None)

    def end_wait(self, session: Session, refusal: str = "") -> bool:
        """See `Forwarding.end_wait`. A request that waits on this node is cancelled at once.

        Its cancellation would arrive in the next tick, after the writes of this one.
        """
        own = self.connections.own
        count = len(own.requests)
        has_ended = self.forwarding.end_wait(session, refusal)
        for cancel in own.requests[count:]:
            self.execution.cancel(own, cancel)
        if own in self.execution.received:  # the request may not have started yet
            self.execution.receive(own, own.requests[count:])
        return has_ended

    def keep_alive(self) -> None:
        """Sends keepalives to the peers during a long command.

        Does nothing until a tick is overdue, so it may be called often. `busy_timer` calls it in
        the middle of any code but that of `_SENDING_MODULES`, so it must change no other state.
        """
        now = self._monotonic()
        if now < max(self._due_at, self._kept_alive_at) + _CHECK_S:
            return
        self._kept_alive_at = now
        try:
            self.connections.keep_alive()
            self._peers.fill_buffers()
            if now >= max(self._due_at, self._reported_busy_at) + _BUSY_INTERVAL_S:
                self._reported_busy_at = now
                self._port.report_busy()
        except MemoryError as failure:  # a link may have lost frames, so the process must end
            report_fault(failure, "a keepalive")

    # --- running and stopping ---

    async def run(self) -> None:
        """Requests a tick whenever the replication core needs one, until cancelled."""
        while True:
            self._timer_at = math.inf
            with trio.CancelScope() as self._timer:
                self._output.request_tick()
                await trio.sleep_forever()

    async def prepare_stop(self) -> None:
        """Resigns, and delivers the elements that other nodes have popped for blocked clients."""
        self.forwarding.stop_blocking()
        # These include clients whose element has arrived, but is not in their output yet.
        blocked = [session for session in self._sessions() if session.is_blocked_elsewhere]
        await self.resign()
        with trio.move_on_after(_RESIGN_S):
            for session in blocked:
                while session.is_blocked and not session.is_closing:
                    self._output.request_tick()
                    await trio.sleep(0.02)

    async def resign(self) -> None:
        """Hands the leaderships of this node to other replicas. The reactor must be running."""
        self.replicas.core.resign()
        with trio.move_on_after(_RESIGN_S):
            while not self.replicas.core.is_resigned:
                self._output.request_tick()
                await trio.sleep(0.02)
            if self.connections.by_node:
                await trio.sleep(_CHECK_S)  # requests that are on their way here get a refusal

    async def save_clean_stop(self, engine: Engine) -> None:
        """Records a clean shutdown, or that acknowledged writes may be lost.

        Must be called after the last tick.

        Raises:
            StorageError: the log cannot be fsynced.
        """
        self._is_stopped = True
        if not self.replicas.core.state.groups:
            return
        try:
            await engine.sync()
        except StorageError:
            await self._save_last_records(has_failed=True)
            raise
        await self._save_last_records(has_failed=False)

    async def _save_last_records(self, *, has_failed: bool) -> None:
        core, is_saved = self.replicas.core, trio.Event()
        core.set_fsync_failed(has_failed)
        self._port.save_groups(core.last_records(), is_saved.set)
        with trio.move_on_after(_RESIGN_S):
            await is_saved.wait()

    # --- DataHandler ---

    def on_message(self, link: PeerLink, message: DataMessage) -> None:
        """See `DataHandler.on_message`."""
        if isinstance(message, GroupMessages):
            received = self.connections.receive(link, message, self._monotonic())
            if received is not None:
                self._take(*received)
        elif isinstance(message, GroupConnection):
            self.connections.on_handshake(link, message, self._monotonic())
        else:
            self._receiving.take(link, message)

    def on_link_down(self, link: PeerLink) -> None:
        """See `DataHandler.on_link_down`."""
        self.connections.on_link_down(link, self._monotonic())
        self._output.request_tick()

    def on_map_changed(self) -> None:
        """See `DataHandler.on_map_changed`."""
        if self._is_stopped:
            return
        cluster_map, connections, now = self._port.map(), self.connections, self._monotonic()
        before = self.replicas.map
        if cluster_map is not None and cluster_map.has_layout_of(before):
            self.replicas.map = cluster_map
            return
        is_leaving = cluster_map is not None and cluster_map.is_ready_to_leave(self._port.own_id)
        self.forwarding.set_leaving(is_leaving)
        if before is not None and (cluster_map is None or cluster_map.cluster != before.cluster):
            for connection in list(connections.by_node.values()):
                connections.drop(connection, "this node has left its cluster", now)
            self.replicas.change_map(None)
        if cluster_map is None and (before or is_outside(self._port, self._settings.seeds)):
            for session in self._pubsub.find_subscribers():  # they would get no more messages
                self._output.close_after_output(session, "this node is not a member of a cluster")
        connections.own.node = self._port.own_id
        self.replicas.change_map(cluster_map)
        self.gathering.note_map(self._sessions)
        self.routing.change_map()
        self.refresh()
        connections.connect(self.routing.wanted, now)
