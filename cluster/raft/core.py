"""One member of a Raft group, as a state machine without I/O.

It follows the extended Raft paper (Ongaro and Ousterhout, 2014), with pre-vote and leadership
transfer from the Raft thesis (Ongaro, 2014).

The interface resembles etcd's `RawNode`: the caller passes events to `handle`, and `take` returns
a `Ready` with what to save, send and apply.

A candidate's own vote and a leader's own entries count only when they are durable. A configuration
takes effect when it is appended. See docs/protocols/raft.md.
"""

from collections.abc import Callable, Sequence
from random import Random
from typing import cast

import attrs

from cluster.identity import NodeId
from cluster.raft import election, events, following, leading, messages
from cluster.raft.admission import flaw_of
from cluster.raft.configuration import Configuration
from cluster.raft.entries import HardState
from cluster.raft.log import RaftLog
from cluster.raft.membership_change import ConfigurationHistory
from cluster.raft.options import RaftOptions
from cluster.raft.progress import ProgressState
from cluster.raft.ready import Leadership, Ready, Refusal, Role
from cluster.raft.stable_log import StableLog
from cluster.raft.state import GroupState


@attrs.frozen
class ProgressStatus:
    """The leader's view of one member."""

    node: NodeId
    state: ProgressState
    match: int
    next: int
    inflight_messages: int
    is_recently_active: bool


@attrs.frozen(kw_only=True)
class RaftStatus:
    """The state of a member, for status commands and metrics."""

    node: NodeId
    role: Role
    term: int
    leader: NodeId | None
    configuration: Configuration
    first_index: int
    last_index: int
    saved_index: int
    commit: int
    applied: int
    progress: tuple[ProgressStatus, ...]


