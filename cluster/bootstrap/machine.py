"""The birth of a cluster, as one pure state machine per node.

    unformed -> proposing -> held -> formed          the proposer
    unformed -> accepted  -> held -> formed          another voter
    unformed -> accepted  -> formed                  a member that does not vote
    proposing, accepted, held -> unformed            withdrawn, given up

What it promises: a node is in at most one cluster, and a voter in at most one metadata group, at
any time and across crashes; claims that were answered with OK are in the genesis that this node
becomes part of, or nobody's; when the network heals and nodes come back, all are formed. What it
does not promise: that only one cluster forms where nodes cannot reach each other. Formed
clusters never merge: an operator resets the nodes of one of them.

**Formed** means that the metadata log has committed its first entry, which only a majority of the
voters of one genesis can do. Nobody serves before, so all that precedes is about liveness and
about claims. Protocol, tables and proof in prose: docs/protocols/bootstrap.md.

How it is composed:

* `MembersChanged` with the whole table at the start and after each change; messages of tags 9 to
  17 as `BirthMessage`; `Saved` by the numbers of this core; `DataChanged` when the first key
  appears.
* `ClusterFormed` when the metadata group says so, and for each fetched map that names this node
  while it is not formed. It is ignored where it must not be followed; `Adopt` is the outcome.
* `Hold` starts the group. It may come before and again after a restart, see `events.Hold`.
* `holds_entries()` tells whether this node's metadata group has any entry, saved or not. It is
  asked before a held genesis is given up; without it none is that might have formed.
* `compacted()` gives the records that are still needed, unsaved changes included.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from random import Random

from cluster.bootstrap.accepting import Accepting
from cluster.bootstrap.claims import change_claims
from cluster.bootstrap.events import (
    Adopt,
    BirthMessage,
    ClaimSlots,
    ClusterFormed,
    DataChanged,
    FormNow,
    Hold,
    Input,
    MembersChanged,
    Output,
    Saved,
    Send,
    SetClaimEpoch,
    UnclaimSlots,
)
from cluster.bootstrap.options import BootstrapOptions
from cluster.bootstrap.proposing import Phase, Proposing
from cluster.bootstrap.records import cluster_record, genesis_record
from cluster.bootstrap.state import BootstrapState, Stage
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.metadata.values import Claim
from cluster.transport.messages import (
    BootstrapAbort,
    BootstrapCommit,
    BootstrapPrepare,
    BootstrapPrepared,
    BootstrapQuery,
    BootstrapRefused,
    ClaimsReply,
    ClaimsRequest,
)

DATA_STAYS_OUT = (
    "cluster {} wants to take this node in, but this node holds data: it stays outside. Empty it "
    "first, or start it with another directory"
)


class Bootstrap:
    """The birth core of one node; a `Machine` of `events.Input` and `events.Output`."""

    def __init__(
        self,
        own: NodeId,
        endpoint: Endpoint,
        *,
        recovered: Sequence[Record],
        options: BootstrapOptions,
        rng: Random,
        now: float,
        has_data: bool = False,
        is_sent_away: bool = False,
        holds_entries: Callable[[], bool] = lambda: True,
    ) -> None:
        """Begin, or go on after a restart.

        Args:
            own: this node; endpoint: where it gossips.
            recovered: all records of the journal; those of other cores are skipped.
            options: checked here.
            rng: for ids of clusters and for pauses; no two nodes may share a seed.
            now: the time, in seconds.
            has_data: whether this node holds keys.
            is_sent_away: the node that was here was removed or reset. This one forms a cluster
                of its own only when it is asked to (FormNow, claims of all slots).
            holds_entries: see the module.

        Raises:
            OptionError: the options do not fit together.
            EncodingError: a record cannot be read.
        """
        options.validate()
        state = BootstrapState(own, endpoint, options=options, rng=rng, now=now)
        state.durable.apply(recovered)
        state.has_data, state.is_sent_away = has_data, is_sent_away
        self._state = state
        self._proposing = Proposing(state)
        self._accepting = Accepting(state, self._proposing, holds_entries=holds_entries, now=now)
        if state.durable.held is not None:
            state.put(Hold(state.durable.held))
        self._accepting.watch(now)

    # The four calls of a machine.

    def handle(self, event: Input, now: float) -> None:
        """Take in news, a message or a request."""
        match event:
            case BirthMessage():
                self._receive(event, now)
            case MembersChanged(members):
                if self._state.contacts.update(members, now):
                    self._proposing.disturbed()
            case Saved(number):
                self._state.outbox.saved(number)
            case ClaimSlots() | UnclaimSlots() | SetClaimEpoch():
                is_offered = self._proposing.is_offering()
                change_claims(self._state, event, is_offered=is_offered)
            case FormNow(token):
                self._proposing.form(token, now)
            case ClusterFormed():
                self._formed(event, now)
            case DataChanged(has_data):
                self._state.has_data = has_data
                if has_data and not self._state.is_bound:
                    self._proposing.give_way()
        self._go_on(now)

    def deadline(self) -> float | None:
        """When `on_deadline` wants to be called."""
        times = (self._proposing.deadline(), self._accepting.deadline())
        return min((time for time in times if time is not None), default=None)

    def on_deadline(self, now: float) -> None:
        """Do what is due."""
        self._proposing.on_time(now)
        self._accepting.on_time(now)
        self._go_on(now)

    def take(self) -> Sequence[Output]:
        """Return what is to be done now, in order, and forget it."""
        return self._state.outbox.take()

    # What others may read. It may be ahead of the disk; what was said is not.

    @property
    def stage(self) -> Stage:
        """Where this node stands."""
        durable = self._state.durable
        if durable.cluster is not None:
            return Stage.FORMED
        if durable.held is not None:
            return Stage.HELD
        if durable.accepted is not None:
            return Stage.ACCEPTED
        is_idle = self._proposing.phase is Phase.IDLE
        return Stage.UNFORMED if is_idle else Stage.PROPOSING

    @property
    def cluster(self) -> ClusterId | None:
        """The cluster that this node is in."""
        return self._state.durable.cluster

    @property
    def undecided(self) -> ClusterId | None:
        """The cluster that this node accepted or holds, while it is not formed."""
        initial = self._accepting.undecided()
        return None if initial is None else initial.identifier

    @property
    def claim(self) -> Claim:
        """What this node claims."""
        return self._state.durable.claim

    @property
    def has_claims(self) -> bool:
        """Whether this node claims any slot."""
        return bool(self._state.durable.claim.slots.ranges)

    def compacted(self) -> list[Record]:
        """Return the records that are still needed."""
        return self._state.durable.compacted()

    def check_invariants(self) -> None:
        """Assert what always holds."""
        self._state.durable.check_invariants()
        if self._state.is_bound:
            assert self._proposing.phase is Phase.IDLE, "who is bound proposes nothing"

    # Events.

    def _go_on(self, now: float) -> None:
        self._accepting.watch(now)
        self._proposing.consider(now)
        self._accepting.watch(now)

    def _receive(self, event: BirthMessage, now: float) -> None:
        node, endpoint = event.node, event.endpoint
        if node == self._state.own:
            return
        self._accepting.heard(node, now)
        match event.message:
            case ClaimsRequest(call):
                self._called(node, endpoint, call)
            case ClaimsReply():
                self._proposing.claims_reply(node, event.message, now)
            case BootstrapPrepare():
                self._accepting.offer(node, endpoint, message=event.message, now=now)
            case BootstrapCommit(initial):
                self._accepting.held(endpoint, initial, now)
            case _:
                self._outcome(event, now)

    def _outcome(self, event: BirthMessage, now: float) -> None:
        """Take a message about a genesis that is named by its cluster."""
        node = event.node
        match event.message:
            case BootstrapPrepared(cluster):
                self._proposing.accepted(node, cluster)
                self._accepting.accepted(node, cluster, now)
            case BootstrapRefused(cluster, reason, is_incomplete):
                if is_incomplete:
                    self._proposing.postponed(node, cluster, reason=reason, now=now)
                else:
                    self._proposing.refused(node, cluster, reason=reason, now=now)
                self._accepting.accepted(node, cluster, now)
            case BootstrapAbort(cluster):
                reason = "it has given it up"
                self._proposing.refused(node, cluster, reason=reason, now=now)
                self._accepting.dropped(node, cluster, now)
            case BootstrapQuery(cluster, is_proposer):
                self._accepting.query(event.endpoint, cluster, is_proposer=is_proposer)
            case _:
                pass  # of another core

    def _called(self, node: NodeId, endpoint: Endpoint, call: int) -> None:
        """Say what this node claims, and whether it is free."""
        state = self._state
        if node < state.own:
            self._proposing.give_way()
        is_bound = state.is_bound or self._proposing.is_offering()
        claim = state.durable.claim
        state.put(Send(endpoint, ClaimsReply(call, claim, state.has_data, is_bound)))

    def _formed(self, event: ClusterFormed, now: float) -> None:
        state, durable = self._state, self._state.durable
        if durable.cluster is not None or state.own not in event.map_members:
            return
        if durable.held is not None and durable.held.identifier != event.cluster:
            # This node may be half of the majority of another cluster.
            return
        if state.has_data and durable.held is None:
            # The map would decide about keys that its cluster has never heard of.
            state.notice_rarely(DATA_STAYS_OUT.format(event.cluster), now)
            return
        unused = len(durable.claim.slots)
        accepted, records = durable.accepted, []
        if accepted is not None and accepted.identifier != event.cluster:
            records.append(cluster_record(RecordKind.BOOTSTRAP_ABORTED, accepted.identifier))
        elif accepted is not None and state.own in accepted.voters:
            records.append(genesis_record(RecordKind.BOOTSTRAP_COMMITTED, accepted))
            unused = 0
        elif accepted is not None or durable.held is not None:
            unused = 0
        records.append(cluster_record(RecordKind.CLUSTER_ADOPTED, event.cluster))
        held_before = durable.held
        state.write(*records)
        if durable.held is not None and held_before is None:
            state.put(Hold(durable.held))
        state.put(Adopt(event.cluster))
        self._proposing.formed()
        state.notice(f"this node is part of cluster {event.cluster}")
        if unused:
            state.notice(f"its claims of {unused} slots were not needed: the cluster had a map")
