"""The phi accrual failure detector (Hayashibara, Defago, Yared and Katayama, SRDS 2004).

It assumes normally distributed intervals between heartbeats. Phi is -log10 of the probability that
a heartbeat arrives even later than the elapsed time t:

phi = -log10(erfc(z / sqrt 2) / 2), where z = (t - mean - acceptable pause) / deviation

A suspicion at phi 1 is wrong once in 10 times, at phi 8 once in 10^8. Phi is only reported.
It affects neither routing nor membership.

* `erfc` is precise up to 38 deviations; 1 - F(t) would round to 0 at 8.3. Beyond that, phi is
  infinite.
* The deviation has a minimum. Otherwise a delay of milliseconds would look like a failure on a
  quiet network.
* Intervals are whole microseconds, so the running sums are exact.
* After a pause of this process, heartbeats are still unread in the sockets. So for a while no peer
  is reported dead, and the interval across the pause is not sampled.
"""

import enum
import math
from collections import deque

from attrs import frozen

from cluster.identity import NodeId

_MICROSECONDS = 1_000_000
_SQRT_2 = math.sqrt(2.0)
_LN_10 = math.log(10.0)


class Level(enum.Enum):
    """A peer's state according to phi. The values appear in the membership table."""

    ALIVE = "alive"
    SUSPECTED = "suspected"
    DEAD = "dead"


@frozen
class PhiOptions:
    """Options of the detector.

    Attributes:
        heartbeat_interval_s: the expected interval until there are samples.
        window: number of samples per peer.
        deviation_min_s: minimum standard deviation.
        acceptable_pause_s: added to the mean, to tolerate garbage collection and slow disks.
        threshold_suspected, threshold_dead: the lowest phi of these levels.
        interval_max_s: a longer interval is an outage and is not sampled.
        local_pause_s: a longer gap between two calls means that this process was paused. At least
            two heartbeat intervals.
        local_pause_guard_s: no peer is reported dead for this long after such a pause.
    """

    heartbeat_interval_s: float = 1.0
    window: int = 1000
    deviation_min_s: float = 0.1
    acceptable_pause_s: float = 2.0
    threshold_suspected: float = 1.0
    threshold_dead: float = 8.0
    interval_max_s: float = 10.0
    local_pause_s: float = 2.0
    local_pause_guard_s: float = 3.0


def phi_of(elapsed_s: float, mean_s: float, deviation_s: float) -> float:
    """Returns phi after `elapsed_s` without a heartbeat. It grows from 0 to infinity."""
    z = (elapsed_s - mean_s) / deviation_s
    if z < 0:
        # The probability is near 1, where `log1p` is more precise.
        return -math.log1p(-0.5 * math.erfc(-z / _SQRT_2)) / _LN_10
    later = 0.5 * math.erfc(z / _SQRT_2)
    return -math.log10(later) if later > 0.0 else math.inf


class _Peer:
    """The time of a peer's last heartbeat, and a window of its intervals."""

    def __init__(self, options: PhiOptions, now: float) -> None:
        self._options = options
        self._intervals: deque[int] = deque()
        self._sum = 0
        self._sum_of_squares = 0
        self.last = now
        # Start with the expected interval and a deviation of a quarter of it.
        expected = options.heartbeat_interval_s
        self._add(round(expected * 0.75 * _MICROSECONDS))
        self._add(round(expected * 1.25 * _MICROSECONDS))

    def heartbeat(self, now: float, *, is_sampled: bool) -> None:
        elapsed = now - self.last
        self.last = max(now, self.last)
        if is_sampled and 0.0 <= elapsed <= self._options.interval_max_s:
            self._add(round(elapsed * _MICROSECONDS))

    def mean_s(self) -> float:
        return self._sum / len(self._intervals) / _MICROSECONDS

    def deviation_s(self) -> float:
        count = len(self._intervals)
        # Exact in integers: count^2 times the variance.
        spread = count * self._sum_of_squares - self._sum * self._sum
        measured = math.sqrt(spread) / count / _MICROSECONDS
        return max(measured, self._options.deviation_min_s)

    def phi(self, now: float) -> float:
        mean_s = self.mean_s() + self._options.acceptable_pause_s
        return phi_of(max(0.0, now - self.last), mean_s, self.deviation_s())

    def _add(self, interval: int) -> None:
        self._intervals.append(interval)
        self._sum += interval
        self._sum_of_squares += interval * interval
        if len(self._intervals) > self._options.window:
            oldest = self._intervals.popleft()
            self._sum -= oldest
            self._sum_of_squares -= oldest * oldest


class PhiDetector:
    """Computes phi for the monitored peers. `now` is local monotonic time."""

    def __init__(self, options: PhiOptions) -> None:
        assert options.deviation_min_s > 0, options
        assert options.threshold_suspected <= options.threshold_dead, options
        self._options = options
        self._peers: dict[NodeId, _Peer] = {}
        self._looked_at: float | None = None
        self._paused_until = -math.inf
        self._resumed_at = -math.inf

    def watch(self, node: NodeId, now: float) -> None:
        """Starts monitoring a peer, as if a heartbeat had just arrived."""
        self.look(now)
        self._peers.setdefault(node, _Peer(self._options, now))

    def unwatch(self, node: NodeId) -> None:
        self._peers.pop(node, None)

    def watched(self) -> tuple[NodeId, ...]:
        """Returns the monitored peers, sorted."""
        return tuple(sorted(self._peers))

    def heartbeat(self, node: NodeId, now: float) -> None:
        """Records a heartbeat if the peer is monitored."""
        self.look(now)
        peer = self._peers.get(node)
        if peer is not None:
            peer.heartbeat(now, is_sampled=peer.last >= self._resumed_at)

    def look(self, now: float) -> None:
        """Detects pauses of this process. Call it at least twice per `local_pause_s`."""
        options = self._options
        if self._looked_at is not None and now - self._looked_at > options.local_pause_s:
            self._resumed_at = now
            self._paused_until = now + options.local_pause_guard_s
        self._looked_at = now if self._looked_at is None else max(now, self._looked_at)

    def phi(self, node: NodeId, now: float) -> float:
        """Returns 0.0 for a peer that is not monitored."""
        peer = self._peers.get(node)
        return 0.0 if peer is None else peer.phi(now)

    def level(self, node: NodeId, now: float) -> Level:
        """Returns a peer's level, which is never `DEAD` right after a local pause."""
        self.look(now)
        phi = self.phi(node, now)
        if phi < self._options.threshold_suspected:
            return Level.ALIVE
        if phi < self._options.threshold_dead or now < self._paused_until:
            return Level.SUSPECTED
        return Level.DEAD
