"""The reactor: the task that owns all client sockets.

A tick reads each ready socket once, then parses and executes the commands, client by client
(`turns.py`). At the end of the tick, all changes are appended to the log at once, and the replies
of each client are sent at once. So the commands of a tick share the cost of system calls. Commands
are atomic, because the code does not await during a tick.

A tick ends after about `tick-time-max-us`. The next one begins with the remaining input, before
other clients are read. Sockets are closed only at the end of a tick, because their descriptors
could be reused by new connections.

A tick runs one slice of each long command, and reads each link once. If slow commands make the
ticks long, both would starve. So such ticks are followed by *catch-up ticks*, which start no
commands.

If appending to the log fails, the keyspace undoes the tick, and all its replies become errors.
"""

import gc
import logging
import math
from collections import deque
from typing import TYPE_CHECKING, Final

import trio

from meridian_resp.errors import append_failed
from meridian_resp.keyspace.keyspace import TICK_BATCH_BYTES_MAX
from meridian_resp.protocol.replies import error
from meridian_resp.server.io import (
    EVENTS_MAX,
    HANGUP,
    PEER_CLOSED,
    WRITABLE,
    WRITING_EVENTS_MAX,
    Io,
)
from meridian_resp.server.lingering import Lingering
from meridian_resp.session.session import SMALL_READ_BYTES, Session
from storage import StorageError

if TYPE_CHECKING:
    from collections.abc import Iterable

    from meridian_resp.config.settings import Settings
    from meridian_resp.server.beats import Beats
    from meridian_resp.server.cluster_serving import ClusterServing
    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.dispatch import Dispatcher
    from meridian_resp.server.listeners import Listeners
    from meridian_resp.server.long_commands import LongCommands
    from meridian_resp.server.output import Output
    from meridian_resp.server.sessions import Sessions
    from meridian_resp.server.turns import Turns
    from meridian_resp.session.context import Context
    from storage.engine import Engine
    from storage.wakeup import Wakeup

logger = logging.getLogger(__name__)

#: Maximum time of consecutive ticks before other Trio tasks may run.
_YIELD_AFTER_S: Final = 0.002
#: Garbage collection is forced after this many written records and read keys. The collector counts
#: containers, not their items, so it might otherwise first visit a list, the cache or a memtable
#: when it has a million items. That takes 40 ms for a list, and longer for the cache.
_ACCESSES_MAX: Final = 10_000
#: Back-pressure above this value pauses all clients, not only heavy writers.
_PAUSE_ALL_S: Final = 0.02
#: An upper bound on the sockets that are not clients; see `TransportOptions.links_max`.
_LINKS_MAX: Final = 10_000
#: Links are read at least this often, unless a single tick takes longer. A round of all clients
#: can take seconds, and a leader steps down if it reads no acknowledgement for that long.
_LINKS_INTERVAL_S: Final = 0.04
#: Local clients get as much extra time in a tick as forwarded requests took, up to this limit.
#: Commands left over from earlier ticks get it once, and new input gets it again.
_EXTRA_TIME_MAX_S: Final = 0.1
#: A tick is slow if its commands take longer than this, not counting slices.
_SLOW_COMMANDS_S: Final = 0.01
#: Longest time of the catch-up ticks after a slow tick.
_CATCH_UP_MAX_S: Final = 0.1
#: A catch-up that has time left runs at least this many rounds of Trio's loop. An fsync needs
#: several, and with one slow tick per round, the replies that wait for it would time out.
_CATCH_UP_ROUNDS_MIN: Final = 8
#: Longest time between two ticks of a stopping server, whose timers no longer run.
_DRAIN_TICK_S: Final = 0.1
_LAGGING_REPLICA: Final = (
    "Replica %s may lack the last writes: it has acknowledged offset %d, and the last one is %d"
)


