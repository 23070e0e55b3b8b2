"""Turns: determines how many commands of a session run now, and which ones wait for a later tick.

A turn consists of the commands received in one read, up to `turn-commands-max`. The rest stays in
the session's backlog, and the session is added to the run queue, because epoll does not report
input that was already read. Nothing more is read from the session in the meantime.

**Parking.** When flushes fall behind, sessions that write much data are parked. After each pause
that the engine requests, one of them continues. Pausing all clients would mostly delay those that
send few requests.
"""

from collections import deque
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace.keyspace import TICK_BATCH_BYTES_MAX
from meridian_resp.protocol.requests import ProtocolError
from meridian_resp.server.dispatch import TURN_OUTPUT_BYTES_MAX
from meridian_resp.session.session import InternalSession

if TYPE_CHECKING:
    from collections.abc import Callable, Container, Iterable

    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.database import KeyspaceState
    from meridian_resp.server.dispatch import Dispatcher
    from meridian_resp.server.io import Io
    from meridian_resp.server.output import Output
    from meridian_resp.session.session import Session

#: Commands between two checks of the clock. Writing a new key takes about 10 us.
_COMMANDS_PER_LOOK: Final = 64
#: If a tick is this much overdue, a turn also ends between those checks, after any slow command.
#: Ending it sooner would split short pipelines, and cost a second send for each.
_OVERDUE_S: Final = 0.005
#: Under back-pressure, a session is parked if it sends or writes more than this in a turn.
_HEAVY_BYTES: Final = 4096


