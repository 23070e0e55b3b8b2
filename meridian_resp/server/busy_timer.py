"""Interrupts a long tick, so that a busy cluster node can send keepalives.

A command with 300,000 arguments takes seconds, spread over the loops of many modules: to parse,
execute, encode, append and apply it. A signal interrupts them all, at no cost per element.

The handler does nothing unless the main thread has used CPU time. So a node that waits for a
broken disk stays silent, and is replaced. A long call of C code usually delays the handler.

The timer also counts CPU time in the kernel. Copying a large log entry in memory spends most of
its time there, in page faults.
"""

import math
import signal
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator
    from types import FrameType

#: CPU time without a tick before the first signal, and between two signals.
_INTERVAL_S: Final = 0.03
#: The timer counts all threads. The main thread must have used this much since the last signal.
_OWN_TIME_MIN_S: Final = _INTERVAL_S / 10
#: The timer is reset at most this often, which saves a system call in most ticks.
_RESET_AFTER_S: Final = 0.01
#: A tick that takes longer is assumed to be an endless loop, and is no longer interrupted.
TICK_MAX_S: Final = 60.0
#: Deeper code is not interrupted, because a RecursionError would leave the work half done.
_DEPTH_MAX: Final = 200


class BusyTimer:
    """Calls `work` regularly during a long tick, from a signal handler.

    Args:
        work: must not raise, and may change only the state of the `guarded` modules.
        guarded: prefixes of the names of modules. No call is made while their code is running.
        thread_time: returns the CPU time of the calling thread in seconds.
        callbacks: prefixes of the modules that guarded code calls only while its state is whole.
    """

    def __init__(
        self,
        work: Callable[[], None],
        guarded: tuple[str, ...],
        monotonic: Callable[[], float],
        thread_time: Callable[[], float],
        *,
        callbacks: tuple[str, ...] = (),
    ) -> None:
        self._work = work
        self._guarded = (*guarded, __name__)
        self._callbacks = callbacks
        self._monotonic = monotonic
        self._thread_time = thread_time
        self._reset_at = math.inf
        self._used_s = 0.0

    @contextmanager
    def running(self) -> Iterator[None]:
        """Enables the timer. Only for the main thread, and for one timer per process."""
        signal.signal(signal.SIGPROF, self._interrupt)
        signal.siginterrupt(signal.SIGPROF, False)
        self._reset_at = -math.inf
        try:
            self.reset(self._monotonic())
            yield
        finally:
            # The handler stays, because a pending signal would otherwise end the process.
            self._reset_at = math.inf
            signal.setitimer(signal.ITIMER_PROF, 0)

    def reset(self, now: float) -> None:
        """Must be called in each tick. Short ticks then get no signals, which would wake Trio."""
        if now >= self._reset_at + _RESET_AFTER_S:
            self._reset_at = now
            signal.setitimer(signal.ITIMER_PROF, _INTERVAL_S, _INTERVAL_S)

    def _interrupt(self, number: int, frame: FrameType | None) -> None:
        before_s, self._used_s = self._used_s, self._thread_time()
        if self._used_s - before_s < _OWN_TIME_MIN_S:
            return
        if not 0 <= self._monotonic() - self._reset_at < TICK_MAX_S:
            return
        depth, is_in_callback = 0, False
        while frame is not None:
            module = frame.f_globals.get("__name__", "")
            is_in_callback |= module.startswith(self._callbacks)
            if module.startswith(self._guarded) and not is_in_callback:
                return
            frame, depth = frame.f_back, depth + 1
        if depth <= _DEPTH_MAX:
            self._work()
