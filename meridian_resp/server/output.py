"""Sends replies, and limits the amount of unsent replies.

`Output` also tracks which sessions have replies to send in this tick, and which ones must be
closed at its end, so the parts that reply to clients do not depend on the reactor.

**Reading ahead.** The commands of a client wait while it has too many unsent replies. But many
clients read no reply until they have sent their whole pipeline. To avoid a deadlock, the reactor
still reads their input, and keeps it in `Session.unparsed`. It does the same for a client that
waits for keys, because the end of its input arrives only after all its data. Otherwise a client
that has left would stay blocked, and its pop would remove an element.
"""

import logging
import math
from collections import deque
from typing import Final

from meridian_resp.config.redis_values import BufferLimit, BufferLimits
from meridian_resp.server.io import PEER_CLOSED, READABLE, WRITABLE, Io
from meridian_resp.session.replies import PendingReply
from meridian_resp.session.session import ReplyMode, Session

logger = logging.getLogger(__name__)

#: Amount of unsent output above the soft limit at which the commands of a client wait.
UNSENT_BYTES_MAX: Final = 1 << 20
_UNLIMITED: Final = BufferLimit(0, 0, 0)
#: Maximum size of a send: copying megabytes to a socket buffer would delay all other clients. The
#: rest is sent when the socket is reported as writable again.
_SEND_BYTES_MAX: Final = 1 << 18
_SMALL_BYTES: Final = 4096
_WARNING_INTERVAL_S: Final = 60


