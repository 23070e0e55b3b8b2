"""A voter or learner of the metadata log: connects the Raft core to the journal and the map.

Committed commands are applied at once, but the new map is published only when the commit index is
durable. So a restarted node has the same map again, even if it reaches no other node.

The initial map is a snapshot at index 1. A new member therefore always gets a snapshot before any
entry. Snapshots that a node takes itself need no journal record, because it can rebuild them from
the saved entries.
"""

from collections import deque
from collections.abc import Callable
from functools import partial
from random import Random

from attrs import frozen

from cluster.encoding import decode
from cluster.identity import ClusterId, NodeId
from cluster.journal.records import Record
from cluster.journal.save_queue import OnDurable, SaveQueue
from cluster.metadata.commands import Proposal, is_readable
from cluster.metadata.follower import Change, MapFollower
from cluster.metadata.options import MetadataOptions
from cluster.metadata.records import (
    DurableGroup,
    RecordFold,
    RecoveredMetadata,
    entries_record,
    hard_state_record,
    snapshot_record,
)
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import ClusterMap, CommandResult
from cluster.raft import (
    Applied,
    Campaign,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    RaftGroup,
    Ready,
    Saved,
    Snapshot,
    SnapshotReported,
)
from cluster.raft.messages import AppendRequest, Message, SnapshotRequest, VoteRequest
from cluster.transport.messages import RaftMessage

INITIAL_INDEX = 1
INITIAL_TERM = 1


@frozen
class Outcome:
    """The result of a proposal; None if Raft did not append it."""

    identifier: int
    result: CommandResult | None


def initial_group(
    cluster: ClusterId, voters: tuple[NodeId, ...], initial_map: ClusterMap
) -> DurableGroup:
    """Returns the state in which the first voters of a cluster start."""
    snapshot = Snapshot(INITIAL_INDEX, INITIAL_TERM, Configuration.of(*voters))
    state = HardState(term=INITIAL_TERM, commit=INITIAL_INDEX)
    return DurableGroup(cluster, snapshot, initial_map, state)


