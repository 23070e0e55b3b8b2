"""Schedules heartbeats and feeds the phi accrual detector.

Each node derives its senders and receivers from the membership table. A heartbeat is a gossip
packet, so it also carries the epoch of the sender's map.
"""

from collections.abc import Iterable, Mapping

from attrs import frozen

from cluster.identity import Endpoint, NodeId
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.membership.monitors import heartbeat_sources, heartbeat_targets
from cluster.membership.phi import Level, PhiDetector, PhiOptions


@frozen
class PhiReading:
    """`age_s` is the time since the peer's last heartbeat, or since monitoring began."""

    phi: float
    level: Level
    age_s: float


class Heartbeats:
    def __init__(self, own: NodeId, options: PhiOptions, now: float) -> None:
        self._own = own
        self._options = options
        self._detector = PhiDetector(options)
        self._endpoints: dict[NodeId, Endpoint] = {}
        self._last: dict[NodeId, float] = {}
        self._targets: tuple[NodeId, ...] = ()
        self.send_at = now

    def set_members(self, members: Iterable[MemberView], now: float) -> None:
        present = {m.node: m for m in members if m.status is not MemberStatus.LEFT}
        self._endpoints = {node: member.endpoint for node, member in present.items()}
        self._targets = heartbeat_targets(self._own, present)
        sources = heartbeat_sources(self._own, present)
        for node in self._detector.watched():
            if node not in sources:
                self._detector.unwatch(node)
                self._last.pop(node, None)
        for node in sources:
            if node not in self._last:
                self._last[node] = now
                self._detector.watch(node, now)

    def receive(self, node: NodeId, now: float) -> None:
        if node in self._last:
            self._last[node] = now
            self._detector.heartbeat(node, now)

    def start_round(self, now: float) -> tuple[Endpoint, ...]:
        """Returns the receivers of the heartbeat that is due, and schedules the next one."""
        self._detector.look(now)
        # Send at multiples of the interval, when the server wakes up for periodic work anyway.
        interval_s = self._options.heartbeat_interval_s
        self.send_at = (round(now / interval_s) + 1) * interval_s
        return tuple(self._endpoints[node] for node in self._targets)

    def readings(self, now: float) -> Mapping[NodeId, PhiReading]:
        detector = self._detector
        return {
            node: PhiReading(detector.phi(node, now), detector.level(node, now), now - last)
            for node, last in sorted(self._last.items())
        }
