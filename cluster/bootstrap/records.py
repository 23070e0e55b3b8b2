"""What the birth core must not forget, and the journal's records of it.

| kind | payload |
|---|---|
| CLAIMS | the claim |
| BOOTSTRAP_PREPARED, BOOTSTRAP_COMMITTED | the genesis |
| BOOTSTRAP_ABORTED, CLUSTER_ADOPTED | the id of the cluster |

Records add up in order: `Durable.apply` is used for what is written now and for what is read at a
start, so both lead to the same state by construction. What is applied is in the journal or on its
way there; `outbox` holds back whatever would tell of it.

Invariants: a genesis is accepted or held, never both; whoever is in a cluster has accepted
nothing and claims nothing; a genesis that was dropped is neither accepted nor held again.
"""

from __future__ import annotations

from collections.abc import Iterable

from cluster.encoding import decode, encode
from cluster.identity import ClusterId, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.metadata.values import Claim, InitialCluster
from cluster.slots import SlotSet


def claims_record(claim: Claim) -> Record:
    """Return the record of what this node claims."""
    return Record(RecordKind.CLAIMS, encode(claim))


def genesis_record(kind: RecordKind, initial: InitialCluster) -> Record:
    """Return a record of BOOTSTRAP_PREPARED or BOOTSTRAP_COMMITTED."""
    assert kind in (RecordKind.BOOTSTRAP_PREPARED, RecordKind.BOOTSTRAP_COMMITTED), kind
    return Record(kind, encode(initial))


def cluster_record(kind: RecordKind, cluster: ClusterId) -> Record:
    """Return a record of BOOTSTRAP_ABORTED or CLUSTER_ADOPTED."""
    return Record(kind, encode(cluster))


class Durable:
    """What the records say, taken together."""

    def __init__(self, own: NodeId, dropped_max: int) -> None:
        self._own = own
        self._dropped_max = dropped_max
        self.claim = Claim(own, SlotSet())
        self.accepted: InitialCluster | None = None
        self.held: InitialCluster | None = None
        self.cluster: ClusterId | None = None
        #: Geneses that this node will never accept or hold (again), the newest last.
        self.dropped: dict[ClusterId, None] = {}

    def apply(self, records: Iterable[Record]) -> None:
        """Take records over, in order; those of other cores are skipped."""
        for record in records:
            match record.kind:
                case RecordKind.CLAIMS:
                    self.claim = decode(record.payload, Claim)
                case RecordKind.BOOTSTRAP_PREPARED:
                    self.accepted = decode(record.payload, InitialCluster)
                case RecordKind.BOOTSTRAP_COMMITTED:
                    self.held, self.accepted = decode(record.payload, InitialCluster), None
                case RecordKind.BOOTSTRAP_ABORTED:
                    self._drop(decode(record.payload, ClusterId))
                case RecordKind.CLUSTER_ADOPTED:
                    self._adopt(decode(record.payload, ClusterId))
                case _:
                    pass
        self.check_invariants()

    def compacted(self) -> list[Record]:
        """Return records that say the same."""
        dropped = [cluster_record(RecordKind.BOOTSTRAP_ABORTED, c) for c in self.dropped]
        records = dropped
        if self.claim.slots.ranges or self.claim.config_epoch:
            records.append(claims_record(self.claim))
        if self.accepted is not None:
            records.append(genesis_record(RecordKind.BOOTSTRAP_PREPARED, self.accepted))
        if self.held is not None:
            records.append(genesis_record(RecordKind.BOOTSTRAP_COMMITTED, self.held))
        if self.cluster is not None:
            records.append(cluster_record(RecordKind.CLUSTER_ADOPTED, self.cluster))
        return records

    def check_invariants(self) -> None:
        """Assert what always holds."""
        assert self.accepted is None or self.held is None
        for initial in (self.accepted, self.held):
            assert initial is None or initial.identifier not in self.dropped, initial.identifier
        if self.cluster is not None:
            assert self.accepted is None
            assert self.held is None or self.held.identifier == self.cluster
            assert not self.claim.slots.ranges

    def _drop(self, cluster: ClusterId) -> None:
        self.dropped.pop(cluster, None)
        self.dropped[cluster] = None
        while len(self.dropped) > self._dropped_max:
            del self.dropped[next(iter(self.dropped))]
        if self.accepted is not None and self.accepted.identifier == cluster:
            self.accepted = None
        if self.held is not None and self.held.identifier == cluster:
            self.held = None

    def _adopt(self, cluster: ClusterId) -> None:
        self.cluster, self.accepted = cluster, None
        self.claim = Claim(self._own, SlotSet())
        if self.held is not None and self.held.identifier != cluster:
            self.held = None
