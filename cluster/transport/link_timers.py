"""Timeouts and keepalives of all links, with a single timer.

The timer is a lower bound of all deadlines. Traffic only moves deadlines later, so it need not
update the timer. Each check visits all links and sets the next bound. Checks are at least
`check_interval_s` apart.

A very late check means that this process was paused and has unread input. The timeouts then
start again.
"""

import enum

from cluster.transport.link import Link, LinkState
from cluster.transport.options import TransportOptions


class Duty(enum.Enum):
    """The action that a link needs."""

    NONE = 0
    NAME = 1
    GIVE_UP = 2
    KEEP_ALIVE = 3
    END_SILENT = 4
    END_IDLE = 5


class LinkTimers:
    """`due` is the time of the next check, or None if no deadline is pending."""

    def __init__(self, options: TransportOptions) -> None:
        self._options = options
        self._floor = float("-inf")
        self._stood_still = False
        self.due: float | None = None

    def wake_at(self, when: float) -> bool:
        """Requests a check at this time; returns whether `due` has become earlier."""
        when = max(when, self._floor)
        if self.due is not None and self.due <= when:
            return False
        self.due = when
        return True

    def begin(self, now: float) -> None:
        """Starts a check. The caller then passes each link to `judge`."""
        assert self.due is not None, "no check is due"
        self._stood_still = now - self.due > self._options.pause_s
        self._floor = now + self._options.check_interval_s
        self.due = None

    def judge(self, link: Link, now: float) -> Duty:
        """Returns the action that a link needs now, and schedules its next check."""
        state = link.state
        if state is LinkState.CLOSING:
            return Duty.NONE
        if state is LinkState.UP:
            return self._judge_up(link, now)
        if now >= link.expires_at:
            is_connecting = state is LinkState.CONNECTING and not link.reason
            if self._stood_still and (is_connecting or state is LinkState.GREETING):
                link.expires_at = now + self._options.handshake_timeout_s
            else:
                return Duty.GIVE_UP
        self.wake_at(link.expires_at)
        return Duty.NAME if state is LinkState.NAMING else Duty.NONE

    def _judge_up(self, link: Link, now: float) -> Duty:
        options = self._options
        if link.is_used:
            link.is_used = False
            link.used_at = now
        if self._stood_still:
            link.heard_at = now
        silent_at = link.heard_at + options.silence_s
        idle_at = link.used_at + options.idle_s
        if now >= silent_at:
            return Duty.END_SILENT
        if link.is_outgoing and now >= idle_at:
            return Duty.END_IDLE
        keepalive_at = link.sent_at + options.keepalive_s
        is_quiet = now >= keepalive_at and not link.queued_bytes
        if now >= keepalive_at:
            keepalive_at = now + options.keepalive_s
        self.wake_at(min(silent_at, keepalive_at))
        if link.is_outgoing:
            self.wake_at(idle_at)
        return Duty.KEEP_ALIVE if is_quiet else Duty.NONE
