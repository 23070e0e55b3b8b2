"""The latency monitor: records slow events by name (LATENCY).

As in Redis, an event has at most one sample per second, the slowest one, and the last 160 samples
are kept. Callers pass the time, and compare durations with `threshold_ms` before calling `add`.
"""

from collections import deque
from collections.abc import Sequence
from typing import Final

import attrs

#: Number of samples per event.
SAMPLES_MAX: Final = 160


@attrs.frozen
class LatencySample:
    """The longest duration of an event within one second."""

    at_s: int
    duration_ms: int


class LatencyEvent:
    """The samples of one event, oldest first; never empty."""

    __slots__ = ("samples", "worst_ms")

    def __init__(self) -> None:
        self.samples: deque[LatencySample] = deque(maxlen=SAMPLES_MAX)
        self.worst_ms = 0

    @property
    def latest(self) -> LatencySample:
        return self.samples[-1]

    def add(self, now_s: int, duration_ms: int) -> None:
        """Adds a duration. Within a second, only the longest one is kept."""
        self.worst_ms = max(self.worst_ms, duration_ms)
        if self.samples and self.samples[-1].at_s == now_s:
            duration_ms = max(duration_ms, self.samples.pop().duration_ms)
        self.samples.append(LatencySample(now_s, duration_ms))


class LatencyMonitor:
    """Events by name.

    Attributes:
        threshold_ms: minimum duration of recorded events; 0 disables the monitor.
    """

    def __init__(self, threshold_ms: int = 0) -> None:
        self.threshold_ms = threshold_ms
        self.events: dict[str, LatencyEvent] = {}

    def add(self, event: str, now_s: int, duration_ms: int) -> None:
        kept = self.events.get(event)
        if kept is None:
            kept = self.events[event] = LatencyEvent()
        kept.add(now_s, duration_ms)

    def reset(self, events: Sequence[str] = ()) -> int:
        """Removes these events, or all; returns the number of removed events."""
        names = [name for name in events or tuple(self.events) if name in self.events]
        for name in set(names):
            del self.events[name]
        return len(set(names))
