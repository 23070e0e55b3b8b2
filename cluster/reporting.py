"""Collects reports about the data from all live members. An idle cluster sends none."""

from msgspec.structs import asdict, replace

from cluster.control_state import ControlState
from cluster.identity import Endpoint, NodeId
from cluster.reports import DISK_PROTOCOL, FAILED_JOURNAL, CopiesReport, DiskReport, NodeReport
from cluster.requests import Done
from cluster.transport.messages import CopiesReply, DiskReply, ReportReply, ReportRequest

TIMEOUT_S = 2.0

ReportMessage = ReportRequest | ReportReply | CopiesReply | DiskReply


class Reporting:
    """Runs one round of requests at a time; callers that arrive during a round share it.

    Attributes:
        reports: the result of the last round, without the members that did not reply.
        epoch: the epoch of the map at the end of that round.
    """

    def __init__(self, state: ControlState) -> None:
        self._state = state
        self.reports: dict[NodeId, NodeReport] = {}
        self.epoch = 0
        self._round = 0
        self._ends_at: float | None = None
        self._awaited: set[NodeId] = set()
        self._received: dict[NodeId, NodeReport] = {}
        self._request_ids: list[int] = []

    def collect(self, request_id: int | None = None) -> None:
        """Updates `reports`, then answers the request if there is one."""
        state = self._state
        if request_id is not None:
            self._request_ids.append(request_id)
        if self._ends_at is not None:
            return
        self._round = state.rng.getrandbits(62)
        self._ends_at = state.now + TIMEOUT_S
        self._received = {state.own_id: self._own_report()}
        for member in state.live_members():
            if member.node != state.own_id and self._is_member(member.node):
                self._awaited.add(member.node)
                state.outbox.send(member.endpoint, ReportRequest(self._round))
        if not self._awaited:
            self._finish()

    def receive(self, node: NodeId, endpoint: Endpoint, message: ReportMessage) -> None:
        if isinstance(message, ReportRequest):
            if self._is_member(node):
                token, report = message.token, self._own_report()
                if isinstance(report, DiskReport):
                    self._state.outbox.send(endpoint, DiskReply(token, report))
                elif isinstance(report, CopiesReport):
                    self._state.outbox.send(endpoint, CopiesReply(token, report))
                else:
                    self._state.outbox.send(endpoint, ReportReply(token, report))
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
        return self._state.map is not None and node in self._state.map.members

    def _own_report(self) -> NodeReport:
        state = self._state
        is_voter = state.log.is_leader or state.own_id in state.log.status.voters
        report = replace(state.data.report(), is_metadata_voter=is_voter)
        is_supported = state.map is not None and state.map.protocol >= DISK_PROTOCOL
        if state.outbox.saves.is_failing and is_supported and type(report) is CopiesReport:
            return DiskReport(**asdict(report), trouble=FAILED_JOURNAL)
        return report

    def _finish(self) -> None:
        self.reports, self._ends_at = self._received, None
        self.epoch = 0 if self._state.map is None else self._state.map.epoch
        self._awaited.clear()
        for request_id in self._request_ids:
            self._state.outbox.answer(request_id, Done())
        self._request_ids.clear()
