"""The leader: proposals, commits, membership changes and timers (Raft paper §5.3, §5.4, §6).

A leader never changes or removes an entry of its log (Leader Append-Only). It commits by counting
replicas only for entries of its own term (Raft paper §5.4.2).
"""

from cluster.errors import MembershipChangeError
from cluster.identity import NodeId
from cluster.raft import quorum
from cluster.raft.configuration import Configuration
from cluster.raft.entries import Entry, EntryKind
from cluster.raft.events import ChangeMembership, Propose, SnapshotReported
from cluster.raft.membership_change import leave_joint, next_configuration
from cluster.raft.messages import (
    AppendReply,
    HeartbeatReply,
    TimeoutNow,
)
from cluster.raft.progress import ProgressState
from cluster.raft.ready import Accepted, Refusal
from cluster.raft.replication import resume, send_append, send_heartbeat, send_pending
from cluster.raft.state import GroupState


def lead(state: GroupState) -> None:
    """Becomes leader and appends an empty entry to commit earlier entries (Raft paper §8)."""
    state.become_leader()
    append(state, kind=EntryKind.EMPTY)


def append(
    state: GroupState,
    *,
    kind: EntryKind,
    data: bytes = b"",
    configuration: Configuration | None = None,
) -> int:
    """Appends an entry and returns its index. The leader's copy counts when it is durable."""
    index = state.log.last_index + 1
    entry = Entry(index, state.term, data, kind, configuration)
    state.log.append((entry,))
    state.uncommitted_bytes += entry.size_bytes
    state.is_broadcast_wanted = True
    if configuration is not None:
        state.history.append(index, configuration)
        state.configure_progress()
    return index


def propose(state: GroupState, request: Propose) -> None:
    """Appends a command or refuses it."""
    reason = _reason_against_command(state)
    if reason is not None:
        state.refuse(request.token, reason)
        return
    index = append(state, kind=EntryKind.COMMAND, data=request.data)
    state.accepted.append(Accepted(request.token, index, state.term))


def flush(state: GroupState) -> None:
    """Sends new entries and a new commit index to all followers."""
    for node in state.others():
        send_pending(state, node)
    state.is_broadcast_wanted = False


def beat(state: GroupState) -> None:
    """Runs the leader's timers: transfer timeout, quorum check and heartbeats."""
    if state.transfer_to is not None and state.now >= state.transfer_until:
        state.transfer_to = None
    if state.options.is_check_quorum and state.now >= state.check_quorum_at:
        if not _has_active_quorum(state):
            state.become_follower(state.term, None)
            return
        for progress in state.progress.values():
            progress.start_activity_check()
        state.check_quorum_at = state.now + state.options.election_timeout_s
    for node in state.others():
        send_heartbeat(state, node)
    state.timer = state.now + state.options.heartbeat_interval_s


def _has_active_quorum(state: GroupState) -> bool:
    seen = {
        node: node == state.node or progress.is_recently_active
        for node, progress in state.progress.items()
    }
    return quorum.vote_result(state.configuration, seen) is quorum.VoteResult.WON


def take_heartbeat_reply(state: GroupState, message: HeartbeatReply) -> None:
    """Marks the follower as active and resumes replication to it."""
    progress = state.progress.get(message.source)
    if progress is None:
        return
    progress.record_activity()
    resume(state, message.source)


def _reason_against_command(state: GroupState) -> Refusal | None:
    if state.transfer_to is not None:
        return Refusal.TRANSFERRING
    if state.uncommitted_bytes >= state.options.uncommitted_bytes_max:
        return Refusal.OVERLOADED
    return None


