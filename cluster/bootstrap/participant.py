"""A participant of the two-phase commit: prepares one proposal and queries its outcome.

Once a voter has committed the proposal, it runs the metadata log. From then on, the cluster may
form at any time without this voter learning of it. So the voter aborts in two cases only:

* So many other voters have aborted that no majority is left.
* Its log has no entry, and less than a majority of the voters was alive for `abort_s`.

A timeout alone would be unsafe: a voter with an entry may be part of the majority that formed the
cluster. docs/protocols/bootstrap.md has the proof.
"""

import logging

from cluster.bootstrap.proposer import Phase, Proposer
from cluster.bootstrap.state import BootstrapState
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.records import RecordKind
from cluster.membership.messages import MemberStatus
from cluster.metadata.values import Claim, InitialCluster
from cluster.slots import SlotSet
from cluster.transport.messages import (
    BootstrapAbort,
    BootstrapCommit,
    BootstrapPrepare,
    BootstrapPrepared,
    BootstrapQuery,
    BootstrapRefused,
)

#: An answer to a query is valid for this many query intervals.
_ANSWER_INTERVALS = 3
#: Live voters that never answer are ignored after this multiple of `abort_s`.
_SILENCE_FACTOR = 3


class Participant:
    def __init__(self, state: BootstrapState, proposer: Proposer) -> None:
        self._state = state
        self._proposer = proposer
        self._tracked: ClusterId | None = None
        self._query_at = self._proposer_seen_at = self._majority_seen_at = state.now
        #: When each node last reported that it has not committed.
        self._uncommitted_at: dict[NodeId, float] = {}
        self._aborted_by: set[NodeId] = set()
        self._incomplete_since = float("-inf")

    def track_pending(self) -> None:
        """Restarts the timeouts if the pending proposal has changed."""
        state, initial = self._state, self._state.durable.pending
        cluster = None if initial is None else initial.identifier
        if cluster != self._tracked:
            self._tracked = cluster
            self._proposer_seen_at = self._majority_seen_at = state.now
            self._query_at = state.now + state.options.query_s
            self._uncommitted_at.clear()
            self._aborted_by.clear()

    def deadline(self) -> float | None:
        return None if self._tracked is None else self._query_at

    def on_deadline(self) -> None:
        self.track_pending()
        state, initial = self._state, self._state.durable.pending
        if initial is None or state.now < self._query_at:
            return
        self._query_at = state.now + state.options.query_s
        if state.durable.prepared is not None:
            self._check_proposer(initial)
        else:
            self._check_majority(initial)
        if state.durable.pending is None:
            return
        for member in initial.members:
            is_proposer = member.node == initial.proposer
            if (is_proposer or member.node in initial.voters) and member.node != state.own:
                query = BootstrapQuery(initial.identifier, is_proposer=is_proposer)
                state.send(member.node, member.endpoint, query)

    def heard_from(self, node: NodeId) -> None:
        initial = self._state.durable.pending
        if initial is not None and initial.proposer == node:
            self._proposer_seen_at = self._state.now

    def on_prepare(self, node: NodeId, endpoint: Endpoint, message: BootstrapPrepare) -> None:
        state, durable, initial = self._state, self._state.durable, message.initial
        cluster = initial.identifier
        is_late = cluster in (durable.committed and durable.committed.identifier, durable.cluster)
        if initial.proposer != node or is_late:
            return
        if durable.prepared == initial:
            state.reply(endpoint, BootstrapPrepared(cluster))
        elif cluster in durable.aborted:
            state.reply(endpoint, BootstrapAbort(cluster))
        elif reason := self._refusal(initial):
            state.reply(endpoint, BootstrapRefused(cluster, reason, is_incomplete=False))
        elif self._is_incomplete(message):
            reason = "it knows nodes that the proposer does not know"
            state.reply(endpoint, BootstrapRefused(cluster, reason, is_incomplete=True))
            if node in state.live:
                state.contact(state.live[node].endpoint, state.now)
        else:
            self._proposer.withdraw()
            state.save(RecordKind.BOOTSTRAP_PREPARED, initial)
            state.reply(endpoint, BootstrapPrepared(cluster))

    def on_commit(self, endpoint: Endpoint, initial: InitialCluster) -> None:
        state = self._state
        if initial.identifier in state.durable.aborted:
            state.reply(endpoint, BootstrapAbort(initial.identifier))
        elif initial == state.durable.prepared and state.own in initial.voters:
            state.save(RecordKind.BOOTSTRAP_COMMITTED, initial)
            state.start_log(initial)
            self._majority_seen_at = state.now

    def on_uncommitted(self, node: NodeId, cluster: ClusterId) -> None:
        if self._tracked == cluster:
            self._uncommitted_at[node] = self._state.now

    def on_abort(self, node: NodeId, cluster: ClusterId) -> None:
        initial = self._state.durable.pending
        if initial is None or initial.identifier != cluster:
            return
        if self._state.durable.committed is not None:
            if node in initial.voters:
                self._aborted_by.add(node)
                self._check_majority(initial)
        elif node == initial.proposer:
            self._abort(initial, "the proposer withdrew")
        else:
            self.on_uncommitted(node, cluster)

    def on_query(self, endpoint: Endpoint, query: BootstrapQuery) -> None:
        state, durable, cluster = self._state, self._state.durable, query.cluster
        if durable.committed is not None and durable.committed.identifier == cluster:
            state.reply(endpoint, BootstrapCommit(durable.committed))
        elif durable.prepared is not None and durable.prepared.identifier == cluster:
            state.reply(endpoint, BootstrapPrepared(cluster))
        elif cluster == durable.cluster or self._proposer.is_preparing(cluster):
            pass  # the sender will get the map or the outcome
        elif cluster in durable.aborted or query.is_proposer:
            state.reply(endpoint, BootstrapAbort(cluster))
        else:
            reason = "it does not know the proposal"
            state.reply(endpoint, BootstrapRefused(cluster, reason, is_incomplete=False))

    def _refusal(self, initial: InitialCluster) -> str:
        state = self._state
        claims = (claim for claim in initial.claims if claim.node == state.own)
        if state.durable.cluster is not None:
            return "it is in a cluster"
        if state.durable.is_bound:
            return "it takes part in another proposal"
        if state.has_data():
            return "it has keys and forms its own cluster"
        if all(member.node != state.own for member in initial.members):
            return "the proposal does not include it"
        if next(claims, Claim(state.own, SlotSet())) != state.durable.claim:
            return "its claims have changed"
        if self._proposer.phase is not Phase.IDLE and state.own < initial.proposer:
            return "it is proposing too and has a lower id"
        return ""

    def _is_incomplete(self, message: BootstrapPrepare) -> bool:
        """Returns whether to refuse a proposal that omits unformed nodes known to this node.

        These nodes could form a second cluster. Refusals are limited in time, because the proposer
        may be unable to reach them.
        """
        state = self._state
        known = {member.node for member in message.initial.members}.union(message.left_out)
        if all(m.node in known for m in state.unformed() if m.status is MemberStatus.ALIVE):
            return False
        if state.now - self._incomplete_since >= state.options.abort_s:
            self._incomplete_since = state.now
        return state.now - self._incomplete_since < state.options.incomplete_s

    def _check_proposer(self, initial: InitialCluster) -> None:
        """Aborts if the proposer is dead and no other voter has committed."""
        state, options = self._state, self._state.options
        if initial.proposer in state.live:
            self._proposer_seen_at = state.now
        valid_from = state.now - _ANSWER_INTERVALS * options.query_s
        may_be_committed = any(
            node in state.live and self._uncommitted_at.get(node, float("-inf")) < valid_from
            for node in initial.voters
            if node not in (state.own, initial.proposer)
        )
        timeout_s = options.abort_s * (_SILENCE_FACTOR if may_be_committed else 1)
        if state.now - self._proposer_seen_at >= timeout_s:
            self._abort(initial, "the proposer is dead")

    def _check_majority(self, initial: InitialCluster) -> None:
        state = self._state
        majority = len(initial.voters) // 2 + 1
        remaining = [node for node in initial.voters if node not in self._aborted_by]
        is_overdue = state.now - self._majority_seen_at >= state.options.abort_s
        if len(remaining) < majority:
            self._abort(initial, "too many voters have aborted")
        elif sum(node == state.own or node in state.live for node in remaining) >= majority:
            self._majority_seen_at = state.now
        elif is_overdue and not state.log.has_entries:
            self._abort(initial, "too few voters are alive")

    def _abort(self, initial: InitialCluster, reason: str) -> None:
        state, cluster = self._state, initial.identifier
        has_log = state.durable.committed is not None
        state.save(RecordKind.BOOTSTRAP_ABORTED, cluster)
        if has_log:
            # Stop the log at once, before the abort is durable: it must acknowledge nothing more.
            state.log.abort(state.now)
        state.broadcast(initial, BootstrapAbort(cluster))
        state.outbox.log(logging.WARNING, f"Bootstrap of cluster {cluster} aborted: {reason}")