class MetadataGroup:
    """The owner calls `process` after every input to `raft` and after every completed save.

    Attributes:
        map: the state machine at the last applied entry; None before the first snapshot.
        hard_state: as in the newest record, durable or queued.
        is_closed: set by the owner; queued saves then send and publish nothing.
        former_voters: nodes that campaign because they have missed their removal.
        heard_at: when the last valid message arrived.
        leader_seen_at: when a leader was last known.
    """

    def __init__(
        self,
        node: NodeId,
        options: MetadataOptions,
        durable: DurableGroup,
        *,
        saves: SaveQueue,
        follower: MapFollower,
        send: Callable[[NodeId, RaftMessage], None],
        rng: Random,
        now: float,
    ) -> None:
        self.cluster = durable.cluster
        self.map = self._snapshot_map = durable.map
        self.hard_state = durable.hard_state
        self.is_closed = False
        self.former_voters: set[NodeId] = set()
        self.heard_at = float("-inf")
        self.leader_seen_at = now
        self.stable = durable.stable_log()
        self.raft = RaftGroup(
            node,
            options.raft,
            self.stable,
            hard_state=durable.hard_state,
            applied=durable.snapshot.index,
            random=rng,
            now=now,
        )
        self._options = options
        self._saves = saves
        self._follower = follower
        self._send = send
        self._durable_commit = durable.hard_state.commit
        self._is_formed = durable.snapshot.index > INITIAL_INDEX
        self._received_map: ClusterMap | None = None
        #: Size of the entries applied since this node last took a snapshot.
        self._applied_bytes = 0
        #: Queued records, which `stable` does not reflect yet.
        self._unsaved: deque[list[Record]] = deque()
        if self._is_formed:
            self._publish(self.map, [], now)
        if self.raft.configuration.members() == [node]:
            self.raft.handle(Campaign(), now)

    def receive(self, source: NodeId, message: RaftMessage, now: float) -> str:
        """Returns the reason why the message is invalid, or an empty string."""
        inner = message.message
        if flaw := self._flaw_of(source, message) or self.raft.receive(inner, now):
            return flaw
        if isinstance(inner, SnapshotRequest):
            self._received_map = message.map
        if isinstance(inner, VoteRequest) and source not in self.raft.configuration.members():
            self.former_voters.add(source)
        self.heard_at = now
        return ""

    def process(self, now: float) -> list[Outcome]:
        """Sends, saves and applies what the Raft core has produced."""
        outcomes: list[Outcome] = []
        while readies := self.raft.take():
            for ready in readies:
                for message in ready.messages:
                    self._post(message, now)
                outcomes += [Outcome(each.token, None) for each in ready.refused if each.token]
                self._save_ready(ready, now)
                if ready.committed:
                    outcomes += self._apply(ready.committed, now)
        if self.raft.leader is not None:
            self.leader_seen_at = now
        self._received_map = None
        if self.former_voters:
            self.former_voters.difference_update(self.raft.configuration.members())
        return outcomes

    def durable(self) -> DurableGroup:
        """Returns what will be durable when all queued saves have completed."""
        snapshot = self.stable.snapshot()
        entries = tuple(
            self.stable.entries(snapshot.index + 1, self.stable.last_index + 1, 1 << 62)
        )
        saved = DurableGroup(self.cluster, snapshot, self._snapshot_map, self.hard_state, entries)
        fold = RecordFold(RecoveredMetadata(group=saved))
        for records in self._unsaved:
            for record in records:
                fold.add(record)
        group = fold.result().group
        assert group is not None
        return group

    def check_invariants(self) -> None:
        self.raft.check_invariants()
        self.stable.check_invariants()
        assert self.map is None or self.map.cluster == self.cluster

    def _flaw_of(self, source: NodeId, message: RaftMessage) -> str:
        inner = message.message
        if message.cluster != self.cluster:
            return "cluster"
        if inner.source != source:
            return "addressee"
        if isinstance(inner, AppendRequest):
            if inner.previous_index < INITIAL_INDEX:
                return "index"
            # An unreadable command would stop this node when it is applied, after every start.
            return "" if all(map(is_readable, inner.entries)) else "command"
        if isinstance(inner, SnapshotRequest):
            if message.map is None or any(message.map.flaws()):
                return "map"
            return "" if message.map.cluster == self.cluster else "cluster"
        return ""

    def _save_ready(self, ready: Ready, now: float) -> None:
        records: list[Record] = []
        if ready.snapshot is not None:
            assert self._received_map is not None, ready.snapshot
            records.append(snapshot_record(self.cluster, ready.snapshot, self._received_map))
        if ready.entries:
            records.append(entries_record(self.cluster, ready.entries))
        if ready.hard_state is not None:
            self.hard_state = ready.hard_state
            records.append(hard_state_record(self.cluster, ready.hard_state))
        if records:
            self._save(records, partial(self._ready_saved, ready, self._received_map))
        for message in ready.messages_after_save:
            self._saves.when_durable(partial(self._post, message), now)

    def _save(self, records: list[Record], on_durable: OnDurable) -> None:
        commit = self.hard_state.commit

        def saved(now: float) -> None:
            self._unsaved.popleft()
            self._durable_commit = commit
            on_durable(now)

        self._unsaved.append(records)
        self._saves.add(records, saved)

    def _ready_saved(self, ready: Ready, snapshot_map: ClusterMap | None, now: float) -> None:
        if ready.snapshot is not None:
            self.stable.install(ready.snapshot)
            self.map = self._snapshot_map = snapshot_map
            self._is_formed = True
            self._publish(self.map, [], now)
        self.stable.append(ready.entries)
        self.raft.handle(Saved(ready.number), now)

    def _apply(self, entries: tuple[Entry, ...], now: float) -> list[Outcome]:
        assert self.map is not None
        outcomes, changes, last = [], [], entries[-1]
        for entry in entries:
            if entry.kind is EntryKind.COMMAND:
                before, proposal = self.map, decode(entry.data, Proposal)
                self.map, result = apply_command(before, proposal.identifier, proposal.command)
                outcomes.append(Outcome(proposal.identifier, result))
                if self.map.epoch != before.epoch:
                    changes.append(Change(before.epoch, proposal))
        self.raft.handle(Applied(last.index), now)
        if changes or not self._is_formed:
            self._is_formed = True
            publish = partial(self._publish, self.map, changes)
            if last.index <= self._durable_commit:
                publish(now)
            elif last.index <= self.hard_state.commit:
                self._saves.when_durable(publish, now)
            else:
                self.hard_state = HardState(self.hard_state.term, self.hard_state.vote, last.index)
                self._save([hard_state_record(self.cluster, self.hard_state)], publish)
        self._applied_bytes += sum(entry.size_bytes for entry in entries)
        self._take_snapshot_if_due(last)
        return outcomes

    def _take_snapshot_if_due(self, last: Entry) -> None:
        options, previous = self._options, self.stable.snapshot().index
        is_large = self._applied_bytes >= options.snapshot_bytes
        if is_large or last.index - previous >= options.snapshot_entries:
            configuration = self.raft.configuration_at(last.index)
            self.stable.set_snapshot(Snapshot(last.index, last.term, configuration))
            self._snapshot_map, self._applied_bytes = self.map, 0
            self.stable.compact(max(last.index - options.kept_entries, previous))
            # Only a rewrite saves the snapshot. Without it, each start repeats all these commands.
            self._saves.request_rewrite()

    def _publish(self, newer: ClusterMap | None, changes: list[Change], now: float) -> None:
        assert newer is not None
        if not self.is_closed:
            self._follower.advance(newer.published(), changes)

    def _post(self, message: Message, now: float) -> None:
        if self.is_closed:
            return
        if not isinstance(message, SnapshotRequest):
            self._send(message.target, RaftMessage(self.cluster, message))
        elif message.snapshot == self.stable.snapshot() and self._snapshot_map is not None:
            self._send(message.target, RaftMessage(self.cluster, message, self._snapshot_map))
        else:  # there is a newer snapshot, which the core sends next
            self.raft.handle(SnapshotReported(message.target, is_delivered=False), now)