class RaftGroup:
    """One member of a group. It is not thread-safe, and `now` must never decrease."""

    __slots__ = ("_handed_leadership", "_number", "_saves", "_state")

    def __init__(
        self,
        node: NodeId,
        options: RaftOptions,
        stable: StableLog,
        *,
        hard_state: HardState,
        applied: int,
        random: Random,
        now: float,
    ) -> None:
        """Starts a member from its saved state.

        Args:
            node: name of this node.
            stable: the saved log. All members of a new group begin with the same snapshot at index
                0, which contains the first configuration.
            hard_state: as last saved; the default for a new group.
            applied: the last index that the state machine already contains.
            random: for election timeouts. Different members need different seeds.
            now: monotonic time in seconds.

        Raises:
            OptionError: the options are invalid.
        """
        options.validate()
        snapshot = stable.snapshot()
        history = ConfigurationHistory(snapshot.index, snapshot.configuration)
        for index, configuration in stable.configurations():
            if index > snapshot.index:
                history.append(index, configuration)
        log = RaftLog(stable, hard_state.commit, max(applied, snapshot.index))
        state = GroupState(node, options, random, log, history, now)
        state.term, state.vote, state.saved = hard_state.term, hard_state.vote, hard_state
        if log.last_term > state.term:  # a crash between saving entries and their term
            state.become_follower(log.last_term, None)
        state.restart_election_timer()
        self._state = state
        self._number = 0
        self._saves: list[tuple[int, HardState]] = []
        self._handed_leadership = self._leadership()

    # Input and output

    def receive(self, message: messages.Message, now: float) -> str:
        """Processes a message; returns why it was dropped, or an empty string."""
        flaw = flaw_of(self._state, message)
        if not flaw:
            self._advance(now)
            _receive(self._state, message)
        return flaw

    def handle(self, event: events.Event, now: float) -> None:
        """Processes a message, a local request or a completion."""
        if type(event) in _MESSAGES:
            self.receive(cast(messages.Message, event), now)
        else:
            self._advance(now)
            _LOCAL[type(event)](self, event)

    def _advance(self, now: float) -> None:
        assert now >= self._state.now, (now, self._state.now)
        self._state.now = now

    def deadline(self) -> float | None:
        """Returns when to call `on_deadline`, or None if no timer is running."""
        state = self._state
        is_leader = state.role is Role.LEADER
        if not (is_leader or state.may_campaign):
            return None
        if is_leader and not state.others():
            return None
        return state.timer

    def on_deadline(self, now: float) -> None:
        """Sends heartbeats if this node leads; otherwise starts an election."""
        state = self._state
        assert now >= state.now, (now, state.now)
        state.now = now
        deadline = self.deadline()
        if deadline is None or now < deadline:
            return
        if state.role is Role.LEADER:
            leading.beat(state)
        else:
            election.campaign(state)

    def take(self) -> Sequence[Ready]:
        """Returns the pending work: one `Ready` or none."""
        state = self._state
        if state.role is Role.LEADER and (state.is_broadcast_wanted):
            leading.flush(state)
        number = self._number + 1
        snapshot, entries = state.log.take_unsaved(number)
        committed = state.log.take_committed(state.options.apply_bytes_max)
        hard_state = self._take_hard_state(number, is_saving=bool(entries or snapshot))
        leadership = self._take_leadership()
        if not (entries or committed or hard_state or leadership or snapshot or _has_news(state)):
            return ()
        if state.uncommitted_bytes:
            handed = sum(entry.size_bytes for entry in committed)
            state.uncommitted_bytes = max(0, state.uncommitted_bytes - handed)
        self._number = number
        ready = Ready(
            number=number,
            messages=tuple(state.messages),
            snapshot=snapshot,
            entries=entries,
            hard_state=hard_state,
            messages_after_save=tuple(state.messages_after_save),
            committed=committed,
            accepted=tuple(state.accepted),
            refused=tuple(state.refused),
            leadership=leadership,
        )
        for gathered in (
            state.messages,
            state.messages_after_save,
            state.accepted,
            state.refused,
        ):
            gathered.clear()
        return (ready,)

    # Status

    @property
    def role(self) -> Role:
        return self._state.role

    @property
    def term(self) -> int:
        return self._state.term

    @property
    def leader(self) -> NodeId | None:
        """The leader of the current term, if known."""
        return self._state.leader

    @property
    def configuration(self) -> Configuration:
        """The newest configuration in the log, committed or not."""
        return self._state.configuration

    def configuration_at(self, index: int) -> Configuration:
        """Returns the configuration at an applied index, for a snapshot."""
        assert index <= self._state.log.commit, (index, self._state.log.commit)
        return self._state.history.at(index)

    def status(self) -> RaftStatus:
        state, log = self._state, self._state.log
        return RaftStatus(
            node=state.node,
            role=state.role,
            term=state.term,
            leader=state.leader,
            configuration=state.configuration,
            first_index=log.first_index,
            last_index=log.last_index,
            saved_index=log.saved_index,
            commit=log.commit,
            applied=log.applied,
            progress=tuple(
                ProgressStatus(
                    node=node,
                    state=progress.state,
                    match=progress.match,
                    next=progress.next,
                    inflight_messages=len(progress.inflights),
                    is_recently_active=progress.is_recently_active,
                )
                for node, progress in state.progress.items()
            ),
        )

    def check_invariants(self) -> None:
        self._state.check_invariants()

    # Requests and completions

    def _propose(self, event: events.Propose) -> None:
        if self._state.role is Role.LEADER:
            leading.propose(self._state, event)
        else:
            state = self._state
            state.refuse(event.token, Refusal.NOT_LEADER if state.leader else Refusal.NO_LEADER)

    def _change(self, event: events.ChangeMembership) -> None:
        if self._state.role is Role.LEADER:
            leading.change_membership(self._state, event)
        else:
            is_known = self._state.leader is not None
            reason = Refusal.NOT_LEADER if is_known else Refusal.NO_LEADER
            self._state.refuse(event.token, reason)

    def _transfer(self, event: events.TransferLeadership) -> None:
        if self._state.role is Role.LEADER:
            leading.transfer(self._state, event.target)

    def _campaign(self, event: events.Campaign) -> None:
        del event
        election.campaign(self._state)

    def _saved(self, event: events.Saved) -> None:
        state = self._state
        assert event.number <= self._number, (event.number, self._number)
        hard_state: HardState | None = None
        while self._saves and self._saves[0][0] <= event.number:
            hard_state = self._saves.pop(0)[1]
        is_longer = state.log.saved(event.number)
        if hard_state is not None:
            state.saved = hard_state
            is_own_vote = (hard_state.term, hard_state.vote) == (state.term, state.node)
            if state.role is Role.CANDIDATE and is_own_vote:
                election.count_vote(state, state.node, is_granted=True)
        if is_longer and state.role is Role.LEADER:
            leading.count_own_entries(state)

    def _applied(self, event: events.Applied) -> None:
        self._state.log.applied_to(event.index)
        self._state.history.forget_before(self._state.log.applied)

    def _unreachable(self, event: events.Unreachable) -> None:
        leading.take_unreachable(self._state, event.node)

    def _snapshot_reported(self, event: events.SnapshotReported) -> None:
        leading.take_snapshot_report(self._state, event)

    # Building a `Ready`

    def _take_hard_state(self, number: int, *, is_saving: bool) -> HardState | None:
        """Returns the hard state if term or vote have changed, or if entries are saved anyway."""
        state = self._state
        last = self._saves[-1][1] if self._saves else state.saved
        is_changed = (state.term, state.vote) != (last.term, last.vote)
        if not is_changed and not (is_saving and state.log.commit != last.commit):
            return None
        hard_state = HardState(state.term, state.vote, state.log.commit)
        self._saves.append((number, hard_state))
        return hard_state

    def _leadership(self) -> Leadership:
        return Leadership(self._state.term, self._state.leader, self._state.role)

    def _take_leadership(self) -> Leadership | None:
        state, last = self._state, self._handed_leadership
        if (last.term, last.leader, last.role) == (state.term, state.leader, state.role):
            return None
        self._handed_leadership = self._leadership()
        return self._handed_leadership


