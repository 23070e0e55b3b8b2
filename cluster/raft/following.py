"""The follower's side of log replication (5.3, 7).

All messages handled here come from the leader of the current term.
"""

from __future__ import annotations

from cluster.identity import NodeId
from cluster.raft.events import Propose
from cluster.raft.messages import (
    AppendReply,
    AppendRequest,
    ForwardedProposal,
    Heartbeat,
    HeartbeatReply,
    ReadReply,
    ReadRequest,
    SnapshotRequest,
)
from cluster.raft.ready import ReadState, Refusal, Role
from cluster.raft.state import GroupState


def follow(state: GroupState, leader: NodeId) -> None:
    """Accepts the sender as leader. A candidate becomes a follower (5.2)."""
    assert state.role is not Role.LEADER, f"two leaders in term {state.term}: {leader}"
    if state.role is not Role.FOLLOWER or state.leader != leader:
        assert state.leader in (None, leader), (state.leader, leader)
        state.become_follower(state.term, leader)
    state.hear_leader()


def take_append(state: GroupState, message: AppendRequest) -> None:
    """Appends the entries if the logs match before them (figure 2, AppendEntries)."""
    follow(state, message.source)
    log = state.log
    if message.previous_index < log.commit:
        # Committed entries always match, so the leader can continue after them.
        _accept(state, message.source, log.commit, message.round)
        return
    if log.term_at(message.previous_index) != message.previous_term:
        _reject(state, message)
        return
    position = log.find_conflict(message.entries)
    if position is not None:
        new = message.entries[position:]
        state.history.truncate(new[0].index)
        log.append(new)
        for entry in new:
            if entry.configuration is not None:
                state.history.append(entry.index, entry.configuration)
    # Local entries after those of the message may be from another leader. Do not commit them.
    last_new = message.previous_index + len(message.entries)
    log.commit_to(min(message.commit, last_new))
    _accept(state, message.source, last_new, message.round)


def _accept(state: GroupState, leader: NodeId, index: int, round_number: int) -> None:
    state.send_after_save(
        AppendReply(
            source=state.node, target=leader, term=state.term, index=index, round=round_number
        )
    )


def _reject(state: GroupState, message: AppendRequest) -> None:
    hint_index, hint_term = state.log.last_possible_match(
        message.previous_index, message.previous_term
    )
    state.send_after_save(
        AppendReply(
            source=state.node,
            target=message.source,
            term=state.term,
            index=message.previous_index,
            round=message.round,
            is_rejected=True,
            hint_index=hint_index,
            hint_term=hint_term,
        )
    )


def take_heartbeat(state: GroupState, message: Heartbeat) -> None:
    follow(state, message.source)
    log = state.log
    log.commit_to(min(message.commit, log.last_index))
    if message.is_hibernating and message.commit == log.last_index:
        # An answer would wake the leader.
        state.is_hibernating = True
        return
    reply = HeartbeatReply(
        source=state.node, target=message.source, term=state.term, round=message.round
    )
    # The reply waits until the term is durable, but not for unsaved entries.
    if state.saved.term == state.term:
        state.send(reply)
    else:
        state.send_after_save(reply)


def take_snapshot(state: GroupState, message: SnapshotRequest) -> None:
    """Installs a snapshot, unless the log already contains its last entry (7)."""
    follow(state, message.source)
    log, snapshot = state.log, message.snapshot
    if snapshot.index > log.commit:
        if log.term_at(snapshot.index) == snapshot.term:
            # "If existing log entry has same index and term, retain log entries following it."
            log.commit_to(snapshot.index)
        else:
            log.restore(snapshot)
            state.history.restart(snapshot.index, snapshot.configuration)
    _accept(state, message.source, log.commit, message.round)


def forward_proposal(state: GroupState, request: Propose) -> None:
    """Send a command on to the leader, or refuse it."""
    if state.leader is None:
        state.refuse(request.token, Refusal.NO_LEADER)
    elif not state.options.is_forwarding:
        state.refuse(request.token, Refusal.NOT_LEADER)
    else:
        state.send(ForwardedProposal(source=state.node, target=state.leader, data=request.data))


def forward_read(state: GroupState, token: int) -> None:
    """Ask the leader for the index of a read."""
    if state.leader is None:
        state.refuse(token, Refusal.NO_LEADER)
    else:
        state.send(ReadRequest(source=state.node, target=state.leader, token=token))


def take_read_reply(state: GroupState, message: ReadReply) -> None:
    """Hand the answer of whoever led when the read was confirmed to the asker."""
    state.confirmed.append(ReadState(message.token, message.index))