class Turns:
    """Parses the input of sessions and runs their commands, a turn at a time.

    Attributes:
        started_s: start of the tick.
        run_queue: sessions with remaining commands for the next tick.
        soon: functions to call in the next tick.
        pressure_s: the pause requested by the engine in this tick; 0 if there is none.
        parked: parked sessions, in order.
    """

    def __init__(
        self,
        io: Io,
        dispatcher: Dispatcher,
        state: KeyspaceState,
        output: Output,
        settings: Settings,
        unblock: Callable[[Session, str | None], bool],
    ) -> None:
        self._io = io
        self._dispatcher = dispatcher
        self._state = state
        self._output = output
        self._settings = settings
        self._unblock = unblock
        self.started_s = 0.0
        self.run_queue: deque[Session] = deque()
        self.soon: list[Callable[[], None]] = []
        self.input_bytes = 0
        self.pressure_s = 0.0
        self.parked: deque[Session] = deque()
        self._release_at_s = 0.0

    @property
    def has_work(self) -> bool:
        """Returns whether the next tick has work although no socket is ready."""
        return bool(self.run_queue or self.soon or self._output.is_tick_wanted)

    def is_late(self) -> bool:
        """Returns whether the maximum time of the tick has passed."""
        return self._io.monotonic() - self.started_s > self._settings.tick_time_max_us / 1e6

    def run_soon(self, work: Callable[[], None]) -> None:
        """Calls a function in the next tick, which starts even if no socket is ready."""
        self.soon.append(work)
        self._io.wake()

    # --- input ---

    def take(self, session: Session, data: bytes) -> None:
        """Runs received commands, up to the limit of a turn."""
        if session.is_closing:
            return
        if not data:
            if not session.backlog:  # else epoll reports EOF again after the backlog
                self.end_of_stream(session)
            return
        self.input_bytes += len(data)
        if self.pressure_s and len(data) > _HEAVY_BYTES:
            self.park(session)
        parser = session.parser
        try:
            commands = parser.feed(data)
        except ProtocolError as failure:
            self._refuse_input(session, failure)
            return
        is_one = len(commands) == 1 and not session.backlog and not self.pressure_s
        if is_one and self._dispatcher.run_one(session, commands[0]):
            session.last_active_s = self.started_s
            if not session.is_dirty:
                session.is_dirty = True
                self._output.dirty.append(session)
            return
        if not commands:
            session.last_active_s = self.started_s
            limit = self._settings.client_query_buffer_limit_bytes
            if parser.buffered > limit:
                reason = f"query buffer above its limit of {limit} bytes"
                self._output.close_and_warn(session, f"{reason} (client-query-buffer-limit)")
            return
        self.execute(session, commands)

    def end_of_stream(self, session: Session) -> None:
        """Handles the end of the input. All replies are sent, because the client may still read.

        A blocking command ends at once, so that no element is popped for a client that has left.
        A forwarded one is cancelled, and the connection stays open for the leader's answer.
        """
        if session.is_blocked_elsewhere:
            self._unblock(session, None)
            session.is_blocked, session.must_finish = False, True
        elif session.is_blocked_here and self._dispatcher.blocked.find(session) is None:
            # It was served in this tick. `resume` closes the session after that reply.
            session.is_blocked, session.must_finish = False, True
        if session.must_finish:
            self._output.update_interest(session)  # epoll reports EOF again after the command
        elif session.replies.ready or (session.replies.waiting and not session.is_replica):
            session.is_muted |= self._unblock(session, None)
            self._output.close_after_output(session, "client closed connection")
            self._output.update_interest(session)
        else:
            self._output.close_later(session, "client closed connection")

    def _refuse_input(self, session: Session, failure: ProtocolError) -> None:
        """Executes the commands before a protocol error, returns the error and closes the
        connection.
        """
        session.input_failure = failure.with_traceback(None)  # its frames refer to the session
        if failure.commands:
            self.execute(session, failure.commands)
        self._end_input(session)

    def _end_input(self, session: Session) -> None:
        """Once the backlog is empty, replies with a pending protocol error or resumes parsing."""
        if session.backlog or session.is_held_up or session.is_closing:
            return
        failure = session.input_failure
        if failure is not None:
            session.replies.ready.append(failure.reply)
            self._output.close_after_output(session, failure.text)
        elif session.parser.stalled:
            try:
                more = session.parser.feed(b"")
            except ProtocolError as refusal:
                self._refuse_input(session, refusal)
                return
            if more:
                self.execute(session, more)

    # --- commands ---

    def execute_one(self, session: Session, arguments: list[bytes]) -> None:
        """Executes one command. The caller takes the reply from `session.replies`."""
        if not self._dispatcher.run_one(session, arguments):
            self.execute(session, [arguments])

    def count_read_failure(self, failure: Exception) -> bytes:
        """See `Executor.count_read_failure`."""
        return self._dispatcher.accounting.count_read_failure(failure)

    def execute(self, session: Session, commands: list[list[bytes]], at: int = 0) -> None:
        """Executes commands from `at` on, up to the limit of a turn. The rest waits for later
        turns.
        """
        session.last_active_s = self.started_s
        count = len(commands)
        output = self._output
        if session.is_busy or session.backlog or session.is_stopped:
            session.backlog.extend(commands[at:])
            output.update_interest(session)
            return
        end = min(count, at + self._settings.turn_commands_max)
        part = min(end, at + _COMMANDS_PER_LOOK)
        until_s = self.started_s + self._settings.tick_time_max_us / 1e6 + _OVERDUE_S
        long_bytes = self._state.long_bytes
        done = self._dispatcher.run(session, commands, at, part, until_s)
        while done == part < end and not (session.must_stop or self.is_late()):
            part = min(end, done + _COMMANDS_PER_LOOK)
            done = self._dispatcher.run(session, commands, done, part, until_s)
        if done < count and self._dispatcher.is_script_busy:
            done = self._extend_turn(session, commands, done)
        session.command_count += done - at
        if session.replies.ready:
            output.mark_dirty(session)
        if self.pressure_s and not session.is_closing:
            self._park_if_heavy(session, long_bytes, has_more=done < count)
        if done < count and not session.is_closing:
            session.backlog, session.backlog_at = commands, done
            if not session.is_held_up:
                self.queue_to_run(session)
            output.update_interest(session)
            return
        if not session.is_reading:
            output.update_interest(session)
        if session.parser.buffered:
            self._end_input(session)

    def _extend_turn(self, session: Session, commands: list[list[bytes]], at: int) -> int:
        """Continues until the replies are large; returns the index of the next command.

        While a script runs there is no next turn, and SCRIPT KILL may be among the rest.
        """
        ready, size, counted = session.replies.ready, 0, 0
        while at < len(commands) and not session.must_stop:
            size, counted = size + sum(map(len, ready[counted:])), len(ready)
            if size > TURN_OUTPUT_BYTES_MAX:
                break
            at = self._dispatcher.run(session, commands, at, at + 1, self.started_s)
        return at

    def queue_to_run(self, session: Session) -> None:
        """Gives a session with a backlog a turn in the next tick, or when it is released."""
        if not session.backlog:
            return
        # The turn may be put off, and a session that is still waiting would not get another one.
        session.is_waiting = False
        if not session.is_queued_to_run and not session.is_parked:
            session.is_queued_to_run = True
            self.run_queue.append(session)
            self._io.wake()

    def run_next(self) -> None:
        """Continues with the backlog of the first session in the run queue."""
        session = self.run_queue.popleft()
        session.is_queued_to_run = False
        if session.is_busy or session.is_closing or not session.backlog:
            return
        if not self._output.may_run(session):
            self._output.update_interest(session)
            return  # queued again when its replies have been sent
        backlog, at = session.take_backlog()
        session.is_waiting = False
        self.execute(session, backlog, at)
        self._end_input(session)

    def run_early(self, sessions: Iterable[Session]) -> None:
        """Gives queued sessions their turn ahead of the others, until the tick is late."""
        for session in sessions:
            self.run_queue.remove(session)
            self.run_queue.appendleft(session)
            self.run_next()
            if self.is_late():
                return

    def run_only(self, sessions: Container[Session]) -> None:
        """Drops all other sessions from the run queue for good, and gives the rest a turn."""
        self.run_queue = deque([session for session in self.run_queue if session in sessions])
        for _ in range(len(self.run_queue)):
            self.run_next()

    def resume(self, session: Session) -> None:
        """Continues with a session's commands after its long command has ended."""
        if session.is_blocked_here and session.must_finish:  # see `end_of_stream`
            self._output.close_after_output(session, "client closed connection")
        self._dispatcher.end_long(session)
        session.last_active_s = self.started_s
        if session.backlog and not session.is_closing:
            self.queue_to_run(session)
        else:
            self._end_input(session)
            self._output.update_interest(session)

    # --- parking ---

    def park(self, session: Session) -> None:
        """Stops reading from a session until it is released."""
        if not session.is_parked:
            session.is_parked = True
            self.parked.append(session)
            self._output.update_interest(session)

    def _park_if_heavy(self, session: Session, long_bytes: int, *, has_more: bool) -> None:
        """Parks a session after a turn that wrote long values or was too short for its commands.

        Args:
            long_bytes: what the tick had written before. A full tick cuts any turn short.
        """
        is_heavy = self._state.long_bytes - long_bytes > _HEAVY_BYTES
        if has_more:
            is_heavy = is_heavy or long_bytes <= TICK_BATCH_BYTES_MAX
        elif isinstance(session, InternalSession):
            return  # its next request may come from any client
        if is_heavy:
            self.park(session)

    def parked_for_s(self, now_s: float) -> float:
        """Returns the time until the next parked session may continue."""
        return max(self._release_at_s - now_s, 0.0)

    def release_all(self) -> None:
        """Resumes all parked sessions, and parks no more until `pressure_s` is set again."""
        self.pressure_s = 0.0
        self.release_parked(self.started_s)

    def release_parked(self, now_s: float) -> None:
        """Resumes one parked session after its pause, or all when back-pressure has ended."""
        if self.pressure_s and now_s < self._release_at_s:
            return
        while self.parked:
            session = self.parked.popleft()
            session.is_parked = False
            if session.is_gone:
                continue
            if not session.is_held_up:
                self.queue_to_run(session)
            self._output.update_interest(session)
            if self.pressure_s:
                self._release_at_s = now_s + self.pressure_s
                return
