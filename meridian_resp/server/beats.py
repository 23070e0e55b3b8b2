"""Periodic work of the server. While the server is idle, the work runs only once a second.

Each task that wakes interrupts the reactor for 0.2 ms, which delays all requests in progress. Two
tasks that woke ten times a second increased p99 of SET by 8 % (2026-11-30). So all periodic work
is done in one call. A busy reactor makes this call between two ticks as soon as it is due;
otherwise a task does. Ten wake-ups per second take 0.4 % of a core, so a server without clients
wakes less often.
"""

import math
from collections.abc import Callable
from typing import Final

import trio

#: Period of an idle server.
REST_S: Final = 1.0
#: Tolerance for rounding errors of large times, as a fraction of the period.
_AS_GOOD_AS_OVER: Final = 1e-3
#: How long the task waits after the work is due, as a fraction of the period. This lets a busy
#: reactor, which checks every few milliseconds, do the work first.
_GRACE: Final = 0.05


def next_beat(now_s: float, period_s: float) -> float:
    """Returns the first multiple of the period after the current time."""
    return (math.floor(now_s / period_s + _AS_GOOD_AS_OVER) + 1) * period_s


class Beats:
    """Calls `work` once per period. All times are those of `monotonic`.

    Attributes:
        due_s: time of the next call. After that time, the reactor or `run` calls `beat`.
        is_resting: the server is idle; the reactor calls `resume` after the next command.
    """

    def __init__(
        self,
        work: Callable[[float], None],
        period_s: Callable[[], float],
        monotonic: Callable[[], float],
        may_rest: Callable[[], bool] = lambda: False,
    ) -> None:
        self.due_s = 0.0
        self.is_resting = False
        self._work = work
        self._period_s = period_s
        self._monotonic = monotonic
        self._may_rest = may_rest
        self._sleep: trio.CancelScope | None = None

    def beat(self, now_s: float) -> None:
        """Does the work now. Missed calls are not repeated."""
        self.due_s = next_beat(now_s, self._period_s())
        if self._sleep is not None:
            self._sleep.deadline = self._deadline(now_s)
        self._work(now_s)

    def resume(self) -> None:
        """Returns to the normal period."""
        self.is_resting = False
        now_s = self._monotonic()
        self.due_s = next_beat(now_s, self._period_s())
        if self._sleep is not None:
            self._sleep.deadline = self._deadline(now_s)

    async def run(self) -> None:
        """Does the work whenever the reactor does not, until cancelled."""
        while True:
            now_s = self._monotonic()
            if now_s >= self.due_s:
                self.beat(now_s)
                self.is_resting = self._may_rest()
                if self.is_resting:
                    self.due_s = next_beat(now_s, REST_S)
            with trio.CancelScope(deadline=self._deadline(now_s)) as self._sleep:
                await trio.sleep_forever()

    def _deadline(self, now_s: float) -> float:
        """Returns when the task must wake, in Trio's time."""
        grace_s = self._period_s() * _GRACE
        return trio.current_time() + max(self.due_s - now_s, 0.0) + grace_s
