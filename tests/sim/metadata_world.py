"""Metadata logs on a simulated network with simulated journals. The world replaces gossip."""

from collections.abc import Callable
from functools import partial
from random import Random

import attrs

from cluster.events import Outbox, SendMessage
from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.journal.save_queue import Write
from cluster.membership.events import EpochSeen, MemberView
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import NodeMetadata, Role
from cluster.metadata.commands import MapCommand, Proposal
from cluster.metadata.metadata_log import LogMessage, MetadataLog
from cluster.metadata.options import MetadataOptions
from cluster.metadata.records import RecordFold, recover
from cluster.metadata.values import ClusterMap, InitialCluster, MapMember
from tests.sim.metadata_checkers import MetadataCheckers
from tests.sim.virtual_time import VirtualTime

CLUSTER = ClusterId("c0000000-0000-4000-8000-000000000000")
ROLES = Role.COORDINATOR | Role.REBALANCER


def node_id(number: int) -> NodeId:
    return NodeId(f"00000000-0000-4000-8000-{number:012x}")


def endpoint_of(node: NodeId) -> Endpoint:
    return Endpoint(f"10.0.0.{int(node[-6:], 16)}", 7402)


def metadata_of(node: NodeId) -> NodeMetadata:
    return NodeMetadata(machine=f"m{node[-2:]}", roles=ROLES, protocol_max=1)


#: The nonce of every process.
START = 1


def initial_of(voters: int, members: int) -> InitialCluster:
    """Returns an initial cluster of the first nodes, without partitions."""
    nodes = [node_id(number) for number in range(1, members + 1)]
    return InitialCluster(
        CLUSTER,
        nodes[0],
        tuple(nodes[:voters]),
        tuple(
            MapMember(node, endpoint_of(node), machine=f"m{node[-2:]}", roles=ROLES, start=START)
            for node in nodes
        ),
    )


@attrs.define
class NetworkOptions:
    loss: float = 0.02
    delay_max_s: float = 0.02
    straggler: float = 0.02
    disk_delay_max_s: float = 0.01


@attrs.define(eq=False)
class SimulatedNode:
    node: NodeId
    journal: list[Record] = attrs.field(factory=list)
    outbox: Outbox = attrs.field(factory=Outbox)
    is_writing: bool = False
    written: RecordFold = attrs.field(factory=RecordFold)
    log: MetadataLog | None = None
    generation: int = 0
    changed_at: float = 0.0
    wake_at: float | None = None
    #: The last map that the checkers have seen.
    map: ClusterMap | None = None


