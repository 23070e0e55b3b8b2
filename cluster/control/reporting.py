"""Collects reports about the data from all live members. An idle cluster sends none."""

from __future__ import annotations

from cluster.control.parts import Parts
from cluster.control.requests import Done
from cluster.identity import Endpoint, NodeId
from cluster.reports import NodeReport
from cluster.transport.messages import ReportReply, ReportRequest

TIMEOUT_S = 2.0


class Reporting:
    """Runs one round of requests at a time; callers that arrive during a round share it.

    Attributes:
        reports: the result of the last round, without the members that did not reply.
        epoch: of the map at the end of that round.
    """

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self.reports: dict[NodeId, NodeReport] = {}
        self.epoch = 0
        self._round = 0
        self._ends_at: float | None = None
        self._awaited: set[NodeId] = set()
        self._received: dict[NodeId, NodeReport] = {}
        self._tokens: list[int] = []

    def collect(self, token: int | None = None) -> None:
        """Update `reports`, then answer the request with this token."""
        parts = self._parts
        if token is not None:
            self._tokens.append(token)
        if self._ends_at is not None:
            return
        self._round = parts.rng.getrandbits(62)
        self._ends_at = parts.now + TIMEOUT_S
        self._received = {parts.own_id: parts.data.report()}
        for member in parts.live_members():
            if member.node != parts.own_id and self._is_member(member.node):
                self._awaited.add(member.node)
                parts.send(member.endpoint, ReportRequest(self._round))
        if not self._awaited:
            self._finish()

    def receive(
        self, node: NodeId, endpoint: Endpoint, message: ReportRequest | ReportReply
    ) -> None:
        if isinstance(message, ReportRequest):
            if self._is_member(node):
                self._parts.send(endpoint, ReportReply(message.token, self._parts.data.report()))
        elif message.token == self._round and node in self._awaited:
            self._received[node] = message.report
            self._awaited.remove(node)
            if not self._awaited:
                self._finish()

    def deadline(self) -> float | None:
        return self._ends_at

    def on_deadline(self, now: float) -> None:
        if self._ends_at is not None and now >= self._ends_at:
            self._finish()

    def _is_member(self, node: NodeId) -> bool:
        return self._parts.map is not None and node in self._parts.map.members

    def _finish(self) -> None:
        self.reports, self._ends_at = self._received, None
        self.epoch = 0 if self._parts.map is None else self._parts.map.epoch
        self._awaited.clear()
        for token in self._tokens:
            self._parts.answer(token, Done())
        self._tokens.clear()
