"""The metadata log on one node: its cluster map, and proposals to change it.

Every node has a `MapFollower` and a `Proposer`. Voters and learners also have a `MetadataGroup`,
and the leader runs `Duties`. docs/protocols/metadata-log.md describes the protocol.

A proposal keeps its id from the request to the answer. The answer waits briefly for the map that
contains the change, so that the client's next command sees it.
"""

import logging
import math
from collections.abc import Collection, Iterable
from random import Random
from typing import Final

from attrs import frozen

from cluster.encoding import EncodingError, decode, encode
from cluster.events import Answered, Outbox
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.records import Record
from cluster.membership import node_metadata
from cluster.membership.events import EpochSeen, MemberView
from cluster.metadata.commands import Proposal
from cluster.metadata.duties import Duties
from cluster.metadata.follower import MapFollower
from cluster.metadata.group import INITIAL_INDEX, MetadataGroup, Outcome, initial_group
from cluster.metadata.initial_map import initial_map
from cluster.metadata.options import MetadataOptions
from cluster.metadata.proposer import Proposer
from cluster.metadata.records import DurableGroup, RecoveredMetadata, compacted, dropped_record
from cluster.metadata.values import ClusterMap, CommandResult, InitialCluster
from cluster.raft import Campaign, HardState, Propose, Role, SnapshotReported, Unreachable
from cluster.raft.admission import OTHER_HISTORY
from cluster.raft.messages import AppendRequest, Heartbeat, SnapshotRequest
from cluster.requests import Done, RequestRefused, new_request_id
from cluster.transport.messages import (
    MapReply,
    MapRequest,
    ProposalReply,
    ProposalRequest,
    RaftMessage,
)

LogMessage = MapRequest | MapReply | RaftMessage | ProposalRequest | ProposalReply

_VOTER_HINTS_MAX: Final = 16
_TIMED_OUT: Final = RequestRefused(
    "TIMEOUT no leader of the metadata log answered in time", is_unknown=True
)
_OLD_LOG: Final = (
    "This data directory is an older copy, from a time when this node was the only voter. The node"
    " drops its metadata log. Unless you have accepted this copy, stop the node and run"
    " `meridian-ctl recover --accept-old-copy {node}` on another one"
)
_OTHER_HISTORY: Final = (
    "Node {node} leads the metadata log, but has another history of this cluster: it lacks entries"
    " that this node has committed. Data directories were restored from older copies, and replicas"
    ' may differ. See "Diverged histories" in docs/cluster.md'
)


@frozen(kw_only=True)
class MetadataStatus:
    """The metadata log as one node sees it.

    `role` is the Raft role of a voter, "learner", or "map follower". A map follower has no term
    and no indexes, and its leader and voters may be out of date.
    """

    role: str
    term: int = 0
    leader: NodeId | None = None
    voters: tuple[NodeId, ...] = ()
    learners: tuple[NodeId, ...] = ()
    commit: int = 0
    applied: int = 0
    first_index: int = 0
    last_index: int = 0


@frozen
class _Result:
    """A result that is held back until this node has the map with the change.

    `proposers` are the nodes that wait for the result, and may include this node.
    """

    identifier: int
    result: CommandResult
    proposers: Collection[NodeId]
    expires_at: float