class MetadataWorld(VirtualTime):
    def __init__(self, seed: int, options: MetadataOptions, network: NetworkOptions) -> None:
        super().__init__(100.0)
        self.random = Random(seed)
        self.options = options
        self.network = network
        self.nodes: dict[NodeId, SimulatedNode] = {}
        self.blocked: set[frozenset[NodeId]] = set()
        self.checkers = MetadataCheckers()
        self.trace: Callable[[str], None] | None = None
        self._request_id = 0

    def add(self, number: int) -> SimulatedNode:
        node = SimulatedNode(node_id(number))
        self.nodes[node.node] = node
        self.start(node)
        return node

    def start(self, node: SimulatedNode) -> None:
        assert node.log is None
        node.generation += 1
        node.changed_at = self.now
        node.written = RecordFold(recover(node.journal))
        node.outbox, node.is_writing, node.map = Outbox(), False, None
        node.log = MetadataLog(
            node.node,
            self.options,
            recover(node.journal),
            outbox=node.outbox,
            rng=Random(self.random.getrandbits(64)),
            now=self.now,
        )
        self._note(f"{node.node[-2:]} starts")
        self.call(node, MetadataLog.set_members, self._views())

    def crash(self, node: SimulatedNode) -> None:
        """Kills a process. A random prefix of its queued records survives."""
        write = node.outbox.saves.next_write()
        kept = self.random.randint(0, len(write.records))
        self._note(f"{node.node[-2:]} crashes; {kept} of {len(write.records)} records survive")
        if not write.is_rewrite:
            node.journal += write.records[:kept]
        elif kept % 2:
            node.journal = list(write.records)
        node.log = None
        node.wake_at = None
        node.changed_at = self.now
        self.checkers.crashed(node.node)

    def call(self, node: SimulatedNode, method: Callable[..., None], *arguments: object) -> None:
        """Calls a method of a running log with the current time, and acts on its outputs."""
        if node.log is not None:
            method(node.log, *arguments, self.now)
            self._act(node)

    def bootstrap(self, initial: InitialCluster) -> None:
        for voter in initial.voters:
            node = self.nodes[voter]
            self.after(
                self.random.uniform(0, 0.5), partial(self.call, node, MetadataLog.start, initial)
            )

    def propose(self, node: SimulatedNode, command: MapCommand) -> int:
        self._request_id += 1
        self.checkers.commands[self._request_id] = command
        self.call(node, MetadataLog.propose, Proposal(self._request_id, command))
        return self._request_id

    def rewrite(self, node: SimulatedNode) -> None:
        if node.log is not None:
            node.outbox.saves.rewrite(node.log.records())
            self._act(node)

    def running(self) -> list[SimulatedNode]:
        return [node for node in self.nodes.values() if node.log is not None]

    def leader(self) -> SimulatedNode | None:
        """The running leader of the highest term."""
        leaders = [node for node in self.running() if node.log and node.log.is_leader]
        return max(leaders, key=lambda n: n.log.status.term if n.log else 0, default=None)

    def newest(self) -> ClusterMap | None:
        maps = [node.log.map for node in self.running() if node.log and node.log.map]
        return max(maps, key=lambda current: current.epoch, default=None)

    def gossip(self) -> None:
        """Repeatedly shows each node all members, and the epoch of a random node."""
        running = self.running()
        for node in running:
            source = self.random.choice(running)
            current = source.log.map if source.log else None
            is_cut = frozenset({node.node, source.node}) in self.blocked
            if current is not None and source is not node and not is_cut:
                endpoint = endpoint_of(source.node)
                self.call(
                    node,
                    MetadataLog.fetch_map,
                    EpochSeen(source.node, endpoint, current.epoch, current.cluster),
                )
            self.call(node, MetadataLog.set_members, self._views())
        self.after(0.2, self.gossip)

    def _views(self) -> tuple[MemberView, ...]:
        return tuple(self._view(node) for node in self.nodes.values())

    def _view(self, node: SimulatedNode) -> MemberView:
        current = node.log.map if node.log is not None else None
        return MemberView(
            node.node,
            endpoint_of(node.node),
            Generation(max(node.generation, 1), START),
            0,
            current.cluster if current is not None else None,
            metadata_of(node.node),
            MemberStatus.ALIVE if node.log is not None else MemberStatus.DEAD,
            node.changed_at,
        )

    def _act(self, node: SimulatedNode) -> None:
        log = node.log
        assert log is not None
        answers = log.process(self.now)
        if log.map is not node.map:
            node.map = log.map
            self.checkers.map_changed(node.node, log.map)
        for answered in answers:
            self.checkers.answered(answered)
        for output in node.outbox.take():
            if self.trace:
                self._note(f"{node.node[-2:]}: {output}")
            if isinstance(output, SendMessage):
                self._send(node.node, output)
        # A lagging node may not know a new member yet.
        assert node.outbox.counts.keys() <= {"messages_refused_stranger"}, node.outbox.counts
        if node.outbox.saves and not node.is_writing:
            node.is_writing = True
            saved = partial(self._saved, node, log, node.outbox.saves.next_write())
            self.after(self.random.uniform(0.0005, self.network.disk_delay_max_s), saved)
        log.check_invariants()
        self.checkers.check_raft(node.node, log)
        self._schedule(node, log)

    def _saved(self, node: SimulatedNode, log: MetadataLog, write: Write) -> None:
        if node.log is not log:
            return
        if write.is_rewrite:
            node.journal, node.written = [], RecordFold()
        for record in write.records:
            node.written.add(record)
            if record.kind is RecordKind.RAFT_ENTRIES:
                self.checkers.entries_written(record, node.written)
        node.journal += write.records
        node.is_writing = False
        node.outbox.saves.complete(write, self.now)
        self._act(node)

    def _schedule(self, node: SimulatedNode, log: MetadataLog) -> None:
        deadline = log.deadline()
        if deadline is None:
            return
        due = max(deadline, self.now)
        if node.wake_at is not None and self.now < node.wake_at <= due:
            return
        node.wake_at = due
        self.after(due - self.now + 1e-9, partial(self._on_timer, node, node.generation))

    def _on_timer(self, node: SimulatedNode, generation: int) -> None:
        if node.generation != generation or node.log is None:
            return
        node.wake_at = None
        node.log.on_deadline(self.now)
        self._act(node)

    def _send(self, source: NodeId, output: SendMessage) -> None:
        delay = self.random.uniform(0.0005, self.network.delay_max_s)
        if self.random.random() < self.network.straggler:
            delay += self.random.random()
        is_lost = self.random.random() < self.network.loss
        self.after(delay, partial(self._deliver, source, output, is_lost))

    def _deliver(self, source: NodeId, output: SendMessage, is_lost: bool) -> None:
        target = self.nodes[node_id(int(output.endpoint.host.rpartition(".")[2]))]
        is_cut = frozenset({source, target.node}) in self.blocked
        if is_lost or is_cut or target.log is None:
            if self.random.random() < 0.5:
                self.call(self.nodes[source], MetadataLog.link_failed, target.node)
            return
        message = output.message
        assert isinstance(message, LogMessage)
        self.call(target, MetadataLog.receive, source, endpoint_of(source), message)

    def _note(self, text: str) -> None:
        if self.trace:
            self.trace(f"{self.now:9.4f} {text}")