def change_membership(state: GroupState, change: ChangeMembership) -> None:
    """Appends a new configuration, which takes effect immediately (Raft paper §6).

    The previous configuration and an entry of this term must be committed. Otherwise two leaders
    could derive configurations with disjoint majorities from the same one.
    """
    if state.transfer_to is not None:
        state.refuse(change.token, Refusal.TRANSFERRING)
    elif state.history.index > state.log.commit:
        state.refuse(change.token, Refusal.CHANGE_IN_PROGRESS)
    elif not state.is_own_term_committed():
        state.refuse(change.token, Refusal.NOT_READY)
    else:
        try:
            target = next_configuration(state.configuration, change)
        except MembershipChangeError as error:
            state.refuse(change.token, Refusal.INVALID_CHANGE, str(error))
            return
        index = append(state, kind=EntryKind.CONFIGURATION, configuration=target)
        state.accepted.append(Accepted(change.token, index, state.term))


def count_own_entries(state: GroupState) -> None:
    """Advances the leader's own match index after a save."""
    own = state.progress.get(state.node)
    if own is not None and own.acknowledge(state.log.saved_index):
        advance_commit(state)


def advance_commit(state: GroupState) -> None:
    """Commits up to the last entry of this term that a majority has acknowledged."""
    index = state.matched()
    if index <= state.log.commit or state.log.term_at(index) != state.term:
        return
    state.log.commit_to(index)
    state.is_broadcast_wanted = True
    if state.history.index > index:
        return
    if state.configuration.is_joint and state.configuration.is_auto_leave:
        target = leave_joint(state.configuration)
        append(state, kind=EntryKind.CONFIGURATION, configuration=target)
    elif not state.configuration.is_voter(state.node):
        # A removed leader announces the commit before it steps down (Raft paper §6).
        for node in state.others():
            send_pending(state, node)
        state.become_follower(state.term, None)


def take_append_reply(state: GroupState, message: AppendReply) -> None:
    """Updates a follower's progress and sends it the next entries."""
    node = message.source
    progress = state.progress.get(node)
    if progress is None:
        return
    progress.record_activity()
    if message.is_rejected:
        hint, _ = (
            state.log.last_possible_match(message.hint_index, message.hint_term)
            if message.hint_term
            else (message.hint_index, 0)
        )
        if progress.reject(message.index, hint):
            send_append(state, node, is_empty_allowed=True)
        return
    was_paused = progress.is_paused
    is_news = progress.acknowledge(message.index)
    if not is_news and progress.state is not ProgressState.PROBE:
        return
    if message.index >= progress.match:
        _stream_if_matched(state, node)
    if is_news:
        advance_commit(state)
        if node not in state.progress:
            return  # this commit removed the leader or the follower
    if was_paused or progress.next <= state.log.last_index:
        send_pending(state, node)
    _hand_over_if_matched(state, node)


def _stream_if_matched(state: GroupState, node: NodeId) -> None:
    progress = state.progress[node]
    if progress.state is ProgressState.PROBE:
        progress.become_replicate()
    elif progress.state is ProgressState.SNAPSHOT and progress.match + 1 >= state.log.first_index:
        # The log has all entries that the follower lacks, so the snapshot is no longer needed.
        progress.become_replicate()


def transfer(state: GroupState, target: NodeId) -> None:
    """Starts a leadership transfer. Proposals are refused until it ends."""
    if target == state.node or not state.configuration.is_voter(target):
        return
    state.transfer_to = target
    state.transfer_until = state.now + state.options.election_timeout_s
    if not _hand_over_if_matched(state, target):
        send_append(state, target, is_empty_allowed=True)


def _hand_over_if_matched(state: GroupState, node: NodeId) -> bool:
    if state.transfer_to != node or state.progress[node].match < state.log.last_index:
        return False
    state.send(TimeoutNow(source=state.node, target=node, term=state.term))
    return True


def take_unreachable(state: GroupState, node: NodeId) -> None:
    """Goes back to probing a follower whose messages are lost."""
    progress = state.progress.get(node)
    if progress is not None and progress.state is ProgressState.REPLICATE:
        progress.become_probe()


def take_snapshot_report(state: GroupState, report: SnapshotReported) -> None:
    """Continues after a delivered snapshot, or prepares to send it again."""
    progress = state.progress.get(report.node)
    if progress is None or progress.state is not ProgressState.SNAPSHOT:
        return
    if report.is_delivered:
        progress.become_probe()
    else:
        progress.fail_snapshot()
