"""New nodes agree on the members and voters of their cluster by two-phase commit.

    unformed -> proposing -> committed -> formed     the proposer
    unformed -> prepared  -> committed -> formed     other voters
    unformed -> prepared  -> formed                  members that do not vote
    proposing, prepared, committed -> unformed       after an abort

The cluster is formed when its metadata log has committed an entry. A node is in at most one
cluster and one metadata log, also across crashes. Nodes that cannot reach each other may form
separate clusters, unless `members_min` is the number of all nodes. Common `seeds` make that rare.

On an unformed node, CLUSTER ADDSLOTS and SET-CONFIG-EPOCH change the node's durable *claim*, which
becomes part of the initial cluster map.
"""

import enum
import logging
from collections.abc import Collection, Iterable

from msgspec.structs import replace

from cluster.bootstrap.participant import Participant
from cluster.bootstrap.proposer import Phase, Proposer
from cluster.bootstrap.state import BootstrapState
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.records import RecordKind
from cluster.membership.events import MemberView
from cluster.metadata.commands import AssignSlots, SetConfigEpoch
from cluster.metadata.values import COUNTER_MAX, Claim
from cluster.requests import DelSlots, Done, FlushSlots, Form, RequestRefused
from cluster.slots import SlotSet
from cluster.transport import messages as wire

ClaimRequest = AssignSlots | DelSlots | FlushSlots | SetConfigEpoch
BootstrapMessage = (
    wire.ClaimsRequest
    | wire.ClaimsReply
    | wire.BootstrapPrepare
    | wire.BootstrapPrepared
    | wire.BootstrapRefused
    | wire.BootstrapCommit
    | wire.BootstrapAbort
    | wire.BootstrapQuery
)


class Stage(enum.Enum):
    UNFORMED = "unformed"
    PROPOSING = "proposing"
    PREPARED = "prepared"
    COMMITTED = "committed"
    FORMED = "formed"


