"""Sends this node's proposals to the leader of the metadata log until they are answered.

A proposal is repeated under the same id. The state machine applies each id once and returns the
same result for a repetition, so the proposer need not know which message was lost.
"""

from collections.abc import Callable, Sequence

from attrs import define, field

from cluster.identity import NodeId
from cluster.metadata.commands import Proposal
from cluster.metadata.options import MetadataOptions


@define(eq=False)
class _Pending:
    proposal: Proposal
    expires_at: float
    send_at: float
    sent_to: NodeId | None = None
    tried: set[NodeId] = field(factory=set)


class Proposer:
    """The unanswered proposals of this node, by id.

    Args:
        targets: returns the nodes that may be the leader, the most likely one first.
        send: delivers a proposal to a node, which may be this one.
    """

    def __init__(
        self,
        options: MetadataOptions,
        *,
        targets: Callable[[], Sequence[NodeId]],
        send: Callable[[NodeId, Proposal, float], None],
    ) -> None:
        self.pending: dict[int, _Pending] = {}
        self._options = options
        self._targets = targets
        self._send = send

    def add(self, proposal: Proposal, now: float) -> None:
        pending = _Pending(proposal, now + self._options.proposal_deadline_s, now)
        self.pending[proposal.identifier] = pending
        self._dispatch(pending, now)

    def complete(self, identifier: int) -> bool:
        """Stops repeating a proposal. Returns whether it was pending."""
        return self.pending.pop(identifier, None) is not None

    def retry_elsewhere(self, node: NodeId, identifier: int, now: float) -> None:
        """Tries the next node, because `node` is not the leader or is unreachable."""
        pending = self.pending.get(identifier)
        if pending is None or pending.sent_to != node:
            return
        pending.tried.add(node)
        if pending.tried.issuperset(self._targets()):
            pending.sent_to, pending.send_at = None, now + self._options.proposal_pause_s
        else:
            self._dispatch(pending, now)

    def leader_changed(self, leader: NodeId, now: float) -> None:
        for pending in self.pending.values():
            if pending.sent_to != leader:
                pending.tried.clear()
                self._dispatch(pending, now)

    def deadline(self) -> float | None:
        if not self.pending:
            return None
        return min(min(p.expires_at, p.send_at) for p in self.pending.values())

    def on_deadline(self, now: float) -> list[int]:
        """Repeats unanswered proposals. Returns the ids of those that have timed out."""
        expired = []
        for identifier, pending in list(self.pending.items()):
            if now >= pending.expires_at:
                del self.pending[identifier]
                expired.append(identifier)
            elif now >= pending.send_at:
                if pending.sent_to is not None:
                    pending.tried.add(pending.sent_to)
                self._dispatch(pending, now)
        return expired

    def _dispatch(self, pending: _Pending, now: float) -> None:
        targets = self._targets()
        if pending.tried.issuperset(targets):
            pending.tried.clear()
        pending.sent_to = next((node for node in targets if node not in pending.tried), None)
        if pending.sent_to is None:
            pending.send_at = now + self._options.proposal_pause_s
        else:
            pending.send_at = now + self._options.proposal_retry_s
            self._send(pending.sent_to, pending.proposal, now)
