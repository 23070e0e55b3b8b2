"""The state of one member, and its changes of role.

`election`, `following`, `leading` and `replication` are functions on this state, and `core`
dispatches to them. Only the `become_x` methods change term, leader and role (Raft paper,
figure 4). Output is collected in lists until the core builds a `Ready`.
"""

from random import Random

import attrs

from cluster.identity import NodeId
from cluster.raft import quorum
from cluster.raft.configuration import Configuration
from cluster.raft.entries import HardState
from cluster.raft.log import RaftLog
from cluster.raft.membership_change import ConfigurationHistory
from cluster.raft.messages import Message
from cluster.raft.options import RaftOptions
from cluster.raft.progress import Inflights, Progress
from cluster.raft.ready import Accepted, Refusal, Refused, Role


@attrs.define(eq=False)
class GroupState:
    """The state of one member.

    Invariants: only a leader has `progress`. Once set, `vote` changes only with the term.
    """

    node: NodeId
    options: RaftOptions
    random: Random
    log: RaftLog
    history: ConfigurationHistory
    now: float
    term: int = 0
    vote: NodeId | None = None
    leader: NodeId | None = None
    role: Role = Role.FOLLOWER
    saved: HardState = HardState()
    """Term and vote that are known to be durable."""
    votes: dict[NodeId, bool] = attrs.field(factory=dict)
    progress: dict[NodeId, Progress] = attrs.field(factory=dict)
    """Every member in sorted order, this node included; empty unless leader."""
    timer: float = 0.0
    """The election timeout, or on a leader the time of the next heartbeat."""
    lease_until: float = 0.0
    """Votes are denied until this time, because the leader was heard from recently."""
    check_quorum_at: float = 0.0
    is_broadcast_wanted: bool = False
    """The next `take` sends new entries or a new commit index to the followers."""
    transfer_to: NodeId | None = None
    transfer_until: float = 0.0
    uncommitted_bytes: int = 0
    """Size of the entries that this leader has appended but not returned as committed."""
    leaderless_terms: int = 0
    """How many terms this node has entered since it last heard from a leader."""
    messages: list[Message] = attrs.field(factory=list)
    messages_after_save: list[Message] = attrs.field(factory=list)
    accepted: list[Accepted] = attrs.field(factory=list)
    refused: list[Refused] = attrs.field(factory=list)

    @property
    def configuration(self) -> Configuration:
        """The newest configuration in the log (Raft paper §6)."""
        return self.history.current

    @property
    def may_campaign(self) -> bool:
        """Whether this node is a voter and is not installing a snapshot.

        A removed voter may campaign until its removal is committed, because it may have the only
        complete log (Raft thesis §4.2.2). Its own vote does not count.
        """
        return self.log.snapshot is None and self.history.may_need(self.node, self.log.commit)

    def has_heard_leader(self) -> bool:
        """Returns whether the leader's lease forbids voting for another node (Raft paper §6)."""
        if self.role is Role.LEADER:
            return True
        return self.now < self.lease_until

    def become_follower(self, term: int, leader: NodeId | None) -> None:
        """Becomes a follower. A higher term clears the vote (Raft paper §5.1).

        A higher term alone does not reset the election timer. Otherwise a node that cannot win
        could keep all others from campaigning.
        """
        assert term >= self.term, (term, self.term)
        if term > self.term:
            self.term, self.vote = term, None
            self.leaderless_terms += 1
        if self.role is not Role.FOLLOWER or leader is not None:
            self.restart_election_timer()
        self._leave_role(Role.FOLLOWER)
        self.leader = leader

    def become_pre_candidate(self) -> None:
        """Starts a pre-vote, without changing term or vote."""
        assert self.role is not Role.LEADER
        self._leave_role(Role.PRE_CANDIDATE)
        self.leader = None
        self.restart_election_timer()

    def become_candidate(self) -> None:
        """Starts a new term and votes for itself (Raft paper §5.2)."""
        assert self.role is not Role.LEADER
        self.term, self.vote = self.term + 1, self.node
        self.leaderless_terms += 1
        self._leave_role(Role.CANDIDATE)
        self.leader = None
        self.restart_election_timer()

    def become_leader(self) -> None:
        assert self.role is Role.CANDIDATE
        self._leave_role(Role.LEADER)
        self.leader, self.leaderless_terms = self.node, 0
        self.configure_progress()
        self.check_quorum_at = self.now + self.options.election_timeout_s
        self.timer = self.now + self.options.heartbeat_interval_s

    def _leave_role(self, role: Role) -> None:
        if self.role is Role.LEADER:
            self.progress = {}
            self.transfer_to = None
            self.is_broadcast_wanted = False
            self.uncommitted_bytes = 0
        self.votes.clear()
        self.role = role

    def restart_election_timer(self) -> None:
        """Draws a new random timeout, so that split votes do not repeat (Raft paper §5.2).

        An election needs two fsyncs in a row. For slow disks, each term without a leader doubles
        the timeout, up to eight times its length.
        """
        failed_terms = min(max(self.leaderless_terms - 1, 0), 3)
        timeout = self.options.election_timeout_s * 2**failed_terms
        self.timer = self.now + timeout * (1.0 + self.random.random())

    def hear_leader(self) -> None:
        """Resets the election timer and extends the leader's lease."""
        self.lease_until = self.now + self.options.election_timeout_s
        self.leaderless_terms = 0
        self.restart_election_timer()

    def configure_progress(self) -> None:
        """Adds and removes entries of `progress` to match the configuration."""
        old = self.progress
        self.progress = {
            node: old.get(node) or self._new_progress() for node in self.configuration.members()
        }
        if self.node in self.progress:
            own = self.progress[self.node]
            own.acknowledge(self.log.saved_index)
        if self.transfer_to is not None and not self.configuration.is_voter(self.transfer_to):
            self.transfer_to = None

    def _new_progress(self) -> Progress:
        window = Inflights(self.options.inflight_messages_max, self.options.inflight_bytes_max)
        return Progress(self.log.last_index + 1, window)

    def others(self) -> list[NodeId]:
        """The other members, sorted."""
        return [node for node in self.configuration.members() if node != self.node]

    def matched(self) -> int:
        """The last index that a majority has acknowledged."""
        progress = self.progress
        return quorum.reached(
            self.configuration, lambda node: progress[node].match if node in progress else 0
        )

    def is_own_term_committed(self) -> bool:
        """Whether an entry of this term is committed, and so all earlier ones (Raft paper §8)."""
        return self.log.term_at(self.log.commit) == self.term

    def send(self, message: Message) -> None:
        """Queues a message that does not depend on unsaved state."""
        self.messages.append(message)

    def send_after_save(self, message: Message) -> None:
        """Queues a message that must wait until all pending saves are durable."""
        self.messages_after_save.append(message)

    def refuse(self, token: int, reason: Refusal, detail: str = "") -> None:
        self.refused.append(Refused(token, reason, self.leader, detail))

    def check_invariants(self) -> None:
        self.log.check_invariants()
        self.history.check_invariants()
        assert self.saved.term <= self.term
        if self.role is Role.LEADER:
            assert self.leader == self.node
            assert list(self.progress) == self.configuration.members()
            for progress in self.progress.values():
                progress.check_invariants()
        else:
            assert not self.progress
