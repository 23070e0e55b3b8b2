"""Request statistics of a cluster node, whose replies wait for a quorum or for another node.

Timing each reply would slow every request down. So one client of each tick is sampled, in turn,
and the time that its replies wait is added to the durations of all requests of that tick.

A forwarded request is timed only by the node of its client. The leader counts it as `forwarded`.
"""

from itertools import islice
from typing import TYPE_CHECKING, Final

from meridian_resp.session.replies import PendingReply
from meridian_resp.session.runnable import FORWARDED

if TYPE_CHECKING:
    from meridian_resp.server.accounting import Accounting
    from meridian_resp.server.output import Output
    from meridian_resp.session.runnable import Duration, Runnables
    from meridian_resp.session.session import Session

#: Limits the samples that each tick checks. At the limit, new ticks share the newest sample.
_SAMPLES_MAX: Final = 32
#: Only this many replies at the end of a sampled client's pipeline are checked.
_REPLIES_MAX: Final = 8


class LateReplies:
    def __init__(self, runnables: Runnables, accounting: Accounting, output: Output) -> None:
        assert runnables.unfinished is not None
        self._durations = runnables.unfinished
        self._runnables = runnables.by_full_name
        self._accounting = accounting
        self._output = output
        self._turn = 0
        self._sampled: Session | None = None
        #: Each sample has the time at which a tick ended, the sampled replies that may still be
        #: pending, and the durations of the tick's requests.
        self._samples: list[tuple[float, list[bytes | memoryview], list[Duration]]] = []

    def count_forwarded(self, took_s: float) -> None:
        """Counts all calls of this tick so far as forwarded requests.

        Must be called after the forwarded requests have run, and before those of local clients.
        """
        for runnable in self._accounting.touched:
            levels = runnable.calls_at_level
            levels[FORWARDED] = levels.get(FORWARDED, 0) + runnable.tick_calls
        self._accounting.end_tick(took_s)
        self._durations.clear()

    def choose_client(self) -> None:
        """Picks the client to sample. Must be called before the tick's replies are held back."""
        # The pending reply of SYNC is never settled.
        clients = [one for one in self._output.dirty if one.replies.ready and not one.is_replica]
        self._turn += bool(clients)
        self._sampled = clients[self._turn % len(clients)] if clients else None

    def end_tick(self, now_s: float) -> None:
        samples = self._samples
        if self._durations:
            if len(samples) < _SAMPLES_MAX:
                waiting = self._sampled.replies.waiting if self._sampled else ()
                samples.append((now_s, list(islice(reversed(waiting), _REPLIES_MAX)), []))
            samples[-1][2].extend(self._durations)
            self._durations.clear()
        self._samples = []
        for sample in samples:
            ended_s, replies, durations = sample
            if _must_wait(replies):
                self._samples.append(sample)
                continue
            for runnable, calls, took_s in durations:
                runnable.observe(calls, took_s + now_s - ended_s)
        while self._output.late_errors:
            session, text = self._output.late_errors.pop()
            self._accounting.count_error(text)
            # A reply does not name its command, so the error is counted for the session's last
            # command. In a pipeline, that may be the wrong one.
            if failed := self._runnables.get(session.last_command):
                failed.errors += 1


def _must_wait(replies: list[bytes | memoryview]) -> bool:
    """Removes the replies that may be sent; returns whether any remain."""
    while replies:
        reply = replies[-1]
        if not isinstance(reply, PendingReply):
            replies.pop()
        elif reply.is_settled:
            replies[-1:] = reply.parts[-_REPLIES_MAX:]
        else:
            return True
    return False