class Reactor:
    """Reads, logs and sends, tick by tick.

    Args:
        sync_wanted: requests an fsync for replies that need one regardless of `appendfsync`.
        beats: periodic work, done between two ticks.
        cluster: None on a node without a cluster.
    """

    def __init__(
        self,
        io: Io,
        engine: Engine,
        context: Context,
        dispatcher: Dispatcher,
        turns: Turns,
        long_commands: LongCommands,
        output: Output,
        sessions: Sessions,
        listeners: Listeners,
        settings: Settings,
        *,
        conditions: Conditions,
        beats: Beats,
        sync_wanted: Wakeup,
        cluster: ClusterServing | None,
    ) -> None:
        self._io = io
        self._engine = engine
        self._context = context
        self._keyspace = context.keyspace
        self._tracking = context.server.tracking
        self._dispatcher = dispatcher
        self._turns = turns
        self._long_commands = long_commands
        self._output = output
        self._sessions = sessions
        self._listeners = listeners
        self._settings = settings
        self._conditions = conditions
        self._beats = beats
        self._sync_wanted = sync_wanted
        self._cluster = cluster
        #: Input that was read but not parsed yet, in order. It may be left over from the previous
        #: tick.
        self.received: deque[tuple[Session, bytes]] = deque()
        #: Maximum number of ready sockets in the next tick.
        self._events_max = EVENTS_MAX
        self._links_due_s = 0.0
        #: How long the local and forwarded commands of the last tick took; 0 after `_catch_up`.
        self._commands_s = 0.0
        #: When the catch-up after the last slow tick ended.
        self._caught_up_s = -math.inf
        #: The number of accesses at the last forced garbage collection.
        self._accesses_at_collection = 0
        self._is_draining = False
        self._lingering = Lingering(io)
        #: Set with `appendfsync always`: all replies wait for an fsync.
        self.waits_for_sync = False
        #: `Keyspace.commit`, or a function that calls it while there are Redis replicas.
        self.commit_keyspace = self._keyspace.commit
        #: Set when a tick is undone, to the reason.
        self.failure = ""

    # --- the loop ---

    async def run(self) -> None:
        """Serves clients until cancelled. Cancellation takes effect only between two ticks."""
        io, turns, beats = self._io, self._turns, self._beats
        monotonic = io.monotonic
        is_busy = False
        while True:
            if is_busy or self.has_work:
                # Waiting for sockets takes 20 us and two rounds of Trio's loop, even if they are
                # ready.
                is_busy = False
                await trio.lowlevel.checkpoint()
            elif turns.parked:
                with trio.move_on_after(turns.parked_for_s(monotonic())):
                    await io.wait()
            else:
                await io.wait()
            until, calls = monotonic() + _YIELD_AFTER_S, self._dispatcher.accounting.total_calls
            while True:
                events = self.take_ready()
                is_due = turns.parked and not turns.parked_for_s(monotonic())
                if not (events or is_due or self.has_work):
                    break
                self.tick(events)
                if beats.is_resting and self._dispatcher.accounting.total_calls != calls:
                    beats.resume()
                if turns.pressure_s > _PAUSE_ALL_S:
                    await trio.sleep(turns.pressure_s)
                    break
                now_s = monotonic()
                if now_s > until:
                    is_busy = True
                    if now_s >= beats.due_s:
                        beats.beat(now_s)
                    if self._commands_s > _SLOW_COMMANDS_S:
                        await self._catch_up()
                    break

    @property
    def has_work(self) -> bool:
        """Returns whether a tick is needed although no socket is ready."""
        return bool(self.received or self._long_commands.has_work or self._turns.has_work)

    def take_ready(self) -> list[tuple[int, int]]:
        """Returns ready sockets; none while input of the previous tick is left over."""
        return [] if self.received else self._io.poll(self._events_max)

    def begin_tick(self) -> None:
        """Sets the time at the start of the tick, and whether it may write."""
        self._turns.started_s = self._io.monotonic()
        self._context.begin_tick(self._io.wall_ms())
        self._follow_refusal()
        if self._cluster is not None:
            self._cluster.refresh()

    def tick(self, events: list[tuple[int, int]]) -> None:
        """Runs a tick: turns of waiting and ready sessions, then the end of the tick."""
        monotonic, turns = self._io.monotonic, self._turns
        started = turns.started_s = monotonic()
        length_s = self._settings.tick_time_max_us / 1e6
        deadline = started + length_s
        commands_began_s = started
        self._context.begin_tick(self._io.wall_ms())
        self._follow_refusal()
        turns.pressure_s = self._engine.delay_s()
        if turns.pressure_s > _PAUSE_ALL_S:
            self._keyspace.slow_down()
        if self._cluster is not None:
            events = self._serve_nodes(self._cluster, events)
            now_s = monotonic()
            deadline, commands_began_s = now_s + length_s, now_s - self._cluster.forwarded_s
        if self._keyspace.ready:  # left by a pause, refused writes or an undone tick
            self._dispatcher.serve_blocked()
        if turns.parked:
            turns.release_parked(started)
        if turns.run_queue and not self._run_queued(deadline):
            # Commands left over from earlier ticks have used up the time. New input gets the same
            # amount of time, so that it is not starved.
            deadline = monotonic() + length_s
        received, take = self.received, turns.take
        if not received:
            self._receive(events)
        self._context.follow_clock(self._io.wall_ms())
        while received:
            session, data = received.popleft()
            take(session, data)
            if monotonic() > deadline and not self._has_extra_time(deadline):
                break
        if turns.soon:
            soon, turns.soon = turns.soon, []
            for work in soon:
                work()
        self._commands_s = monotonic() - commands_began_s
        if self._long_commands.slices:
            self._long_commands.step(turns, lambda: monotonic() > deadline)
        if self._keyspace.ready:
            self._dispatcher.serve_blocked()
        if self._long_commands.ended:
            self._long_commands.complete_ended(turns)
        self.end_tick()

    def _run_queued(self, deadline: float) -> bool:
        """Gives turns to the sessions in the run queue; returns whether time is left."""
        monotonic, turns = self._io.monotonic, self._turns
        if self._cluster is not None:
            # Slices would fill the partition again before these clients have their turn.
            turns.run_early(self._cluster.forwarding.find_woken_waiters())
        for _ in range(len(turns.run_queue)):
            turns.run_next()
            if monotonic() > deadline and not self._has_extra_time(deadline):
                return False
        return monotonic() <= deadline or self._has_extra_time(deadline)

    def _has_extra_time(self, deadline: float) -> bool:
        """Returns whether local clients may run past the deadline; see `_EXTRA_TIME_MAX_S`."""
        if self._cluster is None or self._keyspace.state.long_bytes > TICK_BATCH_BYTES_MAX:
            return False
        return self._io.monotonic() < deadline + min(self._cluster.forwarded_s, _EXTRA_TIME_MAX_S)

    def _serve_nodes(
        self, cluster: ClusterServing, events: list[tuple[int, int]]
    ) -> list[tuple[int, int]]:
        """Reads the links and runs forwarded requests; returns the events of other sockets."""
        ready = events
        if self._turns.started_s >= self._links_due_s and not self._is_draining:
            self._links_due_s = self._turns.started_s + _LINKS_INTERVAL_S
            ready, is_link = self._poll_all(), cluster.is_link
            events = [one for one in events if not is_link(one[0])]
            events += [one for one in ready if is_link(one[0])]
        others = cluster.begin_tick(events)
        self._context.follow_clock(self._io.wall_ms())
        # A forwarded push must not serve a blocked client that has left.
        has_requests = cluster.execution.has_work and not self._is_draining
        if has_requests and (numbers := self._read_blocked(ready)):
            numbers |= self._read_blocked(self._poll_all())  # the end may follow other input
            others = [one for one in others if one[0] not in numbers]
        cluster.run_forwarded()
        if self._turns.run_queue:  # clients are read during a long script
            self._context.follow_clock(self._io.wall_ms())
        return others

    def _poll_all(self) -> list[tuple[int, int]]:
        """Returns all ready sockets. A partial poll would change the order of the clients."""
        return self._io.poll(len(self._sessions.by_number) + _LINKS_MAX)

    def _read_blocked(self, ready: list[tuple[int, int]]) -> set[int]:
        """Reads blocked clients ahead of their turn; returns their descriptors."""
        by_number, received = self._sessions.by_number, self.received
        numbers = set()
        for _ in range(len(received)):
            session, data = received.popleft()
            if session.is_blocked:
                numbers.add(session.fd)
                self._turns.take(session, data)
            else:
                received.append((session, data))
        left_over = len(received)
        for number, event in ready:
            found = by_number.get(number)
            if found is not None and found.is_blocked and not found.is_closing:
                numbers.add(number)
                self._receive([(number, event)])
                if len(received) == left_over:
                    continue
                if data := received.pop()[1]:  # parsing it for all clients could take seconds
                    found.unparsed += data
                    self._output.update_interest(found)
                else:
                    self._turns.end_of_stream(found)
        return numbers

    def _follow_refusal(self) -> None:
        refusal = self._engine.refusal
        # Both must change together. Without `may_log`, a write would change an expired value
        # instead of replacing it, and be lost with it.
        self._keyspace.state.may_log = refusal is None
        if refusal != self._conditions.refusal:
            self._conditions.set_refusal(refusal)

    def _receive(self, events: list[tuple[int, int]]) -> None:
        """Reads each ready socket once, and adds the input to `received`."""
        by_number = self._sessions.by_number
        for number, event in events:
            session = by_number.get(number)
            if session is None:
                self._listeners.accept(number, self._turns.started_s)
                continue
            if event & WRITABLE:
                session.last_active_s = self._turns.started_s
                self._output.send_waiting(session)
                if session.has_hung_up:  # before `queue_to_run`, which clears `is_waiting`
                    self._follow_held(session, HANGUP)
                self._turns.queue_to_run(session)
                if session.has_hung_up or (event == WRITABLE and not session.unparsed):
                    continue
            is_held = session.must_finish if event & HANGUP else not session.is_reading
            if is_held or session.backlog or session.is_closing:
                self._follow_held(session, event)
                continue
            if session.unparsed:
                self._take_unparsed(session, event)
                continue
            try:
                data = session.connection.recv(session.read_bytes)
            except BlockingIOError:
                continue
            except OSError as failure:
                self._output.close_later(session, f"read failed: {failure.strerror}")
                continue
            if len(data) == session.read_bytes:
                data = self._read_on(session, data)
            elif len(data) < SMALL_READ_BYTES:
                session.read_bytes = SMALL_READ_BYTES
            self.received.append((session, data))

    def _follow_held(self, session: Session, event: int) -> None:
        """Handles an event of a session that takes no new commands now."""
        is_paused = session.is_waiting and self._keyspace.state.is_paused
        has_ended = event & (HANGUP | PEER_CLOSED)
        # As in Redis, commands that wait for keys or for the end of a pause are dropped.
        is_dropped = has_ended and (self._long_commands.abandons_pop(session) or is_paused)
        if event & HANGUP and is_dropped:
            self._output.close_later(session, "client closed connection")
        elif event & HANGUP:
            self._output.hang_up(session, "client closed connection")
        elif event & PEER_CLOSED:
            self._output.watch_for_close(session, is_wanted=False)
            if session.is_blocked or is_dropped:
                self._turns.end_of_stream(session)
        elif session.is_reading_ahead and not event & WRITABLE:
            self._read_ahead(session)

    def receive_from_clients(self) -> set[int]:
        """Accepts clients, and reads from those without replies in this tick; returns their
        descriptors. Does not read from links.

        Input that was read ahead stays buffered if its client has left. BUSY would leave a gap in
        its pipeline. A blocked client is closed at once, or it would pop what the script pushes.
        """
        events = []
        by_number = self._sessions.by_number
        for number, event in self._io.poll():
            session = by_number.get(number)
            if session is None:
                self._listeners.accept(number, self._turns.started_s)
                continue
            stays_buffered = event & HANGUP and session.unparsed
            if session.is_blocked or not (session.is_dirty or stays_buffered):
                events.append((number, event))
        self._receive(events)
        return {number for number, _ in events}

    def _read_on(self, session: Session, data: bytes) -> bytes:
        """Reads more input, up to `turn-bytes-max`, after a read has filled its buffer.

        Also increases the size of the session's next read.
        """
        session.read_bytes = most = self._settings.turn_bytes_max
        if len(data) >= most:
            return data
        try:
            return data + session.connection.recv(most - len(data))
        except OSError:
            return data  # no more data, or an error that will be reported again

    def _read_ahead(self, session: Session) -> None:
        """Buffers the input of a client that waits for keys or reads no replies; see output.py."""
        try:
            data = session.connection.recv(self._settings.turn_bytes_max)
        except BlockingIOError:
            return
        except ConnectionError as failure:
            self._output.hang_up(session, f"read failed: {failure.strerror}")
            return
        except OSError as failure:  # after an error of TLS, the socket can still send
            self._output.close_later(session, f"read failed: {failure.strerror}")
            return
        session.unparsed += data
        session.last_active_s = self._turns.started_s
        size = len(session.unparsed) + session.parser.buffered
        if not data or size >= self._settings.client_query_buffer_limit_bytes:
            session.may_read_ahead = False
            self._output.update_interest(session)

    def _take_unparsed(self, session: Session, event: int) -> None:
        if session.is_blocked:  # parsing takes many ticks, in which a close must not be missed
            self._output.update_interest(session)
            self._follow_held(session, event)
            return
        data = bytes(session.unparsed[: self._settings.turn_bytes_max])
        del session.unparsed[: len(data)]
        self.received.append((session, data))
        session.may_read_ahead = True
        self._output.update_interest(session)

    # --- catching up after slow commands ---

    async def _catch_up(self) -> None:
        """Runs catch-up ticks until other work has had as much time as the slow commands.

        The time since the previous slow tick counts towards that, so a single slow command causes
        no catch-up ticks.
        """
        monotonic = self._io.monotonic
        commands_s, self._commands_s = self._commands_s, 0.0
        now_s = monotonic()
        other_s = now_s - self._caught_up_s - commands_s
        until_s = now_s + min(commands_s - other_s, _CATCH_UP_MAX_S)
        rounds = 0
        while monotonic() < until_s:
            has_ticked = not self._engine.delay_s() and self._catch_up_tick()
            if not has_ticked and rounds >= _CATCH_UP_ROUNDS_MIN:
                break
            rounds += 1
            await trio.lowlevel.checkpoint()
        self._caught_up_s = monotonic()

    def _catch_up_tick(self) -> bool:
        """Serves links and runs slices; returns False if there was nothing to do."""
        cluster, by_number = self._cluster, self._sessions.by_number
        ready = self._poll_all()
        has_links = cluster is not None and any(cluster.is_link(number) for number, _ in ready)
        if not (has_links or self._may_run_slices):
            return False
        self.begin_tick()
        clients = [(by_number[number], event) for number, event in ready if number in by_number]
        # Send queued messages before links bring more, or they could exceed the output limit.
        writable = [one.fd for one, event in clients if event & WRITABLE and one.is_subscriber]
        if cluster is not None and not writable:
            cluster.begin_tick(ready)
            self._links_due_s = 0.0  # the next tick must read all blocked clients first
            self._context.follow_clock(self._io.wall_ms())
        # A load must not end with a pop for a client that has left.
        self._read_blocked(ready)
        for session, event in clients:
            if session.loads and session.backlog and not session.is_blocked:
                self._receive([(session.fd, event)])
        self._receive([(number, WRITABLE) for number in writable])
        if self._may_run_slices:
            self._long_commands.step(self._turns, self._turns.is_late)
        self.end_tick()
        if self._keyspace.ready:
            self._output.request_tick()
        return True

    @property
    def _may_run_slices(self) -> bool:
        """Commands that wait for room in a partition go first, or slices would keep it full."""
        has_waiters = self._cluster is not None and self._cluster.has_woken_waiters()
        return not has_waiters and self._long_commands.may_run_extra_slices

    # --- the end of a tick ---

    def end_tick(self) -> None:
        """Logs the changes of the tick, sends its replies and closes sessions.

        May be called by any task between ticks, after `begin_tick` and its own changes.
        """
        output = self._output
        output.is_tick_wanted = False
        wait_offset = self._commit()
        dispatcher = self._dispatcher
        dispatcher.follow_memory()
        must_sync, tracking = dispatcher.must_sync, self._tracking
        if tracking.is_active:
            tracking.send()
        while output.dirty or (tracking.waiting and tracking.send_redirected()):
            dirty, output.dirty = output.dirty, []
            for session in dirty:
                session.is_dirty = False
                if must_sync and session in must_sync:
                    session.outlet.end_tick(session, self._engine.appended_offset)
                else:
                    session.outlet.end_tick(session, wait_offset)
                if session.backlog and not session.is_held_up:
                    self._turns.queue_to_run(session)
        if must_sync:
            must_sync.clear()
            self._sync_wanted.ring()
        if dispatcher.new_readers:
            dispatcher.new_readers.clear()
        if dispatcher.accounting.touched:
            dispatcher.accounting.end_tick(self._io.monotonic() - self._turns.started_s)
        if self._cluster is not None:
            self._cluster.late_replies.end_tick(self._io.monotonic())
        if output.closing:
            self._close_now()
        self._keyspace.trim()
        if self._keyspace.state.garbage:
            output.request_tick()
        counters = self._keyspace.counters
        accesses = self._engine.store.puts + counters.hits + counters.misses
        # CONFIG RESETSTAT lowers the sum.
        if abs(accesses - self._accesses_at_collection) > _ACCESSES_MAX:
            self._accesses_at_collection = accesses
            gc.collect(1)

    def _commit(self) -> int | None:
        """Appends to the log; returns the offset that replies must wait for, or None."""
        if self._cluster is not None:
            self._dispatcher.must_sync.clear()  # quorum waits include the fsync
            self._cluster.commit()
            return None
        try:
            has_written = self.commit_keyspace() is not None
        except StorageError as failure:
            self._tracking.take_changes()
            self._fail_tick(failure)
            return None
        if self._tracking.changes:
            self._tracking.commit()
        self._events_max = WRITING_EVENTS_MAX if has_written else EVENTS_MAX
        return self._wait_offset

    @property
    def _wait_offset(self) -> int | None:
        """The offset up to which the log must be fsynced before replies are sent, or None."""
        if self.waits_for_sync:
            appended = self._engine.appended_offset
            if appended > self._engine.synced_offset:
                return appended
        return None

    @property
    def ticks(self) -> int:
        """The number of ticks since the start."""
        return self._context.ticks

    @property
    def must_hold_replies(self) -> bool:
        """Whether the replies of this tick may depend on data not yet appended or fsynced."""
        must_sync = self._dispatcher.must_sync or self._wait_offset is not None
        return bool(must_sync or self._cluster is not None or self._keyspace.has_changes)

    def _fail_tick(self, failure: StorageError) -> None:
        """Replaces all replies of the tick by errors. The keyspace has already undone it."""
        logger.error("The last commands were not logged, and were undone: %s", failure)
        refusal, self.failure = error(append_failed(failure)), str(failure)
        self._long_commands.fail_tick(refusal)
        self._context.server.search.fail_tick()
        for session in self._dispatcher.new_readers:  # `$` may stand for an undone entry
            self._dispatcher.unblock(session, append_failed(failure))
        for session in self._output.dirty:
            session.replies.fail_tick(refusal)
            for _ in range(session.replies.ready.count(refusal)):
                self._dispatcher.accounting.count_error(append_failed(failure))
            if session.queue is not None or session.changed_in_tick == self._context.ticks:
                # The error may have replaced the reply to MULTI or SELECT, so the client cannot
                # tell that its transaction is still open, or which database it uses.
                reason = "the log failed while the state of the connection changed"
                self._output.close_after_output(session, reason)

    def on_synced(self) -> None:
        """Sends the replies that waited for an fsync of the log."""
        synced = self._engine.synced_offset
        for session in self._output.on_synced(synced):
            self._turns.queue_to_run(session)
        if self._cluster is not None or self._tracking.waiting:
            self._output.request_tick()
        if self._output.closing:
            self._close_now()

    # --- closing ---

    def _close_now(self) -> None:
        closing, self._output.closing = self._output.closing, []
        for session in closing:
            logger.debug("Client %s closed: %s", session.address, session.close_reason)
            self._io.unregister(session.fd)
            self._sessions.remove(session)
            if self._is_draining:
                self._warn_if_lagging(session)
                self._lingering.add(session.connection)
            else:
                self._io.discard_input(session.connection.fileno())
                session.connection.close()

    async def drain(self) -> None:
        """Stops executing the commands of clients; returns when all replies are sent.

        Forwarded requests still run until the last client is closed, except for long ones.

        Must be called after `run` was cancelled. If this is cancelled, `close_all` closes the
        rest. Raises StorageError if replies wait for an fsync that fails.
        """
        self._is_draining = True
        if self._cluster is not None:
            self._cluster.forwarding.stop()
        self.begin_tick()
        replicas = self._close_unless_lagging(self._sessions.all())
        self._turns.release_all()  # a parked replica could not acknowledge
        self.end_tick()
        if self._output.has_unsynced:
            await self._engine.sync()
            self.on_synced()
        by_number, lingering = self._sessions.by_number, self._lingering
        lingering.close_finished()
        while by_number or lingering.connections:
            with trio.move_on_after(_DRAIN_TICK_S):
                await self._io.wait()
            self.begin_tick()
            events = self._io.poll()
            if self._cluster is not None:
                events = self._serve_nodes(self._cluster, events)
                self._long_commands.complete_ended(self._turns)
                self._cluster.execution.refuse_long()
            for number, event in events:
                ready = by_number.get(number)
                if ready is None:
                    continue
                if event & HANGUP:
                    self._output.close_later(ready, "client closed connection")
                else:
                    self._output.send_waiting(ready)
                    if ready in replicas:
                        self._receive([(number, event)])
            while self.received:
                self._turns.take(*self.received.popleft())
            self._turns.run_only(replicas)  # the last acknowledgement may be in a backlog
            replicas = self._close_unless_lagging(replicas)
            self.end_tick()
            lingering.close_finished()
        await self.answer_nodes()

    async def answer_nodes(self) -> None:
        """Sends the replies of forwarded requests that have run, and refuses further ones.

        Such a reply may have the only copy of a popped element. This is the last step of `drain`.
        """
        cluster = self._cluster
        while cluster is not None:
            self.begin_tick()
            cluster.begin_tick(self._io.poll())
            cluster.execution.refuse_unfinished()
            self.end_tick()
            if not any(
                peer.has_unsent_replies(self._io.unsent_bytes(peer.link.number))
                for peer in cluster.connections.by_node.values()
            ):
                return
            await trio.sleep(0.01)  # the socket buffers drain without an event

    def _close_unless_lagging(self, sessions: Iterable[Session]) -> list[Session]:
        """Returns the Redis replicas that have yet to acknowledge writes, and closes the others.

        An acknowledgement to a closed socket would reset the connection, and discard the writes
        in its buffer.
        """
        offset, lagging = self._context.server.redis_replicas.offset, []
        for session in sessions:
            state = session.replica
            is_acknowledging = state and state.is_psync and state.is_online
            if state and is_acknowledging and state.offset < offset and not session.is_closing:
                lagging.append(session)
            else:
                self._output.close_after_output(session, "server is stopping")
        return lagging

    def _warn_if_lagging(self, session: Session) -> None:
        state, offset = session.replica, self._context.server.redis_replicas.offset
        if state is None or not (session.is_replica and state.is_psync):
            return
        if not state.is_online:
            logger.warning("Replica %s has not received its snapshot", session.address)
        elif state.offset < offset:
            logger.warning(_LAGGING_REPLICA, session.address, state.offset, offset)

    def close_all(self) -> None:
        """Closes all sessions immediately, after sending what fits into their socket buffers."""
        for session in list(self._sessions.all()):
            self._output.send_waiting(session)
            self._output.close_later(session, "server is stopping")
        self._close_now()
        self._lingering.close_all()