class Output:
    """Sends the replies of clients and enforces the limits. Implements `Outlet`."""

    def __init__(self, io: Io) -> None:
        self._io = io
        #: `client-output-buffer-limit`.
        self.limits = BufferLimits(_UNLIMITED, _UNLIMITED, _UNLIMITED)
        #: Sessions that were above their soft limit at their last reply.
        self._slow: dict[Session, None] = {}
        self.total_bytes = 0
        #: Number of clients that were closed because of `limits`.
        self.overflow_count = 0
        #: Sessions with replies to send at the end of this tick.
        self.dirty: list[Session] = []
        #: Sessions to be closed at the end of this tick.
        self.closing: list[Session] = []
        #: Errors that have replaced pending replies, and are not counted yet.
        self.late_errors: list[tuple[Session, str]] = []
        #: A tick is needed although no socket is ready.
        self.is_tick_wanted = False
        #: Replies that wait until the log is fsynced up to an offset, ordered by offset.
        self._unsynced: deque[tuple[int, Session, PendingReply]] = deque()
        #: When each reason of `close_and_warn` may be logged again.
        self._warning_due_s: dict[str, float] = {}

    # --- what the end of the tick has to do ---

    def mark_dirty(self, session: Session) -> None:
        """Sends the session's replies at the end of this tick."""
        if not session.is_dirty:
            session.is_dirty = True
            self.dirty.append(session)

    def request_tick(self) -> None:
        """Requests a tick, because of an event between two ticks."""
        self.is_tick_wanted = True
        self._io.wake()

    def close_later(self, session: Session, reason: str) -> None:
        """Closes a session at the end of the tick. Unsent replies are lost."""
        if not session.is_gone:
            session.is_gone = True
            session.is_closing = True
            session.close_reason = reason
            self.closing.append(session)

    def close_and_warn(self, session: Session, reason: str) -> None:
        """Like `close_later`. Any peer can cause this, so each reason is logged once a minute."""
        if (now_s := self._io.monotonic()) >= self._warning_due_s.get(reason, -math.inf):
            self._warning_due_s[reason] = now_s + _WARNING_INTERVAL_S
            logger.warning("Client %s closed: %s", session.address, reason)
        self.close_later(session, reason)

    def close_after_output(self, session: Session, reason: str) -> None:
        """Closes a session when its replies are sent, and executes no more of its commands."""
        session.is_closing = True
        session.close_reason = reason
        self.mark_dirty(session)

    def hang_up(self, session: Session, reason: str) -> None:
        """Closes a session whose client has left, but only after its received commands have run.

        Redis runs all commands of a read before it notices that the client has left. Their
        replies are dropped. The socket is not watched while they wait, because it is always ready.
        """
        if session.is_closing or not (session.backlog or session.must_finish or session.unparsed):
            self.close_later(session, reason)
        elif not session.has_hung_up:
            session.has_hung_up, session.close_reason = True, reason
            session.is_reading = session.is_writing = session.is_reading_ahead = False
            self._io.unregister(session.fd)
            self.mark_dirty(session)
            self._follow_hung_up(session)

    def _follow_hung_up(self, session: Session) -> None:
        """Drops the replies of a client that has left, and closes it when it has no more work."""
        replies = session.replies
        while replies.is_sendable:
            replies.take(_SEND_BYTES_MAX)
        if session.is_blocked or session.is_closing:
            self.close_later(session, session.close_reason)
        elif not (session.backlog or session.is_busy or session.is_parked):
            # Without replies no send fails, so Redis reads to the end of the input.
            if not session.unparsed and session.reply_mode is not ReplyMode.OFF:
                self.close_later(session, session.close_reason)
            elif self.may_run(session):
                # The socket's next event brings more input, and the next send fails again.
                session.has_hung_up, session.is_reading = False, True
                self._io.register(session.fd, READABLE)

    def _fail_send(self, session: Session, error: OSError) -> None:
        reason = f"write failed: {error.strerror}"
        if isinstance(error, ConnectionError):
            self.hang_up(session, reason)
            self.update_interest(session)
        else:
            self.close_later(session, reason)

    # --- sending ---

    def end_tick(self, session: Session, wait_offset: int | None) -> None:
        """Sends a session's replies of this tick, or holds them until the log is fsynced."""
        replies = session.replies
        ready = replies.ready
        if wait_offset is not None and ready:
            self._unsynced.append((wait_offset, session, replies.hold_tick()))
            self.check_limits(session)
            self.send_waiting(session)
            return
        if replies.waiting or replies.has_places or not ready:
            data = self._end_pending_tick(session)
            if not data:
                return
        else:
            data = ready[0] if len(ready) == 1 else b"".join(ready)
            ready.clear()
        try:
            if len(data) > _SEND_BYTES_MAX:
                sent = session.connection.send(memoryview(data)[:_SEND_BYTES_MAX])
            else:
                sent = session.connection.send(data)
        except BlockingIOError:
            sent = 0
        except OSError as error:
            self._fail_send(session, error)
            return
        self.total_bytes += sent
        if sent < len(data):
            replies.give_back(memoryview(data)[sent:])
            self.check_limits(session)
            self.update_interest(session)
        elif session.is_closing:
            self.close_later(session, session.close_reason)

    def _end_pending_tick(self, session: Session) -> bytes:
        """Queues the replies of this tick behind the waiting ones, and sends those that are ready.

        In a cluster, a client without a pipeline has one small pending reply. Once that reply is
        settled, it is returned for the caller to send, which skips the checks of limits and socket
        events. In all other cases the result is empty.
        """
        replies = session.replies
        if replies.ready:
            replies.queue_tick()
        waiting = replies.waiting
        is_plain = session.is_reading and not (
            session.is_writing or session.is_closing or session.is_stopped
        )
        if is_plain and len(waiting) == 1 and replies.size < _SMALL_BYTES:
            only = waiting[0]
            if isinstance(only, PendingReply):
                if not only.is_settled:
                    return b""
                if len(only.parts) == 1 and only.parts[0].__class__ is bytes:
                    waiting.clear()
                    replies.size = 0
                    return only.parts[0]
        self.check_limits(session)
        self.send_waiting(session)
        return b""

    def send_waiting(self, session: Session) -> None:
        """Sends waiting replies, as far as the socket buffer and the limit per tick allow."""
        replies = session.replies
        room = _SEND_BYTES_MAX
        while room > 0 and replies.is_sendable:
            data = replies.take(room)
            if not data:
                # Only muted replies. After a reset even an empty send fails, and the unread input
                # would be dropped.
                continue
            try:
                sent = session.connection.send(memoryview(data)[:room])
            except BlockingIOError:
                sent = 0
            except OSError as error:
                self._fail_send(session, error)
                return
            self.total_bytes += sent
            if sent < len(data):
                replies.give_back(memoryview(data)[sent:])
                break
            room -= sent
        if session.soft_limit_since_s and not self._is_above_soft_limit(session):
            session.soft_limit_since_s = 0.0
        if session.is_closing and not replies.waiting and not replies.ready:
            self.close_later(session, session.close_reason)
            return
        self.update_interest(session)

    def on_synced(self, offset: int) -> list[Session]:
        """Sends the replies that waited for the log up to an offset; returns their sessions."""
        unsynced = self._unsynced
        released: dict[Session, None] = {}
        while unsynced and unsynced[0][0] <= offset:
            _, session, held = unsynced.popleft()
            held.settle()
            released[session] = None
        sessions = [session for session in released if not session.is_gone]
        for session in sessions:
            self.send_waiting(session)
        return sessions

    @property
    def has_unsynced(self) -> bool:
        """Returns whether replies wait for an fsync of the log."""
        return bool(self._unsynced)

    # --- limits ---

    def may_run(self, session: Session) -> bool:
        """Returns whether more commands of a client may run, given its unsent replies."""
        if session.is_stopped:
            return False
        has_room = session.replies.size <= self._limit_of(session).soft_bytes + UNSENT_BYTES_MAX
        return has_room or session.is_replica  # its acknowledgements have no replies

    def close_slow(self, now_s: float) -> None:
        """Closes the clients that have been above their soft limits for too long."""
        for session in list(self._slow):
            limit = self._limit_of(session)
            soft, seconds = limit.soft_bytes, limit.soft_seconds
            if session.is_gone or not self._is_above_soft_limit(session):
                session.soft_limit_since_s = 0.0
                del self._slow[session]
            elif not session.soft_limit_since_s:
                session.soft_limit_since_s = now_s
            elif now_s - session.soft_limit_since_s >= seconds:
                self._close_overflowing(session, f"soft limit of {soft} bytes for {seconds} s")

    def _is_above_soft_limit(self, session: Session) -> bool:
        return 0 < self._limit_of(session).soft_bytes < _limited_bytes(session)

    def _close_overflowing(self, session: Session, limit: str) -> None:
        if not session.is_gone:
            self.overflow_count += 1
            self.close_and_warn(session, f"output above the {limit} (client-output-buffer-limit)")

    def close_flooded(self) -> None:
        """Closes the subscribers that exceed their hard limit with the messages of this tick."""
        for session in self.dirty:
            if session.is_subscriber:
                self.check_limits(session, sum(map(len, session.replies.ready)))

    def check_limits(self, session: Session, ready_bytes: int = 0) -> None:
        """Enforces the limits for the waiting replies, plus `ready_bytes` that will follow."""
        limit, size = self._limit_of(session), _limited_bytes(session) + ready_bytes
        if limit.hard_bytes and size > limit.hard_bytes:
            self._close_overflowing(session, f"hard limit of {limit.hard_bytes} bytes")
        elif limit.soft_bytes and size > limit.soft_bytes:
            self._slow[session] = None

    def _limit_of(self, session: Session) -> BufferLimit:
        if session.is_replica:
            return self.limits.replica
        return self.limits.pubsub if session.is_subscriber else self.limits.normal

    def update_interest(self, session: Session) -> None:
        """Updates which events of the session's socket are reported."""
        if session.has_hung_up:
            self._follow_hung_up(session)
            return
        wants_write = session.replies.is_sendable
        is_held = session.backlog or session.is_closing or session.is_parked or session.must_finish
        is_held = is_held or (session.is_blocked and bool(session.unparsed))
        wants_read = not is_held and self.may_run(session)
        is_waiting = session.is_waiting or (session.is_parked and session.loads)
        if not (wants_read or session.is_closing) and (session.is_blocked or is_waiting):
            session.is_writing, session.is_reading = wants_write, False
            self.watch_for_close(session, is_wanted=True)
            return
        if wants_read and session.unparsed:
            wants_write = True  # gives the session a turn even if its socket has no input
        is_ahead = wants_write and not (wants_read or self.may_run(session))
        is_ahead = is_ahead and _may_read_ahead(session)
        is_same = wants_write == session.is_writing and wants_read == session.is_reading
        if is_same and is_ahead == session.is_reading_ahead:
            return
        session.is_reading_ahead = is_ahead
        session.is_writing, session.is_reading = wants_write, wants_read
        if session.fd >= 0:
            events = (READABLE if wants_read or is_ahead else 0) | (WRITABLE if wants_write else 0)
            self._io.modify(session.fd, events)

    def watch_for_close(self, session: Session, *, is_wanted: bool) -> None:
        """Sets whether to report that a blocked or waiting client has closed its connection."""
        may_pop = session.is_blocked and (session.is_blocked_here or session.is_blocked_elsewhere)
        session.is_reading_ahead = is_wanted and may_pop and _may_read_ahead(session)
        if session.fd >= 0 and not session.has_hung_up:
            events = (PEER_CLOSED if is_wanted else 0) | (WRITABLE if session.is_writing else 0)
            self._io.modify(session.fd, events | (READABLE if session.is_reading_ahead else 0))


def _limited_bytes(session: Session) -> int:
    """Returns the size of the waiting replies, without a replica's file or backlog."""
    if session.is_replica and session.replica is not None:
        return min(session.replies.size, session.replica.streamed_bytes)
    return session.replies.size


def _may_read_ahead(session: Session) -> bool:
    return session.may_read_ahead and session.parser.authenticated and not session.is_closing
