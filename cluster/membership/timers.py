"""The timers of the membership core, on a clock that excludes pauses of the process.

Only the next timer can be cancelled, so an action checks whether it is still needed.

After a pause (SIGSTOP, a suspended virtual machine), all timers are overdue and the replies are
still unread in the sockets. The node must not suspect its peers for that. So if the earliest timer
is more than `pause_s` late, the delay is subtracted from the clock. The result is *core time*,
which never decreases. `at` and the actions use core time; `deadline` and `advance` convert.
"""

import heapq
from collections.abc import Callable

Action = Callable[[float], None]


class Timers:
    """A heap of (core time, action)."""

    def __init__(self, pause_s: float) -> None:
        self._pause_s = pause_s
        self._paused_s = 0.0
        self._heap: list[tuple[float, int, Action]] = []
        self._count = 0
        self._now = float("-inf")

    def __len__(self) -> int:
        return len(self._heap)

    @property
    def paused_s(self) -> float:
        """How far core time is behind the caller's clock."""
        return self._paused_s

    def at(self, when: float, action: Action) -> None:
        """Schedules `action(core time)`.

        Actions with equal times run in the order of scheduling.
        """
        self._count += 1
        heapq.heappush(self._heap, (when, self._count, action))

    def cancel_if_next(self, action: Action) -> None:
        """Cancels an action if it is the next one due, which avoids a wake-up."""
        if self._heap and self._heap[0][2] is action:
            heapq.heappop(self._heap)

    def deadline(self) -> float | None:
        """Returns when the next action is due, on the caller's clock."""
        return self._heap[0][0] + self._paused_s if self._heap else None

    def advance(self, now: float) -> tuple[float, bool]:
        """Converts `now` to core time; also returns whether a pause was detected."""
        core = now - self._paused_s
        deadline = self.deadline()
        if deadline is not None and now >= deadline:
            # Rounding can make (when + paused) - paused less than when. The timer would then never
            # fire at its own deadline.
            core = max(core, self._heap[0][0])
        is_pause = bool(self._heap) and core - self._heap[0][0] > self._pause_s
        if is_pause:
            # An action may have been scheduled in the past, but core time must not go back.
            resumed = max(self._heap[0][0], self._now)
            self._paused_s += core - resumed
            core = resumed
        self._now = max(core, self._now)
        return self._now, is_pause

    def run_due(self, core_now: float) -> None:
        """Runs the actions that are due, earliest first."""
        heap = self._heap
        while heap and heap[0][0] <= core_now:
            _, _, action = heapq.heappop(heap)
            action(core_now)