def _has_news(state: GroupState) -> bool:
    return bool(state.messages or state.messages_after_save or state.accepted or state.refused)


def _receive(state: GroupState, message: messages.Message) -> None:
    """Compares terms (Raft paper §5.1), then dispatches a message of the current term."""
    if message.term > state.term and _is_disruptive(state, message):
        return
    if message.term > state.term and not _is_hypothetical(message):
        leader = message.source if isinstance(message, _FROM_LEADER) else None
        state.become_follower(message.term, leader)
    elif message.term < state.term:
        _answer_old_term(state, message)
        return
    if isinstance(message, _FOR_LEADER) and state.role is not Role.LEADER:
        return
    _RECEIVERS[type(message)](state, message)


def _is_disruptive(state: GroupState, message: messages.Message) -> bool:
    """Returns whether this vote request would disrupt a healthy leader (Raft paper §6)."""
    if not isinstance(message, messages.VoteRequest) or message.is_transfer:
        return False
    if message.source == state.leader:
        return False  # the leader itself has restarted or stepped down
    return state.options.is_check_quorum and state.has_heard_leader()


def _is_hypothetical(message: messages.Message) -> bool:
    """Returns whether the message names a future term: a pre-vote request or its grant."""
    if isinstance(message, messages.VoteRequest):
        return message.is_pre
    return isinstance(message, messages.VoteReply) and message.is_pre and message.is_granted


def _answer_old_term(state: GroupState, message: messages.Message) -> None:
    """Sends the current term to a stale leader or candidate (Raft paper §5.1)."""
    if isinstance(message, messages.VoteRequest):
        state.send(
            messages.VoteReply(
                source=state.node,
                target=message.source,
                term=state.term,
                is_granted=False,
                is_pre=message.is_pre,
            )
        )
    elif isinstance(message, _FROM_LEADER):
        # Otherwise a node that raised its term while isolated would ignore its leader forever.
        state.send(
            messages.HeartbeatReply(source=state.node, target=message.source, term=state.term)
        )


_FROM_LEADER = (messages.AppendRequest, messages.Heartbeat, messages.SnapshotRequest)
_FOR_LEADER = (messages.AppendReply, messages.HeartbeatReply)

# Each function takes the class that is its key. The type checker cannot express this.
_RECEIVERS = cast(
    "dict[type, Callable[[GroupState, object], None]]",
    {
        messages.VoteRequest: election.answer_vote_request,
        messages.VoteReply: election.take_vote_reply,
        messages.AppendRequest: following.take_append,
        messages.AppendReply: leading.take_append_reply,
        messages.Heartbeat: following.take_heartbeat,
        messages.HeartbeatReply: leading.take_heartbeat_reply,
        messages.SnapshotRequest: following.take_snapshot,
        messages.TimeoutNow: election.take_timeout_now,
    },
)
_MESSAGES = frozenset(_RECEIVERS)
_LOCAL = cast(
    "dict[type, Callable[[RaftGroup, object], None]]",
    {
        events.Propose: RaftGroup._propose,
        events.ChangeMembership: RaftGroup._change,
        events.TransferLeadership: RaftGroup._transfer,
        events.Campaign: RaftGroup._campaign,
        events.Saved: RaftGroup._saved,
        events.Applied: RaftGroup._applied,
        events.Unreachable: RaftGroup._unreachable,
        events.SnapshotReported: RaftGroup._snapshot_reported,
    },
)
