"""The state that the proposer and the participant of a node share.

Messages and answers wait until all earlier records are durable, so they never reveal a state that
a crash could undo.
"""

import logging
from collections.abc import Callable, Iterable, Mapping
from random import Random
from typing import Protocol

from attrs import define, field

from cluster.bootstrap.options import BootstrapOptions
from cluster.encoding import decode, encode
from cluster.events import Outbox
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.membership.events import MemberView
from cluster.metadata.values import Claim, InitialCluster
from cluster.requests import Answer
from cluster.slots import SlotSet
from cluster.transport.messages import PeerMessage

#: First record after a removal or reset. Without it, the node would rejoin through its seeds.
DETACHED = Record(RecordKind.DETACHED, b"")


class InitialLog(Protocol):
    """The part of `MetadataLog` that the bootstrap uses. Tests replace it by a model."""

    @property
    def has_entries(self) -> bool: ...

    def start(self, initial: InitialCluster, now: float) -> None: ...

    def abort(self, now: float) -> None: ...


class DurableState:
    """The result of all bootstrap records, including those that are still being saved."""

    def __init__(self, own: NodeId, records: Iterable[Record], aborted_max: int) -> None:
        self.claim = Claim(own, SlotSet())
        self.prepared: InitialCluster | None = None
        self.committed: InitialCluster | None = None
        self.cluster: ClusterId | None = None
        #: Proposals that this node never prepares again, oldest first.
        self.aborted: dict[ClusterId, None] = {}
        #: The node was removed or reset, and has taken part in no proposal since.
        self.is_detached = False
        self._aborted_max = aborted_max
        for record in records:
            self.apply(record)

    @property
    def is_bound(self) -> bool:
        """Whether this node takes part in a proposal or belongs to a cluster."""
        return (self.cluster or self.committed or self.prepared) is not None

    @property
    def pending(self) -> InitialCluster | None:
        """The proposal that this node takes part in, until the cluster is formed."""
        return (self.prepared or self.committed) if self.cluster is None else None

    def apply(self, record: Record) -> None:
        match record.kind:
            case RecordKind.CLAIMS:
                self.claim = decode(record.payload, Claim)
            case RecordKind.BOOTSTRAP_PREPARED:
                self.prepared, self.is_detached = decode(record.payload, InitialCluster), False
            case RecordKind.BOOTSTRAP_COMMITTED:
                self.committed, self.prepared = decode(record.payload, InitialCluster), None
            case RecordKind.BOOTSTRAP_ABORTED:
                self._abort(decode(record.payload, ClusterId))
            case RecordKind.CLUSTER_JOINED:
                self.cluster, self.prepared = decode(record.payload, ClusterId), None
                self.claim, self.is_detached = Claim(self.claim.node, SlotSet()), False
            case RecordKind.DETACHED:
                self.is_detached = True

    def records(self) -> list[Record]:
        """Returns the fewest records that restore this state."""
        values = (
            *((RecordKind.BOOTSTRAP_ABORTED, cluster) for cluster in self.aborted),
            (RecordKind.CLAIMS, None if is_empty(self.claim) else self.claim),
            (RecordKind.BOOTSTRAP_PREPARED, self.prepared),
            (RecordKind.BOOTSTRAP_COMMITTED, self.committed),
            (RecordKind.CLUSTER_JOINED, self.cluster),
        )
        records = [Record(kind, encode(value)) for kind, value in values if value is not None]
        return [DETACHED, *records] if self.is_detached else records

    def drop_obsolete_proposal(self) -> bool:
        """Drops a proposal with a claim per copy once its cluster is formed; returns if it did.

        A build with protocol version 1 cannot read it. Without it, that build reaches the map and
        reports the version that the cluster needs.
        """
        if self.cluster is None or self.committed is None or not self.committed.has_claim_per_copy:
            return False
        self.committed = None
        return True

    def check_invariants(self) -> None:
        assert self.prepared is None or self.committed is None
        initial = self.prepared or self.committed
        assert initial is None or initial.identifier not in self.aborted
        if self.cluster is not None:
            assert self.prepared is None and is_empty(self.claim)
            assert initial is None or initial.identifier == self.cluster

    def _abort(self, cluster: ClusterId) -> None:
        self.aborted[cluster] = None
        if len(self.aborted) > self._aborted_max:
            del self.aborted[next(iter(self.aborted))]
        initial = self.prepared or self.committed
        if initial is not None and initial.identifier == cluster:
            self.prepared = self.committed = None


@define(eq=False, kw_only=True)
class BootstrapState:
    """Collaborators and state of the bootstrap on one node.

    Attributes:
        has_data: returns whether this node has keys.
        copies: see `DataPort.copies`. On an unformed node, they are left from a former cluster.
        contact: starts an exchange of membership tables with another node.
        aliases: see `ControlState`.
        now: time of the current event.
        live: nodes that are alive or suspected, including this one.
        stable_since: when `live` last changed. Suspicions do not count.
    """

    own: NodeId
    durable: DurableState
    options: BootstrapOptions
    outbox: Outbox
    log: InitialLog
    has_data: Callable[[], bool]
    copies: Callable[[], list[SlotSet]]
    contact: Callable[[Endpoint, float], None]
    aliases: Mapping[Endpoint, NodeId]
    rng: Random
    now: float
    live: dict[NodeId, MemberView] = field(factory=dict, init=False)
    stable_since: float = field(default=0.0, init=False)
    _warn_at: float = field(default=float("-inf"), init=False)

    def unformed(self) -> list[MemberView]:
        """Returns the other live nodes that belong to no cluster, sorted by id."""
        return [m for n, m in sorted(self.live.items()) if m.cluster is None and n != self.own]

    def sees_cluster(self) -> bool:
        return any(m.cluster is not None and n != self.own for n, m in self.live.items())

    def save(self, kind: RecordKind, value: Claim | InitialCluster | ClusterId) -> None:
        record = Record(kind, encode(value))
        self.durable.apply(record)
        self.outbox.saves.add((record,))

    def start_log(self, initial: InitialCluster) -> None:
        """Starts the metadata log when the commit is durable, unless it was aborted by then."""

        def start(now: float) -> None:
            if self.durable.committed == initial:
                self.log.start(initial, now)

        self.outbox.saves.when_durable(start, self.now)

    def answer(self, request_id: int, answer: Answer) -> None:
        self.outbox.saves.when_durable(lambda _: self.outbox.answer(request_id, answer), self.now)

    def reply(self, endpoint: Endpoint, message: PeerMessage) -> None:
        self.outbox.saves.when_durable(lambda _: self.outbox.send(endpoint, message), self.now)

    def send(self, node: NodeId, last_endpoint: Endpoint, message: PeerMessage) -> None:
        member = self.live.get(node)
        self.reply(last_endpoint if member is None else member.endpoint, message)

    def broadcast(self, initial: InitialCluster, message: PeerMessage) -> None:
        for member in initial.members:
            if member.node != self.own:
                self.send(member.node, member.endpoint, message)

    def warn_rarely(self, text: str) -> None:
        if self.now >= self._warn_at:
            self._warn_at = self.now + self.options.warning_interval_s
            self.outbox.log(logging.WARNING, text)


def is_empty(claim: Claim) -> bool:
    return not claim.slots.ranges and claim.config_epoch == 0
