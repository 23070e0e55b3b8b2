"""The follower's side of log replication (Raft paper §5.3, §7).

All messages handled here come from the leader of the current term.
"""

from cluster.identity import NodeId
from cluster.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    SnapshotRequest,
)
from cluster.raft.ready import Role
from cluster.raft.state import GroupState


def follow(state: GroupState, leader: NodeId) -> None:
    """Accepts the sender as leader. A candidate becomes a follower (Raft paper §5.2)."""
    assert state.role is not Role.LEADER, f"two leaders in term {state.term}: {leader}"
    if state.role is not Role.FOLLOWER or state.leader != leader:
        assert state.leader in (None, leader), (state.leader, leader)
        state.become_follower(state.term, leader)
    state.hear_leader()


def take_append(state: GroupState, message: AppendRequest) -> None:
    """Appends the entries if the logs match before them (Raft paper, figure 2, AppendEntries)."""
    follow(state, message.source)
    log = state.log
    if message.previous_index < log.commit:
        # Committed entries always match, so the leader can continue after them.
        _accept(state, message.source, log.commit)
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
    _accept(state, message.source, last_new)


def _accept(state: GroupState, leader: NodeId, index: int) -> None:
    state.send_after_save(
        AppendReply(source=state.node, target=leader, term=state.term, index=index)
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
            is_rejected=True,
            hint_index=hint_index,
            hint_term=hint_term,
        )
    )


def take_heartbeat(state: GroupState, message: Heartbeat) -> None:
    follow(state, message.source)
    log = state.log
    log.commit_to(min(message.commit, log.last_index))
    reply = HeartbeatReply(source=state.node, target=message.source, term=state.term)
    # The reply waits until the term is durable, but not for unsaved entries.
    if state.saved.term == state.term:
        state.send(reply)
    else:
        state.send_after_save(reply)


def take_snapshot(state: GroupState, message: SnapshotRequest) -> None:
    """Installs a snapshot, unless the log already contains its last entry (Raft paper §7)."""
    follow(state, message.source)
    log, snapshot = state.log, message.snapshot
    if snapshot.index > log.commit:
        if log.term_at(snapshot.index) == snapshot.term:
            # "If existing log entry has same index and term, retain log entries following it."
            log.commit_to(snapshot.index)
        else:
            log.restore(snapshot)
            state.history.restart(snapshot.index, snapshot.configuration)
    _accept(state, message.source, log.commit)
