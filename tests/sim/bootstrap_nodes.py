"""A bootstrap core with a fake metadata log and a journal in memory. Nodes are numbered from 1."""

from collections.abc import Sequence
from random import Random

from cluster.bootstrap.core import Bootstrap
from cluster.bootstrap.options import BootstrapOptions
from cluster.bootstrap.state import BootstrapState, DurableState
from cluster.events import Outbox
from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.journal.records import Record
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import ALL_ROLES, NodeMetadata, Role
from cluster.metadata.values import InitialCluster


def node_id(number: int) -> NodeId:
    return NodeId(f"00000000-0000-4000-8000-{number:012d}")


def endpoint(number: int) -> Endpoint:
    return Endpoint("10.0.0.1", 7400 + number)


def number_of(node: NodeId | Endpoint) -> int:
    return node.port - 7400 if isinstance(node, Endpoint) else int(node[-12:])


def view(number: int, *, cluster: ClusterId | None = None, roles: Role = ALL_ROLES) -> MemberView:
    generation, metadata = Generation(1, number), NodeMetadata(roles=roles)
    return MemberView(
        node_id(number), endpoint(number), generation, 0, cluster, metadata, MemberStatus.ALIVE, 0
    )


class FakeLog:
    def __init__(self) -> None:
        self.initial: InitialCluster | None = None
        self.has_entries = False

    def start(self, initial: InitialCluster, now: float) -> None:
        self.initial = initial

    def abort(self, now: float) -> None:
        self.initial, self.has_entries = None, False


class BootstrapProcess:
    """One run of a node, from the records in `journal`."""

    def __init__(
        self,
        number: int,
        journal: Sequence[Record] = (),
        *,
        now: float = 0.0,
        has_data: bool = False,
        options: BootstrapOptions | None = None,
    ) -> None:
        options = options or BootstrapOptions()
        self.number = number
        self.journal = list(journal)
        self.outbox, self.log = Outbox(), FakeLog()
        self.contacted: list[Endpoint] = []
        self.core = Bootstrap(
            BootstrapState(
                own=node_id(number),
                durable=DurableState(node_id(number), journal, options.aborted_max),
                options=options,
                outbox=self.outbox,
                log=self.log,
                has_data=lambda: has_data,
                copies=list,
                contact=lambda target, now: self.contacted.append(target),
                aliases={},
                rng=Random(f"{number} {now}"),
                now=now,
            )
        )

    @property
    def bound_to(self) -> ClusterId | None:
        """The node's cluster, or that of its pending proposal."""
        durable = self.core.durable
        return durable.pending.identifier if durable.pending else durable.cluster

    def sync(self, now: float) -> None:
        """Makes all queued saves durable."""
        write = self.outbox.saves.next_write()
        self.journal += write.records
        self.outbox.saves.complete(write, now)