class MetadataLog:
    """The owner calls `process` after every input and after every completed save."""

    def __init__(
        self,
        node: NodeId,
        options: MetadataOptions,
        recovered: RecoveredMetadata,
        *,
        outbox: Outbox,
        rng: Random,
        now: float,
    ) -> None:
        self.group: MetadataGroup | None = None
        self._node = node
        self._options = options
        self._outbox = outbox
        self._rng = rng
        self._members: dict[NodeId, MemberView] = {}
        self._past_votes = dict(recovered.past_votes)
        self._follower = MapFollower(
            node, options, recovered.map, saves=outbox.saves, send=self._send, rng=rng
        )
        self._proposer = Proposer(options, targets=self._targets, send=self._send_proposal)
        self._results: list[_Result] = []
        self._answers: list[Answered] = []
        #: From the Raft group, or from replies of other nodes.
        self._leader_hint: NodeId | None = None
        self._voter_hints: tuple[NodeId, ...] = ()
        #: Term, leader and configuration at the last `process`.
        self._leadership: tuple[object, ...] = ()
        #: On the leader: appended proposals that are not applied yet, and their remote proposers.
        self._appended: dict[int, set[NodeId]] = {}
        self._duties: Duties | None = None
        self._duty_ids: list[int] = []
        if recovered.group is not None:
            self._open_group(recovered.group, now)
        self.process(now)

    @property
    def map(self) -> ClusterMap | None:
        """The newest map that is committed and durable on this node."""
        return self._follower.map

    @property
    def cluster(self) -> ClusterId | None:
        source = self.map or self.group
        return None if source is None else source.cluster

    @property
    def is_leader(self) -> bool:
        return self.group is not None and self.group.raft.role is Role.LEADER

    @property
    def has_entries(self) -> bool:
        return self.status.last_index > INITIAL_INDEX

    @property
    def status(self) -> MetadataStatus:
        if self.group is None:
            return MetadataStatus(
                role="map follower", leader=self._leader_hint, voters=self._voter_hints
            )
        status = self.group.raft.status()
        configuration = status.configuration
        return MetadataStatus(
            role=status.role.value if configuration.is_voter(self._node) else "learner",
            term=status.term,
            leader=status.leader,
            voters=tuple(sorted(configuration.voters | configuration.outgoing)),
            learners=tuple(sorted(configuration.learners)),
            commit=status.commit,
            applied=status.applied,
            first_index=status.first_index,
            last_index=status.last_index,
        )

    @property
    def diverged_member(self) -> NodeId | None:
        return self._follower.diverged_member

    def leaderless_ms(self, now: float) -> int | None:
        """Returns how long this voter has known no leader; None if the node is not a voter."""
        group = self.group
        if group is None or not group.raft.configuration.is_voter(self._node):
            return None
        return 0 if group.raft.leader else max(1, math.ceil(1000 * (now - group.leader_seen_at)))

    def past_votes(self) -> tuple[tuple[ClusterId, HardState], ...]:
        """Returns the votes that this node must remember when it leaves its cluster."""
        votes, group = dict(self._past_votes), self.group
        if group is not None:
            votes[group.cluster] = HardState(group.hard_state.term, group.hard_state.vote)
        return tuple(votes.items())

    def records(self) -> list[Record]:
        """Returns the fewest records that restore the log, including queued changes."""
        group = None if self.group is None else self.group.durable()
        past = tuple(self._past_votes.items())
        return compacted(RecoveredMetadata(self._follower.newest, group, past))

    def check_invariants(self) -> None:
        if self.group is not None:
            self.group.check_invariants()
        assert self.is_leader or not self._appended

    # --- inputs ---

    def start(self, initial: InitialCluster, now: float) -> None:
        """Becomes one of the first voters. Does nothing if this node ever was in that group."""
        cluster = initial.identifier
        source = self._follower.newest or self.group
        if source is None or source.cluster != cluster:
            self.abort(now)  # this also cancels a request for the map of another cluster
        if self.group or cluster in self._past_votes or self._node not in initial.voters:
            return
        durable = initial_group(cluster, initial.voters, initial_map(initial))
        self._outbox.saves.add(compacted(RecoveredMetadata(group=durable)))
        self._open_group(durable, now)
        if initial.proposer == self._node and len(initial.voters) > 1:
            self.campaign(now)

    def abort(self, now: float) -> None:
        """Drops the log and map of a cluster that this node has not joined. Keeps its vote."""
        self._follower.clear()
        self._drop_group()

    def campaign(self, now: float) -> None:
        """Starts an election at once if this node is a voter and knows no leader."""
        if self.group is not None and self.leaderless_ms(now):
            self.group.raft.handle(Campaign(), now)

    def propose(self, proposal: Proposal, now: float) -> None:
        """Proposes a command. `process` returns exactly one answer with its id."""
        error = ""
        try:
            decode(encode(proposal), Proposal)  # constructors do not check bounds
        except EncodingError as failure:
            error = f"ERR {failure}"
        if len(self._proposer.pending) >= self._options.proposals_max:
            error = "ERR too many changes of the cluster map are pending"
        if error:
            self._answers.append(Answered(proposal.identifier, RequestRefused(error)))
        else:
            self._proposer.add(proposal, now)

    def receive(self, node: NodeId, endpoint: Endpoint, message: LogMessage, now: float) -> None:
        flaw = ""
        if isinstance(message, MapRequest):
            voters = self._hints() if self._leader_hint else []
            if reply := self._follower.reply_to(message, voters):
                self._send(node, reply, endpoint)
        elif isinstance(message, MapReply):
            flaw = self._on_map_reply(node, message, now)
        elif self.cluster is None:
            pass  # this node is not a member yet, or not any more
        elif not self._is_member(node):
            # A node that was removed while it was down has not learnt of it yet.
            flaw = "" if self.map is not None and node in self.map.removed else "stranger"
        elif isinstance(message, RaftMessage):
            flaw = self._on_raft_message(node, message, now)
        elif isinstance(message, ProposalReply):
            self._on_proposal_reply(node, endpoint, message, now)
        elif self.is_leader and message.cluster == self.cluster:
            self._append(message.proposal, now).add(node)
        else:
            redirect = ProposalReply(message.proposal.identifier, None, self._leader_hint)
            self._send(node, redirect, endpoint)
        if flaw == "cluster":
            self._outbox.counts["messages_refused_cluster"] += 1  # normal after a recovery
        elif flaw == OTHER_HISTORY:
            self._outbox.count_invalid(node, flaw, now, error=_OTHER_HISTORY.format(node=node))
        elif flaw:
            self._outbox.count_invalid(node, flaw, now)

    def fetch_map(self, source: EpochSeen, now: float) -> None:
        """Fetches a newer map from a node, unless the Raft log delivers it first."""
        if source.cluster is None or self.cluster not in (None, source.cluster):
            return
        wait_s = self._options.log_wait_s
        # A learner gets no message about its removal; the leader just stops sending.
        is_replicated = self.group is not None and now - self.group.heard_at < wait_s
        self._follower.add_source(source, delay_s=wait_s if is_replicated else 0.0, now=now)

    def set_members(self, members: Iterable[MemberView], now: float) -> None:
        """Must be called after every change of the membership table or of the map."""
        self._members = {view.node: view for view in members}
        if self._duties is not None and self.map is not None:
            self._duties.members_changed(self.map, self._members, now)

    def link_failed(self, node: NodeId, now: float) -> None:
        if self.group is not None:
            self.group.raft.handle(Unreachable(node), now)
            self.group.raft.handle(SnapshotReported(node, is_delivered=False), now)
        self._follower.skip_source(node, now)
        for identifier in self._proposer.pending:
            self._proposer.retry_elsewhere(node, identifier, now)

    def deadline(self) -> float | None:
        times = (
            self._follower.deadline(),
            self._proposer.deadline(),
            None if self.group is None else self.group.raft.deadline(),
            None if self._duties is None else self._duties.due_at,
            self._results[0].expires_at if self._results else None,
        )
        return min([time for time in times if time is not None], default=None)

    def on_deadline(self, now: float) -> None:
        if self.group is not None:
            self.group.raft.on_deadline(now)
        self._follower.on_deadline(now)
        for identifier in self._proposer.on_deadline(now):
            self._answers.append(Answered(identifier, _TIMED_OUT))
        if self._duties is not None and self.is_leader and now >= self._duties.due_at:
            self._run_duties(self._duties, now)

    def process(self, now: float) -> list[Answered]:
        """Completes the work of earlier inputs. Returns answers to this node's proposals."""
        while (group := self.group) is not None:
            outcomes = group.process(now)
            for outcome in outcomes:
                self._on_outcome(outcome, group.raft.leader, now)
            if self._leads_old_log(group):
                self._outbox.log(logging.ERROR, _OLD_LOG.format(node=self._node))
                self._drop_group()
            elif not self._track_leadership(group, now) and not outcomes:
                break
        if self._duties is not None and self._outbox.saves.is_failing:
            self._duties.run_soon(now)
        if self._results:
            self._deliver_results(now)
        answers, self._answers = self._answers, []
        return answers

    # --- proposals ---

    def _hints(self) -> list[NodeId]:
        return [node for node in dict.fromkeys((self._leader_hint, *self._voter_hints)) if node]

    def _targets(self) -> list[NodeId]:
        if self.is_leader:
            return [self._node]
        live = {node for node, view in self._members.items() if view.status.is_live}
        members = () if self.map is None else self.map.members.values()
        eligible = [m.node for m in members if node_metadata.Role.REBALANCER in m.roles]
        eligible.sort(key=lambda node: (node not in live, node))
        return [node for node in dict.fromkeys(self._hints() + eligible) if node != self._node]

    def _send_proposal(self, target: NodeId, proposal: Proposal, now: float) -> None:
        if target == self._node:
            self._append(proposal, now)
        elif self.map is not None:
            self._send(target, ProposalRequest(self.map.cluster, proposal))

    def _append(self, proposal: Proposal, now: float) -> set[NodeId]:
        """Appends a proposal unless it is in the log. Returns the nodes that wait for it."""
        assert self.group is not None
        if proposal.identifier not in self._appended:
            self.group.raft.handle(Propose(proposal.identifier, encode(proposal)), now)
        return self._appended.setdefault(proposal.identifier, set())

    def _on_outcome(self, outcome: Outcome, leader: NodeId | None, now: float) -> None:
        identifier = outcome.identifier
        proposers = sorted(self._appended.pop(identifier, ()))
        if outcome.result is not None:
            self._add_result(identifier, outcome.result, proposers, now)
            return
        for node in proposers:
            self._send(node, ProposalReply(identifier, None, leader))
        self._proposer.retry_elsewhere(self._node, identifier, now)

    def _on_proposal_reply(
        self, node: NodeId, endpoint: Endpoint, reply: ProposalReply, now: float
    ) -> None:
        if reply.identifier not in self._proposer.pending:
            return
        if reply.result is None:
            self._leader_hint = reply.leader or self._leader_hint
            self._proposer.retry_elsewhere(node, reply.identifier, now)
        else:
            self._leader_hint = node
            self._add_result(reply.identifier, reply.result, [], now)
            self.fetch_map(EpochSeen(node, endpoint, reply.result.epoch, self.cluster), now)

    def _add_result(
        self, identifier: int, result: CommandResult, others: list[NodeId], now: float
    ) -> None:
        proposers = [*others, self._node] if self._proposer.complete(identifier) else others
        if proposers:
            expires_at = now + self._options.result_wait_s
            self._results.append(_Result(identifier, result, proposers, expires_at))

    def _deliver_results(self, now: float) -> None:
        results, self._results = self._results, []
        for waiting in results:
            identifier, result = waiting.identifier, waiting.result
            if result.epoch > self._follower.epoch and now < waiting.expires_at:
                self._results.append(waiting)
                continue
            for node in waiting.proposers:
                if node != self._node:
                    self._send(node, ProposalReply(identifier, result))
                elif result.is_applied:
                    self._answers.append(Answered(identifier, Done(result.text, result.epoch)))
                else:
                    refusal = RequestRefused(f"ERR {result.text}")
                    self._answers.append(Answered(identifier, refusal))

    # --- the Raft group ---

    def _open_group(self, durable: DurableGroup, now: float) -> MetadataGroup:
        self.group = MetadataGroup(
            self._node,
            self._options,
            durable,
            saves=self._outbox.saves,
            follower=self._follower,
            send=self._send,
            rng=self._rng,
            now=now,
        )
        return self.group

    def _drop_group(self, vote: HardState | None = None) -> None:
        """Forgets the log. Remembers `vote`, by default the group's term and vote."""
        if (group := self.group) is not None:
            self._past_votes = dict(self.past_votes())
            vote = self._past_votes[group.cluster] = vote or self._past_votes[group.cluster]
            self._outbox.saves.add((dropped_record(group.cluster, vote),))
            group.is_closed = True
        self.group = self._duties = self._leader_hint = None
        self._leadership = self._voter_hints = ()
        self._appended.clear()

    def _on_raft_message(self, source: NodeId, message: RaftMessage, now: float) -> str:
        group, current = self.group, self.map
        if group is None:
            assert current is not None
            if message.cluster != current.cluster:
                return "cluster"
            from_leader = isinstance(message.message, AppendRequest | Heartbeat | SnapshotRequest)
            if self._node not in current.members or not from_leader:
                return ""
            # This node has become a learner. It starts with an empty log.
            vote = self._past_votes.get(current.cluster, HardState())
            group = self._open_group(DurableGroup(current.cluster, hard_state=vote), now)
        flaw = group.receive(source, message, now)
        if flaw == OTHER_HISTORY and self._is_overtaken(group):
            self._outbox.log(logging.ERROR, _OLD_LOG.format(node=self._node))
            # The leader may count on entries that this node has acknowledged. A higher term makes
            # it start again.
            self._drop_group(HardState(group.raft.term + 1))
            return ""
        if group.former_voters and self._duties is not None:
            self._duties.run_soon(now)
        return flaw

    def _track_leadership(self, group: MetadataGroup, now: float) -> bool:
        """Reacts to a new term, leader or configuration. Returns whether any of them changed."""
        raft, before = group.raft, self._leadership
        self._leadership = (raft.term, raft.leader, raft.configuration)
        if self._leadership == before:
            return False
        self._leader_hint = raft.leader
        self._voter_hints = tuple(sorted(raft.configuration.voters))
        if self._leadership[:2] != before[:2]:
            for identifier in sorted(self._appended):
                self._on_outcome(Outcome(identifier, None), raft.leader, now)
            self._duties = Duties(self._node, self._options, now) if self.is_leader else None
            if raft.leader is not None:
                self._proposer.leader_changed(raft.leader, now)
        return True

    def _leads_old_log(self, group: MetadataGroup) -> bool:
        """Returns whether this node leads a log from an older copy of its data directory.

        No other node can commit anything without the only voter, so its map cannot be newer than
        its whole log. No election would end this leadership.
        """
        if not (self.is_leader and self._is_overtaken(group)):
            return False
        status = group.raft.status()
        return status.applied == status.last_index

    def _is_overtaken(self, group: MetadataGroup) -> bool:
        """Returns whether this node is the only voter in its log, and has fetched a newer map."""
        if self.map is None or group.map is None or self.map.epoch <= group.map.epoch:
            return False
        configuration = group.raft.configuration
        return configuration.voters | configuration.outgoing == {self._node}

    def _run_duties(self, duties: Duties, now: float) -> None:
        group, current = self.group, self.map
        assert group is not None
        if self._outbox.saves.is_failing:
            if transfer := duties.hand_over(self._members, group.raft.status(), now):
                group.raft.handle(transfer, now)
            return
        is_busy = not self._appended.keys().isdisjoint(self._duty_ids)
        if current is None or is_busy or self._is_overtaken(group):
            duties.postpone(now)
            return
        actions = duties.run(current, self._members, group.raft.status(), group.former_voters, now)
        self._duty_ids = [new_request_id(self._rng) for _ in actions.commands]
        for identifier, command in zip(self._duty_ids, actions.commands, strict=True):
            self._append(Proposal(identifier, command), now)
        if actions.voter_step is not None:
            group.raft.handle(actions.voter_step, now)

    # --- other nodes ---

    def _on_map_reply(self, node: NodeId, reply: MapReply, now: float) -> str:
        before = self._follower.newest
        if not self._follower.on_reply(node, reply, now):
            return "" if self.map is None or self._is_member(node) else "stranger"
        # An ignored map may come from an older copy, which has other voters.
        if self._follower.newest is not before and reply.voters:
            self._leader_hint = reply.voters[0]
            self._voter_hints = tuple(reply.voters[:_VOTER_HINTS_MAX])
        return ""

    def _is_member(self, node: NodeId) -> bool:
        """Returns whether a node may take part in the log and propose changes.

        The map is not sufficient: a lagging node's map may lack the leader, and a removed leader
        must still hand over to its successor.
        """
        group = self.group
        if (self.map is not None and node in self.map.members) or node in self._hints():
            return True
        if group is None:
            return False
        is_applied = group.map is not None and node in group.map.members
        return is_applied or node in group.raft.configuration.members()

    def _send(self, node: NodeId, message: LogMessage, fallback: Endpoint | None = None) -> None:
        current = self.map or (self.group.map if self.group else None)
        member = self._members.get(node) or (current.members.get(node) if current else None)
        endpoint = fallback if member is None else member.endpoint
        if endpoint is not None:
            self._outbox.send(endpoint, message)