class Bootstrap:
    """The bootstrap on one node.

    Attributes:
        cluster: the cluster that this node has joined; set when its record is durable.
        late_claim: the slots that this node had claimed when an existing cluster added it.
    """

    def __init__(self, state: BootstrapState) -> None:
        self.durable = state.durable
        self.cluster = state.durable.cluster
        self.late_claim = SlotSet()
        self._state = state
        self._proposer = Proposer(state)
        self._participant = Participant(state, self._proposer)
        if state.durable.committed is not None:
            state.start_log(state.durable.committed)
        self._participant.track_pending()

    @property
    def stage(self) -> Stage:
        if self.durable.cluster is not None:
            return Stage.FORMED
        if self.durable.committed is not None:
            return Stage.COMMITTED
        if self.durable.prepared is not None:
            return Stage.PREPARED
        return Stage.UNFORMED if self._proposer.phase is Phase.IDLE else Stage.PROPOSING

    @property
    def is_busy(self) -> bool:
        """Whether the claim can no longer change, because a proposal or a map contains it."""
        return self.durable.is_bound or self._proposer.phase is Phase.PREPARING

    def set_members(self, members: Iterable[MemberView], now: float) -> None:
        state = self._state
        state.now = now
        before, state.live = state.live, {m.node: m for m in members if m.status.is_live}
        if _summary(before.values()) != _summary(state.live.values()):
            state.stable_since = now
            if self._proposer.phase is Phase.COLLECTING:
                self._proposer.withdraw()
        self._advance()

    def request(self, request_id: int, request: ClaimRequest | Form, now: float) -> None:
        state = self._state
        state.now = now
        if isinstance(request, Form):
            self._proposer.form(request_id)
        elif isinstance(changed := self._changed_claim(request), str):
            state.answer(request_id, RequestRefused(changed))
        else:
            if changed != self.durable.claim:
                state.save(RecordKind.CLAIMS, changed)
            state.answer(request_id, Done())
        self._advance()

    def receive(
        self, node: NodeId, endpoint: Endpoint, message: BootstrapMessage, now: float
    ) -> None:
        state, proposer, participant = self._state, self._proposer, self._participant
        state.now = now
        if node == state.own:
            return
        participant.heard_from(node)
        match message:
            case wire.ClaimsRequest(call):
                if node < state.own:
                    proposer.withdraw()
                reply = wire.ClaimsReply(call, self.durable.claim, state.has_data(), self.is_busy)
                state.reply(endpoint, reply)
            case wire.ClaimsReply():
                proposer.on_claims(node, message)
            case wire.BootstrapPrepare():
                participant.on_prepare(node, endpoint, message)
            case wire.BootstrapPrepared(cluster):
                proposer.on_prepared(node, cluster)
                participant.on_uncommitted(node, cluster)
            case wire.BootstrapRefused(cluster, reason, is_incomplete):
                proposer.on_refused(node, cluster, reason, is_incomplete=is_incomplete)
                participant.on_uncommitted(node, cluster)
            case wire.BootstrapCommit(initial):
                participant.on_commit(endpoint, initial)
            case wire.BootstrapAbort(cluster):
                proposer.on_refused(node, cluster, "it has aborted")
                participant.on_abort(node, cluster)
            case wire.BootstrapQuery():
                participant.on_query(endpoint, message)
        self._advance()

    def join(self, cluster: ClusterId, members: Collection[NodeId], now: float) -> None:
        """Joins a cluster whose committed map has these members, if that is safe."""
        state, durable = self._state, self.durable
        state.now = now
        pending = durable.pending
        is_founder = pending is not None and pending.identifier == cluster
        if durable.cluster is not None or state.own not in members:
            return
        if durable.committed is not None and not is_founder:
            return  # this node may be part of the majority of another cluster
        if durable.committed is None and state.has_data():
            state.warn_rarely(
                f"This node has keys, so it does not join cluster {cluster}. Start it with an "
                "empty data directory"
            )
            return
        if not is_founder:
            self.late_claim = durable.claim.slots
        if (prepared := durable.prepared) is not None:
            if not is_founder:
                state.save(RecordKind.BOOTSTRAP_ABORTED, prepared.identifier)
            elif state.own in prepared.voters:
                state.save(RecordKind.BOOTSTRAP_COMMITTED, prepared)
                state.start_log(prepared)
        state.save(RecordKind.CLUSTER_JOINED, cluster)
        state.outbox.saves.when_durable(self._joined, now)
        self._proposer.finish(Done())
        state.outbox.log(logging.INFO, f"Joined cluster {cluster}")
        self._advance()

    def deadline(self) -> float | None:
        if self.cluster is not None:
            return None
        times = (self._proposer.deadline(), self._participant.deadline())
        return min((time for time in times if time is not None), default=None)

    def on_deadline(self, now: float) -> None:
        self._state.now = now
        self._proposer.on_deadline()
        self._participant.on_deadline()
        self._advance()

    def check_invariants(self) -> None:
        self.durable.check_invariants()
        assert not self.durable.is_bound or self._proposer.phase is Phase.IDLE

    def _joined(self, now: float) -> None:
        self.cluster = self.durable.cluster

    def _advance(self) -> None:
        self._proposer.start_if_due()
        self._participant.track_pending()

    def _changed_claim(self, request: ClaimRequest) -> Claim | str:
        """Returns the claim after a request, or an error text (that of Redis if it has one)."""
        claim = self.durable.claim
        if self.is_busy:
            return "ERR the cluster is being formed, try again"
        match request:
            case AssignSlots(slots=slots):
                if busy := (slots & claim.slots).ranges:
                    return f"ERR Slot {busy[0][0]} is already busy"
                return replace(claim, slots=claim.slots | slots)
            case DelSlots(slots):
                if missing := (slots - claim.slots).ranges:
                    return f"ERR Slot {missing[0][0]} is already unassigned"
                return replace(claim, slots=claim.slots - slots)
            case FlushSlots():
                return replace(claim, slots=SlotSet())
            case SetConfigEpoch(config_epoch=config_epoch):
                if not 0 <= config_epoch <= COUNTER_MAX:
                    return f"ERR Invalid config epoch specified: {config_epoch}"
                if claim.config_epoch:
                    return "ERR Node config epoch is already non-zero"
                return replace(claim, config_epoch=config_epoch)


def _summary(members: Iterable[MemberView]) -> set[object]:
    return {(m.node, m.endpoint, m.cluster, m.metadata.roles) for m in members}
